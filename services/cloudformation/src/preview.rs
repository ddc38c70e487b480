//! Computes the changes that a new definition would make to a stack, without applying them.

use std::collections::{BTreeMap, BTreeSet};

use hearth_kit::cloudformation::{ResourceType, StackInfo};
use hearth_kit::{Context, Error, StoredDocument};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::definition::PreparedDefinition;
use crate::documents::{Operation, PhysicalResource, Resource, Stack, StackDefinition};
use crate::functions::{references, resolve, strings, text};
use crate::run::OperationRun;
use crate::scope::TemplateScope;
use crate::steps::{ResourceAction, ready, required_action};
use crate::template::{DeclaredResource, Template, resolve_properties};
use crate::{exports, invalid};

/// The placeholder for a value that is only known after the change.
pub(crate) const UNKNOWN: &str = "{{changeSet:KNOWN_AFTER_APPLY}}";

/// A change of one resource.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Change {
    /// `Add`, `Modify`, `Remove` or `Import`.
    pub(crate) action: String,
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) physical_id: Option<String>,
    /// For a modification, whether the resource is replaced: `True` or `False`.
    pub(crate) replacement: Option<String>,
    /// The action on the physical resource: `Delete` or `ReplaceAndDelete`, for example.
    pub(crate) policy: Option<String>,
    pub(crate) details: Vec<PropertyChange>,
    /// The properties before and after the change.
    pub(crate) before: Option<Value>,
    pub(crate) after: Option<Value>,
    /// Whether the change is only a possibility, because it depends on values that another resource
    /// gets during the update.
    pub(crate) is_possible: bool,
}

/// The change of a property with one of its sources.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PropertyChange {
    pub(crate) name: String,
    pub(crate) is_replacing: bool,
    /// The kind of change source, such as `DirectModification`.
    pub(crate) source: String,
    /// The parameter or resource that the change comes from.
    pub(crate) cause: Option<String>,
    /// Whether the new value is known before the change set is executed.
    pub(crate) is_static: bool,
    pub(crate) before: Option<String>,
    pub(crate) after: Option<String>,
}

/// Whether a definition differs in something other than the properties of resources.
///
/// # Errors
/// The controllers do not respond.
// Harmless: values that need resources cannot be evaluated here, so their text is compared.
pub(crate) async fn is_new(
    cx: &Context,
    stack: &Stack,
    prepared: &PreparedDefinition,
) -> Result<bool, Error> {
    if stack.current.tags != prepared.definition.tags {
        return Ok(true);
    }
    let old = Template::from_definition(cx, stack, &stack.current).await?;
    let rest = |template: &Template| -> Vec<Value> {
        let resources = template.section("Resources").values().cloned();
        let rest = resources.map(|mut body| {
            if let Some(members) = body.as_object_mut() {
                members.remove("Properties");
            }
            body
        });
        rest.chain([template.section("Outputs").clone().into()])
            .collect()
    };
    // Compare the evaluated values too, because new parameter values can change deletion policies
    // and outputs without changing any resource property.
    let evaluated = |template: &Template, definition: &StackDefinition| -> Vec<_> {
        let scope = TemplateScope::without_resources(cx, stack, template, definition);
        let policies = template.resources().flat_map(|one| {
            ["DeletionPolicy", "UpdateReplacePolicy"].map(|name| one.policy(name, &scope).ok())
        });
        let outputs = template.section("Outputs").values().map(|output| {
            let exists = scope.holds(output["Condition"].as_str()) == Ok(true);
            let value = resolve(output, &scope).ok().flatten();
            value.filter(|_| exists).as_ref().map(text)
        });
        policies.chain(outputs).collect()
    };
    Ok(rest(&old) != rest(&prepared.template)
        || evaluated(&old, &stack.current) != evaluated(&prepared.template, &prepared.definition))
}

/// Returns the changes of all resources, by name.
///
/// # Errors
/// A function of the template is invalid, or the controllers do not respond.
pub(crate) async fn changes(
    cx: &Context,
    stack: &Stack,
    prepared: &PreparedDefinition,
) -> Result<Vec<Change>, Error> {
    let mut resources = BTreeMap::new();
    let prefix = format!("{}/", stack.unique());
    cx.each(&prefix, |found: StoredDocument<Resource>| {
        resources.insert(found.name[prefix.len()..].to_owned(), found.value);
    })
    .await?;
    let exports = exports::all(cx).await?;
    let old = Template::from_definition(cx, stack, &stack.current).await?;
    let (to, back) = (
        Operation {
            target: prepared.definition.clone(),
            ..Operation::default()
        },
        Operation {
            is_rollback: true,
            ..Operation::default()
        },
    );
    let run = |operation, template| OperationRun {
        cx,
        stack,
        operation,
        template,
        exports: exports.clone(),
        stack_info: StackInfo::default(),
        resources: Mutex::new(resources.clone()),
        last_event: Default::default(),
    };
    let (new, old) = (run(&to, &prepared.template), run(&back, &old));
    let dependencies = new.dependencies()?;
    check_types(&prepared.template, &resources)?;
    let preview = ChangeSetPreview {
        physical: new.physical(),
        parameters: [&stack.current, &prepared.definition],
        shown: [&stack.current, &prepared.definition].map(without_secrets),
        new,
        old,
    };
    let mut found = preview.all(&resources, &dependencies)?;
    let removed = resources
        .iter()
        .filter(|(name, _)| !dependencies.contains_key(*name));
    for (name, resource) in removed {
        found.push(preview.removal(name, resource)?);
    }
    found.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(found)
}

/// Checks that no existing resource gets another type.
fn check_types(template: &Template, resources: &BTreeMap<String, Resource>) -> Result<(), Error> {
    let is_modified = |declared: &DeclaredResource<'_>| {
        let resource = resources.get(declared.name);
        resource.is_some_and(|one| one.physical.is_some() && one.kind != declared.kind)
    };
    let modified = template.resources().filter(is_modified);
    let names: Vec<&str> = modified.map(|declared| declared.name).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(invalid(format!(
        "Update of resource type is not permitted. The new template modifies resource type of the following resources: [{}]",
        names.join(", ")
    )))
}

/// Returns a definition whose hidden parameters have asterisks as values.
pub(crate) fn without_secrets(definition: &StackDefinition) -> StackDefinition {
    let mut shown = definition.clone();
    for parameter in shown.parameters.values_mut().filter(|one| one.is_hidden) {
        (parameter.value, parameter.resolved) = (parameter.display_value(), None);
    }
    shown
}

/// The two definitions that are compared: the one that the stack has, and the new one.
struct ChangeSetPreview<'a> {
    old: OperationRun<'a>,
    new: OperationRun<'a>,
    physical: BTreeMap<String, PhysicalResource>,
    parameters: [&'a StackDefinition; 2],
    /// The definitions without secret values.
    shown: [StackDefinition; 2],
}

impl ChangeSetPreview<'_> {
    /// Returns the changes of the resources that the new template has.
    fn all(
        &self,
        resources: &BTreeMap<String, Resource>,
        dependencies: &BTreeMap<String, BTreeSet<String>>,
    ) -> Result<Vec<Change>, Error> {
        let (mut found, mut done) = (Vec::<Change>::new(), BTreeSet::new());
        // The resources that get a new physical resource, and those that are updated in place.
        let (mut fresh, mut changed) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let next = ready(dependencies, &done, &BTreeSet::new());
            if next.is_empty() {
                return Ok(found);
            }
            for name in next {
                if let Some(declared) = self.new.template.resource(&name) {
                    let resource = resources.get(&name).filter(|one| one.physical.is_some());
                    let change = self.change(&declared, resource, &fresh, &changed)?;
                    match &change {
                        Some(one) if one.action == "Add" => drop(fresh.insert(name.clone())),
                        Some(one) if one.replacement.as_deref() == Some("True") => {
                            fresh.insert(name.clone());
                        }
                        Some(_) => drop(changed.insert(name.clone())),
                        None => {}
                    }
                    found.extend(change);
                }
                done.insert(name);
            }
        }
    }

    /// Returns the properties of a resource with the values of one definition.
    fn properties(
        &self,
        run: &OperationRun<'_>,
        definition: &StackDefinition,
        provided: &Value,
    ) -> Result<Map<String, Value>, Error> {
        let scope = TemplateScope {
            definition,
            ..run.scope(&self.physical, true)
        };
        Ok(resolve_properties(provided, &scope)?)
    }

    /// Returns the change of a declared resource, if it has one.
    fn change(
        &self,
        declared: &DeclaredResource<'_>,
        resource: Option<&Resource>,
        fresh: &BTreeSet<String>,
        changed: &BTreeSet<String>,
    ) -> Result<Option<Change>, Error> {
        let Some(kind) = self.new.cx.platform.resource_types().get(declared.kind) else {
            return Ok(None);
        };
        let provided = masked(declared.properties(), fresh);
        let [_, definition] = self.parameters;
        let properties = self.properties(&self.new, definition, &provided)?;
        let digests = kind.digests(&properties, &definition.tags);
        let requested = required_action(resource, kind, &digests);
        let [before, after] = &self.shown;
        let after = strings(&self.properties(&self.new, after, &provided)?);
        let Some(resource) = resource else {
            return Ok(Some(Change {
                action: "Add".to_owned(),
                name: declared.name.to_owned(),
                kind: declared.kind.to_owned(),
                after: Some(after.into()),
                ..Change::default()
            }));
        };
        let before = match self.old.template.resource(declared.name) {
            Some(old) => strings(&self.properties(&self.old, before, old.properties())?),
            None => Map::new(),
        };
        let physical = resource.physical.clone().unwrap_or_default();
        let mut details = Vec::new();
        for name in &kind.changed(&physical.digests, &digests) {
            let causes = self.causes(declared, name, fresh, changed);
            let is_replacing = kind.needs_replacement(name, &physical.digests, &digests);
            details.extend(detail(is_replacing, name, &before, &after, causes));
        }
        let is_possible = requested == ResourceAction::Nothing;
        if is_possible {
            details = possible_changes(declared, kind, changed);
            if details.is_empty() {
                return Ok(None);
            }
        }
        let is_replaced = requested == ResourceAction::Replace;
        let policy =
            declared.policy("UpdateReplacePolicy", &self.new.scope(&self.physical, true))?;
        Ok(Some(Change {
            action: "Modify".to_owned(),
            replacement: Some(if is_replaced { "True" } else { "False" }.to_owned()),
            policy: is_replaced.then(|| format!("ReplaceAnd{policy}")),
            name: declared.name.to_owned(),
            kind: declared.kind.to_owned(),
            physical_id: Some(physical.id),
            details,
            before: Some(before.into()),
            after: Some(after.into()),
            is_possible,
        }))
    }

    /// Returns the parameters and resources that cause a property's value to change.
    fn causes(
        &self,
        declared: &DeclaredResource<'_>,
        property: &str,
        fresh: &BTreeSet<String>,
        changed: &BTreeSet<String>,
    ) -> Vec<PropertyChange> {
        let value = declared.properties().get(property);
        let references = value.map(references).unwrap_or_default();
        let cause = |(name, attribute): (String, Option<String>)| {
            let value = |of: &StackDefinition| of.parameters.get(&name).map(|one| one.reference());
            let [before, after] = self.parameters.map(value);
            let source = match &attribute {
                None if after.is_some() && before != after => "ParameterReference",
                None if fresh.contains(&name) => "ResourceReference",
                Some(_) if fresh.contains(&name) || changed.contains(&name) => "ResourceAttribute",
                _ => return None,
            };
            Some(PropertyChange {
                source: source.to_owned(),
                is_static: true,
                cause: Some(match attribute {
                    Some(attribute) => format!("{name}.{attribute}"),
                    None => name,
                }),
                ..PropertyChange::default()
            })
        };
        references.into_iter().filter_map(cause).collect()
    }

    /// Returns the change of a resource that the new template does not have.
    fn removal(&self, name: &str, resource: &Resource) -> Result<Change, Error> {
        let [before, _] = &self.shown;
        let old = self.old.template.resource(name);
        let before = old.map(|old| self.properties(&self.old, before, old.properties()));
        let physical = resource.physical.as_ref();
        let policy = match resource.on_delete.as_str() {
            "" => "Delete",
            "RetainExceptOnCreate" => "Retain",
            policy => policy,
        };
        Ok(Change {
            action: "Remove".to_owned(),
            name: name.to_owned(),
            kind: resource.kind.clone(),
            physical_id: physical.map(|physical| physical.id.clone()),
            policy: Some(policy.to_owned()),
            before: before.transpose()?.map(|before| strings(&before).into()),
            ..Change::default()
        })
    }
}

/// Replaces references to the resources in `fresh` with a placeholder, because these get a new
/// physical resource whose values are not known yet.
fn masked(value: &Value, fresh: &BTreeSet<String>) -> Value {
    match value {
        Value::Object(members) => {
            let mut names = members.keys();
            let is_function = names.any(|name| name == "Ref" || name.starts_with("Fn::"));
            let is_unknown = || {
                references(value)
                    .iter()
                    .any(|(name, _)| fresh.contains(name))
            };
            if is_function {
                return if is_unknown() {
                    UNKNOWN.into()
                } else {
                    value.clone()
                };
            }
            let members = members.iter();
            let members = members.map(|(name, value)| (name.clone(), masked(value, fresh)));
            Value::Object(members.collect())
        }
        Value::Array(items) => items.iter().map(|item| masked(item, fresh)).collect(),
        other => other.clone(),
    }
}

/// Returns the change of a property, once for each of its causes and once for the template itself.
fn detail(
    is_replacing: bool,
    name: &str,
    before: &Map<String, Value>,
    after: &Map<String, Value>,
    mut sources: Vec<PropertyChange>,
) -> Vec<PropertyChange> {
    sources.push(PropertyChange {
        source: "DirectModification".to_owned(),
        is_static: sources.is_empty(),
        ..PropertyChange::default()
    });
    for source in &mut sources {
        name.clone_into(&mut source.name);
        source.is_replacing = is_replacing;
        source.before = before.get(name).map(text);
        source.after = after.get(name).map(text);
    }
    sources
}

/// Returns the properties that may change because they read an attribute of a resource that is
/// updated in place.
fn possible_changes(
    declared: &DeclaredResource<'_>,
    kind: &ResourceType,
    changed: &BTreeSet<String>,
) -> Vec<PropertyChange> {
    let properties = declared.properties().as_object();
    let one = |(property, value): (&String, &Value)| {
        let found = references(value).into_iter();
        let mut found = found.filter(|(name, _)| changed.contains(name));
        let (name, attribute) = found.find_map(|(name, attribute)| Some((name, attribute?)))?;
        Some(PropertyChange {
            name: property.clone(),
            is_replacing: kind.is_replaced_by(property),
            source: "ResourceAttribute".to_owned(),
            cause: Some(format!("{name}.{attribute}")),
            ..PropertyChange::default()
        })
    };
    properties.into_iter().flatten().filter_map(one).collect()
}

/// Serializes changes for storage in a change set.
pub(crate) fn serialize_changes(changes: &[Change]) -> String {
    json!(changes).to_string()
}
