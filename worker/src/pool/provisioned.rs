//! Provisioned concurrency. The worker keeps one initialised sandbox for each permit that it was
//! granted in a version's provisioned concurrency pool. These sandboxes are created before any
//! invocation needs them, and recreated when they exit. They are never evicted for memory or age.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use hearth_core::Backoff;
use hearth_core::ids::{MonotonicMs, PoolKey};
use hearth_proto::internal::v1 as pb;

use super::Engine;
use super::version::VersionPool;
use crate::rules::memory::AdmissionClass;
use crate::rules::pool::ProvisionedCounts;

/// The status reason that AWS reports when the init phase of a provisioned sandbox fails.
pub(super) const INIT_FAILURE: &str = "FUNCTION_ERROR_INIT_FAILURE";
/// The status reason of provisioned concurrency when the worker could not create a sandbox.
pub(super) const NOT_STARTED: &str = "An execution environment could not be started.";
/// The status reason of provisioned concurrency when other sandboxes hold all the memory.
const NO_MEMORY: &str = "No memory is free for another execution environment.";

/// The backoff before a sandbox is recreated after a failed attempt.
const BACKOFF: Backoff = Backoff::from_millis(1_000, 60_000);
/// The maximum number of provisioned sandboxes that one reconciliation pass starts for each
/// version. The next pass starts more.
const STARTING_MAX: u32 = 64;

/// The state of the provisioned sandboxes of one version.
#[derive(Debug, Default)]
pub(super) struct ProvisioningState {
    /// The number of failed attempts since a sandbox became ready.
    failures: u32,
    /// Whether the last start attempt has already been counted in `failures`. Sandboxes that were
    /// started together count as one attempt.
    is_counted: bool,
    failure: Option<String>,
    not_before: MonotonicMs,
    /// The time until which no sandbox is started, because the last attempt found no free memory.
    no_memory_until: MonotonicMs,
    /// The number of ready sandboxes at the last reconciliation pass.
    ready: u32,
}

impl ProvisioningState {
    /// Records that a sandbox could not be created or initialised. Sandboxes that were started
    /// together fail together, and count as one attempt.
    pub(super) fn on_failed(&mut self, why: &str, now: MonotonicMs) {
        if !std::mem::replace(&mut self.is_counted, true) {
            self.failures = self.failures.saturating_add(1);
        }
        self.not_before = now.plus(BACKOFF.delay_ms(self.failures.saturating_sub(1)));
        self.failure = Some(why.to_owned());
    }

    /// Records that there was no memory for a sandbox. The worker retries often, because other
    /// sandboxes soon use any memory that becomes free.
    fn on_no_memory(&mut self, now: MonotonicMs) {
        self.no_memory_until = now.plus(BACKOFF.delay_ms(0));
        self.failure = Some(NO_MEMORY.to_owned());
    }

    /// Returns the number of sandboxes to start now.
    fn count_to_start(&mut self, kept: ProvisionedCounts, wanted: u32, now: MonotonicMs) -> u32 {
        if kept.ready >= wanted || kept.ready > self.ready {
            // All wanted sandboxes are ready, or another has become ready, so reset the failure
            // count and the backoff.
            *self = Self::default();
        }
        self.ready = kept.ready;
        if now < self.not_before.max(self.no_memory_until) {
            return 0;
        }
        let lacking = wanted.saturating_sub(kept.ready + kept.starting);
        // After a failure, a single sandbox tests whether the starts succeed again.
        let max = if self.failures > 0 { 1 } else { STARTING_MAX };
        if self.failures > 0 && kept.starting > 0 {
            return 0;
        }
        let started = lacking.min(max);
        self.is_counted &= started == 0;
        started
    }
}

impl Engine {
    /// Adjusts the number of provisioned sandboxes to the grants. Returns whether there are any
    /// grants.
    pub(crate) fn reconcile_provisioned(self: &Arc<Self>) -> bool {
        let grants = self.gates.provisioned();
        let has_grants = !grants.is_empty();
        if self.condition.draining.load(Ordering::Acquire) {
            return has_grants;
        }
        let mut seen = HashSet::new();
        for (pool, wanted) in grants {
            if let Some(version_pool) = self.provisioned_pool(&pool) {
                self.keep(&version_pool, wanted);
                seen.insert(pool);
            }
        }
        let mut all = self.versions.kept.lock();
        all.retain(|pool, version_pool| {
            if seen.contains(pool) {
                return true;
            }
            // The provisioned concurrency grant or the version no longer exists, so release all its
            // provisioned sandboxes.
            version_pool.keep_fewer(u32::MAX);
            false
        });
        has_grants
    }

    fn provisioned_pool(self: &Arc<Self>, pool: &PoolKey) -> Option<Arc<VersionPool>> {
        let (key, runnable) = self.sources.catalog.find_provisioned(pool)?;
        let version_pool = self.find_or_create_pool(&key, &runnable);
        let mut kept = self.versions.kept.lock();
        let before = kept.insert(pool.clone(), Arc::clone(&version_pool));
        drop(kept);
        // A different pool under the same key means that the function was deleted and created
        // again, or that `$LATEST.PUBLISHED` was replaced. Release the provisioned sandboxes of the old one.
        if let Some(before) = before.filter(|before| !Arc::ptr_eq(before, &version_pool)) {
            before.keep_fewer(u32::MAX);
        }
        Some(version_pool)
    }

    pub(super) fn keep(self: &Arc<Self>, pool: &Arc<VersionPool>, wanted: u32) {
        let (begin, surplus) = pool.with_provisioning_state(|kept, keeping, now| {
            let has = kept.ready + kept.starting;
            let begin = keeping.count_to_start(kept, wanted, now);
            (begin, has.saturating_sub(wanted))
        });
        if surplus > 0 {
            pool.keep_fewer(surplus);
        }
        for _ in 0..begin {
            match self.reserve(pool, AdmissionClass::Provisioned) {
                Ok(memory) => self.begin(pool, memory, None, String::new(), true),
                // Harmless: The lack of memory is recorded, and reported to the leader.
                Err(_) => {
                    pool.with_provisioning_state(|_, keeping, now| keeping.on_no_memory(now));
                    return;
                }
            }
        }
    }

    /// Returns the state of the provisioned sandboxes for the leader.
    pub(crate) fn provisioned_report(&self) -> Vec<pb::ProvisionedSandboxes> {
        let kept = self.versions.kept.lock();
        kept.iter()
            .map(|(pool, version_pool)| {
                version_pool.with_provisioning_state(|kept, keeping, _| pb::ProvisionedSandboxes {
                    pool: Some(pool.into()),
                    ready: kept.ready,
                    starting: kept.starting,
                    failure: keeping.failure.clone().unwrap_or_default(),
                })
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pool::tests::{new_sandbox, spawn};
    use crate::sandbox::driver::{ExitReport, ExitStatus};
    use crate::worker::tests::lone_worker;

    fn at(ms: u64) -> MonotonicMs {
        MonotonicMs(ms)
    }

    fn kept(ready: u32, starting: u32) -> ProvisionedCounts {
        ProvisionedCounts { ready, starting }
    }

    #[test]
    fn after_a_failure_one_is_tried_and_later_and_later() {
        let mut keeping = ProvisioningState::default();
        assert_eq!(keeping.count_to_start(kept(0, 0), 3, at(0)), 3);
        assert_eq!(keeping.count_to_start(kept(0, 3), 3, at(1)), 0);
        for now in [10, 11, 12] {
            keeping.on_failed(INIT_FAILURE, at(now));
        }
        assert_eq!(keeping.count_to_start(kept(0, 0), 3, at(1_011)), 0);
        assert_eq!(
            keeping.count_to_start(kept(0, 0), 3, at(1_012)),
            1,
            "one try"
        );
        assert_eq!(keeping.count_to_start(kept(0, 1), 3, at(1_013)), 0);
        keeping.on_failed(INIT_FAILURE, at(1_014));
        assert_eq!(keeping.count_to_start(kept(0, 0), 3, at(3_013)), 0);
        let mut now = at(3_014);
        for pause_s in [4, 8, 16, 32, 60, 60] {
            assert_eq!(keeping.count_to_start(kept(0, 0), 3, now), 1, "{pause_s}");
            keeping.on_failed(INIT_FAILURE, now);
            now = now.plus(1_000 * pause_s);
            assert_eq!(keeping.not_before, now);
        }
        assert_eq!(keeping.count_to_start(kept(3, 0), 3, now), 0);
        assert_eq!(keeping.failure, None, "all are there");
    }

    #[test]
    fn memory_is_looked_for_every_second_however_long_there_is_none() {
        let mut keeping = ProvisioningState::default();
        for second in 0..40 {
            let now = at(1_000 * second);
            assert_eq!(
                keeping.count_to_start(kept(0, 0), 3, now),
                3,
                "second {second}"
            );
            keeping.on_no_memory(now);
            assert_eq!(keeping.count_to_start(kept(0, 0), 3, now.plus(999)), 0);
        }
        assert_eq!(keeping.failure.as_deref(), Some(NO_MEMORY));
    }

    #[tokio::test]
    async fn a_sandbox_that_ends_before_its_first_event_is_a_failure() {
        let (worker, key, _dir) = lone_worker().await;
        let sandbox = new_sandbox(&worker.engine, &key, None, true);
        spawn(&worker.engine, &sandbox);
        let _event = sandbox.on_next().unwrap();
        sandbox.on_exited(ExitReport {
            status: ExitStatus::Exited(0),
            memory_peak_bytes: None,
        });
        let failures = sandbox
            .pool
            .with_provisioning_state(|_, keeping, _| keeping.failures);
        assert_eq!(failures, 1);
    }

    #[test]
    fn once_one_more_is_ready_all_others_are_made_at_once() {
        let mut keeping = ProvisioningState::default();
        assert_eq!(keeping.count_to_start(kept(0, 0), 9, at(0)), 9);
        keeping.on_failed(INIT_FAILURE, at(10));
        assert_eq!(
            keeping.count_to_start(kept(4, 4), 9, at(11)),
            1,
            "the others do well"
        );
        assert_eq!(keeping.failure, None);
        keeping.on_failed(INIT_FAILURE, at(20));
        assert_eq!(
            keeping.count_to_start(kept(4, 0), 9, at(21)),
            0,
            "none came since"
        );
        assert_eq!(keeping.count_to_start(kept(3, 0), 9, at(1_020)), 1);
        assert_eq!(keeping.count_to_start(kept(3, 1), 9, at(1_021)), 0);
        assert_eq!(keeping.count_to_start(kept(4, 0), 9, at(1_022)), 5);
    }
}
