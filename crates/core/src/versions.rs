//! Published versions, aliases and provisioned concurrency of a function. This module has their
//! types, qualifier resolution, and the status of an allocation. The replicated state applies their
//! changes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::function::{CodeRef, Function, FunctionVersion, State, UpdateStatus};
use crate::ids::{IdError, LATEST_PUBLISHED_NUMBER, PoolKey, UnixMs, Version};
use crate::name::Qualifier;
use crate::signing::Signature;

/// An immutable snapshot of code and configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedVersion {
    /// The snapshot. Its `generation` is the log index at which it was published. For
    /// `$LATEST.PUBLISHED`, it is that of the `$LATEST` that it copies.
    pub snapshot: FunctionVersion,
    /// The generation of `$LATEST` that the version was published from.
    pub source: u64,
    /// Whether the version can be invoked. A version that was published while `$LATEST` was still
    /// being created takes its state from `$LATEST`.
    pub state: State,
    /// The limits on the number of sandboxes, for a function with a capacity provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<Scaling>,
}

impl PublishedVersion {
    /// Whether this is `$LATEST.PUBLISHED`, and takes over `$LATEST` once its update succeeds.
    pub fn waits_for_update(&self) -> bool {
        self.snapshot.version == Version::LATEST_PUBLISHED
            && self.source != self.snapshot.generation
    }
}

/// "The minimum and maximum number of execution environments that can be provisioned" for a
/// version: AWS's `FunctionScalingConfig`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scaling {
    /// The number of sandboxes that are kept initialised: the version's provisioned concurrency.
    pub min: Option<u32>,
    /// The maximum number of sandboxes, busy or idle. Each gateway enforces it based on the
    /// workers' reports, so several gateways together may briefly exceed it.
    pub max: Option<u32>,
}

impl Scaling {
    /// Whether the version has sandboxes that are kept initialised.
    pub fn keeps_warm_sandboxes(&self) -> bool {
        self.min.is_some_and(|min| min > 0)
    }
}

/// A weight of 1, expressed in billionths.
const WHOLE: u32 = 1_000_000_000;

/// A share of an alias's invocations. It is stored in billionths, because the replicated state
/// holds no floating-point numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Weight(u32);

impl Weight {
    /// Creates a weight from a number from 0 to 1.
    pub fn new(share: f64) -> Result<Self, IdError> {
        if !(0.0..=1.0).contains(&share) {
            return Err(IdError::weight(&share.to_string()));
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "from 0 to 1e9"
        )]
        let parts = (share * f64::from(WHOLE)).round() as u32;
        Ok(Self(parts))
    }

    /// Returns the number from 0 to 1, to nine digits.
    pub fn share(self) -> f64 {
        f64::from(self.0) / f64::from(WHOLE)
    }
}

/// An alias: a name that points to one version, or splits invocations between two versions by
/// weight.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    /// The version that the alias points to.
    pub version: Version,
    /// Free text, may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The additional version and its share of the invocations. There is at most one entry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub weights: BTreeMap<u64, Weight>,
    /// The revision, which changes with every mutation.
    pub revision_id: String,
}

impl Alias {
    /// Returns the version for one invocation. `chance` is a uniformly distributed random number.
    pub fn route(&self, chance: u64) -> Version {
        let drawn = (u128::from(chance) * u128::from(WHOLE)) >> 64;
        let mut below = 0_u128;
        for (version, weight) in &self.weights {
            below += u128::from(weight.0);
            if drawn < below {
                return Version::Number(*version);
            }
        }
        self.version
    }

    /// Whether the alias points to `version`, as its main version or as its weighted additional
    /// one.
    pub fn refers_to(&self, version: u64) -> bool {
        self.version == Version::Number(version) || self.weights.contains_key(&version)
    }
}

/// Sandboxes that a user wants initialised at all times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvisionedConcurrency {
    /// The number of sandboxes.
    pub requested: u32,
    /// The time of the request.
    pub last_modified: UnixMs,
}

/// The pools that invocations of a version may use. An invocation takes its permit from the first
/// pool that has one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pools {
    /// The version's provisioned concurrency.
    pub provisioned: Option<PoolKey>,
    /// The function's reserved concurrency or the account's unreserved pool.
    pub on_demand: PoolKey,
}

impl Pools {
    /// Returns the pools in the order in which they are used.
    pub fn iter(&self) -> impl Iterator<Item = &PoolKey> {
        self.provisioned.iter().chain([&self.on_demand])
    }
}

impl Function {
    /// Returns a version. For `$LATEST`, this is the state that the API shows, which invocations
    /// may not run yet.
    pub fn version(&self, version: Version) -> Option<&FunctionVersion> {
        match version {
            Version::Latest => Some(&self.latest),
            Version::Number(n) => self.versions.get(&n).map(|v| &v.snapshot),
        }
    }

    /// Returns `$LATEST.PUBLISHED`.
    pub fn latest_published(&self) -> Option<&PublishedVersion> {
        self.versions.get(&LATEST_PUBLISHED_NUMBER)
    }

    /// Returns the version that a qualifier names. For an alias, this is its main version, not the
    /// weighted additional one.
    pub fn version_named(&self, qualifier: Option<&Qualifier>) -> Option<Version> {
        let version = match qualifier {
            None => Version::Latest,
            Some(Qualifier::Version(version)) => *version,
            Some(Qualifier::Alias(alias)) => self.aliases.get(alias)?.version,
        };
        self.version(version).map(|_| version)
    }

    /// Returns the provisioned concurrency of each version that has any. A version has at most one
    /// allocation.
    pub fn provisioned_by_version(&self) -> BTreeMap<u64, u32> {
        let resolved = self.provisioned.iter().filter_map(|(qualifier, expected)| {
            match self.version_named(Some(qualifier))? {
                Version::Number(n) => Some((n, expected.requested)),
                // This cannot happen, because a request for provisioned concurrency on `$LATEST` is
                // rejected.
                Version::Latest => None,
            }
        });
        resolved.collect()
    }

    /// Returns the provisioned executions of all versions.
    pub fn provisioned_total(&self) -> u64 {
        let each = self.provisioned_by_version().into_values();
        each.map(u64::from).sum()
    }

    /// Returns the executions that are reserved for the function alone. "You can't allocate more
    /// provisioned concurrency than reserved concurrency for a function": provisioned executions
    /// are a part of the reserved ones.
    pub fn dedicated_concurrency(&self) -> u64 {
        match self.reserved_concurrency {
            Some(reserved) => u64::from(reserved),
            None => self.provisioned_total(),
        }
    }

    /// Returns the pools that invocations of a version may use.
    pub fn pools(&self, version: Version) -> Pools {
        let provisioned = match version {
            Version::Latest => None,
            Version::Number(n) => self
                .provisioned_by_version()
                .contains_key(&n)
                .then(|| PoolKey::provisioned(&self.account, &self.name, n)),
        };
        Pools {
            provisioned,
            on_demand: self.pool(),
        }
    }

    /// Returns the Raft log index of the function's newest change. Of two copies of a function, the
    /// one with the larger index is newer.
    pub fn last_change(&self) -> u64 {
        self.latest.generation.max(self.changed)
    }

    /// Whether a creation or update is in progress. Completing it does not raise
    /// [`Self::last_change`], so of two copies of a function with the same index, the one that is
    /// no longer in progress is newer.
    pub fn is_unsettled(&self) -> bool {
        self.state == State::Pending || self.update == UpdateStatus::InProgress
    }

    /// Returns the longest timeout of any version that may run, seconds.
    pub fn longest_timeout_s(&self) -> u32 {
        let published = self.versions.values().map(|v| &v.snapshot);
        let all = std::iter::once(&self.latest)
            .chain(&self.serving)
            .chain(published);
        all.map(|v| v.config.timeout_s).max().unwrap_or(0)
    }

    /// Returns the approximate size of the metadata of published versions, aliases and other
    /// settings, bytes.
    pub fn published_bytes(&self) -> usize {
        let versions = self.versions.values().map(|v| v.snapshot.metadata_bytes());
        let aliases = self
            .aliases
            .iter()
            .map(|(name, alias)| 200 + name.len() + alias.description.len());
        versions.chain(aliases).sum::<usize>() + self.attached.metadata_bytes()
    }

    /// Returns the approximate size in bytes of the data that `$LATEST` and the published versions
    /// copy from other resources, such as layers. [`FunctionVersion::metadata_bytes`] excludes it.
    pub fn copied_bytes(&self) -> usize {
        let published = self.versions.values().map(|v| &v.snapshot);
        let all = std::iter::once(&self.latest).chain(published);
        all.map(FunctionVersion::copied_bytes).sum()
    }
}

impl FunctionVersion {
    /// Returns the approximate size of the version's metadata, bytes.
    pub fn metadata_bytes(&self) -> usize {
        let config = &self.config;
        let map = |map: &BTreeMap<String, String>| -> usize {
            map.iter().map(|(k, v)| k.len() + v.len() + 8).sum()
        };
        let layers: usize = config.layers.iter().map(|l| l.len() + 4).sum();
        600 + config.role.len()
            + config.description.len()
            + config.handler.as_ref().map_or(0, String::len)
            + config.environment.as_ref().map_or(0, map)
            + config.sealed_environment.as_ref().map_or(0, String::len)
            + map(&config.other_fields)
            + layers
    }

    /// Returns the size in bytes of the data that is copied from other resources: the capacity
    /// provider's selector, the layers' archive references, and the signers of the code.
    fn copied_bytes(&self) -> usize {
        let placement = self.config.placement.as_ref();
        let placement = placement.map_or(0, |placement| {
            60 + placement.provider.len() + placement.selector.metadata_bytes()
        });
        let layers = self.config.layer_contents.iter();
        let layers: usize = layers.map(|layer| 130 + signers_bytes(layer)).sum();
        let packages = self.config.layer_contents.iter().chain([&self.code]);
        let machine_code = packages.filter_map(|package| package.machine_code.as_ref());
        let machine_code: usize = machine_code.map(|code| 60 + code.file.len()).sum();
        placement + layers + machine_code + signers_bytes(&self.code)
    }
}

fn signers_bytes(code: &CodeRef) -> usize {
    match &code.signed {
        Some(Signature::By(arns)) => arns.iter().map(|arn| arn.len() + 4).sum(),
        Some(Signature::Broken | Signature::Unknown | Signature::Expired) | None => 0,
    }
}

/// The status of an allocation of provisioned concurrency.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvisionedStatus {
    /// AWS's `AllocatedProvisionedConcurrentExecutions`.
    pub allocated: u32,
    /// Sandboxes with a successful init phase.
    pub available: u32,
    /// The reason why the allocation failed, if it did: AWS's code or a text.
    pub failure: Option<String>,
}

/// AWS's `Status` of an allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllocationStatus {
    /// The sandboxes are being created.
    InProgress,
    /// All sandboxes are ready.
    Ready,
    /// The sandboxes cannot be created at the moment. The attempts continue.
    Failed,
}

impl ProvisionedStatus {
    /// Returns the status of a request for this number of sandboxes.
    pub fn status_for(&self, requested: u32) -> AllocationStatus {
        if self.available >= requested {
            AllocationStatus::Ready
        } else if self.failure.is_some() {
            AllocationStatus::Failed
        } else {
            AllocationStatus::InProgress
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of qualifier resolution, the version that a random number picks, and the status of an
    //! allocation.

    use proptest::prelude::*;

    use super::*;
    use crate::function::FunctionConfig;
    use crate::ids::Digest;
    use crate::provider::{Selector, WorkerPlacement};

    fn snapshot(version: Version) -> FunctionVersion {
        FunctionVersion {
            version,
            generation: 1,
            config: FunctionConfig::with_defaults("role".into()),
            code: CodeRef::archive(Digest([0; 32]), 1),
            last_modified: UnixMs(0),
            revision_id: "r".into(),
        }
    }

    fn alias(version: Version, weights: &[(u64, f64)]) -> Alias {
        let weights = weights.iter().map(|(n, w)| (*n, Weight::new(*w).unwrap()));
        Alias {
            version,
            description: String::new(),
            weights: weights.collect(),
            revision_id: "r".into(),
        }
    }

    fn function(versions: &[u64]) -> Function {
        let published = |n: &u64| PublishedVersion {
            snapshot: snapshot(Version::Number(*n)),
            source: 1,
            state: State::Active,
            scaling: None,
        };
        let (account, name) = ("123456789012".parse().unwrap(), "f".parse().unwrap());
        Function {
            state: State::Active,
            update: UpdateStatus::Successful,
            versions: versions.iter().map(|n| (*n, published(n))).collect(),
            last_version: 9,
            ..Function::new(account, name, snapshot(Version::Latest))
        }
    }

    #[test]
    fn weights_are_shown_as_they_were_sent() {
        for share in [0.0, 0.1, 0.25, 0.333, 0.999, 1.0] {
            let shown = Weight::new(share).unwrap().share();
            assert!((shown - share).abs() < f64::EPSILON, "{shown} {share}");
        }
        for bad in [-0.1, 1.000_1, f64::NAN, f64::INFINITY] {
            assert!(Weight::new(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_alias_routes_the_share_of_its_weight_elsewhere() {
        let routed = alias(Version::Number(1), &[(2, 0.25)]);
        let quarter = u64::MAX / 4;
        for (chance, version) in [
            (0, 2),
            (quarter - 1_000_000_000_000, 2),
            (quarter + 1_000_000_000_000, 1),
            (u64::MAX, 1),
        ] {
            assert_eq!(routed.route(chance), Version::Number(version), "{chance}");
        }
        let all = alias(Version::Number(1), &[(2, 1.0)]);
        assert_eq!(all.route(u64::MAX), Version::Number(2));
        let none = alias(Version::Number(1), &[(2, 0.0)]);
        assert_eq!(none.route(0), Version::Number(1));
        assert!(none.refers_to(2) && none.refers_to(1) && !none.refers_to(3));
    }

    #[test]
    fn copies_of_selectors_layers_and_signers_are_counted() {
        let mut f = function(&[1]);
        assert_eq!(f.copied_bytes(), 0);
        let changes: [fn(&mut FunctionVersion); 3] = [
            |version| {
                let labels = BTreeMap::from([("gpu".to_owned(), "y".repeat(200))]);
                let selector = Selector {
                    labels,
                    ..Selector::default()
                };
                let provider = "arn".into();
                version.config.placement = Some(Box::new(WorkerPlacement { provider, selector }));
            },
            |version| version.config.layer_contents = vec![version.code.clone(); 2],
            |version| version.code.signed = Some(Signature::By(vec!["a".repeat(200)])),
        ];
        for change in changes {
            let before = f.copied_bytes();
            change(&mut f.versions.get_mut(&1).unwrap().snapshot);
            assert!(f.copied_bytes() >= before + 200, "{before}");
        }
    }

    /// The computed sizes must not change between releases, because controllers reject a version
    /// based on them, and controllers of different releases must agree. Changing them needs a new
    /// command level (`controller/src/state/command.rs`), with the old sizes still used below that
    /// level.
    #[test]
    fn a_functions_document_is_counted_alike_in_every_release() {
        let mut f = function(&[1]);
        let map = |key: &str, value: &str| BTreeMap::from([(key.to_owned(), value.to_owned())]);
        let version = &mut f.versions.get_mut(&1).unwrap().snapshot;
        version.code.signed = Some(Signature::By(vec!["arn:s".into()]));
        let config = &mut version.config;
        config.description = "ab".into();
        config.handler = Some("a.b".into());
        config.environment = Some(map("K", "v"));
        config.sealed_environment = Some("xyz".into());
        config.other_fields = map("A", "{}");
        config.layers = vec!["arn:l".into()];
        config.layer_contents = vec![version.code.clone()];
        let selector = Selector {
            labels: map("gpu", "a"),
            allowed_types: vec!["big".into()],
            ..Selector::default()
        };
        let provider = "arn:p".into();
        config.placement = Some(Box::new(WorkerPlacement { provider, selector }));
        assert_eq!(f.latest.metadata_bytes(), 604);
        assert_eq!(f.published_bytes(), 604 + 2 + 3 + 10 + 3 + 11 + 9);
        assert_eq!(f.copied_bytes(), (60 + 5 + 12 + 7) + (130 + 9) + 9);
    }

    #[test]
    fn names_mean_versions_that_exist() {
        let mut f = function(&[1, 3]);
        f.aliases
            .insert("live".into(), alias(Version::Number(3), &[]));
        f.aliases.insert("next".into(), alias(Version::Latest, &[]));
        for (qualifier, version) in [
            ("$LATEST", Some(Version::Latest)),
            ("1", Some(Version::Number(1))),
            ("2", None),
            ("live", Some(Version::Number(3))),
            ("next", Some(Version::Latest)),
            ("nobody", None),
        ] {
            let qualifier: Qualifier = qualifier.parse().unwrap();
            assert_eq!(f.version_named(Some(&qualifier)), version, "{qualifier}");
        }
        assert_eq!(f.version_named(None), Some(Version::Latest));
    }

    #[test]
    fn provisioned_concurrency_belongs_to_the_version_of_the_alias() {
        let mut f = function(&[1, 2]);
        f.aliases
            .insert("live".into(), alias(Version::Number(2), &[(1, 0.5)]));
        let expected = ProvisionedConcurrency {
            requested: 5,
            last_modified: UnixMs(0),
        };
        f.provisioned.insert("live".parse().unwrap(), expected);
        assert_eq!(f.provisioned_by_version(), [(2, 5)].into());
        assert_eq!(f.pools(Version::Number(1)).provisioned, None);
        let pools = f.pools(Version::Number(2));
        let provisioned = PoolKey::provisioned(&f.account, &f.name, 2);
        let unreserved = PoolKey::unreserved(&f.account);
        assert_eq!(
            pools.iter().collect::<Vec<_>>(),
            [&provisioned, &unreserved]
        );
        assert_eq!(f.dedicated_concurrency(), 5);
        f.reserved_concurrency = Some(20);
        assert_eq!(f.dedicated_concurrency(), 20, "a part of what is reserved");
    }

    #[test]
    fn an_allocation_is_ready_once_all_of_it_is_there() {
        let status = |available, failure: Option<&str>| ProvisionedStatus {
            allocated: 3,
            available,
            failure: failure.map(str::to_owned),
        };
        for (available, failure, expected) in [
            (0, None, AllocationStatus::InProgress),
            (2, None, AllocationStatus::InProgress),
            (3, None, AllocationStatus::Ready),
            (4, None, AllocationStatus::Ready),
            (2, Some("init"), AllocationStatus::Failed),
            (3, Some("init"), AllocationStatus::Ready),
        ] {
            assert_eq!(status(available, failure).status_for(3), expected);
        }
    }

    proptest! {
        #[test]
        fn an_alias_only_ever_means_its_own_versions(share in 0.0..=1.0_f64, chance: u64) {
            let routed = alias(Version::Number(1), &[(2, share)]).route(chance);
            prop_assert!(routed == Version::Number(1) || routed == Version::Number(2));
        }
    }
}
