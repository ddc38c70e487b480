//! Tests of the streams, on a database in memory.

use std::sync::Arc;

use hearth_node::clock::ManualClock;

use super::*;

const HALF: u128 = 1 << 127;

struct Server {
    streams: Streams,
    clock: Arc<ManualClock>,
}

impl Server {
    fn new() -> Self {
        let clock = Arc::new(ManualClock::new(1_700_000_000_123));
        let place = ("r".to_owned(), "1".to_owned());
        let streams = Streams::open(Path::new(":memory:"), clock.clone(), place).unwrap();
        Self { streams, clock }
    }

    /// Returns the response, or the kind of the error.
    fn ask(&self, operation: &str, input: Value) -> Result<Value, String> {
        let (status, text) = self.streams.answer(operation, input.to_string().as_bytes());
        let response: Value = match text.as_str() {
            "" => Value::Null,
            text => serde_json::from_str(text).unwrap(),
        };
        if status.is_success() {
            Ok(response)
        } else {
            Err(response["__type"].as_str().unwrap().to_owned())
        }
    }

    fn put(&self, data: &str, hash: u128) -> Value {
        let input = json!({"StreamName": "s", "Data": data, "PartitionKey": "k", "ExplicitHashKey": hash.to_string()});
        self.ask("PutRecord", input).unwrap()
    }

    fn iterator(&self, shard: u8, more: Value) -> String {
        let mut input = json!({"StreamARN": "arn:aws:kinesis:r:1:stream/s", "ShardId": format!("shardId-00000000000{shard}")});
        for (name, value) in more.as_object().unwrap() {
            input[name] = value.clone();
        }
        let response = self.ask("GetShardIterator", input).unwrap();
        response["ShardIterator"].as_str().unwrap().to_owned()
    }

    /// Returns the data of the records after an iterator, and the next iterator.
    fn read(&self, iterator: &str) -> (Vec<String>, Option<String>) {
        let response = self.ask("GetRecords", json!({ "ShardIterator": iterator }));
        let response = response.unwrap();
        let records = response["Records"].as_array().unwrap().iter();
        let data = records.map(|one| one["Data"].as_str().unwrap().to_owned());
        let next = response["NextShardIterator"].as_str().map(str::to_owned);
        (data.collect(), next)
    }
}

#[test]
fn records_are_read_in_order_from_each_position() {
    let server = Server::new();
    let make = json!({"StreamName": "s", "ShardCount": 2});
    server.ask("CreateStream", make).unwrap();
    let first = server.put("YQ==", 0);
    server.clock.advance_ms(1_000);
    let at = 1_700_000_001.0;
    server.put("Yg==", HALF);
    let latest = server.iterator(0, json!({"ShardIteratorType": "LATEST"}));
    server.put("Yw==", HALF - 1);
    assert_eq!(first["ShardId"], "shardId-000000000000");
    let number = &first["SequenceNumber"];
    for (position, wanted) in [
        (json!({"ShardIteratorType": "TRIM_HORIZON"}), "YQ== Yw=="),
        (
            json!({"ShardIteratorType": "AT_SEQUENCE_NUMBER", "StartingSequenceNumber": number}),
            "YQ== Yw==",
        ),
        (
            json!({"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "StartingSequenceNumber": number}),
            "Yw==",
        ),
        (
            json!({"ShardIteratorType": "AT_TIMESTAMP", "Timestamp": at}),
            "Yw==",
        ),
    ] {
        let iterator = server.iterator(0, position.clone());
        let (data, next) = server.read(&iterator);
        assert_eq!(data.join(" "), wanted, "{position}");
        assert_eq!(server.read(&next.unwrap()).0, Vec::<String>::new());
    }
    assert_eq!(server.read(&latest).0, ["Yw=="]);
    assert_eq!(server.read(&format!("\"{latest}\"")).0, ["Yw=="]);
    server.clock.advance_ms(300_001);
    let late = server.ask("GetRecords", json!({ "ShardIterator": latest }));
    assert_eq!(late.unwrap_err(), "ExpiredIteratorException");
}

#[test]
fn open_shards_have_every_key_once_after_each_change() {
    let server = Server::new();
    server
        .ask("CreateStream", json!({"StreamName": "s"}))
        .unwrap();
    for count in [4, 3, 7, 1, 5] {
        let input =
            json!({"StreamName": "s", "TargetShardCount": count, "ScalingType": "UNIFORM_SCALING"});
        server.ask("UpdateShardCount", input).unwrap();
        let open = json!({"StreamName": "s", "ShardFilter": {"Type": "AT_LATEST"}});
        let open = server.ask("ListShards", open).unwrap();
        let open = open["Shards"].as_array().unwrap();
        let end = |shard: &Value, name| -> u128 {
            let key = shard["HashKeyRange"][name].as_str().unwrap();
            key.parse().unwrap()
        };
        let mut ranges: Vec<_> = open
            .iter()
            .map(|shard| (end(shard, "StartingHashKey"), end(shard, "EndingHashKey")))
            .collect();
        ranges.sort_unstable();
        assert_eq!(ranges.len(), count, "{ranges:?}");
        assert_eq!((ranges[0].0, ranges[count - 1].1), (0, u128::MAX));
        assert!(ranges.windows(2).all(|two| two[0].1 + 1 == two[1].0));
    }
}

#[test]
fn a_closed_shard_ends_with_its_last_record_and_names_its_children() {
    let server = Server::new();
    server
        .ask("CreateStream", json!({"StreamName": "s"}))
        .unwrap();
    server.put("YQ==", 0);
    let split = json!({"StreamName": "s", "ShardToSplit": "shardId-000000000000", "NewStartingHashKey": HALF.to_string()});
    server.ask("SplitShard", split).unwrap();
    server.put("Yg==", 0);
    let oldest = json!({"ShardIteratorType": "TRIM_HORIZON"});
    let iterator = server.iterator(0, oldest.clone());
    assert_eq!(server.read(&iterator), (vec!["YQ==".to_owned()], None));
    let response = server.ask("GetRecords", json!({ "ShardIterator": iterator }));
    assert_eq!(
        response.unwrap()["ChildShards"].as_array().map(Vec::len),
        Some(2)
    );
    assert_eq!(server.read(&server.iterator(1, oldest)).0, ["Yg=="]);
    // Closed shards and their records are deleted after a day.
    server.clock.advance_ms(25 * 3_600_000);
    server.streams.tidy();
    let left = server.ask("DescribeStream", json!({"StreamName": "s"}));
    let left = &left.unwrap()["StreamDescription"]["Shards"];
    assert_eq!(left.as_array().map(Vec::len), Some(2));
    let oldest = server.iterator(1, json!({"ShardIteratorType": "TRIM_HORIZON"}));
    assert_eq!(server.read(&oldest).0, Vec::<String>::new());
}

/// The expected error of each request: name, operation and input.
const REJECTED: &str = r#"
ResourceInUseException CreateStream {"StreamName": "s"}
ValidationException CreateStream {"StreamName": "a/b"}
LimitExceededException CreateStream {"StreamName": "t", "ShardCount": 0}
ResourceNotFoundException DescribeStream {"StreamName": "t"}
InvalidArgumentException DescribeStream {}
ResourceNotFoundException DescribeStream {"StreamARN": "arn:aws:kinesis:r/s/:1:stream/t"}
ResourceNotFoundException DescribeStreamConsumer {"ConsumerARN": "arn:aws:kinesis:r:1:stream/s/consumer/c:1"}
InvalidArgumentException GetRecords {"ShardIterator": "x"}
InvalidArgumentException PutRecord {"StreamName": "s", "Data": "YQ==", "PartitionKey": ""}
ResourceInUseException DeleteStream {"StreamName": "s"}
InvalidArgumentException IncreaseStreamRetentionPeriod {"StreamName": "s", "RetentionPeriodHours": 23}
InvalidArgumentException SubscribeToShard {}
UnknownOperationException PutResourcePolicy {}
"#;

#[test]
fn requests_are_rejected_as_by_aws() {
    let server = Server::new();
    let make = json!({"StreamName": "s", "Tags": {"a": "b"}});
    server.ask("CreateStream", make).unwrap();
    let consumer = json!({"StreamARN": "arn:aws:kinesis:r:1:stream/s", "ConsumerName": "c"});
    let made = server.ask("RegisterStreamConsumer", consumer.clone());
    let arn = made.unwrap()["Consumer"]["ConsumerARN"].clone();
    let described = server.ask("DescribeStreamConsumer", json!({ "ConsumerARN": arn }));
    assert_eq!(
        described.unwrap()["ConsumerDescription"]["ConsumerName"],
        "c"
    );
    let large = "A".repeat((1 << 20) * 4 / 3 + 8);
    let rejected = REJECTED.trim().lines().map(|line| {
        let mut words = line.splitn(3, ' ');
        let mut word = || words.next().unwrap();
        (word(), word(), serde_json::from_str(word()).unwrap())
    });
    let large = json!({"StreamName": "s", "Data": large, "PartitionKey": "k"});
    let more = [
        ("InvalidArgumentException", "PutRecord", large),
        ("ResourceInUseException", "RegisterStreamConsumer", consumer),
    ];
    for (wanted, operation, input) in rejected.chain(more) {
        assert_eq!(
            server.ask(operation, input).unwrap_err(),
            wanted,
            "{operation}"
        );
    }
}

#[test]
fn each_event_of_a_subscription_has_the_position_of_the_next() {
    let server = Server::new();
    let make = json!({"StreamName": "s"});
    server.ask("CreateStream", make).unwrap();
    let consumer = json!({"StreamARN": "arn:aws:kinesis:r:1:stream/s", "ConsumerName": "c"});
    let made = server.ask("RegisterStreamConsumer", consumer).unwrap();
    let next = |position: Value| {
        let arn = &made["Consumer"]["ConsumerARN"];
        let input = json!({"ConsumerARN": arn, "ShardId": "shardId-000000000000", "StartingPosition": position});
        server.ask("SubscribeToShard", input).unwrap()
    };
    let mut event = next(json!({"Type": "LATEST"}));
    assert_eq!(event["Records"], json!([]));
    for data in ["YQ==", "Yg=="] {
        server.put(data, 0);
        let number = &event["ContinuationSequenceNumber"];
        event = next(json!({"Type": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": number}));
        assert_eq!(event["Records"][0]["Data"], data);
        assert_eq!(event["Records"].as_array().map(Vec::len), Some(1));
    }
    let large = "AAAA".repeat(1 << 18);
    for _ in 0..3 {
        server.put(&large, 0);
    }
    let event = next(json!({"Type": "TRIM_HORIZON"}));
    assert_eq!(event["Records"].as_array().map(Vec::len), Some(4));
    let split = json!({"StreamName": "s", "ShardToSplit": "shardId-000000000000", "NewStartingHashKey": HALF.to_string()});
    server.ask("SplitShard", split).unwrap();
    let last = next(json!({"Type": "LATEST"}));
    assert_eq!(last["ContinuationSequenceNumber"], Value::Null);
    assert_eq!(last["ChildShards"].as_array().map(Vec::len), Some(2));
}

#[test]
fn a_deleted_stream_disappears_at_once_and_its_records_later() {
    let server = Server::new();
    let named = json!({"StreamName": "s", "EnforceConsumerDeletion": true});
    server.ask("CreateStream", named.clone()).unwrap();
    server.put("YQ==", 0);
    let consumer = json!({"StreamARN": "arn:aws:kinesis:r:1:stream/s", "ConsumerName": "c"});
    server.ask("RegisterStreamConsumer", consumer).unwrap();
    server.ask("DeleteStream", named.clone()).unwrap();
    let none = server.ask("ListStreams", json!({})).unwrap();
    assert_eq!(none["StreamNames"], json!([]));
    server.ask("CreateStream", named).unwrap();
    server.put("Yg==", 0);
    server.streams.tidy();
    let database = server.streams.database.lock().unwrap();
    let select = "SELECT count(*), max(id) FROM records";
    let left = database.query_row(select, [], |row| {
        Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?))
    });
    assert_eq!(left.unwrap(), (1, 2));
}
