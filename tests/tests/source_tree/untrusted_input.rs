//! Code that handles requests parses JSON and YAML and compiles regular expressions only through
//! `hearth-bounded`, which limits memory, depth and work.

use std::path::Path;

/// The folders whose code reads the input of tenants and clients.
const FOLDERS: [&str; 5] = [
    "crates/traces/src",
    "crates/kit/src",
    "crates/aws-protocol/src",
    "crates/core/src",
    "services",
];

/// The entry points of libraries that have no limits of their own.
const UNBOUNDED: [&str; 9] = [
    "serde_json::from_str",
    "serde_json::from_slice",
    "serde_json::Deserializer",
    "ciborium::from_reader",
    "serde_saphyr::from_",
    "saphyr_parser",
    "RegexBuilder",
    "use regex::",
    "fancy_regex",
];

/// The serde target types that may be parsed without limits, because parsing them allocates
/// nothing.
const UNALLOCATED: [&str; 2] = ["IgnoredAny>", "RawValue>"];

/// The files that may call the libraries, each with the reason.
const EXEMPT: [(&str, &str); 24] = [
    (
        "services/dynamodb/src/decode.rs",
        "a parser with its own limits",
    ),
    ("services/dynamodb/src/value.rs", "a stored item"),
    ("crates/aws-protocol/src/model/read.rs", "AWS's models"),
    (
        "crates/aws-protocol/src/pattern.rs",
        "the patterns of AWS's models",
    ),
    (
        "crates/aws-protocol/src/proxy/reply.rs",
        "one member, or a string",
    ),
    ("crates/aws-protocol/src/wire.rs", "the output of a handler"),
    ("crates/core/src/logs/level.rs", "one member"),
    ("crates/core/src/messages/index.rs", "a stored record"),
    ("services/lambda/src/mapping/delivery.rs", "raw values"),
    (
        "services/lambda/src/mapping/stream/outcome.rs",
        "a raw value",
    ),
    (
        "services/lambda/src/mapping/stream/record.rs",
        "the key and the position of a change",
    ),
    ("services/pipes/src/events.rs", "raw values"),
    (
        "services/lambda/src/mapping/stream/tumbling.rs",
        "a raw value",
    ),
    (
        "services/storage/src/dynamodb/idempotency.rs",
        "the digest of a decoded request",
    ),
    ("services/storage/src/store/value.rs", "a stored document"),
    (
        "services/storage-proxy/src/document.rs",
        "a parser with its own limits",
    ),
    (
        "services/storage-proxy/src/namespace.rs",
        "a server's response, within the memory budget",
    ),
    ("crates/core/src/policy/keys.rs", "AWS's actions"),
    ("crates/core/src/store/document.rs", "a stored document"),
    ("crates/kit/src/cloudformation/mod.rs", "AWS's types"),
    (
        "crates/kit/src/cloudformation/placeholder.rs",
        "AWS's types",
    ),
    (
        "services/cloudwatch/src/store.rs",
        "the response of a worker",
    ),
    ("crates/kit/src/secret_members.rs", "a stored document"),
    ("crates/kit/src/durable/content.rs", "a stored history"),
];

fn find_calls(root: &Path, path: &Path, found: &mut Vec<String>) {
    let name = path.strip_prefix(root).unwrap().display().to_string();
    let is_test = name.ends_with("tests") || name.ends_with("tests.rs");
    if is_test || EXEMPT.iter().any(|(file, _)| *file == name) {
        return;
    }
    if path.is_dir() {
        for entry in std::fs::read_dir(path).unwrap() {
            find_calls(root, &entry.unwrap().path(), found);
        }
    } else if name.ends_with(".rs") {
        let text = std::fs::read_to_string(path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let calls = code.lines().enumerate().filter(|(_, line)| {
            let has = |words: &[&str]| words.iter().any(|word| line.contains(word));
            has(&UNBOUNDED) && !has(&UNALLOCATED)
        });
        found.extend(calls.map(|(at, line)| format!("{name}:{}: {}", at + 1, line.trim())));
    }
}

#[test]
fn parsers_are_called_through_the_bounded_crate() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut found = Vec::new();
    for folder in FOLDERS {
        find_calls(root, &root.join(folder), &mut found);
    }
    let found = found.join("\n");
    assert!(
        found.is_empty(),
        "use hearth_core::json or hearth_core::bounded:\n{found}"
    );
}
