//! Signing keys. They are derived from a secret, a date, a region and a service. They are cached,
//! because a derivation takes four HMACs and a client uses one key all day.

use std::sync::Arc;

use hearth_bounded::cache::Cache;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use super::{SecretKey, TERMINATOR};

/// The scope of a signing key: `<date>/<region>/<service>`.
#[derive(Debug, Clone, Copy, derive_more::Display)]
#[display("{date}/{region}/{service}/{TERMINATOR}")]
pub(super) struct KeyScope<'a> {
    /// The date: `YYYYMMDD`.
    pub(super) date: &'a str,
    pub(super) region: &'a str,
    pub(super) service: &'a str,
}

/// A SigV4 signing key, stored as an initialized HMAC-SHA256 state, which saves a third of the work
/// for each signature. Its Debug output does not show the key.
#[derive(Clone, derive_more::Debug)]
#[debug("SigningKey(***)")]
pub(super) struct SigningKey(Hmac<Sha256>);

impl SigningKey {
    fn new(key: &[u8]) -> Self {
        Self(Hmac::new_from_slice(key).expect("HMAC takes keys of any length"))
    }

    pub(super) fn derive(secret: &SecretKey, scope: KeyScope<'_>) -> Self {
        let start = Self::new(format!("AWS4{}", secret.expose()).as_bytes());
        let steps = [scope.date, scope.region, scope.service, TERMINATOR];
        steps
            .iter()
            .fold(start, |key, text| Self::new(&key.sign(text)))
    }

    pub(super) fn sign(&self, text: &str) -> [u8; 32] {
        let mac = self.0.clone().chain_update(text);
        mac.finalize().into_bytes().into()
    }
}

/// The number of cached signing keys. There is one for each access key and day, of about 400 bytes.
const KEYS_MAX: usize = 8_192;

/// A cache of derived signing keys.
#[derive(Debug, Default)]
pub(super) struct KeyCache(Cache<String, Arc<Entry>, KEYS_MAX>);

#[derive(Debug)]
struct Entry {
    /// The secret that the key was derived from. Lookups compare it, so that the cached key is not
    /// used after the secret has been rotated.
    secret: SecretKey,
    key: SigningKey,
}

impl KeyCache {
    pub(super) fn key(
        &self,
        access_key_id: &str,
        secret: &SecretKey,
        scope: KeyScope<'_>,
    ) -> SigningKey {
        let name = [access_key_id, scope.date, scope.region, scope.service].join("/");
        if let Some(entry) = self.0.get(&name).filter(|entry| entry.secret == *secret) {
            return entry.key.clone();
        }
        let key = SigningKey::derive(secret, scope);
        let entry = Entry {
            secret: secret.clone(),
            key: key.clone(),
        };
        self.0.insert(name, Arc::new(entry));
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCOPE: KeyScope<'_> = KeyScope {
        date: "20150830",
        region: "us-east-1",
        service: "iam",
    };

    /// The expected key is the one in AWS's documentation, which derives it step by step.
    #[test]
    fn derived_key_is_that_of_aws_documentation() {
        let secret = SecretKey::new("wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY");
        let key = "c4afb1cc5771d871763a393e44b703571b55cc28424d1a5e86da6ed3c154a4b9";
        let expected = SigningKey::new(&hex::decode(key).unwrap()).sign("text");
        assert_eq!(SigningKey::derive(&secret, SCOPE).sign("text"), expected);
    }

    #[test]
    fn cache_stays_bounded_and_a_rotated_secret_gets_a_new_key() {
        let cache = KeyCache::default();
        let secret = SecretKey::new("one");
        for i in 0..=KEYS_MAX {
            cache.key(&format!("AKID{i}"), &secret, SCOPE);
        }
        assert!(cache.0.len() <= KEYS_MAX);
        let first = cache.key("AKID", &secret, SCOPE).sign("");
        assert_eq!(first, cache.key("AKID", &secret, SCOPE).sign(""));
        let rotated = SecretKey::new("two");
        let second = cache.key("AKID", &rotated, SCOPE).sign("");
        assert_eq!(second, SigningKey::derive(&rotated, SCOPE).sign(""));
        assert_ne!(first, second);
    }
}
