//! Serves this controller's local blobs to other controllers and to workers. If all controllers
//! share an object store, this service also serves that store's blobs, because workers have no
//! direct access to it.

use futures::{StreamExt, TryStreamExt, stream};
use hearth_core::{Error, ErrorCode};
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use hearth_proto::internal::v1::blob_peer_server::{BlobPeer, BlobPeerServer};
use hearth_proto::status::to_status;
use tonic::{Request, Response, Status, Streaming};

use super::{BlobError, BlobStore, BlobStream, Digest, LocalBlobs, ObjectBlobs};
use crate::api::authorizer::{WorkerAccess, authorize, calling_worker};
use crate::machine::ReplicatedState;
use crate::raft::Consensus;

/// Largest chunk from a caller, bytes.
pub(super) const MAX_CHUNK_BYTES: usize = 256 * 1024;
/// Largest message, bytes: a chunk and its framing.
pub(super) const MAX_MESSAGE_BYTES: usize = MAX_CHUNK_BYTES + 4 * 1024;

/// The blob service of one controller.
#[derive(Debug, Clone)]
pub struct BlobPeerService {
    cluster_id: String,
    local: LocalBlobs,
    shared: Option<ObjectBlobs>,
    /// The state that decides which blobs a worker gets. Without it, a worker gets none.
    consensus: Option<Consensus<ReplicatedState>>,
}

impl BlobPeerService {
    /// Returns the service for controllers only. It has this controller's own copies, and the store
    /// that all controllers share, if there is one.
    pub fn server(
        cluster_id: impl Into<String>,
        local: LocalBlobs,
        shared: Option<ObjectBlobs>,
    ) -> BlobPeerServer<Self> {
        Self::server_with_state(cluster_id.into(), local, shared, None)
    }

    /// Like [`Self::server`]. With `consensus`, workers get the code that they may run.
    pub(crate) fn server_with_state(
        cluster_id: String,
        local: LocalBlobs,
        shared: Option<ObjectBlobs>,
        consensus: Option<Consensus<ReplicatedState>>,
    ) -> BlobPeerServer<Self> {
        let service = Self {
            cluster_id,
            local,
            shared,
            consensus,
        };
        BlobPeerServer::new(service)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    fn check(&self, cluster_id: &str, sha256: &[u8]) -> Result<Digest, Status> {
        if cluster_id != self.cluster_id {
            return Err(error_status(
                ErrorCode::PreconditionFailed,
                format!("this is cluster {}, not {cluster_id}", self.cluster_id),
            ));
        }
        let bytes = sha256.try_into().map_err(|_| {
            error_status(ErrorCode::InvalidParameterValue, "a SHA-256 has 32 bytes")
        })?;
        Ok(Digest(bytes))
    }
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl BlobPeer for BlobPeerService {
    async fn put_blob(
        &self,
        request: Request<Streaming<pb::PutBlobRequest>>,
    ) -> Result<Response<pb::PutBlobReply>, Status> {
        use pb::put_blob_request::Part;
        let mut parts = request.into_inner();
        let first = parts.message().await?.and_then(|message| message.part);
        let Some(Part::Start(start)) = first else {
            return Err(error_status(
                ErrorCode::InvalidParameterValue,
                "a blob begins with its digest",
            ));
        };
        let digest = self.check(&start.cluster_id, &start.sha256)?;
        let stored = self.local.put_stream(digest, received(digest, parts)).await;
        stored.map_err(|error| status(&error))?;
        Ok(Response::new(pb::PutBlobReply {}))
    }

    async fn get_blob(
        &self,
        request: Request<pb::GetBlobRequest>,
    ) -> Result<Response<ResponseStream<pb::BlobChunk>>, Status> {
        let worker = calling_worker(&request);
        let message = request.into_inner();
        let digest = self.check(&message.cluster_id, &message.sha256)?;
        if let Some(consensus) = &self.consensus {
            let access = WorkerAccess::Blob(digest);
            authorize(consensus, worker, access).await?;
        } else if worker.is_some() {
            return Err(Status::permission_denied(
                "this server has no code for workers",
            ));
        }
        // Never fetch the blob from another controller here, because the caller asks each
        // controller itself.
        let content = match (self.local.get_stream(digest).await, &self.shared) {
            (Err(BlobError::NotFound(_)), Some(shared)) => shared.get_stream(digest).await,
            (own, _) => own,
        };
        let content = content.map_err(|error| status(&error))?;
        let chunks = content
            .map_ok(|data| pb::BlobChunk { data })
            .map_err(|error| status(&error));
        Ok(Response::new(chunks.boxed()))
    }

    async fn has_blob(
        &self,
        request: Request<pb::HasBlobRequest>,
    ) -> Result<Response<pb::HasBlobReply>, Status> {
        let message = request.into_inner();
        let digest = self.check(&message.cluster_id, &message.sha256)?;
        let present = self.local.exists(digest).await;
        let present = present.map_err(|error| status(&error))?;
        Ok(Response::new(pb::HasBlobReply { present }))
    }
}

/// Returns the content chunks that follow the start message of an upload. An incomplete upload ends
/// in an error, so that no part of it is stored.
pub(crate) fn received(digest: Digest, parts: Streaming<pb::PutBlobRequest>) -> BlobStream {
    use pb::put_blob_request::Part;
    stream::try_unfold(parts, move |mut parts| async move {
        let interrupted = |source: Status| BlobError::Io {
            action: "receive",
            digest,
            source: source.into(),
        };
        match parts.message().await.map_err(interrupted)? {
            None => Ok(None),
            Some(pb::PutBlobRequest {
                part: Some(Part::Chunk(chunk)),
            }) => Ok(Some((chunk, parts))),
            Some(_) => Err(interrupted(error_status(
                ErrorCode::InvalidParameterValue,
                "a chunk is missing",
            ))),
        }
    })
    .boxed()
}

fn error_status(code: ErrorCode, message: impl Into<String>) -> Status {
    to_status(&Error::new(code, message.into()))
}

fn status(error: &BlobError) -> Status {
    let message = error.to_string();
    match error {
        BlobError::NotFound(_) => error_status(ErrorCode::NotFound, message),
        BlobError::Mismatch { .. } | BlobError::TooLarge { .. } => {
            error_status(ErrorCode::InvalidParameterValue, message)
        }
        BlobError::Full(_) | BlobError::NoMajority { .. } | BlobError::Unsure(_) => {
            error_status(ErrorCode::Unavailable, message)
        }
        BlobError::Corrupted(_) | BlobError::Io { .. } | BlobError::Store { .. } => {
            error_status(ErrorCode::Internal, message)
        }
    }
}
