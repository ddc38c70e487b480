//! The versions and aliases of functions: they are published, changed and deleted here. Provisioned
//! concurrency, which depends on them, is in `provisioned`.

use std::collections::BTreeMap;

use hearth_core::control::VersionChange;
use hearth_core::error::{Error, ErrorCode, NO_VERSION, Result, UNTYPED};
use hearth_core::function::{Function, FunctionVersion, State as FunctionState, UpdateStatus};
use hearth_core::ids::{AccountId, LATEST_PUBLISHED_NUMBER, UnixMs, Version};
use hearth_core::limits::PUBLISHED_MAX_BYTES;
use hearth_core::name::{FunctionName, Qualifier, function_arn};
use hearth_core::provider::PUBLISH_TO_NEEDS_PROVIDER;
use hearth_core::versions::{Alias, PublishedVersion, Weight};

use super::command::{Command, SettleOutcome};
use super::functions::not_found;
use super::provisioned::check_scaling;
use super::reply::Reply;
use super::{ApplyOutcome, State, changed, done, snap_start};

/// The log index, revision ids and time of a change of versions.
#[derive(Clone, Copy, Debug)]
pub(super) struct VersionStamp<'a> {
    pub(super) index: u64,
    pub(super) revision_id: &'a str,
    pub(super) latest_revision_id: &'a str,
    pub(super) at: UnixMs,
}

/// Returns the code and configuration of each published version of a function.
pub(super) fn snapshots(function: &Function) -> impl Iterator<Item = &FunctionVersion> {
    function.versions.values().map(|v| &v.snapshot)
}

/// Completes the versions that were published while a creation or update of `$LATEST` was in
/// progress. They get the same outcome as that change.
pub(super) fn settle(function: &mut Function, generation: u64, outcome: &SettleOutcome) {
    let replaced = function.versions.get_mut(&LATEST_PUBLISHED_NUMBER);
    if let Some(version) = replaced.filter(|version| version.waits_for_update()) {
        match outcome {
            SettleOutcome::Successful => version.snapshot = copy_of_latest(&function.latest),
            SettleOutcome::Failed(_) => version.source = version.snapshot.generation,
        }
    }
    let waiting =
        |v: &&mut PublishedVersion| v.source == generation && v.state == FunctionState::Pending;
    for version in function.versions.values_mut().filter(waiting) {
        version.state = match outcome {
            SettleOutcome::Successful if snap_start::awaits_snapshot(version) => continue,
            SettleOutcome::Successful => FunctionState::Active,
            SettleOutcome::Failed(reason) => FunctionState::Failed(reason.clone()),
        };
    }
}

/// Returns the snapshot for `$LATEST.PUBLISHED`.
fn copy_of_latest(latest: &FunctionVersion) -> FunctionVersion {
    FunctionVersion {
        version: Version::LATEST_PUBLISHED,
        ..latest.clone()
    }
}

fn conflict(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::ResourceConflict, text)
}

/// Whether `$LATEST` has not been updated since the last version was published. Even an update that
/// changed nothing counts as an update, as at AWS (getmoto/moto#8379).
fn is_published(function: &Function) -> bool {
    let last = function.versions.get(&function.last_version);
    last.is_some_and(|last| {
        last.source == function.latest.generation && !snap_start::has_failed(last)
    })
}

/// Approximate bytes of metadata in a function's document.
pub(super) fn document_bytes(function: &Function) -> usize {
    function.published_bytes() + function.latest.metadata_bytes() + function.copied_bytes()
}

impl State {
    pub(super) fn then_publish(
        &mut self,
        index: u64,
        first: &Command,
        revision_id: &str,
    ) -> Result<ApplyOutcome> {
        let (Command::CreateFunction {
            account,
            name,
            code,
            at,
            ..
        }
        | Command::UpdateFunctionCode {
            account,
            name,
            code,
            at,
            ..
        }) = first
        else {
            // Do nothing for any other inner command, because none is ever proposed with
            // `ThenPublish`.
            return Ok(done());
        };
        let at = *at;
        self.check_published(account, name)?;
        self.check_code_twice(account, name, code.size_bytes)?;
        self.try_apply(index, first)?;
        let stamp = VersionStamp {
            index,
            revision_id,
            latest_revision_id: revision_id,
            at,
        };
        let published = self.functions.edit(account, name, |function| {
            publish(function, None, &stamp);
            function.clone()
        });
        let function = published.ok_or_else(|| not_found(&self.region, account, name))?;
        Ok(changed(function))
    }

    /// Checks that the account's code storage has room for code of size `bytes` counted twice: once
    /// as `$LATEST`, where it replaces the current code, and once as the published version.
    fn check_code_twice(&self, account: &AccountId, name: &FunctionName, bytes: u64) -> Result<()> {
        let before = self.code_bytes(account);
        let known = self.functions.function(account, name);
        let replaced = known.map_or(0, |function| function.latest.code.size_bytes);
        let provisioned = before.saturating_sub(replaced);
        let after = provisioned.saturating_add(bytes.saturating_mul(2));
        self.limits.check_code(before, after)
    }

    pub(super) fn change_versions(
        &mut self,
        index: u64,
        command: &Command,
    ) -> Result<ApplyOutcome> {
        let Command::ChangeVersions {
            account,
            name,
            change,
            revision_id,
            latest_revision_id,
            at,
        } = command
        else {
            return Ok(done());
        };
        let stamp = VersionStamp {
            index,
            revision_id,
            latest_revision_id,
            at: *at,
        };
        // Work on a copy of the function, so that a rejected command leaves the state unchanged.
        let mut function = self.functions.find(&self.region, account, name)?.clone();
        if !self.change_function(&mut function, change, &stamp)? {
            return Ok((Reply::Function(Box::new(function)), Vec::new()));
        }
        function.changed = index;
        let replace = |known: &mut Function| known.clone_from(&function);
        self.functions.edit(account, name, replace);
        self.set_pools(index, account, name);
        self.grants.raise_timeout(&function);
        Ok(changed(function))
    }

    /// Applies the change to a copy of the function. Returns whether anything changed.
    fn change_function(
        &self,
        function: &mut Function,
        change: &VersionChange,
        stamp: &VersionStamp<'_>,
    ) -> Result<bool> {
        match change {
            VersionChange::Publish {
                code_sha256,
                description,
                revision_id,
            } => {
                self.check_publish(function, code_sha256.as_deref(), revision_id.as_deref())?;
                if is_published(function) {
                    return Ok(false);
                }
                self.check_published(&function.account, &function.name)?;
                let before = self.code_bytes(&function.account);
                let after = before.saturating_add(function.latest.code.size_bytes);
                self.limits.check_code(before, after)?;
                publish(function, description.as_deref(), stamp);
                stamp
                    .latest_revision_id
                    .clone_into(&mut function.latest.revision_id);
                Ok(true)
            }
            VersionChange::PublishLatest {
                code_sha256,
                description,
                revision_id,
            } => {
                // `PublishTo` of a creation or update arrives while that is still in progress.
                if function.is_unsettled() && description.is_none() && revision_id.is_none() {
                    check_code(function, code_sha256.as_deref())?;
                } else {
                    self.check_publish(function, code_sha256.as_deref(), revision_id.as_deref())?;
                }
                self.publish_latest(function, description.as_deref(), stamp)
            }
            VersionChange::Delete { version } => delete_version(function, *version),
            VersionChange::CreateAlias { .. } => {
                self.check_published(&function.account, &function.name)?;
                self.create_alias(function, change, stamp)
            }
            VersionChange::UpdateAlias { .. } => self.update_alias(function, change, stamp),
            VersionChange::DeleteAlias { alias } => {
                let removed = function.aliases.remove(alias).is_some();
                let qualifier = Qualifier::Alias(alias.clone());
                function.provisioned.remove(&qualifier);
                function.attached.remove_qualifier(&qualifier);
                Ok(removed)
            }
            VersionChange::PutProvisioned {
                qualifier,
                requested,
            } => self.put_provisioned(function, qualifier, *requested, stamp),
            VersionChange::DeleteProvisioned { qualifier } => {
                let version = self.check_qualifier(function, qualifier)?;
                if let (Qualifier::Version(_), Version::Number(version)) = (qualifier, version) {
                    check_scaling(function, version, 0)?;
                }
                Ok(function.provisioned.remove(qualifier).is_some())
            }
            VersionChange::Scale { version, scaling } => {
                self.scale(function, *version, *scaling, stamp)
            }
        }
    }

    fn check_publish(
        &self,
        function: &Function,
        code_sha256: Option<&str>,
        revision_id: Option<&str>,
    ) -> Result<()> {
        let (account, name) = (&function.account, &function.name);
        self.functions
            .check_update(&self.region, account, name, revision_id)?;
        if let FunctionState::Failed(_) = function.state {
            return Err(conflict(
                "The operation cannot be performed at this time. The function is currently in the following state: Failed",
            ));
        }
        check_code(function, code_sha256)
    }

    /// Creates or replaces `$LATEST.PUBLISHED`. One that can be invoked stays until the update of
    /// `$LATEST` has succeeded, so that a deployment fails no call.
    fn publish_latest(
        &self,
        function: &mut Function,
        description: Option<&str>,
        stamp: &VersionStamp<'_>,
    ) -> Result<bool> {
        if function.latest.config.provider().is_none() {
            return Err(Error::invalid(PUBLISH_TO_NEEDS_PROVIDER));
        }
        if let UpdateStatus::Failed(reason) = &function.update {
            let reason = &reason.message;
            return Err(conflict(format!(
                "$LATEST was not published, because its last update failed: {reason}"
            )));
        }
        let old = function.latest_published();
        if old.is_none() {
            self.check_published(&function.account, &function.name)?;
        }
        let before = self.code_bytes(&function.account);
        let kept = before.saturating_sub(old.map_or(0, |old| old.snapshot.code.size_bytes));
        let after = kept.saturating_add(function.latest.code.size_bytes);
        self.limits.check_code(before, after)?;

        let mut version = PublishedVersion {
            snapshot: copy_of_latest(&function.latest),
            source: function.latest.generation,
            state: FunctionState::Active,
            scaling: old.and_then(|old| old.scaling),
        };
        version.snapshot.last_modified = stamp.at;
        stamp
            .revision_id
            .clone_into(&mut version.snapshot.revision_id);
        if let Some(description) = description {
            description.clone_into(&mut version.snapshot.config.description);
        }
        if function.is_unsettled() {
            match old.filter(|old| old.state == FunctionState::Active) {
                Some(old) => version.snapshot = old.snapshot.clone(),
                None => version.state = FunctionState::Pending,
            }
        }
        function.versions.insert(LATEST_PUBLISHED_NUMBER, version);
        Ok(true)
    }

    /// Checks that the function's metadata stays within its size limit with one more version or
    /// alias.
    fn check_published(&self, account: &AccountId, name: &FunctionName) -> Result<()> {
        let Some(function) = self.functions.function(account, name) else {
            return Ok(());
        };
        let bytes = document_bytes(function);
        if bytes > PUBLISHED_MAX_BYTES {
            return Err(Error::new(
                ErrorCode::CodeStorageExceeded,
                format!(
                    "The function's versions, aliases and their policies take {bytes} bytes of metadata, at most {PUBLISHED_MAX_BYTES} are kept. Delete versions that are not used any more."
                ),
            ));
        }
        Ok(())
    }

    fn create_alias(
        &self,
        function: &mut Function,
        change: &VersionChange,
        stamp: &VersionStamp<'_>,
    ) -> Result<bool> {
        let VersionChange::CreateAlias {
            alias: name,
            version,
            description,
            weights,
        } = change
        else {
            return Ok(false);
        };
        self.check_version(function, *version)?;
        if function.aliases.contains_key(name) {
            let arn = function_arn(&self.region, &function.account, &function.name);
            return Err(conflict(format!("Alias already exists: {arn}:{name}")));
        }
        self.check_weights(function, *version, weights)?;
        let alias = Alias {
            version: *version,
            description: description.clone(),
            weights: weights.clone(),
            revision_id: stamp.revision_id.to_owned(),
        };
        function.aliases.insert(name.clone(), alias);
        Ok(true)
    }

    fn update_alias(
        &self,
        function: &mut Function,
        change: &VersionChange,
        stamp: &VersionStamp<'_>,
    ) -> Result<bool> {
        let VersionChange::UpdateAlias {
            alias: name,
            version,
            description,
            weights,
            revision_id,
        } = change
        else {
            return Ok(false);
        };
        let Some(mut alias) = function.aliases.get(name).cloned() else {
            let arn = function_arn(&self.region, &function.account, &function.name);
            return Err(Error::new(
                ErrorCode::NotFound,
                format!("Alias not found: {arn}:{name}"),
            ));
        };
        if revision_id
            .as_ref()
            .is_some_and(|r| *r != alias.revision_id)
        {
            return Err(Error::new(
                ErrorCode::PreconditionFailed,
                "The Revision Id provided does not match the latest Revision Id. Call the GetFunction/GetAlias API to retrieve the latest Revision Id",
            ));
        }
        alias.version = version.unwrap_or(alias.version);
        self.check_version(function, alias.version)?;
        if let Some(weights) = weights {
            alias.weights.clone_from(weights);
        }
        self.check_weights(function, alias.version, &alias.weights)?;
        Self::check_move(function, name, alias.version)?;
        if let Some(description) = description {
            alias.description.clone_from(description);
        }
        stamp.revision_id.clone_into(&mut alias.revision_id);
        function.aliases.insert(name.clone(), alias);
        Ok(true)
    }

    /// Checks that a version exists. Otherwise returns AWS's "not found" error (HTTP 404).
    pub(super) fn check_version(&self, function: &Function, version: Version) -> Result<()> {
        if function.version(version).is_some() {
            return Ok(());
        }
        let arn = function_arn(&self.region, &function.account, &function.name);
        let text = format!("Function not found: {arn}:{version}");
        Err(Error::new(ErrorCode::NotFound, text).with_reason(NO_VERSION))
    }

    fn check_weights(
        &self,
        function: &Function,
        version: Version,
        weights: &BTreeMap<u64, Weight>,
    ) -> Result<()> {
        if weights.len() > 1 {
            return Err(Error::invalid(
                "Number of items in AdditionalVersionWeights cannot be greater than 1",
            ));
        }
        for weighted in weights.keys() {
            if version == Version::Number(*weighted) {
                return Err(Error::invalid(format!(
                    "Invalid function version {version}. Function version {version} is already included in routing configuration."
                )));
            }
            if version == Version::Latest {
                let text = "$LATEST is not supported for an alias pointing to more than 1 version";
                return Err(Error::invalid(text).with_reason(UNTYPED));
            }
            self.check_version(function, Version::Number(*weighted))?;
        }
        Ok(())
    }
}

/// Checks that `$LATEST` has the code that a request expects.
fn check_code(function: &Function, code_sha256: Option<&str>) -> Result<()> {
    let current = function.latest.code.code_sha256();
    match code_sha256 {
        Some(expected) if !expected.is_empty() && expected != current => {
            Err(Error::invalid(format!(
                "CodeSHA256 ({expected}) is different from current CodeSHA256 in $LATEST ({current}). Please try again with the CodeSHA256 in $LATEST."
            )))
        }
        Some(_) | None => Ok(()),
    }
}

/// Publishes `$LATEST` as the next version.
fn publish(function: &mut Function, description: Option<&str>, stamp: &VersionStamp<'_>) {
    let state = match (&function.state, &function.update) {
        (FunctionState::Active, UpdateStatus::InProgress) => FunctionState::Pending,
        // After a failed update, `$LATEST` stays active by serving its previous code. The new
        // version has only the code that failed, so it is failed.
        (FunctionState::Active, UpdateStatus::Failed(reason)) => {
            FunctionState::Failed(reason.clone())
        }
        (state, _) => state.clone(),
    };
    function.last_version += 1;
    let number = function.last_version;
    let mut snapshot = FunctionVersion {
        version: Version::Number(number),
        generation: stamp.index,
        last_modified: stamp.at,
        revision_id: stamp.revision_id.to_owned(),
        ..function.latest.clone()
    };
    if let Some(description) = description {
        description.clone_into(&mut snapshot.config.description);
    }
    let mut version = PublishedVersion {
        snapshot,
        source: function.latest.generation,
        state,
        scaling: None,
    };
    snap_start::on_publish(&mut version);
    function.versions.insert(number, version);
    function.changed = stamp.index;
}

fn delete_version(function: &mut Function, version: u64) -> Result<bool> {
    let aliases = function.aliases.iter();
    let users: Vec<&str> = aliases
        .filter(|(_, alias)| alias.refers_to(version))
        .map(|(name, _)| name.as_str())
        .collect();
    if !users.is_empty() {
        return Err(conflict(format!(
            "Unable to delete version because the following aliases reference it: [{}]",
            users.join(", ")
        )));
    }
    let removed = function.versions.remove(&version).is_some();
    let qualifier = Qualifier::Version(Version::Number(version));
    function.provisioned.remove(&qualifier);
    function.attached.remove_qualifier(&qualifier);
    Ok(removed)
}
