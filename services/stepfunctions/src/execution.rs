//! A Standard execution in the kit's durable engine.
//!
//! Its document holds the interpreter's state and the last events. Earlier events are in pages of
//! the journal. Two small documents are written in the same transactions: an entry in the list of
//! open or of closed executions, and a [`Wakeup`] with the time of its next step.

use std::future::ready;
use std::sync::Arc;

use async_trait::async_trait;
use hearth_core::store::Blob;
use hearth_kit::durable::journal::{self, Page};
use hearth_kit::durable::{self, ChangeError, Content, INLINE_MAX_BYTES};
use hearth_kit::{Context, DocumentType, Error, NewDocument, Reservation, TransactionBuilder};
use serde::{Deserialize, Serialize};

use crate::documents::Workflow;
use crate::jobs::Wakeup;
use crate::language::data::{Payload, Sources};
use crate::language::expression::Identity;
use crate::language::history::Event;
use crate::language::run::{Run, Status};
use crate::language::step::{Interpreter, StepOutput};
use crate::map_run::{ChildResult, ChildSlot};
use crate::memory::{self, Loads, NodeSources, STORED_COPIES};
use crate::names::{self, TaskToken};
use crate::versions::Selection;

/// The size from which an input is stored once, as a blob, instead of with each step.
const INPUT_INLINE_BYTES: usize = 16 << 10;
/// The size from which the last events move to a page.
const TAIL_BYTES: usize = 4 << 10;
/// The size from which a history's further pages are large enough to be blobs.
const HISTORY_IN_MEMORY_BYTES: usize = 1 << 20;
/// A time after all starts. Lists are in the order of the time until then, so the newest is first.
const LAST_MS: u64 = 9_999_999_999_999;

impl journal::Entry for Event {
    const KIND: &'static str = "states/history";
}

/// The facts about an execution that lists show.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) status: Status,
    pub(crate) start_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stop_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) alias: Option<String>,
    /// The place of a child execution in its Map Run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) slot: Option<ChildSlot>,
    /// The number of redrives, and the time of the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) redrive: Option<(u32, u64)>,
}

impl Summary {
    /// Returns the start of the names of a list's entries: that of a state machine, or of a Map Run.
    pub(crate) fn list_prefix(machine: &str, map_run_arn: Option<&str>) -> String {
        match map_run_arn {
            Some(arn) => format!("{}:", names::id_of(arn)),
            None => format!("{machine}:"),
        }
    }

    /// Returns the position in a list of an execution that started at this time.
    pub(crate) fn position(start_ms: u64, key: &str) -> String {
        format!("{:013}:{key}", LAST_MS.saturating_sub(start_ms))
    }

    /// Returns the name of the execution's entry in its list.
    pub(crate) fn entry_name(&self, key: &str) -> String {
        let map_run = self.slot.as_ref().map(|slot| slot.map_run_arn.as_str());
        Self::list_prefix(names::machine_of(key), map_run) + &Self::position(self.start_ms, key)
    }

    /// Returns the key of the execution whose entry has this name.
    pub(crate) fn key_in<'a>(&self, entry_name: &'a str) -> &'a str {
        let colons = if self.slot.is_some() { 3 } else { 2 };
        entry_name
            .splitn(colons + 1, ':')
            .last()
            .unwrap_or_default()
    }
}

/// An entry in the list of running executions (`IS_OPEN`), or of those that wait to be archived.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ListEntry<const IS_OPEN: bool>(pub(crate) Summary);

impl<const IS_OPEN: bool> DocumentType for ListEntry<IS_OPEN> {
    const KIND: &'static str = if IS_OPEN {
        "states/open"
    } else {
        "states/closed"
    };
}

/// The task of another execution that waits for this one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Parent {
    pub(crate) token: String,
    /// Whether the task's role may stop this execution. If not, it outlives an aborted task.
    pub(crate) may_stop: bool,
    /// Whether the task wants the input and the output as JSON instead of strings.
    pub(crate) wants_json: bool,
}

/// The document of an execution. Its name is the id in the execution's ARN.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ExecutionRecord {
    /// A random id, which names the journal and the timers.
    pub(crate) id: String,
    pub(crate) revision: String,
    pub(crate) summary: Summary,
    pub(crate) input: Content<Payload>,
    pub(crate) state: Content<Snapshot>,
    /// The number of pages of the journal.
    pub(crate) pages: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) trace_header: Option<String>,
    /// The waiting task, until it has the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<Parent>,
    /// The name of the execution's [`Wakeup`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wakeup: Option<String>,
    /// The `clientToken` of the last redrive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) redrive_token: Option<String>,
}

impl DocumentType for ExecutionRecord {
    const KIND: &'static str = "states/execution";

    fn blobs(&self) -> Vec<Blob> {
        self.input
            .blob()
            .into_iter()
            .chain(self.state.blob())
            .collect()
    }
}

impl ExecutionRecord {
    /// Adds the deletion of this document and its small ones to a transaction.
    pub(crate) fn delete(&self, key: &str, plan: &mut TransactionBuilder) {
        plan.remove::<Self>(key);
        remove_entry(&self.summary, key, plan);
        self.wakeup
            .iter()
            .for_each(|name| plan.remove::<Wakeup>(name));
    }
}

fn remove_entry(summary: &Summary, key: &str, plan: &mut TransactionBuilder) {
    match summary.status {
        Status::Running => plan.remove::<ListEntry<true>>(&summary.entry_name(key)),
        _ => plan.remove::<ListEntry<false>>(&summary.entry_name(key)),
    }
}

/// The part of an execution that each step changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) run: Run,
    /// The events after the last page.
    pub(crate) tail: Vec<Event>,
    /// The ARNs of the execution's Map Runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) map_runs: Vec<String>,
}

/// The settings of a new execution.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StartRequest {
    /// The id in the execution's ARN.
    pub(crate) key: String,
    pub(crate) selection: Selection,
    pub(crate) trace_header: Option<String>,
    pub(crate) parent: Option<Parent>,
    /// For a child of a Map Run: its place, and the name of the `Map` state.
    pub(crate) child: Option<(ChildSlot, String)>,
}

impl StartRequest {
    pub(crate) fn slot(&self) -> Option<ChildSlot> {
        self.child.as_ref().map(|(slot, _)| slot.clone())
    }
}

/// An execution in memory.
#[derive(Clone, Debug)]
pub(crate) struct Execution {
    pub(crate) key: String,
    pub(crate) record: ExecutionRecord,
    pub(crate) snapshot: Snapshot,
    pub(crate) identity: Identity,
    pub(crate) workflow: Arc<Workflow>,
    /// The summary in the stored list entry.
    listed: Option<Summary>,
    /// Whether anything has changed since the execution was read or stored.
    pub(crate) is_changed: bool,
    /// The memory of a large state that was just read. The cache has a limit of its own.
    pub(crate) memory: Option<Arc<Reservation>>,
}

impl Execution {
    /// Assembles an execution from its parts, as one that has no documents.
    pub(crate) fn new(
        cx: &Context,
        key: &str,
        record: ExecutionRecord,
        snapshot: Snapshot,
        input: Payload,
        workflow: Arc<Workflow>,
    ) -> Self {
        let summary = &record.summary;
        let identity = Identity {
            execution_arn: names::execution_arn(cx, key),
            machine_arn: names::machine_arn(cx, key.split(':').next().unwrap_or_default()),
            role_arn: workflow.settings().role_arn.clone(),
            input,
            start_ms: summary.start_ms,
            is_express: summary.slot.as_ref().is_some_and(|slot| slot.is_express),
            token_prefix: TaskToken::prefix(cx.account(), key),
            redrive: summary.redrive,
            context: None,
        };
        Self {
            key: key.to_owned(),
            record,
            snapshot,
            identity,
            workflow,
            listed: None,
            is_changed: false,
            memory: None,
        }
    }

    /// Reads the parts that a document refers to.
    pub(crate) async fn read(
        cx: &Context,
        key: &str,
        mut record: ExecutionRecord,
    ) -> Result<Self, Error> {
        let workflow = Workflow::load(cx, names::machine_of(key), &record.revision).await?;
        let input = record.input.clone().load(cx).await?;
        // The state is in the snapshot until the next change is stored.
        let state = std::mem::replace(&mut record.state, Snapshot::placeholder(&input));
        let turn = match state {
            Content::Blob(_) => Some(Loads::turn(cx).await),
            Content::Inline(_) => None,
        };
        let mut execution = Self::new(cx, key, record, state.load(cx).await?, input, workflow);
        if turn.is_some() {
            let reservation = memory::reserve(cx, STORED_COPIES * execution.bytes())?;
            execution.memory = Some(Arc::new(reservation));
        }
        Ok(execution)
    }

    /// Returns the approximate memory, without the definition.
    pub(crate) fn bytes(&self) -> usize {
        let tail: usize = self.snapshot.tail.iter().map(Event::memory_bytes).sum();
        self.snapshot.run.bytes() + tail + self.identity.input.len()
    }

    /// Applies the interpreter to the run, and adds the new events to the history.
    pub(crate) fn interpret(
        &mut self,
        sources: &dyn Sources,
        job: &str,
        work: impl FnOnce(Interpreter<'_>, &mut Run) -> StepOutput,
    ) -> StepOutput {
        let interpreter = Interpreter {
            definition: &self.workflow.definition,
            identity: &self.identity,
            sources,
            job,
        };
        let output = work(interpreter, &mut self.snapshot.run);
        self.snapshot.tail.extend(output.events.iter().cloned());
        let started = output
            .events
            .iter()
            .filter(|event| event.kind == "MapRunStarted");
        self.snapshot.map_runs.extend(
            started.filter_map(|event| {
                Some(event.details.as_ref()?["mapRunArn"].as_str()?.to_owned())
            }),
        );
        let outcome = self.snapshot.run.outcome.as_ref();
        (self.record.summary.status, self.record.summary.stop_ms) = (
            self.snapshot.run.status(),
            outcome.map(|outcome| outcome.at_ms),
        );
        self.is_changed = true;
        output
    }

    /// Whether a job must stop a child, or tell the parent the result.
    pub(crate) fn has_follow_up(&self) -> bool {
        let run = &self.snapshot.run;
        !run.abandoned.is_empty() || (run.outcome.is_some() && self.record.parent.is_some())
    }

    /// Returns the time at which a job has something to do.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        if self.has_follow_up() {
            Some(0)
        } else {
            self.snapshot.run.due_ms()
        }
    }

    fn save_list_entry(&mut self, plan: &mut TransactionBuilder) -> Result<(), Error> {
        let summary = self.record.summary.clone();
        let before = self.listed.replace(summary.clone());
        before
            .iter()
            .for_each(|before| remove_entry(before, &self.key, plan));
        let name = summary.entry_name(&self.key);
        match summary.status {
            Status::Running => plan.write(NewDocument::new(&name, &ListEntry::<true>(summary))),
            _ => plan.write(NewDocument::new(&name, &ListEntry::<false>(summary))),
        }
    }

    fn save_wakeup(&mut self, plan: &mut TransactionBuilder) -> Result<(), Error> {
        let job = self
            .snapshot
            .run
            .calls()
            .into_iter()
            .next()
            .map(|(_, job)| job);
        let due_ms = if job.is_some() {
            Some(0)
        } else {
            self.due_ms()
        };
        let name = due_ms.map(|due_ms| Wakeup::name(due_ms, &self.record.id, job.as_deref()));
        if name != self.record.wakeup {
            self.record
                .wakeup
                .iter()
                .for_each(|before| plan.remove::<Wakeup>(before));
            if let Some(name) = &name {
                plan.write(NewDocument::new(
                    name,
                    &Wakeup {
                        key: self.key.clone(),
                    },
                ))?;
            }
            self.record.wakeup = name;
        }
        Ok(())
    }
}

impl Snapshot {
    /// Returns the events after the journal as the last page of the history.
    pub(crate) fn tail_page(&self) -> Page<Event> {
        Page {
            number: self.run.events,
            entries: Content::Inline(self.tail.clone()),
        }
    }

    /// Returns a small value for a record in memory, whose state is kept apart.
    pub(crate) fn placeholder(input: &Payload) -> Content<Self> {
        Content::Inline(Self {
            run: Run::new("", input.clone(), 0),
            tail: Vec::new(),
            map_runs: Vec::new(),
        })
    }
}

#[async_trait]
impl durable::Execution for Execution {
    type Record = ExecutionRecord;

    async fn load(cx: &Context, key: &str, record: ExecutionRecord) -> Result<Self, Error> {
        let mut execution = Self::read(cx, key, record).await?;
        execution.listed = Some(execution.record.summary.clone());
        Ok(execution)
    }

    async fn save(
        &mut self,
        cx: &Context,
        key: &str,
        plan: &mut TransactionBuilder,
    ) -> Result<bool, Error> {
        let _memory = self.memory.take();
        if !std::mem::take(&mut self.is_changed) {
            return Ok(false);
        }
        let snapshot = &mut self.snapshot;
        let tail_max = if snapshot.run.history_bytes > HISTORY_IN_MEMORY_BYTES {
            INLINE_MAX_BYTES
        } else {
            TAIL_BYTES
        };
        if snapshot.tail.iter().map(Event::bytes).sum::<usize>() > tail_max {
            let page =
                Page::new(cx, snapshot.run.events, std::mem::take(&mut snapshot.tail)).await?;
            page.append_to(&self.record.id, plan)?;
            self.record.pages += 1;
        }
        if self.listed.as_ref() != Some(&self.record.summary) {
            self.save_list_entry(plan)?;
            ChildResult::save(cx, self, plan).await?;
        }
        self.save_wakeup(plan)?;
        if let Content::Inline(input) = &self.record.input {
            self.record.input = Content::store(cx, input.clone(), INPUT_INLINE_BYTES).await?;
        }
        let state = Content::store(cx, self.snapshot.clone(), INLINE_MAX_BYTES).await?;
        let record = ExecutionRecord {
            state,
            ..self.record.clone()
        };
        plan.write(NewDocument::new(key, &record))?;
        Ok(true)
    }

    fn cache_bytes(&self) -> Option<usize> {
        self.due_ms().map(|_| self.bytes())
    }
}

/// Changes an execution with `decide`, which may run several times. Returns `None` if the execution
/// has no document.
pub(crate) async fn change<T: Send + 'static>(
    cx: &Context,
    key: &str,
    mut decide: impl FnMut(&mut Execution, &NodeSources) -> Result<T, Error> + Send,
) -> Result<Option<(Execution, T)>, Error> {
    let sources = NodeSources::new(cx);
    let changed = durable::change(cx, key, |mut execution: Execution, _| {
        let decided = decide(&mut execution, &sources);
        Box::pin(ready(decided.map(|decided| (execution, decided))))
    });
    match changed.await {
        Ok(changed) => Ok(Some(changed)),
        Err(ChangeError::NotFound) => Ok(None),
        Err(ChangeError::Rejection(error) | ChangeError::Store(error)) => Err(error),
    }
}
