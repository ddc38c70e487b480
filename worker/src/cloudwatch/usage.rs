//! Billable usage, as this worker has counted it.
//!
//! An invocation adds to the counters of its sandbox, and then its REPORT line is logged. The log
//! writer flushes the counters before the line ([`UsageStore::write`]). So the files have the usage
//! of each REPORT line, even after a crash. One transaction adds what was taken from the counters,
//! so nothing counts twice.
//!
//! Each amount is stored twice: in its hour, and in the sum of its day. Days are read quickly, and
//! hours are soon deleted.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use hearth_core::function::FunctionConfig;
use hearth_core::ids::{AccountId, VersionKey};
use hearth_core::limits::EPHEMERAL_STORAGE_DEFAULT_MIB;
use hearth_core::usage::items::{DURATION, PROVISIONED, PROVISIONED_DURATION, REQUESTS, STORAGE};
use hearth_core::usage::{BillableItem, DAY_S, HOUR_S, Query, UsageRecord};
use hearth_logstore::segment::{SegmentRecord, USAGE_STEPS};
use hearth_node::blocking;
use hearth_node::clock::SharedClock;
use parking_lot::Mutex;
use rusqlite::{Connection, Result, params};
use tracing::{info, warn};

use super::changes::{self, ChangeSource, ChangedRows};
use super::store::{open_or_replace, signed, unsigned};
use crate::pool::Engine;

/// The name of the file within the data directory.
const FILE: &str = "usage.sqlite";
/// The maximum number of rows in a response. The limit is Hearth-specific.
pub(super) const ROWS_MAX: usize = 500_000;
/// The interval between durable writes, which survive a power loss. Logs use the same interval.
const SYNC_MS: u64 = 1_000;
const SCHEMA: &str = "
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS amounts (
    step INTEGER NOT NULL, at INTEGER NOT NULL, account TEXT NOT NULL, item TEXT NOT NULL,
    resource TEXT NOT NULL, amount INTEGER NOT NULL,
    PRIMARY KEY (step, at, account, item, resource)
) STRICT, WITHOUT ROWID;
";
/// The amounts that wait for their upload.
const CHANGES_SCHEMA: &str = "
CREATE TABLE changes (
    number INTEGER PRIMARY KEY AUTOINCREMENT, step INTEGER NOT NULL, at INTEGER NOT NULL,
    account TEXT NOT NULL, item TEXT NOT NULL, resource TEXT NOT NULL,
    UNIQUE (step, at, account, item, resource)
) STRICT;
CREATE TRIGGER amount_inserted AFTER INSERT ON amounts BEGIN
    INSERT INTO changes VALUES (NULL, NEW.step, NEW.at, NEW.account, NEW.item, NEW.resource);
END;
CREATE TRIGGER amount_updated AFTER UPDATE ON amounts BEGIN
    DELETE FROM changes WHERE (step, at, account, item, resource) = (NEW.step, NEW.at, NEW.account, NEW.item, NEW.resource);
    INSERT INTO changes VALUES (NULL, NEW.step, NEW.at, NEW.account, NEW.item, NEW.resource);
END;
CREATE TRIGGER amount_deleted AFTER DELETE ON amounts BEGIN
    DELETE FROM changes WHERE (step, at, account, item, resource) = (OLD.step, OLD.at, OLD.account, OLD.item, OLD.resource);
END;
";
const MARK_ALL: &str = "
INSERT OR IGNORE INTO changes SELECT NULL, step, at, account, item, resource FROM amounts;
";
const CHANGES: &str = "
SELECT number, step, at, item || char(10) || resource, amount FROM changes
CROSS JOIN amounts USING (step, at, account, item, resource) WHERE account = ?1 ORDER BY number";
const ADD: &str = "
INSERT INTO amounts VALUES (?1, ?2, ?3, ?4, ?5, ?6)
ON CONFLICT (step, at, account, item, resource) DO UPDATE SET amount = amount + excluded.amount";
const READ: &str = "
SELECT account, item, resource, SUM(amount) FROM amounts
WHERE step = ?1 AND at >= ?2 AND at < ?3 AND (?4 IS NULL OR account = ?4)
GROUP BY account, item, resource";

/// The counters of a sandbox. Invocations of other sandboxes do not use them.
#[derive(Debug)]
pub(crate) struct UsageMeter {
    usage: Arc<UsageStore>,
    account: AccountId,
    resource: String,
    is_arm: bool,
    memory_mib: u32,
    /// The sandbox's billable ephemeral storage, in MiB.
    storage_mib: u32,
    requests: AtomicU64,
    /// The billed milliseconds: index 0 for on-demand invocations, and index 1 for provisioned
    /// concurrency.
    billed_ms: [AtomicU64; 2],
    /// Whether this meter is already in the store's list of meters with unwritten usage.
    is_waiting: AtomicBool,
}

/// The usage on disk, and the usage not yet written.
#[derive(Debug)]
pub(crate) struct UsageStore {
    waiting: Mutex<Vec<Arc<UsageMeter>>>,
    /// The usage since the last call of [`UsageStore::take_counted`].
    counted: Mutex<BTreeMap<BillableItem, u64>>,
    writer: Mutex<UsageWriter>,
    /// The connection for readers, so that the writer does not wait for them.
    reader: Mutex<Connection>,
    clock: SharedClock,
    /// The time up to which the usage of provisioned concurrency has been counted.
    provisioned_ms: AtomicU64,
    /// The random id of the database, which uploaded amounts carry.
    pub(super) source: u64,
    /// Whether [`UsageStore::write`] has work left from earlier calls. Like the next flag, it changes
    /// only under the writer's lock.
    is_behind: AtomicBool,
    may_have_changes: AtomicBool,
}

#[derive(Debug)]
struct UsageWriter {
    connection: Connection,
    /// The amounts not yet written to disk. The amount is the map's value, and the amount field in
    /// each key is unused.
    unwritten: BTreeMap<UsageRecord, u64>,
    is_synced: bool,
    synced_ms: u64,
    /// The hour in which expired usage was last deleted, in seconds since 1970.
    cleaned_s: u64,
    has_failed: bool,
}

fn resource(key: &VersionKey) -> String {
    format!("lambda:function:{}", key.function.as_str())
}

fn is_arm(config: &FunctionConfig) -> bool {
    config.architectures.iter().any(|one| one == "arm64")
}

impl UsageMeter {
    /// Counts a completed invocation. It takes no lock, because the invocation's response waits for
    /// this call.
    pub(crate) fn record_invocation(&self, billed_ms: u64, is_provisioned: bool) {
        let sum = &self.billed_ms[usize::from(is_provisioned)];
        sum.fetch_add(billed_ms, Ordering::Relaxed);
        // The release ordering ensures that a writer which sees this request count also sees the
        // duration added above.
        self.requests.fetch_add(1, Ordering::Release);
    }

    /// Queues this meter's counters for writing. It is called before the REPORT lines go to the log
    /// store, so that their usage is written first.
    pub(crate) fn submit(self: &Arc<Self>) {
        let has_usage = self.requests.load(Ordering::Acquire) > 0;
        if has_usage && !self.is_waiting.swap(true, Ordering::AcqRel) {
            self.usage.waiting.lock().push(Arc::clone(self));
        }
    }

    /// Takes the usage out of the counters.
    fn take(&self, at_s: u64) -> impl Iterator<Item = UsageRecord> {
        // Clear the flag before taking the counters, so that an invocation which completes in the
        // meantime queues the meter again.
        self.is_waiting.swap(false, Ordering::AcqRel);
        let requests = self.requests.swap(0, Ordering::Acquire);
        let [ms, provisioned_ms] = [0, 1].map(|of| self.billed_ms[of].swap(0, Ordering::Relaxed));
        let arm = usize::from(self.is_arm);
        let (memory, storage) = (u64::from(self.memory_mib), u64::from(self.storage_mib));
        let amounts = [
            (REQUESTS[arm], requests),
            (DURATION[arm], ms * memory),
            (PROVISIONED_DURATION[arm], provisioned_ms * memory),
            (STORAGE[arm], (ms + provisioned_ms) * storage),
        ];
        amounts.into_iter().map(move |(item, amount)| UsageRecord {
            at_s,
            account: self.account.clone(),
            item: item.id(),
            resource: self.resource.clone(),
            amount,
        })
    }
}

impl UsageWriter {
    /// Writes the amounts not yet on disk, together with the records in `more`, which a gateway
    /// sent. Either all of them are written, or none.
    fn write(&mut self, more: &[UsageRecord], hour_s: u64) -> Result<()> {
        if self.unwritten.is_empty() && more.is_empty() {
            return Ok(());
        }
        let tx = self.connection.transaction()?;
        let own = self.unwritten.iter().map(|(used, amount)| (used, *amount));
        for (used, amount) in own.chain(more.iter().map(|used| (used, used.amount))) {
            for (step_s, _) in USAGE_STEPS {
                tx.prepare_cached(ADD)?.execute(params![
                    signed(step_s),
                    signed(used.at_s - used.at_s % step_s),
                    used.account.as_str(),
                    used.item,
                    used.resource,
                    signed(amount)
                ])?;
            }
        }
        if self.cleaned_s != hour_s {
            for (step_s, keep_s) in USAGE_STEPS {
                let expired = [step_s, hour_s.saturating_sub(keep_s)].map(signed);
                tx.execute("DELETE FROM amounts WHERE step = ?1 AND at < ?2", expired)?;
            }
        }
        tx.commit()?;
        self.unwritten.clear();
        (self.cleaned_s, self.is_synced) = (hour_s, false);
        Ok(())
    }

    /// Syncs the written amounts to disk so that they survive a power loss. It syncs at most once a
    /// second.
    fn sync(&mut self, now_ms: u64) -> Result<()> {
        if !self.is_synced && now_ms.saturating_sub(self.synced_ms) >= SYNC_MS {
            let sync = "PRAGMA wal_checkpoint(PASSIVE)";
            self.connection.query_row(sync, [], |_| Ok(()))?;
            (self.is_synced, self.synced_ms) = (true, now_ms);
        }
        Ok(())
    }
}

impl UsageStore {
    /// Opens the files in the data directory. Blocks, like all methods that read or write.
    pub(crate) fn open(data_dir: &Path, clock: &SharedClock) -> Result<Arc<Self>> {
        let file = data_dir.join(FILE);
        open_or_replace(&file, || Self::open_file(&file, Arc::clone(clock)))
    }

    fn open_file(file: &Path, clock: SharedClock) -> Result<Arc<Self>> {
        let connection = Connection::open(file)?;
        connection.execute_batch(SCHEMA)?;
        let now_ms = clock.monotonic_ms();
        Ok(Arc::new(Self {
            source: changes::open(&connection, CHANGES_SCHEMA)?,
            is_behind: AtomicBool::new(true),
            may_have_changes: AtomicBool::new(true),
            waiting: Mutex::default(),
            counted: Mutex::default(),
            writer: Mutex::new(UsageWriter {
                connection,
                unwritten: BTreeMap::new(),
                is_synced: true,
                synced_ms: now_ms,
                cleaned_s: 0,
                has_failed: false,
            }),
            reader: Mutex::new(Connection::open(file)?),
            clock,
            provisioned_ms: AtomicU64::new(now_ms),
        }))
    }

    /// Returns the counters of a new sandbox.
    pub(crate) fn meter(
        self: &Arc<Self>,
        key: &VersionKey,
        config: &FunctionConfig,
    ) -> Arc<UsageMeter> {
        let storage_mib = config.ephemeral_storage_mib;
        Arc::new(UsageMeter {
            usage: Arc::clone(self),
            account: key.account.clone(),
            resource: resource(key),
            is_arm: is_arm(config),
            memory_mib: config.memory_mib,
            storage_mib: storage_mib.saturating_sub(EPHEMERAL_STORAGE_DEFAULT_MIB),
            requests: AtomicU64::new(0),
            billed_ms: Default::default(),
            is_waiting: AtomicBool::new(false),
        })
    }

    fn hour_s(&self) -> u64 {
        let now_s = self.clock.unix_ms() / 1_000;
        now_s - now_s % HOUR_S
    }

    /// Writes all usage that this worker has counted so far, plus the records in `own`. If the
    /// write fails, the usage stays in memory until the next write.
    pub(crate) fn write(&self, own: Vec<UsageRecord>) {
        self.write_all(own, &[]);
    }

    /// Writes usage records that a gateway sent. Returns false if the write fails, in which case
    /// the gateway keeps the records.
    pub(crate) fn add(&self, more: &[UsageRecord]) -> bool {
        self.write_all(Vec::new(), more)
    }

    /// Whether [`Self::write`] has nothing to do. Does not block.
    fn is_idle(&self) -> bool {
        self.waiting.lock().is_empty() && !self.is_behind.load(Ordering::Acquire)
    }

    fn write_all(&self, own: Vec<UsageRecord>, more: &[UsageRecord]) -> bool {
        // Take the writer's lock before draining the meters. Otherwise a concurrent caller could
        // find them empty and return before their usage is on disk.
        let mut writer = self.writer.lock();
        self.is_behind.store(true, Ordering::Release);
        let waiting = std::mem::take(&mut *self.waiting.lock());
        let hour_s = self.hour_s();
        let counted = waiting.iter().flat_map(|meter| meter.take(hour_s));
        for mut used in counted.chain(own).filter(|used| used.amount > 0) {
            self.count(&used);
            let amount = std::mem::take(&mut used.amount);
            *writer.unwritten.entry(used).or_default() += amount;
        }
        if !writer.unwritten.is_empty() || !more.is_empty() {
            self.may_have_changes.store(true, Ordering::Release);
        }
        let written = writer.write(more, hour_s);
        let is_written = written.is_ok();
        if is_written {
            more.iter().for_each(|used| self.count(used));
        }
        let synced = written.and_then(|()| writer.sync(self.clock.monotonic_ms()));
        let has_failed = synced.is_err();
        match synced {
            Err(error) if !writer.has_failed => {
                warn!(%error, "usage cannot be written: it is lost if the worker exits now");
            }
            Ok(()) if writer.has_failed => info!("usage is written again"),
            _ => {}
        }
        writer.has_failed = has_failed;
        let is_behind = has_failed || !writer.is_synced;
        self.is_behind.store(is_behind, Ordering::Release);
        is_written
    }

    /// Adds usage to the result of the next call to [`UsageStore::take_counted`].
    fn count(&self, used: &UsageRecord) {
        if let Some(item) = BillableItem::from_id(&used.item) {
            *self.counted.lock().entry(item).or_default() += used.amount;
        }
    }

    /// Returns the usage since the last call, by item.
    pub(crate) fn take_counted(&self) -> BTreeMap<BillableItem, u64> {
        std::mem::take(&mut *self.counted.lock())
    }

    /// Returns the written usage that matches a query. A result with more than [`ROWS_MAX`] rows is
    /// incomplete.
    pub(crate) fn read(&self, query: &Query) -> Result<Vec<UsageRecord>> {
        let reader = self.reader.lock();
        let mut select = reader.prepare_cached(READ)?;
        let account = query.account.as_ref().map(AccountId::as_str);
        let mut all = Vec::new();
        for span in query.limits_s.windows(2) {
            let has_days = span.iter().all(|limit_s| limit_s.is_multiple_of(DAY_S));
            let step_s = if has_days { DAY_S } else { HOUR_S };
            let [step, from, to] = [step_s, span[0], span[1]].map(signed);
            let mut rows = select.query(params![step, from, to, account])?;
            while all.len() <= ROWS_MAX
                && let Some(row) = rows.next()?
            {
                let account: String = row.get(0)?;
                let Ok(account) = account.parse() else {
                    continue;
                };
                all.push(UsageRecord {
                    at_s: span[0],
                    account,
                    item: row.get(1)?,
                    resource: row.get(2)?,
                    amount: unsigned(row.get(3)?),
                });
            }
        }
        Ok(all)
    }
}

impl ChangeSource for UsageStore {
    fn may_have_changes(&self) -> bool {
        self.may_have_changes.load(Ordering::Acquire)
    }

    fn accounts(&self) -> Result<Vec<AccountId>> {
        let writer = self.writer.lock();
        let all = changes::accounts(&writer.connection)?;
        self.may_have_changes
            .store(!all.is_empty(), Ordering::Release);
        Ok(all)
    }

    fn changes(&self, account: &AccountId) -> Result<ChangedRows> {
        changes::read(&self.reader.lock(), CHANGES, account, |row| {
            let record = SegmentRecord {
                at_ms: unsigned(row.get(2)?).saturating_mul(1_000),
                source: self.source,
                label: row.get(3)?,
                version: unsigned(row.get(4)?),
                ..SegmentRecord::default()
            };
            Ok((row.get::<_, i64>(1)?.to_string(), record))
        })
    }

    fn mark_all(&self) -> Result<()> {
        let writer = self.writer.lock();
        self.may_have_changes.store(true, Ordering::Release);
        writer.connection.execute_batch(MARK_ALL)
    }

    fn acknowledge(&self, account: &AccountId, last: i64) -> Result<()> {
        changes::acknowledge(&self.writer.lock().connection, account, last)
    }
}

impl Engine {
    /// Writes the usage that was counted so far, and the time of provisioned concurrency.
    pub(crate) async fn write_usage(&self) {
        let Some(usage) = self.measured().usage.clone() else {
            return;
        };
        let (now_ms, at_s) = (usage.clock.monotonic_ms(), usage.hour_s());
        let since_ms = usage.provisioned_ms.swap(now_ms, Ordering::Relaxed);
        let passed_ms = now_ms.saturating_sub(since_ms);
        let provisioned = self.gates.provisioned().into_iter();
        let provisioned = provisioned.filter_map(|(pool, count)| {
            let (key, runnable) = self.sources.catalog.find_provisioned(&pool)?;
            let config = &runnable.version.config;
            Some(UsageRecord {
                at_s,
                item: PROVISIONED[usize::from(is_arm(config))].id(),
                resource: resource(&key),
                amount: u64::from(count) * u64::from(config.memory_mib) * passed_ms,
                account: key.account,
            })
        });
        let provisioned: Vec<UsageRecord> = provisioned.collect();
        if provisioned.is_empty() && usage.is_idle() {
            return;
        }
        if let Err(error) = blocking::run(move || usage.write(provisioned)).await {
            warn!(%error, "usage is not written");
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::usage::KEEP_HOURS_S;
    use hearth_node::clock::ManualClock;

    use super::*;
    use crate::test_support::version;

    const DAY: u64 = 1_699_920_000;
    const HOUR: u64 = DAY + 22 * HOUR_S;

    fn clock() -> SharedClock {
        Arc::new(ManualClock::new(1_700_000_000_000))
    }

    fn amounts(usage: &UsageStore, limits_s: [u64; 2]) -> Vec<(String, u64)> {
        let query = Query {
            account: None,
            limits_s: limits_s.to_vec(),
        };
        let all = usage.read(&query).unwrap().into_iter();
        all.map(|used| (used.item, used.amount)).collect()
    }

    #[test]
    fn written_usage_survives_a_crash_and_counts_once() {
        let dir = tempfile::tempdir().unwrap();
        let open = || UsageStore::open(dir.path(), &clock()).unwrap();
        let (key, _) = version("f", 1);
        let mut config = FunctionConfig::with_defaults("role".to_owned());
        (config.memory_mib, config.ephemeral_storage_mib) = (128, 522);
        let usage = open();
        let meter = usage.meter(&key, &config);
        for ended in [&[(7, false), (5, true)][..], &[], &[(1, false)]] {
            for (billed_ms, is_provisioned) in ended {
                meter.record_invocation(*billed_ms, *is_provisioned);
            }
            meter.submit();
            usage.write(Vec::new());
        }
        // This invocation has no REPORT line on disk yet.
        meter.record_invocation(1_000, false);
        drop((meter, usage));
        let usage = open();
        usage.write(Vec::new());
        let expected = [
            (DURATION[0], 8 * 128),
            (PROVISIONED_DURATION[0], 5 * 128),
            (STORAGE[0], 13 * 10),
            (REQUESTS[0], 3),
        ];
        let expected = expected.map(|(item, amount)| (item.id(), amount));
        assert_eq!(amounts(&usage, [HOUR, HOUR + HOUR_S]), expected);
        assert_eq!(amounts(&usage, [DAY, DAY + DAY_S]), expected);
        assert!(amounts(&usage, [DAY, HOUR]).is_empty());
    }

    #[test]
    fn a_failed_write_leaves_the_usage_of_gateways_to_them() {
        let dir = tempfile::tempdir().unwrap();
        let usage = UsageStore::open(dir.path(), &clock()).unwrap();
        let sql = |sql: &str| usage.reader.lock().execute_batch(sql).unwrap();
        let used = |item: BillableItem, amount| UsageRecord {
            at_s: HOUR,
            account: "123456789012".parse().unwrap(),
            item: item.id(),
            resource: "r".to_owned(),
            amount,
        };
        sql("DROP TABLE amounts");
        usage.write(vec![used(REQUESTS[0], 3)]);
        assert!(!usage.add(&[used(REQUESTS[1], 5)]));
        sql(SCHEMA);
        assert!(usage.add(&[used(REQUESTS[1], 7)]));
        let expected = [(REQUESTS[0].id(), 3), (REQUESTS[1].id(), 7)];
        assert_eq!(amounts(&usage, [HOUR, HOUR + HOUR_S]), expected);
        // Daily sums are retained longer than hourly ones.
        let at_s = DAY - KEEP_HOURS_S;
        let old = UsageRecord {
            at_s,
            ..used(REQUESTS[1], 9)
        };
        let usage = UsageStore::open(dir.path(), &clock()).unwrap();
        assert!(usage.add(&[old]));
        assert!(amounts(&usage, [at_s, at_s + HOUR_S]).is_empty());
        let day = [at_s, at_s + DAY_S];
        assert_eq!(amounts(&usage, day), [(REQUESTS[1].id(), 9)]);
    }
}
