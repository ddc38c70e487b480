//! The options files of a machine's nodes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context as _, bail};
use hearth_controller::enrollment::{POSTGRES_URL_FILE, node_id};
use hearth_node::tls::NodeRole;
use toml::{Table, Value, toml};

use super::{
    CONFIG_DIR, ClusterSettings, DatabaseKind, Machine, config_path, data_path, database, one_line,
};
use crate::cli::DEFAULT_RUNTIMES_DIR;

pub(super) const CONTROLLER_PORT: u16 = 7400;
const WORKER_PORT: u16 = 7500;
pub(super) const STORAGE_PORT: u16 = 7600;
/// The ports of `/metrics` and `/readyz` of controllers, workers, storage and gateways.
const ADMIN_PORTS: [u16; 4] = [7480, 7580, 7680, 9180];
/// The memory that the other roles of a machine need, in MiB (docs/operate/sizing.md).
const OTHER_ROLES_MIB: u64 = 5 << 10;
/// Options that differ between machines or tie them together, so `--options` must not set them.
const FIXED_OPTIONS: [&str; 10] = [
    "node_id",
    "cluster_id",
    "listen",
    "advertise",
    "peers",
    "controllers",
    "region",
    "account_id",
    "machine_dir",
    "data_dir",
];

/// Returns the validated options of a node: the defaults for its machine, with the operator's
/// `overrides`. `memory_mib` is the machine's memory.
pub(super) fn node_options(
    role: NodeRole,
    cluster: &ClusterSettings,
    machine: &Machine,
    overrides: &str,
    memory_mib: u64,
) -> anyhow::Result<Table> {
    let overrides: Table = toml::from_str(overrides).map_err(one_line)?;
    if let Some(key) = FIXED_OPTIONS.iter().find(|k| overrides.contains_key(**k)) {
        bail!("`{key}` cannot be set in [{role}]: `hearth init` and `hearth join` choose it");
    }
    let mut options = Value::Table(common_options(role, cluster, machine));
    let own = match role {
        NodeRole::Controller => controller_options(machine),
        NodeRole::Worker => worker_options(machine, memory_mib),
        NodeRole::Gateway => gateway_options(cluster, machine),
        NodeRole::Storage => storage_options(cluster, machine),
        NodeRole::Operator => Table::new(),
    };
    crate::up::merge(&mut options, own.into());
    crate::up::merge(&mut options, overrides.into());
    validate(role, options.clone()).with_context(|| format!("the options in [{role}]"))?;
    // The admin ports have no authentication, and the addresses of later machines are not known.
    // These rules are added to the operator's, which would otherwise replace them. Functions need
    // no port of the database either.
    let network = options.get_mut("network");
    if let Some(Value::Array(denied)) = network.and_then(|network| network.get_mut("deny")) {
        let ports = ADMIN_PORTS.into_iter().chain(database::PORTS);
        denied.extend(ports.map(|port| Value::from(format!("0.0.0.0/0:{port}"))));
    }
    Ok(options.try_into()?)
}

fn common_options(role: NodeRole, cluster: &ClusterSettings, machine: &Machine) -> Table {
    let at = |port| SocketAddr::new(machine.address, port).to_string();
    let (port, admin_port) = match role {
        NodeRole::Controller | NodeRole::Operator => (CONTROLLER_PORT, ADMIN_PORTS[0]),
        NodeRole::Worker => (WORKER_PORT, ADMIN_PORTS[1]),
        NodeRole::Storage => (STORAGE_PORT, ADMIN_PORTS[2]),
        NodeRole::Gateway => (cluster.port, ADMIN_PORTS[3]),
    };
    let data_dir = data_path(role).display().to_string();
    let mut options = toml! {
        node_id = (i64::try_from(node_id(machine.number, role)).unwrap_or(i64::MAX))
        cluster_id = (cluster.id.as_str())
        region = (cluster.region.as_str())
        listen = (at(port))
        admin_listen = (at(admin_port))
        [tls]
        mode = "on"
        dir = (format!("{data_dir}/tls"))
    };
    if role != NodeRole::Gateway {
        options.insert("data_dir".to_owned(), data_dir.into());
    }
    if role != NodeRole::Controller {
        let own = machine
            .has(NodeRole::Controller)
            .then(|| at(CONTROLLER_PORT));
        let all: Vec<_> = own.iter().chain(&machine.controllers).cloned().collect();
        options.insert("controllers".to_owned(), all.into());
    }
    if matches!(role, NodeRole::Gateway | NodeRole::Storage) {
        options.insert("account_id".to_owned(), cluster.account_id.as_str().into());
    }
    options
}

fn controller_options(machine: &Machine) -> Table {
    // The first controller forms the cluster alone. The others start empty and are added to it.
    let mut peers = Table::new();
    if machine.controllers.is_empty() {
        let id = node_id(machine.number, NodeRole::Controller);
        let own = SocketAddr::new(machine.address, CONTROLLER_PORT);
        peers.insert(id.to_string(), own.to_string().into());
    }
    toml! {
        machine_dir = CONFIG_DIR
        peers = peers
        [backup]
        keep_local = 3
        [tls]
        ca = (format!("{CONFIG_DIR}/ca/ca.pem"))
        ca_key = (format!("{CONFIG_DIR}/ca/ca.key"))
        join_at = (machine.controllers.clone())
    }
}

fn worker_options(machine: &Machine, memory_mib: u64) -> Table {
    let reserved = match machine.roles.len() {
        1 => memory_mib / 5,
        _ => OTHER_ROLES_MIB.clamp(memory_mib / 5, memory_mib / 2),
    };
    toml! {
        runtimes_dir = DEFAULT_RUNTIMES_DIR
        memory_mib = (i64::try_from(memory_mib - reserved).unwrap_or(i64::MAX))
        drain_timeout = "15m"
        delegated_cgroup = true
        [network]
        deny = []
    }
}

fn storage_options(cluster: &ClusterSettings, machine: &Machine) -> Table {
    let url_file = match cluster.database {
        None => return Table::new(),
        Some(DatabaseKind::External) => config_path(POSTGRES_URL_FILE),
        Some(DatabaseKind::Managed) => database::url_file(),
    };
    let mut postgres = toml! { url_file = (url_file.display().to_string()) };
    if database::runs_on(machine, cluster) {
        postgres.insert("data_dir".to_owned(), database::DATA_DIR.into());
    }
    toml! { postgres = postgres }
}

fn gateway_options(cluster: &ClusterSettings, machine: &Machine) -> Table {
    // All addresses, so that clients can also use loopback or a floating address.
    let any: IpAddr = match machine.address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let mut own_names = super::host::names();
    own_names.extend(cluster.floating_ip.map(|ip| ip.to_string()));
    let mut options = toml! {
        listen = (SocketAddr::new(any, cluster.port).to_string())
        advertise = (SocketAddr::new(machine.address, cluster.port).to_string())
        domain = (cluster.domain.as_deref().unwrap_or_default())
        own_names = own_names
        plain_http = (!cluster.is_tls_only)
        client_ca_file = (super::gateway_ca_path().display().to_string())
        shutdown_timeout = "15m"
        [console]
        listen = (SocketAddr::new(any, hearth_gateway::ConsoleOptions::PORT).to_string())
    };
    if let Some(address) = cluster.storage.as_deref() {
        options.insert("storage".to_owned(), toml! { address = address }.into());
    }
    options
}

/// Applies the checks that the node applies when it starts.
fn validate(role: NodeRole, options: Value) -> anyhow::Result<()> {
    match role {
        NodeRole::Controller => {
            let options: hearth_controller::Options = options.try_into().map_err(one_line)?;
            Ok(options.validate()?)
        }
        NodeRole::Worker => {
            let options: hearth_worker::Options = options.try_into().map_err(one_line)?;
            Ok(options.validate()?)
        }
        NodeRole::Gateway => {
            let mut options: hearth_gateway::Options = options.try_into().map_err(one_line)?;
            // The node gets the root credentials from its environment.
            let root = crate::credentials::generate(&hearth_node::NodeEnv::system());
            options.access_key_id = root.access_key_id;
            options.secret_access_key.0 = root.secret_access_key;
            options.cluster_url(options.listen.port())?;
            Ok(options.validate()?)
        }
        NodeRole::Storage => {
            let options: hearth_storage::node::NodeOptions =
                options.try_into().map_err(one_line)?;
            options.validate().map_err(anyhow::Error::msg)
        }
        NodeRole::Operator => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use hearth_controller::enrollment::ROLES;

    use super::*;

    fn options(role: NodeRole, address: &str, overrides: &str) -> anyhow::Result<Table> {
        let cluster = ClusterSettings {
            id: "prod".to_owned(),
            region: "eu-west-1".to_owned(),
            account_id: "000000000000".to_owned(),
            port: 443,
            domain: Some("hearth.example.com".to_owned()),
            storage: Some("10.0.0.1:7600".to_owned()),
            database: Some(DatabaseKind::Managed),
            gateway: None,
            floating_ip: None,
            is_tls_only: true,
            client_ca: None,
        };
        let machine = Machine {
            number: 2,
            address: address.parse()?,
            roles: ROLES.to_vec(),
            controllers: vec!["10.0.0.1:7400".to_owned()],
        };
        node_options(role, &cluster, &machine, overrides, 16 << 10)
    }

    #[test]
    fn every_role_gets_valid_options_with_its_own_id_and_ports() {
        for address in ["10.0.0.2", "fd00::2"] {
            let mut seen = std::collections::BTreeSet::new();
            for role in ROLES {
                let options = options(role, address, "").unwrap();
                let node = super::super::LocalNode::from_options(role, options).unwrap();
                let numbers = [node.listen.port(), node.admin_listen.port()].map(u64::from);
                assert!(numbers.into_iter().chain([node.id]).all(|n| seen.insert(n)));
            }
        }
    }

    #[test]
    fn controllers_keep_backups_at_any_interval() {
        let controller = options(NodeRole::Controller, "10.0.0.2", "[backup]\nevery = '1h'");
        assert_eq!(
            controller.unwrap()["backup"]["keep_local"].as_integer(),
            Some(3)
        );
    }

    #[test]
    fn overrides_are_merged_and_checked() {
        let worker = options(
            NodeRole::Worker,
            "10.0.0.2",
            "[network]\ndeny = ['10.9.0.0/16']",
        )
        .unwrap();
        assert_eq!(worker["memory_mib"].as_integer(), Some(11 << 10));
        let denied = worker["network"]["deny"].to_string();
        assert!(denied.contains("10.9.0.0/16") && denied.contains("0.0.0.0/0:7480"));
        for port in database::PORTS {
            assert!(denied.contains(&format!("0.0.0.0/0:{port}")));
        }
        for role in ROLES {
            for wrong in ["node_id = 7", "no_such_option = 1", "= ="] {
                let error = format!("{:#}", options(role, "10.0.0.2", wrong).unwrap_err());
                assert!(!error.contains('\n'), "{error}");
            }
        }
    }
}
