//! API keys, and the limits of usage plans and stages. Each gateway meters rates by itself: "Usage
//! plan throttling and quotas are not hard limits, and are applied on a best-effort basis."
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-api-usage-plans.html>

use std::collections::HashMap;

use parking_lot::Mutex;
use serde_json::Value;

use super::exchange::Exchange;
use super::rejection::GatewayRejection;
use super::routes::Route;
use crate::documents::{ApiKey, KeyValue, PlanKey, UsagePlan};
use crate::entity::Entity;
use crate::keys::digest;
use crate::plans::stages;
use crate::usage::try_consume_quota;

/// The maximum number of token buckets that a gateway keeps. The limit is Hearth's own.
const METERS_MAX: usize = 20_000;

/// The token buckets of a gateway.
#[derive(Debug, Default)]
pub(crate) struct RateLimiters {
    buckets: Mutex<HashMap<String, TokenBucket>>,
}

#[derive(Clone, Copy, Debug)]
struct TokenBucket {
    tokens: f64,
    at_ms: u64,
}

/// A rate in requests per second, and the burst size.
#[derive(Clone, Copy, Debug, PartialEq)]
struct RateLimit {
    per_s: f64,
    burst: f64,
}

impl RateLimit {
    /// Reads a rate limit from the members named `rate` and `burst` of a settings object. Returns
    /// `None`, meaning no limit, if either is missing.
    fn new(of: Option<&Value>, rate: &str, burst: &str) -> Option<Self> {
        let of = of?;
        let (per_s, burst) = (of.get(rate)?.as_f64()?, of.get(burst)?.as_f64()?);
        Some(Self { per_s, burst })
    }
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
    fn is_slow_enough(&self, key: String, rate: RateLimit, now_ms: u64) -> bool {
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

/// Returns the name of a method in the settings of a stage: `pets/{id}/GET`.
fn method_settings_key(exchange: &Exchange<'_>, route: &Route) -> String {
    let path = route.resource.path.trim_start_matches('/');
    format!("{path}/{}", exchange.method())
}

/// Returns the settings that a stage has for a method, and whether they are for this method alone.
pub(super) fn settings<'a>(exchange: &'a Exchange<'_>, route: &Route) -> Option<(&'a Value, bool)> {
    let settings = exchange.stage.map("methodSettings")?;
    let configured = settings.get(&method_settings_key(exchange, route));
    let configured = configured.map(|configured| (configured, true));
    configured.or_else(|| Some((settings.get("*/*")?, false)))
}

/// Checks the API key of a request, and all rates and quotas.
pub(super) fn check(exchange: &mut Exchange<'_>, route: &Route) -> Result<(), GatewayRejection> {
    let now_ms = exchange.cx.platform.unix_ms();
    let (path, method) = (&route.resource.path, exchange.method().to_owned());
    let method_key = method_settings_key(exchange, route);
    let of_method = settings(exchange, route).map(|(settings, _)| settings);
    let of_stage = RateLimit::new(of_method, "throttlingRateLimit", "throttlingBurstLimit");
    let (api, stage) = (&exchange.address.api, &exchange.address.stage);
    let meters = exchange.cx.part::<RateLimiters>();
    if let Some(rate) = of_stage
        && !meters.is_slow_enough(format!("{api}/{stage}/{method_key}"), rate, now_ms)
    {
        return Err(GatewayRejection::throttled());
    }
    if !route.method.shown.is("apiKeyRequired") {
        return Ok(());
    }
    let (value, key, plan) = key(exchange).ok_or_else(GatewayRejection::no_key)?;
    let plan_id = plan.text("id").unwrap_or_default().to_owned();
    let mut served = stages(&plan).filter(|one| is_request_stage(one, exchange));
    let throttle = served.next().and_then(|one| one.get("throttle"));
    let of_method = throttle.and_then(|throttle| throttle.get(format!("{path}/{method}")));
    let (meter, rate) = match RateLimit::new(of_method, "rateLimit", "burstLimit") {
        Some(rate) => (format!("{key}/{plan_id}/{method_key}"), Some(rate)),
        None => (
            format!("{key}/{plan_id}"),
            RateLimit::new(plan.get("throttle"), "rateLimit", "burstLimit"),
        ),
    };
    if rate.is_some_and(|rate| !meters.is_slow_enough(meter, rate, now_ms)) {
        return Err(GatewayRejection::throttled());
    }
    if !try_consume_quota(exchange.cx, &key, &plan_id, plan.map("quota")) {
        return Err(GatewayRejection::quota_exceeded());
    }
    let identity = &mut exchange.context["identity"];
    identity["apiKey"] = value.into();
    identity["apiKeyId"] = key.into();
    Ok(())
}

/// Whether a plan's stage is the request's stage.
fn is_request_stage(stage: &Value, exchange: &Exchange<'_>) -> bool {
    let address = &exchange.address;
    stage["apiId"] == *address.api && stage["stage"] == *address.stage
}

/// Returns the API key of a request: its value, its id, and the usage plan with which it may use
/// the stage.
fn key(exchange: &Exchange<'_>) -> Option<(String, String, Entity)> {
    let cx = exchange.cx;
    let of_authorizer = exchange.program.api.text("apiKeySource") == Some("AUTHORIZER");
    let value = if of_authorizer {
        exchange.context["identity"]["apiKey"].as_str()
    } else {
        exchange.named_header("x-api-key")
    }?;
    let id = cx
        .watched::<KeyValue>(&digest(value))?
        .text("id")?
        .to_owned();
    let key = cx.watched::<ApiKey>(&id).filter(|key| key.is("enabled"));
    key?;
    let links = cx
        .platform
        .mirror()
        .all::<PlanKey>(cx.account(), &format!("{id}/"));
    let mut plans = links
        .iter()
        .filter_map(|(_, link)| cx.watched::<UsagePlan>(link.text("plan")?));
    let plan = plans.find(|plan| stages(plan).any(|stage| is_request_stage(stage, exchange)))?;
    Some((value.to_owned(), id, Entity::clone(&plan)))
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
        ] {
            assert_eq!(
                meters.is_slow_enough("k".to_owned(), rate, now_ms),
                is_allowed
            );
        }
    }
}
