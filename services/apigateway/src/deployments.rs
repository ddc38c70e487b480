//! Deployments: copies of an API that stages serve.

use std::collections::BTreeMap;

use hearth_kit::{Context, Error, NewDocument, TransactionBuilder, transact};
use serde_json::{Map, Value, json};

use crate::definition::{LoadedApi, RestApiDefinition};
use crate::documents::{Deployment, Stage};
use crate::entity::{Entity, EntityPage, limit, new_id, now};
use crate::errors::{bad_request, missing, no_api, too_many};
use crate::model::{
    CreateDeploymentRequest, DeleteDeploymentRequest, DeploymentCanarySettings,
    GetDeploymentRequest, GetDeploymentsRequest, UpdateDeploymentRequest,
};
use crate::patches::{self, PatchField, PatchFieldKind, field};
use crate::snapshot::Snapshot;
use crate::{large_values, stages};

/// The maximum number of deployments per API. The limit is Hearth's own.
const DEPLOYMENTS_MAX: u32 = 1_000;

const FIELDS: &[PatchField] = &[field("description", PatchFieldKind::Text)];

fn no_deployment() -> Error {
    missing("Invalid Deployment identifier specified")
}

pub(crate) async fn create_deployment(
    cx: &Context,
    input: CreateDeploymentRequest,
) -> Result<Entity, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    check(&api.definition)?;
    let (api_id, id) = (api.id().to_owned(), new_id(cx, 6));
    let deployment = Entity::from(json!({
        "id": id, "description": input.description, "createdDate": now(cx),
    }));
    let snapshot = Snapshot {
        api: api.found.value.api,
        definition: api.definition,
    };
    let name = format!("{api_id}/{id}");
    transact!(cx, |plan| {
        stage(cx, &mut plan, &api_id, &id, &snapshot.definition, &input).await?;
        let rejection = too_many("Maximum number of deployments for this API has been reached.");
        plan.require_fewer_than::<Deployment>(&format!("{api_id}/"), DEPLOYMENTS_MAX, rejection);
        let snapshot = large_values::write(cx, &mut plan, format!("{name}/"), &snapshot).await?;
        let value = Deployment {
            deployment: deployment.clone(),
            snapshot,
        };
        plan.write(NewDocument::new(&name, &value))?;
    })?;
    Ok(deployment)
}

pub(crate) const NO_INTEGRATION: &str = "No integration defined for method";

/// Checks that an API can be deployed.
fn check(definition: &RestApiDefinition) -> Result<(), Error> {
    let mut methods = definition.methods().peekable();
    if methods.peek().is_none() {
        return Err(bad_request("The REST API doesn't contain any methods"));
    }
    if methods.any(|(_, _, method)| !method.contains_key("methodIntegration")) {
        Err(bad_request(NO_INTEGRATION))
    } else {
        crate::frontend::check_patterns(definition).map_err(bad_request)
    }
}

/// Points a stage at a new deployment, if the client specifies a stage.
async fn stage(
    cx: &Context,
    plan: &mut TransactionBuilder,
    api: &str,
    deployment: &str,
    definition: &RestApiDefinition,
    input: &CreateDeploymentRequest,
) -> Result<(), Error> {
    let name = input.stage_name.as_deref().filter(|name| !name.is_empty());
    let canary = input.canary_settings.as_ref();
    let Some(name) = name else {
        let Some(_) = canary else { return Ok(()) };
        let provided = input.stage_name.as_deref().unwrap_or("null");
        let text = "Invalid deployment content specified.Non null and non empty stageName must be provided for canary deployment.";
        return Err(bad_request(format!("{text} Provided value is {provided}")));
    };
    let found = cx.get::<Stage>(&format!("{api}/{name}")).await?;
    let settings = json!({
        "description": input.stage_description, "variables": input.variables,
        "cacheClusterEnabled": input.cache_cluster_enabled,
        "cacheClusterSize": input.cache_cluster_size, "tracingEnabled": input.tracing_enabled,
    });
    let Some(mut found) = found else {
        if canary.is_some() {
            let text = format!(
                "Stage {name} must already be created before making a canary release deployment"
            );
            return Err(bad_request(format!(
                "Invalid deployment content specified.{text}"
            )));
        }
        let mut stage = Entity::from(settings);
        stage.set("stageName", name);
        stage.set("deploymentId", deployment);
        stages::authorize_variables(cx, definition, &stage)?;
        return stages::create(cx, plan, api, stage, &BTreeMap::new());
    };
    let before = found.value.0.clone();
    let stage = &mut found.value.0;
    match canary {
        Some(canary) => stage.set("canarySettings", canary_of(deployment, canary)),
        None => {
            merge_settings(stage, &Entity::from(settings));
            stage.set("deploymentId", deployment);
        }
    }
    stages::authorize_variables(cx, definition, stage)?;
    stages::authorize_change(cx, api, &before, stage).await?;
    stage.set("lastUpdatedDate", now(cx));
    plan.replace(&found)
}

/// Applies a deployment's settings to an existing stage. Variables that it does not name are kept.
fn merge_settings(stage: &mut Entity, settings: &Entity) {
    for (member, value) in settings.iter() {
        if let Value::Object(entries) = value {
            stage.map_mut(member).extend(entries.clone());
            stage.drop_empty(member);
        } else {
            stage.set(member, value.clone());
        }
    }
}

fn canary_of(deployment: &str, request: &DeploymentCanarySettings) -> Value {
    let canary = Entity::from(json!({
        "deploymentId": deployment, "percentTraffic": request.percent_traffic.unwrap_or(0.0),
        "stageVariableOverrides": request.stage_variable_overrides,
        "useStageCache": request.use_stage_cache == Some(true),
    }));
    canary.into()
}

pub(crate) async fn get_deployment(
    cx: &Context,
    input: GetDeploymentRequest,
) -> Result<Entity, Error> {
    let api = input.rest_api_id;
    let name = format!("{api}/{}", input.deployment_id);
    let found = cx
        .get::<Deployment>(&name)
        .await?
        .ok_or_else(no_deployment)?;
    let mut shown = found.value.deployment;
    let embed = input.embed.unwrap_or_default();
    if embed
        .iter()
        .any(|one| one.eq_ignore_ascii_case("apisummary"))
    {
        let snapshot: Option<Snapshot> = found.value.snapshot.read(cx).await?;
        let snapshot = snapshot.ok_or_else(no_deployment)?;
        shown.set("apiSummary", summary(&snapshot.definition));
    }
    Ok(shown)
}

/// Returns the methods of a deployment by path and name.
fn summary(definition: &RestApiDefinition) -> Value {
    let mut paths = Map::new();
    for (path, name, method) in definition.methods() {
        let methods = paths.entry(path).or_insert_with(|| json!({}));
        if let Value::Object(methods) = methods {
            let shown = method.only(&["authorizationType", "apiKeyRequired"]);
            methods.insert(name.clone(), shown.into());
        }
    }
    paths.into()
}

pub(crate) async fn get_deployments(
    cx: &Context,
    input: GetDeploymentsRequest,
) -> Result<EntityPage, Error> {
    let api = input.rest_api_id;
    LoadedApi::open(cx, &api, no_api).await?;
    let after = input.position.as_deref().and_then(hearth_kit::page::after);
    let (items, position) = cx
        .list::<Deployment, _>(&format!("{api}/"), after, limit(input.limit), |found| {
            Some(found.value.deployment)
        })
        .await?;
    Ok(EntityPage { items, position })
}

pub(crate) async fn update_deployment(
    cx: &Context,
    input: UpdateDeploymentRequest,
) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let api = input.rest_api_id;
    let name = format!("{api}/{}", input.deployment_id);
    let changed = cx.update::<Deployment, _>(&name, |found| {
        patches::replace_only(&mut found.value.deployment, &patches, FIELDS)?;
        Ok(found.value.deployment.clone())
    });
    changed.await?.ok_or_else(no_deployment)
}

pub(crate) async fn delete_deployment(
    cx: &Context,
    input: DeleteDeploymentRequest,
) -> Result<(), Error> {
    let api = input.rest_api_id;
    let id = input.deployment_id;
    let name = format!("{api}/{id}");
    transact!(cx, |plan| {
        let found = cx
            .get::<Deployment>(&name)
            .await?
            .ok_or_else(no_deployment)?;
        let mut is_served = false;
        cx.each::<Stage>(&format!("{api}/"), |stage| {
            is_served |= stages::deployments(&stage.value.0).any(|served| served == id);
            // Make the transaction fail if a stage changes concurrently, because the stage could
            // switch to the deployment being deleted.
            plan.unchanged(&stage);
        })
        .await?;
        if is_served {
            let text = "Active stages pointing to this deployment must be moved or deleted";
            return Err(bad_request(text));
        }
        found.value.snapshot.remove(&mut plan);
        plan.delete(&found);
    })
}
