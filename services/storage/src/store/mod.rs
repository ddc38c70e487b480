//! The SQL database below S3, DynamoDB and Kinesis: a SQLite file for one server, or PostgreSQL for
//! any number of servers (ADR 72). Code above this module does not know which one it has.
//! - `transaction` is what the services use, and `value` has its parameters and rows.
//! - `schema` describes the tables. `sqlite` and `postgres` are the engines.
//! - `batch` lets SQLite's writes share a commit, and `lookups` its small reads a thread.
//! - `eventual` lets some reads continue on a standby during a failover.
//! - `usage` counts items and bytes, and `changes` wakes the readers of streams.
//! - `restore` prepares a store for a backup's rows, and keeps it from being served until the end.

mod batch;
mod changes;
mod copies;
mod eventual;
mod lookups;
mod postgres;
pub(crate) mod restore;
pub(crate) mod schema;
mod sqlite;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod transaction;
pub(crate) mod usage;
mod value;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hearth_node::slots::Slots;
use hearth_node::{NodeEnv, blocking};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::batch::WriteQueue;
use self::changes::Changes;
use self::lookups::LookupQueue;
use self::postgres::Postgres;
pub use self::postgres::PostgresOptions;
use self::sqlite::Sqlite;
use self::transaction::{Access, Effects, Session};
pub(crate) use self::transaction::{Lock, Page, Transaction};
pub(crate) use self::value::{FromRow, ToValue, Value, from_stored, params};
use crate::space::Space;

/// The longest time that a request waits for a database that accepts writes. A failover takes less.
const HOLD_MS: u64 = 40_000;
/// The pause before a transaction runs again on another connection.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The interval at which a server reads the usage that other servers have caused.
const REFRESH_EVERY: Duration = Duration::from_secs(1);
const COMPACT_EVERY_MS: u64 = 60_000;
/// The owner in whose turns background work uses the database. No account has this name.
pub(crate) const BACKGROUND: &str = "";

/// The reason why a transaction failed. Only `UnknownOutcome` can have changed data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// It may end by itself, as a failover does.
    #[error("the storage's database is unavailable: {0}")]
    Unavailable(String),
    /// An operator must act: the password is wrong, or the data is missing or of another version.
    #[error("the storage's database cannot be used: {0}")]
    Unusable(String),
    #[error("the storage's database did not confirm the write, which may have been applied: {0}")]
    UnknownOutcome(String),
    #[error("the disk of the storage's database is full; nothing was written")]
    Full,
    #[error("the storage's database has a damaged page: {0}")]
    Damaged(String),
    #[error("the storage's database failed: {0}")]
    Internal(String),
}

impl StoreError {
    /// Returns the error for statements without a response. `commits` tells that the last one commits.
    fn interrupted(cause: String, commits: bool) -> Self {
        if commits {
            Self::UnknownOutcome(cause)
        } else {
            Self::Unavailable(cause)
        }
    }

    /// Returns the message for a client. The details have the addresses of the database's servers.
    pub(crate) fn public_message(&self) -> &'static str {
        match self {
            Self::Unavailable(_) => "The storage's database is unavailable. Try again.",
            Self::Unusable(_) => {
                "The storage's database cannot be used. Ask the operator to run `hearth doctor`."
            }
            Self::UnknownOutcome(_) => {
                "The storage's database did not confirm the write, which may have been applied."
            }
            Self::Full => "The disk of the storage's database is full; nothing was written.",
            Self::Damaged(_) | Self::Internal(_) => {
                "The storage's database failed. Its log has the cause."
            }
        }
    }
}

impl From<serde_json::Error> for StoreError {
    fn from(error: serde_json::Error) -> Self {
        Self::Internal(format!("a stored document is invalid: {error}"))
    }
}

/// The properties that a database must have to belong to a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreIdentity {
    /// `REGION:ACCOUNT`, which stored ARNs contain.
    pub scope: String,
    /// The id of the cluster's data. With it, a database that is empty or has other data is
    /// rejected. Without it, an empty database is set up and gets a random id.
    pub id: Option<String>,
}

impl StoreIdentity {
    /// Checks the row of the table `store`, or its absence.
    fn check(&self, found: Option<&(String, i64, String)>) -> Result<(), StoreError> {
        let restore = "Correct the database's address, or restore a backup into it";
        let reason = match (found, &self.id) {
            (None, None) => return Ok(()),
            (None, Some(_)) => format!("it is empty, but this cluster has stored data. {restore}"),
            (Some((_, version, _)), _) if *version != schema::VERSION => format!(
                "its schema has version {version}, and this Hearth needs {}. Use the version of \
                 Hearth that wrote it",
                schema::VERSION
            ),
            (Some((.., scope)), _) if scope == restore::SCOPE && *scope != self.scope => {
                "a restore into it did not finish. Run `hearth storage restore` again".to_owned()
            }
            (Some((id, ..)), Some(expected)) if id != expected => {
                format!("it has the data of another cluster. {restore}")
            }
            (Some(_), _) if self.scope == restore::SCOPE => return Ok(()),
            (Some((.., scope)), _) if *scope != self.scope => format!(
                "its data has the region and account {scope}: set region and account_id to these"
            ),
            (Some(_), _) => return Ok(()),
        };
        Err(StoreError::Unusable(reason))
    }
}

enum Engine {
    Sqlite(Sqlite),
    Postgres(Box<Postgres>),
}

/// An open database. Clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("Store {{ .. }}")]
pub struct Store(Arc<Inner>);

/// The numbers of transactions that may run at a time.
#[derive(Clone, Copy)]
struct Connections {
    readers: usize,
    writers: usize,
}

struct Inner {
    engine: Engine,
    id: String,
    scope: String,
    /// The turns of reading and of writing transactions. They are separate, so that reads never
    /// wait behind commits.
    readers: Slots,
    writers: Slots,
    standby_readers: Slots,
    /// The writes that have their turn, if the engine is SQLite.
    writes: WriteQueue,
    lookups: LookupQueue,
    space: Space,
    changes: Changes,
    /// The error of the last periodic check, if it failed.
    problem: watch::Sender<Option<StoreError>>,
    node_env: NodeEnv,
}

impl Store {
    /// Opens the SQLite database in a directory, and creates both if they are missing.
    ///
    /// # Errors
    /// The directory cannot be used, or the database does not match `identity`.
    pub async fn open_embedded(
        dir: &Path,
        identity: StoreIdentity,
        node_env: &NodeEnv,
    ) -> Result<Self, StoreError> {
        let (dir, own_env) = (dir.to_owned(), node_env.clone());
        let opened = blocking::run(move || {
            std::fs::create_dir_all(&dir).map_err(internal)?;
            let space = Space::open(&dir);
            Self::with_sqlite(&dir, space, identity, &own_env)
        });
        let store = opened.await.map_err(internal)??;
        store.refresh_usage().await?;
        Ok(store)
    }

    fn with_sqlite(
        dir: &Path,
        space: Space,
        identity: StoreIdentity,
        node_env: &NodeEnv,
    ) -> Result<Self, StoreError> {
        let (sqlite, id) = Sqlite::open(dir, &identity, space.clone(), node_env)?;
        let connections = Connections {
            readers: sqlite::READERS,
            writers: batch::WRITES_MAX,
        };
        let engine = Engine::Sqlite(sqlite);
        Ok(Self::new(
            engine,
            id,
            identity.scope,
            connections,
            space,
            node_env,
        ))
    }

    /// Connects to PostgreSQL, and creates the tables in an empty database.
    ///
    /// # Errors
    /// The options are invalid, no host accepts writes, or the database does not match `identity`.
    pub async fn open_postgres(
        options: &PostgresOptions,
        identity: StoreIdentity,
        node_env: &NodeEnv,
    ) -> Result<Self, StoreError> {
        let (postgres, id) = Postgres::open(options, identity.clone(), node_env).await?;
        let (space, writers) = (postgres.space(), options.connections / 2);
        let connections = Connections {
            readers: options.connections - writers,
            writers,
        };
        let engine = Engine::Postgres(Box::new(postgres));
        let store = Self::new(engine, id, identity.scope, connections, space, node_env);
        store.refresh_usage().await?;
        Ok(store)
    }

    fn new(
        engine: Engine,
        id: String,
        scope: String,
        connections: Connections,
        space: Space,
        node_env: &NodeEnv,
    ) -> Self {
        Self(Arc::new(Inner {
            engine,
            id,
            scope,
            readers: Slots::new(connections.readers),
            writers: Slots::new(connections.writers),
            standby_readers: Slots::new(connections.readers),
            writes: WriteQueue::default(),
            lookups: LookupQueue::default(),
            space,
            changes: Changes::default(),
            problem: watch::Sender::new(None),
            node_env: node_env.clone(),
        }))
    }

    /// Returns the id of the data, for [`StoreIdentity::id`].
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// Returns `REGION:ACCOUNT`.
    pub(crate) fn scope(&self) -> &str {
        &self.0.scope
    }

    pub(crate) fn space(&self) -> &Space {
        &self.0.space
    }

    /// Returns the reason why the database cannot be used, as of the last second.
    pub(crate) fn problem(&self) -> watch::Receiver<Option<StoreError>> {
        self.0.problem.subscribe()
    }

    /// Returns a receiver that changes after a commit with [`Transaction::notify`] for this topic,
    /// on any server. It can also change without one, and miss one during a failover.
    pub(crate) fn watch(&self, topic: &str) -> watch::Receiver<()> {
        self.0.changes.subscribe(topic)
    }

    /// Does `work` on one snapshot that has every acknowledged write. See [`Self::write`].
    pub(crate) async fn read<T, E>(
        &self,
        owner: &str,
        work: impl FnMut(&Transaction<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<StoreError> + Send + 'static,
    {
        self.run(owner, Access::Read, work).await
    }

    /// Does `work` in a transaction, on a blocking thread, in the turn of the account `owner`. It
    /// commits unless `work` fails, and continues if the future is dropped.
    ///
    /// Each statement sees the latest commits, so take [`Transaction::lock`] before reading what a
    /// write depends on. `work` runs again if the connection is lost before the commit, or if a
    /// shared commit fails, so it must have no other effect. It must not wait for a client.
    pub(crate) async fn write<T, E>(
        &self,
        owner: &str,
        work: impl FnMut(&Transaction<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<StoreError> + Send + 'static,
    {
        self.run(owner, Access::Write, work).await
    }

    /// Does long `work` once, on one snapshot and a connection of its own. It may wait for a client.
    /// This function blocks.
    pub(crate) fn export<T, E: From<StoreError>>(
        &self,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.attempt(Access::Export, work).0
    }

    /// Whether each writing transaction waits for all others.
    pub(crate) fn has_one_writer(&self) -> bool {
        matches!(self.0.engine, Engine::Sqlite(_))
    }

    /// Moves SQLite's log into its database without blocking writers. Otherwise a later commit does
    /// that while all writers wait, which takes long after writes to scattered pages.
    pub(crate) async fn checkpoint(&self) {
        let store = self.clone();
        let moved = blocking::run(move || match &store.0.engine {
            Engine::Sqlite(sqlite) => sqlite.checkpoint_concurrently(),
            Engine::Postgres(_) => Ok(()),
        });
        if let Err(error) = moved.await.map_err(internal).flatten() {
            warn!(%error, "the log of the storage's database cannot be written back");
        }
    }

    /// Waits for the transactions that hold a lock now.
    pub(crate) async fn barrier(&self, owner: &str, name: String) -> Result<(), StoreError> {
        if self.has_one_writer() {
            // Its transactions commit in the order in which they start.
            return Ok(());
        }
        let wait = move |tx: &Transaction<'_>| {
            tx.lock([Lock::exclusive(&name)]);
            tx.first::<(i64,)>("SELECT 1", params![]).map(drop)
        };
        self.write(owner, wait).await
    }

    /// Returns whether this server should run a periodic job now. Of all servers that ask within
    /// `period_ms`, one gets `true`.
    pub(crate) async fn claim(
        &self,
        job: &'static str,
        period_ms: u64,
    ) -> Result<bool, StoreError> {
        if matches!(self.0.engine, Engine::Sqlite(_)) {
            return Ok(true);
        }
        let now = self.0.node_env.clock.unix_ms();
        // A little less than the period, because the same server asks again after about that time.
        let due = now + period_ms - period_ms / 10;
        let claim = move |tx: &Transaction<'_>| {
            let sql = "INSERT INTO schedule (job, due) VALUES ($1, $2) ON CONFLICT (job) DO UPDATE
                SET due = $2 WHERE schedule.due <= $3 OR schedule.due > $2 + $4 RETURNING due";
            let claimed = tx.modify::<(i64,)>(sql, params![job, due, now, period_ms])?;
            Ok(!claimed.is_empty())
        };
        self.write(BACKGROUND, claim).await
    }

    /// Returns the error for a request that gets no turn in time.
    fn busy(&self) -> StoreError {
        let busy = StoreError::Unavailable("all its connections are busy".to_owned());
        self.0.problem.borrow().clone().unwrap_or(busy)
    }

    async fn run<T, E>(
        &self,
        owner: &str,
        access: Access,
        mut work: impl FnMut(&Transaction<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<StoreError> + Send + 'static,
    {
        let clock = &self.0.node_env.clock;
        let deadline = clock.monotonic_ms() + HOLD_MS;
        let turns = match access {
            Access::Write => &self.0.writers,
            _ => &self.0.readers,
        };
        loop {
            let left = Duration::from_millis(deadline.saturating_sub(clock.monotonic_ms()));
            let Ok(turn) = tokio::time::timeout(left + RETRY_PAUSE, turns.acquire(owner)).await
            else {
                return Err(self.busy().into());
            };
            if access == Access::Write && self.has_one_writer() {
                return self.write_in_batch(owner, turn, work).await;
            }
            let store = self.clone();
            let attempt = blocking::run(move || {
                let _turn = turn;
                (store.attempt(access, &mut work), work)
            });
            let ((result, is_retryable), returned) = attempt.await.map_err(internal)?;
            let is_outage = || matches!(&self.0.engine, Engine::Postgres(one) if one.is_outage());
            if !is_retryable || clock.monotonic_ms() >= deadline || is_outage() {
                return result;
            }
            work = returned;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Runs one transaction. Also returns whether it had no effect and could succeed later.
    fn attempt<T, E: From<StoreError>>(
        &self,
        access: Access,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, E>,
    ) -> (Result<T, E>, bool) {
        let fail = |error: StoreError| {
            let is_retryable = matches!(error, StoreError::Unavailable(_));
            (Err(error.into()), is_retryable)
        };
        let session = match &self.0.engine {
            Engine::Sqlite(sqlite) => sqlite.begin(access),
            Engine::Postgres(postgres) => postgres.begin(access),
        };
        let tx = match session {
            Ok(session) => Transaction::new(session),
            Err(error) => return fail(error),
        };
        let result = work(&tx);
        match tx.finish(result.is_ok()) {
            Ok(effects) => {
                self.record_bytes(&effects, 1);
                self.0.changes.publish(effects.topics);
                (result, false)
            }
            Err(error) => fail(error),
        }
    }

    /// Adds the bytes of a write to the space's ledger, or takes them back if `sign` is -1.
    fn record_bytes(&self, effects: &Effects, sign: i64) {
        for (owner, bytes) in effects.bytes_by_owner() {
            self.0.space.record(owner, sign * bytes);
        }
    }

    /// Reads the bytes of all accounts into the space's ledger.
    pub(crate) async fn refresh_usage(&self) -> Result<(), StoreError> {
        let (store, growth) = (self.clone(), self.0.space.growth());
        let read = blocking::run(move || {
            let read = |tx: &Transaction<'_>| {
                if let Engine::Postgres(postgres) = &store.0.engine {
                    postgres.check_identity(tx)?;
                    postgres.read_disks(tx)?;
                    postgres.record_position(tx)?;
                }
                usage::by_owner(tx)
            };
            // A read makes the primary confirm a commit, after which it serves all reads again.
            let access = match &store.0.engine {
                Engine::Postgres(postgres) if postgres.prefers_standby() => Access::Read,
                _ => Access::Monitor,
            };
            store.attempt(access, read).0
        });
        let stored = read.await.map_err(internal)??;
        if let Engine::Postgres(postgres) = &self.0.engine {
            postgres.set_stored_bytes(stored.values().sum());
        }
        self.0.space.set_stored(stored, &growth);
        Ok(())
    }

    /// Follows the writes of other servers and keeps the database compact, until `token` is cancelled.
    pub(crate) async fn maintain(self, token: CancellationToken) {
        let follow = async {
            let Engine::Postgres(postgres) = &self.0.engine else {
                return;
            };
            let monitor = async {
                loop {
                    tokio::time::sleep(REFRESH_EVERY).await;
                    // Harmless: the error is kept, for readiness and for waiting requests.
                    self.0
                        .problem
                        .send_replace(self.refresh_usage().await.err());
                }
            };
            let relay = postgres.relay(&self.0.changes);
            tokio::join!(monitor, relay, postgres.report_disk(&self));
        };
        let compact = async {
            loop {
                tokio::time::sleep(Duration::from_millis(COMPACT_EVERY_MS)).await;
                if let Err(error) = self.compact().await {
                    warn!(%error, "the storage's database cannot be compacted");
                }
            }
        };
        let all = async { tokio::join!(follow, compact) };
        token.run_until_cancelled(Box::pin(all)).await;
    }

    async fn compact(&self) -> Result<(), StoreError> {
        let is_shared = matches!(self.0.engine, Engine::Postgres(_));
        if self.claim("usage", COMPACT_EVERY_MS).await? {
            self.write(BACKGROUND, move |tx| usage::compact(tx, is_shared))
                .await?;
        }
        let store = self.clone();
        let compacted = blocking::run(move || match &store.0.engine {
            Engine::Sqlite(sqlite) => sqlite.compact(),
            Engine::Postgres(postgres) => postgres.measure(),
        });
        compacted.await.map_err(internal)?
    }
}

pub(crate) fn internal(error: impl ToString) -> StoreError {
    StoreError::Internal(error.to_string())
}

type BoxSession<'a> = Box<dyn Session + 'a>;
