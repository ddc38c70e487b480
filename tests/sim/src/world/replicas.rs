//! The checks of every controller's copy of the state, each time it has applied more entries.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use hearth_controller::state::State;

use super::hosts::{ControllerHandle, worker_host};
use crate::invariants::in_flight_is_never_above_the_account_limit_by_more_than_silent_workers_share::CommittedPool;
use crate::invariants::{
    grants_never_exceed_limits_in_any_replica, replicas_of_the_same_log_are_equal,
};
use crate::ledger::Observations;

/// The number of log entries between two hashes of a replica's state. Not every entry is hashed,
/// because hashing is the most expensive part of a run. A replica is hashed the first time it is
/// checked within each range of this many entries. That is enough, because all replicas are usually
/// checked at the same entry, and a divergence persists until a later hash.
const HASHED_EVERY: u64 = 8;

#[derive(Debug, Default)]
struct Replica {
    slot: ControllerHandle,
    life: u64,
    applied: u64,
    last: grants_never_exceed_limits_in_any_replica::ReplicaSnapshot,
}

/// The checker of all controllers' replicas of the state.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    by_name: BTreeMap<String, Replica>,
    limits: grants_never_exceed_limits_in_any_replica::PoolLimitHistory,
    known: replicas_of_the_same_log_are_equal::StateHashByIndex,
    /// The highest log index that any controller has applied.
    furthest: u64,
    /// The committed state of each account's unreserved pool at log index `furthest`.
    /// `take_unreserved` clears it.
    unreserved: Option<BTreeMap<String, CommittedPool>>,
}

fn hash_of(state: &State) -> u64 {
    // The hasher has fixed keys, so the hash is the same in every process.
    let mut hasher = DefaultHasher::new();
    serde_json::to_string(state)
        .expect("the state is JSON")
        .hash(&mut hasher);
    hasher.finish()
}

fn pools_of(state: &State) -> Vec<grants_never_exceed_limits_in_any_replica::PoolGrants> {
    let table = state.grants.table();
    let single = table
        .pools()
        .map(|(pool, limit)| (pool.to_string(), table.granted_sum(pool), u64::from(limit)));
    let together = table
        .families()
        .into_iter()
        .map(|(pool, sum, limit)| (format!("{pool} with its parts"), sum, limit));
    single.chain(together).collect()
}

fn unreserved_of(state: &State) -> BTreeMap<String, CommittedPool> {
    let table = state.grants.table();
    let pools = table.pools().filter(|(pool, _)| pool.function.is_none());
    pools
        .map(|(pool, limit)| {
            let shares = table.shares(pool);
            let shares = shares.map(|(id, granted)| (worker_host(id), u64::from(granted.n)));
            let committed = CommittedPool {
                limit: u64::from(limit),
                shares: shares.collect(),
            };
            (pool.account.to_string(), committed)
        })
        .collect()
}

impl Replicas {
    pub(crate) fn add(&mut self, name: &str, slot: ControllerHandle) {
        let replica = Replica {
            slot,
            ..Replica::default()
        };
        self.by_name.insert(name.to_owned(), replica);
    }

    /// Checks the replicas after a step.
    pub(crate) fn check_replicas(&mut self, seen: &mut Observations, now: u64) {
        for (name, replica) in &mut self.by_name {
            let inside = replica.slot.inside();
            if inside.lives != replica.life {
                // The controller has restarted since the last check, so its applied log index may
                // be lower than before.
                replica.life = inside.lives;
                replica.applied = 0;
                replica.last = Default::default();
            }
            let Some(controller) = &inside.controller else {
                continue;
            };
            let applied = controller.inspect(|applied, _| applied);
            if applied == replica.applied {
                continue;
            }
            if applied / HASHED_EVERY != replica.applied / HASHED_EVERY {
                let hash = controller.inspect(|_, state| hash_of(state));
                let known = &mut self.known;
                replicas_of_the_same_log_are_equal::on_applied(
                    seen, name, applied, hash, known, now,
                );
            }
            replica.applied = applied;
            if applied > self.furthest {
                self.furthest = applied;
                self.unreserved = Some(controller.inspect(|_, state| unreserved_of(state)));
            }
            let pools = controller.inspect(|_, state| pools_of(state));
            grants_never_exceed_limits_in_any_replica::on_applied(
                seen,
                name,
                applied,
                &pools,
                &mut replica.last,
                &mut self.limits,
                now,
            );
        }
    }

    /// Returns the committed state of each account's unreserved pool, if it is newer than at the
    /// last call.
    pub(crate) fn take_unreserved(&mut self) -> Option<BTreeMap<String, CommittedPool>> {
        self.unreserved.take()
    }

    /// Whether all controllers have applied the same entries, and have the same state.
    pub(crate) fn are_equal(&self) -> bool {
        let mut applied = self.by_name.values().map(|r| r.applied);
        let first = applied.next();
        if !applied.all(|applied| Some(applied) == first) {
            return false;
        }
        let insides = self.by_name.values().map(|r| r.slot.inside());
        let mut states = insides.map(|inside| {
            let controller = inside.controller.as_ref();
            controller.map(|c| c.inspect(|applied, state| (applied, hash_of(state))))
        });
        let first = states.next();
        states.all(|state| state.is_some() && Some(state) == first)
    }

    pub(crate) fn describe(&self) -> String {
        let each = self.by_name.iter();
        let each: Vec<_> = each
            .map(|(name, r)| format!("{name} at {}", r.applied))
            .collect();
        each.join(", ")
    }
}
