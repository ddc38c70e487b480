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
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use hearth_link::{IncomingFrames, Transport, WorkerLink};
use hearth_node::grpc::ServerOptions;
use hearth_node::net::Peer;
use hearth_proto::internal::v1 as pb;
use outbox::{Outbox, OutboxStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Extensions;
use tracing::{debug, warn};

use crate::pool::Engine;

/// The service through which gateways send invocations to this worker.
#[derive(Clone, Debug)]
pub(crate) struct InvocationService {
    engine: Arc<Engine>,
    /// The token that is cancelled when the worker has drained. The streams then close.
    token: CancellationToken,
    /// The time without a frame after which a gateway counts as lost.
    silence_max: Duration,
    link_slots: Arc<Semaphore>,
}

impl InvocationService {
    pub(crate) fn new(
        engine: Arc<Engine>,
        options: &ServerOptions,
        token: CancellationToken,
    ) -> Self {
        let silence_max = options.keep_alive_interval.0 + options.keep_alive_timeout.0;
        Self {
            engine,
            token,
            silence_max: silence_max.max(hearth_link::SILENCE_MAX),
            link_slots: Arc::new(Semaphore::new(options.max_connections as usize)),
        }
    }

    /// Starts the task that serves a gateway's link.
    pub(crate) fn serve_link(&self, link: WorkerLink, peer: Peer) {
        let Ok(slot) = Arc::clone(&self.link_slots).try_acquire_owned() else {
            return warn!(peer = %peer.addr, "a gateway's connection was rejected: too many are open; raise server.max_connections");
        };
        let (service, outbox) = (self.clone(), Arc::new(Outbox::default()));
        let (transport, mut caller) = (link.transport(), Extensions::new());
        caller.insert(peer);
        let outgoing = OutboxStream(Arc::clone(&outbox)).boxed();
        let (mut frames, writer) = link.start(outgoing, self.silence_max);
        self.engine.work.tasks.spawn(async move {
            let _slot = slot;
            let reader = async {
                service.serve(&caller, &mut frames, outbox, transport).await;
                // Wait for the gateway to close, because TCP drops the last responses if a socket
                // is closed with unread data.
                // Harmless: After a timeout, the socket is closed anyway.
                let _ = tokio::time::timeout(service.silence_max, frames.count()).await;
                Ok(())
            };
            if let Err(error) = tokio::try_join!(reader, writer) {
                debug!(%error, "a gateway's link failed");
            }
        });
    }

    /// Handles a gateway's frames until they end or the worker has drained.
    async fn serve(
        &self,
        caller: &Extensions,
        frames: &mut IncomingFrames<pb::GatewayFrame>,
        outbox: Arc<Outbox>,
        transport: Transport,
    ) {
        let engine = Arc::clone(&self.engine);
        let lease = Arc::new(heartbeat::HeartbeatLease::new(transport));
        let mut unasked = send_unsolicited(&engine, &outbox);
        // Within one process, neither role can pause or fail alone.
        if transport != Transport::InProcess {
            // The heartbeat is sent first, so that its response arrives before the first invocation.
            heartbeat::send_heartbeat(&engine, &outbox);
            unasked.push(heartbeat::send(&engine, &outbox, &lease).boxed());
        }
        unasked.push(self.token.cancelled().boxed());
        let (to, lease) = (Arc::clone(&outbox), Arc::clone(&lease));
        tokio::select! {
            () = exchange::run(Arc::clone(&engine), caller, frames, to, lease, transport) => {}
            _ = unasked.next() => {}
        }
        outbox.send_closing();
    }
}

/// Sends unsolicited frames, for as long as the stream lives. Each kind has its own timer, so that
/// an arriving frame does not trigger a check of all kinds.
fn send_unsolicited<'a>(
    engine: &'a Arc<Engine>,
    outbox: &'a Arc<Outbox>,
) -> FuturesUnordered<BoxFuture<'a, ()>> {
    FuturesUnordered::from_iter([
        load::report(Arc::clone(engine), Arc::clone(outbox)).boxed(),
        load::report_failed_starts(engine, outbox).boxed(),
        outbox.ack_long_invocations().boxed(),
    ])
}
