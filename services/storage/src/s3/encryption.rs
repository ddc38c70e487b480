//! The encryption of files: AES-256-GCM in chunks, so that a part of a file can be read on its own.
//! Each file has its own key, which is derived from a secret and from the name of the file.
//!
//! The nonce of a chunk is its number, with a flag for the last chunk. So chunks cannot be
//! reordered, and a file cannot be truncated.

use std::io;
use std::ops::Range;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hmac;
use hearth_node::credentials::Vault;
use hearth_node::random::SharedRandom;

/// The plaintext size of a chunk. In the file, each chunk is followed by its authentication tag.
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
/// The purpose string that is authenticated together with an encrypted file secret.
const PURPOSE: &str = "secret of files in buckets";

/// A secret from which file keys are derived.
#[derive(Clone, derive_more::Debug)]
#[debug("FileSecret {{ .. }}")]
pub(super) struct FileSecret([u8; 32]);

fn failed(_: Unspecified) -> io::Error {
    io::Error::other("a file of an object cannot be encrypted or decrypted")
}

pub(super) fn length(bytes: u64) -> io::Result<usize> {
    usize::try_from(bytes).map_err(io::Error::other)
}

impl FileSecret {
    pub(super) fn new(random: &SharedRandom) -> Self {
        let mut secret = [0; 32];
        random.fill(&mut secret);
        Self(secret)
    }

    /// Returns the secret encrypted, as a string that only the vault's keys can decrypt.
    pub(super) fn encrypted(&self, vault: &Vault, random: &SharedRandom) -> io::Result<String> {
        let encrypted = vault.encrypt(PURPOSE, &self.0, random);
        encrypted.ok_or_else(|| failed(Unspecified))
    }

    pub(super) fn open(vault: &Vault, encrypted: &str) -> Option<Self> {
        let secret = vault.open(PURPOSE, encrypted)?;
        Some(Self(secret.try_into().ok()?))
    }

    fn key(&self, file: &str) -> Result<LessSafeKey, Unspecified> {
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), file.as_bytes());
        let key = UnboundKey::new(&AES_256_GCM, derived.as_ref())?;
        Ok(LessSafeKey::new(key))
    }
}

/// Returns the name of a new encrypted file.
pub(super) fn new_name(random: &SharedRandom) -> String {
    random.uuid()
}

/// Whether a text has the form of a name that `new_name` returns.
pub(super) fn is_name(text: &str) -> bool {
    text.len() == 36
        && text
            .bytes()
            .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
}

/// Returns the encrypted size of a file. An empty file has one chunk.
pub(super) const fn stored_size(size: u64) -> u64 {
    let chunks = size.saturating_sub(1) / CHUNK_BYTES as u64 + 1;
    size + chunks * TAG_BYTES as u64
}

fn nonce(number: u64, is_last: bool) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[0] = u8::from(is_last);
    nonce[NONCE_LEN - 8..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// Encrypts a new file.
pub(super) struct FileEncryptor {
    key: LessSafeKey,
    /// The number of the chunk that is not complete yet.
    number: u64,
    /// The output buffer: the encrypted complete chunks, followed by the plaintext of the
    /// incomplete chunk.
    bytes: Vec<u8>,
    /// The number of bytes at the start of `bytes` that are encrypted and ready to be written.
    ready: usize,
    is_finished: bool,
}

impl FileEncryptor {
    pub(super) fn new(file: &str, secret: &FileSecret) -> io::Result<Self> {
        Ok(Self {
            key: secret.key(file).map_err(failed)?,
            number: 0,
            bytes: Vec::new(),
            ready: 0,
            is_finished: false,
        })
    }

    fn encrypt_chunk(&mut self, is_last: bool) -> io::Result<()> {
        let chunk = &mut self.bytes[self.ready..];
        let nonce = nonce(self.number, is_last);
        let tag = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::empty(), chunk);
        self.bytes.extend_from_slice(tag.map_err(failed)?.as_ref());
        self.ready = self.bytes.len();
        self.number += 1;
        Ok(())
    }

    /// Adds content to the file.
    pub(super) fn add(&mut self, mut content: &[u8]) -> io::Result<()> {
        while !content.is_empty() {
            let capacity = CHUNK_BYTES - (self.bytes.len() - self.ready);
            if capacity == 0 {
                self.encrypt_chunk(false)?;
                continue;
            }
            let (now, later) = content.split_at(capacity.min(content.len()));
            self.bytes.extend_from_slice(now);
            content = later;
        }
        Ok(())
    }

    /// Completes the last chunk.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.is_finished = true;
        self.encrypt_chunk(true)
    }

    /// Takes the encrypted bytes in pieces of `size`. Only the file's last piece is shorter.
    pub(super) fn take_pieces(&mut self, size: usize) -> Vec<Vec<u8>> {
        let rest = if self.is_finished {
            0
        } else {
            self.ready % size
        };
        let taken = self.ready - rest;
        let pieces = self.bytes[..taken]
            .chunks(size)
            .map(<[u8]>::to_vec)
            .collect();
        self.bytes.drain(..taken);
        self.ready = rest;
        pieces
    }
}

/// Decrypts ranges of a file.
pub(super) struct FileDecryptor {
    key: LessSafeKey,
    /// The size of the plaintext.
    size: u64,
}

impl FileDecryptor {
    pub(super) fn new(file: &str, size: u64, secret: &FileSecret) -> io::Result<Self> {
        let key = secret.key(file).map_err(failed)?;
        Ok(Self { key, size })
    }

    /// Returns the encrypted bytes that contain the plaintext from `start` to `end`.
    pub(super) fn stored_range(&self, start: u64, end: u64) -> Range<u64> {
        let (chunk, stored) = (CHUNK_BYTES as u64, (CHUNK_BYTES + TAG_BYTES) as u64);
        start / chunk * stored..(end.div_ceil(chunk) * stored).min(stored_size(self.size))
    }

    /// Returns the plaintext from `start` to `end`, given the bytes of its stored range.
    pub(super) fn decrypt(
        &self,
        start: u64,
        end: u64,
        mut encrypted: Vec<u8>,
    ) -> io::Result<Vec<u8>> {
        let stored = self.stored_range(start, end);
        if end > self.size || encrypted.len() as u64 != stored.end - stored.start {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (wanted, chunk) = (length(end - start)?, CHUNK_BYTES as u64);
        let (first, behind) = (start / chunk, end.div_ceil(chunk));
        let all = self.size.div_ceil(chunk).max(1);
        let mut content = Vec::with_capacity(encrypted.len());
        for (number, encrypted) in
            (first..behind).zip(encrypted.chunks_mut(CHUNK_BYTES + TAG_BYTES))
        {
            let nonce = nonce(number, number + 1 == all);
            let opened = self.key.open_in_place(nonce, Aad::empty(), encrypted);
            content.extend_from_slice(opened.map_err(failed)?);
        }
        content.drain(..length(start - first * chunk)?);
        content.truncate(wanted);
        Ok(content)
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::random::SystemRandom;

    use super::*;

    fn encrypted(secret: &FileSecret, name: &str, content: &[u8]) -> Vec<u8> {
        let mut sealer = FileEncryptor::new(name, secret).unwrap();
        let mut stored = Vec::new();
        for piece in content.chunks(50_000) {
            sealer.add(piece).unwrap();
            stored.extend(sealer.take_pieces(100_000).concat());
            assert_eq!(stored.len() % 100_000, 0);
        }
        sealer.finish().unwrap();
        stored.extend(sealer.take_pieces(100_000).concat());
        stored
    }

    fn read(file: &FileDecryptor, stored: &[u8], start: usize, end: usize) -> io::Result<Vec<u8>> {
        let range = file.stored_range(start as u64, end as u64);
        let bytes = &stored[length(range.start)?..length(range.end)?.min(stored.len())];
        file.decrypt(start as u64, end as u64, bytes.to_vec())
    }

    #[test]
    fn a_part_of_an_encrypted_file_is_read_alone() {
        let random = SystemRandom::shared();
        let secret = FileSecret::new(&random);
        for size in [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let name = new_name(&random);
            let content: Vec<u8> = (0..size).map(|at| at.to_le_bytes()[0] ^ 7).collect();
            let stored = encrypted(&secret, &name, &content);
            assert_eq!(stored.len() as u64, stored_size(size as u64));
            let file = FileDecryptor::new(&name, size as u64, &secret).unwrap();
            assert!(read(&file, &stored, 0, size + 1).is_err());
            for (start, end) in [
                (0, size),
                (size / 3, size / 2),
                (size.saturating_sub(1), size),
            ] {
                let found = read(&file, &stored, start, end).unwrap();
                assert!(found == content[start..end], "{size}: {start} to {end}");
            }
        }
    }

    #[test]
    fn a_changed_file_is_not_read() {
        let random = SystemRandom::shared();
        let secret = FileSecret::new(&random);
        let (name, size) = (new_name(&random), 2 * CHUNK_BYTES);
        let stored = encrypted(&secret, &name, &vec![1; size]);
        let chunk = CHUNK_BYTES + TAG_BYTES;
        let swapped = [&stored[chunk..], &stored[..chunk]].concat();
        let mut flipped = stored.clone();
        flipped[9] ^= 1;
        for (why, stored, size) in [
            ("cut", stored[..chunk].to_vec(), size),
            ("cut with its size", stored[..chunk].to_vec(), CHUNK_BYTES),
            ("swapped", swapped, size),
            ("flipped", flipped, size),
        ] {
            let file = FileDecryptor::new(&name, size as u64, &secret).unwrap();
            assert!(read(&file, &stored, 0, size).is_err(), "{why}");
        }
        for (name, secret) in [("other", secret), (name.as_str(), FileSecret::new(&random))] {
            let file = FileDecryptor::new(name, size as u64, &secret).unwrap();
            assert!(read(&file, &stored, 0, 1).is_err());
        }
    }
}
