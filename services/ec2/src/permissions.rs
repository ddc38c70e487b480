//! Converts security group rules to and from EC2's `IpPermission` format. One permission has a
//! protocol, ports and several peers, and corresponds to one rule per peer. This module does no IO.

use std::collections::BTreeMap;

use hearth_core::vpc::{Peer, Rule, SecurityGroup, Traffic};
use hearth_kit::Error;

use crate::errors::{self, invalid};
use crate::groups::{AccountGroups, check_text};
use crate::model::{IpPermission, IpRange, Ipv6Range, UserIdGroupPair};

/// Parses a protocol and its ports. For ICMP the ports are the type and the code.
fn traffic(protocol: &str, from: Option<i32>, to: Option<i32>) -> Result<Traffic, Error> {
    let ports = || {
        let both = "Invalid value for portRange. Must specify both from and to ports with TCP/UDP.";
        let (from, to) = from.zip(to).ok_or_else(|| invalid(both))?;
        let port = |port: i32| {
            let text = format!("TCP/UDP (from) port ({port}) out of range");
            u16::try_from(port).map_err(|_| invalid(text))
        };
        if from > to {
            return Err(invalid(format!("Invalid TCP/UDP port range({from}:{to})")));
        }
        Ok((port(from)?, port(to)?))
    };
    let of_icmp = |value: Option<i32>| match value.unwrap_or(-1) {
        -1 => Ok(None),
        value => u8::try_from(value)
            .map(Some)
            .map_err(|_| invalid(format!("ICMP type or code ({value}) out of range"))),
    };
    match protocol.to_ascii_lowercase().as_str() {
        "-1" | "all" => Ok(Traffic::All),
        "tcp" | "6" => ports().map(|(from, to)| Traffic::Tcp(from, to)),
        "udp" | "17" => ports().map(|(from, to)| Traffic::Udp(from, to)),
        "icmp" | "1" => Ok(Traffic::Icmp(of_icmp(from)?, of_icmp(to)?)),
        "icmpv6" => Ok(Traffic::Other(58)),
        other => other.parse().map(Traffic::Other).map_err(|_| {
            invalid(format!(
                "Invalid value '{protocol}' for IP protocol. Unknown protocol."
            ))
        }),
    }
}

/// Returns the protocol and the ports in the response format.
pub(crate) fn protocol_and_ports(traffic: Traffic) -> (String, Option<(i32, i32)>) {
    let of_icmp = |value: Option<u8>| value.map_or(-1, i32::from);
    match traffic {
        Traffic::All => ("-1".to_owned(), None),
        Traffic::Tcp(from, to) => ("tcp".to_owned(), Some((from.into(), to.into()))),
        Traffic::Udp(from, to) => ("udp".to_owned(), Some((from.into(), to.into()))),
        Traffic::Icmp(kind, code) => ("icmp".to_owned(), Some((of_icmp(kind), of_icmp(code)))),
        Traffic::Other(58) => ("icmpv6".to_owned(), Some((-1, -1))),
        Traffic::Other(number) => (number.to_string(), None),
    }
}

/// Converts a permission to rules of a security group, one per peer. The rules have no ids yet.
pub(crate) fn rules(
    permission: &IpPermission,
    is_egress: bool,
    group: &SecurityGroup,
    groups: &AccountGroups,
) -> Result<Vec<Rule>, Error> {
    let protocol = permission.ip_protocol.as_deref().unwrap_or("null");
    let traffic = traffic(protocol, permission.from_port, permission.to_port)?;
    if let Some(list) = permission.prefix_list_ids.iter().flatten().next() {
        let id = list.prefix_list_id.as_deref().unwrap_or_default();
        return Err(errors::PREFIX_LIST.missing(id));
    }
    let malformed = |text: &str| invalid(format!("CIDR block {text} is malformed"));
    let mut peers = Vec::new();
    for range in permission.ip_ranges.iter().flatten() {
        let text = range.cidr_ip.as_deref().unwrap_or_default();
        let cidr = text.parse().map_err(|_| malformed(text))?;
        peers.push((Peer::Range(cidr), &range.description));
    }
    for range in permission.ipv6_ranges.iter().flatten() {
        let text = range.cidr_ipv6.as_deref().unwrap_or_default();
        let cidr: ipnet::Ipv6Net = text.parse().map_err(|_| malformed(text))?;
        peers.push((Peer::Ipv6(cidr.trunc().to_string()), &range.description));
    }
    for pair in permission.user_id_group_pairs.iter().flatten() {
        let named = (pair.group_id.as_deref(), pair.group_name.as_deref());
        let other = groups.find(named, &group.vpc)?;
        if other.value.vpc != group.vpc {
            let text = "You have specified two resources that belong to different networks.";
            return Err(Error::new(errors::GROUP_NOT_FOUND, text));
        }
        peers.push((Peer::Group(other.name.clone()), &pair.description));
    }
    let rule = |(peer, description): (Peer, &Option<String>)| {
        check_text(
            "rule description",
            description.as_deref().unwrap_or_default(),
        )?;
        Ok(Rule {
            traffic,
            description: description.clone().filter(|text| !text.is_empty()),
            ..Rule::for_all(String::new(), is_egress, peer)
        })
    };
    peers.into_iter().map(rule).collect()
}

/// Builds a permission from the top-level request members that older clients send instead of a list
/// of permissions.
pub(crate) fn single(
    ip_protocol: Option<String>,
    from_port: Option<i32>,
    to_port: Option<i32>,
    cidr_ip: Option<String>,
    group_name: Option<String>,
) -> Option<IpPermission> {
    let range = |cidr_ip| IpRange {
        cidr_ip: Some(cidr_ip),
        description: None,
    };
    let pair = |name| UserIdGroupPair {
        group_name: Some(name),
        ..UserIdGroupPair::default()
    };
    (cidr_ip.is_some() || group_name.is_some()).then(|| IpPermission {
        ip_protocol: ip_protocol.or_else(|| Some("-1".to_owned())),
        from_port,
        to_port,
        ip_ranges: cidr_ip.map(|cidr| vec![range(cidr)]),
        user_id_group_pairs: group_name.map(|name| vec![pair(name)]),
        ..IpPermission::default()
    })
}

/// Converts rules to permissions.
pub(crate) fn to_permissions<'a>(
    rules: impl Iterator<Item = &'a Rule>,
    owner: &str,
) -> Vec<IpPermission> {
    let mut permissions = BTreeMap::new();
    for rule in rules {
        let (protocol, ports) = protocol_and_ports(rule.traffic);
        let permission = permissions
            .entry(rule.traffic)
            .or_insert_with(|| IpPermission {
                ip_protocol: Some(protocol),
                from_port: ports.map(|ports| ports.0),
                to_port: ports.map(|ports| ports.1),
                user_id_group_pairs: Some(Vec::new()),
                ip_ranges: Some(Vec::new()),
                ipv6_ranges: Some(Vec::new()),
                prefix_list_ids: Some(Vec::new()),
            });
        let description = rule.description.clone();
        match &rule.peer {
            Peer::Range(range) => permission.ip_ranges.get_or_insert_default().push(IpRange {
                description,
                cidr_ip: Some(range.to_string()),
            }),
            Peer::Ipv6(range) => permission
                .ipv6_ranges
                .get_or_insert_default()
                .push(Ipv6Range {
                    description,
                    cidr_ipv6: Some(range.clone()),
                }),
            Peer::Group(id) => {
                let pairs = permission.user_id_group_pairs.get_or_insert_default();
                pairs.push(UserIdGroupPair {
                    description,
                    user_id: Some(owner.to_owned()),
                    group_id: Some(id.clone()),
                    ..UserIdGroupPair::default()
                });
            }
        }
    }
    permissions.into_values().collect()
}

/// Returns the error about a rule that a group has already.
pub(crate) fn duplicate(rule: &Rule) -> Error {
    let peer = match &rule.peer {
        Peer::Range(range) => range.to_string(),
        Peer::Group(text) | Peer::Ipv6(text) => text.clone(),
    };
    let traffic = match protocol_and_ports(rule.traffic) {
        _ if rule.traffic == Traffic::All => "ALL".to_owned(),
        (protocol, Some((from, to))) => {
            let protocol = protocol.to_ascii_uppercase();
            format!("{protocol}, from port: {from}, to port: {to}")
        }
        (protocol, None) => format!("protocol: {protocol}"),
    };
    let text = format!("the specified rule \"peer: {peer}, {traffic}, ALLOW\" already exists");
    Error::new(errors::PERMISSION_DUPLICATE, text)
}
