//! The web servers behind integrations (`HTTP` and `HTTP_PROXY`).

use bytes::Bytes;
use hearth_kit::{CallError, Context};
use http::Request;
use http::header::{ACCEPT, HeaderMap, HeaderValue, USER_AGENT};

use crate::endpoint::{EndpointRequest, EndpointResponse};
use crate::services::encode_pairs;

/// Sends a mapped request to a web server. `trace` is the client's `X-Amzn-Trace-Id` header.
///
/// # Errors
/// Status 500 means that the URL is invalid. Any other status means that the server did not
/// respond.
pub async fn send_http_request(
    cx: &Context,
    api: &str,
    trace: Option<&HeaderValue>,
    sent: EndpointRequest,
) -> Result<EndpointResponse, CallError> {
    let query = encode_pairs(sent.query.iter().map(|(name, value)| (name, value)));
    let mark = match (query.is_empty(), sent.uri.contains('?')) {
        (true, _) => "",
        (false, true) => "&",
        (false, false) => "?",
    };
    let uri = format!("{}{mark}{query}", sent.uri);
    let has_body = !matches!(sent.method.as_str(), "GET" | "HEAD" | "OPTIONS");
    let request = Request::builder().method(sent.method.as_str()).uri(uri);
    let request = request.body(if has_body { sent.body } else { Bytes::new() });
    let invalid = |_| CallError::new("InvalidAddress", "Invalid endpoint address", 500);
    let mut request = request.map_err(invalid)?;
    *request.headers_mut() = sent.headers;
    add_gateway_headers(api, trace, request.headers_mut());
    let (head, body) = cx.platform.fetch(cx, request).await?.into_parts();
    Ok(EndpointResponse {
        status: head.status.as_u16(),
        headers: head.headers,
        body,
        selected_by: None,
    })
}

/// Adds the headers of API Gateway itself.
// Harmless: API ids are alphanumeric, so both header values are valid.
fn add_gateway_headers(api: &str, trace: Option<&HeaderValue>, headers: &mut HeaderMap) {
    let json = HeaderValue::from_static("application/json");
    headers.entry(ACCEPT).or_insert(json);
    if let Ok(agent) = HeaderValue::from_str(&format!("AmazonAPIGateway_{api}")) {
        headers.entry(USER_AGENT).or_insert(agent);
    }
    if let Ok(api) = HeaderValue::from_str(api) {
        headers.insert("x-amzn-apigateway-api-id", api);
    }
    if let Some(trace) = trace {
        headers.insert("x-amzn-trace-id", trace.clone());
    }
}
