//! HTTP tasks, and tasks that call an API of API Gateway. Sources:
//! <https://docs.aws.amazon.com/step-functions/latest/dg/call-https-apis.html>,
//! <https://docs.aws.amazon.com/step-functions/latest/dg/connect-api-gateway.html>.

use bytes::Bytes;
use hearth_events::ConnectionParameters;
use hearth_kit::{AccessQuery, CallError, Context, Reservation};
use http::{HeaderMap, Request, Response, Uri};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};

use super::endpoint::Endpoint;
use crate::calls::CallScope;
use crate::language::data::{
    DATA_LIMIT_EXCEEDED, Failure, PAYLOAD_MAX_BYTES, Payload, RUNTIME, TASK_FAILED, as_text,
};
use crate::memory;
use crate::model::{InspectionDataRequest, InspectionDataResponse};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// The characters that no URL can have. A task's own escapes are kept.
const INVALID_IN_URL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
const METHODS: [&str; 7] = ["DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"];
/// The headers that a definition may not set, and the starts of such headers.
const RESERVED_HEADERS: [&str; 11] = [
    "authorization",
    "connection",
    "content-length",
    "expect",
    "host",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "via",
];
const RESERVED_PREFIXES: [&str; 3] = ["x-amz-", "x-amzn-", "x-forwarded-"];
const HTTP_FIELDS: [&str; 8] = [
    "ApiEndpoint",
    "Authentication",
    "Headers",
    "InvocationConfig",
    "Method",
    "QueryParameters",
    "RequestBody",
    "Transform",
];
const API_FIELDS: [&str; 9] = [
    "AllowNullValues",
    "ApiEndpoint",
    "AuthType",
    "Headers",
    "Method",
    "Path",
    "QueryParameters",
    "RequestBody",
    "Stage",
];

/// The maximum size of the headers, the query and the form, in which each value has a copy of its name.
/// The limit is Hearth's own.
const FIELDS_MAX_BYTES: usize = 1 << 20;
/// The size of a field without its name and its value.
const FIELD_BYTES: usize = 16;
/// The memory of a request for each byte of its fields: their copies, with and without escapes.
const FIELD_COPIES: usize = 16;

type Pairs = Vec<(String, String)>;

/// The request and the response of an HTTP task, for `TestState`.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    /// Whether the request may show what its connection adds.
    pub(crate) reveals_secrets: bool,
    pub(crate) request: Option<InspectionDataRequest>,
    pub(crate) response: Option<InspectionDataResponse>,
}

pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

fn invalid(cause: impl Into<String>) -> Failure {
    Failure::new(RUNTIME, cause)
}

/// The parts of a request that both kinds of tasks have.
#[derive(Clone)]
struct Draft {
    method: String,
    url: String,
    headers: Pairs,
    query: Pairs,
    body: Value,
}

/// Returns the names and values of an object, in which an array stands for several values.
fn pairs(object: &Value) -> Pairs {
    let members = object.as_object().into_iter().flatten();
    let each = members.flat_map(|(name, value)| {
        value
            .as_array()
            .map_or_else(|| std::slice::from_ref(value), Vec::as_slice)
            .iter()
            .map(move |one| (name.clone(), as_text(one)))
    });
    each.collect()
}

/// Returns the size of the fields that [`pairs`] or [`flatten`] makes of a value, at most.
fn fields_bytes(name_bytes: usize, value: &Value) -> usize {
    // An index or a name is in brackets.
    let inner = |key_bytes: usize, inner| fields_bytes(name_bytes + key_bytes + 2, inner);
    name_bytes
        + FIELD_BYTES
        + match value {
            Value::Object(members) => members
                .iter()
                .map(|(key, member)| inner(key.len(), member))
                .sum(),
            Value::Array(items) => items.iter().map(|item| inner(0, item)).sum(),
            Value::String(text) => text.len(),
            _ => 0,
        }
}

/// Checks the size of a request's fields before they are created, and reserves their memory.
fn reserve_fields(cx: &Context, input: &Value) -> Result<Reservation, Failure> {
    let is_form = input["Transform"]["RequestBodyEncoding"] == "URL_ENCODED";
    let names = ["Headers", "QueryParameters"]
        .into_iter()
        .chain(is_form.then_some("RequestBody"));
    let bytes: usize = names.map(|name| fields_bytes(0, &input[name])).sum();
    if bytes > FIELDS_MAX_BYTES {
        let cause = format!(
            "The headers, the query and the form of the request exceed {FIELDS_MAX_BYTES} bytes."
        );
        return Err(Failure::new(DATA_LIMIT_EXCEEDED, cause));
    }
    memory::reserve(cx, FIELD_COPIES * bytes)
        .map_err(|error| Failure::new(TASK_FAILED, error.message()))
}

fn form(pairs: &Pairs) -> String {
    pairs
        .iter()
        .map(|(name, value)| format!("{}={}", encode(name), encode(value)))
        .collect::<Vec<_>>()
        .join("&")
}

/// Adds the fields of a form for a value, with `ArrayFormat` for its arrays.
fn flatten(name: &str, value: &Value, format: &str, fields: &mut Pairs) {
    match value {
        Value::Object(members) => members.iter().for_each(|(key, member)| {
            flatten(
                &if name.is_empty() {
                    key.clone()
                } else {
                    format!("{name}[{key}]")
                },
                member,
                format,
                fields,
            )
        }),
        Value::Array(items) if format == "COMMAS" => fields.push((
            name.to_owned(),
            items.iter().map(as_text).collect::<Vec<_>>().join(","),
        )),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                let suffix = match format {
                    "REPEAT" => String::new(),
                    "BRACKETS" => "[]".to_owned(),
                    _ => format!("[{index}]"),
                };
                flatten(&format!("{name}{suffix}"), item, format, fields);
            }
        }
        other => fields.push((name.to_owned(), as_text(other))),
    }
}

impl Draft {
    fn new(input: &Value, fields: &[&str]) -> Result<Self, Failure> {
        if let Some(name) = input
            .as_object()
            .into_iter()
            .flat_map(Map::keys)
            .find(|name| !fields.contains(&name.as_str()))
        {
            return Err(invalid(super::unsupported_field(name).message));
        }
        let method = input["Method"]
            .as_str()
            .filter(|method| METHODS.contains(method));
        let method = method
            .ok_or_else(|| invalid(format!("The field 'Method' must be one of {METHODS:?}.")))?;
        let url = input["ApiEndpoint"]
            .as_str()
            .ok_or_else(|| invalid("The field 'ApiEndpoint' is required but was missing"))?;
        let headers = pairs(&input["Headers"]);
        let is_reserved = |name: &String| {
            RESERVED_HEADERS.contains(&name.as_str())
                || RESERVED_PREFIXES
                    .iter()
                    .any(|prefix| name.starts_with(prefix))
        };
        if let Some(name) = headers
            .iter()
            .map(|(name, _)| name.to_ascii_lowercase())
            .find(is_reserved)
        {
            return Err(invalid(format!(
                "The 'Headers' field contains unsupported values: [{name}]"
            )));
        }
        let query = match &input["QueryParameters"] {
            Value::Null | Value::Object(_) => pairs(&input["QueryParameters"]),
            _ => return Err(invalid("The field 'QueryParameters' must be an object.")),
        };
        Ok(Self {
            method: method.to_owned(),
            url: url.to_owned(),
            headers,
            query,
            body: input["RequestBody"].clone(),
        })
    }

    /// Adds the values of a connection, which replace those of the task.
    fn with_connection(mut self, connection: &ConnectionParameters) -> Result<Self, Failure> {
        for (own, added) in [
            (&mut self.headers, &connection.headers),
            (&mut self.query, &connection.query),
        ] {
            own.retain(|(name, _)| {
                !added
                    .iter()
                    .any(|(other, _)| other.eq_ignore_ascii_case(name))
            });
            own.extend(added.iter().cloned());
        }
        if !(connection.body.is_empty() || self.body.is_null() || self.body.is_object()) {
            return Err(invalid(
                "The body parameters of the connection cannot be added to a RequestBody that is not an object.",
            ));
        }
        connection
            .body
            .iter()
            .for_each(|(name, value)| self.body[name] = value.as_str().into());
        Ok(self)
    }

    /// Builds the request. `transform` says how to encode the body.
    fn finish(self, transform: &Value) -> Result<Request<Bytes>, Failure> {
        let (body, content_type) = match &self.body {
            Value::Null => (String::new(), None),
            Value::Object(_) if transform["RequestBodyEncoding"] == "URL_ENCODED" => {
                let mut fields = Vec::new();
                flatten(
                    "",
                    &self.body,
                    transform["RequestEncodingOptions"]["ArrayFormat"]
                        .as_str()
                        .unwrap_or_default(),
                    &mut fields,
                );
                (form(&fields), Some("application/x-www-form-urlencoded"))
            }
            other => (as_text(other), Some("application/json; charset=UTF-8")),
        };
        let mark = if self.query.is_empty() {
            ""
        } else if self.url.contains('?') {
            "&"
        } else {
            "?"
        };
        let mut request = Request::builder().method(self.method.as_str()).uri(format!(
            "{}{mark}{}",
            self.url,
            form(&self.query)
        ));
        if let Some(content_type) = content_type.filter(|_| {
            !self
                .headers
                .iter()
                .any(|(name, _)| name.eq_ignore_ascii_case("content-type"))
        }) {
            request = request.header("content-type", content_type);
        }
        let request = self.headers.iter().fold(request, |request, (name, value)| {
            request.header(name, value.as_bytes())
        });
        request
            .extension(super::RESULT_PREFIX)
            .body(Bytes::from(body))
            .map_err(|error| invalid(format!("The request is not valid: {error}")))
    }
}

fn header_lists(headers: &HeaderMap) -> Value {
    let values = |name| {
        headers
            .get_all(name)
            .iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes()))
            .collect::<Value>()
    };
    headers
        .keys()
        .map(|name| (name.as_str(), values(name)))
        .collect()
}

/// Returns the result of a task. `error` names the failure for a status that is no success.
fn result(response: &Response<Bytes>, error: impl FnOnce(u16) -> String) -> Result<Value, Failure> {
    let (status, text) = (response.status(), String::from_utf8_lossy(response.body()));
    if !status.is_success() {
        return Err(Failure::new(error(status.as_u16()), text));
    }
    if text.len() > PAYLOAD_MAX_BYTES {
        return Err(Failure::data_limit("http"));
    }
    let parsed = Payload::from_text(&text)
        .map(|json| json.parse())
        .transpose()
        .map_err(|fault| fault.into_failure(""))?;
    let body = parsed.unwrap_or_else(|| text.into());
    Ok(
        json!({"Headers": header_lists(response.headers()), "ResponseBody": body, "StatusCode": status.as_u16(), "StatusText": status.canonical_reason()}),
    )
}

/// Returns the connection of an HTTP task, if the role may call the endpoint with it.
async fn authorize(
    cx: &Context,
    scope: &CallScope,
    input: &Value,
    endpoint: &Endpoint,
    method: &str,
) -> Result<ConnectionParameters, Failure> {
    let arn = [&input["InvocationConfig"], &input["Authentication"]]
        .into_iter()
        .find_map(|settings| settings["ConnectionArn"].as_str());
    let arn = arn.ok_or_else(|| {
        invalid("The field 'InvocationConfig.ConnectionArn' is required but was missing")
    })?;
    let context = &[
        ("states:httpendpoint", endpoint.as_str()),
        ("states:httpmethod", method),
    ];
    let allowed = cx.permissions.check_access(&AccessQuery {
        context,
        ..AccessQuery::new("states:InvokeHTTPEndpoint", &scope.workflow.arn)
    });
    allowed.map_err(|error| Failure::new("States.Http.AccessDenied", error.message()))?;
    let denied = |error: hearth_kit::Error| {
        Failure::new("Events.ConnectionResource.AccessDenied", error.message())
    };
    cx.permissions
        .check("events:RetrieveConnectionCredentials", arn)
        .map_err(denied)?;
    let failed = |failure: CallError| {
        let name = if failure.is_not_found() {
            "ResourceNotFound"
        } else {
            "InvalidConnectionState"
        };
        Failure::new(format!("Events.ConnectionResource.{name}"), failure.message)
    };
    let connection = ConnectionParameters::read(cx, arn).await.map_err(failed)?;
    if connection.arn != arn {
        return Err(failed(CallError::new(
            "NotFound",
            "The connection does not exist.",
            404,
        )));
    }
    cx.authorize(&AccessQuery::new(
        "secretsmanager:GetSecretValue",
        &connection.secret_arn,
    ))
    .await
    .map_err(denied)?;
    Ok(connection)
}

pub(super) async fn invoke(
    cx: &Context,
    scope: &CallScope,
    input: &Value,
) -> Result<Value, Failure> {
    let _memory = reserve_fields(cx, input)?;
    let mut draft = Draft::new(input, &HTTP_FIELDS)?;
    let endpoint = Endpoint::parse(&draft.url)
        .map_err(|problem| invalid(format!("The field 'ApiEndpoint' {problem}.")))?;
    let connection = authorize(cx, scope, input, &endpoint, &draft.method).await?;
    endpoint.as_str().clone_into(&mut draft.url);
    draft.headers.push((
        "user-agent".to_owned(),
        format!("Amazon|StepFunctions|HttpInvoke|{}", cx.region),
    ));
    let complete = draft.clone().with_connection(&connection)?;
    if let Some(exchange) = &scope.exchange {
        let mut exchange = exchange.lock();
        let shown = if exchange.reveals_secrets {
            complete.clone()
        } else {
            draft
        }
        .finish(&input["Transform"])?;
        exchange.request = Some(InspectionDataRequest {
            protocol: shown.uri().scheme_str().map(str::to_owned),
            method: Some(shown.method().to_string()),
            url: Some(shown.uri().to_string()),
            headers: Some(header_lists(shown.headers()).to_string()),
            body: Some(String::from_utf8_lossy(shown.body()).into_owned()),
        });
    }
    let response = cx
        .platform
        .fetch(cx, complete.finish(&input["Transform"])?)
        .await;
    // The message is left out, because it may quote a URL with the connection's secrets.
    let response = response.map_err(|failure| {
        Failure::new(
            "States.Http.Socket",
            format!("The request to the endpoint failed: {}", failure.code),
        )
    })?;
    connection.observe(cx, &response);
    if let Some(exchange) = &scope.exchange {
        exchange.lock().response = Some(InspectionDataResponse {
            protocol: Some("HTTP/1.1".to_owned()),
            status_code: Some(response.status().as_str().to_owned()),
            status_message: response.status().canonical_reason().map(str::to_owned),
            headers: Some(header_lists(response.headers()).to_string()),
            body: Some(
                String::from_utf8_lossy(
                    &response.body()[..response.body().len().min(PAYLOAD_MAX_BYTES)],
                )
                .into_owned(),
            ),
        });
    }
    result(&response, |status| {
        format!("States.Http.StatusCode.{status}")
    })
}

/// Calls an API of this cluster.
pub(super) async fn invoke_api(cx: &Context, input: &Value) -> Result<Value, Failure> {
    let _memory = reserve_fields(cx, input)?;
    let mut draft = Draft::new(input, &API_FIELDS)?;
    // Harmless: an endpoint that is no host name is reported below.
    let host = draft
        .url
        .parse::<Uri>()
        .ok()
        .and_then(|uri| Some(uri.host()?.to_owned()));
    let id = host
        .as_deref()
        .and_then(|host| host.split_once(".execute-api."))
        .map(|(id, _)| id)
        // With a dot, the request's host would be that of another service.
        .filter(|id| !id.contains('.'));
    let id = id.ok_or_else(|| {
        invalid(
            "The field 'ApiEndpoint' must have the form API_ID.execute-api.REGION.amazonaws.com.",
        )
    })?;
    let parts = [&input["Stage"], &input["Path"]]
        .into_iter()
        .filter_map(Value::as_str)
        .map(|part| part.trim_start_matches('/'));
    draft.url = format!(
        "/{}",
        parts
            .filter(|part| !part.is_empty() && *part != "$default")
            .map(|part| utf8_percent_encode(part, INVALID_IN_URL).to_string())
            .collect::<Vec<_>>()
            .join("/")
    );
    draft.headers.push((
        "host".to_owned(),
        format!("{id}.execute-api.{}.amazonaws.com", cx.region),
    ));
    let mut request = draft.finish(&Value::Null)?;
    match input["AuthType"].as_str() {
        None | Some("NO_AUTH") => {}
        Some("IAM_ROLE" | "RESOURCE_POLICY") => {
            let signed = cx.platform.sign(cx, "execute-api", &mut request);
            signed
                .map_err(|error| Failure::new("ApiGateway.SdkClientException", error.message()))?;
        }
        Some(other) => return Err(invalid(format!("The AuthType {other} is not valid."))),
    }
    let response = cx.platform.relay(cx, &cx.platform.address(), request).await;
    let response = response
        .map_err(|failure| Failure::new("ApiGateway.SdkClientException", failure.message))?;
    let mut output = result(&response, |status| format!("ApiGateway.{status}"))?;
    // Paths are case-sensitive, and API Gateway writes `Content-Type`.
    let headers = output["Headers"].as_object().into_iter().flatten();
    output["Headers"] = headers
        .map(|(name, values)| (capitalize(name), values.clone()))
        .collect();
    Ok(output)
}

fn capitalize(header: &str) -> String {
    if header.starts_with("x-amz") {
        return header.to_owned();
    }
    header
        .split('-')
        .map(hearth_aws_protocol::validate::upper_camel)
        .collect::<Vec<_>>()
        .join("-")
}
