//! The catalog: a copy of the cluster's functions, which a controller pushes and which requests
//! read without locks. Changes through this gateway are merged at once, so that a client reads its
//! own writes here. `watch` keeps the copy current. `merge` decides which of two documents wins.
//! `lookup` handles functions that are not in the copy. `urls` finds a function by one of its URLs.

mod lookup;
mod merge;
mod tombstones;
mod urls;
mod watch;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use hearth_core::attached::{EventInvokeFields, LATEST, UrlConfig};
use hearth_core::error::{Error, ErrorCode};
use hearth_core::function::{Function, FunctionVersion, State};
use hearth_core::ids::{AccountId, Version, VersionKey};
use hearth_core::limits::PROVISIONED_INIT_TIMEOUT_MS;
use hearth_core::name::{FunctionName, FunctionRef, Qualifier, function_arn};
use hearth_core::policy::{self, Policy};
use hearth_core::versions::Alias;
pub use lookup::FunctionLookup;
use merge::{CatalogSlot, DocumentVersion};
use tokio::sync::SetOnce;
pub use urls::FunctionUrlEntry;
pub(crate) use watch::{CatalogWatcher, run as watch};

use crate::durable::DurableLimits;
use crate::invoke::{Quotas, VersionSettings, VersionTelemetry};
use crate::lineage::LineageId;
use crate::sharded::ShardedMap;

/// The account and name of a function.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FunctionKey {
    /// The account that owns the function.
    pub account: AccountId,
    pub name: FunctionName,
}

impl FunctionKey {
    /// Creates a key by cloning its parts.
    pub fn new(account: &AccountId, name: &FunctionName) -> Self {
        Self {
            account: account.clone(),
            name: name.clone(),
        }
    }
}

/// A version, with the values that each invocation needs already computed.
#[derive(Debug)]
pub struct VersionEntry {
    /// The key of the version. For `$LATEST`, it identifies the revision that currently serves
    /// invocations.
    pub key: VersionKey,
    /// The settings that the version's queue needs, such as its concurrency pools and memory size.
    pub(crate) settings: VersionSettings,
    /// Timeout of an invocation, seconds.
    pub timeout_s: u32,
    /// ARN of the function, without a qualifier.
    pub arn: String,
    /// The ARN of the function's execution role.
    pub role: String,
    /// ARN of the queue or topic for events that failed.
    pub dead_letter: Option<String>,
    /// Whether each tenant has its own sandboxes. Then an invocation must name a tenant.
    pub isolates_tenants: bool,
    /// The limits of the function's durable executions. `None`: the function is not durable.
    pub durable: Option<Result<DurableLimits, Error>>,
    /// The hash that identifies the function in the `Lineage` of trace headers, for detecting
    /// recursive loops.
    pub mark: LineageId,
    /// Whether the function may continue a recursive loop.
    pub may_loop: bool,
    pub telemetry: VersionTelemetry,
    state: State,
}

impl VersionEntry {
    /// Whether no invocation may run, because the reserved concurrency is zero.
    pub fn is_stopped(&self) -> bool {
        self.settings.quota.is_stopped()
    }

    fn new(
        function: &Function,
        version: &FunctionVersion,
        state: &State,
        region: &str,
        quotas: &Quotas,
    ) -> Self {
        let key = function.version_key(version);
        let arn = function_arn(region, &function.account, &function.name);
        let scaling = match key.version {
            Version::Number(n) => function.versions.get(&n).and_then(|v| v.scaling),
            Version::Latest => None,
        };
        let init_wait_ms = if version.config.has_snap_start() {
            PROVISIONED_INIT_TIMEOUT_MS.max(u64::from(version.config.timeout_s) * 1_000)
        } else {
            0
        };
        Self {
            settings: VersionSettings {
                init_wait_ms,
                slots: version.config.sandbox_size().slots,
                placement: Some(Arc::new(function.placement(version))),
                sandboxes_max: scaling.and_then(|scaling| scaling.max),
                ..quotas.settings(function, key.version, version.config.memory_mib)
            },
            key,
            timeout_s: version.config.timeout_s,
            mark: LineageId::from_arn(&arn),
            may_loop: function.attached.allows_recursion,
            telemetry: VersionTelemetry::new(function, &version.config),
            arn,
            role: version.config.role.clone(),
            dead_letter: version.config.dead_letter(),
            isolates_tenants: version.config.isolates_tenants(),
            durable: DurableLimits::from_config(&version.config),
            state: state.clone(),
        }
    }

    /// Returns AWS's reason for a throttle when the pools of the version are exhausted.
    pub fn throttle_reason(&self) -> &'static str {
        self.settings.quota.concurrency_reason()
    }

    /// Checks whether the version may be invoked.
    pub fn check_invocable(&self) -> Result<(), Error> {
        let state = match &self.state {
            State::Active => return Ok(()),
            State::Pending => "Pending",
            State::Failed(_) => "Failed",
        };
        Err(Error::new(
            ErrorCode::ResourceConflict,
            format!(
                "The operation cannot be performed at this time. The function is currently in the following state: {state}"
            ),
        ))
    }
}

/// A function with its versions and the targets of its aliases.
#[derive(Debug)]
pub struct FunctionRecord {
    latest: Arc<VersionEntry>,
    published: HashMap<u64, Arc<VersionEntry>>,
    /// Whether calls without a qualifier run `$LATEST.PUBLISHED`.
    has_latest_published: bool,
    aliases: BTreeMap<String, Alias>,
    policies: BTreeMap<Qualifier, Policy>,
    urls: BTreeMap<Qualifier, Arc<UrlConfig>>,
    event_invoke: BTreeMap<Qualifier, EventInvokeFields>,
    tags: BTreeMap<String, String>,
    /// The concurrency that the function takes from its account: reserved or provisioned.
    allocated: u64,
    edition: DocumentVersion,
}

impl FunctionRecord {
    /// Returns the function's tags, which policies can test.
    pub fn tags(&self) -> &BTreeMap<String, String> {
        &self.tags
    }

    fn new(function: &Function, region: &str, quotas: &Quotas) -> Self {
        let serving = function.serving.as_ref().unwrap_or(&function.latest);
        let entry = |version: &FunctionVersion, state: &State| {
            Arc::new(VersionEntry::new(function, version, state, region, quotas))
        };
        let published = function.versions.iter();
        let urls = function.attached.urls.iter();
        let event_invoke = function.attached.event_invoke.iter();
        Self {
            latest: entry(serving, &function.state),
            published: published
                .map(|(n, version)| (*n, entry(&version.snapshot, &version.state)))
                .collect(),
            has_latest_published: function
                .latest_published()
                .is_some_and(|version| version.state == State::Active),
            aliases: function.aliases.clone(),
            tags: function.tags.clone(),
            policies: function.attached.policies.clone(),
            urls: urls
                .map(|(of, url)| (of.clone(), Arc::new(url.clone())))
                .collect(),
            event_invoke: event_invoke
                .map(|(of, config)| (of.clone(), config.members.clone()))
                .collect(),
            allocated: function.dedicated_concurrency(),
            edition: DocumentVersion::of(function),
        }
    }

    /// Returns the version that a qualifier names. For a weighted alias, `chance`, a uniformly
    /// distributed random value, picks one of its versions.
    pub fn find(&self, qualifier: Option<&Qualifier>, chance: u64) -> Option<Arc<VersionEntry>> {
        self.entry(qualifier, chance).cloned()
    }

    /// Returns a version that has an execution role, preferably `$LATEST`.
    pub fn version_with_role(&self, role_arn: &str) -> Option<Arc<VersionEntry>> {
        let mut versions = std::iter::once(&self.latest).chain(self.published.values());
        versions.find(|version| version.role == role_arn).cloned()
    }

    fn entry(&self, qualifier: Option<&Qualifier>, chance: u64) -> Option<&Arc<VersionEntry>> {
        let version = match qualifier {
            None if self.has_latest_published => Version::LATEST_PUBLISHED,
            None => Version::Latest,
            Some(Qualifier::Version(version)) => *version,
            Some(Qualifier::Alias(alias)) => self.aliases.get(alias)?.route(chance),
        };
        self.version(version)
    }

    /// Whether any version that the qualifier may resolve to is still pending in this gateway's
    /// catalog.
    fn is_pending(&self, qualifier: Option<&Qualifier>) -> bool {
        // An alias routes to at most two versions, so the lowest and the highest random value reach
        // both.
        [0, u64::MAX]
            .into_iter()
            .filter_map(|chance| self.entry(qualifier, chance))
            .any(|entry| entry.state == State::Pending)
    }

    /// Returns the retry settings and destinations for events of the version or alias that a
    /// qualifier names.
    pub fn event_invoke(&self, qualifier: Option<&Qualifier>) -> Option<&EventInvokeFields> {
        self.event_invoke.get(qualifier.unwrap_or(&LATEST))
    }

    /// Returns the policy of the version or alias that a qualifier names.
    pub fn policy(&self, qualifier: Option<&Qualifier>) -> Option<&Policy> {
        self.policies.get(qualifier.unwrap_or(&LATEST))
    }

    /// Whether the resource policy of a version or alias allows the request.
    pub fn allows(&self, qualifier: Option<&Qualifier>, request: &policy::Request<'_>) -> bool {
        self.policy(qualifier)
            .is_some_and(|policy| policy.allows(request))
    }

    fn version(&self, version: Version) -> Option<&Arc<VersionEntry>> {
        match version {
            Version::Latest => Some(&self.latest),
            Version::Number(n) => self.published.get(&n),
        }
    }
}

/// Returns AWS's error for a function that does not exist.
pub fn not_found(function: &FunctionRef, region: &str) -> Error {
    Error::new(
        ErrorCode::NotFound,
        format!("Function not found: {}", function.arn(region)),
    )
}

/// The functions that this gateway knows.
#[derive(Debug)]
pub struct Catalog {
    /// The region of all ARNs.
    pub region: String,
    /// Rate limits of the functions in the catalog.
    pub(crate) quotas: Quotas,
    functions: ShardedMap<FunctionKey, CatalogSlot>,
    tombstones: tombstones::Tombstones,
    urls: urls::Index,
    /// Set once the first complete snapshot has arrived from a controller.
    first_snapshot: SetOnce<()>,
}

impl Catalog {
    /// Creates an empty catalog.
    pub fn new(region: String) -> Self {
        Self {
            region,
            quotas: Quotas::default(),
            functions: ShardedMap::default(),
            tombstones: tombstones::Tombstones::default(),
            urls: urls::Index::default(),
            first_snapshot: SetOnce::new(),
        }
    }

    /// Whether the catalog has received a complete snapshot. If so, a function, URL or worker that
    /// is not in the catalog does not exist. If not, it may exist and not have arrived yet.
    pub fn is_complete(&self) -> bool {
        self.first_snapshot.initialized()
    }

    /// Waits until the catalog is complete. The document mirror is complete then too.
    pub async fn wait_until_complete(&self) {
        self.first_snapshot.wait().await;
    }

    /// Returns the function if it is known.
    pub fn find(&self, key: &FunctionKey) -> Option<Arc<FunctionRecord>> {
        match self.functions.get(key)? {
            CatalogSlot::Live(record) => Some(record),
            CatalogSlot::Deleted { .. } => None,
        }
    }

    /// Returns the current entry for the same function and version name as `version`. For
    /// `$LATEST`, that may be a newer revision. Returns `None` if the version does not exist any
    /// more.
    pub(crate) fn serving(&self, version: &VersionKey) -> Option<Arc<VersionEntry>> {
        let function = FunctionKey::new(&version.account, &version.function);
        self.find(&function)?.version(version.version).cloned()
    }

    /// Returns the accounts that have functions.
    pub fn accounts(&self) -> BTreeSet<AccountId> {
        let mut accounts = BTreeSet::new();
        self.functions.for_each(|key, known| {
            if matches!(known, CatalogSlot::Live(_)) {
                accounts.insert(key.account.clone());
            }
        });
        accounts
    }

    /// Returns the reserved and provisioned concurrency of the accounts that have any.
    pub(crate) fn allocated_concurrency(&self) -> BTreeMap<AccountId, u64> {
        let mut sums: BTreeMap<AccountId, u64> = BTreeMap::new();
        self.functions.for_each(|key, known| {
            if let CatalogSlot::Live(record) = known
                && record.allocated > 0
            {
                *sums.entry(key.account.clone()).or_default() += record.allocated;
            }
        });
        sums
    }

    /// Returns the names of an account's functions.
    pub fn function_names(&self, account: &AccountId) -> Vec<FunctionName> {
        let mut names = Vec::new();
        self.functions.for_each(|key, known| {
            if key.account == *account && matches!(known, CatalogSlot::Live(_)) {
                names.push(key.name.clone());
            }
        });
        names
    }

    /// Returns the number of known functions.
    pub(crate) fn len(&self) -> usize {
        self.functions.len()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::testing::function;

    #[test]
    fn the_version_that_serves_is_invoked_while_an_update_is_in_progress() {
        let mut function = function("f", 9);
        let mut old = function.latest.clone();
        old.generation = 3;
        old.config.timeout_s = 77;
        function.serving = Some(old);
        let record = FunctionRecord::new(&function, "us-east-1", &Quotas::default());
        let entry = record.find(None, 0).unwrap();
        assert_eq!(
            (
                entry.key.generation,
                entry.timeout_s,
                record.edition.generation
            ),
            (3, 77, 9)
        );
    }

    #[test]
    fn qualifiers_find_versions_and_an_alias_finds_one_by_chance() {
        use hearth_core::versions::{PublishedVersion, Weight};
        let mut function = function("f", 9);
        for n in [1, 2] {
            let mut snapshot = function.latest.clone();
            (snapshot.version, snapshot.generation) = (Version::Number(n), 3 + n);
            let version = PublishedVersion {
                snapshot,
                source: 3,
                state: if n == 1 {
                    State::Active
                } else {
                    State::Pending
                },
                scaling: None,
            };
            function.versions.insert(n, version);
        }
        let alias = Alias {
            version: Version::Number(1),
            description: String::new(),
            weights: [(2, Weight::new(0.5).unwrap())].into(),
            revision_id: "r".into(),
        };
        function.aliases.insert("live".into(), alias);
        function.changed = 12;
        let record = FunctionRecord::new(&function, "us-east-1", &Quotas::default());
        assert_eq!(record.edition.generation, 12);
        let find = |qualifier: &str, chance| {
            let qualifier: Qualifier = qualifier.parse().unwrap();
            record.find(Some(&qualifier), chance).map(|e| e.key.version)
        };
        for (qualifier, chance, version) in [
            ("1", 0, Some(Version::Number(1))),
            ("3", 0, None),
            ("$LATEST", 0, Some(Version::Latest)),
            ("live", 0, Some(Version::Number(2))),
            ("live", u64::MAX, Some(Version::Number(1))),
            ("nobody", 0, None),
        ] {
            assert_eq!(find(qualifier, chance), version, "{qualifier} {chance}");
        }
        for (qualifier, is_pending) in [("1", false), ("2", true), ("live", true), ("3", false)] {
            let named: Qualifier = qualifier.parse().unwrap();
            assert_eq!(record.is_pending(Some(&named)), is_pending, "{qualifier}");
        }
        let pending = record.version(Version::Number(2)).unwrap();
        let rejected = pending.check_invocable().unwrap_err();
        assert_eq!(rejected.code, ErrorCode::ResourceConflict);
    }
}
