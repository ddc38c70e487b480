//! The rules for merging, evicting and expiring segments. They are pure functions.

use std::collections::BTreeMap;

use hearth_core::ids::UnixMs;
use hearth_core::logs::LogGroup;
use hearth_logstore::segment::{FULL_BYTES, IndexEntry, SegmentRecord};

use crate::state::segments::SegmentInfo;

/// The number of segments of similar size that start a merge.
const FAN_IN: usize = 8;
/// The size below which segments are in the first tier. Each tier is [`FAN_IN`] times larger.
const FIRST_TIER_BYTES: u64 = 16 << 10;
/// The maximum number of segments in one change, which must fit into a transaction.
pub(super) const CHANGE_MAX: usize = 64;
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

/// Returns the segments to delete so that no owner has more than `each` bytes, and all together
/// have at most `total`. The owner with the most bytes loses its oldest segments first, so no
/// owner below an equal share loses any.
pub(super) fn evictions(
    mut owners: Vec<Vec<SegmentInfo>>,
    each: u64,
    total: u64,
) -> Vec<Vec<SegmentInfo>> {
    let mut sizes = Vec::new();
    for segments in &mut owners {
        segments.sort_by_key(|info| std::cmp::Reverse(info.last_ms));
        sizes.push(segments.iter().map(|info| info.stored_bytes).sum::<u64>());
    }
    let mut evicted = vec![Vec::new(); owners.len()];
    while let Some(largest) = (0..sizes.len()).max_by_key(|owner| sizes[*owner])
        && (sizes[largest] > each || sizes.iter().sum::<u64>() > total)
        && let Some(oldest) = owners[largest].pop()
    {
        sizes[largest] -= oldest.stored_bytes;
        evicted[largest].push(oldest);
    }
    evicted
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
    fn a_flood_evicts_only_its_own_oldest_segments() {
        let quiet = vec![info(0, 10), info(1, 10)];
        let flood: Vec<_> = (5..15).map(|at_ms| info(at_ms, 10)).collect();
        for (each, total, lost) in [(100, 120, 0), (70, 120, 3), (100, 40, 8)] {
            let evicted = evictions(vec![quiet.clone(), flood.clone()], each, total);
            assert_eq!(evicted, [Vec::new(), flood[..lost].to_vec()]);
        }
    }
}
