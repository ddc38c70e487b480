//! The inputs and outputs that the handlers of all destinations share.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::protocol::rest_json::encode_error;
use hearth_aws_protocol::{ApiError, ErrorCode};
use hearth_core::ids::AccountId;
use hearth_kit::RequestSource;
use hearth_lambda::codes;
use hearth_lambda::errors::too_busy;
use hearth_routing::{Budget, BudgetShare};
use http::Response;
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use tracing::{Span, debug};

use super::body;
use super::connections::ConnectionSlot;
use crate::app::App;

/// A response body. It is complete, or it arrives in parts: from gRPC, or from a streamed response.
/// A body that ends in an error aborts the connection.
pub(super) type ResponseBody = Either<Full<Bytes>, tonic::body::Body>;

/// The client of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Client<'a> {
    pub(super) source: RequestSource,
    /// The memory budget that the request is charged to. It depends on the destination: for
    /// example, unauthenticated requests have a separate budget.
    pub(super) memory: &'a Arc<Budget>,
    /// The request's slot among the requests in flight.
    pub(super) slot: &'a BudgetShare,
    pub(super) connection: &'a Arc<ConnectionSlot>,
}

impl Client<'_> {
    /// Counts the request and its memory for an account, or rejects it if the account has used up
    /// its share.
    pub(super) fn admit(self, app: &App, account: &AccountId) -> Result<(), ApiError> {
        Span::current().record("account", account.as_str());
        self.connection.assign(account);
        self.memory.assign(account);
        if self.slot.assign(account) {
            return Ok(());
        }
        app.admission.metrics.shed.inc();
        Err(too_busy())
    }
}

pub(super) fn full(body: Bytes) -> ResponseBody {
    Either::Left(Full::new(body))
}

/// A handler's response, and whether the connection must be closed after it.
pub(super) struct HandledResponse {
    pub(super) response: Response<ResponseBody>,
    /// Whether the connection must be closed after the response, because unread bytes of the
    /// request body may still arrive.
    pub(super) must_close: bool,
}

impl HandledResponse {
    /// Wraps a complete response that leaves the connection open.
    pub(super) fn complete(response: Response<Bytes>) -> Self {
        Self {
            response: response.map(full),
            must_close: false,
        }
    }
}

/// An error, and whether the rest of the body must be read so that the client gets the error.
pub(super) struct Rejection {
    pub(super) error: ApiError,
    pub(super) drain: bool,
}

impl Rejection {
    /// Returns the response, and whether bytes of the body may still arrive.
    pub(super) async fn respond(
        self,
        body: &mut Incoming,
        slot: &BudgetShare,
        request_id: &str,
    ) -> (Response<ResponseBody>, bool) {
        let Self { error, drain } = self;
        log_rejection(&error);
        let is_read = drain && body::drain(body, slot).await;
        (encode_error(&error, request_id).map(full), !is_read)
    }
}

/// Logs a rejected request, without a message that could contain a secret.
pub(super) fn log_rejection(error: &ApiError) {
    let code = error.code();
    if may_quote(code) {
        debug!(code = code.name, "a request was rejected");
        return;
    }
    let cause = std::error::Error::source(error).map(tracing::field::display);
    debug!(
        code = code.name,
        message = error.message(),
        cause,
        "a request was rejected"
    );
}

/// Whether messages with this error code may quote parts of the request, as AWS's do. They must not
/// be logged, because the request may contain secrets such as environment variables.
fn may_quote(code: ErrorCode) -> bool {
    [
        codes::INVALID_PARAMETER_VALUE,
        codes::INVALID_REQUEST_CONTENT,
        codes::SERIALIZATION,
        codes::VALIDATION,
    ]
    .contains(&code)
}

impl From<ApiError> for Rejection {
    fn from(error: ApiError) -> Self {
        Self { error, drain: true }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// AWS's response to an environment that is too large contains the whole environment.
    #[test]
    fn texts_that_quote_an_environment_are_not_logged() {
        let variables = [("TOKEN".to_owned(), "hush".to_owned())].into();
        let error = hearth_lambda::rules::check_environment_size(&variables, 1).unwrap_err();
        assert!(error.message().contains("hush") && may_quote(error.code()));
        assert!(!may_quote(codes::INVALID_SIGNATURE));
    }
}
