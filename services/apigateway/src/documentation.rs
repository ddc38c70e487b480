//! Documentation parts: texts about the parts of an API, which exports contain.

use hearth_aws_protocol::model::Output;
use hearth_kit::{Context, Error};
use serde::Serialize;
use serde_json::{Value, json};

use crate::definition::{LoadedApi, RestApiDefinition, change};
use crate::entity::{Entity, EntityPage, new_id, page};
use crate::errors::{bad_request, missing, no_api};
use crate::model::{
    CreateDocumentationPartRequest, DeleteDocumentationPartRequest, GetDocumentationPartRequest,
    GetDocumentationPartsRequest, ImportDocumentationPartsRequest, UpdateDocumentationPartRequest,
};
use crate::openapi;
use crate::patches::{self, PatchField, PatchFieldKind, field};

const FIELDS: &[PatchField] = &[field("properties", PatchFieldKind::Text)];

fn no_part(_: &Context, _: &str) -> Error {
    missing("Invalid Documentation part identifier specified")
}

pub(crate) async fn create_documentation_part(
    cx: &Context,
    input: CreateDocumentationPartRequest,
) -> Result<Entity, Error> {
    let id = new_id(cx, 6);
    let location = json!(input.location);
    let part = Entity::from(json!({
        "id": id, "location": location, "properties": input.properties,
    }));
    change(cx, &input.rest_api_id, no_api, |api| {
        api.definition
            .documentation
            .insert(id.clone(), part.clone());
        Ok(part.clone())
    })
    .await
}

pub(crate) async fn get_documentation_part(
    cx: &Context,
    input: GetDocumentationPartRequest,
) -> Result<Entity, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_part).await?;
    let id = input.documentation_part_id;
    let found = api.definition.documentation.get(&id);
    found.cloned().ok_or_else(|| no_part(cx, &id))
}

pub(crate) async fn get_documentation_parts(
    cx: &Context,
    input: GetDocumentationPartsRequest,
) -> Result<EntityPage, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    let parts = api
        .definition
        .documentation
        .into_iter()
        .filter(|(_, part)| {
            let location = &part["location"];
            let is = |member: &str, requested: &Option<String>| {
                requested
                    .as_ref()
                    .is_none_or(|requested| location[member] == **requested)
            };
            is("type", &input.type_) && is("path", &input.path) && is("name", &input.name_query)
        });
    // Sort the documentation parts by location.
    let parts = parts.map(|(id, part)| {
        let of = |member: &str| {
            part["location"][member]
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        let sort_key = ["type", "path", "method", "statusCode", "name"].map(of);
        (format!("{} {id}", sort_key.join(" ")), part)
    });
    Ok(page(parts, input.position.as_deref(), input.limit))
}

pub(crate) async fn update_documentation_part(
    cx: &Context,
    input: UpdateDocumentationPartRequest,
) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let id = input.documentation_part_id;
    change(cx, &input.rest_api_id, no_part, |api| {
        let part = api.definition.documentation.get_mut(&id);
        let part = part.ok_or_else(|| no_part(cx, &id))?;
        patches::replace_only(part, &patches, FIELDS)?;
        if part.text("properties").is_none() {
            return Err(bad_request(
                "Documentation part properties must be non-empty",
            ));
        }
        Ok(part.clone())
    })
    .await
}

pub(crate) async fn delete_documentation_part(
    cx: &Context,
    input: DeleteDocumentationPartRequest,
) -> Result<(), Error> {
    let id = input.documentation_part_id;
    change(cx, &input.rest_api_id, no_part, |api| {
        let removed = api.definition.documentation.remove(&id);
        removed.map(|_| ()).ok_or_else(|| no_part(cx, &id))
    })
    .await
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct ImportedPartIds {
    ids: Vec<String>,
}

impl Output for ImportedPartIds {
    const SHAPE: &'static str = "DocumentationPartIds";
}

pub(crate) async fn import_documentation_parts(
    cx: &Context,
    input: ImportDocumentationPartsRequest,
) -> Result<ImportedPartIds, Error> {
    let document = openapi::read(&input.body);
    let document =
        document.map_err(|_| bad_request("Unable to build importer with provided input."))?;
    let is_whole = input.mode.as_deref() == Some("overwrite");
    change(cx, &input.rest_api_id, no_api, |api| {
        if is_whole {
            api.definition.documentation.clear();
        }
        let ids = import(cx, &mut api.definition, &document, None);
        Ok(ImportedPartIds { ids })
    })
    .await
}

/// Adds the documentation parts of an OpenAPI document, and returns their ids. `path` is the
/// default for path-related parts that specify none.
pub(crate) fn import(
    cx: &Context,
    definition: &mut RestApiDefinition,
    document: &Value,
    path: Option<&str>,
) -> Vec<String> {
    let parts = &document["x-amazon-apigateway-documentation"]["documentationParts"];
    let mut ids = Vec::new();
    for part in parts.as_array().into_iter().flatten() {
        let id = new_id(cx, 6);
        let properties = match &part["properties"] {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let mut location = Entity::from(part["location"].clone());
        let has_path = !matches!(location.text("type"), Some("API" | "AUTHORIZER" | "MODEL"));
        if let Some(path) = path.filter(|_| has_path && !location.contains_key("path")) {
            location.set("path", path);
        }
        let new = json!({ "id": id, "location": location, "properties": properties });
        definition.documentation.insert(id.clone(), new.into());
        ids.push(id);
    }
    ids
}
