//! The error codes that all AWS services share.

use crate::error::ErrorCode;

/// All codes of this module.
pub const SHARED: [ErrorCode; 17] = [
    ACCESS_DENIED,
    EXPIRED_TOKEN,
    INCOMPLETE_SIGNATURE,
    INTERNAL_FAILURE,
    INVALID_SIGNATURE,
    LIMIT_EXCEEDED,
    MALFORMED_QUERY_STRING,
    MISSING_AUTHENTICATION_TOKEN,
    NOT_IMPLEMENTED,
    REQUEST_ENTITY_TOO_LARGE,
    REQUEST_TIMEOUT,
    SERIALIZATION,
    SERVICE_UNAVAILABLE,
    THROTTLING,
    UNKNOWN_OPERATION,
    UNRECOGNIZED_CLIENT,
    VALIDATION,
];

/// The caller's policies do not allow the request.
pub const ACCESS_DENIED: ErrorCode = ErrorCode::new("AccessDeniedException", 403)
    .with_capital()
    .with_protocol_overrides(400, "AccessDenied", 403);
pub const EXPIRED_TOKEN: ErrorCode =
    ErrorCode::new("ExpiredTokenException", 403).with_protocol_overrides(400, "ExpiredToken", 403);
pub const INCOMPLETE_SIGNATURE: ErrorCode = ErrorCode::new("IncompleteSignatureException", 403)
    .with_protocol_overrides(400, "IncompleteSignature", 400);
pub const INTERNAL_FAILURE: ErrorCode = ErrorCode::new("InternalFailure", 500);
pub const INVALID_SIGNATURE: ErrorCode = ErrorCode::new("InvalidSignatureException", 403)
    .with_protocol_overrides(400, "SignatureDoesNotMatch", 403);
pub const LIMIT_EXCEEDED: ErrorCode = ErrorCode::new("LimitExceededException", 400)
    .with_protocol_overrides(400, "LimitExceeded", 409);
/// The form-encoded parameters of a request in the query protocol cannot be parsed.
pub const MALFORMED_QUERY_STRING: ErrorCode = ErrorCode::new("MalformedQueryString", 404);
pub const MISSING_AUTHENTICATION_TOKEN: ErrorCode = ErrorCode::new(
    "MissingAuthenticationTokenException",
    403,
)
.with_protocol_overrides(400, "MissingAuthenticationToken", 403);
/// The operation exists at AWS, but Hearth does not implement it.
pub const NOT_IMPLEMENTED: ErrorCode = ErrorCode::new("NotImplemented", 501);
pub const REQUEST_ENTITY_TOO_LARGE: ErrorCode = ErrorCode::new(
    "RequestEntityTooLargeException",
    413,
)
.with_protocol_overrides(413, "RequestEntityTooLarge", 413);
pub const REQUEST_TIMEOUT: ErrorCode = ErrorCode::new("RequestTimeoutException", 408)
    .with_protocol_overrides(408, "RequestTimeout", 408);
/// A value in the request does not have the type that the API model declares for it.
pub const SERIALIZATION: ErrorCode = ErrorCode::new("SerializationException", 400)
    .with_capital()
    .with_protocol_overrides(400, "ValidationError", 400);
pub const SERVICE_UNAVAILABLE: ErrorCode = ErrorCode::new("ServiceUnavailableException", 503)
    .with_protocol_overrides(500, "ServiceUnavailable", 503);
pub const THROTTLING: ErrorCode =
    ErrorCode::new("ThrottlingException", 400).with_protocol_overrides(400, "Throttling", 400);
pub const UNKNOWN_OPERATION: ErrorCode = ErrorCode::new("UnknownOperationException", 404)
    .with_protocol_overrides(400, "InvalidAction", 400);
pub const UNRECOGNIZED_CLIENT: ErrorCode = ErrorCode::new("UnrecognizedClientException", 403)
    .with_protocol_overrides(400, "InvalidClientTokenId", 403);
/// A value violates a constraint of the API model, such as a length or a pattern.
pub const VALIDATION: ErrorCode =
    ErrorCode::new("ValidationException", 400).with_protocol_overrides(400, "ValidationError", 400);
