//! smithy-rpc-v2-cbor: the operation is in the path, and the input and the output are CBOR. Source:
//! <https://smithy.io/2.0/additional-specs/protocols/smithy-rpc-v2.html>
//!
//! Services with this protocol also support awsJson, and some the query protocol. Their errors
//! carry the query protocol's error code in a header, for clients that expect it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ciborium::Value as Cbor;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode};
use serde_json::{Map, Value, json};

use super::json::{QUERY_ERROR, query_error};
use super::rest_json;
use crate::error::ApiError;
use crate::model::{Model, Operation, Protocol};
use crate::protocol::set_request_id;
use crate::shape::{Shape, ShapeKind};
use crate::wire::SerializedOutput;
use crate::{cbor, codes};

const CBOR: HeaderValue = HeaderValue::from_static("application/cbor");
const PROTOCOL: HeaderName = HeaderName::from_static("smithy-protocol");
const NAME: HeaderValue = HeaderValue::from_static("rpc-v2-cbor");

/// The CBOR major types (RFC 8949) that this encoder writes.
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const MAP: u8 = 5;
/// The start byte of an indefinite-length list, and its terminator. AWS encodes lists this way.
const LIST: u8 = 0x9f;
const END: u8 = 0xff;
/// The initial bytes that encode CBOR's simple values, such as `false`.
const FALSE: u8 = 0xf4;
const TRUE: u8 = 0xf5;
const NULL: u8 = 0xf6;
const DOUBLE: u8 = 0xfb;
const TIME_TAG: u8 = 0xc1;

/// Whether a request is in this protocol.
pub(crate) fn is_rpc_cbor_request(parts: &Parts) -> bool {
    let protocol = parts.headers.get(PROTOCOL);
    protocol.is_some_and(|name| *name == NAME)
}

/// Returns the operation that a request's path names: `/service/SERVICE/operation/OPERATION`.
pub(crate) fn operation(model: &Model, parts: &Parts) -> Result<&'static Operation, ApiError> {
    let Protocol::Cbor { service } = model.protocol else {
        return Err(unknown());
    };
    let path = parts.uri.path().strip_prefix("/service/");
    let name = path
        .and_then(|path| path.strip_prefix(service))
        .and_then(|path| path.strip_prefix("/operation/"));
    let found = name.and_then(|name| model.operation(name));
    found.ok_or_else(unknown)
}

fn unknown() -> ApiError {
    let text = "The requested operation is not recognized by the service.";
    ApiError::new(codes::UNKNOWN_OPERATION, text)
}

/// Returns the members of an input, each with the type of its shape.
pub(crate) fn members(operation: &Operation, body: &[u8]) -> Result<Map<String, Value>, ApiError> {
    let Some(shape) = operation.input.filter(|_| !body.is_empty()) else {
        return Ok(Map::new());
    };
    let value = read(cbor::parse(body)?).ok_or_else(cbor::malformed)?;
    rest_json::check(shape, &value)?;
    match value {
        Value::Object(members) => Ok(members),
        _ => Err(ApiError::serialization("Unexpected field type")),
    }
}

/// Converts a CBOR value to JSON. Timestamps need no conversion, because this protocol already
/// counts them in seconds.
fn read(value: Cbor) -> Option<Value> {
    cbor::json(value, read)
}

/// Encodes a success response.
pub(crate) fn encode(
    model: &Model,
    operation: &Operation,
    output: &SerializedOutput,
    request_id: &str,
) -> Response<Bytes> {
    let mut body = Vec::new();
    if let Some(shape) = operation.output {
        match output.members() {
            Ok(members) => write(&mut body, Some(shape), &Value::Object(members)),
            Err(error) => return encode_error(model, &error, request_id),
        }
    }
    respond(StatusCode::OK, body, request_id)
}

/// Encodes an error response.
pub(crate) fn encode_error(model: &Model, error: &ApiError, request_id: &str) -> Response<Bytes> {
    let (_, status) = error.code().in_json();
    let mut document = json!({ "__type": model.error_type(error) });
    if !error.message().is_empty() {
        document["message"] = error.message().into();
    }
    let mut body = Vec::new();
    write(&mut body, None, &document);
    let mut response = respond(status, body, request_id);
    let has_query = model
        .older
        .as_ref()
        .is_some_and(|json| json.older.is_some());
    if let Some(value) = query_error(error).filter(|_| has_query) {
        response.headers_mut().insert(QUERY_ERROR, value);
    }
    response
}

fn respond(status: StatusCode, body: Vec<u8>, request_id: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(body));
    *response.status_mut() = status;
    let is_empty = response.body().is_empty();
    let headers = response.headers_mut();
    // The protocol's specification says: "A `Content-Type` header should not be set if the response
    // body is empty."
    if !is_empty {
        headers.insert(CONTENT_TYPE, CBOR);
    }
    headers.insert(PROTOCOL, NAME);
    set_request_id(headers, request_id);
    response
}

/// Writes the head of a CBOR item: its major type, and `number`, which is a length or an integer's
/// value.
fn write_header(out: &mut Vec<u8>, major: u8, number: u64) {
    let first = major << 5;
    if let Ok(small) = u8::try_from(number) {
        match small {
            0..24 => out.push(first | small),
            _ => out.extend([first | 24, small]),
        }
    } else if let Ok(small) = u16::try_from(number) {
        out.push(first | 25);
        out.extend(small.to_be_bytes());
    } else if let Ok(small) = u32::try_from(number) {
        out.push(first | 26);
        out.extend(small.to_be_bytes());
    } else {
        out.push(first | 27);
        out.extend(number.to_be_bytes());
    }
}

fn text(out: &mut Vec<u8>, text: &str) {
    write_header(out, TEXT, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

fn double(out: &mut Vec<u8>, number: f64) {
    out.push(DOUBLE);
    out.extend(number.to_be_bytes());
}

/// Encodes a JSON value as CBOR, using its shape to choose the CBOR type.
fn write(out: &mut Vec<u8>, shape: Option<&'static Shape>, value: &Value) {
    match (shape.map(|shape| &shape.kind), value) {
        (_, Value::Null) => out.push(NULL),
        (_, Value::Bool(value)) => out.push(if *value { TRUE } else { FALSE }),
        (Some(ShapeKind::Timestamp), Value::Number(seconds)) => {
            out.push(TIME_TAG);
            double(out, seconds.as_f64().unwrap_or_default());
        }
        (kind, Value::Number(number)) => match number.as_i64() {
            Some(number) if !matches!(kind, Some(ShapeKind::Double { .. })) => match number {
                0.. => write_header(out, 0, number.unsigned_abs()),
                // CBOR encodes a negative integer `n` as `-1 - n`, so -1 is written as 0.
                _ => write_header(out, NEGATIVE, number.unsigned_abs() - 1),
            },
            _ => double(out, number.as_f64().unwrap_or_default()),
        },
        (Some(ShapeKind::Blob { .. }), Value::String(encoded)) => {
            // Harmless: `Blob` always serializes as base64. Any other text is sent as its own bytes.
            let bytes = STANDARD
                .decode(encoded)
                .unwrap_or_else(|_| encoded.clone().into_bytes());
            write_header(out, BYTES, bytes.len() as u64);
            out.extend(bytes);
        }
        (_, Value::String(string)) => text(out, string),
        (kind, Value::Array(elements)) => {
            let member = match kind {
                Some(ShapeKind::List { member, .. }) => Some(*member),
                _ => None,
            };
            out.push(LIST);
            elements.iter().for_each(|value| write(out, member, value));
            out.push(END);
        }
        (kind, Value::Object(members)) => {
            let of = |name: &str| match kind {
                Some(ShapeKind::Structure { members }) => {
                    let mut members = members.iter();
                    Some(members.find(|member| member.name == name)?.shape)
                }
                Some(ShapeKind::Map { value, .. }) => Some(*value),
                _ => None,
            };
            // Omit null members, which stand for absent ones.
            let present = || members.iter().filter(|(_, value)| !value.is_null());
            write_header(out, MAP, present().count() as u64);
            for (name, value) in present() {
                text(out, name);
                write(out, of(name), value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn model() -> &'static Model {
        let model = json!({
            "metadata": {"apiVersion": "2010-08-01", "endpointPrefix": "monitoring", "jsonVersion": "1.0",
                "protocol": "smithy-rpc-v2-cbor", "serviceId": "CloudWatch", "targetPrefix": "Granite",
                "xmlNamespace": "http://monitoring/"},
            "operations": {"Get": {"input": {"shape": "In"}, "output": {"shape": "Out"}}, "Put": {}},
            "shapes": {
                "In": {"type": "structure", "members": {"At": {"shape": "Time"}, "Value": {"shape": "Double"}}},
                "Out": {"type": "structure", "members": {"Times": {"shape": "Times"}, "Value": {"shape": "Double"},
                    "Count": {"shape": "Long"}}},
                "Times": {"type": "list", "member": {"shape": "Time"}},
                "Time": {"type": "timestamp"}, "Double": {"type": "double"}, "Long": {"type": "long"}},
        });
        Box::leak(Box::new(Model::read(&model.to_string())))
    }

    fn parts(path: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::post(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn a_request_is_read_and_answered_in_its_protocol() {
        let model = model();
        let cbor = parts(
            "/service/Granite/operation/Get",
            &[("smithy-protocol", "rpc-v2-cbor")],
        );
        // The body is the CBOR encoding of `{"At": 1(1700000000), "Value": 2}`.
        let body = Bytes::from_static(b"\xa2\x62At\xc1\x1a\x65\x53\xf1\x00\x65Value\x02");
        let route = model.route(&cbor, &body).unwrap();
        let members = model.members(&route, &cbor, &body).unwrap().named;
        assert_eq!(
            Value::Object(members),
            json!({"At": 1_700_000_000, "Value": 2})
        );
        let json = json!({"Count": -2, "Times": [1_700_000_000], "Value": 2});
        let reply = SerializedOutput {
            json: json.to_string().into(),
            payload: None,
        };
        let spoken = model.for_request(&cbor);
        let response = spoken.success(route.operation, &reply, "id");
        let time = 1_700_000_000_f64.to_be_bytes();
        let written = [
            &b"\xa3\x65Count\x21\x65Times\x9f\xc1\xfb"[..],
            &time,
            b"\xff\x65Value\xfb",
            &2_f64.to_be_bytes(),
        ];
        assert_eq!(&response.body()[..], written.concat());

        let put = model.operation("Put").unwrap();
        let response = spoken.success(put, &SerializedOutput::default(), "id");
        assert!(response.body().is_empty() && !response.headers().contains_key(CONTENT_TYPE));

        let json = parts("/", &[("x-amz-target", "Granite.Get")]);
        let response = model
            .for_request(&json)
            .success(route.operation, &reply, "id");
        let text = br#"{"Count":-2,"Times":[1700000000.0],"Value":2}"#;
        assert_eq!(&response.body()[..], text);
        let form = model.for_request(&parts("/", &[]));
        assert!(matches!(form.protocol, Protocol::Query { .. }));
    }

    #[test]
    fn errors_have_the_codes_of_both_protocols() {
        let model = model();
        let code = crate::ErrorCode::new("MissingException", 404)
            .with_protocol_overrides(400, "Missing", 404);
        let error = ApiError::new(code, "");
        let rpc = ("smithy-protocol", "rpc-v2-cbor");
        for (headers, status) in [
            (&[rpc][..], 400),
            (&[rpc, ("x-amzn-query-mode", "true")], 404),
            (
                &[
                    ("x-amz-target", "Granite.Get"),
                    ("x-amzn-query-mode", "false"),
                ],
                400,
            ),
            (&[], 404),
        ] {
            let response = model.rejection(&parts("/", headers), &error, "id");
            assert_eq!(response.status(), status, "{headers:?}");
            if !headers.is_empty() {
                assert_eq!(response.headers()[QUERY_ERROR], "Missing;Sender");
                let name = b"com.amazonaws.cloudwatch.v2010_08_01#MissingException";
                let mut parts = response.body().windows(name.len());
                assert!(parts.any(|part| part == name));
            }
        }
    }
}
