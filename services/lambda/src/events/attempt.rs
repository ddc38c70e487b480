//! One attempt of an event: decide whether to run it, run it, and decide what happens to it next.
//! The rules are in `crate::events::retry`.

use std::sync::OnceLock;

use hearth_core::events::Event;
use hearth_core::ids::UnixMs;
use hearth_core::messages::{MessageChange, MessageStep};
use hearth_core::name::FunctionRef;
use hearth_records::Trigger;
use hearth_routing::{InvocationOrigin, InvokeOutcome};
use tracing::debug;

use super::log::LeasedEvent;
use super::log_time::LogTime;
use super::notify::{self, EventCompletion};
use super::run::{ResolvedFunction, RunParams, find, run};
use super::run_slots::RunSlot;
use super::{EventRunner, function_ref};
use crate::events::retry::{EventDecision, RetryRules, after_attempt, before_attempt};

/// Runs an event that this gateway has leased, and notifies the function's destinations if that
/// completes the event. As soon as the function has responded, the event's run slot is released and
/// the decision about the event is stored in `decided`.
pub(super) async fn attempt(
    events: &EventRunner,
    event: LeasedEvent,
    time: LogTime,
    mut run_slot: RunSlot,
    decided: &OnceLock<EventDecision>,
) -> MessageChange {
    let entry = &event.entry;
    let found = find(events, &function(entry)).await;
    let rules = match &found {
        Ok(found) => {
            let members = found.record.event_invoke(entry.details.qualifier.as_ref());
            RetryRules::from_config(members, events.options.retry_base_delay.as_millis())
        }
        // Harmless: `find` logged the cause, which becomes the attempt's outcome below.
        Err(_) => RetryRules::UNKNOWN,
    };
    let (end, outcome) =
        match before_attempt(&entry.progress, &rules, time.at(events.functions.now())) {
            Some(decision) => {
                // This event does not run, so another event may have its run slot.
                run_slot.end(None);
                // Harmless: destinations are notified only if the function's rules were found.
                return settle(events, event, found.ok(), decision, None).await;
            }
            None => match &found {
                Ok(found) => {
                    record_age(events, entry, time.at(events.functions.now()));
                    run(events, run_of(&event), found).await
                }
                Err(end) => (*end, None),
            },
        };
    run_slot.end(Some(end));
    let [.., high, low] = events.functions.node_env.random.u64().to_be_bytes();
    let jitter = u16::from_be_bytes([high, low]);
    let now = time.at(events.functions.now());
    let decision = after_attempt(end, &entry.progress, &rules, now, jitter);
    if outcome.is_some() {
        // Harmless: this is the only place that sets the value.
        let _ = decided.set(decision);
    }
    debug!(
        request_id = entry.request_id,
        ?end,
        ?decision,
        "an event attempt completed"
    );
    // Harmless: a failed lookup is already the attempt's outcome.
    let mut change = settle(events, event, found.ok(), decision, outcome).await;
    if let MessageStep::Return { reason, .. } = &mut change.step {
        *reason = Some(end.as_str().to_owned());
    }
    change
}

async fn settle(
    events: &EventRunner,
    event: LeasedEvent,
    found: Option<ResolvedFunction>,
    decision: EventDecision,
    outcome: Option<InvokeOutcome>,
) -> MessageChange {
    if decision.drops_event() {
        events.count("AsyncEventsDropped", &function(&event.entry));
    }
    if let (EventDecision::Deliver { condition, .. }, Some(found)) = (decision, found) {
        let ending = EventCompletion {
            at: UnixMs(events.functions.unix_ms()),
            event: &event,
            trace_id: outcome.as_ref().and_then(|one| one.trace_id.clone()),
            condition,
            mark: found.version.mark,
            attempts: event
                .entry
                .progress
                .after(decision.burns_attempt())
                .attempts,
        };
        notify::notify_all(events, &found.record, &found.version, &ending, outcome).await;
    }
    MessageChange {
        lease: event.lease,
        step: decision.step(),
    }
}

fn record_age(events: &EventRunner, entry: &Event, now: UnixMs) {
    let (functions, age_ms) = (
        &events.functions,
        now.0.saturating_sub(entry.progress.counted_from.0),
    );
    functions
        .metrics
        .record_event_age(&function(entry), age_ms, functions.unix_ms());
}

fn function(entry: &Event) -> FunctionRef {
    function_ref(&entry.function, &entry.details)
}

fn run_of(event: &LeasedEvent) -> RunParams {
    let entry = &event.entry;
    RunParams {
        request_id: entry.request_id.clone(),
        qualifier: entry.details.qualifier.clone(),
        tenant: entry.details.tenant.clone(),
        trace_id: entry.details.trace_id.clone(),
        payload: event.payload.clone(),
        origin: InvocationOrigin {
            trigger: Trigger {
                is_async: true,
                attempt: Some(entry.progress.attempts),
                ..Trigger::from_source(entry.details.source.clone())
            },
            queued: entry
                .tried
                .last()
                .map(|attempt| attempt.at)
                .max(Some(entry.progress.counted_from)),
            trace_ids: Vec::new(),
        },
    }
}
