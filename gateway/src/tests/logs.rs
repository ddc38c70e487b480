//! Tests of the logs API's requests to workers.

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, stream};
use hearth_proto::internal::v1 as pb;
use pb::function_logs_server::FunctionLogs;
use pb::segment_store_server::SegmentStore;
use serde_json::json;
use tonic::{Request, Response, Status};

use super::cluster::{SECRET, cluster_with};
use super::worker::FakeWorker;
use crate::options::Auth;

const GROUP: &str = "/aws/lambda/echo";
const STREAMS: [&str; 3] = ["a/1", "a/2", "a/3"];

/// The fake log service of a worker. It has one log group, whose streams return no events on any
/// page.
pub(super) struct FakeLogs(pub(super) Arc<FakeWorker>);

type LogPartStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn one<T: Send + 'static>(part: T) -> Response<LogPartStream<T>> {
    Response::new(Box::pin(stream::iter([Ok(part)])))
}

#[tonic::async_trait]
impl FunctionLogs for FakeLogs {
    type ListGroupsStream = LogPartStream<pb::LogGroupsPart>;
    type ListStreamsStream = LogPartStream<pb::LogStreamsPart>;
    type ReadStream = LogPartStream<pb::LogEventsPart>;
    type TailStream = LogPartStream<pb::LogTailPart>;
    type ReadNewStream = LogPartStream<pb::NewLogEventsPart>;

    async fn list_groups(
        &self,
        _request: Request<pb::ListLogGroupsRequest>,
    ) -> Result<Response<Self::ListGroupsStream>, Status> {
        let group = pb::LogGroupSummary {
            name: GROUP.into(),
            ..Default::default()
        };
        Ok(one(pb::LogGroupsPart {
            groups: vec![group],
            now_ms: 0,
        }))
    }

    async fn list_streams(
        &self,
        request: Request<pb::ListLogStreamsRequest>,
    ) -> Result<Response<Self::ListStreamsStream>, Status> {
        let prefix = request.into_inner().prefix;
        let named = STREAMS.iter().filter(|name| name.starts_with(&prefix));
        let summary = |name: &&str| pb::LogStreamSummary {
            name: (*name).to_owned(),
            ..Default::default()
        };
        let streams = named.map(summary).collect();
        self.0.seen.lock().prefixes.push(prefix);
        Ok(one(pb::LogStreamsPart { streams }))
    }

    async fn read(
        &self,
        _request: Request<pb::ReadLogEventsRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        Ok(one(pb::LogEventsPart {
            last: true,
            ..Default::default()
        }))
    }

    async fn tail(
        &self,
        _request: Request<pb::TailLogEventsRequest>,
    ) -> Result<Response<Self::TailStream>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn read_new(
        &self,
        _request: Request<pb::ReadNewLogEventsRequest>,
    ) -> Result<Response<Self::ReadNewStream>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn append_records(
        &self,
        _: Request<pb::AppendRecordsRequest>,
    ) -> Result<Response<pb::AppendLogEventsReply>, Status> {
        Err(Status::unimplemented("this worker stores no records"))
    }

    async fn append(
        &self,
        _request: Request<pb::AppendLogEventsRequest>,
    ) -> Result<Response<pb::AppendLogEventsReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn delete_group(
        &self,
        _request: Request<pb::DeleteLogGroupRequest>,
    ) -> Result<Response<pb::DeleteLogGroupReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }
}

/// The segments of a controller to which no worker has uploaded anything.
pub(super) struct NoSegments;

#[tonic::async_trait]
impl SegmentStore for NoSegments {
    type ListGroupsStream = LogPartStream<pb::LogGroupsPart>;
    type ListStreamsStream = LogPartStream<pb::LogStreamsPart>;
    type ReadStream = LogPartStream<pb::LogEventsPart>;
    type ReadMetricsStream = LogPartStream<pb::MetricsPart>;
    type ListMetricsStream = LogPartStream<pb::MetricsPart>;
    type UsageStream = LogPartStream<pb::MetricsPart>;

    async fn upload(
        &self,
        _: Request<pb::UploadSegmentRequest>,
    ) -> Result<Response<pb::UploadSegmentReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn list_groups(
        &self,
        _: Request<pb::ListLogGroupsRequest>,
    ) -> Result<Response<Self::ListGroupsStream>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }

    async fn list_streams(
        &self,
        _: Request<pb::ListLogStreamsRequest>,
    ) -> Result<Response<Self::ListStreamsStream>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }

    async fn read(
        &self,
        _: Request<pb::ReadLogEventsRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        Ok(one(pb::LogEventsPart {
            last: true,
            ..Default::default()
        }))
    }

    async fn read_metrics(
        &self,
        _: Request<pb::SegmentQuery>,
    ) -> Result<Response<Self::ReadMetricsStream>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }

    async fn list_metrics(
        &self,
        _: Request<pb::SegmentQuery>,
    ) -> Result<Response<Self::ListMetricsStream>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }

    async fn usage(
        &self,
        _: Request<pb::SegmentQuery>,
    ) -> Result<Response<Self::UsageStream>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }
}

#[tokio::test]
async fn workers_are_asked_once_for_all_streams_that_a_filter_names() {
    let worker = FakeWorker::new(1, 9, &[("echo", 1)]);
    let cluster = cluster_with(&["echo"], vec![worker], Some(9), |options| {
        options.auth = Auth::Any;
    })
    .await;
    // This invocation shows that the worker is connected.
    assert_eq!(cluster.invoke("echo", "1").await.status, 200);
    let headers = [
        ("content-type", "application/x-amz-json-1.1"),
        ("x-amz-target", "Logs_20140328.FilterLogEvents"),
    ];
    for (names, status) in [(STREAMS, 200), (["a/1", "a/2", "a/4"], 400)] {
        let input = json!({"logGroupName": GROUP, "logStreamNames": names}).to_string();
        let response = cluster.send_with("POST", "/", input, &headers, SECRET);
        assert_eq!(response.await.status, status);
    }
    assert_eq!(cluster.worker(0).seen.lock().prefixes, ["a/", "a/"]);
}
