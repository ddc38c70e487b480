//! The types of log events, before and after they are stored, and the key that identifies a log
//! group.

use bytes::Bytes;
use hearth_core::ids::AccountId;
use hearth_core::logs::{GroupName, StreamName};

use crate::page::{EventPosition, PageEvent};
use crate::size::{EVENT_MAX_BYTES, EVENT_OVERHEAD_BYTES};

/// The longest message. Longer messages are truncated. "Each log event can be no larger than 1 MB."
pub const MESSAGE_MAX_BYTES: usize = EVENT_MAX_BYTES - EVENT_OVERHEAD_BYTES;

/// The largest timestamp that a [`EventPosition`] can hold.
const TIMESTAMP_MAX_MS: u64 = (1 << 48) - 1;

/// The number of low bits in an ingestion number that count events within one millisecond. The
/// higher bits hold the time. This is enough for a million events per millisecond.
const NUMBER_BITS: u32 = 20;

/// A log group of an account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupKey {
    pub(crate) account: AccountId,
    pub(crate) group: GroupName,
}

/// An event to store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewEvent<'a> {
    /// The time of the event, in milliseconds since the epoch.
    pub timestamp_ms: u64,
    /// The text that was printed, mostly UTF-8. At most [`MESSAGE_MAX_BYTES`] of it are stored.
    pub message: &'a [u8],
}

impl<'a> NewEvent<'a> {
    pub(crate) fn stored_timestamp_ms(&self) -> u64 {
        self.timestamp_ms.min(TIMESTAMP_MAX_MS)
    }

    /// Returns the message. A message that is too long is truncated at a character boundary.
    pub(crate) fn truncated_message(&self) -> &'a [u8] {
        let Some(cut) = self.message.get(..MESSAGE_MAX_BYTES) else {
            return self.message;
        };
        if self.message.len() == MESSAGE_MAX_BYTES {
            return cut;
        }
        let is_continued = |at: &usize| self.message[*at] & 0b1100_0000 == 0b1000_0000;
        let back = (0..4).find(|back| !is_continued(&(MESSAGE_MAX_BYTES - back)));
        &cut[..MESSAGE_MAX_BYTES - back.unwrap_or(0)]
    }
}

/// A stored event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEvent {
    /// The event's position in its group.
    pub at: EventPosition,
    /// The time at which the store received the event, in milliseconds since the epoch.
    pub ingested_ms: u64,
    pub stream: StreamName,
    /// The text that was printed.
    pub message: Bytes,
}

impl PageEvent for StoredEvent {
    fn position(&self) -> EventPosition {
        self.at
    }
    fn message_bytes(&self) -> usize {
        self.message.len()
    }
}

/// Returns the ingestion number for the next event, given the previous event's number `last` and
/// the current time. Numbers increase even if the clock goes back.
pub(crate) fn next_number(last: u64, now_ms: u64) -> u64 {
    last.saturating_add(1).max(first_number(now_ms))
}

/// Returns the smallest ingestion number that an event can have if it arrived at `ms` or later.
pub(crate) fn first_number(ms: u64) -> u64 {
    ms.min(u64::MAX >> NUMBER_BITS) << NUMBER_BITS
}

/// Returns the time at which the event with this number arrived.
pub(crate) fn number_ms(number: u64) -> u64 {
    number >> NUMBER_BITS
}

/// Returns the notice that is written to a log stream in place of dropped events. It says how many
/// were dropped.
pub(crate) fn lost_line(events: u64) -> String {
    let (noun, verb) = if events == 1 {
        ("event", "was")
    } else {
        ("events", "were")
    };
    format!(
        "HEARTH {events} log {noun} {verb} dropped here: more was printed than could be written\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_grow_whatever_the_clock_does() {
        let first = next_number(0, 1_700_000_000_000);
        assert_eq!(number_ms(first), 1_700_000_000_000);
        assert_eq!(next_number(first, 1_700_000_000_000), first + 1);
        assert_eq!(next_number(first, 5), first + 1);
        assert!(next_number(first, 1_700_000_000_001) > first + 1);
        assert_eq!(next_number(u64::MAX, 5), u64::MAX);
        assert_eq!(number_ms(next_number(0, u64::MAX)), u64::MAX >> 20);
    }

    #[test]
    fn a_message_is_cut_between_characters() {
        let kept = |message: &[u8]| {
            let event = NewEvent {
                timestamp_ms: u64::MAX,
                message,
            };
            assert_eq!(event.stored_timestamp_ms(), TIMESTAMP_MAX_MS);
            event.truncated_message().len()
        };
        assert_eq!(kept(b"abc"), 3);
        assert_eq!(kept(&vec![b'x'; MESSAGE_MAX_BYTES]), MESSAGE_MAX_BYTES);
        assert_eq!(kept(&vec![b'x'; MESSAGE_MAX_BYTES + 9]), MESSAGE_MAX_BYTES);
        for shift in 0..3 {
            let text = format!(
                "{}{}",
                "x".repeat(shift),
                "€".repeat(MESSAGE_MAX_BYTES / 3 + 2)
            );
            let length = kept(text.as_bytes());
            assert!(length <= MESSAGE_MAX_BYTES && length > MESSAGE_MAX_BYTES - 3);
            assert!(text.is_char_boundary(length));
        }
        // A message that is not UTF-8 has no character boundaries, so it is cut exactly at the
        // limit.
        assert_eq!(kept(&vec![0x80; MESSAGE_MAX_BYTES + 9]), MESSAGE_MAX_BYTES);
    }

    #[test]
    fn a_line_says_how_many_were_lost() {
        assert!(lost_line(1).starts_with("HEARTH 1 log event was dropped"));
        assert!(lost_line(12).starts_with("HEARTH 12 log events were dropped"));
    }
}
