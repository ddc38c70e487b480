//! A gRPC call, which is run as a request to AWS's API.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_kit::{Caller, RequestSource, Service};
use hearth_routing::BudgetShare;
use http::request::Parts;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use serde_json::Value;
use tonic::Status;
use tonic::body::Body;

use super::request::AwsRequest;
use super::status::{REQUEST_ID_KEY, status};
use super::stream::{AccessCheck, EventStream};
use crate::app::App;
use crate::auth::basic::BasicCredentials;
use crate::http::in_process::InProcessClient;

/// The metadata that is forwarded as headers. Other keys could set members of the input.
const FORWARDED: [&str; 7] = [
    "host",
    "origin",
    "traceparent",
    "user-agent",
    "x-amz-security-token",
    "x-amzn-trace-id",
    "x-forwarded-proto",
];

/// The result of a method.
pub(super) type Reply<T> = Result<tonic::Response<T>, Status>;

/// A call's client and credentials. It reaches the method as an extension of the request.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    client: InProcessClient,
    /// The head that the call's request starts from, with the credentials.
    head: Parts,
    request_id: String,
    /// The memory of the request message, until the request's body is counted in its place.
    message_memory: Option<Arc<BudgetShare>>,
}

impl Call {
    pub(crate) fn new(
        client: InProcessClient,
        peer: RequestSource,
        metadata: &HeaderMap,
        message_memory: Arc<BudgetShare>,
    ) -> Self {
        let (mut head, ()) = Request::new(()).into_parts();
        for name in FORWARDED {
            if let Some(value) = metadata.get(name) {
                head.headers.insert(name, value.clone());
            }
        }
        let credentials = BasicCredentials::new(metadata, peer, client.source);
        head.extensions.insert(credentials);
        Self {
            request_id: client.app.node_env.random.uuid(),
            client,
            head,
            message_memory: Some(message_memory),
        }
    }

    /// Checks the credentials of a call of the method at `path`, before its message is read.
    pub(crate) async fn authenticate(&self, path: String) -> Result<(), Status> {
        let error = match self.caller() {
            Ok(caller) => {
                self.client.memory.assign(&caller.account);
                return Ok(());
            }
            Err(error) => error,
        };
        // The request is sent without its input, so that its rejection is recorded as over HTTP.
        if let Some(request) = AwsRequest::placeholder(&path) {
            // Harmless: the response is the same rejection that is returned below.
            drop(self.clone().send(request).await);
        }
        Err(self.rejection(&error))
    }

    /// Returns the call and the message of a method's request.
    pub(super) fn split<T>(request: tonic::Request<T>) -> Result<(Self, T), Status> {
        let (_, mut extensions, message) = request.into_parts();
        let call = extensions.remove();
        let call = call.ok_or_else(|| Status::unauthenticated("The call has no credentials."))?;
        Ok((call, message))
    }

    pub(super) fn app(&self) -> &App {
        &self.client.app
    }

    pub(super) fn caller(&self) -> Result<Caller, ApiError> {
        self.client.authenticate("lambda", &self.head)
    }

    pub(super) fn request_id(&self) -> String {
        self.request_id.clone()
    }

    /// Runs an operation and returns its output. It is null for an operation without output.
    pub(super) async fn json(self, request: AwsRequest) -> Result<Value, Status> {
        let body = self.send(request).await?.into_body();
        if body.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&body).map_err(|_| Status::internal("The output is not JSON."))
    }

    /// Runs an operation and returns its whole response.
    pub(super) async fn send(mut self, request: AwsRequest) -> Result<Response<Bytes>, Status> {
        let (service, request) = self.encode(request)?;
        let (head, body) = self.run(&service, request).await?.into_parts();
        Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
    }

    /// Runs an operation that responds with an event stream.
    pub(super) async fn stream(
        mut self,
        request: AwsRequest,
    ) -> Result<Response<EventStream>, Status> {
        // No permission depends on the payload of an invocation, so it is not kept.
        let has_payload = request.has_payload();
        let (service, request) = self.encode(request)?;
        let response = self.run(&service, request.clone());
        let (head, body) = request.into_parts();
        let body = if has_payload { Bytes::new() } else { body };
        let response = response.await?;
        let check = AccessCheck {
            client: self.client,
            service,
            head,
            body,
        };
        Ok(response.map(|body| EventStream::new(body, check)))
    }

    fn encode(&mut self, request: AwsRequest) -> Result<(Arc<Service>, Request<Bytes>), Status> {
        let Some(service) = self.app().services.by_name(request.service).cloned() else {
            let text = format!("This cluster does not serve {} itself.", request.service);
            return Err(self.rejection(&ApiError::not_implemented(text)));
        };
        let request = request.encode(service.model);
        let mut request = request.map_err(|error| self.rejection(&error))?;
        request.headers_mut().extend(self.head.headers.clone());
        *request.extensions_mut() = self.head.extensions.clone();
        drop(self.message_memory.take());
        Ok((service, request))
    }

    async fn run(
        &self,
        service: &Arc<Service>,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, Status> {
        let response = Box::pin(self.client.send(service, request, &self.request_id)).await;
        response.map_err(|error| self.rejection(&error))
    }

    fn rejection(&self, error: &ApiError) -> Status {
        let mut status = status(error);
        // Harmless: the gateway generates request ids, which are ASCII.
        if let Ok(id) = self.request_id.parse() {
            status.metadata_mut().insert(REQUEST_ID_KEY, id);
        }
        status
    }
}
