//! An event invocation that got a 202 response runs to completion, even if nodes are lost after the
//! response. An event invocation without a response may be run. An event invocation that was sent
//! after the last fault is run once.

use crate::ledger::Observations;

/// Whether all accepted events have run to completion.
pub fn holds(seen: &Observations) -> bool {
    let mut accepted = seen.events.values().filter(|e| e.accepted_ms.is_some());
    accepted.all(|event| event.done > 0)
}

/// Checks that all accepted events have run, once the time allowed for that has passed. An event
/// that was sent after `healed_ms` must have run only once.
pub fn check(seen: &mut Observations, healed_ms: u64, at_ms: u64) {
    let accepted = seen.events.iter().filter(|(_, e)| e.accepted_ms.is_some());
    let lost: Vec<_> = accepted.filter(|(_, event)| event.done == 0).collect();
    if let Some((nonce, event)) = lost.first() {
        let detail = format!("event {nonce} {event:?} and {} more", lost.len() - 1);
        seen.violate("an accepted event is run to its end", at_ms, &detail);
    }
    let late = seen.events.iter().filter(|(_, e)| e.sent_ms >= healed_ms);
    let twice: Vec<_> = late.filter(|(_, event)| event.done > 1).collect();
    if let Some((nonce, event)) = twice.first() {
        let detail = format!("event {nonce} {event:?} and {} more", twice.len() - 1);
        seen.violate("an event is run once when nothing fails", at_ms, &detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::SentEventInvocation;

    #[test]
    fn only_what_was_accepted_is_owed() {
        let with = |accepted_ms, done, healed_ms| {
            let mut seen = Observations::default();
            let function = ("a".into(), "f".into());
            let event = SentEventInvocation {
                function,
                sent_ms: 3,
                accepted_ms,
                runs: 1,
                done,
            };
            seen.events.insert(1, event);
            let holds = holds(&seen);
            check(&mut seen, healed_ms, 1_000);
            (holds, seen.broken.violations.is_empty())
        };
        for (accepted_ms, done) in [(Some(5), 1), (Some(5), 2), (None, 0)] {
            assert_eq!(with(accepted_ms, done, 4), (true, true));
        }
        assert_eq!(with(Some(5), 0, 4), (false, false));
        assert_eq!(with(Some(5), 2, 3), (true, false), "sent after healing");
    }
}
