//! The jobs of a Map Run: one reads the items, and the others start children, count their results
//! and write them. Memory is bounded by a page of items and the running children.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use hearth_kit::consumer::DeliveryOutcome;
use hearth_kit::durable::Content;
use hearth_kit::durable::journal::{self, Page};
use hearth_kit::{CallError, Context, Error, Reservation, StoredDocument};
use serde_json::{Value, json};

use crate::documents::{Machine, Workflow};
use crate::execution::StartRequest;
use crate::executions::{self, PreparedStart};
use crate::integrations::reader::{ReadError, Reader};
use crate::integrations::{self, s3};
use crate::language::data::{Failure, Fault, Payload, Sources as _};
use crate::language::definition::{
    DistributedMap, MapState, ResultWriter, State, StateKind, Transformation,
};
use crate::language::items::{
    self, Batch, Batcher, Item, MapRunRequest, RESULTS_MAX_BYTES, Tolerance,
};
use crate::language::parse::ITEMS_MAX;
use crate::language::run::{Status, TaskResult};
use crate::map_run::{self, ChildResult, ChildSlot, Count, MapRun, ResultEntry};
use crate::memory::{self, Loads, NodeSources, STORED_COPIES};
use crate::model::codes;
use crate::names::{self, task_request_id};
use crate::versions::Selection;
use crate::{Turns, archive, drive, jobs};

/// The maximum number of running children. AWS allows 10,000.
const CONCURRENCY_MAX: usize = 1_000;
/// The numbers of children that one round starts and counts, and of those that it starts at a time.
const ROUND_CHILDREN: usize = 64;
const CONCURRENT_STARTS: usize = 16;
/// The number of rounds after which a job lets others run.
const ROUNDS: usize = 50;
/// The number of children after which a run archives those that have ended, and the most segments
/// that it writes for that. So it cannot fill the controllers' memory faster than the archive empties it.
const ARCHIVE_EVERY: u32 = 500;
const ARCHIVE_SEGMENTS: usize = 32;
const ITEMS_PAGE_BYTES: usize = 128 << 10;
const RESULTS_PAGE_BYTES: usize = 32 << 10;
/// The size from which a file of results is written.
const FILE_BYTES: usize = 8 << 20;
/// The memory of a job's pages of items and results, and of the documents that it reads.
const JOB_BYTES: usize = 4 << 20;

/// The parts of a Map Run that do not change.
struct Plan {
    workflow: Arc<Workflow>,
    request: MapRunRequest,
    _definition: Arc<Reservation>,
    _memory: Reservation,
}

impl Plan {
    async fn load(cx: &Context, run: &StoredDocument<MapRun>) -> Result<Arc<Self>, Error> {
        let workflow =
            Workflow::load(cx, names::machine_of(&run.name), &run.value.revision).await?;
        let (definition, mut reservation) =
            (workflow.reserve(cx)?, memory::reserve(cx, JOB_BYTES)?);
        let _turn = Loads::turn(cx).await;
        let request: MapRunRequest = run.value.request.load(cx).await?;
        memory::grow_to(&mut reservation, JOB_BYTES + 2 * request.bytes())?;
        Ok(Arc::new(Self {
            workflow,
            request,
            _definition: definition,
            _memory: reservation,
        }))
    }

    fn state(&self) -> (&State, &MapState, &DistributedMap) {
        let state = self
            .workflow
            .definition
            .states
            .get(&self.request.visit.state);
        let parts = state.and_then(|state| match &state.kind {
            StateKind::Map(map) => Some((state, &**map, map.distributed.as_ref()?)),
            _ => None,
        });
        parts.expect("a distributed Map of this revision has made the request")
    }

    fn role(&self, cx: &Context) -> Result<Context, CallError> {
        integrations::assume_role(cx, &self.workflow.settings().role_arn, &self.workflow.arn)
    }
}

/// Turns items into the inputs of children.
#[derive(Default)]
struct Batching {
    batcher: Option<Batcher>,
    /// The items so far, and the children in earlier pages.
    count: Count,
    batches: Vec<Batch>,
    bytes: usize,
}

impl Batching {
    /// Adds items until a page is full. They are taken from the end.
    fn add(
        &mut self,
        plan: &Plan,
        sources: &NodeSources,
        reversed: &mut Vec<Item>,
    ) -> Result<(), Fault> {
        let ((_, map, _), started_ms) = (plan.state(), sources.now_ms());
        let (mut env, input) = plan.request.environment(sources)?;
        if self.count.items == 0 {
            self.batcher = Batcher::new(map, &env, &input)?;
        }
        while self.bytes < ITEMS_PAGE_BYTES
            && sources.now_ms() < started_ms + 100
            && let Some(item) = reversed.pop()
        {
            let input = items::select(map, &mut env, &input, self.count.items as usize, item)?;
            self.count.items += 1;
            let batch = match &mut self.batcher {
                Some(batcher) => batcher.push(input)?,
                None => Some(Batch { input, items: 1 }),
            };
            self.bytes += batch
                .as_ref()
                .map_or(0, |batch| batch.input.len() + size_of::<Batch>());
            self.batches.extend(batch);
        }
        Ok(())
    }

    /// Stores the batches as a page, whose number is the index after its last child. Returns `false`
    /// if the run no longer wants items.
    async fn store(&mut self, cx: &Context, name: &str) -> Result<bool, Error> {
        self.count.executions += self.batches.iter().map(|_| 1).sum::<u32>();
        let batches = std::mem::take(&mut self.batches);
        let page = Page {
            number: self.count.executions,
            entries: Content::store(cx, batches, 0).await?,
        };
        self.bytes = 0;
        hearth_kit::transact!(cx, |plan| {
            let Some(run) = cx
                .get::<MapRun>(name)
                .await?
                .filter(|run| run.value.is_reading())
            else {
                return Ok(false);
            };
            plan.unchanged(&run);
            page.append_to(name, &mut plan)?;
            true
        })
    }
}

/// Reads all items of a Map Run. After a takeover, it starts again.
pub(crate) async fn read_items(cx: &Context, arn: &str) -> Result<DeliveryOutcome, Error> {
    let name = names::id_of(arn);
    if let Some(run) = cx
        .get::<MapRun>(name)
        .await?
        .filter(|run| run.value.is_reading())
    {
        let plan = Plan::load(cx, &run).await?;
        journal::delete::<Batch>(cx, name).await?;
        match store_items(cx, name, &plan).await? {
            Ok(total) => {
                let set_total = |run: &mut StoredDocument<MapRun>| {
                    run.value.total = total;
                    Ok(())
                };
                cx.update(name, set_total).await?;
            }
            Err(failure) => map_run::stop(cx, arn, Status::Failed, &failure).await?,
        }
    }
    map_run::wake(cx, arn).await.map(|()| DeliveryOutcome::Done)
}

/// Returns the number of children and items, or `None` if the run was stopped.
async fn store_items(
    cx: &Context,
    name: &str,
    plan: &Arc<Plan>,
) -> Result<Result<Option<Count>, Failure>, Error> {
    let request = &plan.request;
    let mut reader = match Reader::new(cx, plan.state().2.reader.as_ref(), request, plan.role(cx)) {
        Ok(reader) => reader,
        Err(failure) => return Ok(Err(failure)),
    };
    let (mut batching, max_items) = (
        Batching::default(),
        if request.max_items == 0 {
            ITEMS_MAX
        } else {
            request.max_items.min(ITEMS_MAX)
        },
    );
    while batching.count.items < max_items {
        let mut items = match reader.next().await {
            Ok(Some(items)) => items,
            Ok(None) => break,
            Err(ReadError::Failure(failure)) => return Ok(Err(failure)),
            Err(ReadError::Interruption(error)) => return Err(error),
        };
        items.truncate((max_items - batching.count.items) as usize);
        items.reverse();
        while !items.is_empty() {
            let (plan, sources) = (Arc::clone(plan), NodeSources::new(cx));
            let adding = move || {
                let added = batching.add(&plan, &sources, &mut items);
                sources.hold(0).map(|()| (added, batching, items))
            };
            let added;
            (added, batching, items) = cx.compute(adding).await??;
            if let Err(fault) = added {
                return Ok(Err(fault.into_failure("")));
            }
            if batching.bytes >= ITEMS_PAGE_BYTES && !batching.store(cx, name).await? {
                return Ok(Ok(None));
            }
        }
    }
    batching
        .batches
        .extend(batching.batcher.as_mut().and_then(Batcher::flush));
    let is_stored = batching.batches.is_empty() || batching.store(cx, name).await?;
    Ok(Ok(is_stored.then_some(batching.count)))
}

/// One job's work on a Map Run.
struct Driver<'a> {
    cx: &'a Context,
    arn: &'a str,
    plan: Arc<Plan>,
    /// The page of items that was read last, and the index of its first child.
    page: (u32, Vec<Batch>),
    /// The memory of the inputs and results of the current round's children.
    memory: Reservation,
}

/// Makes a Map Run progress. Returns whether it has more to do at once.
pub(crate) async fn run(cx: &Context, arn: &str) -> Result<bool, Error> {
    let Some(_turn) = cx.part::<Turns>().take(arn.to_owned()).await else {
        return Ok(false);
    };
    let mut driver = None;
    for _ in 0..ROUNDS {
        let found = cx.get::<MapRun>(names::id_of(arn)).await?;
        let Some(run) =
            found.filter(|run| run.value.parent_token.is_some() && !run.value.is_reading())
        else {
            return Ok(false);
        };
        let driver = match &mut driver {
            Some(driver) => driver,
            None => driver.insert(Driver {
                cx,
                arn,
                plan: Plan::load(cx, &run).await?,
                page: (0, Vec::new()),
                memory: cx.reservation(),
            }),
        };
        if !Box::pin(driver.round(run)).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

impl Driver<'_> {
    fn child_key(&self, index: u32) -> String {
        let label = names::id_of(self.arn).split(':').next().unwrap_or_default();
        format!("{label}:{}", task_request_id(self.arn, index))
    }

    /// Reserves the memory to store a payload in this round.
    fn reserve(&mut self, payload: &Payload) -> Result<(), Error> {
        let bytes = self.memory.bytes() + STORED_COPIES * payload.bytes();
        memory::grow_to(&mut self.memory, bytes)
    }

    async fn batch(&mut self, index: u32) -> Result<Batch, Error> {
        let at = |(first, batches): &(u32, Vec<Batch>)| {
            batches.get(index.checked_sub(*first)? as usize).cloned()
        };
        if at(&self.page).is_none()
            && let Some(page) =
                journal::page_after::<Batch>(self.cx, names::id_of(self.arn), index).await?
        {
            let batches = page.entries.load(self.cx).await?;
            self.page = (
                page.number - batches.iter().map(|_| 1).sum::<u32>(),
                batches,
            );
        }
        at(&self.page).ok_or_else(|| Error::internal_failure("The items of a Map Run are missing."))
    }

    /// Does the next part of the work, and commits it. Returns `false` if there was nothing to do.
    async fn round(&mut self, mut run: StoredDocument<MapRun>) -> Result<bool, Error> {
        let (cx, mut plan) = (self.cx, self.cx.plan());
        if let Some(result) = run.value.progress.result.take() {
            drive::resolve(
                cx,
                &run.value.parent_token.take().unwrap_or_default(),
                result.load(cx).await?,
            )
            .await?;
            journal::delete::<ResultEntry>(cx, &run.name).await?;
            plan.replace(&run)?;
            return cx.commit(plan).await.map(|is_committed| !is_committed);
        }
        self.memory.set(0);
        let mut is_changed = self.start_children(&mut run.value).await?;
        let (results, _) = cx
            .scan::<ChildResult>(&format!("{}:", run.name), None, ROUND_CHILDREN)
            .await?;
        for result in results {
            plan.remove::<ChildResult>(&result.name);
            count(cx, &mut run.value, result.value).await?;
            run.value
                .progress
                .tail
                .last()
                .map_or(Ok(()), |last| self.reserve(&last.value))?;
            is_changed = true;
        }
        let (progress, total) = (&mut run.value.progress, run.value.total.unwrap_or_default());
        let concurrency = Some(run.value.limits.0 as usize)
            .filter(|limit| *limit > 0)
            .map_or(CONCURRENCY_MAX, |limit| limit.min(CONCURRENCY_MAX));
        let room = concurrency
            .saturating_sub(progress.running.len())
            .min(ROUND_CHILDREN);
        for index in
            (progress.next..total.executions).take(if progress.stop.is_some() { 0 } else { room })
        {
            progress
                .running
                .insert(index, self.batch(index).await?.items);
            (progress.next, is_changed) = (index + 1, true);
        }
        if progress.stop.is_some() && !std::mem::replace(&mut progress.has_stopped_children, true) {
            let (keys, failure): (Vec<_>, _) = (
                progress
                    .running
                    .keys()
                    .map(|index| self.child_key(*index))
                    .collect(),
                &Failure::default(),
            );
            let stopping = stream::iter(keys)
                .map(|key| async move { executions::abort(cx, &key, failure).await.map(drop) });
            stopping
                .buffer_unordered(CONCURRENT_STARTS)
                .try_collect::<()>()
                .await?;
            is_changed = true;
        }
        if 2 * entries_bytes(&progress.tail) > RESULTS_PAGE_BYTES {
            progress.pages += 1;
            let entries = Content::store(cx, std::mem::take(&mut progress.tail), 0).await?;
            Page {
                number: progress.pages,
                entries,
            }
            .append_to(&run.name, &mut plan)?;
        }
        if !is_changed && progress.running.is_empty() {
            let (status, result) = self.finish(&mut run).await?;
            (run.value.end, run.value.progress.tail) =
                (Some((status, cx.platform.unix_ms())), Vec::new());
            run.value.progress.result = Some(Content::store(cx, result, RESULTS_PAGE_BYTES).await?);
        } else if !is_changed {
            return Ok(false);
        }
        plan.replace(&run)?;
        cx.commit(plan).await.map(|_| true)
    }

    /// Starts the children that an earlier round has committed to. Returns whether there were any.
    async fn start_children(&mut self, run: &mut MapRun) -> Result<bool, Error> {
        let indexes =
            std::mem::replace(&mut run.progress.confirmed, run.progress.next)..run.progress.next;
        if indexes.is_empty() {
            return Ok(false);
        }
        if indexes.start / ARCHIVE_EVERY != indexes.end / ARCHIVE_EVERY {
            archive::catch_up(self.cx, &self.plan.workflow.name, ARCHIVE_SEGMENTS).await?;
        }
        let machine = Machine::find_active(self.cx, &self.plan.workflow.name).await?;
        let mut starts = Vec::new();
        for index in indexes.filter(|index| run.progress.running.contains_key(index)) {
            let batch = self.batch(index).await?;
            self.reserve(&batch.input)?;
            let (_, _, settings) = self.plan.state();
            let slot = ChildSlot {
                map_run_arn: self.arn.to_owned(),
                index,
                attempt: run.progress.attempt,
                items: batch.items,
                is_express: settings.is_express,
                is_described: settings
                    .writer
                    .as_ref()
                    .is_some_and(|writer| writer.transformation == Transformation::None),
            };
            let request = StartRequest {
                key: self.child_key(index),
                selection: Selection {
                    revision: run.revision.clone(),
                    ..Selection::default()
                },
                trace_header: run.trace_header.clone(),
                parent: None,
                child: Some((slot, self.plan.request.visit.state.clone())),
            };
            starts.push(PreparedStart {
                machine: machine.clone(),
                workflow: Arc::clone(&self.plan.workflow),
                request,
                input: batch.input,
                is_named: true,
            });
        }
        let starting = stream::iter(starts).map(|start| Box::pin(start_child(self.cx, start)));
        starting
            .buffer_unordered(CONCURRENT_STARTS)
            .try_collect::<()>()
            .await?;
        Ok(true)
    }

    /// Returns the status and the result of a run whose children have ended.
    async fn finish(
        &self,
        run: &mut StoredDocument<MapRun>,
    ) -> Result<(Status, TaskResult), Error> {
        let (state, _, settings) = self.plan.state();
        let mut pages =
            journal::pages::<ResultEntry>(self.cx, &run.name, run.value.progress.pages).await?;
        pages.push(Page {
            number: 0,
            entries: Content::Inline(run.value.progress.tail.clone()),
        });
        let stop = run.value.progress.stop.clone();
        let result = match (&self.plan.request.writer_arguments, &settings.writer) {
            (Some(arguments), Some(writer)) if run.value.total.is_some() => {
                let written = self.export(arguments, writer, pages).await?;
                run.value.progress.has_written_results = written.is_ok();
                written
                    .map_err(|failure| Failure::new("States.ResultWriterFailed", failure.message))
            }
            _ if stop.is_some() || state.discards_result() => Ok(Payload::array([])),
            (_, writer) => self.join(writer.as_ref(), pages).await?,
        };
        Ok(match (stop, result) {
            (Some((status, failure)), _) => (status, Err(failure)),
            (None, Ok(output)) => (Status::Succeeded, Ok(output)),
            (None, Err(failure)) => (Status::Failed, Err(failure)),
        })
    }

    /// Returns the results in the order of the items.
    async fn join(
        &self,
        writer: Option<&ResultWriter>,
        pages: Vec<Page<ResultEntry>>,
    ) -> Result<TaskResult, Error> {
        let (mut all, mut bytes, mut reservation) = (Vec::new(), 0, self.cx.reservation());
        for page in pages {
            let entries = page.entries.load(self.cx).await?;
            bytes += entries
                .iter()
                .map(|entry| entry.value.len() + 1)
                .sum::<usize>();
            if bytes > RESULTS_MAX_BYTES {
                return Ok(Err(Failure::data_limit(&self.plan.request.visit.state)));
            }
            let more = STORED_COPIES * entries_bytes(&entries);
            let reserved = reservation.bytes() + more;
            memory::grow_to(&mut reservation, reserved)?;
            all.extend(entries);
        }
        all.sort_by_key(|entry| entry.index);
        let text = format_results(writer, all);
        Ok(Ok(match Payload::from_text(&text) {
            Some(array) if writer.is_none_or(|writer| !writer.is_json_lines) => array,
            _ => Payload::from(&Value::from(text)),
        }))
    }

    /// Writes the results and their manifest to S3, and returns where they are.
    async fn export(
        &self,
        arguments: &Payload,
        writer: &ResultWriter,
        pages: Vec<Page<ResultEntry>>,
    ) -> Result<Result<Payload, CallError>, Error> {
        // Harmless: S3 rejects the request of a writer without a bucket.
        let arguments = arguments.parse().unwrap_or(Value::Null);
        let (bucket, prefix) = (
            &arguments["Bucket"],
            arguments["Prefix"]
                .as_str()
                .unwrap_or_default()
                .trim_end_matches('/'),
        );
        let folder = format!(
            "{prefix}{}{}",
            if prefix.is_empty() { "" } else { "/" },
            self.arn.rsplit(':').next().unwrap_or_default()
        );
        let arguments = &arguments;
        let put = |key: String, body: String| async move {
            let mut input = s3::object_input(arguments, &key);
            input["Body"] = body.into();
            s3::call(&self.plan.role(self.cx)?, "putObject", &input).await
        };
        let mut files = [
            ("FAILED", Vec::new(), Vec::new()),
            ("SUCCEEDED", Vec::new(), Vec::new()),
        ];
        let (mut pages, mut reservation) = (pages.into_iter().peekable(), self.cx.reservation());
        while let Some(page) = pages.next() {
            for entry in page.entries.load(self.cx).await? {
                files[usize::from(entry.is_success)].1.push(entry);
            }
            for (status, entries, written) in &mut files {
                let bytes = entries_bytes(entries);
                // Both files may be as large.
                memory::grow_to(&mut reservation, (STORED_COPIES + 1) * bytes)?;
                if bytes >= FILE_BYTES || (bytes > 0 && pages.peek().is_none()) {
                    entries.sort_by_key(|entry| entry.index);
                    let key = format!(
                        "{folder}/{status}_{}.{}",
                        written.len(),
                        if writer.is_json_lines {
                            "jsonl"
                        } else {
                            "json"
                        }
                    );
                    let body = format_results(Some(writer), std::mem::take(entries));
                    written.push(json!({"Key": key, "Size": body.len()}));
                    if let Err(failure) = put(key, body).await {
                        return Ok(Err(failure));
                    }
                }
            }
        }
        let result_files = json!({"FAILED": files[0].2, "PENDING": [], "SUCCEEDED": files[1].2});
        let (key, manifest) = (
            format!("{folder}/manifest.json"),
            json!({"DestinationBucket": bucket, "MapRunArn": self.arn, "ResultFiles": result_files}),
        );
        let details =
            json!({"MapRunArn": self.arn, "ResultWriterDetails": {"Bucket": bucket, "Key": key}});
        Ok(put(key, manifest.to_string())
            .await
            .map(|_| Payload::from(&details)))
    }
}

/// Counts the result of a child, unless an earlier round has.
async fn count(cx: &Context, run: &mut MapRun, result: ChildResult) -> Result<(), Error> {
    let (
        progress,
        ChildResult {
            index,
            attempt,
            status,
            value,
        },
    ) = (&mut run.progress, result);
    let Some(items) = (attempt == progress.attempt)
        .then(|| progress.running.remove(&index))
        .flatten()
    else {
        return Ok(());
    };
    let count = progress.ended.entry(status).or_default();
    (count.executions, count.items) = (count.executions + 1, count.items + items);
    progress.tail.push(ResultEntry {
        index,
        is_success: status == Status::Succeeded,
        value: value.load(cx).await?,
    });
    let failed = progress
        .ended
        .iter()
        .filter(|(status, _)| **status != Status::Succeeded)
        .map(|(_, count)| u64::from(count.items));
    if run.limits.1.is_exceeded(
        failed.sum(),
        run.total.map_or(0, |total| total.items.into()),
    ) {
        progress
            .stop
            .get_or_insert_with(|| (Status::Failed, Tolerance::failure()));
    }
    Ok(())
}

/// Creates a child. One from an earlier attempt is redriven, or reports its result again.
async fn start_child(cx: &Context, start: PreparedStart) -> Result<(), Error> {
    let (mut child, _) = executions::create(cx, &start).await?;
    let slot = start.request.slot();
    if child.record.summary.slot != slot {
        match Box::pin(executions::resume(
            cx,
            &child.identity.execution_arn,
            None,
            Some(&start),
        ))
        .await
        {
            Err(error) if error.code() == codes::EXECUTION_NOT_REDRIVABLE => {
                let mut plan = cx.plan();
                child.record.summary.slot = slot;
                ChildResult::save(cx, &child, &mut plan).await?;
                return cx.commit(plan).await.map(drop);
            }
            resumed => return resumed.map(drop),
        }
    }
    if child.snapshot.run.outcome.is_none() {
        jobs::wake(cx, &child.key).await
    } else {
        Ok(())
    }
}

fn entries_bytes(entries: &[ResultEntry]) -> usize {
    entries.iter().map(|entry| entry.value.bytes()).sum()
}

/// Returns results as a JSON array, or as JSON Lines.
fn format_results(writer: Option<&ResultWriter>, entries: Vec<ResultEntry>) -> String {
    let is_flattened =
        writer.is_some_and(|writer| writer.transformation == Transformation::Flatten);
    let is_json_lines = writer.is_some_and(|writer| writer.is_json_lines);
    let mut all = String::new();
    for entry in entries {
        let text = hearth_core::json::compact(entry.value.as_str());
        let steps: &[&str] = if is_flattened && text.starts_with('[') {
            &["*"]
        } else {
            &[]
        };
        for range in hearth_core::json::select(&text, steps) {
            all.push_str(&text[range]);
            all.push(if is_json_lines { '\n' } else { ',' });
        }
    }
    all.pop();
    if is_json_lines {
        all
    } else {
        format!("[{all}]")
    }
}
