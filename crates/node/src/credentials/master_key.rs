//! The master key, and the key ring that it encrypts (docs/internals/adr/0070). No key of another
//! node is derived from the master key, so a rotation concerns only the controllers.

use std::str::FromStr;

use hearth_core::store::DocumentType;
use serde::{Deserialize, Serialize};

use super::cluster_key::{ClusterKey, random_key};
use super::vault::Vault;
use crate::config::Secret;
use crate::random::SharedRandom;

/// The fewest characters of a key. A key is not stretched, so it must not be a password.
const CHARS_MIN: usize = 32;
/// The number of former master keys in a ring. A controller may miss this many rotations.
const FORMER_MAX: usize = 16;
/// The encryption contexts of the two parts of a ring.
const CONTENT: &str = "key ring";
const SLOT: &str = "next master key";

/// The key that the operator keeps. It encrypts the key ring, the controllers' data keys and backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterKey(Secret);

/// The error for a key that is too short, or that a file of variables cannot hold.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a master key has at least {CHARS_MIN} random letters, digits or characters of `+/=-_`, as from `openssl rand -hex 32`"
)]
pub struct MasterKeyError;

impl FromStr for MasterKey {
    type Err = MasterKeyError;

    fn from_str(text: &str) -> Result<Self, MasterKeyError> {
        let key = text.trim();
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "+/=-_".contains(c);
        if key.len() < CHARS_MIN || !key.chars().all(is_allowed) {
            return Err(MasterKeyError);
        }
        Ok(Self(Secret(key.to_owned())))
    }
}

impl MasterKey {
    /// Generates a random key.
    pub fn generate(random: &SharedRandom) -> Self {
        Self(random_key(random))
    }

    /// Returns the text from which this key is parsed.
    pub fn text(&self) -> Secret {
        self.0.clone()
    }

    /// Returns a vault with this key alone.
    pub fn vault(&self) -> Vault {
        Vault::new([self.0.0.as_str()], "")
    }

    fn encrypt(&self, purpose: &str, value: &impl Serialize, random: &SharedRandom) -> String {
        let plain = serde_json::to_vec(value).expect("keys have no failing serializers");
        let encrypted = self.vault().encrypt(purpose, &plain, random);
        encrypted.expect("the vault has a key, and the value is small")
    }
}

/// The keys of a cluster: the decrypted content of a [`KeyRing`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySet {
    /// The number of master keys that the cluster has had.
    pub generation: u64,
    /// The current master key.
    pub master: MasterKey,
    /// The master key as the operator configures it, which a key service may have encrypted. `None`
    /// before the first rotation.
    pub master_text: Option<Secret>,
    /// Former master keys, newest first. They decrypt the data key of a controller that has missed
    /// a rotation.
    former: Vec<MasterKey>,
    /// The key from which all shared keys are derived.
    pub cluster: ClusterKey,
}

impl KeySet {
    /// Generates the keys of a new cluster.
    pub fn generate(master: MasterKey, random: &SharedRandom) -> Self {
        Self {
            generation: 1,
            master,
            master_text: None,
            former: Vec::new(),
            cluster: ClusterKey::generate(random),
        }
    }

    /// Returns the current master key, and then the former ones.
    pub fn masters(&self) -> impl Iterator<Item = &MasterKey> {
        std::iter::once(&self.master).chain(&self.former)
    }

    /// Returns these keys with another master key, or `None` if the cluster has had that key.
    pub fn rotated(&self, master: MasterKey, text: Secret) -> Option<Self> {
        if self.masters().any(|known| *known == master) {
            return None;
        }
        Some(Self {
            generation: self.generation + 1,
            master,
            master_text: Some(text),
            former: self.masters().take(FORMER_MAX).cloned().collect(),
            cluster: self.cluster.clone(),
        })
    }

    /// Returns a vault that encrypts with the current master key, and decrypts with all.
    pub fn vault(&self) -> Vault {
        Vault::new(self.masters().map(|key| key.0.0.as_str()), "")
    }

    /// Encrypts the keys. The current master key decrypts the result, and so does each of `also`.
    pub fn encrypt(&self, also: &[&MasterKey], random: &SharedRandom) -> KeyRing {
        let former = also.iter().filter(|key| ***key != self.master);
        let slots = former.map(|key| key.encrypt(SLOT, &self.master, random));
        KeyRing {
            slots: slots.collect(),
            content: self.master.encrypt(CONTENT, self, random),
        }
    }
}

/// An encrypted [`KeySet`]. It is a document of the platform's account, a file of each controller,
/// and a part of each backup's manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRing {
    content: String,
    /// The current master key, encrypted with each former one that a controller may still start with.
    slots: Vec<String>,
}

impl DocumentType for KeyRing {
    const KIND: &'static str = "cluster/key-ring";
}

impl KeyRing {
    /// The name of the document.
    pub const NAME: &'static str = "current";

    /// Decrypts the ring with the current master key, or with a former one that has a slot.
    // Harmless: callers treat `None` as a wrong key, and the parser's text may quote keys.
    pub fn decrypt(&self, key: &MasterKey) -> Option<KeySet> {
        let vault = key.vault();
        let content = vault.open(CONTENT, &self.content).or_else(|| {
            let next = self.slots.iter().find_map(|slot| vault.open(SLOT, slot))?;
            let next: MasterKey = serde_json::from_slice(&next).ok()?;
            next.vault().open(CONTENT, &self.content)
        })?;
        serde_json::from_slice(&content).ok()
    }

    /// Whether a former master key decrypts the ring.
    pub fn has_slots(&self) -> bool {
        !self.slots.is_empty()
    }

    /// Returns the ring that only the current master key decrypts.
    #[must_use]
    pub fn without_slots(mut self) -> Self {
        self.slots.clear();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SystemRandom;

    #[test]
    fn short_keys_and_lists_are_rejected_and_no_key_is_shown() {
        let long = "k".repeat(CHARS_MIN);
        for wrong in [String::new(), "hush".to_owned(), format!("{long},{long}")] {
            assert_eq!(wrong.parse::<MasterKey>(), Err(MasterKeyError));
        }
        let key: MasterKey = format!(" {long}\n").parse().unwrap();
        assert_eq!(key.text().0, long);
        assert!(!format!("{key:?}").contains(&long));
    }

    #[test]
    fn a_former_key_decrypts_a_ring_only_while_it_has_a_slot() {
        let random = SystemRandom::shared();
        let [old, new] = [(); 2].map(|()| MasterKey::generate(&random));
        let first = KeySet::generate(old.clone(), &random);
        let second = first.rotated(new.clone(), new.text()).unwrap();
        assert_eq!(second.cluster, first.cluster);
        assert_eq!(first.encrypt(&[], &random).decrypt(&new), None);
        assert!(!second.encrypt(&[&new], &random).has_slots());

        let ring = second.encrypt(&[&old], &random);
        assert_eq!(ring.decrypt(&old).as_ref(), Some(&second));
        let ring = ring.without_slots();
        assert_eq!(ring.decrypt(&old), None);
        assert_eq!(ring.decrypt(&new).as_ref(), Some(&second));
    }

    #[test]
    fn a_key_is_not_used_twice_and_former_keys_are_limited() {
        let random = SystemRandom::shared();
        let first = MasterKey::generate(&random);
        let mut keys = KeySet::generate(first.clone(), &random);
        for _ in 0..=FORMER_MAX {
            assert_eq!(keys.rotated(first.clone(), first.text()), None);
            let next = MasterKey::generate(&random);
            keys = keys.rotated(next.clone(), next.text()).unwrap();
        }
        assert_eq!(keys.masters().count(), FORMER_MAX + 1);
    }
}
