//! The loop that accepts connections and serves them until the server shuts down.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use hearth_node::net::{Caller, NetListener};
use hearth_node::slots::{Slot, Slots};
use http::header::{CONNECTION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::{Either, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected as _;
use tracing::debug;

use crate::space::Space;

/// The maximum number of concurrent connections. Gateways hold one for each request that they
/// forward.
const CONNECTIONS_MAX: usize = 4_096;
/// The timeout for a request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that requests get to finish on shutdown.
const LAST_REQUESTS: Duration = Duration::from_secs(5);
/// The pause after a failed accept. The usual cause is a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

const SLOW_DOWN_XML: &str =
    "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>";
const SLOW_DOWN_JSON: &str =
    r#"{"__type":"ServiceUnavailable","message":"Please reduce your request rate."}"#;

/// A service whose connections count for the owner of their current request.
struct FairService<S> {
    inner: S,
    slots: Slots,
}

impl<S, R, B> Service<Request<R>> for FairService<S>
where
    S: Service<Request<R>, Response = Response<B>>,
    S::Future: Send + 'static,
    S::Error: 'static,
    B: Send + 'static,
{
    type Response = Response<Either<CountedBody<B>, Full<Bytes>>>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn call(&self, request: Request<R>) -> Self::Future {
        let owner = Space::claimed_owner(request.headers());
        // A request cannot wait for a slot, because it would hold its connection meanwhile.
        let Some(slot) = self.slots.try_acquire(owner) else {
            let rejection = slow_down(request.headers());
            return Box::pin(async move { Ok(rejection.map(Either::Right)) });
        };
        let responding = self.inner.call(request);
        Box::pin(async move {
            let (head, body) = responding.await?.into_parts();
            let body = CountedBody {
                inner: Box::pin(body),
                _slot: slot,
            };
            Ok(Response::from_parts(head, Either::Left(body)))
        })
    }
}

/// Returns a retryable error in the request's protocol, and closes the connection.
fn slow_down(request: &HeaderMap) -> Response<Full<Bytes>> {
    let (content_type, text) = if request.contains_key("x-amz-target") {
        ("application/x-amz-json-1.0", SLOW_DOWN_JSON)
    } else {
        ("application/xml", SLOW_DOWN_XML)
    };
    let mut response = Response::new(Full::new(Bytes::from_static(text.as_bytes())));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// A response body that holds its request's slot until it is sent.
struct CountedBody<B> {
    inner: Pin<Box<B>>,
    _slot: Slot,
}

impl<B: Body> Body for CountedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        self.get_mut().inner.as_mut().poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Serves until `token` is cancelled. `service_for` returns the service of a new connection.
pub(crate) async fn run<S, B>(
    mut listener: Box<dyn NetListener>,
    service_for: impl Fn(Caller) -> S,
    token: CancellationToken,
) where
    S: Service<Request<Incoming>, Response = Response<B>> + Send + 'static,
    S::Future: Send,
    S::Error: Into<Box<dyn Error + Send + Sync>>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let slots = Slots::new(CONNECTIONS_MAX);
    let connections = GracefulShutdown::new();
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT);
    loop {
        let accepted = async {
            let permit = Arc::clone(&permits).acquire_owned().await;
            (listener.accept().await, permit)
        };
        let (accepted, permit) = tokio::select! {
            () = token.cancelled() => break,
            accepted = accepted => accepted,
        };
        let stream = match accepted {
            Ok(stream) => stream,
            Err(error) => {
                debug!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let service = FairService {
            inner: service_for(stream.connect_info().caller),
            slots: slots.clone(),
        };
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        let connection = connections.watch(connection);
        tokio::spawn(async move {
            let _permit = permit;
            if let Err(error) = connection.await {
                debug!(%error, "a connection closed");
            }
        });
    }
    drop(listener);
    // Harmless: connections that are still open at that point close when the process exits.
    let _ = tokio::time::timeout(LAST_REQUESTS, connections.shutdown()).await;
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::service::service_fn;

    use super::*;

    #[tokio::test]
    async fn an_owner_with_unsent_responses_leaves_connections_to_others() {
        let respond =
            |_: Request<String>| async { Ok::<_, Infallible>(Response::new(String::new())) };
        let service = FairService {
            inner: service_fn(respond),
            slots: Slots::new(4),
        };
        let send = |owner: &str| {
            let request = Request::get("/").header("x-hearth-owner", owner);
            service.call(request.body(String::new()).unwrap())
        };
        let mut unsent = Vec::new();
        for (owner, status) in [("1", 200), ("1:5", 200), ("1", 200), ("1", 503), ("2", 200)] {
            let response = send(owner).await.unwrap();
            assert_eq!(response.status().as_u16(), status);
            unsent.push(response);
        }
        drop(unsent);
        assert_eq!(send("1").await.unwrap().status(), StatusCode::OK);
    }
}
