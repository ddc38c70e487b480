//! The place that stores the encrypted files of objects and parts: a directory, rows of the
//! database, or an S3 server. The last two can be shared by servers, and store a file in chunks.
//!
//! A file has a unique name and is never modified. A small file is inline: it is a row that is
//! written, read and deleted in the same transaction as the row that references it. In the database
//! that is each file with one chunk. Beside a directory it is each new file of a few kilobytes.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use hearth_node::slots::{Slot, Slots};
use hearth_node::{NodeEnv, blocking};
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt as _};
use parking_lot::{Mutex, RwLock};
use tokio::sync::OnceCell;
use tracing::warn;

use super::encryption;
use super::error::RequestError;
use super::garbage::{self, ActiveFile, LocalFiles};
use super::object_server::ObjectServerOptions;
use crate::StartError;
use crate::store::{BACKGROUND, Lock, Store, StoreError, Transaction, params};

/// The plaintext size of a chunk, and its encrypted size.
const CHUNK_BYTES: u64 = 1 << 20;
pub(super) const STORED_CHUNK_BYTES: u64 = encryption::stored_size(CHUNK_BYTES);
/// The plaintext size of one read or write in a directory.
const DIRECTORY_PIECE_BYTES: u64 = 256 << 10;
/// The largest inline file beside a directory. A file of its own would need two more syncs.
const DIRECTORY_INLINE_BYTES: u64 = 32 << 10;
/// The threads that read, write or encrypt files at a time. A gateway needs the others.
const THREADS: usize = 64;
/// The large inline files or the chunks that one server writes at a time.
const DATABASE_WRITES: usize = 4;
const SERVER_WRITES: usize = 32;
/// An inline file up to this size is written without waiting for other chunks.
const SMALL_BYTES: usize = 128 << 10;
/// The bytes after which a file in a directory is synced. The commits of a database on the same file
/// system would otherwise wait for all of it.
const SYNC_EVERY_BYTES: u64 = 1 << 20;
/// The longest pause after a chunk. One that took longer has waited for a failover.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// The time in which an S3 server must pass a check. `hearth doctor` waits twice as long.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The description of [`ContentOptions::Database`], as the store remembers it.
pub(super) const DATABASE: &str = "the database";

/// The place of the contents of objects. They can move from the database to an S3 server
/// (`relocation`). Any other change needs a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContentOptions {
    /// A directory that only this server uses.
    Directory(PathBuf),
    /// Rows of the store.
    Database,
    /// A bucket of an S3 server.
    Server(ObjectServerOptions),
}

#[derive(Clone, Debug)]
pub(super) enum Place {
    Directory(PathBuf),
    Database,
    Server(Arc<dyn ObjectStore>),
}

/// The encrypted files. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Contents {
    pub(super) place: Place,
    /// The place as the store remembers it.
    pub(super) description: Arc<str>,
    /// Whether the place is an S3 server, but new chunks must still go to the database.
    pub(super) awaits_move: Arc<AtomicBool>,
    pub(super) store: Store,
    pub(super) node_env: NodeEnv,
    pub(super) local: Arc<LocalFiles>,
    /// A reader holds this lock from before its snapshot until it has opened its file. A deletion
    /// in a directory waits for these readers.
    pub(super) opening: Arc<RwLock<()>>,
    /// The largest plaintext of a new inline file. `None` if the place has no such files.
    pub(super) inline_max_bytes: Option<u64>,
    writes: Slots,
    /// The turn for writing or deleting a chunk in the database.
    paced: Slots,
    threads: Slots,
    prefix: Arc<OnceCell<String>>,
}

/// A file that is being written. Dropping it deletes the file, unless it is kept.
#[derive(Debug)]
pub(super) struct Draft {
    contents: Contents,
    pub(super) name: String,
    owner: String,
    /// The file in a directory, from its first piece on.
    file: Option<Arc<DraftPath>>,
    /// Set once the garbage table has the file.
    active: Option<ActiveFile>,
    /// The only chunk of an inline file.
    pub(super) inline: Option<Bytes>,
    written: u64,
    /// Whether a row may reference the file.
    pub(super) is_kept: bool,
}

/// The file of a draft in a directory. A write may outlive its draft, so the last of both deletes it.
#[derive(Debug)]
struct DraftPath {
    path: PathBuf,
    file: Mutex<Option<File>>,
    is_kept: AtomicBool,
}

impl Drop for DraftPath {
    fn drop(&mut self) {
        if self.file.get_mut().is_some() && !*self.is_kept.get_mut() {
            remove(&self.path);
        }
    }
}

/// A file that stays readable until this is dropped, also if its object is deleted.
#[derive(Debug)]
pub(super) enum OpenFile {
    /// A file in a directory. It holds no descriptor, because an object can have 10,000 files.
    Local {
        path: PathBuf,
        _guard: ActiveFile,
    },
    Inline(Vec<u8>),
    Shared(ActiveFile),
}

pub(super) fn missing(name: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("the file {name} is missing or incomplete"),
    )
}

pub(super) fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        warn!(path = %path.display(), %error, "a file of S3 cannot be deleted");
    }
}

/// Returns a range of a chunk in the database.
pub(super) fn read_chunk(
    tx: &Transaction<'_>,
    name: &str,
    number: u64,
    range: &Range<u64>,
) -> Result<Vec<u8>, RequestError> {
    let sql = "SELECT substr(data, CAST($3 AS INTEGER), CAST($4 AS INTEGER)) FROM s3_chunks
        WHERE file = $1 AND number = $2";
    let (from, length) = (range.start + 1, range.end - range.start);
    let row = tx.first::<(Vec<u8>,)>(sql, params![name, number, from, length])?;
    Ok(row.ok_or_else(|| missing(name))?.0)
}

pub(super) fn insert_chunk(
    tx: &Transaction<'_>,
    name: &str,
    number: u64,
    data: &[u8],
) -> Result<(), StoreError> {
    let sql = "INSERT INTO s3_chunks VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";
    tx.execute(sql, params![name, number, data])
}

impl Contents {
    /// Opens a place. It needs no key, and deletes nothing.
    pub(crate) fn open(
        options: ContentOptions,
        store: Store,
        node_env: &NodeEnv,
    ) -> Result<Self, StartError> {
        let (place, description, writes) = match options {
            ContentOptions::Directory(dir) => {
                fs::create_dir_all(&dir).map_err(StartError::Directory)?;
                (Place::Directory(dir), "a directory".to_owned(), 1)
            }
            ContentOptions::Database => (Place::Database, DATABASE.to_owned(), DATABASE_WRITES),
            ContentOptions::Server(server) => {
                let client = server.client().map_err(|error| {
                    StartError::Database(format!("the S3 server for objects: {error}"))
                })?;
                let description = format!("the bucket {} of an S3 server", server.bucket);
                (Place::Server(client), description, SERVER_WRITES)
            }
        };
        Ok(Self {
            inline_max_bytes: match place {
                Place::Directory(_) => Some(DIRECTORY_INLINE_BYTES),
                Place::Database => Some(CHUNK_BYTES),
                Place::Server(_) => None,
            },
            place,
            description: description.into(),
            awaits_move: Arc::default(),
            store,
            node_env: node_env.clone(),
            local: Arc::default(),
            opening: Arc::default(),
            writes: Slots::new(writes),
            paced: Slots::new(1),
            threads: Slots::new(THREADS),
            prefix: Arc::default(),
        })
    }

    /// Records the place in a new store, and rejects a store that has another one. Returns the
    /// prefix of the keys on an S3 server. It is random, so that a cluster and one that was
    /// restored from its backup cannot delete each other's files.
    pub(super) async fn check_place(&self) -> Result<String, StoreError> {
        if let Some(prefix) = self.prefix.get() {
            return Ok(prefix.clone());
        }
        let (wanted, new) = (self.description.to_string(), self.node_env.random.uuid());
        let is_server = matches!(self.place, Place::Server(_));
        let awaits_move = Arc::clone(&self.awaits_move);
        let check = move |tx: &Transaction<'_>| {
            tx.lock([Lock::exclusive("s3:place")]);
            let sql = "SELECT place, prefix FROM s3_place WHERE id = 0";
            match tx.first::<(String, String)>(sql, params![])? {
                Some((place, prefix)) if place == wanted => Ok(prefix),
                Some((place, prefix)) if place == DATABASE && is_server => {
                    awaits_move.store(true, Ordering::Relaxed);
                    Ok(prefix)
                }
                Some((place, _)) => Err(StoreError::Unusable(format!(
                    "the contents of its objects are in {place}, but this server is configured \
                     for {wanted}. Correct the options, or restore a backup into an empty database"
                ))),
                None => {
                    let sql = "INSERT INTO s3_place VALUES (0, $1, $2)";
                    tx.execute(sql, params![wanted, new]).map(|()| new.clone())
                }
            }
        };
        let checked = self
            .prefix
            .get_or_try_init(|| self.store.write(BACKGROUND, check));
        checked.await.cloned()
    }

    /// Returns the prefix of a file's chunks on an S3 server.
    pub(super) async fn object_path(&self, name: &str) -> Result<ObjectPath, StoreError> {
        let prefix = self.check_place().await?;
        Ok(ObjectPath::from(format!("{prefix}/{name}")))
    }

    /// Returns the reason why the S3 server cannot be used, if the files are on one.
    pub(crate) async fn server_problem(&self) -> Option<String> {
        let Place::Server(server) = &self.place else {
            return None;
        };
        // Unlike a missing object, an empty list differs from a missing bucket.
        let unused = ObjectPath::from("check");
        match tokio::time::timeout(CHECK_TIMEOUT, server.list_with_delimiter(Some(&unused))).await {
            Ok(listed) => listed.err().map(|error| error.to_string()),
            Err(elapsed) => Some(format!("it does not respond ({elapsed})")),
        }
    }

    /// Returns the plaintext size of one read or write.
    pub(super) fn piece_bytes(&self) -> u64 {
        match self.place {
            Place::Directory(_) => DIRECTORY_PIECE_BYTES,
            _ => CHUNK_BYTES,
        }
    }

    /// Whether a file with this plaintext size may be inline. Earlier builds and restores write all
    /// files to a directory.
    pub(super) fn may_be_inline(&self, size: u64) -> bool {
        self.inline_max_bytes.is_some_and(|max| size <= max)
    }

    /// Returns the encrypted bytes of a file, if it is inline. `size` is that of its plaintext.
    pub(super) fn read_inline(
        &self,
        tx: &Transaction<'_>,
        name: &str,
        size: u64,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        if !self.may_be_inline(size) {
            return Ok(None);
        }
        let sql = "SELECT data FROM s3_chunks WHERE file = $1 AND number = 0";
        Ok(tx.first(sql, params![name])?.map(|(data,)| data))
    }

    /// Does blocking work on a file, in the turn of the account `owner`.
    pub(super) async fn on_thread<T: Send + 'static>(
        &self,
        owner: &str,
        work: impl FnOnce() -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let turn = self.threads.acquire(owner).await;
        let done = blocking::run(move || {
            let _turn = turn;
            work()
        });
        done.await?
    }

    /// Starts a file.
    pub(super) fn draft(&self, owner: String) -> Draft {
        Draft {
            contents: self.clone(),
            name: encryption::new_name(&self.node_env.random),
            owner,
            file: None,
            active: None,
            inline: None,
            written: 0,
            is_kept: false,
        }
    }

    /// Does a write that may be applied twice, so that an upload survives a failover.
    async fn write_idempotent(
        &self,
        owner: &str,
        work: impl Fn(&Transaction<'_>) -> Result<(), StoreError> + Clone + Send + Sync + 'static,
    ) -> Result<(), StoreError> {
        match self.store.write(owner, work.clone()).await {
            Err(StoreError::UnknownOutcome(_)) => self.store.write(owner, work).await,
            result => result,
        }
    }

    /// Writes or deletes a chunk in the database. All commits wait for its megabyte in the log, so a
    /// server handles one at a time, and then pauses for as long as that took.
    pub(super) async fn paced<T>(&self, owner: &str, work: impl Future<Output = T>) -> T {
        let (_turn, clock) = (self.paced.acquire(owner).await, &self.node_env.clock);
        let started_us = clock.monotonic_us();
        let result = work.await;
        let elapsed = Duration::from_micros(clock.monotonic_us() - started_us);
        tokio::time::sleep(elapsed.min(PAUSE_MAX)).await;
        result
    }

    /// Writes a chunk to a shared place.
    pub(super) async fn write_chunk(
        &self,
        owner: &str,
        name: &str,
        number: u64,
        data: Bytes,
    ) -> Result<(), RequestError> {
        if let Place::Server(server) = &self.place
            && !self.awaits_move.load(Ordering::Relaxed)
        {
            let _turn = self.writes.acquire(owner).await;
            let path = self.object_path(name).await?.join(number.to_string());
            server.put(&path, data.into()).await?;
            return Ok(());
        }
        let name = name.to_owned();
        let insert = move |tx: &Transaction<'_>| insert_chunk(tx, &name, number, &data);
        Ok(self
            .paced(owner, self.write_idempotent(owner, insert))
            .await?)
    }

    /// Opens a file that the snapshot references. `size` is that of its plaintext.
    pub(super) fn open_file(
        &self,
        tx: &Transaction<'_>,
        name: &str,
        size: u64,
    ) -> Result<OpenFile, RequestError> {
        if let Some(data) = self.read_inline(tx, name, size)? {
            return Ok(OpenFile::Inline(data));
        }
        Ok(match &self.place {
            Place::Directory(dir) => OpenFile::Local {
                path: dir.join(name),
                _guard: ActiveFile::new(&self.local, name),
            },
            _ => OpenFile::Shared(ActiveFile::new(&self.local, name)),
        })
    }

    /// Reads encrypted bytes from a shared place. They must lie in one chunk.
    pub(super) async fn read_shared(
        &self,
        owner: &str,
        name: &str,
        range: Range<u64>,
    ) -> Result<Vec<u8>, RequestError> {
        let number = range.start / STORED_CHUNK_BYTES;
        let offset = number * STORED_CHUNK_BYTES;
        let range = range.start - offset..range.end - offset;
        let (file, part) = (name.to_owned(), range.clone());
        let read = move |tx: &Transaction<'_>| read_chunk(tx, &file, number, &part);
        let Place::Server(server) = &self.place else {
            return self.store.read(owner, read).await;
        };

        let path = self.object_path(name).await?.join(number.to_string());
        if !self.awaits_move.load(Ordering::Relaxed) {
            match server.get_range(&path, range.clone()).await {
                Err(object_store::Error::NotFound { .. }) => {}
                found => return Ok(found?.into()),
            }
        }
        // A chunk that moves is on the server before it leaves the database.
        match self.store.read(owner, read).await {
            Err(RequestError::File(_)) => Ok(server.get_range(&path, range).await?.into()),
            found => found,
        }
    }

    /// Deletes the chunks of a file that are in the database.
    async fn delete_rows(&self, name: String) -> Result<(), StoreError> {
        let delete = move |tx: &Transaction<'_>| {
            tx.lock([Lock::exclusive(format!("s3:file/{name}"))]);
            let sql = "DELETE FROM s3_chunks WHERE file = $1
                AND number = (SELECT min(number) FROM s3_chunks WHERE file = $1)
                RETURNING number";
            tx.modify::<(i64,)>(sql, params![name])
        };
        let step = || self.paced(BACKGROUND, self.store.write(BACKGROUND, delete.clone()));
        while !step().await?.is_empty() {}
        Ok(())
    }

    /// Deletes a file, or the chunks of it that exist.
    pub(super) async fn delete(&self, name: String) -> Result<(), RequestError> {
        match &self.place {
            Place::Directory(dir) => {
                let (path, contents) = (dir.join(&name), self.clone());
                let remove = move || {
                    drop(contents.opening.write());
                    match contents.local.remove(&name, path) {
                        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
                        _ => Ok(()),
                    }
                };
                self.on_thread(BACKGROUND, remove).await
            }
            Place::Database => Ok(self.delete_rows(name).await?),
            Place::Server(server) => {
                let (file, sql) = (name.clone(), "SELECT number FROM s3_chunks WHERE file = $1");
                let find = move |tx: &Transaction<'_>| tx.first::<(i64,)>(sql, params![file]);
                if self.store.read(BACKGROUND, find).await?.is_some() {
                    self.delete_rows(name.clone()).await?;
                }
                let prefix = self.object_path(&name).await?;
                let chunks = server
                    .list(Some(&prefix))
                    .map_ok(|chunk| chunk.location)
                    .boxed();
                let mut deleted = server.delete_stream(chunks);
                while let Some(result) = deleted.next().await {
                    match result {
                        Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
                Ok(())
            }
        }
    }
}

impl Draft {
    /// Appends encrypted pieces. Each has the place's size, except for the file's last one. After
    /// the last piece, the file survives a power loss.
    pub(super) async fn append(
        &mut self,
        mut pieces: Vec<Vec<u8>>,
        is_last: bool,
    ) -> Result<(), RequestError> {
        let mut offset = self.written;
        self.written += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        let inline_max = self.contents.inline_max_bytes.map(encryption::stored_size);
        if is_last && offset == 0 && inline_max.is_some_and(|max| self.written <= max) {
            self.inline = Some(pieces.pop().unwrap_or_default().into());
            return Ok(());
        }

        if let Place::Directory(dir) = &self.contents.place {
            let file = self.file.get_or_insert_with(|| {
                Arc::new(DraftPath {
                    path: dir.join(&self.name),
                    file: Mutex::default(),
                    is_kept: AtomicBool::new(false),
                })
            });
            let (target, dir) = (Arc::clone(file), dir.clone());
            let write = move || {
                let mut opened = target.file.lock();
                let file = match &mut *opened {
                    Some(file) => file,
                    none => none.insert(File::create_new(&target.path)?),
                };
                let start = offset;
                for piece in pieces {
                    file.write_all_at(&piece, offset)?;
                    offset += piece.len() as u64;
                }
                if !is_last && start / SYNC_EVERY_BYTES != offset / SYNC_EVERY_BYTES {
                    file.sync_data()?;
                }
                if is_last {
                    file.sync_all()?;
                    File::open(dir)?.sync_all()?;
                }
                Ok(())
            };
            return self.contents.on_thread(&self.owner, write).await;
        }

        for piece in pieces {
            if self.active.is_none() {
                let (name, due) = (self.name.clone(), self.contents.due());
                self.active = Some(ActiveFile::new(&self.contents.local, &name));
                let add = move |tx: &Transaction<'_>| garbage::add(tx, &name, due);
                self.contents.write_idempotent(&self.owner, add).await?;
            }
            let number = offset / STORED_CHUNK_BYTES;
            offset += piece.len() as u64;
            let written = self
                .contents
                .write_chunk(&self.owner, &self.name, number, piece.into());
            written.await?;
        }
        Ok(())
    }

    /// Waits until the commit may write the file, if it is inline and large.
    pub(super) async fn commit_turn(&self) -> Option<Slot> {
        if self.inline.as_ref()?.len() <= SMALL_BYTES {
            return None;
        }
        Some(self.contents.writes.acquire(&self.owner).await)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if let Some(file) = &self.file {
            file.is_kept.store(self.is_kept, Ordering::Relaxed);
        } else if !self.is_kept && self.active.is_some() {
            self.contents.local.abandon(&self.name);
        }
    }
}
