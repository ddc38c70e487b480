//! Builds the SigV4 canonical request, from which both client and server compute the signature. For
//! every service except S3, the path is normalized and then percent-encoded a second time.

use http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sha2::{Digest as _, Sha256};

use super::key::KeyScope;
use super::{ALGORITHM, TERMINATOR};

/// All characters except RFC 3986's unreserved ones.
pub const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');
/// The initial capacity of the canonical request string. It is enough for most requests, so that
/// the string is not reallocated.
const HEAD_BYTES: usize = 1_000;
/// The only service whose paths are signed exactly as they are sent: "You do not normalize URI
/// paths for requests to Amazon S3", because an object key may have empty segments.
/// <https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html>
pub(super) const PATHS_AS_SENT: &str = "s3";

/// Whether the signature of a path is also valid for another path, because `.` and `..` are
/// resolved before signing. Escaped dots are not resolved.
pub(super) fn is_ambiguous(path: &str, service: &str) -> bool {
    let is_dots = |segment| matches!(segment, "." | "..");
    service != PATHS_AS_SENT && path.contains('.') && path.split('/').any(is_dots)
}

/// Returns the canonical request without its last line, the digest of the body.
pub(super) fn head(
    parts: &Parts,
    service: &str,
    signed_headers: &str,
    without_parameter: &str,
) -> String {
    let sent = parts.uri.path();
    let path = if service == PATHS_AS_SENT {
        escape_again(sent, ESCAPED_IN_PATH)
    } else {
        path(sent)
    };
    let query = query(parts.uri.query().unwrap_or_default(), without_parameter);
    let mut out = String::with_capacity(HEAD_BYTES);
    for line in [parts.method.as_str(), path.as_str(), query.as_str()] {
        out.push_str(line);
        out.push('\n');
    }
    for name in signed_headers.split(';') {
        out.push_str(name);
        out.push(':');
        put_header(&mut out, parts, name);
        out.push('\n');
    }
    out.push('\n');
    out.push_str(signed_headers);
    out.push('\n');
    out
}

/// Returns the string to sign: algorithm, time, scope and the digest of the canonical request.
pub(super) fn string_to_sign(
    time: &str,
    scope: KeyScope<'_>,
    head: &str,
    body_digest: &str,
) -> String {
    let mut digest = Sha256::new();
    digest.update(head);
    digest.update(body_digest);
    let scope = [scope.date, scope.region, scope.service, TERMINATOR].join("/");
    [ALGORITHM, time, &scope, &hex(&digest.finalize().into())].join("\n")
}

/// Formats a digest in hexadecimal. It replaces `hex::encode`, which appends one character at a
/// time and took a fifth of the signature verification time.
pub(super) fn hex(digest: &[u8; 32]) -> String {
    let mut digits = vec![0; 2 * digest.len()];
    hex::encode_to_slice(digest, &mut digits).expect("each byte has two digits");
    String::from_utf8(digits).expect("digits are ASCII")
}

/// Returns the canonical path: dot segments and empty segments are resolved, and the result is
/// percent-encoded.
fn path(sent: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    for segment in sent.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            other => segments.push(other),
        }
    }
    let mut out = String::with_capacity(sent.len() + 8);
    for segment in &segments {
        out.push('/');
        out.extend(utf8_percent_encode(segment, ESCAPED_IN_PATH));
    }
    if segments.is_empty() || sent.ends_with('/') {
        out.push('/');
    }
    out
}

/// Returns the canonical query string: the parameters, percent-encoded and sorted by name and
/// value. The parameter named `without_parameter` is left out.
fn query(sent: &str, without_parameter: &str) -> String {
    if sent.is_empty() {
        return String::new();
    }
    let mut pairs: Vec<(String, String)> = sent
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (escape_again(name, ESCAPED), escape_again(value, ESCAPED)))
        .filter(|(name, _)| without_parameter.is_empty() || name != without_parameter)
        .collect();
    pairs.sort();
    let pairs: Vec<String> = pairs
        .into_iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    pairs.join("&")
}

/// Normalizes the percent-encoding of a text: decodes it, and then encodes exactly the characters
/// in `escaped`.
fn escape_again(text: &str, escaped: &'static AsciiSet) -> String {
    let bytes: Vec<u8> = percent_decode_str(text).collect();
    percent_encoding::percent_encode(&bytes, escaped).to_string()
}

/// Appends a header's values to the canonical request, trimmed and with runs of spaces collapsed.
/// For HTTP/2 requests, the `host` value is taken from the URI.
fn put_header(out: &mut String, parts: &Parts, name: &str) {
    let before = out.len();
    for (index, value) in parts.headers.get_all(name).iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        let text = String::from_utf8_lossy(value.as_bytes());
        for (index, word) in text.split_ascii_whitespace().enumerate() {
            if index > 0 {
                out.push(' ');
            }
            out.push_str(word);
        }
    }
    if out.len() == before
        && name == "host"
        && let Some(authority) = parts.uri.authority()
    {
        out.push_str(authority.as_str());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_normalised_and_escaped_once_more() {
        for (sent, canonical) in [
            ("/", "/"),
            ("", "/"),
            ("/a/../b//./c/", "/b/c/"),
            ("/x/arn%3Aaws", "/x/arn%253Aaws"),
            ("/x/arn:aws", "/x/arn%3Aaws"),
            ("/../..", "/"),
        ] {
            assert_eq!(path(sent), canonical, "{sent}");
        }
    }

    #[test]
    fn headers_have_single_spaces_and_the_host_may_be_in_the_address() {
        let request = http::Request::get("http://h:1/a?b")
            .header("x-a", "  one   two ")
            .header("x-a", "three")
            .header("x-b", "");
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let names = "host;x-a;x-b;x-c";
        assert_eq!(
            head(&parts, "lambda", names, ""),
            format!("GET\n/a\nb=\nhost:h:1\nx-a:one two,three\nx-b:\nx-c:\n\n{names}\n")
        );
    }

    #[test]
    fn query_is_sorted_and_spelled_one_way() {
        assert_eq!(query("b=2&a=%2f&a=&c", ""), "a=&a=%2F&b=2&c=");
        assert_eq!(query("X-Amz-Signature=1&b", "X-Amz-Signature"), "b=");
    }
}
