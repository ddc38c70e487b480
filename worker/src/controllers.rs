//! The controllers that this worker knows from its options and from the catalog, with a channel to
//! each. [`crate::session`] finds the leader among them.

use std::sync::Arc;

use hearth_core::bounded::cache::Cache;
use hearth_node::NodeEnv;
use hearth_node::grpc::{ChannelError, ChannelOptions, ClusterChannel, ClusterIdentity, channel};
use parking_lot::Mutex;

/// The maximum number of cached channels. Their addresses come from the options and from leader
/// hints.
const CHANNELS_MAX: usize = 64;

/// The maximum number of controllers learned from the catalog. A cluster has at most five, plus
/// some learners.
const LEARNED_MAX: usize = 16;

/// A cloneable handle to the known controllers.
#[derive(Debug, Clone)]
pub(crate) struct Controllers {
    addrs: Arc<Vec<String>>,
    /// The controller addresses learned from the catalog, in addition to those configured in the
    /// options.
    learned: Arc<Mutex<Vec<String>>>,
    node_env: NodeEnv,
    options: ChannelOptions,
    identity: ClusterIdentity,
    channels: Arc<Cache<String, ClusterChannel, CHANNELS_MAX>>,
}

impl Controllers {
    pub(crate) fn new(
        addrs: Vec<String>,
        node_env: NodeEnv,
        options: ChannelOptions,
        identity: ClusterIdentity,
    ) -> Self {
        Self {
            addrs: Arc::new(addrs),
            learned: Arc::default(),
            node_env,
            options,
            identity,
            channels: Arc::default(),
        }
    }

    /// Replaces the learned addresses with those from the catalog. The configured addresses always
    /// stay.
    pub(crate) fn learn(&self, addrs: Vec<String>) {
        let mut learned = self.learned.lock();
        *learned = addrs;
        learned.retain(|addr| !self.addrs.contains(addr));
        learned.truncate(LEARNED_MAX);
    }

    /// Returns the addresses of all known controllers, starting at a random one.
    pub(crate) fn in_random_order(&self, node_env: &NodeEnv) -> Vec<String> {
        let mut addrs = self.addrs.as_ref().clone();
        let learned = self.learned.lock();
        addrs.extend(learned.iter().cloned());
        drop(learned);
        if !addrs.is_empty() {
            let count = addrs.len() as u64;
            let first = usize::try_from(node_env.random.u64() % count).unwrap_or(0);
            addrs.rotate_left(first);
        }
        addrs
    }

    /// Returns the gRPC channel to a controller. The channel is created on first use and then
    /// cached.
    pub(crate) fn channel(&self, addr: &str) -> Result<ClusterChannel, ChannelError> {
        let create = || channel(&self.node_env.net, addr, &self.options, &self.identity);
        self.channels.get_or_insert_with(addr, create)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learned_controllers_come_and_go_and_configured_ones_stay() {
        let node_env = NodeEnv::system();
        let known = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
        let controllers = Controllers::new(
            known(&["a:1", "b:1"]),
            node_env.clone(),
            ChannelOptions::default(),
            ClusterIdentity::unknown(),
        );
        let all = || {
            let mut all = controllers.in_random_order(&node_env);
            all.sort_unstable();
            all
        };
        controllers.learn(known(&["b:1", "c:1"]));
        assert_eq!(all(), ["a:1", "b:1", "c:1"]);
        controllers.learn(known(&["d:1"]));
        assert_eq!(all(), ["a:1", "b:1", "d:1"]);
    }
}
