//! The part of botocore's model that Hearth keeps, and its file.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, ensure};
use flate2::read::GzDecoder;
use hearth_aws_protocol::model::source::{ModelFile, Operation, ShapeReference};

/// The names of the operations that Hearth implements.
pub(crate) type OperationNames = BTreeSet<String>;

pub(crate) fn load(path: &Path) -> anyhow::Result<ModelFile> {
    let file = File::open(path).with_context(|| format!("open {}", path.display()))?;
    serde_json::from_reader(std::io::BufReader::new(GzDecoder::new(file)))
        .with_context(|| format!("parse {}", path.display()))
}

/// Returns the operations that Hearth implements, which are those whose members are present in the
/// model file.
pub(crate) fn implemented_operations(model: &ModelFile) -> OperationNames {
    let all = model.operations.iter();
    let has_members =
        |operation: &Operation| operation.input.is_some() || operation.output.is_some();
    all.filter(|(_, operation)| has_members(operation))
        .map(|(name, _)| name.clone())
        .collect()
}

/// Removes the members of all operations except the wanted ones, and the shapes that nothing uses.
pub(crate) fn retain_operations(
    model: &mut ModelFile,
    expected: &OperationNames,
) -> anyhow::Result<()> {
    let unknown: Vec<_> = expected
        .iter()
        .filter(|name| !model.operations.contains_key(*name))
        .collect();
    ensure!(unknown.is_empty(), "the model has no {unknown:?}");
    for (name, operation) in &mut model.operations {
        if !expected.contains(name) {
            operation.input = None;
            operation.output = None;
            operation.errors.clear();
        }
    }
    let errors = model
        .operations
        .values()
        .flat_map(|operation| &operation.errors);
    let errors: BTreeSet<String> = errors.map(|error| error.shape.clone()).collect();
    let used = reachable(model, |_| true);
    model
        .shapes
        .retain(|name, _| used.contains(name) || errors.contains(name));
    Ok(())
}

/// Returns the names of all shapes that are used in inputs or outputs.
pub(crate) fn reachable(
    model: &ModelFile,
    is_root: impl Fn(ShapeDirection) -> bool,
) -> BTreeSet<String> {
    let operations = model.operations.values();
    let roots = operations.flat_map(|operation| {
        let of = |reference: &Option<ShapeReference>, root| {
            let reference = reference.as_ref().filter(|_| is_root(root));
            reference.map(|reference| reference.shape.clone())
        };
        [
            of(&operation.input, ShapeDirection::Input),
            of(&operation.output, ShapeDirection::Output),
        ]
    });
    with_parts(model, roots.flatten().collect())
}

/// Returns the names of these shapes and of all shapes inside them.
pub(crate) fn with_parts(model: &ModelFile, mut open: Vec<String>) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    while let Some(name) = open.pop() {
        let Some(shape) = model.shapes.get(&name) else {
            continue;
        };
        if !seen.insert(name) {
            continue;
        }
        let parts = [&shape.member, &shape.key, &shape.value];
        open.extend(parts.into_iter().flatten().map(|part| part.shape.clone()));
        open.extend(
            shape
                .members
                .0
                .iter()
                .map(|(_, member)| member.shape.clone()),
        );
    }
    seen
}

/// The direction of a structure: input or output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShapeDirection {
    Input,
    Output,
}

/// Returns the text of a model's file: a line for each operation and each shape.
pub(crate) fn text(mut model: ModelFile) -> anyhow::Result<String> {
    // Error shapes are left out of the model file, because they are emitted as Rust code instead.
    model.shapes.retain(|_, shape| !shape.exception);
    let mut out = format!(
        "{{\n\"metadata\": {},\n",
        serde_json::to_string(&model.metadata)?
    );
    let operations = lines(model.operations.iter())?;
    let shapes = lines(model.shapes.iter())?;
    write!(
        out,
        "\"operations\": {{\n{operations}\n}},\n\"shapes\": {{\n{shapes}\n}}\n}}\n"
    )?;
    Ok(out)
}

fn lines<'a, T: serde::Serialize + 'a>(
    entries: impl Iterator<Item = (&'a String, &'a T)>,
) -> anyhow::Result<String> {
    let lines = entries.map(|(name, value)| {
        Ok(format!(
            "{}: {}",
            serde_json::to_string(name)?,
            serde_json::to_string(value)?
        ))
    });
    Ok(lines.collect::<anyhow::Result<Vec<_>>>()?.join(",\n"))
}
