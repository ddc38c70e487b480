//! Verifies streamed bytes. The stream ends with an error unless its content has the expected
//! digest. This module is independent of the source of the bytes.

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};

use super::{BlobError, BlobStream, Digest, MAX_BLOB_BYTES};
use crate::checksum::Sha256;

/// Computes the digest and the size of a blob incrementally, chunk by chunk.
#[derive(Debug, Default)]
pub(super) struct DigestCheck {
    sum: Sha256,
    length: u64,
}

impl DigestCheck {
    /// Hashes the next chunk. Returns an error once the blob exceeds the maximum blob size.
    pub(super) fn add(&mut self, chunk: &[u8]) -> Result<(), BlobError> {
        self.length += chunk.len() as u64;
        if self.length > MAX_BLOB_BYTES {
            return Err(BlobError::TooLarge {
                limit: MAX_BLOB_BYTES,
            });
        }
        self.sum.update(chunk);
        Ok(())
    }

    /// Returns the digest of all bytes.
    pub(super) fn digest(self) -> Digest {
        Digest(self.sum.finalize())
    }
}

/// Forwards `content` and verifies it. `on_corruption` runs if the digest is wrong.
pub(super) fn checked(
    digest: Digest,
    content: impl Stream<Item = Result<Bytes, BlobError>> + Send + 'static,
    on_corruption: impl FnOnce() + Send + 'static,
) -> BlobStream {
    let state = Some((content.boxed(), DigestCheck::default(), on_corruption));
    stream::unfold(state, move |state| async move {
        let (mut content, mut check, on_corruption) = state?;
        match content.next().await {
            Some(Ok(chunk)) => match check.add(&chunk) {
                Ok(()) => Some((Ok(chunk), Some((content, check, on_corruption)))),
                Err(error) => Some((Err(error), None)),
            },
            Some(Err(error)) => Some((Err(error), None)),
            None if check.digest() == digest => None,
            None => {
                on_corruption();
                Some((Err(BlobError::Corrupted(digest)), None))
            }
        }
    })
    .boxed()
}
