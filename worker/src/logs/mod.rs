//! The output of functions. It has three destinations:
//! - the log tail of an invocation
//! - the `hearth::function` target of tracing
//! - the log store ([`storage`], [`sink`], [`lines`], [`frames`])
//!
//! Gateways read the store through [`serve`] and [`parts`]. The controllers' rules for it are in
//! [`rules`]. `crate::rules::report` formats the platform's own lines, `crate::rules::telemetry` its
//! records.

mod convert;
mod frames;
mod interrupted;
mod lines;
mod parts;
pub(crate) mod rules;
pub(crate) mod serve;
pub(crate) mod sink;
pub(crate) mod storage;
mod tail;

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use frames::OutputChunk;
use hearth_core::logs::{GroupName, LogFormat, LoggingConfig, StreamName};
use hearth_core::tenant::TenantId;
use hearth_node::clock::SharedClock;
use interrupted::OutputDecoder;
use parking_lot::Mutex;
use sink::{LinePosition, LogSink};
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, info};

use crate::cloudwatch::SandboxCounters;
use crate::rules::report::{LogTail, start_line};
use crate::rules::telemetry::event::Record;
use crate::rules::telemetry::runtime::RuntimeVersion;
use crate::rules::telemetry::subscription::EventCategory;
use crate::telemetry::TelemetryHub;

/// The size of one read of a function's output in bytes, which is a pipe's capacity.
const READ_BYTES: usize = 64 * 1024;

/// The maximum number of pending requests to drain the output pipe. Further ones wait.
const DRAINS: usize = 4;

/// The maximum number of bytes that one drain of the output pipe reads. This is the largest pipe
/// capacity of an unprivileged process (`/proc/sys/fs/pipe-max-size`), so all output written before
/// the drain gets into the log.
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

/// The reason why the task that reads a sandbox's output woke up.
#[derive(Debug)]
enum ReaderEvent {
    Output,
    /// The output pipe is empty, so the pending drain request can complete.
    Drained,
    /// The output pipe is empty, and some output still has to be sent to the log store.
    Quiet,
    End,
}

/// A request that completes once the sandbox's output pipe has been read until it is empty.
#[derive(Debug)]
enum DrainRequest {
    /// A caller waits for the drain, and is notified through this channel.
    Notify(oneshot::Sender<()>),
    /// No caller waits, but the log sink holds back an invocation's last lines until the drain
    /// completes.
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

/// The output that is kept for `LogType=Tail`.
#[derive(Debug, Default)]
struct Tails {
    whole: LogTail,
    /// In a shared sandbox, the lines that have the id of a request. The other lines may have the
    /// data of other callers.
    by_request: Vec<(String, LogTail)>,
}

impl Tails {
    fn push(&mut self, bytes: &[u8]) {
        self.whole.push(bytes);
        for (id, tail) in &mut self.by_request {
            let lines = bytes.split_inclusive(|byte| *byte == b'\n');
            let has_id = |line: &&[u8]| String::from_utf8_lossy(line).contains(id.as_str());
            lines.filter(has_id).for_each(|line| tail.push(line));
        }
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
    tail: Mutex<Tails>,
    drains: mpsc::Sender<DrainRequest>,
    requests: Mutex<Option<mpsc::Receiver<DrainRequest>>>,
    /// The hub that passes telemetry to the sandbox's extensions. It is unset if there are no
    /// extensions.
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
        (&self.sink.destination.group, &self.sink.destination.stream)
    }

    /// Sends all further output to telemetry too.
    pub(crate) fn attach(&self, hub: TelemetryHub) {
        // Harmless: A sandbox gets only one hub in its lifetime.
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
        // The record is stored without adding a line feed, because CloudWatch Logs shows records as
        // written. Error records, for example, have no line feed at the end.
        if self.sink.push_record(message, is_cut) {
            self.sink.flush();
        }
    }

    /// Reads the output of the extensions until it ends.
    pub(crate) async fn read_extensions(&self, mut output: impl AsyncRead + Unpin) {
        let mut buffer = vec![0; READ_BYTES];
        let log = |error: &std::io::Error| info!(%error, "the output of extensions cannot be read");
        while let Ok(length) = output.read(&mut buffer).await.inspect_err(log) {
            if length == 0 {
                break;
            }
            self.push_output(EventCategory::Extension, &buffer[..length]);
            self.sink.flush();
        }
        self.sink.output_ended(EventCategory::Extension);
        self.sink.flush();
    }

    fn push(&self, bytes: &[u8]) {
        self.tail.lock().push(bytes);
        self.version.push(bytes);
    }

    /// Writes a platform message. A JSON log gets `record`, if the record's level is enabled. A
    /// text log gets the result of `line`, if there is one.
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

    /// Logs the start of an init phase. With the text log format, the line is left out of the log
    /// tail, because the tail contains only the lines of an invocation.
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

    /// Logs the start of an invocation.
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

    /// Records that an invocation has completed. The caller must then write its last log lines, and
    /// call [`Self::finish_end_lines`].
    pub(crate) fn begin_end_lines(&self) {
        self.sink.begin_end_lines();
    }

    /// Records that an invocation has completed and its response was sent. The store gets its lines
    /// once the invocation's output has been read.
    pub(crate) fn finish_end_lines(&self) {
        if self.sink.finish_end_lines() {
            // Harmless: If the channel is full, a drain is already waiting, and one is enough.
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
        self.tail.lock().whole = if is_wanted {
            LogTail::default()
        } else {
            LogTail::with_capacity(0)
        };
    }

    /// Returns the log tail collected so far, and starts a new one.
    pub(crate) fn take_tail(&self) -> Vec<u8> {
        std::mem::take(&mut self.tail.lock().whole).into_bytes()
    }

    /// Keeps a tail for one invocation of a shared sandbox.
    pub(crate) fn begin_request_tail(&self, request_id: &str) {
        let tails = &mut self.tail.lock().by_request;
        tails.retain(|(id, _)| id != request_id);
        tails.push((request_id.to_owned(), LogTail::default()));
    }

    /// Returns and removes that tail. It is empty if none was kept.
    pub(crate) fn take_request_tail(&self, request_id: &str) -> Vec<u8> {
        let tails = &mut self.tail.lock().by_request;
        let index = tails.iter().position(|(id, _)| id == request_id);
        index.map_or_else(Vec::new, |index| tails.swap_remove(index).1.into_bytes())
    }

    /// Waits until the log has all output that the function has printed by now.
    pub(crate) async fn drain(&self) {
        let (done, drained) = oneshot::channel();
        if self.drains.send(DrainRequest::Notify(done)).await.is_ok() {
            // Harmless: An error means that the output has ended, so everything was read.
            let _ = drained.await;
        }
    }

    /// Reads the output until it ends.
    pub(crate) async fn read_from(&self, mut output: impl AsyncRead + Unpin) {
        let requests = self.requests.lock().take();
        let Some(mut requests) = requests else {
            return;
        };
        self.sink.set_read(true);
        let reading = ReadGuard(&self.sink);
        let mut frames = OutputDecoder::default();
        let mut buffer = vec![0; READ_BYTES];
        // The pending drain request, and the number of bytes that may still be read before it
        // completes. The byte limit exists so that a function that never stops printing cannot
        // delay the completion of its own invocation.
        let mut draining: Option<(DrainRequest, usize)> = None;
        // Whether some function output or platform lines have not been sent to the log store yet.
        let mut is_behind = true;
        let mut bytes_since_yield = 0;
        loop {
            // Tokio would interrupt a flood only after 128 reads, and other tasks would wait.
            if bytes_since_yield >= READ_BYTES {
                bytes_since_yield = 0;
                tokio::task::yield_now().await;
            }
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
            bytes_since_yield += read.filled().len();
            let push = &mut |found: OutputChunk<'_>| self.push_chunk(found);
            match event {
                ReaderEvent::Output => frames.push(read.filled(), push),
                ReaderEvent::Drained => {
                    frames.drain(push);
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

#[cfg(test)]
mod tests {
    use hearth_core::logs::{ApplicationLevel, LogFormat, SystemLevel};
    use hearth_logstore::page::EventPosition;
    use hearth_logstore::selection::StreamSelection;
    use hearth_logstore::{LogStore, ReadQuery, StoreOptions, Writer};
    use hearth_node::clock::ManualClock;
    use hearth_node::random::SystemRandom;
    use tokio::io::AsyncWriteExt as _;

    use super::sink::LogDestination;
    use super::*;

    const NOW_MS: u64 = 1_700_000_000_000;

    /// An output that never ends.
    struct EndlessOutput;

    impl AsyncRead for EndlessOutput {
        fn poll_read(
            self: std::pin::Pin<&mut Self>,
            cx: &mut std::task::Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<std::io::Result<()>> {
            let budget = std::task::ready!(tokio::task::coop::poll_proceed(cx));
            budget.made_progress();
            buffer.put_slice(&[b'x'; READ_BYTES]);
            Poll::Ready(Ok(()))
        }
    }

    struct Fixture {
        log: SandboxLog,
        store: LogStore,
        writer: Writer,
        clock: Arc<ManualClock>,
        _dir: tempfile::TempDir,
    }

    fn destination() -> LogDestination {
        LogDestination {
            account: "123456789012".parse().unwrap(),
            group: "g".parse().unwrap(),
            stream: "s".parse().unwrap(),
        }
    }

    fn fixture_of(logging: LoggingConfig, queue_bytes: usize) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::new(NOW_MS));
        let options = StoreOptions {
            queue_bytes,
            ..StoreOptions::default()
        };
        let random = SystemRandom::shared();
        let (store, writer) = LogStore::open(dir.path(), options, clock.clone(), random).unwrap();
        let level = logging.application_level;
        let sink = LogSink::new(Some(store.clone()), clock.clone(), destination(), level);
        let version = Arc::new(VersionLog::new("f".to_owned()));
        Fixture {
            log: SandboxLog::new(version, sink, logging, None),
            store,
            writer,
            clock,
            _dir: dir,
        }
    }

    fn fixture() -> Fixture {
        fixture_of(LoggingConfig::default(), 16 << 20)
    }

    impl Fixture {
        /// Returns the stored events, by time.
        fn stored_events(&mut self) -> Vec<(u64, String)> {
            self.writer.step();
            let query = ReadQuery {
                streams: StreamSelection::All,
                bounds: EventPosition::FIRST..EventPosition::LAST,
                ingested_from_ms: 0,
                is_ascending: true,
                looked_at: usize::MAX,
            };
            let LogDestination { account, group, .. } = destination();
            let events = self.store.events(&account, &group, query);
            events
                .map(|event| {
                    let text = String::from_utf8(event.message.to_vec()).unwrap();
                    (event.at.timestamp_ms() - NOW_MS, text)
                })
                .collect()
        }

        fn texts(&mut self) -> Vec<String> {
            self.stored_events()
                .into_iter()
                .map(|(_, text)| text)
                .collect()
        }
    }

    /// Returns a record as AWS's clients write it, with its length first.
    fn framed(message: &[u8]) -> Vec<u8> {
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        [&[0xa5, 0x5a, 0, 0x0f], &length[..], &[7; 8], message].concat()
    }

    /// A traceback record has no line feed at its end, and is stored without one. Only the
    /// invocation's log tail gets a line feed, because the tail is line-based text.
    #[tokio::test]
    async fn a_record_is_an_event_as_it_was_written() {
        let mut f = fixture();
        f.log.begin_tail(true);
        let printed = [framed(b"[ERROR] E: x\nTraceback"), b"next\n".to_vec()].concat();
        f.log.read_from(&printed[..]).await;
        assert_eq!(f.texts(), ["[ERROR] E: x\nTraceback", "next\n"]);
        assert_eq!(f.log.take_tail(), b"[ERROR] E: x\nTraceback\nnext\n");
    }

    /// Completes an invocation without output.
    fn end(log: &SandboxLog, id: &str) {
        log.begin_end_lines();
        log.write_platform_line(LinePosition::AtEnd, &format!("END {id}\n"));
        log.write_platform_line(LinePosition::AtEnd, &format!("REPORT {id}\n"));
        log.finish_end_lines();
    }

    #[tokio::test]
    async fn a_drain_ends_during_endless_output_and_the_log_says_so() {
        let mut f = fixture_of(LoggingConfig::default(), 1 << 20);
        tokio::select! {
            () = f.log.read_from(EndlessOutput) => unreachable!("the flood has no end"),
            () = async { for _ in 0..4 { f.log.drain().await } } => {}
        }
        assert!(f.store.stats().dropped > 0);
        let texts = f.texts();
        assert!(texts.iter().any(|text| {
            text.ends_with("were dropped here: more was printed than could be written\n")
        }));
        assert!(
            texts
                .iter()
                .all(|text| text.len() <= lines::LINE_MAX_BYTES && !text.is_empty())
        );
    }

    #[tokio::test]
    async fn output_from_before_a_drain_is_in_the_log_after_it() {
        let f = fixture();
        let (mut function, output) = tokio::io::duplex(READ_BYTES);
        let printed = async {
            function.write_all(b"before").await.unwrap();
            f.log.drain().await;
            f.log.take_tail()
        };
        tokio::select! {
            () = f.log.read_from(output) => unreachable!("the output is open"),
            tail = printed => assert_eq!(tail, b"before"),
        }
    }

    #[tokio::test]
    async fn the_last_lines_of_an_invocation_come_after_what_it_printed() {
        let mut f = fixture();
        let (mut function, output) = tokio::io::duplex(READ_BYTES);
        let log = &f.log;
        let invoked = async {
            // After this drain, the output reader is known to be running.
            log.drain().await;
            log.write_platform_line(LinePosition::Now, "START 1\n");
            function.write_all(b"one\ntw").await.unwrap();
            log.begin_end_lines();
            // Invocation 2 starts before the last lines of invocation 1 are written.
            log.write_platform_line(LinePosition::Now, "START 2\n");
            log.write_platform_line(LinePosition::AtEnd, "END 1\n");
            log.finish_end_lines();
            f.clock.advance_ms(5);
            log.settle().await;
            function.write_all(b"three\n").await.unwrap();
            end(log, "2");
            log.settle().await;
        };
        tokio::select! {
            () = log.read_from(output) => unreachable!("the output is open"),
            () = invoked => {}
        }
        let at = |ms, text: &str| (ms, text.to_owned());
        assert_eq!(
            f.stored_events(),
            [
                at(0, "START 1\n"),
                at(5, "one\n"),
                at(5, "tw"),
                at(5, "END 1\n"),
                at(5, "START 2\n"),
                at(5, "three\n"),
                at(5, "END 2\n"),
                at(5, "REPORT 2\n")
            ]
        );
    }

    #[tokio::test]
    async fn a_quiet_invocation_is_given_at_once_when_it_is_over() {
        let mut f = fixture();
        let (_function, output) = tokio::io::duplex(READ_BYTES);
        let log = &f.log;
        let invoked = async {
            log.drain().await;
            log.write_platform_line(LinePosition::Now, "START 1\n");
            log.drain().await;
            log.write_platform_line(LinePosition::Now, "START 2\n");
            assert!(log.sink.pending_events() > 0, "nobody has been bothered");
            end(log, "1");
            log.settle().await;
            assert_eq!(log.sink.pending_events(), 0);
        };
        tokio::select! {
            () = log.read_from(output) => unreachable!("the output is open"),
            () = invoked => {}
        }
        assert_eq!(f.texts().len(), 4);
    }

    #[tokio::test]
    async fn lines_can_be_followed_and_an_unfinished_line_comes_last() {
        let mut f = fixture();
        let (mut function, output) = tokio::io::duplex(READ_BYTES);
        let log = Arc::new(std::mem::replace(&mut f.log, fixture().log));
        let reader = Arc::clone(&log);
        let reading = tokio::spawn(async move { reader.read_from(output).await });
        function.write_all(b"one\n").await.unwrap();
        // The reader sends its data to the store once there is nothing more to read.
        while log.sink.pending_events() > 0 || f.store.stats().queued_bytes == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(f.texts(), ["one\n"]);
        function.write_all(b"last words").await.unwrap();
        drop(function);
        reading.await.unwrap();
        assert_eq!(f.texts(), ["one\n", "last words"]);
        // The output reader has exited, so the last lines of an invocation are stored without
        // waiting for it.
        end(&log, "1");
        assert_eq!(f.texts()[2..], ["END 1\n", "REPORT 1\n"]);
    }

    #[tokio::test]
    async fn extensions_print_lines_too() {
        let mut f = fixture();
        f.log.read_extensions(&b"a\nb"[..]).await;
        assert_eq!(f.texts(), ["a\n", "b"]);
    }

    /// CloudWatch Logs stores no event for a blank line.
    #[tokio::test]
    async fn blank_lines_are_no_events() {
        let mut f = fixture();
        f.log.read_from(&b"\na\n\n\n b\n \n\n"[..]).await;
        f.log.read_extensions(&b"\nc\n"[..]).await;
        assert_eq!(f.texts(), ["a\n", " b\n", " \n", "c\n"]);
    }

    #[test]
    fn a_clock_that_goes_back_changes_no_order() {
        let mut f = fixture();
        f.log.write_platform_line(LinePosition::Now, "a\n");
        f.clock.set_unix_ms(NOW_MS - 60_000);
        f.log.write_platform_line(LinePosition::Now, "b\n");
        f.log.flush();
        assert_eq!(
            f.stored_events(),
            [(0, "a\n".to_owned()), (0, "b\n".to_owned())]
        );
    }

    /// The host boots with a clock that is hours ahead, and its sandboxes keep running after the
    /// clock is corrected.
    #[test]
    fn a_stream_does_not_wait_for_a_clock_that_was_far_ahead() {
        const AHEAD_MS: u64 = 7_200_000;
        let mut f = fixture();
        f.clock.set_unix_ms(NOW_MS + AHEAD_MS);
        f.log.write_platform_line(LinePosition::Now, "ahead\n");
        f.clock.set_unix_ms(NOW_MS);
        f.log.write_platform_line(LinePosition::Now, "right\n");
        f.clock.advance_ms(5);
        f.log.write_platform_line(LinePosition::Now, "later\n");
        f.log.flush();
        let at = |ms, text: &str| (ms, text.to_owned());
        assert_eq!(
            f.stored_events(),
            [at(0, "right\n"), at(5, "later\n"), at(AHEAD_MS, "ahead\n")]
        );
    }

    #[test]
    fn in_json_the_platform_has_records_of_the_level_that_was_chosen() {
        let output = |format, system_level| {
            let mut f = fixture_of(
                LoggingConfig {
                    format,
                    system_level,
                    ..LoggingConfig::default()
                },
                16 << 20,
            );
            f.log.write_start("r", "$LATEST", "Root=1");
            let done = Record::RuntimeDone {
                request_id: "r",
                status: &crate::rules::report::EndStatus::Success,
                duration_us: 1_000,
                produced_bytes: 2,
                spans: Vec::new(),
                trace_id: "",
            };
            f.log
                .write_platform(LinePosition::AtEnd, &done, || "END\n".to_owned());
            f.log.finish_end_lines();
            let tail = String::from_utf8(f.log.take_tail()).unwrap();
            let texts = f.texts();
            assert_eq!(tail, texts.concat());
            texts
        };
        assert_eq!(
            output(LogFormat::Text, SystemLevel::Warn),
            ["START RequestId: r Version: $LATEST\n", "END\n"]
        );
        let start = "{\"record\":{\"requestId\":\"r\",\"tracing\":{\"type\":\"X-Amzn-Trace-Id\",\"value\":\"Root=1\"},\
                     \"version\":\"$LATEST\"},\"time\":\"2023-11-14T22:13:20.000Z\",\"type\":\"platform.start\"}\n";
        let json = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
        let info = output(LogFormat::Json, SystemLevel::Info);
        assert_eq!(info.len(), 1);
        assert_eq!(json(&info[0]), json(start));
        assert!(info[0].ends_with("}\n"));
        assert!(output(LogFormat::Json, SystemLevel::Warn).is_empty());
        let debug = output(LogFormat::Json, SystemLevel::Debug);
        assert_eq!(json(&debug[1])["type"], "platform.runtimeDone");
    }

    #[test]
    fn a_tail_is_kept_only_where_it_is_wanted() {
        let f = fixture();
        for (is_wanted, tail) in [(true, "a\n"), (false, ""), (true, "a\n")] {
            f.log.begin_tail(is_wanted);
            f.log.write_platform_line(LinePosition::Now, "a\n");
            assert_eq!(f.log.take_tail(), tail.as_bytes());
        }
    }

    #[test]
    fn without_a_store_nothing_is_held() {
        let sink = LogSink::new(
            None,
            Arc::new(ManualClock::new(NOW_MS)),
            destination(),
            None,
        );
        let version = Arc::new(VersionLog::new("f".to_owned()));
        let log = SandboxLog::new(version, sink, LoggingConfig::default(), None);
        log.write_start("r", "1", "");
        log.push_output(EventCategory::Function, b"x\n");
        end(&log, "r");
        assert_eq!(log.sink.pending_events(), 0);
        assert!(log.take_tail().starts_with(b"START RequestId: r"));
    }

    #[tokio::test]
    async fn a_log_with_a_level_leaves_out_what_is_below() {
        let logging = LoggingConfig {
            format: LogFormat::Json,
            application_level: Some(ApplicationLevel::Warn),
            ..LoggingConfig::default()
        };
        let mut f = fixture_of(logging, 16 << 20);
        let printed = b"plain\n{\"level\":\"ERROR\"}\n{\"level\":\"debug\"}\n{\"level\":\"warn\"}";
        f.log.read_from(&printed[..]).await;
        f.log.read_extensions(&b"of an extension\n"[..]).await;
        let wanted = [
            "{\"level\":\"ERROR\"}\n",
            "{\"level\":\"warn\"}",
            "of an extension\n",
        ];
        assert_eq!(f.texts(), wanted);
    }

    /// The fragments of a split JSON line are not valid JSON, so the level filter cannot tell that
    /// they belong to an error. It must keep them anyway.
    #[tokio::test]
    async fn a_log_with_a_level_has_errors_that_are_too_long_for_a_line() {
        let logging = LoggingConfig {
            format: LogFormat::Json,
            application_level: Some(ApplicationLevel::Error),
            ..LoggingConfig::default()
        };
        let mut f = fixture_of(logging, 16 << 20);
        let text = "x".repeat(lines::LINE_MAX_BYTES);
        let long = format!("{{\"level\":\"ERROR\",\"message\":\"{text}\"}}\n");
        let short = b"{\"level\":\"info\"}\n";
        let printed = [long.as_bytes(), short, &framed(long.as_bytes()), short].concat();
        f.log.read_from(&printed[..]).await;
        let texts = f.texts();
        assert_eq!(texts.len(), 4);
        assert!(texts[..2].concat() == long);
        assert!(texts[2..].concat() == long);
    }
}
