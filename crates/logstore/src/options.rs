//! The operator's options for the store.

use crate::table::TABLE_MAX_BYTES;

/// The size limits and intervals of a log store. The process that embeds the store fills them in
/// from its own configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// The node's number, which distinguishes events that different nodes ingested at the same
    /// time. It must not change for the life of the store's directory.
    pub source: u32,
    /// The maximum size of all files together. It must be at least four times `segment_bytes` plus
    /// twice `queue_bytes`. Default 1 GiB.
    pub max_bytes: u64,
    /// The size in bytes at which a segment is closed. Default 8 MiB.
    pub segment_bytes: u64,
    /// The age at which a segment is closed, so that retention finds whole segments to delete.
    /// Default 12 hours.
    pub segment_age_ms: u64,
    /// The maximum bytes of events that may wait to be written. One log group may use a third of
    /// that. Further events are dropped and counted. Default 16 MiB.
    pub queue_bytes: usize,
    /// The maximum estimated bytes of memory for the index of segments and their streams. Default
    /// 64 MiB.
    pub index_bytes: u64,
    /// The interval at which written data is synced to disk. A power cut loses the data written
    /// since the last sync. The real interval is longer if the disk needs more time to sync all
    /// groups. Default 1 second.
    pub sync_interval_ms: u64,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            source: 0,
            max_bytes: 1 << 30,
            segment_bytes: 8 << 20,
            segment_age_ms: 12 * 3_600_000,
            queue_bytes: 16 << 20,
            index_bytes: 64 << 20,
            sync_interval_ms: 1_000,
        }
    }
}

/// The reason why options are not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreOptionsError {
    /// A size is zero.
    #[error("{0} must be more than 0")]
    Zero(&'static str),
    /// `max_bytes` is so small that the store would have to delete events that it is about to
    /// write.
    #[error("max_bytes must be at least {least}: four segments and two queues")]
    Small {
        /// The smallest allowed value.
        least: u64,
    },
}

impl StoreOptions {
    /// Checks the options. The store calls this once, when it is opened.
    ///
    /// # Errors
    /// A size is too small.
    pub fn validate(&self) -> Result<(), StoreOptionsError> {
        let sizes = [
            ("segment_bytes", self.segment_bytes),
            ("queue_bytes", self.queue_bytes as u64),
            ("index_bytes", self.index_bytes),
        ];
        if let Some((name, _)) = sizes.iter().find(|(_, size)| *size == 0) {
            return Err(StoreOptionsError::Zero(name));
        }
        let least = self.least_bytes();
        if self.max_bytes < least {
            return Err(StoreOptionsError::Small { least });
        }
        Ok(())
    }

    fn least_bytes(&self) -> u64 {
        let queues = (self.queue_bytes as u64).saturating_mul(2);
        self.segment_bytes.saturating_mul(4).saturating_add(queues)
    }

    /// Returns the size limit on a disk with so many available bytes. The store leaves twice its
    /// size to others.
    pub(crate) fn limit_bytes(&self, available_bytes: u64) -> u64 {
        let share = (available_bytes / 2).max(self.least_bytes());
        self.max_bytes.min(share)
    }

    /// Returns the maximum size of a segment's stream table. A segment that reaches it is closed
    /// even if it has few events, so that a full index consists of several segments and can be
    /// shrunk by deleting some of them.
    pub(crate) fn table_bytes(&self) -> u64 {
        (self.index_bytes / 8).clamp(1, TABLE_MAX_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_too_little_is_rejected() {
        let default = StoreOptions::default();
        assert_eq!(default.validate(), Ok(()));
        let none = StoreOptions {
            segment_bytes: 0,
            ..StoreOptions::default()
        };
        assert_eq!(
            none.validate(),
            Err(StoreOptionsError::Zero("segment_bytes"))
        );
        let small = StoreOptions {
            max_bytes: 8 << 20,
            ..default
        };
        let least = 64 << 20;
        assert_eq!(small.validate(), Err(StoreOptionsError::Small { least }));
    }
}
