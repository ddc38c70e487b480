//! Requests to S3, whose responses are XML.

use bytes::Bytes;
use hearth_aws_protocol::xml::first_text;
use http::Request;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{CallError, Context};

/// The characters to percent-encode: all except RFC 3986's unreserved ones.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Returns the escaped path and query of an object, or of one of its versions.
pub fn s3_object_path(bucket: &str, key: &str, version: Option<&str>) -> String {
    let escape = |text: &str| utf8_percent_encode(text, ESCAPED).to_string();
    let segments: Vec<String> = key.split('/').map(escape).collect();
    let path = format!("/{}/{}", escape(bucket), segments.join("/"));
    match version {
        Some(version) => format!("{path}?versionId={}", escape(version)),
        None => path,
    }
}

/// Sends a request to S3 for the caller of a context, and returns the body of the response.
///
/// # Errors
/// The request is invalid, or S3 responds with an error.
pub async fn send_s3(
    cx: &Context,
    request: http::Result<Request<Bytes>>,
) -> Result<String, CallError> {
    let request = request.map_err(|error| CallError::new("InvalidURI", error.to_string(), 400))?;
    let response = cx.platform.send(cx, "s3", request).await?;
    let status = response.status();
    let body = String::from_utf8_lossy(response.body()).into_owned();
    if status.is_success() {
        return Ok(body);
    }
    let element = |name| first_text(&body, name).unwrap_or_else(|| status.to_string());
    Err(CallError::new(
        element("Code"),
        element("Message"),
        status.as_u16(),
    ))
}

/// Returns the object or the document at a path such as `/bucket/key`, which is escaped as in a URL.
///
/// # Errors
/// Those of [`send_s3`].
pub async fn get_s3(cx: &Context, path: &str) -> Result<String, CallError> {
    send_s3(cx, Request::get(path).body(Bytes::new())).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_cannot_change_the_query_of_its_path() {
        assert_eq!(s3_object_path("b", "a b/c.json", None), "/b/a%20b/c.json");
        let path = s3_object_path("b", "k?acl", Some("1+2"));
        assert_eq!(path, "/b/k%3Facl?versionId=1%2B2");
    }
}
