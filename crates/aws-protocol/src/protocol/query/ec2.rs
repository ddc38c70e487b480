//! The parts in which ec2Query differs from awsQuery: the names of form fields, and the XML of
//! responses.
//!
//! Source: "AWS EC2 query protocol" in the specification of Smithy.

use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::Value;

use super::encode::{body, element, respond, text};
use crate::error::ApiError;
use crate::model::Operation;
use crate::shape::{Member, Shape, ShapeKind};
use crate::validate::upper_camel;
use crate::wire::SerializedOutput;

/// Returns the name of a member in forms: its name in XML, with a capital first letter.
pub(super) fn field(member: &Member) -> String {
    upper_camel(member.body_name)
}

/// Encodes a success response.
pub(crate) fn encode(
    namespace: &str,
    operation: &Operation,
    output: &SerializedOutput,
    request_id: &str,
) -> Response<Bytes> {
    let name = operation.name;
    let mut out = format!("<{name}Response xmlns=\"{namespace}\">");
    element(&mut out, "requestId", |out| text(out, request_id));
    match operation.output {
        Some(shape) => match output.members() {
            Ok(members) => write(&mut out, shape, &Value::Object(members)),
            Err(error) => return encode_error(&error, request_id),
        },
        None => out.push_str("<return>true</return>"),
    }
    out.push_str(&format!("</{name}Response>"));
    respond(StatusCode::OK, out, request_id)
}

/// Encodes an error response.
pub(crate) fn encode_error(error: &ApiError, request_id: &str) -> Response<Bytes> {
    let (code, status) = error.code().in_query();
    let mut out = "<Response><Errors><Error>".to_owned();
    element(&mut out, "Code", |out| text(out, code));
    element(&mut out, "Message", |out| text(out, error.message()));
    out.push_str("</Error></Errors>");
    element(&mut out, "RequestID", |out| text(out, request_id));
    out.push_str("</Response>");
    respond(status, out, request_id)
}

fn write(out: &mut String, shape: &'static Shape, value: &Value) {
    match (&shape.kind, value) {
        (ShapeKind::Structure { members }, Value::Object(provided)) => {
            for member in *members {
                if let Some(value) = provided.get(member.name).filter(|value| !value.is_null()) {
                    element(out, member.body_name, |out| write(out, member.shape, value));
                }
            }
        }
        (ShapeKind::List { member, .. }, Value::Array(items)) => {
            for value in items {
                element(out, "item", |out| write(out, member, value));
            }
        }
        _ => body(out, shape, value, None),
    }
}
