//! Decides which workers hold memory back for the reserved concurrency of which functions
//! (ADR 63). The plan depends only on its arguments, so a new leader computes the same one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use hearth_core::capacity::UnbackedReservation;
use hearth_core::function::{Function, State};
use hearth_core::ids::{AccountId, NodeId, Version};
use hearth_core::name::FunctionName;
use hearth_core::provider::{Labels, WorkerPlacement};
use hearth_core::rendezvous::WorkerRanking;

/// The most sandboxes that are reserved on one worker: half of those that it can run. This also
/// limits the steps of a plan and the size of an order.
const SANDBOXES_PER_WORKER_MAX: u32 = 1_024;

pub(crate) type FunctionKey = (AccountId, FunctionName);

/// The sandboxes that a function's reserved concurrency needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Demand {
    sandboxes: u32,
    memory_mib: u32,
    runtime: Option<String>,
    placement: Option<WorkerPlacement>,
    /// The largest charge of one sandbox that a worker reports.
    pub(crate) measured_mib: Option<u32>,
}

impl Demand {
    /// Returns `None` if the function needs no reservation. Provisioned concurrency needs none,
    /// because its sandboxes exist. The size is the largest of `$LATEST`, `$LATEST.PUBLISHED` and the
    /// aliases' versions, and the number of slots the smallest.
    pub(crate) fn for_function(function: &Function) -> Option<Self> {
        let reserved = u64::from(function.reserved_concurrency?);
        let invocations =
            u32::try_from(reserved.saturating_sub(function.provisioned_total())).ok()?;
        let latest = function.serving.as_ref().unwrap_or(&function.latest);
        let aliased = function.aliases.values().flat_map(|alias| {
            let weighted = alias.weights.keys().copied().map(Version::Number);
            weighted.chain([alias.version])
        });
        let named = aliased.chain([Version::LATEST_PUBLISHED]);
        let others = named.filter_map(|version| function.version(version));
        let (memory_mib, slots) =
            others
                .chain([latest])
                .fold((0, u32::MAX), |(mib, slots), one| {
                    let config = &one.config;
                    (
                        config.memory_mib.max(mib),
                        config.sandbox_size().slots.min(slots),
                    )
                });
        let sandboxes = invocations.div_ceil(slots);
        (sandboxes > 0 && !matches!(function.state, State::Failed(_))).then(|| Self {
            sandboxes,
            memory_mib,
            runtime: latest.config.effective_runtime().map(str::to_owned),
            placement: Some(function.placement(latest)),
            measured_mib: None,
        })
    }

    fn sandbox_mib(&self) -> u32 {
        self.measured_mib.unwrap_or(self.memory_mib)
    }

    fn may_run_on(&self, host: &Host) -> bool {
        let runtime = self.runtime.as_ref();
        host.memory_mib >= u64::from(self.memory_mib)
            && runtime.is_none_or(|runtime| host.runtimes.contains(runtime))
            && WorkerPlacement::allows(self.placement.as_ref(), &host.labels)
    }
}

/// A worker that accepts work.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) worker: NodeId,
    pub(crate) memory_mib: u64,
    /// The memory that provisioned concurrency leaves.
    pub(crate) unprovisioned_mib: u64,
    pub(crate) runtimes: Vec<String>,
    pub(crate) labels: Labels,
}

/// The memory that one worker holds back for one function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reservation {
    pub(crate) function: FunctionKey,
    pub(crate) sandboxes: u32,
    pub(crate) sandbox_mib: u32,
}

/// The result of [`plan`]. Its lists are sorted by account and function.
#[derive(Debug, Default)]
pub(crate) struct ReservationPlan {
    pub(crate) by_worker: BTreeMap<NodeId, Vec<Reservation>>,
    pub(crate) unbacked: Vec<UnbackedReservation>,
}

/// Divides half of each worker's memory max-min fairly, by progressive filling. The next sandbox
/// goes to the account that then holds the least memory, and there to the function that does.
pub(crate) fn plan(demands: &BTreeMap<FunctionKey, Demand>, hosts: &[Host]) -> ReservationPlan {
    let mut budgets: Vec<_> = hosts.iter().map(Budget::new).collect();
    let allocation = |(key, demand)| Allocation::new(key, demand);
    let mut functions: Vec<_> = demands.iter().map(allocation).collect();
    let accounts = functions.chunk_by_mut(|a, b| a.key.0 == b.key.0);
    let mut accounts: Vec<_> = accounts.map(AccountShare::new).collect();
    let turn = |index, account: &AccountShare<'_, '_>| Some(Reverse((account.next_mib()?, index)));
    let turns = accounts.iter().enumerate();
    let mut turns: TurnQueue = turns.filter_map(|(index, a)| turn(index, a)).collect();
    while let Some(Reverse((_, index))) = turns.pop() {
        accounts[index].add_sandbox(&mut budgets);
        turns.extend(turn(index, &accounts[index]));
    }
    let mut plan = ReservationPlan::default();
    for function in functions {
        function.add_to(&mut plan, hosts);
    }
    plan
}

/// Returns the shortest time until the next plan. A plan weighs each worker for each function, so
/// this keeps its share of the leader's CPU small however often the inputs change.
pub(crate) fn pause_ms(functions: usize, workers: usize) -> u64 {
    /// The other work for one function, as a number of weights.
    const OVERHEAD: u64 = 500;
    const WEIGHTS_PER_MS: u64 = 1_000;
    const PAUSE_MAX_MS: u64 = 30_000;
    (functions as u64 * (workers as u64 + OVERHEAD) / WEIGHTS_PER_MS).min(PAUSE_MAX_MS)
}

/// Indexes, in the order of the memory that each would hold with one more sandbox.
type TurnQueue = BinaryHeap<Reverse<(u64, usize)>>;

/// The part of a worker that can still be reserved.
struct Budget<'a> {
    host: &'a Host,
    mib: u64,
    sandboxes: u32,
}

impl<'a> Budget<'a> {
    fn new(host: &'a Host) -> Self {
        Self {
            host,
            mib: (host.memory_mib / 2).min(host.unprovisioned_mib),
            sandboxes: SANDBOXES_PER_WORKER_MAX,
        }
    }

    fn fits(&self, mib: u64) -> bool {
        self.mib >= mib && self.sandboxes > 0
    }
}

/// The functions of one account, and the memory that they hold so far.
struct AccountShare<'a, 'b> {
    functions: &'b mut [Allocation<'a>],
    turns: TurnQueue,
    held_mib: u64,
}

impl<'a, 'b> AccountShare<'a, 'b> {
    fn new(functions: &'b mut [Allocation<'a>]) -> Self {
        let sizes = functions.iter().map(|function| function.sandbox_mib);
        Self {
            turns: sizes.zip(0..).map(Reverse).collect(),
            functions,
            held_mib: 0,
        }
    }

    fn next_mib(&self) -> Option<u64> {
        let Reverse((_, index)) = self.turns.peek()?;
        Some(self.held_mib + self.functions[*index].sandbox_mib)
    }

    /// Serves the next function. One that is complete, or fits nowhere, gets no further turn.
    fn add_sandbox(&mut self, budgets: &mut [Budget<'_>]) {
        let Some(Reverse((mib, index))) = self.turns.pop() else {
            return;
        };
        let function = &mut self.functions[index];
        let Some(host) = function.next_host(budgets) else {
            return;
        };
        budgets[host].mib -= function.sandbox_mib;
        budgets[host].sandboxes -= 1;
        self.held_mib += function.sandbox_mib;
        function.hosts.push(host);
        if function.hosts.len() < function.demand.sandboxes as usize {
            self.turns
                .push(Reverse((mib + function.sandbox_mib, index)));
        }
    }
}

/// The sandboxes that one function has so far.
struct Allocation<'a> {
    key: &'a FunctionKey,
    demand: &'a Demand,
    sandbox_mib: u64,
    /// The index of each sandbox's host. Equal ones are adjacent, because budgets only shrink.
    hosts: Vec<usize>,
}

impl<'a> Allocation<'a> {
    fn new(key: &'a FunctionKey, demand: &'a Demand) -> Self {
        Self {
            key,
            demand,
            sandbox_mib: demand.sandbox_mib().into(),
            hosts: Vec::new(),
        }
    }

    /// Returns the first host in the function's rendezvous order that can hold one more sandbox.
    fn next_host(&self, budgets: &[Budget<'_>]) -> Option<usize> {
        let current = self.hosts.last().copied();
        if current.is_some_and(|host| budgets[host].fits(self.sandbox_mib)) {
            return current;
        }
        let ranking = WorkerRanking::new(&self.key.0, &self.key.1);
        let mut best = None;
        for (index, budget) in budgets.iter().enumerate() {
            let rank = Some((ranking.weight(budget.host.worker), index));
            // The weight is compared first, so that only a few hosts need the slower checks.
            if rank > best && budget.fits(self.sandbox_mib) && self.demand.may_run_on(budget.host) {
                best = rank;
            }
        }
        best.map(|(_, index)| index)
    }

    fn add_to(self, plan: &mut ReservationPlan, hosts: &[Host]) {
        let count = |sandboxes: &[usize]| u32::try_from(sandboxes.len()).unwrap_or(u32::MAX);
        let sandbox_mib = self.demand.sandbox_mib();
        for run in self.hosts.chunk_by(|a, b| a == b) {
            let list = plan.by_worker.entry(hosts[run[0]].worker).or_default();
            list.push(Reservation {
                function: self.key.clone(),
                sandboxes: count(run),
                sandbox_mib,
            });
        }
        if count(&self.hosts) < self.demand.sandboxes {
            plan.unbacked.push(UnbackedReservation {
                account: self.key.0.clone(),
                function: self.key.1.clone(),
                requested: self.demand.sandboxes,
                backed: count(&self.hosts),
                sandbox_mib,
                is_measured: self.demand.measured_mib.is_some(),
                has_worker: hosts.iter().any(|host| self.demand.may_run_on(host)),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::provider::Selector;
    use proptest::prelude::*;

    use super::*;

    fn demand(account: u8, name: &str, sandboxes: u32, memory_mib: u32) -> (FunctionKey, Demand) {
        let demand = Demand {
            sandboxes,
            memory_mib,
            runtime: None,
            placement: None,
            measured_mib: None,
        };
        let account = format!("{account:012}").parse().unwrap();
        ((account, name.parse().unwrap()), demand)
    }

    fn hosts(sizes: &[u64]) -> Vec<Host> {
        let host = |(id, &memory_mib)| Host {
            worker: NodeId(id),
            memory_mib,
            unprovisioned_mib: memory_mib,
            runtimes: Vec::new(),
            labels: Labels::new(),
        };
        (1..).zip(sizes).map(host).collect()
    }

    fn backed(plan: &ReservationPlan, name: &str) -> u32 {
        let all = plan.by_worker.values().flatten();
        let own = all.filter(|one| one.function.1.as_str() == name);
        own.map(|one| one.sandboxes).sum()
    }

    #[test]
    fn workers_are_filled_to_half_in_rendezvous_order() {
        let (key, demand) = demand(1, "f", 7, 100);
        let mut order = [1, 2, 3, 4].map(NodeId);
        order.sort_by_key(|id| Reverse(WorkerRanking::new(&key.0, &key.1).weight(*id)));
        let plan = plan(&[(key, demand)].into(), &hosts(&[1_000; 4]));
        let counts = order.map(|id| plan.by_worker.get(&id).map(|list| list[0].sandboxes));
        assert_eq!(counts, [Some(5), Some(2), None, None]);
    }

    #[test]
    fn scarce_memory_is_divided_between_accounts_and_then_functions() {
        let demands = [
            demand(1, "a", u32::MAX, 100),
            demand(1, "b", 900, 200),
            demand(2, "c", 900, 100),
            demand(3, "small", 2, 100),
            demand(0, "huge", 1, 1_800),
        ];
        let plan = plan(&demands.into(), &hosts(&[3_600]));
        let counts = ["a", "b", "c", "small", "huge"].map(|name| backed(&plan, name));
        assert_eq!(counts, [4, 2, 8, 2, 0]);
    }

    #[test]
    fn provisioned_memory_and_the_limit_of_sandboxes_are_respected() {
        let mut hosts = hosts(&[1 << 30]);
        let demands = [demand(1, "f", u32::MAX, 100)].into();
        assert_eq!(
            backed(&plan(&demands, &hosts), "f"),
            SANDBOXES_PER_WORKER_MAX
        );
        hosts[0].unprovisioned_mib = 250;
        assert_eq!(backed(&plan(&demands, &hosts), "f"), 2);
    }

    #[test]
    fn a_worker_needs_the_runtime_the_labels_and_the_memory_size() {
        let labels = Labels::from([("gpu".to_owned(), "yes".to_owned())]);
        let mut hosts = hosts(&[1_000, 1_000, 200, 1_000]);
        for host in &mut hosts {
            host.runtimes.push("java25".to_owned());
            host.labels.clone_from(&labels);
        }
        hosts[0].runtimes.clear();
        hosts[1].labels.clear();
        let (key, mut demand) = demand(1, "f", 100, 512);
        demand.measured_mib = Some(50);
        demand.runtime = Some("java25".to_owned());
        demand.placement = Some(WorkerPlacement {
            provider: String::new(),
            selector: Selector {
                labels,
                ..Selector::default()
            },
        });
        let demands = [(key, demand)].into();
        assert!(!plan(&demands, &hosts[..3]).unbacked[0].has_worker);
        let plan = plan(&demands, &hosts);
        assert_eq!(Vec::from_iter(plan.by_worker.keys()), [&NodeId(4)]);
        assert!(plan.unbacked[0].advice().contains("at least 9000 MB"));
    }

    proptest! {
        #[test]
        fn a_reservation_is_backed_or_reported_and_fits_nowhere(
            sizes in prop::collection::vec(0..8_000_u64, 0..6),
            functions in prop::collection::vec((0..3_u8, 1..20_u32, 1..2_000_u32), 0..10),
        ) {
            let demands = functions.iter().enumerate();
            let demands = demands.map(|(n, f)| demand(f.0, &format!("f{n}"), f.1, f.2)).collect();
            let hosts = hosts(&sizes);
            let plan = plan(&demands, &hosts);
            for host in &hosts {
                let list = plan.by_worker.get(&host.worker).map_or(&[][..], Vec::as_slice);
                prop_assert!(list.is_sorted_by(|a, b| a.function < b.function));
                let held: u64 = list.iter().map(|r| u64::from(r.sandboxes * r.sandbox_mib)).sum();
                prop_assert!(held <= host.memory_mib / 2);
                let left = host.memory_mib / 2 - held;
                prop_assert!(plan.unbacked.iter().all(|one| u64::from(one.sandbox_mib) > left));
            }
            for ((_, name), demand) in &demands {
                let reported = plan.unbacked.iter().find(|one| one.function == *name);
                let expected = reported.map_or(demand.sandboxes, |one| one.backed);
                prop_assert_eq!(backed(&plan, name.as_str()), expected);
            }
        }
    }
}
