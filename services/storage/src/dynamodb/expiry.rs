//! Time to live (TTL) of items. This replaces dynoxide's own sweep, which deletes every item whose
//! expiry time is in the past, including 0. AWS keeps an item whose expiry time is more than five
//! years old, and applications use that to mean "never expires". Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/ttl-expired-items.html>

use std::error::Error;
use std::path::Path;

use dynoxide::{Database, DynoxideError};
use rusqlite::Connection;
use serde_json::{Value, json};

/// The age in seconds beyond which an expiry time is ignored.
const IGNORED_AFTER_S: u64 = 5 * 365 * 86_400;
/// The number of items per scan page. A client request that arrives during a sweep waits for at
/// most one page.
const PAGE_ITEMS: usize = 100;

/// SQL that marks the stream records of TTL deletions as made by the DynamoDB service. A helper
/// table holds the key of the item being deleted, and a trigger sets the identity in the matching
/// record. Keys are compared member by member, because their JSON members have no fixed order. The
/// helper table's name has a space, so it cannot collide with a client's table.
const MARK_RECORDS: &str = r#"
    CREATE TABLE IF NOT EXISTS "hearth expiring" (table_name TEXT, keys_json TEXT) STRICT;
    DELETE FROM "hearth expiring";
    CREATE TRIGGER IF NOT EXISTS "hearth expired record" AFTER INSERT ON _stream_records
    WHEN NEW.event_name = 'REMOVE' AND EXISTS (
        SELECT 1 FROM "hearth expiring" AS item WHERE item.table_name = NEW.table_name AND NOT EXISTS (
            SELECT fullkey, atom FROM json_tree(item.keys_json)
            EXCEPT SELECT fullkey, atom FROM json_tree(NEW.keys_json)))
    BEGIN
        UPDATE _stream_records
        SET user_identity = '{"type":"Service","principalId":"dynamodb.amazonaws.com"}' WHERE id = NEW.id;
    END;"#;

/// Deletes the expired items of all tables. `now_s` is the time in seconds since 1970.
///
/// # Errors
/// The first failure. The other tables are swept anyway.
pub(super) fn sweep(database: &Database, file: &Path, now_s: u64) -> Result<(), Box<dyn Error>> {
    let connection = Connection::open(file)?;
    let tables: Vec<[String; 3]> = connection
        .prepare("SELECT table_name, ttl_attribute, key_schema FROM _tables WHERE ttl_enabled")?
        .query_map([], |row| Ok([row.get(0)?, row.get(1)?, row.get(2)?]))?
        .collect::<Result<_, _>>()?;
    let mut result = Ok(());
    for [name, attribute, key_schema] in tables {
        connection.execute_batch(MARK_RECORDS)?;
        let key_schema: Vec<Value> = serde_json::from_str(&key_schema)?;
        let input = json!({
            "TableName": name,
            "ExpressionAttributeNames": { "#ttl": attribute },
            "ExpressionAttributeValues": {
                ":oldest": { "N": now_s.saturating_sub(IGNORED_AFTER_S).to_string() },
                ":now": { "N": now_s.to_string() },
            },
        });
        let swept = sweep_table(database, &connection, &input, &key_schema);
        result = result.and(swept);
    }
    result
}

/// Deletes the expired items of one table. `input` has the request members that the scan and the
/// deletions share.
fn sweep_table(
    database: &Database,
    connection: &Connection,
    input: &Value,
    key_schema: &[Value],
) -> Result<(), Box<dyn Error>> {
    const IS_EXPIRED: &str = "#ttl BETWEEN :oldest AND :now";
    let (mut scan, mut deletion) = (input.clone(), input.clone());
    scan["FilterExpression"] = IS_EXPIRED.into();
    scan["Limit"] = PAGE_ITEMS.into();
    // Check the expiry again when deleting, because a client may change the item's expiry time
    // after the scan.
    deletion["ConditionExpression"] = IS_EXPIRED.into();
    loop {
        let mut page = serde_json::to_value(database.scan(serde_json::from_value(scan.clone())?)?)?;
        for item in page["Items"].as_array().into_iter().flatten() {
            let names = key_schema
                .iter()
                .filter_map(|key| key["AttributeName"].as_str());
            deletion["Key"] = names.map(|name| (name, item[name].clone())).collect();
            let mark = r#"INSERT INTO "hearth expiring" VALUES (?, ?)"#;
            connection.execute(
                mark,
                (input["TableName"].as_str(), deletion["Key"].to_string()),
            )?;
            let deleted = database.delete_item(serde_json::from_value(deletion.clone())?);
            connection.execute(r#"DELETE FROM "hearth expiring""#, [])?;
            match deleted {
                Ok(_) | Err(DynoxideError::ConditionalCheckFailedException(..)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        scan["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
        if scan["ExclusiveStartKey"].is_null() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_times_of_the_last_five_years_expire_and_their_records_name_the_service() {
        const NOW_S: u64 = 1_800_000_000;
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("tables.sqlite");
        let database = Database::new(file.to_str().unwrap()).unwrap();
        let call = |operation: &str, mut input: Value| {
            input["TableName"] = "tab".into();
            let output = super::super::call(&database, operation, &input.to_string());
            serde_json::from_str::<Value>(&output.unwrap().unwrap()).unwrap()
        };
        call(
            "CreateTable",
            json!({
                "BillingMode": "PAY_PER_REQUEST",
                "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}, {"AttributeName": "n", "KeyType": "RANGE"}],
                "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}, {"AttributeName": "n", "AttributeType": "N"}],
                "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "KEYS_ONLY"},
            }),
        );
        call(
            "UpdateTimeToLive",
            json!({"TimeToLiveSpecification": {"Enabled": true, "AttributeName": "at"}}),
        );
        let put = |id: &str, n: usize, at: Value| {
            call(
                "PutItem",
                json!({"Item": {"id": {"S": id}, "n": {"N": n.to_string()}, "at": at}}),
            );
        };
        let kept = [0, NOW_S - IGNORED_AFTER_S - 1, NOW_S + 1, NOW_S * 1_000];
        for (n, at) in kept.iter().enumerate() {
            put("kept", n, json!({"N": at.to_string()}));
        }
        put("kept", 9, json!({"S": (NOW_S - 1).to_string()}));
        for n in 0..=PAGE_ITEMS {
            put("expired", n, json!({"N": format!("{}.5", NOW_S - 1)}));
        }
        sweep(&database, &file, NOW_S).unwrap();
        let items = call("Scan", json!({}));
        let ids = items["Items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| &item["id"]["S"]);
        assert_eq!(ids.collect::<Vec<_>>(), ["kept"; 5]);

        call(
            "DeleteItem",
            json!({"Key": {"id": {"S": "kept"}, "n": {"N": "0"}}}),
        );
        let count = "SELECT count(*), count(user_identity) FROM _stream_records WHERE event_name = 'REMOVE'";
        let counts = Connection::open(&file)
            .unwrap()
            .query_row(count, [], |row| Ok((row.get(0)?, row.get(1)?)));
        assert_eq!(counts, Ok((PAGE_ITEMS + 2, PAGE_ITEMS + 1)));
    }
}
