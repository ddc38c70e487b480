//! The checks of this machine and its nodes.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use hearth_node::NodeEnv;
use hearth_node::disk::DiskSpace;
use hearth_node::tls::{Credentials, NodeRole, TlsFiles, rfc3339};
use hearth_worker::runtimes;
use hearth_worker::sandbox::native::diagnose_host;

use super::Report;
use crate::machine::database::{self, MAINTAIN_UNIT, firewall};
use crate::machine::{ClusterSettings, DATA_DIR, LocalNode, Machine, floating_ip, probe, systemd};

/// The free space below which a disk gets a warning, in bytes.
const DISK_LOW_BYTES: u64 = 5 << 30;
/// The programs that a worker runs, each with its Debian package.
const WORKER_PROGRAMS: [(&str, &str); 2] = [("nft", "nftables"), ("mkfs.ext4", "e2fsprogs")];

pub(super) async fn check(
    report: &mut Report,
    machine: Option<&Machine>,
    data_dir: Option<&Path>,
) -> anyhow::Result<()> {
    anyhow::ensure!(
        nix::unistd::geteuid().is_root(),
        "the checks of this machine need root"
    );
    let has_worker = machine.is_none_or(|machine| machine.has(NodeRole::Worker));
    if has_worker {
        check_sandboxes(report);
    }
    let vrrp_peers = machine
        .map(floating_ip::peers)
        .transpose()?
        .unwrap_or_default();
    super::host::check(report, has_worker, &vrrp_peers).await?;
    let Some(machine) = machine else {
        check_disk(report, data_dir.unwrap_or_else(|| DATA_DIR.as_ref()));
        if !systemd::is_running() {
            let fix = "use `hearth up`, or set nodes up by hand (docs/operate/multi-node.md)";
            report.warn(
                "systemd",
                "it is not running, so `hearth init` and `hearth join` do not work",
                fix,
            );
        }
        return Ok(());
    };
    let nodes = match machine.nodes() {
        Ok(nodes) => nodes,
        Err(error) => {
            report.fail("options", format!("{error:#}"), "correct the file");
            return Ok(());
        }
    };
    let (_, installed) = systemd::own_release()?;
    for node in &nodes {
        check_node(report, node, &installed).await;
    }
    for node in &nodes {
        check_certificate(report, node, NodeEnv::system().clock.unix_ms());
    }
    report.otherwise_ok("certificates", "valid, and not due for renewal");
    check_disks(report, &nodes);
    let cluster = ClusterSettings::load()?;
    if database::runs_on(machine, &cluster) {
        check_database_ports(report).await;
    }
    if let Some(ip) = cluster.floating_ip {
        let fix = "`journalctl -u hearth-floating-ip` on the machines with a controller says why";
        match floating_ip::holder(ip, machine).await {
            Ok(holder) => report.ok("address", format!("{ip} is on {holder}")),
            Err(error) => report.warn("address", format!("{ip}: {error:#}"), fix),
        }
    }
    for dir in nodes.iter().filter_map(|node| node.runtimes_dir.as_ref()) {
        check_packs(report, dir);
    }
    Ok(())
}

fn check_sandboxes(report: &mut Report) {
    for diagnosis in diagnose_host("doctor") {
        let fix = "use Linux 5.12 or later with cgroups, user namespaces, seccomp and Landlock (docs/operate/sandboxes.md)";
        if diagnosis.fatal {
            report.fail("sandboxes", diagnosis.message, fix);
        } else {
            report.warn("sandboxes", diagnosis.message, fix);
        }
    }
    for (program, package) in WORKER_PROGRAMS {
        let mut dirs = ["/usr/local/sbin", "/usr/sbin", "/usr/bin", "/sbin"].into_iter();
        if !dirs.any(|dir| Path::new(dir).join(program).exists()) {
            let fix = format!("install the package {package}, and restart the worker");
            report.fail("sandboxes", format!("{program} is missing"), fix);
        }
    }
    report.otherwise_ok(
        "sandboxes",
        "cgroups, user namespaces, seccomp and Landlock work",
    );
}

async fn check_node(report: &mut Report, node: &LocalNode, installed: &Path) {
    let unit = systemd::unit(node.role);
    match probe::readiness(node).await {
        Ok(None) => report.ok("nodes", format!("{node} is ready")),
        Ok(Some(reason)) => {
            let fix =
                format!("fix the cluster's findings first; `journalctl -u {unit}` has details");
            report.fail("nodes", format!("{node} is not ready: {reason}"), fix);
        }
        // Harmless: the node's own last error, which is reported, says more than a failed connection.
        Err(_) => {
            let error = systemd::last_error(node.role).await;
            let fix = format!("`systemctl restart {unit}`; `journalctl -u {unit}` has details");
            report.fail("nodes", format!("{node} is not running: {error}"), fix);
        }
    }
    if let Some(running) = systemd::running_executable(node.role).await
        && running != installed
    {
        let version = systemd::version_of(&running).unwrap_or("unknown");
        let release = hearth_node::version();
        let text = format!("{node} runs another build ({version}) than this command ({release})");
        report.warn(
            "releases",
            text,
            "`hearth upgrade`, with the newer executable",
        );
    }
}

async fn check_database_ports(report: &mut Report) {
    let fix =
        format!("`systemctl restart {MAINTAIN_UNIT}`; `journalctl -u {MAINTAIN_UNIT}` has details");
    let is_active = systemd::run("systemctl", &["is-active", MAINTAIN_UNIT])
        .await
        .is_ok();
    if let Err(error) = firewall::list_table().await {
        let text = format!("any host can connect to its ports: {error:#}");
        report.warn("database", text, fix);
    } else if is_active {
        report.ok("database", "only the cluster's machines reach its ports");
    } else {
        let text =
            format!("new machines cannot reach its ports, because {MAINTAIN_UNIT} is stopped");
        report.warn("database", text, fix);
    }
}

fn check_certificate(report: &mut Report, node: &LocalNode, now_ms: u64) {
    let fix = "see docs/operate/operations.md, \"Certificates have expired\"";
    let validity = match Credentials::load(&TlsFiles::in_dir(&node.tls_dir)) {
        Ok(credentials) => credentials.validity,
        Err(error) => return report.fail("certificates", format!("{node}: {error}"), fix),
    };
    let until = rfc3339(validity.not_after_ms);
    if !validity.is_valid(now_ms) {
        let from = rfc3339(validity.not_before_ms);
        let text = format!("the certificate of {node} is valid only from {from} until {until}");
        report.fail("certificates", text, format!("check the clock, or {fix}"));
    } else if validity.is_due(now_ms) {
        let text = format!("the certificate of {node} was not renewed, and expires at {until}");
        let fix = format!("`journalctl -u {}` says why", systemd::unit(node.role));
        report.warn("certificates", text, fix);
    }
}

fn check_disks(report: &mut Report, nodes: &[LocalNode]) {
    // Harmless: the device only prevents duplicates, and `check_disk` reports an unusable path.
    let device = |node: &LocalNode| node.data_dir.metadata().map(|found| found.dev()).ok();
    let mut checked = Vec::new();
    for node in nodes.iter().filter(|node| node.role != NodeRole::Gateway) {
        if !checked.contains(&device(node)) {
            checked.push(device(node));
            check_disk(report, &node.data_dir);
        }
    }
}

fn check_disk(report: &mut Report, dir: &Path) {
    let fix = "delete objects, items or functions, or free other space; never delete files of a controller or of the storage";
    match DiskSpace::at(dir) {
        Ok(space) => {
            let text = format!(
                "{} has {} MiB for accounts' data, besides a reserve of {} MiB",
                dir.display(),
                space.available_bytes() >> 20,
                space.reserve_bytes() >> 20
            );
            if space.is_exhausted() {
                report.fail("disks", format!("the disk is full: {text}"), fix);
            } else if space.available_bytes() < DISK_LOW_BYTES {
                report.warn("disks", text, fix);
            } else {
                report.ok("disks", text);
            }
        }
        Err(error) => report.fail(
            "disks",
            format!("{error:#}"),
            "check the disk and its mount",
        ),
    }
}

fn check_packs(report: &mut Report, dir: &Path) {
    let installed = runtimes::installed(dir);
    for recipe in runtimes::recipe::all() {
        let name = &recipe.name;
        let is_built = installed.contains(name) && runtimes::image::source(dir, name).is_none();
        if is_built && !runtimes::is_current(dir, &recipe) {
            let fix = format!(
                "`hearth runtime import /usr/share/hearth/runtimes/{name}.tar.gz --cluster`, or `hearth runtime install {name} --cluster`"
            );
            report.warn("runtimes", format!("{name} is from another release"), fix);
        }
    }
}
