//! The policies of roles, users and groups: inline policies, attached policies and permissions
//! boundaries. One handler serves roles, users and groups alike, because their operations differ
//! only in the name of one member.

use hearth_aws_protocol::ApiError;
use hearth_core::iam::{IamEntity, IamKey, IdentityPermissions, check_policy_arn};
use hearth_kit::Context;
use serde_json::{Value, json};

use super::entities::{change, check_document, read};
use super::errors::{query_error, unexpected};
use super::{Members, codes, no_such_entity, show};
use crate::change::IamChange;

/// Returns the key of the role, user or group that a request names.
fn key(members: &Members) -> IamKey {
    if let Some(name) = members.optional("RoleName") {
        return IamKey::Role(name);
    }
    if let Some(name) = members.optional("UserName") {
        return IamKey::User(name);
    }
    IamKey::Group(members.text("GroupName"))
}

async fn rights(
    cx: &Context,
    members: &Members,
) -> Result<(IamEntity, IdentityPermissions), ApiError> {
    let entity = read(cx, key(members)).await?;
    let rights = entity.rights().cloned().ok_or_else(unexpected)?;
    Ok((entity, rights))
}

pub(super) async fn put(cx: &Context, members: Members) -> Result<Value, ApiError> {
    let document = members.text("PolicyDocument");
    check_document(&document)?;
    let put = IamChange::PutInline {
        key: key(&members),
        policy: members.text("PolicyName"),
        document,
    };
    change(cx, put).await?;
    Ok(Value::Null)
}

pub(super) async fn get(cx: &Context, members: Members) -> Result<Value, ApiError> {
    let (entity, rights) = rights(cx, &members).await?;
    let name = members.text("PolicyName");
    let kind = entity.key().kind();
    let document = rights.inline.get(&name).ok_or_else(|| {
        no_such_entity(format!(
            "The {kind} policy with name {name} cannot be found."
        ))
    })?;
    Ok(json!({
        "RoleName": entity.name, "UserName": entity.name, "GroupName": entity.name,
        "PolicyName": name, "PolicyDocument": show::document(document),
    }))
}

pub(super) async fn delete(cx: &Context, members: Members) -> Result<Value, ApiError> {
    let delete = IamChange::DeleteInline {
        key: key(&members),
        policy: members.text("PolicyName"),
    };
    change(cx, delete).await?;
    Ok(Value::Null)
}

pub(super) async fn list(cx: &Context, members: Members) -> Result<Value, ApiError> {
    let request = members.page()?;
    let (_, rights) = rights(cx, &members).await?;
    let names = rights.inline.into_keys().map(|name| (name.clone(), name));
    let (names, marker) = request.cut(names);
    Ok(json!({"PolicyNames": names, "IsTruncated": marker.is_some(), "Marker": marker}))
}

fn arn(members: &Members, name: &str) -> Result<String, ApiError> {
    let arn = members.text(name);
    if !arn.contains(':') {
        let text = "Invalid ARN:  Could not be parsed!";
        return Err(ApiError::new(codes::VALIDATION, text));
    }
    check_policy_arn(&arn).map_err(query_error)?;
    Ok(arn)
}

pub(super) async fn attach(cx: &Context, members: Members) -> Result<Value, ApiError> {
    let attach = IamChange::Attach {
        key: key(&members),
        arn: arn(&members, "PolicyArn")?,
    };
    change(cx, attach).await?;
    Ok(Value::Null)
}

pub(super) async fn detach(cx: &Context, members: Members) -> Result<Value, ApiError> {
    let detach = IamChange::Detach {
        key: key(&members),
        arn: arn(&members, "PolicyArn")?,
    };
    change(cx, detach).await?;
    Ok(Value::Null)
}

pub(super) async fn list_attached(cx: &Context, members: Members) -> Result<Value, ApiError> {
    let request = members.page()?;
    let prefix = members.optional("PathPrefix").unwrap_or_else(|| "/".into());
    let (_, rights) = rights(cx, &members).await?;
    let requested = rights.attached.into_iter().filter(|arn| {
        let path = arn.split_once(":policy").map(|(_, path)| path);
        path.is_some_and(|path| path.starts_with(&prefix))
    });
    let attached = requested.map(|arn| {
        let name = arn.rsplit('/').next().unwrap_or_default();
        let shown = json!({"PolicyName": name, "PolicyArn": arn});
        (format!("{name} {arn}"), shown)
    });
    let (attached, marker) = request.cut(attached);
    Ok(json!({"AttachedPolicies": attached, "IsTruncated": marker.is_some(), "Marker": marker}))
}

pub(super) async fn put_boundary(cx: &Context, members: Members) -> Result<Value, ApiError> {
    let put = IamChange::SetBoundary {
        key: key(&members),
        arn: Some(arn(&members, "PermissionsBoundary")?),
    };
    change(cx, put).await?;
    Ok(Value::Null)
}

pub(super) async fn delete_boundary(cx: &Context, members: Members) -> Result<Value, ApiError> {
    let key = key(&members);
    change(cx, IamChange::SetBoundary { key, arn: None }).await?;
    Ok(Value::Null)
}
