//! Spreads provisioned concurrency over workers, and computes its status. Granting a worker permits
//! of a version's provisioned pool also tells it to keep that many sandboxes ready.
//! `hearth_core::permits` decides which workers get the grants.

use std::collections::BTreeMap;

use hearth_core::function::Function;
use hearth_core::ids::{AccountId, MonotonicMs, NodeId, PoolKey, Version};
use hearth_core::name::FunctionName;
use hearth_core::permits::{GrantChange, LeaderPermits, ProvisionHost};
use hearth_core::provider::WorkerPlacement;
use hearth_core::versions::ProvisionedStatus;

use super::observed::ObservedWorkers;
use crate::leader::LeaderTerm;
use crate::state::State;

/// Each pool that could not be placed adds this much to the pause before the next search for
/// workers. The pause grows because each pool's search examines all workers.
const UNPLACED_EACH_MS: u64 = 4;
/// Minimum pause between two searches for workers for unplaced pools. Searching more often would
/// gain little, because workers report their memory only twice a second.
const UNPLACED_MIN_MS: u64 = 250;

fn is_check_due(unplaced: usize, checked_ago_ms: u64) -> bool {
    let each_ms = UNPLACED_EACH_MS.saturating_mul(unplaced as u64);
    unplaced == 0 || checked_ago_ms >= each_ms.max(UNPLACED_MIN_MS)
}

/// The requirements of a version with a provisioned pool.
#[derive(Clone, Debug)]
struct VersionRequirements {
    runtime: Option<String>,
    memory_mib: u32,
    placement: Option<WorkerPlacement>,
}

fn needs(state: &State, pool: &PoolKey) -> Option<VersionRequirements> {
    let function = state
        .functions
        .function(&pool.account, pool.function.as_ref()?)?;
    let version = function.version(Version::Number(pool.provisioned?))?;
    Some(VersionRequirements {
        runtime: version.config.effective_runtime().map(str::to_owned),
        memory_mib: version.config.memory_mib,
        placement: Some(function.placement(version)),
    })
}

/// Memory of a worker that is not committed to any sandbox, MB.
#[derive(Clone, Copy, Debug, Default)]
struct AvailableMemory {
    /// Memory that no sandbox uses, not even an idle one.
    free_mib: u64,
    /// Free memory, plus the memory that the worker could reclaim from idle and running sandboxes
    /// that are not provisioned.
    whole_mib: u64,
}

/// Returns the available memory of every worker, minus the current and pending provisioned shares.
fn available_memory(
    state: &State,
    observed: &ObservedWorkers,
    since: MonotonicMs,
) -> BTreeMap<NodeId, AvailableMemory> {
    let mut rooms: BTreeMap<NodeId, AvailableMemory> = observed
        .available(since)
        .map(|(id, worker)| {
            let capacity = AvailableMemory {
                free_mib: worker.free_memory_mib,
                whole_mib: worker.memory_mib,
            };
            (id, capacity)
        })
        .collect();
    let table = state.grants.table();
    for pool in table.provisioned() {
        let Some(needs) = needs(state, pool) else {
            continue;
        };
        let memory_mib = u64::from(needs.memory_mib);
        for (worker, granted) in table.shares(pool) {
            let provisioned = observed.worker(worker).and_then(|w| w.kept.get(pool));
            let there =
                provisioned.map_or(0, |provisioned| provisioned.ready + provisioned.starting);
            let coming = u64::from(granted.n.saturating_sub(there)) * memory_mib;
            if let Some(capacity) = rooms.get_mut(&worker) {
                capacity.free_mib = capacity.free_mib.saturating_sub(coming);
                let all = u64::from(granted.n) * memory_mib;
                capacity.whole_mib = capacity.whole_mib.saturating_sub(all);
            }
        }
    }
    rooms
}

/// Returns the memory that provisioned concurrency leaves on each worker that accepts work, MB.
pub(crate) fn unprovisioned_memory(
    state: &State,
    observed: &ObservedWorkers,
    since: MonotonicMs,
) -> BTreeMap<NodeId, u64> {
    let all = available_memory(state, observed, since).into_iter();
    all.map(|(id, memory)| (id, memory.whole_mib)).collect()
}

/// Returns the workers that could run a version, with the available memory that `available_mib` gives.
fn hosts(
    observed: &ObservedWorkers,
    rooms: &BTreeMap<NodeId, AvailableMemory>,
    needs: &VersionRequirements,
    available_mib: impl Fn(&AvailableMemory) -> u64,
) -> Vec<ProvisionHost> {
    let runtime = needs.runtime.as_ref();
    let suitable = rooms.iter().filter_map(|(id, capacity)| {
        let worker = observed.worker(*id)?;
        let has_runtime = runtime.is_none_or(|runtime| worker.runtimes.names.contains(runtime));
        let suits = has_runtime && worker.matches_placement(needs.placement.as_ref());
        suits.then(|| ProvisionHost {
            worker: *id,
            incarnation: worker.incarnation,
            available_mib: available_mib(capacity),
        })
    });
    suitable.collect()
}

/// Returns the candidate workers for the unplaced part of a provisioned pool, chosen by free
/// memory. If no worker has enough, memory that could be reclaimed from other sandboxes counts too.
/// A worker that failed to create its sandboxes is chosen only if no other worker can take them.
fn hosts_for_more(
    observed: &ObservedWorkers,
    rooms: &BTreeMap<NodeId, AvailableMemory>,
    pool: &PoolKey,
    needs: &VersionRequirements,
) -> Vec<ProvisionHost> {
    let has_capacity = |host: &ProvisionHost| host.available_mib >= u64::from(needs.memory_mib);
    let free = hosts(observed, rooms, needs, |capacity| capacity.free_mib);
    if free.iter().any(has_capacity) {
        return free;
    }
    let mut whole = hosts(observed, rooms, needs, |capacity| capacity.whole_mib);
    let has_failed = |host: &ProvisionHost| {
        let worker = observed.worker(host.worker);
        let provisioned = worker.and_then(|worker| worker.kept.get(pool));
        provisioned.is_some_and(|provisioned| provisioned.failure.is_some())
    };
    if whole
        .iter()
        .any(|host| has_capacity(host) && !has_failed(host))
    {
        whole.retain(|host| !has_failed(host));
    }
    whole
}

/// Plans to move provisioned concurrency away from workers on which its version may no longer run,
/// and to even out its spread. For the latter, sandboxes move only to workers with free memory.
/// Otherwise a ready sandbox might be terminated for a new one that does not fit.
fn plan_rebalance(
    state: &State,
    observed: &ObservedWorkers,
    permits: &mut LeaderPermits,
    since: MonotonicMs,
    now: MonotonicMs,
) {
    let table = state.grants.table();
    let rooms = available_memory(state, observed, since);
    for pool in table.provisioned() {
        if let Some(needs) = needs(state, pool) {
            let placement = needs.placement.as_ref();
            // A disconnected worker keeps its share, because its labels are unknown.
            let may_stay = |id| {
                observed
                    .worker(id)
                    .is_none_or(|worker| worker.matches_placement(placement))
            };
            permits.plan_leave(table, pool, may_stay, now);
            // Rebalance only if some worker has more than one sandbox. Otherwise the spread is
            // already as even as possible.
            let may_move = table.shares(pool).any(|(_, granted)| granted.n > 1);
            let hosts = if may_move {
                hosts(observed, &rooms, &needs, |capacity| capacity.free_mib)
            } else {
                Vec::new()
            };
            permits.plan_rebalance(table, pool, needs.memory_mib, &hosts, now);
        }
    }
}

/// Returns the reason why none of the connected workers can take any sandbox of a provisioned pool.
fn unplaced_reason(
    needs: &VersionRequirements,
    hosts: &[ProvisionHost],
    observed: &ObservedWorkers,
    since: MonotonicMs,
) -> String {
    let placement = needs.placement.as_ref();
    let mut available = observed.available(since);
    let is_anyone_in = available.any(|(_, worker)| worker.matches_placement(placement));
    if let Some(placement) = placement.filter(|_| !is_anyone_in)
        && (placement.is_constrained() || observed.available(since).next().is_some())
    {
        return placement.no_workers_message();
    }
    if hosts.is_empty() {
        let runtime = needs.runtime.as_deref().unwrap_or_default();
        return format!("No worker has the runtime {runtime}.");
    }
    format!(
        "No worker has {} MB of memory for another sandbox.",
        needs.memory_mib
    )
}

/// Returns the status of a version's provisioned concurrency. Sandboxes on workers where the
/// version may not run any more do not count.
fn status(
    state: &State,
    observed: &ObservedWorkers,
    pool: &PoolKey,
    since: MonotonicMs,
) -> ProvisionedStatus {
    let needs = needs(state, pool);
    let placement = needs.as_ref().and_then(|needs| needs.placement.as_ref());
    let mut status = ProvisionedStatus {
        allocated: 0,
        available: 0,
        failure: None,
    };
    for (id, granted) in state.grants.table().shares(pool) {
        let reported = observed.worker(id).filter(|w| w.last_heard >= since);
        let Some(worker) = reported.filter(|worker| worker.matches_placement(placement)) else {
            continue;
        };
        if let Some(provisioned) = worker.kept.get(pool) {
            let ready = provisioned.ready.min(granted.n);
            status.available = status.available.saturating_add(ready);
            status.failure = status.failure.or_else(|| provisioned.failure.clone());
        }
    }
    // Report as allocated only the sandboxes that have completed their init phase, as AWS does. A
    // grant alone is only the order to create them.
    status.allocated = status.available;
    status
}

impl LeaderTerm {
    /// Grants the unassigned part of provisioned pools to workers.
    pub(super) fn provision(&mut self) {
        // Wait while a restarted worker's session is about to start, so that it gets back the
        // shares of its previous incarnation before other workers take them.
        if self.is_worker_registering() {
            return;
        }
        let now = self.now();
        let since = self.heard_since(now);
        let (permits, observed) = (&mut self.permits, &self.observed);
        let known = std::mem::take(&mut self.without_worker.pools);
        let is_due = is_check_due(known.len(), now.since(self.without_worker.searched_at));
        if is_due {
            self.without_worker.searched_at = now;
        }
        let mut unplaced = BTreeMap::new();
        let changes = self.deps.consensus.read(|m| {
            let state = m.state();
            let table = state.grants.table();
            let mut free = table.unprovisioned();
            if !is_due {
                let waits = free.iter().filter_map(|pool| known.get_key_value(*pool));
                unplaced.extend(waits.map(|(pool, why)| (pool.clone(), why.clone())));
                free.retain(|pool| !known.contains_key(*pool));
            }
            if free.is_empty() {
                return Vec::new();
            }
            let mut rooms = available_memory(state, observed, since);
            let mut all = Vec::new();
            for pool in free {
                let Some(needs) = needs(state, pool) else {
                    continue;
                };
                let mut hosts = hosts_for_more(observed, &rooms, pool, &needs);
                let before = hosts.clone();
                let changes =
                    permits.plan_provision(table, pool, needs.memory_mib, &mut hosts, now);
                for (worker, _) in changes.iter().map(GrantChange::key) {
                    let available_mib = |hosts: &[ProvisionHost]| {
                        let host = hosts.iter().find(|host| host.worker == worker);
                        host.map_or(0, |host| host.available_mib)
                    };
                    let taken = available_mib(&before).saturating_sub(available_mib(&hosts));
                    if let Some(capacity) = rooms.get_mut(&worker) {
                        capacity.free_mib = capacity.free_mib.saturating_sub(taken);
                        capacity.whole_mib = capacity.whole_mib.saturating_sub(taken);
                    }
                }
                let has_capacity =
                    |host: &ProvisionHost| host.available_mib >= u64::from(needs.memory_mib);
                if changes.is_empty() && !rooms.is_empty() && !before.iter().any(has_capacity) {
                    unplaced.insert(
                        pool.clone(),
                        unplaced_reason(&needs, &before, observed, since),
                    );
                }
                all.extend(changes);
            }
            all
        });
        self.without_worker.pools = unplaced;
        if !changes.is_empty() {
            let shares: Vec<String> = changes.iter().map(shown).collect();
            tracing::info!(?shares, "provisioned concurrency was assigned to workers");
        }
        self.push_urgent(changes);
    }

    /// Rebalances provisioned concurrency that is spread unevenly over workers. The resulting
    /// reductions of shares are planned together with all other reductions.
    pub(crate) fn rebalance(&mut self) {
        let now = self.now();
        let since = self.heard_since(now);
        let (permits, observed) = (&mut self.permits, &self.observed);
        self.deps
            .consensus
            .read(|m| plan_rebalance(m.state(), observed, permits, since, now));
    }

    /// Returns the status of a function's provisioned concurrency, by version.
    pub(crate) fn provisioned_status(
        &self,
        account: &AccountId,
        name: &FunctionName,
    ) -> BTreeMap<u64, ProvisionedStatus> {
        let since = self.heard_since(self.now());
        self.deps.consensus.read(|m| {
            let state = m.state();
            let function = state.functions.function(account, name);
            let pending = function.map_or_else(BTreeMap::new, Function::provisioned_by_version);
            let of = |version: u64| {
                let pool = PoolKey::provisioned(account, name, version);
                let mut status = status(state, &self.observed, &pool, since);
                if status.failure.is_none() {
                    status.failure = self.without_worker.pools.get(&pool).cloned();
                }
                (version, status)
            };
            pending.into_keys().map(of).collect()
        })
    }
}

fn shown(change: &GrantChange) -> String {
    let (worker, pool) = change.key();
    match change {
        GrantChange::Grow { n, .. } => format!("{pool}: {n} on {worker}"),
        GrantChange::Shrink { .. } | GrantChange::Reclaim { .. } => format!("{pool} on {worker}"),
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the spread and the status of provisioned concurrency, with synthetic states and
    //! reports.

    use hearth_core::control::VersionChange;
    use hearth_core::ids::{Incarnation, UnixMs};
    use hearth_core::permits::{GrantTable, PermitAction, PermitTiming, Renewal};
    use hearth_core::provider::{Labels, Selector, WorkerPlacement, provider_arn};

    use super::*;
    use crate::reconcile::observed::{ObservedWorker, ProvisionedSandboxes};
    use crate::state::command::{Command, Registration};
    use crate::state::tests::history;

    const INCARNATION: Incarnation = Incarnation(1);

    fn pool() -> PoolKey {
        let (account, name) = ("123456789012".parse().unwrap(), "f".parse().unwrap());
        PoolKey::provisioned(&account, &name, 1)
    }

    fn change(change: VersionChange) -> Command {
        Command::ChangeVersions {
            account: pool().account,
            name: pool().function.unwrap(),
            change: Box::new(change),
            revision_id: "r-version".into(),
            latest_revision_id: "r-latest".into(),
            at: UnixMs(9),
        }
    }

    /// The placement of functions whose provider selects workers with these labels.
    fn placement(labels: Labels) -> WorkerPlacement {
        WorkerPlacement {
            provider: provider_arn("us-east-1", &pool().account, "p"),
            selector: Selector {
                labels,
                ..Selector::default()
            },
        }
    }

    fn register(id: u64) -> Command {
        Command::RegisterWorker {
            worker: NodeId(id),
            registration: Registration {
                incarnation: INCARNATION,
                addr: format!("worker-{id}:9000"),
                memory_mib: 1_000,
                runtimes: Vec::new(),
                labels: BTreeMap::new(),
            },
        }
    }

    /// Returns a state with two workers. The first has both provisioned sandboxes of a version with
    /// 128 MB. Its capacity provider selects any worker.
    fn state() -> State {
        let mut commands = history();
        // Keep only the commands that create the function `f`.
        commands.truncate(3);
        if let Command::CreateFunction { config, .. } = &mut commands[1] {
            config.placement = Some(Box::new(placement(Labels::new())));
        }
        commands.extend([
            change(VersionChange::Publish {
                code_sha256: None,
                description: None,
                revision_id: None,
            }),
            change(VersionChange::PutProvisioned {
                qualifier: "1".parse().unwrap(),
                requested: 2,
            }),
            register(1),
            register(2),
            Command::ChangeGrants {
                term: 0,
                changes: vec![GrantChange::Grow {
                    worker: NodeId(1),
                    pool: pool(),
                    n: 2,
                    incarnation: INCARNATION,
                }],
            },
        ]);
        let mut state = State::default();
        for (index, command) in (1..).zip(&commands) {
            state.apply(index, command);
        }
        assert_eq!(state.grants.table().granted_sum(&pool()), 2);
        state
    }

    fn worker(free_memory_mib: u64, ready: u32, failure: Option<&str>) -> ObservedWorker {
        let provisioned = ProvisionedSandboxes {
            ready,
            starting: 0,
            failure: failure.map(str::to_owned),
        };
        ObservedWorker {
            incarnation: INCARNATION,
            memory_mib: 1_000,
            free_memory_mib,
            sandboxes: 7,
            runtimes: hearth_core::runtime::WorkerRuntimes::default(),
            labels: Labels::new(),
            draining: false,
            drain_sent: None,
            last_heard: MonotonicMs(0),
            in_flight: 0,
            kept: BTreeMap::from([(pool(), provisioned)]),
        }
    }

    fn renew(permits: &mut LeaderPermits, table: &GrantTable, now: MonotonicMs) {
        for worker in [NodeId(1), NodeId(2)] {
            let renewal = Renewal {
                worker,
                incarnation: INCARNATION,
                session: 1,
                sent_at: now,
                pools: Vec::new(),
            };
            permits.on_renewal(table, renewal, now);
        }
    }

    /// The first worker has both provisioned sandboxes. One may move to the second worker only if
    /// that worker has enough free memory.
    #[test]
    fn ready_sandboxes_move_only_to_free_memory() {
        let state = state();
        let table = state.grants.table();
        for (free_mib, expected) in [(0, false), (127, false), (128, true)] {
            let timing = PermitTiming::default();
            let mut permits = LeaderPermits::elected(timing, table, MonotonicMs(0));
            let mut observed = ObservedWorkers::default();
            observed.insert(NodeId(1), worker(0, 2, None));
            observed.insert(NodeId(2), worker(free_mib, 0, None));
            let mut is_moved = false;
            for now in (0..10).map(|second| MonotonicMs(1_000 * second)) {
                renew(&mut permits, table, now);
                plan_rebalance(&state, &observed, &mut permits, MonotonicMs(0), now);
                is_moved |= !permits.plan_shrinks(table, now).is_empty();
            }
            assert_eq!(is_moved, expected, "{free_mib} MB free");
        }
    }

    /// The capacity provider is changed to select only the second worker, so the sandboxes must
    /// leave the first.
    #[test]
    fn provisioned_sandboxes_leave_workers_that_are_not_selected() {
        let (mut state, now) = (state(), MonotonicMs(0));
        let labels = Labels::from([("gpu".to_owned(), "yes".to_owned())]);
        let mut observed = ObservedWorkers::default();
        observed.insert(NodeId(1), worker(0, 2, None));
        let selected = ObservedWorker {
            labels: labels.clone(),
            ..worker(500, 0, None)
        };
        observed.insert(NodeId(2), selected);
        let timing = PermitTiming::default();
        let mut permits = LeaderPermits::elected(timing, state.grants.table(), now);
        renew(&mut permits, state.grants.table(), now);
        let mut shrinks = |state: &State| {
            plan_rebalance(state, &observed, &mut permits, now, now);
            permits.plan_shrinks(state.grants.table(), now)
        };
        let available = |state: &State| status(state, &observed, &pool(), now).available;
        assert_eq!((shrinks(&state), available(&state)), (vec![], 2));
        let changed = Command::PlaceFunctions {
            account: pool().account,
            placement: placement(labels),
        };
        state.apply(90, &changed);
        assert_eq!(available(&state), 0);
        let leaving = shrinks(&state);
        let [PermitAction::SendShrink { worker, shrink }] = &leaving[..] else {
            panic!("{leaving:?}");
        };
        assert_eq!((*worker, shrink.n), (NodeId(1), 0));
    }

    /// Both sandboxes are granted to the first worker.
    #[test]
    fn sandboxes_whose_init_fails_are_not_allocated() {
        let (state, now) = (state(), MonotonicMs(0));
        for (ready, failure) in [(0, None), (0, Some("init")), (1, Some("init")), (2, None)] {
            let mut observed = ObservedWorkers::default();
            observed.insert(NodeId(1), worker(0, ready, failure));
            let expected = ProvisionedStatus {
                allocated: ready,
                available: ready,
                failure: failure.map(str::to_owned),
            };
            assert_eq!(status(&state, &observed, &pool(), now), expected);
        }
    }

    #[test]
    fn many_pools_without_a_worker_are_checked_less_often() {
        for (unplaced, ago_ms, expected) in [
            (0, 0, true),
            (1, 249, false),
            (10, 250, true),
            (300, 250, false),
            (300, 1_200, true),
        ] {
            assert_eq!(is_check_due(unplaced, ago_ms), expected, "{unplaced}");
        }
    }

    #[test]
    fn a_provider_whose_workers_drain_lacks_workers_and_no_runtime() {
        let labels = Labels::from([("gpu".to_owned(), "yes".to_owned())]);
        let mut selector = Selector::default();
        selector.labels.clone_from(&labels);
        let provider = "arn:p".to_owned();
        let needs = VersionRequirements {
            runtime: Some("python3.11".to_owned()),
            memory_mib: 128,
            placement: Some(WorkerPlacement { provider, selector }),
        };
        let mut observed = ObservedWorkers::default();
        observed.insert(NodeId(1), worker(500, 0, None));
        let draining = ObservedWorker {
            labels,
            draining: true,
            ..worker(500, 0, None)
        };
        observed.insert(NodeId(2), draining);
        let text = unplaced_reason(&needs, &[], &observed, MonotonicMs(0));
        assert!(text.contains("gpu=yes"), "{text}");
    }

    #[test]
    fn a_failed_worker_gets_more_only_if_no_other_has_memory() {
        let needs = VersionRequirements {
            runtime: None,
            memory_mib: 128,
            placement: None,
        };
        for (failed, whole_mib, expected) in [
            ([false, false], 500, vec![1, 2]),
            ([true, false], 500, vec![2]),
            ([true, false], 127, vec![1, 2]),
            ([true, true], 500, vec![1, 2]),
        ] {
            let (mut observed, mut rooms) = (ObservedWorkers::default(), BTreeMap::new());
            for (id, failed) in (1..).map(NodeId).zip(failed) {
                observed.insert(id, worker(0, 0, failed.then_some("no memory")));
                let whole_mib = if id == NodeId(2) { whole_mib } else { 500 };
                let capacity = AvailableMemory {
                    free_mib: 0,
                    whole_mib,
                };
                rooms.insert(id, capacity);
            }
            let hosts = hosts_for_more(&observed, &rooms, &pool(), &needs);
            let hosts: Vec<u64> = hosts.iter().map(|host| host.worker.0).collect();
            assert_eq!(hosts, expected, "{failed:?} {whole_mib}");
        }
    }
}
