//! DynamoDB through its operations, on both engines.

mod random;
mod recovery;
mod reference;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use hearth_node::NodeEnv;
use hearth_node::clock::ManualClock;
use serde_json::{Value, json};

use super::Tables;
use crate::json::{Backend as _, JsonInput, Owner};
use crate::store::testing::{ACCOUNT, REGION, TestDatabase, on_both_engines};
use crate::store::{Store, params};

const OWNER: &str = "111111111111";
const NOW_S: u64 = 1_800_000_000;

#[derive(Clone)]
struct Server {
    tables: Arc<Tables>,
    clock: Arc<ManualClock>,
    owner: Owner,
}

impl Server {
    fn new(store: Store) -> Self {
        let clock = Arc::new(ManualClock::new(NOW_S * 1_000));
        let mut node_env = NodeEnv::system();
        node_env.clock = Arc::clone(&clock) as _;
        let tables = Arc::new(Tables::new(store, REGION, ACCOUNT, &node_env));
        Self {
            tables,
            clock,
            owner: Owner(Some(OWNER.to_owned())),
        }
    }

    async fn start(database: &TestDatabase) -> Self {
        Self::new(database.open(&NodeEnv::system()).await)
    }

    async fn send(&self, operation: &str, input: &Value) -> Result<Value, Value> {
        let response = Arc::clone(&self.tables).respond(
            &self.owner,
            operation,
            JsonInput::Text(input.to_string().into()),
        );
        let (status, text) = response.await;
        assert!(!status.is_server_error(), "{operation} {input}: {text}");
        let body = serde_json::from_str(&text).unwrap();
        if status.is_success() {
            Ok(body)
        } else {
            Err(body)
        }
    }

    /// Returns the stored bytes of each account.
    async fn usage(&self) -> BTreeMap<String, u64> {
        self.tables.store.refresh_usage().await.unwrap();
        self.tables.store.space().usage()
    }

    /// Sends a request for the table `tab`.
    async fn attempt(&self, operation: &str, mut input: Value) -> Result<Value, String> {
        input["TableName"] = "tab".into();
        self.send(operation, &input)
            .await
            .map_err(|error| error.to_string())
    }

    async fn call(&self, operation: &str, input: Value) -> Value {
        self.attempt(operation, input).await.unwrap()
    }

    /// Creates `tab` with the key `id`.
    async fn create(&self, mut more: Value) -> Value {
        more["BillingMode"] = "PAY_PER_REQUEST".into();
        more["KeySchema"] = json!([{ "AttributeName": "id", "KeyType": "HASH" }]);
        more["AttributeDefinitions"] = json!([{ "AttributeName": "id", "AttributeType": "S" }]);
        self.call("CreateTable", more).await["TableDescription"].take()
    }

    async fn put(&self, id: impl ToString, mut item: Value) {
        item["id"] = json!({ "S": id.to_string() });
        self.call("PutItem", json!({ "Item": item })).await;
    }

    /// Returns the pages of a query or a scan.
    async fn pages(&self, operation: &str, mut input: Value) -> Vec<Vec<Value>> {
        let mut pages = Vec::new();
        while pages.is_empty() || !input["ExclusiveStartKey"].is_null() {
            let mut page = self.call(operation, input.clone()).await;
            input["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
            pages.push(page["Items"].as_array().unwrap().clone());
        }
        pages
    }

    async fn iterator(&self, arn: &Value) -> Value {
        let described = self
            .call("DescribeStream", json!({ "StreamArn": arn }))
            .await;
        let shard = &described["StreamDescription"]["Shards"][0]["ShardId"];
        let input =
            json!({ "StreamArn": arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON" });
        self.call("GetShardIterator", input).await["ShardIterator"].take()
    }

    async fn next_records(&self, iterator: &mut Value) -> Vec<Value> {
        let mut page = self
            .call("GetRecords", json!({ "ShardIterator": iterator }))
            .await;
        *iterator = page["NextShardIterator"].take();
        page["Records"].as_array().unwrap().clone()
    }

    /// Returns all records of a stream, and whether more may follow.
    async fn records(&self, arn: &Value) -> (Vec<Value>, bool) {
        let (mut iterator, mut all) = (self.iterator(arn).await, Vec::new());
        loop {
            let page = self.next_records(&mut iterator).await;
            if page.is_empty() {
                return (all, !iterator.is_null());
            }
            all.extend(page);
        }
    }

    async fn rows(&self, table: &'static str) -> u64 {
        let sql = format!("SELECT count(*) FROM {table}");
        let count = self
            .tables
            .store
            .read(OWNER, move |tx| tx.first::<(u64,)>(&sql, params![]));
        count.await.unwrap().unwrap().0
    }
}

fn with_stream(view_type: &str) -> Value {
    json!({ "StreamSpecification": { "StreamEnabled": true, "StreamViewType": view_type } })
}

fn ids(records: &[Value]) -> Vec<&str> {
    records
        .iter()
        .map(|one| one["dynamodb"]["Keys"]["id"]["S"].as_str().unwrap())
        .collect()
}

fn add(id: &str, amount: i64) -> Value {
    json!({
        "TableName": "tab", "Key": { "id": { "S": id } }, "UpdateExpression": "ADD n :n",
        "ExpressionAttributeValues": { ":n": { "N": amount.to_string() } },
    })
}

fn number(item: &Value) -> i64 {
    item["n"]["N"].as_str().unwrap().parse().unwrap()
}

on_both_engines!(
    concurrent_writers_lose_no_update_and_readers_miss_no_record,
    a_token_outlives_the_server,
    an_index_is_built_while_its_table_changes,
    each_stream_of_a_table_has_its_own_records_and_an_end,
    items_and_records_expire,
    pages_end_after_a_megabyte_and_keys_may_have_their_full_size,
    an_account_at_its_quota_can_delete_and_write_again,
    no_operation_reaches_the_table_of_another_account,
    tagging_a_table_does_not_change_its_throughput,
    a_write_that_reads_only_sizes_keeps_the_usage_exact,
);

async fn tagging_a_table_does_not_change_its_throughput(database: &TestDatabase) {
    let server = Server::start(database).await;
    let arn = server.create(json!({})).await["TableArn"].take();
    let described = server.call("DescribeTable", json!({})).await;
    let input = json!({
        "ResourceArn": arn,
        "Tags": [{ "Key": "a", "Value": "b" }],
        "WarmThroughput": { "ReadUnitsPerSecond": 99_999 },
    });
    server.call("TagResource", input).await;
    assert_eq!(server.call("DescribeTable", json!({})).await, described);
}

async fn no_operation_reaches_the_table_of_another_account(database: &TestDatabase) {
    let blue = Server::start(database).await;
    let red = Server {
        owner: Owner(Some("222222222222".to_owned())),
        ..blue.clone()
    };
    let table = blue.create(with_stream("NEW_IMAGE")).await;
    blue.put("a", json!({})).await;
    let (arn, stream) = (&table["TableArn"], &table["LatestStreamArn"]);
    let described = blue.call("DescribeTable", json!({})).await;

    let (key, select) = (json!({ "id": { "S": "a" } }), "SELECT * FROM tab");
    let delete = json!({ "Statement": "DELETE FROM tab WHERE id = 'a'" });
    let item = json!({ "TableName": "tab", "Key": key });
    let cases = [
        (
            "CreateTable DeleteTable DescribeContributorInsights DescribeKinesisStreamingDestination
            DescribeTable DescribeTimeToLive ListStreams Query Scan UpdateTable UpdateTimeToLive",
            json!({
                "TableName": "tab", "BillingMode": "PAY_PER_REQUEST", "KeySchema": table["KeySchema"],
                "AttributeDefinitions": table["AttributeDefinitions"], "KeyConditions": {},
                "TimeToLiveSpecification": { "Enabled": true, "AttributeName": "at" },
            }),
        ),
        ("DeleteItem GetItem UpdateItem", item.clone()),
        ("PutItem", json!({ "TableName": "tab", "Item": key })),
        (
            "BatchGetItem",
            json!({ "RequestItems": { "tab": { "Keys": [key] } } }),
        ),
        (
            "BatchWriteItem",
            json!({ "RequestItems": { "tab": [{ "DeleteRequest": { "Key": key } }] } }),
        ),
        (
            "TransactGetItems",
            json!({ "TransactItems": [{ "Get": item }] }),
        ),
        (
            "TransactWriteItems",
            json!({ "TransactItems": [{ "Delete": item }] }),
        ),
        ("ExecuteStatement", json!({ "Statement": select })),
        ("ExecuteStatement", delete.clone()),
        ("BatchExecuteStatement", json!({ "Statements": [delete] })),
        (
            "ExecuteTransaction",
            json!({ "TransactStatements": [delete] }),
        ),
        (
            "ListTagsOfResource TagResource UntagResource",
            json!({ "ResourceArn": arn, "Tags": [{ "Key": "a", "Value": "b" }], "TagKeys": ["a"] }),
        ),
        (
            "DescribeStream GetShardIterator",
            json!({ "StreamArn": stream, "ShardId": "s", "ShardIteratorType": "LATEST" }),
        ),
        (
            "GetRecords",
            json!({ "ShardIterator": blue.iterator(stream).await }),
        ),
    ];
    for (operations, input) in cases {
        for operation in operations.split_whitespace() {
            let error = red.send(operation, &input).await.unwrap_err().to_string();
            assert!(error.contains(Owner::DENIED), "{operation}: {error}");
        }
    }

    assert_eq!(blue.call("DescribeTable", json!({})).await, described);
    assert_eq!(blue.call("Scan", json!({})).await["Count"], 1);
}

async fn concurrent_writers_lose_no_update_and_readers_miss_no_record(database: &TestDatabase) {
    const ROUNDS: i64 = 25;
    let first = Server::start(database).await;
    let servers = [
        first.clone(),
        Server::new(database.second(&first.tables.store).await),
    ];
    let arn = first.create(with_stream("NEW_IMAGE")).await["LatestStreamArn"].take();
    let accounts = ["a", "b", "c"];
    let write = async |writer: usize| {
        let server = &servers[writer % 2];
        for _ in 0..ROUNDS {
            let (from, to) = (accounts[writer % 3], accounts[(writer + 1) % 3]);
            let transfer = json!([{ "Update": add(from, -1) }, { "Update": add(to, 1) }]);
            server
                .call("TransactWriteItems", json!({ "TransactItems": transfer }))
                .await;
            server.call("UpdateItem", add("counter", 1)).await;
            server
                .call("UpdateItem", add(&format!("own {writer}"), 1))
                .await;
        }
    };
    let follow = async {
        let (mut iterator, mut counters) = (first.iterator(&arn).await, BTreeMap::new());
        let get = accounts
            .map(|id| json!({ "Get": { "TableName": "tab", "Key": { "id": { "S": id } } } }));
        let mut left = 6 * ROUNDS * 4;
        while left > 0 {
            for record in servers[1].next_records(&mut iterator).await {
                let id = ids(std::slice::from_ref(&record))[0].to_owned();
                if !accounts.contains(&id.as_str()) {
                    let count = counters.entry(id).or_insert(0);
                    *count += 1;
                    assert_eq!(number(&record["dynamodb"]["NewImage"]), *count);
                }
                left -= 1;
            }
            let read = first
                .call("TransactGetItems", json!({ "TransactItems": get }))
                .await;
            let items = read["Responses"]
                .as_array()
                .unwrap()
                .iter()
                .filter_map(|one| one.get("Item"));
            assert_eq!(items.map(number).sum::<i64>(), 0);
        }
        counters["counter"]
    };
    let (_, counted) = tokio::join!(join_all((0..6).map(write)), follow);
    assert_eq!(counted, 6 * ROUNDS);
}

async fn a_token_outlives_the_server(database: &TestDatabase) {
    let send = async |server: &Server, amount: i64| {
        let input =
            json!({ "TransactItems": [{ "Update": add("k", amount) }], "ClientRequestToken": "t" });
        server.attempt("TransactWriteItems", input).await?;
        let read = server
            .call("GetItem", json!({ "Key": { "id": { "S": "k" } } }))
            .await;
        Ok::<_, String>(number(&read["Item"]))
    };
    let server = Server::start(database).await;
    server.create(json!({})).await;
    assert_eq!(
        join_all((0..4).map(|_| send(&server, 1))).await,
        vec![Ok(1); 4]
    );
    drop(server);
    let server = Server::start(database).await;
    assert_eq!(send(&server, 1).await, Ok(1));
    assert!(
        send(&server, 2)
            .await
            .unwrap_err()
            .contains("IdempotentParameterMismatch")
    );
    server.clock.advance_ms(600_001);
    server.tables.expire().await.unwrap();
    assert_eq!(server.rows("dynamodb_tokens").await, 0);
    assert_eq!(send(&server, 2).await, Ok(3));
}

async fn an_index_is_built_while_its_table_changes(database: &TestDatabase) {
    let server = Server::start(database).await;
    server.create(json!({})).await;
    let grouped = |group: &str| json!({ "g": { "S": group }, "v": { "S": "unprojected" } });
    join_all((0..350).map(|id| server.put(id, grouped("old")))).await;
    server.put("other type", json!({ "g": { "N": "1" } })).await;
    server.put("empty", grouped("")).await;
    server.put("too long", grouped(&"x".repeat(2_049))).await;
    let index = json!({
        "IndexName": "by-g", "KeySchema": [{ "AttributeName": "g", "KeyType": "HASH" }],
        "Projection": { "ProjectionType": "KEYS_ONLY" },
    });
    let update = json!({
        "AttributeDefinitions": [{ "AttributeName": "g", "AttributeType": "S" }],
        "GlobalSecondaryIndexUpdates": [{ "Create": index }],
    });
    let updated = server.call("UpdateTable", update).await;
    assert_eq!(
        updated["TableDescription"]["GlobalSecondaryIndexes"][0]["IndexStatus"],
        "CREATING"
    );
    let scan = json!({ "IndexName": "by-g", "Limit": 70 });
    assert!(
        server
            .attempt("Scan", scan.clone())
            .await
            .unwrap_err()
            .contains("backfilling")
    );
    let change = async {
        for id in 0..50 {
            server.put(id, grouped("new")).await;
            server
                .call(
                    "DeleteItem",
                    json!({ "Key": { "id": { "S": (id + 50).to_string() } } }),
                )
                .await;
        }
    };
    tokio::join!(change, server.tables.finish_changes())
        .1
        .unwrap();
    let indexed = server.pages("Scan", scan).await.concat();
    let count = |group: &str| {
        indexed
            .iter()
            .filter(|item| item["g"]["S"] == group)
            .count()
    };
    assert_eq!((count("old"), count("new"), indexed.len()), (250, 50, 300));
    assert!(indexed.iter().all(|item| item["v"].is_null()));
    let table = server.call("DescribeTable", json!({})).await["Table"].take();
    let index = &table["GlobalSecondaryIndexes"][0];
    assert_eq!(
        json!([table["ItemCount"], index["ItemCount"], index["IndexStatus"]]),
        json!([303, 300, "ACTIVE"])
    );
    server.call("DeleteTable", json!({})).await;
    server.create(json!({})).await;
    assert_eq!(server.call("Scan", json!({})).await["Count"], 0);
    server.tables.finish_changes().await.unwrap();
    assert_eq!(
        server.rows("dynamodb_items").await + server.rows("dynamodb_garbage").await,
        0
    );
}

async fn each_stream_of_a_table_has_its_own_records_and_an_end(database: &TestDatabase) {
    let server = Server::start(database).await;
    server.create(json!({})).await;
    let enable = async || {
        let mut updated = server
            .attempt("UpdateTable", with_stream("NEW_IMAGE"))
            .await?;
        Ok::<_, String>(updated["TableDescription"]["LatestStreamArn"].take())
    };
    let disable = || {
        server.attempt(
            "UpdateTable",
            json!({ "StreamSpecification": { "StreamEnabled": false } }),
        )
    };
    assert!(
        disable()
            .await
            .unwrap_err()
            .contains("no stream to disable")
    );
    let first = enable().await.unwrap();
    assert_eq!(
        first,
        format!("arn:aws:dynamodb:{REGION}:{ACCOUNT}:table/tab/stream/2027-01-15T08:00:00.000")
    );
    assert!(
        enable()
            .await
            .unwrap_err()
            .contains("already has an enabled stream")
    );
    server.put("a", json!({})).await;
    server.put("a", json!({})).await;
    let foreign = json!({ "StreamArn": first.as_str().unwrap().replace(ACCOUNT, "210987654321") });
    assert!(
        server
            .attempt("DescribeStream", foreign)
            .await
            .unwrap_err()
            .contains("ResourceNotFound")
    );
    disable().await.unwrap();
    server.put("b", json!({})).await;
    let second = enable().await.unwrap();
    let large: Vec<String> = (0..25).map(|id| id.to_string()).collect();
    for id in &large {
        server
            .put(id, json!({ "text": { "S": "x".repeat(400_000) } }))
            .await;
    }
    let (records, is_open) = server.records(&first).await;
    assert_eq!((ids(&records), is_open), (vec!["a"], false));
    assert_eq!(
        server
            .next_records(&mut server.iterator(&second).await)
            .await
            .len(),
        21
    );
    let (records, is_open) = server.records(&second).await;
    assert!(ids(&records) == large && is_open);
    let mut page = json!({});
    for expected in [first, second] {
        let input =
            json!({ "Limit": 1, "ExclusiveStartStreamArn": page["LastEvaluatedStreamArn"] });
        page = server.send("ListStreams", &input).await.unwrap();
        assert_eq!(page["Streams"][0]["StreamArn"], expected);
    }
    assert!(page["LastEvaluatedStreamArn"].is_null());
}

async fn items_and_records_expire(database: &TestDatabase) {
    let server = Server::start(database).await;
    let arn = server.create(with_stream("KEYS_ONLY")).await["LatestStreamArn"].take();
    for at in [
        0,
        NOW_S - 5 * 365 * 86_400 - 1,
        NOW_S + 1_000_000,
        NOW_S * 1_000,
    ] {
        server
            .put(at, json!({ "at": { "N": at.to_string() } }))
            .await;
    }
    server
        .put("text", json!({ "at": { "S": (NOW_S - 1).to_string() } }))
        .await;
    let expired = json!({ "at": { "N": format!("{}.5", NOW_S - 1) } });
    join_all((0..120).map(|id| server.put(format!("expired {id}"), expired.clone()))).await;
    let expiry = json!({ "TimeToLiveSpecification": { "Enabled": true, "AttributeName": "at" } });
    server.call("UpdateTimeToLive", expiry).await;
    server.tables.finish_changes().await.unwrap();
    server.tables.expire().await.unwrap();
    assert_eq!(server.call("Scan", json!({})).await["Count"], 5);
    server.clock.advance_ms(1_000);
    server
        .call("DeleteItem", json!({ "Key": { "id": { "S": "text" } } }))
        .await;
    let (records, _) = server.records(&arn).await;
    let removed = records.iter().filter(|one| one["eventName"] == "REMOVE");
    let by_service: Vec<bool> = removed
        .map(|one| one["userIdentity"]["Type"] == "Service")
        .collect();
    assert_eq!(by_service, [vec![true; 120], vec![false]].concat());
    server.clock.advance_ms(86_400_000);
    server.tables.expire().await.unwrap();
    assert_eq!(ids(&server.records(&arn).await.0), ["text"]);
}

async fn pages_end_after_a_megabyte_and_keys_may_have_their_full_size(database: &TestDatabase) {
    let server = Server::start(database).await;
    let keys = |sort: &str| json!([{ "AttributeName": "p", "KeyType": "HASH" }, { "AttributeName": sort, "KeyType": "RANGE" }]);
    let local = json!({ "IndexName": "local", "KeySchema": keys("l"), "Projection": { "ProjectionType": "KEYS_ONLY" } });
    let table = json!({
        "BillingMode": "PAY_PER_REQUEST", "KeySchema": keys("s"), "LocalSecondaryIndexes": [local],
        "AttributeDefinitions": (["p", "s", "l"].map(|name| json!({ "AttributeName": name, "AttributeType": "S" }))),
    });
    server.call("CreateTable", table).await;
    // PostgreSQL compresses keys, so these are random.
    let text = |bytes: usize| hex::encode(NodeEnv::system().random.bytes(bytes / 2));
    let (partition, local) = (
        json!({ "S": text(2_048) }),
        json!({ "S": "\0".repeat(1_024) }),
    );
    for _ in 0..60 {
        let item = json!({ "p": partition, "s": { "S": text(1_024) }, "l": local, "v": { "S": "x".repeat(46_000) } });
        server.call("PutItem", json!({ "Item": item })).await;
    }
    let query = json!({ "KeyConditionExpression": "p = :p", "ExpressionAttributeValues": { ":p": partition } });
    let mut of_index = query.clone();
    of_index["IndexName"] = "local".into();
    let mut fetching = of_index.clone();
    fetching["Select"] = "ALL_ATTRIBUTES".into();
    for (operation, input, expected) in [
        ("Scan", json!({}), &[21, 21, 18][..]),
        ("Query", query, &[21, 21, 18]),
        ("Query", of_index, &[60]),
        ("Query", fetching, &[20, 20, 20, 0]),
    ] {
        let pages = server.pages(operation, input).await;
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), expected);
    }
    let select = server
        .call(
            "ExecuteStatement",
            json!({ "Statement": "SELECT s FROM tab" }),
        )
        .await;
    assert!(select["Items"].as_array().unwrap().len() == 21 && select["NextToken"].is_string());
}

async fn an_account_at_its_quota_can_delete_and_write_again(database: &TestDatabase) {
    let server = Server::start(database).await;
    let (store, key) = (
        &server.tables.store,
        json!([{ "AttributeName": "id", "KeyType": "HASH" }]),
    );
    store.space().set_quota(OWNER, Some(250_000));
    let index =
        json!({ "IndexName": "all", "KeySchema": key, "Projection": { "ProjectionType": "ALL" } });
    server
        .create(json!({ "GlobalSecondaryIndexes": [index] }))
        .await;
    let put = async |id: &str| {
        let item = json!({ "id": { "S": id }, "v": { "S": "x".repeat(50_000) } });
        server
            .attempt("PutItem", json!({ "Item": item }))
            .await
            .is_ok()
    };
    assert!(put("a").await && put("a").await && put("b").await);
    assert!(!put("c").await, "the index counts too");
    server
        .call("DeleteItem", json!({ "Key": { "id": { "S": "a" } } }))
        .await;
    assert!(put("c").await);
    server.call("DeleteTable", json!({})).await;
    assert_eq!(server.usage().await, BTreeMap::new());
}

async fn a_write_that_reads_only_sizes_keeps_the_usage_exact(database: &TestDatabase) {
    let server = Server::start(database).await;
    server.create(json!({})).await;
    let empty = server.usage().await;
    for text in ["é\n".repeat(3_000), "short".to_owned()] {
        server.put("k", json!({ "v": { "S": text } })).await;
    }
    let table = server.call("DescribeTable", json!({})).await["Table"].take();
    assert_eq!([&table["ItemCount"], &table["TableSizeBytes"]], [1, 9]);
    for _ in 0..2 {
        server
            .call("DeleteItem", json!({ "Key": { "id": { "S": "k" } } }))
            .await;
    }
    assert_eq!(server.call("Scan", json!({})).await["Count"], 0);
    assert_eq!(server.usage().await, empty);
}

#[tokio::test]
async fn a_local_index_fetches_the_attributes_that_it_lacks() {
    let database = TestDatabase::sqlite();
    let server = Server::start(&database).await;
    server.call("CreateTable", random::table()).await;
    let (one, value) = (json!({ "N": "1" }), json!({ "S": "fetched" }));
    server
        .call(
            "PutItem",
            json!({ "Item": { "p": one, "s": { "S": "a" }, "n": one, "v": value } }),
        )
        .await;

    let mut query = json!({
        "IndexName": "local", "ProjectionExpression": "v",
        "KeyConditions": { "p": { "ComparisonOperator": "EQ", "AttributeValueList": [one] } },
    });
    assert_eq!(
        server.call("Query", query.clone()).await["Items"],
        json!([{ "v": value }])
    );
    (query["ProjectionExpression"], query["FilterExpression"]) =
        (Value::Null, json!("attribute_exists(v)"));
    assert_eq!(
        server.call("Query", query).await["Items"],
        json!([{ "n": one, "p": one, "s": { "S": "a" } }])
    );
}

#[tokio::test]
async fn a_batch_returns_the_keys_whose_items_do_not_fit() {
    let database = TestDatabase::sqlite();
    let server = Server::start(&database).await;
    server.create(json!({})).await;
    let ids: Vec<String> = (0..45).map(|id| id.to_string()).collect();
    for id in &ids {
        server
            .put(id, json!({ "v": { "S": "x".repeat(400_000) } }))
            .await;
    }
    let keys: Vec<Value> = ids.iter().map(|id| json!({ "id": { "S": id } })).collect();
    let mut unprocessed = json!({ "tab": { "Keys": keys, "ConsistentRead": true } });
    for (count, is_last) in [(41, false), (4, true)] {
        let mut page = server
            .call("BatchGetItem", json!({ "RequestItems": unprocessed }))
            .await;
        assert_eq!(page["Responses"]["tab"].as_array().unwrap().len(), count);
        unprocessed = page["UnprocessedKeys"].take();
        assert_eq!(unprocessed["tab"]["ConsistentRead"].is_null(), is_last);
    }
}

#[tokio::test]
async fn invalid_requests_have_errors_of_dynamodb() {
    let database = TestDatabase::sqlite();
    let server = Server::start(&database).await;
    let key = |value: Value| json!({ "TableName": "none", "Key": { "id": value } });
    let index = json!({ "GlobalSecondaryIndexUpdates": [{ "Create": { "KeySchema": [{ "KeyType": "X" }] } }] });
    for (operation, input, expected) in [
        ("GetItem", json!([1]), "Serialization"),
        ("GetItem", json!({ "TableName": 7 }), "Serialization"),
        ("GetItem", key(json!({ "BOOL": 7 })), "Serialization"),
        ("GetItem", key(json!({})), "Validation"),
        ("GetItem", key(json!({ "S": "a" })), "ResourceNotFound"),
        ("DescribeTimeToLive", json!({}), "Validation"),
        (
            "UpdateTimeToLive",
            json!({ "TableName": null }),
            "Validation",
        ),
        ("UpdateTable", index, "Validation"),
        (
            "DescribeTable",
            json!({ "TableName": "a\0b" }),
            "Validation",
        ),
        (
            "DeleteTable",
            json!({ "TableName": "_tables" }),
            "ResourceNotFound",
        ),
        ("ExecuteStatement", json!({}), "Validation"),
        (
            "GetRecords",
            json!({ "ShardIterator": "e30=" }),
            "Validation",
        ),
        ("ListGlobalTables", json!({}), "UnknownOperation"),
    ] {
        let error = server.send(operation, &input).await.unwrap_err();
        assert!(
            error["__type"].as_str().unwrap().contains(expected),
            "{input}: {error}"
        );
    }
}
