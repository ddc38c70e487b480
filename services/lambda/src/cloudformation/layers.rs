//! The resource types of Lambda layers.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, ResourceHandlers, ResourceJob, member, physical,
};
use serde_json::{Value, json};

const SERVICE: &str = "lambda";

pub(super) const TYPES: &[ResourceHandlers] = &[
    ResourceHandlers {
        name: "AWS::Lambda::LayerVersion",
        attributes: &["LayerVersionArn"],
        create: |job| Box::pin(publish_layer(job)),
        update: |job| Box::pin(job.unchanged()),
        delete: |job| Box::pin(layer_version(job, "DeleteLayerVersion")),
    },
    ResourceHandlers {
        name: "AWS::Lambda::LayerVersionPermission",
        attributes: &["Id"],
        create: |job| Box::pin(layer_permission(job)),
        update: |job| Box::pin(job.unchanged()),
        delete: |job| Box::pin(layer_version(job, "RemoveLayerVersionPermission")),
    },
];

async fn publish_layer(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.name("LayerName", 64);
    let mut input = job.properties.clone();
    input.insert("LayerName".to_owned(), name.as_str().into());
    let found = job
        .call(SERVICE, "PublishLayerVersion", Value::Object(input))
        .await?;
    let arn = member(&found, "LayerVersionArn");
    let version: Option<u64> = member(&found, "Version").parse().ok();
    let handle = json!({ "LayerName": name, "VersionNumber": version });
    Ok(physical(
        arn.as_str(),
        json!({ "LayerVersionArn": arn }),
        handle,
    ))
}

/// Returns the name and the number in the ARN of a layer version.
fn parse_layer_arn(arn: &str) -> (String, Option<u64>) {
    let (layer, number) = arn.rsplit_once(':').unwrap_or((arn, ""));
    (layer.to_owned(), number.parse().ok())
}

async fn layer_permission(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let (layer, number) = parse_layer_arn(&job.text("LayerVersionArn").unwrap_or_default());
    let id = job.name("StatementId", 100);
    let mut input = job.properties.clone();
    let handle = json!({ "LayerName": layer, "VersionNumber": number, "StatementId": id });
    input.extend(handle.as_object().cloned().unwrap_or_default());
    job.call(SERVICE, "AddLayerVersionPermission", Value::Object(input))
        .await?;
    Ok(physical(id.as_str(), json!({ "Id": id }), handle))
}

/// Calls an operation with the resource's handle as its input.
async fn layer_version(job: &ResourceJob<'_>, operation: &str) -> Result<(), CallError> {
    let handle = job
        .before
        .map(|before| before.handle.clone())
        .unwrap_or_default();
    job.remove(SERVICE, operation, Value::Object(handle)).await
}
