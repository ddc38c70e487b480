//! The generated types of inputs and outputs. Inputs derive Deserialize and outputs derive
//! Serialize. No type derives a trait that it does not need, as these types cost compile time.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anyhow::{Context as _, bail};
use hearth_aws_protocol::model::source::{Member, ModelFile, Operation, Shape, ShapeReference};

use super::names::{Case, field};
use super::source::{ShapeDirection, reachable, with_parts};

/// The structures, by service, whose members are generated as optional although the model marks
/// them as required.
const OPTIONAL: [(&str, &str); 5] = [
    // SQS checks required members only at the top level of an input. In these nested structures, it
    // treats a missing member like an empty one, and reports the error for that entry or attribute.
    ("SQS", "ChangeMessageVisibilityBatchRequestEntry"),
    ("SQS", "DeleteMessageBatchRequestEntry"),
    ("SQS", "MessageAttributeValue"),
    ("SQS", "MessageSystemAttributeValue"),
    ("SQS", "SendMessageBatchRequestEntry"),
];

/// The structure that its service defines by hand, together with `Item` for a map of them. Only one
/// of its members is set, and requests have many thousands.
const ATTRIBUTE_VALUE: &str = "AttributeValue";

/// Whether a shape is DynamoDB's [`ATTRIBUTE_VALUE`].
fn is_attribute_value(model: &ModelFile, name: &str) -> bool {
    model.metadata.service_id == "DynamoDB" && name == ATTRIBUTE_VALUE
}

/// Returns the types of the structures that are named in `identifiers`, and of their parts.
pub(crate) fn emit(model: &ModelFile, identifiers: &BTreeSet<String>) -> anyhow::Result<String> {
    let named = model
        .shapes
        .iter()
        .filter(|(name, shape)| is_type(shape) && identifiers.contains(*name));
    let used = with_parts(model, named.map(|(name, _)| name.clone()).collect());
    let mut body = structures(model, &used)?;
    if has_output(&body) {
        body = body.replace("impl Output for", "impl model::Output for");
    }
    if used.iter().any(|name| is_attribute_value(model, name)) {
        return Ok(imports(&body) + "use crate::{AttributeValue, Item};\n\n" + &body);
    }
    Ok(imports(&body) + &body)
}

/// Whether a shape can have a generated type.
fn is_type(shape: &Shape) -> bool {
    shape.kind == "structure" && !shape.exception && !shape.eventstream
}

/// Whether a structure of the model is called `Output`.
fn has_output(body: &str) -> bool {
    body.contains("pub struct Output {")
}

/// Returns the imports that the code needs.
fn imports(body: &str) -> String {
    let mut out = String::new();
    for (word, import) in [
        ("BTreeMap<", "use std::collections::BTreeMap;\n"),
        ("fmt::", "use std::fmt;\n"),
        ("Bytes", "\nuse bytes::Bytes;\n"),
    ] {
        if body.contains(word) {
            out += import;
        }
    }
    out.push('\n');
    let mut import = |path: &str, names: &[(&str, &str)]| {
        let needed = names.iter().filter(|(word, _)| body.contains(word));
        let needed: Vec<&str> = needed.map(|(_, name)| *name).collect();
        if !needed.is_empty() {
            out += &format!("use {path}::{{{}}};\n", needed.join(", "));
        }
    };
    let traits = [
        ("impl model::Output for", "self"),
        ("impl Input for", "Input"),
        ("impl Output for", "Output"),
    ];
    import("hearth_aws_protocol::model", &traits);
    let scalars = ["Blob", "RedactedMember", "Timestamp"];
    import(
        "hearth_aws_protocol::types",
        &scalars.map(|name| (name, name)),
    );
    import(
        "serde",
        &["Deserialize", "Serialize"].map(|name| (name, name)),
    );
    out + "\n"
}

/// The directions (input, output) in which a structure is used, and the casing of its members.
#[derive(Clone, Copy)]
struct WireUsage {
    case: Case,
    input: bool,
    output: bool,
}

fn structures(model: &ModelFile, used: &BTreeSet<String>) -> anyhow::Result<String> {
    let case = Case::most_common(model);
    let inputs = reachable(model, |root| root == ShapeDirection::Input);
    let outputs = reachable(model, |root| root == ShapeDirection::Output);
    let mut out = String::new();
    for (name, shape) in &model.shapes {
        if !is_type(shape) || !used.contains(name) || is_attribute_value(model, name) {
            continue;
        }
        let wire = WireUsage {
            case,
            input: inputs.contains(name),
            output: outputs.contains(name),
        };
        if wire.input || wire.output {
            emit_structure(&mut out, model, name, wire).with_context(|| name.clone())?;
        }
    }
    let names = |direction: fn(&Operation) -> Option<&ShapeReference>| {
        let shapes = model.operations.values().filter_map(direction);
        shapes
            .map(|reference| reference.shape.clone())
            .filter(|name| used.contains(name))
            .collect::<BTreeSet<_>>()
    };
    for name in names(|operation| operation.input.as_ref()) {
        emit_input(&mut out, model, &name)?;
    }
    for name in names(|operation| operation.output.as_ref()) {
        emit_output(&mut out, model, &name)?;
    }
    Ok(out)
}

/// Returns the members of a shape that become Rust fields. Event stream members are left out,
/// because handwritten code encodes them.
fn members<'a>(model: &'a ModelFile, shape: &'a Shape) -> Vec<(&'a str, &'a Member, &'a Shape)> {
    let members = shape.members.0.iter();
    members
        .filter_map(|(name, member)| {
            let target = model.shapes.get(&member.shape)?;
            (!target.eventstream).then_some((name.as_str(), member, target))
        })
        .collect()
}

/// Returns the member that is the raw body, if the structure has one.
fn blob_payload<'a>(model: &ModelFile, shape: &'a Shape) -> Option<&'a str> {
    let payload = shape.payload.as_deref()?;
    let (_, member) = shape.members.0.iter().find(|(name, _)| name == payload)?;
    (model.shapes.get(&member.shape)?.kind == "blob").then_some(payload)
}

/// Returns the required members of an input structure, whose presence validation guarantees.
fn required<'a>(model: &ModelFile, name: &str, shape: &'a Shape) -> &'a [String] {
    if OPTIONAL.contains(&(&model.metadata.service_id, name)) {
        return &[];
    }
    &shape.required
}

fn emit_structure(
    out: &mut String,
    model: &ModelFile,
    name: &str,
    wire: WireUsage,
) -> anyhow::Result<()> {
    let shape = shape(model, name)?;
    let members = members(model, shape);
    let sensitive = members.iter().any(|(_, _, target)| target.sensitive);
    let required = required(model, name, shape);
    let is_required = |member: &str| wire.input && required.iter().any(|one| one == member);
    let mut derives = vec!["Clone", "Default", "PartialEq"];
    let mut all = members.iter();
    if all.any(|(member, _, target)| is_required(member) && target.kind == "timestamp") {
        derives.retain(|name| *name != "Default");
    }
    if !sensitive {
        derives.push("Debug");
    }
    if wire.input {
        derives.push("Deserialize");
    }
    if wire.output {
        derives.push("Serialize");
    }
    write!(
        out,
        "#[derive({})]\n#[serde(rename_all = \"{}\")]\npub struct {name} {{\n",
        derives.join(", "),
        wire.case.rule()
    )?;
    let payload = blob_payload(model, shape);
    for (member_name, member, _) in &members {
        let field = field(member_name);
        let mut attributes = Vec::new();
        let mut rust = rust_type(model, &member.shape)?;
        if rust == name {
            // A recursive structure must be boxed to have a finite size.
            rust = format!("Box<{rust}>");
        }
        if payload == Some(*member_name) {
            attributes.push("skip".to_owned());
            rust = "Bytes".to_owned();
        } else {
            if wire.case.apply(&field) != *member_name {
                attributes.push(format!("rename = \"{member_name}\""));
            }
            if wire.output && is_required(member_name) {
                // Give the field a default, because an earlier release may have stored the
                // structure without this member.
                attributes.push("default".to_owned());
            } else if wire.output {
                attributes.push("skip_serializing_if = \"Option::is_none\"".to_owned());
            }
        }
        if !attributes.is_empty() {
            writeln!(out, "#[serde({})]", attributes.join(", "))?;
        }
        if !is_required(member_name) {
            rust = format!("Option<{rust}>");
        }
        writeln!(out, "pub {field}: {rust},")?;
    }
    out.push_str("}\n\n");
    if sensitive {
        emit_debug(out, name, &members, is_required)?;
    }
    if let ("Tag", [key, value]) = (name, members.as_slice()) {
        emit_pair(out, [key.0, value.0], is_required)?;
    }
    Ok(())
}

/// Generates the conversion of a tag structure to its key and value, for `hearth_kit::TagRules`.
fn emit_pair(
    out: &mut String,
    members: [&str; 2],
    is_required: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    let [key, value] = members.map(|member| {
        if is_required(member) {
            return format!("tag.{}", field(member));
        }
        format!("tag.{}.unwrap_or_default()", field(member))
    });
    Ok(writeln!(
        out,
        "impl From<Tag> for (String, String) {{ fn from(tag: Tag) -> Self {{ ({key}, {value}) }} }}\n"
    )?)
}

fn emit_debug(
    out: &mut String,
    name: &str,
    members: &[(&str, &Member, &Shape)],
    is_required: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    write!(
        out,
        "impl fmt::Debug for {name} {{\n\
         fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {{\n\
         formatter.debug_struct(\"{name}\")"
    )?;
    for (member_name, _, target) in members {
        let field = field(member_name);
        if target.sensitive && is_required(member_name) {
            write!(out, ".field(\"{field}\", &RedactedMember(true))")?;
        } else if target.sensitive {
            write!(
                out,
                ".field(\"{field}\", &RedactedMember(self.{field}.is_some()))"
            )?;
        } else {
            write!(out, ".field(\"{field}\", &self.{field})")?;
        }
    }
    out.push_str(".finish()\n}\n}\n\n");
    Ok(())
}

fn emit_input(out: &mut String, model: &ModelFile, name: &str) -> anyhow::Result<()> {
    write!(
        out,
        "impl Input for {name} {{ const SHAPE: &'static str = \"{name}\";"
    )?;
    let shape = shape(model, name)?;
    if let Some(payload) = blob_payload(model, shape) {
        let mut value = "Some(payload)";
        if shape.required.iter().any(|member| member == payload) {
            value = "payload";
        }
        write!(
            out,
            "fn set_payload(&mut self, payload: Bytes) {{ self.{} = {value}; }}",
            field(payload)
        )?;
    }
    out.push_str("}\n");
    Ok(())
}

fn emit_output(out: &mut String, model: &ModelFile, name: &str) -> anyhow::Result<()> {
    write!(
        out,
        "impl Output for {name} {{ const SHAPE: &'static str = \"{name}\";"
    )?;
    if let Some(payload) = blob_payload(model, shape(model, name)?) {
        write!(
            out,
            "fn payload(&self) -> Option<Bytes> {{ self.{}.clone() }}",
            field(payload)
        )?;
    }
    out.push_str("}\n");
    Ok(())
}

fn rust_type(model: &ModelFile, name: &str) -> anyhow::Result<String> {
    let shape = shape(model, name)?;
    let element = |reference: &Option<ShapeReference>| {
        let reference = reference.as_ref().context("a collection has an element")?;
        rust_type(model, &reference.shape)
    };
    Ok(match shape.kind.as_str() {
        "structure" => name.to_owned(),
        "list" => format!("Vec<{}>", element(&shape.member)?),
        "map" if is_attribute_value(model, &element(&shape.value)?) => "Item".to_owned(),
        "map" => format!("BTreeMap<String, {}>", element(&shape.value)?),
        "string" => "String".to_owned(),
        "integer" => "i32".to_owned(),
        "long" => "i64".to_owned(),
        "double" | "float" => "f64".to_owned(),
        "boolean" => "bool".to_owned(),
        "blob" => "Blob".to_owned(),
        "timestamp" => "Timestamp".to_owned(),
        other => bail!("unknown kind of shape: {other}"),
    })
}

fn shape<'a>(model: &'a ModelFile, name: &str) -> anyhow::Result<&'a Shape> {
    let shape = model.shapes.get(name);
    shape.with_context(|| format!("the model has no shape {name}"))
}
