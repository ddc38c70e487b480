//! Connections of this gateway to other nodes of its cluster, with their settings and identity.
//! `hearth_node::grpc` creates the channels. The messages on them are defined elsewhere.

use std::io;
use std::sync::Arc;

use hearth_core::ids::NodeId;
use hearth_link::GatewayLink;
use hearth_node::config::{HumanDuration, HumanSize};
use hearth_node::grpc::{ChannelOptions, ClusterChannel, ClusterIdentity, channel};
use hearth_node::net::{SharedNet, SingleNodeNet};
use hearth_node::tls::NodeRole;
use tonic::Status;

/// The maximum size of a message between nodes. The largest is a page of functions.
pub const MESSAGE_MAX_BYTES: usize = 16 << 20;

/// The HTTP/2 window of one log stream: the bytes that may be buffered unread. It is small because
/// all log streams of a worker share one connection. If unread live tails filled the connection's
/// window, all streams would stop.
const LOGS_STREAM_WINDOW: HumanSize = HumanSize(128 << 10);

/// A factory of channels to other nodes.
#[derive(Clone, Debug)]
pub struct Dialer {
    net: SharedNet,
    identity: ClusterIdentity,
}

impl Dialer {
    /// Creates a dialer that presents the cluster identity to each node.
    pub fn new(net: SharedNet, identity: ClusterIdentity) -> Self {
        Self { net, identity }
    }

    /// Returns the network for every connection to a worker. It checks the worker's id in the
    /// certificate, also after a reconnect.
    fn worker_net(&self, worker: NodeId) -> SharedNet {
        Arc::new(SingleNodeNet {
            net: SharedNet::clone(&self.net),
            role: NodeRole::Worker,
            id: worker.0,
        })
    }

    /// Opens a link to a worker.
    pub(crate) async fn link(&self, worker: NodeId, addr: &str) -> io::Result<GatewayLink> {
        let limit = ChannelOptions::default().connect_timeout.0;
        let net = self.worker_net(worker);
        let stream = tokio::time::timeout(limit, net.connect(addr)).await??;
        hearth_link::connect(stream, self.identity.get().unwrap_or_default()).await
    }

    /// Returns a channel to a controller, with short keep-alive timeouts. Requests to a partitioned
    /// controller hang until its channel is detected as dead, and writes must resume within two
    /// seconds of losing a leader. The short timeouts are safe: wrongly giving up on a live
    /// controller costs a retry, not an invocation.
    pub(crate) fn controller(&self, addr: &str) -> Result<ClusterChannel, Status> {
        let options = ChannelOptions {
            connect_timeout: HumanDuration::from_millis(500),
            keep_alive_interval: HumanDuration::from_millis(400),
            keep_alive_timeout: HumanDuration::from_millis(800),
            ..ChannelOptions::default()
        };
        self.dial(&self.net, addr, &options)
    }

    /// Returns a channel to a worker for logs, metrics and usage.
    pub fn logs(&self, worker: NodeId, addr: &str) -> Result<ClusterChannel, Status> {
        let options = ChannelOptions {
            stream_window: LOGS_STREAM_WINDOW,
            ..ChannelOptions::default()
        };
        self.dial(&self.worker_net(worker), addr, &options)
    }

    fn dial(
        &self,
        net: &SharedNet,
        addr: &str,
        options: &ChannelOptions,
    ) -> Result<ClusterChannel, Status> {
        channel(net, addr, options, &self.identity)
            .map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hearth_node::NodeEnv;
    use hearth_node::grpc::with_deadline;
    use hearth_node::tls::{CaBundle, CertificateAuthority, NodeName, Tls};
    use hearth_proto::internal::v1 as pb;
    use pb::function_logs_client::FunctionLogsClient;

    use super::*;

    #[tokio::test]
    async fn another_worker_at_the_address_of_a_worker_gets_no_request() {
        const LONG: Duration = Duration::from_secs(600);
        let NodeEnv { net, clock, .. } = NodeEnv::system();
        let ca = CertificateAuthority::generate("c", clock.unix_ms()).unwrap();
        let bundle = CaBundle::from_certificates(&[ca.certificate()]);
        let net_of = |role, id| {
            let name = NodeName::new("c", role, id).unwrap();
            let credentials = ca.issue(&bundle, &name, clock.unix_ms(), LONG).unwrap();
            let tls = Tls::from_credentials(credentials, &clock).unwrap();
            tls.net(&net, NodeRole::Worker)
        };
        let other = net_of(NodeRole::Worker, 102);
        let mut listener = other.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let addr = listener.local_addr().to_string();
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });

        let dialer = Dialer::new(net_of(NodeRole::Gateway, 201), ClusterIdentity::unknown());
        assert!(dialer.worker_net(NodeId(102)).connect(&addr).await.is_ok());
        let (worker, reason) = (NodeId(101), "hearth://c/worker/102 is not worker 101");
        let error = dialer.link(worker, &addr).await.unwrap_err();
        assert_eq!(error.to_string(), reason);
        let mut client = FunctionLogsClient::new(dialer.logs(worker, &addr).unwrap());
        let append = client.append(pb::AppendLogEventsRequest::default());
        let status = with_deadline(append, LONG).await.unwrap_err();
        assert!(format!("{status:?}").contains(reason), "{status:?}");
    }

    #[test]
    fn unread_live_tails_leave_room_on_their_connection() {
        // 64 is the maximum number of log streams of a worker.
        let unread = 64 * LOGS_STREAM_WINDOW.0;
        assert!(unread <= ChannelOptions::default().connection_window.0 / 2);
    }
}
