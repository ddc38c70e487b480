//! Models (the schemas of bodies) and request validators.

use hearth_kit::{Context, Error};
use serde_json::{Value, json};

use crate::definition::{LoadedApi, change};
use crate::entity::{Entity, EntityPage, new_id, page};
use crate::errors::{bad_request, conflict, missing, no_api};
use crate::model::{
    CreateModelRequest, CreateRequestValidatorRequest, DeleteModelRequest,
    DeleteRequestValidatorRequest, GetModelRequest, GetModelsRequest, GetRequestValidatorRequest,
    GetRequestValidatorsRequest, UpdateModelRequest, UpdateRequestValidatorRequest,
};
use crate::patches::{self, PatchField, PatchFieldKind, field};

const MODEL_FIELDS: &[PatchField] = &[
    field("description", PatchFieldKind::Text),
    field("schema", PatchFieldKind::Text),
];

const VALIDATOR_FIELDS: &[PatchField] = &[
    field("name", PatchFieldKind::Text),
    field("validateRequestParameters", PatchFieldKind::Flag),
    field("validateRequestBody", PatchFieldKind::Flag),
];

fn no_model(name: &str) -> Error {
    missing(format!("Invalid model name specified: {name}"))
}

pub(crate) async fn create_model(cx: &Context, input: CreateModelRequest) -> Result<Entity, Error> {
    let name = input.name;
    if name.is_empty() {
        return Err(bad_request("Model name must be non-empty"));
    }
    if !name.chars().all(|c| c.is_ascii_alphanumeric()) {
        return Err(bad_request(format!(
            "Model name must be alphanumeric: {name}"
        )));
    }
    let schema = input.schema.unwrap_or_default();
    check_schema(&schema)?;
    let model = Entity::from(json!({
        "id": new_id(cx, 6), "name": name, "schema": schema, "contentType": input.content_type,
        "description": input.description.filter(|text| !text.is_empty()),
    }));
    change(cx, &input.rest_api_id, no_api, |api| {
        let models = &mut api.definition.models;
        if models.contains_key(&name) {
            return Err(conflict("Model name already exists for this REST API"));
        }
        models.insert(name.clone(), model.clone());
        Ok(model.clone())
    })
    .await
}

fn check_schema(schema: &str) -> Result<(), Error> {
    let read = hearth_core::json::from_str::<Value>(schema);
    let is_empty = match &read {
        Ok(schema) => !schema.is_object(),
        // Harmless: an empty schema is handled below.
        Err(_) if schema.trim().is_empty() => true,
        Err(_) => {
            return Err(bad_request(
                "Invalid model schema specified: the schema is not JSON",
            ));
        }
    };
    if is_empty {
        Err(bad_request(
            "Model schema must have at least 1 property or array items defined",
        ))
    } else {
        Ok(())
    }
}

pub(crate) async fn get_model(cx: &Context, input: GetModelRequest) -> Result<Entity, Error> {
    let name = input.model_name;
    let api = LoadedApi::open(cx, &input.rest_api_id, |_, _| no_model("")).await;
    let api = api.map_err(|error| as_missing(error, no_model(&name)))?;
    let model = api.definition.models.get(&name);
    model.cloned().ok_or_else(|| no_model(&name))
}

/// Replaces the not-found error for an API with `part`, the not-found error for the requested part
/// of the API. Other errors are unchanged.
fn as_missing(error: Error, part: Error) -> Error {
    if error.code() == part.code() {
        part
    } else {
        error
    }
}

pub(crate) async fn get_models(cx: &Context, input: GetModelsRequest) -> Result<EntityPage, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    let models = api.definition.models.into_iter();
    Ok(page(models, input.position.as_deref(), input.limit))
}

pub(crate) async fn update_model(cx: &Context, input: UpdateModelRequest) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let name = input.model_name;
    let changed = change(
        cx,
        &input.rest_api_id,
        |_, _| no_model(""),
        |api| {
            let model = api.definition.models.get_mut(&name);
            let model = model.ok_or_else(|| no_model(&name))?;
            patches::replace_only(model, &patches, MODEL_FIELDS)?;
            check_schema(model.text("schema").unwrap_or_default())?;
            Ok(model.clone())
        },
    );
    changed
        .await
        .map_err(|error| as_missing(error, no_model(&name)))
}

pub(crate) async fn delete_model(cx: &Context, input: DeleteModelRequest) -> Result<(), Error> {
    let name = input.model_name;
    let changed = change(
        cx,
        &input.rest_api_id,
        |_, _| no_model(""),
        |api| {
            let mut methods = api.definition.methods();
            let user = methods.find(|(_, _, method)| {
                let models = method.map("requestModels");
                models.is_some_and(|models| models.values().any(|model| *model == name))
            });
            if let Some((path, method, _)) = user {
                let text = format!("is referenced in method request: {path}/{method}");
                return Err(conflict(format!("Cannot delete model '{name}', {text}")));
            }
            drop(methods);
            let removed = api.definition.models.remove(&name);
            removed.map(|_| ()).ok_or_else(|| no_model(&name))
        },
    );
    changed
        .await
        .map_err(|error| as_missing(error, no_model(&name)))
}

fn no_validator(_: &Context, _: &str) -> Error {
    missing("Invalid Request Validator identifier specified")
}

pub(crate) async fn create_request_validator(
    cx: &Context,
    input: CreateRequestValidatorRequest,
) -> Result<Entity, Error> {
    let id = new_id(cx, 6);
    let validator = Entity::from(json!({
        "id": id, "name": input.name,
        "validateRequestBody": input.validate_request_body == Some(true),
        "validateRequestParameters": input.validate_request_parameters == Some(true),
    }));
    let no_api = |_: &Context, _: &str| bad_request("Invalid REST API identifier specified");
    change(cx, &input.rest_api_id, no_api, |api| {
        api.definition
            .validators
            .insert(id.clone(), validator.clone());
        Ok(validator.clone())
    })
    .await
}

pub(crate) async fn get_request_validator(
    cx: &Context,
    input: GetRequestValidatorRequest,
) -> Result<Entity, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_validator).await?;
    let id = input.request_validator_id;
    let found = api.definition.validators.get(&id);
    found.cloned().ok_or_else(|| no_validator(cx, &id))
}

pub(crate) async fn get_request_validators(
    cx: &Context,
    input: GetRequestValidatorsRequest,
) -> Result<EntityPage, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    let validators = api.definition.validators.into_iter();
    Ok(page(validators, input.position.as_deref(), input.limit))
}

pub(crate) async fn update_request_validator(
    cx: &Context,
    input: UpdateRequestValidatorRequest,
) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let id = input.request_validator_id;
    change(cx, &input.rest_api_id, no_validator, |api| {
        let validator = api.definition.validators.get_mut(&id);
        let validator = validator.ok_or_else(|| no_validator(cx, &id))?;
        patches::replace_only(validator, &patches, VALIDATOR_FIELDS)?;
        if validator.text("name").is_none() {
            return Err(bad_request("Request Validator name cannot be blank"));
        }
        Ok(validator.clone())
    })
    .await
}

pub(crate) async fn delete_request_validator(
    cx: &Context,
    input: DeleteRequestValidatorRequest,
) -> Result<(), Error> {
    let id = input.request_validator_id;
    change(cx, &input.rest_api_id, no_validator, |api| {
        let mut methods = api.definition.methods();
        if methods.any(|(_, _, method)| method.text("requestValidatorId") == Some(&id)) {
            let text = "Cannot delete validator. It is in use by a method of the API.";
            return Err(conflict(text));
        }
        drop(methods);
        let removed = api.definition.validators.remove(&id);
        removed.map(|_| ()).ok_or_else(|| no_validator(cx, &id))
    })
    .await
}
