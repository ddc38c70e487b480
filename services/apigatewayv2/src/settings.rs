//! The gateways' mirrored views of API settings, stages and domains, which are used to serve client
//! requests.

use std::collections::BTreeMap;

use hearth_aws_protocol::cors::CorsRule;
use hearth_kit::throttle::RateLimit;
use serde_json::Value;

use crate::documents::{MemberMap, pairs, text, texts};
use crate::frontend::cache::StageCache;

#[derive(Debug)]
pub(crate) struct ApiSettingsView {
    pub(crate) id: String,
    pub(crate) is_websocket: bool,
    /// Whether clients must use a custom domain.
    pub(crate) needs_domain: bool,
    /// The expression that selects the route of a message, for WebSockets.
    pub(crate) selection: String,
    pub(crate) cors: Option<CorsRule>,
}

fn is_true(members: &MemberMap, name: &str) -> bool {
    members.get(name) == Some(&Value::Bool(true))
}

fn string(members: &MemberMap, name: &str) -> String {
    text(members, name).unwrap_or_default().to_owned()
}

impl ApiSettingsView {
    pub(crate) fn new(id: String, members: &MemberMap) -> Self {
        let cors = members.get("CorsConfiguration").and_then(Value::as_object);
        Self {
            id,
            is_websocket: text(members, "ProtocolType") == Some("WEBSOCKET"),
            needs_domain: is_true(members, "DisableExecuteApiEndpoint"),
            selection: string(members, "RouteSelectionExpression"),
            cors: cors.filter(|cors| !cors.is_empty()).map(|cors| CorsRule {
                has_credentials: is_true(cors, "AllowCredentials"),
                headers: texts(cors.get("AllowHeaders")),
                methods: texts(cors.get("AllowMethods")),
                origins: texts(cors.get("AllowOrigins")),
                exposed: texts(cors.get("ExposeHeaders")),
                max_age_s: cors.get("MaxAge").and_then(Value::as_i64),
            }),
        }
    }
}

/// A stage of an API.
#[derive(Debug, Default)]
pub(crate) struct StageView {
    pub(crate) name: String,
    /// The ID of the deployment. Empty for a stage without one.
    pub(crate) deployment: String,
    pub(crate) variables: BTreeMap<String, String>,
    /// The ARN of the log group for access logs, and the format of their lines.
    pub(crate) access_log: Option<(String, String)>,
    pub(crate) throttles: StageThrottles,
    pub(crate) cache: StageCache,
}

/// The rate limits of a stage.
#[derive(Debug, Default)]
pub(crate) struct StageThrottles {
    pub(crate) default: Option<RateLimit>,
    /// The limits of routes, by route key.
    pub(crate) routes: BTreeMap<String, RateLimit>,
}

/// Reads the rate limit of a route's settings. A burst is never smaller than one second's requests.
fn rate_limit(settings: Option<&Value>) -> Option<RateLimit> {
    let settings = settings?;
    let number = |name: &str| settings.get(name).and_then(Value::as_f64);
    let burst = number("ThrottlingBurstLimit");
    let per_s = number("ThrottlingRateLimit").or(burst)?;
    let burst = burst.unwrap_or(per_s).max(per_s);
    Some(RateLimit { per_s, burst })
}

impl StageView {
    /// Whether the throttle of a route admits one more request or message.
    pub(crate) fn admits(&self, route: &str, now_ms: u64) -> bool {
        let throttle = self.throttles.routes.get(route);
        let throttle = throttle.or(self.throttles.default.as_ref());
        throttle.is_none_or(|rate| self.cache.limiters.admits(route.to_owned(), *rate, now_ms))
    }

    pub(crate) fn new(members: &MemberMap) -> Self {
        let log = members.get("AccessLogSettings").and_then(Value::as_object);
        let log = log.and_then(|log| {
            let destination = text(log, "DestinationArn")?.trim_end_matches(":*");
            Some((destination.to_owned(), string(log, "Format")))
        });
        let routes = members.get("RouteSettings").and_then(Value::as_object);
        let routes = routes.into_iter().flatten();
        Self {
            name: string(members, "StageName"),
            deployment: string(members, "DeploymentId"),
            variables: pairs(members.get("StageVariables")),
            access_log: log,
            throttles: StageThrottles {
                default: rate_limit(members.get("DefaultRouteSettings")),
                routes: routes
                    .filter_map(|(key, value)| Some((key.clone(), rate_limit(Some(value))?)))
                    .collect(),
            },
            cache: StageCache::default(),
        }
    }
}

/// A custom domain.
#[derive(Debug)]
pub(crate) struct DomainView {
    pub(crate) name: String,
    /// The API mappings by their path, which has no leading or trailing slash.
    pub(crate) mappings: BTreeMap<String, DomainApiMapping>,
}

/// A mapping of a path of a domain to a stage of an API.
#[derive(Debug)]
pub(crate) struct DomainApiMapping {
    pub(crate) api: String,
    pub(crate) stage: String,
}

impl DomainView {
    pub(crate) fn new<'m>(name: String, mappings: impl Iterator<Item = &'m MemberMap>) -> Self {
        let mappings = mappings.map(|mapping| {
            let (api, stage) = (string(mapping, "ApiId"), string(mapping, "Stage"));
            (
                string(mapping, "ApiMappingKey"),
                DomainApiMapping { api, stage },
            )
        });
        Self {
            name,
            mappings: mappings.collect(),
        }
    }
}
