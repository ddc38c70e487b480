//! Storage of durable executions, in the kit's engine. Each execution has one document and a
//! journal. The journal of a completed execution moves to the blob store.

use std::future::ready;

use async_trait::async_trait;
use hearth_aws_protocol::ApiError;
use hearth_kit::durable::journal::{self, Page};
use hearth_kit::durable::{self, ChangeError, EncryptedBlob, Execution, ExecutionStore};
use hearth_kit::{Context, NewDocument, Service, StoredDocument, TransactionBuilder};

use super::execution::{ExecutionDraft, ExecutionRecord};
use super::state::{Entry, State};
use crate::codes;
use crate::errors::from_kit_error;

/// The maximum size of a cached execution, in bytes.
const CACHED_MAX_BYTES: usize = 1 << 20;

impl journal::Entry for Entry {
    const KIND: &'static str = "lambda/durable-journal";
}

/// An execution that is being changed.
#[derive(Clone, Debug)]
struct OpenExecution {
    /// The document as it is stored.
    stored: Option<ExecutionRecord>,
    draft: ExecutionDraft,
}

#[async_trait]
impl Execution for OpenExecution {
    type Record = ExecutionRecord;

    async fn load(cx: &Context, _: &str, head: ExecutionRecord) -> Result<Self, ApiError> {
        let state = replay(&head, entries(cx, &head).await?);
        Ok(Self {
            stored: Some(head.clone()),
            draft: ExecutionDraft {
                head,
                state,
                new: Vec::new(),
            },
        })
    }

    async fn save(
        &mut self,
        cx: &Context,
        key: &str,
        plan: &mut TransactionBuilder,
    ) -> Result<bool, ApiError> {
        let draft = &mut self.draft;
        if draft.new.is_empty() && self.stored.as_ref() == Some(&draft.head) {
            return Ok(false);
        }
        if !draft.new.is_empty() {
            let page = Page::new(cx, draft.head.pages, draft.new.clone()).await?;
            page.append_to(&draft.head.info.id, plan)?;
            draft.head.pages += 1;
        }
        draft.head.times.due = draft.due(cx.platform.unix_ms());
        draft.head.times.has_open_chain = draft.state.has_open_chain();
        plan.write(NewDocument::new(key, &draft.head))?;
        self.stored = Some(draft.head.clone());
        Ok(true)
    }

    fn cache_bytes(&self) -> Option<usize> {
        let bytes = self.draft.state.bytes;
        (bytes <= CACHED_MAX_BYTES && self.draft.head.ended.is_none()).then_some(bytes)
    }
}

/// Adds the node component that changes of executions need.
pub(super) fn with_store(service: Service) -> Service {
    service.with_component::<ExecutionStore<OpenExecution>>()
}

/// Returns the name of an execution's document.
pub(super) fn key(function: &str, name: &str) -> String {
    format!("{function}/{name}")
}

/// Reads an execution without its operations.
pub(super) async fn head(
    cx: &Context,
    key: &str,
) -> Result<Option<StoredDocument<ExecutionRecord>>, ApiError> {
    cx.get(key).await.map_err(from_kit_error)
}

async fn entries(cx: &Context, head: &ExecutionRecord) -> Result<Vec<Entry>, ApiError> {
    let mut entries = match &head.archive {
        Some(archive) => archive.load(cx).await?,
        None => Vec::new(),
    };
    entries.extend(journal::entries::<Entry>(cx, &head.info.id, head.pages).await?);
    Ok(entries)
}

fn replay(head: &ExecutionRecord, entries: Vec<Entry>) -> State {
    let mut state = State::default();
    for entry in entries {
        state.apply(entry);
    }
    for (position, at) in &head.times.heartbeats {
        state.record_heartbeat(*position, *at);
    }
    state
}

/// Reads the whole journal of an execution.
pub(super) async fn journal(cx: &Context, head: &ExecutionRecord) -> Result<Vec<Entry>, ApiError> {
    entries(cx, head).await.map_err(from_kit_error)
}

/// Reads the operations of an execution.
pub(super) async fn state(cx: &Context, head: &ExecutionRecord) -> Result<State, ApiError> {
    Ok(replay(head, journal(cx, head).await?))
}

pub(super) fn not_found() -> ApiError {
    ApiError::new(
        codes::RESOURCE_NOT_FOUND,
        "The durable execution does not exist.",
    )
}

/// Changes an execution by applying `decide` to it, which may run several times. Returns the
/// changed execution and the result of `decide`.
pub(super) async fn change<T: Send + 'static>(
    cx: &Context,
    key: &str,
    mut decide: impl FnMut(&mut ExecutionDraft, u64) -> Result<T, ApiError> + Send,
) -> Result<(ExecutionDraft, T), ApiError> {
    let changed = durable::change(cx, key, |mut open: OpenExecution, now| {
        open.draft.new.clear();
        open.draft.advance_to(now);
        let decided = decide(&mut open.draft, now);
        Box::pin(ready(decided.map(|decided| (open, decided))))
    });
    match changed.await {
        Ok((open, decided)) => Ok((open.draft, decided)),
        Err(ChangeError::NotFound) => Err(not_found()),
        Err(ChangeError::Rejection(error)) => Err(error),
        Err(ChangeError::Store(error)) => Err(from_kit_error(error)),
    }
}

/// Stores a new execution. Returns `false` if there is one with its name.
pub(super) async fn create(cx: &Context, draft: &mut ExecutionDraft) -> Result<bool, ApiError> {
    let key = key(&draft.head.info.function, &draft.head.info.name);
    let mut open = OpenExecution {
        stored: None,
        draft: draft.clone(),
    };
    let is_created = durable::create(cx, &key, &mut open, cx.plan()).await;
    *draft = open.draft;
    is_created.map_err(from_kit_error)
}

/// Records that the result of a completed execution has been delivered to its receiver.
pub(super) async fn mark_result_delivered(
    cx: &Context,
    key: &str,
    id: &str,
) -> Result<(), ApiError> {
    let note = |head: &mut StoredDocument<ExecutionRecord>| {
        if head.value.info.id == id {
            head.value.job.clear();
            Ok(())
        } else {
            Err(not_found())
        }
    };
    cx.update(key, note).await.map(drop).map_err(from_kit_error)
}

/// Moves the journal of a completed execution from the controllers' memory to the blob store.
pub(super) async fn archive(
    cx: &Context,
    mut head: StoredDocument<ExecutionRecord>,
) -> Result<(), ApiError> {
    let entries = entries(cx, &head.value).await?;
    head.value.archive = Some(EncryptedBlob::store(cx, &entries).await?);
    head.value.pages = 0;
    let mut plan = cx.plan();
    plan.replace(&head)?;
    if cx.commit(plan).await? {
        // Pages that a failure leaves behind are deleted with the execution.
        journal::delete::<Entry>(cx, &head.value.info.id).await?;
    }
    Ok(())
}

/// Deletes an execution with its journal.
pub(super) async fn delete(
    cx: &Context,
    head: &StoredDocument<ExecutionRecord>,
) -> Result<(), ApiError> {
    let deleted = journal::delete::<Entry>(cx, &head.value.info.id).await;
    deleted.map_err(from_kit_error)?;
    let mut plan = cx.plan();
    plan.remove::<ExecutionRecord>(&head.name);
    cx.commit(plan).await.map(drop).map_err(from_kit_error)
}
