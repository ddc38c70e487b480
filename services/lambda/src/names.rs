//! The naming of functions in requests: by name, partial ARN or ARN, with or without a qualifier.

use hearth_aws_protocol::ApiError;
use hearth_core::ids::{AccountId, Version};
use hearth_core::name::{FunctionName, FunctionRef, NameScope, Qualifier};
use hearth_kit::Context;

use crate::errors::{api_error, invalid};

/// Returns the function that a request names, of any account. `authority` has checked that the
/// caller may use a function of another account.
pub(crate) fn function_named(
    cx: &Context,
    name: &str,
    qualifier: Option<&str>,
) -> Result<FunctionRef, ApiError> {
    resolve(cx.account(), &cx.region, name, qualifier)
}

/// Parses a function's name or ARN into a reference to a function of any account. `account` is used
/// if the name does not specify one.
pub(crate) fn resolve(
    account: &AccountId,
    region: &str,
    name: &str,
    qualifier: Option<&str>,
) -> Result<FunctionRef, ApiError> {
    let scope = NameScope {
        region: region.to_owned(),
        account: account.clone(),
    };
    FunctionRef::resolve(name, qualifier, &scope).map_err(api_error)
}

/// Parses the function name of an operation that accepts no qualifier. `$LATEST` is allowed,
/// because it means the function itself.
pub(crate) fn unqualified(cx: &Context, name: &str) -> Result<FunctionRef, ApiError> {
    without_qualifier(function_named(cx, name, None)?)
}

pub(crate) fn without_qualifier(function: FunctionRef) -> Result<FunctionRef, ApiError> {
    match function.qualifier {
        None | Some(Qualifier::Version(Version::Latest)) => Ok(FunctionRef {
            qualifier: None,
            ..function
        }),
        Some(Qualifier::Version(Version::Number(_)) | Qualifier::Alias(_)) => Err(functions_only()),
    }
}

/// Returns the error for a qualifier that is not allowed.
pub(crate) fn functions_only() -> ApiError {
    invalid(
        "This operation is permitted on Lambda functions only. Aliases and versions do not support this operation. Please specify either a function name or an unqualified function ARN.",
    )
}

/// Returns the function's name for a request to the controllers.
pub(crate) fn owned(function: &FunctionRef) -> (AccountId, FunctionName) {
    (function.account.clone(), function.name.clone())
}

/// Converts an integer from a request to `u32`. Validation against the API model has already
/// rejected negative values.
pub(crate) fn unsigned(value: i32) -> u32 {
    u32::try_from(value).unwrap_or(0)
}
