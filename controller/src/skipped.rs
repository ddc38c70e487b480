//! Logging for work that is skipped or retried after an error.

use std::fmt::Display;

/// Returns the value, or logs the error. `effect` says what is skipped.
pub(crate) fn ok_or_warn<T>(result: Result<T, impl Display>, effect: &'static str) -> Option<T> {
    if let Err(error) = &result {
        tracing::warn!(%error, "{effect}");
    }
    // Harmless: the error is logged above.
    result.ok()
}

/// Logs why a loop has to try again. It is not a warning, because elections and shutdowns cause
/// such errors too.
pub(crate) fn log_retry(error: &impl Display, effect: &'static str) {
    tracing::info!(%error, "{effect}");
}
