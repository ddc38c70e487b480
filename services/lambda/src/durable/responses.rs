//! Converts operations and journals to AWS's response format.

use hearth_kit::timestamp;

use super::names::callback_id;
use super::state::{Entry, EntryEvent, Operation, OperationInfo, OperationKind, State, Status};
use crate::{
    CallbackDetails, CallbackFailedDetails, CallbackStartedDetails, CallbackSucceededDetails,
    CallbackTimedOutDetails, ChainedInvokeDetails, ChainedInvokeFailedDetails,
    ChainedInvokeStartedDetails, ChainedInvokeStoppedDetails, ChainedInvokeSucceededDetails,
    ChainedInvokeTimedOutDetails, ContextDetails, ContextFailedDetails, ContextStartedDetails,
    ContextSucceededDetails, ErrorObject, Event, EventError, EventInput, EventPauseReason,
    EventResult, EventResumeReason, ExecutionDetails, ExecutionFailedDetails,
    ExecutionPausedDetails, ExecutionResumedDetails, ExecutionStartedDetails,
    ExecutionStoppedDetails, ExecutionSucceededDetails, ExecutionTimedOutDetails,
    InvocationCompletedDetails, RetryDetails, StepDetails, StepFailedDetails, StepStartedDetails,
    StepSucceededDetails, WaitCancelledDetails, WaitDetails, WaitStartedDetails,
    WaitSucceededDetails,
};

/// Returns the name of a kind or a status in AWS's form.
pub(super) fn name(value: impl serde::Serialize) -> Option<String> {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => Some(name),
        _ => None,
    }
}

fn number(value: u32) -> Option<i32> {
    i32::try_from(value).ok()
}

/// Returns an operation as the function gets it.
pub(super) fn operation(arn: &str, one: &Operation) -> crate::Operation {
    let (payload, error) = (one.payload.clone(), one.error.clone());
    let mut output = crate::Operation {
        id: Some(one.id.clone()),
        parent_id: one.about.parent.clone(),
        name: one.about.name.clone(),
        type_: name(one.about.kind),
        sub_type: one.about.sub_type.clone(),
        start_timestamp: Some(timestamp(one.started)),
        end_timestamp: one.ended.map(timestamp),
        status: name(one.status),
        ..crate::Operation::default()
    };
    match one.about.kind {
        OperationKind::Execution => {
            output.execution_details = Some(ExecutionDetails {
                input_payload: payload,
            });
        }
        OperationKind::Context => {
            output.context_details = Some(ContextDetails {
                replay_children: Some(one.replays),
                result: payload,
                error,
            });
        }
        OperationKind::Step => {
            output.step_details = Some(StepDetails {
                attempt: Some(one.attempts),
                next_attempt_timestamp: one.due.map(timestamp),
                result: payload,
                error,
            });
        }
        OperationKind::Wait => {
            let end = u64::from(one.about.seconds) * 1_000;
            output.wait_details = Some(WaitDetails {
                scheduled_end_timestamp: Some(timestamp(one.started.saturating_add(end))),
            });
        }
        OperationKind::Callback => {
            output.callback_details = Some(CallbackDetails {
                callback_id: Some(callback_id(arn, &one.id)),
                result: payload,
                error,
            });
        }
        OperationKind::ChainedInvoke => {
            output.chained_invoke_details = Some(ChainedInvokeDetails {
                result: payload,
                error,
            });
        }
    }
    output
}

/// Builds an execution's history.
#[derive(Debug)]
pub(super) struct HistoryBuilder<'a> {
    pub(super) arn: &'a str,
    /// Whether the events have inputs, results and errors.
    pub(super) has_data: bool,
}

/// The data from which one history event is built: an operation and its journal entry.
struct EventParts<'a> {
    about: &'a OperationInfo,
    attempts: i32,
    entry: Entry,
}

impl HistoryBuilder<'_> {
    /// Returns the events of a journal.
    pub(super) fn events(&self, journal: Vec<Entry>) -> Vec<Event> {
        let mut state = State::default();
        let mut events = Vec::new();
        // Collect the targets of chained invocations first. The event for an invocation's start
        // shows its target, but only its last journal entry records the target.
        let targets = journal
            .iter()
            .filter_map(|entry| Some((entry.id.clone(), entry.target.clone()?)));
        let targets: std::collections::BTreeMap<_, _> = targets.collect();
        for mut entry in journal {
            state.apply(entry.clone());
            entry.target = targets.get(&entry.id).cloned();
            let Some(event) = self.event(&state, entry) else {
                continue;
            };
            events.push(Event {
                event_id: i32::try_from(events.len() + 1).ok(),
                ..event
            });
        }
        events
    }

    fn event(&self, state: &State, entry: Entry) -> Option<Event> {
        let at = entry.at;
        let status = match entry.change {
            EntryEvent::To(Status::Ready) => return None,
            EntryEvent::Invoked => return Some(self.invoked(entry)),
            EntryEvent::Paused | EntryEvent::Resumed => return Some(self.paused(entry)),
            EntryEvent::To(status) => status,
        };
        let operation = state.find(&entry.id)?;
        let about = &operation.about;
        let parts = EventParts {
            about,
            attempts: operation.attempts,
            entry,
        };
        let mut event = Event {
            sub_type: about.sub_type.clone(),
            id: Some(operation.id.clone()),
            name: about.name.clone(),
            parent_id: about.parent.clone(),
            event_timestamp: Some(timestamp(at)),
            ..Event::default()
        };
        let kind = match about.kind {
            OperationKind::Execution => self.execution(&mut event, status, parts),
            OperationKind::Context => self.context(&mut event, status, parts),
            OperationKind::Step => self.step(&mut event, status, parts),
            OperationKind::Wait => self.wait(&mut event, status, parts),
            OperationKind::Callback => self.callback(&mut event, status, parts),
            OperationKind::ChainedInvoke => self.chained(&mut event, status, parts),
        };
        event.event_type = Some(kind.to_owned());
        Some(event)
    }

    fn input(&self, payload: Option<String>) -> Option<EventInput> {
        Some(EventInput {
            truncated: Some(!self.has_data && payload.is_some()),
            payload: payload.filter(|_| self.has_data),
        })
    }

    fn result(&self, payload: Option<String>) -> Option<EventResult> {
        Some(EventResult {
            truncated: Some(!self.has_data && payload.is_some()),
            payload: payload.filter(|_| self.has_data),
        })
    }

    fn error(&self, error: Option<ErrorObject>) -> Option<EventError> {
        Some(EventError {
            truncated: Some(!self.has_data && error.is_some()),
            payload: error.filter(|_| self.has_data),
        })
    }

    fn invoked(&self, entry: Entry) -> Event {
        let error = entry.error.and_then(|error| self.error(Some(error)));
        Event {
            event_type: Some("InvocationCompleted".to_owned()),
            event_timestamp: Some(timestamp(entry.at)),
            invocation_completed_details: Some(InvocationCompletedDetails {
                start_timestamp: entry.time.map(timestamp),
                end_timestamp: Some(timestamp(entry.at)),
                request_id: Some(entry.id),
                error,
            }),
            ..Event::default()
        }
    }

    fn paused(&self, entry: Entry) -> Event {
        let truncated = Some(!self.has_data && entry.payload.is_some());
        let payload = entry.payload.filter(|_| self.has_data);
        let at = Some(timestamp(entry.at));
        let event = Event {
            event_timestamp: at,
            ..Event::default()
        };
        if entry.change == EntryEvent::Paused {
            return Event {
                event_type: Some("ExecutionPaused".to_owned()),
                execution_paused_details: Some(ExecutionPausedDetails {
                    pause_request_timestamp: at,
                    reason: Some(EventPauseReason { payload, truncated }),
                    execution_timeout_paused: Some(entry.replays),
                }),
                ..event
            };
        }
        Event {
            event_type: Some("ExecutionResumed".to_owned()),
            execution_resumed_details: Some(ExecutionResumedDetails {
                resume_request_timestamp: at,
                reason: Some(EventResumeReason { payload, truncated }),
            }),
            ..event
        }
    }

    fn execution(&self, event: &mut Event, status: Status, parts: EventParts<'_>) -> &'static str {
        let Entry { payload, error, .. } = parts.entry;
        match status {
            Status::Succeeded => {
                let result = self.result(payload);
                event.execution_succeeded_details = Some(ExecutionSucceededDetails { result });
                "ExecutionSucceeded"
            }
            Status::TimedOut => {
                let error = self.error(error);
                event.execution_timed_out_details = Some(ExecutionTimedOutDetails { error });
                "ExecutionTimedOut"
            }
            Status::Stopped => {
                let error = self.error(error);
                event.execution_stopped_details = Some(ExecutionStoppedDetails { error });
                "ExecutionStopped"
            }
            Status::Failed => {
                let error = self.error(error);
                event.execution_failed_details = Some(ExecutionFailedDetails { error });
                "ExecutionFailed"
            }
            Status::Started | Status::Pending | Status::Ready | Status::Cancelled => {
                event.execution_started_details = Some(ExecutionStartedDetails {
                    input: self.input(payload),
                    execution_timeout: number(parts.about.seconds),
                });
                "ExecutionStarted"
            }
        }
    }

    fn context(&self, event: &mut Event, status: Status, parts: EventParts<'_>) -> &'static str {
        let Entry { payload, error, .. } = parts.entry;
        match status {
            Status::Succeeded => {
                let result = self.result(payload);
                event.context_succeeded_details = Some(ContextSucceededDetails { result });
                "ContextSucceeded"
            }
            Status::Failed => {
                let error = self.error(error);
                event.context_failed_details = Some(ContextFailedDetails { error });
                "ContextFailed"
            }
            _ => {
                event.context_started_details = Some(ContextStartedDetails {});
                "ContextStarted"
            }
        }
    }

    /// Fills in the history event of a step, and returns the event's type. A step that will be
    /// retried has either failed, or succeeded with a state to continue from.
    fn step(&self, event: &mut Event, status: Status, parts: EventParts<'_>) -> &'static str {
        let Entry {
            payload,
            error,
            time,
            at,
            ..
        } = parts.entry;
        if status == Status::Started {
            event.step_started_details = Some(StepStartedDetails {});
            return "StepStarted";
        }
        let delay = time.map(|time| time.saturating_sub(at) / 1_000);
        let retry_details = Some(RetryDetails {
            current_attempt: Some(parts.attempts),
            next_attempt_delay_seconds: delay.and_then(|delay| i32::try_from(delay).ok()),
        });
        if status == Status::Failed || error.is_some() {
            event.step_failed_details = Some(StepFailedDetails {
                error: self.error(error),
                retry_details,
            });
            return "StepFailed";
        }
        event.step_succeeded_details = Some(StepSucceededDetails {
            result: self.result(payload),
            retry_details,
        });
        "StepSucceeded"
    }

    fn wait(&self, event: &mut Event, status: Status, parts: EventParts<'_>) -> &'static str {
        let duration = number(parts.about.seconds);
        match status {
            Status::Succeeded => {
                event.wait_succeeded_details = Some(WaitSucceededDetails { duration });
                "WaitSucceeded"
            }
            Status::Cancelled => {
                let error = self.error(parts.entry.error);
                event.wait_cancelled_details = Some(WaitCancelledDetails { error });
                "WaitCancelled"
            }
            _ => {
                let end = u64::from(parts.about.seconds) * 1_000;
                event.wait_started_details = Some(WaitStartedDetails {
                    duration,
                    scheduled_end_timestamp: Some(timestamp(parts.entry.at.saturating_add(end))),
                });
                "WaitStarted"
            }
        }
    }

    fn callback(&self, event: &mut Event, status: Status, parts: EventParts<'_>) -> &'static str {
        let Entry { payload, error, .. } = parts.entry;
        match status {
            Status::Succeeded => {
                let result = self.result(payload);
                event.callback_succeeded_details = Some(CallbackSucceededDetails { result });
                "CallbackSucceeded"
            }
            Status::TimedOut => {
                let error = self.error(error);
                event.callback_timed_out_details = Some(CallbackTimedOutDetails { error });
                "CallbackTimedOut"
            }
            Status::Failed => {
                let error = self.error(error);
                event.callback_failed_details = Some(CallbackFailedDetails { error });
                "CallbackFailed"
            }
            _ => {
                event.callback_started_details = Some(CallbackStartedDetails {
                    callback_id: Some(callback_id(self.arn, &parts.entry.id)),
                    heartbeat_timeout: number(parts.about.silence_s).filter(|s| *s > 0),
                    timeout: number(parts.about.seconds).filter(|s| *s > 0),
                });
                "CallbackStarted"
            }
        }
    }

    fn chained(&self, event: &mut Event, status: Status, parts: EventParts<'_>) -> &'static str {
        let Entry {
            payload,
            error,
            target,
            ..
        } = parts.entry;
        match status {
            Status::Succeeded => {
                let result = self.result(payload);
                event.chained_invoke_succeeded_details =
                    Some(ChainedInvokeSucceededDetails { result });
                "ChainedInvokeSucceeded"
            }
            Status::Failed => {
                let error = self.error(error);
                event.chained_invoke_failed_details = Some(ChainedInvokeFailedDetails { error });
                "ChainedInvokeFailed"
            }
            Status::TimedOut => {
                let error = self.error(error);
                event.chained_invoke_timed_out_details =
                    Some(ChainedInvokeTimedOutDetails { error });
                "ChainedInvokeTimedOut"
            }
            Status::Stopped => {
                let error = self.error(error);
                event.chained_invoke_stopped_details = Some(ChainedInvokeStoppedDetails { error });
                "ChainedInvokeStopped"
            }
            _ => {
                event.chained_invoke_started_details = Some(ChainedInvokeStartedDetails {
                    function_name: parts.about.function.clone(),
                    tenant_id: parts.about.tenant.clone(),
                    input: self.input(payload),
                    executed_version: target.as_ref().map(|target| target.version.clone()),
                    durable_execution_arn: target
                        .as_ref()
                        .and_then(|target| target.execution_arn.clone()),
                });
                "ChainedInvokeStarted"
            }
        }
    }
}
