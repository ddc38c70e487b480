//! The state that each gateway caches per stage: issuer keys, authorizer responses and throttling
//! buckets. Every change to the stage resets it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hearth_apigateway_shared::jwt::IssuerKeyCache;
use serde_json::{Map, Value};

use crate::settings::Throttle;

/// The maximum number of cached authorizer responses per stage. The limit is Hearth's own.
const RESPONSES_MAX: usize = 10_000;

/// Values by name, each with a time in milliseconds since 1970.
type TimestampedMap<T> = Mutex<HashMap<String, (u64, T)>>;

/// The cached state of one stage.
#[derive(Debug, Default)]
pub(crate) struct StageCache {
    pub(crate) keys: IssuerKeyCache,
    /// Authorizer responses and their expiry times.
    authorizer_responses: TimestampedMap<Arc<Map<String, Value>>>,
    /// The token bucket of each route: the time of its last update, and the tokens left.
    tokens: TimestampedMap<f64>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl StageCache {
    pub(crate) fn cached_authorizer_response(
        &self,
        identity: &str,
        now_ms: u64,
    ) -> Option<Arc<Map<String, Value>>> {
        let responses = lock(&self.authorizer_responses);
        let (ends_ms, response) = responses.get(identity)?;
        (now_ms < *ends_ms).then(|| Arc::clone(response))
    }

    /// Caches an authorizer response, evicting the oldest ones if needed.
    pub(crate) fn cache_authorizer_response(
        &self,
        identity: String,
        now_ms: u64,
        ends_ms: u64,
        response: Arc<Map<String, Value>>,
    ) {
        let mut responses = lock(&self.authorizer_responses);
        if responses.len() >= RESPONSES_MAX {
            responses.retain(|_, (ends_ms, _)| *ends_ms > now_ms);
        }
        if responses.len() >= RESPONSES_MAX {
            responses.clear();
        }
        responses.insert(identity, (ends_ms, response));
    }

    /// Whether a request may start now. The rule is a token bucket, as on AWS.
    pub(crate) fn admits(&self, route: &str, throttle: Throttle, now_ms: u64) -> bool {
        let mut tokens = lock(&self.tokens);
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

    #[test]
    fn responses_end_in_time() {
        let cache = StageCache::default();
        cache.cache_authorizer_response("a".to_owned(), 0, 10, Arc::default());
        assert!(
            cache.cached_authorizer_response("a", 9).is_some()
                && cache.cached_authorizer_response("a", 10).is_none()
        );
    }
}
