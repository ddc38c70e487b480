//! The IP addresses from which controllers and storage nodes call this controller. The firewall of
//! the cluster's database admits them. Nothing else knows these addresses: storage nodes do not
//! register, and a machine may connect from another address than the one at which it listens.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use hearth_node::net::{Caller, Peer};
use hearth_node::tls::NodeRole;
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;

/// The time for which a caller is remembered. Running nodes call every few seconds.
const RETENTION_MS: u64 = 300_000;
/// The maximum number of callers. Each needs a certificate of its own.
const CALLERS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug)]
struct LastCall {
    address: IpAddr,
    at_ms: u64,
}

/// The last call of each node, by its name. Clones share the list.
#[derive(Clone, Debug)]
pub(crate) struct RecentCallers {
    started_ms: u64,
    calls: Arc<Mutex<BTreeMap<String, LastCall>>>,
}

impl RecentCallers {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            started_ms: now_ms,
            calls: Arc::default(),
        }
    }

    /// Records a call, and returns the list if the caller is a controller.
    pub(super) fn on_call(&self, peer: &Peer, now_ms: u64) -> Option<pb::RecentCallers> {
        let Caller::Node(name) = &peer.caller else {
            return None;
        };
        if !matches!(name.role, NodeRole::Controller | NodeRole::Storage) {
            return None;
        }

        let (mut calls, key) = (self.calls.lock(), name.to_string());
        calls.retain(|_, call| now_ms < call.at_ms + RETENTION_MS);
        if calls.len() < CALLERS_MAX || calls.contains_key(&key) {
            let call = LastCall {
                address: peer.addr.ip().to_canonical(),
                at_ms: now_ms,
            };
            calls.insert(key, call);
        }

        let addresses = calls
            .iter()
            .map(|(name, call)| (name.clone(), call.address.to_string()));
        (name.role == NodeRole::Controller).then(|| pb::RecentCallers {
            addresses: addresses.collect(),
            is_complete: now_ms >= self.started_ms + RETENTION_MS,
        })
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::tls::NodeName;

    use super::*;

    #[test]
    fn controllers_learn_the_last_address_of_each_recent_controller_and_storage_node() {
        let callers = RecentCallers::new(0);
        let call = |role, id, addr: &str, now_ms| {
            let peer = Peer {
                addr: addr.parse().unwrap(),
                caller: Caller::Node(Arc::new(NodeName::new("c", role, id).unwrap())),
            };
            callers.on_call(&peer, now_ms)
        };
        assert_eq!(call(NodeRole::Worker, 32, "10.0.0.3:1", 0), None);
        assert_eq!(call(NodeRole::Storage, 24, "10.0.0.9:1", 0), None);
        call(NodeRole::Storage, 24, "[::ffff:10.0.0.2]:1", 1);

        let early = call(NodeRole::Controller, 11, "10.0.0.1:1", 2).unwrap();
        assert_eq!((early.addresses.len(), early.is_complete), (2, false));
        assert_eq!(early.addresses["hearth://c/storage/24"], "10.0.0.2");

        let late = call(NodeRole::Controller, 11, "10.0.0.1:1", RETENTION_MS + 1).unwrap();
        assert_eq!((late.addresses.len(), late.is_complete), (1, true));
    }
}
