//! Requests for function logs on the workers. Each worker has the logs of its own invocations, so
//! all connected workers are queried, each with a deadline. A controller is queried too, for the
//! segments that workers have uploaded. If a worker is unreachable, only its newest events are
//! missing from the response, and this gateway logs that. If a connected worker fails, or the
//! segments cannot be read, a query fails.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, join, join_all};
use hearth_aws_protocol::ApiError;
use hearth_core::ids::{AccountId, NodeId, UnixMs};
use hearth_core::logs::{GroupName, StreamName};
use hearth_logstore::selection::StreamSelection;
use hearth_node::grpc::ClusterChannel;
use hearth_node::slots::{Slot, Slots};
use hearth_proto::internal::v1 as pb;
use hearth_routing::{ControllerClient, Dialer, DrainHandle, Invoker, MESSAGE_MAX_BYTES};
use parking_lot::Mutex;
use pb::function_logs_client::FunctionLogsClient;
use pb::segment_store_client::SegmentStoreClient;
use tonic::{Response, Status, Streaming};
use tracing::warn;

use super::merge::{self, EventBatch, EventSelection};
use super::sessions::SessionCounts;
use crate::codes;

/// The timeout for receiving a worker's whole list of groups or streams, and for each chunk of its
/// events. It is longer than the time for which a worker may queue the request for a read permit.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
/// The maximum number of pages of log events that this gateway builds concurrently. It limits
/// memory, because each page takes some megabytes.
const READS: usize = 16;
/// The time that a request waits for its permit to build a page.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of groups or streams that are read from one worker.
const LIST_MAX: usize = 100_000;

/// The timeout for the response of one controller about its segments.
const SEGMENTS_DEADLINE: Duration = Duration::from_secs(5);
/// The maximum size of a part of such a response.
const SEGMENTS_PART_BYTES: usize = 16 << 20;

/// The client for the segments at one controller.
pub type SegmentClient = SegmentStoreClient<ClusterChannel>;
type Client = FunctionLogsClient<ClusterChannel>;
/// A pending response from a worker.
type PendingResponse<P> = BoxFuture<'static, Result<Response<Streaming<P>>, Status>>;

/// A connected worker.
#[derive(Clone, Debug)]
pub(super) struct WorkerReader {
    pub(super) id: NodeId,
    pub(super) client: Client,
}

/// The clients for the workers' logs.
#[derive(Debug)]
pub struct LogReaders {
    invoker: Arc<Invoker>,
    controllers: Arc<ControllerClient>,
    dialer: Dialer,
    /// The gRPC channels for log requests, by worker. Invocations use separate channels, because a
    /// large page of logs would delay them.
    channels: Mutex<HashMap<NodeId, (String, ClusterChannel)>>,
    reads: Slots,
    /// Tells whether this node is draining. A draining node closes all Live Tail sessions.
    pub(super) drain: DrainHandle,
    /// The number of open Live Tail sessions of each account.
    pub(super) sessions: Arc<SessionCounts>,
}

/// The groups or streams that the workers have.
#[derive(Clone, Debug)]
pub(super) struct WorkerListing<T> {
    pub(super) found: Vec<T>,
    /// Whether all existing workers have responded, each with its complete list.
    pub(super) is_complete: bool,
    /// Whether the segments could not be read.
    pub(super) lacks_segments: bool,
    /// Whether a connected worker failed to return its list.
    pub(super) has_failed_worker: bool,
}

impl<T> WorkerListing<T> {
    /// Returns the entries for a response that lists them.
    pub(super) fn into_listed(self) -> Result<Vec<T>, ApiError> {
        if self.lacks_segments {
            return Err(segments_unavailable());
        }
        if self.has_failed_worker {
            return Err(worker_failed());
        }
        Ok(self.found)
    }

    fn extend(&mut self, other: Self) {
        self.found.extend(other.found);
        self.is_complete &= other.is_complete;
        self.lacks_segments |= other.lacks_segments;
        self.has_failed_worker |= other.has_failed_worker;
    }

    fn map<U>(self, read: impl FnMut(T) -> Option<U>) -> WorkerListing<U> {
        WorkerListing {
            found: self.found.into_iter().filter_map(read).collect(),
            is_complete: self.is_complete,
            lacks_segments: self.lacks_segments,
            has_failed_worker: self.has_failed_worker,
        }
    }
}

/// A group with events on a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WorkerLogGroup {
    pub(super) name: GroupName,
    pub(super) created_ms: u64,
    pub(super) bytes: u64,
    /// The worker's clock at the time of its response.
    pub(super) now_ms: u64,
}

/// A stream with events on a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WorkerLogStream {
    pub(super) name: StreamName,
    pub(super) first_event_ms: u64,
    pub(super) last_event_ms: u64,
    pub(super) last_ingested_ms: u64,
}

impl LogReaders {
    /// Creates the clients, without connecting.
    pub fn new(
        invoker: Arc<Invoker>,
        controllers: Arc<ControllerClient>,
        dialer: Dialer,
        drain: DrainHandle,
    ) -> Self {
        Self {
            invoker,
            controllers,
            dialer,
            channels: Mutex::default(),
            reads: Slots::new(READS),
            drain,
            sessions: Arc::default(),
        }
    }

    /// Queries the segments in the blob store through any controller.
    ///
    /// # Errors
    /// No controller responds in full.
    pub async fn segments<T, F>(&self, call: impl Fn(SegmentClient) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let call = |channel| {
            call(SegmentClient::new(channel).max_decoding_message_size(SEGMENTS_PART_BYTES))
        };
        let response = self.controllers.query(SEGMENTS_DEADLINE, call).await;
        response
            .inspect_err(|status| warn!(%status, "the records in the blob store cannot be read"))
    }

    /// Makes the workers flush the output of a group, and returns their entries for it.
    pub(super) async fn flush(
        &self,
        account: &AccountId,
        name: &GroupName,
    ) -> Result<Vec<WorkerLogGroup>, ApiError> {
        let request = pb::ListLogGroupsRequest {
            account: account.to_string(),
            name: name.to_string(),
            deleted: Vec::new(),
        };
        let _permit = self.permit(account).await?;
        Ok(self.worker_groups(account, &request).await.found)
    }

    async fn worker_groups(
        &self,
        account: &AccountId,
        request: &pb::ListLogGroupsRequest,
    ) -> WorkerListing<WorkerLogGroup> {
        let query = |mut client: Client| {
            let request = request.clone();
            async move { client.list_groups(request).await }.boxed()
        };
        self.list(account, query, with_clock).await.map(group_entry)
    }

    /// Returns the connected workers that may store the account's records.
    pub(super) fn readers(&self, account: &AccountId) -> Vec<WorkerReader> {
        let mut readers = self.all_readers();
        readers.retain(|reader| self.may_store(reader.id, Some(account)));
        readers
    }

    /// Whether a worker may get the account's records, and may respond to queries about them.
    /// `None` stands for all accounts.
    pub fn may_store(&self, worker: NodeId, account: Option<&AccountId>) -> bool {
        self.invoker.may_store_records(worker, account)
    }

    fn all_readers(&self) -> Vec<WorkerReader> {
        let channels = self.channels().into_iter();
        let readers = channels.map(|(id, channel)| WorkerReader {
            id,
            client: Client::new(channel).max_decoding_message_size(MESSAGE_MAX_BYTES),
        });
        readers.collect()
    }

    /// Whether `connected`, the number of connected workers, accounts for every worker that may
    /// store the account's records.
    pub fn covers_all_workers(&self, account: Option<&AccountId>, connected: usize) -> bool {
        let workers = self.invoker.addresses().into_iter();
        let expected = workers.filter(|(id, _)| self.may_store(*id, account));
        self.invoker.knows_all_workers() && connected >= expected.count()
    }

    /// Returns the channels to the connected workers.
    pub fn channels(&self) -> Vec<(NodeId, ClusterChannel)> {
        let workers = self.invoker.addresses();
        let mut channels = self.channels.lock();
        let known: BTreeSet<NodeId> = workers.iter().map(|(id, _)| *id).collect();
        channels.retain(|id, _| known.contains(id));
        let mut found = Vec::new();
        let connected = workers
            .into_iter()
            .filter_map(|(id, addr)| Some((id, addr?)));
        for (id, addr) in connected {
            let retained = channels.get(&id).filter(|(known, _)| *known == addr);
            let channel = match retained {
                Some((_, channel)) => channel.clone(),
                None => match self.dialer.logs(id, &addr) {
                    Ok(channel) => channel,
                    Err(status) => {
                        missing(id, &status);
                        continue;
                    }
                },
            };
            channels.insert(id, (addr, channel.clone()));
            found.push((id, channel));
        }
        found
    }

    /// Lists the account's log groups that have events, with one entry per group and worker. If
    /// `name` is given, only that group is listed. `deleted` passes on group deletions that the
    /// workers may not know of yet.
    pub(super) async fn groups(
        &self,
        account: &AccountId,
        name: Option<&GroupName>,
        deleted: &[(GroupName, u64)],
    ) -> Result<WorkerListing<WorkerLogGroup>, ApiError> {
        let deletion = |(name, deleted_ms): &(GroupName, u64)| pb::LogGroupDeletion {
            name: name.to_string(),
            deleted_ms: *deleted_ms,
        };
        let request = pb::ListLogGroupsRequest {
            account: account.to_string(),
            name: name.map(GroupName::to_string).unwrap_or_default(),
            deleted: deleted.iter().map(deletion).collect(),
        };
        let stored = |mut client: SegmentClient| {
            let request = request.clone();
            async move { client.list_groups(request).await }.boxed()
        };
        let _permit = self.permit(account).await?;
        let stored = self.list_stored(stored, with_clock);
        let (mut listed, stored) = join(self.worker_groups(account, &request), stored).await;
        // Most events are both on a worker and in a segment, so only the difference counts.
        let mut on_workers: HashMap<GroupName, u64> = HashMap::new();
        for group in &listed.found {
            *on_workers.entry(group.name.clone()).or_default() += group.bytes;
        }
        listed.extend(stored.map(|entry| {
            let mut group = group_entry(entry)?;
            let counted = on_workers.get(&group.name).copied().unwrap_or_default();
            // If the workers have more, the entry is left out, so that an upload changes nothing.
            group.bytes = group.bytes.checked_sub(counted)?;
            Some(group)
        }));
        Ok(listed)
    }

    /// Returns a group's streams with events, if their names start with `prefix`.
    pub(super) async fn streams(
        &self,
        account: &AccountId,
        group: &GroupName,
        prefix: &str,
        deleted_ms: u64,
    ) -> Result<WorkerListing<WorkerLogStream>, ApiError> {
        let request = pb::ListLogStreamsRequest {
            account: account.to_string(),
            group: group.to_string(),
            prefix: prefix.to_owned(),
            deleted_ms,
        };
        let query = |mut client: Client| {
            let request = request.clone();
            async move { client.list_streams(request).await }.boxed()
        };
        let stream = |found: pb::LogStreamSummary| {
            let name = found.name.parse().ok()?;
            Some(WorkerLogStream {
                name,
                first_event_ms: found.first_event_ms,
                last_event_ms: found.last_event_ms,
                last_ingested_ms: found.last_ingested_ms,
            })
        };
        let stored = |mut client: SegmentClient| {
            let request = request.clone();
            async move { client.list_streams(request).await }.boxed()
        };
        let entries = |part: pb::LogStreamsPart| part.streams;
        let _permit = self.permit(account).await?;
        let stored = self.list_stored(stored, entries);
        let (mut listed, stored) = join(self.list(account, query, entries), stored).await;
        listed.extend(stored);
        Ok(listed.map(stream))
    }

    /// Returns the entries of a controller's response.
    async fn list_stored<P, T>(
        &self,
        query: impl Fn(SegmentClient) -> PendingResponse<P>,
        entries: fn(P) -> Vec<T>,
    ) -> WorkerListing<T> {
        let call = |client| {
            let request = query(client);
            async move {
                let mut all = Vec::new();
                collect(request, entries, &mut all).await?;
                Ok(all)
            }
        };
        let stored = self.segments(call).await;
        let has_responded = stored.is_ok();
        // Harmless: `segments` logs the error, and `lacks_segments` fails the listing.
        let found = stored.unwrap_or_else(|_| Vec::new());
        WorkerListing {
            is_complete: has_responded && found.len() < LIST_MAX,
            lacks_segments: !has_responded,
            has_failed_worker: false,
            found,
        }
    }

    /// Returns the entries of all workers' responses.
    async fn list<P, T>(
        &self,
        account: &AccountId,
        query: impl Fn(Client) -> PendingResponse<P>,
        entries: fn(P) -> Vec<T>,
    ) -> WorkerListing<T> {
        let readers = self.readers(account);
        let is_missed = !self.covers_all_workers(Some(account), readers.len());
        let lists = readers
            .into_iter()
            .map(|reader| list_of(reader.id, query(reader.client), entries));
        let lists = join_all(lists).await;
        let is_complete = !is_missed && lists.iter().all(|list| list.is_complete);
        let has_failed_worker = lists.iter().any(|list| list.has_failed_worker);
        let found = lists.into_iter().flat_map(|list| list.found).collect();
        WorkerListing {
            found,
            is_complete,
            lacks_segments: false,
            has_failed_worker,
        }
    }

    /// Returns events in the requested order.
    pub(super) async fn read(
        &self,
        requested: &EventSelection<'_>,
    ) -> Result<EventBatch, ApiError> {
        self.search(requested, &[]).await
    }

    /// Returns the events that contain one of some texts. The nodes that store them do the search.
    pub(super) async fn search(
        &self,
        requested: &EventSelection<'_>,
        any_of: &[String],
    ) -> Result<EventBatch, ApiError> {
        let _permit = self.permit(requested.account).await?;
        merge::read(self, requested, any_of).await
    }

    async fn permit(&self, account: &AccountId) -> Result<Slot, ApiError> {
        let permit = self.reads.acquire(account.as_str());
        let permit = tokio::time::timeout(PERMIT_TIMEOUT, permit).await;
        permit.map_err(|_| ApiError::new(codes::THROTTLING, "Rate exceeded"))
    }

    /// Makes all workers delete the events before a time.
    pub(super) async fn delete(&self, account: &AccountId, name: &GroupName, at: UnixMs) {
        let request = pb::DeleteLogGroupRequest {
            account: account.to_string(),
            name: name.to_string(),
            deleted_ms: at.0,
        };
        // A reserved worker may have events from before its reservation.
        let deleting = self.all_readers().into_iter();
        join_all(deleting.map(|reader| delete_at(reader, request.clone()))).await;
    }
}

/// Pairs each group in a worker's response with the worker's current time.
fn with_clock(part: pb::LogGroupsPart) -> Vec<(pb::LogGroupSummary, u64)> {
    let now_ms = part.now_ms;
    let groups = part.groups.into_iter();
    groups.map(|group| (group, now_ms)).collect()
}

fn group_entry(entry: (pb::LogGroupSummary, u64)) -> Option<WorkerLogGroup> {
    let (found, now_ms) = entry;
    Some(WorkerLogGroup {
        name: found.name.parse().ok()?,
        created_ms: found.created_ms,
        bytes: found.bytes,
        now_ms,
    })
}

/// Adds the entries of a response to `all`, up to the limit of a list.
async fn collect<P, T>(
    request: PendingResponse<P>,
    entries: fn(P) -> Vec<T>,
    all: &mut Vec<T>,
) -> Result<(), Status> {
    let mut parts = request.await?.into_inner();
    while all.len() < LIST_MAX
        && let Some(part) = parts.message().await?
    {
        all.extend(entries(part));
    }
    Ok(())
}

/// Returns one worker's list.
async fn list_of<P, T>(
    worker: NodeId,
    request: PendingResponse<P>,
    entries: fn(P) -> Vec<T>,
) -> WorkerListing<T> {
    let mut all = Vec::new();
    let listing = collect(request, entries, &mut all);
    let listed = with_deadline(listing).await;
    if let Err(status) = &listed {
        missing(worker, status);
    }
    WorkerListing {
        is_complete: listed.is_ok() && all.len() < LIST_MAX,
        lacks_segments: false,
        has_failed_worker: listed.as_ref().is_err_and(merge::is_query_failure),
        found: all,
    }
}

async fn delete_at(mut reader: WorkerReader, request: pb::DeleteLogGroupRequest) {
    if let Err(status) = with_deadline(reader.client.delete_group(request)).await {
        missing(reader.id, &status);
    }
}

/// Returns the error for a query that a connected worker did not complete.
pub(super) fn worker_failed() -> ApiError {
    ApiError::new(
        codes::SERVICE_UNAVAILABLE,
        "A worker did not respond in full. Try again.",
    )
}

/// Returns the error for a query whose records in the blob store cannot be read.
pub fn segments_unavailable() -> ApiError {
    ApiError::service_unavailable(
        "The records in the cluster's blob store cannot be read now. Try again.",
    )
}

/// Waits for a worker's response for at most [`DEADLINE`].
pub(super) async fn with_deadline<T>(
    response: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    hearth_node::grpc::with_deadline(response, DEADLINE).await
}

/// Logs that a worker's data is missing from a response.
pub(super) fn missing(worker: NodeId, status: &Status) {
    warn!(%worker, %status, "a response lacks the log events of one worker");
}

/// Converts a selection of log streams to its protobuf message.
pub(super) fn streams_to_proto(streams: &StreamSelection) -> pb::LogStreams {
    let texts =
        |names: &mut dyn Iterator<Item = &StreamName>| names.map(StreamName::to_string).collect();
    match streams {
        StreamSelection::All => pb::LogStreams::default(),
        StreamSelection::Named(names) => pb::LogStreams {
            names: texts(&mut names.iter()),
            prefixes: Vec::new(),
        },
        StreamSelection::Prefixed(prefixes) => pb::LogStreams {
            names: Vec::new(),
            prefixes: texts(&mut prefixes.iter()),
        },
    }
}

#[cfg(test)]
mod tests {
    use hearth_kit::Mirror;
    use hearth_logstore::page::EventPosition;
    use hearth_node::NodeEnv;
    use hearth_node::grpc::ClusterIdentity;
    use hearth_node::health::Health;
    use hearth_node::metrics::Metrics;
    use hearth_node::shutdown::Shutdown;
    use hearth_routing::{Routing, RoutingConfig};

    use super::*;

    #[tokio::test]
    async fn a_gateway_that_knows_no_workers_yet_does_not_say_that_there_are_no_logs() {
        let node_env = NodeEnv::system();
        let dialer = Dialer::new(node_env.net.clone(), ClusterIdentity::unknown());
        let health = Health::default();
        let routing = Routing::new(RoutingConfig {
            node_id: NodeId(9),
            region: "us-east-1".into(),
            controllers: &[],
            control_timeout: DEADLINE,
            queue_timeout: DEADLINE,
            mirror: Arc::new(Mirror::new([])),
            to_controllers: dialer.clone(),
            to_workers: dialer.clone(),
            node_env: &node_env,
            health: &health,
            shutdown: &Shutdown::new(health.clone()),
            metrics: &Metrics::new("gateway"),
        });
        let routing = routing.unwrap();
        let readers = LogReaders::new(
            routing.functions.invoker,
            routing.controllers,
            dialer,
            routing.drain,
        );
        let account = "000000000000".parse().unwrap();
        let listed = readers.groups(&account, None, &[]).await.unwrap();
        assert!(!listed.is_complete);
        // It knows no controller either, so queries fail.
        assert_eq!(listed.into_listed().unwrap_err().status(), 503);
        let selection = EventSelection {
            account: &account,
            group: &"g".parse().unwrap(),
            streams: &StreamSelection::All,
            bounds: EventPosition::FIRST..EventPosition::start_of(1_000),
            is_ascending: true,
            count: 1,
            ingested_from_ms: 0,
        };
        assert_eq!(readers.read(&selection).await.unwrap_err().status(), 503);
    }
}
