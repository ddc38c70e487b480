//! A background task that watches openraft's metrics, and publishes the current leader and any
//! fatal error. When this node becomes leader, the task also completes a membership change that the
//! previous leader left unfinished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearth_node::clock::{SharedClock, tick};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;

use super::consensus::ConsensusInner;
use super::machine::Machine;
use super::types::{Membership, TypeConfig};

type Metrics = openraft::RaftMetrics<TypeConfig>;

/// The current term and leader, as far as this node knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The term of this node, which rises with every election.
    pub term: u64,
    /// The leader's id and address, if one is known. It is `None` for a leader that was removed
    /// from the cluster, although openraft still reports that node until the next election.
    pub leader: Option<(u64, String)>,
    /// Whether this node believes that it leads. Another node may already have replaced it, so an
    /// action that must not happen twice has to commit a command instead of relying on this field.
    pub is_leader: bool,
}

/// Lets a periodic task sleep while the leader, the members and the state of a group stay the same.
#[derive(Debug)]
pub struct ChangeWatcher {
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) members: watch::Receiver<Vec<u64>>,
    pub(super) applied: watch::Receiver<u64>,
    pub(super) clock: SharedClock,
}

impl ChangeWatcher {
    /// Waits for a change since the last call.
    pub async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.leadership.changed() => {}
            Ok(()) = self.members.changed() => {}
            Ok(()) = self.applied.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Waits for the next tick of `period`. A task without work first waits for a change.
    pub async fn next_check(&mut self, period: Duration, has_work: bool) {
        if !has_work {
            self.changed().await;
        }
        tick(&self.clock, period).await;
    }
}

/// The sending ends of the watcher's channels.
#[derive(Default)]
pub(super) struct WatchSenders {
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) members: watch::Sender<Vec<u64>>,
    pub(super) fatal: watch::Sender<Option<String>>,
}

/// Publishes the leadership and fatal errors from openraft's metrics, until the node stops.
pub(super) async fn watch_metrics<M: Machine>(
    inner: Arc<ConsensusInner<M>>,
    watched: WatchSenders,
) {
    let mut metrics = inner.raft.metrics();
    let mut panicked = inner.cell.panicked();
    let mut log_fatal = inner.log.fatal();
    let mut disk_lost = inner.signals.disk_lost.subscribe();
    let mut known_membership = None;
    loop {
        let now = metrics.borrow_and_update().clone();
        let leadership = leadership(&inner, &now);
        if now.state == ServerState::Candidate && now.current_term > leadership_term(&watched) {
            inner.measurements.voted();
        }
        let changed = watched
            .leadership
            .send_if_modified(|known| std::mem::replace(known, leadership.clone()) != leadership);
        if changed {
            tracing::info!(
                term = leadership.term,
                leader = leadership.leader.as_ref().map(|(id, _)| *id),
                is_leader = leadership.is_leader,
                "the leadership changed"
            );
        }
        if leadership.is_leader && now.membership_config.membership().get_joint_config().len() > 1 {
            inner.finish_joint_membership();
        }
        let membership = now.membership_config.membership();
        inner
            .peers
            .retain(|node| membership.get_node(&node).is_some());
        if known_membership.as_ref() != Some(&now.membership_config) {
            known_membership = Some(Arc::clone(&now.membership_config));
            inner.peers.set_disk_ids(disks(membership));
            let ids = membership.nodes().map(|(id, _)| *id);
            watched.members.send_replace(ids.collect());
        }
        if let Err(reason) = &now.running_state
            && !inner.stop.is_cancelled()
        {
            watched
                .fatal
                .send_replace(Some(format!("raft has stopped: {reason}")));
        }
        tokio::select! {
            () = inner.stop.cancelled() => return,
            changed = metrics.changed() => if changed.is_err() {
                watched.fatal.send_replace(Some("raft has stopped".to_owned()));
                return;
            },
            Ok(_) = panicked.wait_for(|panicked| *panicked) => {
                let reason = "the state machine panicked".to_owned();
                watched.fatal.send_replace(Some(reason));
                return;
            }
            Ok(reason) = log_fatal.wait_for(Option::is_some) => {
                watched.fatal.send_replace(reason.clone());
                return;
            }
            Ok(reason) = disk_lost.wait_for(Option::is_some) => {
                watched.fatal.send_replace(reason.clone());
                return;
            }
        }
    }
}

/// Returns the last published term.
fn leadership_term(watched: &WatchSenders) -> u64 {
    watched.leadership.borrow().term
}

/// Returns the ids of the nodes' disks in a membership.
pub(super) fn disks(membership: &Membership) -> BTreeMap<u64, String> {
    let nodes = membership.nodes();
    nodes.map(|(id, node)| (*id, node.disk.clone())).collect()
}

fn leadership<M: Machine>(inner: &ConsensusInner<M>, metrics: &Metrics) -> Leadership {
    let membership = metrics.membership_config.membership();
    let leader = metrics.current_leader.and_then(|id| {
        let recorded = membership.get_node(&id).map(|node| node.addr.as_str());
        Some((id, inner.peers.known_address(id, recorded)?))
    });
    Leadership {
        term: metrics.current_term,
        leader,
        is_leader: metrics.state == ServerState::Leader,
    }
}
