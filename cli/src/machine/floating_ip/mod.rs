//! The cluster's floating IP address, which the system's keepalived moves between machines
//! (docs/operate/floating-ip.md).
//!
//! Only machines with a controller and a gateway hold it. The controllers' membership is replicated
//! and includes machines that are down, so it is the list of VRRP peers.

mod keepalived;
pub(crate) mod supervisor;

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hearth_node::tls::NodeRole;
use nix::ifaddrs::getifaddrs;

use super::{ClusterSettings, Machine, systemd};

pub(super) const UNIT: &str = "hearth-floating-ip.service";
/// The time for which another host may respond to ARP. The kernel sends one request each second.
const ARP_WAIT: Duration = Duration::from_millis(2_500);
const REACHABLE_LIMIT: Duration = Duration::from_secs(30);
const CONNECT_PAUSE: Duration = Duration::from_millis(200);

/// An IPv4 address of this machine.
#[derive(Clone, Debug)]
struct Interface {
    name: String,
    address: Ipv4Addr,
    netmask: Ipv4Addr,
}

impl Interface {
    /// Returns the interface that has an address, if this machine has it.
    fn find(wanted: IpAddr) -> anyhow::Result<Option<Self>> {
        let mut all = getifaddrs()?.filter_map(|entry| {
            // An address may have a label, such as `eth0:1`.
            let name = entry.interface_name.split(':').next()?.to_owned();
            Some(Self {
                name,
                address: entry.address?.as_sockaddr_in()?.ip(),
                netmask: entry.netmask?.as_sockaddr_in()?.ip(),
            })
        });
        Ok(all.find(|interface| wanted == interface.address))
    }

    /// Whether `ip` is the address of a host in this interface's subnet.
    fn has_in_subnet(&self, ip: Ipv4Addr) -> bool {
        let network = self.address & self.netmask;
        (ip & self.netmask) == network && ip != network && ip != (network | !self.netmask)
    }

    /// Returns the interface on which a machine can hold `ip`, if there is one.
    fn for_floating(ip: Ipv4Addr, machine: &Machine) -> anyhow::Result<Option<Self>> {
        let has_roles = machine.has(NodeRole::Controller) && machine.has(NodeRole::Gateway);
        let own = Self::find(machine.address)?;
        Ok(own.filter(|own| has_roles && own.has_in_subnet(ip)))
    }
}

/// Rejects a floating address that a cluster's first machine cannot take.
pub(super) async fn check_new(cluster: &ClusterSettings, machine: &Machine) -> anyhow::Result<()> {
    let Some(ip) = cluster.floating_ip else {
        return Ok(());
    };
    ensure!(
        machine.has(NodeRole::Gateway),
        "--floating-ip needs a gateway on this machine: add --role gateway"
    );
    let Some(interface) = Interface::for_floating(ip, machine)? else {
        bail!(
            "--floating-ip {ip} is not a host address in the subnet of {}: choose a free one there, or use a load balancer with --domain",
            machine.address
        );
    };
    check_machine(cluster, machine).await?;
    ensure!(
        !is_in_use(ip, &interface).await?,
        "--floating-ip {ip} is in use: choose a free address outside the range of DHCP"
    );
    Ok(())
}

/// Checks that keepalived is installed, if this machine is to hold the cluster's floating address.
pub(super) async fn check_machine(
    cluster: &ClusterSettings,
    machine: &Machine,
) -> anyhow::Result<()> {
    if let Some(ip) = cluster.floating_ip
        && Interface::for_floating(ip, machine)?.is_some()
    {
        let version = systemd::run(keepalived::PROGRAM, &["--version"]).await;
        version.context(
            "the floating address needs the package keepalived: run `apt install keepalived`, and this command again",
        )?;
    }
    Ok(())
}

/// Returns the addresses of the other machines with a controller.
fn other_machines(machine: &Machine) -> anyhow::Result<Vec<IpAddr>> {
    let all = super::database::addresses(&machine.known_controllers()?)?;
    Ok(all
        .into_iter()
        .filter(|other| *other != machine.address)
        .collect())
}

/// Returns the machines whose VRRP this one must receive.
pub(crate) fn peers(machine: &Machine) -> anyhow::Result<Vec<IpAddr>> {
    match ClusterSettings::load()?.floating_ip {
        Some(ip) if Interface::for_floating(ip, machine)?.is_some() => other_machines(machine),
        _ => Ok(Vec::new()),
    }
}

/// Describes the machine that has the floating address: the one with the same hardware address.
///
/// # Errors
/// None of the cluster's machines has it.
pub(crate) async fn holder(ip: Ipv4Addr, machine: &Machine) -> anyhow::Result<String> {
    if Interface::find(ip.into())?.is_some() {
        return Ok(format!("this machine, {}", machine.address));
    }
    // Any attempt to connect makes the kernel resolve the address, also if a firewall rejects it.
    let hardware_address = async |address: IpAddr| {
        let connecting = tokio::net::TcpStream::connect((address, super::configs::CONTROLLER_PORT));
        // Harmless: only the kernel's lookup matters, and not whether the connection opens.
        drop(tokio::time::timeout(ARP_WAIT, connecting).await);
        let entry = systemd::run("ip", &["neigh", "show", "to", &address.to_string()]).await?;
        let mut words = entry
            .split_whitespace()
            .skip_while(|word| *word != "lladdr");
        anyhow::Ok(words.nth(1).map(str::to_owned))
    };
    let own = Interface::find(machine.address)?;
    if !own.is_some_and(|own| own.has_in_subnet(ip)) {
        return Ok(
            "another subnet: `hearth doctor` on a machine there names the holder".to_owned(),
        );
    }
    let wanted = hardware_address(ip.into())
        .await?
        .context("no machine has it")?;
    for other in other_machines(machine)? {
        if hardware_address(other).await?.as_ref() == Some(&wanted) {
            return Ok(format!("the machine {other}"));
        }
    }
    bail!("it is on {wanted}, which is none of the machines that respond")
}

/// Whether this machine has an address, or a neighbor responds to ARP for it. Unlike ping, that
/// works through any firewall.
async fn is_in_use(ip: Ipv4Addr, interface: &Interface) -> anyhow::Result<bool> {
    if Interface::find(ip.into())?.is_some() {
        return Ok(true);
    }
    let text = ip.to_string();
    let selector = ["to", text.as_str(), "dev", interface.name.as_str()];
    systemd::run("ip", &[&["neigh", "flush"][..], &selector].concat()).await?;
    // Port 9 discards the datagram. Sending it makes the kernel ask for the address.
    UdpSocket::bind((interface.address, 0))?.send_to(&[], (ip, 9))?;
    tokio::time::sleep(ARP_WAIT).await;
    let neighbors = systemd::run("ip", &[&["neigh", "show"][..], &selector].concat()).await?;
    Ok(neighbors.contains("lladdr"))
}

/// Lets this machine hold the floating address, if the cluster has one. Its nodes have started.
pub(super) async fn start(machine: &Machine) -> anyhow::Result<()> {
    let cluster = ClusterSettings::load()?;
    let Some(ip) = cluster.floating_ip else {
        return Ok(());
    };
    if Interface::for_floating(ip, machine)?.is_none() {
        if machine.has(NodeRole::Gateway) {
            println!(
                "  warning: this machine never holds the floating address {ip}, which needs a controller and an address in the same subnet"
            );
        }
        return Ok(());
    }
    check_machine(&cluster, machine).await?;
    println!("Starting keepalived for {ip}");
    if !machine.controllers.is_empty() && !is_enabled() {
        // Until the holder knows this machine, it sends no advertisements here, and both would
        // have the address.
        tokio::time::sleep(2 * supervisor::PEERS_INTERVAL).await;
    }
    systemd::run("systemctl", &["enable", "--now", UNIT]).await?;
    // A gateway is not ready before the cluster has a worker.
    if !machine.has(NodeRole::Worker) {
        return Ok(());
    }
    let reachable = async {
        let address = (ip, cluster.port);
        while tokio::net::TcpStream::connect(address).await.is_err() {
            tokio::time::sleep(CONNECT_PAUSE).await;
        }
    };
    let outcome = tokio::time::timeout(REACHABLE_LIMIT, reachable).await;
    outcome.with_context(|| format!("no gateway responds at {ip}: see `journalctl -u {UNIT}`"))
}

fn is_enabled() -> bool {
    let wanted = Path::new(systemd::LOCAL_UNIT_DIR).join("multi-user.target.wants");
    wanted.join(UNIT).is_symlink()
}

/// Releases the floating address for good, so that another machine takes it at once.
pub(super) async fn stop() -> anyhow::Result<()> {
    if is_enabled() {
        println!("Releasing the floating address");
        systemd::run("systemctl", &["disable", "--now", UNIT]).await?;
    }
    Ok(())
}

/// Moves the floating address to another machine before a node restarts. A restart of the unit does
/// that, and leaves nothing to undo if the caller is interrupted. For the gateway it is restarted
/// in any case, because it runs the gateway's executable.
pub(super) async fn move_before_restart(role: NodeRole) -> anyhow::Result<()> {
    let Some(ip) = ClusterSettings::load()?.floating_ip else {
        return Ok(());
    };
    let is_held = Interface::find(ip.into())?.is_some();
    if is_held {
        println!("Moving the floating address {ip}");
    }
    if is_enabled() && (is_held || role == NodeRole::Gateway) {
        systemd::run("systemctl", &["restart", UNIT]).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_floating_address_is_a_host_address_of_the_subnet() {
        let interface = Interface {
            name: "eth0".to_owned(),
            address: Ipv4Addr::new(10, 0, 0, 1),
            netmask: Ipv4Addr::new(255, 255, 254, 0),
        };
        for (ip, expected) in [
            ("10.0.0.255", true),
            ("10.0.1.0", true),
            ("10.0.0.0", false),
            ("10.0.1.255", false),
            ("10.0.2.1", false),
            ("127.0.0.1", false),
        ] {
            let is_accepted = interface.has_in_subnet(ip.parse().unwrap());
            assert_eq!(is_accepted, expected, "{ip}");
        }
    }
}
