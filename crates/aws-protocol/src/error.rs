//! Errors of AWS's APIs, and their form in each protocol.

use std::error::Error;

use http::{Response, StatusCode};

use crate::codes;

/// The code of an error, with its form in each protocol.
///
/// The codes that all services share are in [`codes`], those of one service in its `model::codes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorCode {
    /// The name, as in `X-Amzn-ErrorType`.
    pub name: &'static str,
    /// The HTTP status.
    pub status: u16,
    /// The format of the error's body in the restJson1 protocol.
    pub body: ErrorBodyFormat,
    /// The name and statuses to use in the JSON and query protocols, if they differ from those in
    /// restJson1.
    shared: Option<ProtocolOverrides>,
}

/// The members of an error's body in restJson1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorBodyFormat {
    /// Whether the body's field for the message is spelled `Message` instead of `message`.
    pub has_capital: bool,
    /// Whether the body has a `Type` field, whose value is `User` or `Service`.
    pub has_type: bool,
    /// Whether the body may have `Reason`.
    pub has_reason: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ProtocolOverrides {
    json_status: u16,
    query_name: &'static str,
    query_status: u16,
}

impl ErrorCode {
    pub const fn new(name: &'static str, status: u16) -> Self {
        Self {
            name,
            status,
            body: ErrorBodyFormat {
                has_capital: false,
                has_type: false,
                has_reason: false,
            },
            shared: None,
        }
    }

    /// Adds `Type` to the body.
    #[must_use]
    pub const fn with_type(mut self) -> Self {
        self.body.has_type = true;
        self
    }

    /// Allows `Reason` in the body.
    #[must_use]
    pub const fn with_reason(mut self) -> Self {
        self.body.has_reason = true;
        self
    }

    /// Spells the body's field for the message as `Message` instead of `message`.
    #[must_use]
    pub const fn with_capital(mut self) -> Self {
        self.body.has_capital = true;
        self
    }

    /// Sets the status in the JSON protocol, and name and status in the query protocol.
    pub const fn with_protocol_overrides(
        mut self,
        json_status: u16,
        query_name: &'static str,
        query_status: u16,
    ) -> Self {
        self.shared = Some(ProtocolOverrides {
            json_status,
            query_name,
            query_status,
        });
        self
    }

    /// Returns the name in the query protocol.
    pub fn query_name(self) -> &'static str {
        self.in_query().0
    }

    /// Returns name and status in the JSON protocol.
    pub(crate) fn in_json(self) -> (&'static str, StatusCode) {
        let status = self.shared.map_or(self.status, |shared| shared.json_status);
        (self.name, status_code(status))
    }

    /// Returns name and status in the query protocol.
    pub(crate) fn in_query(self) -> (&'static str, StatusCode) {
        let own = (self.name, self.status);
        let (name, status) = self
            .shared
            .map_or(own, |shared| (shared.query_name, shared.query_status));
        (name, status_code(status))
    }
}

fn status_code(status: u16) -> StatusCode {
    StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// A response extension with the cause of a server error, for the log. It is not sent to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailureCause(pub String);

/// An error with its message for the client.
#[derive(Debug, thiserror::Error)]
#[error("{}: {message}", code.name)]
pub struct ApiError {
    code: ErrorCode,
    message: String,
    reason: Option<&'static str>,
    retry_after_seconds: Option<u32>,
    is_typed: bool,
    #[source]
    source: Option<Box<dyn Error + Send + Sync>>,
}

impl ApiError {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: truncate_middle(message.into(), MESSAGE_END_CHARS),
            reason: None,
            retry_after_seconds: None,
            is_typed: true,
            source: None,
        }
    }

    /// Returns the error for a request body that would take too much memory once parsed.
    pub fn too_many_values() -> Self {
        Self::request_entity_too_large("The request's document has too many values.")
    }

    pub fn access_denied(message: impl Into<String>) -> Self {
        Self::new(codes::ACCESS_DENIED, message)
    }

    pub fn internal_failure(message: impl Into<String>) -> Self {
        Self::new(codes::INTERNAL_FAILURE, message)
    }

    pub fn not_implemented(message: impl Into<String>) -> Self {
        Self::new(codes::NOT_IMPLEMENTED, message)
    }

    pub fn request_entity_too_large(message: impl Into<String>) -> Self {
        Self::new(codes::REQUEST_ENTITY_TOO_LARGE, message)
    }

    pub fn serialization(message: impl Into<String>) -> Self {
        Self::new(codes::SERIALIZATION, message)
    }

    pub fn service_unavailable(message: impl Into<String>) -> Self {
        Self::new(codes::SERVICE_UNAVAILABLE, message)
    }

    pub fn validation(message: impl Into<String>) -> Self {
        Self::new(codes::VALIDATION, message)
    }

    /// Sets the body's `Reason`.
    #[must_use]
    pub fn with_reason(mut self, reason: &'static str) -> Self {
        self.reason = Some(reason);
        self
    }

    /// Sets the `Retry-After` header.
    #[must_use]
    pub fn with_retry_after(mut self, seconds: u32) -> Self {
        self.retry_after_seconds = Some(seconds);
        self
    }

    /// Leaves `Type` out of the body, as AWS does for a handful of messages.
    #[must_use]
    pub fn without_type(mut self) -> Self {
        self.is_typed = false;
        self
    }

    /// Attaches the cause for logging. It is never sent to clients.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Returns a text for the log: the code, and for a server error also its message and sources.
    /// Other messages may quote secrets from the request, as may those about unsupported features.
    pub fn log_text(&self) -> String {
        let status = self.status();
        if !status.is_server_error() || status == StatusCode::NOT_IMPLEMENTED {
            return self.code.name.to_owned();
        }
        let mut texts = vec![self.to_string()];
        let mut next = Error::source(self);
        while let Some(source) = next {
            if let Some(inner) = source.downcast_ref::<Self>() {
                texts.push(inner.log_text());
                break;
            }
            texts.push(source.to_string());
            next = source.source();
        }
        texts.join(": ")
    }

    /// Adds the [`FailureCause`] to this error's response, if that is a server error.
    pub(crate) fn attach_cause<B>(&self, mut response: Response<B>) -> Response<B> {
        if response.status().is_server_error() || self.status().is_server_error() {
            response
                .extensions_mut()
                .insert(FailureCause(self.log_text()));
        }
        response
    }

    pub fn code(&self) -> ErrorCode {
        self.code
    }

    /// Returns the HTTP status in restJson1.
    pub fn status(&self) -> StatusCode {
        status_code(self.code.status)
    }

    /// Returns the message for the client.
    pub fn message(&self) -> &str {
        &self.message
    }

    pub fn reason(&self) -> Option<&'static str> {
        self.reason
    }

    pub fn retry_after_seconds(&self) -> Option<u32> {
        self.retry_after_seconds
    }

    /// Returns the value of the body's `Type`, if the body has one.
    pub fn error_type(&self) -> Option<&'static str> {
        let is_user = self.code.status < 500;
        let has_type = self.code.body.has_type && self.is_typed;
        has_type.then_some(if is_user { "User" } else { "Service" })
    }
}

/// The number of characters that are kept at each end of a long error message. Messages are
/// shortened because they may quote megabytes of a request.
const MESSAGE_END_CHARS: usize = 16 << 10;

/// Shortens a long text to its first and last `retained` characters, with `...` between them.
pub(crate) fn truncate_middle(text: String, retained: usize) -> String {
    if text.len() <= 2 * retained {
        return text;
    }
    let from = text.char_indices().nth(retained);
    match from.zip(text.char_indices().nth_back(retained - 1)) {
        Some(((from, _), (to, _))) if from < to => format!("{}...{}", &text[..from], &text[to..]),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_code_has_the_form_of_each_protocol() {
        assert_eq!(codes::ACCESS_DENIED.in_json().0, "AccessDeniedException");
        assert_eq!(codes::ACCESS_DENIED.in_json().1, 400);
        assert_eq!(codes::ACCESS_DENIED.in_query().0, "AccessDenied");
        assert_eq!(codes::ACCESS_DENIED.in_query().1, 403);
        let own = ErrorCode::new("NoSuchEntity", 404);
        assert_eq!(own.in_json(), own.in_query());
    }

    #[test]
    fn only_server_errors_have_their_message_and_sources_in_the_log() {
        let failed =
            ApiError::internal_failure("No write.").with_source(std::io::Error::other("disk"));
        let response = failed.attach_cause(Response::new(()));
        let cause = response.extensions().get::<FailureCause>().unwrap();
        assert!(cause.0.ends_with(": No write.: disk"), "{cause:?}");
        for error in [
            ApiError::validation("secret"),
            ApiError::not_implemented("secret"),
            ApiError::internal_failure("No write.").with_source(ApiError::validation("secret")),
        ] {
            assert!(!error.log_text().contains("secret"), "{error}");
        }
    }
}
