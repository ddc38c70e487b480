//! Tests of the logs API's requests to workers.

use std::sync::Arc;

use futures::stream;
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use pb::function_logs_server::FunctionLogs;
use pb::segment_store_server::SegmentStore;
use serde_json::json;
use tonic::{Request, Response, Status};

use super::cluster::{SECRET, echo_cluster};
use super::worker::FakeWorker;
use crate::options::Auth;

const GROUP: &str = "/aws/lambda/echo";
const STREAMS: [&str; 3] = ["a/1", "a/2", "a/3"];

/// The fake log service of a worker. It has one log group, whose streams return no events on any
/// page.
pub(super) struct FakeLogs(pub(super) Arc<FakeWorker>);

fn one<T: Send + 'static>(part: T) -> Response<ResponseStream<T>> {
    Response::new(Box::pin(stream::iter([Ok(part)])))
}

#[tonic::async_trait]
impl FunctionLogs for FakeLogs {
    async fn list_groups(
        &self,
        _request: Request<pb::ListLogGroupsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogGroupsPart>>, Status> {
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
    ) -> Result<Response<ResponseStream<pb::LogStreamsPart>>, Status> {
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
    ) -> Result<Response<ResponseStream<pb::LogEventsPart>>, Status> {
        Ok(one(pb::LogEventsPart {
            last: true,
            ..Default::default()
        }))
    }
}

/// The segments of a controller to which no worker has uploaded anything.
pub(super) struct NoSegments;

#[tonic::async_trait]
impl SegmentStore for NoSegments {
    async fn list_groups(
        &self,
        _: Request<pb::ListLogGroupsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogGroupsPart>>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }

    async fn list_streams(
        &self,
        _: Request<pb::ListLogStreamsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogStreamsPart>>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }

    async fn read(
        &self,
        _: Request<pb::ReadLogEventsRequest>,
    ) -> Result<Response<ResponseStream<pb::LogEventsPart>>, Status> {
        Ok(one(pb::LogEventsPart {
            last: true,
            ..Default::default()
        }))
    }

    async fn read_metrics(
        &self,
        _: Request<pb::SegmentQuery>,
    ) -> Result<Response<ResponseStream<pb::MetricsPart>>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }

    async fn list_metrics(
        &self,
        _: Request<pb::SegmentQuery>,
    ) -> Result<Response<ResponseStream<pb::MetricsPart>>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }

    async fn usage(
        &self,
        _: Request<pb::SegmentQuery>,
    ) -> Result<Response<ResponseStream<pb::MetricsPart>>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }
}

#[tokio::test]
async fn workers_are_asked_once_for_all_streams_that_a_filter_names() {
    let cluster = echo_cluster(|options| {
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
