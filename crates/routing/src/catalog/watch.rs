//! The watch stream that keeps the catalog current. The gateway watches one controller, and
//! switches to the next if that one is silent or stops sending changes. Function updates are
//! applied to the catalog, and worker updates to the invoker.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::Backoff;
use hearth_core::account::AccountRecord;
use hearth_core::function::Function;
use hearth_core::ids::{Incarnation, MonotonicMs, NodeId};
use hearth_core::staleness::ControllerFailover;
use hearth_core::store::{ChangedDocument, DocumentType as _};
use hearth_kit::{Mirror, Update};
use hearth_node::health::Health;
use hearth_proto::convert::decode_function;
use hearth_proto::internal::v1 as pb;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{info, warn};

use super::{Catalog, FunctionKey};
use crate::controllers::ControllerClient;
use crate::drain::DrainHandle;
use crate::invoke::{Invoker, WorkerAddress};

/// The time without an update after which a watch counts as lost. That is three missed updates,
/// since controllers send "an update without content every second so that silence means loss".
const SILENCE: Duration = Duration::from_millis(3_500);
/// Bounds of the pause before another controller is watched.
const BACKOFF: Backoff = Backoff::from_millis(50, 1_000);

/// How long snapshots that are older than the catalog's state are rejected, in milliseconds. That
/// is enough for a lagging controller to catch up, or for the watch to move to another. If there is
/// still no newer snapshot, the cluster must have been started afresh, and the older one is
/// accepted.
const OLDER_REJECTED_MS: u64 = 10_000;

/// Tracks how recent the catalog's state is.
#[derive(Debug, Default)]
struct CatalogFreshness {
    /// Log index of the last change that was received.
    index: u64,
    /// The time since which only older snapshots are available.
    older_since: Option<MonotonicMs>,
    leaving: ControllerFailover,
}

impl CatalogFreshness {
    /// Whether to accept a complete snapshot as of `index`.
    fn accepts_snapshot(&mut self, index: u64, now: MonotonicMs) -> bool {
        if index < self.index {
            let since = *self.older_since.get_or_insert(now);
            if now.since(since) < OLDER_REJECTED_MS {
                return false;
            }
        }
        (self.index, self.older_since) = (index, None);
        true
    }

    /// Advances the known log index, but only for an update that has changes. An empty update may
    /// have the index of a log entry that is not a command. Snapshots have the index of the last
    /// command, so they would all seem too old.
    fn on_update(&mut self, update: &pb::CatalogUpdate) {
        let has_changes = !update.functions.is_empty()
            || !update.deleted_functions.is_empty()
            || !update.workers.is_empty()
            || !update.deleted_workers.is_empty()
            || !update.documents.is_empty();
        if has_changes {
            self.index = self.index.max(update.index);
        }
    }
}

/// The names received so far in the current snapshot.
#[derive(Debug, Default)]
struct SnapshotProgress {
    functions: HashSet<FunctionKey>,
    workers: HashSet<NodeId>,
}

/// The dependencies of the watch.
#[derive(Debug)]
pub(crate) struct CatalogWatcher {
    pub(crate) catalog: Arc<Catalog>,
    /// The mirror of the services' watched documents, which the watch updates too.
    pub(crate) mirror: Arc<Mirror>,
    pub(crate) controllers: Arc<ControllerClient>,
    pub(crate) invoker: Arc<Invoker>,
    pub(crate) health: Health,
    pub(crate) drain: DrainHandle,
    /// The address at which clients reach this gateway. It is reported to the controllers, so that
    /// operators can see it.
    pub(crate) addr: String,
}

/// Watches the controllers until the gateway shuts down.
pub(crate) async fn run(watching: CatalogWatcher, token: CancellationToken) {
    let mut backoff = BACKOFF.first;
    let mut watched_last = None;
    let mut is_known = false;
    let mut newest = CatalogFreshness::default();
    loop {
        let watched = tokio::select! {
            () = token.cancelled() => return,
            watched = watching.watch_one(&mut watched_last, &mut newest) => watched,
        };
        match watched {
            Ok(()) => {
                backoff = BACKOFF.first;
                is_known = true;
            }
            Err(status) => {
                info!(%status, "the catalog stream cannot be opened");
                backoff = BACKOFF.after(backoff);
            }
        }
        if is_known {
            // Stay ready without a controller, because invocations can use the catalog as last
            // received.
            let reason = "no controller; as last received";
            watching.health.set_ready("catalog", true, reason);
        }
        tokio::select! {
            () = token.cancelled() => return,
            () = tokio::time::sleep(backoff) => {}
        }
    }
}

impl CatalogWatcher {
    /// Watches the next controller until it is lost or falls behind. Returns `Ok` if the controller
    /// had sent a complete snapshot by then.
    async fn watch_one(
        &self,
        last: &mut Option<usize>,
        newest: &mut CatalogFreshness,
    ) -> Result<(), Status> {
        let request = pb::WatchCatalogRequest {
            node_id: self.invoker.parts.node_id.0,
            addr: self.addr.clone(),
            release: hearth_node::version().to_owned(),
            kinds: self.mirror.kinds().map(str::to_owned).collect(),
        };
        let silent = |_| Status::deadline_exceeded("silent");
        let mut client = self.controllers.catalog_client(last)?;
        let opened = tokio::time::timeout(SILENCE, client.watch(request)).await;
        let mut updates = opened.map_err(silent)??.into_inner();
        let mut snapshot = SnapshotProgress::default();
        let mut was_complete = false;
        // Assume that no drain is requested, because a controller's first snapshot mentions
        // draining only if this gateway must drain.
        let mut drain = false;
        loop {
            let next = tokio::time::timeout(SILENCE, updates.message()).await;
            let update = match next.map_err(silent).flatten() {
                Ok(Some(update)) => update,
                Ok(None) if was_complete => return Ok(()),
                Ok(None) => return Err(Status::unavailable("the controller closed the watch")),
                Err(status) if was_complete => {
                    info!(%status, "the catalog stream was lost");
                    return Ok(());
                }
                Err(status) => return Err(status),
            };
            if update.restart {
                self.begin_snapshot(newest, update.index)?;
            }
            newest.on_update(&update);
            let is_snapshot = update.complete && !was_complete;
            was_complete |= update.complete;
            if let Some(all) = &update.controllers {
                self.controllers.update_addrs(&all.addrs);
            }
            if is_snapshot || update.drain.is_some() {
                drain = update.drain.unwrap_or(drain);
                self.drain.request(drain);
            }
            let is_behind = update.behind;
            take_documents(&self.catalog, &self.mirror, &update);
            take(&self.catalog, &self.invoker, &mut snapshot, update);
            if was_complete {
                self.health.set_ready("catalog", true, "complete");
            }
            if newest.leaving.is_due(is_behind, self.invoker.now()) {
                info!("the controller is behind; another one is followed");
                return Ok(());
            }
        }
    }

    /// Starts a snapshot, or rejects one from a lagging controller. An old snapshot would roll back
    /// known functions, workers and limits.
    fn begin_snapshot(&self, newest: &mut CatalogFreshness, index: u64) -> Result<(), Status> {
        let is_older = index < newest.index;
        if !newest.accepts_snapshot(index, self.invoker.now()) {
            return Err(Status::unavailable("the controller is behind"));
        }
        if is_older {
            warn!(
                index,
                "the controllers' log has restarted from the beginning"
            );
            self.catalog.tombstones.clear();
            self.mirror.mark_log_restarted();
        }
        Ok(())
    }
}

fn take_documents(catalog: &Catalog, mirror: &Mirror, update: &pb::CatalogUpdate) {
    let documents = update.documents.iter().filter_map(|bytes| {
        serde_json::from_slice(bytes)
            .inspect_err(|error| warn!(%error, "a document in the catalog cannot be read"))
            .ok()
    });
    let documents: Vec<ChangedDocument> = documents.collect();
    let has_accounts = documents
        .iter()
        .any(|one| one.key.kind == AccountRecord::KIND);
    mirror.apply(Update {
        index: update.index,
        begins: update.restart,
        completes: update.complete,
        documents,
    });
    if has_accounts || update.complete {
        let all = mirror.all_accounts_documents::<AccountRecord>().into_iter();
        let limits = all.filter_map(|(account, record)| Some((account, record.concurrency?)));
        catalog.quotas.set_account_limits(limits.collect());
    }
}

fn take(
    catalog: &Catalog,
    invoker: &Arc<Invoker>,
    snapshot: &mut SnapshotProgress,
    update: pb::CatalogUpdate,
) {
    if update.restart {
        snapshot.functions.clear();
        snapshot.workers.clear();
    }
    if let Some(limits) = &update.account_limits {
        catalog.quotas.set_limits(limits);
    }
    let functions: Vec<Function> = update
        .functions
        .iter()
        .filter_map(|bytes| parse_function(bytes))
        .collect();
    apply_functions(catalog, snapshot, &functions);
    let tombstones: Vec<FunctionKey> = update
        .deleted_functions
        .iter()
        .filter_map(function_key)
        .collect();
    tombstones.iter().for_each(|key| {
        snapshot.functions.remove(key);
    });
    if !tombstones.is_empty() {
        catalog.remove_deleted(tombstones, update.index);
    }
    for worker in update.workers {
        snapshot.workers.insert(NodeId(worker.id));
        invoker.set_worker(WorkerAddress {
            id: NodeId(worker.id),
            incarnation: Incarnation(worker.incarnation),
            addr: worker.addr,
            draining: worker.draining,
            labels: worker.labels.into_iter().collect(),
        });
    }
    for id in update.deleted_workers {
        snapshot.workers.remove(&NodeId(id));
        invoker.unlist_worker(NodeId(id));
    }
    if update.complete {
        let snapshot = std::mem::take(snapshot);
        catalog.finish_snapshot(|key| snapshot.functions.contains(key));
        invoker.retain_workers(|id| snapshot.workers.contains(&id));
    }
}

/// Applies the functions in an update. Their tombstones are removed: updates arrive in log order,
/// so a function that appears after its deletion exists again. It may even have an old generation,
/// if it was restored from a backup.
fn apply_functions(catalog: &Catalog, snapshot: &mut SnapshotProgress, functions: &[Function]) {
    for function in functions {
        let key = FunctionKey::new(&function.account, &function.name);
        catalog.tombstones.remove(&key);
        snapshot.functions.insert(key);
    }
    catalog.merge(functions);
}

/// Decodes a function. Returns `None` for a function from a newer version of Hearth that this
/// version cannot read.
fn parse_function(bytes: &[u8]) -> Option<Function> {
    decode_function(bytes)
        .inspect_err(|error| warn!(%error, "a function in the catalog cannot be read"))
        .ok()
}

fn function_key(key: &pb::FunctionKey) -> Option<FunctionKey> {
    Some(FunctionKey {
        account: key.account.parse().ok()?,
        name: key.name.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::function;

    #[test]
    fn a_function_that_is_named_after_its_end_is_there_whatever_its_number() {
        let catalog = Catalog::new("us-east-1".into());
        let (restored, mut snapshot) = (function("f", 5), SnapshotProgress::default());
        let key = FunctionKey {
            account: restored.account.clone(),
            name: restored.name.clone(),
        };
        catalog.remove_deleted(vec![key.clone()], 7);
        apply_functions(&catalog, &mut snapshot, &[restored]);
        assert!(catalog.find(&key).is_some() && snapshot.functions.contains(&key));
    }

    #[test]
    fn a_snapshot_older_than_what_is_known_is_taken_only_when_there_is_no_other() {
        let (mut newest, now) = (CatalogFreshness::default(), MonotonicMs(1_000));
        assert!(newest.accepts_snapshot(5, now));
        newest.on_update(&pb::CatalogUpdate {
            index: 7,
            deleted_workers: vec![1],
            ..pb::CatalogUpdate::default()
        });
        // An empty update for a new leader's first log entry, which is not a command.
        newest.on_update(&pb::CatalogUpdate {
            index: 8,
            ..pb::CatalogUpdate::default()
        });
        assert!(!newest.accepts_snapshot(6, now));
        assert!(newest.accepts_snapshot(7, now), "of another controller");
        assert!(
            !newest.accepts_snapshot(6, now.plus(OLDER_REJECTED_MS)),
            "counted anew"
        );
        assert!(newest.accepts_snapshot(6, now.plus(2 * OLDER_REJECTED_MS)));
        assert!(newest.accepts_snapshot(6, now.plus(2 * OLDER_REJECTED_MS)));
    }
}
