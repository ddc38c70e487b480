//! Chunked bodies, in which each chunk may have a signature. S3 clients send them when they do not
//! know the digest of the body in advance. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-streaming.html>
//!
//! ```text
//! 10000;chunk-signature=ad80c7...\r\n
//! <65,536 bytes>\r\n
//! 0;chunk-signature=b6c6ea...\r\n
//! x-amz-checksum-crc32:sOO8/Q==\r\n
//! \r\n
//! ```

use bytes::{Buf as _, Bytes};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::key::SigningKey;
use super::verify::mismatch;
use crate::codes;
use crate::error::ApiError;

/// The value of `x-amz-content-sha256` for a body whose chunks are signed. It has an additional
/// suffix if the body has trailers.
const SIGNED: &str = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD";
/// The value of `x-amz-content-sha256` for a chunked body without signatures.
const UNSIGNED: &str = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";
/// Maximum length of a chunk's header line or of a trailer line, in bytes. A trailer holds only a
/// checksum or a signature.
const LINE_MAX_BYTES: usize = 4_096;
/// The maximum chunk size. Clients send 64 KiB to 1 MiB.
const CHUNK_MAX_BYTES: u64 = 1 << 30;

/// Decodes a chunked body. It returns the content, and checks the signature of each chunk.
#[derive(derive_more::Debug)]
#[debug("ChunkDecoder {{ is_signed: {:?}, .. }}", self.signer.is_some())]
pub struct ChunkDecoder {
    signer: Option<ChunkSigner>,
    state: State,
    line: Vec<u8>,
    checksum: String,
}

/// The inputs to a chunk's signature.
pub(super) struct ChunkSigner {
    pub(super) key: SigningKey,
    /// The request's time and credential scope, as they appear in each chunk's string to sign.
    pub(super) time: String,
    pub(super) scope: String,
    /// The signature of the previous chunk. For the first chunk, it is the signature of the
    /// request's head.
    pub(super) previous: String,
}

enum State {
    /// The decoder expects the line with the next chunk's size.
    Size,
    /// The decoder is inside a chunk's content.
    Content {
        left: u64,
        signature: String,
        digest: Sha256,
    },
    /// The decoder expects the line break that follows a chunk's content.
    Separator,
    Trailers,
    End,
}

/// Interprets the value of `x-amz-content-sha256`. Returns `None` if the body is not chunked, and
/// otherwise whether its chunks are signed.
pub(super) fn chunked_mode(declared: &str) -> Option<bool> {
    match declared.strip_prefix(SIGNED) {
        Some("" | "-TRAILER") => Some(true),
        _ => (declared == UNSIGNED).then_some(false),
    }
}

impl ChunkDecoder {
    pub(super) fn new(signer: Option<ChunkSigner>) -> Self {
        Self {
            signer,
            state: State::Size,
            line: Vec::new(),
            checksum: String::new(),
        }
    }

    /// Whether the last chunk has arrived.
    pub fn is_complete(&self) -> bool {
        matches!(self.state, State::End)
    }

    /// Returns the line of the checksum that followed the last chunk. It is empty if there was none.
    pub fn checksum_trailer(&self) -> &str {
        &self.checksum
    }

    /// Consumes bytes from the front of `input` and returns the next piece of the content. `None`:
    /// the input is exhausted.
    ///
    /// # Errors
    /// The framing is broken, or a signature is wrong.
    pub fn next(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, ApiError> {
        while !input.is_empty() {
            match &mut self.state {
                State::Content {
                    left,
                    signature,
                    digest,
                } => {
                    let available = usize::try_from(*left).unwrap_or(usize::MAX);
                    let piece = input.split_to(input.len().min(available));
                    *left -= piece.len() as u64;
                    if self.signer.is_some() {
                        digest.update(&piece);
                    }
                    if *left == 0 {
                        let (signature, digest) = (std::mem::take(signature), digest.clone());
                        self.check(&signature, digest)?;
                        self.state = State::Separator;
                    }
                    return Ok(Some(piece));
                }
                State::End => return Err(broken()),
                State::Size | State::Separator | State::Trailers => {
                    let byte = input.get_u8();
                    if byte != b'\n' {
                        if self.line.len() == LINE_MAX_BYTES {
                            return Err(broken());
                        }
                        self.line.push(byte);
                        continue;
                    }
                    let line = std::mem::take(&mut self.line);
                    self.take_line(&line)?;
                }
            }
        }
        Ok(None)
    }

    fn take_line(&mut self, line: &[u8]) -> Result<(), ApiError> {
        let line = line.strip_suffix(b"\r").ok_or_else(broken)?;
        self.state = match self.state {
            State::Separator if line.is_empty() => State::Size,
            State::Separator => return Err(broken()),
            State::Trailers if line.is_empty() => State::End,
            State::Trailers => {
                let line = String::from_utf8_lossy(line);
                if line.to_ascii_lowercase().starts_with("x-amz-checksum-") {
                    self.checksum = line.into_owned();
                }
                return Ok(());
            }
            _ => {
                let line = std::str::from_utf8(line).map_err(|_| broken())?;
                let (size, extension) = line.split_once(';').unwrap_or((line, ""));
                let left = u64::from_str_radix(size.trim(), 16).map_err(|_| broken())?;
                if left > CHUNK_MAX_BYTES {
                    return Err(broken());
                }
                let signature = extension.strip_prefix("chunk-signature=");
                let signature = signature.unwrap_or_default().to_owned();
                if left == 0 {
                    self.check(&signature, Sha256::new())?;
                    State::Trailers
                } else {
                    State::Content {
                        left,
                        signature,
                        digest: Sha256::new(),
                    }
                }
            }
        };
        Ok(())
    }

    /// Checks the signature of a chunk, if the chunks are signed.
    fn check(&mut self, signature: &str, digest: Sha256) -> Result<(), ApiError> {
        let Some(signer) = &mut self.signer else {
            return Ok(());
        };
        let ChunkSigner {
            key,
            time,
            scope,
            previous,
        } = signer;
        let (nothing, digest) = (
            hex::encode(super::digest(b"")),
            hex::encode(digest.finalize()),
        );
        let text =
            format!("AWS4-HMAC-SHA256-PAYLOAD\n{time}\n{scope}\n{previous}\n{nothing}\n{digest}");
        let expected = hex::encode(key.sign(&text));
        if !bool::from(expected.as_bytes().ct_eq(signature.as_bytes())) {
            return Err(mismatch());
        }
        *previous = expected;
        Ok(())
    }
}

fn broken() -> ApiError {
    let text = "The request's body is not in the chunks that its head announces.";
    ApiError::new(codes::VALIDATION, text)
}

#[cfg(test)]
mod tests {
    use super::super::SecretKey;
    use super::super::key::KeyScope;
    use super::*;

    /// The example from AWS's documentation: 66,560 letters in two chunks.
    fn aws_example() -> ChunkDecoder {
        let secret = SecretKey::new("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY");
        let scope = KeyScope {
            date: "20130524",
            region: "us-east-1",
            service: "s3",
        };
        let seed = "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9";
        ChunkDecoder::new(Some(ChunkSigner {
            key: SigningKey::derive(&secret, scope),
            time: "20130524T000000Z".to_owned(),
            scope: scope.to_string(),
            previous: seed.to_owned(),
        }))
    }

    const FIRST: &str = "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648";
    const SECOND: &str = "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497";
    const LAST: &str = "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9";

    fn body(second: &str) -> Vec<u8> {
        let mut body = Vec::new();
        for (size, signature) in [(65_536, FIRST), (1_024, second), (0, LAST)] {
            body.extend(format!("{size:x};chunk-signature={signature}\r\n").into_bytes());
            body.extend(std::iter::repeat_n(b'a', size));
            body.extend(b"\r\n");
        }
        body
    }

    fn read(
        mut chunks: ChunkDecoder,
        body: &[u8],
        piece: usize,
    ) -> Result<(usize, bool), ApiError> {
        let mut length = 0;
        for part in body.chunks(piece) {
            let mut part = Bytes::copy_from_slice(part);
            while let Some(content) = chunks.next(&mut part)? {
                length += content.len();
            }
        }
        Ok((length, chunks.is_complete()))
    }

    #[test]
    fn published_example_is_read_at_any_cut() {
        for piece in [1, 7, 1_000, 100_000] {
            let read = read(aws_example(), &body(SECOND), piece).unwrap();
            assert_eq!(read, (66_560, true), "pieces of {piece} bytes");
        }
    }

    #[test]
    fn a_wrong_signature_and_broken_framing_are_rejected() {
        assert!(read(aws_example(), &body(FIRST), 1_000).is_err());
        for body in [
            "x\r\n",
            "3\r\nabcd\r\n",
            "3\nabc\r\n",
            "0\r\n\r\nmore",
            "ffffffffff\r\n",
        ] {
            let read = read(ChunkDecoder::new(None), body.as_bytes(), 2);
            assert!(read.is_err(), "{body:?}");
        }
    }

    #[test]
    fn trailers_are_read_and_a_cut_body_is_incomplete() {
        let whole = b"3\r\nabc\r\n0\r\nx-amz-checksum-crc32:NSRBwg==\r\n\r\n";
        assert_eq!(read(ChunkDecoder::new(None), whole, 5).unwrap(), (3, true));
        let cut = read(ChunkDecoder::new(None), &whole[..20], 5).unwrap();
        assert_eq!(cut, (3, false));
    }
}
