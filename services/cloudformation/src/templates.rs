//! The operations that only concern templates.

use std::collections::BTreeMap;

use hearth_kit::{Context, Error};
use serde_json::Value;

use crate::functions::{boolean, text};
use crate::model::{
    AccountLimit, DescribeAccountLimitsInput, DescribeAccountLimitsOutput, GetTemplateInput,
    GetTemplateOutput, GetTemplateSummaryInput, GetTemplateSummaryOutput, ParameterConstraints,
    ParameterDeclaration, ResourceIdentifierSummary, TemplateParameter, ValidateTemplateInput,
    ValidateTemplateOutput,
};
use crate::stacks::find;
use crate::template::Template;
use crate::{invalid, macros, source};

pub(crate) async fn get_template(
    cx: &Context,
    input: GetTemplateInput,
) -> Result<GetTemplateOutput, Error> {
    let (stack, definition) = match (input.stack_name, input.change_set_name) {
        (name, Some(set)) => {
            let (stack, set) =
                crate::change_sets::find_change_set(cx, name.as_deref(), &set).await?;
            (stack, set.value.target)
        }
        (Some(name), None) => {
            let missing = || invalid(format!("Stack with id {name} does not exist"));
            let stack = find(cx, &name).await?.ok_or_else(missing)?;
            let definition = match &stack.operation {
                Some(operation) if stack.current.original == Default::default() => {
                    &operation.target
                }
                _ => &stack.current,
            };
            let definition = definition.clone();
            (stack, definition)
        }
        (None, None) => return Err(invalid("StackName is a required parameter.")),
    };
    let is_processed = input.template_stage.as_deref() == Some("Processed");
    let text = if is_processed {
        &definition.processed
    } else {
        &definition.original
    };
    let text = text.load(cx, stack.unique()).await?;
    Ok(GetTemplateOutput {
        template_body: Some(with_s3_urls(&text, &stack.settings.origin, &cx.region)),
        stages_available: Some(vec!["Original".to_owned(), "Processed".to_owned()]),
    })
}

/// Rewrites the URLs of nested templates on this cluster to the standard S3 form. `sam package`
/// writes URLs with the cluster's endpoint, but `sam delete` understands only the S3 form. Both
/// forms name the same object.
fn with_s3_urls(template: &str, origin: &str, region: &str) -> String {
    let mut text = template.to_owned();
    if origin.is_empty() {
        return text;
    }
    for key in [
        "TemplateURL: ",
        "Location: ",
        "\"TemplateURL\": \"",
        "\"Location\": \"",
    ] {
        let s3 = format!("{key}https://s3.{region}.amazonaws.com/");
        text = text.replace(&format!("{key}{origin}/"), &s3);
    }
    text
}

/// Reads the template that a request names.
async fn read(cx: &Context, body: Option<&str>, url: Option<&str>) -> Result<Template, Error> {
    let text = source::template(cx, body, url).await?;
    Template::read(
        &text.ok_or_else(|| invalid("Either Template URL or Template Body must be specified."))?,
    )
}

/// Returns the capabilities of a template, even if only its transform creates the resources that
/// need them.
fn capabilities(template: &Template) -> (Option<Vec<String>>, Option<String>) {
    let (mut needed, reason) = template.capabilities();
    let reason = if macros::has_any(template) {
        needed = vec!["CAPABILITY_AUTO_EXPAND".to_owned()];
        Some(format!(
            "The following resource(s) require capabilities: [{}]",
            template.transforms().join(", ")
        ))
    } else {
        reason
    };
    (Some(needed).filter(|all| !all.is_empty()), reason)
}

pub(crate) async fn validate_template(
    cx: &Context,
    input: ValidateTemplateInput,
) -> Result<ValidateTemplateOutput, Error> {
    let template = read(
        cx,
        input.template_body.as_deref(),
        input.template_url.as_deref(),
    )
    .await?;
    if template.section("Resources").is_empty() {
        return Err(invalid(
            "Template format error: At least one Resources member must be defined.",
        ));
    }
    let parameter = |(name, rules): (&String, &Value)| TemplateParameter {
        parameter_key: Some(name.clone()),
        default_value: rules.get("Default").map(text),
        no_echo: Some(
            rules
                .get("NoEcho")
                .is_some_and(|hidden| boolean(hidden) == Some(true)),
        ),
        description: rules.get("Description").map(text),
    };
    let (capabilities, capabilities_reason) = capabilities(&template);
    Ok(ValidateTemplateOutput {
        parameters: Some(
            template
                .section("Parameters")
                .iter()
                .map(parameter)
                .collect(),
        ),
        description: template.description(),
        capabilities,
        capabilities_reason,
        declared_transforms: Some(template.transforms()).filter(|all| !all.is_empty()),
    })
}

/// Returns metadata as AWS writes it: like JSON with single quotes.
fn format_metadata(value: &Value) -> String {
    let listed = |items: Vec<String>| items.join(", ");
    match value {
        Value::String(text) => format!("'{text}'"),
        Value::Array(items) => format!("[{}]", listed(items.iter().map(format_metadata).collect())),
        Value::Object(members) => {
            let members = members.iter();
            let members =
                members.map(|(name, value)| format!("'{name}': {}", format_metadata(value)));
            format!("{{{}}}", listed(members.collect()))
        }
        other => other.to_string(),
    }
}

pub(crate) async fn get_template_summary(
    cx: &Context,
    input: GetTemplateSummaryInput,
) -> Result<GetTemplateSummaryOutput, Error> {
    let template = match input.stack_name {
        Some(name) => {
            let stack = find(cx, &name).await?;
            let stack =
                stack.ok_or_else(|| invalid(format!("Stack with id {name} does not exist")))?;
            Template::read(&stack.current.original.load(cx, stack.unique()).await?)?
        }
        None => {
            read(
                cx,
                input.template_body.as_deref(),
                input.template_url.as_deref(),
            )
            .await?
        }
    };
    let parameter = |(name, rules): (&String, &Value)| {
        let allowed = rules.get("AllowedValues").and_then(Value::as_array);
        ParameterDeclaration {
            parameter_key: Some(name.clone()),
            default_value: rules.get("Default").map(text),
            parameter_type: rules.get("Type").map(text),
            no_echo: Some(
                rules
                    .get("NoEcho")
                    .is_some_and(|hidden| boolean(hidden) == Some(true)),
            ),
            description: rules.get("Description").map(text),
            parameter_constraints: Some(ParameterConstraints {
                allowed_values: allowed.map(|allowed| allowed.iter().map(text).collect()),
            }),
        }
    };
    let mut kinds: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for one in template.resources() {
        kinds.entry(one.kind).or_default().push(one.name.to_owned());
    }
    let identifiers = kinds.iter().map(|(kind, names)| ResourceIdentifierSummary {
        resource_type: Some((*kind).to_owned()),
        logical_resource_ids: Some(names.clone()),
        resource_identifiers: crate::requests::schema(cx, kind)
            .map(|schema| schema.identifier.clone()),
    });
    let (capabilities, capabilities_reason) = capabilities(&template);
    let version = template.root().get("AWSTemplateFormatVersion");
    Ok(GetTemplateSummaryOutput {
        parameters: Some(
            template
                .section("Parameters")
                .iter()
                .map(parameter)
                .collect(),
        ),
        description: template.description(),
        capabilities,
        capabilities_reason,
        resource_types: Some(
            template
                .resources()
                .map(|one| one.kind.to_owned())
                .collect(),
        ),
        version: Some(version.map_or_else(|| "2010-09-09".to_owned(), text)),
        metadata: template.root().get("Metadata").map(format_metadata),
        declared_transforms: Some(template.transforms()).filter(|all| !all.is_empty()),
        resource_identifier_summaries: Some(identifiers.collect()),
        ..GetTemplateSummaryOutput::default()
    })
}

pub(crate) async fn describe_account_limits(
    _: &Context,
    _: DescribeAccountLimitsInput,
) -> Result<DescribeAccountLimitsOutput, Error> {
    let limits = [
        ("StackLimit", 2_000),
        ("StackOutputsLimit", 200),
        ("ConcurrentResourcesLimit", 2_500),
    ];
    let limits = limits.map(|(name, value)| AccountLimit {
        name: Some(name.to_owned()),
        value: Some(value),
    });
    Ok(DescribeAccountLimitsOutput {
        account_limits: Some(limits.to_vec()),
        next_token: None,
    })
}
