//! Tags of groups and destinations: TagResource, UntagResource, ListTagsForResource, and the older
//! operations that name groups by name.

use hearth_kit::Context;
use std::collections::{BTreeMap, BTreeSet};

use crate::{
    ListTagsForResourceRequest, ListTagsForResourceResponse, ListTagsLogGroupRequest,
    ListTagsLogGroupResponse, TagLogGroupRequest, TagResourceRequest, UntagLogGroupRequest,
    UntagResourceRequest, codes,
};
use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::limits::TAGS_MAX;
use hearth_core::logs::{GroupIdentifier, GroupName, LogArn, LogGroupChange};
use hearth_core::store::Stored;

use super::destinations::Destination;
use super::errors::{invalid, of_core};
use super::settings;
use super::vended::DeliveryDestination;

type Tags = BTreeMap<String, String>;

/// Returns the group that an ARN names, in either form of ARN.
fn by_arn(cx: &Context, arn: Option<&str>) -> Result<GroupName, ApiError> {
    let arn: LogArn = arn.unwrap_or_default().parse().map_err(of_core)?;
    if arn.stream.is_some() {
        return Err(invalid(format!("{arn} is not the ARN of a log group")));
    }
    let identifier = GroupIdentifier::Arn(arn);
    identifier.within(&cx.region, cx.account()).map_err(of_core)
}

fn by_name(name: Option<&str>) -> Result<GroupName, ApiError> {
    name.unwrap_or_default().parse().map_err(of_core)
}

async fn change(
    cx: &Context,
    name: GroupName,
    set: Option<Tags>,
    remove: Option<Vec<String>>,
) -> Result<(), ApiError> {
    let remove: BTreeSet<String> = remove.unwrap_or_default().into_iter().collect();
    let set = set.unwrap_or_default();
    settings::change(cx, name, LogGroupChange::Tag { set, remove }).await?;
    Ok(())
}

async fn tags(cx: &Context, name: GroupName) -> Result<Tags, ApiError> {
    let group = settings::group(cx, name).await?;
    group.check(cx).await?;
    Ok(group.agreed.map(|group| group.tags).unwrap_or_default())
}

/// Returns the kind and the name of a resource that is no group.
fn other(arn: Option<&str>) -> Option<(&str, &str)> {
    let (kind, name) = Arn::parse(arn?)?.resource.split_once(':')?;
    matches!(kind, "destination" | "delivery-destination").then_some((kind, name))
}

fn missing() -> ApiError {
    let text = "The specified resource does not exist.";
    ApiError::new(codes::RESOURCE_NOT_FOUND, text)
}

/// Changes the tags of a document.
async fn change_document<T: Stored>(
    cx: &Context,
    name: &str,
    (set, remove): (Tags, &[String]),
) -> Result<(), ApiError> {
    let changed = cx.update::<T, _>(name, |found| {
        found.tags.retain(|key, _| !remove.contains(key));
        found.tags.extend(set.clone());
        match found.tags.len() > TAGS_MAX {
            true => Err(invalid("Number of tags exceeds resource tag limit.")),
            false => Ok(()),
        }
    });
    changed.await?.ok_or_else(missing)
}

/// Returns the tags of a resource that is no group.
async fn tags_of_other(cx: &Context, (kind, name): (&str, &str)) -> Result<Tags, ApiError> {
    let tags = match kind {
        "destination" => {
            let found = cx.get::<Destination>(name).await?;
            found.map(|found| found.tags)
        }
        _ => {
            let found = cx.get::<DeliveryDestination>(name).await?;
            found.map(|found| found.tags)
        }
    };
    tags.ok_or_else(missing)
}

/// Changes the tags of a resource that is no group.
async fn change_other(
    cx: &Context,
    (kind, name): (&str, &str),
    set: Option<Tags>,
    remove: Option<Vec<String>>,
) -> Result<(), ApiError> {
    let (set, remove) = (set.unwrap_or_default(), remove.unwrap_or_default());
    match kind {
        "destination" => change_document::<Destination>(cx, name, (set, &remove)).await,
        _ => change_document::<DeliveryDestination>(cx, name, (set, &remove)).await,
    }
}

pub(super) async fn tag(cx: &Context, input: TagResourceRequest) -> Result<(), ApiError> {
    if let Some(other) = other(input.resource_arn.as_deref()) {
        return change_other(cx, other, input.tags, None).await;
    }
    let name = by_arn(cx, input.resource_arn.as_deref())?;
    change(cx, name, input.tags, None).await
}

pub(super) async fn untag(cx: &Context, input: UntagResourceRequest) -> Result<(), ApiError> {
    if let Some(other) = other(input.resource_arn.as_deref()) {
        return change_other(cx, other, None, input.tag_keys).await;
    }
    let name = by_arn(cx, input.resource_arn.as_deref())?;
    change(cx, name, None, input.tag_keys).await
}

pub(super) async fn list(
    cx: &Context,
    input: ListTagsForResourceRequest,
) -> Result<ListTagsForResourceResponse, ApiError> {
    let tags = match other(input.resource_arn.as_deref()) {
        Some(other) => tags_of_other(cx, other).await?,
        None => tags(cx, by_arn(cx, input.resource_arn.as_deref())?).await?,
    };
    Ok(ListTagsForResourceResponse { tags: Some(tags) })
}

pub(super) async fn tag_by_name(cx: &Context, input: TagLogGroupRequest) -> Result<(), ApiError> {
    let name = by_name(input.log_group_name.as_deref())?;
    change(cx, name, input.tags, None).await
}

pub(super) async fn untag_by_name(
    cx: &Context,
    input: UntagLogGroupRequest,
) -> Result<(), ApiError> {
    let name = by_name(input.log_group_name.as_deref())?;
    change(cx, name, None, input.tags).await
}

pub(super) async fn list_by_name(
    cx: &Context,
    input: ListTagsLogGroupRequest,
) -> Result<ListTagsLogGroupResponse, ApiError> {
    let name = by_name(input.log_group_name.as_deref())?;
    Ok(ListTagsLogGroupResponse {
        tags: Some(tags(cx, name).await?),
    })
}
