//! Requests to AWS's API that the gateway builds for a client of another protocol. `services`
//! handles them like those from a connection, so they have the same authentication, authorization,
//! limits, metrics and audit records.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_kit::{Caller, RequestInfo, RequestSource, Service};
use hearth_lambda::errors::too_busy;
use hearth_routing::Budget;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::Full;
use tracing::Instrument as _;

use super::audit::AuditLine;
use super::connections::ConnectionSlot;
use super::failures::{self, FailedRequest};
use super::handler::Client;
use super::tracking::{TrackedRequest, request_span};
use super::{services, trace};
use crate::app::App;
use crate::platform;
use crate::services::ServiceNameSource;

/// The client on whose behalf requests are sent.
#[derive(Clone, Debug)]
pub(crate) struct InProcessClient {
    pub(crate) app: Arc<App>,
    pub(crate) source: RequestSource,
    /// The memory budget of the client's call.
    pub(crate) memory: Arc<Budget>,
    pub(super) connection: Arc<ConnectionSlot>,
}

impl InProcessClient {
    /// Sends a request, and returns its response or its error.
    pub(crate) async fn send(
        &self,
        service: &Arc<Service>,
        mut request: Request<Bytes>,
        request_id: &str,
    ) -> Result<Response<tonic::body::Body>, Arc<ApiError>> {
        let app = &self.app;
        let Some(slot) = app.admission.unassigned_requests().take(1) else {
            app.admission.metrics.shed.inc();
            let error = too_busy();
            let shed = FailedRequest {
                request_id,
                service: service.model.name,
                operation: "unknown",
            };
            failures::log(shed, &service.model.error_response(&error, request_id));
            return Err(Arc::new(error));
        };
        trace::ensure_trace_id(request.headers_mut(), &app.node_env);
        let span = request_span(request_id, request.headers(), false);
        let client = Client {
            source: self.source,
            memory: &self.memory,
            slot: &slot,
            connection: &self.connection,
        };
        let line = AuditLine::new(request_id.to_owned(), Some(self.source.ip));
        let mut tracked = TrackedRequest::begin(app, line, span.clone());
        let (name, request) = (ServiceNameSource::Whole, request.map(Full::new));
        let audit = &mut tracked.line.record;
        let handled = services::handle(app, service, name, client, request, request_id, audit);
        let mut response = handled.instrument(span).await.response;
        tracked.set_response(&response);
        match response.extensions_mut().remove() {
            Some(error) => Err(error),
            None => Ok(response.map(tonic::body::Body::new)),
        }
    }

    /// Returns the caller of a request whose credentials do not depend on its body.
    pub(crate) fn authenticate(&self, service: &str, parts: &Parts) -> Result<Caller, ApiError> {
        let claimed = self.app.auth.begin(service, parts, self.app.unix_ms())?;
        let mut caller = claimed.finish(&[])?;
        caller.source = Some(self.source);
        Ok(caller)
    }

    /// Checks that a request would still be allowed, without running it.
    pub(crate) async fn authorize(
        &self,
        service: &Service,
        parts: &Parts,
        body: &Bytes,
    ) -> Result<(), ApiError> {
        let caller = self.authenticate(service.model.name, parts)?;
        let route = service.model.route(parts, body)?;
        let members = service.model.members(&route, parts, body)?;
        let cx = platform::context(&self.app, &caller, RequestInfo::default());
        service.authorize(&cx, route.operation, &members).await
    }
}
