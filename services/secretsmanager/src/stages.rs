//! The staging labels of versions. Each label is on one version at most. `AWSCURRENT` is the value
//! that clients get, `AWSPREVIOUS` the value before it, `AWSPENDING` a value that a rotation
//! prepares.

use std::collections::BTreeSet;

use hearth_kit::Error;

use crate::documents::{SecretVersions, Version};
use crate::errors::{invalid_parameter, invalid_request, no_such_value};

pub(crate) const CURRENT: &str = "AWSCURRENT";
pub(crate) const PENDING: &str = "AWSPENDING";
const PREVIOUS: &str = "AWSPREVIOUS";

/// The maximum number of versions per secret. AWS keeps about 100. A secret, its policy and its
/// values are deleted in one transaction, which has at most 100 writes.
const VERSIONS_MAX: usize = hearth_core::store::TRANSACTION_MAX - 2;
/// The maximum number of labels across all versions of a secret, as on AWS.
const STAGES_MAX: usize = 20;

/// Returns the id of the version that has a label.
pub(crate) fn holder<'a>(versions: &'a SecretVersions, stage: &str) -> Option<&'a str> {
    let has = |(_, version): &(&String, &Version)| version.stages.contains(stage);
    versions.iter().find(has).map(|(id, _)| id.as_str())
}

/// Returns the version that a rotation prepares.
pub(crate) fn pending(versions: &SecretVersions) -> Option<&str> {
    holder(versions, PENDING).filter(|id| !versions[*id].stages.contains(CURRENT))
}

fn put(versions: &mut SecretVersions, stage: &str, id: &str) {
    for version in versions.values_mut() {
        version.stages.remove(stage);
    }
    if let Some(version) = versions.get_mut(id) {
        version.stages.insert(stage.to_owned());
    }
}

/// Moves a staging label to a version. If the label is `AWSCURRENT`, the version that had it gets
/// `AWSPREVIOUS`. That version also loses `AWSPENDING`, because a version that has been current
/// cannot belong to an unfinished rotation.
fn attach(versions: &mut SecretVersions, stage: &str, id: &str) {
    let before = holder(versions, stage).map(str::to_owned);
    put(versions, stage, id);
    if let Some(before) = before.filter(|before| stage == CURRENT && before != id) {
        if let Some(version) = versions.get_mut(&before) {
            version.stages.remove(PENDING);
        }
        put(versions, PREVIOUS, &before);
    }
}

/// Adds a version with a value, or gives its value to an empty version. Returns the ids of versions
/// that are dropped for it: the oldest ones without labels.
///
/// # Errors
/// The secret would have too many labels.
pub(crate) fn add(
    versions: &mut SecretVersions,
    id: &str,
    stages: &[String],
    now_ms: u64,
) -> Result<Vec<String>, Error> {
    let is_first = versions.is_empty();
    let version = versions.entry(id.to_owned()).or_default();
    version.created_ms = now_ms;
    version.is_empty = false;
    for stage in stages {
        attach(versions, stage, id);
    }
    if is_first || stages.is_empty() {
        attach(versions, CURRENT, id);
    }
    let count: usize = versions.values().map(|version| version.stages.len()).sum();
    if count > STAGES_MAX {
        let text = format!("A secret can't have more than {STAGES_MAX} staging labels.");
        return Err(invalid_parameter(text));
    }
    Ok(prune(versions, id))
}

/// Adds an empty version for a rotation to fill. Returns the ids of versions that are dropped for
/// it.
pub(crate) fn add_pending(versions: &mut SecretVersions, id: &str, now_ms: u64) -> Vec<String> {
    let version = Version {
        created_ms: now_ms,
        is_empty: true,
        ..Version::default()
    };
    versions.insert(id.to_owned(), version);
    attach(versions, PENDING, id);
    prune(versions, id)
}

fn prune(versions: &mut SecretVersions, new: &str) -> Vec<String> {
    let excess = versions.len().saturating_sub(VERSIONS_MAX);
    let deprecated = versions.iter();
    let deprecated = deprecated.filter(|(id, version)| version.stages.is_empty() && *id != new);
    let mut deprecated: Vec<_> = deprecated
        .map(|(id, version)| (version.created_ms, id.clone()))
        .collect();
    deprecated.sort();
    let dropped = deprecated.into_iter().take(excess).map(|(_, id)| id);
    let dropped: Vec<String> = dropped.collect();
    for id in &dropped {
        versions.remove(id);
    }
    dropped
}

/// Moves a label as `UpdateSecretVersionStage` does: off the version `from`, onto the version `to`.
///
/// # Errors
/// The label is on a version other than `from`; a version does not exist; or `AWSCURRENT` would be
/// on none.
pub(crate) fn update(
    versions: &mut SecretVersions,
    stage: &str,
    from: Option<&str>,
    to: Option<&str>,
) -> Result<(), Error> {
    let holder = holder(versions, stage).map(str::to_owned);
    let Some(to) = to else {
        let Some(from) = from else {
            return Err(invalid_request(format!(
                "To update staging label {stage}, you must specify RemoveFromVersionId and/or MoveToVersionId."
            )));
        };
        if stage == CURRENT {
            return Err(invalid_parameter(
                "You can only move staging label AWSCURRENT to a different secret version. It can't be completely \
                 removed.",
            ));
        }
        check_from(stage, holder.as_deref(), from)?;
        if let Some(version) = versions.get_mut(from) {
            version.stages.remove(stage);
        }
        return Ok(());
    };
    // `AWSCURRENT` must not move to an empty version, because clients expect a value there.
    let target = versions.get(to);
    if target.is_none_or(|version| version.is_empty && stage == CURRENT) {
        return Err(no_such_value(&format!("VersionId: {to}")));
    }
    if holder.as_deref() == Some(to) {
        return Ok(());
    }
    match (holder.as_deref(), from) {
        (_, Some(from)) => check_from(stage, holder.as_deref(), from)?,
        (Some(holder), None) => {
            return Err(invalid_parameter(format!(
                "The parameter RemoveFromVersionId can't be empty. Staging label {stage} is currently attached to \
                 version {holder}, so you must explicitly reference that version in RemoveFromVersionId."
            )));
        }
        (None, None) => {}
    }
    attach(versions, stage, to);
    Ok(())
}

fn check_from(stage: &str, holder: Option<&str>, from: &str) -> Result<(), Error> {
    match holder {
        Some(holder) if holder == from => Ok(()),
        Some(holder) => Err(invalid_parameter(format!(
            "The staging label {stage} is currently attached to version {holder}, so you must explicitly reference \
             that version in RemoveFromVersionId."
        ))),
        None => Err(invalid_parameter(format!(
            "The staging label {stage} is not attached to any version of this secret."
        ))),
    }
}

/// Returns the version that `GetSecretValue` selects. Without an id and a label, this is the
/// current version.
///
/// # Errors
/// There is no such version, or it has no value, or it lacks the label.
pub(crate) fn select<'a>(
    versions: &'a SecretVersions,
    id: Option<&'a str>,
    stage: Option<&str>,
) -> Result<&'a str, Error> {
    let has_value = |id: &&str| versions.get(*id).is_some_and(|version| !version.is_empty);
    let Some(id) = id else {
        let stage = stage.unwrap_or(CURRENT);
        let found = holder(versions, stage).filter(has_value);
        return found.ok_or_else(|| no_such_value(&format!("staging label: {stage}")));
    };
    if !has_value(&id) {
        return Err(no_such_value(&format!("VersionId: {id}")));
    }
    match stage {
        Some(stage) if !versions[id].stages.contains(stage) => Err(invalid_request(
            "You provided a VersionStage that is not associated to the provided VersionId.",
        )),
        _ => Ok(id),
    }
}

/// Returns the labels of each version that has any.
pub(crate) fn by_version(
    versions: &SecretVersions,
) -> Option<std::collections::BTreeMap<String, Vec<String>>> {
    let labelled = versions
        .iter()
        .filter(|(_, version)| !version.stages.is_empty());
    let all: std::collections::BTreeMap<_, _> = labelled
        .map(|(id, version)| (id.clone(), list(&version.stages)))
        .collect();
    (!all.is_empty()).then_some(all)
}

/// Returns labels in the response format.
pub(crate) fn list(stages: &BTreeSet<String>) -> Vec<String> {
    stages.iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a text such as `1:AWSPREVIOUS 2:AWSCURRENT,AWSPENDING`. Versions without labels are
    /// left out.
    fn format_labels(versions: &SecretVersions) -> String {
        let labelled = by_version(versions).unwrap_or_default().into_iter();
        let shown = labelled.map(|(id, stages)| format!("{id}:{}", stages.join(",")));
        shown.collect::<Vec<_>>().join(" ")
    }

    fn put(versions: &mut SecretVersions, id: &str, stages: &[&str]) -> String {
        let stages: Vec<String> = stages.iter().map(|&stage| stage.to_owned()).collect();
        add(versions, id, &stages, id.parse().unwrap()).unwrap();
        format_labels(versions)
    }

    #[test]
    fn a_new_value_becomes_the_current_one() {
        let mut versions = SecretVersions::new();
        assert_eq!(put(&mut versions, "1", &[]), "1:AWSCURRENT");
        assert_eq!(put(&mut versions, "2", &[]), "1:AWSPREVIOUS 2:AWSCURRENT");
        assert_eq!(put(&mut versions, "3", &[]), "2:AWSPREVIOUS 3:AWSCURRENT");
        assert!(versions["1"].stages.is_empty(), "deprecated, but kept");
    }

    #[test]
    fn the_first_value_is_current_whatever_its_labels() {
        assert_eq!(
            put(&mut SecretVersions::new(), "1", &["x"]),
            "1:AWSCURRENT,x"
        );
    }

    #[test]
    fn labels_leave_the_version_that_had_them() {
        let mut versions = SecretVersions::new();
        put(&mut versions, "1", &[]);
        let two = put(&mut versions, "2", &["one", "three", "two"]);
        assert_eq!(two, "1:AWSCURRENT 2:one,three,two");
        let three = put(&mut versions, "3", &["four", "one", "two"]);
        assert_eq!(three, "1:AWSCURRENT 2:three 3:four,one,two");
    }

    #[test]
    fn a_rotation_moves_the_labels_as_on_aws() {
        let mut versions = SecretVersions::new();
        put(&mut versions, "1", &[]);
        put(&mut versions, "2", &[PENDING, "PUT1"]);
        assert_eq!(pending(&versions), Some("2"));
        update(&mut versions, CURRENT, Some("1"), Some("2")).unwrap();
        assert_eq!(
            format_labels(&versions),
            "1:AWSPREVIOUS 2:AWSCURRENT,AWSPENDING,PUT1"
        );
        assert_eq!(pending(&versions), None);
        let three = put(&mut versions, "3", &[PENDING, "PUT2"]);
        assert_eq!(three, "1:AWSPREVIOUS 2:AWSCURRENT,PUT1 3:AWSPENDING,PUT2");
        update(&mut versions, CURRENT, Some("2"), Some("3")).unwrap();
        assert_eq!(
            format_labels(&versions),
            "2:AWSPREVIOUS,PUT1 3:AWSCURRENT,AWSPENDING,PUT2"
        );
        update(&mut versions, PENDING, Some("3"), None).unwrap();
        assert_eq!(
            format_labels(&versions),
            "2:AWSPREVIOUS,PUT1 3:AWSCURRENT,PUT2"
        );
        // Move `AWSCURRENT` back to the previous version.
        update(&mut versions, CURRENT, Some("3"), Some("2")).unwrap();
        assert_eq!(
            format_labels(&versions),
            "2:AWSCURRENT,PUT1 3:AWSPREVIOUS,PUT2"
        );
    }

    #[test]
    fn a_label_is_moved_only_by_those_that_know_where_it_is() {
        let mut versions = SecretVersions::new();
        put(&mut versions, "1", &[]);
        put(&mut versions, "2", &["x"]);
        add_pending(&mut versions, "3", 3);
        let before = versions.clone();
        for (stage, from, to, expected) in [
            (
                CURRENT,
                None,
                Some("2"),
                "The parameter RemoveFromVersionId can't be empty. Staging label AWSCURRENT is \
                currently attached to version 1, so you must explicitly reference that version in RemoveFromVersionId.",
            ),
            (
                CURRENT,
                Some("2"),
                Some("2"),
                "The staging label AWSCURRENT is currently attached to version 1, so you must \
                explicitly reference that version in RemoveFromVersionId.",
            ),
            (
                CURRENT,
                Some("1"),
                None,
                "You can only move staging label AWSCURRENT to a different secret version. It can't \
                be completely removed.",
            ),
            (
                CURRENT,
                Some("1"),
                Some("9"),
                "Secrets Manager can't find the specified secret value for VersionId: 9",
            ),
            (
                CURRENT,
                Some("1"),
                Some("3"),
                "Secrets Manager can't find the specified secret value for VersionId: 3",
            ),
            (
                "y",
                Some("1"),
                None,
                "The staging label y is not attached to any version of this secret.",
            ),
            (
                "y",
                None,
                None,
                "To update staging label y, you must specify RemoveFromVersionId and/or MoveToVersionId.",
            ),
        ] {
            let error = update(&mut versions, stage, from, to).unwrap_err();
            assert_eq!(error.message(), expected);
            assert_eq!(versions, before);
        }
        // `from` may be omitted if the label is already on the target version, or on no version.
        update(&mut versions, "x", None, Some("2")).unwrap();
        update(&mut versions, "y", None, Some("2")).unwrap();
        assert_eq!(format_labels(&versions), "1:AWSCURRENT 2:x,y 3:AWSPENDING");
    }

    #[test]
    fn a_value_is_found_by_id_and_label() {
        let mut versions = SecretVersions::new();
        put(&mut versions, "1", &[]);
        put(&mut versions, "2", &[]);
        add_pending(&mut versions, "3", 3);
        let mismatch =
            "You provided a VersionStage that is not associated to the provided VersionId.";
        let none = |of: &str| {
            Err(format!(
                "Secrets Manager can't find the specified secret value for {of}"
            ))
        };
        for (id, stage, expected) in [
            (None, None, Ok("2")),
            (None, Some(PREVIOUS), Ok("1")),
            (Some("1"), None, Ok("1")),
            (Some("1"), Some(PREVIOUS), Ok("1")),
            (Some("1"), Some(CURRENT), Err(mismatch.to_owned())),
            (Some("9"), None, none("VersionId: 9")),
            (None, Some("x"), none("staging label: x")),
            (None, Some(PENDING), none("staging label: AWSPENDING")),
            (Some("3"), Some(PENDING), none("VersionId: 3")),
        ] {
            let found = select(&versions, id, stage).map_err(|error| error.message().to_owned());
            assert_eq!(found, expected, "{id:?} {stage:?}");
        }
    }

    #[test]
    fn the_oldest_versions_without_labels_are_dropped() {
        let mut versions = SecretVersions::new();
        add(&mut versions, "kept", &["x".to_owned()], 0).unwrap();
        let mut dropped = Vec::new();
        for id in 1..=u64::try_from(VERSIONS_MAX).unwrap() + 1 {
            dropped.extend(add(&mut versions, &id.to_string(), &[], id).unwrap());
        }
        assert_eq!(dropped, ["1", "2"]);
        assert_eq!(versions.len(), VERSIONS_MAX);
        assert!(versions.contains_key("kept"));
    }

    #[test]
    fn a_secret_has_at_most_twenty_labels() {
        let mut versions = SecretVersions::new();
        let stages: Vec<String> = (0..STAGES_MAX).map(|stage| stage.to_string()).collect();
        assert!(
            add(&mut versions, "1", &stages, 0).is_err(),
            "AWSCURRENT is one more"
        );
        assert!(add(&mut SecretVersions::new(), "1", &stages[1..], 0).is_ok());
    }

    /// A rotation function may leave `AWSPENDING` on the version that it made current. When that
    /// version is replaced, it must not look like an unfinished rotation.
    #[test]
    fn a_replaced_version_is_no_unfinished_rotation() {
        let mut versions = SecretVersions::new();
        put(&mut versions, "1", &[]);
        let rotated = put(&mut versions, "2", &[CURRENT, PENDING]);
        assert_eq!(rotated, "1:AWSPREVIOUS 2:AWSCURRENT,AWSPENDING");
        let replaced = put(&mut versions, "3", &[]);
        assert_eq!(replaced, "2:AWSPREVIOUS 3:AWSCURRENT");
        assert_eq!(pending(&versions), None);
    }
}
