//! JWT authorizers: the signature of a token, its claims and its scopes. The issuer's discovery
//! document leads to the keys. Source:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-jwt-authorizer.html>

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hearth_kit::Context;
use http::Request;
use jsonwebtoken::jwk::JwkSet;
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use parking_lot::Mutex;
use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::macros::format_description;

/// "API Gateway can cache the public key for two hours."
const KEYS_MS: u64 = 2 * 3_600_000;
/// The minimum interval between two fetches of an issuer's keys. The limit is Hearth's own: a
/// client with made-up keys must not trigger a request to the issuer each time, and an unresponsive
/// issuer must not delay every request.
const AGAIN_MS: u64 = 30_000;

/// How far an issuer's clock may be ahead of this gateway's, in seconds. This also covers tokens
/// issued by other gateways. The limit is Hearth's own.
const AHEAD_S: f64 = 60.0;

/// The maximum number of issuers with cached keys. The limit is Hearth's own.
const ISSUERS_MAX: usize = 1_000;

/// A cache of signing keys, by issuer.
#[derive(Debug, Default)]
pub struct IssuerKeyCache(Mutex<HashMap<String, CachedKeys>>);

/// The cached keys of an issuer. Times are milliseconds since 1970.
#[derive(Clone, Debug, Default)]
struct CachedKeys {
    /// The time of the last attempt to fetch the keys.
    tried_ms: u64,
    /// When these keys were fetched.
    read_ms: u64,
    /// The keys, if a fetch has ever succeeded.
    keys: Option<Arc<JwkSet>>,
}

impl IssuerKeyCache {
    fn of(&self, issuer: &str) -> Option<CachedKeys> {
        let all = self.0.lock();
        all.get(issuer).cloned()
    }

    fn keep(&self, issuer: &str, cache: CachedKeys) {
        let mut all = self.0.lock();
        if all.len() >= ISSUERS_MAX && !all.contains_key(issuer) {
            all.clear();
        }
        all.insert(issuer.to_owned(), cache);
    }
}

/// The reason why a token is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenRejection {
    /// The token is invalid. The string is the reason reported in the `WWW-Authenticate` header.
    Invalid(&'static str),
    /// The token has expired. REST APIs have a separate message for this.
    Expired,
    /// The token lacks the scopes of the route.
    Scope,
}

/// The issuer and the audience of an authorizer, and the scopes of a route.
#[derive(Clone, Copy, Debug)]
pub struct TokenRequirements<'a> {
    /// The expected value of the `iss` claim.
    pub issuer: &'a str,
    /// The `aud` claim must contain one of these values. If empty, any value is valid.
    pub audience: &'a [String],
    /// The token must have one of these scopes. If empty, none is required.
    pub scopes: &'a [String],
}

/// Validates a token and returns its claims.
///
/// # Errors
/// The token is not valid for this issuer, audience and scopes.
pub async fn check(
    cx: &Context,
    cache: &IssuerKeyCache,
    token: &str,
    requirements: TokenRequirements<'_>,
) -> Result<Map<String, Value>, TokenRejection> {
    let header =
        decode_header(token).map_err(|_| TokenRejection::Invalid("the token is malformed"))?;
    // "Currently, only RSA-based algorithms are supported."
    if !matches!(
        header.alg,
        Algorithm::RS256 | Algorithm::RS384 | Algorithm::RS512
    ) {
        return Err(TokenRejection::Invalid(
            "the signing method is not supported",
        ));
    }
    let id = header.kid.as_deref().unwrap_or_default();
    let keys = keys(cx, cache, requirements.issuer, id).await;
    let keys = keys.ok_or(TokenRejection::Invalid("the issuer's keys cannot be read"))?;
    // Harmless: a token whose key is unusable is rejected below.
    let key = keys
        .find(id)
        .and_then(|key| DecodingKey::from_jwk(key).ok());
    let key = key.ok_or(TokenRejection::Invalid("the token has an unknown key"))?;
    // Disable the JWT library's expiry check, because it uses its own clock instead of the
    // platform's. `validate_claims` checks the times.
    let mut validation = Validation::new(header.alg);
    validation.validate_exp = false;
    validation.validate_aud = false;
    validation.required_spec_claims.clear();
    let read = decode::<Map<String, Value>>(token, &key, &validation);
    let read = read.map_err(|_| TokenRejection::Invalid("the signature is invalid"))?;
    validate_claims(&read.claims, requirements, cx.platform.unix_ms())?;
    Ok(read.claims)
}

/// Returns a token's issuer without validating the token.
pub fn issuer(token: &str) -> Option<String> {
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    // Harmless: a malformed token has no issuer, so the caller rejects it.
    let claims: Value = hearth_core::json::from_slice(&payload).ok()?;
    claims.get("iss")?.as_str().map(str::to_owned)
}

/// Returns the token in the value of an identity source, which may start with `Bearer`.
pub fn bearer_token(sent: &str) -> &str {
    match sent.trim().split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => sent.trim(),
    }
}

/// Returns the keys of an issuer. They are fetched again after two hours, or for an unknown key.
async fn keys(cx: &Context, cache: &IssuerKeyCache, issuer: &str, id: &str) -> Option<Arc<JwkSet>> {
    let now_ms = cx.platform.unix_ms();
    let known = cache.of(issuer);
    if let Some(known) = &known {
        let has_key = known
            .keys
            .as_ref()
            .is_some_and(|keys| keys.find(id).is_some());
        let is_good = has_key && now_ms.saturating_sub(known.read_ms) < KEYS_MS;
        if is_good || now_ms.saturating_sub(known.tried_ms) < AGAIN_MS {
            return known.keys.clone();
        }
    }
    let discovery = format!(
        "{}/.well-known/openid-configuration",
        issuer.trim_end_matches('/')
    );
    let read = async {
        let discovery = read(cx, &discovery).await?;
        let url = discovery["jwks_uri"].as_str();
        let url = url.ok_or_else(|| "the discovery document has no jwks_uri".to_owned())?;
        serde_json::from_value::<JwkSet>(read(cx, url).await?)
            .map_err(|_| "the key set is invalid".to_owned())
    };
    let read = read
        .await
        .inspect_err(
            |cause| tracing::info!(issuer, %cause, "the keys of a JWT issuer cannot be read"),
        )
        .ok()
        .map(Arc::new);
    // Read the clock again, because a failed fetch may have taken a long time.
    let tried_ms = cx.platform.unix_ms();
    let new = match read {
        Some(keys) => CachedKeys {
            tried_ms,
            read_ms: now_ms,
            keys: Some(keys),
        },
        // Keep the old keys if the fetch fails, so that a brief outage of the issuer does not lock
        // out all clients.
        None => CachedKeys {
            tried_ms,
            ..known.unwrap_or_default()
        },
    };
    cache.keep(issuer, new.clone());
    new.keys
}

/// Fetches a JSON document. The error is the cause, for the log.
async fn read(cx: &Context, uri: &str) -> Result<Value, String> {
    let request = Request::get(uri).header("accept", "application/json");
    let request = request
        .body(Bytes::new())
        .map_err(|error| error.to_string())?;
    let response = cx.platform.fetch(cx, request).await;
    let response = response.map_err(|error| error.to_string())?;
    if !response.status().is_success() {
        return Err(format!("the response has the status {}", response.status()));
    }
    hearth_core::json::from_slice(response.body())
        .map_err(|_| "the response is not JSON".to_owned())
}

/// Returns the values of a claim that is a string or a list. Scopes are separated by spaces.
fn claim_values(claim: Option<&Value>) -> Vec<&str> {
    match claim {
        Some(Value::String(text)) => vec![text],
        Some(Value::Array(list)) => list.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

/// Checks the claims of a token with a valid signature.
fn validate_claims(
    claims: &Map<String, Value>,
    requirements: TokenRequirements<'_>,
    now_ms: u64,
) -> Result<(), TokenRejection> {
    let invalid = |text| Err(TokenRejection::Invalid(text));
    if claims.get("iss").and_then(Value::as_str) != Some(requirements.issuer) {
        return invalid("the token has another issuer");
    }
    // "API Gateway validates client_id only if aud is not present."
    let audience = claims.get("aud").or_else(|| claims.get("client_id"));
    let audience = claim_values(audience);
    let is_match = |claimed: &String| audience.contains(&claimed.as_str());
    if !requirements.audience.is_empty() && !requirements.audience.iter().any(is_match) {
        return invalid("the token has another audience");
    }
    let seconds = |name: &str| claims.get(name).and_then(Value::as_f64);
    let now = f64::from(u32::try_from(now_ms / 1_000).unwrap_or(u32::MAX));
    match seconds("exp") {
        None => return invalid("the token has no end"),
        Some(end) if end <= now => return Err(TokenRejection::Expired),
        Some(_) => {}
    }
    if ["nbf", "iat"]
        .into_iter()
        .filter_map(seconds)
        .any(|from| from > now + AHEAD_S)
    {
        return invalid("the token is not valid yet");
    }
    let claimed = claims.get("scope").or_else(|| claims.get("scp"));
    let claimed = claim_values(claimed);
    let mut claimed = claimed.iter().flat_map(|scopes| scopes.split(' '));
    let is_allowed = requirements.scopes.is_empty()
        || claimed.any(|claimed| requirements.scopes.iter().any(|one| one == claimed));
    if is_allowed {
        Ok(())
    } else {
        Err(TokenRejection::Scope)
    }
}

/// Formats claims for HTTP API events: each is a string, and a list is `[a b]`.
pub fn claims_for_http_api(claims: Map<String, Value>) -> Map<String, Value> {
    shown(claims, |list| format!("[{}]", list.join(" ")))
}

/// Formats claims for REST API events: a list is `a,b`, and timestamps use Java's format: `Fri Jun
/// 02 17:09:43 UTC 2017`.
pub fn claims_for_rest_api(claims: Map<String, Value>) -> Map<String, Value> {
    let format = format_description!(
        "[weekday repr:short] [month repr:short] [day] [hour]:[minute]:[second] UTC [year]"
    );
    let mut claims = shown(claims, |list| list.join(","));
    for name in ["exp", "iat"] {
        let time = claims.get(name).and_then(Value::as_str);
        let time = time.and_then(|text| text.parse().ok());
        let time = time.and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
        if let Some(Ok(text)) = time.map(|time| time.format(format)) {
            claims.insert(name.to_owned(), text.into());
        }
    }
    claims
}

fn shown(claims: Map<String, Value>, joined: fn(&[String]) -> String) -> Map<String, Value> {
    let plain = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let claims = claims.into_iter().map(|(name, value)| {
        let text = match &value {
            Value::Array(list) => joined(&list.iter().map(plain).collect::<Vec<_>>()),
            other => plain(other),
        };
        (name, text.into())
    });
    claims.collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::Relaxed;

    use hearth_kit::{InMemoryPlatform, run};
    use http::Response;
    use serde_json::json;

    use super::*;

    #[test]
    fn an_issuer_is_queried_rarely_whether_or_not_it_responds() {
        let fetch_count = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&fetch_count);
        // The issuer responds only to the second attempt.
        let issuer = move |_: &str, request: Request<Bytes>| {
            let is_discovery = request.uri().path().ends_with("configuration");
            let attempt = counted.fetch_add(u32::from(is_discovery), Relaxed) + 1;
            let is_up = !is_discovery || attempt == 2;
            let response = json!({ "jwks_uri": "https://i/keys", "keys": [] });
            let status = if is_up { 200 } else { 503 };
            let response = Response::builder()
                .status(status)
                .body(response.to_string().into());
            response.unwrap()
        };
        let memory = InMemoryPlatform::serving(0, Vec::new(), issuer);
        let cx = memory.context(&"123456789012".parse().unwrap());
        let cache = IssuerKeyCache::default();
        for (pause_ms, attempts, has_keys) in [
            (0, 1, false),
            (AGAIN_MS - 1, 1, false),
            (1, 2, true),
            (AGAIN_MS - 1, 2, true),
            (1, 3, true),
            (AGAIN_MS - 1, 3, true),
            (1, 4, true),
        ] {
            memory.advance(pause_ms);
            let found = run(keys(&cx, &cache, "https://i", "unknown"));
            let seen = (fetch_count.load(Relaxed), found.is_some());
            assert_eq!(seen, (attempts, has_keys));
        }
    }

    #[test]
    fn claims_are_checked_as_on_aws() {
        let (audience, scopes) = (["me".to_owned()], ["read".to_owned()]);
        let requirements = TokenRequirements {
            issuer: "https://i",
            audience: &audience,
            scopes: &scopes,
        };
        let good = json!({"iss": "https://i", "aud": ["x", "me"], "exp": 200, "scope": "a read"});
        let check = |change: Value| {
            let mut claims_of = good.as_object().unwrap().clone();
            claims_of.extend(change.as_object().unwrap().clone());
            claims_of.retain(|_, value| !value.is_null());
            validate_claims(&claims_of, requirements, 100_000)
        };
        assert_eq!(check(json!({})), Ok(()));
        assert_eq!(check(json!({"aud": null, "client_id": "me"})), Ok(()));
        assert_eq!(check(json!({"scope": null, "scp": ["read"]})), Ok(()));
        assert_eq!(check(json!({"scope": "write"})), Err(TokenRejection::Scope));
        assert_eq!(check(json!({"exp": 100})), Err(TokenRejection::Expired));
        for change in [
            json!({"iss": "https://j"}),
            json!({"aud": "you", "client_id": "me"}),
            json!({"exp": null}),
            json!({"nbf": 161}),
            json!({"iat": 161}),
        ] {
            assert!(
                matches!(check(change.clone()), Err(TokenRejection::Invalid(_))),
                "{change}"
            );
        }
    }

    #[test]
    fn claims_in_events_are_texts() {
        let claims = json!({"a": "x", "b": ["p", "q"], "exp": 1_496_423_383, "d": true});
        let claims = claims.as_object().unwrap();
        let http = json!({"a": "x", "b": "[p q]", "exp": "1496423383", "d": "true"});
        assert_eq!(Value::from(claims_for_http_api(claims.clone())), http);
        let exp = "Fri Jun 02 17:09:43 UTC 2017";
        let rest = json!({"a": "x", "b": "p,q", "exp": exp, "d": "true"});
        assert_eq!(Value::from(claims_for_rest_api(claims.clone())), rest);
    }
}
