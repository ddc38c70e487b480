//! The text of the database's nftables table. It only rejects, so a host's own firewall still applies.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;

use super::allow_list::AllowList;
use crate::machine::database::{ETCD_PEER_PORT, ETCD_PORT, PATRONI_PORT, POSTGRES_PORT, USER};

pub(super) const TABLE: &str = "hearth_database";

/// The first packet of a connection.
const NEW: &str = "tcp flags & (syn | ack) == syn";
const REJECT: &str = "reject with tcp reset";

/// The rule about one port.
#[derive(Clone, Copy, Debug)]
struct Port {
    number: u16,
    /// The limit of connections from one address. The units' `LimitNOFILE` must cover it.
    connections_max: usize,
    /// Whether storage nodes use it, besides the database's own servers.
    is_for_storage: bool,
}

const PORTS: [Port; 4] = [
    // A storage node can be configured for 515 connections. PostgreSQL has about 1,000 processes.
    Port {
        number: POSTGRES_PORT,
        connections_max: 600,
        is_for_storage: true,
    },
    // Each connection takes one of the threads that `patroni.yaml` configures.
    Port {
        number: PATRONI_PORT,
        connections_max: 32,
        is_for_storage: false,
    },
    Port {
        number: ETCD_PORT,
        connections_max: 256,
        is_for_storage: false,
    },
    Port {
        number: ETCD_PEER_PORT,
        connections_max: 256,
        is_for_storage: false,
    },
];

/// An IP version, in the words of nftables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Family {
    header: &'static str,
    address_type: &'static str,
}

impl Family {
    const V4: Self = Self {
        header: "ip",
        address_type: "ipv4_addr",
    };
    const V6: Self = Self {
        header: "ip6",
        address_type: "ipv6_addr",
    };

    fn of(address: IpAddr) -> Self {
        if address.is_ipv4() {
            Self::V4
        } else {
            Self::V6
        }
    }

    /// Returns those of `addresses` that have this version as a set, unless there are none.
    fn set(self, addresses: &BTreeSet<IpAddr>) -> Option<String> {
        let matching = addresses.iter().filter(|one| Self::of(**one) == self);
        let texts: Vec<String> = matching.map(ToString::to_string).collect();
        (!texts.is_empty()).then(|| format!("{{ {} }}", texts.join(", ")))
    }
}

/// Returns the commands that create or replace the table in one transaction, for servers that listen
/// at `own`. They keep the counts of connections.
pub(super) fn script(own: IpAddr, admitted: &AllowList) -> String {
    let mut admitted = admitted.clone();
    admitted.controllers.insert(own);

    let (mut sets, mut input) = (String::new(), String::new());
    let family = Family::of(own);
    let Family {
        header,
        address_type,
    } = family;
    for port in PORTS {
        let Port {
            number,
            connections_max,
            ..
        } = port;
        let new = format!("{header} daddr {own} tcp dport {number} {NEW}");
        let is_open = port.is_for_storage && admitted.has_unknown_storage;
        if let Some(sources) = family.set(&port.sources(&admitted)).filter(|_| !is_open) {
            // Local connections have passed the chain `output`, whatever their source address is.
            let _ = writeln!(
                input,
                "    {new} iifname != \"lo\" {header} saddr != {sources} {REJECT}"
            );
        }
        let _ = writeln!(
            sets,
            "  set port_{number} {{ type {address_type}; flags dynamic; size 65535; }}"
        );
        let count =
            format!("add @port_{number} {{ {header} saddr ct count over {connections_max} }}");
        let _ = writeln!(input, "    {new} {count} {REJECT}");
    }

    let (output, forward) = outgoing_rules(&admitted);
    format!(
        "# `hearth database maintain` writes this file.
add table inet {TABLE}
flush table inet {TABLE}
table inet {TABLE} {{
{sets}  chain input {{
    type filter hook input priority 10; policy accept;
{input}  }}
  chain output {{
    type filter hook output priority 10; policy accept;
{output}  }}
  chain forward {{
    type filter hook forward priority 10; policy accept;
{forward}  }}
}}
"
    )
}

/// Returns the rules of the chains `output` and `forward`. Other users, containers and functions
/// would otherwise connect with this machine's address, and could use up its connections.
fn outgoing_rules(admitted: &AllowList) -> (String, String) {
    let (mut output, mut forward) = (String::new(), String::new());
    for family in [Family::V4, Family::V6] {
        let (header, Some(servers)) = (family.header, family.set(&admitted.servers())) else {
            continue;
        };
        for port in PORTS {
            let new = format!("{header} daddr {servers} tcp dport {} {NEW}", port.number);
            let storage = if port.is_for_storage {
                ", \"hearth-storage\""
            } else {
                ""
            };
            let _ = writeln!(
                output,
                "    {new} meta skuid != {{ 0, \"{USER}\"{storage} }} {REJECT}"
            );
            // This machine may be the router or the bridge between others.
            if let Some(sources) = family.set(&port.sources(admitted)) {
                let _ = writeln!(forward, "    {new} {header} saddr != {sources} {REJECT}");
            }
        }
    }
    (output, forward)
}

impl Port {
    fn sources(self, admitted: &AllowList) -> BTreeSet<IpAddr> {
        if self.is_for_storage {
            admitted.clients()
        } else {
            admitted.servers()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Write as _};
    use std::net::{SocketAddr, TcpListener, TcpStream};
    use std::process::{Command, Stdio};

    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::machine::systemd::UNITS;

    #[test]
    fn the_units_have_descriptors_for_the_connections_of_five_machines_with_six_addresses_each() {
        assert_eq!(
            PORTS.map(|port| port.number),
            crate::machine::database::PORTS
        );
        for (unit, ports) in [
            ("hearth-patroni", &PORTS[..2]),
            ("hearth-etcd", &PORTS[2..]),
        ] {
            let (_, text) = UNITS
                .iter()
                .find(|(name, _)| name.starts_with(unit))
                .unwrap();
            let limit = text
                .lines()
                .find_map(|line| line.strip_prefix("LimitNOFILE="));
            let connections: usize = ports.iter().map(|port| 30 * port.connections_max).sum();
            assert!(limit.unwrap().parse::<usize>().unwrap() > 2 * connections);
        }
    }

    #[test]
    fn unknown_storage_nodes_open_only_the_port_of_postgresql() {
        let admitted = AllowList {
            has_unknown_storage: true,
            ..AllowList::default()
        };
        let script = script([10, 0, 0, 1].into(), &admitted);
        let is_closed = |port| script.contains(&format!("dport {port} {NEW} iifname"));
        assert_eq!(
            PORTS.map(|port| is_closed(port.number)),
            [false, true, true, true]
        );
    }

    fn load(script: &str) {
        // The test's machine need not have Hearth's users.
        let script = script
            .replace(&format!("\"{USER}\""), "1")
            .replace("\"hearth-storage\"", "2");
        let mut nft = Command::new("nft");
        let mut nft = nft
            .args(["--file", "-"])
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        nft.stdin
            .take()
            .unwrap()
            .write_all(script.as_bytes())
            .unwrap();
        assert!(nft.wait().unwrap().success(), "{script}");
    }

    /// Loads the table into a test namespace. Only root can create one.
    #[test]
    fn the_kernel_limits_connections_over_both_ip_versions_and_across_updates() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root");
        for own in ["127.0.0.1", "::1"] {
            let check = move || {
                unshare(CloneFlags::CLONE_NEWNET).unwrap();
                let up = Command::new("ip")
                    .args(["link", "set", "lo", "up"])
                    .status();
                assert!(up.unwrap().success());
                let at = SocketAddr::new(own.parse().unwrap(), PATRONI_PORT);
                let _listener = TcpListener::bind(at).unwrap();

                let mut admitted = AllowList::default();
                load(&script(at.ip(), &admitted));
                let connect = |_| TcpStream::connect(at).unwrap();
                let _idle: Vec<_> = (0..PORTS[1].connections_max).map(connect).collect();

                let others = ["10.0.0.2", "fd00::2"].map(|text| text.parse::<IpAddr>().unwrap());
                admitted.controllers.extend(others);
                load(&script(at.ip(), &admitted));
                let rejected = TcpStream::connect(at).unwrap_err();
                assert_eq!(rejected.kind(), ErrorKind::ConnectionRefused);
            };
            std::thread::spawn(check).join().unwrap();
        }
    }
}
