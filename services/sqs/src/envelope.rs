//! The content of a message as the message log stores it: the body, followed by the attributes.
//!
//! The attributes use the encoding from which AWS computes their MD5 digest: "Encode the individual
//! parts (Name, Data type, Value) of each message attribute into a buffer". Each part is prefixed
//! by its length, so the encoding can also be decoded.

use std::collections::BTreeMap;

use bytes::Bytes;
use hearth_aws_protocol::Blob;
use hearth_kit::Error;
use serde::{Deserialize, Serialize};

use crate::errors::invalid;
use crate::model::MessageAttributeValue;

/// The attributes of a message by name.
pub(crate) type Attributes = BTreeMap<String, MessageAttributeValue>;

/// The maximum number of attributes per message.
const COUNT_MAX: usize = 10;
/// The maximum length of an attribute name.
const NAME_MAX: usize = 256;
/// The type markers for string and binary values.
const TEXT: u8 = 1;
const BYTES: u8 = 2;

/// The metadata that the message log stores with each SQS message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MessageMetadata {
    /// The id of the message, for clients.
    pub(crate) id: String,
    /// The user id of the sender.
    pub(crate) sender: String,
    /// The time of the first send, in milliseconds since 1970.
    pub(crate) sent_ms: u64,
    /// The length of the message body in bytes. The encoded attributes follow the body in the
    /// payload.
    pub(crate) body: usize,
    /// The sender's X-Ray trace header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) trace: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deduplication: Option<String>,
    /// The ARN of the queue from which the message came to this dead-letter queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<String>,
    /// The number of times that the message was moved to another queue.
    pub(crate) moves: u32,
}

/// Whether a string contains only characters allowed in messages: those of XML.
pub(crate) fn has_valid_chars(text: &str) -> bool {
    let is_fit = |c: char| {
        matches!(c, '\t' | '\n' | '\r') || ((' '..'\u{fffe}').contains(&c) || c > '\u{ffff}')
    };
    text.chars().all(is_fit)
}

/// Validates attributes, and writes them in the encoding that their digest is computed from.
pub(crate) fn encode(attributes: &Attributes) -> Result<Vec<u8>, Error> {
    if attributes.len() > COUNT_MAX {
        let count = attributes.len();
        return Err(invalid(format!(
            "Number of message attributes [{count}] exceeds the allowed maximum [{COUNT_MAX}]."
        )));
    }
    let mut out = Vec::new();
    let part = |part: &[u8]| {
        let length = u32::try_from(part.len()).unwrap_or(u32::MAX);
        [length.to_be_bytes().as_slice(), part].concat()
    };
    for (name, value) in attributes {
        check_name(name)?;
        let kind = value.data_type.as_deref().unwrap_or_default();
        out.extend(part(name.as_bytes()));
        out.extend(part(kind.as_bytes()));
        let (mark, value) = content(name, kind, value)?;
        out.push(mark);
        out.extend(part(value));
    }
    Ok(out)
}

fn check_name(name: &str) -> Result<(), Error> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    let lower = name.to_ascii_lowercase();
    let is_reserved = lower.starts_with("aws.") || lower.starts_with("amazon.");
    let has_dots = name.starts_with('.') || name.ends_with('.') || name.contains("..");
    let is_fit = (1..=NAME_MAX).contains(&name.len()) && name.chars().all(is_part);
    if is_fit && !is_reserved && !has_dots {
        return Ok(());
    }
    Err(invalid(format!(
        "The message attribute name '{name}' is invalid. Attribute name can contain A-Z, a-z, 0-9, underscore (_), hyphen (-), and period (.) characters."
    )))
}

/// Returns the value of an attribute with its type marker.
fn content<'a>(
    name: &str,
    kind: &str,
    value: &'a MessageAttributeValue,
) -> Result<(u8, &'a [u8]), Error> {
    let reject = |reason: &str| Err(invalid(format!("The message attribute '{name}' {reason}")));
    let prefix = kind.split('.').next().unwrap_or_default();
    let content = match prefix {
        "" => return reject("must contain a non-empty message attribute type."),
        "String" | "Number" => {
            let text = value.string_value.as_deref().unwrap_or_default();
            if !has_valid_chars(text) {
                return reject(
                    "has an invalid value. Reason: It has characters that messages cannot have.",
                );
            }
            if prefix == "Number" && !text.is_empty() && text.parse::<f64>().is_err() {
                return reject("with type 'Number' must use a valid number format.");
            }
            (TEXT, text.as_bytes())
        }
        "Binary" => (
            BYTES,
            value
                .binary_value
                .as_ref()
                .map_or(&[][..], |blob| &blob[..]),
        ),
        _ => {
            return reject(
                "has an invalid message attribute type, the set of supported type prefixes is Binary, Number, and String.",
            );
        }
    };
    if content.1.is_empty() {
        return reject(&format!(
            "must contain a non-empty message attribute value for message attribute type '{kind}'."
        ));
    }
    Ok(content)
}

/// Reads attributes that [`encode`] wrote.
pub(crate) fn decode(mut bytes: Bytes) -> Attributes {
    let mut all = Attributes::new();
    while let Some((name, value)) = next(&mut bytes) {
        all.insert(name, value);
    }
    all
}

fn next(bytes: &mut Bytes) -> Option<(String, MessageAttributeValue)> {
    let name = text(part(bytes)?);
    let kind = text(part(bytes)?);
    let is_text = !bytes.is_empty() && bytes.split_to(1)[0] == TEXT;
    let content = part(bytes)?;
    let mut value = MessageAttributeValue {
        data_type: Some(kind),
        ..MessageAttributeValue::default()
    };
    if is_text {
        value.string_value = Some(text(content))
    } else {
        value.binary_value = Some(Blob(content))
    }
    Some((name, value))
}

fn part(bytes: &mut Bytes) -> Option<Bytes> {
    let length = bytes.get(..4)?.try_into().ok()?;
    let length = usize::try_from(u32::from_be_bytes(length)).ok()?;
    let whole = length
        .checked_add(4)
        .filter(|whole| *whole <= bytes.len())?;
    Some(bytes.split_to(whole).slice(4..))
}

fn text(bytes: Bytes) -> String {
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the MD5 digest with which clients verify a message's body or attributes.
pub(crate) fn md5(bytes: &[u8]) -> String {
    format!("{:x}", md5::compute(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_read_as_they_were_written_and_have_the_digest_of_aws() {
        let text = |kind: &str, value: &str| MessageAttributeValue {
            data_type: Some(kind.to_owned()),
            string_value: Some(value.to_owned()),
            ..MessageAttributeValue::default()
        };
        let attributes: Attributes = [("Foo".to_owned(), text("String", "Bar"))].into();
        let bytes = encode(&attributes).unwrap();
        assert_eq!(md5(&bytes), "ae7155c6026991b6d54b11589678bf9c");
        assert_eq!(decode(bytes.into()), attributes);
        for (name, kind, value) in [
            ("aws.x", "String", "v"),
            ("a", "Text", "v"),
            ("a", "String", ""),
            ("a", "Number", "x"),
            ("a", "String", "\u{8}"),
        ] {
            let attributes = [(name.to_owned(), text(kind, value))].into();
            assert!(encode(&attributes).is_err(), "{name} {kind} {value}");
        }
        assert_eq!(
            decode(Bytes::from_static(b"\0\0\0\x09x")),
            Attributes::new()
        );
    }
}
