//! The filter that lets a search for a request id or a trace id skip segments (ADR 53).
//!
//! An id is recognized by a hyphen and 12 hexadecimal digits, which are random in UUIDs and in
//! X-Ray's ids. A message that contains a text has all the ids of that text. So the filter applies
//! to any substring search, and never hides a match.

use hearth_core::logs::records::RecordGroup;

const ID_DIGITS: usize = 12;
/// The size of a hash. Among a million records, one search in 2,000 reads a segment in vain.
pub(crate) const HASH_BYTES: u64 = 4;

/// Whether the segments of a group have the hashes of their ids.
pub(crate) fn has_id_filter(group: &str) -> bool {
    RecordGroup::from_name(group).is_some_and(|group| group != RecordGroup::Payloads)
}

/// Returns the hashes of the ids in a text. They are stored, so the function must not change.
pub(crate) fn id_hashes(text: &[u8]) -> impl Iterator<Item = u32> {
    memchr::memchr_iter(b'-', text)
        .filter_map(|hyphen| text.get(hyphen + 1..=hyphen + ID_DIGITS))
        .filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))
        .map(crc32fast::hash)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::TextSearch;

    proptest! {
        #[test]
        fn a_part_of_a_message_always_passes_its_filter(
            message in "([-x][0-9a-fA]{9,15}){6}",
            start in 0_usize..30,
            length in 0_usize..30,
        ) {
            let search = TextSearch::new(&[message[start..start + length].to_owned()]);
            prop_assert!(search.may_match(&Vec::from_iter(id_hashes(message.as_bytes()))));
        }
    }
}
