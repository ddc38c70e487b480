//! Opens the directories of access points for sandboxes (docs/services/file-systems.md).
//!
//! A file server may never respond. So only a separate thread resolves a directory, and drivers
//! get a detached mount instead of a path.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::file_system::{FileSystemConfig, MOUNT_FAILED, MOUNT_TIMED_OUT};
use hearth_core::function::FunctionConfig;
use hearth_core::ids::AccountId;
use tokio::sync::{Mutex, oneshot};
use tracing::warn;

use crate::options::AccessPointOptions;
use crate::sandbox::storage::FileSystemMount;

/// The time limit for opening a directory. It is below the time that gateways wait for a sandbox.
const OPEN_LIMIT: Duration = Duration::from_secs(10);

/// The access points of a worker. The lock of each allows one thread at a time to open it.
#[derive(Debug)]
pub(crate) struct FileSystems(BTreeMap<String, Arc<Mutex<AccessPointOptions>>>);

impl FileSystems {
    pub(crate) fn new(access_points: &BTreeMap<String, AccessPointOptions>) -> Self {
        let all = access_points.clone().into_iter();
        Self(
            all.map(|(arn, one)| (arn, Arc::new(Mutex::new(one))))
                .collect(),
        )
    }

    /// Returns the mount for one sandbox, if its function has a file system. The error is the
    /// message for the function's callers. Its cause names paths of the worker, so it is only logged.
    pub(crate) async fn open(
        &self,
        account: &AccountId,
        config: &FunctionConfig,
    ) -> Result<Option<FileSystemMount>, &'static str> {
        let failed = |reason: String| {
            warn!(%account, reason, "a function's file system cannot be mounted");
            MOUNT_FAILED
        };
        let field = config.other_fields.get(FileSystemConfig::MEMBER);
        let Some(wanted) = FileSystemConfig::from_stored(field).map_err(failed)? else {
            return Ok(None);
        };
        let opened = tokio::time::timeout(OPEN_LIMIT, self.open_in_thread(account, &wanted)).await;
        let opened = opened.map_err(|error| {
            warn!(%error, access_point = wanted.arn, "a file system does not respond");
            MOUNT_TIMED_OUT
        })?;
        opened.map(Some).map_err(failed)
    }

    async fn open_in_thread(
        &self,
        account: &AccountId,
        wanted: &FileSystemConfig,
    ) -> Result<FileSystemMount, String> {
        let Some(access_point) = self.0.get(&wanted.arn) else {
            return Err(format!("the option `access_points` lacks {}", wanted.arn));
        };
        wanted.check(account, true)?;
        let options = Arc::clone(access_point).lock_owned().await;
        let target = wanted.local_mount_path.clone();
        let (done, opened) = oneshot::channel();
        let open = move || {
            let mount = FileSystemMount::open(&options, target);
            let mount = mount.map_err(|error| format!("{}: {error}", options.directory.display()));
            let _ = done.send(mount);
        };
        // The runtime's blocking pool is not used, because the worker waits for it when it stops.
        let thread = std::thread::Builder::new().name("access-point".to_owned());
        thread.spawn(open).map_err(|error| error.to_string())?;
        opened.await.map_err(|error| error.to_string())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARN: &str = "arn:aws:elasticfilesystem:r:111111111111:access-point/a";

    #[tokio::test(start_paused = true)]
    async fn a_directory_that_hangs_times_out() {
        let options = AccessPointOptions {
            directory: "/srv/a".into(),
            uid: None,
            gid: None,
            read_only: false,
            all_squash: false,
        };
        let all = FileSystems::new(&BTreeMap::from([(ARN.to_owned(), options)]));
        let mut config = FunctionConfig::with_defaults("r".into());
        let field = format!(r#"[{{"Arn":"{ARN}","LocalMountPath":"/mnt/a"}}]"#);
        config
            .other_fields
            .insert(FileSystemConfig::MEMBER.to_owned(), field);
        let _hanging = Arc::clone(&all.0[ARN]).lock_owned().await;
        let own: AccountId = "111111111111".parse().unwrap();
        assert_eq!(all.open(&own, &config).await, Err(MOUNT_TIMED_OUT));
        let other: AccountId = "222222222222".parse().unwrap();
        assert_eq!(all.open(&other, &config).await, Err(MOUNT_FAILED));
    }
}
