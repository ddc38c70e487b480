//! The integrations of HTTP APIs: functions, web servers and actions of AWS services.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use hearth_apigateway_shared::functions::{
    FUNCTION_ERROR, FunctionTarget, NOT_INVOKED, function_arn_from_uri,
};
use hearth_apigateway_shared::roles::assume_role;
use hearth_aws_protocol::proxy::reply::{ApplicationFailure, ProxyResponse, json_response};
use hearth_aws_protocol::validate::lower_camel;
use hearth_kit::{CallError, Context, InvocationOutput};
use http::header::{
    CONNECTION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, TRANSFER_ENCODING, UPGRADE,
};
use http::{Request, Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::{Map, Value, json};

use super::mapping::expand;
use super::request::RoutedRequest;
use super::{error_response, event, failed};
use crate::program::Integration;

/// The content type for a response that specifies none. The value comes from AWS's own test tool,
/// which copies it from the real service.
const UNNAMED: &str = "text/plain; charset=utf-8";

/// The characters of a decoded path parameter that are encoded again in a URL. Otherwise `9%3F` and
/// `%2539` would reach the server as `9`, which is not the authorized path.
const IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'}');

/// The actions that an integration may have, with the service and its operation. Source:
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-develop-integrations-aws-services-reference.html>
const ACTIONS: [(&str, &str, &str); 9] = [
    ("EventBridge-PutEvents", "events", "PutEvents"),
    ("Kinesis-PutRecord", "kinesis", "PutRecord"),
    ("SQS-DeleteMessage", "sqs", "DeleteMessage"),
    ("SQS-PurgeQueue", "sqs", "PurgeQueue"),
    ("SQS-ReceiveMessage", "sqs", "ReceiveMessage"),
    ("SQS-SendMessage", "sqs", "SendMessage"),
    ("StepFunctions-StartExecution", "states", "StartExecution"),
    (
        "StepFunctions-StartSyncExecution",
        "states",
        "StartSyncExecution",
    ),
    ("StepFunctions-StopExecution", "states", "StopExecution"),
];

/// The parameters of actions that are numbers.
const NUMBERS: [&str; 4] = [
    "DelaySeconds",
    "MaxNumberOfMessages",
    "VisibilityTimeout",
    "WaitTimeSeconds",
];

/// Runs the integration of a route, with its timeout.
pub(crate) async fn run(
    mut request: RoutedRequest<'_>,
    integration: &Integration,
) -> Response<Bytes> {
    let platform = &request.cx.platform;
    let time = platform.function_timeout(Duration::from_millis(integration.timeout_ms));
    let is_action = integration.subtype.is_some();
    if !is_action && request.change(&integration.parameters).is_none() {
        return failed("a mapping of the request failed");
    }
    let work = async {
        match (integration.kind.as_str(), &integration.subtype) {
            (_, Some(action)) => call_service_action(&request, integration, action).await,
            ("HTTP_PROXY", None) => fetch(&request, integration).await,
            _ => invoke(&request, integration).await,
        }
    };
    let mut response = match select(pin!(work), pin!(platform.wait(time))).await {
        Either::Left((response, _)) => response,
        Either::Right(_) => {
            let mut late = error_response(StatusCode::SERVICE_UNAVAILABLE, "Service Unavailable");
            late.extensions_mut()
                .insert(ApplicationFailure("the integration timed out"));
            late
        }
    };
    if let Some(changes) = integration.responses.get(response.status().as_str())
        && request.map_response(&mut response, changes).is_none()
    {
        return failed("a mapping of the response failed");
    }
    response
}

async fn invoke(request: &RoutedRequest<'_>, integration: &Integration) -> Response<Bytes> {
    let event = event::document(request, integration.is_new).to_string();
    if event.len() > hearth_core::limits::SYNC_REQUEST_MAX_BYTES {
        return error_response(StatusCode::PAYLOAD_TOO_LARGE, "Request Entity Too Large");
    }
    let Some(uri) = expand(&integration.uri, |name| request.variable(name)) else {
        return failed("the integration's URI cannot be expanded");
    };
    let source = request.source_arn();
    let payload = call_function(
        request.cx,
        uri.as_str(),
        integration.credentials.as_deref(),
        &source,
        event.into(),
    );
    let payload = match payload.await {
        Ok(payload) => payload,
        Err(cause) => return failed(cause),
    };
    let reply = if integration.is_new {
        ProxyResponse::from_payload_with_default_type(payload, UNNAMED)
    } else {
        ProxyResponse::from_payload_v1(&payload, UNNAMED)
    };
    reply.map_or_else(|error| failed(error.0), Response::from)
}

/// Invokes the function in a URI and returns its response, or the cause of its failure.
pub(crate) async fn call_function(
    cx: &Context,
    uri: &str,
    role: Option<&str>,
    source_arn: &str,
    payload: Bytes,
) -> Result<Bytes, &'static str> {
    let invoked = invoke_function(cx, uri, role, source_arn, payload)
        .await
        .inspect_err(|error| tracing::debug!(code = %error.code, "a function cannot be invoked"))
        .map_err(|_| NOT_INVOKED)?;
    (!invoked.is_error)
        .then_some(invoked.payload)
        .ok_or(FUNCTION_ERROR)
}

/// Invokes the function in a URI, which may also be the function's ARN. The call is authorized by
/// the role if there is one, and otherwise by the function's policy.
pub(super) async fn invoke_function(
    cx: &Context,
    uri: &str,
    role: Option<&str>,
    source_arn: &str,
    payload: Bytes,
) -> Result<InvocationOutput, CallError> {
    let role = role.map(|role| assume_role(cx, role)).transpose()?;
    let target = FunctionTarget {
        arn: function_arn_from_uri(uri).unwrap_or(uri),
        role: role.as_ref(),
        source_arn,
    };
    target.invoke(cx, None, payload).await
}

/// Forwards the request to a web server. `{proxy}` in the server's URL is the parameter of the
/// route's path.
async fn fetch(routed: &RoutedRequest<'_>, integration: &Integration) -> Response<Bytes> {
    const OF_THE_CONNECTION: [HeaderName; 5] =
        [CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE];
    let Some(mut uri) = expand(&integration.uri, |name| routed.variable(name)) else {
        return failed("the integration's URI cannot be expanded");
    };
    for (name, value) in &routed.path_parameters {
        let value = utf8_percent_encode(value, IN_PATH).to_string();
        uri = uri.replace(&format!("{{{name}}}"), &value);
    }
    let rest = &routed.address.rest;
    if integration.parameters.contains_key("overwrite:path") {
        uri = with_path(&uri, |_| utf8_percent_encode(rest, IN_PATH).to_string());
    } else if routed.route_key == "$default" && rest != "/" {
        // "API Gateway passes the entire request path to your backend endpoint."
        uri = with_path(&uri, |base_path| {
            format!("{}{rest}", base_path.trim_end_matches('/'))
        });
    }
    if let Some(query) = routed.parts.uri.query() {
        uri.push(if uri.contains('?') { '&' } else { '?' });
        uri.push_str(query);
    }
    let method = match integration.method.as_str() {
        "" | "ANY" => routed.parts.method.as_str(),
        method => method,
    };
    // Harmless: the client gets a 500 if the API's URL or method is invalid.
    let Ok(mut request) = Request::builder()
        .method(method)
        .uri(&uri)
        .body(routed.body.clone())
    else {
        return failed("the integration's URL or method is invalid");
    };
    let mut headers = routed.parts.headers.clone();
    for name in &OF_THE_CONNECTION {
        headers.remove(name);
    }
    let forwarded = format!(
        "by={};for={};host={};proto=http",
        routed.source(),
        routed.source(),
        routed.address.domain
    );
    // Harmless: IP addresses and the request's host are valid in a header.
    if let Ok(value) = HeaderValue::from_bytes(forwarded.as_bytes()) {
        headers.append("forwarded", value);
    }
    *request.headers_mut() = headers;
    match routed.cx.platform.fetch(routed.cx, request).await {
        Ok(mut response) => {
            for name in &OF_THE_CONNECTION {
                response.headers_mut().remove(name);
            }
            response
        }
        Err(error) => {
            tracing::debug!(code = %error.code, "an integration failed");
            failed("the integration's server cannot be reached")
        }
    }
}

/// Replaces the path of a URL. The callback `path` receives the old path, and must return a new one
/// that starts with a slash.
fn with_path(url: &str, path: impl FnOnce(&str) -> String) -> String {
    let (url, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let host = url.find("://").map_or(0, |scheme| scheme + 3);
    let (origin, old) = url.split_at(url[host..].find('/').map_or(url.len(), |end| host + end));
    format!("{origin}{}{query}", path(old))
}

/// Calls an action of a service as the integration's role.
async fn call_service_action(
    request: &RoutedRequest<'_>,
    integration: &Integration,
    action: &str,
) -> Response<Bytes> {
    let mut actions = ACTIONS.iter();
    let Some((_, service, operation)) = actions.find(|(name, ..)| *name == action) else {
        return failed("the integration's action is unknown");
    };
    let role = integration.credentials.as_deref().unwrap_or_default();
    // Harmless: the client gets a 500 if the API's role cannot be assumed.
    let Ok(cx) = assume_role(request.cx, role) else {
        return failed("the integration's role cannot be assumed");
    };
    let parameters = integration.parameters.iter();
    let parameters = parameters.filter(|(name, _)| *name != "Region");
    let members: Option<Map<String, Value>> = parameters
        .map(|(name, expression)| {
            let value = expand(expression, |name| request.variable(name))?;
            // The parameters of all actions are capitalized, unlike the members of Step Functions.
            let name = if *service == "states" {
                lower_camel(name)
            } else {
                name.clone()
            };
            let value = member(&name, value);
            Some((name, value))
        })
        .collect();
    let Some(members) = members else {
        return failed("a parameter of the action cannot be expanded");
    };
    let input = match *operation {
        "PutEvents" => json!({"Entries": [members]}),
        _ => members.into(),
    };
    match cx.call(service, operation, input).await {
        Ok(members) => json_response(StatusCode::OK, &members.into()),
        Err(failure) => {
            let status = StatusCode::from_u16(failure.status).unwrap_or(StatusCode::BAD_GATEWAY);
            let body = json!({"__type": failure.code, "message": failure.message});
            json_response(status, &body)
        }
    }
}

/// Converts a parameter to the type that the service expects.
// Harmless: a value that does not convert stays a string, which the service rejects.
fn member(name: &str, value: String) -> Value {
    if NUMBERS.contains(&name)
        && let Ok(number) = value.parse::<i64>()
    {
        return number.into();
    }
    let is_structure = ["MessageAttributes", "MessageSystemAttributes", "Resources"];
    let read = is_structure
        .contains(&name)
        .then(|| hearth_core::json::from_str(&value).ok());
    read.flatten().unwrap_or_else(|| value.into())
}
