//! The filter that decides which IP addresses the gateway may connect to on behalf of a tenant.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

use ipnet::IpNet;

/// An entry of the option `outbound_networks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Network {
    /// The public internet.
    Public,
    /// All other addresses, including loopback.
    Private,
    /// An address range, such as `10.1.0.0/16`.
    Range(IpNet),
}

impl FromStr for Network {
    type Err = ipnet::AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "public" => Ok(Self::Public),
            "private" => Ok(Self::Private),
            range => range.parse().map(Self::Range),
        }
    }
}

/// The allowed networks, and the cluster's own ports within them.
#[derive(Debug, Default)]
pub(super) struct OutboundFilter {
    pub(super) networks: Vec<Network>,
    /// The ports of nodes and of storage servers.
    pub(super) internal: Vec<SocketAddr>,
    /// Tells whether any process of Hearth on this host listens on a port.
    pub(super) is_marked: Option<fn(u16) -> bool>,
}

impl OutboundFilter {
    /// Whether a port is denied at some address.
    pub(super) fn is_internal_port(&self, port: u16) -> bool {
        self.internal.iter().any(|server| server.port() == port) || self.has_marker(port)
    }

    /// Port 0 stands for all ordinary ports when a name is resolved, so its marker means nothing.
    fn has_marker(&self, port: u16) -> bool {
        port != 0 && self.is_marked.is_some_and(|is_marked| is_marked(port))
    }

    /// Whether a connection to `target` is allowed. `is_local` tells whether an IP address belongs
    /// to this host.
    pub(super) fn allows(&self, target: SocketAddr, is_local: impl Fn(IpAddr) -> bool) -> bool {
        self.is_in_networks(target) && !self.always_denies(target, is_local)
    }

    /// Whether `target` is a port of the cluster in an allowed network.
    pub(super) fn is_allowed_node(
        &self,
        target: SocketAddr,
        is_local: impl Fn(IpAddr) -> bool,
    ) -> bool {
        self.is_in_networks(target)
            && !is_reserved(canonical(target.ip()))
            && self.always_denies(target, is_local)
    }

    fn is_in_networks(&self, target: SocketAddr) -> bool {
        let address = canonical(target.ip());
        let contains = |network: &Network| match network {
            Network::Public => is_public(address),
            Network::Private => !is_public(address),
            Network::Range(range) => range.contains(&address),
        };
        self.networks.iter().any(contains)
    }

    /// Whether `target` is denied regardless of which networks are allowed.
    pub(super) fn always_denies(
        &self,
        target: SocketAddr,
        is_local: impl Fn(IpAddr) -> bool,
    ) -> bool {
        let address = canonical(target.ip());
        // Treat all addresses of this host as equal, because a local server may listen on all of
        // them.
        let is_here = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified() || is_local(ip);
        let is_target = |server: &SocketAddr| {
            let ip = canonical(server.ip());
            server.port() == target.port() && (ip == address || (is_here(ip) && is_here(address)))
        };
        is_reserved(address)
            || self.internal.iter().any(is_target)
            || (self.has_marker(target.port()) && is_here(address))
    }
}

/// Returns the IPv4 address inside an IPv4-mapped or NAT64 address (RFC 6052), or else the address.
fn canonical(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(v6) if v6.segments()[..6] == [0x64, 0xff9b, 0, 0, 0, 0] => {
            let [.., a, b, c, d] = v6.octets();
            Ipv4Addr::new(a, b, c, d).into()
        }
        other => other.to_canonical(),
    }
}

/// Whether an address is link-local or identifies no single host. Link-local addresses matter
/// because cloud providers serve instance credentials there.
fn is_reserved(address: IpAddr) -> bool {
    address.is_unspecified()
        || address.is_multicast()
        || match address {
            IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast() || v4.octets()[0] == 0,
            // EC2's instance metadata service is also at fd00:ec2::254.
            IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.segments()[..2] == [0xfd00, 0xec2],
        }
}

/// Whether an address belongs to the public internet.
pub(super) fn is_public(address: IpAddr) -> bool {
    match canonical(address) {
        IpAddr::V4(address) => {
            let [first, second, ..] = address.octets();
            // 100.64.0.0/10 is for carriers (RFC 6598), and 198.18.0.0/15 for tests (RFC 2544).
            let is_shared = first == 100 && (64..128).contains(&second);
            let is_test = first == 198 && (second == 18 || second == 19);
            !(address.is_private()
                || address.is_loopback()
                || address.is_documentation()
                || is_reserved(address.into())
                || first >= 240
                || is_shared
                || is_test)
        }
        IpAddr::V6(address) => {
            // Only 2000::/3 is allocated to the public internet. 2002::/16 contains IPv4 addresses
            // of any kind.
            let first = address.segments()[0];
            (0x2000..0x4000).contains(&first) && first != 0x2002
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies the filter as if this host had the address 10.0.0.1.
    fn allows(networks: &[&str], target: &str) -> bool {
        let internal = ["0.0.0.0:9100", "127.0.0.1:9101", "10.0.0.2:7400"];
        let filter = OutboundFilter {
            networks: networks.iter().map(|one| one.parse().unwrap()).collect(),
            internal: internal.iter().map(|one| one.parse().unwrap()).collect(),
            is_marked: Some(|port| port == 9229 || port == 0),
        };
        let is_local = |ip| ip == IpAddr::from([10, 0, 0, 1]);
        filter.allows(target.parse().unwrap(), is_local)
    }

    #[test]
    fn a_marker_of_port_zero_denies_no_local_name() {
        assert!(allows(&["private"], "127.0.0.1:0"));
    }

    #[test]
    fn only_listed_networks_are_allowed() {
        for (host, is_public, is_in_range) in [
            ("1.1.1.1", true, false),
            ("[2606:4700::1111]", true, false),
            ("10.1.0.1", false, true),
            ("[::ffff:10.1.0.1]", false, true),
            ("[64:ff9b::a01:1]", false, true),
            ("127.0.0.1", false, false),
            ("172.16.0.1", false, false),
            ("192.168.1.1", false, false),
            ("100.64.0.1", false, false),
            ("[::1]", false, false),
            ("[fd00::1]", false, false),
        ] {
            let target = format!("{host}:80");
            let found = ["public", "private", "10.1.0.0/16"].map(|one| allows(&[one], &target));
            assert_eq!(found, [is_public, !is_public, is_in_range], "{host}");
        }
    }

    #[test]
    fn node_ports_and_link_local_addresses_are_denied_in_every_network() {
        let all = ["public", "private", "0.0.0.0/0", "::/0"];
        for target in [
            "127.0.0.1:9100",
            "127.9.9.9:9100",
            "10.0.0.1:9100",
            "[::1]:9101",
            "[::ffff:127.0.0.1]:9101",
            "10.0.0.2:7400",
            "127.0.0.1:9229",
            "10.0.0.1:9229",
            "[::ffff:10.0.0.2]:7400",
            "0.0.0.0:80",
            "[::]:80",
            "169.254.169.254:80",
            "[::ffff:169.254.169.254]:80",
            "[64:ff9b::a9fe:a9fe]:80",
            "[fe80::1]:80",
            "[fd00:ec2::254]:80",
        ] {
            assert!(!allows(&all, target), "{target}");
        }
        for target in [
            "127.0.0.1:7400",
            "10.0.0.2:9100",
            "10.0.0.3:7400",
            "10.0.0.2:9229",
        ] {
            assert!(allows(&all, target), "{target}");
        }
    }
}
