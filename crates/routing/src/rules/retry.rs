//! The gateway's next step after an attempt to run an invocation produced no response. This is for
//! synchronous invocations only; the retries of queued events follow other rules.
//!
//! The decisive moment is when the function receives the event. Before that moment none of the
//! user's code has run, and the attempt may be repeated elsewhere. After that moment the outcome
//! belongs to the client: a function that ran twice for one request is incorrect behaviour.

/// Number of other workers tried after the first, before the leader is asked. Source: architecture,
/// "Admission": "the next candidate (two at most), then NeedCapacity".
pub(crate) const OTHER_CANDIDATES_MAX: u32 = 2;

/// The maximum number of times that the leader is asked for permits for one invocation. The limit
/// prevents an endless loop if workers keep rejecting the invocation for lack of a permit.
pub(crate) const NEED_CAPACITY_MAX: u32 = 3;

/// Number of times one invocation returns to the queue because its sandbox no longer existed. The
/// queue's deadline ends a normal wait; this limit only breaks a loop.
pub(crate) const WAITS_MAX: u32 = 100;

/// How an attempt failed without a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptFailure {
    /// The worker has no free permit in the invocation's concurrency pool.
    NoPermit,
    /// The worker has permits but no idle sandbox, and cannot start one now.
    NoSandbox,
    /// The worker is partitioned from the controllers, so it may not use permits of a reserved
    /// pool, whose limit must hold exactly.
    Fenced,
    /// The worker is finishing its work and accepts no more.
    Draining,
    /// The worker could not be reached, or the sandbox died. The event was definitely not received.
    LostBeforeTaken,
    /// The connection or the sandbox was lost after the event was received, or may have been.
    LostAfterTaken,
}

/// The counts of one invocation's attempts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AttemptCounts {
    /// Workers tried since the last request to the leader.
    pub(crate) workers_tried: u32,
    /// Number of requests to the leader.
    pub(crate) leader_requests: u32,
    /// Number of times the invocation returned to the queue.
    pub(crate) waits: u32,
}

/// The gateway's next step after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    /// Try another worker, not one already tried.
    NextCandidate,
    /// Return to the queue and wait for the next free sandbox, because another request took the
    /// intended one first.
    WaitAgain,
    /// Send the leader `NeedCapacity`, wait for its response, then start over.
    NeedCapacity,
    /// All options are exhausted and nothing has run. The response is 429 if permits are missing,
    /// else 503.
    GiveUp {
        /// Whether the cause is a lack of permits, so that the client gets a throttling error.
        throttled: bool,
    },
    /// The function has run, or may have run: report the failure.
    Report,
}

/// Decides after a failed attempt. `attempts` includes the failed one. `others_left` says whether
/// an untried candidate is known.
pub(crate) fn after_failure(
    failure: AttemptFailure,
    attempts: AttemptCounts,
    others_left: bool,
) -> RetryDecision {
    let (throttled, lacks_permit) = match failure {
        AttemptFailure::LostAfterTaken => return RetryDecision::Report,
        AttemptFailure::NoPermit => (true, true),
        AttemptFailure::Fenced => (false, true),
        AttemptFailure::NoSandbox | AttemptFailure::Draining | AttemptFailure::LostBeforeTaken => {
            (false, false)
        }
    };
    if others_left && attempts.workers_tried <= OTHER_CANDIDATES_MAX {
        RetryDecision::NextCandidate
    } else if !lacks_permit && attempts.waits < WAITS_MAX {
        RetryDecision::WaitAgain
    } else if lacks_permit && attempts.leader_requests < NEED_CAPACITY_MAX {
        RetryDecision::NeedCapacity
    } else {
        RetryDecision::GiveUp { throttled }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [AttemptFailure; 6] = [
        AttemptFailure::NoPermit,
        AttemptFailure::NoSandbox,
        AttemptFailure::Fenced,
        AttemptFailure::Draining,
        AttemptFailure::LostBeforeTaken,
        AttemptFailure::LostAfterTaken,
    ];

    fn attempts(workers_tried: u32, leader_requests: u32) -> AttemptCounts {
        AttemptCounts {
            workers_tried,
            leader_requests,
            waits: 0,
        }
    }

    #[test]
    fn an_event_that_may_have_been_taken_is_never_sent_again() {
        for tried in 0..5 {
            let decision = after_failure(AttemptFailure::LostAfterTaken, attempts(tried, 0), true);
            assert_eq!(decision, RetryDecision::Report);
        }
    }

    #[test]
    fn two_other_workers_then_the_leader_then_the_end() {
        use RetryDecision::{GiveUp, NeedCapacity, NextCandidate};
        let no_permit = |a, left| after_failure(AttemptFailure::NoPermit, a, left);
        assert_eq!(no_permit(attempts(1, 0), true), NextCandidate);
        assert_eq!(no_permit(attempts(2, 0), true), NextCandidate);
        assert_eq!(no_permit(attempts(3, 0), true), NeedCapacity);
        assert_eq!(no_permit(attempts(1, 0), false), NeedCapacity);
        let end = attempts(1, NEED_CAPACITY_MAX);
        assert_eq!(no_permit(end, false), GiveUp { throttled: true });
        assert_eq!(
            after_failure(AttemptFailure::Fenced, end, false),
            GiveUp { throttled: false }
        );
    }

    /// A stale count of free sandboxes must not fail an invocation that still has time.
    #[test]
    fn an_invocation_that_finds_no_sandbox_waits_again() {
        for failure in [
            AttemptFailure::NoSandbox,
            AttemptFailure::Draining,
            AttemptFailure::LostBeforeTaken,
        ] {
            let mut a = attempts(1, NEED_CAPACITY_MAX);
            assert_eq!(after_failure(failure, a, false), RetryDecision::WaitAgain);
            a.waits = WAITS_MAX;
            assert_eq!(
                after_failure(failure, a, false),
                RetryDecision::GiveUp { throttled: false }
            );
        }
    }

    #[test]
    fn every_failure_comes_to_an_end() {
        for failure in ALL {
            let mut a = attempts(0, 0);
            let end = (0..1_000).find(|_| {
                a.workers_tried += 1;
                match after_failure(failure, a, true) {
                    RetryDecision::NextCandidate => false,
                    RetryDecision::WaitAgain => {
                        a = AttemptCounts {
                            workers_tried: 0,
                            waits: a.waits + 1,
                            ..a
                        };
                        false
                    }
                    RetryDecision::NeedCapacity => {
                        a = AttemptCounts {
                            workers_tried: 0,
                            leader_requests: a.leader_requests + 1,
                            ..a
                        };
                        false
                    }
                    RetryDecision::GiveUp { .. } | RetryDecision::Report => true,
                }
            });
            assert!(end.is_some(), "{failure:?}");
        }
    }
}
