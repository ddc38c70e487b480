//! The capacity of workers and of the cluster, and the reservations that it cannot back, as users
//! and operators see them.

use serde::{Deserialize, Serialize};

use crate::control::NodeSummary;
use crate::ids::AccountId;
use crate::name::FunctionName;

/// The most measured charges in a heartbeat, which then has about 1 MB.
pub const MEASURED_CHARGES_MAX: usize = 10_000;

/// The memory for sandboxes and the saturation of a worker, or of the cluster.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display,
)]
#[display(
    "saturation {} %; of {total_mib} MB, {charged_mib} are charged ({used_mib} used), {reserved_mib} reserved and {free_mib} free",
    self.saturation_percent()
)]
pub struct Capacity {
    /// The sum of charged, reserved and free memory.
    pub total_mib: u64,
    /// The memory that sandboxes really hold.
    pub used_mib: u64,
    /// The memory with which sandboxes were admitted, including idle ones.
    pub charged_mib: u64,
    /// The memory that is held back for reserved concurrency, and has no sandbox yet.
    pub reserved_mib: u64,
    pub free_mib: u64,
    /// The larger of the CPU use and the memory that cannot be reclaimed. 1,000 is full.
    pub saturation_per_mille: u32,
}

impl Capacity {
    /// Returns the summed memory and the mean saturation of the workers that accept work. Returns
    /// `None` if none of them has reported.
    pub fn for_cluster(nodes: &[NodeSummary]) -> Option<Self> {
        let serving = nodes.iter().filter(|node| node.alive && !node.draining);
        let workers: Vec<Self> = serving.filter_map(|node| node.capacity).collect();
        let sum = |part: fn(&Self) -> u64| workers.iter().map(part).fold(0, u64::saturating_add);
        let mean = sum(|w| w.saturation_per_mille.into()).checked_div(workers.len() as u64)?;
        Some(Self {
            total_mib: sum(|w| w.total_mib),
            used_mib: sum(|w| w.used_mib),
            charged_mib: sum(|w| w.charged_mib),
            reserved_mib: sum(|w| w.reserved_mib),
            free_mib: sum(|w| w.free_mib),
            saturation_per_mille: u32::try_from(mean).unwrap_or(u32::MAX),
        })
    }

    pub fn saturation_percent(&self) -> u32 {
        self.saturation_per_mille / 10
    }
}

/// A function's reserved concurrency for which the workers hold back too little memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display(
    "{function} has memory for {backed} of its {requested} reserved sandboxes, at {sandbox_mib} MB each"
)]
pub struct UnbackedReservation {
    pub account: AccountId,
    pub function: FunctionName,
    /// The reserved concurrency minus the provisioned concurrency.
    pub requested: u32,
    /// The number of sandboxes for which memory is held back.
    pub backed: u32,
    /// The memory that one sandbox counts with.
    pub sandbox_mib: u32,
    /// Whether `sandbox_mib` was measured. Otherwise it is the function's `MemorySize`.
    pub is_measured: bool,
    /// Whether any worker that accepts work may run the function.
    pub has_worker: bool,
}

impl UnbackedReservation {
    /// Returns the remedy, in sentences. It reveals nothing about other accounts.
    pub fn advice(&self) -> String {
        if !self.has_worker {
            return "Start a worker that matches the function's runtime, architecture, memory size \
                    and capacity provider."
                .to_owned();
        }
        let missing = u64::from(self.requested.saturating_sub(self.backed));
        let estimate = if self.is_measured {
            ""
        } else {
            " A sandbox counts with its whole MemorySize until the function has run a few times."
        };
        format!(
            "Lower the reserved concurrency, or add workers with at least {} MB: reservations take \
             at most half of a worker's memory.{estimate}",
            missing.saturating_mul(2 * u64::from(self.sandbox_mib))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_counts_only_workers_that_accept_work() {
        let worker = |alive, draining, saturation_per_mille| NodeSummary {
            alive,
            draining,
            capacity: Some(Capacity {
                total_mib: 100,
                used_mib: 5,
                charged_mib: 10,
                reserved_mib: 20,
                free_mib: 70,
                saturation_per_mille,
            }),
            ..NodeSummary::default()
        };
        let nodes = [
            worker(false, false, 0),
            worker(true, true, 0),
            worker(true, false, 300),
            worker(true, false, 900),
        ];
        assert_eq!(Capacity::for_cluster(&nodes[..2]), None);
        assert_eq!(
            Capacity::for_cluster(&nodes).unwrap().to_string(),
            "saturation 60 %; of 200 MB, 20 are charged (10 used), 40 reserved and 140 free"
        );
    }
}
