//! The service `hearth.v1.Invocation`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_core::limits::FRAME_BYTES;
use hearth_proto::ResponseStream;
use hearth_proto::v1 as pb;
use http::HeaderMap;
use pb::invocation_server::Invocation as Service;
use pb::invoke_stream_part::Part;
use tonic::{Request, Response, Status};

use super::call::{Call, Reply};
use super::json::text;
use super::request::AwsRequest;
use super::stream::Event;

const EXECUTED_VERSION: &str = "x-amz-executed-version";
const EXECUTION_ARN: &str = "x-amz-durable-execution-arn";

/// The implementation of the gRPC service `hearth.v1.Invocation`.
#[derive(Debug)]
pub(crate) struct InvocationService;

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Service for InvocationService {
    async fn invoke(&self, request: Request<pb::InvokeRequest>) -> Reply<pb::InvokeResponse> {
        let (call, input) = Call::split(request)?;
        let request_id = call.request_id();
        let (head, payload) = call.send(invocation("Invoke", input)).await?.into_parts();
        Ok(Response::new(pb::InvokeResponse {
            payload,
            function_error: header(&head.headers, "x-amz-function-error"),
            executed_version: header(&head.headers, EXECUTED_VERSION),
            request_id,
            log_tail: log_tail(&header(&head.headers, "x-amz-log-result")),
            durable_execution_arn: header(&head.headers, EXECUTION_ARN),
        }))
    }

    async fn invoke_event(
        &self,
        request: Request<pb::InvokeRequest>,
    ) -> Reply<pb::InvokeEventResponse> {
        let (call, input) = Call::split(request)?;
        let request_id = call.request_id();
        let request = invocation("Invoke", input).member("InvocationType", "Event");
        let response = call.send(request).await?;
        Ok(Response::new(pb::InvokeEventResponse {
            request_id,
            durable_execution_arn: header(response.headers(), EXECUTION_ARN),
        }))
    }

    async fn invoke_stream(
        &self,
        request: Request<pb::InvokeRequest>,
    ) -> Reply<ResponseStream<pb::InvokeStreamPart>> {
        let (call, input) = Call::split(request)?;
        if !input.durable_execution_name.is_empty() {
            let text = "A streamed invocation has no durable_execution_name. Use Invoke.";
            return Err(Status::invalid_argument(text));
        }
        let request_id = call.request_id();
        let response = call.stream(invocation("InvokeWithResponseStream", input));
        let (head, events) = response.await?.into_parts();
        let mut converter = PartConverter {
            request_id,
            executed_version: header(&head.headers, EXECUTED_VERSION),
            has_payload: false,
        };
        Ok(Response::new(
            events.convert(move |event| converter.parts(event)),
        ))
    }
}

fn invocation(operation: &'static str, input: pb::InvokeRequest) -> AwsRequest {
    AwsRequest::lambda(operation)
        .text("FunctionName", input.function_name)
        .text("Qualifier", input.qualifier)
        .text("ClientContext", input.client_context)
        .text("TenantId", input.tenant_id)
        .text("DurableExecutionName", input.durable_execution_name)
        .optional("LogType", input.log_tail.then_some("Tail"))
        .payload(input.payload)
}

fn header(headers: &HeaderMap, name: &str) -> String {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default().to_owned()
}

fn log_tail(base64: &str) -> String {
    // Harmless: this process encoded the log, so it is valid base64.
    String::from_utf8_lossy(&STANDARD.decode(base64).unwrap_or_else(|_| Vec::new())).into_owned()
}

/// The converter of a streamed response's events.
struct PartConverter {
    request_id: String,
    executed_version: String,
    has_payload: bool,
}

impl PartConverter {
    fn parts(&mut self, event: Event) -> Result<Vec<pb::InvokeStreamPart>, Status> {
        let parts = if event.name == "PayloadChunk" {
            self.has_payload = true;
            split_payload(event.payload)
        } else {
            let complete = event.json()?;
            let error_details = text(&complete["ErrorDetails"]);
            let mut parts = Vec::new();
            if !self.has_payload {
                parts = split_payload(error_details.clone().into());
            }
            parts.push(Part::End(pb::InvokeStreamEnd {
                function_error: text(&complete["ErrorCode"]),
                executed_version: self.executed_version.clone(),
                request_id: self.request_id.clone(),
                log_tail: log_tail(&text(&complete["LogResult"])),
                error_details,
            }));
            parts
        };
        let message = |part| pb::InvokeStreamPart { part: Some(part) };
        Ok(parts.into_iter().map(message).collect())
    }
}

/// Splits the payload into chunks, which share its memory.
fn split_payload(mut payload: Bytes) -> Vec<Part> {
    let mut parts = Vec::with_capacity(payload.len() / FRAME_BYTES + 2);
    while !payload.is_empty() {
        parts.push(Part::Payload(
            payload.split_to(payload.len().min(FRAME_BYTES)),
        ));
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_cut_into_parts_of_64_kib() {
        let lengths = |n: usize| -> Vec<usize> {
            let parts = split_payload(Bytes::from(vec![0; n])).into_iter();
            parts
                .map(|part| match part {
                    Part::Payload(bytes) => bytes.len(),
                    Part::End(_) => 0,
                })
                .collect()
        };
        assert_eq!(lengths(0), [0_usize; 0]);
        assert_eq!(lengths(FRAME_BYTES), [FRAME_BYTES]);
        assert_eq!(lengths(FRAME_BYTES + 1), [FRAME_BYTES, 1]);
    }
}
