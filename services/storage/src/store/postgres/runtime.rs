//! Runs database calls for blocking threads, which can outlive the async runtime when a node stops.

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::store::StoreError;

/// A handle of the runtime that notices its shutdown. With a plain [`Handle`], a call that is in
/// progress then panics at its timeout's next poll.
#[derive(Debug)]
pub(super) struct BlockingRuntime {
    handle: Handle,
    stopped: CancellationToken,
    /// Cancels `stopped` when it is dropped. A runtime drops its tasks before it stops its timers.
    _watcher: AbortOnDropHandle<()>,
}

impl BlockingRuntime {
    pub(super) fn current() -> Self {
        let stopped = CancellationToken::new();
        let guard = stopped.clone().drop_guard();
        let watcher = tokio::spawn(async move {
            let _guard = guard;
            std::future::pending().await
        });
        Self {
            handle: Handle::current(),
            stopped,
            _watcher: AbortOnDropHandle::new(watcher),
        }
    }

    /// Blocks until `call` completes. If the runtime stops first, the error is
    /// [`StoreError::UnknownOutcome`] for a call that `commits`, and otherwise [`StoreError::Unavailable`].
    pub(super) fn block_on<T>(
        &self,
        call: impl Future<Output = Result<T, StoreError>>,
        commits: bool,
    ) -> Result<T, StoreError> {
        self.handle.block_on(async {
            tokio::select! {
                biased;
                () = self.stopped.cancelled() => {
                    Err(StoreError::interrupted("this node is stopping".to_owned(), commits))
                }
                result = call => result,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_commit_that_outlives_the_runtime_has_an_unknown_outcome() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let blocking = runtime.block_on(async { BlockingRuntime::current() });
        let (started, has_started) = mpsc::channel();
        let call = async move {
            let timer = tokio::time::sleep(Duration::from_secs(60));
            tokio::join!(timer, async { started.send(()).unwrap() });
            Ok(())
        };
        let thread = std::thread::spawn(move || blocking.block_on(call, true));
        has_started.recv().unwrap();
        drop(runtime);
        let result = thread.join().unwrap();
        assert!(matches!(result, Err(StoreError::UnknownOutcome(_))));
    }
}
