//! Adapts the replicated state to Raft's state machine interface, with JSON for log entries,
//! replies and snapshots. On every controller, applying a command also publishes its catalog
//! changes. The commands themselves are implemented in `state`.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use hearth_core::account::AccountRecord;
use hearth_core::function::{Function, FunctionVersion};
use hearth_core::iam::IamEntity;
use hearth_core::ids::{AccountId, NodeId};
use hearth_core::name::FunctionName;
use hearth_core::store::{DocumentType as _, Key};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};

use crate::document::{DocumentCache, FunctionDocument};
use crate::raft::{Machine, RestoreError, StateInstaller, WriteSnapshot, check_level};
use crate::shares::{FunctionSizes, Usage};
use crate::state::State;
use crate::state::assignment;
use crate::state::command::{self, ClusterRole, Command};
use crate::state::nodes::RegisteredWorker;
use crate::state::reply::{Effect, Reply};
use crate::state::revocations::Revocations;
use crate::state::snapshot::Snapshot;

/// Number of changes by which a catalog reader may lag before it needs a new full snapshot. It
/// covers a few seconds of the busiest deployment. A retained change holds only the function's
/// name, because a function may take megabytes.
const CHANGES_RETAINED: usize = 4_096;
/// Number of replaced versions that workers may still start. An invocation that was routed just
/// before an update needs its version for a few more seconds.
const REPLACED_RETAINED: usize = 256;

/// A change of the catalog, in log order.
#[derive(Clone, Debug)]
pub(crate) enum CatalogChange {
    /// A function was created, changed or deleted. Its state is read when the change is sent:
    /// [`ReplicatedState::document`].
    Function {
        index: u64,
        account: AccountId,
        name: FunctionName,
        is_deleted: bool,
    },
    /// A document of a watched kind was created, changed or deleted. Its content is read when the
    /// change is sent.
    Document {
        index: u64,
        account: AccountId,
        key: Key,
    },
    /// The state of a worker after `index`; `None` if it was forgotten.
    Worker {
        index: u64,
        id: NodeId,
        worker: Option<Arc<RegisteredWorker>>,
        /// Whether the operator wants the worker to drain.
        drain: bool,
    },
    /// The operator started or cancelled the drain of a gateway or a controller.
    Drain { index: u64 },
    /// A snapshot replaced the whole state.
    Restored,
}

/// The replicated state, and the feed that publishes its changes to catalog readers.
#[derive(Debug)]
pub(crate) struct ReplicatedState {
    state: State,
    /// Index of the last command applied. A full snapshot has this index.
    applied: u64,
    changes: broadcast::Sender<CatalogChange>,
    /// Kinds of documents that a reader has asked for since this controller started. Changes of
    /// other kinds are not published.
    watched: Mutex<BTreeSet<String>>,
    /// Changes from the batch of commands being applied. `after_apply` publishes them once they are
    /// also visible in the state.
    pending: Mutex<Vec<CatalogChange>>,
    /// Set to the reason when the state has missed a command and is no longer valid.
    broken: watch::Sender<Option<String>>,
    /// A copy of the state's revocations, so that the check of a call does not wait for the state.
    revocations: watch::Sender<Revocations>,
    /// The versions that the latest updates have replaced, oldest first. They are not replicated.
    replaced: VecDeque<(AccountId, FunctionName, FunctionVersion)>,
    documents: DocumentCache,
    function_sizes: FunctionSizes,
}

impl Default for ReplicatedState {
    fn default() -> Self {
        Self {
            state: State::default(),
            applied: 0,
            changes: broadcast::Sender::new(CHANGES_RETAINED),
            watched: Mutex::default(),
            pending: Mutex::default(),
            broken: watch::Sender::default(),
            revocations: watch::Sender::default(),
            replaced: VecDeque::new(),
            documents: DocumentCache::default(),
            function_sizes: FunctionSizes::default(),
        }
    }
}

impl ReplicatedState {
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Returns the bytes that accounts and services occupy in the state.
    pub(crate) fn usage(&self) -> Usage<'_> {
        Usage {
            documents: self.state.documents.sizes(),
            functions: &self.function_sizes,
        }
    }

    /// Returns the index of the last command in the state.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the present document of a function, for readers of the catalog.
    pub(crate) fn document(
        &self,
        account: &AccountId,
        name: &FunctionName,
    ) -> Option<Arc<FunctionDocument>> {
        let function = self.state.functions.function(account, name)?;
        Some(self.documents.get_or_build(function))
    }

    /// Starts publishing changes to documents of these kinds. Call it within the same read of the
    /// state that subscribes to the feed.
    pub(crate) fn watch_kinds(&self, kinds: &BTreeSet<String>) {
        let mut watched = self.watched.lock();
        watched.extend(kinds.iter().cloned());
    }

    /// Returns the applied index and a receiver of all later catalog changes. If the caller takes a
    /// full snapshot within the same read of the state, the receiver starts exactly after that
    /// snapshot: no change is lost or repeated.
    pub(crate) fn subscribe(&self) -> (u64, broadcast::Receiver<CatalogChange>) {
        // Publish the pending changes before subscribing, because the subscriber's snapshot already
        // contains them.
        self.after_apply();
        (self.applied, self.changes.subscribe())
    }

    /// Returns a receiver whose value becomes `Some(reason)` when the state has missed a command.
    /// The process must then exit.
    pub(crate) fn watch_broken(&self) -> watch::Receiver<Option<String>> {
        self.broken.subscribe()
    }

    /// Returns all versions that a worker may have to start, with their functions.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (&Function, &FunctionVersion)> {
        let current = self.state.functions.iter().flat_map(|function| {
            assignment::versions(function).map(move |version| (function, version))
        });
        let replaced = self.replaced.iter().filter_map(|(account, name, version)| {
            Some((self.state.functions.function(account, name)?, version))
        });
        current.chain(replaced)
    }

    /// Remembers the serving version that a command is about to replace.
    fn remember_replaced(&mut self, command: &Command) {
        if let Command::SettleFunction { account, name, .. } = command
            && let Some(function) = self.state.functions.function(account, name)
            && let Some(serving) = &function.serving
        {
            if self.replaced.len() >= REPLACED_RETAINED {
                self.replaced.pop_front();
            }
            self.replaced
                .push_back((account.clone(), name.clone(), serving.clone()));
        }
    }

    /// Returns a receiver of the current revocations.
    pub(crate) fn watch_revocations(&self) -> watch::Receiver<Revocations> {
        self.revocations.subscribe()
    }

    fn publish_revocations(&self) {
        self.revocations
            .send_replace(self.state.nodes.revocations.clone());
    }

    /// Turns the state into that of a new cluster, which starts at `index`, after `term`; see
    /// [`State::detach`].
    pub(crate) fn detach(&mut self, index: u64, term: u64, restore_id: String) {
        self.state.detach(index, term);
        self.publish_revocations();
        self.state.restore_id = restore_id;
        self.applied = index;
    }

    /// Gives up ownership of the shared blob store. A cluster that is restored from a backup needs
    /// this, because the original cluster may still use that store.
    pub(crate) fn leave_blobs(&mut self) {
        self.state.blob_owner.clear();
    }

    fn is_published(&self, effect: &Effect) -> bool {
        let Effect::Document(_, key) = effect else {
            return true;
        };
        // IAM changes are always published, even if no reader watches them, because functions'
        // credentials depend on their roles.
        let watched = self.watched.lock();
        // The leader also needs the quotas in the records of accounts.
        [IamEntity::KIND, AccountRecord::KIND].contains(&key.kind.as_str())
            || watched.contains(&key.kind)
    }

    fn change(&self, index: u64, effect: Effect) -> CatalogChange {
        match effect {
            Effect::Function(account, name) => CatalogChange::Function {
                index,
                is_deleted: self.state.functions.function(&account, &name).is_none(),
                account,
                name,
            },
            Effect::Document(account, key) => CatalogChange::Document {
                index,
                account,
                key,
            },
            Effect::Worker(id) => CatalogChange::Worker {
                index,
                id,
                worker: self.state.nodes.worker(id).cloned().map(Arc::new),
                drain: self.state.nodes.is_drain_requested(ClusterRole::Worker, id),
            },
            Effect::Drain => CatalogChange::Drain { index },
        }
    }

    fn keep(&self, changes: impl IntoIterator<Item = CatalogChange>) {
        let mut pending = self.pending.lock();
        pending.extend(changes);
    }
}

impl Machine for ReplicatedState {
    const LEVEL: u32 = command::LEVEL;

    fn proven_level(&self) -> u32 {
        self.state.level.max(command::FIRST_LEVEL)
    }

    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<u8> {
        self.applied = index;
        let reply = match serde_json::from_slice::<Command>(command) {
            Ok(command) => {
                self.remember_replaced(&command);
                let (reply, effects) = self.state.apply(index, &command);
                if matches!(command, Command::SetRevoked { .. }) {
                    self.publish_revocations();
                }
                for effect in &effects {
                    if let Effect::Function(account, name) = effect {
                        let function = self.state.functions.function(account, name);
                        self.function_sizes.update(account, name, function);
                    }
                }
                let changes: Vec<CatalogChange> = effects
                    .into_iter()
                    .filter(|effect| self.is_published(effect))
                    .map(|effect| self.change(index, effect))
                    .collect();
                self.keep(changes);
                reply
            }
            Err(error) => {
                // The command is from a newer release and cannot be applied, so this node's state
                // is wrong from here on.
                let reason = format!(
                    "log entry {index} is of a later release, upgrade this controller: {error}"
                );
                tracing::error!(index, reason, "a log entry cannot be read");
                self.broken.send_replace(Some(reason));
                Reply::Unreadable
            }
        };
        serde_json::to_vec(&reply).expect("replies have string keys and no failing serializers")
    }

    fn snapshot(&self) -> Vec<u8> {
        self.freeze()()
    }

    fn freeze(&self) -> WriteSnapshot {
        let stored = StoredMachine {
            applied: self.applied,
            snapshot: Snapshot::from_state(&self.state),
        };
        Box::new(move || {
            serde_json::to_vec(&stored)
                .expect("the state has string keys and no failing serializers")
        })
    }

    fn thaw(bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError> {
        let StoredMachine { applied, snapshot } =
            serde_json::from_slice(bytes).map_err(|e| RestoreError(e.to_string()))?;
        let state = snapshot.into_state();
        let mut state = state.map_err(|e| RestoreError(e.to_string()))?;
        check_level::<Self>(state.level)?;
        let mut sizes = FunctionSizes::of(state.functions.iter());
        Ok(Box::new(move |machine: &mut Self| {
            std::mem::swap(&mut machine.state, &mut state);
            std::mem::swap(&mut machine.function_sizes, &mut sizes);
            machine.applied = applied;
            machine.publish_revocations();
            machine.keep([CatalogChange::Restored]);
        }))
    }

    fn after_apply(&self) {
        let mut pending = self.pending.lock();
        for change in pending.drain(..) {
            let _ = self.changes.send(change);
        }
    }
}

#[derive(serde::Serialize, serde::Deserialize)]
struct StoredMachine {
    applied: u64,
    snapshot: Snapshot,
}

/// Encodes a command for the log.
pub(crate) fn encode(command: &Command) -> Bytes {
    serde_json::to_vec(command)
        .expect("commands have string keys and no failing serializers")
        .into()
}

/// Decodes the reply to a command.
pub(crate) fn decode(reply: &[u8]) -> Result<Reply, serde_json::Error> {
    serde_json::from_slice(reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{golden_log, tests as sample};

    /// Returns the state that results from applying every command of level 1.
    fn machine() -> ReplicatedState {
        let mut machine = ReplicatedState::default();
        for (index, command) in (1..).zip(golden_log::all_commands()) {
            let reply = decode(&machine.apply(index, &encode(&command))).unwrap();
            let is_rejected = matches!(reply, Reply::Refused(_));
            let is_meant = matches!(&command, Command::Once { token, .. } if token == "t-refused");
            assert_eq!(is_rejected, is_meant, "{command:?}: {reply:?}");
        }
        machine
    }

    /// Every command of level 1 as a log stores it, one per line, and the snapshot of the resulting
    /// state. Existing installations have such data on disk, so these files are never rewritten.
    #[test]
    fn logs_and_snapshots_of_level_1_stay_readable() {
        let golden = include_str!("state/golden/log-1.jsonl");
        let mut machine = ReplicatedState::default();
        for (index, line) in (1..).zip(golden.lines()) {
            let reply = decode(&machine.apply(index, line.as_bytes())).unwrap();
            assert!(!matches!(reply, Reply::Unreadable), "{line}");
        }
        assert!(machine.watch_broken().borrow().is_none());
        let mut restored = ReplicatedState::default();
        let snapshot = include_bytes!("state/golden/state-1.json");
        restored.restore(snapshot).unwrap();
        assert_eq!(restored.state(), machine.state());
        assert_eq!(restored.applied, machine.applied);
    }

    /// If this test fails, the format has changed. Add new golden files for the new format, and
    /// keep the old ones.
    #[test]
    fn logs_and_snapshots_are_written_as_the_golden_files_are() {
        let commands = golden_log::all_commands();
        let log: Vec<String> = commands
            .iter()
            .map(|command| serde_json::to_string(command).unwrap())
            .collect();
        let golden: Vec<&str> = include_str!("state/golden/log-1.jsonl").lines().collect();
        assert_eq!(log, golden, "{}", log.join("\n"));
        let now: serde_json::Value = serde_json::from_slice(&machine().snapshot()).unwrap();
        let golden: serde_json::Value =
            serde_json::from_str(include_str!("state/golden/state-1.json")).unwrap();
        assert_eq!(now, golden, "{now:#}");
    }

    #[test]
    fn nothing_older_than_a_snapshot_follows_it() {
        let machine = machine();
        let (index, mut changes) = machine.subscribe();
        machine.after_apply();
        assert_eq!(index, machine.applied);
        assert!(changes.try_recv().is_err(), "all was applied before");
    }

    #[test]
    fn a_later_format_is_rejected_and_the_state_kept() {
        let mut machine = machine();
        let mut stored: serde_json::Value = serde_json::from_slice(&machine.snapshot()).unwrap();
        stored["snapshot"]["format_version"] = 2.into();
        let before = machine.state().clone();
        assert!(machine.restore(stored.to_string().as_bytes()).is_err());
        assert_eq!(machine.state(), &before);
    }

    /// If a node accepted a snapshot from a newer release, it would drop the parts that it does not
    /// know, and diverge from the other controllers.
    #[test]
    fn a_state_of_a_later_level_is_rejected_and_the_state_kept() {
        let mut later = machine();
        for (level, is_read) in [(command::LEVEL, true), (command::LEVEL + 1, false)] {
            later.apply(100, &encode(&Command::RaiseLevel { level }));
            assert_eq!(later.proven_level(), level);
            let mut restored = machine();
            let before = restored.state().clone();
            assert_eq!(restored.restore(&later.snapshot()).is_ok(), is_read);
            let expected = if is_read { later.state() } else { &before };
            assert_eq!(restored.state(), expected);
        }
    }

    #[test]
    fn a_cluster_owns_blobs_under_its_first_id_until_it_leaves_them() {
        let mut machine = ReplicatedState::default();
        for id in ["first", "second"] {
            machine.apply(100, &encode(&Command::OwnBlobs { id: id.into() }));
        }
        assert_eq!(machine.state().blob_owner, "first");
        machine.detach(200, 2, String::new());
        assert_eq!(machine.state().blob_owner, "first");
        machine.leave_blobs();
        assert_eq!(machine.state().blob_owner, "");
    }

    #[test]
    fn a_command_of_a_later_release_is_answered() {
        let mut machine = machine();
        let reply = machine.apply(100, br#"{"Levitate":{}}"#);
        assert_eq!(decode(&reply).unwrap(), Reply::Unreadable);
        assert!(
            machine.watch_broken().borrow().is_some(),
            "the process must end"
        );
    }

    #[test]
    fn changes_are_published_once_they_can_be_read() {
        let mut machine = ReplicatedState::default();
        let (_, mut changes) = machine.subscribe();
        for (index, command) in (1..).zip(sample::history()) {
            machine.apply(index, &encode(&command));
        }
        assert!(changes.try_recv().is_err());
        machine.after_apply();
        assert!(matches!(
            changes.try_recv(),
            Ok(CatalogChange::Function {
                index: 2,
                is_deleted: false,
                ..
            })
        ));
    }
}
