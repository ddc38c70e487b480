//! Authorizes a client for a route: by a signature, a token or a function.

use std::sync::Arc;

use bytes::Bytes;
use hearth_apigateway_shared::authorization::{InvokeRequest, verify_signature};
use hearth_apigateway_shared::jwt::{self, TokenRejection, TokenRequirements};
use hearth_core::policy::{Policy, PolicyResult};
use http::header::{HeaderValue, WWW_AUTHENTICATE};
use http::{Response, StatusCode};
use serde_json::{Map, Value, json};

use super::integration::call_function;
use super::mapping::expand;
use super::request::{ClientIdentity, RoutedRequest};
use super::{error_response, event};
use crate::program::{Authorizer, AuthorizerKind, Route, RouteAuthorization};

/// Authorizes the client of a request. The error is the response to send.
pub(crate) async fn check(
    request: &RoutedRequest<'_>,
    route: &Route,
) -> Result<ClientIdentity, RejectionResponse> {
    check_with(request, route, None).await
}

/// Like [`check`], but a Lambda authorizer receives `event`, if given, instead of the HTTP API
/// event.
pub(crate) async fn check_with(
    request: &RoutedRequest<'_>,
    route: &Route,
    event: Option<Value>,
) -> Result<ClientIdentity, RejectionResponse> {
    let authorizer = match &route.access {
        RouteAuthorization::Open => return Ok(ClientIdentity::Unknown),
        RouteAuthorization::Closed => return Err(forbidden()),
        RouteAuthorization::Iam => return signer(request),
        RouteAuthorization::Authorizer(authorizer) => authorizer,
    };
    match &authorizer.kind {
        AuthorizerKind::Jwt { issuer, audience } => {
            let requirements = TokenRequirements {
                issuer,
                audience,
                scopes: &route.scopes,
            };
            token(request, authorizer, requirements).await
        }
        AuthorizerKind::Function { .. } => function(request, authorizer, event).await,
    }
}

/// The response to a client that may not call a route.
type RejectionResponse = Box<Response<Bytes>>;

fn forbidden() -> RejectionResponse {
    error_response(StatusCode::FORBIDDEN, "Forbidden").into()
}

fn failed() -> RejectionResponse {
    error_response(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error").into()
}

fn unauthorized() -> RejectionResponse {
    error_response(StatusCode::UNAUTHORIZED, "Unauthorized").into()
}

/// Checks the signature, and the signer's permission to invoke the API. HTTP APIs have no policies
/// of their own, so the signer must belong to the same account.
fn signer(request: &RoutedRequest<'_>) -> Result<ClientIdentity, RejectionResponse> {
    let signer = verify_signature(request.cx, &request.parts, &request.body);
    let signer = signer.map_err(|_| forbidden())?;
    let is_own = signer.caller.account == request.address.account;
    let allowed = request.invoke_request().authorize(&signer, None);
    if is_own && allowed.is_ok() {
        Ok(ClientIdentity::Signer(Box::new(signer)))
    } else {
        Err(forbidden())
    }
}

async fn token(
    request: &RoutedRequest<'_>,
    authorizer: &Authorizer,
    requirements: TokenRequirements<'_>,
) -> Result<ClientIdentity, RejectionResponse> {
    let challenge = |details: &str| {
        let mut response = unauthorized();
        if let Ok(value) = HeaderValue::try_from(format!("Bearer{details}")) {
            response.headers_mut().insert(WWW_AUTHENTICATE, value);
        }
        response
    };
    let source = authorizer.sources.first().map_or("", String::as_str);
    let sent = expand(source, |name| request.variable(name)).ok_or_else(failed)?;
    let token = match sent.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => sent.trim(),
    };
    if token.is_empty() {
        return Err(challenge(""));
    }
    let reason = match jwt::check(request.cx, &request.stage.cache.keys, token, requirements).await
    {
        Ok(claims) => {
            return Ok(ClientIdentity::Jwt {
                claims: jwt::claims_for_http_api(claims),
                scopes: requirements.scopes.to_vec(),
            });
        }
        Err(TokenRejection::Scope) => return Err(forbidden()),
        Err(TokenRejection::Expired) => "the token has expired",
        Err(TokenRejection::Invalid(reason)) => reason,
    };
    Err(challenge(&format!(
        " scope=\"{}\" error=\"invalid_token\" error_description=\"{reason}\"",
        requirements.scopes.join(" ")
    )))
}

/// Calls a Lambda authorizer, or uses its cached response for the same identity.
async fn function(
    request: &RoutedRequest<'_>,
    authorizer: &Authorizer,
    event: Option<Value>,
) -> Result<ClientIdentity, RejectionResponse> {
    let AuthorizerKind::Function {
        is_simple, ttl_s, ..
    } = &authorizer.kind
    else {
        return Err(forbidden());
    };
    let values = authorizer.sources.iter();
    let values: Option<Vec<String>> = values
        .map(|source| match source.strip_prefix("route.") {
            // Identity sources of WebSocket APIs start with `route.`, as in
            // `route.request.header.Auth`.
            Some(name) => Some(request.variable(name).unwrap_or_default()),
            None => expand(source, |name| request.variable(name)),
        })
        .collect();
    let values = values.ok_or_else(failed)?;
    // "If you specify identity sources, the request must have all of them."
    if values.iter().any(String::is_empty) {
        return Err(unauthorized());
    }
    let now_ms = request.cx.platform.unix_ms();
    let identity = json!([authorizer.id, values]).to_string();
    let (cache, is_cacheable) = (&request.stage.cache, *ttl_s > 0 && !values.is_empty());
    let known = cache
        .cached_authorizer_response(&identity, now_ms)
        .filter(|_| is_cacheable);
    let response = match known {
        Some(response) => response,
        None => {
            let response = Arc::new(invoked(request, authorizer, &values, event).await?);
            if is_cacheable {
                let ends_ms = now_ms + ttl_s.saturating_mul(1_000);
                cache.cache_authorizer_response(identity, now_ms, ends_ms, Arc::clone(&response));
            }
            response
        }
    };
    evaluate_authorizer_response(&response, *is_simple, &request.invoke_request())
}

async fn invoked(
    request: &RoutedRequest<'_>,
    authorizer: &Authorizer,
    values: &[String],
    event: Option<Value>,
) -> Result<Map<String, Value>, RejectionResponse> {
    let AuthorizerKind::Function {
        uri,
        credentials,
        is_new,
        ..
    } = &authorizer.kind
    else {
        return Err(failed());
    };
    let mut event = match event {
        Some(event) => event,
        None if *is_new => event::payload_v2(request),
        None => event::payload_v1(request),
    };
    event["type"] = "REQUEST".into();
    if *is_new {
        event["routeArn"] = request.invoke_request().arn().into();
        event["identitySource"] = json!(values);
        event::without_nulls(&mut event);
    } else {
        event["methodArn"] = request.invoke_request().arn().into();
        event["identitySource"] = values.join(",").into();
        event["authorizationToken"] = values.join(",").into();
    }
    let resource = format!("{}/authorizers/{}", request.address.api.id, authorizer.id);
    let uri = expand(uri, |name| request.variable(name)).ok_or_else(failed)?;
    let source = request.cx.arn("execute-api", &resource);
    let payload = call_function(
        request.cx,
        uri.as_str(),
        credentials.as_deref(),
        &source,
        event.to_string().into(),
    );
    let payload = payload.await.ok_or_else(failed)?;
    hearth_core::json::from_slice(&payload).map_err(|_| failed())
}

/// Returns the client if the function's response allows the request. Source:
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-lambda-authorizer.html>
pub(super) fn evaluate_authorizer_response(
    response: &Map<String, Value>,
    is_simple: bool,
    request: &InvokeRequest<'_>,
) -> Result<ClientIdentity, RejectionResponse> {
    let is_allowed = if is_simple {
        response.get("isAuthorized") == Some(&Value::Bool(true))
    } else {
        let Some(document) = response.get("policyDocument") else {
            return Err(failed());
        };
        let policy = Policy::parse_identity(&document.to_string());
        policy.is_ok_and(|policy| request.evaluate(&policy) == PolicyResult::Allow)
    };
    if !is_allowed {
        return Err(forbidden());
    }
    let context = response.get("context").and_then(Value::as_object);
    let principal = response.get("principalId").and_then(Value::as_str);
    Ok(ClientIdentity::Function {
        principal: principal.map(str::to_owned),
        context: context.cloned().unwrap_or_default(),
    })
}
