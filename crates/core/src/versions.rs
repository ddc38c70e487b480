//! Published versions, aliases and provisioned concurrency of a function. This module has their
//! types, qualifier resolution, and the status of an allocation. The replicated state applies their
//! changes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::function::{CodeRef, Function, FunctionVersion, State, UpdateStatus};
use crate::ids::{IdError, PoolKey, UnixMs, Version};
use crate::name::Qualifier;
use crate::signing::Signature;

/// An immutable snapshot of code and configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedVersion {
    /// The snapshot. Its `generation` is the log index at which it was published.
    pub snapshot: FunctionVersion,
    /// The generation of `$LATEST` that the version was published from.
    pub source: u64,
    /// Whether the version can be invoked. The state follows that of `$LATEST` if `$LATEST` was
    /// still being created.
    pub state: State,
    /// The limits on the number of sandboxes, for a function with a capacity provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<Scaling>,
}

/// "The minimum and maximum number of execution environments that can be provisioned" for a
/// version: AWS's `FunctionScalingConfig`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scaling {
    /// The number of sandboxes that are kept initialised: the version's provisioned concurrency.
    pub min: Option<u32>,
    /// The maximum number of sandboxes, busy or not. Gateways apply it to the reports of the
    /// workers, so several gateways together may exceed it for a moment.
    pub max: Option<u32>,
}

impl Scaling {
    /// Whether the version has sandboxes that are kept initialised.
    pub fn keeps_warm_sandboxes(&self) -> bool {
        self.min.is_some_and(|min| min > 0)
    }
}

/// The number of parts in a weight of 1.
const WHOLE: u32 = 1_000_000_000;

/// A share of an alias' invocations, in billionths: the state holds no floating-point numbers.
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

/// A pointer to one version, or to two by weight.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    /// The version that the alias points to.
    pub version: Version,
    /// Free text, may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The shares of other versions; there is at most one.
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

    /// Whether the alias points to a version, by weight or not.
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
    /// Returns a version. For `$LATEST` it is the one that the API shows.
    pub fn version(&self, version: Version) -> Option<&FunctionVersion> {
        match version {
            Version::Latest => Some(&self.latest),
            Version::Number(n) => self.versions.get(&n).map(|v| &v.snapshot),
        }
    }

    /// Returns the version that a qualifier names. For an alias it is the one without a weight.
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
        let resolved = self.provisioned.iter().filter_map(|(qualifier, wanted)| {
            match self.version_named(Some(qualifier))? {
                Version::Number(n) => Some((n, wanted.requested)),
                // The request for this was rejected.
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

    /// Returns the log index of the newest change in this document. A larger index means a newer
    /// document.
    pub fn last_change(&self) -> u64 {
        self.latest.generation.max(self.changed)
    }

    /// Whether a creation or update is in progress. Its completion does not raise the index. Of two
    /// documents with the same [`Self::last_change`], the settled one is the newer.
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

    /// Returns the approximate size of the copied data in `$LATEST` and the published versions,
    /// bytes. [`FunctionVersion::metadata_bytes`] excludes it.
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
            + map(&config.kept)
            + layers
    }

    /// Returns the size of the copied data: the provider's selection, the archives of the layers,
    /// and the signers of the code.
    fn copied_bytes(&self) -> usize {
        let place = self.config.place.as_ref();
        let place = place.map_or(0, |place| {
            60 + place.provider.len() + place.selector.metadata_bytes()
        });
        let layers = self.config.layer_contents.iter();
        let layers: usize = layers.map(|layer| 130 + signers_bytes(layer)).sum();
        place + layers + signers_bytes(&self.code)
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
#[path = "versions_tests.rs"]
mod tests;
