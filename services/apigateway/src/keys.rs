//! API keys.

use hearth_kit::{Context, Error, NewDocument, StoredDocument, transact};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::account::TAGS;
use crate::documents::{ApiKey, KeyValue, PlanKey};
use crate::entity::{Entity, EntityPage, limit, new_id, now};
use crate::errors::{bad_request, conflict, missing, too_many};
use crate::model::{
    CreateApiKeyRequest, DeleteApiKeyRequest, GetApiKeyRequest, GetApiKeysRequest,
    UpdateApiKeyRequest,
};
use crate::patches::{self, PatchField, PatchFieldKind, field};

/// "API keys per account per Region 10,000".
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/limits.html>
const KEYS_MAX: u32 = 10_000;
const NAME_MAX_CHARS: usize = 1_024;
const DESCRIPTION_MAX_CHARS: usize = 125_000;
/// The length of a key that API Gateway generates.
const VALUE_CHARS: usize = 40;

const FIELDS: &[PatchField] = &[
    field("description", PatchFieldKind::Text),
    field("enabled", PatchFieldKind::Flag),
    field("name", PatchFieldKind::Text),
    field("customerId", PatchFieldKind::Text),
];

/// Returns the error for a key that does not exist.
pub(crate) fn no_key() -> Error {
    missing("Invalid API Key identifier specified")
}

/// Returns the name of the document that maps a key's value to its id.
pub(crate) fn digest(value: &str) -> String {
    let digest = Sha256::digest(value.as_bytes());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns a key as AWS returns it.
pub(crate) fn to_response_entity(found: &StoredDocument<ApiKey>, with_value: bool) -> Entity {
    let mut shown = found.value.0.clone();
    if with_value {
        shown.set("value", found.secret.as_deref());
    }
    shown
}

pub(crate) async fn create_api_key(
    cx: &Context,
    input: CreateApiKeyRequest,
) -> Result<Entity, Error> {
    let value = input.value.filter(|value| !value.is_empty());
    match value.as_ref().map(|value| value.chars().count()) {
        Some(..20) => {
            return Err(bad_request(
                "API Key value should be at least 20 characters",
            ));
        }
        Some(129..) => {
            return Err(bad_request(
                "API Key value exceeds maximum size of 128 characters",
            ));
        }
        _ => {}
    }
    let value = value.unwrap_or_else(|| new_id(cx, VALUE_CHARS));
    let stages = input.stage_keys.unwrap_or_default().into_iter().map(|key| {
        let (api, stage) = (key.rest_api_id.unwrap_or_default(), key.stage_name);
        format!("{api}/{}", stage.unwrap_or_default())
    });
    let stages: Vec<String> = stages.collect();
    let id = new_id(cx, 10);
    let key = Entity::from(json!({
        "id": id, "name": input.name.filter(|name| !name.is_empty()),
        "customerId": input.customer_id, "description": input.description,
        "enabled": input.enabled == Some(true), "createdDate": now(cx),
        "lastUpdatedDate": now(cx), "stageKeys": stages,
    }));
    check(&key)?;
    let tags = TAGS.create(input.tags)?;
    let digest = digest(&value);
    transact!(cx, |plan| {
        if cx.get::<KeyValue>(&digest).await?.is_some() {
            return Err(conflict("API Key already exists"));
        }
        let rejection = too_many("Maximum number of API keys for the account exceeded.");
        plan.require_fewer_than::<ApiKey>("", KEYS_MAX, rejection);
        plan.create(NewDocument {
            name: &id,
            value: &ApiKey(key.clone()),
            tags: &tags,
            secret: Some(&value),
        })?;
        plan.create(NewDocument::new(
            &digest,
            &KeyValue(json!({ "id": id }).into()),
        ))?;
    })?;
    let mut shown = key.with_tags(&tags, false);
    shown.set("value", value);
    Ok(shown)
}

fn check(key: &Entity) -> Result<(), Error> {
    let length = |member: &str| key.text(member).map_or(0, |text| text.chars().count());
    if length("name") > NAME_MAX_CHARS {
        let text = format!("Invalid API Key name, can be at most {NAME_MAX_CHARS} characters.");
        return Err(bad_request(text));
    }
    if length("description") > DESCRIPTION_MAX_CHARS {
        return Err(bad_request("Invalid API Key description specified."));
    }
    Ok(())
}

pub(crate) async fn get_api_key(cx: &Context, input: GetApiKeyRequest) -> Result<Entity, Error> {
    let id = input.api_key;
    let found = cx.get::<ApiKey>(&id).await?.ok_or_else(no_key)?;
    Ok(to_response_entity(&found, input.include_value == Some(true)).with_tags(&found.tags, true))
}

pub(crate) async fn get_api_keys(
    cx: &Context,
    input: GetApiKeysRequest,
) -> Result<EntityPage, Error> {
    let after = input.position.as_deref().and_then(hearth_kit::page::after);
    let (name, customer) = (input.name_query, input.customer_id);
    let with_value = input.include_values == Some(true);
    let (items, position) = cx
        .list::<ApiKey, _>("", after, limit(input.limit), |found| {
            let key = &found.value.0;
            let begin = name.as_deref().unwrap_or_default();
            let is_named = key.text("name").unwrap_or_default().starts_with(begin);
            let is_of = customer.is_none() || key.text("customerId") == customer.as_deref();
            (is_named && is_of)
                .then(|| to_response_entity(&found, with_value).with_tags(&found.tags, false))
        })
        .await?;
    Ok(EntityPage { items, position })
}

pub(crate) async fn update_api_key(
    cx: &Context,
    input: UpdateApiKeyRequest,
) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let id = input.api_key;
    let changed = cx.update::<ApiKey, _>(&id, |found| {
        let key = &mut found.value.0;
        patches::replace_only(key, &patches, FIELDS)?;
        check(key)?;
        key.set("lastUpdatedDate", now(cx));
        Ok(to_response_entity(found, false).with_tags(&found.tags, true))
    });
    changed.await?.ok_or_else(no_key)
}

pub(crate) async fn delete_api_key(cx: &Context, input: DeleteApiKeyRequest) -> Result<(), Error> {
    let id = input.api_key;
    transact!(cx, |plan| {
        let found = cx.get::<ApiKey>(&id).await?.ok_or_else(no_key)?;
        plan.delete(&found);
        if let Some(value) = &found.secret {
            plan.remove::<KeyValue>(&digest(value));
        }
        cx.each::<PlanKey>(&format!("{id}/"), |key| plan.remove::<PlanKey>(&key.name))
            .await?;
    })
}

/// Returns a key of a usage plan as AWS returns it.
pub(crate) fn to_plan_key_entity(found: &StoredDocument<ApiKey>) -> Entity {
    let mut shown = Entity::from(json!({
        "id": found.name, "type": "API_KEY", "value": found.secret,
    }));
    shown.set(
        "name",
        found.value.0.get("name").cloned().unwrap_or(Value::Null),
    );
    shown
}
