//! Live subscriptions, whose listeners get events as they are written. All listeners share one ring
//! buffer, so that the writer never waits for them. A listener that is too slow misses the
//! overwritten events and is told so.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_core::ids::AccountId;
use hearth_core::logs::GroupName;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::active::NumberedEvent;
use crate::event::{GroupKey, StoredEvent, number_ms};
use crate::page::EventPosition;
use crate::selection::StreamSelection;

/// The number of chunks in the ring. Together with the size of a chunk it limits the memory that a
/// slow listener holds.
pub(crate) const RING: usize = 64;
/// The target size of a chunk of events, in bytes. A chunk with a single large event may exceed it.
const CHUNK_BYTES: usize = 256 * 1024;
/// The estimated bytes of an event in addition to its message.
const EVENT_OVERHEAD_BYTES: usize = 128;

/// An event with its group.
#[derive(Clone, Debug)]
pub(crate) struct PublishedEvent {
    group: Arc<GroupKey>,
    event: StoredEvent,
}

pub(crate) type Chunk = Arc<[PublishedEvent]>;

/// Returns the written events in chunks.
pub(crate) fn chunks(
    groups: BTreeMap<GroupKey, Vec<NumberedEvent>>,
    source: u32,
) -> impl Iterator<Item = Chunk> {
    let flat = groups.into_iter().flat_map(move |(key, events)| {
        let group = Arc::new(key);
        let publish = move |numbered: NumberedEvent| PublishedEvent {
            group: Arc::clone(&group),
            event: StoredEvent {
                at: EventPosition::new(numbered.timestamp_ms, numbered.ingested, source),
                ingested_ms: number_ms(numbered.ingested),
                stream: numbered.stream,
                message: numbered.message,
            },
        };
        events.into_iter().map(publish)
    });
    let mut flat = flat.peekable();
    std::iter::from_fn(move || {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while let Some(next) = flat.peek() {
            let more = next.event.message.len() + EVENT_OVERHEAD_BYTES;
            if !chunk.is_empty() && bytes + more > CHUNK_BYTES {
                break;
            }
            bytes += more;
            chunk.extend(flat.next());
        }
        (!chunk.is_empty()).then(|| chunk.into())
    })
}

/// A message to a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TailMessage {
    /// Events of the subscribed groups and streams, in the order of arrival. There is at least one.
    Events(Vec<(GroupName, StoredEvent)>),
    /// The listener was too slow and missed events. Some of them may have belonged to its groups.
    Missed,
}

/// A subscription to new events of some groups of an account.
#[derive(Debug)]
pub struct Subscription {
    ring: broadcast::Receiver<Chunk>,
    account: AccountId,
    groups: Vec<GroupName>,
    streams: StreamSelection,
}

impl Subscription {
    pub(crate) fn new(
        ring: broadcast::Receiver<Chunk>,
        account: AccountId,
        groups: Vec<GroupName>,
        streams: StreamSelection,
    ) -> Self {
        Self {
            ring,
            account,
            groups,
            streams,
        }
    }

    /// Returns the next events, or `None` if the writer has exited. The future may be dropped while
    /// it waits, and no events are missed.
    pub async fn next(&mut self) -> Option<TailMessage> {
        loop {
            match self.ring.recv().await {
                Ok(chunk) => {
                    let events: Vec<_> = chunk
                        .iter()
                        .filter_map(|p| self.matching_event(p))
                        .collect();
                    if !events.is_empty() {
                        return Some(TailMessage::Events(events));
                    }
                }
                Err(RecvError::Lagged(_)) => return Some(TailMessage::Missed),
                Err(RecvError::Closed) => return None,
            }
        }
    }

    fn matching_event(&self, published: &PublishedEvent) -> Option<(GroupName, StoredEvent)> {
        let PublishedEvent { group, event } = published;
        let is_meant = group.account == self.account
            && self.groups.contains(&group.group)
            && self.streams.includes(&event.stream);
        is_meant.then(|| (group.group.clone(), event.clone()))
    }
}
