//! Rate limiting: a number of units in a span of time. The state of a limiter is a single number,
//! and the caller supplies the time, so the state can be kept in an atomic without a lock. The
//! values of the limits are in `limits` and in the callers.
//!
//! The rule is the generic cell rate algorithm (ITU-T I.371), a token bucket in another form. It
//! does not store the remaining tokens. It stores the *moment at which the bucket will be full
//! again*. Each unit advances that moment by one interval. A unit may be taken as long as the
//! moment stays within `burst` intervals from now.

/// Nanoseconds of a monotonic clock.
pub(crate) type Nanos = u64;

/// A rate limit and its burst size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    /// The time between two units, nanoseconds.
    interval: Nanos,
    /// The number of units that may be taken at once after a pause.
    burst: u64,
}

/// The error for a caller that exceeds the rate. Nothing was consumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("over the rate; the next may be taken in {wait} ns")]
pub(crate) struct RateExceeded {
    /// The time in nanoseconds until the requested units are available, if no other caller takes
    /// any before.
    pub(crate) wait: Nanos,
}

impl Rate {
    /// Creates a rate of `count` in `span_ms` milliseconds. All of them may be taken at once after
    /// a pause of that span. Returns `None` when the count is 0: then there is no rate, and nothing
    /// may be taken.
    pub(crate) fn new(count: u64, span_ms: u64) -> Option<Self> {
        let span = span_ms.saturating_mul(1_000_000);
        (count > 0).then(|| Self {
            // Clamp the interval to one nanosecond. A higher rate is practically unlimited anyway.
            interval: (span / count).max(1),
            burst: count,
        })
    }

    /// Returns the time in which `n` units become available.
    pub(crate) fn time_of(&self, n: u64) -> Nanos {
        self.interval.saturating_mul(n)
    }

    fn span(&self) -> Nanos {
        self.interval.saturating_mul(self.burst)
    }

    /// Takes `n` units at `now`. `full_at` is the state, which is 0 at first. Returns the next
    /// state.
    pub(crate) fn take(&self, full_at: Nanos, now: Nanos, n: u64) -> Result<Nanos, RateExceeded> {
        let after = self.charge_unbounded(full_at, now, n);
        let ahead = after.saturating_sub(now);
        if ahead <= self.span() {
            Ok(after)
        } else {
            let wait = ahead - self.span();
            Err(RateExceeded { wait })
        }
    }

    /// Returns the number of units that may be taken at `now`.
    pub(crate) fn available(&self, full_at: Nanos, now: Nanos) -> u64 {
        self.span().saturating_sub(full_at.saturating_sub(now)) / self.interval
    }

    /// Charges `n` units that other gateways have already used, even if that overdraws the bucket.
    /// The debt is capped at one burst, so that the bucket recovers from a wrong count within two
    /// spans.
    pub(crate) fn charge(&self, full_at: Nanos, now: Nanos, n: u64) -> Nanos {
        let max = now.saturating_add(self.span().saturating_mul(2));
        // The cap must not reduce a debt that already existed.
        self.charge_unbounded(full_at, now, n).min(max.max(full_at))
    }

    /// Refunds `n` units that were taken but not used.
    pub(crate) fn refund(&self, full_at: Nanos, n: u64) -> Nanos {
        full_at.saturating_sub(self.interval.saturating_mul(n))
    }

    fn charge_unbounded(&self, full_at: Nanos, now: Nanos, n: u64) -> Nanos {
        full_at
            .max(now)
            .saturating_add(self.interval.saturating_mul(n))
    }
}

/// Tracks how much of a growing, shared count was caused by other gateways. Their part is the
/// reported total minus this gateway's own count. The total is reported late while the own count is
/// current, so the difference may seem to shrink. The tracked value never shrinks, so that nothing
/// is counted twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RemoteCountTracker {
    /// The part of the count attributed to other gateways so far; `None` before the first report.
    counted: Option<u64>,
    /// The total at the last report.
    whole: u64,
}

impl RemoteCountTracker {
    /// Applies a report, and returns the increase caused by other gateways. `whole` is the reported
    /// total, and `own` is this gateway's part of it. The first report, and a report after the
    /// total was reset, only set the baseline.
    pub(crate) fn on_report(&mut self, whole: u64, own: u64) -> u64 {
        let others = whole.saturating_sub(own);
        let began_anew = whole < self.whole;
        self.whole = whole;
        match self.counted {
            Some(counted) if !began_anew => {
                self.counted = Some(counted.max(others));
                others.saturating_sub(counted)
            }
            _ => {
                self.counted = Some(others);
                0
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Nanos = 1_000_000_000;

    #[test]
    fn a_burst_then_the_rate() {
        let rate = Rate::new(10, 1_000).unwrap();
        let mut full_at = 0;
        for _ in 0..10 {
            full_at = rate.take(full_at, SECOND, 1).unwrap();
        }
        let rejected = rate.take(full_at, SECOND, 1).unwrap_err();
        assert_eq!(rejected.wait, SECOND / 10);
        assert_eq!(rate.available(full_at, SECOND), 0);
        let later = SECOND + rejected.wait;
        assert_eq!(rate.available(full_at, later), 1);
        full_at = rate.take(full_at, later, 1).unwrap();
        assert!(rate.take(full_at, later, 1).is_err());
        full_at = rate.refund(full_at, 1);
        assert!(rate.take(full_at, later, 1).is_ok());
        assert_eq!(Rate::new(0, 1_000), None);
    }

    #[test]
    fn a_debt_is_bounded_by_one_burst() {
        let rate = Rate::new(10, 1_000).unwrap();
        let owed = rate.charge(0, SECOND, 1_000_000);
        assert!(rate.take(owed, 2 * SECOND, 1).is_err());
        assert!(rate.take(owed, 2 * SECOND + SECOND / 10, 1).is_ok());
    }

    #[test]
    fn a_count_that_lags_is_not_counted_twice() {
        let mut others = RemoteCountTracker::default();
        assert_eq!(others.on_report(100, 0), 0, "what was before is not new");
        assert_eq!(others.on_report(110, 4), 6);
        assert_eq!(others.on_report(110, 9), 0, "own ones on their way");
        assert_eq!(others.on_report(121, 14), 1);
        assert_eq!(others.on_report(3, 20), 0, "the worker began anew");
        assert_eq!(others.on_report(25, 20), 5);
    }

    proptest! {
        /// For any sequence of request times, the units admitted in a span never exceed the burst
        /// plus the rate times the span. A unit is rejected only if it would exceed that bound.
        #[test]
        fn no_span_holds_more_than_burst_and_rate(
            count in 1_u64..50, span_ms in 1_u64..2_000,
            steps in prop::collection::vec((0_u64..200_000_000, 1_u64..4), 1..200),
        ) {
            let rate = Rate::new(count, span_ms).unwrap();
            let (mut full_at, mut now) = (0, SECOND);
            let mut taken: Vec<(Nanos, u64)> = Vec::new();
            for (pause, n) in steps {
                now += pause;
                let fits = rate.available(full_at, now) >= n;
                match rate.take(full_at, now, n) {
                    Ok(after) => {
                        prop_assert!(fits);
                        full_at = after;
                        taken.push((now, n));
                    }
                    Err(rejected) => {
                        prop_assert!(!fits);
                        let later = now + rejected.wait;
                        prop_assert!(n > count || rate.take(full_at, later, n).is_ok());
                    }
                }
            }
            for (i, (begin, _)) in taken.iter().enumerate() {
                let mut sum = 0;
                for (at, n) in &taken[i..] {
                    sum += n;
                    let allowed = count + (at - begin) / rate.interval + 1;
                    prop_assert!(sum <= allowed, "{sum} > {allowed}");
                }
            }
        }

        /// Several callers share a rate through delayed reports: over a long time the rate holds.
        #[test]
        fn sharing_by_late_reports_keeps_the_rate_in_the_long_run(
            gateways in 2_usize..5, lag in 1_usize..40,
        ) {
            let rate = Rate::new(100, 1_000).unwrap();
            let step = 1_000_000;
            let seconds = 20;
            let mut full_at = vec![0; gateways];
            let mut own = vec![0_u64; gateways];
            let mut others = vec![RemoteCountTracker::default(); gateways];
            let mut history: Vec<u64> = vec![0];
            for other in &mut others {
                other.on_report(0, 0);
            }
            for tick in 0..seconds * 1_000_usize {
                let now = SECOND + tick as u64 * step;
                for g in 0..gateways {
                    if let Ok(after) = rate.take(full_at[g], now, 1) {
                        full_at[g] = after;
                        own[g] += 1;
                    }
                }
                let whole = own.iter().sum::<u64>();
                history.push(whole);
                if tick % lag == 0 {
                    for g in 0..gateways {
                        let n = others[g].on_report(whole, own[g]);
                        full_at[g] = rate.charge(full_at[g], now, n);
                    }
                }
            }
            let whole = own.iter().sum::<u64>();
            let exact = 100 * seconds as u64;
            let burst = 100 * gateways as u64;
            prop_assert!(whole <= exact + burst, "{whole} of {exact}");
            prop_assert!(whole >= exact * 9 / 10, "{whole} of {exact}");
        }
    }
}
