//! Tests of the audit log's lines, as a subscriber receives them.

use std::fmt::{Debug, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hearth_proto::v1 as pb;
use parking_lot::Mutex;
use pb::functions_client::FunctionsClient;
use tonic::transport::Endpoint;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::DefaultGuard;
use tracing::{Dispatch, Event, Metadata, Subscriber};

use super::cluster::cluster;
use super::grpc::signed;
use super::worker::FakeWorker;

/// A subscriber that stores the lines.
#[derive(Clone, Default)]
struct CapturedLines(Arc<Mutex<Vec<String>>>);

impl CapturedLines {
    /// Captures this thread's log lines until the result is dropped. A second subscriber is
    /// registered to work around a cache in `tracing`: with a single subscriber, it checks only on
    /// the first thread that reaches a log statement whether the statement is enabled, and reuses
    /// that result for all threads. With two subscribers, it asks each of them.
    fn listen(&self) -> (DefaultGuard, Dispatch) {
        let hearing = tracing::subscriber::set_default(self.clone());
        (hearing, Dispatch::new(self.clone()))
    }

    /// Waits for the line of an operation and returns it.
    async fn line(&self, operation: &str) -> String {
        let named = format!("operation={operation:?}");
        let found = async {
            loop {
                let line = {
                    let lines = self.0.lock();
                    lines.iter().find(|line| line.contains(&named)).cloned()
                };
                match line {
                    Some(line) => return line,
                    None => tokio::task::yield_now().await,
                }
            }
        };
        let found = tokio::time::timeout(Duration::from_secs(20), found).await;
        found.expect("written in time")
    }
}

struct LineVisitor(String);

impl Visit for LineVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let _ = write!(self.0, "{field}={value:?} ");
    }
}

impl Subscriber for CapturedLines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "hearth::audit"
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, event: &Event<'_>) {
        let mut text = LineVisitor(String::new());
        event.record(&mut text);
        self.0.lock().push(text.0);
    }
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test]
async fn control_calls_by_grpc_leave_a_line() {
    let captured = CapturedLines::default();
    let _hearing = captured.listen();
    let cluster = cluster(&["f"], vec![FakeWorker::new(1, 9, &[])], Some(9)).await;
    let url = format!("http://{}", cluster.gateway.addr);
    let channel = Endpoint::from_shared(url).unwrap().connect_lazy();
    let delete = signed(pb::DeleteFunctionRequest { name: "f".into() });
    let mut functions = FunctionsClient::new(channel);
    functions.delete_function(delete).await.unwrap();
    let line = captured.line("DeleteFunction").await;
    for part in ["status=204", "source=127.0.0.1", ":root\""] {
        assert!(line.contains(part), "{part}: {line}");
    }
}

/// A caller cannot hide a change by disconnecting before the response.
#[tokio::test]
async fn a_control_call_whose_client_goes_away_leaves_a_line() {
    let captured = CapturedLines::default();
    let _hearing = captured.listen();
    let cluster = cluster(&["f"], vec![FakeWorker::new(1, 9, &[])], Some(9)).await;
    // Make the controller reject every operation, so that the gateway keeps retrying and the
    // request stays in flight.
    cluster.controller.not_done.store(u32::MAX, SeqCst);
    let request = async {
        while cluster.controller.not_done.load(SeqCst) == u32::MAX {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        response = cluster.send("DELETE", "/2015-03-31/functions/f", "") => panic!("{response:?}"),
        () = request => {}
    }
    let line = captured.line("DeleteFunction").await;
    assert!(
        line.contains("status=499") && line.contains(":root\""),
        "{line}"
    );
}
