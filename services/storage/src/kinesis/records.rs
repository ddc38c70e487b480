//! Records and the iterators that read them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::types::Timestamp;
use hearth_kinesis::model::{
    GetRecordsInput, GetShardIteratorInput, PutRecordInput, PutRecordsInput, StartingPosition,
    SubscribeToShardInput, codes,
};
use serde_json::{Value, json};

use super::selector::ConsumerSelector;
use super::shards::{Shard, find_by_hash_key, id};
use super::streams::RECORD_KIB;
use super::{
    KinesisError, OperationResult, Request, Stream, consumers, invalid, missing, page_size,
};
use crate::store::{Lock, Page, from_stored, internal, params};

/// The prefix of sequence numbers. AWS's numbers have 56 digits, too.
const FIRST_DIGITS: &str = "49";
/// The maximum number of records in a `GetRecords` response.
const GET_MAX: usize = 10_000;
/// "The maximum size of data that GetRecords can return is 10 MB."
const GET_MAX_BYTES: u64 = 10 << 20;
/// The maximum data in one subscription event. Clients read messages of at most 16 MB, and each
/// subscription holds an event in memory.
const EVENT_MAX_BYTES: u64 = 2 << 20;
/// "A shard iterator expires 5 minutes after it is returned to the requester."
const ITERATOR_MS: i64 = 300_000;
/// The bytes that a record counts for besides its key and its data.
pub(super) const OVERHEAD_BYTES: usize = 64;

/// Returns the sequence number of a record.
pub(super) fn sequence(number: i64) -> String {
    format!("{FIRST_DIGITS}{number:054}")
}

/// Parses a sequence number into the record's id.
fn number(sequence: &str) -> Option<i64> {
    sequence.strip_prefix(FIRST_DIGITS)?.parse().ok()
}

/// Converts milliseconds since 1970 to the seconds that responses use.
pub(super) fn time(unix_ms: i64) -> Value {
    let text = format!("{}.{:03}", unix_ms / 1_000, unix_ms % 1_000);
    // Harmless: the text is a number, because the time is after 1970.
    from_stored(&text).unwrap_or(Value::Null)
}

pub(super) fn unix_ms(time: Timestamp) -> i64 {
    time.0.unix_timestamp() * 1_000 + i64::from(time.0.millisecond())
}

/// Ends a request that only asks whether it would succeed. It must follow all checks.
fn end_dry_run(dry_run: Option<bool>) -> Result<(), KinesisError> {
    if dry_run == Some(true) {
        let text = "The request would have succeeded, but DryRun was set.".to_owned();
        return Err(KinesisError::Rejected(codes::DRY_RUN_OPERATION, text));
    }
    Ok(())
}

/// A valid record that is not written yet.
struct NewRecord<'a> {
    shard: i64,
    key: &'a str,
    data: &'a [u8],
}

/// Checks a record of a request, and finds its shard.
fn check<'a>(
    stream: &Stream,
    data: &'a [u8],
    key: Option<&'a str>,
    explicit_hash: Option<&str>,
) -> Result<NewRecord<'a>, KinesisError> {
    let key = key.ok_or_else(|| invalid("A record of this stream needs a PartitionKey."))?;
    let max_kib = stream.record_max_kib.unwrap_or(RECORD_KIB);
    if data.len() > max_kib << 10 {
        return Err(invalid(format!(
            "Record size must be at most {max_kib} KiB."
        )));
    }
    let hash = match explicit_hash {
        None => u128::from_be_bytes(md5::compute(key).0),
        Some(hash) => hash.parse().map_err(|_| {
            invalid(format!(
                "Invalid ExplicitHashKey. ExplicitHashKey must be in the range: [0, 2^128-1]. Specified value was {hash}"
            ))
        })?,
    };
    let shard = find_by_hash_key(&stream.shards, hash).map_or(0, |shard| shard.number);
    Ok(NewRecord { shard, key, data })
}

/// Writes one or more records, and returns the shard and the sequence number of each.
fn write(
    request: &Request<'_, '_>,
    id: i64,
    stream: &Stream,
    records: &[NewRecord<'_>],
) -> Result<Vec<Value>, KinesisError> {
    let tx = request.tx;
    tx.lock(records.iter().map(|record| {
        let group = record.shard.unsigned_abs() % Lock::ITEMS_MAX as u64;
        Lock::exclusive(format!("kinesis/shards/{id}/{group}"))
    }));
    // With all numbers from one query, the inserts need no result and are sent with the commit.
    let sql = "WITH RECURSIVE numbers (n) AS
        (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < $1) SELECT next_id() FROM numbers";
    let mut numbers = tx.query::<(i64,)>(sql, params![records.len()])?;
    numbers.sort_unstable();
    let (mut written, resource) = (Vec::with_capacity(records.len()), stream.resource(id));
    for (NewRecord { shard, key, data }, (number,)) in records.iter().zip(numbers) {
        tx.execute(
            "INSERT INTO kinesis_records VALUES ($1, $2, $3, $4, $5, $6)",
            params![id, shard, number, request.now, key.as_bytes(), data],
        )?;
        let bytes = i64::try_from(OVERHEAD_BYTES + key.len() + data.len()).map_err(internal)?;
        tx.count(&resource, 1, bytes);
        written.push(json!({
            "ShardId": super::shards::id(*shard),
            "SequenceNumber": sequence(number),
        }));
    }
    stream.notify(tx, id);
    Ok(written)
}

fn encrypted(mut response: Value, stream: &Stream) -> Value {
    if stream.encryption_key.is_some() {
        response["EncryptionType"] = "KMS".into();
    }
    response
}

pub(super) fn put(request: &Request<'_, '_>, input: &PutRecordInput) -> OperationResult {
    let (id, stream) = request.stream(input)?;
    let (key, hash) = (&input.partition_key, &input.explicit_hash_key);
    let record = check(&stream, &input.data, key.as_deref(), hash.as_deref())?;
    end_dry_run(input.dry_run)?;
    let mut written = write(request, id, &stream, &[record])?;
    Ok(encrypted(written.pop().unwrap_or_default(), &stream))
}

pub(super) fn put_all(request: &Request<'_, '_>, input: &PutRecordsInput) -> OperationResult {
    let (id, stream) = request.stream(input)?;
    let mut checked = Vec::with_capacity(input.records.len());
    for record in &input.records {
        let (key, hash) = (&record.partition_key, &record.explicit_hash_key);
        checked.push(check(
            &stream,
            &record.data,
            key.as_deref(),
            hash.as_deref(),
        )?);
    }
    end_dry_run(input.dry_run)?;
    let written = write(request, id, &stream, &checked)?;
    let response = json!({ "FailedRecordCount": 0, "Records": written });
    Ok(encrypted(response, &stream))
}

pub(super) fn iterator(
    request: &Request<'_, '_>,
    input: &GetShardIteratorInput,
) -> OperationResult {
    let (id, stream) = request.stream(input)?;
    let position = StartingPosition {
        type_: input.shard_iterator_type.clone(),
        sequence_number: input.starting_sequence_number.clone(),
        timestamp: input.timestamp,
    };
    let iterator = find_position(request, id, &stream, &input.shard_id, &position)?;
    end_dry_run(input.dry_run)?;
    Ok(json!({ "ShardIterator": iterator }))
}

/// Returns the iterator for a position in a shard. It holds the number of the record after which
/// reading starts.
fn find_position(
    request: &Request<'_, '_>,
    stream_id: i64,
    stream: &Stream,
    shard_id: &str,
    position: &StartingPosition,
) -> Result<String, KinesisError> {
    let (name, account) = (&stream.name, request.account);
    let shard = stream.shards.iter().find(|shard| shard.id() == shard_id);
    let shard = shard.ok_or_else(|| {
        missing(format!(
            "Shard {shard_id} in stream {name} under account {account} does not exist"
        ))
    })?;

    let after = match position.type_.as_str() {
        "TRIM_HORIZON" => shard.after,
        "LATEST" => latest(request, stream_id, shard)?,
        "AT_TIMESTAMP" => {
            let at = position.timestamp.ok_or_else(|| {
                invalid("Must specify timestamp parameter for iterator of type AT_TIMESTAMP.")
            })?;
            before(request, stream_id, shard, at)?
        }
        kind => {
            let requested = position.sequence_number.as_deref().unwrap_or_default();
            let requested_number = number(requested).ok_or_else(|| {
                invalid(format!(
                    "StartingSequenceNumber {requested} used in GetShardIterator on shard {shard_id} in stream {name} under account {account} is invalid."
                ))
            })?;
            requested_number.saturating_sub(i64::from(kind == "AT_SEQUENCE_NUMBER"))
        }
    };
    let after = after.max(shard.after);
    Ok(encode_iterator(stream_id, shard.number, after, request.now))
}

/// Returns the number of the last record of a shard. A later number of another shard is no safe
/// position, because this shard may still get records below it.
fn latest(request: &Request<'_, '_>, stream: i64, shard: &Shard) -> Result<i64, KinesisError> {
    let sql = "SELECT id FROM kinesis_records WHERE stream = $1 AND shard = $2
        ORDER BY id DESC LIMIT 1";
    let found = request
        .tx
        .first::<(i64,)>(sql, params![stream, shard.number])?;
    Ok(found.map_or(shard.after, |(last,)| last))
}

/// Returns the position before the first record that came at or after a time.
fn before(
    request: &Request<'_, '_>,
    stream: i64,
    shard: &Shard,
    at: Timestamp,
) -> Result<i64, KinesisError> {
    // The times of concurrent writers are not quite in the order of their numbers.
    let sql = "SELECT min(id) FROM (SELECT id FROM kinesis_records
        WHERE stream = $1 AND arrived >= $2 ORDER BY arrived LIMIT 10000) AS earliest";
    let found = request
        .tx
        .first::<(Option<i64>,)>(sql, params![stream, unix_ms(at)])?;
    let last = latest(request, stream, shard)?;
    let first = found.and_then(|(first,)| first);
    Ok(first.map_or(last, |first| last.min(first - 1)))
}

fn encode_iterator(stream: i64, shard: i64, after: i64, now: i64) -> String {
    STANDARD.encode(format!("{stream}/{shard}/{after}/{now}"))
}

/// Parses a shard iterator into its four numbers: the stream, the shard, the record after which
/// reading starts, and the iterator's creation time. As on AWS, the iterator may be in quotation
/// marks.
pub(super) fn read(iterator: &str) -> Option<[i64; 4]> {
    let iterator = iterator.trim_matches('"');
    let text = String::from_utf8(STANDARD.decode(iterator).ok()?).ok()?;
    let parts: Option<Vec<i64>> = text.split('/').map(|part| part.parse().ok()).collect();
    parts?.try_into().ok()
}

pub(super) fn get(request: &Request<'_, '_>, input: &GetRecordsInput) -> OperationResult {
    let limit = page_size(input.limit, GET_MAX);
    let response = page(request, &input.shard_iterator, limit, GET_MAX_BYTES)?;
    end_dry_run(input.dry_run)?;
    Ok(response)
}

/// Returns records and the next iterator. A closed shard ends with its last record.
fn page(
    request: &Request<'_, '_>,
    iterator: &str,
    limit: usize,
    max_bytes: u64,
) -> OperationResult {
    let Some([stream_id, number, mut after, created]) = read(iterator) else {
        return Err(invalid("Invalid ShardIterator."));
    };
    if request.now.saturating_sub(created) > ITERATOR_MS {
        let text = "Iterator expired. An iterator lives for 300000 milliseconds.";
        return Err(KinesisError::Rejected(
            codes::EXPIRED_ITERATOR,
            text.to_owned(),
        ));
    }
    let sql = "SELECT document FROM kinesis_streams WHERE id = $1";
    let found = request.tx.first::<(String,)>(sql, params![stream_id])?;
    let (document,) =
        found.ok_or_else(|| missing("The stream of the iterator no longer exists."))?;
    let stream: Stream = from_stored(&document)?;
    request.check_owner(&stream.name)?;
    // A page that is cut ends with the first record that does not fit.
    let (mut rows, is_cut) = request.tx.page::<(i64, i64, String, Vec<u8>)>(Page {
        columns: "id, arrived, partition_key, data",
        size: "octet_length(data)",
        source: "FROM kinesis_records WHERE stream = $1 AND shard = $2 AND id > $3 ORDER BY id",
        params: params![stream_id, number, after],
        rows_max: limit + 1,
        bytes_max: max_bytes,
    })?;
    let unread = if is_cut && rows.len() > 1 {
        rows.pop()
    } else {
        None
    };
    let behind = unread.map_or(0, |(_, arrived, ..)| (request.now - arrived).max(0));
    let mut records = Vec::with_capacity(rows.len());
    for (record_id, arrived, key, data) in rows {
        after = record_id;
        let record = json!({
            "SequenceNumber": sequence(after),
            "ApproximateArrivalTimestamp": time(arrived),
            "Data": STANDARD.encode(data),
            "PartitionKey": key,
        });
        records.push(encrypted(record, &stream));
    }
    let mut response = json!({ "Records": records, "MillisBehindLatest": behind });
    let shard = stream.shards.iter().find(|shard| shard.number == number);
    if !is_cut && shard.is_none_or(|shard| shard.closed.is_some()) {
        response["ChildShards"] = children(&stream, number);
    } else {
        response["NextShardIterator"] =
            encode_iterator(stream_id, number, after, request.now).into();
    }
    Ok(response)
}

/// Returns the next event of a subscription: records, and the position after them.
pub(super) fn subscribe(
    request: &Request<'_, '_>,
    input: &SubscribeToShardInput,
) -> OperationResult {
    let consumer = ConsumerSelector::from_arn(&input.consumer_arn);
    let (id, stream) = request.stream(consumer)?;
    consumers::find(request, &stream, consumer)?;
    let position = &input.starting_position;
    let iterator = find_position(request, id, &stream, &input.shard_id, position)?;
    end_dry_run(input.dry_run)?;

    let mut event = page(request, &iterator, GET_MAX, EVENT_MAX_BYTES)?;
    let next = event["NextShardIterator"].as_str().and_then(read);
    if let (Some([_, _, after, _]), Some(event)) = (next, event.as_object_mut()) {
        event.remove("NextShardIterator");
        let number = sequence(after).into();
        event.insert("ContinuationSequenceNumber".to_owned(), number);
    }
    Ok(event)
}

/// Returns the child shards that took over the hash keys of a closed shard.
fn children(stream: &Stream, number: i64) -> Value {
    let children = stream.shards.iter();
    let children = children.filter(|shard| shard.parents.contains(&number));
    let shown = children.map(|shard| {
        let parents: Vec<String> = shard.parents.iter().map(|parent| id(*parent)).collect();
        let keys = &shard.shown()["HashKeyRange"];
        json!({ "ShardId": shard.id(), "ParentShards": parents, "HashKeyRange": keys })
    });
    shown.collect()
}
