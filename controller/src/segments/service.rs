//! The gRPC service through which workers upload segments and gateways query them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::stream::{self, StreamExt as _};
use hearth_core::ids::AccountId;
use hearth_logstore::segment::{MAX_BYTES, SegmentKind};
use hearth_node::slots::{Slot, Slots};
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::segment_store_server::{self, SegmentStoreServer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::{Request, Response, Status};

use super::totals::QueryResult;
use super::{SegmentChange, SegmentStore, logs, unavailable};
use crate::api::authorizer::{WorkerAccess, authorize, calling_worker};
use crate::blobs::shares::{NewBlob, UploadShares};

/// The maximum number of entries in a part of a response. A metric has up to 40 kB.
const PART: usize = 100;
/// The maximum number of concurrent queries. A reader of events buffers up to 10 MB.
const QUERIES: usize = 32;
/// The fraction of `account_size` that an account may upload in a minute. Deleted blobs stay for an
/// hour, so this bounds the space that a flood takes.
const MINUTES: u64 = 60;
/// The bytes that an account may upload in a minute, however small `account_size` is. A worker
/// repeats its whole batch of about 8 MiB after a rejection, so a batch must fit.
const MINUTE_LEAST_BYTES: u64 = 32 << 20;

#[derive(Debug)]
pub(crate) struct SegmentService {
    store: Arc<SegmentStore>,
    queries: Slots,
    uploads: Mutex<UploadCounts>,
    /// `None` if the blobs are not on the controllers' disks.
    shares: Option<UploadShares>,
}

/// The bytes that accounts have uploaded in the current minute.
#[derive(Debug, Default)]
struct UploadCounts {
    minute: u64,
    bytes: BTreeMap<(AccountId, SegmentKind), u64>,
}

fn account(text: &str) -> Result<AccountId, Status> {
    let parsed = text.parse();
    parsed.map_err(|_| Status::invalid_argument("malformed account"))
}

fn parse<T: DeserializeOwned>(query: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(query).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn parts<S, T: Send + 'static>(all: &[S], part: impl Fn(&[S]) -> T) -> Response<ResponseStream<T>> {
    let parts: Vec<_> = all.chunks(PART).map(part).map(Ok).collect();
    Response::new(stream::iter(parts).boxed())
}

fn json_part<T: Serialize>(part: &[T]) -> pb::MetricsPart {
    pb::MetricsPart {
        content: serde_json::to_vec(part)
            .expect("metrics and usage have no failing serializers")
            .into(),
        source: 0,
        is_incomplete: false,
    }
}

/// Returns the parts of a response. An empty one follows if a lost segment is missing from it.
fn total_parts<T: Serialize>(
    totals: &QueryResult<Vec<T>>,
) -> Response<ResponseStream<pb::MetricsPart>> {
    let marker = pb::MetricsPart {
        is_incomplete: true,
        ..json_part::<T>(&[])
    };
    let marker = stream::iter(totals.is_incomplete.then_some(Ok(marker)));
    parts(&totals.found, json_part).map(|parts| parts.chain(marker).boxed())
}

impl SegmentService {
    pub(crate) fn server(
        store: Arc<SegmentStore>,
        shares: Option<UploadShares>,
    ) -> SegmentStoreServer<Self> {
        let service = Self {
            store,
            queries: Slots::new(QUERIES),
            uploads: Mutex::default(),
            shares,
        };
        SegmentStoreServer::new(service).max_decoding_message_size(MAX_BYTES)
    }

    /// Waits for a turn, and until this controller knows all segments that were committed before.
    async fn begin_query(&self, account: &AccountId) -> Result<Slot, Status> {
        let permit = self.queries.acquire(account.as_str()).await;
        let consensus = &self.store.consensus;
        consensus.read_index().await.map_err(unavailable)?;
        Ok(permit)
    }

    /// Adds to an account's uploads of this minute. Returns whether it is still below its limit.
    fn count_upload(&self, account: &AccountId, kind: SegmentKind, bytes: u64) -> bool {
        let minute = self.store.clock.monotonic_ms() / 60_000;
        let mut uploads = self.uploads.lock();
        if std::mem::replace(&mut uploads.minute, minute) != minute {
            uploads.bytes.clear();
        }
        let uploaded = uploads.bytes.entry((account.clone(), kind)).or_default();
        *uploaded += bytes;
        let limit = (self.store.options.account_size.0 / MINUTES).max(MINUTE_LEAST_BYTES);
        kind == SegmentKind::Usage || *uploaded < limit
    }
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl segment_store_server::SegmentStore for SegmentService {
    async fn upload(
        &self,
        request: Request<pb::UploadSegmentRequest>,
    ) -> Result<Response<pb::UploadSegmentReply>, Status> {
        let worker = calling_worker(&request);
        let request = request.into_inner();
        let account = account(&request.account)?;
        authorize(
            &self.store.consensus,
            worker,
            WorkerAccess::Upload(&account),
        )
        .await?;
        let mut kinds = SegmentKind::ALL.into_iter();
        let kind = kinds.find(|kind| kind.name() == request.kind);
        let kind = kind.ok_or_else(|| Status::invalid_argument("unknown kind of segment"))?;
        if kind == SegmentKind::Logs && self.store.full_accounts.lock().contains(&account) {
            return Err(Status::resource_exhausted(format!(
                "the logs of account {account} have no space left: raise [segments] \
                 account_size and max_size"
            )));
        }
        if !self.count_upload(&account, kind, 0) {
            return Err(Status::resource_exhausted(
                "the account has uploaded a sixtieth of [segments] account_size in this minute",
            ));
        }
        let blob = NewBlob {
            account: &account,
            digest: None,
            bytes: request.content.len() as u64,
        };
        let shares = self.shares.as_ref().filter(|_| kind != SegmentKind::Usage);
        let upload = shares.map(|shares| shares.admit(blob, BTreeMap::new()));
        let _upload = upload.transpose().map_err(|_| {
            Status::resource_exhausted("the account has used its share of the controller's disk")
        })?;
        let info = self.store.put(kind, request.content).await?;
        self.count_upload(&account, kind, info.stored_bytes);
        let change = SegmentChange {
            account: &account,
            kind,
            removed: &[],
            added: Some(info),
        };
        self.store.commit(change).await?;
        Ok(Response::new(pb::UploadSegmentReply {}))
    }

    async fn list_groups(
        &self,
        request: Request<pb::ListLogGroupsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogGroupsPart>>, Status> {
        let request = request.into_inner();
        let account = account(&request.account)?;
        let name = Some(request.name.as_str()).filter(|name| !name.is_empty());
        let _permit = self.begin_query(&account).await?;
        let groups = self.store.groups(&account, name).await?;
        Ok(parts(&groups, |groups| pb::LogGroupsPart {
            groups: groups.to_vec(),
            now_ms: 0,
        }))
    }

    async fn list_streams(
        &self,
        request: Request<pb::ListLogStreamsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogStreamsPart>>, Status> {
        let request = request.into_inner();
        let account = account(&request.account)?;
        let _permit = self.begin_query(&account).await?;
        let streams = self.store.streams(&account, &request).await?;
        Ok(parts(&streams, |streams| pb::LogStreamsPart {
            streams: streams.to_vec(),
        }))
    }

    async fn read(
        &self,
        request: Request<pb::ReadLogEventsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogEventsPart>>, Status> {
        let request = request.into_inner();
        let account = account(&request.account)?;
        let permit = self.begin_query(&account).await?;
        let parts = logs::read(Arc::clone(&self.store), &account, request)?;
        let parts = parts.inspect(move |_| {
            let _held = &permit;
        });
        Ok(Response::new(parts.boxed()))
    }

    async fn read_metrics(
        &self,
        request: Request<pb::SegmentQuery>,
    ) -> Result<Response<ResponseStream<pb::MetricsPart>>, Status> {
        let request = request.into_inner();
        let (account, query) = (account(&request.account)?, parse(&request.query)?);
        let _permit = self.begin_query(&account).await?;
        let live = request.live_sources;
        let rows = self.store.metric_rows(&account, query, live).await?;
        Ok(total_parts(&rows))
    }

    async fn list_metrics(
        &self,
        request: Request<pb::SegmentQuery>,
    ) -> Result<Response<ResponseStream<pb::MetricsPart>>, Status> {
        let request = request.into_inner();
        let (account, listing) = (account(&request.account)?, parse(&request.query)?);
        let _permit = self.begin_query(&account).await?;
        let live = request.live_sources;
        let metrics = self.store.metrics(&account, &listing, live).await?;
        Ok(parts(&metrics, json_part))
    }

    async fn usage(
        &self,
        request: Request<pb::SegmentQuery>,
    ) -> Result<Response<ResponseStream<pb::MetricsPart>>, Status> {
        let request = request.into_inner();
        let query = parse(&request.query)?;
        let _permit = self.begin_query(&AccountId::platform()).await?;
        let used = self.store.usage(&query, request.live_sources).await?;
        Ok(total_parts(&used))
    }
}
