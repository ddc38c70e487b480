//! Integrations that map requests and responses: MOCK, functions, AWS services, and web servers.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/request-response-data-mappings.html>

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_apigateway_shared::endpoint::{EndpointRequest, EndpointResponse};
use hearth_apigateway_shared::event::EventValues;
use hearth_apigateway_shared::functions::function_arn_from_uri;
use hearth_apigateway_shared::integration::{call_aws, needs_template, select_response};
use hearth_apigateway_shared::mapping::{MappingInput, ParameterLocation, expand_stage_variables};
use hearth_apigateway_shared::vtl::{self, Overrides, Template};
use hearth_apigateway_shared::web;
use hearth_aws_protocol::proxy::reply::remapped_header_name;
use hearth_kit::CallError;
use http::header::{
    ACCEPT, CONTENT_ENCODING, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue,
    TRANSFER_ENCODING, VIA,
};
use http::{Response, StatusCode};
use serde_json::Map;

use super::exchange::Exchange;
use super::integrate::{add_trace, set, with_role};
use super::program::Integration;
use super::rejection::{GatewayRejection, server_error};
use super::routes::Route;
use super::{compression, event};

const JSON: &str = "application/json";
/// The integration that forwards requests to a web server.
const PROXY: &str = "HTTP_PROXY";

/// Maps a request, sends it to the endpoint, and maps the response.
pub(super) async fn mapped_response(
    exchange: &Exchange<'_>,
    route: &Route,
    integration: &Integration,
) -> Result<Response<Bytes>, GatewayRejection> {
    let (sent, overrides) = request(exchange, route, integration)?;
    if integration.kind == "MOCK" {
        let received = EndpointResponse::mock(&sent.body)
            .ok_or_else(|| server_error("the mock has no statusCode"))?;
        return respond(exchange, route, integration, &overrides, &received);
    }
    exchange.log_request(&sent.uri, &sent.headers, &sent.body);
    let is_function = function_arn_from_uri(&sent.uri).is_some();
    let mut received = match integration.kind.as_str() {
        "AWS" => service(exchange, route, integration, sent).await?,
        "HTTP" | PROXY => server(exchange, sent).await?,
        _ => {
            return Err(server_error("the integration's type is unknown"));
        }
    };
    exchange.log_response(received.status, &received.headers, &received.body);
    if integration.kind == PROXY {
        return proxy_response(received);
    }
    let plain = compression::decompress(&received.headers, &received.body);
    if let Some(body) = plain.map_err(|_| {
        GatewayRejection::configuration_error(502, "the response cannot be decompressed")
    })? {
        received.body = body;
    }
    let mut response = respond(exchange, route, integration, &overrides, &received)?;
    if is_function {
        add_trace(exchange, response.headers_mut());
    }
    Ok(response)
}

/// Sends a request to a function or a service.
async fn service(
    exchange: &Exchange<'_>,
    route: &Route,
    integration: &Integration,
    sent: EndpointRequest,
) -> Result<EndpointResponse, GatewayRejection> {
    let broken = |_: CallError| server_error("the role cannot be assumed");
    let role = integration.credentials.as_deref();
    let cx = role.map(|role| with_role(exchange, role)).transpose();
    let cx = cx.map_err(broken)?;
    let source = exchange.arn_of(exchange.method(), &route.resource.path);
    let received = call_aws(exchange.cx, cx.as_ref(), &source, &sent).await;
    received.ok_or_else(|| server_error("the service cannot be called"))
}

/// Sends a request to a web server.
async fn server(
    exchange: &Exchange<'_>,
    sent: EndpointRequest,
) -> Result<EndpointResponse, GatewayRejection> {
    let trace = exchange.headers.get("x-amzn-trace-id");
    let request = web::send_http_request(exchange.cx, &exchange.address.api, trace, sent).await;
    request.map_err(|failure| match failure.status {
        // Status 500 means that the URL is invalid ("Invalid endpoint address"), which is a
        // configuration error.
        500 => server_error("the integration's URL is invalid"),
        _ => GatewayRejection::unreachable(),
    })
}

/// Converts an endpoint's response to the client response of a proxy integration.
// Harmless: a header that cannot be remapped must not reach the client.
fn proxy_response(received: EndpointResponse) -> Result<Response<Bytes>, GatewayRejection> {
    let mut response = Response::new(received.body);
    let status =
        StatusCode::from_u16(received.status).map_err(|_| server_error("the status is invalid"))?;
    *response.status_mut() = status;
    for (name, value) in &received.headers {
        let is_dropped = [TRANSFER_ENCODING, VIA].contains(name)
            || name == CONTENT_ENCODING && !compression::is_compressed(value);
        if !is_dropped && let Ok(name) = remapped_header_name(name.as_str()) {
            response.headers_mut().append(name, value.clone());
        }
    }
    Ok(response)
}

/// Renders a template with the data of the client's request.
fn render(
    exchange: &Exchange<'_>,
    route: &Route,
    template: &Template,
    body: &str,
    overrides: Option<&Overrides>,
) -> Result<vtl::RenderOutput, GatewayRejection> {
    let headers = event::sent_headers(exchange).last;
    let query = EventValues::of_query(&exchange.query).last;
    let mut context = exchange.context.clone();
    if let Some(overrides) = overrides {
        context["requestOverride"] = overrides.request.clone().into();
        context["responseOverride"] = overrides.response.clone().into();
    }
    let rendered = template.render(&vtl::Request {
        body,
        path: &route.parameters,
        query: &query,
        headers: &headers,
        context: &context,
        stage_variables: &exchange.variables,
    });
    rendered.map_err(|_| server_error("a template failed"))
}

/// Returns the template for a request, or `None` if the body is forwarded unchanged.
fn template<'a>(
    exchange: &Exchange<'_>,
    integration: &'a Integration,
) -> Result<Option<&'a Template>, GatewayRejection> {
    let templates = &integration.templates;
    let kind = exchange.header(&CONTENT_TYPE).unwrap_or(JSON);
    let essence = kind.split(';').next().unwrap_or_default().trim();
    let found = templates.get(kind).or_else(|| templates.get(essence));
    match found.or_else(|| templates.get("$default")) {
        Some(template) => template
            .as_ref()
            .map(Some)
            .ok_or_else(|| server_error("a template is invalid")),
        None if needs_template(&integration.passthrough, templates) => {
            Err(GatewayRejection::unsupported_type())
        }
        None => Ok(None),
    }
}

/// Converts the body as the integration's content handling requires.
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-payload-encodings-workflow.html>
fn convert_body(
    body: &Bytes,
    is_binary: bool,
    handling: Option<&str>,
) -> Result<Bytes, GatewayRejection> {
    Ok(match (is_binary, handling) {
        (true, Some("CONVERT_TO_TEXT")) => STANDARD.encode(body).into(),
        (true, _) => body.clone(),
        (false, Some("CONVERT_TO_BINARY")) => STANDARD
            .decode(body)
            .map_err(|_| server_error("the body is not valid base64"))?
            .into(),
        (false, _) => text(body),
    })
}

/// Returns a body as text. Bytes that are not UTF-8 are replaced.
fn text(body: &Bytes) -> Bytes {
    match String::from_utf8_lossy(body) {
        Cow::Borrowed(_) => body.clone(),
        Cow::Owned(text) => text.into(),
    }
}

/// Returns the body that the request template renders, and the template's overrides.
fn body(
    exchange: &Exchange<'_>,
    route: &Route,
    integration: &Integration,
) -> Result<(Bytes, Overrides), GatewayRejection> {
    if integration.kind == PROXY {
        return Ok((exchange.body.clone(), Overrides::default()));
    }
    let template = template(exchange, integration)?;
    let is_binary = exchange
        .program
        .binary
        .is_binary_type(exchange.header(&CONTENT_TYPE));
    let handling = integration.content_handling.as_deref();
    let body = convert_body(&exchange.body, is_binary, handling)?;
    let Some(template) = template else {
        return Ok((body, Overrides::default()));
    };
    let text =
        std::str::from_utf8(&body).map_err(|_| server_error("a template needs a body in UTF-8"))?;
    let rendered = render(exchange, route, template, text, None)?;
    Ok((rendered.text.into(), rendered.overrides))
}

/// Maps the client's request.
fn request(
    exchange: &Exchange<'_>,
    route: &Route,
    integration: &Integration,
) -> Result<(EndpointRequest, Overrides), GatewayRejection> {
    let (body, overrides) = body(exchange, route, integration)?;
    let mapping_input = exchange.mapping_input(&route.parameters, &exchange.context);
    let (mut headers, mut query) = if integration.kind == PROXY {
        (exchange.headers.clone(), exchange.query.clone())
    } else {
        (HeaderMap::new(), Vec::new())
    };
    headers.remove(HOST);
    // Keep `Content-Encoding` only if API Gateway did not decompress the body.
    let coding = headers.remove(CONTENT_ENCODING);
    headers.extend(
        coding
            .filter(|coding| ["br", "compress", "zstd"].iter().any(|name| coding == name))
            .map(|coding| (CONTENT_ENCODING, coding)),
    );
    let mut path = Map::new();
    for mapping in &integration.parameters {
        let values = mapping
            .values(&mapping_input)
            .map_err(|_| server_error("a parameter mapping failed"))?;
        let named = values
            .iter()
            .map(|value| (mapping.name.clone(), value.clone()));
        match mapping.location {
            ParameterLocation::Query => query.extend(named),
            ParameterLocation::Path => path.extend(named.map(|(name, value)| (name, value.into()))),
            ParameterLocation::Header => set(&mut headers, mapping, values),
        }
    }
    let of = |part: &str| Overrides::values(overrides.request.get(part));
    override_headers(&mut headers, of("header"));
    for (name, values) in of("querystring") {
        query.retain(|(key, _)| *key != name);
        query.extend(values.into_iter().map(|value| (name.clone(), value)));
    }
    for (name, values) in of("path") {
        path.extend(values.into_iter().map(|value| (name.clone(), value.into())));
    }
    if let Some(kind) = exchange
        .headers
        .get(CONTENT_TYPE)
        .filter(|_| integration.kind != "MOCK")
    {
        headers.entry(CONTENT_TYPE).or_insert(kind.clone());
    }
    let uri = expand_stage_variables(&integration.uri, &exchange.variables);
    let mut uri = uri.map_err(|_| server_error("the URI's stage variables are invalid"))?;
    for (name, value) in &path {
        uri = uri.replace(&format!("{{{name}}}"), value.as_str().unwrap_or_default());
    }
    let method = integration.method.as_deref();
    let method = method.unwrap_or_else(|| exchange.method());
    let sent = EndpointRequest {
        method: method.to_owned(),
        uri,
        query,
        headers,
        body,
    };
    Ok((sent, overrides))
}

// Harmless: invalid names and values are omitted, to prevent header injection.
fn override_headers(headers: &mut HeaderMap, values: Vec<(String, Vec<String>)>) {
    for (name, values) in values {
        let Ok(name) = remapped_header_name(&name) else {
            continue;
        };
        headers.remove(&name);
        let values = values
            .into_iter()
            .filter_map(|value| HeaderValue::from_bytes(value.as_bytes()).ok());
        values.for_each(|value| {
            headers.append(&name, value);
        });
    }
}

/// Maps an endpoint's response.
fn respond(
    exchange: &Exchange<'_>,
    route: &Route,
    integration: &Integration,
    overrides: &Overrides,
    received: &EndpointResponse,
) -> Result<Response<Bytes>, GatewayRejection> {
    let code = received.status.to_string();
    let selector = received.selected_by.as_deref().unwrap_or(&code);
    let Ok(Some(mapped)) =
        select_response(&integration.responses, |one| one.pattern.as_ref(), selector)
    else {
        return Err(server_error("no integration response matches"));
    };
    let accept = exchange.header(&ACCEPT);
    let types = &exchange.program.binary;
    let of_endpoint = received
        .headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let is_binary = types.is_binary_type(of_endpoint);
    let handling = mapped.content_handling.as_deref();
    // Binary data is converted to text for clients that do not accept binary. Text is sent
    // unchanged.
    let handling = match handling {
        None if is_binary && !types.is_binary_type(accept) => Some("CONVERT_TO_TEXT"),
        None if !is_binary && types.is_binary_type(accept) => Some("CONVERT_TO_BINARY"),
        other => other,
    };
    let mut body = convert_body(&received.body, is_binary, handling)?;
    let mut overrides = Cow::Borrowed(overrides);
    let templates = &mapped.templates;
    let by_accept = accept.and_then(|accept| templates.get_key_value(accept));
    let found = by_accept
        .or_else(|| templates.get_key_value(JSON))
        .or_else(|| templates.iter().next());
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    if let Some((kind, template)) = found {
        let template = template
            .as_ref()
            .ok_or_else(|| server_error("a template is invalid"))?;
        let text = std::str::from_utf8(&body)
            .map_err(|_| server_error("a template needs a body in UTF-8"))?;
        let rendered = render(exchange, route, template, text, Some(&overrides))?;
        body = rendered.text.into();
        overrides = Cow::Owned(rendered.overrides);
        // Harmless: a template key that is not a valid header value leaves the default type.
        if let Ok(kind) = HeaderValue::from_bytes(kind.as_bytes()) {
            headers.insert(CONTENT_TYPE, kind);
        }
    }
    let mapping_input = MappingInput {
        path: &route.parameters,
        query: &[],
        headers: &received.headers,
        body: &received.body,
        context: &exchange.context,
        variables: &exchange.variables,
    };
    for mapping in mapped
        .parameters
        .iter()
        .filter(|mapping| mapping.location == ParameterLocation::Header)
    {
        let values = mapping
            .values(&mapping_input)
            .map_err(|_| server_error("a parameter mapping failed"))?;
        if !values.is_empty() {
            set(&mut headers, mapping, values);
        }
    }
    override_headers(
        &mut headers,
        Overrides::values(overrides.response.get("header")),
    );
    headers.remove(HeaderName::from_static("transfer-encoding"));
    let mut response = Response::new(body);
    let status = overrides
        .status()
        .filter(|status| (200..600).contains(status));
    let status = status.unwrap_or(mapped.status);
    *response.status_mut() =
        StatusCode::from_u16(status).map_err(|_| server_error("the status is invalid"))?;
    *response.headers_mut() = headers;
    Ok(response)
}
