//! The functions and their states: `Pending -> Active | Failed`, and for updates `InProgress ->
//! Successful | Failed`. The pools that are derived from reservations are in `grants`.

use std::collections::BTreeMap;

use hearth_core::error::{Error, ErrorCode, FUNCTION_PENDING, NO_FUNCTION, Result};
use hearth_core::function::{
    CodeRef, ConfigPatch, Function, FunctionVersion, PackageType, State, UpdateStatus,
};
use hearth_core::ids::{AccountId, UnixMs, Version};
use hearth_core::name::{FunctionName, function_arn};
use hearth_core::{image, limits};
use serde::{Deserialize, Serialize};

use super::command::SettleOutcome;
use super::published;
use super::unsettled::UnsettledFunctions;

type ByName = BTreeMap<FunctionName, Function>;

/// The functions of all accounts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredFunctions", into = "StoredFunctions")]
pub struct Functions {
    accounts: BTreeMap<AccountId, ByName>,
    /// An index of the functions that wait for a worker to prepare them, derived from `accounts`.
    unsettled: UnsettledFunctions,
    /// Each account's usage, summed over its functions and derived from `accounts`. It is cached
    /// because every command of the account needs it.
    totals: BTreeMap<AccountId, UsageTotals>,
}

/// How much of an account's limits one function uses, or all of its functions together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct UsageTotals {
    set_aside: u64,
    code_bytes: u128,
}

impl UsageTotals {
    fn of(function: &Function) -> Self {
        let versions = std::iter::once(&function.latest).chain(published::snapshots(function));
        Self {
            set_aside: function.dedicated_concurrency(),
            code_bytes: versions.map(|v| u128::from(v.code.size_bytes)).sum(),
        }
    }

    /// Updates the totals after a function has changed: subtracts its old usage `before`, and adds
    /// its new usage `after`.
    fn replace(&mut self, before: Self, after: Self) {
        self.set_aside = self.set_aside - before.set_aside + after.set_aside;
        self.code_bytes = self.code_bytes - before.code_bytes + after.code_bytes;
    }
}

#[derive(Serialize, Deserialize)]
struct StoredFunctions {
    accounts: BTreeMap<AccountId, ByName>,
}

impl From<Functions> for StoredFunctions {
    fn from(functions: Functions) -> Self {
        Self {
            accounts: functions.accounts,
        }
    }
}

impl From<StoredFunctions> for Functions {
    fn from(stored: StoredFunctions) -> Self {
        let mut functions = Self {
            accounts: stored.accounts,
            unsettled: UnsettledFunctions::default(),
            totals: BTreeMap::new(),
        };
        for (account, names) in &functions.accounts {
            let totals = functions.totals.entry(account.clone()).or_default();
            for function in names.values() {
                totals.replace(UsageTotals::default(), UsageTotals::of(function));
            }
        }
        let mut unsettled = UnsettledFunctions::default();
        for function in functions.iter() {
            unsettled.update(function);
        }
        functions.unsettled = unsettled;
        functions
    }
}

/// The generation, time and revision id of a change of code or configuration.
#[derive(Clone, Debug)]
pub(super) struct RevisionStamp<'a> {
    pub(super) generation: u64,
    pub(super) at: UnixMs,
    pub(super) revision_id: &'a str,
}

impl Functions {
    pub(super) fn create(
        &mut self,
        mut function: Function,
        change: &RevisionStamp<'_>,
    ) -> Result<Function> {
        check_tags(&function.tags)?;
        let names = self.accounts.entry(function.account.clone()).or_default();
        if names.contains_key(&function.name) {
            return Err(Error::new(
                ErrorCode::ResourceConflict,
                format!("Function already exist: {}", function.name),
            ));
        }
        change.stamp(&mut function.latest);
        self.unsettled.update(&function);
        names.insert(function.name.clone(), function.clone());
        let totals = self.totals.entry(function.account.clone()).or_default();
        totals.replace(UsageTotals::default(), UsageTotals::of(&function));
        Ok(function)
    }

    /// Returns the function, if it may be updated.
    pub fn check_update(
        &self,
        region: &str,
        account: &AccountId,
        name: &FunctionName,
        expected_revision: Option<&str>,
    ) -> Result<&Function> {
        let function = self.find(region, account, name)?;
        if expected_revision.is_some_and(|r| r != function.latest.revision_id) {
            return Err(Error::new(
                ErrorCode::PreconditionFailed,
                "The Revision Id provided does not match the latest Revision Id. Call the GetFunction/GetAlias API to retrieve the latest Revision Id",
            ));
        }
        let conflict = |text: String| Err(Error::new(ErrorCode::ResourceConflict, text));
        if function.state == State::Pending {
            let text = "The operation cannot be performed at this time. The function is currently in the following state: Pending";
            return Err(Error::new(ErrorCode::ResourceConflict, text).with_reason(FUNCTION_PENDING));
        }
        if function.update == UpdateStatus::InProgress {
            let arn = function_arn(region, account, name);
            return conflict(format!(
                "The operation cannot be performed at this time. An update is in progress for resource: {arn}"
            ));
        }
        Ok(function)
    }

    /// Starts an update of a function, which the caller must have validated. The previous code and
    /// configuration keep serving invocations until the update completes.
    pub(super) fn begin_update(
        &mut self,
        account: &AccountId,
        name: &FunctionName,
        change: &RevisionStamp<'_>,
        edit: impl FnOnce(&mut FunctionVersion),
    ) -> Option<Function> {
        self.edit(account, name, |function| {
            edit(&mut function.latest);
            change.stamp(&mut function.latest);
            function.update = UpdateStatus::InProgress;
            function.clone()
        })
    }

    /// Completes a creation or update. Returns `None` if no change of that generation is in
    /// progress.
    pub(super) fn settle(
        &mut self,
        account: &AccountId,
        name: &FunctionName,
        generation: u64,
        outcome: &SettleOutcome,
        revision_id: &str,
    ) -> Option<Function> {
        self.function(account, name)
            .filter(|f| f.latest.generation == generation && f.is_unsettled())?;
        self.edit(account, name, |function| {
            function.latest.revision_id = revision_id.to_owned();
            published::settle(function, generation, outcome);
            settle(function, outcome);
            function.clone()
        })
    }

    pub(super) fn delete(
        &mut self,
        region: &str,
        account: &AccountId,
        name: &FunctionName,
    ) -> Result<Function> {
        let removed = self
            .accounts
            .get_mut(account)
            .and_then(|names| names.remove(name));
        if let Some(removed) = &removed {
            self.unsettled.remove(removed);
        }
        if let (Some(removed), Some(totals)) = (&removed, self.totals.get_mut(account)) {
            totals.replace(UsageTotals::of(removed), UsageTotals::default());
        }
        if self.accounts.get(account).is_some_and(BTreeMap::is_empty) {
            self.accounts.remove(account);
            self.totals.remove(account);
        }
        removed.ok_or_else(|| not_found(region, account, name))
    }

    pub(super) fn set_reserved(
        &mut self,
        account: &AccountId,
        name: &FunctionName,
        reserved: Option<u32>,
        revision_id: &str,
        index: u64,
    ) -> Option<Function> {
        self.edit(account, name, |function| {
            function.reserved_concurrency = reserved;
            function.changed = index;
            revision_id.clone_into(&mut function.latest.revision_id);
            function.clone()
        })
    }

    pub(super) fn tag(
        &mut self,
        account: &AccountId,
        name: &FunctionName,
        tags: BTreeMap<String, String>,
        revision_id: &str,
        index: u64,
    ) -> Result<Option<Function>> {
        check_tags(&tags)?;
        Ok(self.edit(account, name, |function| {
            function.tags = tags;
            function.changed = index;
            revision_id.clone_into(&mut function.latest.revision_id);
            function.clone()
        }))
    }

    /// Returns a function, or AWS's "not found" error (HTTP 404).
    pub fn find(
        &self,
        region: &str,
        account: &AccountId,
        name: &FunctionName,
    ) -> Result<&Function> {
        self.function(account, name)
            .ok_or_else(|| not_found(region, account, name))
    }

    pub fn function(&self, account: &AccountId, name: &FunctionName) -> Option<&Function> {
        self.accounts.get(account)?.get(name)
    }

    /// Changes a function, and updates its account's usage totals.
    pub(super) fn edit<T>(
        &mut self,
        account: &AccountId,
        name: &FunctionName,
        edit: impl FnOnce(&mut Function) -> T,
    ) -> Option<T> {
        let function = self.accounts.get_mut(account)?.get_mut(name)?;
        let before = UsageTotals::of(function);
        let result = edit(function);
        self.unsettled.update(function);
        let totals = self.totals.entry(account.clone()).or_default();
        totals.replace(before, UsageTotals::of(function));
        Some(result)
    }

    /// Returns all functions, ordered by account and name.
    pub fn iter(&self) -> impl Iterator<Item = &Function> {
        self.accounts.values().flat_map(BTreeMap::values)
    }

    /// Returns the functions of an account, ordered by name.
    pub fn in_account(&self, account: &AccountId) -> impl Iterator<Item = &Function> {
        self.accounts
            .get(account)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    /// Returns functions with a creation or update in progress. For each account, these are the
    /// first `limit` image functions, and the first `limit` archive functions.
    pub fn unsettled(&self, limit: usize) -> impl Iterator<Item = &Function> {
        self.unsettled
            .first(limit)
            .filter_map(|(account, name)| self.function(account, name))
    }

    /// Returns the functions of an account after the name `after`, and whether there are more. The
    /// page ends after `limit` functions, or before a function that does not fit. It has at least
    /// one function.
    pub fn page(
        &self,
        account: &AccountId,
        after: Option<&FunctionName>,
        limit: usize,
        mut fits: impl FnMut(&Function) -> bool,
    ) -> (Vec<Function>, bool) {
        use std::ops::Bound::{Excluded, Unbounded};
        let Some(names) = self.accounts.get(account) else {
            return (Vec::new(), false);
        };
        let start = after.map_or(Unbounded, Excluded);
        let range = names.range::<FunctionName, _>((start, Unbounded));
        let mut rest = range.map(|(_, function)| function).peekable();
        let mut page = Vec::new();
        while page.len() < limit
            && let Some(function) = rest.next_if(|&next| fits(next) || page.is_empty())
        {
            page.push(function.clone());
        }
        (page, rest.peek().is_some())
    }

    /// Returns the accounts that have functions.
    pub fn accounts(&self) -> impl Iterator<Item = &AccountId> {
        self.accounts.keys()
    }

    /// Returns the bytes of code of an account: "the total size of deployment packages". Each
    /// version counts once.
    pub fn code_bytes(&self, account: &AccountId) -> u64 {
        let total = self.totals.get(account).map_or(0, |t| t.code_bytes);
        u64::try_from(total).unwrap_or(u64::MAX)
    }

    /// Returns the total concurrency that an account has set aside for individual functions: each
    /// function's reserved concurrency, or its provisioned concurrency if it has no reservation.
    pub fn set_aside(&self, account: &AccountId) -> u64 {
        self.totals.get(account).map_or(0, |t| t.set_aside)
    }

    /// Returns the archives that functions refer to, layers included.
    pub(super) fn codes(&self) -> impl Iterator<Item = &CodeRef> {
        self.iter().flat_map(codes_of)
    }

    /// Returns the same for the functions of one account.
    pub(super) fn codes_in_account(&self, account: &AccountId) -> Vec<&CodeRef> {
        self.in_account(account).flat_map(codes_of).collect()
    }
}

fn codes_of(function: &Function) -> impl Iterator<Item = &CodeRef> {
    let latest = std::iter::once(&function.latest).chain(&function.serving);
    let versions = latest.chain(published::snapshots(function));
    versions.flat_map(|v| std::iter::once(&v.code).chain(&v.config.layer_contents))
}

impl RevisionStamp<'_> {
    fn stamp(&self, version: &mut FunctionVersion) {
        version.generation = self.generation;
        version.last_modified = self.at;
        self.revision_id.clone_into(&mut version.revision_id);
    }
}

/// Rejects an image for an archive function, and an archive for an image function. Gateways check
/// this too, but the function may have been recreated since.
pub(super) fn check_kind(function: &Function, code: &CodeRef) -> Result<()> {
    let rejected = match (function.latest.config.package_type, &code.image) {
        (PackageType::Zip, None) | (PackageType::Image, Some(_)) => return Ok(()),
        (PackageType::Zip, Some(_)) => image::IMAGE_FOR_ZIP,
        (PackageType::Image, None) => image::ZIP_FOR_IMAGE,
    };
    Err(Error::invalid(rejected))
}

/// Rejects configuration changes that are invalid for this function. For example, a container image
/// function cannot have a runtime or layers, because the image contains both.
pub(super) fn check_patch(function: &Function, patch: &ConfigPatch) -> Result<()> {
    let has_layers = patch
        .layers
        .as_ref()
        .is_some_and(|layers| !layers.arns.is_empty());
    let is_for_archives = patch.runtime.is_some() || patch.handler.is_some() || has_layers;
    if function.latest.config.package_type == PackageType::Image && is_for_archives {
        return Err(Error::invalid(image::NOT_FOR_IMAGES));
    }
    // A function may switch from one capacity provider to another, but a function that was created
    // without one cannot get one.
    if patch.provider().is_some() && function.latest.config.provider().is_none() {
        return Err(Error::invalid(
            "CapacityProviderConfig isn't supported for Lambda Default functions.",
        ));
    }
    Ok(())
}

/// Records the outcome of a creation or update in the function.
fn settle(function: &mut Function, outcome: &SettleOutcome) {
    match outcome {
        SettleOutcome::Successful => {
            function.state = State::Active;
            function.update = UpdateStatus::Successful;
            function.serving = Some(function.latest.clone());
        }
        SettleOutcome::Failed(reason) => {
            if function.state == State::Pending {
                function.state = State::Failed(reason.clone());
            }
            function.update = UpdateStatus::Failed(reason.clone());
        }
    }
}

/// Returns a new function whose generation, time and revision id the caller still has to set.
pub(super) fn new_function(
    account: &AccountId,
    name: &FunctionName,
    config: &hearth_core::function::FunctionConfig,
    code: &CodeRef,
    tags: &BTreeMap<String, String>,
) -> Function {
    let latest = FunctionVersion {
        version: Version::Latest,
        generation: 0,
        config: config.clone(),
        code: code.clone(),
        last_modified: UnixMs(0),
        revision_id: String::new(),
    };
    Function {
        tags: tags.clone(),
        ..Function::new(account.clone(), name.clone(), latest)
    }
}

pub(super) fn not_found(region: &str, account: &AccountId, name: &FunctionName) -> Error {
    let arn = function_arn(region, account, name);
    Error::new(ErrorCode::NotFound, format!("Function not found: {arn}")).with_reason(NO_FUNCTION)
}

pub(super) fn check_tags(tags: &BTreeMap<String, String>) -> Result<()> {
    if tags.len() > limits::TAGS_MAX {
        return Err(Error::invalid("Number of tags exceeds resource tag limit."));
    }
    Ok(())
}
