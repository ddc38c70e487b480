//! The outputs that stacks export, and the stacks that import them.

use std::collections::BTreeMap;

use hearth_kit::{Context, Error};

use crate::documents::{Output, Stack};
use crate::functions::references;
use crate::invalid;
use crate::model::{
    Export, ListExportsInput, ListExportsOutput, ListImportsInput, ListImportsOutput,
};
use crate::template::Template;

/// Returns the values of all exports of the account by name. This gateway knows the stacks that export
/// something, and the controllers have the values.
///
/// # Errors
/// The controllers do not answer.
pub(crate) async fn all(cx: &Context) -> Result<BTreeMap<String, String>, Error> {
    let mut stacks = cx.platform.mirror().all::<Stack>(cx.account(), "");
    stacks.retain(|(_, stack)| stack.outputs.iter().any(|output| output.export.is_some()));
    let names: Vec<&str> = stacks.iter().map(|(name, _)| name.as_str()).collect();
    let found = cx.get_all::<Stack>(&names).await?;
    let outputs = found.into_iter().flat_map(|found| found.value.outputs);
    let exported = |output: Output| Some((output.export?, output.value));
    Ok(outputs.filter_map(exported).collect())
}

/// Lists the exports of the account.
pub(crate) async fn list_exports(
    cx: &Context,
    _: ListExportsInput,
) -> Result<ListExportsOutput, Error> {
    let mut exports = Vec::new();
    cx.each("", |found: hearth_kit::Found<Stack>| {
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

/// Returns the names of the stacks that import a value.
pub(crate) async fn importers(cx: &Context, export: &str) -> Result<Vec<String>, Error> {
    let mut found = Vec::new();
    for (name, stack) in cx.platform.mirror().all::<Stack>(cx.account(), "") {
        let text = stack.current.processed.load(cx, stack.unique()).await?;
        // Most templates import nothing.
        if !text.contains("Fn::ImportValue") {
            continue;
        }
        let template = Template::read(&text)?;
        if imports(template.root(), export) {
            found.push(name);
        }
    }
    Ok(found)
}

/// Whether a value imports an export. A name that functions make counts if it may be the one.
fn imports(value: &serde_json::Value, export: &str) -> bool {
    use serde_json::Value;
    match value {
        Value::Array(items) => items.iter().any(|item| imports(item, export)),
        Value::Object(members) => members.iter().any(|(name, value)| {
            if name != "Fn::ImportValue" {
                return imports(value, export);
            }
            match value {
                Value::String(name) => name == export,
                made => {
                    // The fixed parts of a made name must be in the export's.
                    let pattern = made
                        .get("Fn::Sub")
                        .and_then(Value::as_str)
                        .unwrap_or_default();
                    let parts = pattern
                        .split("${")
                        .map(|part| part.rsplit('}').next().unwrap_or(part));
                    !references(made).is_empty()
                        && parts.into_iter().all(|part| export.contains(part))
                }
            }
        }),
        _ => false,
    }
}

/// Lists the stacks that import a value.
pub(crate) async fn list_imports(
    cx: &Context,
    input: ListImportsInput,
) -> Result<ListImportsOutput, Error> {
    let export = input.export_name;
    let imports = importers(cx, &export).await?;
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
