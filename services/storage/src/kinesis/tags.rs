//! The tags of streams and of their consumers.

use std::collections::BTreeMap;

use hearth_kinesis::model::{
    AddTagsToStreamInput, ListTagsForResourceInput, ListTagsForStreamInput,
    RemoveTagsFromStreamInput, TagResourceInput, UntagResourceInput,
};
use serde_json::{Value, json};

use super::selector::{ConsumerSelector, StreamSelector};
use super::{KinesisError, OperationResult, Request, Stream, consumers, exceeded, page_size};

const TAGS_MAX: usize = 50;

pub(super) type Tags = BTreeMap<String, String>;

pub(super) fn extend(tags: &mut Tags, added: Option<&Tags>) -> Result<(), KinesisError> {
    tags.extend(added.cloned().unwrap_or_default());
    if tags.len() > TAGS_MAX {
        return Err(exceeded(format!("A resource has at most {TAGS_MAX} tags.")));
    }
    Ok(())
}

/// Returns the tags of the consumer with this ARN, or else those of the stream.
fn of_resource<'s>(
    request: &Request<'_, '_>,
    stream: &'s mut Stream,
    arn: &str,
) -> Result<&'s mut Tags, KinesisError> {
    if arn.split('/').nth(2).is_none() {
        return Ok(&mut stream.tags);
    }
    let (name, _) = consumers::find(request, stream, ConsumerSelector::from_arn(arn))?;
    Ok(stream.consumer_tags.entry(name).or_default())
}

fn describe<'t>(tags: impl Iterator<Item = (&'t String, &'t String)>) -> Value {
    tags.map(|(key, value)| json!({ "Key": key, "Value": value }))
        .collect()
}

pub(super) fn add(request: &Request<'_, '_>, input: &AddTagsToStreamInput) -> OperationResult {
    request.change(input, |stream| extend(&mut stream.tags, Some(&input.tags)))
}

pub(super) fn remove(
    request: &Request<'_, '_>,
    input: &RemoveTagsFromStreamInput,
) -> OperationResult {
    request.change(input, |stream| {
        stream.tags.retain(|key, _| !input.tag_keys.contains(key));
        Ok(())
    })
}

pub(super) fn list(request: &Request<'_, '_>, input: &ListTagsForStreamInput) -> OperationResult {
    let (_, stream) = request.stream(input)?;
    let after = input.exclusive_start_tag_key.as_ref();
    let mut rest = stream.tags.iter().filter(|(key, _)| Some(*key) > after);
    let page = describe(rest.by_ref().take(page_size(input.limit, TAGS_MAX)));
    Ok(json!({ "Tags": page, "HasMoreTags": rest.next().is_some() }))
}

pub(super) fn tag_resource(request: &Request<'_, '_>, input: &TagResourceInput) -> OperationResult {
    let arn = &input.resource_arn;
    request.change(StreamSelector::from_arn(arn), |stream| {
        extend(of_resource(request, stream, arn)?, Some(&input.tags))
    })
}

pub(super) fn untag_resource(
    request: &Request<'_, '_>,
    input: &UntagResourceInput,
) -> OperationResult {
    let arn = &input.resource_arn;
    request.change(StreamSelector::from_arn(arn), |stream| {
        of_resource(request, stream, arn)?.retain(|key, _| !input.tag_keys.contains(key));
        Ok(())
    })
}

pub(super) fn list_for_resource(
    request: &Request<'_, '_>,
    input: &ListTagsForResourceInput,
) -> OperationResult {
    let arn = &input.resource_arn;
    let (_, mut stream) = request.stream(StreamSelector::from_arn(arn))?;
    Ok(json!({ "Tags": describe(of_resource(request, &mut stream, arn)?.iter()) }))
}
