//! The peer services of several groups behind one path:
//! `/messages/2/hearth.internal.v1.RaftPeer/Vote` is for group 2.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::Either;
use hearth_proto::internal::v1::raft_peer_server::RaftPeerServer;
use http::uri::{PathAndQuery, Uri};
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use super::Consensus;
use super::machine::Machine;
use super::service::PeerService;

/// Routes Raft peer requests to the service of the group whose number is in the URL path. `P`
/// provides the path's prefix.
#[derive(derive_more::Debug)]
#[debug("GroupsService {{ .. }}")]
pub struct GroupsService<M: Machine, P> {
    groups: Arc<[RaftPeerServer<PeerService<M>>]>,
    path: PhantomData<fn() -> P>,
}

impl<M: Machine, P> GroupsService<M, P> {
    /// Creates the router for the peer services of these Raft groups.
    pub fn new<'a>(groups: impl Iterator<Item = &'a Consensus<M>>) -> Self {
        Self {
            groups: groups.map(Consensus::peer_service).collect(),
            path: PhantomData,
        }
    }
}

impl<M: Machine, P> Clone for GroupsService<M, P> {
    fn clone(&self) -> Self {
        Self {
            groups: Arc::clone(&self.groups),
            path: PhantomData,
        }
    }
}

impl<M: Machine, P: NamedService> NamedService for GroupsService<M, P> {
    const NAME: &'static str = P::NAME;
}

type PeerResponseFuture<M> = <RaftPeerServer<PeerService<M>> as Service<Request<Body>>>::Future;

impl<M: Machine, P: NamedService> Service<Request<Body>> for GroupsService<M, P> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future =
        Either<PeerResponseFuture<M>, std::future::Ready<Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Peer services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let found = split(P::NAME, request.uri());
        let found = found.and_then(|(number, uri)| Some((self.groups.get(number)?.clone(), uri)));
        let Some((mut group, uri)) = found else {
            let rejection = Status::unimplemented("there is no such group").into_http();
            return Either::Right(std::future::ready(Ok(rejection)));
        };
        *request.uri_mut() = uri;
        Either::Left(group.call(request))
    }
}

/// Splits a URI into the group number and the URI without the group prefix.
fn split(name: &str, uri: &Uri) -> Option<(usize, Uri)> {
    let rest = uri.path().strip_prefix('/')?.strip_prefix(name)?;
    let (number, _) = rest.strip_prefix('/')?.split_once('/')?;
    let path: PathAndQuery = rest.get(1 + number.len()..)?.parse().ok()?;
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(path);
    // Harmless: the parts are from a valid URI, and a request without a group is rejected.
    Some((number.parse().ok()?, Uri::from_parts(parts).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_is_read_and_the_rest_stays() {
        let uri = Uri::from_static("http://host:1/messages/2/hearth.internal.v1.RaftPeer/Vote");
        let (number, plain) = split("messages", &uri).unwrap();
        assert_eq!(number, 2);
        assert_eq!(plain, "http://host:1/hearth.internal.v1.RaftPeer/Vote");
        assert_eq!(split("other", &uri), None);
        for path in ["/messages", "/messages/", "/messages/2", "/messages/x/y"] {
            assert_eq!(split("messages", &Uri::from_static(path)), None, "{path}");
        }
    }
}
