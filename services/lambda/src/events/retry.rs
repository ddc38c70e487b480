//! Decides whether an event is retried, before and after each attempt. The dispatcher decides, and
//! the log only stores the decision. Retries of synchronous invocations are in
//! `hearth_core::retry`.
//!
//! Function errors count toward the retry limit: an event gets 1 + `retries_max` attempts, one
//! minute and then two minutes apart. Throttles and system errors are called retryable failures.
//! They do not count because the function did not cause them, so only the event's maximum age
//! limits their retries.

use hearth_core::attached::EventInvokeFields;
use hearth_core::ids::UnixMs;
use hearth_core::limits::{
    EVENT_AGE_MAX_S, EVENT_AGE_MIN_S, EVENT_BACKOFF_MAX_MS, EVENT_BACKOFF_MIN_MS, EVENT_RETRIES_MAX,
};
use hearth_core::messages::{AttemptProgress, MessageOutcome, MessageStep};

/// The number of extra attempts that an event gets to make up for lost leases. After a lost lease
/// it is unknown whether the function ran, so without this allowance an event could fail without
/// ever having run. The allowance is small because an event that crashes its dispatcher would
/// otherwise crash many dispatchers.
pub const LOST_LEASES_MAX: u32 = 3;

/// The outcome of an attempt, or the reason why there was none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The function ran and returned without an error.
    Succeeded,
    /// The function failed. AWS counts "errors returned by the function's code and errors returned
    /// by the function's runtime, such as timeouts".
    FunctionError,
    /// The function did not run because it was throttled: AWS's "throttling errors (429)".
    Throttled,
    /// The workers had no capacity for the function, or terminated it for lack of memory.
    NoCapacity,
    /// "system errors (500-series)": Hearth's own errors, whether or not the function had started.
    SystemError,
    /// The function may not run at all. "When you set reserved concurrency to zero for an
    /// asynchronously invoked function, Lambda begins sending new events to the configured
    /// dead-letter queue or the on-failure event destination, without any retries."
    ZeroConcurrency,
    /// The event would have continued a recursive loop. "For asynchronous invokes, Lambda sends the
    /// event to a dead-letter queue or on-failure destination, if one is configured."
    RecursiveLoop,
    /// The function, version or alias no longer exists.
    FunctionDeleted,
}

impl AttemptOutcome {
    /// Returns the name shown to operators.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "Succeeded",
            Self::FunctionError => "FunctionError",
            Self::Throttled => "Throttled",
            Self::NoCapacity => "NoCapacity",
            Self::SystemError => "SystemError",
            Self::ZeroConcurrency => "ZeroReservedConcurrency",
            Self::RecursiveLoop => "RecursiveInvocation",
            Self::FunctionDeleted => "FunctionDeleted",
        }
    }
}

/// Why an event completed: the `condition` of an invocation record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CompletionCondition {
    /// An attempt ran the function without an error.
    Success,
    /// The function failed on every allowed attempt.
    RetriesExhausted,
    /// The event was too old, or would have been before its next attempt.
    EventAgeExceeded,
    /// The function's reserved concurrency is zero.
    ZeroReservedConcurrency,
    /// The event was stopped because it was part of a recursive loop. AWS does not document which
    /// condition its records show in this case.
    RecursiveInvocation,
}

impl CompletionCondition {
    /// Returns the name of the condition in records.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Success => "Success",
            Self::RetriesExhausted => "RetriesExhausted",
            Self::EventAgeExceeded => "EventAgeExceeded",
            Self::ZeroReservedConcurrency => "ZeroReservedConcurrency",
            Self::RecursiveInvocation => "RecursiveInvocation",
        }
    }

    /// Whether the event goes to the failure destination and the dead-letter queue.
    pub fn is_failure(self) -> bool {
        self != Self::Success
    }
}

/// The next step for an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventDecision {
    /// The event goes back to the log and is due again.
    RetryAt {
        /// Time at which it is due.
        at: UnixMs,
        /// Whether the attempt counts toward the retry limit. The log has already counted it when
        /// it leased the event.
        burns_attempt: bool,
    },
    /// The event completes, and a record is sent to the function's destinations for this outcome.
    Deliver {
        /// Why the event completed.
        condition: CompletionCondition,
        /// Whether the attempt counts toward the retry limit, as in `RetryAt`. This determines
        /// `approximateInvokeCount` in the invocation record.
        burns_attempt: bool,
    },
    /// The event is discarded without notifying any destination.
    Drop,
}

impl EventDecision {
    /// Returns the step to apply to the event's message.
    pub fn step(self) -> MessageStep {
        match self {
            Self::RetryAt { at, burns_attempt } => MessageStep::Return {
                due: at,
                counts: burns_attempt,
                reason: None,
            },
            Self::Deliver {
                condition,
                burns_attempt,
            } => MessageStep::End {
                end: MessageOutcome::Delivered(condition.as_str().to_owned()),
                failed: condition.is_failure(),
                counts: burns_attempt,
            },
            Self::Drop => MessageStep::End {
                end: MessageOutcome::Dropped,
                failed: false,
                counts: false,
            },
        }
    }

    /// Whether the event completes without a successful run, as AWS's `AsyncEventsDropped` counts.
    /// That includes events that go to a dead-letter queue or a destination.
    pub fn drops_event(self) -> bool {
        match self {
            Self::RetryAt { .. } => false,
            Self::Deliver { condition, .. } => condition.is_failure(),
            Self::Drop => true,
        }
    }

    /// Whether the attempt that led to this decision counts toward the retry limit.
    pub fn burns_attempt(self) -> bool {
        match self {
            Self::RetryAt { burns_attempt, .. } | Self::Deliver { burns_attempt, .. } => {
                burns_attempt
            }
            Self::Drop => false,
        }
    }
}

/// The retry settings of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryRules {
    /// The maximum number of counted attempts after the first.
    pub retries_max: u32,
    /// The age at which an event expires, in milliseconds.
    pub age_max_ms: u64,
    /// Wait before the first retry after a function error, milliseconds.
    pub base_delay_ms: u64,
}

impl RetryRules {
    /// The rules for a function that was not found. Its settings and destinations are unknown, so
    /// its events have no age or attempt limit.
    pub const UNKNOWN: Self = Self {
        retries_max: u32::MAX,
        age_max_ms: u64::MAX,
        base_delay_ms: 0,
    };

    /// Returns the rules in the configuration of a version or alias, with AWS's defaults for
    /// missing settings.
    pub fn from_config(members: Option<&EventInvokeFields>, base_delay_ms: u64) -> Self {
        let retries = members.and_then(|m| m.retries).unwrap_or(EVENT_RETRIES_MAX);
        let age_s = members
            .and_then(|m| m.max_age_s)
            .unwrap_or(EVENT_AGE_MAX_S)
            .clamp(EVENT_AGE_MIN_S, EVENT_AGE_MAX_S);
        Self {
            retries_max: retries.min(EVENT_RETRIES_MAX),
            age_max_ms: u64::from(age_s) * 1_000,
            base_delay_ms,
        }
    }

    /// Returns the time from which the event is too old.
    fn deadline(&self, progress: &AttemptProgress) -> UnixMs {
        UnixMs(progress.counted_from.0.saturating_add(self.age_max_ms))
    }
}

/// Decides whether a leased event must be completed without another attempt. `None`: the event
/// should be attempted. An event's attempts can be exhausted at this point if too many dispatchers
/// failed without reporting an outcome.
pub fn before_attempt(
    progress: &AttemptProgress,
    rules: &RetryRules,
    now: UnixMs,
) -> Option<EventDecision> {
    let attempts_max = rules.retries_max.saturating_add(1 + LOST_LEASES_MAX);
    let condition = if progress.attempts > attempts_max {
        CompletionCondition::RetriesExhausted
    } else if now >= rules.deadline(progress) {
        CompletionCondition::EventAgeExceeded
    } else {
        return None;
    };
    Some(deliver(condition, false))
}

/// Decides what happens after an attempt. `jitter` is uniformly distributed over its whole range.
pub fn after_attempt(
    end: AttemptOutcome,
    progress: &AttemptProgress,
    rules: &RetryRules,
    now: UnixMs,
    jitter: u16,
) -> EventDecision {
    match end {
        AttemptOutcome::Succeeded => deliver(CompletionCondition::Success, true),
        AttemptOutcome::FunctionError => after_function_error(progress, rules, now),
        AttemptOutcome::Throttled | AttemptOutcome::NoCapacity | AttemptOutcome::SystemError => {
            after_retryable_failure(progress, rules, now, jitter)
        }
        AttemptOutcome::ZeroConcurrency => {
            deliver(CompletionCondition::ZeroReservedConcurrency, false)
        }
        AttemptOutcome::RecursiveLoop => deliver(CompletionCondition::RecursiveInvocation, false),
        AttemptOutcome::FunctionDeleted => EventDecision::Drop,
    }
}

/// Decides what happens to an event after a function error. If the next retry would be after the
/// event's deadline, the event fails immediately. This matches behavior recorded from AWS, which
/// sends `EventAgeExceeded` with the last attempt's response as soon as that attempt has failed.
fn after_function_error(
    progress: &AttemptProgress,
    rules: &RetryRules,
    now: UnixMs,
) -> EventDecision {
    if progress.attempts > rules.retries_max {
        return deliver(CompletionCondition::RetriesExhausted, true);
    }
    let delay_ms = rules
        .base_delay_ms
        .saturating_mul(u64::from(progress.attempts.max(1)));
    let at = UnixMs(now.0.saturating_add(delay_ms));
    if at >= rules.deadline(progress) {
        return deliver(CompletionCondition::EventAgeExceeded, true);
    }
    EventDecision::RetryAt {
        at,
        burns_attempt: true,
    }
}

/// Decides what happens to an event after a throttle or a system error. If the backoff would pass
/// the event's deadline, it is shortened instead of failing the event early, because the function
/// itself did not fail and may have free capacity by then.
fn after_retryable_failure(
    progress: &AttemptProgress,
    rules: &RetryRules,
    now: UnixMs,
    jitter: u16,
) -> EventDecision {
    let deadline = rules.deadline(progress);
    if now >= deadline {
        return deliver(CompletionCondition::EventAgeExceeded, false);
    }
    let at = now
        .0
        .saturating_add(backoff_ms(progress.retryable_failures, jitter));
    EventDecision::RetryAt {
        at: UnixMs(at).min(deadline),
        burns_attempt: false,
    }
}

/// Returns the delay in milliseconds after a retryable failure that follows `retryable_failures`
/// others. It starts at 1 s and doubles each time. Jitter spreads it uniformly up to twice that
/// value, at most 5 min, so that events rejected together are not retried together.
fn backoff_ms(retryable_failures: u32, jitter: u16) -> u64 {
    let doubled = EVENT_BACKOFF_MIN_MS << retryable_failures.min(20);
    let least = doubled.min(EVENT_BACKOFF_MAX_MS / 2);
    least + least * u64::from(jitter) / u64::from(u16::MAX)
}

fn deliver(condition: CompletionCondition, burns_attempt: bool) -> EventDecision {
    EventDecision::Deliver {
        condition,
        burns_attempt,
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::limits::EVENT_RETRY_DELAY_MS;
    use proptest::prelude::*;

    use super::*;

    const MINUTE_MS: u64 = 60_000;

    fn rules(retries_max: u32, age_max_ms: u64) -> RetryRules {
        RetryRules {
            retries_max,
            age_max_ms,
            base_delay_ms: EVENT_RETRY_DELAY_MS,
        }
    }

    fn progress(attempts: u32, retryable_failures: u32) -> AttemptProgress {
        AttemptProgress {
            counted_from: UnixMs(0),
            attempts,
            retryable_failures,
        }
    }

    fn retry_at(at: u64, burns_attempt: bool) -> EventDecision {
        EventDecision::RetryAt {
            at: UnixMs(at),
            burns_attempt,
        }
    }

    #[test]
    fn table_of_function_errors() {
        let hour = 60 * MINUTE_MS;
        let exhausted = deliver(CompletionCondition::RetriesExhausted, true);
        let too_old = deliver(CompletionCondition::EventAgeExceeded, true);
        let table = [
            ("first of three", 2, hour, 1, 500, retry_at(60_500, true)),
            (
                "second of three",
                2,
                hour,
                2,
                61_000,
                retry_at(181_000, true),
            ),
            ("third of three", 2, hour, 3, 182_000, exhausted),
            ("first of two", 1, hour, 1, 0, retry_at(60_000, true)),
            ("second of two", 1, hour, 2, 61_000, exhausted),
            ("no retries", 0, hour, 1, 500, exhausted),
            ("the retry would be too late", 2, 90_000, 1, 30_000, too_old),
            ("and just not", 2, 90_000, 1, 29_999, retry_at(89_999, true)),
            ("both: the attempts count", 0, 60_000, 1, 99_000, exhausted),
        ];
        for (name, retries, age_ms, attempts, now, requested) in table {
            let decision = after_attempt(
                AttemptOutcome::FunctionError,
                &progress(attempts, 0),
                &rules(retries, age_ms),
                UnixMs(now),
                9,
            );
            assert_eq!(decision, requested, "{name}");
        }
    }

    #[test]
    fn table_of_retryable_failures() {
        let six_hours = 360 * MINUTE_MS;
        let table = [
            ("the first", 0, 0, 0, retry_at(1_000, false)),
            ("the first, spread", 0, 0, u16::MAX, retry_at(2_000, false)),
            ("the fourth", 3, 10, 0, retry_at(8_010, false)),
            ("the tenth", 9, 0, 0, retry_at(150_000, false)),
            ("never above", 4_000, 0, u16::MAX, retry_at(300_000, false)),
            (
                "the last one is at the deadline",
                9,
                six_hours - 5,
                0,
                retry_at(six_hours, false),
            ),
            (
                "too old",
                9,
                six_hours,
                0,
                deliver(CompletionCondition::EventAgeExceeded, false),
            ),
        ];
        for (name, retryable_failures, now, jitter, requested) in table {
            for end in [
                AttemptOutcome::Throttled,
                AttemptOutcome::NoCapacity,
                AttemptOutcome::SystemError,
            ] {
                let decision = after_attempt(
                    end,
                    &progress(3, retryable_failures),
                    &rules(2, six_hours),
                    UnixMs(now),
                    jitter,
                );
                assert_eq!(decision, requested, "{name}");
            }
        }
    }

    #[test]
    fn other_ends_are_ends() {
        let decide = |end| after_attempt(end, &progress(1, 0), &rules(2, 60_000), UnixMs(0), 0);
        let table = [
            (
                AttemptOutcome::Succeeded,
                deliver(CompletionCondition::Success, true),
            ),
            (
                AttemptOutcome::ZeroConcurrency,
                deliver(CompletionCondition::ZeroReservedConcurrency, false),
            ),
            (
                AttemptOutcome::RecursiveLoop,
                deliver(CompletionCondition::RecursiveInvocation, false),
            ),
            (AttemptOutcome::FunctionDeleted, EventDecision::Drop),
        ];
        for (end, requested) in table {
            assert_eq!(decide(end), requested);
        }
    }

    #[test]
    fn nothing_is_tried_when_it_is_too_old_or_has_no_attempts_left() {
        let before = |attempts, now| before_attempt(&progress(attempts, 0), &rules(2, 60_000), now);
        assert_eq!(before(1, UnixMs(59_999)), None);
        assert_eq!(before(3 + LOST_LEASES_MAX, UnixMs(0)), None);
        let exhausted = deliver(CompletionCondition::RetriesExhausted, false);
        assert_eq!(before(4 + LOST_LEASES_MAX, UnixMs(0)), Some(exhausted));
        let too_old = deliver(CompletionCondition::EventAgeExceeded, false);
        assert_eq!(before(1, UnixMs(60_000)), Some(too_old));
    }

    /// While a function cannot be looked up, its destinations are unknown. So its events must keep
    /// being retried, however old they are.
    #[test]
    fn an_event_is_dropped_only_if_its_function_is_deleted() {
        let (old, rules) = (progress(99, 0), RetryRules::UNKNOWN);
        let now = 9_999 * MINUTE_MS;
        assert_eq!(before_attempt(&old, &rules, UnixMs(now)), None);
        let after = |end| after_attempt(end, &old, &rules, UnixMs(now), 0);
        let again = retry_at(now + 1_000, false);
        assert_eq!(after(AttemptOutcome::SystemError), again);
        assert_eq!(after(AttemptOutcome::FunctionDeleted), EventDecision::Drop);
    }

    /// If a dispatcher failed before the function ran, the event must get another attempt.
    #[test]
    fn an_event_without_retries_runs_though_its_first_lease_was_lost() {
        let (again, rules) = (progress(2, 0), rules(0, 60_000));
        assert_eq!(before_attempt(&again, &rules, UnixMs(0)), None);
        let failed = after_attempt(AttemptOutcome::FunctionError, &again, &rules, UnixMs(0), 0);
        assert_eq!(failed, deliver(CompletionCondition::RetriesExhausted, true));
    }

    #[test]
    fn missing_members_have_the_defaults_of_aws() {
        let members = |retries, max_age_s| EventInvokeFields {
            retries,
            max_age_s,
            destinations: None,
        };
        let of = |members: Option<EventInvokeFields>| {
            let rules = RetryRules::from_config(members.as_ref(), 7);
            assert_eq!(rules.base_delay_ms, 7);
            (rules.retries_max, rules.age_max_ms)
        };
        assert_eq!(of(None), (2, 21_600_000));
        assert_eq!(of(Some(members(Some(0), None))), (0, 21_600_000));
        assert_eq!(of(Some(members(None, Some(60)))), (2, 60_000));
        assert_eq!(of(Some(members(Some(9), Some(1)))), (2, 60_000));
    }

    fn any_end() -> impl Strategy<Value = AttemptOutcome> {
        prop::sample::select(vec![
            AttemptOutcome::Succeeded,
            AttemptOutcome::FunctionError,
            AttemptOutcome::Throttled,
            AttemptOutcome::SystemError,
            AttemptOutcome::ZeroConcurrency,
            AttemptOutcome::FunctionDeleted,
        ])
    }

    proptest! {
        /// No input causes an overflow. A retry is later than now and never after the deadline.
        #[test]
        fn a_retry_lies_between_now_and_the_deadline(
            end in any_end(),
            numbers in any::<(u64, u64, u64)>(),
            counts in any::<(u32, u32, u32)>(),
            base_delay_ms in 1_u64..1_000_000,
            jitter in any::<u16>(),
        ) {
            let (counted_from, age_max_ms, now) = (numbers.0, numbers.1, UnixMs(numbers.2));
            let progress = AttemptProgress { counted_from: UnixMs(counted_from), attempts: counts.0, retryable_failures: counts.1 };
            let rules = RetryRules { retries_max: counts.2, age_max_ms, base_delay_ms };
            if let EventDecision::RetryAt { at, .. } = after_attempt(end, &progress, &rules, now, jitter) {
                prop_assert!(at > now && at <= rules.deadline(&progress));
            }
        }

        /// For any sequence of throttles, function errors and dispatcher crashes, every event
        /// completes. It runs at most 1 + retries times, plus once for each of a limited number of
        /// dispatcher crashes.
        #[test]
        fn an_event_ends_within_its_age_and_its_attempts(
            ends in prop::collection::vec(prop::option::weighted(0.8, any_end()), 1..50),
            retries in 0_u32..3,
            age_s in 60_u64..21_600,
            jitter in any::<u16>(),
        ) {
            let rules = rules(retries, age_s * 1_000);
            let mut progress = progress(0, 0);
            let (mut now, mut runs, mut lost, mut tries) = (UnixMs(0), 0, 0, 0_usize);
            loop {
                progress.attempts += 1;
                let end = ends.get(tries % ends.len()).copied().flatten();
                tries += 1;
                prop_assert!(tries < 1_000);
                let mut decision = before_attempt(&progress, &rules, now);
                if decision.is_none() {
                    runs += u32::from(matches!(end, None | Some(AttemptOutcome::FunctionError)));
                    lost += u32::from(end.is_none());
                    prop_assert!(runs <= 1 + retries + lost.min(LOST_LEASES_MAX));
                    decision = end.map(|end| after_attempt(end, &progress, &rules, now, jitter));
                }
                let Some(decision) = decision else {
                    now = UnixMs(now.0 + 30_000);
                    continue;
                };
                progress = progress.after(decision.burns_attempt());
                let EventDecision::RetryAt { at, .. } = decision else { break };
                now = at;
            }
            prop_assert!(now.0 <= age_s * 1_000 + 30_000);
        }
    }

    #[test]
    fn every_completion_without_success_drops_the_event() {
        let (rules, mut progress) = (
            RetryRules::from_config(None, 1_000),
            AttemptProgress::new(UnixMs(0)),
        );
        progress.attempts = 1 + EVENT_RETRIES_MAX;
        for (outcome, is_dropped) in [
            (AttemptOutcome::Succeeded, false),
            (AttemptOutcome::Throttled, false),
            (AttemptOutcome::FunctionError, true),
            (AttemptOutcome::ZeroConcurrency, true),
            (AttemptOutcome::RecursiveLoop, true),
            (AttemptOutcome::FunctionDeleted, true),
        ] {
            let decision = after_attempt(outcome, &progress, &rules, UnixMs(1), 0);
            assert_eq!(decision.drops_event(), is_dropped, "{outcome:?}");
        }
        let too_old = before_attempt(&progress, &rules, UnixMs(u64::MAX));
        assert!(too_old.is_some_and(EventDecision::drops_event));
    }
}
