//! The public documents for verifying the functions' identity tokens: the issuer and its keys
//! (OpenID Connect Discovery 1.0). Every client may read them. They are built once, at startup.

use bytes::Bytes;
use hearth_node::credentials::{IDENTITY_ALGORITHM, IdentityKey};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, Response};
use serde_json::json;

/// The path of the OpenID provider configuration, relative to the issuer's URL ("Using the
/// well-known location").
const CONFIGURATION: &str = "/.well-known/openid-configuration";
/// The path of the JSON Web Key Set with the public keys. AWS's own token issuers use the same
/// path.
const KEYS: &str = "/.well-known/jwks.json";
/// The `Cache-Control` header of the discovery documents. Clients may cache them, because each key
/// is published before it signs its first token.
const CACHED: HeaderValue = HeaderValue::from_static("public, max-age=300");

/// The OpenID discovery documents: the provider configuration and the key set. `None` if the
/// cluster has no token issuer.
#[derive(Debug, Default)]
pub(crate) struct Discovery(Option<Documents>);

#[derive(Debug)]
struct Documents {
    configuration: Bytes,
    keys: Bytes,
}

impl Discovery {
    /// Builds the documents. `secret` is the controllers' signing secret.
    pub(crate) fn new(issuer: &str, secret: &str, cluster_id: &str) -> Self {
        if issuer.is_empty() {
            return Self::default();
        }
        let configuration = json!({
            "issuer": issuer,
            "jwks_uri": format!("{issuer}{KEYS}"),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": [IDENTITY_ALGORITHM],
            "claims_supported": ["iss", "sub", "aud", "iat", "exp", "jti", "account", "role", "function"],
        });
        let key = json!(IdentityKey::new(secret, cluster_id).public());
        let keys = json!({ "keys": [key] });
        Self(Some(Documents {
            configuration: configuration.to_string().into(),
            keys: keys.to_string().into(),
        }))
    }

    /// Returns the provider configuration or the key set, if the request asks for one of them.
    pub(crate) fn respond(&self, request: &Parts) -> Option<Response<Bytes>> {
        let documents = self.0.as_ref()?;
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return None;
        }
        let document = match request.uri.path() {
            CONFIGURATION => &documents.configuration,
            KEYS => &documents.keys,
            _ => return None,
        };
        let mut response = Response::new(document.clone());
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(CACHE_CONTROL, CACHED);
        Some(response)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn response_to(discovery: &Discovery, method: Method, path: &str) -> Option<Value> {
        let request = http::Request::builder().method(method).uri(path).body(());
        let (parts, ()) = request.unwrap().into_parts();
        let response = discovery.respond(&parts)?;
        Some(serde_json::from_slice(response.body()).unwrap())
    }

    #[test]
    fn the_issuer_leads_to_the_public_key() {
        let discovery = Discovery::new("https://h/x", "hush", "c");
        let found = response_to(&discovery, Method::GET, CONFIGURATION).unwrap();
        assert_eq!(found["issuer"], "https://h/x");
        assert_eq!(found["jwks_uri"], "https://h/x/.well-known/jwks.json");
        let found = response_to(&discovery, Method::GET, KEYS).unwrap();
        let expected = json!(IdentityKey::new("hush", "c").public());
        assert_eq!(found["keys"], json!([expected]));
        assert_eq!(found["keys"][0].get("d"), None, "no private half");
        for (method, path) in [(Method::POST, KEYS), (Method::GET, "/.well-known/other")] {
            assert_eq!(response_to(&discovery, method, path), None);
        }
        let none = Discovery::new("", "hush", "c");
        assert_eq!(response_to(&none, Method::GET, CONFIGURATION), None);
    }
}
