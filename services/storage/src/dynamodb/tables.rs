//! The operations on tables. The evaluator validates them and changes its definition of the table,
//! and the store's indexes and streams follow that definition.

use dynoxide::DynoxideError;
use dynoxide::actions::list_tables::{ListTablesRequest, ListTablesResponse};
use dynoxide::streams::stream_arn;
use serde::Deserialize;
use serde_json::{Value, json};

use super::catalog::{Index, Table, reported};
use super::evaluator::{Evaluator, check_names};
use super::{Request, Result, background, invalid, parse, streams, throughput};
use crate::space::BLOCK_BYTES;
use crate::store::{Lock, Transaction, params, usage};

/// The maximum number of tables of an account, as on AWS.
const TABLES_MAX: u64 = 2_500;
/// The warm throughput of a new on-demand table, which is the load that it can handle immediately:
/// "12,000 read units per second" and "4,000 write units per second".
const WARM: (u64, u64) = (12_000, 4_000);

/// Returns the table that a request names. The operation selects the member, because the gateway
/// has authorized only that one.
fn table_name(request: &Request) -> &str {
    let name = match request.operation.as_str() {
        "ListTagsOfResource" | "TagResource" | "UntagResource" => {
            let arn = request.input["ResourceArn"].as_str();
            arn.and_then(|arn| arn.split('/').nth(1))
        }
        _ => request.input["TableName"].as_str(),
    };
    name.unwrap_or_default()
}

/// Collects the values of all members that are called `IndexName`.
fn index_names<'a>(value: &'a Value, names: &mut Vec<&'a str>) {
    names.extend(value["IndexName"].as_str());
    match value {
        Value::Array(all) => all.iter().for_each(|one| index_names(one, names)),
        Value::Object(all) => all.values().for_each(|one| index_names(one, names)),
        _ => {}
    }
}

/// Checks what the evaluator does not.
fn check(request: &Request, old: Option<&Table>) -> Result<()> {
    let input = &request.input;
    check_names([table_name(request)])?;
    let existing = old.into_iter().flat_map(|table| &table.indexes);
    let mut indexes: Vec<&str> = existing.map(|index| &*index.definition.name).collect();
    index_names(input, &mut indexes);
    check_names(indexes)?;
    let tags = input["Tags"]
        .as_array()
        .filter(|_| request.operation == "CreateTable");
    for tag in tags.into_iter().flatten() {
        let length = |member: &str| tag[member].as_str().map_or(0, |text| text.chars().count());
        if !(1..=128).contains(&length("Key")) || length("Value") > 256 {
            return Err(invalid(
                "One or more parameter values were invalid: Tag key must be between 1 and 128 \
                 characters, and tag value between 0 and 256 characters",
            ));
        }
    }
    let requested = input["StreamSpecification"]["StreamEnabled"].as_bool();
    let current = old.map(|table| table.metadata.stream_view_type().is_some());
    if request.operation == "UpdateTable" && requested.is_some() && requested == current {
        let problem = match requested {
            Some(true) => "Table already has an enabled stream",
            _ => "Table has no stream to disable",
        };
        return Err(invalid(format!(
            "{problem}: TableName: {}",
            table_name(request)
        )));
    }
    Ok(())
}

/// Returns a new table without indexes, if the account may have another one.
fn create(request: &Request, tx: &Transaction<'_>, evaluator: &Evaluator) -> Result<Table> {
    let (name, owner) = (table_name(request), request.owner.account());
    tx.lock([Lock::exclusive(format!("dynamodb account/{owner}"))]);
    let sql = "SELECT count(*) FROM dynamodb_tables WHERE owner = $1";
    if tx.first::<(u64,)>(sql, params![owner])? >= Some((TABLES_MAX,)) {
        let text = format!("An account can have {TABLES_MAX} tables. Delete one first.");
        return Err(DynoxideError::LimitExceededException(text).into());
    }
    request.check_space(owner, BLOCK_BYTES)?;
    let metadata = evaluator.metadata(name)?;
    let table = Table {
        id: tx.next_id()?,
        name: name.to_owned(),
        owner: owner.to_owned(),
        keys: metadata.keys(&metadata.key_elements()?)?,
        indexes: Vec::new(),
        streams: Vec::new(),
        throughput: throughput::Settings::new(),
        metadata,
    };
    tx.count(&table.stored(table.id), 0, BLOCK_BYTES.cast_signed());
    Ok(table)
}

/// Adds and removes indexes after the definition of a locked table has changed. A small table's new
/// index is complete at once.
fn follow_definition(request: &Request, tx: &Transaction<'_>, table: &mut Table) -> Result<()> {
    let wanted = table.metadata.indexes()?;
    for index in std::mem::take(&mut table.indexes) {
        if wanted.contains(&index.definition) {
            table.indexes.push(index);
        } else {
            table.discard(tx, index.id)?;
        }
    }
    let (mut needed, mut has_new) = (0, false);
    for definition in wanted {
        if table
            .indexes
            .iter()
            .all(|index| index.definition != definition)
        {
            needed += usage::of(tx, &reported(table.id))?.bytes.unsigned_abs();
            has_new = true;
            table.indexes.push(Index {
                id: tx.next_id()?,
                definition,
                built_until: Some(Vec::new()),
            });
        }
    }
    // A time to live needs no space, because it is a way to delete data.
    if has_new && request.operation == "UpdateTable" {
        request.check_space(&table.owner, needed)?;
    }
    if has_new {
        let space = request.tables.store.space();
        background::build(tx, table, space, background::BUILT_AT_ONCE)?;
    }
    streams::follow_definition(tx, table, request.now_ms)
}

/// Executes an operation that creates, changes or deletes a table.
pub(super) fn change(request: &Request, tx: &Transaction<'_>) -> Result<String> {
    let (operation, name) = (request.operation.as_str(), table_name(request));
    Table::lock(tx, name);
    let old = request.find_table(tx, name)?;
    check(request, old.as_ref())?;
    let mut evaluator = Evaluator::new()?;
    evaluator.define(&Vec::from_iter(&old))?;
    let mut response = match operation {
        "UpdateTable" => throughput::update(&mut evaluator, &request.input)?,
        _ => serde_json::from_str(&evaluator.run(operation, &request.text)?)?,
    };
    let mut table = old.map_or_else(|| create(request, tx, &evaluator), Ok)?;
    if operation != "DeleteTable" {
        table.metadata = evaluator.metadata(name)?;
        // The permission to tag a table, for example, must not change its throughput.
        if matches!(operation, "CreateTable" | "UpdateTable") {
            throughput::record(&mut table.throughput, &request.input);
        }
        follow_definition(request, tx, &mut table)?;
        table.save(tx)?;
    }
    if let Some(description) = response.get_mut("TableDescription") {
        if operation == "UpdateTable" {
            complete(description);
        } else if operation == "CreateTable" && description["DeletionProtectionEnabled"].is_null() {
            description["DeletionProtectionEnabled"] = false.into();
        }
        show(tx, &table, description)?;
    }
    if operation == "DeleteTable" {
        for container in table.indexes.iter().map(|index| index.id).chain([table.id]) {
            table.discard(tx, container)?;
        }
        tx.execute("DELETE FROM dynamodb_tables WHERE name = $1", params![name])?;
    }
    Ok(response.to_string())
}

/// Executes an operation that reads the definition of a table.
pub(super) fn describe(request: &Request, tx: &Transaction<'_>) -> Result<String> {
    let table = request.find_table(tx, table_name(request))?;
    let evaluate = |evaluator: &mut Evaluator| evaluator.run(&request.operation, &request.text);
    let mut response: Value =
        serde_json::from_str(&request.tables.evaluators.with(&table, evaluate)?)?;
    if let Some((table, description)) = table.zip(response.get_mut("Table")) {
        complete(description);
        show(tx, &table, description)?;
    }
    Ok(response.to_string())
}

pub(super) fn list(request: &Request, tx: &Transaction<'_>) -> Result<String> {
    let input: ListTablesRequest = parse(&request.text)?;
    let limit = usize::try_from(input.limit.unwrap_or(100)).map_err(invalid)?;
    let sql = "SELECT name FROM dynamodb_tables WHERE name > $1 ORDER BY name LIMIT $2";
    let after = input.exclusive_start_table_name.unwrap_or_default();
    let rows = tx.query::<(String,)>(sql, params![after, limit + 1])?;
    let has_more = rows.len() > limit;
    let table_names: Vec<String> = rows.into_iter().take(limit).map(|(name,)| name).collect();
    Ok(serde_json::to_string(&ListTablesResponse {
        last_evaluated_table_name: table_names.last().filter(|_| has_more).cloned(),
        table_names,
    })?)
}

/// A request for a setting of a table.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TableSettingRequest {
    table_name: String,
    index_name: Option<String>,
}

/// Describes a feature that no table has here.
pub(super) fn disabled_feature(request: &Request, tx: &Transaction<'_>) -> Result<String> {
    let TableSettingRequest {
        table_name: name,
        index_name,
    } = parse(&request.text)?;
    if request.find_table(tx, &name)?.is_none() {
        let text = format!("Requested resource not found: Table: {name} not found");
        return Err(DynoxideError::ResourceNotFoundException(text).into());
    }
    let mut setting = json!({ "TableName": name });
    if request.operation == "DescribeKinesisStreamingDestination" {
        setting["KinesisDataStreamDestinations"] = json!([]);
    } else {
        setting["ContributorInsightsStatus"] = "DISABLED".into();
        if let Some(index) = index_name {
            setting["IndexName"] = index.into();
        }
    }
    Ok(setting.to_string())
}

/// Adds what the store knows about a table to the evaluator's description.
fn show(tx: &Transaction<'_>, table: &Table, description: &mut Value) -> Result<()> {
    let count = |description: &mut Value, container: i64, size: &str| -> Result<()> {
        if !description["ItemCount"].is_null() {
            let amount = usage::of(tx, &reported(container))?;
            description["ItemCount"] = amount.items.into();
            description[size] = amount.bytes.into();
        }
        Ok(())
    };
    count(description, table.id, "TableSizeBytes")?;
    for member in ["GlobalSecondaryIndexes", "LocalSecondaryIndexes"] {
        let all = description.get_mut(member).and_then(Value::as_array_mut);
        for one in all.into_iter().flatten() {
            let Some(index) = one["IndexName"].as_str().and_then(|name| table.index(name)) else {
                continue;
            };
            count(one, index.id, "IndexSizeBytes")?;
            if index.built_until.is_some() {
                one["IndexStatus"] = "CREATING".into();
                one["Backfilling"] = true.into();
            }
        }
    }
    if let Some(stream) = table.streams.last()
        && !description["LatestStreamArn"].is_null()
    {
        description["LatestStreamArn"] = stream_arn(&table.name, &stream.label()).into();
        description["LatestStreamLabel"] = stream.label().into();
    }
    throughput::show(&table.throughput, description);
    Ok(())
}

/// Adds the members that dynoxide omits to the description of an existing table.
fn complete(table: &mut Value) {
    let created = table["CreationDateTime"].clone();
    let billing = table.get_mut("BillingModeSummary");
    let on_demand = billing.filter(|billing| billing["BillingMode"] == "PAY_PER_REQUEST");
    let (read, write) = match on_demand {
        Some(billing) => {
            if let Some(billing) = billing.as_object_mut() {
                let name = "LastUpdateToPayPerRequestDateTime";
                billing.entry(name).or_insert(created);
            }
            (json!(WARM.0), json!(WARM.1))
        }
        None => {
            let fixed = &table["ProvisionedThroughput"];
            (
                fixed["ReadCapacityUnits"].clone(),
                fixed["WriteCapacityUnits"].clone(),
            )
        }
    };
    table["WarmThroughput"] = json!({
        "ReadUnitsPerSecond": read,
        "WriteUnitsPerSecond": write,
        "Status": "ACTIVE",
    });
}
