//! The gRPC service that this node offers to its peers.

use std::sync::Arc;

use bytes::BytesMut;
use futures::{StreamExt as _, TryStreamExt as _};
use hearth_core::ErrorCode;
use hearth_node::blocking;
use hearth_node::grpc::check_claim;
use hearth_node::tls::NodeRole;
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use hearth_proto::internal::v1::raft_peer_server::RaftPeer;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
};
use tonic::{Extensions, Request, Response, Status, Streaming};

use super::codec::{self, CodecError};
use super::consensus::ConsensusInner;
use super::follow;
use super::machine::Machine;
use super::network::last_log_id;
use super::peers::{DiskMismatch, rejection};
use super::snapshot_file::{self, FormatError};
use super::types::{Snapshot, TypeConfig};

/// The peer service of one node. `RaftPeerServer` serves it; see
/// [`super::Consensus::peer_service`].
#[derive(derive_more::Debug)]
#[debug("PeerService {{ .. }}")]
pub struct PeerService<M: Machine> {
    pub(super) inner: Arc<ConsensusInner<M>>,
}

impl<M: Machine> Clone for PeerService<M> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<M: Machine> PeerService<M> {
    /// Checks that the peer may send this request, and returns the request's message.
    fn authorize<T>(
        &self,
        request: Request<T>,
        header: impl Fn(&T) -> Option<&pb::PeerHeader>,
    ) -> Result<T, Status> {
        let (_, caller, message) = request.into_parts();
        self.check(&caller, header(&message))?;
        Ok(message)
    }

    /// Checks that the header is from this cluster and for this node, and that the connection
    /// belongs to the sender.
    fn check(&self, caller: &Extensions, header: Option<&pb::PeerHeader>) -> Result<(), Status> {
        let header = self.inner.peers.check(header)?;
        check_claim(caller, NodeRole::Controller, header.from_node)?;
        self.inner.peers.check_disks(header).map_err(|lost| {
            let text = match lost {
                DiskMismatch::Theirs(text) => text,
                DiskMismatch::Ours(text) => {
                    self.inner
                        .signals
                        .disk_lost
                        .send_replace(Some(text.clone()));
                    text
                }
            };
            rejection(ErrorCode::PreconditionFailed, text)
        })
    }

    async fn append(
        &self,
        message: pb::AppendEntriesRequest,
    ) -> Result<pb::AppendEntriesReply, Status> {
        use pb::append_entries_reply::Result as Reply;
        let rpc = append_request(message).map_err(malformed)?;
        let (leader, last) = (rpc.vote, last_log_id(&rpc));
        let response = self.inner.raft.append_entries(rpc).await.map_err(stopped)?;
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            self.inner.measurements.on_leader_message(leader);
        }
        let result = match response {
            Ok(accepted) if accepted == last => Reply::Success(pb::RaftBlank {}),
            Ok(accepted) => Reply::Partial(pb::PartialSuccess {
                log_id: accepted.as_ref().map(codec::log_id_to_pb),
            }),
            Err(AppendError::Conflict { .. }) => Reply::Conflict(pb::RaftBlank {}),
            Err(AppendError::HigherVote(vote)) => Reply::HigherVote(codec::vote_to_pb(&vote)),
        };
        Ok(pb::AppendEntriesReply {
            result: Some(result),
        })
    }

    /// Receives a state on disk and swaps it in, then returns the snapshot that came with it. The
    /// swap is safe even if Raft then ignores the snapshot, because the state has only committed
    /// commands, and it is used only if it has more of them than the current one.
    async fn receive_state(
        &self,
        header: &pb::RaftSnapshotHeader,
        mut parts: Streaming<pb::InstallSnapshotRequest>,
    ) -> Result<BytesMut, Status> {
        use pb::install_snapshot_request::Part;
        let failed =
            |error: std::io::Error| rejection(ErrorCode::Unavailable, format!("snapshot: {error}"));
        let sink = self.inner.cell.read(Machine::import);
        let mut sink =
            sink.ok_or_else(|| bad_snapshot(FormatError::Version(header.format_version)))?;
        let mut body = BytesMut::new();
        while let Some(message) = parts.message().await? {
            let Some(Part::Chunk(chunk)) = message.part else {
                return Err(bad_snapshot(FormatError::Truncated));
            };
            if (body.len() as u64) < header.length {
                body.extend_from_slice(&chunk);
                continue;
            }
            let written = blocking::run(move || sink.write(&chunk).map(|()| sink)).await;
            sink = written
                .unwrap_or_else(|error| Err(error.into()))
                .map_err(failed)?;
        }
        snapshot_file::check_body(header, &body).map_err(bad_snapshot)?;
        let cell = Arc::clone(&self.inner.cell);
        let swap = move || sink.finish().map(|mut state| cell.write(&mut state));
        let swapped = blocking::run(swap).await;
        swapped
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(failed)?;
        Ok(body)
    }

    /// Like [`PeerService::check`], but does not compare disk ids.
    fn check_name(
        &self,
        caller: &Extensions,
        header: Option<&pb::PeerHeader>,
    ) -> Result<(), Status> {
        let header = self.inner.peers.check(header)?;
        check_claim(caller, NodeRole::Controller, header.from_node)
    }
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl<M: Machine> RaftPeer for PeerService<M> {
    async fn append_entries(
        &self,
        request: Request<pb::AppendEntriesRequest>,
    ) -> Result<Response<pb::AppendEntriesReply>, Status> {
        let message = self.authorize(request, |message| message.header.as_ref())?;
        self.append(message).await.map(Response::new)
    }

    async fn heartbeats(
        &self,
        request: Request<Streaming<pb::AppendEntriesRequest>>,
    ) -> Result<Response<ResponseStream<pb::AppendEntriesReply>>, Status> {
        let (_, caller, requests) = request.into_parts();
        let service = self.clone();
        let replies = requests
            .take_until(self.inner.server_stop.clone().cancelled_owned())
            .and_then(move |message| {
                let checked = service.check(&caller, message.header.as_ref());
                let service = service.clone();
                async move {
                    checked?;
                    service.append(message).await
                }
            });
        Ok(Response::new(replies.boxed()))
    }

    async fn vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteReply>, Status> {
        let message = self.authorize(request, |message| message.header.as_ref())?;
        let rpc = vote_request(message).map_err(malformed)?;
        let response = self.inner.raft.vote(rpc).await.map_err(stopped)?;
        if response.vote_granted {
            self.inner.measurements.voted();
        }
        Ok(Response::new(vote_reply(&response)))
    }

    async fn pre_vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteReply>, Status> {
        let message = self.authorize(request, |message| message.header.as_ref())?;
        let rpc = vote_request(message).map_err(malformed)?;
        let response = self.inner.raft.pre_vote(rpc).await.map_err(stopped)?;
        Ok(Response::new(vote_reply(&response)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::InstallSnapshotRequest>>,
    ) -> Result<Response<pb::InstallSnapshotReply>, Status> {
        use pb::install_snapshot_request::Part;
        let (_, caller, mut parts) = request.into_parts();
        let first = parts.message().await?.and_then(|message| message.part);
        let Some(Part::Start(start)) = first else {
            return Err(rejection(
                ErrorCode::InvalidParameterValue,
                "a snapshot begins with its header",
            ));
        };
        self.check(&caller, start.header.as_ref())?;
        let vote = codec::vote_from_pb(start.vote).map_err(malformed)?;
        let header = start.snapshot.ok_or_else(|| {
            rejection(
                ErrorCode::InvalidParameterValue,
                "snapshot header is missing",
            )
        })?;
        let meta = snapshot_file::check_announced(&header).map_err(bad_snapshot)?;
        let body = if header.format_version == snapshot_file::STREAM_VERSION {
            self.receive_state(&header, parts).await?
        } else {
            receive_body(&header, parts).await?
        };
        let snapshot = Snapshot {
            meta,
            snapshot: body.freeze(),
        };
        let installed = self.inner.raft.install_full_snapshot(vote, snapshot).await;
        let response = installed.map_err(fatal)?;
        Ok(Response::new(pb::InstallSnapshotReply {
            vote: Some(codec::vote_to_pb(&response.vote)),
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderReply>, Status> {
        use pb::transfer_leader_reply::Result as Reply;
        let message = self.authorize(request, |message| message.header.as_ref())?;
        let from = codec::vote_from_pb(message.from_leader).map_err(malformed)?;
        let last = codec::opt_log_id_from_pb(message.last_log_id).map_err(malformed)?;
        let rpc = TransferLeaderRequest::new(from, message.to_node, last);
        let responded = self.inner.raft.handle_transfer_leader(rpc).await;
        let result = match responded.map_err(fatal)? {
            Ok(()) => Reply::Accepted(pb::RaftBlank {}),
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                Reply::VoteChanged(pb::VoteChanged {
                    expected: Some(codec::vote_to_pb(&expected)),
                    actual: Some(codec::vote_to_pb(&actual)),
                })
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                Reply::LogNotFlushed(pb::LogNotFlushed {
                    expected: expected.as_ref().map(codec::log_id_to_pb),
                    actual: actual.as_ref().map(codec::log_id_to_pb),
                })
            }
        };
        Ok(Response::new(pb::TransferLeaderReply {
            result: Some(result),
        }))
    }

    async fn forward(
        &self,
        request: Request<pb::ForwardRequest>,
    ) -> Result<Response<pb::ForwardReply>, Status> {
        use pb::forward_reply::Result as Reply;
        let message = self.authorize(request, |message| message.header.as_ref())?;
        let result = match self.inner.propose_here(message.command).await {
            Ok(proposed) => Reply::Applied(pb::AppliedCommand {
                index: proposed.index,
                reply: proposed.reply.into(),
            }),
            Err(rejection) => Reply::Rejection(follow::rejection_to_pb(rejection)),
        };
        Ok(Response::new(pb::ForwardReply {
            result: Some(result),
        }))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexReply>, Status> {
        use pb::read_index_reply::Result as Reply;
        self.authorize(request, |message| message.header.as_ref())?;
        let result = match self.inner.read_index_here().await {
            Ok(index) => Reply::Index(index),
            Err(rejection) => Reply::Rejection(follow::rejection_to_pb(rejection)),
        };
        Ok(Response::new(pb::ReadIndexReply {
            result: Some(result),
        }))
    }

    async fn peer_status(
        &self,
        request: Request<pb::PeerStatusRequest>,
    ) -> Result<Response<pb::PeerStatusReply>, Status> {
        let (caller, header) = (request.extensions(), request.get_ref().header.as_ref());
        let initialized = self.inner.raft.is_initialized().await.map_err(fatal)?;
        if let Some(header) = header
            && !initialized
            && header.cluster_id != self.inner.peers.cluster_id
        {
            check_claim(caller, NodeRole::Controller, header.from_node)?;
            let name = header.cluster_id.clone();
            self.inner.signals.foreign_cluster.send_replace(Some(name));
        }
        self.check_name(caller, header)?;
        Ok(Response::new(self.inner.status(initialized)))
    }
}

async fn receive_body(
    header: &pb::RaftSnapshotHeader,
    mut parts: Streaming<pb::InstallSnapshotRequest>,
) -> Result<BytesMut, Status> {
    use pb::install_snapshot_request::Part;
    let mut body = BytesMut::new();
    while let Some(message) = parts.message().await? {
        let Some(Part::Chunk(chunk)) = message.part else {
            return Err(rejection(
                ErrorCode::InvalidParameterValue,
                "the snapshot has more than one header",
            ));
        };
        if (body.len() + chunk.len()) as u64 > header.length {
            return Err(rejection(
                ErrorCode::InvalidParameterValue,
                "the snapshot is longer than its header says",
            ));
        }
        body.extend_from_slice(&chunk);
    }
    snapshot_file::check_body(header, &body).map_err(bad_snapshot)?;
    Ok(body)
}

fn append_request(
    message: pb::AppendEntriesRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, CodecError> {
    Ok(AppendEntriesRequest {
        vote: codec::vote_from_pb(message.vote)?,
        prev_log_id: codec::opt_log_id_from_pb(message.prev_log_id)?,
        entries: message
            .entries
            .into_iter()
            .map(codec::entry_from_pb)
            .collect::<Result<_, _>>()?,
        leader_commit: codec::opt_log_id_from_pb(message.leader_commit)?,
    })
}

fn vote_request(message: pb::VoteRequest) -> Result<VoteRequest<TypeConfig>, CodecError> {
    let transfer_from = message
        .transfer_from
        .map(|vote| codec::vote_from_pb(Some(vote)));
    Ok(VoteRequest {
        vote: codec::vote_from_pb(message.vote)?,
        last_log_id: codec::opt_log_id_from_pb(message.last_log_id)?,
        leadership_transfer_from: transfer_from.transpose()?,
    })
}

fn vote_reply(response: &openraft::raft::VoteResponse<TypeConfig>) -> pb::VoteReply {
    pb::VoteReply {
        vote: Some(codec::vote_to_pb(&response.vote)),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(codec::log_id_to_pb),
    }
}

fn malformed(error: CodecError) -> Status {
    rejection(ErrorCode::InvalidParameterValue, error.to_string())
}

fn bad_snapshot(error: FormatError) -> Status {
    rejection(
        ErrorCode::InvalidParameterValue,
        format!("snapshot: {error}"),
    )
}

fn stopped(error: RaftError<TypeConfig>) -> Status {
    rejection(ErrorCode::Unavailable, error.to_string())
}

fn fatal(error: Fatal<TypeConfig>) -> Status {
    rejection(ErrorCode::Unavailable, error.to_string())
}
