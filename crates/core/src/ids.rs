//! Newtypes for identifiers, so that the compiler rejects mix-ups such as an account id in place of
//! a function name. The parser for names in requests is in `name`.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;

use crate::name::FunctionName;
use crate::tenant::TenantId;

/// Implements the conversions from and to `String` that serde's `try_from` and `into` need, for a
/// type with `FromStr` and `Display`.
macro_rules! string_conversions {
    ($name:ty) => {
        impl TryFrom<String> for $name {
            type Error = <Self as std::str::FromStr>::Err;
            fn try_from(text: String) -> std::result::Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    };
}
pub(crate) use string_conversions;

/// The error for a malformed identifier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} must be {rule}, not {value:?}")]
pub struct IdError {
    what: &'static str,
    rule: &'static str,
    value: String,
}

impl IdError {
    pub(crate) fn function_name(value: &str) -> Self {
        Self {
            what: "function name",
            rule: "1 to 64 letters, digits, '-' and '_'",
            value: value.to_owned(),
        }
    }
    pub(crate) fn weight(value: &str) -> Self {
        Self {
            what: "weight",
            rule: "a number from 0 to 1",
            value: value.to_owned(),
        }
    }
    pub(crate) fn tenant(value: &str) -> Self {
        Self {
            what: "tenant id",
            rule: "1 to 256 letters, digits, spaces and . _ : / = + - @",
            value: value.to_owned(),
        }
    }
    pub(crate) fn layer_name(value: &str) -> Self {
        Self {
            what: "layer name",
            rule: "1 to 140 letters, digits, '-' and '_'",
            value: value.to_owned(),
        }
    }
    pub(crate) fn layer_arn(value: &str) -> Self {
        Self {
            what: "layer ARN",
            rule: "arn:aws:lambda:REGION:ACCOUNT:layer:NAME, with :VERSION for a version",
            value: value.to_owned(),
        }
    }
    pub(crate) fn qualifier(value: &str) -> Self {
        Self {
            what: "qualifier",
            rule: "$LATEST, a version number or an alias",
            value: value.to_owned(),
        }
    }
}

/// A twelve-digit AWS account id. It is the first part of every resource's key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AccountId(String);

impl AccountId {
    /// The id of the platform's own account. Its first digits spell HEARTH on a telephone keypad.
    const PLATFORM: &'static str = "432784000000";

    /// Returns the account that owns the platform's own functions. No client is authenticated as
    /// this account, and its resources have no resource policies.
    pub fn platform() -> Self {
        Self(Self::PLATFORM.to_owned())
    }

    /// Whether this is [`AccountId::platform`].
    pub fn is_platform(&self) -> bool {
        self.0 == Self::PLATFORM
    }

    /// Returns the digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for AccountId {
    type Error = IdError;
    fn try_from(value: String) -> Result<Self, IdError> {
        if value.len() == 12 && value.bytes().all(|b| b.is_ascii_digit()) {
            Ok(Self(value))
        } else {
            Err(IdError {
                what: "account id",
                rule: "12 digits",
                value,
            })
        }
    }
}

impl FromStr for AccountId {
    type Err = IdError;
    fn from_str(s: &str) -> Result<Self, IdError> {
        Self::try_from(s.to_owned())
    }
}

impl From<AccountId> for String {
    fn from(id: AccountId) -> Self {
        id.0
    }
}

/// The SHA-256 of a blob. Blobs are identified by this digest alone.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Debug,
)]
#[serde(try_from = "String", into = "String")]
#[debug("{}", self)]
pub struct Digest(pub [u8; 32]);

impl FromStr for Digest {
    type Err = IdError;
    fn from_str(s: &str) -> Result<Self, IdError> {
        let bad = || IdError {
            what: "digest",
            rule: "64 lower-case hexadecimal digits",
            value: s.to_owned(),
        };
        let nibble = |b: u8| match b {
            b'0'..=b'9' => Some(b - b'0'),
            b'a'..=b'f' => Some(b - b'a' + 10),
            _ => None,
        };
        let (pairs, rest) = s.as_bytes().as_chunks::<2>();
        if pairs.len() != 32 || !rest.is_empty() {
            return Err(bad());
        }
        let mut out = [0u8; 32];
        for (byte, [high, low]) in out.iter_mut().zip(pairs) {
            *byte = nibble(*high).ok_or_else(bad)? << 4 | nibble(*low).ok_or_else(bad)?;
        }
        Ok(Self(out))
    }
}

string_conversions!(Digest);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

macro_rules! display_as_inner {
    ($($t:ty),*) => {$(
        impl fmt::Display for $t {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { fmt::Display::fmt(&self.0, f) }
        }
        impl fmt::Debug for $t {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { fmt::Display::fmt(&self.0, f) }
        }
    )*};
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);
        display_as_inner!($name);
    };
}

display_as_inner!(AccountId);
number!(
    /// The id of a cluster node. It is unique across all roles, and is never reused for another
    /// data directory.
    NodeId
);
number!(
    /// The number of one run of a worker process. A newer incarnation invalidates everything that
    /// is known about the older one.
    Incarnation
);
number!(
    /// The version of a grant of concurrency permits: the index of the Raft log entry that
    /// committed the grant.
    GrantSequence
);
number!(
    /// A reading of one node's monotonic clock, in milliseconds. Values from different nodes cannot
    /// be compared.
    MonotonicMs
);
number!(
    /// Milliseconds since the Unix epoch. In a Raft command, the node that proposes the command
    /// sets the time.
    UnixMs
);

const TIMESTAMP: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");

/// Returns milliseconds since the Unix epoch in the form of AWS's events:
/// `2026-12-22T20:15:00.000Z`.
pub fn timestamp(unix_ms: u64) -> String {
    let nanos = i128::from(unix_ms) * 1_000_000;
    let at = OffsetDateTime::from_unix_timestamp_nanos(nanos).ok();
    // Harmless: only a time after the year 9999 cannot be formatted.
    at.and_then(|at| at.format(TIMESTAMP).ok())
        .unwrap_or_default()
}

/// Returns a [`timestamp`] without its milliseconds: `2026-12-22T20:15:00Z`.
pub fn timestamp_in_seconds(unix_ms: u64) -> String {
    timestamp(unix_ms - unix_ms % 1_000).replace(".000Z", "Z")
}

impl MonotonicMs {
    /// Returns the milliseconds from `earlier` to `self`, or zero when `earlier` is later.
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
    /// Returns the time `ms` after `self`.
    pub fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

impl Digest {
    /// Returns the digest of `content`.
    pub fn of(content: &[u8]) -> Self {
        Self(Sha256::digest(content).into())
    }

    /// Returns the digest in base64, as in AWS's `CodeSha256`.
    pub fn base64(&self) -> String {
        const LETTERS: &[u8; 64] =
            b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
        let mut text = String::with_capacity(44);
        for three in self.0.chunks(3) {
            let byte = |i: usize| u32::from(three.get(i).copied().unwrap_or(0));
            let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
            for i in 0..4 {
                let letter = LETTERS[(bits >> (18 - 6 * i) & 63) as usize];
                text.push(if i > three.len() {
                    '='
                } else {
                    char::from(letter)
                });
            }
        }
        text
    }
}

/// A version of a function: the mutable one, or a published, immutable one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Version {
    /// The mutable version, `$LATEST`.
    Latest,
    /// A published version, from 1. The largest number is [`Version::LATEST_PUBLISHED`].
    Number(u64),
}

/// The number under which `$LATEST.PUBLISHED` is stored among the published versions.
pub const LATEST_PUBLISHED_NUMBER: u64 = u64::MAX;

impl Version {
    /// `$LATEST.PUBLISHED`: the published version that can be replaced.
    pub const LATEST_PUBLISHED: Self = Self::Number(LATEST_PUBLISHED_NUMBER);
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("$LATEST"),
            Self::Number(LATEST_PUBLISHED_NUMBER) => f.write_str("$LATEST.PUBLISHED"),
            Self::Number(n) => write!(f, "{n}"),
        }
    }
}

impl TryFrom<String> for Version {
    type Error = IdError;
    fn try_from(value: String) -> Result<Self, IdError> {
        match value.as_str() {
            "$LATEST" => return Ok(Self::Latest),
            "$LATEST.PUBLISHED" => return Ok(Self::LATEST_PUBLISHED),
            _ => {}
        }
        match value.parse() {
            // Reject `+1` and `01`, so that a parsed version is always displayed exactly as it was
            // written in the request.
            Ok(n @ 1..) if n != LATEST_PUBLISHED_NUMBER && !value.starts_with(['+', '0']) => {
                Ok(Self::Number(n))
            }
            _ => Err(IdError {
                what: "version",
                rule: "$LATEST or a number from 1",
                value,
            }),
        }
    }
}

impl FromStr for Version {
    type Err = IdError;
    fn from_str(s: &str) -> Result<Self, IdError> {
        Self::try_from(s.to_owned())
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

/// The key of a concurrency pool: a set of invocations that share one concurrency limit. An
/// invocation counts against exactly one pool.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PoolKey {
    /// The owner.
    pub account: AccountId,
    /// The function that has the pool; `None` for the account's unreserved pool.
    pub function: Option<FunctionName>,
    /// The published version whose provisioned concurrency this pool is. `None` for a reserved or
    /// unreserved pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisioned: Option<u64>,
}

impl PoolKey {
    /// Returns the pool that the account's functions without a reservation share.
    pub fn unreserved(account: &AccountId) -> Self {
        Self {
            account: account.clone(),
            function: None,
            provisioned: None,
        }
    }

    /// Returns the pool of a function's reserved concurrency.
    pub fn reserved(account: &AccountId, function: &FunctionName) -> Self {
        Self {
            account: account.clone(),
            function: Some(function.clone()),
            provisioned: None,
        }
    }

    /// Returns the pool of a version's provisioned concurrency.
    pub fn provisioned(account: &AccountId, function: &FunctionName, version: u64) -> Self {
        Self {
            account: account.clone(),
            function: Some(function.clone()),
            provisioned: Some(version),
        }
    }
}

impl fmt::Display for PoolKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.account)?;
        if let Some(function) = &self.function {
            write!(f, "/{function}")?;
        }
        if let Some(version) = self.provisioned {
            write!(f, ":{version}")?;
        }
        Ok(())
    }
}

/// The function version that a sandbox serves for its whole lifetime.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VersionKey {
    /// The owner.
    pub account: AccountId,
    pub function: FunctionName,
    pub version: Version,
    /// The Raft log index of the last change of code or configuration. It is part of the key so
    /// that `$LATEST` gets new sandboxes after each change.
    pub generation: u64,
    /// The tenant that the sandboxes are for, if the function isolates tenants. With `None`, the
    /// key refers to the version as a whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<TenantId>,
}

impl VersionKey {
    /// Returns this key with the tenant removed, so that it refers to the version as a whole.
    pub fn without_tenant(&self) -> Cow<'_, Self> {
        if self.tenant.is_none() {
            return Cow::Borrowed(self);
        }
        Cow::Owned(Self {
            tenant: None,
            ..self.clone()
        })
    }

    /// Returns the key of the version's sandboxes for a tenant.
    #[must_use]
    pub fn for_tenant(&self, tenant: &TenantId) -> Self {
        Self {
            tenant: Some(tenant.clone()),
            ..self.clone()
        }
    }
}

impl fmt::Display for VersionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{}:{}#{}",
            self.account, self.function, self.version, self.generation
        )?;
        match &self.tenant {
            Some(tenant) => write!(f, "@{tenant}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_id_is_twelve_digits() {
        assert!("123456789012".parse::<AccountId>().is_ok());
        for bad in [
            "",
            "12345678901",
            "1234567890123",
            "12345678901a",
            "１２３４５６７８９０１２",
        ] {
            assert!(bad.parse::<AccountId>().is_err(), "{bad}");
        }
    }

    #[test]
    fn digest_text_round_trips_and_rejects_other_text() {
        let digest = Digest([0xa5; 32]);
        assert_eq!(digest.to_string().parse::<Digest>(), Ok(digest));
        for bad in [
            "",
            "a5",
            &"A5".repeat(32),
            &"a5".repeat(33),
            &"zz".repeat(32),
        ] {
            assert!(bad.parse::<Digest>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_digest_in_base64_is_what_aws_shows() {
        for (byte, text) in [
            (7, "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="),
            (255, "//////////////////////////////////////////8="),
        ] {
            assert_eq!(Digest([byte; 32]).base64(), text);
        }
    }

    #[test]
    fn version_is_latest_or_a_positive_number() {
        assert_eq!("$LATEST".parse(), Ok(Version::Latest));
        assert_eq!("7".parse(), Ok(Version::Number(7)));
        assert!("0".parse::<Version>().is_err());
        assert!("latest".parse::<Version>().is_err());
    }
}
