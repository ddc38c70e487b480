//! Authorizes a client for a route: by a signature, a token or a function.

use bytes::Bytes;
use hearth_apigateway_shared::authorization::verify_signature;
use hearth_apigateway_shared::authorizer::{AuthorizerError, AuthorizerQuery};
use hearth_apigateway_shared::jwt::{self, TokenRejection, TokenRequirements};
use hearth_core::policy::PolicyResult;
use http::header::{HeaderValue, WWW_AUTHENTICATE};
use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::integration::invoke_function;
use super::mapping::expand;
use super::request::{ClientIdentity, RoutedRequest};
use super::{error_response, event, failed};
use crate::program::{Authorizer, AuthorizerKind, LambdaAuthorizer, Route, RouteAuthorization};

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
        AuthorizerKind::Function(lambda) => function(request, authorizer, lambda, event).await,
    }
}

/// The response to a client that may not call a route.
type RejectionResponse = Box<Response<Bytes>>;

fn forbidden() -> RejectionResponse {
    error_response(StatusCode::FORBIDDEN, "Forbidden").into()
}

fn bad_expression() -> RejectionResponse {
    failed("an expression of the authorizer cannot be expanded").into()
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
        // Harmless: the response is a 401 with or without this header.
        if let Ok(value) = HeaderValue::from_bytes(format!("Bearer{details}").as_bytes()) {
            response.headers_mut().insert(WWW_AUTHENTICATE, value);
        }
        response
    };
    let source = authorizer.sources.first().map_or("", String::as_str);
    let sent = expand(source, |name| request.variable(name)).ok_or_else(bad_expression)?;
    let token = jwt::bearer_token(&sent);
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
    lambda: &LambdaAuthorizer,
    event: Option<Value>,
) -> Result<ClientIdentity, RejectionResponse> {
    let values = authorizer.sources.iter();
    let values: Option<Vec<String>> = values
        .map(|source| match source.strip_prefix("route.") {
            // Identity sources of WebSocket APIs start with `route.`, as in
            // `route.request.header.Auth`.
            Some(name) => Some(request.variable(name).unwrap_or_default()),
            None => expand(source, |name| request.variable(name)),
        })
        .collect();
    let values = values.ok_or_else(bad_expression)?;
    let uri = expand(&lambda.uri, |name| request.variable(name)).ok_or_else(bad_expression)?;
    let query = AuthorizerQuery {
        authorizer: &authorizer.id,
        identity: &values,
        format: lambda.format,
        ttl_s: lambda.ttl_s,
        now_ms: request.cx.platform.unix_ms(),
    };
    let invocation = Box::pin(async {
        let resource = format!("{}/authorizers/{}", request.address.api.id, authorizer.id);
        let source = request.cx.arn("execute-api", &resource);
        let event = event.unwrap_or_else(|| authorizer_event(request, lambda.is_new, &values));
        let payload = event.to_string();
        let role = lambda.credentials.as_deref();
        invoke_function(request.cx, &uri, role, &source, payload.into()).await
    });
    let result = request.stage.cache.authorizers.result(query, invocation);
    let result = result.await.map_err(|error| match error {
        AuthorizerError::Unauthorized => unauthorized(),
        AuthorizerError::Failed(cause) => Box::new(failed(cause)),
    })?;
    if result.evaluate(&request.invoke_request()) != PolicyResult::Allow {
        return Err(forbidden());
    }
    Ok(ClientIdentity::Function {
        principal: result.principal.clone(),
        context: result.context.clone(),
    })
}

fn authorizer_event(request: &RoutedRequest<'_>, is_new: bool, values: &[String]) -> Value {
    let mut event = if is_new {
        event::payload_v2(request)
    } else {
        event::payload_v1(request)
    };
    event["type"] = "REQUEST".into();
    if is_new {
        event["routeArn"] = request.invoke_request().arn().into();
        event["identitySource"] = json!(values);
        event::without_nulls(&mut event);
    } else {
        event["methodArn"] = request.invoke_request().arn().into();
        event["identitySource"] = values.join(",").into();
        event["authorizationToken"] = values.join(",").into();
        if let Value::Object(members) = &mut event {
            members.retain(|name, _| !name.starts_with("multiValue"));
        }
    }
    event
}
