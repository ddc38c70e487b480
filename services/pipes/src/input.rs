//! Input templates, and values that refer to a part of the event. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-input-transformation.html>.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_events::{fill_template, find_path};
use hearth_kit::CallError;
use hearth_lambda::mapping::Pipe;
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

/// Returns an event with its encoded fields replaced by the JSON that they contain: "EventBridge
/// transforms these fields into valid JSON so sub-values can be referenced directly."
pub(crate) fn decoded(event: &Value) -> Value {
    let mut event = event.clone();
    let Some(members) = event.as_object_mut() else {
        return event;
    };
    for (name, is_encoded) in [("body", false), ("data", true), ("value", true)] {
        let Some(Value::String(text)) = members.get(name) else {
            continue;
        };
        let json = if is_encoded {
            STANDARD
                .decode(text)
                .ok()
                .and_then(|bytes| hearth_core::json::from_slice(&bytes).ok())
        } else {
            hearth_core::json::from_str(text).ok()
        };
        if let Some(json) = json {
            members.insert(name.to_owned(), json);
        }
    }
    event
}

/// Returns the input for one event, as text. Without a template, it is the event itself.
///
/// # Errors
/// The template does not produce JSON for this event.
pub(crate) fn input(
    template: Option<&str>,
    event: &Value,
    facts: &PipeVariables<'_>,
) -> Result<String, CallError> {
    let Some(template) = template.filter(|template| !template.is_empty()) else {
        return Ok(text(event));
    };
    let readable = decoded(event);
    let PipeVariables {
        pipe, settings, at, ..
    } = facts;
    let find = |name: &str| match name {
        "aws.pipes.pipe-arn" => Some(pipe.arn.as_str().into()),
        "aws.pipes.pipe-name" => Some(pipe.name().into()),
        "aws.pipes.source-arn" => Some(settings.source.as_str().into()),
        "aws.pipes.enrichment-arn" => Some(settings.enrichment.as_deref().into()),
        "aws.pipes.target-arn" => Some(settings.target.as_str().into()),
        "aws.pipes.event.ingestion-time" => Some(at.as_str().into()),
        "aws.pipes.event" => Some(event.clone()),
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
pub(crate) fn text(value: &Value) -> String {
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
