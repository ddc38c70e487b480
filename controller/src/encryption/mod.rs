//! Encryption at rest (docs/internals/adr/0042). All Raft groups write their logs and snapshots
//! through one [`Storage`], and [`wrap`] encrypts everything that passes through it.
//!
//! Each controller has a random data key in the file `data.key`, encrypted with the cluster's key.
//! After a change of the cluster's key, only that file is written again.

mod cipher;
mod storage;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hearth_node::credentials::Vault;
use hearth_node::random::SharedRandom;

use self::cipher::{Cipher, DATA_KEY_BYTES};
use self::storage::EncryptionLayer;
use crate::options::Options;
use crate::raft::storage::{Files, Storage};

const KEY_FILE: &str = "data.key";
const PURPOSE: &str = "data key";
/// The advice in errors about a missing key.
pub(crate) const KEY_ADVICE: &str = "Provide the earlier key: as credentials.json in the data directory of `hearth up`, as \
    HEARTH_SESSION_KEY, or in `key` or `old_keys` of [environments]";

/// The reasons why the data key is not available.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// None of the configured keys decrypts the data key.
    #[error("{} is encrypted with another key. {KEY_ADVICE}", .0.display())]
    WrongKey(PathBuf),
    /// The file of the data key cannot be read or written.
    #[error("cannot read or write {KEY_FILE}")]
    Io(#[from] io::Error),
}

/// Returns the cluster's keys, or `None` if the operator configured none.
pub(crate) fn vault(options: &Options) -> Option<Vault> {
    let current = match options.environments.key.0.as_str() {
        "" => &options.iam.session_key,
        _ => &options.environments.key,
    };
    let old = &options.environments.old_keys;
    // The session key was the current key until `[environments] key` was set.
    let keys = std::iter::once(current)
        .chain(old)
        .chain([&options.iam.session_key]);
    let keys = keys.filter(|key| !key.0.is_empty());
    // The keys do not depend on the cluster's id, so a new cluster can decrypt a restored backup.
    (!current.0.is_empty()).then(|| Vault::new(keys.map(|key| key.0.as_str()), ""))
}

/// Returns a storage that encrypts with the data key in `dir`, and creates the key on first use.
/// Without a vault, and without a data key from an earlier start, it returns `storage`. Blocks.
pub(crate) fn wrap(
    storage: Arc<dyn Storage>,
    dir: &Path,
    vault: Option<&Vault>,
    random: &SharedRandom,
) -> Result<Arc<dyn Storage>, KeyError> {
    let (files, path) = (storage.files(), dir.join(KEY_FILE));
    let stored = match files.read(&path) {
        Ok(stored) => Some(stored),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error.into()),
    };
    let key = match (stored, vault) {
        (None, None) => return Ok(storage),
        (None, Some(_)) => Some(random.bytes(DATA_KEY_BYTES)),
        (Some(stored), _) => {
            vault.and_then(|vault| vault.open(PURPOSE, &String::from_utf8_lossy(&stored)))
        }
    };
    let wrong_key = || KeyError::WrongKey(path.clone());
    let key = key.ok_or_else(wrong_key)?;
    let cipher = Cipher::new(&key, random.clone()).ok_or_else(wrong_key)?;
    // Each start encrypts the data key with the current key, so it no longer needs an old one.
    let encrypted = vault.and_then(|vault| vault.encrypt(PURPOSE, &key, random));
    match save(&*files, dir, &encrypted.ok_or_else(wrong_key)?) {
        // A controller with a full disk must start, so that it can delete data.
        Err(error) if files.read(&path).is_ok() && error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!(%error, "the data key is not encrypted with the current key yet");
        }
        saved => saved?,
    }
    Ok(Arc::new(EncryptionLayer::new(storage, cipher)))
}

/// Replaces the key file atomically and durably.
fn save(files: &dyn Files, dir: &Path, encrypted: &str) -> io::Result<()> {
    let path = dir.join(KEY_FILE);
    let temporary = path.with_extension("tmp");
    files.write_synced(&temporary, &[encrypted.as_bytes()])?;
    files.rename(&temporary, &path)?;
    files.sync_dir(dir)
}
