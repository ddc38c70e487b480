//! The options for logs, metrics and usage in the blob store.

use hearth_node::config::{HumanDuration, HumanSize};
use serde::{Deserialize, Serialize};

/// Settings for the segments that workers upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SegmentOptions {
    /// The space for the compressed logs of one account, and the same for its metrics. Default
    /// 5GiB.
    pub account_size: HumanSize,
    /// The space for the logs and metrics of all accounts. Default 20GiB.
    pub max_size: HumanSize,
    /// The retention period of metrics in days. Default 15.
    pub metrics_days: u32,
    /// The interval at which expired, deleted and surplus records are removed. Default 1m.
    pub sweep_every: HumanDuration,
}

impl Default for SegmentOptions {
    fn default() -> Self {
        Self {
            account_size: HumanSize::from_mib(5 * 1_024),
            max_size: HumanSize::from_mib(20 * 1_024),
            metrics_days: 15,
            sweep_every: HumanDuration::from_secs(60),
        }
    }
}
