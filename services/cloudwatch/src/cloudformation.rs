//! CloudFormation's resource types of CloudWatch.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadPropertiesFn, ResourceHandlers, ResourceJob, TagOperations,
    TagTarget, physical,
};
use serde_json::{Value, json};

const SERVICE: &str = "cloudwatch";
/// "The name must be between 1 and 255 characters".
const NAME_MAX: usize = 255;

pub(crate) static PROVIDER: Provider = Provider::new(
    &[TYPES],
    include_str!("../resource-schemas.json"),
    include_str!("../resource-rules.json"),
)
.with_readers(READERS)
.with_tags(tags);

const TYPES: &[ResourceHandlers] = &[
    ResourceHandlers {
        name: "AWS::CloudWatch::Alarm",
        attributes: &["Arn"],
        create: |job| Box::pin(alarm(job, "PutMetricAlarm")),
        update: |job| Box::pin(alarm(job, "PutMetricAlarm")),
        delete: |job| Box::pin(delete_alarm(job)),
    },
    ResourceHandlers {
        name: "AWS::CloudWatch::CompositeAlarm",
        attributes: &["Arn"],
        create: |job| Box::pin(alarm(job, "PutCompositeAlarm")),
        update: |job| Box::pin(alarm(job, "PutCompositeAlarm")),
        delete: |job| Box::pin(delete_alarm(job)),
    },
    ResourceHandlers {
        name: "AWS::CloudWatch::Dashboard",
        attributes: &[],
        create: |job| Box::pin(dashboard(job)),
        update: |job| Box::pin(dashboard(job)),
        delete: |job| {
            let input = json!({ "DashboardNames": [job.id()] });
            Box::pin(job.remove(SERVICE, "DeleteDashboards", input))
        },
    },
];

/// Rejects an alarm name that is already used by an alarm outside the stack, because the put
/// operation would silently overwrite that alarm.
async fn reject_foreign_alarm(job: &ResourceJob<'_>, name: &str) -> Result<(), CallError> {
    if job.before.is_some() || job.is_own("AlarmName") {
        return Ok(());
    }
    let types = ["MetricAlarm", "CompositeAlarm"];
    let input = json!({ "AlarmNames": [name], "AlarmTypes": types });
    let found = job.call(SERVICE, "DescribeAlarms", input).await?;
    let mut lists = ["MetricAlarms", "CompositeAlarms"].iter();
    let is_taken = lists.any(|list| {
        let list = found.get(*list).and_then(Value::as_array);
        list.is_some_and(|list| !list.is_empty())
    });
    if is_taken {
        let text = format!("The alarm {name} already exists.");
        Err(CallError::new("AlreadyExists", text, 400))
    } else {
        Ok(())
    }
}

/// Creates or updates an alarm. The operations accept all of its properties.
async fn alarm(job: &ResourceJob<'_>, operation: &str) -> Result<PhysicalResource, CallError> {
    let name = job.id_or_name("AlarmName", NAME_MAX);
    reject_foreign_alarm(job, &name).await?;
    let mut input = job.properties.clone();
    input.insert("AlarmName".to_owned(), name.as_str().into());
    input.insert("Tags".to_owned(), job.tag_list());
    job.call(SERVICE, operation, Value::Object(input)).await?;
    let arn = job.cx.arn(SERVICE, &format!("alarm:{name}"));
    Ok(physical(name, json!({ "Arn": arn }), Value::Null))
}

async fn delete_alarm(job: &ResourceJob<'_>) -> Result<(), CallError> {
    let input = json!({ "AlarmNames": [job.id()] });
    job.remove(SERVICE, "DeleteAlarms", input).await
}

async fn dashboard(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.id_or_name("DashboardName", NAME_MAX);
    let input = json!({ "DashboardName": name, "DashboardBody": job.text("DashboardBody") });
    job.call(SERVICE, "PutDashboard", input).await?;
    Ok(physical(name, Value::Null, Value::Null))
}

const READERS: &[(&str, ReadPropertiesFn)] = &[
    ("AWS::CloudWatch::Alarm", |job| {
        Box::pin(read_alarm(job, "MetricAlarm"))
    }),
    ("AWS::CloudWatch::CompositeAlarm", |job| {
        Box::pin(read_alarm(job, "CompositeAlarm"))
    }),
    ("AWS::CloudWatch::Dashboard", |job| {
        Box::pin(job.fetch(
            SERVICE,
            "GetDashboard",
            json!({ "DashboardName": job.id_or_name("DashboardName", NAME_MAX) }),
            "",
        ))
    }),
];

fn tags(job: &ResourceJob<'_>, physical: &PhysicalResource) -> Option<TagTarget> {
    let target = TagOperations::standard(SERVICE).for_resource(&physical.attribute("Arn"));
    job.kind.ends_with("Alarm").then_some(target)
}

async fn read_alarm(job: &ResourceJob<'_>, kind: &str) -> Result<Value, CallError> {
    let input = json!({ "AlarmNames": [job.id()], "AlarmTypes": [kind] });
    job.fetch(SERVICE, "DescribeAlarms", input, &format!("/{kind}s/0"))
        .await
}
