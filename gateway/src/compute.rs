//! The threads for computations that tenants define, such as JSONata expressions.

use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hearth_core::ids::AccountId;
use hearth_kit::KeyedLocks;
use tokio::sync::Semaphore;

/// One thread for each core, of which an account may use half.
#[derive(Debug)]
pub(crate) struct ComputePool {
    threads: Arc<Semaphore>,
    /// A lock for each account and lane. An account runs one computation in each lane.
    lanes: KeyedLocks,
    lanes_per_account: usize,
    next_lane: AtomicUsize,
}

impl Default for ComputePool {
    fn default() -> Self {
        // Harmless: a machine that does not tell its cores gets the smallest pool.
        let cores = std::thread::available_parallelism()
            .map_or(1, NonZero::get)
            .max(2);
        Self {
            threads: Arc::new(Semaphore::new(cores)),
            lanes: KeyedLocks::default(),
            lanes_per_account: cores / 2,
            next_lane: AtomicUsize::new(0),
        }
    }
}

impl ComputePool {
    /// Runs a computation. It keeps its place until it ends, even if this future is dropped.
    pub(crate) async fn run(&self, account: &AccountId, work: Box<dyn FnOnce() + Send>) {
        let lane = self.next_lane.fetch_add(1, Ordering::Relaxed) % self.lanes_per_account;
        let lane = self.lanes.lock(format!("{account}/{lane}")).await;
        let thread = Arc::clone(&self.threads).acquire_owned().await;
        let running = tokio::task::spawn_blocking(move || {
            work();
            drop((lane, thread));
        });
        if let Err(error) = running.await {
            tracing::warn!(%account, %error, "a computation did not complete");
        }
    }
}
