//! Published versions with SnapStart. Such a version is pending until a worker has initialised it.

use hearth_core::function::{Function, FunctionVersion, State as FunctionState};
use hearth_core::versions::PublishedVersion;

use super::command::{Command, SettleOutcome};
use super::{ApplyOutcome, State, changed, done};

/// The key of `FunctionConfig::other_fields` that marks a version for workers and for the Lambda API. Its
/// value is the reason why the version has no snapshot, or empty.
const FALLBACK: &str = "SnapStartFallback";

/// Marks a new version, if its configuration asks for SnapStart.
pub(super) fn on_publish(version: &mut PublishedVersion) {
    let kept = &mut version.snapshot.config.other_fields;
    let setting = kept.get("SnapStart");
    if setting.is_some_and(|json| json.contains("PublishedVersions")) {
        kept.insert(FALLBACK.to_owned(), String::new());
        if version.state == FunctionState::Active {
            version.state = FunctionState::Pending;
        }
    }
}

/// Whether a version with SnapStart has failed. Its init phase may succeed the next time.
pub(super) fn has_failed(version: &PublishedVersion) -> bool {
    matches!(version.state, FunctionState::Failed(_))
        && version.snapshot.config.other_fields.contains_key(FALLBACK)
}

pub(super) fn awaits_snapshot(version: &PublishedVersion) -> bool {
    version.state == FunctionState::Pending
        && version.snapshot.config.other_fields.contains_key(FALLBACK)
}

/// Returns the versions that a worker must prepare now. A snapshot follows the creation or update
/// from which its version was published.
pub(crate) fn unprepared(function: &Function) -> impl Iterator<Item = &FunctionVersion> {
    let latest = function.is_unsettled().then_some(&function.latest);
    let published = function.versions.values().filter(move |version| {
        awaits_snapshot(version) && latest.is_none_or(|latest| latest.generation != version.source)
    });
    latest.into_iter().chain(published.map(|v| &v.snapshot))
}

impl State {
    pub(super) fn settle_version(&mut self, index: u64, command: &Command) -> ApplyOutcome {
        let Command::SettleVersion {
            account,
            name,
            generation,
            outcome,
            fallback,
        } = command
        else {
            return done();
        };
        let settled = self.functions.edit(account, name, |function| {
            let mut versions = function.versions.values_mut();
            let version =
                versions.find(|v| v.snapshot.generation == *generation && awaits_snapshot(v))?;
            version.state = match outcome {
                SettleOutcome::Successful => FunctionState::Active,
                SettleOutcome::Failed(reason) => FunctionState::Failed(reason.clone()),
            };
            let kept = &mut version.snapshot.config.other_fields;
            kept.insert(FALLBACK.to_owned(), fallback.clone());
            function.changed = index;
            Some(function.clone())
        });
        settled.flatten().map_or_else(done, changed)
    }
}
