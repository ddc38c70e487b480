//! An invocation on the worker, and the ways to respond to it. [`super::sandbox`] runs it.

use std::sync::Arc;

use bytes::Bytes;
use hearth_core::ids::VersionKey;
use hearth_core::planted::{self, PlantedBug};
use hearth_core::tenant::TenantId;
use hearth_proto::internal::v1::invoke_rejection::Reason;
use tracing::Span;

use crate::invoke::outbox::{InvocationOutcome, Outbox, RequestCounter};
use crate::invoke::parts::{PartSender, SendWindow};
use crate::pool::gates::HeldPermit;
use crate::rules::memory::AdmissionClass;

/// An accepted invocation. It holds its permit until its response is sent. Its sandbox can keep the
/// permit for longer.
#[derive(Debug)]
pub(crate) struct Invocation {
    /// The tracing span of the invocation. It is never entered, and only measures how long this
    /// value lives.
    pub(crate) span: Span,
    /// The request id, as sent in the `x-amzn-RequestId` header.
    pub(crate) request_id: String,
    /// The time at which the whole event had arrived, in microseconds of the worker's clock.
    pub(crate) received_us: u64,
    /// The invoked version.
    pub(crate) version: VersionKey,
    /// The function ARN that the caller used to invoke the function.
    pub(crate) invoked_arn: String,
    /// The X-Amzn-Trace-Id. It may be empty.
    pub(crate) trace_id: String,
    /// The client context in Base64, as the caller sent it. It may be empty.
    pub(crate) client_context: String,
    pub(crate) payload: Bytes,
    /// Whether the caller wants the tail of the log.
    pub(crate) log_tail: bool,
    pub(crate) class: AdmissionClass,
    /// The permit, released when this value is dropped. `None` once the sandbox has it.
    pub(crate) permit: Option<HeldPermit>,
    /// The receiver of the response.
    pub(crate) reply: Responder,
}

/// The event that the runtime gets from `GET /next`.
#[derive(Debug)]
pub(crate) struct RuntimeEvent {
    pub(crate) request_id: String,
    /// The number that tells the attempts of one request apart, in a shared sandbox.
    pub(crate) invocation_id: Option<u64>,
    pub(crate) deadline_unix_ms: u64,
    pub(crate) invoked_arn: String,
    pub(crate) trace_id: String,
    pub(crate) client_context: String,
    pub(crate) tenant: Option<TenantId>,
    pub(crate) payload: Bytes,
}

/// The destination of the response. Responding consumes it.
#[derive(Debug)]
pub(crate) struct Responder {
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) id: u64,
    /// The counter of the gateway's invocation requests for this function version.
    pub(crate) received: RequestCounter,
    /// The flow-control window of a caller that accepts a streamed response.
    pub(crate) window: Option<Arc<SendWindow>>,
}

impl Responder {
    /// Returns the channel for the parts of a streamed response, if the caller accepts parts.
    pub(crate) fn parts(&self) -> Option<PartSender> {
        let window = Arc::clone(self.window.as_ref()?);
        Some(PartSender {
            outbox: Arc::clone(&self.outbox),
            id: self.id,
            window,
        })
    }
}

impl Invocation {
    /// Returns the event for the runtime.
    pub(crate) fn delivery(&self, deadline_unix_ms: u64) -> RuntimeEvent {
        RuntimeEvent {
            request_id: self.request_id.clone(),
            invocation_id: None,
            deadline_unix_ms,
            invoked_arn: self.invoked_arn.clone(),
            trace_id: self.trace_id.clone(),
            client_context: self.client_context.clone(),
            tenant: self.version.tenant.clone(),
            payload: self.payload.clone(),
        }
    }

    /// Sends the response. The function ran, or failed in a way that the caller must see.
    pub(crate) fn respond(self, outcome: InvocationOutcome) {
        let Self { permit, reply, .. } = self;
        if planted::is_planted(PlantedBug::PermitLeaked) && !outcome.function_error.is_empty() {
            std::mem::forget(permit);
            return reply.outbox.respond(reply.id, outcome);
        }
        // The permit is released first, so that it is free when the response arrives.
        drop(permit);
        reply.outbox.respond(reply.id, outcome);
    }

    /// Rejects the invocation. The function did not get the event, so the gateway can send it to
    /// another sandbox.
    pub(crate) fn reject(self, reason: Reason, idle: impl FnOnce() -> u32) {
        let Self { permit, reply, .. } = self;
        drop(permit);
        let free = reply.received.count_idle(idle);
        reply.outbox.reject(reply.id, reason, free);
    }
}
