//! The number of sandboxes that a function version should have, and the time for which idle ones
//! are kept. `queue` starts a sandbox for a waiting invocation; this module is about sandboxes
//! without one. Each worker decides for its own sandboxes.
//!
//! Three rules, each with its own file or function:
//!
//! - [`ConcurrencyWindows`]: the wanted number is the number that were recently busy at the same
//!   time (stable and panic windows, as in Knative's autoscaler and Dirigent). No policy evicts a
//!   wanted sandbox.
//! - [`ArrivalHistogram`]: further sandboxes are kept for as long as the pauses between the
//!   function's invocations make that worthwhile ("Serverless in the Wild", Shahrad et al., ATC
//!   2020).
//! - [`worth`]: when memory is short, the idle sandbox that saves the least is stopped first.

mod arrivals;
mod concurrency;

pub(crate) use arrivals::{ArrivalHistogram, KeepAlive};
pub(crate) use concurrency::ConcurrencyWindows;

/// The time horizon over which the probability of reusing an idle sandbox is estimated, in
/// milliseconds: five minutes. The value is Hearth-specific: memory that an eviction frees is
/// needed for about as long.
pub(crate) const HORIZON_MS: u64 = 300_000;

/// The idle time of a sandbox whose function has no regular pauses, when memory is scarce.
pub(crate) const USUAL_IDLE_MS: u64 = 600_000;
/// The least idle time while memory is ample. It is limited, because the sandboxes of a past burst
/// also hold disk space, IP addresses and connections to databases.
const AMPLE_IDLE_MS: u64 = 1_800_000;

/// How many idle sandboxes of one version a worker keeps, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RetentionPolicy {
    /// The number of idle sandboxes that are kept until they have been idle for `idle_limit_ms`.
    pub(crate) desired_idle: u32,
    /// The idle time after which sandboxes in excess of `desired_idle` are evicted, in
    /// milliseconds.
    pub(crate) idle_ms: u64,
    /// The time after which all idle sandboxes are evicted, milliseconds. The operator sets it.
    pub(crate) idle_limit_ms: u64,
}

impl RetentionPolicy {
    /// Extends the policy for a worker whose memory has no better use. One sandbox stays until the
    /// operator's limit.
    pub(crate) fn with_ample_memory(self) -> Self {
        Self {
            desired_idle: self.desired_idle.max(1),
            idle_ms: self.idle_ms.max(AMPLE_IDLE_MS).min(self.idle_limit_ms),
            ..self
        }
    }
}

/// Whether at least a quarter of a worker's memory is not charged.
pub(crate) fn is_memory_ample(charged_mib: u64, total_mib: u64) -> bool {
    charged_mib <= total_mib - total_mib / 4
}

/// Returns the retention policy for a version that should have `desired` sandboxes, of which `busy`
/// are in use.
pub(crate) fn keep(
    desired: u32,
    busy: u32,
    keep_alive: KeepAlive,
    idle_limit_ms: u64,
) -> RetentionPolicy {
    RetentionPolicy {
        desired_idle: desired.saturating_sub(busy),
        idle_ms: keep_alive.idle_ms.min(idle_limit_ms),
        idle_limit_ms,
    }
}

/// Whether a version without a sandbox should get one ahead of its next expected invocation.
/// `quiet_ms` is the time since the last invocation. The result is true from the prewarm time until
/// the prewarmed sandbox would be evicted again. The caller starts at most one sandbox per pause
/// between invocations.
pub(crate) fn prewarm_due(keep_alive: KeepAlive, quiet_ms: u64, idle_limit_ms: u64) -> bool {
    let end = keep_alive
        .prewarm_ms
        .saturating_add(keep_alive.idle_ms.min(idle_limit_ms));
    keep_alive.prewarm_ms > 0 && (keep_alive.prewarm_ms..end).contains(&quiet_ms)
}

/// Returns the expected cold start time that an idle sandbox saves, per MB of its memory. This is
/// the duration of a cold start (`cold_start_us`) times the probability of reuse
/// (`reuse_per_mille`, within [`HORIZON_MS`]). `beyond` says that more sandboxes are idle than
/// desired. In that case a long idle time lowers the result, because the most recently used
/// sandboxes are reused first.
pub(crate) fn worth(
    cold_start_us: u64,
    reuse_per_mille: u32,
    beyond: bool,
    idle_ms: u64,
    memory_mib: u64,
) -> u64 {
    let mut spared = cold_start_us.saturating_mul(u64::from(reuse_per_mille));
    if beyond {
        spared = spared.saturating_mul(HORIZON_MS) / HORIZON_MS.saturating_add(idle_ms);
    }
    spared / memory_mib.max(1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MINUTE: u64 = 60_000;

    #[test]
    fn the_operators_limit_is_the_upper_bound() {
        let long = KeepAlive {
            prewarm_ms: 0,
            idle_ms: 20 * MINUTE,
        };
        let keep = keep(5, 2, long, 10 * MINUTE);
        assert_eq!((keep.desired_idle, keep.idle_ms), (3, 10 * MINUTE));
    }

    #[test]
    fn warmed_only_while_an_invocation_is_expected() {
        let hourly = KeepAlive {
            prewarm_ms: 50 * MINUTE,
            idle_ms: 16 * MINUTE,
        };
        for (quiet, due) in [(0, false), (49, false), (50, true), (59, true), (60, false)] {
            let found = prewarm_due(hourly, quiet * MINUTE, 10 * MINUTE);
            assert_eq!(found, due, "after {quiet} minutes");
        }
        let always = KeepAlive {
            prewarm_ms: 0,
            ..hourly
        };
        assert!(!prewarm_due(always, 0, 10 * MINUTE));
    }

    proptest! {
        #[test]
        fn worth_grows_with_what_is_spared_and_falls_with_memory(
            cost in 1_000_u64..10_000_000, reuse in 1_u32..1_000, idle in 0_u64..1_000_000, memory in 128_u64..10_240,
        ) {
            let of = |cost, reuse, beyond, idle, memory| worth(cost, reuse, beyond, idle, memory);
            let it = of(cost, reuse, true, idle, memory);
            prop_assert!(of(cost * 2, reuse, true, idle, memory) >= it);
            prop_assert!(of(cost, reuse + 1, true, idle, memory) >= it);
            prop_assert!(of(cost, reuse, false, idle, memory) >= it);
            prop_assert!(of(cost, reuse, true, idle * 2, memory) <= it);
            prop_assert!(of(cost, reuse, true, idle, memory * 2) <= it);
        }
    }
}
