//! Reads of a few rows from SQLite. Waking a thread costs more than such a read, so the lookups that
//! arrive together share one thread. Each has a transaction of its own.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use hearth_node::blocking;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::transaction::Access;
use super::{HOLD_MS, Store, StoreError, Transaction, internal};

/// A lookup that takes longer has probably waited for the disk.
const SLOW_US: u64 = 500;

type Lookup = Box<dyn FnOnce() + Send>;

/// The lookups that have their turn, and no thread yet.
#[derive(Default)]
pub(super) struct LookupQueue(Mutex<Vec<Lookup>>);

impl Store {
    /// Like [`Self::read`], for work that reads only a few rows by their keys.
    pub(crate) async fn look_up<T, E>(
        &self,
        owner: &str,
        work: impl FnMut(&Transaction<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<StoreError> + Send + 'static,
    {
        // PostgreSQL's reads wait for the network, so they must run at the same time.
        if !self.has_one_writer() {
            return Box::pin(self.read(owner, work)).await;
        }
        let turn = self.0.readers.acquire(owner);
        let turn = tokio::time::timeout(Duration::from_millis(HOLD_MS), turn).await;
        let turn = turn.map_err(|_| self.busy())?;

        let ((sender, result), store) = (oneshot::channel(), self.clone());
        self.enqueue(Box::new(move || {
            let (result, _) = store.attempt(Access::Read, work);
            drop(turn);
            // Harmless: the caller is gone.
            let _ = sender.send(result);
        }));
        result.await.map_err(internal)?
    }

    fn enqueue(&self, lookup: Lookup) {
        let mut waiting = self.0.lookups.0.lock();
        waiting.push(lookup);
        if waiting.len() > 1 {
            return;
        }
        drop(waiting);
        let store = self.clone();
        tokio::spawn(async move {
            // The requests that are ready add their lookups first. An idle server does not wait.
            tokio::task::yield_now().await;
            blocking::run(move || store.run_lookups()).await
        });
    }

    /// Executes the waiting lookups. This function blocks.
    fn run_lookups(&self) {
        let clock = &self.0.node_env.clock;
        let mut batch = std::mem::take(&mut *self.0.lookups.0.lock()).into_iter();
        for lookup in batch.by_ref() {
            let start_us = clock.unix_us();
            // Harmless: the caller gets an error, because the sender is dropped.
            let _ = catch_unwind(AssertUnwindSafe(lookup));
            if clock.unix_us().saturating_sub(start_us) > SLOW_US {
                break;
            }
        }
        // A disk serves several reads at a time.
        for lookup in batch {
            tokio::spawn(blocking::run(lookup));
        }
    }
}
