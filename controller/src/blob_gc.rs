//! Garbage collection of unreferenced blobs: its schedule, and the check that this cluster owns the
//! blobs. `blobs::gc` chooses the blobs.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use hearth_node::clock::SharedClock;
use hearth_node::random::SharedRandom;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug_span};

use crate::api::backup::RunningBackup;
use crate::blobs::{BlobError, BlobStore, OWNER, ObjectBlobs, gc};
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
    /// The store to collect: either this controller's local copies, or the store that all
    /// controllers share.
    pub(crate) store: Arc<dyn BlobStore>,
    /// The same store as `store` if all controllers share it, otherwise `None`. Only the leader
    /// collects a shared store, and only if this cluster owns it.
    pub(crate) shared: Option<ObjectBlobs>,
    /// The running backup, if any. Collection must not delete the blobs that were referenced when
    /// that backup started.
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
                collected = self.collect().instrument(debug_span!("blob_gc")) => collected,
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

    /// Whether this cluster, and not another one, owns the shared blob store.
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

    /// Deletes unreferenced blobs and returns how many. Returns `None` if the store belongs to
    /// another cluster.
    async fn collect(&self) -> Result<Option<usize>, BlobError> {
        if let Some(shared) = &self.shared
            && !self.owns(shared).await?
        {
            return Ok(None);
        }
        let now = UNIX_EPOCH + Duration::from_millis(self.clock.unix_ms());
        let referenced = async || {
            // Wait for a read barrier first. Otherwise a blob could be deleted although it is
            // referenced by a function that this node has not applied yet.
            let read = self.consensus.read_index().await;
            read.map_err(|error| failed(error.into()))?;
            let digests = self.consensus.read(|m| m.state().digests());
            // Check for a running backup only after reading the references. A backup that starts
            // after this check sees a state that is at least as new, so it needs none of the blobs
            // that are deleted now.
            if self.backups.holds_blobs(self.clock.monotonic_ms()) {
                return Err(failed("a backup is being taken".into()));
            }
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
