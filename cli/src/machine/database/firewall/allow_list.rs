//! The decision about the IP addresses that may connect to the database's ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use hearth_node::tls::{NodeName, NodeRole};
use serde::{Deserialize, Serialize};

use crate::machine::probe::ControllerReport;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AllowList {
    /// Whether a controller of an earlier release may serve storage nodes that it does not report.
    pub(super) has_unknown_storage: bool,
    /// The addresses at which the controllers listen.
    pub(super) controllers: BTreeSet<IpAddr>,
    /// The addresses from which controllers and storage nodes connect, by their names.
    pub(super) callers: BTreeMap<String, BTreeSet<IpAddr>>,
}

impl AllowList {
    /// Returns the addresses after the `reports` of the controllers that respond. Any report adds an
    /// address, but only one that is known to be current removes one.
    pub(super) fn next(stored: Option<Self>, reports: &[ControllerReport]) -> Option<Self> {
        if reports.is_empty() {
            return stored;
        }
        let mut next = stored.unwrap_or_default();
        next.has_unknown_storage = reports.iter().any(|one| one.recent_callers.is_none());

        let current = || reports.iter().filter(|report| report.has_leader);
        if current().any(|report| !report.members.is_empty()) {
            next.controllers.clear();
        }
        let members = reports.iter().flat_map(|report| &report.members);
        // Harmless: the maintenance reports a controller whose address is not an IP address.
        let members = members.filter_map(|text| text.parse::<SocketAddr>().ok());
        next.controllers.extend(members.map(|member| member.ip()));

        let mut lists = current().filter_map(|report| report.recent_callers.as_ref());
        if lists.any(|list| list.is_complete) {
            next.callers.clear();
        }
        next.callers.extend(reported_callers(reports));
        for name in current().flat_map(|report| &report.revoked) {
            next.callers.remove(name);
        }
        Some(next)
    }

    /// Returns the addresses of the machines that run the database's servers.
    pub(super) fn servers(&self) -> BTreeSet<IpAddr> {
        let callers = self.callers_with(NodeRole::Controller);
        self.controllers.iter().copied().chain(callers).collect()
    }

    /// Returns the addresses of all machines that use PostgreSQL.
    pub(super) fn clients(&self) -> BTreeSet<IpAddr> {
        let storage = self.callers_with(NodeRole::Storage);
        self.servers().into_iter().chain(storage).collect()
    }

    fn callers_with(&self, role: NodeRole) -> impl Iterator<Item = IpAddr> {
        let has_role = move |name: &str| name.parse().is_ok_and(|name: NodeName| name.role == role);
        let callers = self.callers.iter().filter(move |(name, _)| has_role(name));
        callers.flat_map(|(_, addresses)| addresses.iter().copied())
    }
}

fn reported_callers(reports: &[ControllerReport]) -> BTreeMap<String, BTreeSet<IpAddr>> {
    let mut callers = BTreeMap::<_, BTreeSet<_>>::new();
    let lists = reports.iter().filter_map(|one| one.recent_callers.as_ref());
    for (name, address) in lists.flat_map(|list| &list.addresses) {
        // Harmless: controllers send only IP addresses, and no other text may reach the table.
        let address = address.parse::<IpAddr>().ok();
        callers.entry(name.clone()).or_default().extend(address);
    }
    callers
}

#[cfg(test)]
mod tests {
    use hearth_proto::internal::v1 as pb;

    use super::*;

    /// Returns a report with a leader. Each caller is like `storage/44 4`, for one at 10.0.0.4.
    fn report(members: &[u8], callers: &[&str], is_complete: bool) -> ControllerReport {
        let caller = |text: &&str| {
            let (name, host) = text.split_once(' ').unwrap();
            (format!("hearth://c/{name}"), format!("10.0.0.{host}"))
        };
        ControllerReport {
            has_leader: true,
            members: members.iter().map(|n| format!("10.0.0.{n}:7400")).collect(),
            recent_callers: Some(pb::RecentCallers {
                addresses: callers.iter().map(caller).collect(),
                is_complete,
            }),
            ..ControllerReport::default()
        }
    }

    fn hosts(numbers: &[u8]) -> BTreeSet<IpAddr> {
        numbers.iter().map(|n| [10, 0, 0, *n].into()).collect()
    }

    /// Two machines with a controller, of which the second connects from 10.0.0.22, and one without.
    fn cluster() -> Option<AllowList> {
        let first = report(&[1, 2], &["controller/21 22"], false);
        AllowList::next(None, &[first, report(&[1], &["storage/44 4"], true)])
    }

    fn clients_after(report: ControllerReport) -> BTreeSet<IpAddr> {
        AllowList::next(cluster(), &[report]).unwrap().clients()
    }

    #[test]
    fn storage_nodes_are_clients_and_controllers_are_also_servers() {
        let admitted = cluster().unwrap();
        assert_eq!(admitted.servers(), hosts(&[1, 2, 22]));
        assert_eq!(admitted.clients(), hosts(&[1, 2, 4, 22]));
        assert!(!admitted.has_unknown_storage);
        let stored = toml::to_string(&admitted).unwrap();
        assert_eq!(toml::from_str(&stored), Ok(admitted));
    }

    #[test]
    fn no_machine_is_locked_out_while_the_controllers_are_down_or_starting() {
        assert_eq!(AllowList::next(None, &[]), None);
        assert_eq!(AllowList::next(cluster(), &[]), cluster());
        let leaderless = ControllerReport {
            has_leader: false,
            ..report(&[1], &["storage/54 5"], true)
        };
        assert_eq!(clients_after(leaderless), hosts(&[1, 2, 4, 5, 22]));
        assert_eq!(
            clients_after(report(&[1, 2], &[], false)),
            hosts(&[1, 2, 4, 22])
        );
    }

    #[test]
    fn an_address_is_removed_when_its_node_is_revoked_has_moved_or_is_gone() {
        let removal = ControllerReport {
            revoked: vec!["hearth://c/controller/21".to_owned()],
            ..report(&[1], &["controller/21 22"], false)
        };
        assert_eq!(clients_after(removal), hosts(&[1, 4]));
        let moved = report(&[1, 2], &["storage/44 5"], false);
        assert_eq!(clients_after(moved), hosts(&[1, 2, 5, 22]));
        assert_eq!(clients_after(report(&[1, 2], &[], true)), hosts(&[1, 2]));
    }

    #[test]
    fn a_controller_of_an_earlier_release_may_have_unknown_storage_nodes() {
        let earlier = ControllerReport {
            recent_callers: None,
            ..report(&[1, 2], &[], false)
        };
        let mixed = AllowList::next(None, &[report(&[1, 2], &[], true), earlier]);
        assert!(mixed.as_ref().unwrap().has_unknown_storage);
        let upgraded = AllowList::next(mixed, &[report(&[1, 2], &[], false)]);
        assert!(!upgraded.unwrap().has_unknown_storage);
    }
}
