//! The types of REST APIs.

use hearth_kit::Failure;
use serde_json::{Map, Value, json};

use super::job::{member, physical};
use super::patches::update;
use super::stages::stage;
use super::{Job, Type};
use crate::documents::Physical;
use crate::functions::text;

pub(super) const SERVICE: &str = "apigateway";

/// A type that is made by one operation, with the members that lead to it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    /// The noun in the operations: `Resource`.
    pub(super) noun: &'static str,
    /// The member of the answer that is the id.
    answer: &'static str,
    /// The member of later calls that is the id.
    id: &'static str,
    /// Whether the resource belongs to an API.
    is_of_api: bool,
}

/// Makes a type of a part: name, noun, answer, id, whether it is of an API, replacing properties,
/// attributes.
macro_rules! part {
    ($name:literal, $noun:literal, $answer:literal, $id:literal, $is_of_api:literal, $replacing:expr, $attributes:expr) => {{
        const PART: Part = Part {
            noun: $noun,
            answer: $answer,
            id: $id,
            is_of_api: $is_of_api,
        };
        Type {
            name: $name,
            replacing: &$replacing,
            attributes: &$attributes,
            create: |job| Box::pin(create(job, PART)),
            update: |job| Box::pin(update(job, PART)),
            delete: |job| Box::pin(delete(job, PART)),
        }
    }};
}

pub(super) const TYPES: &[Type] = &[
    Type {
        name: "AWS::ApiGateway::RestApi",
        replacing: &[],
        attributes: &["RootResourceId", "RestApiId"],
        create: |job| Box::pin(rest_api(job)),
        update: |job| Box::pin(rest_api(job)),
        delete: |job| {
            Box::pin(async move {
                job.remove(SERVICE, "DeleteRestApi", json!({ "RestApiId": job.id() }))
                    .await
            })
        },
    },
    Type {
        name: "AWS::ApiGateway::Method",
        replacing: &["RestApiId", "ResourceId", "HttpMethod"],
        attributes: &[],
        create: |job| Box::pin(method(job)),
        update: |job| Box::pin(method(job)),
        delete: |job| Box::pin(async move { of_handle(job, "DeleteMethod").await }),
    },
    Type {
        name: "AWS::ApiGateway::Stage",
        replacing: &["RestApiId", "StageName"],
        attributes: &[],
        create: |job| Box::pin(stage(job)),
        update: |job| Box::pin(stage(job)),
        delete: |job| Box::pin(async move { of_handle(job, "DeleteStage").await }),
    },
    Type {
        name: "AWS::ApiGateway::GatewayResponse",
        replacing: &["RestApiId", "ResponseType"],
        attributes: &["Id"],
        create: |job| Box::pin(gateway_response(job)),
        update: |job| Box::pin(gateway_response(job)),
        delete: |job| Box::pin(async move { of_handle(job, "DeleteGatewayResponse").await }),
    },
    Type {
        name: "AWS::ApiGateway::Account",
        replacing: &[],
        attributes: &["Id"],
        create: |job| Box::pin(account(job)),
        update: |job| Box::pin(account(job)),
        delete: |_| Box::pin(async { Ok(()) }),
    },
    Type {
        name: "AWS::ApiGateway::BasePathMapping",
        replacing: &["*"],
        attributes: &[],
        create: |job| Box::pin(base_path(job)),
        update: |job| Box::pin(base_path(job)),
        delete: |job| Box::pin(async move { of_handle(job, "DeleteBasePathMapping").await }),
    },
    part!(
        "AWS::ApiGateway::Resource",
        "Resource",
        "id",
        "ResourceId",
        true,
        ["ParentId", "PathPart", "RestApiId"],
        ["ResourceId"]
    ),
    part!(
        "AWS::ApiGateway::Deployment",
        "Deployment",
        "id",
        "DeploymentId",
        true,
        ["*"],
        ["DeploymentId"]
    ),
    part!(
        "AWS::ApiGateway::Authorizer",
        "Authorizer",
        "id",
        "AuthorizerId",
        true,
        ["RestApiId"],
        ["AuthorizerId"]
    ),
    part!(
        "AWS::ApiGateway::Model",
        "Model",
        "name",
        "ModelName",
        true,
        ["ContentType", "Name", "RestApiId"],
        []
    ),
    part!(
        "AWS::ApiGateway::RequestValidator",
        "RequestValidator",
        "id",
        "RequestValidatorId",
        true,
        ["Name", "RestApiId"],
        ["RequestValidatorId"]
    ),
    part!(
        "AWS::ApiGateway::ApiKey",
        "ApiKey",
        "id",
        "ApiKey",
        false,
        ["GenerateDistinctId", "Name", "Value"],
        ["APIKeyId"]
    ),
    part!(
        "AWS::ApiGateway::UsagePlan",
        "UsagePlan",
        "id",
        "UsagePlanId",
        false,
        [],
        ["Id"]
    ),
    part!(
        "AWS::ApiGateway::UsagePlanKey",
        "UsagePlanKey",
        "id",
        "KeyId",
        false,
        ["*"],
        ["Id"]
    ),
    part!(
        "AWS::ApiGateway::DomainName",
        "DomainName",
        "domainName",
        "DomainName",
        false,
        ["DomainName"],
        [
            "DistributionDomainName",
            "DistributionHostedZoneId",
            "RegionalDomainName",
            "RegionalHostedZoneId",
            "DomainNameArn"
        ]
    ),
];

/// Makes a resource by one operation.
async fn create(job: &Job<'_>, part: Part) -> Result<Physical, Failure> {
    let mut input = job.properties.clone();
    input.insert("Tags".to_owned(), job.tag_map());
    if ["ApiKey", "Model", "RequestValidator", "UsagePlan"].contains(&part.noun) {
        let name = if part.noun == "UsagePlan" {
            "UsagePlanName"
        } else {
            "Name"
        };
        let name = job.name(name, 128);
        // A model's name has letters and digits alone.
        let name = if part.noun == "Model" {
            name.replace('-', "")
        } else {
            name
        };
        input.insert("Name".to_owned(), name.into());
    }
    if part.noun == "UsagePlan" {
        input.extend(
            job.property("UsagePlanName")
                .map(|name| ("Name".to_owned(), name.clone())),
        );
    }
    if part.noun == "Deployment" {
        let canary = input.remove("DeploymentCanarySettings");
        input.extend(canary.map(|canary| ("CanarySettings".to_owned(), canary)));
        // The settings of the stage come with the deployment.
        if let Some(Value::Object(stage)) = input.remove("StageDescription") {
            let variables = stage.get("Variables").cloned();
            input.extend(variables.map(|variables| ("Variables".to_owned(), variables)));
            let description = stage.get("Description").cloned();
            input.extend(description.map(|text| ("StageDescription".to_owned(), text)));
        }
    }
    let answer = job
        .call(
            SERVICE,
            &format!("Create{}", part.noun),
            Value::Object(input),
        )
        .await?;
    let id = member(&answer, part.answer);
    let mut handle = json!({ part.id: id });
    if part.is_of_api {
        handle["RestApiId"] = job.text("RestApiId").into();
    }
    if part.noun == "Deployment" {
        handle["StageName"] = job.text("StageName").into();
    }
    if part.noun == "UsagePlanKey" {
        handle["UsagePlanId"] = job.text("UsagePlanId").into();
    }
    let mut attributes = json!({ part.id: id, "Id": id, "APIKeyId": id });
    for name in [
        "DistributionDomainName",
        "DistributionHostedZoneId",
        "RegionalDomainName",
        "RegionalHostedZoneId",
        "DomainNameArn",
    ] {
        attributes[name] = member(&answer, name).into();
    }
    Ok(physical(id, attributes, handle))
}

async fn delete(job: &Job<'_>, part: Part) -> Result<(), Failure> {
    let stage = job.handle("StageName");
    if part.noun == "Deployment" && !stage.is_null() {
        // The stage that came with the deployment goes with it, unless it has a newer one.
        let place = json!({ "RestApiId": job.handle("RestApiId"), "StageName": stage });
        let found = job.call(SERVICE, "GetStage", place.clone()).await;
        if found.is_ok_and(|found| member(&found, "deploymentId") == job.id()) {
            job.remove(SERVICE, "DeleteStage", place).await?;
        }
    }
    of_handle(job, &format!("Delete{}", part.noun)).await
}

/// Runs an operation that takes what the handle has.
async fn of_handle(job: &Job<'_>, operation: &str) -> Result<(), Failure> {
    let handle = job
        .before
        .map(|before| before.handle.clone())
        .unwrap_or_default();
    job.remove(SERVICE, operation, Value::Object(handle)).await
}

/// Returns a patch that sets the members that a map has.
pub(super) fn patch(members: &[(&str, Option<Value>)]) -> Value {
    let set = members.iter().filter_map(|(path, value)| {
        let value = value.as_ref().filter(|value| !value.is_null())?;
        Some(json!({ "op": "replace", "path": path, "value": text(value) }))
    });
    set.collect()
}

async fn rest_api(job: &Job<'_>) -> Result<Physical, Failure> {
    let body = match job.property("BodyS3Location") {
        Some(place) => Some(crate::source::object(job.cx, place).await?),
        None => job.property("Body").map(text),
    };
    let title = || {
        let body: Option<Value> = body
            .as_ref()
            .and_then(|body| hearth_core::json::from_str(body).ok());
        let title = body?.get("info")?.get("title").map(text);
        title.filter(|title| !title.is_empty())
    };
    let name = job.text("Name").or_else(title);
    let name = name.unwrap_or_else(|| job.name("Name", 128));
    let id = bare_api(job, &name).await?;
    job.note(&physical(id.as_str(), Value::Null, Value::Null));
    if let Some(body) = body {
        let input = json!({
            "RestApiId": id,
            "Mode": job.text("Mode").unwrap_or_else(|| "overwrite".to_owned()),
            "FailOnWarnings": job.property("FailOnWarnings"),
            "Parameters": job.property("Parameters"),
            "Body": body,
        });
        job.call(SERVICE, "PutRestApi", input).await?;
    }
    let input = json!({ "RestApiId": id, "Limit": 500 });
    let resources = job.call(SERVICE, "GetResources", input).await?;
    let items = resources.get("items").and_then(Value::as_array);
    let root = items
        .into_iter()
        .flatten()
        .find(|one| one.get("path").map(text).as_deref() == Some("/"));
    let root = root.and_then(|one| one.get("id")).map(text);
    Ok(physical(
        id.as_str(),
        json!({ "RootResourceId": root, "RestApiId": id }),
        Value::Null,
    ))
}

/// Makes or changes an API without its document, and returns the id.
async fn bare_api(job: &Job<'_>, name: &str) -> Result<String, Failure> {
    match job.before {
        None => {
            let mut input = job.properties.clone();
            input.insert("Name".to_owned(), name.into());
            let mut tags = job.tags();
            tags.extend(job.own_tags());
            input.insert("Tags".to_owned(), json!(tags));
            for body in ["Body", "BodyS3Location", "Parameters"] {
                input.remove(body);
            }
            let made = job
                .call(SERVICE, "CreateRestApi", Value::Object(input))
                .await?;
            Ok(member(&made, "id"))
        }
        Some(before) => {
            let changed = |name: &str| {
                job.property(name)
                    .filter(|_| job.changed.contains(name))
                    .cloned()
            };
            let patch = patch(&[
                ("/name", changed("Name")),
                ("/description", changed("Description")),
                ("/policy", changed("Policy")),
                ("/apiKeySource", changed("ApiKeySourceType")),
                ("/minimumCompressionSize", changed("MinimumCompressionSize")),
                (
                    "/disableExecuteApiEndpoint",
                    changed("DisableExecuteApiEndpoint"),
                ),
            ]);
            if patch.as_array().is_some_and(|patch| !patch.is_empty()) {
                let input = json!({ "RestApiId": before.id, "PatchOperations": patch });
                job.call(SERVICE, "UpdateRestApi", input).await?;
            }
            Ok(before.id.clone())
        }
    }
}

/// Makes a method with its integration and its responses.
async fn method(job: &Job<'_>) -> Result<Physical, Failure> {
    let place = json!({ "RestApiId": job.property("RestApiId"), "ResourceId": job.property("ResourceId"), "HttpMethod": job.property("HttpMethod") });
    let with_place = |value: &Value| {
        let mut input = value.clone();
        if let (Value::Object(input), Some(place)) = (&mut input, place.as_object()) {
            input.extend(place.clone());
        }
        input
    };
    if job.before.is_some() {
        job.remove(SERVICE, "DeleteMethod", place.clone()).await?;
    }
    job.call(
        SERVICE,
        "PutMethod",
        with_place(&Value::Object(job.properties.clone())),
    )
    .await?;
    let list = |value: Option<&Value>| value.and_then(Value::as_array).cloned().unwrap_or_default();
    for response in list(job.property("MethodResponses")) {
        job.call(SERVICE, "PutMethodResponse", with_place(&response))
            .await?;
    }
    if let Some(integration) = job.property("Integration") {
        let mut input = with_place(integration);
        // The operation has other names for two members.
        input["IntegrationHttpMethod"] = integration
            .get("IntegrationHttpMethod")
            .cloned()
            .unwrap_or_default();
        job.call(SERVICE, "PutIntegration", input).await?;
        for response in list(integration.get("IntegrationResponses")) {
            job.call(SERVICE, "PutIntegrationResponse", with_place(&response))
                .await?;
        }
    }
    let id = job
        .before
        .map_or_else(|| job.name("", 100), |before| before.id.clone());
    Ok(physical(id, Value::Null, place))
}

async fn gateway_response(job: &Job<'_>) -> Result<Physical, Failure> {
    let input = Value::Object(job.properties.clone());
    job.call(SERVICE, "PutGatewayResponse", input).await?;
    let handle = json!({ "RestApiId": job.property("RestApiId"), "ResponseType": job.property("ResponseType") });
    let id = job
        .before
        .map_or_else(|| job.name("", 100), |before| before.id.clone());
    Ok(physical(id.as_str(), json!({ "Id": id }), handle))
}

async fn account(job: &Job<'_>) -> Result<Physical, Failure> {
    let patch = patch(&[(
        "/cloudwatchRoleArn",
        job.property("CloudWatchRoleArn").cloned(),
    )]);
    job.call(
        SERVICE,
        "UpdateAccount",
        json!({ "PatchOperations": patch }),
    )
    .await?;
    let id = job
        .before
        .map_or_else(|| job.name("", 100), |before| before.id.clone());
    Ok(physical(id.as_str(), json!({ "Id": id }), Value::Null))
}

async fn base_path(job: &Job<'_>) -> Result<Physical, Failure> {
    let answer = job
        .call(
            SERVICE,
            "CreateBasePathMapping",
            Value::Object(job.properties.clone()),
        )
        .await?;
    let path = member(&answer, "basePath");
    let mut handle = Map::from_iter([("BasePath".to_owned(), Value::from(path.as_str()))]);
    handle.extend(
        job.property("DomainName")
            .map(|name| ("DomainName".to_owned(), name.clone())),
    );
    let domain = job.text("DomainName").unwrap_or_default();
    Ok(physical(
        format!("{domain}|{path}"),
        Value::Null,
        Value::Object(handle),
    ))
}
