//! Detects controllers that no longer receive the Raft log because they are partitioned from the
//! others or were removed while running. Clients can still reach them, but their state is stale.
//! They report this to gateways and workers, which then switch to another controller.

use crate::ids::MonotonicMs;

/// How long a controller may lag behind the Raft log before it reports that it is behind, in
/// milliseconds. It is longer than a leader election.
const BEHIND_AFTER_MS: u64 = 5_000;

/// The minimum time between two switches away from a controller that is behind, in milliseconds.
/// Switches are rate-limited because without a Raft majority all controllers are behind, and after
/// each switch the new controller sends the gateway the whole catalog.
const LEAVE_EVERY_MS: u64 = 30_000;

/// Whether a controller is behind. `caught_up_at` is the last time when the controller had the
/// whole log.
pub fn is_behind(caught_up_at: MonotonicMs, now: MonotonicMs) -> bool {
    now.since(caught_up_at) > BEHIND_AFTER_MS
}

/// The time when a gateway or worker last switched away from a controller that was behind.
#[derive(Debug, Default)]
pub struct ControllerFailover(Option<MonotonicMs>);

impl ControllerFailover {
    /// Whether a gateway or worker should switch to the next controller now. `is_behind` is the
    /// current controller's report about itself.
    pub fn is_due(&mut self, is_behind: bool, now: MonotonicMs) -> bool {
        let was_long_ago = self.0.is_none_or(|left| now.since(left) >= LEAVE_EVERY_MS);
        let is_due = is_behind && was_long_ago;
        if is_due {
            self.0 = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_is_behind_when_it_has_not_caught_up_for_a_while() {
        let at = |now| is_behind(MonotonicMs(1_000), MonotonicMs(now));
        assert!(!at(1_000 + BEHIND_AFTER_MS));
        assert!(at(1_001 + BEHIND_AFTER_MS));
    }

    #[test]
    fn where_all_controllers_are_behind_they_are_left_now_and_then_only() {
        let mut leaving = ControllerFailover::default();
        let mut at = |is_behind, now| leaving.is_due(is_behind, MonotonicMs(now));
        assert!(!at(false, 1_000));
        assert!(at(true, 2_000));
        assert!(!at(true, 2_001), "the next one is behind as well");
        assert!(!at(false, 2_000 + LEAVE_EVERY_MS));
        assert!(at(true, 2_000 + LEAVE_EVERY_MS));
        assert!(!at(true, 2_001 + LEAVE_EVERY_MS));
    }
}
