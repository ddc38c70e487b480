//! The slots of relayed connections. The rules are in [`crate::rules::connections`].

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use hearth_core::ids::AccountId;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::rules::connections::{ConnectionId, ConnectionTable};

/// The interval at which a sandbox at its share checks for a slot.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The slots of a worker. The lock is taken when a connection opens, closes, or starts or stops
/// being idle, and not for each request.
#[derive(Clone, Debug)]
pub(super) struct Slots(Arc<Mutex<ConnectionTable<DropGuard>>>);

impl Slots {
    pub(super) fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(ConnectionTable::new(capacity))))
    }

    /// Waits until a sandbox may have one more connection.
    pub(super) async fn acquire(&self, account: &AccountId, sandbox: u64) -> Slot {
        loop {
            let reclaimed = CancellationToken::new();
            let guard = reclaimed.clone().drop_guard();
            if let Some(id) = self.lock().open(account, sandbox, guard) {
                return Slot {
                    slots: self.clone(),
                    id,
                    reclaimed,
                };
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, ConnectionTable<DropGuard>> {
        self.0.lock()
    }
}

/// The slot of one connection, which is freed on drop.
#[derive(Debug)]
pub(super) struct Slot {
    slots: Slots,
    id: ConnectionId,
    reclaimed: CancellationToken,
}

impl Slot {
    /// Runs `work`, or returns `None` if the slot is reclaimed. That can happen only while `work` is
    /// suspended and `is_idle` holds, so a reclaimed connection has forwarded no new request.
    pub(super) async fn run<T>(
        &self,
        work: impl Future<Output = T>,
        is_idle: impl Fn() -> bool,
    ) -> Option<T> {
        let (mut work, mut was_idle) = (pin!(work), false);
        let tracked = poll_fn(|cx| {
            if was_idle && self.slots.lock().set_idle(self.id, false).is_none() {
                return Poll::Ready(None);
            }
            let polled = work.as_mut().poll(cx);
            was_idle = polled.is_pending() && is_idle();
            if was_idle {
                self.slots.lock().set_idle(self.id, true);
            }
            polled.map(Some)
        });
        self.reclaimed.run_until_cancelled(tracked).await?
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.lock().close(self.id);
    }
}
