//! The X-Ray segment of a request. A stage with tracing samples requests. Any other stage only
//! continues a trace that the client has sampled.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use hearth_kit::Context;
use hearth_records::{TraceHeader, TraceSampler};
use hearth_traces::ServiceSegment;
use http::header::USER_AGENT;
use http::{HeaderValue, Response};
use serde_json::json;

use super::address::RequestTarget;
use super::exchange::Exchange;
use crate::entity::Entity;

const HEADER: &str = "x-amzn-trace-id";
const SAMPLERS: usize = 4_096;

/// A gateway's samplers, selected by a hash of the stage. Stages rarely share one.
#[derive(Debug)]
pub(crate) struct StageSamplers(Vec<TraceSampler>);

impl Default for StageSamplers {
    fn default() -> Self {
        Self((0..SAMPLERS).map(|_| TraceSampler::default()).collect())
    }
}

fn sample(cx: &Context, address: &RequestTarget) -> bool {
    let samplers = &cx.part::<StageSamplers>().0;
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((&address.api, &address.stage));
    // Harmless: the remainder is less than a `usize` length.
    let index = usize::try_from(hash % samplers.len() as u64).unwrap_or(0);
    let mut chance = [0; 8];
    cx.platform.fill_random(&mut chance);
    samplers[index].sample(cx.platform.unix_ms(), u64::from_le_bytes(chance))
}

/// Starts the segment, if the stage takes part in the trace.
pub(super) fn start(
    cx: &Context,
    address: &RequestTarget,
    stage: &Entity,
) -> Option<Box<ServiceSegment>> {
    if !stage.is("tracingEnabled") {
        return ServiceSegment::if_sampled(cx);
    }
    let header =
        Some(TraceHeader::parse(&cx.request.trace_id)).filter(|header| header.root.is_some())?;
    let sampled = header.sampled.unwrap_or_else(|| sample(cx, address));
    Some(ServiceSegment::start(cx, header, sampled))
}

/// Gives the integration and the access log the segment's trace.
pub(super) fn propagate(segment: &ServiceSegment, exchange: &mut Exchange<'_>) {
    exchange.context["xrayTraceId"] = segment.trace_id().into();
    // Harmless: the gateway builds the trace header from ASCII.
    if let Ok(header) = HeaderValue::from_str(&segment.cx.request.trace_id) {
        exchange.headers.insert(HEADER, header);
    }
}

/// Records the segment. The URL has no query, because that may contain secrets.
pub(super) fn finish<B>(
    segment: &ServiceSegment,
    exchange: &Exchange<'_>,
    response: &mut Response<B>,
) {
    super::integrate::add_trace(exchange, response.headers_mut());
    // The gateway starts a streamed invocation later, with this trace header.
    response.extensions_mut().insert(segment.cx.request.clone());
    segment.finish(response.status().as_u16(), || {
        let (cx, RequestTarget { api, stage, .. }) = (exchange.cx, &exchange.address);
        let name = exchange.program.api.text("name").unwrap_or_default();
        json!({
            "name": format!("{name}/{stage}"),
            "origin": "AWS::ApiGateway::Stage",
            "resource_arn": format!("arn:aws:apigateway:{}::/restapis/{api}/stages/{stage}", cx.scope().region),
            "aws": { "api_gateway": { "rest_api_id": api, "stage": stage, "request_id": cx.request.id } },
            "http": { "request": {
                "method": format!("{:.32}", exchange.method()),
                "url": format!("{:.256}{:.2048}", cx.request.origin, exchange.head.uri.path()),
                "user_agent": exchange.header(&USER_AGENT).map(|agent| format!("{agent:.256}")),
                "client_ip": exchange.context["identity"]["sourceIp"],
            } },
        })
    });
}
