//! Storage of durable executions. Each execution has one document, and a journal that is stored in
//! pages. A large page is stored as an encrypted blob. A checkpoint is written in one transaction,
//! which is rejected on a write conflict.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_core::bounded::cache::Cache;
use hearth_core::ids::Digest;
use hearth_core::store::{Blob, DocumentType};
use hearth_kit::{Context, NewDocument, StoredDocument, TransactionBuilder, too_many_writers};
use hearth_node::config::Secret;
use hearth_node::credentials::Vault;
use hearth_routing::Budget;
use serde::{Deserialize, Serialize};
use sha2::Digest as _;

use super::execution::{ExecutionDraft, ExecutionRecord};
use super::state::{Entry, State};
use crate::codes;
use crate::errors::{api_error, from_kit_error};
use crate::part::lambda;

/// The maximum size of a page that is stored inline in its document, in bytes.
const PAGE_MAX: usize = 48 << 10;
/// The maximum size of the blobs that one request reads, in bytes.
const READ_MAX: usize = 128 << 20;
/// The number of executions that a gateway caches.
const KNOWN_MAX: usize = 64;
/// The maximum size of a cached execution, in bytes.
const KNOWN_BYTES_MAX: usize = 1 << 20;
/// The maximum number of attempts at a transaction that conflicts with other writers.
const ATTEMPTS: usize = 20;
const UNREADABLE: &str = "A page of the execution's journal cannot be read.";
/// The length of the key of an encrypted page, in bytes.
const KEY_BYTES: usize = 32;

/// A page of a journal.
#[derive(Debug, Serialize, Deserialize)]
enum Page {
    Whole(Vec<Entry>),
    /// A page in a blob that is encrypted with its own key. This is needed because documents are
    /// encrypted at rest, but blobs are not.
    Encrypted {
        blob: Blob,
        key: Secret,
    },
}

impl DocumentType for Page {
    const KIND: &'static str = "lambda/durable-journal";

    fn blobs(&self) -> Vec<Blob> {
        match self {
            Self::Whole(_) => Vec::new(),
            Self::Encrypted { blob, .. } => vec![*blob],
        }
    }
}

/// An execution as it was last read or written.
#[derive(Clone, Debug)]
struct CachedExecution {
    account: String,
    head: StoredDocument<ExecutionRecord>,
    state: State,
}

/// A cache of the executions that this gateway changed recently, which saves one read per
/// checkpoint. A stale entry is detected by its document revision.
#[derive(Debug, Default)]
pub(crate) struct ExecutionCache(Cache<(String, String), Arc<CachedExecution>, KNOWN_MAX>);

impl ExecutionCache {
    fn take(&self, account: &str, key: &str) -> Option<Arc<CachedExecution>> {
        Some(self.0.remove(&(account.to_owned(), key.to_owned()))?.1)
    }

    fn put(&self, one: CachedExecution) {
        if one.state.bytes > KNOWN_BYTES_MAX || one.head.value.ended.is_some() {
            return;
        }
        let key = (one.account.clone(), one.head.name.clone());
        self.0.insert(key, Arc::new(one));
    }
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

/// Reads the whole journal of an execution.
pub(super) async fn journal(cx: &Context, head: &ExecutionRecord) -> Result<Vec<Entry>, ApiError> {
    let mut pages = Vec::new();
    let prefix = format!("{}/", head.info.id);
    let visit = |page: StoredDocument<Page>| pages.push(page.value);
    cx.each::<Page>(&prefix, visit)
        .await
        .map_err(from_kit_error)?;
    let memory = Budget::new(READ_MAX);
    let mut entries = Vec::new();
    for page in pages {
        let (blob, key) = match page {
            Page::Whole(own) => {
                entries.extend(own);
                continue;
            }
            Page::Encrypted { blob, key } => (blob, key),
        };
        let blobs = &lambda(cx).code.blobs;
        let (content, _share) = blobs.get(&blob.digest, &memory).await.map_err(api_error)?;
        let vault = Vault::new([&*key.0], "");
        let plain = vault.open(Page::KIND, &String::from_utf8_lossy(&content));
        let plain = plain.ok_or_else(|| ApiError::new(codes::SERVICE, UNREADABLE))?;
        let own: Result<Vec<Entry>, _> = serde_json::from_slice(&plain);
        entries.extend(own.map_err(unreadable)?);
    }
    Ok(entries)
}

fn unreadable(error: serde_json::Error) -> ApiError {
    ApiError::new(codes::SERVICE, UNREADABLE).with_source(error)
}

/// Reads the operations of an execution.
pub(super) async fn state(cx: &Context, head: &ExecutionRecord) -> Result<State, ApiError> {
    let mut state = State::default();
    for entry in journal(cx, head).await? {
        state.apply(entry);
    }
    for (position, at) in &head.times.heartbeats {
        state.record_heartbeat(*position, *at);
    }
    Ok(state)
}

async fn read(cx: &Context, key: &str) -> Result<CachedExecution, ApiError> {
    for _ in 0..ATTEMPTS {
        let head = head(cx, key).await?.ok_or_else(not_found)?;
        let state = state(cx, &head.value).await?;
        // Read the execution's document again. If it changed while the journal was being read, the
        // journal may have pages that the first version does not cover, so retry.
        let again = self::head(cx, key).await?.ok_or_else(not_found)?;
        if again.revision == head.revision {
            let account = cx.account().as_str().to_owned();
            return Ok(CachedExecution {
                account,
                head,
                state,
            });
        }
    }
    Err(from_kit_error(too_many_writers()))
}

pub(super) fn not_found() -> ApiError {
    ApiError::new(
        codes::RESOURCE_NOT_FOUND,
        "The durable execution does not exist.",
    )
}

/// Changes an execution by applying `decide` to it. `decide` runs again after a write conflict, or
/// if it returned an error for a state that was stale. Returns the changed execution and the result
/// of `decide`.
pub(super) async fn change<T>(
    cx: &Context,
    key: &str,
    mut decide: impl FnMut(&mut ExecutionDraft, u64) -> Result<T, ApiError> + Send,
) -> Result<(ExecutionDraft, T), ApiError> {
    let lately: &ExecutionCache = cx.part();
    for _ in 0..ATTEMPTS {
        let remembered = lately.take(cx.account().as_str(), key);
        let is_remembered = remembered.is_some();
        let known = match remembered {
            Some(known) => Arc::unwrap_or_clone(known),
            None => read(cx, key).await?,
        };
        let now = cx.platform.unix_ms();
        let before = known.head;
        let mut draft = ExecutionDraft {
            head: before.value.clone(),
            state: known.state,
            new: Vec::new(),
        };
        draft.advance_to(now);
        let decided = match decide(&mut draft, now) {
            Ok(decided) => decided,
            // Harmless: the cached execution may be stale, so a fresh read decides.
            Err(_) if is_remembered => continue,
            Err(error) => return Err(error),
        };
        let revision = match draft.new.is_empty() && draft.head == before.value {
            // Nothing changed, so no transaction will reveal whether the cached execution was
            // stale. Retry with a fresh read.
            true if is_remembered => continue,
            true => Some(before.revision),
            false => write(cx, Some(&before), &mut draft, key).await?,
        };
        if let Some(revision) = revision {
            lately.put(CachedExecution {
                account: cx.account().as_str().to_owned(),
                head: StoredDocument {
                    revision,
                    value: draft.head.clone(),
                    ..before
                },
                state: draft.state.clone(),
            });
            return Ok((draft, decided));
        }
    }
    Err(from_kit_error(too_many_writers()))
}

/// Stores a new execution. Returns `false` if there is one with its name.
pub(super) async fn create(cx: &Context, draft: &mut ExecutionDraft) -> Result<bool, ApiError> {
    let key = key(&draft.head.info.function, &draft.head.info.name);
    Ok(write(cx, None, draft, &key).await?.is_some())
}

/// Writes a changed execution with its new journal entries. Returns the new revision, or `None` on
/// a write conflict.
async fn write(
    cx: &Context,
    before: Option<&StoredDocument<ExecutionRecord>>,
    draft: &mut ExecutionDraft,
    key: &str,
) -> Result<Option<u64>, ApiError> {
    let mut plan = cx.plan();
    if !draft.new.is_empty() {
        let name = format!("{}/{:08}", draft.head.info.id, draft.head.pages);
        put_page(cx, &mut plan, &name, &draft.new).await?;
        draft.head.pages += 1;
    }
    draft.head.times.due = draft.due(cx.platform.unix_ms());
    draft.head.times.has_open_chain = draft.state.has_open_chain();
    let head = NewDocument::new(key, &draft.head);
    match before {
        Some(before) => {
            plan.unchanged(before);
            plan.write(head).map_err(from_kit_error)?;
        }
        None => plan.create(head).map_err(from_kit_error)?,
    }
    let transacted = cx.platform.transact(plan.into_transaction()).await;
    // Harmless: the inner error is a write conflict, after which the caller retries.
    Ok(transacted.map_err(api_error)?.ok())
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

async fn put_page(
    cx: &Context,
    plan: &mut TransactionBuilder,
    name: &str,
    entries: &[Entry],
) -> Result<(), ApiError> {
    let content = serde_json::to_vec(entries).map_err(unreadable)?;
    let page = if content.len() <= PAGE_MAX {
        Page::Whole(entries.to_vec())
    } else {
        let random = &lambda(cx).node_env.random;
        let key = Secret(hex::encode(random.bytes(KEY_BYTES)));
        let content = Vault::new([&*key.0], "").encrypt(Page::KIND, &content, random);
        let content = content.ok_or_else(|| ApiError::new(codes::SERVICE, UNREADABLE))?;
        let digest = Digest(sha2::Sha256::digest(&content).into());
        let size_bytes = u64::try_from(content.len()).unwrap_or(u64::MAX);
        let stored = lambda(cx)
            .code
            .blobs
            .put(cx.account(), &digest, Bytes::from(content));
        stored.await.map_err(api_error)?;
        let blob = Blob { digest, size_bytes };
        Page::Encrypted { blob, key }
    };
    let new = NewDocument::new(name, &page);
    plan.write(new).map_err(from_kit_error)
}

/// Deletes an execution with its journal.
pub(super) async fn delete(
    cx: &Context,
    head: &StoredDocument<ExecutionRecord>,
) -> Result<(), ApiError> {
    let prefix = format!("{}/", head.value.info.id);
    loop {
        let (pages, more) = cx
            .scan::<Page>(&prefix, None, 50)
            .await
            .map_err(from_kit_error)?;
        let mut plan = cx.plan();
        for page in &pages {
            plan.remove::<Page>(&page.name);
        }
        if !more {
            plan.remove::<ExecutionRecord>(&head.name);
        }
        cx.commit(plan).await.map_err(from_kit_error)?;
        if !more {
            return Ok(());
        }
    }
}
