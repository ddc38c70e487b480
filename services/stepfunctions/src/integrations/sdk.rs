//! Calls of any operation by its model. Tasks name members in PascalCase, and have timestamps and
//! blobs as text.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::model::Operation;
use hearth_aws_protocol::shape::{Location, Shape, ShapeKind};
use hearth_aws_protocol::validate::upper_camel;
use hearth_kit::{CallError, Context};
use serde_json::{Map, Value};

use super::{
    FindOperation, INVALID_ARGUMENTS, dynamodb, exception, is_common, s3, unsupported_field,
};
use crate::language::data::{Failure, RUNTIME, as_text, format_time, parse_timestamp, truncate};
use crate::language::resource::Integration;

/// The services whose names in AWS's SDK for Java differ from their names here.
const RENAMED: [(&str, &str); 7] = [
    ("cloudcontrol", "cloudcontrolapi"),
    ("cloudwatchlogs", "logs"),
    ("cognitoidentityprovider", "cognito-idp"),
    ("costexplorer", "ce"),
    ("eventbridge", "events"),
    ("resourcegroupstaggingapi", "tagging"),
    ("sfn", "states"),
];
/// The services that a server without a model here may provide. They get the task's JSON as it is.
const EXTERNAL: [&str; 3] = ["dynamodb", "kinesis", "sqs"];
/// The blobs that are never text. They stay in base64, so that one task can pass them to another.
const BINARY_MEMBERS: [&str; 4] = ["CiphertextBlob", "Mac", "PublicKey", "Signature"];
/// The services whose models have a `ValidationException`. In the others it has no name of its own.
const WITH_VALIDATION_EXCEPTION: [&str; 3] = ["pipes", "scheduler", "sfn"];

fn service_name(integration: &Integration) -> &str {
    RENAMED
        .iter()
        .find(|(name, _)| *name == integration.service)
        .map_or(&integration.service, |(_, name)| name)
}

/// Returns the operation's model, if the cluster implements it.
pub(crate) fn operation(
    integration: &Integration,
    find: FindOperation<'_>,
) -> Option<&'static Operation> {
    find(service_name(integration), &upper_camel(&integration.action))
        .filter(|operation| operation.input.is_some() || operation.output.is_some())
}

pub(super) fn has_operation(integration: &Integration, find: FindOperation<'_>) -> bool {
    match service_name(integration) {
        "s3" => s3::has_operation(&integration.action),
        service => EXTERNAL.contains(&service) || operation(integration, find).is_some(),
    }
}

pub(super) async fn call(
    cx: &Context,
    integration: &Integration,
    mut input: Value,
) -> Result<Value, CallError> {
    let service = service_name(integration);
    if service == "s3" {
        if let Some(body) = input.get_mut("Body") {
            // As on AWS, the object is JSON, so a string keeps its quotes.
            *body = body.to_string().into();
        }
        return s3::call(cx, &integration.action, &input).await;
    }
    let model = operation(integration, &|service, name| {
        cx.platform.operation(service, name)
    });
    if service == "kinesis" {
        convert_data(&mut input, &|text| STANDARD.encode(as_text(text)).into());
    }
    if service == "dynamodb" {
        dynamodb::convert_input(&mut input, integration.is_sdk);
    }
    let input = to_input(input, model.and_then(|model| model.input))?;
    let mut output = Value::from(
        cx.call(service, &upper_camel(&integration.action), input)
            .await?,
    );
    if service == "kinesis" {
        convert_data(&mut output, &decode);
    }
    if service == "dynamodb" && integration.is_sdk {
        dynamodb::convert_sdk_output(&mut output);
    }
    Ok(match model.and_then(|model| model.output) {
        Some(shape) => from_output(output, shape, integration.is_sdk),
        None => output,
    })
}

/// Converts the `Data` of a Kinesis record, or of each one in `Records`.
fn convert_data(value: &mut Value, convert: &dyn Fn(&Value) -> Value) {
    if let Some(data) = value.get_mut("Data") {
        *data = convert(data);
    }
    value
        .get_mut("Records")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .for_each(|record| convert_data(record, convert));
}

fn decode(blob: &Value) -> Value {
    // Harmless: a value that is not base64 is passed on as it is.
    let bytes = blob.as_str().and_then(|text| STANDARD.decode(text).ok());
    bytes.map_or_else(
        || blob.clone(),
        |bytes| String::from_utf8_lossy(&bytes).into(),
    )
}

/// Converts a task's arguments to an operation's input. The service rejects values of other types.
pub(super) fn to_input(value: Value, shape: Option<&Shape>) -> Result<Value, CallError> {
    let Some(shape) = shape.filter(|_| !value.is_null()) else {
        return Ok(value);
    };
    Ok(match (&shape.kind, value) {
        (ShapeKind::Structure { members }, Value::Object(given)) if !members.is_empty() => {
            let mut input = Map::new();
            for (name, value) in given.into_iter().filter(|(_, value)| !value.is_null()) {
                let member = members
                    .iter()
                    .find(|member| member.name.eq_ignore_ascii_case(&name));
                let member = member.ok_or_else(|| unsupported_field(&name))?;
                let is_raw = (member.location == Location::Payload
                    || BINARY_MEMBERS.contains(&member.name))
                    && matches!(member.shape.kind, ShapeKind::Blob { .. });
                input.insert(
                    member.name.to_owned(),
                    to_input(value, (!is_raw).then_some(member.shape))?,
                );
            }
            input.into()
        }
        (ShapeKind::List { member, .. }, Value::Array(items)) => items
            .into_iter()
            .map(|item| to_input(item, Some(member)))
            .collect::<Result<_, _>>()?,
        (ShapeKind::Map { value: shape, .. }, Value::Object(entries)) => entries
            .into_iter()
            .map(|(name, value)| Ok((name, to_input(value, Some(shape))?)))
            .collect::<Result<_, CallError>>()?,
        (ShapeKind::String { .. }, value) => as_text(&value).into(),
        (ShapeKind::Blob { .. }, value) => STANDARD.encode(as_text(&value)).into(),
        (ShapeKind::Timestamp, Value::String(text)) => {
            parse_timestamp(&text).map_or_else(|| text.into(), |at| at.unix_timestamp().into())
        }
        // Harmless: the service rejects a text that is no number.
        (ShapeKind::Integer { .. } | ShapeKind::Long { .. }, Value::String(text)) => text
            .parse::<i64>()
            .map_or_else(|_| text.into(), Value::from),
        (_, value) => value,
    })
}

fn from_output(value: Value, shape: &Shape, is_sdk: bool) -> Value {
    match (&shape.kind, value) {
        (ShapeKind::Structure { members }, Value::Object(given)) => {
            let converted = given.into_iter().map(|(name, value)| {
                match members.iter().find(|member| member.name == name) {
                    Some(member)
                        if (member.location == Location::Payload
                            || BINARY_MEMBERS.contains(&member.name))
                            && value.is_string() =>
                    {
                        (member_name(&name, is_sdk), value)
                    }
                    Some(member) => (
                        member_name(&name, is_sdk),
                        from_output(value, member.shape, is_sdk),
                    ),
                    None => (name, value),
                }
            });
            let mut output: Map<_, _> = converted.filter(|(_, value)| !value.is_null()).collect();
            output.sort_keys();
            output.into()
        }
        (ShapeKind::List { member, .. }, Value::Array(items)) => items
            .into_iter()
            .map(|item| from_output(item, member, is_sdk))
            .collect(),
        (ShapeKind::Map { value: shape, .. }, Value::Object(entries)) => entries
            .into_iter()
            .map(|(name, value)| (name, from_output(value, shape, is_sdk)))
            .collect(),
        (ShapeKind::Blob { .. }, value) => decode(&value),
        (ShapeKind::Timestamp, Value::Number(seconds)) => format_time(
            truncate((seconds.as_f64().unwrap_or(0.0) * 1_000.0).round()).unsigned_abs(),
        )
        .into(),
        (_, value) => value,
    }
}

/// Returns the name of an output's member. The SDK integrations write acronyms as words, as AWS's SDK
/// for Java does: `KMSKeyARN` is `KmsKeyArn`.
pub(crate) fn member_name(name: &str, is_sdk: bool) -> String {
    let letters: Vec<char> = upper_camel(name).chars().collect();
    let is_within_acronym = |at: usize| {
        at > 0
            && letters[at - 1].is_uppercase()
            && letters.get(at + 1).is_none_or(|next| !next.is_lowercase())
    };
    let converted = letters.iter().enumerate().map(|(at, letter)| {
        if is_sdk && is_within_acronym(at) {
            letter.to_ascii_lowercase()
        } else {
            *letter
        }
    });
    converted.collect()
}

/// Converts the error of an SDK integration.
pub(super) fn failure(cx: &Context, integration: &Integration, failure: &CallError) -> Failure {
    let (
        CallError {
            code,
            message,
            status,
        },
        prefix,
    ) = (failure, integration.error_prefix());
    if code == INVALID_ARGUMENTS {
        return Failure::new(RUNTIME, message);
    }
    let is_unnamed = integration.service == "s3" && !s3::EXCEPTIONS.contains(&code.as_str());
    let is_modeled = code == "ValidationException"
        && WITH_VALIDATION_EXCEPTION.contains(&integration.service.as_str());
    let name = if (is_common(failure) && !is_modeled) || is_unnamed {
        format!("{prefix}Exception")
    } else {
        exception(failure)
    };
    Failure::new(
        format!("{prefix}.{name}"),
        format!(
            "{message} (Service: {prefix}, Status Code: {status}, Request ID: {})",
            cx.request.id
        ),
    )
}
