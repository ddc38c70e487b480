//! The order of accounts' writes to the controllers. Writes of a flooding account wait here, so that
//! other accounts' writes pass them. The rule is in `crate::rules::write_window`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hearth_core::ids::AccountId;
use hearth_node::clock::SharedClock;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::rules::write_window::{WAIT_MAX_US, WriteWindow};

/// The waiting writes of one account. Only the first one checks the window.
#[derive(Debug)]
struct WriteQueue {
    first: Semaphore,
    completed: Notify,
}

#[derive(Debug, Default)]
struct State {
    window: WriteWindow,
    queues: BTreeMap<AccountId, Weak<WriteQueue>>,
}

impl State {
    fn queue(&self, account: &AccountId) -> Option<Arc<WriteQueue>> {
        self.queues.get(account)?.upgrade()
    }

    /// Adds a write. Returns its account's queue if it must wait.
    fn arrive(&mut self, account: &AccountId, bytes: u64, now: u64) -> Option<Arc<WriteQueue>> {
        self.window.arrive(account, bytes, now);
        if let Some(queue) = self.queue(account) {
            return Some(queue);
        }
        self.window.delay(account, bytes, now)?;
        let queue = Arc::new(WriteQueue {
            first: Semaphore::new(1),
            completed: Notify::new(),
        });
        self.queues.retain(|_, queue| queue.strong_count() > 0);
        self.queues.insert(account.clone(), Arc::downgrade(&queue));
        Some(queue)
    }
}

/// The scheduler of a gateway's writes to the metadata store and of its appends to the message log.
#[derive(Debug)]
pub(crate) struct WriteScheduler {
    clock: SharedClock,
    state: Mutex<State>,
}

impl WriteScheduler {
    pub(crate) fn new(clock: SharedClock) -> Self {
        Self {
            clock,
            state: Mutex::default(),
        }
    }

    /// Waits until a write may be sent.
    pub(crate) async fn admit(&self, account: &AccountId, bytes: usize) -> WritePermit<'_> {
        let (bytes, now) = (bytes as u64, self.clock.monotonic_us());
        let queue = self.state.lock().arrive(account, bytes, now);
        // The permit exists before the wait, so that a cancelled write is removed too.
        let mut permit = WritePermit {
            scheduler: self,
            account: account.clone(),
            bytes,
            started: None,
        };
        if let Some(queue) = queue {
            let waiting = Box::pin(self.wait_for_room(&queue, account, bytes));
            // Harmless: A write that has waited for the longest time is sent anyway.
            let _ = tokio::time::timeout(Duration::from_micros(WAIT_MAX_US), waiting).await;
        }
        self.state.lock().window.start(account, bytes);
        permit.started = Some(self.clock.monotonic_us());
        permit
    }

    async fn wait_for_room(&self, queue: &WriteQueue, account: &AccountId, bytes: u64) {
        let _first = queue.first.acquire().await;
        loop {
            let now = self.clock.monotonic_us();
            let delay = self.state.lock().window.delay(account, bytes, now);
            let Some(delay) = delay.map(Duration::from_micros) else {
                return;
            };
            // No wake-up is lost, because `completed` remembers one that came after the check.
            let _ = tokio::time::timeout(delay, queue.completed.notified()).await;
        }
    }
}

/// A write that counts for its account until drop.
#[derive(Debug)]
pub(crate) struct WritePermit<'a> {
    scheduler: &'a WriteScheduler,
    account: AccountId,
    bytes: u64,
    started: Option<u64>,
}

impl WritePermit<'_> {
    /// Records the duration of a successful write. That of a failure says nothing about the load.
    pub(crate) fn succeed(self) {
        let now = self.scheduler.clock.monotonic_us();
        let took = now.saturating_sub(self.started.unwrap_or(now));
        let mut state = self.scheduler.state.lock();
        state.window.observe(&self.account, self.bytes, took, now);
    }
}

impl Drop for WritePermit<'_> {
    fn drop(&mut self) {
        let mut state = self.scheduler.state.lock();
        if self.started.is_some() {
            state.window.stop(&self.account, self.bytes);
        }
        state.window.leave(&self.account);
        if let Some(queue) = state.queue(&self.account) {
            queue.completed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::clock::ManualClock;

    use super::*;

    #[tokio::test]
    async fn a_light_account_passes_the_waiting_writes_of_a_flood() {
        let scheduler = WriteScheduler::new(Arc::new(ManualClock::new(0)));
        let red: AccountId = "111111111111".parse().unwrap();
        let blue: AccountId = "222222222222".parse().unwrap();
        let mut running = Vec::new();
        for _ in 0..4 {
            running.push(scheduler.admit(&red, 1 << 20).await);
        }
        scheduler.admit(&blue, 0).await.succeed();
        let mut cancelled = Box::pin(scheduler.admit(&red, 0));
        let mut waiting = Box::pin(scheduler.admit(&red, 0));
        assert!(futures::poll!(&mut cancelled).is_pending());
        assert!(futures::poll!(&mut waiting).is_pending());
        assert!(futures::poll!(Box::pin(scheduler.admit(&blue, 0))).is_ready());
        drop((cancelled, running));
        assert!(futures::poll!(&mut waiting).is_ready());
    }
}
