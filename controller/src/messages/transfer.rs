//! A group's whole state as a stream of frames, for another controller or a backup (ADR 50).
//!
//! A frame is the CRC-32 of the rest, its number in the stream, and then keys and values, each after
//! its length. All these numbers are big-endian `u32`. The last frame has no keys.
//!
//! A stream is written to a new database, which replaces the current one when it is complete.

use std::io::{self, Read, Write};
use std::iter::Fuse;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::store::{applied_index, last_position};
use crate::raft::storage::{StateEngine, StateScan, Storage};

/// The size at which a frame is complete, bytes. Its last value may add a payload to that.
const FRAME_BYTES: usize = 256 * 1024;
const FRAME_MAX_BYTES: u32 = 4 * 1024 * 1024;
const HEADER_BYTES: usize = 8;
/// The file that has the name of the current database.
const CURRENT_FILE: &str = "current";

fn damaged() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the stream of messages is damaged or incomplete",
    )
}

/// The directory with the databases of one group. Their names are numbers.
#[derive(Debug)]
pub(super) struct StateDirectory {
    storage: Arc<dyn Storage>,
    dir: PathBuf,
    newest: AtomicU64,
}

/// One database of a [`StateDirectory`].
pub(super) struct Generation {
    pub(super) engine: Arc<dyn StateEngine>,
    /// This field is dropped after the engine.
    files: GenerationFiles,
}

/// Deletes the files of a database when it is dropped, unless that is the current one.
struct GenerationFiles {
    directory: Arc<StateDirectory>,
    number: u64,
}

impl Drop for GenerationFiles {
    fn drop(&mut self) {
        let Self { directory, number } = self;
        if directory.current().is_ok_and(|current| current != *number) {
            // After a failure, the next start deletes the files.
            drop(
                directory
                    .storage
                    .remove_state(&directory.dir.join(number.to_string())),
            );
        }
    }
}

impl StateDirectory {
    /// Opens the current database of the group in `group_dir`, and deletes all others. Blocks.
    pub(super) fn open(storage: Arc<dyn Storage>, group_dir: &Path) -> io::Result<Generation> {
        let (files, dir) = (storage.files(), group_dir.join("state"));
        files.create_dir(&dir)?;
        let directory = Arc::new(Self {
            storage,
            dir,
            newest: AtomicU64::new(0),
        });
        let current = directory.current()?;
        directory.newest.store(current, Ordering::Relaxed);
        for path in files.list(&directory.dir)? {
            let number = path
                .file_name()
                .and_then(|name| name.to_str()?.parse::<u64>().ok());
            if number.is_some_and(|number| number != current) {
                directory.storage.remove_state(&path)?;
            }
        }
        let generation = directory.generation(current)?;
        files.sync_dir(&directory.dir)?;
        files.sync_dir(group_dir)?;
        Ok(generation)
    }

    fn current(&self) -> io::Result<u64> {
        match self.storage.files().read(&self.dir.join(CURRENT_FILE)) {
            Ok(name) => String::from_utf8_lossy(&name)
                .parse()
                .map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error),
        }
    }

    fn generation(self: &Arc<Self>, number: u64) -> io::Result<Generation> {
        let directory = Arc::clone(self);
        Ok(Generation {
            engine: self
                .storage
                .open_state(&self.dir.join(number.to_string()))?,
            files: GenerationFiles { directory, number },
        })
    }

    /// Creates an empty database. Blocks.
    pub(super) fn create(self: &Arc<Self>) -> io::Result<Generation> {
        let number = self.newest.fetch_add(1, Ordering::Relaxed) + 1;
        self.storage
            .remove_state(&self.dir.join(number.to_string()))?;
        self.generation(number)
    }
}

impl Generation {
    pub(super) fn directory(&self) -> Arc<StateDirectory> {
        Arc::clone(&self.files.directory)
    }

    /// Makes this the database that the next start opens. It must be synced. Blocks.
    pub(super) fn set_current(&self) -> io::Result<()> {
        let GenerationFiles { directory, number } = &self.files;
        let (files, path) = (directory.storage.files(), directory.dir.join(CURRENT_FILE));
        let temporary = path.with_extension("tmp");
        files.write_synced(&temporary, &[number.to_string().as_bytes()])?;
        files.rename(&temporary, &path)?;
        files.sync_dir(&directory.dir)
    }
}

/// The frames of a state, as it was when the export began. Reading them blocks.
pub(crate) struct StateExport {
    /// The remaining entries. `None` after the last frame or an error.
    entries: Option<Fuse<StateScan>>,
    frames: u32,
    /// Keeps the database's files, and shows that an export is running.
    _generation: Arc<Generation>,
}

impl StateExport {
    pub(super) fn new(generation: Arc<Generation>) -> Self {
        Self {
            entries: Some(generation.engine.scan().fuse()),
            frames: 0,
            _generation: generation,
        }
    }

    fn frame(&mut self, mut entries: Fuse<StateScan>) -> io::Result<Vec<u8>> {
        let mut frame = [[0; 4], self.frames.to_be_bytes()].concat();
        self.frames = self.frames.wrapping_add(1);
        while frame.len() < FRAME_BYTES
            && let Some((key, value)) = entries.next().transpose()?
        {
            write_field(&mut frame, &key)?;
            write_field(&mut frame, &value)?;
        }
        self.entries = (frame.len() > HEADER_BYTES).then_some(entries);
        let crc = crc32fast::hash(&frame[4..]);
        frame[..4].copy_from_slice(&crc.to_be_bytes());
        Ok(frame)
    }

    /// Writes all frames, each after its length.
    pub(crate) fn write_to(mut self, out: &mut dyn Write) -> io::Result<()> {
        self.try_for_each(|frame| write_field(out, &frame?))
    }
}

impl Iterator for StateExport {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        let entries = self.entries.take()?;
        Some(self.frame(entries))
    }
}

fn write_field(out: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    out.write_all(&length.to_be_bytes())?;
    out.write_all(bytes)
}

fn read_number(input: &mut dyn Read) -> io::Result<u32> {
    let mut bytes = [0; 4];
    input.read_exact(&mut bytes)?;
    Ok(u32::from_be_bytes(bytes))
}

fn read_field(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let length = read_number(input)?;
    if length > FRAME_MAX_BYTES {
        return Err(damaged());
    }
    let mut bytes = vec![0; length as usize];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Writes the frames of a [`StateExport`] to a new database. All methods block.
pub(super) struct StateImport {
    generation: Generation,
    frames: u32,
    is_complete: bool,
}

impl StateImport {
    pub(super) fn new(directory: &Arc<StateDirectory>) -> io::Result<Self> {
        Ok(Self {
            generation: directory.create()?,
            frames: 0,
            is_complete: false,
        })
    }

    pub(super) fn write(&mut self, mut frame: &[u8]) -> io::Result<()> {
        let crc = read_number(&mut frame)?;
        if crc != crc32fast::hash(frame) || read_number(&mut frame)? != self.frames {
            return Err(damaged());
        }
        self.frames = self.frames.wrapping_add(1);
        self.is_complete = frame.is_empty();
        let mut changes = Vec::new();
        while !frame.is_empty() {
            changes.push((read_field(&mut frame)?, Some(read_field(&mut frame)?)));
        }
        self.generation.engine.write(changes)
    }

    /// Returns the database, which is durable.
    pub(super) fn finish(self) -> io::Result<Generation> {
        if !self.is_complete {
            return Err(damaged());
        }
        self.generation.engine.sync()?;
        Ok(self.generation)
    }
}

/// Creates the state of the group in `group_dir` from the output of [`StateExport::write_to`].
/// Returns the body of the group's first Raft snapshot. Blocks.
pub(crate) fn seed(
    storage: Arc<dyn Storage>,
    group_dir: &Path,
    input: &mut dyn Read,
) -> io::Result<Vec<u8>> {
    let empty = StateDirectory::open(storage, group_dir)?;
    let mut import = StateImport::new(&empty.directory())?;
    while !import.is_complete {
        import.write(&read_field(input)?)?;
    }
    let generation = import.finish()?;
    generation.set_current()?;
    let view = generation.engine.view();
    let (applied, position) = (applied_index(&*view)?, last_position(&*view)?);
    Ok(super::machine::checkpoint(applied, position))
}
