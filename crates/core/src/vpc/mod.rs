//! Private networks: VPCs, subnets, security groups and network interfaces
//! (docs/internals/adr/0039).
//!
//! This file has the documents. `define` creates those of an operator's network, `interfaces`
//! assigns addresses to workers, and `firewall` has the rules of security groups.

mod address;
mod define;
mod firewall;
mod interfaces;
#[cfg(test)]
mod tests;

use core::net::Ipv4Addr;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use address::{AddressError, AddressRange, Cidr, Route};
pub use define::{
    AccountNetworks, DEFAULT_VPC, DefinitionError, NetworkEntry, SubnetDefinition, default_vpc, id,
};
pub use firewall::{Firewall, FirewallRule, Peer, Rule, SecurityGroup, Traffic};
pub use interfaces::{
    AssignedInterface, InterfaceSpec, InterfacesReply, InterfacesRequest, NO_ADDRESS, assigned,
    close, open,
};

use crate::function::FunctionConfig;
use crate::ids::NodeId;
use crate::store::{DocumentContent, DocumentType, DocumentWrite, JsonBody, Key};

/// The tag that has the name of a VPC or a subnet.
pub const NAME_TAG: &str = "Name";

/// The availability zones of a region. They are names only: every worker serves every zone.
pub const ZONES: [char; 3] = ['a', 'b', 'c'];

/// A VPC: subnets that share security groups. The document's name is the id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vpc {
    /// The range of the first subnet. Other subnets may lie outside of it.
    pub range: Cidr,
}

impl DocumentType for Vpc {
    const KIND: &'static str = "ec2/vpc";
}

/// A subnet. The document's name is the id.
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
    /// How workers connect to the network. The default VPC has none: its functions use the network
    /// of their worker.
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

/// A network interface: addresses of a subnet that one worker has for the sandboxes with the same
/// security groups. It never changes. The document's name is `WORKER/ID`.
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

/// The field `VpcConfig` of a function, as [`FunctionConfig::kept`] stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VpcConfig {
    /// The subnets in which sandboxes may get an address.
    pub subnet_ids: Vec<String>,
    /// The security groups, in ascending order and each once.
    pub security_group_ids: Vec<String>,
}

impl VpcConfig {
    /// The name of the field.
    pub const MEMBER: &str = "VpcConfig";

    /// Parses the field. Returns `None` for a function outside of a VPC.
    pub fn from_stored_fields(kept: &BTreeMap<String, String>) -> Option<Self> {
        let mut config: Self = crate::json::from_str(kept.get(Self::MEMBER)?).ok()?;
        config.security_group_ids.sort();
        config.security_group_ids.dedup();
        (!config.subnet_ids.is_empty()).then_some(config)
    }
}

impl FunctionConfig {
    /// Whether the function references the subnet or the security group with this id.
    pub fn references_vpc_resource(&self, id: &str) -> bool {
        VpcConfig::from_stored_fields(&self.kept).is_some_and(|vpc| {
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
