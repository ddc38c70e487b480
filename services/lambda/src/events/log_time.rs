//! Estimates the time on the message log's clock from an event's lease. An event's age and due time
//! must be measured on that clock, because this gateway's wall clock may be wrong. For example,
//! with an error of one minute, an event with a short maximum age would expire before its first
//! attempt.

use hearth_core::ids::{MonotonicMs, UnixMs};
use hearth_core::messages::MessagePhase;

use super::LEASE;

/// The log's clock, as known from one lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogTime {
    /// The time at which the lease was granted, on the log's clock.
    leased: UnixMs,
    /// The time at which the event arrived, on this gateway's clock.
    came: MonotonicMs,
}

impl LogTime {
    /// Computes the log's time from an event that has just arrived with a lease of [`LEASE`].
    pub(super) fn from_lease(phase: &MessagePhase, now: MonotonicMs) -> Self {
        let lease_ms = u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX);
        let leased = match *phase {
            MessagePhase::Leased { until, .. } => UnixMs(until.0.saturating_sub(lease_ms)),
            // A leased event is never in these phases. If it were, their timestamps would serve
            // too, because they are on the log's clock.
            MessagePhase::Queued { due: at } | MessagePhase::Settled { at, .. } => at,
        };
        Self { leased, came: now }
    }

    /// Returns the time of the log's clock at `now`.
    pub(super) fn at(self, now: MonotonicMs) -> UnixMs {
        UnixMs(self.leased.0.saturating_add(now.since(self.came)))
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::NodeId;
    use hearth_core::messages::AttemptProgress;

    use super::*;
    use crate::events::retry::{RetryRules, before_attempt};

    /// The gateway's own wall clock has no effect.
    #[test]
    fn an_event_ages_by_the_clock_of_the_log() {
        let accepted = 1_000_000;
        let phase = MessagePhase::Leased {
            holder: NodeId(201),
            until: UnixMs(accepted + 500 + 30_000),
        };
        let time = LogTime::from_lease(&phase, MonotonicMs(7));
        assert_eq!(time.at(MonotonicMs(7)), UnixMs(accepted + 500));
        let progress = AttemptProgress::new(UnixMs(accepted));
        let rules = RetryRules {
            retries_max: 2,
            age_max_ms: 60_000,
            base_delay_ms: 60_000,
        };
        let is_tried = |now| before_attempt(&progress, &rules, time.at(MonotonicMs(now))).is_none();
        assert!(is_tried(7) && is_tried(59_506));
        assert!(!is_tried(59_507));
    }
}
