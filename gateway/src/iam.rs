//! The gateway components that authenticate callers.

use std::sync::Arc;

use hearth_core::iam::{IamKey, role_key_from_arn};
use hearth_core::ids::AccountId;
use hearth_iam::Vaults;
use hearth_kit::{Caller, Directory, DirectoryEntry, Identity};

use crate::http::discovery::Discovery;

/// The identities of all accounts, and the keys for their secrets.
#[derive(Debug)]
pub(crate) struct Iam {
    pub(crate) directory: Directory,
    pub(crate) vaults: Arc<Vaults>,
    /// The public documents about identity tokens.
    pub(crate) discovery: Discovery,
}

impl Iam {
    /// Returns the role with this ARN, if the account has it.
    pub(crate) fn role(&self, account: &AccountId, arn: &str) -> Option<Arc<DirectoryEntry>> {
        let (_, key) = role_key_from_arn(arn).filter(|(owner, _)| owner == account)?;
        let found = self.directory.find(account, &key);
        found.filter(|record| record.entity.arn(account) == arn)
    }

    /// Returns the user with this ARN as a caller, if the account has it.
    pub(crate) fn user(&self, account: &AccountId, arn: &str) -> Option<Caller> {
        let (_, name) = arn.rsplit_once('/')?;
        let record = self
            .directory
            .find(account, &IamKey::User(name.to_owned()))?;
        let entity = &record.entity;
        (entity.arn(account) == arn).then(|| Caller {
            identity: Identity::User {
                name: entity.name.clone(),
                path: entity.path.clone(),
                id: entity.id.clone(),
            },
            ..Caller::root(account.clone())
        })
    }
}
