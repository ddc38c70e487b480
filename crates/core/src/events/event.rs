//! An asynchronous invocation, and the data stored with its message in the log.

use serde::{Deserialize, Serialize};

use crate::attached::LATEST;
use crate::error::{Error, ErrorCode, Result};
use crate::ids::{AccountId, UnixMs};
use crate::messages::{AttemptProgress, AttemptRecord, Message, MessagePhase, Target};
use crate::name::{FunctionName, Qualifier, function_arn};
use crate::store::Key;
use crate::tenant::TenantId;

/// Service and kind of targets that are functions.
pub const FUNCTIONS: &str = "lambda/function";

/// A function that has events.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FunctionKey {
    /// The owner.
    pub account: AccountId,
    /// The function.
    pub function: FunctionName,
}

impl FunctionKey {
    /// The function as a target of messages.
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
    /// X-Amzn-Trace-Id of the request that brought the event; may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub trace_id: String,
    /// The caller, or the resource for which a service called, such as a rule or a topic.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub source: String,
}

/// An asynchronous invocation stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// The id returned to the client, the same for every attempt.
    pub request_id: String,
    /// The function.
    pub function: FunctionKey,
    /// Details of the invocation besides its payload.
    #[serde(flatten)]
    pub details: EventDetails,
    /// Time of the 202.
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
    /// Returns the ARN of the request, as records have it. Recorded from AWS, with `$LATEST` where
    /// no qualifier was given.
    pub fn arn(&self, region: &str) -> String {
        let arn = function_arn(region, &self.function.account, &self.function.function);
        let qualifier = self.details.qualifier.as_ref().unwrap_or(&LATEST);
        format!("{arn}:{qualifier}")
    }
}
