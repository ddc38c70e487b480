//! The operations of administrators on users.

use hearth_kit::{Context, Error, StoredDocument, page, timestamp};

use crate::attributes::{self, to_attribute_map};
use crate::documents::{User, UserSecrets, UserState};
use crate::filters::Filter;
use crate::messages::UserMessage;
use crate::model::{
    AdminConfirmSignUpRequest, AdminConfirmSignUpResponse, AdminCreateUserRequest,
    AdminCreateUserResponse, AdminDeleteUserAttributesRequest, AdminDeleteUserAttributesResponse,
    AdminDeleteUserRequest, AdminDisableUserRequest, AdminDisableUserResponse,
    AdminEnableUserRequest, AdminEnableUserResponse, AdminGetUserRequest, AdminGetUserResponse,
    AdminResetUserPasswordRequest, AdminResetUserPasswordResponse, AdminSetUserPasswordRequest,
    AdminSetUserPasswordResponse, AdminUpdateUserAttributesRequest,
    AdminUpdateUserAttributesResponse, AdminUserGlobalSignOutRequest,
    AdminUserGlobalSignOutResponse, ListUsersRequest, ListUsersResponse, UserType, codes,
};
use crate::pool_context::{PoolContext, invalid, unauthorized};
use crate::signin::AuthParams;
use crate::users::{AliasClaimMode, to_user_type};
use crate::{account, passwords, signup, triggers};

const DAY_MS: u64 = 24 * 3_600_000;
/// The placeholder for the client id in trigger events, if the request was not made through an app
/// client.
const NO_CLIENT: &str = "CLIENT_ID_NOT_APPLICABLE";
/// The number of users per page.
pub(crate) const PAGE: usize = 60;
/// The maximum number of batches of users that one filtered list request reads from the store. It
/// is enough to scan a whole pool.
const PARTS_MAX: usize = 100;

/// Returns the expiry time of a temporary password created now.
fn temporary_until(home: &PoolContext) -> u64 {
    let policy = passwords::policy(home);
    let days = policy.temporary_password_validity_days.unwrap_or(7);
    // Harmless: the API model rejects a negative number of days.
    home.now_ms() + u64::try_from(days).unwrap_or(0) * DAY_MS
}

/// Sends or resends the invitation to a new user.
async fn invite(
    home: &PoolContext,
    input: &AdminCreateUserRequest,
    user: &User,
    password: &str,
) -> Result<(), Error> {
    let mediums = input
        .desired_delivery_mediums
        .as_deref()
        .unwrap_or_default();
    let is_mail = mediums.iter().any(|medium| medium == "EMAIL");
    let attribute = if is_mail { "email" } else { "phone_number" };
    if input.message_action.as_deref() == Some("SUPPRESS") || user.attribute(attribute).is_empty() {
        return Ok(());
    }
    let notice = UserMessage {
        source: "AdminCreateUser",
        client: NO_CLIENT,
        user,
        attribute,
        metadata: &input.client_metadata.clone().unwrap_or_default(),
    };
    home.send(&notice, password).await.map(drop)
}

pub(crate) async fn admin_create_user(
    cx: &Context,
    input: AdminCreateUserRequest,
) -> Result<AdminCreateUserResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let login = input.username.clone();
    let password = match &input.temporary_password {
        Some(password) => {
            passwords::check(&passwords::policy(&home), password)?;
            password.clone()
        }
        None => passwords::temporary(&home),
    };
    let until_ms = Some(temporary_until(&home));
    if input.message_action.as_deref() == Some("RESEND") {
        let user = home.user(&login).await?;
        if user.value.status != UserState::ForceChangePassword {
            let status = user.value.status.name();
            let text = format!("Resend not possible. {status} status is not FORCE_CHANGE_PASSWORD");
            return Err(Error::new(codes::UNSUPPORTED_USER_STATE, text));
        }
        set_password(
            &home,
            &user,
            &password,
            UserState::ForceChangePassword,
            until_ms,
        )
        .await?;
        invite(&home, &input, &user.value, &password).await?;
        let user = Some(to_user_type(&user.value));
        return Ok(AdminCreateUserResponse { user });
    }
    signup::check_login(&home, &login)?;
    let values = to_attribute_map(input.user_attributes.iter().flatten().cloned());
    let user = home.new_user(&login, values, UserState::ForceChangePassword);
    attributes::check(home.settings(), &user.attributes, None)?;
    let metadata = input.client_metadata.clone().unwrap_or_default();
    let validation = to_attribute_map(input.validation_data.iter().flatten().cloned());
    signup::pre_sign_up(
        &home,
        "PreSignUp_AdminCreateUser",
        NO_CLIENT,
        &login,
        &user,
        &validation,
        &metadata,
    )
    .await?;
    let secrets = UserSecrets {
        password: Some(passwords::hash_password(&home, &user.username, &password).await?),
        password_until_ms: until_ms,
        ..UserSecrets::default()
    };
    let claiming = AliasClaimMode::from_force_flag(input.force_alias_creation);
    home.insert(&user, &secrets, claiming).await?;
    invite(&home, &input, &user, &password).await?;
    let user = Some(to_user_type(&user));
    Ok(AdminCreateUserResponse { user })
}

pub(crate) async fn admin_get_user(
    cx: &Context,
    input: AdminGetUserRequest,
) -> Result<AdminGetUserResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let user = home.user(&input.username).await?.value;
    let (preferred_mfa_setting, user_mfa_setting_list) = account::factors(&user);
    Ok(AdminGetUserResponse {
        user_attributes: Some(attributes::to_attribute_list(&user.attributes)),
        user_create_date: Some(timestamp(user.created_ms)),
        user_last_modified_date: Some(timestamp(user.modified_ms)),
        enabled: Some(!user.is_disabled),
        user_status: Some(user.status.name().to_owned()),
        mfa_options: None,
        preferred_mfa_setting,
        user_mfa_setting_list,
        username: Some(user.username),
    })
}

pub(crate) async fn admin_delete_user(
    cx: &Context,
    input: AdminDeleteUserRequest,
) -> Result<(), Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let user = home.user(&input.username).await?;
    home.remove(&user.name).await
}

async fn enable(home: &PoolContext, login: &str, is_disabled: bool) -> Result<(), Error> {
    let user = home.user(login).await?;
    let change = |user: &mut User, _: &mut UserSecrets| {
        user.is_disabled = is_disabled;
        Ok(())
    };
    home.change(&user.name, AliasClaimMode::Free, change).await
}

pub(crate) async fn admin_disable_user(
    cx: &Context,
    input: AdminDisableUserRequest,
) -> Result<AdminDisableUserResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    enable(&home, &input.username, true).await?;
    Ok(AdminDisableUserResponse::default())
}

pub(crate) async fn admin_enable_user(
    cx: &Context,
    input: AdminEnableUserRequest,
) -> Result<AdminEnableUserResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    enable(&home, &input.username, false).await?;
    Ok(AdminEnableUserResponse::default())
}

async fn set_password(
    home: &PoolContext,
    user: &StoredDocument<User>,
    password: &str,
    status: UserState,
    until_ms: Option<u64>,
) -> Result<(), Error> {
    let encrypted = passwords::hash_password(home, &user.value.username, password).await?;
    let change = |user: &mut User, secrets: &mut UserSecrets| {
        user.status = status;
        passwords::set(secrets, encrypted.clone(), until_ms);
        Ok(())
    };
    home.change(&user.name, AliasClaimMode::Free, change).await
}

pub(crate) async fn admin_set_user_password(
    cx: &Context,
    input: AdminSetUserPasswordRequest,
) -> Result<AdminSetUserPasswordResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let password = input.password;
    passwords::check(&passwords::policy(&home), &password)?;
    let user = home.user(&input.username).await?;
    let (status, until_ms) = match input.permanent {
        Some(true) => (UserState::Confirmed, None),
        _ => (UserState::ForceChangePassword, Some(temporary_until(&home))),
    };
    set_password(&home, &user, &password, status, until_ms).await?;
    Ok(AdminSetUserPasswordResponse::default())
}

pub(crate) async fn admin_reset_user_password(
    cx: &Context,
    input: AdminResetUserPasswordRequest,
) -> Result<AdminResetUserPasswordResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let user = home.user(&input.username).await?;
    let metadata = input.client_metadata.unwrap_or_default();
    signup::send_reset(&home, NO_CLIENT, &user.value, &metadata).await?;
    let change = |user: &mut User, _: &mut UserSecrets| {
        user.status = UserState::ResetRequired;
        Ok(())
    };
    home.change(&user.name, AliasClaimMode::Free, change)
        .await?;
    Ok(AdminResetUserPasswordResponse::default())
}

pub(crate) async fn admin_confirm_sign_up(
    cx: &Context,
    input: AdminConfirmSignUpRequest,
) -> Result<AdminConfirmSignUpResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let user = home.user(&input.username).await?;
    let change = |user: &mut User, _: &mut UserSecrets| {
        if user.status != UserState::Unconfirmed {
            let status = user.status.name();
            let text = format!("User cannot be confirmed. Current status is {status}");
            return Err(unauthorized(text));
        }
        user.status = UserState::Confirmed;
        Ok(user.clone())
    };
    let user = home
        .change(&user.name, AliasClaimMode::Free, change)
        .await?;
    let metadata = input.client_metadata.unwrap_or_default();
    triggers::notify_trigger(
        &home,
        "PostConfirmation",
        "PostConfirmation_ConfirmSignUp",
        NO_CLIENT,
        &user,
        &metadata,
    )
    .await?;
    Ok(AdminConfirmSignUpResponse::default())
}

pub(crate) async fn admin_update_user_attributes(
    cx: &Context,
    input: AdminUpdateUserAttributesRequest,
) -> Result<AdminUpdateUserAttributesResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let user = home.user(&input.username).await?;
    let values = to_attribute_map(input.user_attributes);
    account::write(&home, &user.name, &values).await?;
    Ok(AdminUpdateUserAttributesResponse::default())
}

pub(crate) async fn admin_delete_user_attributes(
    cx: &Context,
    input: AdminDeleteUserAttributesRequest,
) -> Result<AdminDeleteUserAttributesResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let user = home.user(&input.username).await?;
    let names = input.user_attribute_names.into_iter();
    let values: AuthParams = names.map(|name| (name, String::new())).collect();
    account::write(&home, &user.name, &values).await?;
    Ok(AdminDeleteUserAttributesResponse::default())
}

pub(crate) async fn admin_user_global_sign_out(
    cx: &Context,
    input: AdminUserGlobalSignOutRequest,
) -> Result<AdminUserGlobalSignOutResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let user = home.user(&input.username).await?;
    account::sign_out(&home, &user.name).await?;
    Ok(AdminUserGlobalSignOutResponse::default())
}

/// Decodes a pagination token to the name after which the next page starts.
pub(crate) fn after(token: Option<&str>) -> Result<Option<String>, Error> {
    page::start(token, || invalid("Invalid pagination token"))
}

/// Returns the page size for the `Limit` of a request.
pub(crate) fn limit(limit: Option<i32>) -> usize {
    let limit = limit.and_then(|limit| usize::try_from(limit).ok());
    limit.filter(|limit| *limit > 0).unwrap_or(PAGE).min(PAGE)
}

/// Returns a page of the users that satisfy `is_match`, and the next pagination token. It reads
/// several batches if needed, because a batch may contain no matching user.
pub(crate) async fn matching(
    home: &PoolContext,
    token: Option<&str>,
    limit: usize,
    is_match: impl Fn(&User) -> bool + Send + Sync,
) -> Result<(Vec<UserType>, Option<String>), Error> {
    let mut after = after(token)?;
    let mut users = Vec::new();
    for _ in 0..PARTS_MAX {
        let take = |found: StoredDocument<User>| {
            is_match(&found.value).then(|| to_user_type(&found.value))
        };
        let rest = limit - users.len();
        let (part, next) = home.cx.list(&home.name(""), after, rest, take).await?;
        users.extend(part);
        match next {
            Some(next) if users.len() < limit => after = page::after(&next),
            next => return Ok((users, next)),
        }
    }
    Ok((users, after.as_deref().map(page::token)))
}

pub(crate) async fn list_users(
    cx: &Context,
    input: ListUsersRequest,
) -> Result<ListUsersResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let filter = Filter::read(input.filter.as_deref().unwrap_or_default())?;
    let (mut users, next) = matching(
        &home,
        input.pagination_token.as_deref(),
        limit(input.limit),
        |user| filter.matches(user),
    )
    .await?;
    if let Some(requested) = &input.attributes_to_get {
        for attributes in users.iter_mut().filter_map(|user| user.attributes.as_mut()) {
            attributes.retain(|one| requested.contains(&one.name));
        }
    }
    Ok(ListUsersResponse {
        users: Some(users),
        pagination_token: next,
    })
}
