//! CloudFormation's resource types of SNS.

use std::collections::BTreeSet;

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadOperations, ReadPropertiesFn, ResourceHandlers, ResourceJob,
    TagOperations, TagTarget, member, physical, text,
};
use serde_json::{Map, Value, json};

/// The properties of a topic that are its attributes too.
const TOPIC: [&str; 8] = [
    "ArchivePolicy",
    "ContentBasedDeduplication",
    "DisplayName",
    "FifoThroughputScope",
    "FifoTopic",
    "KmsMasterKeyId",
    "SignatureVersion",
    "TracingConfig",
];
/// The properties of a subscription that are its attributes too.
const SUBSCRIPTION: [&str; 6] = [
    "DeliveryPolicy",
    "FilterPolicy",
    "FilterPolicyScope",
    "RawMessageDelivery",
    "RedrivePolicy",
    "SubscriptionRoleArn",
];

pub(crate) static PROVIDER: Provider = Provider::new(
    &[TYPES],
    include_str!("../resource-schemas.json"),
    include_str!("../resource-rules.json"),
)
.with_readings(READINGS)
.with_readers(READERS)
.with_tags(tags);

const TYPES: &[ResourceHandlers] = &[
    ResourceHandlers {
        name: "AWS::SNS::Topic",
        attributes: &["TopicArn", "TopicName"],
        create: |job| Box::pin(create_topic(job)),
        update: |job| Box::pin(update_topic(job)),
        delete: |job| Box::pin(job.remove_by_id("sns", "DeleteTopic", "TopicArn")),
    },
    ResourceHandlers {
        name: "AWS::SNS::TopicPolicy",
        attributes: &["Id"],
        create: |job| Box::pin(put_policy(job, "Topics")),
        update: |job| Box::pin(put_policy(job, "Topics")),
        delete: |job| Box::pin(async move { reset_policies(job, &BTreeSet::new()).await }),
    },
    ResourceHandlers {
        name: "AWS::SNS::TopicInlinePolicy",
        attributes: &[],
        create: |job| Box::pin(put_policy(job, "TopicArn")),
        update: |job| Box::pin(put_policy(job, "TopicArn")),
        delete: |job| Box::pin(async move { reset_policies(job, &BTreeSet::new()).await }),
    },
    ResourceHandlers {
        name: "AWS::SNS::Subscription",
        attributes: &["Arn"],
        create: |job| Box::pin(subscription(job)),
        update: |job| {
            Box::pin(async move {
                let identifier = json!({ "SubscriptionArn": job.id() });
                let mut names = SUBSCRIPTION;
                // A nested filter policy is valid only with the scope `MessageBody`, so in that
                // case the scope must be set before the policy.
                if job.text("FilterPolicyScope").as_deref() == Some("MessageBody") {
                    names.reverse();
                }
                set_attributes(job, "SetSubscriptionAttributes", &identifier, &names).await?;
                Ok(job.before.cloned().unwrap_or_default())
            })
        },
        delete: |job| Box::pin(job.remove_by_id("sns", "Unsubscribe", "SubscriptionArn")),
    },
];

/// Returns the properties that are attributes, with strings as values.
fn attributes(job: &ResourceJob<'_>, names: &[&str]) -> Value {
    let provided = names.iter().filter_map(|name| {
        let value = job.text(name)?;
        Some(((*name).to_owned(), value.into()))
    });
    Value::Object(provided.collect())
}

/// Sets the attributes whose template properties changed. A removed property sets its attribute to
/// the empty string.
async fn set_attributes(
    job: &ResourceJob<'_>,
    operation: &str,
    identifier: &Value,
    names: &[&str],
) -> Result<(), CallError> {
    // `SubscriptionRoleArn` cannot be unset, so its removal is skipped. This is harmless, because
    // only subscriptions that require a role use it.
    let is_due = |name: &str| {
        job.needs_setting(name) && !(name == "SubscriptionRoleArn" && job.is_removed(name))
    };
    for name in names.iter().filter(|name| is_due(name)) {
        let mut input = identifier.clone();
        input["AttributeName"] = (*name).into();
        input["AttributeValue"] = job.text(name).unwrap_or_default().into();
        job.call("sns", operation, input).await?;
    }
    Ok(())
}

async fn create_topic(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let is_fifo = job.text("FifoTopic").as_deref() == Some("true");
    let name = match job.text("TopicName") {
        Some(name) => name,
        None if is_fifo => format!("{}.fifo", job.name("TopicName", 251)),
        None => job.name("TopicName", 256),
    };
    if !job.is_own("TopicName") {
        let input = json!({ "TopicArn": job.cx.arn("sns", &name) });
        match job.call("sns", "GetTopicAttributes", input).await {
            Ok(_) => {
                let text = format!("{name} already exists in another stack or outside of stacks.");
                return Err(CallError::new("AlreadyExists", text, 400));
            }
            Err(failure) if !failure.is_not_found() => return Err(failure),
            // Harmless: the topic does not exist, so its name is free.
            Err(_) => {}
        }
    }
    let input = json!({
        "Name": name,
        "Attributes": attributes(job, &TOPIC),
        "Tags": job.tag_list(),
        "DataProtectionPolicy": job.property("DataProtectionPolicy"),
    });
    let response = job.call("sns", "CreateTopic", input).await?;
    let arn = member(&response, "TopicArn");
    let shown = json!({ "TopicArn": arn, "TopicName": name });
    let mut created = physical(arn, shown, Value::Null);
    job.record_partial(&created);
    created.handle = subscribe_all(job, &created.id).await?;
    Ok(created)
}

async fn update_topic(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let mut updated = job.before.cloned().unwrap_or_default();
    let identifier = json!({ "TopicArn": updated.id });
    set_attributes(job, "SetTopicAttributes", &identifier, &TOPIC).await?;
    if job.changed.contains("Subscription") {
        updated.handle = subscribe_all(job, &updated.id).await?;
    }
    if job.changed.contains("DataProtectionPolicy") {
        let policy = job.text("DataProtectionPolicy").unwrap_or_default();
        let input = json!({ "ResourceArn": updated.id, "DataProtectionPolicy": policy });
        job.call("sns", "PutDataProtectionPolicy", input).await?;
    }
    Ok(updated)
}

/// Creates the subscriptions in a topic's `Subscription` property, and deletes earlier ones that
/// are no longer listed. Returns their ARNs, to be stored for the next update.
async fn subscribe_all(
    job: &ResourceJob<'_>,
    topic: &str,
) -> Result<Map<String, Value>, CallError> {
    let mut created = Vec::new();
    let desired = job.property("Subscription").and_then(Value::as_array);
    for one in desired.into_iter().flatten() {
        let mut input = one.clone();
        input["TopicArn"] = topic.into();
        input["ReturnSubscriptionArn"] = true.into();
        let response = job.call("sns", "Subscribe", input).await?;
        created.push(Value::from(member(&response, "SubscriptionArn")));
        job.record_handle(topic, json!({ "Subscriptions": created }));
    }
    let before = job.handle_items("Subscriptions");
    for old in before.iter().filter(|old| !created.contains(old)) {
        let input = json!({ "SubscriptionArn": old });
        job.remove("sns", "Unsubscribe", input).await?;
    }
    Ok(Map::from_iter([(
        "Subscriptions".to_owned(),
        created.into(),
    )]))
}

async fn subscription(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let input = json!({
        "TopicArn": job.text("TopicArn"),
        "Protocol": job.text("Protocol"),
        "Endpoint": job.text("Endpoint"),
        "Attributes": attributes(job, &SUBSCRIPTION),
        "ReturnSubscriptionArn": true,
    });
    let response = job.call("sns", "Subscribe", input).await?;
    let arn = member(&response, "SubscriptionArn");
    Ok(physical(arn.clone(), json!({ "Arn": arn }), Value::Null))
}

/// Sets the policy of all topics that a property names.
async fn put_policy(job: &ResourceJob<'_>, property: &str) -> Result<PhysicalResource, CallError> {
    let named = match job.property(property) {
        Some(Value::Array(topics)) => topics.iter().map(text).collect(),
        Some(topic) => BTreeSet::from([text(topic)]),
        None => BTreeSet::new(),
    };
    let id = match job.text("TopicArn") {
        Some(topic) => topic,
        None => job.label(128),
    };
    let mut done = Vec::new();
    for topic in &named {
        let policy = job.text("PolicyDocument");
        let input =
            json!({ "TopicArn": topic, "AttributeName": "Policy", "AttributeValue": policy });
        job.call("sns", "SetTopicAttributes", input).await?;
        done.push(topic);
        job.record_handle(&id, json!({ "Topics": done }));
    }
    reset_policies(job, &named).await?;
    Ok(physical(
        id.clone(),
        json!({ "Id": id }),
        json!({ "Topics": named }),
    ))
}

/// Resets the topics that this resource named before the change to their default policy, except for
/// those in `except`.
async fn reset_policies(job: &ResourceJob<'_>, except: &BTreeSet<String>) -> Result<(), CallError> {
    let before = job.handle_items("Topics");
    let before = before.iter().map(text);
    for topic in before.filter(|topic| !except.contains(topic)) {
        let input = json!({ "TopicArn": topic, "AttributeName": "Policy", "AttributeValue": "" });
        job.remove("sns", "SetTopicAttributes", input).await?;
    }
    Ok(())
}

const READINGS: &[ReadOperations] = &[
    ReadOperations::new("AWS::SNS::Topic", "sns", "GetTopicAttributes", "ListTopics")
        .inside(&["Attributes"])
        .with_tag_operation("ListTagsForResource", "ResourceArn", "TopicArn")
        .with_extra_properties(|_, properties| Box::pin(add_name(properties))),
    ReadOperations::new(
        "AWS::SNS::Subscription",
        "sns",
        "GetSubscriptionAttributes",
        "ListSubscriptions",
    )
    .inside(&["Attributes"])
    .with_renames(&[("Arn", "SubscriptionArn")], &[("Arn", "SubscriptionArn")]),
];

const READERS: &[(&str, ReadPropertiesFn)] =
    &[("AWS::SNS::Topic", |job| Box::pin(read_topic(job)))];

fn tags(job: &ResourceJob<'_>, physical: &PhysicalResource) -> Option<TagTarget> {
    let target = TagOperations::standard("sns").for_resource(&physical.id);
    (job.kind == "AWS::SNS::Topic").then_some(target)
}

/// Adds the property `TopicName`, which is the last part of `TopicArn`.
async fn add_name(properties: &mut Map<String, Value>) -> Result<(), CallError> {
    let whole = properties.get("TopicArn").map(text).unwrap_or_default();
    properties.insert("TopicName".to_owned(), whole.rsplit(':').next().into());
    Ok(())
}

/// Reads the subscriptions that were created from the topic's `Subscription` property.
async fn read_topic(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let mut subscriptions = Vec::new();
    for arn in job.handle_items("Subscriptions") {
        let input = json!({ "SubscriptionArn": arn });
        let found = job
            .fetch_optional("sns", "GetSubscriptionAttributes", input, "/Attributes")
            .await?;
        subscriptions.extend(Some(found).filter(Value::is_object));
    }
    Ok(json!({ "Subscription": subscriptions }))
}
