//! The steps of a request to a function URL, in this order:
//!
//! 1. The URL is found by its host or path. A request for an unknown URL is rejected.
//! 2. Browser preflights get their response. They are not signed, and functions do not see them.
//! 3. The signature of the head is checked, or the policy where no signature is needed. So
//!    unauthenticated clients cannot make the gateway read a body.
//! 4. The body is read within its limits. Then its digest is checked, and the policy for the
//!    signer.
//! 5. The function is invoked with the event, in the same way as all invocations.
//! 6. The function's response is sent, whole or in parts. The URL's own headers are on it and on
//!    every rejection.
//!
//! The rules are in `hearth_lambda::function_url`.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::poll_fn;
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::cors::CorsRequest;
use hearth_aws_protocol::protocol::rest_json::encode_error;
use hearth_aws_protocol::proxy::prelude::{self, Prelude};
use hearth_aws_protocol::proxy::reply::{MalformedResponse, ProxyResponse, ResponseHead};
use hearth_core::attached::{InvokeMode, UrlAuth};
use hearth_core::limits::SYNC_REQUEST_MAX_BYTES;
use hearth_kit::Caller;
use hearth_lambda::codes;
use hearth_lambda::errors::{api_error, too_busy};
use hearth_lambda::function_url::access::AuthorizationInputs;
use hearth_lambda::function_url::address::FunctionUrlTarget;
use hearth_lambda::function_url::event::{Signer, UrlRequestInfo};
use hearth_lambda::function_url::{access, cors, event};
use hearth_lambda::invoke::{Invocation, prepare, run};
use hearth_lambda::running::RunningInvocation;
use hearth_routing::{FunctionUrlEntry, InvokeCall};
use http::header::{EXPECT, HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::Either;
use hyper::body::{Body, Frame, Incoming};

use super::audit::AuditRecord;
use super::body::{self, BodyLimits};
use super::handler::{Client, HandledResponse, Rejection, ResponseBody, full};
use super::{failures, frontends, invoke, trace};
use crate::app::App;
use crate::auth::UnverifiedCaller;
use crate::platform::InvocationCaller;

/// The operation name of function URL requests in metrics and traces. It is the name of AWS's IAM
/// action for them.
pub(super) const OPERATION: &str = "InvokeFunctionUrl";
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
/// AWS's rejection messages.
const FORBIDDEN: &str = "Forbidden. For troubleshooting Function URL authorization issues, see: https://docs.aws.amazon.com/lambda/latest/dg/urls-auth.html";
const UNKNOWN: &[u8] = b"{\"Message\":null}";
const FAILED: &[u8] = b"Internal Server Error";

/// Whether a function URL needs no signature. An unknown URL also counts as public.
pub(super) fn is_public(app: &App, address: &FunctionUrlTarget) -> bool {
    let url = app.functions.catalog.url(&address.id);
    url.is_none_or(|url| url.config.auth == UrlAuth::None)
}

/// A request with an unread body.
struct UrlRequest<'a> {
    app: &'a Arc<App>,
    url: &'a FunctionUrlEntry,
    address: &'a FunctionUrlTarget,
    client: Client<'a>,
    parts: &'a Parts,
    request_id: &'a str,
}

/// Handles one request.
pub(super) async fn handle(
    app: &Arc<App>,
    address: FunctionUrlTarget,
    client: Client<'_>,
    request: Request<Incoming>,
    request_id: &str,
    audit: &mut AuditRecord,
) -> HandledResponse {
    (audit.service, audit.operation) = ("lambda", Some(OPERATION));
    let (parts, mut body) = request.into_parts();
    // Check that the catalog is complete before the lookup, not after it. Otherwise a URL that
    // arrives in between would be reported as nonexistent.
    let is_complete = app.functions.catalog.is_complete();
    let url = app.functions.catalog.url(&address.id);
    let url = url.filter(|url| app.services.mirror.is_account_active(&url.function.account));
    let (mut response, must_close) = match url {
        None => {
            let is_sent = !parts.headers.contains_key(EXPECT);
            let is_read = is_sent && body::drain(&mut body, client.slot).await;
            (unknown_url_response(is_complete, request_id), !is_read)
        }
        Some(url) => {
            let call = UrlRequest {
                app,
                url: &url,
                address: &address,
                client,
                parts: &parts,
                request_id,
            };
            let started = app.now();
            let (response, must_close) = call.respond(&mut body).await;
            let (status, latency_ms) = (response.status().as_u16(), app.now().since(started));
            app.functions
                .metrics
                .record_url_request(&url.function, status, latency_ms);
            (response, must_close)
        }
    };
    let headers = response.headers_mut();
    // Harmless: the gateway generates request ids, which are ASCII.
    if let Ok(id) = HeaderValue::from_str(request_id) {
        headers.insert(REQUEST_ID, id);
    }
    if let Some(trace) = parts.headers.get(&trace::TRACE_ID) {
        headers.insert(trace::TRACE_ID, trace.clone());
    }
    if frontends::stays_open(&parts) && !must_close {
        frontends::set_keep_alive(headers);
    }
    HandledResponse {
        response,
        must_close,
    }
}

impl UrlRequest<'_> {
    /// Returns the response, and whether bytes of the body may still arrive.
    async fn respond(&self, body: &mut Incoming) -> (Response<ResponseBody>, bool) {
        let cors = self.url.config.cors().and_then(|cors| {
            Some((
                cors,
                CorsRequest::new(&self.parts.method, &self.parts.headers)?,
            ))
        });
        if let Some((cors, request)) = &cors
            && request.is_preflight
        {
            let mut headers = HeaderMap::new();
            cors::apply(cors, request, &mut headers);
            return (
                preflight(headers),
                !body::drain(body, self.client.slot).await,
            );
        }
        let (mut response, must_close) = match self.invoked(body).await {
            Ok(response) => (response, false),
            Err(rejection) => {
                rejection
                    .respond(body, self.client.slot, self.request_id)
                    .await
            }
        };
        if let Some((cors, request)) = &cors {
            cors::apply(cors, request, response.headers_mut());
        }
        (response, must_close)
    }

    async fn invoked(&self, body: &mut Incoming) -> Result<Response<ResponseBody>, Rejection> {
        // A client that sent `Expect` gets no 100 Continue if its request is already rejected.
        let expects_continue = self.parts.headers.contains_key(EXPECT);
        let unread = |error| Rejection {
            error,
            drain: !expects_continue,
        };
        let claimed = match self.url.config.auth {
            UrlAuth::None => self.check_may_call(None).map(|()| None),
            UrlAuth::AwsIam => {
                let started = self
                    .app
                    .auth
                    .begin("lambda", self.parts, self.app.unix_ms());
                started.map(Some).map_err(unsigned)
            }
        };
        let claimed = claimed.map_err(unread)?;
        // A signed request counts for its signer, who may not be allowed to call the function.
        let signed_by = claimed.as_ref().map(UnverifiedCaller::account);
        let admitted = self
            .client
            .admit(self.app, signed_by.unwrap_or(&self.url.function.account));
        admitted.map_err(unread)?;
        let limits = BodyLimits {
            max_bytes: SYNC_REQUEST_MAX_BYTES,
            idle: self.app.options.body_idle_timeout.0,
            total: self.app.options.body_timeout.0,
        };
        let memory = self.client.memory;
        let read = body::read(body, limits, memory).await;
        let sent = read.map_err(|error| Rejection {
            error: error.into_api_error(format!(
                "Request must be smaller than {SYNC_REQUEST_MAX_BYTES} bytes for the InvokeFunction operation"
            )),
            drain: error.has_unread_body(expects_continue),
        })?;
        let signer = match claimed {
            None => None,
            Some(claimed) => {
                let access_key_id = claimed.access_key_id().to_owned();
                let mut caller = claimed.finish(&sent)?;
                caller.source = Some(self.client.source);
                self.app.record_use(&caller, &access_key_id, "lambda");
                self.check_may_call(Some(&caller))?;
                Some(Signer {
                    caller,
                    access_key_id,
                })
            }
        };
        let event = self.event(&sent, signer.as_ref());
        // Release the body, and charge the memory budget for the event instead, which may be
        // several times as large.
        drop(sent);
        let event = body::counted(memory.hold(event.len()), event);
        let ready = self.prepare_invocation(event).await?;
        Ok(match self.url.config.mode {
            InvokeMode::Buffered => buffered(self.app, ready).await?,
            InvokeMode::ResponseStream => streamed(self.app, ready)
                .await?
                .unwrap_or_else(failure_response),
        })
    }

    /// Checks that the request may call the function. `caller` is the signer, if any.
    fn check_may_call(&self, caller: Option<&Caller>) -> Result<(), ApiError> {
        let app = self.app;
        let rules = AuthorizationInputs {
            region: &app.functions.catalog.region,
            both: app.options.url_needs_invoke,
            directory: &app.iam.directory,
            source: self.client.source,
            unix_ms: app.unix_ms(),
        };
        if access::may_call(self.url, caller, &rules).map_err(api_error)? {
            return Ok(());
        }
        Err(ApiError::access_denied(FORBIDDEN))
    }

    fn event(&self, body: &[u8], signer: Option<&Signer>) -> Bytes {
        event::document(&UrlRequestInfo {
            address: self.address,
            parts: self.parts,
            body,
            request_id: self.request_id,
            source: self.client.source.ip,
            unix_ms: self.app.unix_ms(),
            signer,
        })
    }

    /// Prepares the invocation as the function's owner. The caller's permission was checked before.
    async fn prepare_invocation(&self, payload: Bytes) -> Result<InvokeCall, ApiError> {
        let function = &self.url.function;
        let owner = Caller::root(function.account.clone());
        let qualifier = function.qualifier.as_ref().map(ToString::to_string);
        let invocation = Invocation {
            caller: &InvocationCaller {
                app: self.app,
                caller: &owner,
            },
            request_id: self.request_id,
            function_name: function.name.as_str(),
            qualifier: qualifier.as_deref(),
            payload,
            client_context: String::new(),
            log_tail: false,
            tenant_id: None,
            trace: invoke::trace(&self.parts.headers),
        };
        let mut call = prepare(&self.app.lambda, invocation).await?;
        call.origin.trigger = hearth_records::Trigger::of_kind("url");
        // Browsers and webhooks do not repeat a throttled request.
        call.wait = hearth_routing::WaitPolicy::Interactive;
        Ok(call)
    }
}

/// Replaces the error for a missing signature by AWS's `Forbidden` message for function URLs, which
/// links to a troubleshooting page.
fn unsigned(error: ApiError) -> ApiError {
    match error.code() {
        codes::MISSING_AUTHENTICATION_TOKEN => ApiError::access_denied(FORBIDDEN),
        _ => error,
    }
}

async fn buffered(app: &App, ready: InvokeCall) -> Result<Response<ResponseBody>, ApiError> {
    let outcome = run(&app.lambda, ready).await?;
    if !outcome.function_error.is_empty() {
        failures::note(|| "the function returned an error".to_owned());
        return Ok(failure_response());
    }
    Ok(match ProxyResponse::from_payload(outcome.payload) {
        Ok(ProxyResponse { head, body }) => respond(head, full(body)),
        Err(MalformedResponse(cause)) => {
            failures::note(|| cause.to_owned());
            failure_response()
        }
    })
}

/// Returns a streamed response as soon as the function has sent its status and headers. `None` if
/// the function failed, or its response has no valid head.
pub(super) async fn streamed(
    app: &Arc<App>,
    ready: InvokeCall,
) -> Result<Option<Response<ResponseBody>>, ApiError> {
    let requests = app.admission.account_requests(&ready.entry.key.account);
    let slot = requests.take(1).ok_or_else(too_busy)?;
    let mut running = RunningInvocation::begin(Arc::clone(&app.lambda), ready, slot);
    poll_fn(|cx| running.poll_started(cx)).await?;
    if !running.has_part() {
        // A function that does not stream responds all at once, and its response is forwarded
        // unparsed. This was recorded from AWS.
        return Ok(match running.take_result() {
            Some(Ok(outcome)) if outcome.function_error.is_empty() => {
                let ProxyResponse { head, body } = ProxyResponse::plain(outcome.payload);
                Some(respond(head, full(body)))
            }
            Some(_) | None => {
                failures::note(|| "the invocation failed before its response started".to_owned());
                None
            }
        });
    }
    let content_type = running.content_type();
    let started = if prelude::has_prelude(&content_type) {
        read_head(&mut running).await
    } else {
        Some((
            ResponseHead::with_content_type(&content_type, prelude::UNNAMED),
            Bytes::new(),
        ))
    };
    Ok(started.map(|(head, first)| respond(head, streaming_body(running, first))))
}

/// Returns the body that consists of `first` and the invocation's further parts.
pub(super) fn streaming_body(running: RunningInvocation, first: Bytes) -> ResponseBody {
    Either::Right(tonic::body::Body::new(StreamingBody {
        running,
        first,
        is_cut: false,
    }))
}

/// Returns the head, and the part of the body that arrived with it. `None`: there is no head.
async fn read_head(running: &mut RunningInvocation) -> Option<(ResponseHead, Bytes)> {
    let mut prelude = Prelude::default();
    while let Some(part) = poll_fn(|cx| running.poll_part(cx)).await {
        match prelude.push(&part) {
            Ok(None) => {}
            Ok(Some(started)) => return Some(started),
            Err(MalformedResponse(cause)) => {
                failures::note(|| cause.to_owned());
                return None;
            }
        }
    }
    failures::note(|| "the response stream stopped before its prelude was complete".to_owned());
    None
}

/// A body that the function is still writing. Dropping it cancels the invocation.
struct StreamingBody {
    running: RunningInvocation,
    /// The part of the body that arrived with the head.
    first: Bytes,
    /// Whether the function has failed, and the error is the next frame.
    is_cut: bool,
}

/// The error of an incomplete body. "Lambda terminates the connection": a client must not mistake a
/// partial body for the whole.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the function failed in the middle of its response")]
struct TruncatedBodyError;

impl Body for StreamingBody {
    type Data = Bytes;
    type Error = TruncatedBodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, TruncatedBodyError>>> {
        let this = &mut *self;
        if this.is_cut {
            return Poll::Ready(Some(Err(TruncatedBodyError)));
        }
        if !this.first.is_empty() {
            let first = std::mem::take(&mut this.first);
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        if let Some(part) = ready!(this.running.poll_part(cx)) {
            return Poll::Ready(Some(Ok(Frame::data(part))));
        }
        match this.running.take_result() {
            None => Poll::Ready(None),
            Some(Ok(outcome)) if outcome.function_error.is_empty() => Poll::Ready(None),
            Some(_) => {
                // Yield once before returning the error, so that hyper can flush its buffered
                // bytes. It would drop them on an error.
                this.is_cut = true;
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }
}

fn respond(head: ResponseHead, body: ResponseBody) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    *response.status_mut() = head.status;
    *response.headers_mut() = head.headers;
    response
}

/// Returns the response for a function that failed, or that returned no valid response.
fn failure_response() -> Response<ResponseBody> {
    let head = ResponseHead {
        status: StatusCode::BAD_GATEWAY,
        ..ResponseHead::ok("application/json")
    };
    respond(head, full(Bytes::from_static(FAILED)))
}

fn preflight(headers: HeaderMap) -> Response<ResponseBody> {
    let mut head = ResponseHead::ok("application/json");
    head.headers.extend(headers);
    respond(head, full(Bytes::new()))
}

/// Returns the response for an unknown URL. `is_complete`: this gateway knows all URLs.
fn unknown_url_response(is_complete: bool, request_id: &str) -> Response<ResponseBody> {
    if !is_complete {
        let text = "The gateway is still loading function URLs. Try again.";
        let rejected = ApiError::service_unavailable(text).with_retry_after(1);
        return encode_error(&rejected, request_id).map(full);
    }
    let denied = encode_error(&ApiError::access_denied(""), request_id);
    denied.map(|_| full(Bytes::from_static(UNKNOWN)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A gateway with an incomplete catalog must return a retryable error, because clients do not
    /// retry after "no such URL".
    #[test]
    fn there_is_no_such_url_only_when_all_are_known() {
        for (is_complete, status) in [(false, 503), (true, 403)] {
            assert_eq!(unknown_url_response(is_complete, "id").status(), status);
        }
    }
}
