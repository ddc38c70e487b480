//! The outputs that stacks export, and the stacks that import them.

use std::collections::{BTreeMap, BTreeSet};

use hearth_kit::{Context, Error, StoredDocument};
use serde_json::{Map, Value};

use crate::documents::{Output, Stack};
use crate::functions::{ResolveError, function, resolve, text};
use crate::invalid;
use crate::model::{
    Export, ListExportsInput, ListExportsOutput, ListImportsInput, ListImportsOutput,
};
use crate::run::OperationRun;
use crate::scope::TemplateScope;
use crate::template::Template;

/// Returns the values of all exports of the account by name. The gateway's mirror shows which
/// stacks export something, but the values must be read from the controllers.
///
/// # Errors
/// The controllers do not respond.
pub(crate) async fn all(cx: &Context) -> Result<BTreeMap<String, String>, Error> {
    let mut stacks = cx.platform.mirror().all::<Stack>(cx.account(), "");
    stacks.retain(|(_, stack)| stack.outputs.iter().any(|output| output.export.is_some()));
    let names: Vec<&str> = stacks.iter().map(|(name, _)| name.as_str()).collect();
    let found = cx.get_all::<Stack>(&names).await?;
    let stacks = found.into_iter().map(|found| found.value);
    let stacks = stacks.filter(|stack| stack.status != "DELETE_IN_PROGRESS");
    let outputs = stacks.flat_map(|stack| stack.outputs);
    let exported = |output: Output| Some((output.export?, output.value));
    Ok(outputs.filter_map(exported).collect())
}

/// Lists the exports of the account.
pub(crate) async fn list_exports(
    cx: &Context,
    _: ListExportsInput,
) -> Result<ListExportsOutput, Error> {
    let mut exports = Vec::new();
    cx.each("", |found: StoredDocument<Stack>| {
        let stack = found.value;
        exports.extend(stack.outputs.into_iter().filter_map(|output| {
            Some(Export {
                exporting_stack_id: Some(stack.id.clone()),
                name: Some(output.export?),
                value: Some(output.value),
            })
        }));
    })
    .await?;
    Ok(ListExportsOutput {
        exports: Some(exports),
        next_token: None,
    })
}

/// Returns, for each export name, the stacks that import it. For a stack with a running operation,
/// both its current and its target template count.
async fn importers(cx: &Context) -> Result<BTreeMap<String, BTreeSet<String>>, Error> {
    let mut stacks = Vec::new();
    cx.each("", |found: StoredDocument<Stack>| stacks.push(found.value))
        .await?;
    let mut importers: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    // Skip stacks whose creation was rolled back. They still have a template, but no resources that
    // use the imports.
    for stack in stacks
        .iter()
        .filter(|one| one.status != "ROLLBACK_COMPLETE")
    {
        let target = stack.operation.as_ref().map(|operation| &operation.target);
        for definition in std::iter::once(&stack.current).chain(target) {
            let source = definition.processed.load(cx, stack.unique()).await?;
            // Skip parsing in the common case that the template imports nothing.
            if !source.contains("ImportValue") {
                continue;
            }
            let template = Template::read(&source)?;
            let scope = TemplateScope::without_resources(cx, stack, &template, definition);
            let names = arguments_of("Fn::ImportValue", &scope).into_iter();
            // Harmless: a name that cannot be resolved fails the resource that uses it.
            for name in names.filter_map(|name| resolve(name, &scope).ok().flatten()) {
                let users = importers.entry(text(&name)).or_default();
                users.insert(stack.name.clone());
            }
        }
    }
    Ok(importers)
}

/// Returns the argument of each call of the function `name` in the scope's resources and outputs,
/// except where a condition leaves it out.
pub(crate) fn arguments_of<'a>(name: &str, scope: &TemplateScope<'a>) -> Vec<&'a Value> {
    let mut arguments = Vec::new();
    let sections = ["Resources", "Outputs"].map(|name| scope.template.section(name));
    for declared in sections.into_iter().flat_map(Map::values) {
        if scope.holds(declared["Condition"].as_str()) != Ok(false) {
            collect_arguments(name, declared, scope, &mut arguments);
        }
    }
    arguments
}

fn collect_arguments<'a>(
    name: &str,
    value: &'a Value,
    scope: &TemplateScope<'_>,
    found: &mut Vec<&'a Value>,
) {
    let children: Vec<&Value> = match value {
        Value::Array(items) => items.iter().collect(),
        Value::Object(members) => match function(members) {
            Some((called, argument)) if called == name => {
                found.push(argument);
                vec![argument]
            }
            Some(("Fn::If", arguments)) => match scope.holds(arguments[0].as_str()) {
                Ok(holds) if arguments[0].is_string() => {
                    vec![&arguments[if holds { 1 } else { 2 }]]
                }
                _ => vec![arguments],
            },
            _ => members.values().collect(),
        },
        _ => Vec::new(),
    };
    for child in children {
        collect_arguments(name, child, scope, found);
    }
}

/// Returns the reason why a stack cannot have these outputs: another stack imports a value that they
/// change or lack.
///
/// # Errors
/// The controllers do not respond.
pub(crate) async fn conflict(
    cx: &Context,
    stack: &Stack,
    outputs: &[Output],
) -> Result<Option<String>, Error> {
    let changed = stack.outputs.iter().filter_map(|old| {
        let verb = match outputs.iter().find(|new| new.export == old.export) {
            Some(new) if new.value == old.value => return None,
            Some(_) => "updated",
            None => "deleted",
        };
        Some((old.export.as_ref()?, verb))
    });
    let changed: Vec<(&String, &str)> = changed.collect();
    if changed.is_empty() {
        return Ok(None);
    }
    let importers = importers(cx).await?;
    Ok(changed.into_iter().find_map(|(export, verb)| {
        let user = importers
            .get(export)?
            .iter()
            .find(|user| **user != stack.name)?;
        Some(format!(
            "Export {export} cannot be {verb} as it is in use by {user}"
        ))
    }))
}

/// Lists the stacks that import a value.
pub(crate) async fn list_imports(
    cx: &Context,
    input: ListImportsInput,
) -> Result<ListImportsOutput, Error> {
    let export = input.export_name;
    let imports = Vec::from_iter(importers(cx).await?.remove(&export).unwrap_or_default());
    if imports.is_empty() {
        return Err(invalid(format!(
            "Export '{export}' is not imported by any stack."
        )));
    }
    Ok(ListImportsOutput {
        imports: Some(imports),
        next_token: None,
    })
}

/// Returns the outputs of the stack.
pub(crate) fn outputs(run: &OperationRun<'_>) -> Result<Vec<Output>, String> {
    let physical = run.physical();
    let scope = run.scope(&physical, false);
    let failed = |error: ResolveError| match error {
        ResolveError::Wrong(text) => text,
        ResolveError::Waits(name) => format!(
            "Template format error: Unresolved resource dependencies [{name}] in the Outputs block of the template"
        ),
    };
    let mut outputs = Vec::new();
    for (name, declared) in run.template.section("Outputs") {
        let condition = declared.get("Condition").and_then(Value::as_str);
        if !scope.holds(condition).map_err(failed)? {
            continue;
        }
        let member = |value: Option<&Value>| -> Result<Option<String>, String> {
            let value = value.map(|value| resolve(value, &scope).map_err(failed));
            Ok(value.transpose()?.flatten().as_ref().map(text))
        };
        let export = member(declared.get("Export").and_then(|export| export.get("Name")))?;
        if let Some(export) = &export
            && run.exports.contains_key(export)
            && !run
                .stack
                .outputs
                .iter()
                .any(|output| output.export.as_ref() == Some(export))
        {
            return Err(format!(
                "Export with name {export} is already exported by another stack."
            ));
        }
        outputs.push(Output {
            name: name.clone(),
            value: member(declared.get("Value"))?.unwrap_or_default(),
            description: member(declared.get("Description"))?,
            export,
        });
    }
    Ok(outputs)
}
