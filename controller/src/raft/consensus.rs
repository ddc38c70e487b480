//! The handle to a running node: its start, its stop, and the operations for other modules. The
//! operations are in [`super::follow`] (proposals, reads) and [`super::members`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hearth_core::ids::MonotonicMs;
use hearth_node::blocking;
use hearth_node::clock::tick;
use hearth_proto::internal::v1 as pb;
use hearth_proto::internal::v1::raft_peer_server::RaftPeerServer;
use openraft::{ChangeMembers, Raft};
use tokio::sync::{Mutex, Notify, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::error::{MembershipError, ProposeError, ReadError, StartError};
use super::machine::{Machine, MachineCell};
use super::measurements::Measurements;
use super::member_status::{MemberStatus, Progress};
use super::members::Members;
use super::network::{Network, StateExporter};
use super::options::Options;
use super::peers::{MAX_MESSAGE_BYTES, Peers};
use super::service::PeerService;
use super::snapshot::{SnapshotStore, StoredSnapshots};
use super::state_machine::StateMachine;
use super::store::{LogOwner, LogStore};
use super::types::TypeConfig;
use super::watcher::{self, ChangeWatcher, Leadership, WatchSenders};
use super::{config, timers};

/// A command that was committed and applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedCommand {
    /// The command's index in the log.
    pub index: u64,
    /// The state machine's reply to the command.
    pub reply: Vec<u8>,
}

/// A running node of the cluster. Clones are handles to the same node.
#[derive(derive_more::Debug)]
#[debug("Consensus {{ node_id: {:?}, leadership: {:?}, .. }}", self.inner.peers.node_id, *self.inner.signals.leadership.borrow())]
pub struct Consensus<M: Machine> {
    inner: Arc<ConsensusInner<M>>,
}

pub(super) struct ConsensusInner<M: Machine> {
    pub(super) raft: Raft<TypeConfig, StateMachine<M>>,
    pub(super) cell: Arc<MachineCell<M>>,
    pub(super) peers: Arc<Peers>,
    pub(super) log: LogStore,
    pub(super) measurements: Arc<Measurements>,
    pub(super) limits: Limits,
    pub(super) signals: Signals,
    /// Held while this node changes the membership, so that it runs only one change at a time.
    pub(super) changing: Arc<Mutex<()>>,
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
    pub(super) server_stop: CancellationToken,
}

/// The limits of a node.
pub(super) struct Limits {
    /// The leader's lease: a leader that has not heard from a majority for this long stops acting
    /// as leader.
    pub(super) lease: Duration,
    pub(super) heartbeat_ms: u64,
    pub(super) request_timeout: Duration,
    pub(super) max_command_bytes: usize,
    pub(super) leader_timeout: Duration,
}

/// The channels on which a node publishes its status.
pub(super) struct Signals {
    snapshots: watch::Receiver<StoredSnapshots>,
    pub(super) leadership: watch::Receiver<Leadership>,
    fatal: watch::Receiver<Option<String>>,
    /// Set to an error message if this node's disk id differs from the one that the cluster has
    /// recorded for it. The process must then exit.
    pub(super) disk_lost: watch::Sender<Option<String>>,
    level: watch::Sender<u32>,
    /// The ids of all members. Every change of the membership notifies it.
    pub(super) members: watch::Receiver<Vec<u64>>,
    /// Notified when the leader has been silent for so long that an election may follow.
    pub(super) leader_silent: Notify,
    /// See [`Consensus::watch_foreign_cluster`].
    pub(super) foreign_cluster: watch::Sender<Option<String>>,
}

impl Limits {
    fn new(options: &Options, lease_ms: u64) -> Self {
        Self {
            lease: Duration::from_millis(lease_ms),
            heartbeat_ms: options.timing.heartbeat_ms,
            request_timeout: options.request_timeout,
            max_command_bytes: options.max_command_bytes,
            leader_timeout: options.leader_timeout,
        }
    }
}

impl Signals {
    fn new(watched: &WatchSenders, snapshots: watch::Receiver<StoredSnapshots>) -> Self {
        Self {
            snapshots,
            leadership: watched.leadership.subscribe(),
            fatal: watched.fatal.subscribe(),
            disk_lost: watch::Sender::default(),
            level: watch::Sender::default(),
            members: watched.members.subscribe(),
            leader_silent: Notify::new(),
            foreign_cluster: watch::Sender::default(),
        }
    }
}

impl<M: Machine> Clone for Consensus<M> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<M: Machine> Consensus<M> {
    /// Opens this node's data and starts Raft. The node takes part once its peers reach
    /// [`Consensus::peer_service`]. It knows its cluster after [`Consensus::initialize`], or after
    /// the first contact from a leader.
    pub async fn start(options: Options, machine: M) -> Result<Self, StartError> {
        options.validate().map_err(StartError::Options)?;
        let cell = MachineCell::new(machine);
        let measurements = Measurements::new(Arc::clone(&options.clock));
        let (log, machine, snapshots) = {
            let (options, cell, measurements) = (
                options.clone(),
                Arc::clone(&cell),
                Arc::clone(&measurements),
            );
            blocking::run(move || open(&options, cell, &measurements))
                .await
                .map_err(|error| StartError::Raft(error.to_string()))??
        };
        let flush_ms = measurements.measured().flush_ms;
        let timing = options.timing.for_flush(flush_ms);
        let (vote_ms, lease_ms) = (timing.vote_ms, timing.lease_ms);
        tracing::info!(flush_ms, vote_ms, lease_ms, "the election timeouts are set");
        let config = config::raft_config(&options, timing)
            .map_err(|error| StartError::Options(error.to_string()))?;
        let path = options.path.trim_start_matches('/');
        let path = format!("/{path}").parse();
        let path = path.map_err(|_| StartError::Options(format!("path {:?}", options.path)))?;
        let limits = Limits::new(&options, lease_ms);
        let peers = Arc::new(Peers::new(
            options.node_id,
            options.cluster_id,
            path,
            log.disk_id().to_owned(),
            options.peers,
            options.dialer,
            options.channels,
        ));
        let state = Arc::clone(&cell);
        let network = Network {
            exporter: StateExporter(Arc::new(move || state.read_blocking(Machine::export))),
            peers: Arc::clone(&peers),
            log: log.clone(),
        };
        let raft = Raft::new(options.node_id, config, network, log.clone(), machine)
            .await
            .map_err(|error| StartError::Raft(error.to_string()))?;
        let watched = WatchSenders::default();
        let inner = Arc::new(ConsensusInner {
            raft,
            cell,
            peers,
            log,
            measurements,
            limits,
            signals: Signals::new(&watched, snapshots),
            changing: Arc::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            server_stop: options.server_stop,
        });
        inner
            .tasks
            .spawn(watcher::watch_metrics(Arc::clone(&inner), watched));
        inner.tasks.spawn(watch_level(Arc::clone(&inner)));
        let voters = inner.learn_membership().await;
        if voters > 1 {
            inner.measurements.on_restart();
        }
        let timers = timers::run(Arc::clone(&inner), options.clock);
        inner.tasks.spawn(timers);
        Ok(Self { inner })
    }

    /// Returns the service of this node for its peers. The controller's gRPC server serves it.
    pub fn peer_service(&self) -> RaftPeerServer<PeerService<M>> {
        RaftPeerServer::new(PeerService {
            inner: Arc::clone(&self.inner),
        })
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Forms the cluster of `members`, unless it exists. All members vote, and this node is one of
    /// them. The call does nothing if this node is part of a cluster, or if a member reports that
    /// it is. So every member may call it on every start with the same configuration. Returns
    /// whether this call formed the cluster.
    pub async fn initialize(
        &self,
        members: &BTreeMap<u64, String>,
    ) -> Result<bool, MembershipError> {
        self.inner.initialize(members, members.len()).await
    }

    /// Like [`Consensus::initialize`], but tolerates an unreachable minority of the members. That
    /// is safe only if none of them has lost its log. So use it only when all members are voters of
    /// another Raft group that this node leads.
    pub async fn initialize_by_majority(
        &self,
        members: &BTreeMap<u64, String>,
    ) -> Result<bool, MembershipError> {
        self.inner.initialize(members, members.len() / 2 + 1).await
    }

    /// Commits and applies a command on the current leader. If that is another node, this one may
    /// not have applied the command yet: see [`Consensus::wait_until_applied`].
    pub async fn propose(
        &self,
        command: impl Into<Bytes>,
    ) -> Result<CommittedCommand, ProposeError> {
        let timeout = self.inner.limits.request_timeout;
        self.inner.propose(command.into(), false, timeout).await
    }

    /// Like [`Consensus::propose`], but proposes the command again if its outcome is unknown. The
    /// command must be idempotent: the state machine must execute it only once, however often it is
    /// in the log.
    pub async fn propose_idempotent(
        &self,
        command: impl Into<Bytes>,
    ) -> Result<CommittedCommand, ProposeError> {
        let timeout = self.inner.limits.request_timeout;
        self.propose_idempotent_within(command, timeout).await
    }

    /// Like [`Consensus::propose_idempotent`], with `timeout` instead of the request timeout.
    pub async fn propose_idempotent_within(
        &self,
        command: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<CommittedCommand, ProposeError> {
        self.inner.propose(command.into(), true, timeout).await
    }

    /// Returns the highest command level (version of the command set) that every member can read.
    /// It is derived from periodic polls of the members, or from the commands already in the log.
    pub fn level(&self) -> u32 {
        let reported = *self.inner.signals.level.borrow();
        if reported >= M::LEVEL {
            return reported;
        }
        reported.max(self.inner.cell.read(Machine::proven_level))
    }

    /// Waits until this node has applied everything that was committed before the call, so that a
    /// following [`Consensus::read`] is linearizable. Returns the log index that it waited for.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        self.inner.read_index().await
    }

    /// Waits until this node has applied the committed entry `index`. Fails with
    /// [`ReadError::Behind`] after the request timeout.
    pub async fn wait_until_applied(&self, index: u64) -> Result<(), ReadError> {
        self.inner.wait_until_applied(index).await
    }

    /// Reads this node's copy of the state, which may be stale; see [`Consensus::read_index`]. No
    /// command can be applied during the call, so `read` must be short and must not block.
    pub fn read<T>(&self, read: impl FnOnce(&M) -> T) -> T {
        self.inner.cell.read(read)
    }

    /// Like [`Consensus::read`], for a read of many records of a state on disk. It does not delay
    /// other tasks.
    pub fn read_blocking<T>(&self, f: impl FnOnce(&M) -> T) -> T {
        self.inner.cell.read_blocking(f)
    }

    /// Returns the index of the last entry in the state.
    pub fn applied_index(&self) -> u64 {
        *self.inner.cell.applied().borrow()
    }

    /// Returns a receiver of the applied index.
    pub fn watch_applied(&self) -> watch::Receiver<u64> {
        self.inner.cell.applied()
    }

    /// Returns the index up to which the log was purged. Older entries are in snapshots only.
    pub fn purged_index(&self) -> u64 {
        self.inner.log.purged().map_or(0, |purged| purged.index)
    }

    /// Returns the size of the newest snapshot, bytes. 0 before the first.
    pub fn snapshot_bytes(&self) -> u64 {
        self.inner.signals.snapshots.borrow().bytes
    }

    /// Returns this node's id.
    pub fn node_id(&self) -> u64 {
        self.inner.peers.node_id
    }

    /// Returns the leader's id and address, if this node knows one.
    pub fn leader(&self) -> Option<(u64, String)> {
        self.leadership().leader
    }

    /// Returns the leader in the form in which gateways learn it.
    pub(crate) fn leader_hint(&self) -> pb::GroupLeader {
        let leadership = self.inner.signals.leadership.borrow();
        let other = leadership.leader.as_ref().filter(|_| !leadership.is_leader);
        pb::GroupLeader {
            is_responder: leadership.is_leader,
            addr: other.map_or_else(String::new, |(_, addr)| addr.clone()),
            responder_id: self.node_id(),
        }
    }

    /// Returns the current term and leader, as far as this node knows.
    pub fn leadership(&self) -> Leadership {
        self.inner.signals.leadership.borrow().clone()
    }

    /// Returns the times of the first and the last message from the last other node that led.
    pub(crate) fn last_leader_contact(&self) -> Option<(MonotonicMs, MonotonicMs)> {
        self.inner.measurements.last_leader_contact()
    }

    /// Returns a receiver that is notified when the term or the leader changes.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.signals.leadership.clone()
    }

    /// Returns a watcher of the leader, the members and the state.
    pub fn watch_changes(&self) -> ChangeWatcher {
        ChangeWatcher {
            leadership: self.watch_leadership(),
            members: self.inner.signals.members.clone(),
            applied: self.watch_applied(),
            clock: Arc::clone(&self.inner.measurements.clock),
        }
    }

    /// Returns a receiver of the cluster name that a rejected peer used, while this node was in no
    /// cluster.
    pub fn watch_foreign_cluster(&self) -> watch::Receiver<Option<String>> {
        self.inner.signals.foreign_cluster.subscribe()
    }

    /// Whether this node believes that it leads, but has not heard from a majority for so long that
    /// another node may have been elected. It steps down only when it hears from the new leader.
    pub fn has_lost_quorum(&self) -> bool {
        self.inner.has_lost_quorum()
    }

    /// Returns a receiver that gets `Some(reason)` when this node can no longer uphold Raft's
    /// guarantees. The process must then exit immediately, without a flush or a response.
    pub fn watch_fatal(&self) -> watch::Receiver<Option<String>> {
        self.inner.signals.fatal.clone()
    }

    /// Returns the members of the cluster.
    pub fn members(&self) -> Members {
        self.inner.members()
    }

    /// Returns this node's role in the group, from its own log.
    pub fn member_status(&self) -> MemberStatus {
        self.inner.member_status()
    }

    /// Returns a member's replication progress. Only the leader knows it.
    pub fn progress(&self, id: u64) -> Progress {
        self.inner.progress(id)
    }

    /// Adds a node that gets the log but does not vote, unless it is a member already. Leader only.
    pub async fn add_learner(&self, id: u64, address: &str) -> Result<(), MembershipError> {
        self.inner.add_learner(id, address).await
    }

    /// Promotes a learner to voter. Leader only. [`Consensus::progress`] tells whether the learner
    /// has the log.
    pub async fn promote(&self, id: u64) -> Result<(), MembershipError> {
        let change = ChangeMembers::AddVoterIds(BTreeSet::from([id]));
        self.inner.change_members(change, false).await
    }

    /// Makes `voters`, which must already be members, the only voters. All other voters are removed
    /// from the cluster. Leader only.
    pub async fn change_membership(&self, voters: BTreeSet<u64>) -> Result<(), MembershipError> {
        self.inner
            .change_members(ChangeMembers::ReplaceAllVoters(voters), false)
            .await
    }

    /// Removes a node, voter or learner. Leader only.
    pub async fn remove(&self, id: u64) -> Result<(), MembershipError> {
        self.inner.remove(id).await
    }

    /// Asks `to` to take over the leadership. Watch the leadership to see whether it did. Leader
    /// only.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), MembershipError> {
        if !self.inner.signals.leadership.borrow().is_leader {
            return Err(MembershipError::NotLeader {
                leader: self.leader(),
            });
        }
        let transferred = self.inner.raft.trigger().transfer_leader(to).await;
        transferred.map_err(|error| MembershipError::Stopped(error.to_string()))
    }

    /// If this node leads, transfers leadership to the voter with the longest log. Returns when the
    /// transfer has completed or has failed to complete in time.
    pub async fn hand_over(&self) {
        self.inner.hand_over().await;
    }

    /// Writes a snapshot soon, even if the settings require none.
    pub async fn trigger_snapshot(&self) -> Result<(), MembershipError> {
        let triggered = self.inner.raft.trigger().snapshot().await;
        triggered.map_err(|error| MembershipError::Stopped(error.to_string()))
    }

    /// Requests a purge of the log up to the second newest snapshot. The later entries are kept, so
    /// that this snapshot can replace a damaged newest one. Use it for groups whose
    /// [`Options::keep_applied`] disables automatic purging.
    pub async fn purge_log(&self) -> Result<(), MembershipError> {
        let fallback = self.inner.signals.snapshots.borrow().fallback;
        let Some(upto) = fallback.filter(|upto| *upto > self.purged_index()) else {
            return Ok(());
        };
        let triggered = self.inner.raft.trigger().purge_log(upto).await;
        triggered.map_err(|error| MembershipError::Stopped(error.to_string()))
    }

    /// Transfers leadership if this node has it, then calls [`Consensus::stop`].
    pub async fn shutdown(&self) {
        self.inner.hand_over().await;
        self.stop().await;
    }

    /// Stops this Raft node, flushes its log and closes the data directory.
    pub async fn stop(&self) {
        self.inner.stop.cancel();
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::error!(%error, "raft did not stop cleanly");
        }
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
        if let Err(error) = self.inner.log.close().await {
            tracing::error!(%error, "the raft log was not closed cleanly");
        }
    }
}

/// Interval between polls of the members' command levels while some member has not responded yet.
/// Once all have, `LEVEL_EVERY` applies.
const LEVEL_SOON: Duration = Duration::from_millis(200);
const LEVEL_EVERY: Duration = Duration::from_secs(10);

/// Polls the members for the command level that they can read, until the node stops: periodically,
/// and when the leader or the members change.
async fn watch_level<M: Machine>(inner: Arc<ConsensusInner<M>>) {
    let (mut known, clock) = (BTreeMap::new(), &inner.measurements.clock);
    let mut leadership = inner.signals.leadership.clone();
    let mut members = inner.signals.members.clone();
    // An overloaded leader is often silent. Connect once in a period, to add little to its load.
    let (mut expects_election, mut has_connected) = (false, false);
    loop {
        let level = inner
            .level(&mut known, std::mem::take(&mut expects_election))
            .await;
        inner.peers.close_unused(clock.monotonic_ms());
        inner.adopt_disks(&known).await;
        inner.signals.level.send_if_modified(|before| {
            let has_changed = *before != level;
            *before = level;
            has_changed
        });
        let pause = if level < M::LEVEL {
            LEVEL_SOON
        } else {
            LEVEL_EVERY
        };
        tokio::select! {
            () = inner.stop.cancelled() => return,
            () = tick(clock, pause) => has_connected = false,
            Ok(()) = leadership.changed() => {}
            Ok(()) = members.changed() => {}
            () = inner.signals.leader_silent.notified(), if !has_connected => {
                (expects_election, has_connected) = (true, true);
            }
        }
    }
}

/// The opened log, state machine and snapshots of a node.
type OpenedStores<M> = (LogStore, StateMachine<M>, watch::Receiver<StoredSnapshots>);

/// Opens the snapshots and the log on disk. The snapshots are opened first, because the log needs
/// to know up to which index they reach.
fn open<M: Machine>(
    options: &Options,
    cell: Arc<MachineCell<M>>,
    measurements: &Arc<Measurements>,
) -> Result<OpenedStores<M>, StartError> {
    let snapshot_dir = options.data_dir.join("snapshots");
    let log_dir = options.data_dir.join("log");
    let in_snapshots = |source| StartError::Snapshot {
        path: snapshot_dir.clone(),
        source,
    };
    let owner = LogOwner {
        node_id: options.node_id,
        cluster_id: options.cluster_id.clone(),
        new_disk: options.random.uuid(),
    };
    let files = options.storage.files();
    let snapshots = SnapshotStore::open(files, &snapshot_dir).map_err(in_snapshots)?;
    let log = LogStore::open(
        &options.storage,
        &log_dir,
        &owner,
        Some(snapshots.durable()),
        measurements,
    )
    .map_err(|source| StartError::Log {
        path: log_dir.clone(),
        source,
    })?;
    let snapshot = snapshots
        .load(log.purged().as_ref())
        .map_err(in_snapshots)?;
    let retained = snapshots.watch_stored();
    let machine = StateMachine::load(cell, snapshots, snapshot)
        .map_err(|error| StartError::Raft(error.to_string()))?;
    Ok((log, machine, retained))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::machine::{RestoreError, StateInstaller};

    #[derive(Debug)]
    struct NoopMachine;

    impl Machine for NoopMachine {
        fn apply(&mut self, _index: u64, _command: &[u8]) -> Vec<u8> {
            Vec::new()
        }
        fn snapshot(&self) -> Vec<u8> {
            Vec::new()
        }
        fn thaw(_bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError> {
            Ok(Box::new(|_: &mut Self| ()))
        }
    }

    /// The compiler checks that a future is `Send` only where it is spawned, which happens outside
    /// this module. This test makes it check here.
    #[test]
    fn all_operations_can_be_spawned() {
        fn is_send<T: Send>(_: &T) {}
        let _compiled = |node: Consensus<NoopMachine>, options: Options| {
            let members = BTreeMap::new();
            is_send(&Consensus::start(options, NoopMachine));
            is_send(&node.initialize(&members));
            is_send(&node.propose("x"));
            is_send(&node.read_index());
            is_send(&node.add_learner(1, ""));
            is_send(&node.promote(1));
            is_send(&node.initialize_by_majority(&members));
            is_send(&node.change_membership(BTreeSet::new()));
            is_send(&node.remove(1));
            is_send(&node.transfer_leader(1));
            is_send(&node.purge_log());
            is_send(&node.shutdown());
        };
    }
}
