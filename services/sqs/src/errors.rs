//! The error codes of SQS. They are defined here because AWS's API model lacks their query protocol
//! names, and omits some common errors.

use hearth_kit::{Error, ErrorCode};

/// Defines an error code with status 400. `query` is the name of the error in the query protocol.
const fn code(name: &'static str, query: &'static str) -> ErrorCode {
    ErrorCode::new(name, 400).with_protocol_overrides(400, query, 400)
}

const EMPTY_BATCH: ErrorCode = code(
    "EmptyBatchRequest",
    "AWS.SimpleQueueService.EmptyBatchRequest",
);
const ENTRIES: ErrorCode = code(
    "TooManyEntriesInBatchRequest",
    "AWS.SimpleQueueService.TooManyEntriesInBatchRequest",
);
const ENTRY_ID: ErrorCode = code(
    "InvalidBatchEntryId",
    "AWS.SimpleQueueService.InvalidBatchEntryId",
);
const EXISTS: ErrorCode = code("QueueNameExists", "QueueAlreadyExists");
const INVALID: ErrorCode = code("InvalidParameterValueException", "InvalidParameterValue");
const MISSING: ErrorCode = code("MissingRequiredParameterException", "MissingParameter");
const NO_QUEUE: ErrorCode = code(
    "QueueDoesNotExist",
    "AWS.SimpleQueueService.NonExistentQueue",
);
const NOT_FOUND: ErrorCode = ErrorCode::new("ResourceNotFoundException", 404);
const REPEATED: ErrorCode = code(
    "BatchEntryIdsNotDistinct",
    "AWS.SimpleQueueService.BatchEntryIdsNotDistinct",
);
const TOO_LONG: ErrorCode = code(
    "BatchRequestTooLong",
    "AWS.SimpleQueueService.BatchRequestTooLong",
);

/// Returns the error for an invalid value.
pub(crate) fn invalid(text: impl Into<String>) -> Error {
    Error::new(INVALID, text)
}

/// Returns the error for an invalid parameter value, with the reason.
pub(crate) fn invalid_parameter(
    value: impl std::fmt::Display,
    parameter: &str,
    reason: &str,
) -> Error {
    let text = format!("Value {value} for parameter {parameter} is invalid. Reason: {reason}");
    invalid(text)
}

pub(crate) fn missing(parameter: &str) -> Error {
    let text = format!("The request must contain the parameter {parameter}.");
    Error::new(MISSING, text)
}

/// Returns the error for a move task resource that does not exist.
pub(crate) fn not_found(text: impl Into<String>) -> Error {
    Error::new(NOT_FOUND, text)
}

pub(crate) fn no_queue() -> Error {
    Error::new(NO_QUEUE, "The specified queue does not exist.")
}

pub(crate) fn other_queue_exists(attribute: &str) -> Error {
    let text = format!(
        "A queue already exists with the same name and a different value for attribute {attribute}"
    );
    Error::new(EXISTS, text)
}

pub(crate) fn empty_batch(entry: &str) -> Error {
    let text = format!("There should be at least one {entry} in the request.");
    Error::new(EMPTY_BATCH, text)
}

pub(crate) fn too_many_entries(count: usize) -> Error {
    let text = format!("Maximum number of entries per request are 10. You have sent {count}.");
    Error::new(ENTRIES, text)
}

pub(crate) fn invalid_entry_id() -> Error {
    let text = "A batch entry id can only contain alphanumeric characters, hyphens and underscores. \
                It can be at most 80 letters long.";
    Error::new(ENTRY_ID, text)
}

pub(crate) fn repeated_entry_id(id: &str) -> Error {
    Error::new(REPEATED, format!("Id {id} repeated."))
}

pub(crate) fn batch_too_long(limit: usize, bytes: usize) -> Error {
    let text =
        format!("Batch requests cannot be longer than {limit} bytes. You have sent {bytes} bytes.");
    Error::new(TOO_LONG, text)
}

/// Converts a message log error.
pub(crate) fn from_log_error(error: hearth_core::Error) -> Error {
    use hearth_aws_protocol::codes;
    use hearth_core::error::ErrorCode as Core;
    let code = match error.code {
        Core::Throttled => {
            let text = "The queue is full: messages in queues take as much of the message log as they may have now. Receive and delete messages, or raise [messages] bytes of the controllers, which their free disk space also limits.";
            return Error::new(crate::model::codes::REQUEST_THROTTLED, text).with_source(error);
        }
        Core::Unavailable => codes::SERVICE_UNAVAILABLE,
        _ => codes::INTERNAL_FAILURE,
    };
    Error::new(code, error.message.clone()).with_source(error)
}
