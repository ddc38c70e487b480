//! Estimates how long an idle sandbox is worth its memory, from the earlier pauses between the
//! function's invocations.

use hearth_core::ids::MonotonicMs;

/// Width of a bucket of the histogram: a minute.
const BUCKET_MS: u64 = 60_000;
/// Number of buckets: four hours. Longer pauses are counted as out of bounds.
const BUCKETS: usize = 240;
/// The percentile of the pauses between invocations at which a sandbox is prewarmed. This share of
/// pauses may end before the sandbox exists.
const HEAD_PERCENT: u64 = 5;
/// The percentile of the pauses between invocations up to which an idle sandbox is kept.
const TAIL_PERCENT: u64 = 99;
/// The safety margin by which the prewarm time is made earlier and the keep-alive time later, in
/// per cent.
const MARGIN_PERCENT: u64 = 10;
/// The number of pauses that a histogram needs for a recommendation. The value is Hearth-specific.
const SAMPLES_MIN: u64 = 10;
/// The number of pauses beyond which counts are halved, so that the histogram soon follows a
/// function that changes its behaviour. The value is Hearth-specific.
const SAMPLES_MAX: u64 = 4_096;

/// The recommended times for prewarming and keeping an idle sandbox, derived from the earlier
/// pauses between invocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeepAlive {
    /// The time after the last invocation at which a sandbox should be prewarmed, in milliseconds.
    /// 0 means that a sandbox is needed at all times.
    pub(crate) prewarm_ms: u64,
    /// The time for which an idle sandbox is kept, from its last use or from its warming.
    /// Milliseconds.
    pub(crate) idle_ms: u64,
}

/// The pauses between the invocations of one function version on one worker. The size is constant:
/// about 1 KB.
#[derive(Clone, Debug)]
pub(crate) struct ArrivalHistogram {
    last: Option<MonotonicMs>,
    buckets: Box<[u32; BUCKETS]>,
    /// The number of pauses in the buckets. `out_of_bounds` is the number of longer ones.
    counted: u64,
    out_of_bounds: u64,
    /// The sum of the squared bucket counts, for computing the coefficient of variation.
    squares: u64,
}

impl Default for ArrivalHistogram {
    fn default() -> Self {
        Self {
            last: None,
            buckets: Box::new([0; BUCKETS]),
            counted: 0,
            out_of_bounds: 0,
            squares: 0,
        }
    }
}

impl ArrivalHistogram {
    /// Records that an invocation arrived.
    pub(crate) fn on_arrival(&mut self, now: MonotonicMs) {
        let Some(last) = self.last.replace(now) else {
            return;
        };
        match bucket(now.since(last)) {
            Some(index) => {
                let count = &mut self.buckets[index];
                self.squares += 2 * u64::from(*count) + 1;
                *count += 1;
                self.counted += 1;
            }
            None => self.out_of_bounds += 1,
        }
        if self.counted + self.out_of_bounds > SAMPLES_MAX {
            self.halve();
        }
    }

    fn halve(&mut self) {
        (self.counted, self.squares) = (0, 0);
        for count in self.buckets.iter_mut() {
            *count /= 2;
            self.counted += u64::from(*count);
            self.squares += u64::from(*count) * u64::from(*count);
        }
        self.out_of_bounds /= 2;
    }

    /// Returns the time since the last invocation; `None` before the first one.
    pub(crate) fn quiet_ms(&self, now: MonotonicMs) -> Option<u64> {
        self.last.map(|last| now.since(last))
    }

    /// Whether the histogram is reliable enough for predictions. That requires enough pauses, most
    /// of them within bounds, and a coefficient of variation of the bucket counts of at least 2, as
    /// in the paper "Serverless in the Wild". For a flat histogram the coefficient is 0.
    fn is_representative(&self) -> bool {
        // The coefficient of variation is at least 2 exactly if `n * sum of squares / sum^2 - 1 >=
        // 4`.
        let n = BUCKETS as u64;
        self.counted >= SAMPLES_MIN
            && self.out_of_bounds <= self.counted
            && n.saturating_mul(self.squares) >= 5 * self.counted.saturating_mul(self.counted)
    }

    /// Returns the bucket at this percentile of all pauses.
    fn percentile(&self, percent: u64) -> usize {
        let target = (self.counted * percent).div_ceil(100).max(1);
        let mut sum = 0;
        for (index, count) in self.buckets.iter().enumerate() {
            sum += u64::from(*count);
            if sum >= target {
                return index;
            }
        }
        BUCKETS - 1
    }

    /// Returns the recommendation for idle sandboxes. It uses `fixed_ms` when the histogram has no
    /// clear shape.
    pub(crate) fn keep_alive(&self, fixed_ms: u64) -> KeepAlive {
        if !self.is_representative() {
            return KeepAlive {
                prewarm_ms: 0,
                idle_ms: fixed_ms,
            };
        }
        let (head, tail) = (self.percentile(HEAD_PERCENT), self.percentile(TAIL_PERCENT));
        let edge = |index: usize| index as u64 * BUCKET_MS;
        let end = edge(tail + 1) * (100 + MARGIN_PERCENT) / 100;
        let begin = edge(head) * (100 - MARGIN_PERCENT) / 100;
        KeepAlive {
            // Prewarming is used only if the pauses are longer than one bucket. Otherwise a sandbox
            // would be stopped just before another is started.
            prewarm_ms: if begin > BUCKET_MS { begin } else { 0 },
            idle_ms: if begin > BUCKET_MS { end - begin } else { end },
        }
    }

    /// Returns the time for which a sandbox is kept after its last use. Normally that is the upper
    /// end of the pause distribution. If the next invocation is far away and a new sandbox will be
    /// prewarmed for it, the time is only one histogram bucket (a minute).
    pub(crate) fn after_use_ms(&self, keep_alive: KeepAlive) -> u64 {
        if keep_alive.prewarm_ms > 0 {
            BUCKET_MS
        } else {
            keep_alive.idle_ms
        }
    }

    /// Returns the probability that an invocation arrives within `within_ms`, when none has arrived
    /// for `quiet_ms`; per mille.
    pub(crate) fn reuse_per_mille(&self, quiet_ms: u64, within_ms: u64) -> u32 {
        let per_mille = |part: u64, of: u64| {
            u32::try_from((part * 1_000).checked_div(of).unwrap_or(0).min(1_000))
                .expect("at most a thousand")
        };
        // The fallback estimate if the histogram is not reliable: the more recent the last
        // invocation, the more likely is another one.
        let recency = per_mille(within_ms, within_ms.saturating_add(quiet_ms));
        if !self.is_representative() {
            return recency;
        }
        let Some(first) = bucket(quiet_ms) else {
            return per_mille(0, 1);
        };
        let last = bucket(quiet_ms.saturating_add(within_ms)).unwrap_or(BUCKETS - 1);
        let sum = |range: &[u32]| range.iter().map(|c| u64::from(*c)).sum::<u64>();
        let longer = sum(&self.buckets[first..]) + self.out_of_bounds;
        per_mille(sum(&self.buckets[first..=last]), longer)
    }
}

fn bucket(pause_ms: u64) -> Option<usize> {
    let index = usize::try_from(pause_ms / BUCKET_MS).ok()?;
    (index < BUCKETS).then_some(index)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MINUTE: u64 = BUCKET_MS;
    const FIXED: u64 = 10 * MINUTE;

    fn after(pauses: impl IntoIterator<Item = u64>) -> ArrivalHistogram {
        let mut arrivals = ArrivalHistogram::default();
        let mut now = 5_000;
        arrivals.on_arrival(MonotonicMs(now));
        for pause in pauses {
            now += pause;
            arrivals.on_arrival(MonotonicMs(now));
        }
        arrivals
    }

    #[test]
    fn a_busy_function_is_kept_for_a_minute_or_so() {
        let arrivals = after(std::iter::repeat_n(100, 1_000));
        let keep_alive = arrivals.keep_alive(FIXED);
        assert_eq!(keep_alive.prewarm_ms, 0);
        assert_eq!(keep_alive.idle_ms, 66_000);
        assert_eq!(arrivals.after_use_ms(keep_alive), 66_000);
        assert_eq!(arrivals.reuse_per_mille(0, 1), 1_000);
        assert_eq!(arrivals.reuse_per_mille(10 * MINUTE, MINUTE), 0);
    }

    #[test]
    fn an_hourly_function_is_stopped_and_warmed_in_time() {
        let arrivals = after(std::iter::repeat_n(60 * MINUTE, 20));
        let keep_alive = arrivals.keep_alive(FIXED);
        assert_eq!(keep_alive.prewarm_ms, 54 * MINUTE);
        assert!(keep_alive.prewarm_ms + keep_alive.idle_ms > 61 * MINUTE);
        assert_eq!(arrivals.after_use_ms(keep_alive), MINUTE);
        assert_eq!(arrivals.reuse_per_mille(MINUTE, 5 * MINUTE), 0);
        assert_eq!(arrivals.reuse_per_mille(58 * MINUTE, 5 * MINUTE), 1_000);
    }

    #[test]
    fn arrivals_without_a_pattern_give_the_fixed_keep_alive_time() {
        let fixed = KeepAlive {
            prewarm_ms: 0,
            idle_ms: FIXED,
        };
        let few = after(std::iter::repeat_n(MINUTE, 5));
        assert_eq!(few.keep_alive(FIXED), fixed);
        let flat = after((0..BUCKETS as u64).map(|n| n * MINUTE));
        assert_eq!(flat.keep_alive(FIXED), fixed);
        let rare = after(std::iter::repeat_n(10 * 60 * MINUTE, 30));
        assert_eq!(rare.keep_alive(FIXED), fixed);
        assert_eq!(rare.reuse_per_mille(0, MINUTE), 1_000);
        assert_eq!(rare.reuse_per_mille(MINUTE, MINUTE), 500);
    }

    #[test]
    fn new_ways_are_believed_after_some_thousand_invocations() {
        let old = std::iter::repeat_n(30 * MINUTE, 4_000);
        let new = std::iter::repeat_n(1_000, 60_000);
        let arrivals = after(old.chain(new));
        assert!(arrivals.keep_alive(FIXED).idle_ms <= 2 * MINUTE);
    }

    proptest! {
        /// When the histogram has a clear shape, a sandbox that follows the recommendation covers
        /// nearly all the pauses that it was derived from.
        #[test]
        fn advice_covers_the_pauses_it_was_learned_from(
            pauses in prop::collection::vec(0_u64..300 * MINUTE, 12..400),
        ) {
            let arrivals = after(pauses.iter().copied());
            prop_assert_eq!(
                arrivals.counted + arrivals.out_of_bounds, pauses.len() as u64
            );
            let squares: u64 = arrivals.buckets.iter().map(|c| u64::from(*c) * u64::from(*c)).sum();
            prop_assert_eq!(arrivals.squares, squares);
            if arrivals.is_representative() {
                let advice = arrivals.keep_alive(FIXED);
                let end = advice.prewarm_ms + advice.idle_ms;
                let within = pauses.iter().filter(|p| **p < BUCKETS as u64 * MINUTE);
                let (mut all, mut served) = (0, 0);
                for pause in within {
                    all += 1;
                    served += u64::from((advice.prewarm_ms..end).contains(pause));
                }
                prop_assert!(served * 100 >= all * (TAIL_PERCENT - HEAD_PERCENT) - 100, "{served} of {all}");
            }
            for quiet in [0, MINUTE, 100 * MINUTE, 1_000 * MINUTE] {
                let near = arrivals.reuse_per_mille(quiet, MINUTE);
                let far = arrivals.reuse_per_mille(quiet, 50 * MINUTE);
                prop_assert!(near <= far && far <= 1_000);
            }
        }
    }
}
