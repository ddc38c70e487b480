//! The names of executions: their ARNs, the ids of callbacks, and the tokens of checkpoints.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::ApiError;
use hearth_kit::Context;

use super::execution::{ExecutionInfo, ExecutionRecord};
use super::store::{key, not_found};
use crate::errors::invalid;

const PART: &str = "durable-execution";

/// An execution that a request names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ExecutionRef {
    /// The name of its document.
    pub(super) key: String,
    pub(super) id: String,
}

impl ExecutionRef {
    /// Reads an ARN. An execution of another account or region counts as missing.
    pub(super) fn read(cx: &Context, arn: &str) -> Result<Self, ApiError> {
        Self::of(cx, arn).ok_or_else(not_found)
    }

    fn of(cx: &Context, arn: &str) -> Option<Self> {
        let rest = arn.strip_prefix(&cx.arn("lambda", "function:"))?;
        let (function, rest) = rest.split_once(':')?;
        let mut parts = rest.split('/').skip(1);
        let (part, name, id) = (parts.next()?, parts.next()?, parts.next()?);
        (part == PART).then(|| Self {
            key: key(function, name),
            id: id.to_owned(),
        })
    }

    /// Checks that the stored record belongs to the execution in the request, and not to a later
    /// execution with the same name.
    pub(super) fn check(&self, head: &ExecutionRecord) -> Result<(), ApiError> {
        if head.info.id == self.id {
            Ok(())
        } else {
            Err(not_found())
        }
    }
}

/// Returns the ARN of an execution.
pub(super) fn arn(cx: &Context, info: &ExecutionInfo) -> String {
    let ExecutionInfo {
        function,
        version,
        name,
        id,
        ..
    } = info;
    let resource = format!("function:{function}:{version}/{PART}/{name}/{id}");
    cx.arn("lambda", &resource)
}

/// Returns the ARN of the version that an execution runs.
pub(super) fn function_arn(cx: &Context, head: &ExecutionRecord) -> String {
    let (function, version) = (&head.info.function, &head.info.version);
    cx.arn("lambda", &format!("function:{function}:{version}"))
}

/// Returns the token of the next checkpoint.
pub(super) fn token(head: &ExecutionRecord) -> Option<String> {
    let run = head.run.as_ref()?;
    Some(STANDARD.encode(format!("{}/{}", run.id, run.checkpoints)))
}

/// Returns the id of a callback: the execution's ARN and the operation.
pub(super) fn callback_id(arn: &str, operation: &str) -> String {
    STANDARD.encode(format!("{arn}/{operation}"))
}

/// Reads the id of a callback: the ARN of the execution, and the operation.
pub(crate) fn callback(id: &str) -> Option<(String, String)> {
    let text = String::from_utf8(STANDARD.decode(id).ok()?).ok()?;
    let (arn, operation) = text.rsplit_once('/')?;
    Some((arn.to_owned(), operation.to_owned()))
}

/// Returns AWS's error for an invalid callback id.
pub(super) fn invalid_callback() -> ApiError {
    invalid("Invalid callback id.")
}
