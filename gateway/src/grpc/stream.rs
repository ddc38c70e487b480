//! Reads the event stream of an operation, for as long as the caller has access to it.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::{TryStreamExt as _, stream};
use hearth_kit::Service;
use hearth_proto::ResponseStream;
use http::request::Parts;
use http_body_util::BodyExt as _;
use serde_json::Value;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tonic::Status;
use tonic::body::Body;

use super::status::status;
use crate::http::in_process::InProcessClient;

/// The time between two checks of a stream's credentials and permissions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The bytes before the headers of a message: two lengths and a checksum.
const PRELUDE_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 4;

/// The request that opened a stream, which is authorized again while the stream lasts.
pub(super) struct AccessCheck {
    pub(super) client: InProcessClient,
    pub(super) service: Arc<Service>,
    pub(super) head: Parts,
    pub(super) body: Bytes,
}

/// An event or an exception of an event stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Event {
    /// The type, such as `PayloadChunk` or `SessionTimeoutException`.
    pub(super) name: String,
    pub(super) payload: Bytes,
}

impl Event {
    pub(super) fn json(&self) -> Result<Value, Status> {
        serde_json::from_slice(&self.payload)
            .map_err(|_| Status::internal("An event of the stream is not JSON."))
    }
}

/// A streamed response. Dropping it cancels the operation.
pub(super) struct EventStream {
    body: Body,
    /// The bytes that are not decoded yet.
    buffer: BytesMut,
    check: AccessCheck,
    ticks: Interval,
}

impl EventStream {
    pub(super) fn new(body: Body, check: AccessCheck) -> Self {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.reset();
        Self {
            body,
            buffer: BytesMut::new(),
            check,
            ticks,
        }
    }

    /// Converts each event to any number of messages. The first error completes the stream.
    pub(super) fn convert<T: Send + 'static>(
        self,
        mut convert: impl FnMut(Event) -> Result<Vec<T>, Status> + Send + 'static,
    ) -> ResponseStream<T> {
        let events = stream::try_unfold(self, |mut events| async move {
            Ok::<_, Status>(events.next().await?.map(|event| (event, events)))
        });
        let messages = events.and_then(move |event| std::future::ready(convert(event)));
        let messages = messages.map_ok(|all| stream::iter(all.into_iter().map(Ok::<T, Status>)));
        Box::pin(messages.try_flatten())
    }

    async fn next(&mut self) -> Result<Option<Event>, Status> {
        loop {
            if let Some(event) = decode(&mut self.buffer) {
                return Ok(Some(event));
            }
            let frame = tokio::select! {
                // A check that is due comes first, so that a busy stream cannot delay it.
                biased;
                _ = self.ticks.tick() => None,
                frame = self.body.frame() => Some(frame),
            };
            match frame {
                None => {
                    let AccessCheck {
                        client,
                        service,
                        head,
                        body,
                    } = &self.check;
                    let allowed = Box::pin(client.authorize(service, head, body)).await;
                    allowed.map_err(|error| status(&error))?;
                    self.ticks.reset();
                }
                Some(None) => return Ok(None),
                Some(Some(frame)) => {
                    if let Some(data) = frame?.data_ref() {
                        self.buffer.extend_from_slice(data);
                    }
                }
            }
        }
    }
}

/// Removes the first message from `buffer`, if it is complete. This process has encoded it, so its
/// checksums are not compared, and its first header is its type.
fn decode(buffer: &mut BytesMut) -> Option<Event> {
    let mut prelude = buffer.get(..PRELUDE_BYTES)?;
    let (total, headers) = (prelude.get_u32() as usize, prelude.get_u32() as usize);
    let message = buffer.get(..total)?;
    let payload = PRELUDE_BYTES + headers..total.checked_sub(CHECKSUM_BYTES)?;
    // A header has the length of its name, the name, a type, the length of its value and the value.
    let name_bytes = usize::from(*message.get(PRELUDE_BYTES)?);
    let mut value = message.get(PRELUDE_BYTES + name_bytes + 2..payload.start)?;
    let length = usize::from(value.try_get_u16().ok()?);
    let name = String::from_utf8_lossy(value.get(..length)?).into_owned();
    let payload = buffer.split_to(total).freeze().slice(payload);
    Some(Event { name, payload })
}

#[cfg(test)]
mod tests {
    use hearth_aws_protocol::event_stream::{bytes_event, exception};

    use super::*;

    #[test]
    fn messages_are_decoded_wherever_the_stream_is_cut() {
        let bytes = [bytes_event("PayloadChunk", b"ab"), exception("Late", &1)].concat();
        let expected = [("PayloadChunk", "ab"), ("Late", "1")].map(|(name, payload)| Event {
            name: name.to_owned(),
            payload: payload.into(),
        });
        for size in 1..=bytes.len() {
            let (mut buffer, mut events) = (BytesMut::new(), Vec::new());
            for chunk in bytes.chunks(size) {
                buffer.extend_from_slice(chunk);
                events.extend(std::iter::from_fn(|| decode(&mut buffer)));
            }
            assert_eq!(events, expected, "{size}");
        }
    }
}
