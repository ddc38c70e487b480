//! The error for a request that the controllers rejected each time until the deadline.

use hearth_core::error::{Error, ErrorCode, UPGRADE_FIRST};
use parking_lot::Mutex;

/// Remembers whether the controllers rejected an operation because a cluster upgrade must finish
/// first. That error is reported only at the deadline, because the upgrade may finish shortly, for
/// example in a cluster that has just started. Other rejection reasons are internal and not
/// reported.
#[derive(Debug, Default)]
pub(crate) struct UpgradeRejections(Mutex<Option<String>>);

impl UpgradeRejections {
    pub(crate) fn add(&self, rejection: Error) {
        if rejection.message.ends_with(UPGRADE_FIRST) {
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
    use super::*;

    #[test]
    fn an_unfinished_upgrade_is_named_as_the_reason() {
        let message = |reasons: &[&str]| {
            let rejections = UpgradeRejections::default();
            for reason in reasons {
                rejections.add(Error::new(ErrorCode::Unavailable, *reason));
            }
            rejections.into_error().message
        };
        let upgrade = "this needs level 9; finish the upgrade first";
        let election = "no leader took the command (last known: None)";
        assert_eq!(message(&[upgrade, election]), upgrade);
        assert_eq!(message(&[election]), "no controller responded in time");
    }
}
