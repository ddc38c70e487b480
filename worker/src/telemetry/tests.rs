//! Tests of the events that subscribers get.

use std::time::Duration;

use bytes::Bytes;
use hearth_node::clock::SystemClock;

use super::*;
use crate::invoke::outbox::Outbox;
use crate::pool::invocation::Responder;
use crate::rules::telemetry::subscription::{SubscriptionApi, parse};
use crate::test_support::version;

pub(crate) fn subscription(types: &str) -> Subscription {
    let request = format!(
        r#"{{"schemaVersion":"2022-12-13","types":{types},"destination":{{"protocol":"TCP","port":1}}}}"#
    );
    parse(SubscriptionApi::Telemetry, request.as_bytes()).unwrap()
}

pub(crate) fn taken(hub: &TelemetryHub) -> Vec<serde_json::Value> {
    hub.flush();
    let subscriber = Arc::clone(hub.inner().subscribers.first().unwrap());
    let batch = subscriber.batcher().take(0).unwrap_or_default();
    batch
        .iter()
        .map(|event| serde_json::from_slice(event).unwrap())
        .collect()
}

#[test]
fn one_who_subscribes_in_time_gets_what_was_before_it() {
    let hub = TelemetryHub::new(SystemClock::shared(), None);
    let facts = init_info(false, InitPhase::Init);
    hub.init_runtime_done(&facts, &EndStatus::Success);
    hub.emit_output(EventCategory::Function, b"to nobody\n");
    assert!(hub.subscribe("e", subscription(r#"["platform"]"#)));
    let kinds: Vec<_> = taken(&hub)
        .iter()
        .map(|event| event["type"].clone())
        .collect();
    assert_eq!(
        kinds,
        ["platform.initRuntimeDone", "platform.telemetrySubscription"]
    );
    hub.init_done(&facts, &[], &EndStatus::Success, 1);
    assert!(!hub.subscribe("late", subscription(r#"["platform"]"#)));
}

/// The clients of the Logs API may accept no other events. Those in Rust lose a batch if it has an
/// unknown event.
#[test]
fn a_subscriber_of_the_logs_api_gets_only_the_events_it_has() {
    let hub = TelemetryHub::new(SystemClock::shared(), None);
    let facts = init_info(false, InitPhase::Init);
    hub.init_runtime_done(&facts, &EndStatus::Success);
    hub.subscribe(
        "e",
        Subscription {
            api: SubscriptionApi::Logs,
            ..subscription(r#"["platform","function"]"#)
        },
    );
    hub.init_done(&facts, &[], &EndStatus::Success, 1);
    hub.started("r1", "1", "");
    hub.emit_output(EventCategory::Function, b"hello\n");
    let kinds: Vec<_> = taken(&hub)
        .iter()
        .map(|event| event["type"].clone())
        .collect();
    assert_eq!(kinds, ["platform.start", "function"]);
}

#[test]
fn a_line_is_an_event_however_it_comes() {
    let hub = TelemetryHub::new(SystemClock::shared(), None);
    hub.subscribe("e", subscription(r#"["function","extension"]"#));
    hub.emit_output(EventCategory::Function, b"one\ntw");
    hub.emit_output(EventCategory::Extension, b"other\n");
    hub.emit_output(EventCategory::Function, b"o\n\n");
    hub.emit_output(EventCategory::Function, &vec![b'x'; LINE_MAX_BYTES + 1]);
    let lines: Vec<_> = taken(&hub)
        .iter()
        .map(|event| {
            (
                event["type"].clone(),
                event["record"].as_str().unwrap().len(),
            )
        })
        .collect();
    let (function, extension) = (
        EventCategory::Function.as_str(),
        EventCategory::Extension.as_str(),
    );
    let expected = [
        (function, 3),
        (extension, 5),
        (function, 3),
        (function, LINE_MAX_BYTES),
    ];
    assert_eq!(lines, expected.map(|(kind, length)| (kind.into(), length)));
}

#[test]
fn a_line_too_long_for_an_event_continues_in_the_next() {
    let hub = TelemetryHub::new(SystemClock::shared(), None);
    hub.subscribe("e", subscription(r#"["function"]"#));
    hub.emit_output(EventCategory::Function, b"begun");
    hub.emit_output(EventCategory::Function, &vec![b'x'; LINE_MAX_BYTES]);
    hub.emit_output(EventCategory::Function, b"\n");
    // Each event is a batch.
    let lengths = [taken(&hub), taken(&hub)].map(|events| {
        let record = events[0]["record"].as_str();
        record.unwrap().len()
    });
    assert_eq!(lengths, [LINE_MAX_BYTES, 5]);
}

fn invocation() -> Invocation {
    let (key, _) = version("f", 1);
    let outbox = Arc::new(Outbox::default());
    let received = outbox.received(&key);
    Invocation {
        span: tracing::Span::none(),
        request_id: "r1".to_owned(),
        version: key,
        invoked_arn: String::new(),
        trace_id: String::new(),
        client_context: String::new(),
        payload: Bytes::new(),
        log_tail: false,
        permit: None,
        reply: Responder {
            outbox,
            id: 1,
            received,
            window: None,
        },
    }
}

#[test]
fn an_unfinished_line_is_an_event_when_its_invocation_ends() {
    let hub = TelemetryHub::new(SystemClock::shared(), None);
    hub.subscribe("e", subscription(r#"["function"]"#));
    for text in [b"first", b"other"] {
        hub.emit_output(EventCategory::Function, text);
        hub.runtime_failed(&invocation(), &EndStatus::Timeout, 1);
    }
    let records: Vec<_> = taken(&hub)
        .iter()
        .map(|event| event["record"].clone())
        .collect();
    assert_eq!(records, ["first", "other"]);
}

#[tokio::test]
async fn a_repeated_subscription_gets_each_event_once() {
    let hub = TelemetryHub::new(SystemClock::shared(), None);
    let mut deliveries = JoinSet::new();
    for _ in 0..2 {
        assert!(hub.subscribe("e", subscription(r#"["function"]"#)));
        hub.deliver_to_new(&mut deliveries, &WeakSandbox::new());
        assert_eq!(deliveries.len(), 1, "one delivers");
    }
    assert!(hub.subscribe("e", subscription(r#"["platform"]"#)));
    let ended = tokio::time::timeout(Duration::from_secs(20), deliveries.join_next());
    assert!(ended.await.expect("the replaced one ends").is_some());
    hub.deliver_to_new(&mut deliveries, &WeakSandbox::new());
    assert_eq!((deliveries.len(), hub.inner().subscribers.len()), (1, 1));
}
