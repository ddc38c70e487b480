//! The leader's soft state, which is not persisted: sessions of workers, permits, capacity for
//! gateways, and reconciliation. One task owns all of it for one term of leadership. A new leader
//! builds it from reports.
//!
//! ```text
//!   WorkerRegistry.Session --Open, Report, Closed--+
//!   Control.NeedCapacity --------Need--------------+--> Term --propose--> log --> Done --+
//!                                                       ^ |                              |
//!                                            ticks -----+ +--orders--> sessions          |
//!                                                       +--------------------------------+
//! ```
//!
//! The rules are in `hearth_core::permits`, `reconcile::plan`, [`needs`] and [`commits`].

mod capacity;
mod commits;
mod level;
mod needs;
mod reservations;
mod sessions;
mod supervisor;
mod term;

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_core::capacity::{Capacity, UnbackedReservation};
use hearth_core::ids::{AccountId, NodeId};
use hearth_core::name::FunctionName;
use hearth_core::permits::PermitTiming;
use hearth_core::versions::ProvisionedStatus;
use hearth_proto::internal::v1 as pb;
pub(crate) use needs::NEED_DEADLINE_MS;
pub(crate) use supervisor::{LeaderDependencies, LeaderWatch, run};
pub(crate) use term::{LeaderTerm, TaskResult};
use tokio::sync::{mpsc, oneshot};

/// Maximum events queued for the leader task. When the queue is full, senders wait. The task
/// handles a full queue in a few milliseconds.
const EVENTS_MAX: usize = 1_024;
/// Maximum queued orders for one worker's connection. A worker with more is disconnected, and
/// reconnects.
pub(crate) const ORDERS_MAX: usize = 1_024;

/// Timeouts that the operator configures.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderOptions {
    pub(crate) timing: PermitTiming,
    /// The silence after which a worker is shown as unreachable, milliseconds.
    pub(crate) silent_after_ms: u64,
    /// The silence after which a worker is forgotten, milliseconds. 0 is never.
    pub(crate) forget_after_ms: u64,
}

/// An event for the leader's task.
#[derive(Debug)]
pub(crate) enum LeaderEvent {
    /// A worker opened a session.
    Open {
        /// The session's id, unique on this controller.
        session: u64,
        register: pb::RegisterWorker,
        /// The channel for orders. The leader closes it to end the session.
        orders: mpsc::Sender<pb::WorkerOrder>,
    },
    /// A worker sent a report.
    Report {
        session: u64,
        worker: u64,
        report: pb::worker_report::Report,
    },
    /// A session's connection closed.
    Closed { session: u64, worker: u64 },
    /// An operator asks for the state of the workers.
    Status {
        reply: oneshot::Sender<Vec<WorkerStatus>>,
    },
    /// A gateway or an operator asks for the reservations that lack memory.
    UnbackedReservations {
        /// The value is `None` before the first plan of this term.
        reply: oneshot::Sender<Option<Arc<[UnbackedReservation]>>>,
    },
    /// A gateway asks for the status of a function's provisioned concurrency.
    Provisioned {
        account: AccountId,
        name: FunctionName,
        /// The status by version.
        reply: oneshot::Sender<BTreeMap<u64, ProvisionedStatus>>,
    },
    /// A gateway asks for capacity to run invocations. If `reply` is dropped without a response,
    /// the gateway retries.
    Need {
        request: pb::NeedCapacityRequest,
        reply: oneshot::Sender<pb::NeedCapacityReply>,
    },
}

/// The status of a connected worker, as shown to operators.
#[derive(Clone, Debug)]
pub(crate) struct WorkerStatus {
    pub(crate) id: NodeId,
    pub(crate) sandboxes: u32,
    pub(crate) capacity: Option<Capacity>,
    pub(crate) in_flight: u32,
    pub(crate) draining: bool,
    pub(crate) silent_ms: u64,
    /// The worker's release; empty if the worker did not report it.
    pub(crate) release: String,
    pub(crate) runtimes: hearth_core::runtime::WorkerRuntimes,
}

/// The handle through which services reach the leader's task.
#[derive(Clone, Debug)]
pub(crate) struct LeaderHandle {
    events: mpsc::Sender<LeaderEvent>,
}

impl LeaderHandle {
    /// Sends an event. Returns `false` when this node no longer leads.
    pub(crate) async fn send(&self, event: LeaderEvent) -> bool {
        self.events.send(event).await.is_ok()
    }
}
