//! The functions that this worker needs, which it was asked to run or to prepare. Each comes with
//! its versions and their permit pools.
//!
//! The worker follows them at a controller ([`follow`]), and keeps the last known state while no
//! controller responds. Other functions and their environments are not on this worker. The rules
//! about versions are in `hearth_core::function`. [`sandbox_settings`] has those about isolation.

mod follow;
mod roles;
mod sandbox_settings;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{RwLock, RwLockWriteGuard};

pub(crate) use follow::run as follow;
use hearth_core::function::{Function, FunctionVersion};
use hearth_core::ids::{AccountId, MonotonicMs, PoolKey, Version, VersionKey};
use hearth_core::name::FunctionName;
use hearth_core::versions::Pools;
use hearth_node::clock::SharedClock;
use hearth_proto::convert::decode_function;
use hearth_proto::internal::v1 as pb;
pub(crate) use roles::RoleCredentials;
pub(crate) use sandbox_settings::{SandboxSettings, WorkerPolicy};
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;
use tracing::warn;

/// The number of functions that the catalog keeps, each with a document of a few kilobytes. Above
/// this number, functions without running sandboxes are dropped, least recently used first.
const FUNCTIONS_MAX: usize = 8_192;
/// The maximum number of followed functions. Above it no new function is followed until others are
/// dropped.
const FOLLOWED_MAX: usize = 2 * FUNCTIONS_MAX;
/// The time after which a function that does not exist is no longer followed, in milliseconds.
const ABSENT_MS: u64 = 60_000;
/// The maximum wait for a document from a responsive controller. After that, the controller is
/// assumed not to have the document yet, and another one is queried.
const BEHIND: Duration = Duration::from_millis(400);

/// A function version that this worker can run.
#[derive(Debug)]
pub(crate) struct RunnableVersion {
    pub(crate) version: Arc<FunctionVersion>,
    /// The permit pools that its invocations use.
    pub(crate) pools: Pools,
    /// The settings of its sandboxes, or the reason why this worker must not run it.
    pub(crate) sandbox: Result<SandboxSettings, String>,
    /// Whether each tenant has its own sandboxes.
    isolates_tenants: bool,
}

impl RunnableVersion {
    /// Whether the version may run here in the native sandbox. Only then do compilers and the
    /// builders of start caches get its code, because they run in that sandbox.
    pub(crate) fn is_native(&self) -> bool {
        self.sandbox.as_ref().is_ok_and(|own| own.driver.is_none())
    }

    /// Whether a sandbox with this key may run the version. The key must name a tenant if and only
    /// if the function isolates tenants. Every valid request from a gateway meets this condition.
    pub(crate) fn may_serve(&self, key: &VersionKey) -> bool {
        self.isolates_tenants == key.tenant.is_some()
    }
}

type FunctionKey = (AccountId, FunctionName);

/// A cloneable handle to the catalog.
#[derive(Debug, Clone)]
pub(crate) struct Catalog {
    state: Arc<RwLock<State>>,
    clock: SharedClock,
    /// Notified when new data has arrived from a controller.
    learned: Arc<Notify>,
    /// Notified when the set of followed functions has changed.
    wanted: Arc<Notify>,
    /// Notified when the followed controller lacks data that this worker needs.
    behind: Arc<Notify>,
}

#[derive(Debug, Default)]
struct State {
    policy: WorkerPolicy,
    runnable: HashMap<VersionKey, Arc<RunnableVersion>>,
    functions: HashMap<FunctionKey, CatalogEntry>,
    /// The functions to subscribe to that have not been sent to the controller yet. `to_leave` has
    /// the pending unsubscriptions.
    to_follow: Vec<FunctionKey>,
    to_leave: Vec<FunctionKey>,
}

/// The state of one function whose changes this worker follows.
#[derive(Debug, Default)]
struct CatalogEntry {
    /// The keys of the function's current versions. `before` has the keys of the previous
    /// generation, which gateways may still request.
    now: Vec<VersionKey>,
    before: Vec<VersionKey>,
    /// The SHA-256 of the function's document. Empty until a document has arrived.
    digest: Vec<u8>,
    /// The Raft log index of the function's newest known change.
    last_change: u64,
    /// The time at which the function was last requested.
    requested_at: MonotonicMs,
    /// Whether a controller has sent the function's state, or has reported that the function does
    /// not exist.
    has_response: bool,
    /// The credentials of the function's execution roles, by role ARN.
    roles: BTreeMap<String, Arc<RoleCredentials>>,
}

/// Returns the function that a version belongs to.
pub(crate) fn function_of(key: &VersionKey) -> (AccountId, FunctionName) {
    (key.account.clone(), key.function.clone())
}

impl Catalog {
    pub(crate) fn new(clock: SharedClock, policy: WorkerPolicy) -> Self {
        let state = State {
            policy,
            ..State::default()
        };
        Self {
            state: Arc::new(RwLock::new(state)),
            clock,
            learned: Arc::default(),
            wanted: Arc::default(),
            behind: Arc::default(),
        }
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    /// Returns the runnable version for a key, ignoring the key's tenant.
    pub(crate) fn find(&self, key: &VersionKey) -> Option<Arc<RunnableVersion>> {
        let state = self.state.read();
        state.runnable.get(&*key.without_tenant()).cloned()
    }

    /// Returns the version that a provisioned concurrency pool is for. If the function is unknown,
    /// the worker subscribes to it, so that a later call finds it.
    pub(crate) fn find_provisioned(
        &self,
        pool: &PoolKey,
    ) -> Option<(VersionKey, Arc<RunnableVersion>)> {
        let name = (pool.account.clone(), pool.function.clone()?);
        let version = Version::Number(pool.provisioned?);
        let state = self.state.read();
        let known = state.functions.get(&name);
        let mut keys = known.into_iter().flat_map(|known| &known.now);
        if let Some(key) = keys.find(|key| key.version == version) {
            let runnable = state.runnable.get(key)?;
            return Some((key.clone(), Arc::clone(runnable)));
        }
        drop(state);
        self.subscribe(name);
        None
    }

    pub(crate) fn contains(&self, key: &VersionKey) -> bool {
        let state = self.state.read();
        state.runnable.contains_key(&*key.without_tenant())
    }

    /// Whether a version is one of its function's current versions.
    pub(crate) fn is_current(&self, key: &VersionKey) -> bool {
        let state = self.state.read();
        let known = state.functions.get(&function_of(key));
        known.is_some_and(|known| known.now.contains(&key.without_tenant()))
    }

    /// Whether this version, or the one that replaced it, currently has this `MemorySize`.
    pub(crate) fn is_current_size(&self, key: &VersionKey, memory_mib: u32) -> bool {
        let state = self.state.read();
        let known = state.functions.get(&function_of(key));
        let current = known.into_iter().flat_map(|known| &known.now);
        current
            .filter(|one| one.version == key.version)
            .filter_map(|one| state.runnable.get(one))
            .any(|one| one.version.config.memory_mib == memory_mib)
    }

    /// Follows a function from now on, because it is needed.
    pub(crate) fn subscribe(&self, function: FunctionKey) {
        let now = MonotonicMs(self.clock.monotonic_ms());
        let mut state = self.write();
        if let Some(known) = state.functions.get_mut(&function) {
            known.requested_at = now;
            return;
        }
        if state.functions.len() >= FOLLOWED_MAX {
            return;
        }
        state.to_follow.push(function.clone());
        let known = CatalogEntry {
            requested_at: now,
            ..CatalogEntry::default()
        };
        state.functions.insert(function, known);
        drop(state);
        self.wanted.notify_one();
    }

    /// Returns the version once a controller has sent it. Returns `None` if none did within
    /// `limit`.
    pub(crate) async fn wait_for(
        &self,
        key: &VersionKey,
        limit: Duration,
    ) -> Option<Arc<RunnableVersion>> {
        self.subscribe(function_of(key));
        let waiting = async {
            loop {
                // Register for the notification before the lookup, so that data which arrives in
                // between is not missed.
                let mut learned = std::pin::pin!(self.learned.notified());
                learned.as_mut().enable();
                if let Some(runnable) = self.find(key) {
                    return runnable;
                }
                if tokio::time::timeout(BEHIND, learned).await.is_err() {
                    self.note_behind(&function_of(key));
                }
            }
        };
        // Harmless: `None` reports the timeout.
        tokio::time::timeout(limit, waiting).await.ok()
    }

    /// Signals that the controller is behind: it knows the function, but has not sent the requested
    /// version.
    fn note_behind(&self, function: &FunctionKey) {
        let state = self.state.read();
        if state
            .functions
            .get(function)
            .is_some_and(|k| k.has_response)
        {
            self.behind.notify_one();
        }
    }

    /// Drops functions that are not needed. `running` returns the functions with sandboxes on this
    /// worker.
    pub(crate) fn trim(&self, running: impl FnOnce() -> HashSet<FunctionKey>) {
        let now = MonotonicMs(self.clock.monotonic_ms());
        let mut state = self.write();
        let is_absent = |known: &CatalogEntry| {
            known.has_response && known.now.is_empty() && now.since(known.requested_at) >= ABSENT_MS
        };
        let functions = state.functions.iter();
        let mut dropped: Vec<FunctionKey> = functions
            .filter(|(_, known)| is_absent(known))
            .map(|(key, _)| key.clone())
            .collect();
        let surplus = (state.functions.len() - dropped.len()).saturating_sub(FUNCTIONS_MAX);
        if surplus > 0 {
            let running = running();
            let unused = state.functions.iter();
            let mut unused: Vec<(MonotonicMs, &FunctionKey)> = unused
                .filter(|(key, known)| !is_absent(known) && !running.contains(*key))
                .map(|(key, known)| (known.requested_at, key))
                .collect();
            unused.sort_unstable();
            dropped.extend(unused.into_iter().take(surplus).map(|(_, key)| key.clone()));
        }
        if dropped.is_empty() {
            return;
        }
        for key in dropped {
            state.delete(&key);
            state.functions.remove(&key);
            state.to_leave.push(key);
        }
        drop(state);
        self.wanted.notify_one();
    }

    /// Stores the current state of a function.
    pub(crate) fn put(&self, function: &Function) {
        self.write().put(function);
        self.learned.notify_waiters();
    }

    fn apply(&self, update: &pb::FollowUpdate) {
        let mut state = self.write();
        for bytes in &update.functions {
            match decode_function(bytes) {
                Ok(function) => state.apply_document(&function, bytes),
                Err(error) => warn!(%error, "a function in the catalog was skipped"),
            }
        }
        for role in &update.roles {
            state.store_role(role);
        }
        for absent in &update.absent {
            if let (Ok(account), Ok(name)) = (absent.account.parse(), absent.name.parse()) {
                state.apply_not_found(&(account, name), update.index);
            }
        }
        drop(state);
        self.learned.notify_waiters();
    }
}

impl State {
    /// Stores a function document that a controller sent. It is ignored if the function is no
    /// longer followed, or if a newer document is already known.
    fn apply_document(&mut self, function: &Function, bytes: &[u8]) {
        let name = (function.account.clone(), function.name.clone());
        let known = self.functions.get(&name);
        if known.is_some_and(|known| known.last_change <= function.last_change()) {
            self.put(function);
        }
        if let Some(known) = self.functions.get_mut(&name) {
            known.has_response = true;
            if known.last_change == function.last_change() {
                known.digest = Sha256::digest(bytes).to_vec();
            }
        }
    }

    /// Handles a controller's report that the function does not exist as of log index `index`. The
    /// function is deleted, unless this worker knows of a later change, which means that the
    /// controller is behind.
    fn apply_not_found(&mut self, name: &FunctionKey, index: u64) {
        let Some(known) = self.functions.get_mut(name) else {
            return;
        };
        known.has_response = true;
        if known.last_change <= index {
            self.delete(name);
        }
    }

    fn put(&mut self, function: &Function) {
        let name = (function.account.clone(), function.name.clone());
        let published = function.versions.values().map(|v| &v.snapshot);
        let versions = std::iter::once(&function.latest)
            .chain(&function.serving)
            .chain(published);
        let mut now: Vec<VersionKey> = Vec::new();
        for version in versions {
            let key = function.version_key(version);
            let sandbox = self.policy.settings(function, version);
            self.put_version(&key, version, function.pools(key.version), sandbox);
            now.push(key);
        }
        let roles: HashSet<&str> = now
            .iter()
            .filter_map(|key| self.runnable.get(key))
            .map(|runnable| runnable.version.config.role.as_str())
            .collect();
        let known = self.functions.entry(name).or_default();
        known.roles.retain(|role, _| roles.contains(role.as_str()));
        known.last_change = function.last_change();
        if known.now != now {
            let older =
                std::mem::replace(&mut known.before, std::mem::replace(&mut known.now, now));
            let stale = older
                .iter()
                .filter(|key| !known.now.contains(key) && !known.before.contains(key));
            for key in stale {
                self.runnable.remove(key);
            }
        }
        // Update the pools and the isolation of the previous generation's versions too, because the
        // change may affect them.
        for key in &known.before {
            if let Some(old) = self.runnable.get_mut(key) {
                *old = Arc::new(RunnableVersion {
                    version: Arc::clone(&old.version),
                    pools: function.pools(key.version),
                    sandbox: self.policy.settings(function, &old.version),
                    isolates_tenants: old.isolates_tenants,
                });
            }
        }
    }

    /// Stores a version. A published version never changes under the same key, although its
    /// concurrency pools occasionally do.
    ///
    /// A controller that lacks the decryption key sends the environment variables still encrypted.
    /// In that case the plaintext variables that are already known are kept.
    fn put_version(
        &mut self,
        key: &VersionKey,
        version: &FunctionVersion,
        pools: Pools,
        sandbox: Result<SandboxSettings, String>,
    ) {
        let mut version = Cow::Borrowed(version);
        if version.config.sealed_environment.is_some()
            && let Some(known) = self.runnable.get(key)
            && known.version.config.sealed_environment.is_none()
        {
            let config = &mut version.to_mut().config;
            config.sealed_environment = None;
            config
                .environment
                .clone_from(&known.version.config.environment);
        }
        let is_same = |known: &Arc<RunnableVersion>| {
            known.pools == pools && known.sandbox == sandbox && *known.version == *version
        };
        if self.runnable.get(key).is_some_and(is_same) {
            return;
        }
        let runnable = RunnableVersion {
            isolates_tenants: version.config.isolates_tenants(),
            version: Arc::new(version.into_owned()),
            pools,
            sandbox,
        };
        self.runnable.insert(key.clone(), Arc::new(runnable));
    }

    /// Removes all versions of a function, so that none can run. The function is still followed,
    /// because it may be created again.
    fn delete(&mut self, name: &FunctionKey) {
        if let Some(known) = self.functions.get_mut(name) {
            for key in known.now.drain(..).chain(known.before.drain(..)) {
                self.runnable.remove(&key);
            }
            known.digest.clear();
            known.roles.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::clock::ManualClock;
    use hearth_proto::convert::encode_function;

    use super::*;
    use crate::test_support::{ACCOUNT, function, version};

    fn update(index: u64, functions: &[Function], absent: &[&str]) -> pb::FollowUpdate {
        let named = |name: &&str| pb::FunctionKey {
            account: ACCOUNT.into(),
            name: (*name).to_owned(),
        };
        pb::FollowUpdate {
            index,
            functions: functions.iter().map(encode_function).collect(),
            absent: absent.iter().map(named).collect(),
            ..Default::default()
        }
    }

    fn catalog() -> (Catalog, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::new(1));
        (Catalog::new(clock.clone(), WorkerPolicy::default()), clock)
    }

    /// Returns a catalog that follows `f`.
    fn subscribed_catalog() -> Catalog {
        let (catalog, _) = catalog();
        catalog.subscribe(function_of(&version("f", 1).0));
        catalog
    }

    fn at(name: &str, generation: u64) -> (VersionKey, Function) {
        let (key, version) = version(name, generation);
        (key, function(name, version))
    }

    #[test]
    fn the_generation_before_stays_and_the_one_before_it_goes() {
        let catalog = subscribed_catalog();
        let keys: Vec<VersionKey> = (1..=3)
            .map(|generation| {
                let (key, function) = at("f", generation);
                catalog.apply(&update(generation, &[function], &[]));
                key
            })
            .collect();
        let known: Vec<bool> = keys.iter().map(|key| catalog.contains(key)).collect();
        assert_eq!(known, [false, true, true]);
    }

    #[test]
    fn a_reservation_moves_all_generations_to_the_functions_own_pool() {
        let catalog = subscribed_catalog();
        let (old, function) = at("f", 1);
        catalog.put(&function);
        let (new, mut function) = at("f", 2);
        function.reserved_concurrency = Some(5);
        catalog.put(&function);
        for key in [old, new] {
            let pool = &catalog.find(&key).unwrap().pools.on_demand;
            assert_eq!(pool.function.as_ref(), Some(&function.name));
        }
    }

    #[test]
    fn functions_that_were_not_requested_are_not_kept() {
        let catalog = subscribed_catalog();
        let (key, function) = at("other", 1);
        catalog.apply(&update(1, &[function], &[]));
        assert!(!catalog.contains(&key));
    }

    #[test]
    fn a_controller_that_is_behind_takes_nothing_back() {
        let catalog = subscribed_catalog();
        let (old, older) = at("f", 4);
        let (new, newer) = at("f", 5);
        catalog.apply(&update(5, &[newer], &[]));
        catalog.apply(&update(4, &[older], &[]));
        catalog.apply(&update(4, &[], &["f"]));
        assert!(catalog.contains(&new) && !catalog.contains(&old));
        catalog.apply(&update(6, &[], &["f"]));
        assert!(!catalog.contains(&new));
    }

    #[test]
    fn variables_that_are_known_stay_while_a_controller_lacks_their_key() {
        let catalog = subscribed_catalog();
        let (key, opened) = at("f", 1);
        let mut encrypted = opened.clone();
        encrypted.latest.config.sealed_environment = Some("x".into());
        let is_encrypted = |function: &Function| {
            catalog.apply(&update(1, std::slice::from_ref(function), &[]));
            let known = catalog.find(&key).unwrap();
            known.version.config.sealed_environment.is_some()
        };
        assert!(is_encrypted(&encrypted));
        assert!(!is_encrypted(&opened));
        assert!(!is_encrypted(&encrypted));
    }

    #[tokio::test]
    async fn a_wait_for_a_version_ends_with_its_document() {
        let (catalog, _) = catalog();
        let (key, function) = at("f", 3);
        let second = Duration::from_secs(60);
        let mut waiting = std::pin::pin!(catalog.wait_for(&key, second));
        assert!(futures::poll!(waiting.as_mut()).is_pending());
        let request = catalog.subscription_change_requests();
        assert_eq!(request[0].follow[0].key.as_ref().unwrap().name, "f");
        catalog.apply(&update(2, &[at("f", 2).1], &[]));
        assert!(futures::poll!(waiting.as_mut()).is_pending());
        catalog.apply(&update(3, &[function], &[]));
        assert_eq!(waiting.await.unwrap().version.generation, 3);
        let known = catalog.full_subscription_requests();
        assert_eq!(known[0].follow[0].digest.len(), 32, "not sent again");
    }

    #[test]
    fn the_longest_unused_functions_that_run_nothing_are_let_go() {
        let (catalog, clock) = catalog();
        let keys: Vec<VersionKey> = (0..FUNCTIONS_MAX + 3)
            .map(|n| {
                let (key, function) = at(&format!("f{n}"), 1);
                catalog.subscribe(function_of(&key));
                catalog.apply(&update(1, &[function], &[]));
                clock.advance_ms(1);
                key
            })
            .collect();
        catalog.subscribe(function_of(&keys[1]));
        catalog.subscription_change_requests();
        catalog.trim(|| HashSet::from([function_of(&keys[2])]));
        let dropped: Vec<usize> = (0..keys.len())
            .filter(|n| !catalog.contains(&keys[*n]))
            .collect();
        assert_eq!(dropped, [0, 3, 4]);
        catalog.subscribe(function_of(&keys[3]));
        let output = catalog.subscription_change_requests();
        let (left, followed) = (&output[0].leave, &output[1].follow);
        assert_eq!((left.len(), followed.len()), (2, 1));
        assert!(
            followed[0].digest.is_empty(),
            "its document was dropped here"
        );
    }

    #[test]
    fn a_function_that_does_not_exist_is_followed_for_a_while_only() {
        let (catalog, clock) = catalog();
        catalog.subscribe(function_of(&version("f", 1).0));
        catalog.apply(&update(1, &[], &["f"]));
        catalog.trim(HashSet::new);
        assert_eq!(catalog.full_subscription_requests()[0].follow.len(), 1);
        clock.advance_ms(ABSENT_MS);
        catalog.trim(HashSet::new);
        assert!(catalog.full_subscription_requests().is_empty());
    }

    #[test]
    fn a_published_version_uses_its_provisioned_pool_first() {
        use hearth_core::function::State;
        use hearth_core::versions::{ProvisionedConcurrency, PublishedVersion};

        let catalog = subscribed_catalog();
        let (_, mut function) = at("f", 7);
        let mut snapshot = function.latest.clone();
        (snapshot.version, snapshot.generation) = (Version::Number(1), 5);
        let key = function.version_key(&snapshot);
        let version = PublishedVersion {
            snapshot,
            source: 4,
            state: State::Active,
            scaling: None,
        };
        function.versions.insert(1, version);
        catalog.apply(&update(8, &[function.clone()], &[]));
        let pool = PoolKey::provisioned(&function.account, &function.name, 1);
        let pools = |catalog: &Catalog| catalog.find(&key).map(|r| r.pools.provisioned.clone());
        assert_eq!(pools(&catalog), Some(None));
        let wanted = ProvisionedConcurrency {
            requested: 2,
            last_modified: hearth_core::ids::UnixMs(0),
        };
        function.provisioned.insert("1".parse().unwrap(), wanted);
        catalog.apply(&update(8, &[function.clone()], &[]));
        assert_eq!(pools(&catalog), Some(Some(pool.clone())));
        assert_eq!(catalog.find_provisioned(&pool).unwrap().0, key);
        function.versions.clear();
        catalog.apply(&update(9, &[function], &[]));
        assert!(catalog.find_provisioned(&pool).is_none());
    }
}
