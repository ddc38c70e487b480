//! The events of a run, as seen from outside the product: from inside the fake sandboxes and from
//! the clients. The invariants read them. The trace of the events is hashed, so that two runs of a
//! seed can be compared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::history::MetadataCall;

/// A function of an account.
pub type AccountFunction = (String, String);

/// Returns the key under which the values that an alias serves are recorded, separately from those
/// of its function.
#[must_use]
pub fn qualified(key: &AccountFunction, alias: &str) -> AccountFunction {
    (key.0.clone(), format!("{}:{alias}", key.1))
}

/// An invocation that is currently running in a sandbox.
#[derive(Clone, Debug)]
pub struct RunningEvent {
    /// The worker's host.
    pub worker: String,
    /// The sandbox, unique in the run.
    pub sandbox: String,
    /// The function that the sandbox was created for.
    pub function: AccountFunction,
    /// The start of the event, in milliseconds of the run.
    pub since_ms: u64,
    /// The memory in MB that the event has filled, and the time at which it did so.
    pub filled: Option<(u64, u64)>,
}

/// The outcome of an invocation as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InvocationOutcome {
    /// Status 200 without a function error, and the value of the configuration that ran.
    Ran {
        /// The `VALUE` environment variable of the sandbox that ran the invocation. It identifies
        /// the configuration.
        value: u64,
    },
    /// Status 200 with a function error.
    Failed,
    /// Another status.
    Rejected(u16),
    /// No response: the connection broke, or the client gave up.
    NoResponse,
}

/// An invocation as its client saw it.
#[derive(Clone, Debug)]
pub struct Invocation {
    /// The gateway that got the request.
    pub gateway: String,
    pub function: AccountFunction,
    /// The target of the request: the function, or its alias ([`qualified`]).
    pub target: AccountFunction,
    /// The time of the request.
    pub began_ms: u64,
    /// The number of times that the invocation's event entered a sandbox.
    pub runs: u32,
    /// The outcome of the invocation.
    pub ending: Option<InvocationOutcome>,
}

/// An asynchronous (`Event`) invocation that a client sent.
#[derive(Clone, Debug)]
pub struct SentEventInvocation {
    pub function: AccountFunction,
    /// The time of the request.
    pub sent_ms: u64,
    /// The time at which the client got the response that accepted the event. `None`: the event was
    /// not accepted, or the client got no response.
    pub accepted_ms: Option<u64>,
    /// The number of times that the event entered a sandbox.
    pub runs: u32,
    /// The number of times that the function processed the event to completion.
    pub done: u32,
}

/// A client's write of a function's `VALUE` environment variable or of its reserved concurrency.
#[derive(Clone, Copy, Debug)]
pub struct ValueWrite {
    /// The new value.
    pub value: u64,
    /// For a weighted alias, the value of the second version that the alias routes to.
    pub also: Option<u64>,
    /// The time of the request.
    pub began_ms: u64,
    /// The time at which the write was acknowledged. `None` if there was no acknowledgement, so the
    /// write may or may not have been applied.
    pub acked_ms: Option<u64>,
}

/// An acknowledged update of a parameter.
#[derive(Clone, Copy, Debug)]
pub struct ParameterUpdate {
    /// The number of the update, which is also the parameter's new value.
    pub number: u64,
    /// The version that the update created.
    pub version: u64,
}

/// The position of a message in the order of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessagePosition {
    /// The name of the queue.
    pub queue: &'static str,
    /// The message group id.
    pub group: &'static str,
    /// The number in the group. The first one is 1.
    pub number: u64,
}

/// A message of a queue.
#[derive(Debug, Default)]
pub struct QueuedMessage {
    /// Whether its sender got the response that the queue accepted it.
    pub is_accepted: bool,
    /// The request time and response time of each receive of this message, by SQS message id. There
    /// may be several ids, because a sender that got no response sends the message again.
    pub received: BTreeMap<String, Vec<(u64, u64)>>,
    /// Whether a consumer has requested its deletion.
    pub is_deleted: bool,
}

/// Everything that was observed in the run.
#[derive(Debug, Default)]
pub struct Observations {
    /// The events that are currently running in sandboxes, by the number that `enter` returned.
    pub running: BTreeMap<u64, RunningEvent>,
    numbers: IdCounters,
    /// Invocations by nonce.
    pub invocations: BTreeMap<u64, Invocation>,
    /// Event invocations by nonce.
    pub events: BTreeMap<u64, SentEventInvocation>,
    /// Reserved limits that were written, in the order of the requests. The first is the initial
    /// limit.
    pub limits: BTreeMap<AccountFunction, Vec<ValueWrite>>,
    /// Values that were written, in the order of the requests.
    pub values: BTreeMap<AccountFunction, Vec<ValueWrite>>,
    /// The highest number of concurrent events of each function since the last check.
    pub peaks: BTreeMap<AccountFunction, usize>,
    /// Calls to the metadata, for the check of linearizability.
    pub calls: BTreeMap<AccountFunction, Vec<MetadataCall>>,
    /// Updates of parameters, by the name of the parameter.
    pub updates: BTreeMap<String, Vec<ParameterUpdate>>,
    /// Messages of queues.
    pub queued: BTreeMap<MessagePosition, QueuedMessage>,
    /// The invariant violations.
    pub broken: Violations,
    trace: Trace,
}

/// The counters from which the run allocates numbers.
#[derive(Debug, Default)]
struct IdCounters {
    next: u64,
    moments: u64,
}

/// The invariant violations.
#[derive(Debug, Default)]
pub struct Violations {
    /// One line of text for each violation.
    pub violations: Vec<String>,
    /// The names of the violations that were found. Each is reported once.
    reported: BTreeSet<String>,
    /// The number of call histories on which the linearizability check gave up.
    pub undecided: usize,
}

/// An FNV-1a hash over the lines of the trace.
#[derive(Debug)]
struct Trace {
    hash: u64,
    lines: u64,
    print: bool,
}

impl Default for Trace {
    fn default() -> Self {
        Self {
            hash: 0xCBF2_9CE4_8422_2325,
            lines: 0,
            print: false,
        }
    }
}

/// The shared record of everything that is observed during a run.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    seen: Arc<Mutex<Observations>>,
    /// The messages of panics. They have their own lock, because the panicking task may hold the
    /// lock of `seen`.
    panics: Arc<Mutex<Vec<String>>>,
}

impl Ledger {
    /// Returns the record of the run until now.
    pub fn seen(&self) -> MutexGuard<'_, Observations> {
        self.seen.lock()
    }

    /// Records the panic of a task.
    pub fn record_panic(&self, detail: &str) {
        let mut panics = self.panics.lock();
        panics.push(detail.to_owned());
    }

    /// Reports the panics as invariant violations.
    pub fn report_panics(&self, at_ms: u64) {
        let panics = std::mem::take(&mut *self.panics.lock());
        for detail in panics {
            self.seen().violate("nothing panics", at_ms, &detail);
        }
    }

    /// Prints the trace as it grows.
    pub fn print_trace(&self) {
        self.seen().trace.print = true;
    }

    /// Adds a line to the trace.
    pub fn trace(&self, at_ms: u64, line: &str) {
        self.seen().trace(at_ms, line);
    }

    /// Returns the hash of the trace and its length.
    #[must_use]
    pub fn fingerprint(&self) -> (u64, u64) {
        let seen = self.seen();
        (seen.trace.hash, seen.trace.lines)
    }
}

impl Observations {
    /// Adds a line to the trace.
    pub fn trace(&mut self, at_ms: u64, line: &str) {
        if self.trace.print {
            eprintln!("{at_ms:>7} {line}");
        }
        self.trace.lines += 1;
        for byte in at_ms.to_le_bytes().into_iter().chain(line.bytes()) {
            self.trace.hash ^= u64::from(byte);
            self.trace.hash = self.trace.hash.wrapping_mul(0x0100_0000_01B3);
        }
    }

    /// Returns the next position in the order of the clients' requests and responses. All clients
    /// are on one host, so the order is exact.
    pub fn moment(&mut self) -> u64 {
        self.numbers.moments += 1;
        self.numbers.moments
    }

    /// Reports an invariant violation. `promise` names the invariant, and only the first violation
    /// of each invariant is reported.
    pub fn violate(&mut self, promise: &str, at_ms: u64, detail: &str) {
        if self.broken.reported.insert(promise.to_owned()) {
            self.broken
                .violations
                .push(format!("{promise}: {detail} (at {at_ms} ms)"));
            self.trace(at_ms, &format!("VIOLATION {promise}: {detail}"));
        }
    }

    /// Records that an event enters a sandbox. The returned number is for [`Observations::leave`].
    pub fn enter(&mut self, running: RunningEvent) -> u64 {
        self.numbers.next += 1;
        let key = running.function.clone();
        self.running.insert(self.numbers.next, running);
        let count = self.count(&key);
        let peak = self.peaks.entry(key).or_default();
        *peak = count.max(*peak);
        self.numbers.next
    }

    /// Records that the event has left the sandbox, in any way.
    pub fn leave(&mut self, number: u64) {
        self.running.remove(&number);
    }

    /// Returns the number of events of a function in sandboxes now.
    #[must_use]
    pub fn count(&self, key: &AccountFunction) -> usize {
        let of_it = self.running.values().filter(|r| r.function == *key);
        of_it.count()
    }
}
