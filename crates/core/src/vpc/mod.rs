//! Private networks: VPCs, subnets, security groups and network interfaces
//! (docs/internals/adr/0039).
//!
//! This file has their document types. `definition` creates the documents of an operator's network,
//! `interfaces` assigns addresses to workers, and `firewall` has the rules of security groups.

mod address;
mod definition;
mod firewall;
mod interfaces;

use core::net::Ipv4Addr;
use std::collections::BTreeMap;

pub use address::{AddressError, AddressRange, Cidr, Route};
pub use definition::{
    AccountNetworks, DEFAULT_VPC, DefinitionError, NetworkEntry, SubnetDefinition, default_vpc, id,
};
pub use firewall::{Firewall, FirewallRule, Peer, Rule, SecurityGroup, Traffic};
pub use interfaces::{
    AssignedInterface, InterfaceSpec, InterfacesReply, InterfacesRequest, NO_ADDRESS, assigned,
    close, open,
};
use serde::{Deserialize, Serialize};

use crate::function::FunctionConfig;
use crate::ids::NodeId;
use crate::store::{DocumentContent, DocumentType, DocumentWrite, JsonBody, Key};

/// The tag that has the name of a VPC or a subnet.
pub const NAME_TAG: &str = "Name";

/// The availability zones of a region. They are names only: every worker serves every zone.
pub const ZONES: [char; 3] = ['a', 'b', 'c'];

/// A VPC: subnets that share security groups. It is stored as a document whose name is the VPC's
/// id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vpc {
    /// The range of the first subnet. Other subnets may lie outside of it.
    pub range: Cidr,
}

impl DocumentType for Vpc {
    const KIND: &'static str = "ec2/vpc";
}

/// A subnet of a VPC. It is stored as a document whose name is the subnet's id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    /// The id of the VPC.
    pub vpc: String,
    /// The addresses of all hosts of the network.
    pub range: Cidr,
    /// The addresses that Hearth may use. No other host may have one of them.
    pub addresses: AddressRange,
    /// The last letter of the availability zone.
    pub zone: char,
    /// How workers connect to the network. It is `None` in the default VPC, whose functions use the
    /// network of their worker.
    pub link: Option<NetworkLink>,
}

impl DocumentType for Subnet {
    const KIND: &'static str = "ec2/subnet";
}

impl Subnet {
    /// Whether two subnets assign the same addresses on the same device.
    fn shares_addresses(&self, other: &Self) -> bool {
        let links = self.link.as_ref().zip(other.link.as_ref());
        links.is_some_and(|(one, other)| one.device == other.device)
            && self.addresses.overlaps(other.addresses)
    }
}

/// How workers connect to an operator's network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkLink {
    /// The name of an interface, VLAN or bridge of the workers.
    pub device: String,
    /// The routes to other networks.
    pub routes: Vec<Route>,
    /// The name servers.
    pub dns: Vec<Ipv4Addr>,
}

/// A network interface: a set of a subnet's addresses that one worker holds for its sandboxes with
/// the same security groups. An interface is immutable. It is stored as a document named
/// `WORKER/ID`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    /// The id, which the worker chose.
    pub id: String,
    /// The worker that has the addresses.
    pub worker: NodeId,
    /// The id of the subnet.
    pub subnet: String,
    /// The ids of the security groups, in ascending order.
    pub groups: Vec<String>,
    /// The address of the router between the sandboxes and the network.
    pub primary: Ipv4Addr,
    /// The addresses for sandboxes.
    pub secondary: Vec<Ipv4Addr>,
}

impl DocumentType for Interface {
    const KIND: &'static str = "ec2/network-interface";
}

impl Interface {
    /// Returns all addresses, the primary one first.
    pub fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        std::iter::once(self.primary).chain(self.secondary.iter().copied())
    }
}

/// The field `VpcConfig` of a function, as [`FunctionConfig::other_fields`] stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VpcConfig {
    /// The subnets in which sandboxes may get an address.
    #[serde(deserialize_with = "null_as_empty")]
    pub subnet_ids: Vec<String>,
    /// The security groups, in ascending order and each once.
    #[serde(deserialize_with = "null_as_empty")]
    pub security_group_ids: Vec<String>,
}

fn null_as_empty<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    Option::<Vec<String>>::deserialize(input).map(Option::unwrap_or_default)
}

impl VpcConfig {
    /// The name of the field.
    pub const MEMBER: &str = "VpcConfig";

    /// Parses the field. Returns `None` for a function outside of a VPC.
    pub fn from_stored_fields(retained: &BTreeMap<String, String>) -> Option<Self> {
        // Harmless: this type reads every value that the model allows, and the API validated it.
        let mut config: Self = crate::json::from_str(retained.get(Self::MEMBER)?).ok()?;
        config.security_group_ids.sort();
        config.security_group_ids.dedup();
        (!config.subnet_ids.is_empty()).then_some(config)
    }
}

impl FunctionConfig {
    /// Whether the function references the subnet or the security group with this id.
    pub fn references_vpc_resource(&self, id: &str) -> bool {
        VpcConfig::from_stored_fields(&self.other_fields).is_some_and(|vpc| {
            let mut named = vpc.subnet_ids.iter().chain(&vpc.security_group_ids);
            named.any(|named| named == id)
        })
    }
}

/// Returns the write of a document of this module.
fn put<T: DocumentType>(name: &str, value: &T, tags: BTreeMap<String, String>) -> DocumentWrite {
    let content = DocumentContent {
        schema: T::SCHEMA,
        tags,
        body: JsonBody::from_value(value).expect("the keys of these documents are strings"),
        secret: None,
        blobs: Vec::new(),
    };
    DocumentWrite {
        key: Key::new(T::KIND, name),
        content: Some(content),
    }
}

/// Returns the deletion of a document.
fn delete<T: DocumentType>(name: &str) -> DocumentWrite {
    DocumentWrite {
        key: Key::new(T::KIND, name),
        content: None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::ids::AccountId;
    use crate::store::{DocumentQuery, Documents, KeyPrefix, Transaction};

    const SUBNET: &str = "subnet-0000000a";

    fn account() -> AccountId {
        "123456789012".parse().unwrap()
    }

    fn factory() -> SubnetDefinition {
        SubnetDefinition {
            name: "factory".to_owned(),
            vpc_name: "plant".to_owned(),
            subnet_id: SUBNET.to_owned(),
            vpc_id: "vpc-0000000a".to_owned(),
            range: "10.1.0.0/24".parse().unwrap(),
            addresses: "10.1.0.100-10.1.0.129".parse().unwrap(),
            zone: 'a',
            link: NetworkLink {
                device: "eth1".to_owned(),
                routes: vec!["0.0.0.0/0=10.1.0.1".parse().unwrap()],
                dns: vec![Ipv4Addr::new(10, 1, 0, 2)],
            },
        }
    }

    /// Documents with the network [`factory`].
    struct Store {
        documents: Documents,
        revision: u64,
    }

    impl Store {
        fn new() -> Self {
            let mut store = Self {
                documents: Documents::default(),
                revision: 0,
            };
            assert!(store.commit(&store.networks().add(&factory(), 0x70).unwrap()));
            store
        }

        fn commit(&mut self, transaction: &Transaction) -> bool {
            self.revision += 1;
            self.documents.transact(self.revision, transaction).is_ok()
        }

        fn networks(&self) -> AccountNetworks {
            let scan = |kind| DocumentQuery::Scan {
                prefix: KeyPrefix::new(kind, ""),
                after: None,
                limit: 1_000,
            };
            let page = |kind| self.documents.query(&account(), &scan(kind)).documents;
            AccountNetworks {
                account: account(),
                documents: AccountNetworks::KINDS.into_iter().flat_map(page).collect(),
            }
        }

        /// Returns the transaction that would create an interface. Workers with ids of 100 and
        /// above count as dead.
        fn plan(
            &self,
            worker: u64,
            requested: &InterfaceSpec,
        ) -> Result<Option<Transaction>, String> {
            open(&self.documents, NodeId(worker), requested, |id| id.0 < 100)
        }

        fn open(
            &mut self,
            worker: u64,
            requested: &InterfaceSpec,
        ) -> Result<AssignedInterface, String> {
            assert!(self.commit(&self.plan(worker, requested)?.unwrap()));
            let mut all = assigned(&self.documents, NodeId(worker)).into_iter();
            Ok(all.find(|one| one.interface.id == requested.id).unwrap())
        }
    }

    fn interface_spec(number: u64, in_use: usize) -> InterfaceSpec {
        InterfaceSpec {
            account: account(),
            id: id("eni", number),
            subnets: vec![SUBNET.to_owned()],
            groups: vec![id("sg", 0x70)],
            in_use,
            devices: vec!["eth1".to_owned()],
        }
    }

    #[test]
    fn no_address_is_given_twice_until_the_range_is_used_up() {
        let (mut store, mut seen) = (Store::new(), BTreeSet::new());
        let rejection =
            (0..).find_map(
                |number| match store.open(number % 3, &interface_spec(number, 16)) {
                    Ok(created) => {
                        for address in created.interface.addresses() {
                            assert!(factory().addresses.contains(address) && seen.insert(address));
                        }
                        None
                    }
                    Err(rejection) => Some(rejection),
                },
            );
        assert_eq!(rejection.unwrap(), NO_ADDRESS);
        assert!(seen.len() >= 29, "{} of 30 addresses", seen.len());
        store.commit(&close(NodeId(0), &account(), &id("eni", 0)));
        store.open(1, &interface_spec(99, 0)).unwrap();
    }

    #[test]
    fn of_two_workers_that_read_the_same_state_one_gets_the_addresses() {
        let mut store = Store::new();
        let plans = [1, 2].map(|worker| {
            store
                .plan(worker, &interface_spec(worker, 0))
                .unwrap()
                .unwrap()
        });
        assert_eq!(plans.map(|plan| store.commit(&plan)), [true, false]);
        assert_eq!(
            store.plan(1, &interface_spec(1, 0)),
            Ok(None),
            "a request twice"
        );
    }

    #[test]
    fn the_addresses_of_a_dead_worker_go_to_the_next_one() {
        let mut store = Store::new();
        let dead = store.open(100, &interface_spec(1, 0)).unwrap().interface;
        let next = store.open(1, &interface_spec(2, 0)).unwrap().interface;
        assert_eq!(dead.secondary, next.secondary);
        assert_eq!(assigned(&store.documents, NodeId(100)), []);
    }

    #[test]
    fn a_worker_without_the_device_is_rejected() {
        let mut lacking = interface_spec(1, 0);
        lacking.devices = vec!["eth0".to_owned()];
        let rejection = Store::new().plan(7, &lacking).unwrap_err();
        assert!(rejection.contains("worker 7 has no network device eth1"));
    }

    #[test]
    fn two_accounts_do_not_get_the_same_addresses_on_one_device() {
        let mut store = Store::new();
        store.open(1, &interface_spec(1, 0)).unwrap();
        let account: AccountId = "210987654321".parse().unwrap();
        let of_other = AccountNetworks {
            account: account.clone(),
            documents: Vec::new(),
        };
        assert!(store.commit(&of_other.add(&factory(), 0x70).unwrap()));
        let rejection = store.plan(
            1,
            &InterfaceSpec {
                account,
                ..interface_spec(2, 0)
            },
        );
        assert!(rejection.unwrap_err().contains("another account uses"));
        store.open(1, &interface_spec(3, 0)).unwrap();
    }

    #[test]
    fn a_rule_about_a_group_names_its_sandboxes_on_all_workers() {
        let mut store = Store::new();
        let first = store.open(1, &interface_spec(1, 0)).unwrap().interface;
        let mut of_no_group = interface_spec(2, 0);
        of_no_group.groups = vec![id("sg", 9)];
        let closed = store.open(2, &of_no_group).unwrap().firewall;
        assert_eq!(closed, Firewall::default());
        let second = store.open(2, &interface_spec(3, 0)).unwrap();
        let members = first.secondary.iter().chain(&second.interface.secondary);
        let members: Vec<Cidr> = members.map(|address| Cidr::new(*address, 32)).collect();
        assert_eq!(second.firewall.ingress[0].peers, Cidr::merged(&members));
        assert_eq!(second.firewall.egress[0].peers, [Cidr::ALL]);
    }

    #[test]
    fn a_definition_that_contradicts_itself_or_another_network_is_rejected() {
        type Change = fn(&mut SubnetDefinition);
        let networks = Store::new().networks();
        let second = |change: Change| {
            let mut request = factory();
            (request.name, request.subnet_id) = ("office".to_owned(), id("subnet", 0xb0));
            (request.vpc_name, request.vpc_id) = ("office".to_owned(), id("vpc", 0xb0));
            request.link.device = "eth2".to_owned();
            change(&mut request);
            networks.add(&request, 0x80)
        };
        second(|_| {}).expect("another VPC on another device may have the same addresses");
        let with_a_taken_id: Change = |d| {
            (d.vpc_id, d.range) = (factory().vpc_id, "10.2.0.0/24".parse().unwrap());
            (d.addresses, d.link.routes) = ("10.2.0.8-10.2.0.9".parse().unwrap(), Vec::new());
        };
        let cases: [(Change, &str); 9] = [
            (|d| d.vpc_name = "plant".to_owned(), "in the same VPC"),
            (|d| d.link.device = "eth1".to_owned(), "on eth1 already"),
            (|d| d.name = "factory".to_owned(), "other settings"),
            (with_a_taken_id, "another VPC has the id"),
            (|d| d.vpc_id = DEFAULT_VPC.to_owned(), "is not an id"),
            (|d| d.addresses.last = d.range.last(), "hosts in"),
            (|d| d.link.dns = vec![d.addresses.first], "another host's"),
            (|d| d.link.routes[0].via = Ipv4Addr::LOCALHOST, "the router"),
            (|d| d.link.device = "a b".to_owned(), "network device"),
        ];
        for (change, text) in cases {
            let rejection = second(change).unwrap_err().to_string();
            assert!(rejection.contains(text), "{rejection}");
        }
        assert_eq!(networks.add(&factory(), 0x80).unwrap().writes, []);
    }

    #[test]
    fn a_vpc_ends_with_its_last_subnet() {
        let mut store = Store::new();
        assert!(store.commit(&default_vpc(&account())));
        let before = store.networks();
        before.remove(&id("subnet", 0)).unwrap_err();
        assert!(store.commit(&before.remove("factory").unwrap()));
        let left = store.networks();
        let groups = left.all::<SecurityGroup>().map(|group| group.value.vpc);
        assert_eq!(groups.collect::<Vec<_>>(), [DEFAULT_VPC]);
        assert_eq!(left.all::<Vpc>().count(), 1);
    }

    #[test]
    fn a_null_list_does_not_move_a_function_out_of_its_vpc() {
        let stored = r#"{"SubnetIds":["s"],"SecurityGroupIds":null}"#;
        let fields = BTreeMap::from([(VpcConfig::MEMBER.to_owned(), stored.to_owned())]);
        assert_eq!(
            VpcConfig::from_stored_fields(&fields).unwrap().subnet_ids,
            ["s"]
        );
    }
}
