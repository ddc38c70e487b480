//! Tracks the log groups with written data that is not synced to disk yet, and the segment number
//! of each. The group that has waited longest comes first.
//!
//! Groups are synced in rounds, once per round, so that a group that is written all the time does
//! not delay others. The code does no IO.

use std::collections::VecDeque;

use crate::event::GroupKey;

/// The groups that wait to be made durable.
#[derive(Debug, Default)]
pub(crate) struct UnsyncedGroups {
    waiting: VecDeque<(GroupKey, u64)>,
    /// The number of groups at the front of the queue that belong to the current round.
    due: usize,
}

impl UnsyncedGroups {
    /// Adds a group. The writer calls this on the first write to the group's segment since its last
    /// sync.
    pub(crate) fn add(&mut self, key: GroupKey, seq: u64) {
        self.waiting.push_back((key, seq));
    }

    /// Starts a round with all groups that are currently waiting.
    pub(crate) fn begin(&mut self) {
        self.due = self.waiting.len();
    }

    /// Returns the next group of the round. Its segment may have been closed or deleted since.
    pub(crate) fn take(&mut self) -> Option<(GroupKey, u64)> {
        self.due = self.due.checked_sub(1)?;
        self.waiting.pop_front()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether the current round still has groups to sync.
    pub(crate) fn is_behind(&self) -> bool {
        self.due > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_group_is_first_and_each_has_one_turn_a_round() {
        let key = |group: &str| GroupKey {
            account: "123456789012".parse().unwrap(),
            group: group.parse().unwrap(),
        };
        let mut unsynced = UnsyncedGroups::default();
        unsynced.add(key("a"), 1);
        unsynced.add(key("b"), 2);
        assert_eq!(unsynced.take(), None);
        unsynced.begin();
        assert_eq!(unsynced.take(), Some((key("a"), 1)));
        // The group is written again at once.
        unsynced.add(key("a"), 1);
        assert!(unsynced.is_behind());
        assert_eq!(unsynced.take(), Some((key("b"), 2)));
        assert!(!unsynced.is_behind());
        assert_eq!(unsynced.take(), None);
        unsynced.begin();
        assert_eq!(unsynced.take(), Some((key("a"), 1)));
    }
}
