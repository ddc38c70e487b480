//! The nftables rules about the destinations that functions can reach, as text.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use hearth_core::limits::SANDBOX_DESCRIPTORS;
use serde::{Deserialize, Serialize};

/// The addresses that are denied by default. They belong to the cluster itself or to no host:
/// - this host and network, loopback
/// - link-local, with cloud metadata services
/// - the range of sandboxes and uplinks
/// - multicast, reserved and broadcast
///
/// Two clouds have metadata services at other addresses.
pub(super) const DENIED: [&str; 8] = [
    "0.0.0.0/8",
    // Alibaba's metadata service.
    "100.100.100.200/32",
    "127.0.0.0/8",
    // Azure's WireServer. It is also a name server, so its DNS port stays reachable if it is one of
    // the functions' name servers.
    "168.63.129.16/32",
    "169.254.0.0/16",
    "198.18.0.0/15",
    "224.0.0.0/4",
    "240.0.0.0/4",
];

/// The maximum number of concurrent TCP connections per sandbox, so that no sandbox fills the
/// host's conntrack table. This is twice a sandbox's file descriptor limit, because the conntrack
/// table keeps a connection for a while after its socket is closed.
pub(super) const TCP_FLOWS_MAX: u64 = 2 * SANDBOX_DESCRIPTORS;

/// The maximum number of non-TCP flows per sandbox. It is higher than the TCP limit, because the
/// conntrack table keeps a UDP flow for half a minute.
pub(super) const OTHER_FLOWS_MAX: u64 = 4 * TCP_FLOWS_MAX;

/// The maximum number of DNS flows from one sandbox. They also count towards the limit for non-TCP
/// flows. The limit exists because all sandboxes send lookups from the host's address, which has
/// only 64,512 source ports per name server. About 125 sandboxes at this limit use up these ports.
const LOOKUPS_MAX: u64 = 512;

/// The kinds of flows that are limited per sandbox. Each entry has the nftables match expression,
/// the name of the nftables set that counts the flows, and the limit.
const FLOWS: [(&str, &str, u64); 3] = [
    (
        "meta l4proto { tcp, udp } th dport 53",
        "lookups",
        LOOKUPS_MAX,
    ),
    ("meta l4proto tcp", "tcp_flows", TCP_FLOWS_MAX),
    ("meta l4proto != tcp", "other_flows", OTHER_FLOWS_MAX),
];

/// The rule that removes a DNS lookup from the conntrack table after 5 s without a packet, which is
/// longer than a resolver waits. With this timeout, a sandbox can do 100 lookups a second and stay
/// below `LOOKUPS_MAX`.
const BRIEF: &str =
    "ct timeout brief { protocol udp; l3proto ip; policy = { unreplied : 5, replied : 5 }; }";

/// Returns nftables rules that test whether the kernel supports a shorter conntrack timeout for DNS
/// lookups. They load a table with that timeout and delete it again. A kernel without support
/// rejects them.
pub(super) fn brief_lookups() -> String {
    format!("table ip hearth_probe {{\n{BRIEF}\n}}\ndelete table ip hearth_probe\n")
}

/// The port of name servers.
const DNS_PORT: u16 = 53;

/// The name of the uplink in the router.
pub(super) const UPLINK: &str = "uplink";

/// A destination that an operator allows or denies: addresses, or one port of these addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Destination {
    address: Ipv4Addr,
    prefix: u8,
    /// The port, for both TCP and UDP. `None` means every port and protocol.
    port: Option<u16>,
}

/// The error for a string that is not a valid [`Destination`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not an IPv4 address, a network as 10.0.0.0/8, or either with a port as 10.0.0.5:5432"
)]
pub struct DestinationError(String);

impl FromStr for Destination {
    type Err = DestinationError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = || DestinationError(text.to_owned());
        let (network, port) = match text.split_once(':') {
            Some((network, port)) => (network, Some(port.parse().map_err(|_| wrong())?)),
            None => (text, None),
        };
        let (address, prefix) = match network.split_once('/') {
            Some((address, prefix)) => (address, prefix.parse().map_err(|_| wrong())?),
            None => (network, 32),
        };
        if prefix > 32 || port == Some(0) {
            return Err(wrong());
        }
        Ok(Self {
            address: address.parse().map_err(|_| wrong())?,
            prefix,
            port,
        })
    }
}

impl TryFrom<String> for Destination {
    type Error = DestinationError;
    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Destination> for String {
    fn from(destination: Destination) -> Self {
        destination.to_string()
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl Destination {
    /// Returns the nftables match expression for this destination.
    fn matching(&self) -> String {
        let network = format!("ip daddr {}/{}", self.address, self.prefix);
        match self.port {
            Some(port) => format!("{network} meta l4proto {{ tcp, udp }} th dport {port}"),
            None => network,
        }
    }
}

/// The settings from which the nftables rules are generated.
#[derive(Debug, Clone)]
pub(super) struct NetworkPolicy {
    pub(super) dns: Vec<Ipv4Addr>,
    pub(super) allow: Vec<Destination>,
    pub(super) deny: Vec<Destination>,
    pub(super) bandwidth_bytes: u64,
    /// Whether the kernel accepts [`brief_lookups`], and so supports a short conntrack timeout for
    /// DNS lookups. If so, both the router's and the host's nftables table use it, because each can
    /// run out of source ports.
    pub(super) has_brief_lookups: bool,
}

impl NetworkPolicy {
    /// Returns the policy of a router in a private network. It has no allow or deny lists, because
    /// security groups control access there.
    pub(super) fn for_private_network(dns: Vec<Ipv4Addr>, bandwidth_bytes: u64) -> Self {
        Self {
            dns,
            allow: Vec::new(),
            deny: Vec::new(),
            bandwidth_bytes,
            has_brief_lookups: false,
        }
    }

    /// Returns the destinations that no other rule can deny: the name servers and the operator's
    /// allowed destinations.
    fn accepted(&self) -> impl Iterator<Item = Destination> {
        let dns = self.dns.iter().map(|server| Destination {
            address: *server,
            prefix: 32,
            port: Some(DNS_PORT),
        });
        dns.chain(self.allow.iter().copied())
    }

    /// Returns the declarations of the sets that the rules of the router's table use.
    pub(super) fn declarations(&self) -> String {
        let mut text = format!("set {HOST} {{ type ipv4_addr; }}\n");
        for set in ["up", "down"] {
            text.push_str(&format!(
                "set {set} {{ type iface_index; flags dynamic; timeout 60s; size 65535; }}\n"
            ));
        }
        for (_, set, _) in FLOWS {
            text.push_str(&format!(
                "set {set} {{ type ipv4_addr; flags dynamic; size 65535; }}\n"
            ));
        }
        if self.has_brief_lookups {
            text.push_str(&format!("{BRIEF}\n"));
        }
        text
    }

    /// Returns the rules that drop packets above a sandbox's bandwidth limit. TCP responds to the
    /// loss by slowing down.
    pub(super) fn rates(&self, uplink: &str) -> String {
        let rate = self.bandwidth_bytes.max(1);
        let burst = (rate / 8).clamp(65_536, u64::from(u32::MAX));
        let over = format!("limit rate over {rate} bytes/second burst {burst} bytes");
        format!(
            "iifname != \"{uplink}\" update @up {{ iif {over} }} drop\n\
             iifname \"{uplink}\" update @down {{ oif {over} }} drop"
        )
    }

    /// Returns the rules that count a sandbox's new flows, and then accept those to the
    /// destinations of [`Self::accepted`]. Flows are counted by source address. That is reliable,
    /// because the packet is not masqueraded yet and a sandbox cannot send from another address.
    pub(super) fn flow_count_rules(&self) -> String {
        let mut rules = Vec::from(FLOWS.map(|(flows, set, max)| {
            format!("{flows} ct state new add @{set} {{ ip saddr ct count over {max} }} reject with icmp admin-prohibited")
        }));
        if self.has_brief_lookups {
            rules.push("udp dport 53 ct timeout set \"brief\"".to_owned());
        }
        rules.extend(
            self.accepted()
                .map(|to| format!("{} accept", to.matching())),
        );
        rules.join("\n")
    }

    /// Returns the router's nftables table. A forbidden packet is rejected rather than dropped, so
    /// that the function learns of it immediately.
    pub(super) fn router(&self) -> String {
        let mut rules = format!("table ip hearth {{\n{}", self.declarations());
        let mut line = |text: &str| {
            rules.push_str(text);
            rules.push('\n');
        };
        line("chain forward { type filter hook forward priority 0; policy drop;");
        line(&self.rates(UPLINK));
        line("ct state established,related accept");
        line(&format!("iifname \"{UPLINK}\" drop"));
        // This rule rejects packets from one sandbox to another.
        line(&format!(
            "oifname != \"{UPLINK}\" reject with icmp admin-prohibited"
        ));
        line(&self.flow_count_rules());
        // Reject packets to the host's own addresses. The host's nftables table rejects them too,
        // but a firewall reload can delete that table.
        line(&format!(
            "ip daddr @{HOST} reject with icmp admin-prohibited"
        ));
        for denied in &self.deny {
            line(&format!(
                "{} reject with icmp admin-prohibited",
                denied.matching()
            ));
        }
        line(&format!(
            "ip daddr {{ {} }} reject with icmp admin-prohibited",
            DENIED.join(", ")
        ));
        line("accept");
        line("}");
        // The router itself accepts no packets. It only replies to sandboxes with an ICMP error.
        line("chain input { type filter hook input priority 0; policy drop;");
        line(&format!(
            "iifname != \"{UPLINK}\" reject with icmp admin-prohibited"
        ));
        line("}");
        line("chain postrouting { type nat hook postrouting priority 100;");
        line(&format!("oifname \"{UPLINK}\" masquerade"));
        line("}");
        line("}");
        rules
    }

    /// Returns the host's nftables table for one worker. The worker's uplink is the interface
    /// `name`.
    pub(super) fn host(&self, name: &str, network: &str) -> String {
        let mut rules = delete_table_rules(name);
        let mut line = |text: &str| {
            rules.push_str(text);
            rules.push('\n');
        };
        line(&format!("table ip {name} {{"));
        if self.has_brief_lookups {
            line(BRIEF);
        }
        // This chain rejects packets to the host itself, which protects its services and other
        // cluster nodes on it.
        //
        // The check runs before the host's destination NAT. So a published port counts as a service
        // of the host, whichever process or container listens on it. An address that is not the
        // host's own, such as that of a Kubernetes service, is not rejected here.
        line("chain prerouting { type filter hook prerouting priority -150; policy accept;");
        if self.has_brief_lookups {
            line(&format!(
                "iifname \"{name}\" udp dport 53 ct timeout set \"brief\""
            ));
        }
        line(&format!(
            "iifname \"{name}\" ct state established,related accept"
        ));
        for destination in self.accepted() {
            let matching = destination.matching();
            line(&format!("iifname \"{name}\" {matching} accept"));
        }
        line(&format!(
            "iifname \"{name}\" fib daddr type local reject with icmp admin-prohibited"
        ));
        line("}");
        // This chain rejects the other packets that are delivered to the host: broadcasts, and
        // packets that were redirected to it.
        line("chain input { type filter hook input priority -10; policy accept;");
        line(&format!(
            "iifname \"{name}\" ct state established,related accept"
        ));
        for destination in self.accepted() {
            let matching = destination.matching();
            line(&format!("iifname \"{name}\" {matching} accept"));
        }
        line(&format!(
            "iifname \"{name}\" reject with icmp admin-prohibited"
        ));
        line("}");
        line("chain forward { type filter hook forward priority -10; policy accept;");
        // Clamp the TCP maximum segment size, because the route to the outside may have a smaller
        // MTU than a sandbox's interface, and ICMP does not report this to every peer.
        for direction in ["iifname", "oifname"] {
            line(&format!(
                "{direction} \"{name}\" tcp flags syn tcp option maxseg size set rt mtu"
            ));
        }
        line(&format!("iifname \"{name}\" accept"));
        line(&format!(
            "oifname \"{name}\" ct state established,related accept"
        ));
        line(&format!("oifname \"{name}\" drop"));
        line("}");
        line("chain postrouting { type nat hook postrouting priority 100;");
        line(&format!(
            "ip saddr {network} oifname != \"{name}\" masquerade"
        ));
        line("}");
        line("}");
        rules
    }
}

/// The name of the nftables set in the router that holds the host's own IP addresses.
const HOST: &str = "host";

/// Returns rules that set the host's own addresses in the router's table.
pub(super) fn host_addresses(addresses: &BTreeSet<Ipv4Addr>) -> String {
    let mut rules = format!("flush set ip hearth {HOST}\n");
    if !addresses.is_empty() {
        let addresses: Vec<String> = addresses.iter().map(Ipv4Addr::to_string).collect();
        let addresses = addresses.join(", ");
        rules.push_str(&format!("add element ip hearth {HOST} {{ {addresses} }}\n"));
    }
    rules
}

/// The name prefix of all uplinks on a host.
pub(super) const PREFIX: &str = "hearth";

/// The name of the guard table, an nftables table that all workers of a host share. It restricts IP
/// forwarding to Hearth's traffic, and exists only on hosts that forward for nothing else.
pub(super) const GUARD: &str = "hearth";

/// Returns the nftables commands that delete a table, which also precede the commands that replace
/// one. The table is added first, so that deleting it does not fail if it did not exist.
pub(super) fn delete_table_rules(table: &str) -> String {
    format!("table ip {table} {{}}\ndelete table ip {table}\n")
}

/// Returns the nftables guard table, which makes a host forward only packets from and to workers.
pub(super) fn guard() -> String {
    format!(
        "{}table ip {GUARD} {{\nchain forward {{ type filter hook forward priority -10; policy accept;\n\
         iifname != \"{PREFIX}*\" oifname != \"{PREFIX}*\" drop\n}}\n}}\n",
        delete_table_rules(GUARD)
    )
}

/// Returns the table names in the output of `nft list tables ip`.
fn names(tables: &str) -> impl Iterator<Item = &str> {
    let lines = tables.lines();
    lines.filter_map(|line| line.strip_prefix("table ip "))
}

/// Whether a table exists, according to the output of `nft list tables ip`.
pub(super) fn has_table(tables: &str, table: &str) -> bool {
    names(tables).any(|name| name == table)
}

/// Whether the guard exists and no worker's table does, according to the output of `nft list tables
/// ip`.
pub(super) fn is_guard_alone(tables: &str) -> bool {
    names(tables)
        .filter(|name| name.starts_with(PREFIX))
        .eq([GUARD])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_read_and_print_alike() {
        for (text, shown) in [
            ("10.0.0.5", "10.0.0.5/32"),
            ("10.0.0.0/8", "10.0.0.0/8"),
            ("10.0.0.5:5432", "10.0.0.5/32:5432"),
            ("10.0.0.0/24:443", "10.0.0.0/24:443"),
        ] {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), shown);
        }
        for text in [
            "",
            "host",
            "10.0.0.0/33",
            "10.0.0.5:0",
            "10.0.0.5:x",
            "::1",
            "10.0.0.5:53 accept",
        ] {
            assert!(text.parse::<Destination>().is_err(), "{text}");
        }
    }

    fn position(rules: &str, text: &str) -> usize {
        rules
            .find(text)
            .unwrap_or_else(|| panic!("{text} is not in\n{rules}"))
    }

    impl NetworkPolicy {
        /// Returns a policy with an example of each option.
        pub(in super::super) fn example() -> Self {
            Self {
                dns: vec![Ipv4Addr::new(10, 0, 0, 2)],
                allow: vec!["127.9.9.9:80".parse().unwrap()],
                deny: vec!["10.0.0.0/8".parse().unwrap()],
                bandwidth_bytes: 1_000_000,
                has_brief_lookups: true,
            }
        }
    }

    #[test]
    fn allow_rules_win_over_deny_rules_and_both_over_the_defaults() {
        let policy = NetworkPolicy::example();
        let rules = policy.router();
        let order = [
            "1000000 bytes/second burst 125000 bytes",
            "ct state established",
            "oifname != \"uplink\" reject",
            "th dport 53 ct state new add @lookups { ip saddr ct count over 512 } reject",
            "meta l4proto tcp ct state new add @tcp_flows { ip saddr ct count over 2048 } reject",
            "meta l4proto != tcp ct state new add @other_flows { ip saddr ct count over 8192 } reject",
            "ip daddr 10.0.0.2/32 meta l4proto { tcp, udp } th dport 53 accept",
            "ip daddr 127.9.9.9/32 meta l4proto { tcp, udp } th dport 80 accept",
            "ip daddr @host reject",
            "ip daddr 10.0.0.0/8 reject",
            "169.254.0.0/16",
        ];
        let positions: Vec<usize> = order.map(|text| position(&rules, text)).into();
        assert!(positions.is_sorted(), "{positions:?}\n{rules}");
        let host = policy.host("hearth7", "198.18.0.28/30");
        let (before, input) = host.split_at(position(&host, "chain input"));
        for (chain, rejection) in [(before, "fib daddr type local reject"), (input, "reject")] {
            let rejection = position(chain, &format!("iifname \"hearth7\" {rejection}"));
            assert!(position(chain, "dport 53 accept") < rejection, "{chain}");
            assert!(position(chain, "dport 80 accept") < rejection, "{chain}");
        }
        let forward = &host[position(&host, "chain forward")..];
        assert!(position(forward, "set rt mtu") < position(forward, "accept\n"));
    }

    #[test]
    fn metadata_services_are_rejected_except_a_name_server() {
        let azure = Ipv4Addr::new(168, 63, 129, 16);
        let policy = NetworkPolicy {
            dns: vec![azure],
            ..NetworkPolicy::example()
        };
        let rules = policy.router();
        let (before, denied) = rules.split_at(position(&rules, "ip daddr { 0.0.0.0/8"));
        for address in ["100.100.100.200/32", "168.63.129.16/32", "169.254.0.0/16"] {
            position(denied, address);
        }
        position(
            before,
            "ip daddr 168.63.129.16/32 meta l4proto { tcp, udp } th dport 53 accept",
        );
    }

    #[test]
    fn a_kernel_that_cannot_forget_lookups_sooner_is_not_asked_to() {
        for has_brief_lookups in [true, false] {
            let policy = NetworkPolicy {
                has_brief_lookups,
                ..NetworkPolicy::example()
            };
            for rules in [policy.router(), policy.host("hearth7", "198.18.0.28/30")] {
                assert_eq!(rules.contains("ct timeout"), has_brief_lookups, "{rules}");
            }
        }
    }

    #[test]
    fn the_guard_is_alone_when_no_worker_has_a_table() {
        for (tables, is_alone) in [
            ("table ip nat\ntable ip hearth\n", true),
            ("table ip hearth\ntable ip hearth0\n", false),
            ("table ip nat\n", false),
            ("", false),
        ] {
            assert_eq!(is_guard_alone(tables), is_alone, "{tables}");
        }
    }
}
