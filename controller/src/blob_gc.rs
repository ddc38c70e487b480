//! Garbage collection of unreferenced blobs: its schedule, and the check that this cluster owns the
//! blobs. `blobs::gc` chooses the blobs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use hearth_node::clock::SharedClock;
use hearth_node::random::SharedRandom;
use tokio_util::sync::CancellationToken;

use crate::api::backup::RunningBackup;
use crate::blobs::{BlobError, BlobStore, Digest, OWNER, ObjectBlobs, gc};
use crate::machine::ReplicatedState;
use crate::metrics::ControllerMetrics;
use crate::raft::Consensus;
use crate::state::command::Command;

/// The garbage collector for one store.
#[derive(Debug)]
pub(crate) struct BlobCollector {
    pub(crate) consensus: Consensus<ReplicatedState>,
    pub(crate) clock: SharedClock,
    pub(crate) random: SharedRandom,
    pub(crate) metrics: Arc<ControllerMetrics>,
    /// This controller's own copies, or the store that all controllers share.
    pub(crate) store: Arc<dyn BlobStore>,
    /// The same store, if all controllers share it. The leader alone collects it, and only if the
    /// cluster owns it.
    pub(crate) shared: Option<ObjectBlobs>,
    /// The running backup. It needs the blobs that were referenced when it started.
    pub(crate) backups: RunningBackup,
    pub(crate) grace: Duration,
    pub(crate) every: Duration,
}

impl BlobCollector {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut is_logged = false;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(self.every) => {}
            }
            if self.shared.is_some() && !self.consensus.leadership().is_leader {
                continue;
            }
            let collected = tokio::select! {
                () = stop.cancelled() => return,
                collected = self.collect() => collected,
            };
            match collected {
                Ok(Some(deleted)) => {
                    self.metrics.blobs_deleted.inc_by(deleted as u64);
                }
                Ok(None) if is_logged => {}
                Ok(None) => {
                    is_logged = true;
                    tracing::warn!(
                        object = OWNER,
                        "the object store belongs to another cluster, which deletes what it does not use: copy the code to a prefix of this \
                         cluster's own, or delete the object that names the owner if that cluster no longer exists"
                    );
                }
                Err(error) => tracing::warn!(%error, "blobs were not collected"),
            }
        }
    }

    /// Whether the shared store is the cluster's own.
    async fn owns(&self, shared: &ObjectBlobs) -> Result<bool, BlobError> {
        if self.consensus.read(|m| m.state().blob_owner.is_empty()) {
            let id = self.random.uuid();
            let named = self
                .consensus
                .commit_idempotent(&Command::OwnBlobs { id })
                .await;
            named.map_err(|error| failed(error.into()))?;
        }
        let read = self.consensus.read_index().await;
        read.map_err(|error| failed(error.into()))?;
        let id = self.consensus.read(|m| m.state().blob_owner.clone());
        shared.is_owned_by(&id).await
    }

    /// Deletes blobs and returns their number. `None`: the blobs are another cluster's.
    async fn collect(&self) -> Result<Option<usize>, BlobError> {
        if let Some(shared) = &self.shared
            && !self.owns(shared).await?
        {
            return Ok(None);
        }
        let now = UNIX_EPOCH + Duration::from_millis(self.clock.unix_ms());
        let referenced = async || {
            // Without the barrier, a blob could be deleted although a function that is new to this
            // node references it.
            let read = self.consensus.read_index().await;
            read.map_err(|error| failed(error.into()))?;
            let digests = self.consensus.read(|m| m.state().digests());
            // The check comes after the read: a backup that starts later has read a state at least
            // as new.
            if self.backups.holds_blobs(self.clock.monotonic_ms()) {
                return Err(failed("a backup is being taken".into()));
            }
            let digests: BTreeSet<Digest> = digests
                .into_iter()
                .map(|digest| Digest::from_bytes(digest.0))
                .collect();
            Ok(digests)
        };
        let collected = gc::collect(&*self.store, referenced, now, self.grace).await?;
        Ok(Some(collected.deleted.len()))
    }
}

fn failed(source: Box<dyn std::error::Error + Send + Sync>) -> BlobError {
    BlobError::Store {
        action: "collect",
        source,
    }
}
