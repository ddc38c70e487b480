//! Checks that a struct has at most 12 fields. Structs for configuration options or for the records
//! of a data format may have more.

#[cfg(test)]
mod types {
    use std::path::Path;

    const FIELDS_MAX: usize = 12;

    /// The structs that may exceed the limit, each with the reason.
    const LARGER: &[(&str, &str)] = &[
        ("ExecutionRecord", "a stored document"),
        ("Function", "a stored document"),
        (
            "FunctionConfig",
            "the options of a function, as AWS has them",
        ),
        ("LoopInfo", "a struct of the kernel"),
        ("NodeSummary", "the JSON of `hearth nodes --json`"),
        ("Operation", "a stored document"),
        ("Recipe", "the options of a runtime pack"),
        ("SandboxSpec", "the options of a sandbox"),
        ("Shape", "a part of AWS's models"),
        ("StartRequest", "the message with the options of a sandbox"),
    ];

    /// Returns the structs of a file in rustfmt's format, each with the number of its named fields.
    fn structs(text: &str) -> Vec<(&str, usize)> {
        let mut found: Vec<(&str, usize)> = Vec::new();
        let mut within: Option<usize> = None;
        for line in text.lines() {
            let code = line.trim_start();
            let indent = line.len() - code.len();
            let item = code.split_once("struct ").filter(|(before, rest)| {
                rest.ends_with('{') && (before.is_empty() || before.starts_with("pub"))
            });
            if let Some((_, rest)) = item {
                let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_');
                found.push((name.into_iter().next().unwrap_or_default(), 0));
                within = Some(indent);
            } else if within == Some(indent) && code.starts_with('}') {
                within = None;
            } else if within.is_some_and(|of| indent == of + 4)
                && !code.starts_with("//")
                && !code.starts_with('#')
                && code.contains(": ")
            {
                found.last_mut().unwrap().1 += 1;
            }
        }
        found
    }

    #[test]
    fn fields_are_counted() {
        let text = "pub(crate) struct A<T> {\n    /// a: b\n    #[serde(x = \": \")]\n    pub a: T,\n    b: Vec<\n        u: u\n    >,\n}\n\
                    struct B(u8);\nlet x = Y {\n    a: 1,\n};\n    struct C {\n        a: u8,\n    }\n";
        assert_eq!(structs(text), [("A", 2), ("C", 1)]);
    }

    fn count(dir: &Path, larger: &mut Vec<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                // A crate within a crate is counted separately.
                if !path.join("Cargo.toml").exists() && !path.ends_with("target") {
                    count(&path, larger);
                }
            } else if path.extension().is_some_and(|e| e == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                if text.lines().take(5).any(|line| line.contains("@generated")) {
                    continue;
                }
                let is_options = |name: &str| {
                    let is_known = LARGER.iter().any(|(known, _)| *known == name);
                    is_known || name.ends_with("Options") || name.ends_with("Args")
                };
                let large = structs(&text).into_iter();
                let large =
                    large.filter(|(name, fields)| *fields > FIELDS_MAX && !is_options(name));
                larger.extend(large.map(|(name, n)| format!("{}: {name} has {n}", path.display())));
            }
        }
    }

    #[test]
    fn types_have_at_most_12_fields() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let manifest: toml::Table = std::fs::read_to_string(root.join("Cargo.toml"))
            .unwrap()
            .parse()
            .unwrap();
        let members = manifest["workspace"]["members"].as_array().unwrap();
        let mut folders: Vec<String> = Vec::new();
        for member in members.iter().map(|member| member.as_str().unwrap()) {
            match member.strip_suffix("/*") {
                None => folders.push(member.to_owned()),
                Some(parent) => folders.extend(
                    std::fs::read_dir(root.join(parent))
                        .unwrap()
                        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
                        .map(|name| format!("{parent}/{name}")),
                ),
            }
        }
        let mut larger = Vec::new();
        for folder in folders {
            count(&root.join(&folder), &mut larger);
        }
        let list = larger.join("\n");
        assert!(larger.is_empty(), "more than {FIELDS_MAX} fields:\n{list}");
    }
}
