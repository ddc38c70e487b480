//! The order in which a gateway tries controllers, and the time after which it tries another one as
//! well. A controller that was stopped or partitioned sends no response and no error. So the next
//! one is tried after a moment, and the unresponsive one is tried last from then on.

use hearth_core::ids::MonotonicMs;

/// The time without a response after which the next controller is tried as well, milliseconds. It
/// is several times the length of a commit on a slow disk.
pub(crate) const HEDGE_AFTER_MS: u64 = 300;

/// The maximum number of controllers queried at a time, so that slow ones are not flooded.
pub(crate) const CONCURRENT_MAX: usize = 3;

/// The time for which an unresponsive controller is tried last, milliseconds.
const AVOIDED_MS: u64 = 5_000;

/// The known state of one controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ControllerStatus {
    /// The time when the controller failed to respond. `None` if it has responded since.
    pub(crate) failed_at: Option<MonotonicMs>,
}

/// Returns the order in which controllers are tried. The preferred one is first; those that
/// recently failed to respond are last.
pub(crate) fn order(known: &[ControllerStatus], preferred: usize, now: MonotonicMs) -> Vec<usize> {
    let count = known.len();
    let mut order: Vec<usize> = (0..count).map(|turn| (preferred + turn) % count).collect();
    order.sort_by_key(|index| {
        known[*index]
            .failed_at
            .is_some_and(|at| now.since(at) < AVOIDED_MS)
    });
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_ones_are_asked_last_for_a_while() {
        let failed = |at| ControllerStatus {
            failed_at: Some(MonotonicMs(at)),
        };
        let known = [
            ControllerStatus::default(),
            failed(1_000),
            ControllerStatus::default(),
        ];
        let at = |now| order(&known, 1, MonotonicMs(now));
        assert_eq!(at(1_001), [2, 0, 1]);
        assert_eq!(at(1_000 + AVOIDED_MS), [1, 2, 0]);
        assert_eq!(order(&[failed(5), failed(5)], 1, MonotonicMs(6)), [1, 0]);
        assert_eq!(order(&[], 0, MonotonicMs(0)), [0_usize; 0]);
    }
}
