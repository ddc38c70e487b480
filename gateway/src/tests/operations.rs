//! The list of operations in `docs/services/api.md`, which is generated from the table of services.

use std::path::Path;

use crate::services::ServiceRegistry;

const BEGIN: &str = "<!-- operations: written by `make fix` -->\n";
const END: &str = "<!-- /operations -->";

/// Returns the list: a section for each service.
fn list() -> String {
    let mut text = String::new();
    let services = ServiceRegistry::all();
    let services = services.each();
    // A service without operations has no clients, and `hearth` is not an AWS service.
    for service in services
        .filter(|service| !service.model.operations.is_empty() && service.model.name != "hearth")
    {
        let (model, done) = (service.model, service.operations());
        let mut done: Vec<&str> = done.collect();
        done.sort_unstable();
        let (count, all) = (done.len(), model.operations.len());
        text.push_str(&format!("\n## {}\n\n", model.name));
        text.push_str(&format!("{count} of {all} operations work:\n`"));
        text.push_str(&done.join("`,\n`"));
        text.push_str("`.\n");
        for (reason, operations) in service.reasons() {
            let operations = operations.join("`,\n`");
            text.push_str(&format!("\nMissing, because {reason}:\n`{operations}`.\n"));
        }
    }
    text
}

/// Compares a section of a documentation page with its source, or writes it.
fn check(page: &str, begin: &str, end: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs")
        .join(page);
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(begin).unwrap();
    let (_, after) = rest.split_once(end).unwrap();
    let expected = format!("{before}{begin}{expected}\n{end}{after}");
    if std::env::var_os("HEARTH_WRITE").is_some() {
        std::fs::write(&path, &expected).unwrap();
        return;
    }
    assert!(
        text == expected,
        "docs/{page} has another list: run `make fix`"
    );
}

#[test]
fn pages_have_the_operations_and_the_resource_types_that_work() {
    check("services/api.md", BEGIN, END, &list());
    let services = crate::services::ServiceRegistry::all();
    let types: Vec<String> = services
        .resource_types
        .names()
        .map(|name| format!("- `{name}`"))
        .collect();
    let (begin, end) = (
        "<!-- resource types: written by `make fix` -->\n",
        "<!-- /resource types -->",
    );
    check(
        "start/applications.md",
        begin,
        end,
        &format!("\n{}\n", types.join("\n")),
    );
}
