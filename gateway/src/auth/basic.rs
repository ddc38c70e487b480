//! The credentials of a gRPC call: `authorization: Basic base64(access_key_id:secret)`, and
//! `x-amz-security-token` for a session. gRPC libraries attach metadata before they serialize a
//! message, so clients cannot sign it. They send the secret, which therefore needs TLS.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::{ApiError, codes};
use hearth_kit::RequestSource;
use hearth_node::config::Secret;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use subtle::ConstantTimeEq as _;

/// The credentials as a client sent them. As an extension of a request, they replace its signature.
#[derive(Clone, Debug)]
pub(crate) struct BasicCredentials {
    access_key_id: String,
    secret: Secret,
    token: Option<Secret>,
    /// Whether no network has carried them in clear.
    is_confidential: bool,
}

impl BasicCredentials {
    /// Reads the credentials. `peer` is the other end of the connection. `source` is the client,
    /// which differs behind a trusted proxy.
    pub(crate) fn new(headers: &HeaderMap, peer: RequestSource, source: RequestSource) -> Self {
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let pair = header(AUTHORIZATION.as_str()).and_then(decode);
        let pair = pair.as_deref().and_then(|pair| pair.split_once(':'));
        let (access_key_id, secret) = pair.unwrap_or_default();
        let token = header("x-amz-security-token").filter(|token| !token.is_empty());
        let is_local = peer.ip.is_loopback() && source.ip.is_loopback();
        Self {
            access_key_id: access_key_id.to_owned(),
            secret: Secret(secret.to_owned()),
            token: token.map(|token| Secret(token.to_owned())),
            is_confidential: source.tls_version.is_some() || is_local,
        }
    }

    pub(super) fn access_key_id(&self) -> &str {
        &self.access_key_id
    }

    /// Compares the secret with the one that `lookup` returns for the key and the token.
    pub(super) fn verify(
        &self,
        lookup: impl FnOnce(&str, Option<&str>) -> Option<String>,
    ) -> Result<(), ApiError> {
        if self.access_key_id.is_empty() {
            let text = "Send the metadata `authorization: Basic base64(access_key_id:secret_access_key)`, \
                        and `x-amz-security-token` with temporary credentials.";
            return Err(ApiError::new(codes::MISSING_AUTHENTICATION_TOKEN, text));
        }
        // This comes before the lookup, so that the response does not confirm the secret.
        if !self.is_confidential {
            let text = "Credentials are accepted only over TLS, which this port serves too. \
                        `hearth ca export` prints the CA. Replace the key that was sent in clear.";
            return Err(ApiError::new(codes::UNRECOGNIZED_CLIENT, text));
        }
        let token = self.token.as_ref().map(|token| token.0.as_str());
        let Some(secret) = lookup(&self.access_key_id, token) else {
            let text = "The security token included in the request is invalid.";
            return Err(ApiError::new(codes::UNRECOGNIZED_CLIENT, text));
        };
        if bool::from(secret.as_bytes().ct_eq(self.secret.0.as_bytes())) {
            Ok(())
        } else {
            let text = "The secret access key does not match the access key id.";
            Err(ApiError::new(codes::INVALID_SIGNATURE, text))
        }
    }
}

fn decode(authorization: &str) -> Option<String> {
    let (scheme, encoded) = authorization.split_once(' ')?;
    let encoded = scheme.eq_ignore_ascii_case("basic").then_some(encoded)?;
    String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::auth::tests::authenticator;
    use crate::options::Auth;

    fn from(ip: &str) -> RequestSource {
        RequestSource::plaintext(ip.parse::<IpAddr>().unwrap())
    }

    fn account(
        auth: Auth,
        pair: &str,
        peer: RequestSource,
        source: RequestSource,
    ) -> Option<String> {
        let value = format!("Basic {}", STANDARD.encode(pair));
        let request = http::Request::builder().header(AUTHORIZATION, value);
        let (mut parts, ()) = request.body(()).unwrap().into_parts();
        let sent = BasicCredentials::new(&parts.headers, peer, source);
        assert!(!format!("{sent:?}").contains("hush"));
        parts.extensions.insert(sent);
        let claimed = authenticator(auth).begin("lambda", &parts, 0).ok()?;
        Some(claimed.finish(b"").unwrap().account.to_string())
    }

    #[test]
    fn only_the_exact_secret_is_accepted() {
        let local = from("127.0.0.1");
        assert!(account(Auth::Sigv4, "AKID:hush", local, local).is_some());
        for wrong in [
            "AKID:hus",
            "AKID:hush:",
            "AKID:",
            "AKID",
            ":hush",
            "X:hush",
            "",
        ] {
            assert_eq!(account(Auth::Sigv4, wrong, local, local), None, "{wrong}");
        }
        let named = account(Auth::Any, "123456789012:x", local, local);
        assert_eq!(named.as_deref(), Some("123456789012"));
    }

    #[test]
    fn a_secret_needs_tls_or_loopback() {
        let (local, remote) = (from("::1"), from("10.0.0.1"));
        let secure = RequestSource {
            tls_version: Some("1.3"),
            ..remote
        };
        for (peer, source, is_accepted) in [
            (local, local, true),
            (secure, secure, true),
            (local, secure, true),
            (remote, remote, false),
            (local, remote, false),
            (remote, local, false),
            (secure, remote, false),
        ] {
            let found = account(Auth::Sigv4, "AKID:hush", peer, source);
            assert_eq!(found.is_some(), is_accepted, "{peer:?} {source:?}");
        }
    }
}
