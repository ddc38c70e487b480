//! The cluster key, from which the keys that the nodes of a cluster share are derived. It is random,
//! and the master key encrypts it (docs/internals/adr/0070).

use serde::{Deserialize, Serialize};

use super::vault::{Vault, derived};
use crate::config::Secret;
use crate::random::SharedRandom;

const GENERATED_BYTES: usize = 32;

/// The use of a derived key. A key for one purpose reveals none for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPurpose {
    /// The variables of functions and the secrets of documents.
    Secrets,
    /// The secrets of access keys.
    AccessKeys,
    /// The objects of the embedded storage.
    Objects,
    /// Session tokens and the identity tokens of functions.
    Sessions,
    /// Signed links to code.
    Links,
    /// The CA of the gateways' certificates for clients.
    ClientCa,
}

/// A cluster key and its former keys, which only decrypt stored data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterKey {
    current: Secret,
    former: Vec<Secret>,
}

impl KeyPurpose {
    fn derive(self, key: &Secret) -> Secret {
        let label = match self {
            Self::Secrets => "secrets",
            Self::AccessKeys => "access keys",
            Self::Objects => "objects",
            Self::Sessions => "sessions",
            Self::Links => "links",
            Self::ClientCa => "client CA",
        };
        Secret(hex::encode(derived(&key.0, "", label)))
    }
}

/// Generates a random key, as hexadecimal text.
pub(super) fn random_key(random: &SharedRandom) -> Secret {
    Secret(hex::encode(random.bytes(GENERATED_BYTES)))
}

impl ClusterKey {
    /// Generates a random key.
    pub fn generate(random: &SharedRandom) -> Self {
        Self {
            current: random_key(random),
            former: Vec::new(),
        }
    }

    /// Returns a new random key that has this one among its former keys.
    #[must_use]
    pub fn replaced(&self, random: &SharedRandom) -> Self {
        Self {
            current: random_key(random),
            former: self.keys().cloned().collect(),
        }
    }

    fn keys(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.current).chain(&self.former)
    }

    /// Returns the key for signatures and tokens. Those of former keys are not accepted.
    pub fn signing_key(&self, purpose: KeyPurpose) -> Secret {
        purpose.derive(&self.current)
    }

    /// Returns the keys for stored data. The first encrypts, and all decrypt.
    pub fn storage_keys(&self, purpose: KeyPurpose) -> Vec<Secret> {
        self.keys().map(|key| purpose.derive(key)).collect()
    }

    /// Returns a vault for stored data. It does not depend on the cluster's id, because a restored
    /// cluster has another.
    pub fn vault(&self, purpose: KeyPurpose) -> Vault {
        let keys = self.storage_keys(purpose);
        Vault::new(keys.iter().map(|key| key.0.as_str()), "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SystemRandom;

    #[test]
    fn a_former_key_only_decrypts_and_purposes_are_separate() {
        let random = SystemRandom::shared();
        let old = ClusterKey::generate(&random);
        let new = old.replaced(&random);
        let vault = |key: &ClusterKey| key.vault(KeyPurpose::Objects);
        let before = vault(&old).encrypt("p", b"x", &random).unwrap();
        let after = vault(&new).encrypt("p", b"x", &random).unwrap();
        assert!(vault(&new).open("p", &before).is_some());
        assert_eq!(vault(&old).open("p", &after), None);
        assert_eq!(old.vault(KeyPurpose::AccessKeys).open("p", &before), None);
        let sessions = KeyPurpose::Sessions;
        assert_ne!(old.signing_key(sessions), new.signing_key(sessions));
        assert!(!format!("{new:?}").contains(&old.current.0));
    }
}
