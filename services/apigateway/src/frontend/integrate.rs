//! Method integrations: the backends that handle requests. Proxy integrations forward requests and
//! responses unchanged. Others map both with templates.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use hearth_apigateway_shared::functions::{
    FUNCTION_ERROR, FunctionTarget, NOT_INVOKED, TENANT_HEADER, function_arn_from_uri,
};
use hearth_apigateway_shared::mapping::{Mapping, ParameterLocation, expand_stage_variables};
use hearth_apigateway_shared::roles::{CALLER_CREDENTIALS, PRINCIPAL, assume_role};
use hearth_kit::requests::Invoke;
use hearth_kit::{CallError, Context, InvocationOutput, StreamedInvocation};
use http::{HeaderMap, HeaderName, HeaderValue, Response};

use super::exchange::Exchange;
use super::program::Integration;
use super::rejection::{GatewayRejection, server_error};
use super::routes::Route;
use super::{event, mapped_integration, reply};

/// Handles a request with its method's integration.
pub(super) async fn integration_response(
    exchange: &Exchange<'_>,
    route: &Route,
) -> Result<Response<Bytes>, GatewayRejection> {
    let integration = &route.method.integration;
    let response = async {
        match integration.kind.as_str() {
            "AWS_PROXY" => function(exchange, route, integration).await,
            _ => mapped_integration::mapped_response(exchange, route, integration).await,
        }
    };
    let timeout = exchange
        .cx
        .platform
        .function_timeout(Duration::from_millis(integration.timeout_ms));
    match select(pin!(response), exchange.cx.platform.wait(timeout)).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Err(GatewayRejection::integration_timeout()),
    }
}

/// Forwards the request to a function without mapping it.
async fn function(
    exchange: &Exchange<'_>,
    route: &Route,
    integration: &Integration,
) -> Result<Response<Bytes>, GatewayRejection> {
    // "The integration request's HTTP method must be POST" for functions.
    if integration.method.as_deref() != Some("POST") {
        return Err(server_error("the integration's method is not POST"));
    }
    // AWS does not apply parameter mappings to the events of functions.
    let event = event::event(exchange, route);
    let source = exchange.arn_of(exchange.method(), &route.resource.path);
    // Take the tenant id only from a parameter mapping, so that a client cannot choose a tenant by
    // sending the header itself.
    let mut mappings = integration.parameters.iter();
    let tenant = mappings.find(|mapping| {
        mapping.location == ParameterLocation::Header
            && mapping.name.eq_ignore_ascii_case(TENANT_HEADER)
    });
    let mapping_input = exchange.mapping_input(&route.parameters, &exchange.context);
    let tenants = tenant
        .map(|mapping| mapping.values(&mapping_input))
        .transpose();
    let tenant_id = tenants
        .map_err(|_| server_error("a parameter mapping failed"))?
        .and_then(|mut values| values.pop());
    if integration.is_streamed {
        return streamed(
            exchange,
            integration,
            source,
            tenant_id,
            event.to_string().into(),
        )
        .await;
    }
    let event = Bytes::from(event.to_string());
    if event.len() > hearth_core::limits::SYNC_REQUEST_MAX_BYTES {
        return Err(GatewayRejection::too_large());
    }
    exchange.log_request(&integration.uri, &exchange.headers, &event);
    let invoked = invoke(
        exchange,
        &integration.uri,
        integration.credentials.as_deref(),
        &source,
        tenant_id.as_deref(),
        event,
    )
    .await;
    let invoked = invoked.map_err(|failure| {
        GatewayRejection::configuration_error(
            if failure.status == 403 { 500 } else { 502 },
            NOT_INVOKED,
        )
    })?;
    exchange.log_response(200, &HeaderMap::new(), &invoked.payload);
    if invoked.is_error {
        return Err(GatewayRejection::configuration_error(502, FUNCTION_ERROR));
    }
    let accept = exchange.header(&http::header::ACCEPT);
    let mut response = reply::response(
        &invoked.payload,
        exchange.program.binary.is_binary_type(accept),
    )?;
    add_trace(exchange, response.headers_mut());
    Ok(response)
}

/// Adds the request's trace header to a function response that has none.
pub(super) fn add_trace(exchange: &Exchange<'_>, headers: &mut HeaderMap) {
    if let Some(Ok(trace)) = trace(exchange).map(HeaderValue::try_from) {
        headers.entry("x-amzn-trace-id").or_insert(trace);
    }
}

/// Streams the function's response to the client. Source:
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/response-transfer-mode-lambda.html>
async fn streamed(
    exchange: &Exchange<'_>,
    integration: &Integration,
    source_arn: String,
    tenant_id: Option<String>,
    payload: Bytes,
) -> Result<Response<Bytes>, GatewayRejection> {
    let broken = |_: CallError| server_error(NOT_INVOKED);
    let uri = expand(exchange, &integration.uri).map_err(broken)?;
    let function = function_arn_from_uri(&uri)
        .ok_or_else(|| server_error("the integration's URI names no function"))?;
    if let Some(role) = &integration.credentials {
        let role = with_role(exchange, role).map_err(broken)?;
        // Check the role's permission with a dry run. Lambda authorizes it like a real invocation,
        // including the function's policy and tags.
        role.send(&Invoke {
            tenant_id: tenant_id.as_deref(),
            ..Invoke::dry_run(function)
        })
        .await
        .map_err(broken)?;
    }
    let mut response = Response::new(Bytes::new());
    response.extensions_mut().insert(StreamedInvocation {
        service: PRINCIPAL,
        source_arn,
        function_arn: function.to_owned(),
        tenant_id,
        is_allowed: integration.credentials.is_some(),
        payload,
    });
    Ok(response)
}

/// Returns the request's trace header. If it has no `Parent` field, a random one is added, as API
/// Gateway does.
fn trace(exchange: &Exchange<'_>) -> Option<String> {
    let sent = exchange.named_header("x-amzn-trace-id")?;
    if sent.contains("Parent=") {
        return Some(sent.to_owned());
    }
    let mut drawn = [0; 8];
    exchange.cx.platform.fill_random(&mut drawn);
    let parent = u64::from_le_bytes(drawn);
    Some(format!("{sent};Parent={parent:016x};Sampled=0"))
}

/// Sets a header to the values of a mapping.
pub(super) fn set(headers: &mut HeaderMap, mapping: &Mapping, values: Vec<String>) {
    let Ok(name) = HeaderName::try_from(mapping.name.as_str()) else {
        return;
    };
    headers.remove(&name);
    // Harmless: a value with control characters is omitted, to prevent header injection.
    let values = values
        .into_iter()
        .filter_map(|value| HeaderValue::from_bytes(value.as_bytes()).ok());
    values.for_each(|value| {
        headers.append(&name, value);
    });
}

/// Returns a context with the permissions of a role that trusts API Gateway, or with those of the
/// client.
pub(super) fn with_role(exchange: &Exchange<'_>, role: &str) -> Result<Context, CallError> {
    let cx = exchange.cx;
    if let (CALLER_CREDENTIALS, Some(signer)) = (role, &exchange.signer) {
        return Ok(Context {
            caller: signer.caller.clone(),
            permissions: signer.permissions.clone(),
            ..cx.clone()
        });
    }
    assume_role(cx, &expand(exchange, role)?)
}

/// Replaces the stage variables in a setting.
fn expand(exchange: &Exchange<'_>, setting: &str) -> Result<String, CallError> {
    let expanded = expand_stage_variables(setting, &exchange.variables);
    expanded.map_err(|error| CallError::new("ConfigurationError", error.to_string(), 500))
}

/// Invokes the function in an integration's URI. The function's policy or the integration's role
/// must allow it.
pub(super) async fn invoke(
    exchange: &Exchange<'_>,
    uri: &str,
    role: Option<&str>,
    source_arn: &str,
    tenant_id: Option<&str>,
    payload: Bytes,
) -> Result<InvocationOutput, CallError> {
    let uri = expand(exchange, uri)?;
    let function = function_arn_from_uri(&uri);
    let function = function.ok_or_else(|| CallError::new("NotFound", "no function", 404))?;
    let role = role.map(|role| with_role(exchange, role)).transpose()?;
    let target = FunctionTarget {
        arn: function,
        role: role.as_ref(),
        source_arn,
    };
    target.invoke(exchange.cx, tenant_id, payload).await
}
