//! CloudFormation's resource types of SNS.

use std::collections::BTreeSet;

use hearth_kit::Failure;
use hearth_kit::cloudformation::{
    Job, Physical, Provider, Reader, Reading, TagOperations, TagTarget, Type, member, physical,
    text,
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

const TYPES: &[Type] = &[
    Type {
        name: "AWS::SNS::Topic",
        attributes: &["TopicArn", "TopicName"],
        create: |job| Box::pin(create_topic(job)),
        update: |job| Box::pin(update_topic(job)),
        delete: |job| {
            Box::pin(async move {
                let input = json!({ "TopicArn": job.id() });
                job.remove("sns", "DeleteTopic", input).await
            })
        },
    },
    Type {
        name: "AWS::SNS::TopicPolicy",
        attributes: &["Id"],
        create: |job| Box::pin(put_policy(job, "Topics")),
        update: |job| Box::pin(put_policy(job, "Topics")),
        delete: |job| Box::pin(async move { take_back(job, &BTreeSet::new()).await }),
    },
    Type {
        name: "AWS::SNS::TopicInlinePolicy",
        attributes: &[],
        create: |job| Box::pin(put_policy(job, "TopicArn")),
        update: |job| Box::pin(put_policy(job, "TopicArn")),
        delete: |job| Box::pin(async move { take_back(job, &BTreeSet::new()).await }),
    },
    Type {
        name: "AWS::SNS::Subscription",
        attributes: &["Arn"],
        create: |job| Box::pin(subscription(job)),
        update: |job| {
            Box::pin(async move {
                let place = json!({ "SubscriptionArn": job.id() });
                let mut names = SUBSCRIPTION;
                // Only a filter of message bodies may be nested, so that scope comes first.
                if job.text("FilterPolicyScope").as_deref() == Some("MessageBody") {
                    names.reverse();
                }
                set_attributes(job, "SetSubscriptionAttributes", &place, &names).await?;
                Ok(job.before.cloned().unwrap_or_default())
            })
        },
        delete: |job| {
            Box::pin(async move {
                let input = json!({ "SubscriptionArn": job.id() });
                job.remove("sns", "Unsubscribe", input).await
            })
        },
    },
];

/// Returns the properties that are attributes, with strings as values.
fn attributes(job: &Job<'_>, names: &[&str]) -> Value {
    let given = names.iter().filter_map(|name| {
        let value = job.text(name)?;
        Some(((*name).to_owned(), value.into()))
    });
    Value::Object(given.collect())
}

/// Sets the attributes whose properties changed. A missing property has an empty attribute.
async fn set_attributes(
    job: &Job<'_>,
    operation: &str,
    place: &Value,
    names: &[&str],
) -> Result<(), Failure> {
    // A role cannot be unset. Only subscriptions that require one use it.
    let is_due =
        |name: &str| job.is_due(name) && !(name == "SubscriptionRoleArn" && job.is_removed(name));
    for name in names.iter().filter(|name| is_due(name)) {
        let mut input = place.clone();
        input["AttributeName"] = (*name).into();
        input["AttributeValue"] = job.text(name).unwrap_or_default().into();
        job.call("sns", operation, input).await?;
    }
    Ok(())
}

async fn create_topic(job: &Job<'_>) -> Result<Physical, Failure> {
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
                return Err(Failure::new("AlreadyExists", text, 400));
            }
            Err(failure) if !failure.is_missing() => return Err(failure),
            Err(_) => {}
        }
    }
    let input = json!({
        "Name": name,
        "Attributes": attributes(job, &TOPIC),
        "Tags": job.tag_list(),
        "DataProtectionPolicy": job.property("DataProtectionPolicy"),
    });
    let answer = job.call("sns", "CreateTopic", input).await?;
    let arn = member(&answer, "TopicArn");
    let shown = json!({ "TopicArn": arn, "TopicName": name });
    let mut made = physical(arn, shown, Value::Null);
    job.note(&made);
    made.handle = subscribe_all(job, &made.id).await?;
    Ok(made)
}

async fn update_topic(job: &Job<'_>) -> Result<Physical, Failure> {
    let mut updated = job.before.cloned().unwrap_or_default();
    let place = json!({ "TopicArn": updated.id });
    set_attributes(job, "SetTopicAttributes", &place, &TOPIC).await?;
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

/// Creates the subscriptions in a topic's own properties, and deletes earlier ones that are no
/// longer among them. Returns the record of them.
async fn subscribe_all(job: &Job<'_>, topic: &str) -> Result<Map<String, Value>, Failure> {
    let mut made = Vec::new();
    let wanted = job.property("Subscription").and_then(Value::as_array);
    for one in wanted.into_iter().flatten() {
        let mut input = one.clone();
        input["TopicArn"] = topic.into();
        input["ReturnSubscriptionArn"] = true.into();
        let answer = job.call("sns", "Subscribe", input).await?;
        made.push(Value::from(member(&answer, "SubscriptionArn")));
        job.note_handle(topic, json!({ "Subscriptions": made }));
    }
    let before = job.handle_items("Subscriptions");
    for old in before.iter().filter(|old| !made.contains(old)) {
        let input = json!({ "SubscriptionArn": old });
        job.remove("sns", "Unsubscribe", input).await?;
    }
    Ok(Map::from_iter([("Subscriptions".to_owned(), made.into())]))
}

async fn subscription(job: &Job<'_>) -> Result<Physical, Failure> {
    let input = json!({
        "TopicArn": job.text("TopicArn"),
        "Protocol": job.text("Protocol"),
        "Endpoint": job.text("Endpoint"),
        "Attributes": attributes(job, &SUBSCRIPTION),
        "ReturnSubscriptionArn": true,
    });
    let answer = job.call("sns", "Subscribe", input).await?;
    let arn = member(&answer, "SubscriptionArn");
    Ok(physical(arn.clone(), json!({ "Arn": arn }), Value::Null))
}

/// Sets the policy of all topics that a property names.
async fn put_policy(job: &Job<'_>, property: &str) -> Result<Physical, Failure> {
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
        job.note_handle(&id, json!({ "Topics": done }));
    }
    take_back(job, &named).await?;
    Ok(physical(
        id.clone(),
        json!({ "Id": id }),
        json!({ "Topics": named }),
    ))
}

/// Resets the previously named topics to their default policy, except for the given ones.
async fn take_back(job: &Job<'_>, except: &BTreeSet<String>) -> Result<(), Failure> {
    let before = job.handle_items("Topics");
    let before = before.iter().map(text);
    for topic in before.filter(|topic| !except.contains(topic)) {
        let input = json!({ "TopicArn": topic, "AttributeName": "Policy", "AttributeValue": "" });
        job.remove("sns", "SetTopicAttributes", input).await?;
    }
    Ok(())
}

const READINGS: &[Reading] = &[
    Reading::new("AWS::SNS::Topic", "sns", "GetTopicAttributes", "ListTopics")
        .inside(&["Attributes"])
        .tagged("ListTagsForResource", "ResourceArn", "TopicArn")
        .completed(|_, properties| Box::pin(add_name(properties))),
    Reading::new(
        "AWS::SNS::Subscription",
        "sns",
        "GetSubscriptionAttributes",
        "ListSubscriptions",
    )
    .inside(&["Attributes"])
    .named(&[("Arn", "SubscriptionArn")], &[("Arn", "SubscriptionArn")]),
];

const READERS: &[(&str, Reader)] = &[("AWS::SNS::Topic", |job| Box::pin(read_topic(job)))];

fn tags(job: &Job<'_>, physical: &Physical) -> Option<TagTarget> {
    let target = TagOperations::usual("sns").of(&physical.id);
    (job.kind == "AWS::SNS::Topic").then_some(target)
}

/// Adds the name, which is the last part of `TopicArn`.
async fn add_name(properties: &mut Map<String, Value>) -> Result<(), Failure> {
    let whole = properties.get("TopicArn").map(text).unwrap_or_default();
    properties.insert("TopicName".to_owned(), whole.rsplit(':').next().into());
    Ok(())
}

/// Reads the subscriptions that the topic's own properties created.
async fn read_topic(job: &Job<'_>) -> Result<Value, Failure> {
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
