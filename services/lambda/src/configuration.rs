//! Translates a request to a function configuration: applies defaults, and runs the checks that the
//! API model does not cover. Members that Hearth does not implement yet are only stored and
//! returned.

use std::collections::BTreeMap;

use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::function::{ConfigPatch, FunctionConfig, PackageType, ReferencedLayers};
use hearth_core::image::NOT_FOR_IMAGES;
use hearth_core::limits::{ENVIRONMENT_MAX_BYTES, EPHEMERAL_STORAGE_MAX_MIB, LAYERS_MAX};
use hearth_core::sharing::PROVIDER_CONFIG;
use hearth_core::tenant::{self, TENANCY_CONFIG};
use hearth_routing::durable::DURABLE_CONFIG;
use serde_json::{Value, json};

use super::dependent_members::{self, VPC};
use super::errors::{api_error, unsupported};
use crate::errors::invalid;
use crate::names::unsigned;
use crate::sharing::Limits;
use crate::{
    CreateFunctionRequest, DeadLetterConfig, Environment, EphemeralStorage, FileSystemConfig,
    ImageConfig, LoggingConfig, SnapStart, TracingConfig, UpdateFunctionConfigurationRequest,
};

/// The reserved environment variables, which the runtime sets. Source: "Defined runtime environment
/// variables" in AWS's guide.
const RESERVED_VARIABLES: [&str; 19] = [
    "_HANDLER",
    "_X_AMZN_TRACE_ID",
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "AWS_EXECUTION_ENV",
    "AWS_LAMBDA_FUNCTION_NAME",
    "AWS_LAMBDA_FUNCTION_MEMORY_SIZE",
    "AWS_LAMBDA_FUNCTION_VERSION",
    "AWS_LAMBDA_INITIALIZATION_TYPE",
    "AWS_LAMBDA_MAX_CONCURRENCY",
    "AWS_LAMBDA_LOG_GROUP_NAME",
    "AWS_LAMBDA_LOG_STREAM_NAME",
    "AWS_ACCESS_KEY",
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_LAMBDA_RUNTIME_API",
    "LAMBDA_TASK_ROOT",
    "LAMBDA_RUNTIME_DIR",
];

/// The default memory size, in MB, of a function that has a capacity provider. Hearth accepts a
/// smaller size for such a function, although AWS rejects it.
const PROVIDER_MEMORY_MIB: u32 = 2_048;

/// The key of a marker that is stored when an update removes all environment variables. The marker
/// is needed because AWS then omits the environment from responses, whereas it shows an empty
/// environment for a function that was created with one.
pub(super) const EMPTIED_ENVIRONMENT: &str = "Environment";

/// The configuration members that are stored and returned but have no effect in Hearth, in the form
/// in which requests send them.
#[derive(Default)]
struct PassthroughMembers(BTreeMap<String, String>);

impl PassthroughMembers {
    fn put(&mut self, name: &str, value: Option<Value>) {
        if let Some(value) = value {
            // Sorted, because configurations are compared as text.
            let text = hearth_core::json::sorted_text(&value);
            self.0.insert(name.to_owned(), text);
        }
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "one per member of the model, named alike in both requests"
    )]
    fn put_shared(
        &mut self,
        dead_letter: Option<DeadLetterConfig>,
        key: Option<String>,
        tracing: Option<TracingConfig>,
        files: Option<Vec<FileSystemConfig>>,
        image: Option<ImageConfig>,
        snap_start: Option<SnapStart>,
        logging: Option<LoggingConfig>,
    ) {
        self.put("DeadLetterConfig", dead_letter.map(|v| json!(v)));
        self.put("KMSKeyArn", key.map(Value::String));
        self.put("TracingConfig", tracing.map(|v| json!({ "Mode": v.mode })));
        self.put("FileSystemConfigs", files.map(|v| json!(v)));
        self.put("ImageConfig", image.map(|v| json!(v)));
        self.put(
            "SnapStart",
            snap_start.map(|v| json!({ "ApplyOn": v.apply_on })),
        );
        self.put("LoggingConfig", logging.map(|v| json!(v)));
    }
}

/// Returns the configuration of a new function.
pub(super) fn from_create_request(
    input: CreateFunctionRequest,
) -> Result<FunctionConfig, ApiError> {
    check_texts(input.handler.as_deref(), input.image_config.as_ref())?;
    check_package(&input)?;
    check_layers(input.layers.as_deref())?;
    check_dead_letter(input.dead_letter_config.as_ref())?;
    let managed = [
        ("AcceleratorConfig", input.accelerator_config.is_some()),
        ("RuntimeConfig", input.runtime_config.is_some()),
    ];
    check_managed(&managed)?;
    let is_isolated = input.tenancy_config.is_some();
    let wants_snapshots = dependent_members::wants_snapshots(input.snap_start.as_ref());
    tenant::check_shared(is_isolated && wants_snapshots, "SnapStart").map_err(api_error)?;
    let package_type = package_type(&input);
    let mut config = FunctionConfig::with_defaults(input.role);
    config.package_type = package_type;
    config.runtime = input.runtime;
    config.handler = input.handler;
    config.description = input.description.unwrap_or_default();
    if let Some(timeout) = input.timeout {
        config.timeout_s = unsigned(timeout);
    }
    if let Some(memory) = input.memory_size {
        config.memory_mib = unsigned(memory);
    } else if input.capacity_provider_config.is_some() {
        config.memory_mib = PROVIDER_MEMORY_MIB;
    }
    if let Some(size) = ephemeral_mib(input.ephemeral_storage)? {
        config.ephemeral_storage_mib = size;
    }
    config.environment = environment(input.environment)?;
    config.layers = input.layers.unwrap_or_default();
    if let Some(architectures) = input.architectures {
        config.architectures = architectures;
    }
    let mut logging = input.logging_config;
    // Durable functions need the JSON log format, because the durable SDKs add the execution's ARN
    // to log records.
    if input.durable_config.is_some() {
        let format = &mut logging.get_or_insert_default().log_format;
        format.get_or_insert_with(|| "JSON".to_owned());
    }
    let mut retained = PassthroughMembers::default();
    retained.put(VPC, input.vpc_config.map(dependent_members::network));
    retained.put_shared(
        input.dead_letter_config,
        input.kms_key_arn,
        input.tracing_config,
        input.file_system_configs,
        input.image_config,
        input.snap_start,
        logging,
    );
    retained.put(TENANCY_CONFIG, input.tenancy_config.map(|v| json!(v)));
    retained.put(DURABLE_CONFIG, input.durable_config.map(|v| json!(v)));
    retained.put(
        PROVIDER_CONFIG,
        input.capacity_provider_config.map(|v| json!(v)),
    );
    config.other_fields = retained.0;
    dependent_members::check(&config)?;
    Ok(config)
}

/// Returns the changes of an update.
pub(super) fn from_update_request(
    input: UpdateFunctionConfigurationRequest,
) -> Result<ConfigPatch, ApiError> {
    check_texts(input.handler.as_deref(), input.image_config.as_ref())?;
    check_layers(input.layers.as_deref())?;
    check_dead_letter(input.dead_letter_config.as_ref())?;
    let managed = [
        ("AcceleratorConfig", input.accelerator_config.is_some()),
        ("RuntimeConfig", input.runtime_config.is_some()),
    ];
    check_managed(&managed)?;
    let mut retained = PassthroughMembers::default();
    retained.put(
        VPC,
        input
            .vpc_config
            .as_ref()
            .map(dependent_members::sent_network),
    );
    retained.put_shared(
        input.dead_letter_config,
        input.kms_key_arn,
        input.tracing_config,
        input.file_system_configs,
        input.image_config,
        input.snap_start,
        input.logging_config,
    );
    retained.put(
        PROVIDER_CONFIG,
        input.capacity_provider_config.map(|v| json!(v)),
    );
    retained.put(DURABLE_CONFIG, input.durable_config.map(|v| json!(v)));
    // AWS changes nothing if the environment has no `Variables`, and removes all variables if the
    // map is empty.
    let environment = environment(input.environment.filter(|e| e.variables.is_some()))?;
    if environment.as_ref().is_some_and(BTreeMap::is_empty) {
        retained.put(EMPTIED_ENVIRONMENT, Some(json!({ "Variables": {} })));
    }
    Ok(ConfigPatch {
        runtime: input.runtime,
        handler: input.handler,
        role: input.role,
        description: input.description,
        timeout_s: input.timeout.map(unsigned),
        memory_mib: input.memory_size.map(unsigned),
        ephemeral_storage_mib: ephemeral_mib(input.ephemeral_storage)?,
        environment,
        sealed_environment: None,
        layers: input.layers.map(|arns| ReferencedLayers {
            arns,
            contents: Vec::new(),
        }),
        placement: None,
        other_fields: retained.0,
    })
}

fn check_package(input: &CreateFunctionRequest) -> Result<(), ApiError> {
    if package_type(input) == PackageType::Image {
        let has_layers = input
            .layers
            .as_ref()
            .is_some_and(|layers| !layers.is_empty());
        if input.runtime.is_some() || input.handler.is_some() || has_layers {
            return Err(invalid(NOT_FOR_IMAGES));
        }
        return Ok(());
    }
    if input.runtime.is_none() || input.handler.is_none() {
        return Err(invalid(
            "Runtime and Handler are mandatory parameters for functions created with deployment packages.",
        ));
    }
    match input.image_config {
        Some(_) => check_image_config(PackageType::Zip),
        None => Ok(()),
    }
}

fn package_type(input: &CreateFunctionRequest) -> PackageType {
    match input.package_type.as_deref() {
        Some("Image") => PackageType::Image,
        Some(_) | None => PackageType::Zip,
    }
}

/// Rejects `ImageConfig` for a zip function, where it would have no effect.
pub(super) fn check_image_config(package_type: PackageType) -> Result<(), ApiError> {
    match package_type {
        PackageType::Image => Ok(()),
        PackageType::Zip => Err(invalid(
            "Please don't provide ImageConfig when the intended function PackageType is Zip.",
        )),
    }
}

/// Checks the number of a function's layers. Whether they exist is checked later.
fn check_layers(layers: Option<&[String]>) -> Result<(), ApiError> {
    if layers.is_some_and(|layers| layers.len() > LAYERS_MAX) {
        return Err(invalid(format!(
            "Cannot reference more than {LAYERS_MAX} layers."
        )));
    }
    Ok(())
}

/// Checks the dead-letter target, which must be a standard queue or topic. FIFO queues and topics
/// are rejected because they require a message group, which failed events do not have. Only the
/// beginning of AWS's error message is known.
fn check_dead_letter(config: Option<&DeadLetterConfig>) -> Result<(), ApiError> {
    let target = config.and_then(|config| config.target_arn.as_deref());
    // An empty ARN removes the target.
    let Some(arn) = target.filter(|arn| !arn.is_empty()) else {
        return Ok(());
    };
    let takes_any = matches!(Arn::parts(arn).service, "sqs" | "sns");
    if takes_any && !arn.ends_with(".fifo") {
        return Ok(());
    }
    Err(invalid(format!(
        "Invalid dead letter ARN: {arn} is neither a standard SQS queue nor a standard SNS topic."
    )))
}

/// Rejects a request that sets one of these unsupported members. They cannot simply be stored and
/// ignored, because the function would then behave differently than on AWS.
fn check_managed(members: &[(&str, bool)]) -> Result<(), ApiError> {
    match members.iter().find(|(_, is_sent)| *is_sent) {
        Some((name, _)) => Err(unsupported(name)),
        None => Ok(()),
    }
}

/// Checks a function's timeout and memory size, whose limits may be lower than in the API model.
pub(super) fn check_limits(
    timeout_s: Option<i32>,
    memory_mib: Option<i32>,
    limits: Limits,
) -> Result<(), ApiError> {
    let check = |value: Option<i32>, path, max| match value.filter(|value| unsigned(*value) > max) {
        Some(value) => Err(at_most(value, path, max)),
        None => Ok(()),
    };
    check(timeout_s, "timeout", limits.timeout_s)?;
    check(memory_mib, "memorySize", limits.memory_mib)
}

fn at_most(value: i32, path: &str, max: u32) -> ApiError {
    ApiError::validation(format!(
        "1 validation error detected: Value '{value}' at '{path}' failed to satisfy constraint: Member must have value less than or equal to {max}"
    ))
}

fn ephemeral_mib(storage: Option<EphemeralStorage>) -> Result<Option<u32>, ApiError> {
    let Some(mib) = storage.map(|storage| storage.size) else {
        return Ok(None);
    };
    if unsigned(mib) <= EPHEMERAL_STORAGE_MAX_MIB {
        return Ok(Some(unsigned(mib)));
    }
    Err(at_most(
        mib,
        "ephemeralStorage.size",
        EPHEMERAL_STORAGE_MAX_MIB,
    ))
}

/// Rejects a NUL character in the strings that become a process's arguments and environment
/// variables. The API model allows NUL, but those cannot contain it.
fn check_texts(handler: Option<&str>, image: Option<&ImageConfig>) -> Result<(), ApiError> {
    let lists = image.map(|image| [&image.command, &image.entry_point]);
    let listed = lists.into_iter().flatten().flatten().flatten();
    let directory = image.and_then(|image| image.working_directory.as_deref());
    let mut texts = listed.map(String::as_str).chain(handler).chain(directory);
    if texts.any(|text| text.contains('\0')) {
        return Err(invalid(
            "Handler and ImageConfig must not contain NUL characters.",
        ));
    }
    Ok(())
}

fn environment(sent: Option<Environment>) -> Result<Option<BTreeMap<String, String>>, ApiError> {
    let Some(sent) = sent else { return Ok(None) };
    let variables = sent.variables.unwrap_or_default();
    crate::rules::check_environment_size(&variables, ENVIRONMENT_MAX_BYTES)?;
    if let Some((name, _)) = variables.iter().find(|(_, value)| value.contains('\0')) {
        return Err(invalid(format!(
            "Lambda was unable to configure your environment variables because the value of {name} contains a NUL character."
        )));
    }
    let reserved: Vec<&str> = RESERVED_VARIABLES
        .into_iter()
        .filter(|name| variables.contains_key(*name))
        .collect();
    if reserved.is_empty() {
        return Ok(Some(variables));
    }
    Err(invalid(format!(
        "Lambda was unable to configure your environment variables because the environment variables you have provided contains reserved keys that are currently not supported for modification. Reserved keys used in this request: {}",
        reserved.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    //! Tests of the configurations built from requests: defaults, conditions, and members that are
    //! stored without effect.

    use super::*;
    use crate::{FunctionRuntimeConfig, TenancyConfig, VpcConfig};

    fn create() -> CreateFunctionRequest {
        CreateFunctionRequest {
            runtime: Some("python3.11".into()),
            handler: Some("main.handler".into()),
            role: "arn:aws:iam::000000000000:role/r".into(),
            ..CreateFunctionRequest::default()
        }
    }

    fn rejection_of(change: impl FnOnce(&mut CreateFunctionRequest)) -> String {
        let mut input = create();
        change(&mut input);
        from_create_request(input).unwrap_err().message().to_owned()
    }

    #[test]
    fn members_without_effect_are_kept() {
        let mut input = create();
        input.tracing_config = Some(TracingConfig {
            mode: Some("Active".into()),
        });
        input.vpc_config = Some(VpcConfig {
            subnet_ids: Some(vec!["s".into()]),
            security_group_ids: Some(vec!["g".into()]),
            ..VpcConfig::default()
        });
        let config = from_create_request(input).unwrap();
        assert_eq!(config.other_fields["TracingConfig"], r#"{"Mode":"Active"}"#);
        assert!(config.other_fields["VpcConfig"].contains(r#""SubnetIds":["s"]"#));
        assert_eq!(
            (config.timeout_s, config.memory_mib, config.environment),
            (3, 128, None)
        );
    }

    #[test]
    fn an_update_names_of_the_network_what_was_sent() {
        let input = UpdateFunctionConfigurationRequest {
            vpc_config: Some(VpcConfig {
                security_group_ids: Some(vec![]),
                ..VpcConfig::default()
            }),
            ..Default::default()
        };
        let retained = from_update_request(input).unwrap().other_fields;
        let sent: VpcConfig = serde_json::from_str(&retained[VPC]).unwrap();
        assert_eq!(
            (sent.subnet_ids, sent.security_group_ids),
            (None, Some(vec![]))
        );
    }

    #[test]
    fn checks_beyond_the_model_speak_as_aws() {
        assert!(
            rejection_of(|i| i.handler = None).starts_with("Runtime and Handler are mandatory")
        );
        assert!(rejection_of(|i| i.handler = Some("a\0.b".into())).contains("NUL"));
        let nul = BTreeMap::from([("A".to_owned(), "\0".to_owned())]);
        let nul = Environment {
            variables: Some(nul),
        };
        assert!(rejection_of(|i| i.environment = Some(nul)).contains("value of A"));
        assert_eq!(
            rejection_of(|i| i.package_type = Some("Image".into())),
            NOT_FOR_IMAGES
        );
        assert!(
            rejection_of(|i| i.image_config = Some(ImageConfig::default()))
                .ends_with("PackageType is Zip.")
        );
        let layers = |count| Some(vec!["arn:l:1".to_owned(); count]);
        assert_eq!(
            rejection_of(|i| i.layers = layers(6)),
            "Cannot reference more than 5 layers."
        );
        assert!(
            rejection_of(|i| i.ephemeral_storage = Some(EphemeralStorage { size: 10_241 }))
                .contains("'ephemeralStorage.size'")
        );
        let timeout = check_limits(Some(901), None, Limits::new(false, 900)).unwrap_err();
        assert!(timeout.message().ends_with("less than or equal to 900"));
        let variables = |name: &str, value: String| {
            Some(Environment {
                variables: Some([(name.to_owned(), value)].into()),
            })
        };
        assert!(
            rejection_of(|i| i.environment = variables("A", "x".repeat(5_000)))
                .contains("exceeded the 4KB limit")
        );
        for reserved in ["AWS_REGION", "AWS_ACCESS_KEY", "LAMBDA_RUNTIME_DIR"] {
            assert!(
                rejection_of(|i| i.environment = variables(reserved, "x".into()))
                    .ends_with(&format!("request: {reserved}"))
            );
        }
        assert!(
            rejection_of(|i| i.runtime_config = Some(FunctionRuntimeConfig::default()))
                .contains("RuntimeConfig")
        );
    }

    #[test]
    fn only_standard_queues_and_topics_are_dead_letter_targets() {
        for (arn, is_taken) in [
            ("", true),
            ("arn:aws:sqs:us-east-1:000000000000:q", true),
            ("arn:aws:sns:us-east-1:000000000000:t", true),
            ("arn:aws:sqs:us-east-1:000000000000:q.fifo", false),
            ("arn:aws:sns:us-east-1:000000000000:t.fifo", false),
            ("arn:aws:s3:::bucket", false),
            ("arn:aws:lambda:us-east-1:000000000000:function:f", false),
        ] {
            let dead_letter_config = Some(DeadLetterConfig {
                target_arn: Some(arn.into()),
            });
            let mut created = create();
            created.dead_letter_config = dead_letter_config.clone();
            let updated = UpdateFunctionConfigurationRequest {
                dead_letter_config,
                ..Default::default()
            };
            let taken = (
                from_create_request(created).is_ok(),
                from_update_request(updated).is_ok(),
            );
            assert_eq!(taken, (is_taken, is_taken), "{arn}");
        }
    }

    #[test]
    fn a_function_isolates_tenants_from_its_beginning_and_has_no_snapshots_then() {
        let mut input = create();
        input.runtime = Some("python3.13".into());
        input.tenancy_config = Some(TenancyConfig {
            tenant_isolation_mode: "PER_TENANT".into(),
        });
        assert!(
            from_create_request(input.clone())
                .unwrap()
                .isolates_tenants()
        );
        assert!(!from_create_request(create()).unwrap().isolates_tenants());
        input.snap_start = Some(SnapStart {
            apply_on: Some("PublishedVersions".into()),
        });
        assert_eq!(
            from_create_request(input).unwrap_err().message(),
            "SnapStart is not supported for functions enabled with tenancy configuration."
        );
    }

    #[test]
    fn an_empty_environment_is_not_an_absent_one() {
        let mut input = create();
        input.environment = Some(Environment::default());
        assert_eq!(
            from_create_request(input).unwrap().environment,
            Some(BTreeMap::new())
        );
    }

    #[test]
    fn an_update_without_variables_changes_none_and_one_with_an_empty_map_takes_all() {
        let patch = |variables| {
            let environment = Some(Environment { variables });
            let input = UpdateFunctionConfigurationRequest {
                environment,
                ..Default::default()
            };
            from_update_request(input).unwrap()
        };
        assert_eq!(patch(None), ConfigPatch::default());
        let emptied = patch(Some(BTreeMap::new()));
        assert_eq!(emptied.environment, Some(BTreeMap::new()));
        assert!(emptied.other_fields.contains_key(EMPTIED_ENVIRONMENT));
    }
}
