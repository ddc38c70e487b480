//! The types of EventBridge Scheduler.

use hearth_kit::Failure;
use serde_json::{Value, json};

use super::job::{member, physical};
use super::{Job, Type};
use crate::documents::Physical;

const SERVICE: &str = "scheduler";

pub(super) const TYPES: &[Type] = &[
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

/// Makes or changes a schedule. Both operations take all of its properties.
async fn schedule(job: &Job<'_>, operation: &str) -> Result<Physical, Failure> {
    let name = match job.before {
        Some(before) => before.id.clone(),
        None => job.name("Name", 64),
    };
    let mut input = job.properties.clone();
    input.insert("Name".to_owned(), name.as_str().into());
    let answer = match job.call(SERVICE, operation, Value::Object(input)).await {
        // A gateway that died had made it.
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
