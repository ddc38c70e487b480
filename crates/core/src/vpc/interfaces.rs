//! The network interfaces of workers: address allocation, and the details that a worker needs about
//! each.
//!
//! A worker chooses the id of each interface, and never reuses an id. So it is harmless if a
//! request arrives late or twice.

use core::net::Ipv4Addr;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Firewall, Interface, NetworkLink, Peer, SecurityGroup, Subnet, delete, put};
use crate::ids::{AccountId, NodeId};
use crate::store::{
    DocumentType, DocumentWrite, Documents, Key, KeyPrefix, TRANSACTION_MAX, Transaction,
    TransactionCheck, UnreadableDocument,
};

/// The message for callers of a function whose subnets have no free address. The first sentence is
/// AWS's.
pub const NO_ADDRESS: &str = "Lambda was not able to set up VPC access for the Lambda function because one or more configured subnets has no available IP addresses. Add a subnet, or lower the concurrency.";

/// The number of sandbox addresses in a worker's first interface for a set of security groups.
const FIRST_SIZE: usize = 4;
/// The maximum number of sandbox addresses per interface.
const SIZE_MAX: usize = 64;
/// A new interface takes at most the subnet's free addresses divided by this number, so that other
/// workers get addresses too.
const SHARE_DIVISOR: usize = 4;

/// A request from a worker. An empty request only asks for the current state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfacesRequest {
    /// One more interface that the worker needs.
    pub open: Option<InterfaceSpec>,
    /// The accounts and ids of interfaces that the worker will never use again.
    pub close: Vec<(AccountId, String)>,
}

/// An interface that a worker needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceSpec {
    /// The owner of the function.
    pub account: AccountId,
    /// The new id.
    pub id: String,
    /// The subnets of the function. The first one that fits is used.
    pub subnets: Vec<String>,
    /// The security groups of the function, in ascending order.
    pub groups: Vec<String>,
    /// The number of addresses that the worker already has for these security groups. The new
    /// interface gets the same number, which doubles the total.
    pub in_use: usize,
    /// The names of the network devices that the worker has.
    pub devices: Vec<String>,
}

/// The reply to a worker. It reflects all changes that completed before the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfacesReply {
    /// All interfaces of the worker.
    pub interfaces: Vec<AssignedInterface>,
    /// The reason why the worker did not get the interface that it asked for.
    pub refusal: Option<String>,
}

/// An interface with the details that its worker needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedInterface {
    /// The owner.
    pub account: AccountId,
    pub interface: Interface,
    /// The subnet. `None`: the operator has removed it.
    pub subnet: Option<Subnet>,
    /// The rules of all its security groups.
    pub firewall: Firewall,
}

fn name(worker: NodeId, id: &str) -> String {
    format!("{worker}/{id}")
}

/// Returns the interfaces whose names start with `prefix`.
fn interfaces(
    documents: &Documents,
    account: &AccountId,
    prefix: &str,
) -> Vec<Result<Interface, UnreadableDocument>> {
    let prefix = KeyPrefix::new(Interface::KIND, prefix);
    let found = documents.scan(account, &prefix, None);
    let found =
        found.map(|(name, document)| document.read(&Key::new(Interface::KIND, name.as_str())));
    found.collect()
}

/// Returns all interfaces of a worker.
// Harmless: an unreadable document allows no traffic, and `open` reports it. An error here would
// leave all accounts on the worker with stale firewall rules.
pub fn assigned(documents: &Documents, worker: NodeId) -> Vec<AssignedInterface> {
    let readable = |account: &AccountId, prefix: &str| -> Vec<Interface> {
        let found = interfaces(documents, account, prefix).into_iter();
        found.filter_map(Result::ok).collect()
    };
    let mut assigned = Vec::new();
    for account in documents.accounts() {
        // Load the other workers' interfaces lazily, because only rules that name a security group
        // need them.
        let mut all = None;
        for interface in readable(account, &name(worker, "")) {
            let groups = interface.groups.iter();
            let groups =
                groups.filter_map(|id| documents.read::<SecurityGroup>(account, id).ok()?);
            let rules: Vec<_> = groups.flat_map(|group| group.rules).collect();
            if rules.iter().any(|rule| matches!(rule.peer, Peer::Group(_))) {
                all.get_or_insert_with(|| readable(account, ""));
            }
            assigned.push(AssignedInterface {
                account: account.clone(),
                subnet: documents.read(account, &interface.subnet).ok().flatten(),
                firewall: Firewall::from_rules(&rules, all.as_deref().unwrap_or_default()),
                interface,
            });
        }
    }
    assigned
}

/// Returns the transaction that deletes an interface of a worker.
pub fn close(worker: NodeId, account: &AccountId, id: &str) -> Transaction {
    Transaction {
        account: account.clone(),
        checks: Vec::new(),
        writes: vec![delete::<Interface>(&name(worker, id))],
    }
}

/// Returns the transaction that creates an interface, or `None` if the interface exists.
///
/// The transaction rewrites the subnet's document, so it fails if another worker took addresses
/// since the documents were read. It also deletes interfaces of workers that are not cluster
/// members, such as those in a restored backup.
///
/// # Errors
/// The message for callers of the function, if no subnet fits or a document is unreadable.
pub fn open(
    documents: &Documents,
    worker: NodeId,
    requested: &InterfaceSpec,
    is_member: impl Fn(NodeId) -> bool,
) -> Result<Option<Transaction>, String> {
    let (account, own) = (&requested.account, name(worker, &requested.id));
    let text = |error: UnreadableDocument| error.to_string();
    for id in &requested.groups {
        documents.read::<SecurityGroup>(account, id).map_err(text)?;
    }
    if documents
        .read::<Interface>(account, &own)
        .map_err(text)?
        .is_some()
    {
        return Ok(None);
    }
    let (mut retained, mut writes) = (Vec::new(), Vec::new());
    for interface in interfaces(documents, account, "") {
        // The addresses of an unreadable interface are unknown, and must not be assigned twice.
        let interface = interface.map_err(text)?;
        if is_member(interface.worker) || writes.len() >= TRANSACTION_MAX / 2 {
            retained.push(interface);
        } else {
            writes.push(delete::<Interface>(&name(interface.worker, &interface.id)));
        }
    }
    let mut rejection = None;
    for id in &requested.subnets {
        let key = Key::new(Subnet::KIND, id);
        let found = documents.get(account, &key);
        let subnet = documents.read::<Subnet>(account, id).map_err(text)?;
        let Some((found, subnet)) = found.zip(subnet) else {
            rejection.get_or_insert_with(|| format!("the subnet {id} does not exist"));
            continue;
        };
        if let Some(fault) = unusable_reason(documents, worker, requested, &subnet) {
            rejection.get_or_insert_with(|| format!("the subnet {id} cannot be used: {fault}"));
            continue;
        }
        let Some((primary, secondary)) = choose(&subnet, id, &retained, requested.in_use) else {
            rejection = Some(NO_ADDRESS.to_owned());
            continue;
        };
        let interface = Interface {
            id: requested.id.clone(),
            worker,
            subnet: id.clone(),
            groups: requested.groups.clone(),
            primary,
            secondary,
        };
        let checks = vec![TransactionCheck::Revision(key.clone(), found.revision)];
        let content = Some(found.content.clone());
        writes.extend([
            DocumentWrite { key, content },
            put(&own, &interface, BTreeMap::new()),
        ]);
        return Ok(Some(Transaction {
            account: account.clone(),
            checks,
            writes,
        }));
    }
    Err(rejection.unwrap_or_else(|| "the function names no subnet".to_owned()))
}

/// Returns the reason why a worker must not use a subnet, if there is one.
fn unusable_reason(
    documents: &Documents,
    worker: NodeId,
    requested: &InterfaceSpec,
    subnet: &Subnet,
) -> Option<String> {
    let NetworkLink { device, .. } = subnet.link.as_ref()?;
    if !requested.devices.contains(device) {
        return Some(format!("worker {worker} has no network device {device}"));
    }
    // Check here that no other account uses the same addresses. `hearth networks` cannot detect
    // that, because it reads the networks of only one account.
    let uses_them = |account: &AccountId| -> Result<bool, UnreadableDocument> {
        let mut used = BTreeSet::new();
        for interface in interfaces(documents, account, "") {
            used.insert(interface?.subnet);
        }
        for id in &used {
            let other = documents.read::<Subnet>(account, id)?;
            if other.is_some_and(|other| other.shares_addresses(subnet)) {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let mut others = documents
        .accounts()
        .filter(|other| **other != requested.account);
    // Harmless: the subnet is rejected. The error's text would name another account's resource.
    others.find_map(|other| match uses_them(other) {
        Ok(false) => None,
        Ok(true) => Some(format!(
            "another account uses the same addresses on {device}"
        )),
        Err(_) => Some("the stored network of another account cannot be read".to_owned()),
    })
}

/// Returns the primary address and the other addresses of a new interface.
fn choose(
    subnet: &Subnet,
    id: &str,
    interfaces: &[Interface],
    in_use: usize,
) -> Option<(Ipv4Addr, Vec<Ipv4Addr>)> {
    let of_subnet = interfaces.iter().filter(|other| other.subnet == id);
    let taken: BTreeSet<Ipv4Addr> = of_subnet.flat_map(Interface::addresses).collect();
    let all = usize::try_from(subnet.addresses.count()).unwrap_or(usize::MAX);
    let share = (all.saturating_sub(taken.len()) / SHARE_DIVISOR).max(1);
    let size = in_use.clamp(FIRST_SIZE, SIZE_MAX).min(share);
    let addresses = subnet.addresses.first..=subnet.addresses.last;
    let mut free = addresses.filter(|address| !taken.contains(address));
    let primary = free.next()?;
    let secondary: Vec<Ipv4Addr> = free.take(size).collect();
    (!secondary.is_empty()).then_some((primary, secondary))
}
