//! The task that keeps one link to a worker open. It connects, applies the worker's frames to the
//! worker's state tables, and reconnects after a disconnect. `outbox` has the frames to send.
//! `queue` and `worker` handle the meaning of the frames for waiting invocations.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use hearth_core::Backoff;
use hearth_core::ids::{Incarnation, MonotonicMs, PoolKey, VersionKey};
use hearth_core::worker_health::{HeartbeatInterval, ResponseStats};
use hearth_link::{IncomingFrames, SILENCE_MAX, Transport};
use hearth_node::shutdown::Shutdown;
use hearth_proto::convert::required_version;
use hearth_proto::internal::v1 as pb;
use pb::gateway_frame::Frame;
use pb::worker_frame::Frame as FromWorker;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Invoker;
use super::outbox::OutboxStream;
use super::queue::{FreeSandboxes, SharedSandboxes, StartRejection};
use super::tables::WorkerLoadReport;
use super::worker::Worker;

/// Bounds of the pause between attempts to connect. The pause doubles after each failure.
const BACKOFF: Backoff = Backoff::from_millis(50, 2_000);

/// The time for which frames are still read after a write has failed. They may be the last
/// responses of a worker that has closed the link.
const LAST_FRAMES: Duration = Duration::from_millis(250);

/// Keeps the stream open until the worker is removed or the gateway shuts down.
pub(super) async fn run(invoker: Arc<Invoker>, worker: Arc<Worker>, token: CancellationToken) {
    let mut backoff = BACKOFF.first;
    // The versions that the worker has reported on the current link.
    let mut known = HashSet::new();
    // Mark the worker as disconnected, which starts the timer after which it counts as unreachable.
    worker.tables.set_connected(false, invoker.now());
    loop {
        let began = invoker.now();
        tokio::select! {
            () = token.cancelled() => break,
            end = exchange(&invoker, &worker, &mut known) => {
                if let Err(error) = end {
                    info!(worker = %worker.id, addr = worker.addr, %error, "the stream to a worker failed");
                }
            }
        }
        lost(&invoker, &worker, &known);
        known.clear();
        if !worker.tables.is_listed() && !token.is_cancelled() {
            // The worker is no longer in the catalog, so this task exits on its own. Removing the
            // worker also drops the task's cancellation token.
            invoker.remove_worker(worker.id);
            return;
        }
        let lived = invoker.now().since(began);
        backoff = if u128::from(lived) > BACKOFF.limit.as_millis() {
            BACKOFF.first
        } else {
            BACKOFF.after(backoff)
        };
        tokio::select! {
            () = token.cancelled() => break,
            () = tokio::time::sleep(backoff) => {}
        }
    }
    lost(&invoker, &worker, &known);
}

pub(super) fn lost(invoker: &Arc<Invoker>, worker: &Arc<Worker>, known: &HashSet<VersionKey>) {
    let was_connected = worker.tables.is_connected();
    if was_connected {
        info!(worker = %worker.id, "the stream to a worker was lost");
    }
    let lost = worker.tables.set_connected(false, invoker.now());
    invoker.holders.on_lost(lost, worker);
    // The worker was marked as disconnected above, before its invocations are retried, so that they
    // do not return to it. Remove it from the queues only if its stream had been open. Otherwise
    // each failed attempt to connect would wake the waiting queues.
    if was_connected {
        invoker.forget_worker(worker.id, known);
    }
    worker.on_lost();
    invoker.on_connections_changed();
}

async fn exchange(
    invoker: &Arc<Invoker>,
    worker: &Arc<Worker>,
    known: &mut HashSet<VersionKey>,
) -> io::Result<()> {
    let link = invoker.parts.dialer.link(worker.id, &worker.addr).await?;
    let transport = link.transport();
    let outgoing = open_outbox(invoker, worker, transport).boxed();
    let (frames, writer) = link.start(outgoing, SILENCE_MAX);
    let writing = async {
        let error = writer.await.err()?;
        tokio::time::sleep(LAST_FRAMES).await;
        Some(error)
    };
    tokio::select! {
        end = read(invoker, worker, known, frames, transport) => end,
        Some(error) = writing => Err(error),
    }
}

fn open_outbox(invoker: &Invoker, worker: &Worker, transport: Transport) -> OutboxStream {
    let (client_address, endpoint_info) =
        invoker.client_endpoint.get().cloned().unwrap_or_default();
    worker.set_local(transport != Transport::Network);
    worker.outbox.open(Frame::Hello(pb::GatewayHello {
        gateway_id: invoker.parts.node_id.0,
        client_address,
        endpoint_info,
    }))
}

/// Marks the worker as connected, and handles its frames until they end.
async fn read(
    invoker: &Arc<Invoker>,
    worker: &Arc<Worker>,
    known: &mut HashSet<VersionKey>,
    mut frames: IncomingFrames<pb::WorkerFrame>,
    transport: Transport,
) -> io::Result<()> {
    *worker.response_tracker() = ResponseStats::new(invoker.now());
    worker.tables.set_connected(true, invoker.now());
    invoker.on_connections_changed();
    info!(worker = %worker.id, addr = worker.addr, ?transport, "the stream to a worker is open");
    while let Some(frame) = frames.try_next().await? {
        if let Some(frame) = frame.frame {
            on_frame(invoker, worker, known, frame);
        }
    }
    Ok(())
}

fn on_frame(
    invoker: &Arc<Invoker>,
    worker: &Arc<Worker>,
    known: &mut HashSet<VersionKey>,
    frame: FromWorker,
) {
    let now = invoker.now();
    worker.response_tracker().on_frame(now);
    match frame {
        FromWorker::Taken(taken) => worker.on_taken(&taken.ids, now),
        FromWorker::Closing(_) => worker.on_closing(),
        FromWorker::Heartbeat(heartbeat) => on_heartbeat(invoker, worker, heartbeat.sent_at_ms),
        FromWorker::Response(response) => worker.on_response(response, now),
        FromWorker::Chunk(chunk) => worker.on_chunk(&chunk, now),
        FromWorker::Part(part) => worker.on_part(part),
        FromWorker::Rejection(rejected) => worker.on_rejected(&rejected, now),
        FromWorker::Load(load) => on_load(invoker, worker, known, &load, now),
        FromWorker::StartRejection(rejected) => on_start_rejected(invoker, worker, rejected, now),
    }
}

fn on_heartbeat(invoker: &Invoker, worker: &Worker, sent_at_ms: u64) {
    let interval = HeartbeatInterval::for_worker_count(invoker.workers.load().len());
    // Record the heartbeat before sending the response, so that the worker's lease never lasts
    // longer than this gateway assumes.
    worker
        .response_tracker()
        .on_heartbeat(interval, invoker.now());
    let response = Frame::HeartbeatReply(pb::HeartbeatReply {
        sent_at_ms,
        interval_ms: interval.interval_ms,
    });
    // Harmless: A worker that accepts no frames should not have its lease renewed.
    let _ = worker.outbox.push(response);
    invoker.heartbeats.notify_waiters();
}

pub(super) fn on_load(
    invoker: &Arc<Invoker>,
    worker: &Arc<Worker>,
    known: &mut HashSet<VersionKey>,
    load: &pb::Load,
    now: MonotonicMs,
) {
    worker.on_incarnation(Incarnation(load.incarnation));
    let pool_use = |p: &pb::PoolUse| {
        let key = PoolKey::try_from(p.pool.as_ref()?).ok()?;
        Some((key, p.ceiling, p.in_flight))
    };
    let moved = worker.tables.on_report(WorkerLoadReport {
        free_memory_mib: load.free_memory_mib,
        idle_memory_mib: load.idle_memory_mib,
        start_budget: load.start_budget,
        draining: load.draining,
        pools: load.pools.iter().filter_map(pool_use).collect(),
        complete: load.complete,
    });
    worker.tables.set_disk_stalls(load.disk_stalls);
    worker.tables.set_saturated_cpus(load.saturated_cpus);
    for pool in &moved.gained {
        invoker.holders.on_gained(pool, worker);
    }
    invoker.holders.on_lost(moved.lost, worker);
    for used in &load.pools {
        let Some(key) = used.pool.as_ref().and_then(|p| PoolKey::try_from(p).ok()) else {
            continue;
        };
        let slot = worker.tables.pool(&key);
        let others = slot.map_or(0, |slot| slot.on_admitted(used.admitted));
        if others > 0 {
            invoker.parts.catalog.quotas.on_others(&key, others, now);
        }
    }
    let mut named = HashSet::new();
    for version in &load.versions {
        let key = required_version(version.version.as_ref());
        let Ok(key) = key.inspect_err(|error| log_invalid_version(worker, error)) else {
            continue;
        };
        let free = FreeSandboxes {
            idle: version.idle,
            received: version.received,
        };
        let counts = [version.starting, version.busy];
        let queue = invoker.queue(&key);
        queue.on_sandboxes_started(worker, version.started_count, now);
        queue.on_measurements(worker, version.charge_mib, version.is_cpu_bound);
        if version.slots > 0 {
            let (slots, count) = (version.slots, version.sandboxes);
            queue.on_shared(worker, SharedSandboxes { slots, count });
        }
        queue.on_report(worker, free, counts, now);
        named.insert(key);
    }
    if load.complete {
        for missing in known.difference(&named) {
            invoker.queue(missing).on_no_sandboxes(worker);
        }
        known.clear();
    }
    known.extend(named);
    invoker.wake_waiting();
}

fn log_invalid_version(worker: &Worker, error: &impl std::fmt::Display) {
    warn!(worker = %worker.id, %error, "a worker reported an invalid version");
}

fn on_start_rejected(
    invoker: &Arc<Invoker>,
    worker: &Arc<Worker>,
    rejected: pb::StartRejection,
    now: MonotonicMs,
) {
    use pb::start_rejection::Reason;
    let key = required_version(rejected.version.as_ref());
    let Ok(key) = key.inspect_err(|error| log_invalid_version(worker, error)) else {
        return;
    };
    let why = match rejected.reason() {
        Reason::UnknownVersion => StartRejection::UnknownVersion,
        Reason::NotRunnable => StartRejection::NotRunnable(rejected.detail),
        Reason::NoMemory => StartRejection::NoMemory,
        Reason::Overloaded | Reason::Draining | Reason::Unspecified => StartRejection::Unavailable,
    };
    if invoker.queue(&key).on_start_rejected(worker, why, now) {
        invoker.refresh(&key);
    }
}

/// Starts the task.
pub(super) fn spawn(
    invoker: &Arc<Invoker>,
    worker: &Arc<Worker>,
    shutdown: &Shutdown,
    token: CancellationToken,
) {
    let task = run(Arc::clone(invoker), Arc::clone(worker), token);
    shutdown.spawn("worker stream", task);
}
