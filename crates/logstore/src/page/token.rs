//! Pagination tokens and event ids. Both are 56-digit decimal numbers, as in AWS. The timestamp
//! comes first, so that ids sort in event order.
//!
//! A checksum comes last, so that a number is rejected if it was not generated here or was
//! generated for another purpose. The checksum detects mistakes but does not stop an attacker. That
//! is safe, since a token gives access to nothing that the request could not name itself.

use std::fmt::Write;

use hearth_core::logs::name::{GroupName, StreamName};

use super::{EventPosition, PageError};

/// The purpose of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenKind {
    /// `nextForwardToken`: events from this position on.
    Forward,
    /// `nextBackwardToken`: events before this position.
    Backward,
    /// FilterLogEvents, the oldest first: events from this position on.
    Ascending,
    /// FilterLogEvents, the newest first: events before this position.
    Descending,
}

impl TokenKind {
    fn prefix(self) -> &'static str {
        match self {
            Self::Forward => "f/",
            Self::Backward => "b/",
            Self::Ascending => "a/",
            Self::Descending => "d/",
        }
    }
}

/// The stream, group or account that a token is valid for. It is rejected for any other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenScope(u64);

impl TokenScope {
    /// Returns the scope of the events of one stream.
    pub fn stream(group: &GroupName, stream: &StreamName) -> Self {
        // Group and stream names cannot contain a colon, so joining them with colons is
        // unambiguous.
        Self::of(&["stream", group.as_str(), stream.as_str()])
    }

    /// Returns the scope of the events of a group, or of its streams.
    pub fn group(group: &GroupName) -> Self {
        Self::of(&["group", group.as_str()])
    }

    /// Returns the scope of the groups of an account.
    pub fn account(account: &hearth_core::ids::AccountId) -> Self {
        Self::of(&["account", account.as_str()])
    }

    fn of(parts: &[&str]) -> Self {
        Self(digest(0, parts.join(":").as_bytes()))
    }

    /// Returns a 48-bit checksum for a number in this scope.
    pub(super) fn checksum(self, kind: &str, bytes: &[u8]) -> u64 {
        digest(digest(self.0, kind.as_bytes()), bytes) & 0xffff_ffff_ffff
    }
}

/// Hashes bytes with FNV-1a, followed by a splitmix64 step so that the last input bytes affect all
/// output bits.
fn digest(seed: u64, bytes: &[u8]) -> u64 {
    let start = seed ^ 0xcbf2_9ce4_8422_2325;
    let hash = bytes.iter().fold(start, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ hash >> 31
}

/// Returns an event's id: "The ID of the event." Ids have the order of the events, and are unique
/// in the group of the scope.
pub fn event_id(scope: TokenScope, at: EventPosition) -> String {
    numbered("e", scope, at)
}

/// Encodes a token.
pub(super) fn write(mark: TokenKind, scope: TokenScope, at: EventPosition) -> String {
    let prefix = mark.prefix();
    format!("{prefix}{}", numbered(prefix, scope, at))
}

/// Decodes a token of one of these kinds.
pub(super) fn read(
    marks: [TokenKind; 2],
    scope: TokenScope,
    text: &str,
) -> Result<(TokenKind, EventPosition), PageError> {
    let stripped = |mark: TokenKind| Some((mark, text.strip_prefix(mark.prefix())?));
    let (mark, digits) = marks
        .into_iter()
        .find_map(stripped)
        .ok_or(PageError::Token)?;
    let bytes = from_decimal(digits).ok_or(PageError::Token)?;
    let mut key = [0; 18];
    key.copy_from_slice(&bytes[..18]);
    let at = EventPosition::from_bytes(key);
    // Encode the token again and compare. This rejects a wrong checksum as well as a different
    // number of leading zeros.
    if write(mark, scope, at) != text {
        return Err(PageError::Token);
    }
    Ok((mark, at))
}

fn numbered(kind: &str, scope: TokenScope, at: EventPosition) -> String {
    let key = at.to_bytes();
    let check = scope.checksum(kind, &key);
    let mut bytes = [0; 24];
    bytes[..18].copy_from_slice(&key);
    bytes[18..].copy_from_slice(&check.to_be_bytes()[2..]);
    to_decimal(bytes)
}

/// The base in which tokens are converted to and from decimal, nine digits at a time.
const CHUNK: u64 = 1_000_000_000;
/// The number of digits of an id with a present-day timestamp.
const DIGITS: usize = 56;
/// The number of digits in the largest 192-bit number.
const DIGITS_MAX: usize = 58;

fn limbs(bytes: [u8; 24]) -> [u32; 6] {
    let (chunks, _) = bytes.as_chunks::<4>();
    let mut limbs = [0; 6];
    for (limb, chunk) in limbs.iter_mut().zip(chunks) {
        *limb = u32::from_be_bytes(*chunk);
    }
    limbs
}

/// Returns the low 32 bits of a number.
fn low(n: u64) -> u32 {
    let [.., a, b, c, d] = n.to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

fn to_decimal(bytes: [u8; 24]) -> String {
    let mut limbs = limbs(bytes);
    let mut chunks = Vec::new();
    while limbs.iter().any(|limb| *limb != 0) {
        let mut rest = 0;
        for limb in &mut limbs {
            let n = rest << 32 | u64::from(*limb);
            *limb = low(n / CHUNK);
            rest = n % CHUNK;
        }
        chunks.push(rest);
    }
    let digits = chunks
        .iter()
        .rev()
        .fold(String::new(), |mut digits, chunk| {
            let _ = write!(digits, "{chunk:09}");
            digits
        });
    let digits = digits.trim_start_matches('0');
    format!("{digits:0>DIGITS$}")
}

/// Parses a decimal number. Returns `None` if the text is not a number or needs more than 192 bits.
fn from_decimal(digits: &str) -> Option<[u8; 24]> {
    let is_number = (DIGITS..=DIGITS_MAX).contains(&digits.len());
    if !is_number || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let mut limbs = [0_u32; 6];
    for digit in digits.bytes() {
        let mut carry = u64::from(digit - b'0');
        for limb in limbs.iter_mut().rev() {
            let n = u64::from(*limb) * 10 + carry;
            *limb = low(n);
            carry = n >> 32;
        }
        if carry != 0 {
            return None;
        }
    }
    let mut bytes = [0; 24];
    for (chunk, limb) in bytes.as_chunks_mut().0.iter_mut().zip(limbs) {
        *chunk = limb.to_be_bytes();
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MARKS: [TokenKind; 2] = [TokenKind::Forward, TokenKind::Backward];

    fn scope(stream: &str) -> TokenScope {
        TokenScope::stream(&"g".parse().unwrap(), &stream.parse().unwrap())
    }

    #[test]
    fn a_token_is_a_letter_and_56_digits() {
        let at = EventPosition::new(1_700_000_000_000, 1, 2);
        for (mark, letter) in [(TokenKind::Forward, "f/"), (TokenKind::Backward, "b/")] {
            let token = write(mark, scope("s"), at);
            assert!(token.starts_with(letter) && token.len() == 58, "{token}");
            assert_eq!(read(MARKS, scope("s"), &token), Ok((mark, at)));
            assert_eq!(write(mark, scope("s"), EventPosition::FIRST).len(), 58);
        }
    }

    #[test]
    fn a_token_is_of_its_scope_and_kind_alone() {
        let token = write(TokenKind::Forward, scope("s"), EventPosition::new(9, 1, 2));
        assert_eq!(read(MARKS, scope("t"), &token), Err(PageError::Token));
        let group = TokenScope::group(&"g".parse().unwrap());
        assert_eq!(read(MARKS, group, &token), Err(PageError::Token));
        let turned = token.replace("f/", "b/");
        assert_eq!(read(MARKS, scope("s"), &turned), Err(PageError::Token));
        let filter = [TokenKind::Ascending, TokenKind::Descending];
        assert_eq!(read(filter, scope("s"), &token), Err(PageError::Token));
    }

    proptest! {
        #[test]
        fn decimals_are_read_as_written(bytes in any::<[u8; 24]>()) {
            prop_assert_eq!(from_decimal(&to_decimal(bytes)), Some(bytes));
        }

        #[test]
        fn ids_are_ordered_as_events(a in any::<(u32, u64, u32)>(), b in any::<(u32, u64, u32)>()) {
            // Use present-day timestamps, in milliseconds, because their ids all have the same
            // length.
            let at = |(t, i, s): (u32, u64, u32)| EventPosition::new(1_700_000_000_000 + u64::from(t % 3), i, s);
            let id = |x| event_id(scope("s"), at(x));
            prop_assert_eq!(id(a).len(), 56);
            prop_assert_eq!(at(a).cmp(&at(b)), id(a).cmp(&id(b)));
        }

        #[test]
        fn garbage_is_rejected(text in any::<String>(), digits in "[fbad]/[0-9]{54,60}") {
            for text in [text, digits] {
                prop_assert_eq!(read(MARKS, scope("s"), &text), Err(PageError::Token));
            }
        }

        #[test]
        fn a_token_with_one_other_character_is_rejected(t in 0_u64..1 << 44, at in 0_usize..58, c in "[0-9a-z/ ]") {
            let token = write(TokenKind::Forward, scope("s"), EventPosition::new(t, 7, 1));
            let mut other = token.clone();
            other.replace_range(at..at + 1, &c);
            prop_assume!(other != token);
            prop_assert_eq!(read(MARKS, scope("s"), &other), Err(PageError::Token));
        }
    }
}
