//! An index of the functions that wait for a worker to prepare them. They are grouped by account
//! and by kind (image or archive), so that a backlog in one group cannot starve the others.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::function::{Function, PackageType};
use hearth_core::ids::AccountId;
use hearth_core::name::FunctionName;

/// An account, and whether the group holds its image functions (`true`) or its archive functions.
type UnsettledGroup = (AccountId, bool);

/// The functions with a creation or update in progress. Empty groups are removed, so that indexes
/// with the same functions compare as equal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UnsettledFunctions(BTreeMap<UnsettledGroup, BTreeSet<FunctionName>>);

impl UnsettledFunctions {
    /// Adds or removes a function, according to its state.
    pub(super) fn update(&mut self, function: &Function) {
        if super::snap_start::unprepared(function).next().is_none() {
            return self.remove(function);
        }
        let names = self.0.entry(group(function)).or_default();
        names.insert(function.name.clone());
    }

    pub(super) fn remove(&mut self, function: &Function) {
        let group = group(function);
        if let Some(names) = self.0.get_mut(&group) {
            names.remove(&function.name);
            if names.is_empty() {
                self.0.remove(&group);
            }
        }
    }

    /// Returns the first `limit` functions of each group.
    pub(super) fn first(&self, limit: usize) -> impl Iterator<Item = (&AccountId, &FunctionName)> {
        self.0.iter().flat_map(move |((account, _), names)| {
            let first = names.iter().take(limit);
            first.map(move |name| (account, name))
        })
    }
}

fn group(function: &Function) -> UnsettledGroup {
    let is_image = function.latest.config.package_type == PackageType::Image;
    (function.account.clone(), is_image)
}
