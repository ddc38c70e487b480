//! The bytes of each account in a SQLite database. Triggers count them in the transaction that
//! changes the data, so no operation can forget to, and a restart needs no scan.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, OptionalExtension as _, Result};

use super::MANAGEMENT;

/// The bytes of each bucket, table or stream, and their sums by account. The names have spaces, so
/// they cannot collide with a client's table.
const SCHEMA: &str = r#"
CREATE TABLE IF NOT EXISTS "hearth usage" (
    resource TEXT PRIMARY KEY, owner TEXT NOT NULL, bytes INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS "hearth owners" (
    owner TEXT PRIMARY KEY, bytes INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS "hearth usage changed" AFTER UPDATE ON "hearth usage" BEGIN
    INSERT INTO "hearth owners" SELECT NEW.owner, 0
        WHERE NOT EXISTS (SELECT 1 FROM "hearth owners" WHERE owner = NEW.owner);
    UPDATE "hearth owners" SET bytes = bytes + NEW.bytes WHERE owner = NEW.owner;
    UPDATE "hearth owners" SET bytes = bytes - OLD.bytes WHERE owner = OLD.owner;
END;
CREATE TRIGGER IF NOT EXISTS "hearth usage removed" AFTER DELETE ON "hearth usage" BEGIN
    UPDATE "hearth owners" SET bytes = bytes - OLD.bytes WHERE owner = OLD.owner;
    DELETE FROM "hearth owners" WHERE owner = OLD.owner AND bytes = 0;
END;"#;

/// The free pages that one transaction returns. Its log must fit into one step of the ballast.
const STEP_PAGES: i64 = 128;
/// The steps of one call. Other requests wait for them.
const STEPS_MAX: usize = 64;
/// The time that a connection waits for another one's lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens a database that counts usage and can shrink. A commit is synced before it returns.
pub(crate) fn open(file: &Path) -> Result<Connection> {
    let database = Connection::open(file)?;
    if number(&database, "page_count")? == 0 {
        database.pragma_update(None, "auto_vacuum", "INCREMENTAL")?;
    }
    database.pragma_update(None, "journal_mode", "WAL")?;
    database.pragma_update(None, "synchronous", "FULL")?;
    database.execute_batch(SCHEMA)?;
    Ok(database)
}

fn number(database: &Connection, pragma: &str) -> Result<i64> {
    database.pragma_query_value(None, pragma, |row| row.get(0))
}

/// How the rows of a table count. The expressions are SQL, in which `$` stands for a row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CountedTable<'a> {
    pub(crate) table: &'a str,
    /// The bucket, table or stream that a row belongs to.
    pub(crate) resource: &'a str,
    /// A name that has the prefix of the resource's account. Only a resource's first row needs it.
    pub(crate) name: &'a str,
    pub(crate) bytes: &'a str,
    /// The primary key, if the table is written with `INSERT OR REPLACE`. SQLite runs no trigger
    /// for the row that such a statement deletes.
    pub(crate) replaced_by: &'a [&'a str],
}

impl CountedTable<'_> {
    /// Starts to count the table, with the rows that it has. Call it in a transaction.
    pub(crate) fn count(&self, database: &Connection) -> Result<()> {
        let exists =
            "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'hearth insert ' || ?)";
        if database.query_row(exists, [self.table], |row| row.get(0))? {
            return Ok(());
        }
        database.execute_batch(&self.sql())
    }

    fn sql(&self) -> String {
        let Self { name, bytes, .. } = self;
        let table = self.table.replace('"', "\"\"");
        let resource = format!("CAST({} AS TEXT)", self.resource);
        let digits = "[0-9]".repeat(12);
        let owner =
            format!("iif({name} GLOB 'acct-{digits}.*', substr({name}, 6, 12), '{MANAGEMENT}')");
        let usage = r#""hearth usage""#;
        let add = format!(
            "INSERT INTO {usage} SELECT {resource}, {owner}, 0
                WHERE NOT EXISTS (SELECT 1 FROM {usage} WHERE resource = {resource});
            UPDATE {usage} SET bytes = bytes + ({bytes}) WHERE resource = {resource};"
        );
        let subtract = format!(
            "UPDATE {usage} SET bytes = bytes - ({bytes}) WHERE resource = {resource};
            DELETE FROM {usage} WHERE resource = {resource} AND bytes <= 0;"
        );
        let (add, subtract) = (add.replace('$', "NEW"), subtract.replace('$', "OLD"));
        let existing = format!(
            r#"INSERT OR IGNORE INTO {usage} SELECT {resource}, {owner}, 0 FROM "{table}" AS $;
            UPDATE {usage} SET bytes = bytes + found.total FROM (
                SELECT {resource} AS id, sum({bytes}) AS total FROM "{table}" AS $ GROUP BY 1
            ) AS found WHERE resource = found.id;"#
        );
        let mut sql = existing.replace('$', "stored");
        sql += &format!(
            r#"CREATE TRIGGER "hearth insert {table}" AFTER INSERT ON "{table}" BEGIN {add} END;
            CREATE TRIGGER "hearth delete {table}" AFTER DELETE ON "{table}" BEGIN {subtract} END;
            CREATE TRIGGER "hearth update {table}" AFTER UPDATE ON "{table}"
                BEGIN {add} {subtract} END;"#
        );
        if !self.replaced_by.is_empty() {
            let key = self.replaced_by.iter();
            let key: Vec<_> = key.map(|one| format!("stored.{one} = NEW.{one}")).collect();
            let (key, bytes) = (key.join(" AND "), bytes.replace('$', "stored"));
            let resource = resource.replace('$', "NEW");
            sql += &format!(
                r#"CREATE TRIGGER "hearth replace {table}" BEFORE INSERT ON "{table}" BEGIN
                    UPDATE {usage} SET bytes = bytes -
                        coalesce((SELECT {bytes} FROM "{table}" AS stored WHERE {key}), 0)
                    WHERE resource = {resource};
                END;"#
            );
        }
        sql
    }
}

pub(super) fn by_owner(database: &Connection) -> Result<BTreeMap<String, u64>> {
    let all = r#"SELECT owner, bytes FROM "hearth owners" WHERE bytes > 0"#;
    let mut all = database.prepare_cached(all)?;
    let rows = all.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    rows.collect()
}

/// Returns the bytes of a resource.
pub(crate) fn bytes(database: &Connection, resource: &str) -> Result<u64> {
    let query = r#"SELECT max(bytes, 0) FROM "hearth usage" WHERE resource = ?"#;
    let found = database.query_row(query, [resource], |row| row.get(0));
    Ok(found.optional()?.unwrap_or_default())
}

/// Returns the number of an account's tables or streams, without the tables' indexes.
pub(crate) fn resources(database: &Connection, owner: &str) -> Result<u64> {
    let query =
        r#"SELECT count(*) FROM "hearth usage" WHERE owner = ? AND NOT instr(resource, '::')"#;
    database.query_row(query, [owner], |row| row.get(0))
}

/// Returns the account of a resource.
pub(crate) fn owner(database: &Connection, resource: &str) -> Result<String> {
    let query = r#"SELECT owner FROM "hearth usage" WHERE resource = ?"#;
    let mut query = database.prepare_cached(query)?;
    let found = query.query_row([resource], |row| row.get(0)).optional()?;
    Ok(found.unwrap_or_else(|| MANAGEMENT.to_owned()))
}

/// Sets the account of a resource whose name has no prefix.
pub(crate) fn set_owner(database: &Connection, resource: &str, owner: &str) -> Result<()> {
    let change = r#"UPDATE "hearth usage" SET owner = ?2 WHERE resource = ?1 AND owner != ?2"#;
    let mut change = database.prepare_cached(change)?;
    change.execute([resource, owner]).map(drop)
}

/// Returns free pages to the file system. On a full disk, it also empties the log. Returns whether
/// more pages can be returned.
pub(super) fn reclaim(database: &Connection, is_full: bool) -> Result<bool> {
    if is_full {
        checkpoint(database)?;
    }
    let mut free = number(database, "freelist_count")?;
    for _ in 0..STEPS_MAX {
        if free < STEP_PAGES {
            return Ok(false);
        }
        database.pragma(None, "incremental_vacuum", STEP_PAGES, |_| Ok(()))?;
        let left = number(database, "freelist_count")?;
        if left >= free || !checkpoint(database)? {
            return Ok(false);
        }
        free = left;
    }
    Ok(true)
}

/// Moves the log into the database, and shrinks both files. Returns `false` instead of waiting for
/// a reader, such as a backup.
fn checkpoint(database: &Connection) -> Result<bool> {
    database.busy_timeout(Duration::ZERO)?;
    let statement = "PRAGMA wal_checkpoint(TRUNCATE)";
    let is_busy = database.query_row(statement, [], |row| row.get::<_, bool>(0));
    database.busy_timeout(BUSY_TIMEOUT)?;
    Ok(!is_busy?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_is_counted_and_deleted_rows_leave_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("test.sqlite");
        let database = open(&file).unwrap();
        let run = |sql: &str| {
            database.execute_batch(sql).unwrap();
            by_owner(&database).unwrap().into_iter().collect::<Vec<_>>()
        };
        run("CREATE TABLE t (k TEXT PRIMARY KEY, v BLOB);
            INSERT INTO t VALUES ('acct-111111111111.a', zeroblob(5))");
        let table = CountedTable {
            table: "t",
            resource: "$.k",
            name: "$.k",
            bytes: "length($.v)",
            replaced_by: &["k"],
        };
        table.count(&database).unwrap();
        table.count(&database).unwrap();
        let red = |bytes: u64| ("111111111111".to_owned(), bytes);
        assert_eq!(run(""), [red(5)]);
        let replace = "INSERT OR REPLACE INTO t VALUES ('acct-111111111111.a', zeroblob(7))";
        assert_eq!(run(replace), [red(7)]);
        assert_eq!(run("UPDATE t SET v = zeroblob(3)"), [red(3)]);
        let large = run("INSERT INTO t VALUES ('b', zeroblob(8000000))");
        assert_eq!(large, [red(3), (MANAGEMENT.to_owned(), 8_000_000)]);
        assert!(run("DELETE FROM t").is_empty());
        assert!(!reclaim(&database, false).unwrap());
        assert!(std::fs::metadata(&file).unwrap().len() < 1 << 20);
    }
}
