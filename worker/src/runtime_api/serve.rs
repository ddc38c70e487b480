//! One connection of the Runtime API: its paths, headers and status codes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use hearth_core::limits::{STREAMED_RESPONSE_MAX_BYTES, SYNC_RESPONSE_MAX_BYTES};
use hearth_node::random::SharedRandom;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body as _, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tracing::debug;

use crate::invoke::parts::PartSender;
use crate::pool::invocation::RuntimeEvent;
use crate::pool::sandbox::{BodyPermit, PostedResult, RuntimeApiRejection, WeakSandbox};
use crate::runtime_api::fault::{self, FunctionFailure};
use crate::runtime_api::snap_start::PendingRequest;
use crate::runtime_api::{CREDENTIALS_PATH, extensions, snap_start};
use crate::sandbox::driver::RuntimeApiStream;

const PREFIX: &str = "/2018-06-01/runtime/";

/// The size up to which a response that is too large is still read, so that the runtime gets status
/// 413 and not a connection reset.
const DISCARD_MAX_BYTES: usize = 64 << 20;

/// The maximum size of a request head, in bytes. AWS's clients send the cause of an error, which is
/// for X-Ray, in a header of up to 1 MiB.
const HEAD_MAX_BYTES: usize = (1 << 20) + SMALL_HEAD_MAX_BYTES;
/// The same for the many further connections of a shared sandbox.
const SMALL_HEAD_MAX_BYTES: usize = 64 << 10;

/// The maximum size of a document posted to `/init/error`, in bytes.
const INIT_ERROR_MAX_BYTES: usize = 256 * 1024;

/// How long a response waits while another response body of the same sandbox is being read. The
/// limit is Hearth-specific. The wait is needed because a runtime that abandons a response may post
/// the next on a new connection before the worker sees the old connection close.
const BODY_WAIT: Duration = Duration::from_millis(200);

/// The time after a broken streamed response in which the runtime can report the reason, by posting
/// an error or by exiting. The limit is Hearth-specific. It is longer than the wait for the last
/// output of a runtime that has exited.
const BROKEN_WAIT: Duration = Duration::from_secs(1);

const REQUEST_ID: HeaderName = HeaderName::from_static("lambda-runtime-aws-request-id");
const INVOCATION_ID: HeaderName = HeaderName::from_static("lambda-runtime-invocation-id");
const DEADLINE_MS: HeaderName = HeaderName::from_static("lambda-runtime-deadline-ms");
const INVOKED_ARN: HeaderName = HeaderName::from_static("lambda-runtime-invoked-function-arn");
const TRACE_ID: HeaderName = HeaderName::from_static("lambda-runtime-trace-id");
const CLIENT_CONTEXT: HeaderName = HeaderName::from_static("lambda-runtime-client-context");
const TENANT_ID: HeaderName = HeaderName::from_static("lambda-runtime-aws-tenant-id");
const ERROR_TYPE: HeaderName = HeaderName::from_static("lambda-runtime-function-error-type");
const ERROR_BODY: HeaderName = HeaderName::from_static("lambda-runtime-function-error-body");
const RESPONSE_MODE: HeaderName = HeaderName::from_static("lambda-runtime-function-response-mode");

pub(super) type HttpResponse = Response<Full<Bytes>>;

/// Serves one connection until it closes. `port` is the client's.
pub(super) async fn connection(
    stream: Box<dyn RuntimeApiStream>,
    port: Option<u16>,
    allows_large_heads: bool,
    sandbox: WeakSandbox,
    random: SharedRandom,
) {
    let template_port = port.filter(|_| sandbox.upgrade().is_some_and(|one| one.is_template()));
    let service = service_fn(move |request: Request<Incoming>| {
        let (sandbox, random) = (sandbox.clone(), Arc::clone(&random));
        let pending =
            template_port.and_then(|port| PendingRequest::record(&sandbox, port, &request));
        async move {
            let _pending = pending;
            Ok::<_, Infallible>(respond(request, &sandbox, &random).await)
        }
    });
    let mut http = hyper::server::conn::http1::Builder::new();
    // Header names are written as AWS writes them: a `bootstrap` that is a shell script may look
    // for them with `grep`.
    http.title_case_headers(true);
    http.max_buf_size(if allows_large_heads {
        HEAD_MAX_BYTES
    } else {
        SMALL_HEAD_MAX_BYTES
    });
    let served = http.serve_connection(TokioIo::new(stream), service).await;
    if let Err(error) = served {
        debug!(%error, "a runtime api connection closed");
    }
}

async fn respond(
    request: Request<Incoming>,
    sandbox: &WeakSandbox,
    random: &SharedRandom,
) -> HttpResponse {
    let (head, body) = request.into_parts();
    let Some(path) = head.uri.path().strip_prefix(PREFIX) else {
        if head.method == Method::GET && head.uri.path() == CREDENTIALS_PATH {
            return snap_start::credentials(sandbox, &head.headers);
        }
        // The future is boxed, because its size would otherwise be added to the future of every
        // Runtime API call.
        return Box::pin(extensions::handle(&head, body, sandbox, random)).await;
    };
    let mut parts = path.split('/');
    match (parts.next(), parts.next(), parts.next(), parts.next()) {
        (Some("invocation"), Some("next"), None, None) if head.method == Method::GET => {
            next(sandbox).await
        }
        (Some("invocation"), Some(id), Some("response" | "error"), None)
            if is_other_attempt(sandbox, id, &head.headers) =>
        {
            Box::pin(reject_body(body, RuntimeApiRejection::InvokeTimeout)).await
        }
        (Some("invocation"), Some(id), Some("response"), None) if head.method == Method::POST => {
            response(sandbox, id, &head.headers, body).await
        }
        (Some("invocation"), Some(id), Some("error"), None) if head.method == Method::POST => {
            invocation_error(sandbox, id, body).await
        }
        (Some("init"), Some("error"), None, None) if head.method == Method::POST => {
            init_error(sandbox, &head.headers, body).await
        }
        (Some("restore"), Some("next"), None, None) if head.method == Method::GET => {
            snap_start::restore_next(sandbox).await
        }
        (Some("restore"), Some("error"), None, None) if head.method == Method::POST => {
            Box::pin(snap_start::restore_error(sandbox, &head.headers, body)).await
        }
        (Some("invocation"), Some("next"), None, None)
        | (Some("invocation"), Some(_), Some("response" | "error"), None)
        | (Some("init"), Some("error"), None, None) => status(StatusCode::METHOD_NOT_ALLOWED),
        _ => not_found(),
    }
}

/// Whether a response echoes the invocation id of an earlier attempt of its request.
fn is_other_attempt(sandbox: &WeakSandbox, id: &str, headers: &HeaderMap) -> bool {
    headers.get(&INVOCATION_ID).is_some_and(|attempt| {
        let sandbox = sandbox.upgrade();
        sandbox.is_some_and(|sandbox| sandbox.is_other_attempt(id, attempt.as_bytes()))
    })
}

/// Handles `GET /invocation/next`: "Runtime sends this HTTP request when it's ready to receive and
/// process an event."
async fn next(sandbox: &WeakSandbox) -> HttpResponse {
    let request_next = || sandbox.upgrade().map(|s| (s.on_next(), s.stream()));
    let receiver = match request_next() {
        Some((Ok(receiver), _)) => receiver,
        Some((Err(RuntimeApiRejection::InvalidState), Some(stream))) => {
            stream.cancelled().await;
            match request_next() {
                Some((Ok(receiver), _)) => receiver,
                Some((Err(rejection), _)) => return rejection_response(rejection),
                None => return gone(),
            }
        }
        Some((Err(rejection), None | Some(_))) => return rejection_response(rejection),
        None => return gone(),
    };
    // No strong reference to the sandbox is held while waiting, so that an idle sandbox can be
    // dropped.
    match receiver.await {
        Ok(delivery) => event(delivery),
        // Harmless: The sender is dropped with the sandbox, which the response says.
        Err(_) => gone(),
    }
}

fn event(delivery: RuntimeEvent) -> HttpResponse {
    let mut response = Response::new(Full::new(delivery.payload));
    let headers = response.headers_mut();
    headers.reserve(8);
    // AWS's Python runtime client (awslambdaric 4.2.2) exits without an error message if this
    // header is missing.
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(DEADLINE_MS, delivery.deadline_unix_ms.into());
    if let Some(id) = delivery.invocation_id {
        headers.insert(INVOCATION_ID, id.into());
    }
    let mut put = |name: HeaderName, text: String| {
        // Harmless: Text with control characters cannot be sent in any header.
        if !text.is_empty()
            && let Ok(value) = HeaderValue::from_bytes(text.as_bytes())
        {
            headers.insert(name, value);
        }
    };
    put(REQUEST_ID, delivery.request_id);
    put(INVOKED_ARN, delivery.invoked_arn);
    put(TRACE_ID, delivery.trace_id);
    if let Some(tenant) = delivery.tenant {
        put(TENANT_ID, tenant.into());
    }
    // Harmless: The gateway rejects a client context that is not JSON in Base64.
    if !delivery.client_context.is_empty()
        && let Ok(json) = STANDARD.decode(&delivery.client_context)
        && let Ok(value) = HeaderValue::from_bytes(&on_one_line(json))
    {
        headers.insert(CLIENT_CONTEXT, value);
    }
    response
}

/// Replaces the line breaks in JSON with spaces, so that it is a valid header value. This keeps the
/// meaning, because JSON has literal line breaks only between tokens.
fn on_one_line(mut json: Vec<u8>) -> Vec<u8> {
    for byte in &mut json {
        if matches!(byte, b'\r' | b'\n') {
            *byte = b' ';
        }
    }
    json
}

pub(super) enum BodyReadResult {
    Whole(Bytes, Option<HeaderMap>),
    TooLarge,
    Broken,
}

/// Reads a body of at most `limit` bytes. The rest of a larger body is read and discarded, up to
/// `DISCARD_MAX_BYTES`.
// Harmless: `Broken` reports a failed read. A frame without data has the trailers.
pub(super) async fn read(mut body: Incoming, limit: usize) -> BodyReadResult {
    let mut first = Bytes::new();
    let mut more = BytesMut::new();
    let mut length = 0;
    let mut trailers = None;
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else {
            return BodyReadResult::Broken;
        };
        match frame.into_data() {
            Ok(data) => {
                length += data.len();
                if length > DISCARD_MAX_BYTES {
                    return BodyReadResult::TooLarge;
                }
                if length > limit {
                    more = BytesMut::new();
                } else if length == data.len() {
                    // Most bodies come in one frame and are not copied.
                    first = data;
                } else {
                    if more.is_empty() {
                        let rest = usize::try_from(body.size_hint().lower()).unwrap_or(limit);
                        more.reserve(length.saturating_add(rest).min(limit));
                        more.extend_from_slice(&std::mem::take(&mut first));
                    }
                    more.extend_from_slice(&data);
                }
            }
            Err(frame) => trailers = frame.into_trailers().ok(),
        }
    }
    if length > limit {
        return BodyReadResult::TooLarge;
    }
    let whole = if more.is_empty() {
        first
    } else {
        more.freeze()
    };
    BodyReadResult::Whole(whole, trailers)
}

/// Waits for the permit to buffer a response body, without keeping the sandbox alive meanwhile.
/// Returns `None` if the sandbox no longer exists.
async fn hold_body(
    sandbox: &WeakSandbox,
    id: &str,
) -> Option<Result<BodyPermit, RuntimeApiRejection>> {
    let semaphore = match sandbox.upgrade()?.begin_body(id) {
        Ok(semaphore) => semaphore,
        Err(rejection) => return Some(Err(rejection)),
    };
    // Harmless: If the permit is in use, the code below waits for it.
    if let Ok(hold) = Arc::clone(&semaphore).try_acquire_owned() {
        return Some(Ok(hold));
    }
    // The future is boxed, because few responses wait and its size would otherwise be added to the
    // future of every response.
    let limit = match sandbox.upgrade()? {
        // In a shared sandbox, the other bodies are those of other invocations.
        shared if shared.is_shared() => Duration::from_micros(shared.pool.timeout_us()),
        _ => BODY_WAIT,
    };
    let waited = Box::pin(tokio::time::timeout(limit, semaphore.acquire_owned())).await;
    let Ok(Ok(hold)) = waited else {
        return Some(Err(RuntimeApiRejection::InvalidState));
    };
    // Check again that the invocation is current, because the body that held the permit may have
    // completed it.
    let checked = sandbox.upgrade()?.check_current(id);
    Some(checked.map(|_| hold))
}

/// Reads a response body. The body is discarded if no response is expected, or if another body is
/// being read.
async fn read_response(
    sandbox: &WeakSandbox,
    id: &str,
    body: Incoming,
) -> Result<(BodyReadResult, BodyPermit), HttpResponse> {
    match hold_body(sandbox, id).await {
        Some(Ok(hold)) => Ok((read(body, SYNC_RESPONSE_MAX_BYTES).await, hold)),
        Some(Err(rejection)) => Err(Box::pin(reject_body(body, rejection)).await),
        None => Err(gone()),
    }
}

/// Discards a body, so that the runtime gets the rejection and not a connection reset.
async fn reject_body(body: Incoming, rejection: RuntimeApiRejection) -> HttpResponse {
    match read(body, 0).await {
        BodyReadResult::Whole(..) | BodyReadResult::TooLarge => rejection_response(rejection),
        BodyReadResult::Broken => truncated(),
    }
}

/// Handles the response. A response in streaming mode is buffered if the caller does not accept
/// parts.
async fn response(
    sandbox: &WeakSandbox,
    id: &str,
    headers: &HeaderMap,
    body: Incoming,
) -> HttpResponse {
    if headers.get(&RESPONSE_MODE).map(HeaderValue::as_bytes) == Some(b"streaming") {
        let Some(started) = sandbox.upgrade().map(|sandbox| sandbox.begin_stream(id)) else {
            return gone();
        };
        let (_guard, parts) = match started {
            Ok(started) => started,
            Err(rejection) => return rejection_response(rejection),
        };
        // The future is boxed, because few responses are streamed and its size would otherwise be
        // added to the future of every response.
        let response = match parts {
            Some(parts) => Box::pin(read_streamed(sandbox, id, headers, body, parts)).await,
            None => Box::pin(read_buffered(sandbox, id, headers, body)).await,
        };
        return match response {
            Some(response) => response,
            None => Box::pin(on_stream_interrupted(sandbox, id)).await,
        };
    }
    let response = read_buffered(sandbox, id, headers, body).await;
    // An interrupted buffered response does not complete the invocation, because the runtime may
    // send it again.
    response.unwrap_or_else(truncated)
}

/// Completes an invocation with an error after its streamed response was interrupted, because the
/// runtime will not send the streamed part again. A request for the next event waits until then.
/// That request cannot serve as the signal to complete the invocation, because AWS's Node.js client
/// sends it only when the function has nothing open any more.
async fn on_stream_interrupted(sandbox: &WeakSandbox, id: &str) -> HttpResponse {
    tokio::time::sleep(BROKEN_WAIT).await;
    let text = "The response stream broke off".to_owned();
    let error = fault::document("Runtime.TruncatedResponse", text);
    // If the invocation has completed in the meantime, this error is rejected, which is harmless.
    post(sandbox, id, PostedResult::Error(error)).await;
    truncated()
}

/// Reads a whole response. `None`: the response was interrupted.
async fn read_buffered(
    sandbox: &WeakSandbox,
    id: &str,
    headers: &HeaderMap,
    body: Incoming,
) -> Option<HttpResponse> {
    let (body, _hold) = match read_response(sandbox, id, body).await {
        Ok(read) => read,
        Err(response) => return Some(response),
    };
    let posted = match body {
        BodyReadResult::Whole(_, Some(trailers)) if trailers.contains_key(&ERROR_TYPE) => {
            PostedResult::Error(trailing_error(&trailers))
        }
        BodyReadResult::Whole(payload, _) if !headers.contains_key(&ERROR_TYPE) => {
            PostedResult::Response(payload)
        }
        BodyReadResult::Whole(payload, _) => PostedResult::Error(payload),
        BodyReadResult::TooLarge => PostedResult::TooLarge(SYNC_RESPONSE_MAX_BYTES),
        BodyReadResult::Broken => return None,
    };
    Some(post(sandbox, id, posted).await)
}

/// Handles a response in streaming mode. "Streaming is enabled by setting the
/// Lambda-Runtime-Function-Response-Mode HTTP header to streaming". If the function fails after it
/// has sent part of the response, the error is in the HTTP trailers. Returns `None` if the response
/// was interrupted.
// Harmless: `None` reports a failed read. A frame without data has the trailers.
async fn read_streamed(
    sandbox: &WeakSandbox,
    id: &str,
    headers: &HeaderMap,
    mut body: Incoming,
    parts: PartSender,
) -> Option<HttpResponse> {
    let mut content_type = header(headers, &CONTENT_TYPE);
    let mut length = 0;
    let mut trailers = None;
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else {
            return None;
        };
        match frame.into_data() {
            Ok(data) => {
                length += data.len();
                if length > STREAMED_RESPONSE_MAX_BYTES {
                    let posted = PostedResult::TooLarge(STREAMED_RESPONSE_MAX_BYTES);
                    return Some(post(sandbox, id, posted).await);
                }
                parts.send(data, &content_type).await;
                content_type.clear();
            }
            Err(frame) => trailers = frame.into_trailers().ok(),
        }
    }
    let posted = match trailers {
        Some(trailers) if trailers.contains_key(&ERROR_TYPE) => {
            PostedResult::Error(trailing_error(&trailers))
        }
        _ => PostedResult::Streamed(length),
    };
    Some(post(sandbox, id, posted).await)
}

/// Returns the error document from the HTTP trailers of a streamed response, where it is
/// "base64-encoded".
fn trailing_error(trailers: &HeaderMap) -> Bytes {
    let body = STANDARD.decode(header(trailers, &ERROR_BODY));
    match body {
        Ok(body) if !body.is_empty() => body.into(),
        _ => fault::document(
            &header(trailers, &ERROR_TYPE),
            "The response stream ended with an error".into(),
        ),
    }
}

async fn invocation_error(sandbox: &WeakSandbox, id: &str, body: Incoming) -> HttpResponse {
    let (body, _hold) = match read_response(sandbox, id, body).await {
        Ok(read) => read,
        Err(response) => return response,
    };
    match body {
        BodyReadResult::Whole(payload, _) => post(sandbox, id, PostedResult::Error(payload)).await,
        BodyReadResult::TooLarge => {
            post(sandbox, id, PostedResult::TooLarge(SYNC_RESPONSE_MAX_BYTES)).await
        }
        BodyReadResult::Broken => truncated(),
    }
}

async fn post(sandbox: &WeakSandbox, id: &str, posted: PostedResult) -> HttpResponse {
    let Some(sandbox) = sandbox.upgrade() else {
        return gone();
    };
    match sandbox.check_current(id) {
        // Read all printed output first, so that the log tail and telemetry get it before the end
        // of the invocation.
        Ok(is_wanted) if is_wanted || sandbox.log.hub().is_some() => sandbox.log.drain().await,
        Ok(_) => {}
        Err(rejection) => return rejection_response(rejection),
    }
    let limit = match posted {
        PostedResult::TooLarge(limit) => Some(limit),
        _ => None,
    };
    match (sandbox.on_posted(id, posted), limit) {
        (Ok(()), Some(limit)) => document(
            StatusCode::PAYLOAD_TOO_LARGE,
            "RequestEntityTooLarge",
            format!("Exceeded maximum allowed payload size ({limit} bytes)."),
        ),
        (Ok(()), None) => accepted(),
        (Err(rejection), _) => rejection_response(rejection),
    }
}

/// Handles `/init/error`: "If the runtime encounters an error during initialization, it posts an
/// error message to the init error path."
pub(super) async fn init_error(
    sandbox: &WeakSandbox,
    headers: &HeaderMap,
    body: Incoming,
) -> HttpResponse {
    let document = match read(body, INIT_ERROR_MAX_BYTES).await {
        BodyReadResult::Whole(document, _) => document,
        BodyReadResult::TooLarge => return status(StatusCode::PAYLOAD_TOO_LARGE),
        BodyReadResult::Broken => return truncated(),
    };
    let Some(sandbox) = sandbox.upgrade() else {
        return gone();
    };
    let error_type = fault::init_error_type(&header(headers, &ERROR_TYPE)).to_owned();
    sandbox.log.drain().await;
    let fault = FunctionFailure::InitError {
        document,
        error_type,
    };
    match sandbox.on_init_error(fault) {
        Ok(()) => accepted(),
        Err(rejection) => rejection_response(rejection),
    }
}

pub(super) fn header(headers: &HeaderMap, name: &HeaderName) -> String {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default().to_owned()
}

pub(super) fn json(code: StatusCode, body: Bytes) -> HttpResponse {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = code;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

pub(super) fn document(code: StatusCode, error_type: &str, message: String) -> HttpResponse {
    json(code, fault::document(error_type, message))
}

pub(super) fn accepted() -> HttpResponse {
    json(
        StatusCode::ACCEPTED,
        Bytes::from_static(b"{\"status\":\"OK\"}\n"),
    )
}

pub(super) fn rejection_response(rejection: RuntimeApiRejection) -> HttpResponse {
    match rejection {
        RuntimeApiRejection::InvalidState => document(
            StatusCode::FORBIDDEN,
            "InvalidStateTransition",
            "Transition is not allowed".to_owned(),
        ),
        RuntimeApiRejection::InvalidRequestId => document(
            StatusCode::BAD_REQUEST,
            "InvalidRequestID",
            "Invalid request ID".to_owned(),
        ),
        RuntimeApiRejection::InvokeTimeout => document(
            StatusCode::GONE,
            "InvokeTimeout",
            "The invocation has timed out".to_owned(),
        ),
    }
}

fn truncated() -> HttpResponse {
    document(
        StatusCode::BAD_REQUEST,
        "TruncatedResponse",
        "Response truncated".to_owned(),
    )
}

pub(super) fn gone() -> HttpResponse {
    status(StatusCode::GONE)
}

pub(super) fn not_found() -> HttpResponse {
    status(StatusCode::NOT_FOUND)
}

pub(super) fn status(code: StatusCode) -> HttpResponse {
    let mut response = Response::new(Full::default());
    *response.status_mut() = code;
    response
}
