//! The one map between `core` errors and gRPC codes.

use hearth_core::{Error, ErrorCode};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The metadata key of the exact error code.
pub const ERROR_CODE_KEY: &str = "hearth-error-code";

/// Returns the gRPC code of an error code. Every error code has one.
pub fn grpc_code(code: ErrorCode) -> Code {
    match code {
        ErrorCode::AccessDenied => Code::PermissionDenied,
        ErrorCode::CodeStorageExceeded | ErrorCode::LimitExceeded | ErrorCode::Throttled => {
            Code::ResourceExhausted
        }
        ErrorCode::Internal => Code::Internal,
        ErrorCode::InvalidCodeSignature
        | ErrorCode::InvalidParameterValue
        | ErrorCode::MalformedPolicy
        | ErrorCode::PolicyTooLong
        | ErrorCode::RequestTooLarge => Code::InvalidArgument,
        ErrorCode::CodeSigningConfigNotFound | ErrorCode::NotFound => Code::NotFound,
        ErrorCode::NotImplemented => Code::Unimplemented,
        ErrorCode::CodeVerificationFailed
        | ErrorCode::DeleteConflict
        | ErrorCode::PreconditionFailed
        | ErrorCode::ResourceInUse
        | ErrorCode::ResourceNotReady => Code::FailedPrecondition,
        ErrorCode::AlreadyExists | ErrorCode::ResourceConflict => Code::AlreadyExists,
        ErrorCode::Unavailable => Code::Unavailable,
    }
}

/// Returns the error as a gRPC status, with its exact code in the metadata.
pub fn to_status(error: &Error) -> Status {
    let mut status = Status::new(grpc_code(error.code), error.message.clone());
    // Harmless: the name of a code is ASCII, so it is valid metadata.
    if let Ok(value) = MetadataValue::try_from(format!("{:?}", error.code)) {
        status.metadata_mut().insert(ERROR_CODE_KEY, value);
    }
    status
}

/// Converts a failed RPC to another node into an `Unavailable` error for the caller.
pub fn from_status(status: &Status) -> Error {
    Error::new(
        ErrorCode::Unavailable,
        format!(
            "a node of the cluster could not respond: {}",
            status.message()
        ),
    )
}
