//! Validates requests for provisioned concurrency, and derives a concurrency pool for each
//! provisioned version. The leader then chooses which workers keep the sandboxes, by granting them
//! permits of these pools.

use std::collections::BTreeMap;

use hearth_core::error::{Error, ErrorCode, Result, UNTYPED};
use hearth_core::function::{Function, State as FunctionState};
use hearth_core::ids::{AccountId, GrantSequence, PoolKey, Version};
use hearth_core::name::{FunctionName, Qualifier, function_arn};
use hearth_core::provider::NO_PROVIDER;
use hearth_core::versions::{ProvisionedConcurrency, Scaling};

use super::State;
use super::published::VersionStamp;

fn conflict(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::ResourceConflict, text)
}

const UNPUBLISHED: &str =
    "Provisioned Concurrency Configs cannot be applied to unpublished function versions.";
const ON_VERSION: &str = "Alias can't be used for Provisioned Concurrency configuration on an already Provisioned version";
const ON_ALIAS: &str = "Version is pointed by a Provisioned Concurrency alias";

/// Checks that a function's reserved concurrency, if it has any, is at least its total provisioned
/// concurrency.
pub(super) fn check_reserved(reserved: Option<u32>, provisioned: u64) -> Result<()> {
    match reserved {
        Some(reserved) if u64::from(reserved) < provisioned => Err(Error::invalid(format!(
            " ReservedConcurrentExecutions  {reserved} should not be lower than function's total provisioned concurrency [{provisioned}]."
        )).with_reason(UNTYPED)),
        Some(_) | None => Ok(()),
    }
}

impl State {
    /// Checks that an alias may be pointed at this version, given that the alias's provisioned
    /// concurrency moves to that version too.
    pub(super) fn check_move(function: &Function, alias: &str, version: Version) -> Result<()> {
        let own = Qualifier::Alias(alias.to_owned());
        let Some(taken) = function.provisioned.get(&own) else {
            return Ok(());
        };
        let Version::Number(version) = version else {
            return Err(Error::invalid(UNPUBLISHED));
        };
        if function.version_named(Some(&own)) == Some(Version::Number(version)) {
            return Ok(());
        }
        if function.provisioned_by_version().contains_key(&version) {
            return Err(conflict(ON_VERSION));
        }
        check_scaling(function, version, taken.requested)
    }

    /// Returns the version that the qualifier names, or an error if the version or alias does not
    /// exist.
    pub(super) fn check_qualifier(
        &self,
        function: &Function,
        qualifier: &Qualifier,
    ) -> Result<Version> {
        match (qualifier, function.version_named(Some(qualifier))) {
            (_, Some(version)) => Ok(version),
            (Qualifier::Version(version), None) => {
                self.check_version(function, *version)?;
                Ok(*version)
            }
            (Qualifier::Alias(alias), None) => {
                let arn = function_arn(&self.region, &function.account, &function.name);
                Err(Error::new(
                    ErrorCode::NotFound,
                    format!("Cannot find alias arn: {arn}:{alias}"),
                ))
            }
        }
    }

    pub(super) fn put_provisioned(
        &self,
        function: &mut Function,
        qualifier: &Qualifier,
        requested: u32,
        stamp: &VersionStamp<'_>,
    ) -> Result<bool> {
        let version = self.check_qualifier(function, qualifier)?;
        let Version::Number(number) = version else {
            return Err(Error::invalid(UNPUBLISHED));
        };
        check_scaling(function, number, requested)?;
        self.check_amount(function, number, requested)?;
        check_single_config(function, qualifier, number)?;
        let expected = ProvisionedConcurrency {
            requested,
            last_modified: stamp.at,
        };
        function.provisioned.insert(qualifier.clone(), expected);
        Ok(true)
    }

    /// Sets the minimum and maximum number of sandboxes that a version keeps. The smaller number is
    /// the version's provisioned concurrency from now on.
    pub(super) fn scale(
        &self,
        function: &mut Function,
        version: u64,
        scaling: Option<Scaling>,
        stamp: &VersionStamp<'_>,
    ) -> Result<bool> {
        if function.latest.config.provider().is_none() {
            return Err(Error::invalid(NO_PROVIDER));
        }
        self.check_version(function, Version::Number(version))?;
        let Scaling { min, max } = scaling.unwrap_or_default();
        let qualifier = Qualifier::Version(Version::Number(version));
        let before = function.versions.get_mut(&version);
        let before = before.and_then(|version| version.scaling.take());
        if before.is_some_and(|scaling| scaling.keeps_warm_sandboxes()) {
            function.provisioned.remove(&qualifier);
        }
        if let Some(min) = min.filter(|min| *min > 0) {
            self.put_provisioned(function, &qualifier, min, stamp)?;
        }
        let provisioned = function.provisioned_by_version().get(&version).copied();
        if let (Some(provisioned), Some(max)) = (provisioned.or(min), max)
            && provisioned > max
        {
            return Err(Error::invalid(format!(
                "MaxExecutionEnvironments ({max}) must not be less than the execution environments that are kept ({provisioned})."
            )));
        }
        if let Some(version) = function.versions.get_mut(&version) {
            version.scaling = scaling;
        }
        Ok(true)
    }

    fn check_amount(&self, function: &Function, version: u64, requested: u32) -> Result<()> {
        let mut by_version = function.provisioned_by_version();
        by_version.insert(version, requested);
        let total: u64 = by_version.into_values().map(u64::from).sum();
        if let Some(reserved) = function.reserved_concurrency {
            // With reserved concurrency, only the reservation limits the provisioned total, because
            // it is already excluded from the account's unreserved pool.
            return if total > u64::from(reserved) {
                Err(Error::invalid(
                    "Requested Provisioned Concurrency should not be greater than the reservedConcurrentExecution for function",
                ))
            } else {
                Ok(())
            };
        }
        let limits = self.limits_of(&function.account);
        let limit = limits.concurrency;
        if requested > limit {
            return Err(Error::invalid(format!(
                "Specified ConcurrentExecutions for function is greater than account's unreserved concurrency [{limit}]."
            )).with_reason(UNTYPED));
        }
        // Use the stored function's concurrency, because the account's total includes that value.
        // `function` is a modified copy, which may already have less.
        let known = self.functions.function(&function.account, &function.name);
        let known = known.unwrap_or(function).dedicated_concurrency();
        let before = self.functions.set_aside(&function.account);
        let after = before - known + total;
        limits.check_set_aside("ConcurrentExecutions", before, after)
    }

    /// Sets the function's own pools, derived from its reservation and its provisioned concurrency.
    pub(super) fn set_pools(&mut self, index: u64, account: &AccountId, name: &FunctionName) {
        let sequence = GrantSequence(index);
        let function = self.functions.function(account, name);
        let expected = function.map_or_else(BTreeMap::new, Function::provisioned_by_version);
        let whole = function.map_or_else(|| PoolKey::unreserved(account), Function::pool);
        let reserved = function.and_then(|f| f.reserved_concurrency);
        if let Some(reserved) = reserved {
            let taken: u32 = expected.values().fold(0, |sum, n| sum.saturating_add(*n));
            let left = reserved.saturating_sub(taken);
            if self.grants.table().limit(&whole) != Some(left) {
                self.grants
                    .set_reserved(account, name, Some(left), sequence);
            }
        }
        self.grants
            .set_provisioned(account, name, &whole, &expected, sequence);
        self.set_unreserved(index, account);
    }
}

/// Rejects provisioned concurrency that the version's scaling configuration does not allow.
pub(super) fn check_scaling(function: &Function, version: u64, requested: u32) -> Result<()> {
    let scaling = function.versions.get(&version).and_then(|v| v.scaling);
    let scaling = scaling.unwrap_or_default();
    if scaling.keeps_warm_sandboxes() || scaling.max.is_some_and(|max| requested > max) {
        return Err(conflict(
            "The version has a scaling configuration, which says how many execution environments it has. Change it with PutFunctionScalingConfig.",
        ));
    }
    Ok(())
}

/// Checks that the version has no other provisioned concurrency configuration. It may have at most
/// one, set either on the version itself or on an alias.
fn check_single_config(function: &Function, qualifier: &Qualifier, version: u64) -> Result<()> {
    if let FunctionState::Pending | FunctionState::Failed(_) = function.versions[&version].state {
        let state = match function.versions[&version].state {
            FunctionState::Pending => "Pending",
            FunctionState::Active | FunctionState::Failed(_) => "Failed",
        };
        return Err(conflict(format!(
            "The operation cannot be performed at this time. The function is currently in the following state: {state}"
        )));
    }
    if let Qualifier::Alias(alias) = qualifier
        && function
            .aliases
            .get(alias)
            .is_some_and(|a| !a.weights.is_empty())
    {
        return Err(Error::invalid(
            "Alias with weights can not be used with Provisioned Concurrency",
        ));
    }
    let is_taken = !function.provisioned.contains_key(qualifier)
        && function.provisioned_by_version().contains_key(&version);
    match qualifier {
        Qualifier::Alias(_) if is_taken => Err(conflict(ON_VERSION)),
        Qualifier::Version(_) if is_taken => Err(conflict(ON_ALIAS)),
        Qualifier::Alias(_) | Qualifier::Version(_) => Ok(()),
    }
}
