//! The queue between one sandbox and the log store. It holds the sandbox's output and the
//! platform's lines, in order. They reach the store only through [`LogSink::flush`], which does not
//! delay a response. Until then no other sandbox contends for the lock. An invocation that prints
//! nothing sends its three platform lines together, when it has completed.
//!
//! The last platform lines of an invocation must come after its output. A separate task reads the
//! output pipe, and no caller waits for it, so the sink holds these lines back until the pipe has
//! been read. If the function already prints for its next invocation during that time, that output
//! comes before the held lines.

use std::sync::Arc;

use hearth_core::ids::AccountId;
use hearth_core::logs::{ApplicationLevel, GroupName, StreamName};
use hearth_logstore::{LogStore, NewEvent};
use hearth_node::clock::SharedClock;
use parking_lot::{Mutex, MutexGuard};

use super::lines::LineSplitter;
use crate::cloudwatch::SandboxCounters;
use crate::cloudwatch::usage::UsageMeter;
use crate::rules::telemetry::subscription::EventCategory;

/// The number of buffered bytes at which the sink is flushed to the log store. A sink holds at most
/// this many bytes, plus one pipe read and one unfinished line for each output.
const FLUSH_BYTES: usize = 64 * 1024;

/// The initial buffer capacity. It is enough for the platform lines of an invocation that prints
/// nothing, so that they need only one allocation.
const QUIET_BYTES: usize = 512;

/// The maximum number of deferred platform lines. Further lines are not deferred. An invocation has
/// at most four.
const LATER_MAX: usize = 32;

/// The largest backward clock jump during which a log stream keeps its last timestamp, so that
/// events stay in order. After a larger jump the earlier time is assumed to have been wrong.
/// Keeping it would give all waiting lines that wrong time.
const SET_BACK_MS: u64 = 300_000;

/// The position of a platform line in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinePosition {
    /// The line goes after the platform lines written so far and the output read so far.
    Now,
    /// The line goes after all output printed so far, including output that is still in the pipe.
    /// This is for the last lines of an invocation.
    AtEnd,
}

/// The account, log group and log stream to which a sandbox's events are written.
#[derive(Clone, Debug)]
pub(crate) struct LogDestination {
    pub(crate) account: AccountId,
    pub(crate) group: GroupName,
    pub(crate) stream: StreamName,
}

#[derive(Debug, Default)]
struct PendingEvents {
    /// The concatenated messages. `events` has their times and lengths.
    text: Vec<u8>,
    events: Vec<(u64, usize)>,
    function: LineSplitter,
    extension: LineSplitter,
    /// The deferred platform lines: the last lines of invocations, and all platform lines after
    /// them. They are held back until the earlier output has been read from the pipe.
    later: Vec<Vec<u8>>,
    /// The position in `later` for the next closing line of a completed invocation. `None` once all
    /// its closing lines are written.
    end_at: Option<usize>,
    /// Whether an invocation has completed and its output may not have been read completely.
    is_over: bool,
    /// Whether a task reads the output.
    is_read: bool,
    last_ms: u64,
    /// The lowest level of a function's output that is kept. `None` keeps everything.
    level: Option<ApplicationLevel>,
}

impl PendingEvents {
    /// Advances the stream's clock. It does not follow small backward jumps, because the events of
    /// a stream are ordered by time.
    fn advance_clock(&mut self, now_ms: u64) {
        let is_set_back = self.last_ms.saturating_sub(now_ms) > SET_BACK_MS;
        self.last_ms = if is_set_back {
            now_ms
        } else {
            self.last_ms.max(now_ms)
        };
    }

    fn add(&mut self, message: &[u8]) {
        if !message.is_empty() {
            self.text
                .reserve(QUIET_BYTES.saturating_sub(self.text.len()));
            self.text.extend_from_slice(message);
            self.events.push((self.last_ms, message.len()));
        }
    }

    fn add_printed(&mut self, category: EventCategory, bytes: &[u8]) {
        let (lines, add) = self.splitter_and_handler(category);
        lines.push(bytes, add);
    }

    fn end_line(&mut self, category: EventCategory) {
        let (lines, add) = self.splitter_and_handler(category);
        lines.end(add);
    }

    /// Returns the line splitter for a category of output, and a callback that stores a complete
    /// line or a fragment of a split one. The callback filters lines by log level. It keeps all
    /// fragments, because a fragment does not show its level and the longest errors would otherwise
    /// be lost.
    fn splitter_and_handler(
        &mut self,
        category: EventCategory,
    ) -> (&mut LineSplitter, impl FnMut(&[u8], bool)) {
        let (text, events, at) = (&mut self.text, &mut self.events, self.last_ms);
        let (lines, level) = match category {
            EventCategory::Extension => (&mut self.extension, None),
            EventCategory::Function | EventCategory::Platform => (&mut self.function, self.level),
        };
        let add = move |line: &[u8], is_cut: bool| {
            // CloudWatch Logs has no event for a blank line.
            let is_blank = matches!(line, b"" | b"\n");
            if !is_blank && (is_cut || level.is_none_or(|level| level.includes(line))) {
                text.extend_from_slice(line);
                events.push((at, line.len()));
            }
        };
        (lines, add)
    }

    fn waits(&self) -> bool {
        self.is_over || self.end_at.is_some() || !self.later.is_empty()
    }

    fn add_later(&mut self, when: LinePosition, line: &[u8]) {
        match &mut self.end_at {
            Some(at) if when == LinePosition::AtEnd => {
                self.later.insert(*at, line.to_owned());
                *at += 1;
            }
            Some(_) | None => self.later.push(line.to_owned()),
        }
    }

    /// Writes the deferred lines.
    fn release(&mut self) {
        self.end_line(EventCategory::Function);
        (self.is_over, self.end_at) = (false, None);
        let mut later = std::mem::take(&mut self.later);
        later.drain(..).for_each(|line| self.add(&line));
        self.later = later;
    }
}

/// The queue between one sandbox and the log store. See the module documentation.
#[derive(Debug)]
pub(crate) struct LogSink {
    /// The store. `None` if no logs are stored.
    store: Option<LogStore>,
    clock: SharedClock,
    pub(super) destination: LogDestination,
    pending: Mutex<PendingEvents>,
    /// The lock that is held while pending events go to the store, so that they arrive in order.
    order: Mutex<()>,
    /// The counters for metrics, if enabled.
    pub(super) measured: Option<SandboxCounters>,
    /// The billing counters, if enabled.
    pub(super) meter: Option<Arc<UsageMeter>>,
}

impl LogSink {
    pub(crate) fn new(
        store: Option<LogStore>,
        clock: SharedClock,
        destination: LogDestination,
        level: Option<ApplicationLevel>,
    ) -> Self {
        let pending = PendingEvents {
            level,
            ..PendingEvents::default()
        };
        Self {
            store,
            clock,
            destination,
            pending: Mutex::new(pending),
            order: Mutex::default(),
            measured: None,
            meter: None,
        }
    }

    pub(super) fn clock(&self) -> &SharedClock {
        &self.clock
    }

    /// Returns the pending events with the current time set, or `None` if no logs are stored.
    fn lock_pending(&self) -> Option<MutexGuard<'_, PendingEvents>> {
        self.store.as_ref()?;
        let mut pending = self.pending.lock();
        pending.advance_clock(self.clock.unix_ms());
        Some(pending)
    }

    /// Adds output of a process in the sandbox. Returns true if it is time to flush.
    pub(crate) fn push_output(&self, category: EventCategory, bytes: &[u8]) -> bool {
        self.lock_pending().is_some_and(|mut pending| {
            pending.add_printed(category, bytes);
            pending.text.len() >= FLUSH_BYTES
        })
    }

    /// Adds a record from the function's runtime client, or a fragment of a split record. Returns
    /// true if it is time to flush.
    pub(crate) fn push_record(&self, message: &[u8], is_cut: bool) -> bool {
        self.lock_pending().is_some_and(|mut pending| {
            // A record ends any unfinished printed line that precedes it.
            pending.end_line(EventCategory::Function);
            pending.splitter_and_handler(EventCategory::Function).1(message, is_cut);
            pending.text.len() >= FLUSH_BYTES
        })
    }

    /// Ends the last line of an output.
    pub(crate) fn output_ended(&self, category: EventCategory) {
        if let Some(mut pending) = self.lock_pending() {
            pending.end_line(category);
        }
    }

    /// Adds a platform line.
    pub(crate) fn push_platform_line(&self, when: LinePosition, line: &[u8]) {
        let Some(mut pending) = self.lock_pending() else {
            return;
        };
        if pending.is_read && pending.later.len() >= LATER_MAX {
            pending.release();
        }
        if pending.is_read && (when == LinePosition::AtEnd || pending.waits()) {
            pending.add_later(when, line);
        } else {
            pending.add(line);
        }
    }

    /// Records that an invocation has completed. Its last lines follow soon. The lines of the next
    /// invocation come after them.
    pub(crate) fn begin_end_lines(&self) {
        if let Some(mut pending) = self.lock_pending() {
            pending.end_at = pending.is_read.then_some(pending.later.len());
        }
    }

    /// Records that the last lines of the invocation were written. Returns true if the output
    /// reader must be notified, because these lines are held back until it has drained the pipe.
    pub(crate) fn finish_end_lines(&self) -> bool {
        self.lock_pending().is_some_and(|mut pending| {
            pending.end_at = None;
            pending.is_over = pending.is_read;
            if !pending.is_read {
                pending.release();
            }
            pending.is_read
        })
    }

    /// Sets whether a task reads the output.
    pub(crate) fn set_read(&self, is_read: bool) {
        if let Some(mut pending) = self.lock_pending() {
            pending.is_read = is_read;
            if !is_read {
                pending.release();
            }
        }
    }

    /// Records that the pipe was read completely.
    pub(crate) fn on_drained(&self) {
        if let Some(mut pending) = self.lock_pending()
            && pending.is_over
            && pending.end_at.is_none()
        {
            pending.release();
        }
    }

    /// Whether any platform lines are held back until the output reader has drained the pipe.
    pub(crate) fn has_deferred_lines(&self) -> bool {
        self.lock_pending().is_some_and(|pending| pending.waits())
    }

    /// Returns the number of events that the store does not have yet.
    #[cfg(test)]
    pub(super) fn pending_events(&self) -> usize {
        self.pending.lock().events.len()
    }

    /// Sends all pending events to the store. Neither waits nor fails. It only takes locks that
    /// other tasks hold for the duration of a copy.
    pub(crate) fn flush(&self) {
        let _order = self.order.lock();
        let (text, events) = {
            let mut pending = self.pending.lock();
            (
                std::mem::take(&mut pending.text),
                std::mem::take(&mut pending.events),
            )
        };
        // Billable usage is submitted first, so that no REPORT line is stored before the usage that
        // it reports.
        if let Some(meter) = &self.meter {
            meter.submit();
        }
        let Some(store) = &self.store else { return };
        let mut rest = text.as_slice();
        let split = |(timestamp_ms, length): &(u64, usize)| {
            let (message, behind) = rest.split_at((*length).min(rest.len()));
            rest = behind;
            NewEvent {
                timestamp_ms: *timestamp_ms,
                message,
            }
        };
        let events: Vec<NewEvent<'_>> = events.iter().map(split).collect();
        if !events.is_empty() {
            let LogDestination {
                account,
                group,
                stream,
            } = &self.destination;
            if let Some(measured) = &self.measured {
                let lines = events.iter().map(|event| event.message);
                lines.for_each(|line| measured.record_log_line(account, line));
            }
            // The store counts dropped events, and mentions them in the stream.
            store.append(account, group, stream, &events);
        }
    }
}
