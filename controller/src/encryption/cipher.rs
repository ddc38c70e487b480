//! The format of encrypted values: marker (16 bytes), salt (16), AES-256-GCM ciphertext, tag (16).
//!
//! Each value is encrypted with its own key, the HMAC-SHA256 of its salt under the data key. A
//! single key with random nonces would be safe for only 2^32 values, which a busy log writes within
//! days.
//!
//! The marker distinguishes encrypted values from plaintext: a value without it was written before
//! the data key existed, and is returned unchanged. The marker is a random part of the data key, so
//! no tenant could have put it into a plaintext value.

use std::io;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use hearth_node::random::SharedRandom;

const MARKER_BYTES: usize = 16;
const SALT_BYTES: usize = 16;
const HEADER_BYTES: usize = MARKER_BYTES + SALT_BYTES;
/// The length of a data key: the marker and a secret of 32 bytes.
pub(super) const DATA_KEY_BYTES: usize = MARKER_BYTES + 32;

/// Encrypts and decrypts values with a controller's data key.
#[derive(derive_more::Debug)]
#[debug("Cipher {{ .. }}")]
pub(super) struct Cipher {
    marker: [u8; MARKER_BYTES],
    secret: hmac::Key,
    random: SharedRandom,
}

impl Cipher {
    /// Creates a cipher from a data key. Returns `None` unless the key is [`DATA_KEY_BYTES`] long.
    pub(super) fn new(data_key: &[u8], random: SharedRandom) -> Option<Self> {
        let (marker, secret) = data_key.split_first_chunk()?;
        (data_key.len() == DATA_KEY_BYTES).then(|| Self {
            marker: *marker,
            secret: hmac::Key::new(hmac::HMAC_SHA256, secret),
            random,
        })
    }

    /// Encrypts the concatenation of `parts`. Decryption needs the same `context`.
    pub(super) fn encrypt(&self, context: &[u8], parts: &[&[u8]]) -> io::Result<Vec<u8>> {
        let mut salt = [0; SALT_BYTES];
        self.random.fill(&mut salt);
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let mut value = Vec::with_capacity(HEADER_BYTES + length + AES_256_GCM.tag_len());
        value.extend_from_slice(&self.marker);
        value.extend_from_slice(&salt);
        parts.iter().for_each(|part| value.extend_from_slice(part));
        let (key, text) = (self.key(&salt)?, &mut value[HEADER_BYTES..]);
        let tag = key.seal_in_place_separate_tag(nonce(), Aad::from(context), text);
        value.extend_from_slice(tag.map_err(io::Error::other)?.as_ref());
        Ok(value)
    }

    /// Decrypts a value in place. The error for a tampered value is [`io::ErrorKind::InvalidData`].
    pub(super) fn decrypt(&self, context: &[u8], mut value: Vec<u8>) -> io::Result<Vec<u8>> {
        if !value.starts_with(&self.marker) {
            return Ok(value);
        }
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "encrypted data is damaged");
        let key = self.key(value.get(MARKER_BYTES..HEADER_BYTES).ok_or_else(damaged)?)?;
        let plain = key.open_within(nonce(), Aad::from(context), &mut value, HEADER_BYTES..);
        let length = plain.map_err(|_| damaged())?.len();
        value.truncate(length);
        Ok(value)
    }

    fn key(&self, salt: &[u8]) -> io::Result<LessSafeKey> {
        let key = UnboundKey::new(&AES_256_GCM, hmac::sign(&self.secret, salt).as_ref());
        key.map(LessSafeKey::new).map_err(io::Error::other)
    }
}

/// Returns the nonce of all values. It can be constant, because each key encrypts one value.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}
