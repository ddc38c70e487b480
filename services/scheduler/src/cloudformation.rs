//! CloudFormation's resource types of EventBridge Scheduler.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadOperations, ResourceHandlers, ResourceJob, TagOperations,
    TagTarget, member, physical,
};
use serde_json::{Value, json};

const SERVICE: &str = "scheduler";

pub(crate) static PROVIDER: Provider = Provider::new(
    &[TYPES],
    include_str!("../resource-schemas.json"),
    include_str!("../resource-rules.json"),
)
.with_readings(READINGS)
.with_tags(tags);

const TYPES: &[ResourceHandlers] = &[
    ResourceHandlers {
        name: "AWS::Scheduler::Schedule",
        attributes: &["Arn"],
        create: |job| Box::pin(schedule(job, "CreateSchedule")),
        update: |job| Box::pin(schedule(job, "UpdateSchedule")),
        delete: |job| {
            let input = json!({ "Name": job.id(), "GroupName": job.handle("GroupName") });
            Box::pin(job.remove(SERVICE, "DeleteSchedule", input))
        },
    },
    ResourceHandlers {
        name: "AWS::Scheduler::ScheduleGroup",
        attributes: &["Arn", "CreationDate", "LastModificationDate", "State"],
        create: |job| Box::pin(group(job)),
        update: |job| Box::pin(job.unchanged()),
        delete: |job| Box::pin(job.remove_by_id(SERVICE, "DeleteScheduleGroup", "Name")),
    },
];

/// Creates or updates a schedule. Both operations accept all of its properties.
async fn schedule(job: &ResourceJob<'_>, operation: &str) -> Result<PhysicalResource, CallError> {
    let name = job.id_or_name("Name", 64);
    let mut input = job.properties.clone();
    input.insert("Name".to_owned(), name.as_str().into());
    let response = match job.call(SERVICE, operation, Value::Object(input)).await {
        // The schedule may already exist because an earlier attempt created it before its gateway
        // died.
        Err(failure) if failure.is_already_exists() || failure.code == "ConflictException" => {
            if operation == "CreateSchedule" && job.is_own("Name") {
                let input = json!({ "Name": name, "GroupName": job.text("GroupName") });
                job.call(SERVICE, "GetSchedule", input).await?
            } else {
                return Err(failure);
            }
        }
        response => response?,
    };
    let arn = ["ScheduleArn", "Arn"]
        .map(|name| member(&response, name))
        .concat();
    let handle = json!({ "GroupName": job.text("GroupName") });
    Ok(physical(name, json!({ "Arn": arn }), handle))
}

async fn group(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.name("Name", 64);
    let input = json!({ "Name": name, "Tags": job.tag_list() });
    match job.call(SERVICE, "CreateScheduleGroup", input).await {
        Err(failure) if failure.code == "ConflictException" && job.is_own("Name") => {}
        created => drop(created?),
    }
    let found = job
        .call(SERVICE, "GetScheduleGroup", json!({ "Name": name }))
        .await?;
    Ok(physical(name, Value::Object(found), Value::Null))
}

const READINGS: &[ReadOperations] = &[
    ReadOperations::new(
        "AWS::Scheduler::Schedule",
        "scheduler",
        "GetSchedule",
        "ListSchedules",
    ),
    ReadOperations::new(
        "AWS::Scheduler::ScheduleGroup",
        "scheduler",
        "GetScheduleGroup",
        "ListScheduleGroups",
    )
    .with_tag_operation("ListTagsForResource", "ResourceArn", "Arn"),
];

fn tags(job: &ResourceJob<'_>, physical: &PhysicalResource) -> Option<TagTarget> {
    let target = TagOperations::standard(SERVICE).for_resource(&physical.attribute("Arn"));
    (job.kind == "AWS::Scheduler::ScheduleGroup").then_some(target)
}
