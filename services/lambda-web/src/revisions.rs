//! The operations on revisions, and the translation of a revision to the function that runs it.

use std::collections::BTreeMap;

use hearth_core::architecture::NATIVE;
use hearth_core::runtime::{PACKAGED, RETIRED};
use hearth_core::web::{COMMAND, ENTRY_POINT, IMAGE_BUCKET, IMAGE_RUNTIME, ServerSettings};
use hearth_kit::{Context, Error, timestamp, transact};
use hearth_lambda as lambda;

use crate::documents::Revision;
use crate::lists::{ListItem, ListRequest, TIME_MAX_MS};
use crate::model::{
    BuildConfig, CodeConfig, CreateWebFunctionRevisionRequest, CreateWebFunctionRevisionResponse,
    DeleteWebFunctionRevisionRequest, FunctionRevisionSummary, GetWebFunctionRevisionRequest,
    GetWebFunctionRevisionResponse, ListWebFunctionRevisionsRequest,
    ListWebFunctionRevisionsResponse, LoggingConfig, RevisionConfig, RuntimeConfig, S3Object,
    ServiceConfig, TelemetryConfig,
};
use crate::{functions, invalid, jobs, names, over_quota};

/// AWS's defaults for `maxConcurrencyPerEnvironment` and `timeoutSeconds`.
const DEFAULT_SLOTS: i32 = 64;
const DEFAULT_TIMEOUT_S: i32 = 30;

/// Checks that a sandbox would know what to run. Returns the server's settings.
fn check(config: &RevisionConfig) -> Result<ServerSettings, Error> {
    let (build, service) = (&config.build_config, &config.service_config);
    if service.egress_network_connector_arn.is_some() {
        let text = "Hearth has no network connectors. Remove egressNetworkConnectorArn.";
        return Err(invalid(text));
    }
    let variables = service.environment_variables.clone().unwrap_or_default();
    let is_reserved = |name: &&String| name.starts_with("AWS_LAMBDA_") && *name != ENTRY_POINT;
    if let Some(name) = variables.keys().find(is_reserved) {
        return Err(invalid(format!(
            "The environment variable {name} is reserved."
        )));
    }

    let runtime = build.runtime_config.runtime.as_str();
    let has_default = runtime.starts_with("provided") || runtime.starts_with("nodejs");
    if runtime == IMAGE_RUNTIME {
        let object = &build.code_config.s3_object;
        if object.bucket != IMAGE_BUCKET || object.version_id.is_some() {
            return Err(invalid(format!(
                "For the runtime {IMAGE_RUNTIME}, the bucket must be {IMAGE_BUCKET}, and the key the image's URI."
            )));
        }
    } else if !PACKAGED.contains(&runtime) && !RETIRED.contains(&runtime) {
        let known = PACKAGED.join(", ");
        return Err(invalid(format!(
            "The runtime must be {IMAGE_RUNTIME}, or one of {known}."
        )));
    } else if !has_default && !variables.contains_key(COMMAND) {
        return Err(invalid(format!(
            "For the runtime {runtime}, set the environment variable {COMMAND} to the command that starts your server."
        )));
    }
    ServerSettings::from_variables(&variables).map_err(invalid)
}

/// Returns the request for the function that runs a revision.
fn function_request(
    cx: &Context,
    name: &str,
    config: RevisionConfig,
    memory_mib: u32,
) -> lambda::CreateFunctionRequest {
    let (object, service) = (
        config.build_config.code_config.s3_object,
        config.service_config,
    );
    let runtime = Some(config.build_config.runtime_config.runtime);
    let runtime = runtime.filter(|runtime| runtime != IMAGE_RUNTIME);
    let mut code = lambda::FunctionCode::default();
    if runtime.is_some() {
        (code.s3_bucket, code.s3_key) = (Some(object.bucket), Some(object.key));
        code.s3_object_version = object.version_id;
    } else {
        code.image_uri = Some(object.key);
    }

    let logging = service.telemetry_config.and_then(|own| own.logging_config);
    let logging = logging.unwrap_or_default();
    let or_info = |level: Option<String>| level.or_else(|| Some("INFO".to_owned()));
    let sharing = lambda::LambdaManagedInstancesCapacityProviderConfig {
        capacity_provider_arn: cx.arn("lambda", "capacity-provider:default"),
        per_execution_environment_max_concurrency: service.max_concurrency_per_environment,
        // AWS's sandboxes have 2 vCPUs and 2 GiB.
        execution_environment_memory_gib_per_vcpu: Some(1.0),
    };
    lambda::CreateFunctionRequest {
        package_type: runtime.is_none().then(|| "Image".to_owned()),
        handler: runtime.as_ref().map(|_| "server".to_owned()),
        runtime,
        code,
        role: service.execution_role_arn,
        timeout: service.timeout_seconds,
        memory_size: Some(memory_mib.cast_signed()),
        architectures: Some(vec![NATIVE.to_owned()]),
        environment: Some(lambda::Environment {
            variables: service.environment_variables,
        }),
        kms_key_arn: config.kms_key_arn,
        logging_config: Some(lambda::LoggingConfig {
            log_format: Some("JSON".to_owned()),
            application_log_level: or_info(logging.application_log_level),
            system_log_level: or_info(logging.system_log_level),
            log_group: logging
                .log_group
                .or_else(|| Some(format!("/aws/lambda/web/{name}"))),
        }),
        capacity_provider_config: Some(lambda::CapacityProviderConfig {
            lambda_managed_instances_capacity_provider_config: sharing,
        }),
        ..lambda::CreateFunctionRequest::default()
    }
}

/// Gives an error of Lambda a code of this API.
fn translate(error: Error) -> Error {
    match error.status().as_u16() {
        _ if error.code() == lambda::codes::CODE_STORAGE_EXCEEDED => over_quota(error.message()),
        400 | 404 | 413 => invalid(error.message()),
        _ => error,
    }
}

/// Creates the function that runs a new revision. It is deleted again unless the caller stores the
/// returned revision.
pub(crate) async fn create_runner(
    cx: &Context,
    name: &str,
    mut config: RevisionConfig,
) -> Result<Revision, Error> {
    let settings = check(&config)?;
    let (object, service) = (
        &config.build_config.code_config.s3_object,
        &mut config.service_config,
    );
    let slots = service
        .max_concurrency_per_environment
        .get_or_insert(DEFAULT_SLOTS);
    let timeout_s = service.timeout_seconds.get_or_insert(DEFAULT_TIMEOUT_S);
    let revision = Revision {
        id: names::random_id(cx),
        description: config.description.clone(),
        created_ms: cx.platform.unix_ms(),
        bucket: object.bucket.clone(),
        key: object.key.clone(),
        version_id: object.version_id.clone(),
        slots: slots.unsigned_abs(),
        timeout_s: timeout_s.unsigned_abs(),
        requires_start: settings.requires_start,
        ..Revision::default()
    };

    jobs::remove_if_abandoned(cx, name, &revision).await?;
    let runner = names::runner(cx, name, &revision.id)?;
    let request = function_request(cx, name, config, settings.memory_mib);
    let created = Box::pin(lambda::web::create(cx, &runner, request)).await;
    created.map_err(translate)?;
    Ok(revision)
}

pub(crate) async fn create(
    cx: &Context,
    input: CreateWebFunctionRevisionRequest,
) -> Result<CreateWebFunctionRevisionResponse, Error> {
    let name = functions::read(cx, &input.function_name).await?.name;
    let config = RevisionConfig {
        description: input.description,
        kms_key_arn: input.kms_key_arn,
        build_config: input.build_config,
        service_config: input.service_config,
    };
    let variables = config.service_config.environment_variables.clone();
    let revision = create_runner(cx, &name, config).await?;
    let function = transact!(cx, |plan| {
        let mut found = functions::read(cx, &name).await?;
        let removed = found.value.add_revision(revision.clone())?;
        jobs::remove_later(cx, &name, removed.as_slice()).await?;
        plan.replace(&found)?;
        found.value
    })?;
    cx.set_timers(&name, &function).await?;

    // The caller knows the variables, even if it may not decrypt them.
    let own = describe(cx, &name, function.revision(&revision.id)?, variables).await?;
    Ok(CreateWebFunctionRevisionResponse {
        function_arn: own.function_arn,
        revision_arn: own.revision_arn,
        revision_id: own.revision_id,
        description: own.description,
        kms_key_arn: own.kms_key_arn,
        build_config: own.build_config,
        service_config: own.service_config,
        state: own.state,
        state_reason: own.state_reason,
        errors: None,
        created_at: own.created_at,
    })
}

pub(crate) fn summary(cx: &Context, name: &str, revision: &Revision) -> FunctionRevisionSummary {
    FunctionRevisionSummary {
        revision_arn: Some(names::arn(
            cx.scope(),
            &format!("{name}/revision/{}", revision.id),
        )),
        revision_id: Some(revision.id.clone()),
        description: revision.description.clone(),
        state: Some(revision.state.to_string()),
        state_reason: Some(revision.state_reason()),
        created_at: Some(timestamp(revision.created_ms)),
    }
}

/// Returns a revision with the settings of its function. Without `known_variables`, the caller must
/// be allowed to decrypt them.
async fn describe(
    cx: &Context,
    name: &str,
    revision: &Revision,
    known_variables: Option<BTreeMap<String, String>>,
) -> Result<GetWebFunctionRevisionResponse, Error> {
    let runner = names::runner(cx, name, &revision.id)?;
    let config = lambda::web::configuration(cx, &runner).await?;
    let environment = config.environment.unwrap_or_default();
    if let Some(error) = environment.error.filter(|_| known_variables.is_none()) {
        return Err(Error::access_denied(error.message.unwrap_or_default()));
    }

    let logging = config.logging_config.map(|logging| LoggingConfig {
        log_group: logging.log_group,
        application_log_level: logging.application_log_level,
        system_log_level: logging.system_log_level,
    });
    let s3_object = S3Object {
        bucket: revision.bucket.clone(),
        key: revision.key.clone(),
        version_id: revision.version_id.clone(),
    };
    let runtime = config.runtime.unwrap_or_else(|| IMAGE_RUNTIME.to_owned());
    let own = summary(cx, name, revision);
    Ok(GetWebFunctionRevisionResponse {
        function_arn: Some(names::arn(cx.scope(), name)),
        revision_arn: own.revision_arn,
        revision_id: own.revision_id,
        description: own.description,
        kms_key_arn: config.kms_key_arn,
        build_config: Some(BuildConfig {
            code_config: CodeConfig { s3_object },
            runtime_config: RuntimeConfig { runtime },
        }),
        service_config: Some(ServiceConfig {
            execution_role_arn: config.role.unwrap_or_default(),
            timeout_seconds: config.timeout,
            egress_network_connector_arn: None,
            max_concurrency_per_environment: Some(revision.slots.cast_signed()),
            environment_variables: known_variables
                .or(environment.variables)
                .filter(|all| !all.is_empty()),
            telemetry_config: Some(TelemetryConfig {
                logging_config: logging,
            }),
        }),
        state: own.state,
        state_reason: own.state_reason,
        errors: None,
        created_at: own.created_at,
    })
}

pub(crate) async fn get(
    cx: &Context,
    input: GetWebFunctionRevisionRequest,
) -> Result<GetWebFunctionRevisionResponse, Error> {
    let found = functions::read(cx, &input.function_name).await?;
    let id = names::part(cx.scope(), &found.name, "revision", &input.revision_id);
    describe(cx, &found.name, found.value.revision(id)?, None).await
}

pub(crate) async fn list(
    cx: &Context,
    input: ListWebFunctionRevisionsRequest,
) -> Result<ListWebFunctionRevisionsResponse, Error> {
    let found = functions::read(cx, &input.function_name).await?;
    let items = found.value.revisions.iter().map(|revision| ListItem {
        order_ms: TIME_MAX_MS.saturating_sub(revision.created_ms),
        name: revision.id.clone(),
        fields: vec![revision.state.to_string()],
        summary: summary(cx, &found.name, revision),
    });
    let request = ListRequest {
        filters: input.filters,
        max_results: input.max_results,
        next_token: input.next_token,
    };
    let (revisions, next_token) = request.page(&["state"], items.collect())?;
    Ok(ListWebFunctionRevisionsResponse {
        revisions: Some(revisions),
        next_token,
    })
}

pub(crate) async fn delete(
    cx: &Context,
    input: DeleteWebFunctionRevisionRequest,
) -> Result<(), Error> {
    transact!(cx, |plan| {
        let mut found = functions::read(cx, &input.function_name).await?;
        let id = names::part(cx.scope(), &found.name, "revision", &input.revision_id);
        let removed = found.value.remove_revision(id)?;
        jobs::remove_later(cx, &found.name, &[removed]).await?;
        plan.replace(&found)?;
    })
}
