//! API keys, and the limits of usage plans and stages. Each gateway meters rates by itself: "Usage
//! plan throttling and quotas are not hard limits, and are applied on a best-effort basis."
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-api-usage-plans.html>

use hearth_kit::throttle::{RateLimit, RateLimiters};
use serde_json::Value;

use super::exchange::Exchange;
use super::rejection::GatewayRejection;
use super::routes::Route;
use crate::documents::{ApiKey, KeyValue, PlanKey, UsagePlan};
use crate::entity::Entity;
use crate::keys::digest;
use crate::plans::stages;
use crate::usage::try_consume_quota;

/// Reads a rate limit from the members named `rate` and `burst` of a settings object. Returns
/// `None`, meaning no limit, if either is missing.
fn rate_limit(of: Option<&Value>, rate: &str, burst: &str) -> Option<RateLimit> {
    let of = of?;
    let (per_s, burst) = (of.get(rate)?.as_f64()?, of.get(burst)?.as_f64()?);
    Some(RateLimit { per_s, burst })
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
    let of_stage = rate_limit(of_method, "throttlingRateLimit", "throttlingBurstLimit");
    let (api, stage) = (&exchange.address.api, &exchange.address.stage);
    let meters = exchange.cx.part::<RateLimiters>();
    if let Some(rate) = of_stage
        && !meters.admits(format!("{api}/{stage}/{method_key}"), rate, now_ms)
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
    let (meter, rate) = match rate_limit(of_method, "rateLimit", "burstLimit") {
        Some(rate) => (format!("{key}/{plan_id}/{method_key}"), Some(rate)),
        None => (
            format!("{key}/{plan_id}"),
            rate_limit(plan.get("throttle"), "rateLimit", "burstLimit"),
        ),
    };
    if rate.is_some_and(|rate| !meters.admits(meter, rate, now_ms)) {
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
