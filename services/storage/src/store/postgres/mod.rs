//! The engine of clusters: a PostgreSQL database that any number of servers share. Replication and
//! elections are its job. This module finds the primary, and makes sure that it still is one.
//!
//! A primary that is cut off cannot commit, because its synchronous standbys do not confirm. But it
//! can still answer queries. So a read counts only within [`LEASE_MS`] after the start of a
//! confirmed commit, and a new primary is not used until the leases of the old one have ended.

mod connection;
mod disks;
mod options;
mod runtime;
pub(super) mod standby;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hearth_node::disk::{DiskBudget, DiskFullError};
use hearth_node::{NodeEnv, blocking};
use parking_lot::Mutex;
use tracing::{debug, info, warn};

use self::connection::{Command, Connection, classify};
pub use self::options::PostgresOptions;
use self::options::Servers;
use self::runtime::BlockingRuntime;
use self::standby::Standbys;
use super::changes::Changes;
use super::schema::{self, Type};
use super::transaction::{Access, Session};
use super::{BoxSession, FromRow, HOLD_MS, Lock, StoreError, StoreIdentity, Value};
use super::{Store, Transaction, internal, params};
use crate::space::Space;

/// Each failover takes this much longer. Without writes, reads cause a commit at this interval.
const LEASE_MS: u64 = 500;
/// The time in which a server must accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time after which the other servers are asked besides the last primary.
const HEAD_START: Duration = Duration::from_millis(250);
/// The pause before a server that is not the primary is asked again, while others have not responded.
const ASK_AGAIN: Duration = Duration::from_millis(150);
/// The time for which a failed search for the primary is not repeated.
const SEARCH_PAUSE_MS: u64 = 250;
/// The least time between two notifications of other servers.
const NOTIFY_PAUSE: Duration = Duration::from_millis(5);

/// The bytes of parameters after which statements are sent without waiting for a query.
const PENDING_MAX_BYTES: usize = 4 << 20;

/// The settings of each connection, which need no privilege and override those of the server.
/// Every statement has an index, so the plans must not depend on the statistics of a young table.
const SETTINGS: &str = "
    SET search_path = hearth; SET statement_timeout = 0; SET lock_timeout = '10s';
    SET idle_in_transaction_session_timeout = '15s'; SET idle_session_timeout = 0;
    SET tcp_keepalives_idle = 2; SET tcp_keepalives_interval = 2; SET tcp_user_timeout = '6s';
    SET default_transaction_isolation = 'read committed'; SET client_min_messages = warning;
    SET jit = off; SET max_parallel_workers_per_gather = 0; SET plan_cache_mode = force_generic_plan;
    SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_sort = off;
    SET enable_hashjoin = off; SET enable_mergejoin = off;
    SELECT set_config('synchronous_commit', 'on', false)
        WHERE current_setting('synchronous_commit') != 'remote_apply'";
/// The rows of these tables are replaced all the time, and the defaults would let dead rows pile up.
const TABLE_OPTIONS: &str = "WITH (autovacuum_vacuum_scale_factor = 0.05,
    autovacuum_vacuum_cost_delay = 0, toast.autovacuum_vacuum_scale_factor = 0.05,
    toast.autovacuum_vacuum_cost_delay = 0)";
const SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";
/// A transaction that changes no row but must be replicated.
const CONFIRM: &str = "SELECT pg_logical_emit_message(true, 'hearth', '') IS NULL";

pub(super) struct Postgres {
    options: PostgresOptions,
    identity: StoreIdentity,
    /// The store's turns limit their number.
    idle: Mutex<Vec<Connection>>,
    /// The last failed search for the primary, and its time. One search runs at a time.
    search: tokio::sync::Mutex<Option<(StoreError, u64)>>,
    /// The `host:port` of the last primary.
    primary: Mutex<String>,
    /// The time since which no primary was found, or 0. All times are monotonic milliseconds.
    down_since: AtomicU64,
    /// The latest timeline of any connection.
    timeline: AtomicI64,
    /// The timeline that has a lease, and the lease's end.
    lease: Mutex<(i64, u64)>,
    standbys: Standbys,
    size: Arc<DatabaseSize>,
    runtime: BlockingRuntime,
    node_env: NodeEnv,
}

#[derive(Debug, Default)]
struct DatabaseSize {
    /// The bytes of all accounts.
    stored: AtomicU64,
    /// The bytes of the database's files.
    allocated: AtomicU64,
    /// The bytes that are available on the fullest disk of a copy, if a node reports it.
    available: Mutex<Option<u64>>,
}

fn type_name(kind: Type) -> &'static str {
    match kind {
        Type::Integer => "BIGINT",
        Type::Text => "TEXT COLLATE \"C\"",
        Type::Bytes | Type::Ciphertext => "BYTEA",
    }
}

fn table_definition(table: &schema::Table) -> String {
    let mut sql = table.definition(type_name, TABLE_OPTIONS);
    for (column, _) in table.all_columns().filter(|one| one.1 == Type::Ciphertext) {
        sql += &format!(
            "ALTER TABLE {} ALTER {column} SET STORAGE EXTERNAL;",
            table.name
        );
    }
    sql
}

/// Returns the statements that create the tables which an earlier build did not have.
async fn missing_tables(connection: &mut Connection) -> Result<String, StoreError> {
    let sql = "SELECT CAST(tablename AS TEXT) FROM pg_tables WHERE schemaname = 'hearth'";
    let names = connection
        .run(&[(sql.to_owned(), params![])], false)
        .await?;
    let missing = schema::all_tables().filter(|table| !names.contains(&params![table.name]));
    Ok(missing.map(table_definition).collect())
}

async fn add_missing_tables(connection: &mut Connection) -> Result<(), StoreError> {
    if missing_tables(connection).await?.is_empty() {
        return Ok(());
    }
    let lock = Lock::exclusive("schema").key;
    batch(
        connection,
        &format!("BEGIN; SELECT pg_advisory_xact_lock({lock})"),
    )
    .await?;
    let statements = missing_tables(connection).await?;
    batch(connection, &format!("{statements} COMMIT")).await
}

async fn first<R: FromRow>(
    connection: &mut Connection,
    sql: &str,
    params: Vec<Value>,
) -> Result<Option<R>, StoreError> {
    let rows = connection.run(&[(sql.to_owned(), params)], false).await?;
    rows.into_iter().next().map(R::from_row).transpose()
}

async fn batch(connection: &Connection, sql: &str) -> Result<(), StoreError> {
    let done = tokio::time::timeout(CONNECT_TIMEOUT * 10, connection.client.batch_execute(sql));
    let late = |_| StoreError::Unavailable("it does not respond".to_owned());
    done.await.map_err(late)?.map_err(|error| classify(&error))
}

/// Returns the row of the table `store`, or `None` for an empty database.
async fn read_identity(
    connection: &mut Connection,
) -> Result<Option<(String, i64, String)>, StoreError> {
    let sql = "SELECT 1 FROM pg_tables WHERE schemaname = 'hearth' AND tablename = 'store'";
    if first::<(i64,)>(connection, sql, params![]).await?.is_none() {
        return Ok(None);
    }
    first(
        connection,
        "SELECT id, version, scope FROM hearth.store",
        params![],
    )
    .await
}

/// Checks that a server accepts writes and has a standby if it needs one, and sets its timeline.
async fn check_primary(connection: &mut Connection) -> Result<(), StoreError> {
    batch(connection, SETTINGS).await?;
    let sql = "SELECT current_setting('transaction_read_only') = 'on',
        current_setting('synchronous_standby_names') != ''
            AND NOT EXISTS (SELECT FROM pg_stat_replication),
        current_setting('server_encoding')";
    let state = first::<(bool, bool, String)>(connection, sql, params![]).await?;
    match state.unwrap_or_default() {
        (true, ..) => return Err(StoreError::Unavailable("it is read-only".to_owned())),
        (_, true, _) => {
            let reason = "it needs a synchronous standby, and has none";
            return Err(StoreError::Unavailable(reason.to_owned()));
        }
        (.., encoding) if encoding != "UTF8" && encoding != "SQL_ASCII" => {
            return Err(StoreError::Unusable(format!(
                "its encoding is {encoding}, not UTF8"
            )));
        }
        _ => {}
    }
    first::<(bool,)>(connection, CONFIRM, params![]).await?;
    let sql = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)";
    let (digits,) = first::<(String,)>(connection, sql, params![])
        .await?
        .unwrap_or_default();
    connection.timeline = i64::from_str_radix(&digits, 16).map_err(internal)?;
    Ok(())
}

/// Returns the one error for the failures of all servers. It is permanent if one of them is.
fn combine(errors: Vec<(String, StoreError)>) -> StoreError {
    let is_permanent = errors
        .iter()
        .any(|(_, one)| matches!(one, StoreError::Unusable(_)));
    let describe = |(server, error): (String, StoreError)| match error {
        StoreError::Unavailable(text) | StoreError::Unusable(text) => format!("{server}: {text}"),
        other => format!("{server}: {other}"),
    };
    let text = errors
        .into_iter()
        .map(describe)
        .collect::<Vec<_>>()
        .join("; ");
    if is_permanent {
        StoreError::Unusable(text)
    } else {
        StoreError::Unavailable(text)
    }
}

impl Postgres {
    /// Connects, waiting for a primary as a request does. Also returns the id of the data.
    pub(super) async fn open(
        options: &PostgresOptions,
        identity: StoreIdentity,
        node_env: &NodeEnv,
    ) -> Result<(Self, String), StoreError> {
        let mut postgres = Self {
            options: options.clone(),
            identity,
            idle: Mutex::default(),
            search: tokio::sync::Mutex::default(),
            primary: Mutex::default(),
            down_since: AtomicU64::new(0),
            timeline: AtomicI64::new(0),
            lease: Mutex::default(),
            standbys: Standbys::default(),
            size: Arc::default(),
            runtime: BlockingRuntime::current(),
            node_env: node_env.clone(),
        };
        let mut connection = loop {
            match postgres.connect().await {
                Err(StoreError::Unavailable(_)) if !postgres.is_outage() => {
                    tokio::time::sleep(Duration::from_millis(SEARCH_PAUSE_MS)).await;
                }
                connected => break connected?,
            }
        };
        let (id, ..) = read_identity(&mut connection).await?.unwrap_or_default();
        add_missing_tables(&mut connection).await?;
        postgres.identity.id = Some(id.clone());
        postgres.idle.lock().push(connection);
        Ok((postgres, id))
    }

    fn now(&self) -> u64 {
        self.node_env.clock.monotonic_ms()
    }

    /// Whether no primary was found for longer than a failover takes. Requests then fail at once.
    pub(super) fn is_outage(&self) -> bool {
        let since = self.down_since.load(Ordering::Relaxed);
        since != 0 && self.now() >= since + HOLD_MS
    }

    /// Opens a connection to the primary.
    async fn connect(&self) -> Result<Connection, StoreError> {
        let asked = self.now();
        let mut last_failure = self.search.lock().await;
        if let Some((error, at)) = &*last_failure
            && asked < at + SEARCH_PAUSE_MS
        {
            return Err(error.clone());
        }
        let found = self.find_primary().await;
        match (&found, last_failure.is_some()) {
            (Ok(connection), true) => {
                info!(server = connection.server, "PostgreSQL is back");
                self.down_since.store(0, Ordering::Relaxed);
            }
            (Err(error), false) => {
                warn!(%error, "no PostgreSQL server accepts writes");
                self.down_since.store(asked.max(1), Ordering::Relaxed);
            }
            _ => {}
        }
        *last_failure = found
            .as_ref()
            .err()
            .map(|error| (error.clone(), self.now()));
        found
    }

    async fn servers(&self) -> Result<Servers, StoreError> {
        let options = self.options.clone();
        let servers = blocking::run(move || options.resolve()).await;
        servers.map_err(internal)?.map_err(StoreError::Unusable)
    }

    /// Asks all servers at about the same time, until each has responded or timed out once. The
    /// others are asked again meanwhile, so that a lost one does not hide a promotion.
    async fn find_primary(&self) -> Result<Connection, StoreError> {
        let (servers, last) = (self.servers().await?, self.primary.lock().clone());
        let ask = async |number: usize, delay: Duration| {
            let (name, config) = &servers.all[number];
            let attempt = async {
                let mut connection = Connection::open(name, config, servers.tls.clone()).await?;
                check_primary(&mut connection).await.map(|()| connection)
            };
            tokio::time::sleep(delay).await;
            let late = |_| Err(StoreError::Unavailable("it does not respond".to_owned()));
            (
                number,
                tokio::time::timeout(CONNECT_TIMEOUT, attempt)
                    .await
                    .unwrap_or_else(late),
            )
        };
        let first_attempts = servers.all.iter().enumerate().map(|(number, (name, _))| {
            let waits = !last.is_empty() && last != *name;
            ask(number, if waits { HEAD_START } else { Duration::ZERO })
        });

        let (mut attempts, mut errors) = (
            first_attempts.collect::<FuturesUnordered<_>>(),
            BTreeMap::new(),
        );
        while errors.len() < servers.all.len()
            && let Some((number, result)) = attempts.next().await
        {
            match result {
                Ok(mut connection) => {
                    drop(attempts);
                    self.adopt(&mut connection).await?;
                    self.primary.lock().clone_from(&connection.server);
                    return Ok(connection);
                }
                Err(error) => {
                    errors.insert(number, (servers.all[number].0.clone(), error));
                    attempts.push(ask(number, ASK_AGAIN));
                }
            }
        }
        Err(combine(errors.into_values().collect()))
    }

    /// Checks the data of a primary that has just confirmed a commit, or creates the tables.
    async fn adopt(&self, connection: &mut Connection) -> Result<(), StoreError> {
        let mut found = read_identity(connection).await?;
        if found.is_none() && self.identity.id.is_none() {
            found = self.create_tables(connection).await?;
        }
        self.identity.check(found.as_ref())?;
        let (timeline, sql) = (
            connection.timeline,
            "SELECT 1 FROM store WHERE timeline = $1",
        );
        if first::<(i64,)>(connection, sql, params![timeline])
            .await?
            .is_none()
        {
            tokio::time::sleep(Duration::from_millis(LEASE_MS)).await;
            let sql = "UPDATE store SET timeline = $1 RETURNING timeline";
            first::<(i64,)>(connection, sql, params![timeline]).await?;
        }
        self.timeline.store(timeline, Ordering::Relaxed);
        Ok(())
    }

    /// Creates the tables unless another server is faster. Returns the row of the table `store`.
    async fn create_tables(
        &self,
        connection: &mut Connection,
    ) -> Result<Option<(String, i64, String)>, StoreError> {
        let lock = Lock::exclusive("schema").key;
        batch(
            connection,
            &format!("BEGIN; SELECT pg_advisory_xact_lock({lock})"),
        )
        .await?;
        if read_identity(connection).await?.is_none() {
            // Without this condition, the user would need the right to create schemas in any case.
            let mut sql =
                "DO $$ BEGIN IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'hearth')
                THEN CREATE SCHEMA hearth; END IF; END $$;"
                    .to_owned();
            sql += &format!(
                "CREATE SEQUENCE ids START {};",
                self.node_env.clock.unix_us()
            );
            sql.extend(schema::all_tables().map(table_definition));
            batch(connection, &sql).await?;
            let (id, timeline) = (self.node_env.random.uuid(), connection.timeline);
            let row = params![id, schema::VERSION, self.identity.scope, timeline];
            let sql = "INSERT INTO store VALUES ($1, $2, $3, 0, $4) RETURNING version";
            first::<(i64,)>(connection, sql, row).await?;
        }
        batch(connection, "COMMIT").await?;
        read_identity(connection).await
    }

    fn is_current(&self, connection: &Connection) -> bool {
        !connection.client.is_closed()
            && connection.timeline == self.timeline.load(Ordering::Relaxed)
    }

    /// Starts a transaction. Its `BEGIN` is sent with its first query. This function blocks.
    pub(super) fn begin(&self, access: Access) -> Result<BoxSession<'_>, StoreError> {
        if access == Access::Standby {
            return self.begin_on_standby();
        }
        let idle = {
            let mut all = self.idle.lock();
            std::iter::from_fn(|| all.pop()).find(|one| self.is_current(one))
        };
        let connection = idle.map_or_else(|| self.runtime.block_on(self.connect(), false), Ok)?;
        let statements: &[&str] = match access {
            Access::Write => &["BEGIN"],
            Access::Read | Access::Monitor | Access::Standby => &[SNAPSHOT],
            Access::Export => &[
                SNAPSHOT,
                "SET LOCAL idle_in_transaction_session_timeout = '10min'",
                "SAVEPOINT export",
            ],
        };
        let command = |sql: &&str| ((*sql).to_owned(), Vec::new());
        Ok(Box::new(PostgresSession {
            engine: self,
            connection,
            pending: statements.iter().map(command).collect(),
            pending_bytes: 0,
            access,
        }))
    }

    /// Returns the budget of the disk on which this machine has a copy of the database.
    fn budget(&self) -> Option<DiskBudget> {
        let dir = &self.options.data_dir;
        (!dir.as_os_str().is_empty()).then(|| DiskBudget::new(dir))
    }

    /// Tells the other servers about the space on that disk, forever.
    pub(super) async fn report_disk(&self, store: &Store) {
        if let Some(budget) = self.budget() {
            disks::report(store, &budget).await;
        }
    }

    /// Reads the space that all servers have reported.
    pub(super) fn read_disks(&self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        let available = disks::least_available(tx, self.node_env.clock.unix_ms())?;
        *self.size.available.lock() = available;
        Ok(())
    }

    /// Returns the space that the options and the disks allow.
    pub(super) fn space(&self) -> Space {
        let (budget, capacity_mb) = (self.budget(), self.options.capacity_mb);
        let size = Arc::clone(&self.size);
        Space::with_check(move |bytes: u64| {
            let stored = size.stored.load(Ordering::Relaxed);
            if capacity_mb > 0 && stored.saturating_add(bytes) > capacity_mb.saturating_mul(1 << 20)
            {
                return Err(format!(
                    "The storage's database has reached its capacity of {capacity_mb} MB. Delete \
                     data, or ask the operator to raise postgres.capacity_mb."
                ));
            }
            // PostgreSQL keeps the pages of deleted rows for new ones. Rows and their indexes take
            // at most about twice the bytes that are counted.
            let allocated = size.allocated.load(Ordering::Relaxed);
            let reusable = allocated.saturating_sub(stored.saturating_mul(2));
            let local = budget.as_ref().map(|one| one.space().available_bytes());
            let reported = *size.available.lock();
            match (
                local.into_iter().chain(reported).min(),
                bytes.checked_sub(reusable),
            ) {
                (Some(available), Some(more)) if more >= available => {
                    Err(DiskFullError.to_string())
                }
                _ => Ok(()),
            }
        })
    }

    /// Gives up all connections if the data has been replaced or upgraded since they were opened.
    pub(super) fn check_identity(&self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        let found = tx.first("SELECT id, version, scope FROM store", params![])?;
        let checked = self.identity.check(found.as_ref());
        checked.inspect_err(|_| self.timeline.store(0, Ordering::Relaxed))
    }

    pub(super) fn set_stored_bytes(&self, bytes: u64) {
        self.size.stored.store(bytes, Ordering::Relaxed);
    }

    /// Reads the size of the tables' files. This function blocks.
    pub(super) fn measure(&self) -> Result<(), StoreError> {
        let sql = "SELECT CAST(sum(pg_table_size(oid)) AS BIGINT) FROM pg_class
            WHERE relnamespace = 'hearth'::regnamespace AND relkind = 'r'";
        let mut session = self.begin(Access::Monitor)?;
        for row in session.query(sql, params![])? {
            let (bytes,) = FromRow::from_row(row)?;
            self.size.allocated.store(bytes, Ordering::Relaxed);
        }
        session.rollback()
    }

    /// Exchanges the topics of changes with the other servers, forever. `NOTIFY` is not part of the
    /// commits, because PostgreSQL would then commit one transaction at a time.
    pub(super) async fn relay(&self, changes: &Changes) {
        loop {
            if let Err(error) = self.relay_once(changes).await {
                debug!(%error, "the notifications of other storage nodes are interrupted");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn relay_once(&self, changes: &Changes) -> Result<(), StoreError> {
        let mut connection = self.connect().await?;
        batch(&connection, "LISTEN hearth").await?;
        let own = first::<(i32,)>(&mut connection, "SELECT pg_backend_pid()", params![]).await?;
        changes.wake(u64::MAX);
        while self.is_current(&connection) {
            tokio::select! {
                bits = changes.take_unsent() => {
                    batch(&connection, &format!("NOTIFY hearth, '{bits}'")).await?;
                    tokio::time::sleep(NOTIFY_PAUSE).await;
                }
                Some(received) = connection.notifications.recv() => {
                    if Some((received.process_id(),)) != own {
                        // Harmless: waking all readers is only more work.
                        changes.wake(received.payload().parse().unwrap_or(u64::MAX));
                    }
                }
                () = tokio::time::sleep(Duration::from_secs(1)) => {}
            }
        }
        Ok(())
    }
}

/// A transaction. Unless it ends regularly, its connection is closed, which rolls it back.
struct PostgresSession<'a> {
    engine: &'a Postgres,
    connection: Connection,
    /// The statements that have not been sent.
    pending: Vec<Command>,
    pending_bytes: usize,
    access: Access,
}

impl PostgresSession<'_> {
    fn send(
        &mut self,
        sql: &str,
        params: Vec<Value>,
        commits: bool,
    ) -> Result<Vec<Vec<Value>>, StoreError> {
        self.pending.push((sql.to_owned(), params));
        let commands = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        let sent = self
            .engine
            .runtime
            .block_on(self.connection.run(&commands, commits), commits);
        if matches!(
            sent,
            Err(StoreError::Unavailable(_) | StoreError::UnknownOutcome(_))
        ) && self.access != Access::Standby
        {
            // The other connections have the same server, and would each take as long to fail.
            self.engine.idle.lock().clear();
        }
        sent
    }

    /// Sends a statement whose commit the standbys must confirm, and extends the lease.
    fn confirm(&mut self, sql: &str, commits: bool) -> Result<(), StoreError> {
        let lease = (self.connection.timeline, self.engine.now() + LEASE_MS);
        self.send(sql, Vec::new(), commits)?;
        self.engine.standbys.record_confirmation(self.engine.now());
        let mut current = self.engine.lease.lock();
        if current.0 != lease.0 || current.1 < lease.1 {
            *current = lease;
        }
        Ok(())
    }
}

impl Session for PostgresSession<'_> {
    fn lock(&mut self, lock: Lock) {
        let sql = if lock.is_shared {
            "SELECT pg_advisory_xact_lock_shared($1)"
        } else {
            "SELECT pg_advisory_xact_lock($1)"
        };
        self.pending.push((sql.to_owned(), params![lock.key]));
    }

    fn execute(&mut self, sql: &str, params: Vec<Value>) -> Result<(), StoreError> {
        self.pending_bytes += params.iter().map(Value::size).sum::<usize>();
        if self.pending_bytes > PENDING_MAX_BYTES {
            return self.send(sql, params, false).map(drop);
        }
        self.pending.push((sql.to_owned(), params));
        Ok(())
    }

    fn query(&mut self, sql: &str, params: Vec<Value>) -> Result<Vec<Vec<Value>>, StoreError> {
        self.send(sql, params, false)
    }

    fn recover(&mut self) -> bool {
        // The snapshot belongs to the whole transaction, and stays.
        self.access == Access::Export && self.send("ROLLBACK TO export", Vec::new(), false).is_ok()
    }

    fn commit(mut self: Box<Self>, _: bool) -> Result<(), StoreError> {
        // If the statements have changed no row, the commit would otherwise not wait for a standby.
        self.pending.push((CONFIRM.to_owned(), Vec::new()));
        self.confirm("COMMIT", true)?;
        self.engine.idle.lock().push(self.connection);
        Ok(())
    }

    fn rollback(mut self: Box<Self>) -> Result<(), StoreError> {
        self.pending.clear();
        self.connection.roll_back();
        if self.access == Access::Standby {
            self.engine
                .standbys
                .release(self.connection, self.engine.now());
            return Ok(());
        }
        let (timeline, end) = *self.engine.lease.lock();
        let has_lease = timeline == self.connection.timeline && self.engine.now() < end;
        if !has_lease && self.access != Access::Monitor {
            self.confirm(CONFIRM, false)?;
        }
        self.engine.idle.lock().push(self.connection);
        Ok(())
    }
}
