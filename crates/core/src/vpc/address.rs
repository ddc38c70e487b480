//! IPv4 ranges and routes, in their usual text form.

use core::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::ids::string_conversions;

/// The error for a text that is neither a range nor a route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not of the form {example}")]
pub struct AddressError {
    text: String,
    example: &'static str,
}

fn not_like(example: &'static str, text: &str) -> AddressError {
    let text = text.to_owned();
    AddressError { text, example }
}

/// A network, such as `10.1.0.0/24`. The host bits are zero.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[serde(try_from = "String", into = "String")]
#[display("{_0}")]
pub struct Cidr(Ipv4Net);

impl Cidr {
    /// All addresses.
    pub const ALL: Self = Self::new(Ipv4Addr::UNSPECIFIED, 0);

    /// Builds a network from its first address and a prefix length of at most 32.
    pub const fn new(first: Ipv4Addr, prefix: u8) -> Self {
        Self(Ipv4Net::new_assert(first, prefix))
    }

    /// Returns the fewest networks that have the same addresses as `all`.
    pub fn merged(all: &[Self]) -> Vec<Self> {
        let all = all.iter().map(|network| network.0).collect();
        Ipv4Net::aggregate(&all).into_iter().map(Self).collect()
    }

    /// Returns the first address.
    pub fn first(self) -> Ipv4Addr {
        self.0.network()
    }

    /// Returns the last address.
    pub fn last(self) -> Ipv4Addr {
        self.0.broadcast()
    }

    /// Returns the length of the prefix, in bits.
    pub fn prefix(self) -> u8 {
        self.0.prefix_len()
    }

    /// Whether a host of the network can have an address. The first and the last address are not
    /// host addresses.
    pub fn has_host(self, address: Ipv4Addr) -> bool {
        self.first() < address && address < self.last()
    }

    /// Whether all addresses of another network are in this network.
    pub fn contains(self, other: Self) -> bool {
        self.0.contains(&other.0)
    }

    /// Whether two networks share an address.
    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other) || other.contains(self)
    }
}

impl FromStr for Cidr {
    type Err = AddressError;
    fn from_str(text: &str) -> Result<Self, AddressError> {
        let network: Ipv4Net = text.parse().map_err(|_| not_like("10.1.0.0/24", text))?;
        Ok(Self(network.trunc()))
    }
}

string_conversions!(Cidr);

/// A range of consecutive addresses, such as `10.1.0.128-10.1.0.254`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{first}-{last}")]
pub struct AddressRange {
    pub first: Ipv4Addr,
    /// The last address. It belongs to the range.
    pub last: Ipv4Addr,
}

impl AddressRange {
    /// Returns the number of addresses.
    pub fn count(self) -> u32 {
        let between = self.last.to_bits().saturating_sub(self.first.to_bits());
        between.saturating_add(1)
    }

    /// Whether an address is in the range.
    pub fn contains(self, address: Ipv4Addr) -> bool {
        (self.first..=self.last).contains(&address)
    }

    /// Whether two ranges share an address.
    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

impl FromStr for AddressRange {
    type Err = AddressError;
    fn from_str(text: &str) -> Result<Self, AddressError> {
        let read = || {
            let (first, last) = text.split_once('-')?;
            let (first, last) = (first.parse().ok()?, last.parse().ok()?);
            (first <= last).then_some(Self { first, last })
        };
        read().ok_or_else(|| not_like("10.1.0.128-10.1.0.254", text))
    }
}

/// A route, such as `10.2.0.0/16=10.1.0.1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{to}={via}")]
pub struct Route {
    /// The destination.
    pub to: Cidr,
    /// The next-hop router.
    pub via: Ipv4Addr,
}

impl FromStr for Route {
    type Err = AddressError;
    fn from_str(text: &str) -> Result<Self, AddressError> {
        let read = || {
            let (to, via) = text.split_once('=')?;
            let (to, via) = (to.parse().ok()?, via.parse().ok()?);
            Some(Self { to, via })
        };
        read().ok_or_else(|| not_like("10.2.0.0/16=10.1.0.1", text))
    }
}
