//! End-to-end stack operations on the in-memory platform, using the real parameter service.

mod leases;
mod resources;
mod updates;

use std::pin::pin;
use std::sync::Arc;

use futures::executor::block_on;
use futures::future::{Either, select};
use hearth_kit::cloudformation::ResourceTypes;
use hearth_kit::{Context, InMemoryPlatform, Service};
use serde_json::{Map, Value, json};

use crate::functions::text;

pub(crate) fn platform() -> (Arc<InMemoryPlatform>, Context) {
    let services = vec![
        crate::service(),
        hearth_ssm::service(),
        hearth_apigatewayv2::service(),
    ];
    let memory = InMemoryPlatform::with_services(1_000_000, services);
    let cx = memory.context(&"123456789012".parse().unwrap());
    (memory, cx)
}

/// Returns the types that the tests of pure rules use.
pub(crate) fn resource_types() -> ResourceTypes {
    let services = [
        crate::service(),
        hearth_ssm::service(),
        hearth_apigatewayv2::service(),
        hearth_sqs::service(),
    ];
    let providers = services.iter().filter_map(Service::provider);
    ResourceTypes::new(providers.chain([&hearth_storage_resources::PROVIDER]))
}

pub(crate) async fn call(cx: &Context, operation: &str, input: Value) -> Map<String, Value> {
    let response = cx.call("cloudformation", operation, input).await;
    response.unwrap_or_else(|failure| panic!("{operation}: {failure}"))
}

/// Lets a gateway work until the stack has no operation, and returns the stack's status. The last
/// event must report that status.
pub(crate) async fn settle(cx: &Context, name: &str) -> String {
    let work = crate::work::work(cx.clone());
    let status = async {
        loop {
            cx.platform
                .wait(std::time::Duration::from_millis(100))
                .await;
            let stacks = cx
                .call(
                    "cloudformation",
                    "DescribeStacks",
                    json!({ "StackName": name }),
                )
                .await;
            let Ok(stacks) = stacks else {
                return "GONE".to_owned();
            };
            let status = text(&stacks["Stacks"][0]["StackStatus"]);
            if !status.ends_with("_IN_PROGRESS") {
                let events = call(cx, "DescribeStackEvents", json!({ "StackName": name })).await;
                let last = &events["StackEvents"][0];
                assert_eq!(last["PhysicalResourceId"], last["StackId"], "{last}");
                assert_eq!(last["ResourceStatus"], status);
                return status;
            }
        }
    };
    match select(work, pin!(status)).await {
        Either::Right((status, _)) => status,
        Either::Left(_) => unreachable!("a gateway never ends"),
    }
}

pub(crate) async fn parameter(cx: &Context, name: &str) -> Option<String> {
    let response = cx
        .call("ssm", "GetParameter", json!({ "Name": name }))
        .await
        .ok()?;
    Some(text(&response["Parameter"]["Value"]))
}

/// Returns a template with two SSM parameters. The value of the second is the name of the first.
fn template(name: &str, value: &str, more: &str) -> String {
    format!(
        "Parameters:\n  Value: {{Type: String, Default: {value}}}\nResources:\n  One:\n    Type: AWS::SSM::Parameter\n    Properties: {{Name: {name}, Type: String, Value: !Ref Value}}\n  Two:\n    Type: AWS::SSM::Parameter\n    Properties: {{Name: two, Type: String, Value: !Sub '${{One}}!'}}\n{more}Outputs:\n  Out: {{Value: !GetAtt One.Value, Export: {{Name: !Sub '${{AWS::StackName}}-out'}}}}\n"
    )
}

#[test]
fn a_stack_is_created_changed_and_deleted() {
    block_on(async {
        let (_, cx) = platform();
        call(
            &cx,
            "CreateStack",
            json!({ "StackName": "s", "TemplateBody": template("one", "1", "") }),
        )
        .await;
        assert_eq!(settle(&cx, "s").await, "CREATE_COMPLETE");
        assert_eq!(parameter(&cx, "one").await.as_deref(), Some("1"));
        assert_eq!(parameter(&cx, "two").await.as_deref(), Some("one!"));
        let stacks = call(&cx, "DescribeStacks", json!({ "StackName": "s" })).await;
        let output = &stacks["Stacks"][0]["Outputs"][0];
        assert_eq!(
            (text(&output["OutputValue"]), text(&output["ExportName"])),
            ("1".to_owned(), "s-out".to_owned())
        );

        // A new name replaces the parameter, and the other resource is updated too.
        call(
            &cx,
            "UpdateStack",
            json!({ "StackName": "s", "TemplateBody": template("uno", "2", "") }),
        )
        .await;
        assert_eq!(settle(&cx, "s").await, "UPDATE_COMPLETE");
        assert_eq!(parameter(&cx, "one").await, None);
        assert_eq!(parameter(&cx, "uno").await.as_deref(), Some("2"));
        assert_eq!(parameter(&cx, "two").await.as_deref(), Some("uno!"));
        let again = json!({ "StackName": "s", "TemplateBody": template("uno", "2", "") });
        let again = cx
            .call("cloudformation", "UpdateStack", again)
            .await
            .unwrap_err();
        assert_eq!(again.message, "No updates are to be performed.");

        let id = text(&stacks["Stacks"][0]["StackId"]);
        call(&cx, "DeleteStack", json!({ "StackName": "s" })).await;
        assert_eq!(settle(&cx, &id).await, "DELETE_COMPLETE");
        assert_eq!(
            (parameter(&cx, "uno").await, parameter(&cx, "two").await),
            (None, None)
        );
        assert_eq!(settle(&cx, "s").await, "GONE");
        let events = call(&cx, "DescribeStackEvents", json!({ "StackName": id })).await;
        assert_eq!(
            text(&events["StackEvents"][0]["ResourceStatus"]),
            "DELETE_COMPLETE"
        );
    });
}

/// A template fragment with an SSM parameter whose type the service rejects.
const BROKEN: &str = "  Three:\n    Type: AWS::SSM::Parameter\n    DependsOn: Two\n    Properties: {Name: three, Type: Wrong, Value: x}\n";

#[test]
fn a_failure_leaves_what_was_there_before() {
    block_on(async {
        let (_, cx) = platform();
        let broken = template("one", "1", BROKEN);
        call(
            &cx,
            "CreateStack",
            json!({ "StackName": "s", "TemplateBody": broken }),
        )
        .await;
        assert_eq!(settle(&cx, "s").await, "ROLLBACK_COMPLETE");
        assert_eq!(
            (parameter(&cx, "one").await, parameter(&cx, "two").await),
            (None, None)
        );

        call(
            &cx,
            "CreateStack",
            json!({ "StackName": "t", "TemplateBody": template("one", "1", "") }),
        )
        .await;
        assert_eq!(settle(&cx, "t").await, "CREATE_COMPLETE");
        let broken = template("uno", "2", BROKEN);
        call(
            &cx,
            "UpdateStack",
            json!({ "StackName": "t", "TemplateBody": broken }),
        )
        .await;
        assert_eq!(settle(&cx, "t").await, "UPDATE_ROLLBACK_COMPLETE");
        assert_eq!(parameter(&cx, "one").await.as_deref(), Some("1"));
        assert_eq!(parameter(&cx, "two").await.as_deref(), Some("one!"));
        assert_eq!(
            (parameter(&cx, "uno").await, parameter(&cx, "three").await),
            (None, None)
        );
    });
}

/// Starts an operation, kills its gateway before transaction number `cut`, and lets another gateway
/// resume it. Returns the stack's status.
async fn interrupted(cx: &Context, operation: &str, input: Value, cut: usize) -> String {
    let stacks = call(cx, "DescribeStacks", json!({})).await;
    call(cx, operation, input).await;
    let dying = crate::work::work(cx.clone());
    let turns = async {
        for _ in 0..cut {
            cx.platform.wait(std::time::Duration::ZERO).await;
        }
    };
    drop(select(dying, pin!(turns)).await);
    // A deleted stack is only found by its id.
    let id = stacks
        .get("Stacks")
        .map(|stacks| text(&stacks[0]["StackId"]));
    let id = id.filter(|id| !id.is_empty());
    settle(cx, id.as_deref().unwrap_or("s")).await
}

/// A template fragment with an API. The service generates the API's id, so after an interruption
/// the stack cannot look up whether the API was created.
const API: &str =
    "  Api:\n    Type: AWS::ApiGatewayV2::Api\n    Properties: {Name: s, ProtocolType: HTTP}\n";

#[test]
fn another_gateway_goes_on_at_any_step() {
    for cut in 0..80 {
        block_on(async {
            let (memory, cx) = platform();
            memory.yield_before_transactions();
            let stack = |template: String| json!({ "StackName": "s", "TemplateBody": template });
            let version = async |name: &str| {
                let found = cx
                    .call("ssm", "GetParameter", json!({ "Name": name }))
                    .await;
                found.map_or(0, |found| {
                    found["Parameter"]["Version"].as_i64().unwrap_or(0)
                })
            };
            let apis = async || {
                let found = cx.call("apigatewayv2", "GetApis", json!({})).await.unwrap();
                found["Items"].as_array().map_or(0, Vec::len)
            };
            assert_eq!(
                interrupted(&cx, "CreateStack", stack(template("one", "1", API)), cut).await,
                "CREATE_COMPLETE"
            );
            assert_eq!((version("one").await, version("two").await), (1, 1));
            assert_eq!(apis().await, 1, "cut {cut}");

            assert_eq!(
                interrupted(&cx, "UpdateStack", stack(template("uno", "2", API)), cut).await,
                "UPDATE_COMPLETE"
            );
            assert_eq!((version("one").await, version("uno").await), (0, 1));
            assert_eq!(parameter(&cx, "two").await.as_deref(), Some("uno!"));

            assert_eq!(
                interrupted(&cx, "DeleteStack", json!({ "StackName": "s" }), cut).await,
                "DELETE_COMPLETE"
            );
            assert_eq!((version("uno").await, version("two").await), (0, 0));
            assert_eq!(apis().await, 0, "cut {cut}");
            assert_eq!(settle(&cx, "s").await, "GONE");
        });
    }
}

#[test]
fn a_deletion_at_any_step_of_a_creation_leaves_nothing() {
    for cut in 0..80 {
        block_on(async {
            let (memory, cx) = platform();
            memory.yield_before_transactions();
            let stack = json!({ "StackName": "s", "TemplateBody": template("one", "1", API) });
            call(&cx, "CreateStack", stack).await;
            let turns = async {
                for _ in 0..cut {
                    cx.platform.wait(std::time::Duration::ZERO).await;
                }
            };
            drop(select(crate::work::work(cx.clone()), pin!(turns)).await);
            call(&cx, "DeleteStack", json!({ "StackName": "s" })).await;
            assert_eq!(settle(&cx, "s").await, "GONE", "cut {cut}");
            let parameters = (parameter(&cx, "one").await, parameter(&cx, "two").await);
            assert_eq!(parameters, (None, None), "cut {cut}");
            let apis = cx.call("apigatewayv2", "GetApis", json!({})).await.unwrap();
            let apis = apis.get("Items").and_then(Value::as_array);
            assert_eq!(apis.map_or(0, Vec::len), 0, "cut {cut}");
        });
    }
}

#[test]
fn a_change_set_names_its_changes() {
    block_on(async {
        let (_, cx) = platform();
        let set = |kind: &str, name: &str, template: String| json!({ "StackName": "s", "ChangeSetName": name, "ChangeSetType": kind, "TemplateBody": template });
        call(
            &cx,
            "CreateChangeSet",
            set("CREATE", "a", template("one", "1", "")),
        )
        .await;
        call(
            &cx,
            "ExecuteChangeSet",
            json!({ "StackName": "s", "ChangeSetName": "a" }),
        )
        .await;
        assert_eq!(settle(&cx, "s").await, "CREATE_COMPLETE");
        call(
            &cx,
            "CreateChangeSet",
            set("UPDATE", "b", template("uno", "1", "")),
        )
        .await;
        let found = call(
            &cx,
            "DescribeChangeSet",
            json!({ "StackName": "s", "ChangeSetName": "b" }),
        )
        .await;
        let change = &found["Changes"][0]["ResourceChange"];
        assert_eq!(
            (text(&change["Action"]), text(&change["Replacement"])),
            ("Modify".to_owned(), "True".to_owned())
        );
        call(
            &cx,
            "CreateChangeSet",
            set("UPDATE", "c", template("one", "1", "")),
        )
        .await;
        let found = call(
            &cx,
            "DescribeChangeSet",
            json!({ "StackName": "s", "ChangeSetName": "c" }),
        )
        .await;
        assert_eq!(text(&found["Status"]), "FAILED");
        assert!(text(&found["StatusReason"]).contains("didn't contain changes"));
    });
}

/// Without limits, a template's conditions could exhaust the call stack or the CPU time of a
/// gateway, and then of the next gateway that takes over the operation.
#[test]
fn hostile_conditions_and_texts_end_with_a_response() {
    let chain = |link: &dyn Fn(usize) -> String| -> String {
        let links = (1..900).map(|n| format!("  C{n}: {}\n", link(n - 1)));
        let links: String = links.collect();
        format!(
            "Conditions:\n  C0: !Equals [a, a]\n{links}Resources:\n  One:\n    Type: AWS::SSM::Parameter\n    Condition: C899\n    Properties: {{Name: one, Type: String, Value: x}}\n"
        )
    };
    let mut text = "x".to_owned();
    for _ in 0..12 {
        text = format!("!Sub ['{}', {{a: {text}}}]", "${a}".repeat(10));
    }
    let text = format!(
        "Resources:\n  One:\n    Type: AWS::SSM::Parameter\n    Properties: {{Name: one, Type: String, Value: {text}}}\n"
    );
    for template in [
        chain(&|n| format!("!Not [!Condition C{n}]")),
        chain(&|n| format!("!And [!Condition C{n}, !Condition C{n}]")),
        text,
    ] {
        block_on(async {
            let (_, cx) = platform();
            let input = json!({ "StackName": "s", "TemplateBody": template });
            if cx
                .call("cloudformation", "CreateStack", input)
                .await
                .is_ok()
            {
                assert_eq!(settle(&cx, "s").await, "ROLLBACK_COMPLETE");
            }
        });
    }
}

#[test]
fn a_change_set_shows_values_except_secrets() {
    block_on(async {
        let (_, cx) = platform();
        let template = "Parameters:\n  Secret: {Type: String, NoEcho: true}\nResources:\n  One:\n    Type: AWS::SSM::Parameter\n    Properties: {Name: one, Type: String, Value: !Ref Secret}\n  Two:\n    Type: AWS::SSM::Parameter\n    Properties: {Name: two, Type: String, Value: !Ref One}\n";
        let set = |kind: &str, name: &str, secret: &str, template: &str| json!({ "StackName": "s", "ChangeSetName": name, "ChangeSetType": kind, "TemplateBody": template, "Parameters": [{ "ParameterKey": "Secret", "ParameterValue": secret }] });
        let show = async |name: &str| {
            let input =
                json!({ "StackName": "s", "ChangeSetName": name, "IncludePropertyValues": true });
            let found = call(&cx, "DescribeChangeSet", input).await;
            found["Changes"].clone()
        };
        call(
            &cx,
            "CreateChangeSet",
            set("CREATE", "a", "hunter2", template),
        )
        .await;
        let shown = show("a").await;
        let after = |change: &Value| {
            let context = text(&change["ResourceChange"]["AfterContext"]);
            serde_json::from_str::<Value>(&context).unwrap()["Properties"]["Value"].clone()
        };
        assert_eq!(
            (after(&shown[0]), after(&shown[1])),
            (json!("****"), json!("{{changeSet:KNOWN_AFTER_APPLY}}"))
        );
        assert!(!shown.to_string().contains("hunter2"));
        call(
            &cx,
            "ExecuteChangeSet",
            json!({ "StackName": "s", "ChangeSetName": "a" }),
        )
        .await;
        assert_eq!(settle(&cx, "s").await, "CREATE_COMPLETE");

        // Renaming the first SSM parameter replaces it and updates the resource that refers to it.
        // The old name becomes free again.
        let renamed = template.replace("Name: one", "Name: uno");
        call(
            &cx,
            "CreateChangeSet",
            set("UPDATE", "a", "hunter3", &renamed),
        )
        .await;
        let shown = show("a").await;
        let details = |change: &Value| -> Vec<String> {
            let details = change["ResourceChange"]["Details"].as_array().unwrap();
            let one = |detail: &Value| {
                format!(
                    "{} {} {}",
                    text(&detail["Target"]["Name"]),
                    text(&detail["ChangeSource"]),
                    text(&detail["CausingEntity"])
                )
            };
            details.iter().map(one).collect()
        };
        assert_eq!(
            details(&shown[0]),
            [
                "Name DirectModification ",
                "Value ParameterReference Secret",
                "Value DirectModification "
            ]
        );
        assert_eq!(
            details(&shown[1]),
            ["Value ResourceReference One", "Value DirectModification "]
        );
    });
}
