//! The streams of tables. A record commits with its write, and its number comes from `next_id()`.
//! Writers do not wait for each other, so a reader passes a barrier before it trusts a number.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hearth_dynamodb::tables::split_arn;
use hearth_dynamodb::{Item, RequestError, StoredItem};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::catalog::{Table, lock_name};
use super::rows::signed;
use super::{DynamoError, Request, Result, invalid};
use crate::store::{FromRow, Lock, Page, StoreError, Transaction, from_stored, params};

/// The id of the only shard of every stream.
const SHARD: &str = "shardId-00000000000000000001-00000001";
/// The offset that gives sequence numbers the 21 digits that they must have.
const OFFSET: i128 = 100_000_000_000_000_000_000;
/// The time for which records are retained: "a maximum of 24 hours".
const RETENTION_MS: u64 = 86_400_000;
/// The most streams that a table remembers.
const STREAMS_MAX: usize = 8;
/// The most records that one transaction deletes.
const DELETED_MAX: usize = 1_000;
/// The limits of a page. A page of large items would exceed the response that readers accept.
const PAGE_RECORDS: usize = 1_000;
const PAGE_BYTES: u64 = 8 << 20;
/// The bytes that a row takes besides its record.
const ROW_BYTES: usize = 64;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Stream {
    /// The time of its creation, in milliseconds since 1970. It identifies the stream.
    created: u64,
    view_type: String,
    /// The number that its records are above.
    after: i64,
    /// If it is disabled, the number that its records are below, and the time when it was disabled.
    end: Option<(i64, u64)>,
}

impl Stream {
    /// Returns the label, such as `2015-05-11T21:21:33.291`.
    pub(super) fn label(&self) -> String {
        let at = OffsetDateTime::UNIX_EPOCH + std::time::Duration::from_millis(self.created);
        let (date, (hour, minute, second, millis)) = (at.date(), at.to_hms_milli());
        format!("{date}T{hour:02}:{minute:02}:{second:02}.{millis:03}")
    }
}

/// Returns the stream to which a table's writes add records.
pub(super) fn enabled(table: &Table) -> Option<&Stream> {
    table.streams.last().filter(|stream| stream.end.is_none())
}

/// Starts or ends a stream after the definition of a locked table has changed.
pub(super) fn follow_definition(
    tx: &Transaction<'_>,
    table: &mut Table,
    view_type: Option<String>,
    now_ms: u64,
) -> Result<()> {
    match (view_type, table.streams.last_mut()) {
        (None, Some(stream)) if stream.end.is_none() => {
            stream.end = Some((tx.next_id()?, now_ms));
            tx.notify(&lock_name(&table.name));
        }
        (Some(view_type), last) if last.as_ref().is_none_or(|stream| stream.end.is_some()) => {
            let stream = Stream {
                created: now_ms.max(last.map_or(0, |stream| stream.created + 1)),
                view_type,
                after: tx.next_id()?,
                end: None,
            };
            table.streams.push(stream);
            table
                .streams
                .drain(..table.streams.len().saturating_sub(STREAMS_MAX));
        }
        _ => {}
    }
    Ok(())
}

/// The time and the cause of a change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) unix_ms: u64,
    /// The least time that the table's history may record for it.
    pub(super) earliest_us: u64,
    pub(super) is_expiry: bool,
}

impl Origin {
    pub(super) fn client(unix_ms: u64) -> Self {
        Self {
            unix_ms,
            earliest_us: unix_ms * 1_000 + 1,
            is_expiry: false,
        }
    }
}

/// A stored record.
#[derive(Serialize, Deserialize)]
struct Record<I> {
    event: String,
    is_expiry: bool,
    keys: I,
    old: Option<I>,
    new: Option<I>,
}

/// Adds the record of a change if the table has a stream, and returns its bytes.
pub(super) fn append(
    tx: &Transaction<'_>,
    table: &Table,
    old: Option<&StoredItem>,
    new: Option<&StoredItem>,
    origin: Origin,
) -> Result<u64> {
    let (Some(stream), Some(item)) = (enabled(table), new.or(old)) else {
        return Ok(0);
    };
    let event = match (old, new) {
        (None, _) => "INSERT",
        (_, None) => "REMOVE",
        _ => "MODIFY",
    };
    let image = |item: Option<_>, kind: &str| {
        let shown = item.filter(|_| stream.view_type.contains(kind));
        shown.map(StoredItem::attributes).transpose()
    };
    let record = serde_json::to_string(&Record::<&Item> {
        event: event.to_owned(),
        is_expiry: origin.is_expiry,
        keys: &table.keys.key_of(item.attributes()?),
        old: image(old, "OLD")?,
        new: image(new, "NEW")?,
    })?;
    let bytes = ROW_BYTES + record.len();
    tx.count(&table.stored(table.id), 0, signed(bytes));
    tx.notify(&lock_name(&table.name));
    let sql = "INSERT INTO dynamodb_records VALUES ($1, next_id(), $2, $3, $4)";
    tx.execute(sql, params![table.id, origin.unix_ms, bytes, record])?;
    Ok(bytes as u64)
}

/// Deletes some of a table's records that are too old. Returns whether there may be more.
pub(super) fn trim(tx: &Transaction<'_>, name: &str, now_ms: u64) -> Result<bool, StoreError> {
    tx.lock([Lock::shared(lock_name(name))]);
    let Some(table) = Table::find(tx, name)? else {
        return Ok(false);
    };
    delete_oldest(tx, &table, now_ms)
}

/// Deletes some records that are too old at a time. Returns whether there may be more.
pub(super) fn delete_oldest(
    tx: &Transaction<'_>,
    table: &Table,
    now_ms: u64,
) -> Result<bool, StoreError> {
    let sql = "SELECT id, created FROM dynamodb_records WHERE container = $1 ORDER BY id LIMIT $2";
    let oldest = tx.query::<(i64, u64)>(sql, params![table.id, DELETED_MAX])?;
    let expired = oldest
        .iter()
        .take_while(|(_, created)| created + RETENTION_MS < now_ms);
    let Some((last, _)) = expired.last() else {
        return Ok(false);
    };
    let sql = "DELETE FROM dynamodb_records WHERE container = $1 AND id <= $2 RETURNING size";
    let deleted = tx.modify::<(i64,)>(sql, params![table.id, last])?;
    let bytes: i64 = deleted.iter().map(|(size,)| size).sum();
    tx.count(&table.stored(table.id), 0, -bytes);
    Ok(deleted.len() >= DELETED_MAX)
}

fn sequence_number(id: i64) -> String {
    (OFFSET + i128::from(id)).to_string()
}

fn missing(arn: &str) -> DynamoError {
    let text = format!("Requested resource not found: Stream: {arn} not found");
    RequestError::ResourceNotFound(text).into()
}

/// Returns the streams of a table that can still be read, the oldest first.
fn readable(table: &Table, now_ms: u64) -> impl Iterator<Item = &Stream> {
    let streams = table.streams.iter();
    streams.filter(move |one| {
        one.end
            .is_none_or(|(_, ended)| ended + RETENTION_MS >= now_ms)
    })
}

fn find(request: &Request, tx: &Transaction<'_>, arn: &str) -> Result<(Table, Stream)> {
    let table = request.find_table(tx, split_arn(arn)?.0)?;
    let table = table.ok_or_else(|| missing(arn))?;
    let is_it = |one: &&Stream| request.tables.scope.stream_arn(&table.name, &one.label()) == arn;
    let stream = readable(&table, request.now_ms).find(is_it).cloned();
    Ok((table, stream.ok_or_else(|| missing(arn))?))
}

/// Returns the value of a `Limit`, whose default is its maximum.
fn limit(requested: Option<i64>, maximum: usize) -> Result<usize> {
    match requested.map(usize::try_from) {
        None => Ok(maximum),
        Some(Ok(limit)) if (1..=maximum).contains(&limit) => Ok(limit),
        Some(_) => Err(invalid(format!("Limit must be between 1 and {maximum}"))),
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ListStreamsInput {
    table_name: Option<String>,
    limit: Option<i64>,
    exclusive_start_stream_arn: Option<String>,
}

/// Returns the streams that can be read, in the order of their tables and then of their labels.
pub(super) fn list(
    request: &Request,
    tx: &Transaction<'_>,
    input: &ListStreamsInput,
) -> Result<String> {
    let limit = limit(input.limit, 100)?;
    let start = input
        .exclusive_start_stream_arn
        .as_deref()
        .map(split_arn)
        .transpose()?;
    let start = start.map_or(("", ""), |(table, label)| {
        (table, label.unwrap_or_default())
    });
    let entries = |table: &Table| -> Vec<Value> {
        let labels = readable(table, request.now_ms).map(Stream::label);
        let entry = |label: String| {
            let arn = request.tables.scope.stream_arn(&table.name, &label);
            json!({ "StreamArn": arn, "StreamLabel": label, "TableName": table.name })
        };
        labels
            .filter(|label| (&*table.name, &**label) > start)
            .map(entry)
            .collect()
    };

    let mut streams = Vec::new();
    if let Some(name) = &input.table_name {
        streams.extend(
            request
                .find_table(tx, request.table_name(name)?)?
                .iter()
                .flat_map(entries),
        );
    } else {
        // Like the query below, this covers all accounts. The gateway selects the caller's tables.
        streams.extend(Table::find(tx, start.0)?.iter().flat_map(entries));
        let mut after = start.0.to_owned();
        while streams.len() <= limit {
            let mut tables = Table::with_expiring_data(tx, &after)?;
            streams.extend(tables.iter().flat_map(entries));
            let Some(last) = tables.pop() else {
                break;
            };
            after = last.name;
        }
    }
    let last = (streams.len() > limit).then(|| streams[limit - 1]["StreamArn"].clone());
    streams.truncate(limit);
    let mut response = json!({ "Streams": streams });
    if let Some(last) = last {
        response["LastEvaluatedStreamArn"] = last;
    }
    Ok(response.to_string())
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DescribeStreamInput {
    stream_arn: String,
    limit: Option<i64>,
    exclusive_start_shard_id: Option<String>,
}

/// Describes a stream with its only shard.
pub(super) fn describe(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DescribeStreamInput,
) -> Result<String> {
    limit(input.limit, 100)?;
    let (table, stream) = find(request, tx, &input.stream_arn)?;
    let mut range = json!({ "StartingSequenceNumber": sequence_number(stream.after + 1) });
    if let Some((end, _)) = stream.end {
        range["EndingSequenceNumber"] = sequence_number(end).into();
    }
    let shard = json!({ "ShardId": SHARD, "SequenceNumberRange": range });
    let shards = Vec::from_iter(input.exclusive_start_shard_id.is_none().then_some(shard));
    let description = json!({
        "StreamArn": input.stream_arn,
        "StreamLabel": stream.label(),
        "StreamStatus": if stream.end.is_some() { "DISABLED" } else { "ENABLED" },
        "StreamViewType": stream.view_type,
        "CreationRequestDateTime": stream.created / 1_000,
        "TableName": table.name,
        "KeySchema": table.definition()?.key_schema,
        "Shards": shards,
    });
    Ok(json!({ "StreamDescription": description }).to_string())
}

/// The content of a shard iterator.
#[derive(Clone, Serialize, Deserialize)]
struct Position {
    arn: String,
    /// The number that the next record is above.
    after: i64,
}

impl Position {
    fn encode(&self) -> Result<String> {
        Ok(BASE64_STANDARD.encode(serde_json::to_vec(self)?))
    }

    // Harmless: the caller rejects the iterator, and its details mean nothing to a client.
    fn decode(iterator: &str) -> Option<Self> {
        hearth_bounded::json::from_slice(&BASE64_STANDARD.decode(iterator).ok()?).ok()
    }
}

/// Returns the topic of the stream that a shard iterator reads.
pub(super) fn topic(iterator: &str) -> Option<String> {
    let position = Position::decode(iterator)?;
    position.arn.split('/').nth(1).map(lock_name)
}

/// Returns the number of a stream's last committed record, or else the number before its first.
fn last_id(tx: &Transaction<'_>, table: &Table, stream: &Stream) -> Result<i64> {
    let sql =
        "SELECT id FROM dynamodb_records WHERE container = $1 AND id < $2 ORDER BY id DESC LIMIT 1";
    let end = stream.end.map_or(i64::MAX, |(end, _)| end);
    let last = tx.first::<(i64,)>(sql, params![table.id, end])?;
    Ok(last.map_or(0, |(id,)| id).max(stream.after))
}

/// Reads the `SequenceNumber` of `GetShardIterator`.
fn requested_id(number: Option<&str>) -> Result<i64> {
    let text = "One or more parameter values were invalid: SequenceNumber cannot be null";
    let number = number.ok_or_else(|| invalid(text))?;
    // Harmless: the error below covers every invalid number.
    let id = number
        .parse::<i128>()
        .ok()
        .and_then(|n| i64::try_from(n.checked_sub(OFFSET)?).ok());
    id.filter(|id| *id > 0)
        .ok_or_else(|| invalid("Invalid SequenceNumber for the shard"))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct GetShardIteratorInput {
    stream_arn: String,
    shard_id: String,
    shard_iterator_type: String,
    sequence_number: Option<String>,
}

pub(super) fn iterator(
    request: &Request,
    tx: &Transaction<'_>,
    input: &GetShardIteratorInput,
) -> Result<String> {
    let (table, stream) = find(request, tx, &input.stream_arn)?;
    if input.shard_id != SHARD {
        let text = "Requested resource not found: Shard does not exist";
        return Err(RequestError::ResourceNotFound(text.to_owned()).into());
    }
    let after = match (
        input.shard_iterator_type.as_str(),
        input.sequence_number.as_deref(),
    ) {
        ("TRIM_HORIZON", None) => stream.after,
        ("LATEST", None) => last_id(tx, &table, &stream)?,
        ("TRIM_HORIZON" | "LATEST", Some(_)) => {
            let text = "One or more parameter values were invalid: SequenceNumber should not be \
                passed for this iterator type";
            return Err(invalid(text));
        }
        ("AT_SEQUENCE_NUMBER", number) => requested_id(number)? - 1,
        ("AFTER_SEQUENCE_NUMBER", number) => requested_id(number)?,
        (other, _) => return Err(invalid(format!("Invalid ShardIteratorType: {other}"))),
    };
    let position = Position {
        arn: input.stream_arn.clone(),
        after: after.max(stream.after),
    };
    Ok(json!({ "ShardIterator": position.encode()? }).to_string())
}

/// A record as clients get it.
#[derive(Serialize)]
struct Event {
    #[serde(flatten)]
    head: Value,
    dynamodb: StreamRecord,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct StreamRecord {
    keys: Box<RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new_image: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    old_image: Option<Box<RawValue>>,
    sequence_number: String,
    size_bytes: i64,
    stream_view_type: String,
    approximate_creation_date_time: f64,
}

/// A row of `dynamodb_records`.
struct RecordRow {
    id: i64,
    created_ms: u64,
    stored_bytes: i64,
    json: String,
}

impl FromRow for RecordRow {
    fn from_row(row: Vec<crate::store::Value>) -> Result<Self, StoreError> {
        let (id, created_ms, stored_bytes, json) = FromRow::from_row(row)?;
        Ok(Self {
            id,
            created_ms,
            stored_bytes,
            json,
        })
    }
}

fn event(region: &str, stream: &Stream, row: &RecordRow) -> Result<Event> {
    let record: Record<Box<RawValue>> = from_stored(&row.json)?;
    let mut head = json!({
        "eventID": format!("{:x}", md5::compute(format!("{}/{}", stream.created, row.id))),
        "eventName": record.event,
        "eventVersion": "1.1",
        "eventSource": "aws:dynamodb",
        "awsRegion": region,
    });
    if record.is_expiry {
        head["userIdentity"] =
            json!({ "PrincipalId": "dynamodb.amazonaws.com", "Type": "Service" });
    }
    let dynamodb = StreamRecord {
        keys: record.keys,
        new_image: record.new,
        old_image: record.old,
        sequence_number: sequence_number(row.id),
        size_bytes: row.stored_bytes - signed(ROW_BYTES),
        stream_view_type: stream.view_type.clone(),
        approximate_creation_date_time: (row.created_ms / 1_000) as f64,
    };
    Ok(Event { head, dynamodb })
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct GetRecordsResponse {
    records: Vec<Event>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_shard_iterator: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct GetRecordsInput {
    shard_iterator: String,
    limit: Option<i64>,
}

/// Returns the records after an iterator. A disabled stream ends with its last record.
pub(super) async fn records(request: Arc<Request>, input: GetRecordsInput) -> Result<String> {
    let rows_max = limit(input.limit, PAGE_RECORDS)?;
    let position = Position::decode(&input.shard_iterator);
    let position = position.ok_or_else(|| invalid("Invalid ShardIterator"))?;
    let (store, owner) = (&request.tables.store, request.owner.account());
    let (own, arn) = (Arc::clone(&request), position.arn.clone());
    let found = store.read(owner, move |tx| -> Result<_> {
        let (table, stream) = find(&own, tx, &arn)?;
        Ok((last_id(tx, &table, &stream)?, table, stream))
    });
    let (last, table, stream) = found.await?;
    if last <= position.after {
        let next = stream.end.is_none().then(|| position.encode());
        return Ok(serde_json::to_string(&GetRecordsResponse {
            records: Vec::new(),
            next_shard_iterator: next.transpose()?,
        })?);
    }
    // A writer with a smaller number than `last` may not have committed yet. It holds this lock.
    store.barrier(owner, lock_name(&table.name)).await?;
    let region = request.tables.scope.region.clone();
    let read = store.read(owner, move |tx| {
        let (rows, is_cut) = tx.page::<RecordRow>(Page {
            columns: "id, created, size, record",
            size: "size",
            source: "FROM dynamodb_records WHERE container = $1 AND id > $2 AND id <= $3 ORDER BY id",
            params: params![table.id, position.after, last],
            rows_max,
            bytes_max: PAGE_BYTES,
        })?;
        let next = Position {
            arn: position.arn.clone(),
            after: rows.last().filter(|_| is_cut).map_or(last, |row| row.id),
        };
        Ok(serde_json::to_string(&GetRecordsResponse {
            records: rows.iter().map(|row| event(&region, &stream, row)).collect::<Result<_>>()?,
            next_shard_iterator: Some(next.encode()?),
        })?)
    });
    read.await
}
