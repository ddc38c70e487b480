//! AWS X-Ray, on the records of invocations, calls and spans (docs/internals/adr/0054).
//!
//! - `put`: segments and OTLP spans from clients. `sampling`: the default rule.
//! - `read`: the read operations. Only this module reads records.
//! - `trace`: the tree of one trace. `summary` and `graph` are computed from it.
//! - `filter`: the syntax of filter expressions. `matching` evaluates them.

mod filter;
mod graph;
mod matching;
pub mod model;
mod put;
mod read;
mod sampling;
mod summary;
mod trace;

use std::sync::LazyLock;

use hearth_aws_protocol::model::Model;
use hearth_kit::{Error, Service};
pub use put::{OTLP_OPERATION, put_otlp};

/// The API as AWS's model describes it.
static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// Returns the service with its handlers. None of its actions has resources.
pub fn service() -> Service {
    Service::new(&MODEL, |_, _, _| Vec::new())
        .with_cancel_on_disconnect(&[
            "BatchGetTraces",
            "GetServiceGraph",
            "GetTraceGraph",
            "GetTraceSummaries",
        ])
        .on(put::put_trace_segments)
        .on(put::put_telemetry_records)
        .on(read::batch_get_traces)
        .on(read::get_service_graph)
        .on(read::get_trace_graph)
        .on(read::get_trace_summaries)
        .on(sampling::get_sampling_rules)
        .on(sampling::get_sampling_targets)
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(model::codes::INVALID_REQUEST, message.into())
}
