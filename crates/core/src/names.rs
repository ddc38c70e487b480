//! The host names that lead to a cluster, and the URLs that the cluster generates.
//!
//! A cluster is reached by AWS's own host names, by names under `localhost`, and by names under
//! the operator's domain (docs/internals/adr/0045).

use core::net::Ipv4Addr;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::hosts::Host;
use crate::ids::string_conversions;

/// The DNS suffixes of AWS's endpoints.
pub const AWS_DOMAINS: [&str; 4] = ["amazonaws.com", "amazoncognito.com", "api.aws", "on.aws"];

/// The path at which a gateway serves its [`EndpointInfo`] as JSON, to every client.
pub const ENDPOINT_INFO_PATH: &str = "/_hearth/endpoint";

/// The path at which a gateway serves the CA of its own host names as PEM, to every client.
pub const HOST_CA_PATH: &str = "/_hearth/host-ca";

/// The path prefix of APIs that have no host name of their own.
pub const API_PATH: &str = "/_aws/execute-api/";

/// The path prefix of function URLs that have no host name of their own.
pub const FUNCTION_URL_PATH: &str = "/_hearth/url/";

/// The path prefix of a user pool's hosted pages that have no host name of their own.
pub const USER_POOL_PATH: &str = "/_aws/cognito-idp/";

/// The labels that name Hearth's services in AWS's host names, separated by spaces.
const SERVICE_LABELS: &str = "apigateway auth ce cloudcontrolapi cloudformation cognito-idp \
    control-kinesis data-kinesis ddb dynamodb ec2 ecr events execute-api firehose iam kinesis kms \
    lambda lambda-url lambda-web logs monitoring pipes queue s3 scheduler secretsmanager sns sqs \
    ssm states stream-logs streaming-logs sts sync-states tagging xray";

/// Whether a host name is `domain` itself or a name below it. Both are in lower case.
pub fn is_under(host: &str, domain: &str) -> bool {
    let rest = host.strip_suffix(domain);
    rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Returns the host of a URL or of `host:port`, in lower case and without a trailing dot.
pub fn host_name(address: &str) -> String {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let name = rest.split([':', '/']).next().unwrap_or(rest);
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// Whether a label of a host name has the form of one of AWS's regions, such as `us-east-1`.
pub(crate) fn is_region(label: &str) -> bool {
    label.ends_with(|c: char| c.is_ascii_digit()) && label.as_bytes().get(2) == Some(&b'-')
}

/// Returns the label that names the service in one of AWS's host names: `sqs` for
/// `sqs.us-east-1.amazonaws.com`. Returns `None` if the host is not AWS's.
pub fn aws_service(host: &str) -> Option<&str> {
    let domain = AWS_DOMAINS.iter().find(|domain| is_under(host, domain))?;
    let mut labels = host[..host.len() - domain.len()].rsplit('.');
    let service = labels.find(|label| {
        label.starts_with("s3-") || !(label.is_empty() || *label == "dualstack" || is_region(label))
    });
    Some(match service.unwrap_or_default() {
        // `s3-website-REGION`, `s3-REGION` and `s3-accelerate` are S3 too.
        label if label.starts_with("s3-") => "s3",
        label => label.trim_end_matches("-fips"),
    })
}

/// Whether a host is AWS's name of a service that Hearth has.
pub fn is_own_aws_name(host: &str) -> bool {
    aws_service(host).is_some_and(|service| SERVICE_LABELS.split(' ').any(|own| own == service))
}

/// The policy for the host names of AWS services that Hearth does not have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OtherServices {
    /// The names lead to the cluster, which rejects the requests.
    #[default]
    Block,
    /// The names lead to AWS.
    Forward,
}

/// The base URL at which clients reach a cluster, such as `https://hearth.example.com`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClusterUrl {
    /// Whether the scheme is `https`.
    pub is_https: bool,
    /// A host name in lower case, or an IPv4 address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// The error for a text that is not a [`ClusterUrl`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a domain such as hearth.example.com, or a URL without a path such as https://hearth.example.com:8443"
)]
pub struct ClusterUrlError(String);

impl ClusterUrl {
    /// Parses the option `domain`. A URL is taken as it is. A bare name gets `https`, and the port
    /// `default_port` unless it has one.
    ///
    /// # Errors
    /// The text is neither a URL without a path nor a host name.
    pub fn from_domain(text: &str, default_port: u16) -> Result<Self, ClusterUrlError> {
        let url = match text {
            url if url.contains("://") => url.to_owned(),
            name if name.contains(':') => format!("https://{name}"),
            name => format!("https://{name}:{default_port}"),
        };
        url.parse().map_err(|_| ClusterUrlError(text.to_owned()))
    }

    /// Returns the host if it is an IP address, which cannot have subdomains.
    pub fn ip(&self) -> Option<Ipv4Addr> {
        self.host.parse().ok()
    }

    /// Returns the same URL at `localhost`, if it is on loopback. Names under `localhost` need no
    /// DNS records (RFC 6761, section 6.3).
    fn at_localhost(&self) -> Option<Self> {
        let is_loopback = self.host == "localhost" || self.ip() == Some(Ipv4Addr::LOCALHOST);
        let host = "localhost".to_owned();
        is_loopback.then_some(Self { host, ..*self })
    }

    /// Whether an origin has this host and port, in any scheme. `localhost` equals its address.
    fn is_origin(&self, origin: &str) -> bool {
        let matches = |url: &Self| origin.ends_with(&format!("//{}:{}", url.host, url.port));
        matches(self) || self.at_localhost().as_ref().is_some_and(matches)
    }

    /// Returns the URL with `labels` in front of the host name.
    fn subdomain(&self, labels: &str) -> String {
        let host = format!("{labels}.{}", self.host);
        Self { host, ..*self }.to_string()
    }
}

impl FromStr for ClusterUrl {
    type Err = ClusterUrlError;

    fn from_str(text: &str) -> Result<Self, ClusterUrlError> {
        let invalid = || ClusterUrlError(text.to_owned());
        let (is_https, default_port, rest) = match text.split_once("://") {
            Some(("https", rest)) => (true, 443, rest),
            Some(("http", rest)) => (false, 80, rest),
            Some(_) | None => return Err(invalid()),
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match rest.split_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| invalid())?),
            None => (rest, default_port),
        };
        let host = host.to_ascii_lowercase();
        let is_label = |label: &str| {
            let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
            (1..=63).contains(&label.len()) && label.bytes().all(is_valid)
        };
        // A domain such as `com` would put AWS's names, and those of half the web, under the CA.
        let contains_aws = AWS_DOMAINS.iter().any(|aws| is_under(aws, &host));
        if port == 0 || host.len() > 180 || !host.split('.').all(is_label) || contains_aws {
            return Err(invalid());
        }
        Ok(Self {
            is_https,
            host,
            port,
        })
    }
}

string_conversions!(ClusterUrl);

impl fmt::Display for ClusterUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.is_https, self.port) {
            (true, 443) => write!(f, "https://{}", self.host),
            (false, 80) => write!(f, "http://{}", self.host),
            (true, port) => write!(f, "https://{}:{port}", self.host),
            (false, port) => write!(f, "http://{}:{port}", self.host),
        }
    }
}

/// The naming configuration of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterNames {
    /// The cluster's base URL, if the operator configured one.
    pub url: Option<ClusterUrl>,
    /// The policy for AWS services that Hearth does not have.
    pub other_services: OtherServices,
    /// More domains with the names of buckets and functions, in lower case. Only gateways know them.
    #[serde(skip)]
    pub other_domains: Vec<String>,
    /// More host names of the cluster, such as those of load balancers, in lower case. Only
    /// gateways know them.
    #[serde(skip)]
    pub aliases: Vec<String>,
    /// The URL for clients at an unlisted name, if there is no base URL: that of the first listed
    /// name, or else this gateway's own. Only gateways know it.
    #[serde(skip)]
    pub gateway_url: Option<ClusterUrl>,
    /// Whether an IP address in the base URL gives way to the client's origin. Only gateways know it.
    #[serde(skip)]
    pub follows_origin: bool,
}

impl ClusterNames {
    /// Returns the base URL if its host is a domain name.
    pub fn domain(&self) -> Option<&ClusterUrl> {
        self.url.as_ref().filter(|url| url.ip().is_none())
    }

    /// Returns the base URL if it is the same for all clients. One on loopback is not: other
    /// machines, and clients behind a forwarded port, need their own origin.
    fn fixed_url(&self) -> Option<&ClusterUrl> {
        let is_fixed = |ip: Ipv4Addr| !ip.is_loopback() && !self.follows_origin;
        let url = self.url.as_ref();
        url.filter(|url| url.ip().is_none_or(is_fixed))
    }

    /// Whether a host name, in lower case, resolves to the cluster. Names under `localhost` are not
    /// included, because they resolve to each client's own loopback address.
    pub fn leads_to_cluster(&self, host: &str) -> bool {
        let is_blocked = || self.other_services == OtherServices::Block;
        self.domain().is_some_and(|url| is_under(host, &url.host))
            || is_own_aws_name(host)
            || (is_blocked() && aws_service(host).is_some())
    }

    /// Returns the generator of URLs for a client that reached the cluster at `origin`. The origin
    /// is empty for work without a client.
    pub fn urls<'a>(&'a self, origin: &'a str, region: &'a str) -> UrlBuilder<'a> {
        UrlBuilder {
            names: self,
            origin,
            region,
        }
    }
}

/// Generates the URLs that appear in responses, stack attributes and messages.
///
/// With a domain, all URLs are under that domain. With the cluster's IP address, they are paths at
/// that address. With neither, they are under `localhost` for a client on loopback, and otherwise
/// paths at the client's own origin. AWS's host names are the last resort, and replace the `http`
/// URLs of APIs and functions for a client that knows these names.
#[derive(Clone, Copy, Debug)]
pub struct UrlBuilder<'a> {
    names: &'a ClusterNames,
    origin: &'a str,
    region: &'a str,
}

impl UrlBuilder<'_> {
    /// Returns the origin that serves every service and the cluster's own paths, if one is known.
    fn base(&self) -> Option<String> {
        if let Some(url) = self.names.fixed_url() {
            return Some(url.to_string());
        }
        let host = host_name(self.origin);
        let is_usable = !host.is_empty() && aws_service(&host).is_none();
        match &self.names.url {
            Some(url) if !is_usable => Some(url.to_string()),
            // The configured scheme is the one that works without the cluster's CA.
            Some(url) if url.is_origin(self.origin) => Some(url.to_string()),
            Some(_) | None => is_usable.then(|| self.origin.to_owned()),
        }
    }

    /// Returns the URL below which each resource has a host name of its own, if there is one.
    fn wildcard_base(&self) -> Option<ClusterUrl> {
        let local = || self.base()?.parse::<ClusterUrl>().ok()?.at_localhost();
        self.names.domain().cloned().or_else(local)
    }

    /// Returns the origin for APIs and functions without a host name of their own. Only the
    /// cluster's own names serve them, so the cluster's or the gateway's URL replaces any other origin.
    fn path_base(&self) -> Option<String> {
        let (names, base) = (self.names, self.base()?);
        if names.classify(&host_name(&base), self.region) == Host::Cluster {
            return Some(base);
        }
        let own = names.url.as_ref().or(names.gateway_url.as_ref());
        own.map(ToString::to_string)
    }

    fn aws(&self, labels: &str) -> String {
        format!("https://{labels}.{}.amazonaws.com", self.region)
    }

    /// Whether the client can be given a URL. On AWS, APIs and functions have `https` URLs, and
    /// programs rely on that.
    fn suits_client(&self, url: &str) -> bool {
        url.starts_with("https://") || !self.prefers_aws_names()
    }

    /// Whether the cluster has no domain, and the client uses TLS and knows AWS's host names. It
    /// then runs under `hearth exec`, or at a site with the cluster's DNS.
    fn prefers_aws_names(&self) -> bool {
        let host = host_name(self.origin);
        // `hearth exec` uses AWS's names, or `localhost` for a gateway on its own machine.
        let is_direct = aws_service(&host).is_none() && !is_under(&host, "localhost");
        self.origin.starts_with("https://")
            && self.names.domain().is_none()
            && !(is_direct && self.names.fixed_url().is_some())
    }

    /// Returns the origin for links to a service, such as `sns`.
    pub fn service(&self, service: &str) -> String {
        self.base().unwrap_or_else(|| self.aws(service))
    }

    /// Returns the URL of a queue. It does not depend on the client, because functions get it in
    /// their environment, and some SDKs connect to its host.
    pub fn queue(&self, account: &str, name: &str) -> String {
        let url = self.names.url.as_ref();
        let base = url.map_or_else(|| self.aws("sqs"), ToString::to_string);
        format!("{base}/{account}/{name}")
    }

    /// Returns the URL of an API, without a stage and a trailing slash.
    pub fn api(&self, id: &str) -> String {
        let own = match self.wildcard_base() {
            Some(url) => Some(url.subdomain(&format!("{id}.execute-api.{}", self.region))),
            None => self.path_base().map(|base| format!("{base}{API_PATH}{id}")),
        };
        own.filter(|url| self.suits_client(url))
            .unwrap_or_else(|| self.aws(&format!("{id}.execute-api")))
    }

    /// Returns the function URL with this id, with a trailing slash.
    pub fn function(&self, id: &str) -> String {
        let labels = format!("{id}.lambda-url.{}", self.region);
        let own = match self.wildcard_base() {
            Some(url) => Some(url.subdomain(&labels) + "/"),
            None => self
                .path_base()
                .map(|base| format!("{base}{FUNCTION_URL_PATH}{id}/")),
        };
        own.filter(|url| self.suits_client(url))
            .unwrap_or_else(|| format!("https://{labels}.on.aws/"))
    }

    /// Returns the URL of a web function's endpoint, without a trailing slash. It is never a path,
    /// because web applications link to their root.
    pub fn web_endpoint(&self, id: &str) -> String {
        let labels = format!("{id}.lambda-web.{}", self.region);
        let own = self.wildcard_base().map(|url| url.subdomain(&labels));
        own.filter(|url| self.suits_client(url))
            .unwrap_or_else(|| format!("https://{labels}.on.aws"))
    }

    /// Returns the URL of a bucket's website, without a trailing slash.
    pub fn website(&self, bucket: &str) -> String {
        let labels = format!("{bucket}.s3-website");
        let local = || self.names.url.as_ref()?.at_localhost();
        match self.wildcard_base().or_else(local) {
            Some(url) => url.subdomain(&labels),
            None => format!("http://{labels}-{}.amazonaws.com", self.region),
        }
    }

    /// Returns a stack's output for display: the URLs of APIs, functions and buckets that have
    /// AWS's host names are replaced by the cluster's.
    ///
    /// A client for which AWS's names work gets the text unchanged, unless there is a domain.
    pub fn localize(&self, text: &str) -> String {
        let has_client = !self.origin.is_empty() && self.base().is_some();
        if self.prefers_aws_names() || (self.names.domain().is_none() && !has_client) {
            return text.to_owned();
        }
        let (mut output, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once("://") {
            let is_host = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '-';
            let (host, after) = after.split_at(after.find(|c| !is_host(c)).unwrap_or(after.len()));
            let schemes = ["https", "http", "wss"];
            let scheme = schemes.into_iter().find(|name| before.ends_with(name));
            let url = self.equivalent(host).filter(|_| !after.starts_with(':'));
            output += &match (scheme, url) {
                (Some("wss"), Some(url)) => {
                    format!("{}ws{}", &before[..before.len() - 3], &url["http".len()..])
                }
                (Some(scheme), Some(url)) => {
                    format!("{}{url}", &before[..before.len() - scheme.len()])
                }
                (None, _) | (_, None) => format!("{before}://{host}"),
            };
            rest = after;
        }
        output + rest
    }

    /// Returns the cluster's URL for AWS's host name of an API, a function or a bucket.
    fn equivalent(&self, host: &str) -> Option<String> {
        if let Some(id) = host.strip_suffix(&format!(".lambda-url.{}.on.aws", self.region)) {
            return Some(self.function(id).trim_end_matches('/').to_owned());
        }
        if let Some(id) = host.strip_suffix(&format!(".lambda-web.{}.on.aws", self.region)) {
            return Some(self.web_endpoint(id));
        }
        let name = host.strip_suffix(".amazonaws.com")?;
        let regional = name.strip_suffix(self.region);
        let name = regional.map_or(Some(name), |name| name.strip_suffix(['.', '-']))?;
        match name.rsplit_once('.')? {
            (id, "execute-api") => Some(self.api(id)),
            (bucket, "s3") => Some(format!("{}/{bucket}", self.base()?)),
            (bucket, "s3-website") => Some(self.website(bucket)),
            _ => None,
        }
    }
}

/// The settings that a worker or a client needs to send AWS's host names to a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointInfo {
    /// The certificate of the CA that signs the gateways' certificates, as PEM.
    pub ca: String,
    /// The cluster's region.
    pub region: String,
    /// The cluster's names.
    pub names: ClusterNames,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(url: &str) -> ClusterNames {
        ClusterNames {
            url: url.parse().ok(),
            ..ClusterNames::default()
        }
    }

    #[test]
    fn host_names_show_their_service() {
        for (host, service, is_own) in [
            ("sts.amazonaws.com", Some("sts"), true),
            ("sqs.us-gov-west-1.amazonaws.com", Some("sqs"), true),
            ("a.b.s3.dualstack.us-east-1.amazonaws.com", Some("s3"), true),
            ("b.s3-website-us-east-1.amazonaws.com", Some("s3"), true),
            ("b.s3-us-west-2.amazonaws.com", Some("s3"), true),
            ("kms-fips.us-east-1.amazonaws.com", Some("kms"), true),
            ("streams.dynamodb.eu-west-1.api.aws", Some("dynamodb"), true),
            ("a.lambda-url.us-east-1.on.aws", Some("lambda-url"), true),
            ("a.auth.us-east-1.amazoncognito.com", Some("auth"), true),
            (
                "sync-states.us-east-1.amazonaws.com",
                Some("sync-states"),
                true,
            ),
            ("s3.athena.us-east-1.amazonaws.com", Some("athena"), false),
            ("db.x1.us-east-1.rds.amazonaws.com", Some("rds"), false),
            ("amazonaws.com", Some(""), false),
            ("sqs.notamazonaws.com", None, false),
            ("sqs.amazonaws.com.example.org", None, false),
        ] {
            assert_eq!(aws_service(host), service, "{host}");
            let mut names = names("");
            assert_eq!(names.leads_to_cluster(host), service.is_some(), "{host}");
            names.other_services = OtherServices::Forward;
            assert_eq!(names.leads_to_cluster(host), is_own, "{host}");
        }
    }

    #[test]
    fn a_domain_is_a_name_or_a_url() {
        let parse = |text| ClusterUrl::from_domain(text, 9100).map(String::from);
        assert_eq!(parse("H.example").unwrap(), "https://h.example:9100");
        assert_eq!(parse("h.example:443").unwrap(), "https://h.example");
        assert_eq!(parse("http://h.example/").unwrap(), "http://h.example");
        for invalid in [
            "",
            "a..b",
            "a b",
            "*.a",
            "a:0",
            "ftp://a",
            "http://a/b",
            "com",
        ] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn urls_do_not_take_the_aws_name_of_the_deploying_request() {
        let origin = "http://cloudformation.r-1.amazonaws.com";
        for (url, queue, api) in [
            (
                "",
                "https://sqs.r-1.amazonaws.com/1/q",
                "https://a.execute-api.r-1.amazonaws.com",
            ),
            (
                "http://127.0.0.1:5",
                "http://127.0.0.1:5/1/q",
                "http://a.execute-api.r-1.localhost:5",
            ),
            (
                "http://10.0.0.1:5",
                "http://10.0.0.1:5/1/q",
                "http://10.0.0.1:5/_aws/execute-api/a",
            ),
            (
                "https://h.example",
                "https://h.example/1/q",
                "https://a.execute-api.r-1.h.example",
            ),
        ] {
            let names = names(url);
            let urls = names.urls(origin, "r-1");
            assert_eq!((&*urls.queue("1", "q"), &*urls.api("a")), (queue, api));
        }
    }

    #[test]
    fn a_url_works_at_the_origin_that_the_client_has_used() {
        for (origin, expected) in [
            ("http://localhost:6", "http://a.lambda-url.r-1.localhost:6/"),
            ("http://node:6", "http://node:6/_hearth/url/a/"),
            ("http://not.listed:6", "http://10.0.0.1:5/_hearth/url/a/"),
        ] {
            let mut names = names("http://10.0.0.1:5");
            names.follows_origin = true;
            assert_eq!(names.urls(origin, "r-1").function("a"), expected);
        }
    }

    #[test]
    fn the_urls_of_a_cluster_with_an_address_do_not_depend_on_the_gateway() {
        let (base, output) = (
            "http://10.0.0.9:5",
            "https://a.execute-api.r-1.amazonaws.com/p",
        );
        let names = names(base);
        for origin in [
            "http://10.0.0.2:5",
            "https://10.0.0.2:5",
            "https://10.0.0.9:5",
            "http://node:5",
            "https://node:5",
            "http://localhost:5",
            "http://not.listed:6",
        ] {
            let urls = names.urls(origin, "r-1");
            assert_eq!(urls.service("sns"), base, "{origin}");
            assert_eq!(urls.api("a"), format!("{base}/_aws/execute-api/a"));
            assert_eq!(urls.function("a"), format!("{base}/_hearth/url/a/"));
            assert_eq!(urls.queue("1", "q"), format!("{base}/1/q"));
            assert_eq!(urls.localize(output), urls.api("a") + "/p");
        }
        let under_exec = names.urls("https://cloudformation.r-1.amazonaws.com", "r-1");
        assert_eq!(under_exec.localize(output), output);
    }

    #[test]
    fn a_client_with_tls_gets_https_urls_of_apis_and_functions() {
        let local = names("http://127.0.0.1:5");
        let function = "https://a.lambda-url.r-1.on.aws/";
        for origin in ["https://localhost:5", "https://lambda.r-1.amazonaws.com"] {
            let urls = local.urls(origin, "r-1");
            assert_eq!(urls.function("a"), function);
            assert_eq!(urls.api("a"), "https://a.execute-api.r-1.amazonaws.com");
            assert_eq!(urls.localize(function), function);
        }
        assert_eq!(
            local.urls("http://127.0.0.1:5", "r-1").localize(function),
            "http://a.lambda-url.r-1.localhost:5/"
        );
    }

    #[test]
    fn an_unlisted_origin_never_gets_a_path_url() {
        let (mut names, origin) = (names(""), "http://not.listed:6");
        let function = names.urls(origin, "r-1").function("a");
        assert_eq!(function, "https://a.lambda-url.r-1.on.aws/");
        names.gateway_url = "http://10.0.0.1:5".parse().ok();
        let api = names.urls(origin, "r-1").api("a");
        assert_eq!(api, "http://10.0.0.1:5/_aws/execute-api/a");
        names.aliases.push("not.listed".to_owned());
        let api = names.urls(origin, "r-1").api("a");
        assert_eq!(api, "http://not.listed:6/_aws/execute-api/a");
    }

    #[test]
    fn outputs_get_the_urls_that_work_for_the_client() {
        let text = "é https://a.execute-api.r-1.amazonaws.com/p, wss://b.execute-api.r-1.amazonaws.com \
                    https://c.d.s3.amazonaws.com/k s3://x https://e.execute-api.r-2.amazonaws.com";
        let rest = "s3://x https://e.execute-api.r-2.amazonaws.com";
        let local = names("http://127.0.0.1:5");
        assert_eq!(
            local.urls("https://127.0.0.1:5", "r-1").localize(text),
            text
        );
        assert_eq!(
            local.urls("http://l:5", "r-1").localize(text),
            format!(
                "é http://l:5/_aws/execute-api/a/p, ws://l:5/_aws/execute-api/b http://l:5/c.d/k {rest}"
            )
        );
        assert_eq!(
            names("https://h").urls("https://x", "r-1").localize(text),
            format!(
                "é https://a.execute-api.r-1.h/p, wss://b.execute-api.r-1.h https://h/c.d/k {rest}"
            )
        );
    }
}
