//! Values that are kept in a document if they are small, and otherwise in the blob store.

use hearth_core::store::Blob;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{Context, Error, unavailable};

/// The maximum size of a value in a document, in bytes. A transaction has room for two of them.
pub const INLINE_MAX_BYTES: usize = 48 << 10;

/// A blob with its own key. The key is needed because documents are encrypted at rest, but blobs
/// are not. A document that holds one must list its `blob` in `DocumentType::blobs`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("EncryptedBlob {{ blob: {blob:?}, .. }}")]
pub struct EncryptedBlob {
    pub blob: Blob,
    pub key: String,
}

impl EncryptedBlob {
    /// Stores a value as JSON.
    ///
    /// # Errors
    /// The blob store fails, or the account's share of it is full.
    pub async fn store(
        cx: &Context,
        value: &(impl Serialize + Sync + ?Sized),
    ) -> Result<Self, Error> {
        Self::store_json(cx, to_json(value)?).await
    }

    async fn store_json(cx: &Context, json: Vec<u8>) -> Result<Self, Error> {
        let stored = cx.platform.write_blob(cx.account(), json).await;
        stored.map_err(unavailable)
    }

    /// Reads the value.
    ///
    /// # Errors
    /// The blob store fails, or the blob is not of this type.
    pub async fn load<T: DeserializeOwned>(&self, cx: &Context) -> Result<T, Error> {
        let json = cx.platform.read_blob(self).await.map_err(unavailable)?;
        // The parser's message is omitted, because it may quote a payload.
        serde_json::from_slice(&json)
            .map_err(|_| Error::internal_failure("A stored value cannot be read."))
    }
}

/// A value in a document, or a reference to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content<T> {
    Inline(T),
    Blob(EncryptedBlob),
}

impl<T: Serialize + DeserializeOwned + Send + Sync> Content<T> {
    /// Returns the value itself if its JSON has at most `inline_max` bytes, and otherwise stores it.
    ///
    /// # Errors
    /// Those of [`EncryptedBlob::store`].
    pub async fn store(cx: &Context, value: T, inline_max: usize) -> Result<Self, Error> {
        let json = to_json(&value)?;
        if json.len() <= inline_max {
            return Ok(Self::Inline(value));
        }
        EncryptedBlob::store_json(cx, json).await.map(Self::Blob)
    }

    /// Returns the value.
    ///
    /// # Errors
    /// Those of [`EncryptedBlob::load`].
    pub async fn load(self, cx: &Context) -> Result<T, Error> {
        match self {
            Self::Inline(value) => Ok(value),
            Self::Blob(blob) => blob.load(cx).await,
        }
    }

    /// Returns the blob that the document must refer to.
    pub fn blob(&self) -> Option<Blob> {
        match self {
            Self::Inline(_) => None,
            Self::Blob(encrypted) => Some(encrypted.blob),
        }
    }
}

fn to_json(value: &(impl Serialize + ?Sized)) -> Result<Vec<u8>, Error> {
    let json = serde_json::to_vec(value);
    json.map_err(|error| Error::internal_failure("A value cannot be stored.").with_source(error))
}
