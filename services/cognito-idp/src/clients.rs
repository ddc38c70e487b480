//! The app clients of a user pool: the applications through which users sign in.

use std::collections::BTreeMap;

use hearth_kit::{
    Context, Error, HandlerResult, InputMembers, NewDocument, StoredDocument, timestamp,
    too_many_writers, transact,
};
use serde_json::{Value, json};

use crate::admin::{after, limit};
use crate::documents::{Client, JsonObject, list_contains};
use crate::model::{
    DeleteUserPoolClientRequest, ListUserPoolClientsRequest, ListUserPoolClientsResponse,
    UserPoolClientDescription, codes,
};
use crate::pool_context::{AppClient, PoolContext, SMALL, invalid, no_client, random, text};
use crate::pools::json_output;

/// The maximum number of app clients per pool. Source:
/// <https://docs.aws.amazon.com/cognito/latest/developerguide/limits.html>
const CLIENTS_MAX: u32 = 1_000;
const ID_LEN: usize = 26;
const SECRET_LEN: usize = 52;

/// Validates the members of a create or update request, and returns the app client settings to
/// store.
fn settings(mut provided: JsonObject) -> Result<JsonObject, Error> {
    for name in ["UserPoolId", "ClientId", "GenerateSecret", "ClientSecret"] {
        provided.remove(name);
    }
    provided.retain(|_, value| !value.is_null());
    if provided
        .get("RefreshTokenRotation")
        .is_some_and(|rotation| rotation["Feature"] == "ENABLED")
    {
        return Err(invalid("Hearth does not rotate refresh tokens."));
    }
    let flows = provided.get("AllowedOAuthFlows").and_then(Value::as_array);
    let is_machine = list_contains(&provided, "AllowedOAuthFlows", "client_credentials");
    if is_machine && flows.is_some_and(|flows| flows.len() > 1) {
        let text =
            "client_credentials flow can not be selected along with code flow or implicit flow.";
        return Err(Error::new(codes::INVALID_O_AUTH_FLOW, text));
    }
    let defaults = json!({
        "RefreshTokenValidity": 30, "EnableTokenRevocation": true, "AuthSessionValidity": 3,
        "EnablePropagateAdditionalUserContextData": false,
        "AllowedOAuthFlowsUserPoolClient": false,
    });
    for (name, value) in defaults.as_object().into_iter().flatten() {
        provided.entry(name).or_insert_with(|| value.clone());
    }
    Ok(provided)
}

/// Returns the response that describes a client.
fn client_response(app: &AppClient) -> Value {
    let StoredDocument {
        name,
        value,
        secret,
        ..
    } = &app.0;
    let mut shown = Value::Object(value.settings.clone());
    shown["UserPoolId"] = name.split_once('/').map_or("", |(pool, _)| pool).into();
    shown["ClientId"] = app.id().into();
    shown["CreationDate"] = json!(timestamp(value.created_ms));
    shown["LastModifiedDate"] = json!(timestamp(value.modified_ms));
    if let Some(secret) = secret {
        shown["ClientSecret"] = secret.as_str().into();
    }
    json!({ "UserPoolClient": shown })
}

pub(crate) async fn create(cx: &Context, _: &str, members: InputMembers) -> HandlerResult {
    let home = PoolContext::from_account(cx, text(&members.named, "UserPoolId")).await?;
    let provided = members.named.get("ClientSecret").and_then(Value::as_str);
    let is_generated = members.named.get("GenerateSecret") == Some(&Value::Bool(true));
    let secret = match provided {
        Some(secret) => Some(secret.to_owned()),
        None => is_generated.then(|| random(cx, SMALL, SECRET_LEN)),
    };
    let now_ms = home.now_ms();
    let app = AppClient(StoredDocument {
        name: home.name(&random(cx, SMALL, ID_LEN)),
        revision: 0,
        value: Client {
            created_ms: now_ms,
            modified_ms: now_ms,
            settings: settings(members.named)?,
        },
        tags: BTreeMap::new(),
        secret,
    });
    let mut plan = cx.plan();
    plan.unchanged(&home.pool);
    let full = Error::new(codes::LIMIT_EXCEEDED, "The user pool has too many clients.");
    plan.require_fewer_than::<Client>(&home.name(""), CLIENTS_MAX, full);
    plan.create(NewDocument {
        name: &app.0.name,
        value: &app.0.value,
        tags: &app.0.tags,
        secret: app.0.secret.as_deref(),
    })?;
    if cx.commit(plan).await? {
        Ok(json_output(&client_response(&app)))
    } else {
        Err(too_many_writers())
    }
}

pub(crate) async fn describe(cx: &Context, _: &str, members: InputMembers) -> HandlerResult {
    let home = PoolContext::from_account(cx, text(&members.named, "UserPoolId")).await?;
    let app = home.client(text(&members.named, "ClientId")).await?;
    Ok(json_output(&client_response(&app)))
}

pub(crate) async fn update(cx: &Context, _: &str, members: InputMembers) -> HandlerResult {
    let home = PoolContext::from_account(cx, text(&members.named, "UserPoolId")).await?;
    let id = text(&members.named, "ClientId").to_owned();
    let now_ms = home.now_ms();
    let change = |found: &mut StoredDocument<Client>| {
        let name = found.value.settings.remove("ClientName");
        found.value.settings = settings(members.named.clone())?;
        let name = name.unwrap_or_default();
        found.value.settings.entry("ClientName").or_insert(name);
        found.value.modified_ms = now_ms;
        Ok(AppClient(found.clone()))
    };
    let changed = cx.update(&home.name(&id), change).await?;
    Ok(json_output(&client_response(
        &changed.ok_or_else(|| no_client(&id))?,
    )))
}

pub(crate) async fn delete_user_pool_client(
    cx: &Context,
    input: DeleteUserPoolClientRequest,
) -> Result<(), Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    transact!(cx, |plan| {
        plan.delete(&home.client(&input.client_id).await?.0);
    })
}

pub(crate) async fn list_user_pool_clients(
    cx: &Context,
    input: ListUserPoolClientsRequest,
) -> Result<ListUserPoolClientsResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let take = |found: StoredDocument<Client>| {
        let app = AppClient(found);
        Some(UserPoolClientDescription {
            client_id: Some(app.id().to_owned()),
            user_pool_id: Some(input.user_pool_id.clone()),
            client_name: Some(text(app.settings(), "ClientName").to_owned()),
        })
    };
    let after = after(input.next_token.as_deref())?;
    let limit = limit(input.max_results);
    let (clients, next_token) = cx.list(&home.name(""), after, limit, take).await?;
    Ok(ListUserPoolClientsResponse {
        user_pool_clients: Some(clients),
        next_token,
    })
}
