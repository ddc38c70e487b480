//! Tests of sandboxes without processes. The tests trigger each event by hand.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use hearth_core::function::ENVIRONMENT_IS_SEALED;
use hearth_core::ids::{GrantSequence, MonotonicMs, PoolKey};
use hearth_core::limits::WORKER_LEASE_MS;
use hearth_core::permits::{Grant, RenewalReply};
use hearth_node::clock::Clock as _;
use pb::worker_frame::Frame;
use tracing::Span;

use super::invocation::Responder;
use super::sandbox::{ExtensionRegistration, PostedResult};
use super::*;
use crate::invoke::outbox::{Outbox, OutboxStream};
use crate::rules::pool::ProvisionedCounts;
use crate::runtime_api::fault::FunctionFailure;
use crate::sandbox::driver::{ExitReport, SandboxControl};
use crate::telemetry::tests::{subscription, taken};
use crate::test_support::{self, fake_runtimes};
use crate::worker::tests::{OffsetClock, lone_worker, lone_worker_at};

/// Returns a sandbox that is being created, for `pending` if there is one.
pub(super) fn new_sandbox(
    engine: &Engine,
    key: &VersionKey,
    pending: Option<Invocation>,
    is_provisioned: bool,
) -> Arc<Sandbox> {
    let runnable = engine.sources.catalog.find(key).unwrap();
    let pool = engine.find_or_make_pool(key, &runnable);
    let (version, config) = (Arc::clone(&pool.log), &pool.version.config);
    let log = engine.logs.sandbox_log(version, key, config, "instance");
    let id = SandboxId(engine.starts.next_id.fetch_add(1, Ordering::Relaxed));
    let memory = engine.shared.memory.reserve(128).unwrap();
    let metrics = engine.metrics.clone();
    let sandbox = Sandbox::new(
        id,
        Arc::clone(&pool),
        log,
        metrics,
        memory,
        pending,
        is_provisioned,
    );
    pool.add(Arc::clone(&sandbox));
    sandbox
}

/// Returns a sandbox that is being created and was reported as free.
fn launching(engine: &Engine, key: &VersionKey) -> Arc<Sandbox> {
    let sandbox = new_sandbox(engine, key, None, false);
    sandbox.pool.on_program_started(sandbox.id, 0);
    sandbox
}

/// Records that the sandbox's program is running.
pub(super) fn spawn(engine: &Engine, sandbox: &Sandbox) {
    let slot = Arc::clone(&engine.starts.slots)
        .try_acquire_owned()
        .unwrap();
    assert!(sandbox.on_spawned((slot, None), 60_000_000, 60_000_000));
}

fn invocation(
    permit: Option<HeldPermit>,
    key: &VersionKey,
    outbox: &Arc<Outbox>,
    id: u64,
) -> Invocation {
    assert!(outbox.expect(id));
    Invocation {
        span: Span::none(),
        request_id: format!("r{id}"),
        version: key.clone(),
        invoked_arn: String::new(),
        trace_id: String::new(),
        client_context: String::new(),
        payload: Bytes::new(),
        log_tail: false,
        permit,
        reply: Responder {
            outbox: Arc::clone(outbox),
            id,
            received: outbox.received(key),
            window: None,
        },
    }
}

/// Makes an invocation take a free sandbox.
fn invoke(engine: &Arc<Engine>, pool: &Arc<VersionPool>, outbox: &Arc<Outbox>, id: u64) {
    invoke_with(None, engine, pool, outbox, id);
}

fn invoke_with(
    permit: Option<HeldPermit>,
    engine: &Arc<Engine>,
    pool: &Arc<VersionPool>,
    outbox: &Arc<Outbox>,
    id: u64,
) {
    let invocation = invocation(permit, &pool.key, outbox, id);
    let taken = pool.take(false);
    assert!(matches!(taken, AcquiredSandbox::Warm(_)));
    engine.run(pool, taken, invocation);
}

#[tokio::test]
async fn an_invocation_for_a_starting_sandbox_is_served_or_rejected() {
    let (worker, key, _dir) = lone_worker().await;
    let (engine, outbox) = (&worker.engine, Arc::new(Outbox::default()));
    let free_mib = engine.shared.memory.free_mib();

    let sandbox = launching(engine, &key);
    invoke(engine, &sandbox.pool, &outbox, 1);
    sandbox.on_start_failed();
    assert!(!outbox.cancel(1), "it is refused");

    let sandbox = launching(engine, &key);
    invoke(engine, &sandbox.pool, &outbox, 2);
    spawn(engine, &sandbox);
    let fault = FunctionFailure::InvalidEntrypoint("no such program".to_owned());
    sandbox.on_init_error(fault).unwrap();
    assert!(!outbox.cancel(2), "it is sent back to the queue");
    sandbox.on_start_failed();
    let AcquiredSandbox::InitError(failed) = sandbox.pool.take(false) else {
        panic!("whoever comes next runs the init again");
    };
    failed.stop();

    let sandbox = launching(engine, &key);
    invoke(engine, &sandbox.pool, &outbox, 3);
    spawn(engine, &sandbox);
    let mut event = sandbox.on_next().unwrap();
    assert_eq!(event.try_recv().unwrap().request_id, "r3");
    sandbox.stop();
    assert!(!outbox.cancel(3));
    assert!(sandbox.pool.is_empty());
    assert_eq!(engine.shared.memory.free_mib(), free_mib);
}

/// A control handle that records the calls for a sandbox.
#[derive(Debug)]
struct RecordingControl(Arc<Mutex<Vec<&'static str>>>);

#[async_trait]
impl SandboxControl for RecordingControl {
    async fn wait(&self) -> ExitReport {
        std::future::pending().await
    }

    fn kill(&self) {
        self.0.lock().unwrap().push("ended");
    }

    fn set_cpu(&self, share_millis: u32, quota_millis: u32) -> io::Result<()> {
        let is_raised = share_millis < 1_000 && quota_millis == 1_000;
        let note = if is_raised { "quota raised" } else { "cpu" };
        self.0.lock().unwrap().push(note);
        Ok(())
    }

    fn memory_peak_bytes(&self) -> Option<u64> {
        self.0.lock().unwrap().push("reported");
        None
    }

    fn freeze(&self) -> io::Result<()> {
        Ok(())
    }

    fn thaw(&self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn telemetry_of_a_failed_init_is_complete_before_the_end() {
    let (worker, key, _dir) = lone_worker().await;
    let (engine, outbox) = (&worker.engine, Arc::new(Outbox::default()));
    let pending = invocation(None, &key, &outbox, 1);
    let sandbox = new_sandbox(engine, &key, Some(pending), false);
    let notes = Arc::new(Mutex::new(Vec::new()));
    let control = RecordingControl(Arc::clone(&notes));
    sandbox.launched.control.set(Box::new(control)).unwrap();
    spawn(engine, &sandbox);
    let extension = ExtensionRegistration {
        name: "e",
        events: &[],
        identifier: "id".to_owned(),
    };
    sandbox.register(extension).unwrap();
    sandbox.subscribe("e", subscription(r#"["platform"]"#));
    let fault = FunctionFailure::InvalidEntrypoint("no such program".to_owned());
    sandbox.on_init_error(fault).unwrap();
    let noted = ["reported", "quota raised", "ended"];
    assert_eq!(*notes.lock().unwrap(), noted);
    let events = taken(sandbox.log.hub().unwrap());
    let kinds: Vec<_> = events.iter().map(|event| &event["type"]).collect();
    assert_eq!(
        kinds[kinds.len() - 3..],
        ["platform.start", "platform.runtimeDone", "platform.report"]
    );
}

/// Without this, a client that calls repeatedly would start another sandbox each time.
#[tokio::test]
async fn a_free_sandbox_with_extensions_is_reported_at_once() {
    let (worker, key, _dir) = lone_worker().await;
    let (engine, outbox) = (&worker.engine, Arc::new(Outbox::default()));
    let sandbox = new_sandbox(engine, &key, None, false);
    spawn(engine, &sandbox);
    let extension = ExtensionRegistration {
        name: "e",
        events: &[],
        identifier: "id".to_owned(),
    };
    sandbox.register(extension).unwrap();
    let _waiting = sandbox.on_extension_next("id").unwrap();
    let _first = sandbox.on_next().unwrap();
    invoke(engine, &sandbox.pool, &outbox, 1);
    let response = PostedResult::Response(Bytes::new());
    sandbox.on_posted("r1", response).unwrap();
    assert_eq!(sandbox.pool.free_count(), 0, "the answer says so");
    let mut changes = engine.shared.changes.reader();
    changes.read();
    let _second = sandbox.on_next().unwrap();
    assert_eq!(sandbox.pool.free_count(), 1);
    assert_eq!(changes.urgent_change().now_or_never(), Some(()));
}

#[tokio::test]
async fn a_runtime_that_works_on_after_its_response_gets_no_event() {
    let clock = Arc::new(OffsetClock::default());
    let (worker, key, _dir) = lone_worker_at(clock.clone()).await;
    let (engine, outbox) = (&worker.engine, Arc::new(Outbox::default()));
    let unreserved = PoolKey::unreserved(&key.account);
    let permit = || engine.gates.try_acquire(&unreserved);
    let response = || PostedResult::Response(Bytes::new());
    let sandbox = launching(engine, &key);
    let pool = &sandbox.pool;
    spawn(engine, &sandbox);

    let mut event = sandbox.on_next().unwrap();
    invoke_with(permit().ok(), engine, pool, &outbox, 1);
    assert_eq!(event.try_recv().unwrap().request_id, "r1");
    sandbox.on_posted("r1", response()).unwrap();
    invoke_with(permit().ok(), engine, pool, &outbox, 2);
    clock.advance_ms(100);
    sandbox.on_alarm();
    assert!(!outbox.cancel(2), "it is refused");
    assert_eq!(permit().unwrap_err(), AcquireError::Full, "one is at work");
    assert_eq!(pool.free_count(), 0);
    assert!(!engine.is_idle(), "a worker that drains waits for it");

    let mut event = sandbox.on_next().unwrap();
    assert_eq!(pool.free_count(), 1);
    assert!(engine.is_idle());
    invoke_with(permit().ok(), engine, pool, &outbox, 3);
    assert_eq!(event.try_recv().unwrap().request_id, "r3");
    sandbox.on_posted("r3", response()).unwrap();
    assert_eq!(pool.free_count(), 0, "it is expected to work on again");
    let _event = sandbox.on_next().unwrap();
    assert_eq!(pool.free_count(), 1);
    assert!(permit().is_ok());
}

#[tokio::test]
async fn no_invocation_of_an_exact_pool_begins_after_its_lease() {
    let clock = Arc::new(OffsetClock::default());
    let (worker, key, _dir) = lone_worker_at(clock.clone()).await;
    let (engine, outbox) = (&worker.engine, Arc::new(Outbox::default()));
    let reserved = PoolKey {
        function: Some(key.function.clone()),
        ..PoolKey::unreserved(&key.account)
    };
    let (session, sent_at) = (1, MonotonicMs(clock.monotonic_ms()));
    let renewed = RenewalReply::Renewed { session, sent_at };
    engine.gates.on_reply(&renewed);
    assert!(engine.gates.on_grant(&Grant {
        pool: reserved.clone(),
        n: 1,
        sequence: GrantSequence(2),
        incarnation: worker.incarnation,
        session,
    }));

    let sandbox = launching(engine, &key);
    let permit = engine.gates.try_acquire(&reserved).unwrap();
    invoke_with(Some(permit), engine, &sandbox.pool, &outbox, 1);
    spawn(engine, &sandbox);
    clock.advance_ms(WORKER_LEASE_MS);
    let mut event = sandbox.on_next().unwrap();
    assert!(event.try_recv().is_err(), "the function does not get it");
    assert_eq!(sandbox.pool.free_count(), 1);
    let said = OutboxStream(outbox).next().await.unwrap().unwrap();
    let Some(Frame::Refused(rejected)) = said.frame else {
        panic!("it is refused");
    };
    assert_eq!(rejected.reason(), Reason::Fenced);
}

/// First the controllers lack the key for the variables, and later they have it.
#[tokio::test]
async fn a_version_runs_once_its_variables_can_be_opened() {
    let (worker, known, _dir) = lone_worker().await;
    let engine = &worker.engine;
    let (key, mut version) = test_support::version("g", 1);
    version.code = engine
        .sources
        .catalog
        .find(&known)
        .unwrap()
        .version
        .code
        .clone();
    version.config.sealed_environment = Some("x".to_owned());
    let function = |version| test_support::function("g", version);
    engine.sources.catalog.put(&function(version.clone()));
    let mut refusals = engine.starts.refusals.subscribe();
    engine.start(&key, 1, "").unwrap();
    let rejected = refusals.recv().await.unwrap();
    assert_eq!(rejected.detail, ENVIRONMENT_IS_SEALED);

    version.config.sealed_environment = None;
    engine.sources.catalog.put(&function(version));
    let mut changes = engine.shared.changes.reader();
    changes.read();
    engine.start(&key, 1, "").unwrap();
    let pool = engine.find_pool(&key).unwrap();
    let served = async {
        while pool.free_count() == 0 {
            changes.changed().await;
            changes.read();
        }
    };
    let served = tokio::time::timeout(Duration::from_secs(20), served).await;
    served.expect("a sandbox is ready");
}

#[tokio::test]
async fn an_idle_sandbox_ends_when_its_runtime_pack_was_replaced() {
    let clock = Arc::new(OffsetClock::default());
    let (worker, key, dir) = lone_worker_at(clock.clone()).await;
    let engine = &worker.engine;
    let mut changes = engine.shared.changes.reader();
    engine.start(&key, 1, "").unwrap();
    let pool = engine.find_pool(&key).unwrap();
    changes.read();
    while pool.free_count() == 0 {
        changes.changed().await;
        changes.read();
    }
    clock.advance_ms(2_000);
    engine.sweep();
    assert_eq!(pool.free_count(), 1, "it is not idle for long");

    let packs = dir.path().join("runtimes");
    std::fs::rename(packs.join("fake"), dir.path().join("old")).unwrap();
    fake_runtimes(&packs);
    engine.sources.runtimes.rescan();
    // The first sandbox of a worker terminates a second after that.
    clock.advance_ms(2_000);
    let ended = async {
        engine.sweep();
        while !pool.is_empty() {
            changes.changed().await;
            changes.read();
            engine.sweep();
        }
    };
    let ended = tokio::time::timeout(Duration::from_secs(20), ended).await;
    ended.expect("it ends");
}

#[tokio::test]
async fn an_idle_sandbox_yields_only_to_provisioned_concurrency() {
    let clock = Arc::new(OffsetClock::default());
    let (worker, key, _dir) = lone_worker_at(clock.clone()).await;
    let engine = &worker.engine;
    let sandbox = launching(engine, &key);
    let pool = &sandbox.pool;
    spawn(engine, &sandbox);
    let _event = sandbox.on_next().unwrap();
    clock.advance_ms(1_000);
    let _rest = engine
        .shared
        .memory
        .reserve(engine.shared.memory.free_mib())
        .unwrap();

    assert!(engine.reserve(pool, EvictionScope::OtherVersions).is_none());
    assert_eq!(pool.free_count(), 1);
    engine.keep(pool, 1);
    assert_eq!(pool.free_count(), 0);
    let (ready, starting) = (0, 1);
    let kept = pool.with_provisioning_state(|kept, _, _| kept);
    assert_eq!(kept, ProvisionedCounts { ready, starting });
}
