//! Implements openraft's state machine traits with a [`Machine`] in memory and snapshot files on
//! disk. Commands are opaque here: only the `Machine` interprets them.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use hearth_node::blocking;
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use tracing::{Instrument as _, debug_span};

use super::machine::{Machine, MachineCell, RestoreError, StateInstaller, WriteSnapshot};
use super::snapshot::SnapshotStore;
use super::types::{LogId, Snapshot, SnapshotData, SnapshotMeta, StoredMembership, TypeConfig};

/// Maximum number of commands that are applied under one acquisition of the lock. It bounds how
/// long readers wait.
const APPLY_CHUNK: usize = 64;

pub(super) struct StateMachine<M> {
    cell: Arc<MachineCell<M>>,
    snapshots: SnapshotStore,
    applied: Option<LogId>,
    membership: StoredMembership,
}

impl<M: Machine> StateMachine<M> {
    /// Creates the state machine, restored from `snapshot` if there is one. Later commands are then
    /// replayed from the log.
    pub(super) fn load(
        cell: Arc<MachineCell<M>>,
        snapshots: SnapshotStore,
        snapshot: Option<(SnapshotMeta, Bytes)>,
    ) -> Result<Self, RestoreError> {
        let mut machine = Self {
            cell,
            snapshots,
            applied: None,
            membership: StoredMembership::default(),
        };
        if let Some((meta, body)) = snapshot {
            machine.install(&meta, &mut M::thaw(&body)?)?;
        }
        Ok(machine)
    }

    fn install(
        &mut self,
        meta: &SnapshotMeta,
        state: &mut StateInstaller<M>,
    ) -> Result<(), RestoreError> {
        self.cell.write(|machine| {
            state(machine);
            machine.after_restore()
        })?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish();
        Ok(())
    }

    fn publish(&self) {
        self.cell.publish(self.applied.map_or(0, |last| last.index));
    }

    /// Applies entries in order, makes them visible, and only then responds to their proposers.
    fn apply_chunk(&mut self, entries: Vec<EntryResponder<TypeConfig>>) {
        let cell = Arc::clone(&self.cell);
        let mut replies = Vec::with_capacity(entries.len());
        cell.write(|machine| {
            for (entry, responder) in entries {
                let reply = match entry.payload {
                    EntryPayload::Blank => Vec::new(),
                    EntryPayload::Normal(command) => machine.apply(entry.log_id.index, &command.0),
                    EntryPayload::Membership(membership) => {
                        self.membership = StoredMembership::new(Some(entry.log_id), membership);
                        Vec::new()
                    }
                };
                self.applied = Some(entry.log_id);
                if let Some(responder) = responder {
                    replies.push((responder, reply));
                }
            }
        });
        self.publish();
        for (responder, reply) in replies {
            responder.send(reply);
        }
    }
}

impl<M: Machine> RaftStateMachine<TypeConfig> for StateMachine<M> {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut chunks = entries.ready_chunks(APPLY_CHUNK);
        while let Some(chunk) = chunks.next().await {
            let entries = chunk.into_iter().collect::<io::Result<Vec<_>>>()?;
            self.apply_chunk(entries);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        // The metadata matches the copied state, because commands are applied on this same task and
        // so none can be applied in between.
        Builder {
            meta: SnapshotMeta {
                last_log_id: self.applied,
                last_membership: self.membership.clone(),
            },
            write: Some(self.cell.read_blocking(Machine::freeze)),
            snapshots: self.snapshots.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        body: SnapshotData,
    ) -> io::Result<()> {
        // Deserialize the snapshot before saving it, so that an unreadable snapshot never replaces
        // a readable one on disk.
        let bytes = body.clone();
        let read = blocking::run(move || M::thaw(&bytes)).await?;
        let mut state = read.map_err(io::Error::other)?;
        self.install(meta, &mut state).map_err(io::Error::other)?;
        let (snapshots, meta) = (self.snapshots.clone(), meta.clone());
        let save = move || {
            // After the swap, `state` owns the old state. Drop it on this blocking thread, because
            // dropping a large state is slow.
            drop(state);
            snapshots.save(&meta, &body)
        };
        blocking::run(save)
            .instrument(debug_span!("snapshot_install"))
            .await?
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let snapshots = self.snapshots.clone();
        let newest = blocking::run(move || snapshots.newest()).await??;
        Ok(newest.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Writes a snapshot from a copy of the state, so that more commands can be applied meanwhile.
pub(super) struct Builder {
    meta: SnapshotMeta,
    /// Serializes the copy of the state. It can be used only once, so the first build takes it.
    write: Option<WriteSnapshot>,
    snapshots: SnapshotStore,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let write = self.write.take();
        let write = write.ok_or_else(|| io::Error::other("a snapshot is built once"))?;
        let (snapshots, meta) = (self.snapshots.clone(), self.meta.clone());
        let body = blocking::run(move || {
            let body = Bytes::from(write());
            snapshots.save(&meta, &body).map(|()| body)
        })
        .instrument(debug_span!("snapshot_build"))
        .await??;
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: body,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::thread::{self, ThreadId};

    use super::*;
    use crate::raft::storage::MachineFiles;

    /// A state machine that records on which thread its snapshot was deserialized.
    #[derive(Debug, Default)]
    struct ThreadRecorder(Option<ThreadId>);

    impl Machine for ThreadRecorder {
        fn apply(&mut self, _index: u64, _command: &[u8]) -> Vec<u8> {
            Vec::new()
        }
        fn snapshot(&self) -> Vec<u8> {
            Vec::new()
        }
        fn thaw(_bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError> {
            let reader = thread::current().id();
            Ok(Box::new(move |machine: &mut Self| machine.0 = Some(reader)))
        }
    }

    /// Deserializing a snapshot of hundreds of megabytes must not block the async runtime's
    /// threads, which have to respond to heartbeats.
    #[tokio::test]
    async fn a_snapshot_of_a_peer_is_read_by_a_thread_that_may_block() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotStore::open(Arc::new(MachineFiles), dir.path()).unwrap();
        let cell = MachineCell::new(ThreadRecorder::default());
        let mut machine = StateMachine::load(Arc::clone(&cell), snapshots, None).unwrap();
        let meta = SnapshotMeta::default();
        let installed = machine.install_snapshot(&meta, Bytes::new()).await;
        installed.unwrap();
        let reader = cell.read(|machine| machine.0);
        assert!(reader.is_some_and(|reader| reader != thread::current().id()));
    }
}
