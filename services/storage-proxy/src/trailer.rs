//! The checksum that a client sends after the content of an object, as SDKs do over TLS. The gateway
//! removes the chunked encoding and the trailer with it, so no server can verify it. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/checking-object-integrity-upload.html>

use aws_lc_rs::digest::{self, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use hearth_aws_protocol::{ApiError, ErrorCode};
use http::HeaderValue;

enum Hasher {
    /// A CRC, with its length in bytes.
    Crc(Box<crc_fast::Digest>, usize),
    Sha(Box<digest::Context>),
}

/// Verifies the checksum of a body while it is forwarded.
#[derive(derive_more::Debug)]
#[debug("TrailerVerifier({name})")]
pub struct TrailerVerifier {
    /// The name of the trailer, in lower case.
    name: String,
    hasher: Hasher,
    /// The latest piece. A server that had all pieces would store the object before the trailer.
    withheld: Option<Bytes>,
}

impl TrailerVerifier {
    /// Returns the verifier for the value of the header `x-amz-trailer`.
    ///
    /// # Errors
    /// It is not the name of a supported checksum.
    pub fn new(announced: &HeaderValue) -> Result<Self, ApiError> {
        let name = String::from_utf8_lossy(announced.as_bytes()).to_ascii_lowercase();
        let crc = |algorithm, bytes| Hasher::Crc(crc_fast::Digest::new(algorithm).into(), bytes);
        let sha = |algorithm| Hasher::Sha(digest::Context::new(algorithm).into());
        let hasher = match name.strip_prefix("x-amz-checksum-") {
            Some("crc32") => crc(CrcAlgorithm::Crc32IsoHdlc, 4),
            Some("crc32c") => crc(CrcAlgorithm::Crc32Iscsi, 4),
            Some("crc64nvme") => crc(CrcAlgorithm::Crc64Nvme, 8),
            Some("sha1") => sha(&SHA1_FOR_LEGACY_USE_ONLY),
            Some("sha256") => sha(&SHA256),
            _ => {
                let text = "The value specified in the x-amz-trailer header is not supported. Use \
                    CRC32, CRC32C, CRC64NVME, SHA1 or SHA256.";
                return Err(ApiError::new(ErrorCode::new("InvalidRequest", 400), text));
            }
        };
        Ok(Self {
            name,
            hasher,
            withheld: None,
        })
    }

    /// Adds a piece of the content. Returns the previous one, which may be forwarded now.
    pub fn add(&mut self, piece: Bytes) -> Option<Bytes> {
        match &mut self.hasher {
            Hasher::Crc(crc, _) => crc.update(&piece),
            Hasher::Sha(sha) => sha.update(&piece),
        }
        self.withheld.replace(piece)
    }

    /// Compares the content with the line of its trailer. Returns the last piece.
    ///
    /// # Errors
    /// The trailer is missing, or has another checksum.
    pub fn finish(self, line: &str) -> Result<Option<Bytes>, ApiError> {
        let sent = line.split_once(':');
        let Some((_, sent)) = sent.filter(|(name, _)| name.eq_ignore_ascii_case(&self.name)) else {
            let text = "The request contained trailing data that was not well-formed or did not \
                conform to our published schema.";
            return Err(ApiError::new(
                ErrorCode::new("MalformedTrailerError", 400),
                text,
            ));
        };
        let computed = match self.hasher {
            Hasher::Crc(crc, bytes) => STANDARD.encode(&crc.finalize().to_be_bytes()[8 - bytes..]),
            Hasher::Sha(sha) => STANDARD.encode(sha.finish()),
        };
        if sent.trim() != computed {
            let algorithm = self
                .name
                .rsplit('-')
                .next()
                .unwrap_or_default()
                .to_uppercase();
            let text =
                format!("The {algorithm} you specified did not match the calculated checksum.");
            return Err(ApiError::new(ErrorCode::new("BadDigest", 400), text));
        }
        Ok(self.withheld)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The checksums are the published check values of their algorithms.
    #[test]
    fn the_last_piece_follows_only_the_right_checksum() {
        for (algorithm, checksum) in [
            ("crc32", "cbf43926"),
            ("crc32c", "e3069283"),
            ("crc64nvme", "ae8b14860a799888"),
            ("sha1", "f7c3bc1d808e04732adf679965ccc34ca7ae3441"),
        ] {
            let name = format!("x-amz-checksum-{algorithm}");
            let line = format!("{name}:{}", STANDARD.encode(hex::decode(checksum).unwrap()));
            let verify = |last: &'static str, line: &str| {
                let mut verifier = TrailerVerifier::new(&name.parse().unwrap()).unwrap();
                assert_eq!(verifier.add("1234".into()), None);
                assert_eq!(verifier.add(last.into()), Some("1234".into()));
                verifier.finish(line).ok().flatten()
            };
            assert_eq!(verify("56789", &line), Some("56789".into()), "{algorithm}");
            assert_eq!(verify("56780", &line), None, "{algorithm}");
            assert_eq!(verify("56789", ""), None, "{algorithm}");
        }
    }
}
