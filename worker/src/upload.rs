//! Uploads new logs, metrics and usage to the cluster's blob store, so that they outlive this worker
//! (docs/internals/adr/0051). The records are read from the worker's own stores. So invocations do
//! not wait for uploads, and while uploads fail, records wait within the limits of those stores.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use hearth_core::ids::AccountId;
use hearth_core::isolation::may_store_records;
use hearth_logstore::segment::{FULL_BYTES, Segment, SegmentKind, SegmentRecord};
use hearth_logstore::{LogStore, NewEventsIter};
use hearth_node::blocking;
use hearth_node::clock::tick;
use hearth_node::grpc::with_deadline;
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::segment_store_client::SegmentStoreClient;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use tracing::{info, warn};

use crate::cloudwatch::changes::ChangeSource;
use crate::controllers::Controllers;
use crate::options::Options;
use crate::pool::Engine;

/// The file in the data directory with the last uploaded ingestion number of each account. If it is
/// lost, events are uploaded again, which changes no response.
const CURSORS_FILE: &str = "uploaded.json";
/// The file with the id of the last restore after which this worker has reset its uploads.
const RESTORE_FILE: &str = "restore-id";
/// The number of rounds within the loss window. One may fail, and the next is still in time.
/// Metrics and usage cost as much for one invocation of a function as for many, so only every second
/// round takes new ones.
const ROUNDS: u32 = 4;
/// The longest time between two rounds while a drain waits for them.
const DRAIN_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of uploads at a time. An account has at most one of each kind.
const CONCURRENT: usize = 8;
/// The time limit for one controller, plus one second for each [`SLOW_BYTES`] of the segment.
const DEADLINE: Duration = Duration::from_secs(3);
const SLOW_BYTES: u64 = 256 << 10;
/// The time limit for the uploads of a worker that exits.
const EXIT_LIMIT: Duration = Duration::from_secs(10);
/// The time that a write to a draining worker waits for its upload. Gateways wait longer.
const WRITE_LIMIT: Duration = Duration::from_secs(3);

/// The state of the uploads, for other parts of the worker.
#[derive(Debug, Default)]
pub(crate) struct UploadStatus {
    /// Whether a drain must wait for uploads.
    is_pending: AtomicBool,
    /// The number of calls of [`Engine::upload_if_draining`], and the number that are served.
    requested: AtomicU64,
    served: watch::Sender<u64>,
    wake: Notify,
    /// The id of the cluster's last restore, until the uploader has handled it.
    restore_id: Mutex<String>,
}

impl Engine {
    /// Whether this worker drains, and has records that are not in the blob store yet.
    pub(crate) fn has_final_uploads(&self) -> bool {
        self.is_draining() && self.logs.uploads.is_pending.load(Ordering::Acquire)
    }

    /// Waits for the upload of all records if this worker drains, because its machine may be turned
    /// off at any moment. The periodic upload is the fallback.
    pub(crate) async fn upload_if_draining(&self) {
        if self.is_draining() {
            let status = &self.logs.uploads;
            let ticket = status.requested.fetch_add(1, Ordering::AcqRel) + 1;
            status.wake.notify_one();
            let mut served = status.served.subscribe();
            let done = served.wait_for(|served| *served >= ticket);
            // Harmless: After a timeout, the periodic upload continues, and logs its failures.
            let _ = tokio::time::timeout(WRITE_LIMIT, done).await;
        }
    }

    /// Notes the id of the cluster's last restore, which is empty if it had none.
    pub(crate) fn set_restore_id(&self, id: String) {
        *self.logs.uploads.restore_id.lock() = id;
    }

    /// Starts a round of uploads now.
    pub(crate) fn wake_uploader(&self) {
        self.logs.uploads.wake.notify_one();
    }
}

/// The records of one account and kind that may need an upload.
enum UploadJob {
    Totals(SegmentKind, Arc<dyn ChangeSource>),
    Logs(LogStore),
}

/// The result of a round of uploads.
#[derive(Debug, Default)]
struct RoundOutcome {
    /// Whether records remain that did not fit into this round.
    has_more: bool,
    /// Whether there was nothing to upload.
    is_idle: bool,
    failure: Option<Status>,
}

/// The task that uploads.
#[derive(Debug)]
pub(crate) struct Uploader {
    engine: Arc<Engine>,
    controllers: Controllers,
    interval: Duration,
    cursors_file: PathBuf,
    cursors: Mutex<BTreeMap<AccountId, u64>>,
    /// The controller that accepted the last upload.
    preferred: Mutex<String>,
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> rusqlite::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = blocking::run(work).await.map_err(internal)?;
    done.map_err(internal)
}

/// Returns the next events by kind, as many as fill one segment. There are none after the last event.
fn next_segments(events: &mut NewEventsIter) -> BTreeMap<SegmentKind, Segment> {
    let (mut segments, mut bytes) = (BTreeMap::<_, Segment>::new(), 0);
    while bytes < FULL_BYTES
        && let Some((group, events)) = events.next()
    {
        let segment = segments
            .entry(SegmentKind::for_group(group.as_str()))
            .or_default();
        for record in events.into_iter().map(SegmentRecord::from_event) {
            bytes += record.bytes(group.as_str());
            segment.add(group.as_str(), record);
        }
    }
    segments
}

/// Reads the last uploaded event of each account. Before the first upload, there is no file.
fn read_cursors(file: &std::path::Path) -> std::io::Result<BTreeMap<AccountId, u64>> {
    match std::fs::read(file) {
        Ok(stored) => Ok(serde_json::from_slice(&stored)?),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(error),
    }
}

impl Uploader {
    pub(crate) fn new(engine: Arc<Engine>, controllers: Controllers, options: &Options) -> Self {
        let cursors_file = options.data_dir.join(CURSORS_FILE);
        let mut cursors = read_cursors(&cursors_file).unwrap_or_else(|error| {
            warn!(%error, "the upload cursors cannot be read; all logs are uploaded again");
            BTreeMap::new()
        });
        // New events are numbered after the last one on disk, which may be below a cursor.
        let last = engine.logs.store().map_or(0, LogStore::last_written);
        cursors.values_mut().for_each(|one| *one = last.min(*one));
        let status = &engine.logs.uploads;
        status.is_pending.store(true, Ordering::Release);
        Self {
            engine,
            controllers,
            interval: options.loss_window.0 / ROUNDS,
            cursors_file,
            cursors: Mutex::new(cursors),
            preferred: Mutex::default(),
        }
    }

    /// Uploads periodically until `stop` is cancelled, and then uploads the rest.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let status = &self.engine.logs.uploads;
        let rounds = async {
            let (clock, mut has_failed) = (&self.engine.node_env.clock, false);
            let mut totals_ms = None;
            loop {
                let interval = if self.engine.has_final_uploads() {
                    self.interval.min(DRAIN_INTERVAL)
                } else {
                    self.interval
                };
                let next_round = tokio::time::sleep(interval);
                let now_ms = clock.monotonic_ms();
                let is_due = |at_ms| Duration::from_millis(now_ms - at_ms) > self.interval * 3 / 2;
                let takes_totals = totals_ms.is_none_or(is_due);
                if takes_totals {
                    totals_ms = Some(now_ms);
                }
                let outcome = self.round(takes_totals).await;
                match (&outcome.failure, has_failed) {
                    (Some(failure), false) => warn!(
                        error = failure.message(),
                        "logs, metrics or usage cannot be uploaded: they are only on this worker"
                    ),
                    (None, true) => info!("logs, metrics and usage are uploaded again"),
                    _ => {}
                }
                has_failed = outcome.failure.is_some();
                let gauge = &self.engine.metrics.output.upload_failing;
                gauge.set(i64::from(has_failed));
                // An idle worker checks when its other periodic tasks wake up.
                let is_idle = outcome.is_idle && takes_totals && !self.engine.is_draining();
                if is_idle {
                    totals_ms = None;
                }
                if !outcome.has_more {
                    tokio::select! {
                        () = next_round, if !is_idle => {}
                        () = tick(clock, self.interval * 2), if is_idle => {}
                        () = status.wake.notified() => {}
                    }
                }
            }
        };
        stop.run_until_cancelled(rounds).await;
        let rest = async {
            loop {
                let outcome = self.round(true).await;
                if !outcome.has_more {
                    return outcome.failure.map_or(Ok(()), Err);
                }
            }
        };
        if let Err(failure) = with_deadline(rest, EXIT_LIMIT).await {
            let error = failure.message();
            warn!(error, "the last records are uploaded at the next start");
        }
    }

    /// Uploads a limited amount for each account, so that a flood does not delay other accounts.
    async fn round(&self, takes_totals: bool) -> RoundOutcome {
        let (engine, status) = (&self.engine, &self.engine.logs.uploads);
        let requested = status.requested.load(Ordering::Acquire);
        let is_drained = engine.is_draining() && engine.sandbox_count() == 0;
        if let Some(store) = engine.logs.store() {
            store.flushed().await;
        }
        if takes_totals || engine.is_draining() {
            engine.write_counters().await;
        }
        let mut outcome = RoundOutcome {
            has_more: false,
            is_idle: false,
            failure: self.reset_after_restore().await.err(),
        };
        let jobs = self.jobs(&mut outcome).await;
        outcome.is_idle = jobs.is_empty() && outcome.failure.is_none();
        let before = self.cursors.lock().clone();
        let permits = Semaphore::new(CONCURRENT);
        let mut running = FuturesUnordered::new();
        for (account, job) in jobs {
            running.push(self.run_job(account, job, &permits));
        }
        while let Some(done) = running.next().await {
            match done {
                Ok(has_more) => outcome.has_more |= has_more,
                Err(failure) => outcome.failure = Some(failure),
            }
        }
        let cursors = self.cursors.lock().clone();
        if cursors != before {
            let file = self.cursors_file.clone();
            let write = move || std::fs::write(file, serde_json::to_vec(&cursors)?);
            // A failure only means that events are uploaded again after a restart.
            if let Err(error) = blocking::run(write)
                .await
                .map_err(std::io::Error::other)
                .flatten()
            {
                warn!(%error, "the upload cursors cannot be written");
            }
        }
        let is_complete = !outcome.has_more && outcome.failure.is_none();
        if is_complete {
            status.served.send_replace(requested);
        }
        let is_pending = !(is_drained && is_complete);
        status.is_pending.store(is_pending, Ordering::Release);
        outcome
    }

    /// Marks all records as not uploaded if the cluster was restored, because the backup lacks those
    /// that were uploaded after it. Records that it has are not counted twice.
    async fn reset_after_restore(&self) -> Result<(), Status> {
        let pending = &self.engine.logs.uploads.restore_id;
        let id = pending.lock().clone();
        if id.is_empty() {
            return Ok(());
        }
        let sources = self.engine.measured().change_sources();
        let cursors_file = self.cursors_file.clone();
        let reset = move || {
            let file = cursors_file.with_file_name(RESTORE_FILE);
            if std::fs::read(&file).is_ok_and(|known| known == id.as_bytes()) {
                return Ok(false);
            }
            for (_, source) in sources {
                source.mark_all().map_err(std::io::Error::other)?;
            }
            std::fs::write(cursors_file, "{}")?;
            std::fs::write(file, id).map(|()| true)
        };
        if blocking::run(reset)
            .await
            .map_err(internal)?
            .map_err(internal)?
        {
            self.cursors.lock().clear();
        }
        pending.lock().clear();
        Ok(())
    }

    async fn jobs(&self, outcome: &mut RoundOutcome) -> Vec<(AccountId, UploadJob)> {
        let mut jobs = Vec::new();
        for (kind, source) in self.engine.measured().change_sources() {
            if !source.may_have_changes() {
                continue;
            }
            let listed = Arc::clone(&source);
            match run_blocking(move || listed.accounts()).await {
                Ok(accounts) => {
                    let job = |account| (account, UploadJob::Totals(kind, Arc::clone(&source)));
                    jobs.extend(accounts.into_iter().map(job));
                }
                Err(failure) => outcome.failure = Some(failure),
            }
        }
        if let Some(store) = self.engine.logs.store() {
            let (mut cursors, written) = (self.cursors.lock(), store.last_written());
            let accounts = store.accounts();
            cursors.retain(|account, _| accounts.binary_search(account).is_ok());
            for account in accounts {
                if cursors.get(&account).is_none_or(|after| *after < written) {
                    jobs.push((account, UploadJob::Logs(store.clone())));
                }
            }
        }
        // Records from before a reservation would be rejected. They stay here until it is lifted.
        jobs.retain(|(account, _)| may_store_records(&self.engine.settings.labels, Some(account)));
        jobs
    }

    /// Returns whether the job has more records.
    async fn run_job(
        &self,
        account: AccountId,
        job: UploadJob,
        permits: &Semaphore,
    ) -> Result<bool, Status> {
        let _permit = permits.acquire().await;
        match job {
            UploadJob::Logs(store) => self.upload_logs(account, &store).await,
            UploadJob::Totals(kind, source) => {
                let (reader, owner) = (Arc::clone(&source), account.clone());
                let changed = run_blocking(move || reader.changes(&owner)).await?;
                let last = changed.last;
                self.upload(&account, kind, changed.segment).await?;
                run_blocking(move || source.acknowledge(&account, last)).await?;
                Ok(changed.has_more)
            }
        }
    }

    async fn upload_logs(&self, account: AccountId, store: &LogStore) -> Result<bool, Status> {
        let after = self.cursors.lock().get(&account).copied().unwrap_or(0);
        let written = store.last_written();
        if written <= after {
            return Ok(false);
        }
        let mut events = store.new_events_of_account(&account, after);
        let until = events.until();
        loop {
            let read = blocking::run(move || (next_segments(&mut events), events));
            let (segments, rest) = read.await.map_err(internal)?;
            if segments.is_empty() {
                break;
            }
            for (kind, segment) in segments {
                match self.upload(&account, kind, segment).await {
                    // Invocation records above their limit must not hold up the logs. They stay
                    // readable on this worker.
                    Err(status)
                        if kind != SegmentKind::Logs
                            && status.code() == Code::ResourceExhausted => {}
                    result => result?,
                }
            }
            events = rest;
        }
        self.cursors.lock().insert(account, until);
        Ok(until < written)
    }

    /// Sends a segment to the first controller that stores it.
    async fn upload(
        &self,
        account: &AccountId,
        kind: SegmentKind,
        segment: Segment,
    ) -> Result<(), Status> {
        if segment.is_empty() {
            return Ok(());
        }
        let content = blocking::run(move || segment.encode()).await;
        let request = pb::UploadSegmentRequest {
            account: account.to_string(),
            kind: kind.name().to_owned(),
            content: content.map_err(internal)?,
        };
        let deadline = DEADLINE + Duration::from_secs(request.content.len() as u64 / SLOW_BYTES);
        let mut addrs = self.controllers.in_random_order(&self.engine.node_env);
        let preferred = self.preferred.lock().clone();
        addrs.sort_by_key(|addr| *addr != preferred);
        let mut failure = Status::unavailable("no controller is known");
        for addr in addrs {
            let channel = self.controllers.channel(&addr).map_err(internal)?;
            let mut client = SegmentStoreClient::new(channel);
            match with_deadline(client.upload(request.clone()), deadline).await {
                Ok(_) => {
                    *self.preferred.lock() = addr;
                    return Ok(());
                }
                // The account is above a limit, which another controller must not circumvent.
                Err(status) if status.code() == Code::ResourceExhausted => return Err(status),
                Err(status) => failure = status,
            }
        }
        Err(failure)
    }
}
