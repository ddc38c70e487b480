//! Stages: the names under which deployments are served, with their variables and settings.

use std::collections::BTreeMap;

use hearth_apigateway_shared::access_log;
use hearth_aws_protocol::model::Output;
use hearth_kit::{
    Context, Error, InputWithMembers, NewDocument, TransactionBuilder, too_many_writers, transact,
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::account::{TAGS, log_role};
use crate::definition::{LoadedApi, RestApiDefinition};
use crate::documents::{Deployment, Stage};
use crate::entity::{Entity, now};
use crate::errors::{bad_request, conflict, missing, no_api, too_many};
use crate::model::{
    CreateStageRequest, DeleteStageRequest, FlushStageAuthorizersCacheRequest,
    FlushStageCacheRequest, GetStageRequest, GetStagesRequest, UpdateStageRequest,
};
use crate::snapshot::Snapshot;
use crate::{patches, stage_patches};

/// The maximum number of stages per API: "Stages per API 10", which can be increased.
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/limits.html>
const STAGES_MAX: u32 = 90;

fn no_stage() -> Error {
    missing("Invalid stage identifier specified")
}

/// Returns the ids of the deployments that a stage serves.
pub(crate) fn deployments(stage: &Entity) -> impl Iterator<Item = &str> {
    let canary = stage.map("canarySettings");
    let canary = canary.and_then(|canary| canary.get("deploymentId")?.as_str());
    stage.text("deploymentId").into_iter().chain(canary)
}

pub(crate) async fn create_stage(
    cx: &Context,
    input: InputWithMembers<CreateStageRequest>,
) -> Result<Entity, Error> {
    let InputWithMembers { input, members } = input;
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    let mut stage = Entity::from(Value::Object(members));
    stage.remove("restApiId");
    stage.remove("tags");
    if stage.contains_key("canarySettings") {
        let main = stage.get("deploymentId").cloned().unwrap_or_default();
        let canary = stage.map_mut("canarySettings");
        canary.entry("deploymentId").or_insert(main);
        canary.entry("percentTraffic").or_insert(json!(0.0));
        canary.entry("useStageCache").or_insert(false.into());
    }
    let tags = TAGS.create(input.tags)?;
    let name = format!(
        "{}/{}",
        api.id(),
        stage.text("stageName").unwrap_or_default()
    );
    transact!(cx, |plan| {
        require_deployments(cx, &mut plan, api.id(), &stage).await?;
        authorize_change(cx, api.id(), &Entity::default(), &stage).await?;
        if cx.get::<Stage>(&name).await?.is_some() {
            return Err(conflict("Stage already exists"));
        }
        create(cx, &mut plan, api.id(), stage.clone(), &tags)?;
    })?;
    let found = cx.get::<Stage>(&name).await?.ok_or_else(no_stage)?;
    Ok(found.value.0.with_tags(&found.tags, false))
}

/// Checks the caller's permissions for the stage settings that affect other services: the log group
/// of the access log, and the stage variables that are used in roles or in the targets that roles
/// call.
pub(crate) async fn authorize_change(
    cx: &Context,
    api: &str,
    before: &Entity,
    after: &Entity,
) -> Result<(), Error> {
    fn log_group(stage: &Entity) -> Option<&str> {
        stage
            .map("accessLogSettings")?
            .get("destinationArn")?
            .as_str()
    }
    if let Some(group) = log_group(after)
        && log_group(before) != Some(group)
        && log_role(cx).is_none()
    {
        access_log::authorize_destination(cx, group)?;
    }
    let members = ["canarySettings", "deploymentId", "variables"];
    if before.only(&members) == after.only(&members) {
        return Ok(());
    }
    for id in deployments(after) {
        // Skip a deployment that is not stored yet, because it is being created together with the
        // stage. The calling function checks that one itself.
        let Some(found) = cx.get::<Deployment>(&format!("{api}/{id}")).await? else {
            continue;
        };
        let snapshot: Option<Snapshot> = found.value.snapshot.read(cx).await?;
        let snapshot = snapshot.ok_or_else(too_many_writers)?;
        authorize_variables(cx, &snapshot.definition, after)?;
    }
    Ok(())
}

/// Checks `iam:PassRole` for the roles and targets that the variables of a stage and of its canary
/// select in a definition.
pub(crate) fn authorize_variables(
    cx: &Context,
    definition: &RestApiDefinition,
    stage: &Entity,
) -> Result<(), Error> {
    let uses = definition.role_uses();
    let mut variables = stage.map("variables").cloned().unwrap_or_default();
    uses.authorize_variables(cx, &variables)?;
    let canary = stage.map("canarySettings");
    let overrides = canary.and_then(|canary| canary.get("stageVariableOverrides")?.as_object());
    variables.extend(overrides.cloned().unwrap_or_default());
    uses.authorize_variables(cx, &variables)
}

/// Adds a transaction precondition that the stage's deployments exist.
async fn require_deployments(
    cx: &Context,
    plan: &mut TransactionBuilder,
    api: &str,
    stage: &Entity,
) -> Result<(), Error> {
    for id in deployments(stage) {
        let found = cx.get::<Deployment>(&format!("{api}/{id}")).await?;
        let found = found.ok_or_else(|| bad_request("Deployment id does not exist"))?;
        plan.unchanged(&found);
    }
    Ok(())
}

/// Adds a new stage to a transaction.
pub(crate) fn create(
    cx: &Context,
    plan: &mut TransactionBuilder,
    api: &str,
    mut stage: Entity,
    tags: &BTreeMap<String, String>,
) -> Result<(), Error> {
    let name = stage.text("stageName").unwrap_or_default().to_owned();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    if name.is_empty() || !name.chars().all(is_plain) {
        return Err(bad_request("Stage name only allows a-zA-Z0-9_-"));
    }
    let has_cache = stage.is("cacheClusterEnabled");
    for (member, default) in [
        ("cacheClusterEnabled", json!(false)),
        ("tracingEnabled", json!(false)),
        ("methodSettings", json!({})),
    ] {
        if !stage.contains_key(member) {
            stage.set(member, default);
        }
    }
    stage.set(
        "cacheClusterStatus",
        if has_cache {
            "AVAILABLE"
        } else {
            "NOT_AVAILABLE"
        },
    );
    stage.set("createdDate", now(cx));
    stage.set("lastUpdatedDate", now(cx));
    let rejection = too_many("Maximum number of stages for this API has been reached.");
    plan.require_fewer_than::<Stage>(&format!("{api}/"), STAGES_MAX, rejection);
    plan.create(NewDocument::new(&format!("{api}/{name}"), &Stage(stage)).with_tags(tags))
}

pub(crate) async fn get_stage(cx: &Context, input: GetStageRequest) -> Result<Entity, Error> {
    let name = name(input.rest_api_id, input.stage_name);
    let found = cx.get::<Stage>(&name).await?.ok_or_else(no_stage)?;
    Ok(found.value.0.with_tags(&found.tags, false))
}

fn name(api: String, stage: String) -> String {
    format!("{}/{}", api, stage)
}

/// The stages of an API.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct StageList {
    item: Vec<Entity>,
}

impl Output for StageList {
    const SHAPE: &'static str = "Stages";
}

pub(crate) async fn get_stages(cx: &Context, input: GetStagesRequest) -> Result<StageList, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    let requested = input.deployment_id;
    let mut item = Vec::new();
    cx.each::<Stage>(&format!("{}/", api.id()), |found| {
        let stage = found.value.0;
        if requested.is_none() || stage.text("deploymentId") == requested.as_deref() {
            item.push(stage.with_tags(&found.tags, false));
        }
    })
    .await?;
    Ok(StageList { item })
}

pub(crate) async fn update_stage(cx: &Context, input: UpdateStageRequest) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let api = input.rest_api_id.clone();
    let name = name(input.rest_api_id, input.stage_name);
    let found = transact!(cx, |plan| {
        let mut found = cx.get::<Stage>(&name).await?.ok_or_else(no_stage)?;
        let before = found.value.0.clone();
        stage_patches::apply(&mut found.value.0, &patches)?;
        require_deployments(cx, &mut plan, &api, &found.value.0).await?;
        authorize_change(cx, &api, &before, &found.value.0).await?;
        found.value.0.set("lastUpdatedDate", now(cx));
        plan.replace(&found)?;
        found
    })?;
    Ok(found.value.0.with_tags(&found.tags, false))
}

pub(crate) async fn delete_stage(cx: &Context, input: DeleteStageRequest) -> Result<(), Error> {
    let name = name(input.rest_api_id, input.stage_name);
    let deleted = cx.delete::<Stage>(&name).await?;
    deleted.map(drop).ok_or_else(no_stage)
}

pub(crate) async fn flush_stage_cache(
    cx: &Context,
    input: FlushStageCacheRequest,
) -> Result<(), Error> {
    flush(cx, &name(input.rest_api_id, input.stage_name)).await
}

pub(crate) async fn flush_stage_authorizers_cache(
    cx: &Context,
    input: FlushStageAuthorizersCacheRequest,
) -> Result<(), Error> {
    flush(cx, &name(input.rest_api_id, input.stage_name)).await
}

/// Rewrites the stage unchanged. This flushes cached responses and authorizer results, which are
/// tied to one stage revision.
async fn flush(cx: &Context, name: &str) -> Result<(), Error> {
    transact!(cx, |plan| {
        let found = cx.get::<Stage>(name).await?.ok_or_else(no_stage)?;
        plan.replace(&found)?;
    })
}
