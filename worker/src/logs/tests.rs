//! Tests of the contents of a sandbox's log, for each receiver, and of their order.

use hearth_core::logs::page::EventPosition;
use hearth_core::logs::{ApplicationLevel, LogFormat, StreamSelection, SystemLevel};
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

fn place() -> LogDestination {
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
    let sink = LogSink::new(Some(store.clone()), clock.clone(), place(), level);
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
        let LogDestination { account, group, .. } = place();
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

/// A traceback has no line feed at its end. The tail of an invocation is line-based text.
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
    assert!(
        texts
            .iter()
            .any(|text| text
                .ends_with("were dropped here: more was printed than could be written\n"))
    );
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
        // The reader has started.
        log.drain().await;
        log.write_platform_line(LinePosition::Now, "START 1\n");
        function.write_all(b"one\ntw").await.unwrap();
        log.begin_end_lines();
        // The next invocation starts before the last lines of this one.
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
    // No task reads the output any more, so no line waits for that.
    end(&log, "1");
    assert_eq!(f.texts()[2..], ["END 1\n", "REPORT 1\n"]);
}

#[tokio::test]
async fn extensions_print_lines_too() {
    let mut f = fixture();
    f.log.read_extensions(&b"a\nb"[..]).await;
    assert_eq!(f.texts(), ["a\n", "b"]);
}

/// AWS has no event for blank lines.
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

/// The machine starts with a clock that is hours ahead, and its sandboxes live on after the
/// correction.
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
    let said = |format, system_level| {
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
        said(LogFormat::Text, SystemLevel::Warn),
        ["START RequestId: r Version: $LATEST\n", "END\n"]
    );
    let start = "{\"record\":{\"requestId\":\"r\",\"tracing\":{\"type\":\"X-Amzn-Trace-Id\",\"value\":\"Root=1\"},\
                 \"version\":\"$LATEST\"},\"time\":\"2023-11-14T22:13:20.000Z\",\"type\":\"platform.start\"}\n";
    let json = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    let info = said(LogFormat::Json, SystemLevel::Info);
    assert_eq!(info.len(), 1);
    assert_eq!(json(&info[0]), json(start));
    assert!(info[0].ends_with("}\n"));
    assert!(said(LogFormat::Json, SystemLevel::Warn).is_empty());
    let debug = said(LogFormat::Json, SystemLevel::Debug);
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
    let sink = LogSink::new(None, Arc::new(ManualClock::new(NOW_MS)), place(), None);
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

/// No fragment of a split line is valid JSON, so no fragment shows that the line is an error.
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
