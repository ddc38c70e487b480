//! An asynchronous invocation, and the data stored with its message in the log.

use serde::{Deserialize, Serialize};

use crate::attached::LATEST;
use crate::error::{Error, ErrorCode, Result};
use crate::ids::{AccountId, UnixMs};
use crate::messages::{AttemptProgress, AttemptRecord, Message, MessagePhase, Target};
use crate::name::{FunctionName, Qualifier, function_arn};
use crate::store::Key;
use crate::tenant::TenantId;

/// The target type (`service/kind`) of functions in the message log.
pub const FUNCTIONS: &str = "lambda/function";

/// The account and name of a function that receives asynchronous invocations.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FunctionKey {
    /// The owner.
    pub account: AccountId,
    pub function: FunctionName,
}

impl FunctionKey {
    /// Returns the message log target that holds this function's events.
    pub fn target(&self) -> Target {
        Target {
            account: self.account.clone(),
            key: Key::new(FUNCTIONS, self.function.as_str()),
        }
    }
}

/// Details of an event invocation besides its payload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventDetails {
    /// The version or alias of the request. An alias is resolved at each attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qualifier: Option<Qualifier>,
    /// The tenant, if and only if the function isolates tenants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<TenantId>,
    /// The `X-Amzn-Trace-Id` header of the request that submitted the event. It may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub trace_id: String,
    /// The sender of the event: the caller, or the resource on whose behalf a service invoked the
    /// function, such as a rule or a topic.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub source: String,
}

/// An asynchronous invocation stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// The id returned to the client, the same for every attempt.
    pub request_id: String,
    pub function: FunctionKey,
    /// Details of the invocation besides its payload.
    #[serde(flatten)]
    pub details: EventDetails,
    /// The time when the event was accepted with HTTP status 202.
    pub accepted: UnixMs,
    /// Attempts so far.
    pub progress: AttemptProgress,
    /// The latest attempts that did not complete the event.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tried: Vec<AttemptRecord>,
    /// The current state.
    pub phase: MessagePhase,
}

impl TryFrom<Message> for Event {
    type Error = Error;

    fn try_from(message: Message) -> Result<Self> {
        let Target { account, key } = message.target;
        let function = key.name.parse();
        let function = function.map_err(|error| unreadable(&error))?;
        Ok(Self {
            request_id: message.id,
            function: FunctionKey { account, function },
            details: message.details.read().map_err(|error| unreadable(&error))?,
            accepted: message.accepted,
            progress: message.progress,
            tried: message.tried,
            phase: message.phase,
        })
    }
}

fn unreadable(error: &dyn std::fmt::Display) -> Error {
    let text = format!("an event of the message log cannot be read: {error}");
    Error::new(ErrorCode::Internal, text)
}

impl Event {
    /// Returns the qualified function ARN for invocation records. If the request had no qualifier,
    /// the ARN ends with `$LATEST`, as in records captured from AWS.
    pub fn arn(&self, region: &str) -> String {
        let arn = function_arn(region, &self.function.account, &self.function.function);
        let qualifier = self.details.qualifier.as_ref().unwrap_or(&LATEST);
        format!("{arn}:{qualifier}")
    }
}
