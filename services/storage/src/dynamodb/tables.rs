//! The operations on tables. They change a table's definition, and its indexes and streams in the
//! store follow that.

use hearth_aws_protocol::Timestamp;
use hearth_dynamodb::model::{
    CreateTableInput, DeleteTableInput, DescribeContributorInsightsInput,
    DescribeKinesisStreamingDestinationInput, DescribeTableInput, DescribeTimeToLiveInput,
    ListTablesInput, ListTagsOfResourceInput, RestoreSummary, TableDescription, TagResourceInput,
    UntagResourceInput, UpdateTableInput, UpdateTimeToLiveInput,
};
use hearth_dynamodb::tables::{TableDefinition, split_arn};
use hearth_dynamodb::{Index, IndexKind, RequestError};
use serde_json::json;

use super::catalog::{Table, reported};
use super::{Request, Result, background, backups, invalid, streams};
use crate::space::BLOCK_BYTES;
use crate::store::{Lock, Transaction, params, usage};

/// The maximum number of tables of an account, as on AWS.
const TABLES_MAX: u64 = 2_500;

pub(super) fn create(
    request: &Request,
    tx: &Transaction<'_>,
    input: &CreateTableInput,
) -> Result<String> {
    Table::lock(tx, request.table_name(&input.table_name)?);
    let table = create_locked(request, tx, input)?;
    Ok(json!({ "TableDescription": description(request, tx, &table, "CREATING")? }).to_string())
}

/// Creates a table whose name is locked.
pub(super) fn create_locked(
    request: &Request,
    tx: &Transaction<'_>,
    input: &CreateTableInput,
) -> Result<Table> {
    let name = request.table_name(&input.table_name)?;
    let new_id = || request.tables.node_env.random.uuid();
    let definition = TableDefinition::create(name, input.clone(), request.now_ms / 1_000, new_id)?;
    if request.find_table(tx, name)?.is_some() {
        return Err(RequestError::ResourceInUse(format!("Table already exists: {name}")).into());
    }
    insert(request, tx, &definition)
}

/// Stores an empty table whose name is locked and free.
pub(super) fn insert(
    request: &Request,
    tx: &Transaction<'_>,
    definition: &TableDefinition,
) -> Result<Table> {
    let owner = request.owner.account();
    tx.lock([Lock::exclusive(format!("dynamodb account/{owner}"))]);
    let sql = "SELECT count(*) FROM dynamodb_tables WHERE owner = $1";
    if tx.first::<(u64,)>(sql, params![owner])? >= Some((TABLES_MAX,)) {
        let text = format!("An account can have {TABLES_MAX} tables. Delete one first.");
        return Err(RequestError::LimitExceeded(text).into());
    }
    request.check_space(owner, BLOCK_BYTES)?;

    let mut table = Table::new(tx.next_id()?, owner, definition)?;
    tx.count(&table.stored(table.id), 0, BLOCK_BYTES.cast_signed());
    save(request, tx, &mut table, definition)?;
    Ok(table)
}

pub(super) fn update(
    request: &Request,
    tx: &Transaction<'_>,
    input: &UpdateTableInput,
) -> Result<String> {
    let new_id = || request.tables.node_env.random.uuid();
    let table = change(
        request,
        tx,
        request.table_name(&input.table_name)?,
        |definition| {
            *definition = definition.update(input.clone(), request.now_ms / 1_000, new_id)?;
            Ok(())
        },
    )?;
    Ok(json!({ "TableDescription": description(request, tx, &table, "ACTIVE")? }).to_string())
}

pub(super) fn delete(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DeleteTableInput,
) -> Result<String> {
    let name = request.table_name(&input.table_name)?;
    Table::lock(tx, name);
    let table = existing(request, tx, name)?;
    table.definition()?.check_deletion()?;
    // AWS leaves these members out.
    let description = TableDescription {
        attribute_definitions: None,
        creation_date_time: None,
        global_secondary_indexes: None,
        key_schema: None,
        local_secondary_indexes: None,
        ..description(request, tx, &table, "DELETING")?
    };
    table.delete(tx)?;
    if table.recovery().is_some() {
        backups::keep_deleted(request, tx, &table)?;
    } else {
        table.discard(tx, table.id)?;
    }
    Ok(json!({ "TableDescription": description }).to_string())
}

pub(super) fn describe(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DescribeTableInput,
) -> Result<String> {
    let table = existing(request, tx, &input.table_name)?;
    let status = if table.is_filling {
        "CREATING"
    } else {
        "ACTIVE"
    };
    Ok(json!({ "Table": description(request, tx, &table, status)? }).to_string())
}

pub(super) fn list(_: &Request, tx: &Transaction<'_>, input: &ListTablesInput) -> Result<String> {
    let limit = input.limit.unwrap_or(100).unsigned_abs() as usize;
    let sql = "SELECT name FROM dynamodb_tables WHERE name > $1 ORDER BY name LIMIT $2";
    let after = input
        .exclusive_start_table_name
        .as_deref()
        .unwrap_or_default();
    let rows = tx.query::<(String,)>(sql, params![after, limit + 1])?;
    let names: Vec<&str> = rows.iter().take(limit).map(|(name,)| &**name).collect();
    let mut response = json!({ "TableNames": names });
    if rows.len() > limit {
        response["LastEvaluatedTableName"] = json!(names.last());
    }
    Ok(response.to_string())
}

pub(super) fn update_time_to_live(
    request: &Request,
    tx: &Transaction<'_>,
    input: &UpdateTimeToLiveInput,
) -> Result<String> {
    let (name, requested) = (
        request.table_name(&input.table_name)?,
        &input.time_to_live_specification,
    );
    change(request, tx, name, |definition| {
        definition.set_time_to_live(requested)
    })?;
    Ok(json!({ "TimeToLiveSpecification": requested }).to_string())
}

pub(super) fn time_to_live(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DescribeTimeToLiveInput,
) -> Result<String> {
    let description = match existing(request, tx, &input.table_name)?
        .definition()?
        .expiry_attribute
    {
        Some(name) => json!({ "TimeToLiveStatus": "ENABLED", "AttributeName": name }),
        None => json!({ "TimeToLiveStatus": "DISABLED" }),
    };
    Ok(json!({ "TimeToLiveDescription": description }).to_string())
}

pub(super) fn tag(
    request: &Request,
    tx: &Transaction<'_>,
    input: &TagResourceInput,
) -> Result<String> {
    if input.tags.is_empty() {
        return Err(invalid("Atleast one Tag needs to be provided as Input."));
    }
    let name = split_arn(&input.resource_arn)?.0;
    change(request, tx, name, |definition| {
        definition.add_tags(input.tags.clone())
    })?;
    Ok("{}".to_owned())
}

pub(super) fn untag(
    request: &Request,
    tx: &Transaction<'_>,
    input: &UntagResourceInput,
) -> Result<String> {
    if input.tag_keys.is_empty() {
        return Err(invalid(
            "Atleast one Tag Key needs to be provided as Input.",
        ));
    }
    change(
        request,
        tx,
        split_arn(&input.resource_arn)?.0,
        |definition| {
            definition
                .tags
                .retain(|key, _| !input.tag_keys.contains(key));
            Ok(())
        },
    )?;
    Ok("{}".to_owned())
}

pub(super) fn list_tags(
    request: &Request,
    tx: &Transaction<'_>,
    input: &ListTagsOfResourceInput,
) -> Result<String> {
    let arn = &input.resource_arn;
    // AWS has this error for a table that does not exist.
    let denied = || {
        RequestError::AccessDenied(format!(
            "Not authorized to perform: dynamodb:ListTagsOfResource on resource: {arn}"
        ))
    };
    let table = request
        .find_table(tx, split_arn(arn)?.0)?
        .ok_or_else(denied)?;
    let tags = table.definition()?.tags.into_iter();
    let tags: Vec<_> = tags
        .map(|(key, value)| json!({ "Key": key, "Value": value }))
        .collect();
    Ok(json!({ "Tags": tags }).to_string())
}

/// No table has this feature here.
pub(super) fn contributor_insights(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DescribeContributorInsightsInput,
) -> Result<String> {
    let table = existing(request, tx, &input.table_name)?;
    let mut response = json!({ "TableName": table.name, "ContributorInsightsStatus": "DISABLED" });
    if let Some(index) = &input.index_name {
        response["IndexName"] = json!(index);
    }
    Ok(response.to_string())
}

/// No table has this feature here.
pub(super) fn kinesis_destinations(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DescribeKinesisStreamingDestinationInput,
) -> Result<String> {
    let table = existing(request, tx, &input.table_name)?;
    Ok(json!({ "TableName": table.name, "KinesisDataStreamDestinations": [] }).to_string())
}

/// Returns the table of a name or an ARN.
fn existing(request: &Request, tx: &Transaction<'_>, text: &str) -> Result<Table> {
    let name = request.table_name(text)?;
    Ok(request
        .find_table(tx, name)?
        .ok_or_else(|| RequestError::table_not_found(name))?)
}

/// Locks a table, and changes its definition.
fn change(
    request: &Request,
    tx: &Transaction<'_>,
    name: &str,
    edit: impl FnOnce(&mut TableDefinition) -> Result<(), RequestError>,
) -> Result<Table> {
    Table::lock(tx, name);
    let mut table = existing(request, tx, name)?;
    if table.is_filling {
        let text = format!(
            "Attempt to change a resource which is still in use: Table is being created: {name}"
        );
        return Err(RequestError::ResourceInUse(text).into());
    }
    let mut definition = table.definition()?;
    edit(&mut definition)?;
    save(request, tx, &mut table, &definition)?;
    Ok(table)
}

/// Stores a locked table with a new definition. A small table's new index is complete at once.
fn save(
    request: &Request,
    tx: &Transaction<'_>,
    table: &mut Table,
    definition: &TableDefinition,
) -> Result<()> {
    let mut wanted = definition.index_definitions()?;
    for index in std::mem::take(&mut table.indexes) {
        if wanted.contains(&index.definition) {
            wanted.retain(|other| *other != index.definition);
            table.indexes.push(index);
        } else {
            table.discard(tx, index.id)?;
        }
    }

    let has_new = !wanted.is_empty();
    for definition in wanted {
        // A time to live needs no space, because it is a way to delete data.
        if definition.kind != IndexKind::Expiry {
            let bytes = usage::of(tx, &reported(table.id))?.bytes;
            request.check_space(&table.owner, bytes.unsigned_abs())?;
        }
        table.indexes.push(Index {
            id: tx.next_id()?,
            definition,
            built_until: Some(Vec::new()),
        });
    }
    if has_new {
        background::build(
            tx,
            table,
            request.tables.store.space(),
            background::BUILT_AT_ONCE,
        )?;
    }

    streams::follow_definition(
        tx,
        table,
        definition.stream_view_type.clone(),
        request.now_ms,
    )?;
    table.set_definition(definition)?;
    Ok(table.save(tx)?)
}

/// Describes a table with what the store knows about it.
pub(super) fn description(
    request: &Request,
    tx: &Transaction<'_>,
    table: &Table,
    status: &str,
) -> Result<TableDescription> {
    let scope = &request.tables.scope;
    let mut description = table
        .definition()?
        .describe(scope, status, request.now_ms / 1_000);
    let sizes = |container: i64| -> Result<_> {
        let amount = usage::of(tx, &reported(container))?;
        Ok((Some(amount.items), Some(amount.bytes)))
    };
    let find = |name: &Option<String>| table.schema().index(name.as_deref()?);

    (description.item_count, description.table_size_bytes) = sizes(table.id)?;
    for one in description.local_secondary_indexes.iter_mut().flatten() {
        if let Some(index) = find(&one.index_name) {
            (one.item_count, one.index_size_bytes) = sizes(index.id)?;
        }
    }
    for one in description.global_secondary_indexes.iter_mut().flatten() {
        if let Some(index) = find(&one.index_name) {
            (one.item_count, one.index_size_bytes) = sizes(index.id)?;
            if index.built_until.is_some() {
                (one.index_status, one.backfilling) = (Some("CREATING".to_owned()), Some(true));
            }
        }
    }
    if let Some(stream) = streams::enabled(table) {
        description.latest_stream_arn = Some(scope.stream_arn(&table.name, &stream.label()));
        description.latest_stream_label = Some(stream.label());
    }
    description.restore_summary = table.origin.clone().map(|origin| RestoreSummary {
        source_backup_arn: origin.backup_arn,
        source_table_arn: Some(origin.table_arn),
        restore_date_time: Timestamp::from_unix_ms(origin.at_ms),
        restore_in_progress: Some(table.is_filling),
    });
    Ok(description)
}
