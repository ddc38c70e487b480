//! The caller of a session token: the role or user that the token names, if it still exists.

use std::sync::Arc;

use hearth_core::iam::{IamKey, SessionAttributes};
use hearth_core::policy::Policy;
use hearth_kit::{Caller, Directory, Identity, LongTermKey, SessionPolicies};
use hearth_node::credentials::{Session, SessionOwner};
use serde::Deserialize as _;
use serde_json::Value;

/// Returns the session's role or user, if it still exists.
pub(crate) fn caller(session: &Session, directory: &Directory) -> Option<Caller> {
    let account = session.account.parse().ok()?;
    let find = |key: IamKey, id: &str| {
        let found = directory.find(&account, &key);
        found.filter(|record| record.entity.id == id)
    };
    let identity = match &session.owner {
        SessionOwner::Root | SessionOwner::Console { user: None } => Identity::Root,
        SessionOwner::User { name, id }
        | SessionOwner::Console {
            user: Some((name, id)),
        } => {
            let user = find(IamKey::User(name.clone()), id)?;
            Identity::User {
                name: name.clone(),
                path: user.entity.path.clone(),
                id: id.clone(),
            }
        }
        SessionOwner::Role {
            name,
            id,
            session: name_of_session,
            policy,
            arns,
            attributes,
        } => {
            let role = find(IamKey::Role(name.clone()), id)?;
            let policies = policies(policy.as_deref(), arns)?;
            let has_policies = policies.inline.is_some() || !policies.arns.is_empty();
            Identity::Role {
                name: name.clone(),
                path: role.entity.path.clone(),
                id: id.clone(),
                session: name_of_session.clone(),
                policies: has_policies.then_some(policies),
                attributes: read(attributes)?,
            }
        }
        SessionOwner::Federated {
            name,
            user,
            policy,
            arns,
            attributes,
        } => {
            if let Some((user, id)) = user {
                find(IamKey::User(user.clone()), id)?;
            }
            Identity::Federated {
                name: name.clone(),
                user: user.as_ref().map(|(user, _)| user.clone()),
                policies: policies(policy.as_deref(), arns)?,
                attributes: read(attributes)?,
            }
        }
    };
    Some(Caller {
        account,
        identity,
        source: None,
        issued_ms: Some(session.issued_ms),
        lacks_mfa: matches!(
            session.owner,
            SessionOwner::Root | SessionOwner::User { .. }
        ),
        key: session.root_key_id.clone().map(LongTermKey::Root),
    })
}

fn policies(inline: Option<&str>, arns: &[String]) -> Option<Arc<SessionPolicies>> {
    // Harmless: `None` rejects the session.
    let inline = inline.map(Policy::parse_identity).transpose().ok()?;
    let arns = arns.to_vec();
    Some(Arc::new(SessionPolicies { inline, arns }))
}

fn read(attributes: &Value) -> Option<Arc<SessionAttributes>> {
    match attributes {
        Value::Null => Some(Arc::default()),
        // Harmless: `None` rejects the session.
        known => SessionAttributes::deserialize(known).ok().map(Arc::new),
    }
}
