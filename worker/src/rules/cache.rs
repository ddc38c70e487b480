//! The eviction rule of the caches that accounts share: code and snapshots.

use std::collections::BTreeMap;

use hearth_core::ids::AccountId;

/// An entry of a cache.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheItem<'a> {
    /// Entries without a known account count as one more account.
    pub(crate) account: Option<&'a AccountId>,
    pub(crate) size: u64,
    /// The time of the last use, or `None` if the entry cannot be evicted.
    pub(crate) last_used: Option<u64>,
}

/// Returns the index of the entry to evict: the least recently used one of the account that holds
/// the most. Entries that cannot be evicted count for their account too.
pub(crate) fn next_victim(items: &[CacheItem<'_>]) -> Option<usize> {
    let mut held = BTreeMap::new();
    for item in items {
        *held.entry(item.account).or_insert(0_u64) += item.size;
    }
    let evictable = (0..items.len()).filter(|index| items[*index].last_used.is_some());
    evictable.min_by_key(|index| {
        let item = items[*index];
        (std::cmp::Reverse(held[&item.account]), item.last_used)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_account_loses_its_least_recently_used_entry() {
        let [red, blue]: [AccountId; 2] =
            ["111111111111", "222222222222"].map(|id| id.parse().unwrap());
        let item = |account, size, last_used| CacheItem {
            account: Some(account),
            size,
            last_used,
        };
        let oldest = item(&blue, 5, Some(1));
        let (newer, older) = (item(&red, 3, Some(9)), item(&red, 3, Some(8)));
        let in_use = item(&red, 7, None);
        assert_eq!(next_victim(&[oldest, newer, older]), Some(2));
        assert_eq!(next_victim(&[oldest, newer]), Some(0));
        assert_eq!(next_victim(&[oldest, newer, in_use]), Some(1));
        assert_eq!(next_victim(&[oldest, in_use]), Some(0));
        assert_eq!(next_victim(&[in_use]), None);
    }
}
