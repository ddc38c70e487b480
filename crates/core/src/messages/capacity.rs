//! The limits of the message log, and the capacity that they leave for one more message.

use std::ops::Add;

use serde::{Deserialize, Serialize};

use super::command::AppendRejection;
use crate::limits::{MESSAGE_LOG_BYTES_DEFAULT, MESSAGES_PER_TARGET_DEFAULT};
use crate::share::Share;

/// The shares of the log's bytes for an account, for all its queues together, and for one queue.
const ACCOUNT_SHARE: Share = Share::THREE_QUARTERS;
const QUEUES_SHARE: Share = Share::HALF;
const QUEUE_SHARE: Share = Share::THIRD;

/// The divisor that gives the share of the log's bytes that is guaranteed to each target kind of an
/// account, unless the log is full. With a log of 256 MiB the share is 2 MiB, which is more
/// than the largest message.
const GUARANTEED_DIVISOR: u64 = 128;

/// The limits of the message log, across all its Raft groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of queued or leased messages per target.
    pub per_target: u32,
    /// The maximum total bytes of messages and their payloads.
    pub bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            per_target: MESSAGES_PER_TARGET_DEFAULT,
            bytes: MESSAGE_LOG_BYTES_DEFAULT,
        }
    }
}

/// The bytes that messages occupy in one or more Raft groups of the message log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogUsage {
    /// Bytes of all messages.
    pub bytes: u64,
    /// Bytes of one account's open (queued or leased) messages.
    pub of_account: u64,
    /// Bytes of the account's open messages for one target kind.
    pub of_kind: u64,
    /// Bytes of the messages of all queues of the account.
    pub of_queues: u64,
    /// Bytes of one queue's messages.
    pub of_queue: u64,
}

impl Add for LogUsage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            of_account: self.of_account.saturating_add(other.of_account),
            of_kind: self.of_kind.saturating_add(other.of_kind),
            of_queues: self.of_queues.saturating_add(other.of_queues),
            of_queue: self.of_queue.saturating_add(other.of_queue),
        }
    }
}

/// The limits that one Raft group applies when it appends a message. The proposing controller
/// computes them, because a group does not know the usage of the other groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupCapacity {
    /// The maximum number of queued or leased messages for the target, including the new one.
    pub messages: u32,
    /// The maximum bytes of the group, including the new message.
    pub bytes: u64,
}

impl Limits {
    /// Returns the limits for appending a message of `bytes` bytes to a Raft group. `here` is that
    /// group's usage, and `elsewhere` that of the other groups.
    ///
    /// An account's open messages are limited to its share, so that other accounts have room however
    /// slow its consumers are. A target kind that uses few bytes is exempt from this limit, so that
    /// a flood of event invocations does not stop the account's schedules, alarms and queues.
    pub fn room(
        &self,
        here: LogUsage,
        elsewhere: LogUsage,
        bytes: u64,
    ) -> Result<GroupCapacity, AppendRejection> {
        let all = here + elsewhere;
        let free = self.bytes.saturating_sub(all.bytes);
        if bytes > free {
            return Err(AppendRejection::LogFull);
        }
        let taken = all.of_account;
        let is_guaranteed = all.of_kind.saturating_add(bytes) <= self.bytes / GUARANTEED_DIVISOR;
        if !is_guaranteed && taken.saturating_add(bytes) > ACCOUNT_SHARE.limit(free) {
            return Err(AppendRejection::AccountFull { taken });
        }
        Ok(GroupCapacity {
            messages: self.per_target,
            bytes: self.bytes.saturating_sub(elsewhere.bytes),
        })
    }

    /// Returns how full the tightest of a target's limits is, in percent. At 100, its messages are
    /// rejected. `depth` is the number of its open messages.
    pub fn used_percent(&self, held: LogUsage, depth: u64, is_queue: bool) -> u64 {
        let free = self.bytes.saturating_sub(held.bytes);
        let percent =
            |part: u64, whole: u64| part.saturating_mul(100).checked_div(whole).unwrap_or(100);
        let own = if is_queue {
            let of_queue = QUEUE_SHARE.used_percent(held.of_queue, free);
            of_queue.max(QUEUES_SHARE.used_percent(held.of_queues, free))
        } else {
            percent(depth, self.per_target.into())
        };
        own.max(ACCOUNT_SHARE.used_percent(held.of_account, free))
            .max(percent(held.bytes, self.bytes))
    }

    /// Checks that a queue may accept a message of `bytes` bytes and still leave room in the log
    /// for other queues and other messages.
    pub fn check_queue(&self, held: LogUsage, bytes: u64) -> Result<(), AppendRejection> {
        let free = self.bytes.saturating_sub(held.bytes);
        for (taken, share) in [(held.of_queue, QUEUE_SHARE), (held.of_queues, QUEUES_SHARE)] {
            if taken.saturating_add(bytes) > share.limit(free) {
                return Err(AppendRejection::QueueFull { taken });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends one account's messages to two Raft groups alternately until one is rejected. Returns
    /// the number of messages accepted.
    fn fill(groups: &mut [LogUsage; 2]) -> u64 {
        let limits = Limits {
            bytes: 4_000,
            ..Limits::default()
        };
        for n in 0.. {
            let [here, elsewhere] = *groups;
            let Ok(capacity) = limits.room(here, elsewhere, 100) else {
                return n;
            };
            assert!(here.bytes + 100 <= capacity.bytes);
            groups[0].bytes += 100;
            groups[0].of_account += 100;
            groups.swap(0, 1);
        }
        unreachable!("there is a limit")
    }

    #[test]
    fn full_queues_leave_room_for_their_account_and_for_others() {
        let limits = Limits {
            bytes: 4_000,
            ..Limits::default()
        };
        let mut held = LogUsage::default();
        for max in [1_300, 700, 0] {
            held.of_queue = 0;
            while limits.check_queue(held, 100).is_ok() {
                held.bytes += 100;
                held.of_account += 100;
                held.of_queues += 100;
                held.of_queue += 100;
            }
            assert_eq!(held.of_queue, max);
            assert!(
                limits.used_percent(held, 0, true) > 90,
                "the alert fires first"
            );
        }
        assert!(
            limits.room(held, LogUsage::default(), 1_000).is_ok(),
            "events"
        );
        let other = LogUsage {
            bytes: held.bytes,
            ..LogUsage::default()
        };
        assert_eq!(limits.check_queue(other, 1_000), Ok(()));
    }

    #[test]
    fn a_flood_of_one_kind_leaves_room_for_the_other_kinds_of_its_account() {
        let limits = Limits::default();
        let taken = limits.bytes / 4 * 3;
        let capacity = |of_kind| {
            let held = LogUsage {
                bytes: taken,
                of_account: taken,
                of_kind,
                ..LogUsage::default()
            };
            limits.room(held, LogUsage::default(), 1 << 20).map(drop)
        };
        assert_eq!(capacity(taken), Err(AppendRejection::AccountFull { taken }));
        assert_eq!(capacity(0), Ok(()));
    }

    #[test]
    fn an_account_leaves_room_for_others_in_all_groups_together() {
        let mut groups = [LogUsage::default(); 2];
        assert_eq!(fill(&mut groups), 30);
        for group in &mut groups {
            group.of_account = 0;
        }
        assert_eq!(fill(&mut groups), 8, "another account");
        for group in &mut groups {
            group.of_account = 0;
        }
        assert_eq!(fill(&mut groups), 2, "and a third one");
        let full = LogUsage {
            bytes: 3_950,
            ..LogUsage::default()
        };
        let rejected = Limits {
            bytes: 4_000,
            ..Limits::default()
        }
        .room(full, LogUsage::default(), 51);
        assert_eq!(rejected, Err(AppendRejection::LogFull));
    }
}
