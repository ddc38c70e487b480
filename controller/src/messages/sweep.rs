//! The tasks that keep the log small. Settled messages are removed after their retention time,
//! queue messages are deleted after theirs, and snapshots are triggered by log size in bytes. Each
//! group's log starts where the second newest snapshot ends. The group leader removes messages;
//! every controller does the rest.

use std::time::Duration;

use hearth_core::ids::UnixMs;
use hearth_core::messages::{Command, MessageChange, MessageStep, SettledRetention};
use hearth_node::clock::SharedClock;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::gauges::MessageGauges;
use super::log::{MessageGroup, MessageLog};
use super::machine::MessageMachine;
use crate::raft::Consensus;

const EVERY: Duration = Duration::from_secs(1);
/// Maximum messages removed by one command. Applying it takes milliseconds.
const BATCH_MAX: usize = 1_000;
/// Maximum consecutive commands.
const ROUNDS: usize = 20;

/// Minimum bytes of records between two snapshots, shared by the groups. If a group holds more
/// bytes than that, the threshold rises to its size, so that snapshots write no more than the log
/// does.
const SNAPSHOT_BYTES: u64 = 64 * 1024 * 1024;

/// Runs until `stop`.
pub(crate) async fn run(
    log: MessageLog,
    keep: SettledRetention,
    clock: SharedClock,
    gauges: MessageGauges,
    stop: CancellationToken,
) {
    let mut written = vec![0; log.groups.len()];
    let snapshot_bytes = SNAPSHOT_BYTES / log.groups.len().max(1) as u64;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(EVERY) => {}
        }
        let (totals, now) = (log.totals(), UnixMs(clock.unix_ms()));
        gauges.show(&totals, now);
        let keep = keep.for_usage(&totals, log.limits);
        for (group, written) in log.groups.iter().zip(&mut written) {
            snapshot(&group.consensus, written, snapshot_bytes).await;
            clean(group, keep, now).await;
        }
    }
}

/// Takes a snapshot if the log has grown by enough bytes, and drops the records that no snapshot
/// needs. Raft would go by the number of commands, which says little about the size of the log.
async fn snapshot(consensus: &Consensus<MessageMachine>, written: &mut u64, least: u64) {
    let (brought, held) = consensus.read(|m| (m.appended_bytes(), m.group().totals().bytes));
    if brought.saturating_sub(*written) >= least.max(held) {
        *written = brought;
        if let Err(error) = consensus.trigger_snapshot().await {
            debug!(%error, "a group of the message log has no snapshot");
        }
    }
    if let Err(error) = consensus.purge_log().await {
        debug!(%error, "a log of messages was not purged");
    }
}

/// Requeues messages with an expired lease, and removes settled ones after their retention time, if
/// this controller leads the group. The grace period is polled every second, so that it knows since
/// when this controller has been the leader.
async fn clean(group: &MessageGroup, keep: SettledRetention, now: UnixMs) {
    if !group.consensus.leadership().is_leader || group.leases.grace.ensure_granted().await.is_err()
    {
        return;
    }
    for _ in 0..ROUNDS {
        let changes = group.consensus.read(|machine: &MessageMachine| {
            let outdated = machine.group().outdated(keep, BATCH_MAX, now).into_iter();
            let forget = outdated.map(|lease| MessageChange {
                lease,
                step: MessageStep::Forget,
            });
            let mut changes = machine.group().requeue_expired_leases(BATCH_MAX, now);
            changes.extend(machine.group().expired(BATCH_MAX, now));
            changes.extend(forget);
            changes
        });
        if changes.is_empty() {
            return;
        }
        if let Err(error) = group
            .consensus
            .change(Command::Change { changes, now })
            .await
        {
            return debug!(%error, "a group of the message log could not be swept yet");
        }
    }
}
