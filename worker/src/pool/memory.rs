//! The ledger of the memory that sandboxes are charged, by worker, account and function. The rules
//! are in `crate::rules::memory`. An invocation locks only the entry of its own function.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use hearth_core::ids::{AccountId, MonotonicMs, VersionKey};
use hearth_core::name::FunctionName;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::capacity::Reservation;
use super::pressure::GrowthWatch;
use crate::rules::memory::{
    Activity, AdmissionClass, Footprint, Holding, MemoryPolicy, MemoryProfile, OwnerUsage,
    WorkerUsage, claimed_mib, fair_ceiling, reserved_charge, shortage, trial_charge,
};

/// The worker-wide minimum interval between two reads of a sandbox's peak, unless a caller waits for
/// the value. The kernel sums the value over all CPUs. With many functions, that would cost more
/// than any other part of an invocation.
const PEAK_EVERY_US: u64 = 10_000;
/// The same interval after an invocation that was too short to touch much memory.
const SHORT_PEAK_EVERY_US: u64 = 200_000;
const SHORT_INVOCATION_US: u64 = 10_000;

/// The lifetime of a ceiling. It spans several retries of the gateway that waits for the memory.
const CEILING_MS: u64 = 3_000;

/// The time for which a function without a version keeps its estimate, and the most such functions.
const INHERITANCE_MS: u64 = 3_600_000;
const INHERITANCES_MAX: usize = 10_000;

/// The memory of a worker.
#[derive(Debug)]
pub(crate) struct MemoryLedger {
    pub(super) policy: MemoryPolicy,
    pub(super) totals: Totals,
    /// Notified when sandboxes must be evicted, or can outgrow the worker from now on.
    pub(super) pressure: Notify,
    pub(super) watch: Mutex<GrowthWatch>,
    /// The memory that paused sandboxes wait for, in MB. It is 0 if none is paused.
    pub(super) held_mib: AtomicU64,
    /// The number of accounts with running sandboxes. Concurrent updates can briefly make it negative.
    active_accounts: AtomicI64,
    account_ceiling: Ceiling,
    accounts: Mutex<BTreeMap<AccountId, AccountEntry>>,
    peak_read_us: AtomicU64,
    /// Whether the driver has ever measured a sandbox.
    has_samples: AtomicBool,
}

/// The sums of the methods of [`Footprint`] with these names, and the unused reservations.
#[derive(Debug, Default)]
pub(super) struct Totals {
    admitted: Sum,
    excess: Sum,
    idle: Sum,
    lendable: Sum,
    worst_case: Sum,
    pub(super) unfilled: Sum,
    pub(super) exiting: Sum,
    pub(super) reserved: Sum,
}

/// A sum in MB.
#[derive(Debug, Default)]
pub(super) struct Sum(AtomicU64);

impl Sum {
    pub(super) fn mib(&self) -> u64 {
        self.0.load(Relaxed)
    }

    fn replace(&self, before: u64, after: u64) {
        if before != after {
            self.0.fetch_add(after.wrapping_sub(before), Relaxed);
        }
    }
}

/// A temporary result of [`fair_ceiling`]. It is written under the lock of the accounts.
#[derive(Debug, Default)]
struct Ceiling {
    /// 0 means that there is none.
    mib: AtomicU64,
    until_ms: AtomicU64,
}

impl Ceiling {
    fn mib(&self) -> Option<u64> {
        Some(self.mib.load(Relaxed)).filter(|mib| *mib > 0)
    }

    fn lower(&self, mib: u64, now: MonotonicMs) {
        if self.mib().is_none_or(|current| mib <= current) {
            self.mib.store(mib, Relaxed);
            self.until_ms.store(now.plus(CEILING_MS).0, Relaxed);
        }
    }

    fn expire(&self, now: MonotonicMs) {
        if now.0 >= self.until_ms.load(Relaxed) {
            self.mib.store(0, Relaxed);
        }
    }
}

#[derive(Debug, Default)]
struct AccountEntry {
    share: Arc<AccountShare>,
    functions: BTreeMap<FunctionName, Arc<Mutex<FunctionShare>>>,
}

#[derive(Debug, Default)]
struct AccountShare {
    /// The sums of the functions' values with these names.
    charged: Sum,
    excess: Sum,
    unreserved: Sum,
    function_ceiling: Ceiling,
}

/// The running sandboxes of all versions of a function, and its reservation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FunctionShare {
    /// The estimates of the on-demand sandboxes, and their use above these.
    admitted_mib: u64,
    excess_mib: u64,
    provisioned_mib: u64,
    reservation_mib: u64,
    /// The estimate of the version that was measured last.
    measured_mib: Option<u64>,
    /// The last time at which the function had a version on this worker.
    registered_at: MonotonicMs,
    /// The size of one sandbox in the reservation.
    pub(super) sandbox_mib: Option<u64>,
}

impl FunctionShare {
    fn charged_mib(self) -> u64 {
        self.admitted_mib + self.excess_mib + self.provisioned_mib
    }

    pub(super) fn unreserved_mib(self) -> u64 {
        (self.admitted_mib + self.excess_mib).saturating_sub(self.reservation_mib)
    }

    pub(super) fn unused_mib(self) -> u64 {
        self.reservation_mib.saturating_sub(self.admitted_mib)
    }
}

impl MemoryLedger {
    pub(crate) fn new(policy: MemoryPolicy) -> Arc<Self> {
        Arc::new(Self {
            policy,
            totals: Totals::default(),
            pressure: Notify::new(),
            watch: Mutex::default(),
            held_mib: AtomicU64::new(0),
            active_accounts: AtomicI64::new(0),
            account_ceiling: Ceiling::default(),
            accounts: Mutex::default(),
            peak_read_us: AtomicU64::new(0),
            has_samples: AtomicBool::new(false),
        })
    }

    /// Returns the charges of all sandboxes.
    pub(crate) fn charged_mib(&self) -> u64 {
        self.totals.admitted.mib() + self.totals.excess.mib() + self.totals.idle.mib()
    }

    /// Returns the memory that is neither charged nor reserved.
    pub(crate) fn free_mib(&self) -> u64 {
        let taken_mib = self.charged_mib() + self.totals.reserved.mib();
        self.policy.total_mib.saturating_sub(taken_mib)
    }

    /// Returns the charges of the idle sandboxes, which are evicted when their memory is needed.
    pub(crate) fn idle_mib(&self) -> u64 {
        self.totals.idle.mib()
    }

    /// Returns the charges without the precautions for new versions, which evict no idle sandbox.
    pub(super) fn needed_mib(&self) -> u64 {
        if !self.has_samples.load(Relaxed) {
            return self.charged_mib();
        }
        self.charged_mib()
            .saturating_sub(self.totals.lendable.mib())
    }

    /// Returns the memory that evictions must free.
    pub(super) fn overdraft_mib(&self) -> u64 {
        self.needed_mib().saturating_sub(self.policy.total_mib)
    }

    /// Whether the running sandboxes would outgrow the worker if they used their limits.
    pub(super) fn is_overcommitted(&self) -> bool {
        self.totals.worst_case.mib() > self.policy.total_mib
    }

    /// Creates the entry of a version whose sandboxes may use `limit_mib` each. It starts from the
    /// estimate of its predecessor.
    pub(super) fn register(
        self: &Arc<Self>,
        key: &VersionKey,
        limit_mib: u32,
    ) -> Arc<VersionMemory> {
        let mut accounts = self.accounts.lock();
        let account = accounts.entry(key.account.clone()).or_default();
        let version = Arc::new(VersionMemory {
            ledger: Arc::clone(self),
            account: Arc::clone(&account.share),
            function: Arc::clone(account.functions.entry(key.function.clone()).or_default()),
            limit_mib: limit_mib.into(),
            profile: Mutex::default(),
            estimate_mib: AtomicU64::new(limit_mib.into()),
            observed_mib: AtomicU64::new(limit_mib.into()),
            is_measured: AtomicBool::new(false),
        });
        drop(accounts);
        if let Some(mib) = version.share().measured_mib {
            version.update_profile(|profile| profile.inherited_mib = Some(mib));
        }
        version
    }

    /// Replaces all reservations.
    pub(super) fn set_reservations(&self, reservations: &[Reservation]) {
        let mut accounts = self.accounts.lock();
        let mut wanted = BTreeMap::new();
        for one in reservations {
            let account = accounts.entry(one.account.clone()).or_default();
            account.functions.entry(one.function.clone()).or_default();
            wanted.insert((&one.account, &one.function), one);
        }
        for (id, account) in &*accounts {
            for (name, function) in &account.functions {
                let wanted = wanted.get(&(id, name));
                self.update_share(&account.share, &mut function.lock(), |share| {
                    share.sandbox_mib = wanted.map(|one| one.sandbox_mib.into());
                    share.reservation_mib = wanted.map_or(0, |one| {
                        u64::from(one.sandboxes) * u64::from(one.sandbox_mib)
                    });
                });
            }
        }
    }

    fn update_share(
        &self,
        account: &AccountShare,
        share: &mut FunctionShare,
        change: impl FnOnce(&mut FunctionShare),
    ) {
        let before = *share;
        change(share);
        self.totals
            .reserved
            .replace(before.unused_mib(), share.unused_mib());
        account
            .unreserved
            .replace(before.unreserved_mib(), share.unreserved_mib());
        account.excess.replace(before.excess_mib, share.excess_mib);
        let change = share.charged_mib().wrapping_sub(before.charged_mib());
        if change != 0 {
            let was_mib = account.charged.0.fetch_add(change, Relaxed);
            let activated = i64::from(was_mib == 0) - i64::from(was_mib.wrapping_add(change) == 0);
            if activated != 0 {
                self.active_accounts.fetch_add(activated, Relaxed);
            }
        }
    }

    /// Removes old ceilings and unused entries.
    pub(super) fn sweep(&self, now: MonotonicMs) {
        let mut accounts = self.accounts.lock();
        self.account_ceiling.expire(now);
        let mut inheritances = 0;
        accounts.retain(|_, account| {
            account.share.function_ceiling.expire(now);
            let functions = &mut account.functions;
            functions.retain(|_, one| {
                let mut share = one.lock();
                if Arc::strong_count(one) > 1 || share.reservation_mib > 0 {
                    share.registered_at = now;
                    return true;
                }
                let is_recent = now.since(share.registered_at) < INHERITANCE_MS;
                let is_inherited = is_recent && share.measured_mib.is_some();
                inheritances += usize::from(is_inherited);
                is_inherited && inheritances <= INHERITANCES_MAX
            });
            !functions.is_empty()
        });
    }

    /// Whether a sandbox may read its peak from the kernel now.
    pub(super) fn may_read_peak(&self, now_us: u64, duration_us: u64) -> bool {
        let every_us = if duration_us < SHORT_INVOCATION_US {
            SHORT_PEAK_EVERY_US
        } else {
            PEAK_EVERY_US
        };
        let read = |last| (now_us.saturating_sub(last) >= every_us).then_some(now_us);
        self.peak_read_us.try_update(Relaxed, Relaxed, read).is_ok()
    }
}

/// The ledger's entry for one version.
#[derive(Debug)]
pub(crate) struct VersionMemory {
    ledger: Arc<MemoryLedger>,
    account: Arc<AccountShare>,
    function: Arc<Mutex<FunctionShare>>,
    limit_mib: u64,
    profile: Mutex<MemoryProfile>,
    /// Copies of the profile's results, for the invoke path.
    estimate_mib: AtomicU64,
    observed_mib: AtomicU64,
    is_measured: AtomicBool,
}

/// The memory that is lacking to admit a sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryShortage {
    pub(crate) mib: u64,
}

impl VersionMemory {
    /// Returns what one more running sandbox is charged.
    pub(crate) fn estimate_mib(&self) -> u64 {
        self.estimate_mib.load(Relaxed)
    }

    pub(super) fn observed_mib(&self) -> u64 {
        self.observed_mib.load(Relaxed)
    }

    pub(crate) fn is_measured(&self) -> bool {
        self.is_measured.load(Relaxed)
    }

    /// Whether the estimate rests on measurements of this version or of its predecessor.
    pub(crate) fn is_known(&self) -> bool {
        self.is_measured() || self.profile.lock().inherited_mib.is_some()
    }

    /// Returns the charges of the account's running sandboxes.
    pub(super) fn account_mib(&self) -> u64 {
        self.account.charged.mib()
    }

    pub(super) fn share(&self) -> FunctionShare {
        *self.function.lock()
    }

    pub(super) fn update_profile(&self, change: impl FnOnce(&mut MemoryProfile)) {
        let mut profile = self.profile.lock();
        change(&mut profile);
        let mib = profile.estimate_mib(self.ledger.policy, self.limit_mib);
        self.estimate_mib.store(mib, Relaxed);
        let mib = profile.observed_mib(self.ledger.policy, self.limit_mib);
        self.observed_mib.store(mib, Relaxed);
        self.is_measured.store(profile.is_measured(), Relaxed);
        if profile.is_measured() {
            self.function.lock().measured_mib = Some(mib);
        }
    }

    /// Admits a new sandbox. The caller must then evict [`MemoryLedger::overdraft_mib`].
    pub(super) fn admit(
        self: &Arc<Self>,
        class: AdmissionClass,
    ) -> Result<MemoryCharge, MemoryShortage> {
        let mut charge = MemoryCharge {
            version: Arc::clone(self),
            footprint: self.empty_footprint(),
            is_provisioned: class == AdmissionClass::Provisioned,
            sampled_at: None,
            grown_at: None,
            is_sample_final: false,
        };
        charge.admit(class).map(|()| charge)
    }

    fn empty_footprint(&self) -> Footprint {
        Footprint {
            activity: Activity::Exiting,
            limit_mib: self.limit_mib,
            estimate_mib: 0,
            precaution_mib: 0,
            used_mib: None,
        }
    }

    /// Makes larger accounts shrink in favour of this version, or else larger functions of its own
    /// account. Does nothing if the version has its fair share.
    pub(super) fn claim_share(&self, shortage: MemoryShortage, now: MonotonicMs) {
        let accounts = self.ledger.accounts.lock();
        let ceiling = |holdings: Vec<Holding>, own_mib| {
            let wanted_mib = claimed_mib(own_mib, self.estimate_mib(), self.is_measured());
            fair_ceiling(&holdings, wanted_mib, shortage.mib)
        };
        let usages = accounts.values().map(|one| {
            let mib = one.share.charged.mib();
            Holding {
                mib,
                guaranteed_mib: mib.saturating_sub(one.share.unreserved.mib()),
            }
        });
        if let Some(mib) = ceiling(usages.collect(), self.account_mib()) {
            return self.ledger.account_ceiling.lower(mib, now);
        }
        let own = accounts
            .values()
            .filter(|one| Arc::ptr_eq(&one.share, &self.account));
        let functions = own.flat_map(|one| one.functions.values());
        let usages = functions.map(|one| Holding::on_demand(one.lock().unreserved_mib()));
        if let Some(mib) = ceiling(usages.collect(), self.share().unreserved_mib()) {
            self.account.function_ceiling.lower(mib, now);
        }
    }
}

/// The memory of one sandbox. Dropping this value releases it.
#[derive(Debug)]
pub(crate) struct MemoryCharge {
    version: Arc<VersionMemory>,
    footprint: Footprint,
    pub(super) is_provisioned: bool,
    pub(super) sampled_at: Option<MonotonicMs>,
    /// The time of the last sample that was above the one before, or of the end of a pause.
    pub(super) grown_at: Option<MonotonicMs>,
    /// Whether the sandbox has been idle since the last sample.
    pub(super) is_sample_final: bool,
}

impl MemoryCharge {
    pub(super) fn footprint(&self) -> Footprint {
        self.footprint
    }

    /// Admits the sandbox for an invocation. That is free for a sandbox that is still running,
    /// unless its estimate has grown or it may have to make room for others.
    pub(super) fn on_invocation(&mut self, class: AdmissionClass) -> Result<(), MemoryShortage> {
        self.is_sample_final = false;
        let version = &self.version;
        let is_admitted = class == AdmissionClass::Synchronous
            && self.footprint.admitted_mib() >= version.estimate_mib()
            && version.ledger.held_mib.load(Relaxed) == 0
            && version.ledger.account_ceiling.mib().is_none()
            && version.account.function_ceiling.mib().is_none();
        if is_admitted || self.is_provisioned {
            return Ok(());
        }
        self.admit(class)?;
        if self.version.ledger.overdraft_mib() > 0 {
            self.version.ledger.pressure.notify_one();
        }
        Ok(())
    }

    fn admit(&mut self, class: AdmissionClass) -> Result<(), MemoryShortage> {
        if self.is_provisioned {
            return self.admit_with(self.version.limit_mib, class);
        }
        self.admit_with(self.version.estimate_mib(), class)
            .or_else(|shortage| {
                let (mut others, policy) = (self.version.share(), self.version.ledger.policy);
                others.admitted_mib -= self.footprint.admitted_mib();
                let charge = |mib| reserved_charge(policy, mib, others.unused_mib());
                let trial = || {
                    let version = &self.version;
                    let reserved_mib = version.ledger.totals.reserved.mib();
                    let (estimate_mib, observed_mib) =
                        (version.estimate_mib(), version.observed_mib());
                    trial_charge(policy, estimate_mib, observed_mib, reserved_mib)
                };
                let mib = others.sandbox_mib.and_then(charge).or_else(trial);
                self.admit_with(mib.ok_or(shortage)?, class)
            })
    }

    fn admit_with(&mut self, mib: u64, class: AdmissionClass) -> Result<(), MemoryShortage> {
        let (version, ledger) = (&*self.version, &*self.version.ledger);
        let (totals, own_mib) = (&ledger.totals, self.footprint.admitted_mib());
        let mut share = version.function.lock();
        let mut rest = *share;
        let (account_mib, own_excess_mib) = (version.account_mib(), self.footprint.excess_mib());
        rest.admitted_mib -= own_mib;
        rest.excess_mib -= own_excess_mib;
        let other_accounts = ledger.active_accounts.load(Relaxed) - i64::from(account_mib > 0);
        let owner = OwnerUsage {
            account_mib: account_mib - own_mib - own_excess_mib,
            account_excess_mib: version.account.excess.mib() - own_excess_mib,
            function_mib: rest.unreserved_mib(),
            reserved_mib: rest.unused_mib(),
            account_ceiling_mib: ledger.account_ceiling.mib(),
            function_ceiling_mib: version.account.function_ceiling.mib(),
        };
        let mut lacking = MemoryShortage { mib: 0 };
        // The check and the update are one step, so two functions cannot take the same memory.
        let admitted = totals
            .admitted
            .0
            .try_update(Relaxed, Relaxed, |admitted_mib| {
                let worker = WorkerUsage {
                    total_mib: ledger.policy.total_mib,
                    credit_mib: ledger.policy.credit_mib(),
                    admitted_mib: admitted_mib - own_mib,
                    excess_mib: totals.excess.mib() - own_excess_mib,
                    held_mib: ledger.held_mib.load(Relaxed),
                    other_accounts: other_accounts.max(0).cast_unsigned(),
                    reserved_mib: totals.reserved.mib() - share.unused_mib(),
                };
                lacking.mib = shortage(worker, owner, mib, class);
                (lacking.mib == 0).then_some(worker.admitted_mib + mib)
            });
        admitted.map_err(|_| lacking)?;
        let after = Footprint {
            activity: Activity::Running,
            estimate_mib: mib,
            precaution_mib: self.precaution_mib(mib),
            ..self.footprint
        };
        let was_overcommitted = ledger.is_overcommitted();
        self.record(&mut share, after);
        self.footprint = after;
        if !was_overcommitted && ledger.is_overcommitted() {
            ledger.pressure.notify_one();
        }
        Ok(())
    }

    /// Records that the sandbox cannot grow. Provisioned concurrency keeps its memory.
    pub(super) fn on_idle(&mut self) {
        if !self.is_provisioned && self.footprint.activity == Activity::Running {
            self.update(|footprint| footprint.activity = Activity::Idle);
        }
    }

    /// Records that a sandbox of provisioned concurrency has become an ordinary one.
    pub(super) fn on_unprovisioned(&mut self) {
        if std::mem::take(&mut self.is_provisioned) {
            let version = &self.version;
            version
                .ledger
                .update_share(&version.account, &mut version.function.lock(), |share| {
                    share.provisioned_mib -= self.footprint.admitted_mib();
                    share.admitted_mib += self.footprint.admitted_mib();
                });
        }
    }

    /// Releases the charge before the processes have exited, because a start may need it now.
    pub(super) fn on_stopped(&mut self) {
        self.update(|footprint| footprint.activity = Activity::Exiting);
    }

    /// Records the sandbox's current use. `is_idle` says that it waits for an event.
    pub(super) fn on_sample(&mut self, used_mib: u64, is_idle: bool, now: MonotonicMs) {
        (self.sampled_at, self.is_sample_final) = (Some(now), is_idle);
        if Some(used_mib) > self.footprint.used_mib {
            self.grown_at = Some(now);
        }
        self.version
            .update_profile(|profile| profile.on_sample(used_mib, now));
        self.version.ledger.has_samples.store(true, Relaxed);
        self.update(|footprint| footprint.used_mib = Some(used_mib));
        self.lower_estimate();
    }

    /// Adopts the version's estimate if that has fallen. A higher one needs an admission.
    pub(super) fn lower_estimate(&mut self) {
        if !self.is_provisioned {
            let mib = self.version.estimate_mib().min(self.footprint.estimate_mib);
            let precaution_mib = self.precaution_mib(mib);
            self.update(|one| (one.estimate_mib, one.precaution_mib) = (mib, precaution_mib));
        }
    }

    fn precaution_mib(&self, estimate_mib: u64) -> u64 {
        if self.is_provisioned {
            return 0;
        }
        estimate_mib.saturating_sub(self.version.observed_mib())
    }

    /// Applies a change that does not raise the admitted memory.
    fn update(&mut self, change: impl FnOnce(&mut Footprint)) {
        let mut after = self.footprint;
        change(&mut after);
        // Memory returns to its reservation before other functions can see it as free.
        self.record(&mut self.version.function.lock(), after);
        let admitted = &self.version.ledger.totals.admitted;
        admitted.replace(self.footprint.admitted_mib(), after.admitted_mib());
        self.footprint = after;
    }

    /// Updates all sums except the worker's admitted memory.
    fn record(&self, share: &mut FunctionShare, after: Footprint) {
        let (ledger, before) = (&self.version.ledger, self.footprint);
        let (totals, policy) = (&ledger.totals, ledger.policy);
        totals
            .excess
            .replace(before.excess_mib(), after.excess_mib());
        totals
            .idle
            .replace(before.idle_mib(policy), after.idle_mib(policy));
        totals
            .lendable
            .replace(before.lendable_mib(), after.lendable_mib());
        totals
            .unfilled
            .replace(before.unfilled_mib(), after.unfilled_mib());
        totals
            .exiting
            .replace(before.exiting_mib(), after.exiting_mib());
        totals
            .worst_case
            .replace(before.worst_case_mib(policy), after.worst_case_mib(policy));
        ledger.update_share(&self.version.account, share, |share| {
            let admitted_mib = if self.is_provisioned {
                &mut share.provisioned_mib
            } else {
                &mut share.admitted_mib
            };
            *admitted_mib = *admitted_mib - before.admitted_mib() + after.admitted_mib();
            share.excess_mib = share.excess_mib - before.excess_mib() + after.excess_mib();
        });
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        let empty = self.version.empty_footprint();
        self.update(|footprint| *footprint = empty);
    }
}

#[cfg(test)]
mod tests {
    use AdmissionClass::{Asynchronous, Provisioned, Synchronous};
    use proptest::prelude::*;

    use super::*;

    const NOW: MonotonicMs = MonotonicMs(0);

    fn ledger(total_mib: u64) -> Arc<MemoryLedger> {
        MemoryLedger::new(MemoryPolicy {
            total_mib,
            overcommit_percent: 1_600,
            sandboxes_max: 2_048,
        })
    }

    fn key(account: usize, function: &str) -> VersionKey {
        VersionKey {
            account: format!("{account:012}").parse().unwrap(),
            ..crate::test_support::version(function, 1).0
        }
    }

    /// Returns a version of 1,024 MB that is charged 64 MB.
    fn measured(ledger: &Arc<MemoryLedger>, key: &VersionKey) -> Arc<VersionMemory> {
        let version = ledger.register(key, 1_024);
        version.update_profile(|profile| (0..3).for_each(|_| profile.on_run(20, NOW)));
        version
    }

    #[test]
    fn a_new_version_evicts_idle_sandboxes_only_when_it_grows() {
        let ledger = ledger(1_024);
        let mut idle = measured(&ledger, &key(1, "old"))
            .admit(AdmissionClass::Synchronous)
            .unwrap();
        idle.on_sample(20, true, NOW);
        idle.on_idle();
        let version = ledger.register(&key(1, "new"), 1_024);
        let mut running = version.admit(AdmissionClass::Synchronous).unwrap();
        for (used_mib, expected) in [(20, 0), (900, 22)] {
            running.on_sample(used_mib, false, NOW);
            assert_eq!(ledger.overdraft_mib(), expected);
        }
    }

    #[test]
    fn a_function_that_outgrows_its_reservation_still_runs_on_a_full_worker() {
        let (ledger, reserved) = (ledger(1_024), key(1, "reserved"));
        let version = measured(&ledger, &reserved);
        ledger.set_reservations(&[Reservation {
            account: reserved.account,
            function: reserved.function,
            sandboxes: 2,
            sandbox_mib: 64,
        }]);
        let _others = fill(
            &measured(&ledger, &key(2, "f")),
            AdmissionClass::Synchronous,
        );
        version.update_profile(|profile| profile.on_run(400, NOW));
        assert_eq!(fill(&version, AdmissionClass::Synchronous).len(), 2);
    }

    #[test]
    fn a_formerly_provisioned_sandbox_counts_with_what_it_holds() {
        let ledger = ledger(1_024);
        let mut charge = measured(&ledger, &key(1, "f"))
            .admit(AdmissionClass::Provisioned)
            .unwrap();
        charge.on_unprovisioned();
        charge.on_sample(20, true, NOW);
        charge.on_idle();
        assert_eq!((ledger.charged_mib(), ledger.idle_mib()), (22, 22));
    }

    #[test]
    fn a_new_function_that_needs_most_of_a_busy_worker_gets_its_turn() {
        let (ledger, class) = (ledger(2_048), AdmissionClass::Synchronous);
        let mut others = fill(&measured(&ledger, &key(1, "f")), class);
        let large = ledger.register(&key(2, "large"), 1_280);
        large.claim_share(large.admit(class).unwrap_err(), NOW);
        others.retain_mut(|one| one.on_invocation(class).is_ok());
        assert!(large.admit(class).is_ok() && !others.is_empty());
    }

    #[test]
    fn a_new_version_starts_from_the_estimate_of_its_predecessor() {
        for (later_ms, limit_mib, expected) in [
            (1, 1_024, 64),
            (1, 4_096, 256),
            (INHERITANCE_MS, 1_024, 1_024),
        ] {
            let ledger = ledger(19_000);
            drop(measured(&ledger, &key(1, "f")));
            ledger.sweep(NOW.plus(later_ms));
            assert_eq!(
                ledger.register(&key(1, "f"), limit_mib).estimate_mib(),
                expected
            );
            assert_eq!(ledger.register(&key(2, "f"), 1_024).estimate_mib(), 1_024);
        }
    }

    #[test]
    fn provisioned_concurrency_counts_towards_the_share_of_its_account() {
        let ledger = ledger(4_096);
        let (red, blue) = (key(1, "f"), key(2, "f"));
        let _provisioned = ledger.register(&red, 1_536).admit(Provisioned).unwrap();
        let (red, blue) = (measured(&ledger, &red), measured(&ledger, &blue));
        let (mut reds, mut blues) = (fill(&red, Synchronous), Vec::new());
        for _ in 0..30 {
            blues.extend(fill(&blue, Synchronous));
            blue.claim_share(blue.admit(Synchronous).unwrap_err(), NOW);
            reds.retain_mut(|one| one.on_invocation(Synchronous).is_ok());
        }
        assert!(
            reds.len() < 10 && blues.len() > 24,
            "{} {}",
            reds.len(),
            blues.len()
        );
    }

    fn fill(version: &Arc<VersionMemory>, class: AdmissionClass) -> Vec<MemoryCharge> {
        std::iter::from_fn(|| version.admit(class).ok()).collect()
    }

    #[test]
    fn each_class_of_owner_leaves_room_for_the_next() {
        let ledger = ledger(19_000);
        let greedy = measured(&ledger, &key(1, "greedy"));
        let events = fill(&greedy, Asynchronous);
        let calls = fill(&greedy, Synchronous);
        let sibling = fill(&ledger.register(&key(1, "sibling"), 1_024), Synchronous);
        let neighbour = fill(&ledger.register(&key(2, "f"), 1_024), Synchronous);
        assert!(events.len() > 200 && calls.len() > 15);
        assert_eq!((sibling.len(), neighbour.len()), (1, 1));
    }

    #[test]
    fn two_large_sandboxes_cannot_fill_a_worker_but_one_may() {
        for total_mib in [10_240, 20_480] {
            let version = ledger(total_mib).register(&key(1, "f"), 10_240);
            assert_eq!(fill(&version, Asynchronous).len(), 1);
        }
    }

    #[test]
    fn busy_owners_converge_to_equal_shares_of_accounts_and_then_functions() {
        let ledger = ledger(19_000);
        let keys = [key(1, "a"), key(1, "b"), key(2, "a")];
        let mut owners = keys.map(|key| (measured(&ledger, &key), Vec::<MemoryCharge>::new()));
        let mut late_starts = 0;
        for round in 0..120 {
            let now = NOW.plus(round * 250);
            ledger.sweep(now);
            for (version, running) in &mut owners {
                running.retain_mut(|charge| charge.on_invocation(Synchronous).is_ok());
                let started = fill(version, Synchronous);
                late_starts += if round >= 80 { started.len() } else { 0 };
                running.extend(started);
                version.claim_share(version.admit(Synchronous).unwrap_err(), now);
            }
        }
        let [a, b, other] = owners.map(|(_, running)| running.len());
        assert!(
            a.abs_diff(b) <= 8 && other.abs_diff(a + b) <= 16,
            "{a} {b} {other}"
        );
        assert!(a + b + other > 250, "{a} {b} {other}");
        assert_eq!(late_starts, 0, "the shares are stable");
    }

    proptest! {
        #[test]
        fn no_sequence_of_other_functions_takes_a_reservation(
            steps in prop::collection::vec((0_u8..9, 0_usize..64, 1_u64..1_024), 0..300),
        ) {
            let (ledger, own) = (ledger(4_096), key(0, "reserved"));
            let reserved = ledger.register(&own, 512);
            ledger.set_reservations(&[Reservation {
                account: own.account, function: own.function, sandboxes: 2, sandbox_mib: 512,
            }]);
            let versions = [0, 1, 2].map(|account| measured(&ledger, &key(account, "f")));
            let mut charges: Vec<MemoryCharge> = Vec::new();
            for (step, pick, mib) in steps {
                let (version, index) = (&versions[pick % 3], pick % charges.len().max(1));
                match (step, charges.get_mut(index)) {
                    (0, Some(charge)) => charge.on_idle(),
                    (1, Some(charge)) => _ = charge.on_invocation(Synchronous),
                    (2, Some(charge)) => charge.on_sample(mib, false, NOW),
                    (3, Some(_)) => charges.swap_remove(index).on_stopped(),
                    (4, _) => version.claim_share(MemoryShortage { mib }, NOW),
                    (5, _) => charges.extend(version.admit(Provisioned)),
                    _ => charges.extend(fill(version, Synchronous)),
                }
                let both = [reserved.admit(Asynchronous), reserved.admit(Synchronous)];
                prop_assert!(both.iter().all(Result::is_ok));
                prop_assert!(ledger.totals.admitted.mib() <= 4_096 + ledger.policy.credit_mib());
            }
            drop((charges, versions, reserved));
            ledger.set_reservations(&[]);
            ledger.sweep(NOW.plus(INHERITANCE_MS));
            prop_assert_eq!(ledger.active_accounts.load(Relaxed), 0);
            prop_assert_eq!(ledger.free_mib(), 4_096);
            prop_assert_eq!(ledger.totals.worst_case.mib() + ledger.totals.exiting.mib(), 0);
            prop_assert!(ledger.accounts.lock().is_empty());
        }
    }

    #[test]
    fn peaks_are_read_rarely_however_many_sandboxes_there_are() {
        for (duration_us, expected) in [(50_000, 100), (1_000, 5)] {
            let ledger = ledger(256);
            let times = (1_000_000..2_000_000).step_by(100);
            let reads = times.filter(|now| ledger.may_read_peak(*now, duration_us));
            assert_eq!(reads.count(), expected);
        }
    }
}
