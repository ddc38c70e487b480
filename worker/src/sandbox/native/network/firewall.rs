//! The nftables rules of a router in a private network, as text.
//!
//! A new connection from a sandbox traverses the chain `outbound`, and one to a sandbox the chain
//! `inbound`. A connection between two sandboxes traverses both. These chains have the rules of the
//! security groups. A rule that allows a packet returns it to the next check.

use std::fmt::Write as _;

use hearth_core::vpc::{Firewall, FirewallRule, Subnet, Traffic};

use super::rules::{DENIED, NetworkPolicy};

/// The name of the uplink in the router.
pub(super) const UPLINK: &str = "eth0";

/// The nftables action for forbidden packets. It rejects instead of dropping, so that a function
/// learns immediately that its connection is forbidden.
const REJECT: &str = "reject with icmp admin-prohibited";

/// Returns the router's initial nftables table, which allows DNS lookups and nothing else. The
/// table checks source addresses, because a prepared sandbox still has its address from the
/// worker's default network.
pub(super) fn table(policy: &NetworkPolicy, subnet: &Subnet) -> String {
    let (declarations, rates) = (policy.declarations(), policy.rates(UPLINK));
    let (counted, range, denied) = (policy.flow_count_rules(), subnet.range, DENIED.join(", "));
    // In the default VPC, outgoing packets are masqueraded and packets between sandboxes are
    // rejected, because the VPC's addresses exist only on this worker.
    let (unreachable, translate) = match subnet.link {
        Some(_) => (String::new(), String::new()),
        None => (
            format!("oifname != \"{UPLINK}\" {REJECT}"),
            "chain postrouting { type nat hook postrouting priority 100; masquerade; }".to_owned(),
        ),
    };
    // Reject the addresses that are denied by default. The default VPC needs no such rule, because
    // its traffic passes the worker's router, which rejects them unless the operator allows them.
    let denied = match subnet.link {
        Some(_) => format!("ip daddr != {range} ip daddr {{ {denied} }} {REJECT}"),
        None => String::new(),
    };
    format!(
        r#"table ip hearth {{
{declarations}
chain inbound {{ drop; }}
chain outbound {{ {REJECT}; }}
chain from_sandbox {{
ip saddr != {range} drop
{unreachable}
{counted}
{denied}
jump outbound
}}
chain forward {{ type filter hook forward priority 0; policy drop;
{rates}
tcp flags syn tcp option maxseg size set rt mtu
ct state established,related accept
iifname != "{UPLINK}" jump from_sandbox
oifname != "{UPLINK}" jump inbound
iifname "{UPLINK}" oifname "{UPLINK}" drop
accept
}}
chain input {{ type filter hook input priority 0; policy drop;
iifname != "{UPLINK}" {REJECT}
}}
{translate}
}}
"#
    )
}

/// Returns the commands that replace the rules of the security groups.
pub(super) fn groups(firewall: &Firewall) -> String {
    let mut text = String::new();
    for (chain, peer, permits, otherwise) in [
        ("inbound", "saddr", &firewall.ingress, "drop"),
        ("outbound", "daddr", &firewall.egress, REJECT),
    ] {
        let _ = writeln!(text, "flush chain ip hearth {chain}");
        for permit in permits {
            let matching = matching(permit, peer);
            let _ = writeln!(text, "add rule ip hearth {chain} {matching} return");
        }
        let _ = writeln!(text, "add rule ip hearth {chain} {otherwise}");
    }
    text
}

fn matching(permit: &FirewallRule, peer: &str) -> String {
    let peers: Vec<String> = permit.peers.iter().map(ToString::to_string).collect();
    let traffic = match permit.traffic {
        Traffic::All => String::new(),
        Traffic::Tcp(first, last) => format!("tcp dport >= {first} tcp dport <= {last}"),
        Traffic::Udp(first, last) => format!("udp dport >= {first} udp dport <= {last}"),
        Traffic::Icmp(None, _) => "ip protocol icmp".to_owned(),
        Traffic::Icmp(Some(kind), None) => format!("icmp type {kind}"),
        Traffic::Icmp(Some(kind), Some(code)) => format!("icmp type {kind} icmp code {code}"),
        Traffic::Other(number) => format!("ip protocol {number}"),
    };
    format!("ip {peer} {{ {} }} {traffic}", peers.join(", "))
}

#[cfg(test)]
mod tests {
    use hearth_core::vpc::{AddressRange, Cidr, NetworkLink};
    use nix::sched::{CloneFlags, unshare};

    use super::super::router::run_nft;
    use super::*;

    /// Loads the rules into a test namespace. Only root can create one.
    #[test]
    fn the_kernel_takes_every_kind_of_rule() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root");
        let traffic = [
            Traffic::All,
            Traffic::Tcp(0, 65_535),
            Traffic::Udp(53, 53),
            Traffic::Icmp(None, None),
            Traffic::Icmp(Some(8), None),
            Traffic::Icmp(Some(255), Some(255)),
            Traffic::Other(50),
        ];
        let hosts = ["10.1.0.4/32", "10.1.0.5/32"].map(|text| text.parse().unwrap());
        let permits = |peers: &[Cidr]| {
            let peers = || peers.to_vec();
            let permit = |traffic| FirewallRule {
                traffic,
                peers: peers(),
            };
            traffic.map(permit).to_vec()
        };
        let firewall = Firewall {
            ingress: permits(&hosts),
            egress: permits(&[Cidr::ALL]),
        };
        let link = NetworkLink {
            device: "eth1".to_owned(),
            routes: Vec::new(),
            dns: Vec::new(),
        };
        for link in [Some(link), None] {
            let subnet = Subnet {
                vpc: String::new(),
                range: "10.1.0.0/24".parse().unwrap(),
                addresses: "10.1.0.4-10.1.0.9".parse::<AddressRange>().unwrap(),
                zone: 'a',
                link,
            };
            let rules = [table(&NetworkPolicy::example(), &subnet), groups(&firewall)];
            let load = move || {
                unshare(CloneFlags::CLONE_NEWNET).unwrap();
                rules.iter().try_for_each(|rules| run_nft(rules))
            };
            std::thread::spawn(load).join().unwrap().unwrap();
        }
    }
}
