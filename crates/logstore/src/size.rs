//! The size of an event, for limits in bytes.

/// "This size is calculated as the sum of all event messages in UTF-8, plus 26 bytes for each log
/// event."
pub const EVENT_OVERHEAD_BYTES: usize = 26;
/// "Each log event can be no larger than 1 MB." Counted with [`EVENT_OVERHEAD_BYTES`].
pub const EVENT_MAX_BYTES: usize = 1_048_576;

/// Returns the size of an event with a message of this length, as limits count it.
pub fn counted_bytes(message_bytes: usize) -> usize {
    message_bytes.saturating_add(EVENT_OVERHEAD_BYTES)
}
