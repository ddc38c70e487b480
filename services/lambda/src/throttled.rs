//! The rejection of an invocation that exceeds a limit.

use hearth_aws_protocol::ApiError;

use crate::codes;

/// Returns a `TooManyRequestsException` with the reason on which SDKs base their retries.
pub fn throttled(reason: ThrottleReason) -> ApiError {
    ApiError::new(codes::TOO_MANY_REQUESTS, "Rate Exceeded.").with_reason(reason.as_str())
}

/// The limit that a throttled invocation exceeds, as in the enum `ThrottleReason` of AWS's API
/// model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ThrottleReason {
    CallerRateLimitExceeded,
    /// The account's unreserved concurrency is in use.
    ConcurrentInvocationLimitExceeded,
    ConcurrentSnapshotCreateLimitExceeded,
    FunctionInvocationRateLimitExceeded,
    /// The function's own reserved concurrency is in use.
    ReservedFunctionConcurrentInvocationLimitExceeded,
    ReservedFunctionInvocationRateLimitExceeded,
}

impl ThrottleReason {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::CallerRateLimitExceeded => "CallerRateLimitExceeded",
            Self::ConcurrentInvocationLimitExceeded => "ConcurrentInvocationLimitExceeded",
            Self::ConcurrentSnapshotCreateLimitExceeded => "ConcurrentSnapshotCreateLimitExceeded",
            Self::FunctionInvocationRateLimitExceeded => "FunctionInvocationRateLimitExceeded",
            Self::ReservedFunctionConcurrentInvocationLimitExceeded => {
                "ReservedFunctionConcurrentInvocationLimitExceeded"
            }
            Self::ReservedFunctionInvocationRateLimitExceeded => {
                "ReservedFunctionInvocationRateLimitExceeded"
            }
        }
    }
}
