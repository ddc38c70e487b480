//! Point-in-time recovery, and the start of each restore. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/PointInTimeRecovery_Howitworks.html>

use hearth_aws_protocol::Timestamp;
use hearth_dynamodb::RequestError;
use hearth_dynamodb::model::{
    DescribeContinuousBackupsInput, RestoreTableToPointInTimeInput, UpdateContinuousBackupsInput,
};
use hearth_dynamodb::tables::{RestoreTarget, TableDefinition};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::catalog::{Table, lock_name, reported};
use super::history::{self, Recovery, Snapshot};
use super::jobs::{self, CopyTarget, Job, NewTable, Work};
use super::{Request, Result, invalid, tables};
use crate::store::{Lock, Transaction, usage};

pub(super) const PERIOD_DAYS_MAX: u64 = 35;

/// The source of a restored table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RestoreOrigin {
    pub(super) table_arn: String,
    pub(super) backup_arn: Option<String>,
    pub(super) at_ms: u64,
}

/// The input of a restore: all its members, and those that describe the new table.
pub(super) struct RestoreInput<I> {
    pub(super) all: I,
    pub(super) target: RestoreTarget,
}

/// Converts a time of a request to milliseconds since 1970. Earlier times become 0.
pub(super) fn unix_ms(time: Timestamp) -> u64 {
    u64::try_from(time.0.unix_timestamp_nanos() / 1_000_000).unwrap_or(0)
}

/// Returns the table of a name or an ARN, with the error of the operations on backups.
pub(super) fn existing(request: &Request, tx: &Transaction<'_>, text: &str) -> Result<Table> {
    let name = request.table_name(text)?;
    let missing =
        || RequestError::Recovery("TableNotFoundException", format!("Table not found: {name}"));
    Ok(request.find_table(tx, name)?.ok_or_else(missing)?)
}

pub(super) fn in_use(name: &str) -> RequestError {
    let text = format!("Table: {name} is being created. Try again when it is active.");
    RequestError::Recovery("TableInUseException", text)
}

/// Checks that a table can be restored to a time. `code` is that of the error for a wrong time.
pub(super) fn check_time(
    table: &Table,
    at_ms: Option<u64>,
    now_ms: u64,
    code: &'static str,
) -> Result<()> {
    let Some(window) = table.recovery().map(|recovery| recovery.window(now_ms)) else {
        let text = format!(
            "Point in time recovery is not enabled for table '{}'",
            table.name
        );
        return Err(RequestError::Recovery("PointInTimeRecoveryUnavailableException", text).into());
    };
    if at_ms.is_none_or(|at_ms| window.contains(&at_ms)) {
        return Ok(());
    }
    let [earliest, latest] =
        [window.start(), window.end()].map(|ms| hearth_node::tls::rfc3339(*ms));
    let text = format!(
        "The time must be between EarliestRestorableDateTime ({earliest}) and LatestRestorableDateTime ({latest})"
    );
    Err(RequestError::Recovery(code, text).into())
}

fn description(table: &Table, now_ms: u64) -> String {
    let recovery = match table.recovery() {
        None => json!({ "PointInTimeRecoveryStatus": "DISABLED" }),
        Some(recovery) => json!({
            "PointInTimeRecoveryStatus": "ENABLED",
            "RecoveryPeriodInDays": recovery.period_days,
            "EarliestRestorableDateTime": Timestamp::from_unix_ms(*recovery.window(now_ms).start()),
            "LatestRestorableDateTime": Timestamp::from_unix_ms(*recovery.window(now_ms).end()),
        }),
    };
    // "Continuous backups are `ENABLED` on all tables at table creation."
    let description = json!({
        "ContinuousBackupsStatus": "ENABLED",
        "PointInTimeRecoveryDescription": recovery,
    });
    json!({ "ContinuousBackupsDescription": description }).to_string()
}

pub(super) fn describe(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DescribeContinuousBackupsInput,
) -> Result<String> {
    let table = existing(request, tx, &input.table_name)?;
    Ok(description(&table, request.now_ms))
}

pub(super) fn update(
    request: &Request,
    tx: &Transaction<'_>,
    input: &UpdateContinuousBackupsInput,
) -> Result<String> {
    Table::lock(tx, request.table_name(&input.table_name)?);
    let mut table = existing(request, tx, &input.table_name)?;
    if table.is_filling {
        let text = format!(
            "Table: {} is being created. Try again when it is active.",
            table.name
        );
        return Err(RequestError::Recovery("ContinuousBackupsUnavailableException", text).into());
    }

    let (setting, current) = (
        &input.point_in_time_recovery_specification,
        table.recovery(),
    );
    let requested_days = setting
        .recovery_period_in_days
        .map(|days| days.unsigned_abs().into());
    if setting.point_in_time_recovery_enabled {
        // A longer period does not bring back the records that the shorter one has dropped.
        let since_ms = current.map_or(request.now_ms, |one| *one.window(request.now_ms).start());
        let period_days = requested_days.or_else(|| current.map(|one| one.period_days));
        history::start(tx, &mut table)?.recovery = Some(Recovery {
            since_ms,
            period_days: period_days.unwrap_or(PERIOD_DAYS_MAX),
        });
    } else if let Some(history) = &mut table.history {
        history.recovery = None;
        history::release(tx, &mut table)?;
    }
    table.save(tx)?;
    Ok(description(&table, request.now_ms))
}

pub(super) fn restore(
    request: &Request,
    tx: &Transaction<'_>,
    input: &RestoreInput<RestoreTableToPointInTimeInput>,
) -> Result<String> {
    let RestoreInput { all, target } = input;
    let name = match (&all.source_table_name, &all.source_table_arn) {
        (Some(text), None) | (None, Some(text)) => request.table_name(text)?,
        _ => {
            return Err(invalid(
                "Invalid Request: Specify either SourceTableName or SourceTableArn",
            ));
        }
    };
    let at_ms = all.restore_date_time.map(unix_ms);
    if at_ms.is_some() == (all.use_latest_restorable_time == Some(true)) {
        return Err(invalid(
            "Invalid Request: Specify either RestoreDateTime or UseLatestRestorableTime",
        ));
    }

    tx.lock([name, &target.target_table_name].map(|name| Lock::exclusive(lock_name(name))));
    let mut source = existing(request, tx, name)?;
    check_time(
        &source,
        at_ms,
        request.now_ms,
        "InvalidRestoreTimeException",
    )?;
    let snapshot = Snapshot::take(tx, &mut source, at_ms, request.now_ms)?;
    source.save(tx)?;
    let origin = RestoreOrigin {
        table_arn: request.scope.table_arn(name),
        backup_arn: None,
        at_ms: snapshot.at_us / 1_000,
    };
    start_restore(request, tx, &source.definition()?, snapshot, origin, target)
}

/// Creates the locked target of a restore, and the job that fills it. Returns the response.
pub(super) fn start_restore(
    request: &Request,
    tx: &Transaction<'_>,
    source: &TableDefinition,
    snapshot: Snapshot,
    origin: RestoreOrigin,
    target: &RestoreTarget,
) -> Result<String> {
    let name = &target.target_table_name;
    match request.find_table(tx, name)? {
        Some(table) if table.is_filling => return Err(in_use(name).into()),
        Some(_) => {
            let text = format!("Table already exists: {name}");
            return Err(RequestError::Recovery("TableAlreadyExistsException", text).into());
        }
        None => {}
    }
    let new_id = || request.tables.node_env.random.uuid();
    let definition = source.restore(target.clone(), request.now_ms / 1_000, new_id)?;

    let mut table = tables::insert(request, tx, &definition)?;
    (table.is_filling, table.origin) = (true, Some(origin));
    table.save(tx)?;
    start_copy(
        request,
        tx,
        &table.owner,
        snapshot,
        CopyTarget::Table(NewTable::of(&table)),
    )?;
    let description = tables::description(request, tx, &table, "CREATING")?;
    Ok(json!({ "TableDescription": description }).to_string())
}

/// Starts a job that copies a snapshot. Each of its steps checks the space again.
pub(super) fn start_copy(
    request: &Request,
    tx: &Transaction<'_>,
    owner: &str,
    snapshot: Snapshot,
    target: CopyTarget,
) -> Result<()> {
    jobs::check_count(tx, owner)?;
    let bytes = usage::of(tx, &reported(snapshot.items))?.bytes;
    request.check_space(owner, bytes.unsigned_abs())?;
    Ok(Job::start(
        request,
        tx,
        owner,
        Some(snapshot),
        Work::copy(target),
    )?)
}
