//! Dynamic references: `{{resolve:secretsmanager:name:SecretString:password}}`. They are replaced right
//! before a service gets the properties, so that no document has the secret. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/dynamic-references.html>

use std::pin::Pin;

use hearth_kit::requests::{GetParameter, GetSecretValue};
use hearth_kit::{CallError, Context};
use serde_json::{Map, Value};

use crate::functions::text;

const BEGIN: &str = "{{resolve:";
const END: &str = "}}";
/// "You can include up to 60 dynamic references in a stack template."
const REFERENCES_MAX: usize = 60;
/// The maximum number of references per resource, including repeats. Each may insert 64 KB. The
/// limit is Hearth's own.
const RESOURCE_REFERENCES_MAX: usize = 200;

/// Whether a value has a reference.
pub(crate) fn has_reference(value: &Value) -> bool {
    text(value).contains(BEGIN)
}

/// Replaces all references in a value.
///
/// # Errors
/// A secret or a parameter cannot be read, or there are too many references.
pub(crate) async fn resolve(cx: &Context, value: Value) -> Result<Value, CallError> {
    if value.to_string().matches(BEGIN).count() > RESOURCE_REFERENCES_MAX {
        let text = "The resource has too many dynamic references.";
        return Err(CallError::new("ValidationError", text, 400));
    }
    resolve_all(cx, value).await
}

fn resolve_all(
    cx: &Context,
    value: Value,
) -> Pin<Box<dyn Future<Output = Result<Value, CallError>> + Send + '_>> {
    Box::pin(async move {
        match value {
            Value::String(text) if text.contains(BEGIN) => Ok(replace(cx, text).await?.into()),
            Value::Array(items) => {
                let mut out = Vec::with_capacity(items.len());
                for item in items {
                    out.push(resolve_all(cx, item).await?);
                }
                Ok(Value::Array(out))
            }
            Value::Object(members) => {
                let mut out = Map::new();
                for (name, value) in members {
                    out.insert(name, resolve_all(cx, value).await?);
                }
                Ok(Value::Object(out))
            }
            other => Ok(other),
        }
    })
}

async fn replace(cx: &Context, mut text: String) -> Result<String, CallError> {
    let mut from = 0;
    for _ in 0..REFERENCES_MAX {
        let Some(begin) = text[from..].find(BEGIN).map(|at| from + at) else {
            break;
        };
        let Some(end) = text[begin..].find(END).map(|at| begin + at) else {
            break;
        };
        let value = read(cx, &text[begin + BEGIN.len()..end]).await?;
        text.replace_range(begin..end + END.len(), &value);
        // Continue after the substituted value, so that references inside it are not resolved.
        from = begin + value.len();
    }
    Ok(text)
}

/// Returns the value of a reference such as `ssm:name:version`.
// Harmless: a secret that is not JSON has no keys. The parser's error could quote it.
async fn read(cx: &Context, reference: &str) -> Result<String, CallError> {
    let wrong = || {
        let text = format!(
            "Incorrect format is used in the following dynamic reference: [{{{{resolve:{reference}}}}}]"
        );
        CallError::new("ValidationError", text, 400)
    };
    let named = |mut failure: CallError| {
        let cause = format!("{} {}", failure.code, failure.message);
        let cause = cause.trim_end();
        failure.message = format!("Cannot resolve {BEGIN}{reference}{END}: {cause}");
        failure
    };
    let (service, rest) = reference.split_once(':').ok_or_else(wrong)?;
    match service {
        "ssm" | "ssm-secure" => {
            let request = GetParameter {
                name: rest,
                with_decryption: service == "ssm-secure",
            };
            let parameter = cx.send(&request).await.map_err(named)?.parameter;
            if service == "ssm" && parameter.kind == "SecureString" {
                let text = format!("Non-secure ssm prefix was used for secure parameter {rest}");
                return Err(CallError::new("ValidationError", text, 400));
            }
            Ok(parameter.value)
        }
        "secretsmanager" => {
            // An ARN has colons of its own: `arn:aws:secretsmanager:region:account:secret:name`.
            let parts: Vec<&str> = rest.split(':').collect();
            let id_parts = if rest.starts_with("arn:") { 7 } else { 1 };
            let id = parts.get(..id_parts).ok_or_else(wrong)?.join(":");
            let part = |index: usize| {
                parts
                    .get(id_parts + index)
                    .copied()
                    .filter(|part| !part.is_empty())
            };
            let request = GetSecretValue {
                secret_id: &id,
                version_stage: part(2),
                version_id: part(3),
            };
            let response = cx.send(&request).await.map_err(named)?;
            let secret = response.secret_string.ok_or_else(|| {
                let text = format!("The secret {id} has no SecretString.");
                CallError::new("ValidationError", text, 400)
            })?;
            let Some(key) = part(1) else {
                return Ok(secret);
            };
            let members: Map<String, Value> =
                hearth_core::json::from_str(&secret).unwrap_or_else(|_| Map::new());
            let value = members.get(key).map(text);
            value.ok_or_else(|| {
                let text = format!(
                    "Could not find a value associated with JSONKey in SecretString: {key}"
                );
                CallError::new("ValidationError", text, 400)
            })
        }
        _ => Err(wrong()),
    }
}
