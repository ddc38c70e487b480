//! Creates, reads, updates and deletes resources on the in-memory platform, using the real
//! parameter service.

use std::pin::pin;
use std::time::Duration;

use futures::executor::block_on;
use futures::future::{Either, select};
use hearth_kit::{CallError, Context, InMemoryPlatform};
use serde_json::{Map, Value, json};

const KIND: &str = "AWS::SSM::Parameter";

fn platform() -> Context {
    let services = vec![
        crate::service(),
        hearth_cloudformation::service(),
        hearth_ssm::service(),
    ];
    let memory = InMemoryPlatform::with_services(1_000_000, services);
    memory.context(&"123456789012".parse().unwrap())
}

async fn call(
    cx: &Context,
    operation: &str,
    input: Value,
) -> Result<Map<String, Value>, CallError> {
    cx.call("cloudcontrol", operation, input).await
}

/// Starts a change, lets a gateway work until it is complete, and returns its last progress.
async fn change(cx: &Context, operation: &str, input: Value) -> Value {
    let started = call(cx, operation, input).await.unwrap();
    let token = started["ProgressEvent"]["RequestToken"].clone();
    let work = hearth_cloudformation::service().work().unwrap()(cx.clone());
    let completed = async {
        loop {
            cx.platform.wait(Duration::from_millis(100)).await;
            let found = call(
                cx,
                "GetResourceRequestStatus",
                json!({ "RequestToken": token }),
            );
            let progress = found.await.unwrap()["ProgressEvent"].clone();
            if progress["OperationStatus"] != "IN_PROGRESS" {
                return progress;
            }
        }
    };
    match select(work, pin!(completed)).await {
        Either::Right((progress, _)) => progress,
        Either::Left(_) => unreachable!("a gateway never ends"),
    }
}

async fn state(cx: &Context, name: &str) -> Result<Value, String> {
    let input = json!({ "TypeName": KIND, "Identifier": name });
    let found = call(cx, "GetResource", input).await;
    let found = found.map_err(|failure| failure.code)?;
    let state = found["ResourceDescription"]["Properties"].as_str().unwrap();
    Ok(serde_json::from_str(state).unwrap())
}

#[test]
fn a_resource_is_created_changed_and_deleted() {
    block_on(async {
        let cx = platform();
        let desired = json!({ "Name": "p", "Type": "String", "Value": "{1}", "Tags": {"a": "b"} });
        let create =
            json!({ "TypeName": KIND, "DesiredState": desired.to_string(), "ClientToken": "t" });
        let progress = change(&cx, "CreateResource", create).await;
        assert_eq!(
            (&progress["OperationStatus"], &progress["Identifier"]),
            (&json!("SUCCESS"), &json!("p"))
        );
        let found = state(&cx, "p").await.unwrap();
        assert_eq!(
            (&found["Value"], &found["Tags"]),
            (&json!("{1}"), &json!({"a": "b"}))
        );

        let patch =
            |path: &str| json!([{ "op": "replace", "path": path, "value": "2" }]).to_string();
        let update = |path: &str| json!({ "TypeName": KIND, "Identifier": "p", "PatchDocument": patch(path) });
        let fixed = call(&cx, "UpdateResource", update("/Name"))
            .await
            .unwrap_err();
        assert_eq!(fixed.code, "NotUpdatableException");
        let progress = change(&cx, "UpdateResource", update("/Value")).await;
        assert_eq!(progress["OperationStatus"], "SUCCESS");
        assert_eq!(state(&cx, "p").await.unwrap()["Value"], "2");

        let listed = call(&cx, "ListResources", json!({ "TypeName": KIND }))
            .await
            .unwrap();
        assert_eq!(listed["ResourceDescriptions"][0]["Identifier"], "p");
        let progress = change(
            &cx,
            "DeleteResource",
            json!({ "TypeName": KIND, "Identifier": "p" }),
        )
        .await;
        assert_eq!(progress["OperationStatus"], "SUCCESS");
        assert_eq!(
            state(&cx, "p").await,
            Err("ResourceNotFoundException".to_owned())
        );
        let filter = json!({ "ResourceRequestStatusFilter": { "Operations": ["CREATE"] } });
        let requests = call(&cx, "ListResourceRequests", filter).await.unwrap();
        assert_eq!(
            requests["ResourceRequestStatusSummaries"]
                .as_array()
                .map(Vec::len),
            Some(1)
        );
        let stacks = cx
            .call("cloudformation", "ListStacks", json!({}))
            .await
            .unwrap();
        assert_eq!(stacks["StackSummaries"], json!([]));
    });
}

#[test]
fn a_repeated_request_is_the_same_one() {
    block_on(async {
        let cx = platform();
        let desired = json!({ "Name": "p", "Type": "String", "Value": "x" });
        let create =
            json!({ "TypeName": KIND, "DesiredState": desired.to_string(), "ClientToken": "t" });
        let progress = change(&cx, "CreateResource", create.clone()).await;
        // Repeating a request is idempotent, and a different request needs a different token.
        let again = call(&cx, "CreateResource", create).await.unwrap();
        assert_eq!(
            again["ProgressEvent"]["RequestToken"],
            progress["RequestToken"]
        );
        let other = json!({ "TypeName": KIND, "Identifier": "p", "ClientToken": "t" });
        let other = call(&cx, "DeleteResource", other).await.unwrap_err();
        assert_eq!(other.code, "ClientTokenConflictException");
        let second = json!({ "TypeName": KIND, "DesiredState": desired.to_string() });
        let progress = change(&cx, "CreateResource", second).await;
        assert_eq!(
            (&progress["OperationStatus"], &progress["ErrorCode"]),
            (&json!("FAILED"), &json!("AlreadyExists"))
        );
        assert!(state(&cx, "p").await.is_ok());
    });
}

#[test]
fn wrong_requests_are_rejected() {
    block_on(async {
        let cx = platform();
        let create = |kind: &str, state: &str| json!({ "TypeName": kind, "DesiredState": state });
        for (input, expected) in [
            (create("AWS::None::Thing", "{}"), "TypeNotFoundException"),
            (
                create("AWS::CloudFormation::WaitConditionHandle", "{}"),
                "UnsupportedActionException",
            ),
            (create(KIND, "[]"), "InvalidRequestException"),
            (
                create(KIND, r#"{"Type": "String"}"#),
                "InvalidRequestException",
            ),
            (
                create(KIND, r#"{"Type": "String", "Value": "x", "X": 1}"#),
                "InvalidRequestException",
            ),
        ] {
            let rejected = call(&cx, "CreateResource", input.clone())
                .await
                .unwrap_err();
            assert_eq!(rejected.code, expected, "{input}");
        }
        let missing = call(
            &cx,
            "GetResourceRequestStatus",
            json!({ "RequestToken": "x" }),
        )
        .await;
        assert_eq!(missing.unwrap_err().code, "RequestTokenNotFoundException");
    });
}
