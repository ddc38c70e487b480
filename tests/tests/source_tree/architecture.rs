//! The rules of `ARCHITECTURE.md` that a program can check: the dependencies of crates, the imports
//! of folders, and the places of unsafe code. Each test names its rule.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Each workspace crate by its folder, with the workspace crates that it may depend on.
/// Services are not listed, because they are discovered from their folders.
const MAY_DEPEND_ON: &[(&str, &str)] = &[
    ("crates/bounded", ""),
    ("crates/core", "bounded"),
    ("proto", "core"),
    ("crates/node", "core"),
    ("crates/oci-registry", "core node"),
    ("crates/aws-protocol", "bounded"),
    ("crates/aws-client", "core node aws-protocol kit"),
    ("crates/kit", "core aws-protocol"),
    ("crates/link", "node proto"),
    ("crates/logstore", "core node"),
    ("crates/records", "core"),
    ("crates/traces", "core kit records"),
    ("services/dynamodb", "bounded aws-protocol"),
    ("services/kinesis", "aws-protocol"),
    (
        "services/storage",
        "bounded core node aws-protocol dynamodb kinesis",
    ),
    ("controller", "core proto node logstore"),
    (
        "worker",
        "core proto node link oci-registry logstore records traces",
    ),
    ("crates/routing", "core proto node link kit records"),
    (
        "gateway",
        "core proto node link routing oci-registry aws-protocol aws-client kit records traces api storage",
    ),
    (
        "cli",
        "core proto node aws-client aws-protocol storage controller worker gateway",
    ),
    ("crates/xtask", "aws-protocol"),
];

/// The crates that every service may depend on. The list is short because a service has no code
/// for HTTP, gRPC or the cluster.
const SERVICE_MAY_DEPEND_ON: &str = "core aws-protocol kit";

/// The services that may have additional dependencies:
/// - services whose data is on the workers;
/// - services that encrypt secrets;
/// - KMS and Cognito, which generate keys on blocking threads;
/// - services that write trace segments;
/// - the proxy for storage servers, which streams bodies within the gateway's limits;
/// - the two versions of API Gateway;
/// - Step Functions, whose HTTP tasks use the connections of EventBridge;
/// - Pipes, which uses Lambda's event sources and the targets of event buses.
const MAY_ALSO: &[(&str, &str)] = &[
    ("services/apigateway", "apigateway-shared records traces"),
    ("services/apigatewayv2", "apigateway-shared"),
    ("services/ce", "cloudwatch proto"),
    ("services/cloudcontrol", "cloudformation"),
    ("services/cloudtrail", "logs"),
    ("services/cloudwatch", "logs node proto"),
    ("services/cognito-idp", "node"),
    ("services/ecr", "oci-registry"),
    ("services/events", "traces"),
    ("services/hearth", "logs node organizations records routing"),
    ("services/iam", "node"),
    ("services/kms", "node"),
    (
        "services/lambda",
        "aws-client node oci-registry proto records routing",
    ),
    ("services/lambda-web", "lambda link"),
    ("services/logs", "logstore node proto records routing"),
    ("services/organizations", "iam node"),
    ("services/pipes", "events lambda"),
    ("services/sns", "traces"),
    (
        "services/storage-proxy",
        "aws-client dynamodb kinesis kms node routing s3events storage",
    ),
    ("services/stepfunctions", "events"),
    ("services/sts", "iam node"),
    ("services/xray", "logs records traces"),
];

pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

/// Returns the folders of all our crates, and the crates that each may depend on.
fn crates() -> Vec<(String, &'static str)> {
    let listed = MAY_DEPEND_ON
        .iter()
        .map(|(dir, may)| ((*dir).to_owned(), *may));
    let services = std::fs::read_dir(root().join("services")).unwrap();
    let services = services.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let services = services
        .map(|name| format!("services/{name}"))
        .filter(|dir| MAY_DEPEND_ON.iter().all(|(listed, _)| listed != dir));
    listed
        .chain(services.map(|dir| (dir, SERVICE_MAY_DEPEND_ON)))
        .collect()
}

fn rust_files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && path.file_name().is_none_or(|n| n != "target") {
            rust_files(&path, found);
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path);
        }
    }
}

/// Returns every Rust file of our crates below `dir` with its text, without the generated
/// files.
fn sources(dir: &str) -> BTreeMap<String, String> {
    let mut files = Vec::new();
    rust_files(&root().join(dir), &mut files);
    assert!(
        !files.is_empty(),
        "no Rust file below {dir}: the test looks in the wrong place"
    );
    files
        .into_iter()
        .map(|path| {
            let text = std::fs::read_to_string(&path).unwrap();
            (
                path.strip_prefix(root()).unwrap().display().to_string(),
                text,
            )
        })
        .filter(|(_, text)| {
            !text
                .chars()
                .take(400)
                .collect::<String>()
                .contains("@generated")
        })
        .collect()
}

fn all_sources() -> BTreeMap<String, String> {
    let crates = crates().into_iter().map(|(dir, _)| dir);
    crates
        .chain(["tests".to_owned()])
        .flat_map(|dir| sources(&dir))
        .collect()
}

/// Returns the numbered lines of a file up to its inline test module, without comments. A
/// declaration of a test module in a separate file does not end the code.
fn code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut following = text.lines().skip(1);
    text.lines()
        .take_while(move |line| {
            let is_module = following
                .next()
                .is_some_and(|next| next.contains("mod ") && next.ends_with('{'));
            line.trim() != "#[cfg(test)]" || !is_module
        })
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
        .map(|(n, line)| (n + 1, line))
}

fn offenders(files: &BTreeMap<String, String>, bad: impl Fn(&str) -> bool) -> Vec<String> {
    files
        .iter()
        .flat_map(|(path, text)| {
            code(text)
                .filter(|(_, l)| bad(l))
                .map(move |(n, l)| format!("{path}:{n}: {}", l.trim()))
        })
        .collect()
}

#[test]
fn code_is_looked_at_up_to_the_tests_within_its_file() {
    let text =
        "#[cfg(test)]\nmod tests;\n//\nuse a;\n#[cfg(test)]\npub(crate) mod more {\nuse b;\n}";
    let seen: Vec<_> = code(text).collect();
    let expected = [(1, "#[cfg(test)]"), (2, "mod tests;"), (4, "use a;")];
    assert_eq!(seen, expected);
}

#[test]
fn crates_depend_only_on_those_the_architecture_allows() {
    for (name, allowed) in crates() {
        let manifest: toml::Table = std::fs::read_to_string(root().join(&name).join("Cargo.toml"))
            .unwrap()
            .parse()
            .unwrap();
        let ours: BTreeSet<&str> = manifest["dependencies"]
            .as_table()
            .unwrap()
            .keys()
            .filter_map(|dependency| dependency.strip_prefix("hearth-"))
            .collect();
        let also = MAY_ALSO.iter().find(|(dir, _)| *dir == name);
        let also = also.map_or("", |(_, also)| also);
        let allowed: Vec<_> = allowed.split(' ').chain(also.split(' ')).collect();
        let is_service = |dependency| root().join("services").join(dependency).exists();
        for dependency in ours {
            // A gateway may depend on all services.
            let is_allowed = name == "gateway" && is_service(dependency);
            assert!(
                is_allowed || allowed.contains(&dependency),
                "{name} depends on {dependency}, which it may not"
            );
        }
    }
}

#[test]
fn tests_of_services_and_libraries_do_not_depend_on_roles() {
    let is_below_roles = |dir: &String| dir.starts_with("services/") || dir.starts_with("crates/");
    for dir in crates()
        .into_iter()
        .map(|(dir, _)| dir)
        .filter(is_below_roles)
    {
        let manifest = std::fs::read_to_string(root().join(&dir).join("Cargo.toml")).unwrap();
        for role in ["hearth-controller", "hearth-gateway", "hearth-worker"] {
            assert!(!manifest.contains(role), "{dir} depends on {role}");
        }
    }
}

/// Dependencies point only downwards through the layers: the CLI, the roles, the services, the
/// libraries.
#[test]
fn libraries_depend_only_on_libraries() {
    let crates = BTreeMap::from_iter(crates());
    for entry in std::fs::read_dir(root().join("crates")).unwrap() {
        let dir = format!("crates/{}", entry.unwrap().file_name().display());
        for name in crates[&dir].split_whitespace() {
            let is_library = name == "proto" || root().join("crates").join(name).exists();
            assert!(is_library, "{dir} may use {name}");
        }
    }
}

#[test]
fn rules_are_pure() {
    let banned = [
        "async fn",
        ".await",
        "std::fs",
        "std::net",
        "std::process",
        "std::thread",
        "std::time::Instant",
        "SystemTime",
        "tokio",
        "HashMap",
        "HashSet",
        " rand::",
        "(rand::",
    ];
    let rules = [
        "controller/src/rules",
        "crates/routing/src/rules",
        "worker/src/rules",
        "crates/kit/src/pattern",
        "crates/kit/src/schedule",
        "crates/logstore/src/page",
        "services/dynamodb/src",
        "services/lambda/src/mapping",
        "services/logs/src/pattern",
    ];
    let files = ["crates/core/src"].into_iter().chain(rules);
    let mut files: BTreeMap<_, _> = files.flat_map(sources).collect();
    // Like the tests within a file, these are not part of the rules.
    files.retain(|path, _| !path.ends_with("/tests.rs"));
    let bad = offenders(&files, |line| banned.iter().any(|word| line.contains(word)));
    assert!(
        bad.is_empty(),
        "rules have no IO, async, clock, chance or hash order:\n{}",
        bad.join("\n")
    );
}

#[test]
fn the_replicated_state_imports_only_std_serde_and_core() {
    let mut files = sources("controller/src/state");
    // These files are compiled only for tests.
    files.retain(|path, _| !path.contains("/tests/"));
    // An import path is also allowed if it starts with a module from the same folder.
    let is_own = |path: &str| {
        path.split_once("::").is_some_and(|(module, _)| {
            let (file, folder) = (format!("/{module}.rs"), format!("/{module}/"));
            files
                .keys()
                .any(|known| known.ends_with(&file) || known.contains(&folder))
        })
    };
    let bad = offenders(&files, |line| {
        let Some(path) = line
            .trim()
            .strip_prefix("use ")
            .or_else(|| line.trim().strip_prefix("pub use "))
        else {
            return [
                "tokio",
                "std::time",
                "SystemTime",
                "HashMap",
                ".await",
                "f64",
                "f32",
            ]
            .iter()
            .any(|w| line.contains(w));
        };
        let is_allowed = [
            "std::",
            "serde",
            "hearth_core",
            "super::",
            "crate::state",
            "self::",
            "thiserror",
        ]
        .iter()
        .any(|ok| path.starts_with(ok));
        let is_banned = ["std::fs", "std::net", "std::time", "std::collections::Hash"]
            .iter()
            .any(|no| path.starts_with(no));
        is_banned || !(is_allowed || is_own(path))
    });
    assert!(bad.is_empty(), "apply is pure:\n{}", bad.join("\n"));
}

#[test]
fn unsafe_code_lives_in_one_folder() {
    let files = all_sources();
    let bad: Vec<_> = offenders(&files, |line| {
        let line = line.trim();
        line.contains("unsafe {")
            || line.starts_with("unsafe fn")
            || line.contains(" unsafe fn")
            || line.contains("unsafe impl")
    })
    .into_iter()
    .filter(|place| {
        !place.starts_with("worker/src/sandbox/sys/")
            && !place.starts_with("tests/tests/source_tree/architecture.rs")
    })
    .collect();
    assert!(
        bad.is_empty(),
        "unsafe outside worker/src/sandbox/sys/:\n{}",
        bad.join("\n")
    );
}

#[test]
fn each_file_has_a_module_comment() {
    let mut bad = Vec::new();
    for (path, text) in all_sources() {
        if !text.starts_with("//!") {
            bad.push(format!("{path}: does not open with //!"));
        }
    }
    assert!(bad.is_empty(), "{}", bad.join("\n"));
}

#[test]
fn nothing_is_left_open_and_lints_are_expected_not_allowed() {
    // The first file contains the words that it searches for. The second file has the code that
    // prost generates.
    let exempt = [
        "tests/tests/source_tree/architecture.rs",
        "proto/src/lib.rs",
    ];
    let files: BTreeMap<_, _> = all_sources()
        .into_iter()
        .filter(|(path, _)| !exempt.contains(&path.as_str()))
        .collect();
    let bad = offenders(&files, |line| {
        ["todo!(", "unimplemented!(", "dbg!("]
            .iter()
            .any(|word| line.contains(word))
            || (line.contains("#[allow(") || line.contains("#![allow("))
                && !line.contains("generated")
    });
    assert!(bad.is_empty(), "{}", bad.join("\n"));
}

#[test]
fn openraft_sled_and_fjall_are_named_in_the_raft_folder_alone() {
    let files = all_sources();
    let bad: Vec<_> = offenders(&files, |line| {
        line.contains("openraft::") || line.contains("sled::") || line.contains("fjall::")
    })
    .into_iter()
    .filter(|place| {
        !place.starts_with("controller/src/raft/")
            && !place.starts_with("tests/tests/source_tree/architecture.rs")
    })
    .collect();
    assert!(bad.is_empty(), "{}", bad.join("\n"));
}

/// No suite runs doctests, because rustdoc would expand every crate once more.
#[test]
fn documentation_has_no_rust_examples() {
    let crates = crates().into_iter().map(|(dir, _)| dir);
    for name in crates.chain(["tests".to_owned()]) {
        for (path, text) in sources(&name) {
            let mut fences = text.lines().filter_map(|line| {
                let line = line.trim_start();
                let comment = line
                    .strip_prefix("//!")
                    .or_else(|| line.strip_prefix("///"))?;
                comment.trim_start().strip_prefix("```")
            });
            while let Some(opened) = fences.next() {
                assert_eq!(opened, "text", "{path}: this example is never built");
                fences.next();
            }
        }
    }
}

#[test]
fn grpc_codes_are_mapped_in_one_place() {
    let files: BTreeMap<_, _> = sources("gateway")
        .into_iter()
        .chain(sources("controller/src/api"))
        .collect();
    let bad = offenders(&files, |line| {
        line.contains("ErrorCode::") && line.contains("Code::") && line.contains("tonic::Code")
    });
    assert!(
        bad.is_empty(),
        "proto/src/status.rs is the one map:\n{}",
        bad.join("\n")
    );
}

#[test]
fn the_fixed_top_level_entries_are_there() {
    for entry in [
        "Cargo.toml",
        "proto",
        "controller",
        "worker",
        "gateway",
        "deploy/helm",
        "tests",
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "LICENSE",
        "CHANGELOG.md",
        "Makefile",
        ".ci/run",
        "docs/internals/adr",
        "examples",
        "Cargo.lock",
    ] {
        assert!(root().join(entry).exists(), "{entry} is missing");
    }
}
