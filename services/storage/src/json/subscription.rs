//! The response to `SubscribeToShard`: events with records, until five minutes are over or the
//! shard has ended. Each event has the position of the next one. Source:
//! <https://docs.aws.amazon.com/kinesis/latest/APIReference/API_SubscribeToShard.html>

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use hearth_aws_protocol::event_stream;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde::Deserialize;
use serde_json::json;

use super::form::WireFormat;
use super::{Backend, JsonInput, JsonRequest, ParsedInput, WAIT_MAX};
use crate::services::{StorageBody, boxed};
use crate::store::from_stored;

pub(super) const OPERATION: &str = "SubscribeToShard";
/// The longest time that a subscription lasts.
const LASTS: Duration = Duration::from_mins(5);

/// Starts the event stream of a subscription. `first` is its first event, which the caller has
/// already read.
pub(super) async fn begin<B: Backend>(
    backend: Arc<B>,
    form: WireFormat,
    request: JsonRequest,
    first: String,
) -> Response<StorageBody> {
    let head = message(form, "initial-response", "{}".to_owned()).await;
    let events = stream::unfold(Some((request, Some(first))), move |state| {
        let backend = Arc::clone(&backend);
        async move {
            let (request, known) = state?;
            let event = match known {
                Some(first) => first,
                None => {
                    let (status, text) = request.clone().execute(&backend).await;
                    // An error just ends the stream. The client gets the error itself when it
                    // subscribes again.
                    status.is_success().then_some(text)?
                }
            };
            let next = next_request(&request, &event).map(|request| (request, None));
            Some((message(form, "SubscribeToShardEvent", event).await?, next))
        }
    });
    let events = stream::iter(head).chain(events);
    let events = events.take_until(tokio::time::sleep(LASTS));
    let events = events.map(|message| Ok::<_, Infallible>(Frame::data(message)));
    let mut response = Response::new(boxed(StreamBody::new(events)));
    let form = HeaderValue::from_static(event_stream::CONTENT_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, form);
    response
}

async fn message(form: WireFormat, event_type: &str, document: String) -> Option<Bytes> {
    let payload = form.write(document).await?;
    Some(event_stream::event(event_type, form.content_type, &payload))
}

/// The member of a subscription event that says where the next event continues.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Position {
    continuation_sequence_number: String,
}

/// Returns the request for the event after this one. `None` if the shard has ended.
// Harmless: a shard's last event has no position, and the backend has parsed the request before.
fn next_request(request: &JsonRequest, event: &str) -> Option<JsonRequest> {
    let position: Position = from_stored(event).ok()?;
    let number = position.continuation_sequence_number;
    let mut members = request.input.clone().into_members().ok()?;
    let position = json!({ "Type": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": number });
    members.insert("StartingPosition".to_owned(), position);
    let body_bytes = request.input.size();
    Some(JsonRequest {
        owner: request.owner.clone(),
        names: request.names,
        operation: OPERATION.to_owned(),
        input: JsonInput::Parsed(ParsedInput {
            members,
            body_bytes,
        }),
        wait: WAIT_MAX,
    })
}
