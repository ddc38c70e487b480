//! The message log: messages that one service stores for another until they are processed. A
//! message has a target, and the log reads nothing else of it. So a new service needs no new
//! command.
//!
//! ```text
//!          Append                Step::Lease: attempts + 1, new epoch
//!   (kept) -------> Queued ---------------------------------------> Leased
//!                    ^  ^                                           |  | ^
//!                    |  +---------------- Step::Return -------------+  +-+ Step::Hold,
//!                    |                                              |    or the next Lease
//!                    |  Step::Redrive of a failed message           v    after its end
//!                    +------------------------------------------ Settled ---- Step::Forget ---> deleted
//! ```
//!
//! A [`MessageGroupState`] is the state that several controllers replicate. Its `apply` knows about
//! messages and leases, but nothing about fairness, order or retention: the leader chooses messages
//! by [`RoundRobin`] and [`SettledRetention`], and the log records its choice. Such a rule can
//! change without a new command.
//!
//! Messages of queues also have [`QueueMessageOptions`]: an expiry time, an ordering group, and a
//! deduplication id. `MessageStep::Delete` removes them.
//!
//! Each lease has an epoch. A step under an earlier epoch changes nothing, so a consumer that was
//! presumed dead can do no harm.

mod command;
mod group;
mod index;
mod keep;
mod message;
#[cfg(test)]
mod properties;
mod queue;
mod room;
mod round_robin;
#[cfg(test)]
mod tests;

pub use command::{
    AppendRejection, Command, LeaseId, MessageChange, MessageStep, NewMessage, Reply,
};
pub use group::{MessageFilter, MessageGroupState, MessageTotals};
pub use keep::SettledRetention;
pub use message::{AttemptProgress, AttemptRecord, Message, MessageOutcome, MessagePhase, Target};
pub use queue::{QueueCounts, QueueMessageOptions};
pub use room::{GroupCapacity, Limits, LogUsage};
pub use round_robin::{LeaseFilter, RoundRobin};
