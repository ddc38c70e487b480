//! Invokes a web function's revision with a request that its endpoint has accepted, and streams the
//! server's response. The rules are in `hearth_lambda_web`.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::poll_fn;
use hearth_aws_protocol::ApiError;
use hearth_kit::Context;
use hearth_lambda::errors::too_busy;
use hearth_lambda::running::RunningInvocation;
use hearth_lambda_web::{WebRequest, function_failure, platform_failure};
use hearth_link::web::{RESPONSE_HEAD_MAX_BYTES, decode_response, head_length};
use http::Response;
use http_body_util::{BodyExt as _, Either};

use super::handler::{Client, ResponseBody, full};
use super::{body, failures, url};
use crate::app::App;

/// Returns the response to a request, as soon as its head is known.
pub(super) async fn forward(
    app: &Arc<App>,
    cx: &Context,
    client: Client<'_>,
    mut request: WebRequest,
) -> Response<ResponseBody> {
    let payload = request.take_payload();
    let payload = body::counted(client.memory.hold(payload.len()), payload);
    let invoked = invoke(app, cx, &request, payload).await;
    let mut response = invoked.unwrap_or_else(|error| {
        failures::note(|| error.log_text());
        platform_failure(&error).map(full)
    });
    request.complete(cx, &mut response);
    response.map(|body| match body {
        // The request counts against its endpoint's limit until the stream ends.
        Either::Right(stream) => {
            Either::Right(tonic::body::Body::new(stream.map_frame(move |frame| {
                let _held = &request;
                frame
            })))
        }
        whole @ Either::Left(_) => whole,
    })
}

async fn invoke(
    app: &Arc<App>,
    cx: &Context,
    request: &WebRequest,
    payload: Bytes,
) -> Result<Response<ResponseBody>, ApiError> {
    let call = hearth_lambda::web::prepare(cx, &request.function, payload).await?;
    let requests = app.admission.account_requests(cx.account());
    let slot = requests.take(1).ok_or_else(too_busy)?;
    let mut running = RunningInvocation::begin(Arc::clone(&app.lambda), call, slot);

    let mut received = Vec::new();
    while let Some(part) = poll_fn(|task| running.poll_part(task)).await {
        received.extend_from_slice(&part);
        if head_length(&received).is_some() || received.len() > RESPONSE_HEAD_MAX_BYTES {
            let response = decode(&received.into())?;
            return Ok(response.map(|first| url::streaming_body(running, first)));
        }
    }

    let outcome = running.take_result().ok_or_else(malformed)??;
    if !outcome.function_error.is_empty() {
        failures::note(|| "the server did not respond".to_owned());
        return Ok(function_failure(&outcome.payload).map(full));
    }
    Ok(decode(&outcome.payload)?.map(full))
}

fn decode(payload: &Bytes) -> Result<Response<Bytes>, ApiError> {
    let response = decode_response(payload).ok_or_else(malformed)?;
    Ok(hearth_lambda_web::server_response(response))
}

fn malformed() -> ApiError {
    ApiError::internal_failure("The worker's response is malformed.")
}
