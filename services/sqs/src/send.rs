//! Sending messages to a queue.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{BufMut as _, Bytes, BytesMut};
use hearth_core::store::JsonBody;
use hearth_kit::messages::{MessageOptions, OutgoingMessage, SendReceipt};
use hearth_kit::{Context, Error, KeyUse};
use sha2::{Digest as _, Sha256};

use crate::access::check_key;
use crate::address::QueueRef;
use crate::documents::{self, Queue, QueueView};
use crate::envelope::{self, MessageMetadata};
use crate::errors::{batch_too_long, from_log_error, invalid, invalid_parameter, missing};
use crate::model::{
    MessageAttributeValue, MessageSystemAttributeValue, SendMessageBatchRequest,
    SendMessageBatchRequestEntry, SendMessageBatchResult, SendMessageBatchResultEntry,
    SendMessageRequest, SendMessageResult, codes,
};
use crate::{batch, metrics};

/// The maximum message delay, in seconds.
const DELAY_MAX: i32 = 900;
/// The maximum size of a batch request, in bytes.
const BATCH_MAX_BYTES: usize = 1_048_576;
/// The maximum length of a group id or deduplication id.
const ID_MAX: usize = 128;
/// The first sequence number. All of them have 20 digits, so that they also sort correctly as
/// strings.
const SEQUENCE_BEGIN: u64 = 18_123_456_789_123_456_789;

/// A message that is ready for the log.
struct PreparedMessage {
    message: OutgoingMessage,
    options: MessageOptions,
    result: SendMessageBatchResultEntry,
}

/// Returns the sequence number of a message of a FIFO queue.
pub(crate) fn sequence(number: u64) -> String {
    SEQUENCE_BEGIN.saturating_add(number).to_string()
}

pub(crate) async fn send_message(
    cx: &Context,
    input: SendMessageRequest,
) -> Result<SendMessageResult, Error> {
    let (address, view) = documents::queue_by_url(cx, &input.queue_url).await?;
    check_key(cx, &address, &view, KeyUse::GenerateDataKey).await?;
    let entry = SendMessageBatchRequestEntry {
        id: None,
        message_body: Some(input.message_body),
        delay_seconds: input.delay_seconds,
        message_attributes: input.message_attributes,
        message_system_attributes: input.message_system_attributes,
        message_deduplication_id: input.message_deduplication_id,
        message_group_id: input.message_group_id,
    };
    check_ids(&address, &view, &entry)?;
    let ready = prepare(cx, &address, &view, entry)?;
    let bytes = ready.message.payload.len();
    let receipt = cx.platform.messages().send(ready.message, ready.options);
    let sent = with_receipt(ready.result, receipt.await.map_err(from_log_error)?);
    metrics::record_sent(cx, &address, &[bytes]);
    Ok(SendMessageResult {
        md5_of_message_body: sent.md5_of_message_body,
        md5_of_message_attributes: sent.md5_of_message_attributes,
        md5_of_message_system_attributes: sent.md5_of_message_system_attributes,
        message_id: sent.message_id,
        sequence_number: sent.sequence_number,
    })
}

pub(crate) async fn send_message_batch(
    cx: &Context,
    input: SendMessageBatchRequest,
) -> Result<SendMessageBatchResult, Error> {
    let (address, view) = documents::queue_by_url(cx, &input.queue_url).await?;
    check_key(cx, &address, &view, KeyUse::GenerateDataKey).await?;
    let entries = input.entries;
    batch::check(
        "SendMessageBatchRequestEntry",
        entries.iter().map(|entry| entry.id.as_deref()),
    )?;
    for entry in &entries {
        check_ids(&address, &view, entry)?;
    }
    let bytes = entries.iter().map(size).sum();
    if bytes > BATCH_MAX_BYTES {
        return Err(batch_too_long(BATCH_MAX_BYTES, bytes));
    }

    let (mut messages, mut prepared) = (Vec::new(), Vec::new());
    for entry in entries {
        let id = entry.id.clone();
        let result = prepare(cx, &address, &view, entry).map(|ready| {
            let bytes = ready.message.payload.len();
            messages.push((ready.message, ready.options));
            (ready.result, bytes)
        });
        prepared.push((id, result));
    }

    let mut receipts = cx.platform.messages().send_all(messages).await.into_iter();
    let mut sizes = Vec::new();
    let mut complete = |(result, bytes)| {
        let missing = || Error::internal_failure("The message log has no result for a message.");
        let receipt = receipts.next().ok_or_else(missing)?;
        let receipt = receipt.map_err(from_log_error)?;
        sizes.push(bytes);
        Ok(with_receipt(result, receipt))
    };
    let results = prepared.into_iter();
    let results = results.map(|(id, result)| (id, result.and_then(&mut complete)));
    let (successful, failed) = batch::split(results);
    metrics::record_sent(cx, &address, &sizes);
    Ok(SendMessageBatchResult { successful, failed })
}

/// Returns the size of a message as AWS counts it: the body and the attributes.
fn size(entry: &SendMessageBatchRequestEntry) -> usize {
    let text = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    let attributes = entry.message_attributes.iter().flatten();
    let attributes = attributes.map(|(name, value)| {
        let binary = value.binary_value.as_ref().map_or(0, |blob| blob.len());
        name.len() + text(&value.data_type) + text(&value.string_value) + binary
    });
    text(&entry.message_body) + attributes.sum::<usize>()
}

/// Checks the group id and the deduplication id.
fn check_ids(
    address: &QueueRef,
    view: &QueueView,
    entry: &SendMessageBatchRequestEntry,
) -> Result<(), Error> {
    let (group, unique) = (&entry.message_group_id, &entry.message_deduplication_id);
    for (name, id) in [
        ("MessageGroupId", group),
        ("MessageDeduplicationId", unique),
    ] {
        let is_fit =
            |id: &str| (1..=ID_MAX).contains(&id.len()) && id.chars().all(|c| c.is_ascii_graphic());
        if let Some(id) = id.as_deref().filter(|id| !is_fit(id)) {
            let reason = format!(
                "{name} can only include alphanumeric and punctuation characters. 1 to 128 in length."
            );
            return Err(invalid_parameter(id, name, &reason));
        }
    }
    const UNFIT: &str = "The request include parameter that is not valid for this queue type.";
    if !address.is_fifo() {
        return match unique {
            Some(id) => Err(invalid_parameter(id, "MessageDeduplicationId", UNFIT)),
            None => Ok(()),
        };
    }
    if group.is_none() {
        return Err(missing("MessageGroupId"));
    }
    if unique.is_none() && !view.queue.has("ContentBasedDeduplication", "true") {
        return Err(invalid(
            "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided explicitly",
        ));
    }
    match entry.delay_seconds {
        Some(delay) if delay != 0 => Err(invalid_parameter(delay, "DelaySeconds", UNFIT)),
        _ => Ok(()),
    }
}

/// Returns the request's trace header if it must travel with the message: if the trace is sampled,
/// or if it carries the invocation counts (`Lineage`) that detect recursive loops.
fn request_trace(cx: &Context) -> Option<String> {
    let is_retained = |trace: &String| trace.contains("Sampled=1") || trace.contains("Lineage=");
    Some(cx.request.trace_id.clone()).filter(is_retained)
}

/// Validates a message and converts it to a log message.
fn prepare(
    cx: &Context,
    address: &QueueRef,
    view: &QueueView,
    entry: SendMessageBatchRequestEntry,
) -> Result<PreparedMessage, Error> {
    let queue = &view.queue;
    let bytes = size(&entry);
    let body = validated_body(entry.message_body)?;
    let attributes = envelope::encode(&entry.message_attributes.unwrap_or_default())?;
    let limit = queue.number("MaximumMessageSize");
    if u64::try_from(bytes).is_ok_and(|bytes| bytes > limit) {
        let text = format!(
            "One or more parameters are invalid. Reason: Message must be shorter than {limit} bytes."
        );
        return Err(invalid(text));
    }
    let delay = delay(queue, entry.delay_seconds, address.is_fifo())?;
    let system = entry.message_system_attributes.unwrap_or_default();
    let trace = system
        .get("AWSTraceHeader")
        .and_then(|value| value.string_value.clone());
    let trace = trace.or_else(|| request_trace(cx));
    let system = encode_system(system)?;
    let digest = |bytes: &[u8]| (!bytes.is_empty()).then(|| envelope::md5(bytes));
    let id = cx.uuid();
    let result = SendMessageBatchResultEntry {
        id: entry.id,
        message_id: Some(id.clone()),
        md5_of_message_body: Some(envelope::md5(body.as_bytes())),
        md5_of_message_attributes: digest(&attributes),
        md5_of_message_system_attributes: digest(&system),
        sequence_number: address.is_fifo().then(String::new),
    };
    let deduplication = entry.message_deduplication_id;
    let deduplication =
        deduplication.or_else(|| address.is_fifo().then(|| content_dedup_id(&body)));
    let group = entry.message_group_id;
    let now_ms = cx.platform.unix_ms();
    let unique = deduplication.as_ref().map(|id| {
        let is_of_group = queue.scope(now_ms) == "messageGroup";
        let scope = group.as_deref().filter(|_| is_of_group);
        let purged = queue.purged_ms.map(|time| time.to_string());
        let parts = [&queue.id, scope.unwrap_or_default(), id].into_iter();
        unique(&parts.chain(purged.as_deref()).collect::<Vec<_>>())
    });
    let options = MessageOptions {
        keep: Duration::from_secs(queue.number("MessageRetentionPeriod")),
        group: group.clone().filter(|_| address.is_fifo()),
        unique,
    };
    let details = MessageMetadata {
        id: id.clone(),
        sender: cx.caller.user_id(),
        sent_ms: now_ms,
        body: body.len(),
        trace,
        group,
        deduplication,
        source: None,
        moves: 0,
    };
    let message = OutgoingMessage {
        id,
        target: queue.target(address),
        details: encoded(&details)?,
        payload: joined(body, &attributes),
        delay: Duration::from_secs(delay),
    };
    Ok(PreparedMessage {
        message,
        options,
        result,
    })
}

/// Returns the body of a message if it is present and valid.
fn validated_body(body: Option<String>) -> Result<String, Error> {
    let body = body.filter(|body| !body.is_empty());
    let body = body.ok_or_else(|| missing("MessageBody"))?;
    if !envelope::has_valid_chars(&body) {
        let text = "Invalid characters found. Valid unicode characters are #x9 | #xA | #xD | #x20 to #xD7FF | #xE000 to #xFFFD | #x10000 to #x10FFFF";
        return Err(Error::new(codes::INVALID_MESSAGE_CONTENTS, text));
    }
    Ok(body)
}

/// Returns the delay of a message, in seconds.
fn delay(queue: &Queue, provided: Option<i32>, is_fifo: bool) -> Result<u64, Error> {
    Ok(match provided {
        Some(delay) if !(0..=DELAY_MAX).contains(&delay) => {
            let reason = "DelaySeconds must be >= 0 and <= 900.";
            return Err(invalid_parameter(delay, "DelaySeconds", reason));
        }
        Some(delay) if !is_fifo => u64::try_from(delay).unwrap_or(0),
        _ => queue.number("DelaySeconds"),
    })
}

/// Writes the attributes that only SQS itself reads, in the encoding that their digest is computed
/// from.
fn encode_system(system: BTreeMap<String, MessageSystemAttributeValue>) -> Result<Vec<u8>, Error> {
    let system = system.into_iter().map(|(name, value)| {
        let value = MessageAttributeValue {
            string_value: value.string_value,
            binary_value: value.binary_value,
            data_type: value.data_type,
            ..MessageAttributeValue::default()
        };
        (name, value)
    });
    envelope::encode(&system.collect())
}

/// Serializes a message's metadata for the message log.
pub(crate) fn encoded(details: &MessageMetadata) -> Result<JsonBody, Error> {
    JsonBody::from_value(details).map_err(|error| Error::internal_failure(error.to_string()))
}

fn joined(body: String, attributes: &[u8]) -> Bytes {
    if attributes.is_empty() {
        return body.into();
    }
    let mut all = BytesMut::with_capacity(body.len() + attributes.len());
    all.put_slice(body.as_bytes());
    all.put_slice(attributes);
    all.freeze()
}

/// Returns the deduplication id that a queue derives from a body: "a SHA-256 hash".
fn content_dedup_id(body: &str) -> String {
    let digest = Sha256::digest(body.as_bytes());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns a short string that identifies a list of parts.
fn unique(parts: &[&str]) -> String {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update(part.as_bytes());
        digest.update([0]);
    }
    URL_SAFE_NO_PAD.encode(digest.finalize())
}

/// Completes the result for a message of a FIFO queue with what the log has decided.
fn with_receipt(
    mut result: SendMessageBatchResultEntry,
    receipt: SendReceipt,
) -> SendMessageBatchResultEntry {
    if result.sequence_number.is_some() {
        result.sequence_number = Some(sequence(receipt.number));
        // If the message is a duplicate, the response has the id of the original message.
        result.message_id = receipt.id.split('/').next().map(str::to_owned);
    }
    result
}
