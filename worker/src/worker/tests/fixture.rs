//! A whole worker behind a real link. The fake driver replaces processes, and the tests
//! issue the grants instead of controllers. The text of an event selects the function's behaviour.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use futures::StreamExt as _;
use hearth_core::function::FunctionVersion;
use hearth_core::ids::{GrantSequence, PoolKey, VersionKey};
use hearth_core::permits::Grant;
use hearth_node::clock::{Clock, SharedClock, SystemClock};
use hearth_node::config::HumanDuration;
use hearth_proto::internal::v1 as pb;
use pb::gateway_frame::Frame as ToWorker;
use pb::worker_frame::Frame as FromWorker;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::super::*;
use crate::sandbox::driver::ExitStatus;
use crate::sandbox::fake::{FakeDriver, FakeSandbox};
use crate::test_support::{
    Client, FakePackageSource, code_of, fake_runtimes, function, version, zip_of,
};

/// The number of lines that a flooding function prints. They exceed a pipe's capacity, and produce
/// many log events.
pub(super) const FLOOD_LINES: usize = 50_000;

/// The init timeout for tests in which an init phase must time out. It must still be long enough
/// for the test's other init phases on a busy host.
pub(super) const SHORT_INIT: HumanDuration = HumanDuration::from_secs(2);

/// The system's clock, plus the time that a test adds.
#[derive(Debug, Default)]
pub(crate) struct OffsetClock(AtomicU64);

impl OffsetClock {
    pub(crate) fn advance_ms(&self, ms: u64) {
        self.0.fetch_add(ms, Ordering::SeqCst);
    }
}

impl Clock for OffsetClock {
    fn unix_ms(&self) -> u64 {
        SystemClock.unix_ms() + self.0.load(Ordering::SeqCst)
    }

    fn monotonic_ms(&self) -> u64 {
        SystemClock.monotonic_ms() + self.0.load(Ordering::SeqCst)
    }
}

/// Simulates the runtime and the function. The handler selects the behaviour of the init phase, and
/// the event that of the invocation.
pub(super) async fn script(mut inside: FakeSandbox) -> ExitStatus {
    let mut client = Client::connect(&inside.runtime_api).await;
    match inside.spec.argv[1].as_str() {
        "init-error" => {
            let document = br#"{"errorMessage":"no module","errorType":"Runtime.ImportModuleError","requestId":"","stackTrace":[]}"#;
            let response = client.send("POST", "init/error", document.to_vec()).await;
            assert_eq!(response.status, 202);
            return ExitStatus::Exited(1);
        }
        "init-exit" => return ExitStatus::Exited(7),
        "init-exit-once" if inside.spec.id.ends_with("-1") => return ExitStatus::Exited(7),
        "init-hang" => std::future::pending().await,
        // Only the first sandbox's init phase hangs, as can happen in a function that fetches data
        // during init.
        "init-slow" if inside.spec.id.ends_with("-1") => std::future::pending().await,
        "init-slow" => tokio::time::sleep(Duration::from_millis(300)).await,
        _ => {}
    }
    loop {
        let event = client.next().await;
        let id = event.header("lambda-runtime-aws-request-id").to_owned();
        let respond = format!("invocation/{id}/response");
        match &event.body[..] {
            b"exit" => return ExitStatus::Exited(0),
            b"hang" => std::future::pending().await,
            b"error" => {
                let document = br#"{"errorMessage":"boom"}"#.to_vec();
                client
                    .send("POST", &format!("invocation/{id}/error"), document)
                    .await;
            }
            b"huge" => {
                let response = client.send("POST", &respond, vec![b'x'; 6_291_557]).await;
                assert_eq!(response.status, 413);
            }
            b"left" => {
                let deadline = event.header("lambda-runtime-deadline-ms");
                let deadline_ms: u64 = deadline.parse().unwrap();
                let left_ms = deadline_ms.saturating_sub(SystemClock::shared().unix_ms());
                let output = left_ms.to_string().into_bytes();
                client.send("POST", &respond, output).await;
            }
            b"print" => {
                inside
                    .output
                    .write_all(b"hello from inside\n")
                    .await
                    .unwrap();
                client.send("POST", &respond, b"null".to_vec()).await;
            }
            b"flood" => {
                let lines = "flood\n".repeat(FLOOD_LINES);
                inside.output.write_all(lines.as_bytes()).await.unwrap();
                client.send("POST", &respond, b"null".to_vec()).await;
            }
            event => {
                let response = client.send("POST", &respond, event.to_vec()).await;
                assert_eq!(
                    (response.status, &response.body[..]),
                    (202, &b"{\"status\":\"OK\"}\n"[..])
                );
            }
        }
    }
}

pub(super) struct Fixture {
    pub(super) worker: Worker,
    pub(super) key: VersionKey,
    pub(super) sender: mpsc::Sender<pb::GatewayFrame>,
    pub(super) receiver: mpsc::Receiver<std::io::Result<pb::WorkerFrame>>,
    /// The chunks of responses that are arriving.
    pub(super) parts: BTreeMap<u64, (pb::Response, Vec<u8>)>,
    /// The flow-control window for streamed responses, in bytes. With 0, callers accept only
    /// complete, buffered responses.
    pub(super) stream_window: u32,
    pub(super) dir: tempfile::TempDir,
}

impl Fixture {
    pub(super) async fn new(handler: &str, permits: u32, memory_mib: u64) -> Self {
        let driver = Arc::new(FakeDriver::new(script));
        Self::with_driver(driver, handler, permits, memory_mib).await
    }

    pub(super) async fn with_driver(
        driver: Arc<FakeDriver>,
        handler: &str,
        permits: u32,
        memory_mib: u64,
    ) -> Self {
        Self::with(driver, handler, permits, memory_mib, |_, _| {}).await
    }

    /// Returns a worker with a function whose timeout is one second, so that a hanging invocation
    /// ends soon.
    pub(super) async fn with_short_timeout(handler: &str, permits: u32, memory_mib: u64) -> Self {
        let driver = Arc::new(FakeDriver::new(script));
        Self::with(driver, handler, permits, memory_mib, |_, version| {
            version.config.timeout_s = 1;
        })
        .await
    }

    /// Returns a worker with options and a function that `change` adjusts before the start.
    pub(super) async fn with(
        driver: Arc<FakeDriver>,
        handler: &str,
        permits: u32,
        memory_mib: u64,
        change: impl FnOnce(&mut Options, &mut FunctionVersion),
    ) -> Self {
        let clock = SystemClock::shared();
        Self::with_clock(clock, driver, handler, permits, memory_mib, change).await
    }

    pub(super) async fn with_clock(
        clock: SharedClock,
        driver: Arc<FakeDriver>,
        handler: &str,
        permits: u32,
        memory_mib: u64,
        change: impl FnOnce(&mut Options, &mut FunctionVersion),
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fake_runtimes(&dir.path().join("runtimes"));
        let mut options = Options {
            cluster_id: "c".into(),
            listen: "127.0.0.1:0".into(),
            admin_listen: "127.0.0.1:0".into(),
            data_dir: dir.path().join("data"),
            runtimes_dir: dir.path().join("runtimes"),
            memory_mib: Some(memory_mib),
            ..Options::default()
        };
        let node_env = NodeEnv {
            clock,
            ..NodeEnv::system()
        };
        let identity = ClusterIdentity::known("c").unwrap();
        let controllers = Controllers::new(
            Vec::new(),
            node_env.clone(),
            options.channel.clone(),
            identity,
        );
        // Used as a layer, this package provides an extension.
        let package = zip_of(&[("app.py", b"x"), ("extensions/e", b"")]);
        let (code, source) = (
            code_of(&package),
            Arc::new(FakePackageSource::of(&[package])),
        );
        let parts = WorkerDeps {
            driver,
            controllers,
            source,
            tls: Tls::off(),
            plain: node_env.net.clone(),
        };
        let (key, mut version) = version("f", 1);
        version.code = code;
        // A slow host must not cause a timeout.
        version.config.timeout_s = 60;
        version.config.handler = Some(handler.into());
        change(&mut options, &mut version);
        let worker = start_with(options, node_env, parts).await.unwrap();
        worker.inject_function(&function("f", version));
        worker.engine.gates.on_grant(&Grant {
            pool: PoolKey {
                account: key.account.clone(),
                function: None,
                provisioned: None,
            },
            n: permits,
            sequence: GrantSequence(1),
            incarnation: worker.incarnation,
            session: 1,
        });
        let (sender, receiver) = connect(&worker).await;
        Self {
            worker,
            key,
            sender,
            receiver,
            parts: BTreeMap::new(),
            stream_window: 0,
            dir,
        }
    }

    /// Replaces this gateway's stream with that of another gateway.
    pub(super) async fn reconnect(&mut self) {
        (self.sender, self.receiver) = connect(&self.worker).await;
    }

    pub(super) async fn send(&self, frame: ToWorker) {
        self.sender
            .send(pb::GatewayFrame { frame: Some(frame) })
            .await
            .unwrap();
    }

    pub(super) async fn start(&self, count: u32) {
        let version = Some((&self.key).into());
        self.send(ToWorker::Start(pb::StartSandboxes {
            version,
            count,
            ..pb::StartSandboxes::default()
        }))
        .await;
    }

    pub(super) async fn next_frame(&mut self) -> FromWorker {
        let next = tokio::time::timeout(Duration::from_secs(20), self.receiver.recv());
        let frame = next.await.expect("a frame in time");
        frame.expect("the stream lives").unwrap().frame.unwrap()
    }

    /// Waits for a report with this number of free sandboxes.
    pub(super) async fn idle(&mut self, idle: u32) {
        loop {
            if let FromWorker::Load(load) = self.next_frame().await {
                // A complete load report omits versions without sandboxes, so an empty one means
                // that none is free.
                let has_none = load.complete && load.versions.is_empty();
                if load.versions.iter().any(|v| v.idle == idle) || (idle == 0 && has_none) {
                    return;
                }
            }
        }
    }

    pub(super) async fn invoke(&self, id: u64, event: &[u8]) {
        let mut chunks: Vec<&[u8]> = event.chunks(60_000).collect();
        if chunks.is_empty() {
            chunks.push(b"");
        }
        let last = chunks.len() - 1;
        for (n, chunk) in chunks.into_iter().enumerate() {
            let payload = Bytes::copy_from_slice(chunk);
            let last = n == last;
            let frame = if n == 0 {
                ToWorker::Invoke(pb::Invoke {
                    id,
                    version: Some((&self.key).into()),
                    request_id: format!("r{id}"),
                    log_tail: true,
                    invoked_arn: "arn".into(),
                    trace_id: "Root=1".into(),
                    client_context: "eyJjdXN0b20iOnt9fQ==".into(),
                    payload,
                    last,
                    stream_window: self.stream_window,
                    ..Default::default()
                })
            } else {
                ToWorker::Chunk(pb::Chunk { id, payload, last })
            };
            self.send(frame).await;
        }
    }

    /// Waits for the next heartbeat and responds to it.
    pub(super) async fn response_heartbeat(&mut self) {
        loop {
            if let FromWorker::Heartbeat(heartbeat) = self.next_frame().await {
                let sent_at_ms = heartbeat.sent_at_ms;
                return self
                    .send(ToWorker::HeartbeatReply(pb::HeartbeatReply {
                        sent_at_ms,
                        interval_ms: 0,
                    }))
                    .await;
            }
        }
    }

    /// Returns the next complete response, or a rejection.
    pub(super) async fn next_response(
        &mut self,
    ) -> Result<(pb::Response, Vec<u8>), pb::invoke_rejection::Reason> {
        loop {
            match self.next_frame().await {
                FromWorker::Rejection(rejected) => return Err(rejected.reason()),
                FromWorker::Response(response) if response.last => {
                    let payload = response.payload.to_vec();
                    return Ok((response, payload));
                }
                FromWorker::Response(response) => {
                    let payload = response.payload.to_vec();
                    self.parts.insert(response.id, (response, payload));
                }
                FromWorker::Chunk(chunk) => {
                    let (response, mut payload) = self.parts.remove(&chunk.id).unwrap();
                    payload.extend_from_slice(&chunk.payload);
                    if chunk.last {
                        return Ok((response, payload));
                    }
                    self.parts.insert(chunk.id, (response, payload));
                }
                FromWorker::Load(_)
                | FromWorker::StartRejection(_)
                | FromWorker::Taken(_)
                | FromWorker::Part(_)
                | FromWorker::Heartbeat(_)
                | FromWorker::Closing(_) => {}
            }
        }
    }

    pub(super) async fn call(&mut self, id: u64, event: &[u8]) -> (pb::Response, String) {
        self.invoke(id, event).await;
        let (response, payload) = self.next_response().await.expect("not refused");
        (response, String::from_utf8(payload).unwrap())
    }

    /// Does the same as `call`, but retries, for a sandbox with a failing init phase. An invocation
    /// that arrives before the failure is rejected, and a gateway would queue it again.
    pub(super) async fn call_again(&mut self, id: u64, event: &[u8]) -> (pb::Response, String) {
        self.invoke(id, event).await;
        match self.next_response().await {
            Ok((response, payload)) => (response, String::from_utf8(payload).unwrap()),
            Err(reason) => {
                assert_eq!(reason, pb::invoke_rejection::Reason::NoSandbox);
                self.call(id, event).await
            }
        }
    }
}

/// Opens a link as a gateway does. It is in process, and thus needs no lease, unless the test turns
/// `local_links` off.
async fn connect(
    worker: &Worker,
) -> (
    mpsc::Sender<pb::GatewayFrame>,
    mpsc::Receiver<std::io::Result<pb::WorkerFrame>>,
) {
    let (net, addr) = (NodeEnv::system().net, worker.addr.to_string());
    let stream = net.connect(&addr).await.unwrap();
    let link = hearth_link::connect(stream, "c").await.unwrap();
    let (sender, outgoing) = mpsc::channel(64);
    let (received, receiver) = mpsc::channel(4_096);
    let closed = CancellationToken::new();
    let outgoing = ReceiverStream::new(outgoing).take_until(closed.clone().cancelled_owned());
    let (mut frames, writer) = link.start(outgoing.boxed(), Duration::from_secs(600));
    tokio::spawn(writer);
    tokio::spawn(async move {
        // A gateway reads all the time, and closes its side after the worker's last frame.
        while let Some(frame) = frames.next().await
            && received.send(frame).await.is_ok()
        {}
        closed.cancel();
    });
    (sender, receiver)
}

/// Returns a worker without a gateway, and the version that it knows.
pub(crate) async fn lone_worker() -> (Worker, VersionKey, tempfile::TempDir) {
    lone_worker_at(SystemClock::shared()).await
}

/// Does the same as [`lone_worker`] with another clock.
pub(crate) async fn lone_worker_at(clock: SharedClock) -> (Worker, VersionKey, tempfile::TempDir) {
    let driver = Arc::new(FakeDriver::new(script));
    let f = Fixture::with_clock(clock, driver, "app.handler", 1, 1_000, |_, _| {}).await;
    (f.worker, f.key, f.dir)
}

/// Runs one invocation on a sandbox that `script` simulates.
pub(crate) async fn run_function<S, F>(script: S, event: &[u8]) -> Vec<u8>
where
    S: Fn(FakeSandbox) -> F + Send + Sync + 'static,
    F: Future<Output = ExitStatus> + Send + 'static,
{
    run_streamed(script, event, 0).await
}

/// Does the same as [`run_function`] for a caller that accepts `window` bytes of the response while
/// it is produced.
pub(crate) async fn run_streamed<S, F>(script: S, event: &[u8], window: u32) -> Vec<u8>
where
    S: Fn(FakeSandbox) -> F + Send + Sync + 'static,
    F: Future<Output = ExitStatus> + Send + 'static,
{
    let driver = Arc::new(FakeDriver::new(script));
    let mut f = Fixture::with_driver(driver, "app.handler", 1, 1_000).await;
    f.stream_window = window;
    f.start(1).await;
    f.idle(1).await;
    f.invoke(1, event).await;
    let (_, payload) = f.next_response().await.unwrap();
    f.worker.shutdown().await;
    payload
}
