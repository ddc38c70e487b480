//! A scripted worker. The name of a function determines its behaviour.

use std::collections::HashMap;
use std::ops::AddAssign;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use hearth_link::{Acceptor, IncomingFrames, LinkListener, WorkerLink};
use hearth_node::NodeEnv;
use hearth_node::grpc::{self, ClusterIdentity, ServerOptions};
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::function_logs_server::FunctionLogsServer;
use pb::gateway_frame::Frame as In;
use pb::worker_frame::Frame as Out;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use super::logs::FakeLogs;

/// The requests that the worker has received.
#[derive(Debug, Default)]
pub(crate) struct ReceivedRequests {
    pub(crate) starts: Vec<u32>,
    pub(crate) invokes: u32,
    pub(crate) cancels: u32,
    pub(crate) largest_piece: usize,
    /// The log stream name prefixes in the requests that the worker received.
    pub(crate) prefixes: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct FakeWorker {
    pub(crate) id: u64,
    pub(crate) permits: Mutex<u32>,
    /// The oldest function generation that the worker knows. It refuses to start sandboxes for
    /// older ones.
    pub(crate) generation: u64,
    /// Whether the worker really starts sandboxes when it receives StartSandboxes.
    pub(crate) starts_work: bool,
    /// Whether sandbox starts begin but never complete, as on a stalled disk.
    pub(crate) starts_hang: AtomicBool,
    /// Whether the worker reports that its disk stalls.
    disk_stalls: AtomicBool,
    /// Whether the worker sends heartbeats and acknowledges the invocations that it starts.
    /// Without heartbeats the gateway does not rate its health, so a busy host cannot eject it.
    pub(crate) heartbeats: bool,
    /// Whether gateways cannot reach the worker, while the leader still hears from it.
    pub(crate) out_of_reach: bool,
    /// Whether the worker sends and starts nothing for now, like a stopped process.
    pub(crate) frozen: watch::Sender<bool>,
    pub(crate) seen: Mutex<ReceivedRequests>,
    outs: Mutex<Vec<Sender>>,
    counts: FunctionCounters,
}

/// The fake worker's counters, by function.
#[derive(Debug, Default)]
struct FunctionCounters {
    /// The idle sandboxes.
    idle: Mutex<HashMap<String, u32>>,
    /// The number of sandbox starts that hang.
    starting: Mutex<HashMap<String, u32>>,
    /// The received invocations.
    received: Mutex<HashMap<String, u64>>,
}

/// The frames to one gateway. `None` closes the link.
type Sender = mpsc::Sender<Option<pb::WorkerFrame>>;

/// Adds to a function's counter.
fn add<N: AddAssign + Default>(counts: &Mutex<HashMap<String, N>>, function: String, more: N) {
    *counts.lock().entry(function).or_default() += more;
}

/// Returns a function's counter.
fn get<N: Copy + Default>(counts: &Mutex<HashMap<String, N>>, function: &str) -> N {
    let counts = counts.lock();
    counts.get(function).copied().unwrap_or_default()
}

impl FakeWorker {
    pub(crate) fn new(id: u64, permits: u32, warm: &[(&'static str, u32)]) -> Self {
        Self {
            id,
            permits: Mutex::new(permits),
            generation: 1,
            starts_work: true,
            starts_hang: AtomicBool::new(false),
            disk_stalls: AtomicBool::new(false),
            heartbeats: false,
            out_of_reach: false,
            frozen: watch::Sender::new(false),
            seen: Mutex::default(),
            outs: Mutex::default(),
            counts: FunctionCounters {
                idle: Mutex::new(
                    warm.iter()
                        .map(|(name, n)| ((*name).to_owned(), *n))
                        .collect(),
                ),
                ..FunctionCounters::default()
            },
        }
    }

    pub(crate) async fn serve(self: Arc<Self>) -> String {
        let NodeEnv { net, random, .. } = NodeEnv::system();
        let listener = net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let addr = listener.local_addr().to_string();
        let logs = FunctionLogsServer::new(FakeLogs(Arc::clone(&self)));
        let acceptor = Acceptor {
            cluster_id: "c".to_owned(),
            offers_local: false,
            random,
        };
        let on_link = move |link, _| serve_link(Arc::clone(&self), link);
        let listener = Box::new(LinkListener::new(listener, acceptor, on_link));
        let options = ServerOptions::default();
        let server = grpc::Server::new(Routes::new(logs), &options, &ClusterIdentity::unknown());
        tokio::spawn(server.serve(listener, CancellationToken::new()));
        addr
    }

    pub(crate) fn load(&self) -> pb::Load {
        let idle = self.counts.idle.lock();
        let starting = self.counts.starting.lock();
        pb::Load {
            incarnation: 1,
            free_memory_mib: 8_192,
            idle_memory_mib: 0,
            start_budget: 8,
            draining: false,
            disk_stalls: self.disk_stalls.load(SeqCst),
            saturated_cpus: 0,
            versions: idle
                .iter()
                .map(|(function, idle)| pb::VersionLoad {
                    version: Some(version(function, self.generation)),
                    idle: *idle,
                    starting: starting.get(function).copied().unwrap_or(0),
                    busy: 0,
                    received: self.received(function),
                    started_count: 0,
                    sandboxes: 0,
                    slots: 0,
                    charge_mib: 0,
                    is_cpu_bound: false,
                })
                .collect(),
            pools: vec![pb::PoolUse {
                pool: Some(pb::Pool {
                    account: ACCOUNT.into(),
                    function: String::new(),
                }),
                ceiling: *self.permits.lock(),
                in_flight: 0,
                sequence: 1,
                admitted: 0,
            }],
            complete: true,
        }
    }

    /// Grants permits and reports them.
    pub(crate) async fn grant(&self, permits: u32) {
        *self.permits.lock() = permits;
        self.report_load().await;
    }

    fn received(&self, function: &str) -> u64 {
        get(&self.counts.received, function)
    }

    async fn on_invoke(&self, out: &Sender, invoke: pb::Invoke, payload: Bytes) -> bool {
        self.seen.lock().invokes += 1;
        let id = invoke.id;
        let function = invoke.version.unwrap_or_default().function;
        if self.heartbeats && function != "leaves" {
            send(out, Out::Taken(pb::Taken { ids: vec![id] })).await;
        }
        add(&self.counts.received, function.clone(), 1);
        let received = self.received(&function);
        let idle = get(&self.counts.idle, &function);
        let reject = |reason: pb::invoke_rejection::Reason| {
            Out::Rejection(pb::InvokeRejection {
                id,
                reason: reason.into(),
                idle: 0,
                received,
            })
        };
        let response = |payload: Bytes, last| pb::Response {
            id,
            payload,
            last,
            idle,
            received,
            ..Default::default()
        };
        match function.as_str() {
            "echo" if payload.len() > 65_536 => {
                let mut rest = payload;
                let first = rest.split_to(65_536);
                send(out, Out::Response(response(first, false))).await;
                while !rest.is_empty() {
                    let payload = rest.split_to(rest.len().min(65_536));
                    let last = rest.is_empty();
                    send(out, Out::Chunk(pb::Chunk { id, payload, last })).await;
                }
            }
            "fails" => {
                let failed = pb::Response {
                    function_error: "Unhandled".into(),
                    log_tail: Bytes::from_static(b"START\n"),
                    ..response(Bytes::from_static(b"{\"errorType\":\"E\"}"), true)
                };
                send(out, Out::Response(failed)).await;
            }
            "no-permit" => send(out, reject(pb::invoke_rejection::Reason::NoPermit)).await,
            // Reject the first five invocations for lack of a permit, although the worker's load
            // reports claim that it has permits.
            "busy-at-first" if received <= 5 => {
                send(out, reject(pb::invoke_rejection::Reason::NoPermit)).await;
                send(out, Out::Load(self.load())).await;
            }
            "picky" if self.id == 1 => {
                send(out, reject(pb::invoke_rejection::Reason::SandboxDied)).await
            }
            "dies" => return false,
            "leaves" if self.id == 1 => {
                send(out, Out::Closing(pb::Closing {})).await;
                return false;
            }
            "holds" => {}
            "begins" => send(out, Out::Part(first_part(id))).await,
            "stops-at-work" => {
                self.frozen.send_replace(true);
            }
            _ => send(out, Out::Response(response(payload, true))).await,
        }
        true
    }
}

/// Returns the first part of a response that continues.
fn first_part(id: u64) -> pb::Part {
    pb::Part {
        id,
        payload: Bytes::from_static(b"1"),
        content_type: "text/plain".into(),
    }
}

pub(crate) const ACCOUNT: &str = "000000000000";

fn version(function: &str, generation: u64) -> pb::Version {
    pb::Version {
        account: ACCOUNT.into(),
        function: function.into(),
        version: "$LATEST".into(),
        generation,
    }
}

fn unknown(start: pb::StartSandboxes) -> pb::StartRejection {
    pb::StartRejection {
        version: start.version,
        reason: pb::start_rejection::Reason::UnknownVersion.into(),
        detail: String::new(),
    }
}

async fn send(out: &Sender, frame: Out) {
    let _ = out.send(Some(pb::WorkerFrame { frame: Some(frame) })).await;
}

fn serve_link(worker: Arc<FakeWorker>, link: WorkerLink) {
    let (out, queue) = mpsc::channel::<Option<pb::WorkerFrame>>(1_024);
    worker.outs.lock().push(out.clone());
    let outgoing = stream::unfold(queue, |mut queue| async move {
        let frame = match tokio::time::timeout(Duration::from_millis(250), queue.recv()).await {
            Ok(frame) => frame.flatten()?,
            // An empty frame keeps the link open, and tells the gateway nothing.
            Err(_) => pb::WorkerFrame::default(),
        };
        Some((frame, queue))
    });
    let (mut frames, writer) = link.start(outgoing.boxed(), Duration::from_secs(600));
    tokio::spawn(writer);
    tokio::spawn(async move {
        run(worker, out, &mut frames).await;
        // TCP drops the last frames if a socket is closed with unread data.
        frames.count().await;
    });
}

async fn heartbeat(worker: Arc<FakeWorker>, out: Sender) {
    let mut frozen = worker.frozen.subscribe();
    while !out.is_closed() {
        let _ = frozen.wait_for(|frozen| !frozen).await;
        send(&out, Out::Heartbeat(pb::StreamHeartbeat { sent_at_ms: 0 })).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn run(worker: Arc<FakeWorker>, out: Sender, frames: &mut IncomingFrames<pb::GatewayFrame>) {
    if worker.heartbeats {
        tokio::spawn(heartbeat(Arc::clone(&worker), out.clone()));
    }
    let mut frozen = worker.frozen.subscribe();
    send(&out, Out::Load(worker.load())).await;
    let mut partial: HashMap<u64, (pb::Invoke, BytesMut)> = HashMap::new();
    while let Some(Ok(frame)) = frames.next().await {
        let _ = frozen.wait_for(|frozen| !frozen).await;
        let whole = match frame.frame.unwrap() {
            In::Hello(_) | In::HeartbeatReply(_) | In::Credit(_) => None,
            In::Invoke(mut invoke) => {
                let first = std::mem::take(&mut invoke.payload);
                note_piece(&worker, first.len());
                let (id, last) = (invoke.id, invoke.last);
                partial.insert(id, (invoke, BytesMut::from(&first[..])));
                last.then_some(id)
            }
            In::Chunk(chunk) => {
                note_piece(&worker, chunk.payload.len());
                partial
                    .get_mut(&chunk.id)
                    .unwrap()
                    .1
                    .extend_from_slice(&chunk.payload);
                chunk.last.then_some(chunk.id)
            }
            In::Cancel(_) => {
                worker.seen.lock().cancels += 1;
                None
            }
            In::Start(start) if start.version.as_ref().unwrap().generation < worker.generation => {
                send(&out, Out::StartRejection(unknown(start))).await;
                None
            }
            In::Start(start) => {
                worker.seen.lock().starts.push(start.count);
                if worker.starts_work {
                    let name = start.version.unwrap().function;
                    let (ready, hanging) = if worker.starts_hang.load(SeqCst) {
                        (0, start.count)
                    } else {
                        (start.count, 0)
                    };
                    add(&worker.counts.idle, name.clone(), ready);
                    add(&worker.counts.starting, name, hanging);
                    send(&out, Out::Load(worker.load())).await;
                }
                None
            }
        };
        if let Some(id) = whole {
            let (invoke, payload) = partial.remove(&id).unwrap();
            if !worker.on_invoke(&out, invoke, payload.freeze()).await {
                let _ = out.send(None).await;
                worker.outs.lock().clear();
                return;
            }
        }
    }
}

fn note_piece(worker: &FakeWorker, length: usize) {
    let mut seen = worker.seen.lock();
    seen.largest_piece = seen.largest_piece.max(length);
}

impl FakeWorker {
    async fn report_load(&self) {
        let outs = self.outs.lock().clone();
        for out in outs {
            send(&out, Out::Load(self.load())).await;
        }
    }

    /// Reports that the disk stalls, or that it works again. In the second case, the hanging
    /// sandbox starts complete.
    pub(crate) async fn report_disk(&self, stalls: bool) {
        self.disk_stalls.store(stalls, SeqCst);
        if !stalls {
            self.starts_hang.store(false, SeqCst);
            let mut idle = self.counts.idle.lock();
            for (function, hung) in self.counts.starting.lock().drain() {
                *idle.entry(function).or_default() += hung;
            }
        }
        self.report_load().await;
    }

    /// Makes one sandbox of the function idle.
    pub(crate) async fn set_idle(&self, function: &str) {
        self.counts.idle.lock().insert(function.to_owned(), 1);
        self.report_load().await;
    }
}
