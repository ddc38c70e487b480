//! Tests of the functions of templates.

use serde_json::json;

use super::*;

struct FakeResolveContext(Map<String, Value>, OutputBudget);

impl ResolveContext for FakeResolveContext {
    fn reference(&self, name: &str) -> ResolveResult {
        match name {
            "AWS::NoValue" => Ok(None),
            "Names" => Ok(Some(json!(["a", "b"]))),
            "Later" => Err(ResolveError::Waits(name.to_owned())),
            _ => Ok(Some(json!(format!("<{name}>")))),
        }
    }
    fn attribute(&self, resource: &str, attribute: &str) -> Result<Value, ResolveError> {
        Ok(json!(format!("<{resource}.{attribute}>")))
    }
    fn condition(&self, name: &str, _: usize) -> Result<bool, ResolveError> {
        Ok(name == "Yes")
    }
    fn import(&self, name: &str) -> Result<Value, ResolveError> {
        Ok(json!(format!("imported {name}")))
    }
    fn mappings(&self) -> &Map<String, Value> {
        &self.0
    }
    fn output(&self) -> &OutputBudget {
        &self.1
    }
    fn zones(&self) -> Vec<String> {
        vec!["r-a".to_owned()]
    }
}

fn example() -> FakeResolveContext {
    let mappings = json!({"M": {"one": {"two": 2}}});
    FakeResolveContext(
        mappings.as_object().unwrap().clone(),
        OutputBudget::default(),
    )
}

#[test]
fn functions_have_the_documented_values() {
    for (given, expected) in [
        (
            json!({"Fn::Join": ["-", ["a", {"Ref": "P"}, 3]]}),
            json!("a-<P>-3"),
        ),
        (
            json!({"Fn::Sub": "${P} ${R.Arn} ${!x} $ ${AWS::Region}"}),
            json!("<P> <R.Arn> ${x} $ <AWS::Region>"),
        ),
        (
            json!({"Fn::Sub": ["${v}-${P}", {"v": {"Ref": "Q"}}]}),
            json!("<Q>-<P>"),
        ),
        (
            json!({"Fn::Select": ["1", {"Fn::Split": ["/", "a/b"]}]}),
            json!("b"),
        ),
        (json!({"Fn::If": ["Yes", 1, 2]}), json!(1)),
        (
            json!({"a": {"Fn::If": ["No", 1, {"Ref": "AWS::NoValue"}]}, "b": [{"Ref": "AWS::NoValue"}, 1]}),
            json!({"b": [1]}),
        ),
        (json!({"Fn::FindInMap": ["M", "one", "two"]}), json!(2)),
        (
            json!({"Fn::FindInMap": ["M", "x", "two", {"DefaultValue": 7}]}),
            json!(7),
        ),
        (json!({"Fn::Base64": "a"}), json!("YQ==")),
        (json!({"Fn::Length": {"Ref": "Names"}}), json!(2)),
        (
            json!({"Fn::ToJsonString": {"a": {"Ref": "P"}}}),
            json!("{\"a\":\"<P>\"}"),
        ),
        (
            json!({"Fn::ImportValue": {"Fn::Sub": "${P}"}}),
            json!("imported <P>"),
        ),
        (
            json!({"Fn::And": [{"Condition": "Yes"}, {"Fn::Not": [{"Fn::Equals": ["a", "b"]}]}]}),
            json!(true),
        ),
        // `Condition` in a policy is not a function.
        (
            json!({"Condition": {"StringEquals": {"a": "b"}}}),
            json!({"Condition": {"StringEquals": {"a": "b"}}}),
        ),
    ] {
        assert_eq!(
            resolve(&given, &example()).unwrap(),
            Some(expected),
            "{given}"
        );
    }
}

#[test]
fn wrong_arguments_are_named() {
    for given in [
        json!({"Fn::Join": "a"}),
        json!({"Fn::Select": [5, ["a"]]}),
        json!({"Fn::FindInMap": ["M", "x", "y"]}),
        json!({"Fn::Nothing": 1}),
        json!({"Ref": ["a"]}),
        json!({"Fn::GetAtt": "a"}),
    ] {
        let error = resolve(&given, &example()).unwrap_err();
        assert!(
            matches!(error, ResolveError::Wrong(text) if text.starts_with("Template error")),
            "{given}"
        );
    }
    let waits = resolve(&json!([{"Ref": "Later"}]), &example());
    assert_eq!(waits, Err(ResolveError::Waits("Later".to_owned())));
}

#[test]
fn references_are_found_in_all_functions() {
    let value = json!({"a": {"Ref": "A"}, "b": [{"Fn::GetAtt": ["B", "Arn"]}, {"Fn::GetAtt": "C.x.y"}],
        "c": {"Fn::Sub": ["${D.z} ${own} ${!E}", {"own": {"Ref": "F"}}]}});
    let found: Vec<String> = references(&value)
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    assert_eq!(found, ["A", "B", "C", "D", "F"]);
}

#[test]
fn functions_that_multiply_text_end_with_an_error() {
    let nest = |levels, wrap: fn(Value) -> Value| (0..levels).fold(json!("ab"), |one, _| wrap(one));
    for bomb in [
        nest(20, |inner| json!({"Fn::Join": [inner, vec!["a"; 100]]})),
        nest(90, |inner| json!({"Fn::Base64": inner})),
        nest(60, |inner| json!({"Fn::ToJsonString": inner})),
        json!({"Fn::Split": ["", "a".repeat(1_000_000)]}),
    ] {
        let error = resolve(&bomb, &example()).unwrap_err();
        assert!(matches!(error, ResolveError::Wrong(text) if text.ends_with("too large")));
    }
}
