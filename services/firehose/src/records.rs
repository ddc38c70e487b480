//! Buffers incoming records in the message log until they are delivered. One log message holds many
//! records.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use hearth_core::store::JsonBody;
use hearth_kit::deliveries::Delivery;
use hearth_kit::messages::{MessageOptions, OutgoingMessage};
use hearth_kit::timers::{Timer, TimerMessage, TimerSource};
use hearth_kit::{Context, Error};
use serde_json::json;

use crate::documents::Stream;
use crate::invalid;
use crate::model::{
    PutRecordBatchInput, PutRecordBatchOutput, PutRecordBatchResponseEntry, PutRecordInput,
    PutRecordOutput, Record, codes,
};
use crate::streams::stream;

/// "The maximum size of a record sent to Firehose, before base64-encoding, is 1,000 KiB."
const RECORD_MAX_BYTES: usize = 1_000 << 10;
/// The maximum payload of one log message of records, in bytes. It stays below the message log's
/// limit of 1 MiB.
const MESSAGE_MAX_BYTES: usize = RECORD_MAX_BYTES + (16 << 10);
/// The minimum time for which records are buffered. A delivery on AWS also takes at least a few
/// seconds.
const WAIT_MIN: Duration = Duration::from_secs(4);
/// The tolerated clock skew between two gateways. If a stream's buffering time is short, only half
/// of that time is tolerated.
const CLOCKS: Duration = Duration::from_secs(5);
/// "Firehose stores data records for a maximum of 24 hours".
const RETENTION: Duration = Duration::from_hours(24);

pub(crate) async fn put(cx: &Context, input: PutRecordInput) -> Result<PutRecordOutput, Error> {
    let record = input.record;
    let name = input.delivery_stream_name;
    let mut ids = buffer_records(cx, &name, vec![record]).await?;
    Ok(PutRecordOutput {
        record_id: ids.pop(),
        encrypted: Some(false),
    })
}

pub(crate) async fn put_batch(
    cx: &Context,
    input: PutRecordBatchInput,
) -> Result<PutRecordBatchOutput, Error> {
    let name = input.delivery_stream_name;
    let ids = buffer_records(cx, &name, input.records).await?;
    let entries = ids.into_iter().map(|id| PutRecordBatchResponseEntry {
        record_id: Some(id),
        ..PutRecordBatchResponseEntry::default()
    });
    Ok(PutRecordBatchOutput {
        failed_put_count: Some(0),
        encrypted: Some(false),
        request_responses: Some(entries.collect()),
    })
}

/// Concatenates records, each prefixed by its length.
fn pack(records: &[Bytes]) -> Vec<Bytes> {
    let mut packed = vec![BytesMut::new()];
    for record in records {
        let is_full = |last: &BytesMut| last.len() + record.len() > MESSAGE_MAX_BYTES;
        if packed.last().is_some_and(is_full) {
            packed.push(BytesMut::new());
        }
        if let (Some(last), Ok(length)) = (packed.last_mut(), u32::try_from(record.len())) {
            last.put_u32(length);
            last.put_slice(record);
        }
    }
    packed.into_iter().map(BytesMut::freeze).collect()
}

/// Reads packed records.
pub(crate) fn unpack(mut packed: Bytes) -> Vec<Bytes> {
    let mut records = Vec::new();
    while packed.len() >= 4 {
        let length = usize::try_from(packed.get_u32()).unwrap_or(usize::MAX);
        records.push(packed.split_to(length.min(packed.len())));
    }
    records
}

/// Returns the delivery id that all records arriving in the same time slot share, so that the slot
/// gets one delivery. A slot is shorter than the buffering time `wait`, so all of its records are
/// stored before the delivery starts.
fn delivery_id(stream: &Stream, wait: Duration, now_ms: u64) -> String {
    let slot = wait.saturating_sub(CLOCKS).max(wait / 2);
    let number = u128::from(now_ms) / slot.as_millis().max(1);
    format!("{}-{}-{number}", stream.id, stream.version)
}

/// The timer of a stream delivers the records that are in its buffer now, if there are any.
impl TimerSource for Stream {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        let details = JsonBody::from_value(&self.id);
        let (wait, now_ms) = (self.read()?.interval().max(WAIT_MIN), cx.platform.unix_ms());
        Ok(vec![Timer {
            id: delivery_id(self, wait, now_ms),
            at_ms: now_ms + u64::try_from(wait.as_millis()).unwrap_or(0),
            message: TimerMessage::Delivery(Delivery {
                service: crate::MODEL.client,
                to: name.to_owned(),
                details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
                payload: Bytes::new(),
            }),
        }])
    }
}

/// Stores records, and schedules their delivery. Returns an id for each.
async fn buffer_records(
    cx: &Context,
    name: &str,
    records: Vec<Record>,
) -> Result<Vec<String>, Error> {
    let stream = stream(cx, name).await?.value;
    let records = records.into_iter().map(|one| one.data.0);
    let records: Vec<Bytes> = records.collect();
    if records.iter().any(|record| record.len() > RECORD_MAX_BYTES) {
        return Err(invalid("Record size must be at most 1024000 bytes."));
    }
    let log = cx.platform.messages();
    let unavailable =
        |error: hearth_core::Error| Error::new(codes::SERVICE_UNAVAILABLE, error.message);
    let details = |value| {
        let details = JsonBody::from_value(&value);
        details.map_err(|error| Error::internal_failure(error.to_string()))
    };
    for payload in pack(&records) {
        let message = OutgoingMessage {
            id: cx.uuid(),
            target: Stream::buffer(cx.account(), name, &stream.id),
            details: details(json!({}))?,
            payload,
            delay: Duration::ZERO,
        };
        let options = MessageOptions {
            keep: RETENTION,
            group: None,
            unique: None,
        };
        log.send(message, options).await.map_err(unavailable)?;
    }
    cx.set_timers(name, &stream).await?;
    Ok(records.iter().map(|_| cx.uuid()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_records_are_read_again() {
        let large = Bytes::from(vec![7; RECORD_MAX_BYTES]);
        let records = [Bytes::from_static(b"a"), Bytes::new(), large.clone(), large];
        let packed = pack(&records);
        assert_eq!(packed.len(), 2);
        assert!(packed.iter().all(|one| one.len() <= 1 << 20));
        let read: Vec<Bytes> = packed.into_iter().flat_map(unpack).collect();
        assert_eq!(read, records);
        // A truncated message yields the bytes that it has.
        assert_eq!(unpack(Bytes::from_static(&[0, 0, 0, 9, 1])), [&[1][..]]);
    }
}
