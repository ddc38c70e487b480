//! The gateways' streams: frames arrive, invocations run, and frames leave. The parts are:
//! - [`crate::pool`] chooses the sandbox for an invocation.
//! - [`outbox`] orders the responses, and [`parts`] limits a streamed response.
//! - [`load`] reports the load.
//! - [`heartbeat`] decides whether invocations can start.

mod exchange;
mod gateway_view;
mod load;
pub(crate) use load::pool_use;
mod heartbeat;
pub(crate) mod outbox;
pub(crate) mod parts;
mod report_state;
mod unacked;

use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use hearth_node::grpc::{BatchingStream, ServerOptions};
use hearth_proto::internal::v1 as pb;
use outbox::{Outbox, OutboxStream};
use pb::invocations_server::{Invocations, InvocationsServer};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};

use crate::pool::Engine;

/// The gRPC service through which gateways send invocations to this worker.
#[derive(Debug)]
pub(crate) struct InvocationService {
    engine: Arc<Engine>,
    tasks: TaskTracker,
    /// The token that is cancelled when the worker has drained. The streams then close.
    token: CancellationToken,
}

impl InvocationService {
    pub(crate) fn server(
        engine: Arc<Engine>,
        options: &ServerOptions,
        tasks: TaskTracker,
        token: CancellationToken,
    ) -> InvocationsServer<Self> {
        let largest = options.max_message_size.as_usize();
        let service = Self {
            engine,
            tasks,
            token,
        };
        InvocationsServer::new(service)
            .max_decoding_message_size(largest)
            .max_encoding_message_size(largest)
    }
}

#[tonic::async_trait]
impl Invocations for InvocationService {
    type ExchangeStream = BatchingStream<OutboxStream>;

    async fn exchange(
        &self,
        request: Request<Streaming<pb::GatewayFrame>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let outbox = Arc::new(Outbox::default());
        let caller = request.extensions().clone();
        let frames = request.into_inner();
        let engine = Arc::clone(&self.engine);
        // The heartbeat is sent first, so that its response arrives before the first invocation.
        heartbeat::send_heartbeat(&engine, &outbox);
        let terms = Arc::new(heartbeat::HeartbeatLease::default());
        let (token, to) = (self.token.clone(), Arc::clone(&outbox));
        self.tasks.spawn(async move {
            let mut unasked = send_unsolicited(&engine, &to, &terms);
            tokio::select! {
                () = token.cancelled() => {}
                () = exchange::run(engine, &caller, frames, Arc::clone(&to), terms) => {}
                _ = unasked.next() => {}
            }
            to.send_closing();
        });
        Ok(Response::new(BatchingStream::new(OutboxStream(outbox))))
    }
}

/// Sends unsolicited frames, for as long as the stream lives. Each kind has its own timer, so that
/// an arriving frame does not trigger a check of all kinds.
fn send_unsolicited(
    engine: &Arc<Engine>,
    to: &Arc<Outbox>,
    terms: &Arc<heartbeat::HeartbeatLease>,
) -> FuturesUnordered<BoxFuture<'static, ()>> {
    let shared = || (Arc::clone(engine), Arc::clone(to));
    let (engine, outbox) = shared();
    let loads = load::report(engine, outbox).boxed();
    let (engine, outbox) = shared();
    let rejections = async move { load::report_failed_starts(&engine, &outbox).await }.boxed();
    let ((engine, outbox), terms) = (shared(), Arc::clone(terms));
    let heartbeats = async move { heartbeat::send(&engine, &outbox, &terms).await }.boxed();
    let outbox = Arc::clone(to);
    let taken = async move { outbox.ack_long_invocations().await }.boxed();
    [loads, rejections, heartbeats, taken].into_iter().collect()
}
