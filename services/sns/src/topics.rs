//! Topics: their lifecycle and their attributes.

use hearth_kit::{
    Context, Error, NewDocument, StoredDocument, TagError, TagRequest, TagRules, Tags, transact,
};

use crate::arn::{self, TopicArn};
use crate::attributes::{self, Attributes};
use crate::documents::{Subscription, TOPICS_MAX, Topic};
use crate::model::{
    CreateTopicInput, CreateTopicResponse, DeleteTopicInput, GetTopicAttributesInput,
    GetTopicAttributesResponse, ListTopicsInput, ListTopicsResponse, SetTopicAttributesInput,
    Topic as ShownTopic, codes,
};
use crate::{after, invalid, no_topic, policies};

/// The number of topics per page.
const PAGE: usize = 100;
/// The number of subscriptions that one transaction deletes.
const DELETED: usize = 200;

/// Returns the ARN of a topic of the caller's account.
pub(crate) fn arn_of(cx: &Context, name: &str) -> String {
    cx.arn("sns", name)
}

/// Reads the topic of an ARN.
pub(crate) async fn find(
    cx: &Context,
    member: &str,
    arn: &str,
) -> Result<(TopicArn, StoredDocument<Topic>), Error> {
    let arn = arn::topic(cx, member, arn)?;
    let found = arn.owner_context(cx).get::<Topic>(&arn.name).await?;
    Ok((arn, found.ok_or_else(no_topic)?))
}

fn is_name(name: &str, is_fifo: bool) -> bool {
    let stem = if is_fifo {
        name.strip_suffix(".fifo").unwrap_or_default()
    } else {
        name
    };
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    !stem.is_empty() && name.len() <= 256 && stem.bytes().all(is_plain)
}

/// Creates a topic. An existing topic is returned if it matches the request.
pub(crate) async fn create_topic(
    cx: &Context,
    input: CreateTopicInput,
) -> Result<CreateTopicResponse, Error> {
    if input
        .data_protection_policy
        .is_some_and(|policy| !policy.is_empty())
    {
        let text = "DataProtectionPolicy Reason: Hearth does not support message data protection";
        return Err(invalid(text));
    }
    let name = input.name;
    let request = input.attributes.unwrap_or_default();
    let mut requested = Attributes::new();
    for (attribute, value) in &request {
        let set = attributes::set_on_topic(&mut requested, attribute, value, true);
        set.map_err(|why| invalid(format!("Attributes Reason: {why}")))?;
    }
    if !is_name(&name, requested.contains_key("FifoTopic")) {
        return Err(invalid("Topic Name"));
    }
    let arn = arn_of(cx, &name);
    if let Some(policy) = requested.get("Policy") {
        policies::check(policy, &arn)?;
    }
    let tags = TAGS.create(input.tags)?;
    let topic = Topic {
        id: cx.uuid(),
        attributes: requested,
        deleted: 0,
    };
    transact!(cx, |plan| {
        if let Some(found) = cx.get::<Topic>(&name).await? {
            if !attributes::attributes_match(&found.value.attributes, &request, &topic.attributes) {
                let text = "Attributes Reason: Topic already exists with different attributes";
                return Err(invalid(text));
            }
            if !tags
                .iter()
                .all(|(key, value)| found.tags.get(key) == Some(value))
            {
                return Err(invalid(
                    "Tags Reason: Topic already exists with different tags",
                ));
            }
            return Ok(CreateTopicResponse {
                topic_arn: Some(arn),
            });
        }
        let full = Error::new(
            codes::TOPIC_LIMIT_EXCEEDED,
            "The account has too many topics.",
        );
        plan.require_fewer_than::<Topic>("", TOPICS_MAX, full);
        plan.create(NewDocument::new(&name, &topic).with_tags(&tags))?;
    })?;
    Ok(CreateTopicResponse {
        topic_arn: Some(arn),
    })
}

/// Deletes a topic with its subscriptions. A topic that does not exist is not an error.
pub(crate) async fn delete_topic(cx: &Context, input: DeleteTopicInput) -> Result<(), Error> {
    let arn = arn::topic(cx, "TopicArn", &input.topic_arn)?;
    let cx = &arn.owner_context(cx);
    let prefix = format!("{}/", arn.name);
    // The subscriptions are deleted first, so a recreated topic never has old ones.
    loop {
        let mut plan = cx.plan();
        let (found, _) = cx.scan::<Subscription>(&prefix, None, DELETED).await?;
        if found.is_empty() {
            break;
        }
        for one in &found {
            plan.remove::<Subscription>(&one.name);
        }
        cx.commit(plan).await?;
    }
    transact!(cx, |plan| {
        let Some(topic) = cx.get::<Topic>(&arn.name).await? else {
            return Ok(());
        };
        let text = "The topic gets new subscriptions. Try again.";
        let rejection = Error::new(codes::CONCURRENT_ACCESS, text);
        plan.require_none::<Subscription>(&prefix, rejection);
        plan.delete(&topic);
    })
}

pub(crate) async fn get_topic_attributes(
    cx: &Context,
    input: GetTopicAttributesInput,
) -> Result<GetTopicAttributesResponse, Error> {
    let (arn, found) = find(cx, "TopicArn", &input.topic_arn).await?;
    let cx = &arn.owner_context(cx);
    let (mut confirmed, mut pending) = (0_u64, 0_u64);
    let count = |one: StoredDocument<Subscription>| {
        if one.value.is_confirmed {
            confirmed += 1
        } else {
            pending += 1
        }
    };
    cx.each::<Subscription>(&format!("{}/", arn.name), count)
        .await?;
    let mut shown = attributes::derived_topic_attributes(
        &found.value.attributes,
        &arn_of(cx, &arn.name),
        arn.account.as_str(),
    );
    let counts = [
        ("SubscriptionsConfirmed", confirmed),
        ("SubscriptionsPending", pending),
        ("SubscriptionsDeleted", found.value.deleted),
    ];
    shown.extend(counts.map(|(name, count)| (name.to_owned(), count.to_string())));
    Ok(GetTopicAttributesResponse {
        attributes: Some(shown),
    })
}

pub(crate) async fn set_topic_attributes(
    cx: &Context,
    input: SetTopicAttributesInput,
) -> Result<(), Error> {
    let arn = arn::topic(cx, "TopicArn", &input.topic_arn)?;
    let name = input.attribute_name;
    let value = input.attribute_value.unwrap_or_default();
    let cx = &arn.owner_context(cx);
    if name == "Policy" && !value.is_empty() {
        policies::check(&value, &arn_of(cx, &arn.name))?;
    }
    let change = |found: &mut StoredDocument<Topic>| {
        let attributes = &mut found.value.attributes;
        attributes::set_on_topic(attributes, &name, &value, false).map_err(invalid)
    };
    let changed = cx.update(&arn.name, change).await?;
    changed.ok_or_else(no_topic)
}

pub(crate) async fn list_topics(
    cx: &Context,
    input: ListTopicsInput,
) -> Result<ListTopicsResponse, Error> {
    let after = after(input.next_token.as_deref())?;
    let show = |found: StoredDocument<Topic>| {
        Some(ShownTopic {
            topic_arn: Some(arn_of(cx, &found.name)),
        })
    };
    let (topics, next_token) = cx.list("", after, PAGE, show).await?;
    Ok(ListTopicsResponse {
        topics: Some(topics),
        next_token,
    })
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => {
        let text = "Could not complete request: tag quota of per resource exceeded";
        Error::new(codes::TAG_LIMIT_EXCEEDED, text)
    }
    TagError::Duplicate => invalid("Duplicated keys are not allowed."),
    _ => invalid(error.to_string()),
})
.with_unique_keys();

/// Changes or lists the tags of a topic.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    let arn = arn::topic(cx, "ResourceArn", &request.resource)?;
    let tags = arn
        .owner_context(cx)
        .apply_tags::<Topic>(&arn.name, &request)
        .await?;
    tags.ok_or_else(|| Error::new(codes::RESOURCE_NOT_FOUND, "Resource does not exist"))
}
