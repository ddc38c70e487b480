//! Invariant: the messages of a FIFO group are received in order. A message is not received while
//! an earlier one of its group is still in the queue, unless both are in the same response.

use crate::ledger::{MessagePosition, Observations};

/// Checks messages that a consumer received together.
pub fn on_receive(seen: &mut Observations, places: &[MessagePosition], at_ms: u64) {
    for (at, place) in places.iter().enumerate() {
        let first = MessagePosition {
            number: 0,
            ..*place
        };
        let mut before = seen.queued.range(first..*place);
        let early = before
            .find(|(earlier, message)| !message.is_deleted && !places[..at].contains(earlier));
        if let Some((earlier, _)) = early {
            let detail = format!("{place:?} before {earlier:?}");
            seen.violate("a group keeps its order", at_ms, &detail);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_overtakes_another_is_a_violation() {
        let place = |group, number| MessagePosition {
            queue: "q.fifo",
            group,
            number,
        };
        let mut seen = Observations::default();
        for number in 1..=4 {
            seen.queued.entry(place("a", number)).or_default();
        }
        let mut broken = |places: &[MessagePosition], deleted: Option<MessagePosition>| {
            if let Some(deleted) = deleted {
                seen.queued.entry(deleted).or_default().is_deleted = true;
            }
            on_receive(&mut seen, places, 1);
            seen.broken.violations.len()
        };
        assert_eq!(
            broken(&[place("a", 1), place("a", 2), place("b", 1)], None),
            0
        );
        assert_eq!(broken(&[place("a", 2)], Some(place("a", 1))), 0);
        assert_eq!(
            broken(&[place("a", 4)], Some(place("a", 2))),
            1,
            "3 is there"
        );
    }
}
