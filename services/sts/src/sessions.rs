//! STS: the caller's identity, and temporary credentials.

use std::sync::Arc;

use hearth_aws_protocol::{ApiError, ErrorCode, Timestamp};
use hearth_core::iam::{
    IamEntity, IamKind, SessionAttributes, role_key_from_arn, unknown_aws_policy,
};
use hearth_core::ids::AccountId;
use hearth_core::limits::{SESSION_DEFAULT_S, SESSION_MAX_S, SESSION_POLICY_MAX_CHARS};
use hearth_core::policy::Policy;
use hearth_iam::{LastUseTracker, Vaults, codes, query_error};
use hearth_kit::authority::ConditionContext;
use hearth_kit::{AccessQuery, Caller, Context, Directory, DirectoryEntry, Identity};
use hearth_node::credentials::{Session, SessionOwner, TemporaryCredentials};

use crate::{
    AssumeRoleRequest, AssumeRoleResponse, AssumedRoleUser, Credentials, GetCallerIdentityRequest,
    GetCallerIdentityResponse, GetSessionTokenRequest, GetSessionTokenResponse,
    PolicyDescriptorType, Tag, codes as own,
};

const ASSUME: &str = "sts:AssumeRole";
/// The maximum session duration with role chaining, in seconds. "The maximum for a session by role
/// chaining is one hour".
const CHAINED_MAX_S: u32 = 3_600;
/// The error code for invalid session tags.
const INVALID_VALUE: ErrorCode = ErrorCode::new("InvalidParameterValue", 400);
/// The maximum session duration for the account's root user, in seconds. "Credentials that are
/// created by using account credentials can range from 900 seconds up to a maximum of 3,600
/// seconds".
pub(super) const ROOT_MAX_S: u32 = 3_600;

pub(super) async fn caller_identity(
    cx: &Context,
    _: GetCallerIdentityRequest,
) -> Result<GetCallerIdentityResponse, ApiError> {
    let caller = &cx.caller;
    Ok(GetCallerIdentityResponse {
        user_id: Some(caller.user_id()),
        account: Some(caller.account.as_str().to_owned()),
        arn: Some(caller.arn()),
    })
}

/// Returns the internal error for a stored IAM entity that is not of the expected kind.
pub(super) fn unexpected() -> ApiError {
    ApiError::new(codes::SERVICE_FAILURE, "The role cannot be used.")
}

/// Converts an integer member of a request to `u32`. Validation against the API model has already
/// rejected negative values.
pub(super) fn unsigned(value: i32) -> u32 {
    // Harmless: validation has rejected negative values.
    u32::try_from(value).unwrap_or(0)
}

pub(super) fn validation(text: impl Into<String>) -> ApiError {
    ApiError::new(codes::VALIDATION, text)
}

/// Rejects a request with an MFA device or code, because no code can be valid.
fn reject_mfa(device: Option<&str>, code: Option<&str>) -> Result<(), ApiError> {
    if device.or(code).is_none() {
        return Ok(());
    }
    let text = "MultiFactorAuthentication failed, unable to validate MFA code. Hearth has no MFA devices: leave out SerialNumber and TokenCode.";
    Err(ApiError::new(codes::ACCESS_DENIED, text))
}

pub(super) async fn assume_role(
    cx: &Context,
    input: AssumeRoleRequest,
) -> Result<AssumeRoleResponse, ApiError> {
    let caller = &cx.caller;
    reject_mfa(input.serial_number.as_deref(), input.token_code.as_deref())?;
    let attributes = attributes(caller, &input)?;
    let (account, role) = assumable_role(cx, &input, &attributes)?;
    let IamKind::Role { max_session_s, .. } = role.entity.kind else {
        return Err(unexpected());
    };
    let lifetime_s = input.duration_seconds.map_or(SESSION_DEFAULT_S, unsigned);
    check_lifetime(caller, lifetime_s, max_session_s)?;
    let session = input.role_session_name;
    let owner = SessionOwner::Role {
        name: role.entity.name.clone(),
        id: role.entity.id.clone(),
        session: session.clone(),
        policy: checked_policy(input.policy)?,
        arns: checked_policy_arns(input.policy_arns)?,
        attributes: serde_json::to_value(&attributes).map_err(|_| unexpected())?,
    };
    let issued = issue(cx, account.to_string(), owner, lifetime_s)?;
    let uses: &LastUseTracker = cx.part();
    uses.record(&account, &role.entity.id, "sts", cx.platform.unix_ms());
    let name = &role.entity.name;
    Ok(AssumeRoleResponse {
        credentials: Some(shown(issued)),
        assumed_role_user: Some(AssumedRoleUser {
            assumed_role_id: Some(format!("{}:{session}", role.entity.id)),
            arn: Some(format!(
                "arn:aws:sts::{}:assumed-role/{name}/{session}",
                account.as_str()
            )),
        }),
        source_identity: attributes.source_identity,
        ..AssumeRoleResponse::default()
    })
}

/// Returns the session's attributes other than its policies. They come from the request, and some
/// are inherited from the caller's own session.
fn attributes(caller: &Caller, input: &AssumeRoleRequest) -> Result<SessionAttributes, ApiError> {
    let tags = pairs(input.tags.as_deref());
    let transitive = input.transitive_tag_keys.as_deref().unwrap_or_default();
    let request = SessionAttributes::asked(tags, transitive, input.source_identity.clone());
    let provided = match &caller.identity {
        Identity::Role { attributes, .. } => {
            request.and_then(|request| attributes.for_chained_session(request))
        }
        Identity::Root
        | Identity::User { .. }
        | Identity::Federated { .. }
        | Identity::Anonymous
        | Identity::Service { .. } => request,
    };
    validated_attributes(provided)
}

/// Returns the tags of a request.
pub(super) fn pairs(tags: Option<&[Tag]>) -> impl Iterator<Item = (String, String)> {
    tags.unwrap_or_default().iter().map(|tag| {
        let (key, value) = (tag.key.clone(), tag.value.clone());
        (key, value)
    })
}

/// Returns the attributes of a new session if they are valid and fit in its token.
pub(super) fn validated_attributes(
    provided: hearth_core::Result<SessionAttributes>,
) -> Result<SessionAttributes, ApiError> {
    let provided = provided.map_err(|error| match error.code {
        hearth_core::ErrorCode::ResourceConflict => validation(error.message),
        _ => ApiError::new(INVALID_VALUE, error.message),
    })?;
    let percent = provided.packed_percent();
    if percent > 100 {
        return Err(ApiError::new(
            own::PACKED_POLICY_TOO_LARGE,
            format!("Packed size of session tags consumes {percent}% of allotted space."),
        ));
    }
    Ok(provided)
}

/// Returns the requested role, if the caller may assume it with these attributes.
fn assumable_role(
    cx: &Context,
    input: &AssumeRoleRequest,
    attributes: &SessionAttributes,
) -> Result<(AccountId, Arc<DirectoryEntry>), ApiError> {
    let arn = input.role_arn.as_str();
    let (account, key) =
        role_key_from_arn(arn).ok_or_else(|| validation(format!("{arn} is invalid")))?;
    let denied = |action: &str| {
        let text = format!(
            "User: {} is not authorized to perform: {action} on resource: {arn}",
            cx.caller.arn()
        );
        ApiError::new(codes::ACCESS_DENIED, text)
    };
    let directory: &Directory = cx.part();
    // A caller that may not assume the role does not learn whether the role exists.
    let role = directory.find(&account, &key);
    let role = role.filter(|role| role.entity.arn(&account) == arn);
    if role.is_none() && !directory.is_complete() {
        let text = "This gateway is still loading users, roles and policies. Try again.";
        return Err(ApiError::new(codes::SERVICE_UNAVAILABLE, text));
    }
    // "You cannot call any STS operations except GetCallerIdentity" as a federated user.
    let is_federated = matches!(cx.caller.identity, Identity::Federated { .. });
    let role = role.filter(|_| !is_federated);
    let role = role.ok_or_else(|| denied(ASSUME))?;
    let trust = role.trust.as_ref().ok_or_else(|| denied(ASSUME))?;
    let condition_keys = condition_values(input, attributes, &role.entity);
    for action in actions(ASSUME, attributes) {
        let question = AccessQuery {
            policy: Some(trust),
            is_own: account == *cx.account(),
            context: &condition_keys.context(),
            ..AccessQuery::new(action, arn)
        };
        if !cx.permissions.resource_policy_allows(&question) {
            return Err(denied(action));
        }
        let checked = cx.permissions.check_access(&question);
        checked.map_err(|error| match error.code() {
            codes::ACCESS_DENIED => denied(action),
            _ => error,
        })?;
    }
    Ok((account, role))
}

/// Returns the IAM actions that the caller must be allowed in order to create a session with these
/// attributes. Attributes that are inherited from the caller's own session count as well.
pub(super) fn actions(
    assume: &'static str,
    attributes: &SessionAttributes,
) -> impl Iterator<Item = &'static str> + use<> {
    let has_tags = !attributes.tags.is_empty();
    let has_source = attributes.source_identity.is_some();
    [
        Some(assume),
        has_tags.then_some("sts:TagSession"),
        has_source.then_some("sts:SetSourceIdentity"),
    ]
    .into_iter()
    .flatten()
}

/// Returns the condition keys of the request and of its role.
fn condition_values(
    input: &AssumeRoleRequest,
    attributes: &SessionAttributes,
    role: &IamEntity,
) -> ConditionContext {
    let mut condition_keys = ConditionContext::default();
    let session = input.role_session_name.as_str();
    condition_keys.add("sts:rolesessionname", session);
    if let Some(id) = &input.external_id {
        condition_keys.add("sts:externalid", id.as_str());
    }
    if let Some(source) = &attributes.source_identity {
        condition_keys.add("sts:sourceidentity", source.as_str());
    }
    for tag in input.tags.iter().flatten() {
        let (key, value) = (tag.key.as_str(), tag.value.as_str());
        condition_keys.add_request_tag(key, value);
    }
    for key in input.transitive_tag_keys.iter().flatten() {
        condition_keys.add("sts:transitivetagkeys", key.as_str());
    }
    condition_keys.add_resource_tags("iam", &role.tags);
    for key in ["sts:", "aws:requesttag/", "aws:tagkeys"] {
        condition_keys.declare(key);
    }
    condition_keys
}

pub(super) fn check_lifetime(
    caller: &Caller,
    lifetime_s: u32,
    role_s: u32,
) -> Result<(), ApiError> {
    let is_chained = matches!(caller.identity, Identity::Role { .. });
    if is_chained && lifetime_s > CHAINED_MAX_S {
        return Err(validation(
            "The requested DurationSeconds exceeds the 1 hour session limit for roles assumed by role chaining",
        ));
    }
    if lifetime_s > role_s.min(SESSION_MAX_S) {
        return Err(validation(
            "The requested DurationSeconds exceeds the MaxSessionDuration set for this role.",
        ));
    }
    Ok(())
}

pub(super) fn checked_policy(policy: Option<String>) -> Result<Option<String>, ApiError> {
    if let Some(document) = &policy {
        if document.chars().count() > SESSION_POLICY_MAX_CHARS {
            return Err(ApiError::new(
                own::PACKED_POLICY_TOO_LARGE,
                format!("The policy is larger than {SESSION_POLICY_MAX_CHARS} characters"),
            ));
        }
        Policy::parse_new_identity(document).map_err(query_error)?;
    }
    Ok(policy)
}

/// Returns the ARNs of a session's managed policies, unless one names an unknown policy of AWS.
pub(super) fn checked_policy_arns(
    policies: Option<Vec<PolicyDescriptorType>>,
) -> Result<Vec<String>, ApiError> {
    let policies = policies.into_iter().flatten();
    let arns: Vec<String> = policies.filter_map(|policy| policy.arn).collect();
    if let Some(text) = arns.iter().find_map(|arn| unknown_aws_policy(arn)) {
        return Err(ApiError::new(codes::MALFORMED_POLICY_DOCUMENT, text));
    }
    Ok(arns)
}

pub(super) fn issue(
    cx: &Context,
    account: String,
    owner: SessionOwner,
    lifetime_s: u32,
) -> Result<TemporaryCredentials, ApiError> {
    let now_ms = cx.platform.unix_ms();
    let expires_ms = now_ms.saturating_add(u64::from(lifetime_s) * 1_000);
    let vaults: &Vaults = cx.part();
    let issued = Session::issue(
        account,
        owner,
        cx.caller.root_key_id(),
        now_ms,
        expires_ms,
        &vaults.sessions,
        &vaults.node_env.random,
    );
    issued.ok_or_else(unexpected)
}

pub(super) fn shown(issued: TemporaryCredentials) -> Credentials {
    Credentials {
        access_key_id: Some(issued.access_key_id),
        secret_access_key: Some(issued.secret),
        session_token: Some(issued.token),
        // STS reports the expiration in whole seconds.
        expiration: Timestamp::from_unix_ms(issued.expires_ms / 1_000 * 1_000),
    }
}

/// Returns the user or account that a session is created for. "you cannot call GetSessionToken with
/// session credentials", and the same is true of GetFederationToken.
pub(super) fn session_owner(caller: &Caller, operation: &str) -> Result<SessionOwner, ApiError> {
    match &caller.identity {
        Identity::Root if caller.issued_ms.is_none() => Ok(SessionOwner::Root),
        Identity::User { name, id, .. } if caller.issued_ms.is_none() => Ok(SessionOwner::User {
            name: name.clone(),
            id: id.clone(),
        }),
        Identity::Root
        | Identity::User { .. }
        | Identity::Role { .. }
        | Identity::Federated { .. }
        | Identity::Anonymous
        | Identity::Service { .. } => Err(ApiError::new(
            codes::ACCESS_DENIED,
            format!("Cannot call {operation} with session credentials"),
        )),
    }
}

pub(super) async fn session_token(
    cx: &Context,
    input: GetSessionTokenRequest,
) -> Result<GetSessionTokenResponse, ApiError> {
    let owner = session_owner(&cx.caller, "GetSessionToken")?;
    reject_mfa(input.serial_number.as_deref(), input.token_code.as_deref())?;
    let requested_s = input.duration_seconds.map(unsigned);
    let lifetime_s = match owner {
        SessionOwner::Root => requested_s.unwrap_or(ROOT_MAX_S).min(ROOT_MAX_S),
        SessionOwner::User { .. }
        | SessionOwner::Console { .. }
        | SessionOwner::Role { .. }
        | SessionOwner::Federated { .. } => requested_s.unwrap_or(SESSION_MAX_S),
    };
    let account = cx.account().clone();
    let issued = issue(cx, account.to_string(), owner, lifetime_s)?;
    Ok(GetSessionTokenResponse {
        credentials: Some(shown(issued)),
        ..GetSessionTokenResponse::default()
    })
}

#[cfg(test)]
mod tests {
    use hearth_core::iam::IdentityPermissions;
    use hearth_core::ids::UnixMs;

    use super::*;

    #[test]
    fn conditions_know_the_tags_of_the_role_that_is_assumed() {
        let role = IamEntity {
            name: "r".into(),
            path: "/".into(),
            id: "AROAR".into(),
            created: UnixMs(0),
            description: String::new(),
            tags: [("env".to_owned(), "prod".to_owned())].into(),
            kind: IamKind::Role {
                trust: String::new(),
                max_session_s: 3_600,
                rights: IdentityPermissions::default(),
            },
        };
        let (input, attributes) = (AssumeRoleRequest::default(), SessionAttributes::default());
        let condition_keys = condition_values(&input, &attributes, &role);
        let context = condition_keys.context();
        assert!(context.contains(&("aws:resourcetag/env", "prod")));
        assert!(context.contains(&("iam:resourcetag/env", "prod")));
    }

    #[test]
    fn a_session_gets_no_further_session() {
        let root = Caller::root("000000000000".parse().unwrap());
        assert_eq!(session_owner(&root, "").unwrap(), SessionOwner::Root);
        let again = Caller {
            issued_ms: Some(1),
            ..root
        };
        assert!(session_owner(&again, "").is_err());
    }
}
