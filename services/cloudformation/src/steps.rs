//! The decisions of an operation on a stack: what is done next, and what follows from a result. The
//! operation first creates and updates the resources of the target template, in the order of their
//! dependencies. Then it deletes what the target does not have, in the reverse order.
//!
//! ```text
//! create, update:  bring ---------------> clean up -> complete
//!                    \ a resource fails
//!                     -> bring back ----> clean up -> rolled back
//! delete:                                 clean up -> deleted
//! ```

use std::collections::{BTreeMap, BTreeSet};

use hearth_kit::cloudformation::{Digests, ResourceType};

use crate::documents::{Operation, OperationKind, Resource};

/// The part of an operation that is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationPhase {
    /// Resources are created and updated.
    Bring,
    /// Resources are deleted.
    CleanUp,
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationOutcome {
    Complete,
    Failed,
}

/// Returns the status of the stack during a phase.
pub(crate) fn in_progress_status(operation: &Operation, phase: OperationPhase) -> &'static str {
    if operation.is_import() {
        return if operation.is_rollback {
            "IMPORT_ROLLBACK_IN_PROGRESS"
        } else {
            "IMPORT_IN_PROGRESS"
        };
    }
    match (operation.kind, operation.is_rollback, phase) {
        (OperationKind::Create, false, _) => "CREATE_IN_PROGRESS",
        (OperationKind::Create, true, _) => "ROLLBACK_IN_PROGRESS",
        (OperationKind::Update, false, OperationPhase::Bring) => "UPDATE_IN_PROGRESS",
        (OperationKind::Update, false, OperationPhase::CleanUp) => {
            "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"
        }
        (OperationKind::Update, true, OperationPhase::Bring) => "UPDATE_ROLLBACK_IN_PROGRESS",
        (OperationKind::Update, true, OperationPhase::CleanUp) => {
            "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS"
        }
        (OperationKind::Delete, ..) => "DELETE_IN_PROGRESS",
    }
}

/// Returns the status of the stack after an operation.
pub(crate) fn final_status(operation: &Operation, end: OperationOutcome) -> &'static str {
    if operation.is_import() {
        return match (operation.is_rollback, end) {
            (false, OperationOutcome::Complete) => "IMPORT_COMPLETE",
            (true, OperationOutcome::Complete) => "IMPORT_ROLLBACK_COMPLETE",
            (_, OperationOutcome::Failed) => "IMPORT_ROLLBACK_FAILED",
        };
    }
    match (operation.kind, operation.is_rollback, end) {
        (OperationKind::Create, false, OperationOutcome::Complete) => "CREATE_COMPLETE",
        (OperationKind::Create, false, OperationOutcome::Failed) => "CREATE_FAILED",
        (OperationKind::Create, true, OperationOutcome::Complete) => "ROLLBACK_COMPLETE",
        (OperationKind::Create, true, OperationOutcome::Failed) => "ROLLBACK_FAILED",
        (OperationKind::Update, false, OperationOutcome::Complete) => "UPDATE_COMPLETE",
        (OperationKind::Update, false, OperationOutcome::Failed) => "UPDATE_FAILED",
        (OperationKind::Update, true, OperationOutcome::Complete) => "UPDATE_ROLLBACK_COMPLETE",
        (OperationKind::Update, true, OperationOutcome::Failed) => "UPDATE_ROLLBACK_FAILED",
        (OperationKind::Delete, _, OperationOutcome::Complete) => "DELETE_COMPLETE",
        (OperationKind::Delete, _, OperationOutcome::Failed) => "DELETE_FAILED",
    }
}

/// Returns the resources that can be created or updated now, because all their dependencies exist.
pub(crate) fn ready(
    dependencies: &BTreeMap<String, BTreeSet<String>>,
    done: &BTreeSet<String>,
    running: &BTreeSet<String>,
) -> Vec<String> {
    let is_ready = |(name, on): &(&String, &BTreeSet<String>)| {
        !done.contains(*name) && !running.contains(*name) && on.is_subset(done)
    };
    dependencies
        .iter()
        .filter(is_ready)
        .map(|(name, _)| name.clone())
        .collect()
}

/// A physical resource to delete.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Removal {
    /// The whole logical resource, because the target template does not have it.
    Whole(String),
    /// Only the old physical resource of a logical resource that was replaced.
    Replaced(String),
}

impl Removal {
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Whole(name) | Self::Replaced(name) => name,
        }
    }
}

/// Returns what can be deleted now: no other resource that is to be deleted depends on it.
pub(crate) fn removable(
    resources: &BTreeMap<String, Resource>,
    retained: &BTreeSet<String>,
    running: &BTreeSet<String>,
) -> Vec<Removal> {
    let is_leaving = |name: &String| !retained.contains(name);
    let depends = |on: &String| {
        let all = resources.iter();
        let mut pending = all.filter(|(name, one)| is_leaving(name) || one.replaced.is_some());
        pending.any(|(name, resource)| name != on && resource.depends_on.contains(on))
    };
    let mut found = Vec::new();
    for (name, resource) in resources {
        let is_pending = is_leaving(name) || resource.replaced.is_some();
        if !is_pending || running.contains(name) || depends(name) {
            continue;
        }
        if is_leaving(name) {
            found.push(Removal::Whole(name.clone()));
        } else {
            found.push(Removal::Replaced(name.clone()));
        }
    }
    found
}

/// The change that a resource's properties require.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResourceAction {
    /// The resource is up to date.
    Nothing,
    Create,
    /// The properties that differ are changed in place.
    Update(BTreeSet<String>),
    /// A new physical resource is created, and the old one is deleted at the end.
    Replace,
    /// The previously replaced physical resource is restored.
    Restore,
}

/// Decides how a resource gets the properties with these digests.
pub(crate) fn required_action(
    resource: Option<&Resource>,
    kind: &ResourceType,
    digests: &Digests,
) -> ResourceAction {
    let Some((resource, physical)) = resource.and_then(|one| Some((one, one.physical.as_ref()?)))
    else {
        return ResourceAction::Create;
    };
    let changed = kind.changed(&physical.digests, digests);
    if changed.is_empty() {
        return ResourceAction::Nothing;
    }
    let replaced = resource.replaced.as_ref();
    if replaced.is_some_and(|replaced| kind.changed(&replaced.digests, digests).is_empty()) {
        return ResourceAction::Restore;
    }
    let is_replacing = |name: &String| kind.needs_replacement(name, &physical.digests, digests);
    if changed.iter().any(is_replacing) {
        ResourceAction::Replace
    } else {
        ResourceAction::Update(changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::documents::PhysicalResource;

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn digests(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs
            .iter()
            .map(|(name, digest)| ((*name).to_owned(), (*digest).to_owned()))
            .collect()
    }

    fn resource(depends_on: &[&str], pairs: &[(&str, &str)]) -> Resource {
        Resource {
            kind: "K".to_owned(),
            depends_on: names(depends_on).into_iter().collect(),
            physical: Some(PhysicalResource {
                digests: digests(pairs),
                ..PhysicalResource::default()
            }),
            ..Resource::default()
        }
    }

    #[test]
    fn resources_are_created_after_those_they_depend_on_and_deleted_before_them() {
        let dependencies = BTreeMap::from([
            ("a".to_owned(), names(&[])),
            ("b".to_owned(), names(&["a"])),
            ("c".to_owned(), names(&["a", "b"])),
        ]);
        assert_eq!(ready(&dependencies, &names(&[]), &names(&[])), ["a"]);
        assert!(ready(&dependencies, &names(&[]), &names(&["a"])).is_empty());
        assert_eq!(ready(&dependencies, &names(&["a"]), &names(&[])), ["b"]);
        let resources = BTreeMap::from([
            ("a".to_owned(), resource(&[], &[])),
            ("b".to_owned(), resource(&["a"], &[])),
            ("c".to_owned(), resource(&["a", "b"], &[])),
        ]);
        let whole = |name: &str| Removal::Whole(name.to_owned());
        assert_eq!(
            removable(&resources, &names(&[]), &names(&[])),
            [whole("c")]
        );
        assert_eq!(
            removable(&resources, &names(&["c"]), &names(&[])),
            [whole("b")]
        );
        assert!(removable(&resources, &names(&["a", "b", "c"]), &names(&[])).is_empty());
    }

    #[test]
    fn changed_properties_decide_about_update_and_replacement() {
        let kind = crate::tests::resource_types().get("AWS::SSM::Parameter");
        let kind = kind.unwrap();
        let decide = |resource: &Resource, pairs: &[(&str, &str)]| {
            required_action(Some(resource), kind, &digests(pairs))
        };
        let mut one = resource(&[], &[("Name", "1"), ("Size", "1")]);
        assert_eq!(
            required_action(None, kind, &digests(&[])),
            ResourceAction::Create
        );
        assert_eq!(
            decide(&one, &[("Name", "1"), ("Size", "1")]),
            ResourceAction::Nothing
        );
        assert_eq!(
            decide(&one, &[("Name", "1"), ("Size", "2")]),
            ResourceAction::Update(names(&["Size"]))
        );
        assert_eq!(decide(&one, &[("Size", "1")]), ResourceAction::Replace);
        one.replaced = one.physical.replace(PhysicalResource::default());
        assert_eq!(
            decide(&one, &[("Name", "1"), ("Size", "1")]),
            ResourceAction::Restore
        );
    }

    #[test]
    fn every_operation_has_the_statuses_of_aws() {
        let of = |kind, is_rollback| Operation {
            kind,
            is_rollback,
            ..Operation::default()
        };
        for (operation, phase, status, end) in [
            (
                of(OperationKind::Create, false),
                OperationPhase::Bring,
                "CREATE_IN_PROGRESS",
                "CREATE_COMPLETE",
            ),
            (
                of(OperationKind::Create, true),
                OperationPhase::CleanUp,
                "ROLLBACK_IN_PROGRESS",
                "ROLLBACK_COMPLETE",
            ),
            (
                of(OperationKind::Update, false),
                OperationPhase::CleanUp,
                "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS",
                "UPDATE_COMPLETE",
            ),
            (
                of(OperationKind::Update, true),
                OperationPhase::Bring,
                "UPDATE_ROLLBACK_IN_PROGRESS",
                "UPDATE_ROLLBACK_COMPLETE",
            ),
            (
                of(OperationKind::Delete, false),
                OperationPhase::CleanUp,
                "DELETE_IN_PROGRESS",
                "DELETE_COMPLETE",
            ),
        ] {
            assert_eq!(in_progress_status(&operation, phase), status);
            assert_eq!(final_status(&operation, OperationOutcome::Complete), end);
        }
    }
}
