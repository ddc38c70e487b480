//! The commands of a group's log, and the answers to them. The proposer fixes all times.

use serde::{Deserialize, Serialize};

use super::message::{End, Message, Target};
use super::queue::Terms;
use super::room::Room;
use crate::error::{Error, ErrorCode};
use crate::ids::{NodeId, UnixMs};
use crate::store::Body;

/// A command. The log has it in this form: variants and fields keep their meaning, and are only
/// ever added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Keeps a message. The same message again changes nothing.
    Append {
        /// The message.
        message: NewMessage,
        /// Room that the log has for it.
        room: Room,
        /// Now.
        now: UnixMs,
    },
    /// Takes messages a step further, each by itself.
    Change {
        /// The steps, in this order.
        changes: Vec<Change>,
        /// Now.
        now: UnixMs,
    },
}

/// A message as its sender gives it to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMessage {
    /// The sender's id, 1 to [`crate::limits::MESSAGE_ID_MAX_BYTES`] bytes.
    pub id: String,
    /// The receiver.
    pub target: Target,
    /// Details for the target's service.
    pub details: Body,
    /// Length of the payload, which stands beside the command.
    pub payload_bytes: u32,
    /// Time from which a consumer can lease the message.
    pub due: UnixMs,
    /// The terms of a queue, if the target is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<Terms>,
}

impl NewMessage {
    /// Bytes that the message takes of the log's limit.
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
pub struct Change {
    /// The message with its newest lease. Under an earlier lease nothing changes.
    pub lease: LeaseId,
    /// The step.
    pub step: Step,
}

/// The next step of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Gives a due message to a consumer, and counts an attempt.
    Lease {
        /// The consumer.
        holder: NodeId,
        /// Time from which another consumer can have it.
        until: UnixMs,
    },
    /// Changes the end of a lease.
    Hold {
        /// The new end.
        until: UnixMs,
    },
    /// Ends a lease: the message waits again.
    Return {
        /// Time from which it can be leased.
        due: UnixMs,
        /// Whether the attempt counts.
        counts: bool,
        /// The end of the attempt, for operators. `None`: there was no attempt.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// Ends a lease and settles the message.
    End {
        /// The end of the message.
        end: End,
        /// Whether the message failed, and is kept for a redrive.
        failed: bool,
        /// Whether the attempt counts.
        counts: bool,
    },
    /// Queues a failed message again, with new attempts and a new age.
    Redrive,
    /// Removes a settled message.
    Forget,
    /// Removes a message in any phase. An earlier lease does so if it need not be in time and no
    /// consumer has the message. The id for deduplication stays until its time.
    Delete {
        /// Whether the lease must not be over.
        in_time: bool,
    },
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// To `Append`: the log has the message.
    Kept,
    /// To `Change`: whether each step was taken, in order.
    Changed(Vec<bool>),
    /// To `Append`: the log has a message with the same id for deduplication.
    Duplicate {
        /// The sender's id of that message.
        id: String,
        /// Its number.
        number: u64,
    },
    /// To `Append`: the log has not taken the message.
    Refused(Refusal),
}

/// The reason for which a message is not taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// Too many messages of the target wait or are leased.
    #[error("{limit} messages wait for the target already")]
    TargetFull {
        /// The limit.
        limit: u32,
    },
    /// The log has no room.
    #[error("the message log is full")]
    LogFull,
    /// The account's open messages take as many bytes as it may have now.
    #[error("messages of the account take {taken} bytes already")]
    AccountFull {
        /// Bytes of messages that wait or are leased.
        taken: u64,
    },
    /// The messages of the queue, or of all queues of the account, take as many bytes as they may
    /// have now.
    #[error("messages of queues take {taken} bytes already")]
    QueueFull {
        /// Bytes of these messages, and of the ids for deduplication that are known.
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

impl Refusal {
    /// The error for the message's sender.
    pub fn to_error(&self) -> Error {
        match self {
            // AWS's text for every rate that is exceeded.
            Self::TargetFull { .. }
            | Self::LogFull
            | Self::AccountFull { .. }
            | Self::QueueFull { .. } => Error::new(ErrorCode::Throttled, "Rate Exceeded."),
            Self::IdTaken { .. } => Error::new(ErrorCode::AlreadyExists, self.to_string()),
            Self::IdInvalid { .. } => Error::new(ErrorCode::Internal, self.to_string()),
        }
    }
}
