//! Temporary credentials: an access key id, a secret, and a token that any gateway of the cluster
//! can read. None of them is stored, so a single session cannot be revoked before it expires. The
//! policies of its role, and the root key that it comes from, are checked at each request.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::vault::Vault;
use crate::random::SharedRandom;

/// The number of letters and digits in an access key id after its prefix.
const KEY_ID_CHARS: usize = 16;
/// The number of random bytes in a secret access key. They encode to 40 characters, the length of
/// AWS's secret keys.
const SECRET_BYTES: usize = 30;

/// The content of a session token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("Session {{ account: {account:?}, owner: {owner:?}, expires_ms: {expires_ms:?}, .. }}")]
pub struct Session {
    /// The account's id.
    pub account: String,
    /// The identity in the account that the session belongs to.
    pub owner: SessionOwner,
    /// The start of the session, in milliseconds since 1970.
    pub issued_ms: u64,
    /// The end of the session, in milliseconds since 1970.
    pub expires_ms: u64,
    /// The id of the root key that created this session, directly or through other sessions. The
    /// session ends when that key is replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root_key_id: Option<String>,
    secret: String,
}

/// The identity that a session belongs to. Users and roles are recorded with their unique id, so
/// that the session is not valid for a new user or role with the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionOwner {
    /// The account's root user, in a session from `GetSessionToken`.
    Root,
    /// An IAM user, in a session from `GetSessionToken`.
    User {
        /// The user's name.
        name: String,
        /// The user's unique id.
        id: String,
    },
    /// The holder of an access key who has signed in to the console.
    Console {
        /// The name and the unique id of the user, or `None` for the account's root user.
        user: Option<(String, String)>,
    },
    /// An assumed IAM role.
    Role {
        /// The role's name.
        name: String,
        /// The role's unique id.
        id: String,
        /// The session's name, from the parameter `RoleSessionName`.
        session: String,
        /// The policy document that the session was created with.
        policy: Option<String>,
        /// The ARNs of the policies that the session was created with.
        arns: Vec<String>,
        /// The session's tags and source identity, as JSON that only gateways interpret. Null if
        /// there are none.
        #[serde(default, skip_serializing_if = "Value::is_null")]
        attributes: Value,
    },
    /// A federated user.
    Federated {
        /// The federated user's name.
        name: String,
        /// The name and the unique id of the user who created the session, or `None` if the
        /// account's root user created it.
        user: Option<(String, String)>,
        /// The policy document that the session was created with.
        policy: Option<String>,
        /// The ARNs of the policies that the session was created with.
        arns: Vec<String>,
        /// The session's tags, as JSON that only gateways interpret.
        attributes: Value,
    },
}

/// Temporary credentials for a client. Never print them.
#[derive(derive_more::Debug)]
#[debug(
    "TemporaryCredentials {{ access_key_id: {access_key_id:?}, expires_ms: {expires_ms:?}, .. }}"
)]
pub struct TemporaryCredentials {
    /// The access key id: `ASIA...`
    pub access_key_id: String,
    /// The secret that signs requests.
    pub secret: String,
    /// The session token.
    pub token: String,
    /// The end of the session, in milliseconds since 1970.
    pub expires_ms: u64,
}

/// Generates an access key id. The prefix is `AKIA` for users and `ASIA` for sessions.
pub fn new_key_id(prefix: &str, random: &SharedRandom) -> String {
    const BASE32: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
    let drawn = random.bytes(KEY_ID_CHARS);
    let letters = drawn
        .iter()
        .map(|byte| char::from(BASE32[usize::from(byte % 32)]));
    format!("{prefix}{}", letters.collect::<String>())
}

/// Generates a random secret access key.
pub fn new_secret(random: &SharedRandom) -> String {
    STANDARD_NO_PAD.encode(random.bytes(SECRET_BYTES))
}

fn purpose(access_key_id: &str) -> String {
    format!("session\n{access_key_id}")
}

impl Session {
    /// Issues the credentials of a session with a start and an end time. Returns `None` if the
    /// token cannot be encrypted.
    pub fn issue(
        account: String,
        owner: SessionOwner,
        root_key_id: Option<String>,
        issued_ms: u64,
        expires_ms: u64,
        vault: &Vault,
        random: &SharedRandom,
    ) -> Option<TemporaryCredentials> {
        let session = Self {
            account,
            owner,
            issued_ms,
            expires_ms,
            root_key_id,
            secret: new_secret(random),
        };
        let access_key_id = new_key_id("ASIA", random);
        // Harmless: a session has only strings and numbers, and callers fail on `None`.
        let plain = serde_json::to_vec(&session).ok()?;
        let token = vault.encrypt(&purpose(&access_key_id), &plain, random)?;
        Some(TemporaryCredentials {
            access_key_id,
            secret: session.secret,
            token,
            expires_ms,
        })
    }

    /// Decrypts a session token and returns its session, even if the session has expired.
    pub fn open(access_key_id: &str, token: &str, vault: &Vault) -> Option<Self> {
        let plain = vault.open(&purpose(access_key_id), token)?;
        // Harmless: the caller rejects the token, and the parser's text may quote its secret.
        serde_json::from_slice(&plain).ok()
    }

    /// Returns the secret that signs requests.
    pub fn secret(&self) -> &str {
        &self.secret
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SystemRandom;

    #[test]
    fn a_token_opens_only_with_the_key_and_its_access_key_id() {
        let (random, vault) = (SystemRandom::shared(), Vault::new(["k"], "c"));
        let owner = SessionOwner::User {
            name: "u".into(),
            id: "AIDA".into(),
        };
        let issue =
            || Session::issue("1".into(), owner.clone(), None, 8, 9, &vault, &random).unwrap();
        let (one, other) = (issue(), issue());
        let read = Session::open(&one.access_key_id, &one.token, &vault).unwrap();
        assert_eq!(
            (&read.owner, read.issued_ms, read.expires_ms),
            (&owner, 8, 9)
        );
        assert_eq!(read.secret(), one.secret);
        assert!(!format!("{read:?}").contains(&one.secret));
        assert_eq!(
            Session::open(&other.access_key_id, &one.token, &vault),
            None
        );
        let foreign = Vault::new(["l"], "c");
        assert_eq!(
            Session::open(&one.access_key_id, &one.token, &foreign),
            None
        );
        assert_eq!((one.access_key_id.len(), one.secret.len()), (20, 40));
    }
}
