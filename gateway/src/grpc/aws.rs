//! Converts gRPC methods to Lambda operations, so both go through the same checks and handlers.

use std::sync::Arc;

use hearth_aws_protocol::ApiError;
use hearth_core::ErrorCode;
use hearth_kit::{Caller, Context, InputMembers, RequestInfo, SerializedOutput};
use hearth_lambda::{MODEL, codes};
use hearth_proto::status::{ERROR_CODE_KEY, grpc_code};
use http::StatusCode;
use serde_json::{Map, Value};
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::counted;
use crate::app::App;
use crate::platform;

/// Runs one Lambda operation and returns its output.
pub(super) async fn call(
    app: &Arc<App>,
    caller: Caller,
    operation: &'static str,
    members: Map<String, Value>,
) -> Result<Value, Status> {
    let request_id = app.node_env.random.uuid();
    let mut counted = counted(app, &caller, request_id.clone(), "lambda", operation);
    let request = RequestInfo {
        id: request_id,
        ..RequestInfo::default()
    };
    let cx = platform::context(app, &caller, request);
    let response = run(&cx, app, operation, members.into()).await;
    let response_result = response
        .as_ref()
        .map_or_else(ApiError::status, |(status, _)| *status);
    counted.line.status = response_result.as_u16();
    drop(counted);
    let (_, response) = response.map_err(|error| status(&error))?;
    Ok(Value::Object(response.members()))
}

/// Returns the output, and the status that an HTTP client would get.
async fn run(
    cx: &Context,
    app: &App,
    operation: &'static str,
    members: InputMembers,
) -> Result<(StatusCode, SerializedOutput), ApiError> {
    let service = app.services.by_name("lambda");
    let service = service.zip(MODEL.operation(operation));
    let (service, operation) =
        service.ok_or_else(|| ApiError::internal_failure("there is no such operation"))?;
    service.authorize(cx, operation, &members).await?;
    let reply = service.call(cx, operation.name, members).await?;
    let response = MODEL.success(operation, &reply, &cx.request.id);
    Ok((response.status(), reply))
}

/// Converts an AWS error to a gRPC status. The exact code is in the metadata.
pub(super) fn status(error: &ApiError) -> Status {
    let code = error.code();
    let mut status = Status::new(grpc_code(core_code(error)), error.message());
    status
        .metadata_mut()
        .insert(ERROR_CODE_KEY, MetadataValue::from_static(code.name));
    status
}

/// Maps an AWS error to Hearth's internal error code. A few AWS codes are mapped directly, and the
/// rest by their HTTP status.
fn core_code(error: &ApiError) -> ErrorCode {
    match error.code() {
        codes::ACCESS_DENIED => ErrorCode::AccessDenied,
        codes::CODE_STORAGE_EXCEEDED => ErrorCode::CodeStorageExceeded,
        codes::RESOURCE_NOT_READY => ErrorCode::ResourceNotReady,
        codes::SERVICE_UNAVAILABLE => ErrorCode::Unavailable,
        _ => match error.status().as_u16() {
            403 => ErrorCode::AccessDenied,
            404 => ErrorCode::NotFound,
            409 => ErrorCode::ResourceConflict,
            412 => ErrorCode::PreconditionFailed,
            429 => ErrorCode::Throttled,
            501 => ErrorCode::NotImplemented,
            503 => ErrorCode::Unavailable,
            400..=499 => ErrorCode::InvalidParameterValue,
            _ => ErrorCode::Internal,
        },
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn errors_keep_their_aws_code_in_the_metadata() {
        for (error, code, name) in [
            (
                ApiError::new(codes::RESOURCE_NOT_FOUND, "x"),
                Code::NotFound,
                "ResourceNotFoundException",
            ),
            (
                ApiError::validation("x"),
                Code::InvalidArgument,
                "ValidationException",
            ),
            (
                ApiError::not_implemented("x"),
                Code::Unimplemented,
                "NotImplemented",
            ),
            (
                ApiError::new(codes::TOO_MANY_REQUESTS, "x"),
                Code::ResourceExhausted,
                "TooManyRequestsException",
            ),
        ] {
            let status = status(&error);
            assert_eq!(status.code(), code);
            assert_eq!(status.metadata().get(ERROR_CODE_KEY).unwrap(), name);
        }
    }
}
