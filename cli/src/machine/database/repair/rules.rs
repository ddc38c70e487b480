//! The decision whether a standby deletes its data and copies the database again.

use serde::Deserialize;

/// The time for which a standby's condition and its primary must stay the same before a copy.
const STALL_MS: u64 = 30_000;
/// The time after which a request for WAL no longer counts. PostgreSQL repeats it every second. It
/// is shorter than [`STALL_MS`], so a single request never leads to a copy.
const REQUEST_VALID_MS: u64 = 15_000;
/// The least time between two copies, in case the primary deletes WAL faster than a copy completes.
const COPY_INTERVAL_MS: u64 = 300_000;
/// The time that Patroni gets to stop PostgreSQL and to report that it is copying.
const COPY_START_MS: u64 = 30_000;

/// The position of a WAL segment. It omits the timeline, as PostgreSQL does when it deletes WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Segment(u64);

impl Segment {
    /// Parses the name of a segment's file: 8 hexadecimal digits of the timeline, and 16 more.
    fn parse(name: &str) -> Option<Self> {
        let position = name.get(8..).filter(|rest| rest.len() == 16)?;
        u64::from_str_radix(position, 16).ok().map(Self)
    }

    /// Returns the segment that PostgreSQL is waiting for, if it asked for `name` `age_ms` ago.
    pub(super) fn requested(name: &str, age_ms: u64) -> Option<Self> {
        Self::parse(name.trim()).filter(|_| age_ms < REQUEST_VALID_MS)
    }
}

impl TryFrom<String> for Segment {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        Self::parse(&name).ok_or("not the name of a WAL segment")
    }
}

/// The state of a member's own copy of the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
    /// It leads, streams or is stopped.
    #[default]
    Normal,
    /// PostgreSQL is asking for this segment, and does not stream.
    Waiting(Segment),
    Copying,
    /// A copy was interrupted. Patroni neither starts nor deletes such a directory.
    Incomplete,
}

/// The primary's response to a standby.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct PrimaryStatus {
    pub(super) is_in_recovery: bool,
    /// Whether the standby holds the lock that permits a copy.
    pub(super) has_lock: bool,
    /// The number of running copies, including those of members that do not take the lock.
    pub(super) base_backups: u32,
    pub(super) oldest_segment: Segment,
    pub(super) size_bytes: u64,
}

/// The reason why a standby does not start a copy now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(super) enum WaitReason {
    #[display("no repair is needed")]
    NotNeeded,
    #[display("the copy is in progress")]
    Copying,
    #[display("this standby does not replicate, and may still catch up")]
    TooEarly,
    #[display("this standby keeps its data, because the primary is not reachable")]
    NoPrimary,
    #[display("this standby keeps its data, because the primary has the WAL that it needs")]
    WalExists,
    #[display("this standby needs a new copy, but its last one began less than 5 minutes ago")]
    RecentCopy,
    #[display("this standby needs a new copy, and waits until another standby has finished")]
    OtherCopy,
    #[display("this standby needs a new copy, but its disk has no room for {_0} GiB")]
    NoRoom(u64),
}

/// A standby's observations over time. Times are those of a monotonic clock.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    condition: Condition,
    primary: Option<String>,
    /// The time of the last change of the two fields above.
    changed_ms: u64,
    copied_ms: Option<u64>,
}

impl History {
    /// A new primary restarts the wait: Patroni may yet rewind this standby, and a standby that is
    /// copying needs time to take the lock there.
    pub(super) fn observe(&mut self, condition: Condition, primary: Option<&str>, now_ms: u64) {
        if (self.condition, self.primary.as_deref()) != (condition, primary) {
            self.condition = condition;
            self.primary = primary.map(str::to_owned);
            self.changed_ms = now_ms;
        }
    }

    pub(super) fn record_copy(&mut self, now_ms: u64) {
        self.copied_ms = Some(now_ms);
    }

    fn has_copied_within(&self, limit_ms: u64, now_ms: u64) -> bool {
        (self.copied_ms).is_some_and(|copied_ms| now_ms.saturating_sub(copied_ms) < limit_ms)
    }

    /// Whether this member holds on to the lock. It does until it has a complete copy, so a failure
    /// that breaks every copy, such as a damaged primary, costs only one standby its data.
    pub(super) fn needs_lock(&self, now_ms: u64) -> bool {
        matches!(self.condition, Condition::Copying | Condition::Incomplete)
            || self.has_copied_within(COPY_START_MS, now_ms)
    }

    /// Permits a copy, or returns the reason against it. `primary` is `None` if it does not respond.
    /// `room_bytes` is the free space of the disk after this standby's data is deleted.
    pub(super) fn permit_copy(
        &self,
        primary: Option<PrimaryStatus>,
        room_bytes: u64,
        now_ms: u64,
    ) -> Result<(), WaitReason> {
        let needed = match self.condition {
            Condition::Normal => return Err(WaitReason::NotNeeded),
            Condition::Copying => return Err(WaitReason::Copying),
            _ if self.has_copied_within(COPY_START_MS, now_ms) => return Err(WaitReason::Copying),
            Condition::Waiting(segment) => Some(segment),
            Condition::Incomplete => None,
        };
        if now_ms.saturating_sub(self.changed_ms) < STALL_MS {
            return Err(WaitReason::TooEarly);
        }
        let primary = primary.filter(|primary| !primary.is_in_recovery);
        let primary = primary.ok_or(WaitReason::NoPrimary)?;
        if needed.is_some_and(|segment| segment >= primary.oldest_segment) {
            Err(WaitReason::WalExists)
        } else if needed.is_some() && self.has_copied_within(COPY_INTERVAL_MS, now_ms) {
            Err(WaitReason::RecentCopy)
        } else if room_bytes < primary.size_bytes {
            Err(WaitReason::NoRoom(primary.size_bytes.div_ceil(1 << 30)))
        } else if !primary.has_lock || primary.base_backups > 0 {
            Err(WaitReason::OtherCopy)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use Condition::{Copying, Incomplete, Normal, Waiting};

    use super::*;

    const PRIMARY: PrimaryStatus = PrimaryStatus {
        is_in_recovery: false,
        has_lock: true,
        base_backups: 0,
        oldest_segment: Segment(10),
        size_bytes: 100,
    };
    const BEHIND: Condition = Waiting(Segment(9));

    fn history(condition: Condition) -> History {
        let mut history = History::default();
        history.observe(condition, Some("a"), 0);
        history
    }

    fn decide(condition: Condition, primary: Option<PrimaryStatus>) -> Result<(), WaitReason> {
        history(condition).permit_copy(primary, 100, STALL_MS)
    }

    #[test]
    fn segments_are_ordered_without_their_timeline_and_requests_expire() {
        let requested = |name| Segment::requested(name, 0);
        let earlier = requested("0000000900000001000000FF\n").unwrap();
        assert!(earlier < requested("000000010000000200000000").unwrap());
        for name in ["", "00000002.history", "00000001000000020000000"] {
            assert_eq!(requested(name), None, "{name}");
        }
        let name = "000000010000000200000000";
        assert_eq!(Segment::requested(name, STALL_MS / 2), None);
    }

    #[test]
    fn only_deleted_wal_or_an_interrupted_copy_leads_to_a_copy() {
        for (condition, expected) in [
            (BEHIND, Ok(())),
            (Incomplete, Ok(())),
            (Waiting(Segment(10)), Err(WaitReason::WalExists)),
            (Waiting(Segment(99)), Err(WaitReason::WalExists)),
            (Normal, Err(WaitReason::NotNeeded)),
            (Copying, Err(WaitReason::Copying)),
        ] {
            assert_eq!(decide(condition, Some(PRIMARY)), expected, "{condition:?}");
        }
    }

    #[test]
    fn nothing_is_deleted_without_a_primary_the_lock_and_enough_room() {
        let changed = |change: fn(&mut PrimaryStatus)| {
            let mut primary = PRIMARY;
            change(&mut primary);
            Some(primary)
        };
        for (primary, reason) in [
            (None, WaitReason::NoPrimary),
            (changed(|p| p.is_in_recovery = true), WaitReason::NoPrimary),
            (changed(|p| p.has_lock = false), WaitReason::OtherCopy),
            (changed(|p| p.base_backups = 1), WaitReason::OtherCopy),
            (changed(|p| p.size_bytes = 101), WaitReason::NoRoom(1)),
        ] {
            assert_eq!(decide(BEHIND, primary), Err(reason));
            assert_eq!(decide(Incomplete, primary), Err(reason));
        }
    }

    #[test]
    fn progress_or_a_new_primary_restarts_the_wait() {
        for (condition, primary, expected) in [
            (Waiting(Segment(8)), "a", Ok(())),
            (BEHIND, "a", Err(WaitReason::TooEarly)),
            (Waiting(Segment(8)), "b", Err(WaitReason::TooEarly)),
        ] {
            let mut history = history(Waiting(Segment(8)));
            history.observe(condition, Some(primary), 1);
            assert_eq!(history.permit_copy(Some(PRIMARY), 100, STALL_MS), expected);
        }
    }

    #[test]
    fn a_complete_copy_is_not_replaced_again_at_once() {
        for (condition, now_ms, expected) in [
            (BEHIND, 1, Err(WaitReason::Copying)),
            (BEHIND, COPY_INTERVAL_MS - 1, Err(WaitReason::RecentCopy)),
            (BEHIND, COPY_INTERVAL_MS, Ok(())),
            (Incomplete, STALL_MS, Ok(())),
        ] {
            let mut history = history(condition);
            history.record_copy(0);
            assert_eq!(history.permit_copy(Some(PRIMARY), 100, now_ms), expected);
        }
    }

    #[test]
    fn the_lock_is_held_from_the_decision_until_the_copy_is_complete() {
        let mut history = history(BEHIND);
        assert!(!history.needs_lock(0));
        history.record_copy(0);
        assert!(history.needs_lock(1));
        for (condition, expected) in [(Copying, true), (Incomplete, true), (Normal, false)] {
            history.observe(condition, Some("b"), COPY_INTERVAL_MS);
            assert_eq!(history.needs_lock(COPY_INTERVAL_MS), expected);
        }
    }
}
