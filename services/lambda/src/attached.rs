//! Shared helpers for the handlers of resources that belong to a function. Each such handler asks
//! the controllers to change the function that the request names.

use hearth_aws_protocol::ApiError;
use hearth_core::attached::FunctionSettingsChange;
use hearth_core::control::ControlRequest;
use hearth_core::error::{ErrorCode, NO_FUNCTION, NO_VERSION};
use hearth_core::function::Function;
use hearth_core::name::FunctionRef;
use hearth_core::tenant;
use hearth_kit::{Context, TransactionBuilder};

use super::errors::api_error;
use super::resources::with_documents;
use crate::codes;
use crate::control::{control_function, read};
use crate::names::owned;
use crate::part::lambda;

/// Applies a change to a resource of a function. If the function does not exist, the 404 error
/// names it in the same form as the request.
pub(super) async fn change(
    cx: &Context,
    function: &FunctionRef,
    change: FunctionSettingsChange,
) -> Result<Function, ApiError> {
    let plan = cx.in_account(&function.account).plan();
    change_with(cx, function, change, plan).await
}

/// Like `change`, but applies the change only if the conditions of the transaction `plan` hold.
pub(super) async fn change_with(
    cx: &Context,
    function: &FunctionRef,
    change: FunctionSettingsChange,
    plan: TransactionBuilder,
) -> Result<Function, ApiError> {
    let (account, name) = owned(function);
    let request = ControlRequest::ChangeAttached {
        account,
        name,
        change: Box::new(change),
    };
    control_function(cx, &with_documents(request, plan), function).await
}

/// Rejects the feature `what` if the function has tenant isolation, which does not support it. A
/// missing function is not an error here, because the caller's next step reports it.
pub(super) async fn check_shared(
    cx: &Context,
    function: &FunctionRef,
    what: &str,
) -> Result<(), ApiError> {
    // The qualifier can be ignored, because either all versions of a function isolate tenants, or
    // none does.
    let function = FunctionRef {
        qualifier: None,
        ..function.clone()
    };
    let found = lambda(cx)
        .functions
        .lookups
        .find(&function, lambda(cx).now())
        .await;
    let latest = match found {
        Ok(record) => record.find(None, 0),
        Err(error) if error.code == ErrorCode::NotFound => None,
        Err(error) => return Err(api_error(error)),
    };
    let isolates = latest.is_some_and(|version| version.isolates_tenants);
    tenant::check_shared(isolates, what).map_err(api_error)
}

/// Reads a function. If it does not exist, returns a 404 error with the message `missing`.
pub(super) async fn read_or(
    cx: &Context,
    function: &FunctionRef,
    missing: &str,
) -> Result<Function, ApiError> {
    let found = read(cx, function).await;
    found.map_err(|error| if_missing(error, missing))
}

/// If the function or its version was not found, replaces the error's message with `missing`, which
/// is AWS's message for the operation. Other errors are returned unchanged.
pub(super) fn if_missing(error: ApiError, missing: &str) -> ApiError {
    if matches!(error.reason(), Some(NO_FUNCTION | NO_VERSION)) {
        ApiError::new(codes::RESOURCE_NOT_FOUND, missing)
    } else {
        error
    }
}
