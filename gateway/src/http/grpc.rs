//! Dispatches gRPC calls to their services (`crate::grpc`). The time and memory limits for messages
//! are enforced here, because each service reads the whole message before it checks anything.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hearth_routing::BudgetShare;
use http::{Response, Uri};
use http_body_util::Either;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::Sleep;
use tonic::Status;
use tower::Service as _;

use super::in_process::InProcessClient;
use super::outgoing_body::OutgoingBody;
use super::stack::{ClientRequest, Connection, REQUEST_BYTES};
use crate::grpc::Call;
use crate::options::Options;

/// Handles one call.
pub(super) async fn serve(request: ClientRequest) -> Response<OutgoingBody> {
    let ClientRequest {
        connection,
        source,
        http: mut request,
        mut exchange,
    } = request;
    let Connection {
        app, grpc, peer, ..
    } = &*connection;
    let is_public = is_public(request.uri());
    let memory = if is_public {
        // Health and reflection calls are not counted as in flight. A health watch never ends, so a
        // draining gateway would otherwise never finish.
        app.admission
            .anonymous_memory(exchange.unauthenticated(), source.ip)
    } else {
        exchange.count(&app.admission.metrics.in_flight);
        app.admission
            .body_memory_shares
            .for_request(exchange.memory())
    };
    let Some(available) = memory.take(REQUEST_BYTES) else {
        app.admission.metrics.shed.inc();
        let rejected = Status::unavailable("too many requests are in flight");
        let rejected = rejected.into_http::<tonic::body::Body>().map(Either::Right);
        return rejected.map(|body| OutgoingBody::new(body, exchange, None, &memory));
    };
    let taken = Arc::new(memory.empty_share());
    if !is_public {
        let client = InProcessClient {
            app: Arc::clone(app),
            source,
            memory: Arc::clone(&memory),
            connection: Arc::clone(&connection.slot),
        };
        let call = Call::new(client, *peer, request.headers(), Arc::clone(&taken));
        // As for HTTP, anonymous clients cannot make the gateway read a message.
        if let Err(rejected) = call.authenticate(request.uri().path().to_owned()).await {
            let rejected = rejected.into_http::<tonic::body::Body>().map(Either::Right);
            return rejected.map(|body| OutgoingBody::new(body, exchange, None, &memory));
        }
        request.extensions_mut().insert(call);
    }
    let request = request.map(|body| LimitedBody::new(body, &app.options, taken));
    // Harmless: the error type is `Infallible`.
    let Ok(response) = grpc.clone().call(request).await;
    response.map(|body| OutgoingBody::new(Either::Right(body), exchange, Some(available), &memory))
}

/// Whether the call is for health or reflection, which accept calls from every client.
fn is_public(uri: &Uri) -> bool {
    uri.path().starts_with("/grpc.")
}

/// A gRPC request body that enforces the same time and memory limits as other request bodies.
struct LimitedBody {
    body: Incoming,
    idle: Duration,
    /// The idle timer, which runs while the client sends no data.
    silence: Option<Pin<Box<Sleep>>>,
    /// The deadline for the whole body, measured from the start of the call.
    end: Pin<Box<Sleep>>,
    memory: Arc<BudgetShare>,
}

impl LimitedBody {
    fn new(body: Incoming, options: &Options, memory: Arc<BudgetShare>) -> Self {
        Self {
            body,
            idle: options.body_idle_timeout.0,
            silence: None,
            end: Box::pin(tokio::time::sleep(options.body_timeout.0)),
            memory,
        }
    }

    fn counted(&self, frame: Frame<Bytes>) -> Result<Frame<Bytes>, Status> {
        let length = frame.data_ref().map_or(0, Bytes::len);
        if length > 0 && !self.memory.grow(length) {
            return Err(Status::unavailable("too many large requests are in flight"));
        }
        Ok(frame)
    }
}

impl Body for LimitedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(cx) {
            this.silence = None;
            return Poll::Ready(frame.map(|frame| match frame {
                Ok(frame) => this.counted(frame),
                Err(error) => Err(Status::from_error(error.into())),
            }));
        }
        let idle = this.idle;
        let silence = this
            .silence
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(idle)));
        if silence.as_mut().poll(cx).is_pending() {
            ready!(this.end.as_mut().poll(cx));
        }
        let late = Status::deadline_exceeded("the message did not arrive in time");
        Poll::Ready(Some(Err(late)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
