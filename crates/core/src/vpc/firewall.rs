//! Security groups, and the firewall that several of them form together.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Cidr, Interface};
use crate::store::DocumentType;

/// A security group. It is stored as a document whose name is the group's id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecurityGroup {
    /// The id of the VPC.
    pub vpc: String,
    /// The name, unique in the VPC.
    pub name: String,
    /// Free text.
    pub description: String,
    /// The rules of both directions. A packet passes if any rule allows it.
    pub rules: Vec<Rule>,
}

impl DocumentType for SecurityGroup {
    const KIND: &'static str = "ec2/security-group";
}

impl SecurityGroup {
    /// The name of every VPC's default group.
    pub const DEFAULT: &str = "default";
}

/// A rule of a security group. It allows new connections. Return traffic is always allowed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub id: String,
    /// Whether the rule applies to connections that functions initiate.
    pub is_egress: bool,
    /// The protocol and the ports.
    pub traffic: Traffic,
    /// The other end of the connections.
    pub peer: Peer,
    /// Free text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
}

impl Rule {
    /// Creates a rule that allows all protocols.
    pub fn for_all(id: String, is_egress: bool, peer: Peer) -> Self {
        Self {
            id,
            is_egress,
            traffic: Traffic::All,
            peer,
            description: None,
            tags: BTreeMap::new(),
        }
    }

    /// Whether two rules allow the same connections.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        (self.is_egress, self.traffic, &self.peer) == (other.is_egress, other.traffic, &other.peer)
    }
}

/// The protocol and the ports of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Traffic {
    /// All protocols.
    All,
    /// TCP, with the first and the last port.
    Tcp(u16, u16),
    /// UDP, with the first and the last port.
    Udp(u16, u16),
    /// ICMP, with a type and a code. `None` stands for all.
    Icmp(Option<u8>, Option<u8>),
    /// Another protocol, by its number.
    Other(u8),
}

/// The other end of the connections that a rule allows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peer {
    /// An IP address range.
    Range(Cidr),
    /// The functions that have the security group with this id.
    Group(String),
    /// IPv6 addresses. Such a rule has no effect, because functions have no IPv6.
    Ipv6(String),
}

/// The firewall of a network interface: the connections that are allowed to and from its sandboxes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Firewall {
    /// The connections that other hosts and functions may initiate.
    pub ingress: Vec<FirewallRule>,
    /// The connections that the sandboxes may initiate.
    pub egress: Vec<FirewallRule>,
}

/// All rules for the same traffic, with security groups resolved to addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirewallRule {
    /// The protocol and the ports.
    pub traffic: Traffic,
    /// The peers. The list is not empty, and its networks do not overlap.
    pub peers: Vec<Cidr>,
}

impl Firewall {
    /// Builds the firewall from security group rules. `interfaces` are the account's network
    /// interfaces, which are needed to resolve security groups to addresses.
    pub(super) fn from_rules(rules: &[Rule], interfaces: &[Interface]) -> Self {
        let permits = |is_egress| {
            let mut peers: BTreeMap<Traffic, Vec<Cidr>> = BTreeMap::new();
            for rule in rules.iter().filter(|rule| rule.is_egress == is_egress) {
                let own = peers.entry(rule.traffic).or_default();
                match &rule.peer {
                    Peer::Range(range) => own.push(*range),
                    Peer::Group(id) => own.extend(members(id, interfaces)),
                    Peer::Ipv6(_) => {}
                }
            }
            let peers = peers.into_iter().filter(|(_, peers)| !peers.is_empty());
            let permit = |(traffic, peers): (Traffic, Vec<Cidr>)| FirewallRule {
                traffic,
                peers: Cidr::merged(&peers),
            };
            peers.map(permit).collect()
        };
        Self {
            ingress: permits(false),
            egress: permits(true),
        }
    }
}

/// Returns all sandbox addresses of the network interfaces that have the security group.
fn members<'a>(group: &'a str, interfaces: &'a [Interface]) -> impl Iterator<Item = Cidr> + 'a {
    let has_group = move |interface: &&Interface| interface.groups.iter().any(|id| id == group);
    let interfaces = interfaces.iter().filter(has_group);
    let addresses = interfaces.flat_map(|interface| &interface.secondary);
    addresses.map(|address| Cidr::new(*address, 32))
}
