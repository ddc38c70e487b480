//! Durable functions: an execution is a series of invocations of one function. Each resumes where
//! the last one stopped. The function's SDK sends each step here before it continues, and gets all
//! steps again with the next invocation.
//!
//! - `state`, `updates`, `execution`: the rules, without IO: the operations of an execution, what a
//!   checkpoint may change, and when the function is invoked;
//! - `store`: an execution is a document and a journal, and a checkpoint is one transaction;
//! - `jobs`, `drive`, `chained`: log messages wake executions when they are due;
//! - `start`: the entry points, and waiting for a result;
//! - `handlers`, `shown`, `names`: the operations of the API;
//! - `status_events`: events about changes of the status.

mod chained;
mod drive;
mod execution;
pub(crate) mod handlers;
mod jobs;
mod names;
pub(crate) mod pause;
mod shown;
mod start;
mod state;
mod status_events;
mod store;
#[cfg(test)]
mod tests;
mod updates;

use std::sync::Arc;

use hearth_aws_protocol::ApiError;
use hearth_kit::{BackgroundTaskFuture, Context, StoredDocument};
use hearth_routing::Invoker;

use crate::errors::from_kit_error;
use crate::part::lambda;
use execution::ExecutionRecord;
use start::Executions;
pub use start::invoke;
pub(crate) use start::{accept, check_unnamed};
pub(crate) use store::ExecutionCache;

const DAY_MS: u64 = 86_400_000;

/// A guard that removes the service from the invoke path when the gateway shuts down.
struct InvokerRegistration(Arc<Invoker>);

impl Drop for InvokerRegistration {
    fn drop(&mut self) {
        self.0.set_durable(None);
    }
}

/// Runs executions until the gateway exits.
pub(crate) fn work(cx: Context) -> BackgroundTaskFuture {
    Box::pin(async move {
        let invoker = Arc::clone(&lambda(&cx).functions.invoker);
        invoker.set_durable(Some(Arc::new(Executions(cx.clone()))));
        let _served = InvokerRegistration(invoker);
        jobs::work(&cx).await;
    })
}

/// Deletes the executions that are older than their retention period, and wakes those whose
/// gateway was lost before it could do so.
pub(crate) async fn run_maintenance(cx: &Context) -> Result<(), ApiError> {
    let now = cx.platform.unix_ms();
    let mut due = Vec::new();
    let visit = |found: StoredDocument<ExecutionRecord>| {
        let head = &found.value;
        let kept_ms = u64::from(head.facts.retention_days) * DAY_MS;
        let is_old = head
            .ended
            .is_some_and(|at| at.saturating_add(kept_ms) <= now);
        if is_old || head.is_orphaned(now) {
            due.push((found, is_old));
        }
    };
    cx.each::<ExecutionRecord>("", visit)
        .await
        .map_err(from_kit_error)?;
    for (found, is_old) in due {
        let head = &found.value;
        if is_old {
            store::delete(cx, &found).await?;
            continue;
        }
        let id = match head.ended {
            // No other job may deliver the result.
            Some(_) => head.job.clone(),
            None => format!("{}/{}/{}", head.facts.id, head.pages, now / DAY_MS),
        };
        jobs::wake(cx, head, id).await?;
    }
    Ok(())
}
