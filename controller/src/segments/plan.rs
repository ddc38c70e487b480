//! The rules for merging, evicting and expiring segments. They are pure functions.

use std::collections::BTreeMap;

use hearth_core::ids::UnixMs;
use hearth_core::logs::LogGroup;
use hearth_core::logs::records::RecordStream;
use hearth_logstore::segment::{FULL_BYTES, IndexEntry, SegmentRecord};

use crate::state::segments::SegmentInfo;

/// The number of segments of similar size that start a merge.
const FAN_IN: usize = 8;
/// The size below which segments are in the first tier. Each tier is [`FAN_IN`] times larger.
const FIRST_TIER_BYTES: u64 = 16 << 10;
/// The maximum number of segments in one change, which must fit into a transaction.
const CHANGE_MAX: usize = 64;
pub(super) const DAY_MS: u64 = 86_400_000;

/// Returns the next segments to merge, from those that are not full (size-tiered compaction). A
/// record is rewritten about four times, and fewer than 32 such segments remain.
pub(super) fn next_merge(mut small: Vec<SegmentInfo>) -> Option<Vec<SegmentInfo>> {
    small.sort_by_key(|info| info.first_ms);
    let mut tiers: BTreeMap<Option<u32>, Vec<SegmentInfo>> = BTreeMap::new();
    for info in small {
        let tier = (info.bytes / FIRST_TIER_BYTES).checked_ilog(FAN_IN as u64);
        tiers.entry(tier).or_default().push(info);
    }
    let merges = tiers.into_values().filter_map(|tier| {
        let (waiting, mut bytes) = (tier.len(), 0);
        let fits = |info: &SegmentInfo| {
            let has_room = bytes < FULL_BYTES;
            bytes += u64::from(has_room) * info.bytes;
            has_room
        };
        let merge: Vec<_> = tier.into_iter().take(CHANGE_MAX).take_while(fits).collect();
        (waiting >= FAN_IN || bytes >= FULL_BYTES).then_some((waiting, merge))
    });
    let longest = merges.max_by_key(|(waiting, _)| *waiting);
    longest.map(|(_, merge)| merge)
}

/// Returns the space that each owner may use: at most `each` bytes, and less if the owners would
/// have more than `total` together (max-min fairness). It is never below an equal share of `total`,
/// unless `each` is.
pub(super) fn space_limit(mut sizes: Vec<u64>, each: u64, total: u64) -> u64 {
    sizes.sort_unstable();
    let mut left = total;
    for (size, owners) in sizes.iter().zip((1..=sizes.len() as u64).rev()) {
        let (size, share) = (each.min(*size), left / owners);
        if size > share {
            return share;
        }
        left -= size;
    }
    each
}

/// Whether an account's logs are so far above their limit that its uploads are rejected. The margin
/// is for what arrives between two sweeps.
pub(super) fn is_full(size: u64, limit: u64) -> bool {
    size > limit.saturating_add(limit / 10)
}

/// The times before which the records of one key and label no longer exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cutoff {
    /// The limit for the records' own times.
    pub(super) expired_ms: u64,
    /// The limit for the times at which log events arrived.
    pub(super) deleted_ms: u64,
}

impl Cutoff {
    /// Returns the cutoff for a stream of a log group. `None`: the group has no settings.
    pub(super) fn for_stream(group: Option<&LogGroup>, stream: &str, now_ms: u64) -> Self {
        let Some(group) = group else {
            return Self::default();
        };
        let streams = Some(&group.deleted_streams).filter(|all| !all.is_empty());
        let of_stream = streams.and_then(|all| all.get(&stream.parse().ok()?).copied());
        let expired = group
            .retention
            .map(|days| days.expiry_cutoff(UnixMs(now_ms)));
        Self {
            expired_ms: expired.map_or(0, |at| at.0),
            deleted_ms: group.deleted.max(of_stream).map_or(0, |at| at.0),
        }
    }

    /// Returns the cutoff for a stream of invocation records, which is that of their function's logs.
    pub(super) fn for_records(
        groups: &BTreeMap<String, LogGroup>,
        stream: &str,
        now_ms: u64,
    ) -> Self {
        let group = RecordStream::log_group(stream).and_then(|name| groups.get(name));
        Self {
            expired_ms: RecordStream::expiry_cutoff(stream, group, UnixMs(now_ms)).0,
            deleted_ms: group.and_then(|group| group.deleted).map_or(0, |at| at.0),
        }
    }

    /// Rounds the expiry down to a day, so that a segment is rewritten for it once a day at most.
    pub(super) fn by_day(mut self) -> Self {
        self.expired_ms -= self.expired_ms % DAY_MS;
        self
    }

    pub(super) fn retains(self, record: &SegmentRecord) -> bool {
        record.at_ms >= self.expired_ms && record.ingested_ms() >= self.deleted_ms
    }

    pub(super) fn retains_all(self, entry: &IndexEntry) -> bool {
        entry.first_ms >= self.expired_ms && entry.first_ingested_ms >= self.deleted_ms
    }

    pub(super) fn may_retain_some(self, entry: &IndexEntry) -> bool {
        entry.last_ms >= self.expired_ms && entry.last_ingested_ms >= self.deleted_ms
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::Digest;
    use proptest::prelude::*;

    use super::*;

    fn info(at_ms: u64, bytes: u64) -> SegmentInfo {
        SegmentInfo {
            digest: Digest([0; 32]),
            stored_bytes: bytes,
            bytes,
            first_ms: at_ms,
            last_ms: at_ms,
            sources: Vec::new(),
        }
    }

    proptest! {
        #[test]
        fn few_small_segments_remain_and_none_grows_too_large(
            sizes in prop::collection::vec((8_u32..22, 1_u64..256), 0..400),
        ) {
            let mut small = Vec::new();
            for (at_ms, (bits, more)) in (0..).zip(sizes) {
                small.push(info(at_ms, (1 << bits) + more));
                while let Some(merge) = next_merge(small.clone()) {
                    let bytes: u64 = merge.iter().map(|one| one.bytes).sum();
                    prop_assert!(merge.len() > 1 && bytes < 2 * FULL_BYTES);
                    small.retain(|one| !merge.contains(one));
                    small.extend((bytes < FULL_BYTES).then(|| info(merge[0].first_ms, bytes)));
                }
                prop_assert!(small.len() < 32);
            }
        }
    }

    #[test]
    fn a_flood_does_not_take_the_space_of_a_quiet_account() {
        for (each, total, limit) in [(100, 120, 100), (70, 120, 70), (100, 50, 30), (100, 30, 15)] {
            assert_eq!(space_limit(vec![100, 0, 20], each, total), limit);
        }
    }

    #[test]
    fn uploads_are_rejected_only_above_a_margin() {
        assert!(!is_full(110, 100) && is_full(111, 100));
    }
}
