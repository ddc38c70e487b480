//! Reserved concurrency: Put-, Get- and DeleteFunctionConcurrency. The controllers check the
//! limits.

use hearth_aws_protocol::ApiError;
use hearth_core::control::ControlRequest;
use hearth_core::function::Function;
use hearth_core::ids::Version;
use hearth_core::name::{FunctionRef, Qualifier};
use hearth_kit::Context;

use crate::control::{control_function, read};
use crate::names::{function_named, functions_only, owned, unqualified, unsigned};
use crate::{
    Concurrency, DeleteFunctionConcurrencyRequest, GetFunctionConcurrencyRequest,
    GetFunctionConcurrencyResponse, PutFunctionConcurrencyRequest,
};

pub(super) async fn put(
    cx: &Context,
    input: PutFunctionConcurrencyRequest,
) -> Result<Concurrency, ApiError> {
    let function = to_change(function_named(cx, &input.function_name, None)?)?;
    let reserved = Some(unsigned(input.reserved_concurrent_executions));
    let changed = set(cx, &function, reserved).await?;
    Ok(Concurrency {
        reserved_concurrent_executions: to_output(&changed),
    })
}

pub(super) async fn delete(
    cx: &Context,
    input: DeleteFunctionConcurrencyRequest,
) -> Result<(), ApiError> {
    let function = to_change(function_named(cx, &input.function_name, None)?)?;
    set(cx, &function, None).await?;
    Ok(())
}

pub(super) async fn get(
    cx: &Context,
    input: GetFunctionConcurrencyRequest,
) -> Result<GetFunctionConcurrencyResponse, ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let found = read(cx, &function).await?;
    Ok(GetFunctionConcurrencyResponse {
        reserved_concurrent_executions: to_output(&found),
    })
}

/// Validates the function reference of a request that changes reserved concurrency. Every qualifier
/// is rejected, including `$LATEST`.
///
/// The returned reference has the qualifier `$LATEST`, because AWS includes it in the error for a
/// missing function after a change, though not after a read.
fn to_change(function: FunctionRef) -> Result<FunctionRef, ApiError> {
    if function.qualifier.is_some() {
        return Err(functions_only());
    }
    Ok(FunctionRef {
        qualifier: Some(Qualifier::Version(Version::Latest)),
        ..function
    })
}

async fn set(
    cx: &Context,
    function: &FunctionRef,
    reserved: Option<u32>,
) -> Result<Function, ApiError> {
    let (account, name) = owned(function);
    let request = ControlRequest::SetReservedConcurrency {
        account,
        name,
        reserved,
    };
    control_function(cx, &request, function).await
}

fn to_output(function: &Function) -> Option<i32> {
    function
        .reserved_concurrency
        .and_then(|n| i32::try_from(n).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_qualifier(qualifier: Option<&str>) -> Result<String, String> {
        let function = FunctionRef {
            account: "000000000000".parse().unwrap(),
            name: "f".parse().unwrap(),
            qualifier: qualifier.map(|text| text.parse().unwrap()),
        };
        let named = to_change(function).map_err(|error| error.message().to_owned());
        named.map(|function| function.arn("r"))
    }

    #[test]
    fn a_change_reports_a_missing_function_with_latest() {
        let arn = "arn:aws:lambda:r:000000000000:function:f:$LATEST";
        assert_eq!(parse_qualifier(None).as_deref(), Ok(arn));
    }

    #[test]
    fn a_change_takes_no_qualifier() {
        for qualifier in ["$LATEST", "1", "live"] {
            let rejected = parse_qualifier(Some(qualifier)).unwrap_err();
            assert!(rejected.starts_with("This operation is permitted on Lambda functions only."));
        }
    }
}
