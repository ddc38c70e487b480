//! The name of a node in its certificate: `hearth://CLUSTER/ROLE/ID`, a URI in the subject's
//! alternative names.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const SCHEME: &str = "hearth://";
/// The longest cluster id in a certificate, in characters.
const CLUSTER_MAX: usize = 64;

/// The role that a certificate's holder may act as.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    Controller,
    Worker,
    Gateway,
    /// The server of S3, DynamoDB and Kinesis.
    Storage,
    /// A person at the command line, not a node.
    Operator,
}

impl NodeRole {
    /// All roles.
    pub const ALL: [Self; 5] = [
        Self::Controller,
        Self::Worker,
        Self::Gateway,
        Self::Storage,
        Self::Operator,
    ];

    /// Returns the role as it is written in certificates and options.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Worker => "worker",
            Self::Gateway => "gateway",
            Self::Storage => "storage",
            Self::Operator => "operator",
        }
    }
}

impl fmt::Display for NodeRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The reason why a text is not the name of a node or role.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The text is not a role.
    #[error("`{0}` is not a role; choose controller, worker, gateway, storage or operator")]
    Role(String),
    /// The cluster id cannot be written into a certificate.
    #[error(
        "the cluster id `{0}` must be 1 to 64 of the characters A-Z a-z 0-9 _ . - to be used in a certificate"
    )]
    Cluster(String),
    /// The text is not `hearth://CLUSTER/ROLE/ID`.
    #[error("`{0}` is not a node's name; the form is hearth://CLUSTER/ROLE/ID")]
    Uri(String),
}

impl FromStr for NodeRole {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::ALL
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| NameError::Role(text.to_owned()))
    }
}

/// The name of a node. It is unique among all clusters with different ids.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{SCHEME}{cluster}/{role}/{id}")]
pub struct NodeName {
    cluster: String,
    pub role: NodeRole,
    /// The node's id. 0 for an operator without a number.
    pub id: u64,
}

impl NodeName {
    /// Returns a name. A cluster id that cannot be part of a URI is rejected.
    pub fn new(cluster: &str, role: NodeRole, id: u64) -> Result<Self, NameError> {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
        if cluster.is_empty() || cluster.len() > CLUSTER_MAX || !cluster.chars().all(plain) {
            return Err(NameError::Cluster(cluster.to_owned()));
        }
        Ok(Self {
            cluster: cluster.to_owned(),
            role,
            id,
        })
    }

    /// Returns the cluster's id.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }
}

impl FromStr for NodeName {
    type Err = NameError;

    fn from_str(uri: &str) -> Result<Self, NameError> {
        let wrong = || NameError::Uri(uri.to_owned());
        let rest = uri.strip_prefix(SCHEME).ok_or_else(wrong)?;
        let mut parts = rest.split('/');
        let (Some(cluster), Some(role), Some(id), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(wrong());
        };
        let number: u64 = id.parse().map_err(|_| wrong())?;
        let name = Self::new(cluster, role.parse()?, number)?;
        // Accept only the canonical form, without a sign or leading zeros in the id, so that each
        // node has exactly one name.
        if name.to_string() == uri {
            Ok(name)
        } else {
            Err(wrong())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_reads_as_it_prints() {
        for role in NodeRole::ALL {
            let name = NodeName::new("prod-1.eu", role, 101).unwrap();
            assert_eq!(name.to_string(), format!("hearth://prod-1.eu/{role}/101"));
            assert_eq!(name.to_string().parse(), Ok(name));
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        for text in [
            "",
            "hearth://",
            "hearth://c/worker",
            "hearth://c/worker/1/2",
            "hearth://c/worker/+1",
            "hearth://c/worker/01",
            "hearth://c/worker/-1",
            "hearth://c/king/1",
            "hearth:///worker/1",
            "hearth://a b/worker/1",
            "https://c/worker/1",
        ] {
            assert!(text.parse::<NodeName>().is_err(), "{text}");
        }
        for cluster in ["", "a/b", "a b", "ä", &"x".repeat(65)] {
            assert!(
                NodeName::new(cluster, NodeRole::Worker, 1).is_err(),
                "{cluster}"
            );
        }
    }
}
