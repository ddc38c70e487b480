//! PublishVersion and ListVersionsByFunction.

use hearth_aws_protocol::ApiError;
use hearth_core::control::{ControlRequest, VersionChange};
use hearth_core::function::Function;
use hearth_core::ids::Version;
use hearth_core::name::FunctionRef;
use hearth_kit::Context;

use super::{documents, keys, page};
use crate::control::{control_function, read};
use crate::names::{owned, unqualified};
use crate::{
    FunctionConfiguration, ListVersionsByFunctionRequest, ListVersionsByFunctionResponse,
    PublishVersionRequest,
};

pub(super) async fn publish(
    cx: &Context,
    input: PublishVersionRequest,
) -> Result<FunctionConfiguration, ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let PublishVersionRequest {
        code_sha256,
        description,
        revision_id,
        ..
    } = input;
    let change = match input.publish_to {
        Some(_) => VersionChange::PublishLatest {
            code_sha256,
            description,
            revision_id,
        },
        None => VersionChange::Publish {
            code_sha256,
            description,
            revision_id,
        },
    };
    apply(cx, &function, change).await
}

/// Publishes the result of a creation or update as `$LATEST.PUBLISHED`.
pub(super) async fn publish_latest(
    cx: &Context,
    function: &FunctionRef,
    changed: &Function,
) -> Result<FunctionConfiguration, ApiError> {
    let change = VersionChange::PublishLatest {
        code_sha256: Some(changed.latest.code.code_sha256()),
        description: None,
        revision_id: None,
    };
    apply(cx, function, change).await
}

/// Applies a change that publishes a version, and describes that version.
async fn apply(
    cx: &Context,
    function: &FunctionRef,
    change: VersionChange,
) -> Result<FunctionConfiguration, ApiError> {
    let is_numbered = matches!(change, VersionChange::Publish { .. });
    let (account, name) = owned(function);
    let request = ControlRequest::ChangeVersions {
        account,
        name,
        change,
    };
    let published = control_function(cx, &request, function).await?;
    let version = if is_numbered {
        Version::Number(published.last_version)
    } else {
        Version::LATEST_PUBLISHED
    };
    keys::redact(
        cx,
        documents::version_document(&published, version, &cx.region),
    )
    .await
}

pub(super) async fn list(
    cx: &Context,
    input: ListVersionsByFunctionRequest,
) -> Result<ListVersionsByFunctionResponse, ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let after = input.marker.as_deref().map(page::from_marker).transpose()?;
    let found = read(cx, &function).await?;
    let all = versions_after(&found, after);
    let documents = all.map(|version| {
        let document = documents::version_document(&found, version, &cx.region);
        (version.to_string(), documents::to_list_item(document))
    });
    let (versions, next_marker) = page::paginate(documents, page::size(input.max_items));
    Ok(ListVersionsByFunctionResponse {
        next_marker,
        versions: Some(keys::redact_all(cx, versions).await?),
    })
}

/// Returns `$LATEST`, then the published versions, without the versions up to `after`.
pub(super) fn versions_after(
    function: &Function,
    after: Option<Version>,
) -> impl Iterator<Item = Version> + use<> {
    let first = after.is_none().then_some(Version::Latest);
    let after = match after {
        Some(Version::Number(number)) => number,
        Some(Version::Latest) | None => 0,
    };
    let numbers: Vec<u64> = function.versions.keys().copied().collect();
    let published = numbers.into_iter().filter(move |n| *n > after);
    first.into_iter().chain(published.map(Version::Number))
}
