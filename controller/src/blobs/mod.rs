//! Code blobs by digest. A [`BlobStore`] stores content under its SHA-256, and never returns bytes
//! that it has not checked against it.
//!
//! - [`LocalBlobs`]: files on this controller.
//! - [`ReplicatedBlobs`]: files on a majority of the controllers. The API uses these by default.
//! - [`ObjectBlobs`]: any S3-compatible store.
//! - [`gc`]: the blobs that nothing refers to any more.
//! - `shares`: the accounts' shares of the disk.
//!
//! The references to blobs are not known here.

pub mod gc;
mod local;
mod read;
mod replicated;
mod s3;
mod service;
pub(crate) mod shares;

use std::fmt;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
pub use hearth_core::ids::Digest;
pub use local::LocalBlobs;
pub use replicated::{BlobPeers, ReplicatedBlobs};
pub(crate) use s3::OWNER;
pub use s3::{ObjectBlobs, S3Options};
pub use service::BlobPeerService;
pub(crate) use service::received;

/// Largest accepted blob, bytes. It covers AWS's limit for an unzipped deployment package, 250 MB
/// (262,144,000 bytes), and therefore any zipped package.
pub const MAX_BLOB_BYTES: u64 = 256 * 1024 * 1024;

/// Size of the chunks in which blobs are sent and read, bytes.
pub const CHUNK_BYTES: usize = 128 * 1024;

/// A stream of blob content. An error item ends the stream.
pub type BlobStream = Pin<Box<dyn Stream<Item = Result<Bytes, BlobError>> + Send>>;

/// A blob in a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlobInfo {
    /// The SHA-256 of the blob's content.
    pub digest: Digest,
    /// The blob's size, bytes.
    pub length: u64,
    /// The time when the blob was last uploaded to this store.
    pub modified: SystemTime,
}

/// The reasons why a blob could not be stored or returned.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// No copy was found.
    #[error("blob {0} not found")]
    NotFound(Digest),
    /// The bytes do not match the digest; nothing was stored.
    #[error("content has digest {actual}, not {expected}")]
    Mismatch {
        /// The digest that the caller specified.
        expected: Digest,
        /// The digest of the bytes.
        actual: Digest,
    },
    /// The stored copy no longer matches its digest, and was quarantined.
    #[error("blob {0} is corrupted")]
    Corrupted(Digest),
    /// The blob is larger than [`MAX_BLOB_BYTES`]; nothing was stored.
    #[error("blob is larger than {limit} bytes")]
    TooLarge {
        /// The limit, bytes.
        limit: u64,
    },
    /// The disk is full; nothing was stored.
    #[error("no space left for blob {0}")]
    Full(Digest),
    /// Fewer controllers than a majority stored the blob before the deadline. Some may have it.
    #[error("blob {digest} reached {stored} of the {needed} controllers needed: {detail}")]
    NoMajority {
        digest: Digest,
        /// The number of controllers that have the blob.
        stored: usize,
        /// The number of controllers that must have it.
        needed: usize,
        /// The responses of the controllers that did not store the blob.
        detail: String,
    },
    /// It is unknown whether the blob exists, because too few controllers responded to rule out
    /// that a majority has it.
    #[error("too few controllers respond to determine whether blob {0} exists")]
    Unsure(Digest),
    /// The disk or the store failed.
    #[error("cannot {action} blob {digest}")]
    Io {
        /// The action that failed.
        action: &'static str,
        digest: Digest,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The store as a whole failed.
    #[error("cannot {action} the blob store")]
    Store {
        /// The action that failed.
        action: &'static str,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// A store for blobs. A put of an existing blob succeeds without checking the content, and
/// refreshes the copy's modification time. A deletion of a missing blob succeeds too.
#[async_trait]
pub trait BlobStore: Send + Sync + fmt::Debug + 'static {
    /// Stores `content` under `expected`. After success the blob survives a crash of the store.
    /// After an error no part of it is ever visible.
    async fn put_stream(&self, expected: Digest, content: BlobStream) -> Result<(), BlobError>;

    /// Returns the content. The bytes are checked as they are streamed. A stream that ends without
    /// an error item was complete and correct. After [`BlobError::Corrupted`] the caller must
    /// discard all bytes.
    async fn get_stream(&self, digest: Digest) -> Result<BlobStream, BlobError>;

    /// Whether a copy exists. Its content is not checked.
    async fn exists(&self, digest: Digest) -> Result<bool, BlobError>;

    /// Removes the blob.
    async fn delete(&self, digest: Digest) -> Result<(), BlobError>;

    /// Removes the blob, unless it was put again since it was listed as `info`. Returns whether it
    /// was removed. This is for garbage collection, which must not delete a blob that a command is
    /// about to reference.
    async fn delete_unchanged(&self, info: &BlobInfo) -> Result<bool, BlobError>;

    /// Returns all blobs, in the order of their digests.
    async fn list(&self) -> Result<Vec<BlobInfo>, BlobError>;

    /// Stores `content` under `expected`.
    async fn put(&self, expected: Digest, content: Bytes) -> Result<(), BlobError> {
        self.put_stream(expected, in_chunks(content)).await
    }

    /// Returns the whole content, checked.
    async fn get(&self, digest: Digest) -> Result<Bytes, BlobError> {
        collect(self.get_stream(digest).await?).await
    }
}

/// Reads a whole blob stream into memory. The result is at most [`MAX_BLOB_BYTES`], because blob
/// streams enforce that limit.
pub(crate) async fn collect(mut stream: BlobStream) -> Result<Bytes, BlobError> {
    let mut content = Vec::new();
    while let Some(chunk) = stream.try_next().await? {
        content.extend_from_slice(&chunk);
    }
    Ok(content.into())
}

/// Returns `content` as a stream of chunks of [`CHUNK_BYTES`].
pub fn in_chunks(content: Bytes) -> BlobStream {
    stream::unfold(content, |mut rest| async move {
        if rest.is_empty() {
            return None;
        }
        let chunk = rest.split_to(rest.len().min(CHUNK_BYTES));
        Some((Ok(chunk), rest))
    })
    .boxed()
}

/// Returns the age of a blob at `now`, or zero when the blob's time is in the future.
pub fn age(info: &BlobInfo, now: SystemTime) -> Duration {
    now.duration_since(info.modified).unwrap_or(Duration::ZERO)
}
