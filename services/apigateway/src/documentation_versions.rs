//! Versions of an API's documentation, which stages refer to.

use hearth_kit::{Context, Error};
use serde_json::json;

use crate::definition::{LoadedApi, change};
use crate::entity::{Entity, EntityPage, now, page};
use crate::errors::{bad_request, conflict, missing, no_api};
use crate::model::{
    CreateDocumentationVersionRequest, DeleteDocumentationVersionRequest,
    GetDocumentationVersionRequest, GetDocumentationVersionsRequest,
    UpdateDocumentationVersionRequest,
};
use crate::patches::{self, PatchField, PatchFieldKind, field};

const FIELDS: &[PatchField] = &[field("description", PatchFieldKind::Text)];

fn no_version() -> Error {
    missing("Invalid Documentation version specified")
}

pub(crate) async fn create_documentation_version(
    cx: &Context,
    input: CreateDocumentationVersionRequest,
) -> Result<Entity, Error> {
    let name = input.documentation_version;
    let version = Entity::from(json!({
        "version": name, "createdDate": now(cx), "description": input.description,
    }));
    change(cx, &input.rest_api_id, no_api, |api| {
        if api.definition.documentation.is_empty() {
            return Err(bad_request(
                "Documentation version cannot be created without documentation parts",
            ));
        }
        let versions = &mut api.definition.documentation_versions;
        if versions.contains_key(&name) {
            return Err(conflict("Documentation version already exists"));
        }
        versions.insert(name.clone(), version.clone());
        Ok(version.clone())
    })
    .await
}

pub(crate) async fn get_documentation_version(
    cx: &Context,
    input: GetDocumentationVersionRequest,
) -> Result<Entity, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    let name = input.documentation_version;
    let found = api.definition.documentation_versions.get(&name);
    found.cloned().ok_or_else(no_version)
}

pub(crate) async fn get_documentation_versions(
    cx: &Context,
    input: GetDocumentationVersionsRequest,
) -> Result<EntityPage, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    let versions = api.definition.documentation_versions;
    Ok(page(versions, input.position.as_deref(), input.limit))
}

pub(crate) async fn update_documentation_version(
    cx: &Context,
    input: UpdateDocumentationVersionRequest,
) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let name = input.documentation_version;
    change(cx, &input.rest_api_id, no_api, |api| {
        let version = api.definition.documentation_versions.get_mut(&name);
        let version = version.ok_or_else(no_version)?;
        patches::replace_only(version, &patches, FIELDS)?;
        Ok(version.clone())
    })
    .await
}

pub(crate) async fn delete_documentation_version(
    cx: &Context,
    input: DeleteDocumentationVersionRequest,
) -> Result<(), Error> {
    let name = input.documentation_version;
    change(cx, &input.rest_api_id, no_api, |api| {
        let removed = api.definition.documentation_versions.remove(&name);
        removed.map(|_| ()).ok_or_else(no_version)
    })
    .await
}
