//! The message log as a whole. It is sharded into Raft groups, and each controller has a replica of
//! every group.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::{join_all, try_join_all};
use hearth_core::error::Error;
use hearth_core::ids::AccountId;
use hearth_core::messages::{
    AppendRejection, GroupCapacity, Limits, LogUsage, MessageTotals, NewMessage, Target,
    TargetStats,
};
use hearth_node::disk::DiskSpace;

use super::lease::Leases;
use super::machine::MessageMachine;
use super::retry_elsewhere_error;
use crate::raft::Consensus;

/// This controller's replica of one Raft group of the message log.
#[derive(Clone, Debug)]
pub(crate) struct MessageGroup {
    pub(crate) consensus: Consensus<MessageMachine>,
    pub(crate) leases: Leases,
}

/// All Raft groups of the message log, indexed by group number. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct MessageLog {
    pub(crate) groups: Arc<[MessageGroup]>,
    /// The configured limits. If `bytes` is 0, the disk limits the size.
    pub(crate) configured: Limits,
    /// The controller's data directory. `None` for a simulated disk.
    pub(crate) disk: Option<PathBuf>,
    /// The size that the disk allows, at its last measurement.
    pub(crate) disk_limit: Arc<AtomicU64>,
}

impl MessageLog {
    /// Returns the limits now. A command carries the limits of the controller that proposes it, so
    /// all replicas decide alike, whatever their disks.
    pub(super) fn limits(&self) -> Limits {
        let disk = self.disk_limit.load(Ordering::Relaxed);
        let bytes = match self.configured.bytes {
            0 => disk,
            bytes => bytes.min(disk),
        };
        Limits {
            bytes,
            ..self.configured
        }
    }

    /// Updates the limit from the free space of the disk.
    pub(crate) fn measure_disk(&self) -> io::Result<()> {
        if let Some(dir) = &self.disk {
            let available = DiskSpace::at(dir)?.available_bytes();
            let limit = self.totals().bytes.saturating_add(available);
            self.disk_limit.store(limit, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns the statistics of all targets that have open messages.
    pub(crate) fn stats(&self) -> Vec<TargetStats> {
        let groups = self.groups.iter();
        groups
            .flat_map(|group| group.consensus.read_blocking(|m| m.group().stats()))
            .collect()
    }

    /// Returns how full the tightest limit of each account's targets is, in percent.
    pub(super) fn used_percent_by_account(
        &self,
        stats: &[TargetStats],
    ) -> BTreeMap<AccountId, u64> {
        // Check only each account's largest target of each kind, and its deepest.
        let (mut largest, mut deepest) = (BTreeMap::new(), BTreeMap::new());
        for one in stats {
            let known = largest
                .entry((&one.target.account, &one.target.key.kind))
                .or_insert(one);
            if one.bytes > known.bytes {
                *known = one;
            }
        }
        for one in stats.iter().filter(|one| !one.is_queue) {
            let known = deepest.entry(&one.target.account).or_insert(one);
            if one.depth > known.depth {
                *known = one;
            }
        }
        let mut percents: BTreeMap<AccountId, u64> = BTreeMap::new();
        for one in largest.into_values().chain(deepest.into_values()) {
            let groups = self.groups.iter();
            let held = groups.map(|group| group.consensus.read(|m| m.group().held(&one.target)));
            let held = held.fold(LogUsage::default(), |sum, held| sum + held);
            let percent = self.limits().used_percent(held, one.depth, one.is_queue);
            let known = percents.entry(one.target.account.clone()).or_default();
            *known = percent.max(*known);
        }
        percents
    }

    /// Returns how full the log as a whole is, in percent.
    pub(super) fn used_percent(&self) -> u64 {
        let empty = LogUsage {
            bytes: self.totals().bytes,
            ..LogUsage::default()
        };
        self.limits().used_percent(empty, 0, false)
    }

    /// Returns the number of a target's group.
    pub(super) fn group_of(&self, target: &Target) -> usize {
        target.group(u32::try_from(self.groups.len()).unwrap_or(u32::MAX)) as usize
    }

    /// Waits until this controller has applied everything that was committed before the call.
    pub(super) async fn read_barrier(&self) -> Result<(), Error> {
        let reads = self.groups.iter().map(|group| group.consensus.read_index());
        let read = try_join_all(reads).await;
        read.map(drop)
            .map_err(|error| retry_elsewhere_error(&error.to_string()))
    }

    /// Returns the capacity available to a message, or rejects the message if it does not fit.
    /// Checking before proposing avoids writing a rejected payload to every controller's log, which
    /// matters because clients keep retrying.
    pub(super) async fn available_space(
        &self,
        message: &NewMessage,
    ) -> Result<GroupCapacity, AppendRejection> {
        // Harmless: the second check below returns the rejection.
        if let Ok(capacity) = self.check(message, 0) {
            return Ok(capacity);
        }
        // Catch up and check again, because space may have been freed by commands that this
        // controller has not applied yet. Errors are ignored: a group without a leader is checked
        // as it is.
        join_all(self.groups.iter().map(|group| group.consensus.read_index())).await;
        self.check(message, 0)
    }

    /// Does the same as [`Self::available_space`], with the state that this controller has now.
    /// `planned_bytes` precede the message in its batch, and count as if they were its target's.
    pub(super) fn check(
        &self,
        message: &NewMessage,
        planned_bytes: u64,
    ) -> Result<GroupCapacity, AppendRejection> {
        let at = self.group_of(&message.target);
        let mut elsewhere = LogUsage::default();
        let mut here = LogUsage {
            bytes: planned_bytes,
            of_account: planned_bytes,
            of_kind: planned_bytes,
            of_queue: planned_bytes,
            of_queues: planned_bytes,
        };
        for (n, group) in self.groups.iter().enumerate() {
            let held = group.consensus.read(|m| m.group().held(&message.target));
            let sum = if n == at { &mut here } else { &mut elsewhere };
            *sum = *sum + held;
        }
        let (bytes, limits) = (message.bytes(), self.limits());
        let capacity = limits.room(here, elsewhere, bytes);
        let capacity = capacity.and_then(|capacity| match message.queue_options {
            Some(_) => {
                let fits = limits.check_queue(here + elsewhere, bytes);
                fits.map(|()| capacity)
            }
            None => Ok(capacity),
        });
        self.groups[at].consensus.read(|machine| {
            let group = machine.group();
            // Accept a duplicate even if the log is full, because a message that is already stored
            // needs no more space.
            let capacity = match capacity {
                // Harmless: a duplicate is already stored, so it is accepted even if the log is
                // full.
                Err(_) if group.number_of(&message.id).is_some() => GroupCapacity {
                    messages: limits.per_target,
                    bytes: limits.bytes,
                },
                capacity => capacity?,
            };
            // The ids of a queue's messages are random, so looking for one would be in vain.
            if message.queue_options.is_some() && group.check_capacity(message, capacity).is_ok() {
                return Ok(capacity);
            }
            group.check(message, capacity).map(|_| capacity)
        })
    }

    /// Returns the numbers of messages in all groups.
    pub(super) fn totals(&self) -> MessageTotals {
        let groups = self.groups.iter();
        let totals = groups.map(|group| group.consensus.read(|m| m.group().totals()));
        totals.fold(MessageTotals::default(), |sum, totals| sum + totals)
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::store::Key;

    use super::*;

    /// The mapping from targets to groups must never change. Otherwise existing messages would be
    /// in a group where no consumer looks for them.
    #[test]
    fn a_target_stays_in_its_group_and_targets_are_spread() {
        let of = |name: &str| {
            let account = "123456789012".parse().unwrap();
            let key = Key::new("lambda/function", name);
            Target { account, key }.group(4) as usize
        };
        assert_eq!(["f", "g", "hello"].map(of), [1, 0, 3]);
        let mut counts = [0; 4];
        for n in 0..1_000 {
            counts[of(&format!("f{n}"))] += 1;
        }
        assert!(counts.iter().all(|count| *count > 150), "{counts:?}");
    }
}
