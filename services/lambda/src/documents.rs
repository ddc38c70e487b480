//! Builds the function descriptions that responses contain. Which members are omitted, empty or
//! always present follows responses recorded from AWS.

use hearth_core::function::{
    CodeRef, ENVIRONMENT_IS_ENCRYPTED, Function, FunctionConfig, FunctionVersion, PackageType,
    State, UpdateStatus,
};
use hearth_core::ids::{Digest, UnixMs, Version};
use hearth_core::image::process::IMAGE_CONFIG;
use hearth_core::image::{ImageOverrides, Reference};
use hearth_core::name::{Qualifier, function_arn};
use hearth_core::tenant::TENANCY_CONFIG;
use hearth_routing::durable::DURABLE_CONFIG;
use serde::de::DeserializeOwned;
use sha2::Digest as _;
use time::OffsetDateTime;
use time::macros::format_description;

use super::configuration::EMPTIED_ENVIRONMENT;
use crate::{
    DeadLetterConfig, EnvironmentError, EnvironmentResponse, EphemeralStorage, FileSystemConfig,
    FunctionCodeLocation, FunctionConfiguration, ImageConfig, ImageConfigResponse, Layer,
    LoggingConfig, RuntimeVersionConfig, SnapStart, SnapStartResponse, TracingConfig,
    TracingConfigResponse, VpcConfig, VpcConfigResponse,
};

/// The status reason of a function that is being created. AWS returns the same text during an
/// update.
const IN_PROGRESS: &str = "The function is being created.";
const IN_PROGRESS_CODE: &str = "Creating";

/// Describes the `$LATEST` version of a function. The ARN in the description ends with `qualifier`,
/// the qualifier that the request used.
pub(super) fn configuration(
    function: &Function,
    region: &str,
    qualifier: Option<&Qualifier>,
) -> FunctionConfiguration {
    let arn = function_arn(region, &function.account, &function.name);
    let arn = match qualifier {
        Some(qualifier) => format!("{arn}:{qualifier}"),
        None => arn,
    };
    snapshot(
        &function.latest,
        &function.state,
        &function.update,
        function.name.as_str(),
        arn,
        region,
    )
}

/// Describes any version of a function. The ARN in the description ends with that version.
pub(super) fn version_document(
    function: &Function,
    version: Version,
    region: &str,
) -> FunctionConfiguration {
    let qualifier = Qualifier::Version(version);
    qualified_document(function, version, region, Some(&qualifier))
}

/// Describes a version of a function, with the request's qualifier in the ARN. Callers must first
/// check that a published version exists, because a missing one is described as `$LATEST`.
pub(super) fn qualified_document(
    function: &Function,
    version: Version,
    region: &str,
    qualifier: Option<&Qualifier>,
) -> FunctionConfiguration {
    let published = match version {
        Version::Latest => None,
        Version::Number(n) => function.versions.get(&n),
    };
    let Some(published) = published else {
        return configuration(function, region, qualifier);
    };
    let arn = function_arn(region, &function.account, &function.name);
    let arn = match qualifier {
        Some(qualifier) => format!("{arn}:{qualifier}"),
        None => arn,
    };
    if published.waits_for_update() {
        let coming = FunctionVersion {
            version,
            ..function.latest.clone()
        };
        let (name, update) = (function.name.as_str(), UpdateStatus::InProgress);
        return snapshot(&coming, &published.state, &update, name, arn, region);
    }
    let update = match &published.state {
        State::Pending => UpdateStatus::None,
        State::Active => UpdateStatus::Successful,
        State::Failed(why) => UpdateStatus::Failed(why.clone()),
    };
    let mut document = snapshot(
        &published.snapshot,
        &published.state,
        &update,
        function.name.as_str(),
        arn,
        region,
    );
    let is_ready = published.state == State::Active;
    if let Some(snap_start) = document.snap_start.as_mut().filter(|_| is_ready)
        && snap_start.apply_on.as_deref() == Some("PublishedVersions")
        // The controllers write this key (controller/src/state/snap_start.rs).
        && let Some(fallback) = published.snapshot.config.other_fields.get("SnapStartFallback")
    {
        match fallback.as_str() {
            "" => snap_start.optimization_status = Some("On".to_owned()),
            reason => {
                document.state_reason =
                    Some(format!("The version starts without a snapshot: {reason}"));
            }
        }
    }
    document
}

/// Removes the members that function lists omit. "The ListFunctions operation returns a subset of
/// the FunctionConfiguration fields."
pub(super) fn to_list_item(document: FunctionConfiguration) -> FunctionConfiguration {
    FunctionConfiguration {
        state: None,
        state_reason: None,
        state_reason_code: None,
        last_update_status: None,
        last_update_status_reason: None,
        last_update_status_reason_code: None,
        runtime_version_config: None,
        ..document
    }
}

fn snapshot(
    latest: &FunctionVersion,
    function_state: &State,
    update_status: &UpdateStatus,
    name: &str,
    arn: String,
    region: &str,
) -> FunctionConfiguration {
    let config = &latest.config;
    let (state, state_reason, state_reason_code) = state(function_state);
    let (update, update_reason, update_code) = update(update_status);
    FunctionConfiguration {
        function_name: Some(name.to_owned()),
        function_arn: Some(arn),
        runtime: config.runtime.clone(),
        role: Some(config.role.clone()),
        handler: config.handler.clone(),
        code_size: i64::try_from(latest.code.size_bytes).ok(),
        description: Some(config.description.clone()),
        timeout: i32::try_from(config.timeout_s).ok(),
        memory_size: i32::try_from(config.memory_mib).ok(),
        last_modified: Some(last_modified(latest.last_modified)),
        code_sha256: Some(latest.code.code_sha256()),
        layers: layers(config),
        signing_profile_version_arn: signed_by(&latest.code),
        version: Some(latest.version.to_string()),
        environment: environment(config),
        revision_id: Some(latest.revision_id.clone()),
        state,
        state_reason,
        state_reason_code,
        last_update_status: update,
        last_update_status_reason: update_reason,
        last_update_status_reason_code: update_code,
        package_type: Some(package_type(config.package_type).to_owned()),
        architectures: Some(config.architectures.clone()),
        ephemeral_storage: Some(EphemeralStorage {
            size: i32::try_from(config.ephemeral_storage_mib).unwrap_or(i32::MAX),
        }),
        runtime_version_config: config
            .runtime
            .as_deref()
            .map(|runtime| runtime_version(runtime, region)),
        ..passthrough_members(config, name)
    }
}

fn environment(config: &FunctionConfig) -> Option<EnvironmentResponse> {
    let (variables, is_encrypted) = (
        config.environment.clone(),
        config.sealed_environment.is_some(),
    );
    let error = is_encrypted.then(|| EnvironmentError {
        error_code: Some("AccessDeniedException".to_owned()),
        message: Some(ENVIRONMENT_IS_ENCRYPTED.to_owned()),
    });
    let is_emptied = config.other_fields.contains_key(EMPTIED_ENVIRONMENT);
    let variables = variables.filter(|variables| !(is_emptied && variables.is_empty()));
    (variables.is_some() || is_encrypted).then_some(EnvironmentResponse { variables, error })
}

/// Returns the location of a version's image, with the name from the request and the digest found
/// for it.
pub(super) fn image_location(uri: &str, digest: Digest) -> FunctionCodeLocation {
    let resolved = uri.parse::<Reference>().ok();
    FunctionCodeLocation {
        // Report `ECR` for every registry, because AWS's API has no other repository type for
        // images.
        repository_type: Some("ECR".to_owned()),
        image_uri: Some(uri.to_owned()),
        resolved_image_uri: resolved.map(|reference| reference.pinned(digest).to_string()),
        ..FunctionCodeLocation::default()
    }
}

fn package_type(package_type: PackageType) -> &'static str {
    match package_type {
        PackageType::Zip => "Zip",
        PackageType::Image => "Image",
    }
}

pub(super) type Status = (Option<String>, Option<String>, Option<String>);

/// Returns `State` with its reason and code.
pub(super) fn state(state: &State) -> Status {
    let some = |text: &str| Some(text.to_owned());
    match state {
        State::Pending => (some("Pending"), some(IN_PROGRESS), some(IN_PROGRESS_CODE)),
        State::Active => (some("Active"), None, None),
        State::Failed(why) => (some("Failed"), some(&why.message), some(&why.code)),
    }
}

fn update(update: &UpdateStatus) -> Status {
    let some = |text: &str| Some(text.to_owned());
    match update {
        UpdateStatus::None => (None, None, None),
        UpdateStatus::InProgress => (
            some("InProgress"),
            some(IN_PROGRESS),
            some(IN_PROGRESS_CODE),
        ),
        UpdateStatus::Successful => (some("Successful"), None, None),
        UpdateStatus::Failed(why) => (some("Failed"), some(&why.message), some(&why.code)),
    }
}

/// Returns the version of the signing profile that signed an archive.
pub(super) fn signed_by(code: &CodeRef) -> Option<String> {
    Some(code.signed.as_ref()?.profile()?.to_owned())
}

/// Returns the layers, or `None` if there are none.
fn layers(config: &FunctionConfig) -> Option<Vec<Layer>> {
    let both = config.layers.iter().zip(&config.layer_contents);
    let layers: Vec<Layer> = both
        .map(|(arn, content)| Layer {
            arn: Some(arn.clone()),
            code_size: i64::try_from(content.size_bytes).ok(),
            signing_profile_version_arn: signed_by(content),
            ..Layer::default()
        })
        .collect();
    Some(layers).filter(|layers| !layers.is_empty())
}

/// Returns a time in the form `2020-01-01T00:00:00.000+0000`.
// Harmless: only a time after the year 9999 has no such form.
pub(super) fn last_modified(at: UnixMs) -> String {
    let format = format_description!(
        "[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]+0000"
    );
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(at.0) * 1_000_000)
        .ok()
        .and_then(|time| time.format(format).ok())
        .unwrap_or_default()
}

/// Returns the runtime's version. AWS names runtime versions by a digest. Hearth uses the digest of
/// the runtime's name.
pub(super) fn runtime_version(runtime: &str, region: &str) -> RuntimeVersionConfig {
    let digest = hex::encode(sha2::Sha256::digest(runtime));
    RuntimeVersionConfig {
        runtime_version_arn: Some(format!("arn:aws:lambda:{region}::runtime:{digest}")),
        error: None,
    }
}

/// Returns the configuration members that Hearth stores but does not implement yet, as they were
/// sent. If a member that AWS always shows was not sent, it gets AWS's default.
fn passthrough_members(config: &FunctionConfig, name: &str) -> FunctionConfiguration {
    let tracing: Option<TracingConfig> = member(config, "TracingConfig");
    let mode = tracing
        .and_then(|t| t.mode)
        .unwrap_or_else(|| "PassThrough".to_owned());
    let is_overridden = !ImageOverrides::from_config(config).is_empty();
    let image: Option<ImageConfig> = member(config, IMAGE_CONFIG).filter(|_| is_overridden);
    let files: Option<Vec<FileSystemConfig>> = member(config, "FileSystemConfigs");
    FunctionConfiguration {
        vpc_config: member(config, "VpcConfig").map(vpc),
        dead_letter_config: config.dead_letter().map(|arn| DeadLetterConfig {
            target_arn: Some(arn),
        }),
        kms_key_arn: key(config),
        tracing_config: Some(TracingConfigResponse { mode: Some(mode) }),
        file_system_configs: files.filter(|files| !files.is_empty()),
        image_config_response: image.map(|image_config| ImageConfigResponse {
            image_config: Some(image_config),
            error: None,
        }),
        snap_start: Some(snap_start(member(config, "SnapStart"))),
        tenancy_config: member(config, TENANCY_CONFIG),
        durable_config: member(config, DURABLE_CONFIG),
        logging_config: Some(logging(member(config, "LoggingConfig"), name)),
        capacity_provider_config: member(config, "CapacityProviderConfig"),
        ..FunctionConfiguration::default()
    }
}

/// Returns the ARN of the KMS key that is configured for the function's environment variables.
pub(super) fn key(config: &FunctionConfig) -> Option<String> {
    member(config, "KMSKeyArn").filter(|arn: &String| !arn.is_empty())
}

/// Parses a configuration member that is stored without effect.
// Harmless: members are stored as the JSON of the types that are read here.
fn member<T: DeserializeOwned>(config: &FunctionConfig, name: &str) -> Option<T> {
    hearth_core::json::from_str(config.other_fields.get(name)?).ok()
}

/// The member `VpcConfig` as a function stores it.
#[derive(serde::Deserialize)]
struct StoredVpcConfig {
    #[serde(flatten)]
    sent: VpcConfig,
    #[serde(rename = "VpcId", default)]
    vpc_id: String,
}

fn vpc(StoredVpcConfig { sent, vpc_id }: StoredVpcConfig) -> VpcConfigResponse {
    VpcConfigResponse {
        subnet_ids: Some(sent.subnet_ids.unwrap_or_default()),
        security_group_ids: Some(sent.security_group_ids.unwrap_or_default()),
        vpc_id: Some(vpc_id),
        ipv6_allowed_for_dual_stack: Some(sent.ipv6_allowed_for_dual_stack.unwrap_or_default()),
    }
}

fn snap_start(sent: Option<SnapStart>) -> SnapStartResponse {
    let apply_on = sent
        .and_then(|s| s.apply_on)
        .unwrap_or_else(|| "None".to_owned());
    SnapStartResponse {
        apply_on: Some(apply_on),
        optimization_status: Some("Off".to_owned()),
    }
}

fn logging(sent: Option<LoggingConfig>, name: &str) -> LoggingConfig {
    let mut logging = sent.unwrap_or_default();
    let format = logging.log_format.get_or_insert_with(|| "Text".to_owned());
    if format == "JSON" {
        logging
            .application_log_level
            .get_or_insert_with(|| "INFO".to_owned());
        logging
            .system_log_level
            .get_or_insert_with(|| "INFO".to_owned());
    }
    logging
        .log_group
        .get_or_insert_with(|| format!("/aws/lambda/{name}"));
    logging
}

#[cfg(test)]
mod tests {
    use hearth_core::function::StateReason;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::function;

    fn to_output(function: &Function) -> Value {
        serde_json::to_value(configuration(function, "us-east-1", None)).unwrap()
    }

    /// This test compares the whole document of an active function, member by member.
    #[test]
    fn active_function_is_shown_as_aws_shows_it() {
        let digest = hex::encode(sha2::Sha256::digest("python3.11"));
        assert_eq!(
            to_output(&function("f", 1)),
            json!({
                "FunctionName": "f",
                "FunctionArn": "arn:aws:lambda:us-east-1:000000000000:function:f",
                "Runtime": "python3.11",
                "Role": "arn:aws:iam::000000000000:role/r",
                "Handler": "main.handler",
                "CodeSize": 123,
                "Description": "",
                "Timeout": 3,
                "MemorySize": 128,
                "LastModified": "2020-01-01T00:00:00.000+0000",
                "CodeSha256": "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=",
                "Version": "$LATEST",
                "TracingConfig": { "Mode": "PassThrough" },
                "RevisionId": "5d7b5dc5-7e3c-4b5e-8d4b-000000000001",
                "State": "Active",
                "LastUpdateStatus": "Successful",
                "PackageType": "Zip",
                "Architectures": ["x86_64"],
                "EphemeralStorage": { "Size": 512 },
                "SnapStart": { "ApplyOn": "None", "OptimizationStatus": "Off" },
                "RuntimeVersionConfig": {
                    "RuntimeVersionArn": format!("arn:aws:lambda:us-east-1::runtime:{digest}")
                },
                "LoggingConfig": { "LogFormat": "Text", "LogGroup": "/aws/lambda/f" },
            })
        );
    }

    #[test]
    fn a_function_of_an_image_has_no_runtime_and_shows_the_digest_as_it_is() {
        let mut f = function("f", 1);
        f.latest.config.runtime = None;
        f.latest.config.handler = None;
        f.latest.config.package_type = PackageType::Image;
        f.latest.code.size_bytes = 0;
        f.latest.code.image = Some("r.example.com:5000/fn/a:1".into());
        let empty = r#"{"EntryPoint":[],"Command":[]}"#;
        f.latest
            .config
            .other_fields
            .insert(IMAGE_CONFIG.into(), empty.into());
        let document = to_output(&f);
        assert_eq!(document["CodeSha256"], "07".repeat(32));
        assert_eq!(
            (&document["PackageType"], &document["CodeSize"]),
            (&json!("Image"), &json!(0))
        );
        for absent in [
            "Runtime",
            "Handler",
            "RuntimeVersionConfig",
            "ImageConfigResponse",
        ] {
            assert_eq!(document.get(absent), None, "{absent}");
        }
        let text = r#"{"Command":["b.h"]}"#;
        f.latest
            .config
            .other_fields
            .insert(IMAGE_CONFIG.into(), text.into());
        assert_eq!(
            to_output(&f)["ImageConfigResponse"],
            json!({ "ImageConfig": { "Command": ["b.h"] } })
        );
        let location = image_location("r.example.com:5000/fn/a:1", f.latest.code.digest);
        let resolved = format!("r.example.com:5000/fn/a@sha256:{}", "07".repeat(32));
        assert_eq!(
            serde_json::to_value(location).unwrap(),
            json!({ "RepositoryType": "ECR", "ImageUri": "r.example.com:5000/fn/a:1", "ResolvedImageUri": resolved })
        );
    }

    #[test]
    fn states_are_worded_as_aws_words_them() {
        let mut f = function("f", 1);
        f.state = State::Pending;
        f.update = UpdateStatus::None;
        let pending = to_output(&f);
        assert_eq!(pending["State"], "Pending");
        assert_eq!(pending["StateReason"], "The function is being created.");
        assert_eq!(pending["StateReasonCode"], "Creating");
        assert_eq!(pending.get("LastUpdateStatus"), None);
        f.state = State::Active;
        f.update = UpdateStatus::InProgress;
        let updating = to_output(&f);
        assert_eq!(updating.get("StateReason"), None);
        assert_eq!(updating["LastUpdateStatus"], "InProgress");
        assert_eq!(
            updating["LastUpdateStatusReason"],
            "The function is being created."
        );
        assert_eq!(updating["LastUpdateStatusReasonCode"], "Creating");
        f.state = State::Failed(StateReason {
            code: "InvalidRuntime".into(),
            message: "none".into(),
        });
        let failed = to_output(&f);
        assert_eq!(
            (&failed["State"], &failed["StateReasonCode"]),
            (&json!("Failed"), &json!("InvalidRuntime"))
        );
    }

    #[test]
    fn an_empty_environment_is_shown_an_absent_one_is_not_and_a_sealed_one_is_an_error() {
        let mut f = function("f", 1);
        assert_eq!(to_output(&f).get("Environment"), None);
        f.latest.config.environment = Some(Default::default());
        assert_eq!(to_output(&f)["Environment"], json!({ "Variables": {} }));
        let emptied = (EMPTIED_ENVIRONMENT.to_owned(), String::new());
        f.latest.config.other_fields.extend([emptied]);
        assert_eq!(to_output(&f).get("Environment"), None);
        f.latest.config.environment = None;
        f.latest.config.sealed_environment = Some("x".into());
        let error =
            json!({ "ErrorCode": "AccessDeniedException", "Message": ENVIRONMENT_IS_ENCRYPTED });
        assert_eq!(to_output(&f)["Environment"], json!({ "Error": error }));
    }

    #[test]
    fn kept_members_come_back() {
        let mut f = function("f", 1);
        for (name, text) in [
            (
                "VpcConfig",
                r#"{"SubnetIds":["s"],"SecurityGroupIds":[],"Ipv6AllowedForDualStack":false}"#,
            ),
            ("LoggingConfig", r#"{"LogFormat":"JSON"}"#),
            ("DeadLetterConfig", r#"{"TargetArn":""}"#),
            ("TracingConfig", r#"{"Mode":"Active"}"#),
        ] {
            f.latest
                .config
                .other_fields
                .insert(name.into(), text.into());
        }
        let document = to_output(&f);
        assert_eq!(document["VpcConfig"]["SubnetIds"], json!(["s"]));
        assert_eq!(document["LoggingConfig"]["SystemLogLevel"], "INFO");
        assert_eq!(document["TracingConfig"]["Mode"], "Active");
        assert_eq!(document.get("DeadLetterConfig"), None);
    }
}
