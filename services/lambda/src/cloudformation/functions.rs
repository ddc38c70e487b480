//! Lambda's CloudFormation resource types.

use std::io::{Cursor, Write as _};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::ids::Version;
use hearth_kit::cloudformation::{
    CrudResource, PhysicalResource, ResourceHandlers, ResourceJob, member, physical, text,
};
use hearth_kit::{CallError, row_type};
use serde_json::{Map, Value, json};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::cfnresponse;

const SERVICE: &str = "lambda";
/// The polling interval while a function is being prepared.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum number of polls while a function is being prepared. Together they take ten minutes.
const POLLS_MAX: u32 = 12_000;
/// The template properties that are not part of a function's configuration, because separate
/// operations set them or they belong to the function's code.
const APART: [&str; 8] = [
    "Code",
    "FunctionScalingConfig",
    "PublishToLatestPublished",
    "RecursiveLoop",
    "ReservedConcurrentExecutions",
    "RuntimeManagementConfig",
    "Tags",
    "CodeSigningConfigArn",
];

pub(super) const TYPES: &[ResourceHandlers] = &[
    ResourceHandlers {
        name: "AWS::Lambda::Function",
        attributes: &[
            "Arn",
            "SnapStartResponse",
            "SnapStartResponse.ApplyOn",
            "SnapStartResponse.OptimizationStatus",
        ],
        create: |job| Box::pin(create_function(job)),
        update: |job| Box::pin(update_function(job)),
        delete: |job| Box::pin(job.remove_by_id(SERVICE, "DeleteFunction", "FunctionName")),
    },
    ResourceHandlers {
        name: "AWS::Lambda::Version",
        attributes: &["Version", "FunctionArn"],
        create: |job| Box::pin(publish_version(job)),
        update: |job| Box::pin(update_version(job)),
        delete: |job| {
            let input = json!({ "FunctionName": job.handle("FunctionName"), "Qualifier": job.handle("Qualifier") });
            Box::pin(job.remove(SERVICE, "DeleteFunction", input))
        },
    },
    ResourceHandlers {
        name: "AWS::Lambda::Alias",
        attributes: &["AliasArn"],
        create: |job| Box::pin(alias(job, "CreateAlias")),
        update: |job| Box::pin(alias(job, "UpdateAlias")),
        delete: |job| {
            let input =
                json!({ "FunctionName": job.handle("FunctionName"), "Name": job.handle("Name") });
            Box::pin(job.remove(SERVICE, "DeleteAlias", input))
        },
    },
    ResourceHandlers {
        name: "AWS::Lambda::Permission",
        attributes: &["Id"],
        create: |job| Box::pin(add_permission(job)),
        update: |job| Box::pin(job.unchanged()),
        delete: |job| {
            let input =
                json!({ "FunctionName": job.handle("FunctionName"), "StatementId": job.id() });
            Box::pin(job.remove(SERVICE, "RemovePermission", input))
        },
    },
    ResourceHandlers {
        name: "AWS::Lambda::Url",
        attributes: &["FunctionArn", "FunctionUrl"],
        create: |job| Box::pin(url(job, "CreateFunctionUrlConfig")),
        update: |job| Box::pin(url(job, "UpdateFunctionUrlConfig")),
        delete: |job| Box::pin(call_with_function(job, "DeleteFunctionUrlConfig")),
    },
    ResourceHandlers {
        name: "AWS::Lambda::EventInvokeConfig",
        attributes: &[],
        create: |job| Box::pin(event_invoke_config(job)),
        update: |job| Box::pin(event_invoke_config(job)),
        delete: |job| Box::pin(call_with_function(job, "DeleteFunctionEventInvokeConfig")),
    },
    row_type!(
        "AWS::Lambda::CodeSigningConfig",
        CrudResource {
            service: "lambda",
            noun: "CodeSigningConfig",
            id: "CodeSigningConfigArn",
            id_member: "CodeSigningConfig.CodeSigningConfigArn",
            path: &[]
        },
        ["CodeSigningConfigArn", "CodeSigningConfigId"]
    ),
];

/// Returns the code of a function in the operations' format. Inline code becomes an archive.
fn code(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let mut code = job.property("Code").cloned().unwrap_or_default();
    let inline = code
        .get("ZipFile")
        .and_then(Value::as_str)
        .map(str::to_owned);
    if let (Some(inline), Value::Object(members)) = (inline, &mut code) {
        let runtime = job.text("Runtime").unwrap_or_default();
        let archive = archive(&runtime, &inline).map_err(|error| {
            CallError::new(
                "InternalFailure",
                format!("The code cannot be packed: {error}"),
                500,
            )
        })?;
        members.insert("ZipFile".to_owned(), STANDARD.encode(archive).into());
    }
    Ok(code)
}

/// Returns an archive with the code of a template, and the module that custom resources use to
/// respond.
fn archive(runtime: &str, inline: &str) -> Result<Vec<u8>, zip::result::ZipError> {
    let files = if runtime.starts_with("nodejs") {
        [
            ("index.js", inline),
            ("node_modules/cfn-response/index.js", cfnresponse::NODE),
        ]
    } else {
        [
            ("index.py", inline),
            ("cfnresponse.py", cfnresponse::PYTHON),
        ]
    };
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in files {
        archive.start_file(name, SimpleFileOptions::default().unix_permissions(0o644))?;
        archive.write_all(content.as_bytes())?;
    }
    Ok(archive.finish()?.into_inner())
}

/// Returns the properties that belong to the configuration.
fn configuration(job: &ResourceJob<'_>) -> Map<String, Value> {
    let members = job
        .properties
        .iter()
        .filter(|(name, _)| !APART.contains(&name.as_str()));
    members
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

async fn create_function(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.name("FunctionName", 64);
    let mut input = configuration(job);
    input.insert("FunctionName".to_owned(), name.as_str().into());
    input.insert("Code".to_owned(), code(job)?);
    input.insert("Tags".to_owned(), job.tag_map());
    if let Some(config) = job.property("CodeSigningConfigArn") {
        input.insert("CodeSigningConfigArn".to_owned(), config.clone());
    }
    match job
        .call(SERVICE, "CreateFunction", Value::Object(input))
        .await
    {
        // The function already exists because an earlier attempt of this step created it before its
        // gateway failed.
        Err(failure) if failure.is_already_exists() && job.is_own("FunctionName") => {}
        Err(mut failure)
            if failure
                .message
                .starts_with(crate::compatibility::RETIRED_MESSAGE) =>
        {
            failure.message += " An operator can run it on a newer runtime, with `hearth up --runtime-substitute` or the gateway option runtime_substitutes.";
            return Err(failure);
        }
        created => drop(created?),
    }
    job.record_partial(&physical(name.as_str(), Value::Null, Value::Null));
    let arn = wait_until_ready(job, &name).await?;
    settings(job, &name).await?;
    Ok(physical(name, json!({ "Arn": arn }), Value::Null))
}

async fn update_function(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.id();
    if job.changed.contains("CodeSigningConfigArn") {
        let config = job.property("CodeSigningConfigArn");
        let input = json!({ "FunctionName": name, "CodeSigningConfigArn": config });
        match config {
            Some(_) => drop(
                job.call(SERVICE, "PutFunctionCodeSigningConfig", input)
                    .await?,
            ),
            None => {
                job.remove(SERVICE, "DeleteFunctionCodeSigningConfig", input)
                    .await?
            }
        }
    }
    let is_of_code = |name: &String| name == "Code" || name == "Architectures";
    let is_of_configuration = |name: &String| !is_of_code(name) && !APART.contains(&name.as_str());
    // The configuration is updated first, as on AWS: new code may need new variables and layers.
    if job.changed.iter().any(is_of_configuration) {
        let mut input = configuration(job);
        input.insert("FunctionName".to_owned(), name.into());
        if let Some(Value::Object(logging)) = input.get_mut("LoggingConfig") {
            let has = |property| job.property(property).is_some();
            complete_logging(
                logging,
                name,
                has("DurableConfig") || has("CapacityProviderConfig"),
            );
        }
        job.update(SERVICE, "UpdateFunctionConfiguration", input)
            .await?;
        wait_until_ready(job, name).await?;
    }
    // Inline code must be uploaded again if the runtime changes, because its file names depend on
    // the runtime.
    let is_inline = job
        .property("Code")
        .is_some_and(|code| code.get("ZipFile").is_some());
    if job.changed.iter().any(is_of_code) || is_inline && job.changed.contains("Runtime") {
        let mut input = code(job)?;
        if let Value::Object(members) = &mut input {
            members.insert("FunctionName".to_owned(), name.into());
            let architectures = job.property("Architectures");
            members.extend(architectures.map(|value| ("Architectures".to_owned(), value.clone())));
        }
        job.call(SERVICE, "UpdateFunctionCode", input).await?;
        wait_until_ready(job, name).await?;
    }
    settings(job, name).await?;
    job.unchanged().await
}

/// Fills in the defaults of a logging configuration. Otherwise an update would keep the old values
/// of the members that the template omits.
fn complete_logging(logging: &mut Map<String, Value>, function: &str, prefers_json: bool) {
    let format = if prefers_json { "JSON" } else { "Text" };
    let group = format!("/aws/lambda/{function}");
    logging.entry("LogGroup").or_insert_with(|| group.into());
    if logging.entry("LogFormat").or_insert_with(|| format.into()) == "JSON" {
        for level in ["ApplicationLogLevel", "SystemLogLevel"] {
            logging.entry(level).or_insert_with(|| "INFO".into());
        }
    }
}

/// Waits until a function is ready, and returns its ARN.
async fn wait_until_ready(job: &ResourceJob<'_>, name: &str) -> Result<String, CallError> {
    let input = json!({ "FunctionName": name });
    for _ in 0..POLLS_MAX {
        let found = job
            .call(SERVICE, "GetFunctionConfiguration", input.clone())
            .await?;
        let (state, update) = (member(&found, "State"), member(&found, "LastUpdateStatus"));
        if state == "Failed" || update == "Failed" {
            let reason = match state.as_str() {
                "Failed" => member(&found, "StateReason"),
                _ => member(&found, "LastUpdateStatusReason"),
            };
            return Err(CallError::new("NotStabilized", reason, 400));
        }
        if state != "Pending" && update != "InProgress" {
            return Ok(member(&found, "FunctionArn"));
        }
        job.cx.platform.wait(POLL_INTERVAL).await;
    }
    Err(CallError::new(
        "NotStabilized",
        format!("The function {name} is not ready in time."),
        400,
    ))
}

/// Applies the function's template properties that are set by separate API operations.
async fn settings(job: &ResourceJob<'_>, name: &str) -> Result<(), CallError> {
    if job.needs_setting("ReservedConcurrentExecutions") {
        let count = job.property("ReservedConcurrentExecutions");
        let operation = count.map_or("DeleteFunctionConcurrency", |_| "PutFunctionConcurrency");
        let input = json!({ "FunctionName": name, "ReservedConcurrentExecutions": count });
        job.call(SERVICE, operation, input).await?;
    }
    if job.needs_setting("RecursiveLoop") {
        let input = json!({ "FunctionName": name, "RecursiveLoop": job.property("RecursiveLoop") });
        job.call(SERVICE, "PutFunctionRecursionConfig", input)
            .await?;
    }
    if job.needs_setting("RuntimeManagementConfig") {
        let mut input = json!({ "FunctionName": name });
        for member in ["UpdateRuntimeOn", "RuntimeVersionArn"] {
            input[member] = job.properties["RuntimeManagementConfig"][member].clone();
        }
        job.call(SERVICE, "PutRuntimeManagementConfig", input)
            .await?;
    }
    let chosen = job.property("PublishToLatestPublished");
    let has_provider = job.property("CapacityProviderConfig").is_some();
    if chosen.map_or(has_provider, |chosen| text(chosen) == "true") {
        let input = json!({ "FunctionName": name, "PublishTo": "LATEST_PUBLISHED" });
        job.call(SERVICE, "PublishVersion", input).await?;
    }
    scale(job, name, &Version::LATEST_PUBLISHED.to_string()).await
}

/// Sets or removes the minimum and maximum number of a version's sandboxes.
async fn scale(job: &ResourceJob<'_>, name: &str, qualifier: &str) -> Result<(), CallError> {
    if job.needs_setting("FunctionScalingConfig") {
        let config = job.property("FunctionScalingConfig");
        let input = json!({ "FunctionName": name, "Qualifier": qualifier, "FunctionScalingConfig": config });
        job.call(SERVICE, "PutFunctionScalingConfig", input).await?;
    }
    Ok(())
}

async fn update_version(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let [name, version] = ["FunctionName", "Qualifier"].map(|member| text(&job.handle(member)));
    scale(job, &name, &version).await?;
    job.unchanged().await
}

async fn publish_version(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let input = Value::Object(job.properties.clone());
    let found = job.call(SERVICE, "PublishVersion", input).await?;
    let (arn, version) = (member(&found, "FunctionArn"), member(&found, "Version"));
    let name = member(&found, "FunctionName");
    let attributes = json!({ "Version": version, "FunctionArn": arn });
    let handle = json!({ "FunctionName": name, "Qualifier": version });
    let published = physical(arn, attributes, handle);
    job.record_partial(&published);
    if member(&found, "State") == "Pending" {
        wait_until_ready(job, &format!("{name}:{version}")).await?;
    }
    provision(job, &name, &version).await?;
    scale(job, &name, &version).await?;
    Ok(published)
}

/// Sets or deletes the provisioned concurrency of a version or an alias.
async fn provision(job: &ResourceJob<'_>, name: &str, qualifier: &str) -> Result<(), CallError> {
    if !job.needs_setting("ProvisionedConcurrencyConfig") {
        return Ok(());
    }
    let mut input = json!({ "FunctionName": name, "Qualifier": qualifier });
    let Some(config) = job.property("ProvisionedConcurrencyConfig") else {
        return job
            .remove(SERVICE, "DeleteProvisionedConcurrencyConfig", input)
            .await;
    };
    input["ProvisionedConcurrentExecutions"] = config["ProvisionedConcurrentExecutions"].clone();
    job.call(SERVICE, "PutProvisionedConcurrencyConfig", input.clone())
        .await?;
    for _ in 0..POLLS_MAX {
        let found = job
            .call(SERVICE, "GetProvisionedConcurrencyConfig", input.clone())
            .await?;
        match member(&found, "Status").as_str() {
            "IN_PROGRESS" => job.cx.platform.wait(POLL_INTERVAL).await,
            "FAILED" => {
                return Err(CallError::new(
                    "NotStabilized",
                    member(&found, "StatusReason"),
                    400,
                ));
            }
            _ => return Ok(()),
        }
    }
    Err(CallError::new(
        "NotStabilized",
        "The provisioned concurrency is not ready in time.",
        400,
    ))
}

async fn alias(job: &ResourceJob<'_>, operation: &str) -> Result<PhysicalResource, CallError> {
    let mut input = job.properties.clone();
    // Convert the alias's version weights from the template's list to the map that the API expects.
    let weights = input
        .get("RoutingConfig")
        .and_then(|config| config.get("AdditionalVersionWeights"));
    if let Some(Value::Array(weights)) = weights {
        let weight = |one: &Value| {
            let version = one.get("FunctionVersion").map(text)?;
            Some((
                version,
                one.get("FunctionWeight").cloned().unwrap_or_default(),
            ))
        };
        let weights: Map<String, Value> = weights.iter().filter_map(weight).collect();
        let config = json!({ "AdditionalVersionWeights": weights });
        input.insert("RoutingConfig".to_owned(), config);
    }
    let found = job.update(SERVICE, operation, input).await?;
    let function = job.text("FunctionName").unwrap_or_default();
    let (name, arn) = (member(&found, "Name"), member(&found, "AliasArn"));
    let handle = json!({ "FunctionName": function, "Name": name });
    let alias = physical(arn.as_str(), json!({ "AliasArn": arn }), handle);
    job.record_partial(&alias);
    provision(job, &function, &name).await?;
    Ok(alias)
}

async fn add_permission(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let id = job.name("StatementId", 100);
    let mut input = job.properties.clone();
    input.insert("StatementId".to_owned(), id.as_str().into());
    match job
        .call(SERVICE, "AddPermission", Value::Object(input))
        .await
    {
        // The statement id is random, so a statement that already has this id was added by an
        // earlier attempt of this step.
        Err(failure) if failure.is_already_exists() => {}
        created => drop(created?),
    }
    let handle = json!({ "FunctionName": job.text("FunctionName") });
    Ok(physical(id.as_str(), json!({ "Id": id }), handle))
}

/// Runs an operation that takes a function and a qualifier.
async fn call_with_function(job: &ResourceJob<'_>, operation: &str) -> Result<(), CallError> {
    let mut input = json!({ "FunctionName": job.handle("FunctionName") });
    let qualifier = job.handle("Qualifier");
    if !qualifier.is_null() {
        input["Qualifier"] = qualifier;
    }
    job.remove(SERVICE, operation, input).await
}

async fn url(job: &ResourceJob<'_>, operation: &str) -> Result<PhysicalResource, CallError> {
    let mut input = job.properties.clone();
    let function = job.text("TargetFunctionArn").unwrap_or_default();
    input.insert("FunctionName".to_owned(), function.as_str().into());
    let found = job.update(SERVICE, operation, input).await?;
    let arn = member(&found, "FunctionArn");
    let attributes = json!({ "FunctionArn": arn, "FunctionUrl": member(&found, "FunctionUrl") });
    let handle = json!({ "FunctionName": function, "Qualifier": job.property("Qualifier") });
    Ok(physical(arn, attributes, handle))
}

async fn event_invoke_config(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let (function, qualifier) = (job.text("FunctionName"), job.text("Qualifier"));
    let (function, qualifier) = (function.unwrap_or_default(), qualifier.unwrap_or_default());
    let mut input = job.properties.clone();
    if qualifier == "$LATEST" {
        input.remove("Qualifier");
    }
    job.call(
        SERVICE,
        "PutFunctionEventInvokeConfig",
        Value::Object(input),
    )
    .await?;
    let handle = json!({ "FunctionName": function, "Qualifier": qualifier });
    Ok(physical(
        format!("{function}|{qualifier}"),
        Value::Null,
        handle,
    ))
}
