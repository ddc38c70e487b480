//! Tests that run on the API models of all services. They discover the model files, so that a new
//! service is covered automatically.

mod constraints;
mod samples;

use std::path::Path;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::model::Model;
use crate::shape::ShapeKind;
use crate::wire::{InputMembers, Route};

/// Returns the model of each service, with the name of its folder.
fn models() -> Vec<(String, Model)> {
    let services = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../services");
    let mut found = Vec::new();
    for folder in std::fs::read_dir(services).unwrap() {
        let folder = folder.unwrap();
        if let Ok(text) = std::fs::read_to_string(folder.path().join("model.json")) {
            let name = folder.file_name().into_string().unwrap();
            found.push((name, Model::read(&text)));
        }
    }
    assert!(found.len() > 5, "the test looks in the wrong place");
    found
}

/// Returns the model of one service.
pub(crate) fn model(service: &str) -> Model {
    let mut models = models().into_iter();
    models.find(|(name, _)| name == service).unwrap().1
}

#[test]
fn operations_and_shapes_are_found_by_name() {
    for (_, model) in models() {
        for operation in model.operations {
            assert!(std::ptr::eq(
                model.operation(operation.name).unwrap(),
                operation
            ));
        }
        for shape in model.shapes {
            assert!(std::ptr::eq(model.shape(shape.name).unwrap(), *shape));
        }
    }
}

/// Undeclared members must be dropped, because authorization derives a request's resource from its
/// members and could be misled by them.
#[test]
fn members_that_an_operation_lacks_are_dropped() {
    let sqs = model("sqs");
    let operation = sqs.operation("CreateQueue").unwrap();
    let provided = json!({"QueueName": "a", "QueueUrl": "http://h/123456789012/b"});
    let body = Bytes::from(provided.to_string());
    let route = Route {
        operation,
        labels: Vec::new(),
    };
    let (parts, ()) = http::Request::new(()).into_parts();
    let sent = sqs.members(&route, &parts, &body).unwrap();
    let called = InputMembers::from_internal_call(operation, provided.as_object().unwrap().clone());
    for members in [sent, called] {
        assert_eq!(Value::Object(members.named), json!({"QueueName": "a"}));
    }
}

/// If the regex crate rejected a pattern, the first request that uses it would fail.
#[test]
fn every_pattern_compiles() {
    let mut count = 0;
    for (_, model) in models() {
        for shape in model.shapes {
            if let ShapeKind::String {
                pattern: Some(pattern),
                ..
            } = shape.kind
            {
                pattern.matches("a");
                count += 1;
            }
        }
    }
    assert!(count > 100, "{count}");
}

/// Patterns with look-around are rewritten by hand. The expected results are those of the original
/// patterns in Java.
#[test]
fn rewritten_patterns_match_as_in_java() {
    let models = ["lambda", "pipes", "firehose", "stepfunctions"].map(model);
    let found = |name: &str| models.iter().find_map(|model| model.shape(name)).unwrap();
    let matches = |shape: &str, text: &str| match found(shape).kind {
        ShapeKind::String {
            pattern: Some(pattern),
            ..
        } => pattern.matches(text),
        _ => panic!("{shape} has no pattern"),
    };
    let cases: [(&str, &[&str], &[&str]); 8] = [
        (
            "CharacterRestrictedName",
            &["PROD", "1a", "1.0", "-", "_1"],
            &["", "1", "123", "a b", "a\n"],
        ),
        (
            "EventBridgeEventSource",
            &["a", "aws.x", "$.a[*]", "-!"],
            &["", "!", "a\n"],
        ),
        (
            "ClusterJDBCURL",
            &["jdbc:redshift://a-b.c.redshift.x.com:5439/d"],
            &[
                "jdbc:redshift://-a.redshift.x:1/d",
                "jdbc:redshift://a-.redshift.x:1/d",
            ],
        ),
        (
            "Alias",
            &["a", "1a", "a-1", "_"],
            &["", "1", "123", "a.b", "a\n"],
        ),
        ("S3Bucket", &["a", "a.b", ""], &["a.", ".", "a/b"]),
        (
            "CollectionName",
            &["system", "systemx", "a.b"],
            &["system.", "system.a", "", "a$", "-"],
        ),
        (
            "FunctionUrlQualifier",
            &["PROD", "1x"],
            &["1", "$LATEST", ""],
        ),
        (
            "FunctionUrlFunctionName",
            &["f", "f:PROD", "function:123", "123456789012:f:a"],
            &["f:1", "f:$LATEST", "f:"],
        ),
    ];
    for (shape, good, bad) in cases {
        for text in good {
            assert!(matches(shape, text), "{shape} {text:?}");
        }
        for text in bad {
            assert!(!matches(shape, text), "{shape} {text:?}");
        }
    }
}
