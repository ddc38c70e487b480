//! Requests to the APIs themselves. This file has the order of the steps.
//!
//! - `address` finds the API and the stage, and `crate::program` the route.
//! - `authorizer` authorizes the client.
//! - `integration` runs a function or another server. `event` is the function's input.
//! - `mapping` changes requests and responses by expressions.
//! - `kept` has the per-stage caches.

pub(crate) mod address;
pub(crate) mod asked;
pub(crate) mod authorizer;
mod cors;
pub(crate) mod event;
pub(crate) mod integration;
pub(crate) mod kept;
pub(crate) mod mapping;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use hearth_apigateway_shared::access_log::{self, AccessLogs};
use hearth_apigateway_shared::authorization::has_dot_segment;
use hearth_apigateway_shared::metrics::CompletedRequest;
use hearth_core::usage::items::HTTP_REQUESTS;
use hearth_kit::{Context, FrontendFuture, HttpFrontend};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use serde_json::json;

pub(crate) use self::address::PREFIX;
use self::address::RequestTarget;
use self::asked::{ClientIdentity, RoutedRequest};
use crate::documents::Deployment;
use crate::program::CompiledDeployment;
use crate::settings::StageView;
use crate::sockets;

/// Returns the HTTP frontend for the URLs that the service serves itself.
pub(crate) fn front() -> HttpFrontend {
    HttpFrontend {
        name: "HttpApi",
        body_max_bytes: HttpFrontend::API_BODY_MAX_BYTES,
        owner: address::owner,
        serve,
    }
}

/// Returns the gateway's own error response: `{"message":"Not Found"}`.
pub(crate) fn error_response(status: StatusCode, message: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(json!({"message": message}).to_string()));
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

fn not_found() -> Response<Bytes> {
    error_response(StatusCode::NOT_FOUND, "Not Found")
}

fn serve(cx: &Context, request: Request<Bytes>) -> FrontendFuture<'_> {
    Box::pin(async move {
        let (parts, body) = request.into_parts();
        let Some(address) = address::find(cx.platform.mirror(), &parts) else {
            return not_found();
        };
        let api = Arc::clone(&address.api);
        let cors = api.cors.as_ref().map(|cors| {
            let is_preflight = cors::is_preflight(&parts.method, &parts.headers);
            (cors, parts.headers.clone(), is_preflight)
        });
        let (staged, started_ms) = (address.stage.clone(), cx.platform.unix_ms());
        let mut response = match &cors {
            Some((_, _, true)) => {
                let mut response = Response::new(Bytes::new());
                *response.status_mut() = StatusCode::NO_CONTENT;
                response
            }
            _ => answer(cx, address, parts, body).await,
        };
        if let Some(stage) = staged.filter(|_| !api.is_websocket) {
            let ended = CompletedRequest {
                api: ("ApiId", &api.id),
                stage: &stage.name,
                status: response.status(),
                started_ms,
            };
            ended.count(cx);
            let resource = format!("execute-api:{}", api.id);
            cx.record_usage(cx.account(), HTTP_REQUESTS, &resource, 1);
        }
        if let Some((cors, headers, is_preflight)) = cors {
            cors::apply(cors, &headers, response.headers_mut(), is_preflight);
        }
        if let Ok(id) = HeaderValue::from_str(&cx.asked.id) {
            response.headers_mut().insert("apigw-requestid", id);
        }
        response
    })
}

/// Returns the routes of a stage. An automatic deployment replaces the one before, so that a stage
/// may be a moment older than its routes.
pub(crate) fn program_of(
    cx: &Context,
    address: &RequestTarget,
) -> Option<(Arc<StageView>, Arc<CompiledDeployment>)> {
    let stage = Arc::clone(address.stage.as_ref()?);
    let of = |stage: &StageView| {
        let name = format!("{}/{}", address.api.id, stage.deployment);
        cx.watched::<Deployment>(&name)
    };
    if let Some(program) = of(&stage) {
        return Some((stage, program));
    }
    let name = format!("{}/{}", address.api.id, stage.name);
    let stage = cx.watched::<crate::documents::Stage>(&name)?;
    let program = of(&stage)?;
    Some((stage, program))
}

async fn answer(
    cx: &Context,
    address: RequestTarget,
    parts: Parts,
    body: Bytes,
) -> Response<Bytes> {
    if address.api.needs_domain && address.is_default_endpoint {
        return not_found();
    }
    if has_dot_segment(&address.rest) {
        return error_response(StatusCode::FORBIDDEN, "Forbidden");
    }
    if address.api.is_websocket {
        return sockets::serve(cx, address, parts, body).await;
    }
    let Some((stage, program)) = program_of(cx, &address) else {
        return not_found();
    };
    let Some((route, path_parameters)) = program.select(parts.method.as_str(), &address.rest)
    else {
        return not_found();
    };
    if !stage.admits(&route.key, cx.platform.unix_ms()) {
        return error_response(StatusCode::TOO_MANY_REQUESTS, "Too Many Requests");
    }
    let mut request = RoutedRequest {
        cx,
        parts,
        body,
        address,
        stage: &stage,
        route_key: &route.key,
        path_parameters,
        client: ClientIdentity::Unknown,
    };
    let api = Arc::clone(&request.address.api);
    let log = stage.access_log.as_ref().map(|(_, format)| format);
    let checked = authorizer::check(&request, route).await;
    let response = match (checked, &route.integration) {
        (Err(rejected), _) => *rejected,
        (Ok(client), Some(integration)) => {
            request.client = client;
            let line = log.map(|format| line(&request, format));
            let response = integration::run(request, integration).await;
            if let Some(line) = line {
                write(cx, &api.id, &stage, &line, &response);
            }
            return response;
        }
        (Ok(_), None) => error_response(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error"),
    };
    if let Some(format) = log {
        write(cx, &api.id, &stage, &line(&request, format), &response);
    }
    response
}

/// Returns an access log line. The response variables are not yet substituted.
fn line(request: &RoutedRequest<'_>, format: &str) -> String {
    access_log::line(format, |name| match name {
        "status" | "responseLength" | "responseLatency" => Some(format!("$context.{name}")),
        name => request.context(name),
    })
}

/// Writes a line to the access log of the stage.
fn write(cx: &Context, api: &str, stage: &StageView, line: &str, response: &Response<Bytes>) {
    let Some((destination, _)) = &stage.access_log else {
        return;
    };
    let line = access_log::line(line, |name| match name {
        "status" => Some(response.status().as_str().to_owned()),
        "responseLength" => Some(response.body().len().to_string()),
        _ => None,
    });
    let stream = format!("{api}/{}", stage.name);
    let logs = cx.part::<AccessLogs>();
    logs.add(cx, destination, &stream, None, line);
}
