//! InvokeWithResponseStream: the response as an event stream. Each part is sent as soon as the
//! function has written it.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::poll_fn;
use hearth_aws_protocol::{ApiError, event_stream};
use hearth_lambda::errors::too_busy;
use hearth_lambda::invoke::{Invocation, prepare};
use hearth_lambda::running::{InvocationResult, RunningInvocation};
use hearth_lambda::{
    InvokeWithResponseStreamCompleteEvent as Complete, InvokeWithResponseStreamRequest,
};
use hearth_routing::InvokeOutcome;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use hyper::body::{Body, Frame};

use super::invoke::{EXECUTED_VERSION, VerifiedInvocation, insert, respond, trace};
use crate::app::App;
use crate::platform::InvocationCaller;

/// The response while the invocation runs. Dropping it cancels the invocation.
pub(super) struct EventStream {
    running: RunningInvocation,
    log_tail: bool,
}

/// A response that is complete, or one that is still being written.
pub(super) enum InvokeStreamResponse {
    Whole(Response<Bytes>),
    Streamed(Response<EventStream>),
}

/// Responds when the first part has arrived or the invocation has completed. A failure before that
/// is an error as for Invoke.
pub(super) async fn handle(
    app: &Arc<App>,
    call: &VerifiedInvocation<'_>,
) -> Result<InvokeStreamResponse, ApiError> {
    call.authorize(app).await?;
    let input: InvokeWithResponseStreamRequest = call.input()?;
    let invocation = Invocation {
        caller: &InvocationCaller {
            app,
            caller: &call.caller,
        },
        request_id: call.request_id,
        function_name: &input.function_name,
        qualifier: input.qualifier.as_deref(),
        payload: input.payload.unwrap_or_default(),
        client_context: input.client_context.unwrap_or_default(),
        log_tail: input.log_type.as_deref() == Some("Tail"),
        tenant_id: input.tenant_id.as_deref(),
        trace: trace(&call.parts.headers),
    };
    let ready = prepare(&app.lambda, invocation).await?;
    if input.invocation_type.as_deref() == Some("DryRun") {
        let empty = respond(StatusCode::NO_CONTENT, call.request_id, Bytes::new());
        return Ok(InvokeStreamResponse::Whole(empty));
    }
    let version = ready.entry.key.version.to_string();
    let requests = app.admission.account_requests(&call.caller.account);
    let slot = requests.take(1).ok_or_else(too_busy)?;
    let log_tail = ready.log_tail;
    let mut running = RunningInvocation::begin(Arc::clone(&app.lambda), ready, slot);
    poll_fn(|cx| running.poll_started(cx)).await?;
    let stream = EventStream { running, log_tail };
    let mut response = respond(StatusCode::OK, call.request_id, stream);
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static(event_stream::CONTENT_TYPE),
    );
    insert(headers, EXECUTED_VERSION, &version);
    Ok(InvokeStreamResponse::Streamed(response))
}

impl EventStream {
    /// Returns the messages that report how the invocation ended.
    fn last_messages(&self, completed: InvocationResult) -> Bytes {
        let mut complete = Complete::default();
        let mut messages = Vec::new();
        match completed {
            Ok(outcome) if outcome.function_error.is_empty() => {
                // A function that does not stream returns its whole payload at the end, so send it
                // as one chunk.
                if !outcome.payload.is_empty() {
                    messages.extend_from_slice(&chunk(&outcome.payload));
                }
                complete.log_result = self.log(&outcome);
            }
            Ok(outcome) => {
                complete.log_result = self.log(&outcome);
                complete.error_details =
                    Some(String::from_utf8_lossy(&outcome.payload).into_owned());
                complete.error_code = Some(outcome.function_error);
            }
            Err(error) => {
                complete.error_code = Some(error.code().name.to_owned());
                complete.error_details = Some(error.message().to_owned());
            }
        }
        messages.extend_from_slice(&event_stream::json_event("InvokeComplete", &complete));
        messages.into()
    }

    fn log(&self, outcome: &InvokeOutcome) -> Option<String> {
        self.log_tail.then(|| STANDARD.encode(&outcome.log_tail))
    }
}

fn chunk(part: &[u8]) -> Bytes {
    event_stream::bytes_event("PayloadChunk", part)
}

impl Body for EventStream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = &mut *self;
        let message = match std::task::ready!(this.running.poll_part(cx)) {
            Some(part) => Some(chunk(&part)),
            None => {
                let completed = this.running.take_result();
                completed.map(|completed| this.last_messages(completed))
            }
        };
        Poll::Ready(message.map(|bytes| Ok(Frame::data(bytes))))
    }
}
