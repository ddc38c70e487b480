//! The checks of the data's safety: the copies of the storage's data, and the age of backups.

use std::collections::BTreeSet;

use anyhow::Context as _;
use hearth_controller::enrollment::machine_number;
use hearth_core::control::NodeSummary;
use hearth_node::tls::NodeRole;
use hearth_proto::internal::v1 as pb;

use super::{Problem, Report};
use crate::context::ClusterContext;
use crate::machine::DatabaseKind;
use crate::machine::database::copies::{self, StorageStatus, StoreCopies};
use crate::machine::probe::ControllerState;
use crate::trust::operator;

/// The most gateways whose storage nodes are tried if the usual one fails.
const ALTERNATIVES_MAX: usize = 3;

pub(super) async fn check(
    report: &mut Report,
    context: &ClusterContext,
    controllers: &[ControllerState],
    nodes: &[NodeSummary],
) -> anyhow::Result<()> {
    // Harmless: the check of the quorum reports the controllers that do not respond.
    let responses = controllers
        .iter()
        .filter_map(|one| one.report.as_ref().ok());
    let schedules: Vec<_> = responses.filter_map(|one| one.backups).collect();
    if !schedules.is_empty() {
        let now_s = hearth_node::NodeEnv::system().clock.unix_ms() / 1_000;
        check_backups(report, &schedules, now_s);
    }
    let Some(address) = context.addresses()?.storage else {
        let text = "no storage role; `hearth storage check` tests your own servers";
        report.ok("storage", text);
        return Ok(());
    };
    if let Some(status) = find_status(report, context, &address, nodes).await {
        let machines: BTreeSet<_> = nodes.iter().map(|node| machine_number(node.id)).collect();
        let machines = machines.len().max(controllers.len());
        let expected = match context {
            ClusterContext::Local(_, cluster) => {
                (cluster.database == Some(DatabaseKind::Managed)).then_some(controllers.len())
            }
            ClusterContext::Kubernetes(release) => release.postgres_replicas,
            ClusterContext::Imported(..) => None,
        };
        check_copies(report, &status.database, machines, expected);
        if let Some(problem) = status.object_server_problem {
            report.fail(
                "objects",
                format!("the S3 server with the contents of objects fails: {problem}"),
                report.advice(Problem::ObjectServerDown),
            );
        }
    }
    Ok(())
}

/// Asks the storage node at `address`, or else one on another gateway's machine. Reports failures.
async fn find_status(
    report: &mut Report,
    context: &ClusterContext,
    address: &str,
    nodes: &[NodeSummary],
) -> Option<StorageStatus> {
    let error = match Box::pin(query(context, address)).await {
        Ok(status) => return Some(status),
        Err(error) => error,
    };
    if error.to_string().contains(hearth_storage::FAILOVER) {
        let text = format!(
            "{}, so writes and most reads are held",
            hearth_storage::FAILOVER
        );
        let fix = "wait: this takes less than 30 s. Then run `hearth doctor` again";
        report.warn("storage", text, fix);
        return None;
    }
    let fix = report.advice(Problem::StorageDown);
    let port = address.rsplit(':').next().unwrap_or(address);
    let mut others = Vec::new();
    for node in nodes.iter().filter(|n| n.role == "gateway" && n.alive) {
        let other = node.addr.rsplit_once(':');
        others.extend(other.map(|(host, _)| format!("{host}:{port}")));
    }
    // On Kubernetes, the address is that of a Service for all storage nodes.
    others.retain(|other| other != address && report.release.is_none());
    others.truncate(ALTERNATIVES_MAX);
    for other in others {
        // Harmless: without PostgreSQL, the other machines have no storage node.
        if let Ok(status) = Box::pin(query(context, &other)).await {
            let text = format!("{other} serves, but {address} does not: {error:#}");
            report.warn("storage", text, fix);
            return Some(status);
        }
    }
    let text = format!("{address} does not serve, so S3, DynamoDB and Kinesis fail: {error:#}");
    report.fail("storage", text, fix);
    None
}

async fn query(context: &ClusterContext, address: &str) -> anyhow::Result<StorageStatus> {
    // A machine without a controller has no operator's certificate, but its nodes have theirs.
    let net = match context {
        ClusterContext::Local(machine, _) => {
            let node = machine.nodes()?.pop();
            let tls_dir = node.context("a machine has a node")?.tls_dir;
            operator::net_from_dir(&tls_dir, NodeRole::Storage)?
        }
        ClusterContext::Imported(..) | ClusterContext::Kubernetes(_) => {
            (context.tls()?).net(&hearth_node::NodeEnv::system().net, NodeRole::Storage)
        }
    };
    copies::query(net, address).await
}

/// `expected` is the number of copies that the cluster runs itself.
fn check_copies(
    report: &mut Report,
    copies: &StoreCopies,
    machines: usize,
    expected: Option<usize>,
) {
    let (engine, count) = (&copies.engine, copies.standbys.saturating_add(1));
    let wanted = expected.unwrap_or(0);
    let repair = match expected {
        Some(_) => report.advice(Problem::MissingStandbys),
        None => "bring the database's standbys back".to_owned(),
    };
    match (count, copies.is_synchronous) {
        (1, true) => report.fail(
            "storage",
            format!("{engine} needs a standby and has none, so requests wait and then fail"),
            repair,
        ),
        _ if count < wanted => report.fail(
            "storage",
            format!("{engine} has {count} of its {wanted} copies: a standby does not replicate"),
            repair,
        ),
        (1, _) if machines <= 1 => report.ok("storage", format!("{engine} has one copy")),
        (1, _) => report.warn(
            "storage",
            format!("{engine} has one copy: losing its machine loses all writes since the last backup"),
            "use PostgreSQL with a synchronous standby, or bring the standbys back (docs/operate/database.md)",
        ),
        (_, false) => report.warn(
            "storage",
            format!("{engine} has {count} copies, but a failover can lose acknowledged writes"),
            "turn on synchronous replication (`synchronous_standby_names`)",
        ),
        (_, true) => report.ok(
            "storage",
            format!("{engine} has {count} copies, with synchronous replication"),
        ),
    }
}

/// A backup is overdue after one and a half intervals, as for the alert `HearthBackupOverdue`.
fn check_backups(report: &mut Report, schedules: &[pb::BackupStatus], now_s: u64) {
    let active: Vec<_> = schedules.iter().filter(|one| one.interval_s > 0).collect();
    let Some(newest) = active.iter().max_by_key(|one| one.last_success_s) else {
        let fix =
            "set `backup.keep_local` or `backup.s3` at the controllers (docs/operate/backup.md)";
        return report.warn("backups", "none are scheduled", fix);
    };
    let age_s = |one: &pb::BackupStatus| now_s.saturating_sub(one.last_success_s);
    let is_late = |one: &pb::BackupStatus| match one.last_success_s {
        0 => one.failures > 0,
        _ => age_s(one) > one.interval_s.saturating_add(one.interval_s / 2),
    };
    let minutes = age_s(newest) / 60;
    let text = match newest.last_success_s {
        0 => "there is none yet".to_owned(),
        _ => format!("the newest is {} h {} min old", minutes / 60, minutes % 60),
    };
    let damaged = active.iter().map(|one| one.damaged_objects).max();
    if let Some(count @ 1..) = damaged {
        let fix = "upload them again, or delete them: the storage's log and the output of a backup name them (docs/operate/backup.md#damaged-data)";
        report.warn(
            "objects",
            format!("the last backup found {count} damaged objects"),
            fix,
        );
    }
    match active.iter().filter(|one| is_late(one)).count() {
        0 => report.ok("backups", text),
        late => report.warn(
            "backups",
            format!(
                "{text}; {late} of {} controllers have no recent one",
                active.len()
            ),
            report.advice(Problem::BackupsFail),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn a_missing_copy_of_the_clusters_own_database_is_a_failure() {
        for (standbys, is_synchronous, machines, managed, expected) in [
            (0, false, 1, Some(1), Severity::Ok),
            (0, false, 3, None, Severity::Warning),
            (2, false, 3, None, Severity::Warning),
            (1, true, 3, None, Severity::Ok),
            (1, true, 3, Some(3), Severity::Failure),
            (2, true, 5, Some(3), Severity::Ok),
            (0, true, 1, None, Severity::Failure),
        ] {
            let copies = StoreCopies {
                engine: "PostgreSQL".to_owned(),
                standbys,
                is_synchronous,
            };
            let mut report = Report::default();
            check_copies(&mut report, &copies, machines, managed);
            assert_eq!(
                report.findings[0].severity, expected,
                "{copies:?} {machines}"
            );
        }
    }

    #[test]
    fn missing_and_old_backups_are_warnings() {
        let status = |interval_s, last_success_s, failures| pb::BackupStatus {
            interval_s,
            last_success_s,
            failures,
            damaged_objects: 0,
        };
        let damaged = pb::BackupStatus {
            damaged_objects: 1,
            ..status(100, 990, 0)
        };
        for (schedules, expected) in [
            (vec![status(0, 0, 0)], Severity::Warning),
            (vec![damaged], Severity::Warning),
            (vec![status(100, 0, 0)], Severity::Ok),
            (vec![status(100, 0, 1)], Severity::Warning),
            (vec![status(100, 850, 1)], Severity::Ok),
            (vec![status(100, 849, 0)], Severity::Warning),
            (
                vec![status(100, 990, 0), status(100, 9, 0)],
                Severity::Warning,
            ),
        ] {
            let mut report = Report::default();
            check_backups(&mut report, &schedules, 1_000);
            assert_eq!(report.findings[0].severity, expected, "{schedules:?}");
        }
    }
}
