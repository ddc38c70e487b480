//! Returns the results of a PartiQL `SELECT` in pages, as AWS does. Without a `Limit`, the engine
//! would read the whole table into memory.

use dynoxide::actions::execute_statement::{ExecuteStatementRequest, ExecuteStatementResponse};
use dynoxide::types::{ConsumedCapacity, item_size};
use dynoxide::{Database, Result};

use super::copies::has_verb;

/// The number of items that the engine reads at a time. Other requests can run in between.
const BATCH_ITEMS: usize = 8;
/// A page ends when its results have this size, or when it has examined this many items.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_ITEMS: usize = 100_000;

/// Executes a statement. A `SELECT` may return a part of its results, and a `NextToken`.
pub(super) fn execute(
    database: &Database,
    request: ExecuteStatementRequest,
) -> Result<ExecuteStatementResponse> {
    if !has_verb(&request.statement, "SELECT") {
        return database.execute_statement(request);
    }
    let mut left = request.limit.unwrap_or(PAGE_ITEMS).min(PAGE_ITEMS);
    let (mut items, mut bytes, mut capacity) = (Vec::new(), 0, None);
    let mut next_token = request.next_token.clone();
    loop {
        let limit = left.min(BATCH_ITEMS);
        let batch = database.execute_statement(ExecuteStatementRequest {
            statement: request.statement.clone(),
            parameters: request.parameters.clone(),
            limit: Some(limit),
            next_token,
            consistent_read: request.consistent_read,
            return_consumed_capacity: request.return_consumed_capacity.clone(),
            return_values_on_condition_check_failure: request
                .return_values_on_condition_check_failure
                .clone(),
        })?;
        for item in batch.items.into_iter().flatten() {
            bytes += item_size(&item);
            items.push(item);
        }
        capacity = batch.consumed_capacity.map(|own| sum(own, capacity));
        (left, next_token) = (left - limit, batch.next_token);
        if next_token.is_none() || left == 0 || bytes >= PAGE_BYTES {
            return Ok(ExecuteStatementResponse {
                items: Some(items),
                next_token,
                consumed_capacity: capacity,
            });
        }
    }
}

/// Adds the capacity of earlier batches. All batches of a statement report the same table and index.
fn sum(mut total: ConsumedCapacity, mut earlier: Option<ConsumedCapacity>) -> ConsumedCapacity {
    for (own, more) in units(&mut total).zip(earlier.iter_mut().flat_map(units)) {
        *own += *more;
    }
    total
}

fn units(capacity: &mut ConsumedCapacity) -> impl Iterator<Item = &mut f64> {
    let global = capacity.global_secondary_indexes.iter_mut();
    let indexes = global.chain(&mut capacity.local_secondary_indexes);
    let details = indexes.flat_map(|all| all.values_mut());
    let details = details.chain(&mut capacity.table);
    std::iter::once(&mut capacity.capacity_units).chain(details.map(|one| &mut one.capacity_units))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::call;

    #[test]
    fn a_select_returns_every_item_once_in_pages_of_limited_size() {
        let database = dynoxide::Database::memory().unwrap();
        let run = |operation: &str, input: Value| -> Value {
            let response = call(&database, operation, &input.to_string());
            serde_json::from_str(&response.unwrap().unwrap()).unwrap()
        };
        let table = json!({
            "TableName": "tab", "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{ "AttributeName": "id", "KeyType": "HASH" }],
            "AttributeDefinitions": [{ "AttributeName": "id", "AttributeType": "N" }],
        });
        run("CreateTable", table);
        for id in 0..60 {
            let item = json!({ "id": { "N": id.to_string() }, "v": { "S": "x".repeat(50_000) } });
            run("PutItem", json!({ "TableName": "tab", "Item": item }));
        }
        for (statement, limit, expected) in [
            ("SELECT * FROM tab", None, &[24, 24, 12][..]),
            ("SELECT * FROM tab", Some(21), &[21, 21, 18]),
            ("SELECT id FROM tab", None, &[60]),
            ("SELECT * FROM tab WHERE id > 57", None, &[2]),
        ] {
            let mut input = json!({
                "Statement": statement, "Limit": limit, "ReturnConsumedCapacity": "TOTAL",
            });
            let (mut pages, mut units) = (Vec::new(), 0.0);
            while pages.is_empty() || !input["NextToken"].is_null() {
                let page = run("ExecuteStatement", input.clone());
                pages.push(page["Items"].as_array().unwrap().len());
                units += page["ConsumedCapacity"]["CapacityUnits"].as_f64().unwrap();
                input["NextToken"] = page["NextToken"].clone();
            }
            assert_eq!(pages, expected, "{statement}");
            assert!((366.0..372.0).contains(&units), "{statement}: {units}");
        }
    }
}
