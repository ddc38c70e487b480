//! Certificate renewal for a node. A background task renews the certificate before it expires, and
//! follows changes of the cluster's trusted CAs. It only replaces the files; the controller, worker
//! or gateway detects the new files by itself.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_node::NodeEnv;
use hearth_node::grpc::{ChannelOptions, ClusterChannel, ClusterIdentity, channel, with_deadline};
use hearth_node::tls::{
    CaBundle, CertificateSigningRequest, Credentials, KeyPem, NodeName, NodeRole, Tls, TlsFiles,
    TlsOptions, rfc3339,
};
use hearth_proto::internal::v1 as pb;
use pb::trust_client::TrustClient;
use tracing::{debug, info, warn};

use super::{LocalNodeInfo, check_clocks};
use crate::read_optional;

/// The longest wait for a controller's response.
const REQUEST_DEADLINE: Duration = Duration::from_secs(5);
/// The minimum time between two warnings when a due renewal keeps failing for the same reason.
const WARN_EVERY_MS: u64 = 60_000;
/// The number of periodic checks for which this node must have trusted a new CA before it switches
/// to a certificate from that CA. Other nodes need one check to learn of the CA and a second to
/// trust it. The third is a safety margin.
const CHECKS_OF_OTHERS: u32 = 3;
/// The maximum number of controllers that are queried. A cluster has at most five voters and some
/// Raft learners, and the node's options may list further addresses.
const CONTROLLERS_MAX: usize = 32;

/// The file beside a node's certificate that lists the cluster's controllers, one address a line.
const CONTROLLERS_FILE: &str = "controllers";

/// Adds the controllers that the node with this certificate directory last heard of. With them, a
/// node starts even if all controllers in its options are down or have been replaced.
pub(crate) fn add_remembered_controllers(controllers: &mut Vec<String>, tls_dir: &Path) {
    let text = read_optional(&tls_dir.join(CONTROLLERS_FILE)).unwrap_or_else(|error| {
        warn!("only the controllers in the options are used: {error:#}");
        None
    });
    let text = text.unwrap_or_default();
    for address in text.lines().take(CONTROLLERS_MAX) {
        let is_new = !controllers.iter().any(|known| known == address);
        if is_new && address.parse::<http::uri::Authority>().is_ok() {
            controllers.push(address.to_owned());
        }
    }
}

/// Writes a file, unless it has these lines already. A missing file has no lines.
fn write_lines(path: &Path, lines: &[String]) -> anyhow::Result<()> {
    let text = lines.join("\n");
    // Harmless: a file that cannot be read is replaced.
    if read_optional(path).is_ok_and(|old| old.unwrap_or_default() == text) {
        return Ok(());
    }
    hearth_node::data_dir::write_atomic(path, text.as_bytes(), 0o600)
        .with_context(|| format!("writing {}", path.display()))
}

/// The state of the task that renews one node's certificate.
#[derive(Debug)]
pub(crate) struct CertificateRenewer {
    tls: Tls,
    name: NodeName,
    dir: PathBuf,
    /// Whether this node updates the CA bundle file. If not, the operator manages that file.
    writes_bundle: bool,
    check_every: Duration,
    /// The controller addresses from the node's options. They are always queried, whichever
    /// controllers the cluster reports.
    named: Vec<String>,
    /// The controllers to query: those in the node's options, and those that a controller listed in
    /// its last response.
    controllers: Vec<(String, ClusterChannel)>,
    node_env: NodeEnv,
    warned: Option<LastWarning>,
    /// For each trusted CA, by fingerprint, the number of periodic checks for which this node has
    /// trusted it.
    trusted: BTreeMap<String, u32>,
}

/// The last log line about a due renewal that failed.
#[derive(Debug)]
struct LastWarning {
    at_ms: u64,
    text: String,
}

impl LastWarning {
    /// Whether the same `text` was logged so recently that it need not be logged again.
    fn covers(&self, text: &str, now_ms: u64) -> bool {
        self.text == text && now_ms < self.at_ms + WARN_EVERY_MS
    }
}

impl CertificateRenewer {
    pub(super) fn new(
        options: &TlsOptions,
        me: &LocalNodeInfo<'_>,
        node_env: &NodeEnv,
    ) -> anyhow::Result<Self> {
        let tls = Tls::open(
            options,
            me.data_dir,
            me.cluster,
            me.role,
            me.id,
            &node_env.clock,
        )?;
        let own = me.own.iter().filter(|own| !me.controllers.contains(own));
        let dir: PathBuf = options
            .own_dir(me.data_dir)
            .context("set tls.dir to the directory for this node's certificate")?;
        let mut keeper = Self {
            name: me.name()?,
            dir,
            writes_bundle: options.ca.as_os_str().is_empty(),
            check_every: options.check_every.0,
            named: me.controllers.iter().chain(own).cloned().collect(),
            controllers: Vec::new(),
            node_env: node_env.clone(),
            tls,
            warned: None,
            trusted: BTreeMap::new(),
        };
        keeper.learn(&[])?;
        Ok(keeper)
    }

    /// Adds the controllers at `reported` to those that are queried. They replace the ones from an
    /// earlier response.
    fn learn(&mut self, reported: &[String]) -> anyhow::Result<()> {
        let mut wanted = self.named.clone();
        wanted.extend(reported.iter().filter(|a| !self.named.contains(a)).cloned());
        wanted.truncate(CONTROLLERS_MAX);
        if wanted.iter().eq(self.controllers.iter().map(|(a, _)| a)) {
            return Ok(());
        }
        let net = self.tls.net(&self.node_env.net, NodeRole::Controller);
        let identity = ClusterIdentity::known(self.name.cluster())?;
        // Nothing waits on these connections between two checks.
        let options = ChannelOptions {
            keep_alive_interval: hearth_node::config::HumanDuration(self.check_every),
            ..ChannelOptions::default()
        };
        let opened = wanted.into_iter().map(|addr| {
            let old = self.controllers.iter().find(|(known, _)| *known == addr);
            let channel = match old {
                Some((_, channel)) => channel.clone(),
                None => channel(&net, &addr, &options, &identity)?,
            };
            Ok((addr, channel))
        });
        self.controllers = opened.collect::<anyhow::Result<_>>()?;
        Ok(())
    }

    /// Runs the renewal loop. It never returns, and ends when the node shuts down and drops the
    /// future.
    pub(crate) async fn run(mut self) {
        loop {
            tokio::time::sleep(self.check_every).await;
            let tls = self.tls.clone();
            // Harmless: this fails only at shutdown, or after a panic that has been logged.
            drop(tokio::task::spawn_blocking(move || tls.reload()).await);
            self.count_trusted();
            if let Err(error) = self.check().await {
                self.log_failure(&error);
            }
        }
    }

    fn count_trusted(&mut self) {
        let now = self.tls.bundle().map(|bundle| bundle.fingerprints());
        let now = now.unwrap_or_default();
        self.trusted.retain(|ca, _| now.contains(ca));
        for ca in now {
            let checks = self.trusted.entry(ca).or_default();
            *checks = checks.saturating_add(1);
        }
    }

    /// Logs a failed check. The failure is a warning only if the certificate is due for renewal,
    /// because it is normal for controllers to be unreachable for a while.
    fn log_failure(&mut self, error: &anyhow::Error) {
        let now = self.node_env.clock.monotonic_ms();
        let is_due = self
            .tls
            .certificate()
            .is_some_and(|(validity, _)| validity.is_due(self.node_env.clock.unix_ms()));
        let text = format!("{error:#}");
        let is_repeated = self.warned.as_ref().is_some_and(|t| t.covers(&text, now));
        if !is_due || is_repeated {
            debug!("the cluster's trust cannot be checked: {text}");
            return;
        }
        warn!(node = %self.name, "the certificate cannot be renewed: {text}");
        self.warned = Some(LastWarning { at_ms: now, text });
    }

    async fn check(&mut self) -> anyhow::Result<()> {
        let mut controllers = Vec::new();
        let outcome = self.send_request(&mut controllers).await;
        // Keep the known controllers if none responded.
        if controllers.is_empty() {
            return outcome;
        }
        let learned = self.learn(&controllers);
        let remembered = self.remember(&controllers);
        outcome.and(learned).and(remembered)
    }

    fn remember(&self, controllers: &[String]) -> anyhow::Result<()> {
        write_lines(&self.dir.join(CONTROLLERS_FILE), controllers)
    }

    /// Queries the controllers in turn until one that signs certificates responds, because only
    /// those know whether a new CA has started signing. Stores the controller list from the last
    /// response in `controllers`.
    async fn send_request(&self, controllers: &mut Vec<String>) -> anyhow::Result<()> {
        if self.controllers.is_empty() {
            bail!("the options name no controller to call");
        }
        let (mut trusted, mut last) = (None, None);
        for (addr, channel) in &self.controllers {
            let mut client = TrustClient::new(channel.clone());
            match self.check_controller(&mut client, controllers).await {
                Ok(None) => return Ok(()),
                Ok(Some(bundle)) => trusted = trusted.or(Some(bundle)),
                Err(error) => last = Some(error.context(format!("controller {addr}"))),
            }
        }
        match trusted {
            Some(bundle) => self.follow(&bundle),
            None => last.map_or(Ok(()), Err),
        }
    }

    /// Queries one controller, and renews the certificate or updates the trusted CAs as its
    /// response requires. If the controller does not sign certificates, changes nothing and returns
    /// its CA bundle.
    async fn check_controller(
        &self,
        client: &mut TrustClient<ClusterChannel>,
        controllers: &mut Vec<String>,
    ) -> anyhow::Result<Option<CaBundle>> {
        let request = with_deadline(client.bundle(pb::BundleRequest {}), REQUEST_DEADLINE).await;
        let reply = request.map_err(|status| anyhow::anyhow!("{}", status.message().to_owned()))?;
        let reply = reply.into_inner();
        *controllers = reply.controllers;
        // A controller without a leader may lack revocations.
        if reply.has_leader {
            write_lines(&TlsFiles::in_dir(&self.dir).revoked(), &reply.revoked)?;
        }
        let trusted = CaBundle::parse(Path::new("the cluster's bundle of CAs"), &reply.bundle)?;
        let Some((validity, issuer)) = self.tls.certificate() else {
            return Ok(None);
        };
        let is_due = validity.is_due(self.node_env.clock.unix_ms());
        let checks = self.trusted.get(&reply.signer).copied().unwrap_or(0);
        match next_action(is_due, &issuer, &reply.signer, checks) {
            // A renewal also updates the trusted CAs, because its response includes the CA bundle.
            RenewalAction::Renew => self.renew(client).await?,
            RenewalAction::Follow => self.follow(&trusted)?,
            RenewalAction::TryAnother => return Ok(Some(trusted)),
        }
        Ok(None)
    }

    /// Adopts the cluster's trusted CAs.
    fn follow(&self, trusted: &CaBundle) -> anyhow::Result<()> {
        let (Some((_, issuer)), Some(own)) = (self.tls.certificate(), self.tls.bundle()) else {
            return Ok(());
        };
        if self.writes_bundle && *trusted != own {
            // Do not adopt a CA bundle that lacks the issuer of this node's own certificate. That
            // CA must stay trusted until the node has renewed, because without it all nodes that
            // have not renewed are rejected.
            if !trusted.fingerprints().contains(&issuer) {
                bail!(
                    "the CA that signed this node's certificate is no longer trusted, and no controller here signs a new one"
                );
            }
            trusted.save(&TlsFiles::in_dir(&self.dir).ca)?;
            info!(
                cas = trusted.certificates().len(),
                "the cluster's CAs have changed"
            );
        }
        Ok(())
    }

    async fn renew(&self, client: &mut TrustClient<ClusterChannel>) -> anyhow::Result<()> {
        let request = CertificateSigningRequest::new(&self.name)?;
        let send_request = pb::RenewRequest {
            request: request.der.clone().into(),
        };
        let requested = with_deadline(client.renew(send_request), REQUEST_DEADLINE).await;
        let signed =
            requested.map_err(|status| anyhow::anyhow!("{}", status.message().to_owned()))?;
        self.install_certificate(&signed.into_inner(), request.key)
    }

    /// Replaces the node's certificate with the one that a controller signed for `key`. The new
    /// certificate is validated first, so that one that other nodes would reject never replaces a
    /// working one.
    fn install_certificate(
        &self,
        signed: &pb::CertificateReply,
        key: KeyPem,
    ) -> anyhow::Result<()> {
        let bundle = CaBundle::parse(Path::new("the cluster's bundle of CAs"), &signed.bundle)?;
        let credentials = Credentials::parse(bundle, &signed.chain, key)?;
        if credentials.name != self.name {
            bail!("the cluster signed a certificate for {}", credentials.name);
        }
        check_clocks(credentials.validity, self.node_env.clock.unix_ms())?;
        credentials.save(&self.dir)?;
        let until = rfc3339(credentials.validity.not_after_ms);
        info!(node = %self.name, %until, "the certificate was renewed");
        Ok(())
    }
}

/// The action that the renewal task takes after a controller's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RenewalAction {
    /// Renew the certificate at this controller.
    Renew,
    /// Keep the current certificate, and only adopt the cluster's trusted CAs, which may have
    /// changed.
    Follow,
    /// Query another controller. The one that responded does not sign certificates, so it cannot
    /// tell whether the node's certificate is from the current CA.
    TryAnother,
}

/// Returns the next renewal action. `issuer` is the CA that signed the node's certificate. `signer`
/// is the CA that the queried controller signs with, and is empty if that controller does not sign.
/// `checks` is the number of periodic checks for which this node has trusted `signer`.
fn next_action(is_due: bool, issuer: &str, signer: &str, checks: u32) -> RenewalAction {
    if is_due {
        RenewalAction::Renew
    } else if signer.is_empty() {
        RenewalAction::TryAnother
    } else if signer == issuer || checks <= CHECKS_OF_OTHERS {
        RenewalAction::Follow
    } else {
        RenewalAction::Renew
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hearth_node::clock::ManualClock;
    use hearth_node::tls::CertificateAuthority;

    use super::*;
    use crate::trust::test_support::{DAY, NOW, controller};

    const HOUR_MS: u64 = 3_600_000;

    #[tokio::test]
    async fn a_node_finds_the_controllers_that_replaced_those_of_its_options() {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::generate("c", NOW).unwrap();
        let bundle = CaBundle::from_certificates(&[ca.certificate()]);
        let name = NodeName::new("c", NodeRole::Worker, 7).unwrap();
        let own = ca.issue(&bundle, &name, NOW, DAY).unwrap();
        own.save(dir.path()).unwrap();
        let options = TlsOptions {
            dir: dir.path().to_owned(),
            ..TlsOptions::default()
        };
        let node_env = NodeEnv {
            clock: Arc::new(ManualClock::new(NOW)),
            ..NodeEnv::system()
        };
        let (new, ..) = controller(&ca, &node_env, &[], "").await;
        let (old, end, served) = controller(&ca, &node_env, std::slice::from_ref(&new), "").await;
        let me = LocalNodeInfo {
            cluster: "c",
            role: NodeRole::Worker,
            id: 7,
            data_dir: None,
            controllers: vec![old],
            own: None,
            addresses: Vec::new(),
        };
        let mut keeper = CertificateRenewer::new(&options, &me, &node_env).unwrap();
        keeper.check().await.unwrap();
        end.cancel();
        served.await.unwrap();
        keeper.check().await.unwrap();
    }

    /// A controller with a clock that is an hour ahead signs certificates that other nodes reject
    /// for most of that hour.
    #[test]
    fn a_certificate_that_is_not_valid_yet_replaces_none_that_is() {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::generate("c", NOW).unwrap();
        let bundle = CaBundle::from_certificates(&[ca.certificate()]);
        let name = NodeName::new("c", NodeRole::Worker, 7).unwrap();
        let old = ca.issue(&bundle, &name, NOW, DAY).unwrap();
        old.save(dir.path()).unwrap();
        let options = TlsOptions {
            dir: dir.path().to_owned(),
            ..TlsOptions::default()
        };
        let me = LocalNodeInfo {
            cluster: "c",
            role: NodeRole::Worker,
            id: 7,
            data_dir: None,
            controllers: Vec::new(),
            own: None,
            addresses: Vec::new(),
        };
        let node_env = NodeEnv {
            clock: Arc::new(ManualClock::new(NOW)),
            ..NodeEnv::system()
        };
        let keeper = CertificateRenewer::new(&options, &me, &node_env).unwrap();
        let renew = |controllers_ms: u64| {
            let request = CertificateSigningRequest::new(&name).unwrap();
            let signed = pb::CertificateReply {
                chain: ca.sign(&request.der, &name, controllers_ms, DAY).unwrap(),
                bundle: bundle.pem(),
            };
            keeper.install_certificate(&signed, request.key)
        };
        let kept = || Credentials::load(&TlsFiles::in_dir(dir.path())).unwrap();

        let rejected = renew(NOW + HOUR_MS).unwrap_err().to_string();
        assert!(rejected.contains("clock"), "{rejected}");
        assert_eq!(kept().chain, old.chain);
        renew(NOW + 1_000).unwrap();
        assert_ne!(kept().chain, old.chain);
    }

    #[test]
    fn another_reason_is_repeated_at_once_and_the_same_one_after_a_while() {
        let warned = LastWarning {
            at_ms: 5,
            text: "nobody answers".into(),
        };
        assert!(warned.covers("nobody answers", 4 + WARN_EVERY_MS));
        assert!(!warned.covers("nobody answers", 5 + WARN_EVERY_MS));
        assert!(!warned.covers("this node was forgotten", 6));
    }

    #[test]
    fn a_controller_that_signs_nothing_does_not_decide_on_a_new_ca() {
        for (is_due, signer, expected) in [
            (false, "old", RenewalAction::Follow),
            (false, "new", RenewalAction::Renew),
            (false, "", RenewalAction::TryAnother),
            (true, "old", RenewalAction::Renew),
            (true, "", RenewalAction::Renew),
        ] {
            let found = next_action(is_due, "old", signer, CHECKS_OF_OTHERS + 1);
            assert_eq!(found, expected, "{is_due} {signer}");
        }
    }

    #[test]
    fn a_certificate_of_a_new_ca_waits_until_others_trust_that() {
        for checks in 0..=CHECKS_OF_OTHERS {
            assert_eq!(
                next_action(false, "old", "new", checks),
                RenewalAction::Follow,
                "{checks}"
            );
        }
        assert_eq!(
            next_action(true, "old", "new", 0),
            RenewalAction::Renew,
            "it expires"
        );
    }
}
