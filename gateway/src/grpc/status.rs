//! Converts AWS's errors to gRPC statuses.

use hearth_aws_protocol::{ApiError, codes as shared};
use hearth_core::ErrorCode;
use hearth_lambda::codes;
use hearth_proto::status::{ERROR_CODE_KEY, grpc_code};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The metadata key of an error's request id.
pub(super) const REQUEST_ID_KEY: &str = "hearth-request-id";
/// The metadata key of an error's `Reason`, such as the limit that throttled an invocation.
const REASON_KEY: &str = "hearth-error-reason";
/// The longest message. Clients reject trailers over 8 KB, and escaping triples a message at most.
const MESSAGE_MAX_BYTES: usize = 2 << 10;

/// The errors that mean that the caller is not known.
const UNAUTHENTICATED: [hearth_aws_protocol::ErrorCode; 4] = [
    shared::EXPIRED_TOKEN,
    shared::INVALID_SIGNATURE,
    shared::MISSING_AUTHENTICATION_TOKEN,
    shared::UNRECOGNIZED_CLIENT,
];

/// Converts an AWS error to a gRPC status. The exact code is in the metadata.
pub(super) fn status(error: &ApiError) -> Status {
    let code = if UNAUTHENTICATED.contains(&error.code()) {
        Code::Unauthenticated
    } else {
        grpc_code(core_code(error))
    };
    let message = error.message().char_indices();
    let message = message.take_while(|(at, _)| *at < MESSAGE_MAX_BYTES);
    let mut status = Status::new(code, message.map(|(_, c)| c).collect::<String>());
    let metadata = status.metadata_mut();
    metadata.insert(
        ERROR_CODE_KEY,
        MetadataValue::from_static(error.code().name),
    );
    if let Some(reason) = error.reason().filter(|_| error.code().body.has_reason) {
        metadata.insert(REASON_KEY, MetadataValue::from_static(reason));
    }
    status
}

/// Maps an AWS error to Hearth's internal error code. A few AWS codes are mapped directly, and the
/// rest by their HTTP status.
fn core_code(error: &ApiError) -> ErrorCode {
    match error.code() {
        codes::ACCESS_DENIED => ErrorCode::AccessDenied,
        codes::CODE_STORAGE_EXCEEDED => ErrorCode::CodeStorageExceeded,
        codes::RESOURCE_NOT_READY => ErrorCode::ResourceNotReady,
        codes::SERVICE_UNAVAILABLE => ErrorCode::Unavailable,
        shared::LIMIT_EXCEEDED | shared::THROTTLING => ErrorCode::Throttled,
        // CloudWatch Logs sends this error with the status 400.
        code if code.name == codes::RESOURCE_NOT_FOUND.name => ErrorCode::NotFound,
        _ => match error.status().as_u16() {
            403 => ErrorCode::AccessDenied,
            404 => ErrorCode::NotFound,
            409 => ErrorCode::ResourceConflict,
            412 => ErrorCode::PreconditionFailed,
            429 => ErrorCode::Throttled,
            501 => ErrorCode::NotImplemented,
            503 => ErrorCode::Unavailable,
            400..=499 => ErrorCode::InvalidParameterValue,
            _ => ErrorCode::Internal,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_keep_their_aws_code_in_the_metadata() {
        for (error, code, name) in [
            (
                ApiError::new(codes::RESOURCE_NOT_FOUND, "x"),
                Code::NotFound,
                "ResourceNotFoundException",
            ),
            (
                ApiError::validation("x"),
                Code::InvalidArgument,
                "ValidationException",
            ),
            (
                ApiError::not_implemented("x"),
                Code::Unimplemented,
                "NotImplemented",
            ),
            (
                ApiError::new(codes::TOO_MANY_REQUESTS, "x"),
                Code::ResourceExhausted,
                "TooManyRequestsException",
            ),
        ] {
            let status = status(&error);
            assert_eq!(status.code(), code);
            assert_eq!(status.metadata().get(ERROR_CODE_KEY).unwrap(), name);
        }
    }
}
