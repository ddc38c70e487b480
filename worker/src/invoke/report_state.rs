//! Tracks what one gateway believes about a version's sandboxes: the last report, plus the updates
//! that the gateway applies by itself. State that the gateway already knows is not sent again.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hearth_core::ids::VersionKey;
use parking_lot::Mutex;

use crate::rules::pool::PoolCounts;

/// The number of per-version request counters on one stream above which the counters of versions
/// that can no longer be invoked are dropped.
pub(super) const COUNTED_MAX: usize = 4_096;

/// The free sandboxes of a version, as reported to one gateway.
#[derive(Clone, Debug, Default)]
pub(crate) struct IdleReport {
    /// The number of free sandboxes.
    pub(crate) idle: u32,
    /// The number of this gateway's invocation requests for the version, read before the free
    /// sandboxes were counted.
    pub(crate) received: u64,
    /// The version's request counter, which remembers this report once it has been sent.
    pub(super) of: Option<RequestCounter>,
}

/// A counter of one version's invocation requests on one stream, with the state that the gateway
/// knows.
#[derive(Clone, Debug)]
pub(crate) struct RequestCounter(Arc<RequestCounterInner>);

#[derive(Debug)]
struct RequestCounterInner {
    received: AtomicU64,
    reported: Mutex<Option<ReportedState>>,
}

/// The state of a version's sandboxes, as the gateway believes it to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReportedState {
    /// The counts of sandboxes. `idle` includes those with a failed init phase.
    pub(super) counts: PoolCounts,
    pub(super) received: u64,
    pub(super) started: u64,
    pub(super) charge_mib: u32,
    pub(super) is_cpu_bound: bool,
    pub(super) slots: u32,
    pub(super) sandboxes: u32,
}

impl RequestCounter {
    /// Returns a counter that starts at `floor`, the highest value that the gateway may know.
    pub(super) fn new(floor: u64) -> Self {
        Self(Arc::new(RequestCounterInner {
            received: AtomicU64::new(floor),
            reported: Mutex::new(None),
        }))
    }

    pub(super) fn count(&self) -> u64 {
        self.0.received.load(Ordering::Acquire)
    }

    pub(super) fn add_one(&self) {
        self.0.received.fetch_add(1, Ordering::AcqRel);
    }

    /// Counts the free sandboxes, after first reading the request count.
    ///
    /// A request that arrives between the two reads is counted twice, as in transit and as running,
    /// until the next report corrects this. With the opposite order, the gateway could assign that
    /// request's sandbox a second time.
    pub(crate) fn count_idle(&self, idle: impl FnOnce() -> u32) -> IdleReport {
        let received = self.count();
        IdleReport {
            idle: idle(),
            received,
            of: Some(self.clone()),
        }
    }

    fn reported(&self) -> parking_lot::MutexGuard<'_, Option<ReportedState>> {
        self.0.reported.lock()
    }

    /// Whether a new report contains changes. The state is recorded in the order in which the
    /// reports are sent.
    pub(super) fn is_changed(&self, report: ReportedState) -> bool {
        let mut reported = self.reported();
        if *reported == Some(report) {
            return false;
        }
        let mut known = report;
        // If a response already gave the gateway a newer idle count, the gateway keeps that count,
        // so keep it here too.
        if let Some(newer) = reported.filter(|reported| reported.received > report.received) {
            (known.received, known.counts.idle) = (newer.received, newer.counts.idle);
        }
        *reported = Some(known);
        true
    }

    /// Forgets the known state, because the gateway may have missed updates. The next report then
    /// has everything.
    pub(super) fn forget(&self) {
        *self.reported() = None;
    }
}

impl IdleReport {
    /// Records that the gateway will know this idle count, because it is sent in a single frame
    /// with a response or a rejection.
    pub(super) fn mark_sent(&self) {
        let Some(received) = &self.of else {
            return;
        };
        if let Some(reported) = received.reported().as_mut() {
            reported.counts.busy = reported.counts.busy.saturating_sub(1);
            if self.received >= reported.received {
                (reported.received, reported.counts.idle) = (self.received, self.idle);
            }
        }
    }

    /// Forgets what the gateway knows, because this idle count travels in a multi-frame response or
    /// after a streamed one. The worker cannot tell when the gateway reads the last frame.
    pub(super) fn mark_sent_late(&self) {
        if let Some(received) = &self.of {
            received.forget();
        }
    }
}

/// The counters of invocation requests, by version.
#[derive(Debug, Default)]
pub(super) struct RequestCounters {
    by_version: HashMap<VersionKey, RequestCounter>,
    /// The highest value of all dropped counters. New counters start at this value, because a
    /// request count sent to a gateway must never decrease.
    floor: u64,
    /// The number of counters that remained after the last cleanup. The next cleanup runs when
    /// there are twice as many.
    left: usize,
}

impl RequestCounters {
    pub(super) fn of(&mut self, key: &VersionKey) -> RequestCounter {
        if let Some(received) = self.by_version.get(key) {
            return received.clone();
        }
        let received = RequestCounter::new(self.floor);
        self.by_version.insert(key.clone(), received.clone());
        received
    }

    pub(super) fn retain(&mut self, is_known: impl Fn(&VersionKey) -> bool) {
        let floor = &mut self.floor;
        self.by_version.retain(|key, received| {
            let is_kept = is_known(key);
            if !is_kept {
                *floor = received.count().max(*floor);
            }
            is_kept
        });
        self.left = self.by_version.len();
    }

    pub(super) fn is_large(&self) -> bool {
        self.by_version.len() > COUNTED_MAX.max(2 * self.left)
    }

    /// Forgets the known state, so that the next report has the full state of each version.
    pub(super) fn forget_reported(&self) {
        self.by_version.values().for_each(RequestCounter::forget);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(idle: u32, busy: u32, received: u64) -> ReportedState {
        let counts = PoolCounts {
            idle,
            starting: 0,
            busy,
        };
        ReportedState {
            counts,
            received,
            started: 1,
            sandboxes: 0,
            slots: 0,
            charge_mib: 0,
            is_cpu_bound: false,
        }
    }

    #[test]
    fn counts_in_a_response_are_not_reported_again() {
        let received = RequestCounter::new(0);
        assert!(received.is_changed(report(1, 0, 0)));
        assert!(!received.is_changed(report(1, 0, 0)));
        received.add_one();
        received.count_idle(|| 1).mark_sent();
        assert!(!received.is_changed(report(1, 0, 1)));
        received.add_one();
        assert!(received.is_changed(report(0, 1, 2)), "seen at work");
        received.count_idle(|| 1).mark_sent();
        assert!(!received.is_changed(report(1, 0, 2)));
    }

    #[test]
    fn a_response_that_did_not_leave_is_made_up_for() {
        let received = RequestCounter::new(5);
        assert!(received.is_changed(report(1, 0, 5)));
        received.add_one();
        let _not_wanted = received.count_idle(|| 1);
        assert!(received.is_changed(report(1, 0, 6)));
        received.count_idle(|| 1).mark_sent_late();
        assert!(received.is_changed(report(1, 0, 6)));
    }

    #[test]
    fn a_report_that_a_response_has_overtaken_is_corrected() {
        let received = RequestCounter::new(0);
        assert!(received.is_changed(report(2, 0, 0)));
        received.add_one();
        received.count_idle(|| 1).mark_sent();
        assert!(received.is_changed(report(2, 1, 0)), "older, sent later");
        // The gateway kept one sandbox as free, and recorded that one is busy.
        assert!(received.is_changed(report(1, 0, 1)));
        assert!(!received.is_changed(report(1, 0, 1)));
    }
}
