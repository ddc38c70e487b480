//! Finds the function versions that depend on a resource (a document), such as a capacity provider.
//! They reference it by its ARN, except for subnets and security groups, which they reference by
//! id.

use hearth_core::function::{Function, FunctionConfig, State as FunctionState};
use hearth_core::ids::{AccountId, Version};
use hearth_core::name::FunctionName;
use hearth_core::provider::WorkerPlacement;

use super::State;
use super::reply::Effect;

/// Maximum versions per response, regardless of the requested limit.
const PAGE_MAX: usize = 1_000;

/// A version of a function, and its state.
pub(super) type Dependent<'s> = (&'s FunctionName, Version, &'s FunctionState);

impl State {
    /// Versions of functions that reference an ARN, by function, `$LATEST` first.
    pub(super) fn dependents<'s>(
        &'s self,
        account: &AccountId,
        arn: &'s str,
    ) -> impl Iterator<Item = Dependent<'s>> {
        self.functions
            .in_account(account)
            .flat_map(move |function| {
                let signs = function.attached.code_signing.as_deref() == Some(arn);
                let named = configs(function).filter(move |(version, config, _)| {
                    let is_signed = signs && *version == Version::Latest;
                    is_signed
                        || config.provider().as_deref() == Some(arn)
                        || config.references_vpc_resource(arn)
                });
                named.map(|(version, _, state)| (&function.name, version, state))
            })
    }

    /// Returns at most `limit` dependents after the given one, and whether there are more.
    pub fn list_dependents(
        &self,
        account: &AccountId,
        arn: &str,
        after: Option<&(FunctionName, Version)>,
        limit: usize,
    ) -> (Vec<(FunctionName, Version, FunctionState)>, bool) {
        let is_later = |(function, version, _): &Dependent<'_>| {
            after.is_none_or(|(f, v)| (*function, *version) > (f, *v))
        };
        let mut rest = self.dependents(account, arn).filter(is_later);
        let found = rest.by_ref().take(limit.clamp(1, PAGE_MAX));
        let owned =
            |(function, version, state): Dependent<'_>| (function.clone(), version, state.clone());
        (found.map(owned).collect(), rest.next().is_some())
    }

    /// Copies a capacity provider's current worker selector into all functions that reference that
    /// provider.
    pub(super) fn place_functions(
        &mut self,
        index: u64,
        account: &AccountId,
        new: &WorkerPlacement,
    ) -> Vec<Effect> {
        let is_moved = |config: &FunctionConfig| {
            let placement = config.placement.as_ref();
            placement
                .is_some_and(|old| old.provider == new.provider && old.selector != new.selector)
        };
        let moved: Vec<FunctionName> = self
            .functions
            .in_account(account)
            .filter(|function| configs(function).any(|(_, config, _)| is_moved(config)))
            .map(|function| function.name.clone())
            .collect();
        for name in &moved {
            self.functions.edit(account, name, |function| {
                function.changed = index;
                let serving = function.serving.iter_mut().map(|v| &mut v.config);
                let published = function.versions.values_mut();
                let all = std::iter::once(&mut function.latest.config)
                    .chain(serving)
                    .chain(published.map(|v| &mut v.snapshot.config));
                for placement in all.filter_map(|config| config.placement.as_mut()) {
                    if placement.provider == new.provider {
                        placement.selector.clone_from(&new.selector);
                    }
                }
            });
        }
        let effect = |name| Effect::Function(account.clone(), name);
        moved.into_iter().map(effect).collect()
    }
}

/// The versions of a function with their configurations and states, `$LATEST` first.
fn configs(
    function: &Function,
) -> impl Iterator<Item = (Version, &FunctionConfig, &FunctionState)> {
    let published = function.versions.iter();
    let published = published.map(|(n, v)| (Version::Number(*n), &v.snapshot.config, &v.state));
    let latest = (Version::Latest, &function.latest.config, &function.state);
    std::iter::once(latest).chain(published)
}
