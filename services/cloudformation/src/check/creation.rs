//! Creates one resource of a dry run, and decides whether the template is to blame for a failure.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::iam::unknown_aws_policy;
use hearth_kit::Error;
use hearth_kit::cloudformation::ResourceType;
use serde_json::{Map, Value};

use super::advice::Advisor;
use super::assumptions::QUOTE_MIN_BYTES;
use super::properties::Properties;
use super::resources::DryRun;
use super::{Verdict, children, words};
use crate::documents::Resource;
use crate::record::split_reason;
use crate::run::PendingChange;
use crate::steps::{Removal, ResourceAction};
use crate::template::DeclaredResource;

/// The failure of a creation.
#[derive(Debug, PartialEq, Eq)]
struct Failure {
    message: String,
    is_not_found: bool,
}

impl Failure {
    /// Whether a role or a policy that is missing or incomplete can be the cause.
    fn may_concern_access(&self) -> bool {
        const WORDS: [&str; 7] = [
            "access",
            "authoriz",
            "denied",
            "permission",
            "polic",
            "principal",
            "role",
        ];
        let lowercase = self.message.to_lowercase();
        self.is_not_found || WORDS.iter().any(|word| lowercase.contains(word))
    }
}

/// Whether a value names an AWS managed policy that does not exist. Users cannot create one.
fn has_unknown_aws_policy(value: &Value) -> bool {
    value.as_str().and_then(unknown_aws_policy).is_some()
        || children(value).any(has_unknown_aws_policy)
}

impl DryRun<'_> {
    /// Creates a resource, and reports a failure. The failure is certain if it also happens without
    /// the guesses. If the resource can be created without them, it stays for those that depend on it.
    pub(super) async fn create_and_report(
        &self,
        declared: DeclaredResource<'_>,
        kind: &'static ResourceType,
        properties: &mut Properties,
    ) -> Result<(), Error> {
        let (name, token) = (declared.name, self.run.cx.uuid());
        let first = self.create(declared, kind, &token, properties.values.clone());
        let Some(failure) = first.await? else {
            return Ok(());
        };
        self.report.explain(name);
        // Most types need their role, so an attempt without it would fail for that reason.
        if !failure.may_concern_access() {
            properties.accept_roles();
        }

        let mut attempts = vec![
            properties.without_guesses(),
            properties.without_guessed_properties(),
        ];
        attempts.retain(|attempt| !attempt.causes.is_empty());
        attempts.dedup_by(|one, other| one.values == other.values);
        let mut causes = attempts
            .first()
            .map(|one| one.causes.clone())
            .unwrap_or_default();
        let (lowercase, mut exists) = (failure.message.to_lowercase(), false);
        for attempt in attempts {
            let again = self.create(declared, kind, &token, attempt.values).await?;
            exists = again.is_none();
            // A service may report a wrong member and a missing one in the same words.
            let is_named = |member: &String| lowercase.contains(&member.to_lowercase());
            if again.as_ref() == Some(&failure) && !attempt.removed.iter().any(is_named) {
                causes.clear();
            }
            if exists || causes.is_empty() {
                break;
            }
        }

        causes.extend(properties.unresolved.iter().cloned());
        causes.extend(self.missing_dependencies(declared, &failure));
        self.report_failure(
            &self.advisor(declared),
            &failure,
            &causes,
            &properties.values,
        );
        if exists {
            self.reduced.borrow_mut().insert(name.to_owned());
        } else {
            self.skip(name);
        }
        Ok(())
    }

    /// Returns the missing or incomplete resources that another one needs without naming them in its
    /// properties: those of `DependsOn`, and the roles and policies that it depends on indirectly.
    fn missing_dependencies(
        &self,
        declared: DeclaredResource<'_>,
        failure: &Failure,
    ) -> BTreeSet<String> {
        let (template, mut all) = (self.run.template, BTreeSet::new());
        let dependencies = template.dependencies();
        let mut left = vec![declared.name];
        while let Some(name) = left.pop() {
            let next = dependencies.get(name).into_iter().flatten();
            left.extend(next.filter(|name| all.insert(*name)).map(String::as_str));
        }

        let is_of_iam = |name: &&String| {
            template
                .resource(name)
                .is_some_and(|one| one.kind.starts_with("AWS::IAM::"))
        };
        let mut missing = declared.explicit_dependencies();
        // A custom resource may create what another resource needs, but cannot make it valid.
        missing.retain(|name| failure.is_not_found || self.report.is_explained(name));
        missing.retain(|name| !is_of_iam(&name));
        if failure.may_concern_access() {
            missing.extend(all.into_iter().filter(is_of_iam).cloned());
        }
        missing.retain(|name| {
            self.assumptions.borrow().has(name) || self.reduced.borrow().contains(name)
        });
        missing
    }

    /// Reports a failure, unless it follows from another finding. `causes` are the assumptions that
    /// may have caused it.
    fn report_failure(
        &self,
        advisor: &Advisor<'_>,
        failure: &Failure,
        causes: &BTreeSet<String>,
        properties: &Map<String, Value>,
    ) {
        let Failure { message, .. } = failure;
        let is_explained = causes.iter().any(|one| self.report.is_explained(one));
        if is_explained || self.report.is_incomplete(advisor.name) {
            self.report.omit(advisor.name);
            return;
        }

        if !causes.is_empty() {
            let causes = Vec::from_iter(causes.iter().map(String::as_str)).join(", ");
            let message =
                format!("The check does not know {causes}, and its dry run failed: {message}");
            advisor.add(Verdict::Unchecked, &message);
        } else if let Some(name) = self.assumptions.borrow().quoted_default(message) {
            let message = format!("It needs another value than the default of {name}: {message}");
            advisor.add(Verdict::Different, &message);
        } else if failure.is_not_found && self.may_exist(message, properties) {
            let message =
                format!("It needs something that the template does not create: {message}");
            advisor.add(Verdict::Different, &message);
        } else {
            advisor.reject(message, None);
        }
    }

    /// Whether the user's cluster may have what a service has not found. It cannot have a part of one
    /// of the stack's new resources, or another of AWS's policies.
    fn may_exist(&self, message: &str, properties: &Map<String, Value>) -> bool {
        let own = self.run.physical();
        let is_own = |word: &str| {
            own.values()
                .any(|one| one.id == word && word.len() >= QUOTE_MIN_BYTES)
        };
        !words(message).any(is_own) && !properties.values().any(has_unknown_aws_policy)
    }

    /// Runs the step of a deployment that creates a resource. A failure leaves nothing behind.
    async fn create(
        &self,
        declared: DeclaredResource<'_>,
        kind: &'static ResourceType,
        token: &str,
        properties: Map<String, Value>,
    ) -> Result<Option<Failure>, Error> {
        let change = PendingChange {
            name: declared.name.to_owned(),
            is_interrupted: false,
            kind,
            declared_kind: declared.kind.to_owned(),
            resource: Resource {
                token: token.to_owned(),
                ..Resource::default()
            },
            planned_action: ResourceAction::Create,
            digests: kind.digests(&properties, &BTreeMap::new()),
            properties,
        };
        let Some(reason) = self.run.try_change(change).await? else {
            return Ok(None);
        };

        let mut others: BTreeSet<String> = self.run.resources().keys().cloned().collect();
        others.remove(declared.name);
        // Harmless: a part that cannot be deleted only makes the second attempt fail differently.
        let _failure = self
            .run
            .remove(&Removal::Whole(declared.name.to_owned()), &others)
            .await?;
        self.run.resources().remove(declared.name);
        let (message, code) = split_reason(&reason);
        Ok(Some(Failure {
            message: message.to_owned(),
            is_not_found: code == "NotFound",
        }))
    }
}
