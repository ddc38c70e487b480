//! Selects as many of a segment's first or last events within some bounds as fit into a size limit.
//! The selection has no gaps, so every event that is left out comes after it in reading order. The
//! code does no IO.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::event::StoredEvent;
use crate::page::EventPosition;

/// The estimated bytes of an event in addition to its message.
const EVENT_OVERHEAD_BYTES: usize = 128;

/// The events selected so far during the scan of a segment.
#[derive(Debug)]
pub(crate) struct EventSelection {
    is_ascending: bool,
    /// The bounds of the events that are still wanted. They shrink when there is no room for more
    /// events.
    bounds: Range<EventPosition>,
    found: BTreeMap<EventPosition, StoredEvent>,
    bytes: usize,
    max_events: usize,
    max_bytes: usize,
    is_cut: bool,
}

impl EventSelection {
    pub(crate) fn new(
        bounds: Range<EventPosition>,
        is_ascending: bool,
        max_events: usize,
        max_bytes: usize,
    ) -> Self {
        Self {
            is_ascending,
            bounds,
            found: BTreeMap::new(),
            bytes: 0,
            max_events: max_events.max(1),
            max_bytes,
            is_cut: false,
        }
    }

    /// Whether an event at this position is wanted.
    pub(crate) fn wants(&self, at: EventPosition) -> bool {
        self.bounds.contains(&at)
    }

    /// Adds a wanted event.
    pub(crate) fn add(&mut self, event: StoredEvent) {
        self.bytes += event.message.len() + EVENT_OVERHEAD_BYTES;
        self.found.insert(event.at, event);
        // Always keep at least one event. Otherwise an event larger than the limit would block
        // those after it.
        while self.found.len() > 1
            && (self.found.len() > self.max_events || self.bytes > self.max_bytes)
        {
            let farthest = if self.is_ascending {
                self.found.pop_last()
            } else {
                self.found.pop_first()
            };
            let Some((at, event)) = farthest else { return };
            self.bytes -= event.message.len() + EVENT_OVERHEAD_BYTES;
            self.is_cut = true;
            // Shrink the bounds to exclude the evicted event and all after it, even smaller ones
            // that would fit, so that the selection has no gaps.
            if self.is_ascending {
                self.bounds.end = at;
            } else {
                self.bounds.start = at.next();
            }
        }
    }

    /// Returns the selected events in the order of their positions, and the bounds of the remaining
    /// events if there are any.
    pub(crate) fn finish(
        self,
        bounds: &Range<EventPosition>,
    ) -> (Vec<StoredEvent>, Option<Range<EventPosition>>) {
        let left = if self.is_ascending {
            self.bounds.end..bounds.end
        } else {
            bounds.start..self.bounds.start
        };
        (
            self.found.into_values().collect(),
            self.is_cut.then_some(left),
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn event(time: u64, bytes: usize) -> StoredEvent {
        StoredEvent {
            at: EventPosition::new(time, 0, 0),
            ingested_ms: 0,
            stream: "s".parse().unwrap(),
            message: vec![b'x'; bytes].into(),
        }
    }

    proptest! {
        #[test]
        fn selections_together_are_all_events_once_in_order(
            times in prop::collection::btree_set(0_u64..200, 0..60).prop_map(|s| s.into_iter().collect::<Vec<_>>()).prop_shuffle(),
            sizes in prop::collection::vec(0_usize..2_000, 60), from in 0_u64..100, to in 100_u64..200,
            is_ascending: bool, max_events in 1_usize..9, max_bytes in 1_usize..4_000,
        ) {
            let events: Vec<_> = times.iter().zip(sizes).map(|(time, bytes)| event(*time, bytes)).collect();
            let bounds = EventPosition::start_of(from)..EventPosition::start_of(to);
            let (mut seen, mut left) = (Vec::new(), Some(bounds));
            while let Some(bounds) = left {
                let mut selection = EventSelection::new(bounds.clone(), is_ascending, max_events, max_bytes);
                for event in &events {
                    if selection.wants(event.at) {
                        selection.add(event.clone());
                    }
                }
                let (mut found, more) = selection.finish(&bounds);
                prop_assert!(found.len() <= max_events);
                if !is_ascending {
                    found.reverse();
                }
                seen.extend(found);
                left = more;
            }
            let mut expected: Vec<_> = events.into_iter().filter(|e| (from..to).contains(&e.at.timestamp_ms())).collect();
            expected.sort_by_key(|event| event.at);
            if !is_ascending {
                expected.reverse();
            }
            prop_assert_eq!(seen, expected);
        }
    }
}
