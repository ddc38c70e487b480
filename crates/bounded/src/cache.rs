//! The in-memory cache. It has no clock: an entry that expires holds its own time.

use std::fmt;
use std::hash::{Hash, RandomState};
use std::ops::Deref;

use quick_cache::sync::{self, DefaultLifecycle};
pub use quick_cache::{UnitWeighter, Weighter};

/// The most entries that a cache expects. It bounds the memory for the history of evicted keys.
const EXPECTED_MAX: usize = 10_000;

/// A cache whose entries weigh at most `CAPACITY` in all. By default, each entry weighs 1.
///
/// It has one shard. So evictions depend only on the order of the calls, as the simulation needs,
/// although the hasher has a random seed against chosen keys.
pub struct Cache<K, V, const CAPACITY: usize, W = UnitWeighter>(sync::Cache<K, V, W, RandomState>);

impl<K, V, const CAPACITY: usize, W> Default for Cache<K, V, CAPACITY, W>
where
    K: Eq + Hash,
    V: Clone,
    W: Weighter<K, V> + Clone + Default,
{
    fn default() -> Self {
        let options = quick_cache::OptionsBuilder::new()
            .shards(1)
            .estimated_items_capacity(CAPACITY.min(EXPECTED_MAX))
            .weight_capacity(CAPACITY as u64)
            .build()
            .expect("both capacities are set");
        let (hasher, lifecycle) = (RandomState::new(), DefaultLifecycle::default());
        Self(sync::Cache::with_options(
            options,
            W::default(),
            hasher,
            lifecycle,
        ))
    }
}

impl<K, V, const CAPACITY: usize, W> Deref for Cache<K, V, CAPACITY, W> {
    type Target = sync::Cache<K, V, W, RandomState>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// Omits the entries, which may be secrets.
impl<K, V, const CAPACITY: usize, W> fmt::Debug for Cache<K, V, CAPACITY, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evictions_are_repeatable_and_spare_the_entry_in_use() {
        let remaining = || {
            let cache = Cache::<u32, (), 256>::default();
            for key in 0..2_000_u32 {
                cache.insert(key, ());
                assert!(cache.get(&0_u32).is_some() && cache.contains_key(&key));
            }
            Vec::from_iter((0..2_000_u32).filter(|key| cache.contains_key(key)))
        };
        assert_eq!(remaining(), remaining());
        assert!(remaining().len() <= 256);
    }
}
