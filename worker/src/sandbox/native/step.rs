//! The errors of the spawner and of a sandbox's init: the failed step and the kernel's error.

use std::io;

use nix::errno::Errno;

/// A failed step.
#[derive(Debug, thiserror::Error)]
#[error("{step}: {}", io::Error::from_raw_os_error(*.errno))]
pub(crate) struct StepError {
    pub(crate) step: String,
    pub(crate) errno: i32,
}

impl From<StepError> for io::Error {
    fn from(error: StepError) -> Self {
        Self::other(error)
    }
}

/// An extension trait that adds the name of the failed step to an error.
pub(crate) trait StepContext<T> {
    /// Names the step. The text is built only on failure.
    fn step(self, name: impl FnOnce() -> String) -> Result<T, StepError>;
}

impl<T> StepContext<T> for nix::Result<T> {
    fn step(self, name: impl FnOnce() -> String) -> Result<T, StepError> {
        self.map_err(|errno| StepError {
            step: name(),
            errno: errno as i32,
        })
    }
}

impl<T> StepContext<T> for io::Result<T> {
    fn step(self, name: impl FnOnce() -> String) -> Result<T, StepError> {
        self.map_err(|error| StepError {
            step: name(),
            errno: error.raw_os_error().unwrap_or(Errno::EIO as i32),
        })
    }
}
