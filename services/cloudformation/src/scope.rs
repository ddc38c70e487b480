//! The values that the functions of one stack's template refer to.

use std::cell::RefCell;
use std::collections::BTreeMap;

use hearth_kit::Context;
use serde_json::{Map, Value};

use crate::documents::{PhysicalResource, Stack, StackDefinition};
use crate::functions::{
    OutputBudget, OutputReference, ResolveContext, ResolveError, evaluate_condition, wrong,
};
use crate::template::Template;

/// The maximum nesting depth of functions in a condition.
pub(crate) const DEPTH_MAX: usize = 100;

/// The values of a stack and its template that functions can refer to.
#[derive(Debug)]
pub(crate) struct TemplateScope<'a> {
    pub(crate) stack: &'a Stack,
    pub(crate) region: &'a str,
    pub(crate) account: &'a str,
    pub(crate) template: &'a Template,
    pub(crate) definition: &'a StackDefinition,
    /// The physical resources that exist, by logical id.
    pub(crate) physical: &'a BTreeMap<String, PhysicalResource>,
    /// The exports of all stacks.
    pub(crate) exports: &'a BTreeMap<String, String>,
    /// Whether resources that do not exist yet have a placeholder value, to compare two templates.
    pub(crate) is_preview: bool,
    /// The evaluated conditions. `None` marks one that is being evaluated, to detect cycles.
    pub(crate) conditions: RefCell<BTreeMap<String, Option<bool>>>,
    pub(crate) output: OutputBudget,
}

impl<'a> TemplateScope<'a> {
    /// Returns the scope for values that depend only on parameters, conditions and mappings.
    pub(crate) fn without_resources(
        cx: &'a Context,
        stack: &'a Stack,
        template: &'a Template,
        definition: &'a StackDefinition,
    ) -> Self {
        static NO_RESOURCES: BTreeMap<String, PhysicalResource> = BTreeMap::new();
        static NO_EXPORTS: BTreeMap<String, String> = BTreeMap::new();
        Self {
            stack,
            region: &cx.region,
            account: cx.account().as_str(),
            template,
            definition,
            physical: &NO_RESOURCES,
            exports: &NO_EXPORTS,
            is_preview: true,
            conditions: RefCell::default(),
            output: OutputBudget::default(),
        }
    }

    /// Whether a resource or an output exists, by its condition.
    ///
    /// # Errors
    /// The condition is invalid.
    pub(crate) fn holds(&self, condition: Option<&str>) -> Result<bool, ResolveError> {
        condition.map_or(Ok(true), |name| self.condition(name, DEPTH_MAX))
    }

    fn pseudo(&self, name: &str) -> Option<Value> {
        Some(match name {
            "AWS::AccountId" => self.account.into(),
            "AWS::NotificationARNs" => self.stack.settings.notification_arns.clone().into(),
            "AWS::Partition" => "aws".into(),
            "AWS::Region" => self.region.into(),
            "AWS::StackId" => self.stack.id.as_str().into(),
            "AWS::StackName" => self.stack.name.as_str().into(),
            "AWS::URLSuffix" => "amazonaws.com".into(),
            _ => return None,
        })
    }

    fn created(&self, name: &str) -> Result<Option<&PhysicalResource>, ResolveError> {
        match self.physical.get(name) {
            Some(physical) => Ok(Some(physical)),
            None if self.is_preview => Ok(None),
            None => Err(ResolveError::Waits(name.to_owned())),
        }
    }
}

impl ResolveContext for TemplateScope<'_> {
    fn reference(&self, name: &str) -> Result<Option<Value>, ResolveError> {
        if name == "AWS::NoValue" {
            return Ok(None);
        }
        if let Some(parameter) = self.definition.parameters.get(name) {
            // A parameter whose value is the string `AWS::NoValue` also counts as no value.
            let value = parameter.reference();
            return Ok(Some(value).filter(|value| value != "AWS::NoValue"));
        }
        if let Some(value) = self.pseudo(name) {
            return Ok(Some(value));
        }
        if self.template.resource(name).is_none() {
            return Err(wrong(format!(
                "Template format error: Unresolved resource dependencies [{name}] in the Resources block of the template"
            )));
        }
        let created = self.created(name)?;
        Ok(Some(created.map_or_else(
            || format!("{{{{{name}}}}}").into(),
            |created| created.id.as_str().into(),
        )))
    }

    fn attribute(&self, resource: &str, attribute: &str) -> Result<Value, ResolveError> {
        let Some(created) = self.created(resource)? else {
            return Ok(format!("{{{{{resource}.{attribute}}}}}").into());
        };
        let found = created.attributes.get(attribute).cloned();
        // A custom resource may respond with nested data.
        let nested = || {
            let mut parts = attribute.split('.');
            let first = created.attributes.get(parts.next()?)?;
            parts
                .try_fold(first, |value, part| value.get(part))
                .cloned()
        };
        found.or_else(nested).ok_or_else(|| {
            wrong(format!(
                "Attribute '{attribute}' does not exist in resource {resource}"
            ))
        })
    }

    fn condition(&self, name: &str, left: usize) -> Result<bool, ResolveError> {
        let condition = self.template.section("Conditions").get(name);
        let condition = condition.ok_or_else(|| {
            wrong(format!(
                "Template format error: Unresolved condition dependency {name} in the template"
            ))
        })?;
        let known = self.conditions.borrow().get(name).copied();
        match known {
            Some(Some(holds)) => return Ok(holds),
            Some(None) => {
                let text =
                    format!("Template format error: Circular dependencies for conditions [{name}]");
                return Err(wrong(text));
            }
            None => {}
        }
        self.conditions.borrow_mut().insert(name.to_owned(), None);
        let holds = evaluate_condition(condition, self, left)?;
        let mut known = self.conditions.borrow_mut();
        known.insert(name.to_owned(), Some(holds));
        Ok(holds)
    }

    fn import(&self, name: &str) -> Result<Value, ResolveError> {
        let found = self.exports.get(name).map(String::as_str);
        // In a preview, use a placeholder for a missing export, because it may exist by the time
        // the change set is executed.
        let found = found.or_else(|| self.is_preview.then_some(crate::preview::UNKNOWN));
        let found = found.ok_or_else(|| wrong(format!("No export named {name} found.")))?;
        Ok(found.into())
    }

    fn stack_output(&self, reference: &OutputReference) -> Result<Value, ResolveError> {
        if let Some(region) = reference.region.as_ref().filter(|one| *one != self.region) {
            return Err(wrong(format!(
                "The {reference} is in {region}, but this cluster has only the region {}.",
                self.region
            )));
        }
        let outputs = self.definition.stack_outputs.get(&reference.stack);
        let found = outputs.and_then(|all| Some(all.get(&reference.output)?.as_str()));
        // As with an export, the output may exist by the time a change set is executed.
        let found = found.or_else(|| self.is_preview.then_some(crate::preview::UNKNOWN));
        let found = found.ok_or_else(|| wrong(format!("The {reference} was not found.")))?;
        Ok(found.into())
    }

    fn mappings(&self) -> &Map<String, Value> {
        self.template.section("Mappings")
    }

    fn output(&self) -> &OutputBudget {
        &self.output
    }

    fn zones(&self) -> Vec<String> {
        ["a", "b", "c"]
            .map(|zone| format!("{}{zone}", self.region))
            .into()
    }
}
