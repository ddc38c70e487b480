//! The owners of host names. Each name has at most one owner, because a browser gives all
//! content at a host the same cookies and the same origin (docs/internals/adr/0065).

use core::net::{IpAddr, Ipv4Addr};

use crate::names::{AWS_DOMAINS, ClusterNames, is_region, is_under};

/// The zones of public wildcard DNS services. Their names lead to loopback, or to the IP address
/// that they contain, so no account can own such a zone.
const WILDCARD_DNS_ZONES: [&str; 6] = [
    "localhost.localstack.cloud",
    "localtest.me",
    "lvh.me",
    "nip.io",
    "sslip.io",
    "traefik.me",
];

/// The meaning of a host name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host<'a> {
    /// A name of the cluster itself: a configured name, an IP address or its name at a public
    /// wildcard DNS service, a name without a dot, or AWS's endpoint of a service.
    Cluster,
    /// A name that Hearth generates for one resource.
    Resource(ResourceHost<'a>),
    /// Any other name. An account may have it as a custom domain.
    Other,
}

/// The host name of one resource, such as `ID.execute-api.REGION.DOMAIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourceHost<'a> {
    /// The kind of the resource.
    pub kind: ResourceKind,
    /// The resource's id or name. It is only parsed here, so the resource may not exist.
    pub id: &'a str,
    /// Whether the name is directly below one of the cluster's own domains. Clients may also use
    /// suffixes that the operator has not listed.
    pub is_in_cluster_domain: bool,
}

/// The kinds of resources that have host names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceKind {
    /// A REST, HTTP or WebSocket API.
    Api,
    /// A bucket, addressed in S3's virtual-hosted style.
    Bucket,
    /// A function URL.
    FunctionUrl,
    /// The hosted pages of a user pool.
    UserPool,
    /// An endpoint of a web function.
    WebEndpoint,
    /// A bucket's website.
    Website,
}

impl ClusterNames {
    /// Returns the meaning of a host name, which is in lower case and has no port.
    pub fn classify<'a>(&self, host: &'a str, region: &str) -> Host<'a> {
        if !host.contains('.') || host.parse::<IpAddr>().is_ok() {
            return Host::Cluster;
        }
        let suffixes = self.own_names().chain(AWS_DOMAINS);
        let suffix = suffixes
            .chain(wildcard_dns_suffix(host))
            .filter(|suffix| is_under(host, suffix))
            .max_by_key(|suffix| suffix.len());
        let name = match suffix {
            Some(suffix) if suffix == host => return Host::Cluster,
            Some(suffix) => &host[..host.len() - suffix.len() - 1],
            None => host,
        };
        let is_location = |labels: &str| {
            let is_known = |label| ["", "dualstack", "vpce", region].contains(&label);
            labels.split('.').all(|one| is_known(one) || is_region(one))
        };
        let resource = |kind, id, is_in_cluster_domain| {
            Host::Resource(ResourceHost {
                kind,
                id,
                is_in_cluster_domain,
            })
        };
        let has_buckets = self.bucket_domains().any(|own| Some(own) == suffix);
        match split_resource(name, region) {
            Some((kind, id, rest)) if is_location(rest) => resource(kind, id, suffix.is_some()),
            Some((kind, id, _)) if !has_buckets => resource(kind, id, false),
            _ if has_buckets => match name.split_once('.').unwrap_or((name, "")) {
                ("s3", rest) if is_location(rest) => Host::Cluster,
                _ => resource(ResourceKind::Bucket, name, true),
            },
            _ if suffix.is_some_and(|suffix| AWS_DOMAINS.contains(&suffix)) => Host::Cluster,
            _ => Host::Other,
        }
    }

    /// Whether no account may have this custom domain, which is in lower case and may start with
    /// `*.`.
    pub fn is_reserved(&self, domain: &str, region: &str) -> bool {
        let parent = domain.strip_prefix("*.");
        let covers = |parent: &str| {
            let mut names = self.own_names().chain(WILDCARD_DNS_ZONES);
            names.any(|own| is_under(own, parent)) || wildcard_dns_suffix(parent) == Some(parent)
        };
        // The wildcard is classified as any other label is.
        self.classify(domain, region) != Host::Other || parent.is_some_and(covers)
    }

    /// Returns the domains in which every name that has no other meaning is a bucket's.
    fn bucket_domains(&self) -> impl Iterator<Item = &str> {
        let main = self.domain().map(|url| url.host.as_str());
        let others = self.other_domains.iter().map(String::as_str);
        others.chain(main).chain(["localhost"])
    }

    fn own_names(&self) -> impl Iterator<Item = &str> {
        let aliases = self.aliases.iter().map(String::as_str);
        self.bucket_domains().chain(aliases)
    }
}

/// Returns the suffix of a host that a public wildcard DNS service defines: its zone, with the IP
/// address in front of it if there is one, as in `10.0.0.1.nip.io` or `10-0-0-1.nip.io`.
fn wildcard_dns_suffix(host: &str) -> Option<&str> {
    let mut zones = WILDCARD_DNS_ZONES.into_iter();
    let zone = zones.find(|zone| is_under(host, zone))?;
    let Some(labels) = host[..host.len() - zone.len()].strip_suffix('.') else {
        return Some(zone);
    };
    let starts = labels.rmatch_indices('.').map(|(dot, _)| dot + 1);
    let mut starts = starts.chain([0]).take(4);
    let is_address = |text: &str| text.replace('-', ".").parse::<Ipv4Addr>().is_ok();
    let start = starts.find(|start| is_address(&labels[*start..]));
    Some(start.map_or(zone, |start| &host[start..]))
}

/// Splits `ID.LABEL.REST` at the last label that names a kind of resource. The last one counts,
/// because a bucket's name may contain such labels too.
fn split_resource<'a>(name: &'a str, region: &str) -> Option<(ResourceKind, &'a str, &'a str)> {
    name.rmatch_indices('.').find_map(|(dot, _)| {
        let (id, after) = (&name[..dot], &name[dot + 1..]);
        let (label, rest) = after.split_once('.').unwrap_or((after, ""));
        let kind = match label {
            "execute-api" => ResourceKind::Api,
            "lambda-url" => ResourceKind::FunctionUrl,
            "lambda-web" => ResourceKind::WebEndpoint,
            "auth" if rest.split('.').next() == Some(region) => ResourceKind::UserPool,
            _ if label.starts_with("s3-website") => ResourceKind::Website,
            _ if label == "s3" || label.starts_with("s3-") => ResourceKind::Bucket,
            _ => return None,
        };
        Some((kind, id, rest))
    })
}

#[cfg(test)]
mod tests {
    use super::ResourceKind::{Api, Bucket, FunctionUrl, UserPool, Website};
    use super::*;

    fn names() -> ClusterNames {
        ClusterNames {
            url: "https://h.s3.example".parse().ok(),
            aliases: vec!["console.h.s3.example".to_owned(), "lb.corp".to_owned()],
            ..ClusterNames::default()
        }
    }

    fn resource(kind: ResourceKind, id: &str, is_in_cluster_domain: bool) -> Host<'_> {
        Host::Resource(ResourceHost {
            kind,
            id,
            is_in_cluster_domain,
        })
    }

    #[test]
    fn each_host_name_has_one_meaning() {
        for (host, expected) in [
            ("", Host::Cluster),
            ("gateway", Host::Cluster),
            ("10.0.0.1", Host::Cluster),
            ("h.s3.example", Host::Cluster),
            ("console.h.s3.example", Host::Cluster),
            ("s3.r.h.s3.example", Host::Cluster),
            ("lb.corp", Host::Cluster),
            ("sqs.us-east-1.amazonaws.com", Host::Cluster),
            ("s3.us-east-1.amazonaws.com", Host::Cluster),
            ("a.execute-api.r.h.s3.example", resource(Api, "a", true)),
            ("a.execute-api.localhost", resource(Api, "a", true)),
            ("a.execute-api.r.lb.corp", resource(Api, "a", true)),
            ("a.execute-api.r.x.lb.corp", resource(Api, "a", false)),
            ("a.execute-api.r.nip.test", resource(Api, "a", false)),
            ("a.lambda-url.r.on.aws", resource(FunctionUrl, "a", true)),
            ("a.auth.r.amazoncognito.com", resource(UserPool, "a", true)),
            ("b.s3-website.localhost", resource(Website, "b", true)),
            ("b.s3-website-r.amazonaws.com", resource(Website, "b", true)),
            ("b.c.s3.h.s3.example", resource(Bucket, "b.c", true)),
            ("s3-data.localhost", resource(Bucket, "s3-data", true)),
            ("b.h.s3.example", resource(Bucket, "b", true)),
            // A resource's name cannot be put below that of another.
            (
                "a.execute-api.b.s3-website.localhost",
                resource(Website, "a.execute-api.b", true),
            ),
            (
                "a.execute-api.b.localhost",
                resource(Bucket, "a.execute-api.b", true),
            ),
            ("shop.lb.corp", Host::Other),
            ("s3.shop.test", Host::Other),
            ("login.auth.shop.test", Host::Other),
        ] {
            assert_eq!(names().classify(host, "r"), expected, "{host}");
        }
    }

    #[test]
    fn no_account_has_a_suffix_of_a_public_wildcard_dns_service() {
        let names = names();
        for suffix in ["10.0.0.1.nip.io", "10-0-0-1.sslip.io", "localtest.me"] {
            assert_eq!(names.classify(suffix, "r"), Host::Cluster, "{suffix}");
            assert!(names.is_reserved(&format!("*.{suffix}"), "r"), "{suffix}");
            assert!(!names.is_reserved(&format!("shop.{suffix}"), "r"));
            let host = format!("a.execute-api.r.{suffix}");
            assert_eq!(names.classify(&host, "r"), resource(Api, "a", true));
            let host = format!("a.execute-api.r.shop.{suffix}");
            assert_eq!(names.classify(&host, "r"), resource(Api, "a", false));
        }
        assert!(names.is_reserved("nip.io", "r"));
        assert_eq!(names.classify("10.0.0.1.xnip.io", "r"), Host::Other);
    }

    #[test]
    fn every_generated_name_is_reserved() {
        for url in ["", "http://127.0.0.1:5", "https://h.example"] {
            let names = ClusterNames {
                url: url.parse().ok(),
                ..ClusterNames::default()
            };
            for origin in ["", "http://localhost:6", "http://10.0.0.1:7"] {
                let urls = names.urls(origin, "r-1");
                let (api, function) = (urls.api("a"), urls.function("a"));
                for generated in [api, function, urls.website("a"), urls.queue("1", "a")] {
                    let host = crate::names::host_name(&generated);
                    assert!(names.is_reserved(&host, "r-1"), "{host}");
                    if let Some(parent) = host.strip_prefix("a.") {
                        assert!(names.is_reserved(&format!("*.{parent}"), "r-1"), "{host}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_wildcard_may_not_cover_a_name_of_the_cluster() {
        for (domain, expected) in [
            ("*.corp", true),
            ("*.lb.corp", true),
            ("*.shop.lb.corp", false),
            ("*.shop.test", false),
        ] {
            assert_eq!(names().is_reserved(domain, "r"), expected, "{domain}");
        }
    }
}
