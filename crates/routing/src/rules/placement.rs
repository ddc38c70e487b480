//! Chooses the worker that starts a new sandbox. Warm sandboxes are chosen in `choice`.

use std::cmp::Reverse;

use hearth_core::ids::NodeId;

/// A worker's capacity for a cold start of one function version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StartCapacity {
    pub(crate) worker: NodeId,
    /// The memory that is not reserved for any sandbox, minus that of starts requested since the
    /// worker's report, in MB.
    pub(crate) free_memory_mib: u64,
    /// Memory of idle sandboxes, which are evicted to make room for a start, MB.
    pub(crate) idle_memory_mib: u64,
    /// The number of sandboxes that the worker can start without queueing, minus the starts
    /// requested since its report.
    pub(crate) start_budget: u32,
    /// Whether the worker has the code unpacked.
    pub(crate) code_cached: bool,
    /// Whether the worker is finishing its work and accepts no more.
    pub(crate) draining: bool,
    /// Whether the worker reports that its disk stalls: a start there hangs.
    pub(crate) disk_stalls: bool,
}

impl StartCapacity {
    /// Returns the memory available for a new sandbox: the free memory plus that of idle sandboxes,
    /// which can be evicted.
    fn memory_mib(&self) -> u64 {
        self.free_memory_mib.saturating_add(self.idle_memory_mib)
    }
}

/// The granularity at which workers' memory is compared, in MB. It is coarse so that a worker with
/// the code cached wins against one with only slightly more memory. The step equals four sandboxes
/// of the smallest size.
const MEMORY_STEP_MIB: u64 = 512;

/// Returns the worker that should start a sandbox of `memory_mib`, or `None` when no worker can
/// now. Workers where no idle sandbox has to be evicted come first. Then the order is: most memory
/// in coarse steps, code unpacked, larger start budget, lowest id.
pub(crate) fn place(rooms: &[StartCapacity], memory_mib: u32) -> Option<NodeId> {
    let needed = u64::from(memory_mib);
    rooms
        .iter()
        .filter(|r| !r.draining && r.start_budget > 0 && r.memory_mib() >= needed)
        .max_by_key(|r| {
            let is_free = r.free_memory_mib >= needed;
            let memory = if is_free {
                r.free_memory_mib
            } else {
                r.memory_mib()
            };
            let steps = memory / MEMORY_STEP_MIB;
            (
                is_free,
                steps,
                r.code_cached,
                r.start_budget,
                Reverse(r.worker),
            )
        })
        .map(|r| r.worker)
}

/// Returns the workers with stalling disks, if another worker has memory for a sandbox of
/// `memory_mib`. They get no start requests, and starts in progress there are not awaited. If no
/// other worker has memory, they are treated like the rest.
pub(crate) fn stalled(rooms: &[StartCapacity], memory_mib: u32) -> Vec<NodeId> {
    let needed = u64::from(memory_mib);
    let mut others = rooms.iter().filter(|r| !r.disk_stalls);
    if !others.any(|r| !r.draining && r.memory_mib() >= needed) {
        return Vec::new();
    }
    let stalled = rooms.iter().filter(|r| r.disk_stalls);
    stalled.map(|r| r.worker).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn with_free_memory(id: u64, free_memory_mib: u64) -> StartCapacity {
        StartCapacity {
            worker: NodeId(id),
            free_memory_mib,
            idle_memory_mib: 0,
            start_budget: 4,
            code_cached: false,
            draining: false,
            disk_stalls: false,
        }
    }

    #[test]
    fn table_of_choices() {
        let cached = |r: StartCapacity| StartCapacity {
            code_cached: true,
            ..r
        };
        let budget = |r: StartCapacity, start_budget| StartCapacity { start_budget, ..r };
        let idle = |r: StartCapacity, idle_memory_mib| StartCapacity {
            idle_memory_mib,
            ..r
        };
        let draining = |r: StartCapacity| StartCapacity {
            draining: true,
            ..r
        };
        let table = [
            ("nobody", vec![], None),
            (
                "most memory",
                vec![with_free_memory(1, 2_048), with_free_memory(2, 8_192)],
                Some(2),
            ),
            ("too little memory", vec![with_free_memory(1, 127)], None),
            ("exactly enough", vec![with_free_memory(1, 128)], Some(1)),
            (
                "idle ones give way",
                vec![idle(with_free_memory(1, 64), 64)],
                Some(1),
            ),
            (
                "not enough gives way",
                vec![idle(with_free_memory(1, 64), 63)],
                None,
            ),
            (
                "none gives way without need",
                vec![
                    idle(with_free_memory(1, 127), 8_192),
                    with_free_memory(2, 128),
                ],
                Some(2),
            ),
            (
                "no start budget",
                vec![
                    budget(with_free_memory(1, 8_192), 0),
                    with_free_memory(2, 1_024),
                ],
                Some(2),
            ),
            ("draining", vec![draining(with_free_memory(1, 8_192))], None),
            (
                "code at hand on a tie",
                vec![
                    with_free_memory(1, 8_200),
                    cached(with_free_memory(2, 8_192)),
                ],
                Some(2),
            ),
            (
                "code is not worth a full host",
                vec![with_free_memory(1, 8_192), cached(with_free_memory(2, 512))],
                Some(1),
            ),
            (
                "budget on a tie",
                vec![
                    budget(with_free_memory(1, 1_024), 1),
                    with_free_memory(2, 1_024),
                ],
                Some(2),
            ),
            (
                "lowest id at last",
                vec![with_free_memory(2, 1_024), with_free_memory(1, 1_024)],
                Some(1),
            ),
        ];
        for (name, rooms, expected) in table {
            assert_eq!(place(&rooms, 128).map(|w| w.0), expected, "{name}");
        }
    }

    #[test]
    fn workers_whose_disks_stall_are_spared_as_long_as_another_has_memory() {
        let stalls = |id| StartCapacity {
            disk_stalls: true,
            ..with_free_memory(id, 8_192)
        };
        let slow = StartCapacity {
            start_budget: 0,
            ..with_free_memory(3, 128)
        };
        let leaving = StartCapacity {
            draining: true,
            ..with_free_memory(3, 8_192)
        };
        let table = [
            (
                "none stalls",
                vec![with_free_memory(1, 128), with_free_memory(3, 128)],
                vec![],
            ),
            (
                "another has room",
                vec![stalls(1), with_free_memory(3, 128)],
                vec![NodeId(1)],
            ),
            ("or will have soon", vec![stalls(1), slow], vec![NodeId(1)]),
            (
                "another is full",
                vec![stalls(1), with_free_memory(3, 127)],
                vec![],
            ),
            ("another drains", vec![stalls(1), leaving], vec![]),
            ("all stall", vec![stalls(1), stalls(2)], vec![]),
        ];
        for (name, rooms, expected) in table {
            assert_eq!(stalled(&rooms, 128), expected, "{name}");
        }
    }

    proptest! {
        #[test]
        fn order_of_candidates_does_not_matter(
            memories in prop::collection::vec(0_u64..4_096, 1..10), turn in 0_usize..10,
        ) {
            let mut rooms: Vec<StartCapacity> = (0..).zip(&memories).map(|(id, m)| with_free_memory(id, *m)).collect();
            let before = place(&rooms, 256);
            let turn = turn % rooms.len();
            rooms.rotate_left(turn);
            prop_assert_eq!(place(&rooms, 256), before);
            prop_assert_eq!(before.is_some(), memories.iter().any(|m| *m >= 256));
        }
    }
}
