//! Parses JSON with a limit on the memory of the parsed document.
//!
//! Limiting the text's length is not enough, because the 7 bytes `{"":0},` take 500 bytes as a
//! [`Value`]. So a scan that builds no values first estimates the memory. serde_json itself limits
//! the depth to 128.

use serde::Deserialize;
use serde::de::{DeserializeOwned, Error as _};
use serde_json::value::RawValue;
use serde_json::{Error, Value};

pub use crate::json_text::{RESERVED_NAME, compact, select, unquote};
use crate::json_text::{has_reserved_name, with_substitutes};
use crate::memory_limit;

/// Bytes of an object's first entries and hash table, which have room for `FIRST_MEMBERS` members.
pub const OBJECT_BYTES: usize = 384;
const FIRST_MEMBERS: usize = 3;
/// Estimated bytes of each object member beyond the first allocation: an entry of 104 bytes, its
/// slot in the hash table, and the average spare capacity.
pub const MEMBER_BYTES: usize = 176;
/// Bytes of an array's first allocation, which has room for `FIRST_ELEMENTS` elements.
pub const ARRAY_BYTES: usize = 304;
const FIRST_ELEMENTS: usize = 4;
/// Estimated bytes of each array element beyond the first allocation, including the average spare
/// capacity.
pub const ELEMENT_BYTES: usize = 108;
/// Bytes that the allocator needs for a string, besides its content.
pub const STRING_BYTES: usize = 32;

/// A text up to this length cannot reach the memory limit, so its size is not estimated before
/// parsing.
const UNSCANNED_MAX_BYTES: usize = 64 << 10;
/// The memory that [`from_accepted`] allows in addition to [`memory_limit`]. The densest text of
/// 256 KiB, which is nested arrays, needs 38 MiB.
const ACCEPTED_BYTES: usize = 28 << 20;
/// The lowest memory limit of a text. A flat list of 256 KiB, such as `[0,0]`, is a valid message on
/// AWS and needs 13.5 MiB.
const LIMIT_MIN_BYTES: usize = 14 << 20;
/// The number of nesting levels that the scan tracks. serde_json builds no deeper values.
pub(crate) const LEVELS_MAX: usize = 128;

/// Parses a document like `serde_json::from_slice`.
///
/// # Errors
/// The text is not JSON of this type, or its parsed form would exceed both [`memory_limit`] and
/// 14 MiB.
pub fn from_slice<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Result<T, Error> {
    check(text, 0)?;
    serde_json::from_slice(text)
}

/// Parses a document like `serde_json::from_str`.
///
/// # Errors
/// As [`from_slice`].
pub fn from_str<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, Error> {
    check(text.as_bytes(), 0)?;
    serde_json::from_str(text)
}

/// Parses a payload that a service has already accepted, such as the body of a message. Its memory
/// limit is higher than that of [`from_slice`], so it reads all that `from_slice` reads, even inside
/// an envelope. It also reads any text of up to 256 KiB, however dense.
///
/// Valid JSON that serde_json rejects is read with substitutes. A lone surrogate is U+FFFD, a number
/// out of range is 1e308 with its sign, level 127 is empty, and U+FFFD is appended to the name that
/// serde_json reserves. So deliver the text, not the result.
///
/// # Errors
/// As [`from_slice`].
pub fn from_accepted<T: DeserializeOwned>(text: &[u8]) -> Result<T, Error> {
    from_valid(serde_json::from_slice(text)?, ACCEPTED_BYTES)
}

fn from_valid<T: DeserializeOwned>(json: &RawValue, extra_bytes: usize) -> Result<T, Error> {
    let text = with_substitutes(json.get().as_bytes());
    check(&text, extra_bytes)?;
    serde_json::from_slice(&text)
}

/// Whether a text is JSON, whatever its size and depth. This tells a text that exceeds a parser's
/// limits from one that is malformed.
#[must_use]
pub fn is_well_formed(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

/// Parses the document at the start of a text, and ignores the rest. It uses the substitutes of
/// [`from_accepted`].
#[must_use]
// Harmless: `None` is the result for a text that starts with no acceptable document.
pub fn from_prefix(text: &str) -> Option<Value> {
    let mut documents = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    from_valid(documents.next()?.ok()?, 0).ok()
}

fn check(text: &[u8], extra_bytes: usize) -> Result<(), Error> {
    let limit = memory_limit(text.len()).saturating_add(extra_bytes);
    let limit = limit.max(LIMIT_MIN_BYTES);
    if text.len() > UNSCANNED_MAX_BYTES && scan(text, limit) > limit {
        Err(Error::custom("the document has too many values"))
    } else if has_reserved_name(text) {
        // The member's string would be parsed without the limits of memory and depth.
        Err(Error::custom("the name of a member is reserved"))
    } else {
        Ok(())
    }
}

/// An object or array that the size scan has entered and not yet left.
#[derive(Clone, Copy)]
struct Level {
    is_object: bool,
    entries: usize,
}

/// Estimates how many bytes of memory a JSON text takes once parsed into a [`Value`]. The text need
/// not be valid. The scan stops as soon as the estimate exceeds the limit of [`from_slice`].
#[must_use]
pub fn parsed_size(text: &[u8]) -> usize {
    scan(text, memory_limit(text.len()).max(LIMIT_MIN_BYTES))
}

fn scan(text: &[u8], limit: usize) -> usize {
    let mut levels: Vec<Level> = Vec::new();
    let (mut size, mut at, mut untracked) = (0, 0, 0_usize);
    while at < text.len() && size <= limit {
        let byte = text[at];
        at += 1;
        match byte {
            b'"' => {
                let length = string_length(&text[at..]);
                size += STRING_BYTES + length;
                at += length + 1;
            }
            // Empty collections allocate nothing.
            b'{' | b'[' if matches!(text.get(at), Some(b'}' | b']')) => at += 1,
            b'{' | b'[' => {
                let is_object = byte == b'{';
                size += entry_size(is_object, 0);
                if levels.len() < LEVELS_MAX {
                    levels.push(Level {
                        is_object,
                        entries: 1,
                    })
                } else {
                    untracked += 1
                }
            }
            b'}' | b']' if untracked > 0 => untracked -= 1,
            b'}' | b']' => drop(levels.pop()),
            b',' => {
                if let Some(level) = levels.last_mut() {
                    size += entry_size(level.is_object, level.entries);
                    level.entries += 1;
                }
            }
            _ => {}
        }
    }
    size
}

/// Returns the number of bytes before the closing quotation mark, or all bytes if there is none.
pub(crate) fn string_length(text: &[u8]) -> usize {
    let mut at = 0;
    while let Some(found) = text
        .get(at..)
        .and_then(|rest| memchr::memchr2(b'"', b'\\', rest))
    {
        at += found;
        if text[at] == b'"' {
            return at;
        }
        at += 2;
    }
    text.len()
}

/// Returns the estimated memory that one more entry adds to an object or array that has `before`
/// entries.
pub(crate) fn entry_size(is_object: bool, before: usize) -> usize {
    match (is_object, before) {
        (true, 0 | FIRST_MEMBERS) => OBJECT_BYTES,
        (true, 1..FIRST_MEMBERS) | (false, 1..FIRST_ELEMENTS) => 0,
        (true, _) => MEMBER_BYTES,
        (false, 0 | FIRST_ELEMENTS) => ARRAY_BYTES,
        (false, _) => ELEMENT_BYTES,
    }
}

/// Estimates the bytes that a copy of a value allocates.
#[must_use]
pub fn size_of(value: &Value) -> usize {
    match value {
        Value::String(text) => STRING_BYTES + text.len(),
        Value::Array(items) => {
            let sizes = items.iter().enumerate();
            sizes
                .map(|(at, item)| entry_size(false, at) + size_of(item))
                .sum()
        }
        Value::Object(members) => {
            let sizes = members.iter().enumerate().map(|(at, (name, member))| {
                entry_size(true, at) + STRING_BYTES + name.len() + size_of(member)
            });
            sizes.sum()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}

/// Returns the text of a value with the members of all objects sorted by name. Objects keep their
/// order otherwise, so use this for a text that is hashed or compared.
#[must_use]
pub fn sorted_text(value: &Value) -> String {
    let mut sorted = value.clone();
    sorted.sort_all_objects();
    sorted.to_string()
}

/// Returns the nesting depth of a value.
#[must_use]
pub fn depth_of(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth_of).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth_of).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(item: &str, count: usize) -> String {
        format!("[{}]", vec![item; count].join(","))
    }

    #[test]
    fn dense_documents_are_rejected() {
        for item in [r#"{"":0}"#, "0", "[0]", r#""a""#] {
            let text = list(item, (2 << 20) / (item.len() + 1));
            let error = from_str::<Value>(&text).unwrap_err();
            assert_eq!(error.to_string(), "the document has too many values");
        }
    }

    #[test]
    fn a_flat_list_of_256_kib_is_read() {
        for item in ["0", r#""""#, r#""a""#, "[]"] {
            let text = list(item, (256 << 10) / (item.len() + 1));
            assert!(from_str::<Value>(&text).is_ok(), "{item}");
        }
    }

    #[test]
    fn the_densest_accepted_payload_is_read() {
        let item = format!("{}0{}", "[".repeat(100), "]".repeat(100));
        let text = list(&item, (256 << 10) / item.len());
        assert!(from_str::<Value>(&text).is_err());
        assert!(from_accepted::<Value>(text.as_bytes()).is_ok());
        let text = list(&item, (1 << 20) / item.len());
        assert!(from_accepted::<Value>(text.as_bytes()).is_err());
        assert!(is_well_formed(&text));
    }

    #[test]
    fn valid_json_that_serde_json_rejects_is_read_with_substitutes() {
        let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
        let (deep, deepest) = (nested(100_000), nested(127));
        for (text, expected) in [
            (
                r#"{"\udc00": "\ud83d\ud83d\ude00 \\ud83d \uD83D"}"#,
                r#"{"\ufffd": "\ufffd\ud83d\ude00 \\ud83d \ufffd"}"#,
            ),
            ("[1e400, -1E+400, 1.5, true]", "[1e308, -1e308, 1.5, true]"),
            (
                r#"{"\u0024serde_json::private::RawValue" : "1"}"#,
                r#"{"$serde_json::private::RawValue\ufffd": "1"}"#,
            ),
            (deep.as_str(), deepest.as_str()),
        ] {
            assert!(from_str::<Value>(text).is_err(), "{text:.60}");
            let expected: Value = from_str(expected).unwrap();
            assert_eq!(from_accepted::<Value>(text.as_bytes()).unwrap(), expected);
            assert_eq!(from_prefix(&format!("{text} rest")), Some(expected));
        }
        assert!(from_str::<Value>(r#"["$serde_json::private::RawValue"]"#).is_ok());
        assert!(from_accepted::<Value>(deep.replace("[]", "[x]").as_bytes()).is_err());
    }

    #[test]
    fn the_largest_batch_of_log_events_is_accepted() {
        let text = list(r#"{"timestamp":1700000000000,"message":"a"}"#, 10_000);
        assert!(from_str::<Value>(&text).is_ok());
    }

    #[test]
    fn punctuation_in_strings_is_not_counted() {
        let text = Value::from(list(r#"{"\\":0}"#, 100_000)).to_string();
        assert!(parsed_size(text.as_bytes()) < 2 * text.len());
    }

    #[test]
    fn unscanned_documents_cannot_reach_the_limit() {
        let item = format!("{}0{}", "[".repeat(100), "]".repeat(100));
        let text = list(&item, UNSCANNED_MAX_BYTES / item.len());
        assert!(parsed_size(text.as_bytes()) < memory_limit(0));
    }

    #[test]
    fn sorted_text_ignores_the_order_of_members() {
        let value: Value = from_str(r#"{"b":[{"d":1,"c":2}],"a":0}"#).unwrap();
        assert_eq!(sorted_text(&value), r#"{"a":0,"b":[{"c":2,"d":1}]}"#);
    }

    #[test]
    fn the_scan_agrees_with_the_size_of_the_value() {
        let text = r#"{"a":[1,2,3,4,5,6,{},[]],"bc":{"d":"efg"}}"#;
        let value: Value = from_str(text).unwrap();
        assert_eq!(parsed_size(text.as_bytes()), size_of(&value));
    }
}
