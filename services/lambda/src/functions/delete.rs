//! DeleteFunction.

use hearth_aws_protocol::ApiError;
use hearth_core::control::{ControlRequest, VersionChange};
use hearth_core::ids::Version;
use hearth_core::name::{FunctionRef, Qualifier};
use hearth_kit::Context;
use hearth_routing::FunctionKey;

use crate::control::control;
use crate::errors::invalid;
use crate::names::{function_named, owned};
use crate::part::lambda;
use crate::{DeleteFunctionRequest, DeleteFunctionResponse};

/// The HTTP status of a successful DeleteFunction. AWS responds with 204 ("204: the function was
/// deleted"), although its API model says 200.
const DELETED: i32 = 204;

pub(crate) async fn handle(
    cx: &Context,
    input: DeleteFunctionRequest,
) -> Result<DeleteFunctionResponse, ApiError> {
    let name = input.function_name.as_str();
    let named = function_named(cx, name, input.qualifier.as_deref())?;
    // Drop the qualifier, because the error for a missing function names the function without it.
    let function = FunctionRef {
        qualifier: None,
        ..named.clone()
    };
    match named.qualifier {
        None => delete(cx, &function).await?,
        Some(Qualifier::Version(Version::Latest)) => {
            return Err(invalid(
                "$LATEST version cannot be deleted without deleting the function.",
            ));
        }
        Some(Qualifier::Version(Version::Number(version))) => {
            let (account, name) = owned(&function);
            let request = ControlRequest::ChangeVersions {
                account,
                name,
                change: VersionChange::Delete { version },
            };
            control(cx, &request, &function).await?;
        }
        Some(Qualifier::Alias(_)) => {
            return Err(invalid("Deletion of aliases is not currently supported."));
        }
    }
    Ok(DeleteFunctionResponse {
        status_code: Some(DELETED),
    })
}

pub(crate) async fn delete(cx: &Context, function: &FunctionRef) -> Result<(), ApiError> {
    let (account, name) = owned(function);
    let key = FunctionKey {
        account: account.clone(),
        name: name.clone(),
    };
    let request = ControlRequest::DeleteFunction { account, name };
    let before = lambda(cx).functions.catalog.find(&key);
    control(cx, &request, function).await?;
    lambda(cx)
        .functions
        .catalog
        .mark_deleted(&key, before.as_ref());
    Ok(())
}
