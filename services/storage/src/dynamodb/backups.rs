//! The backups of tables: those that clients create, and the one that a deleted table leaves if it
//! had point-in-time recovery. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/Backup-and-Restore.html>

use hearth_aws_protocol::Timestamp;
use hearth_dynamodb::RequestError;
use hearth_dynamodb::model::{
    CreateBackupInput, DeleteBackupInput, DescribeBackupInput, ListBackupsInput,
    RestoreTableFromBackupInput,
};
use hearth_dynamodb::tables::ArnScope;
use hearth_dynamodb::transfers::Purge;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::archive::{self, ArchiveEntry, EntryArn};
use super::catalog::{Table, reported};
use super::history::{DAY_MS, Snapshot};
use super::jobs::{self, CopyTarget, Job, Work};
use super::recovery::{self, PERIOD_DAYS_MAX, RestoreInput, RestoreOrigin, unix_ms};
use super::{Request, Result, invalid};
use crate::space::BLOCK_BYTES;
use crate::store::{StoreError, Transaction, internal, params, usage};

pub(super) const KIND: &str = "backup";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Backup {
    id: String,
    name: String,
    created_ms: u64,
    /// Only the backup of a deleted table expires.
    expires_ms: Option<u64>,
    pub(super) is_available: bool,
    /// The source's name and definition, with the backup's own container and no other rows.
    pub(super) table: Table,
}

impl ArchiveEntry for Backup {
    fn kind(&self) -> &'static str {
        KIND
    }

    fn id(&self) -> &str {
        &self.id
    }

    fn expires_ms(&self) -> Option<u64> {
        self.expires_ms
    }
}

impl Backup {
    fn row_name(&self) -> String {
        archive::name(KIND, &self.id)
    }

    fn arn(&self, request: &Request) -> String {
        format!(
            "{}/{}",
            request.scope.table_arn(&self.table.name),
            self.row_name()
        )
    }

    fn backup_type(&self) -> &'static str {
        if self.expires_ms.is_some() {
            "SYSTEM"
        } else {
            "USER"
        }
    }

    /// Deletes a locked backup. Its rows are deleted in the background.
    pub(super) fn delete(&self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        self.table.discard(tx, self.table.id)?;
        archive::delete(tx, &self.table.owner, &self.row_name())
    }

    /// Returns the `BackupDetails`.
    fn details(&self, request: &Request, tx: &Transaction<'_>) -> Result<Value> {
        let mut details = json!({
            "BackupArn": self.arn(request),
            "BackupName": self.name,
            "BackupSizeBytes": usage::of(tx, &reported(self.table.id))?.bytes,
            "BackupStatus": if self.is_available { "AVAILABLE" } else { "CREATING" },
            "BackupType": self.backup_type(),
            "BackupCreationDateTime": Timestamp::from_unix_ms(self.created_ms),
        });
        if let Some(expires_ms) = self.expires_ms {
            details["BackupExpiryDateTime"] = json!(Timestamp::from_unix_ms(expires_ms));
        }
        Ok(details)
    }

    /// Returns the `BackupDescription`.
    fn description(&self, request: &Request, tx: &Transaction<'_>) -> Result<Value> {
        let (definition, size) = (
            self.table.definition()?,
            usage::of(tx, &reported(self.table.id))?,
        );
        let table = json!(definition.describe(&request.scope, "ACTIVE", request.now_ms / 1_000));

        let mut source = select(&table, "TableName TableId TableArn KeySchema");
        source["TableCreationDateTime"] = table["CreationDateTime"].clone();
        (source["ItemCount"], source["TableSizeBytes"]) = (size.items.into(), size.bytes.into());
        let mode = table["BillingModeSummary"]["BillingMode"].as_str();
        source["BillingMode"] = mode.unwrap_or("PROVISIONED").into();
        add_throughput(&mut source, &table);

        let mut features = select(&table, "SSEDescription");
        add_indexes(&mut features, &table);
        if let Some(stream) = table.get("StreamSpecification") {
            features["StreamDescription"] = stream.clone();
        }
        if let Some(name) = definition.expiry_attribute {
            features["TimeToLiveDescription"] =
                json!({ "TimeToLiveStatus": "ENABLED", "AttributeName": name });
        }

        Ok(json!({
            "BackupDetails": self.details(request, tx)?,
            "SourceTableDetails": source,
            "SourceTableFeatureDetails": features,
        }))
    }
}

/// Returns an object with those of some members that another one has.
pub(super) fn select(object: &Value, names: &str) -> Value {
    let members = names
        .split(' ')
        .filter_map(|name| Some((name.to_owned(), object.get(name)?.clone())));
    Value::Object(members.collect::<Map<_, _>>())
}

/// Copies the throughput settings from the description of a table or an index.
fn add_throughput(target: &mut Value, description: &Value) {
    if let Some(units) = description.get("ProvisionedThroughput") {
        target["ProvisionedThroughput"] = select(units, "ReadCapacityUnits WriteCapacityUnits");
    }
    if let Some(limits) = description.get("OnDemandThroughput") {
        target["OnDemandThroughput"] = limits.clone();
    }
}

/// Copies the definitions of indexes from the description of a table.
fn add_indexes(target: &mut Value, description: &Value) {
    for kind in ["GlobalSecondaryIndexes", "LocalSecondaryIndexes"] {
        let definition = |index| {
            let mut definition = select(index, "IndexName KeySchema Projection");
            add_throughput(&mut definition, index);
            definition
        };
        if let Some(all) = description[kind].as_array() {
            target[kind] = all.iter().map(definition).collect();
        }
    }
}

/// Returns the container of a stored table's items, and the input of `CreateTable` for a table with
/// its keys, indexes, capacity and encryption.
pub(crate) fn creation_input(stored: &str) -> Result<(i64, Value), StoreError> {
    let table = Table::decode(stored)?;
    if table.is_filling {
        return Err(internal(
            "the table was still being restored or imported when the backup was taken",
        ));
    }
    let definition = table.definition()?;
    let scope = ArnScope {
        region: String::new(),
        account: String::new(),
    };
    let description = json!(definition.describe(&scope, "ACTIVE", 0));

    let mut input = select(&description, "AttributeDefinitions KeySchema");
    add_throughput(&mut input, &description);
    add_indexes(&mut input, &description);
    if definition.is_on_demand {
        input["BillingMode"] = "PAY_PER_REQUEST".into();
        input["ProvisionedThroughput"].take();
        let indexes = input
            .get_mut("GlobalSecondaryIndexes")
            .and_then(Value::as_array_mut);
        indexes
            .into_iter()
            .flatten()
            .for_each(|index| drop(index["ProvisionedThroughput"].take()));
    }
    if let Some(key) = definition.kms_key {
        // Only a customer managed key is stored as an ARN.
        let key = key.starts_with("arn:").then_some(key);
        input["SSESpecification"] = json!({ "Enabled": true, "KMSMasterKeyId": key });
    }
    input["TableClass"] = json!(definition.table_class);
    Ok((table.id, input))
}

/// Turns the items of a table that is being deleted into a backup. It copies nothing, and so needs
/// no space.
pub(super) fn keep_deleted(request: &Request, tx: &Transaction<'_>, table: &Table) -> Result<()> {
    let backup = Backup {
        id: archive::new_id(request),
        name: format!("{}$DeletedTableBackup", table.name),
        created_ms: request.now_ms,
        expires_ms: Some(request.now_ms + PERIOD_DAYS_MAX * DAY_MS),
        is_available: true,
        table: table.for_backup(table.id),
    };
    backup.create(tx, &table.owner)?;
    if !table.streams.is_empty() {
        let work = Work::copy(CopyTarget::DeletedTable(backup.row_name()));
        Job::start(request, tx, &table.owner, None, work)?;
    }
    Ok(())
}

/// Returns the backup of an ARN. `read` is [`archive::find`] or [`archive::lock`].
fn existing(
    request: &Request,
    tx: &Transaction<'_>,
    arn: &str,
    read: fn(&Transaction<'_>, &str, &str) -> Result<Option<Backup>, StoreError>,
) -> Result<Backup> {
    let named = EntryArn::parse(request, KIND, arn)?;
    let backup = read(tx, request.owner.account(), &archive::name(KIND, named.id))?;
    // Policies name the table, so an id must not reach the backup of another one.
    let backup = backup.filter(|backup| backup.table.name == named.table);
    Ok(backup.ok_or_else(|| archive::not_found("BackupNotFoundException", "Backup", arn))?)
}

fn in_use(reason: &str) -> RequestError {
    RequestError::Recovery(
        "BackupInUseException",
        format!("Backup {reason}. Try again later."),
    )
}

pub(super) fn create(
    request: &Request,
    tx: &Transaction<'_>,
    input: &CreateBackupInput,
) -> Result<String> {
    Table::lock(tx, request.table_name(&input.table_name)?);
    let mut table = recovery::existing(request, tx, &input.table_name)?;
    if table.is_filling {
        return Err(recovery::in_use(&table.name).into());
    }
    request.check_space(&table.owner, BLOCK_BYTES)?;
    let snapshot = Snapshot::take(tx, &mut table, None, request.now_ms)?;
    table.save(tx)?;

    let backup = Backup {
        id: archive::new_id(request),
        name: input.backup_name.clone(),
        created_ms: request.now_ms,
        expires_ms: None,
        is_available: false,
        table: table.for_backup(tx.next_id()?),
    };
    backup.create(tx, &table.owner)?;
    let target = CopyTarget::Backup(backup.row_name());
    recovery::start_copy(request, tx, &table.owner, snapshot, target)?;
    Ok(json!({ "BackupDetails": backup.details(request, tx)? }).to_string())
}

pub(super) fn describe(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DescribeBackupInput,
) -> Result<String> {
    let backup = existing(request, tx, &input.backup_arn, archive::find)?;
    Ok(json!({ "BackupDescription": backup.description(request, tx)? }).to_string())
}

/// Unlike AWS, this also cancels a backup that is being created, because it may be waiting for space.
pub(super) fn delete(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DeleteBackupInput,
) -> Result<String> {
    let backup = existing(request, tx, &input.backup_arn, archive::lock)?;
    let table = &backup.table;
    if jobs::oldest_read_us(tx, table.id)?.is_some() {
        return Err(in_use("is being restored").into());
    }
    // On AWS a system backup is free, and cannot be deleted. Here it counts for the account's quota.
    let bytes = usage::of(tx, &table.stored(table.id))?.bytes.unsigned_abs();
    if backup.expires_ms.is_some() && request.check_space(&table.owner, bytes).is_ok() {
        return Err(invalid(
            "Invalid Request: A system backup expires by itself. You can delete it only if the account has less room left than the backup takes.",
        ));
    }

    let mut description = backup.description(request, tx)?;
    description["BackupDetails"]["BackupStatus"] = "DELETED".into();
    backup.delete(tx)?;
    Ok(json!({ "BackupDescription": description }).to_string())
}

pub(super) fn list(
    request: &Request,
    tx: &Transaction<'_>,
    input: &ListBackupsInput,
) -> Result<String> {
    let table = input
        .table_name
        .as_deref()
        .map(|text| request.table_name(text))
        .transpose()?;
    let start = input.exclusive_start_backup_arn.as_deref();
    let start = start
        .map(|arn| EntryArn::parse(request, KIND, arn))
        .transpose()?;
    let period = input.time_range_lower_bound.map_or(0, unix_ms)
        ..input.time_range_upper_bound.map_or(u64::MAX, unix_ms);
    let backup_type = input.backup_type.as_deref().unwrap_or("USER");
    let is_wanted = |backup: &Backup| {
        table.is_none_or(|table| table == backup.table.name)
            && period.contains(&backup.created_ms)
            && ["ALL", backup.backup_type()].contains(&backup_type)
    };
    let (after, limit) = (start.map_or("", |arn| arn.id), input.limit.unwrap_or(100));
    let limit = limit.unsigned_abs() as usize;
    let page = archive::list(tx, request.owner.account(), KIND, after, limit, is_wanted)?;

    let mut summaries = Vec::new();
    for backup in &page.entries {
        let mut summary = backup.details(request, tx)?;
        summary["TableName"] = json!(backup.table.name);
        summary["TableId"] = json!(backup.table.definition()?.id);
        summary["TableArn"] = request.scope.table_arn(&backup.table.name).into();
        summaries.push(summary);
    }
    let mut response = json!({ "BackupSummaries": summaries });
    if let Some(last) = page.last {
        response["LastEvaluatedBackupArn"] = last.arn(request).into();
    }
    Ok(response.to_string())
}

pub(super) fn restore(
    request: &Request,
    tx: &Transaction<'_>,
    input: &RestoreInput<RestoreTableFromBackupInput>,
) -> Result<String> {
    let RestoreInput { all, target } = input;
    Table::lock(tx, &target.target_table_name);
    let backup = existing(request, tx, &all.backup_arn, archive::lock)?;
    if !backup.is_available {
        return Err(in_use("is being created").into());
    }
    let snapshot = Snapshot {
        items: backup.table.id,
        history: None,
        at_us: backup.created_ms * 1_000,
    };
    let origin = RestoreOrigin {
        table_arn: request.scope.table_arn(&backup.table.name),
        backup_arn: Some(backup.arn(request)),
        at_ms: backup.created_ms,
    };
    recovery::start_restore(
        request,
        tx,
        &backup.table.definition()?,
        snapshot,
        origin,
        target,
    )
}

/// Deletes an entry of the archive, with its rows if it is a backup.
fn delete_entry(tx: &Transaction<'_>, owner: &str, name: &str) -> Result<(), StoreError> {
    if !name.starts_with(KIND) {
        return archive::delete(tx, owner, name);
    }
    let backup = archive::lock::<Backup>(tx, owner, name)?;
    backup.map_or(Ok(()), |backup| backup.delete(tx))
}

/// Deletes a backup or another entry that has expired. Returns whether there may be more.
pub(super) fn expire(tx: &Transaction<'_>, now_ms: u64) -> Result<bool> {
    let Some((owner, name)) = archive::first_expired(tx, now_ms)? else {
        return Ok(false);
    };
    delete_entry(tx, &owner, &name)?;
    Ok(true)
}

/// Deletes some backups, exports and imports of an account that is being deleted. The response says
/// whether there may be more.
pub(super) fn purge(request: &Request, tx: &Transaction<'_>, _: &Purge) -> Result<String> {
    let owner = request.owner.account();
    let sql = "SELECT name FROM dynamodb_archive WHERE owner = $1 ORDER BY name LIMIT 16";
    let names = tx.query::<(String,)>(sql, params![owner])?;
    names
        .iter()
        .try_for_each(|(name,)| delete_entry(tx, owner, name))?;
    Ok((!names.is_empty()).to_string())
}
