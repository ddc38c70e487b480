//! The disk space of tables: what a request may add, and how items, indexes and streams count.

use std::collections::BTreeMap;

use dynoxide::types::MAX_ITEM_SIZE;
use dynoxide::{Database, Item};
use rusqlite::{Connection, Result, TransactionBehavior};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::copies;
use crate::space::usage::CountedTable;

/// The members of a batch or a transaction that show what it does. Items are not parsed.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Batch {
    request_items: Option<BTreeMap<String, Vec<Write>>>,
    transact_items: Option<Vec<Write>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Write {
    #[serde(alias = "PutRequest")]
    put: Option<IgnoredAny>,
    update: Option<Value>,
}

/// The effect of a request on the stored data.
#[derive(Debug, Default)]
pub(super) struct Effect {
    pub(super) is_read: bool,
    /// Whether the request needs space. Deletions, and the settings that they depend on, need none.
    pub(super) adds_data: bool,
    /// The table of each new index, which may copy all its items.
    pub(super) indexed: Vec<String>,
    /// The updates and the PartiQL statements.
    pub(super) parts: Vec<Value>,
}

impl Effect {
    /// Classifies a request that is within the limits. One that cannot be read needs space.
    pub(super) fn of_request(operation: &str, text: &str) -> Self {
        let reads = [
            "BatchGet",
            "Describe",
            "Get",
            "List",
            "Query",
            "Scan",
            "TransactGet",
        ];
        // Harmless: the engine rejects a request that is not JSON.
        let parsed = || serde_json::from_str::<Value>(text).unwrap_or(Value::Null);
        let mut effect = Self::default();
        match operation {
            _ if reads.iter().any(|verb| operation.starts_with(verb)) => effect.is_read = true,
            "DeleteItem" | "DeleteTable" | "UntagResource" | "UpdateTimeToLive" => {}
            "UpdateItem" => (effect.adds_data, effect.parts) = (true, vec![parsed()]),
            "UpdateTable" => {
                let request = parsed();
                let members = request.as_object().into_iter().flat_map(|all| all.values());
                let changes = members.filter_map(Value::as_array).flatten();
                let created = changes.filter(|change| !change["Create"].is_null()).count();
                let table = request["TableName"].as_str().unwrap_or_default();
                effect.indexed = vec![table.to_owned(); created];
                effect.adds_data = created > 0;
            }
            "BatchWriteItem" | "TransactWriteItems" => {
                let batch = serde_json::from_str::<Batch>(text);
                effect.adds_data = batch.is_err();
                // Harmless: an unreadable batch counts as adding data, and the engine rejects it.
                let batch = batch.unwrap_or_else(|_| Batch::default());
                let writes = batch.request_items.unwrap_or_default().into_values();
                for write in writes.chain(batch.transact_items).flatten() {
                    effect.adds_data |= write.put.is_some() || write.update.is_some();
                    effect.parts.extend(write.update);
                }
            }
            "ExecuteStatement" => return Self::of_statements(vec![parsed()]),
            "BatchExecuteStatement" | "ExecuteTransaction" => {
                let member = match operation {
                    "ExecuteTransaction" => "TransactStatements",
                    _ => "Statements",
                };
                let mut request = parsed();
                let statements = request.get_mut(member).and_then(Value::as_array_mut);
                return Self::of_statements(statements.map(std::mem::take).unwrap_or_default());
            }
            _ => effect.adds_data = true,
        }
        effect
    }

    fn of_statements(parts: Vec<Value>) -> Self {
        let are_all = |verbs: &[&str]| {
            let mut texts = parts.iter().filter_map(|part| part["Statement"].as_str());
            texts.all(|text| verbs.iter().any(|verb| copies::has_verb(text, verb)))
        };
        Self {
            is_read: are_all(&["SELECT"]),
            adds_data: !are_all(&["SELECT", "DELETE", "EXISTS"]),
            indexed: Vec::new(),
            parts,
        }
    }
}

/// The largest size of an item as JSON, in which a list of nulls takes seven times its counted size.
pub(super) const STORED_ITEM_MAX_BYTES: u64 = 7 * MAX_ITEM_SIZE as u64;
/// An upper bound for the global, local and vector indexes of a table.
pub(super) const INDEXES_MAX: u64 = 32;

/// Returns the disk space that a write of items needs at most. They go to their table, its indexes
/// and two images in its stream, each first in SQLite's log and then in the database.
pub(super) fn peak_bytes(item_bytes: u64, indexes: u64) -> u64 {
    item_bytes * (indexes + 3) * 2
}

/// Returns the largest number of indexes that one of an account's tables has.
pub(super) fn most_indexes(database: &Connection, owner: &str) -> Result<u64> {
    let query = r#"SELECT coalesce(max(json_array_length(coalesce(gsi_definitions, '[]'))
        + json_array_length(coalesce(lsi_definitions, '[]'))
        + json_array_length(coalesce(vector_index_definitions, '[]'))), 0)
        FROM _tables JOIN "hearth usage" ON resource = table_name WHERE owner = ?"#;
    database.query_row(query, [owner], |row| row.get(0))
}

/// Returns the largest size as JSON that an item can have after one of [`Effect::parts`].
pub(super) fn updated_bytes(database: &Database, part: &Value) -> u64 {
    // Harmless: the largest possible size is a safe estimate.
    let Ok(items) = copies::updated_items(database, part) else {
        return STORED_ITEM_MAX_BYTES;
    };
    let size = |item: &Item| serde_json::to_string(item).map_or(usize::MAX, |json| json.len());
    let stored = items.iter().map(size).max().unwrap_or(0);
    // Each operand follows one of these symbols, and is a part of the item or of the request.
    let text = part["UpdateExpression"].as_str();
    let text = text.or_else(|| part["Statement"].as_str()).unwrap_or("");
    let operands = text.matches(['=', ',']).count();
    let bytes = stored.saturating_add(part.to_string().len());
    STORED_ITEM_MAX_BYTES.min(bytes.saturating_mul(operands + 1) as u64)
}

/// The tables in which dynoxide keeps the descriptions and the streams of all clients' tables.
const SHARED: [CountedTable<'static>; 2] = [
    CountedTable {
        table: "_tables",
        resource: "$.table_name",
        name: "$.table_name",
        bytes: "16384",
        replaced_by: &[],
    },
    CountedTable {
        table: "_stream_records",
        resource: "$.table_name",
        name: "$.table_name",
        bytes: "256 + length(CAST($.keys_json AS BLOB)) + coalesce(length(CAST($.new_image AS BLOB)), 0)
            + coalesce(length(CAST($.old_image AS BLOB)), 0)",
        replaced_by: &[],
    },
];

/// Selects the tables and indexes with items that are not counted yet.
const UNCOUNTED: &str = "SELECT name FROM sqlite_schema AS found WHERE type = 'table'
    AND 'hearth insert ' || name NOT IN (SELECT name FROM sqlite_schema WHERE type = 'trigger')
    AND EXISTS (SELECT 1 FROM pragma_table_info(found.name) WHERE name = 'item_json')";
/// Stops counting the tables and indexes that were dropped, which runs no trigger.
const FORGET: &str = r#"DELETE FROM "hearth usage"
    WHERE resource NOT IN (SELECT name FROM sqlite_schema WHERE type = 'table')"#;

/// Makes the counts follow the tables and indexes that exist.
pub(super) fn count_tables(database: &mut Connection) -> Result<()> {
    let tx = database.transaction_with_behavior(TransactionBehavior::Immediate)?;
    for table in SHARED {
        table.count(&tx)?;
    }
    let names = |sql: &str, table: Option<&str>| -> Result<Vec<String>> {
        let mut query = tx.prepare(sql)?;
        let rows = query.query_map(rusqlite::params_from_iter(table), |row| row.get(0))?;
        rows.collect()
    };
    for table in names(UNCOUNTED, None)? {
        let key = "SELECT name FROM pragma_table_info(?) WHERE pk > 0";
        let key = names(key, Some(table.as_str()))?;
        let key: Vec<&str> = key.iter().map(String::as_str).collect();
        let name = format!("'{}'", table.replace('\'', "''"));
        // A key is stored in its row, and in the index of the primary key.
        let bytes = key
            .iter()
            .map(|one| format!("2 * length(CAST($.{one} AS BLOB))"));
        let bytes =
            bytes.collect::<Vec<_>>().join(" + ") + " + 32 + length(CAST($.item_json AS BLOB))";
        let counted = CountedTable {
            table: &table,
            resource: &name,
            name: &name,
            bytes: &bytes,
            replaced_by: &key,
        };
        counted.count(&tx)?;
    }
    tx.execute(FORGET, [])?;
    tx.commit()
}

/// Deletes some stream records of a table that was deleted, since no client can read them. Returns
/// whether more may be left.
pub(super) fn delete_stream_records(database: &Connection, table: &str) -> Result<bool> {
    let statement = "DELETE FROM _stream_records WHERE id IN
        (SELECT id FROM _stream_records WHERE table_name = ? LIMIT 1000)";
    Ok(database.execute(statement, [table])? > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests, one per line: whether it needs space, the operation and its input.
    const REQUESTS: &str = r#"
true PutItem {}
true UpdateItem {}
true CreateTable {}
true UpdateTable {"GlobalSecondaryIndexUpdates": [{"Create": {}}]}
false UpdateTable {"GlobalSecondaryIndexUpdates": [{"Delete": {}}], "DeletionProtectionEnabled": false}
true BatchWriteItem {"RequestItems": {"t": [{"DeleteRequest": {}}, {"PutRequest": {}}]}}
false BatchWriteItem {"RequestItems": {"t": [{"DeleteRequest": {}}]}}
true TransactWriteItems {"TransactItems": [{"Update": {}}]}
false TransactWriteItems {"TransactItems": [{"Delete": {}}, {"ConditionCheck": {}}]}
true ExecuteStatement {"Statement": "/* DELETE */ INSERT INTO t VALUE {}"}
false ExecuteStatement {"Statement": " delete FROM t"}
true ExecuteTransaction {"TransactStatements": [{"Statement": "DELETE"}, {"Statement": "UPDATE"}]}
false BatchExecuteStatement {"Statements": [{"Statement": "SELECT"}]}
false DeleteTable {}
false BatchGetItem {}
"#;

    #[test]
    fn reads_and_deletions_need_no_space() {
        for line in REQUESTS.trim().lines() {
            let words: Vec<_> = line.splitn(3, ' ').collect();
            let effect = Effect::of_request(words[1], words[2]);
            assert_eq!(effect.adds_data.to_string(), words[0], "{line}");
        }
    }
}
