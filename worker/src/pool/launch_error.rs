//! The reasons why a sandbox could not be created, and the messages returned to its function's
//! callers.

use std::io;

use hearth_proto::internal::v1::start_rejection::Reason;
use tracing::warn;

use super::StartRejection;
use crate::code::CodeError;
use crate::runtime_api::fault::{FunctionFailure, errno_text};
use crate::sandbox::driver::DriverError;

/// The reason why a sandbox could not be created.
pub(super) enum LaunchError {
    /// A failure caused by the function. It is stored as an init error.
    Fault(FunctionFailure),
    /// A failure caused by the worker. There is no sandbox, and the gateways get the reason.
    Platform(StartRejection),
    /// The sandbox was stopped in the meantime.
    Stopped,
}

/// Returns the rejection for missing code. The function's callers see its message, so it must not
/// name the worker's files.
pub(super) fn missing_code_rejection(error: &CodeError) -> StartRejection {
    StartRejection {
        reason: Reason::NotRunnable,
        detail: error.user_message(),
    }
}

/// Returns the rejection reason for an error that means that the machine is full for the moment.
fn transient_reason(error: &io::Error) -> Option<Reason> {
    match (error.kind(), error.raw_os_error()) {
        (io::ErrorKind::OutOfMemory, _) => Some(Reason::NoMemory),
        (io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock, _)
        | (_, Some(libc::EMFILE | libc::ENFILE)) => Some(Reason::Overloaded),
        _ => None,
    }
}

/// Returns whether the function or the worker caused a driver error.
pub(super) fn classify_driver_error(error: &DriverError) -> LaunchError {
    let platform = |reason| {
        let detail = error.to_string();
        LaunchError::Platform(StartRejection { reason, detail })
    };
    match error {
        DriverError::Exec { program, source } => {
            LaunchError::Fault(FunctionFailure::InvalidEntrypoint(format!(
                "fork/exec {program}: {}",
                source
                    .raw_os_error()
                    .map_or_else(|| source.to_string(), errno_text)
            )))
        }
        DriverError::TooManySandboxes { .. } => platform(Reason::NoMemory),
        DriverError::InvalidSpec(_) | DriverError::Unsupported(_) | DriverError::Snapshot(_) => {
            platform(Reason::NotRunnable)
        }
        DriverError::Setup { source, .. } => {
            // The full error names paths on the worker, so it is only logged. The function's
            // callers get just its cause.
            warn!(reason = %error, cause = %source, "a sandbox could not be created");
            LaunchError::Platform(StartRejection {
                reason: transient_reason(source).unwrap_or(Reason::NotRunnable),
                detail: format!("its sandbox could not be created: {source}"),
            })
        }
        DriverError::Closed => platform(Reason::Draining),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_a_full_disk_names_no_path() {
        let source = std::io::Error::from_raw_os_error(libc::ENOSPC);
        let path = "/var/lib/hearth/code".into();
        let rejection = missing_code_rejection(&CodeError::Disk { path, source });
        assert_eq!(rejection.detail, "No space left on device (os error 28)");
    }

    #[test]
    fn the_error_for_a_failed_start_names_no_path() {
        let error = DriverError::Setup {
            step: "clone the tree /var/lib/hearth/worker/code/1".into(),
            source: std::io::Error::from_raw_os_error(libc::ENOENT),
        };
        let LaunchError::Platform(rejection) = classify_driver_error(&error) else {
            panic!("that is the worker's fault");
        };
        assert!(!rejection.detail.contains("/var"), "{}", rejection.detail);
    }

    #[test]
    fn a_start_on_a_full_machine_can_be_retried() {
        let errno = io::Error::from_raw_os_error;
        for (source, expected) in [
            (io::ErrorKind::TimedOut.into(), Reason::Overloaded),
            (errno(libc::EAGAIN), Reason::Overloaded),
            (errno(libc::EMFILE), Reason::Overloaded),
            (errno(libc::ENOMEM), Reason::NoMemory),
            (errno(libc::EPERM), Reason::NotRunnable),
        ] {
            let step = "clone".into();
            let error = classify_driver_error(&DriverError::Setup { step, source });
            assert!(matches!(error, LaunchError::Platform(one) if one.reason == expected));
        }
    }
}
