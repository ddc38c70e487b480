//! CloudFormation's resource types of SQS.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadOperations, ReadPropertiesFn, ResourceHandlers, ResourceJob,
    TagFormat, TagOperations, TagTarget, member, name_conflict, physical, text,
};
use serde_json::{Map, Value, json};

/// The properties of a queue that are not its attributes.
const NOT_ATTRIBUTES: [&str; 2] = ["QueueName", "Tags"];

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
        name: "AWS::SQS::Queue",
        attributes: &["Arn", "QueueName", "QueueUrl"],
        create: |job| Box::pin(queue(job)),
        update: |job| Box::pin(update_queue(job)),
        delete: |job| Box::pin(job.remove_by_id("sqs", "DeleteQueue", "QueueUrl")),
    },
    ResourceHandlers {
        name: "AWS::SQS::QueuePolicy",
        attributes: &["Id"],
        create: |job| Box::pin(queue_policy(job)),
        update: |job| Box::pin(queue_policy(job)),
        delete: |job| Box::pin(remove_policies(job, job.handle_items("Queues"))),
    },
    ResourceHandlers {
        name: "AWS::SQS::QueueInlinePolicy",
        attributes: &[],
        create: |job| Box::pin(inline_policy(job)),
        update: |job| Box::pin(inline_policy(job)),
        delete: |job| Box::pin(remove_policies(job, vec![job.id().into()])),
    },
];

/// Returns the attributes that the template gives a queue. All of them are strings.
fn attributes(job: &ResourceJob<'_>) -> Map<String, Value> {
    let names = job.properties.keys().chain(&job.changed);
    let names = names.filter(|name| !NOT_ATTRIBUTES.contains(&name.as_str()));
    let names = names.filter(|name| job.needs_setting(name));
    let attribute = |name: &String| (name.clone(), job.text(name).unwrap_or_default().into());
    names.map(attribute).collect()
}

async fn queue(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let is_fifo = job.text("FifoQueue").as_deref() == Some("true");
    let name = match (job.text("QueueName"), is_fifo) {
        (Some(name), _) => name,
        (None, true) => job.name("", 75) + ".fifo",
        (None, false) => job.name("", 80),
    };
    let mut attributes = attributes(job);
    if !is_fifo {
        attributes.remove("FifoQueue");
    }
    // Check that the name is free. `CreateQueue` succeeds for an existing queue, so the stack would
    // otherwise take over a queue that it did not create.
    if !job.is_own("QueueName") {
        let known = job.call("sqs", "GetQueueUrl", json!({ "QueueName": name }));
        match known.await {
            Ok(_) => return Err(name_conflict("AWS::SQS::Queue", &name)),
            Err(failure) if failure.is_not_found() => {}
            Err(failure) => return Err(failure),
        }
    }
    let input = json!({ "QueueName": name, "Attributes": attributes, "tags": job.tag_map() });
    let response = job.call("sqs", "CreateQueue", input).await?;
    let url = member(&response, "QueueUrl");
    let attributes = json!({ "Arn": job.cx.arn("sqs", &name), "QueueName": name, "QueueUrl": url });
    Ok(physical(url, attributes, Value::Null))
}

async fn update_queue(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let mut changed = attributes(job);
    // When the KMS key is removed, the queue returns to SQS-managed encryption, the default, unless
    // the template disables it.
    if job.is_removed("KmsMasterKeyId") {
        let is_managed = job.text("SqsManagedSseEnabled");
        let is_managed = is_managed.unwrap_or_else(|| "true".to_owned());
        changed.insert("SqsManagedSseEnabled".to_owned(), is_managed.into());
    } else if job.text("KmsMasterKeyId").is_some()
        && !job.unresolved.contains_key("SqsManagedSseEnabled")
    {
        changed.remove("SqsManagedSseEnabled");
    }
    if !changed.is_empty() {
        let input = json!({ "QueueUrl": job.id(), "Attributes": changed });
        job.call("sqs", "SetQueueAttributes", input).await?;
    }
    job.unchanged().await
}

async fn set_policy(job: &ResourceJob<'_>, queue: &Value) -> Result<(), CallError> {
    let policy = job.property("PolicyDocument").map(text);
    let input = json!({ "QueueUrl": queue, "Attributes": { "Policy": policy } });
    job.call("sqs", "SetQueueAttributes", input).await.map(drop)
}

async fn remove_policies(job: &ResourceJob<'_>, queues: Vec<Value>) -> Result<(), CallError> {
    for queue in queues {
        let input = json!({ "QueueUrl": queue, "Attributes": { "Policy": "" } });
        job.remove("sqs", "SetQueueAttributes", input).await?;
    }
    Ok(())
}

/// Sets the policy of several queues, and removes it from queues that the template no longer names.
async fn queue_policy(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let queues = job.items("Queues");
    let id = job.label(80);
    let mut policy = physical(id.as_str(), json!({ "Id": id }), json!({ "Queues": [] }));
    for (index, queue) in queues.iter().enumerate() {
        set_policy(job, queue).await?;
        policy
            .handle
            .insert("Queues".to_owned(), queues[..=index].into());
        job.record_partial(&policy);
    }
    let mut earlier = job.handle_items("Queues");
    earlier.retain(|queue| !queues.contains(queue));
    remove_policies(job, earlier).await?;
    Ok(policy)
}

/// Sets the policy of one queue, whose URL is the id of the resource.
async fn inline_policy(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let queue = job.text("Queue").unwrap_or_default();
    set_policy(job, &json!(queue)).await?;
    Ok(physical(queue, json!({}), Value::Null))
}

const READINGS: &[ReadOperations] =
    &[
        ReadOperations::new("AWS::SQS::Queue", "sqs", "GetQueueAttributes", "ListQueues")
            .inside(&["Attributes"])
            .with_renames(&[], &[("Arn", "QueueArn")])
            .with_tag_operation("ListQueueTags", "QueueUrl", "QueueUrl")
            .with_extra_properties(|_, properties| Box::pin(add_name(properties))),
    ];

const READERS: &[(&str, ReadPropertiesFn)] = &[("AWS::SQS::QueueInlinePolicy", |job| {
    Box::pin(read_inline_policy(job))
})];

fn tags(job: &ResourceJob<'_>, physical: &PhysicalResource) -> Option<TagTarget> {
    let target = TagOperations {
        format: TagFormat::Map,
        ..TagOperations::named(
            "sqs",
            ["ListQueueTags", "TagQueue", "UntagQueue"],
            "QueueUrl",
        )
    }
    .for_resource(&physical.id);
    (job.kind == "AWS::SQS::Queue").then_some(target)
}

/// Adds the property `QueueName`, which is the last part of `QueueUrl`.
async fn add_name(properties: &mut Map<String, Value>) -> Result<(), CallError> {
    let whole = properties.get("QueueUrl").map(text).unwrap_or_default();
    properties.insert("QueueName".to_owned(), whole.rsplit('/').next().into());
    Ok(())
}

async fn read_inline_policy(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let input = json!({ "QueueUrl": job.text("Queue"), "AttributeNames": ["Policy"] });
    let policy = job
        .fetch("sqs", "GetQueueAttributes", input, "/Attributes/Policy")
        .await?;
    Ok(json!({ "PolicyDocument": policy }))
}
