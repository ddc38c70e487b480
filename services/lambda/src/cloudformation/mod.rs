//! The resource types for CloudFormation, and the calls that read their state.

mod cfnresponse;
mod functions;
mod layers;
mod mappings;

use hearth_kit::Failure;
use hearth_kit::cloudformation::{
    Job, Physical, Provider, Reader, Reading, TagOperations, TagTarget, document, items, text,
};
use serde_json::{Map, Value, json};

const SERVICE: &str = "lambda";

pub(crate) static PROVIDER: Provider = Provider::new(
    &[functions::TYPES, layers::TYPES, mappings::TYPES],
    include_str!("../../resource-schemas.json"),
    include_str!("../../resource-rules.json"),
)
.with_readings(READINGS)
.with_readers(READERS)
.with_tags(tags);

const READINGS: &[Reading] = &[
    Reading::new("AWS::Lambda::Alias", "lambda", "GetAlias", "ListAliases")
        .named(&[("AliasArn", "FunctionName:Name")], &[])
        .completed(|_, properties| Box::pin(function_of_alias(properties))),
    Reading::new(
        "AWS::Lambda::CodeSigningConfig",
        "lambda",
        "GetCodeSigningConfig",
        "ListCodeSigningConfigs",
    )
    .inside(&["CodeSigningConfig"]),
    Reading::new(
        "AWS::Lambda::EventInvokeConfig",
        "lambda",
        "GetFunctionEventInvokeConfig",
        "ListFunctionEventInvokeConfigs",
    ),
    Reading::new(
        "AWS::Lambda::EventSourceMapping",
        "lambda",
        "GetEventSourceMapping",
        "ListEventSourceMappings",
    )
    .named(
        &[("Id", "UUID")],
        &[("Id", "UUID"), ("FunctionName", "FunctionArn")],
    ),
    Reading::new(
        "AWS::Lambda::Function",
        "lambda",
        "GetFunction",
        "ListFunctions",
    )
    .inside(&["Configuration", "Concurrency"])
    .named(&[], &[("Arn", "FunctionArn")]),
    Reading::new(
        "AWS::Lambda::LayerVersion",
        "lambda",
        "GetLayerVersionByArn",
        "ListLayerVersions",
    )
    .named(&[("LayerVersionArn", "Arn")], &[]),
    Reading::new(
        "AWS::Lambda::Url",
        "lambda",
        "GetFunctionUrlConfig",
        "ListFunctionUrlConfigs",
    )
    .named(
        &[("FunctionArn", "FunctionName")],
        &[("TargetFunctionArn", "FunctionArn")],
    ),
    Reading::new(
        "AWS::Lambda::Version",
        "lambda",
        "GetFunctionConfiguration",
        "ListVersionsByFunction",
    )
    .named(&[("FunctionArn", "FunctionName")], &[]),
];

const READERS: &[(&str, Reader)] = &[
    ("AWS::Lambda::Alias", |job| Box::pin(read_alias(job))),
    ("AWS::Lambda::EventSourceMapping", |job| {
        Box::pin(read_mapping(job))
    }),
    ("AWS::Lambda::Function", |job| Box::pin(read_function(job))),
    ("AWS::Lambda::Permission", |job| {
        Box::pin(read_permission(job))
    }),
];

fn tags(job: &Job<'_>, physical: &Physical) -> Option<TagTarget> {
    let arn = match job.kind.rsplit("::").next()? {
        "CodeSigningConfig" => physical.id.clone(),
        "EventSourceMapping" => job
            .cx
            .arn(SERVICE, &format!("event-source-mapping:{}", physical.id)),
        "Function" => job.cx.arn(SERVICE, &format!("function:{}", physical.id)),
        _ => return None,
    };
    Some(TagOperations::listed_by(SERVICE, "ListTags", "Resource").of(&arn))
}

async fn function_of_alias(properties: &mut Map<String, Value>) -> Result<(), Failure> {
    let arn = properties.get("AliasArn").map(text).unwrap_or_default();
    let function = arn
        .rsplit_once(':')
        .map_or(arn.as_str(), |(function, _)| function);
    properties.insert("FunctionName".to_owned(), function.into());
    Ok(())
}

async fn read_function(job: &Job<'_>) -> Result<Value, Failure> {
    let named = json!({ "FunctionName": job.id() });
    let function = job
        .fetch(SERVICE, "GetFunctionConfiguration", named.clone(), "")
        .await?;
    let layers: Value = items(&function["Layers"])
        .map(|layer| layer["Arn"].clone())
        .collect();
    let mut found =
        json!({ "Layers": layers, "ImageConfig": function["ImageConfigResponse"]["ImageConfig"] });
    for (property, operation, pointer) in [
        (
            "CodeSigningConfigArn",
            "GetFunctionCodeSigningConfig",
            "/CodeSigningConfigArn",
        ),
        (
            "RecursiveLoop",
            "GetFunctionRecursionConfig",
            "/RecursiveLoop",
        ),
        ("RuntimeManagementConfig", "GetRuntimeManagementConfig", ""),
    ] {
        if job.property(property).is_some() {
            found[property] = job
                .fetch_optional(SERVICE, operation, named.clone(), pointer)
                .await?;
        }
    }
    Ok(found)
}

async fn read_alias(job: &Job<'_>) -> Result<Value, Failure> {
    let pointer = "/RoutingConfig/AdditionalVersionWeights";
    let weights = job
        .fetch_optional(SERVICE, "GetAlias", job.place(), pointer)
        .await?;
    let weights = weights.as_object().into_iter().flatten();
    let weights: Value = weights
        .map(|(version, weight)| json!({ "FunctionVersion": version, "FunctionWeight": weight }))
        .collect();
    let input =
        json!({ "FunctionName": job.handle("FunctionName"), "Qualifier": job.handle("Name") });
    let pointer = "/RequestedProvisionedConcurrentExecutions";
    let count = job
        .fetch_optional(SERVICE, "GetProvisionedConcurrencyConfig", input, pointer)
        .await?;
    Ok(json!({
        "ProvisionedConcurrencyConfig": { "ProvisionedConcurrentExecutions": count },
        "RoutingConfig": { "AdditionalVersionWeights": weights },
    }))
}

async fn read_mapping(job: &Job<'_>) -> Result<Value, Failure> {
    let state = job
        .fetch(
            SERVICE,
            "GetEventSourceMapping",
            json!({ "UUID": job.id() }),
            "/State",
        )
        .await?;
    Ok(json!({ "Enabled": !text(&state).starts_with("Disabl") }))
}

async fn read_permission(job: &Job<'_>) -> Result<Value, Failure> {
    let policy = document(&text(
        &job.fetch(SERVICE, "GetPolicy", job.place(), "/Policy")
            .await?,
    ));
    job.found(items(&policy["Statement"]).find(|one| one["Sid"] == job.id()))
        .cloned()
}
