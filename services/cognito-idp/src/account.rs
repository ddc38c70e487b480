//! Self-service operations of users. An access token proves the user's identity.

use hearth_kit::{Context, Error};

use crate::attributes::{self, to_attribute_map};
use crate::documents::{User, UserSecrets, list_contains, read_setting};
use crate::messages::UserMessage;
use crate::model::{
    ChangePasswordRequest, ChangePasswordResponse, DeleteUserAttributesRequest,
    DeleteUserAttributesResponse, DeleteUserRequest, GetTokensFromRefreshTokenRequest,
    GetTokensFromRefreshTokenResponse, GetUserAttributeVerificationCodeRequest,
    GetUserAttributeVerificationCodeResponse, GetUserRequest, GetUserResponse,
    GlobalSignOutRequest, GlobalSignOutResponse, RevokeTokenRequest, RevokeTokenResponse,
    UpdateUserAttributesRequest, UpdateUserAttributesResponse, UserAttributeUpdateSettingsType,
    VerifyUserAttributeRequest, VerifyUserAttributeResponse, codes,
};
use crate::passwords;
use crate::pool_context::{PoolContext, invalid, unauthorized};
use crate::signin::{AuthParams, SignInAttempt};
use crate::tokens::{RefreshClaims, TokenBearer, is_revocable};
use crate::users::AliasClaimMode;

/// AWS's name for multi-factor authentication (MFA) with an authenticator app, the only second
/// factor that Hearth supports.
const APP: &str = "SOFTWARE_TOKEN_MFA";

/// Returns the user's preferred MFA method and the list of all enabled ones. Both are `None` for a
/// user without MFA.
pub(crate) fn factors(user: &User) -> (Option<String>, Option<Vec<String>>) {
    let factor = user.has_mfa.then(|| APP.to_owned());
    let all = factor.clone().map(|factor| vec![factor]);
    (factor, all)
}

pub(crate) async fn get_user(
    cx: &Context,
    input: GetUserRequest,
) -> Result<GetUserResponse, Error> {
    let bearer = TokenBearer::for_self_service(cx, &input.access_token).await?;
    let user = bearer.user.value;
    let (preferred_mfa_setting, user_mfa_setting_list) = factors(&user);
    let mut readable = user.attributes;
    readable.retain(|name, _| bearer.app.can_read(name));
    Ok(GetUserResponse {
        username: Some(user.username),
        user_attributes: Some(attributes::to_attribute_list(&readable)),
        mfa_options: None,
        preferred_mfa_setting,
        user_mfa_setting_list,
    })
}

pub(crate) async fn change_password(
    cx: &Context,
    input: ChangePasswordRequest,
) -> Result<ChangePasswordResponse, Error> {
    let TokenBearer { home, user, .. } =
        TokenBearer::for_self_service(cx, &input.access_token).await?;
    passwords::check_wait(user.value.failures, home.now_ms())?;
    let secrets = UserSecrets::from_document(&user)?;
    if let Some(stored) = &secrets.password {
        let previous = input.previous_password.unwrap_or_default();
        let is_right = passwords::is_correct(&home.cx, Some(stored), &previous).await?;
        passwords::record_attempt(&home, &user, is_right).await?;
        if !is_right {
            return Err(unauthorized("Incorrect username or password."));
        }
    }
    let password = input.proposed_password;
    passwords::check(&passwords::policy(&home), &password)?;
    let encrypted = passwords::hash_password(&home, &user.value.username, &password).await?;
    let change = |_: &mut User, secrets: &mut UserSecrets| {
        passwords::set(secrets, encrypted.clone(), None);
        Ok(())
    };
    home.change(&user.name, AliasClaimMode::Free, change)
        .await?;
    Ok(ChangePasswordResponse::default())
}

/// Updates a user's attributes, and sends a verification code to each e-mail address or phone
/// number that must be verified.
pub(crate) async fn update_user_attributes(
    cx: &Context,
    input: UpdateUserAttributesRequest,
) -> Result<UpdateUserAttributesResponse, Error> {
    let bearer = TokenBearer::for_self_service(cx, &input.access_token).await?;
    let home = &bearer.home;
    let mut values = to_attribute_map(input.user_attributes);
    attributes::check_writable(&bearer.app, &values)?;
    attributes::check(home.settings(), &values, Some(&bearer.user.value))?;
    // "When attributes require verification before update", an attribute keeps its old value until
    // the new one is verified.
    let settings: UserAttributeUpdateSettingsType =
        read_setting(home.settings(), "UserAttributeUpdateSettings");
    let waiting = settings.attributes_require_verification_before_update;
    let waiting = waiting.unwrap_or_default();
    let mut addressee = bearer.user.value.clone();
    attributes::apply(&mut addressee, &values);
    let mut later = AuthParams::new();
    for name in &waiting {
        later.extend(values.remove_entry(name));
    }
    let change = |user: &mut User, _: &mut UserSecrets| {
        attributes::apply(user, &values);
        Ok(())
    };
    home.change(&bearer.user.name, AliasClaimMode::Free, change)
        .await?;
    let metadata = input.client_metadata.unwrap_or_default();
    let mut sent = Vec::new();
    for attribute in ["email", "phone_number"] {
        let is_chosen = list_contains(home.settings(), "AutoVerifiedAttributes", attribute);
        let is_new = addressee.attribute(attribute) != bearer.user.value.attribute(attribute);
        if !is_new || addressee.attribute(attribute).is_empty() {
            continue;
        }
        let value = later.get(attribute);
        if !is_chosen && value.is_none() {
            continue;
        }
        let notice = UserMessage {
            source: "UpdateUserAttribute",
            client: bearer.app.id(),
            user: &addressee,
            attribute,
            metadata: &metadata,
        };
        let purpose = match value {
            // The code's purpose includes the pending value of the attribute, so that the code can
            // verify no other value.
            Some(value) => format!("{attribute}={value}"),
            None => attribute.to_owned(),
        };
        sent.push(home.send_code(notice, &purpose).await?);
    }
    Ok(UpdateUserAttributesResponse {
        code_delivery_details_list: Some(sent),
    })
}

pub(crate) async fn delete_user_attributes(
    cx: &Context,
    input: DeleteUserAttributesRequest,
) -> Result<DeleteUserAttributesResponse, Error> {
    let bearer = TokenBearer::for_self_service(cx, &input.access_token).await?;
    let names = input.user_attribute_names.into_iter();
    let values: AuthParams = names.map(|name| (name, String::new())).collect();
    attributes::check_writable(&bearer.app, &values)?;
    write(&bearer.home, &bearer.user.name, &values).await?;
    Ok(DeleteUserAttributesResponse::default())
}

/// Updates a user's attributes. An attribute with an empty value is removed.
pub(crate) async fn write(
    home: &PoolContext,
    user: &str,
    values: &AuthParams,
) -> Result<(), Error> {
    let change = |user: &mut User, _: &mut UserSecrets| {
        attributes::check(home.settings(), values, Some(&*user))?;
        attributes::apply(user, values);
        Ok(())
    };
    home.change(user, AliasClaimMode::Free, change).await
}

pub(crate) async fn get_user_attribute_verification_code(
    cx: &Context,
    input: GetUserAttributeVerificationCodeRequest,
) -> Result<GetUserAttributeVerificationCodeResponse, Error> {
    let bearer = TokenBearer::for_self_service(cx, &input.access_token).await?;
    let attribute = input.attribute_name;
    let is_address = ["email", "phone_number"].contains(&attribute.as_str());
    if !is_address || bearer.user.value.attribute(&attribute).is_empty() {
        return Err(invalid(
            "User does not have delivery config set to turn on SMS_MFA",
        ));
    }
    let notice = UserMessage {
        source: "VerifyUserAttribute",
        client: bearer.app.id(),
        user: &bearer.user.value,
        attribute: &attribute,
        metadata: &input.client_metadata.unwrap_or_default(),
    };
    let details = bearer.home.send_code(notice, &attribute).await?;
    Ok(GetUserAttributeVerificationCodeResponse {
        code_delivery_details: Some(details),
    })
}

pub(crate) async fn verify_user_attribute(
    cx: &Context,
    input: VerifyUserAttributeRequest,
) -> Result<VerifyUserAttributeResponse, Error> {
    let TokenBearer { home, user, .. } =
        TokenBearer::for_self_service(cx, &input.access_token).await?;
    let attribute = input.attribute_name;
    let code = input.code;
    let verified = home.with_code(
        &user.name,
        attribute.as_str(),
        code.as_str(),
        AliasClaimMode::Free,
        |user, _, purpose| {
            if let Some((_, value)) = purpose.split_once('=') {
                user.attributes.insert(attribute.clone(), value.to_owned());
            }
            let flag = format!("{attribute}_verified");
            user.attributes.insert(flag, "true".to_owned());
        },
    );
    verified.await?;
    Ok(VerifyUserAttributeResponse::default())
}

pub(crate) async fn delete_user(cx: &Context, input: DeleteUserRequest) -> Result<(), Error> {
    let bearer = TokenBearer::for_self_service(cx, &input.access_token).await?;
    bearer.home.remove(&bearer.user.name).await
}

/// Revokes all sessions of a user.
pub(crate) async fn sign_out(home: &PoolContext, user: &str) -> Result<(), Error> {
    let now_ms = home.now_ms();
    let change = |user: &mut User, _: &mut UserSecrets| {
        user.ended.until_ms = user.ended.until_ms.max(now_ms);
        user.ended.sessions.clear();
        Ok(())
    };
    home.change(user, AliasClaimMode::Free, change).await
}

pub(crate) async fn global_sign_out(
    cx: &Context,
    input: GlobalSignOutRequest,
) -> Result<GlobalSignOutResponse, Error> {
    let bearer = TokenBearer::for_self_service(cx, &input.access_token).await?;
    sign_out(&bearer.home, &bearer.user.name).await?;
    Ok(GlobalSignOutResponse::default())
}

/// Revokes the session of a refresh token. An unknown token is not an error: "the request
/// succeeds".
pub(crate) async fn revoke(attempt: &SignInAttempt, token: &str) -> Result<(), Error> {
    if !is_revocable(&attempt.app) {
        let text = "Token revocation is not enabled for the client.";
        return Err(Error::new(codes::UNSUPPORTED_OPERATION, text));
    }
    let Some(refresh) = RefreshClaims::read(&attempt.home, token)? else {
        let text = "Unsupported token type";
        return Err(Error::new(codes::UNSUPPORTED_TOKEN_TYPE, text));
    };
    if refresh.client != attempt.app.id() {
        return Err(unauthorized("Invalid Refresh Token"));
    }
    let change = |user: &mut User, _: &mut UserSecrets| {
        user.ended.revoke(&refresh.session);
        Ok(())
    };
    let changed = attempt
        .home
        .change(&refresh.user, AliasClaimMode::Free, change);
    match changed.await {
        Err(error) if error.code() == codes::USER_NOT_FOUND => Ok(()),
        changed => changed,
    }
}

/// Finds a client and authenticates it by its secret, if it has one.
async fn authenticated_client(
    cx: &Context,
    client: &str,
    secret: Option<&str>,
    metadata: Option<AuthParams>,
) -> Result<SignInAttempt, Error> {
    let attempt = SignInAttempt::for_client(cx, None, client, metadata).await?;
    if attempt.app.check_secret(secret) {
        Ok(attempt)
    } else {
        Err(unauthorized("Invalid client secret"))
    }
}

pub(crate) async fn revoke_token(
    cx: &Context,
    input: RevokeTokenRequest,
) -> Result<RevokeTokenResponse, Error> {
    let attempt = authenticated_client(
        cx,
        input.client_id.as_str(),
        input.client_secret.as_deref(),
        None,
    )
    .await?;
    revoke(&attempt, &input.token).await?;
    Ok(RevokeTokenResponse::default())
}

pub(crate) async fn get_tokens_from_refresh_token(
    cx: &Context,
    input: GetTokensFromRefreshTokenRequest,
) -> Result<GetTokensFromRefreshTokenResponse, Error> {
    let attempt = authenticated_client(
        cx,
        input.client_id.as_str(),
        input.client_secret.as_deref(),
        input.client_metadata,
    )
    .await?;
    let token = input.refresh_token;
    let (refresh, user) = attempt.refreshed(&token).await?;
    Ok(GetTokensFromRefreshTokenResponse {
        authentication_result: Some(attempt.renew(refresh, &user).await?),
    })
}
