//! Groups of users. Tokens name the groups of their user.

use hearth_kit::{Context, Error, NewDocument, StoredDocument, timestamp, transact};

use crate::admin::{after, limit, matching};
use crate::documents::{Group, User, UserSecrets};
use crate::model::{
    AdminAddUserToGroupRequest, AdminListGroupsForUserRequest, AdminListGroupsForUserResponse,
    AdminRemoveUserFromGroupRequest, CreateGroupRequest, CreateGroupResponse, DeleteGroupRequest,
    GetGroupRequest, GetGroupResponse, GroupType, ListGroupsRequest, ListGroupsResponse,
    ListUsersInGroupRequest, ListUsersInGroupResponse, UpdateGroupRequest, UpdateGroupResponse,
    codes,
};
use crate::pool_context::PoolContext;
use crate::users::AliasClaimMode;

/// The maximum number of groups per pool. Source:
/// <https://docs.aws.amazon.com/cognito/latest/developerguide/limits.html>
const GROUPS_MAX: u32 = 10_000;
const GROUPS_PER_USER_MAX: usize = 100;

fn missing() -> Error {
    Error::new(codes::RESOURCE_NOT_FOUND, "Group not found.")
}

async fn find(home: &PoolContext, name: &str) -> Result<StoredDocument<Group>, Error> {
    let name = home.name(name);
    home.cx.get::<Group>(&name).await?.ok_or_else(missing)
}

fn shown(found: &StoredDocument<Group>) -> GroupType {
    let (pool, name) = found.name.split_once('/').unwrap_or_default();
    let group = &found.value;
    GroupType {
        group_name: Some(name.to_owned()),
        user_pool_id: Some(pool.to_owned()),
        description: group.description.clone(),
        role_arn: group.role_arn.clone(),
        precedence: group.precedence,
        last_modified_date: Some(timestamp(group.modified_ms)),
        creation_date: Some(timestamp(group.created_ms)),
    }
}

pub(crate) async fn create_group(
    cx: &Context,
    input: CreateGroupRequest,
) -> Result<CreateGroupResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let name = home.name(&input.group_name);
    let group = Group {
        id: cx.uuid(),
        created_ms: home.now_ms(),
        modified_ms: home.now_ms(),
        description: input.description,
        role_arn: input.role_arn,
        precedence: input.precedence,
    };
    transact!(cx, |plan| {
        if cx.get::<Group>(&name).await?.is_some() {
            let text = "A group with the name already exists.";
            return Err(Error::new(codes::GROUP_EXISTS, text));
        }
        let full = Error::new(codes::LIMIT_EXCEEDED, "The user pool has too many groups.");
        plan.require_fewer_than::<Group>(&home.name(""), GROUPS_MAX, full);
        plan.create(NewDocument::new(&name, &group))?;
    })?;
    let group = cx.get::<Group>(&name).await?.ok_or_else(missing)?;
    Ok(CreateGroupResponse {
        group: Some(shown(&group)),
    })
}

pub(crate) async fn get_group(
    cx: &Context,
    input: GetGroupRequest,
) -> Result<GetGroupResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let group = find(&home, &input.group_name).await?;
    Ok(GetGroupResponse {
        group: Some(shown(&group)),
    })
}

pub(crate) async fn update_group(
    cx: &Context,
    input: UpdateGroupRequest,
) -> Result<UpdateGroupResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let name = home.name(&input.group_name);
    let now_ms = home.now_ms();
    let change = |found: &mut StoredDocument<Group>| {
        let group = &mut found.value;
        group.modified_ms = now_ms;
        let description = input.description.clone();
        group.description = description.or_else(|| group.description.take());
        let role_arn = input.role_arn.clone();
        group.role_arn = role_arn.or_else(|| group.role_arn.take());
        group.precedence = input.precedence.or(group.precedence);
        Ok(shown(found))
    };
    let group = cx.update(&name, change).await?.ok_or_else(missing)?;
    Ok(UpdateGroupResponse { group: Some(group) })
}

/// Deletes a group. The documents of its users still list the group's id, which is harmless because
/// no other group gets that id.
pub(crate) async fn delete_group(cx: &Context, input: DeleteGroupRequest) -> Result<(), Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    transact!(cx, |plan| {
        plan.delete(&find(&home, &input.group_name).await?);
    })
}

pub(crate) async fn list_groups(
    cx: &Context,
    input: ListGroupsRequest,
) -> Result<ListGroupsResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let take = |found: StoredDocument<Group>| Some(shown(&found));
    let after = after(input.next_token.as_deref())?;
    let limit = limit(input.limit);
    let (groups, next_token) = cx.list(&home.name(""), after, limit, take).await?;
    Ok(ListGroupsResponse {
        groups: Some(groups),
        next_token,
    })
}

pub(crate) async fn admin_add_user_to_group(
    cx: &Context,
    input: AdminAddUserToGroupRequest,
) -> Result<(), Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let group = find(&home, &input.group_name).await?;
    let user = home.user(&input.username).await?;
    let name = input.group_name;
    let change = |user: &mut User, _: &mut UserSecrets| {
        user.groups.insert(name.clone(), group.value.id.clone());
        if user.groups.len() <= GROUPS_PER_USER_MAX {
            Ok(())
        } else {
            Err(Error::new(
                codes::LIMIT_EXCEEDED,
                "A user has at most 100 groups.",
            ))
        }
    };
    home.change(&user.name, AliasClaimMode::Free, change).await
}

pub(crate) async fn admin_remove_user_from_group(
    cx: &Context,
    input: AdminRemoveUserFromGroupRequest,
) -> Result<(), Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    find(&home, &input.group_name).await?;
    let user = home.user(&input.username).await?;
    let name = input.group_name;
    let change = |user: &mut User, _: &mut UserSecrets| {
        user.groups.remove(&name);
        Ok(())
    };
    home.change(&user.name, AliasClaimMode::Free, change).await
}

/// Returns the groups of a user, highest precedence first. Deleted groups are skipped.
pub(crate) async fn of_user(
    home: &PoolContext,
    user: &User,
) -> Result<Vec<StoredDocument<Group>>, Error> {
    if user.groups.is_empty() {
        return Ok(Vec::new());
    }
    let names: Vec<String> = user.groups.keys().map(|name| home.name(name)).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut groups = home.cx.get_all::<Group>(&names).await?;
    groups.retain(|found| user.groups.values().any(|id| *id == found.value.id));
    groups.sort_by_key(|found| found.value.precedence.unwrap_or(i32::MAX));
    Ok(groups)
}

/// Lists the groups of a user. One page has all of them, since a user has few.
pub(crate) async fn admin_list_groups_for_user(
    cx: &Context,
    input: AdminListGroupsForUserRequest,
) -> Result<AdminListGroupsForUserResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let user = home.user(&input.username).await?;
    let groups = of_user(&home, &user.value).await?;
    Ok(AdminListGroupsForUserResponse {
        groups: Some(groups.iter().map(shown).collect()),
        next_token: None,
    })
}

pub(crate) async fn list_users_in_group(
    cx: &Context,
    input: ListUsersInGroupRequest,
) -> Result<ListUsersInGroupResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let group = find(&home, &input.group_name).await?;
    let is_member = |user: &User| user.groups.values().any(|id| *id == group.value.id);
    let (users, next_token) = matching(
        &home,
        input.next_token.as_deref(),
        limit(input.limit),
        is_member,
    )
    .await?;
    Ok(ListUsersInGroupResponse {
        users: Some(users),
        next_token,
    })
}
