//! Serves client requests to deployed APIs. A request goes through these steps:
//!
//! 1. `address` finds the API and the stage, and `program` has the deployed API in memory.
//! 2. `routes` finds the resource and the method.
//! 3. `authorize` evaluates the API's policy and the method's authorizer.
//! 4. `usage` checks the API key and the rates, and `validate` checks parameters and body.
//! 5. `cache` has responses to earlier requests, if the stage has a cache.
//! 6. `integrate` calls the function or the service behind the method, and maps the response.
//!
//! `refusal` builds the response if a step fails. No step contacts the controllers.

mod address;
mod authorize;
mod binary;
mod cache;
mod compression;
mod decision;
mod event;
mod exchange;
mod integrate;
mod mapped;
mod notes;
mod program;
mod refusal;
mod reply;
mod routes;
mod schema;
#[cfg(test)]
mod tests;
mod trial;
mod usage;
mod validate;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hearth_apigateway_shared::access_log::{self, AccessLogs};
use hearth_apigateway_shared::authorization::has_dot_segment;
use hearth_apigateway_shared::metrics::CompletedRequest;
use hearth_core::usage::items::REST_REQUESTS;
use hearth_kit::{Context, FrontendFuture, HttpFrontend};
use http::{HeaderValue, Request, Response, StatusCode};
use serde_json::{Value, json};

use self::address::RequestTarget;
use self::exchange::{Exchange, SelectedDeployment};
use self::program::CompiledApi;
use self::refusal::GatewayRejection;
use crate::account::log_role;
use crate::documents::{RestApi, Stage};
use crate::entity::Entity;
use crate::packed::{ValueChunk, unpack};
use crate::snapshot::Snapshot;

pub(crate) use cache::ResponseCache;
pub(crate) use decision::AuthorizerCache;
pub(crate) use program::check_patterns;
pub(crate) use trial::test_invoke_method;
pub(crate) use usage::RateLimiters;

/// A gateway's view of one chunk of a large value. The first chunk of a deployment's snapshot
/// caches the program compiled from all chunks.
#[derive(Debug)]
pub(crate) struct ChunkView {
    part: ValueChunk,
    program: OnceLock<Option<Arc<CompiledApi>>>,
}

impl ChunkView {
    /// Creates the view of a chunk.
    pub(crate) fn new(part: ValueChunk) -> Self {
        Self {
            part,
            program: OnceLock::new(),
        }
    }
}

/// Returns the HTTP frontend of deployed APIs.
pub(crate) fn front() -> HttpFrontend {
    HttpFrontend {
        name: "ExecuteApi",
        body_max_bytes: HttpFrontend::API_BODY_MAX_BYTES,
        owner: address::owner,
        serve: |cx, request| Box::pin(serve(cx, request)) as FrontendFuture<'_>,
    }
}

/// Handles a request.
async fn serve(cx: &Context, request: Request<Bytes>) -> Response<Bytes> {
    let (head, body) = request.into_parts();
    let Some(address) = RequestTarget::from_request(cx.platform.mirror(), &head) else {
        return forbidden();
    };
    let Some(stage) = cx.watched::<Stage>(&format!("{}/{}", address.api, address.stage)) else {
        return forbidden();
    };
    let endpoint = cx.watched::<RestApi>(&address.api);
    if endpoint.is_some_and(|endpoint| endpoint.is_private) {
        let text = "Forbidden: the API is private, and Hearth has no VPC endpoints";
        return plain(StatusCode::FORBIDDEN, text, "ForbiddenException");
    }
    if has_dot_segment(&address.path) {
        return forbidden();
    }
    let Some(chosen) = choose(cx, &address.api, stage) else {
        return plain(
            StatusCode::INTERNAL_SERVER_ERROR,
            "Internal server error",
            "InternalServerErrorException",
        );
    };
    // "To require that clients use a custom domain name to invoke your API, disable the default
    // endpoint."
    if address.of_domain.is_none() && chosen.program.api.is("disableExecuteApiEndpoint") {
        return forbidden();
    }
    let mut exchange = Exchange::new(cx, head, body, address, chosen);
    let answered = answer(&mut exchange).await;
    let rejected = answered.as_ref().err().cloned();
    let mut response = answered.unwrap_or_else(|rejection| rejection.response(&exchange));
    log(&exchange, rejected.as_ref(), &response);
    count(&exchange, rejected.as_ref(), response.status());
    let headers = response.headers_mut();
    for (name, value) in [
        ("x-amzn-requestid", &exchange.context["requestId"]),
        ("x-amz-apigw-id", &exchange.context["extendedRequestId"]),
    ] {
        if let Some(Ok(value)) = value.as_str().map(HeaderValue::from_str) {
            headers.insert(name, value);
        }
    }
    response
}

/// Counts a request for CloudWatch and for the bill.
fn count(exchange: &Exchange<'_>, rejected: Option<&GatewayRejection>, status: StatusCode) {
    let name = exchange.program.api.text("name").unwrap_or_default();
    let ended = CompletedRequest {
        api: ("ApiName", name),
        stage: &exchange.address.stage,
        status,
        started_ms: exchange.context["requestTimeEpoch"]
            .as_u64()
            .unwrap_or_default(),
    };
    ended.count(exchange.cx);
    let is_free = rejected.is_some_and(GatewayRejection::is_free);
    if !is_free {
        let (cx, api) = (exchange.cx, format!("execute-api:{}", exchange.address.api));
        cx.record_usage(cx.account(), REST_REQUESTS, &api, 1);
    }
}

/// Writes a line to the access log of the stage, if it has one.
fn log(exchange: &Exchange<'_>, rejected: Option<&GatewayRejection>, response: &Response<Bytes>) {
    let settings = exchange.stage.map("accessLogSettings");
    let text = |name: &str| settings?.get(name)?.as_str();
    let (Some(destination), Some(format)) = (text("destinationArn"), text("format")) else {
        return;
    };
    let mut context = match rejected {
        Some(rejection) => rejection.context(exchange),
        None => exchange.context.clone(),
    };
    let started_ms = context["requestTimeEpoch"].as_u64().unwrap_or_default();
    context["status"] = response.status().as_u16().into();
    context["responseLength"] = response.body().len().into();
    let now_ms = exchange.cx.platform.unix_ms();
    context["responseLatency"] = now_ms.saturating_sub(started_ms).into();
    let line = access_log::line(format, |name| access_log::member(&context, name));
    let stream = format!("{}/{}", exchange.address.api, exchange.address.stage);
    let logs = exchange.cx.part::<AccessLogs>();
    logs.add(
        exchange.cx,
        destination,
        &stream,
        log_role(exchange.cx),
        line,
    );
}

async fn answer(exchange: &mut Exchange<'_>) -> Result<Response<Bytes>, GatewayRejection> {
    let path = &exchange.address.path;
    let route = exchange.program.routes.find(exchange.method(), path);
    let route = route.ok_or_else(GatewayRejection::no_route)?;
    exchange.set_route(&route);
    authorize::check(exchange, &route).await?;
    usage::check(exchange, &route)?;
    // The signature covers the compressed body.
    if let Some(body) = compression::decompress(&exchange.headers, &exchange.body)? {
        exchange.body = body;
    }
    validate::check(exchange, &route)?;
    let mut response = cache::respond(exchange, &route).await?;
    let min_bytes = exchange.program.api.get("minimumCompressionSize");
    if let (Some(min_bytes), Some(accepted)) = (
        min_bytes.and_then(Value::as_u64),
        exchange.header(&http::header::ACCEPT_ENCODING),
    ) {
        compression::compress(&mut response, accepted, min_bytes);
    }
    Ok(response)
}

/// Selects the deployment for a request. A canary gets its share of the traffic.
fn choose(cx: &Context, api: &str, stage: Arc<Entity>) -> Option<SelectedDeployment> {
    let canary = stage.map("canarySettings");
    let is_canary = canary.map(|canary| {
        let share = canary.get("percentTraffic").and_then(Value::as_f64);
        let mut drawn = [0; 2];
        cx.platform.fill_random(&mut drawn);
        f64::from(u16::from_le_bytes(drawn)) / 655.36 < share.unwrap_or_default()
    });
    let of_canary = canary.and_then(|canary| canary.get("deploymentId")?.as_str());
    let deployment = match is_canary {
        Some(true) => of_canary,
        _ => stage.text("deploymentId"),
    };
    let deployment = deployment?.to_owned();
    Some(SelectedDeployment {
        program: program(cx, api, &deployment)?,
        deployment,
        is_canary,
        stage,
    })
}

/// Returns a deployment's program, or `None` if some chunks have not arrived or cannot be read.
fn program(cx: &Context, api: &str, deployment: &str) -> Option<Arc<CompiledApi>> {
    let prefix = format!("{api}/{deployment}/");
    let first = cx.watched::<ValueChunk>(&format!("{prefix}000"))?;
    if let Some(program) = first.program.get() {
        return program.clone();
    }
    let parts = cx
        .platform
        .mirror()
        .all::<ValueChunk>(cx.account(), &prefix);
    if parts.len() != first.part.of {
        return None;
    }
    let make = || {
        let texts = parts.iter().map(|(_, view)| view.part.text.as_str());
        let snapshot = unpack::<Snapshot>(texts).ok()?;
        Some(Arc::new(CompiledApi::new(snapshot)))
    };
    first.program.get_or_init(make).clone()
}

/// Returns the response for an API or a stage that does not exist.
fn forbidden() -> Response<Bytes> {
    plain(StatusCode::FORBIDDEN, "Forbidden", "ForbiddenException")
}

fn plain(status: StatusCode, message: &str, error: &'static str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(json!({ "message": message }).to_string()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        http::header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    headers.insert("x-amzn-errortype", HeaderValue::from_static(error));
    response
}
