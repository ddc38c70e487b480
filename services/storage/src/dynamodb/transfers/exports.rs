//! The exports of a table's snapshot, or of its changes during a period.

use hearth_aws_protocol::Timestamp;
use hearth_dynamodb::StoredItem;
use hearth_dynamodb::formats::{ChangeRecord, ExportFormat};
use hearth_dynamodb::keys::KeySchema;
use hearth_dynamodb::model::{
    DescribeExportInput, ExportTableToPointInTimeInput, ListExportsInput,
};
use hearth_dynamodb::transfers::{Direction, LinePage, ReadLines};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{ListRequest, NewTransfer, TransferInput, TransferPlan, TransferState};
use crate::dynamodb::catalog::Table;
use crate::dynamodb::history::Snapshot;
use crate::dynamodb::jobs::{Job, Work};
use crate::dynamodb::recovery::{self, unix_ms};
use crate::dynamodb::rows::PageLimits;
use crate::dynamodb::{Request, Result, invalid};
use crate::store::{Transaction, internal};

const INVALID_TIME: &str = "InvalidExportTimeException";
const PAGE: PageLimits = PageLimits {
    items: 500,
    bytes: 512 << 10,
};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ExportPlan {
    format: ExportFormat,
    keys: KeySchema,
    /// The start of the period of an incremental export.
    pub(super) changes_after_us: Option<u64>,
    has_old_images: bool,
}

pub(in crate::dynamodb) fn export(
    request: &Request,
    tx: &Transaction<'_>,
    input: &TransferInput<ExportTableToPointInTimeInput>,
) -> Result<String> {
    let all = &input.all;
    let is_incremental = all.export_type.as_deref() == Some("INCREMENTAL_EXPORT");
    let period = all
        .incremental_export_specification
        .clone()
        .unwrap_or_default();
    let problem = if !all.table_arn.starts_with("arn:") {
        "Invalid TableArn"
    } else if all.filter_specification.is_some() {
        "Hearth's DynamoDB does not support FilterSpecification."
    } else if all.s3_sse_kms_key_id.is_some() && all.s3_sse_algorithm.as_deref() != Some("KMS") {
        "S3SseKmsKeyId needs the S3SseAlgorithm KMS"
    } else if is_incremental && (period.export_from_time.is_none() || all.export_time.is_some()) {
        "An incremental export needs ExportFromTime, and has no ExportTime"
    } else if !is_incremental && all.incremental_export_specification.is_some() {
        "IncrementalExportSpecification needs the ExportType INCREMENTAL_EXPORT"
    } else {
        Table::lock(tx, request.table_name(&all.table_arn)?);
        let prepare = || prepare(request, tx, input);
        let description = super::start(request, tx, Direction::Export, input, prepare)?;
        return Ok(json!({ "ExportDescription": description }).to_string());
    };
    Err(invalid(problem))
}

fn prepare(
    request: &Request,
    tx: &Transaction<'_>,
    input: &TransferInput<ExportTableToPointInTimeInput>,
) -> Result<NewTransfer> {
    let (all, now_ms) = (&input.all, request.now_ms);
    let period = all
        .incremental_export_specification
        .clone()
        .unwrap_or_default();
    let from_ms = period.export_from_time.map(unix_ms);
    let at_ms = all.export_time.or(period.export_to_time).map(unix_ms);
    let mut table = recovery::existing(request, tx, &all.table_arn)?;
    for time in [from_ms, at_ms] {
        recovery::check_time(&table, time, now_ms, INVALID_TIME)?;
    }
    if from_ms.is_some_and(|from_ms| from_ms >= at_ms.unwrap_or(now_ms)) {
        return Err(invalid("ExportFromTime must be before ExportToTime"));
    }
    let snapshot = Snapshot::take(tx, &mut table, at_ms, now_ms)?;
    table.save(tx)?;

    let format = match all.export_format.as_deref() {
        Some("ION") => ExportFormat::Ion,
        _ => ExportFormat::DynamodbJson,
    };
    let view = period
        .export_view_type
        .as_deref()
        .unwrap_or("NEW_AND_OLD_IMAGES");
    let time = json!(Timestamp::from_unix_ms(snapshot.at_us / 1_000));
    let mut description = input.members.clone();
    description["TableId"] = json!(table.definition()?.id);
    description["ExportFormat"] = json!(format);
    description["ExportType"] = all.export_type.as_deref().unwrap_or("FULL_EXPORT").into();
    description["S3SseAlgorithm"] = all.s3_sse_algorithm.as_deref().unwrap_or("AES256").into();
    if from_ms.is_some() {
        let period = &mut description["IncrementalExportSpecification"];
        (period["ExportToTime"], period["ExportViewType"]) = (time, view.into());
    } else {
        description["ExportTime"] = time;
    }

    let plan = ExportPlan {
        format,
        keys: table.keys,
        changes_after_us: from_ms.map(|from_ms| from_ms * 1_000),
        has_old_images: view == "NEW_AND_OLD_IMAGES",
    };
    Ok(NewTransfer {
        table: table.name,
        description,
        source: Some(snapshot),
        plan: TransferPlan::Export(plan),
    })
}

pub(in crate::dynamodb) fn describe_export(
    request: &Request,
    tx: &Transaction<'_>,
    input: &DescribeExportInput,
) -> Result<String> {
    let description = super::describe(request, tx, Direction::Export, &input.export_arn)?;
    Ok(json!({ "ExportDescription": description }).to_string())
}

pub(in crate::dynamodb) fn list_exports(
    request: &Request,
    tx: &Transaction<'_>,
    input: &ListExportsInput,
) -> Result<String> {
    let input = ListRequest {
        direction: Direction::Export,
        table_arn: input.table_arn.as_deref(),
        limit: input.max_results,
        token: input.next_token.as_deref(),
    };
    super::list(
        request,
        tx,
        &input,
        "ExportSummaries",
        "ExportArn ExportStatus ExportType",
    )
}

pub(in crate::dynamodb) fn read_lines(
    _: &Request,
    tx: &Transaction<'_>,
    input: &ReadLines,
) -> Result<String> {
    let Some(Job {
        source: Some(snapshot),
        work:
            Work::Transfer(TransferState {
                plan: TransferPlan::Export(plan),
                ..
            }),
        ..
    }) = Job::find(tx, input.lease.job)?
    else {
        return Err(invalid("The export has ended."));
    };
    let start = hex::decode(&input.start).map_err(internal)?;
    let (mut lines, mut count, mut bytes) = (String::new(), 0, 0);

    let next = if let Some(after_us) = plan.changes_after_us {
        let page = snapshot.changes(tx, &start, after_us, PAGE)?;
        for versions in &page.entries {
            let old = versions
                .old
                .as_ref()
                .map(StoredItem::attributes)
                .transpose()?;
            let new = versions
                .new
                .as_ref()
                .map(StoredItem::attributes)
                .transpose()?;
            let Some(item) = new.or(old).filter(|_| old != new) else {
                continue;
            };
            let change = ChangeRecord {
                written_us: versions.written_us,
                keys: plan.keys.key_of(item),
                old: old.filter(|_| plan.has_old_images),
                new,
            };
            plan.format.write_change(&mut lines, &change);
            (count, bytes) = (count + 1, bytes + item.size() as u64);
        }
        page.next
    } else {
        let page = snapshot.page(tx, &start, PAGE)?;
        for (_, item) in &page.entries {
            plan.format.write_item(&mut lines, item)?;
            (count, bytes) = (count + 1, bytes + item.size as u64);
        }
        page.next
    };
    let next = next.map(hex::encode);
    Ok(serde_json::to_string(&LinePage {
        lines,
        count,
        bytes,
        next,
    })?)
}
