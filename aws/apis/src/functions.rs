//! The functions behind APIs.

use bytes::Bytes;
use hearth_core::error::ErrorCode;
use hearth_kit::requests::{InvocationType, Invoke};
use hearth_kit::{Context, Failure, Invocation, Invoked};

use crate::endpoint::{Received, Sent};
use crate::roles::PRINCIPAL;

/// Returns the ARN of the function in the address of an integration:
/// `arn:aws:apigateway:REGION:lambda:path/2015-03-31/functions/ARN/invocations`.
pub fn function_of(uri: &str) -> Option<&str> {
    let (_, rest) = uri.split_once(":lambda:path/")?;
    let (_, rest) = rest.split_once("/functions/")?;
    let rest = rest
        .strip_suffix("/response-streaming-invocations")
        .unwrap_or(rest);
    Some(rest.strip_suffix("/invocations").unwrap_or(rest))
}

/// Invokes a function for an API. The function's policy must allow it, or the permissions of
/// `role`.
///
/// # Errors
/// The function cannot be invoked. The status 403 stands for a missing permission.
pub async fn invoke(
    cx: &Context,
    (function_arn, role): (&str, Option<&Context>),
    source_arn: &str,
    payload: Bytes,
) -> Result<Invoked, Failure> {
    let Some(role) = role else {
        let invocation = Invocation {
            service: PRINCIPAL,
            account: cx.account(),
            source_arn,
            function_arn,
        };
        let invoked = cx.platform.invoke(invocation, payload).await;
        return invoked.map_err(|error| {
            let is_denied = error.code == ErrorCode::AccessDenied;
            let status = if is_denied { 403 } else { 502 };
            Failure::new("InvocationFailed", error.message, status)
        });
    };
    let payload = String::from_utf8_lossy(&payload);
    let response = role.send(&Invoke::new(function_arn, &payload)).await?;
    Ok(Invoked {
        payload: response.payload.into(),
        is_error: response.function_error.is_some(),
    })
}

/// Has a function answer a mapped request, with the body as the event. The header
/// `X-Amz-Invocation-Type: Event` asks for an invocation without an answer. Source:
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/set-up-lambda-integration-async.html>
///
/// # Errors
/// The function cannot be invoked.
pub async fn ask(
    cx: &Context,
    (function_arn, role): (&str, Option<&Context>),
    source_arn: &str,
    sent: &Sent,
) -> Result<Received, Failure> {
    let kind = sent.headers.get("x-amz-invocation-type");
    if kind.is_some_and(|kind| kind == "Event") {
        let payload = String::from_utf8_lossy(&sent.body);
        let request = Invoke {
            invocation_type: InvocationType::Event,
            ..Invoke::new(function_arn, &payload)
        };
        let service = cx.of_service(PRINCIPAL, source_arn);
        role.unwrap_or(&service).send(&request).await?;
        return Ok(Received::of_function(Bytes::new()));
    }
    let invoked = invoke(cx, (function_arn, role), source_arn, sent.body.clone()).await?;
    Ok(Received::of_function(invoked.payload))
}
