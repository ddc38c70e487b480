//! The ciphertext format of symmetric keys: AES-256-GCM with a separate AES key for each message,
//! so that a KMS key can encrypt an unlimited number of messages.
//!
//! A ciphertext blob names its KMS key and its key material. Both names are authenticated, along
//! with the encryption context.

use std::collections::BTreeMap;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hmac;
use hearth_core::ids::AccountId;
use hearth_kit::Context;

/// The format version, which is the first byte of each ciphertext blob.
const FORMAT: u8 = 1;
const ACCOUNT_LEN: usize = 12;
/// The length of a key id. A UUID and a multi-Region id (`mrk-` and 32 digits) are equally long.
const KEY_ID_LEN: usize = 36;
const MATERIAL_ID_LEN: usize = 32;
const SALT_LEN: usize = 16;

/// Derives the AES key of one message from the key material and a salt.
fn message_key(secret: &[u8], salt: &[u8]) -> Result<LessSafeKey, Unspecified> {
    let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), salt);
    let key = UnboundKey::new(&AES_256_GCM, derived.as_ref())?;
    Ok(LessSafeKey::new(key))
}

/// Encrypts a plaintext. The result starts with the salt and the nonce.
pub(crate) fn encrypt(
    cx: &Context,
    secret: &[u8],
    aad: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, Unspecified> {
    let (mut salt, mut nonce) = ([0; SALT_LEN], [0; NONCE_LEN]);
    cx.platform.fill_random(&mut salt);
    cx.platform.fill_random(&mut nonce);
    let mut text = plaintext.to_vec();
    let key = message_key(secret, &salt)?;
    let unique = Nonce::assume_unique_for_key(nonce);
    key.seal_in_place_append_tag(unique, Aad::from(aad), &mut text)?;
    Ok([&salt[..], &nonce, &text].concat())
}

/// Decrypts the result of [`encrypt`].
pub(crate) fn open(secret: &[u8], aad: &[u8], encrypted: &[u8]) -> Result<Vec<u8>, Unspecified> {
    let (salt, rest) = encrypted.split_at_checked(SALT_LEN).ok_or(Unspecified)?;
    let (nonce, text) = rest.split_at_checked(NONCE_LEN).ok_or(Unspecified)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce)?;
    let mut text = text.to_vec();
    let opened = message_key(secret, salt)?.open_in_place(nonce, Aad::from(aad), &mut text)?;
    let length = opened.len();
    text.truncate(length);
    Ok(text)
}

/// The encryption context of a message.
pub(crate) type EncryptionContext = BTreeMap<String, String>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlobHeader {
    /// The owner of the key.
    pub(crate) account: AccountId,
    pub(crate) key_id: String,
    /// The id of the key material, in hexadecimal digits.
    pub(crate) material_id: String,
}

impl BlobHeader {
    /// Parses a blob. Returns its header and the ciphertext.
    pub(crate) fn read(blob: &[u8]) -> Option<(Self, &[u8])> {
        let rest = blob.strip_prefix(&[FORMAT])?;
        let (account, rest) = rest.split_at_checked(ACCOUNT_LEN)?;
        let (key_id, rest) = rest.split_at_checked(KEY_ID_LEN)?;
        let (material_id, encrypted) = rest.split_at_checked(MATERIAL_ID_LEN)?;
        let head = Self {
            account: str::from_utf8(account).ok()?.parse().ok()?,
            key_id: str::from_utf8(key_id).ok()?.to_owned(),
            material_id: hex::encode(material_id),
        };
        Some((head, encrypted))
    }

    fn bytes(&self) -> Result<Vec<u8>, Unspecified> {
        let material = hex::decode(&self.material_id).map_err(|_| Unspecified)?;
        let (account, key_id) = (self.account.as_str().as_bytes(), self.key_id.as_bytes());
        Ok([&[FORMAT][..], account, key_id, &material].concat())
    }

    /// Returns the additional authenticated data of a message.
    fn associated_data(&self, pairs: &EncryptionContext) -> Result<Vec<u8>, Unspecified> {
        let mut aad = self.bytes()?;
        serde_json::to_writer(&mut aad, pairs).map_err(|_| Unspecified)?;
        Ok(aad)
    }

    /// Encrypts a message to a blob.
    pub(crate) fn encrypt(
        &self,
        cx: &Context,
        secret: &[u8],
        pairs: &EncryptionContext,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, Unspecified> {
        let encrypted = encrypt(cx, secret, &self.associated_data(pairs)?, plaintext)?;
        Ok([self.bytes()?, encrypted].concat())
    }

    /// Decrypts the ciphertext of a blob.
    pub(crate) fn decrypt(
        &self,
        secret: &[u8],
        pairs: &EncryptionContext,
        encrypted: &[u8],
    ) -> Result<Vec<u8>, Unspecified> {
        open(secret, &self.associated_data(pairs)?, encrypted)
    }
}

#[cfg(test)]
mod tests {
    use hearth_kit::InMemoryPlatform;

    use super::*;

    /// Every byte of a blob is authenticated, and so is the context.
    #[test]
    fn a_blob_is_read_only_as_it_was_created() {
        let cx = InMemoryPlatform::new(0).context(&"123456789012".parse().unwrap());
        let head = BlobHeader {
            account: cx.account().clone(),
            key_id: "1234abcd-12ab-34cd-56ef-1234567890ab".to_owned(),
            material_id: "ab".repeat(MATERIAL_ID_LEN),
        };
        let pairs = EncryptionContext::from([("a".to_owned(), "b".to_owned())]);
        let secret = [7; 32];
        let blob = head.encrypt(&cx, &secret, &pairs, b"text").unwrap();
        let read = |blob: &[u8], pairs: &EncryptionContext| {
            let (head, encrypted) = BlobHeader::read(blob)?;
            head.decrypt(&secret, pairs, encrypted).ok()
        };
        assert_eq!(BlobHeader::read(&blob).unwrap().0, head);
        assert_eq!(read(&blob, &pairs).unwrap(), b"text");
        assert_eq!(read(&blob, &EncryptionContext::new()), None);
        for index in 0..blob.len() {
            let mut other = blob.clone();
            other[index] ^= 1;
            assert_eq!(read(&other, &pairs), None, "{index}");
            assert_eq!(read(&blob[..index], &pairs), None, "{index}");
        }
        let again = head.encrypt(&cx, &secret, &pairs, b"text").unwrap();
        assert_ne!(blob, again);
    }
}
