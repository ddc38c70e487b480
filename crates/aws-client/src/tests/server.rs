//! A scripted server for tests. It checks signatures and records the requests.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::sigv4::{self, Scope, SecretKey};
use http::request::Parts;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use time::OffsetDateTime;
use tokio::net::TcpListener;

use crate::Service;

pub(super) const KEY_ID: &str = "AKIDEXAMPLE";
pub(super) const SECRET: &str = "hush/hush+hush";
/// The fixed time that both the client and the server use as the current time.
pub(super) const NOW_MS: u64 = 1_574_632_367_333;

/// The server's reaction to a request.
#[derive(Clone, Debug)]
pub(super) enum ScriptedResponse {
    /// A status and a body.
    Responds(u16, String),
    /// A redirect.
    Leads(String),
    /// No response. The connection stays open.
    Silence,
}

pub(super) fn responds(status: u16, body: impl Into<String>) -> ScriptedResponse {
    ScriptedResponse::Responds(status, body.into())
}

/// Returns the responses that a service sends during one successful call. For SQS, the first one is
/// the lookup of the queue's URL.
pub(super) fn success_responses(service: Service) -> Vec<ScriptedResponse> {
    let body = match service {
        Service::EventBridge => r#"{"FailedEntryCount":0,"Entries":[{"EventId":"e"}]}"#,
        Service::S3 => "",
        Service::Sns => {
            "<PublishResponse xmlns=\"http://sns.amazonaws.com/doc/2010-03-31/\"><PublishResult><MessageId>m</MessageId></PublishResult>\
             <ResponseMetadata><RequestId>r</RequestId></ResponseMetadata></PublishResponse>"
        }
        Service::DynamoDb | Service::Kinesis | Service::Kms | Service::Sts => {
            unreachable!("it is told nothing")
        }
        Service::Sqs => {
            return vec![queue_url("http://sqs.invalid/1/ended"), message_sent()];
        }
    };
    vec![responds(200, body)]
}

/// Returns a response with a queue's URL. The client must never contact the URL's host.
pub(super) fn queue_url(url: &str) -> ScriptedResponse {
    responds(200, format!("{{\"QueueUrl\":\"{url}\"}}"))
}

pub(super) fn message_sent() -> ScriptedResponse {
    responds(200, r#"{"MessageId":"m","MD5OfMessageBody":"d"}"#)
}

#[derive(Clone, Debug)]
pub(super) struct ReceivedRequest {
    pub(super) parts: Parts,
    pub(super) body: Bytes,
    /// The service and region of the signature, if the request has one. The signature was checked.
    pub(super) signed_for: Option<(String, String)>,
}

impl ReceivedRequest {
    pub(super) fn header(&self, name: &str) -> &str {
        self.parts.headers[name].to_str().unwrap()
    }

    pub(super) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub(super) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}

#[derive(Debug, Default)]
struct State {
    script_responses: VecDeque<ScriptedResponse>,
    seen: Vec<ReceivedRequest>,
    faults: Vec<String>,
}

/// A server that runs as long as the test's runtime.
#[derive(Debug)]
pub(super) struct Server {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Server {
    pub(super) async fn start(
        script_responses: impl IntoIterator<Item = ScriptedResponse>,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(State {
            script_responses: script_responses.into_iter().collect(),
            ..State::default()
        }));
        let shared = Arc::clone(&state);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                let service = service_fn(move |request| respond(Arc::clone(&state), request));
                let connection = http1::Builder::new();
                tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
            }
        });
        Self { address, state }
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the requests since the last call. It fails if one of them had a wrong signature.
    pub(super) fn take_requests(&self) -> Vec<ReceivedRequest> {
        let mut state = self.state.lock();
        assert!(state.faults.is_empty(), "{:?}", state.faults);
        std::mem::take(&mut state.seen)
    }
}

async fn respond(
    state: Arc<Mutex<State>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (parts, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let reply = {
        let mut state = state.lock();
        match check(&parts, &body) {
            Ok(signed_for) => state.seen.push(ReceivedRequest {
                parts,
                body,
                signed_for,
            }),
            Err(fault) => state.faults.push(fault),
        }
        let next = state.script_responses.pop_front();
        next.unwrap_or_else(|| responds(400, "the script is at its end"))
    };
    let response = match reply {
        ScriptedResponse::Responds(status, body) => Response::builder()
            .status(status)
            .body(Full::from(body))
            .unwrap(),
        ScriptedResponse::Leads(location) => Response::builder()
            .status(307)
            .header("location", location)
            .body(Full::default())
            .unwrap(),
        ScriptedResponse::Silence => std::future::pending().await,
    };
    Ok(response)
}

/// Checks the signature of a request. Returns its service and region, or `None` if the request is
/// not signed.
fn check(parts: &Parts, body: &[u8]) -> Result<Option<(String, String)>, String> {
    let Some(service) = sigv4::claimed_service(parts) else {
        let authorization = parts.headers.get("authorization");
        let is_spoilt = authorization.is_some_and(|value| !value.as_bytes().starts_with(b"Bearer"));
        return if is_spoilt {
            Err("an authorization without a signature".to_owned())
        } else {
            Ok(None)
        };
    };
    let scope = Scope {
        service: service.clone(),
        region: None,
    };
    let secret = |key_id: &str, _: Option<&str>| match key_id {
        KEY_ID => Some(SecretKey::new(SECRET)),
        "hearth-up" => Some(SecretKey::new("authenticated-by-mutual-tls")),
        _ => None,
    };
    let now = OffsetDateTime::from_unix_timestamp(i64::try_from(NOW_MS / 1_000).unwrap()).unwrap();
    let digest = sigv4::digest(body);
    sigv4::verify(&scope, parts, &digest, secret, now)
        .map(|identity| Some((service, identity.region)))
        .map_err(|error| error.to_string())
}
