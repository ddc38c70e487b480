//! The translation of Hearth's errors to those of the logs API. `hearth_aws_protocol` writes the
//! codes to the wire.

use hearth_aws_protocol::ApiError;
use hearth_core::error::{Error, ErrorCode};

use crate::codes;

/// Translates a core error to an AWS error.
pub(super) fn from_core(error: impl Into<Error>) -> ApiError {
    let error: Error = error.into();
    let code = match error.code {
        ErrorCode::AccessDenied => codes::ACCESS_DENIED,
        ErrorCode::AlreadyExists => codes::RESOURCE_ALREADY_EXISTS,
        ErrorCode::InvalidParameterValue => codes::INVALID_PARAMETER,
        ErrorCode::LimitExceeded => codes::LIMIT_EXCEEDED,
        ErrorCode::NotFound => codes::RESOURCE_NOT_FOUND,
        ErrorCode::NotImplemented => codes::NOT_IMPLEMENTED,
        ErrorCode::RequestTooLarge => codes::REQUEST_ENTITY_TOO_LARGE,
        ErrorCode::ResourceConflict => codes::OPERATION_ABORTED,
        ErrorCode::Throttled => codes::THROTTLING,
        ErrorCode::Unavailable => codes::SERVICE_UNAVAILABLE,
        // Error codes that apply only to Lambda functions and IAM entities cannot occur in the logs
        // API.
        ErrorCode::CodeSigningConfigNotFound
        | ErrorCode::CodeStorageExceeded
        | ErrorCode::CodeVerificationFailed
        | ErrorCode::DeleteConflict
        | ErrorCode::Internal
        | ErrorCode::InvalidCodeSignature
        | ErrorCode::MalformedPolicy
        | ErrorCode::PolicyTooLong
        | ErrorCode::PreconditionFailed
        | ErrorCode::ResourceInUse
        | ErrorCode::ResourceNotReady => codes::INTERNAL_FAILURE,
    };
    ApiError::new(code, error.message)
}

/// Returns the error for a value that has a valid form but is not allowed.
pub(super) fn invalid(text: impl Into<String>) -> ApiError {
    ApiError::new(codes::INVALID_PARAMETER, text)
}

/// Returns the error for a missing group, with AWS's message.
pub(super) fn no_group() -> ApiError {
    let text = "The specified log group does not exist.";
    ApiError::new(codes::RESOURCE_NOT_FOUND, text)
}

/// Returns the error for a missing stream, with AWS's message.
pub(super) fn no_stream() -> ApiError {
    let text = "The specified log stream does not exist.";
    ApiError::new(codes::RESOURCE_NOT_FOUND, text)
}
