//! The service `hearth.v1.LogService`.

use hearth_proto::ResponseStream;
use hearth_proto::v1 as pb;
use pb::log_service_server::LogService as Service;
use serde_json::Value;
use tonic::{Request, Response, Status};

use super::call::{Call, Reply};
use super::json::{list, number, text};
use super::request::AwsRequest;
use super::stream::Event;

/// The bytes of text after which the events of a second continue in another response. Clients
/// accept 4 MB by default.
const RESPONSE_BYTES: usize = 1 << 20;

/// The implementation of the gRPC service `hearth.v1.LogService`.
#[derive(Debug)]
pub(crate) struct LogsService;

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Service for LogsService {
    async fn filter_log_events(
        &self,
        request: Request<pb::FilterLogEventsRequest>,
    ) -> Reply<pb::FilterLogEventsResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::logs("FilterLogEvents")
            .text("logGroupName", input.log_group.clone())
            .text("filterPattern", input.filter_pattern)
            .number("startTime", input.start_time_ms)
            .number("endTime", input.end_time_ms)
            .text("logStreamNamePrefix", input.log_stream_prefix)
            .number("limit", input.page_size)
            .text("nextToken", input.page_token);
        let output = call.json(request).await?;
        Ok(Response::new(pb::FilterLogEventsResponse {
            events: list(&output["events"], |event| {
                log_event(event, &input.log_group)
            }),
            next_page_token: text(&output["nextToken"]),
        }))
    }

    async fn tail_logs(
        &self,
        request: Request<pb::TailLogsRequest>,
    ) -> Reply<ResponseStream<pb::TailLogsResponse>> {
        let (call, input) = Call::split(request)?;
        let prefixes = Some(input.log_stream_prefixes).filter(|all| !all.is_empty());
        let request = AwsRequest::logs("StartLiveTail")
            .member("logGroupIdentifiers", input.log_groups)
            .text("logEventFilterPattern", input.filter_pattern)
            .optional("logStreamNamePrefixes", prefixes);
        let events = call.stream(request).await?.into_body();
        Ok(Response::new(
            events.convert(|event| tail_responses(&event)),
        ))
    }
}

fn tail_responses(event: &Event) -> Result<Vec<pb::TailLogsResponse>, Status> {
    let message = || event.json().map(|output| text(&output["message"]));
    match event.name.as_str() {
        "initial-response" => Ok(Vec::new()),
        "sessionStart" | "sessionUpdate" => Ok(split_update(&event.json()?)),
        "SessionTimeoutException" => Err(Status::deadline_exceeded(message()?)),
        _ => Err(Status::unavailable(message()?)),
    }
}

/// Returns at least one response.
fn split_update(update: &Value) -> Vec<pb::TailLogsResponse> {
    let sampled = update["sessionMetadata"]["sampled"] == true;
    let (mut responses, mut events, mut bytes) = (Vec::new(), Vec::new(), 0);
    for event in update["sessionResults"].as_array().into_iter().flatten() {
        if bytes >= RESPONSE_BYTES {
            let events = std::mem::take(&mut events);
            responses.push(pb::TailLogsResponse { events, sampled });
            bytes = 0;
        }
        // The identifier is `ACCOUNT:NAME`.
        let group = text(&event["logGroupIdentifier"]);
        let event = log_event(event, group.rsplit(':').next().unwrap_or_default());
        bytes += event.message.len();
        events.push(event);
    }
    responses.push(pb::TailLogsResponse { events, sampled });
    responses
}

fn log_event(event: &Value, group: &str) -> pb::LogEvent {
    pb::LogEvent {
        timestamp_ms: number(&event["timestamp"]),
        message: text(&event["message"]),
        log_group: group.to_owned(),
        log_stream: text(&event["logStreamName"]),
    }
}
