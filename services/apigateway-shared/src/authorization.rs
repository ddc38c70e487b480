//! The authorization of a client's request at an API: the ARNs and the condition keys that policies
//! are evaluated against.

use bytes::Bytes;
use hearth_aws_protocol::proxy::request::{decoded_path, joined};
use hearth_core::policy::{Policy, PolicyResult, Request};
use hearth_kit::authority::ConditionContext;
use hearth_kit::{AccessQuery, Context, Error, Signer};
use http::HeaderMap;
use http::header::{REFERER, USER_AGENT};
use http::request::Parts;

/// The action of a request to an API.
pub const INVOKE: &str = "execute-api:Invoke";
/// The separators of a path. URL parsers read a backslash as a slash.
const SEPARATORS: [char; 2] = ['/', '\\'];

/// Whether a raw path has a segment `.` or `..`, in any encoding. Such a request is rejected,
/// because a server would resolve it to another path than the authorized one.
pub fn has_dot_segment(path: &str) -> bool {
    let path = decoded_path(path);
    path.split(SEPARATORS)
        .any(|segment| segment == "." || segment == "..")
}

/// A request to an API as policies see it.
#[derive(Debug)]
pub struct InvokeRequest<'a> {
    cx: &'a Context,
    headers: &'a HeaderMap,
    arn: String,
    /// The ARN without empty path segments, if it differs. Routers and servers treat `/a//b/` as
    /// `/a/b`, so a Deny for `/a/b` must also apply to `/a//b/`.
    normalized_arn: Option<String>,
}

impl<'a> InvokeRequest<'a> {
    /// Describes a request. `prefix` is `API/STAGE/METHOD`, and `path` is the raw path after the
    /// stage. A WebSocket route has its key in place of the method, and no path.
    pub fn new(cx: &'a Context, headers: &'a HeaderMap, prefix: &str, path: Option<&str>) -> Self {
        let arn = |path: &str| cx.arn("execute-api", &format!("{prefix}{path}"));
        let path = path.map(decoded_path);
        let normalized = path.as_deref().and_then(|path| {
            let segments = path.split(SEPARATORS).filter(|segment| !segment.is_empty());
            let normalized = format!("/{}", segments.collect::<Vec<_>>().join("/"));
            (normalized != path).then_some(normalized)
        });
        Self {
            cx,
            headers,
            arn: arn(path.as_deref().unwrap_or_default()),
            normalized_arn: normalized.as_deref().map(arn),
        }
    }

    /// Returns the ARN with the decoded path:
    /// `arn:aws:execute-api:us-east-1:123456789012:abc/dev/GET/pets/1`.
    pub fn arn(&self) -> &str {
        &self.arn
    }

    fn with_header_keys(&self, mut condition_keys: ConditionContext) -> ConditionContext {
        for (key, name) in [("aws:referer", REFERER), ("aws:useragent", USER_AGENT)] {
            condition_keys.declare(key);
            if self.headers.contains_key(&name) {
                condition_keys.add(key, joined(self.headers, &name));
            }
        }
        condition_keys
    }

    /// Evaluates a resource policy or an authorizer's policy for an anonymous client.
    pub fn evaluate(&self, policy: &Policy) -> PolicyResult {
        let cx = self.cx;
        let condition_keys =
            ConditionContext::for_any_request(cx.caller.source, &cx.region, cx.platform.unix_ms());
        let condition_keys = self.with_header_keys(condition_keys);
        let context = condition_keys.context();
        let evaluate = |resource: &str| {
            policy.evaluate(&Request {
                callers: &[],
                action: INVOKE,
                resource,
                context: &context,
            })
        };
        match self.normalized_arn.as_deref().map(evaluate) {
            Some(PolicyResult::Deny) => PolicyResult::Deny,
            Some(_) | None => evaluate(&self.arn),
        }
    }

    /// Checks that a signer may send the request. `policy` is the API's resource policy.
    ///
    /// # Errors
    /// The policies do not allow it.
    pub fn authorize(&self, signer: &Signer, policy: Option<&Policy>) -> Result<(), Error> {
        let condition_keys = self.with_header_keys(ConditionContext::default());
        let context = condition_keys.context();
        let mut arns = std::iter::once(&self.arn).chain(&self.normalized_arn);
        arns.try_for_each(|resource| {
            signer.permissions.check_access(&AccessQuery {
                policy,
                is_own: signer.caller.account == *self.cx.account(),
                context: &context,
                ..AccessQuery::new(INVOKE, resource)
            })
        })
    }
}

/// Verifies the signature of a request. The signer's policies see the client's IP address.
///
/// # Errors
/// The signature is missing or invalid.
pub fn verify_signature(cx: &Context, head: &Parts, body: &Bytes) -> Result<Signer, Error> {
    let mut signer = cx.platform.signer("execute-api", head, body)?;
    signer.caller.source = cx.caller.source;
    signer.permissions = cx.platform.permissions(&signer.caller);
    Ok(signer)
}

#[cfg(test)]
mod tests {
    use hearth_kit::InMemoryPlatform;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_deny_applies_to_every_spelling_of_its_path() {
        let mut cx = InMemoryPlatform::new(1).context(&"123456789012".parse().unwrap());
        cx.caller.source = Some(hearth_kit::RequestSource::plaintext([10, 0, 0, 1]));
        let statement = |effect: &str, path: &str| {
            let resource = format!("arn:aws:execute-api:*:*:api/dev/GET{path}");
            json!({"Effect": effect, "Action": INVOKE, "Resource": resource})
        };
        let mut by_address = statement("Deny", "/users/7");
        by_address["Condition"] = json!({"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}});
        let all = [
            statement("Allow", "/users/*"),
            statement("Deny", "/users/9"),
            by_address,
        ];
        let policy = Policy::parse_identity(&json!({"Statement": all}).to_string()).unwrap();
        let headers = HeaderMap::new();
        for (path, expected) in [
            ("/users/8", PolicyResult::Allow),
            ("/users/", PolicyResult::Allow),
            ("/other", PolicyResult::Nothing),
            ("/users/7", PolicyResult::Deny),
            ("/users/9", PolicyResult::Deny),
            ("/users/%39", PolicyResult::Deny),
            ("/users/9/", PolicyResult::Deny),
            ("//users//9", PolicyResult::Deny),
            ("/users/%5C9%2F", PolicyResult::Deny),
        ] {
            let request = InvokeRequest::new(&cx, &headers, "api/dev/GET", Some(path));
            assert_eq!(request.evaluate(&policy), expected, "{path}");
        }
    }

    #[test]
    fn dot_segments_are_found_in_any_encoding() {
        for path in ["/a/../b", "/a/.", "/a/%2e%2E/b", "/a/..%2Fb", "/a\\..\\b"] {
            assert!(has_dot_segment(path), "{path}");
        }
        for path in ["/", "/a..b/...", "/.well-known/a"] {
            assert!(!has_dot_segment(path), "{path}");
        }
    }
}
