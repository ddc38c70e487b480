//! Tags of alarms and dashboards.

use std::collections::BTreeMap;

use hearth_core::Arn;
use hearth_core::store::Stored;
use hearth_kit::{Context, Error, Found};

use crate::documents::{Alarm, Dashboard, arn as arn_of_alarm};
use crate::model::{
    ListTagsForResourceInput, ListTagsForResourceOutput, Tag, TagResourceInput, TagResourceOutput,
    UntagResourceInput, UntagResourceOutput, codes,
};
use crate::{dashboards, invalid, unfit};

/// "The maximum number of tags you can associate with one resource is 50."
const TAGS_MAX: usize = 50;

type Tags = BTreeMap<String, String>;

/// Returns the tags with others added.
pub(crate) fn with(tags: &Tags, added: &[Tag]) -> Result<Tags, Error> {
    let mut tags = tags.clone();
    for tag in added {
        let key = tag.key.clone().unwrap_or_default();
        if key.to_ascii_lowercase().starts_with("aws:") {
            return Err(invalid("Tags that begin with aws: are reserved."));
        }
        tags.insert(key, tag.value.clone().unwrap_or_default());
    }
    match tags.len() > TAGS_MAX {
        true => Err(invalid(format!("A resource has at most {TAGS_MAX} tags."))),
        false => Ok(tags),
    }
}

/// The resource of an ARN.
enum Resource<'a> {
    Alarm(&'a str),
    Dashboard(&'a str),
}

/// Reads the ARN of a resource. Policies were asked about this ARN, so it must be the resource's
/// own.
fn resource<'a>(cx: &Context, arn: Option<&'a str>) -> Result<Resource<'a>, Error> {
    let given = arn.unwrap_or_default();
    let resource = Arn::parts(given).resource;
    if let Some(name) = resource.strip_prefix("alarm:")
        && given == arn_of_alarm(cx, name)
    {
        return Ok(Resource::Alarm(name));
    }
    let name = resource.strip_prefix("dashboard/");
    let name = name.filter(|name| given == dashboards::arn(cx, name));
    name.map(Resource::Dashboard)
        .ok_or_else(|| unfit(format!("The ARN {given} names no alarm or dashboard.")))
}

async fn change_of<T: Stored>(
    cx: &Context,
    name: &str,
    change: &(impl Fn(&Tags) -> Result<Tags, Error> + Sync),
) -> Result<(), Error> {
    let set = |found: &mut Found<T>| {
        found.tags = change(&found.tags)?;
        Ok(())
    };
    let changed = cx.update(name, set).await?;
    changed.ok_or_else(|| {
        let text = format!("The resource {name} does not exist.");
        Error::new(codes::RESOURCE_NOT_FOUND_EXCEPTION, text)
    })
}

async fn change(
    cx: &Context,
    arn: Option<&str>,
    change: impl Fn(&Tags) -> Result<Tags, Error> + Sync,
) -> Result<(), Error> {
    match resource(cx, arn)? {
        Resource::Alarm(name) => change_of::<Alarm>(cx, name, &change).await,
        Resource::Dashboard(name) => change_of::<Dashboard>(cx, name, &change).await,
    }
}

pub(crate) async fn tag_resource(
    cx: &Context,
    input: TagResourceInput,
) -> Result<TagResourceOutput, Error> {
    let added = input.tags.unwrap_or_default();
    let arn = input.resource_arn.as_deref();
    change(cx, arn, |tags| with(tags, &added)).await?;
    Ok(TagResourceOutput::default())
}

pub(crate) async fn untag_resource(
    cx: &Context,
    input: UntagResourceInput,
) -> Result<UntagResourceOutput, Error> {
    let removed = input.tag_keys.unwrap_or_default();
    let arn = input.resource_arn.as_deref();
    let without = |tags: &Tags| {
        let mut tags = tags.clone();
        tags.retain(|key, _| !removed.contains(key));
        Ok(tags)
    };
    change(cx, arn, without).await?;
    Ok(UntagResourceOutput::default())
}

/// Lists the tags of a resource. One that does not exist has none.
pub(crate) async fn list_tags_for_resource(
    cx: &Context,
    input: ListTagsForResourceInput,
) -> Result<ListTagsForResourceOutput, Error> {
    let tags = match resource(cx, input.resource_arn.as_deref())? {
        Resource::Alarm(name) => cx.get::<Alarm>(name).await?.map(|found| found.tags),
        Resource::Dashboard(name) => cx.get::<Dashboard>(name).await?.map(|found| found.tags),
    };
    let tags = tags.unwrap_or_default().into_iter();
    let tags = tags.map(|(key, value)| Tag {
        key: Some(key),
        value: Some(value),
    });
    Ok(ListTagsForResourceOutput {
        tags: Some(tags.collect()),
    })
}
