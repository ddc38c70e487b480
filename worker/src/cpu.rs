//! CPU saturation detection. On saturated CPUs a new sandbox only slows down the others. Gateways
//! decide with `is_served_soon` in `crates/routing/src/rules/queue.rs`.

use parking_lot::Mutex;

use crate::sandbox::driver::CpuTimes;

/// The condition under which the CPUs count as saturated. It includes a minimum measuring period,
/// because the kernel counts idle time only in steps of 10 ms.
struct SaturationThreshold {
    /// The minimum time between two readings of the CPUs' idle time, in microseconds.
    after_us: u64,
    /// Share of idle time below which CPUs are saturated, percent.
    idle_percent: u64,
}

/// The threshold for entering CPU saturation. Its measuring period is short, because a burst keeps
/// starting sandboxes until the saturation is detected.
const BEGINS: SaturationThreshold = SaturationThreshold {
    after_us: 40_000,
    idle_percent: 15,
};

/// The threshold for staying in CPU saturation. It allows more idle time than the threshold for
/// entering (hysteresis), because gateways send less work to a saturated worker, and that alone
/// leaves its CPUs idle for up to a fifth of the time.
const GOES_ON: SaturationThreshold = SaturationThreshold {
    after_us: 100_000,
    idle_percent: 30,
};

/// The time over which the CPU use is averaged for operators, in microseconds.
const AVERAGE_US: u64 = 5_000_000;

/// Detects whether the CPUs that the worker may use are saturated.
#[derive(Debug)]
pub(crate) struct CpuMonitor {
    count: u64,
    last: Mutex<CpuSample>,
}

#[derive(Debug, Default)]
struct CpuSample {
    at_us: u64,
    times: CpuTimes,
    is_saturated: bool,
    busy_per_mille: u64,
}

impl CpuMonitor {
    /// Creates a monitor for `count` CPUs.
    pub(crate) fn new(count: usize) -> Self {
        Self {
            count: u64::try_from(count).unwrap_or(u64::MAX).max(1),
            last: Mutex::default(),
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the moving average of [`busy_per_mille`].
    pub(crate) fn busy_per_mille(&self) -> u64 {
        self.last.lock().busy_per_mille
    }

    /// Returns the number of CPUs if they were saturated at the last reading, or else 0.
    pub(crate) fn saturated(&self, now_us: u64, read: impl FnOnce() -> Option<CpuTimes>) -> u32 {
        let mut last = self.last.lock();
        let passed_us = now_us.saturating_sub(last.at_us);
        let test = if last.is_saturated { GOES_ON } else { BEGINS };
        if passed_us >= test.after_us
            && let Some(times) = read()
        {
            let idle_percent = idle_percent(last.times, times, passed_us);
            let busy = busy_per_mille(last.times, times, passed_us);
            let (sum, weight) = (
                last.busy_per_mille * AVERAGE_US + busy * passed_us,
                AVERAGE_US + passed_us,
            );
            *last = CpuSample {
                busy_per_mille: (sum + weight / 2) / weight,
                at_us: now_us,
                times,
                is_saturated: idle_percent < test.idle_percent,
            };
        }
        if last.is_saturated {
            u32::try_from(self.count).unwrap_or(u32::MAX)
        } else {
            0
        }
    }
}

/// Returns the unused and the total CPU time between two readings, in microseconds. Under a quota,
/// the host's other CPUs are of no use.
fn idle_and_total_us(before: CpuTimes, after: CpuTimes, passed_us: u64) -> (u64, u64) {
    let mut could_us = passed_us.saturating_mul(after.cpus);
    let mut idle_us = after.idle_us.saturating_sub(before.idle_us);
    if let (Some(before), Some(after)) = (before.quota, after.quota) {
        could_us = could_us.min(passed_us.saturating_mul(after.millis) / 1_000);
        let used_us = after.used_us.saturating_sub(before.used_us);
        idle_us = idle_us.min(could_us.saturating_sub(used_us));
    }
    (idle_us, could_us)
}

fn idle_percent(before: CpuTimes, after: CpuTimes, passed_us: u64) -> u64 {
    let (idle_us, total_us) = idle_and_total_us(before, after, passed_us);
    idle_us.saturating_mul(100) / total_us.max(1)
}

/// Returns the share that sandboxes used of the CPU time that other processes left. An idle worker
/// on a busy host must not make an autoscaler add workers.
fn busy_per_mille(before: CpuTimes, after: CpuTimes, passed_us: u64) -> u64 {
    let (idle_us, total_us) = idle_and_total_us(before, after, passed_us);
    let used_us = match (before.sandboxes_us, after.sandboxes_us) {
        (Some(before), Some(after)) => after.saturating_sub(before),
        _ => total_us.saturating_sub(idle_us),
    };
    used_us.saturating_mul(1_000) / used_us.saturating_add(idle_us).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sandbox::driver::CpuQuota;

    #[test]
    fn a_container_is_limited_by_its_quota_and_by_the_host() {
        let times = |idle_us, used_us| CpuTimes {
            cpus: 64,
            idle_us,
            sandboxes_us: None,
            quota: Some(CpuQuota {
                millis: 2_000,
                used_us,
            }),
        };
        for (idle_us, used_us, expected) in [(62_000, 2_000, 0), (63_500, 500, 75), (200, 500, 10)]
        {
            let after = times(idle_us, used_us);
            assert_eq!(idle_percent(times(0, 0), after, 1_000), expected);
        }
    }

    #[test]
    fn other_processes_do_not_make_an_idle_worker_busy() {
        let times = |idle_us, sandboxes_us| CpuTimes {
            cpus: 1,
            idle_us,
            sandboxes_us,
            quota: None,
        };
        for (idle_us, used_us, expected) in [
            (200, Some(0), 0),
            (0, Some(0), 0),
            (100, Some(100), 500),
            (0, Some(200), 1_000),
            (200, None, 800),
        ] {
            let (before, after) = (times(0, Some(0)), times(idle_us, used_us));
            assert_eq!(busy_per_mille(before, after, 1_000), expected);
        }
    }

    #[test]
    fn cpus_are_saturated_while_they_have_nearly_no_idle_time() {
        let cpus = CpuMonitor::new(2);
        let at = |now_ms: u64, idle_ms: u64| {
            let times = CpuTimes {
                cpus: 2,
                idle_us: idle_ms * 1_000,
                ..CpuTimes::default()
            };
            cpus.saturated(now_ms * 1_000, || Some(times)) == 2
        };
        assert!(!at(10_000, 15_000));
        assert!(!at(10_100, 15_030), "15 % of two CPUs");
        assert!(at(10_140, 15_040));
        assert!(at(10_239, 99_000), "not read yet");
        assert!(at(10_240, 15_090), "25 % do not end it");
        assert!(!at(10_340, 15_150));
        assert_eq!(cpus.saturated(u64::MAX, || None), 0);
    }
}
