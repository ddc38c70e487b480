//! The repairs that differ between a cluster of machines and one on Kubernetes.

use hearth_controller::enrollment::machine_number;

/// A problem of the cluster.
#[derive(Clone, Copy, Debug)]
pub(super) enum Problem<'a> {
    /// A node of this role does not respond. Its id may be unknown.
    SilentNode(&'a str, Option<u64>),
    /// No node of this role runs.
    MissingRole(&'a str),
    NoLeader,
    NoSpareController,
    MixedReleases,
    StorageDown,
    ObjectServerDown,
    /// The PostgreSQL that the cluster runs lacks standbys.
    MissingStandbys,
    BackupsFail,
}

impl Problem<'_> {
    pub(super) fn on_machines(self) -> String {
        match self {
            Self::SilentNode(_, None) => "check the nodes and the load of that machine; only if it is lost, see docs/operate/operations.md, \"A machine is lost\"".into(),
            Self::SilentNode(_, Some(id)) => format!(
                "check the nodes and the load of that machine; only if it is lost, run `hearth leave --machine {}` on another",
                machine_number(id)
            ),
            Self::MissingRole(role) => format!("start one, or join a machine with --role {role}"),
            Self::NoLeader => "bring controllers back. If they run, see docs/operate/multi-node.md, \"Slow machines and links\"; if not, docs/operate/operations.md, \"Most controllers are lost\"".into(),
            Self::NoSpareController => "have three running controllers: after `hearth init`, `hearth token create` prints the command for a new machine; `hearth up` runs on one machine only".into(),
            Self::MixedReleases => "run `hearth upgrade` on each machine that `hearth nodes` shows with the older one".into(),
            Self::StorageDown => "run `hearth doctor` on that machine; if its data is lost, see docs/operate/backup.md".into(),
            Self::ObjectServerDown => "start that server, or correct `[objects]` in /etc/hearth/storage.toml".into(),
            Self::MissingStandbys => "on a machine with a controller, `/var/lib/hearth/packs/postgres/bin/patronictl -c /etc/hearth/database/patroni.yaml list` shows which machine is missing or not `streaming`. Start it. A standby that missed WAL copies the database again by itself, and `journalctl -u hearth-database` on its machine says what it is waiting for (docs/operate/database.md)".into(),
            Self::BackupsFail => "`journalctl -u hearth@controller` says why they fail; `hearth backup hearth.tar` takes one now".into(),
        }
    }

    /// `name` is the prefix of the names of the release's objects.
    pub(super) fn on_kubernetes(self, namespace: &str, name: &str) -> String {
        let kubectl = format!("kubectl -n {namespace}");
        let of_role = |role: &str| format!("-l app.kubernetes.io/component={role}");
        let inspect = |role: &str| {
            let pods = of_role(role);
            format!("`{kubectl} get pods {pods}` and `{kubectl} logs {pods}` show why")
        };
        match self {
            Self::SilentNode("worker", _) => format!(
                "{}. A removed worker leaves this list by itself, when its invocations must have ended",
                inspect("worker")
            ),
            Self::SilentNode(role, _) | Self::MissingRole(role) => inspect(role),
            Self::NoLeader => format!(
                "{}. If most of their volumes are lost, see \"Restoring a backup\" in the chart's README",
                inspect("controller")
            ),
            Self::NoSpareController => {
                "have three running controllers; `controller.replicas` is fixed at the installation"
                    .into()
            }
            Self::MixedReleases => format!(
                "wait for the upgrade, or give all roles one image; `{kubectl} get statefulsets,deployments -o wide` shows them"
            ),
            Self::StorageDown => format!("{}; check the database too", inspect("storage")),
            Self::ObjectServerDown => {
                "start that server, or correct the values `storage.objects`".into()
            }
            Self::MissingStandbys => format!(
                "`{kubectl} exec {name}-postgres-0 -- patronictl list` shows which replica is missing or not `streaming`; {}. A replica that missed WAL copies the database again by itself",
                inspect("postgres")
            ),
            Self::BackupsFail => format!(
                "`{kubectl} logs --tail=-1 {}` says why they fail",
                of_role("controller")
            ),
        }
    }
}
