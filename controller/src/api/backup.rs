//! Takes backups, for operators and for the schedule. The metadata and the message log are frozen
//! together after a read barrier. The storage takes its snapshot after that, so no position in a
//! stream is ahead of the stream. This controller suspends blob garbage collection meanwhile.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, stream};
use hearth_core::account::AccountRecord;
use hearth_core::ids::AccountId;
use hearth_node::clock::SharedClock;
use hearth_node::credentials::KeySet;
use hearth_node::random::SharedRandom;
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::backup_part::Part;
use pb::backups_server::Backups;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::control::unavailable;
use super::keys::replicated_keys;
use crate::backup::messages::{self, ChunkCipher};
use crate::backup::{
    self, BackupContent, BackupParts, Inventory, MetadataSnapshot, StorageClient, StorageStatus,
    error_chain,
};
use crate::blobs::BlobStore;
use crate::keys::KeyKeeper;
use crate::machine::ReplicatedState;
use crate::messages::log::MessageLog;
use crate::raft::{Consensus, Machine as _};
use crate::state::State;

/// If the client reads nothing of a backup for this long, the backup counts as stalled and blob
/// garbage collection resumes.
const STALLED_MS: u64 = 600_000;

#[derive(Clone, Debug)]
pub(crate) struct BackupService {
    pub(crate) cluster_id: String,
    pub(crate) consensus: Consensus<ReplicatedState>,
    pub(crate) messages: MessageLog,
    /// `None` if the cluster has no embedded storage.
    pub(crate) storage: Option<StorageClient>,
    pub(crate) clock: SharedClock,
    pub(crate) store: Arc<dyn BlobStore>,
    /// Whether all controllers share one blob store. Only the leader garbage collects a shared
    /// store, so only the leader can protect a backup's blobs from deletion.
    pub(crate) is_shared: bool,
    pub(crate) running: RunningBackup,
    /// The keys that encrypt the metadata in a backup. `None` if the operator configured no key.
    pub(crate) keys: Option<Arc<KeyKeeper>>,
    pub(crate) random: SharedRandom,
    pub(crate) stop: CancellationToken,
}

/// Tracks the backup that is currently running. At most one runs at a time. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunningBackup {
    /// The time of the backup's last progress.
    moved_ms: Arc<Mutex<Option<u64>>>,
}

impl RunningBackup {
    /// Whether a backup is in progress, so that the blobs referenced at its start must not be
    /// garbage collected.
    pub(crate) fn holds_blobs(&self, now_ms: u64) -> bool {
        self.moved()
            .is_some_and(|moved| now_ms.saturating_sub(moved) < STALLED_MS)
    }

    fn moved(&self) -> parking_lot::MutexGuard<'_, Option<u64>> {
        self.moved_ms.lock()
    }

    /// Starts a backup. `None`: another backup is running.
    fn begin(&self, clock: SharedClock) -> Option<BlobHold> {
        if self.holds_blobs(clock.monotonic_ms()) {
            return None;
        }
        let hold = BlobHold {
            running: self.clone(),
            clock,
        };
        hold.moves();
        Some(hold)
    }
}

/// A guard that protects blobs from garbage collection. The backup's writer owns it.
pub(crate) struct BlobHold {
    running: RunningBackup,
    clock: SharedClock,
}

impl BlobHold {
    /// Records that the backup makes progress.
    pub(crate) fn moves(&self) {
        *self.running.moved() = Some(self.clock.monotonic_ms());
    }
}

impl Drop for BlobHold {
    fn drop(&mut self) {
        *self.running.moved() = None;
    }
}

/// A backup whose snapshots are taken.
pub(crate) struct StartedBackup {
    head: pb::BackupHead,
    pub(crate) content: BackupContent,
    pub(crate) hold: BlobHold,
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Backups for BackupService {
    async fn take(
        &self,
        _request: Request<pb::TakeBackupRequest>,
    ) -> Result<Response<ResponseStream<pb::BackupPart>>, Status> {
        let StartedBackup {
            head,
            content,
            hold,
        } = self.begin(Bytes::new()).await?;
        let data = content.into_archive().map(move |piece| {
            hold.moves();
            piece.map(Part::Data).map_err(|error| {
                tracing::warn!(error = error_chain(&error), "a backup failed");
                unavailable(error_chain(&error))
            })
        });
        let parts = stream::iter([Ok(Part::Head(head))]).chain(data);
        let parts = parts
            .map(|part| part.map(|part| pb::BackupPart { part: Some(part) }))
            .take_until(self.stop.clone().cancelled_owned());
        Ok(Response::new(parts.boxed()))
    }
}

impl BackupService {
    /// Takes the snapshots of a backup. The storage leaves out the files that `known_files` names.
    pub(crate) async fn begin(&self, known_files: Bytes) -> Result<StartedBackup, Status> {
        if self.is_shared && !self.consensus.leadership().is_leader {
            return Err(Status::unavailable(
                "with a shared blob store, a backup is taken from the leader",
            ));
        }
        // Suspend garbage collection before reading the state, so that no blob which the state
        // references can be deleted in between.
        let hold = self.running.begin(self.clock.clone());
        let hold = hold.ok_or_else(|| {
            Status::resource_exhausted(
                "this controller is already creating a backup; try again when it is complete",
            )
        })?;
        let groups = self.messages.groups.iter();
        let barriers = try_join_all(groups.map(|group| group.consensus.read_index()));
        let barriers = tokio::try_join!(self.consensus.read_index(), barriers);
        let (_, indexes) = barriers.map_err(|error| unavailable(error.to_string()))?;
        let keys = self.current_keys().await?;
        let taken = self.taken(keys.as_ref());
        let mut parts = self.freeze_messages(indexes, keys.as_ref());
        // A former master key must not encrypt a state that has the next one.
        if self.current_keys().await? != keys {
            return Err(Status::unavailable("the master key has just been rotated"));
        }
        let keep_holding = async {
            loop {
                tokio::time::sleep(Duration::from_millis(STALLED_MS / 2)).await;
                hold.moves();
            }
        };
        tokio::select! {
            added = self.add_storage(&mut parts, known_files) => added?,
            () = keep_holding => {}
        }
        let head = pb::BackupHead {
            blobs: taken.blobs.len() as u64,
            functions: taken.functions,
            applied_index: taken.applied_index,
        };
        let content = BackupContent::new(taken, parts, Arc::clone(&self.store)).await;
        let content = content.map_err(|error| unavailable(error.to_string()))?;
        Ok(StartedBackup {
            head,
            content,
            hold,
        })
    }

    async fn current_keys(&self) -> Result<Option<KeySet>, Status> {
        match &self.keys {
            Some(keeper) => replicated_keys(keeper, &self.consensus).await.map(Some),
            None => Ok(None),
        }
    }

    /// Freezes all groups of the message log. `indexes` are the results of their read barriers.
    fn freeze_messages(&self, indexes: Vec<u64>, keys: Option<&KeySet>) -> BackupParts {
        let id = self.random.uuid();
        let vault = keys.map(|keys| Arc::new(keys.master.vault()));
        let groups = self.messages.groups.iter().zip(indexes).enumerate();
        let frozen = groups.map(|(number, (group, index))| {
            let (info, write) = messages::freeze(group, index);
            let cipher = ChunkCipher::new(vault.clone(), &id, number);
            (info, messages::chunks(write, cipher, self.random.clone()))
        });
        let (message_groups, messages) = frozen.unzip();
        BackupParts {
            inventory: Inventory {
                id,
                key_ring: keys.map(|keys| keys.encrypt(&[], &self.random)),
                documents: Default::default(),
                message_groups,
                management_account: self
                    .consensus
                    .read(|machine| management_account(machine.state())),
                storage: StorageStatus::NotConfigured,
            },
            storage: None,
            messages,
        }
    }

    /// Adds the storage's snapshot. If the storage is down, the backup continues without it and
    /// says so, because the rest of the state must still be saved.
    async fn add_storage(&self, parts: &mut BackupParts, known_files: Bytes) -> Result<(), Status> {
        let Some(storage) = &self.storage else {
            return Ok(());
        };
        let mut nodes: Vec<String> = self.consensus.members().voters.into_values().collect();
        self.consensus.read(|machine| {
            let workers = machine.state().nodes.workers();
            nodes.extend(workers.map(|(_, worker)| worker.registration.addr.clone()));
        });
        parts.inventory.storage = match storage.snapshot(&nodes, known_files).await {
            Ok(snapshot) => {
                parts.storage = Some(snapshot.chunks);
                let scope = snapshot.scope;
                StorageStatus::Included { scope }
            }
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                return Err(Status::resource_exhausted(error.to_string()));
            }
            Err(error) => {
                let reason = format!("the storage at {} failed: {error}", storage.address);
                StorageStatus::Failed { reason }
            }
        };
        Ok(())
    }

    fn taken(&self, keys: Option<&KeySet>) -> MetadataSnapshot {
        let term = self.consensus.leadership().term;
        self.consensus.read(|machine| {
            let functions = &machine.state().functions;
            let blobs = machine.state().blobs();
            let segments = machine.state().segment_blobs().into_iter();
            // Take a copy of the state and serialize it later, so that commands can be applied
            // during the serialization.
            let mut metadata = machine.freeze();
            if let Some(vault) = keys.map(|keys| keys.master.vault()) {
                let (plain, random) = (metadata, self.random.clone());
                metadata = Box::new(move || backup::encrypt(&plain(), &vault, &random));
            }
            MetadataSnapshot {
                cluster_id: self.cluster_id.clone(),
                region: machine.state().region.clone(),
                applied_index: machine.applied(),
                term,
                taken_at_ms: self.clock.unix_ms(),
                written_by: hearth_node::version().to_owned(),
                functions: functions.iter().count() as u64,
                metadata,
                documents: machine.state().documents.clone(),
                segments: segments.map(|(digest, _)| digest).collect(),
                blobs,
            }
        })
    }
}

/// Returns the one account that has resources and is no member. Only gateways have its id in their
/// options. Public layers are stored under their publishers' accounts, so layers do not count.
fn management_account(state: &State) -> Option<String> {
    let documents = &state.documents;
    let has_resources = |account: &&AccountId| {
        let mut kinds = documents.sizes().by_kind_in_account(account);
        kinds.any(|(kind, _)| !kind.starts_with("lambda/layer"))
    };
    let owners = documents
        .accounts()
        .filter(has_resources)
        .chain(state.functions.accounts());
    let has_no_record = |id: &AccountId| matches!(AccountRecord::read(documents, id), Ok(None));
    let mut owners = owners.filter(|id| !id.is_platform() && has_no_record(id));
    let first = owners.next()?;
    owners
        .all(|other| other == first)
        .then(|| first.to_string())
}

#[cfg(test)]
mod tests {
    use hearth_node::clock::{Clock, ManualClock};

    use super::*;

    #[test]
    fn one_backup_at_a_time_holds_blobs_until_it_ends_or_stalls() {
        let clock = Arc::new(ManualClock::new(0));
        let shared: SharedClock = clock.clone();
        let running = RunningBackup::default();
        assert!(!running.holds_blobs(clock.monotonic_ms()));
        let hold = running.begin(shared.clone()).unwrap();
        assert!(running.begin(shared.clone()).is_none());
        clock.advance_ms(STALLED_MS - 1);
        hold.moves();
        clock.advance_ms(STALLED_MS - 1);
        assert!(running.holds_blobs(clock.monotonic_ms()));
        clock.advance_ms(1);
        assert!(!running.holds_blobs(clock.monotonic_ms()));
        drop(hold);
        assert!(running.begin(shared).is_some());
    }
}
