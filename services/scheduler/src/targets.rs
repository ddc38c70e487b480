//! Targets: the operation that a schedule calls, and its input.
//! Source: "Managing targets" of EventBridge Scheduler's user guide.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_kit::Context;
use serde_json::{Value, json};

use crate::model::{RetryPolicy, Target};

/// The longest time for which a call is tried, in seconds.
const AGE_MAX_S: i32 = 86_400;
/// The maximum number of retries.
const RETRIES_MAX: i32 = 185;
/// The beginning of ARNs that name an operation.
const UNIVERSAL: &str = "arn:aws:scheduler:::aws-sdk:";
/// The services whose names in AWS's SDK for Java differ from their names here.
const RENAMED: [(&str, &str); 4] = [
    ("cloudwatchlogs", "logs"),
    ("eventbridge", "events"),
    ("sfn", "stepfunctions"),
    ("apigatewayv2", "apigatewayv2"),
];
/// The services that a server outside may have.
const OUTSIDE: [&str; 3] = ["dynamodb", "kinesis", "sqs"];

/// An operation with its input.
#[derive(Debug, PartialEq)]
pub(crate) struct Call {
    pub(crate) service: String,
    pub(crate) operation: String,
    pub(crate) input: Value,
}

/// Returns the policy for retries with its defaults: age in seconds, and number.
pub(crate) fn retries(target: &Target) -> (i32, i32) {
    let policy = target.retry_policy.clone().unwrap_or_default();
    (
        policy.maximum_event_age_in_seconds.unwrap_or(AGE_MAX_S),
        policy.maximum_retry_attempts.unwrap_or(RETRIES_MAX),
    )
}

/// Returns a target as answers show it, with the defaults of its policy.
pub(crate) fn shown(target: Target) -> Target {
    let (age, attempts) = retries(&target);
    Target {
        retry_policy: Some(RetryPolicy {
            maximum_event_age_in_seconds: Some(age),
            maximum_retry_attempts: Some(attempts),
        }),
        ..target
    }
}

/// Checks that Hearth can call a target.
///
/// # Errors
/// The reason why not.
pub(crate) fn check(cx: &Context, target: &Target) -> Result<(), String> {
    let call = call(target, target.input.as_deref().unwrap_or("{}"))?;
    let (service, operation) = (&*call.service, &*call.operation);
    let is_known =
        cx.platform.operation(service, operation).is_some() || OUTSIDE.contains(&service);
    match is_known {
        true => Ok(()),
        false => Err(format!(
            "Hearth does not have the operation {operation} of {service}, which the target names."
        )),
    }
}

/// Returns the call of a target with an input.
///
/// # Errors
/// The target names no operation, or the input is not what the operation takes.
pub(crate) fn call(target: &Target, input: &str) -> Result<Call, String> {
    let arn = target.arn.as_deref().unwrap_or_default();
    if let Some(named) = arn.strip_prefix(UNIVERSAL) {
        return universal(named, input);
    }
    let parts: Vec<&str> = arn.splitn(6, ':').collect();
    let [_, _, service, _, account, resource] = parts[..] else {
        return Err("Provided Arn is not in correct format.".to_owned());
    };
    let is_json = || hearth_core::json::from_str::<Value>(input).is_ok();
    if matches!(service, "lambda" | "events" | "states") && !is_json() {
        return Err("Invalid Input for target: it must be well-formed JSON.".to_owned());
    }
    let (service, operation, input) = match service {
        "lambda" => {
            let input = json!({"FunctionName": arn, "InvocationType": "Event", "Payload": input});
            ("lambda", "Invoke", input)
        }
        "sqs" => {
            let url = format!("http://sqs/{account}/{resource}");
            let mut message = json!({"QueueUrl": url, "MessageBody": input});
            let parameters = target.sqs_parameters.as_ref();
            if let Some(group) = parameters.and_then(|one| one.message_group_id.as_ref()) {
                message["MessageGroupId"] = group.as_str().into();
            }
            ("sqs", "SendMessage", message)
        }
        "sns" => ("sns", "Publish", json!({"TopicArn": arn, "Message": input})),
        "events" => {
            let parameters = target.event_bridge_parameters.clone();
            let parameters =
                parameters.ok_or("EventBridgeParameters are required for this target.")?;
            let entry = json!({
                "EventBusName": arn,
                "DetailType": parameters.detail_type,
                "Source": parameters.source,
                "Detail": input,
            });
            ("events", "PutEvents", json!({"Entries": [entry]}))
        }
        "kinesis" => {
            let parameters = target.kinesis_parameters.clone();
            let parameters = parameters.ok_or("KinesisParameters are required for this target.")?;
            let record = json!({
                "StreamName": resource.trim_start_matches("stream/"),
                "Data": STANDARD.encode(input),
                "PartitionKey": parameters.partition_key,
            });
            ("kinesis", "PutRecord", record)
        }
        "states" => {
            let execution = json!({"stateMachineArn": arn, "input": input});
            ("stepfunctions", "StartExecution", execution)
        }
        other => {
            return Err(format!(
                "Hearth does not have targets of the service {other}."
            ));
        }
    };
    Ok(Call {
        service: service.to_owned(),
        operation: operation.to_owned(),
        input,
    })
}

/// Returns the call of an ARN such as `arn:aws:scheduler:::aws-sdk:sqs:createQueue`.
fn universal(named: &str, input: &str) -> Result<Call, String> {
    let (service, operation) = named
        .split_once(':')
        .filter(|(_, operation)| !operation.is_empty())
        .ok_or("Provided Arn is not in correct format.")?;
    let renamed = RENAMED.iter().find(|(name, _)| *name == service);
    let mut letters = operation.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    match hearth_core::json::from_str(input) {
        Ok(input @ Value::Object(_)) => Ok(Call {
            service: renamed.map_or(service, |(_, name)| name).to_owned(),
            operation: first.into_iter().chain(letters).collect(),
            input,
        }),
        _ => Err("Invalid Input for target: it must be a JSON object.".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(arn: &str) -> Target {
        Target {
            arn: Some(arn.to_owned()),
            ..Target::default()
        }
    }

    #[test]
    fn a_target_is_an_operation_with_an_input() {
        let function = "arn:aws:lambda:us-east-1:123456789012:function:f";
        for (arn, input, service, operation, expected) in [
            (
                function,
                "{}",
                "lambda",
                "Invoke",
                json!({"FunctionName": function, "InvocationType": "Event", "Payload": "{}"}),
            ),
            (
                "arn:aws:sqs:us-east-1:123456789012:q",
                "text",
                "sqs",
                "SendMessage",
                json!({"QueueUrl": "http://sqs/123456789012/q", "MessageBody": "text"}),
            ),
            (
                "arn:aws:scheduler:::aws-sdk:eventbridge:putEvents",
                r#"{"Entries":[]}"#,
                "events",
                "PutEvents",
                json!({"Entries": []}),
            ),
        ] {
            let call = call(&target(arn), input).unwrap();
            assert_eq!(
                (&*call.service, &*call.operation, call.input),
                (service, operation, expected)
            );
        }
        for (arn, input) in [
            ("nonsense", "{}"),
            (function, "text"),
            ("arn:aws:scheduler:::aws-sdk:sqs", "{}"),
            ("arn:aws:scheduler:::aws-sdk:sqs:sendMessage", "[]"),
            ("arn:aws:ecs:us-east-1:123456789012:cluster/c", "{}"),
        ] {
            assert!(call(&target(arn), input).is_err(), "{arn}");
        }
    }
}
