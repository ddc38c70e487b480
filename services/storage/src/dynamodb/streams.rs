//! The streams of tables. dynoxide writes their records. This module gives them AWS's labels, keeps
//! the records of a table's earlier streams apart, and lets a stream be read to its end after it
//! was disabled.

use std::path::Path;
use std::time::Duration;

use dynoxide::actions::get_records::GetRecordsRequest;
use dynoxide::actions::get_shard_iterator::{
    GetShardIteratorRequest, decode_shard_iterator, encode_shard_iterator,
};
use dynoxide::actions::list_streams::{ListStreamsRequest, ListStreamsResponse};
use dynoxide::actions::update_table::UpdateTableRequest;
use dynoxide::streams::{shard_id, stream_arn};
use dynoxide::{Database, DynoxideError, Result, TableMetadata};
use rusqlite::{Connection, params};
use serde::Deserialize;
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::tables::{complete, written};

/// The id of the only shard of every stream.
const SHARD: &str = "shardId-00000000000000000001-00000001";
/// The offset that is added to the database's record numbers to get the sequence numbers that
/// clients see.
const OFFSET: i128 = 100_000_000_000_000_000_000;
/// The time for which records are retained: "a maximum of 24 hours".
const RETENTION: Duration = Duration::from_hours(24);
/// The maximum number of records deleted in one statement. It is limited because writers are
/// blocked during the deletion.
const DELETED_MAX: usize = 1_000;
/// The size of the images, as JSON, after which a page of records ends. Without it, a page of large
/// items exceeds the response that readers accept.
const PAGE_MAX_BYTES: i64 = 8 << 20;
/// The indexes that dynoxide's own queries need. Without them a write takes time proportional to
/// the stream's length.
const INDEXES: &str = "
    CREATE INDEX IF NOT EXISTS hearth_stream_of_table
        ON _stream_records (table_name, CAST(sequence_number AS INTEGER));
    CREATE INDEX IF NOT EXISTS hearth_stream_of_shard
        ON _stream_records (table_name, shard_id, CAST(sequence_number AS INTEGER));
    CREATE INDEX IF NOT EXISTS hearth_stream_by_age ON _stream_records (created_at);";

/// Creates the indexes of a database.
pub(super) fn create_indexes(file: &Path) -> rusqlite::Result<()> {
    Connection::open(file)?.execute_batch(INDEXES)
}

/// Deletes the records that are too old.
pub(super) fn trim(file: &Path, unix_ms: u64) -> rusqlite::Result<()> {
    let before = Duration::from_millis(unix_ms)
        .saturating_sub(RETENTION)
        .as_secs();
    let before = i64::try_from(before).unwrap_or(0);
    let connection = Connection::open(file)?;
    let statement = "DELETE FROM _stream_records WHERE id IN
        (SELECT id FROM _stream_records WHERE created_at < ?1 LIMIT ?2)";
    while connection.execute(statement, params![before, DELETED_MAX])? == DELETED_MAX {}
    Ok(())
}

/// The newest stream of a table.
struct Stream {
    table: TableMetadata,
    /// The label as clients see it.
    label: String,
    /// The record number after which this stream's records start.
    begin: i64,
}

fn missing(arn: &str) -> DynoxideError {
    let text = format!("Requested resource not found: Stream: {arn} not found");
    DynoxideError::ResourceNotFoundException(text)
}

impl Stream {
    fn of(database: &Database, table: &str) -> Result<Option<Self>> {
        let table = database.get_table_metadata(table)?;
        Ok(table.and_then(|table| {
            let (label, begin) = read_label(table.stream_label.as_deref()?)?;
            Some(Self {
                table,
                label,
                begin,
            })
        }))
    }

    fn from_arn(database: &Database, arn: &str) -> Result<Self> {
        let table = arn.split('/').nth(1).unwrap_or_default();
        let stream = Self::of(database, table)?;
        let stream = stream.filter(|stream| stream_arn(table, &stream.label) == arn);
        stream.ok_or_else(|| missing(arn))
    }
}

/// Converts one of dynoxide's stream labels to AWS's form, such as `2015-05-11T21:21:33.291`. Also
/// returns the record number after which that stream's records start. This can be derived from the
/// label, because a label is the stream's start time in seconds with nanoseconds, and a record's
/// number is at least its time in microseconds.
fn read_label(label: &str) -> Option<(String, i64)> {
    let (seconds, nanos) = label.split_once('.')?;
    let (seconds, nanos): (i64, i64) = (seconds.parse().ok()?, nanos.parse().ok()?);
    let at = OffsetDateTime::from_unix_timestamp(seconds).ok()?;
    let (date, (hour, minute, second)) = (at.date(), at.to_hms());
    let millis = nanos / 1_000_000;
    let text = format!("{date}T{hour:02}:{minute:02}:{second:02}.{millis:03}");
    // Subtract a small margin, because the label and the record numbers are rounded separately.
    Some((text, seconds * 1_000_000 + nanos / 1_000 - 2))
}

/// Returns a label or the ARN of a stream as clients see it. Other strings are unchanged.
pub(super) fn client_form(text: &str) -> Option<String> {
    match text.rsplit_once("/stream/") {
        Some((table, label)) => Some(format!("{table}/stream/{}", read_label(label)?.0)),
        None => Some(read_label(text)?.0),
    }
}

fn number(begin: i64) -> String {
    (OFFSET + i128::from(begin)).to_string()
}

/// Returns the streams, page by page.
pub(super) fn list(
    database: &Database,
    mut input: ListStreamsRequest,
) -> Result<ListStreamsResponse> {
    // Pagination is done here, because dynoxide would compare the client's start ARN with ARNs that
    // have its own label format.
    let start = input.exclusive_start_stream_arn.take();
    let limit = input.limit.take().unwrap_or(100).clamp(1, 100);
    let mut output = database.list_streams(input)?;
    let table = start.as_deref().and_then(|arn| arn.split('/').nth(1));
    if let Some(table) = table {
        output.streams.retain(|one| one.table_name.as_str() > table);
    }
    if output.streams.len() > limit {
        output.streams.truncate(limit);
        let last = output.streams.last().map(|one| one.stream_arn.clone());
        output.last_evaluated_stream_arn = last;
    }
    Ok(output)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DescribeStream {
    stream_arn: String,
    exclusive_start_shard_id: Option<String>,
}

/// Describes a stream with its only shard.
pub(super) fn describe(database: &Database, input: DescribeStream) -> Result<Value> {
    let stream = Stream::from_arn(database, &input.stream_arn)?;
    let table = &stream.table;
    let mut range = json!({ "StartingSequenceNumber": number(stream.begin + 1) });
    if !table.stream_enabled {
        range["EndingSequenceNumber"] = Value::from(number(i64::MAX));
    }
    let shard = json!({ "ShardId": SHARD, "SequenceNumberRange": range });
    let shards = match input.exclusive_start_shard_id {
        None => vec![shard],
        Some(_) => Vec::new(),
    };
    let keys: Value = serde_json::from_str(&table.key_schema)
        .map_err(|error| DynoxideError::InternalServerError(error.to_string()))?;
    let status = if table.stream_enabled {
        "ENABLED"
    } else {
        "DISABLED"
    };
    let label = table.stream_label.as_deref().unwrap_or_default();
    Ok(json!({ "StreamDescription": {
        "StreamArn": stream_arn(&table.table_name, label),
        "StreamLabel": label,
        "StreamStatus": status,
        "StreamViewType": table.stream_view_type,
        "CreationRequestDateTime": stream.begin / 1_000_000,
        "TableName": table.table_name,
        "KeySchema": keys,
        "Shards": shards,
    }}))
}

/// Returns a shard iterator, which is dynoxide's iterator prefixed with the label of the stream.
pub(super) fn iterator(database: &Database, mut input: GetShardIteratorRequest) -> Result<Value> {
    let stream = Stream::from_arn(database, &input.stream_arn)?;
    if input.shard_id != SHARD {
        let text = "Requested resource not found: Shard does not exist";
        return Err(DynoxideError::ResourceNotFoundException(text.to_owned()));
    }
    let table = &stream.table.table_name;
    input.shard_id = shard_id(table);
    let at = |position| encode_shard_iterator(table, &shard_id(table), position);
    let request: Option<i128> = input.sequence_number.as_ref().and_then(|n| n.parse().ok());
    let request = request.and_then(|number| i64::try_from(number - OFFSET).ok());
    let theirs = match (input.shard_iterator_type.as_str(), request) {
        ("TRIM_HORIZON", None) => at(stream.begin),
        _ if stream.table.stream_enabled => {
            let theirs = database.get_shard_iterator(input)?.shard_iterator;
            theirs.unwrap_or_default()
        }
        ("AT_SEQUENCE_NUMBER", Some(number)) => at(number - 1),
        ("AFTER_SEQUENCE_NUMBER", Some(number)) => at(number),
        _ => at(i64::MAX),
    };
    Ok(json!({ "ShardIterator": format!("{}|{theirs}", stream.label) }))
}

/// Returns the records after an iterator. A stream that was disabled, or replaced by a newer one,
/// ends with its last record.
pub(super) fn records(database: &Database, mut input: GetRecordsRequest) -> Result<Value> {
    let invalid = || DynoxideError::ValidationException("Invalid ShardIterator".to_owned());
    let (label, theirs) = input.shard_iterator.split_once('|').ok_or_else(invalid)?;
    let (table, ..) = decode_shard_iterator(theirs).ok_or_else(invalid)?;
    let stream = Stream::of(database, &table)?.ok_or_else(|| missing(&table))?;
    let (label, theirs) = (label.to_owned(), theirs.to_owned());
    let is_newest = label == stream.label;
    input.shard_iterator = theirs;
    let mut output = database.get_records(input)?;
    if !is_newest {
        let next = number(stream.begin);
        output
            .records
            .retain(|one| one.dynamodb.sequence_number < next);
    }
    let mut bytes = 0;
    let last = output.records.iter().position(|one| {
        bytes += one.dynamodb.size_bytes;
        bytes >= PAGE_MAX_BYTES
    });
    if let Some(last) = last {
        output.records.truncate(last + 1);
        let sequence = output.records[last]
            .dynamodb
            .sequence_number
            .parse::<i128>();
        let sequence = sequence.map_err(|_| invalid())?;
        let position = i64::try_from(sequence - OFFSET).map_err(|_| invalid())?;
        output.next_shard_iterator =
            Some(encode_shard_iterator(&table, &shard_id(&table), position));
    }
    let is_open = is_newest && stream.table.stream_enabled;
    let next = output.next_shard_iterator.take();
    let next = next.filter(|_| is_open || !output.records.is_empty());
    output.next_shard_iterator = next.map(|theirs| format!("{label}|{theirs}"));
    let mut output = written(&output)?;
    for record in output["Records"].as_array_mut().into_iter().flatten() {
        let identity = &record["userIdentity"];
        if identity.is_object() {
            let (id, kind) = (&identity["principalId"], &identity["type"]);
            record["userIdentity"] = json!({ "PrincipalId": id, "Type": kind });
        }
    }
    Ok(output)
}

/// Changes a table. A stream that is enabled is not replaced by a new one.
pub(super) fn update_table(database: &Database, input: UpdateTableRequest) -> Result<Value> {
    if let Some(requested) = &input.stream_specification
        && let Some(table) = database.get_table_metadata(&input.table_name)?
        && table.stream_enabled == requested.stream_enabled
    {
        let problem = if requested.stream_enabled {
            "Table already has an enabled stream"
        } else {
            "Table has no stream to disable"
        };
        let text = format!("{problem}: TableName: {}", input.table_name);
        return Err(DynoxideError::ValidationException(text));
    }
    let mut response = written(&database.update_table(input)?)?;
    complete(&mut response["TableDescription"]);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs an operation, and returns its response or its error.
    fn call(
        database: &Database,
        operation: &str,
        input: Value,
    ) -> std::result::Result<Value, String> {
        let response = super::super::call(database, operation, &input.to_string()).unwrap();
        response.map_or_else(
            |error| Err(error.to_json()),
            |text| Ok(serde_json::from_str(&text).unwrap()),
        )
    }

    fn stream(database: &Database, is_enabled: bool) -> std::result::Result<String, String> {
        let mut specification = json!({ "StreamEnabled": is_enabled });
        if is_enabled {
            specification["StreamViewType"] = json!("NEW_IMAGE");
        }
        let input = json!({ "TableName": "tab", "StreamSpecification": specification });
        let response = call(database, "UpdateTable", input)?;
        let arn = &response["TableDescription"]["LatestStreamArn"];
        Ok(arn.as_str().and_then(client_form).unwrap_or_default())
    }

    fn put(database: &Database, id: &str) {
        let item = json!({ "id": { "S": id } });
        call(
            database,
            "PutItem",
            json!({ "TableName": "tab", "Item": item }),
        )
        .unwrap();
    }

    /// Reads a stream. Returns the ids of the items in its records, and whether more records may
    /// follow.
    fn read(database: &Database, arn: &str) -> (Vec<String>, bool) {
        let input =
            json!({ "StreamArn": arn, "ShardId": SHARD, "ShardIteratorType": "TRIM_HORIZON" });
        let mut iterator =
            call(database, "GetShardIterator", input).unwrap()["ShardIterator"].clone();
        let mut ids = Vec::new();
        for _ in 0..3 {
            let page = call(database, "GetRecords", json!({ "ShardIterator": iterator })).unwrap();
            let records = page["Records"].as_array().unwrap().iter();
            let id = |one: &Value| {
                one["dynamodb"]["Keys"]["id"]["S"]
                    .as_str()
                    .unwrap()
                    .to_owned()
            };
            ids.extend(records.map(id));
            iterator = page["NextShardIterator"].clone();
            if iterator.is_null() {
                return (ids, false);
            }
        }
        (ids, true)
    }

    fn ids(ids: &[&str]) -> Vec<String> {
        ids.iter().map(|id| (*id).to_owned()).collect()
    }

    #[test]
    fn large_records_are_read_in_several_pages() {
        let database = Database::memory().unwrap();
        let table = json!({
            "TableName": "tab", "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{ "AttributeName": "id", "KeyType": "HASH" }],
            "AttributeDefinitions": [{ "AttributeName": "id", "AttributeType": "S" }],
        });
        call(&database, "CreateTable", table).unwrap();
        let arn = stream(&database, true).unwrap();
        let all: Vec<String> = (0..25).map(|id| id.to_string()).collect();
        for id in &all {
            let item = json!({ "id": { "S": id }, "text": { "S": "x".repeat(400_000) } });
            call(
                &database,
                "PutItem",
                json!({ "TableName": "tab", "Item": item }),
            )
            .unwrap();
        }
        let input =
            json!({ "StreamArn": arn, "ShardId": SHARD, "ShardIteratorType": "TRIM_HORIZON" });
        let iterator = call(&database, "GetShardIterator", input).unwrap();
        let page = call(&database, "GetRecords", iterator).unwrap();
        assert_eq!(page["Records"].as_array().unwrap().len(), 21);
        assert_eq!(read(&database, &arn).0, all);
    }

    #[test]
    fn each_stream_of_a_table_has_its_own_records_and_an_end() {
        let database = Database::memory().unwrap();
        let table = json!({
            "TableName": "tab", "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{ "AttributeName": "id", "KeyType": "HASH" }],
            "AttributeDefinitions": [{ "AttributeName": "id", "AttributeType": "S" }],
        });
        call(&database, "CreateTable", table).unwrap();
        assert!(
            stream(&database, false)
                .unwrap_err()
                .contains("no stream to disable")
        );
        let first = stream(&database, true).unwrap();
        assert!(first.contains("/stream/20"), "{first}");
        let again = stream(&database, true).unwrap_err();
        assert!(again.contains("Table already has an enabled stream: TableName: tab"));
        put(&database, "a");
        assert_eq!(read(&database, &first), (ids(&["a"]), true));
        let foreign = json!({ "StreamArn": first.replace(":000000000000:", ":210987654321:") });
        let foreign = call(&database, "DescribeStream", foreign).unwrap_err();
        assert!(foreign.contains("ResourceNotFoundException"), "{foreign}");
        stream(&database, false).unwrap();
        put(&database, "b");
        assert_eq!(read(&database, &first), (ids(&["a"]), false));
        let described = call(&database, "DescribeStream", json!({ "StreamArn": first })).unwrap();
        assert_eq!(described["StreamDescription"]["StreamStatus"], "DISABLED");
        // Retry until the label differs, because a stream that starts in the same millisecond as
        // the first one gets the same label.
        let second = loop {
            let second = stream(&database, true).unwrap();
            if second != first {
                break second;
            }
            stream(&database, false).unwrap();
        };
        put(&database, "c");
        assert_eq!(read(&database, &second), (ids(&["c"]), true));
        let error = call(&database, "DescribeStream", json!({ "StreamArn": first })).unwrap_err();
        assert!(error.contains("ResourceNotFoundException"), "{error}");
    }

    #[test]
    fn old_records_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("tables.sqlite");
        drop(Database::new(&file.to_string_lossy()).unwrap());
        create_indexes(&file).unwrap();
        let connection = Connection::open(&file).unwrap();
        let insert = "INSERT INTO _stream_records (table_name, event_name, keys_json, sequence_number, shard_id, created_at)
        VALUES ('t', 'INSERT', '{}', '1', 's', ?1)";
        for seconds in [1, 100] {
            connection.execute(insert, [seconds]).unwrap();
        }
        let day_ms = 24 * 3_600 * 1_000;
        trim(&file, day_ms + 50_000).unwrap();
        let left = connection.query_row("SELECT created_at FROM _stream_records", [], |row| {
            row.get(0)
        });
        assert_eq!(left, Ok(100));
    }
}
