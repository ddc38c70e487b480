//! Channels to other nodes.
//!
//! The caller decides which node to call and whether to retry.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Sleep;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

use super::{ClusterIdInterceptor, ClusterIdentity, FRAME_MAX_BYTES, window};
use crate::config::{DocumentedOptions, HumanDuration, HumanSize};
use crate::net::SharedNet;

/// How long a channel waits after a failed connect before it tries again. Its calls fail at once
/// meanwhile. Without this pause, a thousand callers retrying against a failed node would each
/// start their own connection attempts.
const CONNECT_PAUSE: Duration = Duration::from_millis(50);

/// The channel that generated clients are built on: `FooClient::new(channel)`. Clones share the
/// connection.
pub type ClusterChannel = InterceptedService<Channel, ClusterIdInterceptor>;

/// The settings of this node's calls to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ChannelOptions {
    /// Longest wait for a connection. Default 1s.
    pub connect_timeout: HumanDuration,
    /// Time between HTTP/2 pings, which are also sent while no call runs. Default 1s.
    pub keep_alive_interval: HumanDuration,
    /// Longest wait for the response to a ping. After it the connection is closed and its calls
    /// fail. Default 2s.
    pub keep_alive_timeout: HumanDuration,
    /// Bytes that a peer may send on one call before it must wait. Default 4MiB.
    pub stream_window: HumanSize,
    /// Bytes that a peer may send on all calls of a connection before it must wait. Default 16MiB.
    pub connection_window: HumanSize,
    /// Largest message that a client sends or accepts. Set it on the generated client, because
    /// tonic's own limit is 4 MiB. Default 8MiB (a payload is 6 MB at most).
    pub max_message_size: HumanSize,
}

impl Default for ChannelOptions {
    fn default() -> Self {
        Self {
            connect_timeout: HumanDuration::from_secs(1),
            keep_alive_interval: HumanDuration::from_secs(1),
            keep_alive_timeout: HumanDuration::from_secs(2),
            stream_window: HumanSize::from_mib(4),
            connection_window: HumanSize::from_mib(16),
            max_message_size: HumanSize::from_mib(8),
        }
    }
}

impl DocumentedOptions for ChannelOptions {
    const SAMPLE: &'static str = r#"# Longest wait for a connection to another node.
connect_timeout = "1s"
# Time between HTTP/2 pings, sent also while no call runs.
keep_alive_interval = "1s"
# A ping not answered by then closes the connection and fails its calls.
keep_alive_timeout = "2s"
# Bytes a peer may send on one call before it must wait.
stream_window = "4MiB"
# Bytes a peer may send on all calls of a connection before it must wait.
connection_window = "16MiB"
# Largest message that can be sent or received.
max_message_size = "8MiB"
"#;
}

/// The reason why a channel could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ChannelError {
    /// The text is not `host:port`.
    #[error("`{addr}` is not the address of a node")]
    Address {
        /// The text that was given.
        addr: String,
        /// The parser's error.
        #[source]
        source: tonic::transport::Error,
    },
}

/// The last failure of a channel to connect, and the pause before the next attempt.
#[derive(Debug, Default)]
struct LastFailure(Mutex<Option<ConnectFailure>>);

#[derive(Debug)]
struct ConnectFailure {
    pause: Pin<Box<Sleep>>,
    kind: io::ErrorKind,
    text: String,
}

impl LastFailure {
    /// Fails with the last connect error if the pause before the next attempt has not passed yet.
    fn check(&self) -> io::Result<()> {
        let mut last = self.0.lock();
        if let Some(last) = &mut *last
            && last.pause.as_mut().now_or_never().is_none()
        {
            return Err(io::Error::new(last.kind, last.text.clone()));
        }
        Ok(())
    }

    fn note(&self, error: Option<&io::Error>) {
        let failure = error.map(|error| ConnectFailure {
            pause: Box::pin(tokio::time::sleep(CONNECT_PAUSE)),
            kind: error.kind(),
            text: error.to_string(),
        });
        *self.0.lock() = failure;
    }
}

/// Returns a channel to `addr` (`host:port`). The channel connects at the first call, and again
/// after the connection is lost. While it cannot connect, calls fail with UNAVAILABLE. This
/// function must be called inside a tokio runtime.
pub fn channel(
    net: &SharedNet,
    addr: &str,
    options: &ChannelOptions,
    identity: &ClusterIdentity,
) -> Result<ClusterChannel, ChannelError> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|source| ChannelError::Address {
            addr: addr.to_owned(),
            source,
        })?
        .connect_timeout(options.connect_timeout.0)
        .http2_keep_alive_interval(options.keep_alive_interval.0)
        .keep_alive_timeout(options.keep_alive_timeout.0)
        .keep_alive_while_idle(true)
        .max_frame_size(FRAME_MAX_BYTES)
        .initial_stream_window_size(window(options.stream_window))
        .initial_connection_window_size(window(options.connection_window));
    let net = SharedNet::clone(net);
    let failure = Arc::new(LastFailure::default());
    let connector = service_fn(move |uri: Uri| {
        let (net, failure) = (SharedNet::clone(&net), Arc::clone(&failure));
        async move {
            failure.check()?;
            let addr = uri.authority().map_or("", |authority| authority.as_str());
            let connected = net.connect(addr).await;
            failure.note(connected.as_ref().err());
            connected.map(TokioIo::new)
        }
    });
    let channel = endpoint.connect_with_connector_lazy(connector);
    let add_cluster_id = ClusterIdInterceptor::new(identity.clone());
    Ok(InterceptedService::new(channel, add_cluster_id))
}
