//! CloudFormation's own resource types: custom resources, nested stacks, wait conditions and
//! macros.

use std::time::Duration;

use hearth_core::Arn;
use hearth_kit::cloudformation::{
    CUSTOM_RESOURCE, Provider, ResourceHandlers, ResourceJob, physical,
};
use hearth_kit::{CallError, Context, uuid};
use serde_json::{Map, Value, json};

use crate::documents::PhysicalResource;
use crate::functions::{strings, text};
use crate::{dynamic, macros, nested, signals};

/// The longest wait for a custom resource: "The default value is 3600 seconds (1 hour)."
const RESPONSE_TIMEOUT: Duration = Duration::from_hours(1);

pub(crate) static PROVIDER: Provider = Provider::new(
    &[TYPES],
    include_str!("../resource-schemas.json"),
    include_str!("../resource-rules.json"),
);

const TYPES: &[ResourceHandlers] = &[
    // The CDK's usage statistics. This type creates nothing, because its data stays in the
    // template.
    ResourceHandlers {
        name: "AWS::CDK::Metadata",
        attributes: &[],
        create: |job| Box::pin(async { Ok(physical(job.name("", 128), Value::Null, Value::Null)) }),
        update: |job| Box::pin(job.unchanged()),
        delete: |_| Box::pin(async { Ok(()) }),
    },
    ResourceHandlers {
        name: CUSTOM_RESOURCE,
        attributes: &["*"],
        create: |job| Box::pin(call_provider(job, "Create")),
        update: |job| Box::pin(call_provider(job, "Update")),
        delete: |job| Box::pin(async move { call_provider(job, "Delete").await.map(drop) }),
    },
    ResourceHandlers {
        name: nested::TYPE,
        attributes: &["*"],
        create: |job| Box::pin(nested::create(job)),
        update: |job| Box::pin(nested::update(job)),
        delete: |job| Box::pin(nested::delete(job)),
    },
    ResourceHandlers {
        name: "AWS::CloudFormation::WaitConditionHandle",
        attributes: &[],
        create: |job| Box::pin(handle(job)),
        update: |job| Box::pin(handle(job)),
        delete: |job| {
            Box::pin(async move { signals::close(job.cx, &text(&job.handle("Token"))).await })
        },
    },
    ResourceHandlers {
        name: "AWS::CloudFormation::WaitCondition",
        attributes: &["Data"],
        create: |job| Box::pin(wait(job)),
        update: |job| Box::pin(wait(job)),
        delete: |_| Box::pin(async { Ok(()) }),
    },
    ResourceHandlers {
        name: "AWS::CloudFormation::Macro",
        attributes: &[],
        create: |job| Box::pin(macros::create(job)),
        update: |job| Box::pin(macros::create(job)),
        delete: |job| Box::pin(macros::delete(job)),
    },
];

/// Sends a request to the function of a custom resource, and waits for its response. Source:
/// <https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/crpg-ref.html>
async fn call_provider(
    job: &ResourceJob<'_>,
    request: &str,
) -> Result<PhysicalResource, CallError> {
    // Use the properties that were last sent to the provider as the old properties, even if that
    // update failed.
    let handle = job.before.and_then(|before| before.handles().last());
    let before = handle.map(|handle| handle.get("Properties").cloned().unwrap_or_default());
    // Store the properties with their dynamic references unresolved, so that no secret is stored.
    let retained = match (&before, request) {
        (Some(before), "Delete") => before.clone(),
        _ => Value::Object(strings(&job.unresolved)),
    };
    let (properties, before) = with_secrets(job.cx, &retained, before, request).await?;
    let function = properties.get("ServiceToken").map(text).unwrap_or_default();
    let seconds = properties.get("ServiceTimeout").map(text);
    let seconds = seconds.and_then(|text| text.trim().parse().ok());
    let (stack, id) = (job.stack, job.id());
    let token = format!(
        "{} {} {} {request} {id}",
        job.token, stack.operation_id, stack.is_rollback
    );
    let token = uuid::from_text(&token);
    let mut event = json!({
        "RequestType": request,
        "ServiceToken": function,
        "ResponseURL": signals::url(job.cx, &token),
        "StackId": job.stack.id,
        "RequestId": token,
        "LogicalResourceId": job.logical_id,
        "ResourceType": job.kind,
        "ResourceProperties": properties,
    });
    if request != "Create" {
        event["PhysicalResourceId"] = job.id().into();
    }
    if let Some(before) = before.filter(|_| request == "Update") {
        event["OldResourceProperties"] = before;
    }
    // A gateway that resumes another's operation invokes the function again only if it cannot tell
    // whether that already happened. The request then has the same id.
    if signals::open(job.cx, &token).await? {
        if let Err(failure) = send(job, &function, &event).await {
            signals::close(job.cx, &token).await?;
            // If the provider function no longer exists, treat the deletion as successful, because
            // nothing else could delete the resource.
            if request == "Delete" && failure.is_not_found() {
                return Ok(PhysicalResource::default());
            }
            return Err(failure);
        }
        signals::mark_invoked(job.cx, &token).await?;
    }
    if request == "Update" {
        job.record_handle(job.id(), json!({ "Properties": retained }));
    }
    let timeout = seconds
        .map_or(RESPONSE_TIMEOUT, Duration::from_secs)
        .min(RESPONSE_TIMEOUT);
    let responses = signals::wait(job.cx, &token, 1, timeout).await;
    if !responses.as_ref().is_err_and(CallError::is_retryable) {
        signals::close(job.cx, &token).await?;
    }
    let response = responses?.into_iter().next().unwrap_or_default();
    let member = |name: &str| response.get(name).map(text).unwrap_or_default();
    let handle = json!({ "Properties": retained });
    job.record_partial(&physical(member("PhysicalResourceId"), Value::Null, handle));
    if member("Status") != "SUCCESS" {
        let reason = format!(
            "Received response status [{}] from custom resource. Message returned: {}",
            member("Status"),
            member("Reason")
        );
        return Err(CallError::new("CustomResourceFailed", reason, 400));
    }
    let id = Some(member("PhysicalResourceId")).filter(|id| !id.is_empty());
    let id = id.unwrap_or_else(|| job.id().to_owned());
    let data = response.get("Data").cloned().unwrap_or_default();
    Ok(physical(id, data, json!({ "Properties": retained })))
}

/// Sends a request to the provider of a custom resource, which is a topic or a function.
async fn send(job: &ResourceJob<'_>, provider: &str, event: &Value) -> Result<(), CallError> {
    let event = event.to_string();
    let sent = if Arn::parts(provider).service == "sns" {
        let subject = "AWS CloudFormation custom resource request";
        let input = json!({ "TopicArn": provider, "Subject": subject, "Message": event });
        job.cx.call("sns", "Publish", input).await
    } else {
        let input =
            json!({ "FunctionName": provider, "InvocationType": "Event", "Payload": event });
        job.cx.call("lambda", "Invoke", input).await
    };
    sent.map(drop)
}

/// Returns the new and the old properties with the secrets that they refer to.
async fn with_secrets(
    cx: &Context,
    retained: &Value,
    before: Option<Value>,
    request: &str,
) -> Result<(Value, Option<Value>), CallError> {
    let Some(before) = before else {
        return Ok((dynamic::resolve(cx, retained.clone()).await?, None));
    };
    let old = match dynamic::resolve(cx, before.clone()).await {
        Ok(old) => old,
        Err(failure) if failure.is_retryable() => return Err(failure),
        // Harmless: a secret that no longer exists must not block the deletion of the resource.
        Err(_) => before,
    };
    let new = match request {
        "Delete" => old.clone(),
        _ => dynamic::resolve(cx, retained.clone()).await?,
    };
    Ok((new, Some(old)))
}

async fn handle(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    signals::open(job.cx, job.token).await?;
    let url = signals::url(job.cx, job.token);
    Ok(physical(url, Value::Null, json!({ "Token": job.token })))
}

async fn wait(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let handle = job.text("Handle").unwrap_or_default();
    let token = handle.rsplit('/').next().unwrap_or_default();
    let number = |name: &str| job.text(name).and_then(|text| text.parse::<u64>().ok());
    let count = usize::try_from(number("Count").unwrap_or(1)).unwrap_or(1);
    let timeout = Duration::from_secs(number("Timeout").unwrap_or(43_200).min(43_200));
    let responses = signals::wait(job.cx, token, count, timeout).await?;
    let mut data = Map::new();
    for response in responses {
        let member = |name: &str| response.get(name).map(text).unwrap_or_default();
        if member("Status") != "SUCCESS" {
            let reason = format!(
                "WaitCondition received failed message: '{}' for uniqueId: {}",
                member("Reason"),
                member("UniqueId")
            );
            return Err(CallError::new("WaitConditionFailed", reason, 400));
        }
        data.insert(
            member("UniqueId"),
            response.get("Data").cloned().unwrap_or_default(),
        );
    }
    let data = Value::Object(data).to_string();
    Ok(physical(
        job.name("", 128),
        json!({ "Data": data }),
        Value::Null,
    ))
}
