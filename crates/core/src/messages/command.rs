//! The commands that a Raft group of the message log replicates, and their replies. The node that
//! proposes a command sets all its timestamps.

use serde::{Deserialize, Serialize};

use super::capacity::GroupCapacity;
use super::message::{Message, MessageOutcome, Target};
use super::queue::QueueMessageOptions;
use crate::error::{Error, ErrorCode};
use crate::ids::{NodeId, UnixMs};
use crate::store::JsonBody;

/// A command of the message log. This type is serialized into the Raft log, so variants and fields
/// may be added, but never removed or given another meaning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Stores a message. Appending the same message again changes nothing.
    Append {
        message: NewMessage,
        /// The limits that the Raft group checks before it stores the message.
        room: GroupCapacity,
        /// The current time.
        now: UnixMs,
    },
    /// Applies a batch of steps to messages. Each step succeeds or fails independently of the
    /// others.
    Change {
        /// The steps, which are applied in order.
        changes: Vec<MessageChange>,
        /// The current time.
        now: UnixMs,
    },
    /// Removes all open messages of a queue, in a time that does not depend on their number.
    Purge { target: Target },
    /// Leases the first due messages of one target. They are chosen when the command is applied, so
    /// the earlier commands of its batch count. Level 2.
    Receive {
        target: Target,
        /// The maximum number of messages.
        count: usize,
        /// If the chosen messages have more bytes than this, none is leased.
        max_bytes: u64,
        /// The consumer.
        holder: NodeId,
        /// The end of the leases.
        until: UnixMs,
        /// The current time.
        now: UnixMs,
    },
}

/// A message as its sender submits it to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMessage {
    /// The message id that the sender chose, 1 to [`crate::limits::MESSAGE_ID_MAX_BYTES`] bytes.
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
    pub queue_options: Option<QueueMessageOptions>,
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
    /// The message's number: the position of the command that appended it.
    pub number: u64,
    /// The lease's epoch: the position of the command that created the lease.
    pub epoch: u64,
}

/// A state transition to apply to one message, with the lease that authorizes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageChange {
    /// The message and the lease under which the step is applied. The step has no effect unless
    /// this is the message's newest lease.
    pub lease: LeaseId,
    /// The state transition to apply.
    pub step: MessageStep,
}

/// A transition from one phase of a message to the next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageStep {
    /// Leases a due message to a consumer, and counts an attempt.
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
        /// Whether this attempt is added to the message's attempt count.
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
        /// Whether this attempt is added to the message's attempt count.
        counts: bool,
    },
    /// Queues a failed message again, and resets its attempt count and its age.
    Redrive,
    /// Removes a settled message.
    Forget,
    /// Deletes a message in any phase. If `in_time` is false, even the holder of an earlier lease
    /// may delete it, provided that no consumer holds it now. The message's deduplication id is
    /// retained until it expires.
    Delete {
        /// Whether the deletion is rejected if the lease has expired.
        in_time: bool,
    },
}

/// The result of applying a message log command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The reply to `Append` if the message is stored.
    Kept,
    /// The reply to `Change`: whether each step was applied, in order.
    Changed(Vec<bool>),
    /// The reply to `Append` if the log already has a message with the same deduplication id.
    Duplicate {
        /// The id that the sender gave the existing message.
        id: String,
        /// The number of the existing message.
        number: u64,
    },
    /// The reply to `Append` if the log rejected the message.
    Refused(AppendRejection),
    /// The reply to `Receive`: the numbers of the messages, in the order of delivery.
    Leased(Vec<u64>),
    /// The reply to `Receive` if the messages exceed its size limit.
    TooLarge,
}

/// Why a message is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AppendRejection {
    /// The target has too many queued or leased messages.
    #[error("{limit} messages wait for the target already")]
    TargetFull {
        /// The maximum number of queued or leased messages per target.
        limit: u32,
    },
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
        /// The bytes that those messages and the retained deduplication ids occupy.
        taken: u64,
    },
    /// A different message already has the same id.
    #[error("another message has the id {id}")]
    IdTaken { id: String },
    /// The id is empty or too long.
    #[error("a message id has 1 to {limit} bytes")]
    IdInvalid {
        /// The maximum length of an id, in bytes.
        limit: u32,
    },
}

impl AppendRejection {
    /// Converts the rejection to the error that the message's sender gets.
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
