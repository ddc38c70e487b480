//! The failure of a call from one service to another one.

use crate::Error;

/// The error that another service returned. Its code may be any string, since the service may be a
/// server outside the cluster.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{code}: {message}")]
pub struct CallError {
    /// The error's code, such as `ResourceNotFoundException`.
    pub code: String,
    pub message: String,
    /// The HTTP status.
    pub status: u16,
}

impl CallError {
    /// Creates an error from its code, message and HTTP status.
    pub fn new(code: impl Into<String>, message: impl Into<String>, status: u16) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
            status,
        }
    }

    /// Whether the same call may succeed a moment later.
    pub fn is_retryable(&self) -> bool {
        let is_throttled =
            self.code.contains("Throttl") || self.code.starts_with("TooManyRequests");
        is_throttled || matches!(self.status, 429 | 500..)
    }

    /// Whether the call failed because the resource that it names does not exist.
    pub fn is_not_found(&self) -> bool {
        let codes = ["NotFound", "NoSuch", "NonExistent", "DoesNotExist"];
        self.status == 404 || codes.iter().any(|code| self.code.contains(code))
    }

    /// Whether the call failed because the resource that it names exists already.
    pub fn is_already_exists(&self) -> bool {
        let codes = [
            "AlreadyExists",
            "ResourceConflict",
            "ResourceInUse",
            "AlreadyOwnedByYou",
        ];
        codes.iter().any(|code| self.code.contains(code))
    }
}

impl std::error::Error for CallError {}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        let code = error.code();
        Self::new(code.name, error.message(), code.status)
    }
}
