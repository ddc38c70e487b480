//! A free sandbox reserved for one invocation. The reservation is released if the sandbox is not
//! used.

use std::sync::Arc;

use hearth_core::ids::{MonotonicMs, NodeId};

use super::super::STALE_AFTER_MS;
use super::super::holders::index_for_turn;
use super::super::worker::Worker;
use super::{FreeSandboxes, State, VersionQueue, WorkerRow};
use crate::rules::choice::{Candidate, pick_warm};
use crate::rules::queue::may_run_more;

/// The maximum number of workers with a free sandbox that are compared for one invocation. More
/// would hardly improve the choice, and would hold the queue's lock longer.
const CANDIDATES_MAX: usize = 16;

/// A sandbox reserved for an invocation. Dropping an unused slot releases the reservation.
#[derive(Debug)]
pub(crate) struct SandboxSlot {
    pub(crate) worker: Arc<Worker>,
    pub(super) stream: u64,
    pub(super) queue: Option<Arc<VersionQueue>>,
}

impl SandboxSlot {
    /// Returns the number of the queue's worker row in which the sandbox is counted.
    pub(crate) fn row(&self) -> u64 {
        self.stream
    }

    /// Records that the invocation was sent. From now on the worker's reports count it.
    pub(crate) fn mark_used(mut self) {
        self.queue = None;
    }
}

impl Drop for SandboxSlot {
    fn drop(&mut self) {
        if let Some(queue) = self.queue.take() {
            queue.release_reservation(self.stream);
        }
    }
}

/// A worker that was picked while the queue's lock was held, before it becomes a [`SandboxSlot`].
pub(super) struct PickedWorker {
    pub(super) worker: Arc<Worker>,
    pub(super) stream: u64,
}

impl PickedWorker {
    pub(super) fn promise(self, queue: &Arc<VersionQueue>) -> SandboxSlot {
        SandboxSlot {
            worker: self.worker,
            stream: self.stream,
            queue: Some(Arc::clone(queue)),
        }
    }
}

impl State {
    /// Frees the sandbox of an invocation that has completed, and serves the waiting ones.
    pub(super) fn on_completed(
        &mut self,
        queue: &Arc<VersionQueue>,
        worker: &Arc<Worker>,
        free: FreeSandboxes,
        now: MonotonicMs,
    ) {
        let row = self.row(worker);
        row.on_free(free);
        row.busy = row.busy.saturating_sub(1);
        self.serve(queue, now);
    }

    /// Reserves the best free sandbox among the candidates. If `sure` is set, only workers that are
    /// known to have a free permit are considered.
    pub(super) fn reserve_best(
        &mut self,
        tried: &[NodeId],
        sure: bool,
        now: MonotonicMs,
        draws: [u64; 2],
    ) -> Option<PickedWorker> {
        if self.is_at_maximum() {
            return None;
        }
        let serves_soon = self.serves_soon(now);
        let pools = Arc::clone(&self.settings.pools);
        let (mut candidates, mut doubtful) = (Vec::new(), Vec::new());
        for row in self.rows_from_random_offset(draws[0]) {
            let is_open = row.idle() > 0 && row.worker.tables.is_connected();
            let cpus = row.worker.tables.saturated_cpus();
            if serves_soon && !may_run_more(row.busy, cpus, self.traffic.burst.base_run_us()) {
                continue;
            }
            if !is_open || tried.contains(&row.worker.id) || !self.settings.allow(&row.worker) {
                continue;
            }
            let mut candidate = row.candidate(&pools, now);
            let found = if candidate.permits_free > 0 {
                &mut candidates
            } else if !sure && row.worker.tables.may_be_free(&pools) {
                candidate.permits_free = 1;
                &mut doubtful
            } else {
                continue;
            };
            if candidate.is_usable(now, STALE_AFTER_MS) {
                found.push(candidate);
            }
            if candidates.len() == CANDIDATES_MAX {
                break;
            }
        }
        let pick = |of: &[Candidate]| pick_warm(of, now, STALE_AFTER_MS, draws);
        let id = pick(&candidates).or_else(|| pick(&doubtful))?;
        let row = self.rows.get_mut(&id)?;
        row.sent += 1;
        row.busy += 1;
        self.traffic.served.on_served(now);
        Some(PickedWorker {
            worker: Arc::clone(&row.worker),
            stream: row.stream,
        })
    }

    /// Returns all rows. If there are many, the iteration starts at a random one.
    fn rows_from_random_offset(&self, draw: u64) -> impl Iterator<Item = &WorkerRow> {
        let first = if self.rows.len() > CANDIDATES_MAX {
            // Use the high 32 bits of the random number, because its low bits pick among the
            // candidates.
            index_for_turn(draw >> 32, self.rows.len())
        } else {
            0
        };
        let rows = self.rows.values().cycle().skip(first);
        rows.take(self.rows.len())
    }
}
