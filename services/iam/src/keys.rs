//! Access keys: CreateAccessKey, ListAccessKeys, UpdateAccessKey, DeleteAccessKey and
//! GetAccessKeyLastUsed. The gateway that creates a secret returns it once.
//! The cluster stores the secret encrypted.

use hearth_aws_protocol::ApiError;
use hearth_core::iam::{IamEntity, IamKey, IamKind};
use hearth_kit::{Context, Identity};
use hearth_node::credentials::{new_key_id, new_secret};

use super::entities::{change, read};
use super::errors::unexpected;
use super::page::page;
use super::{access_key_purpose, last_use, show, vaults};
use crate::change::IamChange;
use crate::{
    AccessKey, AccessKeyLastUsed, AccessKeyMetadata, CreateAccessKeyRequest,
    CreateAccessKeyResponse, DeleteAccessKeyRequest, GetAccessKeyLastUsedRequest,
    GetAccessKeyLastUsedResponse, ListAccessKeysRequest, ListAccessKeysResponse,
    UpdateAccessKeyRequest, codes,
};

const ACTIVE: &str = "Active";
const INACTIVE: &str = "Inactive";

/// Returns the given user name, or the caller's. "If you do not specify a user name, IAM determines
/// the user name implicitly based on the access key ID signing the request."
pub(super) fn user_name(cx: &Context, provided: Option<String>) -> Result<String, ApiError> {
    let own = match &cx.caller.identity {
        Identity::User { name, .. } => Some(name.clone()),
        Identity::Anonymous
        | Identity::Root
        | Identity::Role { .. }
        | Identity::Federated { .. }
        | Identity::Service { .. } => None,
    };
    provided.or(own).ok_or_else(|| {
        let text = "Must specify userName when calling with non-User credentials";
        ApiError::new(codes::VALIDATION, text)
    })
}

fn status(is_active: bool) -> Option<String> {
    let status = if is_active { ACTIVE } else { INACTIVE };
    Some(status.to_owned())
}

pub(super) async fn create(
    cx: &Context,
    input: CreateAccessKeyRequest,
) -> Result<CreateAccessKeyResponse, ApiError> {
    let user = user_name(cx, input.user_name)?;
    let random = &vaults(cx).node_env.random;
    let (id, secret) = (new_key_id("AKIA", random), new_secret(random));
    let purpose = access_key_purpose(cx.account(), &id);
    let encrypted = vaults(cx).keys.encrypt(&purpose, secret.as_bytes(), random);
    let create = IamChange::CreateKey {
        user: user.clone(),
        id: id.clone(),
        sealed: encrypted.ok_or_else(unexpected)?,
    };
    let entity = change(cx, create).await?;
    let created = keys(&entity).find(|(known, _)| **known == id);
    let (_, key) = created.ok_or_else(unexpected)?;
    Ok(CreateAccessKeyResponse {
        access_key: Some(AccessKey {
            user_name: Some(user),
            access_key_id: Some(id),
            status: status(true),
            secret_access_key: Some(secret),
            create_date: show::time(key.created),
        }),
    })
}

fn keys(user: &IamEntity) -> impl Iterator<Item = (&String, &hearth_core::iam::AccessKey)> {
    let keys = match &user.kind {
        IamKind::User { keys, .. } => Some(keys),
        IamKind::Role { .. } | IamKind::Group { .. } | IamKind::Policy { .. } => None,
    };
    keys.into_iter().flatten()
}

pub(super) async fn list(
    cx: &Context,
    input: ListAccessKeysRequest,
) -> Result<ListAccessKeysResponse, ApiError> {
    let request = page(input.marker, input.max_items)?;
    let name = user_name(cx, input.user_name)?;
    let user = read(cx, IamKey::User(name)).await?;
    let shown = keys(&user).map(|(id, key)| {
        let metadata = AccessKeyMetadata {
            user_name: Some(user.name.clone()),
            access_key_id: Some(id.clone()),
            status: status(key.is_active),
            create_date: show::time(key.created),
        };
        (id.clone(), metadata)
    });
    let (found, marker) = request.cut(shown);
    Ok(ListAccessKeysResponse {
        access_key_metadata: Some(found),
        is_truncated: Some(marker.is_some()),
        marker,
    })
}

pub(super) async fn update(cx: &Context, input: UpdateAccessKeyRequest) -> Result<(), ApiError> {
    let is_active = match input.status.as_str() {
        ACTIVE => true,
        INACTIVE => false,
        _ => {
            let text = "Status must be Active or Inactive";
            return Err(ApiError::new(codes::VALIDATION, text));
        }
    };
    let update = IamChange::SetKey {
        user: user_name(cx, input.user_name)?,
        id: input.access_key_id,
        is_active,
    };
    change(cx, update).await?;
    Ok(())
}

pub(super) async fn delete(cx: &Context, input: DeleteAccessKeyRequest) -> Result<(), ApiError> {
    let delete = IamChange::DeleteKey {
        user: user_name(cx, input.user_name)?,
        id: input.access_key_id,
    };
    change(cx, delete).await?;
    Ok(())
}

/// Returns the name of the account's user who has an access key, whether or not it is active.
pub(super) fn owner(cx: &Context, key_id: &str) -> Option<String> {
    let (account, record) = cx.platform.mirror().by_id::<IamEntity>(key_id)?;
    (account == *cx.account()).then(|| record.entity.name.clone())
}

pub(super) async fn last_used(
    cx: &Context,
    input: GetAccessKeyLastUsedRequest,
) -> Result<GetAccessKeyLastUsedResponse, ApiError> {
    let id = input.access_key_id;
    let user = owner(cx, &id).ok_or_else(|| {
        super::no_such_entity(format!("The Access Key with id {id} cannot be found."))
    })?;
    let last = last_use::read(cx, &id).await?;
    let (service, region) = last
        .as_ref()
        .map_or(("N/A", "N/A"), |last| (last.service.as_str(), &*cx.region));
    Ok(GetAccessKeyLastUsedResponse {
        user_name: Some(user),
        access_key_last_used: Some(AccessKeyLastUsed {
            last_used_date: last.as_ref().and_then(|last| show::time(last.at)),
            service_name: Some(service.to_owned()),
            region: Some(region.to_owned()),
        }),
    })
}
