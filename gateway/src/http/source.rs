//! Determines a request's client address and scheme. `X-Forwarded-For` and `X-Forwarded-Proto`
//! count only if a trusted proxy sent them.

use std::net::{IpAddr, SocketAddr};

use hearth_aws_protocol::proxy::request::{FORWARDED_FOR, FORWARDED_PORT, FORWARDED_PROTO};
use hearth_kit::RequestSource;
use http::{HeaderMap, HeaderValue};
use ipnet::IpNet;

/// The TLS version that is assumed behind a proxy, which does not report it.
const PROXY_TLS_VERSION: &str = "1.2";

/// Returns the source of a request that arrived from `peer`, and rewrites the forwarding headers to
/// match. Afterwards `X-Forwarded-Proto` is present only for TLS, and `X-Forwarded-For` has only
/// the addresses before the source.
pub(super) fn resolve(
    peer: RequestSource,
    trusted: &[IpNet],
    headers: &mut HeaderMap,
) -> RequestSource {
    let is_trusted = |ip: IpAddr| trusted.iter().any(|network| network.contains(&ip));
    let mut source = peer;
    if is_trusted(peer.ip) {
        // Use the last entries of both headers, because a client can forge the earlier ones.
        if let Some(scheme) = entries(headers, FORWARDED_PROTO).last() {
            source.tls_version = scheme
                .eq_ignore_ascii_case("https")
                .then_some(PROXY_TLS_VERSION);
        }
        let mut chain = entries(headers, FORWARDED_FOR);
        while is_trusted(source.ip)
            && let Some(ip) = chain.last().and_then(|entry| parse_ip(entry))
        {
            source.ip = ip;
            chain.pop();
        }
        match HeaderValue::from_bytes(chain.join(", ").as_bytes()) {
            Ok(rest) if !rest.is_empty() => headers.insert(FORWARDED_FOR, rest),
            // Harmless: the entries come from valid headers, and a missing header grants nothing.
            Ok(_) | Err(_) => headers.remove(FORWARDED_FOR),
        };
    } else {
        headers.remove(FORWARDED_PORT);
    }
    match source.tls_version {
        Some(_) => headers.insert(FORWARDED_PROTO, HeaderValue::from_static("https")),
        None => headers.remove(FORWARDED_PROTO),
    };
    source
}

/// Returns the comma-separated entries of all lines of a header.
fn entries(headers: &HeaderMap, name: &str) -> Vec<String> {
    let lines = headers.get_all(name).into_iter();
    let entries = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    entries
        .map(|entry| String::from_utf8_lossy(entry.trim_ascii()).into_owned())
        .collect()
}

/// Parses an address, which some proxies send with a port.
fn parse_ip(entry: &str) -> Option<IpAddr> {
    let with_port = |_| entry.parse().map(|addr: SocketAddr| addr.ip());
    // Harmless: an entry that is not an address is not trusted.
    let ip: IpAddr = entry.parse().or_else(with_port).ok()?;
    Some(ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_proxies_are_believed() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        for (peer, chain, scheme, expected) in [
            ("1.1.1.1", "2.2.2.2", "https", ("1.1.1.1", false, "2.2.2.2")),
            ("10.0.0.1", "2.2.2.2", "https", ("2.2.2.2", true, "")),
            (
                "10.0.0.1",
                "9.9.9.9, 2.2.2.2:5, 10.0.0.2",
                "HTTPS",
                ("2.2.2.2", true, "9.9.9.9"),
            ),
            (
                "10.0.0.1",
                "10.0.0.3, 2.2.2.2",
                "https, http",
                ("2.2.2.2", false, "10.0.0.3"),
            ),
            (
                "10.0.0.1",
                "2.2.2.2, ?",
                "http",
                ("10.0.0.1", false, "2.2.2.2, ?"),
            ),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(FORWARDED_FOR, chain.parse().unwrap());
            headers.insert(FORWARDED_PROTO, scheme.parse().unwrap());
            let peer = RequestSource::plaintext(peer.parse::<IpAddr>().unwrap());
            let source = resolve(peer, &trusted, &mut headers);
            let rest = entries(&headers, FORWARDED_FOR).join(", ");
            let is_secure = source.tls_version.is_some();
            assert_eq!((&*source.ip.to_string(), is_secure, &*rest), expected);
            assert_eq!(headers.contains_key(FORWARDED_PROTO), is_secure);
        }
    }
}
