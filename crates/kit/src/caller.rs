//! The authenticated identity of a caller. `authority` evaluates the caller's permissions.

use std::sync::Arc;

use hearth_core::iam::{IamEntity, SessionAttributes};
use hearth_core::ids::AccountId;
use hearth_core::policy::Policy;
use serde::{Deserialize, Serialize};

use crate::RequestSource;

/// The caller of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The account in which the request operates.
    pub account: AccountId,
    /// The caller's identity within the account.
    pub identity: Identity,
    /// The network origin of the request, for policy conditions. `None` for the cluster's own work.
    pub source: Option<RequestSource>,
    /// The time at which the request's session token was issued. Long-term credentials have none.
    pub issued_ms: Option<u64>,
    /// Whether the credentials come from `GetSessionToken`. They cannot call IAM without MFA, and
    /// Hearth has no MFA devices.
    pub lacks_mfa: bool,
    /// The key whose revocation ends the caller's access: the one that signed the request, or the
    /// root key from which its session comes. As on AWS, a session outlives a user's key.
    pub key: Option<LongTermKey>,
}

/// The id of an access key that is not part of temporary credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LongTermKey {
    /// The key of an account's root user.
    Root(String),
    /// A key of an IAM user.
    User(String),
}

/// The caller's identity within the account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// No identity: an unsigned request, or internal work for which a service has not assumed an
    /// identity yet.
    Anonymous,
    /// The account's root user.
    Root,
    /// An IAM user, authenticated with an access key or a session token.
    User {
        /// Name of the user.
        name: String,
        /// Path of the user: `/` or `/a/b/`.
        path: String,
        /// Unique id of the user.
        id: String,
    },
    /// A session of a role.
    Role {
        /// Name of the role.
        name: String,
        /// Path of the role: `/` or `/a/b/`.
        path: String,
        /// Unique id of the role.
        id: String,
        /// Name of the session.
        session: String,
        /// The session policies, if the session was created with any. An action must be allowed by
        /// them as well as by the role.
        policies: Option<Arc<SessionPolicies>>,
        /// The session's own tags, and its source identity.
        attributes: Arc<SessionAttributes>,
    },
    /// A federated user, whose session was created by an IAM user or by the account's root user.
    Federated {
        /// Name of the federated user.
        name: String,
        /// The name of the IAM user who created the session, or `None` for the account's root user.
        user: Option<String>,
        /// The session policies. An action must be allowed by them as well as by the policies of
        /// the session's creator.
        policies: Arc<SessionPolicies>,
        /// The session's own tags.
        attributes: Arc<SessionAttributes>,
    },
    /// A service of this cluster that acts on behalf of one of its resources, such as SNS for a
    /// topic. It can access another resource only if that resource's policy allows it.
    Service {
        /// The service as policies name it: `sns.amazonaws.com`.
        name: String,
        /// The ARN of the resource that the service acts for.
        source_arn: String,
    },
}

/// The policies of a session.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SessionPolicies {
    /// The inline session policy from the request that created the session.
    pub inline: Option<Policy>,
    /// The ARNs of managed policies.
    pub arns: Vec<String>,
}

impl Caller {
    /// Returns an account's root user as a caller.
    pub fn root(account: AccountId) -> Self {
        Self {
            account,
            identity: Identity::Root,
            source: None,
            issued_ms: None,
            lacks_mfa: false,
            key: None,
        }
    }

    /// Returns a caller without an identity, for work on the resources of an account.
    pub fn anonymous(account: AccountId) -> Self {
        Self {
            identity: Identity::Anonymous,
            ..Self::root(account)
        }
    }

    /// Returns the caller for a service that has assumed a role: a role session named `hearth`.
    pub fn service_as(account: &AccountId, role: &IamEntity) -> Self {
        Self {
            identity: Identity::Role {
                name: role.name.clone(),
                path: role.path.clone(),
                id: role.id.clone(),
                session: "hearth".to_owned(),
                policies: None,
                attributes: Arc::default(),
            },
            ..Self::root(account.clone())
        }
    }

    /// Returns a service that acts for a resource of an account.
    pub fn service(account: &AccountId, name: &str, source_arn: &str) -> Self {
        Self {
            identity: Identity::Service {
                name: name.to_owned(),
                source_arn: source_arn.to_owned(),
            },
            ..Self::root(account.clone())
        }
    }

    /// Whether the caller is the account's root user.
    pub fn is_root(&self) -> bool {
        self.identity == Identity::Root
    }

    /// Returns the id of the root key that signed the request, or from which its session comes.
    pub fn root_key_id(&self) -> Option<String> {
        match &self.key {
            Some(LongTermKey::Root(id)) => Some(id.clone()),
            Some(LongTermKey::User(_)) | None => None,
        }
    }

    /// Returns the caller's ARN, or the name of a service.
    pub fn arn(&self) -> String {
        let account = self.account.as_str();
        match &self.identity {
            Identity::Anonymous => "anonymous".to_owned(),
            Identity::Root => format!("arn:aws:iam::{account}:root"),
            Identity::User { name, path, .. } => format!("arn:aws:iam::{account}:user{path}{name}"),
            Identity::Role { name, session, .. } => {
                format!("arn:aws:sts::{account}:assumed-role/{name}/{session}")
            }
            Identity::Federated { name, .. } => {
                format!("arn:aws:sts::{account}:federated-user/{name}")
            }
            Identity::Service { name, .. } => name.clone(),
        }
    }

    /// Returns the resource that a service acts for, or the ARN of another caller.
    pub fn source(&self) -> String {
        match &self.identity {
            Identity::Service { source_arn, .. } => source_arn.clone(),
            _ => self.arn(),
        }
    }

    /// Returns the ARN of the session's role.
    pub fn role_arn(&self) -> Option<String> {
        match &self.identity {
            Identity::Role { name, path, .. } => {
                let account = self.account.as_str();
                Some(format!("arn:aws:iam::{account}:role{path}{name}"))
            }
            Identity::Anonymous
            | Identity::Root
            | Identity::User { .. }
            | Identity::Federated { .. }
            | Identity::Service { .. } => None,
        }
    }

    /// Returns the user id in STS's form.
    pub fn user_id(&self) -> String {
        match &self.identity {
            Identity::Anonymous => "anonymous".to_owned(),
            Identity::Root => self.account.as_str().to_owned(),
            Identity::User { id, .. } => id.clone(),
            Identity::Role { id, session, .. } => format!("{id}:{session}"),
            Identity::Federated { name, .. } => format!("{}:{name}", self.account),
            Identity::Service { name, .. } => name.clone(),
        }
    }
}
