//! Uploads in S3's chunked encoding, which SDKs use to sign each chunk or to send a checksum after
//! the content. The gateway removes the encoding, so no server can verify the length or the checksum.
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-streaming-trailers.html>

use aws_lc_rs::digest::{self, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use hearth_aws_protocol::sigv4::ChunkDecoder;
use hearth_aws_protocol::{ApiError, ErrorCode};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue};

/// The header with the length of the content, without the framing of its chunks.
const DECODED_LENGTH: &str = "x-amz-decoded-content-length";
/// The header that names the checksum after the last chunk.
const TRAILER: &str = "x-amz-trailer";

/// Decodes and verifies a chunked body while it is forwarded.
#[derive(derive_more::Debug)]
#[debug("ChunkedUpload({missing_bytes} bytes are missing)")]
pub struct ChunkedUpload {
    chunks: Box<ChunkDecoder>,
    checksum: Option<TrailingChecksum>,
    missing_bytes: u64,
    /// The last piece. A server that has all bytes stores the object, so it follows all checks.
    last_piece: Option<Bytes>,
    is_verified: bool,
}

impl ChunkedUpload {
    /// Starts an upload, and rewrites its headers to those of a plain body.
    ///
    /// # Errors
    /// The length of the content is missing, or the trailer is not a supported checksum.
    pub fn start(chunks: Box<ChunkDecoder>, headers: &mut HeaderMap) -> Result<Self, ApiError> {
        let length = headers.remove(DECODED_LENGTH);
        let length = length.as_ref().and_then(|value| value.to_str().ok());
        let Some(Ok(length)) = length.map(str::parse::<u64>) else {
            let text = format!("You must provide the {DECODED_LENGTH} HTTP header.");
            let code = ErrorCode::new("MissingContentLength", 411);
            return Err(ApiError::new(code, text));
        };
        headers.remove(TRANSFER_ENCODING);
        headers.insert(CONTENT_LENGTH, length.into());
        remove_chunked_encoding(headers);
        let trailer = headers.remove(TRAILER);
        Ok(Self {
            chunks,
            checksum: trailer.as_ref().map(TrailingChecksum::new).transpose()?,
            missing_bytes: length,
            last_piece: None,
            is_verified: false,
        })
    }

    /// Whether the whole body has arrived and passed all checks.
    pub fn is_verified(&self) -> bool {
        self.is_verified
    }

    /// Consumes bytes from the front of `input`, and returns the next piece that may be forwarded.
    /// `None`: the input is exhausted.
    ///
    /// # Errors
    /// The framing, a signature, the length or the checksum is wrong.
    pub fn next(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, ApiError> {
        while let Some(piece) = self.chunks.next(input)? {
            let missing_bytes = self.missing_bytes.checked_sub(piece.len() as u64);
            self.missing_bytes = missing_bytes.ok_or_else(incomplete_body)?;
            if let Some(checksum) = &mut self.checksum {
                checksum.update(&piece);
            }
            if self.missing_bytes > 0 {
                return Ok(Some(piece));
            }
            self.last_piece = Some(piece);
        }
        if self.is_verified || !self.chunks.is_complete() {
            return Ok(None);
        }

        if self.missing_bytes > 0 {
            return Err(incomplete_body());
        }
        match (self.checksum.take(), self.chunks.checksum_trailer()) {
            (Some(checksum), line) => checksum.verify(line)?,
            (None, "") => {}
            (None, _) => return Err(malformed_trailer()),
        }
        self.is_verified = true;
        Ok(self.last_piece.take())
    }
}

/// Returns the error for a body whose content does not have its declared length.
pub fn incomplete_body() -> ApiError {
    let text =
        "You did not provide the number of bytes specified by the Content-Length HTTP header.";
    ApiError::new(ErrorCode::new("IncompleteBody", 400), text)
}

fn malformed_trailer() -> ApiError {
    let text = "The request contained trailing data that was not well-formed or did not conform \
        to our published schema.";
    ApiError::new(ErrorCode::new("MalformedTrailerError", 400), text)
}

fn remove_chunked_encoding(headers: &mut HeaderMap) {
    let values = headers.get_all(CONTENT_ENCODING).iter();
    let others: Vec<&[u8]> = values
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
        .filter(|one| !one.is_empty() && *one != b"aws-chunked")
        .collect();
    match HeaderValue::from_bytes(&others.join(&b',')) {
        Ok(value) if !value.is_empty() => headers.insert(CONTENT_ENCODING, value),
        _ => headers.remove(CONTENT_ENCODING),
    };
}

enum Hasher {
    /// A CRC, with its length in bytes.
    Crc(Box<crc_fast::Digest>, usize),
    Sha(Box<digest::Context>),
}

struct TrailingChecksum {
    /// The name of the trailer, in lower case.
    name: String,
    hasher: Hasher,
}

impl TrailingChecksum {
    fn new(announced: &HeaderValue) -> Result<Self, ApiError> {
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
        Ok(Self { name, hasher })
    }

    fn update(&mut self, piece: &[u8]) {
        match &mut self.hasher {
            Hasher::Crc(crc, _) => crc.update(piece),
            Hasher::Sha(sha) => sha.update(piece),
        }
    }

    /// Compares the content with the line of its trailer.
    fn verify(self, line: &str) -> Result<(), ApiError> {
        let sent = line.split_once(':');
        let sent = sent.filter(|(name, _)| name.eq_ignore_ascii_case(&self.name));
        let (_, sent) = sent.ok_or_else(malformed_trailer)?;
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
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use hearth_aws_protocol::sigv4::{CONTENT_SHA256, StreamedBody};

    use super::*;

    /// Uploads `123456789` byte by byte, with a declared length, the name of a trailer and the
    /// trailer's line. Returns the forwarded bytes and the error's code.
    fn upload(length: &str, trailer: Option<&str>, line: &str) -> (usize, Option<String>) {
        let mut request = http::Request::builder()
            .header(CONTENT_SHA256, "STREAMING-UNSIGNED-PAYLOAD-TRAILER")
            .header(DECODED_LENGTH, length);
        if let Some(trailer) = trailer {
            request = request.header(TRAILER, trailer);
        }
        let (mut head, ()) = request.body(()).unwrap().into_parts();
        let StreamedBody::Chunked(chunks) = StreamedBody::unchecked(&head) else {
            panic!("the body is not chunked");
        };
        let body = format!("4\r\n1234\r\n5\r\n56789\r\n0\r\n{line}\r\n");
        let mut forwarded = 0;
        let outcome = ChunkedUpload::start(chunks, &mut head.headers).and_then(|mut upload| {
            for byte in body.bytes() {
                let mut input = Bytes::from(vec![byte]);
                while let Some(piece) = upload.next(&mut input)? {
                    forwarded += piece.len();
                }
            }
            assert!(upload.is_verified());
            Ok(())
        });
        (
            forwarded,
            outcome.err().map(|error| error.code().name.to_owned()),
        )
    }

    fn rejected(forwarded: usize, code: &str) -> (usize, Option<String>) {
        (forwarded, Some(code.to_owned()))
    }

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
            let checksum = STANDARD.encode(hex::decode(checksum).unwrap());
            let (right, wrong) = (format!("{name}:{checksum}\r\n"), format!("{name}:AAAA\r\n"));
            let malformed = rejected(8, "MalformedTrailerError");
            assert_eq!(upload("9", Some(&name), &right), (9, None));
            assert_eq!(upload("9", Some(&name), &wrong), rejected(8, "BadDigest"));
            assert_eq!(upload("9", Some(&name), ""), malformed);
            assert_eq!(upload("9", None, &right), malformed);
        }
    }

    #[test]
    fn a_server_never_gets_all_bytes_of_a_wrong_length() {
        assert_eq!(upload("9", None, ""), (9, None));
        assert_eq!(upload("4", None, ""), rejected(3, "IncompleteBody"));
        assert_eq!(upload("0", None, ""), rejected(0, "IncompleteBody"));
        assert_eq!(upload("10", None, ""), rejected(9, "IncompleteBody"));
        assert_eq!(upload("", None, ""), rejected(0, "MissingContentLength"));
    }
}
