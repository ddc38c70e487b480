//! The definition that a request gives to a stack: template, parameters, tags and capabilities.

use std::collections::BTreeMap;

use hearth_kit::requests::GetParameter;
use hearth_kit::{Context, Error};

use crate::documents::{Stack, StackDefinition};
use crate::model::{Parameter as InputParameter, Tag, codes};
use crate::parameters::{self, Parameter};
use crate::scope::TemplateScope;
use crate::template::{DeclaredResource, Template};
use crate::text::StoredText;
use crate::{access, invalid, macros, source, stack_outputs};

/// The parts of a request that define a stack.
#[derive(Clone, Debug, Default)]
pub(crate) struct DefinitionInput {
    pub(crate) body: Option<String>,
    pub(crate) url: Option<String>,
    pub(crate) use_previous: bool,
    pub(crate) parameters: Vec<InputParameter>,
    /// The new tags of the stack. If `None`, the stack keeps its current tags.
    pub(crate) tags: Option<Vec<Tag>>,
    pub(crate) capabilities: Vec<String>,
    /// Whether the caller must acknowledge `CAPABILITY_AUTO_EXPAND` if the template has transforms.
    pub(crate) needs_expand: bool,
    /// The role that the request names. If `None`, the stack keeps its current role.
    pub(crate) role_arn: Option<String>,
}

/// A definition before it is stored.
#[derive(Debug)]
pub(crate) struct PreparedDefinition {
    pub(crate) definition: StackDefinition,
    pub(crate) template: Template,
    original: String,
    processed: String,
}

impl PreparedDefinition {
    /// Whether a transform has changed the template.
    pub(crate) fn is_transformed(&self) -> bool {
        self.processed != self.original
    }

    /// Stores the template, and returns the definition.
    pub(crate) async fn store(self, cx: &Context, unique: &str) -> Result<StackDefinition, Error> {
        let mut definition = self.definition;
        definition.original = StoredText::store(cx, unique, &self.original).await?;
        definition.processed = if self.processed == self.original {
            definition.original.clone()
        } else {
            StoredText::store(cx, unique, &self.processed).await?
        };
        Ok(definition)
    }
}

/// Reads, transforms and checks a template with its parameters. `stack` is the stack being updated.
/// Without one, the outputs of other stacks are not read, because their names may depend on its own.
///
/// # Errors
/// The template or a parameter is invalid, or a capability is missing.
pub(crate) async fn prepare(
    cx: &Context,
    request: DefinitionInput,
    stack: Option<&Stack>,
) -> Result<PreparedDefinition, Error> {
    let current = stack.map(|stack| &stack.current);
    let original = original(cx, &request, stack).await?;
    let template = Template::read(&original)?;
    let nothing = BTreeMap::new();
    let previous = current.map_or(&nothing, |current| &current.parameters);
    let declared = template.section("Parameters");
    let mut values = parameters::values(declared, &request.parameters, previous)?;
    let current_role = stack.and_then(|stack| stack.settings.role_arn.as_ref());
    let role = request.role_arn.as_ref().or(current_role);
    let stack_id = stack.map_or("", |stack| stack.id.as_str());
    for (name, value) in &mut values {
        let rules = declared.get(name).unwrap_or(&serde_json::Value::Null);
        if !read_parameter(cx, role, stack_id, rules, value).await? {
            return Err(unknown_parameter_error(
                name,
                &value.value,
                request.needs_expand,
            ));
        }
    }
    let has_macros = macros::has_any(&template);
    let has = |capability: &str| request.capabilities.iter().any(|one| one == capability);
    if has_macros && request.needs_expand && !has("CAPABILITY_AUTO_EXPAND") {
        return Err(missing("CAPABILITY_AUTO_EXPAND"));
    }
    let (template, processed) = if has_macros {
        let processed = macros::process(cx, &template, &values, None).await?;
        let text = processed.root().to_string();
        (processed, text)
    } else {
        (template, original.clone())
    };
    parameters::add_defaults(template.section("Parameters"), &mut values)?;
    check(cx, stack, &template, &values)?;
    for needed in template.capabilities().0 {
        if !has(&needed) && !has("CAPABILITY_NAMED_IAM") {
            return Err(missing(&needed));
        }
    }
    let tags = match request.tags {
        Some(tags) => tags.into_iter().map(Into::into).collect(),
        None => current
            .map(|current| current.tags.clone())
            .unwrap_or_default(),
    };
    let mut definition = StackDefinition {
        description: template.description(),
        parameters: values,
        capabilities: request.capabilities,
        tags,
        ..StackDefinition::default()
    };
    if let Some(stack) = stack {
        let outputs = stack_outputs::read(cx, role, stack, &template, &definition).await?;
        definition.stack_outputs = outputs;
    }
    Ok(PreparedDefinition {
        definition,
        template,
        original,
        processed,
    })
}

/// Returns the template that a request names.
async fn original(
    cx: &Context,
    request: &DefinitionInput,
    stack: Option<&Stack>,
) -> Result<String, Error> {
    let provided = source::template(cx, request.body.as_deref(), request.url.as_deref()).await?;
    match (provided, stack.filter(|_| request.use_previous)) {
        (Some(text), _) => Ok(text),
        (None, Some(stack)) => stack.current.original.load(cx, stack.unique()).await,
        (None, None) => Err(invalid(
            "Either Template URL or Template Body must be specified.",
        )),
    }
}

/// Returns the error for a nonexistent SSM parameter. Change sets use a different message.
fn unknown_parameter_error(name: &str, value: &str, is_stack: bool) -> Error {
    invalid(if is_stack {
        format!("Unable to fetch parameters [{value}] from parameter store for this account.")
    } else {
        format!("Parameter {name} should either have input value or default value")
    })
}

/// Validates a template. The type of a resource whose condition is false is not checked.
pub(crate) fn check(
    cx: &Context,
    stack: Option<&Stack>,
    template: &Template,
    parameters: &BTreeMap<String, Parameter>,
) -> Result<(), Error> {
    let definition = StackDefinition {
        parameters: parameters.clone(),
        ..StackDefinition::default()
    };
    let unnamed = Stack::default();
    let scope =
        TemplateScope::without_resources(cx, stack.unwrap_or(&unnamed), template, &definition);
    template.check(cx.platform.resource_types(), |condition| {
        scope.holds(Some(condition)).unwrap_or(true)
    })?;
    // Skip resources whose condition cannot be evaluated. Such a condition fails the operation
    // later, before its first step.
    let exists = |one: &DeclaredResource<'_>| scope.holds(one.condition()) == Ok(true);
    for declared in template.resources().filter(exists) {
        declared.policy("DeletionPolicy", &scope)?;
        declared.policy("UpdateReplacePolicy", &scope)?;
    }
    Ok(crate::assertions::check(&scope)?)
}

fn missing(capability: &str) -> Error {
    let text = format!("Requires capabilities : [{capability}]");
    Error::new(codes::INSUFFICIENT_CAPABILITIES, text)
}

/// Resolves a stack parameter of an SSM type by reading the SSM parameter that it names, with the
/// stack's role if it has one. Returns `false` if that SSM parameter cannot be read.
pub(crate) async fn read_parameter(
    cx: &Context,
    role: Option<&String>,
    stack_id: &str,
    rules: &serde_json::Value,
    value: &mut Parameter,
) -> Result<bool, Error> {
    let Some(name) = parameters::ssm_name(rules, value).map(str::to_owned) else {
        return Ok(true);
    };
    let request = GetParameter {
        name: &name,
        with_decryption: false,
    };
    let reader = access::stack_context(cx, role, stack_id)?;
    let response = match reader.send(&request).await {
        Ok(response) => response,
        Err(failure) if failure.is_retryable() => {
            let text = format!("The SSM parameter {name} cannot be read now. Try again.");
            return Err(Error::service_unavailable(text).with_source(failure));
        }
        // Harmless: the caller rejects a parameter that is missing or that may not be read.
        Err(_) => return Ok(false),
    };
    value.resolved = Some(response.parameter.value);
    Ok(true)
}
