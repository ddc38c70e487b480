//! Limits how many of a function's events one dispatcher runs at a time. A throttled event goes
//! back to the log for seconds and then minutes, so a function with limited concurrency would sit
//! idle while its events wait. Instead, leased events wait here until they may run, and events that
//! would only wait are not leased.
//!
//! The limit adapts like TCP's congestion window (Jacobson, "Congestion Avoidance and Control",
//! 1988). A throttle lowers it to the number of running events. Successes at the limit raise it
//! again, by more each time until the next throttle. It also rises over time, since a function may
//! run for minutes. This lets several dispatchers share a function's concurrency without
//! coordination. A dispatcher that gets no share pauses (`rest`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use hearth_core::events::FunctionKey;
use hearth_core::ids::MonotonicMs;

use super::pause::DispatchPause;
use super::retry::AttemptOutcome;

/// The number of rounds of successes at the limit that are needed for the first increase of the
/// limit after a throttle.
const ROUNDS: u32 = 2;
/// The initial probe interval: the time at the limit after which the limit is raised even without
/// successes. Each throttle doubles the interval.
pub(crate) const PROBE_MS: u64 = 1_000;
/// Upper bound of the probe interval.
const PROBE_MAX_MS: u64 = 30_000;
/// Limit above which a function counts as unlimited.
const LIMIT_MAX: u32 = 4_096;

/// How long a function's limit is kept after its last event. It is kept because throttled events
/// return from the log later.
const RETENTION_MS: u64 = 600_000;

/// How much of a dispatcher's capacity is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FreeCapacity {
    /// Less than an eighth of the capacity is free.
    Last,
    /// Less than half of the capacity is free, so what remains is needed for other functions.
    Scarce,
    /// Half or more is free.
    Ample,
}

impl FreeCapacity {
    /// Classifies an amount of free capacity.
    pub(crate) fn from_free(free: usize, total: usize) -> Self {
        if free == 0 || free < total / 8 {
            Self::Last
        } else if free < total / 2 {
            Self::Scarce
        } else {
            Self::Ample
        }
    }
}

/// The adaptive concurrency limits of all functions that have events at this dispatcher.
#[derive(Clone, Debug, Default)]
pub(crate) struct AdaptiveLimits {
    flows: BTreeMap<FunctionKey, FunctionFlow>,
    /// A function's initial limit. `None`: it starts unlimited.
    first: Option<u32>,
}

#[derive(Clone, Debug, Default)]
struct FunctionFlow {
    /// Leased events that wait until they may run.
    waiting: u32,
    running: u32,
    /// The number of completed events whose invocation record is still being sent to a destination.
    ending: u32,
    limit: Option<AdaptiveLimit>,
    rest: DispatchPause,
    /// The time at which this dispatcher last received an event of the function.
    seen: MonotonicMs,
}

#[derive(Clone, Debug)]
struct AdaptiveLimit {
    max: u32,
    /// The number of events that succeeded while other events were waiting because of the limit.
    successes: u32,
    /// The amount by which the limit is raised next time.
    step: u32,
    /// Time at which the limit is raised even if no event completed.
    probe_at: MonotonicMs,
    probe_after_ms: u64,
}

impl AdaptiveLimit {
    fn new(max: u32, now: MonotonicMs) -> Self {
        Self {
            max,
            successes: 0,
            step: 1,
            probe_at: now.plus(PROBE_MS),
            probe_after_ms: PROBE_MS,
        }
    }

    fn raise(&mut self, now: MonotonicMs) {
        self.max = self.max.saturating_add(self.step);
        self.successes = 0;
        if self.step > 1 {
            // The previous increase caused no throttle, so reset the probe interval.
            self.probe_after_ms = PROBE_MS;
        }
        self.step = self.step.saturating_mul(2);
        self.probe_at = now.plus(PROBE_MS);
    }
}

impl FunctionFlow {
    /// Returns the number of the function's events that occupy dispatcher capacity.
    fn held(&self) -> u32 {
        let started = self.running.saturating_add(self.ending);
        self.waiting.saturating_add(started)
    }

    fn may_run(&mut self, now: MonotonicMs) -> bool {
        let Some(limit) = &mut self.limit else {
            return true;
        };
        if self.running >= limit.max && now >= limit.probe_at {
            limit.raise(now);
        }
        self.running < limit.max
    }

    /// Records that an event completed. `before` is the number that were running, including this
    /// one.
    fn on_end(&mut self, end: AttemptOutcome, before: u32, now: MonotonicMs) {
        match end {
            AttemptOutcome::Throttled
            | AttemptOutcome::NoCapacity
            | AttemptOutcome::SystemError => {
                self.on_retryable_failure(now);
                if self.running == 0 {
                    self.rest.begin(now);
                }
            }
            // A success counts toward raising the limit only if events are waiting. Otherwise the
            // limit is not what holds the function back.
            AttemptOutcome::Succeeded | AttemptOutcome::FunctionError => {
                self.rest.shorten();
                let is_bound = |limit: &AdaptiveLimit| before >= limit.max || self.waiting > 0;
                if self.limit.as_ref().is_some_and(is_bound) {
                    self.on_run(now);
                }
            }
            AttemptOutcome::ZeroConcurrency
            | AttemptOutcome::RecursiveLoop
            | AttemptOutcome::FunctionDeleted => {}
        }
    }

    fn on_retryable_failure(&mut self, now: MonotonicMs) {
        let runs = self.running.max(1);
        let known = self.limit.as_ref();
        let after_ms = known.map_or(PROBE_MS, |limit| {
            limit.probe_after_ms.saturating_mul(2).min(PROBE_MAX_MS)
        });
        // Events that started together are throttled together. Only the first throttle of such a
        // burst doubles the probe interval.
        let is_new = known.is_none_or(|limit| limit.step > 1 || limit.max > runs);
        let probe_after_ms = match known {
            Some(limit) if !is_new => limit.probe_after_ms,
            _ => after_ms,
        };
        self.limit = Some(AdaptiveLimit {
            max: known.map_or(runs, |limit| limit.max.min(runs)),
            successes: 0,
            step: 1,
            probe_at: now.plus(probe_after_ms),
            probe_after_ms,
        });
    }

    fn on_run(&mut self, now: MonotonicMs) {
        let Some(limit) = &mut self.limit else {
            return;
        };
        limit.successes += 1;
        let rounds = if limit.step == 1 { ROUNDS } else { 1 };
        if limit.successes >= limit.max.saturating_mul(rounds) {
            limit.raise(now);
        }
        if limit.max > LIMIT_MAX {
            self.limit = None;
        }
    }
}

impl AdaptiveLimits {
    /// Creates limits in which each function starts at the limit `first` instead of unlimited. This
    /// is for events that cannot be returned to their source without side effects.
    pub(crate) fn starting_with(first: u32) -> Self {
        Self {
            flows: BTreeMap::new(),
            first: Some(first),
        }
    }

    /// Records a leased event.
    pub(crate) fn arrive(&mut self, function: &FunctionKey, now: MonotonicMs) {
        let flow = self.flows.entry(function.clone());
        let flow = flow.or_insert_with(|| FunctionFlow {
            limit: self.first.map(|max| AdaptiveLimit::new(max, now)),
            ..FunctionFlow::default()
        });
        flow.waiting += 1;
        flow.seen = now;
    }

    /// Starts a waiting event, if the limit allows it.
    pub(crate) fn begin(&mut self, function: &FunctionKey, now: MonotonicMs) -> bool {
        let Some(flow) = self.flows.get_mut(function) else {
            return true;
        };
        let may_run = flow.may_run(now);
        if may_run {
            flow.waiting = flow.waiting.saturating_sub(1);
            flow.running += 1;
        }
        may_run
    }

    /// Removes a waiting event that did not start.
    pub(crate) fn leave(&mut self, function: &FunctionKey) {
        if let Some(flow) = self.flows.get_mut(function) {
            flow.waiting = flow.waiting.saturating_sub(1);
        }
    }

    /// Records the completion of a running event; `None`: its outcome is unknown. Returns the
    /// number of waiting events that may start now.
    pub(crate) fn end(
        &mut self,
        function: &FunctionKey,
        end: Option<AttemptOutcome>,
        now: MonotonicMs,
    ) -> u32 {
        let Some(flow) = self.flows.get_mut(function) else {
            return 0;
        };
        let before = flow.running;
        flow.running = before.saturating_sub(1);
        if let Some(end) = end {
            flow.on_end(end, before, now);
        }
        let max = flow.limit.as_ref().map_or(u32::MAX, |limit| limit.max);
        max.saturating_sub(flow.running).min(flow.waiting)
    }

    /// Records that a completed event still occupies capacity while its destinations are notified,
    /// until [`Self::end_notifying`] is called.
    pub(crate) fn begin_notifying(&mut self, function: &FunctionKey) {
        if let Some(flow) = self.flows.get_mut(function) {
            flow.ending += 1;
        }
    }

    /// Records that the destinations of a completed event have been notified, which frees its
    /// capacity.
    pub(crate) fn end_notifying(&mut self, function: &FunctionKey) {
        if let Some(flow) = self.flows.get_mut(function) {
            flow.ending = flow.ending.saturating_sub(1);
        }
    }

    /// Drops functions that have no events here: immediately if they have no limit, otherwise after
    /// some minutes. Also ends expired pauses. Call it before [`Self::saturated_functions`].
    pub(crate) fn sweep(&mut self, now: MonotonicMs) {
        self.flows.retain(|_, flow| {
            flow.rest.end(now);
            let is_idle = flow.held() == 0;
            let is_retained = flow.limit.is_some() && now.since(flow.seen) < RETENTION_MS;
            !is_idle || is_retained
        });
    }

    /// Returns up to `max` functions for which no more events should be leased.
    ///
    /// If capacity is scarce, this includes every limited function that has waiting events. If
    /// capacity is almost exhausted, it also includes a function that holds most of the used
    /// capacity, even one without a limit, because running its events and sending their records may
    /// take minutes.
    pub(crate) fn saturated_functions(
        &self,
        space: FreeCapacity,
        max: usize,
    ) -> BTreeSet<FunctionKey> {
        let is_scarce = space < FreeCapacity::Ample;
        let taken = self.flows.values().map(FunctionFlow::held);
        let half = taken.fold(0, u32::saturating_add) / 2;
        let is_full = |flow: &FunctionFlow| {
            let is_at_limit = space == FreeCapacity::Last && flow.held() > half;
            let Some(limit) = &flow.limit else {
                return is_at_limit;
            };
            // Let as many events wait as the limit lets run. That is enough to keep the function
            // busy until the log is polled again.
            let has_enough = flow.waiting >= limit.max;
            let is_busy = flow.waiting > 0 || flow.running >= limit.max;
            is_at_limit || has_enough || is_scarce && is_busy || flow.rest.is_on()
        };
        let full = self.flows.iter().filter(|(_, flow)| is_full(flow));
        let mut full: Vec<_> = full.collect();
        full.sort_by_key(|(_, flow)| Reverse(flow.held()));
        let functions = full.into_iter().map(|(function, _)| function.clone());
        functions.take(max).collect()
    }

    /// Whether leased events may have to wait before they run. The dispatcher then leases only a
    /// few at a time, because a waiting event holds a lease and has already had an attempt counted.
    pub(crate) fn is_limited(&self) -> bool {
        self.flows.values().any(|flow| {
            let limit = flow.limit.as_ref();
            limit.is_some_and(|limit| flow.waiting > 0 || flow.running >= limit.max)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: MonotonicMs = MonotonicMs(0);

    fn key(name: &str) -> FunctionKey {
        FunctionKey {
            account: "123456789012".parse().unwrap(),
            function: name.parse().unwrap(),
        }
    }

    /// Runs rounds of a function with the given capacity: all events that may run start together.
    /// Returns how many events ran and how many were throttled.
    fn rounds(
        limits: &mut AdaptiveLimits,
        function: &FunctionKey,
        capacity: u32,
        rounds: u32,
    ) -> (u32, u32) {
        let (mut ran, mut throttled) = (0, 0);
        for _ in 0..rounds {
            let mut started = 0_u32;
            while started < 64 && limits.begin(function, NOW) {
                started += 1;
            }
            let over = started.saturating_sub(capacity);
            for _ in 0..over {
                limits.end(function, Some(AttemptOutcome::Throttled), NOW);
            }
            for _ in over..started {
                limits.end(function, Some(AttemptOutcome::Succeeded), NOW);
            }
            for _ in 0..started {
                limits.arrive(function, NOW);
            }
            (ran, throttled) = (ran + started - over, throttled + over);
        }
        (ran, throttled)
    }

    #[test]
    fn the_limit_is_found_and_few_are_throttled_from_then_on() {
        let (mut limits, f) = (AdaptiveLimits::default(), key("f"));
        (0..200).for_each(|_| limits.arrive(&f, NOW));
        let (ran, throttled) = rounds(&mut limits, &f, 5, 1);
        assert_eq!((ran, throttled), (5, 59));
        let (ran, throttled) = rounds(&mut limits, &f, 5, 100);
        assert!(ran >= 490, "{ran}");
        assert!(throttled * 10 <= ran, "{throttled} of {ran}");
    }

    #[test]
    fn a_raised_limit_is_found_soon() {
        let (mut limits, f) = (AdaptiveLimits::default(), key("f"));
        (0..200).for_each(|_| limits.arrive(&f, NOW));
        rounds(&mut limits, &f, 2, 10);
        rounds(&mut limits, &f, 60, 20);
        let (ran, _) = rounds(&mut limits, &f, 60, 10);
        assert!(ran >= 500, "{ran}");
    }

    #[test]
    fn a_function_of_which_nothing_is_known_begins_with_few() {
        let (mut limits, f) = (AdaptiveLimits::starting_with(5), key("f"));
        (0..200).for_each(|_| limits.arrive(&f, NOW));
        assert_eq!(rounds(&mut limits, &f, 5, 1), (5, 0));
        rounds(&mut limits, &f, 60, 20);
        let (ran, _) = rounds(&mut limits, &f, 60, 10);
        assert!(ran >= 500, "{ran}");
    }

    #[test]
    fn time_raises_the_limit_of_a_function_that_takes_long() {
        let (mut limits, f) = (AdaptiveLimits::default(), key("f"));
        (0..90).for_each(|_| limits.arrive(&f, NOW));
        assert!(limits.begin(&f, NOW));
        limits.end(&f, Some(AttemptOutcome::SystemError), NOW);
        // Count the events that may start at a given time. None of them completes or is throttled,
        // so only the passing of time raises the limit.
        let running = |at_ms: u64, limits: &mut AdaptiveLimits| {
            let mut started = 0_u32;
            while limits.begin(&f, MonotonicMs(at_ms)) {
                started += 1;
            }
            started
        };
        let started: Vec<u32> = [0, 999, 1_000, 2_000, 3_000, 4_000]
            .map(|at_ms| running(at_ms, &mut limits))
            .into();
        assert_eq!(started, [1, 0, 1, 2, 4, 8]);
    }

    #[test]
    fn a_limit_that_holds_is_tried_less_and_less() {
        let (mut limits, f) = (AdaptiveLimits::default(), key("f"));
        (0..90).for_each(|_| limits.arrive(&f, NOW));
        assert!(limits.begin(&f, NOW) && limits.begin(&f, NOW));
        limits.end(&f, Some(AttemptOutcome::Throttled), NOW);
        let mut tries = Vec::new();
        for second in 0..100 {
            let now = MonotonicMs(second * 1_000);
            while limits.begin(&f, now) {
                tries.push(second);
                limits.end(&f, Some(AttemptOutcome::Throttled), now);
            }
        }
        assert_eq!(tries, [1, 3, 7, 15, 31, 61, 91]);
    }

    #[test]
    fn events_that_would_only_wait_are_not_leased() {
        let (mut limits, f, g) = (AdaptiveLimits::default(), key("f"), key("g"));
        for _ in 0..20 {
            limits.arrive(&f, NOW);
            limits.arrive(&g, NOW);
        }
        let known = limits.saturated_functions(FreeCapacity::Last, 9);
        assert!(known.is_empty(), "nobody knows a limit yet");
        assert!(limits.begin(&f, NOW) && limits.begin(&f, NOW));
        limits.end(&f, Some(AttemptOutcome::Throttled), NOW);
        assert!(!limits.begin(&f, NOW), "one runs, and one may");
        assert!(limits.begin(&g, NOW), "others have limits of their own");
        assert_eq!(
            limits.saturated_functions(FreeCapacity::Ample, 9),
            BTreeSet::from([f.clone()])
        );
        assert!(
            limits
                .saturated_functions(FreeCapacity::Ample, 0)
                .is_empty()
        );
        // The event that ran makes room for one more.
        assert_eq!(limits.end(&f, Some(AttemptOutcome::Succeeded), NOW), 1);
        assert!(limits.begin(&f, NOW));
        assert!(limits.is_limited());
        for _ in 0..18 {
            limits.leave(&f);
        }
        assert!(
            limits
                .saturated_functions(FreeCapacity::Ample, 9)
                .is_empty()
        );
        // The function is at its limit. If capacity is scarce, other functions come first.
        assert_eq!(
            limits.saturated_functions(FreeCapacity::Scarce, 9),
            BTreeSet::from([f.clone()])
        );
    }

    #[test]
    fn a_function_without_a_limit_leaves_the_last_room_for_others() {
        let (mut limits, f, g) = (AdaptiveLimits::default(), key("f"), key("g"));
        for _ in 0..10 {
            limits.arrive(&f, NOW);
            assert!(limits.begin(&f, NOW));
        }
        limits.arrive(&g, NOW);
        assert!(
            limits
                .saturated_functions(FreeCapacity::Scarce, 9)
                .is_empty(),
            "there is room"
        );
        assert_eq!(
            limits.saturated_functions(FreeCapacity::Last, 9),
            BTreeSet::from([f.clone()])
        );
        (0..9).for_each(|_| limits.arrive(&g, NOW));
        assert!(
            limits.saturated_functions(FreeCapacity::Last, 9).is_empty(),
            "each has its half"
        );
    }

    /// A completed event occupies capacity until its destinations are notified, which can take
    /// long, for example if a queue does not respond.
    #[test]
    fn an_event_takes_room_until_its_receivers_are_notified() {
        let (mut limits, f, g) = (AdaptiveLimits::default(), key("f"), key("g"));
        for function in [&f, &f, &g] {
            limits.arrive(function, NOW);
            assert!(limits.begin(function, NOW));
        }
        for _ in 0..2 {
            limits.begin_notifying(&f);
            limits.end(&f, Some(AttemptOutcome::Succeeded), NOW);
        }
        limits.sweep(NOW);
        assert_eq!(
            limits.saturated_functions(FreeCapacity::Last, 9),
            BTreeSet::from([f.clone()])
        );
        (0..2).for_each(|_| limits.end_notifying(&f));
        assert!(
            !limits
                .saturated_functions(FreeCapacity::Last, 9)
                .contains(&f)
        );
        limits.sweep(NOW);
        assert_eq!(limits.flows.len(), 1);
    }

    #[test]
    fn room_is_scarce_below_half_and_the_last_below_an_eighth() {
        let table = [(11, 99), (12, 99), (48, 99), (49, 99), (1, 1), (0, 1)];
        let spaces = table.map(|(free, total)| FreeCapacity::from_free(free, total));
        let (last, scarce, ample) = (
            FreeCapacity::Last,
            FreeCapacity::Scarce,
            FreeCapacity::Ample,
        );
        assert_eq!(spaces, [last, scarce, scarce, ample, ample, last]);
    }

    #[test]
    fn the_limit_of_a_function_without_events_is_kept_for_a_while() {
        let (mut limits, f) = (AdaptiveLimits::default(), key("f"));
        limits.arrive(&f, NOW);
        assert!(limits.begin(&f, NOW));
        limits.sweep(MonotonicMs(RETENTION_MS));
        assert_eq!(limits.end(&f, Some(AttemptOutcome::Throttled), NOW), 0);
        limits.sweep(MonotonicMs(RETENTION_MS - 1));
        assert_eq!(limits.flows.len(), 1);
        limits.sweep(MonotonicMs(RETENTION_MS));
        assert!(limits.flows.is_empty());
        limits.arrive(&f, NOW);
        limits.leave(&f);
        limits.sweep(NOW);
        assert!(
            limits.flows.is_empty(),
            "without a limit there is nothing to keep"
        );
        assert!(
            limits.begin(&f, NOW),
            "it did not arrive, and nothing holds it up"
        );
    }
}
