//! Retryable errors and the retry schedule.

use hearth_core::Backoff;

/// The schedule: three attempts, like AWS's own clients. The pauses between them are at most 100 ms
/// and 200 ms, because an event's completion waits for the call.
pub(crate) const BACKOFF: Backoff = Backoff::from_millis(100, 1_000);
pub(crate) const ATTEMPTS: u32 = 3;

/// Error codes for throttling and server errors, which are retried whatever the HTTP status is. The
/// list has the codes that AWS's SDKs retry, SQS's own codes, and the per-event codes that
/// EventBridge returns with status 200. `LimitExceededException` is left out, because for most
/// services it does not mean throttling.
const RETRYABLE: &[&str] = &[
    "BandwidthLimitExceeded",
    "EC2ThrottledException",
    "OverLimit",
    "PriorRequestNotComplete",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
    "TransactionInProgressException",
    "InternalError",
    "InternalException",
    "InternalFailure",
    "ServiceUnavailable",
];

/// Whether the same request may succeed a moment later.
pub(crate) fn is_retryable_error(status: u16, code: &str) -> bool {
    // These are Request Timeout, Too Many Requests, and all server errors.
    matches!(status, 408 | 429 | 500..) || RETRYABLE.contains(&code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttles_and_faults_pass_and_rejections_stay() {
        for (status, code, expected) in [
            (500, "", true),
            (503, "SlowDown", true),
            (429, "", true),
            (408, "", true),
            (400, "ThrottlingException", true),
            (403, "RequestThrottled", true),
            (200, "InternalFailure", true),
            (200, "AccessDeniedException", false),
            (400, "QueueDoesNotExist", false),
            (400, "", false),
            (403, "AccessDenied", false),
            (307, "", false),
        ] {
            assert_eq!(
                is_retryable_error(status, code),
                expected,
                "{status} {code}"
            );
        }
    }

    #[test]
    fn pauses_are_short_and_two() {
        for random_bits in [0, 7, u64::MAX] {
            let pauses: Vec<_> = (0..ATTEMPTS - 1)
                .map(|earlier| BACKOFF.jittered(earlier, random_bits))
                .collect();
            assert_eq!(pauses.len(), 2);
            assert!((50..=100).contains(&pauses[0].as_millis()));
            assert!((100..=200).contains(&pauses[1].as_millis()));
        }
    }
}
