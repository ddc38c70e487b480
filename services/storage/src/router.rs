//! Authenticates the requests of other processes, and passes them to their APIs.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use hearth_node::config::Secret;
use hearth_node::net::Caller;
use hearth_node::tls::NodeRole;
use http::header::{AUTHORIZATION, CONNECTION};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use serde_json::json;

use crate::services::{StorageBody, boxed, buffered};
use crate::{Service, Storage};

/// The request header that selects the API.
const API: &str = "x-hearth-storage";
/// The request header with a gateway's `REGION:ACCOUNT`.
pub(crate) const SCOPE: &str = "x-hearth-scope";
/// The response header with the reason why a request did not reach its API.
const REJECTION: &str = "x-hearth-rejection";
/// The reason why a node does not report its copies during a failover.
pub const FAILOVER: &str = "PostgreSQL is electing a new primary";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Api {
    Data(Service),
    /// DynamoDB's operations on items, with the names that their account knows.
    Items,
    /// The first request of a connection. Builds that need signatures do not have it.
    Ping,
    Backup,
    Copies,
}

/// Each API with its name and the role that may use it.
const APIS: [(Api, &str, NodeRole); 7] = [
    (Api::Data(Service::S3), "s3", NodeRole::Gateway),
    (Api::Data(Service::DynamoDb), "dynamodb", NodeRole::Gateway),
    (Api::Data(Service::Kinesis), "kinesis", NodeRole::Gateway),
    (Api::Items, "items", NodeRole::Gateway),
    (Api::Ping, "ping", NodeRole::Gateway),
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
    fn into_response(self) -> Response<StorageBody> {
        let mut response = Response::<StorageBody>::default();
        *response.status_mut() = self.0;
        let reason = HeaderValue::from_bytes(self.1.as_bytes());
        let reason = reason.unwrap_or(const { HeaderValue::from_static("rejected") });
        let headers = response.headers_mut();
        headers.insert(REJECTION, reason);
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        response
    }
}

pub(crate) fn internal(error: impl ToString) -> Rejection {
    Rejection(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

/// The APIs of a storage.
pub(crate) struct Router {
    pub(crate) storage: Storage,
    /// The bearer token that each request needs, on a port without TLS.
    pub(crate) token: Option<Secret>,
    pub(crate) requests: Family<[(&'static str, &'static str); 2], Counter>,
}

/// Checks the bearer token of a request, if the port has one.
fn check_token(expected: Option<&Secret>, headers: &HeaderMap) -> Result<(), Rejection> {
    let Some(expected) = expected else {
        return Ok(());
    };
    let sent = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
    match sent.and_then(|text| text.strip_prefix(b"Bearer ")) {
        Some(sent) if verify_slices_are_equal(sent, expected.0.as_bytes()).is_ok() => Ok(()),
        _ => Err(Rejection(StatusCode::FORBIDDEN, "wrong token".to_owned())),
    }
}

impl Router {
    pub(crate) async fn serve(
        &self,
        caller: &Caller,
        mut request: Request<Incoming>,
    ) -> Response<StorageBody> {
        let name = request.headers_mut().remove(API);
        let name = name.as_ref().map_or(&[][..], HeaderValue::as_bytes);
        let authenticated = check_token(self.token.as_ref(), request.headers());
        let (name, response) = match authenticated.and_then(|()| authorize(caller, name)) {
            Ok((api, name)) => (name, self.respond(api, request).await),
            Err(rejection) => ("none", Err(rejection)),
        };

        let response = response.unwrap_or_else(Rejection::into_response);
        let status = match response.status().as_u16() {
            ..400 => "ok",
            400..500 => "client_error",
            _ => "server_error",
        };
        let api = if name == "items" { "dynamodb" } else { name };
        if api != "ping" {
            let labels = [("api", api), ("status", status)];
            self.requests.get_or_create(&labels).inc();
        }
        response
    }

    async fn respond(
        &self,
        api: Api,
        mut request: Request<Incoming>,
    ) -> Result<Response<StorageBody>, Rejection> {
        let store = self.storage.store();
        let (scope, own) = (request.headers_mut().remove(SCOPE), store.scope());
        if matches!(api, Api::Data(_) | Api::Items) && scope.is_none_or(|scope| scope != own) {
            let reason = format!("its region and account are {own}, and the gateway has others");
            return Err(Rejection(StatusCode::MISDIRECTED_REQUEST, reason));
        }
        match api {
            Api::Data(service) => Ok(self.storage.call(service, request).await.map(boxed)),
            Api::Items => Ok(self.storage.call_items(request).await.map(boxed)),
            Api::Ping => Ok(Response::default()),
            Api::Backup => self.storage.backups().respond(request.into_body()).await,
            Api::Copies => {
                let copies = match store.copies().await {
                    Err(error) if store.is_failing_over(&error).await => {
                        return Err(Rejection(
                            StatusCode::SERVICE_UNAVAILABLE,
                            FAILOVER.to_owned(),
                        ));
                    }
                    copies => copies.map_err(internal)?,
                };
                let problem = self.storage.object_server_problem().await;
                let status = json!({"database": copies, "object_server_problem": problem});
                let json = status.to_string().into();
                Ok(buffered(StatusCode::OK, "application/json", json))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hearth_node::tls::NodeName;

    use super::*;

    #[test]
    fn a_port_with_a_token_accepts_only_that_token() {
        let token = Secret("right".to_owned());
        for (sent, is_accepted) in [("Bearer right", true), ("Bearer ", false), ("right", false)] {
            let headers = HeaderMap::from_iter([(AUTHORIZATION, sent.parse().unwrap())]);
            assert_eq!(check_token(Some(&token), &headers).is_ok(), is_accepted);
        }
        assert!(check_token(Some(&token), &HeaderMap::new()).is_err());
    }

    #[test]
    fn gateways_use_the_data_and_operators_take_backups() {
        for role in NodeRole::ALL {
            let caller = Caller::Node(Arc::new(NodeName::new("prod", role, 1).unwrap()));
            for name in ["s3", "dynamodb", "items", "kinesis"] {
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
