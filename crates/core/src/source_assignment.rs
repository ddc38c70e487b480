//! Assigns each event source mapping to one of the gateways that poll for work, so that a mapping's
//! limits hold across the cluster and an idle queue is polled only once. Assignment uses highest
//! random weight hashing (Thaler and Ravishankar, 1998), so that few mappings move when a gateway
//! joins or leaves.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use crate::ids::{MonotonicMs, NodeId};

/// Time without a request after which a gateway counts as absent, milliseconds. Gateways poll twice
/// a second, so others take over a failed gateway's mappings within three seconds.
const SILENT_MS: u64 = 2_000;
/// The cap on how much the time between two consecutive polls adds to each gateway's silence, in
/// milliseconds. A longer gap can mean that the leader itself was paused, which must not make all
/// gateways look absent.
const GAP_MS: u64 = 1_000;
/// How long a new leader waits for all gateways to poll.
const SETTLE_MS: u64 = 2_500;

/// The gateways that have polled the Raft leader for event source mappings in its current term.
#[derive(Clone, Debug, Default)]
pub struct GatewayRoster {
    term: u64,
    since: MonotonicMs,
    /// The time of the most recent poll by any gateway.
    last: MonotonicMs,
    /// The time since the last request of each gateway, milliseconds.
    silence_ms: BTreeMap<NodeId, u64>,
}

impl GatewayRoster {
    /// Records that a gateway polled or is leaving. Returns whether all gateways have had time to
    /// poll.
    pub fn record_poll(
        &mut self,
        term: u64,
        gateway: NodeId,
        leaves: bool,
        now: MonotonicMs,
    ) -> bool {
        if self.term != term {
            *self = Self {
                term,
                since: now,
                last: now,
                silence_ms: BTreeMap::new(),
            };
        }
        let passed_ms = now.since(self.last).min(GAP_MS);
        self.last = now;
        self.silence_ms.retain(|_, silence_ms| {
            *silence_ms += passed_ms;
            *silence_ms < SILENT_MS
        });
        if leaves {
            self.silence_ms.remove(&gateway);
        } else {
            self.silence_ms.insert(gateway, 0);
        }
        now.since(self.since) >= SETTLE_MS
    }

    /// The gateways, by id.
    pub fn all(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.silence_ms.keys().copied()
    }
}

/// Returns the gateway that is assigned to poll an event source mapping.
pub fn reader(gateways: &[NodeId], mapping: &str) -> Option<NodeId> {
    let weight = |gateway: &&NodeId| {
        let mut hasher = DefaultHasher::new();
        (mapping, gateway.0).hash(&mut hasher);
        hasher.finish()
    };
    gateways.iter().max_by_key(weight).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(gateways: &GatewayRoster) -> Vec<NodeId> {
        let all: Vec<NodeId> = gateways.all().collect();
        let names = (0..300).map(|n| format!("mapping-{n}"));
        names.filter_map(|name| reader(&all, &name)).collect()
    }

    #[test]
    fn each_gateway_has_its_share_and_little_moves_when_one_goes() {
        let mut gateways = GatewayRoster::default();
        for id in 1..=3 {
            assert!(!gateways.record_poll(7, NodeId(id), false, MonotonicMs(10)));
        }
        let before = shares(&gateways);
        for id in 1..=3 {
            let share = before.iter().filter(|reader| reader.0 == id).count();
            assert!((60..140).contains(&share), "{share}");
        }
        assert!(gateways.record_poll(7, NodeId(3), true, MonotonicMs(2_600)));
        for (before, after) in before.iter().zip(shares(&gateways)) {
            assert!(after.0 != 3 && (before.0 == 3 || *before == after));
        }
    }

    #[test]
    fn the_mappings_of_a_lost_gateway_move_within_three_seconds() {
        let mut gateways = GatewayRoster::default();
        gateways.record_poll(1, NodeId(2), false, MonotonicMs(0));
        let is_alone = |now: &u64| {
            gateways.record_poll(1, NodeId(1), false, MonotonicMs(*now));
            gateways.all().eq([NodeId(1)])
        };
        let found = (400..10_000).step_by(500).find(is_alone);
        assert_eq!(found, Some(2_400));
    }

    #[test]
    fn no_gateway_is_absent_after_a_pause_of_the_leader_and_a_new_leader_waits() {
        let mut gateways = GatewayRoster::default();
        for id in 1..=2 {
            assert!(!gateways.record_poll(1, NodeId(id), false, MonotonicMs(0)));
        }
        assert!(gateways.record_poll(1, NodeId(1), false, MonotonicMs(60_000)));
        assert!(gateways.all().eq([NodeId(1), NodeId(2)]));
        assert!(!gateways.record_poll(2, NodeId(2), false, MonotonicMs(60_000)));
        assert!(gateways.all().eq([NodeId(2)]));
    }
}
