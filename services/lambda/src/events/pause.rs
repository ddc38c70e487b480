//! A pause during which a dispatcher leaves a function's events to other dispatchers. It starts
//! when an event could not run and none of the function's events is running at this dispatcher.
//! That usually means that other dispatchers hold all of the function's concurrency. Leasing more
//! events would only send them back to the log with a backoff of seconds to minutes, and keep them
//! from the dispatchers that can run them.

use hearth_core::ids::MonotonicMs;

/// Minimum and maximum pause, in milliseconds. The minimum is short, for a function that was only
/// briefly busy. The maximum is short enough to take over if the other dispatchers fail.
const MIN_MS: u64 = 10;
const MAX_MS: u64 = 5_000;

/// The pause state of one function.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DispatchPause {
    /// End of the pause. `None`: not paused.
    until: Option<MonotonicMs>,
    /// The length of the last pause, in milliseconds. It is halved for each event that has run
    /// since.
    ms: u64,
}

impl DispatchPause {
    /// Starts a pause, because an event could not run and no other event of the function is
    /// running. Failures of events that were leased together start only one pause.
    pub(super) fn begin(&mut self, now: MonotonicMs) {
        if self.until.is_none() {
            self.ms = (self.ms * 2).clamp(MIN_MS, MAX_MS);
            self.until = Some(now.plus(self.ms));
        }
    }

    /// Shortens the next pause, since an event has run.
    pub(super) fn shorten(&mut self) {
        self.ms /= 2;
    }

    /// Ends the pause if it has expired.
    pub(super) fn end(&mut self, now: MonotonicMs) {
        self.until = self.until.filter(|until| now < *until);
    }

    /// Whether leasing is paused.
    pub(super) fn is_on(self) -> bool {
        self.until.is_some()
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::events::FunctionKey;

    use super::*;
    use crate::events::adaptive_limit::{AdaptiveLimits, FreeCapacity};
    use crate::events::retry::AttemptOutcome::{self, Succeeded, Throttled};

    fn key() -> FunctionKey {
        FunctionKey {
            account: "123456789012".parse().unwrap(),
            function: "f".parse().unwrap(),
        }
    }

    /// Leases an event that ends with `end`, unless leasing is paused. Returns whether it was
    /// leased.
    fn is_tried(limits: &mut AdaptiveLimits, end: AttemptOutcome, at_ms: u64) -> bool {
        let (function, now) = (key(), MonotonicMs(at_ms));
        limits.sweep(now);
        if limits
            .saturated_functions(FreeCapacity::Ample, 9)
            .contains(&function)
        {
            return false;
        }
        limits.arrive(&function, now);
        assert!(limits.begin(&function, now));
        limits.end(&function, Some(end), now);
        true
    }

    #[test]
    fn events_that_cannot_run_here_are_left_to_others_until_they_can() {
        let mut limits = AdaptiveLimits::default();
        let tried: Vec<u64> = (0..5_000)
            .step_by(10)
            .filter(|at_ms| is_tried(&mut limits, Throttled, *at_ms))
            .collect();
        assert_eq!(tried, [0, 10, 30, 70, 150, 310, 630, 1_270, 2_550]);
        assert!(is_tried(&mut limits, Throttled, 5_110));
        assert!(
            !is_tried(&mut limits, Succeeded, 10_109),
            "no longer than so"
        );
        // Simulate that the other dispatchers have failed: the function now has capacity for every
        // event.
        assert!((10_110..10_120).all(|at_ms| is_tried(&mut limits, Succeeded, at_ms)));
        assert!(is_tried(&mut limits, Throttled, 10_120));
        assert!(!is_tried(&mut limits, Throttled, 10_129));
        assert!(is_tried(&mut limits, Throttled, 10_130));
    }

    #[test]
    fn a_function_that_has_its_share_here_is_not_left_to_others() {
        let (mut limits, f, now) = (AdaptiveLimits::default(), key(), MonotonicMs(0));
        for _ in 0..2 {
            limits.arrive(&f, now);
            assert!(limits.begin(&f, now));
        }
        limits.end(&f, Some(Throttled), now);
        assert!(
            limits
                .saturated_functions(FreeCapacity::Ample, 9)
                .is_empty(),
            "one runs"
        );
    }
}
