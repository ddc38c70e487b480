//! The steps that `hearth init` and `hearth join` share. Each step can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use hearth_controller::enrollment::{self, ROLES, SECRETS_FILE, SETTINGS_FILE};
use hearth_node::NodeEnv;
use hearth_node::data_dir::{entries, remove_path, write_atomic};
use hearth_node::tls::{Credentials, NodeRole};
use hearth_proto::internal::v1 as pb;
use hearth_worker::sandbox::native::diagnose_host;

use super::restore::RESTORE_FILE;
use super::systemd::{self, NodeState};
use super::{
    CONFIG_DIR, ClusterSettings, DATA_DIR, DatabaseKind, LocalNode, MACHINE_FILE, Machine,
    config_path, configs, data_path, database, host, options_path,
};
use crate::cli::MembersArgs;
use crate::{members, read_optional};

/// While this file exists and `machine.toml` does not, the machine's configuration is incomplete
/// and may be deleted. So may the data of the roles that the file lists.
const PENDING_FILE: &str = "pending";
/// The secret with which an interrupted join uses its token again.
const ATTEMPT_FILE: &str = "join-attempt";

/// All that a machine needs to become a member. Nothing is written before it is complete.
#[derive(Debug)]
pub(super) struct Membership {
    pub(super) cluster: ClusterSettings,
    pub(super) machine: Machine,
    /// The files of [`enrollment::files_for`] that the cluster has, by name.
    pub(super) files: BTreeMap<String, hearth_node::config::Secret>,
    /// The certificate of each node.
    pub(super) credentials: Vec<Credentials>,
}

/// Checks that the machine can run these roles, and has no node from another set-up.
pub(super) fn check_machine(roles: &[NodeRole]) -> anyhow::Result<()> {
    println!("Checking this machine");
    // A directory that cannot be listed may have data.
    let (has_files, pending) = (
        |dir: &PathBuf| dir.exists() && !entries(dir).is_ok_and(|found| found.is_empty()),
        pending_roles()?,
    );
    let data = ROLES.into_iter().filter(|role| !pending.contains(role));
    let files = own_config_files().filter(|path| !is_pending() && path.exists());
    if let Some(found) = files
        .chain(data.flat_map(data_dirs).filter(has_files))
        .next()
    {
        bail!(
            "{} is from an earlier installation: move it away, and run this command again",
            found.display()
        );
    }
    for role in roles.iter().filter(|role| **role != NodeRole::Gateway) {
        host::check_space(&data_path(*role), host::DISK_MIN_BYTES)?;
    }
    if roles.contains(&NodeRole::Worker) {
        for diagnosis in diagnose_host("preflight") {
            let message = diagnosis.message;
            ensure!(!diagnosis.fatal, "functions cannot run here: {message}");
            println!("  warning: {message}");
        }
    }
    Ok(())
}

/// Returns the directories with the data of a role. The database goes with the controller.
fn data_dirs(role: NodeRole) -> Vec<PathBuf> {
    let of_database = (role == NodeRole::Controller).then(|| PathBuf::from(database::DATA_DIR));
    [data_path(role)].into_iter().chain(of_database).collect()
}

/// Rejects a repeated command whose flags differ from those that set the machine up.
pub(super) fn check_unchanged(
    machine: &Machine,
    cluster: &ClusterSettings,
    roles: &[NodeRole],
    address: Option<IpAddr>,
) -> anyhow::Result<()> {
    let roles = enrollment::with_storage(roles, cluster.database.is_some());
    let is_same = roles.is_empty() || roles == machine.roles;
    ensure!(
        is_same && address.is_none_or(|address| address == machine.address),
        "this machine was set up with other roles or another address: run `hearth leave` first"
    );
    Ok(())
}

/// Returns the secret that identifies this machine's attempts to join.
pub(super) fn attempt() -> anyhow::Result<String> {
    let path = config_path(ATTEMPT_FILE);
    if let Some(secret) = read_optional(&path)? {
        return Ok(secret);
    }
    let secret = hex::encode(NodeEnv::system().random.bytes(32));
    write(&path, &secret, 0o600)?;
    Ok(secret)
}

/// Whether a command was interrupted while it wrote or deleted the machine's files.
pub(super) fn is_pending() -> bool {
    config_path(PENDING_FILE).exists()
}

fn pending_roles() -> anyhow::Result<Vec<NodeRole>> {
    let path = config_path(PENDING_FILE);
    let text = read_optional(&path)?.unwrap_or_default();
    let roles: Result<Vec<NodeRole>, _> = text.lines().map(str::parse).collect();
    roles.with_context(|| format!("reading {}", path.display()))
}

/// Marks the machine's configuration, and the data of these roles, as incomplete.
fn begin(roles: &[NodeRole]) -> anyhow::Result<()> {
    let all = super::in_role_order(&[roles, &pending_roles()?].concat());
    let names: Vec<_> = all.into_iter().map(NodeRole::as_str).collect();
    write(&config_path(PENDING_FILE), &names.join("\n"), 0o600)
}

fn end() -> anyhow::Result<()> {
    remove(&config_path(ATTEMPT_FILE))?;
    remove(&config_path(PENDING_FILE))
}

impl Membership {
    /// Validates the options of all roles and the ports, and writes the machine's files.
    pub(super) fn save(&self) -> anyhow::Result<()> {
        self.write_files(self.prepare()?)
    }

    /// Validates the options and the ports, and empties the data directories. Returns the machine's
    /// nodes with their options. Until [`Self::write_files`] is done, a repeated command starts
    /// again.
    pub(super) fn prepare(&self) -> anyhow::Result<Vec<(LocalNode, toml::Table)>> {
        let (mut nodes, mut ports) = (Vec::new(), BTreeSet::new());
        for role in ROLES {
            let overrides = self.files.get(&enrollment::options_file(role));
            let overrides = overrides.map_or("", |text| &text.0);
            let memory = hearth_worker::usable_memory_mib();
            let options =
                configs::node_options(role, &self.cluster, &self.machine, overrides, memory)?;
            let node = LocalNode::from_options(role, options.clone())?;
            let mut addrs = [node.listen, node.admin_listen]
                .into_iter()
                .chain(node.console_listen);
            for port in addrs.clone().map(|addr| addr.port()) {
                ensure!(
                    ports.insert(port),
                    "two nodes would need the port {port}: choose another"
                );
            }
            if self.machine.has(role) {
                addrs.try_for_each(host::check_port)?;
                nodes.push((node, options));
            }
        }
        if database::runs_on(&self.machine, &self.cluster) {
            host::check_space(Path::new(database::DATA_DIR), host::DISK_MIN_BYTES)?;
            for port in database::PORTS {
                ensure!(
                    ports.insert(port),
                    "the database needs the port {port}: choose another"
                );
                host::check_port(SocketAddr::new(self.machine.address, port))?;
            }
        }
        println!("Writing the configuration to {CONFIG_DIR}");
        begin(&self.machine.roles)?;
        remove_files()?;
        create_dir(DATA_DIR.as_ref())?;
        Ok(nodes)
    }

    pub(super) fn write_files(&self, nodes: Vec<(LocalNode, toml::Table)>) -> anyhow::Result<()> {
        for name in enrollment::files_for(&self.machine.roles) {
            if let Some(text) = self.files.get(&name) {
                let mode = if name == SETTINGS_FILE { 0o644 } else { 0o600 };
                write(&config_path(&name), &text.0, mode)?;
            }
        }
        for (node, options) in nodes {
            let issued = self.credentials.iter().find(|c| c.name.role == node.role);
            let issued = issued.with_context(|| format!("{node} has no certificate"))?;
            issued.save(&node.tls_dir)?;
            write_options(node.role, &options)?;
            if node.role == NodeRole::Storage
                && self.cluster.database == Some(DatabaseKind::Managed)
            {
                let controllers: Vec<String> = options["controllers"].clone().try_into()?;
                database::write_url(&controllers, &node.tls_dir)?;
            }
        }
        let machine = toml::to_string(&self.machine)?;
        write(&config_path(MACHINE_FILE), &machine, 0o644)?;
        end()
    }
}

fn write_options(role: NodeRole, options: &toml::Table) -> anyhow::Result<()> {
    let header = format!(
        "# `hearth {role} --sample` explains all options. After a change, run `systemctl restart {}`.\n",
        systemd::unit(role)
    );
    let text = header + &toml::to_string(options)?;
    write(&options_path(role), &text, 0o600)?;
    if role != NodeRole::Worker {
        let link = options_path(role).with_extension("env");
        std::os::unix::fs::symlink(SECRETS_FILE, &link)
            .with_context(|| format!("writing {}", link.display()))?;
    }
    Ok(())
}

/// Installs the units of all nodes, and starts the machine's controller if it has one. Returns the
/// executable for the other nodes.
pub(super) async fn start_controller(machine: &Machine) -> anyhow::Result<PathBuf> {
    end()?;
    let executable = systemd::install().await?;
    // A repeated command must not upgrade a node: `hearth upgrade` does that, in the right order.
    let selected = machine.roles.iter().find_map(|r| systemd::selected(*r));
    let executable = selected.unwrap_or(executable);
    Box::pin(start_node(machine, NodeRole::Controller, &executable)).await?;
    Ok(executable)
}

/// Starts the database and the nodes that follow the controller, and waits until each is ready.
pub(super) async fn start_other_nodes(machine: &Machine, executable: &Path) -> anyhow::Result<()> {
    // The worker needs no storage, so it installs runtimes while the database starts.
    start_node(machine, NodeRole::Worker, executable).await?;
    if database::runs_on(machine, &ClusterSettings::load()?) {
        Box::pin(database::start(machine)).await?;
    }
    start_node(machine, NodeRole::Storage, executable).await?;
    start_node(machine, NodeRole::Gateway, executable).await?;
    store_client_ca()?;
    super::floating_ip::start(machine).await
}

/// Starts the machine's node of a role, if it has one, and waits until it is ready.
async fn start_node(machine: &Machine, role: NodeRole, executable: &Path) -> anyhow::Result<()> {
    let Some(node) = machine.nodes()?.into_iter().find(|node| node.role == role) else {
        return Ok(());
    };
    println!("Starting {node}");
    if systemd::selected(role).is_none() {
        systemd::select(role, executable)?;
    }
    if role == NodeRole::Storage {
        super::restore::restore_storage().await?;
    }
    systemd::systemctl(&["enable", "--now"], role).await?;
    if role == NodeRole::Controller && !machine.controllers.is_empty() {
        systemd::wait_until(&node, NodeState::Running).await?;
        add_controller(&node).await?;
    }
    // The cluster's first worker may be on a machine that has not joined yet.
    let needs_worker = role == NodeRole::Gateway && !machine.has(NodeRole::Worker);
    let state = if needs_worker {
        NodeState::Running
    } else {
        NodeState::Ready
    };
    systemd::wait_until(&node, state).await
}

/// Copies the clients' CA from this machine's gateway into the cluster's settings, which every user
/// may read and which machines receive when they join.
fn store_client_ca() -> anyhow::Result<()> {
    let Some(ca) = read_optional(&super::gateway_ca_path())? else {
        return Ok(());
    };
    let mut cluster = ClusterSettings::load()?;
    cluster.client_ca = Some(ca);
    write(
        &config_path(SETTINGS_FILE),
        &toml::to_string(&cluster)?,
        0o644,
    )
}

async fn add_controller(node: &LocalNode) -> anyhow::Result<()> {
    let request = pb::AddControllerRequest {
        id: node.id,
        addr: node.listen.to_string(),
    };
    let added = members::add(&MembersArgs::of_this_machine(), request).await;
    added.map(drop).with_context(|| format!("adding {node}"))
}

/// Ends this machine's membership on its own side. Its nodes must have stopped.
pub(super) fn remove_all(roles: &[NodeRole]) -> anyhow::Result<()> {
    begin(roles)?;
    remove(&config_path(MACHINE_FILE))?;
    remove_files()?;
    for (name, _) in systemd::UNITS {
        remove(&Path::new(systemd::LOCAL_UNIT_DIR).join(name))?;
    }
    remove(Path::new(database::PACKS_DIR))?;
    for name in ["current", "releases"] {
        remove(&Path::new(systemd::INSTALL_DIR).join(name))?;
    }
    end()
}

/// Returns the paths that the set-up writes in the configuration directory. The operator may keep
/// other files there, such as certificates for clients.
fn own_config_files() -> impl Iterator<Item = PathBuf> {
    let dirs = ["ca", "database", "options", "postgres"];
    let shared = [SETTINGS_FILE, SECRETS_FILE, RESTORE_FILE].into_iter();
    let shared = shared.chain(dirs).map(config_path);
    let options = ROLES.map(options_path);
    let links = options.clone().map(|path| path.with_extension("env"));
    shared.chain(options).chain(links)
}

fn remove_files() -> anyhow::Result<()> {
    // The data directories themselves stay, because they may be mount points.
    for dir in pending_roles()?
        .into_iter()
        .flat_map(data_dirs)
        .filter(|dir| dir.exists())
    {
        entries(&dir)?.iter().try_for_each(|path| remove(path))?;
    }
    own_config_files().try_for_each(|path| remove(&path))
}

pub(super) fn remove(path: &Path) -> anyhow::Result<()> {
    remove_path(path).with_context(|| format!("removing {}", path.display()))
}

/// Creates a directory that all users can enter, whatever the umask is.
fn create_dir(dir: &Path) -> anyhow::Result<()> {
    if dir.exists() {
        return Ok(());
    }
    let created = fs::create_dir_all(dir);
    let created =
        created.and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(0o755)));
    created.with_context(|| format!("creating {}", dir.display()))
}

pub(super) fn write(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    create_dir(path.parent().context("a file has a directory")?)?;
    write_atomic(path, text.as_bytes(), mode).with_context(|| format!("writing {}", path.display()))
}
