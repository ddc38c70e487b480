//! Pending capacity requests of gateways, grouped by function version. A request gets a response
//! when a worker has accepted a new grant, or when the concurrency limit is reached. A request that
//! waits too long is dropped without a response. The planning rules are in `hearth_core::permits`.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::ids::{AccountId, MonotonicMs, NodeId, PoolKey, Version};
use hearth_core::name::FunctionName;
use hearth_proto::internal::v1 as pb;
use pb::need_capacity_reply::Outcome;
use tokio::sync::oneshot;

/// The time after which a gateway without a response retries, milliseconds.
pub(crate) const NEED_DEADLINE_MS: u64 = 2_000;
/// If no worker has accepted a grant within this time, the grant counts as lost and the request is
/// planned again. In milliseconds.
const TAKEN_WITHIN_MS: u64 = 500;
/// Delay before a request that got no permits is planned again, milliseconds, since workers may
/// have reported idle permits by then. A commit that changes the pool triggers planning at once.
/// The delay is needed because each plan scans all workers.
const REPLAN_AFTER_MS: u64 = 100;
/// Maximum number of pending capacity requests. Each gateway has one request per function, so this
/// bounds the product of functions and gateways.
const WAITING_MAX: usize = 10_000;

/// Maximum number of preferred workers in one plan.
const PREFERRED_MAX: usize = 256;

/// The function version by which capacity requests are grouped. The version is part of the key,
/// because versions of one function may run on different workers.
pub(crate) type NeedKey = (AccountId, FunctionName, Version);

/// One gateway's capacity request that is waiting for a response.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) wanted: u32,
    /// Memory of one sandbox of the version, MB. Zero means the memory size of the function's
    /// `$LATEST`.
    pub(crate) memory_mib: u32,
    pub(crate) rejected_by: BTreeSet<NodeId>,
    /// Workers that this gateway has ejected from its load balancing, and so sends no invocations
    /// to.
    pub(crate) ejected: BTreeSet<NodeId>,
    pub(crate) preference: WorkerPreference,
    pub(crate) reply: oneshot::Sender<pb::NeedCapacityReply>,
    pub(crate) until: MonotonicMs,
}

/// The workers on which gateways want permits.
#[derive(Debug, Default)]
pub(crate) struct WorkerPreference {
    /// Best first.
    pub(crate) workers: Vec<NodeId>,
    /// Whether permits on other workers are of no use.
    pub(crate) is_exclusive: bool,
}

/// The change to a pool that a group of capacity requests waits for before it is planned again.
#[derive(Debug)]
struct AwaitedChange {
    pool: PoolKey,
    since: MonotonicMs,
    /// The workers whose grants are committed or about to be. The group waits for one of them to
    /// accept. Empty if no permit could be granted yet.
    grantees: Vec<NodeId>,
}

impl AwaitedChange {
    fn is_grant(&self) -> bool {
        !self.grantees.is_empty()
    }

    fn is_late(&self, now: MonotonicMs) -> bool {
        let timeout_ms = if self.is_grant() {
            TAKEN_WITHIN_MS
        } else {
            REPLAN_AFTER_MS
        };
        now.since(self.since) >= timeout_ms
    }
}

#[derive(Debug, Default)]
struct WaiterGroup {
    waiters: Vec<Waiter>,
    awaiting: Option<AwaitedChange>,
}

impl WaiterGroup {
    fn is_free(&self, now: MonotonicMs) -> bool {
        self.awaiting.as_ref().is_none_or(|a| a.is_late(now))
    }

    /// Returns the requests that have not been cancelled. A gateway cancels its request here when
    /// it gets a response through another controller.
    fn pending(&self) -> impl Iterator<Item = &Waiter> {
        self.waiters.iter().filter(|w| !w.reply.is_closed())
    }

    fn wanted(&self) -> u32 {
        let requested = self.pending().map(|w| w.wanted.max(1));
        requested.fold(0, u32::saturating_add)
    }

    /// Lets the group be planned again at once, unless it is waiting for a worker to accept a
    /// grant. Returns whether it is still waiting.
    fn allow_replan(&mut self) -> bool {
        let is_grant = self.awaiting.as_ref().is_some_and(AwaitedChange::is_grant);
        if !is_grant {
            self.awaiting = None;
        }
        is_grant
    }
}

/// All pending capacity requests.
#[derive(Debug, Default)]
pub(crate) struct CapacityRequests {
    groups: BTreeMap<NeedKey, WaiterGroup>,
    /// An index into `groups`: for each pool, the groups of requests that wait for it to change.
    awaiting: BTreeMap<PoolKey, BTreeSet<NeedKey>>,
    waiting: usize,
}

impl CapacityRequests {
    /// Adds a capacity request. If too many are pending, the request is dropped, and the gateway
    /// sees that its reply channel has closed.
    pub(crate) fn push(&mut self, key: NeedKey, waiter: Waiter) {
        if self.waiting < WAITING_MAX {
            self.waiting += 1;
            if let Some(group) = self.groups.get_mut(&key) {
                // If the group could get no permit, plan it again now, because the new gateway may
                // use workers that the other gateways have ejected.
                let fruitless = group.awaiting.take_if(|awaited| !awaited.is_grant());
                forget(&mut self.awaiting, &key, fruitless.as_ref());
            }
            self.groups.entry(key).or_default().waiters.push(waiter);
        }
    }

    /// Returns the number of missing permits for a function, if a plan can be made now.
    pub(crate) fn missing_permits(&self, key: &NeedKey, now: MonotonicMs) -> Option<u32> {
        let group = self.groups.get(key)?;
        group.is_free(now).then(|| group.wanted())
    }

    /// Returns the functions that can be planned now, each with its number of missing permits.
    /// Expired requests are dropped.
    pub(crate) fn plannable(&mut self, now: MonotonicMs) -> Vec<(NeedKey, u32)> {
        let awaiting = &mut self.awaiting;
        self.groups.retain(|key, group| {
            group
                .waiters
                .retain(|w| now < w.until && !w.reply.is_closed());
            let is_open = !group.waiters.is_empty();
            if !is_open {
                forget(awaiting, key, group.awaiting.as_ref());
            }
            is_open
        });
        self.waiting = self.groups.values().map(|g| g.waiters.len()).sum();
        let groups = self.groups.iter();
        groups
            .filter(|(_, group)| group.is_free(now))
            .map(|(key, group)| (key.clone(), group.wanted()))
            .collect()
    }

    /// Returns the largest sandbox memory size that any waiting gateway requests for this version,
    /// MB.
    pub(crate) fn memory_mib(&self, key: &NeedKey) -> Option<u32> {
        let largest = self.groups.get(key)?.pending().map(|w| w.memory_mib).max();
        largest.filter(|mib| *mib > 0)
    }

    /// Returns the workers that all waiting gateways have ejected.
    pub(crate) fn ejected(&self, key: &NeedKey) -> BTreeSet<NodeId> {
        let mut waiters = self
            .groups
            .get(key)
            .into_iter()
            .flat_map(WaiterGroup::pending);
        let mut ejected = waiters.next().map(|w| w.ejected.clone());
        for waiter in waiters {
            if let Some(ejected) = &mut ejected {
                ejected.retain(|worker| waiter.ejected.contains(worker));
            }
        }
        ejected.unwrap_or_default()
    }

    /// Returns the workers that have rejected an invocation of any waiting gateway for lack of a
    /// permit.
    pub(crate) fn exhausted(&self, key: &NeedKey) -> BTreeSet<NodeId> {
        let groups = self.groups.get(key).into_iter();
        let waiters = groups.flat_map(WaiterGroup::pending);
        let exhausted = waiters.flat_map(|w| w.rejected_by.difference(&w.ejected));
        exhausted.copied().collect()
    }

    /// Returns the workers that any waiting gateway prefers.
    pub(crate) fn preference(&self, key: &NeedKey) -> WorkerPreference {
        let waiters = || {
            self.groups
                .get(key)
                .into_iter()
                .flat_map(WaiterGroup::pending)
        };
        let workers = waiters().flat_map(|w| &w.preference.workers);
        WorkerPreference {
            workers: workers.take(PREFERRED_MAX).copied().collect(),
            is_exclusive: waiters().all(|w| w.preference.is_exclusive),
        }
    }

    /// Records that grants of the pool are in flight for this function.
    pub(crate) fn await_grant(
        &mut self,
        key: &NeedKey,
        pool: PoolKey,
        grantees: Vec<NodeId>,
        now: MonotonicMs,
    ) {
        let awaited = AwaitedChange {
            pool,
            since: now,
            grantees,
        };
        self.wait(key, awaited);
    }

    /// Records that no permit of the pool could be granted for this function yet. It has to wait
    /// until a worker's share shrinks or a worker's report arrives.
    pub(crate) fn await_change(&mut self, key: &NeedKey, pool: PoolKey, now: MonotonicMs) {
        let awaited = AwaitedChange {
            pool,
            since: now,
            grantees: Vec::new(),
        };
        self.wait(key, awaited);
    }

    fn wait(&mut self, key: &NeedKey, awaited: AwaitedChange) {
        if let Some(group) = self.groups.get_mut(key) {
            forget(&mut self.awaiting, key, group.awaiting.as_ref());
            let keys = self.awaiting.entry(awaited.pool.clone()).or_default();
            keys.insert(key.clone());
            group.awaiting = Some(awaited);
        }
    }

    /// Records that a commit for the pool is done. Groups that could get no permit are planned
    /// again.
    pub(crate) fn on_committed(&mut self, pool: &PoolKey) {
        if let Some(keys) = self.awaiting.get_mut(pool) {
            let groups = &mut self.groups;
            keys.retain(|key| groups.get_mut(key).is_some_and(WaiterGroup::allow_replan));
            if keys.is_empty() {
                self.awaiting.remove(pool);
            }
        }
    }

    /// Records that a commit for the pool failed. Its groups are planned again.
    pub(crate) fn on_commit_failed(&mut self, pool: &PoolKey) {
        for key in self.awaiting.remove(pool).unwrap_or_default() {
            if let Some(group) = self.groups.get_mut(&key) {
                group.awaiting = None;
            }
        }
    }

    /// Records that a worker has accepted a grant of the pool. The gateways that waited for it
    /// may send now.
    pub(crate) fn on_taken(&mut self, worker: NodeId, pool: &PoolKey) {
        for key in self.awaiting.remove(pool).unwrap_or_default() {
            let Some(group) = self.groups.get_mut(&key) else {
                continue;
            };
            // The grant is newer than any rejection by this worker.
            for waiter in group
                .waiters
                .iter_mut()
                .filter(|w| !w.ejected.contains(&worker))
            {
                waiter.rejected_by.remove(&worker);
            }
            if group
                .awaiting
                .as_ref()
                .is_some_and(|a| a.grantees.contains(&worker))
            {
                self.respond(&key, |_| granted([worker]));
            } else if group.allow_replan() {
                self.awaiting.entry(pool.clone()).or_default().insert(key);
            }
        }
    }

    /// Responds to all gateways that wait for the function.
    pub(crate) fn respond(
        &mut self,
        key: &NeedKey,
        reply: impl Fn(&Waiter) -> pb::NeedCapacityReply,
    ) {
        let Some(group) = self.groups.remove(key) else {
            return;
        };
        forget(&mut self.awaiting, key, group.awaiting.as_ref());
        self.waiting = self.waiting.saturating_sub(group.waiters.len());
        for waiter in group.waiters {
            let reply = reply(&waiter);
            let _ = waiter.reply.send(reply);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }
}

/// Removes a function from the index of groups that wait for a pool to change.
fn forget(
    awaiting: &mut BTreeMap<PoolKey, BTreeSet<NeedKey>>,
    key: &NeedKey,
    awaited: Option<&AwaitedChange>,
) {
    let Some(AwaitedChange { pool, .. }) = awaited else {
        return;
    };
    if let Some(keys) = awaiting.get_mut(pool) {
        keys.remove(key);
        if keys.is_empty() {
            awaiting.remove(pool);
        }
    }
}

/// Builds the response that tells a gateway which workers now hold permits for it.
pub(crate) fn granted(workers: impl IntoIterator<Item = NodeId>) -> pb::NeedCapacityReply {
    pb::NeedCapacityReply {
        outcome: Outcome::Granted.into(),
        workers: workers.into_iter().map(|w| w.0).collect(),
        reason: String::new(),
    }
}

/// Builds the response that makes a gateway throttle the invocation (HTTP 429), with the `Reason`
/// value that AWS SDKs read.
pub(crate) fn at_limit(pool: &PoolKey) -> pb::NeedCapacityReply {
    let reason = if pool.function.is_some() {
        "ReservedFunctionConcurrentInvocationLimitExceeded"
    } else {
        "ConcurrentInvocationLimitExceeded"
    };
    pb::NeedCapacityReply {
        outcome: Outcome::AtLimit.into(),
        workers: Vec::new(),
        reason: reason.to_owned(),
    }
}

/// Builds a capacity response with the given outcome and an empty list of workers.
pub(crate) fn without_workers(outcome: Outcome) -> pb::NeedCapacityReply {
    pb::NeedCapacityReply {
        outcome: outcome.into(),
        workers: Vec::new(),
        reason: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> NeedKey {
        let account = "123456789012".parse().unwrap();
        (account, "f".parse().unwrap(), Version::Latest)
    }

    fn pool() -> PoolKey {
        PoolKey {
            account: key().0,
            function: None,
            provisioned: None,
        }
    }

    fn request_capacity(
        needs: &mut CapacityRequests,
        requested: u32,
    ) -> oneshot::Receiver<pb::NeedCapacityReply> {
        request_without(needs, requested, &[])
    }

    fn request_without(
        needs: &mut CapacityRequests,
        requested: u32,
        ejected: &[u64],
    ) -> oneshot::Receiver<pb::NeedCapacityReply> {
        let (reply, response) = oneshot::channel();
        let waiter = Waiter {
            wanted: requested,
            memory_mib: 0,
            rejected_by: BTreeSet::new(),
            ejected: ejected.iter().copied().map(NodeId).collect(),
            preference: WorkerPreference::default(),
            reply,
            until: MonotonicMs(NEED_DEADLINE_MS),
        };
        needs.push(key(), waiter);
        response
    }

    #[test]
    fn questions_about_one_function_are_one_need() {
        let mut needs = CapacityRequests::default();
        let mut responses = [
            request_capacity(&mut needs, 2),
            request_capacity(&mut needs, 0),
            request_capacity(&mut needs, 3),
        ];
        assert_eq!(needs.plannable(MonotonicMs(0)), [(key(), 6)]);
        needs.await_grant(&key(), pool(), vec![NodeId(7)], MonotonicMs(0));
        assert_eq!(needs.plannable(MonotonicMs(TAKEN_WITHIN_MS - 1)), []);
        // This grant is for another function of the pool.
        needs.on_taken(NodeId(8), &pool());
        needs.on_taken(NodeId(7), &pool());
        for response in &mut responses {
            assert_eq!(response.try_recv().unwrap(), granted([NodeId(7)]));
        }
        assert!(needs.is_empty());
    }

    #[test]
    fn a_grant_that_was_lost_is_planned_again() {
        let mut needs = CapacityRequests::default();
        let _response = request_capacity(&mut needs, 1);
        needs.await_grant(&key(), pool(), vec![NodeId(7)], MonotonicMs(0));
        assert_eq!(needs.plannable(MonotonicMs(TAKEN_WITHIN_MS)).len(), 1);
        needs.await_grant(
            &key(),
            pool(),
            vec![NodeId(7)],
            MonotonicMs(TAKEN_WITHIN_MS),
        );
        needs.on_commit_failed(&pool());
        assert_eq!(needs.plannable(MonotonicMs(TAKEN_WITHIN_MS)).len(), 1);
    }

    #[test]
    fn unmet_requests_are_retried_after_a_commit_or_a_pause() {
        let mut needs = CapacityRequests::default();
        let mut first = request_capacity(&mut needs, 1);
        let at = MonotonicMs;
        needs.await_change(&key(), pool(), at(0));
        assert_eq!(needs.missing_permits(&key(), at(REPLAN_AFTER_MS - 1)), None);
        assert_eq!(needs.missing_permits(&key(), at(REPLAN_AFTER_MS)), Some(1));
        needs.on_committed(&pool());
        assert_eq!(needs.missing_permits(&key(), at(0)), Some(1));
        assert!(needs.awaiting.is_empty());

        needs.await_change(&key(), pool(), at(0));
        let _second = request_capacity(&mut needs, 1);
        assert_eq!(
            needs.missing_permits(&key(), at(0)),
            Some(2),
            "who asks is heard"
        );
        assert!(needs.awaiting.is_empty());

        needs.await_change(&key(), pool(), at(0));
        needs.on_taken(NodeId(7), &pool());
        assert!(first.try_recv().is_err(), "the grant was for another");
        needs.await_grant(&key(), pool(), vec![NodeId(7)], at(0));
        needs.on_committed(&pool());
        assert_eq!(
            needs.missing_permits(&key(), at(0)),
            None,
            "it is to be taken yet"
        );
        needs.on_taken(NodeId(7), &pool());
        assert_eq!(first.try_recv().unwrap(), granted([NodeId(7)]));
    }

    #[test]
    fn requests_of_disconnected_gateways_do_not_count() {
        let mut needs = CapacityRequests::default();
        drop(request_capacity(&mut needs, 5));
        let _open = request_without(&mut needs, 1, &[7]);
        assert_eq!(needs.ejected(&key()), BTreeSet::from([NodeId(7)]));
        assert_eq!(needs.missing_permits(&key(), MonotonicMs(0)), Some(1));
    }

    #[test]
    fn late_and_disconnected_requests_are_dropped() {
        let mut needs = CapacityRequests::default();
        let mut late = request_capacity(&mut needs, 1);
        drop(request_capacity(&mut needs, 1));
        assert_eq!(needs.plannable(MonotonicMs(0)), [(key(), 1)]);
        assert_eq!(needs.plannable(MonotonicMs(NEED_DEADLINE_MS)), []);
        assert!(late.try_recv().is_err());
        assert!(needs.is_empty());
    }

    #[test]
    fn the_pools_that_a_function_awaits_are_dropped_with_it() {
        let mut needs = CapacityRequests::default();
        let _response = request_capacity(&mut needs, 1);
        assert_eq!(needs.missing_permits(&key(), MonotonicMs(0)), Some(1));
        needs.await_grant(&key(), pool(), vec![NodeId(7)], MonotonicMs(0));
        assert_eq!(needs.missing_permits(&key(), MonotonicMs(0)), None);
        needs.await_grant(
            &key(),
            PoolKey::reserved(&key().0, &key().1),
            vec![NodeId(7)],
            MonotonicMs(0),
        );
        assert_eq!(needs.awaiting.len(), 1);
        assert_eq!(needs.plannable(MonotonicMs(NEED_DEADLINE_MS)), []);
        assert!(needs.awaiting.is_empty());
    }
}
