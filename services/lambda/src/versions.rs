//! PublishVersion and ListVersionsByFunction.

use hearth_aws_protocol::ApiError;
use hearth_core::control::{ControlRequest, VersionChange};
use hearth_core::function::Function;
use hearth_core::ids::Version;
use hearth_kit::Context;

use super::errors::unsupported;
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
    if input.publish_to.is_some() {
        return Err(unsupported("publishing to $LATEST.PUBLISHED (PublishTo)"));
    }
    let function = unqualified(cx, &input.function_name)?;
    let (account, name) = owned(&function);
    let request = ControlRequest::ChangeVersions {
        account,
        name,
        change: VersionChange::Publish {
            code_sha256: input.code_sha256,
            description: input.description,
            revision_id: input.revision_id,
        },
    };
    let published = control_function(cx, &request, &function).await?;
    let newest = Version::Number(published.last_version);
    keys::redact(
        cx,
        documents::version_document(&published, newest, &cx.region),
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
