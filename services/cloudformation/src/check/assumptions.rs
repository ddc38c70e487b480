//! The values that only a real deployment has: parameters without a value, exports, and the
//! attributes of resources that a dry run does not create. The dry run assumes plausible ones, and
//! notes where it uses them, so that it does not blame the template for its own guess.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use hearth_core::vpc::DEFAULT_VPC;
use hearth_kit::{Context, Error};
use serde_json::{Map, Value};

use super::report::Report;
use super::{StackInput, Verdict, children};
use crate::functions::{
    OutputBudget, OutputReference, ResolveContext, ResolveError, references, text,
};
use crate::model::Parameter as InputParameter;
use crate::parameters::{self, Parameter};
use crate::scope::TemplateScope;
use crate::template::Template;
use crate::{definition, invalid};

/// The prefix of AWS's public parameters.
pub(super) const PUBLIC_PARAMETERS: &str = "/aws/service/";
/// The prefix of the parameter that `cdk bootstrap` creates. The CDK checks it itself.
const CDK_PARAMETERS: &str = "/cdk-bootstrap/";
/// The length from which a value is unlikely to be in a message by chance.
pub(super) const QUOTE_MIN_BYTES: usize = 8;

/// The parameters, conditions and resources whose values are assumed.
#[derive(Debug, Default)]
pub(super) struct Assumptions {
    names: BTreeSet<String>,
    conditions: BTreeSet<String>,
    choices: BTreeSet<String>,
    guessed: BTreeMap<String, String>,
    /// The parameters that have their default, with that value.
    defaults: BTreeMap<String, String>,
}

impl Assumptions {
    /// Returns the assumed conditions, and the assumed parameters with a list of allowed values.
    pub(super) fn choices(&self) -> &BTreeSet<String> {
        &self.choices
    }

    /// Returns the parameters that are assumed, with their values.
    pub(super) fn parameter_values(&self) -> &BTreeMap<String, String> {
        &self.guessed
    }

    pub(super) fn add(&mut self, name: &str) {
        self.names.insert(name.to_owned());
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    pub(super) fn has_condition(&self, name: &str) -> bool {
        self.conditions.contains(name)
    }

    /// Returns the parameter whose default a service's error quotes. Such a default, like
    /// `YOUR_SUBNET`, is there to be replaced.
    pub(super) fn quoted_default(&self, message: &str) -> Option<&str> {
        let is_quoted = |value: &str| value.len() >= QUOTE_MIN_BYTES && message.contains(value);
        let mut defaults = self.defaults.iter();
        defaults.find_map(|(name, value)| is_quoted(value).then_some(name.as_str()))
    }

    /// Whether a value names an assumed parameter or condition.
    pub(super) fn are_in(&self, value: &Value) -> bool {
        let is_assumed = |name: &str| self.has(name) || self.has_condition(name);
        value.as_str().is_some_and(is_assumed) || children(value).any(|child| self.are_in(child))
    }

    /// Adds the conditions that depend on an assumed parameter, also through other conditions.
    pub(super) fn add_conditions(&mut self, template: &Template) {
        loop {
            let mut conditions = template.section("Conditions").iter();
            let is_new =
                |(name, value): &(&String, &Value)| !self.has_condition(name) && self.are_in(value);
            let Some((name, _)) = conditions.find(is_new) else {
                return;
            };
            self.conditions.insert(name.clone());
            self.choices.insert(name.clone());
        }
    }

    /// Reports the assumed parameters that decide which resources exist.
    pub(super) fn report_conditions(&self, template: &Template, report: &Report<'_>) {
        let conditions = template.section("Conditions").values();
        let named: BTreeSet<String> = conditions
            .flat_map(references)
            .map(|(name, _)| name)
            .collect();
        for (name, value) in self
            .guessed
            .iter()
            .filter(|(name, _)| named.contains(*name))
        {
            let message =
                format!("Conditions depend on it, and the check assumes the value {value:?}.");
            report.push(report.finding("Parameters", name, Verdict::Unchecked, &message));
        }
    }

    /// Returns the values of a stack's parameters, and reports those that are wrong or missing.
    pub(super) async fn parameters(
        &mut self,
        cx: &Context,
        input: &StackInput<'_>,
        report: &Report<'_>,
    ) -> Result<BTreeMap<String, Parameter>, Error> {
        let declared = report.original.section("Parameters");
        let add = |name: &str, verdict, message: &str| {
            report.push(report.finding("Parameters", name, verdict, message));
        };
        let is_nested = input.depth > 0;
        let unknown = input.parameters.keys();
        for name in unknown.filter(|name| !declared.contains_key(*name)) {
            let verdict = if is_nested {
                Verdict::Rejected
            } else {
                Verdict::Ignored
            };
            add(
                name,
                verdict,
                "It has a value, but this template does not declare it.",
            );
        }

        let mut values = BTreeMap::new();
        for (name, rules) in declared {
            let given = input.parameters.get(name);
            let is_final = given.is_some() || is_nested;
            let has_default = rules.get("Default").is_some();
            let is_known = given.map_or(is_nested || has_default, Option::is_some);
            match value_of(name, rules, given.and_then(Option::as_deref)) {
                // Harmless: a value is assumed below, which also checks the declaration.
                _ if !is_known => {}
                Ok(mut value) => {
                    if definition::read_parameter(cx, None, "", rules, &mut value).await? {
                        if !is_final {
                            self.defaults.insert(name.clone(), value.value.clone());
                        }
                        values.insert(name.clone(), value);
                        continue;
                    }
                    if !value.value.starts_with(CDK_PARAMETERS) {
                        let (verdict, message) = missing_parameter(&value.value);
                        add(name, verdict, &message);
                    }
                }
                Err(error) if is_final => add(name, Verdict::Rejected, error.message()),
                Err(error) => {
                    let message = format!(
                        "It needs another value than its default: {}",
                        error.message()
                    );
                    add(name, Verdict::Different, &message);
                }
            }

            self.add(name);
            let guess = assumed_parameter(cx, name, rules);
            self.guessed.insert(name.clone(), guess.clone());
            self.choices
                .extend(rules.get("AllowedValues").map(|_| name.clone()));
            let mut loose = rules.as_object().cloned().unwrap_or_default();
            loose
                .retain(|rule, _| !["AllowedPattern", "MaxLength", "MinLength"].contains(&&**rule));
            match value_of(name, &loose.into(), Some(&guess)) {
                Ok(value) => drop(values.insert(name.clone(), value)),
                Err(error) => {
                    add(name, Verdict::Rejected, error.message());
                    values.insert(name.clone(), Parameter::default());
                }
            }
        }
        Ok(values)
    }
}

/// Returns the value of one parameter, as a deployment validates it.
fn value_of(name: &str, rules: &Value, given: Option<&str>) -> Result<Parameter, Error> {
    let given = given.map(|value| InputParameter {
        parameter_key: Some(name.to_owned()),
        parameter_value: Some(value.to_owned()),
        ..InputParameter::default()
    });
    let declared = Map::from_iter([(name.to_owned(), rules.clone())]);
    let mut values = parameters::values(&declared, given.as_slice(), &BTreeMap::new())?;
    values
        .remove(name)
        .ok_or_else(|| invalid("It has no value."))
}

/// Returns the finding about a parameter of Parameter Store that a new cluster does not have.
fn missing_parameter(name: &str) -> (Verdict, String) {
    if name.starts_with(PUBLIC_PARAMETERS) {
        let message = format!("Hearth does not have AWS's public parameter {name}.");
        return (Verdict::Rejected, message);
    }
    let message = format!("It needs the parameter {name}, so create that first.");
    (Verdict::Different, message)
}

fn assumed_parameter(cx: &Context, name: &str, rules: &Value) -> String {
    if let Some(first) = rules["AllowedValues"].get(0) {
        return text(first);
    }
    if text(&rules["Type"]).contains("Number") {
        let limit = rules.get("MinValue").or_else(|| rules.get("MaxValue"));
        return limit.map_or_else(|| "1".to_owned(), text);
    }
    // The type of an id says more than the name, as in `List<AWS::EC2::Subnet::Id>`.
    let kind = text(&rules["Type"]);
    let name = if kind.contains("AWS::EC2::") {
        &kind
    } else {
        name
    };
    assumed_value(cx.account().as_str(), name)
}

/// Returns a value of the form that a name suggests. Names of resources stay distinct.
pub(super) fn assumed_value(account: &str, name: &str) -> String {
    let mut name = name.to_ascii_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric());
    // The exports and outputs that CDK generates end with a hash.
    let has_hash = name.contains("exportsoutput") || name.starts_with("publishoutput");
    let hash_digits = if has_hash { 8 } else { 0 };
    let is_arn = name[..name.len() - hash_digits].ends_with("arn");
    match () {
        () if name.contains("role") && is_arn => format!("arn:aws:iam::{account}:role/{name}"),
        () if is_arn => format!("arn:aws:sns:us-east-1:{account}:{name}"),
        // Version 1 of the CDK splits this parameter of each asset.
        () if name.starts_with("assetparameters") && name.contains("s3versionkey") => {
            format!("assets/||{name}")
        }
        () if name.contains("cidr") => "192.0.2.0/24".to_owned(),
        () if name.contains("subnet") => "subnet-0123456789abcdef0".to_owned(),
        () if name.contains("securitygroup") => "sg-0123456789abcdef0".to_owned(),
        () if name.ends_with("vpc") || name.ends_with("vpcid") => DEFAULT_VPC.to_owned(),
        () if name.ends_with("domainname") => format!("{name}.example.com"),
        () if name.contains("mail") => format!("{name}@example.com"),
        () if name.ends_with("url") => format!("https://example.com/{name}"),
        () => name,
    }
}

/// A stack's scope, with assumed values in place of the missing ones.
pub(super) struct AssumingScope<'a> {
    pub(super) known: TemplateScope<'a>,
    pub(super) assumptions: &'a Assumptions,
    /// The names of the assumptions that have been used.
    pub(super) used: RefCell<BTreeSet<String>>,
    /// The values of other stacks that have been read, such as `export NAME`.
    pub(super) imports: RefCell<BTreeSet<String>>,
}

impl AssumingScope<'_> {
    /// Notes the use of a name, and returns whether it is assumed.
    fn uses(&self, name: &str) -> bool {
        let is_assumed = self.assumptions.has(name);
        if is_assumed {
            self.used.borrow_mut().insert(name.to_owned());
        }
        is_assumed
    }
}

impl ResolveContext for AssumingScope<'_> {
    fn reference(&self, name: &str) -> Result<Option<Value>, ResolveError> {
        let is_assumed = self.uses(name);
        match self.known.reference(name) {
            // Harmless: the resource was not created, and the use of the assumption is noted.
            Err(_) if is_assumed => Ok(Some(assumed_value(self.known.account, name).into())),
            known => known,
        }
    }

    fn attribute(&self, resource: &str, attribute: &str) -> Result<Value, ResolveError> {
        match self.known.attribute(resource, attribute) {
            // Harmless: as above. Of a nested stack, single outputs may be assumed.
            Err(_) if self.uses(resource) || self.uses(&format!("{resource}.{attribute}")) => {
                Ok(assumed_value(self.known.account, &format!("{resource}{attribute}")).into())
            }
            known => known,
        }
    }

    fn condition(&self, name: &str, left: usize) -> Result<bool, ResolveError> {
        if self.assumptions.has_condition(name) {
            self.used.borrow_mut().insert(name.to_owned());
        }
        self.known.condition(name, left)
    }

    fn import(&self, name: &str) -> Result<Value, ResolveError> {
        self.used.borrow_mut().insert(name.to_owned());
        self.imports.borrow_mut().insert(format!("export {name}"));
        Ok(assumed_value(self.known.account, name).into())
    }

    fn stack_output(&self, reference: &OutputReference) -> Result<Value, ResolveError> {
        self.used.borrow_mut().insert(reference.output.clone());
        // A check does not know the region of the user's cluster.
        let needed = match &reference.region {
            Some(region) => format!("{reference} in {region}, which must be the cluster's region"),
            None => reference.to_string(),
        };
        self.imports.borrow_mut().insert(needed);
        Ok(assumed_value(self.known.account, &reference.output).into())
    }

    fn mappings(&self) -> &Map<String, Value> {
        self.known.mappings()
    }

    fn zones(&self) -> Vec<String> {
        self.known.zones()
    }

    fn output(&self) -> &OutputBudget {
        self.known.output()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_is_assumed_through_other_conditions() {
        let text = "Conditions:\n  A: !Not [!Condition B]\n  B: !Equals [!Ref P, x]\n  C: !Equals [!Ref Q, x]";
        let mut assumptions = Assumptions::default();
        assumptions.add("P");
        assumptions.add_conditions(&Template::read(text).unwrap());
        let found = ["A", "B", "C"].map(|name| assumptions.has_condition(name));
        assert_eq!(found, [true, true, false]);
    }
}
