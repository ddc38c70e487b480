//! The translation of Hearth's errors to AWS's. `hearth_aws_protocol` writes the codes to the wire.

use hearth_aws_protocol::{ApiError, codes as shared};
use hearth_core::control::{ControlRequest, VersionChange};
use hearth_core::error::{Error, ErrorCode, FUNCTION_PENDING, NO_FUNCTION, NO_VERSION, UNTYPED};
use hearth_core::file_system::{MOUNT_FAILED, MOUNT_TIMED_OUT};
use hearth_core::function::ENVIRONMENT_IS_ENCRYPTED;
use hearth_core::vpc::NO_ADDRESS;
use hearth_routing::InvokeError;

use crate::codes;

/// The number of seconds after which a client is told to retry if the cluster cannot serve its
/// request now.
const RETRY_AFTER_S: u32 = 1;

/// Returns an `InvalidParameterValueException`.
pub(crate) fn invalid(text: impl Into<String>) -> ApiError {
    ApiError::new(codes::INVALID_PARAMETER_VALUE, text)
}

/// Returns the error for a part of an operation that Hearth does not support yet.
pub fn unsupported(what: &str) -> ApiError {
    ApiError::not_implemented(format!("Hearth does not implement {what} yet."))
}

/// Translates an error from Hearth's core to the corresponding AWS error.
pub fn api_error(error: Error) -> ApiError {
    let Error {
        code,
        message,
        reason,
    } = error;
    match code {
        ErrorCode::AccessDenied => ApiError::access_denied(message),
        ErrorCode::CodeSigningConfigNotFound => {
            ApiError::new(codes::CODE_SIGNING_CONFIG_NOT_FOUND, message)
        }
        ErrorCode::CodeStorageExceeded => ApiError::new(codes::CODE_STORAGE_EXCEEDED, message),
        ErrorCode::CodeVerificationFailed => {
            ApiError::new(codes::CODE_VERIFICATION_FAILED, message)
        }
        ErrorCode::Internal => ApiError::new(codes::SERVICE, message),
        ErrorCode::InvalidCodeSignature => ApiError::new(codes::INVALID_CODE_SIGNATURE, message),
        ErrorCode::InvalidParameterValue if reason.as_deref() == Some(UNTYPED) => {
            invalid(message).without_type()
        }
        ErrorCode::InvalidParameterValue
        | ErrorCode::LimitExceeded
        | ErrorCode::MalformedPolicy => invalid(message),
        ErrorCode::NotFound => {
            let error = ApiError::new(codes::RESOURCE_NOT_FOUND, message);
            match reason.as_deref() {
                Some(NO_FUNCTION) => error.with_reason(NO_FUNCTION),
                Some(NO_VERSION) => error.with_reason(NO_VERSION),
                _ => error,
            }
        }
        ErrorCode::NotImplemented => ApiError::not_implemented(message),
        ErrorCode::PolicyTooLong => ApiError::new(codes::POLICY_LENGTH_EXCEEDED, message),
        ErrorCode::PreconditionFailed => ApiError::new(codes::PRECONDITION_FAILED, message),
        ErrorCode::RequestTooLarge => ApiError::request_entity_too_large(message),
        ErrorCode::AlreadyExists | ErrorCode::DeleteConflict | ErrorCode::ResourceConflict => {
            ApiError::new(codes::RESOURCE_CONFLICT, message)
        }
        ErrorCode::ResourceInUse => ApiError::new(codes::RESOURCE_IN_USE, message),
        ErrorCode::ResourceNotReady => ApiError::new(codes::RESOURCE_NOT_READY, message),
        ErrorCode::Throttled => throttled(reason.as_deref().unwrap_or_default()),
        ErrorCode::Unavailable => {
            ApiError::service_unavailable(message).with_retry_after(RETRY_AFTER_S)
        }
    }
}

/// Converts a service kit error to one with Lambda's code.
pub(super) fn from_kit_error(error: ApiError) -> ApiError {
    let message = error.message().to_owned();
    let error_code = match error.code() {
        code if code == shared::LIMIT_EXCEEDED => invalid(message),
        code if code == shared::SERVICE_UNAVAILABLE => {
            ApiError::service_unavailable(message).with_retry_after(RETRY_AFTER_S)
        }
        code if code == shared::THROTTLING => ApiError::new(codes::TOO_MANY_REQUESTS, message),
        _ => ApiError::new(codes::SERVICE, message),
    };
    error_code.with_source(error)
}

/// Translates the error for updating or publishing a function that is still being created to AWS's
/// message, which tools match on to decide whether to retry.
pub(super) fn translate_update_error(request: &ControlRequest, arn: &str, error: Error) -> Error {
    let request = match request {
        ControlRequest::WithDocuments { first, .. } => first,
        other => other,
    };
    let is_update = matches!(
        request,
        ControlRequest::UpdateFunctionCode { .. }
            | ControlRequest::UpdateFunctionConfiguration { .. }
            | ControlRequest::ThenPublish { .. }
            | ControlRequest::ChangeVersions {
                change: VersionChange::Publish { .. } | VersionChange::PublishLatest { .. },
                ..
            }
    );
    if !is_update || error.reason.as_deref() != Some(FUNCTION_PENDING) {
        return error;
    }
    let message = format!(
        "The operation cannot be performed at this time. The resource {arn} is currently in the following state: 'Pending'. StateReasonCode: 'Creating'"
    );
    Error { message, ..error }
}

fn throttled(reason: &str) -> ApiError {
    use crate::ThrottleReason as Reason;
    let reasons = [
        Reason::CallerRateLimitExceeded,
        Reason::ConcurrentInvocationLimitExceeded,
        Reason::ConcurrentSnapshotCreateLimitExceeded,
        Reason::FunctionInvocationRateLimitExceeded,
        Reason::ReservedFunctionConcurrentInvocationLimitExceeded,
        Reason::ReservedFunctionInvocationRateLimitExceeded,
    ];
    let known = reasons.into_iter().find(|known| known.as_str() == reason);
    crate::throttled(known.unwrap_or(Reason::ConcurrentInvocationLimitExceeded))
}

/// Returns AWS's error for an invocation that failed without producing a function result.
pub fn invoke_error(error: InvokeError, arn: &str) -> ApiError {
    match error {
        InvokeError::Throttled { reason } => throttled(&reason),
        InvokeError::Limited {
            limit,
            reason,
            retry_after_s,
        } => ApiError::new(codes::TOO_MANY_REQUESTS, limit.message())
            .with_reason(reason)
            .with_retry_after(retry_after_s),
        InvokeError::WaitedTooLong | InvokeError::NoWorker => ApiError::service_unavailable(
            "No execution environment could be provided in time. Try again.",
        )
        .with_retry_after(RETRY_AFTER_S),
        InvokeError::NotRunnable(detail) if detail == ENVIRONMENT_IS_ENCRYPTED => {
            ApiError::new(codes::KMS_ACCESS_DENIED, detail)
        }
        InvokeError::NotRunnable(detail) if detail == NO_ADDRESS => {
            ApiError::new(codes::SUBNET_IP_ADDRESS_LIMIT_REACHED, detail)
        }
        InvokeError::NotRunnable(detail) if detail == MOUNT_FAILED => {
            ApiError::new(codes::EFS_MOUNT_FAILURE, detail)
        }
        InvokeError::NotRunnable(detail) if detail == MOUNT_TIMED_OUT => {
            ApiError::new(codes::EFS_MOUNT_TIMEOUT, detail)
        }
        InvokeError::NoProvider(detail) => {
            ApiError::service_unavailable(detail).with_retry_after(RETRY_AFTER_S)
        }
        InvokeError::NotRunnable(detail) => ApiError::new(codes::INVALID_RUNTIME, detail),
        InvokeError::Deleted | InvokeError::Superseded => ApiError::new(
            codes::RESOURCE_NOT_FOUND,
            format!("Function not found: {arn}"),
        ),
        InvokeError::Lost => ApiError::new(
            codes::SERVICE,
            "The execution environment was lost during the invocation. The function may have run.",
        ),
        InvokeError::MemoryPressure => ApiError::new(
            codes::SERVICE,
            "The execution environment was terminated, because its worker ran out of memory. Try again.",
        ),
        InvokeError::NoResponse => ApiError::new(
            codes::SERVICE,
            "The execution environment did not respond in time. The function may have run.",
        ),
    }
}

/// Returns the error for a request that exceeds the gateway's load limits. Rejecting such requests
/// early keeps a flood of them from consuming resources.
pub fn too_busy() -> ApiError {
    ApiError::service_unavailable("Too many requests are in flight. Try again.").with_retry_after(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_throttle_carries_awss_text_and_reason() {
        let reason = "ReservedFunctionConcurrentInvocationLimitExceeded";
        let error = invoke_error(
            InvokeError::Throttled {
                reason: reason.into(),
            },
            "arn",
        );
        assert_eq!(
            (error.status().as_u16(), error.message()),
            (429, "Rate Exceeded.")
        );
        assert_eq!(error.reason(), Some(reason));
    }

    #[test]
    fn an_update_of_a_function_that_is_being_created_names_it() {
        let message = |change| {
            let request = ControlRequest::ChangeVersions {
                account: "000000000000".parse().unwrap(),
                name: "f".parse().unwrap(),
                change,
            };
            let rejected = Error::new(ErrorCode::ResourceConflict, "pending");
            translate_update_error(&request, "arn", rejected.with_reason(FUNCTION_PENDING)).message
        };
        let published = message(VersionChange::Publish {
            code_sha256: None,
            description: None,
            revision_id: None,
        });
        assert!(published.contains("The resource arn is currently in"));
        assert_eq!(message(VersionChange::Delete { version: 1 }), "pending");
    }

    #[test]
    fn the_reason_decides_whether_an_error_has_a_type() {
        let error = Error::new(ErrorCode::InvalidParameterValue, "text");
        assert_eq!(api_error(error.clone()).error_type(), Some("User"));
        assert_eq!(api_error(error.with_reason(UNTYPED)).error_type(), None);
    }
}
