//! A stream whose messages are sent in batches when the node is busy.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use futures::{Stream, StreamExt as _};

/// A stream adapter that batches messages when the node is busy. After the stream was empty, it
/// holds back the first new message until all other ready tasks have run, so that their messages
/// are sent in the same write. No timer is used, so an idle node sends at once. `make bench
/// NAME=peers CASE=compare` measures the gain.
#[derive(Debug)]
pub struct BatchingStream<S: Stream> {
    inner: S,
    held: Option<S::Item>,
    was_empty: bool,
}

impl<S: Stream> BatchingStream<S> {
    /// Wraps a stream of outgoing messages.
    pub fn new(inner: S) -> Self {
        Self {
            inner,
            held: None,
            was_empty: false,
        }
    }
}

impl<S: Stream<Item: Unpin> + Unpin> Stream for BatchingStream<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        if let Some(held) = self.held.take() {
            return Poll::Ready(Some(held));
        }
        let next = self.inner.poll_next_unpin(cx);
        let was_empty = std::mem::replace(&mut self.was_empty, next.is_pending());
        match next {
            Poll::Ready(Some(first)) if was_empty => {
                self.held = Some(first);
                // This poll asks tokio to wake the task after all other ready tasks.
                // Harmless: the result is `Pending`, not an error.
                let _ = pin!(tokio::task::yield_now()).poll(cx);
                Poll::Pending
            }
            next => next,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::SinkExt as _;

    use super::*;

    #[tokio::test]
    async fn messages_of_ready_tasks_leave_together_and_in_order() {
        let (sender, messages) = futures::channel::mpsc::channel(8);
        let batches = tokio::spawn(
            BatchingStream::new(messages)
                .ready_chunks(8)
                .collect::<Vec<_>>(),
        );
        tokio::task::yield_now().await;
        tokio::spawn(async move {
            let (mut first, mut second) = (sender.clone(), sender);
            first.send(1).await.unwrap();
            // The second sender is scheduled after the reader, which the first message has already
            // woken.
            tokio::spawn(async move { second.send(2).await.unwrap() });
        });
        assert_eq!(batches.await.unwrap(), [[1, 2]]);
    }
}
