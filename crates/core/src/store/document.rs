//! A document: its content as a service writes it, and its form in the store.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::ids::Digest;

/// A type that is stored as a document.
pub trait DocumentType: Serialize + DeserializeOwned + Send {
    /// The document's type as `service/kind`, such as `ssm/parameter`. It must never change,
    /// because it is stored in the Raft log.
    const KIND: &'static str;
    /// Version of the type's JSON. New optional fields need no new version.
    const SCHEMA: u16 = 1;
    /// The paths of the fields that are stored in the document's encrypted secret part instead of
    /// its body, such as `settings.password`. A path through a list applies to all its items. A
    /// node's mirror of watched documents has no secret parts, so in mirrored types these fields
    /// need defaults.
    const SECRET: &'static [&'static str] = &[];

    /// Blobs that the document refers to.
    fn blobs(&self) -> Vec<Blob> {
        Vec::new()
    }
}

/// A blob that a document refers to. The blob store retains it as long as the document exists, and
/// its size counts as code storage of the account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Blob {
    /// SHA-256 of the blob.
    pub digest: Digest,
    pub size_bytes: u64,
}

/// A document as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document {
    /// The Raft log index of the document's last write. So a document that is deleted and recreated
    /// never reuses an earlier revision.
    pub revision: u64,
    pub content: DocumentContent,
}

/// The content of a document, as a service writes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentContent {
    /// Version of the body's format. The service raises the number when older code cannot read the
    /// format.
    pub schema: u16,
    /// Tags of the resource.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// The service's own JSON.
    pub body: JsonBody,
    /// The part that is encrypted on every disk and in every backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Secret>,
    /// Blobs that the document refers to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blobs: Vec<Blob>,
}

impl DocumentContent {
    /// Returns the content without the secret part, for readers that do not need that part.
    #[must_use]
    pub fn without_secret(mut self) -> Self {
        self.secret = None;
        self
    }

    /// Returns the size of the body, the secret and the tags, bytes.
    pub fn bytes(&self) -> usize {
        let secret = self.secret.as_ref().map_or(0, |secret| match secret {
            Secret::Plain(text) | Secret::Sealed(text) => text.len(),
        });
        let tags = self.tags.iter().map(|(key, value)| key.len() + value.len());
        self.body.len() + secret + tags.sum::<usize>()
    }
}

/// Raw JSON that the store keeps without interpreting it.
#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("{} bytes of JSON", self.len())]
pub struct JsonBody(Arc<RawValue>);

impl JsonBody {
    /// Serializes a value to JSON.
    ///
    /// # Errors
    /// The value has no JSON form: a map in it has keys that are not strings.
    pub fn from_value<T: Serialize>(value: &T) -> Result<Self, serde_json::Error> {
        serde_json::value::to_raw_value(value).map(|raw| Self(raw.into()))
    }

    /// Deserializes the value.
    ///
    /// # Errors
    /// The JSON is not of this type.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_str(self.0.get())
    }

    /// Returns the size of the JSON, bytes.
    pub fn len(&self) -> usize {
        self.0.get().len()
    }

    /// Whether the JSON is empty. This is never true, since every JSON value has at least one byte.
    pub fn is_empty(&self) -> bool {
        self.0.get().is_empty()
    }
}

impl PartialEq for JsonBody {
    fn eq(&self, other: &Self) -> bool {
        self.0.get() == other.0.get()
    }
}

impl Eq for JsonBody {}

/// A text that never reaches a disk or a log in plaintext.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
pub enum Secret {
    /// The plaintext, as it is sent between a gateway and a controller.
    #[debug("Plain(***)")]
    Plain(String),
    /// The text encrypted with the cluster's key, as it is stored in the Raft log and the
    /// replicated state.
    #[debug("Sealed(***)")]
    Sealed(String),
}
