//! Derives concurrency pools from accounts and reservations, and tracks the longest time for which
//! an invocation may hold a permit of each pool. The arithmetic of grants is in
//! `hearth_core::permits`.

use std::collections::BTreeMap;

use hearth_core::function::Function;
use hearth_core::ids::{AccountId, GrantSequence, PoolKey};
use hearth_core::name::FunctionName;
use hearth_core::permits::GrantTable;
use serde::{Deserialize, Serialize};

/// The concurrency pools, and the permits that each worker is granted from them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grants {
    pub(super) table: GrantTable,
    /// The longest timeout, in seconds, that any function has had while using the account's
    /// unreserved pool. A silent worker's permits are reclaimed only after an invocation of that
    /// length must have completed. Lowering a function's timeout does not lower this value, because
    /// longer invocations may still be running.
    unreserved_timeouts_s: BTreeMap<AccountId, u32>,
    reserved_timeouts_s: BTreeMap<AccountId, BTreeMap<FunctionName, u32>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    provisioned_timeouts_s: BTreeMap<AccountId, BTreeMap<FunctionName, u32>>,
}

impl Grants {
    /// Returns the committed grants.
    pub fn table(&self) -> &GrantTable {
        &self.table
    }

    /// Returns the longest time that an invocation of the pool may run, in milliseconds.
    pub fn longest_timeout_ms(&self, pool: &PoolKey) -> u64 {
        let by_name = match (&pool.function, pool.provisioned) {
            (None, _) => None,
            (Some(name), None) => Some((&self.reserved_timeouts_s, name)),
            (Some(name), Some(_)) => Some((&self.provisioned_timeouts_s, name)),
        };
        let seconds = match by_name {
            None => self.unreserved_timeouts_s.get(&pool.account),
            Some((timeouts, name)) => timeouts
                .get(&pool.account)
                .and_then(|names| names.get(name)),
        };
        u64::from(seconds.copied().unwrap_or_default()) * 1_000
    }

    /// Raises the recorded timeouts to at least the function's longest timeout. This applies to the
    /// account's unreserved pool and to the function's own pools.
    pub(super) fn raise_timeout(&mut self, function: &Function) {
        let timeout_s = function.longest_timeout_s();
        let raise = |known: &mut u32| *known = (*known).max(timeout_s);
        let account = &function.account;
        raise(
            self.unreserved_timeouts_s
                .entry(account.clone())
                .or_default(),
        );
        for (has_pool, timeouts) in [
            (
                function.reserved_concurrency.is_some(),
                &mut self.reserved_timeouts_s,
            ),
            (
                !function.provisioned.is_empty(),
                &mut self.provisioned_timeouts_s,
            ),
        ] {
            if has_pool {
                let names = timeouts.entry(account.clone()).or_default();
                raise(names.entry(function.name.clone()).or_default());
            }
        }
    }

    /// Creates a function's pool or changes its limit. `None` removes the pool.
    pub(super) fn set_reserved(
        &mut self,
        account: &AccountId,
        name: &FunctionName,
        reserved: Option<u32>,
        sequence: GrantSequence,
    ) {
        let pool = PoolKey::reserved(account, name);
        match reserved {
            Some(limit) => {
                self.table.set_limit(&pool, limit, sequence);
            }
            None => {
                self.table.remove_pool(&pool, sequence);
            }
        }
        self.drop_old_timeouts(account, name);
    }

    /// Sets the limit of the pool that the account's functions without a reservation share.
    pub(super) fn set_unreserved(
        &mut self,
        account: &AccountId,
        limit: u32,
        sequence: GrantSequence,
    ) {
        let pool = PoolKey::unreserved(account);
        if self.table.limit(&pool) != Some(limit) {
            self.table.set_limit(&pool, limit, sequence);
        }
    }

    /// Sets the function's provisioned concurrency pools to `desired` (a limit per version). Their
    /// permits are taken from the parent pool `whole`. Pools of other versions are removed.
    pub(super) fn set_provisioned(
        &mut self,
        account: &AccountId,
        name: &FunctionName,
        whole: &PoolKey,
        desired: &BTreeMap<u64, u32>,
        sequence: GrantSequence,
    ) {
        for (version, limit) in desired {
            let part = PoolKey::provisioned(account, name, *version);
            self.table.set_part(&part, whole, *limit, sequence);
        }
        let is_unwanted =
            |pool: &PoolKey| pool.provisioned.is_some_and(|v| !desired.contains_key(&v));
        for pool in self.table.pools_of(account, name) {
            if is_unwanted(&pool) {
                self.table.remove_pool(&pool, sequence);
            }
        }
        self.drop_old_timeouts(account, name);
    }

    /// Drops the timeouts of pools that have disappeared. The state calls this at the end of each
    /// command.
    pub(super) fn forget_removed(&mut self) {
        for pool in self.table.take_removed() {
            if let Some(name) = &pool.function {
                self.drop_old_timeouts(&pool.account, name);
            }
        }
    }

    /// Forgets the recorded timeouts of a function once its pools no longer exist. A deleted
    /// function's pool remains while workers hold its permits, and the timeouts are kept until
    /// then.
    fn drop_old_timeouts(&mut self, account: &AccountId, name: &FunctionName) {
        let pools = self.table.pools_of(account, name);
        for (provisioned, timeouts) in [
            (false, &mut self.reserved_timeouts_s),
            (true, &mut self.provisioned_timeouts_s),
        ] {
            let is_retained = pools.iter().any(|p| p.provisioned.is_some() == provisioned);
            if is_retained {
                continue;
            }
            if let Some(names) = timeouts.get_mut(account) {
                names.remove(name);
                if names.is_empty() {
                    timeouts.remove(account);
                }
            }
        }
    }
}
