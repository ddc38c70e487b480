//! The stored context, by which commands find their cluster without flags. It is the one that
//! `hearth context import` stored for this user, else that of a machine that `hearth init` or
//! `hearth join` has set up. In the pod of a controller, the Helm chart provides it.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use hearth_controller::enrollment::SECRETS_FILE;
use hearth_core::names::ClusterUrl;
use hearth_node::NodeEnv;
use hearth_node::data_dir::write_atomic;
use hearth_node::grpc::{ClusterChannel, with_deadline};
use hearth_node::tls::{
    CaBundle, CertificateSigningRequest, Credentials, NodeName, NodeRole, Tls, TlsFiles, rfc3339,
};
use hearth_proto::internal::v1 as pb;
use pb::trust_client::TrustClient;
use serde::{Deserialize, Serialize};

use crate::cli::{DEFAULT_DATA_DIR, MembersArgs};
use crate::credentials::{self, ACCESS_KEY_VAR, SECRET_VAR};
use crate::machine::{ClusterSettings, Machine, config_path, gateway_ca_path, read_toml};
use crate::trust::ca::CaDir;
use crate::{members, nodes, show};

const CONTEXT_FILE: &str = "context.toml";
/// The variable with a [`HelmRelease`], as JSON.
const RELEASE_VAR: &str = "HEARTH_HELM_RELEASE";
const EXPORTED_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// The lifetime of a certificate that is issued for one command. It allows for the longest commands.
const COMMAND_LIFETIME: Duration = Duration::from_secs(3_600);
/// A stored certificate is renewed by the first command after this part of its lifetime.
const RENEW_AFTER_PARTS: u64 = 30;
const DEADLINE: Duration = Duration::from_secs(5);
const IMPORT_MAX_BYTES: u64 = 1 << 20;

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum ContextCommand {
    /// Show which cluster commands connect to.
    Show,
    /// Print the endpoint, region and root credentials as shell variables. Load them with `eval
    /// "$(hearth context env)"`.
    Env,
    /// Print a context for another computer. Run this on a machine with a controller.
    ///
    /// The output has a private key that gives full control of the cluster's nodes.
    Export,
    /// Store the output of `export` for this user. Its certificate renews itself whenever it is used.
    Import {
        /// The file, or - for standard input.
        file: PathBuf,
    },
    /// Delete the imported context.
    Remove,
}

/// The addresses of a cluster's nodes, each as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterAddresses {
    pub(crate) cluster_id: String,
    pub(crate) region: String,
    pub(crate) controllers: Vec<String>,
    pub(crate) gateways: Vec<String>,
    /// The gateways' `host:port` at the cluster's floating address. It is the first of `gateways`.
    pub(crate) floating: Option<String>,
    pub(crate) storage: Option<String>,
    /// The CA of the gateways' certificates for clients, PEM.
    pub(crate) client_ca: Option<String>,
}

/// The format of `hearth context export`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportedContext {
    /// The trusted CAs, PEM.
    ca: String,
    /// The operator's certificate and key, PEM.
    certificate: String,
    cluster: ClusterAddresses,
}

/// A cluster on Kubernetes, as the chart describes it to the pods of controllers.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HelmRelease {
    pub(crate) namespace: String,
    /// The prefix of the names of the release's objects.
    pub(crate) name: String,
    has_tls: bool,
    /// The number of PostgreSQL's replicas, if the chart runs it.
    pub(crate) postgres_replicas: Option<usize>,
    cluster: ClusterAddresses,
}

impl HelmRelease {
    /// Returns `None` outside the pod of a controller.
    pub(crate) fn of_this_pod() -> anyhow::Result<Option<Self>> {
        let text = crate::variable(RELEASE_VAR);
        let release = text.map(|text| serde_json::from_str(&text));
        release.transpose().context(RELEASE_VAR)
    }
}

#[derive(Clone, Debug)]
pub(crate) enum ClusterContext {
    /// An imported context, and its directory.
    Imported(PathBuf, ClusterAddresses),
    /// The cluster of this machine.
    Local(Machine, ClusterSettings),
    /// The cluster of the controller in whose pod this command runs.
    Kubernetes(HelmRelease),
}

/// Returns the directory of the imported context and of sign-ins.
pub(crate) fn user_dir() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let config = variable("XDG_CONFIG_HOME").map(PathBuf::from);
    let config = config.or_else(|| Some(Path::new(&variable("HOME")?).join(".config")));
    let own = variable("HEARTH_CONTEXT_DIR").map(PathBuf::from);
    own.or_else(|| Some(config?.join("hearth")))
}

impl MembersArgs {
    /// Selects the cluster that this machine belongs to.
    pub(crate) fn of_this_machine() -> Self {
        Self {
            is_this_machine: true,
            ..Self::default()
        }
    }

    /// Returns the stored context, unless flags name a cluster with its credentials.
    pub(crate) fn context(&self) -> anyhow::Result<Option<ClusterContext>> {
        match (self.is_this_machine, &self.data_dir, &self.tls_dir) {
            (true, ..) => ClusterContext::local(),
            (false, None, None) => ClusterContext::find(),
            (false, ..) => Ok(None),
        }
    }

    /// Returns the data directory of `hearth up`, which applies if there is no context.
    pub(crate) fn up_dir(&self) -> &Path {
        self.data_dir
            .as_deref()
            .unwrap_or_else(|| DEFAULT_DATA_DIR.as_ref())
    }
}

impl ClusterContext {
    /// Returns `None` if there is no context.
    pub(crate) fn find() -> anyhow::Result<Option<Self>> {
        if let Some(dir) = user_dir().filter(|dir| dir.join(CONTEXT_FILE).exists())
            && let Some(addresses) = read_toml(&dir.join(CONTEXT_FILE))?
        {
            return Ok(Some(Self::Imported(dir, addresses)));
        }
        if let Some(dir) = std::env::var_os("HEARTH_CONTEXT_DIR").filter(|dir| !dir.is_empty()) {
            bail!(
                "HEARTH_CONTEXT_DIR names {}, which has no context",
                dir.display()
            );
        }
        match HelmRelease::of_this_pod()? {
            Some(release) => Ok(Some(Self::Kubernetes(release))),
            None => Self::local(),
        }
    }

    /// Returns the context of this machine, whatever the user has imported.
    pub(crate) fn local() -> anyhow::Result<Option<Self>> {
        let local = |machine| Ok(Self::Local(machine, ClusterSettings::load()?));
        Machine::load()?.map(local).transpose()
    }

    fn require() -> anyhow::Result<Self> {
        Self::find()?.context(
            "there is no context: run `hearth init`, `hearth join` or `hearth context import` first. `hearth up` needs none",
        )
    }

    pub(crate) fn addresses(&self) -> anyhow::Result<ClusterAddresses> {
        Ok(match self {
            Self::Imported(_, addresses) => addresses.clone(),
            Self::Kubernetes(release) => release.cluster.clone(),
            Self::Local(machine, cluster) => ClusterAddresses {
                cluster_id: cluster.id.clone(),
                region: cluster.region.clone(),
                controllers: machine.known_controllers()?,
                // The floating address is the last, and other computers should try it first.
                gateways: self.gateways().into_iter().rev().collect(),
                floating: cluster.floating_ip.and_then(|_| cluster.gateway.clone()),
                storage: cluster.storage.clone(),
                client_ca: self.client_ca(),
            },
        })
    }

    /// Returns the `host:port` of gateways, the nearest first. This needs no root.
    pub(crate) fn gateways(&self) -> Vec<String> {
        match self {
            Self::Imported(_, addresses) => addresses.gateways.clone(),
            Self::Kubernetes(release) => release.cluster.gateways.clone(),
            Self::Local(machine, cluster) if machine.has(NodeRole::Gateway) => {
                let own = std::net::SocketAddr::new(machine.address, cluster.port).to_string();
                let floating = cluster.floating_ip.and(cluster.gateway.as_ref());
                std::iter::once(own).chain(floating.cloned()).collect()
            }
            Self::Local(_, cluster) => cluster.gateway.iter().cloned().collect(),
        }
    }

    /// Returns the CA of the gateways' certificates for clients, as PEM. This needs no root.
    // Harmless: only root on a gateway's machine can read that copy; others use the settings.
    pub(crate) fn client_ca(&self) -> Option<String> {
        match self {
            Self::Imported(_, addresses) => addresses.client_ca.clone(),
            Self::Kubernetes(release) => release.cluster.client_ca.clone(),
            // The gateway's own copy follows a change of the key or of the names.
            Self::Local(_, cluster) => std::fs::read_to_string(gateway_ca_path())
                .ok()
                .or_else(|| cluster.client_ca.clone()),
        }
    }

    /// Returns the operator's side of TLS between nodes.
    pub(crate) fn tls(&self) -> anyhow::Result<Tls> {
        if matches!(self, Self::Kubernetes(release) if !release.has_tls) {
            return Ok(Tls::off());
        }
        let clock = NodeEnv::system().clock;
        let credentials = self.credentials(clock.unix_ms())?;
        Ok(Tls::from_credentials(credentials, &clock)?)
    }

    /// Returns the operator's certificate. A machine with the CA issues one for each command, so
    /// there is none to expire.
    pub(crate) fn credentials(&self, now_ms: u64) -> anyhow::Result<Credentials> {
        let Self::Imported(dir, _) = self else {
            return self.issue(0, now_ms, COMMAND_LIFETIME);
        };
        let stored = Credentials::load(&TlsFiles::in_dir(dir))?;
        ensure!(
            now_ms <= stored.validity.not_after_ms,
            "the context was not used before its certificate expired ({}): import a new `hearth context export`",
            rfc3339(stored.validity.not_after_ms)
        );
        Ok(stored)
    }

    fn issue(&self, id: u64, now_ms: u64, lifetime: Duration) -> anyhow::Result<Credentials> {
        let cluster_id = match self {
            Self::Local(machine, cluster) if machine.has(NodeRole::Controller) => &cluster.id,
            Self::Kubernetes(release) => &release.cluster.cluster_id,
            _ => bail!("run this on a machine with a controller"),
        };
        let (authority, bundle) = CaDir::new(&config_path("ca")).load()?;
        let name = NodeName::new(cluster_id, NodeRole::Operator, id)?;
        Ok(authority.issue(&bundle, &name, now_ms, lifetime)?)
    }

    /// Returns the root credentials, if this machine has them and this user may read them.
    pub(crate) fn root_credentials(&self) -> Option<credentials::Credentials> {
        let Self::Local(..) = self else { return None };
        // Harmless: the file exists only on some machines, and only root may read it.
        let text = std::fs::read_to_string(config_path(SECRETS_FILE)).ok()?;
        let value = |name| {
            let mut pairs = text.lines().filter_map(|line| line.split_once('='));
            Some(pairs.find(|pair| pair.0 == name)?.1.to_owned())
        };
        Some(credentials::Credentials {
            access_key_id: value(ACCESS_KEY_VAR)?,
            secret_access_key: value(SECRET_VAR)?,
        })
    }

    /// Renews the certificate and the addresses of an imported context, if that is due.
    pub(crate) async fn refresh(&self, channel: &ClusterChannel) -> anyhow::Result<()> {
        let Self::Imported(dir, addresses) = self else {
            return Ok(());
        };
        let now_ms = NodeEnv::system().clock.unix_ms();
        let stored = self.credentials(now_ms)?;
        let (from, until) = (stored.validity.not_before_ms, stored.validity.not_after_ms);
        if now_ms.saturating_sub(from) < until.saturating_sub(from) / RENEW_AFTER_PARTS {
            return Ok(());
        }
        let signing = CertificateSigningRequest::new(&stored.name)?;
        let request = pb::RenewRequest {
            request: signing.der.clone().into(),
        };
        let mut client = TrustClient::new(channel.clone());
        let signed = with_deadline(client.renew(request), DEADLINE).await;
        let signed = signed.map_err(|s| anyhow!("{}", s.message()))?.into_inner();
        let bundle = CaBundle::parse(Path::new("the cluster's CAs"), &signed.bundle)?;
        let renewed = Credentials::parse(bundle, &signed.chain, signing.key)?;
        store(dir, &renewed, &current(addresses.clone(), channel).await?)
    }
}

/// Returns the root credentials of this machine's cluster, if `gateway` is its gateway.
pub(crate) fn root_credentials_for(gateway: &str) -> Option<credentials::Credentials> {
    // Harmless: the caller reports that there are no credentials.
    let context = ClusterContext::local().ok()??;
    let is_own = context.gateways().iter().any(|own| own == gateway);
    context.root_credentials().filter(|_| is_own)
}

/// Returns `known` with the controllers and gateways that the cluster has now.
async fn current(
    known: ClusterAddresses,
    channel: &ClusterChannel,
) -> anyhow::Result<ClusterAddresses> {
    let nodes = nodes::summary(channel.clone()).await?.nodes;
    let of = |role| -> Vec<String> {
        let nodes = nodes.iter().filter(|node| node.role == role);
        nodes.map(|node| node.addr.clone()).collect()
    };
    let gateways = known
        .floating
        .iter()
        .cloned()
        .chain(of("gateway"))
        .collect();
    Ok(ClusterAddresses {
        controllers: of("controller"),
        gateways,
        ..known
    })
}

fn store(dir: &Path, operator: &Credentials, addresses: &ClusterAddresses) -> anyhow::Result<()> {
    operator.save(dir)?;
    let path = dir.join(CONTEXT_FILE);
    write_atomic(&path, toml::to_string(addresses)?.as_bytes(), 0o600)
        .with_context(|| format!("writing {}", path.display()))
}

pub(crate) async fn run(command: ContextCommand) -> anyhow::Result<()> {
    let text = match command {
        ContextCommand::Show => describe(&ClusterContext::require()?)?,
        ContextCommand::Env => variables(&ClusterContext::require()?)?,
        ContextCommand::Export => export().await?,
        ContextCommand::Import { file } => import(&file)?,
        ContextCommand::Remove => {
            let Some(ClusterContext::Imported(dir, addresses)) = ClusterContext::find()? else {
                bail!("no context was imported");
            };
            let files = TlsFiles::in_dir(&dir);
            for path in [dir.join(CONTEXT_FILE), files.cert, files.ca] {
                std::fs::remove_file(&path).with_context(|| path.display().to_string())?;
            }
            format!("The context of {} is removed.\n", addresses.cluster_id)
        }
    };
    Ok(show(std::io::stdout(), &text)?)
}

fn describe(context: &ClusterContext) -> anyhow::Result<String> {
    let source = match context {
        ClusterContext::Imported(dir, _) => {
            let stored = Credentials::load(&TlsFiles::in_dir(dir))?;
            let until = rfc3339(stored.validity.not_after_ms);
            format!(
                "{}, operator {}, valid until {until}",
                dir.display(),
                stored.name.id
            )
        }
        ClusterContext::Local(machine, _) => format!("this machine, number {}", machine.number),
        ClusterContext::Kubernetes(release) => format!("this pod, in {}", release.namespace),
    };
    let cluster = context.addresses()?;
    Ok(format!(
        "cluster      {}\nfrom         {source}\ncontrollers  {}\ngateways     {}\nstorage      {}\n",
        cluster.cluster_id,
        cluster.controllers.join(" "),
        cluster.gateways.join(" "),
        cluster.storage.as_deref().unwrap_or("none")
    ))
}

fn variables(context: &ClusterContext) -> anyhow::Result<String> {
    let root = context.root_credentials();
    let root = root.context("run this as root, on a machine with a controller or a gateway")?;
    let cluster = context.addresses()?;
    let gateway = cluster.gateways.first().context("no gateway is known")?;
    let endpoint = match context {
        ClusterContext::Local(_, settings) if settings.is_tls_only => {
            let domain = settings.domain.as_ref().unwrap_or(gateway);
            let url = ClusterUrl::from_domain(domain, settings.port)?;
            // A bundle replaces the system's CAs, so it is named only for an IP address, for which
            // the cluster's CA signs the certificate.
            match url.ip().filter(|_| gateway_ca_path().exists()) {
                Some(_) => format!(
                    "{url}\nexport AWS_CA_BUNDLE={}",
                    gateway_ca_path().display()
                ),
                None => url.to_string(),
            }
        }
        ClusterContext::Local(..)
        | ClusterContext::Imported(..)
        | ClusterContext::Kubernetes(_) => format!("http://{gateway}"),
    };
    Ok(format!(
        "export AWS_ENDPOINT_URL={endpoint}\nexport AWS_DISABLE_HOST_PREFIX_INJECTION=true\nexport AWS_DEFAULT_REGION={}\nexport AWS_ACCESS_KEY_ID={}\nexport AWS_SECRET_ACCESS_KEY={}\n",
        cluster.region, root.access_key_id, root.secret_access_key
    ))
}

async fn export() -> anyhow::Result<String> {
    let context = ClusterContext::local()?.context(
        "run this on a machine with a controller of `hearth init` or `hearth join`. For `hearth up`, use `hearth ca issue --role operator`",
    )?;
    let id = crate::trust::revoke::new_operator_id();
    let operator = context.issue(id, NodeEnv::system().clock.unix_ms(), EXPORTED_LIFETIME)?;
    let (_, channel) = members::find(&MembersArgs::of_this_machine()).await?;
    Ok(toml::to_string(&ExportedContext {
        ca: operator.bundle.pem(),
        certificate: operator.node_pem(),
        cluster: current(context.addresses()?, &channel).await?,
    })?)
}

fn import(file: &Path) -> anyhow::Result<String> {
    let path = if file == Path::new("-") {
        Path::new("/dev/stdin")
    } else {
        file
    };
    let mut text = String::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(IMPORT_MAX_BYTES).read_to_string(&mut text))
        .with_context(|| format!("reading {}", file.display()))?;
    // Harmless: the next line fails without the parser's text, which may quote the private key.
    let exported: Option<ExportedContext> = toml::from_str(&text).ok();
    let exported = exported.context("that is not the output of `hearth context export`")?;
    let bundle = CaBundle::parse(file, &exported.ca)?;
    let operator = Credentials::from_node_pem(bundle, &exported.certificate)?;
    let dir = user_dir().context("HOME is not set")?;
    let cluster = &exported.cluster.cluster_id;
    if let Some(stored) = read_toml::<ClusterAddresses>(&dir.join(CONTEXT_FILE))? {
        ensure!(
            stored.cluster_id == *cluster,
            "the context of {} is stored: run `hearth context remove`, or set HEARTH_CONTEXT_DIR to keep both",
            stored.cluster_id
        );
    }
    store(&dir, &operator, &exported.cluster)?;
    Ok(format!("Commands now use the cluster {cluster}.\n"))
}
