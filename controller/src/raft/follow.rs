//! Serves proposals and linearizable reads on any node. The leader executes them itself, and other
//! nodes forward them to the leader. A failed attempt is retried if it certainly had no effect.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hearth_core::Backoff;
use hearth_proto::internal::v1 as pb;
use openraft::ReadPolicy;
use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, ForwardToLeader, LinearizableReadError, RaftError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug_span};

use super::codec;
use super::consensus::{CommittedCommand, ConsensusInner};
use super::error::{ProposeError, ReadError};
use super::machine::Machine;
use super::peers::{Lane, never_sent, request};
use super::types::{Command, TypeConfig};
use super::watcher::Leadership;

/// The shortest and the longest pause between attempts, with exponential backoff in between. A new
/// leader needs a few milliseconds for its first heartbeats, and an election takes several hundred.
/// A change of leader ends the pause early, so a long pause adds latency only when the same leader
/// regains its quorum.
const BACKOFF: Backoff = Backoff::from_millis(2, 250);
/// How long to keep waiting for a forwarded request's response after another node has become
/// leader.
const LAST_WORD: Duration = Duration::from_millis(100);

/// The reasons why a node did not execute a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RequestFailure {
    /// The node does not lead, or its lease has expired. Nothing happened: try the leader.
    NotLeader(Option<(u64, String)>),
    /// The command is too large. Nothing happened, and a retry will not help.
    TooLarge(usize),
    /// Nothing happened: the node is stopping, or cannot be reached.
    Unavailable(String),
    /// The command may or may not have been executed.
    Unknown(String),
}

impl RequestFailure {
    /// Whether nothing happened and a retry may succeed soon.
    fn is_retryable(&self) -> bool {
        match self {
            Self::NotLeader(_) | Self::Unavailable(_) => true,
            Self::TooLarge(_) | Self::Unknown(_) => false,
        }
    }
}

/// Decides when to retry a request. The first attempt starts as soon as a leader is known. After a
/// rejection, the next attempt starts after a pause, or immediately if the leader has changed.
struct RetrySchedule {
    pause: Duration,
    tried: Leadership,
    leadership: watch::Receiver<Leadership>,
}

impl RetrySchedule {
    fn new(leadership: watch::Receiver<Leadership>) -> Self {
        Self {
            pause: BACKOFF.first,
            tried: Leadership::default(),
            leadership,
        }
    }

    /// Waits for a leader, since no other node can execute the request. Returns early when this
    /// node stops.
    async fn wait_for_leader(&mut self, stop: &CancellationToken) {
        let is_known = |leadership: &Leadership| leadership.leader.is_some();
        tokio::select! {
            known = self.leadership.wait_for(is_known) => {
                // Harmless: the channel closes only when Raft stops, and the next attempt reports
                // that.
                if let Ok(known) = known {
                    self.tried = known.clone();
                }
            }
            () = stop.cancelled() => {}
        }
    }

    /// Sleeps before the next attempt. If a leader or a term appears that has not been tried yet,
    /// returns early and resets the backoff.
    async fn pause(&mut self) {
        let tried = &self.tried;
        let is_other = |now: &Leadership| now.leader.is_some() && now != tried;
        let other = tokio::time::timeout(self.pause, self.leadership.wait_for(is_other)).await;
        self.pause = match other {
            Ok(Ok(_)) => BACKOFF.first,
            // Harmless: both errors mean that no other leader has appeared.
            Ok(Err(_)) | Err(_) => BACKOFF.after(self.pause),
        };
    }
}

impl<M: Machine> ConsensusInner<M> {
    /// Proposes on whichever node leads, for at most `timeout`.
    pub(super) async fn propose(
        &self,
        command: Bytes,
        repeatable: bool,
        timeout: Duration,
    ) -> Result<CommittedCommand, ProposeError> {
        if command.len() > self.limits.max_command_bytes {
            return Err(self.too_large(command.len()));
        }
        // Set while the command is in flight. If the deadline passes during that time, the
        // command's outcome is unknown.
        let sent = AtomicBool::new(false);
        let span = debug_span!("raft_propose", bytes = command.len());
        let tries = self
            .propose_somewhere(command, repeatable, &sent)
            .instrument(span);
        match tokio::time::timeout(timeout, tries).await {
            Ok(Ok(proposed)) => Ok(proposed),
            Ok(Err(RequestFailure::TooLarge(bytes))) => Err(self.too_large(bytes)),
            Ok(Err(RequestFailure::Unknown(detail))) => Err(ProposeError::OutcomeUnknown(detail)),
            Ok(Err(RequestFailure::NotLeader(leader))) => Err(ProposeError::NotLeader { leader }),
            Ok(Err(RequestFailure::Unavailable(detail))) => Err(ProposeError::Unavailable(detail)),
            Err(_) if sent.load(Ordering::Relaxed) => Err(ProposeError::OutcomeUnknown(format!(
                "no response within {timeout:?}"
            ))),
            Err(_) => Err(ProposeError::NotLeader {
                leader: self.signals.leadership.borrow().leader.clone(),
            }),
        }
    }

    /// Waits until this node has applied everything that was committed when the call started.
    pub(super) async fn read_index(&self) -> Result<u64, ReadError> {
        let tries = self
            .read_index_somewhere()
            .instrument(debug_span!("raft_read_index"));
        let no_leader = || ReadError::NoLeader {
            leader: self.signals.leadership.borrow().leader.clone(),
        };
        let needed = match tokio::time::timeout(self.limits.request_timeout, tries).await {
            Ok(Ok(index)) => index,
            Ok(Err(RequestFailure::Unavailable(detail))) if self.stop.is_cancelled() => {
                return Err(ReadError::Stopped(detail));
            }
            Ok(Err(_)) | Err(_) => return Err(no_leader()),
        };
        self.wait_until_applied(needed).await?;
        Ok(needed)
    }

    /// Waits until this node has applied the entry with the index `needed`.
    pub(super) async fn wait_until_applied(&self, needed: u64) -> Result<(), ReadError> {
        let mut applied = self.cell.applied();
        let caught_up = applied.wait_for(|applied| *applied >= needed);
        match tokio::time::timeout(self.limits.request_timeout, caught_up).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(ReadError::Behind {
                needed,
                applied: *self.cell.applied().borrow(),
            }),
        }
    }

    /// Retries until a leader accepts the command. The caller sets the deadline.
    async fn propose_somewhere(
        &self,
        command: Bytes,
        repeatable: bool,
        sent: &AtomicBool,
    ) -> Result<CommittedCommand, RequestFailure> {
        let mut tries = RetrySchedule::new(self.signals.leadership.clone());
        let mut leader_timeout = std::pin::pin!(tokio::time::sleep(self.limits.leader_timeout));
        let mut unknown = None;
        loop {
            tokio::select! {
                () = &mut leader_timeout => return Err(unknown.unwrap_or(RequestFailure::NotLeader(None))),
                () = tries.wait_for_leader(&self.stop) => {}
            }
            sent.store(true, Ordering::Relaxed);
            let result = match self.leader_elsewhere() {
                None => self.propose_here(command.clone()).await,
                Some((id, address)) => {
                    let forward = self.forward(id, address, command.clone());
                    let late = || RequestFailure::Unknown(format!("node {id} leads no more"));
                    // An idempotent command does not wait for a deposed leader's late response,
                    // because it can safely be proposed again.
                    let grace = if repeatable {
                        Duration::ZERO
                    } else {
                        LAST_WORD
                    };
                    let response = self.unless_deposed(id, grace, forward).await;
                    response.unwrap_or_else(|| Err(late()))
                }
            };
            sent.store(false, Ordering::Relaxed);
            let may_repeat = |rejection: &RequestFailure| {
                rejection.is_retryable()
                    || (repeatable && matches!(rejection, RequestFailure::Unknown(_)))
            };
            match result {
                Err(rejection) if may_repeat(&rejection) && !self.stop.is_cancelled() => {
                    if matches!(rejection, RequestFailure::Unknown(_)) {
                        unknown = Some(rejection.clone());
                    }
                    tokio::select! {
                        // If any earlier attempt had an unknown outcome, report that: it may have
                        // had an effect even though the last attempt did not.
                        () = &mut leader_timeout => return Err(unknown.unwrap_or(rejection)),
                        () = tries.pause() => {}
                    }
                }
                other => return other,
            }
        }
    }

    /// Retries until a leader with a quorum responds. The caller sets the deadline.
    async fn read_index_somewhere(&self) -> Result<u64, RequestFailure> {
        let mut tries = RetrySchedule::new(self.signals.leadership.clone());
        loop {
            tries.wait_for_leader(&self.stop).await;
            let result = match self.leader_elsewhere() {
                None => self.read_index_here().await,
                Some((id, address)) => {
                    let response = self.unless_deposed(
                        id,
                        Duration::ZERO,
                        self.request_read_index(id, address),
                    );
                    let response = response.await;
                    response.unwrap_or_else(|| {
                        Err(RequestFailure::Unavailable(format!(
                            "node {id} leads no more"
                        )))
                    })
                }
            };
            match result {
                Err(rejection) if rejection.is_retryable() && !self.stop.is_cancelled() => {}
                other => return other,
            }
            tries.pause().await;
        }
    }

    /// Waits for the leader's response to a forwarded request. Returns `None` if another node has
    /// become leader and the response does not arrive soon after, because a stopped or partitioned
    /// leader would never respond.
    async fn unless_deposed<T>(
        &self,
        id: u64,
        grace: Duration,
        response: impl Future<Output = T>,
    ) -> Option<T> {
        let mut leadership = self.signals.leadership.clone();
        let deposed = async {
            let is_other = |l: &Leadership| l.leader.as_ref().is_some_and(|(now, _)| *now != id);
            if leadership.wait_for(is_other).await.is_err() {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(grace).await;
        };
        tokio::select! {
            response = response => Some(response),
            () = deposed => None,
        }
    }

    fn too_large(&self, bytes: usize) -> ProposeError {
        let limit = self.limits.max_command_bytes;
        ProposeError::TooLarge { bytes, limit }
    }

    fn leader_elsewhere(&self) -> Option<(u64, String)> {
        let leadership: Leadership = self.signals.leadership.borrow().clone();
        leadership
            .leader
            .filter(|(id, _)| *id != self.peers.node_id)
    }

    /// Proposes the command if this node leads.
    pub(super) async fn propose_here(
        &self,
        command: Bytes,
    ) -> Result<CommittedCommand, RequestFailure> {
        if command.len() > self.limits.max_command_bytes {
            return Err(RequestFailure::TooLarge(command.len()));
        }
        if self.stop.is_cancelled() {
            return Err(RequestFailure::Unavailable(
                "this node is stopping".to_owned(),
            ));
        }
        // Reject the command at once if the quorum is lost. Otherwise it would be appended here but
        // not committed, and the caller would wait in vain.
        if self.has_lost_quorum() {
            return Err(RequestFailure::NotLeader(None));
        }
        // The write completes when a majority has stored the command and this node has applied it.
        let write = self.raft.client_write(Command(command));
        match write.instrument(debug_span!("raft_commit")).await {
            Ok(written) => Ok(CommittedCommand {
                index: written.log_id.index,
                reply: written.data,
            }),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Err(self.not_leader(to))
            }
            Err(error) => Err(RequestFailure::Unknown(error.to_string())),
        }
    }

    /// Whether this node believes that it leads, but has not heard from a majority for so long that
    /// another node may lead.
    pub(super) fn has_lost_quorum(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_alone = metrics.membership_config.membership().voter_ids().count() < 2;
        let acked = metrics.last_quorum_acked.as_ref();
        !is_alone && acked.is_some_and(|acked| acked.elapsed() > self.limits.lease)
    }

    /// Returns the index that a linearizable read needs, if this node leads and a quorum confirms
    /// it.
    pub(super) async fn read_index_here(&self) -> Result<u64, RequestFailure> {
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(self.not_leader(to))
            }
            Err(error) => Err(RequestFailure::Unavailable(error.to_string())),
        }
    }

    fn not_leader(&self, to: ForwardToLeader<TypeConfig>) -> RequestFailure {
        let leader = to.leader_id.and_then(|id| {
            let recorded = to.leader_node.as_ref().map(|node| node.addr.as_str());
            Some((id, self.peers.known_address(id, recorded)?))
        });
        RequestFailure::NotLeader(leader)
    }

    async fn forward(
        &self,
        node: u64,
        address: String,
        command: Bytes,
    ) -> Result<CommittedCommand, RequestFailure> {
        use pb::forward_reply::Result as Reply;
        let mut client = self
            .peers
            .client(node, &address, Lane::Forward)
            .map_err(RequestFailure::Unavailable)?;
        let message = pb::ForwardRequest {
            header: self.peers.header(node),
            command,
        };
        match client
            .forward(request(message, self.limits.request_timeout))
            .await
        {
            Ok(reply) => match reply.into_inner().result {
                Some(Reply::Applied(applied)) => Ok(CommittedCommand {
                    index: applied.index,
                    reply: applied.reply.into(),
                }),
                Some(Reply::Rejection(rejection)) => Err(rejection_from_pb(rejection)),
                None => Err(RequestFailure::Unknown(
                    "the leader's response is empty".to_owned(),
                )),
            },
            Err(status) if never_sent(&status) => {
                Err(RequestFailure::Unavailable(status.message().to_owned()))
            }
            Err(status) => Err(RequestFailure::Unknown(format!(
                "node {node} did not respond: {}",
                status.message()
            ))),
        }
    }

    async fn request_read_index(&self, node: u64, address: String) -> Result<u64, RequestFailure> {
        use pb::read_index_reply::Result as Reply;
        let mut client = self
            .peers
            .client(node, &address, Lane::Forward)
            .map_err(RequestFailure::Unavailable)?;
        let message = pb::ReadIndexRequest {
            header: self.peers.header(node),
        };
        // Use only half of the request timeout, so that there is time left to ask a new leader.
        let timeout = self.limits.request_timeout / 2;
        let reply = client
            .read_index(request(message, timeout))
            .await
            .map_err(|status| RequestFailure::Unavailable(status.message().to_owned()))?;
        match reply.into_inner().result {
            Some(Reply::Index(index)) => Ok(index),
            Some(Reply::Rejection(rejection)) => Err(rejection_from_pb(rejection)),
            None => Err(RequestFailure::Unavailable(
                "the response is empty".to_owned(),
            )),
        }
    }
}

/// Converts a request failure to its protobuf form.
pub(super) fn rejection_to_pb(rejection: RequestFailure) -> pb::ForwardRejection {
    use pb::forward_rejection::Kind;
    let (kind, leader, detail) = match rejection {
        RequestFailure::NotLeader(leader) => (Kind::NotLeader, leader, String::new()),
        RequestFailure::TooLarge(bytes) => (Kind::TooLarge, None, bytes.to_string()),
        RequestFailure::Unavailable(detail) => (Kind::Unavailable, None, detail),
        RequestFailure::Unknown(detail) => (Kind::OutcomeUnknown, None, detail),
    };
    pb::ForwardRejection {
        kind: kind.into(),
        leader: leader.map(|(id, address)| codec::address_to_pb(id, address)),
        detail,
    }
}

/// Converts a request failure from its protobuf form. An unrecognized kind, sent by a newer
/// release, is treated as an unknown outcome.
fn rejection_from_pb(rejection: pb::ForwardRejection) -> RequestFailure {
    use pb::forward_rejection::Kind;
    match rejection.kind() {
        Kind::NotLeader => RequestFailure::NotLeader(
            rejection
                .leader
                .map(|leader| (leader.node_id, leader.address)),
        ),
        // Harmless: the request fails in any case, and the size is only for the message.
        Kind::TooLarge => RequestFailure::TooLarge(rejection.detail.parse().unwrap_or(usize::MAX)),
        Kind::Unavailable => RequestFailure::Unavailable(rejection.detail),
        Kind::OutcomeUnknown | Kind::Unspecified => RequestFailure::Unknown(rejection.detail),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_survive_the_wire() {
        for rejection in [
            RequestFailure::NotLeader(None),
            RequestFailure::NotLeader(Some((3, "host:1".to_owned()))),
            RequestFailure::TooLarge(70_000),
            RequestFailure::Unavailable("stopping".to_owned()),
            RequestFailure::Unknown("lost".to_owned()),
        ] {
            assert_eq!(
                rejection_from_pb(rejection_to_pb(rejection.clone())),
                rejection
            );
        }
    }

    fn led_by(id: Option<u64>) -> Leadership {
        Leadership {
            leader: id.map(|id| (id, format!("host:{id}"))),
            ..Leadership::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_begin_at_once_when_a_leader_is_elected() {
        let stop = CancellationToken::new();
        let (sender, leadership) = watch::channel(led_by(None));
        let mut tries = RetrySchedule::new(leadership);
        let minute = Duration::from_secs(60);
        let early = tokio::time::timeout(minute, tries.wait_for_leader(&stop)).await;
        assert!(early.is_err(), "nobody leads, and it was tried");

        sender.send_replace(led_by(Some(1)));
        tries.wait_for_leader(&stop).await;
        let short = tokio::time::timeout(2 * BACKOFF.first, tries.pause()).await;
        assert!(short.is_ok(), "the first pause is long");
        for _ in 0..8 {
            tries.pause().await;
        }
        let long = tokio::time::timeout(BACKOFF.limit / 2, tries.pause()).await;
        assert!(long.is_err(), "the tenth pause is short");

        sender.send_replace(led_by(Some(2)));
        let none = tokio::time::timeout(Duration::from_millis(1), tries.pause()).await;
        assert!(none.is_ok(), "another leader was not tried at once");

        sender.send_replace(led_by(None));
        stop.cancel();
        tries.wait_for_leader(&stop).await;
    }
}
