//! A fake controller for tests of how nodes fetch the trusted CAs.

use std::time::Duration;

use hearth_node::NodeEnv;
use hearth_node::grpc::{ClusterIdentity, Server, ServerOptions};
use hearth_node::tls::{CaBundle, CertificateAuthority, NodeName, NodeRole, Tls};
use hearth_proto::internal::v1 as pb;
use pb::trust_server::{Trust, TrustServer};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

pub(super) const NOW: u64 = 1_700_000_000_000;
pub(super) const DAY: Duration = Duration::from_secs(86_400);

/// A service that returns a fixed response about the cluster, and does nothing else.
struct FixedResponseService {
    reply: pb::BundleReply,
    /// The error message with which join requests are rejected. If it is empty, all nodes may join.
    rejection: String,
}

#[tonic::async_trait]
impl Trust for FixedResponseService {
    async fn join(
        &self,
        _: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::CertificateReply>, Status> {
        if !self.rejection.is_empty() {
            return Err(Status::permission_denied(&self.rejection));
        }
        Ok(Response::new(pb::CertificateReply {
            chain: String::new(),
            bundle: self.reply.bundle.clone(),
        }))
    }

    async fn bundle(
        &self,
        _: Request<pb::BundleRequest>,
    ) -> Result<Response<pb::BundleReply>, Status> {
        Ok(Response::new(self.reply.clone()))
    }
}

/// Starts a controller that knows the controllers at `others`. Nodes may join unless there is a
/// `rejection`. Returns its address, the token that stops it, and its task.
pub(super) async fn controller(
    ca: &CertificateAuthority,
    node_env: &NodeEnv,
    others: &[String],
    rejection: &str,
) -> (String, CancellationToken, JoinHandle<()>) {
    let bundle = CaBundle::from_certificates(&[ca.certificate()]);
    let name = NodeName::new("c", NodeRole::Controller, 1).unwrap();
    let own = ca.issue(&bundle, &name, NOW, DAY).unwrap();
    let tls = Tls::from_credentials(own, &node_env.clock).unwrap();
    let net = tls.net(&node_env.net, NodeRole::Controller);
    let listener = net.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let addr = listener.local_addr().to_string();
    let saying = FixedResponseService {
        reply: pb::BundleReply {
            bundle: bundle.pem(),
            signer: ca.fingerprint(),
            controllers: others.to_vec(),
            ..pb::BundleReply::default()
        },
        rejection: rejection.to_owned(),
    };
    let options = ServerOptions::default();
    let identity = ClusterIdentity::known("c").unwrap();
    let server = Server::new(Routes::new(TrustServer::new(saying)), &options, &identity);
    let end = CancellationToken::new();
    let served = tokio::spawn(server.serve(listener, end.clone()));
    (addr, end, served)
}
