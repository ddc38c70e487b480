//! Rate-limited logging for work that is skipped or retried after an error.

use std::fmt::Display;

use hearth_node::telemetry::admit_log_line;

/// Returns the value, or logs the error at a limited rate. `effect` says what is skipped.
pub(crate) fn ok_or_warn<T>(result: Result<T, impl Display>, effect: &'static str) -> Option<T> {
    if let Err(error) = &result
        && let Some(suppressed) = admit_log_line(effect)
    {
        tracing::warn!(%error, suppressed, "{effect}");
    }
    // Harmless: the error is logged above.
    result.ok()
}

/// Logs why a loop has to try again, at a limited rate. It is not a warning, because elections and
/// shutdowns cause such errors too.
pub(crate) fn log_retry(error: &impl Display, effect: &'static str) {
    if let Some(suppressed) = admit_log_line(effect) {
        tracing::info!(%error, suppressed, "{effect}");
    }
}
