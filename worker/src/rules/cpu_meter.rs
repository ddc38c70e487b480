//! The CPU time of single invocations, from the counters of their sandbox. Reading the counters
//! costs more than the rest of a record, so short invocations share one reading.

use crate::sandbox::driver::CpuUsage;

/// The run time after which the counters are read again.
const READ_AFTER_US: u64 = 20_000;

/// The last reading of a sandbox's counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CpuMeter {
    last: CpuUsage,
    /// The run time of the invocations since that reading.
    unread_us: u64,
}

impl CpuMeter {
    /// Starts from a reading at the end of the init phase.
    pub(crate) fn new(last: CpuUsage) -> Self {
        Self { last, unread_us: 0 }
    }

    /// Adds an invocation, and returns its usage if it was long enough to measure. The short
    /// invocations before it are assumed to have computed all the time.
    pub(crate) fn add(
        &mut self,
        run_us: u64,
        read: impl FnOnce() -> Option<CpuUsage>,
    ) -> Option<CpuUsage> {
        if self.unread_us + run_us < READ_AFTER_US {
            self.unread_us += run_us;
            return None;
        }
        let earlier_us = std::mem::take(&mut self.unread_us);
        let now = read()?;
        let before = std::mem::replace(&mut self.last, now);
        let used_us = now.used_us.saturating_sub(before.used_us + earlier_us);
        // The kernel adds up the throttled time of all CPUs, which can exceed the wall time.
        let throttled_us = now.throttled_us.saturating_sub(before.throttled_us);
        (run_us >= READ_AFTER_US).then_some(CpuUsage {
            used_us,
            throttled_us: throttled_us.min(run_us.saturating_sub(used_us)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_invocations_read_nothing_and_are_not_charged_to_a_long_one() {
        let usage = |used_us, throttled_us| CpuUsage {
            used_us,
            throttled_us,
        };
        let mut meter = CpuMeter::new(usage(500_000, 0));
        for _ in 0..19 {
            assert_eq!(meter.add(1_000, || unreachable!()), None);
        }
        let long = meter.add(2_100_000, || Some(usage(619_000, 3_000_000)));
        assert_eq!(long, Some(usage(100_000, 2_000_000)));
    }
}
