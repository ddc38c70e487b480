//! The findings of a check, and their places in the template as the user wrote it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use hearth_kit::Error;
use serde::Serialize;

use super::{StackOutcome, StackOutputs, words};
use crate::functions::references;
use crate::template::Template;

pub(super) const RESOURCES: &str = "Resources";

/// The treatment of a part of a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum Verdict {
    /// The deployment fails.
    Rejected,
    /// The setting is accepted and has no effect.
    Ignored,
    /// The deployment succeeds or needs a step first, and something differs from AWS.
    Different,
    /// The type or setting is accepted without effect, because the operator has listed it.
    Placeholder,
    /// The result depends on something that only a real deployment has.
    Unchecked,
}

/// An option of the cluster with which a rejected resource deploys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterOption {
    /// An entry of the list of placeholders.
    Placeholder(String),
    /// A retired runtime, and the one that runs in its place.
    RuntimeSubstitute { retired: String, substitute: String },
}

/// One difference from AWS.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub verdict: Verdict,
    /// The template, which may be that of a nested stack.
    pub file: PathBuf,
    /// The line of the resource, from 1.
    pub line: usize,
    /// The logical id of the resource, or the name of a parameter, an output or a section.
    pub resource: String,
    pub message: String,
    /// The remedy for a rejection, if the operator has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub option: Option<ClusterOption>,
}

/// The findings about one template.
pub(super) struct Report<'a> {
    pub(super) file: &'a Path,
    /// The template before its transforms.
    pub(super) original: &'a Template,
    findings: RefCell<Vec<Finding>>,
    /// The resources with a finding that explains why their dependents may fail.
    explained: RefCell<BTreeSet<String>>,
    /// The resources with a part that cannot be read.
    incomplete: RefCell<BTreeSet<String>>,
    /// The resources whose failure has no finding, because it may follow from another one.
    omitted: RefCell<BTreeSet<String>>,
}

impl<'a> Report<'a> {
    pub(super) fn new(file: &'a Path, original: &'a Template) -> Self {
        Self {
            file,
            original,
            findings: RefCell::default(),
            explained: RefCell::default(),
            incomplete: RefCell::default(),
            omitted: RefCell::default(),
        }
    }

    /// Returns the resource from which SAM has generated another one, whose name starts the same.
    fn source<'n>(&self, name: &'n str) -> &'n str {
        let resources = self.original.resources();
        let sources = resources.filter(|one| {
            one.name == name
                || one.kind.starts_with("AWS::Serverless::") && name.starts_with(one.name)
        });
        let length = sources.map(|one| one.name.len()).max();
        &name[..length.unwrap_or(name.len())]
    }

    /// Returns the `Fn::ForEach` that has a name with the same start.
    fn loop_of(&self, name: &str) -> Option<&str> {
        let is_start = |pattern: &String| {
            pattern
                .split_once(['$', '&'])
                .is_some_and(|(start, _)| name.starts_with(start))
        };
        let mut resources = self.original.section(RESOURCES).iter();
        let found = resources.find(|(_, one)| {
            one[2]
                .as_object()
                .is_some_and(|body| body.keys().any(is_start))
        });
        found.map(|(name, _)| name.as_str())
    }

    /// Returns a finding about an entry of a section.
    pub(super) fn finding(
        &self,
        section: &str,
        name: &str,
        verdict: Verdict,
        message: &str,
    ) -> Finding {
        let source = match section {
            RESOURCES => self.source(name),
            _ => name,
        };
        // SAM also generates resources without a source, such as `ServerlessRestApi`.
        let origin = if name.starts_with("Serverless") {
            "Transform"
        } else {
            self.loop_of(name).unwrap_or(source)
        };
        let paths = [
            &format!("{section}/{source}"),
            &format!("{section}/{origin}"),
            origin,
            section,
        ];
        let line = paths.into_iter().find_map(|path| self.original.line(path));
        let message = if source == name {
            message.to_owned()
        } else {
            format!("{message} (SAM generates this as {name}.)")
        };
        Finding {
            verdict,
            file: self.file.to_owned(),
            line: line.unwrap_or(1),
            resource: source.to_owned(),
            message,
            option: None,
        }
    }

    pub(super) fn push(&self, finding: Finding) {
        let mut findings = self.findings.borrow_mut();
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }

    /// Adds a finding about a resource.
    pub(super) fn add(&self, name: &str, verdict: Verdict, message: &str) {
        self.push(self.finding(RESOURCES, name, verdict, message));
    }

    /// Adds a finding about a whole section.
    pub(super) fn add_section(&self, section: &str, verdict: Verdict, message: &str) {
        self.push(self.finding(section, section, verdict, message));
    }

    /// Adds an error of a transform or of the template's validation, at the resource or output with
    /// the wrong reference, or else at the first resource that it names.
    ///
    /// # Errors
    /// The error itself, if it is not the template's fault.
    pub(super) fn add_template_error(&self, error: Error, is_certain: bool) -> Result<(), Error> {
        if error.code().status >= 500 {
            return Err(error);
        }
        let (message, declared) = (error.message(), self.original.section(RESOURCES));
        let has = |word: &str| words(message).any(|one| one == word);
        let is_wrong = |(name, attribute): &(String, Option<String>)| {
            let is_declared = declared.contains_key(name)
                || self.original.section("Parameters").contains_key(name);
            // A resource that SAM generates is not declared, and yet is defined.
            let is_missing = !is_declared && (attribute.is_none() || has("undefined"));
            has(name) && (is_missing || attribute.as_deref().is_some_and(has))
        };
        let user = [RESOURCES, "Outputs"].into_iter().find_map(|section| {
            let mut entries = self.original.section(section).iter();
            let (name, _) = entries.find(|(_, entry)| references(entry).iter().any(is_wrong))?;
            Some((section, name.as_str()))
        });
        let mut named = words(message).filter(|word| declared.contains_key(*word));
        let place = user.or_else(|| Some((RESOURCES, named.clone().next()?)));

        let is_left_out = match place {
            Some(_) => named.any(|name| self.is_incomplete(name)) || self.is_incomplete(RESOURCES),
            None => !self.incomplete.borrow().is_empty(),
        };
        let verdict = if is_certain && !is_left_out {
            Verdict::Rejected
        } else {
            Verdict::Unchecked
        };
        let (section, name) = place.unwrap_or((RESOURCES, RESOURCES));
        self.push(self.finding(section, name, verdict, message));
        Ok(())
    }

    /// Notes that a finding explains the failures that follow from a resource.
    pub(super) fn explain(&self, name: &str) {
        self.explained.borrow_mut().insert(name.to_owned());
    }

    pub(super) fn is_explained(&self, name: &str) -> bool {
        self.explained.borrow().contains(name) || self.is_incomplete(name)
    }

    /// Reports a part that the dry run leaves out, in place of the failures that follow from that.
    pub(super) fn leave_out(&self, name: &str, verdict: Verdict, message: &str) {
        self.add(name, verdict, message);
        self.incomplete.borrow_mut().insert(name.to_owned());
    }

    /// Whether a part of a resource, or of the one that it is generated from, is left out.
    pub(super) fn is_incomplete(&self, name: &str) -> bool {
        let incomplete = self.incomplete.borrow();
        incomplete.contains(self.source(name)) || incomplete.contains(RESOURCES)
    }

    /// Notes that the failure of a resource gets no finding.
    pub(super) fn omit(&self, name: &str) {
        self.omitted.borrow_mut().insert(name.to_owned());
    }

    pub(super) fn into_outcome(self, outputs: Option<StackOutputs>) -> StackOutcome {
        // After a rejection, the user checks again, and then sees what it has hidden.
        let is_rejected = |finding: &Finding| finding.verdict == Verdict::Rejected;
        let omitted = Vec::from_iter(self.omitted.take()).join(", ");
        if !omitted.is_empty() && !self.findings.borrow().iter().any(is_rejected) {
            let message =
                format!("These need a resource that the check could not create: {omitted}.");
            self.add_section(RESOURCES, Verdict::Unchecked, &message);
        }
        StackOutcome {
            findings: self.findings.into_inner(),
            outputs,
        }
    }
}
