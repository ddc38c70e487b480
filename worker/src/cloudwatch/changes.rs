//! The rows of a database that have changed since they were last uploaded. Triggers list them in
//! the table `changes`, in the same transaction as the change, so a restart loses none.

use hearth_core::ids::AccountId;
use hearth_logstore::segment::{FULL_BYTES, Segment, SegmentRecord};
use rusqlite::{Connection, Result, Row, params};

use super::store::{invalid_text, unsigned};

/// Changed rows of one account, with their current totals.
#[derive(Debug, Default)]
pub(crate) struct ChangedRows {
    pub(crate) segment: Segment,
    /// The number of the last change in the segment. A row that changes again gets a higher one.
    pub(crate) last: i64,
    pub(crate) has_more: bool,
    bytes: u64,
}

impl ChangedRows {
    fn add(&mut self, key: &str, record: SegmentRecord) {
        self.bytes += record.bytes(key);
        self.has_more = self.bytes >= FULL_BYTES;
        self.segment.add(key, record);
    }
}

/// A database whose rows are uploaded. All methods but the first block.
pub(crate) trait ChangeSource: Send + Sync {
    /// Whether [`Self::accounts`] may return any. An idle worker asks nothing else.
    fn may_have_changes(&self) -> bool;
    /// Returns the accounts with changed rows.
    fn accounts(&self) -> Result<Vec<AccountId>>;
    /// Returns the oldest changes of an account, as many as fill a segment.
    fn changes(&self, account: &AccountId) -> Result<ChangedRows>;
    /// Records that an account's changes up to `last` are uploaded.
    fn acknowledge(&self, account: &AccountId, last: i64) -> Result<()>;
    /// Lists all rows as changed.
    fn mark_all(&self) -> Result<()>;
}

/// Returns the random id of a database. On the first call, `schema` creates the table `changes` and
/// its triggers.
pub(super) fn open(connection: &Connection, schema: &str) -> Result<u64> {
    let exists = "SELECT COUNT(*) FROM sqlite_schema WHERE name = 'source'";
    if !connection.query_row(exists, [], |row| row.get::<_, bool>(0))? {
        let transaction = connection.unchecked_transaction()?;
        transaction.execute_batch(schema)?;
        transaction.execute_batch(
            "CREATE INDEX changes_by_account ON changes (account, number);
             CREATE TABLE source AS SELECT (random() & 0x7fffffffffffffff) | 1 AS id;",
        )?;
        transaction.commit()?;
        // The id must survive a power loss. Otherwise the same rows would count under two ids.
        connection.query_row("PRAGMA wal_checkpoint(FULL)", [], |_| Ok(()))?;
    }
    let id = connection.query_row("SELECT id FROM source", [], |row| row.get(0));
    id.map(unsigned)
}

pub(super) fn accounts(connection: &Connection) -> Result<Vec<AccountId>> {
    let mut select = connection.prepare_cached("SELECT DISTINCT account FROM changes")?;
    let accounts = select.query_map([], |row| {
        let id: String = row.get(0)?;
        id.parse::<AccountId>()
            .map_err(|error| invalid_text(0, &error))
    })?;
    accounts.collect()
}

/// Runs `sql`, which selects an account's changes in order, with their numbers in the first column.
/// `record` returns the key and the record of a row.
pub(super) fn read(
    connection: &Connection,
    sql: &str,
    account: &AccountId,
    record: impl Fn(&Row<'_>) -> Result<(String, SegmentRecord)>,
) -> Result<ChangedRows> {
    let mut select = connection.prepare_cached(sql)?;
    let mut rows = select.query([account.as_str()])?;
    let mut changed = ChangedRows::default();
    while !changed.has_more
        && let Some(row) = rows.next()?
    {
        let (key, record) = record(row)?;
        changed.add(&key, record);
        changed.last = row.get(0)?;
    }
    Ok(changed)
}

pub(super) fn acknowledge(connection: &Connection, account: &AccountId, last: i64) -> Result<()> {
    let sql = "DELETE FROM changes WHERE account = ?1 AND number <= ?2";
    let deleted = connection.execute(sql, params![account.as_str(), last]);
    deleted.map(drop)
}
