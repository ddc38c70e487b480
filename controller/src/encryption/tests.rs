//! Tests of the data key and the encrypted storage on real files.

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
            // Without its marker a value counts as plain, and fails the checksum of its format.
            let read = cipher.decrypt(b"c", bad.clone());
            assert!(read.is_err() || (at < 16 && read.unwrap() == bad), "{at}");
        }
    }
}
