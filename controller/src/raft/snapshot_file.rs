//! The format of a snapshot file: header length (u32, big-endian), header (protobuf), the
//! serialized state, CRC-32 of everything before (u32, big-endian). This module has no IO.

use bytes::Bytes;
use hearth_proto::internal::v1::RaftSnapshotHeader;
use prost::Message;

use super::codec;
use super::types::SnapshotMeta;

/// The version of this format. A newer version is rejected.
const FORMAT_VERSION: u32 = 1;
/// The version that a peer announces if its first chunk is the snapshot, and the later chunks are
/// the frames of a state on disk. No file has this version.
pub(super) const STREAM_VERSION: u32 = 2;
/// Largest snapshot body that a peer may send, bytes. It bounds the memory that a peer can make
/// this node allocate. It is several times the largest allowed state (see `crate::api::size_quota`
/// for metadata), because a node that rejects the leader's
/// snapshot cannot take part in the cluster.
const MAX_RECEIVED_BYTES: u64 = 4 * 1024 * 1024 * 1024;
/// Largest snapshot header, bytes. It is enough for a membership of a few hundred nodes.
const MAX_HEADER_BYTES: usize = 64 * 1024;
const CRC_BYTES: usize = 4;

/// The ways in which a snapshot's bytes can be invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum FormatError {
    #[error("it is truncated")]
    Truncated,
    #[error("its checksum does not match")]
    Checksum,
    #[error("it has format {0}, but this release supports only format {FORMAT_VERSION}")]
    Version(u32),
    #[error("it has {0} bytes, more than {MAX_RECEIVED_BYTES}")]
    TooLarge(u64),
    #[error("its header is malformed: {0}")]
    Header(String),
}

/// Returns the header that describes `body`.
pub(super) fn header(meta: &SnapshotMeta, body: &[u8]) -> RaftSnapshotHeader {
    RaftSnapshotHeader {
        format_version: FORMAT_VERSION,
        last_log_id: meta.last_log_id.as_ref().map(codec::log_id_to_pb),
        last_membership: Some(codec::stored_membership_to_pb(&meta.last_membership)),
        length: body.len() as u64,
        crc32: crc32fast::hash(body),
    }
}

/// Checks the header of a peer's snapshot before its body arrives, and returns the snapshot's
/// metadata for openraft.
pub(super) fn check_announced(header: &RaftSnapshotHeader) -> Result<SnapshotMeta, FormatError> {
    if header.length > MAX_RECEIVED_BYTES {
        return Err(FormatError::TooLarge(header.length));
    }
    let mut header = header.clone();
    if header.format_version == STREAM_VERSION {
        header.format_version = FORMAT_VERSION;
    }
    check_header(&header)
}

/// Checks a snapshot header without applying the limit on the body's length. That limit applies
/// only to peers, because this node must be able to read any snapshot that it wrote, or it would
/// lose its state.
fn check_header(header: &RaftSnapshotHeader) -> Result<SnapshotMeta, FormatError> {
    if header.format_version != FORMAT_VERSION {
        return Err(FormatError::Version(header.format_version));
    }
    codec::snapshot_meta_from_pb(header).map_err(|error| FormatError::Header(error.to_string()))
}

/// Checks that `body` matches `header`.
pub(super) fn check_body(header: &RaftSnapshotHeader, body: &[u8]) -> Result<(), FormatError> {
    if body.len() as u64 != header.length {
        return Err(FormatError::Truncated);
    }
    if crc32fast::hash(body) != header.crc32 {
        return Err(FormatError::Checksum);
    }
    Ok(())
}

/// Returns the bytes before and after `body` in the file.
pub(super) fn frame(meta: &SnapshotMeta, body: &[u8]) -> (Vec<u8>, [u8; CRC_BYTES]) {
    let header = header(meta, body).encode_to_vec();
    let length = u32::try_from(header.len()).expect("a header has less than 4 GiB");
    let mut prefix = length.to_be_bytes().to_vec();
    prefix.extend_from_slice(&header);
    let mut crc = crc32fast::Hasher::new();
    crc.update(&prefix);
    crc.update(body);
    (prefix, crc.finalize().to_be_bytes())
}

/// Reads a whole file.
pub(super) fn parse(file: &Bytes) -> Result<(SnapshotMeta, Bytes), FormatError> {
    let (content, crc) = file
        .split_last_chunk::<CRC_BYTES>()
        .ok_or(FormatError::Truncated)?;
    let (length, rest) = content
        .split_first_chunk::<4>()
        .ok_or(FormatError::Truncated)?;
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if length > MAX_HEADER_BYTES || length > rest.len() {
        return Err(FormatError::Truncated);
    }
    if crc32fast::hash(content) != u32::from_be_bytes(*crc) {
        return Err(FormatError::Checksum);
    }
    let header = RaftSnapshotHeader::decode(&rest[..length])
        .map_err(|error| FormatError::Header(error.to_string()))?;
    let meta = check_header(&header)?;
    let body = file.slice(4 + length..content.len());
    check_body(&header, &body)?;
    Ok((meta, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(body: &[u8]) -> Vec<u8> {
        let (mut file, crc) = frame(&SnapshotMeta::default(), body);
        file.extend_from_slice(body);
        file.extend_from_slice(&crc);
        file
    }

    #[test]
    fn a_file_comes_back_whole() {
        for body in [&b""[..], b"x", &[7; 100_000]] {
            let (meta, read) = parse(&file(body).into()).unwrap();
            assert_eq!(meta, SnapshotMeta::default());
            assert_eq!(read, body);
        }
    }

    #[test]
    fn only_peers_are_held_to_a_length() {
        let mut header = header(&SnapshotMeta::default(), b"");
        for (length, is_taken) in [(MAX_RECEIVED_BYTES, true), (MAX_RECEIVED_BYTES + 1, false)] {
            header.length = length;
            assert_eq!(check_announced(&header).is_ok(), is_taken);
            assert!(check_header(&header).is_ok());
        }
        // A local file with this oversized header is invalid only because its body is missing, not
        // because of the announced length.
        let header = header.encode_to_vec();
        let mut file = u32::try_from(header.len()).unwrap().to_be_bytes().to_vec();
        file.extend_from_slice(&header);
        file.extend_from_slice(&crc32fast::hash(&file).to_be_bytes());
        assert_eq!(parse(&file.into()), Err(FormatError::Truncated));
    }

    /// A golden snapshot file, written by the first release with this format. It must never be
    /// regenerated.
    const GOLDEN: &str = include_str!("golden/snapshot-1.hex");

    fn golden_meta() -> SnapshotMeta {
        use std::collections::{BTreeMap, BTreeSet};

        use crate::raft::types::{LeaderId, LogId, Member, Membership, StoredMembership};
        let log_id = |index| LogId {
            leader_id: LeaderId {
                term: 7,
                node_id: 2,
            },
            index,
        };
        let nodes: BTreeMap<u64, Member> = (1..=3)
            .map(|id| (id, Member::with_addr(format!("host-{id}:7400"))))
            .collect();
        let membership = Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap();
        SnapshotMeta {
            last_log_id: Some(log_id(99)),
            last_membership: StoredMembership::new(Some(log_id(42)), membership),
        }
    }

    #[test]
    fn files_of_format_1_stay_readable_and_are_what_is_written_now() {
        let (mut now, crc) = frame(&golden_meta(), b"state");
        now.extend_from_slice(b"state");
        now.extend_from_slice(&crc);
        assert_eq!(hex::encode(now), GOLDEN.trim());
        let golden = hex::decode(GOLDEN.trim()).unwrap();
        let (meta, body) = parse(&golden.into()).unwrap();
        assert_eq!((meta, &*body), (golden_meta(), &b"state"[..]));
    }

    #[test]
    fn every_truncation_and_every_flipped_bit_is_noticed() {
        let good = file(b"state");
        for length in 0..good.len() {
            assert!(parse(&good[..length].to_vec().into()).is_err());
        }
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(parse(&bad.into()).is_err(), "bit {bit}");
        }
    }
}
