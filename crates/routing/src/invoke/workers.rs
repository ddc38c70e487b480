//! The workers of the catalog and their streams. This module also removes queues that are not used
//! any more.

use std::collections::HashSet;
use std::sync::Arc;

use hearth_core::ids::{AccountId, Incarnation, NodeId, VersionKey};
use hearth_core::isolation::may_store_records;
use hearth_core::provider::Labels;

use super::queue::VersionQueue;
use super::worker::Worker;
use super::{Invoker, stream};

/// A worker as the catalog lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WorkerAddress {
    pub(crate) id: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) addr: String,
    pub(crate) draining: bool,
    pub(crate) labels: Labels,
}

impl Invoker {
    /// Returns the known workers, each with its address if it is connected.
    pub fn addresses(&self) -> Vec<(NodeId, Option<String>)> {
        let workers = self.workers.load();
        let address = |worker: &Arc<Worker>| {
            let is_connected = worker.tables.is_connected();
            (worker.id, is_connected.then(|| worker.addr.clone()))
        };
        workers.iter().map(address).collect()
    }

    /// Whether a known worker may store records of the account. `None` stands for all accounts.
    pub fn may_store_records(&self, id: NodeId, account: Option<&AccountId>) -> bool {
        let worker = self.worker(id);
        worker.is_some_and(|worker| may_store_records(&worker.labels, account))
    }

    /// Whether the known workers are all workers of the cluster. A gateway that has just started
    /// does not know them yet.
    pub fn knows_all_workers(&self) -> bool {
        self.parts.catalog.is_complete()
    }

    pub(super) fn worker(&self, id: NodeId) -> Option<Arc<Worker>> {
        let workers = self.workers.load();
        let index = workers.binary_search_by_key(&id, |worker| worker.id).ok()?;
        Some(Arc::clone(&workers[index]))
    }

    /// Applies a catalog update: a worker joined, returned, moved or is draining.
    pub(crate) fn set_worker(self: &Arc<Self>, address: WorkerAddress) {
        if let Some(worker) = self.worker(address.id) {
            if worker.incarnation() > address.incarnation {
                // The update is stale: that incarnation of the worker has exited.
                return;
            }
            if worker.addr == address.addr
                && worker.labels == address.labels
                && worker.adopt_incarnation(address.incarnation)
            {
                worker.tables.set_draining(address.draining);
                worker.tables.set_listed(true);
                return;
            }
            self.remove_worker(address.id);
        }
        let worker = Worker::new(address.id, address.incarnation, address.addr);
        let worker = Arc::new(worker.with_labels(address.labels));
        worker.tables.set_draining(address.draining);
        self.workers.rcu(|workers| {
            let mut workers = Vec::clone(workers);
            let index = workers.partition_point(|other| other.id < worker.id);
            workers.insert(index, Arc::clone(&worker));
            workers
        });
        let token = self.parts.shutdown.token().child_token();
        self.streams.lock().insert(worker.id, token.clone());
        stream::spawn(self, &worker, &self.parts.shutdown, token);
    }

    /// Marks a worker that the catalog no longer lists: it was removed, or the leader does not hear
    /// from it. While the stream is open, running invocations may finish, however slow the worker
    /// is: the stream of a dead worker ends after [`hearth_link::SILENCE_MAX`]. The worker gets no
    /// new invocations, and is dropped when its stream ends.
    pub(crate) fn unlist_worker(&self, id: NodeId) {
        let Some(worker) = self.worker(id) else {
            return;
        };
        if worker.tables.is_connected() && worker.tables.local_in_flight() > 0 {
            worker.tables.set_draining(true);
            worker.tables.set_listed(false);
        } else {
            self.remove_worker(id);
        }
    }

    /// Drops the workers that the catalog no longer lists and that have no work left for this
    /// gateway.
    pub(super) fn drop_unlisted(&self) {
        for worker in self.workers.load().iter() {
            if !worker.tables.is_listed() && worker.tables.local_in_flight() == 0 {
                self.remove_worker(worker.id);
            }
        }
    }

    /// Removes a worker and closes its stream.
    pub(crate) fn remove_worker(&self, id: NodeId) {
        let token = self.streams.lock().remove(&id);
        if let Some(token) = token {
            token.cancel();
        }
        self.workers.rcu(|workers| {
            workers
                .iter()
                .filter(|w| w.id != id)
                .cloned()
                .collect::<Vec<_>>()
        });
        self.on_connections_changed();
    }

    /// Removes the workers that a complete snapshot of the catalog does not list.
    pub(crate) fn retain_workers(&self, named: impl Fn(NodeId) -> bool) {
        let removed: Vec<NodeId> = self
            .workers
            .load()
            .iter()
            .map(|w| w.id)
            .filter(|id| !named(*id))
            .collect();
        removed.into_iter().for_each(|id| self.unlist_worker(id));
        self.on_connections_changed();
    }

    /// Reports the number of open streams to the health check. A gateway that reaches none of the
    /// workers is not ready, because another one may reach them. In a cluster without workers it is
    /// ready, because most APIs need none.
    pub(super) fn on_connections_changed(&self) {
        let workers = self.workers.load();
        let up = workers.iter().filter(|w| w.tables.is_connected()).count();
        let reason = format!("{up} of {} workers connected", workers.len());
        let is_ready = up > 0 || workers.is_empty();
        self.parts.health.set_ready("workers", is_ready, reason);
        self.parts
            .metrics
            .worker_streams
            .set(i64::try_from(up).unwrap_or(i64::MAX));
        self.wake_waiting();
    }

    /// Removes an unreachable worker from the queues of the versions that it has `reported`, and
    /// from those that may be waiting for a start on it.
    pub(super) fn forget_worker(&self, id: NodeId, reported: &HashSet<VersionKey>) {
        let waiting: Vec<_> = self.active().values().cloned().collect();
        let reported = reported.iter().filter_map(|key| self.queues.get(key));
        reported.chain(waiting).for_each(|queue| queue.forget(id));
    }

    /// Makes sure that the queue is registered, so that worker reports reach it. The periodic sweep
    /// may have removed it just as an invocation started waiting, in which case it is registered
    /// again. Returns false if another queue has taken its place.
    pub(super) fn ensure_registered(&self, queue: &Arc<VersionQueue>) -> bool {
        let found = self
            .queues
            .get_or_insert_with(&queue.key, || Arc::clone(queue));
        Arc::ptr_eq(&found, queue)
    }

    /// Drops queues without waiting invocations and without sandboxes on any worker.
    pub(crate) fn sweep(&self) {
        let now = self.now();
        self.queues.retain(|_, queue| !queue.is_unused(now));
        self.parts.catalog.quotas.sweep();
        self.parts
            .metrics
            .queues
            .set(i64::try_from(self.queues.len()).unwrap_or(i64::MAX));
        let active = self.active.lock();
        let waiting: usize = active.values().map(|queue| queue.waiting()).sum();
        self.parts
            .metrics
            .waiting
            .set(i64::try_from(waiting).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;
    use hearth_core::ids::Version;
    use hearth_core::worker_health::WorkerHealth;
    use hearth_node::NodeEnv;
    use hearth_node::clock::ManualClock;
    use hearth_node::grpc::ClusterIdentity;
    use hearth_node::health::Health;
    use hearth_node::shutdown::Shutdown;
    use hearth_proto::internal::v1 as pb;

    use super::*;
    use crate::catalog::{Catalog, FunctionLookup};
    use crate::channel::Dialer;
    use crate::controllers::ControllerClient;
    use crate::invoke::{CapacityClient, InvokerDeps};
    use crate::metrics::Metrics;

    /// Creates an invoker without a cluster.
    fn invoker() -> Arc<Invoker> {
        invoker_with(NodeEnv::system())
    }

    fn invoker_with(node_env: NodeEnv) -> Arc<Invoker> {
        let health = Health::default();
        let dialer = Dialer::new(Arc::clone(&node_env.net), ClusterIdentity::unknown());
        let timeout = Duration::from_secs(1);
        let controllers = ControllerClient::new(&[], &dialer, &node_env, timeout).unwrap();
        let (controllers, catalog) = (
            Arc::new(controllers),
            Arc::new(Catalog::new("us-east-1".into())),
        );
        let lookups = FunctionLookup::new(&catalog, &controllers, &node_env.clock);
        let capacity = CapacityClient::new(controllers, Arc::clone(&node_env.clock));
        Arc::new(Invoker::new(InvokerDeps {
            records: Arc::default(),
            node_id: NodeId(9),
            node_env,
            dialer,
            shutdown: Shutdown::new(health.clone()),
            health,
            metrics: Metrics::register(&hearth_node::metrics::Metrics::new("gateway")),
            queue_timeout: timeout,
            capacity,
            catalog,
            lookups: Arc::new(lookups),
        }))
    }

    fn address(incarnation: u64) -> WorkerAddress {
        WorkerAddress {
            id: NodeId(1),
            incarnation: Incarnation(incarnation),
            addr: "127.0.0.1:1".into(),
            draining: false,
            labels: Labels::new(),
        }
    }

    fn key() -> VersionKey {
        VersionKey {
            account: "000000000000".parse().unwrap(),
            function: "f".parse().unwrap(),
            version: Version::Latest,
            generation: 1,
            tenant: None,
        }
    }

    #[tokio::test]
    async fn an_earlier_incarnation_does_not_replace_a_later_one() {
        let invoker = invoker();
        for (reported, known) in [(5, 5), (4, 5), (6, 6)] {
            invoker.set_worker(address(reported));
            let workers = invoker.workers.load_full();
            let lives: Vec<u64> = workers.iter().map(|w| w.incarnation().0).collect();
            assert_eq!(lives, [known], "{reported}");
        }
        invoker.parts.shutdown.start();
    }

    /// The worker's stream was open again before the catalog reported the restart.
    #[tokio::test]
    async fn late_updates_of_a_restart_leave_the_stream_to_the_restarted_worker_alone() {
        let invoker = invoker();
        invoker.set_worker(address(5));
        let worker = Arc::clone(&invoker.workers.load_full()[0]);
        let load = pb::Load {
            incarnation: 6,
            ..pb::Load::default()
        };
        stream::on_load(&invoker, &worker, &mut HashSet::new(), &load, invoker.now());
        for (reported, is_same) in [(5, true), (6, true), (5, true), (7, false)] {
            invoker.set_worker(address(reported));
            let workers = invoker.workers.load_full();
            assert_eq!(Arc::ptr_eq(&workers[0], &worker), is_same, "{reported}");
        }
        invoker.parts.shutdown.start();
    }

    #[tokio::test]
    async fn an_unlisted_worker_finishes_its_invocations_however_slow_it_is() {
        use WorkerHealth::{Ejected, Healthy, Probing};
        for health in [Healthy, Probing, Ejected] {
            let invoker = invoker();
            invoker.set_worker(address(1));
            let worker = invoker.worker(NodeId(1)).unwrap();
            worker.tables.set_connected(true, invoker.now());
            worker.tables.set_health(health);
            worker.tables.on_sent();
            invoker.unlist_worker(worker.id);
            invoker.drop_unlisted();
            assert!(invoker.worker(worker.id).is_some(), "{health:?}");
            assert!(!worker.tables.accepts_work(), "{health:?}");
            worker.tables.on_completed();
            invoker.drop_unlisted();
            assert!(invoker.worker(worker.id).is_none(), "{health:?}");
            invoker.parts.shutdown.start();
        }
    }

    #[test]
    fn queues_are_notified_once_when_a_stream_is_lost() {
        let invoker = invoker();
        let worker = Arc::new(Worker::new(NodeId(1), Incarnation(1), String::new()));
        let queue = invoker.queue(&key());
        let known = HashSet::from([key()]);
        let is_notified = || queue.changed.notified().now_or_never().is_some();
        stream::lost(&invoker, &worker, &known);
        assert!(!is_notified());
        worker.tables.set_connected(true, invoker.now());
        stream::lost(&invoker, &worker, &known);
        assert!(is_notified());
        stream::lost(&invoker, &worker, &known);
        assert!(!is_notified());
    }

    #[test]
    fn reports_of_many_workers_do_not_wake_a_waiting_queue_each() {
        let clock = Arc::new(ManualClock::new(0));
        let invoker = invoker_with(NodeEnv {
            clock: clock.clone(),
            ..NodeEnv::system()
        });
        let queue = invoker.queue(&key());
        let is_woken = || {
            invoker.wake_waiting();
            queue.changed.notified().now_or_never().is_some()
        };
        clock.advance_ms(1_000);
        assert!(!is_woken(), "nobody waits");
        let mut active = invoker.active.lock();
        active.insert(key(), Arc::clone(&queue));
        drop(active);
        assert!(is_woken());
        clock.advance_ms(4);
        assert!(!is_woken());
        clock.advance_ms(1);
        assert!(is_woken());
    }

    #[test]
    fn a_queue_that_was_swept_while_somebody_came_is_found_again() {
        let (invoker, key) = (invoker(), key());
        let queue = invoker.queue(&key);
        invoker.sweep();
        assert!(invoker.ensure_registered(&queue));
        assert!(Arc::ptr_eq(&invoker.queue(&key), &queue));
        invoker.sweep();
        let other = invoker.queue(&key);
        assert!(
            !invoker.ensure_registered(&queue),
            "who waits there goes elsewhere"
        );
        assert!(invoker.ensure_registered(&other));
    }
}
