//! Logging for items that are skipped, so that one bad item does not stop the work on the others.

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
