//! The second half of a restore. `hearth restore` has no decryption key, so it only copies the
//! backup's metadata and messages into the data directory. At its first start, the controller
//! decrypts them and creates its Raft logs from them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hearth_node::credentials::Vault;
use hearth_node::data_dir::write_atomic;
use serde::{Deserialize, Serialize};

use super::messages::{self, ChunkCipher, ChunkReader};
use super::restore::{RestoreError, failed};
use super::{Inventory, metadata};
use crate::encryption;
use crate::machine::ReplicatedState;
use crate::options::Options;
use crate::raft::storage::{MessageStorage, Storage};
use crate::raft::{self, Machine as _};

/// Name of the pending restore's file in the data directory. It contains one line of JSON, followed
/// by the backup's metadata.
const FILE: &str = "restore.pending";
/// Number of log indexes that a restored cluster skips after the backup's index. Nodes of the old
/// cluster may remember changes that were committed after the backup was taken. Their indexes fall
/// into this gap, so the restored cluster never reuses one for a different change.
const INDEX_GAP: u64 = 1 << 40;
/// Number of Raft terms that a restored cluster skips, so that it never reuses a term that the old
/// cluster reached after the backup.
const TERM_GAP: u64 = 1 << 32;

/// A restored backup that no controller has loaded yet. All methods block.
#[derive(Serialize, Deserialize)]
pub(crate) struct PendingRestore {
    pub(super) node_id: u64,
    pub(super) cluster_id: String,
    /// Whether the cluster's id differs from the backup's.
    pub(super) is_new_cluster: bool,
    pub(super) addr: String,
    /// The term of the backup.
    pub(super) term: u64,
    /// The log index of the backup.
    pub(super) index: u64,
    pub(super) inventory: Inventory,
    #[serde(skip)]
    pub(super) metadata: Vec<u8>,
}

/// Returns the file with the chunks of a message group that no controller has loaded yet.
pub(super) fn messages_path(dir: &Path, group: usize) -> PathBuf {
    dir.join(format!("restore.messages-{group}"))
}

/// Deletes what an interrupted start has left of a Raft directory.
fn remove_dir(dir: &Path) -> Result<(), RestoreError> {
    if dir.exists() {
        fs::remove_dir_all(dir).map_err(failed(dir))?;
    }
    Ok(())
}

fn sync(dir: &Path) -> Result<(), RestoreError> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(failed(dir))
}

/// Whether a data directory has a restored backup that no controller has loaded yet.
pub fn is_pending(dir: &Path) -> bool {
    dir.join(FILE).exists()
}

/// Checks that a controller with these options can decrypt its restored backup, if it has one. Blocks.
pub fn check_key(options: &Options) -> Result<(), RestoreError> {
    PendingRestore::load(&options.data_dir)?.map_or(Ok(()), |mut pending| pending.decrypt(options))
}

impl PendingRestore {
    pub(super) fn save(&self, dir: &Path) -> Result<(), RestoreError> {
        let header = serde_json::to_vec(self).expect("texts have no failing serializers");
        let (path, content) = (
            dir.join(FILE),
            [&header[..], b"\n", &self.metadata].concat(),
        );
        write_atomic(&path, &content, 0o600).map_err(failed(&path))
    }

    /// Returns the pending restore of a data directory, if it has one.
    pub(crate) fn load(dir: &Path) -> Result<Option<Self>, RestoreError> {
        let path = dir.join(FILE);
        let mut content = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(failed(&path))?,
        };
        let newline = content.iter().position(|byte| *byte == b'\n');
        let metadata = content.split_off(newline.map_or(0, |at| at + 1));
        let header: Self = serde_json::from_slice(&content)
            .map_err(|error| RestoreError::Metadata(raft::RestoreError(error.to_string())))?;
        Ok(Some(Self { metadata, ..header }))
    }

    /// Checks that the backup fits the options, and decrypts the metadata in memory.
    pub(crate) fn decrypt(&mut self, options: &Options) -> Result<(), RestoreError> {
        self.inventory.check_options(options)?;
        let vault = encryption::vault(options);
        let decrypted = metadata::decrypt(std::mem::take(&mut self.metadata), vault.as_ref());
        self.metadata = decrypted.ok_or(RestoreError::Key)?;
        Ok(())
    }

    /// Creates the Raft logs from the decrypted metadata and the messages, and then deletes the
    /// pending files. If the process crashes before the deletion, the next start repeats all steps.
    pub(crate) fn complete(
        self,
        dir: &Path,
        storage: &Arc<dyn Storage>,
        vault: Option<Vault>,
        restore_id: String,
    ) -> Result<(), RestoreError> {
        let groups = self.seed_messages(dir, storage, vault)?;
        let mut machine = ReplicatedState::default();
        machine
            .restore(&self.metadata)
            .map_err(RestoreError::Metadata)?;
        let term = self.term.max(machine.state().leader_term) + TERM_GAP;
        let index = self.index + INDEX_GAP;
        machine.detach(index, term, restore_id);
        if self.is_new_cluster {
            machine.leave_blobs();
        }
        let seed = raft::Seed {
            node_id: self.node_id,
            cluster_id: self.cluster_id,
            addr: self.addr,
            term,
            index,
            state: machine.snapshot().into(),
        };
        let raft_dir = dir.join("raft");
        remove_dir(&raft_dir)?;
        raft::seed(&**storage, &raft_dir, &seed).map_err(RestoreError::Seed)?;
        sync(&raft_dir)?;
        sync(dir)?;
        fs::remove_file(dir.join(FILE)).map_err(failed(dir))?;
        sync(dir)?;
        let remove = |group| fs::remove_file(messages_path(dir, group));
        (0..groups).try_for_each(remove).map_err(failed(dir))
    }

    /// Creates the Raft directories of the message log, and returns their number.
    fn seed_messages(
        &self,
        dir: &Path,
        storage: &Arc<dyn Storage>,
        vault: Option<Vault>,
    ) -> Result<usize, RestoreError> {
        let inventory = &self.inventory;
        let vault = vault.filter(|_| inventory.key_ring.is_some()).map(Arc::new);
        let (log_dir, count) = (
            dir.join(crate::messages::PATH),
            inventory.message_groups.len(),
        );
        remove_dir(&log_dir)?;
        for (number, group) in inventory.message_groups.iter().enumerate() {
            let seed = raft::Seed {
                node_id: self.node_id,
                cluster_id: crate::messages::group_count::cluster_name(&self.cluster_id, count),
                addr: self.addr.clone(),
                term: group.term + TERM_GAP,
                index: group.index + INDEX_GAP,
                state: bytes::Bytes::new(),
            };
            let (path, group_dir) = (messages_path(dir, number), log_dir.join(number.to_string()));
            let cipher = ChunkCipher::new(vault.clone(), &inventory.id, number);
            let mut snapshot = ChunkReader::open(&path, cipher).map_err(failed(&path))?;
            let storage = MessageStorage(Arc::clone(storage));
            messages::seed(Arc::new(storage), &group_dir, seed, &mut snapshot)?;
            sync(&group_dir)?;
            sync(&log_dir)?;
        }
        Ok(count)
    }
}
