//! The cost of a request through an HTTP API and through a REST API, compared with a plain Invoke
//! of the same function.

use anyhow::Context as _;
use hearth_tests::cluster::{ReadyFile, TestCluster};
use hearth_tests::http::{Connection, signed, signed_for};
use serde_json::{Value, json};

use super::functions::{FunctionKind, deploy, invoke_path};
use super::load::{send_ok, until};
use super::turns;
use super::warm::OFFERED_MIB;

const NAME: &str = "page";
const BODY: &[u8] = br#"{"hello":"world"}"#;

pub(crate) async fn bench() -> anyhow::Result<()> {
    let dir = tempfile::tempdir().context("making a directory")?;
    let cluster = TestCluster::new(dir.path(), 1, 1, 2).with(&["--memory-mib", OFFERED_MIB]);
    let cluster = cluster.start().await?;
    let ready = &cluster.ready;
    deploy(ready, NAME, FunctionKind::Page, 1_769, &[]).await?;
    let requests = [
        ("Invoke", signed(ready, "POST", &invoke_path(NAME), BODY)?),
        ("HTTP API", http_api(ready).await?),
        ("REST API", rest_api(ready).await?),
    ];
    for (name, request) in &requests {
        until("the API answers", || async {
            let mut connection = Connection::open(&ready.endpoint).await?;
            let response = connection.send(request).await?;
            eprintln!("{name}: {}", response.status);
            Ok(response.status == 200)
        })
        .await?;
    }
    turns::compare(&cluster, &requests).await
}

async fn call(ready: &ReadyFile, service: &str, path: &str, input: Value) -> anyhow::Result<Value> {
    let body = input.to_string();
    let request = signed_for(ready, service, "POST", path, body.as_bytes())?;
    let mut connection = Connection::open(&ready.endpoint).await?;
    let response = send_ok(&mut connection, &request).await;
    let response = response.with_context(|| path.to_owned())?;
    serde_json::from_slice(&response.body).context("reading an answer")
}

/// Returns a request from an anonymous client.
fn request(ready: &ReadyFile, path: &str) -> Vec<u8> {
    let host = ready.endpoint.trim_start_matches("http://");
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n",
        BODY.len()
    );
    [head.as_bytes(), BODY].concat()
}

async fn http_api(ready: &ReadyFile) -> anyhow::Result<Vec<u8>> {
    let permission = json!({
        "StatementId": "api", "Action": "lambda:InvokeFunction",
        "Principal": "apigateway.amazonaws.com",
    });
    let path = format!("/2015-03-31/functions/{NAME}/policy");
    call(ready, "lambda", &path, permission).await?;
    let target = format!(
        "arn:aws:lambda:{}:000000000000:function:{NAME}",
        ready.region
    );
    let api = json!({ "name": "bench", "protocolType": "HTTP", "target": target });
    let api = call(ready, "apigateway", "/v2/apis", api).await?;
    let id = api["apiId"].as_str().context("an API has an ID")?;
    Ok(request(ready, &format!("/_aws/execute-api/{id}/a")))
}

async fn rest_api(ready: &ReadyFile) -> anyhow::Result<Vec<u8>> {
    let region = &ready.region;
    let function = format!("arn:aws:lambda:{region}:000000000000:function:{NAME}");
    let integration = json!({
        "type": "aws_proxy", "httpMethod": "POST",
        "uri": format!("arn:aws:apigateway:{region}:lambda:path/2015-03-31/functions/{function}/invocations"),
    });
    let operation = json!({ "x-amazon-apigateway-integration": integration, "responses": {} });
    let document = json!({
        "swagger": "2.0", "info": { "title": "bench", "version": "1" },
        "paths": { "/{proxy+}": { "x-amazon-apigateway-any-method": operation } },
    });
    let api = call(ready, "apigateway", "/restapis?mode=import", document).await?;
    let id = api["id"].as_str().context("an API has an ID")?;
    let deployment = json!({ "stageName": "dev" });
    let path = format!("/restapis/{id}/deployments");
    call(ready, "apigateway", &path, deployment).await?;
    Ok(request(ready, &format!("/_aws/execute-api/{id}/dev/a")))
}
