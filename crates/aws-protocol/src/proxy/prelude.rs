//! Parses the prelude with which a function's streamed response starts: a JSON document with the
//! status and the headers, followed by eight zero bytes. It arrives in chunks that may be split at
//! any byte.

use bytes::{Bytes, BytesMut};

use super::reply::{BAD_MEMBERS, MalformedResponse, RawFunctionResponse, ResponseHead};

/// The content type of responses that start with a prelude.
const CONTENT_TYPE: &str = "application/vnd.awslambda.http-integration-response";
/// The default content type if the function sets none.
pub const UNNAMED: &str = "application/octet-stream";

const END: [u8; 8] = [0; 8];
/// Maximum size of a prelude's JSON document, in bytes. This is Hearth's own limit, and more than
/// any client accepts as the head of a response.
const PRELUDE_MAX_BYTES: usize = 64 << 10;

/// Whether a streamed response with this content type starts with a prelude of status and headers.
pub fn has_prelude(content_type: &str) -> bool {
    let kind = content_type.split(';').next().unwrap_or_default();
    kind.trim().eq_ignore_ascii_case(CONTENT_TYPE)
}

/// The part of a prelude that has arrived so far.
#[derive(Debug, Default)]
pub struct Prelude {
    read: BytesMut,
}

impl Prelude {
    /// Adds the next chunk of the stream. Once the prelude is complete, returns the response head
    /// and the body bytes that followed it. No more chunks may be added after that.
    ///
    /// # Errors
    /// The prelude is too long or invalid.
    pub fn push(
        &mut self,
        part: &[u8],
    ) -> Result<Option<(ResponseHead, Bytes)>, MalformedResponse> {
        // Start the search slightly before the new chunk, because the eight zero bytes that end the
        // prelude may be split across chunks.
        let from = self.read.len().saturating_sub(END.len() - 1);
        let available = (PRELUDE_MAX_BYTES + END.len()).saturating_sub(self.read.len());
        let (scanned, rest) = part.split_at(part.len().min(available));
        self.read.extend_from_slice(scanned);
        let found = self.read[from..]
            .windows(END.len())
            .position(|bytes| bytes == END);
        let Some(at) = found.map(|at| from + at) else {
            return if rest.is_empty() {
                Ok(None)
            } else {
                Err(MalformedResponse("the prelude of the response is too long"))
            };
        };
        let mut body = self.read.split_off(at + END.len());
        let fields: RawFunctionResponse<'_> =
            hearth_bounded::json::from_slice(&self.read[..at]).map_err(|_| BAD_MEMBERS)?;
        // Allow lists as header values, because AWS's Rust runtime client, which its web adapter
        // uses, writes a repeated header that way.
        let head = ResponseHead::from_function_response(fields, UNNAMED, true)?;
        body.extend_from_slice(rest);
        Ok(Some((head, body.freeze())))
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;

    fn whole(document: &str, body: &[u8]) -> Vec<u8> {
        [document.as_bytes(), &END, body].concat()
    }

    #[test]
    fn a_prelude_may_be_cut_anywhere() {
        let document = r#"{"statusCode":201,"headers":{"Content-Type":"text/html","x-n":5},"cookies":["a=1","b=2"]}"#;
        let bytes = whole(document, b"be\0gun");
        for cut in 0..bytes.len() {
            let mut prelude = Prelude::default();
            let (first, second) = bytes.split_at(cut);
            let found = match prelude.push(first).unwrap() {
                Some((head, body)) => (head, [&body[..], second].concat()),
                None => {
                    let (head, body) = prelude.push(second).unwrap().unwrap();
                    (head, body.to_vec())
                }
            };
            assert_eq!(
                (found.0.status, &found.1[..]),
                (StatusCode::CREATED, &b"be\0gun"[..])
            );
            assert_eq!(found.0.headers["content-type"], "text/html");
            assert_eq!(found.0.headers["x-n"], "5");
            assert_eq!(found.0.headers.get_all("set-cookie").iter().count(), 2);
        }
    }

    #[test]
    fn missing_members_have_defaults() {
        let (head, body) = Prelude::default().push(&whole("{}", b"")).unwrap().unwrap();
        assert_eq!((head.status, body.len()), (StatusCode::OK, 0));
        assert_eq!(head.headers["content-type"], UNNAMED);
    }

    #[test]
    fn a_header_may_have_several_values() {
        let document =
            r#"{"headers":{"vary":["origin","accept-encoding"],"content-type":["text/html"]}}"#;
        let pushed = Prelude::default().push(&whole(document, b""));
        let (ResponseHead { headers, .. }, _) = pushed.unwrap().unwrap();
        let vary: Vec<_> = headers.get_all("vary").iter().collect();
        assert_eq!(vary, ["origin", "accept-encoding"]);
        assert_eq!(headers["content-type"], "text/html");
        let many = format!(r#"{{"headers":{{"vary":[{}]}}}}"#, ["1"; 1_001].join(","));
        let pushed = Prelude::default().push(&whole(&many, b""));
        assert!(pushed.is_err());
    }

    #[test]
    fn malformed_preludes_are_rejected() {
        for document in [
            "",
            "[]",
            "x",
            r#"{"statusCode":99}"#,
            r#"{"headers":{"a b":"c"}}"#,
            "\u{fffd}",
        ] {
            let pushed = Prelude::default().push(&whole(document, b"body"));
            assert!(pushed.is_err(), "{document}");
        }
        assert!(Prelude::default().push(&whole("\u{0}", b"")).is_err());
    }

    #[test]
    fn a_giant_prelude_is_not_kept() {
        let mut prelude = Prelude::default();
        let part = vec![b' '; 1 << 20];
        assert!(prelude.push(&part).is_err());
        assert!(prelude.read.len() <= PRELUDE_MAX_BYTES + END.len());
        let mut prelude = Prelude::default();
        let mut pushed = Ok(None);
        for _ in 0..100 {
            pushed = prelude.push(&part[..1_000]);
            if pushed.is_err() {
                break;
            }
        }
        assert!(pushed.is_err());
    }

    #[test]
    fn a_long_body_after_a_short_prelude_is_whole() {
        let bytes = whole("{}", &vec![7; 300_000]);
        let (_, body) = Prelude::default().push(&bytes).unwrap().unwrap();
        assert_eq!((body.len(), body.iter().all(|b| *b == 7)), (300_000, true));
    }
}
