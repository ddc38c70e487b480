//! Exponential backoff. The caller supplies the random number for jitter.

use std::time::Duration;

/// Delays that double from `first` up to `limit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub first: Duration,
    pub limit: Duration,
}

impl Backoff {
    pub const fn from_millis(first: u64, limit: u64) -> Self {
        Self {
            first: Duration::from_millis(first),
            limit: Duration::from_millis(limit),
        }
    }

    /// Returns the delay that follows `earlier` other delays.
    pub fn delay(self, earlier: u32) -> Duration {
        let factor = 2_u32.saturating_pow(earlier);
        self.first.saturating_mul(factor).min(self.limit)
    }

    /// Returns [`Self::delay`] in milliseconds.
    pub fn delay_ms(self, earlier: u32) -> u64 {
        u64::try_from(self.delay(earlier).as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the delay that follows `previous`.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).min(self.limit)
    }

    /// Picks a time from the upper half of [`Self::delay`], so that clients do not all return at
    /// once. `random` is any random number.
    pub fn jittered(self, earlier: u32, random: u64) -> Duration {
        let longest = self.delay(earlier);
        let half = longest / 2;
        let half_us = u64::try_from(half.as_micros()).unwrap_or(u64::MAX);
        longest - half + Duration::from_micros(random % half_us.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::from_millis(100, 1_000);

    #[test]
    fn delays_double_up_to_the_limit() {
        let delays = [0, 1, 3, 4, u32::MAX].map(|earlier| BACKOFF.delay_ms(earlier));
        assert_eq!(delays, [100, 200, 800, 1_000, 1_000]);
        for n in 0..6 {
            assert_eq!(BACKOFF.after(BACKOFF.delay(n)), BACKOFF.delay(n + 1));
        }
    }

    #[test]
    fn jitter_stays_in_the_upper_half() {
        let delays = [0, 49_999, 50_000, 50_001].map(|n| BACKOFF.jittered(0, n).as_millis());
        assert_eq!(delays, [50, 99, 100, 50]);
        let huge = Backoff::from_millis(u64::MAX, u64::MAX);
        assert!(huge.jittered(u32::MAX, u64::MAX) <= huge.limit);
    }
}
