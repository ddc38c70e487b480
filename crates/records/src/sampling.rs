//! The rules that select what is recorded and traced. They take no locks.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

const SECOND_US: u64 = 1_000_000;
/// An invocation is slow if it takes this many times the recent average, plus [`SLOW_MARGIN_US`].
const SLOW_FACTOR: u64 = 3;
const SLOW_MARGIN_US: u64 = 10_000;
/// The number of invocations over which the average moves.
const AVERAGE_WINDOW: u64 = 64;

/// A class of records. Each has a budget of its own, so that a flood of one cannot displace another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordClass {
    Success,
    /// A success that was slow or had a cold start.
    Slow,
    /// A success in a sampled trace.
    Traced,
    Failure,
    Throttle,
    Call,
    /// A call in a sampled trace.
    TracedCall,
    FailedCall,
    DeniedCall,
}

impl RecordClass {
    const COUNT: usize = Self::DeniedCall as usize + 1;

    /// Returns the records per second and the burst, for one version on one gateway.
    fn budget(self) -> (u64, u64) {
        match self {
            Self::Success | Self::Slow => (50, 1_000),
            Self::Traced | Self::Failure => (200, 2_000),
            Self::Throttle => (5, 200),
            Self::Call | Self::TracedCall | Self::FailedCall | Self::DeniedCall => (200, 4_000),
        }
    }
}

/// A token bucket, stored as the time at which it is full again (the generic cell rate algorithm).
#[derive(Debug, Default)]
struct TokenBucket(AtomicU64);

impl TokenBucket {
    fn take(&self, per_second: u64, burst: u64, now_us: u64) -> bool {
        let cost_us = SECOND_US / per_second;
        let take = |full_us: u64| {
            let full_us = full_us.max(now_us) + cost_us;
            (full_us - now_us <= burst * cost_us).then_some(full_us)
        };
        self.0.try_update(Relaxed, Relaxed, take).is_ok()
    }
}

/// Selects the records of one version.
#[derive(Debug, Default)]
pub struct RecordSampler {
    buckets: [TokenBucket; RecordClass::COUNT],
    average_us: AtomicU64,
}

impl RecordSampler {
    /// Whether a record is within the budget of its class. `now_us` is monotonic.
    pub fn admit(&self, class: RecordClass, now_us: u64) -> bool {
        let (per_second, burst) = class.budget();
        self.buckets[class as usize].take(per_second, burst, now_us)
    }

    /// Adds a duration to the moving average, and returns whether it is slow. Concurrent calls may
    /// lose an update, which hardly changes an average.
    pub fn is_slow(&self, duration_us: u64) -> bool {
        let average_us = self.average_us.load(Relaxed);
        let moved_us = (average_us * (AVERAGE_WINDOW - 1) + duration_us) / AVERAGE_WINDOW;
        self.average_us.store(moved_us, Relaxed);
        duration_us > average_us * SLOW_FACTOR + SLOW_MARGIN_US
    }
}

/// X-Ray's default rule: "the first request each second, and five percent of any additional
/// requests" (<https://docs.aws.amazon.com/xray/latest/devguide/xray-console-sampling.html>).
#[derive(Debug, Default)]
pub struct TraceSampler(AtomicU64);

impl TraceSampler {
    /// Whether a request is traced. `chance` is uniformly random.
    pub fn sample(&self, now_ms: u64, chance: u64) -> bool {
        let second = now_ms / 1_000 + 1;
        self.0.swap(second, Relaxed) != second || chance.is_multiple_of(20)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_successes_is_sampled_and_displaces_no_failure() {
        let sampler = RecordSampler::default();
        let (mut successes, mut failures) = (0, 0);
        for now_us in (0..=10 * SECOND_US).step_by(100) {
            successes += u32::from(sampler.admit(RecordClass::Success, now_us));
            if now_us % 10_000 == 0 {
                failures += u32::from(sampler.admit(RecordClass::Failure, now_us));
            }
        }
        assert_eq!((successes, failures), (1_000 + 10 * 50, 1_001));
    }

    #[test]
    fn slowness_is_relative_to_the_function() {
        let sampler = RecordSampler::default();
        let slow = (0..1_000).filter(|_| sampler.is_slow(SECOND_US)).count();
        assert!(slow < 30, "{slow}");
        assert!(!sampler.is_slow(2 * SECOND_US) && sampler.is_slow(4 * SECOND_US));
    }

    #[test]
    fn one_request_a_second_and_five_percent_are_traced() {
        let sampler = TraceSampler::default();
        let traced = (0..2_000).filter(|ms| sampler.sample(*ms, ms + 1));
        assert_eq!(traced.count(), 2 + 100);
    }
}
