//! A counter with a limit that is passed in with each increment. The limit is not fixed, because
//! updating a mapping can change it while earlier batches are still running.

use std::sync::Arc;

use tokio::sync::watch;

/// A counter that tasks can wait for.
#[derive(Debug, Default)]
pub(super) struct AsyncCounter(watch::Sender<usize>);

/// Holds one unit of the count until dropped.
#[derive(Debug)]
pub(super) struct CounterGuard(Arc<AsyncCounter>);

impl AsyncCounter {
    /// Returns the current count.
    pub(super) fn current(&self) -> usize {
        *self.0.borrow()
    }

    /// Increments the count without waiting, regardless of any limit.
    pub(super) fn add(self: &Arc<Self>) -> CounterGuard {
        self.0.send_modify(|count| *count += 1);
        CounterGuard(Arc::clone(self))
    }

    /// Adds one, as soon as the count is below `max`.
    pub(super) async fn add_below(self: &Arc<Self>, max: usize) -> CounterGuard {
        loop {
            self.wait_below(max).await;
            // Check the count again while incrementing it, because another waiting task may have
            // taken the free unit first.
            let is_added = self.0.send_if_modified(|count| {
                let has_capacity = *count < max;
                *count += usize::from(has_capacity);
                has_capacity
            });
            if is_added {
                return CounterGuard(Arc::clone(self));
            }
        }
    }

    /// Waits until the count is below `max`.
    pub(super) async fn wait_below(&self, max: usize) {
        let mut counts = self.0.subscribe();
        // Harmless: waiting fails only if the sender is dropped, and `self` owns it.
        let _ = counts.wait_for(|count| *count < max).await;
    }
}

impl Drop for CounterGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_number_that_was_lowered_holds_for_those_that_are_there() {
        let count = Arc::new(AsyncCounter::default());
        let mut held: Vec<CounterGuard> = (0..3)
            .filter_map(|_| count.add_below(3).now_or_never())
            .collect();
        assert_eq!((held.len(), count.current()), (3, 3));
        assert!(count.add_below(3).now_or_never().is_none());
        let mut next = Box::pin(count.add_below(2));
        for _ in 0..2 {
            assert!(next.as_mut().now_or_never().is_none());
            held.pop();
        }
        let next = next.now_or_never();
        assert!(next.is_some());
        assert_eq!(count.current(), 2);
        drop((next, held));
        assert_eq!(count.current(), 0);
    }

    #[test]
    fn a_wait_for_zero_ends_with_the_last_item() {
        let count = Arc::new(AsyncCounter::default());
        let (first, last) = (count.add(), count.add());
        let mut none = Box::pin(count.wait_below(1));
        assert!(none.as_mut().now_or_never().is_none());
        drop(first);
        assert!(none.as_mut().now_or_never().is_none());
        drop(last);
        assert!(none.now_or_never().is_some());
    }
}
