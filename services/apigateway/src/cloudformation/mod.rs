//! The resource types for CloudFormation, and the calls that read their state.

mod apis;
mod patches;
mod stages;

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadOperations, ReadPropertiesFn, ResourceJob, TagOperations,
    TagTarget, document, is_equivalent, items, text,
};
use serde_json::{Value, json};

use self::apis::SERVICE;

/// Builds the `ReadOperations` of a resource type that is read with `Get{noun}` and listed with
/// `Get{noun}s`.
macro_rules! rest {
    ($noun:literal) => {
        ReadOperations::new(
            concat!("AWS::ApiGateway::", $noun),
            "apigateway",
            concat!("Get", $noun),
            concat!("Get", $noun, "s"),
        )
    };
}

pub(crate) static PROVIDER: Provider = Provider::new(
    &[apis::TYPES],
    include_str!("../../resource-schemas.json"),
    include_str!("../../resource-rules.json"),
)
.with_readings(READINGS)
.with_readers(READERS)
.with_tags(tags);

const READINGS: &[ReadOperations] = &[
    rest!("ApiKey").with_renames(&[("APIKeyId", "ApiKey")], &[("APIKeyId", "id")]),
    rest!("Authorizer").with_renames(&[], &[("AuthorizerId", "id")]),
    rest!("BasePathMapping"),
    rest!("Deployment").with_renames(&[], &[("DeploymentId", "id")]),
    rest!("DomainName"),
    rest!("Model").with_renames(&[("Name", "ModelName")], &[]),
    rest!("RequestValidator").with_renames(&[], &[("RequestValidatorId", "id")]),
    rest!("Resource").with_renames(&[], &[("ResourceId", "id")]),
    rest!("RestApi").with_renames(
        &[],
        &[("RestApiId", "id"), ("ApiKeySourceType", "apiKeySource")],
    ),
    rest!("Stage"),
    rest!("UsagePlan").with_renames(&[("Id", "UsagePlanId")], &[("UsagePlanName", "name")]),
];

const READERS: &[(&str, ReadPropertiesFn)] = &[
    ("AWS::ApiGateway::Account", |job| {
        Box::pin(job.fetch(SERVICE, "GetAccount", json!({}), ""))
    }),
    ("AWS::ApiGateway::GatewayResponse", |job| {
        Box::pin(job.fetch(SERVICE, "GetGatewayResponse", job.handle_as_input(), ""))
    }),
    ("AWS::ApiGateway::Method", |job| Box::pin(read_method(job))),
    ("AWS::ApiGateway::RestApi", |job| Box::pin(read_api(job))),
    ("AWS::ApiGateway::Stage", |job| Box::pin(read_stage(job))),
    ("AWS::ApiGateway::UsagePlanKey", |job| {
        Box::pin(job.fetch(SERVICE, "GetUsagePlanKey", job.handle_as_input(), ""))
    }),
];

fn tags(job: &ResourceJob<'_>, physical: &PhysicalResource) -> Option<TagTarget> {
    let parent = |name: &str| physical.handle.get(name).map(text).unwrap_or_default();
    let folder = match job.kind.rsplit("::").next()? {
        "ApiKey" => "apikeys".to_owned(),
        "DomainName" => "domainnames".to_owned(),
        "RestApi" => "restapis".to_owned(),
        "Stage" => format!("restapis/{}/stages", parent("RestApiId")),
        "UsagePlan" => "usageplans".to_owned(),
        _ => return None,
    };
    let arn = format!(
        "arn:aws:apigateway:{}::/{folder}/{}",
        job.cx.region, physical.id
    );
    Some(TagOperations::listed_by("apigateway", "GetTags", "ResourceArn").for_resource(&arn))
}

/// Returns the values of a map as a list.
fn values(map: &Value) -> Value {
    map.as_object()
        .into_iter()
        .flat_map(|members| members.values().cloned())
        .collect()
}

async fn read_method(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let mut method = job
        .fetch(SERVICE, "GetMethod", job.handle_as_input(), "")
        .await?;
    method["MethodResponses"] = values(&method["methodResponses"]);
    let mut integration = method["methodIntegration"].take();
    if integration.is_object() {
        integration["IntegrationHttpMethod"] = integration["httpMethod"].take();
        integration["IntegrationResponses"] = values(&integration["integrationResponses"]);
    }
    method["Integration"] = integration;
    Ok(method)
}

async fn read_stage(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let stage_ids = json!({ "RestApiId": job.property("RestApiId"), "StageName": job.id() });
    let stage = job.fetch(SERVICE, "GetStage", stage_ids, "").await?;
    let setting = |(key, settings): (&String, &Value)| {
        let (path, method) = key.rsplit_once('/').unwrap_or((key, "*"));
        // Normalize resource paths, because templates may write `/` as `~1` and may omit the
        // leading slash.
        let plain = |path: &str| path.replace("~1", "/").trim_start_matches('/').to_owned();
        let mut spellings = job
            .items("MethodSettings")
            .iter()
            .map(|one| text(&one["ResourcePath"]));
        let spelling = spellings.find(|one| plain(one) == plain(path));
        let mut settings = settings.clone();
        settings["ResourcePath"] = spelling.unwrap_or_else(|| format!("/{path}")).into();
        settings["HttpMethod"] = method.into();
        settings
    };
    let settings: Value = stage["methodSettings"]
        .as_object()
        .into_iter()
        .flatten()
        .map(setting)
        .collect();
    Ok(
        json!({ "AccessLogSetting": stage["accessLogSettings"], "CanarySetting": stage["canarySettings"], "MethodSettings": settings }),
    )
}

// Harmless: a policy that is not escaped is compared as it is.
async fn read_api(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let api = job
        .fetch(SERVICE, "GetRestApi", json!({ "RestApiId": job.id() }), "")
        .await?;
    // An OpenAPI document may add binary media types that the template's property does not list.
    let has_document = ["Body", "BodyS3Location"]
        .iter()
        .any(|name| job.property(name).is_some());
    let declared = job.items("BinaryMediaTypes");
    let media_type = |actual: &Value| {
        let spelling = declared
            .iter()
            .find(|one| text(one).replace("~1", "/") == text(actual));
        spelling
            .or_else(|| (!has_document).then_some(actual))
            .cloned()
    };
    let mut found = json!({ "BinaryMediaTypes": items(&api["binaryMediaTypes"]).filter_map(media_type).collect::<Value>() });
    if let Some(desired) = job.property("Policy") {
        // Normalize the policy before comparing it, because API Gateway escapes its quotes and
        // expands `execute-api:/` to the full ARN.
        let arn = job.cx.arn("execute-api", job.id()) + "/";
        let short = |policy: &str| document(&policy.replace(&arn, "execute-api:/"));
        let escaped = text(&api["policy"]);
        let actual =
            short(&hearth_core::json::from_str(&format!("\"{escaped}\"")).unwrap_or(escaped));
        found["Policy"] = if is_equivalent(&short(&text(desired)), &actual) {
            desired.clone()
        } else {
            actual
        };
    }
    Ok(found)
}
