//! Lambda authorizer results and their cache.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-lambda-authorizer-output.html>

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use hearth_core::policy::Policy;
use serde::Deserialize;
use serde_json::{Map, Value};

/// The maximum number of cached results per gateway. The limit is Hearth's own.
const DECISIONS_MAX: usize = 10_000;

/// An authorizer's response.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AuthorizerResult {
    /// The client, as the authorizer names it.
    pub(super) principal_id: String,
    /// The policy that allows or denies the request.
    pub(super) policy_document: Policy,
    /// Values for `$context.authorizer` and for events.
    #[serde(default)]
    pub(super) context: Option<Map<String, Value>>,
    /// The API key of the client, if the API takes keys from authorizers.
    #[serde(default)]
    pub(super) usage_identifier_key: Option<String>,
}

impl AuthorizerResult {
    /// Parses a function's response. Returns `None` if it is malformed.
    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        let decision: Self = hearth_core::json::from_slice(payload).ok()?;
        // "You cannot set a JSON object or array as a valid value of any key in the context map."
        let mut values = decision.context.iter().flat_map(Map::values);
        let is_flat = !values.any(|value| value.is_array() || value.is_object());
        is_flat.then_some(decision)
    }

    /// Returns the values as strings, for events and templates.
    pub(super) fn context_values(&self) -> Map<String, Value> {
        let context = self.context.iter().flatten();
        let texts = context.filter_map(|(name, value)| {
            let text = match value {
                Value::Null => return None,
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            Some((name.clone(), text.into()))
        });
        let mut described: Map<String, Value> = texts.collect();
        described.insert("principalId".to_owned(), self.principal_id.as_str().into());
        described
    }
}

/// A gateway's cached authorizer results.
#[derive(Debug, Default)]
pub(crate) struct AuthorizerCache(Mutex<HashMap<String, (u64, Arc<AuthorizerResult>)>>);

impl AuthorizerCache {
    /// Returns a cached result that has not expired.
    pub(super) fn get(&self, key: &str, now_ms: u64) -> Option<Arc<AuthorizerResult>> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (until_ms, decision) = all.get(key)?;
        (*until_ms > now_ms).then(|| Arc::clone(decision))
    }

    /// Caches a result. If the cache is full, evicts expired entries, and then all entries if
    /// necessary.
    pub(super) fn put(
        &self,
        key: String,
        now_ms: u64,
        until_ms: u64,
        decision: Arc<AuthorizerResult>,
    ) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= DECISIONS_MAX {
            all.retain(|_, (until_ms, _)| *until_ms > now_ms);
        }
        if all.len() >= DECISIONS_MAX {
            all.clear();
        }
        all.insert(key, (until_ms, decision));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_has_a_principal_a_policy_and_flat_values() {
        let policy = r#"{"Version":"2012-10-17","Statement":[{"Action":"execute-api:Invoke","Effect":"Allow","Resource":"*"}]}"#;
        let read = |rest: &str| {
            let text = format!(r#"{{"principalId":"me","policyDocument":{policy}{rest}}}"#);
            AuthorizerResult::read(text.as_bytes())
        };
        let decision = read(r#","context":{"n":1,"b":true,"s":"t"}"#).unwrap();
        let described = serde_json::json!({ "n": "1", "b": "true", "s": "t", "principalId": "me" });
        assert_eq!(Value::from(decision.context_values()), described);
        assert!(read(r#","context":{"a":[1]}"#).is_none());
        assert!(AuthorizerResult::read(b"null").is_none());
        let decisions = AuthorizerCache::default();
        decisions.put("a/b".to_owned(), 1, 10, Arc::new(decision));
        assert!(decisions.get("a/b", 9).is_some() && decisions.get("a/b", 10).is_none());
    }
}
