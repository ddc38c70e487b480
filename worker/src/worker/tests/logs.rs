//! Tests of the functions' logs that a worker stores, and of its responses to gateways about them.

use hearth_logstore::page::EventPosition;
use hearth_node::config::HumanSize;
use hearth_proto::internal::v1 as pb;
use pb::function_logs_client::FunctionLogsClient;
use pb::gateway_frame::Frame as ToWorker;
use tokio::io::AsyncWriteExt as _;
use tonic::Code;
use tonic::transport::Channel;

use super::fixture::{FLOOD_LINES, Fixture, script};
use super::*;
use crate::sandbox::driver::ExitStatus;
use crate::sandbox::fake::{FakeDriver, FakeSandbox};
use crate::test_support::ACCOUNT;

const GROUP: &str = "/aws/lambda/f";

/// The start of the first line of each sandbox.
const INIT_START: &[u8] = b"INIT_START Runtime Version: fake\tRuntime Version ARN: arn:aws:lambda:";

async fn client(f: &Fixture) -> FunctionLogsClient<Channel> {
    let addr = format!("http://{}", f.worker.addr);
    FunctionLogsClient::connect(addr).await.unwrap()
}

/// Returns a worker with a sandbox of a function with this logging configuration.
async fn logging(config: &str) -> Fixture {
    let config = config.to_owned();
    let driver = Arc::new(FakeDriver::new(script));
    let mut f = Fixture::with(driver, "app.handler", 1, 1_000, |_, version| {
        let kept = &mut version.config.other_fields;
        kept.insert("LoggingConfig".to_owned(), config);
    })
    .await;
    f.start(1).await;
    f.idle(1).await;
    f
}

/// Waits until all log events are written to the store. Tests cannot rely on a read for this,
/// because it waits for a second at most and a busy host may need longer.
async fn wait_until_written(f: &Fixture) {
    if let Some(store) = f.worker.engine.logs.store() {
        for _ in 0..20 {
            store.flushed().await;
        }
    }
}

/// Runs an invocation and waits until its lines are written.
async fn call(f: &mut Fixture, id: u64, event: &[u8]) {
    call_only(f, id, event).await;
    wait_until_written(f).await;
}

/// Sends an invocation that does not request the log tail, and does not wait for its log lines.
async fn call_only(f: &mut Fixture, id: u64, event: &[u8]) {
    f.send(ToWorker::Invoke(pb::Invoke {
        id,
        version: Some((&f.key).into()),
        request_id: format!("r{id}"),
        payload: bytes::Bytes::copy_from_slice(event),
        last: true,
        ..pb::Invoke::default()
    }))
    .await;
    f.next_response().await.unwrap();
}

fn all(group: &str) -> pb::ReadLogEventsRequest {
    pb::ReadLogEventsRequest {
        account: ACCOUNT.to_owned(),
        group: group.to_owned(),
        ..pb::ReadLogEventsRequest::default()
    }
}

async fn read(f: &Fixture, request: pb::ReadLogEventsRequest) -> Vec<pb::LogEvent> {
    let mut parts = client(f).await.read(request).await.unwrap().into_inner();
    let mut events = Vec::new();
    while let Some(part) = parts.message().await.unwrap() {
        assert!(!part.incomplete);
        events.extend(part.events);
    }
    events
}

fn texts(events: &[pb::LogEvent]) -> Vec<String> {
    let text = |event: &pb::LogEvent| String::from_utf8(event.message.to_vec()).unwrap();
    events.iter().map(text).collect()
}

async fn groups(f: &Fixture, name: &str) -> Vec<pb::LogGroupSummary> {
    let request = pb::ListLogGroupsRequest {
        account: ACCOUNT.to_owned(),
        name: name.to_owned(),
        deleted: Vec::new(),
    };
    let response = client(f).await.list_groups(request).await.unwrap();
    let mut parts = response.into_inner();
    let mut found = Vec::new();
    while let Some(part) = parts.message().await.unwrap() {
        assert!(part.now_ms > 0, "it says its clock");
        found.extend(part.groups);
    }
    found
}

async fn streams(f: &Fixture, prefix: &str) -> Vec<pb::LogStreamSummary> {
    let request = pb::ListLogStreamsRequest {
        account: ACCOUNT.to_owned(),
        group: GROUP.to_owned(),
        prefix: prefix.to_owned(),
        deleted_ms: 0,
    };
    let response = client(f).await.list_streams(request).await.unwrap();
    let mut parts = response.into_inner();
    let mut found = Vec::new();
    while let Some(part) = parts.message().await.unwrap() {
        found.extend(part.streams);
    }
    found
}

#[tokio::test]
async fn an_invocation_is_in_one_stream_in_order_as_soon_as_it_is_answered() {
    let mut f = logging("{}").await;
    let mut late = 0;
    for id in 1..=20 {
        call_only(&mut f, id, b"print").await;
        let mut events = read(&f, all(GROUP)).await;
        // Each invocation writes four lines, and one line from the init phase precedes them all.
        let first = usize::try_from(id - 1).unwrap() * 4 + 1;
        if events.len() < first + 4 {
            // A read can miss lines if the log writer gets no CPU for as long as the reader waits.
            // Count such cases and read again.
            late += 1;
            wait_until_written(&f).await;
            events = read(&f, all(GROUP)).await;
        }
        let texts = texts(&events);
        assert_eq!(texts.len(), first + 4);
        assert_eq!(
            texts[first..first + 3],
            [
                format!("START RequestId: r{id} Version: $LATEST\n"),
                "hello from inside\n".to_owned(),
                format!("END RequestId: r{id}\n")
            ]
        );
        assert!(texts[first + 3].starts_with(&format!("REPORT RequestId: r{id}\tDuration: ")));
    }
    assert!(late < 5, "readers do not wait: {late}");
    let events = read(&f, all(GROUP)).await;
    assert!(events[0].message.starts_with(INIT_START));
    assert!(events.iter().all(|event| event.stream == events[0].stream));
    assert!(events[0].stream.contains("/[$LATEST]"));
    assert!(events.is_sorted_by(|a, b| a.position < b.position));
    let found = streams(&f, "").await;
    assert_eq!(
        (found.len(), found[0].name.as_str()),
        (1, &*events[0].stream)
    );
    assert_eq!(streams(&f, "2").await.len(), 1);
    assert!(streams(&f, "x").await.is_empty());
    assert_eq!(groups(&f, "").await[0].name, GROUP);
    assert_eq!(groups(&f, GROUP).await.len(), 1);
    assert!(groups(&f, "other").await.is_empty());
    // A reader gets exactly the events that it requests.
    let position = events[4].position.clone();
    let some = pb::ReadLogEventsRequest {
        from: position.clone(),
        max_events: 2,
        ..all(GROUP)
    };
    assert_eq!(read(&f, some).await, events[4..6]);
    let before = pb::ReadLogEventsRequest {
        to: position,
        descending: true,
        ..all(GROUP)
    };
    let mut before = read(&f, before).await;
    before.reverse();
    assert_eq!(before, events[..4]);
    let later = pb::ReadLogEventsRequest {
        ingested_from_ms: events[80].ingested_ms + 1,
        ..all(GROUP)
    };
    assert!(read(&f, later).await.is_empty());
    f.worker.shutdown().await;
}

#[tokio::test]
async fn a_flood_does_not_keep_its_response_and_has_its_end_last() {
    let mut f = logging("{}").await;
    call(&mut f, 1, b"flood").await;
    // Poll for the REPORT line, because a read waits for a second at most, and a slow host has not
    // written everything by then.
    let written = async {
        loop {
            let texts = texts(&read(&f, all(GROUP)).await);
            if texts.last().is_some_and(|last| last.starts_with("REPORT")) {
                return texts;
            }
        }
    };
    let written = tokio::time::timeout(Duration::from_secs(60), written).await;
    let texts = written.expect("the last line comes");
    let lines = texts.iter().filter(|text| *text == "flood\n").count();
    let is_reported = texts.iter().any(|text| text.contains("dropped here"));
    assert!(lines == FLOOD_LINES || is_reported, "{lines}");
    assert!(texts[1].starts_with("START"));
    let last = &texts[texts.len() - 2..];
    assert!(last[0].starts_with("END") && last[1].starts_with("REPORT"));
    f.worker.shutdown().await;
}

#[tokio::test]
async fn json_records_are_in_the_tail_and_in_the_configured_group() {
    let mut f = logging(r#"{"LogFormat":"JSON","SystemLogLevel":"DEBUG","LogGroup":"all"}"#).await;
    let (response, _) = f.call(1, b"print").await;
    wait_until_written(&f).await;
    let events = read(&f, all("all")).await;
    assert!(events[0].stream.contains("/f[$LATEST]"));
    let kinds: Vec<String> = texts(&events)
        .iter()
        .map(
            |text| match serde_json::from_str::<serde_json::Value>(text) {
                Ok(record) => record["type"].as_str().unwrap().to_owned(),
                Err(_) => text.clone(),
            },
        )
        .collect();
    assert_eq!(
        kinds,
        [
            "platform.initStart",
            "platform.initRuntimeDone",
            "platform.initReport",
            "platform.start",
            "hello from inside\n",
            "platform.runtimeDone",
            "platform.report"
        ]
    );
    assert_eq!(response.log_tail, texts(&events).concat());
    f.worker.shutdown().await;
}

#[tokio::test]
async fn a_tail_begins_at_once_and_hears_what_comes() {
    let mut f = logging("{}").await;
    let request = pb::TailLogEventsRequest {
        account: ACCOUNT.to_owned(),
        groups: vec![GROUP.to_owned()],
        streams: None,
    };
    let response = client(&f).await.tail(request).await.unwrap();
    let mut parts = response.into_inner();
    let first = parts.message().await.unwrap().unwrap();
    assert_eq!(first, pb::LogTailPart::default());
    call(&mut f, 1, b"print").await;
    // Ignore the sandbox's INIT_START line, which may have been written before the tail began.
    let is_later = |event: &pb::LogEvent| !event.message.starts_with(INIT_START);
    let mut received = Vec::new();
    while received.len() < 4 {
        let part = parts.message().await.unwrap().unwrap();
        assert!(!part.missed && part.events.iter().all(|event| event.group == GROUP));
        let events = part.events.into_iter().filter_map(|event| event.event);
        received.extend(events.filter(is_later));
    }
    let mut written = read(&f, all(GROUP)).await;
    written.retain(is_later);
    assert_eq!(received, written);
    f.worker.shutdown().await;
    assert_eq!(parts.message().await.unwrap(), None);
}

#[tokio::test]
async fn a_function_logs_again_after_its_group_was_deleted() {
    let mut f = logging("{}").await;
    call(&mut f, 1, b"print").await;
    let events = read(&f, all(GROUP)).await;
    let request = pb::DeleteLogGroupRequest {
        account: ACCOUNT.to_owned(),
        name: GROUP.to_owned(),
        deleted_ms: events[4].ingested_ms + 1,
    };
    client(&f).await.delete_group(request).await.unwrap();
    assert!(read(&f, all(GROUP)).await.is_empty());
    assert!(groups(&f, "").await.is_empty());
    // Repeat until events appear, because only events from a later millisecond than the deletion
    // are kept.
    while read(&f, all(GROUP)).await.is_empty() {
        call(&mut f, 2, b"print").await;
    }
    let texts = texts(&read(&f, all(GROUP)).await);
    assert!(texts.iter().all(|text| !text.contains("r1")));
    f.worker.shutdown().await;
}

#[tokio::test]
async fn everything_is_on_disk_when_the_worker_has_stopped() {
    let mut f = logging("{}").await;
    call(&mut f, 1, b"print").await;
    let dir = f.dir;
    f.worker.shutdown().await;
    let NodeEnv { clock, random, .. } = NodeEnv::system();
    let path = dir.path().join("data/logs");
    let options = crate::options::LogsOptions::default().store(1);
    let (store, _writer) = hearth_logstore::LogStore::open(&path, options, clock, random).unwrap();
    let streams = store.streams(&ACCOUNT.parse().unwrap(), &GROUP.parse().unwrap());
    assert_eq!((streams.len(), streams[0].events), (1, 5));
}

#[tokio::test]
async fn malformed_fields_are_named() {
    let f = logging("{}").await;
    let mut client = client(&f).await;
    let named = |streams| pb::ReadLogEventsRequest {
        streams: Some(streams),
        ..all(GROUP)
    };
    let requests = [
        ("account", {
            let mut request = all(GROUP);
            request.account = "x".to_owned();
            request
        }),
        ("group", all("no group")),
        ("from", {
            let mut request = all(GROUP);
            request.from = vec![1].into();
            request
        }),
        ("streams.names", {
            let names = vec!["a:b".to_owned()];
            let prefixes = Vec::new();
            named(pb::LogStreams { names, prefixes })
        }),
        ("streams", {
            let names = vec!["a".to_owned()];
            let prefixes = names.clone();
            named(pb::LogStreams { names, prefixes })
        }),
    ];
    for (field, request) in requests {
        let status = client.read(request).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(
            status.message().starts_with(&format!("{field}: ")),
            "{status}"
        );
    }
    let status = client
        .tail(pb::TailLogEventsRequest {
            account: ACCOUNT.to_owned(),
            ..pb::TailLogEventsRequest::default()
        })
        .await
        .unwrap_err();
    assert!(status.message().starts_with("groups: "), "{status}");
    f.worker.shutdown().await;
}

#[tokio::test]
async fn where_nothing_is_kept_there_is_nothing() {
    let driver = Arc::new(FakeDriver::new(script));
    let mut f = Fixture::with(driver, "app.handler", 1, 1_000, |options, _| {
        options.logs.enabled = false;
        options.logs.max_size = HumanSize(0);
    })
    .await;
    f.start(1).await;
    f.idle(1).await;
    call(&mut f, 1, b"print").await;
    assert!(read(&f, all(GROUP)).await.is_empty());
    assert!(groups(&f, "").await.is_empty());
    let request = pb::TailLogEventsRequest {
        account: ACCOUNT.to_owned(),
        groups: vec![GROUP.to_owned()],
        streams: None,
    };
    let response = client(&f).await.tail(request).await.unwrap();
    let first = response.into_inner().message().await.unwrap();
    assert_eq!(first, Some(pb::LogTailPart::default()));
    assert!(!f.dir.path().join("data/logs").exists());
    f.worker.shutdown().await;
}

#[tokio::test]
async fn a_reader_that_goes_gives_its_turn_back() {
    let mut f = logging("{}").await;
    call(&mut f, 1, b"flood").await;
    let mut client = client(&f).await;
    // Open and abandon more readers than the concurrency limit allows, one after the other.
    for _ in 0..70 {
        let mut parts = client.read(all(GROUP)).await.unwrap().into_inner();
        assert!(parts.message().await.unwrap().is_some());
    }
    let last = pb::ReadLogEventsRequest {
        from: EventPosition::FIRST.to_bytes().to_vec().into(),
        max_events: 1,
        ..all(GROUP)
    };
    assert_eq!(read(&f, last).await.len(), 1);
    f.worker.shutdown().await;
}

/// A sandbox's exit is reported immediately, while the last output of its processes is still in the
/// pipes. That output must not be lost.
#[tokio::test]
async fn the_last_words_of_a_function_and_its_extensions_are_kept() {
    const SANDBOXES: u32 = 30;
    let (ended, mut ends) = tokio::sync::mpsc::channel(SANDBOXES as usize);
    let driver = FakeDriver::new(move |mut inside: FakeSandbox| {
        let ended = ended.clone();
        async move {
            inside.output.write_all(b"function\n").await.unwrap();
            let extension = &mut inside.extension_output;
            extension.write_all(b"extension\n").await.unwrap();
            ended.send(()).await.unwrap();
            ExitStatus::Exited(0)
        }
    });
    let f = Fixture::with(Arc::new(driver), "app.handler", 1, 10_000, |_, version| {
        version.config.layer_contents = vec![version.code.clone()];
    })
    .await;
    f.start(SANDBOXES).await;
    for _ in 0..SANDBOXES {
        ends.recv().await.unwrap();
    }
    f.worker.engine.stop().await;
    wait_until_written(&f).await;
    let texts = texts(&read(&f, all(GROUP)).await);
    let count = |line: &str| texts.iter().filter(|text| *text == line).count();
    let counts = [count("function\n"), count("extension\n")];
    assert_eq!(counts, [SANDBOXES as usize; 2]);
}
