//! Publishes the status changes of a durable execution as events on its account's default event
//! bus: <https://docs.aws.amazon.com/lambda/latest/dg/durable-monitoring.html>.

use hearth_kit::requests::BusEvent;
use hearth_kit::{Context, timestamp};
use serde_json::{Map, Value};
use time::format_description::well_known::Rfc3339;

use super::execution::ExecutionRecord;
use super::names::{arn, function_arn};

/// Publishes the current status to the event bus. An event that the bus does not accept is lost, as
/// on AWS: "best effort".
pub(super) async fn send_status(cx: &Context, head: &ExecutionRecord) {
    let arn = arn(cx, &head.info);
    let detail = detail(cx, head, &arn);
    let event = BusEvent {
        source: "aws.lambda".to_owned(),
        detail_type: "Durable Execution Status Change".to_owned(),
        detail: Value::Object(detail).to_string(),
        resources: vec![arn.clone()],
        ..BusEvent::default()
    };
    let service = cx.as_service_principal("lambda.amazonaws.com", &arn);
    if let Err(error) = service.put_event(event).await {
        tracing::warn!(?error, arn, "an execution's status event was not sent");
    }
}

fn detail(cx: &Context, head: &ExecutionRecord, arn: &str) -> Map<String, Value> {
    // Harmless: only a time after the year 9999 has no such form.
    let time = |at: u64| timestamp(at).0.format(&Rfc3339).ok();
    let members = [
        ("durableExecutionArn", Some(arn.to_owned())),
        ("durableExecutionName", Some(head.info.name.clone())),
        ("functionArn", Some(function_arn(cx, head))),
        ("status", head.status_name()),
        ("startTimestamp", time(head.info.started)),
        ("endTimestamp", head.ended.and_then(time)),
    ];
    let members = members.into_iter();
    let present = members.filter_map(|(name, value)| Some((name.to_owned(), value?.into())));
    present.collect()
}
