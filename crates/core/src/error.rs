//! The error type of all Hearth's interfaces: a code from a fixed set, and a message for the user
//! without internal details. The codes are mapped to AWS errors in `crates/aws-protocol`, and to
//! gRPC statuses in `proto/src/status.rs`.

use serde::{Deserialize, Serialize};

/// The reason why an operation was rejected or failed. The set is closed and in alphabetical order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ErrorCode {
    /// The caller is not allowed to do this. Nothing happened.
    AccessDenied,
    /// The name exists already. Nothing happened.
    AlreadyExists,
    /// The named code signing configuration does not exist. Nothing happened.
    CodeSigningConfigNotFound,
    /// The account's code storage is full. Nothing happened.
    CodeStorageExceeded,
    /// The code is not signed as the function's code signing configuration requires. Nothing
    /// happened.
    CodeVerificationFailed,
    /// Other resources depend on this one, so it cannot be deleted. Nothing happened.
    DeleteConflict,
    /// An internal Hearth error. It is unknown whether anything happened.
    Internal,
    /// The signature is for other code. Nothing happened.
    InvalidCodeSignature,
    /// A parameter has the right form but a wrong value. Nothing happened.
    InvalidParameterValue,
    /// The account has reached a limit, or a document is too large. Nothing happened.
    LimitExceeded,
    /// A policy is not valid. Nothing happened.
    MalformedPolicy,
    /// The named resource does not exist. Nothing happened.
    NotFound,
    /// AWS's API model has the operation, but Hearth does not implement it. Nothing happened.
    NotImplemented,
    /// A resource policy is over its limit. Nothing happened.
    PolicyTooLong,
    /// A revision id or digest does not match. Nothing happened.
    PreconditionFailed,
    /// The request or payload is over its limit. Nothing happened.
    RequestTooLarge,
    /// The resource exists already, or is being changed. Nothing happened.
    ResourceConflict,
    /// Another operation on the resource has to finish first. Nothing happened.
    ResourceInUse,
    /// The function cannot be invoked in its current state. Nothing happened.
    ResourceNotReady,
    /// A limit was reached; `Error::reason` says which. Nothing happened.
    Throttled,
    /// No node could accept the work, or a quorum is missing. A write may have happened.
    Unavailable,
}

/// An error that Hearth returns.
#[expect(
    clippy::error_impl_error,
    reason = "it is the error of the edges; modules have errors of their own names"
)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: ErrorCode,
    /// The text for the user; AWS's own text if there is one.
    pub message: String,
    /// The machine-readable reason of a throttle
    /// (`ReservedFunctionConcurrentInvocationLimitExceeded`), or a constant of this module.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl Error {
    /// Creates an error without a reason.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            reason: None,
        }
    }
    /// Creates an [`ErrorCode::InvalidParameterValue`].
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::InvalidParameterValue, message)
    }
    /// Whether the error guarantees that the request had no effect, and a retry may succeed.
    pub fn is_not_done(&self) -> bool {
        self.code == ErrorCode::Unavailable
            && matches!(self.reason.as_deref(), Some(NOT_DONE | UPGRADE_PENDING))
    }
    /// Returns the same error with a reason.
    #[must_use]
    pub fn with_reason(mut self, reason: impl Into<String>) -> Self {
        self.reason = Some(reason.into());
        self
    }
}

/// Reason of an [`ErrorCode::Unavailable`] that guarantees that nothing happened. The client may
/// send the same request to another node.
pub const NOT_DONE: &str = "NotDone";

/// Reason of an [`ErrorCode::Unavailable`] for an operation that some controller cannot read until
/// an upgrade is finished. Like [`NOT_DONE`], it guarantees that nothing happened.
pub const UPGRADE_PENDING: &str = "UpgradePending";

/// Reason of an [`ErrorCode::NotFound`] for a function that does not exist.
pub const NO_FUNCTION: &str = "NoFunction";

/// Reason of an [`ErrorCode::NotFound`] for a missing version of a function that exists.
pub const NO_VERSION: &str = "NoVersion";

/// Reason of an [`ErrorCode::ResourceConflict`] for a function that is still being created.
pub const FUNCTION_PENDING: &str = "FunctionPending";

/// Reason of an [`ErrorCode::InvalidParameterValue`] that AWS sends without a `Type`.
pub const UNTYPED: &str = "Untyped";

/// A result with this error.
pub type Result<T, E = Error> = std::result::Result<T, E>;
