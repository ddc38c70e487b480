//! The steps before the handler of a service with one path: the signature of the head, the body
//! within its limit, and the digest. The service writes the rejection message.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use http::header::EXPECT;
use http::request::Parts;
use hyper::body::Incoming;
use tracing::debug;

use super::body::{self, BodyLimits};
use super::service::Client;
use crate::app::App;
use hearth_kit::Caller;

/// The reason why a request is not handled, and whether bytes of its body may still arrive.
pub(super) struct SignedRequestRejection {
    pub(super) error: ApiError,
    pub(super) must_close: bool,
}

/// Reads a request with a body of at most `max_bytes`, and returns its caller and its body.
pub(super) async fn read(
    app: &Arc<App>,
    (service, client, max_bytes): (&str, Client<'_>, usize),
    parts: &Parts,
    body: &mut Incoming,
) -> Result<(Caller, Bytes), SignedRequestRejection> {
    // A client that sent `Expect` gets no 100 Continue if its request is already rejected.
    let asks_first = parts.headers.contains_key(EXPECT);
    let claimed = match app.auth.begin(service, parts, app.unix_ms()) {
        Ok(claimed) => claimed,
        Err(error) => {
            debug!(message = error.message(), "a request was refused");
            let is_read = !asks_first && body::drain(body).await;
            return Err(SignedRequestRejection {
                error,
                must_close: !is_read,
            });
        }
    };
    let limits = BodyLimits {
        max_bytes,
        idle: app.options.body_idle_timeout.0,
        total: app.options.body_timeout.0,
    };
    let sent = match body::read(body, limits, client.memory).await {
        Ok(sent) => sent,
        Err(error) => {
            let is_read = error.has_unread_body(asks_first) && body::drain(body).await;
            let text = format!("Request must be smaller than {max_bytes} bytes");
            return Err(SignedRequestRejection {
                error: error.into_api_error(text),
                must_close: !is_read,
            });
        }
    };
    match claimed.finish(&sent) {
        Ok(mut caller) => {
            caller.source = Some(client.ip);
            Ok((caller, sent))
        }
        Err(error) => Err(SignedRequestRejection {
            error,
            must_close: false,
        }),
    }
}
