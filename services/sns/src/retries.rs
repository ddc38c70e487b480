//! Delivery policies: the number of retries and the delays between them. Source: "Amazon SNS
//! message delivery retries" of the developer guide.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::filters;

/// The maximum delay between retries that a delivery policy may set, in seconds.
const PAUSE_MAX_S: u32 = 3_600;
/// The maximum number of retries.
const RETRIES_MAX: u32 = 100;

/// A retry policy. Its phases are, in order: no delay, minimum delay, backoff, and maximum delay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DeliveryRetryPolicy {
    /// The minimum delay in seconds.
    min_delay_target: u32,
    /// The maximum delay in seconds.
    max_delay_target: u32,
    /// The total number of retries in all phases.
    num_retries: u32,
    num_max_delay_retries: u32,
    num_no_delay_retries: u32,
    num_min_delay_retries: u32,
    backoff_function: Backoff,
}

/// The function by which retry delays grow during the backoff phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Backoff {
    Arithmetic,
    Exponential,
    Geometric,
    #[default]
    Linear,
}

/// The policy for HTTP endpoints without a policy of their own.
impl Default for DeliveryRetryPolicy {
    fn default() -> Self {
        Self {
            min_delay_target: 20,
            max_delay_target: 20,
            num_retries: 3,
            num_max_delay_retries: 0,
            num_no_delay_retries: 0,
            num_min_delay_retries: 0,
            backoff_function: Backoff::Linear,
        }
    }
}

impl DeliveryRetryPolicy {
    /// The policy for functions and queues: "100,015 times, over 23 days".
    pub(crate) const OF_SERVICES: Self = Self {
        min_delay_target: 1,
        max_delay_target: 20,
        num_retries: 100_015,
        num_max_delay_retries: 100_000,
        num_no_delay_retries: 3,
        num_min_delay_retries: 2,
        backoff_function: Backoff::Exponential,
    };

    /// Reads the `DeliveryPolicy` of a topic.
    pub(crate) fn from_topic_policy(text: &str) -> Result<Self, String> {
        Self::read(text, "/http/defaultHealthyRetryPolicy")
    }

    /// Reads the `DeliveryPolicy` of a subscription.
    pub(crate) fn from_subscription_policy(text: &str) -> Result<Self, String> {
        Self::read(text, "/healthyRetryPolicy")
    }

    fn read(text: &str, pointer: &str) -> Result<Self, String> {
        let policy: Value = filters::json(text).map_err(|why| format!("DeliveryPolicy: {why}"))?;
        let retries: Self = match policy.pointer(pointer) {
            None | Some(Value::Null) => return Ok(Self::default()),
            Some(configured) => serde_json::from_value(configured.clone())
                .map_err(|error| format!("DeliveryPolicy: {error}"))?,
        };
        let phases = [
            retries.num_max_delay_retries,
            retries.num_no_delay_retries,
            retries.num_min_delay_retries,
        ];
        let in_phases = phases
            .iter()
            .fold(0_u32, |sum, one| sum.saturating_add(*one));
        let why = if retries.num_retries > RETRIES_MAX {
            "numRetries must be at most 100"
        } else if in_phases > retries.num_retries {
            "numRetries must be at least the sum of the retries of the phases"
        } else if !(1..=PAUSE_MAX_S).contains(&retries.max_delay_target) {
            "maxDelayTarget must be between 1 and 3600"
        } else if !(1..=retries.max_delay_target).contains(&retries.min_delay_target) {
            "minDelayTarget must be between 1 and maxDelayTarget"
        } else {
            return Ok(retries);
        };
        Err(format!("DeliveryPolicy: {why}"))
    }

    /// Returns the delay before the next retry. `failed` is the number of failed attempts. `None`:
    /// no retries are left.
    pub(crate) fn pause(&self, failed: u32) -> Option<Duration> {
        let retry = failed
            .checked_sub(1)
            .filter(|retry| *retry < self.num_retries)?;
        let growing_from = self.num_no_delay_retries + self.num_min_delay_retries;
        let growing_to = self.num_retries.saturating_sub(self.num_max_delay_retries);
        let seconds = if retry < self.num_no_delay_retries {
            0.0
        } else if retry < growing_from {
            f64::from(self.min_delay_target)
        } else if retry < growing_to {
            let steps = f64::from((growing_to - growing_from).saturating_sub(1).max(1));
            self.backoff_delay(f64::from(retry - growing_from) / steps)
        } else {
            f64::from(self.max_delay_target)
        };
        Some(Duration::from_secs_f64(seconds))
    }

    /// Returns the delay at a fraction of the way from the minimum to the maximum.
    fn backoff_delay(&self, part: f64) -> f64 {
        let (least, max) = (
            f64::from(self.min_delay_target),
            f64::from(self.max_delay_target),
        );
        match self.backoff_function {
            Backoff::Linear => least + (max - least) * part,
            Backoff::Arithmetic => least + (max - least) * part * (part + 1.0) / 2.0,
            Backoff::Geometric => least + (max - least) * part * part,
            Backoff::Exponential => least * (max / least).powf(part),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses(policy: &DeliveryRetryPolicy, count: u32) -> Vec<Option<u64>> {
        let pauses = (1..=count).map(|failed| policy.pause(failed));
        pauses.map(|pause| Some(pause?.as_secs())).collect()
    }

    #[test]
    fn phases_follow_each_other() {
        let text = r#"{"healthyRetryPolicy": {"minDelayTarget": 2, "maxDelayTarget": 8, "numRetries": 7,
            "numNoDelayRetries": 1, "numMinDelayRetries": 1, "numMaxDelayRetries": 1}}"#;
        let policy = DeliveryRetryPolicy::from_subscription_policy(text).unwrap();
        let expected = [0, 2, 2, 4, 6, 8, 8].map(Some);
        assert_eq!(pauses(&policy, 7), expected);
        assert_eq!(policy.pause(8), None);
        assert_eq!(
            pauses(&DeliveryRetryPolicy::default(), 4),
            [Some(20), Some(20), Some(20), None]
        );
        let services = &DeliveryRetryPolicy::OF_SERVICES;
        assert_eq!(pauses(services, 6), [0, 0, 0, 1, 1, 1].map(Some));
        assert_eq!(
            (pauses(services, 15)[14], services.pause(100_016)),
            (Some(20), None)
        );
    }

    #[test]
    fn impossible_policies_are_rejected() {
        for configured in [
            r#"{"numRetries": 101}"#,
            r#"{"numRetries": 1, "numNoDelayRetries": 2}"#,
            r#"{"minDelayTarget": 30}"#,
            r#"{"maxDelayTarget": 3601}"#,
            r#"{"backoffFunction": "none"}"#,
        ] {
            let text = format!(r#"{{"http": {{"defaultHealthyRetryPolicy": {configured}}}}}"#);
            assert!(
                DeliveryRetryPolicy::from_topic_policy(&text).is_err(),
                "{configured}"
            );
        }
    }
}
