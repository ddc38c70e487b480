//! Batches a subscriber's events. Events are dropped when they arrive faster than the subscriber
//! consumes them.

use std::collections::VecDeque;
use std::sync::Arc;

use super::subscription::Buffering;

/// Batches that may wait while one is being sent.
const WAITING_BATCHES: usize = 2;

/// One event in the form in which it is sent.
pub(crate) type RenderedEvent = Arc<[u8]>;

/// The lost events, for `platform.logsDropped`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DroppedEvents {
    /// The number of events.
    pub(crate) records: u64,
    /// The size of the events, bytes.
    pub(crate) bytes: u64,
}

/// The queue of one subscriber. Its length is limited to a few batches.
#[derive(Clone, Debug)]
pub(crate) struct Batcher {
    buffering: Buffering,
    events: VecDeque<RenderedEvent>,
    bytes: usize,
    /// The time when the oldest event arrived, milliseconds.
    since_ms: u64,
    is_flushed: bool,
    dropped: DroppedEvents,
}

impl Batcher {
    /// Creates an empty queue.
    pub(crate) fn new(buffering: Buffering) -> Self {
        Self {
            buffering,
            events: VecDeque::new(),
            bytes: 0,
            since_ms: 0,
            is_flushed: false,
            dropped: DroppedEvents::default(),
        }
    }

    /// Adds an event. If the queue is full, the new event is dropped rather than an older one,
    /// because the older ones are closer to being sent.
    pub(crate) fn push(&mut self, event: RenderedEvent, now_ms: u64) {
        let is_full = self.events.len() >= self.buffering.max_items * WAITING_BATCHES
            || self.bytes + event.len() > self.buffering.max_bytes * WAITING_BATCHES;
        if is_full {
            return self.count_dropped(std::slice::from_ref(&event));
        }
        if self.events.is_empty() {
            self.since_ms = now_ms;
        }
        self.bytes += event.len();
        self.events.push_back(event);
    }

    /// Counts events that could not be delivered to the subscriber.
    pub(crate) fn count_dropped(&mut self, events: &[RenderedEvent]) {
        let lengths = events.iter().map(|event| event.len() as u64);
        self.dropped.records += events.len() as u64;
        self.dropped.bytes += lengths.sum::<u64>();
    }

    /// Adds dropped events back to the count, because the `platform.logsDropped` report about them
    /// could not be delivered either. The report is retried with the next batch, never on its own.
    pub(crate) fn restore_dropped(&mut self, dropped: DroppedEvents) {
        self.dropped.records += dropped.records;
        self.dropped.bytes += dropped.bytes;
    }

    /// Returns the events lost since the last call.
    pub(crate) fn take_dropped(&mut self) -> Option<DroppedEvents> {
        let dropped = std::mem::take(&mut self.dropped);
        (dropped != DroppedEvents::default()).then_some(dropped)
    }

    /// Makes all current and future events due immediately, because the subscriber is about to
    /// exit.
    pub(crate) fn flush(&mut self) {
        self.is_flushed = true;
    }

    /// Returns the time when the next batch is due, milliseconds. A time in the past means
    /// immediately. `None`: the queue is empty.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        let is_large =
            self.events.len() >= self.buffering.max_items || self.bytes >= self.buffering.max_bytes;
        if self.events.is_empty() {
            None
        } else if is_large || self.is_flushed {
            Some(0)
        } else {
            Some(self.since_ms.saturating_add(self.buffering.timeout_ms))
        }
    }

    /// Returns the next batch, if it is due.
    pub(crate) fn take(&mut self, now_ms: u64) -> Option<Vec<RenderedEvent>> {
        if self.due_ms().is_none_or(|due_ms| due_ms > now_ms) {
            return None;
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < self.buffering.max_items && bytes < self.buffering.max_bytes {
            let Some(event) = self.events.pop_front() else {
                break;
            };
            bytes += event.len();
            batch.push(event);
        }
        self.bytes -= bytes;
        self.since_ms = now_ms;
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batcher() -> Batcher {
        Batcher::new(Buffering {
            max_items: 3,
            max_bytes: 100,
            timeout_ms: 25,
        })
    }

    fn event(length: usize) -> RenderedEvent {
        vec![b'x'; length].into()
    }

    #[test]
    fn a_batch_is_due_by_age_number_or_size() {
        let mut old = batcher();
        assert_eq!(old.due_ms(), None);
        old.push(event(1), 100);
        old.push(event(1), 120);
        assert_eq!((old.due_ms(), old.take(124)), (Some(125), None));
        assert_eq!(old.take(125).unwrap().len(), 2);
        let mut many = batcher();
        (0..4).for_each(|_| many.push(event(1), 100));
        assert_eq!(many.take(100).unwrap().len(), 3);
        assert_eq!(many.due_ms(), Some(125), "the rest waits anew");
        let mut large = batcher();
        large.push(event(60), 100);
        assert!(large.take(100).is_none());
        large.push(event(60), 100);
        assert_eq!(large.take(100).unwrap().len(), 2);
    }

    #[test]
    fn a_flush_is_for_what_is_there_and_for_what_comes() {
        let mut flushed = batcher();
        flushed.push(event(1), 0);
        assert!(flushed.take(0).is_none(), "it waits for others");
        flushed.flush();
        assert_eq!(flushed.take(0).unwrap().len(), 1);
        assert_eq!(flushed.due_ms(), None);
        flushed.push(event(1), 0);
        assert_eq!(flushed.take(0).unwrap().len(), 1, "nobody takes it later");
    }

    #[test]
    fn an_undelivered_count_of_lost_events_is_kept() {
        let mut deaf = batcher();
        deaf.push(event(5), 0);
        let batch = deaf.take(25).unwrap();
        deaf.count_dropped(&batch);
        let dropped = deaf.take_dropped().unwrap();
        deaf.restore_dropped(dropped);
        assert_eq!(deaf.due_ms(), None);
        assert_eq!(deaf.take_dropped(), Some(dropped));
    }

    #[test]
    fn events_without_room_are_counted() {
        let mut slow = batcher();
        (0..8).for_each(|_| slow.push(event(10), 0));
        assert_eq!(
            slow.take_dropped(),
            Some(DroppedEvents {
                records: 2,
                bytes: 20
            })
        );
        assert_eq!(slow.take_dropped(), None, "said once");
        let batch = slow.take(0).unwrap();
        slow.count_dropped(&batch);
        assert_eq!(
            slow.take_dropped(),
            Some(DroppedEvents {
                records: 3,
                bytes: 30
            })
        );
        slow.push(event(200), 0);
        assert_eq!(
            slow.take_dropped().unwrap().bytes,
            200,
            "larger than the queue"
        );
    }
}
