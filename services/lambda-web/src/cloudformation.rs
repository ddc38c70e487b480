//! CloudFormation's resource types of web functions, and the resource policy that they share with
//! Lambda's other functions.

use std::time::Duration;

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadPropertiesFn, ResourceHandlers, ResourceJob, TagOperations,
    TagTarget, document, member, physical,
};
use serde_json::{Map, Value, json};

use crate::SERVICE;

const FUNCTION: &str = "AWS::Lambda::WebFunction";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The polls for a revision, which is pending for at most 45 minutes.
const POLLS_MAX: usize = 12_000;

pub(crate) static PROVIDER: Provider = Provider::new(
    &[TYPES],
    include_str!("../resource-schemas.json"),
    include_str!("../resource-rules.json"),
)
.with_readers(READERS)
.with_tags(tags);

const TYPES: &[ResourceHandlers] = &[
    ResourceHandlers {
        name: "AWS::Lambda::ResourcePolicy",
        attributes: &[],
        create: |job| Box::pin(put_policy(job)),
        update: |job| Box::pin(put_policy(job)),
        delete: |job| {
            Box::pin(job.remove_by_id(owner(job.id()), "DeleteResourcePolicy", "ResourceArn"))
        },
    },
    ResourceHandlers {
        name: FUNCTION,
        attributes: &[
            "CreatedAt",
            "FunctionArn",
            "State",
            "StateReason",
            "UpdatedAt",
        ],
        create: |job| Box::pin(create_function(job)),
        update: |job| Box::pin(job.unchanged()),
        delete: |job| Box::pin(job.remove_by_handle(SERVICE, "DeleteWebFunction")),
    },
    ResourceHandlers {
        name: "AWS::Lambda::WebFunctionEndpoint",
        attributes: &[
            "CreatedAt",
            "DomainName",
            "EndpointArn",
            "FunctionArn",
            "RegionalEndpoints",
            "State",
            "StateReason",
            "UpdatedAt",
            "UpdateStatus",
            "UpdateStatusReason",
        ],
        create: |job| Box::pin(put_endpoint(job, "CreateWebFunctionEndpoint")),
        update: |job| Box::pin(put_endpoint(job, "UpdateWebFunctionEndpoint")),
        delete: |job| Box::pin(job.remove_by_handle(SERVICE, "DeleteWebFunctionEndpoint")),
    },
    ResourceHandlers {
        name: "AWS::Lambda::WebFunctionRevision",
        attributes: &[
            "CreatedAt",
            "FunctionArn",
            "RevisionArn",
            "RevisionId",
            "State",
            "StateReason",
        ],
        create: |job| Box::pin(create_revision(job)),
        update: |job| Box::pin(job.unchanged()),
        delete: |job| Box::pin(job.remove_by_handle(SERVICE, "DeleteWebFunctionRevision")),
    },
];

const READERS: &[(&str, ReadPropertiesFn)] = &[
    ("AWS::Lambda::ResourcePolicy", |job| {
        Box::pin(read_policy(job))
    }),
    (FUNCTION, |job| Box::pin(read(job, "GetWebFunction"))),
    ("AWS::Lambda::WebFunctionEndpoint", |job| {
        Box::pin(read(job, "GetWebFunctionEndpoint"))
    }),
    ("AWS::Lambda::WebFunctionRevision", |job| {
        Box::pin(read(job, "GetWebFunctionRevision"))
    }),
];

/// Returns the record of a resource from its description. Its id is the attribute `arn`.
fn record(
    job: &ResourceJob<'_>,
    found: &Map<String, Value>,
    arn: &str,
    handle: Value,
) -> PhysicalResource {
    let kind = TYPES.iter().filter(|kind| kind.name == job.kind);
    let names = kind.flat_map(|kind| kind.attributes);
    let attributes = names.map(|name| (*name, member(found, name)));
    physical(member(found, arn), attributes.collect(), handle)
}

async fn create_function(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let handle = json!({ "FunctionName": job.text("FunctionName") });
    let input = json!({ "FunctionName": job.text("FunctionName"), "Tags": job.tag_map() });
    let found = match job.call(SERVICE, "CreateWebFunction", input).await {
        // An earlier attempt of this step created it.
        Err(failure) if failure.code == "ConflictException" && job.may_exist() => {
            job.call(SERVICE, "GetWebFunction", handle.clone()).await?
        }
        created => created?,
    };
    Ok(record(job, &found, "FunctionArn", handle))
}

async fn create_revision(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let input = job.properties.clone().into();
    let mut found = job
        .call(SERVICE, "CreateWebFunctionRevision", input)
        .await?;
    let id = member(&found, "RevisionId");
    let handle = json!({ "FunctionName": job.text("FunctionName"), "RevisionId": id });
    job.record_partial(&record(job, &found, "RevisionArn", handle.clone()));
    for _ in 0..POLLS_MAX {
        if member(&found, "State") != "Pending" {
            break;
        }
        job.cx.platform.wait(POLL_INTERVAL).await;
        found = job
            .call(SERVICE, "GetWebFunctionRevision", handle.clone())
            .await?;
    }
    if member(&found, "State") != "Active" {
        return Err(CallError::new(
            "NotStabilized",
            member(&found, "StateReason"),
            400,
        ));
    }
    Ok(record(job, &found, "RevisionArn", handle))
}

/// Creates or updates an endpoint. The type has no property for the deployment mode, so an endpoint
/// without weights follows the newest revision.
async fn put_endpoint(
    job: &ResourceJob<'_>,
    operation: &str,
) -> Result<PhysicalResource, CallError> {
    let mut input = job.properties.clone();
    let mode = job
        .property("RevisionWeights")
        .map_or("LatestRevision", |_| "Disabled");
    input.insert("AutoDeploymentMode".to_owned(), mode.into());
    for (name, empty) in [
        ("Description", json!("")),
        ("ScalingConfig", json!({})),
        ("ThrottleConfig", json!({})),
    ] {
        input.entry(name).or_insert(empty);
    }
    let handle = json!({ "FunctionName": job.text("FunctionName"), "EndpointName": job.text("EndpointName") });
    let found = match job.call(SERVICE, operation, input.clone().into()).await {
        // An earlier attempt of this step created it.
        Err(failure) if failure.code == "ConflictException" && job.may_exist() => {
            job.call(SERVICE, "UpdateWebFunctionEndpoint", input.into())
                .await?
        }
        response => response?,
    };
    Ok(record(job, &found, "EndpointArn", handle))
}

async fn read(job: &ResourceJob<'_>, operation: &str) -> Result<Value, CallError> {
    let mut found = job
        .fetch(SERVICE, operation, job.handle_as_input(), "")
        .await?;
    found["functionName"] = job.handle("FunctionName");
    Ok(found)
}

/// Returns the service that has the policy of a resource.
fn owner(arn: &str) -> &'static str {
    if arn.contains(":web-function/") {
        SERVICE
    } else {
        "lambda"
    }
}

async fn put_policy(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let arn = job.text("ResourceArn").unwrap_or_default();
    let input = json!({ "ResourceArn": arn, "Policy": job.text("PolicyDocument") });
    job.call(owner(&arn), "PutResourcePolicy", input).await?;
    Ok(physical(arn, json!({}), Value::Null))
}

async fn read_policy(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let input = json!({ "ResourceArn": job.id() });
    let found = job
        .call(owner(job.id()), "GetResourcePolicy", input)
        .await?;
    let policy = document(&member(&found, "Policy"));
    Ok(json!({ "ResourceArn": job.id(), "PolicyDocument": policy }))
}

fn tags(job: &ResourceJob<'_>, physical: &PhysicalResource) -> Option<TagTarget> {
    let operations = TagOperations::listed_by(SERVICE, "ListTags", "Resource");
    (job.kind == FUNCTION).then(|| operations.for_resource(&physical.id))
}
