//! One run of a function without a waiting client, on the shared invoke path. The run is for an
//! event from the log or from an event source.

use std::sync::Arc;

use bytes::Bytes;
use hearth_core::error::ErrorCode;
use hearth_core::name::{FunctionRef, Qualifier};
use hearth_core::tenant::{self, TenantId};
use hearth_routing::{
    FunctionRecord, InvocationOrigin, InvokeCall, InvokeError, InvokeOutcome, VersionEntry,
    WaitPolicy, lineage, payload_or_empty_object,
};
use tracing::{Instrument as _, info_span};

use super::EventRunner;
use crate::events::retry::AttemptOutcome;

/// A function in its current state.
#[derive(Debug)]
pub struct ResolvedFunction {
    /// The function's record from the gateway's catalog.
    pub record: Arc<FunctionRecord>,
    /// The version that the qualifier names.
    pub version: Arc<VersionEntry>,
}

/// The parameters of a run.
pub(crate) struct RunParams {
    pub(crate) request_id: String,
    /// The qualifier from the request.
    pub(crate) qualifier: Option<Qualifier>,
    pub(crate) tenant: Option<TenantId>,
    /// The X-Amzn-Trace-Id of the event or message that caused the run.
    pub(crate) trace_id: String,
    pub(crate) payload: Bytes,
    pub(crate) origin: InvocationOrigin,
}

/// Finds the function of a run. An alias is resolved each time.
pub(crate) async fn find(
    events: &EventRunner,
    function: &FunctionRef,
) -> Result<ResolvedFunction, AttemptOutcome> {
    let record = events.functions.lookups.find_for_event(function).await;
    let record = record.map_err(|error| match error.code {
        ErrorCode::NotFound => AttemptOutcome::FunctionDeleted,
        _ => {
            super::log_retry("a function cannot be looked up", &error);
            AttemptOutcome::SystemError
        }
    })?;
    let version = record.find(
        function.qualifier.as_ref(),
        events.functions.node_env.random.u64(),
    );
    let version = version.ok_or(AttemptOutcome::FunctionDeleted)?;
    Ok(ResolvedFunction { record, version })
}

/// Runs the function once.
pub(crate) async fn run(
    events: &EventRunner,
    run: RunParams,
    found: &ResolvedFunction,
) -> (AttemptOutcome, Option<InvokeOutcome>) {
    let version = &found.version;
    let mut call = InvokeCall {
        request_id: run.request_id,
        payload: payload_or_empty_object(run.payload),
        client_context: String::new(),
        log_tail: false,
        invoked_arn: match &run.qualifier {
            Some(qualifier) => format!("{}:{qualifier}", version.arn),
            None => version.arn.clone(),
        },
        parts: None,
        // Dispatchers and readers retry, and a throttle makes them take less from their sources.
        wait: WaitPolicy::Shed,
        origin: Box::new(run.origin),
        tenant: run.tenant,
        trace_id: run.trace_id,
        traceparent: String::new(),
        entry: Arc::clone(version),
    };
    if version.is_stopped() {
        events
            .functions
            .invoker
            .record_throttle(call, version.throttle_reason());
        return (AttemptOutcome::ZeroConcurrency, None);
    }
    if version.check_invocable().is_err() {
        // The function is pending, or its creation failed.
        return (AttemptOutcome::SystemError, None);
    }
    if tenant::check(version.isolates_tenants, call.tenant.as_ref()).is_err() {
        // The event's tenant does not fit the function's tenant isolation. So the original function
        // was deleted, and a different function now has its name.
        return (AttemptOutcome::FunctionDeleted, None);
    }
    if lineage::enter(&mut call.trace_id, version.mark, version.may_loop).is_err() {
        let (metrics, unix_ms) = (&events.functions.metrics, events.functions.unix_ms());
        metrics.count_invocations(
            "RecursiveInvocationsDropped",
            version,
            &call.invoked_arn,
            1,
            unix_ms,
        );
        events
            .functions
            .invoker
            .record_throttle(call, crate::codes::RECURSIVE_INVOCATION.name);
        return (AttemptOutcome::RecursiveLoop, None);
    }
    events.metrics.attempts.inc();
    let span = info_span!("event", request_id = call.request_id);
    call.traceparent = hearth_node::telemetry::traceparent(&span).unwrap_or_default();
    match events.functions.invoker.invoke(call).instrument(span).await {
        Ok(outcome) if outcome.function_error.is_empty() => {
            (AttemptOutcome::Succeeded, Some(outcome))
        }
        Ok(outcome) => (AttemptOutcome::FunctionError, Some(outcome)),
        Err(error) => (classify_error(&error), None),
    }
}

/// Converts an invocation error to the outcome of an attempt. AWS retries "throttling errors (429)
/// and system errors (500-series)", neither of which the function caused.
fn classify_error(error: &InvokeError) -> AttemptOutcome {
    match error {
        InvokeError::WaitedTooLong | InvokeError::NoWorker | InvokeError::MemoryPressure => {
            AttemptOutcome::NoCapacity
        }
        InvokeError::Limited { .. } if error.is_lack_of_capacity() => AttemptOutcome::NoCapacity,
        InvokeError::Throttled { .. } | InvokeError::Limited { .. } => AttemptOutcome::Throttled,
        // `Deleted` is retried like a system error, because it comes from this gateway's catalog,
        // which may be stale. The next attempt queries a controller.
        InvokeError::Deleted
        | InvokeError::NoProvider(_)
        | InvokeError::NotRunnable(_)
        | InvokeError::Superseded
        | InvokeError::Lost
        | InvokeError::NoResponse => AttemptOutcome::SystemError,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_not_dropped_by_the_word_of_the_catalog() {
        assert_eq!(
            classify_error(&InvokeError::Deleted),
            AttemptOutcome::SystemError
        );
    }
}
