//! Concurrency pools that are carved out of other pools. A version's provisioned concurrency (a
//! part) is carved out of the function's reserved pool or the account's unreserved pool (the
//! whole). The limits of the parts and the remaining limit of the whole add up to the whole's
//! former limit. Granted permits must be checked against that total too, because right after a part
//! is created, workers may still hold permits under the whole's former limit.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::as_pairs;
use crate::ids::PoolKey;

/// A map from each carved-out pool (a part) to the pool that it was carved out of (the whole).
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

    pub(super) fn parts(&self) -> impl Iterator<Item = &PoolKey> {
        self.whole_of.keys()
    }

    /// All parts, each with the pool it was carved out of.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (&PoolKey, &PoolKey)> {
        self.whole_of.iter()
    }

    /// Returns the pool's family: the whole and all parts that are carved out of it, including
    /// `pool` itself. Returns `None` for a pool that is neither a part nor has parts.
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
