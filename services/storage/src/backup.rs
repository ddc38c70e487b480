//! Backups of a storage node, and the layout of its data directory.
//!
//! A backup is a header line, then each file as a line `SIZE NAME` and its bytes, then the line
//! `end` and the SHA-256 of everything before that digest. The files are copies of the three SQLite
//! databases, and the encrypted objects that the copy of S3's index references.

mod server;

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use hearth_node::data_dir::{DataDir, FORMAT, FORMAT_FILE};
use rusqlite::Connection;
use tokio::sync::OwnedMutexGuard;

pub(crate) use self::server::{BackupSender, Frontends};
pub use self::server::{BackupServerOptions, serve};
use crate::s3::{self, DeferredDeletions};
use crate::{dynamodb, kinesis};

/// The directory, in a node's data directory, with everything that a backup contains.
pub(crate) const DATA: &str = "data";
/// The directory that a restore fills, and then renames to [`DATA`].
pub(crate) const RESTORING: &str = "restoring";
/// The directory with the copies of the databases while a backup runs.
pub(crate) const SNAPSHOT: &str = "snapshot";
/// The file in [`DATA`] with the node's `REGION:ACCOUNT`.
pub(crate) const SCOPE: &str = "scope";

/// The directory and the file of each database.
const DATABASES: [(&str, &str); 3] = [
    ("dynamodb", dynamodb::DATABASE),
    ("kinesis", kinesis::DATABASE),
    ("s3", s3::INDEX),
];
/// The first line of a backup, without the number of its format.
const HEADER: &str = "hearth storage backup, format ";
const END: &str = "end";
const LINE_MAX_BYTES: u64 = 256;
const BUFFER_BYTES: usize = 256 << 10;

/// The size of a backup's content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of object versions and of parts of unfinished uploads.
    pub objects: u64,
    pub bytes: u64,
}

/// Deletes a directory if it exists.
pub(crate) fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The directories of the three servers.
#[derive(Clone, Debug)]
pub(crate) struct StorageLayout {
    /// The parent of their directories.
    pub(crate) data: PathBuf,
    /// The directory for the copies of the databases.
    pub(crate) copies: PathBuf,
    /// Their `REGION:ACCOUNT`.
    pub(crate) scope: String,
}

/// A copy of each database as of one instant, and the objects of that instant. All its functions
/// block.
struct Snapshot {
    layout: StorageLayout,
    _files: Option<DeferredDeletions>,
    _running: OwnedMutexGuard<()>,
}

impl Snapshot {
    /// Copies the databases, each in one read transaction, while clients continue to write.
    /// `only_atomic` is dropped as soon as the DynamoDB tables are copied.
    fn take(
        layout: StorageLayout,
        files: Option<DeferredDeletions>,
        running: OwnedMutexGuard<()>,
        only_atomic: impl Sized,
    ) -> io::Result<Self> {
        let (data, copies) = (layout.data.clone(), layout.copies.clone());
        let snapshot = Self {
            layout,
            _files: files,
            _running: running,
        };
        remove_dir(&copies)?;
        fs::create_dir(&copies)?;
        fs::write(copies.join(SCOPE), &snapshot.layout.scope)?;
        let copy = |dir: &str, file: &str| {
            // The absolute path keeps SQLite from reading a name such as `file:a` as a URI.
            let to = std::path::absolute(copies.join(file))?;
            if !data.join(dir).join(file).try_exists()? {
                // An external server provides this service. An empty file is an empty database.
                return fs::write(to, "");
            }
            let copied = Connection::open(data.join(dir).join(file))
                .and_then(|from| from.execute("VACUUM INTO ?1", [to.to_string_lossy()]));
            copied.map(drop).map_err(io::Error::other)
        };
        let [(dir, file), others @ ..] = DATABASES;
        copy(dir, file)?;
        drop(only_atomic);
        for (dir, file) in others {
            copy(dir, file)?;
        }
        Ok(snapshot)
    }

    /// Writes the backup.
    fn write(self, out: impl Write) -> io::Result<()> {
        let StorageLayout { data, copies, .. } = &self.layout;
        let mut out = BackupWriter::new(out)?;
        out.add(SCOPE, &copies.join(SCOPE))?;
        for (dir, file) in DATABASES {
            out.add(&format!("{dir}/{file}"), &copies.join(file))?;
        }
        if fs::metadata(copies.join(s3::INDEX))?.len() == 0 {
            return out.finish();
        }
        let index = Connection::open(copies.join(s3::INDEX)).map_err(io::Error::other)?;
        let mut query = index.prepare(s3::ALL_FILES).map_err(io::Error::other)?;
        let files = query.query_map([], |row| row.get::<_, String>(0));
        for file in files.map_err(io::Error::other)? {
            let name = format!("s3/{}/{}", s3::OBJECTS, file.map_err(io::Error::other)?);
            let added = out.add(&name, &data.join(&name));
            added.map_err(|error| io::Error::other(format!("{name}: {error}")))?;
        }
        out.finish()
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        // Harmless: after a failure, the next backup or start deletes the copies.
        let _ = remove_dir(&self.layout.copies);
    }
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

    fn add(&mut self, name: &str, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        writeln!(self, "{} {name}", file.metadata()?.len())?;
        io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, file), self).map(drop)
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

/// Whether a name in a backup is that of an object's file. It cannot lead out of its directory.
fn is_object(name: &str) -> bool {
    let is_plain = |c: u8| c.is_ascii_alphanumeric() || b"-.".contains(&c);
    let parts: Vec<&str> = name.split('/').collect();
    matches!(parts[..], ["s3", s3::OBJECTS, file]
        if !file.is_empty() && !file.starts_with('.') && file.bytes().all(is_plain))
}

fn read_line(input: &mut impl BufRead, digest: &mut Context) -> io::Result<String> {
    let mut line = Vec::new();
    input.take(LINE_MAX_BYTES).read_until(b'\n', &mut line)?;
    digest.update(&line);
    if line.pop() != Some(b'\n') {
        return Err(damaged("truncated or damaged"));
    }
    Ok(String::from_utf8_lossy(&line).into_owned())
}

/// Reads the first line, and rejects a backup of another format.
fn read_header(input: &mut impl BufRead, digest: &mut Context) -> io::Result<()> {
    let foreign = || damaged("not one of `hearth storage backup`");
    let line = match read_line(input, digest) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(foreign()),
        line => line?,
    };
    let found = line.strip_prefix(HEADER).ok_or_else(foreign)?;
    if found == FORMAT.to_string() {
        return Ok(());
    }
    Err(damaged(&format!(
        "of format {found}, and this release reads only format {FORMAT}: restore it with the release that wrote it"
    )))
}

/// Reads and checks a backup. Its files are written below `dir`, if there is one.
fn read(mut input: impl BufRead, dir: Option<&Path>) -> io::Result<Summary> {
    let (mut digest, mut summary) = (Context::new(&SHA256), Summary::default());
    read_header(&mut input, &mut digest)?;
    let databases = DATABASES.map(|(dir, file)| format!("{dir}/{file}"));
    let mut required = std::iter::once(SCOPE.to_owned()).chain(databases);
    loop {
        let (line, required) = (read_line(&mut input, &mut digest)?, required.next());
        if line == END && required.is_none() {
            break;
        }
        let (size, name) = line.split_once(' ').unwrap_or_default();
        let is_expected = required
            .as_ref()
            .map_or_else(|| is_object(name), |r| r == name);
        let size = size.parse::<u64>().ok().filter(|_| is_expected);
        let size = size.ok_or_else(|| damaged("damaged: it has an unexpected entry"))?;
        let mut options = File::options();
        options.write(true).create_new(true).mode(0o600);
        let mut file = dir.map(|dir| options.open(dir.join(name))).transpose()?;
        let mut content = (&mut input).take(size);
        while content.limit() > 0 {
            let chunk = content.fill_buf()?;
            if chunk.is_empty() {
                return Err(damaged("truncated"));
            }
            digest.update(chunk);
            if let Some(file) = &mut file {
                file.write_all(chunk)?;
            }
            let length = chunk.len();
            content.consume(length);
        }
        file.as_ref().map_or(Ok(()), File::sync_all)?;
        summary.objects += u64::from(required.is_none());
        summary.bytes += size;
    }
    let mut rest = Vec::new();
    input
        .take(SHA256_OUTPUT_LEN as u64 + 1)
        .read_to_end(&mut rest)?;
    if rest != digest.finish().as_ref() {
        return Err(damaged("damaged: its checksum is wrong"));
    }
    Ok(summary)
}

/// Whether a file begins like a backup of a storage node. This function blocks.
pub fn has_header(file: &Path) -> bool {
    let mut start = [0; HEADER.len()];
    let read = File::open(file).and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && start == HEADER.as_bytes()
}

/// Checks the structure and the checksum of a backup. This function blocks.
pub fn verify(file: &Path) -> io::Result<Summary> {
    read(
        BufReader::with_capacity(BUFFER_BYTES, File::open(file)?),
        None,
    )
}

/// Creates the data directory of a storage node from a backup. The directory must be missing or
/// empty, and is so again after a failure. If the process is killed, no node starts on the
/// directory, and the restore can be repeated. This function blocks.
pub fn restore(mut input: impl BufRead, data_dir: &Path, now_ms: u64) -> io::Result<Summary> {
    // The format is checked before the directory is touched. The checksum covers that line too.
    read_header(&mut input, &mut Context::new(&SHA256))?;
    let input = io::Cursor::new(format!("{HEADER}{FORMAT}\n")).chain(input);
    let existed = data_dir.try_exists()?;
    if existed {
        check_empty(data_dir)?;
    }
    let _lock = DataDir::open(data_dir).map_err(io::Error::other)?;
    check_empty(data_dir)?;
    let restored = unpack(input, data_dir, now_ms);
    // Harmless: the cause is returned, and the next restore reports or removes what remains.
    if restored.is_err() {
        let _ = remove_dir(&data_dir.join(RESTORING));
        let _ = fs::remove_file(data_dir.join("lock"));
        let _ = fs::remove_file(data_dir.join(FORMAT_FILE));
        if !existed {
            let _ = fs::remove_dir(data_dir);
        }
    }
    restored
}

/// Rejects a directory that has more than a new file system or a killed restore leaves.
fn check_empty(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if !["lost+found", "lock", FORMAT_FILE, RESTORING]
            .iter()
            .any(|ok| name == *ok)
        {
            let text = "the directory is not empty: name a new one, or move its content away";
            return Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, text));
        }
    }
    Ok(())
}

/// Moves the data of a restored storage node to where the servers of `hearth up` expect it, and
/// deletes the node's directory. This function blocks.
pub fn move_to_embedded(node_dir: &Path, data_dir: &Path) -> io::Result<()> {
    for (dir, _) in DATABASES {
        fs::rename(node_dir.join(DATA).join(dir), data_dir.join(dir))?;
    }
    fs::remove_dir_all(node_dir)?;
    File::open(data_dir)?.sync_all()
}

/// Makes Kinesis continue with sequence numbers above all that it used after the backup was taken.
/// A reader that remembers such a number would otherwise skip new records. Less than one record is
/// written in a microsecond, so the time is high enough. DynamoDB's numbers are times already.
fn skip_sequence_numbers(database: &Path, now_ms: u64) -> rusqlite::Result<()> {
    let connection = Connection::open(database)?;
    if !connection.table_exists(None::<&str>, "records")? {
        return Ok(());
    }
    connection.execute(
        "INSERT INTO sqlite_sequence SELECT 'records', 0
         WHERE NOT EXISTS (SELECT 1 FROM sqlite_sequence WHERE name = 'records')",
        [],
    )?;
    let micros = i64::try_from(now_ms.saturating_mul(1_000)).unwrap_or(0);
    let raise = "UPDATE sqlite_sequence SET seq = max(seq, ?1) WHERE name = 'records'";
    connection.execute(raise, [micros]).map(drop)
}

fn unpack(input: impl BufRead, data_dir: &Path, now_ms: u64) -> io::Result<Summary> {
    let staging = data_dir.join(RESTORING);
    remove_dir(&staging)?;
    let mut dirs = vec![staging.join("s3").join(s3::OBJECTS)];
    dirs.extend(DATABASES.map(|(dir, _)| staging.join(dir)));
    dirs.iter().try_for_each(fs::create_dir_all)?;
    let summary = read(input, Some(&staging))?;
    let streams = staging.join("kinesis").join(kinesis::DATABASE);
    skip_sequence_numbers(&streams, now_ms).map_err(io::Error::other)?;
    for dir in dirs.iter().chain([&staging]) {
        File::open(dir)?.sync_all()?;
    }
    fs::rename(&staging, data_dir.join(DATA))?;
    File::open(data_dir)?.sync_all()?;
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUIRED: [&str; 4] = [
        SCOPE,
        "dynamodb/tables.sqlite",
        "kinesis/streams.sqlite",
        "s3/index.sqlite",
    ];

    fn backup_of(names: &[&str]) -> Vec<u8> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "content").unwrap();
        let mut bytes = Vec::new();
        let mut writer = BackupWriter::new(&mut bytes).unwrap();
        for name in names {
            writer.add(name, file.path()).unwrap();
        }
        writer.finish().unwrap();
        bytes
    }

    #[test]
    fn every_truncation_and_every_changed_byte_is_detected() {
        let whole = backup_of(&[&REQUIRED[..], &["s3/objects/a"]].concat());
        let summary = read(&whole[..], None).unwrap();
        assert_eq!((summary.objects, summary.bytes), (1, 35));
        for at in 0..whole.len() {
            assert!(read(&whole[..at], None).is_err(), "{at}");
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(read(&changed[..], None).is_err(), "{at}");
        }
        assert!(read(&[&whole[..], b"x"].concat()[..], None).is_err());
    }

    #[test]
    fn another_format_is_rejected_before_anything_is_written() {
        let dir = tempfile::tempdir().unwrap();
        for format in [FORMAT - 1, FORMAT + 1] {
            let backup = format!("{HEADER}{format}\n");
            let error = restore(backup.as_bytes(), &dir.path().join("a/b"), 0).unwrap_err();
            let expected = format!("of format {format}");
            assert!(error.to_string().contains(&expected), "{error}");
            assert!(!dir.path().join("a").exists());
        }
    }

    #[test]
    fn only_the_expected_names_are_accepted() {
        assert!(read(&backup_of(&REQUIRED)[..], None).is_ok());
        assert!(read(&backup_of(&REQUIRED[..3])[..], None).is_err());
        for name in [
            "../a",
            "/etc/a",
            "s3/objects/..",
            "s3/objects/../a",
            "s3/objects/",
            "tls/ca.pem",
        ] {
            let backup = backup_of(&[&REQUIRED[..], &[name]].concat());
            assert!(read(&backup[..], None).is_err(), "{name}");
        }
    }
}
