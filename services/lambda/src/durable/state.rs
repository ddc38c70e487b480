//! The state of a durable execution: its operations after replaying its journal. Only the journal
//! is stored, and the state is rebuilt from it wherever it is needed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ErrorObject;

/// The types of operations, as AWS names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum OperationKind {
    /// The operation that represents the execution itself. It is always the first operation.
    Execution,
    Context,
    Step,
    Wait,
    Callback,
    ChainedInvoke,
}

/// The states of an operation, as AWS names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum Status {
    Started,
    /// A step waits for its next attempt.
    Pending,
    /// The next attempt of a step may start.
    Ready,
    Succeeded,
    Failed,
    Cancelled,
    TimedOut,
    Stopped,
}

impl Status {
    /// Whether the operation is in a terminal state.
    pub(super) fn is_end(self) -> bool {
        !matches!(self, Self::Started | Self::Pending | Self::Ready)
    }
}

/// The event that a journal entry records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum EntryEvent {
    /// The operation reached a status, or a step started another attempt.
    To(Status),
    /// An invocation of the function completed. The entry's id is that of the invocation.
    Invoked,
    /// The execution was paused. For this event, the entry's `replays` field says whether the
    /// execution's timeout was paused too.
    Paused,
    Resumed,
}

/// The properties of an operation that are fixed when it starts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct OperationInfo {
    pub(super) kind: OperationKind,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) parent: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sub_type: Option<String>,
    /// The duration of a wait, or the timeout of a callback or an execution, in seconds. 0 means no
    /// limit.
    pub(super) seconds: u32,
    /// A callback's heartbeat timeout, in seconds. 0 means no limit.
    pub(super) silence_s: u32,
    /// The function that a chained invocation is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) function: Option<String>,
    /// The tenant of a chained invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) tenant: Option<String>,
    /// The id suffix of the job that runs a chained invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) job: Option<String>,
}

/// One entry of a journal. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) at: u64,
    /// The operation's id.
    pub(super) id: String,
    pub(super) change: EntryEvent,
    /// The operation's immutable members. Only its first entry has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) about: Option<OperationInfo>,
    /// The operation's input or result, depending on the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) payload: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<ErrorObject>,
    /// The time of a step's next attempt, or the start time of a completed invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) time: Option<u64>,
    /// For a completed context operation, whether the function needs its child operations for a
    /// replay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) replays: bool,
    /// The target of a chained invocation, in its final entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) target: Option<ChainedTarget>,
}

/// The function version that a chained invocation ran, and the execution that it started if that
/// function is durable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ChainedTarget {
    pub(super) version: String,
    pub(super) execution_arn: Option<String>,
}

impl Entry {
    pub(super) fn new(at: u64, id: &str, change: EntryEvent) -> Self {
        Self {
            at,
            id: id.to_owned(),
            change,
            about: None,
            payload: None,
            error: None,
            time: None,
            replays: false,
            target: None,
        }
    }
}

/// An operation in its current state.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) id: String,
    pub(super) about: OperationInfo,
    pub(super) status: Status,
    pub(super) started: u64,
    pub(super) ended: Option<u64>,
    /// The number of a step's completed attempts.
    pub(super) attempts: i32,
    /// The time at which the operation's timer fires, for example because a wait ends or a timeout
    /// expires.
    pub(super) due: Option<u64>,
    /// The time at which a callback times out unless it sends a heartbeat first.
    pub(super) silent: Option<u64>,
    pub(super) payload: Option<String>,
    pub(super) error: Option<ErrorObject>,
    pub(super) replays: bool,
    /// The number of the last journal entry that changed this operation.
    touched: u32,
}

/// The operations of an execution, in start order.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) operations: Vec<Operation>,
    positions: BTreeMap<String, usize>,
    /// The number of journal entries that have been applied.
    pub(super) entries: u32,
    /// The size of all payloads in the journal, in bytes.
    pub(super) bytes: usize,
    /// The result of the execution.
    pub(super) result: Option<String>,
}

impl State {
    /// Returns an operation.
    pub(super) fn find(&self, id: &str) -> Option<&Operation> {
        self.operations.get(*self.positions.get(id)?)
    }

    /// Returns the operation that represents the execution.
    pub(super) fn execution(&self) -> Option<&Operation> {
        self.operations.first()
    }

    /// Applies a journal entry.
    pub(super) fn apply(&mut self, entry: Entry) {
        self.entries += 1;
        self.bytes += entry.id.len() + entry.payload.as_ref().map_or(0, String::len);
        let status = match entry.change {
            EntryEvent::To(status) => status,
            EntryEvent::Invoked | EntryEvent::Paused | EntryEvent::Resumed => return,
        };
        let touched = self.entries;
        if let Some(about) = entry.about.clone()
            && !self.positions.contains_key(&entry.id)
        {
            self.positions
                .insert(entry.id.clone(), self.operations.len());
            self.operations.push(started(&entry, about));
        }
        let Some(operation) = self.get(&entry.id) else {
            return;
        };
        let is_step = operation.about.kind == OperationKind::Step;
        let is_attempt = is_step && (status.is_end() || status == Status::Pending);
        operation.attempts += i32::from(is_attempt);
        operation.touched = touched;
        operation.status = status;
        if status.is_end() {
            operation.ended = Some(entry.at);
            (operation.due, operation.silent) = (None, None);
        }
        if status == Status::Pending || status == Status::Ready {
            operation.due = entry.time;
        }
        if !status.is_end() && status != Status::Pending {
            return;
        }
        operation.error = entry.error;
        operation.replays = entry.replays;
        match operation.about.kind {
            // Store the execution's result separately, because the payload of the execution's
            // operation must remain its input.
            OperationKind::Execution => self.result = entry.payload,
            _ => operation.payload = entry.payload,
        }
    }

    /// Returns the index of an operation.
    pub(super) fn index_of(&self, id: &str) -> Option<usize> {
        self.positions.get(id).copied()
    }

    /// Records a heartbeat of the callback at an index. Returns whether the callback is open and
    /// has a heartbeat timeout.
    pub(super) fn record_heartbeat(&mut self, position: usize, at: u64) -> bool {
        let operation = self.operations.get_mut(position);
        let Some(operation) = operation.filter(|one| one.silent.is_some()) else {
            return false;
        };
        operation.silent = after(at, operation.about.silence_s);
        true
    }

    fn get(&mut self, id: &str) -> Option<&mut Operation> {
        self.operations.get_mut(*self.positions.get(id)?)
    }

    /// Returns the journal entries for the operations whose timers have fired by `now`.
    pub(super) fn due(&self, now: u64) -> Vec<Entry> {
        let mut entries: Vec<_> = self
            .operations
            .iter()
            .filter_map(|operation| timer_entry(operation, now))
            .collect();
        entries.sort_by_key(|entry| entry.at);
        entries
    }

    /// Returns the earliest time at which a timer of an operation fires.
    pub(super) fn next_due(&self) -> Option<u64> {
        let all = self.operations.iter();
        all.flat_map(|one| [one.due, one.silent]).flatten().min()
    }

    /// Whether the execution is waiting for an operation that can make progress while the function
    /// is not running, such as a wait or a callback.
    pub(super) fn is_waiting(&self) -> bool {
        self.operations.iter().any(|one| match one.about.kind {
            OperationKind::Step => one.status == Status::Pending,
            OperationKind::Wait | OperationKind::Callback | OperationKind::ChainedInvoke => {
                one.status == Status::Started
            }
            OperationKind::Execution | OperationKind::Context => false,
        })
    }

    /// Whether a chained invocation has started and has no result yet.
    pub(super) fn has_open_chain(&self) -> bool {
        let mut all = self.operations.iter();
        all.any(|one| one.about.job.is_some() && one.status == Status::Started)
    }

    /// Returns the operations that have changed since the journal entry with the number `after`.
    pub(super) fn changed(&self, after: u32) -> impl Iterator<Item = &Operation> {
        let all = self.operations.iter();
        all.filter(move |operation| operation.touched > after)
    }

    /// Returns the operations that the function needs for a replay: "Completed operations with
    /// children don't include child operation details since they don't need to be replayed."
    pub(super) fn replayed(&self) -> Vec<&Operation> {
        let mut closed: BTreeSet<&str> = BTreeSet::new();
        let mut output = Vec::new();
        for operation in &self.operations {
            let parent = operation.about.parent.as_deref();
            let is_hidden = parent.is_some_and(|parent| closed.contains(parent));
            let is_context = operation.about.kind == OperationKind::Context;
            if is_hidden || is_context && operation.status.is_end() && !operation.replays {
                closed.insert(&operation.id);
            }
            if !is_hidden {
                output.push(operation);
            }
        }
        output
    }
}

/// Returns the deadline that is `seconds` after the time `at`. Returns `None` if `seconds` is 0,
/// which means no limit.
fn after(at: u64, seconds: u32) -> Option<u64> {
    (seconds > 0).then(|| at.saturating_add(u64::from(seconds) * 1_000))
}

fn started(entry: &Entry, about: OperationInfo) -> Operation {
    let due = match about.kind {
        OperationKind::Wait | OperationKind::Callback => after(entry.at, about.seconds),
        _ => None,
    };
    let keeps = about.kind == OperationKind::Execution;
    Operation {
        id: entry.id.clone(),
        status: Status::Started,
        started: entry.at,
        ended: None,
        attempts: 0,
        due,
        silent: after(entry.at, about.silence_s),
        payload: entry.payload.clone().filter(|_| keeps),
        error: None,
        replays: false,
        touched: 0,
        about,
    }
}

/// Returns the journal entry for an operation whose timer has fired by `now`, if there is one.
fn timer_entry(operation: &Operation, now: u64) -> Option<Entry> {
    let silent = operation.silent.filter(|at| *at <= now);
    let due = operation.due.filter(|at| *at <= now);
    let at = due.into_iter().chain(silent).min()?;
    let entry = |status| Entry::new(at, &operation.id, EntryEvent::To(status));
    Some(match operation.about.kind {
        OperationKind::Step => entry(Status::Ready),
        OperationKind::Callback => {
            let (kind, text) = if due == Some(at) {
                ("Callback.Timeout", "Callback timed out")
            } else {
                ("Callback.Heartbeat", "Callback timed out on heartbeat")
            };
            Entry {
                error: Some(error(kind, text)),
                ..entry(Status::TimedOut)
            }
        }
        _ => entry(Status::Succeeded),
    })
}

/// Builds an error that the service itself reports, as opposed to an error from the function.
pub(super) fn error(kind: &str, text: &str) -> ErrorObject {
    ErrorObject {
        error_type: Some(kind.to_owned()).filter(|kind| !kind.is_empty()),
        error_message: Some(text.to_owned()),
        ..ErrorObject::default()
    }
}
