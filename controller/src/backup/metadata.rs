//! The encrypted form of `metadata.json`. A cluster without a key writes the plain snapshot instead.

use hearth_node::credentials::Vault;
use hearth_node::random::SharedRandom;
use serde::{Deserialize, Serialize};

use crate::machine::ReplicatedState;
use crate::raft::{Machine as _, RestoreError};

/// Size of the chunks in which the snapshot is encrypted, bytes. Encrypting chunk by chunk keeps
/// temporary copies small.
const CHUNK_BYTES: usize = 1 << 20;
/// The first bytes of the encrypted form.
const PREFIX: &[u8] = br#"{"encrypted":"#;

#[derive(Serialize, Deserialize)]
struct EncryptedMetadata<Text> {
    /// The chunks of the snapshot.
    encrypted: Vec<Text>,
    /// A random id that binds the chunks to this backup.
    id: String,
}

/// Returns the encryption context of a chunk. It contains the backup's id and the chunk's number
/// and count, so that chunks cannot be reordered, dropped or taken from another backup.
fn purpose(id: &str, number: usize, count: usize) -> String {
    format!("backup\n{id}\n{number}\n{count}")
}

/// Encrypts a snapshot with the current master key.
pub(crate) fn encrypt(snapshot: &[u8], vault: &Vault, random: &SharedRandom) -> Vec<u8> {
    let (id, chunks) = (random.uuid(), snapshot.chunks(CHUNK_BYTES));
    let count = chunks.len();
    let seal = |(number, chunk)| {
        let sealed = vault.encrypt(&purpose(&id, number, count), chunk, random);
        sealed.expect("the vault has a key, and a chunk is small")
    };
    let encrypted = chunks.enumerate().map(seal).collect();
    let metadata = EncryptedMetadata::<String> { encrypted, id };
    serde_json::to_vec(&metadata).expect("texts have no failing serializers")
}

/// Returns the snapshot in `metadata`, or `None` if the vault does not have its key.
pub(super) fn decrypt(metadata: Vec<u8>, vault: Option<&Vault>) -> Option<Vec<u8>> {
    if !metadata.starts_with(PREFIX) {
        return Some(metadata);
    }
    // Harmless: after `None`, the caller rejects the backup.
    let EncryptedMetadata::<&str> { encrypted, id } = serde_json::from_slice(&metadata).ok()?;
    let mut snapshot = Vec::new();
    for (number, chunk) in encrypted.iter().enumerate() {
        snapshot.append(&mut vault?.open(&purpose(&id, number, encrypted.len()), chunk)?);
    }
    Some(snapshot)
}

/// Validates as much of the metadata as is possible without a key.
pub(super) fn validate(metadata: &[u8]) -> Result<(), RestoreError> {
    if metadata.starts_with(PREFIX) {
        let parsed = serde_json::from_slice::<EncryptedMetadata<&str>>(metadata);
        return parsed
            .map(drop)
            .map_err(|error| RestoreError(error.to_string()));
    }
    ReplicatedState::default().restore(metadata)
}

#[cfg(test)]
mod tests {
    use hearth_node::random::SystemRandom;

    use super::*;

    #[test]
    fn only_whole_metadata_is_decrypted_and_only_with_its_key() {
        let snapshot = vec![b'x'; CHUNK_BYTES + 1];
        let vault = Vault::new(["a"], "");
        let metadata = encrypt(&snapshot, &vault, &SystemRandom::shared());
        validate(&metadata).unwrap();
        let rotated = Vault::new(["b", "a"], "");
        assert!(decrypt(metadata.clone(), Some(&rotated)) == Some(snapshot));
        assert!(decrypt(metadata.clone(), Some(&Vault::new(["b"], ""))).is_none());
        assert!(decrypt(metadata.clone(), None).is_none());
        let mut short: EncryptedMetadata<String> = serde_json::from_slice(&metadata).unwrap();
        short.encrypted.pop();
        assert!(decrypt(serde_json::to_vec(&short).unwrap(), Some(&vault)).is_none());
    }
}
