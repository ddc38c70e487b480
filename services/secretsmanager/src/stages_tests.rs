//! Labels after each operation, as in AWS's recorded responses.

use super::*;

/// Returns a text such as `1:AWSPREVIOUS 2:AWSCURRENT,AWSPENDING`. Versions without labels are left
/// out.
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
    // Back to the previous value.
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
    // A label that is there already, and a label that is on no version, need no `from`.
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
    let mismatch = "You provided a VersionStage that is not associated to the provided VersionId.";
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

/// A rotation function may leave `AWSPENDING` on the version that it made the current one.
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
