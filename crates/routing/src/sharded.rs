//! A map that is read without locks. A change copies one shard of the map. Such a map is for tables
//! that each request reads, and that change only when a function does. This module does not depend
//! on the content.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

/// The number of shards. It is large enough that a change copies little at 100,000 keys, and small
/// enough that an empty map is small.
const SHARDS: usize = 64;

struct Shard<K, V> {
    map: ArcSwap<HashMap<K, V>>,
    /// The lock that serializes writers while they copy the shard and swap the copy in.
    writing: Mutex<()>,
}

/// A copy-on-write map that is read without locks. Values should be shared pointers, because each
/// change clones all values of a shard.
#[derive(derive_more::Debug)]
#[debug("ShardedMap {{ .. }}")]
pub(crate) struct ShardedMap<K, V> {
    shards: Vec<Shard<K, V>>,
    hasher: RandomState,
}

impl<K: Clone + Eq + Hash, V: Clone> Default for ShardedMap<K, V> {
    fn default() -> Self {
        let shard = || Shard {
            map: ArcSwap::from_pointee(HashMap::new()),
            writing: Mutex::new(()),
        };
        Self {
            shards: std::iter::repeat_with(shard).take(SHARDS).collect(),
            hasher: RandomState::new(),
        }
    }
}

impl<K: Clone + Eq + Hash, V: Clone> ShardedMap<K, V> {
    fn index(&self, key: &K) -> usize {
        let hash = self.hasher.hash_one(key) % SHARDS as u64;
        usize::try_from(hash).expect("less than SHARDS")
    }

    /// Returns the value of a key.
    pub(crate) fn get(&self, key: &K) -> Option<V> {
        self.shards[self.index(key)].map.load().get(key).cloned()
    }

    /// Calls `change` on a copy of the shard of `key`, and swaps the copy in.
    pub(crate) fn update<R>(&self, key: &K, change: impl FnOnce(&mut HashMap<K, V>) -> R) -> R {
        let shard = &self.shards[self.index(key)];
        let _writing = shard.writing.lock();
        let mut copy = HashMap::clone(&shard.map.load());
        let result = change(&mut copy);
        shard.map.store(Arc::new(copy));
        result
    }

    /// Returns the value of a key. If there is none, `build` creates it.
    pub(crate) fn get_or_insert_with(&self, key: &K, build: impl FnOnce() -> V) -> V {
        if let Some(value) = self.get(key) {
            return value;
        }
        self.update(key, |map| {
            map.entry(key.clone()).or_insert_with(build).clone()
        })
    }

    /// Changes many keys, and copies each shard once.
    pub(crate) fn update_many<T>(
        &self,
        items: Vec<(K, T)>,
        mut change: impl FnMut(&mut HashMap<K, V>, K, T),
    ) {
        let mut by_shard: HashMap<usize, Vec<(K, T)>> = HashMap::new();
        for (key, item) in items {
            by_shard
                .entry(self.index(&key))
                .or_default()
                .push((key, item));
        }
        for items in by_shard.into_values() {
            let first = items[0].0.clone();
            self.update(&first, |map| {
                for (key, item) in items {
                    change(map, key, item);
                }
            });
        }
    }

    /// Keeps the entries for which `keep` returns true. Shards that lose nothing are not copied.
    pub(crate) fn retain(&self, mut keep: impl FnMut(&K, &V) -> bool) {
        for shard in &self.shards {
            let _writing = shard.writing.lock();
            let old = shard.map.load();
            let retained: HashMap<K, V> = old
                .iter()
                .filter(|(key, value)| keep(key, value))
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
            if retained.len() < old.len() {
                shard.map.store(Arc::new(retained));
            }
        }
    }

    /// Calls `look` on all entries, shard by shard.
    pub(crate) fn for_each(&self, mut look: impl FnMut(&K, &V)) {
        for shard in &self.shards {
            for (key, value) in shard.map.load().iter() {
                look(key, value);
            }
        }
    }

    /// Returns the number of keys.
    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.map.load().len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_changed_and_forgotten() {
        let map: ShardedMap<u32, Arc<u32>> = ShardedMap::default();
        map.update_many(
            (0..500).map(|n| (n, Arc::new(n))).collect(),
            |map, key, value| {
                map.insert(key, value);
            },
        );
        assert_eq!(map.len(), 500);
        assert_eq!(map.get(&77).as_deref(), Some(&77));
        assert_eq!(*map.get_or_insert_with(&77, || Arc::new(1)), 77);
        assert_eq!(*map.get_or_insert_with(&1_000, || Arc::new(1)), 1);
        map.retain(|key, _| key % 2 == 0);
        assert_eq!(map.len(), 251);
        assert_eq!(map.get(&77), None);
    }
}
