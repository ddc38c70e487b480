//! The service for node certificates: it creates and redeems join tokens, and signs certificate
//! requests. The access table in `hearth_node::tls::access` says which caller may use which
//! operation. `state::tokens` decides whether a token is valid.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::error::{Error, Result};
use hearth_core::ids::{NodeId, UnixMs};
use hearth_node::net::{Caller, Peer};
use hearth_node::tls::{
    CaBundle, CertificateAuthority, KeyPem, NodeName, NodeRole, Tls, fingerprint,
};
use hearth_proto::internal::v1 as pb;
use hearth_proto::status::to_status;
use pb::trust_server::Trust;
use tonic::{Request, Response, Status};

use super::callers::RecentCallers;
use super::operations::Operations;
use super::readers::Readers;
use crate::enrollment::{MACHINE_ROLE, token_roles};
use crate::membership::check_name;
use crate::state::command::Command;
use crate::state::tokens::JoinAttempt;

/// Maximum lifetime of a join token. It is limited because a token is meant for a node that starts
/// soon, not for long-term storage.
const TTL_MAX: Duration = Duration::from_secs(7 * 86_400);
/// Random bytes of a token's secret.
const SECRET_BYTES: usize = 32;
/// The prefix of every join token. Its digit is the version of the token format.
const TOKEN_PREFIX: &str = "hearth1";

#[derive(Clone, Debug)]
pub(crate) struct TrustService {
    pub(crate) cluster_id: String,
    pub(crate) tls: Tls,
    /// Path of the CA's key. If it is empty, this controller signs nothing.
    pub(crate) ca_key: PathBuf,
    /// The directory with the files for joining machines. If it is empty, none can join.
    pub(crate) machine_dir: PathBuf,
    pub(crate) certificate_life: Duration,
    pub(crate) operations: Operations,
    pub(crate) readers: Readers,
    pub(crate) callers: RecentCallers,
    pub(crate) backups: crate::backup::BackupMetrics,
}

impl TrustService {
    pub(super) fn bundle(&self) -> Result<CaBundle, Status> {
        let off = || Status::failed_precondition("TLS between nodes is off at this controller");
        self.tls.bundle().ok_or_else(off)
    }

    /// Loads the certificate authority that signs node certificates. The key file is read on every
    /// use, because the operator may replace it, and joins and renewals are rare.
    pub(super) async fn authority(&self, bundle: CaBundle) -> Result<CertificateAuthority, Status> {
        if self.ca_key.as_os_str().is_empty() {
            return Err(Status::failed_precondition(
                "this controller has no CA key (tls.ca_key), so it cannot sign certificates; try another controller",
            ));
        }
        let path = self.ca_key.clone();
        let read = tokio::task::spawn_blocking(move || {
            let key = KeyPem::load(&path).map_err(|error| error.to_string())?;
            CertificateAuthority::from_bundle(&bundle, &key).map_err(|error| error.to_string())
        });
        let authority = read
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        authority.map_err(|error| {
            tracing::error!(error, "the CA cannot be used");
            Status::failed_precondition(format!(
                "the CA of this controller cannot be used: {error}"
            ))
        })
    }

    /// Returns the addresses of the voters, then those of the learners.
    pub(super) fn controller_addresses(&self) -> Vec<String> {
        let members = self.operations.consensus.members();
        let voters = members.voters.into_values();
        voters.chain(members.learners.into_values()).collect()
    }

    /// Returns the revoked names of all roles but workers. Only controllers serve workers, and
    /// gateways call only those in the catalog.
    fn revoked_names(&self) -> Vec<String> {
        let consensus = &self.operations.consensus;
        let mut names = Vec::new();
        for role in [
            NodeRole::Controller,
            NodeRole::Gateway,
            NodeRole::Storage,
            NodeRole::Operator,
        ] {
            for id in consensus.read(|m| m.state().nodes.revocations.ids(role.as_str())) {
                let name = NodeName::new(&self.cluster_id, role, id);
                // Harmless: no certificate can have an invalid name, so there is nothing to revoke.
                names.extend(name.ok().map(|name| name.to_string()));
            }
        }
        names
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.operations.clock.unix_ms()
    }

    /// Whether the cluster has a node with this role and id. The result is incomplete for gateways:
    /// they do not register, so this controller knows only those that read the catalog from it.
    fn node_exists(&self, role: NodeRole, id: u64) -> bool {
        let consensus = &self.operations.consensus;
        match role {
            NodeRole::Controller => {
                let members = consensus.members();
                members.voters.contains_key(&id) || members.learners.contains_key(&id)
            }
            NodeRole::Worker => consensus.read(|m| m.state().nodes.worker(NodeId(id)).is_some()),
            NodeRole::Gateway => self.readers.all().iter().any(|reader| reader.id == id),
            NodeRole::Storage | NodeRole::Operator => false,
        }
    }

    /// Checks a joining node's token without writing to the Raft log. Any client that reaches this
    /// port may try to join, and must not be able to fill the log with made-up tokens. A node may
    /// take the name of an existing node only if its token allows that.
    pub(super) async fn check_token(&self, joining: &JoinAttempt<'_>) -> Result<()> {
        // Catch up first, because the token may have been created a moment ago through another
        // controller.
        self.operations.barrier().await?;
        let role = joining.role.parse();
        let is_known = role.is_ok_and(|role| self.node_exists(role, joining.node));
        let consensus = &self.operations.consensus;
        consensus.read(|m| m.state().join_tokens.check(joining, is_known))
    }

    /// Denies certificate renewal to a removed controller, and to a worker that is not registered.
    fn check_renewal(&self, name: &NodeName) -> Result<(), Status> {
        let advice = match name.role {
            NodeRole::Gateway | NodeRole::Storage | NodeRole::Operator => return Ok(()),
            NodeRole::Controller => "it is added with `hearth controllers add`",
            NodeRole::Worker => "a worker registers before it renews its certificate",
        };
        if self.node_exists(name.role, name.id) {
            return Ok(());
        }
        Err(Status::permission_denied(format!(
            "{name} is no node of this cluster; {advice}"
        )))
    }

    fn sign(
        &self,
        authority: &CertificateAuthority,
        bundle: &CaBundle,
        request: &[u8],
        name: &NodeName,
    ) -> Result<Response<pb::CertificateReply>, Status> {
        let signed = authority.sign(request, name, self.now_ms(), self.certificate_life);
        let chain = signed.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Response::new(pb::CertificateReply {
            chain,
            bundle: bundle.pem(),
        }))
    }
}

/// Parses the node role that a join token is requested for.
fn node_role(text: &str) -> Result<NodeRole, Status> {
    match text.parse() {
        Ok(NodeRole::Operator) | Err(_) => Err(Status::invalid_argument(format!(
            "`{text}` is not a role of nodes; there are controller, worker, gateway and storage"
        ))),
        Ok(role) => Ok(role),
    }
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Trust for TrustService {
    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::CertificateReply>, Status> {
        let join = request.into_inner();
        if join.cluster_id != self.cluster_id {
            return Err(Status::failed_precondition(format!(
                "this is cluster `{}`, not `{}`",
                self.cluster_id, join.cluster_id
            )));
        }
        let role = node_role(&join.role)?;
        let name = NodeName::new(&self.cluster_id, role, join.node_id)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let hash = fingerprint(join.secret.as_bytes());
        let request = fingerprint(&join.request);
        let at = UnixMs(self.now_ms());
        let joining = JoinAttempt {
            hash: &hash,
            role: role.as_str(),
            node: join.node_id,
            request: &request,
            at,
        };
        let rejected = |rejection: Error| {
            tracing::warn!(node = %name, reason = %rejection, "a node was rejected");
            to_status(&rejection)
        };
        let checked = self.check_token(&joining).await;
        checked.map_err(rejected)?;
        let consensus = &self.operations.consensus;
        consensus.read(|m| check_name(&m.state().nodes.revocations, role.as_str(), name.id))?;
        // Load the CA bundle and sign before redeeming the token, so that a failure here does not
        // use up the token.
        let bundle = self.bundle()?;
        let authority = self.authority(bundle.clone()).await?;
        let signed = self.sign(&authority, &bundle, &join.request, &name)?;
        let command = Command::UseJoinToken {
            hash,
            role: role.as_str().to_owned(),
            node: join.node_id,
            request,
            at,
        };
        let admitted = self.operations.write(&command, false).await;
        admitted.map_err(rejected)?;
        tracing::info!(node = %name, "a node joined");
        Ok(signed)
    }

    async fn enroll(
        &self,
        request: Request<pb::EnrollRequest>,
    ) -> Result<Response<pb::EnrollReply>, Status> {
        let enrolled = self.enroll_machine(request.into_inner()).await;
        enrolled
            .inspect_err(|status| {
                tracing::warn!(reason = status.message(), "a machine was rejected")
            })
            .map(Response::new)
    }

    async fn renew(
        &self,
        request: Request<pb::RenewRequest>,
    ) -> Result<Response<pb::CertificateReply>, Status> {
        let caller = request.extensions().get::<Peer>().map(|peer| &peer.caller);
        let Some(Caller::Node(name)) = caller else {
            return Err(Status::unauthenticated(
                "only a node with a certificate renews it",
            ));
        };
        let name = Arc::clone(name);
        self.check_renewal(&name)?;
        let bundle = self.bundle()?;
        let authority = self.authority(bundle.clone()).await?;
        let signed = self.sign(&authority, &bundle, &request.get_ref().request, &name)?;
        tracing::info!(node = %name, "the certificate was renewed");
        Ok(signed)
    }

    async fn bundle(
        &self,
        request: Request<pb::BundleRequest>,
    ) -> Result<Response<pb::BundleReply>, Status> {
        let now_ms = self.operations.clock.monotonic_ms();
        let peer = request.extensions().get::<Peer>();
        let recent_callers = peer.and_then(|peer| self.callers.on_call(peer, now_ms));
        let bundle = Self::bundle(self)?;
        // A controller that cannot sign still returns the trusted certificates.
        let authority = self.authority(bundle.clone()).await;
        Ok(Response::new(pb::BundleReply {
            bundle: bundle.pem(),
            signer: authority.map_or_else(|_| String::new(), |ca| ca.fingerprint()),
            controllers: self.controller_addresses(),
            release: hearth_node::version().to_owned(),
            now_ms: self.now_ms(),
            has_leader: self.operations.consensus.leadership().leader.is_some(),
            revoked: self.revoked_names(),
            backups: Some(self.backups.status()),
            recent_callers,
        }))
    }

    async fn create_token(
        &self,
        request: Request<pb::CreateTokenRequest>,
    ) -> Result<Response<pb::CreateTokenReply>, Status> {
        let requested = request.into_inner();
        let (role, node, machine_roles) = if requested.role == MACHINE_ROLE {
            self.require_machine_dir()?;
            let roles = token_roles(&requested.machine_roles).map_err(Status::invalid_argument)?;
            (MACHINE_ROLE, self.next_machine_number().await?, roles)
        } else {
            (
                node_role(&requested.role)?.as_str(),
                requested.node_id,
                Vec::new(),
            )
        };
        let ttl = Duration::from_millis(requested.ttl_ms);
        if ttl.is_zero() || ttl > TTL_MAX {
            return Err(Status::invalid_argument(
                "a join token is good for up to 7 days",
            ));
        }
        // A joining node verifies the certificate chain that controllers present, so the token must
        // contain the pin of that chain.
        let (_, pin) = self
            .tls
            .certificate()
            .filter(|(_, issuer)| !issuer.is_empty())
            .ok_or_else(|| {
                Status::failed_precondition("TLS between nodes is off at this controller")
            })?;
        let secret = hex::encode(self.operations.random.bytes(SECRET_BYTES));
        let now_ms = self.now_ms();
        let expires_at_ms = now_ms.saturating_add(requested.ttl_ms);
        let command = Command::CreateJoinToken {
            hash: fingerprint(secret.as_bytes()),
            role: role.to_owned(),
            node: (node != 0).then_some(node),
            machine_roles,
            expires_at: UnixMs(expires_at_ms),
            at: UnixMs(now_ms),
        };
        let created = self.operations.write(&command, false).await;
        created.map_err(|rejection| to_status(&rejection))?;
        tracing::info!(%role, node, "a join token was created");
        let mut token = format!("{TOKEN_PREFIX}.{pin}.{secret}");
        if role == MACHINE_ROLE {
            token = format!("{token}.{node}.{}", self.cluster_id);
        }
        Ok(Response::new(pb::CreateTokenReply {
            token,
            expires_at_ms,
        }))
    }
}
