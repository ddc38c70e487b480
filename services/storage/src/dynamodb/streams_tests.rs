//! Tests of streams through client requests.

use super::*;

/// The response of an operation, or the error.
fn ask(database: &Database, operation: &str, input: Value) -> std::result::Result<Value, String> {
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
    let response = ask(database, "UpdateTable", input)?;
    let arn = &response["TableDescription"]["LatestStreamArn"];
    Ok(arn.as_str().and_then(client_form).unwrap_or_default())
}

fn put(database: &Database, id: &str) {
    let item = json!({ "id": { "S": id } });
    ask(
        database,
        "PutItem",
        json!({ "TableName": "tab", "Item": item }),
    )
    .unwrap();
}

/// The ids of the items in a stream, and whether more may come.
fn read(database: &Database, arn: &str) -> (Vec<String>, bool) {
    let input = json!({ "StreamArn": arn, "ShardId": SHARD, "ShardIteratorType": "TRIM_HORIZON" });
    let mut iterator = ask(database, "GetShardIterator", input).unwrap()["ShardIterator"].clone();
    let mut ids = Vec::new();
    for _ in 0..3 {
        let page = ask(database, "GetRecords", json!({ "ShardIterator": iterator })).unwrap();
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
fn each_stream_of_a_table_has_its_own_records_and_an_end() {
    let database = Database::memory().unwrap();
    let table = json!({
        "TableName": "tab", "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{ "AttributeName": "id", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "id", "AttributeType": "S" }],
    });
    ask(&database, "CreateTable", table).unwrap();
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
    let foreign = ask(&database, "DescribeStream", foreign).unwrap_err();
    assert!(foreign.contains("ResourceNotFoundException"), "{foreign}");
    stream(&database, false).unwrap();
    put(&database, "b");
    assert_eq!(read(&database, &first), (ids(&["a"]), false));
    let described = ask(&database, "DescribeStream", json!({ "StreamArn": first })).unwrap();
    assert_eq!(described["StreamDescription"]["StreamStatus"], "DISABLED");
    // A stream that starts within the same millisecond has the same label.
    let second = loop {
        let second = stream(&database, true).unwrap();
        if second != first {
            break second;
        }
        stream(&database, false).unwrap();
    };
    put(&database, "c");
    assert_eq!(read(&database, &second), (ids(&["c"]), true));
    let error = ask(&database, "DescribeStream", json!({ "StreamArn": first })).unwrap_err();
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
