//! Retry decisions for an event, before and after an attempt. The dispatcher decides, and the log
//! only stores the decision. Retries on the synchronous path are in `crate::retry`.
//!
//! Function errors are caused by the function and are counted: 1 + `retries_max` attempts, one
//! minute and then two minutes apart. Throttles and system errors are retryable failures. The
//! function did not cause them, so they are not counted, and only the event's age limits the
//! retries.

use crate::attached::EventInvokeFields;
use crate::ids::UnixMs;
use crate::limits::{
    EVENT_AGE_MAX_S, EVENT_AGE_MIN_S, EVENT_BACKOFF_MAX_MS, EVENT_BACKOFF_MIN_MS, EVENT_RETRIES_MAX,
};
use crate::messages::{AttemptProgress, MessageOutcome, MessageStep};

/// How many leases an event may lose in addition to its attempts. After a lost lease it is unknown
/// whether the function ran. Without this allowance, an event might fail without ever having run.
/// With a larger one, an event that crashes its dispatcher would crash many.
pub const LOST_LEASES_MAX: u32 = 3;

/// The outcome of an attempt, or the reason why there was none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The function succeeded.
    Succeeded,
    /// "errors returned by the function's code and errors returned by the function's runtime, such
    /// as timeouts".
    FunctionError,
    /// "throttling errors (429)".
    Throttled,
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
    /// The function succeeded.
    Success,
    /// The function failed on every allowed attempt.
    RetriesExhausted,
    /// The event was too old, or would have been before its next attempt.
    EventAgeExceeded,
    /// The function's reserved concurrency is zero.
    ZeroReservedConcurrency,
    /// The event was stopped as a part of a recursive loop. AWS does not document the condition in
    /// its records.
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
        /// Whether the attempt counts; the log counted it when it leased the event.
        burns_attempt: bool,
    },
    /// The event completes, and a record is sent to the function's destinations for this outcome.
    Deliver {
        /// Why the event completed.
        condition: CompletionCondition,
        /// Whether the attempt counts, as in `RetryAt`. `approximateInvokeCount` in records follows
        /// from it.
        burns_attempt: bool,
    },
    /// The event completes without a record.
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

    /// Whether the attempt before the decision counts.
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

/// Checks a leased event before it is dispatched. `None`: the event should be attempted. Its
/// attempts are exhausted if too many dispatchers failed without reporting an outcome.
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
        AttemptOutcome::Throttled | AttemptOutcome::SystemError => {
            after_retryable_failure(progress, rules, now, jitter)
        }
        AttemptOutcome::ZeroConcurrency => {
            deliver(CompletionCondition::ZeroReservedConcurrency, false)
        }
        AttemptOutcome::RecursiveLoop => deliver(CompletionCondition::RecursiveInvocation, false),
        AttemptOutcome::FunctionDeleted => EventDecision::Drop,
    }
}

/// Decides after a function error. A retry that would come too late is not waited for. Recorded
/// from AWS: it sends `EventAgeExceeded` with the last attempt's response as soon as that has
/// failed.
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

/// Decides after a retryable failure. The wait is shortened to the deadline, and the event does not
/// fail early: the function did not fail, and may still have free capacity.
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
#[path = "retry_tests.rs"]
mod tests;
