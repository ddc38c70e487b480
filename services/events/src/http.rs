//! Delivery of events over HTTP, to API destinations and API Gateway APIs. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-api-destinations.html>.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_core::Arn;
use hearth_kit::{CallError, Context};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Request, Response};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::connections::{self, ConnectionCredentials, HttpParam};
use crate::documents::{Connection, Destination};
use crate::model::HttpParameters;
use crate::paths;
use crate::tokens::{self, Token};

/// The most bytes that the HTTP parameters of one request take from an event. Web servers accept
/// less in a request's head.
pub(crate) const SELECTED_MAX_BYTES: usize = 64 << 10;
/// The most JSON paths in the HTTP parameters of one request. Each may scan the whole event.
const PATHS_MAX: usize = 100;

impl HttpParameters {
    /// Returns the parameters with their JSON paths replaced by values from the event. `None`: there
    /// are more than 100 paths, or they select more than 64 KiB.
    pub fn resolve_paths(&self, event: &str) -> Option<Self> {
        let mut resolved = self.clone();
        let maps = [
            &mut resolved.header_parameters,
            &mut resolved.query_string_parameters,
        ];
        let named = maps.into_iter().flatten().flat_map(BTreeMap::values_mut);
        let values = named.chain(resolved.path_parameter_values.iter_mut().flatten());

        let mut selected_bytes = 0;
        for (index, value) in values.filter(|value| value.starts_with("$.")).enumerate() {
            *value = paths::text(event, value).unwrap_or_default();
            selected_bytes += value.len();
            if index >= PATHS_MAX || selected_bytes > SELECTED_MAX_BYTES {
                return None;
            }
        }
        Some(resolved)
    }
}

/// An HTTP request under construction.
struct RequestDraft {
    url: String,
    headers: Vec<(String, String)>,
    query: Vec<(String, String)>,
}

impl RequestDraft {
    /// Starts a request with the HTTP parameters of a target. The target's path parameter values
    /// replace the `*` wildcards in the URL.
    fn new(url: &str, parameters: Option<&HttpParameters>) -> Self {
        let parameters = parameters.cloned().unwrap_or_default();
        let mut values = parameters.path_parameter_values.into_iter().flatten();
        let mut parts = url.split('*');
        let mut url = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            match values.next() {
                Some(value) => url.push_str(&encode(&value)),
                None => url.push('*'),
            }
            url.push_str(part);
        }
        Self {
            url,
            headers: parameters.header_parameters.into_iter().flatten().collect(),
            query: parameters
                .query_string_parameters
                .into_iter()
                .flatten()
                .collect(),
        }
    }

    fn finish(self, method: &str, body: String) -> Result<Request<Bytes>, CallError> {
        let query = self.query.iter();
        let query = query.map(|(name, value)| format!("{}={}", encode(name), encode(value)));
        let query = query.collect::<Vec<_>>().join("&");
        let mark = match (query.is_empty(), self.url.contains('?')) {
            (true, _) => "",
            (false, true) => "&",
            (false, false) => "?",
        };
        let request = Request::builder().method(method);
        let mut request = request.uri(format!("{}{mark}{query}", self.url));
        for (name, value) in &self.headers {
            request = request.header(name, value.as_bytes());
        }
        let request = request.body(Bytes::from(body));
        request.map_err(|error| CallError::new("SDK_CLIENT_ERROR", error.to_string(), 400))
    }
}

/// Percent-encodes a string for a URL.
fn encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                encoded.push(char::from(byte));
            }
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
}

/// Sends an event to an API destination, and returns the response. `cx` must act as the target's
/// IAM role.
///
/// # Errors
/// The role may not use the destination, the destination does not exist, or it does not accept the
/// event.
pub async fn send(
    cx: &Context,
    parameters: Option<&HttpParameters>,
    arn: &str,
    input: &str,
) -> Result<Response<Bytes>, CallError> {
    let name = Arn::parts(arn)
        .resource
        .split('/')
        .nth(1)
        .unwrap_or_default();
    let destination = cx.get::<Destination>(name).await?;
    let destination = destination.ok_or_else(|| missing("API destination"))?.value;
    // Rebuild the ARN from the stored destination, because the id in the target's ARN may differ
    // from the id of the destination that has this name.
    let own = cx.arn(
        "events",
        &format!("api-destination/{name}/{}", destination.id),
    );
    cx.permissions.check("events:InvokeApiDestination", &own)?;
    let connection = ConnectionParameters::read(cx, &destination.connection_arn).await?;
    let mut draft = RequestDraft::new(&destination.endpoint, parameters);
    let agent = "Amazon/EventBridge/ApiDestinations";
    draft
        .headers
        .push((USER_AGENT.to_string(), agent.to_owned()));
    let json = "application/json; charset=utf-8";
    let has_type = draft
        .headers
        .iter()
        .any(|(name, _)| name.eq_ignore_ascii_case("content-type"));
    if !has_type {
        draft
            .headers
            .push((CONTENT_TYPE.to_string(), json.to_owned()));
    }
    draft.headers.extend(connection.headers.iter().cloned());
    draft.query.extend(connection.query.iter().cloned());
    let body = with_fields(input, connection.body.clone());
    let response = cx
        .platform
        .fetch(cx, draft.finish(&destination.method, body)?)
        .await?;
    connection.observe(cx, &response);
    check(&response)?;
    Ok(response)
}

fn missing(kind: &str) -> CallError {
    let text = format!("The {kind} does not exist.");
    CallError::new("ResourceNotFoundException", text, 404)
}

/// The names and values that a connection adds to each request. They contain its secrets.
#[derive(derive_more::Debug)]
#[debug("ConnectionParameters {{ .. }}")]
pub struct ConnectionParameters {
    /// The ARN of the connection.
    pub arn: String,
    /// The ARN of the secret that holds the connection's credentials.
    pub secret_arn: String,
    pub headers: Vec<(String, String)>,
    pub query: Vec<(String, String)>,
    pub body: Vec<(String, String)>,
    credentials: ConnectionCredentials,
}

impl ConnectionParameters {
    /// Reads the account's connection with the name in `arn`. It checks no permissions.
    ///
    /// # Errors
    /// The connection does not exist, or its authorization server issues no token.
    pub async fn read(cx: &Context, arn: &str) -> Result<Self, CallError> {
        let name = arn.rsplit('/').nth(1).unwrap_or_default();
        let connection = cx.get::<Connection>(name).await?;
        let connection = connection.ok_or_else(|| missing("connection"))?.value;
        let credentials = connections::credentials(cx, &connection).await?;
        let extra = credentials.invocation_http_parameters.clone();
        let extra = extra.unwrap_or_default();
        let mut headers = Vec::from_iter(authorization(cx, &credentials).await?);
        headers.extend(pairs(extra.header_parameters));
        Ok(Self {
            arn: cx.arn("events", &format!("connection/{name}/{}", connection.id)),
            secret_arn: connection.secret_arn,
            headers,
            query: pairs(extra.query_string_parameters),
            body: pairs(extra.body_parameters),
            credentials,
        })
    }

    /// Discards the cached access token if a server has rejected it.
    pub fn observe(&self, cx: &Context, response: &Response<Bytes>) {
        if matches!(response.status().as_u16(), 401 | 407) {
            tokens::forget(cx, &self.credentials);
        }
    }
}

/// Returns the authentication header.
async fn authorization(
    cx: &Context,
    credentials: &ConnectionCredentials,
) -> Result<Option<(String, String)>, CallError> {
    if let Some(user) = &credentials.username {
        let password = credentials.password.as_deref().unwrap_or_default();
        let value = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        return Ok(Some((AUTHORIZATION.to_string(), value)));
    }
    if let Some(name) = &credentials.api_key_name {
        let value = credentials.api_key_value.clone().unwrap_or_default();
        return Ok(Some((name.clone(), value)));
    }
    match credentials.client_id {
        Some(_) => {
            let value = format!("Bearer {}", tokens::get(cx, credentials).await?);
            Ok(Some((AUTHORIZATION.to_string(), value)))
        }
        None => Ok(None),
    }
}

/// Gets a token from the authorization server of a connection (RFC 6749, section 4.4).
pub(crate) async fn token(
    cx: &Context,
    credentials: &ConnectionCredentials,
) -> Result<Token, CallError> {
    let endpoint = credentials
        .authorization_endpoint
        .as_deref()
        .unwrap_or_default();
    let extra = credentials
        .oauth_http_parameters
        .clone()
        .unwrap_or_default();
    let mut draft = RequestDraft::new(endpoint, None);
    let form = "application/x-www-form-urlencoded; charset=utf-8";
    draft
        .headers
        .push((CONTENT_TYPE.to_string(), form.to_owned()));
    draft.headers.extend(pairs(extra.header_parameters));
    draft.query.extend(pairs(extra.query_string_parameters));
    let own = [
        ("grant_type", Some("client_credentials")),
        ("client_id", credentials.client_id.as_deref()),
        ("client_secret", credentials.client_secret.as_deref()),
    ];
    let own = own.map(|(name, value)| (name.to_owned(), value.unwrap_or_default().to_owned()));
    let fields = own.into_iter().chain(pairs(extra.body_parameters));
    let fields = fields.map(|(name, value)| format!("{}={}", encode(&name), encode(&value)));
    let body = fields.collect::<Vec<_>>().join("&");
    let method = credentials.http_method.as_deref().unwrap_or("POST");
    let method = method.to_ascii_uppercase();
    let response = cx.platform.fetch(cx, draft.finish(&method, body)?).await?;
    check(&response)?;
    // Harmless: a response that is not JSON has no token, which is an error below.
    let reply: Value = hearth_core::json::from_slice(response.body()).unwrap_or(Value::Null);
    let missing = || CallError::new("Unauthorized", "The server sent no access token.", 400);
    Ok(Token {
        text: reply["access_token"]
            .as_str()
            .ok_or_else(missing)?
            .to_owned(),
        valid_s: reply["expires_in"].as_u64(),
    })
}

fn pairs(parameters: Option<Vec<HttpParam>>) -> Vec<(String, String)> {
    let all = parameters.into_iter().flatten();
    all.map(|one| (one.key.unwrap_or_default(), one.value.unwrap_or_default()))
        .collect()
}

/// Adds fields to an input that is an object.
fn with_fields(input: &str, fields: Vec<(String, String)>) -> String {
    // Harmless: any other input is sent unchanged, because it cannot have fields.
    let Ok(mut all) = serde_json::from_str::<BTreeMap<String, Box<RawValue>>>(input) else {
        return input.to_owned();
    };
    if fields.is_empty() {
        return input.to_owned();
    }
    for (name, value) in fields {
        all.insert(name, to_raw_value(&value).expect("a string is JSON"));
    }
    serde_json::to_string(&all).expect("all keys of this JSON are strings")
}

/// Checks the status of a response. "EventBridge retries requests with the status codes 401, 407,
/// 409, 429 and 5xx."
fn check(response: &Response<Bytes>) -> Result<(), CallError> {
    let status = response.status();
    let code = match status.as_u16() {
        200..=299 => return Ok(()),
        401 | 407 | 409 | 429 => 503,
        other => other,
    };
    Err(CallError::new(
        "SDK_CLIENT_ERROR",
        format!("The server responded with {status}."),
        code,
    ))
}

/// Sends an event to an API Gateway API, and returns the response. `resource` is
/// `ID/STAGE/METHOD/PATH`.
///
/// # Errors
/// The API does not accept the event.
pub async fn invoke(
    cx: &Context,
    parameters: Option<&HttpParameters>,
    resource: &str,
    input: &str,
) -> Result<Response<Bytes>, CallError> {
    let mut parts = resource.splitn(4, '/');
    let mut part = || parts.next().unwrap_or_default();
    let (id, stage, method, path) = (part(), part(), part(), part());
    let mut draft = RequestDraft::new(&format!("/{stage}/{path}"), parameters);
    let host = format!("{id}.execute-api.{}.amazonaws.com", cx.region);
    draft.headers.push((HOST.to_string(), host));
    draft
        .headers
        .push((CONTENT_TYPE.to_string(), "application/json".to_owned()));
    let method = if method == "*" { "POST" } else { method };
    let request = draft.finish(method, input.to_owned())?;
    let response = cx
        .platform
        .relay(cx, &cx.platform.address(), request)
        .await?;
    check(&response)?;
    Ok(response)
}
