//! The rules for published messages: their limits, attributes and formats. Source: `Publish` and
//! `PublishBatch` of the API reference.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_kit::Error;
use serde_json::{Map, Value};

use crate::documents::Topic;
use crate::invalid;
use crate::model::{MessageAttributeValue, PublishBatchRequestEntry, PublishInput, codes};
use crate::notice::PublishedAttribute;

/// The maximum size of a message, and the maximum total size of a batch.
const BYTES_MAX: usize = 256 * 1_024;
/// The maximum number of messages per batch.
const BATCH_MAX: usize = 10;
/// The maximum length of a message id in a batch.
const ID_MAX: usize = 80;
/// The maximum length of a subject.
const SUBJECT_MAX: usize = 100;

/// A message as its publisher wrote it.
#[derive(Clone, Debug, Default)]
pub(crate) struct PublishedMessage {
    pub(crate) subject: Option<String>,
    /// The default message text, for protocols that have no text of their own.
    pub(crate) text: String,
    /// The protocol-specific texts.
    pub(crate) texts: BTreeMap<String, String>,
    pub(crate) attributes: BTreeMap<String, PublishedAttribute>,
    pub(crate) deduplication_id: Option<String>,
    pub(crate) group_id: Option<String>,
    bytes: usize,
}

impl PublishedMessage {
    /// Reads a published message.
    ///
    /// # Errors
    /// AWS's errors for invalid messages.
    pub(crate) fn read(input: PublishInput) -> Result<Self, Error> {
        let message = input.message;
        if message.is_empty() {
            return Err(invalid("Empty message"));
        }
        let attributes = input.message_attributes.unwrap_or_default();
        let mut entry = Self {
            bytes: message.len()
                + attributes
                    .iter()
                    .map(|(name, value)| size(name, value))
                    .sum::<usize>(),
            ..Self::default()
        };
        for (name, value) in attributes {
            entry
                .attributes
                .insert(name.clone(), attribute(&name, value)?);
        }
        if entry.bytes > BYTES_MAX {
            return Err(invalid("Message too long"));
        }
        if input
            .subject
            .as_deref()
            .is_some_and(|subject| !is_subject(subject))
        {
            return Err(invalid("Subject"));
        }
        match input.message_structure.as_deref() {
            None | Some("") => entry.text = message,
            Some("json") => (entry.text, entry.texts) = texts(&message)?,
            Some(_) => return Err(invalid("MessageStructure")),
        }
        entry.subject = input.subject;
        entry.deduplication_id = input.message_deduplication_id;
        entry.group_id = input.message_group_id;
        Ok(entry)
    }

    /// Returns the text for subscribers of a protocol.
    pub(crate) fn text_for(&self, protocol: &str) -> &str {
        self.texts.get(protocol).unwrap_or(&self.text)
    }

    /// Checks `MessageGroupId` and `MessageDeduplicationId` against the type of the topic.
    ///
    /// # Errors
    /// The message lacks a member that the topic requires, or has one that it does not allow.
    pub(crate) fn check_order(&self, topic: &Topic) -> Result<(), Error> {
        let has_id = self.deduplication_id.is_some();
        if topic.is_fifo() {
            if self.group_id.as_deref().is_none_or(str::is_empty) {
                return Err(invalid(
                    "The MessageGroupId parameter is required for FIFO topics",
                ));
            }
            if !has_id && !topic.is_attribute_true("ContentBasedDeduplication") {
                let text = "The topic should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided explicitly";
                return Err(invalid(text));
            }
        } else if has_id {
            let text = "MessageDeduplicationId Reason: The request includes MessageDeduplicationId parameter that is not valid for this topic type";
            return Err(invalid(text));
        }
        Ok(())
    }
}

/// Reads the messages of a batch, each with its id.
///
/// # Errors
/// AWS's errors for invalid batches and messages.
pub(crate) fn batch(
    entries: Vec<PublishBatchRequestEntry>,
) -> Result<Vec<(String, PublishedMessage)>, Error> {
    if entries.is_empty() {
        let text = "The batch request doesn't contain any entries.";
        return Err(Error::new(codes::EMPTY_BATCH_REQUEST, text));
    }
    if entries.len() > BATCH_MAX {
        let text = "The batch request contains more entries than permissible.";
        return Err(Error::new(codes::TOO_MANY_ENTRIES_IN_BATCH_REQUEST, text));
    }
    let ids: BTreeSet<_> = entries.iter().map(|entry| entry.id.clone()).collect();
    if ids.len() < entries.len() {
        let text = "Two or more batch entries in the request have the same Id.";
        return Err(Error::new(codes::BATCH_ENTRY_IDS_NOT_DISTINCT, text));
    }
    for id in ids {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let why = if id.len() > ID_MAX {
            "is too long"
        } else if !id.bytes().all(is_plain) {
            "contains an impermissible character"
        } else {
            continue;
        };
        let text = format!("The Id of a batch entry in the batch request {why}: {id}");
        return Err(Error::new(codes::INVALID_BATCH_ENTRY_ID, text));
    }
    let mut read = Vec::new();
    for entry in entries {
        let id = entry.id.clone();
        let input = PublishInput {
            message: entry.message,
            subject: entry.subject,
            message_structure: entry.message_structure,
            message_attributes: entry.message_attributes,
            message_deduplication_id: entry.message_deduplication_id,
            message_group_id: entry.message_group_id,
            ..PublishInput::default()
        };
        read.push((id, PublishedMessage::read(input)?));
    }
    if read.iter().map(|(_, entry)| entry.bytes).sum::<usize>() > BYTES_MAX {
        let text = "The length of all the messages put together is more than the limit.";
        return Err(Error::new(codes::BATCH_REQUEST_TOO_LONG, text));
    }
    Ok(read)
}

/// Whether a text may be a subject: "Subjects must be ASCII text that begins with a letter, number,
/// or punctuation mark; must not include line breaks or control characters; and must be less than
/// 100 characters long."
fn is_subject(text: &str) -> bool {
    let is_graphic = text
        .bytes()
        .next()
        .is_some_and(|byte| byte.is_ascii_graphic());
    let is_shown = |byte: u8| byte.is_ascii_graphic() || byte == b' ';
    is_graphic && text.len() <= SUBJECT_MAX && text.bytes().all(is_shown)
}

/// Parses a JSON message with a text per protocol. Returns the default text and the
/// protocol-specific ones.
fn texts(message: &str) -> Result<(String, BTreeMap<String, String>), Error> {
    let unreadable = "Message Structure - JSON message body failed to parse";
    let all: Map<String, Value> =
        hearth_core::json::from_str(message).map_err(|_| invalid(unreadable))?;
    let all = all.into_iter();
    let mut texts: BTreeMap<String, String> = all
        .filter_map(|(protocol, text)| Some((protocol, text.as_str()?.to_owned())))
        .collect();
    let missing = "Message Structure - No default entry in JSON message body";
    let text = texts.remove("default").ok_or_else(|| invalid(missing))?;
    Ok((text, texts))
}

fn size(name: &str, value: &MessageAttributeValue) -> usize {
    let kind = value.data_type.len();
    let text = value.string_value.as_ref().map_or(0, String::len);
    let binary = value.binary_value.as_ref().map_or(0, |binary| binary.len());
    name.len() + kind + text + binary
}

/// Reads an attribute of a message.
fn attribute(name: &str, value: MessageAttributeValue) -> Result<PublishedAttribute, Error> {
    let wrong = |text: String| Err(Error::new(codes::PARAMETER_VALUE_INVALID, text));
    if let Some(text) = wrong_name(name) {
        return wrong(text);
    }
    let kind = value.data_type;
    let base = kind.split('.').next().unwrap_or_default();
    if !["Binary", "Number", "String"].contains(&base) || kind.strip_prefix(base) == Some(".") {
        return wrong(format!(
            "The message attribute '{name}' has an invalid message attribute type, the set of supported type prefixes is Binary, Number, and String."
        ));
    }
    let field = if base == "Binary" { "Binary" } else { "String" };
    let text = value.string_value.filter(|text| !text.is_empty());
    let binary = value.binary_value.filter(|binary| !binary.is_empty());
    let value = match (field, text, binary) {
        ("Binary", None, Some(binary)) => STANDARD.encode(&**binary),
        ("String", Some(text), None) => text,
        (_, None, None) => {
            return wrong(format!(
                "The message attribute '{name}' must contain non-empty message attribute value for message attribute type '{kind}'."
            ));
        }
        _ => {
            return wrong(format!(
                "The message attribute '{name}' with type '{kind}' must use field '{field}'."
            ));
        }
    };
    if base == "Number" && value.parse::<f64>().is_err() {
        return wrong(format!(
            "Could not cast message attribute '{name}' value to number."
        ));
    }
    Ok(PublishedAttribute { kind, value })
}

/// Returns the reason why a text cannot be the name of an attribute.
fn wrong_name(name: &str) -> Option<String> {
    let is_plain =
        |letter: &char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_' | '.');
    if name.len() > 256 {
        return Some("Length of message attribute name must be less than 256 bytes.".to_owned());
    }
    if let Some(other) = name.chars().find(|letter| !is_plain(letter)) {
        return Some(format!(
            "Invalid non-alphanumeric character '#x{:X}' was found in the message attribute name. Can only include alphanumeric characters, hyphens, underscores, or dots.",
            u32::from(other)
        ));
    }
    let text = if name.starts_with('.') {
        "Invalid message attribute name starting with character '.' was found."
    } else if name.ends_with('.') {
        "Invalid message attribute name ending with character '.' was found."
    } else if name.contains("..") {
        "Message attribute name can not have successive '.' character."
    } else {
        return None;
    };
    Some(text.to_owned())
}
