//! Group commit for calls to a controller: requests that arrive during one call share the next one
//! (ADR 82). A request that finds no call in flight is sent at once.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::JoinSet;
use tonic::Status;

/// The size at which a batch is sent without waiting for the previous one. So a small request never
/// waits for the upload of much more than this.
const BATCH_BYTES: usize = 256 * 1024;
/// The same limit as a number of requests.
const BATCH_REQUESTS: usize = hearth_core::limits::BATCH_REQUESTS_MAX;
/// The longest wait for the previous batch, which may be slow for a reason of its own.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// A function that sends requests in one call, within a deadline. It returns a response for each
/// request, in their order.
type SendBatchFn<Q, R> =
    Box<dyn Fn(Vec<Q>) -> BoxFuture<'static, Result<Vec<R>, Status>> + Send + Sync>;

/// A request, and the channel to its caller.
type QueuedRequest<Q, R> = (Q, oneshot::Sender<Result<R, Status>>);

/// Background tasks with deadlines of their own. Those that still run are cancelled on drop.
#[derive(Debug, Default)]
pub(crate) struct TaskSet(Mutex<JoinSet<()>>);

impl TaskSet {
    pub(crate) fn spawn(&self, task: BoxFuture<'static, ()>) {
        // A value that is dropped after the runtime has nothing left to clean up.
        if tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let mut tasks = self.0.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
    }
}

/// Combines requests of type `Q` into calls, and gives each caller its response of type `R`.
#[derive(derive_more::Debug)]
#[debug("Batcher {{ .. }}")]
pub(crate) struct Batcher<Q, R> {
    sender: Arc<BatchSender<Q, R>>,
    /// The newest batch. It accepts requests until it is sent.
    newest: Mutex<Option<Arc<Batch<Q, R>>>>,
    tasks: TaskSet,
}

struct BatchSender<Q, R> {
    send: SendBatchFn<Q, R>,
    /// Held by the call in flight.
    turn: Semaphore,
}

struct Batch<Q, R> {
    /// `None` once the requests are sent.
    content: Mutex<Option<BatchContent<Q, R>>>,
    full: Notify,
}

/// The requests of a batch, and their total size.
type BatchContent<Q, R> = (Vec<QueuedRequest<Q, R>>, usize);

impl<Q, R> Batch<Q, R> {
    /// Adds a request, or returns it if the batch is sent or has no room for it.
    fn add(&self, request: QueuedRequest<Q, R>, bytes: usize) -> Option<QueuedRequest<Q, R>> {
        let mut content = self.content.lock();
        let Some((requests, total)) = &mut *content else {
            return Some(request);
        };
        if requests.len() >= BATCH_REQUESTS || *total + bytes > BATCH_BYTES {
            self.full.notify_one();
            return Some(request);
        }
        requests.push(request);
        *total += bytes;
        None
    }
}

impl<Q: Send + 'static, R: Send + 'static> Batcher<Q, R> {
    pub(crate) fn new(send: SendBatchFn<Q, R>) -> Self {
        let turn = Semaphore::new(1);
        Self {
            sender: Arc::new(BatchSender { send, turn }),
            newest: Mutex::default(),
            tasks: TaskSet::default(),
        }
    }

    /// Queues a request of `bytes` bytes, and returns the future of its response. The request is not
    /// sent if that future is dropped early enough. Requests in different batches may pass each other.
    pub(crate) fn submit(
        &self,
        request: Q,
        bytes: usize,
    ) -> impl Future<Output = Result<R, Status>> + Send + use<Q, R> {
        let (caller, response) = oneshot::channel();
        self.enqueue((request, caller), bytes);
        async {
            // Harmless: the closed channel becomes an error.
            let missing = |_| Status::unavailable("the batch has no response for the request");
            response.await.map_err(missing)?
        }
    }

    fn enqueue(&self, request: QueuedRequest<Q, R>, bytes: usize) {
        let is_large = bytes > BATCH_BYTES;
        let mut newest = self.newest.lock();
        let left_over = match &*newest {
            Some(batch) if !is_large => batch.add(request, bytes),
            _ => Some(request),
        };
        let Some(request) = left_over else { return };

        let batch = Arc::new(Batch {
            content: Mutex::new(Some((vec![request], bytes))),
            full: Notify::new(),
        });
        if !is_large {
            *newest = Some(Arc::clone(&batch));
        }
        drop(newest);
        let sending = Arc::clone(&self.sender).send_in_turn(batch, is_large);
        self.tasks.spawn(Box::pin(sending));
    }
}

impl<Q, R> BatchSender<Q, R> {
    /// Sends a batch when the previous one is complete. A request that `is_large` neither waits for
    /// others nor makes them wait.
    async fn send_in_turn(self: Arc<Self>, batch: Arc<Batch<Q, R>>, is_large: bool) {
        let _turn = tokio::select! {
            biased;
            () = std::future::ready(()), if is_large => None,
            turn = self.turn.acquire() => Some(turn),
            () = batch.full.notified() => None,
            () = tokio::time::sleep(WAIT_MAX) => None,
        };

        let content = batch.content.lock().take();
        let queued = content.into_iter().flat_map(|(requests, _)| requests);
        let wanted = queued.filter(|(_, caller)| !caller.is_closed());
        let (requests, callers): (Vec<_>, Vec<_>) = wanted.unzip();
        if requests.is_empty() {
            return;
        }
        // Harmless: a caller that has given up needs no response.
        match (self.send)(requests).await {
            Ok(responses) => {
                for (caller, response) in callers.into_iter().zip(responses) {
                    drop(caller.send(Ok(response)));
                }
            }
            Err(status) => {
                for caller in callers {
                    drop(caller.send(Err(status.clone())));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::join_all;
    use tokio::sync::mpsc;

    use super::*;

    /// A call that the test completes.
    type Call = (Vec<usize>, oneshot::Sender<Result<Vec<usize>, Status>>);

    fn batcher() -> (Batcher<usize, usize>, mpsc::Receiver<Call>) {
        let (calls, received) = mpsc::channel(16);
        let send = move |requests| {
            let (complete, response) = oneshot::channel();
            calls.try_send((requests, complete)).unwrap();
            response.map(Result::unwrap).boxed()
        };
        (Batcher::new(Box::new(send)), received)
    }

    /// Returns the call that starts before any timer of the batcher expires.
    async fn next_call(calls: &mut mpsc::Receiver<Call>) -> Option<Call> {
        let call = tokio::time::timeout(Duration::from_millis(1), calls.recv());
        call.await.ok().flatten()
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_arrive_during_a_call_share_the_next_one() {
        let (batcher, mut calls) = batcher();
        let first = batcher.submit(1, 0);
        let (requests, complete) = next_call(&mut calls).await.expect("nothing delays it");
        assert_eq!(requests, [1]);

        let [second, cancelled, third] = [2, 3, 4].map(|n| batcher.submit(n, 0));
        drop(cancelled);
        assert!(next_call(&mut calls).await.is_none());
        complete.send(Ok(vec![10])).unwrap();
        assert_eq!(first.await.unwrap(), 10);

        let (requests, complete) = next_call(&mut calls).await.unwrap();
        assert_eq!(requests, [2, 4]);
        complete.send(Ok(vec![20, 40])).unwrap();
        assert_eq!((second.await.unwrap(), third.await.unwrap()), (20, 40));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_call_delays_no_full_batch_and_others_only_briefly() {
        let (batcher, mut calls) = batcher();
        let _slow = batcher.submit(0, 0);
        let _in_flight = next_call(&mut calls).await.unwrap();

        let _large = batcher.submit(1, BATCH_BYTES + 1);
        let _halves = [2, 3, 4].map(|n| batcher.submit(n, BATCH_BYTES / 2));
        let at_once = [next_call(&mut calls).await, next_call(&mut calls).await];
        let mut sent = at_once.each_ref().map(|call| &call.as_ref().unwrap().0[..]);
        sent.sort_unstable();
        assert_eq!(sent, [&[1][..], &[2, 3]]);
        assert!(next_call(&mut calls).await.is_none());

        tokio::time::sleep(WAIT_MAX).await;
        assert_eq!(next_call(&mut calls).await.unwrap().0, [4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_has_a_limited_number_of_requests_which_all_get_its_error() {
        let (batcher, mut calls) = batcher();
        let all = Vec::from_iter((0..=BATCH_REQUESTS).map(|n| batcher.submit(n, 0)));
        for count in [BATCH_REQUESTS, 1] {
            let (requests, complete) = next_call(&mut calls).await.unwrap();
            assert_eq!(requests.len(), count);
            complete.send(Err(Status::aborted(""))).unwrap();
        }
        for response in join_all(all).await {
            assert_eq!(response.unwrap_err().code(), tonic::Code::Aborted);
        }
    }
}
