//! The load reports for one gateway. The gateway receives a complete report at first and then
//! periodically. Changes are reported soon after they happen.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hearth_core::ids::PoolKey;
use hearth_core::permits::PoolReport;
use hearth_proto::internal::v1 as pb;
use pb::worker_frame::Frame;
use tokio::sync::broadcast::error::RecvError;

use super::outbox::{Outbox, RequestCounter};
use crate::pool::Engine;
use crate::pool::changes::ChangeSet;
use crate::pool::version::VersionPool;
use crate::rules::pool::PoolCounts;

/// The window in which load changes are coalesced into one report. The value is Hearth-specific. It
/// is much longer than a warm invocation, which needs no report of its own. A newly started sandbox
/// is reported without this delay, because an invocation is waiting for it.
const COALESCE: Duration = Duration::from_millis(20);

/// The base interval between complete load reports, which repair any update that the gateway
/// missed. Extra time is added for each version and pool, up to a maximum, so that reporting stays
/// cheap however many there are.
const COMPLETE_EVERY: Duration = Duration::from_secs(2);
const COMPLETE_EACH: Duration = Duration::from_millis(4);
const COMPLETE_MAX: Duration = Duration::from_secs(10);

/// The time until the next complete report if the gateway is known to have missed an update.
const COMPLETE_IN_DOUBT: Duration = Duration::from_millis(200);

/// Sends reports for as long as the stream lives.
pub(super) async fn report(engine: Arc<Engine>, outbox: Arc<Outbox>) {
    let mut changes = engine.shared.changes.reader();
    loop {
        // Wait for room in the outbox, so that load reports do not pile up for a gateway that has
        // stopped reading.
        outbox.wait_for_capacity().await;
        let mut is_in_doubt = false;
        outbox.take_missed_updates();
        changes.read();
        let reported = send_report(&engine, &outbox, ChangeSet::default());
        let pause = COMPLETE_EACH.saturating_mul(u32::try_from(reported).unwrap_or(u32::MAX));
        let next_complete = tokio::time::sleep((COMPLETE_EVERY + pause).min(COMPLETE_MAX));
        tokio::pin!(next_complete);
        loop {
            tokio::select! {
                () = &mut next_complete => break,
                () = changes.changed() => {}
            }
            tokio::select! {
                () = tokio::time::sleep(COALESCE) => {}
                () = changes.urgent_change() => {}
            }
            outbox.wait_for_capacity().await;
            send_report(&engine, &outbox, changes.read());
            if !is_in_doubt && outbox.take_missed_updates() {
                is_in_doubt = true;
                next_complete.set(tokio::time::sleep(COMPLETE_IN_DOUBT));
            }
        }
    }
}

/// Reports failed starts for as long as the stream lives.
pub(super) async fn report_failed_starts(engine: &Engine, outbox: &Outbox) {
    let mut rejections = engine.starts.rejections.subscribe();
    loop {
        match rejections.recv().await {
            Ok(rejected) => {
                outbox.wait_for_capacity().await;
                outbox.send_frame(Frame::StartRejection(rejected));
            }
            // Missed start rejections are ignored, because the gateway retries the start after a
            // while and gets the rejection then.
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}

/// Sends a report of the worker's load: everything, or the changes that the gateway does not know.
/// Returns the number of versions and pools that were checked.
fn send_report(engine: &Engine, outbox: &Outbox, changed: ChangeSet) -> usize {
    let complete = changed.versions.is_none() || changed.gates.is_none();
    let changed = if complete {
        ChangeSet::default()
    } else {
        changed
    };
    let mut pools = changed.versions.unwrap_or_else(|| engine.all_pools());
    let gates = engine.gates.reports(changed.gates);
    let looked_at = pools.len() + gates.len();
    if complete {
        // Gateways treat a version that is not in a complete report as one without sandboxes.
        pools.retain(|pool| !pool.is_empty());
    }
    let versions = pools.iter().map(|pool| version_load(pool, outbox));
    let versions = versions.collect();
    let load = pb::Load {
        incarnation: engine.settings.incarnation,
        free_memory_mib: engine.shared.memory.free_mib(),
        idle_memory_mib: engine.shared.memory.idle_mib(),
        start_budget: u32::try_from(engine.starts.slots.budget()).unwrap_or(u32::MAX),
        draining: engine.is_draining(),
        disk_stalls: engine.condition.disk_stalls.load(Ordering::Acquire),
        saturated_cpus: engine.saturated_cpus(),
        versions: Vec::new(),
        pools: Vec::new(),
        complete,
    };
    let uses = gates.into_iter().map(|(key, report, admitted)| {
        let pool = pb::PoolUse {
            admitted,
            ..pool_use(&key, &report)
        };
        (key, pool)
    });
    outbox.send_load(load, versions, uses.collect());
    looked_at
}

fn version_load(pool: &VersionPool, outbox: &Outbox) -> (RequestCounter, pb::VersionLoad) {
    let (mut counts, mut sandboxes) = (PoolCounts::default(), 0);
    let received = outbox.received(&pool.key);
    let free = received.count_idle(|| {
        (counts, sandboxes) = pool.counts();
        counts.idle
    });
    let if_shared = |count| if pool.is_shared() { count } else { 0 };
    let load = pb::VersionLoad {
        slots: if_shared(pool.expected_slots()),
        sandboxes: if_shared(sandboxes),
        version: Some((&pool.key).into()),
        idle: free.idle,
        starting: counts.starting,
        busy: counts.busy,
        received: free.received,
        is_cpu_bound: pool.is_cpu_bound(),
        started_count: pool.started_count(),
        charge_mib: if pool.memory.is_known() {
            pool.charge_mib()
        } else {
            0
        },
    };
    (received, load)
}

/// Returns a pool's state in wire format.
pub(crate) fn pool_use(key: &PoolKey, report: &PoolReport) -> pb::PoolUse {
    pb::PoolUse {
        pool: Some(key.into()),
        ceiling: report.ceiling,
        in_flight: report.in_flight,
        sequence: report.sequence.0,
        admitted: 0,
    }
}
