//! Function settings that are separate from its configuration: the Put and Get operations of
//! FunctionRecursionConfig and RuntimeManagementConfig. Runtime management settings have no effect
//! in Hearth yet.

use hearth_aws_protocol::ApiError;
use hearth_core::attached::{FunctionSettingsChange, LATEST, RuntimeManagement};
use hearth_core::function::{Function, PackageType};
use hearth_core::name::{FunctionRef, Qualifier};
use hearth_kit::Context;

use super::attached::change;
use super::documents;
use super::errors::api_error;
use crate::control::read;
use crate::errors::invalid;
use crate::names::{function_named, unqualified};
use crate::{
    GetFunctionRecursionConfigRequest, GetFunctionRecursionConfigResponse,
    GetRuntimeManagementConfigRequest, GetRuntimeManagementConfigResponse,
    PutFunctionRecursionConfigRequest, PutFunctionRecursionConfigResponse,
    PutRuntimeManagementConfigRequest, PutRuntimeManagementConfigResponse,
};

const AUTO: &str = "Auto";
const MANUAL: &str = "Manual";

pub(super) async fn put_recursion(
    cx: &Context,
    input: PutFunctionRecursionConfigRequest,
) -> Result<PutFunctionRecursionConfigResponse, ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let allow = input.recursive_loop == "Allow";
    let changed = change(
        cx,
        &function,
        FunctionSettingsChange::SetRecursion { allow },
    )
    .await?;
    Ok(PutFunctionRecursionConfigResponse {
        recursive_loop: Some(recursion(&changed)),
    })
}

pub(super) async fn get_recursion(
    cx: &Context,
    input: GetFunctionRecursionConfigRequest,
) -> Result<GetFunctionRecursionConfigResponse, ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let found = read(cx, &function).await?;
    Ok(GetFunctionRecursionConfigResponse {
        recursive_loop: Some(recursion(&found)),
    })
}

fn recursion(function: &Function) -> String {
    let output = if function.attached.allows_recursion {
        "Allow"
    } else {
        "Terminate"
    };
    output.to_owned()
}

pub(super) async fn put_management(
    cx: &Context,
    input: PutRuntimeManagementConfigRequest,
) -> Result<PutRuntimeManagementConfigResponse, ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    check_version(&function)?;
    let found = found(cx, &function).await?;
    let management = RuntimeManagement {
        update_on: input.update_runtime_on,
        runtime_version_arn: input.runtime_version_arn,
    };
    check_management(&found, &management, &cx.region)?;
    let set = FunctionSettingsChange::SetRuntimeManagement {
        qualifier: function.qualifier.clone(),
        management,
    };
    let changed = change(cx, &function, set).await?;
    let (update_runtime_on, runtime_version_arn) = managed(&changed, &function);
    Ok(PutRuntimeManagementConfigResponse {
        update_runtime_on: Some(update_runtime_on),
        function_arn: Some(function.arn(&cx.region)),
        runtime_version_arn,
    })
}

pub(super) async fn get_management(
    cx: &Context,
    input: GetRuntimeManagementConfigRequest,
) -> Result<GetRuntimeManagementConfigResponse, ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    check_version(&function)?;
    let found = found(cx, &function).await?;
    let (update_runtime_on, runtime_version_arn) = managed(&found, &function);
    Ok(GetRuntimeManagementConfigResponse {
        update_runtime_on: Some(update_runtime_on),
        function_arn: Some(function.arn(&cx.region)),
        runtime_version_arn,
    })
}

/// Checks the version. "This can be $LATEST or a published version number."
fn check_version(function: &FunctionRef) -> Result<(), ApiError> {
    match &function.qualifier {
        Some(Qualifier::Alias(_)) => Err(invalid(
            "Runtime management is of versions. Specify $LATEST or a published version number as the qualifier.",
        )),
        Some(Qualifier::Version(_)) | None => Ok(()),
    }
}

async fn found(cx: &Context, function: &FunctionRef) -> Result<Function, ApiError> {
    let found = read(cx, function).await?;
    let qualifier = function.qualifier.as_ref();
    found
        .check_qualifier_exists(qualifier, &cx.region)
        .map_err(api_error)?;
    Ok(found)
}

/// Validates a runtime management setting. Hearth has only one version of each runtime, so no other
/// version can be pinned.
fn check_management(
    function: &Function,
    management: &RuntimeManagement,
    region: &str,
) -> Result<(), ApiError> {
    let config = &function.latest.config;
    let rejected = |text: String| Err(invalid(text));
    if config.package_type == PackageType::Image {
        return rejected(
            "Runtime management is not supported for functions created with container images."
                .to_owned(),
        );
    }
    match (&*management.update_on, &management.runtime_version_arn) {
        (MANUAL, None) => {
            rejected("A RuntimeVersionArn is required with UpdateRuntimeOn Manual.".to_owned())
        }
        (MANUAL, Some(arn)) => {
            let runtime = config.runtime.as_deref().unwrap_or_default();
            let known = documents::runtime_version(runtime, region).runtime_version_arn;
            if known.as_ref() == Some(arn) {
                return Ok(());
            }
            rejected(format!(
                "The runtime version {arn} is not available for the runtime {runtime}."
            ))
        }
        (_, Some(_)) => {
            rejected("RuntimeVersionArn requires UpdateRuntimeOn to be Manual.".to_owned())
        }
        (_, None) => Ok(()),
    }
}

fn managed(function: &Function, named: &FunctionRef) -> (String, Option<String>) {
    let key = named.qualifier.as_ref().unwrap_or(&LATEST);
    match function.attached.runtime_management.get(key) {
        Some(managed) => (
            managed.update_on.clone(),
            managed.runtime_version_arn.clone(),
        ),
        None => (AUTO.to_owned(), None),
    }
}
