//! Ids in the form of a UUID.

use sha2::{Digest as _, Sha256};

/// Inserts the hyphens of a UUID into the first 32 of some hexadecimal digits.
///
/// # Panics
/// The text does not start with 32 ASCII characters.
pub fn from_hex(hex: &str) -> String {
    [0..8, 8..12, 12..16, 16..20, 20..32]
        .map(|digits| &hex[digits])
        .join("-")
}

/// Derives an id from a text. The same text always gives the same id.
pub fn from_text(text: &str) -> String {
    from_hex(&hex::encode(Sha256::digest(text)))
}
