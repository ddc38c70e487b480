//! Startup of the message log.

use std::path::Path;
use std::sync::Arc;

use hearth_core::limits::MESSAGE_LOG_BYTES_DEFAULT;
use hearth_node::shutdown::Shutdown;
use hearth_node::{NodeEnv, blocking};
use hearth_proto::internal::v1::message_log_server::MessageLogServer;

use super::{Controller, ControllerComponents, StartError, raft_options};
use crate::api::forward::ControllerChannels;
use crate::messages::lease::Leases;
use crate::messages::log::{MessageGroup, MessageLog};
use crate::messages::machine::MessageMachine;
use crate::messages::service::MessageLogService;
use crate::messages::{PATH, group_count, members, sweep};
use crate::net_dialer::NetDialer;
use crate::options::Options;
use crate::raft::storage::{MessageStorage, Storage};
use crate::raft::{Channels, Consensus, GroupsService, MAX_LARGE_COMMAND_BYTES};

/// Number of commands after which Raft would take a snapshot by itself. It is so high that
/// snapshots are triggered by the log's size in bytes instead (`messages/sweep.rs`).
const SNAPSHOT_EVERY: u64 = 1_000_000;
/// Disables Raft's purging by number of commands. Snapshots may be any number of commands apart, so
/// the log is purged up to a snapshot's index instead (`messages/sweep.rs`).
const KEEP_APPLIED: u64 = u64::MAX;

/// Registers [`PATH`] as the service name with the gRPC server.
#[derive(Debug)]
pub(super) struct MessageServiceName;

impl tonic::server::NamedService for MessageServiceName {
    const NAME: &'static str = PATH;
}

type MessagePeerService = GroupsService<MessageMachine, MessageServiceName>;

/// Starts this controller's node in each Raft group of the message log.
pub(super) async fn start(
    options: &Options,
    dialer: &NetDialer,
    metadata_channels: &Arc<Channels>,
    storage: &Arc<dyn Storage>,
    node_env: &NodeEnv,
    shutdown: &Shutdown,
) -> Result<MessageLog, StartError> {
    let count = group_count::resolve(&options.data_dir, options.messages.groups);
    let count = count.map_err(StartError::Messages)?;
    let channels = Arc::new(Channels::sharing_control_lane(metadata_channels));
    let mut groups = Vec::new();
    for number in 0..count {
        let storage = Arc::new(MessageStorage(Arc::clone(storage)));
        let mut raft = raft_options(options, dialer.clone(), storage, node_env);
        raft.cluster_id = group_count::cluster_name(&options.cluster_id, count);
        raft.server_stop = shutdown.token();
        raft.data_dir = options
            .data_dir
            .join(Path::new(PATH).join(number.to_string()));
        raft.path = format!("/{PATH}/{number}");
        raft.channels = Arc::clone(&channels);
        raft.max_command_bytes = MAX_LARGE_COMMAND_BYTES;
        raft.snapshot_every = SNAPSHOT_EVERY;
        raft.keep_applied = KEEP_APPLIED;
        let (state_storage, dir) = (Arc::clone(&raft.storage), raft.data_dir.clone());
        let machine = blocking::run(move || MessageMachine::open(state_storage, &dir)).await;
        let machine = machine.unwrap_or_else(|error| Err(error.into()));
        let consensus = Consensus::start(raft, machine.map_err(StartError::Messages)?).await;
        let consensus = consensus.map_err(StartError::Consensus)?;
        let clock = node_env.clock.clone();
        groups.push(MessageGroup {
            leases: Leases::new(consensus.clone(), clock, shutdown.clone()),
            consensus,
        });
    }
    let log = MessageLog {
        groups: groups.into(),
        configured: options.messages.limits(),
        disk: storage
            .simulated_sync()
            .is_none()
            .then(|| options.data_dir.clone()),
        disk_limit: Arc::new(MESSAGE_LOG_BYTES_DEFAULT.into()),
    };
    log.measure_disk().map_err(StartError::Messages)?;
    Ok(log)
}

impl ControllerComponents {
    /// Returns the message log's gRPC services: one for Raft peers, and one for gateways.
    pub(super) fn message_services(
        &self,
        controllers: &ControllerChannels,
    ) -> (MessagePeerService, MessageLogServer<MessageLogService>) {
        let groups = self.messages.groups.iter();
        let peers = GroupsService::new(groups.map(|group| &group.consensus));
        let max = self.options.server.max_message_size.as_usize();
        let service = MessageLogService {
            log: self.messages.clone(),
            controllers: controllers.clone(),
            clock: self.node_env.clock.clone(),
            stop: self.shutdown.token(),
        };
        let server = MessageLogServer::new(service)
            .max_decoding_message_size(max)
            .max_encoding_message_size(max);
        (peers, server)
    }

    /// Starts the tasks that maintain the log.
    pub(super) fn spawn_message_tasks(&self) {
        let (log, stop) = (&self.messages, self.shutdown.token());
        for (number, group) in log.groups.iter().enumerate() {
            let (metadata, group) = (self.consensus.clone(), group.consensus.clone());
            let following = members::run(metadata, number, log.groups.len(), group, stop.clone());
            self.shutdown.spawn("members of a message group", following);
        }
        let keep = self.options.messages.retention();
        let (clock, gauges) = (self.node_env.clock.clone(), self.metrics.messages.clone());
        let sweeping = sweep::run(log.clone(), keep, clock, gauges, stop);
        self.shutdown.spawn("sweep of the message log", sweeping);
    }
}

impl Controller {
    /// The controllers that lead the groups of the message log, as far as this one knows.
    pub fn message_leaders(&self) -> Vec<Option<u64>> {
        let groups = self.messages.groups.iter();
        let leaders = groups.map(|group| Some(group.consensus.leader()?.0));
        leaders.collect()
    }

    /// The voters of each group of the message log.
    pub fn message_voters(&self) -> Vec<Vec<u64>> {
        let groups = self.messages.groups.iter();
        let voters = groups.map(|group| group.consensus.members().voters.into_keys().collect());
        voters.collect()
    }

    /// Whether each group of the message log has a snapshot.
    pub fn has_message_snapshots(&self) -> bool {
        let mut groups = self.messages.groups.iter();
        groups.all(|group| group.consensus.snapshot_bytes() > 0)
    }

    /// Whether each group of the message log has purged the start of its Raft log.
    pub fn has_purged_message_logs(&self) -> bool {
        let mut groups = self.messages.groups.iter();
        groups.all(|group| group.consensus.purged_index() > 0)
    }

    /// Completes if this controller is joining a cluster that has another number of groups. Returns
    /// the reason for its restart.
    pub(super) async fn adopt_group_count(&self) -> String {
        let group = &self.messages.groups[0].consensus;
        let mut foreign = group.watch_foreign_cluster();
        foreign.mark_changed();
        while self.options.messages.groups == 0 && foreign.changed().await.is_ok() {
            let name = foreign.borrow().clone().unwrap_or_default();
            let mut groups = self.messages.groups.iter();
            if let Some(count) = group_count::count_in_name(&self.options.cluster_id, &name)
                && groups.all(|group| group.consensus.members().voters.is_empty())
            {
                let dir = self.options.data_dir.clone();
                let recorded = blocking::run(move || group_count::record(&dir, count)).await;
                let advice = match recorded {
                    Ok(Ok(())) => "start this controller again, and it has them too",
                    _ => "add a new controller with that number in `messages.groups`",
                };
                return format!("the cluster has {count} message groups: {advice}");
            }
        }
        std::future::pending().await
    }

    /// Completes with the reason why the message log cannot continue, if that ever happens.
    pub(super) async fn messages_fatal(&self) -> String {
        let groups = self.messages.groups.iter().map(|group| {
            Box::pin(async {
                let broken = group.consensus.read(MessageMachine::watch_broken);
                tokio::select! {
                    reason = super::reason_of(group.consensus.watch_fatal()) => reason,
                    reason = super::reason_of(broken) => reason,
                }
            })
        });
        futures::future::select_all(groups).await.0
    }
}
