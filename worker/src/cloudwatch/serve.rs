//! The service with which gateways add metrics to this worker and read them. Responses are streamed
//! in parts.

use std::sync::Arc;

use bytes::Bytes;
use hearth_core::ids::AccountId;
use hearth_core::metrics::{MetricListQuery, Point, Query};
use hearth_core::usage::{self, UsageRecord};
use hearth_node::blocking;
use hearth_node::grpc::ServerOptions;
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use pb::metric_store_server::{MetricStore, MetricStoreServer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::{Request, Response, Status};
use tracing::warn;

use super::store::MetricDatabase;
use super::usage::ROWS_MAX;
use crate::pool::Engine;

/// The maximum number of values or metrics in one part of a streamed response. A metric has up to
/// 40 kB of dimensions, and a part must fit in a gRPC message.
const PART: usize = 100;

/// The gRPC service.
#[derive(Debug)]
pub(crate) struct MetricService(Arc<Engine>);

impl MetricService {
    pub(crate) fn server(engine: Arc<Engine>, options: &ServerOptions) -> MetricStoreServer<Self> {
        let largest = options.max_message_size.as_usize();
        MetricStoreServer::new(Self(engine))
            .max_decoding_message_size(largest)
            .max_encoding_message_size(largest)
    }

    fn source(&self) -> u64 {
        let store = self.0.measured().store.as_ref();
        store.map_or(0, |store| store.source)
    }

    /// Runs work with the store on a thread that may block. `None`: this worker stores no metrics.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&MetricDatabase) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<Option<T>, Status> {
        let Some(store) = self.0.measured().store.clone() else {
            return Ok(None);
        };
        let done = blocking::run(move || work(&store)).await;
        let done = done.map_err(|error| Status::internal(error.to_string()))?;
        done.map(Some).map_err(|error| {
            warn!(%error, "the worker's metrics database failed");
            Status::unavailable("the worker's metrics database failed")
        })
    }
}

fn account(text: &str) -> Result<AccountId, Status> {
    let parsed = text.parse();
    parsed.map_err(|_| Status::invalid_argument("the account id must have 12 digits"))
}

fn parse<T: DeserializeOwned>(content: &Bytes) -> Result<T, Status> {
    let parsed = serde_json::from_slice(content);
    parsed.map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Streams a list as a response, split into parts. There is at least one, so that the gateway learns
/// the `source` and does not count its uploaded values again.
fn parts<T: Serialize>(all: &[T], source: u64) -> Response<ResponseStream<pb::MetricsPart>> {
    let parts: Vec<_> = all
        .chunks(PART)
        .chain(all.is_empty().then_some(all))
        .map(|part| match serde_json::to_vec(part) {
            Ok(content) => Ok(pb::MetricsPart {
                content: content.into(),
                source,
                is_incomplete: false,
            }),
            Err(error) => Err(Status::internal(error.to_string())),
        })
        .collect();
    Response::new(Box::pin(futures::stream::iter(parts)))
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl MetricStore for MetricService {
    async fn append(
        &self,
        request: Request<pb::AppendMetricsRequest>,
    ) -> Result<Response<pb::AppendMetricsReply>, Status> {
        let request = request.into_inner();
        let account = account(&request.account)?;
        let points: Vec<Point> = parse(&request.points)?;
        let now_s = self.0.node_env.clock.unix_ms() / 1_000;
        let rejected = self.run(move |store| store.add(&account, &points, now_s));
        let rejected = rejected.await?;
        let rejected =
            rejected.ok_or_else(|| Status::unavailable("this worker does not store metrics"))?;
        self.0.upload_if_draining().await;
        Ok(Response::new(pb::AppendMetricsReply {
            rejected_count: rejected,
        }))
    }

    async fn read(
        &self,
        request: Request<pb::ReadMetricsRequest>,
    ) -> Result<Response<ResponseStream<pb::MetricsPart>>, Status> {
        let request = request.into_inner();
        let account = account(&request.account)?;
        let query: Query = parse(&request.query)?;
        self.0.write_for_reader().await;
        let rows = self.run(move |store| store.read(&account, &query)).await?;
        Ok(parts(&rows.unwrap_or_default(), self.source()))
    }

    async fn list(
        &self,
        request: Request<pb::ListMetricsRequest>,
    ) -> Result<Response<ResponseStream<pb::MetricsPart>>, Status> {
        let request = request.into_inner();
        let account = account(&request.account)?;
        let listing: MetricListQuery = parse(&request.listing)?;
        self.0.write_for_reader().await;
        let found = self.run(move |store| store.list(&account, &listing));
        Ok(parts(&found.await?.unwrap_or_default(), self.source()))
    }

    async fn add_usage(
        &self,
        request: Request<pb::AddUsageRequest>,
    ) -> Result<Response<pb::AddUsageReply>, Status> {
        let used: Vec<UsageRecord> = parse(&request.into_inner().records)?;
        let usage = self.0.measured().usage.clone();
        let usage = usage.ok_or_else(|| Status::unavailable("this worker does not store usage"))?;
        let added = blocking::run(move || usage.add(&used)).await;
        if added.map_err(|error| Status::internal(error.to_string()))? {
            self.0.upload_if_draining().await;
            Ok(Response::new(pb::AddUsageReply {}))
        } else {
            // On this error the gateway keeps the usage records, and may send them to another
            // worker.
            Err(Status::unavailable("usage cannot be written"))
        }
    }

    async fn usage(
        &self,
        request: Request<pb::UsageRequest>,
    ) -> Result<Response<ResponseStream<pb::MetricsPart>>, Status> {
        let query: usage::Query = parse(&request.into_inner().query)?;
        self.0.write_usage().await;
        let Some(usage) = self.0.measured().usage.clone() else {
            return Ok(parts::<UsageRecord>(&[], 0));
        };
        let source = usage.source;
        let read = blocking::run(move || usage.read(&query)).await;
        let read = read.map_err(|error| Status::internal(error.to_string()))?;
        let used = read.map_err(|error| {
            warn!(%error, "usage cannot be read");
            Status::unavailable("usage cannot be read")
        })?;
        if used.len() > ROWS_MAX {
            Err(Status::resource_exhausted("the usage has too many parts"))
        } else {
            Ok(parts(&used, source))
        }
    }
}
