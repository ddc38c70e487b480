//! AWS Security Token Service: the caller's identity, and temporary credentials.

mod federation;
mod identity_token;
pub mod model;
mod sessions;
mod signing_keys;
mod web_identity;

use std::sync::LazyLock;

use hearth_aws_protocol::model::Model;
use hearth_kit::Service;
pub use identity_token::IdentityToken;
pub use model::*;

/// The API as AWS's model describes it.
static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// Returns the service with its operations and their handlers. The node must also have IAM's
/// components. The handlers authorize requests themselves, because a role's trust policy decides
/// who may assume it.
pub fn service() -> Service {
    Service::new(&MODEL, |_, _, _| Vec::new())
        .with_authorizer(|_, _, _| Box::pin(async { Ok(()) }))
        .on(sessions::assume_role)
        .on(sessions::caller_identity)
        .on(sessions::session_token)
        .on(federation::token)
        .with_component::<signing_keys::SigningKeyCache>()
        .with_unsigned(&["AssumeRoleWithWebIdentity"])
        .on(web_identity::assume_role)
}
