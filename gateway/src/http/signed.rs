//! Authenticates a request to AWS's API. The head's signature is checked first, so that anonymous
//! clients cannot make the gateway read a body. Then the body is read within its limit, and its
//! digest is checked.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_kit::{Admission, BodyLimit, Caller};
use http::header::EXPECT;
use http::request::Parts;
use tracing::{debug, debug_span};

use super::body::{self, BodyLimits};
use super::handler::Client;
use crate::app::App;

/// The size limit of an unsigned form. It has room for the largest token and session policy.
const UNSIGNED_MAX_BYTES: usize = 64 << 10;

/// The reason why a request is not handled, and whether bytes of its body may still arrive.
pub(super) struct SignedRequestRejection {
    pub(super) error: ApiError,
    pub(super) must_close: bool,
}

/// The caller of a request, and the access key that signed it.
pub(super) struct Signer {
    pub(super) caller: Caller,
    pub(super) access_key_id: String,
}

/// A request that may run.
pub(super) struct AdmittedRequest {
    pub(super) signer: Signer,
    pub(super) admission: Admission,
    pub(super) body: Bytes,
}

/// Reads and admits a signed request. `accept_head` runs once the head is
/// authenticated, and returns the limit of the body or rejects the request.
pub(super) async fn read(
    app: &Arc<App>,
    service: &str,
    client: Client<'_>,
    parts: &Parts,
    body: &mut impl body::RequestBody,
    accept_head: impl FnOnce() -> Result<BodyLimit, ApiError>,
) -> Result<AdmittedRequest, SignedRequestRejection> {
    let claimed = debug_span!("auth").in_scope(|| app.auth.begin(service, parts, app.unix_ms()));
    let (claimed, limit) = match claimed.and_then(|claimed| Ok((claimed, accept_head()?))) {
        Ok(accepted) => accepted,
        Err(error) => {
            debug!(message = error.message(), "a request was rejected");
            let is_read = !expects_continue(parts) && body::drain(body, client.slot).await;
            return Err(SignedRequestRejection {
                error,
                must_close: !is_read,
            });
        }
    };
    let admitted = client.admit(app, claimed.account());
    admitted.map_err(|error| SignedRequestRejection {
        error,
        must_close: true,
    })?;
    let sent = read_body(app, client, parts, body, limit).await?;
    let access_key_id = claimed.access_key_id().to_owned();
    match claimed.finish(&sent) {
        Ok(mut caller) => {
            caller.source = Some(client.source);
            app.record_use(&caller, &access_key_id, service);
            client.connection.assign_verified(&caller.account);
            let admitted = app.admit_request(&caller, sent.len()).await;
            let admission = admitted.map_err(|error| SignedRequestRejection {
                error,
                must_close: false,
            })?;
            Ok(AdmittedRequest {
                signer: Signer {
                    caller,
                    access_key_id,
                },
                admission,
                body: sent,
            })
        }
        Err(error) => Err(SignedRequestRejection {
            error,
            must_close: false,
        }),
    }
}

/// Reads a form that could not be authenticated. It is rejected with `error`, unless it asks for an
/// operation that needs no signature.
pub(super) async fn read_unsigned(
    app: &App,
    error: ApiError,
    client: Client<'_>,
    parts: &Parts,
    body: &mut impl body::RequestBody,
) -> Result<AdmittedRequest, SignedRequestRejection> {
    let limit = BodyLimit::new(UNSIGNED_MAX_BYTES);
    let sent = match read_body(app, client, parts, body, limit).await {
        Ok(sent) => sent,
        Err(rejection) => return Err(SignedRequestRejection { error, ..rejection }),
    };
    if app.services.by_unsigned_action(parts, &sent).is_none() {
        return Err(SignedRequestRejection {
            error,
            must_close: false,
        });
    }
    let caller = Caller {
        source: Some(client.source),
        ..Caller::anonymous(app.auth.root().clone())
    };
    let access_key_id = String::new();
    Ok(AdmittedRequest {
        signer: Signer {
            caller,
            access_key_id,
        },
        admission: App::admit_unsigned(),
        body: sent,
    })
}

/// Whether the client waits for 100 Continue, which a rejected request does not get.
fn expects_continue(parts: &Parts) -> bool {
    parts.headers.contains_key(EXPECT)
}

/// Reads a body within its size limit and the gateway's time limits.
pub(super) async fn read_body(
    app: &App,
    client: Client<'_>,
    parts: &Parts,
    body: &mut impl body::RequestBody,
    limit: BodyLimit,
) -> Result<Bytes, SignedRequestRejection> {
    let limits = BodyLimits {
        max_bytes: limit.max_bytes,
        idle: app.options.body_idle_timeout.0,
        total: app.options.body_timeout.0,
    };
    match body::read(body, limits, client.memory).await {
        Ok(sent) => Ok(sent),
        Err(error) => {
            let is_read = error.has_unread_body(expects_continue(parts))
                && body::drain(body, client.slot).await;
            Err(SignedRequestRejection {
                error: error.into_api_error(limit.message()),
                must_close: !is_read,
            })
        }
    }
}
