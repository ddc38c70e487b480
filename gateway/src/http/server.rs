//! The server, which accepts connections and serves them until the gateway shuts down. Requests in
//! flight may finish then. The steps of a request are in `stack`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use hearth_kit::RequestSource;
use hearth_node::net::NetStream;
use hearth_routing::DrainHandle;
use http::{Request, StatusCode, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tracing::debug;

use super::connections::{ConnectionSlot, ConnectionTable};
use super::exchanges::{ConnectionTimeouts, ExchangeTracker};
use super::header_timeout::{HeaderTimeout, RequestProgress};
use super::source;
use super::stack::{ClientRequest, Connection, Next as _, stack};
use crate::app::App;
use crate::endpoint::{PublicEndpoint, PublicListener};

/// The pause after a failed accept, which prevents a busy loop. The usual cause is a lack of file
/// descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The longest time that the first clients wait for the catalog to load, which usually takes
/// milliseconds. Without the catalog, the gateway knows no APIs and rejects service operations.
const CATALOG_WAIT: Duration = Duration::from_secs(2);
/// The time after which an idle connection is closed. It is longer than the idle time of the
/// connection pools in AWS's SDKs.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The same time while over nine tenths of `max_connections` are in use. The idle connections of
/// many workers' functions would otherwise cause evictions.
const IDLE_TIMEOUT_WHEN_FULL: Duration = Duration::from_secs(2);
/// The interval of HTTP/2 pings, which detect clients that vanished.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent requests on one HTTP/2 connection. It also limits the responses
/// that are held for a client that reads none.
const STREAMS_PER_CONNECTION: u32 = 1_024;
/// The HTTP/2 flow-control window of one stream. It is sized for payloads of 6 MB.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// The maximum size of a request head. It leaves room for signed URLs and session tokens, which
/// take a few KB.
const HEAD_MAX_BYTES: usize = 64 << 10;

/// Serves until `token` is cancelled and the connections have closed or timed out.
pub(crate) async fn run(
    app: Arc<App>,
    grpc: Routes,
    mut listeners: Vec<PublicListener>,
    token: CancellationToken,
) {
    let evictions = app.admission.metrics.evicted_connections.clone();
    let table = ConnectionTable::new(app.options.max_connections as usize, evictions);
    let connections = TaskTracker::new();
    let builder = Arc::new(builder());
    let complete = app.functions.catalog.wait_until_complete();
    token
        .run_until_cancelled(tokio::time::timeout(CATALOG_WAIT, complete))
        .await;
    loop {
        let accepted = tokio::select! {
            () = token.cancelled() => break,
            accepted = accept(&mut listeners) => accepted,
        };
        let (stream, is_console) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let (app, grpc, builder, token) = (
            Arc::clone(&app),
            grpc.clone(),
            Arc::clone(&builder),
            // Give each connection its own child token to avoid lock contention, because every poll
            // of a token takes its lock.
            token.child_token(),
        );
        let exchanges = ExchangeTracker::new(
            Arc::clone(&app.node_env.clock),
            &app.admission.body_memory,
            &app.admission.unauthenticated,
        );
        let slot = table.open(stream.peer().ip(), &exchanges);
        let evicted = slot.evicted().clone();
        let serving = Box::pin(async move {
            let _open = app.admission.drain.open();
            let accepted = token
                .run_until_cancelled(handshake(app, grpc, stream, is_console, &exchanges, slot))
                .await;
            if let Some((connection, stream)) = accepted.flatten() {
                serve(connection, &builder, stream, exchanges, token).await;
            }
        });
        connections.spawn(async move { evicted.run_until_cancelled(serving).await });
    }
    drop(listeners);
    connections.close();
    // This wait needs no timeout, because each connection closes itself at its own deadline.
    connections.wait().await;
}

/// Returns the next connection, and whether it is to the console's port.
async fn accept(listeners: &mut [PublicListener]) -> std::io::Result<(NetStream, bool)> {
    let accepting = listeners
        .iter_mut()
        .map(|listener| listener.socket.accept());
    let (accepted, ready, _) = futures::future::select_all(accepting).await;
    let is_console = listeners[ready].is_console;
    // The listener that was ready goes last, so that a busy port does not starve the others.
    listeners.rotate_left(ready + 1);
    Ok((accepted?, is_console))
}

/// Waits for the client's first bytes, and performs the handshake if they start TLS.
async fn handshake(
    app: Arc<App>,
    grpc: Routes,
    stream: NetStream,
    is_console: bool,
    exchanges: &ExchangeTracker,
    slot: Arc<ConnectionSlot>,
) -> Option<(Connection, NetStream)> {
    let ip = stream.peer().ip().to_canonical();
    let endpoint = PublicEndpoint::from_app(&app);
    let accepting = Box::pin(async {
        let stream = hearth_link::idle::accept(stream, exchanges.idle_test()).await?;
        endpoint.tls.accept(stream).await
    });
    let accepted = tokio::time::timeout(app.options.header_timeout.0, accepting).await;
    let client = (accepted.map_err(std::io::Error::from).flatten())
        .inspect_err(|error| debug!(%ip, %error, "a connection closed before its first request"))
        .ok()?;
    let tls_version = client.tls_version;
    let connection = Connection {
        // A function is never a proxy, even if its worker shares an address with one.
        trusted_proxies: if client.is_relayed {
            Arc::default()
        } else {
            Arc::clone(&endpoint.trusted_proxies)
        },
        is_console,
        peer: RequestSource { ip, tls_version },
        app,
        grpc,
        slot,
    };
    Some((connection, client.stream))
}

fn builder() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        // Disable hyper's header timeout, because `HeaderTimeout` already aborts slow request
        // heads, and `exchanges` detects idle connections.
        .header_read_timeout(None::<Duration>)
        .max_buf_size(HEAD_MAX_BYTES * 4);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(u32::try_from(HEAD_MAX_BYTES).unwrap_or(u32::MAX));
    builder
}

fn limits(app: &App, slot: &ConnectionSlot) -> ConnectionTimeouts {
    ConnectionTimeouts {
        // A client gets as much time to read one response chunk as to send a whole request body.
        stall: app.options.body_timeout.0,
        first: app.options.header_timeout.0,
        idle: if slot.is_table_nearly_full() {
            IDLE_TIMEOUT_WHEN_FULL
        } else {
            IDLE_TIMEOUT
        },
    }
}

/// Waits until the connection can be shut down gracefully, so that the client opens a new one. This
/// applies to HTTP/2, where a graceful shutdown loses no request. An HTTP/1.1 connection could be
/// closed while a request is in transit, so it is closed after its next response instead. The
/// protocol is known from the first request.
async fn wait_for_graceful_close(is_http2: &SetOnce<()>, drain: &DrainHandle) {
    is_http2.wait().await;
    drain.until(true).await;
}

async fn serve(
    connection: Connection,
    builder: &auto::Builder<TokioExecutor>,
    stream: NetStream,
    exchanges: ExchangeTracker,
    token: CancellationToken,
) {
    let app = Arc::clone(&connection.app);
    let drain = app.admission.drain.clone();
    let in_request = RequestProgress::default();
    let is_http2 = Arc::new(SetOnce::new());
    let speaks_http2 = Arc::clone(&is_http2);
    let stream = HeaderTimeout::new(stream, app.options.header_timeout.0, in_request.clone());
    let last_minute = app.options.shutdown_timeout.0;
    let started = exchanges.clone();
    let slot = Arc::clone(&connection.slot);
    let limits = || limits(&app, &slot);
    let connection = Arc::new(connection);
    let service = service_fn(move |mut request: Request<Incoming>| {
        if request.version() >= Version::HTTP_2 {
            // Harmless: the error means that an earlier request has set the flag.
            let _ = speaks_http2.set(());
        }
        let (connection, in_request) = (Arc::clone(&connection), in_request.clone());
        let exchange = started.begin();
        // Mark the head as complete here, not in the response future. The connection is read again
        // before that future runs, and the header timeout would otherwise keep waiting for more of
        // the head.
        if let Some(head) = in_request.begin() {
            request.extensions_mut().insert(head);
        }
        let trusted = &connection.trusted_proxies;
        let request = ClientRequest {
            source: source::resolve(connection.peer, trusted, request.headers_mut()),
            connection,
            http: request,
            exchange,
        };
        request.connection.slot.begin_request(request.source.ip);
        stack().run(request).map(move |response| {
            // After a WebSocket upgrade no further request head follows, so the header timeout must
            // not start again.
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                in_request.end();
            }
            Ok::<_, Infallible>(response)
        })
    });
    let serving = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(serving);
    let (mut is_draining, mut dismissed_at) = (false, None);
    let completed = loop {
        tokio::select! {
            completed = serving.as_mut() => break Some(completed),
            () = token.cancelled() => {
                serving.as_mut().graceful_shutdown();
                // Harmless: `None` stands for a connection that is closed at the shutdown timeout.
                break tokio::time::timeout(last_minute, serving).await.ok();
            }
            () = wait_for_graceful_close(&is_http2, &drain), if !is_draining => {
                is_draining = true;
                serving.as_mut().graceful_shutdown();
            }
            overdue = exchanges.overdue(limits) => {
                let now = exchanges.now();
                let dismissed = dismissed_at.map(|at| Duration::from_millis(now.since(at)));
                if overdue.should_abort(is_http2.initialized(), dismissed) {
                    debug!(?overdue, "a connection was cut off");
                    break None;
                }
                if dismissed_at.is_none() {
                    dismissed_at = Some(now);
                    serving.as_mut().graceful_shutdown();
                }
            }
        }
    };
    if let Some(Err(error)) = completed {
        debug!(%error, "a connection closed");
    }
}
