//! The settings of openraft, each with its reason.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::options::Options;
use crate::rules::election::ElectionTiming;

/// Base timeout of one snapshot transfer, including its installation. Time in proportion to the
/// snapshot's size is added to it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum transfer rate that snapshot timeouts allow for, whatever the snapshot's size.
pub(super) const SNAPSHOT_BYTES_PER_SECOND: u64 = 1_000_000;
/// Maximum number of log entries by which a learner may lag and still become a voter.
const LAG_MAX: u64 = 20_000;
/// Maximum number of entries in one append request; the bytes are limited in [`super::network`].
const MAX_PAYLOAD_ENTRIES: u64 = 512;
/// Minimum number of entries that are purged at once.
const PURGE_BATCH: u64 = 256;
/// Maximum number of queued requests. It limits their memory: 1,024 commands of 64 KiB are 64 MiB.
const API_QUEUE: u64 = 1_024;

pub(super) fn raft_config(
    options: &Options,
    timing: ElectionTiming,
) -> Result<Arc<Config>, openraft::ConfigError> {
    let heartbeat_ms = options.timing.heartbeat_ms;
    // openraft requires that a skipped heartbeat and the next one fit into `vote_ms`.
    let skip_max_ms = timing.vote_ms.saturating_sub(heartbeat_ms + 1);
    let config = Config {
        cluster_name: options.cluster_id.clone(),
        heartbeat_interval: heartbeat_ms,
        // `super::timers` sends the heartbeats.
        enable_tick: false,
        // A follower that has just acknowledged entries or a read gets no heartbeat.
        heartbeat_min_interval: Some(skip_max_ms.min(heartbeat_ms / 4)),
        // openraft also uses `election_timeout_max` as the leader's lease, and
        // `election_timeout_min` as the timeout of a vote request.
        election_timeout_min: timing.vote_ms,
        election_timeout_max: timing.lease_ms,
        // Enable pre-vote, so that a node which returns from a partition with a higher term does
        // not depose a healthy leader.
        enable_pre_vote: Some(true),
        // With leader restore, a former leader would campaign as soon as it starts. That skips both
        // the pre-vote and the wait after a restart, so it would depose its healthy successor.
        enable_leader_restore: Some(false),
        // Do not allow a follower's log to shrink: that means that it lost its disk, and it must
        // rejoin under a new id.
        allow_log_reversion: Some(false),
        // A leader that has lost its quorum stays silent for this long, so that a node with better
        // connectivity can be elected (openraft #2080).
        quorum_loss_probe_interval: Some(timing.probe_ms),
        max_payload_entries: MAX_PAYLOAD_ENTRIES,
        api_channel_size: Some(API_QUEUE),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_every),
        max_in_snapshot_log_to_keep: options.keep_applied,
        // The number of entries by which a new node may still lag when `add_learner` returns. It is
        // two snapshot intervals, but capped, because groups that take snapshots by size have an
        // arbitrarily large interval.
        replication_lag_threshold: options.snapshot_every.saturating_mul(2).min(LAG_MAX),
        purge_batch_size: PURGE_BATCH.min(options.snapshot_every),
        install_snapshot_timeout: u64::try_from(SNAPSHOT_TIMEOUT.as_millis()).unwrap_or(u64::MAX),
        // Pauses between attempts to reach an unreachable peer: short at first, then longer.
        backoff: Some("20ms 50ms 100ms 200ms ..500ms".to_owned()),
        ..Config::default()
    };
    config.validate().map(Arc::new)
}

/// Returns the deadline for the transfer of a snapshot of this size. `fixed` is the deadline for an
/// empty one.
pub(super) fn snapshot_timeout(fixed: Duration, bytes: usize) -> Duration {
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    fixed.saturating_add(Duration::from_secs(bytes / SNAPSHOT_BYTES_PER_SECOND))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// With pre-vote off or leader restore on, a node that returns deposes a healthy leader. No other
    /// test would notice either mistake at once.
    #[test]
    fn pre_vote_is_on_and_leader_restore_is_off() {
        let options = Options::new(1, "test", "/nowhere", BTreeMap::new());
        let timing = crate::rules::election::timing(1);
        let config = raft_config(&options, timing).unwrap();
        assert_eq!(config.enable_pre_vote, Some(true));
        assert_eq!(config.enable_leader_restore, Some(false));
        assert_eq!(config.allow_log_reversion, Some(false));
    }

    #[test]
    fn a_new_node_has_caught_up_however_rare_snapshots_are() {
        let mut options = Options::new(1, "test", "/nowhere", BTreeMap::new());
        let timing = crate::rules::election::timing(1);
        for (snapshot_every, behind) in [(5_000, 10_000), (1_000_000, 20_000)] {
            options.snapshot_every = snapshot_every;
            let config = raft_config(&options, timing).unwrap();
            assert_eq!(config.replication_lag_threshold, behind);
        }
    }

    #[test]
    fn a_snapshot_has_a_second_more_for_each_megabyte() {
        for (bytes, seconds) in [(0, 60), (999_999, 60), (1_000_000, 61), (768 << 20, 865)] {
            let timeout = snapshot_timeout(SNAPSHOT_TIMEOUT, bytes);
            assert_eq!(timeout, Duration::from_secs(seconds), "{bytes} bytes");
        }
    }

    #[test]
    fn openraft_takes_the_times_of_every_disk() {
        let options = Options::new(1, "test", "/nowhere", BTreeMap::new());
        for flush_ms in [0, 30, 100, 10_000] {
            let timing = crate::rules::election::timing(flush_ms);
            raft_config(&options, timing).unwrap();
        }
    }
}
