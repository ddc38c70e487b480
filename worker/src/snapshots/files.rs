//! The two forms of a snapshot: a directory in memory, and one encrypted file on disk. All functions
//! here block.
//!
//! The file is a sequence of AES-256-GCM chunks, whose nonces count from 0. Each snapshot has its own
//! key. The key and the table of contents are only in the worker's memory, so nothing that is read
//! from the disk is parsed.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Weak;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use parking_lot::Mutex;

use crate::snapshots::budget::MemoryReservation;

/// A chunk fits into a CPU's cache between its read, its decryption and its write.
const CHUNK_BYTES: usize = 256 << 10;

/// A decrypted snapshot on a tmpfs. Dropping this value removes it.
#[derive(Debug)]
pub(crate) struct PlainDir {
    pub(crate) path: PathBuf,
    pub(super) space: Option<MemoryReservation>,
    /// The reservation for the file that running copies map. It can outlive the directory.
    pub(super) mapped: Mutex<Weak<MemoryReservation>>,
}

impl PlainDir {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            space: None,
            mapped: Mutex::default(),
        }
    }

    pub(super) fn create(path: PathBuf) -> io::Result<Self> {
        fs::create_dir(&path)?;
        let dir = Self::new(path);
        fs::set_permissions(&dir.path, Permissions::from_mode(0o755))?;
        Ok(dir)
    }

    /// Returns the names and lengths of the files.
    fn list(&self) -> io::Result<Vec<(OsString, usize)>> {
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            let meta = entry.metadata()?;
            if !meta.is_file() {
                return Err(io::Error::other(
                    "a snapshot has an entry that is not a file",
                ));
            }
            let length = usize::try_from(meta.len()).map_err(io::Error::other)?;
            Ok((entry.file_name(), length))
        };
        fs::read_dir(&self.path)?.map(describe).collect()
    }

    /// Returns an upper limit for the size of either form, in MB.
    pub(super) fn size_mib(&self) -> io::Result<u64> {
        // One more page for each chunk covers its tag, and the rounding of the tmpfs.
        let size = |length: usize| (length + length.div_ceil(CHUNK_BYTES) * 4096) as u64;
        let bytes: u64 = self.list()?.iter().map(|file| size(file.1)).sum();
        Ok(bytes.div_ceil(1 << 20))
    }
}

impl Drop for PlainDir {
    fn drop(&mut self) {
        log_removal(&self.path, fs::remove_dir_all(&self.path));
    }
}

/// An encrypted snapshot. Dropping this value removes it.
#[derive(Debug)]
pub(super) struct EncryptedFile {
    pub(super) path: PathBuf,
    key: LessSafeKey,
    contents: Vec<(OsString, usize)>,
    _space: MemoryReservation,
}

impl EncryptedFile {
    /// Encrypts a directory with a key that was never used before.
    pub(super) fn write(
        plain: &PlainDir,
        path: PathBuf,
        key: &[u8],
        space: MemoryReservation,
    ) -> io::Result<Self> {
        let key = UnboundKey::new(&AES_256_GCM, key).map_err(io::Error::other)?;
        let this = Self {
            path,
            key: LessSafeKey::new(key),
            contents: plain.list()?,
            _space: space,
        };
        let mut output = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&this.path)?;
        let (mut chunk, mut count) = (Vec::new(), 0);
        for (name, length) in &this.contents {
            let mut input = File::open(plain.path.join(name))?;
            for length in chunk_lengths(*length) {
                chunk.resize(length, 0);
                input.read_exact(&mut chunk)?;
                this.key
                    .seal_in_place_append_tag(next_nonce(&mut count), Aad::empty(), &mut chunk)
                    .map_err(io::Error::other)?;
                output.write_all(&chunk)?;
            }
        }
        Ok(this)
    }

    /// Decrypts the snapshot into an empty directory.
    pub(super) fn read(&self, plain: &PlainDir) -> io::Result<()> {
        let mut input = File::open(&self.path)?;
        let (mut chunk, mut count) = (Vec::new(), 0);
        for (name, length) in &self.contents {
            let mut output = File::create_new(plain.path.join(name))?;
            output.set_permissions(Permissions::from_mode(0o644))?;
            for length in chunk_lengths(*length) {
                chunk.resize(length + AES_256_GCM.tag_len(), 0);
                input.read_exact(&mut chunk)?;
                let text = self
                    .key
                    .open_in_place(next_nonce(&mut count), Aad::empty(), &mut chunk);
                output.write_all(text.map_err(|_| io::Error::other("the snapshot is corrupt"))?)?;
            }
        }
        Ok(())
    }
}

impl Drop for EncryptedFile {
    fn drop(&mut self) {
        log_removal(&self.path, fs::remove_file(&self.path));
    }
}

/// Logs a failure to remove files that exist. They take space until the worker's next start.
pub(super) fn log_removal(path: &Path, result: io::Result<()>) {
    if let Err(error) = result
        && error.kind() != io::ErrorKind::NotFound
        && path.exists()
    {
        tracing::warn!(?path, %error, "cannot remove the files of a snapshot");
    }
}

fn chunk_lengths(total: usize) -> impl Iterator<Item = usize> {
    let starts = (0..total).step_by(CHUNK_BYTES);
    starts.map(move |start| CHUNK_BYTES.min(total - start))
}

fn next_nonce(count: &mut u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&count.to_le_bytes());
    *count += 1;
    Nonce::assume_unique_for_key(nonce)
}

/// Returns the free bytes of a file system, if it is a tmpfs.
pub(super) fn free_memory(dir: &Path) -> Option<u64> {
    // Harmless: A directory that cannot be inspected is not chosen for snapshots.
    let found = nix::sys::statfs::statfs(dir).ok()?;
    let block_bytes = u64::try_from(found.block_size()).ok()?;
    let is_tmpfs = found.filesystem_type() == nix::sys::statfs::TMPFS_MAGIC;
    is_tmpfs.then(|| found.blocks_available().saturating_mul(block_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshots::budget::MemoryBudget;

    #[test]
    fn only_the_unchanged_file_is_decrypted() {
        let base = tempfile::tempdir().unwrap();
        let dir = |name: &str| PlainDir::create(base.path().join(name)).unwrap();
        let (plain, text) = (dir("plain"), b"a secret".repeat(CHUNK_BYTES / 4 + 1));
        fs::write(plain.path.join("pages"), &text).unwrap();
        fs::write(plain.path.join("empty"), "").unwrap();
        let space = MemoryBudget::new(1).reserve(plain.size_mib().unwrap());
        let path = base.path().join("file");
        let file = EncryptedFile::write(&plain, path.clone(), &[7; 32], space.unwrap()).unwrap();
        let stored = fs::read(&path).unwrap();
        assert!(!stored.windows(8).any(|part| part == b"a secret"));
        let copy = dir("copy");
        file.read(&copy).unwrap();
        assert_eq!(fs::read(copy.path.join("pages")).unwrap(), text);
        assert!(copy.path.join("empty").is_file());
        let damages: [fn(&mut Vec<u8>); 3] = [
            |bytes| bytes[CHUNK_BYTES + 99] ^= 1,
            |bytes| bytes.truncate(CHUNK_BYTES + 16),
            |bytes| bytes[..2 * (CHUNK_BYTES + 16)].rotate_left(CHUNK_BYTES + 16),
        ];
        for damage in damages {
            let mut bytes = stored.clone();
            damage(&mut bytes);
            fs::write(&path, bytes).unwrap();
            assert!(file.read(&dir("damaged")).is_err());
        }
        drop((file, plain, copy));
        assert_eq!(fs::read_dir(base.path()).unwrap().count(), 0);
    }
}
