//! Authorizes a client for a route: by a signature, a token or a function.

use std::sync::Arc;

use bytes::Bytes;
use hearth_apigateway_shared::authorization::{InvokeRequest, verify_signature};
use hearth_apigateway_shared::jwt::{self, Refused, Wanted};
use hearth_core::policy::{Policy, Said};
use http::header::{HeaderValue, WWW_AUTHENTICATE};
use http::{Response, StatusCode};
use serde_json::{Map, Value, json};

use super::asked::{Asked, Client};
use super::integration::call_function;
use super::mapping::expand;
use super::{event, refusal};
use crate::program::{Access, Authorizer, Check, Route};

/// Authorizes the client of a request. The error is the response to send.
pub(crate) async fn check(asked: &Asked<'_>, route: &Route) -> Result<Client, Refusal> {
    check_with(asked, route, None).await
}

/// Does the same as [`check`]. A function gets `event`, if there is one, instead of the event of an
/// HTTP API.
pub(crate) async fn check_with(
    asked: &Asked<'_>,
    route: &Route,
    event: Option<Value>,
) -> Result<Client, Refusal> {
    let authorizer = match &route.access {
        Access::Open => return Ok(Client::Unknown),
        Access::Closed => return Err(forbidden()),
        Access::Iam => return signer(asked),
        Access::Authorizer(authorizer) => authorizer,
    };
    match &authorizer.kind {
        Check::Jwt { issuer, audience } => {
            let wanted = Wanted {
                issuer,
                audience,
                scopes: &route.scopes,
            };
            token(asked, authorizer, wanted).await
        }
        Check::Function { .. } => function(asked, authorizer, event).await,
    }
}

/// The response to a client that may not call a route.
type Refusal = Box<Response<Bytes>>;

fn forbidden() -> Refusal {
    refusal(StatusCode::FORBIDDEN, "Forbidden").into()
}

fn failed() -> Refusal {
    refusal(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error").into()
}

fn unauthorized() -> Refusal {
    refusal(StatusCode::UNAUTHORIZED, "Unauthorized").into()
}

/// Checks the signature, and the signer's permission to invoke the API. HTTP APIs have no policies
/// of their own, so the signer must belong to the same account.
fn signer(asked: &Asked<'_>) -> Result<Client, Refusal> {
    let signer = verify_signature(asked.cx, &asked.parts, &asked.body);
    let signer = signer.map_err(|_| forbidden())?;
    let is_own = signer.caller.account == asked.address.account;
    let allowed = asked.invoke_request().authorize(&signer, None);
    match is_own && allowed.is_ok() {
        true => Ok(Client::Signer(Box::new(signer))),
        false => Err(forbidden()),
    }
}

async fn token(
    asked: &Asked<'_>,
    authorizer: &Authorizer,
    wanted: Wanted<'_>,
) -> Result<Client, Refusal> {
    let challenge = |details: &str| {
        let mut response = unauthorized();
        if let Ok(value) = HeaderValue::try_from(format!("Bearer{details}")) {
            response.headers_mut().insert(WWW_AUTHENTICATE, value);
        }
        response
    };
    let source = authorizer.sources.first().map_or("", String::as_str);
    let sent = expand(source, |name| asked.variable(name)).ok_or_else(failed)?;
    let token = match sent.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => sent.trim(),
    };
    if token.is_empty() {
        return Err(challenge(""));
    }
    let reason = match jwt::check(asked.cx, &asked.stage.kept.keys, token, wanted).await {
        Ok(claims) => {
            return Ok(Client::Jwt {
                claims: jwt::of_http(claims),
                scopes: wanted.scopes.to_vec(),
            });
        }
        Err(Refused::Scope) => return Err(forbidden()),
        Err(Refused::Expired) => "the token has expired",
        Err(Refused::Invalid(reason)) => reason,
    };
    Err(challenge(&format!(
        " scope=\"{}\" error=\"invalid_token\" error_description=\"{reason}\"",
        wanted.scopes.join(" ")
    )))
}

/// Calls a Lambda authorizer, or uses its cached response for the same identity.
async fn function(
    asked: &Asked<'_>,
    authorizer: &Authorizer,
    event: Option<Value>,
) -> Result<Client, Refusal> {
    let Check::Function {
        is_simple, ttl_s, ..
    } = &authorizer.kind
    else {
        return Err(forbidden());
    };
    let values = authorizer.sources.iter();
    let values: Option<Vec<String>> = values
        .map(|source| match source.strip_prefix("route.") {
            // WebSocket APIs have another form: `route.request.header.Auth`.
            Some(name) => Some(asked.variable(name).unwrap_or_default()),
            None => expand(source, |name| asked.variable(name)),
        })
        .collect();
    let values = values.ok_or_else(failed)?;
    // "If you specify identity sources, the request must have all of them."
    if values.iter().any(String::is_empty) {
        return Err(unauthorized());
    }
    let now_ms = asked.cx.platform.unix_ms();
    let identity = json!([authorizer.id, values]).to_string();
    let (kept, is_kept) = (&asked.stage.kept, *ttl_s > 0 && !values.is_empty());
    let known = kept.answer(&identity, now_ms).filter(|_| is_kept);
    let answer = match known {
        Some(answer) => answer,
        None => {
            let answer = Arc::new(invoked(asked, authorizer, (&values, event)).await?);
            if is_kept {
                let ends_ms = now_ms + ttl_s.saturating_mul(1_000);
                kept.keep_answer(identity, (now_ms, ends_ms), Arc::clone(&answer));
            }
            answer
        }
    };
    decided(&answer, *is_simple, &asked.invoke_request())
}

async fn invoked(
    asked: &Asked<'_>,
    authorizer: &Authorizer,
    (values, event): (&[String], Option<Value>),
) -> Result<Map<String, Value>, Refusal> {
    let Check::Function {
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
        None if *is_new => event::new(asked),
        None => event::old(asked),
    };
    event["type"] = "REQUEST".into();
    if *is_new {
        event["routeArn"] = asked.invoke_request().arn().into();
        event["identitySource"] = json!(values);
        event::without_nulls(&mut event);
    } else {
        event["methodArn"] = asked.invoke_request().arn().into();
        event["identitySource"] = values.join(",").into();
        event["authorizationToken"] = values.join(",").into();
    }
    let resource = format!("{}/authorizers/{}", asked.address.api.id, authorizer.id);
    let uri = expand(uri, |name| asked.variable(name)).ok_or_else(failed)?;
    let source = asked.cx.arn("execute-api", &resource);
    let function = (uri.as_str(), credentials.as_deref());
    let payload = call_function(asked.cx, function, &source, event.to_string().into());
    let payload = payload.await.ok_or_else(failed)?;
    hearth_core::json::from_slice(&payload).map_err(|_| failed())
}

/// Returns the client if the function's response allows the request. Source:
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-lambda-authorizer.html>
pub(super) fn decided(
    answer: &Map<String, Value>,
    is_simple: bool,
    request: &InvokeRequest<'_>,
) -> Result<Client, Refusal> {
    let is_allowed = if is_simple {
        answer.get("isAuthorized") == Some(&Value::Bool(true))
    } else {
        let Some(document) = answer.get("policyDocument") else {
            return Err(failed());
        };
        let policy = Policy::of_identity(&document.to_string());
        policy.is_ok_and(|policy| request.evaluate(&policy) == Said::Allow)
    };
    if !is_allowed {
        return Err(forbidden());
    }
    let context = answer.get("context").and_then(Value::as_object);
    let principal = answer.get("principalId").and_then(Value::as_str);
    Ok(Client::Function {
        principal: principal.map(str::to_owned),
        context: context.cloned().unwrap_or_default(),
    })
}
