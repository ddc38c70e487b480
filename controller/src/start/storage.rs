//! Prepares the storage: sets up encryption, and completes a pending restore.

use std::io;
use std::sync::Arc;

use hearth_node::blocking;
use hearth_node::random::SharedRandom;

use super::StartError;
use crate::backup::PendingRestore;
use crate::encryption;
use crate::keys::KeyKeeper;
use crate::options::Options;
use crate::raft::storage::Storage;

/// The storage for all Raft groups, and the keys if there is a master key.
type StorageAndKeys = (Arc<dyn Storage>, Option<Arc<KeyKeeper>>);

pub(super) async fn open(
    options: &Options,
    storage: Arc<dyn Storage>,
    random: &SharedRandom,
) -> Result<StorageAndKeys, StartError> {
    if options.master_key.is_none() {
        tracing::warn!("logs, snapshots and backups are not encrypted: there is no master key");
    }
    let (dir, options, random) = (options.data_dir.clone(), options.clone(), random.clone());
    let is_simulated = storage.simulated_sync().is_some();
    let open = move || {
        // Decrypt a pending backup first, so that a start with the wrong key fails before it
        // creates the data key.
        let mut pending = PendingRestore::load(&dir).map_err(StartError::Restore)?;
        if let Some(pending) = &mut pending {
            pending.decrypt(&options).map_err(StartError::Restore)?;
        }
        let keeper = KeyKeeper::open(&options, &random).map_err(StartError::Key)?;
        let keys = keeper.as_ref().and_then(|keeper| keeper.current());
        let vault = keys.map_or_else(|| encryption::vault(&options), |keys| Some(keys.vault()));
        let storage = encryption::wrap(storage, &dir, vault.as_ref(), &random);
        let storage = storage.map_err(StartError::Key)?;
        if let Some(pending) = pending {
            pending
                .complete(&dir, &storage, vault, random.uuid())
                .map_err(StartError::Restore)?;
        }
        Ok((storage, keeper))
    };
    // Run inline on a simulated disk: it does not block, and an additional task would change the
    // deterministic schedule of every simulation seed.
    if is_simulated {
        return open();
    }
    let opened = blocking::run(open).await;
    opened.map_err(|error| StartError::Key(io::Error::other(error).into()))?
}
