//! The division of the relay's connections among accounts and sandboxes.
//!
//! One sandbox may hold half of all slots, and one account four fifths. Idle connections never make
//! a new one wait, and a connection with a request in flight is never reclaimed.

use std::collections::BTreeMap;

use hearth_core::ids::AccountId;
use hearth_core::share::Share;

/// The additional weight of a sandbox's own connections, which leaves a part of its account's share
/// to the sandboxes with fewer.
const SANDBOX_WEIGHT: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionId(u64);

/// The open connections. Each has a `T`, which is dropped when the connection loses its slot.
#[derive(Debug)]
pub(crate) struct ConnectionTable<T> {
    capacity: usize,
    /// The source of ids, and of the order in which connections became idle.
    sequence: u64,
    connections: BTreeMap<ConnectionId, Connection<T>>,
    accounts: BTreeMap<AccountId, AccountUse>,
}

#[derive(Debug)]
struct Connection<T> {
    account: AccountId,
    sandbox: u64,
    /// The key in [`AccountUse::idle`].
    idle_since: Option<u64>,
    _guard: T,
}

#[derive(Debug, Default)]
struct AccountUse {
    held: usize,
    held_by_sandbox: BTreeMap<u64, usize>,
    /// The idle connections, the least recently used first.
    idle: BTreeMap<u64, ConnectionId>,
}

impl<T> ConnectionTable<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            sequence: 0,
            connections: BTreeMap::new(),
            accounts: BTreeMap::new(),
        }
    }

    /// Adds a connection, or returns `None` if it must wait. Room comes from the idle connections
    /// of the account that holds the most.
    pub(crate) fn open(
        &mut self,
        account: &AccountId,
        sandbox: u64,
        guard: T,
    ) -> Option<ConnectionId> {
        while !self.has_room(account, sandbox, 0) {
            // Other accounts keep their idle connections if closing all of them would not help.
            let idle = self.accounts.values().map(|one| one.idle.len()).sum();
            let own = self.accounts.get(account);
            if own.is_none_or(|own| own.idle.is_empty()) && !self.has_room(account, sandbox, idle) {
                return None;
            }
            let with_idle = self.accounts.values().filter(|one| !one.idle.is_empty());
            let largest = with_idle.max_by_key(|one| one.held)?;
            self.close(*largest.idle.values().next()?);
        }
        let used = self.accounts.entry(account.clone()).or_default();
        used.held += 1;
        *used.held_by_sandbox.entry(sandbox).or_default() += 1;
        self.sequence += 1;
        let id = ConnectionId(self.sequence);
        let connection = Connection {
            account: account.clone(),
            sandbox,
            idle_since: None,
            _guard: guard,
        };
        self.connections.insert(id, connection);
        Some(id)
    }

    /// Records whether a connection may be reclaimed. Returns `None` if it already was.
    pub(crate) fn set_idle(&mut self, id: ConnectionId, is_idle: bool) -> Option<()> {
        let connection = self.connections.get_mut(&id)?;
        let idle = &mut self.accounts.get_mut(&connection.account)?.idle;
        if let Some(since) = connection.idle_since.take() {
            idle.remove(&since);
        }
        if is_idle {
            self.sequence += 1;
            connection.idle_since = Some(self.sequence);
            idle.insert(self.sequence, id);
        }
        Some(())
    }

    /// Frees the slot of a connection, if it still has one.
    pub(crate) fn close(&mut self, id: ConnectionId) {
        self.set_idle(id, false);
        if let Some(connection) = self.connections.remove(&id)
            && let Some(used) = self.accounts.get_mut(&connection.account)
        {
            if let Some(own @ 2..) = used.held_by_sandbox.remove(&connection.sandbox) {
                used.held_by_sandbox.insert(connection.sandbox, own - 1);
            }
            used.held -= 1;
            if used.held == 0 {
                self.accounts.remove(&connection.account);
            }
        }
    }

    fn has_room(&self, account: &AccountId, sandbox: u64, freed: usize) -> bool {
        let weight = self.accounts.get(account).map_or(0, |used| {
            used.held + SANDBOX_WEIGHT * used.held_by_sandbox.get(&sandbox).unwrap_or(&0)
        });
        let free = self.capacity - self.connections.len() + freed;
        (weight as u64) < Share::FOUR_FIFTHS.limit(free as u64)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn account(number: u64) -> AccountId {
        format!("{number:012}").parse().unwrap()
    }

    /// Opens busy connections until one must wait.
    fn fill(table: &mut ConnectionTable<()>, owner: u64, sandbox: u64) -> Vec<ConnectionId> {
        std::iter::from_fn(|| table.open(&account(owner), sandbox, ())).collect()
    }

    #[test]
    fn neither_a_sandbox_nor_an_account_gets_all_slots() {
        let mut table = ConnectionTable::new(2_000);
        let counts = Vec::from_iter((0..500).map(|sandbox| fill(&mut table, 1, sandbox).len()));
        assert_eq!(counts[..2], [1_000, 375]);
        assert_eq!(counts.iter().sum::<usize>(), 1_600);
        assert_eq!(fill(&mut table, 2, 500).len(), 200);
    }

    #[test]
    fn the_largest_account_loses_its_least_recently_used_connection() {
        let mut table = ConnectionTable::new(100);
        let small = table.open(&account(2), 0, ()).unwrap();
        let large = fill(&mut table, 1, 1);
        let idle = [small, large[7], large[3]];
        for id in idle {
            table.set_idle(id, true).unwrap();
        }
        table.open(&account(1), 1, ()).unwrap();
        let remain = idle.map(|id| table.set_idle(id, false).is_some());
        assert_eq!(remain, [true, false, true]);
    }

    #[test]
    fn a_connection_that_must_wait_anyway_closes_none_of_other_accounts() {
        let mut table = ConnectionTable::new(100);
        fill(&mut table, 1, 1);
        let other = table.open(&account(2), 0, ()).unwrap();
        table.set_idle(other, true).unwrap();
        assert_eq!(table.open(&account(1), 1, ()), None);
        assert!(table.set_idle(other, false).is_some());
    }

    proptest! {
        #[test]
        fn idle_connections_delay_none_and_busy_ones_are_never_reclaimed(
            steps in prop::collection::vec((0_u64..6, any::<bool>()), 0..80),
        ) {
            let (mut table, mut busy_only) = (ConnectionTable::new(20), ConnectionTable::new(20));
            let mut opened = Vec::new();
            for (sandbox, is_idle) in steps {
                let owner = account(sandbox % 3);
                let id = table.open(&owner, sandbox, ());
                prop_assert_eq!(id.is_some(), busy_only.has_room(&owner, sandbox, 0));
                let Some(id) = id else { continue };
                table.set_idle(id, is_idle);
                if !is_idle {
                    busy_only.open(&owner, sandbox, ());
                }
                opened.push((id, is_idle));
            }
            for (id, is_idle) in opened {
                prop_assert!(is_idle || table.set_idle(id, false).is_some());
                table.close(id);
            }
            prop_assert!(table.accounts.is_empty());
        }
    }
}
