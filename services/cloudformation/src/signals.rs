//! Responses that a stack waits for, from custom resources and wait conditions. A function or a
//! program sends its response to a URL with a random token, so the response needs no signature.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hearth_aws_protocol::FailureCause;
use hearth_core::ids::AccountId;
use hearth_kit::{
    CallError, Context, DocumentType, Error, FrontendFuture, HttpFrontend, Mirror, NewDocument,
    too_many_writers,
};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::functions::text;

/// The URL path prefix. The account and the token follow.
const PATH: &str = "/_aws/cloudformation/";
/// The cluster's endpoint as seen from inside functions.
const ENDPOINT: &str = "http://127.0.0.1:9100";
/// "The total size of the response can't exceed 4096 bytes."
const RESPONSE_MAX_BYTES: usize = 4_096;
/// The maximum number of responses per wait condition.
const RESPONSES_MAX: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The responses to one request. The document is named by the URL's random token.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct SignalResponses {
    /// Whether the custom resource's function has been invoked for this request.
    is_asked: bool,
    /// The responses by their unique ids.
    answers: BTreeMap<String, Value>,
}

impl DocumentType for SignalResponses {
    const KIND: &'static str = "cloudformation/signal";
    const SECRET: &'static [&'static str] = &["answers"];
}

/// The HTTP frontend for the response URLs.
pub(crate) const FRONTEND: HttpFrontend = HttpFrontend {
    name: "PutSignal",
    body_max_bytes: HttpFrontend::SMALL_BODY_MAX_BYTES,
    owner,
    serve: |cx, request| Box::pin(serve(cx, request)) as FrontendFuture<'_>,
};

fn owner(_: &Mirror, parts: &Parts) -> Option<AccountId> {
    let rest = parts.uri.path().strip_prefix(PATH)?;
    rest.split('/').next()?.parse().ok()
}

/// Returns the response URL.
pub(crate) fn url(cx: &Context, token: &str) -> String {
    format!("{ENDPOINT}{PATH}{}/{token}", cx.account())
}

/// Starts accepting responses for a token. Returns whether the custom resource's function still has
/// to be invoked. It may have been invoked already by a gateway that started this step and then
/// died.
///
/// # Errors
/// The controllers do not respond.
pub(crate) async fn open(cx: &Context, token: &str) -> Result<bool, Error> {
    let mut plan = cx.plan();
    plan.create(NewDocument::new(token, &SignalResponses::default()))?;
    let is_new = cx.commit(plan).await?;
    let known = cx.get::<SignalResponses>(token).await?;
    Ok(is_new || !known.is_some_and(|known| known.value.is_asked))
}

/// Records that the function was invoked.
///
/// # Errors
/// The controllers do not respond.
pub(crate) async fn mark_invoked(cx: &Context, token: &str) -> Result<(), Error> {
    cx.update::<SignalResponses, _>(token, |found| {
        found.value.is_asked = true;
        Ok(())
    })
    .await?;
    Ok(())
}

/// Stops accepting responses.
///
/// # Errors
/// The controllers do not respond.
pub(crate) async fn close(cx: &Context, token: &str) -> Result<(), CallError> {
    let mut plan = cx.plan();
    plan.remove::<SignalResponses>(token);
    cx.commit(plan).await?;
    Ok(())
}

/// Waits for a number of responses. The first failure ends the wait.
///
/// # Errors
/// The responses do not arrive in time, or the credentials of the stack's caller are revoked.
pub(crate) async fn wait(
    cx: &Context,
    token: &str,
    count: usize,
    timeout: Duration,
) -> Result<Vec<Value>, CallError> {
    let until = cx.platform.unix_ms() + u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX / 2);
    loop {
        cx.platform.check_credentials(&cx.caller)?;
        let found = cx.get::<SignalResponses>(token).await?;
        let responses = found.map(|found| found.value.answers).unwrap_or_default();
        let is_failed =
            |response: &Value| response.get("Status").map(text).as_deref() != Some("SUCCESS");
        if responses.len() >= count || responses.values().any(is_failed) {
            return Ok(responses.into_values().collect());
        }
        if cx.platform.unix_ms() >= until {
            let text = format!(
                "CloudFormation did not receive a response from your Custom Resource. Please check your logs for requestId [{token}]. If you are using the Python cfn-response module, you may need to update your Lambda function code so that CloudFormation can attach the updated version."
            );
            return Err(CallError::new("NotStabilized", text, 400));
        }
        cx.platform.wait(POLL_INTERVAL).await;
    }
}

/// Handles an incoming response.
async fn serve(cx: &Context, request: Request<Bytes>) -> Response<Bytes> {
    let (parts, body) = request.into_parts();
    let token = parts.uri.path().rsplit('/').next().unwrap_or_default();
    let mut response = Response::new(Bytes::new());
    let status = match hearth_core::json::from_slice::<Value>(&body) {
        _ if body.len() > RESPONSE_MAX_BYTES => StatusCode::PAYLOAD_TOO_LARGE,
        Ok(reply) if reply.is_object() => match store_response(cx, token, &reply).await {
            Ok(true) => StatusCode::OK,
            Ok(false) => StatusCode::FORBIDDEN,
            Err(error) => {
                response
                    .extensions_mut()
                    .insert(FailureCause(error.log_text()));
                StatusCode::SERVICE_UNAVAILABLE
            }
        },
        _ => StatusCode::BAD_REQUEST,
    };
    *response.status_mut() = status;
    response
}

/// Stores a response. Returns `false` if none is expected.
async fn store_response(cx: &Context, token: &str, response: &Value) -> Result<bool, Error> {
    let id = response
        .get("UniqueId")
        .or_else(|| response.get("RequestId"))
        .map(text)
        .unwrap_or_default();
    let taken = cx.update::<SignalResponses, _>(token, |found| {
        let responses = &mut found.value.answers;
        if responses.len() < RESPONSES_MAX {
            // The first response wins.
            responses
                .entry(id.clone())
                .or_insert_with(|| response.clone());
            return Ok(());
        }
        Err(too_many_writers())
    });
    Ok(taken.await?.is_some())
}
