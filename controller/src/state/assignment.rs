//! The rules for what a worker may read: the versions that may run on it, and what they need.
//! Placement and these rules use the same labels, which only the operator can change.

use std::borrow::Cow;

use hearth_core::function::{Function, FunctionVersion};
use hearth_core::ids::{AccountId, Digest, NodeId};
use hearth_core::isolation::may_store_records;
use hearth_core::provider::{Labels, WorkerPlacement};
use hearth_core::runtime::RuntimeArchive;
use hearth_core::store::{DocumentQuery, DocumentType as _, KeyPrefix};
use hearth_core::vpc::{InterfaceSpec, VpcConfig};

use super::State;

/// The versions that may run on one registered worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    labels: Labels,
}

/// Returns all versions of a function that can have sandboxes.
pub(crate) fn versions(function: &Function) -> impl Iterator<Item = &FunctionVersion> {
    let published = function.versions.values().map(|v| &v.snapshot);
    let current = std::iter::once(&function.latest).chain(&function.serving);
    current.chain(published)
}

impl Assignment {
    /// Whether a version may run on the worker. The rules about functions follow from this one.
    fn allows(&self, function: &Function, version: &FunctionVersion) -> bool {
        WorkerPlacement::allows(Some(&function.placement(version)), &self.labels)
    }

    /// Whether the worker may upload logs, metrics and usage of the account.
    pub(crate) fn allows_records(&self, account: &AccountId) -> bool {
        may_store_records(&self.labels, Some(account))
    }

    /// Whether any version of the function may run on the worker.
    pub(crate) fn allows_function(&self, function: &Function) -> bool {
        versions(function).any(|version| self.allows(function, version))
    }

    /// Returns the function as the worker may read it. Versions that run elsewhere have no
    /// variables and no role. Returns `None` if no version may run on the worker.
    pub(crate) fn view<'a>(&self, function: &'a Function) -> Option<Cow<'a, Function>> {
        if versions(function).all(|version| self.allows(function, version)) {
            return Some(Cow::Borrowed(function));
        }
        if !self.allows_function(function) {
            return None;
        }
        let mut view = function.clone();
        let published = view.versions.values_mut().map(|v| &mut v.snapshot);
        let current = std::iter::once(&mut view.latest).chain(&mut view.serving);
        for version in current.chain(published) {
            if !self.allows(function, version) {
                version.config.environment = None;
                version.config.sealed_environment = None;
                version.config.role.clear();
            }
        }
        Some(Cow::Owned(view))
    }

    /// Whether the version may run on the worker, and has the blob as its code or as a layer.
    pub(crate) fn allows_code(
        &self,
        function: &Function,
        version: &FunctionVersion,
        digest: Digest,
    ) -> bool {
        let mut packages = std::iter::once(&version.code).chain(&version.config.layer_contents);
        packages.any(|code| code.digest == digest && code.image.is_none())
            && self.allows(function, version)
    }

    /// Whether the version may run on the worker, and has the interface's subnets and groups.
    pub(crate) fn allows_interface(
        &self,
        function: &Function,
        version: &FunctionVersion,
        spec: &InterfaceSpec,
    ) -> bool {
        let is_same = |vpc: VpcConfig| {
            vpc.subnet_ids == spec.subnets && vpc.security_group_ids == spec.groups
        };
        function.account == spec.account
            && VpcConfig::from_stored_fields(&version.config.other_fields).is_some_and(is_same)
            && self.allows(function, version)
    }
}

impl State {
    /// Returns what may run on a worker. Nothing runs on one that is not registered.
    pub(crate) fn assignment(&self, worker: NodeId) -> Option<Assignment> {
        let labels = self.nodes.worker(worker)?.registration.labels.clone();
        Some(Assignment { labels })
    }

    /// Whether a blob is a part of a runtime that the cluster distributes to all workers.
    pub(crate) fn is_runtime_part(&self, digest: Digest) -> bool {
        let query = DocumentQuery::Scan {
            prefix: KeyPrefix::new(RuntimeArchive::KIND, ""),
            after: None,
            limit: usize::MAX,
        };
        let archives = self
            .documents
            .query(&AccountId::platform(), &query)
            .documents;
        archives.into_iter().any(|(_, archive)| {
            let parts = &archive.content.blobs;
            parts.iter().any(|part| part.digest == digest)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::Command;
    use crate::state::tests::providers::scalable;
    use crate::state::tests::register;

    fn in_zone(zone: &str) -> Assignment {
        let labels = [("zone".to_owned(), zone.to_owned())].into();
        Assignment { labels }
    }

    /// Returns a function whose versions all run in the zone `a`.
    fn function() -> Function {
        scalable("f").functions.iter().next().unwrap().clone()
    }

    #[test]
    fn only_a_registered_worker_has_an_assignment() {
        let (mut state, worker) = (scalable("f"), NodeId(1));
        assert_eq!(state.assignment(worker), None);
        state.apply(20, &register(1, 1));
        assert!(state.assignment(worker).is_some());
        state.apply(21, &Command::ForgetWorker { worker });
        assert_eq!(state.assignment(worker), None);
    }

    #[test]
    fn a_worker_reads_the_variables_and_roles_of_its_versions_only() {
        let mut function = function();
        assert_eq!(in_zone("a").view(&function).as_deref(), Some(&function));
        assert_eq!(in_zone("b").view(&function), None);

        let config = &mut function.latest.config;
        config.sealed_environment = Some("secret".to_owned());
        config.placement.as_mut().unwrap().selector.labels = in_zone("b").labels;
        let old = in_zone("a").view(&function).unwrap();
        assert_eq!(old.latest.config.sealed_environment, None);
        assert_eq!(old.latest.config.role, "");
        assert_eq!(old.versions, function.versions);
        let new = in_zone("b").view(&function).unwrap();
        assert_eq!(new.latest, function.latest);
        assert_eq!(new.versions[&1].snapshot.config.role, "");
    }

    #[test]
    fn code_and_interfaces_need_a_version_that_may_run_on_the_worker() {
        let function = function();
        let mut version = function.latest.clone();
        let digest = version.code.digest;
        assert!(in_zone("a").allows_code(&function, &version, digest));
        assert!(!in_zone("b").allows_code(&function, &version, digest));
        assert!(!in_zone("a").allows_code(&function, &version, Digest([9; 32])));
        // The digest of an image is the tenant's choice, and names no blob.
        version.code.image = Some("registry/image".to_owned());
        assert!(!in_zone("a").allows_code(&function, &version, digest));

        let vpc = r#"{"SubnetIds":["s"],"SecurityGroupIds":["g"]}"#.to_owned();
        version
            .config
            .other_fields
            .insert(VpcConfig::MEMBER.into(), vpc);
        let spec = |group: &str| InterfaceSpec {
            account: function.account.clone(),
            id: "eni".to_owned(),
            subnets: vec!["s".to_owned()],
            groups: vec![group.to_owned()],
            in_use: 0,
            devices: Vec::new(),
        };
        assert!(in_zone("a").allows_interface(&function, &version, &spec("g")));
        assert!(!in_zone("a").allows_interface(&function, &version, &spec("other")));
        assert!(!in_zone("b").allows_interface(&function, &version, &spec("g")));
    }
}
