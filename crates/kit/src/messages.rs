//! The services' interface to the message log, which holds messages from one service to another
//! until they are processed. The controllers store the log, and its rules are in
//! `hearth_core::messages`.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hearth_core::error::Result;
pub use hearth_core::messages::{
    LeaseId, Message, MessageChange, MessageOutcome, MessagePhase, MessageStep, QueueCounts, Target,
};
use hearth_core::store::JsonBody;

/// A message to append to the message log.
#[derive(Clone, Debug)]
pub struct OutgoingMessage {
    /// The id that the sender chose, 1 to 64 bytes. Messages with the same id count as one message.
    pub id: String,
    /// The receiver.
    pub target: Target,
    /// Metadata for the target's service. It is opaque to the message log.
    pub details: JsonBody,
    /// The content, at most 1 MiB.
    pub payload: Bytes,
    /// The delay before a consumer can lease the message.
    pub delay: Duration,
}

/// The retention, ordering and deduplication options of a message that is sent to a queue.
#[derive(Clone, Debug)]
pub struct MessageOptions {
    /// The time after which the log deletes the message.
    pub keep: Duration,
    /// The message group, within which messages are delivered in order. `None` if the queue is
    /// unordered.
    pub group: Option<String>,
    /// The deduplication id, which the log remembers for five minutes. All targets share one
    /// namespace of these ids.
    pub unique: Option<String>,
}

/// The receipt for a message that the log has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendReceipt {
    /// The sender-chosen id. For a duplicate, it is the id of the earlier message.
    pub id: String,
    /// The sequence number of the message: later messages of a target have higher numbers.
    pub number: u64,
}

/// The selection of messages that a consumer wants to lease.
#[derive(Clone, Debug)]
pub enum LeaseSource {
    /// The messages in one group of the message log, for all targets of one kind.
    Group {
        /// The number of the group.
        number: u32,
        /// Service and kind of the targets.
        kind: String,
        /// Targets to skip, because the consumer cannot accept their messages now. At most 256 are
        /// honored.
        skip: BTreeSet<Target>,
    },
    /// Messages of one target.
    Target(Target),
}

/// A request for due messages.
#[derive(Clone, Debug)]
pub struct LeaseRequest {
    /// Selects the messages to lease.
    pub from: LeaseSource,
    /// The maximum number of messages.
    pub count: u32,
    /// How long the leased messages are hidden from other consumers.
    pub lease: Duration,
    /// The longest wait for the first message.
    pub wait: Duration,
}

/// A message that this consumer holds until its lease expires.
#[derive(Clone, Debug)]
pub struct QueueLease {
    /// The number of the message's group.
    pub group: u32,
    /// The message's metadata, without its payload.
    pub message: Message,
    pub payload: Bytes,
}

/// The message log.
#[async_trait]
pub trait Messages: Debug + Send + Sync {
    /// Returns the number of groups that the message log is divided into. The number never changes.
    async fn groups(&self) -> Result<u32>;

    /// Stores a message, idempotently by its id. When this returns, the message survives the loss
    /// of any machine. The error is `AlreadyExists` if a different message has the same id.
    async fn append(&self, message: OutgoingMessage) -> Result<()>;

    /// Stores a low-priority message, which only operators need. It works like `append`, except
    /// that the log rejects the message if it is more than half full.
    async fn append_optional(&self, message: OutgoingMessage) -> Result<()> {
        self.append(message).await
    }

    /// Stores a message of a queue, as `append` does.
    async fn send(&self, message: OutgoingMessage, options: MessageOptions) -> Result<SendReceipt>;

    /// Stores messages of one queue in their order, and returns the result for each.
    async fn send_all(
        &self,
        messages: Vec<(OutgoingMessage, MessageOptions)>,
    ) -> Vec<Result<SendReceipt>> {
        let mut results = Vec::new();
        for (message, options) in messages {
            results.push(self.send(message, options).await);
        }
        results
    }

    /// Counts the messages of a target that is a queue.
    async fn count(&self, target: &Target) -> Result<QueueCounts>;

    /// Deletes all messages that a target has now.
    async fn purge(&self, target: &Target) -> Result<()>;

    /// Leases the messages that are due, and increments the attempt count of each.
    async fn lease(&self, requested: LeaseRequest) -> Result<Vec<QueueLease>>;

    /// Applies state changes to leased messages of a group, at most
    /// [`MESSAGE_CHANGES_MAX`](hearth_core::limits::MESSAGE_CHANGES_MAX). Returns, for each change,
    /// whether its lease was still valid.
    async fn change(&self, group: u32, changes: &[MessageChange]) -> Result<Vec<bool>>;
}
