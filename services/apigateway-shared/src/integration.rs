//! The rules of integrations that map requests and responses, in REST and WebSocket APIs.

use std::collections::BTreeMap;

use hearth_core::bounded::java::JavaRegex;
use hearth_core::bounded::{LimitExceeded, regex};
use hearth_kit::Context;
use serde_json::{Map, Value};

use crate::endpoint::{EndpointRequest, EndpointResponse};
use crate::functions::{FunctionTarget, function_arn_from_uri};
use crate::services::call_service;
use crate::vtl::Template;

/// Mapping templates by key. `None`: the template cannot be parsed, and its requests fail.
pub type Templates = BTreeMap<String, Option<Template>>;

/// Parses the templates of an integration or an integration response.
pub fn templates(texts: Option<&Map<String, Value>>) -> Templates {
    let texts = texts.into_iter().flatten();
    // Harmless: the requests that select an invalid template fail.
    texts
        .filter_map(|(key, text)| Some((key.clone(), Template::parse(text.as_str()?).ok())))
        .collect()
}

/// Whether the passthrough behavior rejects a request for which there is no template.
pub fn needs_template(passthrough: &str, templates: &Templates) -> bool {
    passthrough == "NEVER" || (passthrough == "WHEN_NO_TEMPLATES" && !templates.is_empty())
}

/// Compiles the pattern of an integration response, which must match the whole text.
///
/// # Errors
/// The pattern is invalid.
pub fn selection_pattern(pattern: &str) -> Result<JavaRegex, regex::Error> {
    JavaRegex::whole(&format!("(?s){pattern}"))
}

/// Selects the first integration response whose pattern matches, or else the one without a pattern.
///
/// # Errors
/// A search exceeds its limit. The default response does not apply, because it reports success.
pub fn select_response<'a, T>(
    responses: &'a [T],
    pattern: fn(&T) -> Option<&JavaRegex>,
    text: &str,
) -> Result<Option<&'a T>, LimitExceeded> {
    for response in responses {
        if let Some(pattern) = pattern(response)
            && pattern.is_match(text)?
        {
            return Ok(Some(response));
        }
    }
    Ok(responses.iter().find(|one| pattern(one).is_none()))
}

/// Sends the request of an `AWS` integration to its function, or to a service, which needs a role.
/// Returns `None` if the configuration does not allow the call.
pub async fn call_aws(
    cx: &Context,
    role: Option<&Context>,
    source_arn: &str,
    sent: &EndpointRequest,
) -> Option<EndpointResponse> {
    let Some(arn) = function_arn_from_uri(&sent.uri) else {
        return call_service(role?, sent).await;
    };
    let target = FunctionTarget {
        arn,
        role,
        source_arn,
    };
    let received = target.send(cx, sent).await;
    received
        .inspect_err(|error| tracing::debug!(code = %error.code, "an integration failed"))
        .ok()
}
