//! A report of how a service's model changed in a newer botocore, for the developer who upgrades
//! botocore.

use std::collections::BTreeSet;
use std::path::Path;

use hearth_aws_protocol::model::source::{ModelFile, Shape};

/// Prints a line for each operation that was added or removed, and for each shape that changed.
pub(crate) fn print(service: &Path, old: &ModelFile, new: &str) -> anyhow::Result<()> {
    let new: ModelFile = serde_json::from_str(new)?;
    let mut lines = Vec::new();
    let names = |model: &ModelFile| {
        model
            .operations
            .keys()
            .cloned()
            .collect::<BTreeSet<String>>()
    };
    let (before, after) = (names(old), names(&new));
    lines.extend(
        after
            .difference(&before)
            .map(|name| format!("new operation {name}")),
    );
    lines.extend(
        before
            .difference(&after)
            .map(|name| format!("{name} was removed")),
    );
    for (name, shape) in &new.shapes {
        match old.shapes.get(name) {
            None => lines.push(format!("new shape {name}")),
            Some(old) => lines.extend(changed(name, old, shape)?),
        }
    }
    if !lines.is_empty() {
        println!("{}:", service.display());
        lines.iter().for_each(|line| println!("  {line}"));
    }
    Ok(())
}

fn changed(name: &str, old: &Shape, new: &Shape) -> anyhow::Result<Option<String>> {
    if serde_json::to_value(old)? == serde_json::to_value(new)? {
        return Ok(None);
    }
    let had = |member: &str| old.members.0.iter().any(|(name, _)| name == member);
    let members = new.members.0.iter().map(|(name, _)| name.as_str());
    let added = members.filter(|member| !had(member));
    let values = new
        .values
        .iter()
        .filter(|value| !old.values.contains(value));
    let added: Vec<&str> = added.chain(values.map(String::as_str)).collect();
    Ok(Some(if added.is_empty() {
        format!("{name} has other constraints")
    } else {
        format!("{name} has {} too", added.join(", "))
    }))
}
