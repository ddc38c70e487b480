//! The options for the prepared pools, which make cold starts faster.

use serde::{Deserialize, Serialize};

/// The default memory for prepared sandboxes, as a percentage of the memory that the worker offers.
const SHARE_PERCENT: u64 = 2;

/// The upper limit of the default memory for prepared sandboxes, in MB. An explicit option may
/// exceed it.
const MEMORY_MAX_MIB: u64 = 512;

/// The options for the prepared pools. The sample file describes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PoolsOptions {
    /// The maximum number of prepared sandboxes of one kind; 0 means none. Default 4.
    pub each: u32,
    /// The memory for all prepared sandboxes, in MB. Default 2 % of the memory offered, at most
    /// 512.
    pub memory_mib: Option<u64>,
}

impl Default for PoolsOptions {
    fn default() -> Self {
        Self {
            each: 4,
            memory_mib: None,
        }
    }
}

impl PoolsOptions {
    /// Returns the memory for all prepared sandboxes, for a worker that offers `offered_mib` to
    /// functions.
    pub(crate) fn memory_mib(&self, offered_mib: u64) -> u64 {
        self.memory_mib
            .unwrap_or_else(|| (offered_mib * SHARE_PERCENT / 100).min(MEMORY_MAX_MIB))
    }
}
