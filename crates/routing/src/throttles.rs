//! Counts the invocations that a gateway rejects, by account, function and reason.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_core::ids::VersionKey;
use hearth_node::top_metrics::{Aggregation, TopMetric};
use parking_lot::Mutex;

use crate::invoke::InvokeError;
use crate::sharded::ShardedMap;

/// The limit at which a gateway rejected an invocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayLimit {
    /// The requests per second that a concurrency quota allows.
    RequestRate,
    /// The rate at which a function gets new sandboxes, or their maximum number.
    Scaling,
    /// No worker has memory for another sandbox of the function.
    Memory,
    /// Invocations arrive faster than the workers' CPUs can start or run sandboxes.
    Overload,
}

impl GatewayLimit {
    /// Returns Hearth's name of the limit, or `None` if Lambda's reason says it all.
    pub fn name(self) -> Option<&'static str> {
        match self {
            Self::RequestRate => None,
            Self::Scaling => Some("ScalingLimitExceeded"),
            Self::Memory => Some("InsufficientMemory"),
            Self::Overload => Some("Overloaded"),
        }
    }

    /// Returns the explanation for the client.
    pub fn message(self) -> &'static str {
        match self {
            Self::RequestRate => "Rate Exceeded.",
            Self::Scaling => {
                "Rate Exceeded. The function has reached its scaling rate, or its maximum number \
                 of execution environments."
            }
            Self::Memory => {
                "Rate Exceeded. The workers' memory is full, or the function has its fair share of \
                 it. Ask the operator for more workers. Reserved concurrency sets memory aside, as \
                 far as it fits."
            }
            Self::Overload => {
                "Rate Exceeded. Requests arrive faster than the workers can start or run the \
                 function. Use provisioned concurrency, or ask the operator for more CPUs."
            }
        }
    }

    /// Returns the throttle for a lack of capacity, for which Lambda has no reason of its own.
    pub(crate) fn capacity_error(self) -> InvokeError {
        InvokeError::Limited {
            limit: self,
            reason: self.name().unwrap_or(NO_CAPACITY),
            retry_after_s: 1,
        }
    }
}

const NO_CAPACITY: &str = "NoCapacity";

/// Returns the reason of a throttle, or `None` for other errors.
fn reason(error: &InvokeError) -> Option<&str> {
    match error {
        InvokeError::Throttled { reason } => Some(reason.as_str()),
        InvokeError::Limited { limit, reason, .. } => Some(limit.name().unwrap_or(reason)),
        InvokeError::WaitedTooLong | InvokeError::NoWorker => Some(NO_CAPACITY),
        _ => None,
    }
}

/// The throttles of one version since the last publication, by reason.
type Counts = Arc<Mutex<BTreeMap<String, f64>>>;

/// The throttles of all functions. Each version has its own lock.
#[derive(Debug)]
pub(crate) struct Throttles {
    pending: ShardedMap<VersionKey, Counts>,
    metric: TopMetric,
}

impl Throttles {
    pub(crate) fn register(metrics: &hearth_node::metrics::Metrics) -> Self {
        Self {
            pending: ShardedMap::default(),
            metric: TopMetric::register(
                metrics,
                "throttles",
                "Invocations rejected at a limit or for lack of capacity",
                &["account", "function", "reason"],
                Aggregation::Counter,
            ),
        }
    }

    /// Counts a failed invocation, if it was throttled.
    pub(crate) fn record(&self, version: &VersionKey, error: &InvokeError) {
        if let Some(reason) = reason(error) {
            let counts = self.pending.get_or_insert_with(version, Counts::default);
            let mut counts = counts.lock();
            if let Some(count) = counts.get_mut(reason) {
                *count += 1.0;
            } else {
                counts.insert(reason.to_owned(), 1.0);
            }
        }
    }

    /// Moves the counts to the Prometheus metric, and forgets the versions that had none.
    pub(crate) fn publish(&self, now_ms: u64) {
        let mut samples = Vec::new();
        self.pending.retain(|version, counts| {
            let mut counts = counts.lock();
            let is_active = !counts.is_empty();
            for (reason, count) in std::mem::take(&mut *counts) {
                let account = version.account.as_str().to_owned();
                let function = version.function.as_str().to_owned();
                samples.push((vec![account, function, reason], count));
            }
            is_active
        });
        self.metric.update(samples.into_iter(), now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lack_of_sandboxes_is_not_reported_as_a_quota() {
        let rate = "FunctionInvocationRateLimitExceeded";
        let limited = |limit| InvokeError::Limited {
            limit,
            reason: rate,
            retry_after_s: 1,
        };
        for (error, expected) in [
            (limited(GatewayLimit::RequestRate), Some(rate)),
            (limited(GatewayLimit::Memory), Some("InsufficientMemory")),
            (limited(GatewayLimit::Scaling), Some("ScalingLimitExceeded")),
            (InvokeError::WaitedTooLong, Some("NoCapacity")),
            (InvokeError::Lost, None),
        ] {
            assert_eq!(reason(&error), expected, "{error}");
        }
    }

    #[test]
    fn throttles_are_published_once_and_idle_versions_are_forgotten() {
        let metrics = hearth_node::metrics::Metrics::new("gateway");
        let throttles = Throttles::register(&metrics);
        let version = VersionKey {
            account: "123456789012".parse().unwrap(),
            function: "f".parse().unwrap(),
            version: hearth_core::ids::Version::Latest,
            generation: 1,
            tenant: None,
        };
        for error in [InvokeError::NoWorker, InvokeError::WaitedTooLong] {
            throttles.record(&version, &error);
        }
        throttles.publish(0);
        metrics.render();
        throttles.publish(1);
        let line = r#"{account="123456789012",function="f",reason="NoCapacity"} 2.0"#;
        assert!(metrics.render().contains(line));
        assert_eq!(throttles.pending.len(), 0);
    }
}
