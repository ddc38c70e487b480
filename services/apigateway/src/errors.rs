//! Errors that many operations share, with AWS's messages.

use hearth_kit::{Context, Error};

use crate::model::codes;

/// Returns the error for invalid input.
pub(crate) fn bad_request(text: impl Into<String>) -> Error {
    Error::new(codes::BAD_REQUEST, text)
}

/// Returns the error for a nonexistent entity.
pub(crate) fn missing(text: impl Into<String>) -> Error {
    Error::new(codes::NOT_FOUND, text)
}

/// Returns the error for a change that conflicts with another entity.
pub(crate) fn conflict(text: impl Into<String>) -> Error {
    Error::new(codes::CONFLICT, text)
}

/// Returns the error for an exceeded quota.
pub(crate) fn too_many(text: impl Into<String>) -> Error {
    Error::new(codes::LIMIT_EXCEEDED, text)
}

/// Returns the error for an API that does not exist.
pub(crate) fn no_api(cx: &Context, id: &str) -> Error {
    let account = cx.account().as_str();
    missing(format!("Invalid API identifier specified {account}:{id}"))
}

/// Returns the error for a resource that does not exist. AWS returns it for a missing API, too.
pub(crate) fn no_resource(_: &Context, _: &str) -> Error {
    missing("Invalid Resource identifier specified")
}
