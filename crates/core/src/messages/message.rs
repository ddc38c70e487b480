//! One message of a group, and the steps from queued to settled.

use serde::{Deserialize, Serialize};

use super::command::{LeaseId, Step};
use super::queue::Terms;
use crate::ids::{AccountId, NodeId, UnixMs};
use crate::limits::MESSAGE_ENTRY_BYTES;
use crate::store::{Body, Key};

/// The receiver of messages, such as a function or a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Target {
    /// The owner.
    pub account: AccountId,
    /// The service with the kind, and the name, as in the store of documents.
    pub key: Key,
}

/// A message of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Index of the log's record that brought it: unique in the group, in order of acceptance.
    pub number: u64,
    /// The sender's id. The same id again is the same message.
    pub id: String,
    /// The receiver.
    pub target: Target,
    /// Details that the target's service needs beside the payload. The log does not read them.
    pub details: Body,
    /// Length of the payload.
    pub payload_bytes: u32,
    /// Time of acceptance.
    pub accepted: UnixMs,
    /// Attempts so far.
    pub progress: Progress,
    /// Index of the record that made the newest lease; zero before the first.
    pub epoch: u64,
    /// The present state.
    pub phase: Phase,
    /// The terms of a queue, if the target is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<Terms>,
    /// Time of the first lease of a queue's message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_leased: Option<UnixMs>,
    /// The latest attempts that did not end the message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tried: Vec<Tried>,
}

/// The attempts of a message that are kept, and the bytes of the text of each. Together they take
/// no more than an entry without them.
const TRIED_MAX: usize = 4;
const TRIED_MAX_BYTES: usize = 128;

/// The attempts of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Start of the message's age: its acceptance, or the last redrive.
    pub counted_from: UnixMs,
    /// Attempts that count, the present one included. They are counted before the message is handed
    /// out, so that a message which takes its consumer down comes to an end too.
    pub attempts: u32,
    /// Attempts that did not count since the last one that did.
    #[serde(rename = "setbacks")]
    pub retryable_failures: u32,
}

impl Progress {
    /// Returns the progress of a message that was never tried.
    pub fn new(counted_from: UnixMs) -> Self {
        Self {
            counted_from,
            attempts: 0,
            retryable_failures: 0,
        }
    }

    /// Returns the progress after an attempt. Each lease counts one attempt, which is taken back if
    /// it does not count.
    #[must_use]
    pub fn after(self, counts: bool) -> Self {
        if counts {
            return Self {
                retryable_failures: 0,
                ..self
            };
        }
        Self {
            attempts: self.attempts.saturating_sub(1),
            retryable_failures: self.retryable_failures.saturating_add(1),
            ..self
        }
    }
}

/// The state of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The message waits for a consumer.
    Queued {
        /// Time from which it can be leased.
        due: UnixMs,
    },
    /// A consumer has the message.
    Leased {
        /// The consumer.
        holder: NodeId,
        /// Time from which another consumer can have it.
        until: UnixMs,
    },
    /// The message is worked off or given up.
    Settled {
        /// Time of the end.
        at: UnixMs,
        /// The end of the message.
        end: End,
        /// Whether it failed. The payload of a failed message is kept, for a redrive.
        failed: bool,
    },
}

/// An attempt after which there is another one, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tried {
    /// Time of its end.
    pub at: UnixMs,
    /// The end of the attempt.
    pub end: String,
}

/// The end of a message, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// The sender's service knows of the end, which had this reason.
    Delivered(String),
    /// The message ended without a report to any service.
    Dropped,
}

impl Message {
    /// Returns the time from which a consumer can lease the message; `None` if it is settled.
    pub fn due(&self) -> Option<UnixMs> {
        match self.phase {
            Phase::Queued { due } => Some(due),
            Phase::Leased { until, .. } => Some(until),
            Phase::Settled { .. } => None,
        }
    }

    /// Whether the message waits or is leased.
    pub fn is_open(&self) -> bool {
        self.due().is_some()
    }

    /// Whether the payload may still be needed.
    pub fn needs_payload(&self) -> bool {
        !matches!(self.phase, Phase::Settled { failed: false, .. })
    }

    /// Returns the bytes that the message takes of the log's limit.
    pub fn bytes(&self) -> u64 {
        let payload = if self.needs_payload() {
            u64::from(self.payload_bytes)
        } else {
            0
        };
        Self::bytes_of(&self.details, payload)
    }

    /// Returns the bytes that a message takes with these details and a payload of so many bytes.
    pub(super) fn bytes_of(details: &Body, payload: u64) -> u64 {
        MESSAGE_ENTRY_BYTES + details.len() as u64 + payload
    }

    /// Returns the newest lease.
    pub fn lease_id(&self) -> LeaseId {
        LeaseId {
            number: self.number,
            epoch: self.epoch,
        }
    }

    /// Notes the end of an attempt.
    fn note(&mut self, at: UnixMs, end: &str) {
        if self.tried.len() >= TRIED_MAX {
            self.tried.remove(0);
        }
        let end = end[..end.floor_char_boundary(TRIED_MAX_BYTES)].to_owned();
        self.tried.push(Tried { at, end });
    }

    /// Takes a step of the record `index`. Returns false if the step is not one from the present
    /// phase.
    pub(super) fn take(&mut self, step: &Step, index: u64, now: UnixMs) -> bool {
        let is_due = self.due().is_some_and(|due| due <= now);
        match (step, &self.phase) {
            (Step::Lease { holder, until }, _) if is_due => {
                self.progress.attempts = self.progress.attempts.saturating_add(1);
                self.epoch = index;
                if self.terms.is_some() {
                    self.first_leased.get_or_insert(now);
                }
                self.phase = Phase::Leased {
                    holder: *holder,
                    until: *until,
                };
            }
            (Step::Hold { until }, Phase::Leased { holder, .. }) => {
                self.phase = Phase::Leased {
                    holder: *holder,
                    until: *until,
                };
            }
            (
                Step::Return {
                    due,
                    counts,
                    reason,
                },
                Phase::Leased { .. },
            ) => {
                self.progress = self.progress.after(*counts);
                if let Some(reason) = reason {
                    self.note(now, reason);
                }
                self.phase = Phase::Queued { due: *due };
            }
            (
                Step::End {
                    end,
                    failed,
                    counts,
                },
                Phase::Leased { .. },
            ) => {
                self.progress = self.progress.after(*counts);
                self.phase = Phase::Settled {
                    at: now,
                    end: end.clone(),
                    failed: *failed,
                };
            }
            (Step::Redrive, Phase::Settled { failed: true, .. }) => {
                self.progress = Progress::new(now);
                self.phase = Phase::Queued { due: now };
            }
            _ => return false,
        }
        true
    }
}
