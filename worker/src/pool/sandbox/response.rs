//! Handles an arriving response: whether it is expected, and whether it is buffered or streamed in
//! parts. The resulting state changes are in [`super`].

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Sandbox, SandboxInner};
use crate::invoke::parts::PartSender;
use crate::pool::invocation::RuntimeEvent;
use crate::rules::sandbox::State;

/// The permit to buffer a response body. The body uses the worker's memory and not the function's,
/// so a sandbox buffers one at a time, or a few if it is shared.
pub(crate) type BodyPermit = OwnedSemaphorePermit;

/// The reason why the Runtime API rejects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RuntimeApiRejection {
    /// The sandbox's current state does not allow the request.
    InvalidState,
    /// The request id is not that of the current event.
    InvalidRequestId,
    /// The response is for an invocation of a shared sandbox that has timed out.
    InvokeTimeout,
}

/// The runtime's result for an invocation.
#[derive(Debug)]
pub(crate) enum PostedResult {
    /// A post to `/response`.
    Response(Bytes),
    /// A post to `/response` that was forwarded in parts, with its size in bytes.
    Streamed(usize),
    /// A post to `/error`. The payload is the function's error document.
    Error(Bytes),
    /// A post to `/response` that exceeds this limit in bytes.
    TooLarge(usize),
}

impl SandboxInner {
    /// Whether a response is arriving in streaming mode.
    pub(super) fn is_streaming(&self) -> bool {
        let stream = self.requests.stream.as_ref();
        stream.is_some_and(|stream| !stream.is_cancelled())
    }

    /// Returns the reason to reject a response that is not for the current invocation.
    pub(super) fn unexpected_response_rejection(&self, request_id: &str) -> RuntimeApiRejection {
        if self.state == State::Finishing && self.requests.responded == request_id {
            RuntimeApiRejection::InvalidState
        } else {
            RuntimeApiRejection::InvalidRequestId
        }
    }
}

impl Sandbox {
    /// Returns the current event again, for a runtime that requests it twice before responding.
    /// Shell scripts do this, first for the event's headers and then for its body, and AWS supports
    /// it.
    ///
    /// Returns `None` while a response is arriving. Also returns `None` for a runtime that streams
    /// its responses, because such a runtime may request the next event before its response has
    /// been read. In a shared sandbox, each request gets an event of its own.
    pub(super) fn redeliver_event(
        &self,
        inner: &SandboxInner,
        now_us: u64,
    ) -> Option<RuntimeEvent> {
        let is_responding = inner.requests.stream.is_some() || inner.body.available_permits() == 0;
        let current = inner.requests.running.first();
        let current = current.filter(|_| !is_responding && !self.is_shared())?;
        let left_us = inner.times.deadline_us?.saturating_sub(now_us);
        let deadline_unix_ms = self.clock.unix_ms() + left_us / 1_000;
        Some(current.invocation.delivery(deadline_unix_ms))
    }

    /// Checks that this invocation is running. Returns whether its caller wants the log.
    pub(crate) fn check_current(&self, request_id: &str) -> Result<bool, RuntimeApiRejection> {
        let inner = self.inner();
        match inner.requests.position(request_id) {
            Some(index) => Ok(inner.requests.running[index].invocation.log_tail),
            None => Err(self.reject_response(inner, request_id)),
        }
    }

    /// Starts a response in streaming mode for a running invocation. The response ends when the
    /// guard is dropped. Also returns the channel for its parts, if the caller accepts parts.
    pub(crate) fn begin_stream(
        &self,
        request_id: &str,
    ) -> Result<(DropGuard, Option<PartSender>), RuntimeApiRejection> {
        let mut inner = self.inner();
        let Some(index) = inner.requests.position(request_id) else {
            return Err(self.reject_response(inner, request_id));
        };
        let parts = inner.requests.running[index].invocation.reply.parts();
        let stream = CancellationToken::new();
        inner.requests.stream = Some(stream.clone());
        Ok((stream.drop_guard(), parts))
    }

    /// Returns a token that is cancelled when the streamed response has ended. It is needed because
    /// AWS's client for Node.js requests the next event as soon as it has written the end of a
    /// response, which the worker may not have read yet.
    pub(crate) fn stream(&self) -> Option<CancellationToken> {
        self.inner().requests.stream.clone()
    }

    /// Starts a buffered response for a running invocation. Returns the semaphore with the permit
    /// to buffer it.
    pub(crate) fn begin_body(
        &self,
        request_id: &str,
    ) -> Result<Arc<Semaphore>, RuntimeApiRejection> {
        self.check_current(request_id)?;
        Ok(Arc::clone(&self.inner().body))
    }
}
