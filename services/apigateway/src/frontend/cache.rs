//! The stage cache: integration responses, held in each gateway's memory.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-caching.html>
//!
//! A cached response is tied to one deployment and one revision of the stage. So all gateways
//! invalidate it when the stage is written.

use std::sync::Arc;

use bytes::Bytes;
use hearth_core::bounded::cache::{Cache, Weighter};
use hearth_kit::StreamedInvocation;
use http::header::{ACCEPT, CACHE_CONTROL, HeaderValue, WARNING};
use http::{Method, Response};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::exchange::Exchange;
use super::integrate;
use super::rejection::GatewayRejection;
use super::routes::Route;
use super::usage::settings;

/// The maximum bytes of cached responses per gateway. The limit is Hearth's own.
const CACHE_BYTES: usize = 64 << 20;
/// The overhead of a cached response in bytes, for its headers and its cache slot.
const ENTRY_BYTES: usize = 1 << 10;
/// "The maximum size of a response that can be cached is 1048576 bytes."
const RESPONSE_MAX_BYTES: usize = 1_048_576;
/// "The default TTL value for API caching is 300 seconds. The maximum TTL value is 3600 seconds."
const TTL_S: u64 = 300;
const TTL_MAX_S: u64 = 3_600;
/// The IAM action that lets a client invalidate a cached response.
const ACTION: &str = "execute-api:InvalidateCache";
const IGNORED: &str = "199 Cache-control headers were ignored because the caller was unauthorized.";

/// A response and its expiry time.
type CachedResponse = Arc<(u64, Response<Bytes>)>;

/// A gateway's cached responses.
#[derive(Debug, Default)]
pub(crate) struct ResponseCache(Cache<String, CachedResponse, CACHE_BYTES, ByteWeighter>);

#[derive(Clone, Default)]
struct ByteWeighter;

impl Weighter<String, CachedResponse> for ByteWeighter {
    fn weight(&self, key: &String, retained: &CachedResponse) -> u64 {
        let headers = retained.1.headers().iter();
        let headers: usize = headers
            .map(|(name, value)| name.as_str().len() + value.len())
            .sum();
        let bytes = ENTRY_BYTES + key.len() + headers + retained.1.body().len();
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }
}

/// Serves a request from the cache, or from its method's integration.
pub(super) async fn respond(
    exchange: &Exchange<'_>,
    route: &Route,
) -> Result<Response<Bytes>, GatewayRejection> {
    let Some((settings, ttl_ms)) = caching(exchange, route) else {
        return integrate::integration_response(exchange, route).await;
    };
    let wants_new = exchange
        .header(&CACHE_CONTROL)
        .is_some_and(|value| value.contains("max-age=0"));
    let is_denied = wants_new && !may_invalidate(exchange, settings);
    let strategy = settings["unauthorizedCacheControlHeaderStrategy"].as_str();
    if is_denied && strategy == Some("FAIL_WITH_403") {
        return Err(GatewayRejection::denied("Forbidden"));
    }
    let (responses, key) = (exchange.cx.part::<ResponseCache>(), key(exchange, route));
    let now_ms = exchange.cx.platform.unix_ms();
    let known = responses.0.get(&key).filter(|retained| retained.0 > now_ms);
    let mut response = match known.filter(|_| !wants_new || is_denied) {
        Some(retained) => retained.1.clone(),
        None => {
            let response = integrate::integration_response(exchange, route).await?;
            let is_whole = response.extensions().get::<StreamedInvocation>().is_none();
            let is_small = response.body().len() <= RESPONSE_MAX_BYTES;
            if is_whole && is_small && !response.status().is_server_error() {
                let until_ms = now_ms + ttl_ms;
                responses
                    .0
                    .insert(key, Arc::new((until_ms, response.clone())));
            }
            response
        }
    };
    if is_denied && strategy != Some("SUCCEED_WITHOUT_RESPONSE_HEADER") {
        let warning = HeaderValue::from_static(IGNORED);
        response.headers_mut().insert(WARNING, warning);
    }
    Ok(response)
}

/// Returns a method's settings and the TTL of its responses, or `None` if they are not cached.
fn caching<'a>(exchange: &'a Exchange<'_>, route: &Route) -> Option<(&'a Value, u64)> {
    if !exchange.stage.is("cacheClusterEnabled") {
        return None;
    }
    let (settings, is_own) = settings(exchange, route)?;
    // "When you enable caching for a stage, only GET methods have caching enabled by default."
    let is_usual = is_own || exchange.head.method == Method::GET;
    let ttl_s = settings["cacheTtlInSeconds"].as_u64();
    let ttl_ms = ttl_s.unwrap_or(TTL_S).min(TTL_MAX_S) * 1_000;
    let is_cached = settings["cachingEnabled"] == true && is_usual && ttl_ms > 0;
    is_cached.then_some((settings, ttl_ms))
}

/// Whether the client may invalidate a cached response.
fn may_invalidate(exchange: &Exchange<'_>, settings: &Value) -> bool {
    if settings["requireAuthorizationForCacheControl"] == false {
        return true;
    }
    let signer = exchange.signer.as_ref();
    signer.is_some_and(|signer| signer.permissions.check(ACTION, &exchange.arn()).is_ok())
}

/// Returns the cache key. It always includes the path, the body and the accepted type, so that no
/// client gets the response to a different request.
fn key(exchange: &Exchange<'_>, route: &Route) -> String {
    let (address, stage) = (&exchange.address, &exchange.stage);
    let canary = stage.map("canarySettings");
    let is_shared = canary.is_some_and(|canary| canary.get("useStageCache") == Some(&true.into()));
    let deployment = if is_shared {
        stage.get("deploymentId")
    } else {
        exchange.context.get("deploymentId")
    };
    let mapping_input = exchange.mapping_input(&route.parameters, &exchange.context);
    let parameters = route.method.integration.cache_keys.iter();
    // Harmless: only a mapping of the body can fail, and the key has the body's digest.
    let parameters: Vec<_> = parameters
        .map(|mapping| mapping.values(&mapping_input).ok())
        .collect();
    let body = (!exchange.body.is_empty()).then(|| Sha256::digest(&exchange.body).to_vec());
    let accept = exchange.header(&ACCEPT);
    json!([
        address.api,
        address.stage,
        stage.get("revision"),
        deployment,
        exchange.method(),
        address.path,
        parameters,
        accept,
        body,
    ])
    .to_string()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use hearth_kit::testing::merged;
    use hearth_kit::{Context, InMemoryPlatform, InvocationOutput};
    use serde_json::json;

    use crate::frontend::tests::{FUNCTION, deploy, proxy, sam, send};
    use crate::tests::{call, platform};

    /// Adds a function that returns its invocation count.
    fn counting(memory: &InMemoryPlatform) {
        let count = Arc::new(AtomicU32::new(0));
        memory.function(FUNCTION, move |_| {
            let number = count.fetch_add(1, Ordering::Relaxed);
            let payload = json!({ "statusCode": 200, "body": number.to_string() });
            InvocationOutput {
                payload: payload.to_string().into(),
                is_error: false,
            }
        });
    }

    fn patch(cx: &Context, api: &str, patches: &[(&str, &str)]) {
        let patches = patches.iter();
        let patches: Vec<_> = patches
            .map(|(path, value)| json!({ "op": "replace", "path": path, "value": value }))
            .collect();
        let stage = json!({ "restApiId": api, "stageName": "dev", "patchOperations": patches });
        call(cx, "UpdateStage", stage);
    }

    #[test]
    fn responses_are_cached_for_their_time_and_their_parameters() {
        let (memory, cx) = platform();
        counting(&memory);
        let mut cached = proxy();
        cached["x-amazon-apigateway-integration"]["cacheKeyParameters"] =
            json!(["method.request.querystring.a"]);
        let path = json!({ "get": cached, "post": proxy() });
        let api = deploy(&cx, &sam(json!({ "/pets/{id}": path })));
        let request = |method: &str, path: &str, headers: &[(&str, &str)]| {
            let response = send(&cx, &api, method, path, headers, "");
            let warning = response.headers().contains_key("warning");
            let text = String::from_utf8(response.body().to_vec()).unwrap();
            (text.parse::<u32>().unwrap_or(u32::MAX), warning)
        };
        let get = |path: &str| request("GET", path, &[]).0;
        assert_eq!((get("/dev/pets/1"), get("/dev/pets/1")), (0, 1), "no cache");
        let enabled = [
            ("/cacheClusterEnabled", "true"),
            ("/*/*/caching/enabled", "true"),
            ("/*/*/caching/ttlInSeconds", "60"),
        ];
        patch(&cx, &api, &enabled);
        for (path, number) in [
            ("/dev/pets/1", 2),
            ("/dev/pets/1", 2),
            ("/dev/pets/1?b=1", 2),
            ("/dev/pets/1?a=1", 3),
            ("/dev/pets/1?a=2&a=1", 4),
            ("/dev/pets/2", 5),
            ("/dev/pets/1", 2),
        ] {
            assert_eq!(get(path), number, "{path}");
        }
        assert_eq!(
            request("POST", "/dev/pets/1", &[]).0,
            6,
            "only GET is usual"
        );
        assert_eq!(request("POST", "/dev/pets/1", &[]).0, 7);

        // A client that may not invalidate the cache gets the cached response despite `max-age=0`.
        let new = [("cache-control", "max-age=0")];
        assert_eq!(request("GET", "/dev/pets/1", &new), (2, true));
        let stage = json!({ "restApiId": api, "stageName": "dev" });
        call(&cx, "FlushStageCache", stage.clone());
        assert_eq!((get("/dev/pets/1"), get("/dev/pets/1")), (8, 8));
        let rejected = "/*/*/caching/unauthorizedCacheControlHeaderStrategy";
        patch(&cx, &api, &[(rejected, "FAIL_WITH_403")]);
        assert_eq!(request("GET", "/dev/pets/1", &new).0, u32::MAX);
        let open = "/*/*/caching/requireAuthorizationForCacheControl";
        patch(&cx, &api, &[(open, "false")]);
        assert_eq!(get("/dev/pets/1"), 9);
        assert_eq!(request("GET", "/dev/pets/1", &new), (10, false));
        assert_eq!(get("/dev/pets/1"), 10);
        memory.advance(60_000);
        assert_eq!(get("/dev/pets/1"), 11);

        let shown = call(&cx, "GetStage", merged(&stage, json!({})));
        assert!(shown.get("revision").is_none());
    }
}
