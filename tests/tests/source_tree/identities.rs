//! Services get the permissions for their calls only through the mechanisms in
//! `crates/kit/src/principals.rs`.

use std::path::Path;

/// The source snippets that bypass a permission check, each with the fragments of the file
/// paths in which it is allowed.
const PRIVILEGED: [(&str, &[&str]); 8] = [
    ("Caller::root(", &[]),
    ("Permissions::all(", &[]),
    ("Permissions::from_evaluator(", &[]),
    ("Admission::grant", &[]),
    (
        "WorkKind::Maintenance",
        &[
            // One writer serves the access logs of all accounts.
            "services/apigateway-shared/src/access_log.rs",
            // The management account's bill includes suspended accounts.
            "services/ce/src/lines.rs",
            // A batch that has run is deleted even if its account was suspended meanwhile.
            "services/lambda/src/sources/receiver.rs",
        ],
    ),
    (
        ".resume_as(",
        &[
            // A stack's operation continues as the caller who started it.
            "services/cloudformation/src/work.rs",
            // The transform is installed in the platform's own account.
            "services/cloudformation/src/serverless.rs",
            // A task runs as the role of its `Credentials`, after STS has allowed that.
            "services/stepfunctions/src/integrations/mod.rs",
            // A message move task checks that its caller still has the permissions.
            "services/sqs/src/moves.rs",
            // The export or import of a table uses S3 as the caller who started it.
            "services/storage-proxy/src/transfers/mod.rs",
        ],
    ),
    // Untyped calls are allowed only in CloudFormation resource types, which forward a
    // template's properties. Other services call each other with typed requests.
    (".call(\"", &["/cloudformation", "/storage-resources/"]),
    // The IAM policy simulator uses the identity only to read a principal's condition keys, and
    // makes no calls with it.
    ("platform.identity(", &["services/iam/src/simulate.rs"]),
];

fn find(root: &Path, path: &Path, found: &mut Vec<String>) {
    let name = path.strip_prefix(root).unwrap().display().to_string();
    if name.ends_with("tests") || name.ends_with("tests.rs") {
        return;
    }
    if path.is_dir() {
        for entry in std::fs::read_dir(path).unwrap() {
            find(root, &entry.unwrap().path(), found);
        }
    } else if name.ends_with(".rs") {
        let text = std::fs::read_to_string(path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let code: String = code.split_whitespace().collect();
        for (expression, files) in PRIVILEGED {
            if code.contains(expression) && !files.iter().any(|file| name.contains(file)) {
                found.push(format!("{name}: {expression}"));
            }
        }
    }
}

#[test]
fn no_service_creates_permissions_by_itself() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut found = Vec::new();
    find(root, &root.join("services"), &mut found);
    assert!(found.is_empty(), "{found:#?}");
}
