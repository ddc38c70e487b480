//! The configuration of Hearth's own keepalived. Source: keepalived.conf(5)

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};

use super::Interface;

pub(super) const PROGRAM: &str = "keepalived";
pub(super) const CONFIG_FILE: &str = "/run/hearth-floating-ip/keepalived.conf";
/// The file that has 0 while the gateway is ready. With another number, keepalived releases the
/// address.
pub(super) const FAULT_FILE: &str = "/run/hearth-floating-ip/fault";
/// The process ids have files of their own, because keepalived does not start if another has them.
pub(super) const ARGUMENTS: [&str; 8] = [
    "--dont-fork",
    "--vrrp",
    "--log-console",
    "--no-syslog",
    "--pid=/run/hearth-floating-ip/keepalived.pid",
    "--vrrp_pid=/run/hearth-floating-ip/vrrp.pid",
    "--use-file",
    CONFIG_FILE,
];

/// Returns the configuration for a machine. `controllers` has the `ip:port` of all controllers.
pub(super) fn config(ip: Ipv4Addr, interface: &Interface, controllers: &[String]) -> String {
    let Interface { name, address, .. } = interface;
    // Harmless: a controller without an IPv4 address cannot hold the floating one.
    let members = controllers.iter().filter_map(|text| text.parse().ok());
    let members = members.map(|member: SocketAddrV4| *member.ip());
    let mut peers: BTreeSet<Ipv4Addr> = members.filter(|peer| peer != address).collect();
    // Without a peer, keepalived uses multicast, and drops the address when it gets its first peer.
    if peers.is_empty() {
        peers.insert(Ipv4Addr::LOCALHOST);
    }
    let peers: Vec<String> = peers.iter().map(ToString::to_string).collect();
    let peers = peers.join("\n    ");
    // The last byte differs between the clusters of a usual subnet. The id 0 is invalid.
    let router_id = ip.octets()[3].max(1);
    // With the prefix length 32, the machine's own connections keep their source address.
    // When the holder is lost, all others take the address at once, and all but one release it. One
    // of those may have sent the last ARP announcement, so the holder repeats it every second.
    format!(
        "global_defs {{
  vrrp_version 3
  vrrp_garp_master_refresh 1
}}
track_file gateway {{
  file {FAULT_FILE}
}}
vrrp_instance hearth {{
  state BACKUP
  nopreempt
  interface {name}
  virtual_router_id {router_id}
  priority 100
  advert_int 0.5
  unicast_src_ip {address}
  unicast_peer {{
    {peers}
  }}
  virtual_ipaddress {{
    {ip}/32
  }}
  track_file {{
    gateway weight 0
  }}
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config_for(controllers: &[&str]) -> String {
        let interface = Interface {
            name: "eth0".to_owned(),
            address: Ipv4Addr::new(10, 0, 0, 2),
            netmask: Ipv4Addr::new(255, 255, 0, 0),
        };
        let controllers: Vec<_> = controllers.iter().map(ToString::to_string).collect();
        config(Ipv4Addr::new(10, 0, 1, 0), &interface, &controllers)
    }

    #[test]
    fn the_peers_are_the_other_controllers_in_a_fixed_order() {
        let text = config_for(&["10.0.0.4:7400", "10.0.0.2:7400", "10.0.0.1:7400"]);
        assert!(text.contains("unicast_peer {\n    10.0.0.1\n    10.0.0.4\n  }"));
        assert!(text.contains("virtual_router_id 1\n"));
    }

    #[test]
    fn a_single_machine_uses_unicast_too() {
        assert!(config_for(&["10.0.0.2:7400"]).contains("unicast_peer {\n    127.0.0.1\n  }"));
    }
}
