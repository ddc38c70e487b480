//! A running invocation with a response that can be read while the function writes it.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use hearth_aws_protocol::ApiError;
use hearth_routing::parts::{self, PartReceiver};
use hearth_routing::{BudgetShare, InvokeCall, InvokeOutcome};

use crate::invoke::run;
use crate::part::LambdaComponents;

/// The result of a completed invocation.
pub type InvocationResult = Result<InvokeOutcome, ApiError>;

/// A running invocation. Dropping it cancels the invocation.
#[derive(derive_more::Debug)]
#[debug("RunningInvocation {{ .. }}")]
pub struct RunningInvocation {
    /// The invocation's future, until it has completed.
    run: Option<BoxFuture<'static, InvocationResult>>,
    parts: PartReceiver,
    /// The first chunk of the response, if it has been read from `parts` but not yet returned.
    first: Option<Bytes>,
    /// The result of the invocation, until it is taken.
    end: Option<InvocationResult>,
    /// The invocation's slot among the requests in flight.
    _share: BudgetShare,
}

impl RunningInvocation {
    pub fn begin(lambda: Arc<LambdaComponents>, mut call: InvokeCall, share: BudgetShare) -> Self {
        let (sink, source) = parts::channel();
        call.parts = Some(sink);
        Self {
            run: Some(Box::pin(async move { run(&lambda, call).await })),
            parts: source,
            first: None,
            end: None,
            _share: share,
        }
    }

    /// Waits for the first chunk of the response or the end of the invocation. If the invocation
    /// fails before its first chunk, that failure is returned as an error.
    pub fn poll_started(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ApiError>> {
        self.first = ready!(self.poll_part(cx));
        match self.end.take() {
            Some(Err(error)) if self.first.is_none() => Poll::Ready(Err(error)),
            end => {
                self.end = end;
                Poll::Ready(Ok(()))
            }
        }
    }

    /// Whether the chunk that [`Self::poll_started`] waits for has arrived.
    pub fn has_part(&self) -> bool {
        self.first.is_some()
    }

    /// Returns the content type that the function gives its response. It is known with the first
    /// chunk.
    pub fn content_type(&self) -> String {
        self.parts.content_type()
    }

    /// Returns the next chunk. `None` means that no more chunks follow and the result is known.
    pub fn poll_part(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(first));
        }
        if let Poll::Ready(part) = self.parts.poll_next(cx) {
            return Poll::Ready(Some(part));
        }
        if let Some(run) = &mut self.run {
            self.end = Some(ready!(run.as_mut().poll(cx)));
            self.run = None;
            // Poll for chunks once more, because the last ones may have arrived between the
            // previous poll and the end of the invocation.
            if let Poll::Ready(part) = self.parts.poll_next(cx) {
                return Poll::Ready(Some(part));
            }
        }
        Poll::Ready(None)
    }

    /// Takes the result of the invocation. It can be taken once.
    pub fn take_result(&mut self) -> Option<InvocationResult> {
        self.end.take()
    }
}
