//! Rejects the names that would give a new table or index the data of another. dynoxide names SQLite's
//! tables after DynamoDB's. SQLite ignores the case of names, and has dynoxide's own tables too.

use std::collections::BTreeSet;
use std::path::Path;

use dynoxide::{DynoxideError, Result};
use rusqlite::Connection;
use serde_json::Value;

/// Whether SQLite has something of this name, other than the DynamoDB table with exactly that name.
const IS_TABLE_TAKEN: &str = "SELECT ?1 LIKE 'sqlite!_%' ESCAPE '!'
    OR EXISTS (SELECT 1 FROM sqlite_schema WHERE name = ?1 COLLATE NOCASE)
    AND NOT EXISTS (SELECT 1 FROM _tables WHERE table_name = ?1)";
const IS_INDEX_TAKEN: &str =
    "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = ?1 COLLATE NOCASE AND name != ?1)";

/// Collects the values of all members that are called `IndexName`.
fn index_names<'a>(value: &'a Value, names: &mut BTreeSet<&'a str>) {
    names.extend(value["IndexName"].as_str());
    match value {
        Value::Array(all) => all.iter().for_each(|one| index_names(one, names)),
        Value::Object(all) => all.values().for_each(|one| index_names(one, names)),
        _ => {}
    }
}

/// Checks the names in a request of `CreateTable` or `UpdateTable`. No other such request may run
/// until this one is complete.
pub(super) fn check(file: &Path, request: &str) -> Result<()> {
    let request: Value = hearth_bounded::json::from_str(request)
        .map_err(|error| DynoxideError::SerializationException(error.to_string()))?;
    let table = request["TableName"].as_str().unwrap_or_default();
    // The name may be given as an ARN.
    let table = table.rsplit('/').next().unwrap_or_default();
    let failed = |error: rusqlite::Error| DynoxideError::InternalServerError(error.to_string());
    let connection = Connection::open(file).map_err(failed)?;
    let is_taken = |sql, name: &str| {
        connection
            .query_row(sql, [name], |row| row.get::<_, bool>(0))
            .map_err(failed)
    };
    let reject = |name: &str| {
        Err(DynoxideError::ValidationException(format!(
            "The name {name} is reserved, or differs only in case from one in use. The embedded DynamoDB needs another name."
        )))
    };
    if is_taken(IS_TABLE_TAKEN, table)? {
        return reject(table);
    }
    let (mut indexes, mut seen) = (BTreeSet::new(), BTreeSet::new());
    index_names(&request, &mut indexes);
    for index in indexes {
        if !seen.insert(index.to_ascii_lowercase())
            || is_taken(IS_INDEX_TAKEN, &format!("{table}::gsi::{index}"))?
            || is_taken(IS_INDEX_TAKEN, &format!("{table}::vector::{index}"))?
        {
            return reject(index);
        }
    }
    Ok(())
}
