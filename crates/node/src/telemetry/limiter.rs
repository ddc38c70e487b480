//! The rate limit of the log. It applies to every `info!`, `warn!` and `error!` of the process, so
//! no client and no failing loop can flood the log.

use std::collections::HashMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::clock::{Clock as _, SystemClock};

/// The lines of one kind that are written in one window.
const LINES_MAX: u32 = 10;
const WINDOW_MS: u64 = 10_000;
/// The fields whose values divide the lines of one call site into kinds. So the failures of one
/// account or operation do not hide those of another.
const KIND_FIELDS: [&str; 10] = [
    "message",
    "account",
    "function",
    "receiver",
    "worker",
    "service",
    "operation",
    "method",
    "consumer",
    "outcome",
];
/// The number of windows of one call site. Kinds with the same hash share one.
const KINDS_MAX: u64 = 64;
/// The targets without a limit, because each line is the only record of a call or of lost data.
const UNLIMITED_TARGETS: [&str; 2] = ["hearth::audit", "hearth::dropped"];

/// A log format that omits the lines above the limit. The next line of the same kind has their
/// number in the field `suppressed`.
pub(super) struct RateLimited<F> {
    format: F,
    windows: Mutex<HashMap<(Identifier, u64), Window>>,
}

impl<F> RateLimited<F> {
    pub(super) fn new(format: F) -> Self {
        let windows = Mutex::default();
        Self { format, windows }
    }

    /// Returns the number of lines that were suppressed before this one, or `None` to suppress it.
    fn admit(&self, event: &Event<'_>) -> Option<u64> {
        let metadata = event.metadata();
        if *metadata.level() > Level::INFO || UNLIMITED_TARGETS.contains(&metadata.target()) {
            return Some(0);
        }
        let mut kind = KindHasher(DefaultHasher::new());
        event.record(&mut kind);
        let key = (metadata.callsite(), kind.0.finish() % KINDS_MAX);
        let now_ms = SystemClock.monotonic_ms();
        self.windows.lock().entry(key).or_default().admit(now_ms)
    }
}

impl<S, N, F> FormatEvent<S, N> for RateLimited<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        cx: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let suppressed = match self.admit(event) {
            None => return Ok(()),
            Some(0) => return self.format.format_event(cx, writer, event),
            Some(suppressed) => suppressed,
        };
        let mut line = String::new();
        self.format
            .format_event(cx, Writer::new(&mut line), event)?;
        writer.write_str(&with_count(&line, suppressed))
    }
}

/// Adds the field `suppressed` to a line of JSON or of text.
fn with_count(line: &str, suppressed: u64) -> String {
    match line.strip_prefix('{') {
        Some(fields) => format!("{{\"suppressed\":{suppressed},{fields}"),
        None => format!("{} suppressed={suppressed}\n", line.trim_end()),
    }
}

struct KindHasher(DefaultHasher);

impl Visit for KindHasher {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if KIND_FIELDS.contains(&field.name()) {
            format!("{value:?}").hash(&mut self.0);
        }
    }
}

#[derive(Debug, Default)]
struct Window {
    ends_ms: u64,
    written: u32,
    suppressed: u64,
}

impl Window {
    fn admit(&mut self, now_ms: u64) -> Option<u64> {
        if now_ms >= self.ends_ms {
            (self.ends_ms, self.written) = (now_ms + WINDOW_MS, 0);
        }
        if self.written == LINES_MAX {
            self.suppressed += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_of_a_window_counts_the_suppressed_lines() {
        let mut window = Window::default();
        let written = (0..25).filter_map(|ms| window.admit(ms)).count();
        assert_eq!(written, 10);
        assert_eq!(window.admit(WINDOW_MS - 1), None);
        assert_eq!(window.admit(WINDOW_MS), Some(16));
        assert_eq!(window.admit(WINDOW_MS), Some(0));
        assert_eq!(with_count("{\"a\":1}\n", 3), "{\"suppressed\":3,\"a\":1}\n");
        assert_eq!(with_count("WARN a\n", 3), "WARN a suppressed=3\n");
    }
}
