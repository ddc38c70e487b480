//! Takes backups on a schedule. The bucket is the schedule's only state: the leader takes a backup
//! when the newest verified one there is too old. So restarts and elections skip no backup.

use std::io;
use std::time::Duration;

use hearth_node::metrics::Metrics;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tracing::{Instrument as _, debug_span, info, warn};

use super::bucket::{BackupBucket, StoredBackup, expired};
use super::{error_chain, verify};
use crate::api::backup::BackupService;

/// The longest interval between two checks of the bucket.
const CHECK_EVERY: Duration = Duration::from_mins(1);
/// The longest delay before a failed backup is repeated.
const RETRY_AFTER: Duration = Duration::from_mins(10);

/// The metrics of the schedule. They are 0 at a controller that has none.
#[derive(Clone, Debug)]
pub(crate) struct BackupMetrics {
    interval: Gauge,
    last_success: Gauge,
    failures: Counter,
}

impl BackupMetrics {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        Self {
            interval: metrics.register_gauge(
                "backup_interval_seconds",
                "Interval of scheduled backups, 0 without a schedule",
            ),
            last_success: metrics.register_gauge(
                "backup_last_success_timestamp_seconds",
                "Start of the newest verified backup in the bucket",
            ),
            failures: metrics.register_counter(
                "backup_failures",
                "Scheduled backups and checks of their bucket that failed",
            ),
        }
    }
}

#[derive(Debug)]
pub(crate) struct BackupSchedule {
    pub(crate) service: BackupService,
    pub(crate) bucket: BackupBucket,
    pub(crate) every: Duration,
    /// The number of verified backups that stay in the bucket.
    pub(crate) keep: usize,
    pub(crate) metrics: BackupMetrics,
}

impl BackupSchedule {
    /// Runs until the controller stops.
    pub(crate) async fn run(self) {
        let every_s = i64::try_from(self.every.as_secs()).unwrap_or(i64::MAX);
        self.metrics.interval.set(every_s);
        let running = async {
            let mut pause = CHECK_EVERY;
            loop {
                tokio::time::sleep(pause.min(self.every)).await;
                pause = CHECK_EVERY;
                if let Err(error) = self.check(every_s).await {
                    self.metrics.failures.inc();
                    warn!(error = error_chain(&error), "a scheduled backup failed");
                    pause = RETRY_AFTER;
                }
            }
        };
        self.service.stop.run_until_cancelled(running).await;
    }

    /// Lists this cluster's backups, and returns them with the time of the newest verified one.
    async fn list(&self) -> io::Result<(Vec<StoredBackup>, i64)> {
        let mut backups = self.bucket.list().await?;
        backups.retain(|backup| backup.cluster_id == self.service.cluster_id);
        let newest = backups.iter().rfind(|backup| backup.is_verified);
        let newest_s = newest.map_or(0, |backup| backup.taken_at_s);
        self.metrics.last_success.set(newest_s);
        Ok((backups, newest_s))
    }

    async fn check(&self, every_s: i64) -> io::Result<()> {
        let (_, newest_s) = self.list().await?;
        let now_s = i64::try_from(self.service.clock.unix_ms() / 1_000).unwrap_or(i64::MAX);
        if !self.service.consensus.leadership().is_leader || now_s - newest_s < every_s {
            return Ok(());
        }
        let taken = self.take(now_s).instrument(debug_span!("backup")).await;
        let (backups, _) = self.list().await?;
        for backup in expired(&backups, self.keep) {
            self.bucket.delete(backup).await?;
        }
        taken
    }

    async fn take(&self, taken_at_s: i64) -> io::Result<()> {
        let backup = StoredBackup {
            taken_at_s,
            cluster_id: self.service.cluster_id.clone(),
            is_verified: false,
        };
        let begun = self.service.begin().await;
        let (_, content) = begun.map_err(|status| io::Error::other(status.message()))?;
        self.bucket.upload(&backup, content).await?;
        let source = self.bucket.source(&backup);
        let manifest = verify(&source, &mut |_, _| {}).await;
        if let Some(reason) = manifest.map_err(io::Error::other)?.storage_failure() {
            let text = format!("{source} lacks the buckets, tables and streams: {reason}");
            return Err(io::Error::other(text));
        }
        self.bucket.mark_verified(&backup).await?;
        info!(%source, "a backup was written and verified");
        Ok(())
    }
}
