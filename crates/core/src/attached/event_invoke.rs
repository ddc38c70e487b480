//! Asynchronous invocation settings: retry attempts, maximum event age, and result destinations.

use serde::{Deserialize, Serialize};

use super::{ChangeContext, LATEST, invalid, not_found};
use crate::Arn;
use crate::error::Result;
use crate::function::Function;
use crate::ids::UnixMs;
use crate::name::Qualifier;

/// The configuration of one version or alias.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventInvokeConfig {
    /// The fields that are set.
    pub members: EventInvokeFields,
    /// The time of the last change.
    pub last_modified: UnixMs,
}

/// The fields of a request that sets an event invoke configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventInvokeFields {
    /// The number of retries after the first attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// The maximum age of an event, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age_s: Option<u32>,
    /// The destinations of the results, if the request specified any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destinations: Option<Destinations>,
}

/// ARNs of queues, topics, buses, buckets or functions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destinations {
    /// The destination that receives the invocation record if the function succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_success: Option<String>,
    /// The destination that receives the invocation record if the event has failed for the last
    /// time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<String>,
}

impl Destinations {
    /// Returns both destinations, if they are given.
    pub fn iter(&self) -> impl Iterator<Item = &String> {
        self.on_failure.iter().chain(&self.on_success)
    }

    /// Returns a destination that is a FIFO queue or topic, if there is one. Such a destination
    /// cannot work, because it rejects messages without a message group id, and invocation records
    /// have none.
    pub fn fifo_destination(&self) -> Option<&String> {
        self.iter()
            .find(|arn| matches!(Arn::parts(arn).service, "sqs" | "sns") && arn.ends_with(".fifo"))
    }
}

impl EventInvokeConfig {
    pub(super) fn metadata_bytes(&self) -> usize {
        let arns = self
            .members
            .destinations
            .iter()
            .flat_map(Destinations::iter);
        150 + arns.map(String::len).sum::<usize>()
    }
}

/// Checks that an ARN can be a destination for invocation records. Returns `None` if it cannot,
/// `Some(Some(name))` for a function, and `Some(None)` for a queue, topic, event bus or bucket.
fn check_destination(arn: &str) -> Option<Option<&str>> {
    let arn = Arn::parse(arn)?;
    match arn.service {
        "lambda" => Some(arn.id("function")?.split(':').next()),
        "sqs" | "sns" | "events" | "s3" => Some(None),
        _ => None,
    }
}

impl EventInvokeFields {
    /// Validates the configuration with the rules that AWS applies to every function. `name` is the
    /// function's name; `exists` returns whether a function with a given name exists in `account`.
    /// A function of another account is not looked up, so that its name cannot be probed.
    pub fn check(&self, account: &str, name: &str, exists: impl Fn(&str) -> bool) -> Result<()> {
        let Some(destinations) = &self.destinations else {
            return Ok(());
        };
        for arn in destinations.iter() {
            match check_destination(arn) {
                Some(Some(_)) if Arn::parts(arn).account != account => {}
                Some(Some(function)) if !exists(function) => {
                    return Err(invalid(format!("The destination ARN {arn} is invalid.")));
                }
                Some(Some(function)) if function == name => {
                    return Err(invalid(
                        "You can't specify the function as a destination for itself.",
                    ));
                }
                Some(_) => {}
                None => return Err(self.rejection(destinations)),
            }
        }
        // "S3 buckets can be on-failure destinations only."
        let on_success = destinations.on_success.as_deref();
        if on_success.is_some_and(|arn| Arn::parts(arn).service == "s3") {
            return Err(self.rejection(destinations));
        }
        Ok(())
    }

    fn rejection(&self, destinations: &Destinations) -> crate::error::Error {
        let shown = |kind: &str, arn: &Option<String>| match arn {
            Some(arn) => format!("{kind}(destination={arn})"),
            None => "null".to_owned(),
        };
        invalid(format!(
            "The provided destination config DestinationConfig(onSuccess={}, onFailure={}) is invalid.",
            shown("OnSuccess", &destinations.on_success),
            shown("OnFailure", &destinations.on_failure)
        ))
    }
}

impl Function {
    pub(super) fn set_event_invoke(
        &mut self,
        qualifier: Option<&Qualifier>,
        members: &EventInvokeFields,
        is_update: bool,
        stamp: &ChangeContext<'_>,
    ) -> Result<()> {
        if self
            .check_qualifier_exists(qualifier, stamp.region)
            .is_err()
        {
            return Err(not_found("The function doesn't exist."));
        }
        let key = qualifier.cloned().unwrap_or(LATEST);
        let known = self.attached.event_invoke.get(&key);
        let members = match known {
            Some(known) if is_update => EventInvokeFields {
                retries: members.retries.or(known.members.retries),
                max_age_s: members.max_age_s.or(known.members.max_age_s),
                destinations: members
                    .destinations
                    .clone()
                    .or_else(|| known.members.destinations.clone()),
            },
            None if is_update => return Err(self.event_invoke_not_found(&key, stamp.region)),
            Some(_) | None => members.clone(),
        };
        let config = EventInvokeConfig {
            members,
            last_modified: stamp.at,
        };
        self.attached.event_invoke.insert(key, config);
        Ok(())
    }

    pub(super) fn delete_event_invoke(
        &mut self,
        qualifier: Option<&Qualifier>,
        region: &str,
    ) -> Result<()> {
        let key = qualifier.cloned().unwrap_or(LATEST);
        match self.attached.event_invoke.remove(&key) {
            Some(_) => Ok(()),
            None => Err(self.event_invoke_not_found(&key, region)),
        }
    }

    /// Returns AWS's 404 for a missing configuration.
    pub fn event_invoke_not_found(
        &self,
        qualifier: &Qualifier,
        region: &str,
    ) -> crate::error::Error {
        let arn = self.arn_named(Some(qualifier), region);
        not_found(format!(
            "The function {arn} doesn't have an EventInvokeConfig"
        ))
    }
}
