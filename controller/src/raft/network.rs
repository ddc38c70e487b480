//! This node's requests to its peers on behalf of openraft. Every request has a deadline, since a
//! partition leaves connections open and silent.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use hearth_node::blocking;
use hearth_proto::internal::v1 as pb;
use hearth_proto::internal::v1::raft_peer_client::RaftPeerClient;
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::append_stream::AppendStream;
use super::codec::{self, CodecError};
use super::machine::StateStream;
use super::peers::{Lane, Peers, request};
use super::store::LogStore;
use super::types::{LogId, Member, Snapshot, SnapshotData, TypeConfig, Vote};
use super::{config, snapshot_file};

/// Timeout of an append request that carries entries. It replaces openraft's own timeout, the
/// heartbeat interval, which is too short for a slow fsync on the follower or a full request on a
/// slow link.
const APPEND_TIMEOUT: Duration = Duration::from_secs(1);
/// Size of the chunks of a snapshot.
const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;

type RpcError = RPCError<TypeConfig>;

/// Calls [`super::Machine::export`] on this node's state.
#[derive(Clone, derive_more::Debug)]
#[debug("StateExporter")]
pub(super) struct StateExporter(pub(super) Arc<dyn Fn() -> Option<StateStream> + Send + Sync>);

/// Creates the client through which openraft talks to each peer.
#[derive(Debug, Clone)]
pub(super) struct Network {
    pub(super) peers: Arc<Peers>,
    pub(super) log: LogStore,
    pub(super) exporter: StateExporter,
}

impl Network {
    fn peer(&self, target: u64, node: &Member, lane: Lane) -> Peer {
        Peer {
            peers: Arc::clone(&self.peers),
            target,
            recorded: node.addr.clone(),
            lane,
            common: CommonEntry::Unknown,
            appends: AppendStream::default(),
            exporter: self.exporter.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &Member) -> Peer {
        // openraft creates this client at the start of a term, before appending any entry of that
        // term. So the last log entry is the one that this leader had at its election, which the
        // peer probably has too.
        let common = self
            .log
            .last()
            .map_or(CommonEntry::Unknown, CommonEntry::Guess);
        Peer {
            common,
            ..self.peer(target, node, Lane::Log)
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Peer {
        self.peer(target, node, Lane::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Member) -> Peer {
        self.peer(target, node, Lane::Snapshot)
    }
}

/// The last entry that the peer's log shares with this leader's.
///
/// A new leader searches for that entry by bisection. With some thousand entries it asks a dozen
/// times, a few entries each, before the first write of its term can be committed. But the peer
/// nearly always has all entries that the leader had at its election. So this node first sends an
/// empty append after those entries. If the peer accepts it, openraft's next probes are answered
/// locally.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommonEntry {
    /// The entry is not known; openraft searches for it.
    Unknown,
    /// The peer probably has this entry, but has not confirmed it yet.
    Guess(LogId),
    /// The peer accepted an append after this entry from the leader with this vote.
    Known(Vote, LogId),
}

impl CommonEntry {
    /// Whether the peer has already confirmed everything in this append request, so that it can be
    /// acknowledged without sending it.
    fn covers(&self, rpc: &AppendEntriesRequest<TypeConfig>) -> bool {
        let last = rpc.entries.last().map(|entry| entry.log_id);
        match self {
            Self::Known(vote, upto) => *vote == rpc.vote && last.is_some_and(|last| last <= *upto),
            Self::Unknown | Self::Guess(_) => false,
        }
    }
}

/// openraft's client for one peer, on one lane (connection).
#[derive(Debug)]
pub(super) struct Peer {
    peers: Arc<Peers>,
    target: u64,
    recorded: String,
    lane: Lane,
    common: CommonEntry,
    appends: AppendStream,
    exporter: StateExporter,
}

impl Peer {
    fn client(&self, lane: Lane) -> Result<RaftPeerClient<Channel>, RpcError> {
        self.peers
            .client(self.target, &self.recorded, lane)
            .map_err(|error| Unreachable::from_string(error).into())
    }

    async fn within<T>(
        &self,
        action: RPCTypes,
        timeout: Duration,
        call: impl Future<Output = Result<Response<T>, Status>> + Send,
    ) -> Result<T, RpcError> {
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(rpc_error(&hearth_node::grpc::with_root_cause(status))),
            Err(_) => Err(Timeout {
                action,
                id: self.peers.node_id,
                target: self.target,
                timeout,
            }
            .into()),
        }
    }

    /// Sends an empty append to ask whether the peer has all entries that the leader had at its
    /// election. Any response other than success or conflict is returned for openraft to handle.
    async fn probe_common_entry(
        &mut self,
        vote: Vote,
        option: &RPCOption,
    ) -> Result<Option<AppendResult<TypeConfig>>, RpcError> {
        let CommonEntry::Guess(guess) = self.common else {
            return Ok(None);
        };
        let question = AppendEntriesRequest {
            vote,
            prev_log_id: Some(guess),
            entries: Vec::new(),
            leader_commit: None,
        };
        let timeout = option.hard_ttl().max(APPEND_TIMEOUT);
        let response = self.send_append(question, timeout).await?;
        self.common = match response {
            Ok(Some(accepted)) if accepted == guess => CommonEntry::Known(vote, guess),
            Ok(_) | Err(AppendError::Conflict { .. }) => CommonEntry::Unknown,
            Err(AppendError::HigherVote(_)) => return Ok(Some(response)),
        };
        Ok(None)
    }

    async fn send_append(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let message = pb::AppendEntriesRequest {
            header: self.peers.header(self.target),
            vote: Some(codec::vote_to_pb(&rpc.vote)),
            prev_log_id: rpc.prev_log_id.as_ref().map(codec::log_id_to_pb),
            entries: rpc.entries.iter().map(codec::entry_to_pb).collect(),
            leader_commit: rpc.leader_commit.as_ref().map(codec::log_id_to_pb),
        };
        let mut client = self.client(self.lane)?;
        let mut appends = std::mem::take(&mut self.appends);
        let call = async {
            if let Some(reply) = appends.send(&mut client, message.clone()).await {
                return Ok(Response::new(reply));
            }
            client.append_entries(request(message, timeout)).await
        };
        let reply = self.within(RPCTypes::AppendEntries, timeout, call).await;
        self.appends = appends;
        append_result(&rpc, reply?).map_err(malformed)
    }

    async fn request_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
        option: &RPCOption,
        query_only: bool,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let timeout = option.hard_ttl();
        let mut client = self.client(Lane::Control)?;
        let message = request(
            pb::VoteRequest {
                header: self.peers.header(self.target),
                vote: Some(codec::vote_to_pb(&rpc.vote)),
                last_log_id: rpc.last_log_id.as_ref().map(codec::log_id_to_pb),
                transfer_from: rpc.leadership_transfer_from.as_ref().map(codec::vote_to_pb),
            },
            timeout,
        );
        let call = async move {
            if query_only {
                client.pre_vote(message).await
            } else {
                client.vote(message).await
            }
        };
        let reply = self.within(RPCTypes::Vote, timeout, call).await?;
        let vote = codec::vote_from_pb(reply.vote).map_err(malformed)?;
        let last = codec::opt_log_id_from_pb(reply.last_log_id).map_err(malformed)?;
        Ok(VoteResponse::new(vote, last, reply.granted))
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        if rpc.entries.is_empty() {
            return self.send_append(rpc, option.hard_ttl()).await;
        }
        if let Some(response) = self.probe_common_entry(rpc.vote, &option).await? {
            return Ok(response);
        }
        if self.common.covers(&rpc) {
            return Ok(Ok(last_log_id(&rpc)));
        }
        let timeout = option.hard_ttl().max(APPEND_TIMEOUT);
        self.send_append(rpc, timeout).await
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(rpc, &option, false).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(rpc, &option, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut header = snapshot_file::header(&snapshot.meta, &snapshot.snapshot);
        let (state, mut bytes) = ((self.exporter.0)(), snapshot.snapshot.len());
        if let Some(state) = &state {
            header.format_version = snapshot_file::STREAM_VERSION;
            bytes = usize::try_from(state.bytes).unwrap_or(usize::MAX);
        }
        let timeout = config::snapshot_timeout(option.hard_ttl(), bytes);
        let start = pb::SnapshotStart {
            header: self.peers.header(self.target),
            vote: Some(codec::vote_to_pb(&vote)),
            snapshot: Some(header),
        };
        let mut client = self.client(Lane::Snapshot)?;
        let parts = transfer_parts(start, snapshot.snapshot, state);
        let call = async move { client.install_snapshot(request(parts, timeout)).await };
        let reply = tokio::select! {
            closed = cancel => return Err(closed.into()),
            reply = self.within(RPCTypes::InstallSnapshot, timeout, call) => reply?,
        };
        let vote = codec::vote_from_pb(reply.vote).map_err(malformed)?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let timeout = option.hard_ttl();
        let message = pb::TransferLeaderRequest {
            header: self.peers.header(self.target),
            from_leader: Some(codec::vote_to_pb(req.from_leader())),
            to_node: *req.to_node_id(),
            last_log_id: req.last_log_id().map(codec::log_id_to_pb),
        };
        let mut client = self.client(Lane::Control)?;
        let call = async move { client.transfer_leader(request(message, timeout)).await };
        let reply = self.within(RPCTypes::TransferLeader, timeout, call).await?;
        transfer_reply(reply).map_err(malformed)
    }

    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

/// Returns all messages of a transfer. The opaque type lets the compiler prove that the call is `Send`.
fn transfer_parts(
    start: pb::SnapshotStart,
    body: Bytes,
    state: Option<StateStream>,
) -> impl futures::Stream<Item = pb::InstallSnapshotRequest> + Send + 'static {
    snapshot_parts(start, body).chain(state_parts(state))
}

/// Splits a snapshot into the messages that transfer it: a start message, then the body in chunks.
fn snapshot_parts(
    start: pb::SnapshotStart,
    body: Bytes,
) -> impl futures::Stream<Item = pb::InstallSnapshotRequest> + Send + 'static {
    use pb::install_snapshot_request::Part;
    let mut rest = body;
    let chunks = std::iter::from_fn(move || {
        let length = rest.len().min(SNAPSHOT_CHUNK_BYTES);
        (length > 0).then(|| Part::Chunk(rest.split_to(length)))
    });
    let parts = std::iter::once(Part::Start(start)).chain(chunks);
    tokio_stream::iter(parts.map(|part| pb::InstallSnapshotRequest { part: Some(part) }))
}

/// Reads the frames of a state on disk, as fast as the peer takes them. After a failure the stream
/// is incomplete, and the peer rejects it.
fn state_parts(
    state: Option<StateStream>,
) -> futures::stream::BoxStream<'static, pb::InstallSnapshotRequest> {
    use pb::install_snapshot_request::Part;
    let parts = futures::stream::unfold(state, |state| async move {
        let mut state = state?;
        let read = blocking::run(move || (state.frames.next(), state));
        // Harmless: the task is cancelled at shutdown, or its panic is logged.
        let (frame, state) = read.await.ok()?;
        let frame = frame?.inspect_err(|error| tracing::error!(%error, "a state cannot be read"));
        // Harmless: the error is logged above.
        let part = Some(Part::Chunk(frame.ok()?.into()));
        Some((pb::InstallSnapshotRequest { part }, Some(state)))
    });
    parts.boxed()
}

/// Returns the entry up to which a follower's log matches the leader's once it has accepted all of
/// this request.
pub(super) fn last_log_id(rpc: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    let last = rpc.entries.last().map(|entry| entry.log_id);
    last.or(rpc.prev_log_id)
}

/// Converts the reply to `rpc`, which does not repeat the log ids of the request.
fn append_result(
    rpc: &AppendEntriesRequest<TypeConfig>,
    reply: pb::AppendEntriesReply,
) -> Result<AppendResult<TypeConfig>, CodecError> {
    use pb::append_entries_reply::Result as Reply;
    let missing = CodecError::missing("append reply");
    Ok(match reply.result.ok_or(missing)? {
        Reply::Success(_) => Ok(last_log_id(rpc)),
        Reply::Partial(partial) => Ok(codec::opt_log_id_from_pb(partial.log_id)?),
        Reply::Conflict(_) => {
            let missing = CodecError::missing("conflicting entry");
            let log_id = rpc.prev_log_id.ok_or(missing)?;
            Err(AppendError::Conflict { log_id, hint: None })
        }
        Reply::HigherVote(vote) => Err(AppendError::HigherVote(codec::vote_from_pb(Some(vote))?)),
    })
}

fn transfer_reply(
    reply: pb::TransferLeaderReply,
) -> Result<TransferLeaderResponse<TypeConfig>, CodecError> {
    use pb::transfer_leader_reply::Result as Reply;
    let missing = CodecError::missing("transfer reply");
    Ok(match reply.result.ok_or(missing)? {
        Reply::Accepted(_) => Ok(()),
        Reply::VoteChanged(votes) => Err(TransferLeaderError::VoteChanged {
            expected: codec::vote_from_pb(votes.expected)?,
            actual: codec::vote_from_pb(votes.actual)?,
        }),
        Reply::LogNotFlushed(logs) => Err(TransferLeaderError::LogNotFlushed {
            expected: codec::opt_log_id_from_pb(logs.expected)?,
            actual: codec::opt_log_id_from_pb(logs.actual)?,
        }),
    })
}

/// Converts a gRPC status into openraft's error type. The choice of variant matters, because
/// openraft backs off longer after `Unreachable` than after other errors.
fn rpc_error(status: &Status) -> RpcError {
    match status.code() {
        Code::Unavailable | Code::FailedPrecondition => {
            Unreachable::from_string(status.message()).into()
        }
        _ => NetworkError::from_string(status).into(),
    }
}

fn malformed(error: CodecError) -> RpcError {
    NetworkError::new(&error).into()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openraft::EntryPayload;

    use super::*;
    use crate::raft::types::{Command, Entry, LeaderId};

    fn log_id(index: u64) -> LogId {
        let leader_id = LeaderId {
            term: 2,
            node_id: 1,
        };
        LogId { leader_id, index }
    }

    fn append(vote: Vote, indexes: std::ops::Range<u64>) -> AppendEntriesRequest<TypeConfig> {
        let entry = |index| Entry {
            log_id: log_id(index),
            payload: EntryPayload::Normal(Command(Bytes::new())),
        };
        AppendEntriesRequest {
            vote,
            prev_log_id: indexes.start.checked_sub(1).map(log_id),
            entries: indexes.map(entry).collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn a_reply_refers_to_the_entries_of_its_request() {
        use pb::append_entries_reply::Result as Reply;
        let result = |indexes, reply| {
            let request = append(Vote::new_committed(3, 1), indexes);
            let result = Some(reply);
            append_result(&request, pb::AppendEntriesReply { result })
        };
        let (success, conflict) = (
            Reply::Success(pb::RaftBlank {}),
            Reply::Conflict(pb::RaftBlank {}),
        );

        assert_eq!(result(4..8, success).unwrap(), Ok(Some(log_id(7))));
        assert_eq!(result(4..4, success).unwrap(), Ok(Some(log_id(3))));
        assert_eq!(result(0..0, success).unwrap(), Ok(None));

        let (log_id, hint) = (log_id(3), None);
        let expected = Err(AppendError::Conflict { log_id, hint });
        assert_eq!(result(4..8, conflict).unwrap(), expected);
        // Nothing precedes the first entry, so nothing can conflict.
        result(0..8, conflict).unwrap_err();
    }

    #[test]
    fn only_what_the_peer_said_to_this_very_leader_is_answered_for_it() {
        let (vote, later) = (Vote::new_committed(3, 1), Vote::new_committed(4, 1));
        let known = CommonEntry::Known(vote, log_id(9));
        assert!(known.covers(&append(vote, 4..8)));
        assert!(known.covers(&append(vote, 4..10)));
        assert!(!known.covers(&append(vote, 4..11)), "the last one is new");
        assert!(!known.covers(&append(later, 4..8)), "another term");
        assert!(!known.covers(&append(vote, 4..4)), "a heartbeat goes out");
        assert!(!CommonEntry::Guess(log_id(9)).covers(&append(vote, 4..8)));
        assert!(!CommonEntry::Unknown.covers(&append(vote, 4..8)));
    }
}
