//! Finds what Hearth would reject, ignore or run differently in a template, without a cluster. It
//! uses the same resource types and rules as a deployment. Values that only a deployment can
//! resolve are not checked.

use hearth_core::architecture::ARM64;
use hearth_core::iam::unknown_aws_policy;
use hearth_core::layer::LayerArn;
use hearth_core::public_layer;
use hearth_core::runtime::{self, PACKAGED, RETIRED};
use hearth_kit::cloudformation::{ResourceType, ResourceTypes, items};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::macros::SERVERLESS;
use crate::template::{DeclaredResource, Template};

/// The treatment of a part of a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The deployment fails.
    Rejected,
    /// The setting is accepted and has no effect.
    Ignored,
    /// The type or setting is accepted without effect, because the operator has listed it.
    Placeholder,
    /// The deployment succeeds or needs a step first, and something differs from AWS.
    Different,
}

/// One difference from AWS.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub verdict: Verdict,
    /// The logical id of the resource, or the name of a section.
    pub resource: String,
    /// The line of the resource, from 1.
    pub line: Option<usize>,
    pub message: String,
}

/// The resource type that each of SAM's types needs.
const SAM_TYPES: [(&str, &str); 11] = [
    ("Function", "AWS::Lambda::Function"),
    ("WebFunction", "AWS::Lambda::WebFunction"),
    ("CapacityProvider", "AWS::Lambda::CapacityProvider"),
    ("NetworkConnector", "AWS::Lambda::NetworkConnector"),
    ("Api", "AWS::ApiGateway::RestApi"),
    ("HttpApi", "AWS::ApiGatewayV2::Api"),
    ("SimpleTable", "AWS::DynamoDB::Table"),
    ("LayerVersion", "AWS::Lambda::LayerVersion"),
    ("Application", "AWS::CloudFormation::Stack"),
    ("StateMachine", "AWS::StepFunctions::StateMachine"),
    ("GraphQLApi", "AWS::AppSync::GraphQLApi"),
];

/// The resource types that SAM generates for some of a function's events.
const SAM_EVENTS: [(&str, &str); 3] = [
    ("IoTRule", "AWS::IoT::TopicRule"),
    ("CloudWatchLogs", "AWS::Logs::SubscriptionFilter"),
    ("ScheduleV2", "AWS::Scheduler::Schedule"),
];

const ARM_WARNING: &str = "It declares arm64. It may run on x86 workers, unless it has ARM machine code, which needs an arm64 worker.";

/// Returns the warning for the stack event of a resource that was created or updated.
pub(crate) fn warning(
    types: &ResourceTypes,
    kind: &ResourceType,
    properties: &Map<String, Value>,
) -> Option<String> {
    let mut warnings = Vec::from_iter(types.placeholder_warning(kind, properties));
    warnings.extend(kind.warning(properties));
    if kind.name == "AWS::Lambda::Function" {
        let property = |name: &str| properties.get(name).unwrap_or(&Value::Null);
        if items(property("Architectures")).any(|name| name == ARM64) {
            warnings.push(ARM_WARNING.to_owned());
        }
        if let Some(name) = property("Runtime")
            .as_str()
            .filter(|name| RETIRED.contains(name))
        {
            warnings.push(format!(
                "The runtime {name} is retired. It runs on the operator's substitute."
            ));
        }
    }
    (!warnings.is_empty()).then(|| warnings.join(" "))
}

/// Returns the findings for a template. `has_service` tells whether Hearth serves the actions with
/// an IAM prefix. `missing_integrations` returns the messages for the properties of a state machine.
///
/// # Errors
/// The message for a text that is not a template.
pub fn check(
    text: &str,
    types: &ResourceTypes,
    has_service: &dyn Fn(&str) -> bool,
    missing_integrations: &dyn Fn(&Value) -> Vec<String>,
) -> Result<Vec<Finding>, String> {
    let template = Template::read(text).map_err(|error| error.message().to_owned())?;
    if template.section("Resources").is_empty() {
        return Err("it has no section Resources".to_owned());
    }
    let mut checker = Checker {
        template: &template,
        types,
        has_service,
        findings: Vec::new(),
        resource: "Transform",
    };
    let transforms = template.transforms();
    for name in &transforms {
        if ![SERVERLESS, "AWS::Include", "AWS::LanguageExtensions"].contains(&name.as_str())
            && name.starts_with("AWS::")
        {
            checker.report(
                Verdict::Rejected,
                format!("Hearth does not have the transform {name}."),
            );
        }
    }
    for resource in template.resources() {
        checker.resource = resource.name;
        checker.check_resource(resource);
        if resource.kind.ends_with("::StateMachine") {
            for message in missing_integrations(resource.properties()) {
                checker.report(Verdict::Different, message);
            }
        }
    }
    let is_rejected = checker
        .findings
        .iter()
        .any(|one| one.verdict == Verdict::Rejected);
    if !is_rejected
        && !crate::macros::has_any(&template)
        && let Err(error) = template.check(types, |_| false)
    {
        checker.resource = "Resources";
        checker.report(Verdict::Rejected, error.message().to_owned());
    }
    checker.findings.sort_by_key(|finding| finding.line);
    Ok(checker.findings)
}

struct Checker<'a> {
    template: &'a Template,
    types: &'a ResourceTypes,
    has_service: &'a dyn Fn(&str) -> bool,
    findings: Vec<Finding>,
    /// The resource that findings are about.
    resource: &'a str,
}

impl Checker<'_> {
    fn report(&mut self, verdict: Verdict, message: String) {
        let resource = self.resource.to_owned();
        let line = self
            .template
            .line(&format!("Resources/{resource}"))
            .or_else(|| self.template.line(&resource));
        let finding = Finding {
            verdict,
            resource,
            line,
            message,
        };
        if !self.findings.contains(&finding) {
            self.findings.push(finding);
        }
    }

    /// Reports a missing resource type. It fails a deployment only if the resource is created.
    fn require_type(&mut self, resource: DeclaredResource<'_>, kind: &str, cause: &str) {
        if let Some(found) = self.types.get(kind) {
            return self.report_placeholder(found, &Map::new());
        }
        let advice = ResourceTypes::placeholder_advice([kind]);
        let message = format!("Hearth does not have the resource type {kind}{cause}.{advice}");
        match resource.condition() {
            Some(name) => self.report(
                Verdict::Different,
                format!("{message} The condition {name} must be false."),
            ),
            None => self.report(Verdict::Rejected, message),
        }
    }

    fn report_placeholder(&mut self, kind: &ResourceType, properties: &Map<String, Value>) {
        if let Some(warning) = self.types.placeholder_warning(kind, properties) {
            let message = warning.split_once(": ").map_or(&*warning, |(_, rest)| rest);
            self.report(Verdict::Placeholder, message.to_owned());
        }
    }

    fn check_resource(&mut self, resource: DeclaredResource<'_>) {
        if resource.name.starts_with("Fn::") {
            return resource
                .loop_body()
                .for_each(|inner| self.check_resource(inner));
        }
        if resource.kind.is_empty() {
            return self.report(Verdict::Rejected, "It has no Type.".to_owned());
        }
        let mut properties = resource
            .properties()
            .as_object()
            .cloned()
            .unwrap_or_default();
        self.check_actions(resource.properties());
        self.check_managed_policies(resource);
        if let Some(name) = resource.kind.strip_prefix("AWS::Serverless::") {
            return self.check_sam(resource, name, properties);
        }
        self.require_type(resource, resource.kind, "");
        let Some(kind) = self.types.get(resource.kind) else {
            return;
        };
        properties.retain(|name, _| !name.starts_with("Fn::"));
        self.check_rules(resource.kind, &properties);
        for (name, value) in &properties {
            // Check the shape of literal values, and only the name of the others.
            let is_checked = !has_function(value) || !kind.schema.properties.contains_key(name);
            let mut one = Map::from_iter([(name.clone(), value.clone())]);
            if is_checked
                && let Err(error) = kind.validate(&mut one, |_| !is_local_path(name, value))
            {
                self.report(Verdict::Rejected, error.message);
            }
        }
        if resource.kind == "AWS::Lambda::Function" {
            self.check_function(&properties);
        }
    }

    /// Reports the properties that a type rejects or ignores.
    fn check_rules(&mut self, kind: &str, properties: &Map<String, Value>) {
        let Some(kind) = self.types.get(kind) else {
            return;
        };
        self.report_placeholder(kind, properties);
        for name in kind.unsupported(properties) {
            let Err(message) = self.types.check_setting(kind.name, name) else {
                continue;
            };
            if properties.get(name).is_some_and(has_function) {
                let message = format!("{message} Otherwise its value must turn it off.");
                self.report(Verdict::Different, message);
            } else {
                self.report(Verdict::Rejected, message);
            }
        }
        if let Some(warning) = kind.warning(properties) {
            self.report(Verdict::Ignored, warning);
        }
    }

    fn check_sam(&mut self, resource: DeclaredResource<'_>, name: &str, own: Map<String, Value>) {
        let Some((_, kind)) = SAM_TYPES.iter().find(|(known, _)| *known == name) else {
            return;
        };
        self.require_type(
            resource,
            kind,
            &format!(", which {} creates", resource.kind),
        );
        let globals = self
            .template
            .section("Globals")
            .get(name)
            .and_then(Value::as_object);
        let mut properties = globals.cloned().unwrap_or_default();
        for (name, value) in own {
            match (properties.get_mut(&name), value) {
                (Some(Value::Array(global)), Value::Array(more)) if name == "Layers" => {
                    global.extend(more)
                }
                (_, value) => drop(properties.insert(name, value)),
            }
        }
        self.check_rules(kind, &properties);
        if name == "Application"
            && properties
                .get("Location")
                .is_some_and(|at| at.get("ApplicationId").is_some())
        {
            let message = "Hearth has no Serverless Application Repository: give the application's template as Location.";
            self.report(Verdict::Rejected, message.to_owned());
        }
        if name != "Function" {
            return;
        }
        self.check_function(&properties);
        if properties
            .get("DeploymentPreference")
            .is_some_and(|preference| preference["Enabled"] != false)
        {
            self.require_type(
                resource,
                "AWS::CodeDeploy::DeploymentGroup",
                ", which DeploymentPreference creates",
            );
        }
        for event in properties
            .get("Events")
            .and_then(Value::as_object)
            .into_iter()
            .flat_map(Map::values)
        {
            if let Some((name, kind)) = SAM_EVENTS.iter().find(|(name, _)| event["Type"] == *name) {
                self.require_type(
                    resource,
                    kind,
                    &format!(", which an event of type {name} creates"),
                );
            }
        }
    }

    /// Returns a text, also from a parameter's default and from `Fn::Sub` of the region.
    fn literal(&self, value: &Value) -> Option<String> {
        let parameter = || {
            self.template
                .section("Parameters")
                .get(value["Ref"].as_str()?)?["Default"]
                .as_str()
        };
        let text = value
            .as_str()
            .or_else(parameter)
            .or_else(|| value["Fn::Sub"].as_str())?;
        Some(
            text.replace("${AWS::Region}", "us-east-1")
                .replace("${AWS::Partition}", "aws"),
        )
    }

    fn literals(&self, list: Option<&Value>) -> Vec<String> {
        let items = list.and_then(Value::as_array).into_iter().flatten();
        items.filter_map(|item| self.literal(item)).collect()
    }

    fn check_function(&mut self, properties: &Map<String, Value>) {
        if let Some((verdict, message)) = properties
            .get("Runtime")
            .and_then(|name| check_runtime(&self.literal(name)?))
        {
            self.report(verdict, message);
        }
        if self
            .literals(properties.get("Architectures"))
            .iter()
            .any(|name| name == ARM64)
        {
            self.report(Verdict::Different, ARM_WARNING.to_owned());
        }
        let layers = self.literals(properties.get("Layers"));
        // Harmless: this only adds advice. Lambda rejects an invalid layer ARN.
        for arn in layers.iter().filter_map(|arn| arn.parse::<LayerArn>().ok()) {
            let message = match public_layer::recipe(&arn) {
                Some(_) => format!(
                    "The layer {} is built from the newest packages of its major version.",
                    arn.name
                ),
                None => format!(
                    "The layer must be in the cluster. {}",
                    public_layer::import_advice(&arn)
                ),
            };
            self.report(Verdict::Different, message);
        }
    }

    /// Reports the AWS managed policies that do not exist, also in CDK's form `Fn::Join`.
    fn check_managed_policies(&mut self, resource: DeclaredResource<'_>) {
        let properties = resource.properties();
        let lists = ["ManagedPolicyArns", "Policies"].map(|name| &properties[name]);
        let single = ["PermissionsBoundary", "Policies"].map(|name| &properties[name]);
        let listed = lists.into_iter().filter_map(Value::as_array).flatten();
        for value in listed.chain(single) {
            let parts = value["Fn::Join"][1].as_array();
            let last = parts.and_then(|parts| parts.last()?.as_str());
            let joined = last.map(|last| format!("arn:aws{last}"));
            let arn = self.literal(value).or(joined);
            let arn = arn.filter(|arn| !arn.contains(['$', '{']));
            if let Some(message) = arn.and_then(|arn| unknown_aws_policy(&arn)) {
                let is_certain = resource.condition().is_none() && value.get("Ref").is_none();
                let verdict = if is_certain {
                    Verdict::Rejected
                } else {
                    Verdict::Different
                };
                self.report(verdict, message);
            }
        }
    }

    /// Reports the services that policies allow and Hearth does not have.
    fn check_actions(&mut self, value: &Value) {
        if value["Effect"] == "Allow" {
            let mut actions = self.literals(value.get("Action"));
            actions.extend(value["Action"].as_str().map(str::to_owned));
            for (service, _) in actions.iter().filter_map(|action| action.split_once(':')) {
                let service = service.to_ascii_lowercase();
                if !(self.has_service)(&service) {
                    let message = format!(
                        "It may call {service}, which Hearth does not have. Such calls fail, unless the operator forwards them to AWS."
                    );
                    self.report(Verdict::Different, message);
                }
            }
        }
        children(value).for_each(|child| self.check_actions(child));
    }
}

fn check_runtime(name: &str) -> Option<(Verdict, String)> {
    if RETIRED.contains(&name) {
        let remedy = runtime::successor(name).map_or_else(String::new, |successor| {
            format!(", unless the cluster substitutes it: `hearth up --runtime-substitute {name}={successor}`")
        });
        return Some((
            Verdict::Rejected,
            format!("The runtime {name} is retired{remedy}."),
        ));
    }
    let command = runtime::install_command(name);
    match runtime::base_image(name) {
        _ if PACKAGED.contains(&name) || name.contains('$') => None,
        Some(_) => Some((
            Verdict::Different,
            format!(
                "The runtime {name} is not built from packages. Install it first: `{command}`."
            ),
        )),
        None => Some((
            Verdict::Rejected,
            format!("AWS Lambda has no runtime {name}."),
        )),
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let members = value.as_object().into_iter().flat_map(Map::values);
    members.chain(value.as_array().into_iter().flatten())
}

/// Whether a value has an intrinsic function or a dynamic reference.
fn has_function(value: &Value) -> bool {
    let mut names = value.as_object().into_iter().flat_map(Map::keys);
    names.any(|name| name == "Ref" || name.starts_with("Fn::"))
        || value
            .as_str()
            .is_some_and(|text| text.contains("{{resolve:"))
        || children(value).any(has_function)
}

/// Whether a property is a path that `aws cloudformation package` replaces before a deployment.
fn is_local_path(name: &str, value: &Value) -> bool {
    value.is_string() && ["Code", "Content", "BodyS3Location"].contains(&name)
}
