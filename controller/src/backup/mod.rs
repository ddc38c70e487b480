//! Backups: one file with the metadata of one applied index and every code blob that it references.
//! The file is a plain tar:
//!
//! ```text
//! manifest.json     format, cluster, index, and path, bytes and SHA-256 of each member below
//! metadata.json     the replicated state, as snapshots hold it; encrypted if the cluster has a key
//! blobs/<sha256>    code, one member each, in order of their digests
//! digest.sha256     SHA-256 of everything before this member's header, hexadecimal, and a line feed
//! ```
//!
//! The last 2,048 bytes (that member and the end of a tar) follow from the digest, so any flipped
//! bit is noticed. The file can be verified without the key. It has no credentials.

mod metadata;
mod pending;
mod read;
mod restore;
mod stream;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::blobs::{BlobError, Digest};

pub(crate) use metadata::encrypt;
pub(crate) use pending::PendingRestore;
pub use pending::{check_key, is_pending};
pub use read::{VerifyError, verify};
pub use restore::{NewCluster, RestoreError, RestoreSummary, restore};
pub(crate) use stream::{MetadataSnapshot, file};

/// The version of the file's layout. A newer version is rejected.
pub const FORMAT_VERSION: u32 = 1;
/// Size of a tar block, bytes. A header has one block, and content is filled up to whole blocks.
const BLOCK_BYTES: usize = 512;
/// Size of the data after the part that the digest covers, bytes: the digest's member, and the two
/// empty blocks that end a tar.
const TAIL_BYTES: usize = 4 * BLOCK_BYTES;
/// Largest accepted manifest, bytes: a million blobs.
const MAX_MANIFEST_BYTES: u64 = 256 * 1024 * 1024;
const MANIFEST: &str = "manifest.json";
const METADATA: &str = "metadata.json";
const BLOBS: &str = "blobs/";
const DIGEST: &str = "digest.sha256";

/// The description of a backup's contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The [`FORMAT_VERSION`] of the release that wrote the file.
    pub format_version: u32,
    /// The id of the cluster.
    pub cluster_id: String,
    /// The region in the cluster's ARNs.
    pub region: String,
    /// The log index of the metadata.
    pub applied_index: u64,
    /// The term of the leader at that time.
    pub term: u64,
    /// The time when the backup was started, milliseconds since 1970.
    pub taken_at_ms: u64,
    /// The release that wrote the file.
    pub written_by: String,
    /// The number of functions of all accounts.
    pub functions: u64,
    /// The members after the manifest, in order: the metadata, then the blobs by digest.
    pub members: Vec<Member>,
}

/// A member of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's path.
    pub path: String,
    /// The member's length, bytes.
    pub bytes: u64,
    /// The member's SHA-256, hexadecimal.
    pub sha256: String,
}

impl Member {
    fn metadata(content: &[u8]) -> Self {
        Self {
            path: METADATA.to_owned(),
            bytes: content.len() as u64,
            sha256: hex::encode(Sha256::digest(content)),
        }
    }

    fn blob(digest: Digest, bytes: u64) -> Self {
        Self {
            path: format!("{BLOBS}{digest}"),
            bytes,
            sha256: digest.to_hex(),
        }
    }

    /// Returns the digest of a blob's member, or `None` for another member.
    fn digest(&self) -> Option<Digest> {
        let digest = Digest::from_hex(self.path.strip_prefix(BLOBS)?)?;
        (digest.to_hex() == self.sha256).then_some(digest)
    }
}

impl Manifest {
    /// Returns the number of blobs in the file.
    pub fn blobs(&self) -> usize {
        self.members.len().saturating_sub(1)
    }

    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec_pretty(self)
            .expect("a manifest has string keys and no failing serializers")
    }

    /// Returns the size of the whole file, bytes.
    fn file_bytes(&self) -> u64 {
        let manifest = self.encode().len() as u64;
        let members = self.members.iter().map(|member| member.bytes);
        let members: u64 = std::iter::once(manifest)
            .chain(members)
            .map(|bytes| BLOCK_BYTES as u64 + bytes.next_multiple_of(BLOCK_BYTES as u64))
            .sum();
        members + TAIL_BYTES as u64
    }
}

/// The reasons why a backup could not be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    /// A blob cannot be read.
    #[error("a blob cannot be read")]
    Blob(#[source] BlobError),
    /// The size of a blob differs from the size in the functions that reference it.
    #[error("blob {digest} has {found} bytes, functions say {expected}")]
    Size {
        digest: Digest,
        found: u64,
        expected: u64,
    },
}

/// Returns a tar header. All fields except path and length are fixed, so that the same content
/// always produces the same file.
fn header(path: &str, bytes: u64) -> [u8; BLOCK_BYTES] {
    let mut header = tar::Header::new_ustar();
    header
        .set_path(path)
        .expect("our paths are relative and short");
    header.set_size(bytes);
    header.set_mode(0o600);
    header.set_mtime(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_entry_type(tar::EntryType::Regular);
    header.set_cksum();
    *header.as_bytes()
}

/// Returns the number of zeros after content of `bytes`.
fn padding(bytes: u64) -> usize {
    let block = BLOCK_BYTES as u64;
    usize::try_from(bytes.next_multiple_of(block) - bytes).expect("less than a block")
}

/// Returns the end of the file, after the part that `sum` covers.
fn tail(sum: Sha256) -> Vec<u8> {
    let content = format!("{}\n", hex::encode(sum.finalize()));
    let mut tail = header(DIGEST, content.len() as u64).to_vec();
    tail.extend_from_slice(content.as_bytes());
    tail.resize(TAIL_BYTES, 0);
    tail
}

#[cfg(test)]
mod tests;
