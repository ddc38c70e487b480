//! The rules for when to close and when to delete segments. They are pure functions: times and
//! sizes are passed as arguments.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use hearth_core::ids::{AccountId, UnixMs};
use hearth_core::logs::RetentionDays;

use crate::options::StoreOptions;

/// The metadata of a segment that is needed to decide whether to delete it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentInfo {
    pub(crate) seq: u64,
    /// The segment's size on disk in bytes, including its footer even if that is not written yet.
    pub(crate) bytes: u64,
    /// The memory that the segment uses in the index, in bytes.
    pub(crate) index_bytes: u64,
    /// The time of the latest event.
    pub(crate) last_ms: u64,
    /// Whether events may still be appended.
    pub(crate) is_active: bool,
}

/// A group's metadata, with its segments from the oldest to the newest.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupInfo {
    pub(crate) account: Option<AccountId>,
    pub(crate) retention: Option<RetentionDays>,
    pub(crate) segments: Vec<SegmentInfo>,
}

/// The position of a segment: the index of its group, and its own index in the group.
pub(crate) type SegmentPosition = (usize, usize);

/// The amounts by which the store is above its limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LimitExcess {
    pub(crate) bytes: u64,
    pub(crate) index_bytes: u64,
}

/// The size of a segment that events are appended to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentFill {
    /// The bytes on disk, with the footer.
    pub(crate) bytes: u64,
    /// The size of the segment's stream table, in bytes.
    pub(crate) table_bytes: u64,
    /// Whether the segment has no events.
    pub(crate) is_empty: bool,
}

/// Whether a segment has no room for a record of `record` bytes. An empty segment always has room,
/// so a record that is larger than a segment gets its own.
pub(crate) fn is_full(fill: SegmentFill, record: u64, options: &StoreOptions) -> bool {
    let is_large = fill.bytes.saturating_add(record) > options.segment_bytes;
    !fill.is_empty && (is_large || fill.table_bytes >= options.table_bytes())
}

/// Whether a segment is old enough to be closed. If the wall clock was set back, closing is delayed
/// accordingly.
pub(crate) fn is_aged(opened_ms: u64, now: UnixMs, options: &StoreOptions) -> bool {
    now.0.saturating_sub(opened_ms) >= options.segment_age_ms
}

/// Returns the closed segments in which every event has expired.
pub(crate) fn expired(groups: &[GroupInfo], now: UnixMs) -> BTreeSet<SegmentPosition> {
    let mut positions = BTreeSet::new();
    for (group, info) in groups.iter().enumerate() {
        let Some(days) = info.retention else {
            continue;
        };
        let is_over = |s: &SegmentInfo| !s.is_active && days.is_expired(s.last_ms, now);
        let over = (0..).zip(&info.segments).filter(|(_, s)| is_over(s));
        positions.extend(over.map(|(segment, _)| (group, segment)));
    }
    positions
}

/// Returns the segments to delete so that the store is within its limits. It repeatedly picks the
/// oldest segment of the largest account's largest group until there is enough room. An active
/// segment is the newest of its group, so it is deleted last.
pub(crate) fn surplus(groups: &[GroupInfo], excess: LimitExcess) -> BTreeSet<SegmentPosition> {
    let mut positions = BTreeSet::new();
    reclaim(groups, excess.bytes, |s| s.bytes, &mut positions);
    let freed_by = |position: &SegmentPosition| groups[position.0].segments[position.1].index_bytes;
    let freed: u64 = positions.iter().map(freed_by).sum();
    let left = excess.index_bytes.saturating_sub(freed);
    reclaim(groups, left, |s| s.index_bytes, &mut positions);
    positions
}

/// Selects segments for deletion until they free at least `excess`. `measure` returns the amount
/// that a segment frees.
fn reclaim(
    groups: &[GroupInfo],
    mut excess: u64,
    measure: fn(&SegmentInfo) -> u64,
    positions: &mut BTreeSet<SegmentPosition>,
) {
    if excess == 0 {
        return;
    }
    // An account has its remaining size, and a heap with the remaining size of each group and the
    // position of its oldest segment.
    let mut accounts: BTreeMap<_, (u64, BinaryHeap<_>)> = BTreeMap::new();
    for (group, info) in groups.iter().enumerate() {
        let oldest = (0..info.segments.len()).find(|s| !positions.contains(&(group, *s)));
        if let Some(oldest) = oldest {
            let left: u64 = info.segments[oldest..].iter().map(measure).sum();
            let (size, largest) = accounts.entry(&info.account).or_default();
            *size += left;
            largest.push((left, Reverse(group), oldest));
        }
    }
    while excess > 0
        && let Some((size, largest)) = accounts.values_mut().max_by_key(|(size, _)| *size)
        && let Some((left, Reverse(group), oldest)) = largest.pop()
    {
        let segments = &groups[group].segments;
        let freed = measure(&segments[oldest]);
        positions.insert((group, oldest));
        *size -= freed;
        excess = excess.saturating_sub(freed);
        if oldest + 1 < segments.len() {
            largest.push((left - freed, Reverse(group), oldest + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn group(bytes: &[u64]) -> GroupInfo {
        let segment = |(seq, bytes): (u64, &u64)| SegmentInfo {
            seq,
            bytes: *bytes,
            index_bytes: 1,
            last_ms: seq * DAY_MS,
            // Tests set this field where it matters.
            is_active: false,
        };
        GroupInfo {
            account: None,
            retention: None,
            segments: (0..).zip(bytes).map(segment).collect(),
        }
    }

    #[test]
    fn a_segment_is_closed_by_size_table_and_age() {
        let options = StoreOptions {
            segment_age_ms: 10,
            segment_bytes: 100,
            index_bytes: 80,
            ..StoreOptions::default()
        };
        let fill = |table_bytes, is_empty| SegmentFill {
            bytes: 50,
            table_bytes,
            is_empty,
        };
        assert!(!is_full(fill(9, false), 50, &options));
        assert!(is_full(fill(9, false), 51, &options));
        assert!(!is_full(fill(9, true), 51, &options));
        assert!(is_full(fill(10, false), 1, &options));
        assert!(!is_aged(100, UnixMs(109), &options));
        assert!(is_aged(100, UnixMs(110), &options));
        assert!(!is_aged(100, UnixMs(5), &options));
    }

    #[test]
    fn a_segment_expires_with_its_last_event() {
        let mut info = group(&[1, 1, 1, 1]);
        info.segments[3].is_active = true;
        let groups = |retention| {
            [GroupInfo {
                retention,
                ..info.clone()
            }]
        };
        let now = UnixMs(3 * DAY_MS);
        assert!(expired(&groups(None), now).is_empty());
        let days = RetentionDays::try_from(1_u32).unwrap();
        assert_eq!(expired(&groups(Some(days)), now), [(0, 0), (0, 1)].into());
        let later = UnixMs(99 * DAY_MS);
        // The active segment has to be closed before it can expire.
        let all = [(0, 0), (0, 1), (0, 2)].into();
        assert_eq!(expired(&groups(Some(days)), later), all);
    }

    #[test]
    fn the_oldest_of_the_largest_groups_go_first() {
        let groups = [group(&[10, 10]), group(&[30, 10, 10]), group(&[15])];
        let over = |bytes| {
            surplus(
                &groups,
                LimitExcess {
                    bytes,
                    index_bytes: 0,
                },
            )
        };
        assert_eq!(over(0), [].into());
        assert_eq!(over(1), [(1, 0)].into());
        assert_eq!(over(31), [(1, 0), (0, 0)].into());
        assert_eq!(over(41), [(1, 0), (0, 0), (1, 1)].into());
        assert_eq!(over(1_000).len(), 6);
        let index = LimitExcess {
            bytes: 1,
            index_bytes: 2,
        };
        // One segment is already deleted for the disk limit, and it counts towards the index limit
        // too.
        assert_eq!(surplus(&groups, index), [(1, 0), (0, 0)].into());
    }

    #[test]
    fn an_account_with_many_small_groups_evicts_only_its_own() {
        let mut groups = vec![group(&[10]); 6];
        groups[0] = group(&[15, 15]);
        groups[0].account = Some("123456789012".parse().unwrap());
        let excess = LimitExcess {
            bytes: 20,
            index_bytes: 0,
        };
        assert_eq!(surplus(&groups, excess), [(1, 0), (2, 0)].into());
    }

    proptest! {
        #[test]
        fn just_enough_is_deleted(
            sizes in prop::collection::vec(prop::collection::vec(1_u64..100, 0..6), 0..6), excess in 0_u64..2_000,
        ) {
            let groups: Vec<_> = sizes.iter().map(|bytes| group(bytes)).collect();
            let positions = surplus(&groups, LimitExcess { bytes: excess, index_bytes: 0 });
            let size = |position: &SegmentPosition| sizes[position.0][position.1];
            let freed: u64 = positions.iter().map(size).sum();
            let all: u64 = sizes.iter().flatten().sum();
            prop_assert!(freed >= excess.min(all));
            // The oldest segments of each group are deleted, and not more than necessary.
            for (group, segment) in &positions {
                prop_assert!((0..*segment).all(|older| positions.contains(&(*group, older))));
            }
            prop_assert!(positions.is_empty() || freed - excess.min(freed) < 100);
        }
    }
}
