//! Background tasks that keep the message log small. They remove settled messages and queue
//! messages after their retention periods, and take a snapshot when the Raft log has grown by
//! enough bytes. Each group's Raft log is then purged up to its second newest snapshot. Only a
//! group's leader removes messages, while every controller takes snapshots and purges its own log.

use std::time::Duration;

use hearth_core::ids::UnixMs;
use hearth_core::messages::{Command, MessageChange, MessageStep, SettledRetention};
use hearth_node::clock::{SharedClock, tick};
use tokio_util::sync::CancellationToken;

use super::gauges::MessageGauges;
use super::log::{MessageGroup, MessageLog};
use super::machine::MessageMachine;
use crate::raft::{Consensus, Machine as _, Progress};
use crate::skipped::log_retry;

const EVERY: Duration = Duration::from_secs(1);
/// Maximum messages removed by one command. Applying it takes milliseconds.
const BATCH_MAX: usize = 1_000;
/// Maximum number of removal commands that one sweep commits in a row.
const ROUNDS: usize = 20;

/// Growth of the Raft logs between two snapshots, bytes, divided among the groups. A snapshot copies
/// nothing, so this only bounds the commands that a restart reads.
const SNAPSHOT_BYTES: u64 = 64 * 1024 * 1024;
/// The most sweeps in a row that keep the log for a controller that catches up: about two hours.
const KEEP_SWEEPS_MAX: u32 = 7_200;

/// The progress of one group's snapshots.
#[derive(Clone, Copy, Debug, Default)]
struct SnapshotProgress {
    /// The growth of the log at the newest snapshot, bytes.
    written: u64,
    /// The level that the state needed at the newest snapshot.
    level: u32,
    /// The number of sweeps in a row that did not purge the log.
    postponed: u32,
}

/// Periodically removes old messages and takes snapshots, until `stop` is cancelled.
pub(crate) async fn run(
    log: MessageLog,
    keep: SettledRetention,
    clock: SharedClock,
    gauges: MessageGauges,
    stop: CancellationToken,
) {
    let mut written = vec![SnapshotProgress::default(); log.groups.len()];
    let snapshot_bytes = match log.configured.bytes {
        0 => SNAPSHOT_BYTES,
        bytes => SNAPSHOT_BYTES.min(bytes / 4),
    } / log.groups.len().max(1) as u64;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tick(&clock, EVERY) => {}
        }
        let (totals, now) = (log.totals(), UnixMs(clock.unix_ms()));
        if let Err(error) = log.measure_disk() {
            log_retry(&error, "the free space of the disk is not known");
        }
        gauges.show(&log, now);
        let keep = keep.for_usage(&totals, log.limits());
        for (group, written) in log.groups.iter().zip(&mut written) {
            snapshot(&group.consensus, written, snapshot_bytes).await;
            clean(group, keep, now).await;
        }
    }
}

/// Takes a snapshot if the log has grown by enough bytes, and purges the log records that are no
/// longer needed. Raft's own snapshot policy counts commands, which says little about the log's
/// size in bytes.
async fn snapshot(
    consensus: &Consensus<MessageMachine>,
    progress: &mut SnapshotProgress,
    least: u64,
) {
    let (brought, level, is_exporting) =
        consensus.read(|m| (m.appended_bytes(), m.proven_level(), m.is_exporting()));
    // Only a snapshot tells an earlier release that it cannot use the state.
    if brought.saturating_sub(progress.written) >= least || level > progress.level {
        (progress.written, progress.level) = (brought, level);
        if let Err(error) = consensus.trigger_snapshot().await {
            log_retry(&error, "a group of the message log has no snapshot");
        }
    }
    // Keep the log for a controller that receives the state, or it would need the state again.
    let members = consensus.members();
    let mut ids = members.voters.keys().chain(members.learners.keys());
    let is_needed =
        is_exporting || ids.any(|id| matches!(consensus.progress(*id), Progress::Behind(_)));
    progress.postponed = if is_needed {
        progress.postponed.saturating_add(1)
    } else {
        0
    };
    if (1..KEEP_SWEEPS_MAX).contains(&progress.postponed) {
        return;
    }
    if let Err(error) = consensus.purge_log().await {
        log_retry(&error, "a log of messages was not purged");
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
        let changes = group.consensus.read_blocking(|machine: &MessageMachine| {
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
            return log_retry(&error, "a group of the message log could not be swept yet");
        }
    }
}
