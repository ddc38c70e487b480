//! Resources: the segments of an API's paths.

use hearth_kit::{Context, Error};
use serde_json::{Value, json};

use crate::definition::{LoadedApi, Resource, RestApiDefinition, change};
use crate::entity::{Entity, EntityPage, new_id, page};
use crate::errors::{bad_request, conflict, no_api, no_resource, too_many};
use crate::model::{
    CreateResourceRequest, DeleteResourceRequest, GetResourceRequest, GetResourcesRequest,
    UpdateResourceRequest,
};
use crate::patches::{self, PatchField, PatchFieldKind, field};

/// "Resources per API 300"; AWS allows a quota increase.
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/limits.html>
pub(crate) const RESOURCES_MAX: usize = 3_000;

const FIELDS: &[PatchField] = &[
    field("parentId", PatchFieldKind::Text),
    field("pathPart", PatchFieldKind::Text),
];

pub(crate) async fn create_resource(
    cx: &Context,
    input: CreateResourceRequest,
) -> Result<Entity, Error> {
    let id = new_id(cx, 6);
    let resource = Resource {
        parent: Some(input.parent_id),
        part: input.path_part,
        ..Resource::default()
    };
    change(cx, &input.rest_api_id, no_resource, |api| {
        let definition = &mut api.definition;
        check(definition, &id, &resource)?;
        if definition.resources.len() >= RESOURCES_MAX {
            return Err(too_many(
                "Maximum number of resources for this API has been reached.",
            ));
        }
        definition.resources.insert(id.clone(), resource.clone());
        Ok(to_response_entity(definition, &id, MethodDetail::Nothing))
    })
    .await
}

/// Validates a resource's position in the tree.
fn check(definition: &RestApiDefinition, id: &str, resource: &Resource) -> Result<(), Error> {
    let parent = resource.parent.as_deref().unwrap_or_default();
    let above = definition.resources.get(parent);
    let above = above.ok_or_else(bad_resource)?;
    if !is_valid_segment(&resource.part) {
        let text = "Resource's path part only allow a-zA-Z0-9._-: or a valid greedy path variable and curly braces at the beginning and the end.";
        return Err(bad_request(text));
    }
    if above.part.ends_with("+}") {
        let text = "Cannot create a child of a resource with a greedy path variable: ";
        return Err(bad_request(format!("{text}{}", above.part)));
    }
    for sibling in definition.children(parent).filter(|sibling| *sibling != id) {
        let part = &definition.resources[sibling].part;
        if *part == resource.part {
            let text = "Another resource with the same parent already has this name: ";
            return Err(conflict(format!("{text}{part}")));
        }
        if part.starts_with('{') && resource.part.starts_with('{') {
            let text = "of this resource already has a variable path part -- only one is allowed";
            return Err(bad_request(format!("A sibling ({part}) {text}")));
        }
    }
    Ok(())
}

fn bad_resource() -> Error {
    crate::errors::missing("Invalid Resource identifier specified")
}

/// Whether a string is a valid path segment: a name, `{name}` or `{name+}`.
fn is_valid_segment(part: &str) -> bool {
    let is_name = |name: &str| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-:%~!$&'()*,;=@".contains(c);
        !name.is_empty() && name.chars().all(is_plain)
    };
    match part
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'))
    {
        Some(name) => is_name(name.strip_suffix('+').unwrap_or(name)),
        None => is_name(part),
    }
}

/// How much detail about its methods is returned with a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MethodDetail {
    /// No methods are returned, as in the response to `CreateResource`.
    Nothing,
    /// Only the names of the methods are returned.
    Names,
    /// The full methods are returned, because the request has `embed=methods`.
    Methods,
}

/// Returns a resource as AWS returns it.
pub(crate) fn to_response_entity(
    definition: &RestApiDefinition,
    id: &str,
    embedded: MethodDetail,
) -> Entity {
    let Some(resource) = definition.resources.get(id) else {
        return Entity::default();
    };
    let mut shown = Entity::from(json!({
        "id": id, "parentId": resource.parent, "path": definition.path(id),
    }));
    if resource.parent.is_some() {
        shown.set("pathPart", resource.part.as_str());
    }
    let methods = resource.methods.iter().map(|(name, method)| {
        let method = match embedded {
            MethodDetail::Methods => Value::from(method.clone()),
            MethodDetail::Nothing | MethodDetail::Names => json!({}),
        };
        (name.clone(), method)
    });
    if embedded != MethodDetail::Nothing && !resource.methods.is_empty() {
        shown.set("resourceMethods", Value::Object(methods.collect()));
    }
    shown
}

fn embedded(embed: Option<&Vec<String>>) -> MethodDetail {
    if embed.is_some_and(|embed| embed.iter().any(|one| one == "methods")) {
        MethodDetail::Methods
    } else {
        MethodDetail::Names
    }
}

pub(crate) async fn get_resource(cx: &Context, input: GetResourceRequest) -> Result<Entity, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_resource).await?;
    let id = input.resource_id;
    if !api.definition.resources.contains_key(&id) {
        return Err(bad_resource());
    }
    Ok(to_response_entity(
        &api.definition,
        &id,
        embedded(input.embed.as_ref()),
    ))
}

pub(crate) async fn get_resources(
    cx: &Context,
    input: GetResourcesRequest,
) -> Result<EntityPage, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    let embedded = embedded(input.embed.as_ref());
    let ids = api.definition.resources.keys();
    let all = ids.map(|id| {
        let key = format!("{} {id}", api.definition.path(id));
        (key, to_response_entity(&api.definition, id, embedded))
    });
    Ok(page(all, input.position.as_deref(), input.limit))
}

pub(crate) async fn update_resource(
    cx: &Context,
    input: UpdateResourceRequest,
) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let id = input.resource_id;
    change(cx, &input.rest_api_id, no_resource, |api| {
        let definition = &mut api.definition;
        let old = definition.resources.get(&id).ok_or_else(bad_resource)?;
        if old.parent.is_none()
            && let Some(patch) = patches.first()
        {
            let member = patch.names.first().map_or("pathPart", String::as_str);
            return Err(bad_request(format!(
                "Root resource cannot update its {member}."
            )));
        }
        let mut entity = Entity::from(json!({ "parentId": old.parent, "pathPart": old.part }));
        patches::replace_only(&mut entity, &patches, FIELDS)?;
        let mut new = old.clone();
        new.parent = entity.text("parentId").map(str::to_owned);
        new.part = entity.text("pathPart").unwrap_or_default().to_owned();
        let parent = new.parent.as_deref().unwrap_or_default();
        if definition.tree(&id).contains(parent) {
            return Err(bad_request("Resources cannot be cyclical."));
        }
        check(definition, &id, &new)?;
        definition.resources.insert(id.clone(), new);
        Ok(to_response_entity(definition, &id, MethodDetail::Names))
    })
    .await
}

pub(crate) async fn delete_resource(
    cx: &Context,
    input: DeleteResourceRequest,
) -> Result<(), Error> {
    let id = input.resource_id;
    change(cx, &input.rest_api_id, no_resource, |api| {
        let definition = &mut api.definition;
        let resource = definition.resources.get(&id).ok_or_else(bad_resource)?;
        if resource.parent.is_none() {
            return Err(bad_request("Root resource cannot be deleted."));
        }
        for id in definition.tree(&id) {
            definition.resources.remove(&id);
        }
        Ok(())
    })
    .await
}
