//! Batches changes of permit grants into Raft log entries. Changes accumulate while the previous
//! entry is being committed, so the rate of entries is bounded by the disk's speed and does not
//! grow with demand. `hearth_core::permits` decides on the changes.

use std::collections::{BTreeSet, VecDeque};

use hearth_core::ids::{NodeId, PoolKey};
use hearth_core::permits::GrantChange;

/// Maximum number of changes in one entry. A change is at most about 300 bytes of JSON, an entry at
/// most 64 KiB.
const BATCH_MAX: usize = 128;
/// Maximum length of the urgent queue and of the normal queue. Further changes are rejected, and
/// the periodic tick plans the important ones again.
const QUEUE_MAX: usize = 65_536;
/// Maximum number of queued changes that one search of the queue examines. The queue is longer than
/// this only after an outage.
const EXAMINED_MAX: usize = 8 * BATCH_MAX;

/// The grant changes that wait to be committed to the Raft log.
#[derive(Debug, Default)]
pub(crate) struct GrantCommitQueue {
    /// Changes that gateways are waiting for. They are committed first, so that they do not wait
    /// behind the thousands of share repairs that may follow an outage.
    urgent: VecDeque<GrantChange>,
    queue: VecDeque<GrantChange>,
    /// The (worker, pool) shares that the entry being committed changes. `None` if no entry is in
    /// flight.
    in_flight: Option<BTreeSet<(NodeId, PoolKey)>>,
}

impl GrantCommitQueue {
    /// Adds a change. Returns `false` when the queue is full.
    pub(crate) fn push(&mut self, change: GrantChange) -> bool {
        push(&mut self.queue, change)
    }

    /// Like [`Self::push`], but queues the change ahead of all non-urgent ones. Use it only to
    /// grant new permits. Overtaking is safe then, because enlarging a share invalidates earlier
    /// changes to that share, and the grant table rejects them.
    pub(crate) fn push_urgent(&mut self, change: GrantChange) -> bool {
        push(&mut self.urgent, change)
    }

    /// Whether more changes are queued than fit into the next log entry. If so, the changes that
    /// the last tick planned are still uncommitted, and another tick would only plan them again.
    pub(crate) fn is_behind(&self) -> bool {
        self.queue.len() > BATCH_MAX
    }

    /// Whether a change to this worker's share of the pool is being committed, or is queued for one
    /// of the next few log entries.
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

    /// After an outage, repairing the shares of all workers takes seconds. Gateways that ask for
    /// permits in that time must not wait for it.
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
