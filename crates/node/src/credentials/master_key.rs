//! The master key, from which the keys that the nodes of a cluster share are derived
//! (docs/internals/adr/0070).

use std::str::FromStr;

use super::vault::{Vault, derived};
use crate::config::Secret;
use crate::random::SharedRandom;

/// The fewest characters of a key. A key is not stretched, so it must not be a password.
const CHARS_MIN: usize = 32;
const GENERATED_BYTES: usize = 32;

/// The use of a derived key. A key for one purpose reveals none for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPurpose {
    /// The controllers' logs, snapshots and backups, and the variables and secrets in them.
    Controllers,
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

/// A cluster's master key and its former keys. As text, they are separated by commas, and the
/// current one is first. Former keys only decrypt stored data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterKey {
    current: Secret,
    former: Vec<Secret>,
}

/// The error for a key that is too short.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a master key has at least {CHARS_MIN} random characters, as from `openssl rand -hex 32`")]
pub struct MasterKeyError;

impl FromStr for MasterKey {
    type Err = MasterKeyError;

    fn from_str(text: &str) -> Result<Self, MasterKeyError> {
        let mut keys = text.split(',').map(str::trim).map(|key| {
            let is_long = key.len() >= CHARS_MIN;
            is_long
                .then(|| Secret(key.to_owned()))
                .ok_or(MasterKeyError)
        });
        let current = keys.next().ok_or(MasterKeyError)??;
        let former = keys.collect::<Result<_, _>>()?;
        Ok(Self { current, former })
    }
}

impl KeyPurpose {
    fn derive(self, master: &Secret) -> Secret {
        let label = match self {
            Self::Controllers => "controllers",
            Self::AccessKeys => "access keys",
            Self::Objects => "objects",
            Self::Sessions => "sessions",
            Self::Links => "links",
            Self::ClientCa => "client CA",
        };
        Secret(hex::encode(derived(&master.0, "", label)))
    }
}

impl MasterKey {
    /// Generates a random key.
    pub fn generate(random: &SharedRandom) -> Self {
        Self {
            current: Secret(hex::encode(random.bytes(GENERATED_BYTES))),
            former: Vec::new(),
        }
    }

    fn keys(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.current).chain(&self.former)
    }

    /// Returns the text from which this key is parsed.
    pub fn text(&self) -> Secret {
        let keys: Vec<&str> = self.keys().map(|key| key.0.as_str()).collect();
        Secret(keys.join(","))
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
    fn short_keys_are_rejected_and_no_key_is_shown() {
        let long = "k".repeat(CHARS_MIN);
        for wrong in [String::new(), "hush".to_owned(), format!("{long},")] {
            assert_eq!(wrong.parse::<MasterKey>(), Err(MasterKeyError));
        }
        let key: MasterKey = format!("{long}, {long}x\n").parse().unwrap();
        assert_eq!(key.text().0, format!("{long},{long}x"));
        assert!(!format!("{key:?}").contains(&long));
    }

    #[test]
    fn a_former_key_only_decrypts_and_purposes_are_separate() {
        let random = SystemRandom::shared();
        let (old, new) = (MasterKey::generate(&random), MasterKey::generate(&random));
        let both = format!("{},{}", new.text().0, old.text().0);
        let both: MasterKey = both.parse().unwrap();
        let vault = |key: &MasterKey| key.vault(KeyPurpose::Objects);
        let before = vault(&old).encrypt("p", b"x", &random).unwrap();
        let after = vault(&both).encrypt("p", b"x", &random).unwrap();
        assert!(vault(&both).open("p", &before).is_some());
        assert!(vault(&new).open("p", &after).is_some());
        assert_eq!(vault(&old).open("p", &after), None);
        assert_eq!(old.vault(KeyPurpose::AccessKeys).open("p", &before), None);
        let sessions = KeyPurpose::Sessions;
        assert_eq!(both.signing_key(sessions), new.signing_key(sessions));
    }
}
