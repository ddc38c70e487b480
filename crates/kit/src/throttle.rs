//! Rate limits. The rule is a token bucket, as on AWS.

use std::collections::HashMap;

use parking_lot::Mutex;

/// The maximum number of token buckets in one set. The limit is Hearth's own.
const METERS_MAX: usize = 20_000;

/// A set of token buckets.
#[derive(Debug, Default)]
pub struct RateLimiters {
    buckets: Mutex<HashMap<String, TokenBucket>>,
}

#[derive(Clone, Copy, Debug)]
struct TokenBucket {
    tokens: f64,
    at_ms: u64,
}

/// A rate in requests per second, and the burst size.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateLimit {
    pub per_s: f64,
    pub burst: f64,
}

impl TokenBucket {
    /// Takes a token, if there is one.
    fn take(&mut self, rate: RateLimit, now_ms: u64) -> bool {
        let passed_ms = u32::try_from(now_ms.saturating_sub(self.at_ms)).unwrap_or(u32::MAX);
        let refilled = self.tokens + f64::from(passed_ms) / 1_000.0 * rate.per_s;
        (self.tokens, self.at_ms) = (refilled.min(rate.burst), now_ms);
        let has = self.tokens >= 1.0;
        if has {
            self.tokens -= 1.0;
        }
        has
    }
}

impl RateLimiters {
    /// Whether a request may start now. If so, it takes a token from the bucket of `key`.
    pub fn admits(&self, key: String, rate: RateLimit, now_ms: u64) -> bool {
        let mut buckets = self.buckets.lock();
        if buckets.len() >= METERS_MAX {
            // Evict buckets that have been idle for a minute. At any practical rate they are full
            // again, so no state is lost.
            buckets.retain(|_, bucket| now_ms.saturating_sub(bucket.at_ms) < 60_000);
        }
        if buckets.len() >= METERS_MAX {
            buckets.clear();
        }
        let full = TokenBucket {
            tokens: rate.burst,
            at_ms: now_ms,
        };
        buckets.entry(key).or_insert(full).take(rate, now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_refills_at_its_rate() {
        let (meters, rate) = (
            RateLimiters::default(),
            RateLimit {
                per_s: 2.0,
                burst: 3.0,
            },
        );
        for (now_ms, is_allowed) in [
            (0, true),
            (0, true),
            (0, true),
            (0, false),
            (400, false),
            (500, true),
            (500, false),
            (9_000, true),
            (9_000, true),
            (9_000, true),
            (9_000, false),
        ] {
            assert_eq!(meters.admits("k".to_owned(), rate, now_ms), is_allowed);
        }
    }
}
