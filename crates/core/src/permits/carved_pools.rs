//! Pools that are carved out of others. A version's provisioned concurrency is carved out of the
//! function's reserved pool or of the account's unreserved pool. The limits of the remaining whole
//! and of its parts add up to the former limit of the whole. The granted permits must add up in the
//! same way: workers may still hold permits of the whole when a part was just created.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::as_pairs;
use crate::ids::PoolKey;

/// The pool that each part was carved out of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct CarvedPools {
    #[serde(with = "as_pairs")]
    whole_of: BTreeMap<PoolKey, PoolKey>,
}

impl CarvedPools {
    pub(super) fn is_empty(&self) -> bool {
        self.whole_of.is_empty()
    }

    /// Records that `part` is carved out of `whole` from now on. Returns whether that is new.
    pub(super) fn set(&mut self, part: &PoolKey, whole: &PoolKey) -> bool {
        self.whole_of.insert(part.clone(), whole.clone()).as_ref() != Some(whole)
    }

    /// Removes a part.
    pub(super) fn remove(&mut self, part: &PoolKey) {
        self.whole_of.remove(part);
    }

    /// Keeps only the parts that `is_retained` accepts.
    pub(super) fn retain(&mut self, is_retained: impl Fn(&PoolKey) -> bool) {
        self.whole_of.retain(|part, _| is_retained(part));
    }

    /// All parts.
    pub(super) fn parts(&self) -> impl Iterator<Item = &PoolKey> {
        self.whole_of.keys()
    }

    /// All parts, each with the pool it was carved out of.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (&PoolKey, &PoolKey)> {
        self.whole_of.iter()
    }

    /// Returns the pool, the whole it was carved out of and all other parts of that whole. Returns
    /// `None` for a pool that shares with no other.
    pub(super) fn family<'a>(&'a self, pool: &'a PoolKey) -> Option<Vec<&'a PoolKey>> {
        let whole = self.whole_of.get(pool).unwrap_or(pool);
        let first = PoolKey::unreserved(&whole.account);
        let of_account = self
            .whole_of
            .range(first..)
            .take_while(|(part, _)| part.account == whole.account);
        let parts = of_account
            .filter(|(_, w)| *w == whole)
            .map(|(part, _)| part);
        let family: Vec<&PoolKey> = std::iter::once(whole).chain(parts).collect();
        (family.len() > 1).then_some(family)
    }
}
