//! Runs blocking work, such as file IO and hashing, on separate threads, so that it does not stall
//! async tasks.
//!
//! The simulation must be single-threaded, because a seed cannot reproduce the order in which
//! threads finish. It therefore calls [`run_inline`], which applies to its whole process.

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;

static INLINE: AtomicBool = AtomicBool::new(false);

/// Makes [`run`] do its work on the calling thread, in this whole process from now on. This is for
/// the simulation, never for a node.
pub fn run_inline() {
    INLINE.store(true, Ordering::Relaxed);
}

/// Does the work on a blocking thread. Work that has started continues even if the future is
/// dropped.
///
/// # Errors
/// The work panicked, or the runtime is shutting down.
pub async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if INLINE.load(Ordering::Relaxed) {
        return Ok(work());
    }
    let task = spawn(Box::new(move || -> AnyOutput { Box::new(work()) }));
    let output = task.await?.downcast::<T>();
    Ok(*output.expect("the output is that of the work"))
}

/// This is not generic, because tokio's task code is compiled again for each type of work.
fn spawn(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_is_done_on_another_thread() {
        let here = std::thread::current().id();
        let there = run(|| std::thread::current().id()).await.unwrap();
        assert_ne!(here, there);
    }

    #[tokio::test]
    async fn a_panic_of_the_work_is_an_error() {
        let ended = run(|| panic!("on purpose")).await;
        assert!(ended.is_err_and(|error| error.is_panic()));
    }
}
