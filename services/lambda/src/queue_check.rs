//! Checks that a function can read a queue or a stream. The check runs before the event source
//! mapping is created, so that the client gets the error immediately.

use hearth_aws_client::ServiceError;
use hearth_aws_protocol::ApiError;
use hearth_core::attached::NO_FUNCTION;
use hearth_core::events::FunctionKey;
use hearth_core::name::FunctionRef;
use hearth_kit::Context;
use tracing::warn;

use super::roles;
use crate::errors::invalid;
use crate::events::ResolvedFunction;
use crate::events::retry::AttemptOutcome;
use crate::part::lambda;
use crate::sources::stream::client::StreamClient;

/// Checks that the function is allowed to refer to the queue, that the queue exists, that the
/// function's role may read it, and that its visibility timeout is at least the function's timeout.
/// A queue that does not respond now is accepted, because its reader will retry.
pub(super) async fn check_queue(
    cx: &Context,
    function: &FunctionRef,
    queue_arn: &str,
) -> Result<(), ApiError> {
    let Some(found) = reader(cx, function, queue_arn).await? else {
        return Ok(());
    };
    roles::check_source(cx, function, &found.version.role, queue_arn)?;
    let key = FunctionKey {
        account: function.account.clone(),
        function: function.name.clone(),
    };
    let role = &found.version.role;
    let sender = lambda(cx).events.sender(&key, role, "");
    let request = lambda(cx)
        .events
        .services
        .queue_visibility(&sender, queue_arn);
    match request.await {
        Ok(hidden) => check_visibility(hidden.as_secs(), found.version.timeout_s.into()),
        Err(error) => reject_if_permanent(&error),
    }
}

/// Returns the function that will receive a source's events, after checking that it is allowed to
/// refer to the source. Returns `None` if the function cannot be looked up now. That is not an
/// error, because the controllers check the function again when the mapping is created.
async fn reader(
    cx: &Context,
    function: &FunctionRef,
    source_arn: &str,
) -> Result<Option<ResolvedFunction>, ApiError> {
    let found = lambda(cx).events.find(function).await;
    // AWS reports a missing function before anything about the source.
    if matches!(found, Err(AttemptOutcome::FunctionDeleted)) {
        return Err(invalid(NO_FUNCTION));
    }
    roles::check_owner(cx, function, source_arn)?;
    // Harmless: the check is only advice. The reader authorizes each of its requests.
    Ok(found.ok())
}

/// Checks that the function is allowed to refer to the stream, that its role may read the stream,
/// and that the stream exists. If the stream's service does not respond now, the stream is
/// accepted.
pub(super) async fn check_stream(
    cx: &Context,
    function: &FunctionRef,
    source_arn: &str,
) -> Result<(), ApiError> {
    let Some(found) = reader(cx, function, source_arn).await? else {
        return Ok(());
    };
    let role = &found.version.role;
    let key = FunctionKey {
        account: function.account.clone(),
        function: function.name.clone(),
    };
    let sender = lambda(cx).events.sender(&key, role, "");
    let services = &lambda(cx).events.services;
    match StreamClient(services).shards(&sender, source_arn).await {
        Ok(_) | Err(ServiceError::NotConfigured { .. }) => Ok(()),
        Err(error)
            if error.is_resource_not_found() || matches!(error, ServiceError::BadArn { .. }) =>
        {
            Err(invalid(format!("Stream not found: {source_arn}")))
        }
        Err(error)
            if error.is_access_denied() || matches!(error, ServiceError::NoIdentity { .. }) =>
        {
            Err(inaccessible(source_arn))
        }
        Err(error) => {
            warn!(%error, "the shards of an event source's stream cannot be read");
            Ok(())
        }
    }
}

fn inaccessible(source_arn: &str) -> ApiError {
    invalid(format!(
        "Cannot access stream {source_arn}. Please ensure the role can perform the GetRecords, GetShardIterator, DescribeStream, and ListStreams Actions on your stream in IAM."
    ))
}

fn check_visibility(hidden_s: u64, timeout_s: u64) -> Result<(), ApiError> {
    if hidden_s >= timeout_s {
        return Ok(());
    }
    Err(invalid(format!(
        "Queue visibility timeout: {hidden_s} seconds is less than Function timeout: {timeout_s} seconds"
    )))
}

/// Rejects the request with AWS's message if the source's service returned a permanent error. A
/// transient error is ignored.
fn reject_if_permanent(error: &ServiceError) -> Result<(), ApiError> {
    let text = match error {
        _ if error.is_queue_not_found() => {
            "Error occurred while ReceiveMessage. SQS Error Code: AWS.SimpleQueueService.NonExistentQueue. SQS Error Message: The specified queue does not exist for this wsdl version."
        }
        _ if error.is_access_denied() || matches!(error, ServiceError::NoIdentity { .. }) => {
            "The provided execution role does not have permissions to call ReceiveMessage on SQS"
        }
        ServiceError::BadArn { .. } => {
            return Err(invalid(error.to_string()));
        }
        _ => {
            warn!(%error, "the attributes of an event source's queue cannot be read");
            return Ok(());
        }
    };
    Err(invalid(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_stay_hidden_for_as_long_as_the_function_may_run() {
        assert!(check_visibility(30, 30).is_ok());
        let rejected = check_visibility(30, 60).unwrap_err();
        assert_eq!(
            rejected.message(),
            "Queue visibility timeout: 30 seconds is less than Function timeout: 60 seconds"
        );
    }

    #[test]
    fn only_what_will_not_pass_is_rejected() {
        let rejected = |status, code: &str| ServiceError::Rejected {
            service: hearth_aws_client::Service::Sqs,
            status,
            code: code.to_owned(),
            message: String::new(),
        };
        for (error, is_rejected) in [
            (rejected(400, "QueueDoesNotExist"), true),
            (rejected(403, "AccessDenied"), true),
            (rejected(403, "RequestThrottled"), false),
            (rejected(503, "ServiceUnavailable"), false),
            (
                ServiceError::BadArn {
                    arn: "arn:aws:sqs:eu-west-1:123456789012:a:b".to_owned(),
                    expected: "a queue",
                },
                true,
            ),
        ] {
            assert_eq!(reject_if_permanent(&error).is_err(), is_rejected, "{error}");
        }
    }
}
