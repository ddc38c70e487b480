//! Opens gRPC channels to other controllers, for Raft and blob traffic, through the node's network
//! abstraction.

use std::time::Duration;

use hearth_node::net::SharedNet;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

use crate::raft::Dialer;

/// Timeout of a connection attempt. It can be short because Raft retries failed calls, so waiting
/// for a hung attempt gains nothing.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between keep-alive pings. A network partition leaves connections open, so only pings
/// detect it.
const PING_INTERVAL: Duration = Duration::from_secs(2);

/// The dialer over [`SharedNet`].
#[derive(Clone, Debug)]
pub(crate) struct NetDialer {
    pub(crate) net: SharedNet,
}

impl Dialer for NetDialer {
    fn dial_pinged(&self, address: &str, timeout: Duration) -> Result<Channel, String> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| format!("{address}: {error}"))?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(timeout)
            .keep_alive_while_idle(true);
        let net = SharedNet::clone(&self.net);
        let connector = service_fn(move |uri: Uri| {
            let net = SharedNet::clone(&net);
            async move {
                let addr = uri.authority().map_or("", |authority| authority.as_str());
                net.connect(addr).await.map(TokioIo::new)
            }
        });
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}
