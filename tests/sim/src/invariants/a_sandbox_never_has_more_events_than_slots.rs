//! A sandbox runs at most one event in each of its slots.

use crate::ledger::Observations;

/// Checks an event that is about to enter a sandbox.
pub fn on_enter(seen: &mut Observations, sandbox: &str, slots: usize, at_ms: u64) {
    if seen
        .running
        .values()
        .filter(|r| r.sandbox == sandbox)
        .count()
        >= slots
    {
        seen.violate("a sandbox never has more events than slots", at_ms, sandbox);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::RunningEvent;

    #[test]
    fn two_events_at_a_time_are_a_violation() {
        let mut seen = Observations::default();
        let running = RunningEvent {
            filled: None,
            worker: "w".into(),
            sandbox: "w/1".into(),
            function: ("a".into(), "f".into()),
            since_ms: 0,
        };
        on_enter(&mut seen, "w/1", 1, 1);
        let number = seen.enter(running.clone());
        seen.leave(number);
        on_enter(&mut seen, "w/1", 1, 2);
        assert!(seen.broken.violations.is_empty());
        seen.enter(running);
        on_enter(&mut seen, "w/1", 2, 3);
        on_enter(&mut seen, "w/1", 1, 3);
        assert_eq!(seen.broken.violations.len(), 1);
    }
}
