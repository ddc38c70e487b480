//! The calls that one execution has in progress at this gateway.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _, select};
use hearth_kit::Context;
use parking_lot::Mutex;

use crate::documents::Workflow;
use crate::integrations::{self, http::Exchange};
use crate::language::data::{Failure, TASK_FAILED};
use crate::language::expression::Identity;
use crate::language::run::{Run, TaskResult, result_bytes};
use crate::language::step::Call;

/// The execution for which calls are made.
#[derive(Clone, Debug)]
pub(crate) struct CallScope {
    pub(crate) workflow: Arc<Workflow>,
    pub(crate) identity: Identity,
    pub(crate) trace_header: Option<String>,
    /// For `TestState`, the place for the request and the response of an HTTP task.
    pub(crate) exchange: Option<Arc<Mutex<Exchange>>>,
}

impl CallScope {
    pub(crate) fn new(
        workflow: &Arc<Workflow>,
        identity: &Identity,
        trace_header: Option<&str>,
    ) -> Self {
        Self {
            workflow: Arc::clone(workflow),
            identity: identity.clone(),
            trace_header: trace_header.map(str::to_owned),
            exchange: None,
        }
    }
}

#[derive(Default)]
pub(crate) struct Calls {
    running: FuturesUnordered<Abortable<BoxFuture<'static, (String, TaskResult)>>>,
    /// The running calls by the secrets of their tasks.
    handles: BTreeMap<String, RunningCall>,
    responses: Vec<(String, TaskResult)>,
}

struct RunningCall {
    handle: AbortHandle,
    bytes: usize,
}

/// Returns the memory of the outcomes of some calls.
pub(crate) fn responses_bytes(responses: &[(String, TaskResult)]) -> usize {
    responses
        .iter()
        .map(|(_, result)| result_bytes(result))
        .sum()
}

impl Calls {
    /// Returns the memory of the running calls and of the responses.
    pub(crate) fn bytes(&self) -> usize {
        self.handles.values().map(|call| call.bytes).sum::<usize>()
            + responses_bytes(&self.responses)
    }

    /// Whether no call runs, and no response waits to be taken.
    pub(crate) fn is_empty(&self) -> bool {
        self.handles.is_empty() && self.responses.is_empty()
    }

    pub(crate) fn take_responses(&mut self) -> Vec<(String, TaskResult)> {
        std::mem::take(&mut self.responses)
    }

    /// Starts those of the new calls that a run has, and cancels the calls that it no longer has.
    pub(crate) fn update(&mut self, cx: &Context, scope: &CallScope, run: &Run, new: Vec<Call>) {
        let open: BTreeSet<String> = run.calls().into_iter().map(|(secret, _)| secret).collect();
        self.handles
            .extract_if(.., |secret, _| !open.contains(secret))
            .for_each(|(_, call)| call.handle.abort());
        for call in new.into_iter().filter(|call| open.contains(&call.secret)) {
            let (cx, scope, secret) = (cx.clone(), scope.clone(), call.secret.clone());
            let (owner, name, bytes) = (cx.clone(), secret.clone(), call.bytes);
            let calling = async move {
                // Each call parses and converts its data, and an execution may have thousands.
                let work = Box::pin(async move { integrations::call(&cx, &scope, &call).await });
                let result = owner.run_task(work).await;
                let failed = |error: hearth_kit::Error| Failure::new(TASK_FAILED, error.message());
                (name, result.map_err(failed).flatten())
            };
            // Attempts of a commit can repeat the call of an activity or a Map Run.
            self.handles.entry(secret).or_insert_with(|| {
                let (calling, handle) = abortable(calling.boxed());
                self.running.push(calling);
                RunningCall { handle, bytes }
            });
        }
    }

    /// Runs the calls while `work` runs.
    pub(crate) async fn alongside<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work.fuse());
        loop {
            select! {
                output = work => return output,
                // Harmless: the error only says that the call was cancelled.
                ended = self.running.select_next_some() => self.record(ended.ok()),
            }
        }
    }

    /// Waits until a call has ended, but at most for `delay`. It always lets other tasks run.
    pub(crate) async fn wait(&mut self, cx: &Context, delay: Duration) {
        let mut timeout = pin!(cx.platform.wait(delay).fuse());
        while self.responses.is_empty() {
            futures::select_biased! {
                // Harmless: the error only says that the call was cancelled.
                ended = self.running.select_next_some() => self.record(ended.ok()),
                () = timeout => return,
            }
        }
    }

    fn record(&mut self, ended: Option<(String, TaskResult)>) {
        if let Some((secret, result)) = ended {
            self.handles.remove(&secret);
            self.responses.push((secret, result));
        }
    }
}
