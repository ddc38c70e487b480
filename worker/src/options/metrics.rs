//! The options for the metrics of functions, services and clients.

use hearth_node::config::HumanSize;
use serde::{Deserialize, Serialize};

/// The options for metrics. The sample file describes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsOptions {
    /// Whether metrics are stored. Default true.
    pub enabled: bool,
    /// The space for metrics on disk. The oldest days are deleted to make room for new values.
    /// Default 1GiB.
    pub max_size: HumanSize,
    /// The retention period in days. Default 15, which is how long AWS retains per-minute values.
    pub days: u32,
}

impl Default for MetricsOptions {
    fn default() -> Self {
        Self {
            enabled: true,
            max_size: HumanSize::from_mib(1_024),
            days: 15,
        }
    }
}
