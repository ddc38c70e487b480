//! Takes the resources of a dry run in the order of their dependencies, and continues after a failure.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hearth_kit::Error;
use hearth_kit::cloudformation::ResourceType;
use serde_json::json;

use super::advice::Advisor;
use super::assumptions::Assumptions;
use super::properties::Properties;
use super::report::{RESOURCES, Report};
use super::{CheckRequest, StackInput, StackOutputs, Verdict, artifacts};
use crate::functions::text;
use crate::nested;
use crate::run::{CONCURRENT_MAX, OperationRun, reason};
use crate::steps::ready;
use crate::template::DeclaredResource;

/// The types, besides custom resources, whose creation waits for code to run.
const WAITING_TYPES: [&str; 3] = [
    "AWS::CloudFormation::WaitCondition",
    "AWS::Lambda::WebFunctionEndpoint",
    "AWS::Lambda::WebFunctionRevision",
];

/// The dry run of one stack.
pub(super) struct DryRun<'a> {
    pub(super) run: OperationRun<'a>,
    pub(super) request: &'a CheckRequest<'a>,
    pub(super) input: &'a StackInput<'a>,
    pub(super) report: &'a Report<'a>,
    pub(super) assumptions: RefCell<Assumptions>,
    /// The resources that were created without some of their properties.
    pub(super) reduced: RefCell<BTreeSet<String>>,
    /// Whether the template has passed its validation. If not, its invalid functions are reported.
    pub(super) is_valid: bool,
}

impl DryRun<'_> {
    /// Creates the resources, and returns the stack's outputs.
    pub(super) async fn create_all(&self) -> Result<StackOutputs, Error> {
        let dependencies = self.dependencies();
        let (mut done, mut busy) = (BTreeSet::new(), BTreeSet::new());
        let mut steps = FuturesUnordered::new();
        loop {
            let next = ready(&dependencies, &done, &busy).into_iter();
            for name in next.take(CONCURRENT_MAX - steps.len()) {
                busy.insert(name.clone());
                steps.push(async move { self.check_resource(&name).await.map(|()| name) });
            }
            match steps.next().await {
                Some(name) => done.insert(name?),
                None => break,
            };
        }

        // The resources of a cycle, which is reported already, have no values for the outputs.
        for name in dependencies.keys().filter(|name| !done.contains(*name)) {
            self.skip(name);
        }
        Ok(self.outputs())
    }

    /// Returns the resources that exist, each with its dependencies, and reports the missing types.
    fn dependencies(&self) -> BTreeMap<String, BTreeSet<String>> {
        let (mut dependencies, none) = (self.run.template.dependencies(), BTreeMap::new());
        for declared in self.run.template.resources() {
            let advisor = self.advisor(declared);
            let holds = self.run.scope(&none, false).holds(declared.condition());
            // A resource that exists for other values of the parameters needs its type too.
            if (holds == Ok(true) || advisor.open_condition.is_some()) && !declared.kind.is_empty()
            {
                advisor.check_type(declared.kind);
            }
            match holds {
                Ok(true) => continue,
                // Harmless: the parameter whose guess causes the error is reported.
                Ok(false) | Err(_) if advisor.open_condition.is_some() => self.skip(declared.name),
                Ok(false) => {}
                Err(error) => {
                    advisor.reject(&reason(error), None);
                    self.skip_failed(declared.name);
                }
            }
            dependencies.remove(declared.name);
        }

        let names: BTreeSet<String> = dependencies.keys().cloned().collect();
        for on in dependencies.values_mut() {
            on.retain(|name| names.contains(name));
        }
        dependencies
    }

    pub(super) fn advisor<'s>(&'s self, declared: DeclaredResource<'s>) -> Advisor<'s> {
        let is_open = |name: &&str| self.assumptions.borrow().has_condition(name);
        Advisor {
            cx: self.run.cx,
            request: self.request,
            report: self.report,
            name: declared.name,
            open_condition: declared.condition().filter(is_open),
        }
    }

    /// Notes that a resource does not exist, so that its id and its attributes are assumed.
    pub(super) fn skip(&self, name: &str) {
        self.assumptions.borrow_mut().add(name);
    }

    /// Does the same as [`Self::skip`] for a resource whose failure has been reported.
    fn skip_failed(&self, name: &str) {
        self.skip(name);
        self.report.explain(name);
    }

    async fn check_resource(&self, name: &str) -> Result<(), Error> {
        let declared = self.run.template.resource(name);
        let types = self.run.cx.platform.resource_types();
        let Some((declared, kind)) = declared.and_then(|one| Some((one, types.get(one.kind)?)))
        else {
            self.skip_failed(name);
            return Ok(());
        };
        let advisor = self.advisor(declared);
        let mut properties = match self.resolve(RESOURCES, name, declared.properties()) {
            Ok(properties) => properties,
            Err(error) => {
                if self.is_valid {
                    advisor.reject(&reason(error), None);
                }
                self.skip_failed(name);
                return Ok(());
            }
        };

        let choices = self.assumptions.borrow().choices().clone();
        advisor.check_settings(kind, &properties, &choices);
        self.guess_dynamic_values(&advisor, &mut properties).await;
        for value in properties.values.values().filter(|_| !kind.is_placeholder) {
            advisor.check_policies(value);
        }
        if kind.name == "AWS::Lambda::Function" {
            advisor.check_function(&mut properties.values);
        }

        if kind.name == nested::TYPE || kind.is_custom() || WAITING_TYPES.contains(&kind.name) {
            if let Err(message) = validate(kind, &properties) {
                advisor.reject(&message, None);
                self.skip_failed(name);
            } else if kind.name == nested::TYPE {
                self.check_nested(&advisor, &properties).await?;
            } else {
                advisor.add(
                    Verdict::Unchecked,
                    "It needs code to run, which a check does not do.",
                );
                self.skip(name);
            }
            return Ok(());
        }

        let is_certain = |config: &&_| !properties.has_guess(config);
        let provisioned = properties
            .values
            .get(artifacts::PROVISIONED)
            .filter(is_certain)
            .cloned();
        artifacts::replace_code(kind.name, &mut properties.values);
        properties.add_outside_references(self.run.physical().values());
        self.create_and_report(declared, kind, &mut properties)
            .await?;

        let created = self
            .run
            .resources()
            .get(name)
            .and_then(|one| one.physical.clone());
        match (created, provisioned) {
            (Some(created), _) if kind.name == "AWS::StepFunctions::StateMachine" => {
                advisor.check_state_machine(&created.id).await;
            }
            (Some(created), Some(config)) if !kind.is_placeholder => {
                advisor
                    .check_provisioned_concurrency(&created.id, &config)
                    .await;
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the outputs, and reports the invalid ones.
    fn outputs(&self) -> StackOutputs {
        let (mut outputs, none) = (StackOutputs::new(), BTreeMap::new());
        for (name, declared) in self.run.template.section("Outputs") {
            let condition = declared["Condition"].as_str();
            if condition.is_some_and(|name| self.assumptions.borrow().has_condition(name)) {
                outputs.insert(name.clone(), None);
                continue;
            }

            let holds = self.run.scope(&none, false).holds(condition);
            let members = json!({ "Value": declared["Value"], "Export": declared["Export"] });
            let resolve = || self.resolve("Outputs", name, &members);
            let value = match holds.and_then(|holds| holds.then(resolve).transpose()) {
                Ok(None) => continue,
                Ok(Some(resolved)) => resolved.without_guesses().values.get("Value").map(text),
                // Harmless: the validation has reported an error, probably this one.
                Err(_) if !self.is_valid => None,
                Err(error) => {
                    let finding =
                        self.report
                            .finding("Outputs", name, Verdict::Rejected, &reason(error));
                    self.report.push(finding);
                    None
                }
            };
            outputs.insert(name.clone(), value);
        }
        outputs
    }
}

/// Validates the properties of a resource that a dry run does not create.
fn validate(kind: &ResourceType, properties: &Properties) -> Result<(), String> {
    let certain = properties.without_guessed_properties().values;
    let validated = kind.validate(&mut properties.values.clone(), |name| {
        certain.contains_key(name)
    });
    validated.map_err(|failure| failure.message)?;

    let required = match kind.name {
        nested::TYPE => Some("TemplateURL"),
        _ => kind.is_custom().then_some("ServiceToken"),
    };
    let is_missing =
        |name: &&str| properties.unresolved.is_empty() && !properties.values.contains_key(*name);
    required
        .filter(is_missing)
        .map_or(Ok(()), |name| Err(format!("It has no {name}.")))
}
