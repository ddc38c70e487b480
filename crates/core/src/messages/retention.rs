//! Retention of settled messages: as configured, or shorter if the log is nearly full.

use super::capacity::Limits;
use super::group::MessageTotals;

/// The maximum number of settled messages retained, since each is in every snapshot.
const SETTLED_MAX: usize = 20_000;

/// How long settled messages are retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SettledRetention {
    /// Retention of successful messages, in milliseconds. During it, the log recognizes their ids
    /// as duplicates.
    pub done_ms: u64,
    /// Retention of failed messages, in milliseconds. During it, they can be redriven.
    pub failed_ms: u64,
}

impl SettledRetention {
    /// Returns the retention given the total usage of all groups. Successes are evicted first, then
    /// failures, before new messages are rejected.
    #[must_use]
    pub fn for_usage(self, totals: &MessageTotals, limits: Limits) -> Self {
        // The queues of one account may use half.
        let forget_done = totals.bytes > limits.bytes / 8 * 5 || totals.done > SETTLED_MAX;
        // While a quarter is free, no account's messages are rejected for lack of space. Successes
        // may stay: there are always some wherever messages are being processed.
        let forget_failed = totals.bytes > limits.bytes / 4 * 3 || totals.failed > SETTLED_MAX;
        let unless = |forget, keep: u64| if forget { 0 } else { keep };
        Self {
            done_ms: unless(forget_done, self.done_ms),
            failed_ms: unless(forget_failed, self.failed_ms),
        }
    }
}

impl MessageTotals {
    /// Whether the log is half empty. Messages that only operators need are not retained beyond
    /// that, so they do not evict failed events.
    pub fn is_half_empty(&self, limits: Limits) -> bool {
        self.bytes <= limits.bytes / 2 && self.failed <= SETTLED_MAX / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successes_go_first_and_failures_before_messages_are_rejected() {
        let limits = Limits::default();
        let (done_ms, failed_ms) = (600_000, 86_400_000);
        let keep = SettledRetention { done_ms, failed_ms };
        let (much, max) = (limits.bytes / 8 * 5, SETTLED_MAX);
        let three_quarters = limits.bytes / 4 * 3;
        let table = [
            ((much, max, max), (done_ms, failed_ms)),
            ((much + 1, 1, 5), (0, failed_ms)),
            ((three_quarters, 0, 5), (0, failed_ms)),
            ((three_quarters + 1, 1, 5), (0, 0)),
            ((0, max + 1, 5), (0, failed_ms)),
            ((0, 5, max + 1), (done_ms, 0)),
        ];
        for ((bytes, done, failed), (done_ms, failed_ms)) in table {
            let totals = MessageTotals {
                bytes,
                done,
                failed,
                ..MessageTotals::default()
            };
            let expected = SettledRetention { done_ms, failed_ms };
            assert_eq!(keep.for_usage(&totals, limits), expected, "{totals:?}");
            let expected = bytes == 0 && failed < SETTLED_MAX;
            assert_eq!(totals.is_half_empty(limits), expected, "{totals:?}");
        }
    }
}
