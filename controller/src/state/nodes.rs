//! The workers that have registered with the cluster. Their permits are in `grants`. Their
//! sandboxes are not part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::ids::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use super::command::{ClusterRole, Registration};
use super::reply::{Effect, Reply};
use super::{ApplyOutcome, State, done};

/// A registered worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisteredWorker {
    /// The data that the worker sent when it registered.
    pub registration: Registration,
    /// Whether the leader heard from the worker recently. If not, gateways send nothing to the
    /// worker.
    pub reachable: bool,
    /// Whether the worker is draining: it finishes its work and accepts no more.
    pub draining: bool,
}

/// The workers, and the nodes that are to drain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nodes {
    workers: BTreeMap<NodeId, RegisteredWorker>,
    /// The nodes that the operator has asked to drain. The request stays in effect when a node
    /// restarts or reconnects.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    drains: BTreeSet<(ClusterRole, NodeId)>,
}

/// The maximum number of nodes in `drains`: far more nodes than a cluster has.
const DRAINS_MAX: usize = 16_384;

impl Nodes {
    pub(super) fn register(&mut self, id: NodeId, registration: Registration) {
        let worker = RegisteredWorker {
            registration,
            reachable: true,
            draining: false,
        };
        self.workers.insert(id, worker);
    }

    /// Sets the worker health. Returns whether this changed anything.
    pub(super) fn set_health(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        reachable: bool,
        draining: bool,
    ) -> bool {
        let Some(worker) = self
            .workers
            .get_mut(&id)
            .filter(|w| w.registration.incarnation == incarnation)
        else {
            return false;
        };
        let changed = (worker.reachable, worker.draining) != (reachable, draining);
        worker.reachable = reachable;
        worker.draining = draining;
        changed
    }

    pub(super) fn forget(&mut self, id: NodeId) -> bool {
        self.drains.remove(&(ClusterRole::Worker, id));
        self.workers.remove(&id).is_some()
    }

    /// Records whether a node is to drain. Returns whether this changed anything. Beyond
    /// `DRAINS_MAX` nodes, nothing is recorded.
    pub(super) fn set_drain(&mut self, role: ClusterRole, id: NodeId, drain: bool) -> bool {
        if drain {
            self.drains.len() < DRAINS_MAX && self.drains.insert((role, id))
        } else {
            self.drains.remove(&(role, id))
        }
    }

    /// Whether the operator wants a node to drain.
    pub fn is_drain_requested(&self, role: ClusterRole, id: NodeId) -> bool {
        self.drains.contains(&(role, id))
    }

    pub fn worker(&self, id: NodeId) -> Option<&RegisteredWorker> {
        self.workers.get(&id)
    }

    /// Returns all workers, ordered by id.
    pub fn workers(&self) -> impl Iterator<Item = (NodeId, &RegisteredWorker)> {
        self.workers.iter().map(|(id, worker)| (*id, worker))
    }
}

impl State {
    pub(super) fn set_drain(
        &mut self,
        role: ClusterRole,
        node: NodeId,
        drain: bool,
    ) -> ApplyOutcome {
        if !self.nodes.set_drain(role, node, drain) {
            return done();
        }
        let effect = match role {
            ClusterRole::Worker => Effect::Worker(node),
            ClusterRole::Controller | ClusterRole::Gateway => Effect::Drain,
        };
        (Reply::Done, vec![effect])
    }

    /// Removes the old cluster's nodes from a state that was restored from a backup. The workers
    /// are forgotten, which frees their permits, and they cannot rejoin with the same incarnation.
    /// Functions and limits are kept. No log command calls this.
    pub fn detach(&mut self, index: u64, term: u64) {
        let known = self.grants.table.workers().map(|(worker, _)| worker);
        let workers = known.chain(self.nodes.workers().map(|(worker, _)| worker));
        for worker in workers.collect::<BTreeSet<NodeId>>() {
            drop(self.forget_worker(index, worker));
        }
        self.revocations.clear_nodes();
        self.leader_term = term;
    }
}
