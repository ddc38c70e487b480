//! Tests of the operations. They call the backend from a blocking thread.

use hearth_node::NodeEnv;
use hearth_node::clock::ManualClock;
use tokio::runtime::Handle;

use super::*;
use crate::store::testing::{TestDatabase, on_both_engines};

const HALF: u128 = 1 << 127;
const OWNER: &str = "111111111111";

on_both_engines!(operations, a_reader_misses_no_record_of_concurrent_writers);

/// The cases share one database, because PostgreSQL takes seconds to start.
async fn operations(database: &TestDatabase) {
    let store = database.open(&NodeEnv::system()).await;
    let cases: [fn(&Server); 15] = [
        an_error_names_the_account_of_the_request,
        records_are_read_in_order_from_each_position,
        open_shards_have_every_key_once_after_each_change,
        a_closed_shard_ends_with_its_last_record_and_names_its_children,
        requests_are_rejected_as_by_aws,
        each_event_of_a_subscription_has_the_position_of_the_next,
        an_account_at_its_quota_can_delete_a_stream_and_write_again,
        a_deleted_stream_disappears_with_its_records,
        a_consumer_has_its_own_tags,
        a_dry_run_checks_a_request_and_changes_nothing,
        shards_are_filtered_by_the_time_when_they_were_open,
        tags_and_consumers_are_listed_in_pages,
        the_size_limit_of_records_can_be_raised,
        a_batch_wakes_readers_and_counts_until_it_expires,
        no_operation_reaches_the_stream_of_another_account,
    ];
    tokio::task::block_in_place(|| {
        for case in cases {
            let server = Server::new(store.clone());
            case(&server);
            let left = server.call("ListStreams", json!({})).unwrap();
            for name in left["StreamNames"].as_array().unwrap() {
                let input = json!({"StreamName": name, "EnforceConsumerDeletion": true});
                server.call("DeleteStream", input).unwrap();
            }
            server.sweep();
            assert_eq!(server.rows("kinesis_records"), 0);
            assert_eq!(server.rows("kinesis_deleted"), 0);
            assert_eq!(server.usage(), BTreeMap::new());
        }
    });
}

struct Server {
    streams: Arc<Streams>,
    clock: Arc<ManualClock>,
    runtime: Handle,
}

impl Server {
    fn new(store: Store) -> Self {
        let clock = Arc::new(ManualClock::new(1_700_000_000_123));
        Self {
            streams: Arc::new(Streams::new(store, "r", "123456789012", clock.clone())),
            clock,
            runtime: Handle::current(),
        }
    }

    fn sweep(&self) {
        self.runtime
            .block_on(retention::sweep(&self.streams))
            .unwrap();
    }

    fn rows(&self, table: &str) -> i64 {
        let sql = format!("SELECT count(*) FROM {table}");
        let count = self
            .streams
            .store
            .export(|tx| tx.first::<(i64,)>(&sql, params![]));
        count.unwrap().unwrap().0
    }

    /// Returns the bytes of each account, as the database has them.
    fn usage(&self) -> BTreeMap<String, u64> {
        let store = &self.streams.store;
        self.runtime.block_on(store.refresh_usage()).unwrap();
        store.space().usage()
    }

    /// Calls an operation as the owner of its stream.
    fn call(&self, operation: &str, input: Value) -> Result<Value, String> {
        let owner = input["StreamName"].as_str().map_or(MANAGEMENT, owner_of);
        self.call_as(owner, operation, &input)
    }

    /// Returns the response, or the kind of the error.
    fn call_as(&self, owner: &str, operation: &str, input: &Value) -> Result<Value, String> {
        let (owner, body) = (Owner(Some(owner.to_owned())), input.to_string().into());
        let responding =
            Arc::clone(&self.streams).respond(&owner, operation, JsonInput::Text(body));
        let (status, text) = self.runtime.block_on(responding);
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
        self.call("PutRecord", input).unwrap()
    }

    fn iterator(&self, shard: u8, more: Value) -> String {
        let mut input = json!({"StreamARN": "arn:aws:kinesis:r:123456789012:stream/s", "ShardId": format!("shardId-00000000000{shard}")});
        for (name, value) in more.as_object().unwrap() {
            input[name] = value.clone();
        }
        let response = self.call("GetShardIterator", input).unwrap();
        response["ShardIterator"].as_str().unwrap().to_owned()
    }

    /// Returns the data of the records after an iterator, and the next iterator.
    fn read(&self, iterator: &str) -> (Vec<String>, Option<String>) {
        let response = self.call("GetRecords", json!({ "ShardIterator": iterator }));
        let response = response.unwrap();
        let records = response["Records"].as_array().unwrap().iter();
        let data = records.map(|one| one["Data"].as_str().unwrap().to_owned());
        let next = response["NextShardIterator"].as_str().map(str::to_owned);
        (data.collect(), next)
    }
}

fn records_are_read_in_order_from_each_position(server: &Server) {
    let create = json!({"StreamName": "s", "ShardCount": 2});
    server.call("CreateStream", create).unwrap();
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
    let late = server.call("GetRecords", json!({ "ShardIterator": latest }));
    assert_eq!(late.unwrap_err(), "ExpiredIteratorException");
}

fn open_shards_have_every_key_once_after_each_change(server: &Server) {
    server
        .call("CreateStream", json!({"StreamName": "s"}))
        .unwrap();
    for count in [4, 3, 7, 1, 5] {
        let input =
            json!({"StreamName": "s", "TargetShardCount": count, "ScalingType": "UNIFORM_SCALING"});
        server.call("UpdateShardCount", input).unwrap();
        let open = json!({"StreamName": "s", "ShardFilter": {"Type": "AT_LATEST"}});
        let open = server.call("ListShards", open).unwrap();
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

fn a_closed_shard_ends_with_its_last_record_and_names_its_children(server: &Server) {
    server
        .call("CreateStream", json!({"StreamName": "s"}))
        .unwrap();
    server.put("YQ==", 0);
    let split = json!({"StreamName": "s", "ShardToSplit": "shardId-000000000000", "NewStartingHashKey": HALF.to_string()});
    server.call("SplitShard", split).unwrap();
    server.put("Yg==", 0);
    let oldest = json!({"ShardIteratorType": "TRIM_HORIZON"});
    let iterator = server.iterator(0, oldest.clone());
    assert_eq!(server.read(&iterator), (vec!["YQ==".to_owned()], None));
    let response = server.call("GetRecords", json!({ "ShardIterator": iterator }));
    assert_eq!(
        response.unwrap()["ChildShards"].as_array().map(Vec::len),
        Some(2)
    );
    assert_eq!(server.read(&server.iterator(1, oldest)).0, ["Yg=="]);
    // Closed shards and their records are deleted after a day.
    server.clock.advance_ms(25 * 3_600_000);
    server.sweep();
    let left = server.call("DescribeStream", json!({"StreamName": "s"}));
    let left = &left.unwrap()["StreamDescription"]["Shards"];
    assert_eq!(left.as_array().map(Vec::len), Some(2));
    let oldest = server.iterator(1, json!({"ShardIteratorType": "TRIM_HORIZON"}));
    assert_eq!(server.read(&oldest).0, Vec::<String>::new());
}

/// Invalid requests, one per line: the expected error, the operation and its input.
const REJECTED: &str = r#"
ResourceInUseException CreateStream {"StreamName": "s"}
ValidationException CreateStream {"StreamName": "a/b"}
ValidationException CreateStream {"StreamName": "t", "ShardCount": 0}
LimitExceededException CreateStream {"StreamName": "t", "ShardCount": 1001}
SerializationException CreateStream {"StreamName": "t", "ShardCount": "2"}
ValidationException CreateStream {"StreamName": "t", "StreamModeDetails": {"StreamMode": "on_demand"}}
InvalidArgumentException CreateStream {"StreamName": "t", "RecordDistributionStrategy": "AUTO"}
InvalidArgumentException StartStreamEncryption {"StreamName": "s", "EncryptionType": "NONE", "KeyId": "k"}
InvalidArgumentException ListShards {"StreamName": "s", "ShardFilter": {"Type": "AT_TIMESTAMP"}}
ResourceNotFoundException DescribeStream {"StreamName": "t"}
InvalidArgumentException DescribeStream {}
ResourceNotFoundException DescribeStream {"StreamARN": "arn:aws:kinesis:r/s/:123456789012:stream/t"}
ResourceNotFoundException DescribeStreamConsumer {"ConsumerARN": "arn:aws:kinesis:r:123456789012:stream/s/consumer/c:1"}
InvalidArgumentException GetRecords {"ShardIterator": "x"}
ValidationException PutRecord {"StreamName": "s", "Data": "YQ==", "PartitionKey": ""}
InvalidArgumentException PutRecord {"StreamName": "s", "Data": "YQ=="}
SerializationException PutRecord {"StreamName": "s", "Data": 1, "PartitionKey": "k"}
SerializationException PutRecords {"StreamName": "s", "Records": [1]}
ResourceInUseException DeleteStream {"StreamName": "s"}
InvalidArgumentException IncreaseStreamRetentionPeriod {"StreamName": "s", "RetentionPeriodHours": 23}
ValidationException SubscribeToShard {}
UnknownOperationException PutResourcePolicy {}
"#;

fn requests_are_rejected_as_by_aws(server: &Server) {
    let create = json!({"StreamName": "s", "Tags": {"a": "b"}});
    server.call("CreateStream", create).unwrap();
    let consumer =
        json!({"StreamARN": "arn:aws:kinesis:r:123456789012:stream/s", "ConsumerName": "c"});
    let created = server.call("RegisterStreamConsumer", consumer.clone());
    let arn = created.unwrap()["Consumer"]["ConsumerARN"].clone();
    let described = server.call("DescribeStreamConsumer", json!({ "ConsumerARN": arn }));
    assert_eq!(
        described.unwrap()["ConsumerDescription"]["ConsumerName"],
        "c"
    );
    let large = "AAAA".repeat((1 << 20) / 3 + 1);
    let rejected = REJECTED.trim().lines().map(|line| {
        let mut words = line.splitn(3, ' ');
        let mut word = || words.next().unwrap();
        (word(), word(), serde_json::from_str(word()).unwrap())
    });
    let large = json!({"StreamName": "s", "Data": large, "PartitionKey": "k"});
    let long_tag = json!({"StreamName": "s", "Tags": {"a": "v".repeat(257)}});
    let more = [
        ("ValidationException", "AddTagsToStream", long_tag),
        ("InvalidArgumentException", "PutRecord", large),
        ("ResourceInUseException", "RegisterStreamConsumer", consumer),
    ];
    for (wanted, operation, input) in rejected.chain(more) {
        assert_eq!(
            server.call(operation, input).unwrap_err(),
            wanted,
            "{operation}"
        );
    }
}

fn each_event_of_a_subscription_has_the_position_of_the_next(server: &Server) {
    let create = json!({"StreamName": "s"});
    server.call("CreateStream", create).unwrap();
    let consumer =
        json!({"StreamARN": "arn:aws:kinesis:r:123456789012:stream/s", "ConsumerName": "c"});
    let created = server.call("RegisterStreamConsumer", consumer).unwrap();
    let next = |position: Value| {
        let arn = &created["Consumer"]["ConsumerARN"];
        let input = json!({"ConsumerARN": arn, "ShardId": "shardId-000000000000", "StartingPosition": position});
        server.call("SubscribeToShard", input).unwrap()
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
    server.call("SplitShard", split).unwrap();
    let last = next(json!({"Type": "LATEST"}));
    assert_eq!(last["ContinuationSequenceNumber"], Value::Null);
    assert_eq!(last["ChildShards"].as_array().map(Vec::len), Some(2));
}

fn an_account_at_its_quota_can_delete_a_stream_and_write_again(server: &Server) {
    let space = server.streams.store.space();
    space.set_quota(OWNER, Some(100_000));
    let named = json!({"StreamName": "acct-111111111111.s"});
    let mut record = json!({"Data": "A".repeat(60_000), "PartitionKey": "k"});
    record["StreamName"] = named["StreamName"].clone();
    for _ in 0..2 {
        server.call("CreateStream", named.clone()).unwrap();
        server.call("PutRecord", record.clone()).unwrap();
        let rejected = server.call("PutRecord", record.clone());
        assert_eq!(rejected.unwrap_err(), "ValidationException");
        server.call("DeleteStream", named.clone()).unwrap();
        assert!(space.usage().is_empty());
    }
    space.set_quota(OWNER, None);
}

fn no_operation_reaches_the_stream_of_another_account(server: &Server) {
    let named = json!({"StreamName": "s"});
    server.call("CreateStream", named.clone()).unwrap();
    server.put("YQ==", 0);
    let described = server.call("DescribeStream", named.clone());
    let arn = "arn:aws:kinesis:r:123456789012:stream/s";
    let mut input = json!({
        "StreamName": "s", "StreamARN": arn, "ResourceARN": arn, "ShardId": "shardId-000000000000",
        "ShardIteratorType": "TRIM_HORIZON", "StartingPosition": {"Type": "LATEST"},
        "ConsumerName": "c", "ConsumerARN": format!("{arn}/consumer/c:1"),
        "Data": "YQ==", "PartitionKey": "k", "Records": [{"Data": "YQ==", "PartitionKey": "k"}],
        "MaxRecordSizeInKiB": 2048, "TargetShardCount": 2, "ScalingType": "UNIFORM_SCALING",
        "ShardToSplit": "a", "NewStartingHashKey": "1", "ShardToMerge": "a", "AdjacentShardToMerge": "b",
        "Tags": {"a": "b"}, "TagKeys": ["a"], "RetentionPeriodHours": 24, "ShardLevelMetrics": ["ALL"],
        "EncryptionType": "KMS", "KeyId": "k", "StreamModeDetails": {"StreamMode": "ON_DEMAND"},
    });
    let iterator = server.call("GetShardIterator", input.clone()).unwrap();
    input["ShardIterator"] = iterator["ShardIterator"].clone();

    let has_no_stream = ["DescribeLimits", "ListStreams"];
    for (operation, _) in OPERATIONS {
        if !has_no_stream.contains(operation) {
            let response = server.call_as(OWNER, operation, &input);
            assert_eq!(
                response.unwrap_err(),
                "AccessDeniedException",
                "{operation}"
            );
        }
    }
    assert_eq!(server.call("DescribeStream", named), described);
}

fn an_error_names_the_account_of_the_request(server: &Server) {
    let (owner, body) = (
        Owner(Some(OWNER.to_owned())),
        r#"{"StreamName":"acct-111111111111.s"}"#,
    );
    let streams = Arc::clone(&server.streams);
    let responding = streams.respond(&owner, "DescribeStream", JsonInput::Text(body.into()));
    let (_, text) = server.runtime.block_on(responding);
    assert!(
        text.contains("under account 111111111111 not found"),
        "{text}"
    );
}

fn a_deleted_stream_disappears_with_its_records(server: &Server) {
    let named = json!({"StreamName": "s", "EnforceConsumerDeletion": true});
    server.call("CreateStream", named.clone()).unwrap();
    server.put("YQ==", 0);
    let consumer =
        json!({"StreamARN": "arn:aws:kinesis:r:123456789012:stream/s", "ConsumerName": "c"});
    server.call("RegisterStreamConsumer", consumer).unwrap();
    server.call("DeleteStream", named.clone()).unwrap();
    let none = server.call("ListStreams", json!({})).unwrap();
    assert_eq!(none["StreamNames"], json!([]));
    server.call("CreateStream", named).unwrap();
    server.put("Yg==", 0);
    server.sweep();
    assert_eq!(server.rows("kinesis_records"), 1);
    let oldest = server.iterator(0, json!({"ShardIteratorType": "TRIM_HORIZON"}));
    assert_eq!(server.read(&oldest).0, ["Yg=="]);
}

fn a_consumer_has_its_own_tags(server: &Server) {
    let call = |operation: &str, input: Value| server.call(operation, input).unwrap();
    call(
        "CreateStream",
        json!({ "StreamName": "t", "Tags": { "of": "stream" } }),
    );
    let stream = json!("arn:aws:kinesis:r:123456789012:stream/t");
    let input = json!({ "StreamARN": stream, "ConsumerName": "c", "Tags": { "a": "1" } });
    let consumer = call("RegisterStreamConsumer", input)["Consumer"]["ConsumerARN"].clone();
    call(
        "TagResource",
        json!({ "ResourceARN": consumer, "Tags": { "b": "2" } }),
    );
    call(
        "UntagResource",
        json!({ "ResourceARN": consumer, "TagKeys": ["of"] }),
    );
    let tags =
        |arn: &Value| call("ListTagsForResource", json!({ "ResourceARN": arn }))["Tags"].clone();
    assert_eq!(
        tags(&consumer),
        json!([{ "Key": "a", "Value": "1" }, { "Key": "b", "Value": "2" }])
    );
    assert_eq!(tags(&stream), json!([{ "Key": "of", "Value": "stream" }]));
}

fn a_dry_run_checks_a_request_and_changes_nothing(server: &Server) {
    let create = json!({"StreamName": "s"});
    server.call("CreateStream", create).unwrap();
    let stream = "arn:aws:kinesis:r:123456789012:stream/s";
    let consumer = json!({"StreamARN": stream, "ConsumerName": "c"});
    let consumer = server.call("RegisterStreamConsumer", consumer).unwrap();
    let iterator = server.iterator(0, json!({"ShardIteratorType": "LATEST"}));
    let mut input = json!({
        "DryRun": true, "StreamName": "s", "ShardIterator": iterator,
        "Data": "YQ==", "PartitionKey": "k", "Records": [{"Data": "YQ==", "PartitionKey": "k"}],
        "ShardId": "shardId-000000000000", "ShardIteratorType": "LATEST",
        "ConsumerARN": consumer["Consumer"]["ConsumerARN"], "StartingPosition": {"Type": "LATEST"},
    });

    for (operation, _) in OPERATIONS {
        let members = hearth_kinesis::input_shape(operation).unwrap().members();
        if members.iter().any(|member| member.name == "DryRun") {
            let error = server.call(operation, input.clone()).unwrap_err();
            assert_eq!(error, "DryRunOperationException", "{operation}");
        }
    }
    assert_eq!(server.rows("kinesis_records"), 0);
    input["StreamName"] = "t".into();
    let error = server.call("PutRecord", input).unwrap_err();
    assert_eq!(error, "ResourceNotFoundException");
}

fn shards_are_filtered_by_the_time_when_they_were_open(server: &Server) {
    let call = |operation: &str, input: Value| server.call(operation, input).unwrap();
    call("CreateStream", json!({"StreamName": "s"}));
    // Shard 0 becomes 1 and 2 at the second 10, and these become 3 at the second 20.
    for count in [2, 1] {
        server.clock.advance_ms(10_000);
        let input =
            json!({"StreamName": "s", "TargetShardCount": count, "ScalingType": "UNIFORM_SCALING"});
        call("UpdateShardCount", input);
    }
    let list = |kind: &str, second: i64| {
        let filter =
            json!({"Type": kind, "Timestamp": 1_700_000_000 + second, "ShardId": shards::id(1)});
        let mut input = json!({"StreamName": "s", "ShardFilter": filter, "MaxResults": 1});
        let mut digits = String::new();
        loop {
            let page = call("ListShards", input);
            digits.extend(
                page["Shards"][0]["ShardId"]
                    .as_str()
                    .unwrap()
                    .chars()
                    .last(),
            );
            if page["NextToken"].is_null() {
                return digits;
            }
            input = json!({"NextToken": page["NextToken"], "MaxResults": 1});
        }
    };

    for (kind, second, expected) in [
        ("FROM_TRIM_HORIZON", 0, "0123"),
        ("AFTER_SHARD_ID", 0, "23"),
        ("AT_LATEST", 0, "3"),
        ("AT_TRIM_HORIZON", 0, "0"),
        ("AT_TIMESTAMP", -100, "0"),
        ("AT_TIMESTAMP", 15, "12"),
        ("FROM_TIMESTAMP", 15, "123"),
    ] {
        assert_eq!(list(kind, second), expected, "{kind} {second}");
    }
    server.clock.advance_ms(24 * 3_600_000 - 5_000);
    assert_eq!(list("AT_TRIM_HORIZON", 0), "12");
    server.sweep();
    assert_eq!(list("AT_TRIM_HORIZON", 0), "12");
}

fn tags_and_consumers_are_listed_in_pages(server: &Server) {
    let call = |operation: &str, input: Value| server.call(operation, input).unwrap();
    let stream = "arn:aws:kinesis:r:123456789012:stream/s";
    call(
        "CreateStream",
        json!({"StreamName": "s", "Tags": {"a": "", "b": "", "c": ""}}),
    );
    let input = json!({"StreamName": "s", "ExclusiveStartTagKey": "a", "Limit": 1});
    assert_eq!(
        call("ListTagsForStream", input),
        json!({"Tags": [{"Key": "b", "Value": ""}], "HasMoreTags": true})
    );

    for name in ["a", "b"] {
        call(
            "RegisterStreamConsumer",
            json!({"StreamARN": stream, "ConsumerName": name}),
        );
    }
    let mut input = json!({"StreamARN": stream, "MaxResults": 1});
    for name in ["a", "b"] {
        let page = call("ListStreamConsumers", input.clone());
        assert_eq!(page["Consumers"][0]["ConsumerName"], name);
        input["NextToken"] = page["NextToken"].clone();
    }
    assert_eq!(input["NextToken"], Value::Null);
}

fn the_size_limit_of_records_can_be_raised(server: &Server) {
    server
        .call("CreateStream", json!({ "StreamName": "t" }))
        .unwrap();
    let record = json!({ "StreamName": "t", "PartitionKey": "k", "Data": "A".repeat(2 << 20) });
    let resize = |size: u32| {
        let input = json!({ "StreamARN": "arn:aws:kinesis:r:123456789012:stream/t", "MaxRecordSizeInKiB": size });
        server.call("UpdateMaxRecordSize", input)
    };
    server.call("PutRecord", record.clone()).unwrap_err();
    resize(10_241).unwrap_err();
    resize(2_048).unwrap();
    server.call("PutRecord", record).unwrap();
}

fn a_batch_wakes_readers_and_counts_until_it_expires(server: &Server) {
    server
        .call("CreateStream", json!({"StreamName": "s"}))
        .unwrap();
    let iterator = server.iterator(0, json!({"ShardIteratorType": "LATEST"}));
    let readers = [
        json!({ "ShardIterator": iterator }),
        json!({"ConsumerARN": "arn:aws:kinesis:r:123456789012:stream/s/consumer/c:1"}),
    ];
    let topics = readers.map(|input| Streams::topic(input.as_object().unwrap()).unwrap());
    let watches = topics.map(|topic| server.streams.store.watch(&topic));
    let empty = server.usage()[MANAGEMENT];
    let records = vec![json!({"Data": "YQ==", "PartitionKey": "\0"}); 500];
    let batch = json!({"StreamName": "s", "Records": records});
    let written = server.call("PutRecords", batch.clone()).unwrap();
    server.call("PutRecords", batch).unwrap();
    assert!(watches.iter().all(|watch| watch.has_changed().unwrap()));
    assert_eq!(server.usage()[MANAGEMENT], empty + 1_000 * 66);

    server.clock.advance_ms(7);
    let read = server
        .call(
            "GetRecords",
            json!({"ShardIterator": iterator, "Limit": 500}),
        )
        .unwrap();
    assert_eq!(numbers(&read), numbers(&written));
    assert_eq!(read["Records"][0]["PartitionKey"], "\0");
    assert_eq!(read["MillisBehindLatest"], 7);

    server.clock.advance_ms(24 * 3_600_000);
    server.put("Yg==", 0);
    server.sweep();
    assert_eq!(server.rows("kinesis_records"), 1);
    assert_eq!(server.usage()[MANAGEMENT], empty + 66);
}

/// Returns the sequence numbers of the records in a response.
fn numbers(response: &Value) -> Vec<String> {
    let records = response["Records"].as_array().unwrap().iter();
    records
        .map(|one| one["SequenceNumber"].as_str().unwrap().to_owned())
        .collect()
}

async fn a_reader_misses_no_record_of_concurrent_writers(database: &TestDatabase) {
    let store = database.open(&NodeEnv::system()).await;
    let servers = [database.second(&store).await, store].map(Server::new);
    // Batches of different sizes take different times from their numbers to their commits.
    let write = |server: &Server, size: usize| -> Vec<String> {
        let records = vec![json!({"Data": "YQ==", "PartitionKey": "k"}); size];
        let batch = json!({"StreamName": "s", "Records": records});
        let put = |_| numbers(&server.call("PutRecords", batch.clone()).unwrap());
        (0..20).flat_map(put).collect()
    };
    tokio::task::block_in_place(|| {
        let [first, second] = &servers;
        first
            .call("CreateStream", json!({"StreamName": "s"}))
            .unwrap();
        let mut iterator = json!(first.iterator(0, json!({"ShardIteratorType": "LATEST"})));
        std::thread::scope(|scope| {
            let writers = [(first, 1), (second, 2), (first, 30), (second, 60)];
            let writers = writers.map(|(server, size)| scope.spawn(move || write(server, size)));
            let mut read = Vec::new();
            for server in servers.iter().cycle() {
                let is_last = writers.iter().all(|writer| writer.is_finished());
                let page = server
                    .call("GetRecords", json!({ "ShardIterator": iterator }))
                    .unwrap();
                read.extend(numbers(&page));
                iterator = page["NextShardIterator"].clone();
                if is_last {
                    break;
                }
            }
            let mut written = writers.map(|writer| writer.join().unwrap()).concat();
            written.sort_unstable();
            assert_eq!(written.len(), 20 * 93);
            assert_eq!(read, written);
        });
    });
}
