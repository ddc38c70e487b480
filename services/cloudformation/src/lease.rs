//! A gateway's lease on a stack operation (ADR 34). It expires before another gateway may take the
//! operation over, so a gateway that was paused does not continue with outdated steps.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use futures::lock::{Mutex, MutexGuard};
use hearth_kit::{Context, Error, transact};

use crate::documents::{Operation, Stack};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The time without a heartbeat after which another gateway takes an operation over.
pub(crate) const TAKEOVER_MS: u64 = 10_000;
/// The length of a lease from the sending of a heartbeat. The margin is for calls in flight.
const LEASE_MS: u64 = TAKEOVER_MS - 2_000;

/// The last heartbeat of an operation, as another gateway sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    operation_id: String,
    owner: String,
    count: u64,
}

impl From<&Operation> for Heartbeat {
    fn from(operation: &Operation) -> Self {
        Self {
            operation_id: operation.id.clone(),
            owner: operation.owner.clone(),
            count: operation.heartbeat,
        }
    }
}

/// The right of the gateway `owner` to run the operation of a stack.
pub(crate) struct OperationLease<'a> {
    cx: &'a Context,
    pub(crate) stack: &'a str,
    pub(crate) owner: &'a str,
    /// The time at which the last stored heartbeat was sent.
    renewed_ms: AtomicU64,
    completion: Mutex<()>,
}

impl<'a> OperationLease<'a> {
    /// Claims the operation. Returns `None` if it has had a heartbeat since `seen`.
    pub(crate) async fn acquire(
        cx: &'a Context,
        stack: &'a str,
        owner: &'a str,
        seen: &Heartbeat,
    ) -> Result<Option<Self>, Error> {
        let lease = Self {
            cx,
            stack,
            owner,
            renewed_ms: AtomicU64::new(0),
            completion: Mutex::new(()),
        };
        let is_acquired = lease.renew_if(|one| Heartbeat::from(one) == *seen).await?;
        Ok(is_acquired.then_some(lease))
    }

    /// Sends heartbeats. Returns when the operation has ended or has another owner.
    pub(crate) async fn keep_alive(&self) {
        loop {
            self.cx.platform.wait(HEARTBEAT_INTERVAL).await;
            match self.renew_if(|one| one.owner == self.owner).await {
                Ok(true) => {}
                Ok(false) => return drop(self.completion.lock().await),
                Err(error) => {
                    tracing::info!(stack = self.stack, %error, "a heartbeat was not stored");
                }
            }
        }
    }

    /// Keeps [`Self::keep_alive`] from returning until the guard is dropped, so that the owner can
    /// still publish the final status after it has ended the operation.
    pub(crate) async fn begin_completion(&self) -> MutexGuard<'_, ()> {
        self.completion.lock().await
    }

    /// Runs `work`, but cancels it with an error instead of continuing it without a lease.
    pub(crate) async fn guard(
        &self,
        work: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        let mut work = pin!(work);
        poll_fn(|task| {
            // A clock that is set far back ends the lease too. The next heartbeat renews it.
            let now_ms = self.cx.platform.unix_ms();
            if now_ms.abs_diff(self.renewed_ms.load(Relaxed)) >= LEASE_MS {
                let cause = std::io::Error::other("its lease has expired");
                let error = Error::internal_failure("The operation was interrupted.");
                return Poll::Ready(Err(error.with_source(cause)));
            }
            work.as_mut().poll(task)
        })
        .await
    }

    /// Stores a heartbeat if `condition` holds. Otherwise it writes nothing, because that would
    /// conflict with the owner's writes.
    async fn renew_if(&self, condition: impl Fn(&Operation) -> bool) -> Result<bool, Error> {
        let sent_ms = transact!(self.cx, |plan| {
            let Some(mut found) = self.cx.get::<Stack>(self.stack).await? else {
                return Ok(false);
            };
            let operation = found.value.operation.as_mut();
            let Some(operation) = operation.filter(|one| condition(one)) else {
                return Ok(false);
            };
            self.owner.clone_into(&mut operation.owner);
            operation.heartbeat += 1;
            plan.replace(&found)?;
            self.cx.platform.unix_ms()
        })?;
        self.renewed_ms.store(sent_ms, Relaxed);
        Ok(true)
    }
}
