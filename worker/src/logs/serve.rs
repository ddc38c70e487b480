//! The service with which gateways read functions' logs from this worker. Responses are streamed in
//! parts ([`parts`](super::parts)). A slow client delays only its own reader, and a client that
//! disconnects cancels it.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::ids::AccountId;
use hearth_core::logs::GroupName;
use hearth_logstore::{LogStore, StreamSummary, Subscription, TailMessage, TextSearch};
use hearth_node::blocking;
use hearth_node::grpc::ServerOptions;
use hearth_node::slots::{Slot, Slots};
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use pb::function_logs_server::{FunctionLogs, FunctionLogsServer};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status};

use super::parts::{PartSender, READS_MAX, permit, read, send_part, too_many_readers};
use super::{convert, tail};
use crate::pool::Engine;

/// The maximum number of concurrent log readers, enough for four gateways that each read at their
/// own limit. Between its steps a reader holds one or two megabytes of events in memory, or 16 if
/// clocks were set back. A reader above the limit is rejected instead of queued, because readers
/// wait for each other and could deadlock.
const READERS: usize = 64;
/// The maximum number of concurrent requests that tail log groups.
const TAILS: usize = 64;
/// The maximum wait for output that sandboxes have not sent to the store yet.
const SETTLED_WITHIN: Duration = Duration::from_secs(1);

/// The maximum number of parts queued for sending.
const PARTS: usize = 2;
/// The maximum number of groups or streams in a part. A name has up to 2 KB.
const PART_NAMES: usize = 500;

/// The gRPC service through which gateways read the logs stored on this worker.
#[derive(Debug)]
pub(crate) struct LogService {
    engine: Arc<Engine>,
    tasks: TaskTracker,
    /// The token that is cancelled when the worker has drained. The streams then close.
    token: CancellationToken,
    /// The permits for blocking work.
    permits: Slots,
    readers: Slots,
    tails: Slots,
}

impl LogService {
    pub(crate) fn server(
        engine: Arc<Engine>,
        options: &ServerOptions,
        token: CancellationToken,
    ) -> FunctionLogsServer<Self> {
        let largest = options.max_message_size.as_usize();
        let service = Self {
            tasks: engine.work.tasks.clone(),
            engine,
            token,
            permits: Slots::new(READS_MAX),
            readers: Slots::new(READERS),
            tails: Slots::new(TAILS),
        };
        FunctionLogsServer::new(service)
            .max_decoding_message_size(largest)
            .max_encoding_message_size(largest)
    }

    /// Runs a reader until it is done, its client disconnects, or the worker stops.
    fn send<T, F>(&self, reader: impl FnOnce(PartSender<T>) -> F) -> Response<ResponseStream<T>>
    where
        T: Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, parts) = mpsc::channel(PARTS);
        let (token, client) = (self.token.clone(), sender.clone());
        let reading = reader(sender);
        self.tasks.spawn(async move {
            tokio::select! {
                () = token.cancelled() => {}
                () = client.closed() => {}
                () = reading => {}
            }
        });
        Response::new(Box::pin(ReceiverStream::new(parts)))
    }

    fn nothing<T: Send + 'static>(&self) -> Response<ResponseStream<T>> {
        self.send(|_| std::future::ready(()))
    }

    /// Sends a list in parts.
    fn list<S, T>(
        &self,
        permit: Slot,
        read: impl FnOnce() -> Vec<S> + Send + 'static,
        part: impl Fn(Vec<S>) -> T + Send + 'static,
    ) -> Response<ResponseStream<T>>
    where
        S: Send + 'static,
        T: Send + 'static,
    {
        self.send(|sender| async move {
            let _permit = permit;
            let all = match blocking::run(read).await {
                Ok(all) => all,
                Err(error) => {
                    // Harmless: Sending fails only if the client has disconnected.
                    let _ = sender.send(Err(Status::internal(error.to_string()))).await;
                    return;
                }
            };
            let mut all = all.into_iter().peekable();
            while all.peek().is_some() {
                let next = all.by_ref().take(PART_NAMES).collect();
                if !send_part(&sender, part(next)).await {
                    return;
                }
            }
        })
    }

    /// Waits until all output that a log group's sandboxes have printed so far is readable in the
    /// store, for one second at most.
    async fn settle(&self, store: &LogStore, account: &AccountId, group: &GroupName) {
        let pools = self.engine.all_pools();
        let of_account = pools.iter().filter(|pool| pool.key.account == *account);
        let sandboxes: Vec<_> = of_account.flat_map(|pool| pool.sandboxes()).collect();
        let here = sandboxes.iter().filter(|s| s.log.names().0 == group);
        let settling = futures::future::join_all(here.map(|sandbox| sandbox.log.settle()));
        // Harmless: After a timeout, the reader gets the output that is available.
        let _ = tokio::time::timeout(SETTLED_WITHIN, settling).await;
        store.flushed().await;
    }
}

/// Returns the log streams with this name prefix. They are sorted newest first, because a gateway
/// uses only a limited number of them.
fn newest_first(mut streams: Vec<StreamSummary>, prefix: &str) -> Vec<StreamSummary> {
    streams.retain(|stream| stream.name.as_str().starts_with(prefix));
    streams.sort_unstable_by_key(|stream| Reverse(stream.last_event_ms));
    streams
}

async fn tail(mut received: Subscription, sender: PartSender<pb::LogTailPart>) {
    if !send_part(&sender, pb::LogTailPart::default()).await {
        return;
    }
    while let Some(next) = received.next().await {
        let part = match next {
            TailMessage::Missed => pb::LogTailPart {
                missed: true,
                events: Vec::new(),
            },
            TailMessage::Events(events) => {
                let event = |(group, event): (GroupName, _)| pb::TailedLogEvent {
                    group: group.into(),
                    event: Some(convert::event(event)),
                };
                pb::LogTailPart {
                    events: events.into_iter().map(event).collect(),
                    missed: false,
                }
            }
        };
        if !send_part(&sender, part).await {
            return;
        }
    }
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl FunctionLogs for LogService {
    async fn list_groups(
        &self,
        request: Request<pb::ListLogGroupsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogGroupsPart>>, Status> {
        let request = request.into_inner();
        let account = convert::account(&request.account)?;
        let name = match request.name.as_str() {
            "" => None,
            name => Some(convert::group("name", name)?),
        };
        let Some(store) = self.engine.logs.store().cloned() else {
            return Ok(self.nothing());
        };
        let permit = permit(&self.permits, &account).await?;
        for deleted in &request.deleted {
            let group = convert::group("deleted", &deleted.name)?;
            store.delete_before(&account, &group, deleted.deleted_ms);
        }
        match &name {
            Some(name) => self.settle(&store, &account, name).await,
            None => store.flushed().await,
        }
        let now_ms = self.engine.node_env.clock.unix_ms();
        let read = move || {
            let mut groups = store.groups(&account);
            groups.retain(|group| name.as_ref().is_none_or(|name| *name == group.name));
            groups
        };
        let part = move |groups: Vec<_>| pb::LogGroupsPart {
            groups: groups.into_iter().map(convert::group_summary).collect(),
            now_ms,
        };
        Ok(self.list(permit, read, part))
    }

    async fn list_streams(
        &self,
        request: Request<pb::ListLogStreamsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogStreamsPart>>, Status> {
        let request = request.into_inner();
        let account = convert::account(&request.account)?;
        let group = convert::group("group", &request.group)?;
        let Some(store) = self.engine.logs.store().cloned() else {
            return Ok(self.nothing());
        };
        let permit = permit(&self.permits, &account).await?;
        if request.deleted_ms > 0 {
            store.delete_before(&account, &group, request.deleted_ms);
        }
        self.settle(&store, &account, &group).await;
        let read = move || newest_first(store.streams(&account, &group), &request.prefix);
        let part = |streams: Vec<_>| pb::LogStreamsPart {
            streams: streams.into_iter().map(convert::stream_summary).collect(),
        };
        Ok(self.list(permit, read, part))
    }

    async fn read(
        &self,
        request: Request<pb::ReadLogEventsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogEventsPart>>, Status> {
        let request = request.into_inner();
        let account = convert::account(&request.account)?;
        let group = convert::group("group", &request.group)?;
        let query = convert::query(&request)?;
        let Some(store) = self.engine.logs.store().cloned() else {
            return Ok(self.send(|sender| async move {
                let last = pb::LogEventsPart {
                    last: true,
                    ..pb::LogEventsPart::default()
                };
                send_part(&sender, last).await;
            }));
        };
        let reader = self.readers.try_acquire(account.as_str());
        let reader = reader.ok_or_else(too_many_readers)?;
        self.settle(&store, &account, &group).await;
        let (permits, clock) = (
            self.permits.clone(),
            Arc::clone(&self.engine.node_env.clock),
        );
        Ok(self.send(|sender| async move {
            let _reader = reader;
            let search = TextSearch::new(&request.any_of);
            let events = store.events(&account, &group, query).matching(search);
            read(events, permits, account, clock, sender).await;
        }))
    }

    async fn tail(
        &self,
        request: Request<pb::TailLogEventsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogTailPart>>, Status> {
        let request = request.into_inner();
        let account = convert::account(&request.account)?;
        let groups = convert::groups(&request.groups)?;
        let streams = convert::streams(request.streams.as_ref())?;
        let permit = self.tails.try_acquire(account.as_str());
        let permit = permit.ok_or_else(|| {
            Status::resource_exhausted(
                "this worker is serving too many live tails; close one and try again",
            )
        })?;
        let store = self.engine.logs.store();
        let received = store.and_then(|store| store.subscribe(&account, &groups, streams));
        Ok(self.send(|sender| async move {
            let _permit = permit;
            match received {
                Some(received) => tail(received, sender).await,
                // No log events will ever arrive for this tail, but the stream stays open until the
                // client closes it.
                None => {
                    send_part(&sender, pb::LogTailPart::default()).await;
                    sender.closed().await;
                }
            }
        }))
    }

    async fn read_new(
        &self,
        request: Request<pb::ReadNewLogEventsRequest>,
    ) -> Result<Response<ResponseStream<pb::NewLogEventsPart>>, Status> {
        let request = request.into_inner();
        let account = convert::account(&request.account)?;
        let groups = request.groups.iter();
        let groups = groups.map(|name| convert::group("groups", name));
        let groups: Vec<GroupName> = groups.collect::<Result<_, _>>()?;
        let after = request.after;
        let Some(store) = self.engine.logs.store() else {
            return Ok(self.send(|sender| async move {
                send_part(&sender, tail::final_part(after)).await;
            }));
        };
        let reader = self.readers.try_acquire(account.as_str());
        let reader = reader.ok_or_else(too_many_readers)?;
        let found = store.new_events(&account, &groups, after, request.since_ms);
        let permits = self.permits.clone();
        Ok(self.send(|sender| async move {
            let _reader = reader;
            tail::send(found, permits, account, sender).await;
        }))
    }

    async fn append(
        &self,
        request: Request<pb::AppendLogEventsRequest>,
    ) -> Result<Response<pb::AppendLogEventsReply>, Status> {
        let request = request.into_inner();
        let account = convert::account(&request.account)?;
        let group = convert::group("group", &request.group)?;
        let stream = convert::stream("stream", &request.stream)?;
        let Some(store) = self.engine.logs.store() else {
            return Err(Status::unavailable("this worker does not store logs"));
        };
        let events: Vec<_> = request.events.iter().map(convert::new_event).collect();
        let accepted = store.append(&account, &group, &stream, &events).accepted;
        // Extract embedded metrics from the accepted events, because API clients may write metrics
        // to their logs just as functions do.
        let kept = request.events.iter().take(accepted);
        let measured = self.engine.measured();
        kept.for_each(|event| measured.add_embedded(&account, &event.message));
        store.flushed().await;
        self.engine.upload_if_draining().await;
        Ok(Response::new(pb::AppendLogEventsReply {
            accepted: u32::try_from(accepted).unwrap_or(u32::MAX),
        }))
    }

    async fn append_records(
        &self,
        request: Request<pb::AppendRecordsRequest>,
    ) -> Result<Response<pb::AppendLogEventsReply>, Status> {
        let store = self.engine.logs.store();
        let store = store.ok_or_else(|| Status::unavailable("this worker does not store logs"))?;
        let mut accepted = 0;
        for sent in request.into_inner().streams {
            let account = convert::account(&sent.account)?;
            let group = convert::group("group", &sent.group)?;
            let stream = convert::stream("stream", &sent.stream)?;
            let events: Vec<_> = sent.events.iter().map(convert::new_event).collect();
            accepted += store.append(&account, &group, &stream, &events).accepted;
        }
        store.flushed().await;
        self.engine.upload_if_draining().await;
        Ok(Response::new(pb::AppendLogEventsReply {
            accepted: u32::try_from(accepted).unwrap_or(u32::MAX),
        }))
    }

    async fn delete_group(
        &self,
        request: Request<pb::DeleteLogGroupRequest>,
    ) -> Result<Response<pb::DeleteLogGroupReply>, Status> {
        let request = request.into_inner();
        let account = convert::account(&request.account)?;
        let group = convert::group("name", &request.name)?;
        if let Some(store) = self.engine.logs.store() {
            // Flush all pending output first, so that it has a timestamp from this worker's clock
            // before the deletion time is chosen.
            self.settle(store, &account, &group).await;
            let now_ms = self.engine.node_env.clock.unix_ms();
            store.delete_written(&account, &group, request.deleted_ms.max(now_ms));
        }
        Ok(Response::new(pb::DeleteLogGroupReply {}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_streams_come_first() {
        let stream = |name: &str, last_event_ms| StreamSummary {
            name: name.parse().unwrap(),
            first_event_ms: 1,
            last_event_ms,
            last_ingested_ms: 1,
            events: 1,
            bytes: 1,
        };
        let all = vec![
            stream("a1", 1),
            stream("a2", 3),
            stream("a3", 2),
            stream("b", 4),
        ];
        let times = newest_first(all, "a").into_iter().map(|s| s.last_event_ms);
        assert_eq!(times.collect::<Vec<_>>(), [3, 2, 1]);
    }
}
