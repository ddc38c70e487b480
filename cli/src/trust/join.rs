//! Joining with a token. The node generates a key, and a controller signs a certificate for it. The
//! node identifies the controller by the hash of its CA.

use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use hearth_node::NodeEnv;
use hearth_node::grpc::{ChannelOptions, ClusterIdentity, channel, with_deadline};
use hearth_node::tls::{
    CaBundle, CertificateSigningRequest, Credentials, NodeRole, TlsOptions, joining_net,
};
use hearth_proto::internal::v1 as pb;
use pb::trust_client::TrustClient;
use tonic::Code;
use tracing::{info, warn};

use super::{LocalNodeInfo, check_clocks};

/// The timeout of a join request. It includes the time that the controller needs to commit the
/// token's use to the Raft log.
const JOIN_DEADLINE: Duration = Duration::from_secs(10);
/// The total time for which a node tries to join. After that, its start fails.
const JOIN_LIMIT_MS: u64 = 60_000;
/// The pause between two rounds over all controllers.
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// The token that `hearth token create` prints: `hearth1.<SHA-256 of the CA>.<secret>`. Debug does
/// not show the secret.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("JoinTokenString {{ pin: {pin:?}, .. }}")]
pub(crate) struct JoinTokenString {
    pub(crate) pin: String,
    pub(crate) secret: String,
}

/// The error for a string that is not a join token. The error does not include the string, because
/// that may be another secret passed by mistake.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("that is not a join token; `hearth token create` prints one, which begins with hearth1.")]
pub(crate) struct InvalidJoinTokenError;

impl FromStr for JoinTokenString {
    type Err = InvalidJoinTokenError;

    fn from_str(text: &str) -> Result<Self, InvalidJoinTokenError> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let is_hash = |text: &str| {
            text.len() == 64 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
        };
        match parts[..] {
            ["hearth1", pin, secret] if is_hash(pin) && is_hash(secret) => Ok(Self {
                pin: pin.to_owned(),
                secret: secret.to_owned(),
            }),
            _ => Err(InvalidJoinTokenError),
        }
    }
}

/// Gets a certificate, and writes it to the node's own directory.
pub(super) async fn run(
    options: &TlsOptions,
    me: &LocalNodeInfo<'_>,
    node_env: &NodeEnv,
) -> anyhow::Result<()> {
    let path = &options.join_token_file;
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("reading the join token in {}", path.display()))?;
    let token: JoinTokenString = text.parse().with_context(|| path.display().to_string())?;
    let dir = options
        .own_dir(me.data_dir)
        .context("set tls.dir to the directory for this node's certificate")?;
    let name = me.name()?;
    let request = CertificateSigningRequest::new(&name)?;
    let join_request = pb::JoinRequest {
        secret: token.secret.clone(),
        cluster_id: me.cluster.to_owned(),
        role: me.role.as_str().to_owned(),
        node_id: me.id,
        request: request.der.clone().into(),
    };
    let signed = request_from_all(&token, &join_request, me, node_env).await?;
    let bundle = CaBundle::parse(Path::new("the cluster's bundle of CAs"), &signed.bundle)?;
    let credentials = Credentials::parse(bundle, &signed.chain, request.key)?;
    if credentials.name != name {
        bail!(
            "the cluster signed a certificate for {}, not for {name}",
            credentials.name
        );
    }
    // Only warn about clock skew and keep the certificate, because the token is used up and the
    // node has no older certificate that this one would overwrite.
    if let Err(error) = check_clocks(credentials.validity, node_env.clock.unix_ms()) {
        warn!(node = %name, "{error}");
    }
    credentials.save(&dir)?;
    info!(node = %name, dir = %dir.display(), "this node joined the cluster");
    Ok(())
}

/// Sends the join request to each controller in turn until one signs a certificate. Every attempt
/// sends the identical request, so that a lost response does not use up the token. If one
/// controller rejects the request, the others are still tried, because the token may have expired
/// only by that controller's clock.
async fn request_from_all(
    token: &JoinTokenString,
    request: &pb::JoinRequest,
    me: &LocalNodeInfo<'_>,
    node_env: &NodeEnv,
) -> anyhow::Result<pb::CertificateReply> {
    let net = joining_net(&node_env.net, &token.pin, me.cluster, &node_env.clock)?;
    let started = node_env.clock.monotonic_ms();
    let mut last = "no controllers are named in the options".to_owned();
    loop {
        let mut rejected = None;
        for addr in &me.controllers {
            let identity = ClusterIdentity::unknown();
            let channel = channel(&net, addr, &ChannelOptions::default(), &identity)?;
            let mut client = TrustClient::new(channel);
            match with_deadline(client.join(request.clone()), JOIN_DEADLINE).await {
                Ok(signed) => return Ok(signed.into_inner()),
                Err(status) if status.code() == Code::PermissionDenied => {
                    let (output, advice) = (status.message(), advice(me.role, me.id));
                    let rejection = anyhow!(
                        "controller {addr} does not allow this node to join: {output}. {advice}"
                    );
                    rejected = rejected.or(Some(rejection));
                }
                Err(status) => {
                    let output = format!("controller {addr}: {}", status.message());
                    if output != last {
                        warn!("this node cannot join yet: {output}");
                    }
                    last = output;
                }
            }
        }
        if let Some(rejection) = rejected {
            return Err(rejection);
        }
        if node_env.clock.monotonic_ms().saturating_sub(started) > JOIN_LIMIT_MS {
            bail!("cannot join: {last}");
        }
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

/// Returns advice on how a rejected node can join. It names the node's id, because the cluster may
/// know the id from an earlier incarnation of the node.
fn advice(role: NodeRole, id: u64) -> String {
    let role = role.as_str();
    format!("Create a new token for it with `hearth token create --role {role} --id {id}`")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use clap::Parser as _;
    use hearth_node::clock::ManualClock;
    use hearth_node::tls::CertificateAuthority;

    use super::*;
    use crate::cli::{Cli, Command, TokenCommand};
    use crate::trust::test_support::{NOW, controller};

    #[tokio::test]
    async fn a_node_that_one_controller_rejects_asks_the_others_too() {
        let node_env = NodeEnv {
            clock: Arc::new(ManualClock::new(NOW)),
            ..NodeEnv::system()
        };
        let ca = CertificateAuthority::generate("c", NOW).unwrap();
        let (rejecting, ..) = controller(&ca, &node_env, &[], "the join token has expired").await;
        let (signing, ..) = controller(&ca, &node_env, &[], "").await;
        let token = JoinTokenString {
            pin: ca.fingerprint(),
            secret: String::new(),
        };
        let mut me = LocalNodeInfo {
            cluster: "c",
            role: NodeRole::Worker,
            id: 7,
            data_dir: None,
            controllers: vec![rejecting, signing],
            own: None,
            addresses: Vec::new(),
        };
        let request = pb::JoinRequest::default();
        request_from_all(&token, &request, &me, &node_env)
            .await
            .unwrap();
        me.controllers.truncate(1);
        let rejected = request_from_all(&token, &request, &me, &node_env)
            .await
            .unwrap_err();
        assert!(rejected.to_string().contains("has expired"), "{rejected}");
    }

    #[test]
    fn a_rejected_node_gets_the_command_for_its_next_token() {
        let advice = advice(NodeRole::Worker, 141);
        let command = advice.split('`').nth(1).unwrap();
        let parsed = Cli::parse_from(command.split(' ')).command;
        let Command::Token { command } = parsed else {
            panic!("that is another command");
        };
        let TokenCommand::Create { role, id, .. } = command;
        assert_eq!((role, id), (Some(NodeRole::Worker), Some(141)));
    }

    #[test]
    fn tokens_are_read_and_never_shown() {
        let (pin, secret) = ("a".repeat(64), "b".repeat(64));
        let token: JoinTokenString = format!("hearth1.{pin}.{secret}\n").parse().unwrap();
        assert_eq!((&token.pin, &token.secret), (&pin, &secret));
        assert!(!format!("{token:?}").contains(&secret));
        for text in [
            "",
            "hearth1",
            &format!("hearth2.{pin}.{secret}"),
            &format!("hearth1.{pin}.{secret}.x"),
            &format!("hearth1.{pin}.short"),
            &format!("hearth1.{}.{secret}", "g".repeat(64)),
        ] {
            assert_eq!(
                text.parse::<JoinTokenString>(),
                Err(InvalidJoinTokenError),
                "{text}"
            );
        }
    }
}
