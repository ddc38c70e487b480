//! A message of a queue has one holder at a time: no other consumer receives it during its
//! visibility timeout. Accepted messages are received.

use crate::ledger::{MessagePosition, Observations};

/// The visibility timeout of the queues, in milliseconds.
pub const HIDDEN_MS: u64 = 10_000;
/// The tolerance by which a visibility timeout may end early, in milliseconds. The timeout is
/// measured by the clock of the message log's leader, and the leader may change in the meantime.
const SLACK_MS: u64 = 4_000;

/// Checks that no other consumer held the received messages. The receive was requested at
/// `requested_ms` and returned at `at_ms`, so the visibility timeout started at some moment between
/// the two.
pub fn on_receive(
    seen: &mut Observations,
    messages: &[(MessagePosition, String)],
    requested_ms: u64,
    at_ms: u64,
) {
    for (place, id) in messages {
        let message = seen.queued.entry(*place).or_default();
        let received = message.received.entry(id.clone()).or_default();
        let is_held = received.iter().any(|(request, at)| {
            let is_after = |request: u64, at: u64| at >= request + HIDDEN_MS - SLACK_MS;
            !is_after(*request, at_ms) && !is_after(requested_ms, *at)
        });
        received.push((requested_ms, at_ms));
        if is_held {
            let detail = format!("{place:?} {received:?}");
            seen.violate("a message has one holder at a time", at_ms, &detail);
        }
    }
}

/// Records that a consumer deletes a message. If the sender is still waiting for its response, the
/// gateway may append the message again with the same id. Queues deliver at least once, so that
/// copy counts as a new message.
pub fn on_delete(seen: &mut Observations, (place, id): &(MessagePosition, String)) {
    let message = seen.queued.entry(*place).or_default();
    message.is_deleted = true;
    if !message.is_accepted {
        message.received.insert(id.clone(), Vec::new());
    }
}

/// Whether all accepted messages have been received.
pub fn are_received(seen: &Observations) -> bool {
    let mut accepted = seen.queued.values().filter(|one| one.is_accepted);
    accepted.all(|one| !one.received.is_empty())
}

/// Checks that all accepted messages were received, once the time allowed for that has passed.
pub fn check(seen: &mut Observations, at_ms: u64) {
    let accepted = seen.queued.iter().filter(|(_, one)| one.is_accepted);
    let lost = accepted.filter(|(_, one)| one.received.is_empty());
    if let Some(place) = lost.map(|(place, _)| *place).next() {
        let detail = format!("{place:?}");
        seen.violate("an accepted message is received", at_ms, &detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_message_may_come_again_only_while_it_is_being_sent() {
        for (is_accepted, broken) in [(false, 0), (true, 1)] {
            let (mut seen, queue, group) = (Observations::default(), "q", "a");
            let place = MessagePosition {
                queue,
                group,
                number: 1,
            };
            let messages = [(place, "sent".to_owned())];
            seen.queued.entry(place).or_default().is_accepted = is_accepted;
            on_receive(&mut seen, &messages, 0, 100);
            on_delete(&mut seen, &messages[0]);
            on_receive(&mut seen, &messages, 200, 300);
            assert_eq!(seen.broken.violations.len(), broken);
        }
    }

    #[test]
    fn a_second_holder_is_a_violation_and_a_later_one_is_not() {
        let place = MessagePosition {
            queue: "q",
            group: "a",
            number: 1,
        };
        let mut seen = Observations::default();
        seen.queued.entry(place).or_default().is_accepted = true;
        assert!(!are_received(&seen));
        for (id, times, broken) in [
            ("sent", (0, 100), 0),
            ("sent again", (100, 200), 0),
            ("sent", (5_000, 10_000), 0),
            ("sent", (10_100, 10_200), 1),
            ("sent", (20_000, 20_500), 1),
        ] {
            on_receive(&mut seen, &[(place, id.to_owned())], times.0, times.1);
            assert_eq!(seen.broken.violations.len(), broken, "{times:?}");
        }
        assert!(are_received(&seen));
        check(&mut seen, 30_000);
        assert_eq!(seen.broken.violations.len(), 1);
    }
}
