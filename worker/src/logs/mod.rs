//! The output of functions. It has three destinations:
//! - the log tail of an invocation
//! - the `hearth::function` target of tracing
//! - the log store ([`keep`], [`sink`], [`lines`], [`frames`])
//!
//! Gateways read the store through [`serve`] and [`parts`]. The controllers' rules for it are in
//! [`rules`]. `crate::rules::report` formats the platform's own lines, `crate::rules::telemetry` its
//! records.

mod convert;
mod frames;
pub(crate) mod keep;
mod lines;
mod news;
mod parts;
pub(crate) mod rules;
pub(crate) mod serve;
pub(crate) mod sink;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Poll;

use hearth_core::logs::{GroupName, LogFormat, LoggingConfig, StreamName};
use hearth_core::tenant::TenantId;
use hearth_node::clock::SharedClock;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};
use tokio::sync::{mpsc, oneshot};
use tracing::debug;

use crate::measured::SandboxCounters;
use crate::rules::report::{LogTail, start_line};
use crate::rules::telemetry::event::Record;
use crate::rules::telemetry::runtime::RuntimeVersion;
use crate::rules::telemetry::subscription::EventCategory;
use crate::telemetry::TelemetryHub;
use frames::{FrameDecoder, OutputChunk};
use sink::{LinePosition, LogSink};

/// The size of one read of a function's output in bytes, which is a pipe's capacity.
const READ_BYTES: usize = 64 * 1024;

/// The maximum number of pending drain requests. One invocation runs at a time.
const DRAINS: usize = 4;

/// The maximum number of bytes that a drain reads. This is the most that a pipe holds for an
/// unprivileged process (`/proc/sys/fs/pipe-max-size`). So all output from before the drain gets
/// into the log.
const DRAIN_BYTES: usize = 1 << 20;

/// The output of all sandboxes of one version, written to the worker's own log if that is enabled.
#[derive(Debug)]
pub(crate) struct VersionLog {
    name: String,
}

impl VersionLog {
    pub(crate) fn new(name: String) -> Self {
        Self { name }
    }

    fn push(&self, bytes: &[u8]) {
        if tracing::enabled!(target: "hearth::function", tracing::Level::DEBUG) {
            for line in bytes.split(|b| *b == b'\n').filter(|l| !l.is_empty()) {
                debug!(target: "hearth::function", version = %self.name, "{}", String::from_utf8_lossy(line));
            }
        }
    }
}

/// The next observation of the output reader.
#[derive(Debug)]
enum ReaderEvent {
    Output,
    /// There is nothing to read, and a drain request waits for that.
    Drained,
    /// There is nothing to read, and the store does not have all output yet.
    Quiet,
    End,
}

/// A request that waits until there is nothing to read.
#[derive(Debug)]
enum DrainRequest {
    /// A caller to notify.
    Notify(oneshot::Sender<()>),
    /// The last lines of an invocation, in the sink.
    Lines,
}

impl DrainRequest {
    fn done(self) {
        match self {
            // The caller may have stopped waiting.
            Self::Notify(done) => drop(done.send(())),
            Self::Lines => {}
        }
    }
}

/// A guard held while the output is being read. Dropping it marks the end of reading.
struct ReadGuard<'a>(&'a LogSink);

impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        self.0.set_read(false);
        self.0.flush();
    }
}

/// The log of one sandbox. Everything goes to the store. The tail is kept for `LogType=Tail`.
#[derive(Debug)]
pub(crate) struct SandboxLog {
    version: Arc<VersionLog>,
    logging: LoggingConfig,
    /// The tenant of the sandbox, for functions that isolate tenants.
    tenant: Option<TenantId>,
    sink: LogSink,
    tail: Mutex<LogTail>,
    drains: mpsc::Sender<DrainRequest>,
    requests: Mutex<Option<mpsc::Receiver<DrainRequest>>>,
    /// The telemetry of the sandbox's extensions, if it has any.
    hub: OnceLock<TelemetryHub>,
}

impl SandboxLog {
    pub(crate) fn new(
        version: Arc<VersionLog>,
        sink: LogSink,
        logging: LoggingConfig,
        tenant: Option<TenantId>,
    ) -> Self {
        let (drains, requests) = mpsc::channel(DRAINS);
        Self {
            version,
            logging,
            tenant,
            sink,
            tail: Mutex::default(),
            drains,
            requests: Mutex::new(Some(requests)),
            hub: OnceLock::new(),
        }
    }

    pub(crate) fn clock(&self) -> &SharedClock {
        self.sink.clock()
    }

    /// Returns the counters for metrics.
    pub(crate) fn measured(&self) -> Option<&SandboxCounters> {
        self.sink.measured.as_ref()
    }

    /// Counts an invocation for billing. Its REPORT line comes after this.
    pub(crate) fn record_billing(&self, billed_ms: u64, is_provisioned: bool) {
        if let Some(meter) = &self.sink.meter {
            meter.record_invocation(billed_ms, is_provisioned);
        }
    }

    /// Returns the function's logging configuration.
    pub(crate) fn logging(&self) -> &LoggingConfig {
        &self.logging
    }

    /// Returns the group and the stream of the log.
    pub(crate) fn names(&self) -> (&GroupName, &StreamName) {
        (&self.sink.place.group, &self.sink.place.stream)
    }

    /// Sends all further output to telemetry too.
    pub(crate) fn attach(&self, hub: TelemetryHub) {
        // A sandbox gets only one hub in its lifetime.
        let _ = self.hub.set(hub);
    }

    /// Returns the telemetry hub, if the sandbox may have subscribers.
    pub(crate) fn hub(&self) -> Option<&TelemetryHub> {
        self.hub.get()
    }

    /// Appends output of a process in the sandbox.
    fn push_output(&self, category: EventCategory, bytes: &[u8]) {
        self.push(bytes);
        if let Some(hub) = self.hub() {
            hub.emit_output(category, bytes);
        }
        if self.sink.push_output(category, bytes) {
            self.sink.flush();
        }
    }

    /// Appends a decoded chunk of the function's output.
    fn push_chunk(&self, found: OutputChunk<'_>) {
        let (message, is_cut) = match found {
            OutputChunk::Printed(bytes) => return self.push_output(EventCategory::Function, bytes),
            OutputChunk::Record(message) => (message, false),
            OutputChunk::Piece(message) => (message, true),
        };
        let line = if message.ends_with(b"\n") {
            Cow::Borrowed(message)
        } else {
            Cow::Owned([message, b"\n"].concat())
        };
        self.push(&line);
        if let Some(hub) = self.hub() {
            hub.emit_record(EventCategory::Function, &line);
        }
        // CloudWatch Logs shows a record as it was written, and errors have no line feed at the
        // end.
        if self.sink.push_record(message, is_cut) {
            self.sink.flush();
        }
    }

    /// Reads the output of the extensions until it ends.
    pub(crate) async fn read_extensions(&self, mut output: impl AsyncRead + Unpin) {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(length) = output.read(&mut buffer).await {
            if length == 0 {
                break;
            }
            self.push_output(EventCategory::Extension, &buffer[..length]);
            self.sink.flush();
        }
        self.sink.output_ended(EventCategory::Extension);
        self.sink.flush();
    }

    fn tail(&self) -> MutexGuard<'_, LogTail> {
        self.tail.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, bytes: &[u8]) {
        self.tail().push(bytes);
        self.version.push(bytes);
    }

    /// Writes a platform message. In a JSON log this is the record, if its level is enabled. In a
    /// text log it is the line, if there is one.
    pub(crate) fn write_platform(
        &self,
        when: LinePosition,
        record: &Record<'_>,
        line: impl FnOnce() -> String,
    ) {
        match self.logging.format {
            LogFormat::Text => self.write_platform_line(when, &line()),
            LogFormat::Json if record.is_within(self.logging.system_level) => {
                let mut record = record
                    .render(self.clock().unix_ms(), self.tenant.as_ref())
                    .to_vec();
                record.push(b'\n');
                self.push(&record);
                self.sink.push_platform_line(when, &record);
            }
            LogFormat::Json => {}
        }
    }

    /// Writes a platform message that is a line in both log formats.
    pub(crate) fn write_platform_line(&self, when: LinePosition, line: &str) {
        if !line.is_empty() {
            self.push(line.as_bytes());
            self.sink.push_platform_line(when, line.as_bytes());
        }
    }

    /// Writes the start of an init phase. In a text log this line is not in the tail, because the
    /// tail has only the lines of an invocation.
    pub(crate) fn write_init_start(&self, record: &Record<'_>, runtime: Option<&RuntimeVersion>) {
        match (self.logging.format, runtime) {
            (LogFormat::Text, Some(runtime)) => {
                let line = runtime.line();
                self.version.push(line.as_bytes());
                self.sink
                    .push_platform_line(LinePosition::Now, line.as_bytes());
            }
            (LogFormat::Text, None) => {}
            (LogFormat::Json, _) => self.write_platform(LinePosition::Now, record, String::new),
        }
    }

    /// Writes the start of an invocation.
    pub(crate) fn write_start(&self, request_id: &str, version: &str, trace_id: &str) {
        let record = Record::Start {
            request_id,
            version,
            trace_id,
        };
        self.write_platform(LinePosition::Now, &record, || {
            start_line(request_id, version)
        });
    }

    /// Records that an invocation has completed. Its last lines come before the call to
    /// [`Self::finish_end_lines`].
    pub(crate) fn begin_end_lines(&self) {
        self.sink.begin_end_lines();
    }

    /// Records that an invocation has completed and its response was sent. The store gets its lines
    /// once the invocation's output has been read.
    pub(crate) fn finish_end_lines(&self) {
        if self.sink.finish_end_lines() {
            // If the channel is full, a drain is already waiting, and one is enough.
            let _ = self.drains.try_send(DrainRequest::Lines);
        } else {
            self.sink.flush();
        }
    }

    /// Sends all pending events to the store.
    pub(crate) fn flush(&self) {
        self.sink.flush();
    }

    /// Waits until the store has the lines of all completed invocations.
    pub(crate) async fn settle(&self) {
        if self.sink.has_deferred_lines() {
            self.drain().await;
        }
        self.sink.flush();
    }

    /// Drops the tail of the last invocation. Keeps a tail for the next one only if its caller
    /// wants it.
    pub(crate) fn begin_tail(&self, is_wanted: bool) {
        *self.tail() = if is_wanted {
            LogTail::default()
        } else {
            LogTail::with_capacity(0)
        };
    }

    /// Returns the tail so far. A new one begins.
    pub(crate) fn take_tail(&self) -> Vec<u8> {
        std::mem::take(&mut *self.tail()).into_bytes()
    }

    /// Waits until the log has all output that the function has printed by now.
    pub(crate) async fn drain(&self) {
        let (done, drained) = oneshot::channel();
        if self.drains.send(DrainRequest::Notify(done)).await.is_ok() {
            // An error means that the output has ended, so everything was read.
            let _ = drained.await;
        }
    }

    /// Reads the output until it ends.
    pub(crate) async fn read_from(&self, mut output: impl AsyncRead + Unpin) {
        let requests = self
            .requests
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        let Some(mut requests) = requests else {
            return;
        };
        self.sink.set_read(true);
        let reading = ReadGuard(&self.sink);
        let mut frames = FrameDecoder::default();
        let mut buffer = vec![0; READ_BYTES];
        // The waiting drain, and the number of bytes that may still be read before it completes. A
        // function that never stops printing must not delay the completion of its own invocation.
        let mut draining: Option<(DrainRequest, usize)> = None;
        // Whether the store lacks some of the output or of the platform's lines.
        let mut is_behind = true;
        loop {
            let mut read = ReadBuf::new(&mut buffer);
            let event = std::future::poll_fn(|cx| {
                if draining.is_none()
                    && let Poll::Ready(Some(drain)) = requests.poll_recv(cx)
                {
                    draining = Some((drain, DRAIN_BYTES));
                }
                match std::pin::Pin::new(&mut output).poll_read(cx, &mut read) {
                    Poll::Ready(Ok(())) if !read.filled().is_empty() => {
                        Poll::Ready(ReaderEvent::Output)
                    }
                    Poll::Ready(_) => Poll::Ready(ReaderEvent::End),
                    Poll::Pending if draining.is_some() => Poll::Ready(ReaderEvent::Drained),
                    Poll::Pending if is_behind => Poll::Ready(ReaderEvent::Quiet),
                    Poll::Pending => Poll::Pending,
                }
            })
            .await;
            let push = &mut |found: OutputChunk<'_>| self.push_chunk(found);
            match event {
                ReaderEvent::Output => frames.push(read.filled(), push),
                ReaderEvent::Drained => {
                    frames.pause(push);
                    self.finish_drain(draining.take());
                }
                ReaderEvent::Quiet => {
                    frames.pause(push);
                    reading.0.flush();
                }
                ReaderEvent::End => return frames.end(push),
            }
            is_behind = matches!(event, ReaderEvent::Output);
            let length = read.filled().len();
            draining = draining.and_then(|(drain, left)| match left.checked_sub(length) {
                Some(left) => Some((drain, left)),
                None => {
                    self.finish_drain(Some((drain, 0)));
                    None
                }
            });
        }
    }

    /// Completes a drain, because there is nothing to read or enough was read. The waiting caller
    /// is notified first, because it need not wait for the store.
    fn finish_drain(&self, drain: Option<(DrainRequest, usize)>) {
        self.sink.on_drained();
        if let Some((drain, _)) = drain {
            drain.done();
        }
        self.sink.flush();
    }
}
