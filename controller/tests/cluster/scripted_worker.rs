//! The scripted worker: it follows the protocol and runs nothing. Its permits and its session are
//! real, but it has no sandboxes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::ids::{GrantSequence, Incarnation, MonotonicMs, NodeId, PoolKey};
use hearth_core::permits::{
    AcquireResult, Grant, Permit, PoolReport, RenewalReply, ShrinkRequest, ShrinkResponse,
    WorkerPermits,
};
use hearth_node::clock::{Clock, SystemClock};
use hearth_node::grpc::ClusterChannel;
use hearth_proto::convert;
use hearth_proto::internal::v1 as pb;
use parking_lot::{Mutex, MutexGuard};
use pb::worker_order::Order;
use pb::worker_registry_client::WorkerRegistryClient;
use pb::worker_report::Report;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::harness::{Cluster, name, until};

const HEARTBEAT: Duration = Duration::from_millis(50);

/// The state of the worker.
pub(crate) struct ScriptedState {
    permits: WorkerPermits,
    held: Vec<(PoolKey, Permit)>,
    /// The `Prepare` orders that the worker has received, in order of arrival.
    pub(crate) prepared: Vec<pb::Prepare>,
    /// The lists of reservations that the worker has received, in order of arrival.
    pub(crate) reservations: Vec<Vec<pb::Reservation>>,
    /// The charges that each heartbeat reports.
    pub(crate) charges: Option<pb::MeasuredCharges>,
    /// Whether the worker opens no new session.
    pub(crate) is_paused: bool,
    /// The number of grants that the worker has ignored. With `None`, it accepts them.
    pub(crate) ignored_grants: Option<u32>,
    /// The controller with which the worker has its session.
    pub(crate) leader: Option<u64>,
    /// Time at which the newest acknowledged heartbeat was sent.
    pub(crate) heard_at: MonotonicMs,
    pub(crate) is_superseded: bool,
    pub(crate) has_successor: bool,
    /// The result that the worker reports for a `Prepare` order. With `None`, it does not respond.
    pub(crate) prepare_result: Option<Result<(), String>>,
}

/// A fake worker for tests. Dropping it stops it without notifying the leader, like a crash.
pub(crate) struct ScriptedWorker {
    pub(crate) known: Arc<Mutex<ScriptedState>>,
    leaving: CancellationToken,
    _stop: DropGuard,
}

fn now() -> MonotonicMs {
    MonotonicMs(SystemClock.monotonic_ms())
}

impl ScriptedWorker {
    /// Starts a worker and waits for its session.
    pub(crate) async fn start(cluster: &Cluster, id: u64, incarnation: u64) -> Self {
        Self::start_with(cluster, id, incarnation, 30_000).await
    }

    /// Starts a worker like `start`, with a custom lease duration (TTL_w).
    pub(crate) async fn start_with(
        cluster: &Cluster,
        id: u64,
        incarnation: u64,
        ttl_ms: u64,
    ) -> Self {
        let permits = WorkerPermits::new(NodeId(id), Incarnation(incarnation), ttl_ms, now());
        let known = Arc::new(Mutex::new(ScriptedState {
            permits,
            held: Vec::new(),
            prepared: Vec::new(),
            reservations: Vec::new(),
            charges: None,
            is_paused: false,
            ignored_grants: None,
            leader: None,
            heard_at: now(),
            is_superseded: false,
            has_successor: false,
            prepare_result: Some(Ok(())),
        }));
        let (stop, leaving) = (CancellationToken::new(), CancellationToken::new());
        let task = SessionTask {
            register: pb::RegisterWorker {
                node_id: id,
                incarnation,
                addr: format!("worker-{id}:1"),
                memory_mib: 4_096,
                runtimes: vec!["python3.11".into()],
                ..pb::RegisterWorker::default()
            },
            channels: cluster
                .nodes
                .keys()
                .map(|id| (*id, cluster.channel(*id)))
                .collect(),
            known: Arc::clone(&known),
            leaving: leaving.clone(),
        };
        let token = stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = token.cancelled() => {}
                () = task.run() => {}
            }
        });
        let worker = Self {
            known,
            leaving,
            _stop: stop.drop_guard(),
        };
        until("a session", async || {
            let known = worker.known();
            (known.leader.is_some() || known.is_superseded).then_some(())
        })
        .await;
        worker
    }

    /// Stops the worker gracefully: it releases its permits, and waits until the leader closes the
    /// session.
    pub(crate) async fn leave(self) {
        self.leaving.cancel();
        until("the end of the session", async || {
            self.known().leader.is_none().then_some(())
        })
        .await;
    }

    pub(crate) fn known(&self) -> MutexGuard<'_, ScriptedState> {
        self.known.lock()
    }

    /// Acquires a permit and holds it.
    pub(crate) fn acquire(&self, pool: &PoolKey) -> bool {
        Self::acquire_of(&self.known, pool)
    }

    /// Acquires a permit through a worker's state alone, for a worker that has no connection.
    pub(crate) fn acquire_of(known: &Mutex<ScriptedState>, pool: &PoolKey) -> bool {
        let mut known = known.lock();
        match known.permits.try_acquire(pool, now()) {
            AcquireResult::Permit(permit) => {
                known.held.push((pool.clone(), permit));
                true
            }
            AcquireResult::NoPermit | AcquireResult::Fenced => false,
        }
    }

    pub(crate) fn ceiling(&self, pool: &PoolKey) -> u32 {
        self.known().permits.report(pool, now()).ceiling
    }
}

fn shrink_response(response: &ShrinkResponse) -> Report {
    Report::ShrinkReply(pb::ShrinkReply {
        pool: Some((&response.pool).into()),
        permits: response.n,
        base_sequence: response.base.0,
    })
}

fn pool_uses(reports: &[(PoolKey, PoolReport)]) -> Vec<pb::PoolUse> {
    let pools = reports.iter().map(|(pool, report)| pb::PoolUse {
        pool: Some(pool.into()),
        ceiling: report.ceiling,
        in_flight: report.in_flight,
        sequence: report.sequence.0,
        admitted: 0,
    });
    pools.collect()
}

struct SessionTask {
    register: pb::RegisterWorker,
    channels: BTreeMap<u64, ClusterChannel>,
    known: Arc<Mutex<ScriptedState>>,
    leaving: CancellationToken,
}

impl SessionTask {
    /// Tries the controllers in turn until it finds the leader, and runs the session there.
    async fn run(self) {
        loop {
            for (id, channel) in &self.channels {
                if self.known.lock().is_paused {
                    break;
                }
                self.session(*id, channel.clone()).await;
                let mut known = self.known.lock();
                known.leader = None;
                if known.is_superseded || self.leaving.is_cancelled() {
                    return;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn session(&self, controller: u64, channel: ClusterChannel) {
        let (reports, stream) = mpsc::channel(64);
        let send = async |report| {
            let report = pb::WorkerReport {
                report: Some(report),
            };
            // Ignore a send failure, because the end of the session is detected on the stream of
            // orders.
            let _ = reports.send(report).await;
        };
        send(Report::Register(self.register.clone())).await;
        let mut client = WorkerRegistryClient::new(channel);
        let Ok(orders) = client.session(ReceiverStream::new(stream)).await else {
            return;
        };
        let mut orders = orders.into_inner();
        let mut heartbeat = tokio::time::interval(HEARTBEAT);
        let mut is_registered = false;
        loop {
            tokio::select! {
                order = orders.message() => {
                    let Ok(Some(pb::WorkerOrder { order: Some(order) })) = order else {
                        return;
                    };
                    match &order {
                        Order::NotLeader(hint) => {
                            assert!(hint.leader_id == 0 || hint.leader_addr == name(hint.leader_id));
                            return;
                        }
                        Order::RegisterReply(_) => {
                            is_registered = true;
                            self.known.lock().leader = Some(controller);
                        }
                        _ => {}
                    }
                    if let Some(report) = self.on_order(order) {
                        send(report).await;
                        // Send a heartbeat at once. This is the hardest timing for the leader,
                        // because the report arrives before the change is committed.
                        heartbeat.reset_immediately();
                    }
                }
                _ = heartbeat.tick(), if is_registered => {
                    let heartbeat = self.heartbeat();
                    send(Report::Heartbeat(heartbeat)).await;
                }
                () = self.leaving.cancelled() => break,
            }
        }
        let draining = pb::Heartbeat {
            draining: true,
            ..self.heartbeat()
        };
        send(Report::Heartbeat(draining)).await;
        let pools = pool_uses(&self.known.lock().permits.close_all());
        send(Report::Departure(pb::Departure { pools })).await;
        drop(reports);
        while let Ok(Some(_)) = orders.message().await {}
    }

    fn heartbeat(&self) -> pb::Heartbeat {
        let renewal = self.known.lock().permits.renewal(now());
        pb::Heartbeat {
            sent_at_ms: renewal.sent_at.0,
            free_memory_mib: 4_096,
            sandboxes: 0,
            pools: pool_uses(&renewal.pools),
            draining: false,
            session: renewal.session,
            runtimes: None,
            provisioned: Vec::new(),
            capacity: Some(pb::WorkerCapacity {
                total_mib: 4_096,
                free_mib: 4_096,
                ..pb::WorkerCapacity::default()
            }),
            charges: self.known.lock().charges.clone(),
        }
    }

    fn on_order(&self, order: Order) -> Option<Report> {
        let mut known = self.known.lock();
        match order {
            Order::NotLeader(_) | Order::RegisterReply(_) | Order::SetDraining(_) => None,
            Order::SetReservations(order) => {
                known.reservations.push(order.reservations);
                None
            }
            Order::Renewal(renewal) => {
                known.is_superseded |= renewal.superseded;
                known.has_successor |= renewal.has_successor;
                known.heard_at = MonotonicMs(renewal.sent_at_ms);
                let reply = if renewal.superseded {
                    RenewalReply::Superseded
                } else {
                    RenewalReply::Renewed {
                        session: renewal.session,
                        sent_at: MonotonicMs(renewal.sent_at_ms),
                    }
                };
                known.permits.on_reply(&reply, now());
                None
            }
            Order::Grant(grant) => {
                if let Some(count) = &mut known.ignored_grants {
                    *count += 1;
                    return None;
                }
                let taken = pb::GrantAck {
                    pool: grant.pool.clone(),
                    sequence: grant.sequence,
                };
                let grant = Grant {
                    pool: convert::required_pool(grant.pool.as_ref()).unwrap(),
                    n: grant.permits,
                    sequence: GrantSequence(grant.sequence),
                    incarnation: Incarnation(grant.incarnation),
                    session: grant.session,
                };
                let is_new = known.permits.on_grant(&grant, now());
                is_new.then_some(Report::GrantAck(taken))
            }
            Order::Shrink(shrink) => {
                let shrink = ShrinkRequest {
                    pool: convert::required_pool(shrink.pool.as_ref()).unwrap(),
                    n: shrink.permits,
                    base: GrantSequence(shrink.base_sequence),
                    incarnation: Incarnation(shrink.incarnation),
                    session: shrink.session,
                };
                let response = known.permits.on_shrink(&shrink, now())?;
                Some(shrink_response(&response))
            }
            Order::Prepare(prepare) => {
                known.prepared.push(prepare.clone());
                let response = known.prepare_result.clone()?;
                Some(Report::PrepareReply(pb::PrepareReply {
                    account: prepare.account,
                    function: prepare.function,
                    version: prepare.version,
                    generation: prepare.generation,
                    ok: response.is_ok(),
                    reason_code: "InvalidZipFileException".into(),
                    reason: response.err().unwrap_or_default(),
                }))
            }
        }
    }
}
