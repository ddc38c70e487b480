//! The tags of all types. One step after each creation and update reconciles them.

use hearth_kit::Failure;
use serde_json::{Value, json};

use super::Job;
use super::reading::as_tags;
use crate::documents::Physical;
use crate::functions::text;

/// The operations that list, add and remove the tags of a service's resources.
#[derive(Clone, Copy, Debug)]
struct Operations {
    service: &'static str,
    list: &'static str,
    add: &'static str,
    remove: &'static str,
    /// The member that names the resource.
    member: &'static str,
}

/// Returns the operations with the names that most services use.
const fn usual(service: &'static str) -> Operations {
    Operations {
        service,
        list: "ListTagsForResource",
        add: "TagResource",
        remove: "UntagResource",
        member: "ResourceArn",
    }
}

/// Returns operations with other names: those that list, add and remove.
const fn named(
    service: &'static str,
    names: [&'static str; 3],
    member: &'static str,
) -> Operations {
    Operations {
        service,
        list: names[0],
        add: names[1],
        remove: names[2],
        member,
    }
}

/// Returns the usual operations with another one that lists.
const fn listed_by(service: &'static str, list: &'static str, member: &'static str) -> Operations {
    named(service, [list, "TagResource", "UntagResource"], member)
}

/// Returns the operations for a type, and the value that names the resource.
fn target(job: &Job<'_>, physical: &Physical) -> Option<(Operations, String)> {
    let id = physical.id.clone();
    let arn = |service: &str, resource: &str| job.cx.arn(service, &format!("{resource}{id}"));
    let attribute = || physical.attributes.get("Arn").map(text).unwrap_or_default();
    let parent = |name: &str| physical.handle.get(name).map(text).unwrap_or_default();
    let api = |service, folder: &str| {
        let arn = format!("arn:aws:apigateway:{}::/{folder}/{id}", job.cx.region);
        (listed_by(service, "GetTags", "ResourceArn"), arn)
    };
    let (rest, http) = ("apigateway", "apigatewayv2");
    let lambda = listed_by("lambda", "ListTags", "Resource");
    Some(match job.kind.strip_prefix("AWS::")? {
        "ApiGateway::ApiKey" => api(rest, "apikeys"),
        "ApiGateway::DomainName" => api(rest, "domainnames"),
        "ApiGateway::RestApi" => api(rest, "restapis"),
        "ApiGateway::Stage" => api(rest, &format!("restapis/{}/stages", parent("RestApiId"))),
        "ApiGateway::UsagePlan" => api(rest, "usageplans"),
        "ApiGatewayV2::Api" => api(http, "apis"),
        "ApiGatewayV2::DomainName" => api(http, "domainnames"),
        "ApiGatewayV2::Stage" => api(http, &format!("apis/{}/stages", parent("ApiId"))),
        "CloudWatch::Alarm" | "CloudWatch::CompositeAlarm" => (usual("cloudwatch"), attribute()),
        "DynamoDB::GlobalTable" | "DynamoDB::Table" => (
            listed_by("dynamodb", "ListTagsOfResource", "ResourceArn"),
            attribute(),
        ),
        "ECR::Repository" => (usual("ecr"), attribute()),
        "Events::EventBus" | "Events::Rule" => (usual("events"), attribute()),
        "IAM::Role" => (
            named("iam", ["ListRoleTags", "TagRole", "UntagRole"], "RoleName"),
            id,
        ),
        "IAM::User" => (
            named("iam", ["ListUserTags", "TagUser", "UntagUser"], "UserName"),
            id,
        ),
        "KMS::Key" => (listed_by("kms", "ListResourceTags", "KeyId"), id),
        "Kinesis::Stream" => (KINESIS, id),
        "KinesisFirehose::DeliveryStream" => (FIREHOSE, id),
        "Lambda::CodeSigningConfig" => (lambda, id),
        "Lambda::EventSourceMapping" => (lambda, arn("lambda", "event-source-mapping:")),
        "Lambda::Function" => (lambda, arn("lambda", "function:")),
        "Logs::Destination" => (usual("logs"), attribute()),
        "Logs::LogGroup" => (usual("logs"), arn("logs", "log-group:")),
        "Pipes::Pipe" => (usual("pipes"), attribute()),
        "SNS::Topic" => (usual("sns"), id),
        "SQS::Queue" => (
            named(
                "sqs",
                ["ListQueueTags", "TagQueue", "UntagQueue"],
                "QueueUrl",
            ),
            id,
        ),
        "SSM::Parameter" => (SSM, id),
        "Scheduler::ScheduleGroup" => (usual("scheduler"), attribute()),
        "SecretsManager::Secret" => (
            listed_by("secretsmanager", "DescribeSecret", "SecretId"),
            id,
        ),
        _ => return None,
    })
}

const FIREHOSE: Operations = named(
    "firehose",
    [
        "ListTagsForDeliveryStream",
        "TagDeliveryStream",
        "UntagDeliveryStream",
    ],
    "DeliveryStreamName",
);
const KINESIS: Operations = named(
    "kinesis",
    [
        "ListTagsForStream",
        "AddTagsToStream",
        "RemoveTagsFromStream",
    ],
    "StreamName",
);
const SSM: Operations = named(
    "ssm",
    [
        "ListTagsForResource",
        "AddTagsToResource",
        "RemoveTagsFromResource",
    ],
    "ResourceId",
);

/// Gives a resource the tags of the template and the stack, and removes those that they no longer
/// have. Tags that others have added stay.
///
/// # Errors
/// Those of the service.
pub(crate) async fn reconcile(job: &Job<'_>, physical: &Physical) -> Result<(), Failure> {
    let Some((operations, resource)) = target(job, physical) else {
        return Ok(());
    };
    let Operations { service, .. } = operations;
    let mut input = json!({ operations.member: resource });
    if service == "ssm" {
        input["ResourceType"] = "Parameter".into();
    }
    let wanted = job.tags();
    if job.id() == physical.id {
        if !job.changed.contains("Tags") {
            return Ok(());
        }
        let mut response = job.call(service, operations.list, input.clone()).await?;
        response.retain(|name, _| ["TagList", "Tags", "tags"].contains(&name.as_str()));
        let current = as_tags(response.values().next().unwrap_or(&Value::Null), true);
        let keys = current.as_object().into_iter().flat_map(|tags| tags.keys());
        let is_stale = |key: &&String| {
            !wanted.contains_key(*key) && !key.starts_with("aws:") && job.owns("Tags", key)
        };
        let stale: Vec<&String> = keys.filter(is_stale).collect();
        if !stale.is_empty() {
            let mut input = input.clone();
            input["TagKeys"] = json!(stale);
            job.call(service, operations.remove, input).await?;
        }
    } else if job.before.is_none() && service != "kinesis" {
        // The creation has set the tags.
        return Ok(());
    }
    if !wanted.is_empty() {
        let pair = |(key, value)| json!({ "TagKey": key, "TagValue": value });
        input["Tags"] = match service {
            "kinesis" | "sqs" => job.tag_map(),
            "kms" => wanted.iter().map(pair).collect(),
            _ => job.tag_list(),
        };
        job.call(service, operations.add, input).await?;
    }
    Ok(())
}
