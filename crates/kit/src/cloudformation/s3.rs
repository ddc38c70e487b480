//! Requests to S3, whose responses are XML.

use bytes::Bytes;
use hearth_aws_protocol::xml::first_text;
use http::Request;

use crate::{CallError, Context};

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
