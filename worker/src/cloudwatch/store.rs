//! Metric values on this worker's disk, in a SQLite database.
//!
//! Each value is stored three times: in its minute (or second), in a sum over five minutes, and in
//! a sum over an hour. So long periods are read quickly. A day is deleted as a whole. The size and
//! the number of metrics are bounded.

use std::collections::{BTreeMap, HashMap};
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use hearth_core::ids::AccountId;
use hearth_core::metrics::{
    Metric, MetricListQuery, MetricRow, Point, Query, RequestedMetric, Stats,
};
use hearth_logstore::segment::SegmentRecord;
use parking_lot::Mutex;
use rusqlite::types::Type;
use rusqlite::{Connection, ErrorCode, OptionalExtension as _, Result, Transaction, params};
use tracing::warn;

use super::changes::{self, ChangeSource, ChangedRows};
use crate::options::MetricsOptions;

/// The SQLite schema. The column `last` is the time of a metric's latest value, accurate to a few
/// minutes. A row with a step of 0 is a raw value, and other steps are aggregation periods.
const SCHEMA: &str = "
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS metrics (
    id INTEGER PRIMARY KEY, account TEXT NOT NULL, key TEXT NOT NULL, unit TEXT NOT NULL,
    last INTEGER NOT NULL
) STRICT;
CREATE UNIQUE INDEX IF NOT EXISTS metrics_by_key ON metrics (account, key, unit);
CREATE TABLE IF NOT EXISTS points (
    day INTEGER NOT NULL, metric INTEGER NOT NULL, step INTEGER NOT NULL, at INTEGER NOT NULL,
    count REAL NOT NULL, sum REAL NOT NULL, min REAL NOT NULL, max REAL NOT NULL, bins TEXT,
    PRIMARY KEY (day, metric, step, at)
) STRICT, WITHOUT ROWID;
";

/// The raw values that wait for their upload. Sums over longer periods are not uploaded.
const CHANGES_SCHEMA: &str = "
CREATE TABLE changes (
    number INTEGER PRIMARY KEY AUTOINCREMENT, account TEXT NOT NULL, metric INTEGER NOT NULL,
    at INTEGER NOT NULL, UNIQUE (metric, at)
) STRICT;
CREATE TRIGGER point_written AFTER INSERT ON points WHEN NEW.step = 0 BEGIN
    DELETE FROM changes WHERE metric = NEW.metric AND at = NEW.at;
    INSERT INTO changes SELECT NULL, account, id, NEW.at FROM metrics WHERE id = NEW.metric;
END;
CREATE TRIGGER point_deleted AFTER DELETE ON points WHEN OLD.step = 0 BEGIN
    DELETE FROM changes WHERE metric = OLD.metric AND at = OLD.at;
END;
CREATE TRIGGER metric_deleted AFTER DELETE ON metrics BEGIN
    DELETE FROM changes WHERE metric = OLD.id;
END;
";
const MARK_ALL: &str = "
INSERT OR IGNORE INTO changes SELECT NULL, account, id, at FROM points JOIN metrics ON id = metric WHERE step = 0;
";
const CHANGES: &str = "
SELECT number, key, unit, p.at, count, sum, min, max, bins FROM changes c
CROSS JOIN metrics m ON m.id = c.metric
CROSS JOIN points p ON day = c.at / 86400 AND p.metric = c.metric AND step = 0 AND p.at = c.at
WHERE c.account = ?1 ORDER BY number";
/// The accounts that have at least the average number of values.
const LARGEST_ACCOUNTS: &str = "
WITH sizes AS MATERIALIZED (
    SELECT account, SUM(n) AS n FROM (SELECT metric, COUNT(*) AS n FROM points GROUP BY day, metric)
    JOIN metrics ON id = metric GROUP BY account
) SELECT account FROM sizes WHERE n >= (SELECT AVG(n) FROM sizes)";
const DELETE_DAY: &str =
    "DELETE FROM points WHERE day = ?1 AND metric IN (SELECT id FROM metrics WHERE account = ?2)";

const DAY_S: u64 = 86_400;
/// The aggregation periods in seconds, longest first.
const STEPS_S: [u64; 2] = [3_600, 300];
/// The time by which the column `last` may lag behind a metric's latest value, in seconds.
const LAST_S: u64 = 600;
/// The maximum number of metrics per worker, and in the next constant per account. A metric counts
/// once for each unit that it uses. The limits are Hearth-specific.
const METRICS_MAX: usize = 200_000;
const METRICS_OF_ACCOUNT_MAX: usize = 100_000;

/// The on-disk metric store.
#[derive(Debug)]
pub(super) struct MetricDatabase {
    inner: Mutex<Inner>,
    /// The random id of the database, which uploaded values carry.
    pub(super) source: u64,
    max_bytes: u64,
    keep_s: u64,
    /// Changed only under the lock.
    may_have_changes: AtomicBool,
}

#[derive(Debug)]
struct Inner {
    connection: Connection,
    /// The number of metrics of each account.
    metrics: HashMap<String, usize>,
    /// The accounts that may add nothing, because deleting their older days has not made room.
    full_accounts: Vec<String>,
    /// The size at which space is freed next, in bytes.
    free_at_bytes: u64,
}

/// Converts an unsigned number to SQLite's signed 64-bit integer.
pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(super) fn unsigned(number: i64) -> u64 {
    number.max(0).unsigned_abs()
}

/// Returns the error for stored text that cannot be parsed.
pub(super) fn invalid_text(column: usize, error: &impl ToString) -> rusqlite::Error {
    rusqlite::Error::FromSqlConversionFailure(column, Type::Text, error.to_string().into())
}

/// Reads the columns `count, sum, min, max, bins`, which start at index `from`. `bins` is parsed
/// only if `has_distribution` is set, because it is the slowest column and many readers do not need
/// it.
fn stats(row: &rusqlite::Row<'_>, from: usize, has_distribution: bool) -> Result<Stats> {
    let (min, max) = (row.get(from + 2)?, row.get(from + 3)?);
    let stats = Stats::from_statistic_set(row.get(from)?, row.get(from + 1)?, min, max);
    if !has_distribution {
        return Ok(stats);
    }
    let bins: Option<String> = row.get(from + 4)?;
    let bins = serde_json::from_str(bins.as_deref().unwrap_or("[]"));
    Ok(stats.with_bins(bins.map_err(|error| invalid_text(from + 4, &error))?))
}

fn count_metrics(connection: &Connection) -> Result<HashMap<String, usize>> {
    let sql = "SELECT account, COUNT(*) FROM metrics GROUP BY account";
    let mut counted = connection.prepare(sql)?;
    let counted = counted.query_map([], |row| {
        let count: i64 = row.get(1)?;
        Ok((row.get(0)?, usize::try_from(count).unwrap_or(usize::MAX)))
    })?;
    counted.collect()
}

/// Opens a database. An empty one replaces a corrupt file, because functions must still run. The
/// corrupt file is kept beside it, with `.broken` in its name.
pub(super) fn open_or_replace<T>(file: &Path, open: impl Fn() -> Result<T>) -> Result<T> {
    let opened = open();
    let code = opened
        .as_ref()
        .err()
        .and_then(rusqlite::Error::sqlite_error_code);
    let is_broken = matches!(
        code,
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
    );
    if !is_broken {
        return opened;
    }
    warn!(file = %file.display(), "a database is corrupt; it is renamed to *.broken and an empty one is created");
    for ending in ["", "-wal", "-shm"] {
        let part = |middle: &str| {
            let mut part = file.as_os_str().to_owned();
            part.push(middle);
            part.push(ending);
            part
        };
        // Harmless: If the corrupt file is not renamed, the `open` below fails on it.
        drop(std::fs::rename(part(""), part(".broken")));
    }
    open()
}

impl MetricDatabase {
    /// Opens the store in a file. Blocks, as all its methods do.
    pub(super) fn open(file: &Path, options: &MetricsOptions) -> Result<Self> {
        open_or_replace(file, || Self::open_file(file, options))
    }

    fn open_file(file: &Path, options: &MetricsOptions) -> Result<Self> {
        let connection = Connection::open(file)?;
        connection.execute_batch(SCHEMA)?;
        let metrics = count_metrics(&connection)?;
        // The database may exceed its limit by half, and that must fit the reserve of a small disk.
        let reserve_bytes = hearth_node::disk::DiskBudget::new(file)
            .space()
            .reserve_bytes();
        let max_bytes = options.max_size.0.min(reserve_bytes / 2);
        Ok(Self {
            source: changes::open(&connection, CHANGES_SCHEMA)?,
            inner: Mutex::new(Inner {
                connection,
                metrics,
                full_accounts: Vec::new(),
                free_at_bytes: max_bytes,
            }),
            may_have_changes: AtomicBool::new(true),
            max_bytes,
            keep_s: u64::from(options.days) * DAY_S,
        })
    }

    /// Adds values to the stored ones. Returns the number of values dropped for lack of space.
    pub(super) fn add(&self, account: &AccountId, points: &[Point], now_s: u64) -> Result<u32> {
        let mut inner = self.inner.lock();
        self.may_have_changes.store(true, Ordering::Release);
        let Inner {
            connection,
            metrics,
            full_accounts,
            free_at_bytes,
        } = &mut *inner;
        // The smaller accounts may exceed the limit by half of it.
        let is_exhausted = *free_at_bytes > self.max_bytes.saturating_add(self.max_bytes / 2);
        if is_exhausted || full_accounts.iter().any(|full| full == account.as_str()) {
            return Ok(u32::try_from(points.len()).unwrap_or(u32::MAX));
        }
        let (mut rejected, mut new) = (0, 0);
        let known: usize = metrics.values().sum();
        let own = metrics.get(account.as_str()).copied().unwrap_or_default();
        let capacity =
            (METRICS_MAX.saturating_sub(known)).min(METRICS_OF_ACCOUNT_MAX.saturating_sub(own));
        let tx = connection.transaction()?;
        // Drop values that are older than the retention period, or more than a day in the future.
        // Values far in the future would never expire.
        let kept = now_s.saturating_sub(self.keep_s)..=now_s + DAY_S;
        // Many points are for the same metric, such as those without dimensions.
        let mut sums: BTreeMap<(i64, u64), Stats> = BTreeMap::new();
        for point in points.iter().filter(|point| kept.contains(&point.at_s)) {
            match find_or_create_metric(&tx, account, point, new < capacity)? {
                Some((id, is_new)) => {
                    new += usize::from(is_new);
                    sums.entry((id, point.at_s))
                        .or_default()
                        .merge(&point.stats);
                }
                None => rejected += 1,
            }
        }
        for ((id, at_s), stats) in sums {
            write(&tx, id, 0, at_s, &stats)?;
            for step_s in STEPS_S {
                write(&tx, id, step_s, at_s - at_s % step_s, &stats)?;
            }
        }
        tx.commit()?;
        *metrics.entry(account.as_str().to_owned()).or_default() += new;
        if bytes(connection)? > *free_at_bytes {
            self.free(&mut inner, now_s)?;
        }
        Ok(rejected)
    }

    /// Returns the values that match a query.
    pub(super) fn read(&self, account: &AccountId, query: &Query) -> Result<Vec<MetricRow>> {
        let inner = self.inner.lock();
        // Read in one transaction. Otherwise each of several thousand statements would lock the
        // database file separately.
        let connection = &inner.connection.unchecked_transaction()?;
        let mut find = connection
            .prepare_cached("SELECT id, unit FROM metrics WHERE account = ?1 AND key = ?2")?;
        let mut rows = Vec::new();
        // Only the days with values are scanned, whatever the query's range.
        let limits = "SELECT (SELECT MIN(day) FROM points), (SELECT MAX(day) FROM points)";
        let (first, last): (Option<i64>, Option<i64>) =
            connection.query_row(limits, [], |row| Ok((row.get(0)?, row.get(1)?)))?;
        let (first, last) = first.zip(last).unwrap_or_default();
        let first = unsigned(first).max(query.from_s / DAY_S);
        let days = first..=unsigned(last).min(query.to_s / DAY_S);
        for (index, requested) in query.wanted.iter().enumerate() {
            let found = find
                .query_map(params![account.as_str(), requested.metric.key()], |row| {
                    Ok((row.get(0)?, row.get(1)?))
                })?;
            let found: Vec<(i64, String)> = found.collect::<Result<_>>()?;
            for (id, unit) in found {
                let periods = periods(connection, id, query, requested, &days)?;
                rows.extend(periods.into_iter().map(|(at_s, stats)| MetricRow {
                    index,
                    unit: unit.clone(),
                    at_s,
                    stats,
                }));
            }
        }
        Ok(rows)
    }

    /// Returns the metrics that match a query, sorted by their keys.
    pub(super) fn list(
        &self,
        account: &AccountId,
        listing: &MetricListQuery,
    ) -> Result<Vec<Metric>> {
        let namespace = listing.namespace.as_deref();
        let begin = namespace.map_or_else(String::new, |namespace| format!("{namespace}\n"));
        let after = listing.after.as_str().max(&begin);
        let inner = self.inner.lock();
        let mut select = inner.connection.prepare_cached(
            "SELECT DISTINCT key FROM metrics WHERE account = ?1 AND key > ?2 AND last >= ?3 ORDER BY key",
        )?;
        let since_s = signed(listing.since_s.saturating_sub(LAST_S));
        let mut keys = select.query(params![account.as_str(), after, since_s])?;
        let mut found = Vec::new();
        while found.len() < listing.limit
            && let Some(row) = keys.next()?
        {
            let key: String = row.get(0)?;
            if !key.starts_with(&begin) {
                break;
            }
            let metric = Metric::from_key(&key);
            found.extend(metric.filter(|metric| listing.includes(metric)));
        }
        Ok(found)
    }

    /// Deletes values that are too old, and the oldest days if the space is full.
    pub(super) fn clean(&self, now_s: u64) -> Result<()> {
        self.free(&mut self.inner.lock(), now_s)
    }

    fn free(&self, inner: &mut Inner, now_s: u64) -> Result<()> {
        let expired_s = now_s.saturating_sub(self.keep_s);
        let mut first = signed(expired_s / DAY_S);
        let today = signed(now_s / DAY_S);
        let connection = &inner.connection;
        connection.execute("DELETE FROM points WHERE day < ?1", [first])?;
        // Only the accounts with more than their share pay for a lack of space.
        let mut largest: Vec<String> = Vec::new();
        if bytes(connection)? > self.max_bytes {
            let mut select = connection.prepare(LARGEST_ACCOUNTS)?;
            largest = select
                .query_map([], |row| row.get(0))?
                .collect::<Result<_>>()?;
        }
        while bytes(connection)? > self.max_bytes && first < today {
            for account in &largest {
                connection.execute(DELETE_DAY, params![first, account])?;
            }
            first += 1;
        }
        let sql = "DELETE FROM metrics WHERE last < ?1";
        connection.execute(sql, [signed(expired_s.saturating_sub(LAST_S))])?;
        let used = bytes(connection)?;
        if used <= self.max_bytes {
            largest.clear();
        }
        inner.metrics = count_metrics(connection)?;
        inner.full_accounts = largest;
        // Finding the largest accounts reads all values, so it must not follow each write.
        inner.free_at_bytes = self.max_bytes.max(used + self.max_bytes / 16);
        Ok(())
    }
}

impl ChangeSource for MetricDatabase {
    fn may_have_changes(&self) -> bool {
        self.may_have_changes.load(Ordering::Acquire)
    }

    fn accounts(&self) -> Result<Vec<AccountId>> {
        let inner = self.inner.lock();
        let all = changes::accounts(&inner.connection)?;
        self.may_have_changes
            .store(!all.is_empty(), Ordering::Release);
        Ok(all)
    }

    fn changes(&self, account: &AccountId) -> Result<ChangedRows> {
        changes::read(&self.inner.lock().connection, CHANGES, account, |row| {
            let (at_s, stats) = (unsigned(row.get(3)?), stats(row, 4, true)?);
            let record = SegmentRecord::from_stats(self.source, row.get(2)?, at_s, &stats);
            Ok((row.get(1)?, record))
        })
    }

    fn mark_all(&self) -> Result<()> {
        let inner = self.inner.lock();
        self.may_have_changes.store(true, Ordering::Release);
        inner.connection.execute_batch(MARK_ALL)
    }

    fn acknowledge(&self, account: &AccountId, last: i64) -> Result<()> {
        changes::acknowledge(&self.inner.lock().connection, account, last)
    }
}

/// Returns the bytes of the pages with data.
fn bytes(connection: &Connection) -> Result<u64> {
    let number = |name: &str| {
        let value = connection.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
        value.map(unsigned)
    };
    let pages = number("page_count")?.saturating_sub(number("freelist_count")?);
    Ok(pages * number("page_size")?)
}

/// Returns the id of a value's metric, and whether the metric is new. `None`: there is no room for
/// a new metric.
fn find_or_create_metric(
    tx: &Transaction<'_>,
    account: &AccountId,
    point: &Point,
    has_capacity: bool,
) -> Result<Option<(i64, bool)>> {
    let (key, at) = (point.metric.key(), signed(point.at_s));
    let mut find = tx.prepare_cached(
        "SELECT id, last FROM metrics WHERE account = ?1 AND key = ?2 AND unit = ?3",
    )?;
    let found: Option<(i64, i64)> = find
        .query_row(params![account.as_str(), key, point.unit], |row| {
            Ok((row.get(0)?, row.get(1)?))
        })
        .optional()?;
    if let Some((id, last)) = found {
        if at - last >= signed(LAST_S) {
            let mut update = tx.prepare_cached("UPDATE metrics SET last = ?2 WHERE id = ?1")?;
            update.execute([id, at])?;
        }
        return Ok(Some((id, false)));
    }
    if !has_capacity {
        return Ok(None);
    }
    let mut insert = tx
        .prepare_cached("INSERT INTO metrics (account, key, unit, last) VALUES (?1, ?2, ?3, ?4)")?;
    insert.execute(params![account.as_str(), key, point.unit, at])?;
    Ok(Some((tx.last_insert_rowid(), true)))
}

/// Adds values to those stored for a timestamp.
fn write(tx: &Transaction<'_>, id: i64, step_s: u64, at_s: u64, new: &Stats) -> Result<()> {
    let primary_key = [at_s / DAY_S, unsigned(id), step_s, at_s].map(signed);
    let mut find = tx.prepare_cached(
        "SELECT count, sum, min, max, bins FROM points WHERE day = ?1 AND metric = ?2 AND step = ?3 AND at = ?4",
    )?;
    let known = find.query_row(primary_key, |row| stats(row, 0, true));
    let mut all = known.optional()?.unwrap_or_default();
    all.merge(new);
    let bins = Some(all.bins()).filter(|bins| !bins.is_empty());
    let bins = bins.map(|bins| serde_json::to_string(bins).expect("bins are only numbers"));
    let mut insert = tx.prepare_cached(
        "INSERT OR REPLACE INTO points VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)",
    )?;
    let [day, metric, step, at] = primary_key;
    insert.execute(params![
        day, metric, step, at, all.count, all.sum, all.min, all.max, bins
    ])?;
    Ok(())
}

/// Splits a time range into pieces, each with the longest aggregation step that fits it. Only the
/// two ends of the range need shorter steps.
fn split_span(span: Range<u64>, steps_s: &[u64]) -> Vec<(u64, Range<u64>)> {
    if span.is_empty() {
        return Vec::new();
    }
    let Some((&step_s, shorter)) = steps_s.split_first() else {
        return vec![(0, span)];
    };
    let end = span.end - span.end % step_s;
    let start = span.start.checked_next_multiple_of(step_s);
    let Some(start) = start.filter(|start| *start < end) else {
        return split_span(span, shorter);
    };
    let mut all = split_span(span.start..start, shorter);
    all.push((step_s, start..end));
    all.extend(split_span(end..span.end, shorter));
    all
}

/// Returns the values of a metric by period.
fn periods(
    connection: &Connection,
    id: i64,
    query: &Query,
    requested: &RequestedMetric,
    days: &RangeInclusive<u64>,
) -> Result<BTreeMap<u64, Stats>> {
    let period_s = requested.period_s;
    // An aggregation step can be used only if each of its sums lies entirely within one of the
    // query's periods.
    let fits =
        |step_s: &u64| period_s.is_multiple_of(*step_s) && query.origin_s.is_multiple_of(*step_s);
    let steps_s: Vec<u64> = STEPS_S.into_iter().filter(fits).collect();
    let mut select = connection.prepare_cached(
        "SELECT at, count, sum, min, max, bins FROM points WHERE day = ?1 AND metric = ?2 AND step = ?3 AND at >= ?4 AND at < ?5",
    )?;
    let mut found: BTreeMap<u64, Stats> = BTreeMap::new();
    for (step_s, span) in split_span(query.from_s..query.to_s, &steps_s) {
        let own = span.start / DAY_S..=(span.end - 1) / DAY_S;
        let [step, from, to] = [step_s, span.start, span.end].map(signed);
        for day in days.clone().filter(|day| own.contains(day)) {
            let mut rows = select.query([signed(day), id, step, from, to])?;
            while let Some(row) = rows.next()? {
                let at_s = query.period_of(unsigned(row.get(0)?), period_s);
                let values = stats(row, 1, requested.has_distribution)?;
                found.entry(at_s).or_default().merge(&values);
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use hearth_core::metrics::NO_UNIT;

    use super::*;

    const NOW_S: u64 = 1_700_000_100;

    fn point(name: &str, at_s: u64, value: f64) -> Point {
        Point {
            metric: Metric {
                namespace: "n".to_owned(),
                name: name.to_owned(),
                ..Metric::default()
            },
            unit: NO_UNIT.to_owned(),
            at_s,
            stats: Stats::from_value(value, 1.0),
        }
    }

    #[test]
    fn a_damaged_distribution_is_an_error() {
        let connection = Connection::open_in_memory().unwrap();
        let read = |bins: Option<&str>| {
            let sql = "SELECT 2.0, 3.0, 1.0, 2.0, ?1";
            connection.query_row(sql, [bins], |row| stats(row, 0, true))
        };
        assert!(read(None).unwrap().bins().is_empty());
        assert_eq!(read(Some("[[0,1.0],[7,1.0]]")).unwrap().bins().len(), 2);
        assert!(matches!(
            read(Some("[[0,1.0],[7")),
            Err(rusqlite::Error::FromSqlConversionFailure(4, ..))
        ));
    }

    #[test]
    fn values_are_merged_summed_listed_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("m");
        let options = MetricsOptions::default();
        let account: AccountId = "123456789012".parse().unwrap();
        let points = [
            point("a", NOW_S - 700, 1.0),
            point("a", NOW_S, 2.0),
            point("a", NOW_S, 3.0),
            point("b", NOW_S, 4.0),
            // Values older than the retention period are not stored, and neither are those from a
            // wrong clock.
            point("c", 0, 5.0),
            point("d", u64::MAX, 6.0),
        ];
        let store = MetricDatabase::open(&file, &options).unwrap();
        assert_eq!(store.add(&account, &points, NOW_S).unwrap(), 0);
        drop(store);
        let store = MetricDatabase::open(&file, &options).unwrap();
        let sums = |period_s: u64, from_s: u64, to_s: u64| {
            let query = Query {
                wanted: vec![RequestedMetric {
                    metric: points[0].metric.clone(),
                    period_s,
                    has_distribution: false,
                }],
                from_s,
                to_s,
                origin_s: 0,
            };
            let rows = store.read(&account, &query).unwrap();
            let sums = rows.iter().map(|row| row.stats.sum);
            sums.collect::<Vec<_>>()
        };
        assert_eq!(sums(60, NOW_S - 3_601, NOW_S + 1), [1.0, 5.0]);
        // A query over all time completes quickly.
        assert_eq!(sums(60, 0, u64::MAX), [1.0, 5.0]);
        assert_eq!(
            sums(
                3_600,
                NOW_S - NOW_S % 300 - 3_600,
                NOW_S - NOW_S % 300 + 300
            ),
            [6.0]
        );
        let listing = |namespace: &str, after: &str| MetricListQuery {
            namespace: Some(namespace.to_owned()),
            after: after.to_owned(),
            limit: 9,
            ..MetricListQuery::default()
        };
        let list = |listing: &MetricListQuery| {
            let found = store.list(&account, listing).unwrap();
            found
                .into_iter()
                .map(|metric| metric.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(list(&listing("n", "")), ["a", "b"]);
        assert_eq!(list(&listing("n", &points[0].metric.key())), ["b"]);
        assert_eq!(list(&listing("m", "")), [""; 0]);
        store.clean(NOW_S + 16 * DAY_S).unwrap();
        assert_eq!(list(&listing("n", "")), [""; 0]);
        assert_eq!(sums(60, NOW_S - 3_600, NOW_S + 60), [0.0; 0]);
    }

    #[test]
    fn a_value_that_changes_during_its_upload_is_uploaded_again() {
        let dir = tempfile::tempdir().unwrap();
        let open = || MetricDatabase::open(&dir.path().join("m"), &MetricsOptions::default());
        let account: AccountId = "123456789012".parse().unwrap();
        let store = open().unwrap();
        let points = [point("a", NOW_S, 1.0), point("b", NOW_S, 1.0)];
        store.add(&account, &points, NOW_S).unwrap();
        let (source, first) = (store.source, store.changes(&account).unwrap());
        assert_eq!(first.segment.len(), 2);
        store.add(&account, &points[1..], NOW_S).unwrap();
        store.acknowledge(&account, first.last).unwrap();
        let upload = |store: &MetricDatabase| {
            assert!(store.may_have_changes() && store.accounts().unwrap().len() == 1);
            let changed = store.changes(&account).unwrap();
            store.acknowledge(&account, changed.last).unwrap();
            assert!(store.accounts().unwrap().is_empty() && !store.may_have_changes());
            let records = changed.segment.records();
            records
                .map(|(_, one)| (one.source, f64::from_bits(one.version)))
                .collect::<Vec<_>>()
        };
        assert_eq!(upload(&store), [(source, 2.0)]);
        // A change survives a crash.
        store.add(&account, &points[1..], NOW_S).unwrap();
        drop(store);
        let store = open().unwrap();
        assert_eq!(upload(&store), [(source, 3.0)]);
    }

    #[test]
    fn a_broken_file_is_replaced_and_a_full_one_takes_no_values() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("m");
        std::fs::write(&file, "x".repeat(10_000)).unwrap();
        let options = MetricsOptions {
            max_size: hearth_node::config::HumanSize(1),
            ..MetricsOptions::default()
        };
        let store = MetricDatabase::open(&file, &options).unwrap();
        assert!(dir.path().join("m.broken").exists());
        let account: AccountId = "123456789012".parse().unwrap();
        let points = [point("a", NOW_S, 1.0)];
        let rejected = [(); 2].map(|()| store.add(&account, &points, NOW_S).unwrap());
        // The store is full after the first value. Today's values are not evicted, so the second
        // value is dropped.
        assert_eq!(rejected, [0, 1]);
    }

    #[test]
    fn a_flood_takes_neither_the_history_nor_the_space_of_another_account() {
        let dir = tempfile::tempdir().unwrap();
        let options = MetricsOptions {
            max_size: hearth_node::config::HumanSize(512 << 10),
            ..MetricsOptions::default()
        };
        let store = MetricDatabase::open(&dir.path().join("m"), &options).unwrap();
        let [quiet, noisy] =
            ["111111111111", "222222222222"].map(|id| id.parse::<AccountId>().unwrap());
        let add = |account, name: &str, at_s| {
            store
                .add(account, &[point(name, at_s, 1.0)], NOW_S)
                .unwrap()
        };
        add(&quiet, "a", NOW_S - DAY_S);
        assert!((0..10_000).any(|n| add(&noisy, &format!("{n:0200}"), NOW_S) == 1));
        assert_eq!(add(&quiet, "a", NOW_S), 0);
        assert_eq!(store.changes(&quiet).unwrap().segment.len(), 2);
    }

    #[test]
    fn sums_give_the_same_responses_as_single_values() {
        let dir = tempfile::tempdir().unwrap();
        let store =
            MetricDatabase::open(&dir.path().join("m"), &MetricsOptions::default()).unwrap();
        let account: AccountId = "123456789012".parse().unwrap();
        let times = (NOW_S - 2 * DAY_S..NOW_S).step_by(420);
        let points: Vec<Point> = times.map(|at_s| point("a", at_s, 1.0)).collect();
        store.add(&account, &points, NOW_S).unwrap();
        let hour_s = NOW_S - NOW_S % 3_600;
        for period_s in [60, 300, 900, 3_600, DAY_S] {
            for (from_s, to_s) in [
                (NOW_S - DAY_S - 60, NOW_S - 120),
                (hour_s - DAY_S, hour_s),
                (hour_s - 480, hour_s + 480),
                (0, u64::MAX),
            ] {
                for origin_s in [0, from_s] {
                    let query = Query {
                        wanted: vec![RequestedMetric {
                            metric: points[0].metric.clone(),
                            period_s,
                            has_distribution: false,
                        }],
                        from_s,
                        to_s,
                        origin_s,
                    };
                    let mut expected: BTreeMap<u64, f64> = BTreeMap::new();
                    for one in points
                        .iter()
                        .filter(|one| (from_s..to_s).contains(&one.at_s))
                    {
                        *expected
                            .entry(query.period_of(one.at_s, period_s))
                            .or_default() += 1.0;
                    }
                    let rows = store.read(&account, &query).unwrap();
                    let found = rows.iter().map(|row| (row.at_s, row.stats.sum));
                    assert_eq!(found.collect::<BTreeMap<_, _>>(), expected, "{query:?}");
                }
            }
        }
    }
}
