//! The store of log events on disk, by group and stream. It holds the output of the functions on
//! this node. Bytes, memory and open files are bounded, and each group has a retention.
//!
//! The rules of the logs API are in `hearth_core::logs`. The sources and readers of events are
//! elsewhere. [`segment`] is the format in which events, metrics and usage leave the node.
//!
//! - **Appending never waits.** [`LogStore::append`] copies events into a bounded queue, and one
//!   [`Writer`] takes them from it. Events that do not fit are dropped and counted, and a line in
//!   the stream reports the number of missing events. So a flood of output loses only the flooding
//!   function's own output, and never slows an invocation.
//! - **A power cut loses the last second**, or the time that the disk needs for its syncs. Events
//!   are written to their group's segment as they arrive. Each changed file is synced once a second
//!   ([`StoreOptions::sync_interval_ms`]). If only the process exits, the events in the queue are
//!   lost.
//! - **Old events make room for new ones.** A segment is closed when it is large or old. Only whole
//!   segments are deleted. That happens when all their events have expired. It also happens when
//!   there are too many bytes, and then the largest groups lose segments.
//! - **Deleted events are not visible.** [`LogStore::delete_before`] hides events at once. Whole
//!   segments are deleted later.

mod active;
mod error;
mod event;
mod files;
mod id_filter;
mod index;
mod new_events;
mod options;
pub mod page;
mod path;
mod plan;
mod queue;
mod read;
mod record;
mod recover;
mod search;
pub mod segment;
mod select;
pub mod selection;
mod share;
pub mod size;
mod space_estimate;
mod store;
mod table;
mod tail;
#[cfg(test)]
mod tests;
mod unsynced;
mod view;
mod write_hook;
mod writer;

pub use error::StoreError;
pub use event::{MESSAGE_MAX_BYTES, NewEvent, StoredEvent};
pub use index::{GroupSummary, StreamSummary};
pub use new_events::NewEventsIter;
pub use options::{StoreOptions, StoreOptionsError};
pub use queue::AppendResult;
pub use read::{EventReader, ReadStep};
pub use search::TextSearch;
pub use store::{LogStore, ReadQuery, StoreStats};
pub use tail::{Subscription, TailMessage};
pub use writer::Writer;
