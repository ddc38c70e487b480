//! The caller of a request, as work that outlives the request stores it.
//!
//! Such work has the caller's permissions only while the caller's credentials are valid. So the
//! record names the key and the unique id of the user or role, not only its ARN.

use hearth_core::iam::SessionAttributes;
use serde::{Deserialize, Serialize};

use crate::{Caller, Context, Error, Identity, LongTermKey};

/// A caller of the account that owns the document. The default is the account's root user, without
/// a key that could be revoked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCaller {
    /// The ARN of the role, user or federated user. Empty for the account's root user.
    #[serde(rename = "caller")]
    arn: String,
    /// The tags and the source identity of the caller's session.
    session: SessionAttributes,
    /// The unique id of the user or role, which a successor with the same name does not have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    principal_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session_name: Option<String>,
    /// The issue time of the session, by which policies revoke it (`aws:TokenIssueTime`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    issued_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<LongTermKey>,
}

impl StoredCaller {
    /// Returns a new session of a role.
    pub fn role(arn: &str) -> Self {
        Self {
            arn: arn.to_owned(),
            ..Self::default()
        }
    }
}

impl From<&Caller> for StoredCaller {
    fn from(caller: &Caller) -> Self {
        let mut stored = Self {
            arn: caller.role_arn().unwrap_or_else(|| caller.arn()),
            issued_ms: caller.issued_ms,
            key: caller.key.clone(),
            ..Self::default()
        };
        stored.session.lacks_mfa = caller.lacks_mfa;

        match &caller.identity {
            Identity::Root => stored.arn.clear(),
            Identity::User { id, .. } => stored.principal_id = Some(id.clone()),
            Identity::Role {
                id,
                session,
                attributes,
                ..
            } => {
                stored.principal_id = Some(id.clone());
                stored.session_name = Some(session.clone());
                stored.session = attributes.as_ref().clone();
            }
            Identity::Anonymous | Identity::Federated { .. } | Identity::Service { .. } => {}
        }
        stored
    }
}

impl Context {
    /// Restores the context of the caller who started a long-running operation, after the request
    /// has completed. If the user or role has been deleted since, the context has no permissions.
    /// It loses them when the caller's key is revoked.
    ///
    /// Session policies are not stored, so reject a caller that has any when the operation starts.
    #[must_use]
    pub fn resume_as(&self, stored: &StoredCaller) -> Self {
        match self.restore(stored) {
            Some(caller) => {
                let permissions = self.platform.permissions(&caller);
                self.with_identity(caller, permissions)
            }
            None => self.in_account(self.account()),
        }
    }

    /// Checks that a stored caller's credentials are still valid, for work that makes no calls, and
    /// so passes no admission.
    ///
    /// # Errors
    /// `AccessDeniedException` if its key is revoked, or its user or role is deleted.
    pub fn check_stored_caller(&self, stored: &StoredCaller) -> Result<(), Error> {
        if stored.principal_id.is_some() && self.restore(stored).is_none() {
            return Err(Error::access_denied(format!("{} was deleted.", stored.arn)));
        }
        self.platform.check_credentials(&Caller {
            key: stored.key.clone(),
            ..Caller::anonymous(self.account().clone())
        })
    }

    /// Returns the caller, or `None` if its user or role no longer exists.
    fn restore(&self, stored: &StoredCaller) -> Option<Caller> {
        let mut caller = match stored.arn.as_str() {
            "" => Caller::root(self.account().clone()),
            arn => self.platform.identity(self.account(), arn)?.0,
        };
        if let Identity::User { id, .. } | Identity::Role { id, .. } = &caller.identity
            && stored.principal_id.as_ref().is_some_and(|then| then != id)
        {
            return None;
        }

        caller.key.clone_from(&stored.key);
        caller.lacks_mfa = stored.session.lacks_mfa;
        let mut is_temporary = caller.lacks_mfa;
        if let Identity::Role {
            session,
            attributes,
            ..
        } = &mut caller.identity
        {
            is_temporary = true;
            *attributes = stored.session.clone().into();
            if let Some(name) = &stored.session_name {
                session.clone_from(name);
            }
        }
        // An issue time of 0 marks temporary credentials whose time is not known.
        caller.issued_ms = stored.issued_ms.or_else(|| is_temporary.then_some(0));
        Some(caller)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_record_from_before_keys_were_stored_is_readable() {
        let old = json!({"caller": "arn:aws:iam::123456789012:role/r", "session": {}});
        let stored: StoredCaller = serde_json::from_value(old.clone()).unwrap();

        assert_eq!(
            stored,
            StoredCaller::role("arn:aws:iam::123456789012:role/r")
        );
        assert_eq!(serde_json::to_value(stored).unwrap(), old);
    }
}
