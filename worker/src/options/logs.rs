//! The options for the logs of functions.

use hearth_logstore::{StoreOptions, StoreOptionsError};
use hearth_node::config::HumanSize;
use serde::{Deserialize, Serialize};

use super::OptionsError;

/// The minimum memory for the log store's index. With less, a few thousand sandboxes that print
/// concurrently would fill the index and so cause each other's logs to be deleted.
const INDEX_LEAST: HumanSize = HumanSize::from_mib(8);

/// The options for the logs of functions. The sample file describes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogsOptions {
    /// Whether logs are stored. Default true.
    pub enabled: bool,
    /// The space for logs on disk. The oldest logs are deleted to make room for new ones. Default
    /// 1GiB.
    pub max_size: HumanSize,
    /// The memory for the index of the logs. The oldest logs are deleted when this memory is full,
    /// too. Default 64MiB, at least 8MiB.
    pub max_index: HumanSize,
}

impl Default for LogsOptions {
    fn default() -> Self {
        Self {
            enabled: true,
            max_size: HumanSize::from_mib(1_024),
            max_index: HumanSize::from_mib(64),
        }
    }
}

impl LogsOptions {
    /// Returns the options to open the store with.
    pub(crate) fn store(&self, node_id: u64) -> StoreOptions {
        StoreOptions {
            // Node ids normally fit in 32 bits. If two nodes had larger ids, the only effect would
            // be that their events from the same instant could not be told apart.
            source: u32::try_from(node_id).unwrap_or(u32::MAX),
            max_bytes: self.max_size.0,
            index_bytes: self.max_index.0,
            ..StoreOptions::default()
        }
    }

    pub(super) fn validate(&self) -> Result<(), OptionsError> {
        if !self.enabled {
            return Ok(());
        }
        if self.max_index.0 < INDEX_LEAST.0 {
            return Err(OptionsError::Value {
                option: "logs.max_index",
                rule: "must be at least 8MiB",
            });
        }
        match self.store(0).validate() {
            Ok(()) => Ok(()),
            Err(StoreOptionsError::Small { least }) => Err(OptionsError::LogsSize {
                least: HumanSize(least),
            }),
            Err(error @ StoreOptionsError::Zero(_)) => Err(OptionsError::Logs(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_that_is_too_small_is_rejected_with_the_least() {
        let mut options = LogsOptions::default();
        options.validate().unwrap();
        assert_eq!(options.store(7).source, 7);
        options.max_size = HumanSize::from_mib(1);
        assert_eq!(
            options.validate().unwrap_err().to_string(),
            "option `logs.max_size` must be at least 64MiB"
        );
        options.enabled = false;
        options.validate().unwrap();
    }

    #[test]
    fn the_index_has_the_memory_that_was_chosen() {
        let mut options = LogsOptions::default();
        let default = StoreOptions::default();
        assert_eq!(options.store(7).index_bytes, default.index_bytes);
        options.max_index = HumanSize::from_mib(256);
        assert_eq!(options.store(7).index_bytes, 256 << 20);
        options.max_index = HumanSize::from_mib(7);
        assert_eq!(
            options.validate().unwrap_err().to_string(),
            "option `logs.max_index` must be at least 8MiB"
        );
    }
}
