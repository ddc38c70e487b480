//! Authenticates a request to AWS's API. The head's signature is checked first, so that anonymous
//! clients cannot make the gateway read a body. Then the body is read within its limit, and its
//! digest is checked.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_kit::{BodyLimit, Caller};
use http::header::EXPECT;
use http::request::Parts;
use tracing::{debug, debug_span};

use super::body::{self, BodyLimits};
use super::handler::Client;
use crate::app::App;

/// The reason why a request is not handled, and whether bytes of its body may still arrive.
pub(super) struct SignedRequestRejection {
    pub(super) error: ApiError,
    pub(super) must_close: bool,
}

/// Reads a signed request, and returns its caller and its body. `accept_head` runs once the head is
/// authenticated, and returns the limit of the body or rejects the request.
pub(super) async fn read(
    app: &Arc<App>,
    service: &str,
    client: Client<'_>,
    parts: &Parts,
    body: &mut impl body::RequestBody,
    accept_head: impl FnOnce() -> Result<BodyLimit, ApiError>,
) -> Result<(Caller, Bytes), SignedRequestRejection> {
    // A client that sent `Expect` gets no 100 Continue if its request is already rejected.
    let expects_continue = parts.headers.contains_key(EXPECT);
    let claimed = debug_span!("auth").in_scope(|| app.auth.begin(service, parts, app.unix_ms()));
    let (claimed, limit) = match claimed.and_then(|claimed| Ok((claimed, accept_head()?))) {
        Ok(accepted) => accepted,
        Err(error) => {
            debug!(message = error.message(), "a request was rejected");
            let is_read = !expects_continue && body::drain(body).await;
            return Err(SignedRequestRejection {
                error,
                must_close: !is_read,
            });
        }
    };
    let limits = BodyLimits {
        max_bytes: limit.max_bytes,
        idle: app.options.body_idle_timeout.0,
        total: app.options.body_timeout.0,
    };
    let sent = match body::read(body, limits, client.memory).await {
        Ok(sent) => sent,
        Err(error) => {
            let is_read = error.has_unread_body(expects_continue) && body::drain(body).await;
            return Err(SignedRequestRejection {
                error: error.into_api_error(limit.message()),
                must_close: !is_read,
            });
        }
    };
    match claimed.finish(&sent) {
        Ok(mut caller) => {
            caller.source = Some(client.source);
            Ok((caller, sent))
        }
        Err(error) => Err(SignedRequestRejection {
            error,
            must_close: false,
        }),
    }
}
