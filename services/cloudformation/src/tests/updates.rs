//! Updates, rollbacks and deletions that must not lose data.

use futures::executor::block_on;
use hearth_kit::Context;
use serde_json::{Value, json};

use crate::functions::text;
use crate::tests::{call, parameter, platform, settle};

/// Creates or updates a stack. Returns its status, or the message that rejects the request.
async fn deploy(cx: &Context, name: &str, template: &Value) -> String {
    let stack = json!({ "StackName": name });
    let exists = cx
        .call("cloudformation", "DescribeStacks", stack)
        .await
        .is_ok();
    let operation = if exists { "UpdateStack" } else { "CreateStack" };
    let input = json!({ "StackName": name, "TemplateBody": template.to_string() });
    match cx.call("cloudformation", operation, input).await {
        Ok(_) => settle(cx, name).await,
        Err(failure) => failure.message,
    }
}

async fn reasons(cx: &Context, name: &str) -> String {
    let events = call(cx, "DescribeStackEvents", json!({ "StackName": name })).await;
    let events = events["StackEvents"].as_array().unwrap().iter();
    events
        .map(|event| text(&event["ResourceStatusReason"]))
        .collect()
}

fn named(name: impl Into<Value>, value: impl Into<Value>) -> Value {
    json!({ "Type": "AWS::SSM::Parameter", "Properties": { "Name": name.into(), "Type": "String", "Value": value.into() } })
}

fn broken(after: &str) -> Value {
    json!({ "Type": "AWS::SSM::Parameter", "DependsOn": after, "Properties": { "Type": "Wrong", "Value": "x" } })
}

#[test]
fn conditional_policies_are_evaluated() {
    for (stage, is_retained) in [("prod", true), ("test", false)] {
        block_on(async {
            let (_, cx) = platform();
            let template = |name: &str| {
                let mut resource = named(name, "v");
                resource["DeletionPolicy"] = json!({ "Fn::If": ["Prod", "Retain", "Delete"] });
                resource["UpdateReplacePolicy"] =
                    json!({ "Fn::FindInMap": ["Policy", stage, "Old"] });
                json!({
                    "Conditions": { "Prod": { "Fn::Equals": [stage, "prod"] } },
                    "Mappings": { "Policy": { "prod": { "Old": "Retain" }, "test": { "Old": "Delete" } } },
                    "Resources": { "P": resource },
                })
            };
            assert_eq!(deploy(&cx, "s", &template("old")).await, "CREATE_COMPLETE");
            assert_eq!(deploy(&cx, "s", &template("new")).await, "UPDATE_COMPLETE");
            call(&cx, "DeleteStack", json!({ "StackName": "s" })).await;
            assert_eq!(settle(&cx, "s").await, "GONE");
            for name in ["old", "new"] {
                assert_eq!(
                    parameter(&cx, name).await.is_some(),
                    is_retained,
                    "{stage} {name}"
                );
            }
        });
    }
}

/// Edits to a valid template: the location, the member, its value and a part of the error.
const INVALID: &str = r#"[
    ["/Resources/P", "DeletionPolicy", "retain", "Unrecognized DeletionPolicy"],
    ["/Resources/P", "DeletionPolicy", ["Retain"], "Unrecognized DeletionPolicy"],
    ["/Resources/P", "DeletionPolicy", "Snapshot", "does not support deletion policy"],
    ["/Resources/P", "UpdateReplacePolicy", true, "Unrecognized UpdateReplacePolicy"],
    ["/Resources/P", "DeletePolicy", "Retain", "Invalid template resource property"],
    ["/Resources/P", "Condition", {"Ref": "A"}, "must be a string"],
    ["/Resources/P", "DependsOn", {"Ref": "A"}, "DependsOn must be"],
    ["/Resources/P", "Type", "AWS::ApiGatewayV2::Api", "Update of resource type is not permitted"],
    ["/Conditions", "C", {"Ref": "A"}, "can only be boolean operations"],
    ["/Conditions", "C", {"Fn::Not": "x"}, "requires a list"],
    ["/Parameters/A", "Type", "Text", "Unrecognized parameter type"],
    ["/Parameters/A", "NoEcho", "hidden", "property 'NoEcho'"],
    ["/Parameters/A", "AllowedValue", ["b"], "property 'AllowedValue'"],
    ["", "Rules", {"R": {"Assertions": [{"Assert": {"Fn::Contains": [["a"], "b"]}}]}}, "in rule R"]
]"#;

#[test]
fn declarations_that_are_not_understood_are_rejected() {
    let cases: Vec<(&str, &str, Value, &str)> = serde_json::from_str(INVALID).unwrap();
    for (pointer, member, value, expected) in cases {
        block_on(async {
            let (_, cx) = platform();
            let mut template = json!({
                "Conditions": { "C": { "Fn::Equals": [1, 1] } },
                "Parameters": { "A": { "Type": "String", "Default": "a" } },
                "Resources": { "P": named("p", "v") },
            });
            template["Resources"]["P"]["Condition"] = "C".into();
            assert_eq!(deploy(&cx, "s", &template).await, "CREATE_COMPLETE");
            template.pointer_mut(pointer).unwrap()[member] = value;
            let found = deploy(&cx, "s", &template).await;
            assert!(found.contains(expected), "{member}: {found}");
        });
    }
}

#[test]
fn a_rollback_deletes_new_resources_that_are_retained_except_on_create() {
    block_on(async {
        let (_, cx) = platform();
        let mut template = json!({ "Resources": { "A": named("a", "v") } });
        deploy(&cx, "s", &template).await;
        template["Resources"]["B"] = named("b", "v");
        template["Resources"]["B"]["DeletionPolicy"] = "RetainExceptOnCreate".into();
        template["Resources"]["C"] = broken("B");
        assert_eq!(
            deploy(&cx, "s", &template).await,
            "UPDATE_ROLLBACK_COMPLETE"
        );
        assert_eq!(parameter(&cx, "b").await, None);
    });
}

#[test]
fn a_conditional_policy_protects_a_resource() {
    block_on(async {
        let (_, cx) = platform();
        let mut resource = named("p", "v");
        resource["DeletionPolicy"] = json!({ "Fn::If": ["Prod", "Retain", "Delete"] });
        let conditions = json!({ "Prod": { "Fn::Equals": [1, 1] } });
        let template = json!({ "Conditions": conditions, "Resources": { "P": resource } });
        deploy(&cx, "s", &template).await;
        call(&cx, "DeleteStack", json!({ "StackName": "s" })).await;
        assert_eq!(settle(&cx, "s").await, "GONE");
        assert!(parameter(&cx, "p").await.is_some());
    });
}

#[test]
fn a_new_logical_id_with_the_same_name_is_rolled_back() {
    block_on(async {
        let (_, cx) = platform();
        deploy(&cx, "s", &json!({ "Resources": { "A": named("p", "1") } })).await;
        let renamed = json!({ "Resources": { "B": named("p", "2") } });
        assert_eq!(deploy(&cx, "s", &renamed).await, "UPDATE_ROLLBACK_COMPLETE");
        assert!(
            reasons(&cx, "s")
                .await
                .contains("p already exists in stack arn:")
        );
        assert_eq!(parameter(&cx, "p").await.as_deref(), Some("1"));
    });
}

#[test]
fn an_imported_export_can_neither_change_nor_vanish() {
    block_on(async {
        let (_, cx) = platform();
        let exporter = |name: &str, export: &str| {
            json!({
                "Resources": { "P": named(name, "v") },
                "Outputs": { "O": { "Value": { "Ref": "P" }, "Export": { "Name": export } } },
            })
        };
        let importer = |is_used: bool| {
            let import = json!({ "Fn::ImportValue": { "Fn::Join": ["-", ["a", "name"]] } });
            json!({
                "Conditions": { "Used": { "Fn::Equals": [is_used, true] } },
                "Resources": { "Q": named("q", json!({ "Fn::If": ["Used", import, "none"] })) },
            })
        };
        deploy(&cx, "a", &exporter("old", "a-name")).await;
        assert_eq!(deploy(&cx, "b", &importer(true)).await, "CREATE_COMPLETE");
        for (export, verb) in [("a-name", "updated"), ("other", "deleted")] {
            let status = deploy(&cx, "a", &exporter("new", export)).await;
            assert_eq!(status, "UPDATE_ROLLBACK_COMPLETE");
            let reason = format!("Export a-name cannot be {verb} as it is in use by b");
            assert!(reasons(&cx, "a").await.contains(&reason));
            assert!(parameter(&cx, "old").await.is_some() && parameter(&cx, "new").await.is_none());
        }
        let deleted = cx.call("cloudformation", "DeleteStack", json!({ "StackName": "a" }));
        assert!(deleted.await.unwrap_err().message.contains("in use by b"));
        assert_eq!(deploy(&cx, "b", &importer(false)).await, "UPDATE_COMPLETE");
        assert_eq!(
            deploy(&cx, "a", &exporter("new", "a-name")).await,
            "UPDATE_COMPLETE"
        );
    });
}
