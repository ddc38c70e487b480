//! The names that handwritten code uses. A structure of a model gets a Rust type only if code names
//! it or a structure that contains it. Many handlers work on untyped members and need no type.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Context as _;

/// The folders of the crates that can depend on a service.
const DEPENDENTS: [&str; 2] = ["services", "gateway"];

/// Returns the identifiers in the files of a service, and in other files that name its crate.
pub(crate) fn identifiers(root: &Path, service: &str) -> anyhow::Result<BTreeSet<String>> {
    let own_folder = root.join("services").join(service);
    let crate_name = format!("hearth_{}", service.replace('-', "_"));
    let mut found = BTreeSet::new();
    let mut open = Vec::from(DEPENDENTS.map(|folder| root.join(folder)));
    while let Some(path) = open.pop() {
        let context = || format!("read {}", path.display());
        if path.is_dir() {
            for entry in fs::read_dir(&path).with_context(context)? {
                open.push(entry?.path());
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(&path).with_context(context)?;
            let is_user = path.starts_with(&own_folder)
                || (code.contains(&crate_name) && words(&code).any(|word| word == crate_name));
            if is_user && !code.starts_with("// @generated") {
                found.extend(words(&code).map(str::to_owned));
            }
        }
    }
    Ok(found)
}

/// Returns the words outside comment lines. A word keeps its quotes, so `"Tag"` does not name `Tag`.
fn words(code: &str) -> impl Iterator<Item = &str> {
    code.lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '"'))
        .filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_quoted_words_name_no_type() {
        let code = "  /// Comment\nget::<model::Tag>(\"Key\")";
        let found: Vec<&str> = words(code).collect();
        assert_eq!(found, ["get", "model", "Tag", "\"Key\""]);
    }
}
