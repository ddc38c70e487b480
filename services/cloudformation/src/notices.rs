//! Stack notifications on the account's default bus. Rules can react to them. Source: "Event detail
//! reference for CloudFormation" of AWS's guide.

use hearth_kit::Context;
use hearth_kit::requests::BusEvent;
use serde_json::json;

use crate::documents::{Event, Stack};

/// Publishes a stored stack event to the default bus. If the bus rejects it, the operation
/// continues without the notification.
pub(crate) async fn publish_event(cx: &Context, stack: &Stack, event: &Event) {
    // Publish nothing for Cloud Control API requests, because their stacks are internal.
    if stack.request.is_some() {
        return;
    }
    let is_of_stack = event.physical_id == stack.id;
    let mut detail = json!({
        "stack-id": stack.id,
        "status-details": {
            "status": event.status,
            "status-reason": event.reason.as_deref().unwrap_or_default(),
        },
        "client-request-token": event.token.as_deref().unwrap_or_default(),
    });
    if !is_of_stack {
        detail["logical-resource-id"] = event.resource.as_str().into();
        detail["physical-resource-id"] = event.physical_id.as_str().into();
        detail["resource-type"] = event.kind.as_str().into();
    }
    let about = if is_of_stack { "Stack" } else { "Resource" };
    let event = BusEvent {
        source: "aws.cloudformation".to_owned(),
        detail_type: format!("CloudFormation {about} Status Change"),
        detail: detail.to_string(),
        resources: vec![stack.id.clone()],
        ..BusEvent::default()
    };
    let service = cx.as_service_principal("cloudformation.amazonaws.com", &stack.id);
    if let Err(error) = service.put_event(event).await {
        tracing::info!(stack = %stack.id, %error, "a status event was not sent");
    }
}
