//! The OAuth tokens of connections. A gateway caches a token until shortly before it expires, or
//! until a server rejects it.

use hearth_core::bounded::cache::Cache;
use hearth_kit::{CallError, Context};

use crate::connections::ConnectionCredentials;
use crate::http;

/// The maximum number of tokens that a gateway caches.
const TOKENS_MAX: usize = 3_000;
/// How long a token is used if its server gives no lifetime, in milliseconds.
const USED_MS: u64 = 300_000;
/// How long before its expiry a token is no longer used, in milliseconds.
const MARGIN_MS: u64 = 30_000;

/// An OAuth access token, as the authorization server issued it.
pub(crate) struct Token {
    pub(crate) text: String,
    /// The time for which the token is valid, in seconds.
    pub(crate) valid_s: Option<u64>,
}

/// A gateway's cache of OAuth tokens, keyed by their credentials. Each entry has the time until
/// which the token may be used.
#[derive(Default)]
pub(crate) struct TokenCache(Cache<String, (u64, String), TOKENS_MAX>);

impl TokenCache {
    fn get(&self, key: &str, now_ms: u64) -> Option<String> {
        let (until_ms, text) = self.0.get(key)?;
        (until_ms > now_ms).then_some(text)
    }

    fn put(&self, key: String, token: &Token, now_ms: u64) {
        let valid_ms = token.valid_s.map(|seconds| seconds.saturating_mul(1_000));
        let used_ms = valid_ms.map_or(USED_MS, |valid| valid.saturating_sub(MARGIN_MS));
        self.0
            .insert(key, (now_ms.saturating_add(used_ms), token.text.clone()));
    }
}

/// Returns the cache key for credentials.
fn key(credentials: &ConnectionCredentials) -> String {
    serde_json::to_string(credentials).expect("all keys of this JSON are strings")
}

/// Returns a valid token of a client.
pub(crate) async fn get(
    cx: &Context,
    credentials: &ConnectionCredentials,
) -> Result<String, CallError> {
    let (key, now_ms) = (key(credentials), cx.platform.unix_ms());
    let tokens = cx.part::<TokenCache>();
    if let Some(text) = tokens.get(&key, now_ms) {
        return Ok(text);
    }
    let token = http::token(cx, credentials).await?;
    tokens.put(key, &token, now_ms);
    Ok(token.text)
}

/// Evicts a client's token because a server rejected it.
pub(crate) fn forget(cx: &Context, credentials: &ConnectionCredentials) {
    cx.part::<TokenCache>().0.remove(&key(credentials));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_used_until_shortly_before_its_end() {
        let tokens = TokenCache::default();
        for (valid_s, used_ms) in [(Some(60), 30_000), (None, USED_MS), (Some(10), 0)] {
            let text = "t".to_owned();
            tokens.put("k".to_owned(), &Token { text, valid_s }, 1_000);
            let at = |ms| tokens.get("k", 1_000 + ms).is_some();
            assert_eq!(
                (at(used_ms), used_ms == 0 || at(used_ms - 1)),
                (false, true)
            );
        }
    }
}
