//! The network of functions. Functions can connect to the outside, but no outside host can connect
//! to them.
//!
//! ```text
//! sandbox eth0 --veth--> router namespace (one per worker) --veth "uplink"--> host --> the world
//!                        rules, masquerade, rate                 masquerade, no way to the host itself
//! ```
//!
//! Each worker has a namespace between its sandboxes and the host. It keeps every sandbox out of
//! the host's tables: the host sees one interface and one nftables table per worker. Everything but
//! the table disappears with the worker, and the next worker of that name replaces the table. A
//! host that did not forward has one more table, which all its workers share.
//!
//! [`rules`] generates the rules as text. [`router`], [`host`] and [`attach`] apply them, and
//! [`watch`] restores them when they are deleted. Sandboxes in private networks have routers of
//! their own: [`private`] creates them, and [`firewall`] has their rules.

mod attach;
mod firewall;
mod flows;
mod host;
mod private;
mod resolv;
mod router;
mod rules;
mod watch;

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::sync::mpsc;

pub(crate) use private::PrivateRouter;
use rules::NetworkPolicy;
pub use rules::{Destination, DestinationError};
use watch::RuleWatcher;

use super::netns::{self, Netns};
use super::prebuilt::PrebuiltPool;
use crate::options::host_memory_mib;

/// The addresses that functions can reach, and their bandwidth.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// The name servers. If empty, these are the host's name servers at the worker's start.
    pub dns: Vec<Ipv4Addr>,
    /// The destinations that are reachable although they are denied by default. They take
    /// precedence over `deny`.
    pub allow: Vec<Destination>,
    /// The destinations that are not reachable.
    pub deny: Vec<Destination>,
    /// The bandwidth of one sandbox in each direction, in bytes per second.
    pub bandwidth_bytes: u64,
}

/// The egress path to the outside network: attached namespaces created in advance.
#[derive(Debug)]
pub(crate) struct Egress {
    pub(crate) netns: PrebuiltPool<Netns>,
    /// The name servers to which the sandboxes' resolvers forward.
    pub(crate) dns: Vec<Ipv4Addr>,
    watch: RuleWatcher,
}

/// Adds the name of the failed step to an error, as one line.
fn with_step(step: impl std::fmt::Display) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{step}: {error}"))
}

impl Egress {
    /// Creates the router, then keeps `size` attached namespaces ready. Blocks.
    pub(crate) fn start(config: &NetworkConfig, size: usize) -> io::Result<Self> {
        let dns = if config.dns.is_empty() {
            resolv::host_servers()?
        } else {
            config.dns.clone()
        };
        let policy = NetworkPolicy {
            dns: dns.clone(),
            allow: config.allow.clone(),
            deny: config.deny.clone(),
            bandwidth_bytes: config.bandwidth_bytes,
            has_brief_lookups: router::run_nft(&rules::brief_lookups()).is_ok(),
        };
        // The router is created on the thread that creates network namespaces, because that thread
        // may stay outside the host's namespace. It reports the result over this channel.
        let (sender, receiver) = mpsc::channel();
        let mut router = None;
        let mut serial = 0;
        let netns = PrebuiltPool::start("egress", size, move || {
            if router.is_none() {
                match router::create_router(&policy) {
                    Ok((created, watched)) => {
                        let _ = sender.send(Ok(watched));
                        router = Some(created);
                    }
                    Err(error) => {
                        let again = io::Error::new(error.kind(), error.to_string());
                        let _ = sender.send(Err(error));
                        return Err(again);
                    }
                }
            }
            let router = router.as_ref().ok_or(io::ErrorKind::NotFound)?;
            let netns = netns::create()?;
            attach::attach(router, &mut serial)?;
            Ok(netns)
        })?;
        let watched = receiver
            .recv()
            .map_err(|_| io::Error::other("the thread that creates networks has exited"))??;
        // The conntrack table is resized only now, because the kernel may not have one before the
        // router's rules are loaded.
        flows::ensure_table_size(host_memory_mib());
        Ok(Self {
            netns,
            dns,
            watch: RuleWatcher::start(watched)?,
        })
    }

    /// Removes the worker's nftables table on the host. The uplink
    /// interface disappears by itself when the last descriptor of the router's namespace is closed.
    /// Blocks.
    pub(crate) fn remove(self) {
        if let Err(error) = self.watch.stop() {
            tracing::warn!(%error, "an unused nftables table cannot be deleted from the host");
        }
    }
}

/// Returns the network namespace that the calling thread is in.
fn current_namespace() -> io::Result<File> {
    File::open("/proc/thread-self/ns/net")
}
