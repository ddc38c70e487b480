//! The signing keys of OpenID Connect providers: discovery, and a bounded cache.
//!
//! Anyone may call `AssumeRoleWithWebIdentity`. So a provider gets at most one fetch a second, a
//! fetch has a deadline, and few requests may wait for one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_core::bounded::cache::Cache;
use hearth_core::ids::AccountId;
use hearth_iam::{OidcProvider, TrustedThumbprints};
use hearth_kit::Context;
use hearth_node::slots::Slots;
use http::Request;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use parking_lot::Mutex;
use serde::Deserialize as _;
use serde_json::Value;
use tokio::sync::Semaphore;
use tracing::warn;

use crate::codes;

/// The age at which keys are fetched again, so that a withdrawn key stops working.
const FRESH_MS: u64 = 5 * 60_000;
/// The age up to which keys are used while their provider is unreachable.
const STALE_MS: u64 = 60 * 60_000;
/// The least time between two fetches from a provider.
const FETCH_INTERVAL_MS: u64 = 1_000;
/// The time after a failed fetch in which requests fail at once.
const FAILURE_PAUSE_MS: u64 = 3_000;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const PROVIDERS_MAX: usize = 1_000;
/// AWS accepts 100 RSA keys and 100 EC keys.
const KEYS_MAX: usize = 200;
const DOCUMENT_MAX_BYTES: usize = 256 << 10;
/// The maximum number of requests that wait for one provider, and for all of them.
const WAITING_PER_PROVIDER_MAX: usize = 64;
const WAITING_MAX: usize = 256;

/// The account, URL and thumbprints of a provider. An account's thumbprints decide which server is
/// believed, so accounts share no keys.
type CacheKey = (AccountId, String, Vec<String>);

/// The node component with the keys of all providers.
#[derive(Debug)]
pub(crate) struct SigningKeyCache {
    providers: Cache<CacheKey, Arc<ProviderKeys>, PROVIDERS_MAX>,
    waiting: Slots,
}

impl Default for SigningKeyCache {
    fn default() -> Self {
        Self {
            providers: Cache::default(),
            waiting: Slots::new(WAITING_MAX),
        }
    }
}

#[derive(Debug)]
struct ProviderKeys {
    state: Mutex<FetchState>,
    /// Held by the one request that fetches.
    fetching: tokio::sync::Mutex<()>,
    waiting: Semaphore,
}

#[derive(Clone, Debug, Default)]
struct FetchState {
    keys: Arc<Vec<Jwk>>,
    /// The start of the last successful fetch.
    fetched_ms: u64,
    /// The end and the reason of the last fetch, if it failed.
    failure: Option<(u64, String)>,
}

impl FetchState {
    /// Returns the keys with this id, or all keys for a token without an id.
    fn matching(&self, id: Option<&str>, now_ms: u64, max_age_ms: u64) -> Option<Vec<Jwk>> {
        let has_id = |key: &&Jwk| id.is_none() || key.common.key_id.as_deref() == id;
        let keys: Vec<Jwk> = self.keys.iter().filter(has_id).cloned().collect();
        (!keys.is_empty() && now_ms.abs_diff(self.fetched_ms) < max_age_ms).then_some(keys)
    }
}

fn unreachable(reason: &str) -> ApiError {
    let text = format!("Couldn't retrieve verification key from your identity provider: {reason}");
    ApiError::new(codes::IDP_COMMUNICATION_ERROR, text)
}

impl SigningKeyCache {
    fn entry(&self, key: CacheKey) -> Arc<ProviderKeys> {
        // Harmless: the error type is `Infallible`.
        let Ok(entry) = self.providers.get_or_insert_with(&key, || {
            Ok::<_, Infallible>(Arc::new(ProviderKeys {
                state: Mutex::default(),
                fetching: tokio::sync::Mutex::default(),
                waiting: Semaphore::new(WAITING_PER_PROVIDER_MAX),
            }))
        });
        entry
    }

    /// Returns the keys that may have signed a token with the key id `id`. An unknown id causes a
    /// fetch, so a provider's new key works at once.
    pub(crate) async fn keys(
        &self,
        cx: &Context,
        provider: &OidcProvider,
        id: Option<&str>,
    ) -> Result<Vec<Jwk>, ApiError> {
        let (url, thumbprints) = (provider.url.clone(), provider.thumbprints.clone());
        let entry = self.entry((cx.account().clone(), url, thumbprints));
        let arrived_ms = cx.platform.unix_ms();
        let state = entry.state.lock().clone();
        if let Some(keys) = state.matching(id, arrived_ms, FRESH_MS) {
            return Ok(keys);
        }
        let stale = state.matching(id, arrived_ms, STALE_MS);
        let of_provider = entry.waiting.try_acquire();
        let of_account = self.waiting.try_acquire(cx.account().as_str());
        let is_busy = stale.is_some() && entry.fetching.try_lock().is_err();
        if is_busy || of_provider.is_err() || of_account.is_none() {
            return stale.ok_or_else(|| unreachable("too many requests are waiting for it"));
        }
        let state = entry.refresh(cx, provider, arrived_ms).await;
        match (state.matching(id, arrived_ms, STALE_MS), state.failure) {
            (None, Some((_, reason))) => Err(unreachable(&reason)),
            (keys, _) => Ok(keys.unwrap_or_default()),
        }
    }
}

impl ProviderKeys {
    /// Fetches the keys, unless a fetch has started since `arrived_ms` or has just failed.
    async fn refresh(&self, cx: &Context, provider: &OidcProvider, arrived_ms: u64) -> FetchState {
        let _fetching = self.fetching.lock().await;
        let (mut state, now_ms) = (self.state.lock().clone(), cx.platform.unix_ms());
        let failed_ms = state.failure.as_ref().map(|(at_ms, _)| *at_ms);
        if (arrived_ms + 1..=now_ms).contains(&state.fetched_ms)
            || failed_ms.is_some_and(|at_ms| now_ms.abs_diff(at_ms) < FAILURE_PAUSE_MS)
        {
            return state;
        }
        let pause_ms = FETCH_INTERVAL_MS.saturating_sub(now_ms.abs_diff(state.fetched_ms));
        cx.platform.wait(Duration::from_millis(pause_ms)).await;
        let started_ms = cx.platform.unix_ms();
        let fetched = tokio::time::timeout(FETCH_TIMEOUT, fetch_keys(cx, provider)).await;
        let fetched = fetched.map_err(|_| "it did not respond in time".to_owned());
        match fetched.and_then(|keys| keys) {
            Ok(keys) => {
                state = FetchState {
                    keys: Arc::new(keys),
                    fetched_ms: started_ms,
                    failure: None,
                };
            }
            Err(reason) => {
                let (account, url) = (cx.account(), &provider.url);
                warn!(%account, url, reason, "the keys of an identity provider cannot be read");
                state.failure = Some((cx.platform.unix_ms(), reason));
            }
        }
        self.state.lock().clone_from(&state);
        state
    }
}

async fn fetch_keys(cx: &Context, provider: &OidcProvider) -> Result<Vec<Jwk>, String> {
    let issuer = provider.url.trim_end_matches('/');
    let url = format!("{issuer}/.well-known/openid-configuration");
    let discovery = fetch(cx, provider, &url).await?;
    let named = discovery["issuer"].as_str().unwrap_or_default();
    if named.trim_end_matches('/') != issuer {
        return Err("its discovery document names another issuer".to_owned());
    }
    let url = discovery["jwks_uri"].as_str();
    let url = url.filter(|url| OidcProvider::is_secure_url(url));
    let url = url.ok_or("its discovery document has no jwks_uri with https://")?;
    let set = fetch(cx, provider, url).await?;
    let keys = set["keys"].as_array().ok_or("its key set has no keys")?;
    // Harmless: a key of an unknown type does not make the others unusable.
    let keys = keys.iter().filter_map(|key| Jwk::deserialize(key).ok());
    let signs = |key: &Jwk| {
        matches!(
            key.common.public_key_use,
            None | Some(PublicKeyUse::Signature)
        )
    };
    Ok(keys.filter(signs).take(KEYS_MAX).collect())
}

async fn fetch(cx: &Context, provider: &OidcProvider, url: &str) -> Result<Value, String> {
    let request = Request::get(url)
        .header("accept", "application/json, application/jwk-set+json")
        .extension(TrustedThumbprints(provider.thumbprints.clone()))
        .body(Bytes::new());
    let request = request.map_err(|_| "a URL is invalid")?;
    let response = cx.platform.fetch(cx, request).await.map_err(|error| {
        format!(
            "{}. Check the provider's thumbprints, and the gateways' outbound_networks.",
            error.message.trim_end_matches('.')
        )
    })?;
    if !response.status().is_success() {
        return Err(format!("it responded with {}", response.status()));
    }
    let body = Some(response.body()).filter(|body| body.len() <= DOCUMENT_MAX_BYTES);
    // Harmless: the next line returns the error.
    let document = body.and_then(|body| hearth_core::json::from_slice(body).ok());
    document.ok_or_else(|| "its response is too large, or is not JSON".to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::Relaxed;

    use hearth_core::ids::UnixMs;
    use hearth_kit::InMemoryPlatform;
    use http::Response;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn keys_are_cached_rotated_and_outlive_an_outage_for_an_hour() {
        // The id of the provider's only key. With 0, the provider is down.
        let current = Arc::new(AtomicU32::new(1));
        let served = Arc::clone(&current);
        let provider = move |_: &str, _: Request<Bytes>| {
            let id = served.load(Relaxed);
            let key = json!({"kty": "RSA", "kid": id.to_string(), "n": "AQAB", "e": "AQAB"});
            let body = json!({"issuer": "https://i", "jwks_uri": "https://i/k", "keys": [7, key]});
            let response = Response::builder().status(if id == 0 { 503 } else { 200 });
            response.body(body.to_string().into()).unwrap()
        };
        let memory = InMemoryPlatform::serving(STALE_MS, Vec::new(), provider);
        let cx = memory.context(&"123456789012".parse().unwrap());
        let provider = OidcProvider {
            url: "https://i".to_owned(),
            client_ids: Vec::new(),
            thumbprints: Vec::new(),
            created: UnixMs(0),
        };
        let cache = SigningKeyCache::default();
        let take_all = |account: &str| {
            std::iter::from_fn(|| cache.waiting.try_acquire(account)).collect::<Vec<_>>()
        };
        let own = take_all(cx.account().as_str());
        assert!(cache.keys(&cx, &provider, Some("1")).await.is_err());
        drop(own);
        // Another account's waiting requests do not affect the steps below.
        let _other = take_all("222222222222");
        for (pause_ms, served, id, found) in [
            (0, 1, "1", Some(1)),
            (2_000, 2, "1", Some(1)),
            (0, 2, "2", Some(1)),
            (2_000, 2, "1", Some(0)),
            (FRESH_MS, 3, "2", Some(0)),
            (FRESH_MS, 0, "3", Some(1)),
            (0, 4, "4", None),
            (STALE_MS, 0, "3", None),
            (FAILURE_PAUSE_MS, 4, "4", Some(1)),
        ] {
            memory.advance(pause_ms);
            current.store(served, Relaxed);
            let keys = cache.keys(&cx, &provider, Some(id)).await;
            assert_eq!(keys.ok().map(|keys| keys.len()), found, "{served} {id}");
        }
    }
}
