//! The session with the leader: registration, heartbeats, grants, and the preparation of code. The
//! rules of grants are in `hearth_core::permits`, and [`crate::pool::gates`] applies them. If the
//! leader is lost, the worker keeps its grants and only searches for a new leader.

mod capacity;
pub(crate) mod incarnation;
mod prepare;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use hearth_core::Backoff;
use hearth_core::ids::{GrantSequence, Incarnation, MonotonicMs};
use hearth_core::permits::{Grant, RenewalReply, ShrinkRequest, ShrinkResponse};
use hearth_node::grpc::with_deadline;
use hearth_node::health::Health;
use hearth_proto::convert::required_pool;
use hearth_proto::internal::v1 as pb;
use pb::worker_order::Order;
use pb::worker_registry_client::WorkerRegistryClient;
use pb::worker_report::Report;
use prepare::PrepareTasks;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use tracing::{debug, error, info, warn};

use crate::controllers::Controllers;
use crate::invoke::pool_use;
use crate::pool::Engine;

/// The time between heartbeats.
const HEARTBEAT: Duration = Duration::from_millis(500);

/// The time after which a silent leader counts as lost. It is longer than an election, during which
/// no leader can confirm a lease renewal. It is short enough that the worker reaches the next
/// leader before that leader declares it lost.
const SILENCE: Duration = Duration::from_millis(1_500);

/// The maximum number of reports in flight to the leader, which is enough for the responses to a
/// few grants and a heartbeat.
const REPORTS: usize = 256;

/// The backoff between rounds of asking all controllers for the leader. An election takes a second
/// or more. The pauses must stay well below two seconds, because a new leader tells gateways to
/// stop using a worker that has been silent for that long.
const SEARCH: Backoff = Backoff::from_millis(50, 500);

/// The information that the worker reports about itself.
#[derive(Debug, Clone)]
pub(crate) struct WorkerInfo {
    pub(crate) node_id: u64,
    pub(crate) addr: String,
    pub(crate) memory_mib: u64,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) lease_ms: u64,
}

/// The lists that the leader has received in this session. A heartbeat has only those that changed.
#[derive(Debug, Default)]
struct SentLists {
    runtimes: pb::Runtimes,
    charges: capacity::SentCharges,
}

/// The reason why a session ended.
#[derive(Debug, PartialEq, Eq)]
enum SessionEnd {
    /// The controller is not the leader. The value is the leader's address, if the controller named
    /// it.
    NotLeader(Option<String>),
    /// The connection or the controller failed. The value says whether the worker had been
    /// registered in this session.
    Lost(bool),
    /// This incarnation of the worker was superseded. The value says whether another process now
    /// has its node id.
    Superseded(bool),
    /// The controller rejects the worker's certificate or its labels, for this reason.
    Rejected(String),
    /// The worker is stopping.
    Left,
}

impl SessionEnd {
    /// Returns the outcome of a stream of orders that was closed, with or without an error.
    fn of_stream(error: Option<Status>, registered: bool) -> Self {
        let denial = error.filter(|status| status.code() == Code::PermissionDenied);
        let reason = denial.map(|status| status.message().to_owned());
        reason.map_or(Self::Lost(registered), Self::Rejected)
    }
}

/// Maintains a session with the current leader until the token is cancelled, and then returns the
/// permits to the leader. The caller must ensure that no function runs any more when it cancels the
/// token.
pub(crate) async fn run(
    engine: Arc<Engine>,
    controllers: Controllers,
    info: WorkerInfo,
    health: Health,
    token: CancellationToken,
) {
    let node_env = engine.node_env.clone();
    let mut search = LeaderSearch {
        engine,
        controllers,
        info,
        health,
    };
    search.report_health(false);
    let (mut hint, mut failed) = (None::<String>, 0_u32);
    let mut was_registered = false;
    while !token.is_cancelled() {
        // Try the leader that a controller last named first, and then all known controllers.
        let mut addrs: Vec<String> = hint.take().into_iter().collect();
        addrs.extend(search.controllers.in_random_order(&node_env));
        for addr in addrs {
            let ended = search.session(&addr, &token).await;
            search.report_health(false);
            match ended {
                SessionEnd::NotLeader(leader) => {
                    hint = leader.filter(|leader| *leader != addr);
                    if hint.is_some() {
                        break;
                    }
                }
                SessionEnd::Lost(true) => (failed, was_registered) = (0, true),
                SessionEnd::Rejected(reason) => {
                    warn!(controller = addr, reason, "the worker is rejected");
                    // Its permits may belong to other workers by now.
                    if was_registered {
                        return search.superseded(false);
                    }
                }
                SessionEnd::Lost(false) => {
                    debug!(controller = addr, "there is no session with the leader")
                }
                SessionEnd::Superseded(has_successor) => return search.superseded(has_successor),
                SessionEnd::Left => return,
            }
        }
        let pause = SEARCH.jittered(failed, node_env.random.u64());
        failed = failed.saturating_add(1);
        tokio::select! {
            () = token.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

fn log_no_session(controller: &str, cause: &impl std::fmt::Display) {
    info!(controller, %cause, "a controller did not open a session");
}

struct LeaderSearch {
    engine: Arc<Engine>,
    controllers: Controllers,
    info: WorkerInfo,
    health: Health,
}

impl LeaderSearch {
    fn report_health(&self, registered: bool) {
        let (ready, reason) = if registered {
            (true, "registered with the leader")
        } else if self.engine.gates.holds_grants() {
            (true, "no leader; serving with the existing grants")
        } else {
            (false, "no leader found, and the worker has no grants")
        };
        self.health.set_ready("session", ready, reason);
    }

    fn superseded(&self, has_successor: bool) {
        if has_successor {
            let reason =
                "another process has registered with this worker's node_id; stop one of them";
            error!(node = self.info.node_id, "{reason}");
            // The worker only becomes unready, and does not report a failure. A failed worker is
            // restarted and would supersede the other process, which would then do the same,
            // forever.
            self.health.set_ready("session", false, reason);
        } else {
            let reason = "the cluster no longer accepts this worker process; restart it";
            error!(node = self.info.node_id, "{reason}");
            self.health.fail("session", reason);
        }
        // The worker stays fenced: it accepts no invocation any more.
        self.engine.gates.on_reply(&RenewalReply::Superseded);
        self.engine.shared.changes.next();
    }

    fn runtimes(&self) -> pb::Runtimes {
        let sources = &self.engine.sources;
        sources.installer.report(sources.runtimes.installed())
    }

    fn register(&self, runtimes: Vec<String>) -> pb::WorkerReport {
        let renewal = self.engine.gates.renewal();
        report(Report::Register(pb::RegisterWorker {
            node_id: self.info.node_id,
            incarnation: self.engine.settings.incarnation,
            addr: self.info.addr.clone(),
            memory_mib: self.info.memory_mib,
            runtimes,
            labels: self.info.labels.clone().into_iter().collect(),
            pools: renewal.pools.iter().map(|(k, r)| pool_use(k, r)).collect(),
            release: hearth_node::version().to_owned(),
        }))
    }

    fn heartbeat(&self, sent: &mut SentLists) -> pb::WorkerReport {
        self.engine.gates.forget_closed();
        let renewal = self.engine.gates.renewal();
        let current = self.runtimes();
        let runtimes = (current != sent.runtimes).then(|| {
            sent.runtimes.clone_from(&current);
            current
        });
        report(Report::Heartbeat(pb::Heartbeat {
            sent_at_ms: renewal.sent_at.0,
            free_memory_mib: self.engine.shared.memory.free_mib(),
            // A drain is complete when no sandbox is left, so the final upload counts as one.
            sandboxes: (self.engine.sandbox_count()).max(self.engine.has_final_uploads().into()),
            pools: renewal.pools.iter().map(|(k, r)| pool_use(k, r)).collect(),
            draining: self.engine.is_draining(),
            session: renewal.session,
            runtimes,
            provisioned: self.engine.provisioned_report(),
            capacity: Some(capacity::report(&self.engine)),
            charges: sent.charges.update(self.engine.measured_charges()),
        }))
    }

    async fn session(&mut self, addr: &str, token: &CancellationToken) -> SessionEnd {
        let (reports, outgoing) = mpsc::channel(REPORTS);
        // The registration has only the names, so the first heartbeat reports the archives.
        let runtimes = pb::Runtimes {
            archives: Vec::new(),
            ..self.runtimes()
        };
        // The channel is new and empty, so this send cannot fail for lack of room.
        if reports
            .try_send(self.register(runtimes.names.clone()))
            .is_err()
        {
            return SessionEnd::Lost(false);
        }
        let channel = self.controllers.channel(addr);
        let Ok(channel) = channel.inspect_err(|error| log_no_session(addr, error)) else {
            return SessionEnd::Lost(false);
        };
        let mut client = WorkerRegistryClient::new(channel);
        let opening = client.session(ReceiverStream::new(outgoing));
        let opened = tokio::select! {
            () = token.cancelled() => return SessionEnd::Left,
            opened = with_deadline(opening, SILENCE) => opened,
        };
        match opened {
            Ok(orders) => {
                let orders = orders.into_inner();
                let charges = capacity::SentCharges::default();
                let sent = SentLists { runtimes, charges };
                self.follow(addr, orders, reports, sent, token).await
            }
            Err(status) if status.code() == Code::PermissionDenied => {
                SessionEnd::Rejected(status.message().to_owned())
            }
            Err(status) => {
                log_no_session(addr, &status.message());
                SessionEnd::Lost(false)
            }
        }
    }

    async fn follow(
        &self,
        addr: &str,
        mut orders: impl Stream<Item = Result<pb::WorkerOrder, Status>> + Unpin,
        reports: mpsc::Sender<pb::WorkerReport>,
        mut sent: SentLists,
        token: &CancellationToken,
    ) -> SessionEnd {
        let preparing = PrepareTasks::new(Arc::clone(&self.engine), reports.clone());
        let mut beat = tokio::time::interval(HEARTBEAT);
        beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut registered, mut silent_since) = (false, self.engine.node_env.clock.monotonic_ms());
        let mut is_ending = false;
        loop {
            let order = tokio::select! {
                // Poll the leader's orders first, because a leader whose messages are waiting here
                // must not count as silent.
                biased;
                order = orders.next() => order,
                () = token.cancelled() => {
                    drop(preparing);
                    if registered {
                        self.leave(orders, reports, &mut sent).await;
                    }
                    return SessionEnd::Left;
                }
                // Tell the leader about the stop right away. Otherwise it would keep granting
                // permits that this worker cannot use.
                () = self.engine.work.stopping.cancelled(), if !is_ending => {
                    is_ending = true;
                    beat.reset_immediately();
                    continue;
                }
                _ = beat.tick() => {
                    let now = self.engine.node_env.clock.monotonic_ms();
                    let silence = Duration::from_millis(now.saturating_sub(silent_since));
                    // If the report channel is full, the leader has stopped reading and counts as
                    // lost.
                    let full = registered && reports.try_send(self.heartbeat(&mut sent)).is_err();
                    if full || silence > SILENCE {
                        info!(controller = addr, "the leader does not respond");
                        return SessionEnd::Lost(registered);
                    }
                    continue;
                }
            };
            silent_since = self.engine.node_env.clock.monotonic_ms();
            let Some(Ok(order)) = order else {
                return SessionEnd::of_stream(order.and_then(Result::err), registered);
            };
            match order.order {
                Some(Order::NotLeader(not)) => {
                    return SessionEnd::NotLeader(Some(not.leader_addr).filter(|a| !a.is_empty()));
                }
                Some(Order::RegisterReply(response)) => {
                    registered = true;
                    info!(
                        controller = addr,
                        "the worker is registered with the leader"
                    );
                    self.on_registered(&response);
                    // Send a heartbeat right away, because the leader grants no permits to a worker
                    // before its first heartbeat.
                    beat.reset_immediately();
                }
                Some(Order::Renewal(renewal)) if renewal.superseded => {
                    return SessionEnd::Superseded(renewal.has_successor);
                }
                Some(order) => self.on_order(order, &reports, &preparing),
                None => {}
            }
        }
    }

    /// Returns the permits and closes the session. Otherwise the leader could not grant these
    /// permits to other workers for as long as an invocation might last, which is a quarter of an
    /// hour for some functions.
    async fn leave(
        &self,
        mut orders: impl Stream<Item = Result<pb::WorkerOrder, Status>> + Unpin,
        reports: mpsc::Sender<pb::WorkerReport>,
        sent: &mut SentLists,
    ) {
        // The leader closes the connection when it has read all reports. Its remaining orders must
        // be discarded: a grant would open a gate whose permits go to other workers.
        let until_closed = async { while let Some(Ok(_)) = orders.next().await {} };
        let leaving = async { tokio::join!(self.return_permits(reports, sent), until_closed) };
        if tokio::time::timeout(SILENCE, leaving).await.is_err() {
            warn!("the permits may not have reached the leader; it waits until they have expired");
        }
    }

    /// Returns all unused permits, and closes the report stream.
    async fn return_permits(&self, reports: mpsc::Sender<pb::WorkerReport>, sent: &mut SentLists) {
        // First send a heartbeat that marks the worker as draining, so that the leader grants it no
        // new permits.
        let heartbeat = self.heartbeat(sent);
        let closed = self.engine.gates.close_all();
        let pools = closed.iter().map(|(k, r)| pool_use(k, r)).collect();
        for message in [
            heartbeat,
            report(Report::Departure(pb::Departure { pools })),
        ] {
            if reports.send(message).await.is_err() {
                return;
            }
        }
    }

    fn on_registered(&self, response: &pb::RegisterReply) {
        self.engine.set_restore_id(response.restore_id.clone());
        self.report_health(true);
        if response.lease_ms != 0 && response.lease_ms != self.info.lease_ms {
            warn!(
                own_ms = self.info.lease_ms,
                leader_ms = response.lease_ms,
                "the option lease differs from the leader's: set the same value on all nodes"
            );
        }
    }

    fn on_order(
        &self,
        order: Order,
        reports: &mpsc::Sender<pb::WorkerReport>,
        preparing: &PrepareTasks,
    ) {
        let answered = match order {
            Order::Renewal(renewal) => {
                self.engine.gates.on_reply(&RenewalReply::Renewed {
                    session: renewal.session,
                    sent_at: MonotonicMs(renewal.sent_at_ms),
                });
                return;
            }
            Order::Grant(grant) => self.on_grant(&grant),
            Order::Shrink(shrink) => self.on_shrink(&shrink),
            Order::Prepare(prepare) => return preparing.begin(prepare),
            Order::SetReservations(order) => {
                return capacity::set_reservations(&self.engine, &order);
            }
            Order::SetDraining(order) => {
                return self.engine.order_drain(order.draining);
            }
            // The caller handles these orders.
            Order::NotLeader(_) | Order::RegisterReply(_) => return,
        };
        if let Some(response) = answered
            && reports.try_send(report(response)).is_err()
        {
            // Dropping the report is safe, because the leader repeats its request.
            debug!("a report to the leader was dropped");
        }
    }

    fn on_grant(&self, grant: &pb::Grant) -> Option<Report> {
        let pool = required_pool(grant.pool.as_ref())
            .inspect_err(|error| warn!(%error, "a grant was skipped"))
            .ok()?;
        let is_accepted = self.engine.gates.on_grant(&Grant {
            pool,
            n: grant.permits,
            sequence: GrantSequence(grant.sequence),
            incarnation: Incarnation(grant.incarnation),
            session: grant.session,
        });
        is_accepted.then(|| {
            Report::GrantAck(pb::GrantAck {
                pool: grant.pool.clone(),
                sequence: grant.sequence,
            })
        })
    }

    fn on_shrink(&self, shrink: &pb::Shrink) -> Option<Report> {
        let pool = required_pool(shrink.pool.as_ref())
            .inspect_err(|error| warn!(%error, "a shrink was skipped"))
            .ok()?;
        let response = self.engine.gates.on_shrink(&ShrinkRequest {
            pool,
            n: shrink.permits,
            base: GrantSequence(shrink.base_sequence),
            incarnation: Incarnation(shrink.incarnation),
            session: shrink.session,
        })?;
        Some(shrink_response(&response))
    }
}

fn shrink_response(response: &ShrinkResponse) -> Report {
    Report::ShrinkReply(pb::ShrinkReply {
        pool: Some((&response.pool).into()),
        permits: response.n,
        base_sequence: response.base.0,
    })
}

fn report(report: Report) -> pb::WorkerReport {
    pb::WorkerReport {
        report: Some(report),
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use hearth_node::NodeEnv;
    use hearth_node::grpc::{ChannelOptions, ClusterIdentity};

    use super::*;
    use crate::test_support::ACCOUNT;
    use crate::worker::Worker;
    use crate::worker::tests::lone_worker;

    fn search(worker: &Worker) -> LeaderSearch {
        let node_env = NodeEnv::system();
        let health = Health::default();
        let (options, identity) = (ChannelOptions::default(), ClusterIdentity::unknown());
        LeaderSearch {
            engine: Arc::clone(&worker.engine),
            controllers: Controllers::new(Vec::new(), node_env, options, identity),
            info: WorkerInfo {
                node_id: 7,
                addr: String::new(),
                memory_mib: 1_000,
                labels: BTreeMap::new(),
                lease_ms: 30_000,
            },
            health,
        }
    }

    fn order_message(order: Order) -> Result<pb::WorkerOrder, Status> {
        Ok(pb::WorkerOrder { order: Some(order) })
    }

    fn registered() -> Order {
        Order::RegisterReply(pb::RegisterReply {
            lease_ms: 30_000,
            restore_id: String::new(),
        })
    }

    /// Without an immediate heartbeat, a newly registered worker would get no permits for half a
    /// second, and after a leader change that would affect all workers. The leader would also keep
    /// granting permits to a worker that is about to leave.
    #[tokio::test]
    async fn a_leader_hears_a_worker_at_once_when_it_begins_and_when_it_ends() {
        let (worker, _, _dir) = lone_worker().await;
        let search = search(&worker);
        let (reports, mut received) = mpsc::channel(REPORTS);
        let orders = stream::iter([order_message(registered())]).chain(stream::pending());
        let token = CancellationToken::new();
        let following = search.follow("leader", orders, reports, SentLists::default(), &token);
        let mut following = std::pin::pin!(following);
        for is_ending in [false, true] {
            if is_ending {
                worker.engine.work.stopping.cancel();
            }
            let report = tokio::select! {
                biased;
                ended = &mut following => panic!("{ended:?}"),
                report = received.recv() => report.unwrap().report,
                () = tokio::time::sleep(HEARTBEAT * 3 / 4) => panic!("ending: {is_ending}"),
            };
            assert!(matches!(report, Some(Report::Heartbeat(_))), "{report:?}");
        }
    }

    /// The leader gives the permits of such a grant to other workers.
    #[tokio::test]
    async fn a_grant_that_arrives_after_the_departure_opens_no_gate() {
        let (worker, _, _dir) = lone_worker().await;
        let search = search(&worker);
        let grant = pb::Grant {
            pool: Some(pb::Pool {
                account: ACCOUNT.into(),
                function: "g".into(),
            }),
            permits: 3,
            sequence: 5,
            incarnation: worker.incarnation.0,
            session: worker.engine.gates.renewal().session,
        };
        let (say, orders) = mpsc::channel(2);
        say.try_send(order_message(registered())).unwrap();
        let (reports, mut received) = mpsc::channel::<pb::WorkerReport>(REPORTS);
        let leader = async {
            let mut last = None;
            while let Some(report) = received.recv().await {
                last = report.report;
            }
            say.try_send(order_message(Order::Grant(grant))).unwrap();
            // The leader closes its order stream when the worker closes its report stream.
            drop(say);
            last
        };
        let token = CancellationToken::new();
        token.cancel();
        let orders = ReceiverStream::new(orders);
        let following = search.follow("leader", orders, reports, SentLists::default(), &token);
        let (ended, last) = tokio::join!(following, leader);
        assert_eq!(ended, SessionEnd::Left);
        assert!(matches!(last, Some(Report::Departure(_))), "{last:?}");
        assert!(!worker.engine.gates.holds_grants());
    }
}
