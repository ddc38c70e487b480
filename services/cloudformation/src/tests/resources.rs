//! Resources that stacks do not create themselves: taken names, imports and custom resources.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures::executor::block_on;
use hearth_aws_protocol::model::Model;
use hearth_core::store::{DocumentQuery, KeyPrefix};
use hearth_kit::{
    Context, DocumentType as _, InMemoryPlatform, SerializedOutput, Service, StoredDocument,
};
use http::{Method, Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::documents::{ChangeSet, DeletedStack, Event, Resource, Stack};
use crate::functions::text;
use crate::signals;
use crate::tests::{call, settle};

/// The requests that the test's external server received: method and URL.
type Requests = Arc<Mutex<Vec<(Method, String)>>>;

/// A platform whose functions respond as custom resources, with their properties as the data.
fn platform() -> (Context, Requests) {
    static LAMBDA: LazyLock<Model> = LazyLock::new(|| {
        Model::read(
            r#"{"metadata": {"apiVersion": "1", "endpointPrefix": "lambda", "protocol": "rest-json", "serviceId": "Lambda"},
                "operations": {"Invoke": {"http": {"method": "POST", "requestUri": "/"}, "input": {"shape": "Input"}}},
                "shapes": {"Input": {"type": "structure", "members": {"Payload": {"shape": "Text"}}}, "Text": {"type": "string"}}}"#,
        )
    });
    let lambda = Service::new(&LAMBDA, |_, _, _| Vec::new()).on_each(&["Invoke"], |cx, _, input| {
        Box::pin(async move {
            let event: Value = serde_json::from_str(&text(&input.named["Payload"])).unwrap();
            let response = json!({ "Status": "SUCCESS", "PhysicalResourceId": "x", "RequestId": event["RequestId"], "Data": event["ResourceProperties"] });
            let request = Request::put(text(&event["ResponseURL"]));
            let request = request.body(Bytes::from(response.to_string())).unwrap();
            assert!((signals::FRONTEND.serve)(cx, request).await.status().is_success());
            Ok(SerializedOutput::default())
        })
    });
    let lambda = lambda.with_provider(&hearth_storage_resources::PROVIDER);
    let services = vec![crate::service(), hearth_ssm::service(), lambda];
    let requests = Requests::default();
    let seen = Arc::clone(&requests);
    // The fake S3 server returns 200 for every request, so every bucket appears to exist already.
    let memory = InMemoryPlatform::serving(1_000_000, services, move |_, request| {
        let request_line = (request.method().clone(), request.uri().to_string());
        seen.lock().push(request_line);
        Response::new(Bytes::new())
    });
    (memory.context(&"123456789012".parse().unwrap()), requests)
}

async fn create(cx: &Context, resources: Value) -> String {
    let template = json!({ "Resources": resources }).to_string();
    let input = json!({ "StackName": "s", "TemplateBody": template });
    call(cx, "CreateStack", input).await;
    settle(cx, "s").await
}

#[test]
fn a_taken_bucket_stays_as_it_was() {
    block_on(async {
        let (cx, requests) = platform();
        let bucket =
            json!({ "B": { "Type": "AWS::S3::Bucket", "Properties": { "BucketName": "b" } } });
        assert_eq!(create(&cx, bucket).await, "ROLLBACK_COMPLETE");
        let requests = requests.lock();
        let changes = requests
            .iter()
            .filter(|(method, _)| ![Method::HEAD, Method::GET].contains(method));
        assert_eq!(changes.count(), 0, "{requests:?}");
    });
}

#[test]
fn a_setting_that_the_server_lacks_is_named_and_leaves_no_bucket() {
    block_on(async {
        let exists = Arc::new(Mutex::new(false));
        let state = Arc::clone(&exists);
        let service = crate::service().with_provider(&hearth_storage_resources::PROVIDER);
        let memory = InMemoryPlatform::serving(1_000_000, vec![service], move |_, request| {
            let mut exists = state.lock();
            let status = match (request.method().as_str(), request.uri().query()) {
                (_, Some("cors")) => 501,
                (method @ ("PUT" | "DELETE"), None) => {
                    *exists = method == "PUT";
                    200
                }
                _ if *exists => 200,
                _ => 404,
            };
            let response = Response::builder().status(status);
            response.body(Bytes::new()).unwrap()
        });
        let cx = memory.context(&"123456789012".parse().unwrap());
        let properties = json!({ "BucketName": "b", "CorsConfiguration": { "CorsRules": [] } });
        let bucket = json!({ "B": { "Type": "AWS::S3::Bucket", "Properties": properties } });
        assert_eq!(create(&cx, bucket).await, "ROLLBACK_COMPLETE");
        let events = call(&cx, "DescribeStackEvents", json!({ "StackName": "s" })).await;
        let events = json!(events).to_string();
        assert!(events.contains("does not implement CorsConfiguration"));
        assert!(!*exists.lock());
    });
}

#[test]
fn a_bucket_whose_creation_timed_out_belongs_to_the_stack() {
    block_on(async {
        let exists = Mutex::new(false);
        let service = crate::service().with_provider(&hearth_storage_resources::PROVIDER);
        let memory = InMemoryPlatform::serving(1_000_000, vec![service], move |_, request| {
            let mut exists = exists.lock();
            let status = match (request.method().as_str(), *exists) {
                ("PUT", false) => {
                    *exists = true;
                    504
                }
                (_, false) => 404,
                (_, true) => 200,
            };
            let response = Response::builder().status(status);
            response.body(Bytes::new()).unwrap()
        });
        let cx = memory.context(&"123456789012".parse().unwrap());
        let bucket =
            json!({ "B": { "Type": "AWS::S3::Bucket", "Properties": { "BucketName": "b" } } });
        assert_eq!(create(&cx, bucket).await, "CREATE_COMPLETE");
    });
}

#[test]
fn a_custom_resource_gets_a_secret_that_is_not_stored() {
    block_on(async {
        let (cx, _) = platform();
        let secret = json!({ "Name": "secret", "Type": "String", "Value": "hunter2" });
        cx.call("ssm", "PutParameter", secret).await.unwrap();
        let custom = json!({ "C": { "Type": "Custom::Thing", "Properties": {
            "ServiceToken": "arn:aws:lambda:us-east-1:123456789012:function:f", "Password": "{{resolve:ssm:secret}}" } } });
        assert_eq!(create(&cx, custom).await, "CREATE_COMPLETE");
        let mut stored = Vec::new();
        cx.each("", |found: StoredDocument<Resource>| {
            stored.push(found.value)
        })
        .await
        .unwrap();
        let physical = stored[0].physical.as_ref().unwrap();
        assert_eq!(
            physical.attributes["Password"], "hunter2",
            "the function got it"
        );
        let retained = json!(physical.handle).to_string();
        assert!(
            retained.contains("{{resolve:ssm:secret}}") && !retained.contains("hunter2"),
            "{retained}"
        );
    });
}

/// Returns the stored documents without their encrypted parts.
async fn plaintext_documents(cx: &Context) -> String {
    let mut found = String::new();
    for kind in [
        Stack::KIND,
        DeletedStack::KIND,
        Resource::KIND,
        Event::KIND,
        ChangeSet::KIND,
        "cloudformation/signal",
        "cloudformation/text",
    ] {
        let query = DocumentQuery::Scan {
            prefix: KeyPrefix::new(kind, ""),
            after: None,
            limit: 1_000,
        };
        let page = cx.platform.documents(cx.account(), query).await.unwrap();
        for (_, document) in page.documents {
            found += &serde_json::to_string(&document.content.without_secret()).unwrap();
        }
    }
    found
}

#[test]
fn stored_documents_have_no_secret_in_clear() {
    block_on(async {
        let (cx, _) = platform();
        let check = async |step: &str| {
            let found = plaintext_documents(&cx).await;
            assert!(found.contains("\"schema\""), "{step}: no documents");
            // Also look for `H4sI`, the start of base64-encoded gzip data, because long texts are
            // stored compressed.
            for secret in ["hunter2", "H4sI"] {
                assert!(!found.contains(secret), "{step}: {found}");
            }
        };
        // The parameter becomes an attribute, an output and an export.
        let template = json!({
            "Parameters": { "Secret": { "Type": "String", "NoEcho": true } },
            "Resources": { "C": { "Type": "Custom::Thing", "Properties": {
                "ServiceToken": "arn:aws:lambda:us-east-1:123456789012:function:f", "Password": { "Ref": "Secret" } } } },
            "Outputs": { "Out": { "Value": { "Fn::GetAtt": ["C", "Password"] }, "Export": { "Name": "out" } } },
        });
        let set = json!({ "StackName": "s", "ChangeSetName": "c", "ChangeSetType": "CREATE", "TemplateBody": template.to_string(),
            "Parameters": [{ "ParameterKey": "Secret", "ParameterValue": "hunter2" }] });
        call(&cx, "CreateChangeSet", set).await;
        check("change set").await;
        let set = json!({ "StackName": "s", "ChangeSetName": "c" });
        call(&cx, "ExecuteChangeSet", set).await;
        check("operation").await;
        assert_eq!(settle(&cx, "s").await, "CREATE_COMPLETE");
        check("stack").await;

        let properties =
            json!({ "Name": "p", "Type": "String", "Value": { "Fn::ImportValue": "out" } });
        let template = json!({ "Resources": { "P": { "Type": "AWS::SSM::Parameter", "Properties": properties } } });
        let importer = json!({ "StackName": "t", "TemplateBody": template.to_string() });
        call(&cx, "CreateStack", importer).await;
        assert_eq!(settle(&cx, "t").await, "CREATE_COMPLETE");
        let found = cx.call("ssm", "GetParameter", json!({ "Name": "p" })).await;
        assert_eq!(found.unwrap()["Parameter"]["Value"], "hunter2");
        for name in ["t", "s"] {
            call(&cx, "DeleteStack", json!({ "StackName": name })).await;
            assert_eq!(settle(&cx, name).await, "GONE");
        }
        check("deleted stack").await;
    });
}

#[test]
fn an_existing_resource_becomes_part_of_a_stack() {
    block_on(async {
        let (cx, _) = platform();
        let parameter = json!({ "Name": "p", "Type": "String", "Value": "x" });
        cx.call("ssm", "PutParameter", parameter.clone())
            .await
            .unwrap();
        let template = |policy: Value, value: &str| {
            let mut properties = parameter.clone();
            properties["Value"] = value.into();
            json!({ "Resources": { "P": { "Type": "AWS::SSM::Parameter", "DeletionPolicy": policy, "Properties": properties } } }).to_string()
        };
        let import = |template: String, name: &str| {
            json!({ "StackName": "s", "ChangeSetName": "i", "ChangeSetType": "IMPORT", "TemplateBody": template,
            "ResourcesToImport": [{ "ResourceType": "AWS::SSM::Parameter", "LogicalResourceId": "P", "ResourceIdentifier": { "Name": name } }] })
        };
        let missing = cx.call(
            "cloudformation",
            "CreateChangeSet",
            import(template("Delete".into(), "x"), "q"),
        );
        assert!(missing.await.unwrap_err().message.contains("was not found"));
        call(
            &cx,
            "CreateChangeSet",
            import(template("Delete".into(), "x"), "p"),
        )
        .await;
        let set = json!({ "StackName": "s", "ChangeSetName": "i" });
        let shown = call(&cx, "DescribeChangeSet", set.clone()).await;
        assert_eq!(shown["Changes"][0]["ResourceChange"]["Action"], "Import");
        call(&cx, "ExecuteChangeSet", set).await;
        assert_eq!(settle(&cx, "s").await, "IMPORT_COMPLETE");

        // From now on, the stack changes and deletes the resource.
        let update = json!({ "StackName": "s", "TemplateBody": template("Delete".into(), "y") });
        call(&cx, "UpdateStack", update).await;
        assert_eq!(settle(&cx, "s").await, "UPDATE_COMPLETE");
        let found = cx
            .call("ssm", "GetParameter", json!({ "Name": "p" }))
            .await
            .unwrap();
        assert_eq!(
            (&found["Parameter"]["Value"], &found["Parameter"]["Version"]),
            (&json!("y"), &json!(2))
        );
        call(&cx, "DeleteStack", json!({ "StackName": "s" })).await;
        assert_eq!(settle(&cx, "s").await, "GONE");
        assert!(
            cx.call("ssm", "GetParameter", json!({ "Name": "p" }))
                .await
                .is_err()
        );
    });
}

#[test]
fn a_change_set_that_imports_existing_resources_names_them() {
    let (cx, _) = platform();
    block_on(async {
        let parameter = json!({ "Name": "p", "Type": "String", "Value": "x" });
        cx.call("ssm", "PutParameter", parameter).await.unwrap();
        for (name, is_free) in [("p", false), ("q", true)] {
            let properties = json!({ "Name": name, "Type": "String", "Value": "x" });
            let template = json!({ "Resources": { "P": { "Type": "AWS::SSM::Parameter", "Properties": properties } } });
            let input = json!({ "StackName": "s", "ChangeSetName": "c", "ChangeSetType": "CREATE",
                "ImportExistingResources": true, "TemplateBody": template.to_string() });
            let created = cx.call("cloudformation", "CreateChangeSet", input).await;
            match created {
                Ok(_) => assert!(is_free, "{name}"),
                Err(failure) => {
                    let text = failure.message;
                    assert!(
                        !is_free && text.starts_with("The resource P exists"),
                        "{text}"
                    );
                }
            }
        }
    });
}
