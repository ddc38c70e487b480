//! Tracks the time between a runtime's response and its request for the next event.
//!
//! Most runtimes do nothing in this time, so the pool offers the sandbox as soon as it responds.
//! But some runtimes first write data back or clean up, which would delay the next invocation while
//! other sandboxes are idle. This module detects such runtimes.
//!
//! The module is pure. The caller holds the sandbox's lock around all calls.

/// The time after a response within which a runtime normally requests its next event. A runtime
/// that needs longer is assumed to be doing work of its own. The value is Hearth-specific. It
/// equals one period of the CPU quota, because the quota may throttle a small function for most of
/// a period.
const PROMPT_US: u64 = 100_000;

/// The state of a runtime between its response and its next request.
#[derive(Debug, Default)]
pub(super) struct FinishTracker {
    responded_us: u64,
    /// Whether the runtime was slow to request its next event after its previous response.
    is_slow: bool,
    /// The time at which the sandbox's task checks whether a waiting invocation must go to another
    /// sandbox.
    pub(super) check_us: Option<u64>,
}

impl FinishTracker {
    /// Returns the time from which the runtime counts as late in requesting its next event.
    fn late_us(&self) -> u64 {
        self.responded_us.saturating_add(PROMPT_US)
    }

    /// Records the runtime's response. Returns whether the runtime is expected to work for longer.
    pub(super) fn on_responded(&mut self, now_us: u64) -> bool {
        self.responded_us = now_us;
        self.is_slow
    }

    /// Records that the runtime requests its next event.
    pub(super) fn on_next(&mut self, now_us: u64) {
        self.is_slow = now_us >= self.late_us();
    }

    /// Records that an invocation waits for the runtime to request its next event. Returns true if
    /// the sandbox's task must be woken to schedule a check. An already scheduled check is reused,
    /// because on a busy sandbox invocations wait like this all the time.
    pub(super) fn on_waited_for(&mut self) -> bool {
        if self.check_us.is_some() {
            return false;
        }
        self.check_us = Some(self.late_us());
        true
    }

    /// Handles a deadline. Returns whether the waiting invocation, if there is one, must go to
    /// another sandbox.
    pub(super) fn on_alarm(&mut self, is_waited_for: bool, now_us: u64) -> bool {
        let is_due = self.check_us.take_if(|at_us| *at_us <= now_us).is_some();
        if !is_due || !is_waited_for {
            return false;
        }
        let late_us = self.late_us();
        if now_us < late_us {
            // The check was scheduled for an earlier invocation. The current one has not waited
            // long enough yet, so check again later.
            self.check_us = Some(late_us);
        }
        now_us >= late_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_that_took_long_is_expected_to_do_so_again_until_it_does_not() {
        let mut finishing = FinishTracker::default();
        assert!(!finishing.on_responded(10));
        finishing.on_next(10 + PROMPT_US - 1);
        assert!(!finishing.on_responded(1_000_000));
        finishing.on_next(1_000_000 + PROMPT_US);
        assert!(finishing.on_responded(2_000_000));
        finishing.on_next(2_000_001);
        assert!(!finishing.on_responded(3_000_000));
    }

    #[test]
    fn an_invocation_waits_briefly_and_the_task_is_notified_once() {
        let mut finishing = FinishTracker::default();
        finishing.on_responded(0);
        assert!(finishing.on_waited_for());
        finishing.on_responded(50);
        assert!(!finishing.on_waited_for(), "it looks anyway");
        assert!(!finishing.on_alarm(true, PROMPT_US - 1), "not yet");
        assert!(!finishing.on_alarm(true, PROMPT_US), "the second one");
        assert_eq!(finishing.check_us, Some(50 + PROMPT_US));
        assert!(finishing.on_alarm(true, 50 + PROMPT_US));
        assert!(finishing.on_waited_for());
        assert!(!finishing.on_alarm(false, u64::MAX), "it was served");
        assert_eq!(finishing.check_us, None);
    }
}
