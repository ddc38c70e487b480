//! `hearth upgrade`: restarts this machine's nodes with the executable that runs the command.
//!
//! Other roles may send requests that older controllers do not know. So they are upgraded only
//! after all controllers of the cluster.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use hearth_controller::enrollment::{is_older, skips_a_version};
use hearth_node::tls::NodeRole;

use super::probe::{self, ControllerState};
use super::systemd::{self, NodeState};
use super::{LocalNode, Machine, database, host};

pub(crate) async fn run() -> anyhow::Result<()> {
    let _lock = host::lock()?;
    let machine = Machine::require()?;
    let release = hearth_node::version();
    for role in &machine.roles {
        let selected = systemd::selected(*role).with_context(|| {
            format!("the {role} has never started: run `hearth init` or `hearth join` again")
        })?;
        let version = systemd::version_of(&selected).unwrap_or_default();
        ensure!(
            !is_older(release, version),
            "the {role} has Hearth {version}, and this is {release}: an older release may not read its data, so go back with a backup"
        );
        ensure!(
            !skips_a_version(version, release),
            "the {role} has Hearth {version}, and this is {release}: upgrade one minor version at a time"
        );
    }
    let executable = systemd::install().await?;
    for node in machine.nodes()? {
        let running = systemd::running_executable(node.role).await;
        if running.as_ref() == Some(&executable) {
            systemd::select(node.role, &executable)?;
            systemd::wait_until(&node, NodeState::Ready).await?;
            println!("{node} runs {release} already");
            continue;
        }
        let controllers = probe::controllers_of(&machine).await?;
        if node.role == NodeRole::Controller {
            // A controller that is down already cannot make matters worse.
            if running.is_some() {
                check_quorum(&controllers)?;
            }
        } else if let Some(older) = older_controllers(&controllers, release)? {
            let message = format!(
                "the controllers at {older} run an older release: run `hearth upgrade` there, then here again"
            );
            ensure!(machine.has(NodeRole::Controller), message);
            println!("The other nodes wait, because {message}.");
            return Ok(());
        }
        replace(&node, &executable).await?;
    }
    Box::pin(database::upgrade(&machine)).await?;
    systemd::remove_other_releases(&executable)?;
    println!("All nodes of this machine run {release}.");
    Ok(())
}

/// Restarts a node with `executable`, or again with its former one if that fails.
async fn replace(node: &LocalNode, executable: &Path) -> anyhow::Result<()> {
    let release = hearth_node::version();
    println!("Restarting {node} with {release}, after its current work");
    let former = systemd::selected(node.role);
    systemd::select(node.role, executable)?;
    super::floating_ip::move_before_restart(node.role).await?;
    systemd::systemctl(&["restart"], node.role).await?;
    let Err(error) = systemd::wait_until(node, NodeState::Ready).await else {
        return Ok(());
    };
    let Some(former) = former.filter(|former| former != executable) else {
        return Err(error);
    };
    systemd::select(node.role, &former)?;
    systemd::systemctl(&["restart"], node.role).await?;
    bail!("{error:#}. It was restarted with its former release")
}

/// Rejects the restart of a running controller if a lost controller makes that cost the majority.
fn check_quorum(controllers: &[ControllerState]) -> anyhow::Result<()> {
    let silent = controllers.iter().filter(|state| state.report.is_err());
    let silent: Vec<&str> = silent.map(|state| state.address.as_str()).collect();
    let remaining = controllers.len().saturating_sub(silent.len() + 1);
    ensure!(
        silent.is_empty() || remaining > controllers.len() / 2,
        "a restart would cost the cluster its majority, because {} does not respond: bring it back or remove it first (`hearth doctor`)",
        silent.join(", ")
    );
    Ok(())
}

/// Returns the addresses of the controllers that run a release before `release`, if there are any.
///
/// # Errors
/// A controller does not respond, so its release is unknown.
fn older_controllers(
    controllers: &[ControllerState],
    release: &str,
) -> anyhow::Result<Option<String>> {
    let mut older = Vec::new();
    for ControllerState { address, report } in controllers {
        match report {
            Ok(report) if is_older(&report.release, release) => older.push(address.as_str()),
            Ok(_) => {}
            Err(_) => bail!(
                "the controller at {address} does not respond, so its release is unknown: bring it back or remove it first (`hearth doctor`)"
            ),
        }
    }
    Ok((!older.is_empty()).then(|| older.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::probe::ControllerReport;
    use super::*;

    /// Returns controllers with these releases. An empty release stands for a silent controller.
    fn cluster(releases: &[&str]) -> Vec<ControllerState> {
        let state = |(n, release): (usize, &&str)| ControllerState {
            address: format!("c{n}"),
            report: match *release {
                "" => Err("timed out".to_owned()),
                release => Ok(ControllerReport {
                    release: release.to_owned(),
                    ..ControllerReport::default()
                }),
            },
        };
        releases.iter().enumerate().map(state).collect()
    }

    #[test]
    fn a_controller_is_not_restarted_if_a_lost_one_makes_that_cost_the_majority() {
        for (members, silent, is_allowed) in [
            (1, 0, true),
            (2, 0, true),
            (3, 0, true),
            (3, 1, false),
            (4, 1, false),
            (5, 1, true),
            (5, 2, false),
        ] {
            let releases = [vec![""; silent], vec!["0.1.0"; members - silent]].concat();
            assert_eq!(check_quorum(&cluster(&releases)).is_ok(), is_allowed);
        }
    }

    #[test]
    fn other_roles_wait_for_all_controllers() {
        let older = |releases| older_controllers(&cluster(releases), "0.2.0");
        assert_eq!(older(&["0.2.0", "0.3.0"]).unwrap(), None);
        assert_eq!(older(&["0.2.0", "0.1.9"]).unwrap().unwrap(), "c1");
        assert!(older(&["0.2.0", ""]).is_err());
    }
}
