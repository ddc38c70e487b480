//! CloudFormation's resource types of EventBridge.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadOperations, ReadPropertiesFn, ResourceHandlers, ResourceJob,
    TagOperations, TagTarget, document, items, member, physical, text,
};
use serde_json::{Map, Value, json};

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
        name: "AWS::Events::Rule",
        attributes: &["Arn"],
        create: |job| Box::pin(rule(job)),
        update: |job| Box::pin(rule(job)),
        delete: |job| Box::pin(delete_rule(job)),
    },
    ResourceHandlers {
        name: "AWS::Events::EventBus",
        attributes: &["Arn", "Name", "Policy"],
        create: |job| Box::pin(bus(job)),
        update: |job| Box::pin(bus(job)),
        delete: |job| Box::pin(job.remove_by_id("events", "DeleteEventBus", "Name")),
    },
    ResourceHandlers {
        name: "AWS::Events::EventBusPolicy",
        attributes: &[],
        create: |job| Box::pin(permission(job)),
        update: |job| Box::pin(permission(job)),
        delete: |job| Box::pin(job.remove_by_handle("events", "RemovePermission")),
    },
    ResourceHandlers {
        name: "AWS::Events::Archive",
        attributes: &["ArchiveName", "Arn"],
        create: |job| Box::pin(put_named_resource(job, "Archive", "ArchiveName")),
        update: |job| Box::pin(put_named_resource(job, "Archive", "ArchiveName")),
        delete: |job| Box::pin(job.remove_by_id("events", "DeleteArchive", "ArchiveName")),
    },
    ResourceHandlers {
        name: "AWS::Events::Connection",
        attributes: &["Arn", "ArnForPolicy", "SecretArn"],
        create: |job| Box::pin(put_named_resource(job, "Connection", "Name")),
        update: |job| Box::pin(put_named_resource(job, "Connection", "Name")),
        delete: |job| Box::pin(job.remove_by_id("events", "DeleteConnection", "Name")),
    },
    ResourceHandlers {
        name: "AWS::Events::ApiDestination",
        attributes: &["Arn", "ArnForPolicy"],
        create: |job| Box::pin(put_named_resource(job, "ApiDestination", "Name")),
        update: |job| Box::pin(put_named_resource(job, "ApiDestination", "Name")),
        delete: |job| Box::pin(job.remove_by_id("events", "DeleteApiDestination", "Name")),
    },
];

/// Returns a property that is JSON in templates and a string in the API.
fn json_text(job: &ResourceJob<'_>, name: &str) -> Value {
    match job.property(name) {
        Some(Value::String(text)) => text.as_str().into(),
        Some(value) => value.to_string().into(),
        None => Value::Null,
    }
}

/// Returns the properties without those that are null.
fn without_nulls(members: Value) -> Value {
    let Value::Object(members) = members else {
        return members;
    };
    let provided = members.into_iter().filter(|(_, value)| !value.is_null());
    Value::Object(provided.collect())
}

/// Creates or updates a rule with its targets. For a rule that is not on the default bus, a
/// template's `Ref` returns `BUS|RULE` instead of the rule's name.
async fn rule(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let bus = job
        .text("EventBusName")
        .unwrap_or_else(|| "default".to_owned());
    let name = match job.before {
        Some(before) => before.id.rsplit('|').next().unwrap_or_default().to_owned(),
        None => job.name("Name", 64),
    };
    let identifier = json!({ "Name": name, "EventBusName": bus });
    let id = match bus.rsplit('/').next().unwrap_or_default() {
        "default" => name.clone(),
        bus => format!("{bus}|{name}"),
    };
    // A rule that moves to another bus is a new resource that replaces the old one, so check
    // whether a rule with that name already exists there.
    if job.id() != id && !job.is_own("Name") {
        match job.call("events", "DescribeRule", identifier.clone()).await {
            Err(failure) if failure.is_not_found() => {}
            Err(failure) => return Err(failure),
            Ok(_) => {
                let text = format!("{name} already exists in another stack or outside of stacks.");
                return Err(CallError::new("AlreadyExists", text, 400));
            }
        }
    }
    let input = without_nulls(json!({
        "Name": name,
        "EventBusName": bus,
        "EventPattern": json_text(job, "EventPattern"),
        "ScheduleExpression": job.property("ScheduleExpression"),
        "State": job.property("State"),
        "Description": job.property("Description"),
        "RoleArn": job.property("RoleArn"),
        "Tags": job.before.is_none().then(|| job.tag_list()),
    }));
    let reply = job.call("events", "PutRule", input).await?;
    let arn = json!({ "Arn": member(&reply, "RuleArn") });
    let created = physical(id, arn, identifier.clone());
    job.record_partial(&created);
    let targets = job.items("Targets");
    if job.changed.contains("Targets") {
        let is_selected = |id: &str| targets.iter().any(|target| text(&target["Id"]) == id);
        remove_targets(job, &identifier, |id| {
            !is_selected(id) && job.owns("Targets", id)
        })
        .await?;
    }
    if !targets.is_empty() {
        let input = json!({ "Rule": name, "EventBusName": bus, "Targets": targets });
        let response = job.call("events", "PutTargets", input).await?;
        if let Some(failed) = response.get("FailedEntries").and_then(|all| all.get(0)) {
            return Err(CallError::new(
                text(&failed["ErrorCode"]),
                text(&failed["ErrorMessage"]),
                400,
            ));
        }
    }
    Ok(created)
}

/// Removes the targets of a rule whose ids `is_stale` selects.
async fn remove_targets(
    job: &ResourceJob<'_>,
    identifier: &Value,
    is_stale: impl Fn(&str) -> bool,
) -> Result<(), CallError> {
    let mut input =
        json!({ "Rule": identifier["Name"], "EventBusName": identifier["EventBusName"] });
    let found = match job.call("events", "ListTargetsByRule", input.clone()).await {
        Err(failure) if failure.is_not_found() => return Ok(()),
        found => found?,
    };
    let targets = found.get("Targets").and_then(Value::as_array);
    let ids = targets
        .into_iter()
        .flatten()
        .map(|target| text(&target["Id"]));
    let ids: Vec<String> = ids.filter(|id| is_stale(id)).collect();
    if ids.is_empty() {
        return Ok(());
    }
    input["Ids"] = json!(ids);
    job.remove("events", "RemoveTargets", input).await
}

async fn delete_rule(job: &ResourceJob<'_>) -> Result<(), CallError> {
    let identifier = job.before.map(|before| before.handle.clone());
    let identifier = Value::Object(identifier.unwrap_or_default());
    remove_targets(job, &identifier, |_| true).await?;
    job.remove("events", "DeleteRule", identifier).await
}

async fn bus(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.name("Name", 256);
    let mut input = without_nulls(json!({
        "Name": name,
        "Description": job.property("Description"),
        "KmsKeyIdentifier": job.property("KmsKeyIdentifier"),
        "DeadLetterConfig": job.property("DeadLetterConfig"),
        "LogConfig": job.property("LogConfig"),
    }));
    let arn = match job.before {
        Some(before) => {
            job.call("events", "UpdateEventBus", input).await?;
            before.attributes.get("Arn").map(text).unwrap_or_default()
        }
        None => {
            input["Tags"] = job.tag_list();
            let response = job.call("events", "CreateEventBus", input).await?;
            member(&response, "EventBusArn")
        }
    };
    let policy = json_text(job, "Policy");
    let attributes = json!({ "Arn": arn, "Name": name, "Policy": policy });
    let created = physical(name.clone(), attributes, Value::Null);
    job.record_partial(&created);
    if job.is_removed("Policy") {
        let input = json!({ "EventBusName": name, "RemoveAllPermissions": true });
        job.remove("events", "RemovePermission", input).await?;
    } else if job.needs_setting("Policy") {
        let input = json!({ "EventBusName": name, "Policy": policy });
        job.call("events", "PutPermission", input).await?;
    }
    Ok(created)
}

/// Adds a statement to the policy of a bus. The template gives either a whole statement or its
/// individual parts.
async fn permission(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let bus = job
        .text("EventBusName")
        .unwrap_or_else(|| "default".to_owned());
    let id = job.text("StatementId").unwrap_or_default();
    let identifier = json!({ "EventBusName": bus, "StatementId": id });
    let mut input = without_nulls(json!({
        "EventBusName": bus,
        "StatementId": id,
        "Action": job.property("Action"),
        "Principal": job.property("Principal"),
        "Condition": job.property("Condition"),
    }));
    // Take the stack's lock, because other resources of the stack may write statements to the same
    // bus policy concurrently.
    let _lock = job.stack.lock.lock().await;
    if let Some(statement) = job.property("Statement") {
        let mut statement: Map<String, Value> = hearth_core::json::from_str(&text(statement))
            .map_err(|_| {
                CallError::new("InvalidRequest", "Statement is not a JSON object.", 400)
            })?;
        let found = job
            .call("events", "DescribeEventBus", json!({ "Name": bus }))
            .await?;
        let mut all = crate::buses::statements(found.get("Policy").and_then(Value::as_str))?;
        all.retain(|one| one["Sid"] != id.as_str());
        statement.insert("Sid".to_owned(), id.as_str().into());
        all.push(Value::Object(statement));
        let policy = json!({ "Version": "2012-10-17", "Statement": all });
        input = json!({ "EventBusName": bus, "Policy": policy.to_string() });
    }
    job.call("events", "PutPermission", input).await?;
    Ok(physical(format!("{bus}|{id}"), Value::Null, identifier))
}

/// Creates or updates a resource whose properties are the members of its operations.
async fn put_named_resource(
    job: &ResourceJob<'_>,
    noun: &str,
    name_of: &str,
) -> Result<PhysicalResource, CallError> {
    let name = job.id_or_name(name_of, 48);
    let mut input: Map<String, Value> = job.properties.clone();
    input.insert(name_of.to_owned(), name.as_str().into());
    if let Some(source) = input.remove("SourceArn").filter(|_| job.before.is_none()) {
        input.insert("EventSourceArn".to_owned(), source);
    }
    if job.property("EventPattern").is_some() {
        input.insert("EventPattern".to_owned(), json_text(job, "EventPattern"));
    }
    let verb = if job.before.is_some() {
        "Update"
    } else {
        "Create"
    };
    let operation = format!("{verb}{noun}");
    job.update("events", &operation, input).await?;
    let identifier = json!({ name_of: name });
    let found = job
        .call("events", &format!("Describe{noun}"), identifier)
        .await?;
    let arn = member(&found, &format!("{noun}Arn"));
    let attributes = json!({
        "Arn": arn, "ArnForPolicy": arn.rsplit_once('/').map(|(short, _)| short),
        "SecretArn": found.get("SecretArn"), "ArchiveName": found.get("ArchiveName"),
    });
    Ok(physical(name, without_nulls(attributes), Value::Null))
}

const READINGS: &[ReadOperations] = &[ReadOperations::new(
    "AWS::Events::EventBus",
    "events",
    "DescribeEventBus",
    "ListEventBuses",
)
.with_tag_operation("ListTagsForResource", "ResourceARN", "Arn")];

const READERS: &[(&str, ReadPropertiesFn)] = &[
    ("AWS::Events::ApiDestination", |job| {
        Box::pin(job.fetch(
            "events",
            "DescribeApiDestination",
            json!({ "Name": job.id() }),
            "",
        ))
    }),
    ("AWS::Events::Archive", |job| {
        Box::pin(job.fetch(
            "events",
            "DescribeArchive",
            json!({ "ArchiveName": job.id() }),
            "",
        ))
    }),
    ("AWS::Events::Connection", |job| {
        Box::pin(job.fetch(
            "events",
            "DescribeConnection",
            json!({ "Name": job.id() }),
            "",
        ))
    }),
    ("AWS::Events::EventBusPolicy", |job| {
        Box::pin(read_permission(job))
    }),
    ("AWS::Events::Rule", |job| Box::pin(read_rule(job))),
];

fn tags(job: &ResourceJob<'_>, physical: &PhysicalResource) -> Option<TagTarget> {
    let target = TagOperations::standard("events").for_resource(&physical.attribute("Arn"));
    matches!(job.kind, "AWS::Events::EventBus" | "AWS::Events::Rule").then_some(target)
}

async fn read_rule(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let mut rule = job
        .fetch("events", "DescribeRule", job.handle_as_input(), "")
        .await?;
    let input = json!({ "Rule": job.handle("Name"), "EventBusName": job.handle("EventBusName") });
    rule["Targets"] = job
        .fetch_optional("events", "ListTargetsByRule", input, "/Targets")
        .await?;
    Ok(rule)
}

async fn read_permission(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let input = json!({ "Name": job.text("EventBusName") });
    let policy = document(&text(
        &job.fetch("events", "DescribeEventBus", input, "/Policy")
            .await?,
    ));
    let id = job.text("StatementId").unwrap_or_default();
    let mut statement = job
        .found(items(&policy["Statement"]).find(|one| one["Sid"] == id))?
        .clone();
    // The template's statement id replaces any `Sid` inside the statement.
    statement["Sid"] = job
        .property("Statement")
        .map(|entry| entry["Sid"].clone())
        .unwrap_or_default();
    Ok(json!({ "Statement": statement }))
}
