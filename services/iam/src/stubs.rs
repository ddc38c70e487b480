//! Stubs for features that IAM users in Hearth never have: passwords, devices, certificates, and
//! service-specific credentials. The stubs are needed because tools query these features before
//! they delete a user.

use hearth_aws_protocol::ApiError;
use hearth_core::iam::IamKey;
use hearth_kit::Context;
use serde_json::{Value, json};

use super::entities::read;
use super::keys::user_name;
use super::{Members, no_such_entity};

/// Returns the operation's list, which is empty for every existing user.
pub(super) async fn list(cx: &Context, members: Members, member: &str) -> Result<Value, ApiError> {
    if let Some(name) = members.optional("UserName") {
        read(cx, IamKey::User(name)).await?;
    }
    Ok(json!({member: [], "IsTruncated": false}))
}

/// Rejects a request to create a service-specific credential, because none of Hearth's services
/// uses such credentials.
pub(super) async fn new_credential(cx: &Context, members: Members) -> Result<Value, ApiError> {
    read(cx, IamKey::User(members.text("UserName"))).await?;
    Err(no_such_entity(format!(
        "No such service {} is supported for Service Specific Credentials",
        members.text("ServiceName")
    )))
}

/// Responds that the requested service-specific credential does not exist, since Hearth has none.
pub(super) async fn credential(members: Members) -> Result<Value, ApiError> {
    Err(no_such_entity(format!(
        "No such credential {} exists",
        members.text("ServiceSpecificCredentialId")
    )))
}

/// Responds to a request about an AWS console password.
pub(super) async fn login_profile(cx: &Context, members: Members) -> Result<Value, ApiError> {
    let name = user_name(cx, members.optional("UserName"))?;
    read(cx, IamKey::User(name.clone())).await?;
    Err(no_such_entity(format!(
        "Login Profile for User {name} cannot be found."
    )))
}
