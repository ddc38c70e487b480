//! Lists of recently changed objects, so that a reader checks only those instead of scanning all
//! objects.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The maximum number of entries in the list. The value is Hearth-specific. A reader that misses
/// more changes reads all objects once.
const CAPACITY: usize = 4_096;

/// A list of changed objects, in the order of their first change since the last read.
///
/// Code that changes an object records it under the lock of the change. A reader reads the object
/// under that lock too, so it misses no change.
#[derive(Debug)]
pub(crate) struct RecentChanges<T> {
    list: Mutex<ChangeList<T>>,
    /// The end of the list at the last read. An object that was recorded after this position need
    /// not be recorded again.
    checked: AtomicU64,
}

#[derive(Debug)]
struct ChangeList<T> {
    things: VecDeque<Weak<T>>,
    /// The number of objects ever recorded.
    end: u64,
}

/// The position in a [`RecentChanges`] at which an object was last recorded. Each object has one
/// for each list.
#[derive(Debug, Default)]
pub(crate) struct ChangePosition(AtomicU64);

impl<T> Default for RecentChanges<T> {
    fn default() -> Self {
        let list = ChangeList {
            things: VecDeque::new(),
            end: 0,
        };
        Self {
            list: Mutex::new(list),
            checked: AtomicU64::new(0),
        }
    }
}

impl<T> RecentChanges<T> {
    /// Records that the object changed. Only its first change after a read adds a list entry, so
    /// further changes are cheap.
    pub(crate) fn record(&self, named: &ChangePosition, thing: &Weak<T>) {
        if named.0.load(Ordering::Relaxed) > self.checked.load(Ordering::SeqCst) {
            return;
        }
        let mut list = self.list.lock();
        if list.things.len() == CAPACITY {
            list.things.pop_front();
        }
        list.things.push_back(Weak::clone(thing));
        list.end += 1;
        // The position is stored one-based, so that zero can mean "never recorded".
        named.0.store(list.end, Ordering::Relaxed);
    }

    /// Returns the objects that were recorded since the reader's last read and still exist. Returns
    /// `None` if there are more than the list retains, or if this is the first read.
    pub(crate) fn since(&self, seen: &mut Option<u64>) -> Option<Vec<Arc<T>>> {
        let list = self.list.lock();
        self.checked.store(list.end, Ordering::SeqCst);
        let seen = seen.replace(list.end)?;
        let news = usize::try_from(list.end - seen).unwrap_or(usize::MAX);
        let skipped = list.things.len().checked_sub(news)?;
        let named = list.things.iter().skip(skipped);
        Some(named.filter_map(Weak::upgrade).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct TestObject {
        number: u32,
        named: ChangePosition,
    }

    fn thing(number: u32) -> Arc<TestObject> {
        Arc::new(TestObject {
            number,
            named: ChangePosition::default(),
        })
    }

    fn note(recent: &RecentChanges<TestObject>, thing: &Arc<TestObject>) {
        recent.record(&thing.named, &Arc::downgrade(thing));
    }

    fn numbers(things: Option<Vec<Arc<TestObject>>>) -> Option<Vec<u32>> {
        Some(things?.iter().map(|thing| thing.number).collect())
    }

    #[test]
    fn each_reader_gets_an_object_once_for_all_its_changes() {
        let recent = RecentChanges::default();
        let (one, two) = (thing(1), thing(2));
        let (mut a, mut b) = (None, None);
        note(&recent, &one);
        assert_eq!(numbers(recent.since(&mut a)), None, "all is new at first");
        assert_eq!(numbers(recent.since(&mut b)), None);
        for changed in [&one, &two, &one, &two] {
            note(&recent, changed);
        }
        assert_eq!(numbers(recent.since(&mut a)), Some(vec![1, 2]));
        note(&recent, &one);
        assert_eq!(numbers(recent.since(&mut a)), Some(vec![1]));
        assert_eq!(numbers(recent.since(&mut a)), Some(vec![]));
        let of_b = numbers(recent.since(&mut b));
        assert_eq!(of_b, Some(vec![1, 2, 1]), "named again for the first");
    }

    #[test]
    fn a_late_reader_reads_all_objects_and_dropped_ones_are_skipped() {
        let recent = RecentChanges::default();
        let (one, two) = (thing(1), thing(2));
        let (mut slow, mut fast) = (None, None);
        recent.since(&mut slow);
        for _ in 0..=CAPACITY {
            note(&recent, &one);
            recent.since(&mut fast);
        }
        assert_eq!(numbers(recent.since(&mut slow)), None);
        note(&recent, &one);
        note(&recent, &two);
        drop(one);
        assert_eq!(numbers(recent.since(&mut slow)), Some(vec![2]));
    }
}
