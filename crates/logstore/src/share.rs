//! The fair division of the write queue among accounts and log groups. The code does no IO.

use std::collections::BTreeMap;

use hearth_core::ids::AccountId;

use crate::event::GroupKey;

/// The bytes that wait in the write queue: in total, per account, and per log group.
#[derive(Debug, Default)]
pub(crate) struct QueueUsage {
    pub(crate) all: usize,
    accounts: BTreeMap<AccountId, usize>,
    groups: BTreeMap<GroupKey, usize>,
}

impl QueueUsage {
    /// Returns how many more bytes a log group may queue. The rule is that the queue's total bytes,
    /// the account's bytes and the group's bytes must not add up to more than `limit`. As a result,
    /// one flooding function gets at most a third of the queue and one account at most half, which
    /// always leaves room for others.
    pub(crate) fn capacity(&self, key: &GroupKey, limit: usize) -> usize {
        let of_account = self.accounts.get(&key.account).copied().unwrap_or(0);
        let of_group = self.groups.get(key).copied().unwrap_or(0);
        // Divide by three, because each new byte adds to the total, to the account's bytes and to
        // the group's bytes.
        limit.saturating_sub(self.all + of_account + of_group) / 3
    }

    pub(crate) fn add(&mut self, key: &GroupKey, bytes: usize) {
        self.all += bytes;
        add(&mut self.accounts, &key.account, bytes);
        add(&mut self.groups, key, bytes);
    }

    /// Removes bytes that are no longer queued.
    pub(crate) fn subtract(&mut self, key: &GroupKey, bytes: usize) {
        self.all -= bytes;
        subtract(&mut self.accounts, &key.account, bytes);
        subtract(&mut self.groups, key, bytes);
    }
}

fn add<K: Clone + Ord>(sums: &mut BTreeMap<K, usize>, key: &K, bytes: usize) {
    if let Some(sum) = sums.get_mut(key) {
        *sum += bytes;
    } else if bytes > 0 {
        sums.insert(key.clone(), bytes);
    }
}

/// Subtracts bytes. An entry with no bytes left is removed.
fn subtract<K: Ord>(sums: &mut BTreeMap<K, usize>, key: &K, bytes: usize) {
    if let Some(sum) = sums.get_mut(key) {
        *sum -= bytes;
        if *sum == 0 {
            sums.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(account: &str, group: &str) -> GroupKey {
        GroupKey {
            account: account.parse().unwrap(),
            group: group.parse().unwrap(),
        }
    }

    /// Adds single bytes until there is no more room.
    fn flood(waiting: &mut QueueUsage, key: &GroupKey) -> usize {
        let mut taken = 0;
        while waiting.capacity(key, 3_000) > 0 {
            waiting.add(key, 1);
            taken += 1;
        }
        taken
    }

    #[test]
    fn a_flood_leaves_room_for_other_functions_and_accounts() {
        let (flooder, sibling) = (key("111111111111", "a"), key("111111111111", "b"));
        let foreign = key("222222222222", "a");
        let mut waiting = QueueUsage::default();
        assert_eq!(flood(&mut waiting, &flooder), 1_000);
        assert_eq!(waiting.capacity(&sibling, 3_000), 333);
        assert_eq!(waiting.capacity(&foreign, 3_000), 666);
        for n in 0..100 {
            flood(&mut waiting, &key("111111111111", &format!("more{n}")));
        }
        assert!(waiting.all <= 1_500);
        assert!(waiting.capacity(&foreign, 3_000) >= 500);
    }

    #[test]
    fn groups_without_waiting_bytes_are_dropped() {
        let mut waiting = QueueUsage::default();
        let one = key("111111111111", "a");
        waiting.add(&one, 0);
        waiting.add(&one, 5);
        waiting.subtract(&one, 2);
        assert_eq!((waiting.all, waiting.groups[&one]), (3, 3));
        waiting.subtract(&one, 3);
        assert!(waiting.accounts.is_empty() && waiting.groups.is_empty());
    }
}
