//! Encryption at rest (docs/internals/adr/0042). All Raft groups write their logs and snapshots
//! through one [`Storage`], and [`wrap`] encrypts everything that passes through it.
//!
//! Each controller has a random data key in the file `data.key`, encrypted with the master key.
//! After a rotation of the master key, only that file is written again.

mod cipher;
mod storage;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hearth_node::credentials::{MasterKey, Vault};
use hearth_node::random::SharedRandom;

use self::cipher::{Cipher, DATA_KEY_BYTES};
use self::storage::EncryptionLayer;
use crate::options::Options;
use crate::raft::storage::{Files, Storage};

const KEY_FILE: &str = "data.key";
const PURPOSE: &str = "data key";
/// The advice in errors about a missing key.
pub(crate) const KEY_ADVICE: &str = "Provide the master key that encrypted it: as master.key in the data directory of \
    `hearth up`, or as HEARTH_MASTER_KEY";

/// The reasons why a controller's keys are not available.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The configured key does not decrypt a key file.
    #[error("{} is encrypted with another key. {KEY_ADVICE}", .0.display())]
    WrongKey(PathBuf),
    /// This controller's master key does not decrypt the replicated key ring.
    #[error(
        "this controller's master key differs from the cluster's: set HEARTH_MASTER_KEY to the cluster's key"
    )]
    OtherMasterKey,
    /// The replicated key ring cannot be parsed.
    #[error(transparent)]
    UnreadableRing(#[from] hearth_core::store::UnreadableDocument),
    /// A key file cannot be read or written.
    #[error("cannot read or write a key file in the data directory")]
    Io(#[from] io::Error),
}

/// Returns a vault with the configured master key, if there is one.
pub(crate) fn vault(options: &Options) -> Option<Vault> {
    options.master_key.as_ref().map(MasterKey::vault)
}

/// Wraps `storage` so that it encrypts with the data key in `dir`, and creates that key on first
/// use. Returns `storage` unchanged if there is neither a vault nor a data key from an earlier
/// start. Blocks.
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
    // Re-encrypt the data key with the current master key on every call, so that former master
    // keys are no longer needed to read it.
    let encrypted = vault.and_then(|vault| vault.encrypt(PURPOSE, &key, random));
    match save(&*files, dir, &encrypted.ok_or_else(wrong_key)?) {
        // If the disk is full, keep the existing key file and continue, because the controller must
        // be able to start in order to delete data.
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

#[cfg(test)]
mod tests {
    use std::fs;

    use hearth_node::random::SystemRandom;

    use super::*;
    use crate::raft::storage::{LogEngine, MachineStorage};

    fn open(dir: &Path, keys: &[&str]) -> Result<Arc<dyn Storage>, KeyError> {
        let vault = (!keys.is_empty()).then(|| Vault::new(keys.iter().copied(), ""));
        wrap(
            Arc::new(MachineStorage),
            dir,
            vault.as_ref(),
            &SystemRandom::shared(),
        )
    }

    fn values(log: &dyn LogEngine) -> io::Result<Vec<Vec<u8>>> {
        log.range([0; 10]..[9; 10])
            .map(|item| Ok(item?.1))
            .collect()
    }

    fn has_secret(bytes: &[u8]) -> bool {
        bytes.windows(4).any(|window| window == b"hush")
    }

    #[test]
    fn a_log_has_old_plain_values_beside_encrypted_ones_that_are_bound_to_their_keys() {
        let dir = tempfile::tempdir().unwrap();
        let plain = MachineStorage.open_log(dir.path()).unwrap();
        plain.write(vec![([1; 10], Some(b"old".to_vec()))]).unwrap();
        let cipher = Cipher::new(&[7; DATA_KEY_BYTES], SystemRandom::shared()).unwrap();
        let storage = EncryptionLayer::new(Arc::new(MachineStorage), cipher);
        let log = storage.wrap::<dyn LogEngine>(Arc::clone(&plain));
        log.write(vec![([2; 10], Some(b"hush".to_vec()))]).unwrap();
        assert_eq!(values(&*log).unwrap(), [&b"old"[..], b"hush"]);
        let stored = values(&*plain).unwrap().remove(1);
        assert!(!has_secret(&stored));
        plain.write(vec![([3; 10], Some(stored))]).unwrap();
        assert_eq!(
            values(&*log).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }

    #[test]
    fn files_survive_the_first_key_and_a_rotation_and_need_a_key() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
        let files = |keys: &[&str]| open(dir.path(), keys).map(|storage| storage.files());
        files(&[]).unwrap().write_synced(&old, &[b"plain"]).unwrap();
        files(&["a"])
            .unwrap()
            .write_synced(&new, &[b"hu", b"sh"])
            .unwrap();
        assert!(!has_secret(&fs::read(&new).unwrap()));
        for keys in [&["a"][..], &["b", "a"], &["b"]] {
            let files = files(keys).unwrap();
            assert_eq!(files.read(&old).unwrap(), b"plain");
            assert_eq!(files.read(&new).unwrap(), b"hush");
        }
        for keys in [&[][..], &["a"]] {
            assert!(matches!(files(keys), Err(KeyError::WrongKey(_))));
        }
        assert_eq!(files(&["b"]).unwrap().read(&new).unwrap(), b"hush");
    }

    #[test]
    fn a_changed_or_truncated_value_is_never_decrypted() {
        let cipher = Cipher::new(&[7; DATA_KEY_BYTES], SystemRandom::shared()).unwrap();
        let good = cipher.encrypt(b"c", &[b"hush"]).unwrap();
        assert_ne!(good, cipher.encrypt(b"c", &[b"hush"]).unwrap());
        for at in 0..good.len() {
            let mut changed = good.clone();
            changed[at] ^= 1;
            for bad in [changed, good[..at].to_vec()] {
                // A value with a damaged marker is returned unchanged as plaintext. The checksum of
                // the log or snapshot format then detects the damage.
                let read = cipher.decrypt(b"c", bad.clone());
                assert!(read.is_err() || (at < 16 && read.unwrap() == bad), "{at}");
            }
        }
    }
}
