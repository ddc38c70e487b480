//! The policies about dead-letter queues: where messages go after too many receives, and which
//! queues may send them.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::address::QueueRef;

/// The maximum receive count of a redrive policy.
const RECEIVES_MAX: u64 = 1_000;
/// The maximum number of queues that a redrive allow policy can name.
const SOURCES_MAX: usize = 10;

/// The redrive policy of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RedrivePolicy {
    /// The ARN of the dead-letter queue.
    pub(crate) dead_letter_target_arn: String,
    /// The number of receives after which a message is moved to the dead-letter queue.
    pub(crate) max_receive_count: u32,
}

impl RedrivePolicy {
    /// Parses a policy. The error is the reason in AWS's response.
    pub(crate) fn read(text: &str) -> Result<Self, String> {
        // Harmless: a text that is not JSON is rejected below.
        let policy: Value = hearth_core::json::from_str(text).unwrap_or(Value::Null);
        let policy = policy.as_object();
        let policy = policy.ok_or("Redrive policy is not a valid JSON map.")?;
        let member = |name: &str| {
            let missing =
                || format!("Redrive policy does not contain mandatory attribute: {name}.");
            policy.get(name).ok_or_else(missing)
        };
        let (arn, count) = (member("deadLetterTargetArn")?, member("maxReceiveCount")?);
        let number = match count {
            Value::String(text) => text.parse().ok(),
            other => other.as_u64(),
        };
        let number = number.filter(|number| (1..=RECEIVES_MAX).contains(number));
        let number = number.and_then(|number| u32::try_from(number).ok());
        let max_receive_count = number.ok_or_else(|| {
            format!("Invalid value for maxReceiveCount: {count}, valid values are from 1 to 1000 both inclusive.")
        })?;
        let arn = arn.as_str().filter(|arn| QueueRef::from_arn(arn).is_some());
        Ok(Self {
            dead_letter_target_arn: arn
                .ok_or("Invalid value for deadLetterTargetArn.")?
                .to_owned(),
            max_receive_count,
        })
    }

    /// Returns the policy in AWS's format.
    pub(crate) fn text(&self) -> String {
        serde_json::to_string(self).expect("all keys of this JSON are strings")
    }
}

/// The policy that says which queues may use a queue as their dead-letter queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(tag = "redrivePermission", rename_all = "camelCase")]
pub(crate) enum RedriveAllowPolicy {
    /// All queues of the account.
    #[default]
    AllowAll,
    /// No queue.
    DenyAll,
    /// The queues with these ARNs.
    #[serde(rename_all = "camelCase")]
    ByQueue { source_queue_arns: Vec<String> },
}

impl RedriveAllowPolicy {
    /// Parses a policy. The error is the reason in the response.
    pub(crate) fn read(text: &str) -> Result<Self, String> {
        let allowed = hearth_core::json::from_str(text);
        let allowed =
            allowed.map_err(|error| format!("Redrive allow policy is not valid: {error}."))?;
        match &allowed {
            Self::ByQueue { source_queue_arns } if source_queue_arns.len() > SOURCES_MAX => {
                Err("Redrive allow policy can have up to 10 sourceQueueArns.".to_owned())
            }
            _ => Ok(allowed),
        }
    }

    /// Whether the queue with this ARN may use the policy's queue as its dead-letter queue.
    pub(crate) fn allows(&self, arn: &str) -> bool {
        match self {
            Self::AllowAll => true,
            Self::DenyAll => false,
            Self::ByQueue { source_queue_arns } => source_queue_arns.iter().any(|one| one == arn),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_are_read_as_clients_write_them() {
        let arn = "arn:aws:sqs:us-east-1:123456789012:d";
        for (count, expected) in [
            ("5", Some(5)),
            ("\"5\"", Some(5)),
            ("0", None),
            ("1001", None),
        ] {
            let text = format!(r#"{{"deadLetterTargetArn":"{arn}","maxReceiveCount":{count}}}"#);
            let policy = RedrivePolicy::read(&text).ok();
            assert_eq!(
                policy.map(|policy| policy.max_receive_count),
                expected,
                "{count}"
            );
        }
        let error =
            RedrivePolicy::read(&format!(r#"{{"deadLetterTargetArn":"{arn}"}}"#)).unwrap_err();
        assert_eq!(
            error,
            "Redrive policy does not contain mandatory attribute: maxReceiveCount."
        );
        let text = format!(r#"{{"redrivePermission":"byQueue","sourceQueueArns":["{arn}"]}}"#);
        let allowed = RedriveAllowPolicy::read(&text).unwrap();
        assert!(allowed.allows(arn) && !allowed.allows("other"));
        assert!(
            !RedriveAllowPolicy::read(r#"{"redrivePermission":"denyAll"}"#)
                .unwrap()
                .allows(arn)
        );
        assert!(RedriveAllowPolicy::read("{}").is_err());
    }
}
