//! GetFunction and GetFunctionConfiguration.

use hearth_aws_protocol::ApiError;
use hearth_core::function::Function;
use hearth_core::ids::Version;
use hearth_core::name::{FunctionRef, Qualifier};
use hearth_kit::Context;
use hearth_routing::not_found;

use super::super::documents;
use super::super::errors::api_error;
use crate::control::read;
use crate::names::function_named;
use crate::part::lambda;
use crate::{
    Concurrency, FunctionCodeLocation, FunctionConfiguration, GetFunctionConfigurationRequest,
    GetFunctionRequest, GetFunctionResponse, TagsError, authority, keys,
};

pub(crate) async fn function(
    cx: &Context,
    input: GetFunctionRequest,
) -> Result<GetFunctionResponse, ApiError> {
    let name = function_named(cx, &input.function_name, input.qualifier.as_deref())?;
    let (function, version) = qualified(cx, &name).await?;
    let snapshot = function.version(version).unwrap_or(&function.latest);
    let location = match &snapshot.code.image {
        Some(uri) => documents::image_location(uri, snapshot.code.digest),
        None => {
            let digest = snapshot.code.digest;
            let location = lambda(cx).code.links.sign_url(
                &cx.urls().service("lambda"),
                cx.account(),
                &digest,
                cx.platform.unix_ms(),
            );
            FunctionCodeLocation {
                repository_type: Some("S3".to_owned()),
                location: Some(location),
                source_kms_key_arn: snapshot.code.kms_key.clone(),
                ..FunctionCodeLocation::default()
            }
        }
    };
    let concurrency = concurrency(&function, name.qualifier.as_ref());
    let region = &cx.region;
    let configuration =
        documents::qualified_document(&function, version, region, name.qualifier.as_ref());
    let rejection = authority::check_tags(cx, &name).err();
    let tags = Some(function.tags).filter(|tags| !tags.is_empty() && rejection.is_none());
    Ok(GetFunctionResponse {
        configuration: Some(keys::redact(cx, configuration).await?),
        code: Some(location),
        tags,
        tags_error: rejection.map(|error| TagsError {
            error_code: Some(error.code().name.to_owned()),
            message: Some(error.message().to_owned()),
        }),
        concurrency,
    })
}

/// Returns the function's reserved concurrency. AWS does not return it if the request names a
/// version or an alias, even `$LATEST`: "If Qualifier is specified, GetFunction will return nil for
/// Concurrency" (Terraform's provider).
fn concurrency(function: &Function, qualifier: Option<&Qualifier>) -> Option<Concurrency> {
    let reserved = function.reserved_concurrency;
    let reserved = reserved.filter(|_| qualifier.is_none())?;
    Some(Concurrency {
        reserved_concurrent_executions: Some(i32::try_from(reserved).ok()?),
    })
}

pub(crate) async fn configuration(
    cx: &Context,
    input: GetFunctionConfigurationRequest,
) -> Result<FunctionConfiguration, ApiError> {
    let name = function_named(cx, &input.function_name, input.qualifier.as_deref())?;
    let (function, version) = qualified(cx, &name).await?;
    let document =
        documents::qualified_document(&function, version, &cx.region, name.qualifier.as_ref());
    keys::redact(cx, document).await
}

/// Returns the function and the version that the qualifier names. For an alias, this is its primary
/// version, regardless of routing weights.
async fn qualified(cx: &Context, name: &FunctionRef) -> Result<(Function, Version), ApiError> {
    let function = read(cx, name).await?;
    match function.version_named(name.qualifier.as_ref()) {
        Some(version) => Ok((function, version)),
        None => Err(api_error(not_found(name, &cx.region))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_concurrency_is_shown_without_a_qualifier_alone() {
        let found = Function {
            reserved_concurrency: Some(0),
            ..crate::testing::function("f", 1)
        };
        let output = |qualifier: Option<&str>| {
            let qualifier: Option<Qualifier> = qualifier.map(|text| text.parse().unwrap());
            concurrency(&found, qualifier.as_ref())
        };
        let reserved = output(None).unwrap();
        assert_eq!(reserved.reserved_concurrent_executions, Some(0));
        for qualifier in ["$LATEST", "1", "live"] {
            assert!(output(Some(qualifier)).is_none(), "{qualifier}");
        }
    }
}
