//! A network interface in a private network: a router namespace with a firewall.
//!
//! ```text
//! sandbox eth1 --veth--> router namespace --macvlan "eth0"--> the operator's device --> its network
//! own address            security groups, answers ARP for its sandboxes
//! ```
//!
//! The host gets no address, no route and no rule. So networks may overlap with each other and with
//! the host's own, and everything disappears with the worker. In the default VPC, `eth0` leads to
//! the worker's router instead, as that of a sandbox does.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use futures::future::BoxFuture;
use hearth_core::vpc::{Firewall, Interface, NetworkLink, Subnet};
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockType};
use rtnetlink::packet_route::link::MacVlanMode;
use rtnetlink::{Handle, LinkMacVlan, LinkUnspec, RouteMessageBuilder};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::attach::{self, INSIDE, LinkEnds};
use super::firewall::{self, UPLINK};
use super::host::FORWARDING;
use super::router::{Router, connect, io_error, run_nft, up};
use super::rules::NetworkPolicy;
use super::with_step;
use crate::sandbox::private::{PrivateInterface, PrivateLink};

/// The number of serial numbers for the veth links to sandboxes. The range is large so that a
/// number is not reused soon, because the link of an exited sandbox stays for a moment.
const SERIALS: u32 = 1 << 30;

/// The router namespace that implements one network interface in a private network.
#[derive(Debug)]
pub(crate) struct PrivateRouter {
    kernel: Arc<RouterResources>,
    dns: Vec<Ipv4Addr>,
    serial: AtomicU32,
    /// On drop, stops the threads of links that still wait for an address. Those threads would keep
    /// the router's namespace alive, and with it an IP address that another worker may get.
    alive: DropGuard,
}

/// The kernel resources of a router.
#[derive(Debug)]
struct RouterResources {
    namespace: File,
    primary: Ipv4Addr,
    /// The socket for ARP, and the MAC address of the uplink. `None` in the default VPC.
    announcer: Option<(OwnedFd, [u8; 6])>,
}

/// Starts `work` on a dedicated thread, because it switches its thread to other network namespaces.
fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<oneshot::Receiver<io::Result<T>>> {
    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("private-network".to_owned());
    thread.spawn(move || drop(sender.send(work())))?;
    Ok(result)
}

/// Runs work on a dedicated thread, and returns its result.
async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn(work)?.await.map_err(io::Error::other)?
}

impl PrivateRouter {
    /// Creates a router in an unused namespace.
    pub(crate) async fn open(
        namespace: File,
        interface: &Interface,
        subnet: &Subnet,
        dns: Vec<Ipv4Addr>,
        bandwidth_bytes: u64,
    ) -> io::Result<Self> {
        let (primary, subnet) = (interface.primary, subnet.clone());
        on_own_thread(move || {
            let policy = NetworkPolicy::for_private_network(dns.clone(), bandwidth_bytes);
            let kernel = RouterResources::build(namespace, primary, &subnet, &policy)?;
            Ok(Self {
                kernel: Arc::new(kernel),
                dns,
                serial: AtomicU32::new(0),
                alive: CancellationToken::new().drop_guard(),
            })
        })
        .await
    }
}

impl RouterResources {
    /// Builds the router. The calling thread starts in the host's namespace.
    fn build(
        namespace: File,
        primary: Ipv4Addr,
        subnet: &Subnet,
        policy: &NetworkPolicy,
    ) -> io::Result<Self> {
        let host = Router::for_current_namespace()?;
        if let Some(link) = &subnet.link {
            let created = host
                .runtime
                .block_on(macvlan(&host.handle, link, &namespace));
            created.map_err(with_step(format!("join the network of {}", link.device)))?;
        }
        setns(&namespace, CloneFlags::CLONE_NEWNET)?;
        run_nft(&firewall::table(policy, subnet)).map_err(with_step("load the firewall"))?;
        fs::write(FORWARDING, "1")?;
        let mut announcer = None;
        if let Some(link) = &subnet.link {
            let settings = std::path::Path::new("/proc/sys/net");
            fs::write(settings.join("ipv4/conf/eth0/proxy_arp"), "1")?;
            fs::write(settings.join("ipv4/neigh/eth0/proxy_delay"), "0")?;
            match fs::write(settings.join("ipv6/conf/eth0/disable_ipv6"), "1") {
                // A kernel without IPv6 has no such file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                written => written?,
            }
            let router = connect(&host.runtime)?;
            let routed = route(&router, primary, subnet.range.prefix(), link);
            host.runtime
                .block_on(routed)
                .map_err(with_step("set the routes"))?;
            announcer = Some(arp_socket()?);
        }
        Ok(Self {
            namespace,
            primary,
            announcer,
        })
    }

    /// Links a sandbox's network namespace to the router with a veth pair. Returns netlink
    /// connections to both namespaces.
    fn link(&self, sandbox: &File, ends: &LinkEnds) -> io::Result<(Router, Handle)> {
        setns(&self.namespace, CloneFlags::CLONE_NEWNET)?;
        let router = Router::for_current_namespace()?;
        setns(sandbox, CloneFlags::CLONE_NEWNET)?;
        let inside = connect(&router.runtime)?;
        router.runtime.block_on(async {
            // A prepared sandbox is still connected to the worker's default network, so bring that
            // interface down first.
            down(&inside).await?;
            attach::create_pair(&router, &inside, ends).await
        })?;
        Ok((router, inside))
    }

    /// Sends an ARP announcement, so that the network's hosts send packets for `address` to this
    /// router.
    fn announce(&self, address: Ipv4Addr) {
        if let Some((socket, mac)) = &self.announcer {
            let frame = announcement(*mac, address);
            // Harmless: The send fails while the device is down. Hosts then use an ARP request.
            let _ = socket::send(socket.as_raw_fd(), &frame, MsgFlags::empty());
        }
    }
}

/// A link between a sandbox and a router that has no address yet. A thread waits to assign the
/// address, and exits when the link or its router is dropped.
#[derive(Debug)]
struct WaitingLink {
    address: oneshot::Sender<Ipv4Addr>,
    assigned: oneshot::Receiver<io::Result<()>>,
}

impl PrivateLink for WaitingLink {
    fn assign(self: Box<Self>, address: Ipv4Addr) -> BoxFuture<'static, io::Result<()>> {
        let (provided, assigned) = (self.address, self.assigned);
        // Harmless: If the link's thread has exited, the wait for its result below fails.
        let _ = provided.send(address);
        Box::pin(async { assigned.await.map_err(io::Error::other)? })
    }
}

/// Brings down the first device of a namespace, if the namespace has one.
async fn down(handle: &Handle) -> io::Result<()> {
    let change = LinkUnspec::new_with_ifindex(INSIDE).down().build();
    match handle.link().set(change).execute().await.map_err(io_error) {
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
        done => done,
    }
}

/// Creates a macvlan device on the operator's network device, and puts it in the router's
/// namespace.
async fn macvlan(host: &Handle, link: &NetworkLink, namespace: &File) -> io::Result<()> {
    let parent = nix::net::if_::if_nametoindex(link.device.as_str())?;
    let device = LinkMacVlan::new(UPLINK, parent, MacVlanMode::Bridge)
        .setns_by_fd(namespace.as_raw_fd())
        .ifindex(INSIDE)
        .build();
    host.link().add(device).execute().await.map_err(io_error)
}

/// Gives the uplink its address and the routes of the network.
async fn route(
    router: &Handle,
    primary: Ipv4Addr,
    prefix: u8,
    link: &NetworkLink,
) -> io::Result<()> {
    up(router, INSIDE).await?;
    let added = router.address().add_ip(INSIDE, IpAddr::V4(primary), prefix);
    added.execute().await.map_err(io_error)?;
    for route in &link.routes {
        let message = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(route.to.first(), route.to.prefix())
            .gateway(route.via)
            .build();
        let added = router.route().add(message).execute().await;
        added.map_err(io_error)?;
    }
    Ok(())
}

/// Returns a socket that sends frames through the uplink and receives none, with the uplink's MAC
/// address.
fn arp_socket() -> io::Result<(OwnedFd, [u8; 6])> {
    let of_uplink = nix::ifaddrs::getifaddrs()?.filter(|one| one.interface_name == UPLINK);
    let mut links = of_uplink.filter_map(|one| one.address?.as_link_addr().copied());
    let link = links.next().ok_or(io::ErrorKind::NotFound)?;
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket::socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
    socket::bind(socket.as_raw_fd(), &link)?;
    Ok((socket, link.addr().ok_or(io::ErrorKind::NotFound)?))
}

/// Returns the Ethernet frame of an ARP announcement (RFC 5227, section 2.3). Without the
/// announcement, hosts would keep sending to the interface that had the address before.
fn announcement(mac: [u8; 6], address: Ipv4Addr) -> Vec<u8> {
    // The fixed fields of an ARP request: the EtherType, the hardware type (Ethernet), the protocol
    // type (IPv4), the two address lengths and the operation.
    const HEAD: [u8; 10] = [0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1];
    let address = address.octets();
    let parts: [&[u8]; 7] = [&[0xff; 6], &mac, &HEAD, &mac, &address, &[0; 6], &address];
    parts.concat()
}

#[async_trait]
impl PrivateInterface for PrivateRouter {
    async fn set_firewall(&self, firewall: &Firewall) -> io::Result<()> {
        let (kernel, rules) = (Arc::clone(&self.kernel), firewall::groups(firewall));
        on_own_thread(move || {
            setns(&kernel.namespace, CloneFlags::CLONE_NEWNET)?;
            run_nft(&rules)
        })
        .await
    }

    // Harmless: These channels fail only when the sandbox's start was abandoned.
    async fn link(&self, namespace: &File) -> io::Result<Box<dyn PrivateLink>> {
        let (kernel, sandbox) = (Arc::clone(&self.kernel), namespace.try_clone()?);
        let ends = LinkEnds {
            inside: ("eth1", INSIDE + 1),
            serial: self.serial.fetch_add(1, Ordering::Relaxed) % SERIALS,
            gateway: kernel.primary,
        };
        let ((address, provided), (linked, is_linked)) = (oneshot::channel(), oneshot::channel());
        let provided = self
            .alive
            .token()
            .clone()
            .run_until_cancelled_owned(provided);
        let (done, assigned) = oneshot::channel();
        let ended = spawn(move || {
            let (router, inside) = kernel.link(&sandbox, &ends)?;
            let _ = linked.send(());
            let result = router.runtime.block_on(async {
                let address = provided.await.and_then(Result::ok);
                let address = address.ok_or(io::ErrorKind::NetworkDown)?;
                attach::assign(&router, &inside, &ends, address).await?;
                kernel.announce(address);
                Ok(())
            });
            // Send the result before the netlink connections are closed, so that the sandbox's
            // start does not wait for that.
            let _ = done.send(result);
            Ok(())
        })?;
        if is_linked.await.is_err() {
            // The thread exited without creating the link, so return its error.
            ended.await.map_err(io::Error::other)??;
        }
        Ok(Box::new(WaitingLink { address, assigned }))
    }

    async fn disconnect(&self) -> io::Result<()> {
        let kernel = Arc::clone(&self.kernel);
        on_own_thread(move || {
            setns(&kernel.namespace, CloneFlags::CLONE_NEWNET)?;
            let router = Router::for_current_namespace()?;
            router.runtime.block_on(down(&router.handle))
        })
        .await
    }

    fn name_servers(&self) -> &[Ipv4Addr] {
        &self.dns
    }
}
