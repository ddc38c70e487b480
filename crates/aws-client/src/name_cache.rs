//! A small cache of service responses, keyed by name. It is cleared when it becomes full, which
//! only costs one more request per name.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// The cache capacity. Each entry needs a few hundred to a few thousand bytes.
const NAMES_MAX: usize = 1_000;

/// A cache of values by name.
#[derive(Debug)]
pub(crate) struct NameCache<T>(Mutex<BTreeMap<String, T>>);

impl<T> Default for NameCache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> NameCache<T> {
    pub(crate) fn known(&self, name: &str) -> Option<T> {
        self.locked(|all| all.get(name).cloned())
    }

    pub(crate) fn learn(&self, name: &str, value: T) {
        self.locked(|all| {
            if all.len() >= NAMES_MAX {
                all.clear();
            }
            all.insert(name.to_owned(), value);
        });
    }

    pub(crate) fn forget(&self, name: &str) {
        self.locked(|all| all.remove(name));
    }

    fn locked<R>(&self, inspect: impl FnOnce(&mut BTreeMap<String, T>) -> R) -> R {
        // A panic cannot leave a partial entry, so the entries behind a poisoned lock are valid.
        inspect(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_forgotten_on_request_and_when_there_are_too_many() {
        let urls = NameCache::default();
        urls.learn("a", "http://a");
        assert_eq!(urls.known("a"), Some("http://a"));
        urls.forget("a");
        assert_eq!(urls.known("a"), None);
        for n in 0..3 * NAMES_MAX {
            urls.learn(&n.to_string(), "");
            assert!(urls.locked(|urls| urls.len()) <= NAMES_MAX);
            assert!(urls.known(&n.to_string()).is_some());
        }
    }
}
