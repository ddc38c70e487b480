//! The list of a worker's idle sandboxes that are to be frozen soon. One timer serves the whole
//! list.
//!
//! Each sandbox is frozen a fixed delay after it became idle, so the list is always sorted by time.
//! A sandbox that serves invocation after invocation stays on the list, and costs nothing between
//! two checks. The freeze itself is in [`super::sandbox`].

use std::collections::VecDeque;
use std::time::Duration;

use hearth_node::clock::SharedClock;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::sandbox::WeakSandbox;

/// Due sandboxes are frozen together, within this fraction of the time until a freeze.
const TOGETHER_DIVISOR: u64 = 5;
/// The bounds of that window, in microseconds.
const TOGETHER_MIN_US: u64 = 1_000;
const TOGETHER_MAX_US: u64 = 10_000;

/// The number of freezes before yielding to other tasks. Each freeze is a write to the kernel.
const AT_A_TIME: usize = 16;

/// The list of sandboxes to freeze. A sandbox is on the list once at most, so the number of
/// sandboxes bounds the list.
#[derive(Debug, Default)]
pub(crate) struct Freezer {
    list: Mutex<VecDeque<(u64, WeakSandbox)>>,
    first: Notify,
}

impl Freezer {
    /// Schedules a check at `at_us` of whether the sandbox is still idle and must be frozen.
    pub(super) fn push(&self, at_us: u64, sandbox: WeakSandbox) {
        let mut list = self.list.lock();
        list.push_back((at_us, sandbox));
        let is_first = list.len() == 1;
        drop(list);
        if is_first {
            self.first.notify_one();
        }
    }

    /// Freezes the sandboxes that are due. Never returns.
    pub(crate) async fn run(&self, clock: &SharedClock, after_us: u64) {
        let together_us = (after_us / TOGETHER_DIVISOR).clamp(TOGETHER_MIN_US, TOGETHER_MAX_US);
        loop {
            let Some(at_us) = self.list.lock().front().map(|(at_us, _)| *at_us) else {
                self.first.notified().await;
                continue;
            };
            let wait = at_us.saturating_sub(clock.monotonic_us());
            tokio::time::sleep(Duration::from_micros(wait.saturating_add(together_us))).await;
            self.freeze_due(clock).await;
        }
    }

    async fn freeze_due(&self, clock: &SharedClock) {
        for turn in 1_usize.. {
            let Some(sandbox) = self.pop_due(clock.monotonic_us()) else {
                return;
            };
            let again = sandbox
                .upgrade()
                .and_then(|sandbox| sandbox.freeze_or_wait());
            if let Some(at_us) = again {
                self.push(at_us, sandbox);
            }
            if turn.is_multiple_of(AT_A_TIME) {
                tokio::task::yield_now().await;
            }
        }
    }

    fn pop_due(&self, now_us: u64) -> Option<WeakSandbox> {
        let first = self.list.lock().pop_front_if(|(at_us, _)| *at_us <= now_us);
        first.map(|(_, sandbox)| sandbox)
    }
}
