//! The order in which a function prefers the workers, by rendezvous hashing (Thaler and
//! Ravishankar, 1998). Controllers and gateways compute the same order without coordination, so a
//! function's code, snapshots, permits and sandboxes are on the same few workers. A worker that
//! joins or leaves does not change the order of the others.
//!
//! The standard library's hasher is not used, because it may differ between two releases.

use crate::ids::{AccountId, NodeId};
use crate::name::FunctionName;

/// The number of workers at the front of the order that prepare each version, and so have its code
/// and its snapshot. With two, the loss of one delays neither a deployment nor a cold start.
pub const PREPARED_WORKERS: usize = 2;

/// One function's order of the workers. It hashes the name only once for all workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerRanking(u64);

impl WorkerRanking {
    /// Hashes the function's name with FNV-1a.
    pub fn new(account: &AccountId, function: &FunctionName) -> Self {
        let bytes = account.as_str().bytes().chain(function.as_str().bytes());
        Self(bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        }))
    }

    /// Returns the worker's weight. The function prefers the highest. This is `SplitMix64`, so no
    /// two workers have the same weight.
    pub fn weight(self, worker: NodeId) -> u64 {
        let step = worker.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mixed = self.0.wrapping_add(step);
        let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns the first `count` workers that are eligible, in order. `is_eligible` is called only
    /// for a worker that outranks those found so far, so most workers cost only their weight.
    pub fn first<T>(
        self,
        count: usize,
        workers: impl IntoIterator<Item = (NodeId, T)>,
        is_eligible: impl Fn(&T) -> bool,
    ) -> Vec<T> {
        let mut found: Vec<(u64, T)> = Vec::new();
        for (id, worker) in workers {
            let weight = self.weight(id);
            let outranks = found.len() < count || found.last().is_some_and(|last| weight > last.0);
            if outranks && is_eligible(&worker) {
                let index = found.partition_point(|other| other.0 > weight);
                found.insert(index, (weight, worker));
                found.truncate(count);
            }
        }
        found.into_iter().map(|(_, worker)| worker).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_worker_is_the_first_for_its_share_of_the_functions() {
        let account = "000000000000".parse().unwrap();
        let first = |n| {
            let function = format!("f{n}").parse().unwrap();
            (1..=8).max_by_key(|id| WorkerRanking::new(&account, &function).weight(NodeId(*id)))
        };
        let firsts: Vec<u64> = (0..8_000).filter_map(first).collect();
        for id in 1..=8 {
            let share = firsts.iter().filter(|first| **first == id).count();
            assert!((880..1_120).contains(&share), "{id}: {share}");
        }
    }

    #[test]
    fn the_first_eligible_workers_are_those_of_a_full_sort() {
        let ranking = WorkerRanking::new(&AccountId::platform(), &"f".parse().unwrap());
        let mut even: Vec<u64> = (0..1_000).step_by(2).collect();
        even.sort_by_key(|id| std::cmp::Reverse(ranking.weight(NodeId(*id))));
        for count in [0, 1, 8, 600] {
            let workers = (0..1_000).map(|id| (NodeId(id), id));
            let first = ranking.first(count, workers, |id| id.is_multiple_of(2));
            assert_eq!(first, even[..count.min(500)]);
        }
    }
}
