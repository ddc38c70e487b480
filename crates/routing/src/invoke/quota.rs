//! Rate limits for the requests of a concurrency pool and for the new sandboxes of a function.
//!
//! Each gateway enforces the whole limit instead of a share of it, and gateways never ask each
//! other. A gateway counts its own requests at once, and those of other gateways from the workers'
//! reports. docs/internals/adr/0010 says how exact that is. The rules are in `crate::rules::rate`.
//!
//! This module does not limit the number of invocations in flight. The workers' permits do that.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use hearth_core::function::Function;
use hearth_core::ids::{AccountId, MonotonicMs, PoolKey, Version};
use hearth_core::limits::{
    ACCOUNT_CONCURRENCY_DEFAULT, REQUESTS_PER_UNIT_DEFAULT, SCALE_OUT_DEFAULT, SCALE_OUT_SPAN_MS,
};
use hearth_core::name::FunctionName;
use hearth_proto::internal::v1 as pb;
use parking_lot::{Mutex, MutexGuard};

use super::capacity::REJECTION_TTL_MS;
use super::{InvokeError, VersionSettings};
use crate::rules::rate::{Nanos, Rate};
use crate::throttles::GatewayLimit;

const NANOS_PER_MS: Nanos = 1_000_000;

fn nanos(now: MonotonicMs) -> Nanos {
    now.0.saturating_mul(NANOS_PER_MS)
}

/// Returns the client's retry delay in seconds, at least one.
fn seconds(wait: Nanos) -> u32 {
    u32::try_from(wait.div_ceil(1_000 * NANOS_PER_MS))
        .unwrap_or(u32::MAX)
        .max(1)
}

/// A rate limiter whose state is a single atomic number.
#[derive(Debug)]
struct RateLimiter {
    count: AtomicU64,
    span_ms: u64,
    full_at: AtomicU64,
}

impl RateLimiter {
    fn new(count: u64, span_ms: u64) -> Self {
        Self {
            count: AtomicU64::new(count),
            span_ms,
            full_at: AtomicU64::new(0),
        }
    }

    fn rate(&self) -> Option<Rate> {
        Rate::new(self.count.load(Relaxed), self.span_ms)
    }

    /// Takes one unit, or returns the time until one is available.
    fn take(&self, now: MonotonicMs) -> Result<(), Nanos> {
        let Some(rate) = self.rate() else {
            return Err(self.span_ms * NANOS_PER_MS);
        };
        let mut wait = 0;
        let one = |full_at| {
            let taken = rate.take(full_at, nanos(now), 1);
            // Harmless: The rejection is returned through `wait`.
            taken.map_err(|rejected| wait = rejected.wait).ok()
        };
        let taken = self.full_at.try_update(Relaxed, Relaxed, one);
        taken.map(drop).map_err(|_| wait)
    }

    fn update(&self, change: impl Fn(Rate, Nanos) -> Nanos) {
        if let Some(rate) = self.rate() {
            let changed = |full_at| Some(change(rate, full_at));
            // Harmless: The update cannot fail, because `changed` never returns `None`.
            let _ = self.full_at.try_update(Relaxed, Relaxed, changed);
        }
    }

    fn charge(&self, n: u64, now: MonotonicMs) {
        self.update(|rate, full_at| rate.charge(full_at, nanos(now), n));
    }
}

/// The known limits of one pool.
#[derive(Debug)]
pub(crate) struct PoolQuota {
    is_reserved: bool,
    /// The pool's concurrency limit: the function's reserved concurrency, or the account's.
    units: AtomicU32,
    requests: RateLimiter,
    /// The time until which the leader's response "the limit is reached" is assumed to hold.
    rejected_until: AtomicU64,
    /// The number of spare permits: those that were free and unneeded when the leader last reported
    /// "limit reached", minus those that new invocations have claimed since.
    spare: AtomicU32,
    /// The invocations of this gateway that run on the account's unreserved concurrency.
    unreserved: AtomicU32,
    /// One more than the highest value of `unreserved` since the last sample. Zero: nothing started.
    peak: AtomicU32,
}

/// An invocation that counts as running until this value is dropped.
#[derive(Debug)]
pub(crate) struct RunningGuard<'a> {
    quota: &'a PoolQuota,
    weight: u32,
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.quota.unreserved.fetch_sub(self.weight, Relaxed);
    }
}

impl Default for PoolQuota {
    fn default() -> Self {
        Self::new(false, ACCOUNT_CONCURRENCY_DEFAULT, &Limits::default())
    }
}

impl PoolQuota {
    /// Whether no invocation may run on this pool, because its reserved concurrency is zero.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_reserved && self.units.load(Relaxed) == 0
    }

    fn new(is_reserved: bool, units: u32, limits: &Limits) -> Self {
        let quota = Self {
            is_reserved,
            units: AtomicU32::new(units),
            requests: RateLimiter::new(0, 1_000),
            rejected_until: AtomicU64::new(0),
            spare: AtomicU32::new(0),
            unreserved: AtomicU32::new(0),
            peak: AtomicU32::new(0),
        };
        quota.set(units, limits);
        quota
    }

    fn set(&self, units: u32, limits: &Limits) {
        let count = u64::from(units) * u64::from(limits.requests_per_unit);
        self.requests.count.store(count, Relaxed);
        if self.units.swap(units, Relaxed) != units {
            self.rejected_until.store(0, Relaxed);
        }
    }

    /// Counts a running invocation for the account's concurrency metrics. Reserved and provisioned
    /// concurrency add nothing, because they are claimed whether or not they are used.
    pub(crate) fn begin_run(&self, is_provisioned: bool) -> RunningGuard<'_> {
        let weight = u32::from(!self.is_reserved && !is_provisioned);
        let running = self.unreserved.fetch_add(weight, Relaxed) + weight;
        self.peak.fetch_max(running + 1, Relaxed);
        RunningGuard {
            quota: self,
            weight,
        }
    }

    /// Returns the peak of unreserved invocations since the last call, or `None` for an idle pool.
    fn take_peak(&self) -> Option<u32> {
        let running = self.unreserved.load(Relaxed);
        let next = if running > 0 { running + 1 } else { 0 };
        self.peak.swap(next, Relaxed).checked_sub(1)
    }

    /// Returns AWS's reason when too many invocations are in flight.
    pub(crate) fn concurrency_reason(&self) -> &'static str {
        if self.is_reserved {
            "ReservedFunctionConcurrentInvocationLimitExceeded"
        } else {
            "ConcurrentInvocationLimitExceeded"
        }
    }

    /// Returns AWS's reason when requests arrive too fast.
    fn rate_reason(&self) -> &'static str {
        if self.is_reserved {
            "ReservedFunctionInvocationRateLimitExceeded"
        } else {
            "FunctionInvocationRateLimitExceeded"
        }
    }

    /// Counts a request, or rejects it.
    pub(crate) fn admit(&self, now: MonotonicMs) -> Result<(), InvokeError> {
        if self.units.load(Relaxed) == 0 {
            // "Reserve 0 to stop a function": the request is rejected without asking the leader.
            let reason = self.concurrency_reason().to_owned();
            return Err(InvokeError::Throttled { reason });
        }
        self.requests
            .take(now)
            .map_err(|wait| InvokeError::Limited {
                limit: GatewayLimit::RequestRate,
                reason: self.rate_reason(),
                retry_after_s: seconds(wait),
            })
    }

    /// Returns the rate limit unit of a request that did not run. As a result, a flood of requests
    /// that another limit rejects keeps getting that limit's error, not a rate error.
    pub(crate) fn refund(&self) {
        self.requests
            .update(|rate, full_at| rate.refund(full_at, 1));
    }

    /// Briefly caches the leader's rejection, so that a flood of throttled requests costs nothing.
    /// `spare` is the number of free permits that no invocation needs.
    pub(crate) fn on_rejected(&self, spare: u32, now: MonotonicMs) {
        self.spare.store(spare, Relaxed);
        self.rejected_until
            .store(now.plus(REJECTION_TTL_MS).0, Relaxed);
    }

    /// Whether the leader just reported that the limit is reached.
    pub(crate) fn is_refused(&self, now: MonotonicMs) -> bool {
        now.0 < self.rejected_until.load(Relaxed)
    }

    /// Takes a spare permit for an invocation that is about to wait. Returns false if none is left.
    pub(crate) fn take_spare(&self) -> bool {
        let less_one = |left: u32| left.checked_sub(1);
        let taken = self.spare.try_update(Relaxed, Relaxed, less_one);
        taken.is_ok()
    }
}

/// The rate limit for the new sandboxes of a function.
#[derive(Debug)]
pub(crate) struct ScaleOutLimiter(RateLimiter);

impl Default for ScaleOutLimiter {
    fn default() -> Self {
        Self(RateLimiter::new(
            u64::from(SCALE_OUT_DEFAULT),
            SCALE_OUT_SPAN_MS,
        ))
    }
}

impl ScaleOutLimiter {
    /// Whether the function may add a sandbox now.
    pub(crate) fn allows_start(&self, now: MonotonicMs) -> bool {
        let rate = self.0.rate();
        rate.is_some_and(|rate| rate.available(self.0.full_at.load(Relaxed), nanos(now)) > 0)
    }

    /// Counts a requested sandbox.
    pub(crate) fn on_requested(&self, now: MonotonicMs) {
        self.0.charge(1, now);
    }

    /// Refunds the units of requested sandboxes that were not started.
    pub(crate) fn on_not_started(&self, n: u32) {
        if n > 0 {
            self.0
                .update(|rate, full_at| rate.refund(full_at, u64::from(n)));
        }
    }

    /// Counts the sandboxes that other gateways requested.
    pub(crate) fn on_others(&self, n: u64, now: MonotonicMs) {
        self.0.charge(n, now);
    }
}

#[derive(Clone, Copy, Debug)]
struct Limits {
    concurrency: u32,
    requests_per_unit: u32,
    scale_out: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            concurrency: ACCOUNT_CONCURRENCY_DEFAULT,
            requests_per_unit: REQUESTS_PER_UNIT_DEFAULT,
            scale_out: SCALE_OUT_DEFAULT,
        }
    }
}

#[derive(Debug, Default)]
struct QuotaState {
    limits: Limits,
    /// The concurrency limits of the accounts that do not have the default one.
    accounts: HashMap<AccountId, u32>,
    pools: HashMap<PoolKey, Arc<PoolQuota>>,
    functions: HashMap<(AccountId, FunctionName), Arc<ScaleOutLimiter>>,
}

impl QuotaState {
    fn concurrency(&self, account: &AccountId) -> u32 {
        let own = self.accounts.get(account).copied();
        own.unwrap_or(self.limits.concurrency)
    }

    /// Applies the current limits to all pools.
    fn update_pools(&self) {
        for (key, quota) in &self.pools {
            let units = if quota.is_reserved {
                quota.units.load(Relaxed)
            } else {
                self.concurrency(&key.account)
            };
            quota.set(units, &self.limits);
        }
    }
}

/// The rate limits of all pools and functions. Only catalog changes and worker reports take this
/// lock, never invocations.
#[derive(Debug, Default)]
pub(crate) struct Quotas(Mutex<QuotaState>);

impl Quotas {
    fn known(&self) -> MutexGuard<'_, QuotaState> {
        self.0.lock()
    }

    /// Returns the settings of a function's version as the catalog has it now. `memory_mib` is the
    /// memory of a sandbox.
    pub(crate) fn settings(
        &self,
        function: &Function,
        version: Version,
        memory_mib: u32,
    ) -> VersionSettings {
        let mut known = self.known();
        let limits = known.limits;
        let pools = function.pools(version);
        let key = &pools.on_demand;
        let units = function.reserved_concurrency;
        let units = units.unwrap_or_else(|| known.concurrency(&function.account));
        let is_reserved = key.function.is_some();
        let new = || Arc::new(PoolQuota::new(is_reserved, units, &limits));
        let quota = Arc::clone(known.pools.entry(key.clone()).or_insert_with(new));
        quota.set(units, &limits);
        let named = (function.account.clone(), function.name.clone());
        let scale_out = Arc::clone(known.functions.entry(named).or_default());
        let max = u64::from(limits.scale_out);
        scale_out.0.count.store(max, Relaxed);
        VersionSettings {
            pools: Arc::new(pools),
            placement: None,
            memory_mib,
            slots: 1,
            sandboxes_max: None,
            init_wait_ms: 0,
            quota,
            scale_out,
        }
    }

    /// Sets the concurrency limits of all accounts that have their own.
    pub(crate) fn set_account_limits(&self, accounts: HashMap<AccountId, u32>) {
        let mut known = self.known();
        known.accounts = accounts;
        known.update_pools();
    }

    /// Applies the operator's limits from a controller.
    pub(crate) fn set_limits(&self, reported: &pb::AccountLimits) {
        let mut known = self.known();
        let limits = Limits {
            concurrency: reported.concurrency,
            requests_per_unit: reported.requests_per_unit,
            scale_out: reported.scale_out,
        };
        known.limits = limits;
        known.update_pools();
        for scale_out in known.functions.values() {
            let max = u64::from(limits.scale_out);
            scale_out.0.count.store(max, Relaxed);
        }
    }

    /// Charges requests that other gateways admitted to the pool's rate limit. Requests on
    /// provisioned concurrency are charged to the on-demand pool of their function.
    pub(crate) fn on_others(&self, pool: &PoolKey, n: u64, now: MonotonicMs) {
        let on_demand = |function: Option<&FunctionName>| PoolKey {
            account: pool.account.clone(),
            function: function.cloned(),
            provisioned: None,
        };
        let known = self.known();
        let quota = match pool.provisioned {
            None => known.pools.get(pool),
            Some(_) => {
                let reserved = known.pools.get(&on_demand(pool.function.as_ref()));
                reserved.or_else(|| known.pools.get(&on_demand(None)))
            }
        };
        if let Some(quota) = quota {
            quota.requests.charge(n, now);
        }
    }

    /// Returns the peak of unreserved invocations since the last call, for each account that had
    /// any invocation.
    pub(crate) fn take_unreserved_peaks(&self) -> BTreeMap<AccountId, u32> {
        let mut peaks: BTreeMap<AccountId, u32> = BTreeMap::new();
        for (key, quota) in &self.known().pools {
            if let Some(peak) = quota.take_peak() {
                *peaks.entry(key.account.clone()).or_default() += peak;
            }
        }
        peaks
    }

    /// Removes the limits that no function needs any more.
    pub(crate) fn sweep(&self) {
        let mut known = self.known();
        known.pools.retain(|_, quota| Arc::strong_count(quota) > 1);
        let is_used = |scale_out: &Arc<ScaleOutLimiter>| Arc::strong_count(scale_out) > 1;
        known.functions.retain(|_, scale_out| is_used(scale_out));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::function;

    const NOW: MonotonicMs = MonotonicMs(50_000);

    fn reserved(n: u32) -> Function {
        let mut function = function("f", 1);
        function.reserved_concurrency = Some(n);
        function
    }

    fn admitted(quota: &PoolQuota, now: MonotonicMs) -> usize {
        (0..100_000)
            .take_while(|_| quota.admit(now).is_ok())
            .count()
    }

    #[test]
    fn ten_requests_a_second_for_each_unit_and_the_reason_of_the_pool() {
        let quotas = Quotas::default();
        let of_function = quotas.settings(&reserved(3), Version::Latest, 128).quota;
        assert_eq!(admitted(&of_function, NOW), 30);
        let limited = |reason, retry_after_s| {
            Err(InvokeError::Limited {
                limit: GatewayLimit::RequestRate,
                reason,
                retry_after_s,
            })
        };
        let reason = "ReservedFunctionInvocationRateLimitExceeded";
        assert_eq!(of_function.admit(NOW), limited(reason, 1));
        of_function.refund();
        assert_eq!(of_function.admit(NOW), Ok(()));
        assert_eq!(admitted(&of_function, NOW.plus(1_000)), 30);
        let of_account = quotas
            .settings(&function("g", 1), Version::Latest, 128)
            .quota;
        assert_eq!(admitted(&of_account, NOW), 10_000);
        let reason = "FunctionInvocationRateLimitExceeded";
        assert_eq!(of_account.admit(NOW), limited(reason, 1));
    }

    #[test]
    fn requests_of_other_gateways_count_for_the_whole_account() {
        let quotas = Quotas::default();
        let a = quotas.settings(&function("a", 1), Version::Latest, 128);
        let b = quotas.settings(&function("b", 1), Version::Latest, 128);
        quotas.on_others(&a.pools.on_demand, 9_990, NOW);
        assert_eq!(admitted(&b.quota, NOW), 10);
        assert_eq!(admitted(&a.quota, NOW), 0);
    }

    #[test]
    fn reserved_zero_stops_with_the_concurrency_reason() {
        let quotas = Quotas::default();
        let before = quotas.settings(&reserved(2), Version::Latest, 128).quota;
        before.on_rejected(0, NOW);
        assert!(before.is_refused(NOW.plus(REJECTION_TTL_MS - 1)));
        let reason = "ReservedFunctionConcurrentInvocationLimitExceeded".to_owned();
        drop(quotas.settings(&reserved(0), Version::Latest, 128));
        assert_eq!(before.admit(NOW), Err(InvokeError::Throttled { reason }));
        drop(quotas.settings(&reserved(5), Version::Latest, 128));
        assert_eq!(before.admit(NOW), Ok(()));
        assert!(!before.is_refused(NOW), "another limit, another word");
    }

    #[test]
    fn the_operators_limits_reach_what_is_known_already() {
        let quotas = Quotas::default();
        let settings = quotas.settings(&function("a", 1), Version::Latest, 128);
        quotas.set_limits(&pb::AccountLimits {
            concurrency: 100,
            requests_per_unit: 2,
            scale_out: 3,
        });
        assert_eq!(admitted(&settings.quota, NOW), 200);
        for _ in 0..3 {
            assert!(settings.scale_out.allows_start(NOW));
            settings.scale_out.on_requested(NOW);
        }
        assert!(!settings.scale_out.allows_start(NOW));
        assert!(
            settings
                .scale_out
                .allows_start(NOW.plus(SCALE_OUT_SPAN_MS / 3 + 1))
        );
        // A configuration change does not reset the function's scale-out limit.
        assert!(
            !quotas
                .settings(&function("a", 2), Version::Latest, 128)
                .scale_out
                .allows_start(NOW)
        );
    }

    #[test]
    fn unused_quotas_are_removed() {
        let quotas = Quotas::default();
        let retained = quotas.settings(&reserved(1), Version::Latest, 128);
        drop(quotas.settings(&function("gone", 1), Version::Latest, 128));
        quotas.sweep();
        let known = quotas.known();
        assert_eq!((known.pools.len(), known.functions.len()), (1, 1));
        drop(retained);
    }

    #[test]
    fn the_peak_counts_unreserved_invocations_and_an_idle_pool_has_none() {
        let quota = PoolQuota::default();
        assert_eq!(quota.take_peak(), None);
        let long = quota.begin_run(false);
        drop(quota.begin_run(false));
        assert_eq!(quota.take_peak(), Some(2));
        drop(long);
        assert_eq!((quota.take_peak(), quota.take_peak()), (Some(1), None));
        drop(quota.begin_run(true));
        assert_eq!(quota.take_peak(), Some(0));
    }
}
