//! The schemas of CloudFormation's resource types: `services/*/resource-schemas.json`.
//!
//! The source is AWS's registry, in the copy of the Python package `cfn-lint`, which is installed
//! beside botocore. The types are those of the committed file. To add one, add `"AWS::X::Y":{}`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::Context as _;
use serde_json::{Map, Value, json};

/// The schemas, relative to the directory of Python's packages.
const SCHEMAS: &str = "cfnlint/data/schemas";
/// The deepest level of properties that is described. Some definitions are recursive.
const DEPTH_MAX: usize = 8;

/// Returns the text of the file, with one type in each line.
pub(super) fn text(botocore: &Path, committed: &Path) -> anyhow::Result<String> {
    let folder = botocore.with_file_name("").join(SCHEMAS);
    let files = read(&folder.join("providers/us-east-1.json"))?;
    let mut lines = Vec::new();
    let mut types = read(committed)?;
    types.sort_all_objects();
    for name in types.as_object().into_iter().flat_map(Map::keys) {
        let file = files[name].as_str();
        let file = file.with_context(|| format!("AWS has no type {name}"))?;
        let schema = read(&folder.join(format!("resources/{file}.json")))?;
        lines.push(format!("\"{name}\":{}", summary(&schema)));
    }
    Ok(format!("{{\n{}\n}}\n", lines.join(",\n")))
}

/// Returns the text of the file with all of AWS's types, for placeholders. A type has only its
/// identifier, its attributes, and the shapes of the attributes that are lists.
pub(super) fn placeholders(botocore: &Path) -> anyhow::Result<String> {
    let folder = botocore.with_file_name("").join(SCHEMAS);
    let files = read(&folder.join("providers/us-east-1.json"))?;
    let files = files.as_object().into_iter().flatten();
    let files: BTreeMap<_, _> = files
        .filter(|(name, _)| name.starts_with("AWS::"))
        .collect();
    let mut lines = Vec::new();
    for (name, file) in files {
        let file = file.as_str().context("a file's name is a string")?;
        let whole = summary(&read(&folder.join(format!("resources/{file}.json")))?);
        let attributes = whole["read_only"].as_array().into_iter().flatten();
        let attributes = attributes.filter_map(Value::as_str);
        let attributes: Vec<&str> = attributes.filter(|path| !path.contains('*')).collect();
        let lists = attributes
            .iter()
            .filter(|path| whole["properties"][**path].is_array());
        let lists: BTreeMap<_, _> = lists.map(|path| (*path, ["any"])).collect();
        let identifier = whole
            .get("identifier")
            .cloned()
            .unwrap_or_else(|| json!(["Id"]));
        let mut part = json!({ "identifier": identifier });
        if !lists.is_empty() {
            part["properties"] = json!(lists);
        }
        part["read_only"] = json!(attributes);
        lines.push(format!("\"{name}\":{part}"));
    }
    Ok(format!("{{\n{}\n}}\n", lines.join(",\n")))
}

fn read(path: &Path) -> anyhow::Result<Value> {
    let text = fs::read_to_string(path);
    let text = text.with_context(|| format!("read {}: run scripts/setup", path.display()))?;
    serde_json::from_str(&text).with_context(|| format!("parse {}", path.display()))
}

/// Returns the parts of a schema that Hearth uses. Empty parts are left out.
fn summary(schema: &Value) -> Value {
    let paths = |member: &str| -> Vec<String> {
        let paths = schema[member].as_array().into_iter().flatten();
        let paths = paths.filter_map(Value::as_str);
        paths
            .map(|path| path.trim_start_matches("/properties/").replace('/', "."))
            .collect()
    };
    let sorted = |member: &str| BTreeSet::from_iter(paths(member));
    let (mut shapes, mut defaults) = (BTreeMap::new(), BTreeMap::new());
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        shapes.insert(name, shape(schema, property, DEPTH_MAX));
        defaults.extend(property.get("default").map(|default| (name, default)));
    }
    let tags = &schema["properties"]["Tags"];
    let mut summary = json!({
        "conditional_create_only": sorted("conditionalCreateOnlyProperties"),
        "create_only": sorted("createOnlyProperties"),
        "defaults": defaults,
        "has_tag_map": tags["type"] == "object" && tags.get("$ref").is_none(),
        "identifier": paths("primaryIdentifier"),
        "properties": shapes,
        "read_only": sorted("readOnlyProperties"),
        "required": sorted("required"),
        "write_only": sorted("writeOnlyProperties"),
    });
    if let Some(members) = summary.as_object_mut() {
        members.retain(|_, value| ![json!([]), json!({}), json!(false)].contains(value));
    }
    summary.sort_all_objects();
    summary
}

/// Returns the shape of a property: `"boolean"`, `"number"`, a list with the shape of its items, or
/// an object with the shapes of all permitted members. Everything else is `"any"`.
fn shape(schema: &Value, property: &Value, depth: usize) -> Value {
    let Some(depth_below) = depth.checked_sub(1) else {
        return "any".into();
    };
    if let Some(reference) = property["$ref"].as_str() {
        let definition = schema.pointer(reference.trim_start_matches('#'));
        return shape(schema, definition.unwrap_or(&Value::Null), depth_below);
    }
    let is_closed =
        property["additionalProperties"] == false && property.get("patternProperties").is_none();
    match (
        property["type"].as_str(),
        property["properties"].as_object(),
    ) {
        (Some("boolean"), _) => "boolean".into(),
        (Some("integer" | "number"), _) => "number".into(),
        (Some("array"), _) => json!([shape(schema, &property["items"], depth)]),
        (Some("object"), Some(members)) if is_closed => members
            .iter()
            .map(|(name, member)| (name.clone(), shape(schema, member, depth)))
            .collect(),
        _ => "any".into(),
    }
}
