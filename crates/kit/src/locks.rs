//! Asynchronous locks by name, for work of one node that must take turns.

use std::collections::HashMap;
use std::sync::Arc;

use futures::lock::{Mutex as AsyncMutex, OwnedMutexGuard};
use parking_lot::Mutex;

type LockTable = Arc<Mutex<HashMap<String, Arc<AsyncMutex<()>>>>>;

/// A set of locks. A lock takes memory only while it is held or awaited.
#[derive(Default, derive_more::Debug)]
#[debug("KeyedLocks {{ .. }}")]
pub struct KeyedLocks(LockTable);

/// A lock that is held until this value is dropped.
#[derive(derive_more::Debug)]
#[debug("KeyedGuard {{ .. }}")]
pub struct KeyedGuard {
    table: LockTable,
    key: String,
    guard: Option<OwnedMutexGuard<()>>,
}

impl KeyedLocks {
    /// Waits for the lock with this name.
    pub async fn lock(&self, key: String) -> KeyedGuard {
        let lock = Arc::clone(self.0.lock().entry(key.clone()).or_default());
        // This exists before the wait, so that a cancelled wait also removes an unused lock.
        let mut held = KeyedGuard {
            table: Arc::clone(&self.0),
            key,
            guard: None,
        };
        held.guard = Some(lock.lock_owned().await);
        held
    }
}

impl Drop for KeyedGuard {
    fn drop(&mut self) {
        self.guard = None;
        let mut table = self.table.lock();
        if table
            .get(&self.key)
            .is_some_and(|lock| Arc::strong_count(lock) == 1)
        {
            table.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_lock_excludes_only_its_own_name_and_leaves_nothing() {
        let locks = KeyedLocks::default();
        let lock = |name: &str| locks.lock(name.to_owned()).now_or_never();
        let held = lock("a").unwrap();
        assert!(lock("a").is_none() && lock("b").is_some());
        drop(held);
        assert!(lock("a").is_some());
        assert!(locks.0.lock().is_empty());
    }
}
