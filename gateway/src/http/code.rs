//! Downloads of code packages. The URL carries its own signature.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::protocol::rest_json::encode_error;
use hearth_lambda::errors::api_error;
use hearth_lambda::links::CodeUrlError;
use hearth_routing::Budget;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode};

use crate::app::App;

/// Returns a function's code to a client with a signed link.
pub(super) async fn download(
    app: &App,
    parts: &Parts,
    memory: &Arc<Budget>,
    request_id: &str,
) -> Response<Bytes> {
    let link = match app.lambda.code.links.check(&parts.uri, app.unix_ms()) {
        Ok(link) => link,
        Err(CodeUrlError::Malformed) => {
            return encode_error(
                &ApiError::access_denied(
                    "The link is not valid for this cluster. Request a new one.",
                ),
                request_id,
            );
        }
        Err(CodeUrlError::Expired) => {
            return encode_error(
                &ApiError::access_denied("The link has expired."),
                request_id,
            );
        }
    };
    memory.assign(&link.account);
    match app.lambda.code.blobs.get(&link.digest, memory).await {
        // The reservation can be dropped here, because `outgoing_body` accounts for the memory of
        // the response.
        Ok((content, _memory)) => {
            let mut response = Response::new(content);
            *response.status_mut() = StatusCode::OK;
            response
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static("application/zip"));
            response
        }
        Err(error) => encode_error(&api_error(error), request_id),
    }
}
