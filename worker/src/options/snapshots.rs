//! The options for the snapshots of SnapStart.

use hearth_node::config::HumanSize;
use serde::{Deserialize, Serialize};

/// The options for snapshots. The sample file describes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SnapshotsOptions {
    /// Whether this worker takes snapshots. Default true.
    pub enabled: bool,
    /// The disk space for encrypted snapshots. Default 10GiB.
    pub max_size: HumanSize,
    /// The memory for decrypted snapshots, in MB. Default 10 % of the memory offered.
    pub memory_mib: Option<u64>,
}

impl Default for SnapshotsOptions {
    fn default() -> Self {
        Self {
            enabled: true,
            max_size: HumanSize::from_mib(10 * 1024),
            memory_mib: None,
        }
    }
}
