//! The gRPC service through which gateways and workers access code blobs, whichever blob store the
//! cluster uses. Transfers between the controllers' own disks are in `blobs`.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use hearth_core::ids::AccountId;
use hearth_core::{Error, ErrorCode};
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use hearth_proto::status::to_status;
use pb::blobs_server::Blobs;
use pb::put_blob_request::Part;
use tonic::{Request, Response, Status, Streaming};

use crate::blobs::shares::{NewBlob, RunningUpload, ShareError, UploadShares};
use crate::blobs::{BlobError, BlobStore, Digest, received};
use crate::machine::ReplicatedState;
use crate::raft::Consensus;

const SHARE_EXCEEDED: &str = "Code storage limit exceeded: the account has used its share of the \
    cluster's disk. Delete functions, versions or layers, or ask the operator for a larger disk. \
    Replaced and deleted code counts until it is collected, by default an hour after its upload.";

#[derive(Debug)]
pub(crate) struct BlobsService {
    pub(crate) store: Arc<dyn BlobStore>,
    pub(crate) consensus: Consensus<ReplicatedState>,
    /// `None` if the blobs are not on the controllers' disks.
    pub(crate) shares: Option<UploadShares>,
}

impl BlobsService {
    /// Counts an upload for the account that it names, if any.
    fn admit(
        &self,
        start: &pb::BlobStart,
        digest: Digest,
    ) -> Result<Option<RunningUpload<'_>>, Status> {
        let Some(shares) = self.shares.as_ref().filter(|_| !start.account.is_empty()) else {
            return Ok(None);
        };
        let account = start.account.parse::<AccountId>();
        let account = account.map_err(|_| Status::invalid_argument("malformed account"))?;
        let referenced = self.consensus.read(|m| m.state().code_blobs(&account));
        let blob = NewBlob {
            account: &account,
            digest: Some(digest),
            bytes: start.size_bytes,
        };
        match shares.admit(blob, referenced) {
            Ok(upload) => Ok(Some(upload)),
            Err(ShareError::DiskFull) => Err(status(&BlobError::Full(digest))),
            Err(ShareError::Exceeded) => Err(to_status(&Error::new(
                ErrorCode::CodeStorageExceeded,
                SHARE_EXCEEDED,
            ))),
        }
    }
}

fn digest(sha256: &[u8]) -> Result<Digest, Status> {
    let bytes = sha256.try_into();
    bytes
        .map(Digest)
        .map_err(|_| Status::invalid_argument("a SHA-256 has 32 bytes"))
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Blobs for BlobsService {
    async fn put(
        &self,
        request: Request<Streaming<pb::PutBlobRequest>>,
    ) -> Result<Response<pb::PutBlobReply>, Status> {
        let mut parts = request.into_inner();
        let first = parts.message().await?.and_then(|message| message.part);
        let Some(Part::Start(start)) = first else {
            return Err(Status::invalid_argument("a blob begins with its digest"));
        };
        let digest = digest(&start.sha256)?;
        let _upload = self.admit(&start, digest)?;
        let stored = self.store.put_stream(digest, received(digest, parts)).await;
        stored.map_err(|error| status(&error))?;
        Ok(Response::new(pb::PutBlobReply {}))
    }

    async fn get(
        &self,
        request: Request<pb::GetBlobRequest>,
    ) -> Result<Response<ResponseStream<pb::BlobChunk>>, Status> {
        let digest = digest(&request.get_ref().sha256)?;
        let content = self.store.get_stream(digest).await;
        let content = content.map_err(|error| status(&error))?;
        let chunks = content
            .map_ok(|data| pb::BlobChunk { data })
            .map_err(|error| status(&error));
        Ok(Response::new(chunks.boxed()))
    }

    async fn has(
        &self,
        request: Request<pb::HasBlobRequest>,
    ) -> Result<Response<pb::HasBlobReply>, Status> {
        let digest = digest(&request.get_ref().sha256)?;
        let present = self.store.exists(digest).await;
        let present = present.map_err(|error| status(&error))?;
        Ok(Response::new(pb::HasBlobReply { present }))
    }
}

fn status(error: &BlobError) -> Status {
    let message = error.to_string();
    match error {
        BlobError::NotFound(_) => Status::not_found(message),
        BlobError::Mismatch { .. } | BlobError::TooLarge { .. } => {
            Status::invalid_argument(message)
        }
        BlobError::Corrupted(_) => Status::data_loss(message),
        BlobError::Full(_) => Status::resource_exhausted(message),
        BlobError::NoMajority { .. }
        | BlobError::Unsure(_)
        | BlobError::Io { .. }
        | BlobError::Store { .. } => {
            tracing::warn!(%error, "blob operation failed");
            Status::unavailable(message)
        }
    }
}
