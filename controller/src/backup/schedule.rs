//! Takes backups on a schedule. The stored backups are the schedule's only state: one is taken when
//! the newest verified one is too old. So restarts and elections skip no backup.

use std::io;
use std::time::Duration;

use hearth_node::metrics::Metrics;
use hearth_proto::internal::v1 as pb;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tonic::Code;
use tracing::{Instrument as _, debug_span, info, warn};

use super::incremental::{self, Base};
use super::names::StoredBackup;
use super::{BackupPlace, Repository, StorageStatus, error_chain};
use crate::api::backup::BackupService;

/// The longest interval between two checks of the stored backups.
const CHECK_EVERY: Duration = Duration::from_mins(1);
/// The longest delay before a failed backup is repeated.
const RETRY_AFTER: Duration = Duration::from_mins(10);

/// The metrics of the schedule. They are 0 at a controller that has none.
#[derive(Clone, Debug)]
pub(crate) struct BackupMetrics {
    interval: Gauge,
    last_success: Gauge,
    failures: Counter,
    written_bytes: Counter,
    damaged_objects: Gauge,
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
                "Start of the newest verified scheduled backup",
            ),
            failures: metrics.register_counter(
                "backup_failures",
                "Scheduled backups and checks of their bucket that failed",
            ),
            written_bytes: metrics.register_counter(
                "backup_written_bytes",
                "New data that scheduled backups have written",
            ),
            damaged_objects: metrics.register_gauge(
                "backup_damaged_objects",
                "Objects that the last scheduled backup found damaged in the cluster",
            ),
        }
    }

    pub(crate) fn status(&self) -> pb::BackupStatus {
        pb::BackupStatus {
            interval_s: self.interval.get().unsigned_abs(),
            last_success_s: self.last_success.get().unsigned_abs(),
            failures: self.failures.get(),
            damaged_objects: self.damaged_objects.get().unsigned_abs(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct BackupSchedule {
    pub(crate) service: BackupService,
    pub(crate) repository: Repository,
    pub(crate) every: Duration,
    /// The number of verified backups that are kept.
    pub(crate) keep: usize,
    pub(crate) metrics: BackupMetrics,
    /// The time up to which this process has scrubbed the repository, in seconds since 1970.
    pub(crate) scrubbed_s: i64,
}

impl BackupSchedule {
    /// Runs until the controller stops.
    pub(crate) async fn run(mut self) {
        let stop = self.service.stop.clone();
        let every_s = i64::try_from(self.every.as_secs()).unwrap_or(i64::MAX);
        self.metrics.interval.set(every_s);
        let running = async {
            if let Err(error) = self.start().await {
                warn!(error = error_chain(&error), "the backups cannot be listed");
            }
            let mut pause = CHECK_EVERY;
            loop {
                tokio::time::sleep(pause.min(self.every)).await;
                pause = CHECK_EVERY;
                if let Err(error) = self.check(every_s).await {
                    self.metrics.failures.inc();
                    warn!(error = error_chain(&error), "a scheduled backup failed");
                    pause = match error.kind() {
                        // Each attempt fills the room for backups again, and reads all data.
                        io::ErrorKind::StorageFull => RETRY_AFTER.max(self.every / 4),
                        _ => RETRY_AFTER,
                    };
                }
            }
        };
        stop.run_until_cancelled(Box::pin(running)).await;
    }

    fn is_local(&self) -> bool {
        matches!(self.repository.place, BackupPlace::Directory(_))
    }

    async fn start(&mut self) -> io::Result<()> {
        self.report_newest().await?;
        if self.is_local() {
            self.repository.load().await?;
        }
        Ok(())
    }

    /// Returns the time of the newest verified backup, and sets its metric.
    async fn report_newest(&self) -> io::Result<i64> {
        let backups = self.repository.list().await?;
        let newest = backups.iter().rfind(|backup| backup.is_verified);
        let newest_s = newest.map_or(0, |backup| backup.taken_at_s);
        self.metrics.last_success.set(newest_s);
        Ok(newest_s)
    }

    /// Whether this controller takes the backups that are due.
    fn is_responsible(&self) -> bool {
        let leadership = self.service.consensus.leadership();
        if self.is_local() && !self.service.is_shared {
            return leadership.leader.is_some();
        }
        leadership.is_leader
    }

    fn now_s(&self) -> i64 {
        i64::try_from(self.service.clock.unix_ms() / 1_000).unwrap_or(i64::MAX)
    }

    async fn check(&mut self, every_s: i64) -> io::Result<()> {
        self.repository.free_space().await?;
        let (newest_s, now_s) = (self.report_newest().await?, self.now_s());
        if !self.is_responsible() {
            self.metrics.damaged_objects.set(0);
            return Ok(());
        }
        if now_s - newest_s < every_s {
            return Ok(());
        }

        self.repository.load().await?;
        // After a restart or an election, the newest backup tells how far the chunks were scrubbed.
        self.repository
            .scrub(self.scrubbed_s.max(newest_s), now_s)
            .await?;
        self.scrubbed_s = now_s;

        let written_before = self.repository.written_bytes;
        let taken = Box::pin(self.take(now_s))
            .instrument(debug_span!("backup"))
            .await;
        self.metrics
            .written_bytes
            .inc_by(self.repository.written_bytes - written_before);
        self.repository.unpin();
        taken.and(self.report_newest().await.map(drop))
    }

    async fn take(&mut self, taken_at_s: i64) -> io::Result<()> {
        let repository = &mut self.repository;
        let base = Base::read(repository).await?;
        let (content, hold) = match self.service.begin(base.known_files()).await {
            Ok(started) => (started.content, started.hold),
            // Another controller or an operator is taking a backup. The next check tries again.
            Err(status) if status.code() == Code::ResourceExhausted => {
                info!(reason = status.message(), "a scheduled backup waits");
                return Ok(());
            }
            Err(status) => return Err(io::Error::other(status.message())),
        };
        let storage = content.storage_status.clone();
        let written = incremental::write(repository, &base, content, &|| hold.moves()).await?;
        drop(hold);

        let backup = StoredBackup::new(&repository.cluster_id, taken_at_s);
        repository.add(&backup, written.index).await?;
        let source = repository.place.source(&backup.name());
        if let StorageStatus::Failed { reason } = storage {
            repository.prune(self.keep).await?;
            let text = format!("{source} lacks the buckets, tables and streams: {reason}");
            return Err(io::Error::other(text));
        }

        repository
            .mark_verified(&backup, &written.damaged_objects)
            .await?;
        let damaged_objects = written.damaged_objects.len();
        self.metrics
            .damaged_objects
            .set(i64::try_from(damaged_objects).unwrap_or(i64::MAX));
        info!(%source, damaged_objects, "a backup was written and verified");
        repository.prune(self.keep).await
    }
}
