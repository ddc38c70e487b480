//! Connections: how calls to API destinations authenticate. The credentials are stored in a Secrets
//! Manager secret, as on AWS.

use std::time::Duration;

use hearth_kit::deliveries::{Delivery, DeliveryOutcome};
use hearth_kit::requests::{CreateSecret, DeleteSecret, GetSecretValue, PutSecretValue};
use hearth_kit::timers::{Timer, TimerMessage, TimerSource};
use hearth_kit::{CallError, Context, Error, NewDocument, StoredDocument, timestamp, transact};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::deliver::{EventDelivery, details};
use crate::documents::Connection;
use crate::model::{
    Connection as Listed, ConnectionApiKeyAuthResponseParameters, ConnectionAuthResponseParameters,
    ConnectionBasicAuthResponseParameters, ConnectionHttpParameters,
    ConnectionOAuthClientResponseParameters, ConnectionOAuthResponseParameters,
    CreateConnectionRequest, CreateConnectionResponse, DeauthorizeConnectionRequest,
    DeauthorizeConnectionResponse, DeleteConnectionRequest, DeleteConnectionResponse,
    DescribeConnectionRequest, DescribeConnectionResponse, ListConnectionsRequest,
    ListConnectionsResponse, UpdateConnectionRequest, UpdateConnectionResponse, codes,
};
use crate::{MODEL, after, http, keys, limit, not_found, taken, validation};

/// The maximum number of connections per account: "Connections: 3,000".
const CONNECTIONS_MAX: u32 = 3_000;
/// The delay before a connection's first OAuth token is requested, and between the attempts to get
/// it.
const AUTHORIZING: Duration = Duration::from_secs(2);
/// The maximum number of attempts to get a connection's first OAuth token.
const ATTEMPTS: u32 = 5;

/// The members of a connection's authorization parameters whose values are secret.
const SECRETS: [&str; 3] = ["Password", "ApiKeyValue", "ClientSecret"];

/// The content of a connection's secret.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConnectionCredentials {
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) api_key_name: Option<String>,
    pub(crate) api_key_value: Option<String>,
    pub(crate) client_id: Option<String>,
    pub(crate) client_secret: Option<String>,
    pub(crate) authorization_endpoint: Option<String>,
    pub(crate) http_method: Option<String>,
    pub(crate) oauth_http_parameters: Option<HttpParams>,
    pub(crate) invocation_http_parameters: Option<HttpParams>,
}

/// The HTTP parameters that a connection adds to its requests.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HttpParams {
    pub(crate) header_parameters: Option<Vec<HttpParam>>,
    pub(crate) query_string_parameters: Option<Vec<HttpParam>>,
    pub(crate) body_parameters: Option<Vec<HttpParam>>,
}

/// One HTTP parameter that a connection adds to its requests.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HttpParam {
    pub(crate) key: Option<String>,
    pub(crate) value: Option<String>,
}

/// Returns the context in which EventBridge manages the secrets of connections.
fn secrets(cx: &Context) -> Context {
    let secret_pattern = cx.arn("secretsmanager", "secret:events!connection/*");
    cx.service_linked(crate::PRINCIPAL, &["secretsmanager:*"], &secret_pattern)
}

/// Reads the credentials of a connection.
pub(crate) async fn credentials(
    cx: &Context,
    connection: &Connection,
) -> Result<ConnectionCredentials, CallError> {
    let request = GetSecretValue::current(&connection.secret_arn);
    let text = secrets(cx).send(&request).await?.secret_string;
    let unreadable = |_| CallError::new("InvalidSecret", "The secret cannot be read.", 400);
    hearth_core::json::from_str(&text.unwrap_or_default()).map_err(unreadable)
}

/// Converts a request's authorization parameters to the content of the connection's secret: a
/// single JSON object with lowercase names.
fn secret(parameters: &Value) -> Value {
    let mut all = Map::new();
    for (name, value) in parameters.as_object().into_iter().flatten() {
        match (name.as_str(), to_snake_case(value)) {
            ("InvocationHttpParameters", value) => {
                all.insert("invocation_http_parameters".to_owned(), value);
            }
            (_, Value::Object(fields)) => all.extend(fields),
            _ => {}
        }
    }
    if let Some(Value::Object(client)) = all.remove("client_parameters") {
        all.extend(client);
    }
    Value::Object(all)
}

/// Writes the names of fields in lower case with underscores.
fn to_snake_case(value: &Value) -> Value {
    let name = |name: &String| {
        let plain = name.replace("OAuth", "Oauth").replace("ID", "Id");
        let mut lower = String::new();
        for (position, character) in plain.char_indices() {
            if character.is_ascii_uppercase() && position > 0 {
                lower.push('_');
            }
            lower.push(character.to_ascii_lowercase());
        }
        lower
    };
    match value {
        Value::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(key, value)| (name(key), to_snake_case(value)));
            Value::Object(fields.collect())
        }
        Value::Array(values) => values.iter().map(to_snake_case).collect(),
        value => value.clone(),
    }
}

/// Returns parameters without their secrets.
fn without_secrets(parameters: &Value) -> Value {
    match parameters {
        Value::Object(fields) => {
            let hides_value = fields.get("IsValueSecret") == Some(&Value::Bool(true));
            let is_secret = |name: &str| SECRETS.contains(&name) || hides_value && name == "Value";
            let open = fields.iter().filter(|(name, _)| !is_secret(name));
            let open = open.map(|(name, value)| (name.clone(), without_secrets(value)));
            Value::Object(open.collect())
        }
        Value::Array(values) => values.iter().map(without_secrets).collect(),
        value => value.clone(),
    }
}

/// Checks that the parameters match the authorization type.
fn check(kind: &str, parameters: &Value) -> Result<(), Error> {
    let needed = match kind {
        "BASIC" => "BasicAuthParameters",
        "API_KEY" => "ApiKeyAuthParameters",
        _ => "OAuthParameters",
    };
    if !parameters["ConnectivityParameters"].is_null() {
        return Err(validation(
            "Hearth does not support private connections through VPC Lattice.",
        ));
    }
    if parameters[needed].is_null() {
        Err(validation(format!(
            "Authorization parameters {needed} are required for the authorization type {kind}."
        )))
    } else {
        Ok(())
    }
}

fn arn(cx: &Context, found: &StoredDocument<Connection>) -> String {
    arn_of(cx, &found.name, &found.value.id)
}

fn arn_of(cx: &Context, name: &str, id: &str) -> String {
    cx.arn("events", &format!("connection/{name}/{id}"))
}

fn missing(operation: &str, name: &str) -> Error {
    not_found(format!(
        "Failed to {operation} the connection(s). Connection '{name}' does not exist."
    ))
}

/// Returns the initial state of a connection. A connection that uses OAuth is not authorized until
/// it has obtained a token.
fn state(kind: &str) -> &'static str {
    match kind {
        "OAUTH_CLIENT_CREDENTIALS" => "AUTHORIZING",
        _ => "AUTHORIZED",
    }
}

/// Creates a connection. `parameters` are the members as they were sent.
pub(crate) async fn create(
    cx: &Context,
    input: CreateConnectionRequest,
    parameters: Value,
) -> Result<CreateConnectionResponse, Error> {
    let (name, kind) = (input.name, input.authorization_type);
    check(&kind, &parameters)?;
    keys::check_connection(cx, input.kms_key_identifier.as_deref())?;
    if cx.get::<Connection>(&name).await?.is_some() {
        return Err(taken(format!("Connection {name} already exists.")));
    }
    let secret_name = format!("events!connection/{name}/{}", cx.uuid());
    let request = CreateSecret {
        name: &secret_name,
        secret_string: &secret(&parameters).to_string(),
        client_request_token: &cx.uuid(),
    };
    let secret = secrets(cx).send(&request).await.map_err(passed_on)?;
    let now = cx.platform.unix_ms();
    let connection = Connection {
        id: cx.uuid(),
        description: input.description,
        key_id: input.kms_key_identifier,
        state: state(&kind).to_owned(),
        kind,
        shown: without_secrets(&parameters),
        secret_arn: secret.arn,
        created_ms: now,
        modified_ms: now,
        authorized_ms: Some(now),
    };
    let mut plan = cx.plan();
    let full = Error::new(
        codes::LIMIT_EXCEEDED,
        "The account has too many connections.",
    );
    plan.require_fewer_than::<Connection>("", CONNECTIONS_MAX, full);
    plan.create(NewDocument::new(&name, &connection))?;
    let committed = cx.commit(plan).await;
    if !matches!(committed, Ok(true)) {
        delete_connection_secret(cx, &connection).await;
        committed?;
        return Err(taken(format!("Connection {name} already exists.")));
    }
    cx.set_timers(&name, &connection).await?;
    Ok(CreateConnectionResponse {
        connection_arn: Some(arn_of(cx, &name, &connection.id)),
        connection_state: Some(connection.state),
        creation_time: Some(timestamp(now)),
        last_modified_time: Some(timestamp(now)),
    })
}

fn passed_on(failure: CallError) -> Error {
    Error::new(
        codes::INTERNAL,
        format!("The connection's secret cannot be stored. {failure}"),
    )
}

/// Deletes the secret of a connection. If that fails, the secret is left orphaned.
async fn delete_connection_secret(cx: &Context, connection: &Connection) {
    let request = DeleteSecret {
        secret_id: &connection.secret_arn,
        force_delete_without_recovery: true,
    };
    if let Err(error) = secrets(cx).send(&request).await
        && !error.is_not_found()
    {
        tracing::warn!(secret = %connection.secret_arn, %error, "a secret was not deleted");
    }
}

/// The timer of a connection is the request for an OAuth client's first token.
impl TimerSource for Connection {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        if self.state != "AUTHORIZING" {
            return Ok(Vec::new());
        }
        let (to, connection) = (format!("connection/{name}"), name.to_owned());
        let delay_ms = u64::try_from(AUTHORIZING.as_millis()).unwrap_or(0);
        Ok(vec![Timer {
            id: cx.timer_id(&format!("{to}/{}/{}", self.id, self.modified_ms)),
            at_ms: self.modified_ms + delay_ms,
            message: TimerMessage::Delivery(Delivery {
                service: MODEL.client,
                to,
                details: details(&EventDelivery::Authorization { connection })?,
                payload: Default::default(),
            }),
        }])
    }
}

/// Requests the first token of a connection, and records the result.
pub(crate) async fn attempt(cx: &Context, name: &str, number: u32) -> DeliveryOutcome {
    let found = match cx.get::<Connection>(name).await {
        Ok(Some(found)) => found,
        Ok(None) => return DeliveryOutcome::Done,
        Err(error) => return DeliveryOutcome::interrupted(AUTHORIZING, error),
    };
    let token = async { http::token(cx, &credentials(cx, &found.value).await?).await };
    let state = match token.await {
        Ok(_) => "AUTHORIZED",
        Err(failure) if failure.is_retryable() && number < ATTEMPTS => {
            return DeliveryOutcome::Retry {
                after: AUTHORIZING,
                reason: failure.to_string(),
            };
        }
        Err(failure) => {
            tracing::info!(name, code = %failure.code, "a connection got no OAuth token");
            "DEAUTHORIZED"
        }
    };
    let now = cx.platform.unix_ms();
    let noted = cx.update(name, |found: &mut StoredDocument<Connection>| {
        found.value.state = state.to_owned();
        found.value.authorized_ms = (state == "AUTHORIZED").then_some(now);
        Ok(())
    });
    match noted.await {
        Ok(_) => DeliveryOutcome::Done,
        Err(error) => DeliveryOutcome::interrupted(AUTHORIZING, error),
    }
}

pub(crate) async fn update(
    cx: &Context,
    input: UpdateConnectionRequest,
    parameters: Value,
) -> Result<UpdateConnectionResponse, Error> {
    keys::check_connection(cx, input.kms_key_identifier.as_deref())?;
    let name = input.name.clone();
    let now = cx.platform.unix_ms();
    let found = transact!(cx, |plan| {
        let found = cx.get::<Connection>(&name).await?;
        let mut found = found.ok_or_else(|| missing("update", &name))?;
        let connection = &mut found.value;
        connection.kind = input
            .authorization_type
            .clone()
            .unwrap_or_else(|| connection.kind.clone());
        if !parameters.is_null() {
            check(&connection.kind, &parameters)?;
            let request = PutSecretValue {
                secret_id: &connection.secret_arn,
                secret_string: &secret(&parameters).to_string(),
                client_request_token: &cx.uuid(),
            };
            secrets(cx).send(&request).await.map_err(passed_on)?;
            connection.shown = without_secrets(&parameters);
            connection.state = state(&connection.kind).to_owned();
            connection.authorized_ms = Some(now);
        }
        connection.description = input
            .description
            .clone()
            .or_else(|| connection.description.take());
        if let Some(key) = &input.kms_key_identifier {
            connection.key_id = Some(key.clone()).filter(|key| !key.is_empty());
        }
        connection.modified_ms = now;
        plan.replace(&found)?;
        found
    })?;
    cx.set_timers(&name, &found.value).await?;
    Ok(UpdateConnectionResponse {
        connection_arn: Some(arn(cx, &found)),
        connection_state: Some(found.value.state),
        creation_time: Some(timestamp(found.value.created_ms)),
        last_modified_time: Some(timestamp(now)),
        last_authorized_time: found.value.authorized_ms.map(timestamp),
    })
}

pub(crate) async fn describe_connection(
    cx: &Context,
    input: DescribeConnectionRequest,
) -> Result<DescribeConnectionResponse, Error> {
    let name = input.name;
    let found = cx.get::<Connection>(&name).await?;
    let found = found.ok_or_else(|| missing("describe", &name))?;
    let connection_arn = Some(arn(cx, &found));
    let connection = found.value;
    Ok(DescribeConnectionResponse {
        connection_arn,
        name: Some(name),
        description: connection.description,
        connection_state: Some(connection.state),
        authorization_type: Some(connection.kind),
        secret_arn: Some(connection.secret_arn),
        kms_key_identifier: connection.key_id,
        auth_parameters: Some(auth_response(&connection.shown)),
        creation_time: Some(timestamp(connection.created_ms)),
        last_modified_time: Some(timestamp(connection.modified_ms)),
        last_authorized_time: connection.authorized_ms.map(timestamp),
        ..DescribeConnectionResponse::default()
    })
}

fn auth_response(shown: &Value) -> ConnectionAuthResponseParameters {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    // Harmless: absent parameters are null, and the others were stored from this type.
    let http = |value: &Value| {
        hearth_aws_protocol::from_member::<ConnectionHttpParameters>(value.clone()).ok()
    };
    let basic = &shown["BasicAuthParameters"];
    let key = &shown["ApiKeyAuthParameters"];
    let oauth = &shown["OAuthParameters"];
    let oauth = oauth
        .is_object()
        .then(|| ConnectionOAuthResponseParameters {
            client_parameters: Some(ConnectionOAuthClientResponseParameters {
                client_id: text(&oauth["ClientParameters"]["ClientID"]),
            }),
            authorization_endpoint: text(&oauth["AuthorizationEndpoint"]),
            http_method: text(&oauth["HttpMethod"]),
            o_auth_http_parameters: http(&oauth["OAuthHttpParameters"]),
        });
    ConnectionAuthResponseParameters {
        basic_auth_parameters: basic
            .is_object()
            .then(|| ConnectionBasicAuthResponseParameters {
                username: text(&basic["Username"]),
            }),
        api_key_auth_parameters: key
            .is_object()
            .then(|| ConnectionApiKeyAuthResponseParameters {
                api_key_name: text(&key["ApiKeyName"]),
            }),
        o_auth_parameters: oauth,
        invocation_http_parameters: http(&shown["InvocationHttpParameters"]),
        ..ConnectionAuthResponseParameters::default()
    }
}

pub(crate) async fn list_connections(
    cx: &Context,
    input: ListConnectionsRequest,
) -> Result<ListConnectionsResponse, Error> {
    let state = input.connection_state;
    let take = |found: StoredDocument<Connection>| {
        let connection_arn = Some(arn(cx, &found));
        let connection = found.value;
        let is_selected = state
            .as_ref()
            .is_none_or(|state| *state == connection.state);
        is_selected.then_some(Listed {
            connection_arn,
            name: Some(found.name),
            connection_state: Some(connection.state),
            state_reason: None,
            authorization_type: Some(connection.kind),
            creation_time: Some(timestamp(connection.created_ms)),
            last_modified_time: Some(timestamp(connection.modified_ms)),
            last_authorized_time: connection.authorized_ms.map(timestamp),
        })
    };
    let prefix = input.name_prefix.unwrap_or_default();
    let (after, limit) = (after(input.next_token.as_deref())?, limit(input.limit));
    let (connections, next_token) = cx.list(&prefix, after, limit, take).await?;
    Ok(ListConnectionsResponse {
        connections: Some(connections),
        next_token,
    })
}

pub(crate) async fn delete_connection(
    cx: &Context,
    input: DeleteConnectionRequest,
) -> Result<DeleteConnectionResponse, Error> {
    let name = input.name;
    let found = cx.delete::<Connection>(&name).await?;
    let found = found.ok_or_else(|| missing("delete", &name))?;
    delete_connection_secret(cx, &found.value).await;
    Ok(DeleteConnectionResponse {
        connection_arn: Some(arn(cx, &found)),
        connection_state: Some("DELETING".to_owned()),
        creation_time: Some(timestamp(found.value.created_ms)),
        last_modified_time: Some(timestamp(found.value.modified_ms)),
        last_authorized_time: found.value.authorized_ms.map(timestamp),
    })
}

/// Removes the credentials from a connection.
pub(crate) async fn deauthorize_connection(
    cx: &Context,
    input: DeauthorizeConnectionRequest,
) -> Result<DeauthorizeConnectionResponse, Error> {
    let name = input.name;
    let changed = cx.update(&name, |found: &mut StoredDocument<Connection>| {
        found.value.state = "DEAUTHORIZED".to_owned();
        found.value.authorized_ms = None;
        found.value.modified_ms = cx.platform.unix_ms();
        Ok(found.value.clone())
    });
    let connection = changed
        .await?
        .ok_or_else(|| missing("deauthorize", &name))?;
    delete_connection_secret(cx, &connection).await;
    Ok(DeauthorizeConnectionResponse {
        connection_arn: Some(arn_of(cx, &name, &connection.id)),
        connection_state: Some("DEAUTHORIZING".to_owned()),
        creation_time: Some(timestamp(connection.created_ms)),
        last_modified_time: Some(timestamp(connection.modified_ms)),
        last_authorized_time: None,
    })
}
