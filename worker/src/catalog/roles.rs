//! The credentials of functions' roles, which the controllers send with the functions.

use std::sync::Arc;

use hearth_core::ids::VersionKey;
use hearth_proto::internal::v1 as pb;
use tokio::sync::OnceCell;

use super::{Catalog, FunctionKey, State, function_of};
use crate::pool::identity::TokenFile;

/// The temporary credentials of a role.
#[derive(Default, derive_more::Debug)]
#[debug("RoleCredentials {{ access_key_id: {access_key_id:?}, .. }}")]
pub(crate) struct RoleCredentials {
    pub(crate) access_key_id: String,
    pub(crate) secret_access_key: String,
    pub(crate) session_token: String,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub(crate) expires_ms: u64,
    /// The token that proves the role to services outside the cluster. It may be empty.
    pub(crate) identity_token: String,
    /// The token file that sandboxes see, once it is written.
    pub(crate) file: OnceCell<TokenFile>,
}

impl Catalog {
    /// Returns the credentials of a version's role. Returns `None` if no controller sent any, or if
    /// they have expired.
    pub(crate) fn credentials(&self, key: &VersionKey, role: &str) -> Option<Arc<RoleCredentials>> {
        let state = self.state.read();
        let known = state.functions.get(&function_of(key))?;
        let found = known.roles.get(role)?;
        (found.expires_ms > self.clock.unix_ms()).then(|| Arc::clone(found))
    }
}

impl State {
    /// Stores the credentials of a function's role. They are discarded if the function is no longer
    /// followed.
    pub(super) fn store_role(&mut self, received: &pb::RoleCredentials) {
        let Some(known) = received
            .function
            .as_ref()
            .and_then(key)
            .and_then(|key| self.functions.get_mut(&key))
        else {
            return;
        };
        let credentials = RoleCredentials {
            access_key_id: received.access_key_id.clone(),
            secret_access_key: received.secret_access_key.clone(),
            session_token: received.session_token.clone(),
            expires_ms: received.expires_ms,
            identity_token: received.identity_token.clone(),
            file: OnceCell::new(),
        };
        known
            .roles
            .insert(received.role.clone(), Arc::new(credentials));
    }
}

fn key(key: &pb::FunctionKey) -> Option<FunctionKey> {
    Some((key.account.parse().ok()?, key.name.parse().ok()?))
}
