//! An upper bound on the space that new events will use. The computation is pure.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::logs::StreamName;

use crate::active::NumberedEvent;
use crate::event::GroupKey;
use crate::id_filter::HASH_BYTES;
use crate::options::StoreOptions;
use crate::plan::LimitExcess;
use crate::record::{HEADER_BYTES, event_bytes, stream_bytes};
use crate::table::{FOOTER_BYTES, IDS_MARKER, StreamTable, row_bytes};

/// Returns the most that these events may add to the files and to the index. The estimate assumes
/// that each group starts a segment. It also assumes that each of the group's streams is in every
/// segment that the events may fill.
pub(crate) fn max_growth(
    groups: &BTreeMap<GroupKey, Vec<NumberedEvent>>,
    options: &StoreOptions,
) -> LimitExcess {
    let mut sum = LimitExcess::default();
    for events in groups.values() {
        let streams: BTreeSet<&StreamName> = events.iter().map(|event| &event.stream).collect();
        let rows: u64 = streams.iter().map(|name| row_bytes(name)).sum();
        let ids = events
            .iter()
            .map(|event| event.ids.len() as u64)
            .sum::<u64>()
            * HASH_BYTES;
        let rows = rows + ids.min(IDS_MARKER.len() as u64);
        let names: u64 = streams.iter().map(|name| stream_bytes(name.as_str())).sum();
        let messages = events.iter().map(|event| event_bytes(event.message.len()));
        let messages: u64 = messages.sum();
        let segments = 2
            + (messages + names + rows + ids) / options.segment_bytes
            + (rows + ids) / options.table_bytes();
        let each = HEADER_BYTES + FOOTER_BYTES + names + rows;
        sum.bytes += messages + ids + segments * each;
        let memory = StreamTable::memory_bytes_of(streams.len(), rows);
        sum.index_bytes += ids + segments * memory;
    }
    sum
}
