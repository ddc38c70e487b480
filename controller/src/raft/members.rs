//! The members of the cluster, and their changes: one change at a time, and a node is a learner
//! before it is a voter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hearth_proto::internal::v1 as pb;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::metrics::WaitError;
use openraft::{ChangeMembers, RaftMetrics};

use super::codec;
use super::consensus::ConsensusInner;
use super::error::MembershipError;
use super::machine::Machine;
use super::member_status::Progress;
use super::peers::{Lane, disk_lost, request};
use super::types::{Member, StoredMembership, TypeConfig};
use super::watcher::disks;
use crate::skipped::log_retry;

/// Timeout of a membership change. A change is one or two entries of the log, and a majority has to
/// write them.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a leadership transfer. A transfer that takes longer would be no faster than an
/// election.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// The deadline for a peer's response on whether the cluster exists already.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The members of the cluster that this node knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// The voting nodes, with their addresses.
    pub voters: BTreeMap<u64, String>,
    /// The nodes that only get the log.
    pub learners: BTreeMap<u64, String>,
    /// Whether a change of voters is in progress.
    pub changing: bool,
}

impl Members {
    pub(super) fn of(stored: &StoredMembership) -> Self {
        let membership = stored.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let (voters, learners) = membership
            .nodes()
            .map(|(id, node)| (*id, node.addr.clone()))
            .partition(|(id, _)| voters.contains(id));
        Self {
            voters,
            learners,
            changing: membership.get_joint_config().len() > 1,
        }
    }
}

/// A member's response to a status poll: its command level and its disk id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MemberReport {
    /// The level of the commands that the member can read.
    pub(super) level: u32,
    /// The id of the member's disk. Empty if the member runs a release that has no disk ids.
    pub(super) disk: String,
}

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

impl<M: Machine> ConsensusInner<M> {
    /// Implements [`super::Consensus::initialize`]. At least `needed` members must respond.
    pub(super) async fn initialize(
        &self,
        members: &BTreeMap<u64, String>,
        needed: usize,
    ) -> Result<bool, MembershipError> {
        let initialized = self.raft.is_initialized().await;
        if initialized.map_err(|error| MembershipError::Stopped(error.to_string()))? {
            return Ok(false);
        }
        // Ask the members for their status first. A member that does not respond might belong to an
        // existing cluster that this node has forgotten. Also, a member's disk id must be known
        // before it can vote.
        let request = members.iter().map(async |(id, address)| {
            if *id == self.peers.node_id {
                return Some((false, self.peers.disk.clone()));
            }
            let status = self.peer_status(*id, address, Lane::Control).await?;
            Some((status.initialized, status.disk))
        });
        let responses = join_all(request).await;
        if responses
            .iter()
            .flatten()
            .any(|(initialized, _)| *initialized)
        {
            // The cluster exists already, so do not form another one. If this node is a member, the
            // leader will contact it.
            return Ok(false);
        }
        let mut silent = members.keys().zip(&responses).filter(|(_, a)| a.is_none());
        if responses.iter().flatten().count() < needed
            && let Some((node, _)) = silent.next()
        {
            return Err(MembershipError::Silent { node: *node });
        }
        let nodes = members.iter().zip(responses).map(|((id, addr), response)| {
            let addr = addr.clone();
            // A member that did not respond starts with an empty disk id. The leader records the
            // real id when that member responds.
            let disk = response.map(|(_, disk)| disk).unwrap_or_default();
            (*id, Member { addr, disk })
        });
        let nodes: BTreeMap<u64, Member> = nodes.collect();
        match self.raft.initialize(nodes).await {
            Ok(()) => Ok(true),
            // A peer formed the cluster first, and its vote or log entries have reached this node
            // in the meantime.
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(false),
            Err(RaftError::APIError(error)) => Err(MembershipError::Rejected(error.to_string())),
            Err(RaftError::Fatal(error)) => Err(MembershipError::Stopped(error.to_string())),
        }
    }

    /// Polls all members and returns the lowest of their command levels, which all of them can
    /// read. `known` keeps each member's latest response, and is used for members that do not
    /// respond this time.
    pub(super) async fn level(
        &self,
        known: &mut BTreeMap<u64, MemberReport>,
        expects_election: bool,
    ) -> u32 {
        let leader = self
            .signals
            .leadership
            .borrow()
            .leader
            .as_ref()
            .map(|(id, _)| *id);
        let members = self.members();
        let all: Vec<(u64, String)> = members.voters.into_iter().chain(members.learners).collect();
        known.retain(|id, _| all.iter().any(|(member, _)| member == id));
        let request = all.iter().map(async |(id, address)| {
            if *id == self.peers.node_id {
                let disk = self.peers.disk.clone();
                return Some((
                    *id,
                    MemberReport {
                        level: M::LEVEL,
                        disk,
                    },
                ));
            }
            // The query opens the connections that this node needs or may soon need, so that neither
            // a write nor an election has to wait for them.
            let lanes: &[Lane] = match leader {
                _ if expects_election => &[Lane::Control, Lane::Log, Lane::Forward],
                Some(leader) if leader == self.peers.node_id => &[Lane::Control, Lane::Log],
                Some(leader) if leader == *id => &[Lane::Control, Lane::Forward],
                _ => &[Lane::Control],
            };
            let request = lanes
                .iter()
                .map(|lane| self.peer_status(*id, address, *lane));
            let replies = join_all(request).await;
            let reply = replies.into_iter().flatten().next()?;
            let (level, disk) = (reply.level, reply.disk);
            Some((*id, MemberReport { level, disk }))
        });
        known.extend(join_all(request).await.into_iter().flatten());
        let level = |(id, _): &(u64, String)| known.get(id).map_or(0, |reported| reported.level);
        all.iter().map(level).min().unwrap_or(0)
    }

    // Harmless: `None` is the result, and callers treat the peer as unreachable.
    async fn peer_status(
        &self,
        node: u64,
        address: &str,
        lane: Lane,
    ) -> Option<pb::PeerStatusReply> {
        let mut client = self.peers.client(node, address, lane).ok()?;
        let message = pb::PeerStatusRequest {
            header: self.peers.header(node),
        };
        let call = client.peer_status(request(message, STATUS_TIMEOUT));
        let reply = tokio::time::timeout(STATUS_TIMEOUT, call).await.ok()?;
        reply.ok().map(tonic::Response::into_inner)
    }

    /// Adds a node as a learner, if it is not a member yet. For a member nothing changes.
    pub(super) async fn add_learner(&self, id: u64, address: &str) -> Result<(), MembershipError> {
        let stored = self
            .raft
            .metrics()
            .borrow_watched()
            .membership_config
            .clone();
        let is_voter = stored.membership().voter_ids().any(|voter| voter == id);
        let known = stored.membership().get_node(&id);
        let Some(status) = self.peer_status(id, address, Lane::Control).await else {
            // Adding an existing voter succeeds even if it does not respond, because a voter may be
            // temporarily offline.
            return if is_voter {
                Ok(())
            } else {
                Err(MembershipError::Silent { node: id })
            };
        };
        check_release(id, status.level, self.cell.read(Machine::proven_level))?;
        let (addr, disk) = (address.to_owned(), status.disk);
        let node = Member { addr, disk };
        if let Some(known) = known {
            return check_known(id, is_voter, known, &node);
        }
        self.serialised(async {
            let added = self.raft.add_learner(id, node, false).await;
            added
                .map(drop)
                .map_err(|error| self.membership_error(error))
        })
        .await
    }

    pub(super) async fn change_members(
        &self,
        change: ChangeMembers<u64, Member>,
        keep_as_learners: bool,
    ) -> Result<(), MembershipError> {
        self.serialised(async {
            let changed = self.raft.change_membership(change, keep_as_learners).await;
            changed
                .map(drop)
                .map_err(|error| self.membership_error(error))
        })
        .await
    }

    /// Removes a node completely, voter or learner.
    pub(super) async fn remove(&self, id: u64) -> Result<(), MembershipError> {
        self.serialised(async {
            // The membership is read under the lock: a learner may have become a voter since the
            // call.
            let membership = self.raft.with_raft_state(|state| {
                let effective = state.membership_state.effective();
                effective.membership().clone()
            });
            let membership = membership
                .await
                .map_err(|error| MembershipError::Stopped(error.to_string()))?;
            let ids = BTreeSet::from([id]);
            let removal = if membership.voter_ids().any(|voter| voter == id) {
                ChangeMembers::RemoveVoters(ids)
            } else if membership.get_node(&id).is_some() {
                ChangeMembers::RemoveNodes(ids)
            } else {
                return Ok(());
            };
            let removed = self.raft.change_membership(removal, false).await;
            removed
                .map(drop)
                .map_err(|error| self.membership_error(error))
        })
        .await
    }

    /// Runs a membership change under a lock, so that this node runs one at a time. openraft itself
    /// rejects a change that overlaps with one from another node (openraft #1351).
    async fn serialised(
        &self,
        change: impl Future<Output = Result<(), MembershipError>>,
    ) -> Result<(), MembershipError> {
        let _one = self.changing.lock().await;
        self.run_when_ready(change).await
    }

    /// Runs a membership change as soon as openraft accepts one. The caller holds the lock.
    async fn run_when_ready(
        &self,
        change: impl Future<Output = Result<(), MembershipError>>,
    ) -> Result<(), MembershipError> {
        let change = async {
            let wait = self.raft.wait(None);
            let ready = wait.metrics(is_ready_for_change, "ready for a membership change");
            let stopped = |error: WaitError| MembershipError::Stopped(error.to_string());
            ready.await.map_err(stopped)?;
            change.await
        };
        match tokio::time::timeout(CHANGE_TIMEOUT, change).await {
            Ok(result) => result,
            Err(_) => Err(MembershipError::Timeout {
                after_ms: u64::try_from(CHANGE_TIMEOUT.as_millis()).unwrap_or(u64::MAX),
            }),
        }
    }

    fn membership_error(&self, error: WriteError) -> MembershipError {
        classify_error(error, self.signals.leadership.borrow().leader.clone())
    }

    /// Reads the membership from this node's log, before the node serves any request. Returns the
    /// number of voters.
    pub(super) async fn learn_membership(&self) -> usize {
        let membership = self.raft.with_raft_state(|state| {
            let effective = state.membership_state.effective();
            (effective.voter_ids().count(), disks(effective.membership()))
        });
        // Harmless: the read fails only if Raft has stopped, and then no request is served.
        let Ok((voters, disks)) = membership.await else {
            return 0;
        };
        self.peers.set_disk_ids(disks);
        voters
    }

    /// Adds to the membership the disk ids of members that did not respond when the group was
    /// formed. Leader only.
    pub(super) async fn adopt_disks(&self, known: &BTreeMap<u64, MemberReport>) {
        if !self.signals.leadership.borrow().is_leader {
            return;
        }
        let stored = self
            .raft
            .metrics()
            .borrow_watched()
            .membership_config
            .clone();
        let nodes = stored.membership().nodes();
        let unknown = nodes.filter(|(_, member)| member.disk.is_empty());
        let adopted: BTreeMap<u64, Member> = unknown
            .filter_map(|(id, member)| {
                let reported = known.get(id).filter(|reported| !reported.disk.is_empty())?;
                let (addr, disk) = (member.addr.clone(), reported.disk.clone());
                Some((*id, Member { addr, disk }))
            })
            .collect();
        if adopted.is_empty() {
            return;
        }
        let ids: Vec<u64> = adopted.keys().copied().collect();
        let change = ChangeMembers::SetNodes(adopted);
        // A failure is only logged, because the next poll of the members tries again.
        match self.change_members(change, true).await {
            Ok(()) => tracing::info!(?ids, "the disk ids of the controllers were recorded"),
            Err(error) => log_retry(&error, "the disk ids are not recorded yet"),
        }
    }

    pub(super) fn members(&self) -> Members {
        let mut members = Members::of(&self.raft.metrics().borrow_watched().membership_config);
        for (id, address) in members.voters.iter_mut().chain(&mut members.learners) {
            *address = self.peers.address(*id, address);
        }
        members
    }

    /// Completes a membership change that a former leader left in the joint consensus phase.
    pub(super) fn finish_joint_membership(self: &Arc<Self>) {
        // Harmless: the lock is held, which is not a failure.
        let Ok(one) = Arc::clone(&self.changing).try_lock_owned() else {
            // This node is running a membership change of its own, which will also end the joint
            // consensus phase.
            return;
        };
        let inner = Arc::clone(self);
        self.tasks.spawn(async move {
            let _one = one;
            let finish = async {
                let metrics = inner.raft.metrics().borrow_watched().clone();
                let configs = metrics.membership_config.membership().get_joint_config();
                let [_, target] = configs.as_slice() else {
                    return Ok(());
                };
                let change = ChangeMembers::ReplaceAllVoters(target.clone());
                let changed = inner.raft.change_membership(change, false).await;
                changed.map_err(|error| inner.membership_error(error))?;
                tracing::info!("finished the membership change of a former leader");
                Ok(())
            };
            if let Err(error) = inner.run_when_ready(finish).await {
                tracing::warn!(%error, "the membership change is not finished yet");
            }
        });
    }

    /// Transfers leadership to the voter with the longest log before a graceful shutdown, because a
    /// transfer takes milliseconds and an election takes a second. A failure is ignored. If no voter
    /// responds and has the log, this node keeps leading, because a transfer would only pause the group.
    pub(super) async fn hand_over(&self) {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let voters = metrics.membership_config.membership().voter_ids();
        let others = voters.filter(|id| *id != self.peers.node_id).map(|id| {
            let matched = metrics.replication.as_ref().and_then(|all| *all.get(&id)?);
            (id, self.progress(id), matched.map(|entry| entry.index))
        });
        let heir = choose_successor(others);
        let Some(heir) = heir.filter(|_| self.signals.leadership.borrow().is_leader) else {
            return;
        };
        if self.raft.trigger().transfer_leader(heir).await.is_err() {
            return;
        }
        let mut leadership = self.signals.leadership.clone();
        let moved = leadership.wait_for(|now| !now.is_leader);
        if tokio::time::timeout(HAND_OVER_TIMEOUT, moved)
            .await
            .is_err()
        {
            tracing::warn!(
                heir,
                "no controller took over as leader; an election will choose one"
            );
        }
    }

    pub(super) fn status(&self, initialized: bool) -> pb::PeerStatusReply {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let leader = self.signals.leadership.borrow().leader.clone();
        pb::PeerStatusReply {
            node_id: self.peers.node_id,
            initialized,
            leader: leader.map(|(id, address)| codec::address_to_pb(id, address)),
            term: metrics.current_term,
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: metrics.last_applied.map_or(0, |last| last.index),
            level: M::LEVEL,
            membership: Some(codec::membership_to_pb(
                metrics.membership_config.membership(),
            )),
            disk: self.peers.disk.clone(),
        }
    }
}

/// Whether a membership change need not wait. openraft rejects it while the leader has not committed
/// the last membership and an entry of its own term, which takes a new leader a moment. Any other
/// node can reject the change at once.
fn is_ready_for_change(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let applied = metrics.last_applied;
    let has_own_entry = applied.is_some_and(|last| last.leader_id == metrics.vote.leader_id);
    !metrics.state.is_leader() || (has_own_entry && applied >= *metrics.membership_config.log_id())
}

/// Separates the errors that a retry can overcome from the final ones. The matches have no wildcard,
/// so that a new error of openraft does not compile until it is classified here.
#[deny(clippy::wildcard_enum_match_arm)]
fn classify_error(error: WriteError, leader: Option<(u64, String)>) -> MembershipError {
    use ChangeMembershipError as Change;
    let error = match error {
        RaftError::APIError(error) => error,
        RaftError::Fatal(error) => return MembershipError::Stopped(error.to_string()),
    };
    match &error {
        // A discarded change may still commit, and repeating it at the new leader is harmless.
        ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_) => {
            MembershipError::NotLeader { leader }
        }
        // openraft sets a precondition between the two steps of a change of voters.
        ClientWriteError::PreconditionFailed(_)
        | ClientWriteError::ChangeMembershipError(
            Change::InProgress(_) | Change::UncommittedLeaderLog(_),
        ) => MembershipError::Busy,
        ClientWriteError::ChangeMembershipError(
            Change::EmptyMembership(_)
            | Change::LearnerNotFound(_)
            | Change::UnsupportedMembershipTransition(_)
            | Change::NodeMetadataChanged(_)
            | Change::UnprovenReadWriteIntersection(_)
            | Change::WriteVoterWithoutReceiveLogs(_)
            | Change::UserDefined(_),
        ) => MembershipError::Rejected(error.to_string()),
    }
}

/// Rejects a new node whose release cannot read the commands in the log. Such a node would exit, or
/// drop parts of a snapshot.
fn check_release(node: u64, level: u32, needed: u32) -> Result<(), MembershipError> {
    if level >= needed {
        return Ok(());
    }
    Err(MembershipError::Rejected(format!(
        "controller {node} is of an earlier release: it reads commands of level {level}, and the cluster has some of level {needed}; \
         upgrade it first"
    )))
}

/// Checks that a node being added is the same node as the existing member with its id: it has the
/// same disk and, if it is a learner, the same address.
fn check_known(
    id: u64,
    is_voter: bool,
    known: &Member,
    found: &Member,
) -> Result<(), MembershipError> {
    if !known.disk.is_empty() && known.disk != found.disk {
        let text = disk_lost(id, &known.disk, &found.disk);
        return Err(MembershipError::Rejected(text));
    }
    // A voter's address need not match, because the cluster already reaches the voter, possibly at
    // another address.
    if is_voter || known.addr == found.addr {
        return Ok(());
    }
    Err(MembershipError::Rejected(format!(
        "controller {id} is a learner at {} already; if it has moved to {}, remove it first \
         (`hearth controllers remove {id}`)",
        known.addr, found.addr
    )))
}

/// Returns the voter with the longest log among those that respond and have caught up. Each voter
/// has its id, its progress, and the index of the last entry that it has of the leader's log.
fn choose_successor(voters: impl Iterator<Item = (u64, Progress, Option<u64>)>) -> Option<u64> {
    voters
        .filter(|(_, progress, _)| *progress == Progress::CaughtUp)
        .max_by_key(|(_, _, matched)| *matched)
        .map(|(id, _, _)| id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_successor_has_the_longest_log_of_the_voters_that_respond() {
        let voters = [
            (2, Progress::Silent, Some(90)),
            (3, Progress::Behind(80), Some(10)),
            (4, Progress::CaughtUp, Some(89)),
            (5, Progress::CaughtUp, Some(88)),
        ];
        assert_eq!(choose_successor(voters.into_iter()), Some(4));
        assert_eq!(choose_successor(voters.into_iter().take(2)), None);
    }

    #[test]
    fn a_member_may_be_added_again_where_it_is_and_with_its_disk_only() {
        let member = |addr: &str, disk: &str| Member {
            addr: addr.to_owned(),
            disk: disk.to_owned(),
        };
        let known = member("a:1", "disk");
        let check = |is_voter, found: &Member| match check_known(4, is_voter, &known, found) {
            Ok(()) => String::new(),
            Err(error) => error.to_string(),
        };
        for is_voter in [false, true] {
            assert_eq!(check(is_voter, &known), "");
            let lost = check(is_voter, &member("a:1", "other"));
            assert!(lost.contains("has lost its data"), "{lost}");
        }
        assert_eq!(check(true, &member("b:1", "disk")), "");
        let moved = check(false, &member("b:1", "disk"));
        assert!(moved.contains("learner at a:1 already"), "{moved}");
    }

    #[test]
    fn a_node_of_an_earlier_release_is_not_let_in() {
        assert_eq!(check_release(4, 9, 9), Ok(()));
        assert_eq!(check_release(4, 10, 9), Ok(()));
        let rejected = check_release(4, 8, 9).unwrap_err().to_string();
        assert!(rejected.contains("upgrade it first"), "{rejected}");
    }
}
