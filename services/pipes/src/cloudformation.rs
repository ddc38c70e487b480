//! CloudFormation's resource types of EventBridge Pipes.

use std::collections::BTreeSet;

use hearth_core::Arn;
use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadOperations, ResourceHandlers, ResourceJob, TagOperations,
    TagTarget, member, physical, text,
};
use serde_json::{Map, Value, json};

const SERVICE: &str = "pipes";

pub(crate) static PROVIDER: Provider = Provider::new(
    &[TYPES],
    include_str!("../resource-schemas.json"),
    include_str!("../resource-rules.json"),
)
.with_readings(READINGS)
.with_tags(tags);

const TYPES: &[ResourceHandlers] = &[ResourceHandlers {
    name: "AWS::Pipes::Pipe",
    attributes: &[
        "Arn",
        "CreationTime",
        "CurrentState",
        "LastModifiedTime",
        "StateReason",
    ],
    create: |job| Box::pin(pipe(job, "CreatePipe")),
    update: |job| Box::pin(pipe(job, "UpdatePipe")),
    delete: |job| Box::pin(job.remove_by_id(SERVICE, "DeletePipe", "Name")),
}];

/// Creates or updates a pipe. Both operations accept all of its properties.
async fn pipe(job: &ResourceJob<'_>, operation: &str) -> Result<PhysicalResource, CallError> {
    let name = job.id_or_name("Name", 64);
    let mut input = match job.before {
        Some(_) => complete_properties(&job.properties, &job.changed),
        None => Value::Object(job.properties.clone()),
    };
    input["Name"] = name.as_str().into();
    input["Tags"] = job.tag_map();
    match job.call(SERVICE, operation, input).await {
        // The pipe already exists because an earlier attempt created it before its gateway died.
        // That counts as success.
        Err(failure)
            if failure.code == "ConflictException"
                && job.before.is_none()
                && job.is_own("Name") => {}
        response => drop(response?),
    }
    let found = job.call(SERVICE, "DescribePipe", json!({ "Name": name }));
    let found = found.await?;
    let mut attributes = json!({});
    for attribute in TYPES[0].attributes {
        attributes[attribute] = member(&found, attribute).into();
    }
    Ok(physical(name, attributes, Value::Null))
}

/// Returns the properties of a pipe, with empty values for those that the template does not have:
/// `UpdatePipe` keeps what it does not receive.
fn complete_properties(properties: &Map<String, Value>, changed: &BTreeSet<String>) -> Value {
    let mut all = json!({
        "Description": "",
        "Enrichment": "",
        "EnrichmentParameters": {},
        "KmsKeyIdentifier": "",
        "LogConfiguration": {"Level": "OFF"},
        "SourceParameters": {"FilterCriteria": {"Filters": []}},
        "TargetParameters": {},
    });
    // SQS is the only source whose parameters a template may omit, so only it needs an empty
    // default.
    let source = properties.get("Source").map(text).unwrap_or_default();
    if Arn::parts(&source).service == "sqs" {
        all["SourceParameters"]["SqsQueueParameters"] = json!({});
    }
    // Reset the state only if the template changed it. Otherwise an unrelated update would restart
    // a pipe that was stopped manually.
    if changed.contains("DesiredState") {
        all["DesiredState"] = "RUNNING".into();
    }
    for (name, provided) in properties {
        match (&mut all[name], provided) {
            (Value::Object(empty), Value::Object(provided)) => empty.extend(provided.clone()),
            (empty, provided) => empty.clone_from(provided),
        }
    }
    all
}

const READINGS: &[ReadOperations] = &[ReadOperations::new(
    "AWS::Pipes::Pipe",
    "pipes",
    "DescribePipe",
    "ListPipes",
)];

fn tags(_: &ResourceJob<'_>, physical: &PhysicalResource) -> Option<TagTarget> {
    Some(TagOperations::standard(SERVICE).for_resource(&physical.attribute("Arn")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_that_the_template_does_not_have_are_emptied() {
        let provided = json!({
            "Source": "arn:aws:sqs:us-east-1:123456789012:q",
            "SourceParameters": {"SqsQueueParameters": {"BatchSize": 5}},
            "TargetParameters": {"InputTemplate": "a"},
        });
        let provided = provided.as_object().unwrap();
        let all = complete_properties(provided, &BTreeSet::from(["DesiredState".to_owned()]));
        let expected = json!({
            "Description": "",
            "DesiredState": "RUNNING",
            "Enrichment": "",
            "EnrichmentParameters": {},
            "KmsKeyIdentifier": "",
            "LogConfiguration": {"Level": "OFF"},
            "Source": "arn:aws:sqs:us-east-1:123456789012:q",
            "SourceParameters": {
                "FilterCriteria": {"Filters": []},
                "SqsQueueParameters": {"BatchSize": 5},
            },
            "TargetParameters": {"InputTemplate": "a"},
        });
        assert_eq!(all, expected);
    }
}
