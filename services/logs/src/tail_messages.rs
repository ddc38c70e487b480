//! The response to `StartLiveTail`: [`initial_response`], then one [`session_start`], then a
//! [`session_update`] each second, and an [`end`] unless the client disconnects first. Its content
//! type is [`event_stream::CONTENT_TYPE`]. Which events are shown and when a session ends are rules
//! of `crate::tail`.

use bytes::Bytes;
use hearth_aws_protocol::event_stream;
pub(crate) use hearth_aws_protocol::event_stream::initial_response;
use serde::Serialize;

use super::{LiveTailSessionStart, LiveTailSessionUpdate};

/// Why a session ends before the client disconnects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum SessionEnd {
    /// `SessionStreamingException`: the service failed.
    Streaming,
    /// `SessionTimeoutException`: the session has reached its maximum duration.
    Timeout,
}

impl SessionEnd {
    /// Returns the name of the exception in AWS's API model.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Streaming => "SessionStreamingException",
            Self::Timeout => "SessionTimeoutException",
        }
    }
}

/// The payload of an exception message. Both kinds of exception have the same members.
#[derive(Serialize)]
struct Exception<'a> {
    message: &'a str,
}

/// The event that describes the session.
#[must_use]
pub(crate) fn session_start(start: &LiveTailSessionStart) -> Bytes {
    event_stream::json_event("sessionStart", start)
}

/// Encodes the event that carries one second's log lines, which may be none.
#[must_use]
pub(crate) fn session_update(update: &LiveTailSessionUpdate) -> Bytes {
    event_stream::json_event("sessionUpdate", update)
}

/// Encodes the exception message that ends the session.
#[must_use]
pub(crate) fn end(end: SessionEnd, message: &str) -> Bytes {
    event_stream::exception(end.name(), &Exception { message })
}
