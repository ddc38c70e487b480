//! The workers that have registered with the cluster. Their permits are in `grants`. Their
//! sandboxes are not part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::ids::{Incarnation, NodeId};
use hearth_core::provider::{ARCHITECTURE_LABEL, Labels};
use serde::{Deserialize, Serialize};

use super::command::{ClusterRole, Registration};
use super::reply::{Effect, Reply};
use super::revocations::Revocations;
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

/// The workers, the nodes that are to drain, and the revoked certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nodes {
    workers: BTreeMap<NodeId, RegisteredWorker>,
    /// The nodes that the operator has asked to drain. The request stays in effect when a node
    /// restarts or reconnects.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    drains: BTreeSet<(ClusterRole, NodeId)>,
    /// The labels that the operator has approved for workers that have not registered with them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    approved: BTreeMap<NodeId, Labels>,
    /// The nodes and operators whose certificates are no longer accepted.
    #[serde(default, skip_serializing_if = "Revocations::is_empty")]
    pub revocations: Revocations,
}

/// The maximum number of nodes in `drains`: far more nodes than a cluster has.
const DRAINS_MAX: usize = 16_384;

/// The maximum number of workers in `approved`.
const APPROVED_MAX: usize = 4_096;

impl Nodes {
    /// Whether a worker may register with these labels. They decide which functions it gets, so
    /// they must come from the operator: by an approval, or `configured` in the controller's options.
    /// A worker may keep its labels. A new worker that was given none has only its architecture.
    pub(crate) fn accepts_labels(
        &self,
        id: NodeId,
        labels: &Labels,
        configured: Option<&Labels>,
    ) -> bool {
        let mut given = self
            .approved
            .get(&id)
            .into_iter()
            .chain(configured)
            .peekable();
        let is_unchanged = match self.workers.get(&id) {
            Some(known) => known.registration.labels == *labels,
            None => given.peek().is_none() && self.are_given(id, labels, &Labels::new()),
        };
        is_unchanged || given.any(|given| self.are_given(id, labels, given))
    }

    /// Whether a worker's labels are those that the operator has given to it.
    fn are_given(&self, id: NodeId, labels: &Labels, given: &Labels) -> bool {
        let mut given = given.clone();
        // Labels without an architecture leave the architecture as it is.
        let known = self.workers.get(&id).map(|w| &w.registration.labels);
        if let Some(architecture) = known.unwrap_or(labels).get(ARCHITECTURE_LABEL) {
            let entry = given.entry(ARCHITECTURE_LABEL.to_owned());
            entry.or_insert_with(|| architecture.clone());
        }
        given == *labels
    }

    pub(super) fn approve_labels(&mut self, id: NodeId, labels: &Labels) -> Result<()> {
        if self.approved.len() >= APPROVED_MAX && !self.approved.contains_key(&id) {
            return Err(Error::new(
                ErrorCode::PreconditionFailed,
                format!(
                    "{APPROVED_MAX} workers have not used their approved labels: start or revoke them"
                ),
            ));
        }
        self.approved.insert(id, labels.clone());
        Ok(())
    }

    pub(super) fn register(&mut self, id: NodeId, registration: Registration) {
        let approved = self.approved.get(&id);
        if approved.is_some_and(|given| self.are_given(id, &registration.labels, given)) {
            self.approved.remove(&id);
        }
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
        self.approved.remove(&id);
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

    /// Whether this incarnation of a worker is unreachable and holds no permits, so that no
    /// invocation can be running on it.
    pub(crate) fn is_worker_absent(&self, id: NodeId, incarnation: Incarnation) -> bool {
        let table = &self.grants.table;
        let worker = self.nodes.worker(id);
        worker.is_some_and(|w| !w.reachable && w.registration.incarnation == incarnation)
            && table
                .pools()
                .all(|(pool, _)| table.granted(id, pool).is_none())
    }

    pub(super) fn forget_silent_worker(
        &mut self,
        index: u64,
        id: NodeId,
        incarnation: Incarnation,
    ) -> ApplyOutcome {
        if !self.is_worker_absent(id, incarnation) {
            return done();
        }
        // The operator's requests still apply if the worker returns.
        let is_draining = self.nodes.is_drain_requested(ClusterRole::Worker, id);
        let approved = self.nodes.approved.remove(&id);
        let outcome = self.forget_worker(index, id);
        self.nodes.set_drain(ClusterRole::Worker, id, is_draining);
        self.nodes
            .approved
            .extend(approved.map(|labels| (id, labels)));
        outcome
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
        self.nodes.revocations.clear_nodes();
        self.leader_term = term;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::Command;
    use crate::state::tests;

    const WORKER: NodeId = NodeId(1);

    fn labels(zone: &str, architecture: Option<&str>) -> Labels {
        let mut labels = Labels::from([("zone".to_owned(), zone.to_owned())]);
        labels.extend(architecture.map(|name| (ARCHITECTURE_LABEL.to_owned(), name.to_owned())));
        labels
    }

    fn register(nodes: &mut Nodes, labels: Labels) {
        assert!(nodes.accepts_labels(WORKER, &labels, None));
        let registration = Registration {
            incarnation: Incarnation(1),
            addr: "worker:1".to_owned(),
            memory_mib: 1,
            runtimes: Vec::new(),
            labels,
        };
        nodes.register(WORKER, registration);
    }

    #[test]
    fn a_worker_changes_its_labels_only_as_approved() {
        let (mut nodes, arm) = (Nodes::default(), Some("arm64"));
        nodes.approve_labels(WORKER, &labels("a", None)).unwrap();
        register(&mut nodes, labels("a", arm));
        assert!(!nodes.accepts_labels(WORKER, &labels("b", arm), None));
        assert!(!nodes.accepts_labels(WORKER, &Labels::new(), None));
        nodes.approve_labels(WORKER, &labels("b", None)).unwrap();
        assert!(!nodes.accepts_labels(WORKER, &labels("b", Some("x86_64")), None));
        // The running process may reconnect before it is restarted with the new labels.
        register(&mut nodes, labels("a", arm));
        register(&mut nodes, labels("b", arm));
        assert!(!nodes.accepts_labels(WORKER, &labels("a", arm), None));
    }

    #[test]
    fn a_worker_that_has_returned_is_not_forgotten() {
        let forget = |incarnation| Command::ForgetSilentWorker {
            worker: WORKER,
            incarnation: Incarnation(incarnation),
        };
        let silence = Command::SetWorkerHealth {
            worker: WORKER,
            incarnation: Incarnation(2),
            reachable: false,
            draining: false,
        };
        let mut state = State::default();
        state.nodes.set_drain(ClusterRole::Worker, WORKER, true);
        for (index, command, is_known) in [
            (1, tests::register(WORKER.0, 2), true),
            (2, forget(2), true),
            (3, silence, true),
            (4, forget(1), true),
            (5, forget(2), false),
            (6, tests::register(WORKER.0, 3), true),
        ] {
            state.apply(index, &command);
            assert_eq!(state.nodes.worker(WORKER).is_some(), is_known, "{index}");
        }
        assert!(state.nodes.is_drain_requested(ClusterRole::Worker, WORKER));
    }

    #[test]
    fn a_new_worker_chooses_only_its_architecture() {
        let nodes = Nodes::default();
        let architecture = Labels::from([(ARCHITECTURE_LABEL.to_owned(), "arm64".to_owned())]);
        assert!(nodes.accepts_labels(WORKER, &architecture, None));
        assert!(!nodes.accepts_labels(WORKER, &labels("a", Some("arm64")), None));
        // Omitting a label can give access too, as with a reservation.
        assert!(!nodes.accepts_labels(WORKER, &architecture, Some(&labels("a", None))));
    }

    #[test]
    fn a_worker_follows_a_change_of_the_configured_labels() {
        let (mut nodes, arm) = (Nodes::default(), Some("arm64"));
        let (old, new) = (labels("a", None), labels("b", None));
        assert!(nodes.accepts_labels(WORKER, &labels("a", arm), Some(&old)));
        nodes.approve_labels(WORKER, &old).unwrap();
        register(&mut nodes, labels("a", arm));
        for (zone, is_accepted) in [("a", true), ("b", true), ("c", false)] {
            let result = nodes.accepts_labels(WORKER, &labels(zone, arm), Some(&new));
            assert_eq!(result, is_accepted, "{zone}");
        }
    }

    #[test]
    fn an_approval_binds_the_first_registration() {
        let mut nodes = Nodes::default();
        nodes.approve_labels(WORKER, &labels("a", None)).unwrap();
        assert!(!nodes.accepts_labels(WORKER, &labels("b", None), None));
        register(&mut nodes, labels("a", Some("arm64")));
    }
}
