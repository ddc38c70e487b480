//! The log line of a response with a 5xx status. Every response passes through [`log`].

use std::cell::Cell;

use hearth_aws_protocol::FailureCause;
use hearth_aws_protocol::proxy::reply::ApplicationFailure;
use http::{Response, StatusCode};
use tracing::{info, warn};

use super::handler::HandledResponse;
use super::proxy;

tokio::task_local! {
    /// The last failure while a frontend or a function URL handled the current request.
    static LAST_FAILURE: Cell<Option<String>>;
}

/// A request that failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedRequest<'a> {
    pub(crate) request_id: &'a str,
    pub(crate) service: &'a str,
    pub(crate) operation: &'a str,
}

/// Logs a response if it is a server error. Internal errors are warnings. Other statuses are part of
/// normal operation, such as a failover or a function that fails.
pub(crate) fn log<B>(request: FailedRequest<'_>, response: &Response<B>) {
    let status = response.status();
    if !status.is_server_error() {
        return;
    }
    let FailedRequest {
        request_id,
        service,
        operation,
    } = request;
    let known = response.extensions().get::<FailureCause>();
    let is_proxied = operation == proxy::OPERATION;
    let cause = match (response.extensions().get::<ApplicationFailure>(), known) {
        (Some(step), Some(error)) => format!("{}: {}", step.0, error.0),
        (Some(step), None) => step.0.to_owned(),
        (None, Some(error)) => error.0.clone(),
        _ if is_proxied => {
            "the storage server returned this status; its log has the cause".to_owned()
        }
        _ => "a function, an integration or the API's configuration chose this status".to_owned(),
    };
    let is_internal =
        status == StatusCode::INTERNAL_SERVER_ERROR && (known.is_some() || is_proxied);
    let status = status.as_u16();
    if is_internal {
        warn!(
            request_id,
            service, operation, status, cause, "a request failed"
        );
    } else {
        info!(
            request_id,
            service, operation, status, cause, "a request failed"
        );
    }
}

/// Runs a handler whose error responses hide their cause from the client. A server error gets the
/// last cause that was passed to [`note`].
pub(super) fn with_cause(
    handler: impl Future<Output = HandledResponse>,
) -> impl Future<Output = HandledResponse> {
    let handler = Box::pin(handler);
    LAST_FAILURE.scope(Cell::new(None), async move {
        let mut handled = handler.await;
        if handled.response.status().is_server_error()
            && let Some(cause) = LAST_FAILURE.with(Cell::take)
        {
            handled
                .response
                .extensions_mut()
                .get_or_insert(FailureCause(cause));
        }
        handled
    })
}

/// Records a failure that may lead to a server error. The text must not contain a payload.
pub(crate) fn note(cause: impl FnOnce() -> String) {
    // Harmless: outside `with_cause`, the caller returns the error itself.
    let _ = LAST_FAILURE.try_with(|last| last.set(Some(cause())));
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[tokio::test]
    async fn a_server_error_has_the_last_noted_cause() {
        for (status, expected) in [(502, Some("second")), (403, None)] {
            let handled = with_cause(async {
                note(|| "first".to_owned());
                note(|| "second".to_owned());
                let response = Response::builder().status(StatusCode::from_u16(status).unwrap());
                HandledResponse::complete(response.body(Bytes::new()).unwrap())
            });
            let response = handled.await.response;
            let cause = response.extensions().get::<FailureCause>();
            assert_eq!(cause.map(|cause| cause.0.as_str()), expected);
        }
    }
}
