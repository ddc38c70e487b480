//! Input templates, and values that refer to a part of the event. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-input-transformation.html>.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::json::{compact, is_well_formed, select, unquote};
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
pub(crate) fn decoded(event: &str) -> String {
    let mut event = event.to_owned();
    for (name, is_encoded) in [("body", false), ("data", true), ("value", true)] {
        let field = select(&event, &[name]).pop();
        let Some(field) = field.filter(|at| event[at.clone()].starts_with('"')) else {
            continue;
        };
        let mut text = unquote(&event[field.clone()]);
        if is_encoded {
            // Harmless: the field may have binary data, or any text from an enrichment.
            let Ok(Ok(content)) = STANDARD.decode(&text).map(String::from_utf8) else {
                continue;
            };
            text = content;
        }
        if is_well_formed(&text) {
            event.replace_range(field, &compact(&text));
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
    event: &str,
    variables: &PipeVariables<'_>,
) -> Result<String, CallError> {
    let Some(template) = template.filter(|template| !template.is_empty()) else {
        return Ok(unquote(event));
    };
    let readable = decoded(event);
    let PipeVariables {
        pipe, settings, at, ..
    } = variables;
    let string = |text: &str| Value::from(text).to_string();
    let find = |name: &str| match name {
        "aws.pipes.pipe-arn" => Some(string(&pipe.arn)),
        "aws.pipes.pipe-name" => Some(string(pipe.name())),
        "aws.pipes.source-arn" => Some(string(&settings.source)),
        "aws.pipes.enrichment-arn" => Some(Value::from(settings.enrichment.as_deref()).to_string()),
        "aws.pipes.target-arn" => Some(string(&settings.target)),
        "aws.pipes.event.ingestion-time" => Some(string(at)),
        "aws.pipes.event" => Some(event.to_owned()),
        "aws.pipes.event.json" => Some(readable.clone()),
        // A path to a field that the event lacks yields an empty string.
        path => path
            .starts_with('$')
            .then(|| find_path(&readable, path).unwrap_or_else(|| string(""))),
    };
    fill_template(template, find).ok_or_else(|| {
        let text = "The input template does not produce valid JSON for this event.";
        CallError::new("InvalidInputTemplate", text, 400)
    })
}

/// Resolves a setting for one event. A JSON path such as `$.body.key` yields that part of the
/// event, and any other value is returned as it is.
pub(crate) fn setting(setting: Option<&String>, event: &str) -> Option<String> {
    let setting = setting?;
    if setting.starts_with("$.") {
        find_path(event, setting).as_deref().map(unquote)
    } else {
        Some(setting.clone())
    }
}
