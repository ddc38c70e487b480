//! The requests to the controllers about functions.

use hearth_aws_protocol::ApiError;
use hearth_core::control::{ControlReply, ControlRequest, VersionChange};
use hearth_core::error::NO_FUNCTION;
use hearth_core::function::Function;
use hearth_core::name::FunctionRef;
use hearth_kit::Context;
use hearth_routing::FunctionKey;

use crate::codes;
use crate::errors::{self, api_error};
use crate::names::owned;
use crate::part::lambda;

/// Runs an operation on the controllers. If the reply contains a function, it is put into this
/// gateway's catalog before this returns, so that a client of this gateway reads its own writes.
/// `named` is the function to name in a 404 error.
pub(crate) async fn control(
    cx: &Context,
    request: &ControlRequest,
    named: &FunctionRef,
) -> Result<ControlReply, ApiError> {
    let key = FunctionKey::new(&named.account, &named.name);
    let before = lambda(cx).functions.catalog.find(&key);
    let reply = lambda(cx)
        .controllers
        .execute(request)
        .await
        .map_err(|error| match error.reason.as_deref() {
            // The controllers' message names the function without a qualifier, so rebuild the error
            // with the qualifier from the request.
            Some(NO_FUNCTION) => {
                api_error(hearth_routing::not_found(named, &cx.region)).with_reason(NO_FUNCTION)
            }
            _ => {
                let arn = named.arn(&cx.region);
                api_error(errors::translate_update_error(request, &arn, error))
            }
        })?;
    if let ControlReply::Function(function) = &reply {
        let functions = &lambda(cx).functions;
        functions.catalog.merge_response(function, before.as_ref());
        functions.lookups.mark_created(&key);
    }
    Ok(reply)
}

/// Like [`control`], but for operations whose reply is a function.
pub(crate) async fn control_function(
    cx: &Context,
    request: &ControlRequest,
    named: &FunctionRef,
) -> Result<Function, ApiError> {
    function_from_reply(control(cx, request, named).await?)
}

fn function_from_reply(reply: ControlReply) -> Result<Function, ApiError> {
    match reply {
        ControlReply::Function(function) => Ok(*function),
        // An earlier attempt of this request applied the change, but its response was lost, and the
        // function has been deleted since. Do not return a 404, because that would mean that
        // nothing was changed.
        ControlReply::Done => Err(ApiError::new(
            codes::SERVICE,
            "The function was deleted in the meantime.",
        )),
        ControlReply::Transacted(Err(_)) => Err(ApiError::new(
            codes::TOO_MANY_REQUESTS,
            "Something that the function names has just been changed. Try again.",
        )),
        other => Err(unexpected(&other)),
    }
}

/// Applies a change to the versions or aliases of an existing function.
pub(crate) async fn change_versions(
    cx: &Context,
    function: &FunctionRef,
    change: VersionChange,
) -> Result<Function, ApiError> {
    let (account, name) = owned(function);
    let request = ControlRequest::ChangeVersions {
        account,
        name,
        change,
    };
    control_function(cx, &request, function).await
}

pub(crate) fn unexpected(reply: &ControlReply) -> ApiError {
    let reply = reply.variant();
    tracing::error!(reply, "a controller gave an unexpected response");
    ApiError::new(codes::SERVICE, "The cluster gave an unexpected response.")
}

/// Returns the function as the controllers have it, with its environment.
pub(crate) async fn read(cx: &Context, function: &FunctionRef) -> Result<Function, ApiError> {
    let request = ControlRequest::GetFunction {
        account: function.account.clone(),
        name: function.name.clone(),
    };
    control_function(cx, &request, function).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_an_unexpected_response_the_name_alone_is_logged() {
        let function = crate::testing::function("f", 1);
        let functions = vec![function.clone()];
        let more = false;
        for (reply, expected) in [
            (ControlReply::Function(Box::new(function)), "Function"),
            (ControlReply::Functions { functions, more }, "Functions"),
            (ControlReply::Done, "Done"),
        ] {
            assert_eq!(reply.variant(), expected);
        }
    }

    #[test]
    fn a_change_to_a_function_deleted_since_is_no_rejection() {
        let function = crate::testing::function("f", 1);
        assert_eq!(
            function_from_reply(ControlReply::Done)
                .unwrap_err()
                .status(),
            500
        );
        assert!(function_from_reply(ControlReply::Function(Box::new(function))).is_ok());
    }
}
