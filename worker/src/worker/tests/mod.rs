//! Tests of invocations on a worker, over a real link.

mod cluster;
mod fixture;
mod logs;
mod tenants;

use std::collections::BTreeMap;

use fixture::{Fixture, SHORT_INIT, script};
pub(crate) use fixture::{OffsetClock, lone_worker, lone_worker_at, run_function, run_streamed};
use hearth_node::config::HumanDuration;
use hearth_proto::internal::v1 as pb;
use pb::gateway_frame::Frame as ToWorker;
use pb::worker_frame::Frame as FromWorker;
use tokio::sync::Notify;

use super::*;
use crate::sandbox::driver::ExitStatus;
use crate::sandbox::fake::{FakeDriver, FakeSandbox};
use crate::test_support::{Client, function, silent_archive, silent_image};

#[tokio::test]
async fn cold_then_warm_with_log_tail_and_lines_as_on_aws() {
    let mut f = Fixture::new("app.handler", 1, 1_000).await;
    f.invoke(1, b"{}").await;
    assert_eq!(
        f.next_response().await.unwrap_err(),
        pb::invoke_rejection::Reason::NoSandbox
    );
    f.start(1).await;
    f.idle(1).await;
    let (response, payload) = f.call(2, b"print").await;
    assert_eq!(
        (
            payload.as_str(),
            response.function_error.as_str(),
            response.idle
        ),
        ("null", "", 1)
    );
    let log = String::from_utf8(response.log_tail.to_vec()).unwrap();
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(
        lines[..3],
        [
            "START RequestId: r2 Version: $LATEST",
            "hello from inside",
            "END RequestId: r2"
        ]
    );
    assert!(
        lines[3].starts_with("REPORT RequestId: r2\tDuration: ")
            && lines[3].contains("Init Duration"),
        "{log}"
    );
    let (response, payload) = f.call(3, br#"{"a":1}"#).await;
    assert_eq!(payload, r#"{"a":1}"#);
    assert!(!String::from_utf8_lossy(&response.log_tail).contains("Init Duration"));
    f.worker.shutdown().await;
}

#[tokio::test]
async fn small_responses_overtake_large_ones() {
    let mut f = Fixture::new("app.handler", 2, 1_000).await;
    f.start(2).await;
    f.idle(2).await;
    let large = vec![b'7'; 6_000_000];
    f.invoke(1, &large).await;
    f.invoke(2, b"small").await;
    let mut responses = BTreeMap::new();
    for _ in 0..2 {
        let (response, payload) = f.next_response().await.unwrap();
        responses.insert(response.id, payload);
    }
    assert_eq!(responses[&2], b"small");
    assert!(responses[&1] == large);
    f.worker.shutdown().await;
}

#[tokio::test]
async fn errors_of_the_function_are_its_response_and_the_sandbox_stays() {
    let mut f = Fixture::new("app.handler", 1, 1_000).await;
    f.start(1).await;
    f.idle(1).await;
    let (response, payload) = f.call(1, b"error").await;
    assert_eq!(
        (payload.as_str(), response.function_error.as_str()),
        (r#"{"errorMessage":"boom"}"#, "Unhandled")
    );
    let (response, payload) = f.call(2, b"huge").await;
    assert_eq!(response.function_error, "Unhandled");
    assert!(
        payload.contains("Function.ResponseSizeTooLarge"),
        "{payload}"
    );
    let (_, payload) = f.call(3, b"ok").await;
    assert_eq!(payload, "ok");
    assert_eq!(f.worker.engine.metrics.cold_starts.get(), 1);
    f.worker.shutdown().await;
}

#[tokio::test]
async fn a_timeout_and_an_exit_end_the_sandbox_with_awss_words() {
    let mut f = Fixture::with_short_timeout("app.handler", 1, 1_000).await;
    f.start(1).await;
    f.idle(1).await;
    let (response, payload) = f.call(1, b"hang").await;
    assert!(
        payload.ends_with(r#""RequestId: r1 Error: Task timed out after 1.00 seconds"}"#),
        "{payload}"
    );
    assert_eq!(
        (response.function_error.as_str(), response.billed_ms / 100),
        ("Unhandled", 10)
    );
    let log = String::from_utf8_lossy(&response.log_tail);
    assert!(log.contains("\tDuration: 1000.00 ms\t"), "{log}");
    f.idle(0).await;
    f.start(1).await;
    f.idle(1).await;
    let (_, payload) = f.call(2, b"exit").await;
    assert_eq!(
        payload,
        r#"{"errorType":"Runtime.ExitError","errorMessage":"RequestId: r2 Error: Runtime exited without providing a reason"}"#
    );
    f.worker.shutdown().await;
}

#[tokio::test]
async fn an_init_error_is_reported_after_the_init_has_run_again() {
    for (handler, expected) in [
        ("init-error", r#""errorType":"Runtime.ImportModuleError""#),
        (
            "init-exit",
            r#"Error: Runtime exited with error: exit status 7"#,
        ),
    ] {
        let mut f = Fixture::new(handler, 2, 1_000).await;
        f.start(1).await;
        f.idle(1).await;
        let (response, payload) = f.call_again(1, b"{}").await;
        assert_eq!(response.function_error, "Unhandled");
        assert!(payload.contains(expected), "{payload}");
        assert_eq!(f.worker.engine.metrics.cold_starts.get(), 2);
        f.invoke(2, b"{}").await;
        assert_eq!(
            f.next_response().await.unwrap_err(),
            pb::invoke_rejection::Reason::NoSandbox
        );
        f.worker.shutdown().await;
    }
}

#[tokio::test]
async fn an_init_that_fails_once_fails_no_invocation() {
    let mut f = Fixture::new("init-exit-once", 1, 1_000).await;
    f.start(1).await;
    f.idle(1).await;
    assert_eq!(f.call_again(1, b"served").await.1, "served");
    f.worker.shutdown().await;
}

#[tokio::test]
async fn an_init_that_takes_too_long_is_run_again_within_the_invocation() {
    let fixture = async |handler: &str, timeout_s: u32| {
        let driver = Arc::new(FakeDriver::new(script));
        Fixture::with(driver, handler, 1, 1_000, |options, version| {
            options.init_timeout = SHORT_INIT;
            version.config.timeout_s = timeout_s;
        })
        .await
    };
    let mut f = fixture("init-slow", 10).await;
    f.start(1).await;
    f.idle(1).await;
    // The sandbox was reported as free because it was expected to be ready soon, but its init phase
    // hangs.
    f.invoke(9, b"early").await;
    assert_eq!(
        f.next_response().await.unwrap_err(),
        pb::invoke_rejection::Reason::NoSandbox
    );
    f.idle(1).await;
    f.invoke(1, b"left").await;
    let response = loop {
        match f.next_frame().await {
            FromWorker::Response(response) => break response,
            FromWorker::Load(load) => {
                // The sandbox is created for this invocation, so it is not free for others.
                let is_known = |v: &pb::VersionLoad| v.received < 2 || v.idle == 0;
                assert!(load.versions.iter().all(is_known), "{load:?}");
            }
            _ => {}
        }
    };
    // The init phase used a part of the invocation's ten seconds.
    let left = String::from_utf8_lossy(&response.payload);
    assert!(left.parse::<u64>().unwrap() < 9_900, "{left}");
    let log = String::from_utf8_lossy(&response.log_tail);
    assert!(!log.contains("Init Duration"), "{log}");
    assert_eq!(f.call(2, b"warm").await.1, "warm");
    f.worker.shutdown().await;
    let mut f = fixture("init-hang", 1).await;
    f.start(1).await;
    f.idle(1).await;
    f.invoke(9, b"early").await;
    f.next_response().await.unwrap_err();
    f.idle(1).await;
    let (_, payload) = f.call(1, b"{}").await;
    assert!(
        payload.contains("Task timed out after 1.00 seconds"),
        "{payload}"
    );
    f.worker.shutdown().await;
}

#[tokio::test]
async fn permits_and_memory_bound_what_runs() {
    let mut f = Fixture::with_short_timeout("app.handler", 1, 300).await;
    f.start(3).await;
    f.idle(2).await;
    f.invoke(1, b"hang").await;
    f.invoke(2, b"{}").await;
    assert_eq!(
        f.next_response().await.unwrap_err(),
        pb::invoke_rejection::Reason::NoPermit
    );
    f.send(ToWorker::Cancel(pb::Cancel { id: 1 })).await;
    // The cancelled invocation keeps running until its timeout, and then releases its permit.
    f.idle(1).await;
    while f.worker.engine.metrics.in_flight.get() > 0 {
        f.next_frame().await;
    }
    assert_eq!(f.call(3, b"x").await.1, "x");
    f.worker.shutdown().await;
}

/// Unused versions must be dropped, because any number of versions can be published and replaced.
#[tokio::test]
async fn an_unused_version_is_not_reported_and_is_dropped_after_a_day() {
    const HOUR_MS: u64 = 3_600_000;
    let clock = Arc::new(OffsetClock::default());
    let driver = Arc::new(FakeDriver::new(script));
    let same = Arc::clone(&clock);
    let mut f = Fixture::with_clock(same, driver, "app.handler", 1, 1_000, |_, _| {}).await;
    f.start(1).await;
    f.idle(1).await;
    f.call(1, b"x").await;
    let engine = Arc::clone(&f.worker.engine);
    clock.advance_ms(HOUR_MS);
    engine.sweep();
    assert!(!engine.all_pools()[0].is_empty(), "memory is free");
    clock.advance_ms(4 * HOUR_MS);
    engine.sweep();
    assert!(engine.all_pools().iter().all(|pool| pool.is_empty()));
    f.reconnect().await;
    let load = loop {
        if let FromWorker::Load(load) = f.next_frame().await {
            break load;
        }
    };
    assert!(load.complete && load.versions.is_empty(), "{load:?}");
    assert_eq!(engine.all_pools().len(), 1, "what is known of it is kept");
    clock.advance_ms(24 * HOUR_MS);
    // The pool is removed once its sandbox's task, which holds the last reference to it, has
    // exited.
    while !engine.all_pools().is_empty() {
        engine.sweep();
        tokio::task::yield_now().await;
    }
    f.start(1).await;
    f.idle(1).await;
    f.worker.shutdown().await;
}

#[tokio::test]
async fn starts_that_wait_for_their_code_keep_no_other_from_starting() {
    let driver = Arc::new(FakeDriver::new(script));
    let mut f = Fixture::with(driver, "app.handler", 1, 1_000, |options, _| {
        options.max_cold_starts = Some(1);
    })
    .await;
    let other = f.key.clone();
    for (name, (key, version)) in [
        ("image", silent_image("image")),
        ("archive", silent_archive("archive")),
    ] {
        f.worker.inject_function(&function(name, version));
        f.key = key;
        f.start(1).await;
    }
    f.key = other;
    f.start(1).await;
    let started = tokio::time::timeout(Duration::from_secs(20), f.idle(1)).await;
    started.expect("the other one starts");
}

#[tokio::test]
async fn a_start_whose_image_does_not_come_gives_its_memory_back() {
    let driver = Arc::new(FakeDriver::new(script));
    // There is memory for one sandbox.
    let mut f = Fixture::with_driver(driver, "app.handler", 1, 200).await;
    let (image, version) = silent_image("image");
    f.worker.inject_function(&function("image", version));
    // Simulate that an earlier start timed out waiting for the image, so that this start waits only
    // briefly.
    let engine = &f.worker.engine;
    let runnable = engine.sources.catalog.find(&image).unwrap();
    let pool = engine.find_or_create_pool(&image, &runnable);
    pool.is_image_late.store(true, Ordering::Relaxed);
    let archive = std::mem::replace(&mut f.key, image);
    f.start(1).await;
    let rejected = async {
        loop {
            if let FromWorker::StartRejection(rejected) = f.next_frame().await {
                return rejected.reason();
            }
        }
    };
    let rejected = tokio::time::timeout(Duration::from_secs(20), rejected).await;
    let reason = rejected.expect("a refusal in time");
    assert_eq!(reason, pb::start_rejection::Reason::NotRunnable);
    f.key = archive;
    f.start(1).await;
    f.idle(1).await;
    f.worker.shutdown().await;
}

#[tokio::test]
async fn an_unknown_generation_and_a_draining_worker_are_reported() {
    let mut f = Fixture::new("app.handler", 1, 1_000).await;
    f.start(1).await;
    f.idle(1).await;
    f.key.generation = 9;
    f.invoke(1, b"{}").await;
    assert_eq!(
        f.next_response().await.unwrap_err(),
        pb::invoke_rejection::Reason::UnknownVersion
    );
    f.worker
        .engine
        .condition
        .draining
        .store(true, Ordering::Release);
    f.invoke(2, b"{}").await;
    assert_eq!(
        f.next_response().await.unwrap_err(),
        pb::invoke_rejection::Reason::Draining
    );
    f.worker.shutdown().await;
    let mut last = None;
    while let Some(frame) = f.receiver.recv().await {
        last = frame.unwrap().frame;
    }
    assert!(
        matches!(last, Some(FromWorker::Closing(_))),
        "its last word: {last:?}"
    );
}

#[tokio::test]
async fn gateways_are_notified_when_the_disk_stalls_and_recovers() {
    let mut f = Fixture::new("app.handler", 1, 1_000).await;
    for stalls in [true, false] {
        f.worker.engine.on_disk(stalls);
        let is_reported = |frame: &FromWorker| matches!(frame, FromWorker::Load(load) if load.disk_stalls == stalls);
        while !is_reported(&f.next_frame().await) {}
    }
    f.worker.shutdown().await;
}

/// A worker without a lease must start no invocation, because one that it reads after a pause may
/// already have been reassigned to another worker.
#[tokio::test]
async fn a_network_link_starts_no_invocation_without_a_lease() {
    let driver = Arc::new(FakeDriver::new(script));
    let mut f = Fixture::with(driver, "app.handler", 2, 1_000, |options, _| {
        options.local_links = false;
        // The silence of this test must not close the link.
        options.server.keep_alive_timeout = HumanDuration::from_secs(600);
    })
    .await;
    f.start(1).await;
    f.idle(1).await;
    f.invoke(1, b"{}").await;
    assert_eq!(
        f.next_response().await.unwrap_err(),
        pb::invoke_rejection::Reason::Late
    );
    let mut tries = 0..20;
    let payload = loop {
        f.response_heartbeat().await;
        f.invoke(2, b"{}").await;
        match f.next_response().await {
            Ok((_, payload)) => break payload,
            // On a busy host the lease may expire before the invocation is read.
            Err(reason) => assert_eq!(reason, pb::invoke_rejection::Reason::Late),
        }
        assert!(tries.next().is_some(), "an answer gives no lease");
    };
    assert_eq!(payload, b"{}");
    // Heartbeats continue without responses until the lease has expired.
    for _ in 0..=hearth_core::worker_health::LEASE_MS / hearth_core::worker_health::HEARTBEAT_MS + 1
    {
        while !matches!(f.next_frame().await, FromWorker::Heartbeat(_)) {}
    }
    f.invoke(3, b"{}").await;
    assert_eq!(
        f.next_response().await.unwrap_err(),
        pb::invoke_rejection::Reason::Late
    );
    f.worker.shutdown().await;
}

#[tokio::test]
async fn a_long_invocation_is_acknowledged_before_its_response() {
    let mut f = Fixture::with_short_timeout("app.handler", 1, 1_000).await;
    f.start(1).await;
    f.idle(1).await;
    f.invoke(7, b"hang").await;
    let is_acknowledged = loop {
        match f.next_frame().await {
            FromWorker::Taken(taken) => break taken.ids == [7],
            FromWorker::Response(_) => break false,
            _ => {}
        }
    };
    assert!(is_acknowledged);
    f.worker.shutdown().await;
}

/// Started invocations must be acknowledged before the closing frame. Otherwise the gateway would
/// run them again on another worker.
#[tokio::test]
async fn new_invocations_are_acknowledged_before_a_stream_closes() {
    let mut f = Fixture::with_short_timeout("app.handler", 1, 1_000).await;
    f.start(1).await;
    f.idle(1).await;
    f.invoke(7, b"hang").await;
    // The gateway sends nothing more.
    f.sender = tokio::sync::mpsc::channel(1).0;
    let mut started = Vec::new();
    loop {
        match f.next_frame().await {
            FromWorker::Taken(taken) => started.extend(taken.ids),
            FromWorker::Closing(_) => break,
            _ => {}
        }
    }
    assert_eq!(started, [7]);
    f.worker.shutdown().await;
}

/// Responds in streaming mode, and keeps working until `done` tells it to request the next event.
async fn stream_and_go_on(inside: FakeSandbox, done: Arc<Notify>) -> ExitStatus {
    let mut client = Client::connect(&inside.runtime_api).await;
    loop {
        let event = client.next().await;
        let id = event.header("lambda-runtime-aws-request-id");
        let path = format!("/2018-06-01/runtime/invocation/{id}/response");
        let header = "lambda-runtime-function-response-mode";
        client
            .call("POST", &path, header, "streaming", b"null".to_vec())
            .await;
        done.notified().await;
    }
}

#[tokio::test]
async fn a_function_at_work_after_a_streamed_response_is_busy() {
    let done = Arc::new(Notify::new());
    let finish = Arc::clone(&done);
    let driver = Arc::new(FakeDriver::new(move |inside| {
        stream_and_go_on(inside, Arc::clone(&finish))
    }));
    let same = Arc::clone(&driver);
    let mut f = Fixture::with(same, "app.handler", 1, 1_000, |_, version| {
        version.config.timeout_s = 1;
    })
    .await;
    f.start(1).await;
    f.idle(1).await;
    assert_eq!(f.call(1, b"{}").await.0.idle, 0);
    f.invoke(2, b"{}").await;
    assert_eq!(
        f.next_response().await.unwrap_err(),
        pb::invoke_rejection::Reason::NoPermit
    );
    let mut changes = f.worker.engine.shared.changes.reader();
    done.notify_one();
    let notified = tokio::time::timeout(Duration::from_secs(20), changes.urgent_change());
    notified.await.expect("gateways are notified at once");
    f.idle(1).await;
    assert_eq!(f.call(3, b"{}").await.1, "null");
    while driver.running() > 0 {
        f.next_frame().await;
    }
    f.start(1).await;
    f.idle(1).await;
    assert_eq!(f.call(4, b"{}").await.1, "null", "the permit came back");
    f.worker.shutdown().await;
}

/// Simulates a runtime that posts its init error too late. The first sandbox registers an extension
/// so that it gets SIGTERM on shutdown, and posts the error only then.
async fn fail_too_late(mut inside: FakeSandbox, output: Arc<Notify>) -> ExitStatus {
    let mut client = Client::connect(&inside.runtime_api).await;
    if inside.spec.id.ends_with("-1") {
        let path = "/2020-01-01/extension/register";
        let events = br#"{"events":["INVOKE"]}"#.to_vec();
        client
            .call("POST", path, "lambda-extension-name", "inner", events)
            .await;
        inside.processes.termination().await;
        let document = br#"{"errorType":"Late"}"#.to_vec();
        client.send("POST", "init/error", document).await;
        output.notify_one();
        return ExitStatus::Exited(1);
    }
    loop {
        let event = client.next().await;
        let id = event.header("lambda-runtime-aws-request-id");
        let path = format!("invocation/{id}/response");
        client.send("POST", &path, event.body.to_vec()).await;
    }
}

#[tokio::test]
async fn an_init_error_of_a_stopping_sandbox_is_not_reported() {
    let output = Arc::new(Notify::new());
    let sender = Arc::clone(&output);
    let driver = FakeDriver::new(move |inside| fail_too_late(inside, Arc::clone(&sender)));
    let mut f = Fixture::with(Arc::new(driver), "app.handler", 1, 1_000, |options, _| {
        options.init_timeout = SHORT_INIT;
    })
    .await;
    f.start(1).await;
    f.idle(1).await;
    output.notified().await;
    assert_eq!(f.call(1, b"x").await.1, "x");
    f.worker.shutdown().await;
}
