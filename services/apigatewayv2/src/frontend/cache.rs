//! The state that each gateway caches per stage: issuer keys, authorizer responses and throttling
//! buckets. Every change to the stage resets it.

use hearth_apigateway_shared::authorizer::AuthorizerCache;
use hearth_apigateway_shared::jwt::IssuerKeyCache;
use hearth_kit::throttle::RateLimiters;

/// The cached state of one stage.
#[derive(Debug, Default)]
pub(crate) struct StageCache {
    pub(crate) keys: IssuerKeyCache,
    pub(crate) authorizers: AuthorizerCache,
    /// The token bucket of each route.
    pub(crate) limiters: RateLimiters,
}
