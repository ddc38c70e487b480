//! The addresses at which functions reach gateways. Each gateway that has a stream to this worker
//! advertises its own.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hearth_node::client_tls::RelayConnector;
use tokio::sync::watch;

/// The maximum number of gateways that one connection tries in turn.
const TRIES_MAX: usize = 3;

/// The time without a link after which a gateway is lost. A live gateway opens a new link sooner,
/// and the last responses of one that has exited arrive sooner.
const RECONNECT_GRACE: Duration = Duration::from_millis(500);

/// The client port of a gateway.
#[derive(Clone, Debug)]
pub(super) struct GatewayPort {
    pub(super) address: Arc<str>,
    /// The connector for TLS. `None` if the port serves only plaintext.
    pub(super) tls: Option<RelayConnector>,
    /// Whether the gateway runs on this machine.
    pub(super) is_local: bool,
}

/// The gateways with a stream to this worker.
#[derive(Debug, Default)]
pub(super) struct Gateways {
    /// The port of each stream's gateway, by the number of the stream.
    ports: watch::Sender<BTreeMap<usize, GatewayPort>>,
    /// The number of the next stream.
    next: AtomicUsize,
    /// The number of connections so far, for round-robin over the gateways.
    turn: AtomicUsize,
}

/// The registration of one stream, removed when this value is dropped.
#[derive(Debug)]
pub(crate) struct GatewayRegistration {
    gateways: Arc<Gateways>,
    number: usize,
}

impl Drop for GatewayRegistration {
    fn drop(&mut self) {
        let ports = &self.gateways.ports;
        ports.send_modify(|ports| drop(ports.remove(&self.number)));
    }
}

impl Gateways {
    pub(super) fn list(self: &Arc<Self>, port: GatewayPort) -> GatewayRegistration {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.ports
            .send_modify(|ports| drop(ports.insert(number, port)));
        GatewayRegistration {
            gateways: Arc::clone(self),
            number,
        }
    }

    /// Returns the gateways to try for the next connection: the local ones in round-robin order, and
    /// then the others.
    pub(super) fn candidates(&self) -> Vec<GatewayPort> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let ports = self.ports.borrow();
        let in_turn = |is_local| {
            let group = ports.values().filter(move |port| port.is_local == is_local);
            let count = group.clone().count();
            group.cycle().skip(turn % count.max(1)).take(count)
        };
        let all = in_turn(true).chain(in_turn(false));
        all.take(TRIES_MAX).cloned().collect()
    }

    /// Waits until the gateway at an address is lost. The link's heartbeats detect a silent machine,
    /// for which TCP would need many minutes.
    pub(super) async fn lost(&self, address: &str) {
        let is_listed = |ports: &BTreeMap<usize, GatewayPort>| {
            ports.values().any(|port| *port.address == *address)
        };
        let mut ports = self.ports.subscribe();
        while ports.wait_for(|ports| !is_listed(ports)).await.is_ok() {
            let returned = tokio::time::timeout(RECONNECT_GRACE, ports.wait_for(is_listed));
            if returned.await.is_err() {
                return;
            }
        }
    }
}

/// Whether a gateway that connects from `peer` runs on the host of the worker with the address `own`.
pub(super) fn is_on_this_host(peer: Option<IpAddr>, own: Option<IpAddr>) -> bool {
    let peer = peer.map(|peer| peer.to_canonical());
    peer.is_some_and(|peer| peer.is_loopback() || own == Some(peer))
}

/// Returns the address at which this worker reaches a gateway's client port. `advertised` is the
/// address that the gateway advertises, `peer` the source address of its stream, and `own` the
/// address of this worker.
///
/// An advertised loopback address is accepted only if the gateway runs on this host, because
/// otherwise it could lead to any local service.
pub(super) fn reachable_address(
    advertised: &str,
    peer: Option<IpAddr>,
    own: Option<IpAddr>,
) -> Option<String> {
    let peer = peer.map(|peer| peer.to_canonical());
    let is_on_this_host = is_on_this_host(peer, own);
    let Ok(addr) = advertised.parse::<SocketAddr>() else {
        let host = advertised.rsplit_once(':').map(|(host, _)| host)?;
        let is_reached = is_on_this_host || !host.eq_ignore_ascii_case("localhost");
        return is_reached.then(|| advertised.to_owned());
    };
    if addr.ip().is_unspecified() {
        return peer.map(|peer| SocketAddr::new(peer, addr.port()).to_string());
    }
    (is_on_this_host || !addr.ip().is_loopback()).then(|| advertised.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_a_gateways_only_on_its_own_host() {
        let own = "10.0.0.5";
        for (advertised, peer, reached) in [
            ("127.0.0.1:9100", "127.0.0.1", Some("127.0.0.1:9100")),
            ("127.0.0.1:9100", "::ffff:127.0.0.1", Some("127.0.0.1:9100")),
            ("127.0.0.1:9100", own, Some("127.0.0.1:9100")),
            ("127.0.0.1:9100", "10.0.0.6", None),
            ("[::1]:9100", "10.0.0.6", None),
            ("localhost:9100", "10.0.0.6", None),
            ("localhost:9100", own, Some("localhost:9100")),
            ("10.0.0.6:9100", "10.0.0.6", Some("10.0.0.6:9100")),
            ("0.0.0.0:9100", "10.0.0.6", Some("10.0.0.6:9100")),
            ("g-1.gateways:9100", "10.0.0.6", Some("g-1.gateways:9100")),
            ("nonsense", "10.0.0.6", None),
        ] {
            let found = reachable_address(advertised, peer.parse().ok(), own.parse().ok());
            assert_eq!(found.as_deref(), reached, "{advertised} from {peer}");
        }
    }

    fn list(gateways: &Arc<Gateways>, address: &str, is_local: bool) -> GatewayRegistration {
        gateways.list(GatewayPort {
            address: address.into(),
            tls: None,
            is_local,
        })
    }

    #[test]
    fn local_gateways_come_first_and_equal_ones_take_turns() {
        let gateways = Arc::new(Gateways::default());
        let order = || String::from_iter(gateways.candidates().iter().map(|port| &*port.address));
        assert_eq!(order(), "");
        let [_a, b] = ["a", "b"].map(|address| list(&gateways, address, false));
        assert_eq!([order(), order()], ["ba", "ab"]);
        let local = list(&gateways, "L", true);
        assert_eq!([order(), order()], ["Lba", "Lab"]);
        drop((b, local));
        assert_eq!(order(), "a");
    }

    #[tokio::test(start_paused = true)]
    async fn a_gateway_is_lost_unless_it_reconnects_at_once() {
        use tokio::time::timeout;
        let gateways = Arc::new(Gateways::default());
        let [first, _other] = ["a", "b"].map(|address| list(&gateways, address, false));
        let mut lost = std::pin::pin!(gateways.lost("a"));
        drop(first);
        timeout(RECONNECT_GRACE / 2, &mut lost).await.unwrap_err();
        let second = list(&gateways, "a", false);
        timeout(RECONNECT_GRACE * 9, &mut lost).await.unwrap_err();
        drop(second);
        timeout(RECONNECT_GRACE * 2, lost).await.unwrap();
    }
}
