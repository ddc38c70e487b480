//! The users' client: requests of AWS's REST API to a gateway, over simulated TCP, each with a
//! deadline.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use turmoil::net::TcpStream;

use super::hosts::{GATEWAY_PORT, RUNTIME};

/// The client's timeout. It is longer than a gateway's own deadlines.
const TIMEOUT: Duration = Duration::from_secs(12);

#[derive(Debug)]
pub(crate) struct ClientResponse {
    pub(crate) status: u16,
    pub(crate) is_function_error: bool,
    pub(crate) body: Bytes,
}

impl ClientResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }
}

/// Sends one request. `None`: no response.
pub(crate) async fn call(
    gateway: &str,
    account: &str,
    method: &str,
    path: &str,
    body: &Value,
) -> Option<ClientResponse> {
    let body = match body {
        Value::Null => Bytes::new(),
        body => body.to_string().into(),
    };
    let request = http::Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", "application/json");
    exchange(gateway, account, "lambda", request, body).await
}

/// Sends one request to Parameter Store. `None`: no response.
pub(crate) async fn parameters(
    gateway: &str,
    account: &str,
    operation: &str,
    body: &Value,
) -> Option<ClientResponse> {
    let request = http::Request::builder()
        .method("POST")
        .uri("/")
        .header("x-amz-target", format!("AmazonSSM.{operation}"))
        .header("content-type", "application/x-amz-json-1.1");
    exchange(gateway, account, "ssm", request, body.to_string().into()).await
}

/// Sends one request to SQS. `None`: no response.
pub(crate) async fn queues(
    gateway: &str,
    account: &str,
    operation: &str,
    body: &Value,
) -> Option<ClientResponse> {
    let request = http::Request::builder()
        .method("POST")
        .uri("/")
        .header("x-amz-target", format!("AmazonSQS.{operation}"))
        .header("content-type", "application/x-amz-json-1.0");
    exchange(gateway, account, "sqs", request, body.to_string().into()).await
}

/// Creates the role of all functions, with the permissions to read queues.
pub(crate) async fn create_role(gateway: &str, account: &str) {
    let trust = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"sts:AssumeRole","Principal":{"Service":"lambda.amazonaws.com"}}]}"#;
    let policy = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":["sqs:ReceiveMessage","sqs:DeleteMessage","sqs:GetQueueAttributes"],"Resource":"*"}]}"#;
    for form in [
        format!("Action=CreateRole&AssumeRolePolicyDocument={trust}"),
        format!("Action=PutRolePolicy&PolicyName=queues&PolicyDocument={policy}"),
    ] {
        let request = http::Request::builder()
            .method("POST")
            .uri("/")
            .header("content-type", "application/x-www-form-urlencoded");
        let body = format!("{form}&RoleName=r&Version=2010-05-08");
        exchange(gateway, account, "iam", request, body.into()).await;
    }
}

async fn exchange(
    gateway: &str,
    account: &str,
    service: &str,
    request: http::request::Builder,
    body: Bytes,
) -> Option<ClientResponse> {
    let exchange = send(gateway, account, service, request, body);
    tokio::time::timeout(TIMEOUT, exchange).await.ok()?
}

async fn send(
    gateway: &str,
    account: &str,
    service: &str,
    request: http::request::Builder,
    body: Bytes,
) -> Option<ClientResponse> {
    let stream = TcpStream::connect((gateway, GATEWAY_PORT)).await.ok()?;
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.ok()?;
    tokio::spawn(async move { drop(connection.await) });
    let credential = format!("{account}/20300101/us-east-1/{service}/aws4_request");
    let request = request
        .header("host", format!("{gateway}:{GATEWAY_PORT}"))
        .header(
            "authorization",
            format!("AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=host, Signature=0"),
        )
        .body(Full::new(body))
        .ok()?;
    let (head, body) = sender.send_request(request).await.ok()?.into_parts();
    Some(ClientResponse {
        status: head.status.as_u16(),
        is_function_error: head.headers.contains_key("x-amz-function-error"),
        body: body.collect().await.ok()?.to_bytes(),
    })
}

/// Returns the `Environment` of a function's configuration. Its variable `VALUE` identifies the
/// configuration, so that a response shows which one ran.
pub(crate) fn environment(account: &str, name: &str, value: u64, init_ms: u64) -> Value {
    json!({"Variables": {
        "ACCOUNT": account,
        "NAME": name,
        "VALUE": value.to_string(),
        "INIT_MS": init_ms.to_string(),
    }})
}

/// Returns the `VALUE` environment variable of a function's configuration.
pub(crate) fn value_of(configuration: &Value) -> Option<u64> {
    let text = configuration["Environment"]["Variables"]["VALUE"].as_str()?;
    text.parse().ok()
}

/// Returns the body of CreateFunction.
pub(crate) fn creation(name: &str, environment: &Value, timeout_s: u64, zip: &str) -> Value {
    json!({
        "FunctionName": name,
        "Runtime": RUNTIME,
        "Role": "arn:aws:iam::111111111111:role/r",
        "Handler": "app.handler",
        "Timeout": timeout_s,
        "Environment": environment,
        "Code": {"ZipFile": zip},
    })
}

pub(crate) fn function_path(name: &str) -> String {
    format!("/2015-03-31/functions/{name}")
}

pub(crate) fn set_limit_path(name: &str) -> String {
    format!("/2017-10-31/functions/{name}/concurrency")
}

pub(crate) fn get_limit_path(name: &str) -> String {
    format!("/2019-09-30/functions/{name}/concurrency")
}

/// Returns a small archive, in base64.
pub(crate) fn zip() -> String {
    use std::io::Write as _;

    use base64::Engine as _;
    let mut zip = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    let options = zip::write::SimpleFileOptions::default()
        .last_modified_time(zip::DateTime::default())
        .unix_permissions(0o755);
    let written = zip
        .start_file("app.py", options)
        .and_then(|()| zip.write_all(b"x = 1\n").map_err(Into::into));
    let archive = written.and_then(|()| zip.finish());
    let archive = archive.expect("the archive is in memory").into_inner();
    base64::engine::general_purpose::STANDARD.encode(archive)
}
