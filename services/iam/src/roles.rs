//! Roles: CreateRole, GetRole, ListRoles, UpdateRole, UpdateRoleDescription,
//! UpdateAssumeRolePolicy, DeleteRole. Also the operations on instance profiles, which Hearth does
//! not have.

use hearth_aws_protocol::ApiError;
use hearth_core::iam::IamKey;
use hearth_core::limits::SESSION_DEFAULT_S;
use hearth_core::policy::Policy;
use hearth_kit::Context;

use super::entities::{change, delete as delete_entity, list as list_entities, read};
use super::errors::query_error;
use super::page::page;
use super::tags::from_model;
use super::{last_use, linked_roles, show, unsigned};
use crate::change::IamChange;
use crate::{
    CreateRoleRequest, CreateRoleResponse, DeleteRoleRequest, GetRoleRequest, GetRoleResponse,
    ListInstanceProfilesForRoleRequest, ListInstanceProfilesForRoleResponse, ListRolesRequest,
    ListRolesResponse, Role, RoleLastUsed, UpdateAssumeRolePolicyRequest,
    UpdateRoleDescriptionRequest, UpdateRoleDescriptionResponse, UpdateRoleRequest,
    UpdateRoleResponse,
};

pub(super) async fn create(
    cx: &Context,
    input: CreateRoleRequest,
) -> Result<CreateRoleResponse, ApiError> {
    let trust = input.assume_role_policy_document;
    Policy::parse_new_trust(&trust).map_err(query_error)?;
    let path = input.path.unwrap_or_else(|| "/".to_owned());
    linked_roles::check_path(&path)?;
    let create = IamChange::Create {
        key: IamKey::Role(input.role_name),
        path,
        description: input.description.unwrap_or_default(),
        tags: from_model(input.tags)?,
        document: Some(trust),
        max_session_s: input
            .max_session_duration
            .map_or(SESSION_DEFAULT_S, unsigned),
        boundary: input.permissions_boundary,
    };
    let role = change(cx, create).await?;
    Ok(CreateRoleResponse {
        role: Some(Role {
            // The response of CreateRole includes the maximum session duration only if the request
            // does.
            max_session_duration: input.max_session_duration,
            ..show::role(cx.account(), &role)
        }),
    })
}

pub(super) async fn get(cx: &Context, input: GetRoleRequest) -> Result<GetRoleResponse, ApiError> {
    let key = IamKey::Role(input.role_name);
    let role = read(cx, key).await?;
    let last = last_use::read(cx, &role.id).await?;
    Ok(GetRoleResponse {
        role: Some(Role {
            role_last_used: Some(RoleLastUsed {
                last_used_date: last.as_ref().and_then(|last| show::time(last.at)),
                region: last.map(|_| cx.region.to_string()),
            }),
            ..show::role(cx.account(), &role)
        }),
    })
}

pub(super) async fn list(
    cx: &Context,
    input: ListRolesRequest,
) -> Result<ListRolesResponse, ApiError> {
    let request = page(input.marker, input.max_items)?;
    let (found, marker) = list_entities(cx, IamKey::Role, input.path_prefix, request).await?;
    // AWS omits some attributes of roles in this list: "This operation does not return the
    // following attributes, even though they are an attribute of the returned object."
    let roles = found.iter().map(|role| Role {
        permissions_boundary: None,
        tags: None,
        ..show::role(cx.account(), role)
    });
    Ok(ListRolesResponse {
        roles: Some(roles.collect()),
        is_truncated: Some(marker.is_some()),
        marker,
    })
}

pub(super) async fn update(
    cx: &Context,
    input: UpdateRoleRequest,
) -> Result<UpdateRoleResponse, ApiError> {
    let update = IamChange::UpdateRole {
        name: input.role_name,
        description: input.description,
        max_session_s: input.max_session_duration.map(unsigned),
    };
    change(cx, update).await?;
    Ok(UpdateRoleResponse::default())
}

pub(super) async fn update_description(
    cx: &Context,
    input: UpdateRoleDescriptionRequest,
) -> Result<UpdateRoleDescriptionResponse, ApiError> {
    let update = IamChange::UpdateRole {
        name: input.role_name,
        description: Some(input.description),
        max_session_s: None,
    };
    let role = change(cx, update).await?;
    Ok(UpdateRoleDescriptionResponse {
        role: Some(show::role(cx.account(), &role)),
    })
}

pub(super) async fn update_trust(
    cx: &Context,
    input: UpdateAssumeRolePolicyRequest,
) -> Result<(), ApiError> {
    let document = input.policy_document;
    Policy::parse_new_trust(&document).map_err(query_error)?;
    let name = input.role_name;
    change(cx, IamChange::SetTrust { name, document }).await?;
    Ok(())
}

pub(super) async fn delete(cx: &Context, input: DeleteRoleRequest) -> Result<(), ApiError> {
    let key = IamKey::Role(input.role_name);
    delete_entity(cx, key).await?;
    Ok(())
}

/// Responds that a role has no instance profiles, since Hearth does not assign roles to machines.
/// Tools query this before they delete a role.
pub(super) async fn instance_profiles(
    cx: &Context,
    input: ListInstanceProfilesForRoleRequest,
) -> Result<ListInstanceProfilesForRoleResponse, ApiError> {
    let key = IamKey::Role(input.role_name);
    read(cx, key).await?;
    Ok(ListInstanceProfilesForRoleResponse {
        instance_profiles: Some(Vec::new()),
        is_truncated: Some(false),
        marker: None,
    })
}
