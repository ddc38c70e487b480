//! Creating, describing and configuring streams.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::records::time;
use super::shards::{self, ReshardPoint, Shard, find_by_hash_key};
use super::{
    KinesisError, OperationResult, Request, Stream, consumers, invalid, missing, owner_of,
};
use crate::store::{Lock, Page, from_stored, params};

/// The maximum number of streams of an account.
const STREAMS_MAX: u64 = 1_000;
/// A page of `ListStreams` ends early when it has read this much metadata.
const LIST_MAX_BYTES: u64 = 8 << 20;
/// The maximum number of open shards of a stream. AWS's default quotas are higher in some regions.
const SHARDS_MAX: usize = 1_000;
/// The maximum number of closed shards of a stream. They are deleted when their last records are.
const CLOSED_MAX: usize = 10_000;
/// The shards of a new stream in the on-demand mode.
const ON_DEMAND_SHARDS: usize = 4;
const TAGS_MAX: usize = 50;
const TAG_KEY_MAX_CHARS: usize = 128;
const TAG_VALUE_MAX_CHARS: usize = 256;
const KEY_ID_MAX_BYTES: usize = 2_048;
/// The retention period in hours: the default and the maximum.
const RETENTION: (i64, i64) = (24, 8_760);
/// The limit of a record's size in KiB: the default and the maximum.
pub(super) const RECORD_KIB: (usize, usize) = (1_024, 10_240);
/// "ALL" stands for these metrics.
const METRICS: [&str; 7] = [
    "IncomingBytes",
    "IncomingRecords",
    "IteratorAgeMilliseconds",
    "OutgoingBytes",
    "OutgoingRecords",
    "ReadProvisionedThroughputExceeded",
    "WriteProvisionedThroughputExceeded",
];

fn exceeded(text: String) -> KinesisError {
    KinesisError::Rejected("LimitExceededException", text)
}

/// Reads a shard count from the request member `member`, and checks that a stream may have that
/// many shards.
fn shard_count(request: &Request<'_, '_>, member: &str) -> Result<Option<usize>, KinesisError> {
    let Some(count) = request.number(member) else {
        return Ok(None);
    };
    match usize::try_from(count) {
        Ok(count @ 1..=SHARDS_MAX) => Ok(Some(count)),
        _ => Err(exceeded(format!(
            "A stream of this server has 1 to {SHARDS_MAX} shards, not {count}."
        ))),
    }
}

fn is_on_demand(request: &Request<'_, '_>) -> bool {
    let mode = request.input.get("StreamModeDetails");
    mode.is_some_and(|mode| mode["StreamMode"] == "ON_DEMAND")
}

fn record_size(request: &Request<'_, '_>) -> Result<Option<usize>, KinesisError> {
    let (least, max) = RECORD_KIB;
    match request.number("MaxRecordSizeInKiB").map(usize::try_from) {
        None => Ok(None),
        Some(Ok(size)) if (least..=max).contains(&size) => Ok(Some(size)),
        Some(_) => Err(invalid(format!(
            "MaxRecordSizeInKiB must be between {least} and {max}."
        ))),
    }
}

pub(super) fn set_record_size(request: &Request<'_, '_>) -> OperationResult {
    let size = record_size(request)?.ok_or_else(|| invalid("MaxRecordSizeInKiB is required."))?;
    change(request, |stream| {
        stream.record_max_kib = Some(size);
        Ok(())
    })
}

pub(super) fn create(request: &Request<'_, '_>) -> OperationResult {
    let (name, account) = (request.new_name("StreamName")?, request.account);
    let (tx, owner) = (request.tx, owner_of(name));
    tx.lock([Lock::exclusive(format!("kinesis/account/{owner}"))]);
    if request.named(name)?.is_some() {
        let text = format!("Stream {name} under account {account} already exists.");
        return Err(KinesisError::Rejected("ResourceInUseException", text));
    }
    let sql = "SELECT count(*) FROM kinesis_streams WHERE owner = $1";
    let (streams,) = tx.first::<(u64,)>(sql, params![owner])?.unwrap_or_default();
    if streams >= STREAMS_MAX {
        return Err(exceeded(format!(
            "An account can have {STREAMS_MAX} streams. Delete one first."
        )));
    }
    let (id, is_on_demand) = (tx.next_id()?, is_on_demand(request));
    let count = match shard_count(request, "ShardCount")? {
        Some(count) => count,
        None if is_on_demand => ON_DEMAND_SHARDS,
        None => 1,
    };
    let mut stream = Stream {
        name: name.to_owned(),
        arn: format!("arn:aws:kinesis:{}:{account}:stream/{name}", request.region),
        created: request.now,
        is_on_demand,
        retention_hours: RETENTION.0,
        record_max_kib: record_size(request)?,
        shards: shards::first(count, id),
        ..Stream::default()
    };
    add_tags(request, &mut stream.tags)?;
    request.save(id, &stream)
}

/// Deletes a stream. Its records may be very many, so `retention` deletes them later.
pub(super) fn delete(request: &Request<'_, '_>) -> OperationResult {
    let (id, stream) = request.stream()?;
    let with_consumers = request.input.get("EnforceConsumerDeletion");
    if !stream.consumers.is_empty() && with_consumers != Some(&Value::Bool(true)) {
        let (name, account) = (&stream.name, request.account);
        let text = format!(
            "Stream {name} under account {account} has registered consumers. Deregister them, or set EnforceConsumerDeletion."
        );
        return Err(KinesisError::Rejected("ResourceInUseException", text));
    }
    let tx = request.tx;
    tx.uncount(&stream.resource(id))?;
    tx.execute("DELETE FROM kinesis_streams WHERE id = $1", params![id])?;
    tx.execute("INSERT INTO kinesis_deleted VALUES ($1)", params![id])?;
    stream.notify(tx, id);
    Ok(Value::Null)
}

/// Returns the members that all descriptions of a stream have.
fn common_description(stream: &Stream) -> Value {
    let mode = if stream.is_on_demand {
        "ON_DEMAND"
    } else {
        "PROVISIONED"
    };
    json!({
        "StreamName": stream.name,
        "StreamARN": stream.arn,
        "StreamStatus": "ACTIVE",
        "StreamModeDetails": { "StreamMode": mode },
        "StreamCreationTimestamp": time(stream.created),
    })
}

fn described(stream: &Stream) -> Value {
    let mut shown = common_description(stream);
    shown["RetentionPeriodHours"] = stream.retention_hours.into();
    shown["EnhancedMonitoring"] = json!([{ "ShardLevelMetrics": stream.metrics }]);
    match &stream.encryption_key {
        None => shown["EncryptionType"] = "NONE".into(),
        Some(key) => {
            shown["EncryptionType"] = "KMS".into();
            shown["KeyId"] = key.as_str().into();
        }
    }
    shown
}

pub(super) fn summary(request: &Request<'_, '_>) -> OperationResult {
    let (_, stream) = request.stream()?;
    let mut shown = described(&stream);
    shown["OpenShardCount"] = stream.open_shards().into();
    shown["MaxRecordSizeInKiB"] = stream.record_max_kib.unwrap_or(RECORD_KIB.0).into();
    shown["ConsumerCount"] = stream.consumers.len().into();
    Ok(json!({ "StreamDescriptionSummary": shown }))
}

/// Returns a page of shards after the one with an id, and whether more follow.
fn page<'s>(
    shards: impl Iterator<Item = &'s Shard>,
    after: Option<&str>,
    limit: usize,
) -> (Vec<&'s Shard>, bool) {
    // Shard ids are zero-padded to the same length, so comparing them as strings gives their
    // numeric order.
    let mut rest = shards.filter(|shard| after.is_none_or(|after| shard.id().as_str() > after));
    let page: Vec<&Shard> = rest.by_ref().take(limit).collect();
    (page, rest.next().is_some())
}

pub(super) fn describe(request: &Request<'_, '_>) -> OperationResult {
    let (_, stream) = request.stream()?;
    let after = request.text("ExclusiveStartShardId");
    let (shards, has_more) = page(stream.shards.iter(), after, request.limit("Limit", 100));
    let mut shown = described(&stream);
    shown["Shards"] = shards.into_iter().map(Shard::shown).collect();
    shown["HasMoreShards"] = has_more.into();
    Ok(json!({ "StreamDescription": shown }))
}

pub(super) fn list_shards(request: &Request<'_, '_>) -> OperationResult {
    let token = request.text("NextToken");
    // A token has the name of the stream and the last shard of the previous page.
    let read = token.and_then(|token| String::from_utf8(STANDARD.decode(token).ok()?).ok());
    let started = read.as_deref().and_then(|text| text.split_once('/'));
    let (stream, after) = match (token, started) {
        (None, _) => (request.stream()?.1, request.text("ExclusiveStartShardId")),
        (Some(_), Some((name, after))) => {
            let found = request.named(name)?;
            let found = found.ok_or_else(|| missing(format!("Stream {name} not found.")))?;
            (found.1, Some(after))
        }
        (Some(_), None) => return Err(invalid("Invalid NextToken.")),
    };
    let filter = request.input.get("ShardFilter").unwrap_or(&Value::Null);
    let kind = filter["Type"].as_str().unwrap_or_default();
    let after = match kind {
        "AFTER_SHARD_ID" => after.or_else(|| filter["ShardId"].as_str()),
        _ => after,
    };
    // Only `AT_LATEST` excludes closed shards. The other filter types start at the oldest retained
    // record, and so include every shard that has not expired.
    let is_latest = kind == "AT_LATEST";
    let shards = stream.shards.iter();
    let shards = shards.filter(|shard| !is_latest || shard.closed.is_none());
    let (shards, has_more) = page(shards, after, request.limit("MaxResults", 1_000));
    let last = shards.last().map(|shard| shard.id()).unwrap_or_default();
    let mut response = json!({ "Shards": shards.into_iter().map(Shard::shown).collect::<Value>() });
    if has_more {
        response["NextToken"] = STANDARD.encode(format!("{}/{last}", stream.name)).into();
    }
    Ok(response)
}

pub(super) fn list(request: &Request<'_, '_>) -> OperationResult {
    let after = request.text("NextToken");
    let after = after.or_else(|| request.text("ExclusiveStartStreamName"));
    let limit = request.limit("Limit", 100);
    let (rows, has_more) = request.tx.page::<(String,)>(Page {
        columns: "document",
        size: "octet_length(document)",
        source: "FROM kinesis_streams WHERE name > $1 ORDER BY name",
        params: params![after.unwrap_or_default()],
        rows_max: limit + 1,
        bytes_max: LIST_MAX_BYTES,
    })?;
    let mut streams = Vec::new();
    for (document,) in rows {
        streams.push(from_stored::<Stream>(&document)?);
    }
    streams.truncate(limit);
    let names: Vec<&str> = streams.iter().map(|stream| stream.name.as_str()).collect();
    let mut response = json!({
        "StreamNames": names,
        "StreamSummaries": streams.iter().map(common_description).collect::<Value>(),
        "HasMoreStreams": has_more,
    });
    if let Some(last) = names.last().filter(|_| has_more) {
        response["NextToken"] = (*last).into();
    }
    Ok(response)
}

pub(super) fn limits(request: &Request<'_, '_>) -> OperationResult {
    let sql = "SELECT CAST(coalesce(sum(open_shards), 0) AS BIGINT),
        CAST(coalesce(sum(is_on_demand), 0) AS BIGINT) FROM kinesis_streams WHERE owner = $1";
    let sums = request
        .tx
        .first::<(u64, u64)>(sql, params![request.owner.account()])?;
    let (open, on_demand) = sums.unwrap_or_default();
    Ok(json!({
        "ShardLimit": SHARDS_MAX,
        "OpenShardCount": open,
        "OnDemandStreamCount": on_demand,
        "OnDemandStreamCountLimit": 50,
    }))
}

/// Changes the stream of a request.
fn change(
    request: &Request<'_, '_>,
    work: impl FnOnce(&mut Stream) -> Result<(), KinesisError>,
) -> OperationResult {
    let (id, mut stream) = request.stream()?;
    work(&mut stream)?;
    request.save(id, &stream)
}

/// Changes the shards of the stream of a request, and returns the stream.
fn reshard(
    request: &Request<'_, '_>,
    work: impl FnOnce(&mut Stream, ReshardPoint) -> Result<(), KinesisError>,
) -> Result<Stream, KinesisError> {
    let (id, mut stream) = request.stream()?;
    let moment = ReshardPoint {
        at: request.now,
        last: request.tx.next_id()?,
    };
    work(&mut stream, moment)?;
    let closed = stream.shards.len() - stream.open_shards();
    if stream.open_shards() > SHARDS_MAX || closed > CLOSED_MAX {
        return Err(exceeded(format!(
            "A stream of this server has at most {SHARDS_MAX} open shards, and {CLOSED_MAX} closed ones whose records are kept."
        )));
    }
    request.save(id, &stream)?;
    Ok(stream)
}

pub(super) fn scale(request: &Request<'_, '_>) -> OperationResult {
    let count = shard_count(request, "TargetShardCount")?;
    let count = count.ok_or_else(|| invalid("TargetShardCount is required."))?;
    let mut before = 0;
    let stream = reshard(request, |stream, moment| {
        before = stream.open_shards();
        shards::scale(&mut stream.shards, count, moment);
        Ok(())
    })?;
    Ok(json!({
        "StreamName": stream.name,
        "StreamARN": stream.arn,
        "CurrentShardCount": before,
        "TargetShardCount": count,
    }))
}

/// Returns the number of the open shard that a member names.
fn shard(request: &Request<'_, '_>, stream: &Stream, member: &str) -> Result<i64, KinesisError> {
    let id = request.required(member)?;
    let found = stream.shards.iter().find(|shard| shard.id() == id);
    let found = found.ok_or_else(|| {
        let (name, account) = (&stream.name, request.account);
        missing(format!(
            "Could not find shard {id} in stream {name} under account {account}."
        ))
    })?;
    Ok(found.number)
}

pub(super) fn split(request: &Request<'_, '_>) -> OperationResult {
    reshard(request, |stream, moment| {
        let number = shard(request, stream, "ShardToSplit")?;
        let key = request.required("NewStartingHashKey")?;
        let key = key.parse().ok().filter(|key| {
            let parent = find_by_hash_key(&stream.shards, *key);
            parent.is_some_and(|parent| parent.number == number && parent.keys.0 < *key)
        });
        let text = "NewStartingHashKey must be in the range of an open shard, and not its start.";
        let key = key.ok_or_else(|| invalid(text))?;
        shards::split(&mut stream.shards, key, moment);
        Ok(())
    })?;
    Ok(Value::Null)
}

pub(super) fn merge(request: &Request<'_, '_>) -> OperationResult {
    reshard(request, |stream, moment| {
        let one = shard(request, stream, "ShardToMerge")?;
        let other = shard(request, stream, "AdjacentShardToMerge")?;
        if shards::merge(&mut stream.shards, one, other, moment) {
            return Ok(());
        }
        let (name, account) = (&stream.name, request.account);
        let (one, other) = (shards::id(one), shards::id(other));
        Err(invalid(format!(
            "Shards {one} and {other} in stream {name} under account {account} are not an adjacent pair of shards eligible for merging"
        )))
    })?;
    Ok(Value::Null)
}

pub(super) fn set_mode(request: &Request<'_, '_>) -> OperationResult {
    change(request, |stream| {
        stream.is_on_demand = is_on_demand(request);
        Ok(())
    })
}

/// Changes the retention period. The new number of hours must differ from the current one in the
/// requested direction.
fn change_retention(request: &Request<'_, '_>, is_longer: bool) -> OperationResult {
    change(request, |stream| {
        let hours = request.number("RetentionPeriodHours").unwrap_or_default();
        let (least, max) = if is_longer {
            (stream.retention_hours, RETENTION.1)
        } else {
            (RETENTION.0, stream.retention_hours)
        };
        if hours < least || hours > max {
            return Err(invalid(format!(
                "Requested retention period ({hours} hours) must be between {least} and {max} hours."
            )));
        }
        stream.retention_hours = hours;
        Ok(())
    })
}

pub(super) fn retain_longer(request: &Request<'_, '_>) -> OperationResult {
    change_retention(request, true)
}

pub(super) fn retain_shorter(request: &Request<'_, '_>) -> OperationResult {
    change_retention(request, false)
}

pub(super) fn encrypt(request: &Request<'_, '_>) -> OperationResult {
    change(request, |stream| {
        let key = request.required("KeyId")?;
        if key.len() > KEY_ID_MAX_BYTES {
            return Err(invalid(format!(
                "KeyId has at most {KEY_ID_MAX_BYTES} characters."
            )));
        }
        stream.encryption_key = Some(key.to_owned());
        Ok(())
    })
}

pub(super) fn decrypt(request: &Request<'_, '_>) -> OperationResult {
    change(request, |stream| {
        stream.encryption_key = None;
        Ok(())
    })
}

/// Changes the shard-level metrics that a stream reports as enabled.
fn set_metrics(
    request: &Request<'_, '_>,
    work: impl FnOnce(&mut BTreeSet<String>, BTreeSet<String>),
) -> OperationResult {
    let (id, mut stream) = request.stream()?;
    let requested = request.input.get("ShardLevelMetrics");
    let requested = requested.and_then(Value::as_array).into_iter().flatten();
    let requested: Vec<&str> = requested.filter_map(Value::as_str).collect();
    let known = METRICS.iter();
    let known = known.filter(|metric| requested.contains(metric) || requested.contains(&"ALL"));
    let before = stream.metrics.clone();
    work(
        &mut stream.metrics,
        known.map(|metric| (*metric).to_owned()).collect(),
    );
    request.save(id, &stream)?;
    Ok(json!({
        "StreamName": stream.name,
        "StreamARN": stream.arn,
        "CurrentShardLevelMetrics": before,
        "DesiredShardLevelMetrics": stream.metrics,
    }))
}

pub(super) fn monitor(request: &Request<'_, '_>) -> OperationResult {
    set_metrics(request, |metrics, requested| metrics.extend(requested))
}

pub(super) fn unmonitor(request: &Request<'_, '_>) -> OperationResult {
    set_metrics(request, |metrics, requested| {
        metrics.retain(|metric| !requested.contains(metric));
    })
}

pub(super) fn add_tags(
    request: &Request<'_, '_>,
    tags: &mut BTreeMap<String, String>,
) -> Result<(), KinesisError> {
    let added = request.input.get("Tags").and_then(Value::as_object);
    for (key, value) in added.into_iter().flatten() {
        let value = value.as_str().unwrap_or_default();
        if key.chars().count() > TAG_KEY_MAX_CHARS || value.chars().count() > TAG_VALUE_MAX_CHARS {
            return Err(invalid(format!(
                "The key of a tag has at most {TAG_KEY_MAX_CHARS} characters, and its value at most {TAG_VALUE_MAX_CHARS}."
            )));
        }
        tags.insert(key.clone(), value.to_owned());
    }
    if tags.len() > TAGS_MAX {
        Err(exceeded(format!("A resource has at most {TAGS_MAX} tags.")))
    } else {
        Ok(())
    }
}

/// Returns the tags of the consumer that a request names, or else those of the stream.
fn named_tags<'s>(
    request: &Request<'_, '_>,
    stream: &'s mut Stream,
) -> Result<&'s mut BTreeMap<String, String>, KinesisError> {
    if request
        .text("ResourceARN")
        .is_some_and(|arn| arn.split('/').nth(2).is_some())
    {
        let (name, _) = consumers::find_consumer(request, stream)?;
        return Ok(stream.consumer_tags.entry(name).or_default());
    }
    Ok(&mut stream.tags)
}

pub(super) fn tag(request: &Request<'_, '_>) -> OperationResult {
    change(request, |stream| {
        add_tags(request, named_tags(request, stream)?)
    })
}

pub(super) fn untag(request: &Request<'_, '_>) -> OperationResult {
    change(request, |stream| {
        let tags = named_tags(request, stream)?;
        let keys = request.input.get("TagKeys").and_then(Value::as_array);
        for key in keys.into_iter().flatten().filter_map(Value::as_str) {
            tags.remove(key);
        }
        Ok(())
    })
}

pub(super) fn tags(request: &Request<'_, '_>) -> OperationResult {
    let (_, mut stream) = request.stream()?;
    let tags = named_tags(request, &mut stream)?.iter();
    let tags: Value = tags
        .map(|(key, value)| json!({ "Key": key, "Value": value }))
        .collect();
    Ok(json!({ "Tags": tags, "HasMoreTags": false }))
}
