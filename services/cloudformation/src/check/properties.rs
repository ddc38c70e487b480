//! The resolved properties of a resource, and the values in them that are only guesses.

use std::cell::RefCell;
use std::collections::BTreeSet;

use hearth_core::Arn;
use serde_json::{Map, Value, json};

use super::advice::Advisor;
use super::assumptions::{AssumingScope, PUBLIC_PARAMETERS, assumed_value};
use super::resources::DryRun;
use super::{Verdict, children};
use crate::documents::PhysicalResource;
use crate::dynamic;
use crate::functions::{ResolveError, function, resolve, text};
use crate::template::resolve_properties;

/// The prefixes of URLs, and of the ids of private networks.
const OUTSIDE_PREFIXES: [&str; 6] = ["http://", "https://", "sg-", "subnet-", "vpc-", "vpce-"];

/// A value that may be different, or valid, in the user's cluster.
#[derive(Debug)]
struct Guess {
    value: Value,
    /// The assumed parameters and resources in it, or the thing outside the stack that it names.
    causes: BTreeSet<String>,
}

/// The resolved properties of a resource.
#[derive(Debug, Default)]
pub(super) struct Properties {
    pub(super) values: Map<String, Value>,
    guesses: Vec<Guess>,
    /// The assumptions with which a property cannot be resolved, so that it is missing.
    pub(super) unresolved: BTreeSet<String>,
}

/// Properties from which guesses have been removed.
#[derive(Debug, Default)]
pub(super) struct ReducedProperties {
    pub(super) values: Map<String, Value>,
    /// The names of the members that have lost their value, or an item of it.
    pub(super) removed: BTreeSet<String>,
    pub(super) causes: BTreeSet<String>,
}

impl Properties {
    /// Removes each guess, and the objects and lists that it leaves empty.
    pub(super) fn without_guesses(&self) -> ReducedProperties {
        let (mut values, mut reduced) = (self.values.clone(), ReducedProperties::default());
        values.retain(|name, value| self.retain(name, value, &mut reduced));
        ReducedProperties { values, ..reduced }
    }

    /// Takes the ARNs of roles as they are, instead of as guesses.
    pub(super) fn accept_roles(&mut self) {
        let is_role = |arn: Arn<'_>| arn.service == "iam" && arn.resource.starts_with("role/");
        self.guesses.retain(|guess| {
            !guess
                .value
                .as_str()
                .and_then(Arn::parse)
                .is_some_and(is_role)
        });
    }

    /// Removes each whole property that has a guess.
    pub(super) fn without_guessed_properties(&self) -> ReducedProperties {
        let mut reduced = self.without_guesses();
        reduced
            .values
            .retain(|name, value| self.values[name] == *value);
        let names = self
            .values
            .keys()
            .filter(|name| !reduced.values.contains_key(*name));
        reduced.removed = names.cloned().collect();
        reduced
    }

    /// Removes the guesses in the member `name`, and returns whether anything remains.
    fn retain(&self, name: &str, value: &mut Value, reduced: &mut ReducedProperties) -> bool {
        if let Some(guess) = self.guesses.iter().find(|guess| guess.value == *value) {
            reduced.removed.insert(name.to_owned());
            reduced.causes.extend(guess.causes.iter().cloned());
            return false;
        }
        let was_empty = children(value).next().is_none();
        match value {
            Value::Array(items) => items.retain_mut(|item| self.retain(name, item, reduced)),
            Value::Object(members) => members.retain(|name, one| self.retain(name, one, reduced)),
            _ => {}
        }
        was_empty || children(value).next().is_some()
    }

    /// Whether a part of the properties is or has a guess.
    pub(super) fn has_guess(&self, value: &Value) -> bool {
        self.guesses.iter().any(|guess| guess.value == *value)
            || children(value).any(|child| self.has_guess(child))
    }

    /// Notes the results of the functions in a declared value that use an assumption.
    fn add_guesses(&mut self, declared: &Value, scope: &AssumingScope<'_>) {
        if declared.as_object().and_then(function).is_none() {
            return children(declared).for_each(|child| self.add_guesses(child, scope));
        }
        let (resolved, causes) = (resolve(declared, scope), scope.used.take());
        // Harmless: the caller has resolved the whole property, and handled its error.
        if let Ok(Some(value)) = resolved
            && !causes.is_empty()
        {
            self.guesses.push(Guess { value, causes });
        }
    }

    /// Notes the texts that name something which the user's cluster or network may have.
    pub(super) fn add_outside_references<'p>(
        &mut self,
        own: impl Iterator<Item = &'p PhysicalResource> + Clone,
    ) {
        let mut left: Vec<&Value> = self.values.values().collect();
        while let Some(value) = left.pop() {
            // Policies may name resources that do not exist.
            left.extend(children(value).filter(|_| value.get("Statement").is_none()));
            let is_outside =
                |text: &&str| is_reference(text) && !own.clone().any(|one| names(text, one));
            if let Some(text) = value.as_str().filter(is_outside) {
                let (value, causes) = (value.clone(), [text.to_owned()].into());
                self.guesses.push(Guess { value, causes });
            }
        }
    }
}

/// Whether a text is a URL, or the ARN or id of an account's resource.
fn is_reference(text: &str) -> bool {
    let is_of_account = |arn: Arn<'_>| arn.service == "s3" || arn.owner().is_some();
    Arn::parse(text).is_some_and(is_of_account)
        || OUTSIDE_PREFIXES.iter().any(|start| text.starts_with(start))
}

/// Whether a reference names a resource, or a part of it.
fn names(reference: &str, resource: &PhysicalResource) -> bool {
    let arns = resource
        .attributes
        .iter()
        .filter(|(name, _)| name.ends_with("Arn"));
    let mut starts = arns
        .filter_map(|(_, arn)| arn.as_str())
        .chain([resource.id.as_str()]);
    let is_start = |start: &str| {
        let rest = reference.strip_prefix(start).filter(|_| !start.is_empty());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '/']))
    };
    // The ARNs of an API's routes have its id, but no attribute has such an ARN.
    let api = Arn::parse(reference).filter(|arn| arn.service == "execute-api");
    starts.any(is_start)
        || api.is_some_and(|arn| arn.resource.split('/').next() == Some(&resource.id))
}

impl DryRun<'_> {
    /// Resolves the members of a map one by one, and reports the exports that they need.
    ///
    /// # Errors
    /// A member is invalid, whatever the assumed values are.
    pub(super) fn resolve(
        &self,
        section: &str,
        name: &str,
        map: &Value,
    ) -> Result<Properties, ResolveError> {
        let (physical, assumptions) = (self.run.physical(), self.assumptions.borrow());
        let scope = AssumingScope {
            known: self.run.scope(&physical, false),
            assumptions: &assumptions,
            used: RefCell::default(),
            imports: RefCell::default(),
        };
        let parts: Vec<Value> = match map.as_object() {
            Some(all) if !all.contains_key("Fn::If") => all
                .iter()
                .map(|(key, value)| json!({ key: value }))
                .collect(),
            _ => vec![map.clone()],
        };

        let mut properties = Properties::default();
        for part in parts {
            let (resolved, used) = (resolve_properties(&part, &scope), scope.used.take());
            match resolved {
                Ok(values) if used.is_empty() => properties.values.extend(values),
                Ok(values) => {
                    // An `Fn::If` around all properties makes a guess of each.
                    let all = values.values().filter(|_| part.get("Fn::If").is_some());
                    let guess = |value: &Value| Guess {
                        value: value.clone(),
                        causes: used.clone(),
                    };
                    properties.guesses.extend(all.map(guess));
                    properties.add_guesses(&part, &scope);
                    properties.values.extend(values);
                }
                Err(error) if used.is_empty() => return Err(error),
                // Harmless: a later failure is then not blamed on the template.
                Err(_) => properties.unresolved.extend(used),
            }
        }

        for value in scope.imports.take() {
            let message = format!("It needs the {value}. The other stack must exist first.");
            self.report.push(
                self.report
                    .finding(section, name, Verdict::Different, &message),
            );
        }
        Ok(properties)
    }

    /// Reports the dynamic references that cannot be resolved, and replaces their texts with guesses.
    pub(super) async fn guess_dynamic_values(
        &self,
        advisor: &Advisor<'_>,
        properties: &mut Properties,
    ) {
        let account = self.run.cx.account().as_str();
        let mut left: Vec<(&str, &mut Value)> = properties
            .values
            .iter_mut()
            .map(|(name, value)| (name.as_str(), value))
            .collect();
        while let Some((name, value)) = left.pop() {
            let leaf = match value {
                Value::Array(items) => {
                    left.extend(items.iter_mut().map(|item| (name, item)));
                    continue;
                }
                Value::Object(members) => {
                    left.extend(members.iter_mut().map(|(name, one)| (name.as_str(), one)));
                    continue;
                }
                leaf => leaf,
            };
            let Err(failure) = dynamic::resolve(self.run.cx, leaf.clone()).await else {
                continue;
            };

            let reference = text(leaf);
            let is_foreign = reference.contains(":arn:") && !reference.contains(account);
            if reference.contains(&format!(":ssm:{PUBLIC_PARAMETERS}")) {
                advisor.reject(
                    &format!("Hearth does not have AWS's public parameter in {reference}."),
                    None,
                );
            } else if failure.is_not_found() || is_foreign {
                advisor.add(
                    Verdict::Different,
                    &format!("It needs {reference}, so create that first."),
                );
            } else {
                advisor.reject(&failure.message, None);
            }
            *leaf = assumed_value(account, name).into();
            let (value, causes) = (leaf.clone(), [reference].into());
            properties.guesses.push(Guess { value, causes });
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_kit::cloudformation::physical;

    use super::*;

    #[test]
    fn references_to_other_resources_are_guesses_outside_policies() {
        let (own, other) = (
            "arn:aws:s3:::app",
            "arn:aws:sqs:us-east-1:123456789012:app-dlq",
        );
        let certain = json!({
            "Managed": "arn:aws:iam::aws:policy/ReadOnlyAccess",
            "Own": [format!("{own}/key")],
            "Policy": { "Statement": [{ "Resource": "arn:aws:s3:::other" }] },
            "Tags": [],
        });
        let mut all = certain.as_object().unwrap().clone();
        all.insert("Redrive".to_owned(), json!({ "Target": other, "Count": 3 }));
        all.insert("Vpc".to_owned(), json!({ "Subnets": ["subnet-0a1b"] }));
        let mut properties = Properties {
            values: all,
            ..Properties::default()
        };
        properties
            .add_outside_references([physical("app", json!({ "Arn": own }), Value::Null)].iter());

        let reduced = properties.without_guesses();
        assert_eq!(reduced.values["Redrive"], json!({ "Count": 3 }));
        assert_eq!(Vec::from_iter(reduced.removed), ["Subnets", "Target"]);
        assert_eq!(
            Value::from(properties.without_guessed_properties().values),
            certain
        );
    }
}
