//! Background tasks that keep the message log small. They remove settled messages and queue
//! messages after their retention periods, and take a snapshot when the Raft log has grown by
//! enough bytes. Each group's Raft log is then purged up to its second newest snapshot. Only a
//! group's leader removes messages, while every controller takes snapshots and purges its own log.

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
/// Maximum number of removal commands that one sweep commits in a row.
const ROUNDS: usize = 20;

/// Minimum growth of the Raft logs between two snapshots, bytes, divided among the groups. If a
/// group's state is larger than its threshold, the state's size becomes the threshold, so that
/// snapshots never write more bytes than the log does.
const SNAPSHOT_BYTES: u64 = 64 * 1024 * 1024;

/// Periodically removes old messages and takes snapshots, until `stop` is cancelled.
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

/// Takes a snapshot if the log has grown by enough bytes, and purges the log records that are no
/// longer needed. Raft's own snapshot policy counts commands, which says little about the log's
/// size in bytes.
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

/// If this controller leads the group, requeues messages with an expired lease and removes settled
/// messages after their retention time. It also polls the lease grace period every second, which is
/// how leader outages are detected.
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
