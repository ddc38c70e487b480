//! Encodes outputs and errors as XML.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use serde_json::{Value, json};
use time::format_description::well_known::Rfc3339;

use crate::codes;
use crate::error::ApiError;
use crate::model::{FlattenedNames, Model, Operation, Protocol};
use crate::protocol::set_request_id;
use crate::shape::{Member, Shape, ShapeKind};
use crate::types::Timestamp;
use crate::wire::SerializedOutput;

const XML: HeaderValue = HeaderValue::from_static("text/xml");
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Encodes a success response.
pub(crate) fn encode(
    model: &Model,
    operation: &Operation,
    output: &SerializedOutput,
    request_id: &str,
) -> Response<Bytes> {
    let mut result = String::new();
    if let Some(shape) = operation.output {
        let members = match output.members() {
            Ok(members) => Value::Object(members),
            Err(error) => return encode_error(model, &error, request_id),
        };
        let name = format!("{}Result", operation.name);
        let mut inside = String::new();
        body(&mut inside, shape, &members, flat(model));
        if inside.is_empty() && flat(model).is_some() {
            // Write an empty result as a self-closing element, because old clients look for exactly
            // that text.
            result = format!("<{name}/>")
        } else {
            element(&mut result, &name, |out| out.push_str(&inside))
        }
    }
    success(model, operation, &result, request_id)
}

/// Encodes a success response in JSON. STS sends it to clients that accept JSON.
///
/// # Errors
/// The output cannot be read.
pub fn encode_json(
    operation: &Operation,
    output: &SerializedOutput,
    request_id: &str,
) -> Result<Response<Bytes>, ApiError> {
    let members = output.members()?;
    let reply = json!({
        (format!("{}Response", operation.name)): {
            (format!("{}Result", operation.name)): members,
            "ResponseMetadata": { "RequestId": request_id },
        },
    });
    let mut response = respond(StatusCode::OK, reply.to_string(), request_id);
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    Ok(response)
}

fn success(
    model: &Model,
    operation: &Operation,
    result: &str,
    request_id: &str,
) -> Response<Bytes> {
    let mut out = format!(
        "<{}Response xmlns=\"{}\">",
        operation.name,
        namespace(model)
    );
    out.push_str(result);
    element(&mut out, "ResponseMetadata", |out| {
        element(out, "RequestId", |out| text(out, request_id));
    });
    out.push_str(&format!("</{}Response>", operation.name));
    respond(StatusCode::OK, out, request_id)
}

/// Encodes an error response.
pub(crate) fn encode_error(model: &Model, error: &ApiError, request_id: &str) -> Response<Bytes> {
    let (code, status) = error.code().in_query();
    let flat = flat(model);
    if flat.is_some() && error.code() == codes::UNKNOWN_OPERATION && error.message().is_empty() {
        let body = "<UnknownOperationException/>".to_owned();
        return respond(StatusCode::NOT_FOUND, body, request_id);
    }
    let mut out = format!("<ErrorResponse xmlns=\"{}\">", namespace(model));
    element(&mut out, "Error", |out| {
        element(out, "Type", |out| text(out, fault(status)));
        element(out, "Code", |out| text(out, code));
        if flat.is_some() || !error.message().is_empty() {
            element(out, "Message", |out| text(out, error.message()));
        }
        if flat.is_some() {
            out.push_str("<Detail/>");
        }
    });
    element(&mut out, "RequestId", |out| text(out, request_id));
    out.push_str("</ErrorResponse>");
    respond(status, out, request_id)
}

/// Returns whether an error is the sender's or the receiver's fault, as the text for the error's
/// XML, based on its HTTP status.
pub(crate) fn fault(status: StatusCode) -> &'static str {
    if status.is_client_error() {
        "Sender"
    } else {
        "Receiver"
    }
}

fn flat(model: &Model) -> Option<&'static FlattenedNames> {
    match model.protocol {
        Protocol::Query { flat, .. } => flat,
        Protocol::Cbor { .. }
        | Protocol::Ec2 { .. }
        | Protocol::Json { .. }
        | Protocol::RestJson => None,
    }
}

fn namespace(model: &Model) -> &'static str {
    match model.protocol {
        Protocol::Query { namespace, .. } => namespace,
        Protocol::Cbor { .. }
        | Protocol::Ec2 { .. }
        | Protocol::Json { .. }
        | Protocol::RestJson => "",
    }
}

pub(super) fn respond(status: StatusCode, body: String, request_id: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, XML);
    set_request_id(headers, request_id);
    response
}

pub(super) fn element(out: &mut String, name: &str, inside: impl FnOnce(&mut String)) {
    out.push('<');
    out.push_str(name);
    out.push('>');
    inside(out);
    out.push_str("</");
    out.push_str(name);
    out.push('>');
}

/// Writes a value as XML. A structure's members are written in the API model's order, and absent
/// members are omitted.
pub(super) fn body(
    out: &mut String,
    shape: &'static Shape,
    value: &Value,
    flat: Option<&'static FlattenedNames>,
) {
    match (&shape.kind, value) {
        (ShapeKind::Structure { members }, Value::Object(provided)) => {
            for member in *members {
                if let Some(value) = provided.get(member.name).filter(|value| !value.is_null())
                    && !flat.is_some_and(|flat| write_flattened(out, member, value, flat))
                {
                    element(out, member.name, |out| body(out, member.shape, value, flat));
                }
            }
        }
        (ShapeKind::List { member, .. }, Value::Array(elements)) => {
            for value in elements {
                element(out, "member", |out| body(out, member, value, flat));
            }
        }
        (ShapeKind::Map { value: of, .. }, Value::Object(entries)) => {
            for (key, value) in entries {
                element(out, "entry", |out| {
                    element(out, "key", |out| text(out, key));
                    element(out, "value", |out| body(out, of, value, flat));
                });
            }
        }
        (ShapeKind::Timestamp, Value::Number(seconds)) => {
            let time = seconds.as_f64().and_then(Timestamp::from_seconds);
            text(out, &time.map(rfc3339).unwrap_or_default());
        }
        (_, Value::String(string)) => text(out, string),
        (_, other) => text(out, &other.to_string()),
    }
}

/// Writes the elements of a flattened list or map, and returns `true`. Returns `false` without
/// writing anything if the member is not flattened.
fn write_flattened(
    out: &mut String,
    member: &Member,
    value: &Value,
    flat: &'static FlattenedNames,
) -> bool {
    match (&member.shape.kind, value) {
        (ShapeKind::List { member: of, .. }, Value::Array(elements)) => {
            let name = flat.name(member.name, of);
            for value in elements {
                element(out, name, |out| body(out, of, value, Some(flat)));
            }
        }
        (ShapeKind::Map { value: of, .. }, Value::Object(entries)) => {
            for (key, value) in entries {
                element(out, flat.entry_name(member.name), |out| {
                    element(out, flat.key(member.name), |out| text(out, key));
                    element(out, "Value", |out| body(out, of, value, Some(flat)));
                });
            }
        }
        _ => return false,
    }
    true
}

/// Returns a time such as `2030-01-02T03:04:05Z`, or `2030-01-02T03:04:05.678Z`.
fn rfc3339(time: Timestamp) -> String {
    // Harmless: only a time before the year 0 cannot be formatted, and then it is left empty.
    time.0.format(&Rfc3339).unwrap_or_else(|_| String::new())
}

/// Writes text for an element. Characters that XML cannot contain are replaced.
pub(super) fn text(out: &mut String, text: &str) {
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            // Escape carriage returns, because an XML parser would otherwise normalize them to line
            // feeds.
            '\r' => out.push_str("&#xD;"),
            '\t' | '\n' => out.push(c),
            c if c < ' ' || c == '\u{FFFE}' || c == '\u{FFFF}' => out.push('\u{FFFD}'),
            c => out.push(c),
        }
    }
}
