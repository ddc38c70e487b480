//! The documents that refer to segments of logs, metrics and usage in the blob store.

use hearth_core::ids::Digest;
use hearth_core::store::USAGE_KIND;
use serde::{Deserialize, Serialize};

use super::State;

/// The document kinds of usage, metrics, logs and the records of invocations.
pub(crate) const KINDS: [&str; 5] = [
    USAGE_KIND,
    "segments/metrics",
    "segments/logs",
    "segments/failures",
    "segments/records",
];

/// The body of a segment's document. The document lists the blob with a size of 0, so that the blob
/// is retained and does not count as code storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SegmentInfo {
    pub(crate) digest: Digest,
    /// The size of the blob.
    pub(crate) stored_bytes: u64,
    /// The size of the records without compression.
    pub(crate) bytes: u64,
    /// The times of the first and the last record.
    pub(crate) first_ms: u64,
    pub(crate) last_ms: u64,
    /// The workers' databases that the totals are from. Empty for logs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) sources: Vec<u64>,
}

impl State {
    /// Returns the blobs of all segments, with their sizes in bytes.
    pub(crate) fn segment_blobs(&self) -> Vec<(Digest, u64)> {
        let kinds = KINDS.map(str::to_owned).into();
        let documents = self.documents.of_kinds(&kinds);
        // Harmless: the document still lists its blob, so the blob is retained. Queries log it.
        let infos = documents.filter_map(|one| one.content?.body.read::<SegmentInfo>().ok());
        infos.map(|info| (info.digest, info.stored_bytes)).collect()
    }
}
