//! The move of the contents of objects from the database to an S3 server, while the cluster serves.
//!
//! 1. Each node is restarted with the server in its options. It can then read from both places, but
//!    still writes to the database, because other nodes may not know the server yet.
//! 2. [`ContentMove::start`] records the server as the place, unless a node without it still runs.
//! 3. The nodes then write new files to the server, and move the chunks that the database has. Those
//!    rows are the only state, so the move continues after any failure.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hearth_node::NodeEnv;
use object_store::{ObjectStore, ObjectStoreExt as _};
use tracing::debug;

use super::contents::{Contents, DATABASE, Place};
use super::encryption;
use super::error::RequestError;
use crate::node::NodeOptions;
use crate::store::{BACKGROUND, Lock, Store, StoreError, StoreIdentity, Transaction, params};

/// The row of the table `schedule` that nodes without an S3 server renew.
const WITHOUT_SERVER: &str = "s3:without-server";
/// The interval of those renewals, and the time for which one counts.
const RENEW_EVERY: Duration = Duration::from_secs(5);
const RENEWAL_MS: u64 = 15_000;
const POLL_EVERY: Duration = Duration::from_millis(500);

/// The key of a chunk's row.
#[derive(Clone, Debug)]
struct ChunkKey {
    file: String,
    number: i64,
}

struct Chunk {
    key: ChunkKey,
    data: Vec<u8>,
    /// Whether its file is a draft or is being deleted. Any other file outlives the snapshot by the
    /// garbage's grace time, and so outlives its copying.
    is_garbage: bool,
}

fn next_chunk(tx: &Transaction<'_>, after: &ChunkKey) -> Result<Option<Chunk>, StoreError> {
    let sql = "SELECT file, number, data FROM s3_chunks WHERE (file, number) > ($1, $2)
        ORDER BY file, number LIMIT 1";
    let Some((file, number, data)) = tx.first(sql, params![after.file, after.number])? else {
        return Ok(None);
    };
    let key = ChunkKey { file, number };
    let sql = "SELECT due FROM s3_garbage WHERE file = $1";
    let is_garbage = tx.first::<(i64,)>(sql, params![key.file])?.is_some();
    Ok(Some(Chunk {
        key,
        data,
        is_garbage,
    }))
}

impl Contents {
    /// Keeps a move from starting while this node runs, if it could not read the moved chunks.
    pub(super) async fn prevent_move(&self) {
        if !matches!(self.place, Place::Database) {
            return;
        }
        loop {
            let due = self.node_env.clock.unix_ms() + RENEWAL_MS;
            let renew = move |tx: &Transaction<'_>| {
                let sql =
                    "INSERT INTO schedule VALUES ($1, $2) ON CONFLICT (job) DO UPDATE SET due = $2";
                tx.execute(sql, params![WITHOUT_SERVER, due])
            };
            if let Err(error) = self.store.write(BACKGROUND, renew).await {
                debug!(%error, "this node cannot report that it has no S3 server");
            }
            tokio::time::sleep(RENEW_EVERY).await;
        }
    }

    /// Whether a node without an S3 server runs. If one has just stopped, it takes some seconds to tell.
    async fn is_move_prevented(&self) -> Result<bool, StoreError> {
        let read = |tx: &Transaction<'_>| {
            tx.first::<(u64,)>(
                "SELECT due FROM schedule WHERE job = $1",
                params![WITHOUT_SERVER],
            )
        };
        let (clock, first) = (
            &self.node_env.clock,
            self.store.read(BACKGROUND, read).await?,
        );
        let left_ms = first.map_or(0, |(due,)| due.saturating_sub(clock.unix_ms()));
        let end_ms = clock.monotonic_ms() + left_ms.min(RENEWAL_MS);
        while clock.monotonic_ms() < end_ms {
            tokio::time::sleep(POLL_EVERY).await;
            if self.store.read(BACKGROUND, read).await? != first {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves the chunks of the database to the S3 server, if a move has started.
    pub(super) async fn relocate(&self) -> Result<(), RequestError> {
        let Place::Server(server) = &self.place else {
            return Ok(());
        };
        if self.awaits_move.load(Ordering::Relaxed) {
            let sql = "SELECT place FROM s3_place WHERE id = 0";
            let read = |tx: &Transaction<'_>| tx.first::<(String,)>(sql, params![]);
            if self.store.read(BACKGROUND, read).await? != Some((self.description.to_string(),)) {
                return Ok(());
            }
            self.awaits_move.store(false, Ordering::Relaxed);
        }
        // Nodes begin at different files, so that they rarely copy the same chunk.
        for file in [encryption::new_name(&self.node_env.random), String::new()] {
            let mut after = Some(ChunkKey { file, number: -1 });
            while let Some(key) = after {
                after = self.move_chunk(&**server, key).await?;
            }
        }
        Ok(())
    }

    /// Moves the chunk after a key, and returns its key.
    async fn move_chunk(
        &self,
        server: &dyn ObjectStore,
        after: ChunkKey,
    ) -> Result<Option<ChunkKey>, RequestError> {
        let read = move |tx: &Transaction<'_>| next_chunk(tx, &after);
        let Chunk { key, data, .. } = match self.store.read(BACKGROUND, read).await? {
            Some(chunk) if !chunk.is_garbage => chunk,
            skipped => return Ok(skipped.map(|chunk| chunk.key)),
        };
        let path = self.object_path(&key.file).await?;
        let path = path.join(key.number.to_string());
        server.put(&path, data.into()).await?;

        let ChunkKey { file, number } = key.clone();
        let delete = move |tx: &Transaction<'_>| {
            let sql = "DELETE FROM s3_chunks WHERE file = $1 AND number = $2";
            tx.execute(sql, params![file, number])
        };
        let deleted = self.paced(BACKGROUND, self.store.write(BACKGROUND, delete));
        deleted.await?;
        Ok(Some(key))
    }

    /// Records the S3 server as the place of the contents.
    pub(super) async fn start_move(&self) -> Result<(), StoreError> {
        // This rejects any other place than the database and this server.
        self.check_place().await?;
        let place = self.description.to_string();
        let record = move |tx: &Transaction<'_>| {
            tx.lock([Lock::exclusive("s3:place")]);
            let sql = "SELECT place FROM s3_place WHERE id = 0";
            if tx.first(sql, params![])? != Some((DATABASE.to_owned(),)) {
                return Ok(());
            }
            let sql = "UPDATE s3_place SET place = $1 WHERE id = 0";
            tx.execute(sql, params![place])
        };
        self.store.write(BACKGROUND, record).await
    }
}

/// A move of the contents of objects to an S3 server. The storage nodes do its work.
#[derive(Debug)]
pub struct ContentMove(Store);

impl ContentMove {
    /// Starts the move to the S3 server in a node's options, unless it has started before.
    ///
    /// # Errors
    /// These options or those of a running node name no server, the server or the database cannot be
    /// used, or the contents are on another server.
    pub async fn start(options: &NodeOptions, node_env: &NodeEnv) -> io::Result<Self> {
        options.validate().map_err(io::Error::other)?;
        if !options.objects.is_set() {
            let text = "name the S3 server under [objects] on all storage nodes, and restart them";
            return Err(io::Error::other(text));
        }
        let (scope, id) = (options.scope(), None);
        let opened = Store::open_postgres(&options.postgres, StoreIdentity { scope, id }, node_env);
        let store = Box::pin(opened).await.map_err(io::Error::other)?;
        let contents = Contents::open(options.contents(), store.clone(), node_env);
        let contents = contents.map_err(io::Error::other)?;
        if let Some(problem) = contents.server_problem().await {
            return Err(io::Error::other(format!("the S3 server: {problem}")));
        }
        if contents
            .is_move_prevented()
            .await
            .map_err(io::Error::other)?
        {
            let text = "a storage node runs without the S3 server: give all nodes the same [objects], and restart them";
            return Err(io::Error::other(text));
        }
        contents.start_move().await.map_err(io::Error::other)?;
        Ok(Self(store))
    }

    /// Returns the number of chunks that the database still has. Each has up to 1 MiB.
    ///
    /// # Errors
    /// The database is unavailable for longer than a failover.
    pub async fn remaining_chunks(&self) -> Result<u64, StoreError> {
        let count = |tx: &Transaction<'_>| tx.first("SELECT count(*) FROM s3_chunks", params![]);
        let row: Option<(u64,)> = self.0.read(BACKGROUND, count).await?;
        Ok(row.map_or(0, |(count,)| count))
    }
}
