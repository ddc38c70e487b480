//! The systemd units of a machine's nodes, and the executables that they run.
//!
//! A worker starts parts of itself from its executable, and the roles are upgraded one by one. So
//! each release is a copy in `/opt/hearth/releases`, and each role has a link to one of them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_node::data_dir::write_atomic;
use hearth_node::tls::NodeRole;
use sha2::{Digest as _, Sha256};
use tokio::process::Command;

use super::{LocalNode, host, probe};

/// The names and the contents of the unit files.
pub(super) const UNITS: [(&str, &str); 6] = [
    (
        super::floating_ip::UNIT,
        include_str!("../../../deploy/systemd/hearth-floating-ip.service"),
    ),
    (
        "hearth-database.service",
        include_str!("../../../deploy/systemd/hearth-database.service"),
    ),
    (
        "hearth-etcd.service",
        include_str!("../../../deploy/systemd/hearth-etcd.service"),
    ),
    (
        "hearth-patroni.service",
        include_str!("../../../deploy/systemd/hearth-patroni.service"),
    ),
    (
        "hearth@.service",
        include_str!("../../../deploy/systemd/hearth@.service"),
    ),
    (
        "hearth@worker.service",
        include_str!("../../../deploy/systemd/hearth@worker.service"),
    ),
];
const PACKAGED_UNIT_DIR: &str = "/lib/systemd/system";
/// The directory of the units on machines without the Debian package.
pub(super) const LOCAL_UNIT_DIR: &str = "/etc/systemd/system";
/// The users of the roles without privileges, in the format of sysusers.d(5).
const USERS: [&str; 4] = [
    "u hearth-controller",
    "u hearth-database",
    "u hearth-gateway",
    "u hearth-storage",
];
pub(super) const INSTALL_DIR: &str = "/opt/hearth";
/// The time limit of `systemctl`. It exceeds the unit's `TimeoutStopSec`.
const COMMAND_LIMIT: Duration = Duration::from_secs(17 * 60);
/// The longest wait for a node to become ready. A controller may first receive a large snapshot.
const READY_LIMIT: Duration = Duration::from_secs(300);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The number of checks between two progress lines.
const CHECKS_PER_REPORT: u32 = 15;

pub(crate) fn is_running() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

pub(crate) fn unit(role: NodeRole) -> String {
    format!("hearth@{role}")
}

/// Runs a program, and returns its output.
pub(crate) async fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let described = || format!("`{program} {}`", arguments.join(" "));
    let output = Command::new(program).args(arguments).output();
    let output = tokio::time::timeout(COMMAND_LIMIT, output).await;
    let output = output.with_context(described)?.with_context(described)?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        let reason = error.lines().next().unwrap_or_default();
        bail!("{} failed: {reason}", described());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(super) async fn systemctl(verb: &[&str], role: NodeRole) -> anyhow::Result<String> {
    run("systemctl", &[verb, &[unit(role).as_str()]].concat()).await
}

async fn property(role: NodeRole, name: &str) -> anyhow::Result<u64> {
    let value = systemctl(&["show", "--value", "--property", name], role).await?;
    // Harmless: systemd prints nothing for a property that the unit does not have yet.
    Ok(value.trim().parse().unwrap_or(0))
}

/// Returns the executable that a role's process runs, or `None` if it is not running.
// Harmless: a stopped role has no process, and only root may inspect a running one.
pub(crate) async fn running_executable(role: NodeRole) -> Option<PathBuf> {
    let pid = property(role, "MainPID").await.ok()?;
    fs::read_link(format!("/proc/{pid}/exe")).ok()
}

/// Returns the last `count` lines that a role has logged.
pub(crate) async fn journal(role: NodeRole, count: u32) -> anyhow::Result<String> {
    let (unit, count) = (unit(role), count.to_string());
    run(
        "journalctl",
        &["-q", "-o", "cat", "-u", &unit, "-n", &count],
    )
    .await
}

/// Returns the error message with which a role last exited.
pub(crate) async fn last_error(role: NodeRole) -> String {
    let log = match journal(role, 200).await {
        Ok(log) => log,
        Err(error) => return format!("its log cannot be read ({error:#})"),
    };
    let error = log.lines().rev().find_map(|l| l.strip_prefix("hearth: "));
    // Systemd reports it if the unit's user or namespaces cannot be set up.
    let of_systemd = || log.lines().rev().find(|l| l.contains("Failed at step"));
    let error = error.or_else(of_systemd);
    error.unwrap_or("it logged no error").to_owned()
}

/// Returns the content of this executable, and the path of its copy.
pub(crate) fn own_release() -> anyhow::Result<(Vec<u8>, PathBuf)> {
    let content = fs::read("/proc/self/exe").context("reading the hearth executable")?;
    let build = hex::encode(&Sha256::digest(&content)[..4]);
    let release = hearth_node::version();
    let path = format!("{INSTALL_DIR}/releases/{release}_{build}/hearth");
    Ok((content, path.into()))
}

/// Returns the version of an executable in the directory of releases.
pub(crate) fn version_of(executable: &Path) -> Option<&str> {
    let name = executable.parent()?.file_name()?.to_str()?;
    Some(name.split_once('_')?.0)
}

/// Installs the units, their users and a copy of this executable, and returns the path of the copy.
pub(super) async fn install() -> anyhow::Result<PathBuf> {
    let (content, path) = own_release()?;
    if !path.exists() {
        host::check_space(&path, content.len() as u64)?;
        fs::create_dir_all(path.parent().context("a file has a directory")?)?;
        write_atomic(&path, &content, 0o755)
            .with_context(|| format!("writing {}", path.display()))?;
    }
    for (name, text) in UNITS {
        let local = Path::new(LOCAL_UNIT_DIR).join(name);
        if !Path::new(PACKAGED_UNIT_DIR).join(name).exists() {
            write_atomic(&local, text.as_bytes(), 0o644)
                .with_context(|| format!("writing {}", local.display()))?;
        }
    }
    run("systemd-sysusers", &[&["--inline"][..], &USERS].concat()).await?;
    run("systemctl", &["daemon-reload"]).await?;
    Ok(path)
}

fn link_path(role: NodeRole) -> PathBuf {
    format!("{INSTALL_DIR}/current/{role}").into()
}

/// Returns the executable that a role runs after its next start.
pub(super) fn selected(role: NodeRole) -> Option<PathBuf> {
    // Harmless: the link is missing until the role's first start, which callers handle.
    fs::read_link(link_path(role)).ok()
}

/// Makes a role run `executable` after its next start.
pub(super) fn select(role: NodeRole, executable: &Path) -> anyhow::Result<()> {
    let (link, next) = (link_path(role), link_path(role).with_extension("next"));
    fs::create_dir_all(link.parent().context("a file has a directory")?)?;
    // Harmless: the file rarely exists, and `symlink` fails if it remains.
    drop(fs::remove_file(&next));
    let linked = std::os::unix::fs::symlink(executable, &next);
    let linked = linked.and_then(|()| fs::rename(&next, &link));
    linked.with_context(|| format!("writing {}", link.display()))
}

/// Deletes the copies of all releases but that of `executable`.
pub(super) fn remove_other_releases(executable: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(Path::new(INSTALL_DIR).join("releases"))? {
        let dir = entry?.path();
        if !executable.starts_with(&dir) {
            fs::remove_dir_all(&dir).with_context(|| format!("removing {}", dir.display()))?;
        }
    }
    Ok(())
}

/// The state for which [`wait_until`] waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeState {
    /// The node responds on its admin port.
    Running,
    Ready,
}

/// Waits until a node that was just started has a state, and prints what it is waiting for.
///
/// # Errors
/// The node's own error message if it keeps exiting, or its reason for not being ready.
pub(super) async fn wait_until(node: &LocalNode, state: NodeState) -> anyhow::Result<()> {
    let restarts = property(node.role, "NRestarts").await?;
    let mut reason = String::new();
    let waiting = async {
        for checks in 1_u32.. {
            reason = match probe::readiness(node).await {
                Ok(None) => break,
                Ok(Some(_)) if state == NodeState::Running => break,
                Ok(Some(reason)) => reason,
                // Harmless: the port is closed during the start, and a node that exits is reported below.
                Err(_) => "starting".to_owned(),
            };
            if checks % CHECKS_PER_REPORT == 0 {
                if property(node.role, "NRestarts").await? > restarts + 1 {
                    bail!("{node} does not start: {}", last_error(node.role).await);
                }
                println!("  {node} is not ready yet: {reason}");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    };
    let outcome = tokio::time::timeout(READY_LIMIT, waiting).await;
    // Harmless: the timeout becomes an error with the node's reason.
    outcome.unwrap_or_else(|_| bail!("{node} is not ready: {reason}; see `hearth doctor`"))
}
