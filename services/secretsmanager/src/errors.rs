//! The errors of Secrets Manager that several operations share, in AWS's wording.

use hearth_kit::Error;

use crate::model::codes;

pub(crate) fn invalid_parameter(text: impl Into<String>) -> Error {
    Error::new(codes::INVALID_PARAMETER, text)
}

pub(crate) fn invalid_request(text: impl Into<String>) -> Error {
    Error::new(codes::INVALID_REQUEST, text)
}

pub(crate) fn no_such_secret() -> Error {
    let text = "Secrets Manager can't find the specified secret.";
    Error::new(codes::RESOURCE_NOT_FOUND, text)
}

/// Returns the error for a secret value that does not exist. The argument `of` names the requested
/// version, in the form `VersionId: ID` or `staging label: LABEL`.
pub(crate) fn no_such_value(of: &str) -> Error {
    let text = format!("Secrets Manager can't find the specified secret value for {of}");
    Error::new(codes::RESOURCE_NOT_FOUND, text)
}

pub(crate) fn marked_for_deletion() -> Error {
    invalid_request(
        "You can't perform this operation on the secret because it was marked for deletion.",
    )
}

pub(crate) fn exists(name: &str) -> Error {
    let text = format!("The operation failed because the secret {name} already exists.");
    Error::new(codes::RESOURCE_EXISTS, text)
}

pub(crate) fn token_in_use(token: &str, arn: &str) -> Error {
    let text = format!(
        "You can't use ClientRequestToken {token} because that value is already in use for a version of secret {arn}."
    );
    Error::new(codes::RESOURCE_EXISTS, text)
}

pub(crate) const NO_TOKEN: &str =
    "You must provide a ClientRequestToken value. We recommend a UUID-type value.";
