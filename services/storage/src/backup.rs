//! Backups of a store. They have rows instead of an engine's files, so either engine restores them.
//! - `export` writes a backup, and `server` sends it.
//! - `restore` fills a store from one, and `extract` reads a single table or bucket.
//! - `rows` encodes the rows of any table.
//!
//! A backup is a header line, then each entry as a line `SIZE NAME` and its bytes, then the line
//! `end` and the SHA-256 of everything before that digest. The first entry is `store`, with the
//! [`Origin`]. Each entry `rows/TABLE` has a page of rows, and each `contents/NAME` has encrypted
//! contents of objects. If chunks of those were lost, they are zeros, and an entry `damaged/NAME`
//! with a description of the object follows.
//!
//! A controller that takes an incremental backup lists the contents that it has. It gets an empty
//! entry `unchanged/NAME` for each, and replaces that. No stored backup has such an entry.

mod export;
mod extract;
mod restore;
mod rows;
mod server;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use hearth_node::data_dir::FORMAT;

pub use self::extract::{BucketPart, TablePart, read_bucket, read_table};
pub use self::restore::{RestoreTarget, move_to_embedded, restore};
pub(crate) use self::server::BackupSender;
use crate::s3;
pub use crate::s3::extract::{BackupObject, DamagedContentError};
use crate::store::Value;
use crate::store::restore::Origin;
use crate::store::schema::{self, Table};

/// The first line of a backup, without the number of its format.
const HEADER: &str = "hearth storage backup, format ";
const ORIGIN: &str = "store";
const ROWS: &str = "rows";
const CONTENTS: &str = "contents";
const DAMAGED: &str = "damaged";
const UNCHANGED: &str = "unchanged";
const END: &str = "end";
const LINE_MAX_BYTES: u64 = 256;
/// The limit of the entries that are read into memory, which are all but the contents.
const ENTRY_MAX_BYTES: u64 = 64 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// The size of a backup's content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of stored contents: of object versions, and of parts of uploads.
    pub objects: u64,
    pub bytes: u64,
    /// The number of contents that were damaged in the store.
    pub damaged: u64,
}

/// Returns the tables whose rows are in a backup.
fn tables() -> impl Iterator<Item = &'static Table> {
    schema::data_tables().filter(|table| !s3::LOCAL_TABLES.contains(&table.name))
}

/// Writes the format, and hashes all that it writes.
struct BackupWriter<W> {
    out: W,
    digest: Context,
}

impl<W: Write> BackupWriter<W> {
    fn new(out: W) -> io::Result<Self> {
        let digest = Context::new(&SHA256);
        let mut writer = Self { out, digest };
        writeln!(writer, "{HEADER}{FORMAT}")?;
        Ok(writer)
    }

    fn add(&mut self, name: &str, size: u64, bytes: &mut dyn Read) -> io::Result<()> {
        writeln!(self, "{size} {name}")?;
        if io::copy(&mut Read::take(bytes, size), self)? < size {
            return Err(io::Error::other(format!(
                "{name} has less than {size} bytes"
            )));
        }
        Ok(())
    }

    /// Adds an entry that a reader holds in memory.
    fn add_bytes(&mut self, name: &str, mut bytes: &[u8]) -> io::Result<()> {
        let size = bytes.len() as u64;
        if size > ENTRY_MAX_BYTES {
            return Err(io::Error::other(format!(
                "{name} has {size} bytes, which is too large"
            )));
        }
        self.add(name, size, &mut bytes)
    }

    fn finish(mut self) -> io::Result<()> {
        writeln!(self, "{END}")?;
        self.out.write_all(self.digest.finish().as_ref())?;
        self.out.flush()
    }
}

impl<W: Write> Write for BackupWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.digest.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn damaged(reason: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the backup is {reason}"),
    )
}

fn unexpected_entry() -> io::Error {
    damaged("damaged: it has an unexpected entry")
}

/// Whether a name can be that of contents. It cannot lead out of their directory.
fn is_plain(name: &str) -> bool {
    let is_allowed = |c: u8| c.is_ascii_alphanumeric() || b"-._".contains(&c);
    !name.is_empty() && !name.starts_with('.') && name.bytes().all(is_allowed)
}

/// An entry after the first.
enum Entry<'a> {
    Rows(&'static Table, Vec<Vec<Value>>),
    Contents {
        name: &'a str,
        size: u64,
        bytes: &'a mut dyn Read,
    },
}

/// Reads the format, and hashes all that it reads.
struct BackupReader<R> {
    input: R,
    digest: Context,
    /// The bytes of the current entry that have not been read.
    left: u64,
    summary: Summary,
}

impl<R: BufRead> BackupReader<R> {
    /// Reads the start of a backup, and rejects one of another format or schema.
    fn open(input: R) -> io::Result<(Self, Origin)> {
        let mut reader = Self {
            input,
            digest: Context::new(&SHA256),
            left: 0,
            summary: Summary::default(),
        };
        let foreign = || damaged("not one of `hearth storage backup`");
        let line = match reader.line() {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(foreign()),
            line => line?,
        };
        let found = line.strip_prefix(HEADER).ok_or_else(foreign)?;
        check_version("format", found, &FORMAT.to_string())?;
        if reader.next_entry()?.as_deref() != Some(ORIGIN) {
            return Err(unexpected_entry());
        }
        let origin = hearth_bounded::json::from_slice::<Origin>(&reader.read_entry()?);
        let origin = origin.map_err(|error| damaged(&format!("damaged: {error}")))?;
        check_version(
            "schema",
            &origin.version.to_string(),
            &schema::VERSION.to_string(),
        )?;
        Ok((reader, origin))
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        (&mut self.input)
            .take(LINE_MAX_BYTES)
            .read_until(b'\n', &mut line)?;
        self.digest.update(&line);
        if line.pop() != Some(b'\n') {
            return Err(damaged("truncated or damaged"));
        }
        Ok(String::from_utf8_lossy(&line).into_owned())
    }

    /// Skips the rest of the current entry, and returns the name of the next, if there is one.
    fn next_entry(&mut self) -> io::Result<Option<String>> {
        io::copy(self, &mut io::sink())?;
        let line = self.line()?;
        if line == END {
            return Ok(None);
        }
        let (size, name) = line.split_once(' ').ok_or_else(unexpected_entry)?;
        self.left = size.parse().map_err(|_| unexpected_entry())?;
        self.summary.bytes = self.summary.bytes.saturating_add(self.left);
        Ok(Some(name.to_owned()))
    }

    /// Reads the current entry into memory.
    fn read_entry(&mut self) -> io::Result<Vec<u8>> {
        if self.left > ENTRY_MAX_BYTES {
            return Err(unexpected_entry());
        }
        let mut bytes = Vec::new();
        self.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Passes the remaining entries to `each`, and then checks the checksum.
    fn finish(mut self, mut each: impl FnMut(Entry<'_>) -> io::Result<()>) -> io::Result<Summary> {
        while let Some(name) = self.next_entry()? {
            match name.split_once('/') {
                Some((ROWS, name)) => {
                    let table = tables().find(|table| table.name == name);
                    let table = table.ok_or_else(unexpected_entry)?;
                    let rows = rows::decode(table, &self.read_entry()?);
                    let rows = rows.ok_or_else(|| damaged("damaged: it has an invalid row"))?;
                    each(Entry::Rows(table, rows))?;
                }
                Some((CONTENTS, name)) if is_plain(name) => {
                    self.summary.objects += 1;
                    let (size, bytes) = (self.left, &mut self);
                    each(Entry::Contents { name, size, bytes })?;
                }
                Some((DAMAGED, _)) => self.summary.damaged += 1,
                _ => return Err(unexpected_entry()),
            }
        }
        let mut rest = Vec::new();
        self.input
            .take(SHA256_OUTPUT_LEN as u64 + 1)
            .read_to_end(&mut rest)?;
        if rest != self.digest.finish().as_ref() {
            return Err(damaged("damaged: its checksum is wrong"));
        }
        Ok(self.summary)
    }
}

/// Reads the current entry.
impl<R: Read> Read for BackupReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 || out.is_empty() {
            return Ok(0);
        }
        let length = (&mut self.input).take(self.left).read(out)?;
        if length == 0 {
            return Err(damaged("truncated"));
        }
        self.digest.update(&out[..length]);
        self.left -= length as u64;
        Ok(length)
    }
}

fn check_version(kind: &str, found: &str, known: &str) -> io::Result<()> {
    if found == known {
        return Ok(());
    }
    Err(damaged(&format!(
        "of {kind} {found}, and this release reads only {kind} {known}: restore it with the release that wrote it"
    )))
}

fn check(input: impl BufRead) -> io::Result<Summary> {
    BackupReader::open(input)?.0.finish(|_| Ok(()))
}

/// Whether a file begins like a backup of a storage node. This function blocks.
pub fn has_header(file: &Path) -> bool {
    let mut start = [0; HEADER.len()];
    let read = File::open(file).and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && start == HEADER.as_bytes()
}

/// Returns the [id](crate::Store::id) of the store that a backup was taken from. This function blocks.
pub fn store_id(input: impl BufRead) -> io::Result<String> {
    Ok(BackupReader::open(input)?.1.id)
}

/// Checks the structure and the checksum of a backup. This function blocks.
pub fn verify(file: &Path) -> io::Result<Summary> {
    check(BufReader::with_capacity(BUFFER_BYTES, File::open(file)?))
}
