//! The operations on deployments.

use hearth_aws_protocol::wire::{InputMembers, SerializedOutput};
use hearth_kit::{Context, Error, HandlerResult, StoredDocument, transact};
use serde_json::Value;

use crate::change::{ApiUpdate, deployed};
use crate::documents::{Api, Deployment, PartKind, text};
use crate::parts::limits;
use crate::responses::{bad_request, build_response, list, not_found, too_many};
use crate::stages::member;

/// The maximum number of deployments per API. The limit is Hearth's own, as gateways have all
/// deployments in memory.
const DEPLOYMENTS_MAX: u32 = 200;

/// Returns a deployment that must exist.
pub(crate) async fn existing(
    cx: &Context,
    api: &str,
    id: &str,
) -> Result<StoredDocument<Deployment>, Error> {
    let found = cx.get::<Deployment>(&format!("{api}/{id}")).await?;
    found.ok_or_else(|| not_found("Deployment", id))
}

/// Creates a deployment of the current API, and assigns it to the named stage.
pub(crate) async fn create(cx: &Context, operation: &str, members: InputMembers) -> HandlerResult {
    let members = members.named;
    let (api, stage) = (member(&members, "ApiId"), text(&members, "StageName"));
    let document = stage.map(|stage| format!("{api}/{stage}"));
    let id = transact!(cx, |plan| {
        let mut changing = ApiUpdate::read(cx, &api).await?;
        if changing
            .definition
            .value
            .all(PartKind::Route)
            .next()
            .is_none()
        {
            let text = "At least one route is required before deploying the Api.";
            return Err(bad_request(text));
        }
        let rejection = too_many("Maximum number of deployments for this API has been reached.");
        plan.require_fewer_than::<Deployment>(&format!("{api}/"), DEPLOYMENTS_MAX, rejection);
        let id = changing.deploy(cx, &mut plan, Some(text(&members, "Description")))?;
        if let Some(document) = &document {
            let mut stages = changing.stages.iter_mut();
            let found = stages.find(|stage| stage.name == *document);
            let found = found.ok_or_else(|| not_found("Stage", document))?;
            if found.value.0.get("AutoDeploy") == Some(&Value::Bool(true)) {
                let text = "Deployment to a stage with AutoDeploy enabled is not supported";
                return Err(bad_request(text));
            }
            found.value.0.extend(deployed(cx, &id));
            plan.replace(found)?;
        }
        plan.unchanged(&changing.definition);
        id
    })?;
    build_response(operation, existing(cx, &api, &id).await?.value.members)
}

pub(crate) async fn get(cx: &Context, operation: &str, members: InputMembers) -> HandlerResult {
    let (api, id) = (
        member(&members.named, "ApiId"),
        member(&members.named, "DeploymentId"),
    );
    build_response(operation, existing(cx, &api, &id).await?.value.members)
}

pub(crate) async fn get_all(cx: &Context, operation: &str, members: InputMembers) -> HandlerResult {
    let api = member(&members.named, "ApiId");
    let exists = cx.get::<Api>(&api).await?;
    exists.ok_or_else(|| not_found("API", &api))?;
    let (limit, after) = limits(&members.named)?;
    let take = |found: StoredDocument<Deployment>| Some(found.value.members);
    let (items, next) = cx.list(&format!("{api}/"), after, limit, take).await?;
    list(operation, items, next)
}

pub(crate) async fn update(cx: &Context, operation: &str, members: InputMembers) -> HandlerResult {
    let (api, id) = (
        member(&members.named, "ApiId"),
        member(&members.named, "DeploymentId"),
    );
    let description = members.named.get("Description").cloned();
    let change = |found: &mut StoredDocument<Deployment>| {
        let description = description.clone().unwrap_or(Value::Null);
        found
            .value
            .members
            .insert("Description".to_owned(), description);
        Ok(found.value.members.clone())
    };
    let changed = cx.update(&format!("{api}/{id}"), change).await?;
    build_response(
        operation,
        changed.ok_or_else(|| not_found("Deployment", &id))?,
    )
}

pub(crate) async fn delete(cx: &Context, _: &str, members: InputMembers) -> HandlerResult {
    let (api, id) = (
        member(&members.named, "ApiId"),
        member(&members.named, "DeploymentId"),
    );
    transact!(cx, |plan| {
        let changing = ApiUpdate::read(cx, &api).await?;
        let mut stages = changing.stages.iter();
        if stages.any(|stage| text(&stage.value.0, "DeploymentId") == Some(&id)) {
            let text = "Active stages pointing to this deployment must be moved or deleted";
            return Err(bad_request(text));
        }
        plan.delete(&existing(cx, &api, &id).await?);
        changing.touch(&mut plan)?;
    })?;
    Ok(SerializedOutput::default())
}
