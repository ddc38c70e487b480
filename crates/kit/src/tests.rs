//! A small service with two operations, on the in-memory platform.

use std::sync::LazyLock;

use hearth_aws_protocol::codes;
use hearth_aws_protocol::model::{Input, Model, Output};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    Context, DocumentType, Error, InMemoryPlatform, NewDocument, Service, StoredDocument, run,
    transact,
};

pub(crate) static MODEL: LazyLock<Model> = LazyLock::new(|| {
    Model::read(
        r#"{
        "metadata": {"apiVersion": "1", "endpointPrefix": "counter", "jsonVersion": "1.0", "protocol": "json",
            "serviceId": "Counter", "targetPrefix": "Counter"},
        "operations": {
            "Delete": {"input": {"shape": "DeleteRequest"}},
            "Put": {"input": {"shape": "PutRequest"}, "output": {"shape": "PutResult"}},
            "Reset": {}},
        "shapes": {
            "DeleteRequest": {"type": "structure", "members": {"Name": {"shape": "Name"}}, "required": ["Name"]},
            "Name": {"type": "string", "max": 3},
            "Number": {"type": "long"},
            "PutRequest": {"type": "structure", "members": {"Name": {"shape": "Name"}}, "required": ["Name"]},
            "PutResult": {"type": "structure", "members": {"Count": {"shape": "Number"}}}}
        }"#,
    )
});

#[derive(Deserialize)]
struct PutRequest {
    #[serde(rename = "Name")]
    name: String,
}

impl Input for PutRequest {
    const SHAPE: &'static str = "PutRequest";
}

#[derive(Serialize)]
struct PutResult {
    #[serde(rename = "Count")]
    count: i64,
}

impl Output for PutResult {
    const SHAPE: &'static str = "PutResult";
}

#[derive(Deserialize)]
struct DeleteRequest {
    #[serde(rename = "Name")]
    name: String,
}

impl Input for DeleteRequest {
    const SHAPE: &'static str = "DeleteRequest";
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Counter {
    count: i64,
}

impl DocumentType for Counter {
    const KIND: &'static str = "test/counter";
}

async fn put(cx: &Context, input: PutRequest) -> Result<PutResult, Error> {
    let name = input.name;
    let count = transact!(cx, |plan| {
        match cx.get::<Counter>(&name).await? {
            Some(mut found) => {
                found.value.count += 1;
                plan.replace(&found)?;
                found.value.count
            }
            None => {
                let full = Error::new(codes::LIMIT_EXCEEDED, "full");
                plan.require_fewer_than::<Counter>("", 2, full);
                plan.create(NewDocument::new(&name, &Counter { count: 1 }).with_secret("hush"))?;
                1
            }
        }
    })?;
    Ok(PutResult { count })
}

async fn delete(cx: &Context, input: DeleteRequest) -> Result<(), Error> {
    let found = cx.get::<Counter>(&input.name).await?;
    let found = found.ok_or_else(|| Error::validation("none"))?;
    assert_eq!(found.secret.as_deref(), Some("hush"));
    assert!(!format!("{found:?}").contains("hush"));
    let mut plan = cx.plan();
    plan.delete(&found);
    cx.commit(plan).await?;
    Ok(())
}

fn service() -> Service {
    Service::new(&MODEL, |scope, _, members| {
        let name = members.get("Name").and_then(|name| name.as_str());
        let account = scope.account.as_str();
        let arn = name.map(|name| format!("arn:{account}:{name}"));
        arn.into_iter().collect()
    })
    .on(put)
    .on(delete)
}

#[test]
fn a_handler_is_called_by_the_name_of_its_operation() {
    let (service, memory) = (service(), InMemoryPlatform::new(0));
    let cx = memory.context(&"123456789012".parse().unwrap());
    let call = |operation: &str, input: Value| {
        let members = input.as_object().unwrap().clone().into();
        let response = run(service.call(&cx, &crate::Admission::grant(), operation, members));
        response
            .map(|response| response.json)
            .map_err(|error| error.code())
    };
    assert_eq!(call("Put", json!({"Name": "a"})).unwrap(), r#"{"Count":1}"#);
    assert_eq!(call("Put", json!({"Name": "a"})).unwrap(), r#"{"Count":2}"#);
    assert_eq!(call("Put", json!({"Name": "b"})).unwrap(), r#"{"Count":1}"#);
    assert_eq!(
        call("Put", json!({"Name": "c"})),
        Err(codes::LIMIT_EXCEEDED)
    );
    assert_eq!(call("Put", json!({})), Err(codes::VALIDATION));
    assert_eq!(call("Put", json!({"Name": "long"})), Err(codes::VALIDATION));
    assert_eq!(call("Delete", json!({"Name": "a"})).unwrap(), "");
    assert_eq!(call("Delete", json!({"Name": "a"})), Err(codes::VALIDATION));
    assert_eq!(call("Reset", json!({})), Err(codes::NOT_IMPLEMENTED));
    assert_eq!(service.operations().collect::<Vec<_>>(), ["Delete", "Put"]);
}

#[test]
fn resources_are_named_for_policies() {
    let (service, memory) = (service(), InMemoryPlatform::new(0));
    let mut cx = memory.context(&"123456789012".parse().unwrap());
    let deny = |one: &crate::AccessQuery<'_>| Err(Error::access_denied(one.resource));
    cx.permissions = crate::Permissions::from_evaluator(deny);
    let put = MODEL.operation("Put").unwrap();
    let of = |input: Value| {
        let members = input.as_object().unwrap().clone().into();
        let denied = run(service.authorize(&cx, put, &members));
        [denied.unwrap_err().message().to_owned()]
    };
    assert_eq!(of(json!({"Name": "a"})), ["arn:123456789012:a"]);
    assert_eq!(of(json!({})), ["*"]);
}

#[test]
fn an_anonymous_context_reads_documents_and_calls_nothing() {
    let memory = InMemoryPlatform::serving(0, vec![service()], |_, _| http::Response::default());
    let root = memory.context(&"123456789012".parse().unwrap());
    let anonymous = root.in_account(root.account());
    let put = |cx: &Context| run(cx.call(MODEL.name, "Put", json!({"Name": "a"})));
    assert_eq!(put(&anonymous).unwrap_err().code, "AccessDeniedException");
    put(&root).unwrap();
    assert!(run(anonymous.get::<Counter>("a")).unwrap().is_some());
}

#[test]
fn a_service_linked_context_has_only_its_actions_on_its_resources() {
    let root = InMemoryPlatform::new(0).context(&"123456789012".parse().unwrap());
    let linked = root.service_linked("events.amazonaws.com", &["logs:Put*"], "group/a:*");
    let may = |action, resource| linked.permissions.check(action, resource).is_ok();
    assert!(may("logs:PutLogEvents", "group/a:stream"));
    assert!(!may("logs:GetLogEvents", "group/a:stream"));
    assert!(!may("logs:PutLogEvents", "group/b:stream"));
}

#[test]
fn all_documents_are_visited_page_by_page() {
    let memory = InMemoryPlatform::new(0);
    let cx = memory.context(&"123456789012".parse().unwrap());
    let names: Vec<String> = (0..450).map(|number| format!("a{number:03}")).collect();
    for name in names.iter().chain([&"b".to_owned()]) {
        let mut plan = cx.plan();
        plan.create(NewDocument::new(name, &Counter { count: 1 }))
            .unwrap();
        assert!(run(cx.commit(plan)).unwrap());
    }
    let mut plan = cx.plan();
    plan.remove::<Counter>("a007");
    assert!(run(cx.commit(plan)).unwrap());

    let mut visited = Vec::new();
    run(cx.each("a", |found: StoredDocument<Counter>| {
        visited.push(found.name)
    }))
    .unwrap();
    let expected: Vec<_> = names.into_iter().filter(|name| name != "a007").collect();
    assert_eq!(visited, expected);
}

#[test]
fn ids_are_uuids_and_differ() {
    let memory = InMemoryPlatform::new(0);
    let cx = memory.context(&"123456789012".parse().unwrap());
    let (one, other) = (cx.uuid(), cx.uuid());
    assert_ne!(one, other);
    assert_eq!(
        (one.len(), &one[14..15], one.matches('-').count()),
        (36, "4", 4)
    );
}
