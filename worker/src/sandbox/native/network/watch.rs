//! The thread that restores a worker's rules after they were deleted. A tool that reloads a host's
//! firewall often deletes all rules first, including those of other programs. Debian's `systemctl
//! reload nftables` does this with `nft flush ruleset`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::SockaddrIn;

use super::host::HostTable;
use super::router::run_nft;
use super::rules::host_addresses;

/// The time between two checks of whether the worker's nftables rules still exist. A check takes
/// about 10 ms. While the rules are missing, most connections of functions fail, but functions
/// still cannot reach the host.
const PERIOD: Duration = Duration::from_secs(5);

/// The rules and addresses that the thread checks.
#[derive(Debug)]
pub(super) struct WatchedRules {
    pub(super) table: HostTable,
    /// The host's namespace.
    pub(super) host: File,
    /// The router's namespace.
    pub(super) router: File,
    /// The host's IP addresses, as currently listed in the router's nftables table.
    pub(super) addresses: BTreeSet<Ipv4Addr>,
}

impl WatchedRules {
    /// Checks the nftables rules once, and restores them if necessary. Leaves the calling thread in
    /// either the host's or the router's network namespace.
    fn check(&mut self) -> io::Result<()> {
        setns(&self.host, CloneFlags::CLONE_NEWNET)?;
        let restored = self.table.restore();
        // Update the router's list of host addresses even if the restore failed, because then only
        // the router's rules protect the host.
        let addresses = addresses_here()?;
        if addresses != self.addresses {
            setns(&self.router, CloneFlags::CLONE_NEWNET)?;
            run_nft(&host_addresses(&addresses))?;
            self.addresses = addresses;
        }
        if restored? {
            tracing::warn!(
                "the host's rules for functions were deleted (nft flush ruleset?); they are loaded again"
            );
        }
        Ok(())
    }
}

/// Returns the IPv4 addresses of the namespace that the calling thread is in.
pub(super) fn addresses_here() -> io::Result<BTreeSet<Ipv4Addr>> {
    let addresses = getifaddrs()?.filter_map(|interface| interface.address);
    Ok(addresses
        .filter_map(|address| address.as_sockaddr_in().map(SockaddrIn::ip))
        .collect())
}

/// The thread that checks the rules. It exits when this value is dropped.
#[derive(Debug)]
pub(super) struct RuleWatcher {
    /// A channel without messages. The thread exits when it closes.
    alive: mpsc::Sender<()>,
    thread: JoinHandle<HostTable>,
}

impl RuleWatcher {
    pub(super) fn start(mut watched: WatchedRules) -> io::Result<Self> {
        let (alive, ended) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name("network-rules".to_owned())
            .spawn(move || {
                while ended.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                    if let Err(error) = watched.check() {
                        tracing::warn!(%error, "the rules for functions cannot be checked");
                    }
                }
                watched.table
            })?;
        Ok(Self { alive, thread })
    }

    /// Stops the thread and removes the worker's nftables table on the host. The calling thread
    /// must be in the host's network namespace. Blocks.
    pub(super) fn stop(self) -> io::Result<()> {
        drop(self.alive);
        let ended = self.thread.join();
        let mut table = ended
            .map_err(|_| io::Error::other("the thread that monitors the firewall panicked"))?;
        table.remove()
    }
}

#[cfg(test)]
mod tests {
    use nix::sched::unshare;

    use super::super::router::{create_router, nft};
    use super::super::rules::NetworkPolicy;
    use super::*;

    /// The test needs root, because it creates a namespace that simulates the host.
    #[test]
    fn the_router_learns_of_new_addresses_of_the_host() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root");
        let host = || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            let (_router, mut watched) = create_router(&NetworkPolicy::example()).unwrap();
            let known = || nft(&["list", "set", "ip", "hearth", "host"], "").unwrap();
            // The router does not know the host's uplink address yet, because the uplink is created
            // after the router's rules.
            assert!(!known().contains("198.18.0.1"), "{}", known());
            watched.check().unwrap();
            setns(&watched.router, CloneFlags::CLONE_NEWNET).unwrap();
            assert!(known().contains("198.18.0.1"), "{}", known());
        };
        std::thread::spawn(host).join().unwrap();
    }
}
