//! CloudFormation's resource types of EventBridge Scheduler.

use hearth_kit::Failure;
use hearth_kit::cloudformation::{
    Job, Physical, Provider, Reading, TagOperations, TagTarget, Type, member, physical,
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

const TYPES: &[Type] = &[
    Type {
        name: "AWS::Scheduler::Schedule",
        attributes: &["Arn"],
        create: |job| Box::pin(schedule(job, "CreateSchedule")),
        update: |job| Box::pin(schedule(job, "UpdateSchedule")),
        delete: |job| {
            Box::pin(async move {
                let input = json!({ "Name": job.id(), "GroupName": job.handle("GroupName") });
                job.remove(SERVICE, "DeleteSchedule", input).await
            })
        },
    },
    Type {
        name: "AWS::Scheduler::ScheduleGroup",
        attributes: &["Arn", "CreationDate", "LastModificationDate", "State"],
        create: |job| Box::pin(group(job)),
        update: |job| Box::pin(job.unchanged()),
        delete: |job| {
            Box::pin(async move {
                let input = json!({ "Name": job.id() });
                job.remove(SERVICE, "DeleteScheduleGroup", input).await
            })
        },
    },
];

/// Creates or updates a schedule. Both operations accept all of its properties.
async fn schedule(job: &Job<'_>, operation: &str) -> Result<Physical, Failure> {
    let name = job.id_or_name("Name", 64);
    let mut input = job.properties.clone();
    input.insert("Name".to_owned(), name.as_str().into());
    let answer = match job.call(SERVICE, operation, Value::Object(input)).await {
        // A gateway created it and then died.
        Err(failure) if failure.is_taken() || failure.code == "ConflictException" => {
            match operation == "CreateSchedule" && job.is_own("Name") {
                true => {
                    let input = json!({ "Name": name, "GroupName": job.text("GroupName") });
                    job.call(SERVICE, "GetSchedule", input).await?
                }
                false => return Err(failure),
            }
        }
        answer => answer?,
    };
    let arn = ["ScheduleArn", "Arn"]
        .map(|name| member(&answer, name))
        .concat();
    let handle = json!({ "GroupName": job.text("GroupName") });
    Ok(physical(name, json!({ "Arn": arn }), handle))
}

async fn group(job: &Job<'_>) -> Result<Physical, Failure> {
    let name = job.name("Name", 64);
    let input = json!({ "Name": name, "Tags": job.tag_list() });
    match job.call(SERVICE, "CreateScheduleGroup", input).await {
        Err(failure) if failure.code == "ConflictException" && job.is_own("Name") => {}
        made => drop(made?),
    }
    let found = job
        .call(SERVICE, "GetScheduleGroup", json!({ "Name": name }))
        .await?;
    Ok(physical(name, Value::Object(found), Value::Null))
}

const READINGS: &[Reading] = &[
    Reading::new(
        "AWS::Scheduler::Schedule",
        "scheduler",
        "GetSchedule",
        "ListSchedules",
    ),
    Reading::new(
        "AWS::Scheduler::ScheduleGroup",
        "scheduler",
        "GetScheduleGroup",
        "ListScheduleGroups",
    )
    .tagged("ListTagsForResource", "ResourceArn", "Arn"),
];

fn tags(job: &Job<'_>, physical: &Physical) -> Option<TagTarget> {
    let target = TagOperations::usual(SERVICE).of(&physical.attribute("Arn"));
    (job.kind == "AWS::Scheduler::ScheduleGroup").then_some(target)
}
