//! The router namespace of a worker, with its connection to the host. It is created once and lives
//! as long as this process.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::process::{Command, Stdio};

use nix::sched::{CloneFlags, setns, unshare};
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::{Handle, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};
use tokio::runtime::Runtime;

use super::host::{FORWARDING, HostTable};
use super::rules::{NetworkPolicy, PREFIX, UPLINK, host_addresses};
use super::watch::{WatchedRules, addresses_here};
use super::{current_namespace, with_step};

/// The number of possible uplinks (veth pairs between a worker's router and the host), with four
/// addresses each. They use the lower half of 198.18.0.0/15. RFC 2544 reserves this range for
/// device benchmarking, so no real network uses it.
const UPLINKS: u32 = 16_384;
const UPLINK_BASE: u32 = u32::from_be_bytes([198, 18, 0, 0]);

/// The number of uplink numbers tried before the worker's start fails. Each worker needs one, so
/// this is also the maximum number of workers on a host.
const TRIES_MAX: u32 = 512;

/// A netlink connection to the router's namespace, for use on the thread that created it.
pub(super) struct Router {
    /// The async runtime that drives the netlink connections.
    pub(super) runtime: Runtime,
    pub(super) namespace: File,
    /// The netlink connection to the router's namespace. It stays bound to it, whichever namespace
    /// the thread is in.
    pub(super) handle: Handle,
}

impl Router {
    /// Returns a netlink connection to the network namespace that the calling thread is in.
    pub(super) fn for_current_namespace() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;
        Ok(Self {
            namespace: current_namespace()?,
            handle: connect(&runtime).map_err(with_step("speak to the kernel"))?,
            runtime,
        })
    }
}

/// Converts a kernel error into a standard I/O error, preserving its error number.
pub(super) fn io_error(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other.to_string()),
    }
}

/// Opens a netlink connection to the network namespace that the calling thread is in.
pub(super) fn connect(runtime: &Runtime) -> io::Result<Handle> {
    let _inside = runtime.enter();
    let (connection, handle, _) = rtnetlink::new_connection()?;
    runtime.spawn(connection);
    Ok(handle)
}

/// Creates the router, and leaves the calling thread in its namespace. Also returns the rules that
/// [`super::watch`] must maintain.
pub(super) fn create_router(policy: &NetworkPolicy) -> io::Result<(Router, WatchedRules)> {
    let Router {
        runtime,
        namespace: host_namespace,
        handle: host,
    } = Router::for_current_namespace()?;
    let addresses = addresses_here()?;
    unshare(CloneFlags::CLONE_NEWNET)?;
    let namespace = current_namespace()?;
    let handle = connect(&runtime)?;
    fs::write(FORWARDING, "1").map_err(with_step("let the router forward"))?;
    run_nft(&(policy.router() + &host_addresses(&addresses)))
        .map_err(with_step("load the router's rules"))?;
    let number = runtime.block_on(uplink(&host, &handle, &namespace))?;
    setns(&host_namespace, CloneFlags::CLONE_NEWNET)?;
    let (name, network) = (interface(number), format!("{}/30", address(number, 0)));
    let table = HostTable::load(&name, policy.host(&name, &network))?;
    setns(&namespace, CloneFlags::CLONE_NEWNET)?;
    tracing::info!(
        interface = name,
        network,
        "functions connect to the outside through this host"
    );
    let watched = WatchedRules {
        table,
        host: host_namespace,
        router: namespace.try_clone()?,
        addresses,
    };
    let router = Router {
        runtime,
        namespace,
        handle,
    };
    Ok((router, watched))
}

fn interface(number: u32) -> String {
    format!("{PREFIX}{number}")
}

fn address(number: u32, host: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(UPLINK_BASE + 4 * (number % UPLINKS) + host)
}

/// Brings an interface up. This is a separate step, because the second interface of a veth pair
/// cannot be created in the up state.
pub(super) async fn up(handle: &Handle, index: u32) -> io::Result<()> {
    let change = LinkUnspec::new_with_ifindex(index).up().build();
    handle.link().set(change).execute().await.map_err(io_error)
}

/// Creates the veth pair between host and router, and gives both ends their addresses. It uses the
/// first uplink number that no other worker has.
async fn uplink(host: &Handle, router: &Handle, namespace: &File) -> io::Result<u32> {
    // The interface index is derived from the uplink number, so that both ends are found without a
    // lookup. The offset keeps it far above the indexes that other programs use.
    let index = |number: u32| 1_000_000 + number;
    for number in 0..TRIES_MAX {
        let peer = LinkUnspec::new_with_name(UPLINK)
            .setns_by_fd(namespace.as_raw_fd())
            .ifindex(index(number))
            .build();
        let pair = LinkMessageBuilder::<LinkVeth>::new(interface(number), UPLINK)
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]))
            .ifindex(index(number))
            .up()
            .build();
        match host.link().add(pair).execute().await.map_err(io_error) {
            Ok(()) => {}
            // Another worker of this host uses this number.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EEXIST | libc::EBUSY)) => {
                continue;
            }
            Err(error) => return Err(with_step("create the uplink")(error)),
        }
        up(router, index(number)).await?;
        let (own, theirs) = (address(number, 1), address(number, 2));
        for (handle, address) in [(host, own), (router, theirs)] {
            let added = handle
                .address()
                .add_ip(index(number), IpAddr::V4(address), 30);
            added.execute().await.map_err(io_error)?;
        }
        let out = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .gateway(own)
            .build();
        let added = router.route().add(out).execute().await;
        added
            .map_err(io_error)
            .map_err(with_step("route to the host"))?;
        return Ok(number);
    }
    Err(io::Error::other(format!(
        "{TRIES_MAX} workers have an uplink on this host already"
    )))
}

/// Atomically loads nftables rules into the network namespace of the calling thread.
pub(super) fn run_nft(rules: &str) -> io::Result<()> {
    nft(&["-f", "-"], rules).map(drop)
}

/// Runs nft with this input and returns its output.
pub(super) fn nft(arguments: &[&str], input: &str) -> io::Result<String> {
    let mut child = Command::new("nft")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => io::Error::new(
                error.kind(),
                "the program nft was not found; install the package nftables",
            ),
            _ => error,
        })?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes())?;
    }
    let done = child.wait_with_output()?;
    if done.status.success() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }
    let output = String::from_utf8_lossy(&done.stderr);
    let first = output
        .lines()
        .next()
        .unwrap_or("it printed nothing")
        .to_owned();
    Err(io::Error::other(format!("nft: {first}")))
}
