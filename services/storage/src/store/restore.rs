//! The engines' part of backups and restores. Until a restore has finished, its store has
//! the scope [`SCOPE`], which no server accepts. All synchronous functions block.

use serde::{Deserialize, Serialize};

use super::schema::{self, Table};
use super::transaction::Access;
use super::{BACKGROUND, Engine, Store, StoreError, StoreIdentity, Transaction};
use super::{Value, internal, params};

/// The scope of a store that is being restored. A real scope has a colon.
pub(super) const SCOPE: &str = "restoring";
/// The end of a query for the connections of storage nodes.
const OTHER_CONNECTIONS: &str = "FROM pg_stat_activity
    WHERE datname = current_database() AND usename = current_user
        AND application_name = 'hearth' AND pid != pg_backend_pid()";

/// The store that a backup was taken from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) id: String,
    pub(crate) scope: String,
    /// The version of the schema.
    pub(crate) version: i64,
    /// No row of the backup has a larger number of `next_id()`.
    pub(crate) last_id: i64,
}

impl StoreIdentity {
    /// Returns the identity with which a restore opens a store, whatever its scope is.
    pub(crate) fn for_restore(id: Option<String>) -> Self {
        Self {
            scope: SCOPE.to_owned(),
            id,
        }
    }
}

/// The use of a PostgreSQL database by storage nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreState {
    /// No node has started with it, and nothing was restored into it.
    Unused,
    /// It has the data of a cluster, and none of its nodes is connected.
    Idle,
    /// A node is connected.
    Active,
}

impl Store {
    /// Returns the use of a store that was just opened with [`Store::open_postgres`].
    ///
    /// # Errors
    /// The database does not respond, or it is not PostgreSQL.
    pub async fn state(&self) -> Result<StoreState, StoreError> {
        let read = |tx: &Transaction<'_>| {
            let exists = |sql: &str| tx.first::<(i64,)>(sql, params![]).map(|row| row.is_some());
            Ok(if !exists("SELECT 1 FROM s3_place")? {
                StoreState::Unused
            } else if exists(&format!("SELECT 1 {OTHER_CONNECTIONS}"))? {
                StoreState::Active
            } else {
                StoreState::Idle
            })
        };
        self.read(BACKGROUND, read).await
    }

    fn is_postgres(&self) -> bool {
        matches!(self.0.engine, Engine::Postgres(_))
    }

    /// Describes the snapshot of a transaction.
    pub(crate) fn origin(&self, tx: &Transaction<'_>) -> Result<Origin, StoreError> {
        let sql = if self.is_postgres() {
            "SELECT last_value FROM ids"
        } else {
            "SELECT last_id FROM store"
        };
        let row = tx.first::<(i64,)>(sql, params![])?;
        let (last_id,) = row.ok_or_else(|| internal("next_id() has no state"))?;
        Ok(Origin {
            id: self.id().to_owned(),
            scope: self.scope().to_owned(),
            version: schema::VERSION,
            last_id,
        })
    }
}

/// A restore that has begun.
#[derive(Debug)]
pub(crate) struct Restore {
    origin: Origin,
    /// A number in PostgreSQL's unused `store.last_id`. A later restore replaces it, which stops
    /// this one. With SQLite, the lock of the directory excludes other restores.
    ticket: Option<i64>,
}

impl Restore {
    /// Gives a store without data the id of a backup, and deletes what an unfinished restore has
    /// left. Open the store again afterwards. `is_data` tells whether a table's rows must not be lost.
    pub(crate) fn begin(
        store: &Store,
        origin: Origin,
        is_data: fn(&Table) -> bool,
    ) -> Result<Self, StoreError> {
        let begin = |tx: &Transaction<'_>| -> Result<Option<i64>, StoreError> {
            if store.is_postgres() {
                let all: Vec<&str> = schema::all_tables().map(|table| table.name).collect();
                // The first check spares a database that is in use the locks.
                check_empty(tx, is_data)?;
                tx.execute(&format!("LOCK TABLE {}", all.join(", ")), params![])?;
                check_empty(tx, is_data)?;
                // Storage nodes check the scope only when they connect.
                let disconnect = format!("SELECT pg_terminate_backend(pid) {OTHER_CONNECTIONS}");
                tx.execute(&disconnect, params![])?;
                let data: Vec<&str> = schema::data_tables().map(|table| table.name).collect();
                tx.execute(&format!("TRUNCATE {}", data.join(", ")), params![])?;
            }
            let sql = "UPDATE store SET id = $1, scope = $2, last_id = next_id() RETURNING last_id";
            let rows = tx.modify::<(i64,)>(sql, params![origin.id, SCOPE])?;
            Ok(rows
                .first()
                .filter(|_| store.is_postgres())
                .map(|row| row.0))
        };
        let ticket = store.attempt(Access::Write, begin).0?;
        Ok(Self { origin, ticket })
    }

    /// Returns the identity with which to open the store for the other steps.
    pub(crate) fn identity(&self) -> StoreIdentity {
        StoreIdentity::for_restore(Some(self.origin.id.clone()))
    }

    fn write(
        &self,
        store: &Store,
        work: impl FnOnce(&Transaction<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let checked = |tx: &Transaction<'_>| -> Result<(), StoreError> {
            let sql = "SELECT 1 FROM store WHERE last_id = $1 FOR SHARE";
            if let Some(ticket) = self.ticket
                && tx.first::<(i64,)>(sql, params![ticket])?.is_none()
            {
                return Err(StoreError::Unusable(
                    "another restore into it has begun".to_owned(),
                ));
            }
            work(tx)
        };
        store.attempt(Access::Write, checked).0
    }

    /// Adds rows to a table, in one transaction.
    pub(crate) fn insert(
        &self,
        store: &Store,
        table: &Table,
        rows: Vec<Vec<Value>>,
    ) -> Result<(), StoreError> {
        let values: Vec<String> = (1..=table.all_columns().count())
            .map(|n| format!("${n}"))
            .collect();
        let sql = format!("INSERT INTO {} VALUES ({})", table.name, values.join(", "));
        self.write(store, |tx| {
            rows.into_iter().try_for_each(|row| tx.execute(&sql, row))
        })
    }

    /// Lets servers use the store.
    ///
    /// `next_id()` continues above all numbers that the old store used after the backup, because a
    /// reader that remembers one would skip new records. Less than one number is used in a
    /// microsecond, so the time is high enough.
    pub(crate) fn finish(&self, store: &Store) -> Result<(), StoreError> {
        let now = store.0.node_env.clock.unix_us().cast_signed();
        let raise = if store.is_postgres() {
            "SELECT setval('ids', greatest(next_id(), $1))"
        } else {
            "UPDATE store SET last_id = max(last_id, $1)"
        };
        self.write(store, |tx| {
            tx.execute(raise, params![self.origin.last_id.max(now)])?;
            tx.execute("UPDATE store SET scope = $1", params![self.origin.scope])
        })
    }
}

/// Rejects a store that has data, unless that is from an unfinished restore.
fn check_empty(tx: &Transaction<'_>, is_data: fn(&Table) -> bool) -> Result<(), StoreError> {
    let sql = "SELECT 1 FROM store WHERE scope = $1";
    if tx.first::<(i64,)>(sql, params![SCOPE])?.is_some() {
        return Ok(());
    }
    for table in schema::data_tables().filter(|table| is_data(table)) {
        let sql = format!("SELECT 1 FROM {} LIMIT 1", table.name);
        if tx.first::<(i64,)>(&sql, params![])?.is_some() {
            let reason = "it has buckets, tables or streams. Restore into an empty database";
            return Err(StoreError::Unusable(reason.to_owned()));
        }
    }
    Ok(())
}
