//! The gRPC service for operator commands: adding and removing controllers, and removing a dead
//! worker. Any controller accepts these commands, and forwards to the leader those that only the
//! leader can execute.

use std::collections::BTreeSet;
use std::time::Duration;

use hearth_core::ids::NodeId;
use hearth_node::grpc;
use hearth_node::tls::NodeRole;
use hearth_proto::internal::v1 as pb;
use hearth_proto::status::to_status;
use pb::cluster_admin_client::ClusterAdminClient;
use pb::cluster_admin_server::ClusterAdmin;
use tonic::{Code, Request, Response, Status};

use super::control::unavailable;
use super::forward::{ControllerChannels, forwarded, is_forwarded};
use super::readers::Readers;
use crate::leader::LeaderWatch;
use crate::machine::ReplicatedState;
use crate::membership::check_name;
use crate::messages::log::MessageLog;
use crate::messages::members;
use crate::promotion::{LearnerPromoter, VOTERS_MAX};
use crate::raft::{Consensus, MembershipError, Progress, ProposeError};
use crate::state::command::{ClusterRole, Command};
use crate::state::reply::Reply;

/// Timeout for a membership change at the leader. It includes copying code blobs and updating the
/// message log's group.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for the message log's Raft groups to adopt a membership change of the metadata group.
/// That usually takes a second or two, but a new controller must first receive the groups' data.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a leaving controller to transfer its leaderships of the message log's groups.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a request to add a controller waits for it to become a voter. After that, the response
/// says what the new controller still lacks, and the caller retries.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which an add request checks whether the new controller has become a voter.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of polls after which the local member list is certain to show a committed addition. A
/// controller that is missing from the list after that has been removed again.
const LAGGING_POLLS: u32 = 60;

/// Timeout for the leader's response to a forwarded request.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between two attempts at a membership change while no leader is known. The pause ends early
/// when the leadership changes.
const TRY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum attempts per membership change. With the pauses between them they last ten seconds,
/// which is longer than an election.
const TRIES_MAX: u32 = 100;

/// The maximum size of a worker's approved labels. Those of any registration fit.
const LABELS_MAX_BYTES: usize = 33 * 1024;

/// A change of controller membership.
#[derive(Clone, Debug)]
enum MembershipChange {
    Add(pb::AddControllerRequest),
    Remove(pb::RemoveControllerRequest),
}

/// Turns the timeout of an addition into `Aborted` if the new controller responds. It is then still
/// catching up, which may take hours with long queues, and `hearth controllers add` keeps waiting.
fn add_error(status: Status, progress: Progress) -> Status {
    if status.code() == Code::DeadlineExceeded && progress != Progress::Silent {
        return Status::aborted(status.message());
    }
    status
}

#[derive(Clone, Debug)]
pub(crate) struct AdminService {
    pub(crate) consensus: Consensus<ReplicatedState>,
    pub(crate) controllers: ControllerChannels,
    pub(crate) leader: LeaderWatch,
    pub(crate) readers: Readers,
    /// The message log. Its Raft groups adopt every membership change of the metadata group.
    pub(crate) messages: MessageLog,
    /// Promotes newly added controllers from learners to voters.
    pub(crate) joining: LearnerPromoter,
}

impl AdminService {
    fn leads(&self) -> bool {
        self.consensus.leadership().is_leader
    }

    fn members_reply(&self) -> pb::MembersReply {
        let members = self.consensus.members();
        let leadership = self.consensus.leadership();
        let member = |voter| move |(id, addr): (u64, String)| pb::Member { id, addr, voter };
        pb::MembersReply {
            members: members
                .voters
                .into_iter()
                .map(member(true))
                .chain(members.learners.into_iter().map(member(false)))
                .collect(),
            leader_id: leadership.leader.map_or(0, |(id, _)| id),
            term: leadership.term,
            release: hearth_node::version().to_owned(),
            gateways: self.readers.all(),
        }
    }

    /// Applies a membership change at the leader. If no leader is reachable, for example because
    /// the leader has just been removed, the change is retried. Retrying is safe because membership
    /// changes are idempotent.
    async fn change(
        &self,
        change: MembershipChange,
        sent_on: bool,
    ) -> Result<pb::MembersReply, Status> {
        if sent_on {
            return self.change_as_leader(&change).await;
        }
        let mut leadership = self.consensus.watch_leadership();
        let mut last = Status::unavailable("no leader applied the change");
        for _ in 0..TRIES_MAX {
            leadership.mark_unchanged();
            match self.change_at_leader(&change).await {
                Err(status) if status.code() == Code::Unavailable => last = status,
                done => return done,
            }
            // Harmless: this is only a pause before the next attempt.
            drop(tokio::time::timeout(TRY_PAUSE, leadership.changed()).await);
        }
        Err(last)
    }

    async fn change_at_leader(
        &self,
        change: &MembershipChange,
    ) -> Result<pb::MembersReply, Status> {
        if self.leads() {
            return self.change_as_leader(change).await;
        }
        let mut client = ClusterAdminClient::new(self.controllers.to_leader()?);
        let reply = match change.clone() {
            MembershipChange::Add(add) => {
                let call = client.add_controller(forwarded(add));
                grpc::with_deadline(call, CHANGE_TIMEOUT).await
            }
            MembershipChange::Remove(remove) => {
                let call = client.remove_controller(forwarded(remove));
                grpc::with_deadline(call, CHANGE_TIMEOUT).await
            }
        };
        reply.map(Response::into_inner)
    }

    async fn change_as_leader(
        &self,
        change: &MembershipChange,
    ) -> Result<pb::MembersReply, Status> {
        if !self.leads() {
            return Err(Status::unavailable("the leader has just changed"));
        }
        match change {
            MembershipChange::Add(request) => {
                let added = async {
                    self.add(request).await?;
                    self.wait_for_message_log().await
                };
                let added = added.await;
                added.map_err(|status| add_error(status, self.consensus.progress(request.id)))?;
            }
            MembershipChange::Remove(request) => {
                self.remove(request.id).await?;
                self.wait_for_message_log().await?;
            }
        }
        Ok(self.members_reply())
    }

    /// Waits until the message log's Raft groups have the same voters as the metadata group, so
    /// that the operator does not stop a controller that those groups still need.
    async fn wait_for_message_log(&self) -> Result<(), Status> {
        let requested = self.consensus.members().voters;
        if members::wait_for_voters(&self.messages, &requested, FOLLOW_TIMEOUT).await {
            return Ok(());
        }
        Err(Status::deadline_exceeded(
            "waiting for the message log to move to the new set of controllers, which takes longer with long queues. \
             Keep all controllers running until this command succeeds. If it exits before that, run it again",
        ))
    }

    async fn add(&self, request: &pb::AddControllerRequest) -> Result<(), Status> {
        if request.id == 0 || request.addr.is_empty() {
            return Err(Status::invalid_argument("id and address are needed"));
        }
        let role = NodeRole::Controller.as_str();
        self.consensus
            .read(|m| check_name(&m.state().nodes.revocations, role, request.id))?;
        let members = self.consensus.members();
        if members.voters.len() >= VOTERS_MAX && !members.voters.contains_key(&request.id) {
            return Err(Status::failed_precondition(format!(
                "there are {VOTERS_MAX} controllers already; remove one first"
            )));
        }
        let added = self.consensus.add_learner(request.id, &request.addr).await;
        added.map_err(|error| status(&error))?;
        self.wait_until_voter(request.id, &request.addr).await
    }

    /// Waits until an added controller is a voter. The leader promotes it even if no request is
    /// waiting.
    async fn wait_until_voter(&self, id: u64, addr: &str) -> Result<(), Status> {
        // A controller that is missing from the local member list may not be listed yet, or may
        // have been removed before the first poll. So it counts as removed only if it was listed
        // before, or after `LAGGING_POLLS` polls.
        let (mut was_member, mut checks) = (false, 0);
        let voting = async {
            loop {
                let members = self.consensus.members();
                if !self.leads() {
                    return Err(Status::unavailable("the leader has just changed"));
                }
                if !members.changing && members.voters.contains_key(&id) {
                    return Ok(());
                }
                let is_member =
                    members.learners.contains_key(&id) || members.voters.contains_key(&id);
                if was_member && !is_member {
                    // Return a final error, because a retry of the addition would bring the removed
                    // controller back.
                    return Err(Status::failed_precondition(format!(
                        "controller {id} was removed while it was being added"
                    )));
                }
                checks += 1;
                was_member = is_member || checks >= LAGGING_POLLS;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        // Harmless: after the timeout, the code below reports what blocks the promotion.
        if let Ok(done) = tokio::time::timeout(JOIN_TIMEOUT, voting).await {
            return done;
        }
        let obstacle = self
            .joining
            .promotion_blocker(id, addr, &mut BTreeSet::new())
            .await;
        let obstacle = obstacle.map_or_else(String::new, |obstacle| format!(": {obstacle}"));
        Err(Status::deadline_exceeded(format!(
            "controller {id} is a learner and does not vote yet{obstacle}. The leader promotes it \
             automatically when it has caught up"
        )))
    }

    async fn remove(&self, id: u64) -> Result<(), Status> {
        let members = self.consensus.members();
        if members.voters.len() == 1 && members.voters.contains_key(&id) {
            return Err(Status::failed_precondition(
                "the last controller cannot be removed",
            ));
        }
        let mut stay = members.voters;
        stay.remove(&id);
        self.check_code_copies(&Vec::from_iter(stay.into_values()))
            .await?;
        // A removed controller may never receive its own removal. If it led a message group, that
        // group would keep it as a voter. So it is drained first, which transfers its leaderships.
        let (role, node) = (ClusterRole::Controller, NodeId(id));
        let set_drain = |drain| Command::SetDrain { role, node, drain };
        if members::leads_a_group(&self.messages, id) {
            self.propose(&set_drain(true)).await?;
            members::wait_until_it_leads_none(&self.messages, id, TRANSFER_TIMEOUT).await;
        }
        // For the same reason it could not see the groups follow, so another leader removes it.
        if id == self.consensus.node_id() {
            self.consensus.hand_over().await;
            return Err(Status::unavailable(
                "the leader to be removed transfers its leadership",
            ));
        }
        let removed = self.consensus.remove(id).await;
        removed.map_err(|error| status(&error))?;
        if self
            .consensus
            .read(|m| m.state().nodes.is_drain_requested(role, node))
        {
            self.propose(&set_drain(false)).await?;
        }
        Ok(())
    }

    /// Checks that a majority of the controllers at `addrs` (the members after the change) stores
    /// the code of every function.
    async fn check_code_copies(&self, addrs: &[String]) -> Result<(), Status> {
        let Some(copies) = &self.joining.copies else {
            return Ok(());
        };
        if copies.are_at_majority_of(addrs).await {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "the code of all functions is not yet with a majority of {}; try again",
            addrs.join(", ")
        )))
    }
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl ClusterAdmin for AdminService {
    async fn add_controller(
        &self,
        request: Request<pb::AddControllerRequest>,
    ) -> Result<Response<pb::MembersReply>, Status> {
        let sent_on = is_forwarded(&request);
        let change = MembershipChange::Add(request.into_inner());
        self.change(change, sent_on).await.map(Response::new)
    }

    async fn remove_controller(
        &self,
        request: Request<pb::RemoveControllerRequest>,
    ) -> Result<Response<pb::MembersReply>, Status> {
        let sent_on = is_forwarded(&request);
        let change = MembershipChange::Remove(request.into_inner());
        self.change(change, sent_on).await.map(Response::new)
    }

    async fn members(
        &self,
        _request: Request<pb::MembersRequest>,
    ) -> Result<Response<pb::MembersReply>, Status> {
        Ok(Response::new(self.members_reply()))
    }

    async fn snapshot(
        &self,
        _request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<pb::SnapshotReply>, Status> {
        let triggered = self.consensus.trigger_snapshot().await;
        triggered.map_err(|error| status(&error))?;
        Ok(Response::new(pb::SnapshotReply {}))
    }

    async fn forget_worker(
        &self,
        request: Request<pb::ForgetWorkerRequest>,
    ) -> Result<Response<pb::ForgetWorkerReply>, Status> {
        let id = NodeId(request.get_ref().id);
        if self.leader.borrow().is_none() && !is_forwarded(&request) {
            let mut client = ClusterAdminClient::new(self.controllers.to_leader()?);
            let call = client.forget_worker(forwarded(request.into_inner()));
            return grpc::with_deadline(call, FORWARD_TIMEOUT).await;
        }
        let request = request.into_inner();
        let known = self.consensus.read(|m| {
            let worker = m.state().nodes.worker(id);
            worker.map(|worker| worker.reachable)
        });
        match known {
            None => {
                return Err(Status::not_found(format!("there is no worker {id}")));
            }
            Some(true) if !request.force => {
                return Err(Status::failed_precondition(format!(
                    "worker {id} is alive: drain and stop it first, or use --force"
                )));
            }
            Some(_) => {}
        }
        self.remove_member(NodeRole::Worker, id.0).await?;
        Ok(Response::new(pb::ForgetWorkerReply {}))
    }

    async fn revoke(
        &self,
        request: Request<pb::RevokeRequest>,
    ) -> Result<Response<pb::RevokeReply>, Status> {
        let pb::RevokeRequest { role, id, undo } = request.into_inner();
        let role = role.parse::<NodeRole>();
        let role = role.map_err(|error| Status::invalid_argument(error.to_string()))?;
        if undo {
            self.set_revoked(role, id, false).await?;
        } else {
            self.remove_member(role, id).await?;
        }
        Ok(Response::new(pb::RevokeReply {}))
    }

    async fn approve_labels(
        &self,
        request: Request<pb::ApproveLabelsRequest>,
    ) -> Result<Response<pb::ApproveLabelsReply>, Status> {
        let pb::ApproveLabelsRequest { worker, labels } = request.into_inner();
        let bytes: usize = labels.iter().map(|(k, v)| k.len() + v.len() + 1).sum();
        if bytes > LABELS_MAX_BYTES {
            return Err(Status::invalid_argument(format!(
                "the labels of a worker have at most {LABELS_MAX_BYTES} bytes"
            )));
        }
        self.propose(&Command::ApproveLabels {
            worker: NodeId(worker),
            labels: labels.into_iter().collect(),
        })
        .await?;
        Ok(Response::new(pb::ApproveLabelsReply {}))
    }

    async fn drain(
        &self,
        request: Request<pb::DrainRequest>,
    ) -> Result<Response<pb::DrainReply>, Status> {
        let request = request.into_inner();
        let role = match request.role.as_str() {
            "controller" => ClusterRole::Controller,
            "worker" => ClusterRole::Worker,
            "gateway" => ClusterRole::Gateway,
            other => {
                return Err(Status::invalid_argument(format!(
                    "`{other}` is no role of a node"
                )));
            }
        };
        self.propose(&Command::SetDrain {
            role,
            node: NodeId(request.id),
            drain: !request.undo,
        })
        .await?;
        Ok(Response::new(pb::DrainReply {}))
    }
}

impl AdminService {
    /// Revokes the certificates of a node or an operator, and frees what a worker holds.
    async fn remove_member(&self, role: NodeRole, id: u64) -> Result<(), Status> {
        if role == NodeRole::Operator && id == 0 {
            return Err(Status::failed_precondition(
                "operator 0 is everyone who has the CA's key: replace the CA with `hearth ca rotate`",
            ));
        }
        if role == NodeRole::Controller {
            let caught_up = self.consensus.read_index().await;
            caught_up.map_err(|error| unavailable(error.to_string()))?;
            let members = self.consensus.members();
            if members.voters.contains_key(&id) || members.learners.contains_key(&id) {
                return Err(Status::failed_precondition(format!(
                    "controller {id} is a member: run `hearth controllers remove {id}` first"
                )));
            }
        }
        // The revocation is first, so that a worker cannot register again in between.
        self.set_revoked(role, id, true).await?;
        if role == NodeRole::Worker {
            let worker = NodeId(id);
            super::interfaces::close_all(&self.consensus, worker).await?;
            self.propose(&Command::ForgetWorker { worker }).await?;
        }
        Ok(())
    }

    async fn set_revoked(&self, role: NodeRole, id: u64, revoked: bool) -> Result<(), Status> {
        let command = Command::SetRevoked {
            role: role.as_str().to_owned(),
            id,
            revoked,
        };
        self.propose(&command).await?;
        tracing::info!(%role, id, revoked, "the revoked certificates have changed");
        Ok(())
    }

    /// Commits an operator's command. It may be proposed more than once, so it must be idempotent.
    async fn propose(&self, command: &Command) -> Result<(), Status> {
        let committed = self.consensus.commit_idempotent(command).await;
        let reply = committed.map_err(|error| match error {
            ProposeError::Level { .. } => Status::failed_precondition(error.to_string()),
            ProposeError::NotLeader { .. }
            | ProposeError::TooLarge { .. }
            | ProposeError::Unavailable(_)
            | ProposeError::OutcomeUnknown(_) => unavailable(error.to_string()),
        })?;
        if let Reply::Refused(error) = reply {
            return Err(to_status(&error));
        }
        Ok(())
    }
}

fn status(error: &MembershipError) -> Status {
    match error {
        MembershipError::Rejected(_) => Status::failed_precondition(error.to_string()),
        // The new controller does not respond. This is not worth a retry, because another leader
        // would not reach it either.
        MembershipError::Silent { .. } => Status::deadline_exceeded(error.to_string()),
        MembershipError::Busy
        | MembershipError::NotLeader { .. }
        | MembershipError::Timeout { .. }
        | MembershipError::Stopped(_) => unavailable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_controller_that_responds_counts_as_catching_up() {
        let code = |code, progress| add_error(Status::new(code, ""), progress).code();
        let late = Code::DeadlineExceeded;
        assert_eq!(code(late, Progress::Behind(9)), Code::Aborted);
        assert_eq!(code(late, Progress::CaughtUp), Code::Aborted);
        assert_eq!(code(late, Progress::Silent), late);
        assert_eq!(code(Code::NotFound, Progress::CaughtUp), Code::NotFound);
    }
}
