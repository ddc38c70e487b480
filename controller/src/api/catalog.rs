//! Streams the catalog to its readers, the gateways: first a full snapshot, then every
//! change in log order. An idle stream sends an empty update each second, so that a reader can
//! treat silence as a lost connection. A reader that falls too far behind gets a new snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hearth_core::ids::AccountId;
use hearth_core::ids::{MonotonicMs, NodeId};
use hearth_core::runtime::RuntimeArchive;
use hearth_core::store::{DocumentQuery, DocumentType as _, KeyPrefix};
use hearth_node::clock::SharedClock;
use hearth_node::grpc;
use hearth_node::tls::NodeRole;
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use pb::catalog_client::CatalogClient;
use pb::catalog_server::Catalog;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{broadcast, mpsc};
use tokio::time::MissedTickBehavior;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::authorizer::{WorkerAccess, authorize, calling_worker};
use super::batch::{ChangeBatch, encoded, push_worker};
use super::control::is_from_controller;
use super::environments::SecretCipher;
use super::follow::{self, Followers};
use super::forward::{ControllerChannels, forwarded};
use super::readers::Readers;
use super::roles::CredentialIssuer;
use super::sources::SourceReaders;
use super::{interfaces, log_groups};
use crate::document::FunctionDocument;
use crate::machine::{CatalogChange, ReplicatedState};
use crate::metrics::ControllerMetrics;
use crate::raft::{Consensus, MemberStatus};
use crate::state::command::ClusterRole;
use crate::state::nodes::RegisteredWorker;
use crate::watch::Freshness;

/// Target size of the documents in one update, bytes. It is well below the gRPC message limit, but
/// large enough that a snapshot needs few updates.
const UPDATE_BYTES: usize = 256 * 1024;
/// Maximum updates queued for one catalog reader, about 4 MB in total. Further changes wait in the
/// change feed that all readers share.
const UPDATES_MAX: usize = 16;
/// Interval between empty updates on an idle stream, so that a reader can treat silence as a lost
/// connection.
const IDLE: Duration = Duration::from_secs(1);
/// Timeout for asking the leader which gateways read event sources.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of document kinds that one catalog reader may subscribe to. This limit is
/// Hearth's own, not AWS's.
const KINDS_MAX: usize = 256;
/// Maximum concurrent catalog readers. It is enough for every gateway and worker of a large
/// cluster, in case this is the only controller still running.
const READERS_MAX: i64 = 8_192;

#[derive(Clone, Debug)]
pub(crate) struct CatalogService {
    pub(crate) consensus: Consensus<ReplicatedState>,
    pub(crate) freshness: Freshness,
    /// The account limits that the operator configured. They are sent to gateways.
    pub(crate) limits: pb::AccountLimits,
    pub(crate) metrics: Arc<ControllerMetrics>,
    pub(crate) stop: CancellationToken,
    pub(crate) readers: Readers,
    pub(crate) followers: Followers,
    pub(crate) issuer: Arc<CredentialIssuer>,
    pub(crate) environments: Arc<SecretCipher>,
    pub(crate) sources: SourceReaders,
    pub(crate) controllers: ControllerChannels,
    pub(crate) clock: SharedClock,
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Catalog for CatalogService {
    async fn watch(
        &self,
        request: Request<pb::WatchCatalogRequest>,
    ) -> Result<Response<ResponseStream<pb::CatalogUpdate>>, Status> {
        let gateway = request.get_ref().node_id;
        grpc::check_claim(request.extensions(), NodeRole::Gateway, gateway)?;
        let kinds: BTreeSet<String> = request.get_ref().kinds.iter().cloned().collect();
        if kinds.len() > KINDS_MAX {
            return Err(Status::invalid_argument("too many kinds of documents"));
        }
        let slot = self.acquire_slot()?;
        let (updates, stream) = mpsc::channel(UPDATES_MAX);
        let feed = CatalogFeed {
            consensus: self.consensus.clone(),
            freshness: self.freshness.clone(),
            limits: self.limits,
            metrics: Arc::clone(&self.metrics),
            gateway: NodeId(gateway),
            kinds,
            updates,
        };
        let reading = self.readers.begin(request.get_ref());
        let stop = self.stop.clone();
        tokio::spawn(async move {
            let _held = (slot, reading);
            tokio::select! {
                () = stop.cancelled() => {}
                () = feed.updates.closed() => {}
                () = feed.run() => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn follow(
        &self,
        requests: Request<Streaming<pb::FollowRequest>>,
    ) -> Result<Response<ResponseStream<pb::FollowUpdate>>, Status> {
        let keys = self.environments.wait_for_keys().await;
        keys.map_err(|error| Status::unavailable(error.to_string()))?;
        let worker = calling_worker(&requests);
        let own = worker.map(|worker| self.followers.admit(worker));
        let slot = (own.transpose()?, self.acquire_slot()?);
        let (updates, stream) = mpsc::channel(follow::UPDATES_MAX);
        let feed = follow::FollowFeed {
            worker,
            consensus: self.consensus.clone(),
            freshness: self.freshness.clone(),
            followers: self.followers.clone(),
            issuer: Arc::clone(&self.issuer),
            environments: Arc::clone(&self.environments),
            updates: updates.clone(),
        };
        let stop = self.stop.clone();
        tokio::spawn(async move {
            let _held = slot;
            tokio::select! {
                () = stop.cancelled() => {}
                () = updates.closed() => {}
                () = feed.run(requests.into_inner()) => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn log_groups(
        &self,
        request: Request<pb::LogGroupsRequest>,
    ) -> Result<Response<pb::LogGroupsReply>, Status> {
        let worker = calling_worker(&request);
        authorize(&self.consensus, worker, WorkerAccess::LogGroups).await?;
        let keys = log_groups::keys(request.into_inner())?;
        let rules = |m: &ReplicatedState| log_groups::rules(m.state(), &keys);
        Ok(Response::new(self.consensus.read(rules)))
    }

    async fn runtime_archives(
        &self,
        _request: Request<pb::RuntimeArchivesRequest>,
    ) -> Result<Response<pb::RuntimeArchivesReply>, Status> {
        let query = DocumentQuery::Scan {
            prefix: KeyPrefix::new(RuntimeArchive::KIND, ""),
            after: None,
            limit: usize::MAX,
        };
        let read = |m: &ReplicatedState| m.state().documents.query(&AccountId::platform(), &query);
        let documents = self.consensus.read(read).documents.into_iter();
        let archives = documents
            .map(|(_, found)| serde_json::to_vec(&found.content.body).expect("a body is JSON"));
        let archives = archives.map(Into::into).collect();
        Ok(Response::new(pb::RuntimeArchivesReply { archives }))
    }

    async fn interfaces(
        &self,
        request: Request<pb::InterfacesRequest>,
    ) -> Result<Response<pb::InterfacesReply>, Status> {
        let worker = request.get_ref().node_id;
        grpc::check_claim(request.extensions(), NodeRole::Worker, worker)?;
        let caller = calling_worker(&request);
        let response = interfaces::sync_interfaces(&self.consensus, caller, request.into_inner());
        response.await.map(Response::new)
    }

    async fn event_sources(
        &self,
        request: Request<pb::EventSourcesRequest>,
    ) -> Result<Response<pb::EventSourcesReply>, Status> {
        if !is_from_controller(&request) {
            let gateway = request.get_ref().node_id;
            grpc::check_claim(request.extensions(), NodeRole::Gateway, gateway)?;
        }
        let leadership = self.consensus.watch_leadership().borrow().clone();
        if !leadership.is_leader {
            let channel = self.controllers.to_leader_once(&request)?;
            let mut client = CatalogClient::new(channel);
            let call = client.event_sources(forwarded(request.into_inner()));
            return grpc::with_deadline(call, LEADER_TIMEOUT).await;
        }
        let request = request.into_inner();
        let now = MonotonicMs(self.clock.monotonic_ms());
        let reply = self.sources.record_poll(&request, leadership.term, now)?;
        Ok(Response::new(reply))
    }
}

impl CatalogService {
    /// Reserves a slot for one more catalog reader. Fails if the maximum number of readers is
    /// connected.
    fn acquire_slot(&self) -> Result<ReaderSlot, Status> {
        let slot = ReaderSlot(Arc::clone(&self.metrics));
        if self.metrics.catalog.readers.inc() >= READERS_MAX {
            return Err(Status::resource_exhausted(
                "too many readers of the catalog",
            ));
        }
        Ok(slot)
    }
}

/// A guard that counts one connected catalog reader toward the limit on readers.
struct ReaderSlot(Arc<ControllerMetrics>);

impl Drop for ReaderSlot {
    fn drop(&mut self) {
        self.0.catalog.readers.dec();
    }
}

/// Produces the stream of catalog updates for one reader.
struct CatalogFeed {
    consensus: Consensus<ReplicatedState>,
    freshness: Freshness,
    limits: pb::AccountLimits,
    metrics: Arc<ControllerMetrics>,
    /// The id of the reader.
    gateway: NodeId,
    /// Kinds of documents that the reader mirrors.
    kinds: BTreeSet<String>,
    updates: mpsc::Sender<Result<pb::CatalogUpdate, Status>>,
}

/// A part of a full snapshot, encoded.
enum SnapshotPart {
    Function(Bytes),
    Document(Bytes),
}

impl SnapshotPart {
    /// Adds the part to an update, and returns its size.
    fn push(self, update: &mut pb::CatalogUpdate) -> usize {
        let (all, bytes) = match self {
            Self::Function(bytes) => (&mut update.functions, bytes),
            Self::Document(bytes) => (&mut update.documents, bytes),
        };
        let size = bytes.len();
        all.push(bytes);
        size
    }
}

/// The error that ends a catalog stream because its reader has disconnected.
struct ReaderDisconnected;

/// The values last sent to a reader that are not part of the catalog, such as the controllers'
/// addresses. They need not be sent again after a new snapshot.
#[derive(Default)]
struct SentValues {
    controllers: Vec<String>,
    drain: bool,
    /// The log index of the newest update.
    index: u64,
}

impl SentValues {
    /// Adds the controllers' addresses and the drain flag to `update`, if they differ from the
    /// values last sent.
    fn add_changed(&mut self, addrs: Vec<String>, drain: bool, update: &mut pb::CatalogUpdate) {
        if !addrs.is_empty() && addrs != self.controllers {
            self.controllers.clone_from(&addrs);
            update.controllers = Some(pb::Controllers { addrs });
        }
        if drain != self.drain {
            self.drain = drain;
            update.drain = Some(drain);
        }
    }
}

impl CatalogFeed {
    async fn run(&self) {
        self.freshness.wait_for_initial_sync().await;
        // A controller that has not been added to the cluster yet has no state to serve. Close the
        // stream, so that the reader tries the next controller.
        if self.consensus.member_status() == MemberStatus::Unknown {
            return;
        }
        let mut sent = SentValues::default();
        while self.snapshot_and_changes(&mut sent).await.is_ok() {
            self.metrics.catalog.restarts.inc();
        }
    }

    async fn send(&self, update: pb::CatalogUpdate) -> Result<(), ReaderDisconnected> {
        self.updates
            .send(Ok(update))
            .await
            .map_err(|_| ReaderDisconnected)
    }

    /// Adds the controllers' addresses and the reader's drain flag to `update`, if they have
    /// changed.
    fn add_non_catalog_changes(&self, sent: &mut SentValues, update: &mut pb::CatalogUpdate) {
        let members = self.consensus.members();
        let all = members
            .voters
            .into_values()
            .chain(members.learners.into_values());
        let id = self.gateway;
        let drain = self
            .consensus
            .read(|m| m.state().nodes.is_drain_requested(ClusterRole::Gateway, id));
        sent.add_changed(all.collect(), drain, update);
    }

    /// Sends a full snapshot and then each change. Returns when the reader needs a new snapshot,
    /// because the change feed has dropped changes or the whole state was replaced.
    async fn snapshot_and_changes(&self, sent: &mut SentValues) -> Result<(), ReaderDisconnected> {
        let (index, mut changes, functions, workers, documents) = self.consensus.read(|m| {
            m.watch_kinds(&self.kinds);
            let (index, changes) = m.subscribe();
            let functions: Vec<FunctionDocument> = m
                .state()
                .functions
                .iter()
                .map(|f| FunctionDocument::new(f.clone()))
                .collect();
            let nodes = &m.state().nodes;
            let workers: Vec<(NodeId, RegisteredWorker, bool)> = nodes
                .workers()
                .map(|(id, w)| {
                    (
                        id,
                        w.clone(),
                        nodes.is_drain_requested(ClusterRole::Worker, id),
                    )
                })
                .collect();
            let documents: Vec<_> = m.state().documents.of_kinds(&self.kinds).collect();
            (index, changes, functions, workers, documents)
        });
        let mut update = pb::CatalogUpdate {
            index,
            restart: true,
            account_limits: Some(self.limits),
            ..pb::CatalogUpdate::default()
        };
        for (id, worker, drain) in workers {
            push_worker(&mut update, id, Some(&worker), drain);
        }
        let mut bytes = 0;
        // Consume the snapshot while sending it, so that its memory is not held for the life of the
        // stream, which may be weeks.
        let functions = functions
            .into_iter()
            .map(|function| SnapshotPart::Function(function.without_environments()));
        let documents = documents
            .into_iter()
            .map(|document| SnapshotPart::Document(encoded(&document)));
        for part in functions.chain(documents) {
            bytes += part.push(&mut update);
            if bytes >= UPDATE_BYTES {
                bytes = 0;
                let next = pb::CatalogUpdate {
                    index,
                    ..pb::CatalogUpdate::default()
                };
                self.send(std::mem::replace(&mut update, next)).await?;
            }
        }
        update.complete = true;
        sent.index = index;
        self.add_non_catalog_changes(sent, &mut update);
        self.send(update).await?;
        self.changes(&mut changes, sent).await
    }

    async fn changes(
        &self,
        changes: &mut broadcast::Receiver<CatalogChange>,
        sent: &mut SentValues,
    ) -> Result<(), ReaderDisconnected> {
        let mut idle = tokio::time::interval(IDLE);
        idle.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let first = tokio::select! {
                change = changes.recv() => match change {
                    Ok(change) => change,
                    Err(RecvError::Lagged(_) | RecvError::Closed) => return Ok(()),
                },
                _ = idle.tick() => {
                    // Read the applied index before checking that the change feed is empty, because
                    // all changes up to that index are then already in the feed. The applied index
                    // rises slightly after a change is published, so it may be below the index last
                    // sent.
                    let index = self.consensus.applied_index().max(sent.index);
                    if changes.is_empty() {
                        sent.index = index;
                        let behind = self.freshness.is_behind();
                        let mut update = pb::CatalogUpdate { index, behind, ..pb::CatalogUpdate::default() };
                        self.add_non_catalog_changes(sent, &mut update);
                        self.send(update).await?;
                    }
                    continue;
                }
            };
            let mut batch = ChangeBatch::default();
            let mut next = Ok(first);
            loop {
                match next {
                    Ok(CatalogChange::Restored) | Err(TryRecvError::Lagged(_)) => return Ok(()),
                    Ok(change) => self.push(&mut batch, change),
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
                if batch.bytes >= UPDATE_BYTES {
                    break;
                }
                next = changes.try_recv();
            }
            let mut update = batch.into_update();
            sent.index = update.index;
            self.add_non_catalog_changes(sent, &mut update);
            self.send(update).await?;
        }
    }

    /// Adds a catalog change to the batch. The batch keeps only the newest state of each function
    /// and worker.
    fn push(&self, batch: &mut ChangeBatch, change: CatalogChange) {
        match change {
            CatalogChange::Function {
                index,
                account,
                name,
                is_deleted,
            } => {
                batch.update.index = index;
                let function = self.consensus.read(|m| m.document(&account, &name));
                let document = function.map(|function| function.without_environments());
                batch.add(account, name, document, is_deleted);
            }
            CatalogChange::Document {
                index,
                account,
                key,
            } => {
                batch.update.index = index;
                if self.kinds.contains(&key.kind) {
                    let read =
                        |m: &ReplicatedState| m.state().documents.changed(&account, &key, index);
                    let document = encoded(&self.consensus.read(read));
                    batch.bytes += document.len();
                    batch.documents.insert((account, key), document);
                }
            }
            CatalogChange::Worker {
                index,
                id,
                worker,
                drain,
            } => {
                let update = &mut batch.update;
                update.index = index;
                update.workers.retain(|w| w.id != id.0);
                update.deleted_workers.retain(|w| *w != id.0);
                push_worker(update, id, worker.as_deref(), drain);
            }
            // Only the index is recorded here. The caller adds the flag that tells this reader to
            // drain.
            CatalogChange::Drain { index } => batch.update.index = index,
            // The caller handles a replaced state by sending a new snapshot.
            CatalogChange::Restored => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The operator may cancel a drain while the reader lags behind. The reader then misses that
    /// change and gets a new snapshot, and must still learn that the drain is over.
    #[test]
    fn a_draining_reader_is_notified_when_its_drain_is_undone() {
        let mut sent = SentValues::default();
        let mut note = |drain| {
            let mut update = pb::CatalogUpdate::default();
            sent.add_changed(vec!["c:1".to_owned()], drain, &mut update);
            (update.controllers.is_some(), update.drain)
        };
        assert_eq!(note(true), (true, Some(true)));
        assert_eq!(note(true), (false, None));
        assert_eq!(note(false), (false, Some(false)));
    }
}
