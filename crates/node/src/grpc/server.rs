//! The gRPC server that serves calls from other nodes. Its services are implemented elsewhere.
//! Clients cancel their calls at their deadlines.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt as _;
use futures::future::{BoxFuture, Either, ready};
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::server::Connected as _;
use tower::{Layer as _, ServiceExt as _};
use tracing::{debug, warn};

use super::pings::PingTimer;
use super::{ClusterIdCheckLayer, ClusterIdCheckService, ClusterIdentity, FRAME_MAX_BYTES, window};
use crate::config::{DocumentedOptions, HumanDuration, HumanSize};
use crate::net::{Caller, NetListener, NetStream};

/// The pause after a failed accept, so that the accept is not retried in a busy loop. The usual
/// cause is a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The settings of the gRPC server that other nodes call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ServerOptions {
    /// Time between HTTP/2 pings to each caller with an open call. Default 1s.
    pub keep_alive_interval: HumanDuration,
    /// Longest wait for a caller's response to a ping. After it the caller is disconnected. Default
    /// 2s.
    pub keep_alive_timeout: HumanDuration,
    /// Maximum concurrent connections. More connections wait in the kernel's queue. A controller
    /// has one connection from each node. Default 8192 connections.
    pub max_connections: u32,
    /// Maximum concurrent calls on one connection. More calls wait in the caller. Default 1024
    /// calls.
    pub max_streams_per_connection: u32,
    /// Bytes that a caller may send on one call before it must wait. Default 4MiB.
    pub stream_window: HumanSize,
    /// Bytes that a caller may send on all calls of a connection before it must wait. Default
    /// 16MiB.
    pub connection_window: HumanSize,
    /// Largest message that a service sends or accepts. Set it on the generated server, because
    /// tonic's own limit is 4 MiB. Default 8MiB (a payload is 6 MB at most).
    pub max_message_size: HumanSize,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            keep_alive_interval: HumanDuration::from_secs(1),
            keep_alive_timeout: HumanDuration::from_secs(2),
            max_connections: 8192,
            max_streams_per_connection: 1024,
            stream_window: HumanSize::from_mib(4),
            connection_window: HumanSize::from_mib(16),
            max_message_size: HumanSize::from_mib(8),
        }
    }
}

impl DocumentedOptions for ServerOptions {
    const SAMPLE: &'static str = r#"# Time between HTTP/2 pings to each caller.
keep_alive_interval = "1s"
# A caller that does not answer a ping by then is cut off.
keep_alive_timeout = "2s"
# Maximum number of connections. More wait in the kernel's queue. A controller has a connection from each node.
max_connections = 8192
# Calls running at a time on one connection; more wait in the caller.
max_streams_per_connection = 1024
# Bytes a caller may send on one call before it must wait.
stream_window = "4MiB"
# Bytes a caller may send on all calls of a connection before it must wait.
connection_window = "16MiB"
# Largest message that can be sent or received.
max_message_size = "8MiB"
"#;
}

/// A check that callers still belong to the cluster, for a node that knows more than its TLS files.
pub trait Membership: fmt::Debug + Send + Sync + 'static {
    /// Checks the caller of each call.
    ///
    /// # Errors
    /// The status for a caller that was removed.
    fn check(&self, caller: &Caller) -> Result<(), Status>;

    /// Completes when the caller's connection must be closed.
    fn removal(&self, caller: Caller) -> BoxFuture<'static, ()>;
}

/// The gRPC server of every role. It checks each caller's cluster and role before its services.
#[derive(Clone, Debug)]
pub struct Server {
    router: ClusterIdCheckService<Routes>,
    options: ServerOptions,
    membership: Option<Arc<dyn Membership>>,
}

impl Server {
    /// Creates a server for these services.
    pub fn new(routes: Routes, options: &ServerOptions, identity: &ClusterIdentity) -> Self {
        Self {
            router: ClusterIdCheckLayer::new(identity.clone()).layer(routes.prepare()),
            options: options.clone(),
            membership: None,
        }
    }

    /// Also rejects and disconnects the callers that were removed from the cluster.
    #[must_use]
    pub fn with_membership(mut self, membership: impl Membership) -> Self {
        self.membership = Some(Arc::new(membership));
        self
    }

    /// Serves until `stop` is cancelled. The server then accepts no more calls and waits for the
    /// running ones, so a service with endless streams must close them when the same token is
    /// cancelled. The caller limits that wait (`Shutdown::wait_with_deadline`).
    pub async fn serve(self, mut listener: Box<dyn NetListener>, stop: CancellationToken) {
        let mut connections = JoinSet::new();
        loop {
            let has_room = connections.len() < self.options.max_connections as usize;
            let accepted = tokio::select! {
                () = stop.cancelled() => break,
                Some(_) = connections.join_next() => continue,
                accepted = listener.accept(), if has_room => accepted,
            };
            match accepted {
                Ok(stream) => {
                    let removal = self.removal(stream.connect_info().caller);
                    let serving = self.clone().serve_connection(stream, stop.clone());
                    // Dropping a connection also stops its open streams.
                    connections.spawn(async move {
                        tokio::select! {
                            biased;
                            () = removal => {}
                            () = serving => {}
                        }
                    });
                }
                Err(error) => {
                    warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
        drop(listener);
        while connections.join_next().await.is_some() {}
    }

    fn removal(&self, caller: Caller) -> BoxFuture<'static, ()> {
        match &self.membership {
            Some(membership) => membership.removal(caller),
            None => Box::pin(std::future::pending()),
        }
    }

    async fn serve_connection(self, stream: NetStream, stop: CancellationToken) {
        let Self {
            router,
            options,
            membership,
        } = self;
        let (peer, timer) = (stream.connect_info(), PingTimer::default());
        let (addr, calls) = (peer.addr, timer.clone());
        let service = hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
            if let Some(membership) = &membership
                && let Err(status) = membership.check(&peer.caller)
            {
                return Either::Left(ready(Ok(status.into_http::<Body>())));
            }
            // The router's check of the role, and the services' checks of ids, read the peer.
            request.extensions_mut().insert(peer.clone());
            let call = calls.open_call();
            let response = router.clone().oneshot(request.map(Body::new));
            Either::Right(
                response.map_ok(move |response| response.map(|body| call.last_until_end_of(body))),
            )
        });
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .timer(timer.clone())
            .keep_alive_interval(options.keep_alive_interval.0)
            .keep_alive_timeout(options.keep_alive_timeout.0)
            .max_concurrent_streams(options.max_streams_per_connection)
            .max_frame_size(FRAME_MAX_BYTES)
            .initial_stream_window_size(window(options.stream_window))
            .initial_connection_window_size(window(options.connection_window));
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
        let result = match stop.run_until_cancelled(connection.as_mut()).await {
            Some(result) => result,
            None => {
                // A lost client must not delay the shutdown.
                let _call = timer.open_call();
                connection.as_mut().graceful_shutdown();
                connection.as_mut().await
            }
        };
        if let Err(error) = result {
            debug!(peer = %addr, %error, "a connection failed");
        }
    }
}
