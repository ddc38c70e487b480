//! The settings of backups.

use hearth_node::config::{HumanDuration, Secret};
use serde::{Deserialize, Serialize};

use super::{OptionsError, S3, wrong};

/// The sources of backups, and their schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupOptions {
    /// Interval of scheduled backups. Default 24h.
    pub every: HumanDuration,
    /// Number of verified backups that stay in the bucket. Default 14 backups.
    pub keep: usize,
    /// Without a bucket, the number of verified backups that this controller keeps in
    /// `DATA_DIR/backups`. Default 0 backups: no schedule. `hearth init`, `hearth join` and the
    /// chart set 3.
    pub keep_local: usize,
    /// The storage node, `host:port`. Default empty: the one that `hearth init` or `hearth up` has
    /// set up, if any.
    pub storage_address: String,
    /// The token of the storage of `hearth up`, which sets it. Default empty: a storage node checks
    /// the controller's certificate.
    pub storage_token: Secret,
    /// The bucket of scheduled backups. It replaces the local ones.
    pub s3: S3,
}

impl Default for BackupOptions {
    fn default() -> Self {
        Self {
            every: HumanDuration::from_secs(86_400),
            keep: 14,
            keep_local: 0,
            storage_address: String::new(),
            storage_token: Secret::default(),
            s3: S3::default(),
        }
    }
}

impl BackupOptions {
    /// Turns scheduled backups off.
    pub fn clear_schedule(&mut self) {
        *self = Self {
            storage_address: self.storage_address.clone(),
            storage_token: self.storage_token.clone(),
            ..Self::default()
        };
    }

    pub(super) fn validate(&self) -> Result<(), OptionsError> {
        if self.every.0.as_secs() == 0 {
            return wrong("backup.every", "must be at least 1s");
        }
        if self.keep == 0 {
            return wrong("backup.keep", "must be at least 1");
        }
        let lacks_place = self.every != Self::default().every && self.keep_local == 0;
        let needs_bucket = lacks_place || self.s3 != S3::default();
        if needs_bucket && self.s3.bucket.is_empty() {
            return wrong("backup.s3.bucket", "is needed for scheduled backups");
        }
        self.s3.check_scheme("backup.s3.endpoint")
    }
}
