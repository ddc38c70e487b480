//! Suppresses stream records for writes that change nothing, as AWS does: "If you perform a PutItem
//! or UpdateItem operation that does not change any data in an item, DynamoDB Streams does not
//! write a stream record for that operation."
//!
//! dynoxide writes a record for every write, so SQLite triggers compare the old and new item and
//! drop the record if they are equal. The names of the helper table and the triggers have spaces,
//! so they cannot collide with a client's table.

use std::path::Path;

use rusqlite::{Connection, TransactionBehavior};

/// SQL that creates a helper table listing the tables whose last write changed nothing, and a
/// trigger that drops the stream records of those writes.
const UNCHANGED: &str = r#"
    CREATE TABLE IF NOT EXISTS "hearth unchanged" (table_name TEXT PRIMARY KEY) STRICT;
    CREATE TRIGGER IF NOT EXISTS "hearth unchanged record" BEFORE INSERT ON _stream_records
    WHEN NEW.event_name = 'MODIFY' AND NEW.table_name IN (SELECT table_name FROM "hearth unchanged")
    BEGIN SELECT RAISE(IGNORE); END;"#;

/// Selects the tables that lack that trigger. They must also exist in `sqlite_master`, because a
/// server that was killed while creating or deleting a table may leave only its row in `_tables`.
const UNWATCHED: &str = "SELECT name FROM sqlite_master WHERE type = 'table'
    AND name IN (SELECT table_name FROM _tables)
    AND 'hearth unchanged ' || name NOT IN (SELECT name FROM sqlite_master WHERE type = 'trigger')";

/// Returns the SQL for the trigger that detects no-op writes to a table. It compares items member
/// by member, because JSON members have no fixed order. The lengths of the JSON texts are compared
/// first, because they are the same for equal items.
fn trigger(table: &str) -> String {
    format!(
        r#"CREATE TRIGGER IF NOT EXISTS "hearth unchanged {table}" BEFORE INSERT ON "{table}"
        WHEN (SELECT stream_enabled FROM _tables WHERE table_name = '{table}')
        BEGIN
            DELETE FROM "hearth unchanged" WHERE table_name = '{table}';
            INSERT INTO "hearth unchanged" SELECT '{table}' FROM "{table}" AS stored
            WHERE stored.pk = NEW.pk AND stored.sk = NEW.sk
            AND length(stored.item_json) = length(NEW.item_json)
            AND NOT EXISTS (
                SELECT fullkey, type, atom FROM json_tree(stored.item_json)
                EXCEPT SELECT fullkey, type, atom FROM json_tree(NEW.item_json)
            );
        END;"#
    )
}

/// Creates the triggers for all tables that have none.
pub(super) fn create_triggers(file: &Path) -> rusqlite::Result<()> {
    let mut connection = Connection::open(file)?;
    let tx = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    tx.execute_batch(UNCHANGED)?;
    let tables: Vec<String> = tx
        .prepare(UNWATCHED)?
        .query_map([], |row| row.get::<_, String>(0))?
        .collect::<rusqlite::Result<_>>()?;
    for table in &tables {
        tx.execute_batch(&trigger(table))?;
    }
    tx.commit()
}

#[cfg(test)]
mod tests {
    use dynoxide::Database;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn streams_have_records_of_changes_alone() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("tables.sqlite");
        let database = Database::new(&file.to_string_lossy()).unwrap();
        let call = |operation: &str, input: Value| {
            let response = super::super::call(&database, operation, &input.to_string()).unwrap();
            serde_json::from_str::<Value>(&response.unwrap()).unwrap()
        };
        let table = json!({
            "TableName": "a-b.c", "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{ "AttributeName": "id", "KeyType": "HASH" }],
            "AttributeDefinitions": [{ "AttributeName": "id", "AttributeType": "S" }],
            "StreamSpecification": { "StreamEnabled": true, "StreamViewType": "KEYS_ONLY" },
        });
        call("CreateTable", table);
        let connection = Connection::open(&file).unwrap();
        let incomplete =
            "INSERT INTO _tables (table_name, key_schema, attribute_definitions, created_at)
            VALUES ('half', '[]', '[]', 0)";
        connection.execute(incomplete, []).unwrap();
        create_triggers(&file).unwrap();
        create_triggers(&file).unwrap();
        for value in ["1", "1", "2", "2", "3"] {
            let map = json!({ "x": { "N": value }, "y": { "M": {} }, "z": { "L": [{ "S": "" }] } });
            let item = json!({ "id": { "S": "a" }, "map": { "M": map } });
            call("PutItem", json!({ "TableName": "a-b.c", "Item": item }));
        }
        let key = json!({ "id": { "S": "a" } });
        call("DeleteItem", json!({ "TableName": "a-b.c", "Key": key }));
        let select = "SELECT group_concat(event_name, ' ') FROM _stream_records";
        let events: String = connection.query_row(select, [], |row| row.get(0)).unwrap();
        assert_eq!(events, "INSERT MODIFY MODIFY REMOVE");
    }
}
