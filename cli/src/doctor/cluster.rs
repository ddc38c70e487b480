//! The checks of the cluster: quorum, clocks, releases, workers, runtimes and names.

use std::collections::BTreeSet;
use std::time::Duration;

use hearth_controller::enrollment::CLOCK_SKEW_MAX_MS;
use hearth_core::control::{ClusterSummary, NodeSummary};

use super::{Problem, Report};
use crate::cli::MembersArgs;
use crate::context::ClusterContext;
use crate::machine::probe::{self, ControllerState};
use crate::trust::operator;
use crate::{members, nodes, target};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The difference between clocks from which there is a warning, in milliseconds.
const CLOCK_SKEW_WARN_MS: u64 = 2_000;

/// Checks the cluster, if there is one, and returns its nodes if this user may list them.
pub(super) async fn check(
    report: &mut Report,
    at: &MembersArgs,
    context: Option<&ClusterContext>,
) -> anyhow::Result<Option<ClusterSummary>> {
    let known = match members::known(at) {
        Ok((_, known)) => known,
        Err(error) => {
            if context.is_none() {
                report.ok(
                    "cluster",
                    "none found: create one with `hearth init`, `hearth join` or `hearth up`, or name its --data-dir",
                );
            } else {
                report.warn(
                    "cluster",
                    format!("not checked: {error:#}"),
                    "fix the findings above",
                );
            }
            return Ok(None);
        }
    };
    let controllers = if let Some(ClusterContext::Local(machine, _)) = context {
        probe::controllers_of(machine).await
    } else {
        let net = operator::net(at)?;
        let controllers = probe::controllers(&net, &known).await;
        let is_from_up = context.is_none() && at.controller.is_none();
        if is_from_up
            && controllers.iter().all(|one| one.report.is_err())
            && let Some(Err(error)) = controllers.first().map(|one| &one.report)
        {
            let fix = format!(
                "if the cluster is stopped, run `hearth up --data-dir {}`",
                at.up_dir().display()
            );
            report.fail("quorum", format!("no controller responds: {error}"), fix);
            return Ok(None);
        }
        Ok(controllers)
    };
    let summary = match members::find(at).await {
        Ok((_, channel)) => match nodes::summary(channel).await {
            Ok(summary) => Some(summary),
            Err(error) => {
                let fix = "run this command again when the cluster has a leader";
                report.warn("workers", format!("not checked: {error:#}"), fix);
                None
            }
        },
        // Harmless: only operators may list the nodes, and unreachable controllers are reported below.
        Err(_) => None,
    };
    let nodes = summary.as_ref().map_or(&[][..], |summary| &summary.nodes);
    let controllers = match controllers {
        Ok(controllers) => {
            check_controllers(report, &controllers, nodes);
            controllers
        }
        Err(error) => {
            let fix = "fix the findings above";
            report.warn("quorum", format!("not checked: {error:#}"), fix);
            Vec::new()
        }
    };
    if summary.is_some() {
        check_workers(report, nodes);
        check_runtimes(report, nodes);
        super::capacity::check(report, at, nodes).await;
    }
    if let Some(context) = context {
        super::data::check(report, context, &controllers, nodes).await?;
        check_names(report, context).await;
    } else if at.controller.is_some() {
        let fix = "run this without flags, on a machine with a controller or in a controller's pod";
        report.warn(
            "storage",
            "not checked, because its address is unknown",
            fix,
        );
    }
    Ok(summary)
}

fn check_controllers(report: &mut Report, controllers: &[ControllerState], nodes: &[NodeSummary]) {
    let mut responses = Vec::new();
    for ControllerState {
        address,
        report: response,
    } in controllers
    {
        match response {
            Ok(response) => responses.push((address, response)),
            Err(error) => {
                let node = nodes.iter().find(|node| node.addr == *address);
                let fix =
                    report.advice(Problem::SilentNode("controller", node.map(|node| node.id)));
                report.fail(
                    "quorum",
                    format!("the controller at {address} does not respond: {error}"),
                    fix,
                );
            }
        }
    }
    let (all, responding) = (controllers.len(), responses.len());
    let text = format!("{responding} of {all} controllers respond");
    let has_leader = responses.iter().any(|(_, response)| response.has_leader);
    match responding.checked_sub(all / 2 + 1).filter(|_| has_leader) {
        None => {
            let fix = report.advice(Problem::NoLeader);
            report.fail(
                "quorum",
                format!("{text}, and there is no leader: nothing can be changed"),
                fix,
            );
        }
        Some(0) => {
            let fix = report.advice(Problem::NoSpareController);
            report.warn(
                "quorum",
                format!("{text}; the cluster would not survive the loss of one"),
                fix,
            );
        }
        Some(spare) => report.ok("quorum", format!("{text}; {spare} may fail")),
    }
    for (address, response) in &responses {
        let text = format!(
            "the clock of {address} differs from this one by {} s",
            response.skew_ms / 1_000
        );
        let fix = "synchronise both, for example with `timedatectl set-ntp true`";
        match response.skew_ms {
            ..CLOCK_SKEW_WARN_MS => {}
            CLOCK_SKEW_WARN_MS..CLOCK_SKEW_MAX_MS => report.warn("clocks", text, fix),
            _ => report.fail("clocks", text, fix),
        }
    }
    if responding > 0 {
        report.otherwise_ok("clocks", "the controllers' clocks agree with this one");
    }
    let of_nodes = nodes.iter().map(|node| node.release.as_str());
    let releases = responses
        .iter()
        .map(|(_, response)| response.release.as_str());
    let releases: BTreeSet<_> = releases.chain(of_nodes).filter(|r| !r.is_empty()).collect();
    if releases.len() > 1 {
        let text = format!("nodes run {}", Vec::from_iter(releases).join(" and "));
        report.warn("releases", text, report.advice(Problem::MixedReleases));
    }
}

fn check_workers(report: &mut Report, nodes: &[NodeSummary]) {
    for node in nodes {
        let name = format!("{} {} at {}", node.role, node.id, node.addr);
        if report.release.is_some() && node.role == "worker" && !node.alive && node.draining {
            // Pods of workers stop at each scale-down, and the leader soon removes them.
            report.ok("workers", format!("{name} has stopped, and is leaving"));
        } else if node.role == "worker" && !node.alive {
            report.fail(
                "workers",
                format!("{name} is silent"),
                report.advice(Problem::SilentNode("worker", Some(node.id))),
            );
        } else if node.draining {
            let fix = format!("`hearth drain {} --undo`", node.id);
            report.warn("nodes", format!("{name} is draining"), fix);
        }
    }
    for (role, subject) in [("worker", "workers"), ("gateway", "gateways")] {
        match nodes.iter().filter(|n| n.role == role && n.alive).count() {
            0 => report.fail(
                subject,
                "none is running",
                report.advice(Problem::MissingRole(role)),
            ),
            count => report.ok(subject, format!("{count} running")),
        }
    }
}

fn check_runtimes(report: &mut Report, nodes: &[NodeSummary]) {
    let alive = nodes.iter().filter(|node| node.alive);
    let workers: Vec<_> = alive
        .filter_map(|n| Some((n.id, n.runtimes.as_ref()?)))
        .collect();
    // Only the leader knows the runtimes, and only of workers that have reported to it.
    if workers.is_empty() {
        return;
    }
    let all: BTreeSet<&String> = workers.iter().flat_map(|(_, has)| &has.names).collect();
    for (id, has) in &workers {
        for failed in has.archives.iter().filter(|a| !a.error.is_empty()) {
            let text = format!("worker {id} cannot install a runtime: {}", failed.error);
            report.fail(
                "runtimes",
                text,
                "remove the cause; the worker tries again every minute",
            );
        }
        for name in all.iter().filter(|name| !has.names.contains(name)) {
            let fix = format!(
                "wait if it has just joined; else `hearth runtime install {name} --cluster`"
            );
            report.warn("runtimes", format!("worker {id} lacks {name}"), fix);
        }
    }
    if all.is_empty() {
        report.warn(
            "runtimes",
            "no worker has one",
            "`hearth runtime install python3.11 --cluster`",
        );
    }
    let names: Vec<&str> = all.into_iter().map(String::as_str).collect();
    // Workers of `hearth up` also report the runtimes that they install on first use.
    let text = format!(
        "all workers offer {}; `hearth runtime list` shows the installed ones",
        names.join(", ")
    );
    report.otherwise_ok("runtimes", text);
}

async fn check_names(report: &mut Report, context: &ClusterContext) {
    if context.gateways().is_empty() {
        return;
    }
    let info = match target::first_responding(context).await {
        Ok(connection) => connection.info,
        Err(error) => {
            return report.fail(
                "names",
                format!("{error:#}"),
                "run `hearth doctor` on that machine",
            );
        }
    };
    let fix = "set `domain` to a name or a load balancer (docs/operate/multi-node.md, \"Files\")";
    let Some(url) = &info.names.url else {
        let text = "no domain is set, so HTTPS and presigned URLs work only under `hearth exec`";
        return report.warn("names", text, fix);
    };
    let Some(domain) = info.names.domain() else {
        let address = (url.host.as_str(), url.port);
        let connected =
            tokio::time::timeout(TIMEOUT, tokio::net::TcpStream::connect(address)).await;
        return match connected {
            Ok(Ok(_)) => report.ok(
                "names",
                format!("generated URLs begin with {url}, so they need that address"),
            ),
            _ => report.fail(
                "names",
                format!("generated URLs begin with {url}, which does not respond"),
                fix,
            ),
        };
    };
    let below = format!("any.execute-api.{}.{}", info.region, domain.host);
    for host in [&domain.host, &below] {
        let resolving = tokio::net::lookup_host((host.as_str(), 0));
        if !matches!(tokio::time::timeout(TIMEOUT, resolving).await, Ok(Ok(_))) {
            let fix = format!(
                "add DNS records for {0} and *.{0} that lead to the gateways (docs/operate/names.md)",
                domain.host
            );
            return report.warn("names", format!("{host} does not resolve here"), fix);
        }
    }
    report.ok(
        "names",
        format!("{} and the names below it resolve", domain.host),
    );
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;
    use crate::machine::probe::ControllerReport;

    fn worst(responding: usize, silent: usize, response: &ControllerReport) -> Severity {
        let responses = vec![Ok(response.clone()); responding];
        let responses = responses
            .into_iter()
            .chain(vec![Err(String::new()); silent]);
        let address = String::new;
        let states = responses.map(|report| ControllerState {
            address: address(),
            report,
        });
        let mut report = Report::default();
        check_controllers(&mut report, &Vec::from_iter(states), &[]);
        assert!(
            report
                .findings
                .iter()
                .all(|f| (f.severity == Severity::Ok) == f.fix.is_empty())
        );
        report.findings.iter().map(|f| f.severity).max().unwrap()
    }

    #[test]
    fn quorum_and_clocks_are_graded() {
        let response = |has_leader, skew_ms| ControllerReport {
            has_leader,
            skew_ms,
            ..ControllerReport::default()
        };
        assert_eq!(worst(3, 0, &response(true, 0)), Severity::Ok);
        assert_eq!(worst(2, 0, &response(true, 0)), Severity::Warning);
        assert_eq!(worst(2, 1, &response(true, 0)), Severity::Failure);
        assert_eq!(worst(3, 0, &response(false, 0)), Severity::Failure);
        assert_eq!(worst(3, 0, &response(true, 5_000)), Severity::Warning);
        assert_eq!(worst(3, 0, &response(true, 60_000)), Severity::Failure);
    }
}
