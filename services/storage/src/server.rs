//! The loop that accepts connections and serves them until the server shuts down.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hearth_node::net::{Caller, NetListener};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected as _;
use tracing::debug;

use crate::router::Router;
use crate::services::{REQUESTS_MAX, StorageBody};

/// The maximum number of concurrent connections. Gateways hold one for each request that they
/// forward.
const CONNECTIONS_MAX: usize = REQUESTS_MAX;
/// The timeout for a request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that requests get to finish on shutdown.
const LAST_REQUESTS: Duration = Duration::from_secs(5);
/// The pause after a failed accept. The usual cause is a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The HTTP service of one connection.
struct ConnectionService {
    router: Arc<Router>,
    caller: Caller,
}

impl Service<Request<Incoming>> for ConnectionService {
    type Response = Response<StorageBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let (router, caller) = (Arc::clone(&self.router), self.caller.clone());
        Box::pin(async move { Ok(router.serve(&caller, request).await) })
    }
}

/// Serves until `token` is cancelled.
pub(crate) async fn run(
    mut listener: Box<dyn NetListener>,
    router: Router,
    token: CancellationToken,
) {
    let router = Arc::new(router);
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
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
        let (router, caller) = (Arc::clone(&router), stream.connect_info().caller);
        let service = ConnectionService { router, caller };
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
