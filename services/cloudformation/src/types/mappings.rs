//! The type of event source mappings. Lambda refuses to change or delete a mapping during a step,
//! so each step is waited for, as on AWS.

use std::time::Duration;

use serde_json::json;

use super::job::member;
use super::rows::Row;
use super::{Job, Type};
use crate::documents::Physical;

const ROW: Row = Row {
    service: "lambda",
    noun: "EventSourceMapping",
    id: "UUID",
    answer: "UUID",
    path: &[],
};
/// The pause between two looks at a mapping.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The most looks: ten seconds. A step takes a quarter of a second.
const LOOKS_MAX: u32 = 200;

pub(super) const TYPE: Type = Type {
    name: "AWS::Lambda::EventSourceMapping",
    replacing: &[
        "EventSourceArn",
        "StartingPosition",
        "StartingPositionTimestamp",
        "SelfManagedEventSource",
    ],
    attributes: &["Id", "EventSourceMappingArn"],
    create: |job| Box::pin(async { Ok(settled(job, ROW.create(job).await?).await) }),
    update: |job| Box::pin(async { Ok(settled(job, ROW.update(job).await?).await) }),
    delete: |job| Box::pin(ROW.delete(job)),
};

/// Waits for the end of a step. The mapping exists, so the stack keeps it even if no look succeeds.
async fn settled(job: &Job<'_>, mapping: Physical) -> Physical {
    for _ in 0..LOOKS_MAX {
        let input = json!({ "UUID": mapping.id });
        match job.call(ROW.service, "GetEventSourceMapping", input).await {
            Ok(found) if !matches!(&*member(&found, "State"), "Enabled" | "Disabled") => {}
            Ok(_) | Err(_) => break,
        }
        job.cx.platform.wait(LOOK_EVERY).await;
    }
    mapping
}
