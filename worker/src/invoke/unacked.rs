//! The invocations that were started and are not acknowledged yet. A response also tells the
//! gateway that its invocation was started. So only long invocations are acknowledged with a frame
//! of their own.

/// The started invocations that are not yet acknowledged to the gateway, in start order. Some may
/// have completed since, so callers pass a predicate that says which are still running.
#[derive(Debug, Default)]
pub(super) struct UnackedInvocations {
    /// The invocations started before the last check for long-running invocations.
    old: Vec<u64>,
    /// The invocations started since the last check for long-running invocations.
    young: Vec<u64>,
    is_watched: bool,
}

impl UnackedInvocations {
    /// Adds a started invocation. Returns true if the caller must start the periodic check for
    /// long-running invocations, because none is scheduled.
    pub(super) fn add(&mut self, id: u64) -> bool {
        self.young.push(id);
        !std::mem::replace(&mut self.is_watched, true)
    }

    /// Removes an invocation. Returns whether it was there.
    pub(super) fn take(&mut self, id: u64) -> bool {
        let before = self.old.len() + self.young.len();
        self.old.retain(|other| *other != id);
        self.young.retain(|other| *other != id);
        self.old.len() + self.young.len() < before
    }

    /// Removes and returns the invocations that were there at the last check and still run. No
    /// further check is necessary if no other invocation runs.
    pub(super) fn take_long_running(&mut self, is_running: impl Fn(&u64) -> bool) -> Vec<u64> {
        let mut lasting = std::mem::replace(&mut self.old, std::mem::take(&mut self.young));
        lasting.retain(&is_running);
        self.old.retain(is_running);
        self.is_watched = !self.old.is_empty();
        lasting
    }

    /// Removes and returns all running invocations.
    pub(super) fn take_all(&mut self, is_running: impl Fn(&u64) -> bool) -> Vec<u64> {
        let mut all = std::mem::take(&mut self.old);
        all.append(&mut self.young);
        all.retain(is_running);
        all
    }

    /// Whether another check for long-running invocations is necessary.
    pub(super) fn needs_check(&self) -> bool {
        self.is_watched
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_invocation_is_acknowledged_once_at_the_second_look() {
        let mut unacked = UnackedInvocations::default();
        assert!(unacked.add(1) && !unacked.add(2));
        assert!(unacked.take_long_running(|_| true).is_empty());
        assert!(unacked.needs_check() && !unacked.add(3));
        assert_eq!(unacked.take_long_running(|id| *id != 1), [2]);
        assert!(unacked.needs_check());
        assert!(unacked.take_long_running(|id| *id != 3).is_empty());
        assert!(!unacked.needs_check() && unacked.add(4));
    }

    #[test]
    fn a_removed_invocation_is_not_acknowledged_again() {
        let mut unacked = UnackedInvocations::default();
        unacked.add(1);
        unacked.take_long_running(|_| true);
        unacked.add(2);
        unacked.add(3);
        assert!(unacked.take(1) && !unacked.take(1));
        assert_eq!(unacked.take_all(|id| *id != 2), [3]);
        assert!(unacked.take_all(|_| true).is_empty());
    }
}
