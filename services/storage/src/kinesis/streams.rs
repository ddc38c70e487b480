//! Creating, describing and configuring streams.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_kinesis::model::{
    CreateStreamInput, DecreaseStreamRetentionPeriodInput, DeleteStreamInput, DescribeLimitsInput,
    DescribeStreamInput, DescribeStreamSummaryInput, DisableEnhancedMonitoringInput,
    EnableEnhancedMonitoringInput, IncreaseStreamRetentionPeriodInput, ListShardsInput,
    ListStreamsInput, MergeShardsInput, ShardFilter, SplitShardInput, StartStreamEncryptionInput,
    StopStreamEncryptionInput, StreamModeDetails, UpdateMaxRecordSizeInput, UpdateShardCountInput,
    UpdateStreamModeInput, codes,
};
use serde_json::{Value, json};

use super::records::{time, unix_ms};
use super::selector::StreamSelector;
use super::shards::{self, Period, ReshardPoint, Shard, find_by_hash_key};
use super::{
    HOUR_MS, KinesisError, OperationResult, Request, Stream, exceeded, invalid, missing, owner_of,
    page_size, tags,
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
/// The retention period in hours: the default and the maximum.
const RETENTION: (i64, i64) = (24, 8_760);
/// The default limit of a record's size.
pub(super) const RECORD_KIB: usize = 1_024;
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

/// Checks that a stream may have this many shards.
fn shard_count(count: i32) -> Result<usize, KinesisError> {
    match usize::try_from(count) {
        Ok(count @ 1..=SHARDS_MAX) => Ok(count),
        _ => Err(exceeded(format!(
            "A stream of this server has 1 to {SHARDS_MAX} shards, not {count}."
        ))),
    }
}

fn is_on_demand(details: &StreamModeDetails) -> bool {
    details.stream_mode == "ON_DEMAND"
}

fn record_size(kib: i32) -> usize {
    kib.unsigned_abs() as usize
}

pub(super) fn set_record_size(
    request: &Request<'_, '_>,
    input: &UpdateMaxRecordSizeInput,
) -> OperationResult {
    let arn = input.stream_arn.as_deref();
    request.change(StreamSelector { name: None, arn }, |stream| {
        stream.record_max_kib = Some(record_size(input.max_record_size_in_ki_b));
        Ok(())
    })
}

pub(super) fn create(request: &Request<'_, '_>, input: &CreateStreamInput) -> OperationResult {
    if input.record_distribution_strategy.as_deref() == Some("AUTO") {
        return Err(invalid(
            "Hearth does not have the RecordDistributionStrategy AUTO. Use random partition keys.",
        ));
    }

    let (name, account) = (&input.stream_name, request.account);
    let (tx, owner) = (request.tx, owner_of(name));
    tx.lock([Lock::exclusive(format!("kinesis/account/{owner}"))]);
    if request.named(name)?.is_some() {
        let text = format!("Stream {name} under account {account} already exists.");
        return Err(KinesisError::Rejected(codes::RESOURCE_IN_USE, text));
    }
    let sql = "SELECT count(*) FROM kinesis_streams WHERE owner = $1";
    let (streams,) = tx.first::<(u64,)>(sql, params![owner])?.unwrap_or_default();
    if streams >= STREAMS_MAX {
        return Err(exceeded(format!(
            "An account can have {STREAMS_MAX} streams. Delete one first."
        )));
    }

    let id = tx.next_id()?;
    let is_on_demand = input.stream_mode_details.as_ref().is_some_and(is_on_demand);
    let count = match input.shard_count {
        Some(count) => shard_count(count)?,
        None if is_on_demand => ON_DEMAND_SHARDS,
        None => 1,
    };
    let mut stream = Stream {
        name: name.clone(),
        arn: [request.arn_prefix, name].concat(),
        created: request.now,
        is_on_demand,
        retention_hours: RETENTION.0,
        record_max_kib: input.max_record_size_in_ki_b.map(record_size),
        shards: shards::first(count, id),
        ..Stream::default()
    };
    tags::extend(&mut stream.tags, input.tags.as_ref())?;
    request.save(id, &stream)
}

/// Deletes a stream. Its records may be very many, so `retention` deletes them later.
pub(super) fn delete(request: &Request<'_, '_>, input: &DeleteStreamInput) -> OperationResult {
    let (id, stream) = request.stream(input)?;
    if !stream.consumers.is_empty() && input.enforce_consumer_deletion != Some(true) {
        let (name, account) = (&stream.name, request.account);
        let text = format!(
            "Stream {name} under account {account} has registered consumers. Deregister them, or set EnforceConsumerDeletion."
        );
        return Err(KinesisError::Rejected(codes::RESOURCE_IN_USE, text));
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

pub(super) fn summary(
    request: &Request<'_, '_>,
    input: &DescribeStreamSummaryInput,
) -> OperationResult {
    let (_, stream) = request.stream(input)?;
    let mut shown = described(&stream);
    shown["OpenShardCount"] = stream.open_shards().into();
    shown["MaxRecordSizeInKiB"] = stream.record_max_kib.unwrap_or(RECORD_KIB).into();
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

pub(super) fn describe(request: &Request<'_, '_>, input: &DescribeStreamInput) -> OperationResult {
    let (_, stream) = request.stream(input)?;
    let after = input.exclusive_start_shard_id.as_deref();
    let (shards, has_more) = page(stream.shards.iter(), after, page_size(input.limit, 100));
    let mut shown = described(&stream);
    shown["Shards"] = shards.into_iter().map(Shard::shown).collect();
    shown["HasMoreShards"] = has_more.into();
    Ok(json!({ "StreamDescription": shown }))
}

/// The position of `ListShards` after a page.
struct ShardsToken {
    stream: String,
    last_shard: String,
    period: Period,
}

impl ShardsToken {
    fn encode(&self) -> String {
        let Period { from, until } = self.period;
        STANDARD.encode(format!(
            "{}/{}/{from}/{until}",
            self.stream, self.last_shard
        ))
    }

    // Harmless: the caller rejects the token, and its details mean nothing to a client.
    fn decode(token: &str) -> Option<Self> {
        let text = String::from_utf8(STANDARD.decode(token).ok()?).ok()?;
        let mut parts = text.split('/').map(str::to_owned);
        let (stream, last_shard) = (parts.next()?, parts.next()?);
        // The tokens of earlier builds have no period.
        let from = parts.next().map_or(Ok(i64::MIN), |from| from.parse());
        let until = parts.next().map_or(Ok(i64::MAX), |until| until.parse());
        let (from, until) = from.ok().zip(until.ok())?;
        Some(Self {
            stream,
            last_shard,
            period: Period { from, until },
        })
    }
}

/// Returns the period in which the shards of a filter were open. `oldest` is the trim horizon. Source:
/// <https://docs.aws.amazon.com/kinesis/latest/APIReference/API_ShardFilter.html>
fn filter_period(filter: &ShardFilter, oldest: i64) -> Result<Period, KinesisError> {
    let kind = filter.type_.as_str();
    let required =
        |member: &str| invalid(format!("A ShardFilter of type {kind} needs a {member}."));
    let time = || match filter.timestamp {
        Some(time) => Ok(unix_ms(time).max(oldest)),
        None => Err(required("Timestamp")),
    };
    Ok(match kind {
        "AFTER_SHARD_ID" if filter.shard_id.is_none() => return Err(required("ShardId")),
        "AT_LATEST" => Period::at(i64::MAX),
        "AT_TIMESTAMP" => Period::at(time()?),
        "AT_TRIM_HORIZON" => Period::at(oldest),
        "FROM_TIMESTAMP" => Period::since(time()?),
        _ => Period::since(i64::MIN),
    })
}

pub(super) fn list_shards(request: &Request<'_, '_>, input: &ListShardsInput) -> OperationResult {
    let (stream, after, period) = if let Some(token) = &input.next_token {
        let token = ShardsToken::decode(token).ok_or_else(|| invalid("Invalid NextToken."))?;
        let found = request.named(&token.stream)?;
        let found = found.ok_or_else(|| missing(format!("Stream {} not found.", token.stream)))?;
        (found.1, Some(token.last_shard), token.period)
    } else {
        let (_, stream) = request.stream(input)?;
        let filter = input.shard_filter.clone().unwrap_or_default();
        let oldest = request.now - stream.retention_hours * HOUR_MS;
        let period = filter_period(&filter, oldest.max(stream.created))?;
        let after = filter.shard_id.filter(|_| filter.type_ == "AFTER_SHARD_ID");
        let after = after.max(input.exclusive_start_shard_id.clone());
        (stream, after, period)
    };

    let shards = shards::open_during(&stream.shards, period);
    let (shards, has_more) = page(
        shards,
        after.as_deref(),
        page_size(input.max_results, 1_000),
    );
    let last_shard = shards.last().filter(|_| has_more).map(|shard| shard.id());
    let mut response = json!({ "Shards": shards.into_iter().map(Shard::shown).collect::<Value>() });
    if let Some(last_shard) = last_shard {
        let token = ShardsToken {
            stream: stream.name,
            last_shard,
            period,
        };
        response["NextToken"] = token.encode().into();
    }
    Ok(response)
}

pub(super) fn list(request: &Request<'_, '_>, input: &ListStreamsInput) -> OperationResult {
    let after = input.next_token.as_deref();
    let after = after.or(input.exclusive_start_stream_name.as_deref());
    let limit = page_size(input.limit, 100);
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

pub(super) fn limits(request: &Request<'_, '_>, _: &DescribeLimitsInput) -> OperationResult {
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

/// Changes the shards of a stream, and returns the stream.
fn reshard(
    request: &Request<'_, '_>,
    selector: StreamSelector<'_>,
    work: impl FnOnce(&mut Stream, ReshardPoint) -> Result<(), KinesisError>,
) -> Result<Stream, KinesisError> {
    let (id, mut stream) = request.stream(selector)?;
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

pub(super) fn scale(request: &Request<'_, '_>, input: &UpdateShardCountInput) -> OperationResult {
    let count = shard_count(input.target_shard_count)?;
    let mut before = 0;
    let stream = reshard(request, input.into(), |stream, moment| {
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

/// Returns the number of the shard with this id.
fn shard(request: &Request<'_, '_>, stream: &Stream, id: &str) -> Result<i64, KinesisError> {
    let found = stream.shards.iter().find(|shard| shard.id() == id);
    let found = found.ok_or_else(|| {
        let (name, account) = (&stream.name, request.account);
        missing(format!(
            "Could not find shard {id} in stream {name} under account {account}."
        ))
    })?;
    Ok(found.number)
}

pub(super) fn split(request: &Request<'_, '_>, input: &SplitShardInput) -> OperationResult {
    reshard(request, input.into(), |stream, moment| {
        let number = shard(request, stream, &input.shard_to_split)?;
        let key = input.new_starting_hash_key.parse().ok().filter(|key| {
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

pub(super) fn merge(request: &Request<'_, '_>, input: &MergeShardsInput) -> OperationResult {
    reshard(request, input.into(), |stream, moment| {
        let one = shard(request, stream, &input.shard_to_merge)?;
        let other = shard(request, stream, &input.adjacent_shard_to_merge)?;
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

pub(super) fn set_mode(
    request: &Request<'_, '_>,
    input: &UpdateStreamModeInput,
) -> OperationResult {
    request.change(StreamSelector::from_arn(&input.stream_arn), |stream| {
        stream.is_on_demand = is_on_demand(&input.stream_mode_details);
        Ok(())
    })
}

fn set_retention(
    stream: &mut Stream,
    hours: i32,
    least: i64,
    max: i64,
) -> Result<(), KinesisError> {
    if !(least..=max).contains(&hours.into()) {
        return Err(invalid(format!(
            "Requested retention period ({hours} hours) must be between {least} and {max} hours."
        )));
    }
    stream.retention_hours = hours.into();
    Ok(())
}

pub(super) fn retain_longer(
    request: &Request<'_, '_>,
    input: &IncreaseStreamRetentionPeriodInput,
) -> OperationResult {
    request.change(input, |stream| {
        let current = stream.retention_hours;
        set_retention(stream, input.retention_period_hours, current, RETENTION.1)
    })
}

pub(super) fn retain_shorter(
    request: &Request<'_, '_>,
    input: &DecreaseStreamRetentionPeriodInput,
) -> OperationResult {
    request.change(input, |stream| {
        let current = stream.retention_hours;
        set_retention(stream, input.retention_period_hours, RETENTION.0, current)
    })
}

pub(super) fn encrypt(
    request: &Request<'_, '_>,
    input: &StartStreamEncryptionInput,
) -> OperationResult {
    request.change(input, |stream| {
        if input.encryption_type != "KMS" {
            return Err(invalid("The only valid EncryptionType is KMS."));
        }
        stream.encryption_key = Some(input.key_id.clone());
        Ok(())
    })
}

pub(super) fn decrypt(
    request: &Request<'_, '_>,
    input: &StopStreamEncryptionInput,
) -> OperationResult {
    request.change(input, |stream| {
        stream.encryption_key = None;
        Ok(())
    })
}

/// Changes the shard-level metrics that a stream reports as enabled.
fn set_metrics(
    request: &Request<'_, '_>,
    selector: StreamSelector<'_>,
    work: impl FnOnce(&BTreeSet<String>) -> BTreeSet<String>,
) -> OperationResult {
    let (id, mut stream) = request.stream(selector)?;
    let desired = work(&stream.metrics);
    let before = std::mem::replace(&mut stream.metrics, desired);
    request.save(id, &stream)?;
    Ok(json!({
        "StreamName": stream.name,
        "StreamARN": stream.arn,
        "CurrentShardLevelMetrics": before,
        "DesiredShardLevelMetrics": stream.metrics,
    }))
}

fn expand_metrics(names: &[String]) -> BTreeSet<String> {
    if names.iter().any(|name| name == "ALL") {
        return METRICS.map(str::to_owned).into();
    }
    names.iter().cloned().collect()
}

pub(super) fn monitor(
    request: &Request<'_, '_>,
    input: &EnableEnhancedMonitoringInput,
) -> OperationResult {
    let requested = expand_metrics(&input.shard_level_metrics);
    set_metrics(request, input.into(), |current| current | &requested)
}

pub(super) fn unmonitor(
    request: &Request<'_, '_>,
    input: &DisableEnhancedMonitoringInput,
) -> OperationResult {
    let requested = expand_metrics(&input.shard_level_metrics);
    set_metrics(request, input.into(), |current| current - &requested)
}
