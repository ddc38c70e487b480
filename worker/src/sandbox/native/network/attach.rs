//! Attaches one sandbox to the worker's router namespace, with a veth pair, an address and a route.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;

use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::packet_route::route::RouteScope;
use rtnetlink::{Handle, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};

use super::router::{Router, connect, io_error, up};
use super::with_step;

/// The first address of the sandboxes' network, the upper half of 198.18.0.0/15. Only their router
/// sees these addresses, so all workers use the same ones.
const BASE: u32 = u32::from_be_bytes([198, 19, 0, 0]);

/// The router's address, the same for every sandbox.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 1);

/// The number of IP addresses available to sandboxes: the whole /16 except the network address, the
/// router's address and the broadcast address.
const ADDRESSES: u32 = 65_536 - 3;

/// The interface index of `eth0` in a sandbox. Index 1 is the loopback device.
pub(super) const INSIDE: u32 = 2;

/// The maximum number of addresses tried for a new sandbox. An address can be in use when the
/// address counter has wrapped around to those of long-lived sandboxes.
const TRIES_MAX: u32 = 4_096;

/// The two ends of the link between a sandbox and a router.
pub(super) struct LinkEnds {
    /// The name and the index of the sandbox's interface.
    pub(super) inside: (&'static str, u32),
    /// The number of the router's interface, unique in the router.
    pub(super) serial: u32,
    /// The router's address.
    pub(super) gateway: Ipv4Addr,
}

impl LinkEnds {
    /// Returns the interface index of the link's end in the router. It is computed instead of
    /// looked up, because the kernel lets the creator of an interface choose its index.
    fn outside(&self) -> u32 {
        1_000 + self.serial
    }
}

/// Connects the namespace that the calling thread is in to the router.
pub(super) fn attach(router: &Router, serial: &mut u32) -> io::Result<()> {
    let inside = connect(&router.runtime)?;
    router.runtime.block_on(async {
        for _ in 0..TRIES_MAX {
            *serial = (*serial + 1) % ADDRESSES;
            let ends = LinkEnds {
                inside: ("eth0", INSIDE),
                serial: *serial,
                gateway: GATEWAY,
            };
            let address = Ipv4Addr::from_bits(BASE + 2 + *serial);
            let attaching = async {
                create_pair(router, &inside, &ends).await?;
                assign(router, &inside, &ends, address).await
            };
            match attaching.await {
                Ok(()) => return Ok(()),
                Err(error) if matches!(error.raw_os_error(), Some(libc::EEXIST | libc::EBUSY)) => {}
                Err(error) => return Err(with_step("attach a sandbox to the network")(error)),
            }
        }
        Err(io::Error::other("every address for sandboxes is in use"))
    })
}

/// Creates the veth pair between a sandbox and a router, and gives the router's end its address.
pub(super) async fn create_pair(
    router: &Router,
    inside: &Handle,
    ends: &LinkEnds,
) -> io::Result<()> {
    let ((name, index), serial, outside) = (ends.inside, ends.serial, ends.outside());
    let peer = LinkUnspec::new_with_name(format!("s{serial}"))
        .setns_by_fd(router.namespace.as_raw_fd())
        .ifindex(outside)
        .build();
    let pair = LinkMessageBuilder::<LinkVeth>::new(name, "unused")
        .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]))
        .ifindex(index)
        .up()
        .build();
    inside.link().add(pair).execute().await.map_err(io_error)?;
    up(&router.handle, outside).await?;
    let gateway = router.handle.address();
    let gateway = gateway.add_ip(outside, IpAddr::V4(ends.gateway), 32);
    gateway.execute().await.map_err(io_error)
}

/// Gives the sandbox its address, and adds routes in both directions. If an exited sandbox had the
/// same address, its route is replaced.
pub(super) async fn assign(
    router: &Router,
    inside: &Handle,
    ends: &LinkEnds,
    address: Ipv4Addr,
) -> io::Result<()> {
    let ((_, index), outside) = (ends.inside, ends.outside());
    let own = inside.address().add_ip(index, IpAddr::V4(address), 32);
    own.execute().await.map_err(io_error)?;
    let out = RouteMessageBuilder::<Ipv4Addr>::new_static()
        .gateway(ends.gateway)
        .output_interface(index)
        .onlink()
        .build();
    inside.route().add(out).execute().await.map_err(io_error)?;
    let back = RouteMessageBuilder::<Ipv4Addr>::new_static()
        .destination_prefix(address, 32)
        .output_interface(outside)
        .scope(RouteScope::Link)
        .build();
    router
        .handle
        .route()
        .replace(back)
        .execute()
        .await
        .map_err(io_error)
}
