//! The stages and deployments of REST APIs.

use std::time::Duration;

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PREDECESSOR, PhysicalResource, ResourceJob, member, physical, text,
};
use serde_json::{Map, Value, json};

use super::apis::SERVICE;
use super::patches;
use crate::deployments::NO_INTEGRATION;

/// The members of a deployment's `StageDescription` that are properties of stages too.
const OF_STAGES: [&str; 9] = [
    "AccessLogSetting",
    "CacheClusterEnabled",
    "CacheClusterSize",
    "CanarySetting",
    "ClientCertificateId",
    "Description",
    "DocumentationVersion",
    "TracingEnabled",
    "Variables",
];

pub(super) async fn stage(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    // A generated stage name must not contain hyphens.
    let name = match job.before {
        Some(before) => before.id.clone(),
        None => job
            .text("StageName")
            .unwrap_or_else(|| job.name("", 128).replace('-', "")),
    };
    let handle = json!({ "RestApiId": job.property("RestApiId"), "StageName": name });
    let stage = physical(name.as_str(), Value::Null, handle.clone());
    let mut desired = patches::changed(job, &[]);
    if job.before.is_none() {
        let mut input = job.properties.clone();
        input.insert("StageName".to_owned(), name.into());
        let canary = input.remove("CanarySetting");
        input.extend(canary.map(|canary| ("CanarySettings".to_owned(), canary)));
        input.insert("Tags".to_owned(), job.tag_map());
        job.call(SERVICE, "CreateStage", input.into()).await?;
        job.record_partial(&stage);
        for property in ["AccessLogSetting", "MethodSettings"] {
            desired.extend(
                job.property(property)
                    .map(|value| (property, value.clone())),
            );
        }
    }
    patches::apply(job, "Stage", handle, &desired).await?;
    Ok(stage)
}

/// Returns the id of a stage's deployment. Returns `None` if there is no such stage.
async fn deployment_of(job: &ResourceJob<'_>, stage: &Value) -> Result<Option<String>, CallError> {
    if stage["StageName"].is_null() {
        return Ok(None);
    }
    match job.call(SERVICE, "GetStage", stage.clone()).await {
        Err(failure) if failure.is_not_found() => Ok(None),
        response => Ok(Some(member(&response?, "deploymentId"))),
    }
}

/// Returns the members that name the stage in a handle or in properties.
fn stage_in(members: &Map<String, Value>) -> Value {
    json!({ "RestApiId": members.get("RestApiId"), "StageName": members.get("StageName") })
}

pub(super) async fn create_deployment(
    job: &ResourceJob<'_>,
) -> Result<PhysicalResource, CallError> {
    let mut handle = stage_in(&job.properties);
    let previous = deployment_of(job, &handle).await?;
    let mut input = job.properties.clone();
    let canary = input.remove("DeploymentCanarySettings");
    input.extend(canary.map(|canary| ("CanarySettings".to_owned(), canary)));
    input.remove("StageDescription");
    let response = deploy(job, input.into()).await?;
    let id = member(&response, "id");
    handle["DeploymentId"] = id.as_str().into();
    handle[PREDECESSOR] = previous.into();
    let deployment = physical(id.as_str(), json!({ "DeploymentId": id }), handle);
    job.record_partial(&deployment);
    describe_stage(job).await?;
    Ok(deployment)
}

/// Calls `CreateDeployment`. A method gets its integration in a second call, and templates often lack
/// the `DependsOn` for one of their methods. So this waits briefly for such a method to be complete.
async fn deploy(job: &ResourceJob<'_>, input: Value) -> Result<Map<String, Value>, CallError> {
    const RETRIES_MAX: usize = 10;
    const RETRY_PAUSE: Duration = Duration::from_millis(300);
    for _ in 0..RETRIES_MAX {
        match job.call(SERVICE, "CreateDeployment", input.clone()).await {
            Err(failure) if failure.message == NO_INTEGRATION => {
                job.cx.platform.wait(RETRY_PAUSE).await
            }
            result => return result,
        }
    }
    job.call(SERVICE, "CreateDeployment", input).await
}

/// Applies the `StageDescription` of a deployment to its stage.
async fn describe_stage(job: &ResourceJob<'_>) -> Result<(), CallError> {
    let is_due = job.needs_setting("StageDescription") || job.changed.contains("StageName");
    if job.text("StageName").is_none() || !is_due {
        return Ok(());
    }
    let description = job.property("StageDescription").unwrap_or(&Value::Null);
    let mut desired = Vec::from(OF_STAGES.map(|name| (name, description[name].clone())));
    // The top-level members of `StageDescription` hold the default settings for all methods.
    let configured = description["MethodSettings"]
        .as_array()
        .into_iter()
        .flatten();
    let methods = std::iter::once(description).chain(configured).cloned();
    desired.push(("MethodSettings", methods.collect()));
    if job.before.is_none() {
        desired.retain(|(_, value)| !value.is_null());
    }
    patches::apply(job, "Stage", stage_in(&job.properties), &desired).await
}

/// Updates a deployment. It keeps its snapshot of the API, and may move to another stage.
pub(super) async fn update_deployment(
    job: &ResourceJob<'_>,
) -> Result<PhysicalResource, CallError> {
    let mut deployment = job.unchanged().await?;
    let desired = patches::changed(job, &["StageDescription", "StageName"]);
    let ids = json!({ "RestApiId": job.property("RestApiId"), "DeploymentId": job.id() });
    patches::apply(job, "Deployment", ids, &desired).await?;
    if job.changed.contains("StageName") {
        let mut stage = stage_in(&job.properties);
        let name = stage["StageName"].clone();
        let previous = deployment_of(job, &stage).await?;
        deployment
            .handle
            .insert("StageName".to_owned(), name.clone());
        job.record_partial(&deployment);
        if previous.is_some() {
            patches::apply(job, "Stage", stage, &[("DeploymentId", job.id().into())]).await?;
        } else if !name.is_null() {
            stage["DeploymentId"] = job.id().into();
            job.call(SERVICE, "CreateStage", stage).await?;
        }
        for handle in job.before.into_iter().flat_map(PhysicalResource::handles) {
            if handle.get("StageName") != Some(&name) {
                release_stage(job, stage_in(handle), &Value::Null).await?;
            }
        }
    }
    describe_stage(job).await?;
    Ok(deployment)
}

/// Detaches the job's deployment from a stage that uses it. The stage is pointed back to the
/// deployment `previous`, or deleted if there is none.
async fn release_stage(
    job: &ResourceJob<'_>,
    stage: Value,
    previous: &Value,
) -> Result<(), CallError> {
    if deployment_of(job, &stage).await?.as_deref() != Some(job.id()) {
        return Ok(());
    }
    if text(previous).is_empty() {
        return job.remove(SERVICE, "DeleteStage", stage).await;
    }
    patches::apply(job, "Stage", stage, &[("DeploymentId", previous.clone())]).await
}

/// Deletes a deployment and its stage. During a rollback, a stage that existed before is kept and
/// gets its previous deployment back.
pub(super) async fn delete_deployment(job: &ResourceJob<'_>) -> Result<(), CallError> {
    let handle = job.unchanged().await?.handle;
    let previous = handle.get(PREDECESSOR).filter(|_| job.stack.is_rollback);
    release_stage(job, stage_in(&handle), previous.unwrap_or(&Value::Null)).await?;
    job.remove(SERVICE, "DeleteDeployment", handle.into()).await
}
