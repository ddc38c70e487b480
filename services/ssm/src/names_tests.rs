//! Table-driven tests of names, references and paths.

use crate::model::codes;
use hearth_core::ids::AccountId;

use super::*;

const ARN: &str = "arn:aws:ssm:us-east-1:123456789012:parameter";

fn with_scope<T>(run: impl FnOnce(ArnScope<'_>) -> T) -> T {
    let account: AccountId = "123456789012".parse().unwrap();
    run(ArnScope {
        region: "us-east-1",
        account: &account,
    })
}

/// Returns the display name, or the code and message of the error.
fn created(text: &str) -> Result<String, (hearth_kit::ErrorCode, String)> {
    let name = with_scope(|scope| ParameterName::new(scope, text));
    name.map(|name| name.display_name().to_owned())
        .map_err(|error| (error.code(), error.message().to_owned()))
}

#[test]
fn names_of_new_parameters_follow_the_rules_of_aws() {
    for (text, shown) in [
        ("a", "a"),
        ("/a", "a"),
        ("  /a.b-c_D/e9  ", "/a.b-c_D/e9"),
        ("/a/aws/ssm", "/a/aws/ssm"),
    ] {
        assert_eq!(created(text).unwrap(), shown);
    }
    let prefixed = "Parameter name: can't be prefixed with \"aws\" or \"ssm\" (case-insensitive).";
    let invalid = codes::VALIDATION;
    for (text, code, message) in [
        ("a b", invalid, MALFORMED),
        ("a$b", invalid, MALFORMED),
        ("a:1", invalid, MALFORMED),
        ("", invalid, MALFORMED),
        ("/", invalid, MALFORMED),
        ("/a//b", invalid, MALFORMED),
        ("/ssm/x", invalid, MALFORMED),
        ("/a/b/", invalid, "Parameter name must not end with slash."),
        (
            "a/b",
            invalid,
            "Parameter name must be a fully qualified name.",
        ),
        ("awsome", invalid, prefixed),
        ("/SSMx", invalid, prefixed),
        (
            "/aws/x",
            codes::ACCESS_DENIED,
            "No access to reserved parameter name: aws/x.",
        ),
        (
            "/1/2/3/4/5/6/7/8/9/10/11/12/13/14/15/16/name",
            codes::HIERARCHY_LEVEL_LIMIT_EXCEEDED,
            "Depth of the tree cannot exceed 15",
        ),
    ] {
        assert_eq!(created(text), Err((code, message.to_owned())), "{text}");
    }
    assert!(created("/1/2/3/4/5/6/7/8/9/10/11/12/13/14/15/name").is_ok());
    let longest = "a".repeat(ARN_MAX - ARN.len() - 1);
    assert!(created(&longest).is_ok());
    assert!(created(&format!("{longest}a")).is_err());
}

#[test]
fn references_are_names_or_arns_with_a_version_or_a_label() {
    let label = || VersionSelector::Label("live".to_owned());
    for (text, document, spelling, selector) in [
        ("a", "/a", "a", VersionSelector::Latest),
        ("/a", "/a", "/a", VersionSelector::Latest),
        (" /a/b:12 ", "/a/b", "/a/b", VersionSelector::Number(12)),
        ("a:live", "/a", "a", label()),
        (&format!("{ARN}/a"), "/a", "a", VersionSelector::Latest),
        (&format!("{ARN}/a/b:live"), "/a/b", "/a/b", label()),
    ] {
        let reference = with_scope(|scope| ParameterRef::new(scope, text)).unwrap();
        let expected = ParameterRef {
            name: ParameterName::stored(document),
            spelling: spelling.to_owned(),
            selector,
        };
        assert_eq!(reference, expected, "{text}");
    }
    let (region, account) = (
        ARN.replace("us-east-1", "eu-west-1"),
        ARN.replace("123456789012", "210987654321"),
    );
    for (text, expected) in [
        ("a/b", "Parameter name: can't"),
        ("/a//b", "Parameter name: can't"),
        ("/a/", "Parameter name: can't"),
        ("", "Parameter name: can't"),
        ("é", "Parameter name: can't"),
        ("arn:aws:ssm", "Parameter name: can't"),
        ("a:1:2", "Invalid parameter name."),
        ("a:", "Invalid parameter name."),
        (&format!("{region}/a"), "Incorrect region in: arn:aws:"),
        (&format!("{account}/a"), "No resource-based policy"),
        (
            &ARN.replace("parameter", "document/a"),
            "Incorrect resource type document in: ",
        ),
    ] {
        let rejected = with_scope(|scope| ParameterRef::new(scope, text)).unwrap_err();
        assert!(
            rejected.message().starts_with(expected),
            "{text}: {rejected}"
        );
    }
    assert!(with_scope(|scope| ParameterRef::parse_unversioned(scope, "/a")).is_ok());
    assert!(with_scope(|scope| ParameterRef::parse_unversioned(scope, "/a:1")).is_err());
}

#[test]
fn paths_have_the_names_below_them() {
    for (path, document, directly, at_any_depth) in [
        ("/", "/a", true, true),
        ("/", "/a/b", false, true),
        ("/a", "/a", false, false),
        ("/a", "/a/b", true, true),
        ("/a/", "/a/b/c", false, true),
        ("/a", "/ab/c", false, false),
    ] {
        let path = ParameterPath::new(path).unwrap();
        assert_eq!(
            path.contains(document, false),
            directly,
            "{path:?} {document}"
        );
        assert_eq!(
            path.contains(document, true),
            at_any_depth,
            "{path:?} {document}"
        );
        assert!(document.starts_with(path.prefix()) || !at_any_depth);
    }
    for text in ["", "a", "a/b", "//", "/a//", "/a//b", "/a b", "/é"] {
        assert_eq!(
            ParameterPath::new(text).unwrap_err().message(),
            MALFORMED_PATH,
            "{text}"
        );
    }
}

#[test]
fn arns_have_one_slash_before_the_name() {
    with_scope(|scope| {
        assert_eq!(
            ParameterName::new(scope, "a").unwrap().arn(scope),
            format!("{ARN}/a")
        );
        assert_eq!(
            ParameterName::new(scope, "/a/b").unwrap().arn(scope),
            format!("{ARN}/a/b")
        );
    });
}
