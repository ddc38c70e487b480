//! Authenticated encryption (AES-256-GCM) with keys that several nodes share. Each ciphertext is
//! bound to a purpose string, and may be stored on any disk.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::random::SharedRandom;

/// The bytes of a key's id. Each ciphertext starts with the id of its key.
const KEY_ID_BYTES: usize = 8;

struct VaultKey {
    id: [u8; KEY_ID_BYTES],
    key: LessSafeKey,
}

/// A list of encryption keys. The first key is used to encrypt, and any of them can decrypt.
#[derive(derive_more::Debug)]
#[debug("Vault {{ .. }}")]
pub struct Vault(Vec<VaultKey>);

pub(crate) fn derived(secret: &str, cluster_id: &str, what: &str) -> [u8; 32] {
    let mut mac =
        Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("HMAC takes keys of any length");
    mac.update(format!("hearth iam {what}\n{cluster_id}").as_bytes());
    mac.finalize().into_bytes().into()
}

impl Vault {
    /// Creates a vault from at least one secret. All nodes that encrypt and decrypt for each other
    /// have the same secrets.
    pub fn new<'s>(secrets: impl IntoIterator<Item = &'s str>, cluster_id: &str) -> Self {
        let key = |secret: &str| {
            let mut id = [0; KEY_ID_BYTES];
            id.copy_from_slice(&derived(secret, cluster_id, "id")[..KEY_ID_BYTES]);
            let key = UnboundKey::new(&AES_256_GCM, &derived(secret, cluster_id, "key"))
                .expect("the key has the length of the algorithm's");
            VaultKey {
                id,
                key: LessSafeKey::new(key),
            }
        };
        Self(secrets.into_iter().map(key).collect())
    }

    /// Encrypts a value for a purpose. `open` decrypts it only if given the same `purpose`. Returns
    /// `None` if the vault has no key.
    pub fn encrypt(&self, purpose: &str, plain: &[u8], random: &SharedRandom) -> Option<String> {
        let mut nonce = [0; NONCE_LEN];
        random.fill(&mut nonce);
        self.0.first()?.encrypt_with_nonce(purpose, plain, nonce)
    }

    /// Decrypts a value that one of the keys encrypted for this purpose.
    // Harmless: the cipher's errors have no details, and `None` rejects the value.
    pub fn open(&self, purpose: &str, encrypted: &str) -> Option<Vec<u8>> {
        let whole = URL_SAFE_NO_PAD.decode(encrypted).ok()?;
        let (id, rest) = whole.split_at_checked(KEY_ID_BYTES)?;
        let (nonce, encrypted) = rest.split_at_checked(NONCE_LEN)?;
        let VaultKey { key, .. } = self.0.iter().find(|key| key.id == id)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut opened = encrypted.to_vec();
        let plain = key
            .open_in_place(nonce, Aad::from(purpose.as_bytes()), &mut opened)
            .ok()?;
        Some(plain.to_vec())
    }
}

impl VaultKey {
    fn encrypt_with_nonce(
        &self,
        purpose: &str,
        plain: &[u8],
        nonce: [u8; NONCE_LEN],
    ) -> Option<String> {
        let mut encrypted = plain.to_vec();
        let aad = Aad::from(purpose.as_bytes());
        let once = Nonce::assume_unique_for_key(nonce);
        // Harmless: the cipher's error has no details, and callers fail on `None`.
        self.key
            .seal_in_place_append_tag(once, aad, &mut encrypted)
            .ok()?;
        let whole = [self.id.as_slice(), &nonce, &encrypted].concat();
        Some(URL_SAFE_NO_PAD.encode(whole))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SystemRandom;

    #[test]
    fn sealed_data_opens_only_with_its_key_and_purpose() {
        let random = SystemRandom::shared();
        let vault = Vault::new(["one"], "c");
        let encrypted = vault.encrypt("p", b"secret", &random).unwrap();
        assert_ne!(encrypted, vault.encrypt("p", b"secret", &random).unwrap());
        assert_eq!(vault.open("p", &encrypted).unwrap(), b"secret");
        let rotated = Vault::new(["two", "one"], "c");
        assert_eq!(rotated.open("p", &encrypted).unwrap(), b"secret");
        for (vault, purpose) in [
            (&vault, "q"),
            (&Vault::new(["two"], "c"), "p"),
            (&Vault::new(["one"], "other"), "p"),
        ] {
            assert_eq!(vault.open(purpose, &encrypted), None);
        }
        let mut changed = URL_SAFE_NO_PAD.decode(&encrypted).unwrap();
        *changed.last_mut().unwrap() ^= 1;
        assert_eq!(vault.open("p", &URL_SAFE_NO_PAD.encode(changed)), None);
        for text in ["", "a", "%%", &encrypted[..20]] {
            assert_eq!(vault.open("p", text), None, "{text}");
        }
    }
}
