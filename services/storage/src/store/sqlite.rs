//! The embedded engine: one SQLite file with one writer, and readers that do not wait for it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use hearth_node::NodeEnv;
use parking_lot::{Mutex, MutexGuard};
use rusqlite::functions::FunctionFlags;
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, ErrorCode, OptionalExtension as _, ToSql, params_from_iter};
use tracing::warn;

use super::schema::{self, Type};
use super::transaction::{Access, Session};
use super::{BoxSession, Lock, StoreError, StoreIdentity, Value, internal};
use crate::space::Space;

/// The name of the database in its directory.
const DATABASE: &str = "storage.sqlite";
/// The number of transactions that read at a time.
pub(super) const READERS: usize = 8;
/// The free pages that one transaction returns. Its log must fit into one step of the ballast.
const STEP_PAGES: i64 = 128;
/// The steps after one commit. Other writers wait for them.
const STEPS_MAX: usize = 64;
/// The time that a connection waits for another one's lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
const STATEMENTS_MAX: usize = 256;

pub(super) struct Sqlite {
    file: PathBuf,
    writer: Mutex<Connection>,
    /// The idle readers. The store's turns limit their number.
    readers: Mutex<Vec<Connection>>,
    /// The last number of `next_id()`.
    last_id: Arc<AtomicI64>,
    space: Space,
}

impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::DiskFull) => Self::Full,
            Some(ErrorCode::DatabaseCorrupt) => Self::Damaged(error.to_string()),
            _ => internal(error),
        }
    }
}

impl ToSql for Value {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        match self {
            Self::Integer(number) => number.to_sql(),
            Self::Text(text) => text.to_sql(),
            Self::Bytes(bytes) => bytes.to_sql(),
        }
    }
}

fn type_name(kind: Type) -> &'static str {
    match kind {
        Type::Integer => "INTEGER",
        Type::Text => "TEXT",
        Type::Bytes | Type::Ciphertext => "BLOB",
    }
}

fn connect(file: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open(file)?;
    connection.set_prepared_statement_cache_capacity(STATEMENTS_MAX);
    Ok(connection)
}

fn pragma(connection: &Connection, name: &str) -> rusqlite::Result<i64> {
    connection.pragma_query_value(None, name, |row| row.get(0))
}

/// Returns the row of the table `store`, or `None` for an empty database.
fn read_identity(connection: &Connection) -> rusqlite::Result<Option<(String, i64, String)>> {
    if !connection.table_exists(None, "store")? {
        return Ok(None);
    }
    let sql = "SELECT id, version, scope FROM store";
    let row = connection.query_row(sql, [], |row| row.try_into());
    row.optional()
}

impl Sqlite {
    /// Opens the database, and returns it with its id. This function blocks.
    pub(super) fn open(
        dir: &Path,
        identity: &StoreIdentity,
        space: Space,
        node_env: &NodeEnv,
    ) -> Result<(Self, String), StoreError> {
        // The absolute path keeps SQLite from reading a name such as `file:a` as a URI.
        let file = std::path::absolute(dir.join(DATABASE)).map_err(internal)?;
        let mut writer = connect(&file)?;
        if pragma(&writer, "page_count")? == 0 {
            writer.pragma_update(None, "auto_vacuum", "INCREMENTAL")?;
        }
        writer.pragma_update(None, "journal_mode", "WAL")?;
        writer.pragma_update(None, "synchronous", "FULL")?;
        // The journal of a savepoint would otherwise spill into a temporary directory.
        writer.pragma_update(None, "temp_store", "MEMORY")?;
        let found = read_identity(&writer)?;
        identity.check(found.as_ref())?;
        let tx = writer.transaction()?;
        for table in schema::all_tables() {
            if !tx.table_exists(None, table.name)? {
                tx.execute_batch(&table.definition(type_name, "STRICT"))?;
            }
        }
        if found.is_none() {
            let (id, first_id) = (node_env.random.uuid(), node_env.clock.unix_us());
            let row = (id, schema::VERSION, &identity.scope, first_id);
            tx.execute("INSERT INTO store VALUES (?, ?, ?, ?, 0)", row)?;
        }
        tx.commit()?;
        let (id, last_id) = writer.query_row("SELECT id, last_id FROM store", [], |row| {
            Ok((row.get(0)?, Arc::new(AtomicI64::new(row.get(1)?))))
        })?;
        let (ids, flags) = (Arc::clone(&last_id), FunctionFlags::SQLITE_UTF8);
        writer.create_scalar_function("next_id", 0, flags, move |_| {
            Ok(ids.fetch_add(1, Ordering::Relaxed) + 1)
        })?;
        writer.create_scalar_function("connection_id", 0, flags, |_| Ok(0))?;
        let sqlite = Self {
            file,
            writer: Mutex::new(writer),
            readers: Mutex::default(),
            last_id,
            space,
        };
        Ok((sqlite, id))
    }

    pub(super) fn begin(&self, access: Access) -> Result<BoxSession<'_>, StoreError> {
        let connection = if access == Access::Write {
            let writer = self.writer.lock();
            self.space.make_room();
            OpenConnection::Writer(writer)
        } else {
            OpenConnection::Reader(Some(self.take_reader()?))
        };
        let mut session = SqliteSession {
            engine: self,
            connection,
            first_id: self.last_id.load(Ordering::Relaxed),
        };
        let is_write = access == Access::Write;
        session.execute(
            if is_write { "BEGIN IMMEDIATE" } else { "BEGIN" },
            Vec::new(),
        )?;
        Ok(Box::new(session))
    }

    fn take_reader(&self) -> rusqlite::Result<Connection> {
        if let Some(idle) = self.readers.lock().pop() {
            return Ok(idle);
        }
        let reader = connect(&self.file)?;
        reader.pragma_update(None, "query_only", true)?;
        Ok(reader)
    }

    /// Moves as much of the log into the database as readers allow. This function blocks.
    pub(super) fn checkpoint_concurrently(&self) -> Result<(), StoreError> {
        let reader = self.take_reader()?;
        reader.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()))?;
        self.readers.lock().push(reader);
        Ok(())
    }

    /// Returns all free pages to the file system, and restores the ballast.
    pub(super) fn compact(&self) -> Result<(), StoreError> {
        self.space.make_room();
        while self.reclaim(&self.writer.lock())? {}
        self.space.refill();
        Ok(())
    }

    /// Returns some free pages to the file system. On a full disk, it also empties the log. Returns
    /// whether more pages can be returned.
    fn reclaim(&self, writer: &Connection) -> rusqlite::Result<bool> {
        if self.space.is_full() {
            checkpoint(writer)?;
        }
        let mut free = pragma(writer, "freelist_count")?;
        for _ in 0..STEPS_MAX {
            if free < STEP_PAGES {
                return Ok(false);
            }
            writer.pragma(None, "incremental_vacuum", STEP_PAGES, |_| Ok(()))?;
            let left = pragma(writer, "freelist_count")?;
            if left >= free || !checkpoint(writer)? {
                return Ok(false);
            }
            free = left;
        }
        Ok(true)
    }
}

/// Moves the log into the database, and shrinks both files. Returns `false` instead of waiting for
/// a reader, such as a backup.
fn checkpoint(writer: &Connection) -> rusqlite::Result<bool> {
    writer.busy_timeout(Duration::ZERO)?;
    let statement = "PRAGMA wal_checkpoint(TRUNCATE)";
    let is_busy = writer.query_row(statement, [], |row| row.get::<_, bool>(0));
    writer.busy_timeout(BUSY_TIMEOUT)?;
    Ok(!is_busy?)
}

enum OpenConnection<'a> {
    Writer(MutexGuard<'a, Connection>),
    /// `None` only while the session is dropped.
    Reader(Option<Connection>),
}

struct SqliteSession<'a> {
    engine: &'a Sqlite,
    connection: OpenConnection<'a>,
    /// The last number of `next_id()` when the transaction began.
    first_id: i64,
}

impl SqliteSession<'_> {
    fn connection(&self) -> &Connection {
        match &self.connection {
            OpenConnection::Writer(writer) => writer,
            OpenConnection::Reader(reader) => reader.as_ref().expect("only `drop` takes it"),
        }
    }
}

impl Session for SqliteSession<'_> {
    /// The one writer excludes all others.
    fn lock(&mut self, _: Lock) {}

    fn execute(&mut self, sql: &str, params: Vec<Value>) -> Result<(), StoreError> {
        self.query(sql, params).map(drop)
    }

    fn query(&mut self, sql: &str, params: Vec<Value>) -> Result<Vec<Vec<Value>>, StoreError> {
        let mut statement = self.connection().prepare_cached(&sql.replace('$', "?"))?;
        let columns = statement.column_count();
        let rows = statement.query_map(params_from_iter(params), |row| {
            let value = |column| {
                Ok(match row.get_ref(column)? {
                    ValueRef::Text(_) => Value::Text(row.get(column)?),
                    ValueRef::Blob(_) => Value::Bytes(row.get(column)?),
                    _ => Value::Integer(row.get(column)?),
                })
            };
            (0..columns).map(value).collect()
        })?;
        Ok(rows.collect::<rusqlite::Result<_>>()?)
    }

    fn recover(&mut self) -> bool {
        matches!(self.connection, OpenConnection::Reader(_)) && !self.connection().is_autocommit()
    }

    fn commit(mut self: Box<Self>, frees_space: bool) -> Result<(), StoreError> {
        let last_id = self.engine.last_id.load(Ordering::Relaxed);
        if last_id != self.first_id {
            self.execute("UPDATE store SET last_id = $1", super::params![last_id])?;
        }
        self.execute("COMMIT", Vec::new())?;
        if frees_space && let Err(error) = self.engine.reclaim(self.connection()) {
            warn!(%error, "the free space of the storage's database cannot be returned");
        }
        Ok(())
    }

    fn rollback(self: Box<Self>) -> Result<(), StoreError> {
        Ok(())
    }
}

impl Drop for SqliteSession<'_> {
    fn drop(&mut self) {
        if !self.connection().is_autocommit()
            && let Err(error) = self.execute("ROLLBACK", Vec::new())
        {
            return warn!(%error, "a transaction of the storage cannot be rolled back");
        }
        if let OpenConnection::Reader(reader) = &mut self.connection {
            self.engine.readers.lock().extend(reader.take());
        }
    }
}
