//! The commands in a group's log, and their replies. The proposer sets all timestamps.

use serde::{Deserialize, Serialize};

use super::capacity::GroupCapacity;
use super::message::{Message, MessageOutcome, Target};
use super::queue::QueueMessageOptions;
use crate::error::{Error, ErrorCode};
use crate::ids::{NodeId, UnixMs};
use crate::store::JsonBody;

/// A command. It is stored in the log in this form: variants and fields keep their meaning, and are
/// only ever added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Stores a message. Appending the same message again changes nothing.
    Append {
        /// The message.
        message: NewMessage,
        /// The capacity that the log has for it.
        room: GroupCapacity,
        /// The current time.
        now: UnixMs,
    },
    /// Applies a step to each message independently.
    Change {
        /// The steps, in this order.
        changes: Vec<MessageChange>,
        /// The current time.
        now: UnixMs,
    },
}

/// A message as its sender submits it to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMessage {
    /// The sender's id, 1 to [`crate::limits::MESSAGE_ID_MAX_BYTES`] bytes.
    pub id: String,
    /// The receiver.
    pub target: Target,
    /// Details for the target's service.
    pub details: JsonBody,
    /// Length of the payload, which is stored alongside the command.
    pub payload_bytes: u32,
    /// Time from which a consumer can lease the message.
    pub due: UnixMs,
    /// The queue-specific settings, if the target is a queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<QueueMessageOptions>,
}

impl NewMessage {
    /// Bytes that the message counts against the log's limit.
    pub fn bytes(&self) -> u64 {
        Message::bytes_of(&self.details, u64::from(self.payload_bytes))
    }
}

/// One lease of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId {
    /// The message's number.
    pub number: u64,
    /// The lease's epoch.
    pub epoch: u64,
}

/// A step of one message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageChange {
    /// The message with its newest lease. A step under an earlier lease changes nothing.
    pub lease: LeaseId,
    /// The step.
    pub step: MessageStep,
}

/// The next step of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageStep {
    /// Gives a due message to a consumer, and counts an attempt.
    Lease {
        /// The consumer.
        holder: NodeId,
        /// Time from which another consumer can lease it.
        until: UnixMs,
    },
    /// Changes when a lease expires.
    Hold {
        /// The new expiry time.
        until: UnixMs,
    },
    /// Releases a lease: the message is queued again.
    Return {
        /// Time from which it can be leased.
        due: UnixMs,
        /// Whether the attempt counts.
        counts: bool,
        /// The outcome of the attempt, for operators. `None`: there was no attempt.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// Releases a lease and settles the message.
    End {
        /// The message's outcome.
        end: MessageOutcome,
        /// Whether the message failed, and is retained for a redrive.
        failed: bool,
        /// Whether the attempt counts.
        counts: bool,
    },
    /// Queues a failed message again, with new attempts and a new age.
    Redrive,
    /// Removes a settled message.
    Forget,
    /// Removes a message in any phase. An earlier lease may do so if it need not be unexpired and
    /// no consumer holds the message. The deduplication id is retained until it expires.
    Delete {
        /// Whether the lease must still be valid.
        in_time: bool,
    },
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// To `Append`: the message is stored.
    Kept,
    /// To `MessageChange`: whether each step was applied, in order.
    Changed(Vec<bool>),
    /// To `Append`: the log has a message with the same deduplication id.
    Duplicate {
        /// The sender's id of that message.
        id: String,
        /// Its number.
        number: u64,
    },
    /// To `Append`: the log rejected the message.
    Refused(AppendRejection),
}

/// Why a message is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AppendRejection {
    /// Too many messages of the target wait or are leased.
    #[error("{limit} messages wait for the target already")]
    TargetFull {
        /// The limit.
        limit: u32,
    },
    /// The log is full.
    #[error("the message log is full")]
    LogFull,
    /// The account's open messages have reached its current byte limit.
    #[error("messages of the account take {taken} bytes already")]
    AccountFull {
        /// Bytes of messages that wait or are leased.
        taken: u64,
    },
    /// The messages of the queue, or of all the account's queues, have reached their current byte
    /// limit.
    #[error("messages of queues take {taken} bytes already")]
    QueueFull {
        /// Bytes of these messages, and of the retained deduplication ids.
        taken: u64,
    },
    /// Another message has the id.
    #[error("another message has the id {id}")]
    IdTaken {
        /// The id.
        id: String,
    },
    /// The id is empty or too long.
    #[error("a message id has 1 to {limit} bytes")]
    IdInvalid {
        /// The limit, bytes.
        limit: u32,
    },
}

impl AppendRejection {
    /// The error for the message's sender.
    pub fn to_error(&self) -> Error {
        match self {
            // AWS's message for any exceeded rate limit.
            Self::TargetFull { .. }
            | Self::LogFull
            | Self::AccountFull { .. }
            | Self::QueueFull { .. } => Error::new(ErrorCode::Throttled, "Rate Exceeded."),
            Self::IdTaken { .. } => Error::new(ErrorCode::AlreadyExists, self.to_string()),
            Self::IdInvalid { .. } => Error::new(ErrorCode::Internal, self.to_string()),
        }
    }
}
