//! The worker and permit state that one gateway already knows, tracked so that reports do not
//! repeat it. The reported state of sandboxes is in [`super::reported`].

use std::collections::HashMap;

use hearth_core::ids::PoolKey;
use hearth_proto::internal::v1 as pb;

/// The state of this worker and its permit pools, as one gateway knows it.
///
/// The view is reset before a complete load report, so that everything counts as changed. It is
/// also reset when an invocation is rejected and when the gateway requests sandboxes, because the
/// gateway then updates its own records in ways that this module does not track.
#[derive(Debug, Default)]
pub(super) struct GatewayView {
    /// The last load report sent to the gateway, without its lists of versions and pools.
    head: Option<pb::Load>,
    pools: HashMap<PoolKey, PoolView>,
}

#[derive(Debug, Default)]
struct PoolView {
    /// The number of this gateway's invocations that were started with permits of the pool.
    own: u64,
    /// The idle state in the last report. `None` if the pool was in use then, or was not in a
    /// report yet.
    reported: Option<IdlePoolState>,
}

/// The state of a permit pool that has permits, none of which is in use.
///
/// This state need not be reported twice, because a gateway that received it returns to it by
/// itself once its own invocations have completed. Any other state must be reported again, because
/// its report did not include the invocations that were in transit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IdlePoolState {
    ceiling: u32,
    /// The number of invocations admitted for other gateways. Each gateway counts its own
    /// invocations by itself.
    others: u64,
}

impl GatewayView {
    /// Records that an invocation of this gateway was started. Its permit is still in use.
    pub(super) fn on_started(&mut self, key: &PoolKey) {
        if let Some(pool) = self.pools.get_mut(key) {
            pool.own += 1;
        } else {
            let pool = PoolView {
                own: 1,
                reported: None,
            };
            self.pools.insert(key.clone(), pool);
        }
    }

    /// Whether a new report, without its versions and pools, contains changes. This is always true
    /// for a complete report. Records the report as known.
    pub(super) fn is_changed(&mut self, head: &pb::Load) -> bool {
        if self.head.as_ref() == Some(head) {
            return false;
        }
        self.head = Some(pb::Load {
            complete: false,
            ..head.clone()
        });
        true
    }

    /// Whether the state of a pool in the new report contains changes. Records the state as known.
    pub(super) fn is_pool_new(&mut self, key: &PoolKey, report: &pb::PoolUse) -> bool {
        let pool = self.pools.entry(key.clone()).or_default();
        let at_rest = IdlePoolState {
            ceiling: report.ceiling,
            // The subtraction wraps, because a recreated pool counts its admitted invocations from
            // zero again.
            others: report.admitted.wrapping_sub(pool.own),
        };
        let now = (report.in_flight == 0 && report.ceiling > 0).then_some(at_rest);
        let is_known = now.is_some() && now == pool.reported;
        pool.reported = now;
        !is_known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> PoolKey {
        PoolKey::unreserved(&"000000000000".parse().unwrap())
    }

    fn report(ceiling: u32, in_flight: u32, admitted: u64) -> pb::PoolUse {
        pb::PoolUse {
            ceiling,
            in_flight,
            admitted,
            ..pb::PoolUse::default()
        }
    }

    #[test]
    fn an_idle_pool_is_reported_again_only_after_use_by_others() {
        let (mut known, key) = (GatewayView::default(), key());
        assert!(known.is_pool_new(&key, &report(5, 0, 7)));
        known.on_started(&key);
        assert!(!known.is_pool_new(&key, &report(5, 0, 8)), "its own");
        assert!(known.is_pool_new(&key, &report(5, 0, 9)), "another's");
        assert!(known.is_pool_new(&key, &report(6, 0, 9)));
        assert!(!known.is_pool_new(&key, &report(6, 0, 9)));
    }

    #[test]
    fn a_pool_in_use_or_without_permits_is_always_reported() {
        let (mut known, key) = (GatewayView::default(), key());
        for (ceiling, in_flight) in [
            (2, 0),
            (2, 1),
            (2, 1),
            (2, 2),
            (2, 2),
            (2, 0),
            (0, 0),
            (0, 0),
        ] {
            let report = report(ceiling, in_flight, 0);
            assert!(known.is_pool_new(&key, &report), "{report:?}");
        }
    }

    #[test]
    fn a_complete_report_is_a_change_and_the_same_after_it_is_not() {
        let mut known = GatewayView::default();
        let head = |free_memory_mib, complete| pb::Load {
            free_memory_mib,
            complete,
            ..pb::Load::default()
        };
        assert!(known.is_changed(&head(9, true)) && known.is_changed(&head(9, true)));
        assert!(!known.is_changed(&head(9, false)));
        assert!(known.is_changed(&head(8, false)));
    }
}
