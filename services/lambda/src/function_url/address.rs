//! Determines which function URL a request is for. It uses the host name if that has AWS's form, or
//! the path for gateways that have no DNS records for function URLs.

use http::Uri;

/// The path prefix of function URLs that have no host name of their own. No path of an AWS API
/// starts with it.
pub use hearth_core::names::FUNCTION_URL_PATH as PREFIX;
/// The text that follows the URL's id in the host name of a function URL.
const LABEL: &str = "lambda-url.";

/// A function URL as a request names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FunctionUrlTarget {
    /// The id of the function URL. It is only parsed here, so the URL may not exist.
    pub id: String,
    /// The request's host, without a port.
    pub domain: String,
    /// The request's port.
    pub port: Option<u16>,
    /// The path that the function receives, still percent-encoded as the client sent it (AWS:
    /// "preserves encoding").
    pub path: String,
}

/// Returns the URL that a request's host names, if any. `domain` is the suffix of the URLs' hosts.
/// Empty: any suffix.
pub fn from_host(uri: &Uri, host: &str, region: &str, domain: &str) -> Option<FunctionUrlTarget> {
    let id = by_host(split_port(host).0, region, domain)?;
    Some(target(id, host, uri.path()))
}

/// Returns the URL that a request's path names, if any.
pub fn from_path(uri: &Uri, host: &str) -> Option<FunctionUrlTarget> {
    by_path(uri.path()).map(|(id, path)| target(id, host, path))
}

fn target(id: &str, host: &str, path: &str) -> FunctionUrlTarget {
    let (name, port) = split_port(host);
    let path = match path.strip_prefix('/') {
        Some(_) => path.to_owned(),
        // The path has no leading slash in a request like `OPTIONS *`.
        None => format!("/{}", path.trim_start_matches('*')),
    };
    FunctionUrlTarget {
        id: id.to_ascii_lowercase(),
        domain: name.to_ascii_lowercase(),
        port,
        path,
    }
}

/// Returns the id in `<id>.lambda-url.<region>.<domain>`.
fn by_host<'h>(name: &'h str, region: &str, domain: &str) -> Option<&'h str> {
    let (id, rest) = name.split_once('.')?;
    let label = rest.get(..LABEL.len())?;
    if id.is_empty() || !label.eq_ignore_ascii_case(LABEL) {
        return None;
    }
    let (of_region, of_domain) = rest[LABEL.len()..].split_once('.')?;
    let of_domain = of_domain.strip_suffix('.').unwrap_or(of_domain);
    let is_ours = of_region.eq_ignore_ascii_case(region)
        && (domain.is_empty() || of_domain.eq_ignore_ascii_case(domain));
    is_ours.then_some(id)
}

/// Returns the id and the rest of the path in `/_hearth/url/<id>/...`.
fn by_path(path: &str) -> Option<(&str, &str)> {
    let rest = path.strip_prefix(PREFIX)?;
    Some(match rest.find('/') {
        Some(at) => rest.split_at(at),
        None => (rest, "/"),
    })
}

fn split_port(host: &str) -> (&str, Option<u16>) {
    match host.rsplit_once(':') {
        // An IPv6 address without a port ends with a bracket.
        Some((name, port)) if !port.ends_with(']') => (name, port.parse().ok()),
        Some(_) | None => (host, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_request(
        host: &str,
        path: &str,
        domain: &str,
    ) -> Option<(String, String, Option<u16>)> {
        let uri: Uri = path.parse().unwrap();
        let found = from_host(&uri, host, "eu-west-1", domain).or_else(|| from_path(&uri, host))?;
        Some((found.id, found.path, found.port))
    }

    #[test]
    fn a_host_names_a_url_of_this_region_and_domain() {
        for (host, domain, expected) in [
            ("ab.lambda-url.eu-west-1.on.aws", "on.aws", true),
            ("AB.Lambda-URL.EU-west-1.ON.aws", "on.aws", true),
            ("ab.lambda-url.eu-west-1.on.aws.", "on.aws", true),
            ("ab.lambda-url.eu-west-1.localhost", "", true),
            ("ab.lambda-url.eu-west-1.example.org", "on.aws", false),
            ("ab.lambda-url.us-east-1.on.aws", "on.aws", false),
            ("ab.lambda-url.eu-west-1", "", false),
            (".lambda-url.eu-west-1.on.aws", "on.aws", false),
            ("lambda.eu-west-1.amazonaws.com", "", false),
            ("127.0.0.1", "", false),
            ("[::1]", "", false),
            ("", "", false),
            ("ab.lambda-ürl.eu-west-1.x", "", false),
        ] {
            let found = parse_request(host, "/a/b", domain);
            let expected = expected.then(|| ("ab".to_owned(), "/a/b".to_owned(), None));
            assert_eq!(found, expected, "{host}");
        }
        let (_, path, port) =
            parse_request("ab.lambda-url.eu-west-1.x:9100", "/_hearth/url/cd/", "").unwrap();
        assert_eq!((path.as_str(), port), ("/_hearth/url/cd/", Some(9100)));
    }

    #[test]
    fn a_path_names_a_url_and_stays_encoded() {
        for (path, expected) in [
            ("/_hearth/url/ab/", Some("/")),
            ("/_hearth/url/ab", Some("/")),
            ("/_hearth/url/ab/x%20y//%2F?q=1", Some("/x%20y//%2F")),
            ("/2015-03-31/functions", None),
            ("/", None),
        ] {
            let found = parse_request("127.0.0.1:9100", path, "on.aws");
            let expected = expected.map(|path| ("ab".to_owned(), path.to_owned(), Some(9100)));
            assert_eq!(found, expected, "{path}");
        }
        let (_, path, _) = parse_request("ab.lambda-url.eu-west-1.x", "*", "").unwrap();
        assert_eq!(path, "/");
    }
}
