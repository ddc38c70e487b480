//! The imports of new tables. As on AWS, an invalid record is skipped and counted, and the last of
//! several items with one key stays.

use std::collections::BTreeMap;

use hearth_dynamodb::formats::{ImportRecord, decode_record};
use hearth_dynamodb::model::{
    CreateTableInput, DescribeImportInput, ImportTableInput, ListImportsInput,
};
use hearth_dynamodb::transfers::{Direction, RecordBatch};
use serde_json::json;

use super::{ListRequest, NewTransfer, RunningTransfer, TransferInput, TransferPlan};
use crate::dynamodb::archive::ArchiveEntry as _;
use crate::dynamodb::catalog::Table;
use crate::dynamodb::jobs::NewTable;
use crate::dynamodb::rows::{self, OldItem, Writer};
use crate::dynamodb::streams::Origin;
use crate::dynamodb::{Request, Result, invalid, tables};
use crate::store::{StoreError, Transaction};

/// The members of the description that count records.
const COUNTERS: [&str; 4] = [
    "ProcessedItemCount",
    "ImportedItemCount",
    "ErrorCount",
    "ProcessedSizeBytes",
];

pub(in crate::dynamodb) fn import(
    request: &Request,
    tx: &Transaction<'_>,
    input: &TransferInput<ImportTableInput>,
) -> Result<String> {
    let has_csv_options = input
        .all
        .input_format_options
        .as_ref()
        .is_some_and(|all| all.csv.is_some());
    if has_csv_options && input.all.input_format != "CSV" {
        return Err(invalid("InputFormatOptions needs the InputFormat CSV"));
    }
    let parameters = input.members["TableCreationParameters"]
        .as_object()
        .cloned();
    let parameters: CreateTableInput =
        hearth_dynamodb::decode_members(&parameters.unwrap_or_default())?;

    Table::lock(tx, request.table_name(&parameters.table_name)?);
    let description = super::start(request, tx, Direction::Import, input, || {
        let mut table = tables::create_locked(request, tx, &parameters)?;
        table.is_filling = true;
        table.save(tx)?;

        let mut description = input.members.clone();
        description["TableId"] = json!(table.definition()?.id);
        let compression = input.all.input_compression_type.as_deref();
        description["InputCompressionType"] = compression.unwrap_or("NONE").into();
        for counter in COUNTERS {
            description[counter] = 0.into();
        }
        let plan = TransferPlan::Import {
            table: NewTable::of(&table),
            first_error: None,
        };
        Ok(NewTransfer {
            table: table.name,
            description,
            source: None,
            plan,
        })
    })?;
    Ok(json!({ "ImportTableDescription": description }).to_string())
}

pub(in crate::dynamodb) fn describe_import(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DescribeImportInput,
) -> Result<String> {
    let description = super::describe(request, tx, Direction::Import, &input.import_arn)?;
    Ok(json!({ "ImportTableDescription": description }).to_string())
}

pub(in crate::dynamodb) fn list_imports(
    request: &Request,
    tx: &Transaction<'_>,
    input: &ListImportsInput,
) -> Result<String> {
    let input = ListRequest {
        direction: Direction::Import,
        table_arn: input.table_arn.as_deref(),
        limit: input.page_size,
        token: input.next_token.as_deref(),
    };
    let selected = "ImportArn ImportStatus TableArn S3BucketSource InputFormat StartTime EndTime";
    super::list(request, tx, &input, "ImportSummaryList", selected)
}

/// Adds the items of a batch to the locked table, and its counts to the description.
pub(super) fn write(
    request: &Request,
    tx: &Transaction<'_>,
    running: &mut RunningTransfer,
    table: &Table,
    batch: &RecordBatch,
) -> Result<()> {
    let (mut items, mut imported, mut errors, mut bytes) = (BTreeMap::new(), 0, 0, 0);
    for (number, record) in (batch.offset + 1..).zip(&batch.records) {
        let decoded = match record {
            ImportRecord::Blank => continue,
            ImportRecord::Invalid(reason) => Err(reason.clone()),
            ImportRecord::Json(json) => {
                bytes += json.len() as u64;
                decode_record(table.schema(), json).map_err(|error| error.to_string())
            }
        };
        match (decoded, &mut running.state.plan) {
            (Ok((position, item)), _) => {
                items.insert(position, item);
                imported += 1;
            }
            (Err(reason), TransferPlan::Import { first_error, .. }) => {
                let key = &batch.key;
                first_error
                    .get_or_insert_with(|| format!("record {number} of {key}: {reason:.500}"));
                errors += 1;
            }
            (Err(reason), TransferPlan::Export(_)) => return Err(invalid(reason)),
        }
    }

    let mut writer = Writer::new(tx, table);
    let positions: Vec<&[u8]> = items.keys().map(Vec::as_slice).collect();
    for positions in positions.chunks(rows::BATCH_MAX) {
        let mut replaced = rows::get(tx, table, positions)?;
        for position in positions {
            let old = replaced.remove(*position).map(OldItem::Whole);
            writer.replace(
                position,
                old.as_ref(),
                items.get(*position),
                Origin::client(0),
            )?;
        }
    }
    running
        .job
        .check_space(request.tables.store.space(), &writer)?;

    let description = &mut running.transfer.description;
    for (counter, added) in COUNTERS
        .into_iter()
        .zip([imported + errors, imported, errors, bytes])
    {
        description[counter] = (description[counter].as_u64().unwrap_or(0) + added).into();
    }
    Ok(running.transfer.save(tx, &running.job.owner)?)
}

/// Makes the table usable. As on AWS, an import with invalid records fails, but keeps the others.
pub(super) fn complete(
    tx: &Transaction<'_>,
    running: RunningTransfer,
    mut table: Table,
    now_ms: u64,
) -> Result<(), StoreError> {
    table.is_filling = false;
    table.save(tx)?;
    let TransferPlan::Import {
        first_error: Some(first),
        ..
    } = &running.state.plan
    else {
        return running.end(tx, "COMPLETED", now_ms);
    };
    let message = format!(
        "Some of the items failed validation checks and were not imported. The first is {first}"
    );
    running.fail(tx, "ItemValidationError", &message, now_ms)
}
