//! The transforms of templates: `AWS::Include`, `AWS::LanguageExtensions`, the SAM transform, and
//! macros of the account. A macro is a function that receives a template fragment and returns its
//! replacement. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/template-macros-overview.html>

use std::collections::BTreeMap;
use std::pin::Pin;

use hearth_core::bounded::yaml::{self, Dialect};
use hearth_kit::cloudformation::ResourceJob;
use hearth_kit::requests::Invoke;
use hearth_kit::{CallError, Context, DocumentType, Error, NewDocument};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::documents::PhysicalResource;
use crate::functions::{
    OutputBudget, OutputReference, ResolveContext, ResolveError, resolve, text,
};
use crate::parameters::Parameter;
use crate::serverless::LocalTranslator;
use crate::template::Template;
use crate::{foreach, invalid, serverless, source, transform_error};

/// The transform of SAM.
pub(crate) const SERVERLESS: &str = "AWS::Serverless-2016-10-31";
/// The prefix of AWS's own transforms. An account's macro cannot substitute for one that Hearth
/// lacks.
pub(crate) const RESERVED_PREFIX: &str = "AWS::";
/// Those of AWS's transforms that Hearth has.
pub(crate) const BUILT_IN: [&str; 3] = [SERVERLESS, "AWS::Include", "AWS::LanguageExtensions"];
/// The maximum nesting depth of transforms in a template.
const DEPTH_MAX: usize = 50;

/// A macro of the account, by its name.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Macro {
    /// The function's name or ARN.
    function: String,
    /// The resource that defines this macro: its stack's id and its logical id.
    owner: String,
}

impl DocumentType for Macro {
    const KIND: &'static str = "cloudformation/macro";
}

fn owner(job: &ResourceJob<'_>) -> String {
    format!("{}/{}", job.stack.id, job.logical_id)
}

/// Creates or updates a macro. It never replaces the macro of another resource, since other users'
/// stacks would then be created from this function's output.
pub(crate) async fn create(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.text("Name").unwrap_or_default();
    if name.starts_with(RESERVED_PREFIX) {
        let text = format!("Names of macros must not begin with {RESERVED_PREFIX}");
        return Err(invalid(text).into());
    }
    let value = Macro {
        function: job.text("FunctionName").unwrap_or_default(),
        owner: owner(job),
    };
    let new = NewDocument::new(&name, &value);
    let exists = || {
        CallError::new(
            "AlreadyExistsException",
            format!("Macro {name} already exists."),
            400,
        )
    };
    let mut plan = job.cx.plan();
    match job.cx.get::<Macro>(&name).await? {
        None => plan.create(new)?,
        Some(found) if found.value.owner == value.owner => {
            plan.unchanged(&found);
            plan.write(new)?;
        }
        Some(_) => return Err(exists()),
    }
    if !job.cx.commit(plan).await? {
        return Err(exists());
    }
    Ok(PhysicalResource {
        id: name,
        ..PhysicalResource::default()
    })
}

pub(crate) async fn delete(job: &ResourceJob<'_>) -> Result<(), CallError> {
    let found = job.cx.get::<Macro>(job.id()).await?;
    if let Some(found) = found.filter(|found| found.value.owner == owner(job)) {
        let mut plan = job.cx.plan();
        plan.delete(&found);
        job.cx.commit(plan).await?;
    }
    Ok(())
}

/// Whether a template has transforms, top-level or nested.
pub(crate) fn has_any(template: &Template) -> bool {
    fn inside(value: &Value) -> bool {
        match value {
            Value::Array(items) => items.iter().any(inside),
            Value::Object(members) => members
                .iter()
                .any(|(name, value)| name == "Fn::Transform" || inside(value)),
            _ => false,
        }
    }
    !template.root()["Transform"].is_null() || inside(template.root())
}

/// Applies all transforms of a template. Without a `translator`, a function translates SAM.
///
/// # Errors
/// A transform fails, or Hearth does not support it.
pub(crate) async fn process(
    cx: &Context,
    template: &Template,
    parameters: &BTreeMap<String, Parameter>,
    translator: Option<&dyn LocalTranslator>,
) -> Result<Template, Error> {
    let values = parameters.iter();
    let values: Map<String, Value> = values
        .map(|(name, one)| (name.clone(), one.reference()))
        .collect();
    let run = TransformRun {
        cx,
        values: &values,
        mappings: template.section("Mappings"),
        translator,
        output: OutputBudget::default(),
    };
    let mut root = run.apply_nested(template.root().clone(), DEPTH_MAX).await?;
    let declared = match root.get("Transform").cloned() {
        Some(Value::Array(all)) => all,
        Some(one) => vec![one],
        None => Vec::new(),
    };
    if let Value::Object(members) = &mut root {
        members.remove("Transform");
    }
    // Apply `AWS::LanguageExtensions` before the other transforms, because its loops may generate
    // SAM resources.
    let is_language = |one: &&Value| one.as_str() == Some("AWS::LanguageExtensions");
    let (first, others): (Vec<&Value>, Vec<&Value>) = declared.iter().partition(is_language);
    for transform in first.into_iter().chain(others) {
        let (name, own) = match transform {
            Value::String(name) => (name.clone(), Value::Null),
            other => (
                other["Name"]
                    .as_str()
                    .map(str::to_owned)
                    .ok_or_else(|| invalid("Key Name of transform definition must be a string."))?,
                other.get("Parameters").cloned().unwrap_or_default(),
            ),
        };
        root = run.apply_transform(&name, own, root).await?;
    }
    Ok(template.with_root(root))
}

struct TransformRun<'a> {
    cx: &'a Context,
    values: &'a Map<String, Value>,
    mappings: &'a Map<String, Value>,
    translator: Option<&'a dyn LocalTranslator>,
    output: OutputBudget,
}

/// Transforms run before the resources exist, so they can only resolve parameters and mappings.
impl ResolveContext for TransformRun<'_> {
    fn reference(&self, name: &str) -> Result<Option<Value>, ResolveError> {
        let value = match name {
            "AWS::AccountId" => Some(self.cx.account().as_str().into()),
            "AWS::Partition" => Some("aws".into()),
            "AWS::Region" => Some((*self.cx.region).into()),
            "AWS::URLSuffix" => Some("amazonaws.com".into()),
            _ => self.values.get(name).cloned(),
        };
        value
            .map(Some)
            .ok_or_else(|| ResolveError::Waits(name.to_owned()))
    }

    fn attribute(&self, resource: &str, _: &str) -> Result<Value, ResolveError> {
        Err(ResolveError::Waits(resource.to_owned()))
    }

    fn condition(&self, name: &str, _: usize) -> Result<bool, ResolveError> {
        Err(ResolveError::Waits(name.to_owned()))
    }

    fn import(&self, name: &str) -> Result<Value, ResolveError> {
        Err(ResolveError::Waits(name.to_owned()))
    }

    fn stack_output(&self, reference: &OutputReference) -> Result<Value, ResolveError> {
        Err(ResolveError::Waits(reference.stack.clone()))
    }

    fn mappings(&self) -> &Map<String, Value> {
        self.mappings
    }

    fn zones(&self) -> Vec<String> {
        Vec::new()
    }

    fn output(&self) -> &OutputBudget {
        &self.output
    }
}

impl TransformRun<'_> {
    /// Applies the transforms inside a value, innermost first.
    fn apply_nested(
        &self,
        value: Value,
        left: usize,
    ) -> Pin<Box<dyn Future<Output = Result<Value, Error>> + Send + '_>> {
        Box::pin(async move {
            let left = left
                .checked_sub(1)
                .ok_or_else(|| invalid("Transforms are nested too deeply."))?;
            match value {
                Value::Array(items) => {
                    let mut out = Vec::with_capacity(items.len());
                    for item in items {
                        out.push(self.apply_nested(item, left).await?);
                    }
                    Ok(Value::Array(out))
                }
                Value::Object(members) => {
                    let (mut out, mut transform) = (Map::new(), None);
                    for (name, value) in members {
                        let value = self.apply_nested(value, left).await?;
                        if name == "Fn::Transform" {
                            transform = Some(value)
                        } else {
                            drop(out.insert(name, value))
                        }
                    }
                    let Some(transform) = transform else {
                        return Ok(Value::Object(out));
                    };
                    let transforms = match transform {
                        Value::Array(transforms) => transforms,
                        one => vec![one],
                    };
                    let mut fragment = Value::Object(out);
                    for transform in transforms {
                        // The name alone is enough for a transform without parameters.
                        let name = transform.get("Name").unwrap_or(&transform);
                        let own = transform.get("Parameters").cloned().unwrap_or_default();
                        fragment = self.apply_transform(&text(name), own, fragment).await?;
                    }
                    Ok(fragment)
                }
                other => Ok(other),
            }
        })
    }

    /// Returns a value with its functions resolved, if parameters are enough for that.
    fn resolved(&self, value: &Value) -> Value {
        match resolve(value, self) {
            Ok(resolved) => resolved.unwrap_or_default(),
            // Harmless: a value that needs resources stays as it is, and is resolved later.
            Err(_) => value.clone(),
        }
    }

    /// Resolves the functions that `AWS::LanguageExtensions` adds, wherever they appear.
    fn resolve_extensions(&self, value: Value) -> Value {
        match value {
            Value::Array(items) => items
                .into_iter()
                .map(|item| self.resolve_extensions(item))
                .collect(),
            Value::Object(members) => {
                let new = ["Fn::Length", "Fn::ToJsonString"];
                if members.len() == 1 && members.keys().all(|name| new.contains(&name.as_str())) {
                    return self.resolved(&Value::Object(members));
                }
                let members = members.into_iter();
                members
                    .map(|(name, value)| (name, self.resolve_extensions(value)))
                    .collect()
            }
            other => other,
        }
    }

    /// Applies one transform to a template fragment.
    async fn apply_transform(
        &self,
        name: &str,
        own: Value,
        fragment: Value,
    ) -> Result<Value, Error> {
        match name {
            "AWS::Include" => self.include(&own, fragment).await,
            "AWS::LanguageExtensions" => {
                let items = |collection: &Value| match self.resolved(collection) {
                    Value::Array(items) => {
                        Ok(items.iter().map(|item| self.resolved(item)).collect())
                    }
                    _ => Err(
                        "Transform AWS::LanguageExtensions failed with: Fn::ForEach needs a list"
                            .to_owned(),
                    ),
                };
                let expanded =
                    foreach::expand(&fragment, &items, &self.output).map_err(transform_error)?;
                Ok(self.resolve_extensions(expanded))
            }
            SERVERLESS => {
                serverless::translate(self.cx, fragment, self.values, self.translator).await
            }
            _ => self.custom(name, own, fragment).await,
        }
    }

    async fn include(&self, own: &Value, fragment: Value) -> Result<Value, Error> {
        let location = own
            .get("Location")
            .map(|location| text(&self.resolved(location)));
        let location = location.unwrap_or_default();
        let included = yaml::parse(
            &source::read_url(self.cx, &location).await?,
            Dialect::CloudFormation,
        );
        let included = included.map_err(|text| {
            transform_error(format!("Transform AWS::Include failed with: {text}"))
        })?;
        if self.output.add(&included.root).is_err() {
            return Err(transform_error(
                "Transform AWS::Include failed with: the template is too large",
            ));
        }
        Ok(match (fragment, included.root) {
            (Value::Object(mut members), Value::Object(included)) => {
                members.extend(included);
                Value::Object(members)
            }
            (_, included) => included,
        })
    }

    async fn custom(&self, name: &str, own: Value, fragment: Value) -> Result<Value, Error> {
        let found = self.cx.get::<Macro>(name).await?;
        let found = found.filter(|_| !name.starts_with(RESERVED_PREFIX));
        let found = found.ok_or_else(|| {
            invalid(format!(
                "No transform named {}::{name} found.",
                self.cx.account()
            ))
        })?;
        let id = self.cx.uuid();
        let event = json!({
            "region": &*self.cx.region,
            "accountId": self.cx.account().as_str(),
            "fragment": fragment,
            "transformId": format!("{}::{name}", self.cx.account()),
            "params": self.resolved(&own),
            "requestId": id,
            "templateParameterValues": self.values,
        });
        let failed = |text: String| {
            transform_error(format!(
                "Transform {}::{name} failed with: {text}.",
                self.cx.account()
            ))
        };
        let response = invoke(self.cx, &found.value.function, None, &event)
            .await
            .map_err(|failure| failed(failure.message))?;
        let status = response.get("status").map(text).unwrap_or_default();
        if !status.eq_ignore_ascii_case("success") {
            let own = response.get("errorMessage").map(text);
            return Err(failed(own.unwrap_or_else(|| {
                format!(
                    "failed without an error message. Rollback requested by user. Status: {status}"
                )
            })));
        }
        Ok(response.get("fragment").cloned().unwrap_or_default())
    }
}

/// Invokes a function with the permissions of `cx` and returns its response.
///
/// # Errors
/// There is no such function, the caller may not invoke it, or it fails.
pub(crate) async fn invoke(
    cx: &Context,
    function: &str,
    tenant: Option<&str>,
    event: &Value,
) -> Result<Value, CallError> {
    let event = event.to_string();
    let request = Invoke {
        tenant_id: tenant,
        ..Invoke::new(function, &event)
    };
    let response = cx.send(&request).await?;
    let payload: Value = hearth_core::json::from_str(&response.payload).map_err(|_| {
        let message = "The function's response is not JSON, or has too many values";
        CallError::new("FunctionError", message, 400)
    })?;
    if response.function_error.is_some() {
        let message = payload.get("errorMessage").map(text).unwrap_or_default();
        return Err(CallError::new("FunctionError", message, 400));
    }
    Ok(payload)
}
