//! Authorizes the requests to a storage node, and passes them to their APIs.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use hearth_node::net::Caller;
use hearth_node::tls::NodeRole;
use http::header::CONNECTION;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::{Body, Incoming};
use hyper::service::Service;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use serde_json::json;

use crate::backup::BackupSender;
use crate::dynamodb::Tables;
use crate::json::JsonFrontend;
use crate::kinesis::Streams;
use crate::s3::S3Frontend;
use crate::store::Store;

/// The request header that selects the API.
const API: &str = "x-hearth-storage";
/// The request header with a gateway's `REGION:ACCOUNT`.
pub(crate) const SCOPE: &str = "x-hearth-scope";
/// The response header with the reason why a request did not reach its API.
const REJECTION: &str = "x-hearth-rejection";

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;
pub(crate) type NodeResponse = Response<UnsyncBoxBody<Bytes, BoxError>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Api {
    S3,
    DynamoDb,
    Kinesis,
    Backup,
    Copies,
}

/// Each API with its name and the role that may use it.
const APIS: [(Api, &str, NodeRole); 5] = [
    (Api::S3, "s3", NodeRole::Gateway),
    (Api::DynamoDb, "dynamodb", NodeRole::Gateway),
    (Api::Kinesis, "kinesis", NodeRole::Gateway),
    (Api::Backup, "backup", NodeRole::Operator),
    (Api::Copies, "copies", NodeRole::Operator),
];

/// The reason why a request does not reach its API.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rejection(pub(crate) StatusCode, pub(crate) String);

/// Returns the API that a request names, and its name, if the caller may use it. Where TLS is off,
/// every caller may, as at the other roles.
fn authorize(caller: &Caller, name: &[u8]) -> Result<(Api, &'static str), Rejection> {
    let Some((api, name, role)) = APIS.into_iter().find(|api| api.1.as_bytes() == name) else {
        let reason = format!("the header {API} names no API of a storage node");
        return Err(Rejection(StatusCode::BAD_REQUEST, reason));
    };
    let who = match caller {
        Caller::Unknown => return Ok((api, name)),
        Caller::Node(node) if node.role == role => return Ok((api, name)),
        // Controllers include the storage in the cluster's backups.
        Caller::Node(node) if api == Api::Backup && node.role == NodeRole::Controller => {
            return Ok((api, name));
        }
        // `hearth doctor` uses the certificate of any node on its machine.
        Caller::Node(_) if api == Api::Copies => return Ok((api, name)),
        Caller::Node(node) => node.to_string(),
        Caller::Joining => "a caller without a certificate".to_owned(),
    };
    let reason = format!("{who} may not use {name}: that needs a certificate of the role {role}");
    Err(Rejection(StatusCode::FORBIDDEN, reason))
}

impl Rejection {
    pub(crate) fn into_response(self) -> NodeResponse {
        let mut response = boxed(Response::new(Empty::new()));
        *response.status_mut() = self.0;
        let reason = HeaderValue::from_bytes(self.1.as_bytes());
        let reason = reason.unwrap_or(const { HeaderValue::from_static("rejected") });
        let headers = response.headers_mut();
        headers.insert(REJECTION, reason);
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        response
    }
}

pub(crate) fn boxed<B>(response: Response<B>) -> NodeResponse
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    response.map(|body| body.map_err(Into::into).boxed_unsync())
}

pub(crate) fn internal(error: impl ToString) -> Rejection {
    Rejection(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

/// The APIs of a storage node.
pub(super) struct Router {
    pub(super) s3: S3Frontend,
    pub(super) dynamodb: JsonFrontend<Tables>,
    pub(super) kinesis: JsonFrontend<Streams>,
    /// This node's `REGION:ACCOUNT`.
    pub(super) scope: String,
    pub(super) store: Store,
    pub(super) backups: BackupSender,
    pub(super) requests: Family<[(&'static str, &'static str); 2], Counter>,
}

/// The HTTP service of one connection.
pub(super) struct ConnectionService {
    router: Arc<Router>,
    caller: Caller,
}

impl Service<Request<Incoming>> for ConnectionService {
    type Response = NodeResponse;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<NodeResponse, Infallible>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        let router = Arc::clone(&self.router);
        let name = request.headers_mut().remove(API);
        let name = name.as_ref().map_or(&[][..], HeaderValue::as_bytes);
        let authorized = authorize(&self.caller, name);
        Box::pin(async move {
            let (name, response) = match authorized {
                Ok((api, name)) => (name, router.respond(api, request).await),
                Err(rejection) => ("none", Err(rejection)),
            };
            let response = response.unwrap_or_else(Rejection::into_response);
            let status = match response.status().as_u16() {
                ..400 => "ok",
                400..500 => "client_error",
                _ => "server_error",
            };
            let labels = [("api", name), ("status", status)];
            router.requests.get_or_create(&labels).inc();
            Ok(response)
        })
    }
}

impl Router {
    pub(super) fn service_for(self: Arc<Self>, caller: Caller) -> ConnectionService {
        let router = self;
        ConnectionService { router, caller }
    }

    async fn respond(
        &self,
        api: Api,
        mut request: Request<Incoming>,
    ) -> Result<NodeResponse, Rejection> {
        let scope = request.headers_mut().remove(SCOPE);
        if !matches!(api, Api::Backup | Api::Copies)
            && scope.is_none_or(|scope| scope != self.scope)
        {
            let reason = format!(
                "its region and account are {}, and the gateway has others",
                self.scope
            );
            return Err(Rejection(StatusCode::MISDIRECTED_REQUEST, reason));
        }
        match api {
            Api::S3 => self
                .s3
                .call(request)
                .await
                .map(boxed)
                .map_err(|error| internal(BoxError::from(error))),
            Api::DynamoDb => self
                .dynamodb
                .call(request)
                .await
                .map(boxed)
                .map_err(internal),
            Api::Kinesis => self
                .kinesis
                .call(request)
                .await
                .map(boxed)
                .map_err(internal),
            Api::Backup => self.backups.respond().await,
            Api::Copies => {
                let copies = self.store.copies().await.map_err(internal)?;
                let problem = self.s3.contents().server_problem().await;
                let status = json!({"database": copies, "object_server_problem": problem});
                let json = serde_json::to_vec(&status).map_err(internal)?;
                Ok(boxed(Response::new(Full::new(Bytes::from(json)))))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::tls::NodeName;

    use super::*;

    #[test]
    fn gateways_use_the_data_and_operators_take_backups() {
        for role in NodeRole::ALL {
            let caller = Caller::Node(Arc::new(NodeName::new("prod", role, 1).unwrap()));
            for name in ["s3", "dynamodb", "kinesis"] {
                let allowed = authorize(&caller, name.as_bytes()).is_ok();
                assert_eq!(allowed, role == NodeRole::Gateway, "{role} {name}");
            }
            assert_eq!(
                authorize(&caller, b"backup").is_ok(),
                matches!(role, NodeRole::Operator | NodeRole::Controller)
            );
            assert!(authorize(&caller, b"copies").is_ok());
            assert!(authorize(&caller, b"").is_err());
        }
        assert!(authorize(&Caller::Joining, b"s3").is_err());
        assert!(authorize(&Caller::Joining, b"copies").is_err());
    }
}
