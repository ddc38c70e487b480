//! A message in the message log, and its state transitions from queued to settled.

use serde::{Deserialize, Serialize};

use super::command::{LeaseId, MessageStep};
use super::queue::QueueMessageOptions;
use crate::ids::{AccountId, NodeId, UnixMs};
use crate::limits::MESSAGE_ENTRY_BYTES;
use crate::store::{JsonBody, Key};

/// The receiver of messages, such as a function or a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Target {
    /// The owner.
    pub account: AccountId,
    /// The target's type (`service/kind`) and name, in the same form as a key of the document
    /// store.
    pub key: Key,
}

impl Target {
    /// Returns the number of the Raft group that holds the target's messages, out of `groups`. The
    /// mapping must never change, so that all messages of a target stay in one group.
    pub fn group(&self, groups: u32) -> u32 {
        let mut hash = crc32fast::Hasher::new();
        for part in [self.account.as_str(), &self.key.kind, &self.key.name] {
            hash.update(part.as_bytes());
            hash.update(&[0]);
        }
        hash.finalize() % groups.max(1)
    }
}

/// A message of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The position of the command that appended the message. Numbers are unique within a Raft
    /// group, and increase in order of acceptance.
    pub number: u64,
    /// The id that the sender chose. A second append with the same id is treated as the same
    /// message.
    pub id: String,
    /// The receiver.
    pub target: Target,
    /// Details that the target's service needs besides the payload. The log does not read them.
    pub details: JsonBody,
    /// Length of the payload.
    pub payload_bytes: u32,
    /// Time of acceptance.
    pub accepted: UnixMs,
    /// Attempts so far.
    pub progress: AttemptProgress,
    /// The position of the command that created the newest lease, or zero if the message was
    /// never leased.
    pub epoch: u64,
    /// The current state.
    pub phase: MessagePhase,
    /// The queue-specific settings, if the target is a queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_options: Option<QueueMessageOptions>,
    /// Time of the first lease of a queue's message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_leased: Option<UnixMs>,
    /// The latest attempts that did not settle the message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tried: Vec<AttemptRecord>,
}

/// The maximum number of attempts recorded per message. `TRIED_MAX_BYTES` limits the text of each.
/// With both limits, the history uses no more space than a message entry without it.
const TRIED_MAX: usize = 4;
const TRIED_MAX_BYTES: usize = 128;

/// The attempts of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptProgress {
    /// The time from which the message's age is counted: its acceptance, or the last redrive.
    pub counted_from: UnixMs,
    /// The number of counted attempts, including the current one. An attempt is counted before the
    /// message is handed to the consumer, so that a message that crashes its consumer eventually
    /// fails too.
    pub attempts: u32,
    /// The number of uncounted attempts since the last counted one.
    pub retryable_failures: u32,
}

impl AttemptProgress {
    /// Returns the progress of a message that was never tried.
    pub fn new(counted_from: UnixMs) -> Self {
        Self {
            counted_from,
            attempts: 0,
            retryable_failures: 0,
        }
    }

    /// Returns the progress after an attempt has finished. Leasing the message already counted the
    /// attempt, so that is undone if `counts` is false.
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
pub enum MessagePhase {
    /// The message waits for a consumer.
    Queued {
        /// Time from which it can be leased.
        due: UnixMs,
    },
    /// A consumer holds the message.
    Leased {
        /// The consumer.
        holder: NodeId,
        /// Time from which another consumer can lease it.
        until: UnixMs,
    },
    /// The message was processed or abandoned.
    Settled {
        /// Completion time.
        at: UnixMs,
        /// The message's outcome.
        end: MessageOutcome,
        /// Whether it failed. The payload of a failed message is retained, for a redrive.
        failed: bool,
    },
}

/// An attempt that was followed by a retry, recorded for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptRecord {
    /// When it finished.
    pub at: UnixMs,
    /// The attempt's outcome.
    pub end: String,
}

/// A message's final outcome, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageOutcome {
    /// The outcome was reported to the sender's service. The string is the reason for the outcome.
    Delivered(String),
    /// The message was settled without a report to any service.
    Dropped,
}

impl Message {
    /// Returns the time from which a consumer can lease the message; `None` if it is settled.
    pub fn due(&self) -> Option<UnixMs> {
        match self.phase {
            MessagePhase::Queued { due } => Some(due),
            MessagePhase::Leased { until, .. } => Some(until),
            MessagePhase::Settled { .. } => None,
        }
    }

    /// Whether the message waits or is leased.
    pub fn is_open(&self) -> bool {
        self.due().is_some()
    }

    /// Whether the payload may still be needed.
    pub fn needs_payload(&self) -> bool {
        !matches!(self.phase, MessagePhase::Settled { failed: false, .. })
    }

    /// Returns the bytes that the message counts against the log's limit.
    pub fn bytes(&self) -> u64 {
        let payload = if self.needs_payload() {
            u64::from(self.payload_bytes)
        } else {
            0
        };
        Self::bytes_of(&self.details, payload)
    }

    /// Returns the bytes that a message uses, given its details and payload size.
    pub(super) fn bytes_of(details: &JsonBody, payload: u64) -> u64 {
        MESSAGE_ENTRY_BYTES + details.len() as u64 + payload
    }

    /// Returns the newest lease.
    pub fn lease_id(&self) -> LeaseId {
        LeaseId {
            number: self.number,
            epoch: self.epoch,
        }
    }

    /// Records an attempt's outcome.
    fn record_attempt(&mut self, at: UnixMs, end: &str) {
        if self.tried.len() >= TRIED_MAX {
            self.tried.remove(0);
        }
        let end = end[..end.floor_char_boundary(TRIED_MAX_BYTES)].to_owned();
        self.tried.push(AttemptRecord { at, end });
    }

    /// Applies a step from the command at `position`. Returns false if the step is not valid in the
    /// current phase.
    pub(super) fn apply_step(&mut self, step: &MessageStep, position: u64, now: UnixMs) -> bool {
        let is_due = self.due().is_some_and(|due| due <= now);
        match (step, &self.phase) {
            (MessageStep::Lease { holder, until }, _) if is_due => {
                self.progress.attempts = self.progress.attempts.saturating_add(1);
                self.epoch = position;
                if self.queue_options.is_some() {
                    self.first_leased.get_or_insert(now);
                }
                self.phase = MessagePhase::Leased {
                    holder: *holder,
                    until: *until,
                };
            }
            (MessageStep::Hold { until }, MessagePhase::Leased { holder, .. }) => {
                self.phase = MessagePhase::Leased {
                    holder: *holder,
                    until: *until,
                };
            }
            (
                MessageStep::Return {
                    due,
                    counts,
                    reason,
                },
                MessagePhase::Leased { .. },
            ) => {
                self.progress = self.progress.after(*counts);
                if let Some(reason) = reason {
                    self.record_attempt(now, reason);
                }
                self.phase = MessagePhase::Queued { due: *due };
            }
            (
                MessageStep::End {
                    end,
                    failed,
                    counts,
                },
                MessagePhase::Leased { .. },
            ) => {
                self.progress = self.progress.after(*counts);
                self.phase = MessagePhase::Settled {
                    at: now,
                    end: end.clone(),
                    failed: *failed,
                };
            }
            (MessageStep::Redrive, MessagePhase::Settled { failed: true, .. }) => {
                self.progress = AttemptProgress::new(now);
                self.phase = MessagePhase::Queued { due: now };
            }
            _ => return false,
        }
        true
    }
}
