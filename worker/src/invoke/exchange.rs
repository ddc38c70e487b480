//! The reader of one gateway's frames. It assembles events, admits invocations, and forwards
//! cancellations and requests for sandboxes.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt as _;
use hearth_core::ids::VersionKey;
use hearth_core::limits::SYNC_REQUEST_MAX_BYTES;
use hearth_link::{IncomingFrames, Transport};
use hearth_node::grpc;
use hearth_node::net::Peer;
use hearth_node::telemetry::set_parent;
use hearth_node::tls::NodeRole;
use hearth_proto::convert::required_version;
use hearth_proto::internal::v1 as pb;
use pb::gateway_frame::Frame;
use pb::invoke_rejection::Reason;
use pb::worker_frame::Frame as Say;
use tokio::sync::Semaphore;
use tonic::Extensions;
use tracing::{debug, debug_span, warn};

use super::heartbeat::HeartbeatLease;
use super::outbox::{IdleReport, Outbox, RequestCounter};
use crate::catalog::function_of;
use crate::endpoint::GatewayRegistration;
use crate::pool::gates::HeldPermit;
use crate::pool::invocation::{Invocation, Responder};
use crate::pool::version::{AcquiredSandbox, VersionPool};
use crate::pool::{Engine, give_back};
use crate::rules::memory::AdmissionClass;

/// The maximum number of start requests from one gateway that wait concurrently for their
/// function's document.
const LEARNING_MAX: usize = 1_024;

/// How long a request to start sandboxes waits for the function's catalog document. The limit is
/// below one second, because the gateway then treats the request as lost and retries.
const DOCUMENT_LIMIT: Duration = Duration::from_millis(900);

/// An admitted invocation whose event is still arriving in chunks. Each holds a permit and a
/// sandbox, so the available permits and sandboxes bound the number of such invocations.
#[derive(Debug)]
struct PartialInvocation {
    invoke: pb::Invoke,
    key: VersionKey,
    event: BytesMut,
    permit: HeldPermit,
    pool: Arc<VersionPool>,
    taken: AcquiredSandbox,
    received: RequestCounter,
}

/// Reads and handles the frames of one gateway's stream.
struct FrameReader {
    engine: Arc<Engine>,
    outbox: Arc<Outbox>,
    lease: Arc<HeartbeatLease>,
    assembling: HashMap<u64, PartialInvocation>,
    /// Slots for starts that wait for their function's document.
    learning: Arc<Semaphore>,
    /// The address from which the gateway connects.
    peer: Option<SocketAddr>,
    transport: Transport,
    /// The gateway's registration with the functions' AWS endpoint.
    listed: Option<GatewayRegistration>,
}

/// Reads until the gateway closes the stream.
pub(super) async fn run(
    engine: Arc<Engine>,
    caller: &Extensions,
    frames: &mut IncomingFrames<pb::GatewayFrame>,
    outbox: Arc<Outbox>,
    lease: Arc<HeartbeatLease>,
    transport: Transport,
) {
    let mut reader = FrameReader {
        engine,
        outbox,
        lease,
        assembling: HashMap::new(),
        learning: Arc::new(Semaphore::new(LEARNING_MAX)),
        peer: caller.get::<Peer>().map(|peer| peer.addr),
        transport,
        listed: None,
    };
    loop {
        reader.outbox.wait_for_capacity().await;
        match frames.try_next().await {
            Ok(Some(frame)) if matches_certificate(caller, &frame) => reader.on_frame(frame),
            Ok(Some(_)) => return,
            Ok(None) => return,
            Err(error) => {
                debug!(%error, "a gateway's stream closed");
                return;
            }
        }
    }
}

/// Whether the gateway's certificate matches the name that the gateway claims.
fn matches_certificate(caller: &Extensions, frame: &pb::GatewayFrame) -> bool {
    let Some(Frame::Hello(hello)) = &frame.frame else {
        return true;
    };
    grpc::check_claim(caller, NodeRole::Gateway, hello.gateway_id).is_ok()
}

impl Drop for FrameReader {
    fn drop(&mut self) {
        for (_, assembling) in self.assembling.drain() {
            give_back(&assembling.pool, assembling.taken);
        }
    }
}

impl FrameReader {
    fn on_frame(&mut self, frame: pb::GatewayFrame) {
        match frame.frame {
            Some(Frame::Invoke(invoke)) => self.on_invoke(invoke),
            Some(Frame::Chunk(chunk)) => self.on_chunk(chunk),
            Some(Frame::Cancel(cancel)) => self.on_cancel(cancel.id),
            Some(Frame::Credit(credit)) => self.outbox.credit(credit.id, credit.bytes),
            Some(Frame::Start(start)) => self.on_start(start),
            Some(Frame::Hello(hello)) => {
                debug!(gateway = hello.gateway_id, "a gateway connected");
                let endpoint = &self.engine.sources.endpoint;
                self.listed = endpoint.register_gateway(&hello, self.peer, self.transport);
            }
            Some(Frame::HeartbeatReply(response)) => self.lease.on_response(&response),
            // A frame type that this worker does not know comes from a newer gateway, and is
            // ignored.
            None => {}
        }
    }

    fn on_invoke(&mut self, mut invoke: pb::Invoke) {
        let id = invoke.id;
        if !self.outbox.expect(id) {
            warn!(id, "a gateway used the id of a running invocation again");
            return;
        }
        let key = match required_version(invoke.version.as_ref()) {
            Ok(key) => key,
            Err(error) => {
                warn!(%error, "an invocation was rejected");
                return self
                    .outbox
                    .reject(id, Reason::UnknownVersion, IdleReport::default());
            }
        };
        let received = self
            .outbox
            .on_received(&key, |key| self.engine.may_be_invoked(key));
        if !self.has_lease() {
            return self.outbox.reject(
                id,
                Reason::Late,
                received.count_idle(|| self.engine.free_count(&key)),
            );
        }
        let admitted = match self.engine.admit(&key) {
            Ok(admitted) => admitted,
            Err(no) => {
                let free = received.count_idle(|| no.idle);
                return self.outbox.reject(id, no.reason, free);
            }
        };
        let (permit, pool, taken) = admitted.into_parts();
        let event = std::mem::take(&mut invoke.payload);
        let last = invoke.last;
        let assembling = PartialInvocation {
            invoke,
            key,
            event: BytesMut::new(),
            permit,
            pool,
            taken,
            received,
        };
        if last {
            self.begin(assembling, event);
        } else {
            let mut assembling = assembling;
            let whole = event.len() + assembling.invoke.rest_bytes as usize;
            assembling.event.reserve(whole.min(SYNC_REQUEST_MAX_BYTES));
            assembling.event.extend_from_slice(&event);
            self.assembling.insert(id, assembling);
        }
    }

    fn on_chunk(&mut self, chunk: pb::Chunk) {
        let is_late = chunk.last && !self.has_lease();
        // Chunks of a rejected or cancelled invocation may still arrive.
        let Some(assembling) = self.assembling.get_mut(&chunk.id) else {
            return;
        };
        if assembling.event.len() + chunk.payload.len() > SYNC_REQUEST_MAX_BYTES {
            warn!(id = chunk.id, "a gateway sent an event over the limit");
            let free = assembling
                .received
                .count_idle(|| assembling.pool.free_count());
            self.abandon(chunk.id);
            return self.outbox.reject(chunk.id, Reason::Unspecified, free);
        }
        assembling.event.extend_from_slice(&chunk.payload);
        if is_late {
            let free = assembling
                .received
                .count_idle(|| assembling.pool.free_count());
            self.abandon(chunk.id);
            return self.outbox.reject(chunk.id, Reason::Late, free);
        }
        if chunk.last
            && let Some(mut assembling) = self.assembling.remove(&chunk.id)
        {
            let event = std::mem::take(&mut assembling.event).freeze();
            self.begin(assembling, event);
        }
    }

    fn begin(&self, assembling: PartialInvocation, payload: Bytes) {
        let PartialInvocation {
            invoke,
            key,
            permit,
            pool,
            taken,
            received,
            ..
        } = assembling;
        let span = debug_span!("invoke", request_id = invoke.request_id, version = %key);
        if !invoke.traceparent.is_empty() {
            set_parent(&span, &invoke.traceparent);
        }
        let window = (invoke.stream_window > 0)
            .then(|| self.outbox.open_window(invoke.id, invoke.stream_window));
        // The invocation is marked as started first, because building the `Invocation` below moves
        // the event and the permit.
        self.outbox.mark_started(invoke.id, permit.pool());
        let invocation = Invocation {
            span,
            request_id: invoke.request_id,
            received_us: self.engine.node_env.clock.monotonic_us(),
            version: key,
            invoked_arn: invoke.invoked_arn,
            trace_id: invoke.trace_id,
            client_context: invoke.client_context,
            payload,
            log_tail: invoke.log_tail,
            class: AdmissionClass::on_demand(invoke.is_async),
            permit: Some(permit),
            reply: Responder {
                outbox: Arc::clone(&self.outbox),
                id: invoke.id,
                received,
                window,
            },
        };
        self.engine.run(&pool, taken, invocation);
    }

    fn has_lease(&self) -> bool {
        self.lease
            .allows_invocation(self.engine.node_env.clock.monotonic_ms())
    }

    fn abandon(&mut self, id: u64) {
        if let Some(assembling) = self.assembling.remove(&id) {
            give_back(&assembling.pool, assembling.taken);
        }
    }

    fn on_cancel(&mut self, id: u64) {
        self.abandon(id);
        if !self.outbox.cancel(id) {
            // The cancellation arrived after the response was sent. The gateway ignores the sandbox
            // state in that response, so trigger a new load report.
            self.engine.shared.changes.next();
        }
    }

    /// Starts sandboxes. If the worker has not run the function yet, it first gets the function's
    /// document from a controller.
    fn on_start(&self, start: pb::StartSandboxes) {
        use pb::start_rejection::Reason as No;
        self.outbox.on_start_requested();
        let key = match required_version(start.version.as_ref()) {
            Ok(key) => key,
            Err(error) => {
                return reject_start(&self.outbox, start, No::UnknownVersion, error.to_string());
            }
        };
        self.engine.sources.catalog.subscribe(function_of(&key));
        if self.engine.sources.catalog.contains(&key) {
            return begin_start(&self.engine, &self.outbox, &key, start);
        }
        // Harmless: Too many starts wait for the catalog. The gateway gets the rejection.
        let Ok(slot) = Arc::clone(&self.learning).try_acquire_owned() else {
            return reject_start(&self.outbox, start, No::UnknownVersion, String::new());
        };
        let (engine, outbox) = (Arc::clone(&self.engine), Arc::clone(&self.outbox));
        self.engine.work.tasks.spawn(async move {
            let _slot = slot;
            // If the document does not arrive, the start is rejected below.
            engine.sources.catalog.wait_for(&key, DOCUMENT_LIMIT).await;
            begin_start(&engine, &outbox, &key, start);
        });
    }
}

fn begin_start(engine: &Arc<Engine>, outbox: &Outbox, key: &VersionKey, start: pb::StartSandboxes) {
    if let Err(no) = engine.start(key, &start) {
        reject_start(outbox, start, no.reason, no.detail);
    }
}

fn reject_start(
    outbox: &Outbox,
    start: pb::StartSandboxes,
    reason: pb::start_rejection::Reason,
    detail: String,
) {
    outbox.send_frame(Say::StartRejection(pb::StartRejection {
        version: start.version,
        reason: reason.into(),
        detail,
    }));
}
