//! Reads and writes metric values, which are stored on the workers. A write goes to one worker, so
//! a read queries all workers, and the uploaded segments of those that do not respond. A read also
//! includes the values that this gateway has counted but not yet written to a worker.
//!
//! Without workers, as in tests, the node's own counters keep all values.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, join_all, select};
use hearth_core::ids::{AccountId, NodeId};
use hearth_core::metrics::{self, Metric, MetricListQuery, MetricRow, Point, Query};
use hearth_kit::{BackgroundTaskFuture, Context, Counters, Error};
use hearth_logs::{LogReaders, SegmentClient, segments_unavailable};
use hearth_node::grpc::ClusterChannel;
use hearth_proto::internal::v1 as pb;
use pb::metric_store_client::MetricStoreClient;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::{Code, Response, Status, Streaming};
use tracing::warn;

use crate::model::codes;

/// The interval at which this gateway writes its counted metric values to the workers.
const WRITE_EVERY: Duration = Duration::from_secs(10);
/// The timeout for a worker's response.
const DEADLINE: Duration = Duration::from_secs(5);
/// The maximum number of metric values in one request to a worker.
const PART: usize = 5_000;
/// The maximum size of a response chunk, in bytes. Workers send far smaller chunks.
const PART_MAX_BYTES: usize = 16 << 20;

/// The client for a worker's metrics and usage.
pub type Client = MetricStoreClient<ClusterChannel>;

/// Returns the clients of the connected workers. `None`: the node has no workers at all.
pub fn workers(cx: &Context) -> Option<Vec<(NodeId, Client)>> {
    let readers = cx.platform.parts().get::<LogReaders>()?;
    let channels = readers.channels().into_iter();
    let clients = channels.map(|(id, channel)| {
        let client = Client::new(channel).max_decoding_message_size(PART_MAX_BYTES);
        (id, client)
    });
    Some(clients.collect())
}

/// Whether a worker may get the account's values and report them. `None` stands for all accounts.
pub fn may_store(cx: &Context, worker: NodeId, account: Option<&AccountId>) -> bool {
    let readers = cx.platform.parts().get::<LogReaders>();
    readers.is_some_and(|readers| readers.may_store(worker, account))
}

/// Waits for a response until the deadline.
///
/// # Errors
/// The worker rejects the request, or the deadline expires.
pub async fn with_deadline<T>(
    cx: &Context,
    request: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match select(pin!(request), pin!(cx.platform.wait(DEADLINE))).await {
        Either::Left((response, _)) => response,
        Either::Right(_) => Err(Status::deadline_exceeded("no response in time")),
    }
}

fn written(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("points and queries have only strings as keys")
}

/// Stores the values of one namespace. When this returns, a worker has them in its files.
///
/// # Errors
/// There is no capacity for new metrics, or no worker responds.
pub(crate) async fn add(cx: &Context, points: &[Point]) -> Result<(), Error> {
    let Some(mut workers) = workers(cx) else {
        cx.part::<Counters>().with(|table| {
            points.iter().for_each(|point| {
                table.add(cx.account(), point);
            });
        });
        return Ok(());
    };
    workers.retain(|(id, _)| may_store(cx, *id, Some(cx.account())));
    let namespace = points.first().map(|point| &point.metric.namespace);
    let rank = |id: NodeId| {
        let mut hasher = DefaultHasher::new();
        (cx.account().as_str(), namespace, id.0).hash(&mut hasher);
        hasher.finish()
    };
    // The workers are ordered by a hash of the account and the namespace. So a namespace prefers
    // the same worker each time, and its metrics are spread over few workers.
    workers.sort_by_key(|(id, _)| rank(*id));
    for part in points.chunks(PART) {
        append(cx, workers.clone(), part).await?;
    }
    Ok(())
}

async fn append(cx: &Context, workers: Vec<(NodeId, Client)>, part: &[Point]) -> Result<(), Error> {
    let request = pb::AppendMetricsRequest {
        account: cx.account().to_string(),
        points: written(&part).into(),
    };
    for (id, mut client) in workers {
        match with_deadline(cx, client.append(request.clone())).await {
            Ok(reply) if reply.get_ref().rejected_count == 0 => return Ok(()),
            Ok(reply) => {
                let rejected = reply.get_ref().rejected_count;
                let text = format!(
                    "The metric limit is reached, so {rejected} values of new metrics were rejected. Use fewer dimension values."
                );
                return Err(Error::new(codes::LIMIT_EXCEEDED_FAULT, text));
            }
            Err(status) => warn!(worker = %id, %status, "a worker took no metrics"),
        }
    }
    let text = "No worker takes metrics now. Try again.";
    Err(Error::new(codes::SERVICE_UNAVAILABLE, text))
}

/// Writes what this gateway has counted to the workers. Values that no worker accepts are kept for
/// the next time.
async fn write_counters(cx: &Context) {
    let Some(counters) = cx.platform.parts().get::<Counters>() else {
        return;
    };
    if workers(cx).is_none_or(|workers| workers.is_empty()) {
        return;
    }
    for (account, points) in counters.take() {
        let mut namespaces: BTreeMap<String, Vec<Point>> = BTreeMap::new();
        for point in points {
            let namespace = point.metric.namespace.clone();
            namespaces.entry(namespace).or_default().push(point);
        }
        let owner = cx.in_account(&account);
        for points in namespaces.into_values() {
            match add(&owner, &points).await {
                Ok(()) => {}
                Err(error) if error.code() == codes::LIMIT_EXCEEDED_FAULT => {
                    warn!(%account, %error, "counted values are lost");
                }
                // Harmless: the values return to the table, and the next round stores them.
                Err(_) => counters.with(|table| {
                    points.iter().for_each(|point| {
                        table.add(&account, point);
                    });
                }),
            }
        }
    }
}

/// Periodically writes this gateway's counters.
pub(crate) fn write_periodically(cx: Context) -> BackgroundTaskFuture {
    Box::pin(async move {
        loop {
            cx.platform.wait(WRITE_EVERY).await;
            write_counters(&cx).await;
        }
    })
}

/// A query that workers and segments both serve.
#[derive(Clone, Copy, Debug)]
pub enum QueryKind {
    Values,
    Listing,
    Usage,
}

/// The responses of the workers and of the segments, in which each value is once.
#[derive(Debug)]
pub struct Responses<T> {
    pub found: Vec<T>,
    /// Whether each worker's values are included, from the worker itself or from its uploads.
    pub is_complete: bool,
    /// Whether a worker's part is missing because it is too large.
    pub is_too_large: bool,
}

/// The response of one worker or controller.
struct NodeResponse<T> {
    found: Vec<T>,
    /// The id of the worker's database.
    source: u64,
    is_incomplete: bool,
}

/// Reads the chunks of a response.
async fn collect<T: DeserializeOwned>(
    response: Response<Streaming<pb::MetricsPart>>,
) -> Result<NodeResponse<T>, Status> {
    let mut parts = response.into_inner();
    let mut all = NodeResponse {
        found: Vec::new(),
        source: 0,
        is_incomplete: false,
    };
    while let Some(part) = parts.message().await? {
        all.source = part.source;
        all.is_incomplete |= part.is_incomplete;
        let part: Vec<T> = serde_json::from_slice(&part.content)
            .map_err(|error| Status::data_loss(error.to_string()))?;
        all.found.extend(part);
    }
    Ok(all)
}

async fn query_worker<T: DeserializeOwned>(
    mut client: Client,
    kind: QueryKind,
    request: pb::SegmentQuery,
) -> Result<NodeResponse<T>, Status> {
    let pb::SegmentQuery { account, query, .. } = request;
    let response = match kind {
        QueryKind::Values => client.read(pb::ReadMetricsRequest { account, query }).await,
        QueryKind::Listing => {
            let listing = query;
            client
                .list(pb::ListMetricsRequest { account, listing })
                .await
        }
        QueryKind::Usage => client.usage(pb::UsageRequest { query }).await,
    };
    collect(response?).await
}

async fn query_segments<T: DeserializeOwned>(
    mut client: SegmentClient,
    kind: QueryKind,
    request: pb::SegmentQuery,
) -> Result<NodeResponse<T>, Status> {
    let response = match kind {
        QueryKind::Values => client.read_metrics(request).await,
        QueryKind::Listing => client.list_metrics(request).await,
        QueryKind::Usage => client.usage(request).await,
    };
    collect(response?).await
}

/// Queries the workers, and then the segments of all workers that did not respond or no longer
/// exist. Returns `None` if the node has no workers at all. `account` is the one that the query is
/// about, or `None` for all accounts.
///
/// # Errors
/// The segments cannot be read, or too many of their records match.
pub async fn query_all<T: DeserializeOwned>(
    cx: &Context,
    account: Option<&AccountId>,
    kind: QueryKind,
    query: &impl Serialize,
) -> Result<Option<Responses<T>>, Error> {
    let Some((readers, mut workers)) = cx.platform.parts().get::<LogReaders>().zip(workers(cx))
    else {
        return Ok(None);
    };
    // The uploaded segments stand in for the other workers.
    workers.retain(|(id, _)| readers.may_store(*id, account));
    let mut request = pb::SegmentQuery {
        account: cx.account().to_string(),
        query: written(query).into(),
        live_sources: Vec::new(),
    };
    let mut all = Responses {
        found: Vec::new(),
        is_complete: readers.covers_all_workers(account, workers.len()),
        is_too_large: false,
    };
    let requests = workers.into_iter().map(|(id, client)| {
        let response = query_worker::<T>(client, kind, request.clone());
        async move { (id, with_deadline(cx, response).await) }
    });
    let responses = join_all(requests).await;
    for (id, response) in responses {
        match response {
            Ok(NodeResponse { found, source, .. }) => {
                all.found.extend(found);
                request.live_sources.push(source);
            }
            Err(status) => {
                warn!(worker = %id, %status, "a response lacks the newest values of one worker");
                all.is_complete = false;
                all.is_too_large |= status.code() == Code::ResourceExhausted;
            }
        }
    }
    let stored = readers.segments(|client| query_segments::<T>(client, kind, request.clone()));
    match stored.await {
        Ok(stored) => {
            all.found.extend(stored.found);
            all.is_complete = !stored.is_incomplete;
        }
        Err(status) if status.code() == Code::ResourceExhausted => {
            let text = "The response is too large. Request a shorter time.";
            return Err(Error::validation(text));
        }
        Err(_) => return Err(segments_unavailable()),
    }
    Ok(Some(all))
}

/// Returns the values that match a query, by metric and time, and whether they are complete.
pub(crate) async fn read(cx: &Context, query: &Query) -> Result<(Vec<MetricRow>, bool), Error> {
    let counters = cx.part::<Counters>();
    let local = counters.with(|table| table.read(cx.account(), query));
    let Some(all) =
        query_all::<MetricRow>(cx, Some(cx.account()), QueryKind::Values, query).await?
    else {
        return Ok((local, true));
    };
    let rows = metrics::merge(all.found.into_iter().chain(local));
    Ok((rows, all.is_complete))
}

/// Returns the metrics that match a query, sorted by their keys.
pub(crate) async fn list(cx: &Context, listing: &MetricListQuery) -> Result<Vec<Metric>, Error> {
    let counters = cx.part::<Counters>();
    let local = counters.with(|table| table.list(cx.account(), listing));
    let Some(all) =
        query_all::<Metric>(cx, Some(cx.account()), QueryKind::Listing, listing).await?
    else {
        return Ok(local);
    };
    let found = all.found.into_iter().chain(local);
    let sorted: BTreeMap<String, Metric> = found.map(|metric| (metric.key(), metric)).collect();
    Ok(sorted.into_values().take(listing.limit).collect())
}
