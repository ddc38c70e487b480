//! The entities of IAM in an account: roles, users, groups and policies. This module has their
//! data. `names` has their ARNs and ids, and `managed` the policies of AWS.
//! `identity` has the claims about a function's role for outside services. `session` has the
//! attributes of a role's session. The meaning of a policy is in `policy`.

mod identity;
mod managed;
mod names;
mod session;

pub use identity::{Claims, DEFAULT_AUDIENCE, TokenParameters, issuer_mistake};
pub use managed::{aws_managed, aws_policies, aws_policy};
pub use names::{check_arn_of_policy, id_prefix, policy_named, role_named, unique_id};
pub use session::{SessionAttributes, SessionTag};

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{AccountId, UnixMs};
use crate::store::Stored;

/// The service that the role of a function must trust.
pub const LAMBDA_SERVICE: &str = "lambda.amazonaws.com";

/// The kind and name of an entity. "Names are not distinguished by case": entities are stored by
/// [`IamKey::document`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IamKey {
    /// A role.
    Role(String),
    /// A user.
    User(String),
    /// A group.
    Group(String),
    /// A policy that the account made.
    Policy(String),
}

impl IamKey {
    /// Returns the name.
    pub fn name(&self) -> &str {
        match self {
            Self::Role(name) | Self::User(name) | Self::Group(name) | Self::Policy(name) => name,
        }
    }

    /// Returns the name of the entity's document: `role/name`, in lower case.
    pub fn document(&self) -> String {
        format!("{}/{}", self.kind(), self.name().to_lowercase())
    }

    /// Returns the word for the kind, as in ARNs and texts.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Role(_) => "role",
            Self::User(_) => "user",
            Self::Group(_) => "group",
            Self::Policy(_) => "policy",
        }
    }
}

/// An entity of IAM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IamEntity {
    /// Name of the entity, as it was given.
    pub name: String,
    /// Path of the entity: `/`, or `/a/b/`.
    pub path: String,
    /// Unique id: `AROA...`, `AIDA...`, `AGPA...` or `ANPA...`. It is never used again.
    pub id: String,
    /// Time of creation.
    pub created: UnixMs,
    /// Free text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Tags.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Data of the entity's kind.
    pub kind: IamKind,
}

/// The kind of an entity, with its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IamKind {
    /// A role.
    Role {
        /// The trust policy.
        trust: String,
        /// Longest session, seconds.
        max_session_s: u32,
        /// Rights of the role.
        rights: Rights,
    },
    /// A user.
    User {
        /// Groups of the user.
        groups: BTreeSet<String>,
        /// Access keys of the user, by id.
        keys: BTreeMap<String, AccessKey>,
        /// Rights of the user.
        rights: Rights,
    },
    /// A group.
    Group {
        /// Rights of the group's users.
        rights: Rights,
    },
    /// A policy.
    Policy {
        /// Documents of the policy, by version number.
        versions: BTreeMap<u32, PolicyVersion>,
        /// Number of the default version.
        default: u32,
        /// Number of the next version.
        next: u32,
    },
}

/// The rights of an identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    /// Inline policies, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inline: BTreeMap<String, String>,
    /// ARNs of the attached policies.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub attached: BTreeSet<String>,
    /// ARN of the permissions boundary, which bounds the rights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boundary: Option<String>,
}

/// One document of a policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyVersion {
    /// The document, as it was sent.
    pub document: String,
    /// Time of creation.
    pub created: UnixMs,
}

/// An access key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// Secret of the key, encrypted by gateways: controllers cannot read it.
    pub sealed: String,
    /// Time of creation.
    pub created: UnixMs,
    /// Whether the key may be used.
    pub is_active: bool,
}

impl Stored for IamEntity {
    const KIND: &'static str = "iam/entity";
}

impl IamEntity {
    /// Returns the key of the entity.
    pub fn key(&self) -> IamKey {
        let name = self.name.clone();
        match self.kind {
            IamKind::Role { .. } => IamKey::Role(name),
            IamKind::User { .. } => IamKey::User(name),
            IamKind::Group { .. } => IamKey::Group(name),
            IamKind::Policy { .. } => IamKey::Policy(name),
        }
    }

    /// Returns the ARN: `arn:aws:iam::<account>:role<path><name>`.
    pub fn arn(&self, account: &AccountId) -> String {
        let kind = self.key().kind();
        format!(
            "arn:aws:iam::{}:{kind}{}{}",
            account.as_str(),
            self.path,
            self.name
        )
    }

    /// Returns the rights of an identity. `None`: the entity is a policy.
    pub fn rights(&self) -> Option<&Rights> {
        match &self.kind {
            IamKind::Role { rights, .. }
            | IamKind::User { rights, .. }
            | IamKind::Group { rights } => Some(rights),
            IamKind::Policy { .. } => None,
        }
    }

    /// Returns the rights of an identity, to change them.
    pub fn rights_mut(&mut self) -> Option<&mut Rights> {
        match &mut self.kind {
            IamKind::Role { rights, .. }
            | IamKind::User { rights, .. }
            | IamKind::Group { rights } => Some(rights),
            IamKind::Policy { .. } => None,
        }
    }

    /// Returns the default version of a policy. `None`: the entity is no policy.
    pub fn document(&self) -> Option<&PolicyVersion> {
        match &self.kind {
            IamKind::Policy {
                versions, default, ..
            } => versions.get(default),
            IamKind::Role { .. } | IamKind::User { .. } | IamKind::Group { .. } => None,
        }
    }

    /// Returns the groups of a user.
    pub fn groups(&self) -> impl Iterator<Item = &String> {
        let groups = match &self.kind {
            IamKind::User { groups, .. } => Some(groups),
            IamKind::Role { .. } | IamKind::Group { .. } | IamKind::Policy { .. } => None,
        };
        groups.into_iter().flatten()
    }
}
