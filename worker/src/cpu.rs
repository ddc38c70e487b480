//! CPU saturation detection. On saturated CPUs a new sandbox only slows down the others. Gateways
//! decide with `is_served_soon` in `crates/routing/src/rules/queue.rs`.

use std::sync::{Mutex, PoisonError};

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
    idle_us: u64,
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

    /// Returns the moving average of the CPU use.
    pub(crate) fn busy_per_mille(&self) -> u64 {
        self.last
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .busy_per_mille
    }

    /// Returns the number of CPUs if they were saturated at the last reading, or else 0. `idle_us`
    /// reads the idle time summed over all CPUs since boot.
    pub(crate) fn saturated(&self, now_us: u64, idle_us: impl FnOnce() -> Option<u64>) -> u32 {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let passed_us = now_us.saturating_sub(last.at_us);
        let test = if last.is_saturated { GOES_ON } else { BEGINS };
        if passed_us >= test.after_us
            && let Some(idle_us) = idle_us()
        {
            let could_us = passed_us.saturating_mul(self.count);
            let idle_percent = idle_us.saturating_sub(last.idle_us).saturating_mul(100) / could_us;
            let busy = 100_u64.saturating_sub(idle_percent) * 10;
            let (sum, weight) = (
                last.busy_per_mille * AVERAGE_US + busy * passed_us,
                AVERAGE_US + passed_us,
            );
            *last = CpuSample {
                busy_per_mille: (sum + weight / 2) / weight,
                at_us: now_us,
                idle_us,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_are_saturated_while_they_have_nearly_no_idle_time() {
        let cpus = CpuMonitor::new(2);
        let at = |now_ms: u64, idle_ms: u64| {
            cpus.saturated(now_ms * 1_000, || Some(idle_ms * 1_000)) == 2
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
