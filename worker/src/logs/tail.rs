//! Responses to gateways that tail log groups. The next events are read once the client has
//! consumed the previous ones.

use hearth_core::ids::AccountId;
use hearth_core::logs::GroupName;
use hearth_logstore::{NewEventsIter, StoredEvent};
use hearth_node::blocking;
use hearth_node::slots::Slots;
use hearth_proto::internal::v1 as pb;
use tonic::Status;

use super::convert;
use super::parts::{PartSender, permit, send_part};

/// The maximum number of bytes of events in a part. A single message can be larger.
const PART_BYTES: usize = 256 * 1024;
/// The estimated per-event overhead in bytes, which is added to the length of the event's message.
const EVENT_OVERHEAD_BYTES: usize = 128;

/// Returns the last part of a response.
pub(super) fn final_part(until: u64) -> pb::NewLogEventsPart {
    pb::NewLogEventsPart {
        events: Vec::new(),
        last: true,
        until,
    }
}

/// Returns the events of a group in parts.
fn parts(group: &GroupName, events: Vec<StoredEvent>) -> Vec<pb::NewLogEventsPart> {
    let mut parts: Vec<pb::NewLogEventsPart> = Vec::new();
    let mut bytes = 0;
    for event in events {
        let length = event.message.len() + EVENT_OVERHEAD_BYTES;
        let event = pb::TailedLogEvent {
            group: group.to_string(),
            event: Some(convert::event(event)),
        };
        match parts.last_mut() {
            Some(part) if bytes + length <= PART_BYTES => {
                bytes += length;
                part.events.push(event);
            }
            _ => {
                bytes = length;
                parts.push(pb::NewLogEventsPart {
                    events: vec![event],
                    ..pb::NewLogEventsPart::default()
                });
            }
        }
    }
    parts
}

/// Sends new events until there are no more, or until the client stops reading.
pub(super) async fn send(
    mut new_events: NewEventsIter,
    permits: Slots,
    account: AccountId,
    sender: PartSender<pb::NewLogEventsPart>,
) {
    let until = new_events.until();
    loop {
        let permit = match permit(&permits, &account).await {
            Ok(permit) => permit,
            Err(status) => {
                let _ = sender.send(Err(status)).await;
                return;
            }
        };
        let step = blocking::run(move || {
            // The step owns the permit, so that the permit is held until the step ends, even if the
            // client has stopped waiting.
            let _permit = permit;
            let next = new_events.next();
            (new_events, next)
        });
        let next = match step.await {
            Ok((rest, next)) => {
                new_events = rest;
                next
            }
            Err(error) => {
                let _ = sender.send(Err(Status::internal(error.to_string()))).await;
                return;
            }
        };
        let Some((group, events)) = next else {
            break;
        };
        for part in parts(&group, events) {
            if !send_part(&sender, part).await {
                return;
            }
        }
    }
    send_part(&sender, final_part(until)).await;
}

#[cfg(test)]
mod tests {
    use hearth_logstore::page::EventPosition;

    use super::*;

    #[test]
    fn parts_are_bounded_and_have_all_events() {
        let event = |length: usize| StoredEvent {
            at: EventPosition::new(1, 2, 3),
            ingested_ms: 1,
            stream: "s".parse().unwrap(),
            message: vec![b'x'; length].into(),
        };
        let events = [10, 200_000, 100_000, 1_000_000, 10].map(event).to_vec();
        let parts = parts(&"g".parse().unwrap(), events);
        let counts: Vec<usize> = parts.iter().map(|part| part.events.len()).collect();
        assert_eq!(counts, [2, 1, 1, 1]);
    }
}
