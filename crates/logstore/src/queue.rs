//! The queue of events that wait to be written. Its size in bytes is bounded, and no single
//! function can fill it ([`QueueUsage`]). Events that do not fit are dropped and counted per
//! stream, so that a notice in each stream can report the loss.
//!
//! The lock is held only to add up lengths, and never while waiting for the disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use hearth_core::logs::StreamName;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::event::{GroupKey, NewEvent};
use crate::share::QueueUsage;

/// The estimated bytes that an event needs in the queue in addition to its message.
const EVENT_OVERHEAD_BYTES: usize = 64;
/// The estimated bytes that a batch needs in addition to its events: names and queue entry.
const BATCH_OVERHEAD_BYTES: usize = 256;
/// How long events accumulate before they are written. The writer does not wait this long if a
/// caller is waiting for the events or if there are many.
const GATHER: Duration = Duration::from_millis(50);
/// The maximum number of streams for which dropped events are counted separately. Drops of further
/// streams are only in the store's total.
const LOST_STREAMS_MAX: usize = 1_024;

/// Events of one stream that arrived together.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) group: GroupKey,
    pub(crate) stream: StreamName,
    /// The timestamps and messages.
    pub(crate) events: Vec<(u64, Bytes)>,
    /// The bytes that were reserved for the batch.
    cost: usize,
}

/// The contents drained from the queue.
#[derive(Debug, Default)]
pub(crate) struct DrainedEvents {
    pub(crate) batches: VecDeque<Batch>,
    /// The number of events dropped since the queue was last drained, per stream.
    pub(crate) lost: BTreeMap<(GroupKey, StreamName), u64>,
    /// The groups with newly deleted events.
    pub(crate) deleted: BTreeSet<GroupKey>,
    /// The number of batches appended since the store was opened, including those drained here.
    pub(crate) appended: u64,
    /// Whether the queue is closed, so that no more events arrive.
    pub(crate) is_closed: bool,
}

/// The result of appending events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendResult {
    /// The number of accepted events, which will be written. They are the first events of the
    /// appended slice.
    pub accepted: usize,
    /// The number of dropped events.
    pub dropped: usize,
}

#[derive(Debug, Default)]
struct State {
    taken: DrainedEvents,
    waiting: QueueUsage,
    dropped: u64,
}

/// The queue of events that wait to be written.
#[derive(Debug)]
pub(crate) struct Queue {
    state: Mutex<State>,
    wake: Notify,
    /// The signal to write the waiting events now.
    hurry: Notify,
    limit: usize,
}

fn cost(event: &NewEvent<'_>) -> usize {
    EVENT_OVERHEAD_BYTES + event.truncated_message().len()
}

impl Queue {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            state: Mutex::default(),
            wake: Notify::new(),
            hurry: Notify::new(),
            limit,
        }
    }

    /// Queues as many events as there is room for. The events are copied, so that they do not keep
    /// the caller's larger buffer in memory.
    pub(crate) fn append(
        &self,
        group: GroupKey,
        stream: &StreamName,
        events: &[NewEvent<'_>],
    ) -> AppendResult {
        if events.is_empty() {
            return AppendResult::default();
        }
        let (mut accepted, cost) = self.reserve(&group, stream, events);
        if accepted > 0 {
            let batch = Batch {
                group,
                stream: stream.clone(),
                events: copy(&events[..accepted]),
                cost,
            };
            let mut state = self.state.lock();
            if state.taken.is_closed {
                // The queue was closed while the events were being copied. Drop them, because the
                // writer may already have drained the queue for the last time.
                state.waiting.subtract(&batch.group, cost);
                state.dropped += accepted as u64;
                accepted = 0;
            } else {
                state.taken.appended += 1;
                state.taken.batches.push_back(batch);
            }
        }
        self.wake.notify_one();
        AppendResult {
            accepted,
            dropped: events.len() - accepted,
        }
    }

    /// Reserves room. Returns the number of events that fit, and their bytes. The other events are
    /// counted as dropped.
    fn reserve(
        &self,
        group: &GroupKey,
        stream: &StreamName,
        events: &[NewEvent<'_>],
    ) -> (usize, usize) {
        let mut state = self.state.lock();
        let capacity = if state.taken.is_closed {
            0
        } else {
            state.waiting.capacity(group, self.limit)
        };
        let (mut accepted, mut taken) = (0, 0);
        // The stream's name is counted twice, because it is stored in the queue and in the
        // segment's stream table.
        let mut next = BATCH_OVERHEAD_BYTES + 2 * stream.as_str().len();
        for event in events {
            next += cost(event);
            if next > capacity {
                break;
            }
            (accepted, taken) = (accepted + 1, next);
        }
        state.waiting.add(group, taken);
        // Wake the writer early, so that it drains the queue long before a function has used up its
        // share.
        if state.waiting.all > self.limit / 8 {
            self.hurry.notify_one();
        }
        let lost = (events.len() - accepted) as u64;
        if lost > 0 {
            state.dropped += lost;
            let streams = state.taken.lost.len();
            let key = (group.clone(), stream.clone());
            if let Some(count) = state.taken.lost.get_mut(&key) {
                *count += lost;
            } else if streams < LOST_STREAMS_MAX {
                state.taken.lost.insert(key, lost);
            }
        }
        (accepted, taken)
    }

    /// Tells the writer that events of a group were deleted. The set of such groups needs no limit
    /// of its own, because it only has groups that are in the index.
    pub(crate) fn note_deleted(&self, group: GroupKey) {
        self.state.lock().taken.deleted.insert(group);
        self.wake.notify_one();
    }

    /// Returns the number of batches appended since the store was opened.
    pub(crate) fn appended(&self) -> u64 {
        self.state.lock().taken.appended
    }

    /// Counts events that could not be written.
    pub(crate) fn count_dropped(&self, events: u64) {
        self.state.lock().dropped += events;
    }

    /// Takes all waiting events.
    pub(crate) fn take(&self) -> DrainedEvents {
        let taken = {
            let mut state = self.state.lock();
            let next = DrainedEvents {
                is_closed: state.taken.is_closed,
                appended: state.taken.appended,
                ..DrainedEvents::default()
            };
            std::mem::replace(&mut state.taken, next)
        };
        // Sum the batch sizes per group before taking the lock, because there may be many batches
        // for only a few groups.
        let mut costs: BTreeMap<&GroupKey, usize> = BTreeMap::new();
        for batch in &taken.batches {
            *costs.entry(&batch.group).or_default() += batch.cost;
        }
        // Release only the drained batches' reservations. Batches that are still being copied keep
        // theirs.
        let mut state = self.state.lock();
        for (group, cost) in costs {
            state.waiting.subtract(group, cost);
        }
        drop(state);
        taken
    }

    /// Closes the queue. From now on all events are dropped.
    pub(crate) fn close(&self) {
        self.state.lock().taken.is_closed = true;
        self.wake.notify_one();
        self.hurry.notify_one();
    }

    /// Wakes an idle writer.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// Wakes the writer, so that the waiting events are written now.
    pub(crate) fn hurry(&self) {
        self.hurry.notify_one();
    }

    /// Waits until an event is appended, and then a little longer so that more events accumulate.
    /// Batching matters because one write per event would cost as much as the invocation that
    /// printed it. Returns early if a caller needs the events or after `max`.
    pub(crate) async fn wait(&self, max: Duration) {
        let _ = tokio::time::timeout(max, self.wake.notified()).await;
        let _ = tokio::time::timeout(GATHER, self.hurry.notified()).await;
    }

    /// Returns the bytes that wait, and the number of events that were dropped since the start.
    pub(crate) fn counts(&self) -> (usize, u64) {
        let state = self.state.lock();
        (state.waiting.all, state.dropped)
    }
}

/// Copies all messages into one allocation, which is freed when the last of the messages is
/// dropped.
fn copy(events: &[NewEvent<'_>]) -> Vec<(u64, Bytes)> {
    let length = events
        .iter()
        .map(|event| event.truncated_message().len())
        .sum();
    let mut text = BytesMut::with_capacity(length);
    for event in events {
        text.put_slice(event.truncated_message());
    }
    let mut text = text.freeze();
    let split = |event: &NewEvent<'_>| {
        let message = text.split_to(event.truncated_message().len());
        (event.stored_timestamp_ms(), message)
    };
    events.iter().map(split).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> GroupKey {
        GroupKey {
            account: "123456789012".parse().unwrap(),
            group: "g".parse().unwrap(),
        }
    }

    fn append(queue: &Queue, stream: &str, messages: &[&str]) -> AppendResult {
        let mut events = Vec::new();
        for message in messages {
            events.push(NewEvent {
                timestamp_ms: 1,
                message: message.as_bytes(),
            });
        }
        queue.append(key(), &stream.parse().unwrap(), &events)
    }

    #[test]
    fn events_over_the_limit_are_dropped_and_counted() {
        let share = BATCH_OVERHEAD_BYTES + 2 + 2 * (EVENT_OVERHEAD_BYTES + 1);
        let queue = Queue::new(3 * share);
        let appended = append(&queue, "s", &["a", "b", "c"]);
        assert_eq!((appended.accepted, appended.dropped), (2, 1));
        assert_eq!(append(&queue, "s", &["d"]).dropped, 1);
        assert_eq!(append(&queue, "t", &["e"]).dropped, 1);
        assert_eq!(queue.counts(), (share, 3));
        let taken = queue.take();
        assert_eq!(taken.batches[0].events, [(1, "a".into()), (1, "b".into())]);
        assert_eq!(taken.lost.values().copied().collect::<Vec<_>>(), [2, 1]);
        assert_eq!(queue.counts(), (0, 3));
        assert_eq!(append(&queue, "s", &["f"]).accepted, 1);
        assert!(queue.take().lost.is_empty());
        assert_eq!(append(&queue, "s", &[]), AppendResult::default());
    }

    #[test]
    fn a_closed_queue_takes_nothing() {
        let queue = Queue::new(1 << 20);
        append(&queue, "s", &["a"]);
        queue.close();
        assert_eq!(append(&queue, "s", &["b"]).dropped, 1);
        let taken = queue.take();
        assert!(taken.is_closed && taken.batches.len() == 1);
        assert!(queue.take().is_closed);
    }

    #[test]
    fn streams_with_losses_are_limited() {
        let queue = Queue::new(1);
        for stream in 0..LOST_STREAMS_MAX + 5 {
            append(&queue, &stream.to_string(), &["x"]);
        }
        assert_eq!(queue.counts().1, LOST_STREAMS_MAX as u64 + 5);
        assert_eq!(queue.take().lost.len(), LOST_STREAMS_MAX);
    }
}
