//! The lifecycle of an execution: when its function is invoked, and how an invocation's result is
//! handled. This module is pure logic, and `drive` executes its decisions.
//!
//! ```text
//!            claim                    release: PENDING, or a failure with attempts left
//!   idle --------------> invoked ----------------------------------------------------> idle
//!     |                     |
//!     |  time limit, stop   |  release: SUCCEEDED, FAILED, no attempt left
//!     +-------------------> ended
//! ```
//!
//! A log message, the job, drives the execution. Another message may come for a callback. The
//! newest message that invoked the function is the job, and all others are dropped.

use std::collections::BTreeMap;

use hearth_core::store::{Blob, DocumentType};
use hearth_kit::durable::EncryptedBlob;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::state::{Entry, EntryEvent, OperationInfo, OperationKind, State, Status, error};
use crate::ErrorObject;

/// The maximum number of consecutive failed invocations.
const FAILURES_MAX: u32 = 5;
/// The maximum number of consecutive invocations that return `PENDING` although the execution is
/// not waiting for anything.
const IDLE_MAX: u32 = 3;
/// The backoff after a failed invocation, in milliseconds.
const PAUSE_MS: u64 = 5_000;
/// The backoff after an invocation that found no capacity, in milliseconds.
const BUSY_PAUSE_MS: u64 = 1_000;
/// The maximum lifetime of a paused execution, in milliseconds: "An execution with a paused timeout
/// still times out 366 days after it started."
const PAUSED_MAX_MS: u64 = 366 * 86_400_000;
/// How long an execution may be overdue without an invocation before it counts as orphaned, in
/// milliseconds.
const FORGOTTEN_MS: u64 = 60_000;
const INVALID: &str = "InvalidParameterValueException";

/// The immutable properties of an execution.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ExecutionInfo {
    /// The execution's unique id, which is the last part of its ARN.
    pub(super) id: String,
    pub(super) name: String,
    pub(super) function: String,
    /// The function version that all invocations of the execution run.
    pub(super) version: String,
    /// The qualifier (version or alias) in the request that started the execution.
    pub(super) qualifier: Option<String>,
    pub(super) tenant: Option<String>,
    pub(super) trace_id: String,
    /// SHA-256 of the input.
    pub(super) input: String,
    pub(super) started: u64,
    pub(super) timeout_s: u32,
    pub(super) retention_days: u32,
    /// The receiver of the result.
    pub(super) receiver: ResultReceiver,
}

/// The receiver of an execution's result, besides the clients that request it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum ResultReceiver {
    None,
    /// The result goes to the destinations that the function has for asynchronous invocations.
    Destinations,
    /// The result completes a chained invocation in another execution.
    Operation {
        execution: String,
        id: String,
    },
}

/// An invocation in progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ActiveInvocation {
    pub(super) id: String,
    since: u64,
    /// The number of checkpoints that the invocation has sent so far. The count is part of the
    /// checkpoint token.
    pub(super) checkpoints: u32,
}

/// A pause of an execution.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Pause {
    pub(super) at: u64,
    /// Whether the execution's timeout is paused too.
    pub(super) holds_time: bool,
    pub(super) reason: Option<String>,
    /// The client token of the request that paused the execution.
    pub(super) token: Option<String>,
}

/// An execution without its operations, as it is stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ExecutionRecord {
    pub(super) info: ExecutionInfo,
    pub(super) status: Status,
    pub(super) ended: Option<u64>,
    /// The number of stored pages of the journal.
    pub(super) pages: u32,
    /// The journal of a completed execution, after its pages have left the controllers' memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) archive: Option<EncryptedBlob>,
    /// The id of the job (a message in the message log) that drives the execution. It is empty
    /// before the first job, and after the result was delivered to the receiver.
    pub(super) job: String,
    pub(super) run: Option<ActiveInvocation>,
    /// The number of the last journal entry that the function has seen.
    pub(super) seen: u32,
    /// When the function must be invoked even if nothing changes.
    pub(super) next: Option<u64>,
    failures: u32,
    /// The client token of the last checkpoint, and the number of the first journal entry in its
    /// response. They allow a retried checkpoint to get the same response.
    pub(super) last: Option<(String, u32)>,
    pub(super) pause: Option<Pause>,
    pub(super) times: ExecutionTimes,
}

/// The timestamps of an execution, in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ExecutionTimes {
    /// The time at which a job must resume the execution.
    pub(super) due: u64,
    /// The total time by which pauses have extended the execution's time limit.
    held: u64,
    /// The last heartbeat of each open callback, by operation index.
    pub(super) heartbeats: BTreeMap<usize, u64>,
    /// Whether a chained invocation is open, so that a timer must check its job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_open_chain: bool,
}

impl DocumentType for ExecutionRecord {
    const KIND: &'static str = "lambda/durable-execution";

    fn blobs(&self) -> Vec<Blob> {
        self.archive.iter().map(|archive| archive.blob).collect()
    }
}

impl ExecutionRecord {
    /// Returns the status in AWS's form.
    pub(super) fn status_name(&self) -> Option<String> {
        let name = match self.status {
            Status::Started if self.pause.is_none() => "RUNNING",
            Status::Started if self.run.is_some() => "PAUSING",
            Status::Started => "PAUSED",
            status => return super::responses::name(status),
        };
        Some(name.to_owned())
    }

    /// Whether the execution is overdue, which means that it has no job. That happens if a gateway
    /// fails between changing an execution and queuing the job for the change.
    pub(super) fn is_orphaned(&self, now: u64) -> bool {
        let is_owed = !self.job.is_empty() && self.info.receiver != ResultReceiver::None;
        let since = match self.ended {
            Some(completed) => is_owed.then_some(completed),
            None => self.run.is_none().then_some(self.times.due),
        };
        since.is_some_and(|since| since.saturating_add(FORGOTTEN_MS) <= now)
    }
}

/// An execution being modified, with the new entries of its journal.
#[derive(Clone, Debug)]
pub(super) struct ExecutionDraft {
    pub(super) head: ExecutionRecord,
    pub(super) state: State,
    pub(super) new: Vec<Entry>,
}

/// The next step of a job.
#[derive(Debug, PartialEq)]
pub(super) enum NextStep {
    /// The function must be invoked. The operations with these ids have changed since its last
    /// invocation.
    Invoke { run: String, changed: Vec<String> },
    /// Nothing is due before this time.
    Wait(u64),
    /// The execution has completed, and its receiver must get the result.
    Finish,
    /// This job is obsolete, because another job drives the execution.
    Leave,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum DurableInvocationResult {
    Succeeded(Option<String>),
    Failed(ErrorObject),
    Pending,
    /// The function crashed, and may be invoked again.
    Broken(ErrorObject),
    /// The function did not run, because there was no capacity for it.
    Busy,
}

impl DurableInvocationResult {
    /// Parses a function's response.
    pub(super) fn read(payload: &[u8]) -> Self {
        let invalid = |text: &str| Self::Failed(error(INVALID, text));
        // Harmless: the execution fails, and says that the output is invalid.
        let Ok(Value::Object(response)) = hearth_core::json::from_slice(payload) else {
            return invalid("Invalid invocation output.");
        };
        let sent = |name: &str| response.get(name).filter(|value| !value.is_null());
        let (result, failure) = (sent("Result"), sent("Error"));
        match sent("Status").and_then(Value::as_str) {
            Some("SUCCEEDED") if failure.is_some() => {
                invalid("Cannot provide an Error for SUCCEEDED status.")
            }
            Some("SUCCEEDED") => Self::Succeeded(result.map(|result| match result {
                Value::String(text) => text.clone(),
                other => other.to_string(),
            })),
            Some("FAILED") if result.is_some() => {
                invalid("Cannot provide a Result for FAILED status.")
            }
            Some("FAILED") => match failure.cloned().map(serde_json::from_value) {
                None => Self::Failed(ErrorObject::default()),
                Some(Ok(failure)) => Self::Failed(failure),
                Some(Err(cause)) => invalid(&format!("Invalid Error in the output: {cause}")),
            },
            Some("PENDING") => Self::Pending,
            Some(other) => invalid(&format!("Unexpected invocation status: {other}")),
            None => invalid("Response status is required"),
        }
    }
}

impl ExecutionDraft {
    /// Starts an execution.
    pub(super) fn begin(info: ExecutionInfo, input: String) -> Self {
        let first = Entry {
            about: Some(OperationInfo {
                kind: OperationKind::Execution,
                parent: None,
                name: Some(info.name.clone()),
                sub_type: None,
                seconds: info.timeout_s,
                silence_s: 0,
                function: None,
                tenant: None,
                job: None,
            }),
            payload: Some(input),
            ..Entry::new(info.started, &info.id, EntryEvent::To(Status::Started))
        };
        let head = ExecutionRecord {
            status: Status::Started,
            ended: None,
            pages: 0,
            archive: None,
            job: String::new(),
            run: None,
            seen: 0,
            next: Some(info.started),
            failures: 0,
            last: None,
            pause: None,
            times: ExecutionTimes::default(),
            info,
        };
        let mut draft = Self {
            head,
            state: State::default(),
            new: Vec::new(),
        };
        draft.push(first);
        draft
    }

    /// Adds an entry to the journal.
    pub(super) fn push(&mut self, entry: Entry) {
        self.state.apply(entry.clone());
        self.new.push(entry);
    }

    /// Applies the timer events that are due by `now`, such as expired waits and timeouts.
    pub(super) fn advance_to(&mut self, now: u64) {
        if self.head.ended.is_none() {
            for entry in self.state.due(now) {
                self.push(entry);
            }
        }
    }

    /// Returns the time at which the execution times out.
    pub(super) fn limit(&self) -> u64 {
        let info = &self.head.info;
        let pause = self.head.pause.as_ref();
        let limit_ms = if pause.is_some_and(|pause| pause.holds_time) {
            PAUSED_MAX_MS
        } else {
            u64::from(info.timeout_s) * 1_000 + self.head.times.held
        };
        info.started.saturating_add(limit_ms.min(PAUSED_MAX_MS))
    }

    /// Records a callback's heartbeat, if it has a heartbeat timeout.
    pub(super) fn record_heartbeat(&mut self, id: &str, now: u64) {
        let Some(position) = self.state.index_of(id) else {
            return;
        };
        if self.state.record_heartbeat(position, now) {
            let heartbeats = &mut self.head.times.heartbeats;
            let all = &self.state.operations;
            let is_open =
                |position: usize| all.get(position).is_some_and(|one| one.silent.is_some());
            heartbeats.retain(|position, _| is_open(*position));
            heartbeats.insert(position, now);
        }
    }

    /// Returns the time at which a job must resume the execution.
    pub(super) fn due(&self, now: u64) -> u64 {
        if self.has_updates() && self.head.pause.is_none() {
            now
        } else {
            self.next_due()
        }
    }

    /// Returns the time of the execution's next timer event: an operation's timer, a scheduled
    /// invocation, or the execution's timeout.
    fn next_due(&self) -> u64 {
        let next = self.head.next.filter(|_| self.head.pause.is_none());
        let all = [self.state.next_due(), next].into_iter().flatten();
        all.fold(self.limit(), u64::min)
    }

    /// Whether there are updates that the function has not seen.
    fn has_updates(&self) -> bool {
        self.state.changed(self.head.seen).next().is_some()
    }

    /// Completes the execution. `job` is the message that delivers the result.
    pub(super) fn end(&mut self, entry: Entry, job: &str) {
        job.clone_into(&mut self.head.job);
        self.state.apply(entry.clone());
        self.take(vec![entry]);
    }

    /// Appends journal entries that were already applied to the state. If one of them completes the
    /// execution, its status and end time are recorded.
    pub(super) fn take(&mut self, entries: Vec<Entry>) {
        let own = &self.head.info.id;
        let last = entries.iter().rfind(|entry| entry.id == *own);
        if let Some((at, EntryEvent::To(status))) = last.map(|last| (last.at, last.change)) {
            self.head.status = status;
            self.head.ended = Some(at);
        }
        self.new.extend(entries);
    }

    /// Builds the execution's final journal entry.
    pub(super) fn final_entry(&self, status: Status, now: u64) -> Entry {
        Entry::new(now, &self.head.info.id, EntryEvent::To(status))
    }

    /// Resumes a paused execution. `job` drives the execution from then on, unless an invocation is
    /// still running. Returns whether the execution was paused.
    pub(super) fn resume(&mut self, entry: Entry, job: &str) -> bool {
        let Some(pause) = self.head.pause.take_if(|_| self.head.ended.is_none()) else {
            return false;
        };
        if pause.holds_time {
            self.head.times.held += entry.at.saturating_sub(pause.at);
        }
        if self.head.run.is_none() {
            job.clone_into(&mut self.head.job);
        }
        self.push(entry);
        true
    }

    /// Claims the execution for a job, and decides the next step. `run` is the id of the next
    /// invocation.
    pub(super) fn claim(&mut self, job: &str, run: String, now: u64) -> NextStep {
        if self.head.ended.is_some() {
            return if self.head.job == job {
                NextStep::Finish
            } else {
                NextStep::Leave
            };
        }
        let is_own = self.head.job == job || self.head.job.is_empty();
        if self.head.run.is_some() && !is_own {
            return NextStep::Leave;
        }
        if now >= self.limit() {
            let text = "The durable execution exceeded its execution timeout.";
            let entry = Entry {
                error: Some(error("Execution.Timeout", text)),
                ..self.final_entry(Status::TimedOut, now)
            };
            self.end(entry, job);
            return NextStep::Finish;
        }
        if self.head.pause.is_some() {
            if self.head.run.take().is_some() {
                self.head.next = Some(now);
            }
            return if is_own {
                NextStep::Wait(self.next_due())
            } else {
                NextStep::Leave
            };
        }
        // If an invocation is still recorded as running, it was this job's own and was lost when
        // its gateway failed. So the function must be invoked again.
        let is_due = self.head.run.is_some() || self.head.next.is_some_and(|at| at <= now);
        if !is_due && !self.has_updates() {
            return if is_own {
                NextStep::Wait(self.next_due())
            } else {
                NextStep::Leave
            };
        }
        let changed = self.state.changed(self.head.seen);
        let changed = changed
            .map(|one| one.id.clone())
            .filter(|id| *id != self.head.info.id);
        let changed = changed.collect();
        let head = &mut self.head;
        head.seen = self.state.entries;
        head.next = None;
        job.clone_into(&mut head.job);
        head.run = Some(ActiveInvocation {
            id: run.clone(),
            since: now,
            checkpoints: 0,
        });
        NextStep::Invoke { run, changed }
    }

    /// Records the result of an invocation, unless a newer invocation has replaced that invocation.
    pub(super) fn release(
        &mut self,
        job: &str,
        run: &str,
        output: DurableInvocationResult,
        now: u64,
    ) {
        if self.head.ended.is_some() {
            return;
        }
        let Some(completed) = self.head.run.take_if(|own| own.id == run) else {
            return;
        };
        self.push(Entry {
            time: Some(completed.since),
            error: match &output {
                DurableInvocationResult::Broken(error) => Some(error.clone()),
                _ => None,
            },
            ..Entry::new(now, run, EntryEvent::Invoked)
        });
        let (max, error, pause) = match output {
            DurableInvocationResult::Succeeded(payload) => {
                let entry = Entry {
                    payload,
                    ..self.final_entry(Status::Succeeded, now)
                };
                return self.end(entry, job);
            }
            DurableInvocationResult::Failed(error) => (0, error, 0),
            // `PENDING` is valid if there is a reason to invoke the function again: the execution
            // waits for something, has unseen updates, or was interrupted by a pause.
            DurableInvocationResult::Pending
                if self.state.is_waiting() || self.has_updates() || self.head.next.is_some() =>
            {
                self.head.failures = 0;
                return;
            }
            DurableInvocationResult::Pending => {
                let text = "Cannot return PENDING status with no pending operations.";
                (IDLE_MAX, error(INVALID, text), PAUSE_MS)
            }
            DurableInvocationResult::Broken(error) => (FAILURES_MAX, error, PAUSE_MS),
            DurableInvocationResult::Busy => {
                self.head.next = Some(now.saturating_add(BUSY_PAUSE_MS));
                return;
            }
        };
        self.head.failures += 1;
        if self.head.failures < max {
            self.head.next = Some(now.saturating_add(pause));
            return;
        }
        let entry = Entry {
            error: Some(error),
            ..self.final_entry(Status::Failed, now)
        };
        self.end(entry, job);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_error_in_the_output_is_reported() {
        let read = DurableInvocationResult::read(br#"{"Status": "FAILED", "Error": 1}"#);
        let DurableInvocationResult::Failed(failure) = read else {
            panic!("the execution must fail");
        };
        assert!(failure.error_message.unwrap().contains("Invalid Error"));
    }
}
