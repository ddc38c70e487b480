//! The policies of functions, versions and aliases, which allow other callers to use them. The
//! operations are AddPermission, RemovePermission and GetPolicy, and Put-, Get- and
//! DeleteResourcePolicy for whole documents. `hearth_core::policy` evaluates policies.

use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::attached::FunctionSettingsChange;
use hearth_core::error::NO_FUNCTION;
use hearth_core::function::Function;
use hearth_core::ids::Version;
use hearth_core::name::{FunctionRef, Qualifier, function_arn};
use hearth_core::policy::{Permission, Policy};
use hearth_kit::Context;

use super::attached::{change, if_missing, read_or};
use super::errors::{api_error, unsupported};
use crate::control::read;
use crate::errors::invalid;
use crate::names::function_named;
use crate::{
    AddPermissionRequest, AddPermissionResponse, DeleteResourcePolicyRequest, GetPolicyRequest,
    GetPolicyResponse, GetResourcePolicyRequest, GetResourcePolicyResponse,
    PutResourcePolicyRequest, PutResourcePolicyResponse, RemovePermissionRequest, codes,
};

const NOT_FOUND: &str = "The resource you requested does not exist.";

pub(super) async fn add(
    cx: &Context,
    input: AddPermissionRequest,
) -> Result<AddPermissionResponse, ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    if function.qualifier == Some(Qualifier::Version(Version::Latest)) {
        return Err(invalid(
            "We currently do not support adding policies for $LATEST.",
        ));
    }
    let sid = input.statement_id;
    let permission = Permission {
        statement_id: sid.clone(),
        action: input.action,
        principal: input.principal,
        source_arn: input.source_arn,
        source_account: input.source_account,
        principal_org_id: input.principal_org_id,
        event_source_token: input.event_source_token,
        url_auth_type: input.function_url_auth_type,
        invoked_via_url: input.invoked_via_function_url,
    };
    let statement = permission
        .statement(function.arn(&cx.region))
        .map_err(api_error);
    let statement = match statement {
        Ok(statement) => statement,
        Err(error) => {
            // AWS reports a missing function before an invalid statement.
            let found = read(cx, &function).await?;
            let region = &cx.region;
            let qualifier = function.qualifier.as_ref();
            found
                .check_qualifier_exists(qualifier, region)
                .map_err(api_error)?;
            return Err(error);
        }
    };
    let statement_json =
        Some(serde_json::to_string(&statement).expect("all keys of this JSON are strings"));
    let added = FunctionSettingsChange::Permit {
        qualifier: function.qualifier.clone(),
        statement: Box::new(statement),
        revision_id: input.revision_id,
    };
    change(cx, &function, added).await?;
    Ok(AddPermissionResponse {
        statement: statement_json,
    })
}

pub(super) async fn remove(cx: &Context, input: RemovePermissionRequest) -> Result<(), ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    let removed = FunctionSettingsChange::Revoke {
        qualifier: policy_key(&function),
        sid: input.statement_id,
        revision_id: input.revision_id,
    };
    // AWS has a specific error here for a missing function. A missing version or alias gets the
    // same error as in other operations.
    let (account, name) = (&function.account, &function.name);
    let arn = function_arn(&cx.region, account, name);
    let unqualified = FunctionRef {
        qualifier: None,
        ..function.clone()
    };
    let removed = change(cx, &unqualified, removed).await;
    removed.map_err(|error| {
        if error.reason() == Some(NO_FUNCTION) {
            ApiError::new(
                codes::RESOURCE_NOT_FOUND,
                format!("No policy found for: {arn}"),
            )
        } else {
            error
        }
    })?;
    Ok(())
}

pub(super) async fn get(
    cx: &Context,
    input: GetPolicyRequest,
) -> Result<GetPolicyResponse, ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    let found = read_or(cx, &function, NOT_FOUND).await?;
    let (policy, revision_id) = to_output(&found, &function)?;
    Ok(GetPolicyResponse {
        policy: Some(policy.text()),
        revision_id,
    })
}

pub(super) async fn get_document(
    cx: &Context,
    input: GetResourcePolicyRequest,
) -> Result<GetResourcePolicyResponse, ApiError> {
    let function = resource(cx, &input.resource_arn)?;
    let found = read_or(cx, &function, NOT_FOUND).await?;
    let (policy, revision_id) = to_output(&found, &function)?;
    Ok(GetResourcePolicyResponse {
        policy: Some(policy.text()),
        revision_id,
    })
}

pub(super) async fn put_document(
    cx: &Context,
    input: PutResourcePolicyRequest,
) -> Result<PutResourcePolicyResponse, ApiError> {
    let function = resource(cx, &input.resource_arn)?;
    let text = input.policy;
    let policy = Policy::parse(&text, &function.arn(&cx.region)).map_err(api_error)?;
    let replaced = FunctionSettingsChange::SetPolicy {
        qualifier: function.qualifier.clone(),
        policy: Some(Box::new(policy)),
        revision_id: input.revision_id,
    };
    let changed = change(cx, &function, replaced).await;
    let changed = changed.map_err(|error| if_missing(error, NOT_FOUND))?;
    let (policy, revision_id) = to_output(&changed, &function)?;
    Ok(PutResourcePolicyResponse {
        policy: Some(policy.text()),
        revision_id,
    })
}

pub(super) async fn delete_document(
    cx: &Context,
    input: DeleteResourcePolicyRequest,
) -> Result<(), ApiError> {
    let function = resource(cx, &input.resource_arn)?;
    let removed = FunctionSettingsChange::SetPolicy {
        qualifier: function.qualifier.clone(),
        policy: None,
        revision_id: input.revision_id,
    };
    let removed = change(cx, &function, removed).await;
    removed.map_err(|error| if_missing(error, NOT_FOUND))?;
    Ok(())
}

/// Returns the function that an ARN names, with its version or alias.
fn resource(cx: &Context, arn: &str) -> Result<FunctionRef, ApiError> {
    if Arn::parts(arn).type_and_id().0 == "runtime" {
        return Err(unsupported("resource policies of runtimes"));
    }
    let function = function_named(cx, arn, None)?;
    Ok(FunctionRef {
        qualifier: policy_key(&function),
        ..function
    })
}

/// Returns the qualifier under which a resource policy is stored. It is `None` for `$LATEST`, which
/// shares the policy of the unqualified function.
fn policy_key(function: &FunctionRef) -> Option<Qualifier> {
    let latest = Qualifier::Version(Version::Latest);
    function.qualifier.clone().filter(|q| *q != latest)
}

/// Returns the policy, and the revision of its function, version or alias.
fn to_output<'f>(
    found: &'f Function,
    function: &FunctionRef,
) -> Result<(&'f Policy, Option<String>), ApiError> {
    let qualifier = function.qualifier.as_ref();
    let policy = found.policy(qualifier);
    let policy = policy.ok_or_else(|| ApiError::new(codes::RESOURCE_NOT_FOUND, NOT_FOUND))?;
    let revision_id = found.revision_of(qualifier).map(str::to_owned);
    Ok((policy, revision_id))
}
