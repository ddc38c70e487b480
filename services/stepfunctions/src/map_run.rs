//! Map Runs: the documents of a distributed `Map`, and their operations. `map_driver` runs them.
//!
//! The inputs of the children are read once into a journal of blobs. The run's document has a cursor
//! into it and the running children. A child that ends writes a [`ChildResult`] of its own, so
//! children never conflict. The driver moves these results into a second journal.

use std::collections::BTreeMap;
use std::time::Duration;

use hearth_aws_protocol::validate::upper_camel;
use hearth_core::store::Blob;
use hearth_kit::durable::jobs::Work as _;
use hearth_kit::durable::{Content, EncryptedBlob, journal};
use hearth_kit::timers::Timer;
use hearth_kit::{
    Context, DocumentType, Error, NewDocument, StoredDocument, TransactionBuilder, page, timestamp,
    transact,
};
use serde::{Deserialize, Serialize};

use crate::calls::CallScope;
use crate::documents::Machine;
use crate::execution::Execution;
use crate::jobs::{self, WorkflowJob};
use crate::language::data::{Failure, Payload, format_time};
use crate::language::items::{Batch, MapRunRequest, Tolerance};
use crate::language::run::{Status, TaskResult};
use crate::model::{
    DescribeMapRunInput, DescribeMapRunOutput, ListMapRunsInput, ListMapRunsOutput,
    MapRunExecutionCounts, MapRunItemCounts, MapRunListItem, UpdateMapRunInput, UpdateMapRunOutput,
    codes,
};
use crate::{DAY_MS, executions, invalid_token, limit, names};

/// The period in which the ends of children share one job.
const WAKE_PERIOD_MS: u64 = 50;
/// The time for which a Map Run is kept after its end: as long as it can be redriven.
const RETENTION_MS: u64 = executions::REDRIVE_PERIOD_MS + DAY_MS;
const RESULT_INLINE_BYTES: usize = 8 << 10;
/// How often a redrive checks whether the run's earlier attempt has stopped its children.
const STOP_CHECKS: u32 = 600;

impl journal::Entry for Batch {
    const KIND: &'static str = "states/map-items";
}

impl journal::Entry for ResultEntry {
    const KIND: &'static str = "states/map-results";
}

/// The place of a child execution in its Map Run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ChildSlot {
    pub(crate) map_run_arn: String,
    pub(crate) index: u32,
    /// The [`Progress::attempt`] that has started or redriven the child.
    pub(crate) attempt: u32,
    pub(crate) items: u32,
    pub(crate) is_express: bool,
    /// Whether the results are descriptions of the children, instead of their outputs.
    pub(crate) is_described: bool,
}

/// The result of a child, until the driver has counted it. Its name is `RUN:INDEX`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ChildResult {
    pub(crate) index: u32,
    pub(crate) attempt: u32,
    pub(crate) status: Status,
    pub(crate) value: Content<Payload>,
}

impl DocumentType for ChildResult {
    const KIND: &'static str = "states/map-child";

    fn blobs(&self) -> Vec<Blob> {
        Vec::from_iter(self.value.blob())
    }
}

impl ChildResult {
    /// Adds the result to a transaction, if the execution is a child that has ended.
    pub(crate) async fn save(
        cx: &Context,
        execution: &Execution,
        plan: &mut TransactionBuilder,
    ) -> Result<(), Error> {
        let (Some(slot), Some(outcome)) = (
            &execution.record.summary.slot,
            &execution.snapshot.run.outcome,
        ) else {
            return Ok(());
        };
        let value = match &outcome.result {
            _ if slot.is_described => {
                let mut shown =
                    executions::description_json(&executions::description(execution), upper_camel);
                (shown["StartDate"], shown["StopDate"]) = (
                    format_time(execution.identity.start_ms).into(),
                    format_time(outcome.at_ms).into(),
                );
                Payload::from(&shown)
            }
            Ok(output) => output.clone(),
            Err(failure) => Payload::from(&failure.output()),
        };
        let value = Content::store(cx, value, RESULT_INLINE_BYTES).await?;
        let result = Self {
            index: slot.index,
            attempt: slot.attempt,
            status: outcome.status,
            value,
        };
        plan.write(NewDocument::new(
            &format!("{}:{:010}", names::id_of(&slot.map_run_arn), slot.index),
            &result,
        ))
    }
}

/// A counted result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ResultEntry {
    pub(crate) index: u32,
    pub(crate) is_success: bool,
    pub(crate) value: Payload,
}

/// A number of child executions, and of the items in them.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Count {
    pub(crate) executions: u32,
    pub(crate) items: u32,
}

/// The state of one attempt. A redrive starts with a new one, and visits all children again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The parent's number of redrives when it started this attempt.
    pub(crate) attempt: u32,
    /// The index of the next child. The children from `confirmed` up to it may not exist yet.
    pub(crate) next: u32,
    pub(crate) confirmed: u32,
    /// The number of items of each running child, by its index.
    pub(crate) running: BTreeMap<u32, u32>,
    pub(crate) ended: BTreeMap<Status, Count>,
    /// The number of pages of results, and the results after them.
    pub(crate) pages: u32,
    pub(crate) tail: Vec<ResultEntry>,
    /// The status and the failure with which the run will end, once its children have stopped.
    pub(crate) stop: Option<(Status, Failure)>,
    pub(crate) has_stopped_children: bool,
    /// The result, until the parent has it.
    pub(crate) result: Option<Content<TaskResult>>,
    pub(crate) has_written_results: bool,
}

/// A Map Run. Its name is the id in its ARN: `MACHINE/LABEL:UUID`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MapRun {
    pub(crate) execution_arn: String,
    pub(crate) revision: String,
    /// The [`MapRunRequest`].
    pub(crate) request: EncryptedBlob,
    pub(crate) trace_header: Option<String>,
    pub(crate) start_ms: u64,
    /// The status and the time of the end.
    pub(crate) end: Option<(Status, u64)>,
    /// The number of redrives, and the time of the last one.
    pub(crate) redrive: Option<(u32, u64)>,
    /// `MaxConcurrency`, and the tolerated failures.
    pub(crate) limits: (u32, Tolerance),
    /// The token of the parent's task, until it has the result.
    pub(crate) parent_token: Option<String>,
    /// The number of children and items, once all are read.
    pub(crate) total: Option<Count>,
    pub(crate) progress: Progress,
}

impl DocumentType for MapRun {
    const KIND: &'static str = "states/map-run";

    fn blobs(&self) -> Vec<Blob> {
        let result = self.progress.result.as_ref().and_then(Content::blob);
        result.into_iter().chain([self.request.blob]).collect()
    }
}

impl MapRun {
    pub(crate) fn arn(cx: &Context, name: &str) -> String {
        cx.arn("states", &format!("mapRun:{name}"))
    }

    pub(crate) async fn find(cx: &Context, arn: &str) -> Result<StoredDocument<Self>, Error> {
        cx.get(names::resource(cx, "mapRun", arn)?)
            .await?
            .ok_or_else(|| not_found(arn))
    }

    pub(crate) fn is_reading(&self) -> bool {
        self.total.is_none() && self.progress.stop.is_none()
    }

    /// Returns the timer of the only job that reads the items in this attempt.
    pub(crate) fn reading_timer(&self, cx: &Context, name: &str) -> Result<Timer, Error> {
        let id = cx.timer_id(&format!("states/{name}/read/{}", self.progress.attempt));
        WorkflowJob::ReadItems(Self::arn(cx, name)).timer(names::machine_of(name), id, 0)
    }
}

fn not_found(arn: &str) -> Error {
    Error::new(
        codes::RESOURCE_NOT_FOUND,
        format!("Resource not found: '{arn}'"),
    )
}

/// Queues a job for a Map Run that has news.
pub(crate) async fn wake(cx: &Context, arn: &str) -> Result<(), Error> {
    jobs::send_shared(
        cx,
        names::machine_of(names::id_of(arn)),
        &WorkflowJob::DriveMap(arn.to_owned()),
        WAKE_PERIOD_MS,
    )
    .await
}

/// Creates or redrives a Map Run for the task with this token. A repeated call changes nothing.
pub(crate) async fn start(
    cx: &Context,
    scope: &CallScope,
    request: &MapRunRequest,
    token: &str,
) -> Result<(), Error> {
    let (name, attempt) = (
        names::id_of(&request.arn),
        request.identity.redrive.map_or(0, |(count, _)| count),
    );
    for _ in 0..STOP_CHECKS {
        let found = cx.get::<MapRun>(name).await?.map(|found| found.value);
        if found.is_none_or(|run| run.progress.attempt >= attempt || run.parent_token.is_none()) {
            break;
        }
        cx.platform.wait(Duration::from_secs(1)).await;
    }
    let run = transact!(cx, |plan| {
        let now_ms = cx.platform.unix_ms();
        let found = cx.get::<MapRun>(name).await?;
        plan.require_revision::<MapRun>(name, found.as_ref().map(|found| found.revision));
        let mut run = match found.map(|found| found.value) {
            Some(run) if run.progress.attempt >= attempt => break Ok(run),
            Some(run) if run.parent_token.is_some() => {
                return Err(Error::service_unavailable("The Map Run is still stopping."));
            }
            Some(run) => MapRun {
                redrive: Some((run.redrive.map_or(1, |(count, _)| count + 1), now_ms)),
                end: None,
                ..run
            },
            None => {
                plan.unchanged(&Machine::find_active(cx, names::machine_of(name)).await?);
                MapRun {
                    execution_arn: scope.identity.execution_arn.clone(),
                    revision: scope.workflow.revision_id.clone(),
                    request: EncryptedBlob::store(cx, request).await?,
                    trace_header: scope.trace_header.clone(),
                    start_ms: now_ms,
                    end: None,
                    redrive: None,
                    limits: (request.max_concurrency, request.tolerance),
                    parent_token: None,
                    total: None,
                    progress: Progress::default(),
                }
            }
        };
        (run.parent_token, run.progress) = (
            Some(token.to_owned()),
            Progress {
                attempt,
                ..Progress::default()
            },
        );
        plan.write(NewDocument::new(name, &run))?;
        run
    })?;
    if run.is_reading() {
        cx.set_timer(run.reading_timer(cx, name)?).await
    } else {
        wake(cx, &request.arn).await
    }
}

/// Makes a Map Run stop its children and end, unless it ends already.
pub(crate) async fn stop(
    cx: &Context,
    arn: &str,
    status: Status,
    failure: &Failure,
) -> Result<(), Error> {
    let stop = |found: &mut StoredDocument<MapRun>| {
        found
            .value
            .progress
            .stop
            .get_or_insert_with(|| (status, failure.clone()));
        Ok(())
    };
    cx.update(names::id_of(arn), stop).await?;
    wake(cx, arn).await
}

pub(crate) async fn abort(cx: &Context, arn: &str) -> Result<(), Error> {
    stop(cx, arn, Status::Aborted, &Failure::default()).await
}

pub(crate) async fn delete(cx: &Context, found: &StoredDocument<MapRun>) -> Result<(), Error> {
    journal::delete::<Batch>(cx, &found.name).await?;
    journal::delete::<ResultEntry>(cx, &found.name).await?;
    loop {
        let (results, more) = cx
            .scan::<ChildResult>(&format!("{}:", found.name), None, 90)
            .await?;
        let mut plan = cx.plan();
        results
            .iter()
            .for_each(|result| plan.remove::<ChildResult>(&result.name));
        if !more {
            plan.remove::<MapRun>(&found.name);
        }
        cx.commit(plan).await?;
        if !more {
            return Ok(());
        }
    }
}

pub(crate) async fn delete_expired(cx: &Context) -> Result<(), Error> {
    let (now_ms, mut expired) = (cx.platform.unix_ms(), Vec::new());
    let is_expired = |found: &StoredDocument<MapRun>| {
        found
            .value
            .end
            .is_some_and(|(_, at_ms)| at_ms + RETENTION_MS <= now_ms)
    };
    cx.each("", |found| expired.extend(Some(found).filter(is_expired)))
        .await?;
    for found in expired {
        delete(cx, &found).await?;
    }
    Ok(())
}

pub(crate) async fn describe(
    cx: &Context,
    input: DescribeMapRunInput,
) -> Result<DescribeMapRunOutput, Error> {
    let run = MapRun::find(cx, &input.map_run_arn).await?.value;
    let progress = &run.progress;
    let running = Count {
        executions: progress.running.values().map(|_| 1).sum(),
        items: progress.running.values().sum(),
    };
    // The two kinds of counts have the same members.
    macro_rules! counts {
        ($kind:ident, $unit:ident) => {{
            let ended = |status| {
                Some(i64::from(
                    progress.ended.get(&status).map_or(0, |count| count.$unit),
                ))
            };
            let (total, all_ended) = (
                run.total.map_or(0, |total| total.$unit),
                progress
                    .ended
                    .values()
                    .map(|count| count.$unit)
                    .sum::<u32>(),
            );
            $kind {
                pending: Some(total.saturating_sub(all_ended + running.$unit).into()),
                running: Some(running.$unit.into()),
                succeeded: ended(Status::Succeeded),
                failed: ended(Status::Failed),
                timed_out: ended(Status::TimedOut),
                aborted: ended(Status::Aborted),
                total: Some(total.into()),
                results_written: Some(if progress.has_written_results {
                    all_ended.into()
                } else {
                    0
                }),
                failures_not_redrivable: Some(0),
                pending_redrive: Some(0),
            }
        }};
    }
    let (max_concurrency, tolerance) = run.limits;
    Ok(DescribeMapRunOutput {
        map_run_arn: Some(input.map_run_arn),
        execution_arn: Some(run.execution_arn.clone()),
        status: Some(
            run.end
                .map_or(Status::Running, |(status, _)| status)
                .name()
                .to_owned(),
        ),
        start_date: Some(timestamp(run.start_ms)),
        stop_date: run.end.map(|(_, at_ms)| timestamp(at_ms)),
        max_concurrency: Some(max_concurrency.cast_signed()),
        tolerated_failure_percentage: Some(tolerance.percentage.unwrap_or(0.0)),
        tolerated_failure_count: Some(tolerance.count.unwrap_or(0).cast_signed()),
        item_counts: Some(counts!(MapRunItemCounts, items)),
        execution_counts: Some(counts!(MapRunExecutionCounts, executions)),
        redrive_count: Some(run.redrive.map_or(0, |(count, _)| count.cast_signed())),
        redrive_date: run.redrive.map(|(_, at_ms)| timestamp(at_ms)),
    })
}

pub(crate) async fn list(
    cx: &Context,
    input: ListMapRunsInput,
) -> Result<ListMapRunsOutput, Error> {
    let mut page =
        page::SortedPage::new(input.next_token.as_deref(), true, limit(input.max_results))
            .ok_or_else(invalid_token)?;
    let (execution, _) = executions::find(cx, &input.execution_arn).await?;
    for (position, arn) in execution.snapshot.map_runs.iter().enumerate() {
        page.push(format!("{position:06}"), names::id_of(arn));
    }
    let (keys, next_token) = page.finish();
    let items = cx
        .get_all::<MapRun>(&keys)
        .await?
        .into_iter()
        .map(|found| MapRunListItem {
            execution_arn: Some(input.execution_arn.clone()),
            map_run_arn: Some(MapRun::arn(cx, &found.name)),
            // The part of the name before its id is `MACHINE/LABEL`.
            state_machine_arn: found
                .name
                .split_once(':')
                .map(|(name, _)| names::machine_arn(cx, name)),
            start_date: Some(timestamp(found.value.start_ms)),
            stop_date: found.value.end.map(|(_, at_ms)| timestamp(at_ms)),
        });
    Ok(ListMapRunsOutput {
        map_runs: Some(items.collect()),
        next_token,
    })
}

pub(crate) async fn update(
    cx: &Context,
    input: UpdateMapRunInput,
) -> Result<UpdateMapRunOutput, Error> {
    let change = |found: &mut StoredDocument<MapRun>| {
        if found.value.end.is_some() {
            return Err(Error::validation(
                "A Map Run that has ended cannot be updated.",
            ));
        }
        let (max_concurrency, tolerance) = &mut found.value.limits;
        *max_concurrency = input
            .max_concurrency
            .map_or(*max_concurrency, i32::unsigned_abs);
        tolerance.count = input
            .tolerated_failure_count
            .map(i64::unsigned_abs)
            .or(tolerance.count);
        tolerance.percentage = input.tolerated_failure_percentage.or(tolerance.percentage);
        Ok(())
    };
    let arn = &input.map_run_arn;
    cx.update(names::resource(cx, "mapRun", arn)?, change)
        .await?
        .ok_or_else(|| not_found(arn))?;
    wake(cx, arn).await.map(|()| UpdateMapRunOutput {})
}
