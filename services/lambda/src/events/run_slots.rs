//! The run slots of leased events. An event of a function that is at its limit waits here until
//! another event completes. The rule is in `crate::events::adaptive_limit`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearth_core::events::FunctionKey;
use hearth_core::ids::MonotonicMs;
use hearth_node::clock::SharedClock;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::events::adaptive_limit::{AdaptiveLimits, FreeCapacity, PROBE_MS};
use crate::events::retry::AttemptOutcome;

/// The interval at which a waiting event checks for its run slot.
const PROBE: Duration = Duration::from_millis(PROBE_MS);
/// The maximum number of saturated functions whose events a lease request asks the log to skip.
const FULL_MAX: usize = 256;

fn now(clock: &SharedClock) -> MonotonicMs {
    MonotonicMs(clock.monotonic_ms())
}

#[derive(Debug, Default)]
struct State {
    limits: AdaptiveLimits,
    /// The waiting events, by function.
    waiting: BTreeMap<FunctionKey, Arc<Notify>>,
}

/// The run slots of all functions.
#[derive(Debug, Default)]
pub(crate) struct RunSlots(Mutex<State>);

/// An event's permission to run under its function's concurrency limit. If it is dropped after the
/// event has started, the event's result is recorded as unknown.
#[derive(Debug)]
pub(crate) struct RunSlot {
    run_slots: Arc<RunSlots>,
    clock: SharedClock,
    function: FunctionKey,
    is_started: bool,
    /// Whether the run slot was released to other events while its own event still holds capacity.
    is_completed: bool,
}

impl RunSlot {
    /// Ends the run slot with this result, or with an unknown result, and releases it to other
    /// events. The event holds its capacity until drop.
    pub(super) fn end(&mut self, end: Option<AttemptOutcome>) {
        if std::mem::take(&mut self.is_started) {
            self.is_completed = true;
            self.run_slots
                .state()
                .limits
                .begin_notifying(&self.function);
            let now = now(&self.clock);
            self.run_slots.end(&self.function, Some((end, now)));
        }
    }

    /// Ends the run slot of an event that needs no completion notification.
    pub(crate) fn finish(mut self, end: AttemptOutcome) {
        self.end(Some(end));
    }

    /// Releases the run slot to other events because the function did not accept this event, which
    /// then waits for a new slot. Does nothing if the slot has not been granted yet.
    pub(crate) fn release_rejected(&mut self, end: AttemptOutcome) {
        if std::mem::take(&mut self.is_started) {
            let now = now(&self.clock);
            self.run_slots.end(&self.function, Some((Some(end), now)));
            self.run_slots.state().limits.arrive(&self.function, now);
        }
    }

    /// Waits until the run slot is granted.
    pub(crate) async fn wait(&mut self) {
        while !self.is_started {
            let notify = {
                let mut state = self.run_slots.state();
                if state.limits.begin(&self.function, now(&self.clock)) {
                    self.is_started = true;
                    return;
                }
                Arc::clone(state.waiting.entry(self.function.clone()).or_default())
            };
            // Harmless: the limit also rises without a notification, so a timeout is normal. No
            // wake-up is lost, because `notify` remembers a slot that became free since the check.
            let _ = tokio::time::timeout(PROBE, notify.notified()).await;
        }
    }
}

impl Drop for RunSlot {
    fn drop(&mut self) {
        if self.is_completed {
            self.run_slots.state().limits.end_notifying(&self.function);
            return;
        }
        let end = self.is_started.then(|| (None, now(&self.clock)));
        self.run_slots.end(&self.function, end);
    }
}

impl RunSlots {
    /// Creates run slots with an initial limit for each function, until it is known how many events
    /// the function accepts.
    pub(crate) fn starting_with(first: u32) -> Self {
        Self(Mutex::new(State {
            limits: AdaptiveLimits::starting_with(first),
            ..State::default()
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Waits for the run slot of an event.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        function: &FunctionKey,
        clock: &SharedClock,
    ) -> RunSlot {
        self.state().limits.arrive(function, now(clock));
        // Create the guard before waiting, so that dropping it undoes the event's arrival even if
        // this future is cancelled.
        let mut run_slot = RunSlot {
            run_slots: Arc::clone(self),
            clock: Arc::clone(clock),
            function: function.clone(),
            is_started: false,
            is_completed: false,
        };
        run_slot.wait().await;
        run_slot
    }

    /// Ends a run slot, or the wait for one. `end` has the event's result and the current time if
    /// the slot had been granted, and is `None` if the event was still waiting.
    fn end(&self, function: &FunctionKey, end: Option<(Option<AttemptOutcome>, MonotonicMs)>) {
        let mut state = self.state();
        let free = if let Some((end, now)) = end {
            state.limits.end(function, end, now)
        } else {
            state.limits.leave(function);
            // Wake one other waiting event, because this event may have consumed the notification
            // of a free run slot without taking the slot.
            1
        };
        let Some(notify) = state.waiting.get(function) else {
            return;
        };
        (0..free).for_each(|_| notify.notify_one());
        if Arc::strong_count(notify) == 1 {
            state.waiting.remove(function);
        }
    }

    /// Whether leased events may have to wait.
    pub(super) fn are_limited(&self) -> bool {
        self.state().limits.is_limited()
    }

    /// Returns the functions for which no more events should be leased.
    pub(super) fn saturated_functions(
        &self,
        space: FreeCapacity,
        now: MonotonicMs,
    ) -> BTreeSet<FunctionKey> {
        let mut state = self.state();
        state.limits.sweep(now);
        state.limits.saturated_functions(space, FULL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::clock::ManualClock;

    use super::*;

    fn key() -> FunctionKey {
        FunctionKey {
            account: "123456789012".parse().unwrap(),
            function: "f".parse().unwrap(),
        }
    }

    const NOW: MonotonicMs = MonotonicMs(0);

    fn clock() -> SharedClock {
        Arc::new(ManualClock::new(0))
    }

    #[tokio::test]
    async fn a_waiting_event_begins_when_another_ends() {
        let (run_slots, f, clock) = (Arc::new(RunSlots::default()), key(), clock());
        let first = run_slots.acquire(&f, &clock).await;
        run_slots
            .acquire(&f, &clock)
            .await
            .finish(AttemptOutcome::Throttled);
        let mut second = Box::pin(run_slots.acquire(&f, &clock));
        let mut third = Box::pin(run_slots.acquire(&f, &clock));
        assert!(futures::poll!(&mut second).is_pending());
        assert!(futures::poll!(&mut third).is_pending());
        assert_eq!(
            run_slots.saturated_functions(FreeCapacity::Scarce, NOW),
            BTreeSet::from([f.clone()])
        );
        first.finish(AttemptOutcome::Succeeded);
        let second = second.await;
        assert!(futures::poll!(&mut third).is_pending());
        drop(second);
        drop(third.await);
        assert!(
            run_slots
                .saturated_functions(FreeCapacity::Scarce, NOW)
                .is_empty()
        );
    }

    #[tokio::test]
    async fn an_ended_event_frees_its_run_slot_and_keeps_its_room() {
        let (run_slots, f, clock) = (Arc::new(RunSlots::default()), key(), clock());
        let mut first = run_slots.acquire(&f, &clock).await;
        run_slots
            .acquire(&f, &clock)
            .await
            .finish(AttemptOutcome::Throttled);
        let mut second = Box::pin(run_slots.acquire(&f, &clock));
        assert!(futures::poll!(&mut second).is_pending());
        first.end(Some(AttemptOutcome::Succeeded));
        drop(second.await);
        assert_eq!(
            run_slots.saturated_functions(FreeCapacity::Last, NOW),
            BTreeSet::from([f])
        );
        drop(first);
        assert!(
            run_slots
                .saturated_functions(FreeCapacity::Last, NOW)
                .is_empty()
        );
    }

    #[tokio::test]
    async fn the_run_slot_of_a_dropped_wait_goes_to_the_next_event() {
        let (run_slots, f, clock) = (Arc::new(RunSlots::default()), key(), clock());
        let first = run_slots.acquire(&f, &clock).await;
        run_slots
            .acquire(&f, &clock)
            .await
            .finish(AttemptOutcome::Throttled);
        let mut dropped = Box::pin(run_slots.acquire(&f, &clock));
        let mut next = Box::pin(run_slots.acquire(&f, &clock));
        assert!(futures::poll!(&mut dropped).is_pending());
        assert!(futures::poll!(&mut next).is_pending());
        first.finish(AttemptOutcome::Succeeded);
        drop(dropped);
        drop(next.await);
    }

    #[tokio::test]
    async fn one_that_is_rejected_does_not_run_and_has_the_next_turn() {
        let (run_slots, f, clock) = (Arc::new(RunSlots::default()), key(), clock());
        let first = run_slots.acquire(&f, &clock).await;
        let mut second = run_slots.acquire(&f, &clock).await;
        let mut third = run_slots.acquire(&f, &clock).await;
        second.release_rejected(AttemptOutcome::Throttled);
        third.release_rejected(AttemptOutcome::Throttled);
        let (mut second, mut third) = (Box::pin(second.wait()), Box::pin(third.wait()));
        assert!(futures::poll!(&mut second).is_pending(), "one runs");
        assert!(futures::poll!(&mut third).is_pending());
        first.finish(AttemptOutcome::Succeeded);
        second.await;
        assert!(futures::poll!(&mut third).is_pending(), "and one again");
    }
}
