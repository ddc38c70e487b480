//! The error for a request that the controllers rejected each time until the deadline.

use hearth_core::error::{Error, ErrorCode, UPGRADE_PENDING};
use parking_lot::Mutex;

/// Remembers whether the controllers rejected an operation because a cluster upgrade must finish
/// first. That error is reported only at the deadline, because the upgrade may finish shortly, for
/// example in a cluster that has just started. Other rejection reasons are internal and not
/// reported.
#[derive(Debug, Default)]
pub(crate) struct UpgradeRejections(Mutex<Option<String>>);

impl UpgradeRejections {
    pub(crate) fn add(&self, rejection: Error) {
        if rejection.reason.as_deref() == Some(UPGRADE_PENDING) {
            let mut reason = self.0.lock();
            *reason = Some(rejection.message);
        }
    }

    /// Returns the error to report at the deadline.
    pub(crate) fn into_error(self) -> Error {
        let reason = self.0.into_inner();
        let text = reason.as_deref();
        Error::new(
            ErrorCode::Unavailable,
            text.unwrap_or("no controller responded in time"),
        )
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::error::NOT_DONE;

    use super::*;

    #[test]
    fn an_unfinished_upgrade_is_named_as_the_reason() {
        let message = |errors: &[&Error]| {
            let rejections = UpgradeRejections::default();
            for &error in errors {
                rejections.add(error.clone());
            }
            rejections.into_error().message
        };
        let error = |text: &str| Error::new(ErrorCode::Unavailable, text);
        let upgrade = error("this needs level 9").with_reason(UPGRADE_PENDING);
        let election = error("no leader took the command").with_reason(NOT_DONE);
        assert!(upgrade.is_not_done());
        assert_eq!(message(&[&upgrade, &election]), upgrade.message);
        assert_eq!(message(&[&election]), "no controller responded in time");
    }
}
