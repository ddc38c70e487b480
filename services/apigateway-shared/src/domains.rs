//! The addresses of APIs: default endpoints, custom domains and their mappings. The gateway decides
//! which requests reach them (`gateway/src/http/hosts.rs`).

use std::sync::Arc;

use hearth_core::ids::AccountId;
use hearth_core::names::API_PATH;
use hearth_kit::{Context, Mirror, WatchedDocument};
use http::header::HOST;
use http::request::Parts;

/// "Public custom domain names per account per Region 120".
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/limits.html>
pub const DOMAINS_MAX: u32 = 120;
/// The longest path of a mapping.
pub const MAPPING_KEY_MAX: usize = 300;
/// The longest DNS name.
const NAME_MAX: usize = 253;

/// The reason why an account cannot have a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DomainError {
    /// The name is not a DNS name with at least two labels.
    Invalid,
    /// Clients reach the cluster itself at this name.
    Reserved,
    /// Another account or another service has the name.
    Taken,
}

/// Checks that the caller's account may store a domain as a document of `kind`. `name` is in lower
/// case, and may start with `*.`.
///
/// # Errors
/// The account cannot have the domain.
pub fn check_name(cx: &Context, kind: &str, name: &str) -> Result<(), DomainError> {
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    let host = name.strip_prefix("*.").unwrap_or(name);
    if name.len() > NAME_MAX || !host.contains('.') || !host.split('.').all(is_label) {
        return Err(DomainError::Invalid);
    }
    if cx.is_cluster_domain(name) {
        return Err(DomainError::Reserved);
    }
    if cx.is_domain_taken(kind, name) {
        Err(DomainError::Taken)
    } else {
        Ok(())
    }
}

/// Returns the ARN of a custom domain.
pub fn domain_arn(cx: &Context, name: &str) -> String {
    format!("arn:aws:apigateway:{}::/domainnames/{name}", cx.region)
}

/// The host of a request.
#[derive(Debug)]
pub struct RequestHost<'a> {
    /// The host as the client sent it, with its port.
    pub sent: &'a str,
    /// The name in lower case, without a trailing dot.
    pub name: String,
    /// The port, if the client sent one.
    pub port: Option<u16>,
}

impl<'a> RequestHost<'a> {
    /// Reads the host. The URL takes precedence over the header, as in the gateway's own routing.
    pub fn new(head: &'a Parts) -> Self {
        let header = || head.headers.get(HOST)?.to_str().ok();
        let in_url = head.uri.authority().map(http::uri::Authority::as_str);
        let sent = in_url.or_else(header).unwrap_or_default();
        let (name, port) = match sent.rsplit_once(':') {
            // The last colon may be inside an IPv6 address, which ends with a bracket.
            Some((name, port)) if !port.ends_with(']') => (name, port.parse().ok()),
            Some(_) | None => (sent, None),
        };
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        Self { sent, name, port }
    }

    /// Returns the API id and the rest of the path, if the request is for a default endpoint:
    /// `{api}.execute-api.{anything}/rest`, or else `/_aws/execute-api/{api}/rest`.
    pub fn default_endpoint<'p>(&'p self, path: &'p str) -> Option<(&'p str, &'p str)> {
        if let Some((label, parent)) = self.name.split_once('.')
            && parent.starts_with("execute-api.")
        {
            // The host name at a VPC endpoint is `{api}-vpce-{id}`.
            return Some((
                label.split_once("-vpce-").map_or(label, |(api, _)| api),
                path,
            ));
        }
        path.strip_prefix(API_PATH).map(split_first_segment)
    }

    /// Returns the custom domain of the host. `*.example.com` matches hosts with one more label.
    pub fn custom_domain<T: WatchedDocument>(
        &self,
        mirror: &Mirror,
    ) -> Option<(AccountId, Arc<T::View>)> {
        mirror.by_id::<T>(&self.name).or_else(|| {
            let (_, parent) = self.name.split_once('.')?;
            mirror.by_id::<T>(&format!("*.{parent}"))
        })
    }
}

/// Splits a path after its first segment. The rest starts with a slash.
pub fn split_first_segment(path: &str) -> (&str, &str) {
    let path = path.trim_start_matches('/');
    path.find('/').map_or((path, "/"), |at| path.split_at(at))
}

/// Returns the mapping whose key is the longest prefix of whole segments, and the rest of the path.
/// `lookup` finds a mapping by its key, which is empty for the mapping of all other paths.
pub fn find_mapping<T>(path: &str, lookup: impl Fn(&str) -> Option<T>) -> Option<(T, &str)> {
    let inner = path.trim_start_matches('/');
    let mut ends = (1..=inner.len().min(MAPPING_KEY_MAX)).rev();
    let found = ends.find_map(|end| match inner.split_at_checked(end)? {
        (key, "") => Some((lookup(key)?, "/")),
        (key, rest) if rest.starts_with('/') => Some((lookup(key)?, rest)),
        _ => None,
    });
    found.or_else(|| Some((lookup("")?, path)))
}

#[cfg(test)]
mod tests {
    use hearth_kit::InMemoryPlatform;

    use super::*;

    #[test]
    fn a_domain_is_a_dns_name_that_is_not_the_clusters() {
        let mut cx = InMemoryPlatform::new(1).context(&"123456789012".parse().unwrap());
        cx.request.origin = "https://cloud.example.com".to_owned();
        for (name, expected) in [
            ("shop.example.com", Ok(())),
            ("*.shop.example.com", Ok(())),
            ("*.example.com", Err(DomainError::Reserved)),
            ("cloud.example.com.", Err(DomainError::Invalid)),
            ("*.com", Err(DomainError::Invalid)),
            ("*.*.example.com", Err(DomainError::Invalid)),
            ("gateway", Err(DomainError::Invalid)),
        ] {
            assert_eq!(
                check_name(&cx, "apigateway/domain", name),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn an_api_is_named_by_the_host_or_by_the_path() {
        for (host, uri, expected) in [
            ("ABC.Execute-Api.x:9100", "/dev/a", Some(("abc", "/dev/a"))),
            ("abc-vpce-123.execute-api.x", "/", Some(("abc", "/"))),
            (
                "b.execute-api.x",
                "http://a.execute-api.x/",
                Some(("a", "/")),
            ),
            ("[::1]", "/_aws/execute-api/a/dev/b", Some(("a", "/dev/b"))),
            ("localhost:9100", "/_aws/execute-api/a", Some(("a", "/"))),
            ("localhost:9100", "/dev", None),
        ] {
            let request = http::Request::get(uri).header(HOST, host);
            let (head, ()) = request.body(()).unwrap().into_parts();
            let host = RequestHost::new(&head);
            assert_eq!(host.default_endpoint(head.uri.path()), expected, "{uri}");
        }
        assert_eq!(split_first_segment("//dev//a"), ("dev", "//a"));
        assert_eq!(split_first_segment("/"), ("", "/"));
    }

    #[test]
    fn the_mapping_with_the_most_segments_applies() {
        let lookup = |key: &str| ["", "a", "a/b"].into_iter().find(|one| *one == key);
        for (path, expected) in [
            ("/a/b/c", ("a/b", "/c")),
            ("/a/bc", ("a", "/bc")),
            ("//a", ("a", "/")),
            ("/ab", ("", "/ab")),
        ] {
            assert_eq!(find_mapping(path, lookup), Some(expected), "{path}");
        }
    }
}
