//! Gateway responses: what clients get if API Gateway itself rejects a request.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/supported-gateway-response-types.html>

use hearth_kit::{Context, Error, InputWithMembers};
use serde_json::{Value, json};

use crate::definition::{LoadedApi, RestApiDefinition, change};
use crate::entity::{Entity, EntityPage, page};
use crate::errors::{bad_request, missing, no_api};
use crate::model::{
    DeleteGatewayResponseRequest, GetGatewayResponseRequest, GetGatewayResponsesRequest,
    PutGatewayResponseRequest, UpdateGatewayResponseRequest,
};
use crate::patches::{self, PatchField, PatchFieldKind, field};

const FIELDS: &[PatchField] = &[
    field("responseParameters", PatchFieldKind::Texts),
    field("responseTemplates", PatchFieldKind::Texts),
    field("statusCode", PatchFieldKind::Text),
];

/// The types of gateway responses, with their default status codes. The last two types have no
/// default status.
pub(crate) const TYPES: [(&str, &str); 21] = [
    ("ACCESS_DENIED", "403"),
    ("API_CONFIGURATION_ERROR", "500"),
    ("AUTHORIZER_CONFIGURATION_ERROR", "500"),
    ("AUTHORIZER_FAILURE", "500"),
    ("BAD_REQUEST_BODY", "400"),
    ("BAD_REQUEST_PARAMETERS", "400"),
    ("EXPIRED_TOKEN", "403"),
    ("INTEGRATION_FAILURE", "504"),
    ("INTEGRATION_TIMEOUT", "504"),
    ("INVALID_API_KEY", "403"),
    ("INVALID_SIGNATURE", "403"),
    ("MISSING_AUTHENTICATION_TOKEN", "403"),
    ("QUOTA_EXCEEDED", "429"),
    ("REQUEST_TOO_LARGE", "413"),
    ("RESOURCE_NOT_FOUND", "404"),
    ("THROTTLED", "429"),
    ("UNAUTHORIZED", "401"),
    ("UNSUPPORTED_MEDIA_TYPE", "415"),
    ("WAF_FILTERED", "403"),
    ("DEFAULT_4XX", ""),
    ("DEFAULT_5XX", ""),
];

/// The default template of responses.
const TEMPLATE: &str = r#"{"message":$context.error.messageString}"#;

/// Returns the status of a type.
pub(crate) fn status(kind: &str) -> Option<&'static str> {
    let found = TYPES.iter().find(|(name, _)| *name == kind);
    found
        .map(|(_, status)| *status)
        .filter(|status| !status.is_empty())
}

/// Returns the default type that a type without its own settings falls back to.
pub(crate) fn fallback_type(kind: &str) -> &'static str {
    match status(kind) {
        Some(status) if status.starts_with('5') => "DEFAULT_5XX",
        _ => "DEFAULT_4XX",
    }
}

/// Returns a gateway response as AWS returns it.
fn to_response_entity(definition: &RestApiDefinition, kind: &str) -> Entity {
    let of = |kind: &str| definition.responses.get(kind).cloned();
    let is_general = status(kind).is_none();
    let general = || of(fallback_type(kind)).filter(|_| !is_general);
    let mut shown = match (of(kind), general()) {
        (Some(configured), _) => configured,
        (None, Some(mut general)) => {
            general.set("defaultResponse", true);
            general
        }
        (None, None) => default(),
    };
    shown.set("responseType", kind);
    if !shown.contains_key("statusCode") {
        shown.set("statusCode", status(kind));
    }
    shown
}

fn default() -> Entity {
    Entity::from(json!({
        "responseParameters": {}, "responseTemplates": { "application/json": TEMPLATE },
        "defaultResponse": true,
    }))
}

pub(crate) async fn put_gateway_response(
    cx: &Context,
    input: InputWithMembers<PutGatewayResponseRequest>,
) -> Result<Entity, Error> {
    let InputWithMembers { input, members } = input;
    let kind = input.response_type;
    let provided = Entity::from(Value::Object(members));
    let provided = provided.only(&["statusCode", "responseParameters", "responseTemplates"]);
    let mut new = default();
    new.set("defaultResponse", false);
    new.extend(
        provided
            .iter()
            .map(|(name, value)| (name.clone(), value.clone())),
    );
    change(cx, &input.rest_api_id, no_api, |api| {
        api.definition.responses.insert(kind.clone(), new.clone());
        Ok(to_response_entity(&api.definition, &kind))
    })
    .await
}

pub(crate) async fn get_gateway_response(
    cx: &Context,
    input: GetGatewayResponseRequest,
) -> Result<Entity, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    let kind = input.response_type;
    Ok(to_response_entity(&api.definition, &kind))
}

pub(crate) async fn get_gateway_responses(
    cx: &Context,
    input: GetGatewayResponsesRequest,
) -> Result<EntityPage, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_api).await?;
    let kinds = TYPES.iter().map(|(kind, _)| *kind);
    let all = kinds.map(|kind| (kind.to_owned(), to_response_entity(&api.definition, kind)));
    Ok(page(all, input.position.as_deref(), input.limit))
}

pub(crate) async fn update_gateway_response(
    cx: &Context,
    input: UpdateGatewayResponseRequest,
) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let kind = input.response_type;
    change(cx, &input.rest_api_id, no_api, |api| {
        let configured = api.definition.responses.get(&kind);
        let mut new = configured.cloned().unwrap_or_else(default);
        new.set("defaultResponse", false);
        for patch in &patches {
            let is_status = patches::is_whole(patch, "statusCode");
            if is_status && patch.op != "replace" {
                return Err(bad_request(format!("Invalid patch path {}", patch.path)));
            }
            let member = patch.names[0].as_str();
            let is_empty = patch.value.unwrap_or_default().is_empty();
            if !is_status && patch.op != "remove" && patch.names.len() == 2 && is_empty {
                return Err(bad_request(format!(
                    "Invalid null or empty value in {member}"
                )));
            }
            let no_entry = |_: &str| missing("Invalid parameter name specified");
            patches::apply(&mut new, std::slice::from_ref(patch), FIELDS, no_entry)?;
        }
        api.definition.responses.insert(kind.clone(), new);
        let mut shown = to_response_entity(&api.definition, &kind);
        shown.map_mut("responseParameters");
        Ok(shown)
    })
    .await
}

pub(crate) async fn delete_gateway_response(
    cx: &Context,
    input: DeleteGatewayResponseRequest,
) -> Result<(), Error> {
    let kind = input.response_type;
    change(cx, &input.rest_api_id, no_api, |api| {
        let removed = api.definition.responses.remove(&kind);
        let removed = removed.map(|_| ());
        removed.ok_or_else(|| missing("Gateway response type not defined on api"))
    })
    .await
}
