//! The functions behind APIs.

use bytes::Bytes;
use hearth_core::error::ErrorCode;
use hearth_kit::requests::{InvocationType, Invoke};
use hearth_kit::{CallError, Context, Invocation, InvocationOutput};

use crate::endpoint::{EndpointRequest, EndpointResponse};
use crate::roles::PRINCIPAL;

/// Returns the function ARN in an integration URI:
/// `arn:aws:apigateway:REGION:lambda:path/2015-03-31/functions/ARN/invocations`.
pub fn function_arn_from_uri(uri: &str) -> Option<&str> {
    let (_, rest) = uri.split_once(":lambda:path/")?;
    let (_, rest) = rest.split_once("/functions/")?;
    let rest = rest
        .strip_suffix("/response-streaming-invocations")
        .unwrap_or(rest);
    Some(rest.strip_suffix("/invocations").unwrap_or(rest))
}

/// The integration request header that carries the function's tenant ID.
pub const TENANT_HEADER: &str = "x-amz-tenant-id";

/// The logged cause of a server error if [`FunctionTarget::invoke`] fails.
pub const NOT_INVOKED: &str = "the function cannot be invoked";
/// The logged cause of a server error if the function fails.
pub const FUNCTION_ERROR: &str = "the function returned an error";

/// The function behind an integration or an authorizer.
#[derive(Clone, Copy, Debug)]
pub struct FunctionTarget<'a> {
    pub arn: &'a str,
    /// The context of the role that invokes it. Without one, the function's policy must allow the API.
    pub role: Option<&'a Context>,
    /// The ARN of the API's route, for the function's policy.
    pub source_arn: &'a str,
}

impl FunctionTarget<'_> {
    /// Invokes the function and waits for its response.
    ///
    /// # Errors
    /// The function cannot be invoked. The status 403 stands for a missing permission.
    pub async fn invoke(
        &self,
        cx: &Context,
        tenant_id: Option<&str>,
        payload: Bytes,
    ) -> Result<InvocationOutput, CallError> {
        let Some(role) = self.role else {
            let invocation = Invocation {
                request: &cx.request,
                service: PRINCIPAL,
                account: cx.account(),
                source_arn: self.source_arn,
                function_arn: self.arn,
                tenant_id,
            };
            let invoked = cx.platform.invoke(invocation, payload).await;
            return invoked.map_err(|error| {
                let is_denied = error.code == ErrorCode::AccessDenied;
                let status = if is_denied { 403 } else { 502 };
                CallError::new("InvocationFailed", error.message, status)
            });
        };
        let payload = String::from_utf8_lossy(&payload);
        let response = role
            .send(&Invoke {
                tenant_id,
                ..Invoke::new(self.arn, &payload)
            })
            .await?;
        Ok(InvocationOutput {
            payload: response.payload.into(),
            is_error: response.function_error.is_some(),
        })
    }

    /// Invokes the function with the body of a mapped request. The header `X-Amz-Invocation-Type: Event`
    /// selects an asynchronous invocation, and [`TENANT_HEADER`] the tenant. Source:
    /// <https://docs.aws.amazon.com/apigateway/latest/developerguide/set-up-lambda-integration-async.html>
    ///
    /// # Errors
    /// The function cannot be invoked.
    pub async fn send(
        &self,
        cx: &Context,
        sent: &EndpointRequest,
    ) -> Result<EndpointResponse, CallError> {
        let header = |name| sent.headers.get(name).and_then(|value| value.to_str().ok());
        let tenant_id = header(TENANT_HEADER);
        if header("x-amz-invocation-type") == Some("Event") {
            let payload = String::from_utf8_lossy(&sent.body);
            let request = Invoke {
                invocation_type: InvocationType::Event,
                tenant_id,
                ..Invoke::new(self.arn, &payload)
            };
            let service = cx.as_service_principal(PRINCIPAL, self.source_arn);
            self.role.unwrap_or(&service).send(&request).await?;
            return Ok(EndpointResponse::from_function_payload(Bytes::new()));
        }
        let invoked = self.invoke(cx, tenant_id, sent.body.clone()).await?;
        Ok(EndpointResponse::from_function_payload(invoked.payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_name_functions() {
        let arn = "arn:aws:lambda:us-east-1:123456789012:function:f:live";
        let uri =
            format!("arn:aws:apigateway:r:lambda:path/2015-03-31/functions/{arn}/invocations");
        assert_eq!(function_arn_from_uri(&uri), Some(arn));
        assert_eq!(function_arn_from_uri(arn), None);
    }
}
