//! The options of each node of a cluster on one machine, as values and as the TOML files of the
//! child processes.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_core::names::OtherServices;
use hearth_node::config::HumanDuration;
use hearth_node::data_dir::write_atomic;
use hearth_node::telemetry::TelemetryOptions;
use hearth_node::tls::{TlsMode, TlsOptions};
use hearth_worker::{NetworkMode, NetworkOptions, usable_memory_mib};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::plan::{ClusterPlan, PlannedNode, Role};
use crate::cli::{AuthMode, UpArgs, UpNetwork, UpTls};
use crate::credentials::Credentials;
use crate::trust::ca::CaDir;

/// The share of the machine's memory for all workers together, in percent.
const MEMORY_SHARE_PERCENT: u64 = 80;

/// The grace period for running invocations and requests when the cluster shuts down. The nodes'
/// options can override it.
const FINISH: HumanDuration = HumanDuration::from_secs(8);

fn telemetry(args: &UpArgs, node: &PlannedNode) -> TelemetryOptions {
    TelemetryOptions {
        service_instance: Some(format!("{}-{}", node.role.as_str(), node.id)),
        ..super::telemetry_options(args)
    }
}

/// The interval at which nodes check a certificate that lasts less than an hour.
const SHORT_LIFETIME_CHECK_EVERY: HumanDuration = HumanDuration::from_secs(2);

/// Returns the directory of a node's certificate.
pub(crate) fn tls_dir(args: &UpArgs, node: &PlannedNode) -> PathBuf {
    let name = format!("{}-{}", node.role.as_str(), node.id);
    args.data_dir.join(name).join("tls")
}

/// Returns the TLS options of a node. Controllers sign certificates with the CA in the data
/// directory.
fn tls(args: &UpArgs, node: &PlannedNode) -> TlsOptions {
    if args.tls == UpTls::Off {
        return TlsOptions::off();
    }
    let mut options = TlsOptions {
        mode: TlsMode::On,
        dir: tls_dir(args, node),
        certificate_life: args.certificate_life,
        ..TlsOptions::default()
    };
    if args.certificate_life.0 < std::time::Duration::from_hours(1) {
        options.check_every = SHORT_LIFETIME_CHECK_EVERY;
    }
    if node.role == Role::Controller {
        let ca = CaDir::new(&args.data_dir.join("ca"));
        options.ca = ca.bundle;
        options.ca_key = ca.key;
    }
    options
}

fn controllers(cluster: &ClusterPlan) -> Vec<String> {
    super::addresses(cluster, Role::Controller)
        .map(|addr| addr.to_string())
        .collect()
}

/// Returns the issuer URL for the functions' identity tokens, which is the first gateway's. Only
/// services that can reach that gateway can verify the tokens. If authentication is off there is no
/// issuer, because anybody could get any token.
fn issuer(args: &UpArgs, cluster: &ClusterPlan) -> String {
    let gateway = super::addresses(cluster, Role::Gateway).next();
    let gateway = gateway.filter(|_| matches!(args.auth, AuthMode::Sigv4));
    gateway.map_or_else(String::new, |addr| args.url(addr))
}

pub(crate) fn controller(
    args: &UpArgs,
    cluster: &ClusterPlan,
    node: &PlannedNode,
) -> anyhow::Result<hearth_controller::Options> {
    let peers: BTreeMap<u64, String> = cluster
        .nodes
        .iter()
        .filter(|node| node.role == Role::Controller)
        .map(|node| (node.id, node.addr.to_string()))
        .collect();
    let iam = hearth_controller::IamOptions {
        issuer: issuer(args, cluster),
        ..hearth_controller::IamOptions::default()
    };
    // The user of `hearth up` is the operator, so its workers need no `hearth label`.
    let mut labels = BTreeMap::new();
    for own in cluster.nodes.iter().filter(|n| n.role == Role::Worker) {
        labels.insert(own.id.to_string(), worker(args, cluster, own)?.all_labels());
    }
    let options = hearth_controller::Options {
        iam,
        worker_labels: hearth_controller::WorkerLabels(labels),
        accounts: hearth_controller::AccountOptions {
            sandbox: args.sandbox,
            ..hearth_controller::AccountOptions::default()
        },
        backup: (*args.backup).clone(),
        node_id: node.id,
        cluster_id: cluster.cluster_id.clone(),
        listen: node.addr.to_string(),
        admin_listen: node.admin_addr.to_string(),
        data_dir: args.data_dir.join(format!("controller-{}", node.id)),
        region: cluster.region.clone(),
        peers,
        tls: tls(args, node),
        telemetry: telemetry(args, node),
        ..hearth_controller::Options::default()
    };
    let mut options = with_overrides(args, node.role, options)?;
    options.master_key.clone_from(&args.master_key);
    // The copy's backups would pass for the newest ones in the original's bucket.
    if args.inspect {
        options.backup.clear_schedule();
    }
    Ok(options)
}

pub(crate) fn worker(
    args: &UpArgs,
    cluster: &ClusterPlan,
    node: &PlannedNode,
) -> anyhow::Result<hearth_worker::Options> {
    let workers = u64::try_from(super::addresses(cluster, Role::Worker).count())
        .unwrap_or(1)
        .max(1);
    let memory = match args.memory_mib {
        Some(mib) => mib,
        None => usable_memory_mib() * MEMORY_SHARE_PERCENT / 100,
    };
    let own = args.worker_label.iter().filter(|l| l.worker == node.id);
    let options = hearth_worker::Options {
        node_id: node.id,
        labels: own.map(|l| (l.name.clone(), l.value.clone())).collect(),
        cluster_id: cluster.cluster_id.clone(),
        listen: node.addr.to_string(),
        admin_listen: node.admin_addr.to_string(),
        data_dir: args.data_dir.join(format!("worker-{}", node.id)),
        controllers: controllers(cluster),
        runtimes_dir: args.runtimes_dir.clone(),
        sandbox: args.sandbox.unwrap_or_default().name().to_owned(),
        install_runtimes: !args.no_runtime_install,
        development_dir: Some(args.data_dir.join(crate::development::DIR)),
        memory_mib: Some(memory / workers),
        allow_no_cgroups: args.allow_no_cgroups,
        network: NetworkOptions {
            mode: match args.network {
                UpNetwork::Auto => NetworkMode::Auto,
                UpNetwork::Egress => NetworkMode::Egress,
                UpNetwork::Isolated => NetworkMode::Isolated,
            },
            ..NetworkOptions::default()
        },
        region: cluster.region.clone(),
        drain_timeout: FINISH,
        tls: tls(args, node),
        telemetry: telemetry(args, node),
        ..hearth_worker::Options::default()
    };
    with_overrides(args, node.role, options)
}

/// Returns the options of a gateway. The credentials are left out for a child process, which gets
/// them from its environment.
pub(crate) fn gateway(
    args: &UpArgs,
    cluster: &ClusterPlan,
    node: &PlannedNode,
    credentials: Option<&Credentials>,
) -> anyhow::Result<hearth_gateway::Options> {
    let ports = cluster.nodes.iter().flat_map(|n| [n.addr, n.admin_addr]);
    let ports = ports.chain(cluster.nodes.iter().filter_map(PlannedNode::console_addr));
    let mut options = hearth_gateway::Options {
        node_id: node.id,
        cluster_id: cluster.cluster_id.clone(),
        listen: node.addr,
        admin_listen: node.admin_addr,
        controllers: controllers(cluster),
        region: cluster.region.clone(),
        account_id: cluster.account_id.clone(),
        auth: match args.auth {
            AuthMode::Sigv4 => hearth_gateway::Auth::Sigv4,
            AuthMode::Any => hearth_gateway::Auth::Any,
        },
        // The drain grace period is short, because clients on the same machine notice immediately
        // that a gateway has stopped.
        drain_grace: HumanDuration::from_secs(1),
        // Allow private addresses, because a developer's own servers run on the same machine.
        apis_reach_private: true,
        development_dir: Some(args.data_dir.join(crate::development::DIR)),
        outbound_denied: ports
            .map(|addr| addr.to_string())
            .chain(Some(args.backup.storage_address.clone()).filter(|addr| !addr.is_empty()))
            .collect(),
        shutdown_timeout: FINISH,
        tls: tls(args, node),
        telemetry: telemetry(args, node),
        ..hearth_gateway::Options::default()
    };
    // All gateways generate the URLs of the first one.
    let first = super::addresses(cluster, Role::Gateway)
        .next()
        .unwrap_or(node.addr);
    options.extra_listen.clone_from(&args.extra_listen);
    options.dns.listen = args.dns;
    (options.console.enabled, options.console.listen) = (!args.no_console, node.console_addr());
    let substitutes = &mut options.runtime_substitutes.0;
    substitutes.extend(args.runtime_substitute.clone());
    options.placeholders.extend(args.placeholders.clone());
    let own_url = || default_url(args, first);
    options.domain = args.domain.clone().unwrap_or_else(own_url);
    options.urls_follow_origin = args.domain.is_none();
    options.plain_http = !args.no_plain_http;
    options.inspection |= args.inspect;
    if node.addr == first {
        options.client_ca_file = args.data_dir.join(crate::connection::CA_FILE);
    }
    options.client_tls.cert = args.tls_cert.clone().unwrap_or_default();
    options.client_tls.key = args.tls_key.clone().unwrap_or_default();
    if args.forward_other_aws_services {
        options.other_aws_services = OtherServices::Forward;
    }
    options.events.retry_base_delay = args.event_retry_base_delay;
    options.iam.issuer = issuer(args, cluster);
    options.storage.clone_from(&args.storage);
    for (service, url) in &args.endpoint_for {
        let endpoint = match service.as_str() {
            "dynamodb" => &mut options.endpoints.dynamodb,
            "kinesis" => &mut options.endpoints.kinesis,
            "sqs" => &mut options.endpoints.sqs,
            "sns" => &mut options.endpoints.sns,
            "s3" => &mut options.endpoints.s3,
            _ => &mut options.endpoints.events,
        };
        endpoint.url.clone_from(url);
    }
    if let Some(credentials) = credentials {
        options.access_key_id.clone_from(&credentials.access_key_id);
        options.secret_access_key = hearth_gateway::Secret(credentials.secret_access_key.clone());
    }
    let mut options = with_overrides(args, node.role, options)?;
    options.cluster_key.clone_from(&args.cluster_key);
    options.storage.local.clone_from(&args.storage.local);
    options.domain = options
        .cluster_url(first.port())?
        .map(String::from)
        .unwrap_or_default();
    if node.addr != first {
        (options.extra_listen, options.dns.listen) = (Vec::new(), None);
        if let Some((listen, port)) = options.console.listen.as_mut().zip(node.console_port) {
            listen.set_port(port);
        }
    }
    Ok(options)
}

/// Returns the URL of a gateway without a domain. For a wildcard address, it has the source address
/// of this machine's default route. It is empty for IPv6, which functions do not have.
fn default_url(args: &UpArgs, mut gateway: SocketAddr) -> String {
    if gateway.ip().is_unspecified() {
        // Connecting a UDP socket sends no packet. The address is reserved for documentation.
        let routed = UdpSocket::bind("0.0.0.0:0").and_then(|socket| {
            socket.connect("192.0.2.1:9")?;
            socket.local_addr()
        });
        gateway.set_ip(routed.map_or_else(|_| Ipv4Addr::LOCALHOST.into(), |own| own.ip()));
    }
    if gateway.is_ipv4() {
        args.url(gateway)
    } else {
        String::new()
    }
}

/// Returns `options`, overridden by the role's table in the operator's `--options` file. Unknown
/// option names are rejected.
fn with_overrides<T: Serialize + DeserializeOwned>(
    args: &UpArgs,
    role: Role,
    options: T,
) -> anyhow::Result<T> {
    let Some(file) = &args.options else {
        return Ok(options);
    };
    let text =
        std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
    overlay(&text, role, options).with_context(|| format!("options in {}", file.display()))
}

fn overlay<T: Serialize + DeserializeOwned>(
    text: &str,
    role: Role,
    options: T,
) -> anyhow::Result<T> {
    let mut tables: toml::Table = toml::from_str(text).context("reading TOML")?;
    let roles = [Role::Controller, Role::Worker, Role::Gateway].map(Role::as_str);
    if let Some(unknown) = tables.keys().find(|key| !roles.contains(&key.as_str())) {
        bail!("there is no role {unknown:?}: the tables are [controller], [worker] and [gateway]");
    }
    let Some(desired) = tables.remove(role.as_str()) else {
        return Ok(options);
    };
    let mut merged = toml::Value::try_from(options).context("encoding a node's options")?;
    merge(&mut merged, desired);
    merged
        .try_into()
        .with_context(|| format!("table {}", role.as_str()))
}

/// Overrides the values in `base` with those in `over`. Tables are merged, and arrays replaced.
pub(crate) fn merge(base: &mut toml::Value, over: toml::Value) {
    match (base, over) {
        (toml::Value::Table(base), toml::Value::Table(over)) => {
            for (key, value) in over {
                match base.get_mut(&key) {
                    Some(there) => merge(there, value),
                    None => drop(base.insert(key, value)),
                }
            }
        }
        (base, over) => *base = over,
    }
}

/// Returns the TOML file of a child process.
pub(crate) fn toml(
    args: &UpArgs,
    cluster: &ClusterPlan,
    node: &PlannedNode,
) -> anyhow::Result<String> {
    fn text<T: Serialize>(options: &T) -> anyhow::Result<String> {
        toml::to_string(options).context("encoding a node's options")
    }
    match node.role {
        Role::Controller => text(&controller(args, cluster, node)?),
        Role::Worker => text(&worker(args, cluster, node)?),
        Role::Gateway => text(&gateway(args, cluster, node, None)?),
    }
}

/// The extra time that a node gets to exit, on top of the shutdown timeouts in its options. Most
/// nodes need less than a second. A node that is still running after that is killed.
const AFTER_LIMITS: Duration = Duration::from_secs(9);

/// Returns the longest time that a child process may take to exit.
pub(crate) fn grace(
    args: &UpArgs,
    cluster: &ClusterPlan,
    node: &PlannedNode,
) -> anyhow::Result<Duration> {
    let limits = match node.role {
        Role::Controller => Duration::ZERO,
        Role::Worker => worker(args, cluster, node)?.drain_timeout.0,
        Role::Gateway => {
            let options = gateway(args, cluster, node, None)?;
            let requests = options.shutdown_timeout.0;
            options.drain_grace.0.saturating_add(requests)
        }
    };
    Ok(limits.saturating_add(AFTER_LIMITS))
}

/// Writes the TOML options file of a child process. The file is overwritten at each start, so edits
/// have no effect, as its first line says. Only its owner can read it, because the operator's
/// options may contain secrets.
pub(crate) fn write(path: &Path, toml: &str) -> anyhow::Result<()> {
    let text = format!("# Written by `hearth up` at each start.\n{toml}");
    write_atomic(path, text.as_bytes(), 0o600)
        .with_context(|| format!("writing {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use clap::Parser as _;

    use super::*;
    use crate::cli::{Cli, Command};
    use crate::up::plan::{ClusterSpec, plan};

    /// The whole shutdown must take well under 90 s, after which systemd kills the process.
    #[test]
    fn the_roles_have_ended_one_after_the_other_within_45_s() {
        let Command::Up(args) = Cli::parse_from(["hearth", "up"]).command else {
            panic!("that is another command");
        };
        let desired = ClusterSpec {
            listen: args.listen,
            controllers: None,
            workers: None,
            gateways: None,
            region: None,
            account_id: None,
        };
        let mut drawn = 0;
        let draw = || {
            drawn += 1;
            drawn
        };
        let cluster = plan(&desired, None, |_| true, draw).unwrap();
        let graces = cluster.nodes.iter().map(|n| grace(&args, &cluster, n));
        let all: Duration = graces.map(Result::unwrap).sum();
        assert!(all < Duration::from_secs(45), "{all:?}");
    }

    #[test]
    fn a_worker_has_as_long_for_its_last_logs_as_for_the_shutdown_phase() {
        let shutdown = Duration::from_micros(hearth_worker::SHUTDOWN_LONGEST_US);
        assert!(AFTER_LIMITS >= 2 * shutdown, "{shutdown:?}");
    }

    #[test]
    fn the_file_of_a_child_is_for_its_owner_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("gateway-201.toml");
        write(&file, "node_id = 201\n").unwrap();
        let mode = std::fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn the_operators_options_lie_on_top_and_unknown_ones_are_rejected() {
        let text = "[controller.accounts]\nscale_out = 7\n[worker]\nidle_timeout = \"1s\"\n";
        let controller = hearth_controller::Options::default();
        let options = overlay(text, Role::Controller, controller.clone()).unwrap();
        assert_eq!(options.accounts.scale_out, 7);
        assert_eq!(
            options.accounts.concurrency,
            controller.accounts.concurrency
        );
        let gateway = hearth_gateway::Options::default();
        assert_eq!(
            overlay(text, Role::Gateway, gateway.clone()).unwrap(),
            gateway
        );
        for wrong in [
            "[controller]\nno_such = 1",
            "[kitchen]\na = 1",
            "=",
            "[controller]\nnode_id = \"x\"",
        ] {
            assert!(
                overlay(wrong, Role::Controller, controller.clone()).is_err(),
                "{wrong}"
            );
        }
    }
}
