//! Input templates, and values that refer to a part of the event. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-input-transformation.html>.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_events::{fill_template, find_path};
use hearth_kit::CallError;
use hearth_lambda::mapping::Pipe;
use hearth_lambda::mapping::delivery::Payload;
use serde_json::Value;

use crate::documents::PipeSettings;

/// The values that a template can refer to besides the event.
pub(crate) struct PipeVariables<'a> {
    pub(crate) pipe: &'a Pipe,
    pub(crate) settings: &'a PipeSettings,
    /// The time at which the service received the event, in milliseconds since 1970.
    pub(crate) unix_ms: u64,
    /// The time of `unix_ms`, formatted as a string.
    pub(crate) at: String,
}

fn too_complex() -> CallError {
    let text =
        "The event has too many values or levels for a JSON path. Remove the path from the pipe.";
    CallError::new("EventTooComplex", text, 400)
}

/// Parses one event, or its payload.
fn parse(json: impl AsRef<[u8]>) -> Result<Value, CallError> {
    hearth_core::json::from_accepted(json.as_ref()).map_err(|_| too_complex())
}

/// Returns an event with its encoded fields replaced by the JSON that they contain: "EventBridge
/// transforms these fields into valid JSON so sub-values can be referenced directly."
///
/// # Errors
/// A path in `usage`, which is a template or the JSON of parameters, leads into a field that cannot
/// be parsed.
pub(crate) fn decoded(event: &str, usage: &str) -> Result<Value, CallError> {
    let mut event = parse(event)?;
    for (name, is_encoded) in [("body", false), ("data", true), ("value", true)] {
        let Some(Value::String(text)) = event.get(name) else {
            continue;
        };
        let bytes = if is_encoded {
            // An enrichment's event may have any text in these fields.
            let Ok(bytes) = STANDARD.decode(text) else {
                continue;
            };
            bytes
        } else {
            text.clone().into_bytes()
        };
        let is_used =
            usage.contains(&format!("$.{name}")) || usage.contains("aws.pipes.event.json");
        event[name] = match Payload::parse(&bytes) {
            Payload::Json(json) => json,
            Payload::TooComplex if is_used => parse(&bytes)?,
            Payload::TooComplex | Payload::Text => continue,
        };
    }
    Ok(event)
}

/// Returns the input for one event, as text. Without a template, it is the event itself.
///
/// # Errors
/// The template does not produce JSON for this event.
pub(crate) fn input(
    template: Option<&str>,
    event: &str,
    variables: &PipeVariables<'_>,
) -> Result<String, CallError> {
    let Some(template) = template.filter(|template| !template.is_empty()) else {
        return if event.starts_with('"') {
            parse(event).map(|string| text(&string))
        } else {
            Ok(event.to_owned())
        };
    };
    let readable = decoded(event, template)?;
    let original = template
        .contains("<aws.pipes.event>")
        .then(|| parse(event))
        .transpose()?;
    let PipeVariables {
        pipe, settings, at, ..
    } = variables;
    let find = |name: &str| match name {
        "aws.pipes.pipe-arn" => Some(pipe.arn.as_str().into()),
        "aws.pipes.pipe-name" => Some(pipe.name().into()),
        "aws.pipes.source-arn" => Some(settings.source.as_str().into()),
        "aws.pipes.enrichment-arn" => Some(settings.enrichment.as_deref().into()),
        "aws.pipes.target-arn" => Some(settings.target.as_str().into()),
        "aws.pipes.event.ingestion-time" => Some(at.as_str().into()),
        "aws.pipes.event" => original.clone(),
        "aws.pipes.event.json" => Some(readable.clone()),
        // A path to a field that the event lacks yields an empty string.
        path => path
            .starts_with('$')
            .then(|| find_path(&readable, path).unwrap_or_else(|| "".into())),
    };
    fill_template(template, find).ok_or_else(|| {
        let text = "The input template does not produce valid JSON for this event.";
        CallError::new("InvalidInputTemplate", text, 400)
    })
}

/// Returns a value as text. A string has no quotation marks.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

/// Resolves a setting for one event. A JSON path such as `$.body.key` yields that part of the
/// event, and any other value is returned as it is.
pub(crate) fn setting(setting: Option<&String>, event: &Value) -> Option<String> {
    let setting = setting?;
    if setting.starts_with("$.") {
        find_path(event, setting).as_ref().map(text)
    } else {
        Some(setting.clone())
    }
}
