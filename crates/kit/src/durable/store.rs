//! Changes of executions. Each is one transaction, which is repeated after a write conflict.

use async_trait::async_trait;
use futures::future::BoxFuture;
use hearth_core::bounded::cache::{Cache, Weighter};

use crate::{
    Context, DocumentType, Error, KeyedLocks, TransactionBuilder, too_many_writers, unavailable,
};

/// The size of the executions of one kind that a gateway caches, in bytes.
const CACHE_BYTES: usize = 32 << 20;

/// An execution in memory, with the changes that are not stored yet.
#[async_trait]
pub trait Execution: Clone + Send + Sync + 'static {
    /// The execution's document. Its revision guards all other documents of the execution.
    type Record: DocumentType;

    /// Reads the parts of the execution that its document, with the name `key`, refers to.
    async fn load(cx: &Context, key: &str, record: Self::Record) -> Result<Self, Error>;

    /// Adds the writes of the changes, including the document with the name `key`. Returns `false`
    /// if nothing has changed.
    async fn save(
        &mut self,
        cx: &Context,
        key: &str,
        plan: &mut TransactionBuilder,
    ) -> Result<bool, Error>;

    /// Returns the approximate size in memory, or `None` if no further change is expected soon.
    fn cache_bytes(&self) -> Option<usize>;
}

/// The node component for one kind of execution.
#[derive(derive_more::Debug)]
#[debug("ExecutionStore {{ .. }}")]
pub struct ExecutionStore<E> {
    /// The executions that this gateway changed recently, which saves a read for each change. A
    /// stale entry is detected by its revision.
    cache: Cache<String, CachedExecution<E>, CACHE_BYTES, BytesWeighter>,
    /// The changes of an execution at one gateway take turns, so that only gateways conflict.
    turns: KeyedLocks,
}

impl<E: Clone> Default for ExecutionStore<E> {
    fn default() -> Self {
        Self {
            cache: Cache::default(),
            turns: KeyedLocks::default(),
        }
    }
}

#[derive(Clone)]
struct CachedExecution<E> {
    revision: u64,
    bytes: usize,
    execution: E,
}

#[derive(Clone, Default)]
struct BytesWeighter;

impl<E> Weighter<String, CachedExecution<E>> for BytesWeighter {
    fn weight(&self, key: &String, cached: &CachedExecution<E>) -> u64 {
        (key.len() + size_of::<CachedExecution<E>>() + cached.bytes) as u64
    }
}

/// The reason why an execution was not changed.
#[derive(Debug)]
pub enum ChangeError {
    /// There is no such execution.
    NotFound,
    /// The decision failed for the execution's current state.
    Rejection(Error),
    /// The store failed. The change may have been committed.
    Store(Error),
}

fn cache_key(cx: &Context, key: &str) -> String {
    format!("{}/{key}", cx.account())
}

/// Stores a new execution, together with the checks and writes of `plan`. Returns `false` if its
/// name is in use or a check fails.
///
/// # Errors
/// The store fails.
pub async fn create<E: Execution>(
    cx: &Context,
    key: &str,
    execution: &mut E,
    mut plan: TransactionBuilder,
) -> Result<bool, Error> {
    plan.require_revision::<E::Record>(key, None);
    execution.save(cx, key, &mut plan).await?;
    commit(cx, key, execution, plan).await
}

/// Changes an execution by applying `decide` to it and to the current time. `decide` runs again
/// after a write conflict, and if it has seen a stale state. Returns the changed execution and the
/// result of `decide`.
///
/// # Errors
/// See [`ChangeError`].
pub async fn change<'a, E: Execution, T>(
    cx: &Context,
    key: &str,
    mut decide: impl FnMut(E, u64) -> BoxFuture<'a, Result<(E, T), Error>> + Send,
) -> Result<(E, T), ChangeError> {
    let (store, cache_key) = (cx.part::<ExecutionStore<E>>(), cache_key(cx, key));
    let _turn = store.turns.lock(cache_key.clone()).await;
    for mut plan in cx.attempts() {
        let cached = store.cache.remove(&cache_key);
        let is_cached = cached.is_some();
        let (revision, execution) = match cached {
            Some((_, cached)) => (cached.revision, cached.execution),
            None => {
                let found = cx.get::<E::Record>(key).await.map_err(ChangeError::Store)?;
                let found = found.ok_or(ChangeError::NotFound)?;
                let loaded = E::load(cx, key, found.value).await;
                (found.revision, loaded.map_err(ChangeError::Store)?)
            }
        };
        let (mut execution, decided) = match decide(execution, cx.platform.unix_ms()).await {
            Ok(decided) => decided,
            // Harmless: the cached execution may be stale, so a fresh read decides.
            Err(_) if is_cached => continue,
            Err(error) => return Err(ChangeError::Rejection(error)),
        };
        plan.require_revision::<E::Record>(key, Some(revision));
        let is_changed = execution.save(cx, key, &mut plan).await;
        let is_done = if is_changed.map_err(ChangeError::Store)? {
            commit(cx, key, &execution, plan)
                .await
                .map_err(ChangeError::Store)?
        } else {
            // No transaction reveals whether a cached execution was stale, so it is read again.
            if !is_cached {
                remember(cx, key, &execution, revision);
            }
            !is_cached
        };
        if is_done {
            return Ok((execution, decided));
        }
    }
    Err(ChangeError::Store(too_many_writers()))
}

async fn commit<E: Execution>(
    cx: &Context,
    key: &str,
    execution: &E,
    plan: TransactionBuilder,
) -> Result<bool, Error> {
    let transacted = cx.platform.transact(plan.into_transaction()).await;
    // Harmless: the inner error is a write conflict, after which the caller retries.
    let Ok(revision) = transacted.map_err(unavailable)? else {
        return Ok(false);
    };
    remember(cx, key, execution, revision);
    Ok(true)
}

fn remember<E: Execution>(cx: &Context, key: &str, execution: &E, revision: u64) {
    if let Some(bytes) = execution.cache_bytes() {
        let cached = CachedExecution {
            revision,
            bytes,
            execution: execution.clone(),
        };
        cx.part::<ExecutionStore<E>>()
            .cache
            .insert(cache_key(cx, key), cached);
    }
}
