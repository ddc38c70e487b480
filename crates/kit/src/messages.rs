//! The message log as services see it: messages that one service stores for another until they are
//! processed. `hearth_core::messages` has the rules, and the controllers store the log.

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

/// A message for the log.
#[derive(Clone, Debug)]
pub struct OutgoingMessage {
    /// The sender-chosen id, 1 to 64 bytes. A repeated id refers to the same message.
    pub id: String,
    /// The receiver.
    pub target: Target,
    /// Details for the target's service. The log does not read them.
    pub details: JsonBody,
    /// The content, at most 1 MiB.
    pub payload: Bytes,
    /// The time before a consumer can lease the message.
    pub delay: Duration,
}

/// The queue's options for one of its messages.
#[derive(Clone, Debug)]
pub struct MessageOptions {
    /// The time after which the log deletes the message.
    pub keep: Duration,
    /// The group whose messages keep their order. `None` if the queue is unordered.
    pub group: Option<String>,
    /// The deduplication id, shared across all targets. The log remembers it for five minutes.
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

/// The messages that a consumer requests.
#[derive(Clone, Debug)]
pub enum LeaseSource {
    /// Messages of all targets of one kind in one group.
    Group {
        /// The number of the group.
        number: u32,
        /// Service and kind of the targets.
        kind: String,
        /// Targets with messages that the consumer cannot accept now. At most 256 are honored.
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
    /// How long they are hidden from other consumers.
    pub lease: Duration,
    /// The longest wait for the first message.
    pub wait: Duration,
}

/// A message that this consumer holds until its lease expires.
#[derive(Clone, Debug)]
pub struct QueueLease {
    /// The number of the message's group.
    pub group: u32,
    /// The message.
    pub message: Message,
    /// The content.
    pub payload: Bytes,
}

/// The message log.
#[async_trait]
pub trait Messages: Debug + Send + Sync {
    /// Returns the number of groups, which never changes.
    async fn groups(&self) -> Result<u32>;

    /// Stores a message, once for each id. When this returns, the message survives the loss of any
    /// machine. The error is `AlreadyExists` if another message has the id.
    async fn append(&self, message: OutgoingMessage) -> Result<()>;

    /// Stores a message that only operators need, as `append` does. The log rejects it unless it is
    /// at least half empty.
    async fn append_optional(&self, message: OutgoingMessage) -> Result<()> {
        self.append(message).await
    }

    /// Stores a message of a queue, as `append` does.
    async fn send(&self, message: OutgoingMessage, terms: MessageOptions) -> Result<SendReceipt>;

    /// Counts the messages of a target that is a queue.
    async fn count(&self, target: &Target) -> Result<QueueCounts>;

    /// Deletes all messages that a target has now.
    async fn purge(&self, target: &Target) -> Result<()>;

    /// Leases due messages and counts an attempt of each.
    async fn lease(&self, requested: LeaseRequest) -> Result<Vec<QueueLease>>;

    /// Applies state changes to leased messages of a group, at most
    /// [`MESSAGE_CHANGES_MAX`](hearth_core::limits::MESSAGE_CHANGES_MAX). Returns for each whether
    /// the lease still held.
    async fn change(&self, group: u32, changes: &[MessageChange]) -> Result<Vec<bool>>;
}
