//! The translation of Hearth's errors to those of IAM and STS. `hearth_aws_protocol` writes the
//! codes to the wire.

use hearth_aws_protocol::ApiError;
use hearth_core::error::{Error, ErrorCode};

use crate::codes;

/// Translates a core error to an AWS error.
pub fn query_error(error: Error) -> ApiError {
    let code = match error.code {
        ErrorCode::AccessDenied => codes::ACCESS_DENIED,
        ErrorCode::AlreadyExists => codes::ENTITY_ALREADY_EXISTS,
        ErrorCode::DeleteConflict => codes::DELETE_CONFLICT,
        ErrorCode::InvalidParameterValue => codes::INVALID_INPUT,
        ErrorCode::LimitExceeded | ErrorCode::RequestTooLarge => codes::LIMIT_EXCEEDED,
        ErrorCode::MalformedPolicy => codes::MALFORMED_POLICY_DOCUMENT,
        ErrorCode::NotFound => codes::NO_SUCH_ENTITY,
        ErrorCode::NotImplemented => codes::NOT_IMPLEMENTED,
        ErrorCode::Throttled => codes::THROTTLING,
        ErrorCode::Unavailable => codes::SERVICE_UNAVAILABLE,
        // Error codes that apply only to Lambda functions cannot occur in IAM, so they count as
        // internal errors.
        ErrorCode::CodeSigningConfigNotFound
        | ErrorCode::CodeStorageExceeded
        | ErrorCode::CodeVerificationFailed
        | ErrorCode::Internal
        | ErrorCode::InvalidCodeSignature
        | ErrorCode::PolicyTooLong
        | ErrorCode::PreconditionFailed
        | ErrorCode::ResourceConflict
        | ErrorCode::ResourceInUse
        | ErrorCode::ResourceNotReady => codes::SERVICE_FAILURE,
    };
    ApiError::new(code, error.message)
}

/// Returns the error of a gateway that has just started and does not know the request's resource
/// yet.
pub(super) fn not_known_yet() -> ApiError {
    let text = "This gateway is still loading users, roles and policies. Try again.";
    ApiError::new(codes::SERVICE_UNAVAILABLE, text)
}

/// Returns the error for an entity of the wrong kind.
pub(super) fn unexpected() -> ApiError {
    let text = "The entity is of another kind.";
    ApiError::new(codes::SERVICE_FAILURE, text)
}
