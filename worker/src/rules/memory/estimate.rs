//! The memory that a sandbox is expected to need, and what it is charged.

use hearth_core::ids::MonotonicMs;

/// The number of measured invocations after which a version's peak is trusted.
const RUNS_MIN: u32 = 3;
/// The time for which running invocations must not grow to count as evidence, and how often they can.
/// It is a little less than the time between two samples.
const STEADY_MS: u64 = 900;
const STEADY_PERIODS_MAX: u32 = 3;
/// A peak counts for at least this long. It is forgotten after the next period with measurements.
const PEAK_PERIOD_MS: u64 = 3_600_000;
/// The fixed part of the margin above a peak. Estimates are multiples of it, so they rarely change.
const STEP_MIB: u64 = 16;
/// The memory of a sandbox outside its cgroup: its network, its file system and the worker's buffers.
const OVERHEAD_MIB: u64 = 2;

/// The limits of a worker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryPolicy {
    pub(crate) total_mib: u64,
    /// The largest ratio of a running sandbox's limit to its charge. At least 100.
    pub(crate) overcommit_percent: u64,
    /// The number of sandboxes that the driver can have.
    pub(crate) sandboxes_max: u32,
}

impl MemoryPolicy {
    /// Returns the use at which the kernel pauses all sandboxes that grow. The gap above the total
    /// gives the worker time to act first.
    pub(crate) fn kernel_limit_mib(self) -> u64 {
        self.total_mib + 2 * self.tolerance_mib()
    }

    /// Returns the use above the total at which the worker no longer waits for memory to be freed.
    pub(crate) fn tolerance_mib(self) -> u64 {
        (self.total_mib / 32).max(128)
    }

    /// Returns the amount by which an account within its share may overdraw the estimates.
    pub(crate) fn credit_mib(self) -> u64 {
        if self.overcommit_percent > 100 {
            self.tolerance_mib()
        } else {
            0
        }
    }

    /// Applies the overcommit ratio to an estimate. A sandbox also pays for its driver slot, so
    /// that shares and reservations of memory cover the slots too.
    fn bound(self, mib: u64, limit_mib: u64) -> u64 {
        let least_mib = (limit_mib * 100).div_ceil(self.overcommit_percent);
        let slot_mib = self.total_mib / u64::from(self.sandboxes_max);
        mib.max(least_mib).max(slot_mib).min(limit_mib)
    }
}

/// The observed memory use of one version's sandboxes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemoryProfile {
    /// The peaks of the current and the previous period.
    peaks_mib: [u64; 2],
    period_end: MonotonicMs,
    runs: u32,
    steady_periods: u32,
    /// The start of the current steady period, and the peak at that time.
    steady_since: Option<(MonotonicMs, u64)>,
    /// The estimate of another worker, which applies until this one has its own.
    pub(crate) hint_mib: Option<u64>,
    /// The estimate of the function's last measured version, which applies without a hint.
    pub(crate) inherited_mib: Option<u64>,
}

impl MemoryProfile {
    /// Records the use of a sandbox at any moment.
    pub(crate) fn on_sample(&mut self, mib: u64, now: MonotonicMs) {
        if now >= self.period_end {
            self.peaks_mib = [0, self.peaks_mib[0]];
            self.period_end = now.plus(PEAK_PERIOD_MS);
        }
        self.peaks_mib[0] = self.peaks_mib[0].max(mib);
    }

    /// Records that the last sample was taken during an invocation.
    pub(crate) fn on_busy(&mut self, now: MonotonicMs) {
        let peak_mib = self.peak_mib();
        match self.steady_since {
            Some((at, _)) if now.since(at) < STEADY_MS => return,
            Some((_, mib)) if peak_mib <= mib + 1 => {
                self.steady_periods = STEADY_PERIODS_MAX.min(self.steady_periods + 1);
            }
            Some(_) | None => {}
        }
        self.steady_since = Some((now, peak_mib));
    }

    /// Records the peak of a sandbox after an invocation.
    pub(crate) fn on_run(&mut self, peak_mib: u64, now: MonotonicMs) {
        self.on_sample(peak_mib, now);
        self.runs = self.runs.saturating_add(1);
    }

    pub(crate) fn is_measured(&self) -> bool {
        self.runs >= RUNS_MIN
    }

    fn peak_mib(&self) -> u64 {
        self.peaks_mib[0].max(self.peaks_mib[1])
    }

    /// Returns the peak plus a margin.
    pub(crate) fn observed_mib(&self, policy: MemoryPolicy, limit_mib: u64) -> u64 {
        let mib = self.peak_mib() + self.peak_mib() / 4 + STEP_MIB;
        policy.bound(mib.next_multiple_of(STEP_MIB), limit_mib)
    }

    /// Returns [`Self::observed_mib`], or more until the version is measured: at most its limit,
    /// which each run and each steady period halves. Otherwise a few long first invocations would
    /// block a worker for minutes.
    pub(crate) fn estimate_mib(&self, policy: MemoryPolicy, limit_mib: u64) -> u64 {
        let observed_mib = self.observed_mib(policy, limit_mib);
        if self.is_measured() {
            return observed_mib;
        }
        let prior_mib = limit_mib >> (self.runs + self.steady_periods);
        let prior_mib = prior_mib.min(self.inherited_mib.unwrap_or(limit_mib));
        self.hint_mib
            .unwrap_or(prior_mib)
            .clamp(observed_mib, limit_mib)
    }
}

/// Whether a sandbox can grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// It starts, runs an invocation, or has just completed one.
    Running,
    /// It must be admitted again before it runs.
    Idle,
    /// It was stopped, and its memory is about to be free.
    Exiting,
}

/// The memory of one sandbox.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Footprint {
    pub(crate) activity: Activity,
    pub(crate) limit_mib: u64,
    /// The estimate with which the sandbox was last admitted.
    pub(crate) estimate_mib: u64,
    /// The part of the estimate that no measurement supports.
    pub(crate) precaution_mib: u64,
    /// The last measured use, without the file cache.
    pub(crate) used_mib: Option<u64>,
}

impl Footprint {
    fn when(self, activity: Activity, mib: u64) -> u64 {
        if self.activity == activity { mib } else { 0 }
    }

    pub(crate) fn admitted_mib(self) -> u64 {
        self.when(Activity::Running, self.estimate_mib)
    }

    /// Returns the admitted memory that idle sandboxes may occupy until it is really needed.
    pub(crate) fn lendable_mib(self) -> u64 {
        self.when(Activity::Running, self.precaution_mib)
    }

    /// Returns the part of its estimate that a running sandbox does not use yet.
    pub(crate) fn unfilled_mib(self) -> u64 {
        self.admitted_mib()
            .saturating_sub(self.used_mib.unwrap_or(0))
    }

    /// Returns what a running sandbox uses above its estimate.
    pub(crate) fn excess_mib(self) -> u64 {
        let used_mib = self.used_mib.unwrap_or(0).min(self.limit_mib);
        self.when(
            Activity::Running,
            used_mib.saturating_sub(self.estimate_mib),
        )
    }

    /// Returns the charge of an idle sandbox: what it holds, or its limit without overcommit.
    pub(crate) fn idle_mib(self, policy: MemoryPolicy) -> u64 {
        let used_mib = self.used_mib.filter(|_| policy.overcommit_percent > 100);
        let mib = used_mib.map_or(self.estimate_mib, |mib| mib + OVERHEAD_MIB);
        self.when(Activity::Idle, mib.min(self.limit_mib))
    }

    pub(crate) fn exiting_mib(self) -> u64 {
        self.when(Activity::Exiting, self.used_mib.unwrap_or(0))
    }

    /// Returns the most that the sandbox can use without another admission.
    pub(crate) fn worst_case_mib(self, policy: MemoryPolicy) -> u64 {
        self.when(Activity::Running, self.limit_mib) + self.idle_mib(policy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: MonotonicMs = MonotonicMs(0);

    fn policy(overcommit: u64) -> MemoryPolicy {
        MemoryPolicy {
            total_mib: 20_000,
            overcommit_percent: overcommit * 100,
            sandboxes_max: 500,
        }
    }

    fn profile(runs: u32, peak_mib: u64) -> MemoryProfile {
        let mut profile = MemoryProfile::default();
        (0..runs).for_each(|_| profile.on_run(peak_mib, NOW));
        profile
    }

    #[test]
    fn the_estimate_is_the_peak_plus_a_margin_within_the_ratio() {
        for (runs, peak_mib, overcommit, expected) in [
            (0, 0, 16, 1_024),
            (2, 20, 16, 256),
            (2, 20, 1, 1_024),
            (3, 20, 16, 64),
            (3, 20, 2, 512),
            (3, 20, 1, 1_024),
            (3, 1, 100, 40),
            (3, 400, 16, 528),
            (3, 1_000, 16, 1_024),
        ] {
            let estimate = profile(runs, peak_mib).estimate_mib(policy(overcommit), 1_024);
            assert_eq!(estimate, expected, "{runs} {peak_mib} {overcommit}");
        }
    }

    #[test]
    fn a_long_first_invocation_lowers_the_estimate_unless_it_grows() {
        for (mib_per_second, expected) in [(0, 128), (5, 1_024)] {
            let mut profile = MemoryProfile::default();
            for second in 0..10 {
                profile.on_sample(20 + second * mib_per_second, NOW.plus(second * 1_000));
                profile.on_busy(NOW.plus(second * 1_000));
            }
            assert_eq!(profile.estimate_mib(policy(16), 1_024), expected);
        }
    }

    #[test]
    fn a_hint_applies_until_measurements_exceed_or_replace_it() {
        for (runs, peak_mib, expected) in [(0, 0, 128), (1, 400, 528), (3, 20, 64)] {
            let mut profile = profile(runs, peak_mib);
            profile.hint_mib = Some(128);
            assert_eq!(profile.estimate_mib(policy(16), 1_024), expected);
        }
    }

    #[test]
    fn a_peak_outlasts_a_pause_but_not_two_periods_of_lower_use() {
        let mut profile = profile(3, 400);
        for (period, expected) in [(10, 528), (11, 64)] {
            profile.on_run(20, NOW.plus(period * PEAK_PERIOD_MS));
            assert_eq!(profile.estimate_mib(policy(16), 1_024), expected);
        }
    }

    #[test]
    fn an_idle_sandbox_counts_with_what_it_holds() {
        let idle = Footprint {
            activity: Activity::Idle,
            limit_mib: 1_024,
            estimate_mib: 1_024,
            precaution_mib: 0,
            used_mib: Some(20),
        };
        assert_eq!((idle.admitted_mib(), idle.idle_mib(policy(16))), (0, 22));
        assert_eq!(idle.idle_mib(policy(1)), 1_024);
    }
}
