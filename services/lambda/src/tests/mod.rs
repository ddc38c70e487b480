//! Tests of the entry points against AWS's requests and responses.

mod constraints;
mod recorded;
mod requests;

use hearth_aws_protocol::model::{Input, Output};
use hearth_aws_protocol::protocol::rest_json;
use hearth_aws_protocol::wire::SerializedOutput;
use http::Response;
use serde_json::Value;

use super::*;

/// Returns the typed input of a request, after the checks that the service runs.
fn decode<T: Input>(route: &Route, parts: &Parts, body: &Bytes) -> Result<T, ApiError> {
    let members = MODEL.members(route, parts, body)?;
    check(route.operation, &members)?;
    members.into_input()
}

fn encode_output<T: Output>(operation: &AwsOperation, output: &T, id: &str) -> Response<Bytes> {
    MODEL.success(
        operation,
        &SerializedOutput::from_output(output).unwrap(),
        id,
    )
}

fn encode_empty(operation: &AwsOperation, id: &str) -> Response<Bytes> {
    MODEL.success(operation, &SerializedOutput::default(), id)
}

/// The status, casing and `Type` of these errors were recorded from AWS.
#[test]
fn error_bodies_have_the_form_of_aws() {
    let body = |error: &ApiError| {
        let response = rest_json::encode_error(error, "id-1");
        assert_eq!(response.headers()["x-amzn-requestid"], "id-1");
        assert_eq!(response.headers()["x-amzn-errortype"], error.code().name);
        (
            response.status().as_u16(),
            String::from_utf8(response.into_body().to_vec()).unwrap(),
        )
    };
    let throttled = throttled(ThrottleReason::ReservedFunctionConcurrentInvocationLimitExceeded);
    let cases = [
        (
            ApiError::new(codes::RESOURCE_NOT_FOUND, "x"),
            404,
            r#"{"Message":"x","Type":"User"}"#,
        ),
        (
            ApiError::new(codes::RESOURCE_CONFLICT, "x"),
            409,
            r#"{"Type":"User","message":"x"}"#,
        ),
        (ApiError::validation("x"), 400, r#"{"message":"x"}"#),
        (ApiError::serialization("x"), 400, r#"{"Message":"x"}"#),
        (
            ApiError::new(codes::SERVICE, "x"),
            500,
            r#"{"Message":"x","Type":"Service"}"#,
        ),
        (ApiError::access_denied("x"), 403, r#"{"Message":"x"}"#),
        (
            ApiError::new(codes::PRECONDITION_FAILED, "x"),
            412,
            r#"{"Type":"User","message":"x"}"#,
        ),
        (
            ApiError::request_entity_too_large("x"),
            413,
            r#"{"message":"x"}"#,
        ),
        (
            ApiError::new(codes::INVALID_PARAMETER_VALUE, "x").without_type(),
            400,
            r#"{"message":"x"}"#,
        ),
        (
            throttled,
            429,
            r#"{"Reason":"ReservedFunctionConcurrentInvocationLimitExceeded","Type":"User","message":"Rate Exceeded."}"#,
        ),
    ];
    for (error, status, json) in cases {
        let (got_status, got) = body(&error);
        assert_eq!(got_status, status);
        let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
        assert_eq!(parse(&got), parse(json));
    }
}

/// Returns a zip archive with one file.
pub(crate) fn zip_with(name: &str, content: &[u8]) -> bytes::Bytes {
    use std::io::Write as _;
    let mut zip = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    let options = zip::write::SimpleFileOptions::default();
    zip.start_file(name, options).unwrap();
    zip.write_all(content).unwrap();
    zip.finish().unwrap().into_inner().into()
}
