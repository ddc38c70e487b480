//! The life cycle of a machine in a production cluster: `hearth init`, `join`, `upgrade` and `leave`.
//!
//! | path | contents |
//! |---|---|
//! | `/etc/hearth/machine.toml` | [`Machine`]. It is written last, so its presence means that the others are complete |
//! | `/etc/hearth/cluster.toml`, `options/`, `secrets`, `ca/`, `postgres/` | the files that machines receive when they join |
//! | `/etc/hearth/ROLE.toml` | a node's options. They are written once, and then belong to the operator |
//! | `/var/lib/hearth/ROLE` | a node's data and certificate |
//! | `/etc/hearth/database`, `/var/lib/hearth/database`, `packs` | the servers of [`database`] |
//! | `/opt/hearth` | the executables that the nodes run |

mod configs;
pub(crate) mod database;
pub(crate) mod floating_ip;
pub(crate) mod host;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod leave;
mod postgres;
pub(crate) mod probe;
mod restore;
mod setup;
pub(crate) mod systemd;
pub(crate) mod upgrade;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use hearth_controller::enrollment::{ROLES, SETTINGS_FILE};
use hearth_node::tls::NodeRole;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The configuration directory of a machine.
pub(crate) const CONFIG_DIR: &str = "/etc/hearth";
/// The parent of the data directories of a machine's nodes.
pub(crate) const DATA_DIR: &str = "/var/lib/hearth";
const MACHINE_FILE: &str = "machine.toml";

/// The settings that `hearth init` chooses for all machines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterSettings {
    pub(crate) id: String,
    pub(crate) region: String,
    pub(crate) account_id: String,
    /// The port at which gateways serve clients.
    pub(crate) port: u16,
    /// The gateways' option `domain`.
    pub(crate) domain: Option<String>,
    /// The `host:port` of the storage node that this machine uses, if the cluster has one.
    pub(crate) storage: Option<String>,
    /// The kind of the storage's PostgreSQL, if the cluster has one.
    pub(crate) database: Option<DatabaseKind>,
    /// The gateways' `host:port` at the floating address, or else that of the first machine's gateway.
    pub(crate) gateway: Option<String>,
    /// The address that moves between the gateways' machines.
    pub(crate) floating_ip: Option<Ipv4Addr>,
    /// Whether gateways reject plain HTTP.
    #[serde(default)]
    pub(crate) is_tls_only: bool,
    /// The CA of the gateways' certificates for clients, PEM. `None` until a gateway has started.
    pub(crate) client_ca: Option<String>,
}

/// The party that runs the storage's PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DatabaseKind {
    /// The operator, who gave its URL to `hearth init`.
    External,
    /// The machines with a controller.
    Managed,
}

/// This machine's membership in its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    /// The number from which the ids of its nodes are derived. The first machine has 1.
    pub(crate) number: u64,
    /// The address at which other machines reach it.
    pub(crate) address: IpAddr,
    /// Its roles, in the order of [`ROLES`].
    pub(crate) roles: Vec<NodeRole>,
    /// The `host:port` of the other controllers at the time when it joined.
    pub(crate) controllers: Vec<String>,
}

/// A node of this machine, as its options file describes it now.
#[derive(Clone, Debug, derive_more::Display)]
#[display("{role} {id}")]
pub(crate) struct LocalNode {
    pub(crate) role: NodeRole,
    pub(crate) id: u64,
    pub(crate) listen: SocketAddr,
    pub(crate) admin_listen: SocketAddr,
    /// The address of a gateway's console.
    pub(crate) console_listen: Option<SocketAddr>,
    pub(crate) data_dir: PathBuf,
    /// The directory of its certificate.
    pub(crate) tls_dir: PathBuf,
    /// The directory of its runtimes. Only a worker has one.
    pub(crate) runtimes_dir: Option<PathBuf>,
}

impl ClusterSettings {
    /// Returns the settings in a controller's `machine_dir`, which may be empty.
    pub(crate) fn load_from(machine_dir: &Path) -> anyhow::Result<Option<Self>> {
        if machine_dir.as_os_str().is_empty() {
            return Ok(None);
        }
        read_toml(&machine_dir.join(SETTINGS_FILE))
    }

    pub(crate) fn load() -> anyhow::Result<Self> {
        let path = config_path(SETTINGS_FILE);
        read_toml(&path)?.with_context(|| format!("{} is missing", path.display()))
    }
}

impl Machine {
    /// Returns `None` if this machine belongs to no cluster.
    pub(crate) fn load() -> anyhow::Result<Option<Self>> {
        read_toml(&config_path(MACHINE_FILE))
    }

    fn require() -> anyhow::Result<Self> {
        Self::load()?
            .context("this machine belongs to no cluster: see `hearth init` and `hearth join`")
    }

    pub(crate) fn has(&self, role: NodeRole) -> bool {
        self.roles.contains(&role)
    }

    /// Returns the machine's nodes, in the order of [`ROLES`].
    pub(crate) fn nodes(&self) -> anyhow::Result<Vec<LocalNode>> {
        let load = |role: &NodeRole| {
            let path = options_path(*role);
            let options = read_toml(&path)?;
            let options = options.with_context(|| format!("{} is missing", path.display()))?;
            LocalNode::from_options(*role, options).with_context(|| path.display().to_string())
        };
        self.roles.iter().map(load).collect()
    }

    /// Returns the `host:port` of all controllers that this machine has heard of, its own first.
    pub(crate) fn known_controllers(&self) -> anyhow::Result<Vec<String>> {
        let nodes = self.nodes()?;
        let own = nodes.iter().filter(|n| n.role == NodeRole::Controller);
        let mut addresses: Vec<_> = own.map(|node| node.listen.to_string()).collect();
        for node in &nodes {
            crate::trust::add_remembered_controllers(&mut addresses, &node.tls_dir);
        }
        let more = self.controllers.iter().filter(|c| !addresses.contains(c));
        Ok([addresses.clone(), more.cloned().collect()].concat())
    }
}

impl LocalNode {
    fn from_options(role: NodeRole, options: toml::Table) -> anyhow::Result<Self> {
        #[derive(Deserialize)]
        struct CommonOptions {
            node_id: u64,
            listen: SocketAddr,
            admin_listen: SocketAddr,
            console: Option<hearth_gateway::ConsoleOptions>,
            data_dir: Option<PathBuf>,
            runtimes_dir: Option<PathBuf>,
            tls: hearth_node::tls::TlsOptions,
        }
        let common: CommonOptions = options.try_into().map_err(one_line)?;
        let data_dir = common.data_dir.unwrap_or_else(|| data_path(role));
        Ok(Self {
            role,
            id: common.node_id,
            listen: common.listen,
            admin_listen: common.admin_listen,
            console_listen: common.console.and_then(|console| console.address()),
            tls_dir: common.tls.own_dir(Some(&data_dir)).unwrap_or_default(),
            data_dir,
            runtimes_dir: common.runtimes_dir,
        })
    }
}

pub(crate) fn config_path(name: &str) -> PathBuf {
    Path::new(CONFIG_DIR).join(name)
}

pub(crate) fn options_path(role: NodeRole) -> PathBuf {
    config_path(&format!("{role}.toml"))
}

/// Returns the file in which this machine's gateway stores the clients' CA.
pub(crate) fn gateway_ca_path() -> PathBuf {
    data_path(NodeRole::Gateway)
        .join("tls")
        .join(crate::connection::CA_FILE)
}

fn data_path(role: NodeRole) -> PathBuf {
    Path::new(DATA_DIR).join(role.as_str())
}

/// Parses the value of `--role`.
fn parse_role(text: &str) -> Result<NodeRole, &'static str> {
    let role = ROLES.into_iter().find(|role| role.as_str() == text);
    role.ok_or("the roles are controller, worker, gateway and storage")
}

/// Returns the roles in the order of [`ROLES`], each once.
fn in_role_order(roles: &[NodeRole]) -> Vec<NodeRole> {
    ROLES.into_iter().filter(|r| roles.contains(r)).collect()
}

/// Reads a TOML file. Returns `None` if it does not exist.
pub(crate) fn read_toml<T: DeserializeOwned>(path: &Path) -> anyhow::Result<Option<T>> {
    let parsed = match std::fs::read_to_string(path) {
        Ok(text) => toml::from_str(&text).map(Some).map_err(one_line),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Err(anyhow::anyhow!("permission denied; run this as root"))
        }
        Err(error) => Err(error.into()),
    };
    parsed.with_context(|| format!("reading {}", path.display()))
}

/// Drops the excerpt of the file from a TOML error. It has several lines, and may show a secret.
fn one_line(error: toml::de::Error) -> anyhow::Error {
    anyhow::anyhow!("{}", error.message().replace('\n', " "))
}
