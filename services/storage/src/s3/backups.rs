//! The files of objects in backups. They stay encrypted, and have the same form for every place.
//! All functions block, and need a blocking thread of the runtime.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::contents::{self, Contents, Place, STORED_CHUNK_BYTES};
use super::error::RequestError;
use super::garbage::{FileRef, HOLDS_LOCK, ROUND_PAUSE};
use super::versions::{COLUMNS, NULL, Version};
use super::{encryption, parts};
use crate::store::{BACKGROUND, FromRow, Lock, StoreError, Transaction, Value, params};

/// The time for which dropping a guard waits for the deletions that it has deferred.
const RELEASE_WAIT: Duration = Duration::from_secs(10);
/// With more damaged files than this, a backup fails. The cause is then hardly a bad sector, and the
/// backup must not displace good ones.
const DAMAGED_MAX: usize = 100;

/// A file of a snapshot.
pub(crate) enum ExportedFile<'a> {
    Contents {
        size: u64,
        bytes: &'a mut dyn Read,
    },
    /// The backup's client has the file already.
    Unchanged,
    /// It follows contents that have zeros in place of lost chunks. `object` is a text for operators.
    Damaged {
        object: &'a str,
    },
}

/// A guard that keeps all servers from deleting files. Dropping it blocks.
#[derive(Debug)]
pub(crate) struct RetentionGuard {
    token: CancellationToken,
    /// Disconnects when the task that renews the hold has released it.
    released: mpsc::Receiver<()>,
}

impl Drop for RetentionGuard {
    fn drop(&mut self) {
        self.token.cancel();
        // Harmless: the task continues after a timeout, and a hold expires by itself.
        let _ = self.released.recv_timeout(RELEASE_WAIT);
    }
}

/// Calls `each` for every file that a snapshot references, with a description of its object. No two
/// rows have the same file.
pub(super) fn for_each_file(
    tx: &Transaction<'_>,
    each: &mut dyn FnMut(FileRef, &str) -> Result<(), RequestError>,
) -> Result<(), RequestError> {
    let sql = format!(
        "SELECT {COLUMNS}, bucket FROM s3_versions WHERE (bucket, key, ordinal) > ($1, $2, $3)
         ORDER BY bucket, key, ordinal LIMIT 256"
    );
    let mut next = Some(params!["", Vec::<u8>::new(), 0_i64]);
    while let Some(after) = next.take() {
        for mut row in tx.query::<Vec<Value>>(&sql, after)? {
            let (bucket,): (String,) = FromRow::from_row(Vec::from_iter(row.pop()))?;
            let version = Version::from_row(row)?;
            let mut object = format!("s3://{bucket}/{}", version.key);
            if version.version != NULL {
                object += &format!(" (version {})", version.version);
            }
            for file in parts::files(tx, &bucket, &version)? {
                each(file, &object)?;
            }
            next = Some(params![bucket, version.key.as_bytes(), version.ordinal]);
        }
    }
    let sql = "SELECT upload, number, file, size FROM s3_parts WHERE (upload, number) > ($1, $2)
        ORDER BY upload, number LIMIT 256";
    let mut next = Some(params!["", 0_i64]);
    while let Some(after) = next.take() {
        let page = tx.query::<(String, i64, String, u64)>(sql, after)?;
        next = page.last().map(|row| params![row.0, row.1]);
        for (upload, number, name, size) in page {
            let object = format!("part {number} of the unfinished upload {upload}");
            each(FileRef { name, size }, &object)?;
        }
    }
    Ok(())
}

/// A reader of a file. It returns zeros for the chunks that are lost.
struct ChunkReader<F> {
    /// Returns a range of the file that is one chunk.
    fetch: F,
    unfetched: Range<u64>,
    chunk: Cursor<Vec<u8>>,
    /// The reason why the last of these chunks is lost.
    damage: Option<io::Error>,
}

impl<F: FnMut(Range<u64>) -> Result<Vec<u8>, RequestError>> Read for ChunkReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_used = self.chunk.position() == self.chunk.get_ref().len() as u64;
        if is_used && !self.unfetched.is_empty() {
            let start = self.unfetched.start;
            let end = self.unfetched.end.min(start + STORED_CHUNK_BYTES);
            let chunk = match (self.fetch)(start..end) {
                Err(error) if error.is_damage() => {
                    self.damage = Some(error.into());
                    vec![0; encryption::length(end - start)?]
                }
                fetched => fetched?,
            };
            self.chunk = Cursor::new(chunk);
            self.unfetched.start = end;
        }
        self.chunk.read(buffer)
    }
}

impl Contents {
    /// Sets the time until which a hold lasts, and deletes the holds that have expired.
    async fn set_hold(&self, id: &str, due: u64) -> Result<(), StoreError> {
        let (id, now_ms) = (id.to_owned(), self.node_env.clock.unix_ms());
        let set = move |tx: &Transaction<'_>| {
            tx.lock([Lock::exclusive(HOLDS_LOCK)]);
            let sql =
                "INSERT INTO s3_holds VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET due = $2";
            tx.execute(sql, params![id, due])?;
            tx.execute("DELETE FROM s3_holds WHERE due <= $1", params![now_ms])
        };
        self.store.write(BACKGROUND, set).await
    }

    /// Renews a hold until `token` is cancelled, and then releases it.
    async fn hold(&self, id: &str, token: CancellationToken) -> Result<(), RequestError> {
        let pause = || token.run_until_cancelled(tokio::time::sleep(ROUND_PAUSE));
        while pause().await.is_some() {
            if let Err(error) = self.set_hold(id, self.due()).await {
                warn!(%error, "a backup cannot keep the files of S3");
            }
        }
        self.set_hold(id, 0).await?;
        if matches!(self.place, Place::Directory(_)) {
            self.collect(self.node_env.clock.unix_ms()).await?;
        }
        Ok(())
    }

    /// Keeps the files of all later snapshots until the guard is dropped or this process crashes.
    pub(crate) fn retain(&self) -> io::Result<RetentionGuard> {
        let (runtime, id) = (Handle::current(), self.node_env.random.uuid());
        let held = runtime.block_on(self.set_hold(&id, self.due()));
        held.map_err(io::Error::other)?;
        let (token, (done, released)) = (CancellationToken::new(), mpsc::sync_channel(0));
        let (contents, cancelled) = (self.clone(), token.clone());
        runtime.spawn(async move {
            if let Err(error) = contents.hold(&id, cancelled).await {
                warn!(?error, "a backup cannot release the files of S3");
            }
            drop(done);
        });
        Ok(RetentionGuard { token, released })
    }

    /// Reads a range of a file that is one chunk.
    fn fetch(
        &self,
        tx: &Transaction<'_>,
        name: &str,
        range: Range<u64>,
    ) -> Result<Vec<u8>, RequestError> {
        let length = encryption::length(range.end - range.start)?;
        let chunk = match &self.place {
            Place::Directory(dir) => {
                let mut chunk = vec![0; length];
                File::open(dir.join(name))?.read_exact_at(&mut chunk, range.start)?;
                chunk
            }
            Place::Database => {
                let number = range.start / STORED_CHUNK_BYTES;
                contents::read_chunk(tx, name, number, &(0..STORED_CHUNK_BYTES))?
            }
            Place::Server(_) => {
                // PostgreSQL closes a transaction that stays idle.
                tx.first::<(i64,)>("SELECT 1", params![])?;
                Handle::current().block_on(self.read_shared(BACKGROUND, name, range))?
            }
        };
        if chunk.len() != length {
            return Err(contents::missing(name).into());
        }
        Ok(chunk)
    }

    /// Calls `each` with the name of every file that the snapshot references. It does not read the
    /// `known` ones.
    ///
    /// # Errors
    /// The place is unavailable, or more than [`DAMAGED_MAX`] files are damaged.
    pub(crate) fn export(
        &self,
        tx: &Transaction<'_>,
        known: &HashSet<String>,
        each: &mut dyn FnMut(&str, ExportedFile<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut damaged = 0;
        let exported = for_each_file(tx, &mut |file, object| {
            let (name, size) = (file.name.as_str(), encryption::stored_size(file.size));
            if known.contains(name) {
                return Ok(each(name, ExportedFile::Unchanged)?);
            }
            match self.read_inline(tx, name, file.size) {
                Ok(Some(data)) if data.len() as u64 == size => {
                    let bytes = &mut &data[..];
                    return Ok(each(name, ExportedFile::Contents { size, bytes })?);
                }
                // If the file is inline and damaged, the reader below finds that too.
                Ok(_) | Err(StoreError::Damaged(_)) => {}
                Err(error) => return Err(error.into()),
            }

            let mut reader = ChunkReader {
                fetch: |range| self.fetch(tx, name, range),
                unfetched: 0..size,
                chunk: Cursor::default(),
                damage: None,
            };
            let bytes = &mut reader;
            each(name, ExportedFile::Contents { size, bytes })?;
            let Some(error) = reader.damage else {
                return Ok(());
            };

            // A server without the bucket reports each chunk as missing.
            if let Some(problem) = Handle::current().block_on(self.server_problem()) {
                return Err(io::Error::other(format!("the S3 server: {problem}")).into());
            }
            warn!(object, %error, "an object is damaged, and a backup has only the rest of it");
            damaged += 1;
            if damaged > DAMAGED_MAX {
                let text = format!("more than {DAMAGED_MAX} objects are damaged");
                return Err(io::Error::other(text).into());
            }
            Ok(each(name, ExportedFile::Damaged { object })?)
        });
        Ok(exported?)
    }

    /// Stores a file of a backup. It has transactions of its own, so do not call it in a write.
    pub(crate) fn import(&self, name: &str, size: u64, bytes: &mut dyn Read) -> io::Result<()> {
        if !encryption::is_name(name) {
            let text = format!("{name:?} is not the name of an object's file");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let runtime = Handle::current();
        let checked = runtime.block_on(self.check_place());
        checked.map_err(io::Error::other)?;
        if let Place::Directory(dir) = &self.place {
            let mut file = File::create_new(dir.join(name))?;
            if io::copy(&mut Read::take(bytes, size), &mut file)? != size {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            file.sync_all()?;
            return File::open(dir)?.sync_all();
        }
        for number in 0..size.div_ceil(STORED_CHUNK_BYTES) {
            let length = STORED_CHUNK_BYTES.min(size - number * STORED_CHUNK_BYTES);
            let mut chunk = vec![0; encryption::length(length)?];
            bytes.read_exact(&mut chunk)?;
            runtime.block_on(self.write_chunk(BACKGROUND, name, number, chunk.into()))?;
        }
        Ok(())
    }
}
