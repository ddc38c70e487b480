//! Parts that a separate thread creates in advance, so that a cold start finds them ready.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Mutex, mpsc};

/// A bounded store of ready parts. The thread that fills the store exits when the store is dropped.
#[derive(derive_more::Debug)]
#[debug("PrebuiltPool {{ .. }}")]
pub(crate) struct PrebuiltPool<T> {
    /// The queue of created parts and failures, each with the sequence number of its attempt.
    ready: Mutex<mpsc::Receiver<(u64, io::Result<T>)>>,
    /// The number of attempts started.
    attempts: Arc<AtomicU64>,
}

impl<T: Send + 'static> PrebuiltPool<T> {
    /// Starts a thread that keeps `size` parts ready, plus one more that waits for room in the
    /// queue. A failure is queued like a part. This limits retries: once the queue is full, the
    /// next attempt is made only when a caller takes an entry.
    pub(crate) fn start(
        name: &str,
        size: usize,
        mut make: impl FnMut() -> io::Result<T> + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, ready) = mpsc::channel(size);
        let attempts = Arc::new(AtomicU64::new(0));
        let started = Arc::clone(&attempts);
        let mut next = move || (started.fetch_add(1, Ordering::SeqCst) + 1, make());
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || while sender.blocking_send(next()).is_ok() {})?;
        Ok(Self {
            ready: Mutex::new(ready),
            attempts,
        })
    }

    /// Returns a ready part, or the next one created. Failures of attempts that started before this
    /// call are skipped, because they say nothing about the current state.
    pub(crate) async fn take(&self) -> io::Result<T> {
        let before = self.attempts.load(Ordering::SeqCst);
        let mut ready = self.ready.lock().await;
        loop {
            match ready.recv().await {
                Some((attempt, Err(_))) if attempt <= before => {}
                Some((_, created)) => return created,
                None => {
                    return Err(io::Error::other(
                        "the thread that prepares sandbox resources has exited",
                    ));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    #[tokio::test]
    async fn failures_end_with_their_cause() {
        const SIZE: usize = 2;
        let has_capacity = Arc::new(AtomicBool::new(false));
        let capacity = Arc::clone(&has_capacity);
        let make = move || {
            if capacity.load(Ordering::SeqCst) {
                Ok("a part")
            } else {
                Err(io::ErrorKind::StorageFull.into())
            }
        };
        let parts = PrebuiltPool::start("parts", SIZE, make).unwrap();
        // Wait until the pool's queue is full of failures, and one more waits for room.
        while parts.attempts.load(Ordering::SeqCst) <= SIZE as u64 {
            tokio::task::yield_now().await;
        }
        let error = parts.take().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "it still is");
        has_capacity.store(true, Ordering::SeqCst);
        assert_eq!(parts.take().await.unwrap(), "a part");
    }
}
