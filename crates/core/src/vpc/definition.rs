//! Creates and removes networks: operator-defined ones, and the default VPC.

use core::net::Ipv4Addr;
use std::collections::BTreeMap;

use super::{
    AddressRange, Cidr, NAME_TAG, NetworkLink, Peer, Rule, SecurityGroup, Subnet, Vpc, ZONES,
    delete, put,
};
use crate::ids::AccountId;
use crate::store::{
    Document, DocumentType, DocumentWrite, Key, TRANSACTION_MAX, Transaction, TransactionCheck,
};

/// The id of the default VPC, in every account.
pub const DEFAULT_VPC: &str = "vpc-00000000000000000";

/// The longest name of a network device on Linux.
const DEVICE_MAX: usize = 15;
/// The maximum number of name servers that a resolver queries.
const DNS_MAX: usize = 3;
/// The maximum number of routes per subnet. This is AWS's default quota for a route table.
const ROUTES_MAX: usize = 50;

/// Returns an id in EC2's form: a prefix and 17 hexadecimal digits.
pub fn id(prefix: &str, random: u64) -> String {
    format!("{prefix}-{random:017x}")
}

/// A subnet as the operator defines it.
#[derive(Clone, Debug)]
pub struct SubnetDefinition {
    pub name: String,
    /// The name of the VPC. A new name creates a new VPC.
    pub vpc_name: String,
    /// The id of the subnet, if the subnet is new.
    pub subnet_id: String,
    /// The id of the VPC, if the VPC is new.
    pub vpc_id: String,
    /// The addresses of all hosts of the network.
    pub range: Cidr,
    /// The addresses that Hearth may use.
    pub addresses: AddressRange,
    /// The last letter of the availability zone.
    pub zone: char,
    /// How workers connect to the network.
    pub link: NetworkLink,
}

/// The reason why a network was not created or removed. The text says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DefinitionError(String);

fn require(holds: bool, text: impl FnOnce() -> String) -> Result<(), DefinitionError> {
    holds.then_some(()).ok_or_else(|| DefinitionError(text()))
}

impl SubnetDefinition {
    /// Checks the rules that do not involve other networks.
    fn check(&self) -> Result<(), DefinitionError> {
        let (range, addresses) = (self.range, self.addresses);
        let is_inside = range.has_host(addresses.first) && range.has_host(addresses.last);
        require(is_inside, || {
            format!("the addresses {addresses} must be those of hosts in {range}")
        })?;
        require(addresses.count() >= 2, || {
            "at least 2 addresses are needed: one for the worker, one for a sandbox".to_owned()
        })?;
        let NetworkLink {
            device,
            routes,
            dns,
        } = &self.link;
        let is_plain = |c: char| c.is_ascii_graphic() && c != '/' && c != ':';
        let is_device = (1..=DEVICE_MAX).contains(&device.len()) && device.chars().all(is_plain);
        require(is_device, || {
            format!("{device:?} is not the name of a network device, such as eth1")
        })?;
        require(routes.len() <= ROUTES_MAX && dns.len() <= DNS_MAX, || {
            format!("a network has at most {ROUTES_MAX} routes and {DNS_MAX} name servers")
        })?;
        for (index, route) in routes.iter().enumerate() {
            require(range.has_host(route.via), || {
                format!("the router {} must be a host in {range}", route.via)
            })?;
            let is_repeated = routes[..index].iter().any(|other| other.to == route.to);
            require(!is_repeated && !range.contains(route.to), || {
                format!("{} has a route already", route.to)
            })?;
        }
        let routers = routes.iter().map(|route| route.via);
        for host in routers.chain(dns.iter().copied()) {
            require(!addresses.contains(host), || {
                format!("{host} is another host's, so it must not be among {addresses}")
            })?;
        }
        require(ZONES.contains(&self.zone), || {
            "the zone must be a, b or c".to_owned()
        })?;
        for (prefix, id) in [("vpc-", &self.vpc_id), ("subnet-", &self.subnet_id)] {
            let digits = id.strip_prefix(prefix).unwrap_or_default();
            let is_hex = digits.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'));
            let is_reserved = digits.starts_with("0000000000000000");
            require(
                [8, 17].contains(&digits.len()) && is_hex && !is_reserved,
                || format!("{id:?} is not an id such as {prefix}0123456789abcdef0"),
            )?;
        }
        Ok(())
    }
}

/// A snapshot of an account's VPCs, subnets and security groups, as read from the document store.
#[derive(Clone, Debug)]
pub struct AccountNetworks {
    /// The owner.
    pub account: AccountId,
    pub documents: Vec<(Key, Document)>,
}

/// One VPC, subnet or security group in [`AccountNetworks`].
#[derive(Clone, Debug)]
pub struct NetworkEntry<'a, T> {
    pub id: &'a str,
    /// The value of the tag `Name`. It is empty without the tag.
    pub name: &'a str,
    /// The parsed body of the document.
    pub value: T,
    document: &'a Document,
}

impl<T: DocumentType> NetworkEntry<'_, T> {
    fn unchanged(&self) -> TransactionCheck {
        TransactionCheck::Revision(Key::new(T::KIND, self.id), self.document.revision)
    }

    /// Returns a write that stores the document unchanged, which only bumps its revision.
    fn touch(&self) -> DocumentWrite {
        put(self.id, &self.value, self.document.content.tags.clone())
    }
}

impl AccountNetworks {
    /// The document kinds, in the order in which they must be read. VPCs come first, because every
    /// change of a subnet or security group also rewrites its VPC.
    pub const KINDS: [&str; 3] = [Vpc::KIND, Subnet::KIND, SecurityGroup::KIND];

    /// Checks that all documents can be read. A conflict with an unreadable one would go unnoticed.
    ///
    /// # Errors
    /// A document is not of the type of its kind.
    pub fn check_readable(&self) -> Result<(), DefinitionError> {
        for (key, document) in &self.documents {
            let read = match key.kind.as_str() {
                Vpc::KIND => document.read::<Vpc>(key).map(drop),
                Subnet::KIND => document.read::<Subnet>(key).map(drop),
                _ => document.read::<SecurityGroup>(key).map(drop),
            };
            read.map_err(|error| DefinitionError(error.to_string()))?;
        }
        Ok(())
    }

    /// Returns the documents of one kind.
    // Harmless: callers run `check_readable` first.
    pub fn all<T: DocumentType>(&self) -> impl Iterator<Item = NetworkEntry<'_, T>> {
        let of_kind = self.documents.iter().filter(|(key, _)| key.kind == T::KIND);
        of_kind.filter_map(|(key, document)| {
            let name = document.content.tags.get(NAME_TAG);
            Some(NetworkEntry {
                id: &key.name,
                name: name.map_or("", String::as_str),
                value: document.content.body.read().ok()?,
                document,
            })
        })
    }

    fn transaction(
        &self,
        checks: Vec<TransactionCheck>,
        writes: Vec<DocumentWrite>,
    ) -> Transaction {
        Transaction {
            account: self.account.clone(),
            checks,
            writes,
        }
    }

    /// Returns the transaction that creates a subnet, and its VPC if that is new. The transaction
    /// is empty if the same subnet exists. `random` seeds the ids of the default security group.
    ///
    /// # Errors
    /// The definition is inconsistent, or conflicts with another network.
    pub fn add(
        &self,
        request: &SubnetDefinition,
        random: u64,
    ) -> Result<Transaction, DefinitionError> {
        request.check()?;
        self.check_readable()?;
        let vpc = self.all::<Vpc>().find(|vpc| vpc.name == request.vpc_name);
        let vpc_id = vpc.as_ref().map_or(request.vpc_id.as_str(), |vpc| vpc.id);
        require(vpc_id != DEFAULT_VPC, || {
            "subnets cannot be added to the default VPC: choose another name".to_owned()
        })?;
        let subnet = Subnet {
            vpc: vpc_id.to_owned(),
            range: request.range,
            addresses: request.addresses,
            zone: request.zone,
            link: Some(request.link.clone()),
        };
        for other in self.all::<Subnet>() {
            if other.name == request.name && other.value == subnet {
                return Ok(self.transaction(Vec::new(), Vec::new()));
            }
            check_no_conflict(request, &subnet, &other)?;
        }
        let mut checks = vec![TransactionCheck::Absent(Key::new(
            Subnet::KIND,
            &request.subnet_id,
        ))];
        let mut writes = vec![put(&request.subnet_id, &subnet, named(&request.name))];
        if let Some(vpc) = &vpc {
            checks.push(vpc.unchanged());
            writes.push(vpc.touch());
        } else {
            require(self.all::<Vpc>().all(|other| other.id != vpc_id), || {
                format!("another VPC has the id {vpc_id}: name that VPC, or choose another id")
            })?;
            checks.push(TransactionCheck::Absent(Key::new(Vpc::KIND, vpc_id)));
            let range = request.range;
            writes.push(put(vpc_id, &Vpc { range }, named(&request.vpc_name)));
            writes.push(default_group(vpc_id, random));
        }
        Ok(self.transaction(checks, writes))
    }

    /// Returns the transaction that removes the subnet with the given name or id. Removing a VPC's
    /// last subnet also deletes the VPC and its security groups. The transaction's first check
    /// fails if a function references the subnet.
    ///
    /// # Errors
    /// The operator has created no such subnet.
    pub fn remove(&self, name: &str) -> Result<Transaction, DefinitionError> {
        self.check_readable()?;
        let mut subnets = self.all::<Subnet>().filter(|one| one.value.link.is_some());
        let subnet = subnets.find(|one| one.name == name || one.id == name);
        let missing = || format!("there is no network {name}: see `hearth networks list`");
        let subnet = subnet.ok_or_else(|| DefinitionError(missing()))?;
        let mut checks = vec![TransactionCheck::Unused(subnet.id.to_owned())];
        let mut writes = vec![delete::<Subnet>(subnet.id)];
        let vpc = self.all::<Vpc>().find(|vpc| vpc.id == subnet.value.vpc);
        let vpc = vpc.ok_or_else(|| DefinitionError(missing()))?;
        checks.push(vpc.unchanged());
        let is_other =
            |one: NetworkEntry<'_, Subnet>| one.value.vpc == vpc.id && one.id != subnet.id;
        if self.all().any(is_other) {
            writes.push(vpc.touch());
        } else {
            writes.push(delete::<Vpc>(vpc.id));
            let groups = self.all::<SecurityGroup>();
            let groups = groups.filter(|group| group.value.vpc == vpc.id);
            writes.extend(groups.map(|group| delete::<SecurityGroup>(group.id)));
        }
        require(writes.len() <= TRANSACTION_MAX, || {
            format!("delete the security groups of {} first", vpc.id)
        })?;
        Ok(self.transaction(checks, writes))
    }
}

/// Checks that a new subnet does not conflict with another subnet.
fn check_no_conflict(
    request: &SubnetDefinition,
    new: &Subnet,
    other: &NetworkEntry<'_, Subnet>,
) -> Result<(), DefinitionError> {
    let (name, id, old) = (other.name, other.id, &other.value);
    require(name != request.name && id != request.subnet_id, || {
        format!("the network {name} ({id}) exists with other settings: remove it first")
    })?;
    require(old.vpc != new.vpc || !old.range.overlaps(new.range), || {
        let range = old.range;
        format!("{name} has {range} in the same VPC: overlapping networks need VPCs of their own")
    })?;
    let device = &request.link.device;
    require(!old.shares_addresses(new), || {
        let addresses = old.addresses;
        format!("{name} has {addresses} on {device} already: choose other addresses")
    })
}

fn named(name: &str) -> BTreeMap<String, String> {
    BTreeMap::from([(NAME_TAG.to_owned(), name.to_owned())])
}

/// Returns the write that creates a VPC's default security group. Functions in that group can reach
/// each other and all hosts.
fn default_group(vpc: &str, random: u64) -> DocumentWrite {
    let group_id = id("sg", random);
    let rules = vec![
        Rule::for_all(id("sgr", random), false, Peer::Group(group_id.clone())),
        Rule::for_all(id("sgr", random ^ 1), true, Peer::Range(Cidr::ALL)),
    ];
    let group = SecurityGroup {
        vpc: vpc.to_owned(),
        name: SecurityGroup::DEFAULT.to_owned(),
        description: "default VPC security group".to_owned(),
        rules,
    };
    put(&group_id, &group, BTreeMap::new())
}

/// Returns the transaction that creates the default VPC of an account, with AWS's ranges.
pub fn default_vpc(account: &AccountId) -> Transaction {
    let range = Cidr::new(Ipv4Addr::new(172, 31, 0, 0), 16);
    let mut writes = vec![
        put(DEFAULT_VPC, &Vpc { range }, BTreeMap::new()),
        default_group(DEFAULT_VPC, 0),
    ];
    for (number, zone) in (0_u8..).zip(ZONES) {
        let third = 16 * number;
        let subnet = Subnet {
            vpc: DEFAULT_VPC.to_owned(),
            range: Cidr::new(Ipv4Addr::new(172, 31, third, 0), 20),
            // AWS reserves the first four addresses and the last one.
            addresses: AddressRange {
                first: Ipv4Addr::new(172, 31, third, 4),
                last: Ipv4Addr::new(172, 31, third + 15, 254),
            },
            zone,
            link: None,
        };
        writes.push(put(&id("subnet", number.into()), &subnet, BTreeMap::new()));
    }
    Transaction {
        account: account.clone(),
        checks: vec![TransactionCheck::Absent(Key::new(Vpc::KIND, DEFAULT_VPC))],
        writes,
    }
}
