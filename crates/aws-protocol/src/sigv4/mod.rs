//! AWS Signature Version 4: verifies request signatures, and signs requests. The head can be
//! checked before the body is read. Time and secrets are arguments.
//!
//! The caller knows the owner of a key and the owner's permissions. It also computes the digest of
//! the body ([`digest`]).

mod authorization;
mod canonical;
mod chunked;
mod key;
mod sign;
mod verify;

#[cfg(test)]
mod tests;

use std::fmt;

use sha2::{Digest as _, Sha256};

pub use self::authorization::claimed_service;
pub use self::chunked::ChunkDecoder;
pub use self::sign::{SignError, Signer, presign, sign};
pub use self::verify::{PendingVerification, Scope, StreamedBody, Verifier, verify};

/// The SHA-256 of a body.
pub type BodyDigest = [u8; 32];

pub(crate) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub(crate) const TERMINATOR: &str = "aws4_request";
/// The header with the digest of the body, in hexadecimal digits.
pub const CONTENT_SHA256: &str = "x-amz-content-sha256";
/// The value of that header for a body that is not signed.
pub const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// Returns the digest that `PendingVerification::finish` compares.
pub fn digest(body: &[u8]) -> BodyDigest {
    Sha256::digest(body).into()
}

/// A secret access key. Its Debug form does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey(String);

impl SecretKey {
    pub fn new(secret: impl Into<String>) -> Self {
        Self(secret.into())
    }

    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("SecretKey(***)")
    }
}

/// The signer of a request.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    pub access_key_id: String,
    /// The token of temporary credentials, as it was sent. It was already passed to the secret
    /// lookup.
    pub session_token: Option<String>,
    /// The region of the credential scope.
    pub region: String,
}

impl fmt::Debug for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Identity")
            .field("access_key_id", &self.access_key_id)
            .field("has_session_token", &self.session_token.is_some())
            .field("region", &self.region)
            .finish()
    }
}
