//! The nodes of a cluster on one machine, with their addresses. They are chosen once and stored in
//! `cluster.json`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use hearth_gateway::ConsoleOptions;
use hearth_node::tls::NodeRole;
use serde::{Deserialize, Serialize};

/// The role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Controller,
    Worker,
    Gateway,
}

impl Role {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Worker => "worker",
            Self::Gateway => "gateway",
        }
    }

    pub(crate) fn in_certificates(self) -> NodeRole {
        match self {
            Self::Controller => NodeRole::Controller,
            Self::Worker => NodeRole::Worker,
            Self::Gateway => NodeRole::Gateway,
        }
    }

    /// Returns the id of the role's first node. Each role has its own id range, so that a node's
    /// role can be seen from its id.
    fn first_id(self) -> u64 {
        match self {
            Self::Controller => 1,
            Self::Worker => 101,
            Self::Gateway => 201,
        }
    }
}

/// A node of the cluster plan, with its role, id and addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedNode {
    pub(crate) role: Role,
    pub(crate) id: u64,
    pub(crate) addr: SocketAddr,
    pub(crate) admin_addr: SocketAddr,
    /// The port of a gateway's console.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) console_port: Option<u16>,
}

impl PlannedNode {
    pub(crate) fn console_addr(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.addr.ip(), self.console_port?))
    }
}

/// A cluster on one machine, as `cluster.json` stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterPlan {
    pub(crate) cluster_id: String,
    pub(crate) region: String,
    pub(crate) account_id: String,
    pub(crate) nodes: Vec<PlannedNode>,
}

impl ClusterPlan {
    /// Whether the nodes, one of each role, run in the process of `hearth up`.
    pub(crate) fn is_one_process(&self) -> bool {
        self.nodes.len() == 3
    }
}

/// A cluster as the command line describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterSpec {
    pub(crate) listen: SocketAddr,
    pub(crate) controllers: Option<u16>,
    pub(crate) workers: Option<u16>,
    pub(crate) gateways: Option<u16>,
    pub(crate) region: Option<String>,
    pub(crate) account_id: Option<String>,
}

/// The reason why a plan cannot be made.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PlanError {
    #[error("--controllers {0}: a cluster has 1, 3 or 5 controllers")]
    ControllerCount(u16),
    #[error("--{0} 0: at least one is needed")]
    None(&'static str),
    #[error("--{0} {1}: at most 64 on one machine")]
    TooMany(&'static str, u16),
    #[error(
        "{flag} {desired}: the cluster in this data directory has {has}; omit the flag or choose another --data-dir"
    )]
    Differs {
        flag: &'static str,
        desired: String,
        has: String,
    },
    #[error("no free port found between 15000 and 32000")]
    NoPort,
    #[error("--console-port {0}: a node has this port, and the console needs its own")]
    ConsolePort(u16),
    #[error("--account-id {0}: an account id has 12 digits, and is not the platform's")]
    AccountId(String),
}

/// Returns the nodes to run. If there is an `existing` cluster, its nodes are reused, and workers
/// and gateways are added or left out to match the requested numbers.
///
/// `free_port` returns whether an address's port is free. For port 0 it returns whether the IP
/// address belongs to this machine. `draw` returns a random number.
pub(crate) fn plan(
    desired: &ClusterSpec,
    existing: Option<ClusterPlan>,
    mut free_port: impl FnMut(SocketAddr) -> bool,
    mut draw: impl FnMut() -> u64,
) -> Result<ClusterPlan, PlanError> {
    let mut cluster = match existing {
        Some(cluster) => check_existing(desired, cluster)?,
        None => ClusterPlan {
            cluster_id: format!("{:016x}", draw()),
            region: desired.region.clone().unwrap_or_else(|| "us-east-1".into()),
            account_id: desired
                .account_id
                .clone()
                .unwrap_or_else(|| "000000000000".into()),
            nodes: Vec::new(),
        },
    };
    let account = cluster.account_id.parse::<hearth_core::ids::AccountId>();
    if !account.is_ok_and(|account| !account.is_platform()) {
        return Err(PlanError::AccountId(cluster.account_id));
    }
    let controllers = count(
        "controllers",
        desired.controllers,
        &cluster,
        Role::Controller,
    )?;
    if ![1, 3, 5].contains(&controllers) {
        return Err(PlanError::ControllerCount(controllers));
    }
    let workers = count("workers", desired.workers, &cluster, Role::Worker)?;
    let gateways = count("gateways", desired.gateways, &cluster, Role::Gateway)?;

    let mut taken: BTreeSet<u16> = cluster
        .nodes
        .iter()
        .flat_map(|n| [n.addr.port(), n.admin_addr.port()])
        .collect();
    let mut nodes = Vec::new();
    for (role, desired_count) in [
        (Role::Controller, controllers),
        (Role::Worker, workers),
        (Role::Gateway, gateways),
    ] {
        for index in 0..u64::from(desired_count) {
            let id = role.first_id() + index;
            let first_gateway = role == Role::Gateway && index == 0;
            let known = cluster.nodes.iter().find(|n| n.id == id).cloned();
            let mut node = match known {
                Some(node) => rebind_if_moved(node, desired.listen.ip(), &mut free_port),
                None => {
                    let mut pick =
                        || pick_port(desired.listen, &mut taken, &mut free_port, &mut draw);
                    PlannedNode {
                        role,
                        id,
                        addr: pick()?,
                        admin_addr: pick()?,
                        console_port: None,
                    }
                }
            };
            let port = node.addr.port();
            if first_gateway && desired.listen.port() != 0 {
                node.addr = desired.listen;
            } else if first_gateway && !(RANDOM_PORTS.contains(&port) && free_port(node.addr)) {
                // Port 0 keeps only a random port. A well-known one may be free now, and be taken
                // by another cluster that starts at the same time.
                node.addr = pick_port(desired.listen, &mut taken, &mut free_port, &mut draw)?;
            }
            nodes.push(node);
        }
    }
    cluster.nodes = nodes;
    Ok(cluster)
}

/// Gives each gateway a port for its console. The first one gets `requested`. Otherwise a gateway
/// keeps its port while that is free, so the console never prevents a start.
pub(crate) fn assign_console_ports(
    cluster: &mut ClusterPlan,
    mut requested: Option<u16>,
    mut free_port: impl FnMut(SocketAddr) -> bool,
    mut draw: impl FnMut() -> u64,
) -> Result<(), PlanError> {
    let usual_api_port = hearth_gateway::Options::default().listen.port();
    let addrs = cluster.nodes.iter().flat_map(|n| [n.addr, n.admin_addr]);
    let mut taken: BTreeSet<u16> = addrs.map(|addr| addr.port()).collect();
    for node in cluster.nodes.iter_mut().filter(|n| n.role == Role::Gateway) {
        let usual = (node.addr.port() == usual_api_port).then_some(ConsoleOptions::PORT);
        let mut preferred = node.console_port.into_iter().chain(usual);
        let is_usable =
            |port: &u16| !taken.contains(port) && free_port(SocketAddr::new(node.addr.ip(), *port));
        let port = match requested.take().or_else(|| preferred.find(is_usable)) {
            Some(port) if taken.insert(port) => port,
            Some(port) => return Err(PlanError::ConsolePort(port)),
            None => pick_port(node.addr, &mut taken, &mut free_port, &mut draw)?.port(),
        };
        node.console_port = Some(port);
    }
    Ok(())
}

/// Returns the node with its IP address replaced by `here` if the stored address no longer belongs
/// to this machine. This is safe because all nodes start together, so none of them still uses the
/// old address.
fn rebind_if_moved(
    mut node: PlannedNode,
    here: IpAddr,
    free_port: &mut impl FnMut(SocketAddr) -> bool,
) -> PlannedNode {
    for addr in [&mut node.addr, &mut node.admin_addr] {
        if !free_port(SocketAddr::new(addr.ip(), 0)) {
            addr.set_ip(here);
        }
    }
    node
}

fn check_existing(desired: &ClusterSpec, cluster: ClusterPlan) -> Result<ClusterPlan, PlanError> {
    let differs = |flag, desired: &Option<String>, has: &String| match desired {
        Some(desired) if desired != has => Err(PlanError::Differs {
            flag,
            desired: desired.clone(),
            has: has.clone(),
        }),
        _ => Ok(()),
    };
    differs("--region", &desired.region, &cluster.region)?;
    differs("--account-id", &desired.account_id, &cluster.account_id)?;
    let has = cluster
        .nodes
        .iter()
        .filter(|n| n.role == Role::Controller)
        .count()
        .to_string();
    differs(
        "--controllers",
        &desired.controllers.map(|n| n.to_string()),
        &has,
    )?;
    Ok(cluster)
}

fn count(
    flag: &'static str,
    desired: Option<u16>,
    cluster: &ClusterPlan,
    role: Role,
) -> Result<u16, PlanError> {
    let has = cluster.nodes.iter().filter(|n| n.role == role).count();
    match desired.unwrap_or_else(|| u16::try_from(has.max(1)).unwrap_or(u16::MAX)) {
        0 => Err(PlanError::None(flag)),
        n if n > 64 => Err(PlanError::TooMany(flag, n)),
        n => Ok(n),
    }
}

/// These ports are below Linux's ephemeral range (32768 and up), so that no outgoing connection
/// takes a port while its node is down.
const RANDOM_PORTS: std::ops::Range<u16> = 15_000..32_000;

/// Returns a free one of [`RANDOM_PORTS`].
fn pick_port(
    listen: SocketAddr,
    taken: &mut BTreeSet<u16>,
    free_port: &mut impl FnMut(SocketAddr) -> bool,
    draw: &mut impl FnMut() -> u64,
) -> Result<SocketAddr, PlanError> {
    for _ in 0..200 {
        let offset = draw() % u64::from(RANDOM_PORTS.end - RANDOM_PORTS.start);
        let port = RANDOM_PORTS.start + u16::try_from(offset).expect("an offset within the range");
        let addr = SocketAddr::new(listen.ip(), port);
        if !taken.contains(&port) && free_port(addr) {
            taken.insert(port);
            return Ok(addr);
        }
    }
    Err(PlanError::NoPort)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn desired() -> ClusterSpec {
        ClusterSpec {
            listen: "127.0.0.1:9100".parse().unwrap(),
            controllers: None,
            workers: None,
            gateways: None,
            region: None,
            account_id: None,
        }
    }

    fn build(
        desired: &ClusterSpec,
        existing: Option<ClusterPlan>,
    ) -> Result<ClusterPlan, PlanError> {
        let mut n = 0;
        plan(
            desired,
            existing,
            |_| true,
            || {
                n += 1;
                n
            },
        )
    }

    #[test]
    fn the_default_is_one_of_each_with_the_gateway_where_it_was_asked_for() {
        let cluster = build(&desired(), None).unwrap();
        assert_eq!(
            cluster.nodes.iter().map(|n| n.id).collect::<Vec<_>>(),
            [1, 101, 201]
        );
        assert_eq!(cluster.nodes[2].addr.port(), 9100);
    }

    #[test]
    fn a_console_keeps_its_port_while_that_is_free() {
        let mut cluster = build(&desired(), None).unwrap();
        let mut port = |requested, taken| {
            assign_console_ports(&mut cluster, requested, |addr| addr.port() != taken, || 100)?;
            Ok(cluster.nodes[2].console_port.unwrap())
        };
        assert_eq!(port(None, 1), Ok(9190));
        assert_eq!(port(None, 9190), Ok(15_100));
        assert_eq!(port(Some(80), 1), Ok(80));
        assert_eq!(port(None, 1), Ok(80));
        assert_eq!(port(Some(9100), 1), Err(PlanError::ConsolePort(9100)));
    }

    #[test]
    fn every_port_is_used_once() {
        let cluster = build(
            &ClusterSpec {
                controllers: Some(5),
                workers: Some(9),
                gateways: Some(3),
                ..desired()
            },
            None,
        )
        .unwrap();
        let ports: BTreeSet<u16> = cluster
            .nodes
            .iter()
            .flat_map(|n| [n.addr.port(), n.admin_addr.port()])
            .collect();
        assert_eq!(ports.len(), 2 * cluster.nodes.len());
    }

    #[test]
    fn the_cluster_file_keeps_its_format() {
        let golden = r#"{
  "cluster_id": "0000000000000001",
  "region": "us-east-1",
  "account_id": "000000000000",
  "nodes": [
    {
      "role": "controller",
      "id": 1,
      "addr": "127.0.0.1:15002",
      "admin_addr": "127.0.0.1:15003"
    }
  ]
}"#;
        let read: ClusterPlan = serde_json::from_str(golden).unwrap();
        let node = PlannedNode {
            role: Role::Controller,
            id: 1,
            addr: "127.0.0.1:15002".parse().unwrap(),
            admin_addr: "127.0.0.1:15003".parse().unwrap(),
            console_port: None,
        };
        assert_eq!(read.nodes, [node]);
        assert_eq!(serde_json::to_string_pretty(&read).unwrap(), golden);
    }

    #[test]
    fn a_restart_keeps_the_nodes_and_may_add_workers() {
        let first = build(
            &ClusterSpec {
                controllers: Some(3),
                ..desired()
            },
            None,
        )
        .unwrap();
        assert_eq!(build(&desired(), Some(first.clone())).unwrap(), first);
        let more = build(
            &ClusterSpec {
                workers: Some(2),
                ..desired()
            },
            Some(first.clone()),
        )
        .unwrap();
        assert_eq!(more.nodes.len(), first.nodes.len() + 1);
        assert!(first.nodes.iter().all(|n| more.nodes.contains(n)));
    }

    /// A restored cluster has the default port, and another cluster on the machine may want it.
    #[test]
    fn port_0_keeps_only_a_random_port_that_is_free() {
        let any = ClusterSpec {
            listen: "127.0.0.1:0".parse().unwrap(),
            ..desired()
        };
        let restart = |cluster: &ClusterPlan, taken, draw| {
            let is_free = |addr: SocketAddr| addr.port() != taken;
            plan(&any, Some(cluster.clone()), is_free, || draw).unwrap()
        };
        let moved = restart(&build(&desired(), None).unwrap(), 1, 100);
        assert_eq!(moved.nodes[2].addr.port(), 15_100);
        assert_eq!(restart(&moved, 1, 200), moved);
        assert_eq!(restart(&moved, 15_100, 200).nodes[2].addr.port(), 15_200);
    }

    #[test]
    fn nodes_follow_a_machine_whose_address_has_changed() {
        let at = |listen: &str| ClusterSpec {
            listen: listen.parse().unwrap(),
            controllers: Some(3),
            gateways: Some(2),
            ..desired()
        };
        let first = build(&at("10.0.0.5:9100"), None).unwrap();
        let has = |ip: &'static str| move |addr: SocketAddr| addr.ip().to_string() == ip;
        let desired = at("10.0.0.6:9100");
        let stayed = plan(&desired, Some(first.clone()), has("10.0.0.5"), || 0).unwrap();
        assert_eq!(stayed.nodes[..4], first.nodes[..4]);

        let moved = plan(&desired, Some(first.clone()), has("10.0.0.6"), || 0).unwrap();
        for (node, old) in moved.nodes.iter().zip(&first.nodes) {
            for (addr, old) in [(node.addr, old.addr), (node.admin_addr, old.admin_addr)] {
                assert_eq!(addr, SocketAddr::new(desired.listen.ip(), old.port()));
            }
        }
    }

    #[test]
    fn impossible_plans_are_rejected_with_the_flag_named() {
        let first = build(&desired(), None).unwrap();
        for (desired, text) in [
            (
                ClusterSpec {
                    controllers: Some(2),
                    ..desired()
                },
                "1, 3 or 5",
            ),
            (
                ClusterSpec {
                    workers: Some(0),
                    ..desired()
                },
                "at least one",
            ),
            (
                ClusterSpec {
                    account_id: Some("12".into()),
                    ..desired()
                },
                "12 digits",
            ),
        ] {
            let error = build(&desired, None).unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
        for changed in [
            ClusterSpec {
                controllers: Some(3),
                ..desired()
            },
            ClusterSpec {
                region: Some("eu-west-1".into()),
                ..desired()
            },
        ] {
            assert!(matches!(
                build(&changed, Some(first.clone())),
                Err(PlanError::Differs { .. })
            ));
        }
    }
}
