//! Restores, backups and their limits, on both engines.

use std::collections::BTreeMap;

use hearth_node::clock::Clock as _;
use hearth_node::random::{Random as _, SeededRandom};
use serde_json::{Value, json};

use super::{NOW_S, OWNER, Server, add, number, with_stream};
use crate::dynamodb::background::BUILT_AT_ONCE;
use crate::dynamodb::history::DAY_MS;
use crate::dynamodb::jobs;
use crate::store::testing::{TestDatabase, on_both_engines};

on_both_engines!(
    restores_to_random_seconds_equal_a_model,
    a_copy_is_hidden_and_exact_while_its_source_changes_and_is_deleted,
    no_snapshot_has_half_of_a_transaction_if_clocks_differ,
    the_history_counts_for_the_quota_and_ends_with_its_period,
    a_deleted_table_leaves_a_backup_for_35_days,
    a_store_of_an_earlier_build_gets_the_new_tables,
);

/// The items of a table by their ids.
type Items = BTreeMap<String, Value>;

impl Server {
    async fn set_recovery(&self, setting: Value) -> Value {
        let input = json!({ "PointInTimeRecoverySpecification": setting });
        let mut output = self.call("UpdateContinuousBackups", input).await;
        output["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"].take()
    }

    /// Starts a restore of `tab`.
    async fn restore(&self, target: &str, at_s: u64) -> Result<Value, Value> {
        let input =
            json!({ "SourceTableName": "tab", "TargetTableName": target, "RestoreDateTime": at_s });
        self.send("RestoreTableToPointInTime", &input).await
    }

    /// Returns the items of a table or an index.
    async fn items(&self, mut scan: Value) -> Items {
        let mut items = Items::new();
        loop {
            let mut page = self.send("Scan", &scan).await.unwrap();
            for item in page["Items"].as_array().unwrap() {
                items.insert(item["id"]["S"].as_str().unwrap().to_owned(), item.clone());
            }
            scan["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
            if scan["ExclusiveStartKey"].is_null() {
                return items;
            }
        }
    }

    async fn finished_items(&self, table: &str) -> Items {
        self.tables.finish_changes().await.unwrap();
        self.items(json!({ "TableName": table })).await
    }

    async fn write_all(&self, requests: Vec<Value>) {
        for batch in requests.chunks(25) {
            let input = json!({ "RequestItems": { "tab": batch } });
            self.send("BatchWriteItem", &input).await.unwrap();
        }
    }

    /// Does one step of the first copy.
    async fn copy_one_page(&self) {
        let due = self
            .tables
            .store
            .read(OWNER, |tx| jobs::due(tx, false, u64::MAX));
        let job = due.await.unwrap()[0].0;
        self.tables.copy_page(job, BUILT_AT_ONCE).await.unwrap();
    }
}

fn enabled() -> Value {
    json!({ "PointInTimeRecoveryEnabled": true })
}

fn assert_fails(result: Result<Value, Value>, code: &str) {
    let error = result.unwrap_err();
    assert!(error["__type"].as_str().unwrap().ends_with(code), "{error}");
}

fn key(id: impl ToString) -> Value {
    json!({ "id": { "S": id.to_string() } })
}

/// Sends a random write, and applies it to the model.
async fn write_randomly(server: &Server, random: &SeededRandom, model: &mut Items) {
    // A few items change often, so that one has more records than a page examines.
    let id = || (random.u64() % [2, 150][usize::from(random.u64().is_multiple_of(2))]).to_string();
    let item = |id: &str| {
        let mut item = key(id);
        item["n"] = json!({ "N": (random.u64() % 1_000).to_string() });
        match random.u64() % 8 {
            0 => item["expires"] = json!({ "N": (server.clock.unix_ms() / 1_000 + 3).to_string() }),
            1 => item["text"] = json!({ "S": "x".repeat(40_000) }),
            _ => {}
        }
        item
    };
    let (one, other) = (id(), id());
    match random.u64() % 4 {
        0 => {
            model.remove(&one);
            server.call("DeleteItem", json!({ "Key": key(&one) })).await;
        }
        1 => {
            let item = model.entry(one.clone()).or_insert_with(|| key(&one));
            let old = item.get("n").map_or(0, |_| number(item));
            item["n"] = json!({ "N": (old + 7).to_string() });
            server.call("UpdateItem", add(&one, 7)).await;
        }
        2 if one != other => {
            model.insert(one.clone(), item(&one));
            model.remove(&other);
            let put = json!({ "Put": { "TableName": "tab", "Item": model[&one] } });
            let delete = json!({ "Delete": { "TableName": "tab", "Key": key(&other) } });
            server
                .call(
                    "TransactWriteItems",
                    json!({ "TransactItems": [put, delete] }),
                )
                .await;
        }
        _ => {
            model.insert(one.clone(), item(&one));
            server.call("PutItem", json!({ "Item": model[&one] })).await;
        }
    }
}

async fn restores_to_random_seconds_equal_a_model(database: &TestDatabase) {
    const SECONDS: u64 = 60;
    let (server, random) = (Server::start(database).await, SeededRandom::new(76));
    server.create(json!({})).await;
    let expiry = json!({ "Enabled": true, "AttributeName": "expires" });
    server
        .call(
            "UpdateTimeToLive",
            json!({ "TimeToLiveSpecification": expiry }),
        )
        .await;
    let mut model = Items::from_iter((0..120).map(|id| (id.to_string(), key(id))));
    server
        .write_all(
            model
                .values()
                .map(|item| json!({ "PutRequest": { "Item": item } }))
                .collect(),
        )
        .await;
    server.set_recovery(enabled()).await;

    let mut states = Vec::new();
    for second in 0..SECONDS {
        states.push(model.clone());
        for _ in 0..18 {
            write_randomly(&server, &random, &mut model).await;
            server.clock.advance_ms(random.u64() % 2 * 50);
        }
        let index = json!({
            "IndexName": "by-n", "Projection": { "ProjectionType": "ALL" },
            "KeySchema": [{ "AttributeName": "n", "KeyType": "HASH" }],
        });
        let change = [
            json!({ "Create": index }),
            json!({ "Delete": { "IndexName": "by-n" } }),
        ];
        if second % 12 == 0 {
            let update = json!({
                "AttributeDefinitions": [{ "AttributeName": "n", "AttributeType": "N" }],
                "GlobalSecondaryIndexUpdates": [change[usize::from(second % 24 != 0)]],
            });
            server.call("UpdateTable", update).await;
        }
        server.tables.expire().await.unwrap();
        server.tables.finish_changes().await.unwrap();
        let expiry_s = |item: &Value| item["expires"]["N"].as_str()?.parse::<u64>().ok();
        model.retain(|_, item| expiry_s(item).is_none_or(|at| at > NOW_S + second));
        server.clock.set_unix_ms((NOW_S + second + 1) * 1_000);
    }
    assert_eq!(server.items(json!({ "TableName": "tab" })).await, model);

    for round in 0..6 {
        let (second, name) = (random.u64() % SECONDS, format!("restored-{round}"));
        server.restore(&name, NOW_S + second).await.unwrap();
        let mut expected = states[usize::try_from(second).unwrap()].clone();
        assert!(
            server.finished_items(&name).await == expected,
            "second {second}"
        );
        expected.retain(|_, item| item.get("n").is_some());
        let indexed = server
            .items(json!({ "TableName": name, "IndexName": "by-n" }))
            .await;
        assert!(indexed == expected, "the index at second {second}");
    }
}

async fn a_copy_is_hidden_and_exact_while_its_source_changes_and_is_deleted(
    database: &TestDatabase,
) {
    let server = Server::start(database).await;
    server.create(json!({})).await;
    let put = |id| json!({ "PutRequest": { "Item": key(id) } });
    server.write_all((0..350).map(put).collect()).await;
    let expected = server.finished_items("tab").await;

    let mut created = server
        .call("CreateBackup", json!({ "BackupName": "one" }))
        .await;
    let restore = json!({ "BackupArn": created["BackupDetails"]["BackupArn"].take(), "TargetTableName": "copy" });
    server.copy_one_page().await;
    assert_fails(
        server.send("RestoreTableFromBackup", &restore).await,
        "BackupInUseException",
    );
    server
        .write_all(
            (0..300)
                .map(|id| json!({ "DeleteRequest": { "Key": key(id) } }))
                .collect(),
        )
        .await;
    server.write_all((400..700).map(put).collect()).await;
    server.tables.expire().await.unwrap();
    server.call("DeleteTable", json!({})).await;

    // Another server continues, as after the loss of the first.
    let second = Server::new(database.second(&server.tables.store).await);
    second.tables.finish_changes().await.unwrap();
    server
        .send("RestoreTableFromBackup", &restore)
        .await
        .unwrap();
    server.copy_one_page().await;
    let copy = json!({ "TableName": "copy", "Item": key("new") });
    assert_eq!(
        server.send("DescribeTable", &copy).await.unwrap()["Table"]["TableStatus"],
        "CREATING"
    );
    for operation in ["Scan", "PutItem"] {
        assert_fails(
            server.send(operation, &copy).await,
            "ResourceNotFoundException",
        );
    }
    assert_fails(
        server.send("DeleteBackup", &restore).await,
        "BackupInUseException",
    );
    assert!(second.finished_items("copy").await == expected);

    server.send("DeleteBackup", &restore).await.unwrap();
    server.send("DeleteTable", &copy).await.unwrap();
    assert_is_empty(&server).await;
}

async fn assert_is_empty(server: &Server) {
    server.tables.finish_changes().await.unwrap();
    assert_eq!(server.usage().await, BTreeMap::new());
    for table in crate::dynamodb::TABLES {
        assert_eq!(server.rows(table.name).await, 0, "{}", table.name);
    }
}

async fn no_snapshot_has_half_of_a_transaction_if_clocks_differ(database: &TestDatabase) {
    let (slow, ids) = (Server::start(database).await, ["a", "b", "c"]);
    let fast = Server::new(database.second(&slow.tables.store).await);
    slow.create(json!({})).await;
    slow.set_recovery(enabled()).await;
    fast.clock.advance_ms(2_500);
    for turn in 0..12 {
        let (from, to) = (
            add(ids[turn % 3], -1 << turn),
            add(ids[(turn + 1) % 3], 1 << turn),
        );
        let transfer = json!({ "TransactItems": [{ "Update": from }, { "Update": to }] });
        [&slow, &slow, &slow, &fast][turn % 4]
            .call("TransactWriteItems", transfer)
            .await;
        slow.clock.advance_ms(400);
        fast.clock.advance_ms(400);
    }

    for second in 0..8 {
        let name = format!("at-{second}");
        fast.restore(&name, NOW_S + second).await.unwrap();
        assert_eq!(
            fast.finished_items(&name)
                .await
                .values()
                .map(number)
                .sum::<i64>(),
            0,
            "{name}"
        );
    }
    // The latest state has the writes of a server whose clock is ahead.
    let input = json!({ "SourceTableName": "tab", "TargetTableName": "latest", "UseLatestRestorableTime": true });
    slow.send("RestoreTableToPointInTime", &input)
        .await
        .unwrap();
    assert_eq!(
        slow.finished_items("latest").await,
        slow.finished_items("tab").await
    );
}

async fn the_history_counts_for_the_quota_and_ends_with_its_period(database: &TestDatabase) {
    let server = Server::start(database).await;
    server.create(json!({})).await;
    assert_fails(
        server.restore("copy", NOW_S).await,
        "PointInTimeRecoveryUnavailableException",
    );
    server
        .set_recovery(json!({ "PointInTimeRecoveryEnabled": true, "RecoveryPeriodInDays": 1 }))
        .await;
    server.tables.store.space().set_quota(OWNER, Some(100_000));
    let put = |turn: usize| json!({ "Item": { "id": { "S": "a" }, "text": { "S": "x".repeat(10_000 + turn) } } });
    for turn in 0..8 {
        server.call("PutItem", put(turn)).await;
    }
    assert!(
        server
            .attempt("PutItem", put(8))
            .await
            .unwrap_err()
            .contains("quota")
    );
    server.call("DeleteItem", json!({ "Key": key("a") })).await;
    for outside in [NOW_S - 1, NOW_S + 1] {
        assert_fails(
            server.restore("copy", outside).await,
            "InvalidRestoreTimeException",
        );
    }

    server.clock.advance_ms(DAY_MS + 400_000);
    server.tables.expire().await.unwrap();
    assert_eq!(server.usage().await[OWNER], crate::space::BLOCK_BYTES);
    let longer = server
        .set_recovery(json!({ "PointInTimeRecoveryEnabled": true, "RecoveryPeriodInDays": 9 }))
        .await;
    assert_eq!(longer["EarliestRestorableDateTime"], NOW_S + 400);
    assert_fails(
        server.restore("copy", NOW_S + 399).await,
        "InvalidRestoreTimeException",
    );

    server.call("PutItem", put(0)).await;
    server
        .set_recovery(json!({ "PointInTimeRecoveryEnabled": false }))
        .await;
    server.call("DeleteTable", json!({})).await;
    assert_is_empty(&server).await;
}

async fn a_deleted_table_leaves_a_backup_for_35_days(database: &TestDatabase) {
    let server = Server::start(database).await;
    server.create(with_stream("NEW_IMAGE")).await;
    server.set_recovery(enabled()).await;
    server.put("a", json!({})).await;
    let expected = server.finished_items("tab").await;
    server.tables.store.space().set_quota(OWNER, Some(1));
    server.call("DeleteTable", json!({})).await;
    server.tables.store.space().set_quota(OWNER, None);

    assert_eq!(
        server.call("ListBackups", json!({})).await["BackupSummaries"],
        json!([])
    );
    let backup = server
        .call("ListBackups", json!({ "BackupType": "SYSTEM" }))
        .await["BackupSummaries"][0]
        .take();
    assert_eq!(backup["BackupName"], "tab$DeletedTableBackup");
    let restore = json!({ "BackupArn": backup["BackupArn"], "TargetTableName": "tab" });
    assert_fails(
        server.send("DeleteBackup", &restore).await,
        "ValidationException",
    );
    server.clock.advance_ms(35 * DAY_MS - 1);
    server.tables.expire().await.unwrap();
    server
        .send("RestoreTableFromBackup", &restore)
        .await
        .unwrap();

    // A restore that has started outlasts its backup.
    server.clock.advance_ms(1);
    server.tables.expire().await.unwrap();
    assert_fails(
        server.send("DescribeBackup", &restore).await,
        "BackupNotFoundException",
    );
    assert_eq!(server.finished_items("tab").await, expected);
    server.call("DeleteTable", json!({})).await;
    assert_is_empty(&server).await;
}

async fn a_store_of_an_earlier_build_gets_the_new_tables(database: &TestDatabase) {
    let earlier = Server::start(database).await;
    earlier.create(json!({})).await;
    for table in ["dynamodb_archive", "dynamodb_history", "dynamodb_jobs"] {
        let drop = move |tx: &crate::store::Transaction<'_>| {
            tx.execute(&format!("DROP TABLE {table}"), Vec::new())
        };
        earlier.tables.store.write(OWNER, drop).await.unwrap();
    }
    drop(earlier);

    let server = Server::start(database).await;
    server
        .call("CreateBackup", json!({ "BackupName": "one" }))
        .await;
    server.put("a", json!({})).await;
}
