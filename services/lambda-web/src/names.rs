//! The names and ARNs of web functions and their parts. Authorization and the handlers read a
//! request with the same functions.

use hearth_core::name::FunctionRef;
use hearth_kit::{ArnScope, Context, Error};
use serde_json::{Map, Value};

use crate::{invalid, not_found};

/// Returns the ARN of a web function, or of the part `NAME/KIND/ID`.
pub(crate) fn arn(scope: ArnScope<'_>, path: &str) -> String {
    scope.arn("lambda", &format!("web-function/{path}"))
}

/// Checks the name of a function or an endpoint.
pub(crate) fn check(name: &str) -> Result<&str, Error> {
    let is_inner = |c: char| c == '-' || c == '_';
    let is_valid = (1..=64).contains(&name.len())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || is_inner(c))
        && name.trim_matches(is_inner) == name;
    is_valid.then_some(name).ok_or_else(|| {
        invalid(format!(
            "The name {name} must have 1 to 64 letters, digits, hyphens and underscores, and start and end with a letter or a digit."
        ))
    })
}

/// Returns the name in a function's name or ARN. The ARN must be of this account and region.
pub(crate) fn function<'a>(scope: ArnScope<'_>, text: &'a str) -> Result<&'a str, Error> {
    match text.strip_prefix(&arn(scope, "")) {
        None if text.starts_with("arn:") => Err(not_found("web function", text)),
        name => check(name.unwrap_or(text)),
    }
}

/// Returns the last part of an endpoint's or a revision's ARN, or else the text itself.
pub(crate) fn part<'a>(scope: ArnScope<'_>, function: &str, kind: &str, text: &'a str) -> &'a str {
    let prefix = arn(scope, &format!("{function}/{kind}/"));
    text.strip_prefix(&prefix).unwrap_or(text)
}

/// Returns the function of Lambda that runs a revision.
pub(crate) fn runner(cx: &Context, function: &str, revision: &str) -> Result<FunctionRef, Error> {
    let name = format!("{function}.{revision}").parse();
    Ok(FunctionRef {
        account: cx.account().clone(),
        name: name.map_err(|_| not_found("revision", revision))?,
        qualifier: None,
    })
}

/// Returns a random id of 16 lowercase hexadecimal digits.
pub(crate) fn random_id(cx: &Context) -> String {
    let mut bytes = [0; 8];
    cx.platform.fill_random(&mut bytes);
    format!("{:016x}", u64::from_le_bytes(bytes))
}

/// Returns the ARN of the resource that policies are evaluated for.
pub(crate) fn resources(
    scope: ArnScope<'_>,
    operation: &str,
    members: &Map<String, Value>,
) -> Vec<String> {
    let text = |member: &str| members.get(member).and_then(Value::as_str);
    let Some(named) = ["functionName", "resourceArn", "resource"]
        .into_iter()
        .find_map(text)
    else {
        return Vec::new();
    };
    // Harmless: the handler rejects such a name.
    let name = function(scope, named).unwrap_or(named);
    let (kind, id) = if operation.ends_with("Endpoint") {
        ("endpoint", text("endpointName"))
    } else if operation.ends_with("Revision") {
        ("revision", text("revisionId"))
    } else {
        return vec![arn(scope, name)];
    };
    let id = id.map_or("*", |id| part(scope, name, kind, id));
    vec![arn(scope, &format!("{name}/{kind}/{id}"))]
}
