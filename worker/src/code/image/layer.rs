//! Unpacks one layer from an untrusted archive. The layer is unpacked as it is: whiteouts stay
//! files until the layers are merged.
//!
//! The rules are:
//! - Nothing is written outside the target, and no link is followed. Links may point anywhere,
//!   because only the sandbox will follow them.
//! - Set-user-id bits, owners, extended attributes and device files are dropped.
//! - The work is limited by the bytes actually read and written, and by the number of entries.
//! - The content must match the digest in the image's configuration.

use std::ffi::OsStr;
use std::fs::{self, File, FileTimes, OpenOptions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use flate2::read::MultiGzDecoder;
use hearth_core::ids::Digest;
use hearth_core::image::ReferenceError;
use hearth_core::limits::{IMAGE_ENTRIES_MAX, IMAGE_MAX_BYTES};
use hearth_node::disk::write_within_budget;
use sha2::{Digest as _, Sha256};
use tar::{Archive, Entry, EntryType};

use super::overlay::{EntryKind, entry_kind};
use crate::code::paths::PathSet;

/// The maximum length of an entry path in bytes. Prefixed with the cache path, it stays below
/// PATH_MAX.
const PATH_MAX_BYTES: usize = 2_048;
/// The maximum length of a path component in bytes, which is every Linux file system's NAME_MAX.
const NAME_MAX_BYTES: usize = 255;
/// The maximum directory depth of an entry. The limit is Hearth-specific: trees are walked
/// recursively, with a file descriptor for each level.
const DEPTH_MAX: usize = 128;
/// The maximum length of a symlink target in bytes, which is Linux' PATH_MAX.
const LINK_TARGET_MAX: usize = 4_096;
/// The maximum size of an extended header, which describes the next entry, in bytes. The limit is
/// Hearth-specific and has room for extended attributes.
const NOTE_MAX_BYTES: u64 = 1 << 20;
/// The maximum number of bytes read from an image's uncompressed tars: the files, plus the same
/// amount again for headers.
const STREAM_MAX_BYTES: u64 = 2 * IMAGE_MAX_BYTES;
/// The error message for an entry whose content is larger than the bytes after its header.
const BAD_SIZE: &str = "has a size that is not supported";

/// The reason why a layer, and with it the image, cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LayerError {
    /// The function's image reference is not valid.
    #[error("the image's name is malformed: {0}")]
    Reference(#[source] ReferenceError),
    /// The layer is not a tar archive, or is a damaged one.
    #[error("a layer of the image cannot be read as an archive: {0}. Push the image again")]
    Archive(String),
    /// The layer's content does not match its digest in the image's configuration.
    #[error(
        "a layer of the image does not match the digest in the image's configuration. Push the image again"
    )]
    DiffId,
    /// An entry breaks a rule.
    #[error("entry {name:?} of a layer of the image {rule}")]
    Entry {
        /// The entry's name, shortened.
        name: String,
        /// The violated rule.
        rule: &'static str,
    },
    /// The image has too many bytes.
    #[error("the image has more than {IMAGE_MAX_BYTES} bytes unpacked. Make it smaller")]
    TooLarge,
    /// The image has too many entries.
    #[error("the image has more than {IMAGE_ENTRIES_MAX} files. Make it smaller")]
    TooManyEntries,
    /// The host's disk failed.
    #[error("cannot write {path}")]
    Disk {
        /// The path that was written.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl LayerError {
    /// Whether the image caused the error. Then every other worker will fail too.
    pub(crate) fn is_caused_by_image(&self) -> bool {
        !matches!(self, Self::Disk { .. })
    }
}

/// The bytes and entries used so far by all layers of one image, which are checked against the
/// image's limits during unpacking.
#[derive(Debug, Default)]
pub(super) struct UnpackBudget {
    bytes: AtomicU64,
    entries: AtomicU64,
    /// The bytes read from uncompressed tars, including those that are not written.
    read: AtomicU64,
    /// Ensures that only one layer of the image is unpacked at a time.
    pub(super) lock: tokio::sync::Mutex<()>,
}

impl UnpackBudget {
    fn take_bytes(&self, bytes: u64) -> Result<(), LayerError> {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if before.saturating_add(bytes) > IMAGE_MAX_BYTES {
            return Err(LayerError::TooLarge);
        }
        Ok(())
    }

    fn take_entry(&self) -> Result<(), LayerError> {
        if self.entries.fetch_add(1, Ordering::Relaxed) >= IMAGE_ENTRIES_MAX {
            return Err(LayerError::TooManyEntries);
        }
        Ok(())
    }

    fn take_read(&self, bytes: u64) -> io::Result<()> {
        let before = self.read.fetch_add(bytes, Ordering::Relaxed);
        if before.saturating_add(bytes) > STREAM_MAX_BYTES {
            return Err(io::Error::other("the image is too large"));
        }
        Ok(())
    }

    fn is_read_up(&self) -> bool {
        self.read.load(Ordering::Relaxed) > STREAM_MAX_BYTES
    }

    /// Whether the image is known to be too large.
    pub(super) fn is_exhausted(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > IMAGE_MAX_BYTES
            || self.entries.load(Ordering::Relaxed) > IMAGE_ENTRIES_MAX
            || self.is_read_up()
    }

    /// Returns the budget of an image that has used up its limit.
    #[cfg(test)]
    pub(super) fn exhausted() -> Self {
        Self {
            bytes: AtomicU64::new(IMAGE_MAX_BYTES),
            ..Self::default()
        }
    }
}

/// Unpacks a layer into the existing, empty directory `root`.
pub(super) fn unpack(
    blob: impl Read,
    is_gzip: bool,
    diff_id: Digest,
    root: &Path,
    budget: &UnpackBudget,
) -> Result<(), LayerError> {
    let blob = io::BufReader::new(blob);
    let plain: Box<dyn Read + '_> = if is_gzip {
        Box::new(MultiGzDecoder::new(blob))
    } else {
        Box::new(blob)
    };
    let mut plain = HashingReader {
        inner: plain,
        hash: Sha256::new(),
        budget,
    };
    let mut unpacker = Unpacker {
        root,
        budget,
        directories: PathSet::default(),
    };
    let mut read = unpacker.unpack(&mut plain);
    if read.is_ok() {
        // The bytes after the end of the archive are part of its digest too.
        let rest = io::copy(&mut plain, &mut io::sink());
        read = rest.map(drop).map_err(archive);
    }
    // Check the read limit here, because the tar reader passes on only the text of an I/O error, so
    // an exceeded limit would look like a damaged archive.
    if budget.is_read_up() {
        return Err(LayerError::TooLarge);
    }
    read?;
    if Digest(plain.hash.finalize().into()) != diff_id {
        return Err(LayerError::DiffId);
    }
    Ok(())
}

fn archive(error: impl std::fmt::Display) -> LayerError {
    LayerError::Archive(error.to_string())
}

/// A reader that hashes its data and stops at the limit.
struct HashingReader<'a, R> {
    inner: R,
    hash: Sha256,
    budget: &'a UnpackBudget,
}

impl<R: Read> Read for HashingReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buffer)?;
        self.budget.take_read(n as u64)?;
        self.hash.update(&buffer[..n]);
        Ok(n)
    }
}

/// The values from extended tar headers (PAX and GNU long names), which override those in the next
/// entry's header.
#[derive(Default)]
struct ExtendedHeaders {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    /// The size of the next entry's content, as decimal digits.
    size: Option<Vec<u8>>,
}

impl ExtendedHeaders {
    fn gnu(entry: &mut impl Read) -> Result<Vec<u8>, LayerError> {
        let mut text = read_note(entry)?;
        while text.last() == Some(&0) {
            text.pop();
        }
        Ok(text)
    }

    fn take_pax(&mut self, entry: &mut impl Read, name: &str) -> Result<(), LayerError> {
        let text = read_note(entry)?;
        let mut rest = &text[..];
        while !rest.is_empty() {
            let record = pax_record(rest).ok_or_else(|| archive("a header is malformed"))?;
            let (key, value) = (record.key, record.value);
            match key {
                b"path" => self.path = Some(value.to_vec()),
                b"linkpath" => self.link = Some(value.to_vec()),
                b"size" => self.size = Some(value.to_vec()),
                // These PAX keys describe sparse files, which are not supported.
                key if key.starts_with(b"GNU.sparse") => return Err(reject(name, BAD_SIZE)),
                _ => {}
            }
            rest = record.rest;
        }
        Ok(())
    }
}

struct PaxRecord<'a> {
    key: &'a [u8],
    value: &'a [u8],
    /// The text after the record.
    rest: &'a [u8],
}

/// Parses the first PAX record, which has the form `LENGTH KEY=VALUE` and a line feed. Its end is
/// found from the length, because values such as file capabilities and signatures may contain line
/// feeds.
fn pax_record(text: &[u8]) -> Option<PaxRecord<'_>> {
    let digits = text.iter().position(|byte| *byte == b' ')?;
    let length: usize = std::str::from_utf8(&text[..digits]).ok()?.parse().ok()?;
    let (record, rest) = text.split_at_checked(length)?;
    let record = record.get(digits + 1..)?.strip_suffix(b"\n")?;
    let equals = record.iter().position(|byte| *byte == b'=')?;
    Some(PaxRecord {
        key: &record[..equals],
        value: &record[equals + 1..],
        rest,
    })
}

fn read_note(entry: &mut impl Read) -> Result<Vec<u8>, LayerError> {
    let mut text = Vec::new();
    entry
        .take(NOTE_MAX_BYTES + 1)
        .read_to_end(&mut text)
        .map_err(archive)?;
    if text.len() as u64 > NOTE_MAX_BYTES {
        return Err(archive("a header is too long"));
    }
    Ok(text)
}

fn reject(name: &str, rule: &'static str) -> LayerError {
    let name = name.chars().take(128).collect();
    LayerError::Entry { name, rule }
}

/// Returns the path below the root. A leading `/` means the root. `..` is rejected, even if the
/// path might stay inside.
fn clean_path(bytes: &[u8]) -> Result<PathBuf, LayerError> {
    let name = String::from_utf8_lossy(bytes);
    if bytes.contains(&0) {
        return Err(reject(&name, "has a NUL byte in its name"));
    }
    if bytes.len() > PATH_MAX_BYTES {
        return Err(reject(&name, "has a path that is too long"));
    }
    let mut path = PathBuf::new();
    for component in Path::new(OsStr::from_bytes(bytes)).components() {
        match component {
            Component::Normal(part) if part.len() > NAME_MAX_BYTES => {
                return Err(reject(&name, "has a path component that is too long"));
            }
            Component::Normal(part) => path.push(part),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
            Component::ParentDir => return Err(reject(&name, "leads out of the image")),
        }
    }
    if path.components().count() > DEPTH_MAX {
        return Err(reject(&name, "lies too deep"));
    }
    Ok(path)
}

struct Unpacker<'a> {
    root: &'a Path,
    budget: &'a UnpackBudget,
    /// The paths under the root that are known to be real directories. They stay directories.
    directories: PathSet,
}

impl Unpacker<'_> {
    fn unpack(&mut self, plain: &mut impl Read) -> Result<(), LayerError> {
        let mut tar = Archive::new(plain);
        let mut notes = ExtendedHeaders::default();
        // Read raw entries and handle extended headers here. Otherwise the tar crate would load a
        // long name into memory completely, whatever length it claims.
        for entry in tar.entries().map_err(archive)?.raw(true) {
            let mut entry = entry.map_err(archive)?;
            self.budget.take_entry()?;
            let name = String::from_utf8_lossy(&entry.header().path_bytes()).into_owned();
            match entry.header().entry_type() {
                EntryType::GNULongName => notes.path = Some(ExtendedHeaders::gnu(&mut entry)?),
                EntryType::GNULongLink => notes.link = Some(ExtendedHeaders::gnu(&mut entry)?),
                EntryType::XHeader => notes.take_pax(&mut entry, &name)?,
                EntryType::XGlobalHeader => {}
                _ => self.entry(&mut entry, std::mem::take(&mut notes))?,
            }
        }
        Ok(())
    }

    fn entry<R: Read>(
        &mut self,
        entry: &mut Entry<'_, R>,
        notes: ExtendedHeaders,
    ) -> Result<(), LayerError> {
        let header = entry.header();
        let bytes = match notes.path {
            Some(path) => path,
            None => header.path_bytes().into_owned(),
        };
        let (name, path) = (
            String::from_utf8_lossy(&bytes).into_owned(),
            clean_path(&bytes)?,
        );
        // Some image builders also give the size in an extended header, and it must agree with the
        // plain header. For a file beyond 8 GiB only the extended header is correct, so the file's
        // content would be mistaken for headers.
        let size = header.entry_size().map_err(archive)?.to_string();
        if notes.size.is_some_and(|noted| noted != size.as_bytes()) {
            return Err(reject(&name, BAD_SIZE));
        }
        let Some(last) = path.file_name() else {
            return Ok(());
        };
        let mode = header.mode().map_err(archive)? & 0o777;
        let kind = header.entry_type();
        match entry_kind(last) {
            EntryKind::Plain => {}
            EntryKind::Ignored => return Ok(()),
            EntryKind::Bad => return Err(reject(&name, "is an invalid whiteout")),
            EntryKind::Opaque | EntryKind::Whiteout(_) => {
                return self.create(&name, &path, 0o600).map(drop);
            }
        }
        let link = || match notes.link {
            Some(link) => link,
            None => header.link_name_bytes().unwrap_or_default().into_owned(),
        };
        match kind {
            EntryType::Directory => self.directory(&name, &path, Some(mode)),
            EntryType::Regular | EntryType::Continuous => {
                let modified = header.mtime().map_err(archive)?;
                self.file(&name, &path, mode, modified, entry)
            }
            EntryType::Symlink => self.symlink(&name, &path, &link()),
            EntryType::Link => self.hard_link(&name, &path, &link()),
            // A function gets no device files from its image. The sandbox has its own in /dev.
            EntryType::Char | EntryType::Block | EntryType::Fifo => Ok(()),
            _ => Err(reject(&name, "has an unsupported file type")),
        }
    }

    fn disk(&self, path: &Path) -> impl FnOnce(io::Error) -> LayerError {
        let path = self.root.join(path);
        move |source| LayerError::Disk { path, source }
    }

    /// Creates the directory and its parents. All of them are real directories afterwards.
    fn directory(&mut self, name: &str, path: &Path, mode: Option<u32>) -> Result<(), LayerError> {
        if path.as_os_str().is_empty() {
            return Ok(());
        }
        if !self.directories.contains(path) {
            self.parent_of(name, path)?;
            self.budget.take_entry()?;
            match fs::create_dir(self.root.join(path)) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    return Err(reject(name, "has a parent that is not a directory"));
                }
                Err(error) => return Err(self.disk(path)(error)),
            }
            self.directories.insert(path);
            self.set_mode(path, 0o755)?;
        }
        mode.map_or(Ok(()), |mode| self.set_mode(path, mode))
    }

    fn set_mode(&self, path: &Path, mode: u32) -> Result<(), LayerError> {
        let permissions = fs::Permissions::from_mode(mode);
        fs::set_permissions(self.root.join(path), permissions).map_err(self.disk(path))
    }

    fn parent_of(&mut self, name: &str, path: &Path) -> Result<(), LayerError> {
        path.parent()
            .map_or(Ok(()), |parent| self.directory(name, parent, None))
    }

    /// Clears the path for an entry that is not a directory. If several entries have the same name,
    /// the last one wins.
    fn clear_path(&mut self, name: &str, path: &Path) -> Result<PathBuf, LayerError> {
        self.parent_of(name, path)?;
        if self.directories.contains(path) {
            return Err(reject(name, "has the same path as a directory"));
        }
        let full = self.root.join(path);
        match fs::remove_file(&full) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(full),
            removed => removed.map(|()| full).map_err(self.disk(path)),
        }
    }

    fn create(&mut self, name: &str, path: &Path, mode: u32) -> Result<File, LayerError> {
        let full = self.clear_path(name, path)?;
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(mode);
        let file = options.open(full).map_err(self.disk(path))?;
        file.set_permissions(fs::Permissions::from_mode(mode))
            .map_err(self.disk(path))?;
        Ok(file)
    }

    fn file(
        &mut self,
        name: &str,
        path: &Path,
        mode: u32,
        modified_s: u64,
        content: &mut impl Read,
    ) -> Result<(), LayerError> {
        let file = self.create(name, path, mode)?;
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let n = content.read(&mut buffer).map_err(archive)?;
            if n == 0 {
                break;
            }
            self.budget.take_bytes(n as u64)?;
            write_within_budget(&file, &buffer[..n]).map_err(self.disk(path))?;
        }
        // Preserve the modification time, because Python discards compiled byte code when its
        // source's time has changed.
        if let Some(modified) = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(modified_s))
        {
            // Harmless: A timestamp that cannot be stored is no reason to reject an image.
            let _ = file.set_times(FileTimes::new().set_modified(modified));
        }
        Ok(())
    }

    fn symlink(&mut self, name: &str, path: &Path, target: &[u8]) -> Result<(), LayerError> {
        if target.is_empty() || target.contains(&0) || target.len() >= LINK_TARGET_MAX {
            return Err(reject(name, "is a symbolic link without a usable target"));
        }
        let full = self.clear_path(name, path)?;
        symlink(OsStr::from_bytes(target), full).map_err(self.disk(path))
    }

    fn hard_link(&mut self, name: &str, path: &Path, target: &[u8]) -> Result<(), LayerError> {
        let target = clean_path(target)?;
        let is_real =
            |parent: &Path| parent.as_os_str().is_empty() || self.directories.contains(parent);
        let from = self.root.join(&target);
        let is_file = || fs::symlink_metadata(&from).is_ok_and(|meta| !meta.is_dir());
        if target == path || !target.parent().is_some_and(is_real) || !is_file() {
            return Err(reject(
                name,
                "is a hard link to a file that is not in its layer",
            ));
        }
        let full = self.clear_path(name, path)?;
        fs::hard_link(&from, full).map_err(self.disk(path))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Write as _};
    use std::os::unix::fs::MetadataExt;

    use flate2::write::GzEncoder;
    use tar::{Builder, Header};

    use super::*;

    enum TarEntry<'a> {
        File(&'a str, u32, &'a [u8]),
        Dir(&'a str, u32),
        Link(EntryType, &'a str, &'a str),
        Other(EntryType, &'a str),
    }

    /// Builds a tar header with the name written as raw bytes, because the tar crate's own setters
    /// would reject the invalid names that these tests need.
    fn header(kind: EntryType, name: &str, mode: u32, size: u64) -> Header {
        let mut header = Header::new_gnu();
        header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_mtime(1_000_000_000);
        header.set_size(size);
        header
    }

    fn tar_of(items: &[TarEntry<'_>]) -> Vec<u8> {
        let mut tar = Builder::new(Vec::new());
        for item in items {
            let (mut header, content) = match item {
                TarEntry::File(name, mode, content) => (
                    header(EntryType::Regular, name, *mode, content.len() as u64),
                    *content,
                ),
                TarEntry::Dir(name, mode) => {
                    (header(EntryType::Directory, name, *mode, 0), &b""[..])
                }
                TarEntry::Link(kind, name, target) => {
                    let mut header = header(*kind, name, 0o777, 0);
                    header.set_link_name_literal(target).unwrap();
                    (header, &b""[..])
                }
                TarEntry::Other(kind, name) => (header(*kind, name, 0o666, 0), &b""[..]),
            };
            header.set_cksum();
            tar.append(&header, content).unwrap();
        }
        tar.into_inner().unwrap()
    }

    fn diff_id(tar: &[u8]) -> Digest {
        Digest(Sha256::digest(tar).into())
    }

    fn run_bytes(tar: &[u8]) -> (tempfile::TempDir, Result<(), LayerError>) {
        let outer = tempfile::tempdir().unwrap();
        let root = outer.path().join("root");
        fs::create_dir(&root).unwrap();
        let result = unpack(
            Cursor::new(tar),
            false,
            diff_id(tar),
            &root,
            &UnpackBudget::default(),
        );
        (outer, result)
    }

    fn run(items: &[TarEntry<'_>]) -> (tempfile::TempDir, Result<(), LayerError>) {
        run_bytes(&tar_of(items))
    }

    use EntryType::{Block, Char, Fifo, GNUSparse, Link, Symlink};

    #[test]
    fn a_layer_keeps_modes_and_links_but_not_set_user_id_or_devices() {
        let (dir, result) = run(&[
            TarEntry::Dir("./", 0o700),
            TarEntry::Dir("usr/bin/", 0o775),
            TarEntry::File("usr/bin/tool", 0o6755, b"#!/bin/sh"),
            TarEntry::Link(Symlink, "bin", "usr/bin"),
            TarEntry::Link(Symlink, "etc/abs", "/usr/bin/tool"),
            TarEntry::Link(Link, "usr/bin/same", "usr/bin/tool"),
            TarEntry::File("/lead", 0o640, b"old"),
            TarEntry::File("lead", 0o600, b"new"),
            TarEntry::File("d/.wh.gone", 0, b""),
            TarEntry::File("d/.wh..wh..opq", 0, b""),
            TarEntry::File(".wh..wh.plnk", 0, b""),
            TarEntry::Other(Char, "dev/mem"),
            TarEntry::Other(Block, "dev/sda"),
            TarEntry::Other(Fifo, "run/pipe"),
        ]);
        result.unwrap();
        let root = dir.path().join("root");
        let meta = |path: &str| fs::symlink_metadata(root.join(path)).unwrap();
        let mode = |path: &str| meta(path).mode() & 0o7777;
        assert_eq!(
            (
                mode("usr/bin/tool"),
                mode("usr/bin"),
                mode("usr"),
                mode("lead")
            ),
            (0o755, 0o775, 0o755, 0o600)
        );
        assert_eq!(meta("usr/bin/tool").mtime(), 1_000_000_000);
        assert_eq!(meta("usr/bin/tool").ino(), meta("usr/bin/same").ino());
        assert_eq!(
            fs::read_link(root.join("etc/abs")).unwrap(),
            Path::new("/usr/bin/tool")
        );
        assert_eq!(fs::read(root.join("lead")).unwrap(), b"new");
        assert!(meta("d/.wh.gone").is_file() && meta("d/.wh..wh..opq").is_file());
        for absent in [".wh..wh.plnk", "dev/mem", "dev/sda", "run/pipe"] {
            assert!(!root.join(absent).exists(), "{absent}");
        }
    }

    #[test]
    fn entries_that_lead_out_are_rejected_and_write_nothing_outside() {
        let out = tempfile::tempdir().unwrap();
        fs::write(out.path().join("kept"), "safe").unwrap();
        let outside = out.path().to_str().unwrap();
        let kept = format!("{outside}/kept");
        for items in [
            &[TarEntry::File("../evil", 0o644, b"x")][..],
            &[TarEntry::File("a/../../evil", 0o644, b"x")],
            &[
                TarEntry::Link(Symlink, "l", outside),
                TarEntry::File("l/kept", 0o644, b"x"),
            ],
            &[
                TarEntry::Link(Symlink, "l", outside),
                TarEntry::Dir("l/sub", 0o755),
            ],
            &[
                TarEntry::Link(Symlink, "l", outside),
                TarEntry::Dir("l", 0o777),
            ],
            &[
                TarEntry::Link(Symlink, "l", outside),
                TarEntry::Link(Link, "h", "l/kept"),
            ],
            &[
                TarEntry::Link(Link, "h", &kept),
                TarEntry::File("h", 0o644, b"x"),
            ],
            &[TarEntry::Link(Link, "h", "../outside")],
            &[TarEntry::Link(Link, "h", "/etc/passwd")],
            &[TarEntry::Dir("d", 0o755), TarEntry::Link(Link, "h", "d")],
            &[
                TarEntry::Dir("d", 0o755),
                TarEntry::Link(Symlink, "d", outside),
                TarEntry::File("d/kept", 0o644, b"x"),
            ],
            &[
                TarEntry::File("f", 0o644, b"x"),
                TarEntry::File("f/g", 0o644, b"x"),
            ],
            &[TarEntry::Dir("a/.wh...", 0o755)],
            &[TarEntry::File(".wh..", 0o644, b"")],
            &[TarEntry::Link(Symlink, "l", "")],
            &[TarEntry::Other(GNUSparse, "holes")],
        ] {
            let (dir, result) = run(items);
            let error = result.unwrap_err();
            assert!(error.is_caused_by_image(), "{error}");
            assert!(!dir.path().join("evil").exists());
            let left: Vec<_> = fs::read_dir(out.path())
                .unwrap()
                .map(|e| e.unwrap().file_name())
                .collect();
            assert_eq!(left, ["kept"], "{error}");
            assert_eq!(fs::read_to_string(&kept).unwrap(), "safe");
        }
    }

    #[test]
    fn a_file_over_a_link_replaces_the_link_and_not_what_it_leads_to() {
        let out = tempfile::NamedTempFile::new().unwrap();
        fs::write(out.path(), "safe").unwrap();
        let target = out.path().to_str().unwrap();
        let (dir, result) = run(&[
            TarEntry::File("a", 0o644, b"first"),
            TarEntry::Link(Link, "b", "a"),
            TarEntry::File("a", 0o644, b"second"),
            TarEntry::Link(Symlink, "l", target),
            TarEntry::File("l", 0o644, b"third"),
        ]);
        result.unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join("root").join(name)).unwrap();
        assert_eq!(
            (read("a"), read("b"), read("l")),
            ("second".into(), "first".into(), "third".into())
        );
        assert_eq!(fs::read_to_string(out.path()).unwrap(), "safe");
    }

    #[test]
    fn long_names_are_read_and_those_too_long_or_too_deep_are_rejected() {
        let long = format!("{}/{}", "d".repeat(150), "f".repeat(150));
        let (pax_long, link) = (format!("p/{}", "q".repeat(200)), "t".repeat(300));
        let mut tar = Builder::new(Vec::new());
        let mut plain = header(EntryType::Regular, "", 0o644, 1);
        tar.append_data(&mut plain.clone(), &long, &b"x"[..])
            .unwrap();
        tar.append_pax_extensions([("path", pax_long.as_bytes()), ("mtime", b"1.5")])
            .unwrap();
        plain.as_mut_bytes()[0] = b'n';
        plain.set_cksum();
        tar.append(&plain, &b"y"[..]).unwrap();
        let mut symlink = header(Symlink, "", 0o777, 0);
        tar.append_link(&mut symlink, "l", &link).unwrap();
        let (dir, result) = run_bytes(&tar.into_inner().unwrap());
        result.unwrap();
        let root = dir.path().join("root");
        assert_eq!(fs::read(root.join(&long)).unwrap(), b"x");
        assert_eq!(fs::read(root.join(&pax_long)).unwrap(), b"y");
        assert_eq!(fs::read_link(root.join("l")).unwrap(), Path::new(&link));
        let deep = "d/".repeat(DEPTH_MAX + 1);
        for name in [deep, "n".repeat(256), "d/".repeat(2_000), "../".repeat(100)] {
            let mut tar = Builder::new(Vec::new());
            tar.append_pax_extensions([("path", name.as_bytes())])
                .unwrap();
            tar.append(&plain, &b"y"[..]).unwrap();
            let error = run_bytes(&tar.into_inner().unwrap()).1.unwrap_err();
            assert!(matches!(error, LayerError::Entry { .. }), "{error}");
            assert!(error.to_string().len() < 512);
        }
    }

    /// Real images have such extended headers: `setcap` adds values with line feeds, and npm's tar
    /// repeats the size beside every long name.
    #[test]
    fn notes_may_have_line_feeds_and_say_the_size_again() {
        let tar_with = |size: &[u8]| {
            let mut tar = Builder::new(Vec::new());
            let capability = &b"\x01\0\0\x02\x02\0\n\0\0\0"[..];
            let notes = [
                ("SCHILY.xattr.security.capability", capability),
                ("path", b"usr/bin/tool"),
                ("size", size),
            ];
            tar.append_pax_extensions(notes).unwrap();
            let mut plain = header(EntryType::Regular, "short", 0o755, 1);
            plain.set_cksum();
            tar.append(&plain, &b"x"[..]).unwrap();
            tar.into_inner().unwrap()
        };
        let (dir, result) = run_bytes(&tar_with(b"1"));
        result.unwrap();
        let tool = dir.path().join("root/usr/bin/tool");
        assert_eq!(fs::read(tool).unwrap(), b"x");
        let error = run_bytes(&tar_with(b"9000000000")).1.unwrap_err();
        assert!(matches!(error, LayerError::Entry { .. }), "{error}");
    }

    #[test]
    fn layers_over_a_limit_are_rejected_before_they_are_unpacked() {
        // This long-name header claims, and has, more bytes than any name needs.
        let mut tar = Builder::new(Vec::new());
        let mut note = header(
            EntryType::GNULongName,
            "././@LongLink",
            0o644,
            NOTE_MAX_BYTES + 1,
        );
        note.set_cksum();
        tar.append(&note, io::repeat(b'a').take(NOTE_MAX_BYTES + 1))
            .unwrap();
        let error = run_bytes(&tar.into_inner().unwrap()).1.unwrap_err();
        assert!(matches!(error, LayerError::Archive(_)), "{error}");
        let outer = tempfile::tempdir().unwrap();
        let budget = UnpackBudget::default();
        budget.bytes.store(IMAGE_MAX_BYTES - 3, Ordering::Relaxed);
        budget
            .entries
            .store(IMAGE_ENTRIES_MAX - 2, Ordering::Relaxed);
        let run = |tar: &[u8], name: &str| {
            let root = outer.path().join(name);
            fs::create_dir(&root).unwrap();
            unpack(Cursor::new(tar), false, diff_id(tar), &root, &budget)
        };
        let error = run(&tar_of(&[TarEntry::File("f", 0o644, b"four")]), "1");
        assert!(matches!(error, Err(LayerError::TooLarge)));
        let error = run(
            &tar_of(&[
                TarEntry::File("f", 0o644, b""),
                TarEntry::File("g", 0o644, b""),
            ]),
            "2",
        );
        assert!(matches!(error, Err(LayerError::TooManyEntries)));
    }

    #[test]
    fn all_layers_of_an_image_share_the_limit_of_bytes_read() {
        let outer = tempfile::tempdir().unwrap();
        let budget = UnpackBudget::default();
        let tar = [tar_of(&[]), vec![0; 60_000]].concat();
        budget
            .read
            .store(STREAM_MAX_BYTES - 100_000, Ordering::Relaxed);
        let run = |name: &str| {
            let root = outer.path().join(name);
            fs::create_dir(&root).unwrap();
            unpack(Cursor::new(&tar), false, diff_id(&tar), &root, &budget)
        };
        run("1").unwrap();
        let error = run("2").unwrap_err();
        assert!(matches!(error, LayerError::TooLarge), "{error}");
    }

    #[test]
    fn compressed_or_not_the_content_is_what_the_configuration_names() {
        let tar = tar_of(&[TarEntry::File("f", 0o644, &[7; 100_000])]);
        let gzip = |bytes: &[u8]| {
            let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(bytes).unwrap();
            encoder.finish().unwrap()
        };
        let outer = tempfile::tempdir().unwrap();
        let run = |blob: &[u8], is_gzip: bool, diff_id: Digest| {
            let root = outer.path().join("root");
            let _ = fs::remove_dir_all(&root);
            fs::create_dir(&root).unwrap();
            unpack(blob, is_gzip, diff_id, &root, &UnpackBudget::default())
        };
        let right = diff_id(&tar);
        run(&gzip(&tar), true, right).unwrap();
        // Parallel gzip compressors write several gzip members one after the other.
        let members = [gzip(&tar[..1_000]), gzip(&tar[1_000..])].concat();
        run(&members, true, right).unwrap();
        assert!(matches!(
            run(&gzip(&tar), true, Digest([1; 32])),
            Err(LayerError::DiffId)
        ));
        let more = [&tar[..], &[0; 512]].concat();
        assert!(matches!(run(&more, false, right), Err(LayerError::DiffId)));
        let whole = gzip(&tar);
        for (blob, is_gzip) in [
            (&b"nonsense"[..], true),
            (&b"nonsense"[..], false),
            (&whole[..whole.len() / 2], true),
            (&tar[..1_000], false),
        ] {
            let error = run(blob, is_gzip, diff_id(blob)).unwrap_err();
            assert!(matches!(error, LayerError::Archive(_)), "{error}");
        }
    }
}
