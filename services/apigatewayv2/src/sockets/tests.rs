//! A WebSocket API on the in-memory platform.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::channel::mpsc;
use futures::executor::block_on;
use futures::future::join;
use futures::{SinkExt as _, StreamExt as _};
use hearth_kit::{InvocationOutput, Message, Socket, WebSocketUpgrade};
use http::{Method, Request, Response};
use serde_json::{Value, json};

use crate::tests::Cluster;

const FUNCTION: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";

/// Creates an API whose function returns the event's body. Returns the ID, and the list of events.
fn api(cluster: &Cluster) -> (String, Arc<Mutex<Vec<Value>>>) {
    let events = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&events);
    cluster.memory.function(FUNCTION, move |payload| {
        let event: Value = serde_json::from_slice(payload).unwrap();
        let body = event["body"].as_str().unwrap_or_default().to_owned();
        seen.lock().unwrap().push(event);
        InvocationOutput {
            payload: json!({"statusCode": 200, "body": body}).to_string().into(),
            is_error: false,
        }
    });
    let api = cluster.ok(
        "CreateApi",
        json!({
            "Name": "chat", "ProtocolType": "WEBSOCKET",
            "RouteSelectionExpression": "$request.body.action",
        }),
    );
    let id = api["ApiId"].as_str().unwrap().to_owned();
    let integration = cluster.ok(
        "CreateIntegration",
        json!({"ApiId": id, "IntegrationType": "AWS_PROXY", "IntegrationUri": FUNCTION}),
    );
    let target = format!(
        "integrations/{}",
        integration["IntegrationId"].as_str().unwrap()
    );
    for key in ["$connect", "$disconnect", "echo", "quiet"] {
        let route = json!({"ApiId": id, "RouteKey": key, "Target": target});
        let route = cluster.ok("CreateRoute", route);
        if key == "echo" {
            let response = json!({
                "ApiId": id, "RouteId": route["RouteId"], "RouteResponseKey": "$default",
            });
            cluster.ok("CreateRouteResponse", response);
        }
    }
    cluster.ok(
        "CreateStage",
        json!({"ApiId": id, "StageName": "prod", "AutoDeploy": true}),
    );
    (id, events)
}

async fn send(
    cluster: &Cluster,
    method: Method,
    path: &str,
    body: &'static str,
) -> Response<Bytes> {
    let request = Request::builder().method(method).uri(path);
    let request = request
        .header("upgrade", "websocket")
        .header("host", "127.0.0.1:9100");
    let request = request.body(Bytes::from_static(body.as_bytes())).unwrap();
    let (parts, body) = request.into_parts();
    let front = crate::front::front();
    assert!(
        (front.owner)(cluster.cx.platform.mirror(), &parts).is_some(),
        "{path}"
    );
    (front.serve)(&cluster.cx, Request::from_parts(parts, body)).await
}

#[test]
fn a_client_and_functions_talk_in_both_directions() {
    let cluster = Cluster::new();
    let (id, events) = api(&cluster);
    let path = format!("/_aws/execute-api/{id}/prod?token=1");
    let mut response = block_on(send(&cluster, Method::GET, &path, ""));
    assert_eq!(response.status(), 101);
    let accept = response
        .extensions_mut()
        .remove::<WebSocketUpgrade>()
        .unwrap();
    let connected = events.lock().unwrap()[0].clone();
    assert_eq!(connected["queryStringParameters"], json!({"token": "1"}));
    let context = &connected["requestContext"];
    assert_eq!(
        (&context["eventType"], &context["stage"]),
        (&json!("CONNECT"), &json!("prod"))
    );
    let connection = context["connectionId"].as_str().unwrap().to_owned();

    let (mut client, incoming) = mpsc::channel(4);
    let (outgoing, mut received) = mpsc::channel(4);
    let socket = Socket { incoming, outgoing };
    let talking = accept.begin(cluster.cx.clone(), socket).unwrap();
    let text = |text: &str| Message::Text(text.to_owned());
    let script = async {
        let echo = r#"{"action":"echo"}"#;
        client.send(text(echo)).await.unwrap();
        assert_eq!(received.next().await, Some(text(echo)));
        client.send(text(r#"{"action":"quiet"}"#)).await.unwrap();
        client.send(text("no JSON")).await.unwrap();
        let Some(Message::Text(rejected)) = received.next().await else {
            panic!("a message without a route is refused");
        };
        assert!(rejected.contains(r#""message":"Forbidden""#), "{rejected}");
        let near = format!("/_aws/execute-api/{id}/prod/@connections/{connection}");
        let posted = send(&cluster, Method::POST, &near, "hello").await;
        assert_eq!(posted.status(), 200);
        assert_eq!(received.next().await, Some(text("hello")));
        let bare = format!("/@connections/{connection}");
        let details = send(&cluster, Method::GET, &bare, "").await;
        let details: Value = serde_json::from_slice(details.body()).unwrap();
        assert_eq!(details["connectedAt"], "2023-11-14T22:13:20Z");
        let deleted = send(&cluster, Method::DELETE, &near, "").await;
        assert_eq!(deleted.status(), 204);
        assert_eq!(received.next().await, Some(Message::Close));
        drop(client);
    };
    block_on(join(talking, script));
    let closed = format!("/@connections/{connection}");
    let response = block_on(send(&cluster, Method::POST, &closed, "x"));
    assert_eq!(
        (
            response.status().as_u16(),
            &response.headers()["x-amzn-errortype"]
        ),
        (410, &"GoneException".parse().unwrap())
    );
    let events = events.lock().unwrap();
    let kinds: Vec<_> = events
        .iter()
        .map(|event| event["requestContext"]["eventType"].clone())
        .collect();
    assert_eq!(kinds, ["CONNECT", "MESSAGE", "MESSAGE", "DISCONNECT"]);
}

/// Creates an API with templates in front of [`FUNCTION`]. Returns the path of its stage.
fn mapped(cluster: &Cluster) -> String {
    let api = json!({
        "Name": "mapped", "ProtocolType": "WEBSOCKET",
        "RouteSelectionExpression": "$request.body.action",
    });
    let id = cluster.ok("CreateApi", api)["ApiId"].clone();
    let uri = format!(
        "arn:aws:apigateway:us-east-1:lambda:path/2015-03-31/functions/{FUNCTION}/invocations"
    );
    let responses = [
        ("$default", r#"{"is": $input.json('$.twice')}"#),
        ("/no.*/", r#"{"error": $input.json('$.errorMessage')}"#),
    ];
    for (key, kind, template, responses) in [
        ("$connect", "MOCK", r#"{"statusCode": 200}"#, &[][..]),
        (
            "double",
            "AWS",
            r#"{"n": $input.json('$.n'), "id": "$context.connectionId"}"#,
            &responses,
        ),
        (
            "mock",
            "MOCK",
            r#"{"statusCode": 200}"#,
            &[("$default", "pong")],
        ),
    ] {
        let integration = cluster.ok(
            "CreateIntegration",
            json!({
                "ApiId": id, "IntegrationType": kind, "IntegrationUri": uri,
                "RequestTemplates": {"$default": template}, "TemplateSelectionExpression": r"\$default",
                "IntegrationMethod": "POST",
                "IntegrationResponseSelectionExpression": "${integration.response.body.errorMessage}",
            }),
        );
        let integration = &integration["IntegrationId"];
        for (key, template) in responses {
            let response = json!({
                "ApiId": id, "IntegrationId": integration, "IntegrationResponseKey": key,
                "ResponseTemplates": {"$default": template},
            });
            cluster.ok("CreateIntegrationResponse", response);
        }
        let target = format!("integrations/{}", integration.as_str().unwrap());
        let route = json!({"ApiId": id, "RouteKey": key, "Target": target});
        let route = cluster.ok("CreateRoute", route);
        let response =
            json!({"ApiId": id, "RouteId": route["RouteId"], "RouteResponseKey": "$default"});
        cluster.ok("CreateRouteResponse", response);
    }
    let stage = json!({"ApiId": id, "StageName": "prod", "AutoDeploy": true});
    cluster.ok("CreateStage", stage);
    format!("/_aws/execute-api/{}/prod", id.as_str().unwrap())
}

/// Non-proxy integrations map both the message and the response with templates.
#[test]
fn messages_and_answers_are_mapped() {
    let cluster = Cluster::new();
    cluster.memory.function(FUNCTION, |payload| {
        let event: Value = serde_json::from_slice(payload).unwrap();
        let reply = match event["n"].as_i64() {
            Some(n) => json!({"twice": 2 * n}),
            None => json!({"errorMessage": "no number"}),
        };
        InvocationOutput {
            payload: reply.to_string().into(),
            is_error: false,
        }
    });
    let path = mapped(&cluster);
    let mut response = block_on(send(&cluster, Method::GET, &path, ""));
    let accept = response
        .extensions_mut()
        .remove::<WebSocketUpgrade>()
        .unwrap();
    let (mut client, incoming) = mpsc::channel(4);
    let (outgoing, mut received) = mpsc::channel(4);
    let talking = accept.begin(cluster.cx, Socket { incoming, outgoing });
    let script = async {
        for (sent, expected) in [
            (r#"{"action": "double", "n": 4}"#, r#"{"is": 8}"#),
            (
                r#"{"action": "double", "n": "x"}"#,
                r#"{"error": "no number"}"#,
            ),
            (r#"{"action": "mock"}"#, "pong"),
        ] {
            client.send(Message::Text(sent.to_owned())).await.unwrap();
            let reply = received.next().await;
            assert_eq!(reply, Some(Message::Text(expected.to_owned())), "{sent}");
        }
        drop(client);
    };
    block_on(join(talking.unwrap(), script));
}
