//! The CloudFormation resource types of REST APIs.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, ResourceHandlers, ResourceJob, member, physical, text,
};
use serde_json::{Map, Value, json};

use super::patches;
use super::stages::{create_deployment, delete_deployment, stage, update_deployment};

pub(super) const SERVICE: &str = "apigateway";

/// The CloudFormation properties of an API that control its import or cloning, and are not settings
/// of the API itself.
const OF_IMPORTS: [&str; 6] = [
    "Body",
    "BodyS3Location",
    "CloneFrom",
    "FailOnWarnings",
    "Mode",
    "Parameters",
];

/// A resource type that is created by a single operation, and the members that identify it.
#[derive(Clone, Copy, Debug)]
struct SimpleResourceType {
    /// The noun in the operation names, such as `Resource` in `CreateResource`.
    noun: &'static str,
    /// The response member that holds the id.
    id_member: &'static str,
    /// The request member that holds the id in later calls.
    id: &'static str,
    /// Whether the resource belongs to an API.
    is_of_api: bool,
}

/// Defines a simple resource type from its name, noun, response id member, request id member,
/// whether it belongs to an API, and attributes.
macro_rules! part {
    ($name:literal, $noun:literal, $id_member:literal, $id:literal, $is_of_api:literal, $attributes:expr) => {{
        const PART: SimpleResourceType = SimpleResourceType {
            noun: $noun,
            id_member: $id_member,
            id: $id,
            is_of_api: $is_of_api,
        };
        ResourceHandlers {
            name: $name,
            attributes: &$attributes,
            create: |job| Box::pin(create(job, PART)),
            update: |job| Box::pin(update(job, $noun)),
            delete: |job| Box::pin(of_handle(job, concat!("Delete", $noun))),
        }
    }};
}

pub(super) const TYPES: &[ResourceHandlers] = &[
    ResourceHandlers {
        name: "AWS::ApiGateway::RestApi",
        attributes: &["RootResourceId", "RestApiId"],
        create: |job| Box::pin(rest_api(job)),
        update: |job| Box::pin(rest_api(job)),
        delete: |job| Box::pin(job.remove_by_id(SERVICE, "DeleteRestApi", "RestApiId")),
    },
    ResourceHandlers {
        name: "AWS::ApiGateway::Method",
        attributes: &[],
        create: |job| Box::pin(method(job)),
        update: |job| Box::pin(method(job)),
        delete: |job| Box::pin(async move { of_handle(job, "DeleteMethod").await }),
    },
    ResourceHandlers {
        name: "AWS::ApiGateway::Stage",
        attributes: &[],
        create: |job| Box::pin(stage(job)),
        update: |job| Box::pin(stage(job)),
        delete: |job| Box::pin(async move { of_handle(job, "DeleteStage").await }),
    },
    ResourceHandlers {
        name: "AWS::ApiGateway::GatewayResponse",
        attributes: &["Id"],
        create: |job| Box::pin(gateway_response(job)),
        update: |job| Box::pin(gateway_response(job)),
        delete: |job| Box::pin(async move { of_handle(job, "DeleteGatewayResponse").await }),
    },
    ResourceHandlers {
        name: "AWS::ApiGateway::Account",
        attributes: &["Id"],
        create: |job| Box::pin(account(job)),
        update: |job| Box::pin(account(job)),
        delete: |_| Box::pin(async { Ok(()) }),
    },
    ResourceHandlers {
        name: "AWS::ApiGateway::BasePathMapping",
        attributes: &[],
        create: |job| Box::pin(base_path(job)),
        update: |job| Box::pin(update(job, "BasePathMapping")),
        delete: |job| Box::pin(async move { of_handle(job, "DeleteBasePathMapping").await }),
    },
    part!(
        "AWS::ApiGateway::Resource",
        "Resource",
        "id",
        "ResourceId",
        true,
        ["ResourceId"]
    ),
    ResourceHandlers {
        name: "AWS::ApiGateway::Deployment",
        attributes: &["DeploymentId"],
        create: |job| Box::pin(create_deployment(job)),
        update: |job| Box::pin(update_deployment(job)),
        delete: |job| Box::pin(delete_deployment(job)),
    },
    part!(
        "AWS::ApiGateway::Authorizer",
        "Authorizer",
        "id",
        "AuthorizerId",
        true,
        ["AuthorizerId"]
    ),
    part!(
        "AWS::ApiGateway::Model",
        "Model",
        "name",
        "ModelName",
        true,
        []
    ),
    part!(
        "AWS::ApiGateway::RequestValidator",
        "RequestValidator",
        "id",
        "RequestValidatorId",
        true,
        ["RequestValidatorId"]
    ),
    part!(
        "AWS::ApiGateway::ApiKey",
        "ApiKey",
        "id",
        "ApiKey",
        false,
        ["APIKeyId"]
    ),
    part!(
        "AWS::ApiGateway::UsagePlan",
        "UsagePlan",
        "id",
        "UsagePlanId",
        false,
        ["Id"]
    ),
    part!(
        "AWS::ApiGateway::UsagePlanKey",
        "UsagePlanKey",
        "id",
        "KeyId",
        false,
        ["Id"]
    ),
    part!(
        "AWS::ApiGateway::DomainName",
        "DomainName",
        "domainName",
        "DomainName",
        false,
        [
            "DistributionDomainName",
            "DistributionHostedZoneId",
            "RegionalDomainName",
            "RegionalHostedZoneId",
            "DomainNameArn"
        ]
    ),
];

/// Creates a resource with a single operation.
async fn create(
    job: &ResourceJob<'_>,
    part: SimpleResourceType,
) -> Result<PhysicalResource, CallError> {
    let mut input = job.properties.clone();
    input.insert("Tags".to_owned(), job.tag_map());
    if ["ApiKey", "Model", "RequestValidator", "UsagePlan"].contains(&part.noun) {
        let name = if part.noun == "UsagePlan" {
            "UsagePlanName"
        } else {
            "Name"
        };
        let name = job.name(name, 128);
        // A model name may contain only letters and digits.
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
    let response = job
        .call(
            SERVICE,
            &format!("Create{}", part.noun),
            Value::Object(input),
        )
        .await?;
    let id = member(&response, part.id_member);
    let mut handle = json!({ part.id: id });
    if part.is_of_api {
        handle["RestApiId"] = job.text("RestApiId").into();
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
        attributes[name] = member(&response, name).into();
    }
    Ok(physical(id, attributes, handle))
}

/// Patches the changed properties of an API sub-resource, such as a model or an authorizer.
async fn update(job: &ResourceJob<'_>, noun: &str) -> Result<PhysicalResource, CallError> {
    let part = job.unchanged().await?;
    let desired = patches::changed(job, &["StageKeys"]);
    patches::apply(job, noun, part.handle.clone().into(), &desired).await?;
    Ok(part)
}

/// Calls an operation with the resource's handle as its input.
async fn of_handle(job: &ResourceJob<'_>, operation: &str) -> Result<(), CallError> {
    let handle = job
        .before
        .map(|before| before.handle.clone())
        .unwrap_or_default();
    job.remove(SERVICE, operation, Value::Object(handle)).await
}

async fn rest_api(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let body = job.body().await?;
    let title = || {
        // Harmless: the title is only a default name, and the import checks the body.
        let body: Option<Value> = body
            .as_ref()
            .and_then(|body| hearth_core::json::from_str(body).ok());
        let title = body?.get("info")?.get("title").map(text);
        title.filter(|title| !title.is_empty())
    };
    let name = job.text("Name").or_else(title);
    let name = name.unwrap_or_else(|| job.name("Name", 128));
    let id = bare_api(job, &name).await?;
    job.record_partial(&physical(id.as_str(), Value::Null, Value::Null));
    if let Some(body) = body {
        let input = json!({
            "RestApiId": id,
            "Mode": job.text("Mode").unwrap_or_else(|| "overwrite".to_owned()),
            "FailOnWarnings": job.property("FailOnWarnings"),
            "Parameters": job.property("Parameters"),
            "Body": body,
        });
        job.call(SERVICE, "PutRestApi", input).await?;
        // Properties set in the template override those in the OpenAPI document. The binary media
        // types of both are merged.
        let configured = job
            .properties
            .iter()
            .map(|(name, value)| (name.as_str(), value.clone()));
        let is_setting = |name: &str| {
            !OF_IMPORTS.contains(&name) && !["BinaryMediaTypes", "Tags"].contains(&name)
        };
        let configured: Vec<_> = configured
            .filter(|(name, _)| is_setting(name) && job.unresolved.contains_key(*name))
            .collect();
        patches::apply(job, "RestApi", json!({ "RestApiId": id }), &configured).await?;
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

/// Creates or updates an API without importing its OpenAPI document, and returns the API's id.
async fn bare_api(job: &ResourceJob<'_>, name: &str) -> Result<String, CallError> {
    match job.before {
        None => {
            let mut input = job.properties.clone();
            input.insert("Name".to_owned(), name.into());
            input.insert(
                "ApiKeySource".to_owned(),
                job.text("ApiKeySourceType").into(),
            );
            // Unescape the media types, because CloudFormation templates may write `/` as `~1`.
            let media_types = job.items("BinaryMediaTypes").iter();
            let media_types = media_types.map(|one| text(one).replace("~1", "/"));
            if job.needs_setting("BinaryMediaTypes") {
                input.insert("BinaryMediaTypes".to_owned(), media_types.collect());
            }
            let mut tags = job.tags();
            tags.extend(job.own_tags());
            input.insert("Tags".to_owned(), json!(tags));
            for body in ["Body", "BodyS3Location", "Parameters"] {
                input.remove(body);
            }
            let created = job
                .call(SERVICE, "CreateRestApi", Value::Object(input))
                .await?;
            Ok(member(&created, "id"))
        }
        Some(before) => {
            let mut desired = patches::changed(job, &OF_IMPORTS);
            desired.retain(|(property, _)| *property != "Name");
            desired.push(("Name", name.into()));
            patches::apply(job, "RestApi", json!({ "RestApiId": before.id }), &desired).await?;
            Ok(before.id.clone())
        }
    }
}

/// Creates a method with its integration and its responses.
async fn method(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let method_ids = json!({ "RestApiId": job.property("RestApiId"), "ResourceId": job.property("ResourceId"), "HttpMethod": job.property("HttpMethod") });
    let with_ids = |value: &Value| {
        let mut input = value.clone();
        if let (Value::Object(input), Some(method_ids)) = (&mut input, method_ids.as_object()) {
            input.extend(method_ids.clone());
        }
        input
    };
    if job.before.is_some() {
        job.remove(SERVICE, "DeleteMethod", method_ids.clone())
            .await?;
    }
    job.call(
        SERVICE,
        "PutMethod",
        with_ids(&Value::Object(job.properties.clone())),
    )
    .await?;
    let id = job.label(100);
    job.record_handle(&id, method_ids.clone());
    let list = |value: Option<&Value>| value.and_then(Value::as_array).cloned().unwrap_or_default();
    for response in list(job.property("MethodResponses")) {
        job.call(SERVICE, "PutMethodResponse", with_ids(&response))
            .await?;
    }
    if let Some(integration) = job.property("Integration") {
        let mut input = with_ids(integration);
        // `PutIntegration` names two members differently than the CloudFormation properties do.
        input["IntegrationHttpMethod"] = integration
            .get("IntegrationHttpMethod")
            .cloned()
            .unwrap_or_default();
        job.call(SERVICE, "PutIntegration", input).await?;
        for response in list(integration.get("IntegrationResponses")) {
            job.call(SERVICE, "PutIntegrationResponse", with_ids(&response))
                .await?;
        }
    }
    Ok(physical(id, Value::Null, method_ids))
}

async fn gateway_response(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let input = Value::Object(job.properties.clone());
    job.call(SERVICE, "PutGatewayResponse", input).await?;
    let handle = json!({ "RestApiId": job.property("RestApiId"), "ResponseType": job.property("ResponseType") });
    let id = job.label(100);
    Ok(physical(id.as_str(), json!({ "Id": id }), handle))
}

async fn account(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let role = job.property("CloudWatchRoleArn").cloned();
    let desired = Vec::from_iter(role.map(|role| ("CloudWatchRoleArn", role)));
    patches::apply(job, "Account", json!({}), &desired).await?;
    let id = job.label(100);
    Ok(physical(id.as_str(), json!({ "Id": id }), Value::Null))
}

async fn base_path(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let response = job
        .call(
            SERVICE,
            "CreateBasePathMapping",
            Value::Object(job.properties.clone()),
        )
        .await?;
    let path = member(&response, "basePath");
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
