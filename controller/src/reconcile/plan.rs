//! The choice of workers that prepare a version, and the completion of a creation or update. The
//! module is pure: time is an argument.
//!
//! ```text
//! seen -> Prepare to two workers -> first `Prepared ok` ----------------------> Settle(Successful)
//!             ^   |                                    not before 250 ms
//!             +---+ no response for 5 s: again, to another worker if there is one
//!                 |             (an image: to the same ones, for 10 minutes)
//!                 | every reply a failure, and no other worker to ask -------> Settle(Failed)
//! seen -> workers connected, and for 3 s none of them suits -----------------> Settle(Failed)
//! ```
//!
//! Without any worker connected the version waits: a cluster that is starting proves nothing about
//! the function.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use hearth_core::function::StateReason;
use hearth_core::ids::{AccountId, MonotonicMs, NodeId, VersionKey};
use hearth_core::provider::{Labels, WorkerPlacement};
use hearth_core::runtime::install_command;

use crate::state::command::SettleOutcome;

/// "GetFunction straight after an update must still show InProgress even if the work took no time."
const SETTLE_AFTER_MS: u64 = 250;
/// Time after which a worker that has not responded counts as slow or lost.
const ASK_AGAIN_MS: u64 = 5_000;
/// The same time for an image, which may take minutes to pull. Another worker would pull it too,
/// and registries limit the number of requests.
const IMAGE_TIMEOUT_MS: u64 = 10 * 60 * 1_000;
/// Age of a preparation up to which a late worker is waited for after a failure elsewhere. The late
/// worker may still be preparing.
const LATE_MS: u64 = 60_000;
/// Time after which a version fails if no connected worker is suitable. It is long enough for the
/// workers to reconnect to a new leader one after the other, and short enough for a waiting user.
const NOBODY_SUITS_MS: u64 = 3_000;
/// Time after which a settlement that is still not in the state is proposed again.
const PROPOSE_AGAIN_MS: u64 = 1_000;
/// Number of workers asked concurrently. With a second one, a lost host does not delay a
/// deployment.
const WORKERS_ASKED: usize = 2;
/// Maximum concurrent preparations per kind; more wait. This bounds the messages of one tick.
/// Images and archives are counted separately, so that images, which may take minutes, do not delay
/// archives.
const PREPARING_MAX: usize = 256;
/// Maximum concurrent preparations per kind and account. So a slow registry delays only its own
/// users.
const ACCOUNT_PREPARING_MAX: usize = 64;

/// A version that waits for a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingVersion {
    /// The key of the version.
    pub key: VersionKey,
    /// The runtime of the version; `None` for images.
    pub runtime: Option<String>,
    /// Memory of a sandbox, MB.
    pub memory_mib: u32,
    /// The placement constraint: where the version may run.
    pub place: Option<WorkerPlacement>,
}

/// A worker that could prepare a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CandidateHost {
    /// The id of the worker.
    pub worker: NodeId,
    /// Memory not allocated to sandboxes, MB.
    pub free_memory_mib: u64,
    /// Memory it has for sandboxes, MB.
    pub memory_mib: u64,
    /// Runtimes it has.
    pub runtimes: Vec<String>,
    /// Its labels.
    pub labels: Labels,
}

impl CandidateHost {
    fn has_runtime(&self, wanted: &PendingVersion) -> bool {
        let runtime = wanted.runtime.as_ref();
        runtime.is_none_or(|runtime| self.runtimes.contains(runtime))
    }

    fn is_in(&self, place: Option<&WorkerPlacement>) -> bool {
        WorkerPlacement::allows(place, &self.labels)
    }

    fn suits(&self, wanted: &PendingVersion) -> bool {
        self.has_runtime(wanted)
            && self.memory_mib >= u64::from(wanted.memory_mib)
            && self.is_in(wanted.place.as_ref())
    }
}

impl PendingVersion {
    fn is_image(&self) -> bool {
        self.runtime.is_none()
    }

    /// Returns the time after which another worker is asked.
    fn timeout_ms(&self) -> u64 {
        if self.is_image() {
            IMAGE_TIMEOUT_MS
        } else {
            ASK_AGAIN_MS
        }
    }

    /// Returns the reason why none of `hosts` is suitable, and the remedy.
    fn unsuitable_reason(&self, hosts: &[CandidateHost]) -> StateReason {
        let runtime = self.runtime.as_deref().unwrap_or_default();
        let in_place = || hosts.iter().filter(|h| h.is_in(self.place.as_ref()));
        if let Some(place) = self.place.as_ref().filter(|_| in_place().next().is_none()) {
            return StateReason {
                code: "InsufficientCapacity".to_owned(),
                message: place.no_workers_message(),
            };
        }
        if in_place().any(|host| host.has_runtime(self)) {
            return StateReason {
                code: "InsufficientCapacity".to_owned(),
                message: format!(
                    "No worker has {} MB of memory for a sandbox. Lower MemorySize or add a larger worker.",
                    self.memory_mib
                ),
            };
        }
        StateReason {
            code: "InvalidRuntime".to_owned(),
            message: format!(
                "No worker has the runtime {runtime}. Run `{}` on the workers.",
                install_command(runtime)
            ),
        }
    }
}

/// A task for `execute`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReconcileAction {
    /// Ask a worker to unpack and check a version.
    Prepare {
        /// The worker that is asked.
        worker: NodeId,
        /// The version to prepare.
        key: VersionKey,
    },
    /// Propose the completion of a creation or update.
    Settle {
        /// The version that is settled.
        key: VersionKey,
        /// The outcome of the creation or update.
        outcome: SettleOutcome,
    },
}

#[derive(Clone, Debug)]
struct PrepareAttempt {
    /// The time when the wait for the worker's response started.
    since: MonotonicMs,
    /// The time of the last order to the worker.
    repeated: MonotonicMs,
    times: u32,
    answer: Option<Result<(), StateReason>>,
}

impl PrepareAttempt {
    /// Whether the worker may still respond in time.
    fn is_awaited(&self, timeout_ms: u64, now: MonotonicMs) -> bool {
        self.answer.is_none() && now.since(self.since) < timeout_ms
    }
}

#[derive(Clone, Debug)]
struct Preparation {
    since: MonotonicMs,
    asked: BTreeMap<NodeId, PrepareAttempt>,
    proposed: Option<MonotonicMs>,
}

/// The workers as one run of the plan sees them.
struct WorkerSnapshot<'a> {
    hosts: &'a [CandidateHost],
    present: BTreeSet<NodeId>,
    /// Preparations that each worker was asked for and has not responded to.
    preparing: BTreeMap<NodeId, usize>,
}

impl<'a> WorkerSnapshot<'a> {
    fn new<'p>(
        hosts: &'a [CandidateHost],
        under_way: impl Iterator<Item = &'p Preparation>,
    ) -> Self {
        let mut workers = Self {
            hosts,
            present: hosts.iter().map(|host| host.worker).collect(),
            preparing: BTreeMap::new(),
        };
        for preparation in under_way {
            let request = preparation.asked.iter();
            for (worker, _) in request.filter(|(_, request)| request.answer.is_none()) {
                workers.on_asked(*worker);
            }
        }
        workers
    }

    fn on_asked(&mut self, worker: NodeId) {
        *self.preparing.entry(worker).or_default() += 1;
    }

    fn preparing(&self, worker: NodeId) -> usize {
        self.preparing.get(&worker).copied().unwrap_or(0)
    }
}

/// The occupied preparation slots.
#[derive(Debug, Default)]
struct PreparationSlots<'a> {
    /// Counts by kind. The key is true for images.
    kinds: BTreeMap<bool, usize>,
    accounts: BTreeMap<(bool, &'a AccountId), usize>,
}

impl<'a> PreparationSlots<'a> {
    /// Returns the slots used by versions of the kind of `wanted`, and those used by its account.
    fn used_slots(&mut self, wanted: &'a PendingVersion) -> (&mut usize, &mut usize) {
        let kind = wanted.is_image();
        let account = (kind, &wanted.key.account);
        let of_kind = self.kinds.entry(kind).or_default();
        (of_kind, self.accounts.entry(account).or_default())
    }

    fn has_one_for(&mut self, wanted: &'a PendingVersion) -> bool {
        let (of_kind, of_account) = self.used_slots(wanted);
        *of_kind < PREPARING_MAX && *of_account < ACCOUNT_PREPARING_MAX
    }

    fn take(&mut self, wanted: &'a PendingVersion) {
        let (of_kind, of_account) = self.used_slots(wanted);
        *of_kind += 1;
        *of_account += 1;
    }

    fn give_back(&mut self, wanted: &'a PendingVersion) {
        let (of_kind, of_account) = self.used_slots(wanted);
        *of_kind -= 1;
        *of_account -= 1;
    }
}

/// A version for which no connected worker is suitable.
#[derive(Clone, Debug)]
struct UnplaceableVersion {
    since: MonotonicMs,
    proposed: Option<MonotonicMs>,
}

/// Preparations in progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Preparations {
    under_way: BTreeMap<VersionKey, Preparation>,
    /// Versions without a suitable worker. There are also at most [`PREPARING_MAX`]: each soon
    /// fails and frees its slot.
    unsuited: BTreeMap<VersionKey, UnplaceableVersion>,
}

impl Preparations {
    /// Returns the versions in preparation.
    pub(crate) fn in_progress(&self) -> impl Iterator<Item = &VersionKey> {
        self.under_way.keys().chain(self.unsuited.keys())
    }

    /// Records a worker's response. A response for a version that is no longer pending is ignored.
    pub(crate) fn on_prepared(
        &mut self,
        worker: NodeId,
        key: &VersionKey,
        response: Result<(), StateReason>,
    ) {
        let request = self
            .under_way
            .get_mut(key)
            .and_then(|preparation| preparation.asked.get_mut(&worker));
        if let Some(request) = request {
            request.answer = Some(response);
        }
    }

    /// Returns the tasks that are due now. `wanted` has every pending version, `hosts` every
    /// connected worker.
    pub(crate) fn plan(
        &mut self,
        wanted: &[PendingVersion],
        hosts: &[CandidateHost],
        now: MonotonicMs,
    ) -> Vec<ReconcileAction> {
        let keys: BTreeSet<&VersionKey> = wanted.iter().map(|w| &w.key).collect();
        self.under_way.retain(|key, _| keys.contains(key));
        self.unsuited
            .retain(|key, _| keys.contains(key) && !hosts.is_empty());
        let mut actions = Vec::new();
        let mut workers = WorkerSnapshot::new(hosts, self.under_way.values());
        let mut places = PreparationSlots::default();
        let is_under_way = |w: &&PendingVersion| self.under_way.contains_key(&w.key);
        for wanted in wanted.iter().filter(is_under_way) {
            places.take(wanted);
        }
        for wanted in wanted {
            let is_suited = hosts.iter().any(|host| host.suits(wanted));
            if !is_suited && !self.under_way.contains_key(&wanted.key) {
                actions.extend(self.plan_unsuited(wanted, hosts, now));
                continue;
            }
            self.unsuited.remove(&wanted.key);
            if !self.under_way.contains_key(&wanted.key) {
                if !places.has_one_for(wanted) {
                    continue;
                }
                places.take(wanted);
            }
            let preparation = self
                .under_way
                .entry(wanted.key.clone())
                .or_insert_with(|| Preparation::since(now));
            preparation.plan(wanted, &mut workers, now, &mut actions);
            // A version that no worker can prepare must not hold the slot of one that can be
            // prepared.
            if preparation.asked.is_empty() {
                self.under_way.remove(&wanted.key);
                places.give_back(wanted);
            }
        }
        actions
    }

    fn plan_unsuited(
        &mut self,
        wanted: &PendingVersion,
        hosts: &[CandidateHost],
        now: MonotonicMs,
    ) -> Option<ReconcileAction> {
        let is_full = self.unsuited.len() >= PREPARING_MAX;
        if hosts.is_empty() || is_full && !self.unsuited.contains_key(&wanted.key) {
            return None;
        }
        let unsuited = self
            .unsuited
            .entry(wanted.key.clone())
            .or_insert(UnplaceableVersion {
                since: now,
                proposed: None,
            });
        let is_early = now.since(unsuited.since) < NOBODY_SUITS_MS;
        if is_early || is_proposed(unsuited.proposed, now) {
            return None;
        }
        unsuited.proposed = Some(now);
        Some(ReconcileAction::Settle {
            key: wanted.key.clone(),
            outcome: SettleOutcome::Failed(wanted.unsuitable_reason(hosts)),
        })
    }
}

/// Whether a proposal was made so recently that it may still reach the state.
fn is_proposed(at: Option<MonotonicMs>, now: MonotonicMs) -> bool {
    at.is_some_and(|at| now.since(at) < PROPOSE_AGAIN_MS)
}

impl Preparation {
    fn since(now: MonotonicMs) -> Self {
        Self {
            since: now,
            asked: BTreeMap::new(),
            proposed: None,
        }
    }

    fn plan(
        &mut self,
        wanted: &PendingVersion,
        workers: &mut WorkerSnapshot<'_>,
        now: MonotonicMs,
        actions: &mut Vec<ReconcileAction>,
    ) {
        // A worker that left without responding will never respond.
        self.asked
            .retain(|id, a| a.answer.is_some() || workers.present.contains(id));
        let responses = || self.asked.values().filter_map(|a| a.answer.as_ref());
        if responses().any(Result::is_ok) {
            actions.extend(self.settle(wanted, SettleOutcome::Successful, now));
            return;
        }
        let timeout_ms = wanted.timeout_ms();
        self.resend_orders(wanted, timeout_ms, now, actions);
        let is_awaited = |a: &&PrepareAttempt| a.is_awaited(timeout_ms, now);
        let waiting = self.asked.values().filter(is_awaited).count();
        let mut missing = WORKERS_ASKED.saturating_sub(waiting);
        if missing == 0 {
            return;
        }
        let suitable: Vec<&CandidateHost> =
            workers.hosts.iter().filter(|h| h.suits(wanted)).collect();
        if let Some(reason) = self.failure(&suitable, waiting, now) {
            actions.extend(self.settle(wanted, SettleOutcome::Failed(reason), now));
            return;
        }
        for host in self.ranked_workers(suitable, workers, timeout_ms, now) {
            if missing == 0 {
                break;
            }
            missing -= 1;
            let times = self.asked.get(&host.worker).map_or(0, |a| a.times);
            let request = PrepareAttempt {
                since: now,
                repeated: now,
                times: times.saturating_add(1),
                answer: None,
            };
            self.asked.insert(host.worker, request);
            workers.on_asked(host.worker);
            actions.push(ReconcileAction::Prepare {
                worker: host.worker,
                key: wanted.key.clone(),
            });
        }
    }

    /// Resends the order to workers whose response is late. The order or the response may have been
    /// lost with the worker's session. A worker that is still preparing the version continues.
    fn resend_orders(
        &mut self,
        wanted: &PendingVersion,
        timeout_ms: u64,
        now: MonotonicMs,
        actions: &mut Vec<ReconcileAction>,
    ) {
        for (worker, request) in &mut self.asked {
            if request.is_awaited(timeout_ms, now) && now.since(request.repeated) >= ASK_AGAIN_MS {
                request.repeated = now;
                actions.push(ReconcileAction::Prepare {
                    worker: *worker,
                    key: wanted.key.clone(),
                });
            }
        }
    }

    /// Returns the workers that can be asked now. Workers that were never asked come first, then
    /// those with the fewest preparations, then those with the most memory.
    fn ranked_workers<'a>(
        &self,
        mut hosts: Vec<&'a CandidateHost>,
        workers: &WorkerSnapshot<'_>,
        timeout_ms: u64,
        now: MonotonicMs,
    ) -> Vec<&'a CandidateHost> {
        hosts.retain(|host| {
            self.asked
                .get(&host.worker)
                .is_none_or(|a| a.answer.is_none() && !a.is_awaited(timeout_ms, now))
        });
        hosts.sort_by_cached_key(|host| {
            let times = self.asked.get(&host.worker).map_or(0, |a| a.times);
            let memory = Reverse(host.free_memory_mib);
            (times, workers.preparing(host.worker), memory, host.worker)
        });
        hosts
    }

    /// Returns the reason why the version cannot be prepared, if that is final.
    fn failure(
        &self,
        suitable: &[&CandidateHost],
        waiting: usize,
        now: MonotonicMs,
    ) -> Option<StateReason> {
        let responses = || self.asked.values().filter_map(|a| a.answer.as_ref());
        // One failure may be specific to that worker. It counts if a second worker fails too, or if
        // there is no other worker.
        let failures = responses().count();
        let is_hopeless = now.since(self.since) >= LATE_MS;
        let is_over = |request: &PrepareAttempt| request.answer.is_some() || is_hopeless;
        let nobody_else = suitable
            .iter()
            .all(|h| self.asked.get(&h.worker).is_some_and(is_over));
        let is_final = waiting == 0 && (failures >= WORKERS_ASKED || nobody_else);
        let reason = responses().find_map(|a| a.as_ref().err())?;
        is_final.then(|| reason.clone())
    }

    fn settle(
        &mut self,
        wanted: &PendingVersion,
        outcome: SettleOutcome,
        now: MonotonicMs,
    ) -> Option<ReconcileAction> {
        let is_early = now.since(self.since) < SETTLE_AFTER_MS;
        if is_early || is_proposed(self.proposed, now) {
            return None;
        }
        self.proposed = Some(now);
        Some(ReconcileAction::Settle {
            key: wanted.key.clone(),
            outcome,
        })
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
