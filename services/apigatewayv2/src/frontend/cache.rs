//! The state that each gateway caches per stage: issuer keys, authorizer responses and throttling
//! buckets. Every change to the stage resets it.

use std::collections::HashMap;

use hearth_apigateway_shared::authorizer::AuthorizerCache;
use hearth_apigateway_shared::jwt::IssuerKeyCache;
use parking_lot::Mutex;

use crate::settings::Throttle;

/// The cached state of one stage.
#[derive(Debug, Default)]
pub(crate) struct StageCache {
    pub(crate) keys: IssuerKeyCache,
    pub(crate) authorizers: AuthorizerCache,
    /// The token bucket of each route: the time of its last update, and the tokens left.
    tokens: Mutex<HashMap<String, (u64, f64)>>,
}

impl StageCache {
    /// Whether a request may start now. The rule is a token bucket, as on AWS.
    pub(crate) fn admits(&self, route: &str, throttle: Throttle, now_ms: u64) -> bool {
        let mut tokens = self.tokens.lock();
        let max = throttle.burst.max(throttle.rate).max(0.0);
        let (at_ms, left) = tokens.get(route).copied().unwrap_or((now_ms, max));
        let passed_ms = u32::try_from(now_ms.saturating_sub(at_ms)).unwrap_or(u32::MAX);
        let left = (left + throttle.rate * f64::from(passed_ms) / 1_000.0).min(max);
        let is_admitted = left >= 1.0;
        let left = if is_admitted { left - 1.0 } else { left };
        tokens.insert(route.to_owned(), (now_ms, left));
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_admitted_and_then_the_rate() {
        let cache = StageCache::default();
        let throttle = Throttle {
            rate: 2.0,
            burst: 3.0,
        };
        let admitted = |now_ms| {
            (0..9)
                .filter(|_| cache.admits("a", throttle, now_ms))
                .count()
        };
        assert_eq!(
            [
                admitted(0),
                admitted(500),
                admitted(1_500),
                admitted(99_000)
            ],
            [3, 1, 2, 3]
        );
    }
}
