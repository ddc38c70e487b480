//! The decisions about the database's members, and the text of their configuration.

use std::net::IpAddr;
use std::path::Path;

use hearth_controller::enrollment::node_id;
use hearth_node::tls::{NodeName, NodeRole, TlsFiles};
use serde::{Deserialize, Serialize};

use super::{
    CERTIFICATE_NAME, CONFIG_DIR, DATA_DIR, ETCD_PEER_PORT, ETCD_PORT, PACK_DIR, POSTGRES_PORT,
    USER,
};

/// The number of machines from which the loss of one is survived.
const AVAILABLE_MACHINES: usize = 3;

/// A machine that runs the database's servers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Host {
    pub(super) number: u64,
    pub(super) address: IpAddr,
}

/// A member of etcd, as its API describes it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct EtcdMember {
    #[serde(rename = "ID")]
    pub(super) id: String,
    /// It is empty until the member has started.
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "isLearner")]
    is_learner: bool,
}

/// A PostgreSQL server, as Patroni's API describes it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Server {
    pub(super) name: String,
    role: String,
    #[serde(default)]
    pub(super) state: String,
}

/// The part of Patroni's shared configuration that depends on the number of machines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Replication {
    synchronous_mode: String,
    synchronous_mode_strict: bool,
    synchronous_node_count: usize,
}

/// The next change that a machine makes to etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum EtcdStep {
    /// Create a cluster with one member.
    Form,
    /// Add itself as a learner, without any earlier data.
    Add,
    /// Start its member for the first time.
    Start,
    /// Give the member with this id a vote.
    Promote(String),
    /// Remove the member with this id.
    Remove(String),
    Wait(&'static str),
    Done,
}

/// Returns an address as the host of a URL.
fn url_host(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    }
}

pub(super) fn peer_url(address: IpAddr) -> String {
    format!("https://{}:{ETCD_PEER_PORT}", url_host(address))
}

impl EtcdMember {
    fn is_at(&self, address: IpAddr) -> bool {
        self.peer_urls.contains(&peer_url(address))
    }
}

impl Server {
    pub(super) fn is_primary(&self) -> bool {
        self.role == "leader" && self.state == "running"
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_primary() || self.state == "streaming"
    }
}

/// Returns the first of `machines` that votes in etcd.
fn first_voter(machines: &[IpAddr], members: &[EtcdMember]) -> Option<IpAddr> {
    let votes = |at: &IpAddr| members.iter().any(|m| !m.is_learner && m.is_at(*at));
    machines.iter().copied().find(votes)
}

fn is_only_voter(member: &EtcdMember, members: &[EtcdMember]) -> bool {
    members.iter().all(|m| m.is_learner != (m.id == member.id))
}

impl Host {
    pub(super) fn name(self) -> String {
        format!("machine-{}", self.number)
    }

    /// Returns the subject of its certificate. It is rejected once its storage node is revoked.
    pub(super) fn common_name(self) -> String {
        format!("database {}", node_id(self.number, NodeRole::Storage))
    }

    /// Returns the next step towards one member of etcd on each of `machines`. `members` is `None`
    /// if no majority responds. `has_data` tells whether this machine's member has a log.
    pub(super) fn next_step(
        self,
        machines: &[IpAddr],
        members: Option<&[EtcdMember]>,
        has_data: bool,
    ) -> EtcdStep {
        let Some(members) = members else {
            if !has_data && machines == [self.address] {
                return EtcdStep::Form;
            }
            return EtcdStep::Wait("no majority of etcd responds");
        };
        let is_gone = |member: &&EtcdMember| {
            !machines.iter().any(|at| member.is_at(*at)) && !is_only_voter(member, members)
        };
        if let Some(gone) = members.iter().find(is_gone) {
            return EtcdStep::Remove(gone.id.clone());
        }
        // Two voters fail twice as often as one, so the second machine waits for the third.
        let may_vote =
            machines.len() >= AVAILABLE_MACHINES || first_voter(machines, members).is_none();
        match members.iter().find(|member| member.is_at(self.address)) {
            None if members.iter().any(|member| member.is_learner) => {
                EtcdStep::Wait("etcd allows one learner, and another machine's does not vote yet")
            }
            None => EtcdStep::Add,
            Some(own) if own.name.is_empty() => EtcdStep::Start,
            // A member that has lost its log must not vote again under its old id.
            Some(own) if !has_data || own.name != self.name() => EtcdStep::Remove(own.id.clone()),
            Some(own) if own.is_learner && may_vote => EtcdStep::Promote(own.id.clone()),
            Some(_) => EtcdStep::Done,
        }
    }

    /// Returns the member that should lead etcd instead of this machine's, if that is `leader`.
    ///
    /// A new leader of etcd restarts all leases. So the loss of a machine with both the leader and
    /// the primary would take an election longer to notice than that of the primary alone.
    pub(super) fn etcd_successor<'a>(
        self,
        leader: &str,
        members: &'a [EtcdMember],
        servers: &[Server],
    ) -> Option<&'a str> {
        let server = |member: &EtcdMember| servers.iter().find(|one| one.name == member.name);
        let own = members.iter().find(|member| member.is_at(self.address))?;
        if own.id != leader || !server(own)?.is_primary() {
            return None;
        }
        let mut others = members.iter().filter(|m| m.id != own.id && !m.is_learner);
        let successor = others.find(|member| server(member).is_some_and(Server::is_ready))?;
        Some(&successor.id)
    }

    /// Returns the next step of a machine that leaves.
    pub(super) fn leaving_step(self, members: &[EtcdMember]) -> EtcdStep {
        let Some(own) = members.iter().find(|member| member.is_at(self.address)) else {
            return EtcdStep::Done;
        };
        match members.iter().find(|member| member.is_learner) {
            _ if !is_only_voter(own, members) => EtcdStep::Remove(own.id.clone()),
            Some(learner) => EtcdStep::Promote(learner.id.clone()),
            None => EtcdStep::Wait("no other machine is a member of etcd"),
        }
    }

    /// Returns the `host:port` of the member of etcd that this machine's Patroni uses. That is its
    /// own, but a learner rejects requests. `None` means that its own is about to get a vote.
    pub(super) fn etcd_endpoint(
        self,
        machines: &[IpAddr],
        members: &[EtcdMember],
    ) -> Option<String> {
        let other = first_voter(machines, members).filter(|_| machines.len() < AVAILABLE_MACHINES);
        let address = first_voter(&[self.address], members).or(other)?;
        Some(format!("{}:{ETCD_PORT}", url_host(address)))
    }

    fn fill(self, template: &str) -> String {
        template
            .replace("@NAME@", &self.name())
            .replace("@HOST@", &url_host(self.address))
            .replace("@CERTIFICATE_NAME@", CERTIFICATE_NAME)
            .replace("@CONFIG@", CONFIG_DIR)
            .replace("@DATA@", DATA_DIR)
            .replace("@PACK@", PACK_DIR)
            .replace("@USER@", USER)
    }

    /// Returns etcd's environment. Without a log, it joins `members`, or forms a cluster with the id
    /// `new`. With neither it does not start, which is right for a member that has lost its log.
    pub(super) fn etcd_config(self, members: &[EtcdMember], new: Option<&str>) -> String {
        let others = members.iter().filter(|member| !member.is_at(self.address));
        let mut peers = vec![format!("{}={}", self.name(), peer_url(self.address))];
        peers.extend(others.map(|other| format!("{}={}", other.name, other.peer_urls.concat())));
        self.fill(include_str!("etcd.env"))
            .replace("@PEERS@", &peers.join(","))
            .replace("@STATE@", new.map_or("existing", |_| "new"))
            .replace("@CLUSTER@", new.unwrap_or("hearth"))
    }

    /// Returns Patroni's configuration. `revoked` has the names of nodes that must not connect.
    pub(super) fn patroni_config(self, etcd: &str, revoked: &[NodeName], password: &str) -> String {
        let revoked = revoked.iter().filter(|name| name.role == NodeRole::Storage);
        let ids: Vec<String> = revoked.map(|name| name.id.to_string()).collect();
        self.fill(include_str!("patroni.yaml"))
            .replace("@ETCD@", etcd)
            .replace("@IDS@", &format!("(?!({})$)[0-9]+", ids.join("|")))
            .replace("@PASSWORD@", password)
    }
}

impl Replication {
    /// Returns the settings for a number of machines. Once there have been three copies, no write is
    /// acknowledged with only one, until all other machines are removed.
    pub(super) fn adjusted(&self, machines: usize, servers: &[Server]) -> Self {
        let copies = servers.iter().filter(|server| server.is_ready()).count();
        let was_available = self.synchronous_mode_strict || copies >= AVAILABLE_MACHINES;
        // Patroni keeps waiting for a standby if only strict mode is turned off.
        let mode = if machines > 1 { "quorum" } else { "off" };
        Self {
            synchronous_mode: mode.to_owned(),
            synchronous_mode_strict: machines > 1 && was_available,
            synchronous_node_count: (machines.saturating_sub(1) / 2).max(1),
        }
    }
}

/// Returns the URL with which a storage node connects. Its certificate is in `tls_dir`.
pub(super) fn storage_url(machines: &[IpAddr], tls_dir: &Path) -> String {
    let host = |at: &IpAddr| format!("{}:{POSTGRES_PORT}", url_host(*at));
    let hosts: Vec<String> = machines.iter().map(host).collect();
    let files = TlsFiles::in_dir(tls_dir);
    format!(
        "postgresql://hearth@{}/hearth?sslmode=verify-full&sslrootcert={}&sslcert={}&sslkey={}\n",
        hosts.join(","),
        files.ca.display(),
        files.cert.display(),
        files.key.display()
    )
}

#[cfg(test)]
mod tests {
    use EtcdStep::{Add, Done, Form, Promote, Remove, Start, Wait};

    use super::*;

    fn host(number: u8) -> Host {
        Host {
            number: number.into(),
            address: [10, 0, 0, number].into(),
        }
    }

    fn machines(numbers: &[u8]) -> Vec<IpAddr> {
        numbers.iter().map(|n| host(*n).address).collect()
    }

    /// Parses members such as `1 2l 3n`: a voter, a learner, and a learner that has not started.
    fn members(text: &str) -> Vec<EtcdMember> {
        let member = |word: &str| {
            let host = host(word[..1].parse().unwrap());
            let name = (!word.ends_with('n')).then(|| host.name());
            EtcdMember {
                id: word[..1].to_owned(),
                name: name.unwrap_or_default(),
                peer_urls: vec![peer_url(host.address)],
                is_learner: word.len() > 1,
            }
        };
        text.split(' ').map(member).collect()
    }

    fn step(own: u8, numbers: &[u8], etcd: &str, has_data: bool) -> EtcdStep {
        host(own).next_step(&machines(numbers), Some(&members(etcd)[..]), has_data)
    }

    #[test]
    fn the_primary_gives_the_lead_of_etcd_to_a_voter_with_a_ready_standby() {
        let server = |number, role: &str, state: &str| Server {
            name: host(number).name(),
            role: role.to_owned(),
            state: state.to_owned(),
        };
        let servers = [
            server(1, "leader", "running"),
            server(2, "replica", "stopped"),
            server(3, "quorum_standby", "streaming"),
        ];
        for (own, leader, etcd, expected) in [
            (1, "1", "1 2 3", Some("3")),
            (1, "1", "1 2 3l", None),
            (1, "2", "1 2 3", None),
            (3, "3", "1 2 3", None),
        ] {
            let members = members(etcd);
            let successor = host(own).etcd_successor(leader, &members, &servers);
            assert_eq!(successor, expected, "{own} {leader} {etcd}");
        }
    }

    #[test]
    fn only_a_single_machine_without_data_forms_a_cluster() {
        let step = |all: &[u8], has_data| host(1).next_step(&machines(all), None, has_data);
        assert_eq!(step(&[1], false), Form);
        assert!(matches!(step(&[1], true), Wait(_)));
        assert!(matches!(step(&[1, 2], false), Wait(_)));
    }

    #[test]
    fn the_second_machine_is_a_learner_until_the_third_joins() {
        assert_eq!(step(2, &[1, 2], "1", false), Add);
        assert_eq!(step(2, &[1, 2], "1 2n", false), Start);
        assert_eq!(step(2, &[1, 2], "1 2l", true), Done);
        assert!(matches!(step(3, &[1, 2, 3], "1 2l", false), Wait(_)));
        assert_eq!(step(2, &[1, 2, 3], "1 2l", true), Promote("2".into()));
        assert_eq!(step(3, &[1, 2, 3], "1 2", false), Add);
        assert_eq!(step(3, &[1, 2, 3], "1 2 3", true), Done);
    }

    #[test]
    fn patroni_uses_the_local_member_unless_that_stays_a_learner() {
        let endpoint = |all: &[u8], etcd| host(2).etcd_endpoint(&machines(all), &members(etcd));
        assert_eq!(endpoint(&[1, 2], "1 2l").unwrap(), "10.0.0.1:7702");
        assert_eq!(endpoint(&[1, 2, 3], "1 2l"), None);
        assert_eq!(endpoint(&[1, 2, 3], "1 2").unwrap(), "10.0.0.2:7702");
        assert_eq!(endpoint(&[1, 2], "1 2").unwrap(), "10.0.0.2:7702");
    }

    #[test]
    fn the_member_of_a_removed_machine_or_a_lost_log_is_removed() {
        assert_eq!(step(1, &[1, 2], "1 2 3", true), Remove("3".into()));
        assert_eq!(step(3, &[1, 2, 3], "1 2 3", false), Remove("3".into()));
        let replacement = Host {
            number: 4,
            ..host(3)
        };
        let step = replacement.next_step(&machines(&[1, 2, 3]), Some(&members("1 2 3")[..]), true);
        assert_eq!(step, Remove("3".into()));
    }

    #[test]
    fn the_only_voter_is_replaced_before_it_is_removed() {
        assert_eq!(step(2, &[2], "1 2l", true), Promote("2".into()));
        let leave = |own, etcd| host(own).leaving_step(&members(etcd));
        assert_eq!(leave(1, "1 2l"), Promote("2".into()));
        assert_eq!(leave(1, "1 2"), Remove("1".into()));
        assert_eq!(leave(2, "1 2l"), Remove("2".into()));
        assert_eq!(leave(1, "2"), Done);
        assert!(matches!(leave(1, "1"), Wait(_)));
    }

    #[test]
    fn replication_is_strict_from_the_third_copy_until_one_machine_is_left() {
        let standby = Server {
            name: String::new(),
            role: "replica".to_owned(),
            state: "streaming".to_owned(),
        };
        let mut settings = Replication::default();
        for (machines, copies, is_strict, count) in [
            (1, 1, false, 1),
            (3, 2, false, 1),
            (3, 3, true, 1),
            (5, 5, true, 2),
            (3, 1, true, 1),
            (2, 2, true, 1),
            (1, 1, false, 1),
        ] {
            settings = settings.adjusted(machines, &vec![standby.clone(); copies]);
            assert_eq!(settings.synchronous_mode_strict, is_strict);
            assert_eq!(settings.synchronous_node_count, count);
            assert_eq!(settings.synchronous_mode == "quorum", machines > 1);
        }
    }

    #[test]
    fn the_configuration_is_complete_and_rejects_revoked_nodes() {
        let revoked = ["hearth://a/storage/34", "hearth://a/gateway/33"];
        let revoked = revoked.map(|name| name.parse::<NodeName>().unwrap());
        let patroni = host(2).patroni_config("10.0.0.1:7702", &revoked, "secret");
        assert!(patroni.contains(r#""/^storage (?!(34)$)[0-9]+$" hearth"#));
        assert!(patroni.contains(r#"hosts: "10.0.0.1:7702""#));
        let etcd = host(2).etcd_config(&members("1 2n"), None);
        assert!(etcd.contains("=machine-2=https://10.0.0.2:7703,machine-1=https://10.0.0.1:7703"));
        assert!(etcd.contains("STATE=existing"));
        let all = patroni + &etcd;
        assert!(!all.contains('@'));
        for port in super::super::PORTS {
            assert!(all.contains(&format!("10.0.0.2:{port}")), "{port}");
        }
    }

    #[test]
    fn a_storage_node_knows_all_machines() {
        let all = [host(1).address, "fd00::2".parse().unwrap()];
        let url = storage_url(&all, Path::new("/tls"));
        assert!(url.starts_with("postgresql://hearth@10.0.0.1:7700,[fd00::2]:7700/hearth?"));
        assert!(url.contains("sslmode=verify-full") && url.contains("sslkey=/tls/node.pem"));
    }
}
