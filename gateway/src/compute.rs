//! The CPU time of work that tenants define: threads for computations such as the steps of
//! workflows, and tasks for background work such as jobs and deliveries.
//!
//! An account has one lane for every two cores, for each kind of work. So it cannot occupy all
//! threads, and however much work it has, only that many pieces compete with other accounts.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use hearth_core::ids::AccountId;
use hearth_routing::WaitTracker;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

#[derive(Debug)]
pub(crate) struct ComputePool {
    /// One permit for each core.
    threads: Arc<Semaphore>,
    computations: Lanes,
    tasks: Lanes,
}

/// The lanes of the accounts that have work. Work gets a lane in the order of its arrival.
#[derive(Debug)]
struct Lanes {
    per_account: usize,
    accounts: Mutex<BTreeMap<AccountId, Weak<Semaphore>>>,
}

impl Default for ComputePool {
    fn default() -> Self {
        Self::new(cores())
    }
}

/// Returns the number of cores, but at least two.
pub(crate) fn cores() -> usize {
    // Harmless: a machine that does not tell its cores gets the smallest pool.
    std::thread::available_parallelism()
        .map_or(1, NonZero::get)
        .max(2)
}

impl ComputePool {
    fn new(cores: usize) -> Self {
        let lanes = || Lanes {
            per_account: cores / 2,
            accounts: Mutex::default(),
        };
        Self {
            threads: Arc::new(Semaphore::new(cores)),
            computations: lanes(),
            tasks: lanes(),
        }
    }

    /// Runs a computation. It keeps its place until it ends, even if this future is dropped.
    pub(crate) async fn run(&self, account: &AccountId, work: Box<dyn FnOnce() + Send>) {
        let lane = self.computations.of(account).acquire_owned().await;
        let thread = Arc::clone(&self.threads).acquire_owned().await;
        let running = tokio::task::spawn_blocking(move || {
            work();
            drop((lane, thread));
        });
        if let Err(error) = running.await {
            tracing::warn!(%account, %error, "a computation did not complete");
        }
    }

    /// Runs a future as a task, which is aborted if this future is dropped. The task holds a lane
    /// only while it is polled, so any number of them can wait for IO.
    pub(crate) async fn run_task(&self, account: &AccountId, mut work: BoxFuture<'static, ()>) {
        // A queue's reader that awaits this task must learn when the task waits for capacity.
        if let Some(tracker) = WaitTracker::current() {
            work = Box::pin(tracker.track(work));
        }

        let lanes = self.tasks.of(account);
        let polling = async move {
            loop {
                let lane = lanes.acquire().await;
                if futures::poll!(&mut work).is_ready() {
                    return;
                }
                drop(lane);
                // `work` has this task's waker.
                futures::pending!();
            }
        };
        let task = AbortOnDropHandle::new(tokio::spawn(polling.in_current_span()));
        if let Err(error) = task.await {
            tracing::warn!(%account, %error, "a task did not complete");
        }
    }
}

impl Lanes {
    fn of(&self, account: &AccountId) -> Arc<Semaphore> {
        let mut accounts = self.accounts.lock();
        if let Some(lanes) = accounts.get(account).and_then(Weak::upgrade) {
            return lanes;
        }
        accounts.retain(|_, lanes| lanes.strong_count() > 0);
        let lanes = Arc::new(Semaphore::new(self.per_account));
        accounts.insert(account.clone(), Arc::downgrade(&lanes));
        lanes
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures::future::join_all;

    use super::*;

    /// Each of red's tasks blocks its thread until blue's task has run.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_tasks_of_one_account_leave_a_thread_to_others() {
        let pool = ComputePool::new(2);
        let [red, blue] = ["111111111111", "222222222222"].map(|id| id.parse().unwrap());
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..4).map(|_| mpsc::channel()).unzip();
        let (report, reports) = mpsc::channel();
        let blocking = receivers.into_iter().map(|receiver| {
            let report = report.clone();
            let wait = move || report.send(receiver.recv_timeout(Duration::from_secs(10)));
            pool.run_task(&red, Box::pin(async move { wait().unwrap() }))
        });
        let releasing = async move { senders.iter().for_each(|one| one.send(()).unwrap()) };
        tokio::join!(
            biased;
            join_all(blocking),
            pool.run_task(&blue, Box::pin(releasing))
        );
        assert_eq!(Vec::from_iter(reports.try_iter()), [Ok(()); 4]);
    }
}
