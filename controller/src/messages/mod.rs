//! The message log: one or more Raft groups beside that of the metadata, on the same controllers, so that
//! a flood of messages never delays a deploy. The rules are in `hearth_core::messages`; here the
//! controllers agree on messages and store them.
//!
//! - `machine`: the state of a group with its payloads, as consensus sees it;
//! - `store`: that state on disk; `transfer`: that state as a stream;
//! - `log`: all groups, and the group of a target; `group_count`: their number;
//! - `service`: the API for gateways and operators; `batch`: many of its operations as one entry;
//! - `lease`: due messages, given to one consumer after the other;
//! - `grace`: no lease expires because its group was without a leader;
//! - `members`: the groups have the members of the metadata;
//! - `sweep`: old messages are removed, so that the log stays small; `gauges`: its size.
//!
//! Not here: the consumers, such as the gateways that run events (`services/lambda/src/events`).

mod batch;
pub(crate) mod gauges;
pub(crate) mod grace;
pub(crate) mod group_count;
pub(crate) mod lease;
pub(crate) mod log;
pub(crate) mod machine;
pub(crate) mod members;
pub(crate) mod service;
pub(crate) mod store;
pub(crate) mod sweep;
pub(crate) mod transfer;

use hearth_core::error::{Error, ErrorCode, NOT_DONE};

/// The URL path prefix for Raft traffic of the message log's groups. The group's number follows it.
pub(crate) const PATH: &str = "messages";

/// Returns an error that tells the caller that the request had no effect, and may be retried at
/// another controller.
fn retry_elsewhere_error(text: &str) -> Error {
    Error::new(ErrorCode::Unavailable, text).with_reason(NOT_DONE)
}
