//! A blob store that replicates each blob to a majority of the controllers. A put succeeds only
//! once that majority has the blob. A read uses the local copy, or else any peer that has one. The
//! local files are handled in [`super::local`].

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{Stream, StreamExt, TryStreamExt, future, stream};
use hearth_proto::internal::v1 as pb;
use hearth_proto::internal::v1::blob_peer_client::BlobPeerClient;
use parking_lot::Mutex;
use tonic::transport::Channel;
use tonic::{Code, Request};

use super::read::checked;
use super::service::MAX_MESSAGE_BYTES;
use super::{BlobError, BlobInfo, BlobStore, BlobStream, Digest, LocalBlobs, collect};
use crate::raft::{Consensus, Dialer, Machine};

/// Timeout for transferring one blob to or from a peer. It allows for 256 MiB at a few MB per
/// second.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);
/// Deadline for a query to a peer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Provides the ids and addresses of the current controllers, including this one.
pub trait BlobPeers: Send + Sync + fmt::Debug + 'static {
    /// Returns all controllers that count for a majority.
    fn controllers(&self) -> BTreeMap<u64, String>;
}

/// The blob peers are the Raft voters, because a controller serves blobs at its Raft address.
/// Learners do not count toward a majority.
impl<M: Machine> BlobPeers for Consensus<M> {
    fn controllers(&self) -> BTreeMap<u64, String> {
        self.members().voters
    }
}

/// The blob store of a cluster of controllers.
#[derive(Debug, Clone)]
pub struct ReplicatedBlobs {
    node_id: u64,
    cluster_id: String,
    local: LocalBlobs,
    peers: Arc<dyn BlobPeers>,
    dialer: Arc<dyn Dialer>,
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
}

impl ReplicatedBlobs {
    /// Creates the store of controller `node_id`.
    pub fn new(
        node_id: u64,
        cluster_id: impl Into<String>,
        local: LocalBlobs,
        peers: Arc<dyn BlobPeers>,
        dialer: Arc<dyn Dialer>,
    ) -> Self {
        Self {
            node_id,
            cluster_id: cluster_id.into(),
            local,
            peers,
            dialer,
            channels: Arc::default(),
        }
    }

    /// Returns this controller's own copies.
    pub fn local(&self) -> &LocalBlobs {
        &self.local
    }

    fn others(&self) -> BTreeMap<u64, String> {
        let mut controllers = self.peers.controllers();
        controllers.remove(&self.node_id);
        controllers
    }

    fn client(&self, address: &str) -> Result<BlobPeerClient<Channel>, String> {
        let mut channels = self.channels.lock();
        let channel = match channels.get(address) {
            Some(channel) => channel.clone(),
            None => {
                let known = self.peers.controllers();
                channels.retain(|address, _| known.values().any(|known| known == address));
                let channel = self.dialer.dial(address)?;
                channels.insert(address.to_owned(), channel.clone());
                channel
            }
        };
        Ok(BlobPeerClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    fn sha256(digest: Digest) -> Bytes {
        Bytes::copy_from_slice(&digest.0)
    }

    /// Streams this controller's copy to one peer.
    async fn put_at(self, address: String, digest: Digest) -> Result<(), String> {
        let start = pb::BlobStart {
            cluster_id: self.cluster_id.clone(),
            sha256: Self::sha256(digest),
            ..pb::BlobStart::default()
        };
        let content = self.local.get_stream(digest).await;
        let content = content.map_err(|error| error.to_string())?;
        let parts = put_parts(start, content);
        let mut client = self.client(&address)?;
        let put = client.put_blob(with_deadline(parts, TRANSFER_TIMEOUT));
        match tokio::time::timeout(TRANSFER_TIMEOUT, put).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => Err(format!("{address}: {}", status.message())),
            Err(_) => Err(format!("{address}: no response in {TRANSFER_TIMEOUT:?}")),
        }
    }

    /// Fetches a blob from one peer, without verifying its digest. Returns `None` if the peer does
    /// not have the blob or does not respond.
    // Harmless: the caller tries the other peers, and fails if none sends the blob.
    async fn fetch(&self, address: &str, digest: Digest) -> Option<BlobStream> {
        let request = with_deadline(
            pb::GetBlobRequest {
                cluster_id: self.cluster_id.clone(),
                sha256: Self::sha256(digest),
            },
            TRANSFER_TIMEOUT,
        );
        let mut client = self.client(address).ok()?;
        let reply = tokio::time::timeout(QUERY_TIMEOUT, client.get_blob(request)).await;
        let chunks = match reply.ok()? {
            Ok(reply) => reply.into_inner(),
            Err(status) => {
                if status.code() != Code::NotFound {
                    tracing::warn!(%digest, address, %status, "a peer cannot send a blob");
                }
                return None;
            }
        };
        let chunks = chunks
            .map_ok(|chunk| chunk.data)
            .map_err(move |status| BlobError::Io {
                action: "receive",
                digest,
                source: status.into(),
            });
        Some(chunks.boxed())
    }

    /// Fetches a blob from the first peer that has it, and also stores a local copy if the disk has
    /// room.
    async fn repair(&self, digest: Digest) -> Result<BlobStream, BlobError> {
        for address in self.others().values() {
            let Some(content) = self.fetch(address, digest).await else {
                continue;
            };
            let stored = self.local.put_stream(digest, content);
            match tokio::time::timeout(TRANSFER_TIMEOUT, stored).await {
                Ok(Ok(())) => return self.local.get_stream(digest).await,
                Ok(Err(BlobError::Full(_))) => {
                    if let Some(content) = self.fetch(address, digest).await {
                        return Ok(checked(digest, content, || ()));
                    }
                }
                Ok(Err(error)) => {
                    tracing::warn!(%digest, address, %error, "a blob from a peer cannot be stored");
                }
                Err(_) => tracing::warn!(%digest, address, "peer is too slow for a blob"),
            }
        }
        Err(BlobError::NotFound(digest))
    }

    /// Returns whether a peer has the blob, or `None` if it does not respond.
    // Harmless: callers distinguish a peer that does not respond from a missing blob.
    async fn has(&self, address: &str, digest: Digest) -> Option<bool> {
        let request = with_deadline(
            pb::HasBlobRequest {
                cluster_id: self.cluster_id.clone(),
                sha256: Self::sha256(digest),
            },
            QUERY_TIMEOUT,
        );
        let mut client = self.client(address).ok()?;
        let pending = tokio::time::timeout(QUERY_TIMEOUT, client.has_blob(request)).await;
        Some(pending.ok()?.ok()?.get_ref().present)
    }
}

/// Returns the gRPC messages that upload a blob to a peer. If the local copy is corrupted, the
/// stream ends early, so that the peer rejects the blob.
fn put_parts(start: pb::BlobStart, content: BlobStream) -> PutParts {
    use pb::put_blob_request::Part;
    let chunks = content
        .inspect_err(|error| tracing::warn!(%error, "a blob cannot be read for a peer"))
        .take_while(|chunk| future::ready(chunk.is_ok()))
        .filter_map(|chunk| future::ready(chunk.ok().map(Part::Chunk)));
    let parts = stream::once(future::ready(Part::Start(start))).chain(chunks);
    PutParts(
        parts
            .map(|part| pb::PutBlobRequest { part: Some(part) })
            .boxed(),
    )
}

/// The stream of gRPC messages that upload a blob to a peer. It is a newtype because the compiler
/// cannot prove that a task is `Send` if it holds the bare boxed stream across an await.
struct PutParts(BoxStream<'static, pb::PutBlobRequest>);

impl Stream for PutParts {
    type Item = pb::PutBlobRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

fn with_deadline<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

#[async_trait]
impl BlobStore for ReplicatedBlobs {
    /// Succeeds once a majority of the controllers has the blob. The remaining copies are written
    /// in the background. A controller whose copy failed fetches the blob when it is first read
    /// there.
    async fn put_stream(&self, expected: Digest, content: BlobStream) -> Result<(), BlobError> {
        // Store the blob locally first, so that the peers receive a copy whose digest has been
        // verified.
        self.local.put_stream(expected, content).await?;
        let mut controllers = self.peers.controllers();
        let needed = controllers.len() / 2 + 1;
        let mut stored = usize::from(controllers.remove(&self.node_id).is_some());
        if stored >= needed {
            return Ok(());
        }
        let mut copies: FuturesUnordered<_> = controllers
            .into_values()
            .map(|address| {
                let store = self.clone();
                // Spawn each transfer, so that it continues after a majority has been reached and
                // this call has returned.
                tokio::spawn(async move { store.put_at(address, expected).await })
            })
            .collect();
        let mut detail = Vec::new();
        while let Some(copy) = copies.next().await {
            match copy {
                Ok(Ok(())) => stored += 1,
                Ok(Err(error)) => detail.push(error),
                Err(error) => detail.push(error.to_string()),
            }
            if stored >= needed {
                return Ok(());
            }
        }
        Err(BlobError::NoMajority {
            digest: expected,
            stored,
            needed,
            detail: detail.join("; "),
        })
    }

    /// Returns this controller's copy if it is good, else a peer's. A copy that proves corrupted
    /// while it is streamed ends the stream with an error and is moved aside. [`BlobStore::get`]
    /// then asks the peers.
    async fn get_stream(&self, digest: Digest) -> Result<BlobStream, BlobError> {
        match self.local.get_stream(digest).await {
            Err(BlobError::NotFound(_)) => self.repair(digest).await,
            other => other,
        }
    }

    async fn get(&self, digest: Digest) -> Result<Bytes, BlobError> {
        match self.local.get(digest).await {
            Err(BlobError::NotFound(_) | BlobError::Corrupted(_)) => {
                collect(self.repair(digest).await?).await
            }
            other => other,
        }
    }

    /// Whether any controller has a copy of the blob. Returns `false` only if so many controllers
    /// report no copy that a majority cannot have it.
    async fn exists(&self, digest: Digest) -> Result<bool, BlobError> {
        if self.local.exists(digest).await? {
            return Ok(true);
        }
        let mut others = self.peers.controllers();
        let max_absent = others.len().saturating_sub(1) / 2;
        let mut absent = usize::from(others.remove(&self.node_id).is_some());
        let mut request: FuturesUnordered<_> = others
            .values()
            .map(|address| self.has(address, digest))
            .collect();
        while let Some(response) = request.next().await {
            match response {
                Some(true) => return Ok(true),
                Some(false) => absent += 1,
                None => {}
            }
        }
        if absent > max_absent {
            return Ok(false);
        }
        Err(BlobError::Unsure(digest))
    }

    /// Deletes only this controller's copy, because each controller runs the same garbage
    /// collection on its own copies.
    async fn delete(&self, digest: Digest) -> Result<(), BlobError> {
        self.local.delete(digest).await
    }

    async fn delete_unchanged(&self, info: &BlobInfo) -> Result<bool, BlobError> {
        self.local.delete_unchanged(info).await
    }

    /// Returns this controller's copies.
    async fn list(&self) -> Result<Vec<BlobInfo>, BlobError> {
        self.local.list().await
    }
}
