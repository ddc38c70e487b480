//! Transfers code packages to and from the cluster's blob store, through any controller. A package
//! is durable before a command references it, and is verified when it is read. `lambda/code` checks
//! the content of packages.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::ids::{AccountId, Digest};
use hearth_core::limits::UNZIPPED_MAX_BYTES;
use hearth_node::grpc::ClusterChannel as Channel;
use hearth_proto::internal::v1 as pb;
use hearth_proto::status::ERROR_CODE_KEY;
use pb::blobs_client::BlobsClient;
use pb::put_blob_request::Part;
use sha2::Digest as _;
use tonic::Status;

use crate::budget::{Budget, BudgetShare};
use crate::controllers::ControllerClient;

/// The size of one chunk of a package transfer. The protocol accepts at most 256 KiB.
const CHUNK_BYTES: usize = 128 << 10;
/// The time limit for one transfer of a package to or from one controller.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A client of the controllers' blob stores.
#[derive(Debug)]
pub struct BlobClient {
    controllers: Arc<ControllerClient>,
    cluster_id: String,
}

impl BlobClient {
    /// Creates a client of the controllers' blob stores.
    pub fn new(controllers: Arc<ControllerClient>, cluster_id: String) -> Self {
        Self {
            controllers,
            cluster_id,
        }
    }

    /// Stores a package. The package is durable when this function returns: by default, a majority
    /// of the controllers have it. The digest of the content is its name. So a package can be
    /// stored twice without harm, and the next controller can be tried after a failure. It counts
    /// for the account's share of the controllers' disks.
    pub async fn put(&self, account: &AccountId, digest: &Digest, content: Bytes) -> Result<()> {
        let mut last = None;
        for controller in self.controllers.in_order() {
            let putting = self.put_on(controller.channel(), account, *digest, content.clone());
            let put = putting.await;
            self.controllers.record_attempt(&controller, &put);
            match put {
                Ok(()) => return Ok(()),
                // Another controller does not know the account's recent uploads, and would accept it.
                Err(status) if is_share_exceeded(&status) => {
                    let message = status.message().to_owned();
                    return Err(Error::new(ErrorCode::CodeStorageExceeded, message));
                }
                Err(status) => last = Some(status),
            }
        }
        Err(failure(last.as_ref()))
    }

    async fn put_on(
        &self,
        channel: Channel,
        account: &AccountId,
        digest: Digest,
        content: Bytes,
    ) -> Result<(), Status> {
        let start = pb::BlobStart {
            cluster_id: self.cluster_id.clone(),
            sha256: Bytes::copy_from_slice(&digest.0),
            account: account.to_string(),
            size_bytes: content.len() as u64,
        };
        let chunks = stream::unfold(content, |mut rest| async move {
            if rest.is_empty() {
                return None;
            }
            let chunk = rest.split_to(rest.len().min(CHUNK_BYTES));
            Some((Part::Chunk(chunk), rest))
        });
        let parts = stream::once(async { Part::Start(start) })
            .chain(chunks)
            .map(|part| pb::PutBlobRequest { part: Some(part) });
        let mut client = BlobsClient::new(channel);
        let put = tokio::time::timeout(TIMEOUT, client.put(parts)).await;
        // Harmless: The timeout is returned as a status.
        put.unwrap_or_else(|_| Err(Status::deadline_exceeded("the blob was not stored in time")))?;
        Ok(())
    }

    /// Returns the package from the first controller that has it, with the reservation that
    /// accounts for it in the memory budget.
    pub async fn get(&self, digest: &Digest, memory: &Arc<Budget>) -> Result<(Bytes, BudgetShare)> {
        let mut last = None;
        for controller in self.controllers.in_order() {
            let getting = self.get_from(controller.channel(), digest, memory.empty_share());
            let got = tokio::time::timeout(TIMEOUT, getting).await;
            let late = |_| Err(Status::deadline_exceeded("the blob was not sent in time"));
            let got = got.unwrap_or_else(late);
            self.controllers.record_attempt(&controller, &got);
            match got {
                Ok(got) => return Ok(got),
                Err(status) => last = Some(status),
            }
        }
        Err(failure(last.as_ref()))
    }

    async fn get_from(
        &self,
        channel: Channel,
        digest: &Digest,
        taken: BudgetShare,
    ) -> Result<(Bytes, BudgetShare), Status> {
        let request = pb::GetBlobRequest {
            cluster_id: self.cluster_id.clone(),
            sha256: Bytes::copy_from_slice(&digest.0),
        };
        let mut chunks = BlobsClient::new(channel).get(request).await?.into_inner();
        let mut content = BytesMut::new();
        while let Some(chunk) = chunks.message().await? {
            if (content.len() + chunk.data.len()) as u64 > UNZIPPED_MAX_BYTES {
                return Err(Status::data_loss(
                    "the blob exceeds the maximum size of a package",
                ));
            }
            if !taken.grow(chunk.data.len()) {
                return Err(Status::unavailable(
                    "the memory for code packages is in use; try again later",
                ));
            }
            content.extend_from_slice(&chunk.data);
        }
        if <[u8; 32]>::from(sha2::Sha256::digest(&content)) != digest.0 {
            return Err(Status::data_loss(
                "the blob's content does not match its digest",
            ));
        }
        Ok((content.freeze(), taken))
    }
}

fn is_share_exceeded(status: &Status) -> bool {
    let code = status.metadata().get(ERROR_CODE_KEY);
    code.and_then(|code| code.to_str().ok()) == Some("CodeStorageExceeded")
}

fn failure(status: Option<&Status>) -> Error {
    match status {
        Some(status) if status.code() == tonic::Code::ResourceExhausted => {
            tracing::error!(%status, "code packages cannot be stored: the disk is full");
            Error::new(
                ErrorCode::Unavailable,
                "The cluster has no space to store the function's code.",
            )
        }
        // Log the controller's status for the operator, because it names the cause, such as a full
        // disk.
        Some(status) => {
            tracing::warn!(%status, "a code package cannot be stored or read");
            Error::new(
                ErrorCode::Unavailable,
                "The function's code could not be stored or read. Try again.",
            )
        }
        None => Error::new(ErrorCode::Unavailable, "There are no controllers."),
    }
}
