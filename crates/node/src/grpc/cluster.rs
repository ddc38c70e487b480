//! The separation of clusters and roles. A node sends its cluster's id in each call. It rejects
//! peers of other clusters, and peers with a certificate of a role that may not make the call.
//!
//! Authentication is in `crate::tls`. Where there is no TLS, the header only protects from
//! mistakes, such as a reused address or a wrong configuration.

use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either, Ready, ready};
use tonic::body::Body;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};
use tower::{Layer, Service};
use tracing::warn;

use super::observe::{add_trace_context, observe};
use crate::net::Peer;
use crate::tls::access;

/// The metadata key of the caller's cluster id.
pub const CLUSTER_ID_HEADER: &str = "hearth-cluster-id";

/// The cluster that this node belongs to. It is unknown until the node has founded or joined a
/// cluster. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ClusterIdentity {
    id: Arc<OnceLock<MetadataValue<Ascii>>>,
}

/// The reason why a cluster id was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClusterIdError {
    /// The id is not visible ASCII.
    #[error("`{0}` is not a cluster id")]
    Malformed(String),
    /// This node belongs to another cluster already.
    #[error("this node belongs to cluster `{known}`, not `{received}`")]
    Other {
        /// The cluster that this node belongs to.
        known: String,
        /// The id that was rejected.
        received: String,
    },
}

impl ClusterIdentity {
    /// Returns the identity of a node that has no cluster yet. Until [`ClusterIdentity::set`] is
    /// called, the node sends no cluster id and rejects no peer.
    pub fn unknown() -> Self {
        Self::default()
    }

    /// Returns the identity of a node that belongs to a cluster.
    pub fn known(id: &str) -> Result<Self, ClusterIdError> {
        let identity = Self::default();
        identity.set(id)?;
        Ok(identity)
    }

    /// Sets the cluster permanently. The same id may be set again; another id is rejected.
    pub fn set(&self, id: &str) -> Result<(), ClusterIdError> {
        let value = MetadataValue::try_from(id)
            .ok()
            .filter(|_| !id.is_empty())
            .ok_or_else(|| ClusterIdError::Malformed(id.to_owned()))?;
        match self.id.get_or_init(|| value) {
            known if known == id => Ok(()),
            known => Err(ClusterIdError::Other {
                known: String::from_utf8_lossy(known.as_bytes()).into_owned(),
                received: id.to_owned(),
            }),
        }
    }

    /// Returns the cluster's id if it is known.
    pub fn get(&self) -> Option<&str> {
        self.id.get().and_then(|id| id.to_str().ok())
    }

    /// Checks a peer's cluster id. A peer without an id passes: it may be about to join, or it may
    /// be a user's client.
    fn accepts(&self, peer: Option<&http::HeaderValue>) -> bool {
        match (self.id.get(), peer) {
            (Some(own), Some(peer)) => own.as_encoded_bytes() == peer.as_bytes(),
            (None, _) | (_, None) => true,
        }
    }
}

/// An interceptor that adds the cluster id to each call of a client, and the trace context if there
/// is one.
#[derive(Debug, Clone)]
pub struct ClusterIdInterceptor {
    identity: ClusterIdentity,
}

impl ClusterIdInterceptor {
    /// Returns an interceptor that sends the id of `identity` in each call.
    pub fn new(identity: ClusterIdentity) -> Self {
        Self { identity }
    }
}

impl Interceptor for ClusterIdInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(id) = self.identity.id.get() {
            request.metadata_mut().insert(CLUSTER_ID_HEADER, id.clone());
        }
        add_trace_context(&mut request);
        Ok(request)
    }
}

/// A layer that puts [`ClusterIdCheckService`] before a server's services.
#[derive(Debug, Clone)]
pub struct ClusterIdCheckLayer {
    identity: ClusterIdentity,
}

impl ClusterIdCheckLayer {
    /// Returns a layer that rejects the peers of all clusters but that of `identity`.
    pub fn new(identity: ClusterIdentity) -> Self {
        Self { identity }
    }
}

impl<S> Layer<S> for ClusterIdCheckLayer {
    type Service = ClusterIdCheckService<S>;

    fn layer(&self, inner: S) -> ClusterIdCheckService<S> {
        ClusterIdCheckService {
            inner,
            identity: self.identity.clone(),
        }
    }
}

/// A service that rejects peers before it reads their messages. A peer of another cluster gets
/// FAILED_PRECONDITION, and a peer of a wrong role gets PERMISSION_DENIED.
#[derive(Clone, derive_more::Debug)]
#[debug("CheckClusterId {{ identity: {identity:?}, .. }}")]
pub struct ClusterIdCheckService<S> {
    inner: S,
    identity: ClusterIdentity,
}

impl<S> Service<http::Request<Body>> for ClusterIdCheckService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
    S::Error: 'static,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = Either<
        BoxFuture<'static, Result<Self::Response, S::Error>>,
        Ready<Result<Self::Response, S::Error>>,
    >;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if let Err(status) = self.check(&request) {
            return Either::Right(ready(Ok(status.into_http())));
        }
        Either::Left(observe(request, |request| self.inner.call(request)))
    }
}

impl<S> ClusterIdCheckService<S> {
    fn check(&self, request: &http::Request<Body>) -> Result<(), Status> {
        if let Some(peer) = request.extensions().get::<Peer>() {
            let path = request.uri().path();
            access::check(&peer.caller, path).map_err(|rejection| {
                warn!(peer = %peer.addr, rejection, "a call was rejected");
                Status::permission_denied(rejection)
            })?;
        }
        let peer = request.headers().get(CLUSTER_ID_HEADER);
        if self.identity.accepts(peer) {
            return Ok(());
        }
        let own = self.identity.get().unwrap_or_default();
        Err(Status::failed_precondition(format!(
            "the caller belongs to another cluster; this node belongs to `{own}`"
        )))
    }
}
