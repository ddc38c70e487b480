//! Batches grant changes for the log. Changes accumulate while one entry is being committed, so the
//! rate of entries depends on the disk and not on demand. `hearth_core::permits` decides on the
//! changes.

use std::collections::{BTreeSet, VecDeque};

use hearth_core::ids::{NodeId, PoolKey};
use hearth_core::permits::GrantChange;

/// Maximum number of changes in one entry. A change is at most about 300 bytes of JSON, an entry at
/// most 64 KiB.
const BATCH_MAX: usize = 128;
/// Maximum number of queued changes of each kind. Beyond it the newest are rejected, and the tick
/// repeats the important ones.
const QUEUE_MAX: usize = 65_536;
/// Maximum number of queued changes that are searched. More are queued only after an outage.
const EXAMINED_MAX: usize = 8 * BATCH_MAX;

/// The queue of changes for the log.
#[derive(Debug, Default)]
pub(crate) struct GrantCommitQueue {
    /// Changes that gateways wait for. They go first, as thousands of shares may be repaired after
    /// an outage.
    urgent: VecDeque<GrantChange>,
    queue: VecDeque<GrantChange>,
    /// The shares in the in-flight entry.
    in_flight: Option<BTreeSet<(NodeId, PoolKey)>>,
}

impl GrantCommitQueue {
    /// Adds a change. Returns `false` when the queue is full.
    pub(crate) fn push(&mut self, change: GrantChange) -> bool {
        push(&mut self.queue, change)
    }

    /// Does the same as [`Self::push`], but before all changes that are not urgent. This is for new
    /// permits only. A larger share makes earlier changes of it invalid, and the table rejects
    /// these.
    pub(crate) fn push_urgent(&mut self, change: GrantChange) -> bool {
        push(&mut self.urgent, change)
    }

    /// Whether more changes wait than fit into the next entry. The results of the last tick are
    /// then still pending, and another tick would find them again.
    pub(crate) fn is_behind(&self) -> bool {
        self.queue.len() > BATCH_MAX
    }

    /// Whether a change of the share is in the in-flight entry, or waits for one of the next few.
    pub(crate) fn has_pending_change(&self, worker: NodeId, pool: &PoolKey) -> bool {
        let mut next = self.queue.iter().take(EXAMINED_MAX);
        let share = (worker, pool.clone());
        self.in_flight.iter().any(|shares| shares.contains(&share))
            || next.any(|change| change.key() == (worker, pool))
    }

    /// Returns the next entry, if there is one and none is in flight. An entry contains a (worker,
    /// pool) at most once, so a second change of a share waits for the next entry.
    pub(crate) fn next_batch(&mut self) -> Option<Vec<GrantChange>> {
        if self.in_flight.is_some() || (self.urgent.is_empty() && self.queue.is_empty()) {
            return None;
        }
        let mut seen = BTreeSet::new();
        let mut batch = Vec::new();
        for queue in [&mut self.urgent, &mut self.queue] {
            let mut later = Vec::new();
            while batch.len() < BATCH_MAX
                && let Some(change) = queue.pop_front()
            {
                let (worker, pool) = change.key();
                if seen.insert((worker, pool.clone())) {
                    batch.push(change);
                } else {
                    later.push(change);
                }
            }
            for change in later.into_iter().rev() {
                queue.push_front(change);
            }
        }
        self.in_flight = Some(seen);
        Some(batch)
    }

    /// Records that the in-flight entry was committed or has failed.
    pub(crate) fn on_done(&mut self) {
        self.in_flight = None;
    }
}

fn push(queue: &mut VecDeque<GrantChange>, change: GrantChange) -> bool {
    let has_room = queue.len() < QUEUE_MAX;
    if has_room {
        queue.push_back(change);
    }
    has_room
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::GrantSequence;

    use super::*;

    fn shrink(worker: u64, n: u32) -> GrantChange {
        GrantChange::Shrink {
            worker: NodeId(worker),
            pool: PoolKey {
                account: "123456789012".parse().unwrap(),
                function: None,
                provisioned: None,
            },
            n,
            base: GrantSequence(1),
        }
    }

    #[test]
    fn a_share_occurs_once_in_a_batch_and_order_is_kept() {
        let mut commits = GrantCommitQueue::default();
        for change in [shrink(1, 5), shrink(2, 5), shrink(1, 4)] {
            assert!(commits.push(change));
        }
        assert_eq!(commits.next_batch(), Some(vec![shrink(1, 5), shrink(2, 5)]));
        assert_eq!(commits.next_batch(), None, "one entry at a time");
        commits.on_done();
        assert_eq!(commits.next_batch(), Some(vec![shrink(1, 4)]));
        commits.on_done();
        assert_eq!(commits.next_batch(), None);
    }

    #[test]
    fn a_share_changes_until_its_entry_is_committed() {
        let (mut commits, change) = (GrantCommitQueue::default(), shrink(1, 0));
        let pool = change.key().1.clone();
        let changing = |commits: &GrantCommitQueue| {
            [1, 2].map(|id| commits.has_pending_change(NodeId(id), &pool))
        };
        commits.push(change);
        assert_eq!(changing(&commits), [true, false]);
        commits.next_batch();
        assert_eq!(changing(&commits), [true, false]);
        commits.on_done();
        assert_eq!(changing(&commits), [false, false]);
    }

    /// After an outage the repair of all workers' shares takes seconds. Gateways ask for permits in
    /// that time.
    #[test]
    fn urgent_changes_do_not_wait_for_repairs() {
        let mut commits = GrantCommitQueue::default();
        for worker in 0..=QUEUE_MAX as u64 {
            assert_eq!(commits.push(shrink(worker, 1)), worker < QUEUE_MAX as u64);
            assert_eq!(commits.is_behind(), worker >= BATCH_MAX as u64, "{worker}");
        }
        for n in [9, 8] {
            assert!(commits.push_urgent(shrink(7, n)), "there is room");
        }
        let first = commits.next_batch().unwrap();
        assert_eq!(first[..2], [shrink(7, 9), shrink(0, 1)]);
        assert_eq!(first.len(), BATCH_MAX);
        commits.on_done();
        let second = commits.next_batch().unwrap();
        assert_eq!(second[..2], [shrink(7, 8), shrink(128, 1)]);
    }

    #[test]
    fn a_batch_fits_an_entry() {
        let mut commits = GrantCommitQueue::default();
        let pool = PoolKey {
            account: "123456789012".parse().unwrap(),
            function: Some("f".repeat(64).parse().unwrap()),
            provisioned: None,
        };
        for worker in 0..1_000 {
            commits.push(GrantChange::Shrink {
                worker: NodeId(u64::MAX - worker),
                pool: pool.clone(),
                n: u32::MAX,
                base: GrantSequence(u64::MAX),
            });
        }
        let batch = commits.next_batch().unwrap();
        assert_eq!(batch.len(), BATCH_MAX);
        let command = crate::state::command::Command::ChangeGrants {
            term: u64::MAX,
            changes: batch,
        };
        let bytes = crate::machine::encode(&command).len();
        assert!(bytes < hearth_core::limits::COMMAND_MAX_BYTES, "{bytes}");
    }
}
