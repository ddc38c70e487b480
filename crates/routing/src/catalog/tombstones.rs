//! Tombstones of functions that a controller reported as deleted. A tombstone is kept for as long
//! as a late response may still name the function. Functions that this gateway deleted itself have
//! their tombstones in the catalog.

use std::collections::HashMap;

use parking_lot::{Mutex, MutexGuard};

use super::FunctionKey;

/// The maximum number of tombstones in each of the two maps, the newer and the older one. A
/// tombstone is only needed for the few seconds by which a response may be late, and far fewer
/// functions are deleted in that time.
const MARKS_MAX: usize = 4_096;

/// The deleted functions, each with the log index as of which the function does not exist.
type TombstoneMap = HashMap<FunctionKey, u64>;

#[derive(Debug, Default)]
struct TombstoneGenerations {
    newer: TombstoneMap,
    older: TombstoneMap,
}

/// The tombstones of deleted functions.
#[derive(Debug, Default)]
pub(super) struct Tombstones(Mutex<TombstoneGenerations>);

impl Tombstones {
    fn ages(&self) -> MutexGuard<'_, TombstoneGenerations> {
        self.0.lock()
    }

    /// Records that the function does not exist as of `index`.
    pub(super) fn record_deletion(&self, key: FunctionKey, index: u64) {
        let mut ages = self.ages();
        if ages.newer.len() >= MARKS_MAX {
            let full = std::mem::take(&mut ages.newer);
            ages.older = full;
        }
        ages.newer.insert(key, index);
    }

    /// Whether a function's document with the log index `generation` is older than the function's
    /// deletion.
    pub(super) fn predates_deletion(&self, key: &FunctionKey, generation: u64) -> bool {
        let ages = self.ages();
        let marks = [&ages.newer, &ages.older];
        let mut ends = marks.into_iter().filter_map(|marks| marks.get(key));
        ends.any(|end| generation <= *end)
    }

    /// Removes the tombstone: the function exists again.
    pub(super) fn remove(&self, key: &FunctionKey) {
        let mut ages = self.ages();
        ages.newer.remove(key);
        ages.older.remove(key);
    }

    /// Removes all tombstones. This is needed when the controllers' log restarts, because the old
    /// log indexes then have no meaning.
    pub(super) fn clear(&self) {
        *self.ages() = TombstoneGenerations::default();
    }
}
