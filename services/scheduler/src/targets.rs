//! Targets: the operation that a schedule calls, and its input.
//! Source: "Managing targets" of EventBridge Scheduler's user guide.

use hearth_aws_protocol::validate::upper_camel;
use hearth_core::Arn;
use hearth_kit::{CallError, Context, TargetKind, TargetMessage};
use serde_json::Value;

use crate::model::{RetryPolicy, Target};

/// The maximum time for which a call is retried, in seconds.
const AGE_MAX_S: i32 = 86_400;
/// The maximum number of retries.
const RETRIES_MAX: i32 = 185;
/// The ARN prefix of universal targets, which name an API operation instead of a resource.
const UNIVERSAL: &str = "arn:aws:scheduler:::aws-sdk:";
/// The services whose names in AWS's SDK for Java differ from their names here.
const RENAMED: [(&str, &str); 4] = [
    ("cloudwatchlogs", "logs"),
    ("eventbridge", "events"),
    ("sfn", "stepfunctions"),
    ("apigatewayv2", "apigatewayv2"),
];
/// The services that an external server may provide.
const EXTERNAL_SERVICES: [&str; 3] = ["dynamodb", "kinesis", "sqs"];

/// The API operation that a universal target calls, with its input.
struct ApiCall {
    service: String,
    operation: String,
    input: Value,
}

/// Returns the retry policy with its defaults: the maximum age in seconds, and the number of
/// retries.
pub(crate) fn retries(target: &Target) -> (i32, i32) {
    let policy = target.retry_policy.clone().unwrap_or_default();
    (
        policy.maximum_event_age_in_seconds.unwrap_or(AGE_MAX_S),
        policy.maximum_retry_attempts.unwrap_or(RETRIES_MAX),
    )
}

/// Returns a target in the response format, with the defaults of its retry policy.
pub(crate) fn with_retry_defaults(target: Target) -> Target {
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
/// The reason why it cannot.
pub(crate) fn check(cx: &Context, target: &Target) -> Result<(), String> {
    let (arn, input) = (&target.arn, target.input.as_deref().unwrap_or("{}"));
    let Some(named) = arn.strip_prefix(UNIVERSAL) else {
        return message(target, input).map(drop);
    };
    let call = universal(named, input)?;
    let (service, operation) = (&*call.service, &*call.operation);
    let is_known =
        cx.platform.operation(service, operation).is_some() || EXTERNAL_SERVICES.contains(&service);
    if is_known {
        Ok(())
    } else {
        Err(format!(
            "Hearth does not support the target's operation {operation} of {service}."
        ))
    }
}

/// Sends an input to a target in the context of the schedule's role.
///
/// # Errors
/// Those of the target, or `ValidationException` if the target cannot accept the input.
pub(crate) async fn send(role: &Context, target: &Target, input: &str) -> Result<(), CallError> {
    let invalid = |text| CallError::new("ValidationException", text, 400);
    let Some(named) = target.arn.strip_prefix(UNIVERSAL) else {
        let message = message(target, input).map_err(invalid)?;
        return hearth_kit::Target::new(&target.arn)
            .send(role, message)
            .await;
    };
    let call = universal(named, input).map_err(invalid)?;
    let output = role
        .call(&call.service, &call.operation, call.input)
        .await?;
    match output.get("FailedEntryCount").and_then(Value::as_u64) {
        Some(1..) => Err(CallError::new(
            "InternalFailure",
            "The bus did not accept the event.",
            500,
        )),
        _ => Ok(()),
    }
}

/// Returns the message for a templated target, or the reason why the target cannot accept the input.
fn message<'a>(target: &'a Target, input: &'a str) -> Result<TargetMessage<'a>, String> {
    let parts = Arn::parse(&target.arn).ok_or("Provided Arn is not in correct format.")?;
    let is_json = || hearth_core::json::is_well_formed(input);
    if matches!(parts.service, "lambda" | "events" | "states") && !is_json() {
        return Err("Invalid Input for target: it must be well-formed JSON.".to_owned());
    }
    let mut message = TargetMessage::new(input);
    match hearth_kit::Target::new(&target.arn).kind() {
        Ok(
            TargetKind::Function
            | TargetKind::Topic
            | TargetKind::FirehoseStream
            | TargetKind::StateMachine,
        ) => {}
        Ok(TargetKind::Queue) => {
            let parameters = target.sqs_parameters.as_ref();
            message.key = parameters.and_then(|one| one.message_group_id.as_deref());
        }
        Ok(TargetKind::Bus) => {
            let parameters = target.event_bridge_parameters.clone();
            let parameters =
                parameters.ok_or("EventBridgeParameters are required for this target.")?;
            message.envelope.source = parameters.source;
            message.envelope.detail_type = parameters.detail_type;
        }
        Ok(TargetKind::KinesisStream) => {
            let parameters = target.kinesis_parameters.as_ref();
            let parameters = parameters.ok_or("KinesisParameters are required for this target.")?;
            message.key = Some(&parameters.partition_key);
        }
        Ok(TargetKind::LogGroup) | Err(_) => {
            let service = parts.service;
            return Err(format!(
                "Hearth does not support targets of the service {service}."
            ));
        }
    }
    Ok(message)
}

/// Returns the API call for a universal target, whose ARN has a form such as
/// `arn:aws:scheduler:::aws-sdk:sqs:createQueue`.
fn universal(named: &str, input: &str) -> Result<ApiCall, String> {
    let (service, operation) = named
        .split_once(':')
        .filter(|(_, operation)| !operation.is_empty())
        .ok_or("Provided Arn is not in correct format.")?;
    let renamed = RENAMED.iter().find(|(name, _)| *name == service);
    match hearth_core::json::from_str(input) {
        Ok(input @ Value::Object(_)) => Ok(ApiCall {
            service: renamed.map_or(service, |(_, name)| name).to_owned(),
            operation: upper_camel(operation),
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
            arn: arn.to_owned(),
            ..Target::default()
        }
    }

    #[test]
    fn a_universal_target_names_an_operation() {
        let call = universal("eventbridge:putEvents", r#"{"Entries":[]}"#).unwrap();
        assert_eq!(
            (&*call.service, &*call.operation, call.input),
            ("events", "PutEvents", serde_json::json!({"Entries": []}))
        );
        assert!(universal("sqs", "{}").is_err());
        assert!(universal("sqs:sendMessage", "[]").is_err());
    }

    #[test]
    fn a_templated_target_must_accept_the_input() {
        let function = "arn:aws:lambda:us-east-1:123456789012:function:f";
        for (arn, input, is_accepted) in [
            (function, "{}", true),
            ("arn:aws:sqs:us-east-1:123456789012:q", "text", true),
            ("nonsense", "{}", false),
            (function, "text", false),
            ("arn:aws:ecs:us-east-1:123456789012:cluster/c", "{}", false),
        ] {
            assert_eq!(message(&target(arn), input).is_ok(), is_accepted, "{arn}");
        }
    }
}
