//! The number of sandboxes that a published version may have: Put- and GetFunctionScalingConfig,
//! for functions with a capacity provider. The minimum is the version's provisioned concurrency.
//! The maximum applies at each gateway (`invoke/line/starts.rs`).

use hearth_aws_protocol::ApiError;
use hearth_core::control::VersionChange;
use hearth_core::function::Function;
use hearth_core::ids::Version;
use hearth_core::name::{FunctionRef, Qualifier};
use hearth_core::provider::NO_PROVIDER;
use hearth_core::versions::Scaling;
use hearth_kit::Context;

use super::attached::check_shared;
use super::documents;
use super::provisioned::provisioned;
use crate::control::change_versions;
use crate::names::{unqualified, unsigned};
use crate::{
    FunctionScalingConfig, GetFunctionScalingConfigRequest, GetFunctionScalingConfigResponse,
    PutFunctionScalingConfigRequest, PutFunctionScalingConfigResponse, codes,
};

pub(super) async fn put(
    cx: &Context,
    input: PutFunctionScalingConfigRequest,
) -> Result<PutFunctionScalingConfigResponse, ApiError> {
    let (function, version) = named(cx, &input.function_name, &input.qualifier)?;
    let scaling = input.function_scaling_config.map(|config| Scaling {
        min: config.min_execution_environments.map(unsigned),
        max: config.max_execution_environments.map(unsigned),
    });
    let min = scaling.and_then(|scaling| scaling.min);
    if min.is_some_and(|min| min > 0) {
        check_shared(cx, &function, "Provisioned concurrency").await?;
    }
    let change = VersionChange::Scale { version, scaling };
    let changed = change_versions(cx, &function, change).await?;
    let state = changed.versions.get(&version);
    Ok(PutFunctionScalingConfigResponse {
        function_state: state.and_then(|version| documents::state(&version.state).0),
    })
}

pub(super) async fn get(
    cx: &Context,
    input: GetFunctionScalingConfigRequest,
) -> Result<GetFunctionScalingConfigResponse, ApiError> {
    let (function, version) = named(cx, &input.function_name, &input.qualifier)?;
    let (found, status) = provisioned(cx, &function).await?;
    check_provider(&found)?;
    let Some(published) = found.versions.get(&version) else {
        return Err(missing(cx, &function, &input.qualifier));
    };
    let available = status.get(&version).map_or(0, |status| status.available);
    let applied = published.scaling.map(|scaling| Scaling {
        min: scaling.min.map(|min| min.min(available)),
        ..scaling
    });
    Ok(GetFunctionScalingConfigResponse {
        function_arn: Some(function.arn(&cx.region) + &format!(":{}", input.qualifier)),
        applied_function_scaling_config: applied.map(to_output),
        requested_function_scaling_config: published.scaling.map(to_output),
    })
}

/// Returns the function, and the number of the version that the request names.
fn named(cx: &Context, name: &str, qualifier: &str) -> Result<(FunctionRef, u64), ApiError> {
    let function = unqualified(cx, name)?;
    match qualifier.parse() {
        Ok(Qualifier::Version(Version::Number(version))) => Ok((function, version)),
        // Anything but a published version is reported as missing.
        Ok(_) | Err(_) => Err(missing(cx, &function, qualifier)),
    }
}

fn missing(cx: &Context, function: &FunctionRef, qualifier: &str) -> ApiError {
    let arn = function.arn(&cx.region);
    ApiError::new(
        codes::RESOURCE_NOT_FOUND,
        format!("Function not found: {arn}:{qualifier}"),
    )
}

/// Checks that the function has a capacity provider. "Sets the scaling configuration for a Lambda
/// Managed Instances function."
fn check_provider(function: &Function) -> Result<(), ApiError> {
    match function.latest.config.provider() {
        Some(_) => Ok(()),
        None => Err(ApiError::new(codes::INVALID_PARAMETER_VALUE, NO_PROVIDER)),
    }
}

fn to_output(scaling: Scaling) -> FunctionScalingConfig {
    let number = |n: Option<u32>| n.and_then(|n| i32::try_from(n).ok());
    FunctionScalingConfig {
        min_execution_environments: number(scaling.min),
        max_execution_environments: number(scaling.max),
    }
}
